//! Projection and predicate pushdown: the columns and rows that a shard reads from a Parquet or Arrow file.

use super::JobProgram;
use quipu_formula::become_type;
use quipu_spec::job::{ColumnType, JobKind, RowFormat, Scalar};
use quipu_table::columnar::{ColumnBound, Decode, RowsRequest, ShardColumns, default_type};
use quipu_table::{arrow_schema, column_of};
use std::ops::Range;

impl JobProgram {
    /// Returns the request for reading `rows` of a columnar table.
    pub(super) fn rows_request(&self, rows: Range<u64>) -> RowsRequest<'_> {
        let decode = match self.spec.format {
            _ if self.spec.reduces() => Decode::Wanted,
            RowFormat::Plain if self.layout.keeps_inputs() => Decode::Wanted,
            RowFormat::Plain | RowFormat::Csv | RowFormat::Ndjson | RowFormat::Parquet => Decode::All,
            RowFormat::Arrow => Decode::AllTyped,
        };
        let kept = (!self.layout.keeps_inputs()).then(|| self.layout.inputs().collect());
        RowsRequest {
            wanted: &self.wanted_columns,
            decode,
            kept,
            whole_blocks: self.needs_whole_blocks(),
            rows,
            bounds: &self.bounds,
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

    /// Returns the leading comparisons of a columnar table's condition, for predicate pushdown. Stops at the first
    /// comparison that can fail, or that does not give null for a null in its column.
    pub(super) fn column_bounds(&self) -> Option<Vec<ColumnBound>> {
        let JobKind::Map { schema, .. } = &self.spec.kind else { return None };
        let (condition, types) = (self.formulas.as_ref()?.first_condition()?, arrow_schema(schema).ok()??);
        // Separate the bindings that replace a column's nulls, which have that column's name, from ordinary constants.
        let (for_nulls, values): (Vec<_>, Vec<_>) =
            self.spec.bindings.iter().cloned().partition(|(name, _)| self.variables.iter().any(|(own, _)| own == name));
        let bound = |(name, comparison, mut value): (&str, _, Scalar)| {
            let column = column_of(schema, name)?;
            if for_nulls.iter().any(|(bound, _)| bound == name) {
                return None;
            }
            let ty = Some(schema.columns[column].ty)
                .filter(|ty| default_type(types.field(column).data_type()) == Some(*ty))?;
            if matches!(ty, ColumnType::Date | ColumnType::Timestamp) {
                become_type(&mut value, ty);
            }
            let is_number = |ty| matches!(ty, ColumnType::Int | ColumnType::Float);
            let given = value.column_type()?;
            (given == ty || (is_number(given) && is_number(ty))).then_some(ColumnBound { column, comparison, value })
        };
        Some(condition.leading_comparisons(&values).into_iter().map_while(bound).collect())
    }
}
