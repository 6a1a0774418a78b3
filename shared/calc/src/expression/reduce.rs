//! Aggregates the values of a formula over columns.

use super::columns::{BorrowedRows, ColumnError, ColumnRef};
use super::{CompiledExpression, Expression};
use arrow_array::RecordBatch;
use quipu_engine::Engine;
use quipu_reduce::{ReduceError, ReducerSet};
use quipu_spec::BLOCK_ROWS;
use quipu_spec::block::{Block, ERRORS_KEPT_MAX, RowError, RowState, Values};
use quipu_spec::job::OnError;
use std::mem;

/// A single-threaded reducer of a formula's values over rows that arrive in chunks.
///
/// The results depend only on the rows and their order, not on the chunking, and are bit-identical to those of a
/// cluster. Null rows count as rows but not as values. Failed rows are counted separately.
pub struct Reducer {
    expression: Expression,
    engine: Engine,
    reducers: ReducerSet,
    /// The buffered rows, which are evaluated once they fill a block.
    pending: Block,
    chunk: Block,
    values: Values,
    rows: u64,
    failed: u64,
    errors: Vec<RowError>,
}

impl Reducer {
    pub(super) fn new(expression: &Expression, reducers: ReducerSet) -> Self {
        Self {
            expression: expression.clone(),
            engine: Engine::new(&expression.inner.plan),
            reducers,
            pending: Block::default(),
            chunk: Block::default(),
            values: Values::default(),
            rows: 0,
            failed: 0,
            errors: Vec::new(),
        }
    }

    /// Adds rows from slices of equal length, one per column in declaration order.
    ///
    /// # Errors
    /// The slices do not match the columns that the formula was compiled for. No row is added in that case.
    pub fn push(&mut self, columns: &[ColumnRef<'_>]) -> Result<(), ColumnError> {
        self.push_rows(|inner| BorrowedRows::from_slices(inner, columns, true))
    }

    /// Adds the rows of a batch, whose columns are matched by name.
    ///
    /// # Errors
    /// The batch does not match the columns that the formula was compiled for. No row is added in that case.
    pub fn push_batch(&mut self, batch: &RecordBatch) -> Result<(), ColumnError> {
        self.push_rows(|inner| BorrowedRows::from_batch(inner, batch, true))
    }

    fn push_rows<'a>(
        &mut self,
        rows: impl FnOnce(&CompiledExpression) -> Result<BorrowedRows<'a>, ColumnError>,
    ) -> Result<(), ColumnError> {
        let rows = rows(&self.expression.inner)?;
        let mut start = 0;
        while start < rows.len {
            let end = rows.len.min(start + BLOCK_ROWS as usize - self.pending.len);
            rows.fill(start..end, self.rows, &mut self.chunk);
            self.rows += (end - start) as u64;
            if self.pending.len == 0 {
                mem::swap(&mut self.pending, &mut self.chunk);
            } else {
                join(&mut self.pending, &mut self.chunk);
            }
            if self.pending.len == BLOCK_ROWS as usize {
                self.reduce();
            }
            start = end;
        }
        Ok(())
    }

    /// Evaluates and reduces the pending rows.
    fn reduce(&mut self) {
        let values = &mut self.values;
        self.engine.evaluate(&self.pending, None, OnError::Skip, values);
        while let Err(error) = self.reducers.push(&self.pending, values) {
            let index = error.row.checked_sub(self.pending.first_row).and_then(|row| usize::try_from(row).ok());
            let Some(state) = index.and_then(|index| values.states.get_mut(index)) else { break };
            *state = RowState::Hole;
            let at = values.errors.partition_point(|earlier| earlier.row < error.row);
            values.errors.insert(at, error);
        }
        self.failed += values.errors.len() as u64;
        let capacity = ERRORS_KEPT_MAX - self.errors.len();
        self.errors.extend(values.errors.drain(..).take(capacity));
        self.pending.len = 0;
    }

    /// Returns the errors of the first ten failed rows. Buffered rows that do not yet fill a block have not been
    /// evaluated, and so have no errors yet.
    pub fn errors(&self) -> &[RowError] {
        &self.errors
    }

    /// Returns the results, as `{"version":1,"rows":..,"failed":..,"result":{..}}`, and the errors of the first ten
    /// failed rows.
    ///
    /// # Errors
    /// A sum of ints overflows 64 bits.
    pub fn finish(mut self) -> Result<(serde_json::Value, Vec<RowError>), ReduceError> {
        if self.pending.len > 0 {
            self.reduce();
        }
        Ok((self.reducers.finish(self.rows, self.failed)?, self.errors))
    }
}

/// Appends the rows of `more` to a block.
fn join(block: &mut Block, more: &mut Block) {
    let both = block.columns.iter_mut().zip(&mut more.columns);
    for ((values, more_values), (nulls, more_nulls)) in both.zip(block.nulls.iter_mut().zip(&mut more.nulls)) {
        if nulls.is_some() || more_nulls.is_some() {
            let nulls = nulls.get_or_insert_with(|| vec![false; block.len]);
            match more_nulls {
                Some(more_nulls) => nulls.append(more_nulls),
                None => nulls.resize(block.len + more.len, false),
            }
        }
        values.append(more_values);
    }
    block.bad_rows.append(&mut more.bad_rows);
    block.len += more.len;
}

impl std::fmt::Debug for Reducer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Reducer").field(&self.expression.text()).finish()
    }
}
