//! Projection and predicate pushdown: the columns and rows that a shard reads from a Parquet or Arrow file.

use super::JobProgram;
use super::formulas::PlanReads;
use super::intervals::{ComputedColumns, PushedFormula, predicates};
use super::sheet::ValueSource;
use quipu_formula::Formula;
use quipu_ir::TypedFormula;
use quipu_spec::job::{JobKind, RowFormat, TableFormat};
use quipu_table::columnar::{Decode, RowPredicate, RowsRequest, ShardColumns};
use std::ops::Range;
use std::sync::Arc;

impl JobProgram {
    /// Returns the request for reading `rows` of a columnar table.
    pub(super) fn rows_request(&self, rows: Range<u64>) -> RowsRequest<'_> {
        let decode = match self.spec.format {
            _ if self.spec.reduces() => Decode::Wanted,
            RowFormat::Plain if self.layout.keeps_inputs() => Decode::Wanted,
            RowFormat::Plain | RowFormat::Csv | RowFormat::Ndjson | RowFormat::Parquet => Decode::All,
            RowFormat::Arrow => Decode::AllTyped,
        };
        let kept = (!self.layout.keeps_inputs()).then(|| self.written_inputs().collect());
        RowsRequest {
            wanted: &self.wanted_columns,
            decode,
            kept,
            whole_blocks: self.needs_whole_blocks(),
            rows,
            predicates: &self.predicates,
        }
    }

    /// Returns the columns that a shard reads from a Parquet or Arrow file.
    pub fn read_columns(&self) -> ShardColumns {
        match &self.spec.kind {
            JobKind::Map { schema, .. } if schema.format.is_columnar() => ShardColumns {
                all: self.rows_request(0..0).columns(schema),
                wanted: self.wanted_columns.to_vec(),
                copy_to: self.copy_target(),
            },
            _ => ShardColumns::default(),
        }
    }

    /// Returns the conjuncts of a Parquet table's condition with which statistics can rule out rows.
    pub(super) fn leading_predicates(&self) -> Option<Vec<Arc<dyn RowPredicate>>> {
        let JobKind::Map { schema, .. } = &self.spec.kind else { return None };
        if schema.format != TableFormat::Parquet {
            return None;
        }
        let formulas = self.formulas.as_ref()?;
        let mut computed = ComputedColumns::new();
        for (index, formula) in formulas.before_condition().iter().enumerate() {
            match &formula.supplied {
                // A window's values come with the errors of an earlier pass.
                Some(supplied) if supplied.can_fail(&formula.variables) || supplied.is_window() => return None,
                Some(_) => {}
                None => {
                    computed.insert(index, self.pushed(formula.plan.vectorised()?.clone(), &formula.reads));
                }
            }
        }
        // Ignore a column's statistics if a binding replaces its nulls, because the replacement may lie outside them.
        let has_statistics = |column: usize| {
            let (name, ty) = &self.columns[column];
            // A variable beyond the table's columns is a value inside a nested one.
            schema.columns.get(self.wanted[column]).is_none_or(|own| own.ty == *ty)
                && self.spec.bindings.iter().all(|(bound, _)| bound != name)
        };
        let condition = formulas.condition.as_ref()?;
        let whole = condition.plan.formula();
        let lower = |conjunct: &Formula| {
            if !conjunct.variables().iter().all(|name| whole.variables().contains(name)) {
                return None;
            }
            let typed = TypedFormula::new(conjunct, condition.columns(self), &self.spec.bindings).ok()?;
            Some(self.pushed(typed, &condition.reads))
        };
        let conjuncts = whole.conjuncts(&self.limits, &self.definitions)?;
        Some(predicates(&computed, &mut conjuncts.iter().map_while(lower), &has_statistics))
    }

    fn pushed(&self, typed: TypedFormula, reads: &PlanReads) -> Arc<PushedFormula> {
        let sources = match reads {
            PlanReads::Block => (0..self.columns.len()).map(ValueSource::Input).collect(),
            PlanReads::Chosen(reads) => reads.to_vec(),
        };
        PushedFormula::new(typed, sources, &self.limits)
    }
}
