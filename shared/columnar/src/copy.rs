//! Copies the column chunks of a Parquet file into an output without decoding them.
//!
//! The output then has the row groups of the input. The choice of columns to copy depends only on the input's footer,
//! so that all shards copy the same columns.

use super::guard::invalid;
use super::parquet_file::ParquetFile;
use super::{ColumnarFile, parquet_schemas, with_parquet_units};
use arrow_schema::{DataType, FieldRef, SchemaRef};
use parquet::basic::{Compression, Encoding, LogicalType, Type};
use parquet::column::writer::ColumnCloseResult;
use parquet::file::metadata::{ColumnChunkMetaData, RowGroupMetaData};
use parquet::file::statistics::Statistics;
use parquet::schema::types::ColumnDescriptor;
use quipu_pages::without_bounds;
use quipu_spec::job::TableFormat;
use quipu_table_base::TableError;
use std::ops::Range;
use std::sync::Arc;

/// Column chunks are copied only if every row group is within these limits, because a shard holds whole row groups of
/// the output in memory.
const GROUP_BYTES_MAX: u64 = 64 << 20;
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

impl CopyTarget {
    /// Returns the target for one file of a dataset, given the position of each of the dataset's columns in that file.
    #[must_use]
    pub fn in_part(&self, positions: &[Option<usize>]) -> Self {
        Self { cells: self.cells.iter().map(|cell| *positions.get((*cell)?)?).collect(), ..self.clone() }
    }
}

/// The columns of an output that are copied from its input.
#[derive(Clone, Debug)]
pub struct ChunkCopy {
    file: Arc<ParquetFile>,
    /// The number of the file's first row in its table.
    first_row: u64,
    /// Whether floats lose the bounds that may not account for NaN.
    doubts_float_bounds: bool,
    /// For each output column, the index of the Parquet leaf column that it is copied from, or `None` if it is not
    /// copied.
    leaves: Vec<Option<usize>>,
}

impl ChunkCopy {
    /// The least average number of rows per row group for which copying is worthwhile. Smaller row groups are better
    /// re-encoded into larger ones.
    pub const GROUP_ROWS_MIN: u64 = 16_384;

    /// Chooses the columns of `file` whose chunks can be copied to the output. Returns `None` if there are none, or if
    /// the row groups are too small or too large.
    pub fn new(file: &ColumnarFile, target: &CopyTarget) -> Option<Self> {
        let copy = Self::choose(file, target)?;
        (copy.is_worthwhile() && copy.group_bytes_max(target)? <= GROUP_BYTES_MAX).then_some(copy)
    }

    /// Like [`Self::new`], for a file of a dataset whose rows begin at `first_row`. It keeps the file's row groups even
    /// if it copies nothing. Returns `None` if the footer is damaged, or the output is nested.
    pub fn for_part(file: &ColumnarFile, target: &CopyTarget, first_row: u64) -> Option<Self> {
        // A dataset converts the columns of its files to common types, such as decimals with more places.
        let is_unconverted = |(cell, output): (&Option<usize>, &FieldRef)| {
            let (stored, output) = (file.types().fields().get((*cell)?)?.data_type(), output.data_type());
            // An interval that is encoded again loses its months, so all files must be encoded.
            let is_kept = stored == output && !matches!(stored, DataType::Interval(_));
            if is_kept || (stored.is_string() && output.is_string()) { *cell } else { None }
        };
        let cells = target.cells.iter().zip(target.types.fields()).map(is_unconverted).collect();
        let copy = Self::choose(file, &CopyTarget { cells, ..target.clone() })?;
        // Quipu writes no bounds for a chunk with NaN.
        Some(Self { first_row, doubts_float_bounds: !is_written_by(&copy.file, "quipu "), ..copy })
    }

    fn choose(file: &ColumnarFile, CopyTarget { cells, types, takes_zstd }: &CopyTarget) -> Option<Self> {
        let file = file.parquet()?;
        let groups = file.metadata().ok()?.row_groups();
        let (_, written) = parquet_schemas(types).ok()?;
        if types.fields().iter().any(|field| field.data_type().is_nested()) {
            return None;
        }
        let is_duckdb = is_written_by(file, "DuckDB");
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
        let leaves = cells.iter().enumerate().map(leaf).collect();
        Some(Self { file: Arc::clone(file), first_row: 0, doubts_float_bounds: false, leaves })
    }

    /// Returns the number of the file's row groups.
    pub fn group_count(&self) -> usize {
        self.groups().len()
    }

    fn groups(&self) -> &[RowGroupMetaData] {
        self.file.metadata().map_or(&[], |metadata| metadata.row_groups())
    }

    /// Returns whether some column is copied, and the row groups are large enough to be kept.
    pub fn is_worthwhile(&self) -> bool {
        self.file.rows() >= Self::GROUP_ROWS_MIN * self.group_count().max(1) as u64 && self.copied().any(|own| own)
    }

    /// Returns the most bytes that the input columns of `target` take in one row group, or `None` if a group has too many
    /// rows.
    pub fn group_bytes_max(&self, target: &CopyTarget) -> Option<u64> {
        self.groups().iter().try_fold(0, |most, group| {
            let bytes = |cell: &Option<usize>| Some(group.column(self.file.leaf_of((*cell)?)?).compressed_size());
            let bytes = target.cells.iter().filter_map(bytes).fold(0, i64::saturating_add);
            (group.num_rows() <= GROUP_ROWS_MAX).then(|| bytes.max(0).unsigned_abs().max(most))
        })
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

    /// Returns the row groups that begin within `rows`, each with its rows in the table. The shard that covers `rows`
    /// writes these row groups.
    pub fn groups_from(&self, rows: &Range<u64>) -> Vec<(usize, Range<u64>)> {
        let in_table = |own: Range<u64>| own.start + self.first_row..own.end + self.first_row;
        let groups = self.file.groups_of(&(rows.start - self.first_row..rows.end - self.first_row));
        let groups = groups.map(|group| (group, in_table(self.file.rows_of_group(group))));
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
        let mut builder = chunk.clone().into_builder();
        if let Some(statistics) = chunk.statistics().filter(|own| self.doubts_float_bounds && may_hide_nan(chunk, own))
        {
            builder = builder.set_statistics(without_bounds(statistics));
        }
        let chunk = builder
            .set_dictionary_page_offset((dictionary_bytes > 0).then_some(start.cast_signed()))
            .set_data_page_offset((start + dictionary_bytes as u64).cast_signed());
        chunk.build().map(Some).map_err(|error| invalid(TableFormat::Parquet, error))
    }
}

fn is_written_by(file: &ParquetFile, program: &str) -> bool {
    file.metadata().is_ok_and(|own| own.file_metadata().created_by().is_some_and(|name| name.starts_with(program)))
}

/// Returns whether a chunk may hold NaN beside its bounds. Readers that order NaN last would then filter it wrongly.
fn may_hide_nan(chunk: &ColumnChunkMetaData, statistics: &Statistics) -> bool {
    match statistics {
        Statistics::Float(typed) => typed.nan_count_opt() != Some(0),
        Statistics::Double(typed) => typed.nan_count_opt() != Some(0),
        _ => chunk.column_descr().logical_type_ref() == Some(&LogicalType::Float16),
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
