//! Computed strings as Arrow dictionaries. A key of a window function keeps its dictionary in this way, so that its
//! strings are neither copied nor hashed for each row.

use super::batch::{nulls_of, text_array};
use arrow_array::cast::AsArray;
use arrow_array::types::UInt32Type;
use arrow_array::{Array, ArrayRef, DictionaryArray, StringArray, UInt32Array};
use arrow_schema::ArrowError;
use quipu_spec::block::{Column, Texts, Values};
use std::sync::Arc;

/// Each block copies its dictionary, so that must be much smaller than the block.
const ROWS_PER_ENTRY_MIN: usize = 8;
const TEXT_BYTES_MAX: usize = 256;

/// Returns a formula's strings as a dictionary array, if they have a small dictionary.
pub(super) fn coded_array(values: &Values) -> Option<Result<ArrayRef, ArrowError>> {
    let Column::String(texts @ Texts::Coded { dictionary, codes }) = &values.column else { return None };
    let is_small = ROWS_PER_ENTRY_MIN * dictionary.len() <= codes.len() && texts.longest() <= TEXT_BYTES_MAX;
    (is_small && codes.len() == values.states.len()).then(|| {
        let codes = UInt32Array::new(codes.clone().into(), nulls_of(&values.states));
        let entries = Arc::new(StringArray::from_iter_values(dictionary.iter()));
        Ok(Arc::new(DictionaryArray::try_new(codes, entries)?) as ArrayRef)
    })
}

fn parts(array: &dyn Array) -> Option<(&UInt32Array, &StringArray)> {
    let coded = array.as_dictionary_opt::<UInt32Type>()?;
    Some((coded.keys(), coded.values().as_string_opt()?))
}

/// Returns whether an array has dictionary-encoded strings.
pub fn is_coded(array: &dyn Array) -> bool {
    parts(array).is_some()
}

/// Returns the strings of an array that [is coded](is_coded). The values of nulls are arbitrary.
pub fn coded_texts(array: &dyn Array) -> Option<Texts> {
    let (codes, entries) = parts(array)?;
    let dictionary = Arc::new(entries.iter().map(Option::unwrap_or_default).collect());
    Some(Texts::Coded { dictionary, codes: codes.values().to_vec() })
}

/// Returns an array that [is coded](is_coded) as plain strings, and any other array unchanged.
///
/// # Errors
/// The strings take more than 2 GiB.
pub fn decoded(array: &ArrayRef) -> Result<ArrayRef, ArrowError> {
    match coded_texts(array) {
        Some(texts) => Ok(Arc::new(text_array(&texts, array.nulls().cloned())?)),
        None => Ok(Arc::clone(array)),
    }
}

/// Returns an upper bound on the bytes that [`decoded`] adds to an array.
pub fn added_bytes(array: &dyn Array) -> usize {
    let Some((codes, entries)) = parts(array) else { return 0 };
    let lengths = Vec::from_iter(entries.offsets().lengths());
    codes.values().iter().fold(0, |bytes, code| bytes.wrapping_add(lengths[*code as usize]))
}
