//! The master's interfaces for clients: HTTP and gRPC ([`http`]), the dashboard, [`webhooks`], [`metrics`] and
//! [`profile`]s.
//!
//! Handlers authenticate, check ownership and translate. Decisions about jobs belong in `quipu-master-core`.

mod feed;
pub mod http;
pub mod metrics;
mod profile;
mod ui;
mod web;
pub mod webhooks;
