//! Converts the values in a Parquet page to the representation that a block's column uses.

use super::hybrid::Damaged;
use crate::pages::JULIAN_DAY_OF_1970;
use arrow_schema::{DataType, TimeUnit};
use parquet::basic::{Encoding, Type};
use parquet::schema::types::ColumnDescriptor;
use quipu_spec::block::{Column, Decimals, TextList};
use quipu_spec::calendar::MICROSECONDS_PER_DAY;
use quipu_spec::decimal::{DIGITS_MAX, Decimal};

/// The physical representation of a column's values in a Parquet page.
#[derive(Clone, Copy, Debug, PartialEq)]
#[allow(missing_docs)]
pub enum Storage {
    /// A signed 32-bit little-endian integer.
    Int32,
    /// An unsigned integer of the given number of bits, stored in 32 bits.
    Unsigned(u8),
    /// A signed integer, or the bits of an unsigned one.
    Int64,
    /// A timestamp as the nanoseconds of a day and a Julian day, which is decoded to microseconds.
    Int96,
    /// A big-endian two's complement integer of the given number of bytes, at most eight.
    BigEndian(usize),
    /// The units of a decimal, in 9 to 16 bytes of the same layout.
    WideDecimal {
        width: usize,
        scale: u8,
    },
    Float,
    Double,
    Boolean,
    Text,
}

impl Storage {
    /// Returns the representation of a column's values, or `None` if the column is repeated or this module cannot
    /// decode its type.
    pub fn for_column(leaf: &ColumnDescriptor, stored: &DataType) -> Option<Self> {
        use DataType as T;
        if leaf.max_rep_level() != 0 {
            return None;
        }
        let is_decimal = matches!(stored, T::Decimal32(_, 0..) | T::Decimal64(_, 0..) | T::Decimal128(_, 0..));
        Some(match (leaf.physical_type(), stored) {
            (Type::INT32, T::Int8 | T::Int16 | T::Int32 | T::Date32 | T::Time32(_)) => Self::Int32,
            (Type::INT32, T::UInt8) => Self::Unsigned(8),
            (Type::INT32, T::UInt16) => Self::Unsigned(16),
            (Type::INT32, T::UInt32) => Self::Unsigned(32),
            (Type::BOOLEAN, T::Boolean) => Self::Boolean,
            (Type::INT64, T::Int64 | T::UInt64 | T::Timestamp(..) | T::Time64(_) | T::Duration(_)) => Self::Int64,
            (Type::INT96, T::Timestamp(TimeUnit::Microsecond, _)) => Self::Int96,
            (Type::INT32, _) if is_decimal => Self::Int32,
            (Type::INT64, _) if is_decimal => Self::Int64,
            (Type::FIXED_LEN_BYTE_ARRAY, _) if is_decimal && (1..=8).contains(&leaf.type_length()) => {
                Self::BigEndian(leaf.type_length() as usize)
            }
            (Type::FIXED_LEN_BYTE_ARRAY, T::Decimal128(_, scale)) if (9..=16).contains(&leaf.type_length()) => {
                let scale = u8::try_from(*scale).ok().filter(|scale| *scale <= DIGITS_MAX)?;
                Self::WideDecimal { width: leaf.type_length() as usize, scale }
            }
            (Type::FLOAT, T::Float32) => Self::Float,
            (Type::DOUBLE, T::Float64) => Self::Double,
            (Type::BYTE_ARRAY, T::Utf8 | T::LargeUtf8 | T::Utf8View) => Self::Text,
            _ => return None,
        })
    }

    /// Returns whether this module decodes values or levels in `encoding`.
    #[expect(deprecated, reason = "writers list BIT_PACKED for levels that a column does not have")]
    pub fn decodes(self, encoding: Encoding) -> bool {
        use Encoding as E;
        match encoding {
            E::PLAIN | E::PLAIN_DICTIONARY | E::RLE_DICTIONARY | E::RLE | E::BIT_PACKED => true,
            E::DELTA_BINARY_PACKED => matches!(self, Self::Int32 | Self::Unsigned(_) | Self::Int64),
            E::DELTA_LENGTH_BYTE_ARRAY => self == Self::Text,
            E::BYTE_STREAM_SPLIT => !matches!(self, Self::Int96 | Self::Boolean | Self::Text),
            _ => false,
        }
    }

    /// Returns the bytes per number, or 0 for booleans and strings.
    pub(super) fn width(self) -> usize {
        match self {
            Self::Int32 | Self::Unsigned(_) | Self::Float => 4,
            Self::Int64 | Self::Double => 8,
            Self::Int96 => 12,
            Self::BigEndian(width) | Self::WideDecimal { width, .. } => width,
            Self::Boolean | Self::Text => 0,
        }
    }

