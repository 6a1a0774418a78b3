//! Decides for a whole table whether its JSON documents are envelopes around rows, or rows themselves.
//!
//! A file that is one object with an array of objects can be either. Each file has its own guess, and different guesses
//! would mix records with their children.

use super::dialect::Dialect;
use super::format::extension_of;
use super::json::{EnvelopeGuess, is_lines_extension};
use super::many::{InferredPart, ROWS_OF_EACH, Valued, is_below, may_reread};
use super::part::{PartReader, ReadyPart};
use crate::error::DatasetError;
use quipu_calc::table::{Inferred, TableWarning};
use quipu_spec::job::{TableColumn, TableFormat};
use std::collections::BTreeMap;
use std::sync::Arc;

fn envelope(part: &ReadyPart) -> Option<&EnvelopeGuess> {
    part.guesses.envelope.as_ref()
}

fn is_unwrapped(part: &ReadyPart) -> bool {
    envelope(part).is_some_and(|guess| guess.is_unwrapped)
}

fn has_column(part: &Inferred, name: &str) -> bool {
    part.schema.columns.iter().any(|column| column.name == name)
}

/// Returns the keys at the top level of a JSON file, except one that it takes its rows from.
fn top_keys((ready, own): &InferredPart) -> Vec<&String> {
    match envelope(ready) {
        Some(guess) if guess.is_unwrapped => guess.other_keys.iter().collect(),
        _ if own.schema.format == TableFormat::Ndjson => own.schema.columns.iter().map(|column| &column.name).collect(),
        _ => Vec::new(),
    }
}

/// What a file shows that has, at its top level, the key under which another file has an array of objects.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Evidence {
    /// The file is JSON lines, so the documents are rows too.
    Lines,
    /// The job names a key that only this file's top level has, so the documents are rows.
    NamedKey,
    /// The file is an envelope without rows.
    EmptyPage,
    Unclear,
}

