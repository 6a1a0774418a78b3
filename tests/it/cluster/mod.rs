//! Clusters of real processes. These tests measure deadlines, so nextest runs them one at a time.

mod columns;
mod commits;
mod direct;
mod disk;
mod equality;
mod exchange;
mod handbook;
mod http;
mod logs;
mod mounts;
mod reductions;
mod restart;
mod shared;
mod uploads;