    /// Appends `ints` to `column`, without the bits beyond the stored width.
    pub(super) fn append_wrapped(self, ints: &[i64], column: &mut Column) -> Result<(), Damaged> {
        let out = ints_of(column)?;
        match self {
            Self::Int32 => out.extend(ints.iter().map(|int| i64::from(*int as i32))),
            Self::Unsigned(bits) => out.extend(ints.iter().map(|int| int & i64::from(u32::MAX >> (32 - bits)))),
            _ => out.extend_from_slice(ints),
        }
        Ok(())
    }

    /// Appends plain-encoded numbers from `bytes` to `column`: the numbers at `indexes`, or all of them if `indexes` is
    /// `None`.
    pub(super) fn append_numbers(
        self,
        bytes: &[u8],
        indexes: Option<&[u32]>,
        column: &mut Column,
    ) -> Result<(), Damaged> {
        fn big_endian<const WIDTH: usize>(bytes: [u8; WIDTH]) -> i64 {
            let mut word = [0; 8];
            word[..WIDTH].copy_from_slice(&bytes);
            i64::from_be_bytes(word) >> (64 - 8 * WIDTH)
        }
        if let (Self::WideDecimal { width, scale }, Column::Decimal(decimals)) = (self, &mut *column) {
            let append = match width {
                9 => append_wide::<9>,
                10 => append_wide::<10>,
                11 => append_wide::<11>,
                12 => append_wide::<12>,
                13 => append_wide::<13>,
                14 => append_wide::<14>,
                15 => append_wide::<15>,
                _ => append_wide::<16>,
            };
            return append(bytes, indexes, decimals, scale);
        }
        let ints = match column {
            Column::Float(floats) if self == Self::Double => return append(bytes, indexes, floats, f64::from_le_bytes),
            Column::Float(floats) => return append(bytes, indexes, floats, |word| f32::from_le_bytes(word).into()),
            column => ints_of(column)?,
        };
        match self {
            Self::Int32 => append(bytes, indexes, ints, |word| i32::from_le_bytes(word).into()),
            Self::Unsigned(bits) => {
                // Some writers extend the highest bit as a sign.
                let mask = u32::MAX >> (32 - bits);
                append(bytes, indexes, ints, |word| (u32::from_le_bytes(word) & mask).into())
            }
            Self::BigEndian(1) => append(bytes, indexes, ints, big_endian::<1>),
            Self::BigEndian(2) => append(bytes, indexes, ints, big_endian::<2>),
            Self::BigEndian(3) => append(bytes, indexes, ints, big_endian::<3>),
            Self::BigEndian(4) => append(bytes, indexes, ints, big_endian::<4>),
            Self::BigEndian(5) => append(bytes, indexes, ints, big_endian::<5>),
            Self::BigEndian(6) => append(bytes, indexes, ints, big_endian::<6>),
            Self::BigEndian(7) => append(bytes, indexes, ints, big_endian::<7>),
            Self::BigEndian(_) => append(bytes, indexes, ints, i64::from_be_bytes),
            Self::Int96 => append(bytes, indexes, ints, int96_microseconds),
            Self::WideDecimal { .. } => Err(Damaged),
            _ => append(bytes, indexes, ints, i64::from_le_bytes),
        }
    }
}

fn ints_of(column: &mut Column) -> Result<&mut Vec<i64>, Damaged> {
    match column {
        Column::Int(ints)
        | Column::Date(ints)
        | Column::Timestamp(ints)
        | Column::Decimal(Decimals::Scaled { units: ints, .. }) => Ok(ints),
        _ => Err(Damaged),
    }
}

/// Wraps on overflow, as the `parquet` crate does. The checks of a page reject the timestamps for which that is wrong.
fn int96_microseconds([nanos @ .., a, b, c, d]: [u8; 12]) -> i64 {
    let days = i64::from(i32::from_le_bytes([a, b, c, d])) - JULIAN_DAY_OF_1970;
    days.wrapping_mul(MICROSECONDS_PER_DAY).wrapping_add(i64::from_le_bytes(nanos) / 1_000)
}

/// Appends big-endian decimals. They stay 64-bit integers for as long as all of the column's values fit.
fn append_wide<const WIDTH: usize>(
    bytes: &[u8],
    indexes: Option<&[u32]>,
    out: &mut Decimals,
    scale: u8,
) -> Result<(), Damaged> {
    let units_of = |bytes: [u8; WIDTH]| {
        let mut word = [0; 16];
        word[..WIDTH].copy_from_slice(&bytes);
        i128::from_be_bytes(word) >> (128 - 8 * WIDTH)
    };
    if let Decimals::Scaled { units, .. } = out {
        let (len, mut all_fit) = (units.len(), true);
        append(bytes, indexes, units, |word| {
            let wide = units_of(word);
            all_fit &= i128::from(wide as i64) == wide;
            wide as i64
        })?;
        if all_fit {
            return Ok(());
        }
        units.truncate(len);
    }
    let mut all_valid = true;
    append(bytes, indexes, out.widen(), |word| {
        let decimal = Decimal::new(units_of(word), scale);
        all_valid &= decimal.is_some();
        decimal.unwrap_or(Decimal::ZERO)
    })?;
    if all_valid { Ok(()) } else { Err(Damaged) }
}

