//! Reads the strings of a table in memory as codes, if they have a dictionary or mostly repeat.

use super::encoder::{DICTIONARY_BYTES_MAX, encode};
use crate::FileSlice;
use crate::cells::null_flags;
use crate::file::ColumnarFormat;
use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, downcast_integer_array};
use arrow_buffer::ArrowNativeType;
use multiversion::multiversion;
use quipu_kernel::budget::Charge;
use quipu_kernel::memory::RunMemory;
use quipu_spec::block::{Column, TextList, Texts};
use quipu_table_base::STRING_CELL_BYTES_MAX;
use std::ops::Range;
use std::sync::Arc;

/// The most rows that are encoded before a shard's first block.
const ENCODED_ROWS_MAX: u64 = 4 << 20;
/// Codes are optional, so they are made only if the budget has this many times their size to spare.
const SPARE_FACTOR: u64 = 16;

pub(super) struct CodedColumn {
    dictionary: Arc<TextList>,
    /// The indexes into the dictionary, from the row `first` on.
    keys: ArrayRef,
    first: u64,
    _charge: Option<Charge>,
}

impl CodedColumn {
    /// Returns `None` unless all rows of the slice fit one small dictionary, whose strings formulas can all read.
    pub(super) fn new(slice: &FileSlice, column: usize, memory: &RunMemory) -> Option<Self> {
        let ColumnarFormat::Arrow(file) = &slice.file.inner else { return None };
        let (parts, first) = (file.in_memory.as_ref()?.parts(column, &slice.rows)?, slice.rows.start);
        if parts.first()?.data_type().is_string() {
            let rows = Some(slice.rows.end - first).filter(|rows| *rows <= ENCODED_ROWS_MAX)?;
            let bytes = rows * size_of::<u16>() as u64 + DICTIONARY_BYTES_MAX as u64;
            let budget = memory.budget();
            if budget.max().saturating_sub(budget.used()) < SPARE_FACTOR * bytes {
                return None;
            }
            let (charge, (dictionary, keys)) = (budget.charge(bytes).ok()?, encode(&parts)?);
            return Some(Self { dictionary: Arc::new(dictionary), keys: Arc::new(keys), first, _charge: Some(charge) });
        }
        let [part] = &parts[..] else { return None };
        let coded = part.as_any_dictionary_opt()?;
        let texts = coded.values().as_string_view_opt().filter(|texts| (1..=part.len()).contains(&texts.len()))?;
        let mut dictionary = TextList::default();
        for text in texts {
            let fits = dictionary.memory_bytes() <= DICTIONARY_BYTES_MAX;
            dictionary.push(text.filter(|text| fits && text.len() <= STRING_CELL_BYTES_MAX)?);
        }
        Some(Self { dictionary: Arc::new(dictionary), keys: coded.keys().slice(0, part.len()), first, _charge: None })
    }

    /// Returns the strings of `rows`, and replaces `nulls`.
    pub(super) fn read(&self, rows: &Range<u64>, nulls: &mut Option<Vec<bool>>) -> Column {
        let keys = &*self.keys.slice((rows.start - self.first) as usize, (rows.end - rows.start) as usize);
        let (mut codes, last) = (vec![0; keys.len()], self.dictionary.len() as u32 - 1);
        *nulls = null_flags(keys);
        downcast_integer_array!(
            keys => write_codes(keys.values(), last, &mut codes),
            _ => unreachable!("the keys of a dictionary are ints")
        );
        Column::String(Texts::Coded { dictionary: Arc::clone(&self.dictionary), codes })
    }
}

/// Limits the codes to `last`, because a null has an arbitrary key.
#[multiversion(targets("x86_64+avx2"))]
fn write_codes<K: ArrowNativeType>(keys: &[K], last: u32, codes: &mut [u32]) {
    for (code, key) in codes.iter_mut().zip(keys) {
        *code = last.min(key.as_usize() as u32);
    }
}
