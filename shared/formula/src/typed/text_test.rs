//! Predicates on text columns. The intermediate representation has no strings: it reads the result of a predicate as a
//! boolean input.

use super::Comparison;

/// A test of the texts of a column.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TextTest {
    /// Whether it compares so with another text, by its bytes.
    Compare(Comparison, String),
    /// Whether it begins with another text.
    StartsWith(String),
    /// Whether it ends with another text.
    EndsWith(String),
    /// Whether it is one of some texts.
    IsOneOf(Vec<String>),
}

impl TextTest {
    /// The answer for one text.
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

    /// Bytes of the texts that it has.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Compare(_, text) | Self::StartsWith(text) | Self::EndsWith(text) => text.len(),
            Self::IsOneOf(texts) => texts.iter().map(String::len).sum(),
        }
    }
}
