//! Evaluates a formula one row at a time.

use super::Expression;
use quipu_engine::RowRegisters;
use quipu_formula::{ErrorCode, Evaluator, FormulaError, ValueRef};
use quipu_spec::decimal::Decimal;
use quipu_spec::job::{ColumnType, Scalar};

/// A single-threaded evaluator of rows.
///
/// Arithmetic and comparisons, including those of strings and decimals, reuse the evaluator's buffers and do not
/// allocate. Formulas with tuples as values, loops or user-defined functions run on evalexpr.
pub struct RowEvaluator {
    expression: Expression,
    registers: RowRegisters,
    /// The evalexpr evaluator, created on first use. It is needed if the formula has no typed intermediate
    /// representation, or if a row fails.
    evaluator: Option<Evaluator>,
}

impl RowEvaluator {
    pub(super) fn new(expression: &Expression) -> Self {
        let registers = expression.inner.row.as_ref().map(|program| program.registers()).unwrap_or_default();
        Self { expression: expression.clone(), registers, evaluator: None }
    }

    /// Evaluates a row, given one value per column in declaration order. Columns that the formula does not read may
    /// hold anything. The result is [`Scalar::Empty`] if the formula reads a null.
    ///
    /// # Errors
    /// An operation fails, a limit is exceeded, or a value does not have its column's type.
    #[inline]
    pub fn evaluate(&mut self, row: &[ValueRef<'_>]) -> Result<Scalar, FormulaError> {
        self.evaluate_with(|column, _| row.get(column).copied().ok_or_else(|| "no value is given".into()))
    }

    /// Evaluates a row whose values are fetched on demand. `fetch` receives a column's index and name. It is called at
    /// most once for each column that the formula reads, in order of first use, and is not called again after it
    /// returns a null.
    ///
    /// # Errors
    /// The same as [`RowEvaluator::evaluate`]. An error from `fetch` is returned with the code `variable_failed`.
    #[inline]
    pub fn evaluate_with<'v>(
        &mut self,
        mut fetch: impl FnMut(usize, &str) -> Result<ValueRef<'v>, String>,
    ) -> Result<Scalar, FormulaError> {
        let inner = &*self.expression.inner;
        let Some(program) = &inner.row else { return self.walk(0, None, &mut fetch) };
        program.begin(&mut self.registers);
        for (index, read) in program.reads().iter().enumerate() {
            let value = match fetch(read.column, &inner.columns[read.column].0) {
                Ok(value) => value,
                Err(message) => return Err(self.failed_fetch(read.column, &message)),
            };
            if !program.set(&mut self.registers, read, value) {
                return match value {
                    ValueRef::Null => Ok(Scalar::Empty),
                    _ => self.walk(index, Some((read.column, value)), &mut fetch),
                };
            }
        }
        match program.run(&mut self.registers) {
            Some(value) => Ok(value),
            None => self.explain(program.reads().len(), program.defers()),
        }
    }

    /// Evaluates the row on evalexpr, without fetching any column twice. The first `stored` columns that the typed
    /// program reads are already in the registers. `rejected` is a column and its fetched value, which that program
    /// refused.
    fn walk<'v>(
        &mut self,
        stored: usize,
        rejected: Option<(usize, ValueRef<'v>)>,
        fetch: &mut dyn FnMut(usize, &str) -> Result<ValueRef<'v>, String>,
    ) -> Result<Scalar, FormulaError> {
        let inner = &*self.expression.inner;
        let formula = inner.plan.formula();
        let evaluator = self.evaluator.get_or_insert_with(|| inner.plan.evaluator());
        let stored = inner.row.as_ref().map_or(&[][..], |program| &program.reads()[..stored]);
        let registers = &self.registers;
        let value = evaluator.evaluate_values(|column, is_read| {
            let (name, ty) = &inner.columns[column];
            if !is_read {
                return Ok(placeholder(*ty));
            }
            let value = match (stored.iter().find(|read| read.column == column), rejected) {
                (Some(read), _) => registers.get(read),
                (_, Some((own, value))) if own == column => value,
                _ => fetch(column, name)
                    .map_err(|message| formula.variable_error(ErrorCode::VariableFailed, name, &message))?,
            };
            match value.column_type() {
                Some(given) if !ty.takes(given) => Err(wrong_type(name, *ty, value)),
                _ => Ok(value),
            }
        })?;
        Ok(value.unwrap_or(Scalar::Empty))
    }

    /// Re-evaluates on evalexpr a row that failed in the typed program, to obtain its error. If `defers` is true, the
    /// row may succeed on evalexpr, and its value is then returned.
    #[cold]
    fn explain(&mut self, reads: usize, defers: bool) -> Result<Scalar, FormulaError> {
        match self.walk(reads, None, &mut |_, _| Ok(ValueRef::Null)) {
            Err(error) => Err(error),
            Ok(value) if defers => Ok(value),
            // The row failed in the typed program but not on evalexpr. Tests check that the two agree; if they ever
            // differ, an error is safer than a wrong value.
            Ok(_) => Err(FormulaError {
                code: ErrorCode::Malformed,
                message: "the tiers disagree on this row; please report it".into(),
                line: None,
                column: None,
                range: None,
            }),
        }
    }

    #[cold]
    fn failed_fetch(&self, column: usize, message: &str) -> FormulaError {
        let inner = &*self.expression.inner;
        inner.plan.formula().variable_error(ErrorCode::VariableFailed, &inner.columns[column].0, message)
    }
}

/// Returns a dummy value for a column that the formula only assigns. The value fixes the variable's type.
fn placeholder(ty: ColumnType) -> ValueRef<'static> {
    match ty {
        ColumnType::Int => ValueRef::Int(0),
        ColumnType::Float => ValueRef::Float(0.0),
        ColumnType::Boolean => ValueRef::Boolean(false),
        ColumnType::String => ValueRef::String(""),
        ColumnType::Date => ValueRef::Date(0),
        ColumnType::Timestamp => ValueRef::Timestamp(0),
        ColumnType::Decimal(_) => ValueRef::Decimal(Decimal::ZERO),
    }
}

#[cold]
fn wrong_type(name: &str, wanted: ColumnType, given: ValueRef<'_>) -> FormulaError {
    let given = given.column_type().map_or("null", ColumnType::name);
    FormulaError {
        code: ErrorCode::WrongVariableType,
        message: format!("the variable {name} is {}, but this row has {given}", wanted.name()),
        line: None,
        column: None,
        range: None,
    }
}

impl std::fmt::Debug for RowEvaluator {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("RowEvaluator").field(&self.expression.text()).finish()
    }
}
