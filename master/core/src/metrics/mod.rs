//! Prometheus metrics of jobs, the dispatcher and the store. `quipu-master-server` registers and exports them.

mod by_label;
mod dispatch;
mod eval;
pub mod jobs;
pub mod schedules;
mod store;

pub use dispatch::DispatchMetrics;
pub use eval::EvalCollector;
pub use store::StoreCollector;
