//! Sorts result rows that exceed the memory. Each row is stored as its encoded sort key and its cells.

use super::key_encoding::{KeyEncoder, key_arrays};
use super::sorted_rows::SortColumn;
use arrow_row::Rows;
use quipu_reduce::{EntrySorter, ReduceError, RunStorage, column_of_values};
use quipu_spec::block::{Block, Column};
use quipu_spec::decimal::Decimal;
use quipu_spec::job::{ColumnType, Scalar};

/// A stable sort of rows in a file.
pub(super) struct SpilledRows<'a> {
    sort: &'a [SortColumn],
    types: Vec<ColumnType>,
    sorter: EntrySorter,
    /// The number of rows so far. A key ends with its row's number, which breaks ties.
    count: u64,
}

impl<'a> SpilledRows<'a> {
    pub(super) fn new(
        sort: &'a [SortColumn],
        types: Vec<ColumnType>,
        storage: &dyn RunStorage,
    ) -> Result<Self, ReduceError> {
        Ok(Self { sort, types, sorter: EntrySorter::new(storage)?, count: 0 })
    }

    pub(super) fn push(&mut self, mut block: Block) -> Result<(), ReduceError> {
        // The encoding of a decimal key depends on the column's representation, which may differ between blocks.
        for SortColumn { index, .. } in self.sort {
            if let Column::Decimal(decimals) = &mut block.columns[*index] {
                decimals.widen();
            }
        }
        let (keys, mut key, mut cells) = (encoded_keys(&block, self.sort)?, Vec::new(), Vec::new());
        for row in 0..block.len {
            key.clear();
            key.extend_from_slice(keys.row(row).data());
            key.extend_from_slice(&self.count.to_be_bytes());
            cells.clear();
            for (column, nulls) in block.columns.iter().zip(&block.nulls) {
                let is_null = nulls.as_ref().is_some_and(|nulls| nulls[row]);
                cells.push(is_null.into());
                if !is_null {
                    put_value(&mut cells, column, row);
                }
            }
            self.sorter.push(&key, &cells)?;
            self.count += 1;
        }
        Ok(())
    }

    /// Passes the sorted rows to `take`, in blocks of any size.
    pub(super) fn finish(self, take: impl FnMut(Block) -> Result<(), ReduceError>) -> Result<(), ReduceError> {
        let decode = |mut rows: Vec<&[u8]>| {
            let mut block = Block { len: rows.len(), ..Block::default() };
            for ty in self.types.iter().copied() {
                let (column, nulls) = column_of_values(ty, &mut rows.iter_mut().map_while(|row| take_cell(row, ty)));
                if column.len() < block.len {
                    return Err(ReduceError::Write("a spilled row is damaged".into()));
                }
                block.columns.push(column);
                block.nulls.push(nulls);
            }
            Ok(block)
        };
        self.sorter.finish(self.types.len() * size_of::<Decimal>(), decode, take)
    }
}

/// Returns the sort key of each row of `block`.
pub(super) fn encoded_keys(block: &Block, sort: &[SortColumn]) -> Result<Rows, ReduceError> {
    let (mut arrays, mut types) = (Vec::new(), Vec::new());
    for SortColumn { index, descending } in sort.iter().copied() {
        for array in key_arrays(&block.columns[index], block.nulls[index].as_deref()) {
            types.push((array.data_type().clone(), descending));
            arrays.push(array);
        }
    }
    let keys = KeyEncoder::new(types).and_then(|encoder| encoder.encode(&arrays));
    keys.map_err(|error| ReduceError::Write(error.to_string()))
}

fn put_value(out: &mut Vec<u8>, column: &Column, row: usize) {
    match column {
        Column::Int(all) | Column::Date(all) | Column::Timestamp(all) => out.extend(all[row].to_le_bytes()),
        Column::Float(all) => out.extend(all[row].to_le_bytes()),
        Column::Boolean(all) => out.push(all[row].into()),
        Column::String(all) => {
            out.extend(all[row].len().to_le_bytes());
            out.extend_from_slice(all[row].as_bytes());
        }
        Column::Decimal(all) => {
            out.extend(all.get(row).units().to_le_bytes());
            out.push(all.get(row).scale());
        }
        // A result column never has mixed types.
        Column::Mixed(_) => {}
    }
}

fn take_bytes<const N: usize>(row: &mut &[u8]) -> Option<[u8; N]> {
    row.split_off(..N)?.try_into().ok()
}

fn take_cell(row: &mut &[u8], ty: ColumnType) -> Option<Scalar> {
    if take_bytes(row)? == [1] {
        return Some(Scalar::Empty);
    }
    Some(match ty {
        ColumnType::Int => Scalar::Int(i64::from_le_bytes(take_bytes(row)?)),
        ColumnType::Date => Scalar::Date(i64::from_le_bytes(take_bytes(row)?)),
        ColumnType::Timestamp => Scalar::Timestamp(i64::from_le_bytes(take_bytes(row)?)),
        ColumnType::Float => Scalar::Float(f64::from_le_bytes(take_bytes(row)?)),
        ColumnType::Boolean => Scalar::Boolean(take_bytes(row)? == [1]),
        ColumnType::String => {
            let len = usize::from_le_bytes(take_bytes(row)?);
            Scalar::String(str::from_utf8(row.split_off(..len)?).ok()?.to_owned())
        }
        ColumnType::Decimal(_) => {
            Scalar::Decimal(Decimal::new(i128::from_le_bytes(take_bytes(row)?), *row.split_off_first()?)?)
        }
    })
}