#[inline(always)]
fn append<const WIDTH: usize, T>(
    bytes: &[u8],
    indexes: Option<&[u32]>,
    out: &mut Vec<T>,
    mut convert: impl FnMut([u8; WIDTH]) -> T,
) -> Result<(), Damaged> {
    let words = bytes.as_chunks().0;
    match indexes {
        None => out.extend(words.iter().map(|word| convert(*word))),
        Some(indexes) => {
            check_indexes(indexes, words.len())?;
            out.extend(indexes.iter().map(|index| convert(words.get(*index as usize).copied().unwrap_or([0; WIDTH]))));
        }
    }
    Ok(())
}

/// Fails unless all indexes are below `len`.
#[multiversion::multiversion(targets("x86_64+avx2"))]
pub(super) fn check_indexes(indexes: &[u32], len: usize) -> Result<(), Damaged> {
    let greatest = indexes.iter().fold(0, |greatest, index| greatest.max(*index));
    if indexes.is_empty() || (greatest as usize) < len { Ok(()) } else { Err(Damaged) }
}

/// Replaces the contents of `spans` with the start and end offsets of the first `count` plain-encoded strings in
/// `bytes`. Returns the number of bytes that these strings occupy.
pub(super) fn find_texts(bytes: &[u8], count: usize, spans: &mut Vec<(usize, usize)>) -> Result<usize, Damaged> {
    /// Each length depends on the previous one, so a load this far ahead brings them into the CPU cache in time.
    const AHEAD_BYTES: usize = 512;
    spans.resize(count, (0, 0));
    let mut end = 0_usize;
    for span in spans {
        std::hint::black_box(bytes.get(end.wrapping_add(AHEAD_BYTES)).map_or(0, |byte| *byte));
        let len = bytes.get(end..).and_then(<[u8]>::first_chunk).ok_or(Damaged)?;
        let start = end.wrapping_add(4);
        end = start.wrapping_add(u32::from_le_bytes(*len) as usize);
        *span = (start, end);
    }
    if end <= bytes.len() { Ok(end) } else { Err(Damaged) }
}

/// Like [`find_texts`], for adjacent strings with these `lengths`, of which only the low 32 bits count.
pub(super) fn locate_texts(bytes: &[u8], lengths: &[i64], spans: &mut Vec<(usize, usize)>) -> Result<usize, Damaged> {
    let (mut end, mut splits_character) = (0_usize, false);
    spans.clear();
    spans.extend(lengths.iter().map(|len| {
        let start = end;
        end = end.saturating_add(*len as u32 as usize);
        splits_character |= bytes.get(start).is_some_and(|byte| byte & 0xc0 == 0x80);
        (start, end)
    }));
    if end <= bytes.len() && !splits_character { Ok(end) } else { Err(Damaged) }
}

/// Appends the strings at `spans` of `bytes` to `list`. A string longer than `bytes_max` is replaced by an empty
/// string, and `too_long` is called with its index in `spans` and its length.
pub(super) fn append_texts(
    bytes: &[u8],
    spans: &[(usize, usize)],
    list: &mut TextList,
    bytes_max: usize,
    mut too_long: impl FnMut(usize, usize),
) -> Result<(), Damaged> {
    // This loop is vectorised, because it has neither an overflow check nor a 64-bit maximum.
    let (total, length_bits) = spans
        .iter()
        .map(|(start, end)| end.wrapping_sub(*start))
        .fold((0_usize, 0), |(total, bits), len| (total.wrapping_add(len), bits | len));
    // Length prefixes below 128 are ASCII bytes, so one UTF-8 check of the whole buffer covers all strings. A string
    // begins after such a byte, but the prefix that follows it may be that of a long string outside `spans`.
    if length_bits < 0x80
        && 2 * (total + 4 * spans.len()) >= bytes.len()
        && let Ok(all) = simdutf8::basic::from_utf8(bytes)
        && spans.iter().all(|(_, end)| all.is_char_boundary(*end))
    {
        list.extend_from_spans(all, spans);
        return Ok(());
    }
    for (index, (start, end)) in spans.iter().enumerate() {
        let text = simdutf8::basic::from_utf8(&bytes[*start..*end]).map_err(|_| Damaged)?;
        if text.len() > bytes_max {
            too_long(index, text.len());
        }
        list.push(if text.len() > bytes_max { "" } else { text });
    }
    Ok(())
}
