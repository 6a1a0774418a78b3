//! Clusters of real processes. These tests measure deadlines, so that nextest runs them one at a time.

mod columns;
mod disk;
mod equality;
mod reductions;
mod http;
mod logs;
mod restart;
mod shared;
