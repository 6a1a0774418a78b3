//! Handles the nulls of a table: reads unreadable cells as null under `--on-error null`, and replaces nulls with the
//! values of `--null-as`.
//!
//! A binding that has the name of a column replaces that column's nulls, in formulas, keys and the output.

use super::JobProgram;
use super::compile::refuse;
use crate::error::{CompileError, RunError};
use arrow_array::RecordBatch;
use arrow_schema::Schema;
use quipu_spec::block::{Block, Column, RowError};
use quipu_spec::error::Code;
use quipu_spec::job::{ColumnType, JobKind, OnError, RowFormat, Scalar, TableSchema};
use quipu_table::arrow_schema;
use quipu_table::render::{OutputColumns, ReplacedCells, arrow_type, holds, with_nulls_as};
use std::sync::Arc;

/// The codes of read errors that affect only one cell. Any other error, such as a wrong number of fields, makes the
/// whole row unreliable.
const CELL_ERRORS: [Code; 4] = [Code::CellType, Code::CellTooLong, Code::InvalidUtf8, Code::NewKey];

/// Removes and returns the block's errors that affect only one cell. Formulas then read those cells as null, and read
/// the rest of the row normally.
pub(super) fn take_cell_errors(block: &mut Block) -> Vec<RowError> {
    let is_of_cell = |error: &mut RowError| error.code.parse().is_ok_and(|code: Code| CELL_ERRORS.contains(&code));
    block.bad_rows.extract_if(.., is_of_cell).collect()
}

/// An input column whose nulls are replaced by a value in the output.
#[derive(Clone, Debug)]
pub(super) struct NullValue {
    /// The index of the column in the table.
    pub(super) column: usize,
    ty: ColumnType,
    /// The replacement value. [`Scalar::Empty`] means that only unreadable cells are replaced, and that they become
    /// null.
    value: Scalar,
}

impl JobProgram {
    fn null_value(&self, variable: &str) -> Option<&Scalar> {
        self.spec.bindings.iter().find(|(name, _)| name == variable).map(|(_, value)| value)
    }

    /// Returns the input columns whose null or unreadable cells are replaced when they are copied to the output.
    pub(super) fn replaced_columns(&self) -> Vec<NullValue> {
        let spec = &*self.spec;
        let JobKind::Map { schema, .. } = &spec.kind else { return Vec::new() };
        let writes_inputs = spec.keyed_text.is_some() || spec.format != RowFormat::Plain || !self.layout.keeps_inputs();
        let replaced = |column: usize| {
            let own = &schema.columns[column];
            let is_checked = spec.on_error != OnError::Fail && own.is_declared && own.ty != ColumnType::String;
            let value = if writes_inputs { self.null_value(&own.variable).cloned() } else { None };
            let value = value.or(is_checked.then_some(Scalar::Empty))?;
            Some(NullValue { column, ty: own.ty, value })
        };
        if spec.reduces() { Vec::new() } else { self.written_inputs().filter_map(replaced).collect() }
    }

    /// Rejects a replacement value for nulls if it does not fit the type in which the file stores the column.
    pub(super) fn check_null_values(&self, schema: &TableSchema) -> Result<(), CompileError> {
        let Ok(Some(stored)) = arrow_schema(schema) else { return Ok(()) };
        for NullValue { column, value, .. } in self.replaced_columns() {
            let (ty, name) = (stored.field(column).data_type(), &schema.columns[column].variable);
            if !ty.is_null() && !matches!(value, Scalar::Empty) && !holds(ty, &value) {
                return Err(refuse(Code::WrongVariableType)(&format!(
                    "the value for empty cells of {name} does not fit its stored type, {ty}; --set '{name}={name}' gives \
                     the column a wider type"
                )));
            }
        }
        Ok(())
    }

