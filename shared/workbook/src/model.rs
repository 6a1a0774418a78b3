//! The axes, draws and sampling options of a workbook: their cells, and their part of each pass's query.

use super::cells::{CellGraph, scoped_name};
use super::steps::PassDraft;
use super::{BookCellKind, BookSpan, BookText, ROWS, Workbook};
use quipu_calc::program::CompileError;
use quipu_engine::source::{RowSource, SweepSource, drawn_type};
use quipu_spec::error::Code;
use quipu_spec::job::{Axis, Correlation, Draw, SampleMethod};
use quipu_spec::query::Query;
use std::collections::{BTreeMap, BTreeSet};

/// The name of the result that has the Sobol indices of a sample.
pub(crate) const SENSITIVITY: &str = "sensitivity";

/// The sections `[over]`, `[draw]` and `[sample]`. Axes and draws are in the order of the file.
#[derive(Clone, Debug, Default)]
pub(crate) struct BookModel {
    pub(crate) axes: Vec<(BookText, Axis)>,
    pub(crate) draws: Vec<(BookText, Draw)>,
    pub(crate) rows: Option<u64>,
    pub(crate) seed: u64,
    pub(crate) method: SampleMethod,
    pub(crate) correlations: Vec<Correlation>,
    pub(crate) errors: bool,
    pub(crate) replicates: Option<u32>,
    pub(crate) until: Option<BookText>,
    pub(crate) sensitivity: bool,
    /// The span of `[sample]`.
    pub(crate) at: BookSpan,
}

impl BookModel {
    /// Whether an option needs the standard errors of results.
    pub(crate) fn has_errors(&self) -> bool {
        self.errors || self.replicates.is_some() || self.until.is_some()
    }

    /// Returns the names of the axes and the draws.
    pub(crate) fn names(&self) -> impl Iterator<Item = &String> {
        self.axes.iter().map(|(_, axis)| &axis.name).chain(self.draws.iter().map(|(_, draw)| &draw.name))
    }

    /// Returns the draws such as `z[252]`. As in a job, `x[1]` beside `x[2]` is an ordinary draw.
    pub(crate) fn indexed(&self) -> impl Iterator<Item = &Draw> {
        let mut by_base = BTreeMap::new();
        for (_, draw) in &self.draws {
            let base = indexed_parts(&draw.name).map_or(&*draw.name, |(base, _)| base);
            by_base.entry(base).and_modify(|only| *only = None).or_insert((base != draw.name).then_some(draw));
        }
        by_base.into_values().flatten()
    }

    /// Returns the names of the columns of generated rows.
    pub(crate) fn columns(&self) -> impl Iterator<Item = &String> {
        let indexed = BTreeSet::from_iter(self.indexed().map(|draw| &draw.name));
        self.names().filter(move |name| !indexed.contains(name))
    }
}

/// Splits `z[252]` into `z` and `252`.
fn indexed_parts(name: &str) -> Option<(&str, &str)> {
    name.strip_suffix(']')?.split_once('[')
}

impl Workbook {
    /// Whether the rows are those of a sweep or a sample, so that there is no input table.
    pub fn generates_rows(&self) -> bool {
        self.model.rows.is_some() || !self.model.axes.is_empty()
    }

    /// Whether `result` is made of the columns of `[set]`, and not of the values of a group.
    pub(crate) fn has_columns(&self, result: &str) -> bool {
        result == ROWS || (result == SENSITIVITY && self.model.sensitivity)
    }
}

