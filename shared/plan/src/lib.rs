//! The planner: turns a [`Query`](quipu_spec::query::Query) into a job that a cluster can run.
//!
//! | step | function | runs on |
//! |---|---|---|
//! | lower the query to a `JobSpec` with unresolved tables | [`lower`] | a client or a master; no I/O |
//! | list files, infer schemas, prune partitions | [`TableOpener`] | a client, or a master through [`resolve_shared`] |
//! | upload what the cluster cannot read in place | [`Planner::prepare`] | a client |
//!
//! Does not belong here: argument parsing, printing and signals. Warnings and progress go to a [`PlanObserver`].

#![warn(missing_docs, unnameable_types)]

mod advice;
mod attached;
mod caveats;
mod copying;
mod empty;
mod error;
mod explain;
mod in_place;
mod lookups;
mod lower;
mod observer;
mod open;
mod prepare;
mod requests;
mod resolve;
mod shared;
mod units;
mod upload;
mod variables;
mod warnings;
mod workbook;
mod workbook_dir;

pub use attached::prepare_attached;
pub use caveats::{ColumnCaveat, column_warnings, select_advisory};
pub use empty::fit_empty_workbook_columns;
pub use error::PlanError;
pub use explain::{PlanOperation, PlanStage};
pub use lower::{limit_rows, lower, take_row_window};
pub use observer::{CollectedWarnings, PlanObserver};
pub use open::{OpenTable, TableOpener};
pub use prepare::{JobStart, PlanOptions, Planner, PreparedJob, Resolution};
pub use requests::{BatchJob, ScheduleRequest};
pub use resolve::JobTables;
pub use shared::{TableAccess, check_sources, resolve_shared};
pub use upload::UploadEnd;
pub use variables::check_variables;
pub use warnings::{checkable_jobs, formula_warnings, job_warnings, stored_warnings};
pub use workbook::{open_shared_tables, workbook_table_use};
pub use workbook_dir::{WorkbookDir, WorkbookPathError, read_workbook_text};
