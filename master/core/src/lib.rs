//! The master's logic: it admits jobs, leases their shards to workers and collects the results.
//!
//! [`service`] answers clients. [`jobs`] admits and indexes jobs. [`dispatcher`] is the
//! actor around the pure scheduler, and [`tree`] supervises it.
//!
//! Sockets, HTTP and Raft do not belong here: an embedded cluster is a [`local`] master and a worker.

pub mod dispatcher;
pub mod errors;
pub mod jobs;
pub mod local;
pub mod metrics;
pub mod scaling;
pub mod schedules;
pub mod service;
pub mod tree;
