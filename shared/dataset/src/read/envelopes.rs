//! Decides for a whole table whether its JSON documents are envelopes around rows, or rows themselves.
//!
//! A file that is one object with an array of objects can be either. Each file has its own guess, and different guesses
//! would mix records with their children.

use super::dialect::Dialect;
use super::format::extension_of;
use super::json::{EnvelopeGuess, is_lines_extension};
use super::many::{InferredPart, ROWS_OF_EACH, Valued, may_reread};
use super::part::{PartReader, ReadyPart};
use crate::error::DatasetError;
use quipu_calc::table::Inferred;
use quipu_spec::job::TableFormat;
use std::collections::BTreeMap;

fn envelope(part: &ReadyPart) -> Option<&EnvelopeGuess> {
    part.guesses.envelope.as_ref()
}

fn is_unwrapped(part: &ReadyPart) -> bool {
    envelope(part).is_some_and(|guess| guess.is_unwrapped)
}

fn has_column(part: &Inferred, name: &str) -> bool {
    part.schema.columns.iter().any(|column| column.name == name)
}

/// Returns whether a JSON file has `key` at its top level, and takes its rows from elsewhere.
fn keeps_key((ready, own): &InferredPart, key: &str) -> bool {
    match envelope(ready) {
        Some(guess) if guess.is_unwrapped => guess.other_keys.iter().any(|other| other == key),
        _ => own.schema.format == TableFormat::Ndjson && has_column(own, key),
    }
}

impl PartReader<'_> {
    /// Makes the guesses of all files agree. `parts` has an entry for each of `files`, which is `None` for an empty one.
    pub(super) fn settle_envelopes(
        &self,
        files: &[Valued],
        parts: &mut [Option<InferredPart>],
    ) -> Result<(), DatasetError> {
        // If the array's elements have its key too, that key in another file's rows proves nothing.
        let guessed = parts.iter().flatten().filter_map(|(ready, own)| Some((envelope(ready)?, own)));
        let guessed = guessed.filter(|(guess, own)| !(guess.is_unwrapped && has_column(own, &guess.key)));
        let guessed = BTreeMap::from_iter(guessed.map(|(guess, own)| ((&guess.key, guess.is_unwrapped), own)));

        let (mut empty_pages, mut are_rows, mut is_proven) = (Vec::new(), false, false);
        for ((key, has_rows), rows) in guessed {
            for (index, part) in parts.iter().enumerate() {
                let Some(part) = part.as_ref().filter(|part| keeps_key(part, key)) else { continue };
                if has_rows && self.is_empty_page(&files[index], part, key, rows) {
                    empty_pages.push(index);
                } else {
                    are_rows = true;
                    is_proven |= !is_unwrapped(&part.0) && part.1.rows_seen > 1;
                }
            }
        }
        if !are_rows {
            empty_pages.into_iter().for_each(|index| parts[index] = None);
            return Ok(());
        }
        for (file, part) in files.iter().zip(parts) {
            match part {
                Some((ready, _)) if is_unwrapped(ready) => *part = self.read_under(file, "")?,
                Some((ready, _)) if is_proven => ready.guesses.envelope = None,
                _ => {}
            }
        }
        Ok(())
    }

    /// Returns whether a file is one object with an empty array under `key`, which other files have their `rows` under.
    fn is_empty_page(&self, file: &Valued, (_, own): &InferredPart, key: &str, rows: &Inferred) -> bool {
        own.rows_seen == 1
            && !is_lines_extension(&extension_of(&file.0.name))
            && own.schema.columns.iter().all(|column| !self.is_named(column) || has_column(rows, &column.name))
            && matches!(self.read_under(file, key), Ok(None))
    }

    /// Prepares a file again, as with `--json-key key`. Returns `None` if it has no rows.
    fn read_under(&self, (file, values): &Valued, key: &str) -> Result<Option<InferredPart>, DatasetError> {
        if !may_reread(file) {
            let message = format!("{} has rows under a key, unlike other files; give --json-key", file.name);
            return Err(DatasetError::data(message));
        }
        let dialect = Dialect { json_key: Some(key.to_owned()), ..self.options.dialect.clone() };
        let mut ready = self.prepare_as(&dialect, file, values.clone(), false)?;
        Ok(self.infer_part(&mut ready, ROWS_OF_EACH)?.map(|inferred| (ready, inferred)))
    }
}

/// Returns a warning if the job uses a key that both a document and the elements of its array have.
pub(super) fn shared_key_warning(parts: &[ReadyPart]) -> Option<String> {
    parts.iter().find_map(|ready| {
        let EnvelopeGuess { key, is_unwrapped, shared_key, .. } = envelope(ready)?;
        let (name, shared) = (&ready.part.name, shared_key.as_ref()?);
        let reading = if *is_unwrapped {
            format!("the latter are the rows; --json-key {key:?} confirms that, and --json-key '' reads the former")
        } else {
            format!("the former is the row; --json-key '' confirms that, and --json-key {key:?} reads the latter")
        };
        Some(format!("{name} has {shared:?} both in its object and in those under {key:?}, and {reading}"))
    })
}

/// Returns a warning if several files are read as envelopes that have further keys. Each may be meant as one row.
pub(super) fn ignored_keys_warning(parts: &[ReadyPart]) -> Option<String> {
    let (name, key, other) = parts.iter().find_map(|ready| {
        let guess = envelope(ready).filter(|guess| guess.is_unwrapped)?;
        Some((&ready.part.name, &guess.key, guess.other_keys.first()?))
    })?;
    Some(format!(
        "the rows of {name} are those under {key:?}, so other keys such as {other:?} are ignored; --json-key {key:?} \
         confirms that, and --json-key '' reads each file as one row"
    ))
}
