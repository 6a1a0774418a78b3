//! Jobs in the master: admission, and the tables of jobs and attempts.

pub mod admission;
pub(crate) mod attempts;
pub mod data_zones;
pub mod entry;
mod history;
pub mod lookups;
pub mod opening;
mod pipelines;
pub mod planning;
pub mod recheck;
mod totals;
pub mod view;
