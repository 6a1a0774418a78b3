//! Jobs in the master: admission, planning, the rules of schedules, and the tables of jobs and attempts.
//!
//! The dispatcher and the service for clients belong in `quipu-master-core`.

pub mod admission;
pub mod attempts;
mod capacity;
pub mod data_zones;
pub mod entry;
pub mod errors;
mod history;
pub mod lookups;
pub mod opening;
mod pipelines;
pub mod planning;
pub mod recheck;
pub mod scan;
pub mod schedules;
pub mod sizing;
mod storage_rules;
mod storage_use;
pub mod submission;
mod totals;
pub mod view;
