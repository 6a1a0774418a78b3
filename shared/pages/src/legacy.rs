//! Decodes a Parquet footer, and corrects the known mistakes of old writers.

use super::thrift::without_foreign_fields;
use parquet::errors::Result;
use parquet::file::metadata::{ColumnChunkMetaData, ParquetMetaData, ParquetMetaDataReader};

/// The longest header of a dictionary page that parquet-mr wrote before 1.2.9.
const DICTIONARY_HEADER_BYTES_MAX: i64 = 100;

/// Decodes a checked footer that begins at `data_end`.
pub fn decode_footer(footer: &[u8], data_end: u64) -> Result<ParquetMetaData> {
    let metadata = ParquetMetaDataReader::decode_metadata(footer).or_else(|error| {
        without_foreign_fields(footer).map_or(Err(error), |footer| ParquetMetaDataReader::decode_metadata(&footer))
    })?;
    let has_short_chunks = metadata.file_metadata().created_by().is_some_and(omits_dictionary_headers);
    let mut builder = metadata.into_builder();
    let mut groups = builder.take_row_groups();
    let mut chunks: Vec<_> = groups.iter_mut().flat_map(|group| group.columns_mut()).collect();
    // Some writers store 0 for "no dictionary"; no page can begin there.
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

/// Returns whether this writer left the header of the dictionary page out of a chunk's size.
fn omits_dictionary_headers(created_by: &str) -> bool {
    let Some(rest) = created_by.strip_prefix("parquet-mr") else { return false };
    let numbers = rest.split(|sign: char| !sign.is_ascii_digit()).filter_map(|digits| digits.parse::<u32>().ok());
    numbers.take(3).lt([1, 2, 9])
}

#[test]
fn only_early_parquet_mr_has_short_chunks() {
    assert!(omits_dictionary_headers("parquet-mr"));
    assert!(omits_dictionary_headers("parquet-mr version 1.2.8 (build 7)"));
    assert!(!omits_dictionary_headers("parquet-mr version 1.2.9"));
    assert!(!omits_dictionary_headers("parquet-mr version 1.12.0 (build 0)"));
    assert!(!omits_dictionary_headers("parquet-cpp version 1.0.0"));
}
