//! The client API of a Quipu cluster: requests, responses and the service traits.
//!
//! Reading order: [`service`] (the traits and their main types), [`detail`] (job and cluster details), [`stages`],
//! [`client_rows`] (results that a client sorts or limits), [`selection`] (bulk changes to jobs), [`eval`] (synchronous
//! evaluation), [`workbook`] (workbook requests), [`library`] (user-defined functions), [`statement`] (signed
//! verification results), [`calendar`] (cron patterns and times), [`api`] (the HTTP mapping), [`driver`] (procedures of
//! several calls).
//!
//! Belongs here: types and traits that both a client and a master use, and code that needs only those traits. Does not
//! belong here: the master's implementation, HTTP servers and clients, and the protocol between master and worker
//! (`quipu-net`).

pub mod api;
pub mod calendar;
pub mod client_rows;
pub mod detail;
pub mod driver;
pub mod eval;
mod job;
pub mod library;
mod node;
pub mod scale;
mod schedule;
pub mod selection;
pub mod service;
pub mod stages;
pub mod statement;
mod storage;
pub mod workbook;
