//! Jobs in the master: admission, the tables of jobs and attempts, results.

pub mod admission;
pub(crate) mod attempts;
pub mod data_zones;
pub mod entry;
mod history;
pub mod lookups;
pub mod opening;
pub mod pieces;
mod pipelines;
pub mod planning;
pub mod recheck;
pub mod results;
pub mod spill;
mod totals;
pub mod view;
