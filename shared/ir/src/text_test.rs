//! Predicates that compare a text column with constants. A formula reads their results as boolean inputs, so that it
//! needs no string registers for them and can be compiled.

use super::{Comparison, TypedFormula};

/// A predicate on a text column.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TextTest {
    /// Bytewise comparison with a constant.
    Compare(Comparison, String),
    /// Prefix match.
    StartsWith(String),
    /// Suffix match.
    EndsWith(String),
    /// Membership in a list of constants.
    IsOneOf(Vec<String>),
}

impl TypedFormula {
    /// Returns a formula that reads the result of each text predicate from a boolean column, numbered from `first`.
    /// Also returns the text column and the predicate that define each boolean column. The returned formula does not
    /// compute which rows are null.
    pub fn with_tests_as_columns(&self, first: usize) -> (Self, Vec<(usize, TextTest)>) {
        let (mut formula, mut tests) = (Self { tests: Vec::new(), nulls: None, ..self.clone() }, Vec::new());
        for input in &mut formula.inputs {
            if let Some(test) = input.test.take() {
                let column = std::mem::replace(&mut input.column, first + tests.len());
                tests.push((column, self.tests[test].clone()));
            }
        }
        (formula, tests)
    }
}

impl TextTest {
    /// Returns true if `text` satisfies the predicate.
    #[inline]
    pub fn holds(&self, text: &str) -> bool {
        match self {
            Self::Compare(Comparison::Equal, other) => text == other,
            Self::Compare(comparison, other) => comparison.holds(Some(text.cmp(other))),
            Self::StartsWith(part) => text.starts_with(part.as_str()),
            Self::EndsWith(part) => text.ends_with(part.as_str()),
            Self::IsOneOf(texts) => texts.iter().any(|other| text == other),
        }
    }

    /// Returns the total length in bytes of the predicate's constant strings.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Compare(_, text) | Self::StartsWith(text) | Self::EndsWith(text) => text.len(),
            Self::IsOneOf(texts) => texts.iter().map(String::len).sum(),
        }
    }
}
