//! Finds the column types of a job whose results are stored as text, by compiling the job for Arrow output.

use super::EncodeError;
use super::batches::types_of_arrow;
use arrow_schema::{DataType, TimeUnit};
use quipu_calc::program::JobProgram;
use quipu_calc::table::columnar::default_type;
use quipu_calc::table::decimal_separator;
use quipu_spec::evaluation::{FormulaLimits, TierChoice};
use quipu_spec::job::{ColumnType, JobKind, JobSpec, NumberFormat, RowFormat, Spelling, TableColumn};

/// Returns the columns of a job's rows or groups.
pub(super) fn result_columns(spec: &JobSpec, limits: &FormulaLimits) -> Result<Vec<TableColumn>, EncodeError> {
    let unknown = |error: &dyn ToString| EncodeError::UnknownTypes(error.to_string());
    let is_csv = spec.format == RowFormat::Csv;
    // Drop the sort keys of rows, because they would appear as extra columns.
    let sort = if spec.sorts_rows() { Vec::new() } else { spec.sort.clone() };
    let spec = JobSpec { format: RowFormat::Arrow, sort, ..spec.clone() };
    let program = JobProgram::compile(&spec, limits, TierChoice::Auto).map_err(|error| unknown(&error))?;
    let header = match program.reducers() {
        Some(groups) => {
            program.result_shape().finish(groups.clone(), 0, 0, u64::MAX).map_err(|error| unknown(&error))?
        }
        None => program.header().to_vec(),
    };
    let types = types_of_arrow(&header).ok_or_else(|| unknown(&"its result has no columns"))?;
    // Cells copied from a text input table keep their original spelling in the results, so they must be parsed like the
    // input's columns.
    let copied = match &spec.kind {
        JobKind::Map { schema, .. } if !schema.format.is_columnar() && !spec.reduces() => &schema.columns[..],
        _ => &[],
    };
    let has_decimal_comma = is_csv
        && matches!(&spec.kind, JobKind::Map { schema, .. } if !copied.is_empty() && decimal_separator(schema) == b',');
    let spelling = Spelling { numbers: has_decimal_comma.then_some(NumberFormat::COMMA), ..Spelling::default() };
    let columns = types.fields().iter().map(|field| {
        let (name, ty) = (field.name(), type_of_text(field.data_type()));
        let old = spec.old_name(name);
        let input = copied.iter().find(|input| input.name == old && input.ty == ty && !is_computed(&spec, name));
        let input = input.map(|input| {
            if old == name {
                input.clone()
            } else {
                TableColumn { name: name.clone(), variable: name.clone(), ..input.clone() }
            }
        });
        input.unwrap_or_else(|| TableColumn { spelling, ..TableColumn::new(name, name, ty) })
    });
    Ok(columns.collect())
}

/// Returns whether the output column `column` is computed by a formula, rather than copied from the input.
pub(super) fn is_computed(spec: &JobSpec, column: &str) -> bool {
    let column = spec.old_name(column);
    match &spec.kind {
        JobKind::Map { formula, name, .. }
        | JobKind::Sweep { formula, name, .. }
        | JobKind::Sample { formula, name, .. } => {
            spec.set.contains_key(column) || (!formula.is_empty() && name == column)
        }
        JobKind::Eval { .. } => true,
    }
}

/// Returns a column type as which the text of any value of the Arrow type `ty` can be parsed without loss.
fn type_of_text(ty: &DataType) -> ColumnType {
    match ty {
        DataType::UInt64 => ColumnType::Decimal(Some(0)),
        DataType::Time32(_) | DataType::Time64(_) | DataType::Timestamp(TimeUnit::Nanosecond, _) => ColumnType::String,
        DataType::Decimal256(..) if default_type(ty) == Some(ColumnType::Float) => ColumnType::String,
        ty => default_type(ty).unwrap_or(ColumnType::String),
    }
}

/// Returns the names and types of a job's reductions and of its table's columns, as far as they are known.
pub fn reduction_columns(spec: &JobSpec, limits: &FormulaLimits) -> Vec<TableColumn> {
    // Find the reductions' types by compiling the job with a constant group key, which gives one typed column per
    // reduction. Some reductions cannot be grouped, so if that fails, compile each reduction separately.
    let group_columns = |spec: JobSpec| result_columns(&JobSpec { by: vec!["0".into()], ..spec }, limits).ok();
    let mut columns = group_columns(spec.clone()).unwrap_or_else(|| {
        let without = JobSpec { reductions: Vec::new(), aggregates: Vec::new(), select: Vec::new(), ..spec.clone() };
        let plain = spec.reductions.iter().map(|one| JobSpec { reductions: vec![one.clone()], ..without.clone() });
        let named = spec.aggregates.iter().map(|one| JobSpec { aggregates: vec![one.clone()], ..without.clone() });
        plain.chain(named).filter_map(group_columns).flatten().collect()
    });
    if let JobKind::Map { schema, .. } = &spec.kind {
        columns.extend(schema.columns.iter().cloned());
    }
    columns
}
