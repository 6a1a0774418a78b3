//! Tables of jobs: uploads, and the index of where records begin.

pub mod dataset;
pub mod table_index;
pub mod uploads;