impl CellGraph<'_> {
    /// Adds the cells of axes and draws, after those of the lookups. A formula around a distribution replaces the drawn
    /// value as a formula of `[set]` replaces an input column.
    pub(crate) fn add_model(&mut self) {
        let model = &self.book.model;
        for (text, axis) in &model.axes {
            let grid = SweepSource::new(std::slice::from_ref(axis));
            let grid = grid.map_err(|error| self.refuse(&text.at, Code::BadAxis, error.to_string())).ok();
            let cell = &mut self.add(&axis.name, BookCellKind::Over, &text.at, &[]).cell;
            (cell.ty, cell.formula) = (grid.map(|grid| grid.column_types()[0]), text.text.clone());
        }
        for (BookText { text, at }, draw) in &model.draws {
            let mut texts = Vec::from_iter(draw.formulas().map(|text| BookText { text: text.clone(), at: at.clone() }));
            let scope = draw.formula.is_some().then_some(draw.name.as_str());
            if scope.is_some() {
                self.add(&draw.name, BookCellKind::Draw, at, texts.pop().as_slice()).scope = scope;
            }
            let table =
                draw.empirical().and_then(|(lookup, _)| self.by_name.get(&format!("(lookup {lookup})")).copied());
            let count = indexed_parts(&draw.name).and_then(|(_, count)| self.by_name.get(count).copied());
            let node = self.add(&scoped_name(scope, &draw.name), BookCellKind::Draw, at, &texts);
            (node.cell.ty, node.cell.formula, node.reads) =
                (drawn_type(draw), text.clone(), table.into_iter().chain(count).collect());
        }
    }

    /// Refuses a generated draw that reads a value which is computed from the generated rows.
    pub(crate) fn check_draw(&mut self, id: usize) {
        use BookCellKind::{Draw, Lookup, Over, Var};
        let node = &self.nodes[id];
        let late = node.reads.iter().map(|read| &self.nodes[*read]).find(|read| match read.cell.kind {
            Draw | Over | Var => false,
            Lookup => !node.texts.is_empty() || read.depth > 0,
            _ => true,
        });
        if let Some(late) = late
            && self.book.generates_rows()
        {
            let (name, late) = (&node.cell.name, &late.cell.name);
            let message =
                format!("{name}: {late} is computed after the draws; a draw can read [vars], axes and other draws");
            self.refuse(&node.at.clone(), Code::BadDraw, message);
        }
    }

    /// Returns the cells that every pass over generated rows needs. Leaving out a draw would change the others in a Sobol
    /// sequence or a copula.
    pub(crate) fn generated_cells(&self) -> Vec<usize> {
        let (book, model) = (self.book, &self.book.model);
        if !book.generates_rows() {
            return Vec::new();
        }
        let is_tested = |name: &&String| model.until.as_ref().is_some_and(|until| until.text.contains(*name));
        let names = model.names().chain(book.variables.keys().filter(is_tested));
        names.filter_map(|name| self.by_name.get(name).copied()).collect()
    }

    /// Adds the axes, the draws and the sampling options to the query of a pass.
    pub(crate) fn add_model_to(&self, query: &mut Query, draft: &PassDraft) -> Result<(), CompileError> {
        let model = &self.book.model;
        let is_needed = |draw: &&Draw| self.by_name.get(&draw.name).is_some_and(|id| draft.needs.contains(id));
        query.draws = model.draws.iter().map(|(_, draw)| draw).filter(is_needed).cloned().collect();
        query.over = model.axes.iter().map(|(_, axis)| axis.clone()).collect();
        query.correlations.clone_from(&model.correlations);
        (query.rows, query.seed, query.method) = (model.rows, model.seed, model.method);
        query.sensitivity = model.sensitivity && draft.result == SENSITIVITY;
        if let Some(value) = draft.reads.values().flatten().next()
            && (model.has_errors() || query.sensitivity)
        {
            let name = &self.nodes[*value].cell.name;
            let message = format!("error bars need independent rows, but {name} makes each row depend on the others");
            return Err(CompileError::Spec { code: Code::BadField, message });
        }
        if draft.result == ROWS {
            if model.until.is_some() {
                let message = "until chooses the number of draws for one result; to list them, give that number as \
                               sample.rows instead";
                return Err(CompileError::Spec { code: Code::BadField, message: message.into() });
            }
            query.replicates = if model.method == SampleMethod::Random { None } else { model.replicates };
        } else if draft.is_wanted {
            (query.errors, query.replicates) = (model.errors, model.replicates);
            query.until = model.until.as_ref().map(|until| until.text.clone());
        }
        if query.sensitivity {
            query.by = query.over.iter().map(|axis| axis.name.clone().into()).collect();
        }
        Ok(())
    }
}
