//! The master of a Quipu cluster: accepts jobs, shards them, leases the shards to workers.
//!
//! Reading order: [`scheduler`] (the pure core), [`jobs`] (what is known of each job), [`input`] (tables), [`ledger`],
//! [`disk`] and [`memory`] (who may store and hold how much), [`store`] (the job log), [`dispatcher`] (the actor around
//! the core), [`tree`] (supervision), [`nodes`], [`rivals`] and [`service`] (what clients see), [`eval`] (what is
//! answered without a job), [`library`] (functions of namespaces), [`http`], [`feed`] and [`ui`] (the API, what is told
//! to all who watch, the dashboard), [`webhooks`] (who is told of a job's end).

pub mod access;
pub mod calendar;
pub mod chart;
pub mod disk;
pub mod dispatcher;
pub mod eval;
mod feed;
pub mod http;
pub mod input;
pub mod jobs;
pub mod leadership;
pub mod ledger;
pub mod library;
pub mod masters;
pub mod memory;
pub mod metrics;
pub mod node;
pub mod nodes;
mod permits;
pub mod profile;
pub mod rivals;
pub mod scheduler;
pub mod schedules;
pub mod service;
pub mod store;
pub mod tree;
mod ui;
mod web;
pub mod webhooks;
