//! Reads and writes the files of tables, on disk and in object stores.
//!
//! [`open`] turns paths, patterns and URLs into one table that workers can read. [`OutputTarget`] writes results as an object
//! or as a directory with a manifest, and [`OutputFile`] with an [`encode::Encoder`] writes them as one local file.
//!
//! All functions in this crate block, and the caller needs no async runtime. Parsing and rendering rows belong in
//! `quipu-table`, and sorting and converting them in `quipu-rows`. Argument parsing, printing and uploads to a cluster
//! belong in the callers.

#![warn(missing_docs, unnameable_types)]

mod cancel;
mod dir;
mod error;
mod output_file;
mod read;
mod storage;
mod temporary;
mod write;

pub use cancel::Cancel;
pub use dir::DatasetDir;
pub use dir::layout::{PRIVATE_DIR, private_path, staged_path};
pub use error::{DatasetError, is_storage_failure};
pub use output_file::OutputFile;
pub use quipu_calc::table::columnar::Codec;
pub use quipu_node::config::{Config, LimitsConfig};
pub use quipu_rows::{encode, windows};
pub use read::{
    ColumnStatistics, DatasetVersion, Dialect, LocalTable, OpenDataset, Quote, ReadOptions, TableUse, TextEncoding,
    UnfinishedCopy, WordMeanings, format_of_extension, listings, names_files, open, open_within, try_listings,
    words_of,
};
pub use storage::SharedStorage;
pub use temporary::{memory_file, scratch_file, temporary_table, write_table};
pub use write::{
    CommitReview, DatasetWriter, EnumColumns, OutputTarget, PendingCommit, RunOrigin, RunWatch, TableOrigin, WorkerRun,
    WriteOptions, copied_group_rows, is_dir, output_file_warning, sink_advisories, split,
};

// Aliases that are kept for backward compatibility.
#[doc(hidden)]
pub use {dir::DatasetDir as DatasetFolder, dir::layout::PRIVATE_DIR as PRIVATE_FOLDER, write::is_dir as is_folder};
