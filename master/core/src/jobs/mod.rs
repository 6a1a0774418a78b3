//! Jobs in the master: admission, and the tables of jobs and attempts.

pub mod admission;
pub(crate) mod attempts;
pub mod data_zones;
pub mod entry;
mod history;
pub(crate) mod lookups;
pub mod opening;
mod pipelines;
pub(crate) mod planning;
pub mod recheck;
mod totals;
pub(crate) mod view;
