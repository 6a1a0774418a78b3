//! Finds the words of a job that cannot refer to its table, because they are functions, text or the job's own names.

use super::occurrences::{Occurrence, WordKind, occurrences};
use super::options::words_of;
use quipu_calc::result_list::with_complete_groups;
use quipu_calc::table::words;
use quipu_spec::calendar::parse_offset;
use quipu_spec::evaluation::FormulaLimits;
use quipu_spec::job::{JobKind, JobSpec};
use std::collections::BTreeSet;

/// The functions whose result depends on a time zone.
const CALENDAR_FUNCTIONS: [&str; 13] = [
    "year",
    "quarter",
    "month",
    "week",
    "day",
    "weekday",
    "yearday",
    "hour",
    "minute",
    "date",
    "trunc",
    "date_format",
    "eomonth",
];
/// The prefixes of time zone names, in lowercase.
const ZONE_AREAS: [&str; 11] =
    ["utc", "etc", "africa", "america", "antarctica", "asia", "atlantic", "australia", "europe", "indian", "pacific"];

/// What the words of a job mean, apart from the names of columns.
#[derive(Clone, Default)]
pub struct WordMeanings {
    /// The words that occur only as functions, keywords, local variables or text.
    pub(super) non_variables: BTreeSet<String>,
    /// The names of the job's own values, such as results and the columns of lookups.
    pub(super) own_names: BTreeSet<String>,
    /// The words within strings and comments.
    pub(super) texts: BTreeSet<String>,
    has_calendar_call: bool,
    has_zone: bool,
}

impl WordMeanings {
    /// Returns whether the job calls a calendar function, and names no time zone.
    pub(super) fn uses_utc_calendar(&self) -> bool {
        self.has_calendar_call && !self.has_zone
    }

    pub(super) fn for_job(spec: &JobSpec, limits: &FormulaLimits) -> Self {
        // The formulas over groups read the table only through the aggregates, which are then all listed.
        let mut rows = with_complete_groups(spec).into_owned();
        (rows.results, rows.having) = (Vec::new(), None);
        rows.sort.retain(|_| !spec.reduces());
        let mut meanings = Self::for_formulas(rows.formulas().chain(rows.select.iter().map(String::as_str)), limits);
        meanings.texts.extend(Self::for_formulas(spec.having.as_deref().into_iter(), limits).texts);
        let of_rows = BTreeSet::from_iter(rows.formulas());
        let of_groups = Self::for_formulas(spec.formulas().filter(|text| !of_rows.contains(text)), limits);
        meanings.has_calendar_call |= of_groups.has_calendar_call;
        meanings.has_zone |= of_groups.has_zone;
        let all = words_of(spec);
        meanings.own_names.extend(all.difference(&words_of(&rows)).cloned());
        let unnamed = match &spec.kind {
            JobKind::Map { name, formula, .. } if !formula.is_empty() => Some((name, formula)),
            _ => None,
        };
        let computed = spec.set.iter().chain(&spec.lets).chain(unnamed).map(|(name, text)| (&**name, &**text));
        let bound = spec.bindings.iter().map(|(name, _)| name).chain(spec.all_draws().map(|draw| &draw.name));
        let lookups = Vec::from_iter(spec.lookups.keys().map(String::as_str));
        meanings.exclude_own(&all, computed.chain(bound.map(|name| (&**name, ""))), &lookups, limits);
        meanings
    }

    pub(super) fn for_formulas<'f>(formulas: impl Iterator<Item = &'f str>, limits: &FormulaLimits) -> Self {
        let all = Vec::from_iter(formulas.flat_map(|text| occurrences(text, limits)));
        let of_kind = |kind| all.iter().filter(move |own| own.kind == kind).map(|own| own.word);
        let variables = BTreeSet::from_iter(of_kind(WordKind::Variable));
        let is_among = |names: &[&str], word: &str| names.iter().any(|name| name.eq_ignore_ascii_case(word));
        let is_zone = |word: &str| is_among(&ZONE_AREAS, word) || parse_offset(word.as_bytes()).is_some();
        // SQL has the function's name as a keyword or a string, as in `extract(year from t)`.
        let mut others = of_kind(WordKind::Other).chain(of_kind(WordKind::Text));
        Self {
            own_names: BTreeSet::new(),
            non_variables: others.clone().filter(|word| !variables.contains(word)).map(str::to_owned).collect(),
            texts: of_kind(WordKind::Text).map(str::to_owned).collect(),
            has_calendar_call: others.any(|word| is_among(&CALENDAR_FUNCTIONS, word)),
            has_zone: all.iter().any(|own| is_zone(own.word)),
        }
    }

    /// Declares that the `defined` names, each with its formula, and the columns of the `tables` are not those of the
    /// job's input. `all` has the job's words.
    pub fn exclude_own<'d>(
        &mut self,
        all: &BTreeSet<String>,
        defined: impl Iterator<Item = (&'d str, &'d str)>,
        tables: &[&str],
        limits: &FormulaLimits,
    ) {
        // A formula that reads its own name replaces the column of that name.
        let replaces = |name: &str, text: &str| {
            let is_read = |own: &Occurrence<'_>| own.kind == WordKind::Variable && own.word.eq_ignore_ascii_case(name);
            words(text).any(|word| word.eq_ignore_ascii_case(name)) && occurrences(text, limits).iter().any(is_read)
        };
        let new = defined.filter(|(name, text)| !replaces(name, text));
        let joined = all.iter().filter(|word| word.split_once('.').is_some_and(|(table, _)| tables.contains(&table)));
        self.own_names.extend(new.map(|(name, _)| name.to_owned()).chain(joined.cloned()));
    }
}
