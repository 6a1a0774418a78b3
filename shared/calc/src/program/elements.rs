//! Compiles a job's indexed draws, and makes the elements of each draw available to the job's formulas.

use super::compile::refuse;
use super::draws::{ParameterParser, ParameterScope};
use super::{CompileError, JobProgram};
use crate::indexed::indexed_draws;
use quipu_engine::source::{ROWS_MAX, SampleSource};
use quipu_formula::{Symbols, constant};
use quipu_spec::error::Code;
use quipu_spec::evaluation::TierChoice;
use quipu_spec::job::{Correlation, Draw};
use std::sync::Arc;

impl JobProgram {
    /// Returns `draws` with the parameters of each indexed draw constant-folded. Adds any warnings to `draw_notes`.
    pub(super) fn with_fixed_elements(
        &mut self,
        draws: &[Draw],
        correlations: &[Correlation],
    ) -> Result<Vec<Draw>, CompileError> {
        let (mut draws, mut parser, bindings) = (draws.to_vec(), ParameterParser::new(self), &self.spec.bindings);
        let mut notes = Vec::new();
        for draw in draws.iter_mut().filter(|draw| self.definitions.name_table().is_indexed(&draw.name)) {
            let error = |problem: &str| {
                let message =
                    format!("draw {:?}: an indexed draw {problem}; transform its elements in the formula", draw.name);
                refuse(Code::BadDraw)(&message)
            };
            if draw.formula.is_some()
                || correlations.iter().any(|pair| pair.first == draw.name || pair.second == draw.name)
            {
                return Err(error("has no correlation and no formula"));
            }
            let Some(parsed) = parser.parse(draw)? else { continue };
            let is_constant = |name: &String| {
                let is_bound = bindings.iter().any(|(bound, _)| bound == name);
                (is_bound || constant(name).is_some()) && !self.is_row_variable(name)
            };
            let symbols = &Symbols::new(&[], bindings, &self.spec.symbols);
            let scope = ParameterScope {
                columns: &[],
                bindings,
                symbols,
                limits: &self.limits,
                tier: TierChoice::Auto,
                rows: None,
            };
            let fixed = if parsed.reads.iter().all(is_constant) {
                let mut compiled = parsed.compile(&scope, false)?;
                notes.append(&mut compiled.notes);
                compiled.fixed(&draw.name)
            } else {
                None
            };
            *draw = fixed.ok_or_else(|| error("takes only literals and constants (-v) as parameters"))?;
        }
        self.draw_notes.extend(notes);
        Ok(draws)
    }

    fn is_row_variable(&self, name: &str) -> bool {
        self.definitions.name_table().column(name).is_some()
            || self.spec.all_draws().any(|draw| draw.name == name)
            || self.spec.over.iter().any(|axis| axis.name == name)
    }

    /// Returns whether an input column holds the counter of an indexed draw. Such a column is not output.
    pub(super) fn has_counters(&self) -> bool {
        self.variables.iter().any(|(name, _)| self.definitions.name_table().is_indexed(name))
    }

    /// Returns the name and the number of elements of each indexed draw.
    pub(super) fn element_counts(&self) -> Vec<(&str, usize)> {
        indexed_draws(self.spec()).into_iter().map(|(draw, count)| (draw.name.as_str(), count)).collect()
    }

    /// Declares the indexed draws of `source`, so that formulas that are parsed later can read their elements. Also
    /// records the source's empirical distributions.
    pub(super) fn take_elements(&mut self, source: &SampleSource) {
        self.empirical.extend(source.empirical_columns());
        let elements = source.elements();
        if !elements.is_empty() {
            let mut table = self.definitions.name_table().clone();
            elements.into_iter().for_each(|(name, ty, values)| table.add_indexed(name, ty, Some(values)));
            self.definitions = self.definitions.with_names(table);
        }
    }

    /// Calls [`Self::take_elements`] for the per-row draws of a `map` job, if any draw is indexed.
    pub(super) fn take_row_elements(&mut self) -> Result<(), CompileError> {
        let spec = Arc::clone(&self.spec);
        let (Some(drawn), false) = (&spec.draws, self.element_counts().is_empty()) else { return Ok(()) };
        let draws = self.with_fixed_elements(&drawn.variables, &[])?;
        let source = SampleSource::with_indexed(&draws, &self.element_counts(), ROWS_MAX, drawn.seed);
        self.take_elements(&source.map_err(|error| refuse(Code::BadDraw)(&error))?);
        Ok(())
    }
}
