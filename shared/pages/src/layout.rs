//! The part of a page header that depends on the page's type.

use bytes::Bytes;
use parquet::basic::Encoding;
use parquet::column::page::Page;

/// How the body of a page is encoded. Each pair describes the definition levels, and then the repetition levels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PageLayout {
    Dictionary { encoding: Encoding, is_sorted: bool },
    V1 { encoding: Encoding, levels: [Encoding; 2] },
    V2 { encoding: Encoding, nulls: u32, rows: u32, level_bytes: [u32; 2], is_compressed: bool },
}

/// Returns the encoding that has this number in the Parquet format.
pub(super) fn encoding_of(number: i64) -> Option<Encoding> {
    Encoding::VARIANTS.iter().copied().find(|encoding| *encoding as i64 == number)
}

impl PageLayout {
    /// Validates the type-specific header of a page. `numbers` holds its integers by field id, or -1 for a missing one,
    /// and `flag` its only boolean.
    pub(super) fn new(kind: i64, numbers: &[i64; 7], flag: Option<bool>, uncompressed: i64) -> Option<Self> {
        let encoding = |id: usize| encoding_of(numbers[id]);
        let count = |id: usize| u32::try_from(i32::try_from(numbers[id]).ok()?).ok();
        Some(match kind {
            0 => Self::V1 { encoding: encoding(2)?, levels: [encoding(3)?, encoding(4)?] },
            2 => Self::Dictionary { encoding: encoding(2)?, is_sorted: flag.unwrap_or(false) },
            3 if i64::from(count(5)? + count(6)?) <= uncompressed => Self::V2 {
                encoding: encoding(4)?,
                nulls: count(2)?,
                rows: count(3)?,
                level_bytes: [count(5)?, count(6)?],
                is_compressed: flag.unwrap_or(true),
            },
            _ => return None,
        })
    }

    /// Returns the page with this layout and body.
    pub(super) fn page(self, buf: Bytes, num_values: u32) -> Page {
        match self {
            Self::Dictionary { encoding, is_sorted } => Page::DictionaryPage { buf, num_values, encoding, is_sorted },
            Self::V1 { encoding, levels: [def_level_encoding, rep_level_encoding] } => {
                Page::DataPage { buf, num_values, encoding, def_level_encoding, rep_level_encoding, statistics: None }
            }
            Self::V2 { encoding, nulls, rows, level_bytes, is_compressed } => Page::DataPageV2 {
                buf,
                num_values,
                encoding,
                num_nulls: nulls,
                num_rows: rows,
                def_levels_byte_len: level_bytes[0],
                rep_levels_byte_len: level_bytes[1],
                is_compressed,
                statistics: None,
            },
        }
    }
}
