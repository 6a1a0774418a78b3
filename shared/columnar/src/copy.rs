//! Copies the column chunks of a Parquet file into an output without decoding them.
//!
//! The output then has the row groups of the input. The choice of columns to copy depends only on the input's footer,
//! so that all shards copy the same columns.

use super::guard::invalid;
use super::parquet_file::ParquetFile;
use super::{ColumnarFile, parquet_schemas, with_parquet_units};
use arrow_schema::{DataType, SchemaRef};
use parquet::basic::{Compression, Encoding, Type};
use parquet::column::writer::ColumnCloseResult;
use parquet::file::metadata::{ColumnChunkMetaData, RowGroupMetaData};
use parquet::schema::types::ColumnDescriptor;
use quipu_spec::job::TableFormat;
use quipu_table_base::TableError;
use std::ops::Range;
use std::sync::Arc;

/// Column chunks are copied only if the input's row groups have at least this many rows on average. Smaller row groups
/// are re-encoded into larger ones.
const GROUP_ROWS_MIN: u64 = 16_384;
/// Column chunks are copied only if every row group is within these limits, because a shard holds whole row groups of
/// the output in memory.
const GROUP_BYTES_MAX: i64 = 64 << 20;
const GROUP_ROWS_MAX: i64 = 2 << 20;

/// The columns of an output that keeps every input row. Only then can column chunks be copied from the input file.
#[derive(Clone, Debug)]
pub struct CopyTarget {
    /// For each output column, the index of the input column whose values it holds unchanged, if there is one.
    pub cells: Vec<Option<usize>>,
    /// The output's schema.
    pub types: SchemaRef,
    /// Whether chunks with Zstandard are copied, besides those with Snappy.
    pub takes_zstd: bool,
}

/// The columns of an output that are copied from its input.
#[derive(Clone, Debug)]
pub struct ChunkCopy {
    file: Arc<ParquetFile>,
    /// For each output column, the index of the Parquet leaf column that it is copied from, or `None` if it is not
    /// copied.
    leaves: Vec<Option<usize>>,
}

impl ChunkCopy {
    /// Chooses the columns of `file` whose chunks can be copied to the output. Returns `None` if there are none.
    pub fn new(file: &ColumnarFile, CopyTarget { cells, types, takes_zstd }: &CopyTarget) -> Option<Self> {
        let file = file.parquet()?;
        let metadata = file.metadata().ok()?;
        let groups = metadata.row_groups();
        let (_, written) = parquet_schemas(types).ok()?;
        let is_flat = types.fields().iter().all(|field| !field.data_type().is_nested());
        if !is_flat || file.rows() < GROUP_ROWS_MIN * groups.len().max(1) as u64 {
            return None;
        }
        let is_duckdb = metadata.file_metadata().created_by().is_some_and(|name| name.starts_with("DuckDB"));
        let leaf = |(position, cell): (usize, &Option<usize>)| {
            let (column, field) = ((*cell)?, types.fields().get(position)?);
            let leaf = file.leaf_of(column)?;
            if with_parquet_units(field).data_type() != field.data_type() {
                return None;
            }
            let stored = file.leaves().column(leaf);
            let has_codec = groups.iter().all(|group| match group.column(leaf).compression() {
                Compression::SNAPPY => true,
                Compression::ZSTD(_) => *takes_zstd,
                _ => false,
            });
            // Do not copy delta-encoded 32-bit integers that DuckDB wrote. DuckDB computes the deltas without wrapping
            // at 32 bits, and most readers reject the result.
            let has_deltas = |group: &RowGroupMetaData| {
                group.column(leaf).encodings().any(|encoding| encoding == Encoding::DELTA_BINARY_PACKED)
            };
            let may_overflow = is_duckdb && stored.physical_type() == Type::INT32 && groups.iter().any(has_deltas);
            (has_codec && !may_overflow && is_alike(&stored, &written.column(position), field.data_type()))
                .then_some(leaf)
        };
        let leaves: Vec<Option<usize>> = cells.iter().enumerate().map(leaf).collect();
        let is_small = groups.iter().all(|group| {
            let bytes = |cell: &Option<usize>| Some(group.column(file.leaf_of((*cell)?)?).compressed_size());
            group.num_rows() <= GROUP_ROWS_MAX
                && cells.iter().filter_map(bytes).fold(0, i64::saturating_add) <= GROUP_BYTES_MAX
        });
        (is_small && leaves.iter().any(Option::is_some)).then(|| Self { file: Arc::clone(file), leaves })
    }

