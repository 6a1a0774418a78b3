//! The input tables of jobs: uploads, and indexes of record offsets.

pub mod dataset;
pub mod table_index;
pub mod uploads;
