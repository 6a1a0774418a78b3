//! The input tables of jobs on a master: uploads, and indexes of record offsets.
//!
//! Parsing tables belongs in `quipu-table`, and deciding which job may read what in `quipu-master-jobs`.

pub mod assembly;
mod batches;
pub mod dataset;
mod index_cache;
pub mod table_index;
pub mod uploads;
