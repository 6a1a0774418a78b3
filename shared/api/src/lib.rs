//! The requests of clients to a cluster, and its answers.
//!
//! Reading order: [`service`] (the questions and answers, as a trait), [`detail`] (answers about one job), [`selection`]
//! (changes of many), [`eval`] (formulas without a job), [`library`] (functions of a namespace), [`statement`] (what a
//! cluster signs), [`api`] (the same over HTTP).
//!
//! Belongs here: types and traits that a client and a master both name. Does not belong here: how a master finds the answer,
//! how a client sends the question, HTTP servers or clients, anything between master and worker (`quipu-net`).

pub mod api;
pub mod detail;
pub mod driver;
pub mod eval;
#[allow(missing_docs, reason = "for tests")]
pub mod fake;
pub mod library;
pub mod selection;
pub mod service;
pub mod statement;
pub mod workbook;
