//! Writes and reads the postcard encoding of an [`InputCell`], with short cuts for the common types.

use crate::encoding::{put, put_count, put_int, put_slice, take, take_count, take_int, take_slice};
use crate::extremes::InputCell;
use quipu_kernel::math::canonical;
use quipu_spec::block::{Block, Column, Decimals};
use quipu_spec::decimal::Decimal;

// The indexes of the variants of `InputCell`.
const INT: u8 = 0;
const FLOAT: u8 = 1;
const STRING: u8 = 3;
const EMPTY: u8 = 4;
const DATE: u8 = 5;
const TIMESTAMP: u8 = 6;
const DECIMAL: u8 = 7;

/// Appends the value in a row of `column`.
#[inline(always)]
pub(super) fn put_cell(out: &mut Vec<u8>, column: &Column, row: usize) {
    match column {
        Column::Int(all) => {
            out.push(INT);
            put_int(out, all[row]);
        }
        Column::Float(all) => {
            out.push(FLOAT);
            put_count(out, canonical(all[row]).to_bits());
        }
        Column::String(all) => put_text(out, all[row].as_bytes()),
        Column::Decimal(Decimals::Scaled { units, scale }) => {
            out.push(DECIMAL);
            put_int(out, units[row]);
            out.push(*scale);
        }
        _ => put(out, &InputCell::from(column.get(row))),
    }
}

/// Appends a cell that a state holds.
#[inline(always)]
pub(super) fn put_input_cell(out: &mut Vec<u8>, cell: &InputCell) {
    let (tag, int) = match *cell {
        InputCell::Int(int) => (INT, int),
        InputCell::Date(days) => (DATE, days),
        InputCell::Timestamp(microseconds) => (TIMESTAMP, microseconds),
        InputCell::Float(bits) => {
            out.push(FLOAT);
            return put_count(out, bits);
        }
        _ => return put(out, cell),
    };
    out.push(tag);
    put_int(out, int);
}

/// Appends a string cell.
#[inline(always)]
pub(super) fn put_text(out: &mut Vec<u8>, text: &[u8]) {
    out.push(STRING);
    put_slice(out, text);
}

/// Consumes a string cell without allocating. Returns `None` for any other cell, and for invalid UTF-8.
#[inline(always)]
pub(super) fn take_text<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    bytes.split_off_first().filter(|tag| **tag == STRING)?;
    take_slice(bytes).filter(|text| is_ascii(text) || str::from_utf8(text).is_ok())
}

/// Like `<[u8]>::is_ascii`, but the last word overlaps the one before it, which avoids a loop over the remaining bytes.
#[inline(always)]
fn is_ascii(text: &[u8]) -> bool {
    let Some(last) = text.last_chunk() else { return text.is_ascii() };
    let bits = text.as_chunks().0.iter().fold(u128::from_ne_bytes(*last), |all, word| all | u128::from_ne_bytes(*word));
    bits & u128::from_ne_bytes([0x80; 16]) == 0
}

/// Appends the list of a row's cells in the first `columns` columns of a block.
#[inline]
pub(super) fn put_cells(out: &mut Vec<u8>, block: &Block, columns: usize, row: usize) {
    put_count(out, columns as u64);
    for (index, column) in block.columns[..columns].iter().enumerate() {
        match block.nulls.get(index) {
            Some(Some(nulls)) if nulls[row] => out.push(EMPTY),
            _ => put_cell(out, column, row),
        }
    }
}

#[inline(always)]
pub(super) fn take_cell(bytes: &mut &[u8]) -> Option<InputCell> {
    let (tag, mut rest) = bytes.split_first()?;
    let cell = match *tag {
        INT => InputCell::Int(take_int(&mut rest)?),
        DATE => InputCell::Date(take_int(&mut rest)?),
        TIMESTAMP => InputCell::Timestamp(take_int(&mut rest)?),
        FLOAT => InputCell::Float(take_count(&mut rest)?),
        DECIMAL => match take_int(&mut rest) {
            Some(units) => InputCell::Decimal(Decimal::new(units.into(), *rest.split_off_first()?)?),
            None => return take(bytes),
        },
        _ => return take(bytes),
    };
    *bytes = rest;
    Some(cell)
}

/// Consumes a cell without allocating.
#[inline(always)]
pub(super) fn skip_cell(bytes: &mut &[u8]) -> Option<()> {
    match *bytes {
        [INT | FLOAT, rest @ ..] => {
            *bytes = rest;
            take_count(bytes).map(drop)
        }
        [STRING, rest @ ..] => {
            *bytes = rest;
            take_slice(bytes).map(drop)
        }
        _ => take_cell(bytes).map(drop),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::extremes::input_cell;
    use proptest::prelude::{any, prop_assert, prop_assert_eq, proptest};

    #[test]
    fn non_ascii_byte_is_found_at_any_offset() {
        for (len, at) in (0..70).flat_map(|len| (0..=len).map(move |at| (len, at))) {
            assert_eq!(is_ascii(&Vec::from_iter((0..len).map(|own| 0x7f + u8::from(own == at)))), at == len);
        }
    }

    proptest! {
        #[test]
        fn held_cells_have_the_postcard_encoding(int in any::<i64>(), shift in 0..64_u32) {
            use InputCell::{Boolean, Date, Float, Int, Timestamp};
            let int = int >> shift;
            for cell in [Int(int), Date(int), Timestamp(int), Float(int.cast_unsigned()), Boolean(int < 0)] {
                let mut bytes = Vec::new();
                put_input_cell(&mut bytes, &cell);
                prop_assert_eq!(&bytes, &postcard::to_stdvec(&cell).unwrap());
                prop_assert_eq!(take_cell(&mut &bytes[..]), Some(cell));
            }
        }

        #[test]
        fn cells_have_the_postcard_encoding(int in any::<i64>(), shift in 0..64_u32, text in ".{0,9}", null in 0..9_usize) {
            let int = int >> shift;
            let columns = vec![
                Column::Int(vec![int]),
                Column::Float(vec![f64::from_bits(int.cast_unsigned())]),
                Column::String([text].iter().collect()),
                Column::Decimal(Decimals::Scaled { units: vec![int], scale: 3 }),
                Column::Decimal(Decimals::Any(vec![Decimal::new(i128::from(int) << 20, 3).unwrap()])),
                Column::Timestamp(vec![int]),
            ];
            let nulls = (0..columns.len()).map(|column| Some(vec![column == null])).collect();
            let block = Block { len: 1, columns, nulls, ..Block::default() };
            let cells = Vec::from_iter((0..block.columns.len()).map(|column| input_cell(&block, column, 0)));
            let mut bytes = Vec::new();
            put_cells(&mut bytes, &block, cells.len(), 0);
            prop_assert_eq!(&bytes, &postcard::to_stdvec(&cells).unwrap());
            let (mut read, mut skipped) = (&bytes[1..], &bytes[1..]);
            for cell in cells {
                prop_assert_eq!(take_cell(&mut read), Some(cell));
                prop_assert!(skip_cell(&mut skipped).is_some());
                prop_assert_eq!(read, skipped);
            }
        }
    }
}
