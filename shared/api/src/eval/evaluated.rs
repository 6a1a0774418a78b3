//! The result of an evaluation request: its outcomes, and the warnings about its formulas.

use super::Outcome;
use quipu_calc::render::EvalFailure;
use quipu_spec::error::Code;
use quipu_spec::job::WARNINGS_MAX;

/// A warning that a formula may not mean what it seems to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EvalNote {
    /// The index of the formula in the request. All rows of a formula over columns have the same index.
    pub formula: usize,
    /// The warning, with its remedy.
    pub text: String,
}

/// The result of an evaluation request.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Evaluated {
    /// The value or failure of each formula or row, in the order of the request.
    pub outcomes: Vec<Outcome>,
    /// The warnings, in the order of their formulas.
    pub notes: Vec<EvalNote>,
}

impl Evaluated {
    /// Adds the next outcome, of the formula at index `formula`. If `is_strict`, a warning turns the outcome into a
    /// failure.
    #[doc(hidden)]
    pub fn push(&mut self, formula: usize, outcome: Outcome, notes: &[String], is_strict: bool) {
        notes.iter().for_each(|note| self.add_note(formula, note));
        self.outcomes.push(if is_strict && !notes.is_empty() {
            Err(EvalFailure { code: Code::FormulaWarning.into(), message: notes.join("\n"), line: None, column: None })
        } else {
            outcome
        });
    }

    /// Adds a warning about the latest formula, unless an earlier row of that formula had the same warning.
    #[doc(hidden)]
    pub fn add_note(&mut self, formula: usize, text: &str) {
        if self.notes_of(formula).all(|known| known != text) {
            self.notes.push(EvalNote { formula, text: text.to_owned() });
        }
    }

    /// Returns the warnings about the formula at this index.
    pub fn notes_of(&self, formula: usize) -> impl Iterator<Item = &str> {
        let first = self.notes.partition_point(|note| note.formula < formula);
        self.notes[first..].iter().take_while(move |note| note.formula == formula).map(|note| note.text.as_str())
    }

    /// Returns the distinct warnings about all formulas, at most 50.
    pub fn distinct_notes(&self) -> Vec<&str> {
        let mut texts = Vec::new();
        for note in &self.notes {
            if texts.len() < WARNINGS_MAX && !texts.contains(&note.text.as_str()) {
                texts.push(note.text.as_str());
            }
        }
        texts
    }
}
