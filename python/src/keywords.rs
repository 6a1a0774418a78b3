//! Reads the keyword arguments of a call, by name and with their types.

use quipu_calc::column_list::{parse_headers, split_headers};
use quipu_run::failure::Failure;
use quipu_run::parse::option_code;
use quipu_spec::error::Code;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fmt::Display;
use std::path::PathBuf;

/// The minimum Jaro similarity at which an unknown keyword counts as a misspelling.
const SIMILARITY_MIN: f64 = 0.8;

/// One value of a keyword, with its key if it is an entry of a dict.
pub(crate) type KeywordValue = (Option<String>, OsString);

/// The keyword arguments of a call. Reading a keyword removes it. Errors are deferred to [`Self::finish`], so that an
/// unknown keyword is reported first.
#[derive(Default)]
pub(crate) struct Keywords {
    /// The keywords not yet taken. A value of `None` stands for `True`.
    given: BTreeMap<String, Option<Vec<KeywordValue>>>,
    known: Vec<&'static str>,
    error: Option<Failure>,
}

/// Returns a keyword as a caller writes it.
fn spelled(keyword: &str) -> String {
    match keyword {
        "as" | "from" => format!("{keyword}_="),
        "rows" => "n=".into(),
        _ => format!("{keyword}="),
    }
}

impl Keywords {
    pub(crate) fn new(given: BTreeMap<String, Option<Vec<KeywordValue>>>) -> Self {
        Self { given, ..Self::default() }
    }

    pub(crate) fn refuse(&mut self, message: String) {
        self.refuse_as(Code::BadField, message);
    }

    pub(crate) fn refuse_as(&mut self, code: Code, message: String) {
        self.error.get_or_insert_with(|| Failure::usage(message).with_code(code));
    }

    /// Returns the value of `result`, or records its error for [`Self::finish`].
    pub(crate) fn check<T>(&mut self, result: Result<T, Failure>) -> Option<T> {
        result.map_err(|error| _ = self.error.get_or_insert(error)).ok()
    }

    /// Returns whether a keyword is given, and not yet taken.
    pub(crate) fn has(&self, keyword: &str) -> bool {
        self.given.contains_key(keyword)
    }

    /// Rejects `keyword` together with any of `others`. Call this before those keywords are taken.
    pub(crate) fn exclude(&mut self, keyword: &str, others: &[&str]) {
        if let Some(other) = others.iter().find(|other| self.has(keyword) && self.has(other)) {
            self.refuse(format!("{} cannot be used with {}", spelled(keyword), spelled(other)));
        }
    }

    /// Rejects `keyword` without `other`. Call this before either keyword is taken.
    pub(crate) fn require(&mut self, keyword: &str, other: &str) {
        if self.has(keyword) && !self.has(other) {
            self.refuse_as(option_code(keyword), format!("{} needs {}", spelled(keyword), spelled(other)));
        }
    }

    pub(crate) fn flag(&mut self, keyword: &'static str) -> bool {
        self.known.push(keyword);
        let value = self.given.remove(keyword);
        if matches!(value, Some(Some(_))) {
            self.refuse(format!("{} takes True or False", spelled(keyword)));
        }
        value.is_some()
    }

    /// Takes `keyword` if it is `True`. A keyword with values is left in place.
    pub(crate) fn take_true(&mut self, keyword: &'static str) -> bool {
        matches!(self.given.get(keyword), Some(None)) && self.flag(keyword)
    }

    pub(crate) fn values(&mut self, keyword: &'static str) -> Vec<KeywordValue> {
        self.known.push(keyword);
        let values = self.given.remove(keyword);
        if matches!(values, Some(None)) {
            self.refuse(format!("{} takes a value, not True", spelled(keyword)));
        }
        values.flatten().unwrap_or_default()
    }

    /// Parses each value of `keyword`. `parse` also gets the key of a dict entry.
    pub(crate) fn entries<T, E: Display>(
        &mut self,
        keyword: &'static str,
        parse: impl Fn(Option<&str>, &str) -> Result<T, E>,
    ) -> Vec<T> {
        let mut parsed = Vec::new();
        for (name, value) in self.values(keyword) {
            let result = value.to_str().map(|text| parse(name.as_deref(), text).map_err(|error| error.to_string()));
            match result.unwrap_or_else(|| Err("it is not valid Unicode".into())) {
                Ok(value) => parsed.push(value),
                Err(error) => {
                    let message = format!("invalid value '{}' for {}: {error}", value.display(), spelled(keyword));
                    self.refuse_as(option_code(keyword), message);
                }
            }
        }
        parsed
    }

    /// Parses each value of a keyword whose syntax begins with an identifier. A dict entry is passed as `NAME=VALUE`.
    pub(crate) fn all<T, E: Display>(&mut self, keyword: &'static str, parse: impl Fn(&str) -> Result<T, E>) -> Vec<T> {
        self.entries(keyword, |name, text| match name {
            Some(name) if name.contains('=') => Err(format!("the name {name:?} must not contain =")),
            Some(name) => parse(&format!("{name}={text}")).map_err(|error| error.to_string()),
            None => parse(text).map_err(|error| error.to_string()),
        })
    }

    fn only<T>(&mut self, keyword: &str, mut values: Vec<T>) -> Option<T> {
        if values.len() > 1 {
            self.refuse(format!("{} takes only one value", spelled(keyword)));
        }
        values.pop()
    }

    pub(crate) fn one<T, E: Display>(
        &mut self,
        keyword: &'static str,
        parse: impl Fn(&str) -> Result<T, E>,
    ) -> Option<T> {
        let values = self.all(keyword, parse);
        self.only(keyword, values)
    }

    pub(crate) fn text(&mut self, keyword: &'static str) -> Option<String> {
        self.one(keyword, str::parse)
    }

    pub(crate) fn path(&mut self, keyword: &'static str) -> Option<PathBuf> {
        let values = self.values(keyword);
        self.only(keyword, values).map(|(_, path)| path.into())
    }

    /// Takes a list of texts, splitting each value at the commas that are not within a name in backticks.
    pub(crate) fn list(&mut self, keyword: &'static str) -> Vec<String> {
        let lists: Vec<String> = self.all(keyword, str::parse);
        lists.iter().flat_map(|list| split_headers(list)).collect()
    }

    /// Like [`Self::list`], but removes the backticks around names.
    pub(crate) fn names(&mut self, keyword: &'static str) -> Vec<String> {
        let lists: Vec<String> = self.all(keyword, str::parse);
        lists.iter().flat_map(|list| parse_headers(list)).collect()
    }

    /// Returns the first error. Keywords that were not taken are unknown; for `help`, the error lists the known ones.
    pub(crate) fn finish(self) -> Result<(), Failure> {
        let Some(first) = self.given.keys().next() else { return self.error.map_or(Ok(()), Err) };
        let scored = self.known.iter().map(|known| (strsim::jaro(first, known), known));
        let nearest = scored.filter(|(score, _)| *score >= SIMILARITY_MIN).max_by(|a, b| a.0.total_cmp(&b.0));
        let hint = if first == "help" {
            let known = BTreeSet::from_iter(self.known.iter().copied().map(spelled));
            Some(format!("the keywords are {}", Vec::from_iter(known).join(", ")))
        } else {
            nearest.map(|(_, known)| format!("did you mean {}?", spelled(known)))
        };
        let unknown = Vec::from_iter(self.given.keys().map(|keyword| format!("'{keyword}'")));
        let failure = Failure::usage(format!("unexpected keyword {}", unknown.join(", ")));
        Err(Failure { hint, ..failure.with_code(Code::BadField) })
    }
}
