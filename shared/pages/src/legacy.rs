//! Decodes a Parquet footer, corrects the known mistakes of old writers, and drops min/max statistics whose sort order
//! is unknown.

use super::schemas::shared_schema;
use super::thrift::without_foreign_fields;
use parquet::basic::{ColumnOrder, ConvertedType, SortOrder, Type};
use parquet::errors::Result;
use parquet::file::metadata::{
    ColumnChunkMetaData, FileMetaData, ParquetMetaData, ParquetMetaDataOptions, ParquetMetaDataReader,
    ParquetStatisticsPolicy,
};
use parquet::file::statistics::Statistics;

/// The longest header of a dictionary page that parquet-mr wrote before 1.2.9.
const DICTIONARY_HEADER_BYTES_MAX: i64 = 100;

/// Decodes a footer that has passed `check_footer`. `data_end` is the footer's offset in the file.
pub fn decode_footer(footer: &[u8], data_end: u64) -> Result<ParquetMetaData> {
    // No reader uses these statistics, and decoding them allocates for every column chunk.
    let mut options = ParquetMetaDataOptions::new()
        .with_encoding_stats_policy(ParquetStatisticsPolicy::SkipAll)
        .with_size_stats_policy(ParquetStatisticsPolicy::SkipAll);
    if let Some(schema) = shared_schema(footer) {
        options.set_schema(schema);
    }
    let metadata = ParquetMetaDataReader::decode_metadata_with_options(footer, Some(&options)).or_else(|error| {
        without_foreign_fields(footer).map_or(Err(error), |footer| ParquetMetaDataReader::decode_metadata(&footer))
    })?;
    let has_short_chunks = metadata.file_metadata().created_by().is_some_and(omits_dictionary_headers);
    let file = metadata.file_metadata();
    let unordered: Vec<usize> =
        (0..file.schema_descr().num_columns()).filter(|leaf| is_unordered(file, *leaf)).collect();
    let mut builder = metadata.into_builder();
    let mut groups = builder.take_row_groups();
    for group in &mut groups {
        for leaf in &unordered {
            let Some(chunk) = group.columns_mut().get_mut(*leaf) else { continue };
            let mut bare = chunk.clone().into_builder().set_column_index_offset(None).set_column_index_length(None);
            if let Some(statistics) = chunk.statistics() {
                bare = bare.set_statistics(without_bounds(statistics));
            }
            *chunk = bare.build()?;
        }
    }
    let mut chunks: Vec<_> = groups.iter_mut().flat_map(|group| group.columns_mut()).collect();
    // Treat a dictionary page offset of 0 as absent. Some writers store 0 for "no dictionary", and no page can begin at
    // offset 0.
    for chunk in chunks.iter_mut().filter(|chunk| chunk.dictionary_page_offset() == Some(0)) {
        **chunk = chunk.clone().into_builder().set_dictionary_page_offset(None).build()?;
    }
    if has_short_chunks {
        let start = |chunk: &ColumnChunkMetaData| chunk.dictionary_page_offset().unwrap_or(chunk.data_page_offset());
        let mut end = data_end.cast_signed();
        for chunk in chunks.into_iter().rev() {
            let len = end.saturating_sub(start(chunk));
            if (1..=DICTIONARY_HEADER_BYTES_MAX).contains(&len.saturating_sub(chunk.compressed_size())) {
                *chunk = chunk.clone().into_builder().set_total_compressed_size(len).build()?;
            }
            end = start(chunk);
        }
    }
    Ok(builder.set_row_groups(groups).build())
}

/// Returns whether the sort order of a column's min/max statistics is unknown.
pub(super) fn is_unordered(file: &FileMetaData, leaf: usize) -> bool {
    let column = &file.schema_descr().columns()[leaf];
    match file.column_order(leaf) {
        ColumnOrder::UNKNOWN => true,
        _ if column.physical_type() == Type::BYTE_ARRAY
            && column.converted_type() == ConvertedType::DECIMAL
            && !file.created_by().is_some_and(orders_variable_decimals) =>
        {
            true
        }
        // Writers that declare no column order computed min/max with signed comparisons, and compared decimals byte
        // by byte. Their statistics are therefore unreliable for binary and unsigned columns.
        ColumnOrder::UNDEFINED => {
            let is_bytes = matches!(column.physical_type(), Type::BYTE_ARRAY | Type::FIXED_LEN_BYTE_ARRAY);
            is_bytes || matches!(column.sort_order(), SortOrder::UNSIGNED | SortOrder::UNDEFINED)
        }
        order => order.sort_order() == SortOrder::UNDEFINED,
    }
}

/// Returns a copy of the statistics with only the null count.
pub fn without_bounds(statistics: &Statistics) -> Statistics {
    let nulls = statistics.null_count_opt();
    match statistics {
        Statistics::Boolean(_) => Statistics::boolean(None, None, None, nulls, false),
        Statistics::Int32(_) => Statistics::int32(None, None, None, nulls, false),
        Statistics::Int64(_) => Statistics::int64(None, None, None, nulls, false),
        Statistics::Int96(_) => Statistics::int96(None, None, None, nulls, false),
        Statistics::Float(_) => Statistics::float(None, None, None, nulls, false),
        Statistics::Double(_) => Statistics::double(None, None, None, nulls, false),
        Statistics::ByteArray(_) => Statistics::byte_array(None, None, None, nulls, false),
        Statistics::FixedLenByteArray(_) => Statistics::fixed_len_byte_array(None, None, None, nulls, false),
    }
}

/// Returns the version in `created_by`, if that names `writer`.
fn version_of(writer: &str, created_by: &str) -> Option<impl Iterator<Item = u32>> {
    let parts = created_by.strip_prefix(writer)?.split(|sign: char| !sign.is_ascii_digit());
    Some(parts.filter_map(|digits| digits.parse().ok()).take(3))
}

/// Returns whether a writer is known to order decimals of variable length by value. Others may compare or truncate them
/// as plain bytes.
fn orders_variable_decimals(created_by: &str) -> bool {
    let since = [("parquet-mr", [1, 10, 0]), ("parquet-rs", [60, 0, 0])];
    since.into_iter().any(|(writer, first)| version_of(writer, created_by).is_some_and(|version| version.ge(first)))
}

/// Returns whether the writer named in `created_by` omits the dictionary page's header from a column chunk's declared
/// size.
pub(super) fn omits_dictionary_headers(created_by: &str) -> bool {
    version_of("parquet-mr", created_by).is_some_and(|version| version.lt([1, 2, 9]))
}

#[test]
fn only_old_parquet_mr_omits_dictionary_header_from_chunk_size() {
    assert!(omits_dictionary_headers("parquet-mr"));
    assert!(omits_dictionary_headers("parquet-mr version 1.2.8 (build 7)"));
    assert!(!omits_dictionary_headers("parquet-mr version 1.2.9"));
    assert!(!omits_dictionary_headers("parquet-mr version 1.12.0 (build 0)"));
    assert!(!omits_dictionary_headers("parquet-cpp version 1.0.0"));
}

#[test]
fn only_known_writers_are_trusted_to_order_variable_length_decimals() {
    assert!(orders_variable_decimals("parquet-mr version 1.12.0 (build 0)"));
    assert!(!orders_variable_decimals("parquet-mr version 1.8.1"));
    assert!(!orders_variable_decimals("parquet-rs version 53.0.0"));
    assert!(!orders_variable_decimals("another version 99"));
}