    /// Returns whether each column of the output is copied.
    pub fn copied(&self) -> impl Iterator<Item = bool> {
        self.leaves.iter().map(Option::is_some)
    }

    /// Returns the input columns that appear unchanged in `target` but must be decoded, because their chunks cannot be
    /// copied.
    pub fn decoded(&self, target: &CopyTarget) -> Vec<usize> {
        target
            .cells
            .iter()
            .zip(self.copied())
            .filter_map(|(cell, is_copied)| if is_copied { None } else { *cell })
            .collect()
    }

    /// Returns the row groups that begin within `rows`, each with its row range. The shard that covers `rows` writes
    /// these row groups.
    pub fn groups_from(&self, rows: &Range<u64>) -> Vec<(usize, Range<u64>)> {
        let groups = self.file.groups_of(rows).map(|group| (group, self.file.rows_of_group(group)));
        groups.filter(|(_, own)| rows.contains(&own.start) && !own.is_empty()).collect()
    }

    /// Returns the total size of the chunks that are copied from a row group.
    pub fn bytes(&self, group: usize) -> u64 {
        self.leaves.iter().flatten().map(|leaf| self.file.chunk(group, *leaf).len).sum()
    }

    /// Appends the input chunk for an output column to `out`. Returns `None` if the column is not copied.
    pub fn append_chunk(
        &self,
        group: usize,
        column: usize,
        out: &mut Vec<u8>,
    ) -> Result<Option<ColumnChunkMetaData>, TableError> {
        let Some(leaf) = self.leaves[column] else { return Ok(None) };
        let chunk = self.file.metadata()?.row_group(group).column(leaf);
        let (start, len) = chunk.byte_range();
        let first = out.len();
        self.file.source().append_to(out, start, len as usize)?;
        let dictionary_bytes = quipu_pages::check_chunk(&out[first..], chunk).map_err(|damage| {
            invalid(TableFormat::Parquet, format_args!("column {:?} has {damage}", chunk.column_path().string()))
        })?;
        // Recompute the page offsets. Older versions of parquet-mr declare no dictionary page offset, and store the
        // position of the dictionary page as the data page offset.
        let chunk = chunk
            .clone()
            .into_builder()
            .set_dictionary_page_offset((dictionary_bytes > 0).then_some(start.cast_signed()))
            .set_data_page_offset((start + dictionary_bytes as u64).cast_signed());
        chunk.build().map(Some).map_err(|error| invalid(TableFormat::Parquet, error))
    }
}

/// Builds the `ColumnCloseResult` that the Parquet writer needs to append an already encoded column chunk.
pub fn closed_chunk(metadata: ColumnChunkMetaData, rows_written: u64) -> ColumnCloseResult {
    let bytes_written = metadata.compressed_size().cast_unsigned();
    ColumnCloseResult {
        bytes_written,
        rows_written,
        metadata,
        bloom_filter: None,
        column_index: None,
        offset_index: None,
    }
}

/// Returns whether pages of the input column `stored` can be copied unchanged to the output column `written`, where
/// they must decode to the same values of type `ty`.
fn is_alike(stored: &ColumnDescriptor, written: &ColumnDescriptor, ty: &DataType) -> bool {
    let layout = |leaf: &ColumnDescriptor| {
        (leaf.physical_type(), leaf.type_length().max(0), leaf.max_def_level(), leaf.max_rep_level())
    };
    // Writers annotate integers, decimals, strings and dates in different ways, so their logical types are not
    // compared.
    let is_plain = ty.is_integer() || ty.is_decimal() || ty.is_string() || *ty == DataType::Date32;
    layout(stored) == layout(written) && (is_plain || stored.logical_type_ref() == written.logical_type_ref())
}