impl PartReader<'_> {
    /// Makes the guesses of all files agree, or warns. `parts` has an entry for each of `files`, which is `None` for an
    /// empty one.
    pub(super) fn settle_envelopes(
        &self,
        files: &[Valued],
        parts: &mut [Option<InferredPart>],
    ) -> Result<(), DatasetError> {
        let guessed = parts.iter().flatten().filter_map(|(ready, own)| Some((envelope(ready)?, &**own)));
        // If the array's elements have its key too, that key in another file's rows proves nothing.
        let guessed = guessed.filter(|(guess, own)| !(guess.is_unwrapped && has_column(own, &guess.key)));
        let distinct = BTreeMap::from_iter(guessed.map(|own @ (guess, _)| ((&guess.key, guess.is_unwrapped), own)));
        let mut found = Vec::new();
        for (index, part) in parts.iter().enumerate() {
            let Some(part) = part else { continue };
            for (_, (guess, rows)) in
                top_keys(part).into_iter().flat_map(|key| distinct.range((key, false)..=(key, true)))
            {
                let evidence = self.evidence(&files[index], part, guess, rows);
                found.extend(evidence.map(|evidence| (evidence, index, guess.key.clone())));
            }
            let page = distinct.values().find(|(guess, rows)| self.omits_array(part, guess, rows));
            found.extend(page.map(|(guess, _)| (Evidence::EmptyPage, index, guess.key.clone())));
        }
        let has = |wanted| found.iter().any(|(evidence, ..)| *evidence == wanted);
        let has_lines = has(Evidence::Lines);
        if has_lines || has(Evidence::NamedKey) {
            for (file, part) in files.iter().zip(parts) {
                match part {
                    Some((ready, _)) if is_unwrapped(ready) => *part = self.read_under(file, "")?,
                    Some((ready, _)) if has_lines => ready.guesses.envelope = None,
                    _ => {}
                }
            }
            return Ok(());
        }
        for (_, index, _) in found.iter().filter(|(evidence, ..)| *evidence == Evidence::EmptyPage) {
            parts[*index] = None;
        }
        let mut unclear = found.iter().filter(|(evidence, ..)| *evidence == Evidence::Unclear);
        if let Some((_, index, key)) = unclear.find(|(_, index, _)| parts[*index].is_some())
            && let Some((ready, own)) = &mut parts[*index]
        {
            let reading = match envelope(ready).filter(|guess| guess.is_unwrapped) {
                Some(guess) => format!("its rows are those under {:?}", guess.key),
                None => "it is one row".to_owned(),
            };
            let text = format!(
                "{reading}, but other files have their rows under {key:?}; --json-key {key:?} reads those in every file, \
                 and --json-key '' reads each file as one row"
            );
            // The file may be inferred again, from more rows.
            ready.guesses.warnings.push(text.clone());
            Arc::make_mut(own).warnings.push(TableWarning { column: None, text });
        }
        Ok(())
    }

    /// Weighs a file that has the key of `guess` at its top level. `rows` are those of the file that `guess` is about.
    fn evidence(
        &self,
        file: &Valued,
        (ready, own): &InferredPart,
        guess: &EnvelopeGuess,
        rows: &Inferred,
    ) -> Option<Evidence> {
        let is_own_key = |column: &TableColumn| {
            let name = &column.name;
            self.options.usage.names(name)
                && !has_column(rows, name)
                && !guess.other_keys.contains(name)
                && !is_below(&file.0, name)
        };
        if is_unwrapped(ready) {
            guess.is_unwrapped.then_some(Evidence::Unclear)
        } else if own.rows_seen > 1 || is_lines_extension(&extension_of(&file.0.name)) {
            Some(Evidence::Lines)
        } else if !guess.is_unwrapped {
            None
        } else if own.schema.columns.iter().any(is_own_key) {
            Some(Evidence::NamedKey)
        } else if matches!(self.read_under(file, &guess.key), Ok(None)) {
            Some(Evidence::EmptyPage)
        } else {
            Some(Evidence::Unclear)
        }
    }

    /// Returns whether a file is one object that has only keys of the envelope `guess`, and none of its `rows`. Some
    /// services omit an empty array.
    fn omits_array(&self, part: &InferredPart, guess: &EnvelopeGuess, rows: &Inferred) -> bool {
        let is_outer =
            |column: &TableColumn| guess.other_keys.contains(&column.name) && !has_column(rows, &column.name);
        guess.is_unwrapped && self.may_be_empty_page(part) && part.1.schema.columns.iter().all(is_outer)
    }

    /// Returns whether a file is one JSON object of which the job reads no key, and so may be a page without rows.
    pub(super) fn may_be_empty_page(&self, (ready, own): &InferredPart) -> bool {
        (own.schema.format, own.rows_seen) == (TableFormat::Ndjson, 1)
            && self.options.dialect.json_key.is_none()
            && envelope(ready).is_none()
            && !is_lines_extension(&extension_of(&ready.part.name))
            && !own.schema.columns.iter().any(|column| self.options.usage.names(&column.name))
    }

    /// Returns a warning if the files are read as rows, but may all be envelopes with an empty array. An output that
    /// copies the rows shows that by itself.
    pub(super) fn empty_pages_warning(&self, parts: &[InferredPart]) -> Option<String> {
        let (name, key) = (&parts.first()?.0.part.name, parts[0].0.guesses.empty_array.as_ref()?);
        let is_page =
            |part: &InferredPart| part.0.guesses.empty_array.as_ref() == Some(key) && self.may_be_empty_page(part);
        (self.options.usage.copies_all_but.is_none() && parts.iter().all(is_page)).then(|| {
            format!(
                "{name} is read as one row, but may be an empty page with its rows under {key:?}; --json-key '' confirms \
                 the row"
            )
        })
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

/// Returns a warning if a file is read as an envelope, and has a further key that `suggests_row`.
pub(super) fn ignored_keys_warning(parts: &[ReadyPart], suggests_row: impl Fn(&str) -> bool) -> Option<String> {
    let (name, key, other) = parts.iter().find_map(|ready| {
        let guess = envelope(ready).filter(|guess| guess.is_unwrapped)?;
        Some((&ready.part.name, &guess.key, guess.other_keys.iter().find(|key| suggests_row(key))?))
    })?;
    Some(format!(
        "the rows of {name} are those under {key:?}, so other keys such as {other:?} are ignored; --json-key {key:?} \
         confirms that, and --json-key '' reads each file as one row"
    ))
}
