//! Compares the scan of a footer with the `parquet` crate's decoder.

use super::*;
use crate::footers::Footer;
use parquet::file::metadata::SortingColumn;

/// Returns the footer of a file, and its offset.
fn footer_of(file: &Bytes) -> (Bytes, u64) {
    let end = file.len() - 8;
    let start = end - u32::from_le_bytes(*file[end..].first_chunk().unwrap()) as usize;
    (file.slice(start..end), start as u64)
}

/// Returns the scanned footer, after checking it against the decoded one.
fn scanned((bytes, offset): (Bytes, u64)) -> Option<Footer> {
    let own = Footer::scan(&bytes, offset)?;
    let whole = Footer::whole(&bytes, offset).unwrap();
    assert_eq!(own.row_groups, whole.row_groups);
    assert_eq!(own.columns.types, whole.columns.types);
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
