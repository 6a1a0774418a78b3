//! Compares the scan of a footer with the `parquet` crate's decoder.

use super::*;
use crate::footers::Footer;
use parquet::file::metadata::{FileMetaData, ParquetMetaData, ParquetMetaDataWriter, RowGroupMetaData, SortingColumn};
use parquet::file::statistics::Statistics;

/// Returns the footer of a file, and its offset.
fn footer_of(file: &Bytes) -> (Bytes, u64) {
    let end = file.len() - 8;
    let start = end - u32::from_le_bytes(*file[end..].first_chunk().unwrap()) as usize;
    (file.slice(start..end), start as u64)
}

/// Describes the parts of a chunk's statistics that readers use.
fn statistics(footer: &Footer, group: usize, leaf: usize) -> Option<String> {
    let all = footer.statistics(group, leaf)?;
    let bounds = [all.min_bytes_opt(), all.max_bytes_opt()];
    Some(format!("{:?}", (all.physical_type(), bounds, all.is_min_max_deprecated(), all.null_count_opt())))
}

/// Returns the scanned footer, after checking it against the decoded one.
fn scanned((bytes, offset): (Bytes, u64)) -> Option<Footer> {
    let own = Footer::scan(&bytes, offset)?;
    let whole = Footer::whole(&bytes, offset).unwrap();
    assert_eq!(own.row_groups, whole.row_groups);
    assert_eq!(own.columns.types, whole.columns.types);
    for (group, (_, chunks)) in own.row_groups.groups.iter().enumerate() {
        for leaf in 0..chunks.len() {
            assert_eq!(statistics(&own, group, leaf), statistics(&whole, group, leaf));
            assert_eq!(own.page_indexes(group, leaf), whole.page_indexes(group, leaf));
        }
    }
    assert!(own.metadata().is_ok());
    Some(own)
}

#[test]
fn usual_footers_are_scanned() {
    for (properties, rows) in writer_settings(5).into_iter().zip([0, 1, 100, 7, 10, 30]) {
        assert!(scanned(footer_of(&written(&table(rows), properties))).is_some(), "{rows} rows");
    }
}

#[test]
fn scan_accepts_no_footer_that_the_decoder_rejects() {
    let sorted = SortingColumn { column_idx: 0, descending: false, nulls_first: true };
    let properties = WriterProperties::builder().set_bloom_filter_enabled(true).set_sorting_columns(Some(vec![sorted]));
    let (intact, offset) = footer_of(&written(&table(9).project(&[4, 5, 12]).unwrap(), properties.build()));
    assert!(scanned((intact.clone(), offset)).is_some());
    for at in 0..intact.len() {
        assert!(scanned((intact.slice(..at), offset)).is_none());
        for bit in 0..8 {
            let mut bytes = intact.to_vec();
            bytes[at] ^= 1 << bit;
            scanned((bytes.into(), offset));
        }
    }
}

#[test]
fn scan_reads_missing_deprecated_and_unordered_statistics() {
    let schema = "message m { optional fixed_len_byte_array(12) a; optional fixed_len_byte_array(12) b (INTERVAL); }";
    let leaves = Arc::new(SchemaDescriptor::new(Arc::new(parse_message_type(schema).unwrap())));
    let bound = |byte: u8| Some(vec![byte; 12].into());
    let stored =
        |max, is_deprecated| Some(Statistics::fixed_len_byte_array(bound(1), max, None, Some(0), is_deprecated));
    for statistics in [None, stored(None, false), stored(bound(200), false), stored(bound(200), true)] {
        let chunk = |leaf| {
            let chunk = ColumnChunkMetaData::builder(leaves.column(leaf));
            statistics.iter().cloned().fold(chunk, |chunk, own| chunk.set_statistics(own)).build().unwrap()
        };
        let group = RowGroupMetaData::builder(Arc::clone(&leaves)).set_column_metadata(vec![chunk(0), chunk(1)]);
        let file = FileMetaData::new(1, 0, None, None, Arc::clone(&leaves), None);
        let mut bytes = Vec::new();
        ParquetMetaDataWriter::new(&mut bytes, &ParquetMetaData::new(file, vec![group.build().unwrap()]))
            .finish()
            .unwrap();
        let footer = scanned(footer_of(&bytes.into())).unwrap();
        let has_min = |leaf| footer.statistics(0, leaf).is_some_and(|own| own.min_bytes_opt().is_some());
        assert_eq!([0, 1].map(has_min), [statistics.is_some(), false]);
    }
}

#[test]
fn limit_of_nested_values_grows_with_the_stored_size() {
    let schema = parse_message_type("message m { repeated float e; }").unwrap();
    let leaves = Arc::new(SchemaDescriptor::new(Arc::new(schema)));
    for (stored_bytes, values, is_valid) in
        [(100, 1 << 26, true), (100, (1 << 26) + 1, false), (1 << 24, 100 << 24, true), (1 << 24, 101 << 24, false)]
    {
        let chunk = ColumnChunkMetaData::builder(leaves.column(0)).set_data_page_offset(4);
        let chunk = chunk.set_total_compressed_size(stored_bytes).set_num_values(values).build().unwrap();
        let group = RowGroupMetaData::builder(Arc::clone(&leaves)).set_num_rows(9).set_column_metadata(vec![chunk]);
        let file = FileMetaData::new(1, 9, None, None, Arc::clone(&leaves), None);
        let (metadata, mut bytes) = (ParquetMetaData::new(file, vec![group.build().unwrap()]), Vec::new());
        ParquetMetaDataWriter::new(&mut bytes, &metadata).finish().unwrap();
        let (bytes, _) = footer_of(&bytes.into());
        assert_eq!(Footer::decode(&bytes, 1 << 30).is_ok(), is_valid, "{values} values in {stored_bytes} bytes");
    }
}
