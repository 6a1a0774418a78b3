//! The master's logic: it leases the shards of jobs to workers and collects the results.
//!
//! [`service`] answers clients. [`dispatcher`] is the actor around the pure scheduler, and [`tree`] supervises it.
//! `quipu-master-jobs` admits and indexes jobs.
//!
//! Sockets, HTTP and Raft do not belong here: an embedded cluster is a [`local`] master and a worker.

pub mod dispatcher;
pub mod local;
pub mod metrics;
pub mod scaling;
pub mod service;
pub mod tree;
