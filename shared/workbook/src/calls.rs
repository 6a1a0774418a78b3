//! Adds totals and window functions to a workbook's cell graph, and resolves the keys of `sort`, `order_by` and
//! `unique`.
//!
//! The job planner finds the calls. Each call becomes a graph node that formulas read as a variable, as they do in a
//! job.

use super::cells::{CellGraph, ORDER, UNIQUE, edits_name, scoped_name};
use super::{BookCellKind, BookSpan, BookText, ROWS};
use quipu_calc::lower::{no_input, no_lookup_table, no_schema};
use quipu_calc::ordering::{formula_of, is_computation, row_variable, variable_named};
use quipu_calc::totals::{PassCall, calls_of, check_nesting};
use quipu_calc::windows::{ROW_NUMBER, reads_row_number};
use quipu_formula::FormulaType;
use quipu_spec::job::{ColumnType, JobKind, JobSpec, RowDraws};
use quipu_spec::lookup::{JobLookup, LookupJoin, LookupTable};
use std::collections::HashSet;

impl CellGraph<'_> {
    /// Adds a graph node for each call of a total or window function. Returns false if an error prevents further
    /// analysis.
    pub(crate) fn add_calls(&mut self) -> bool {
        let job = self.job_of_all_formulas();
        if let Err(error) = check_nesting(&job, self.limits) {
            self.refuse(&BookSpan::default(), error.code(), error.to_string());
            return false;
        }
        self.resolve_sort_keys(&job);
        self.complete_unique(&job);
        let mut callers: Vec<(usize, BookText)> = Vec::new();
        for (id, node) in self.nodes.iter().enumerate() {
            callers.extend(node.texts.iter().filter(|text| text.text.contains('(')).map(|text| (id, text.clone())));
        }
        let texts = Vec::from_iter(callers.iter().map(|(_, text)| text.text.as_str()));
        for ((caller, text), calls) in callers.iter().zip(calls_of(&job, &texts, self.limits)) {
            calls.into_iter().for_each(|call| self.add_call(*caller, text, call));
        }
        if reads_row_number(&job) {
            let node = self.add(ROW_NUMBER, BookCellKind::Group, &BookSpan::default(), &[]);
            (node.cell.ty, node.caller) = (Some(ColumnType::Int), Some(0));
        }
        true
    }

    fn add_call(&mut self, caller: usize, text: &BookText, call: PassCall) {
        let scope = self.nodes[caller].scope;
        let key = scoped_name(scope, &call.text);
        if self.by_name.contains_key(&key) {
            return;
        }
        let at = self.book.span_within(text, &call.text);
        let texts = Vec::from_iter(call.formulas.iter().map(|text| BookText { text: text.clone(), at: at.clone() }));
        let node = self.add(&key, BookCellKind::Group, &at, &texts);
        node.cell.name.clone_from(&call.text);
        (node.call, node.caller, node.scope) = (Some(call), Some(caller), scope);
    }

    /// Returns a job spec with every name and row formula of the workbook. The spec is only searched for calls and
    /// names, and is never compiled.
    fn job_of_all_formulas(&self) -> JobSpec {
        let (book, schema) = (self.book, self.schemas.input.clone().unwrap_or_else(no_schema));
        let (formula, name) = (String::new(), String::new());
        let mut job = JobSpec::new(JobKind::Map { formula, condition: None, name, schema, input: no_input() });
        job.draws = Some(RowDraws { seed: 0, variables: book.model.indexed().cloned().collect() });
        job.symbols = book.symbols.clone();
        job.bindings = book.variables.iter().map(|(name, (_, value))| (name.clone(), value.clone())).collect();
        job.rename = book.edits.get(ROWS).map(|edits| edits.rename.clone()).unwrap_or_default();
        for (name, schema) in &self.schemas.lookups {
            let table = LookupTable { schema: schema.clone(), ..no_lookup_table() };
            job.lookups.insert(name.clone(), JobLookup { table, join: LookupJoin::default() });
        }
        for (id, node) in self.nodes.iter().enumerate() {
            if let (BookCellKind::Let | BookCellKind::Set, [text]) = (node.cell.kind, &node.texts[..]) {
                job.lets.insert(node.cell.name.clone(), text.text.clone());
                continue;
            }
            if matches!(node.cell.kind, BookCellKind::Reduce | BookCellKind::Over | BookCellKind::Draw) {
                job.lets.insert(node.cell.name.clone(), "true".into());
            }
            let texts = node.texts.iter().enumerate();
            job.lets.extend(texts.map(|(index, text)| (format!("({id} {index})"), text.text.clone())));
        }
        job
    }

    /// Turns each row sort key that names a cell into a dependency on that cell. Only keys that are formulas stay in
    /// the node's `texts`. An unknown name is reported later, when the pass that sorts by it is compiled.
    fn resolve_sort_keys(&mut self, job: &JobSpec) {
        for name in [ORDER.to_owned(), edits_name(ROWS)] {
            let Some(id) = self.by_name.get(&name).copied() else { continue };
            for key in std::mem::take(&mut self.nodes[id].texts) {
                match self.by_name.get(row_variable(job, &key.text).unwrap_or(&key.text)) {
                    Some(cell) => self.nodes[id].reads.push(*cell),
                    None if is_computation(&key.text) => self.nodes[id].texts.push(key),
                    None => {}
                }
            }
        }
    }

    /// If `unique` has no keys, sets its keys to all output columns of the rows, so that every pass drops the same
    /// rows.
    fn complete_unique(&mut self, job: &JobSpec) {
        let book = self.book;
        let Some(id) = self.by_name.get(UNIQUE).copied() else { return };
        if !self.nodes[id].texts.is_empty() {
            return;
        }
        let mut names = Vec::from_iter(book.select.iter().map(|column| column.text.as_str()));
        if names.is_empty() {
            let inputs = self.schemas.input.iter().flat_map(|schema| &schema.columns);
            let kept = inputs.map(|column| &column.variable).filter(|name| !book.set.contains_key(*name));
            if book.generates_rows() {
                names.extend(book.model.columns().map(String::as_str));
            }
            names.extend(kept.chain(book.set.keys()).map(String::as_str));
        }
        let dropped = book.edits.get(ROWS).into_iter().flat_map(|edits| &edits.drop);
        let dropped: HashSet<&str> = dropped.map(|name| variable_named(job, name).unwrap_or(name)).collect();
        names.retain(|name| self.by_name.contains_key(*name) && !dropped.contains(name));
        let node = &mut self.nodes[id];
        node.texts = names.into_iter().map(|name| BookText { text: formula_of(name), at: node.at.clone() }).collect();
    }

    /// Adds a dependency on `order_by` to each window call that needs a row order, unless a key of `order_by` depends
    /// on that call.
    pub(crate) fn order_windows(&mut self) {
        let Some(order) = self.by_name.get(ORDER).copied() else { return };
        let (mut is_read, mut open) = (vec![false; self.nodes.len()], vec![order]);
        while let Some(id) = open.pop() {
            if !std::mem::replace(&mut is_read[id], true) && self.nodes[id].cell.kind != BookCellKind::Reduce {
                open.extend(&self.nodes[id].reads);
            }
        }
        for (node, is_read) in self.nodes.iter_mut().zip(is_read) {
            if !is_read && node.call.as_ref().is_some_and(PassCall::needs_order) {
                node.reads.push(order);
            }
        }
    }

    /// Infers the type of a call node, after the types of its arguments are known.
    pub(crate) fn check_call(&mut self, id: usize) {
        let node = &self.nodes[id];
        let Some(call) = &node.call else { return };
        let is_sound = self.errors.is_empty() && self.knows_tables();
        if node.types.len() != call.formulas.len() || (node.types.contains(&None) && !is_sound) {
            return;
        }
        let types = Vec::from_iter(node.types.iter().map(|ty| ty.map_or(FormulaType::Any, FormulaType::One)));
        let (ty, at) = (call.value_type(&types), node.at.clone());
        self.nodes[id].is_untyped = matches!(ty, Ok(None));
        match ty {
            Ok(ty) => self.nodes[id].cell.ty = ty,
            Err(error) => self.refuse(&at, error.code(), error.to_string()),
        }
    }
}
