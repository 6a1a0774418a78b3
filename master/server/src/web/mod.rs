//! Code that the HTTP API and the dashboard share: endpoint declarations, refusals, headers, event streams, and the
//! namespace filter. It depends on neither the API nor the dashboard.

pub(crate) mod endpoint;
pub(crate) mod events;
pub(crate) mod forwarded;
pub(crate) mod headers;
pub(crate) mod limiter;
pub(crate) mod pages;
pub(crate) mod refusal;
pub(crate) mod visible;