    /// If a column is stored with the type `null` and its nulls are replaced, gives it the type of the replacement
    /// value.
    pub(super) fn with_filled_types(&self, schema: &TableSchema, output: OutputColumns) -> OutputColumns {
        let Ok(Some(stored)) = arrow_schema(schema) else { return output };
        let untyped = self.replaced_columns().into_iter().filter(|own| stored.field(own.column).data_type().is_null());
        untyped.fold(output, |output, own| output.with_input_type(own.column, &arrow_type(own.ty)))
    }
}

/// Replaces the nulls in the columns of blocks.
pub(super) struct BlockFill {
    /// For each block column whose nulls are replaced: its index, and a one-row column that holds the replacement
    /// value.
    values: Vec<(usize, Column)>,
}

impl BlockFill {
    pub(super) fn new(job: &JobProgram) -> Self {
        let value =
            |(slot, (name, ty)): (usize, &(String, ColumnType))| Some((slot, single(job.null_value(name)?, *ty)?));
        Self { values: job.columns.iter().enumerate().filter_map(value).collect() }
    }

    pub(super) fn apply(&self, block: &mut Block) {
        for (slot, value) in &self.values {
            let Some(nulls) = block.nulls.get_mut(*slot).and_then(Option::take) else { continue };
            let column = &mut block.columns[*slot];
            let last = column.len() as u32;
            let rows = Vec::from_iter((0..last).zip(nulls).map(|(row, is_null)| if is_null { last } else { row }));
            column.append(&mut value.clone());
            *column = column.gather(&rows);
        }
    }
}

fn single(value: &Scalar, ty: ColumnType) -> Option<Column> {
    let mut column = Column::from_type(ty);
    match (&mut column, value) {
        (Column::Int(all), Scalar::Int(value))
        | (Column::Date(all), Scalar::Date(value))
        | (Column::Timestamp(all), Scalar::Timestamp(value)) => all.push(*value),
        (Column::Float(all), Scalar::Float(value)) => all.push(*value),
        (Column::Boolean(all), Scalar::Boolean(value)) => all.push(*value),
        (Column::String(all), Scalar::String(value)) => all.push(value),
        (Column::Decimal(all), Scalar::Decimal(value)) => all.push(*value),
        _ => return None,
    }
    Some(column)
}

impl NullValue {
    /// Returns the cells to replace in a block of text records that was just read. `wanted` holds the table indexes of
    /// the block's columns.
    pub(super) fn cells_of(&self, block: &Block, wanted: &[usize]) -> Option<ReplacedCells> {
        let nulls = block.nulls[wanted.binary_search(&self.column).ok()?].as_ref()?;
        let rows = if matches!(self.value, Scalar::Empty) {
            let mut rows = vec![false; nulls.len()];
            for row in block.bad_rows.iter().map(|error| (error.row - block.first_row) as usize) {
                rows[row] = nulls[row];
            }
            rows
        } else {
            nulls.clone()
        };
        rows.contains(&true).then(|| ReplacedCells { column: self.column, value: self.value.clone(), rows })
    }
}

/// Replaces the nulls in a batch of a columnar table. `decoded` holds the table index of each column of the batch.
pub(super) fn filled_batch(
    batch: &RecordBatch,
    values: &[NullValue],
    decoded: &[usize],
) -> Result<RecordBatch, RunError> {
    let failed = |error| RunError::Output(format!("replace nulls: {error}"));
    let (mut fields, mut columns) = (batch.schema_ref().fields().to_vec(), batch.columns().to_vec());
    for own in values.iter().filter(|own| !matches!(own.value, Scalar::Empty)) {
        let Ok(index) = decoded.binary_search(&own.column) else { continue };
        columns[index] = with_nulls_as(&columns[index], &own.value, &arrow_type(own.ty)).map_err(failed)?;
        let ty = columns[index].data_type().clone();
        fields[index] = Arc::new(fields[index].as_ref().clone().with_data_type(ty));
    }
    RecordBatch::try_new(Arc::new(Schema::new(fields)), columns).map_err(failed)
}
