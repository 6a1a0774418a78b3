//! Shared by the HTTP API and the dashboard: the declaration of endpoints, refusals, headers, streams of events, and
//! the filter by namespace. Nothing here depends on either of them.

pub(crate) mod endpoint;
pub(crate) mod events;
pub(crate) mod forwarded;
pub(crate) mod headers;
pub(crate) mod limiter;
pub(crate) mod pages;
pub(crate) mod refusal;
pub(crate) mod visible;
