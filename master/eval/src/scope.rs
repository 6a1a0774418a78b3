//! The variables of an evaluation, and which of them matter to its formula.

use quipu_calc::formula::element_types;
use quipu_spec::job::{ColumnType, Scalar};
use std::mem::discriminant;
use std::ops::Range;

/// The variables of one formula of a request. Its columns and its own variables hide shared ones of the same name.
#[derive(Clone, Copy)]
pub(super) struct VariableScope<'a> {
    pub(super) shared: &'a [(String, Scalar)],
    pub(super) own: &'a [(String, Scalar)],
    pub(super) columns: &'a [(String, Vec<Scalar>)],
}

impl<'a> VariableScope<'a> {
    pub(super) fn len(&self) -> usize {
        self.shared.len() + self.own.len() + self.columns.len()
    }

    /// Returns all variables. A variable comes before any that it shadows.
    pub(super) fn iter(self) -> impl Iterator<Item = Variable<'a>> {
        let columns = self.columns.iter().map(|(name, values)| Variable { name, values });
        let constants = self.own.iter().chain(self.shared);
        columns.chain(constants.map(|(name, value)| Variable { name, values: std::slice::from_ref(value) }))
    }

    /// Returns the variables that can affect a valid formula, ordered by name. These are the `names` that it reads or
    /// assigns, which must be sorted, and any other word of its `text`: that a variable `b` exists decides whether
    /// `a // b` gets a warning, for example.
    pub(super) fn relevant(self, text: &str, names: &[String]) -> Vec<Variable<'a>> {
        let is_named = |name: &str| names.binary_search_by(|own| own.as_str().cmp(name)).is_ok();
        let mut relevant = Vec::with_capacity(names.len());
        relevant.extend(self.iter().filter(|variable| is_named(variable.name) || has_word(text, variable.name)));
        relevant.sort_by_key(|variable| variable.name);
        relevant.dedup_by_key(|variable| variable.name);
        relevant
    }
}

/// Returns whether `word` occurs in `text` other than as a part of a longer name.
fn has_word(text: &str, word: &str) -> bool {
    let is_letter = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
    text.contains(word) && (!word.chars().all(is_letter) || text.split(|own| !is_letter(own)).any(|own| own == word))
}

#[derive(Clone, Copy)]
pub(super) struct Variable<'a> {
    pub(super) name: &'a str,
    /// One value for each row, or one for all rows.
    values: &'a [Scalar],
}

impl<'a> Variable<'a> {
    #[inline]
    pub(super) fn at(&self, row: usize) -> &'a Scalar {
        self.values.get(row).unwrap_or_else(|| &self.values[0])
    }

    /// Returns the first of `rows` whose value differs in type from the value in row `other`, or `rows.end`.
    pub(super) fn alike_until(&self, rows: Range<usize>, other: usize) -> usize {
        let Some(values) = self.values.get(rows.clone()) else { return rows.end };
        let found = match self.at(other) {
            Scalar::Decimal(_) | Scalar::Tuple(_) => rows.clone().position(|row| !self.is_alike(row, other)),
            value => values.iter().position(|own| discriminant(own) != discriminant(value)),
        };
        found.map_or(rows.end, |offset| rows.start + offset)
    }

    /// Returns whether the values of two rows have the same [`CheckedType`].
    #[inline]
    pub(super) fn is_alike(&self, row: usize, other: usize) -> bool {
        match (self.at(row), self.at(other)) {
            (Scalar::Decimal(a), Scalar::Decimal(b)) => a.scale() == b.scale(),
            (Scalar::Tuple(a), Scalar::Tuple(b)) => std::ptr::eq(a, b) || element_types(a) == element_types(b),
            (a, b) => discriminant(a) == discriminant(b),
        }
    }
}

/// All that the type check knows about a value.
#[derive(PartialEq, Eq)]
pub(super) enum CheckedType {
    Null,
    Plain(ColumnType),
    Tuple(Vec<ColumnType>),
}

impl CheckedType {
    pub(super) fn new(value: &Scalar) -> Self {
        match value {
            Scalar::Tuple(elements) => Self::Tuple(element_types(elements)),
            value => value.column_type().map_or(Self::Null, Self::Plain),
        }
    }

    /// Returns whether all values of this type have one size.
    pub(super) fn is_scalar(&self) -> bool {
        !matches!(self, Self::Tuple(_) | Self::Plain(ColumnType::String))
    }
}
