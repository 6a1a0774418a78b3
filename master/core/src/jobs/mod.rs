//! Jobs in the master: admission, and the tables of jobs and attempts.

pub mod admission;
pub(crate) mod attempts;
mod capacity;
pub mod data_zones;
pub mod entry;
mod history;
pub(crate) mod lookups;
pub mod opening;
mod pipelines;
pub(crate) mod planning;
pub mod recheck;
pub(crate) mod scan;
pub(crate) mod sizing;
mod storage_rules;
mod storage_use;
pub(crate) mod submission;
mod totals;
pub(crate) mod view;
