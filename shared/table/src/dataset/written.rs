//! Interprets the text files and partition directories that Quipu wrote. Their cells keep the spelling of the input.

use crate::delimiter::DELIMITERS;
use crate::infer::{csv_headers, needed_order, spelling_for};
use crate::read::{is_valid_cell, scalar_of};
use crate::render::write_plain;
use crate::{CsvCursor, delimiter_of};
use quipu_spec::calendar::MICROSECONDS_PER_DAY;
use quipu_spec::job::{ColumnType, DateOrder, NumberFormat, Scalar, Spelling, TableColumn};
use std::collections::BTreeMap;

/// The number of records that must be as wide as the header to confirm a delimiter.
const CHECKED_RECORDS: usize = 100;

/// Returns the delimiter of a CSV file whose manifest records none: a comma, unless an earlier release wrote the file.
/// `head` is the start of the file, the keys of `columns` are the recorded names, and `extra` is one more candidate.
pub fn written_delimiter(head: &[u8], is_whole: bool, columns: &BTreeMap<String, String>, extra: Option<u8>) -> u8 {
    let candidates = || DELIMITERS.into_iter().chain(extra);
    let fits = |delimiter: &u8| {
        let names = csv_headers(head, *delimiter).unwrap_or_default();
        let is_split =
            |name: &String| candidates().all(|other| other == *delimiter || !name.bytes().any(|byte| byte == other));
        let (mut cursor, mut fields) = (CsvCursor::new(head, *delimiter), Vec::new());
        let mut records = std::iter::from_fn(|| cursor.next_record(&mut fields, 0)).take(CHECKED_RECORDS);
        (names.iter().any(|name| columns.contains_key(name)) || names.iter().all(is_split))
            && records.all(|record| record.fields == names.len() || (!is_whole && record.range.end == head.len()))
    };
    candidates().find(fits).unwrap_or_else(|| delimiter_of(head, is_whole, None))
}

/// Returns the digits of a timestamp below a microsecond, without trailing zeros, if it has any.
fn finer_digits(text: &str) -> Option<&str> {
    const MICROSECOND_DIGITS: usize = 6;
    text.split(['.', ',']).skip(1).find_map(|rest| {
        let fraction = rest.split(|sign: char| !sign.is_ascii_digit()).next()?;
        Some(fraction.get(MICROSECOND_DIGITS..)?.trim_end_matches('0')).filter(|digits| !digits.is_empty())
    })
}

/// The type and the spelling with which a column was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WrittenColumn {
    /// The type of the values.
    pub ty: ColumnType,
    /// The format of the numbers or dates.
    pub spelling: Spelling,
}

impl WrittenColumn {
    /// Creates a column with the part of `spelling` that applies to numbers or dates of the type `ty`.
    pub fn new(ty: ColumnType, spelling: Spelling) -> Self {
        Self { ty, spelling: spelling_for(ty, spelling) }
    }

    /// Returns whether the values may have a decimal separator.
    pub fn has_fractions(self) -> bool {
        matches!(self.ty, ColumnType::Float | ColumnType::Decimal(_))
    }

    /// Returns the order of day and month, if the values may depend on it.
    pub fn date_order(self) -> Option<DateOrder> {
        needed_order(self.spelling)
    }

    /// Returns whether the values of both columns are read as one type other than string.
    pub fn is_comparable(self, other: Self) -> bool {
        super::common_text_type(self.ty, other.ty).is_some_and(|ty| ty != ColumnType::String)
    }

    /// Returns whether every possible cell keeps its value if it is read with `other`.
    pub fn is_read_by(self, other: Spelling) -> bool {
        let has_numbers = match self.spelling.numbers {
            None => !self.has_fractions() || other.numbers.is_none_or(|format| format.decimal == b'.'),
            own => own == other.numbers,
        };
        let has_dates = match needed_order(self.spelling) {
            None => self.spelling.dates.is_none() || other.dates.is_some(),
            own => own == needed_order(other),
        };
        has_numbers && has_dates
    }

    fn table_column(self) -> TableColumn {
        TableColumn { spelling: self.spelling, ..TableColumn::new("", "", self.ty) }
    }

    fn value(self, text: &str) -> Option<Scalar> {
        scalar_of(&self.table_column(), Some(text)).ok()
    }

    /// Returns whether `text` fits the type as a cell of a file. A directory's name may also be an int such as `03`.
    pub fn fits_cell(self, text: &str) -> bool {
        is_valid_cell(&self.table_column(), text)
    }

    /// Returns whether the cell is valid, and is not a timestamp that would be cut to microseconds.
    pub fn holds(self, text: &str) -> bool {
        self.value(text).is_some() && (self.ty != ColumnType::Timestamp || finer_digits(text).is_none())
    }

    /// Returns a cell as a computed value is written, or `None` if it is not valid.
    pub fn plain_text(self, text: &str) -> Option<String> {
        let mut plain = Vec::new();
        match self.value(text)? {
            Scalar::Empty => {}
            value => write_plain(&mut plain, &value),
        }
        String::from_utf8(plain).ok()
    }

    /// Returns a key that is equal for equal values of [comparable](Self::is_comparable) columns, or `None` if the cell
    /// is not valid.
    pub fn key(self, text: &str) -> Option<String> {
        Some(match self.value(text)? {
            // Adding zero turns -0.0 into 0.0.
            Scalar::Float(number) => (number + 0.0).to_string(),
            Scalar::Decimal(number) if number.scale() > 0 => {
                number.to_string().trim_end_matches('0').trim_end_matches('.').to_owned()
            }
            Scalar::Date(days) => (days * MICROSECONDS_PER_DAY).to_string(),
            Scalar::Timestamp(microseconds) => match finer_digits(text) {
                Some(digits) => format!("{microseconds}+.{digits}"),
                None => microseconds.to_string(),
            },
            _ => self.plain_text(text)?,
        })
    }

    /// Returns the [keys](Self::key) that a cell has in the usual spellings.
    pub fn possible_keys(self, text: &str) -> impl Iterator<Item = String> {
        let usual = [(NumberFormat::POINT, DateOrder::Mdy), (NumberFormat::COMMA, DateOrder::Dmy)];
        usual.into_iter().filter_map(move |(numbers, dates)| {
            Self::new(self.ty, Spelling { numbers: Some(numbers), dates: Some(dates), short_years: true, trim: false })
                .key(text)
        })
    }

    /// Returns the [key](Self::key) of a cell of unknown spelling, if the usual spellings give it exactly one value.
    pub fn evident_key(self, text: &str) -> Option<String> {
        let mut keys = self.possible_keys(text);
        keys.next().filter(|first| keys.all(|other| other == *first))
    }
}
