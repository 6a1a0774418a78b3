//! Encodes the pages of 16-byte decimals, the type of every computed decimal. The `parquet` crate makes a
//! reference-counted buffer for each of them, and compares these byte by byte.

mod decimals;
mod hybrid;

pub use decimals::DecimalChunkWriter;
