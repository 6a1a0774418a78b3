//! The low-level parts of Parquet: byte sources, Thrift checks, codecs, and the pages of a column chunk.
//!
//! [`CheckedPages`] passes the pages of a chunk to a decoder: the `parquet` crate's, or [`ChunkReader`]. Files are
//! untrusted, so each declared size is checked against the limits here and charged to the memory budget before it is
//! allocated. Callers catch the panics of decoders. No function of this crate is called per value.
//!
//! Schemas, logical types, the meaning of statistics and the errors of a table do not belong here.

#![warn(missing_docs, unnameable_types)]

mod buffers;
mod charges;
mod codecs;
mod deltas;
mod direct;
mod encode;
mod groups;
mod headers;
mod kept;
mod layout;
mod legacy;
mod levels;
mod literals;
mod page_map;
mod pages;
mod schemas;
mod source;
mod statistics;
mod thrift;

pub use charges::PageCharges;
pub use codecs::Codec;
pub use direct::{ChunkReader, DecodedCells, Storage};
pub use encode::ChunkWriter;
pub use groups::{ChunkFacts, RowGroups};
pub use headers::{ChunkDamage, check_chunk};
pub use kept::{ActiveScan, Decoded, KeptPages};
pub use legacy::{decode_footer, without_bounds};
pub use page_map::PageMap;
pub use pages::{CheckedPages, small_chunks, value_bytes};
pub use source::{SharedSource, Source, SourceRead};
pub use thrift::{ThriftError, check_footer, check_structure};

use parquet::errors::ParquetError;

/// Maximum number of nodes in a file's schema, counting columns and everything nested in them.
const SCHEMA_NODES_MAX: usize = 65_536;
/// Maximum nesting depth of columns. Decoders recurse, so a file must not control the stack depth.
const SCHEMA_DEPTH_MAX: usize = 32;
/// Maximum size of a decompressed page, in bytes. Writers typically produce pages of about 1 MB, and at most 100 MiB.
const PAGE_BYTES_MAX: u64 = 128 * 1024 * 1024;
/// Largest page header, in bytes. A header may hold the page's minimum and maximum string.
const PAGE_HEADER_BYTES_MAX: usize = 1024 * 1024;

/// Returns an error of the `parquet` crate with this message.
pub fn general(reason: impl Into<String>) -> ParquetError {
    ParquetError::General(reason.into())
}
