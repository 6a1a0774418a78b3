//! The names that the formulas of a job can see.

use crate::indexed::indexed_draws;
use crate::ordering::{generated, row_variable};
use crate::row_number::{ROW_NUMBER, bound_windows, reads_row_number};
use arrow_schema::DataType;
use quipu_formula::{Definitions, Formula, FormulaLimits, NameTable, NamedColumn, viewed_column};
use quipu_spec::job::{Aggregate, ColumnType, JobKind, JobSpec, TableSchema};
use quipu_table::columnar::nested_types;
use quipu_table::{arrow_schema, column_of, similar_column, words};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Returns the names that a job's formulas can read: the columns of its table and lookups, and its other variables.
pub(crate) fn name_table(spec: &JobSpec) -> NameTable {
    let mut table = NameTable::default();
    if let JobKind::Map { schema, condition, .. } = &spec.kind {
        add_columns(&mut table, "", schema);
        // Other nested values need no entry, because nothing adapts a formula to them.
        for (name, _) in nested_types(schema, spec.formulas()).into_iter().filter(|(_, ty)| *ty == DataType::Float32) {
            let (header, variable) = (name.to_owned(), name.to_owned());
            table.add_column(NamedColumn {
                header,
                variable,
                ty: ColumnType::Float,
                has_text: false,
                is_float32: true,
            });
        }
        table.set_condition(condition.as_deref());
    }
    generated(spec).chain(spec.over.iter().map(|axis| axis.name.as_str())).for_each(|name| table.declare(name));
    for (name, lookup) in &spec.lookups {
        add_columns(&mut table, &format!("{name}."), &lookup.table.schema);
    }
    let drawn = spec.draws.iter().flat_map(|draws| &draws.variables).map(|draw| draw.name.as_str());
    let named = named_formulas(spec).map(|(name, _)| name);
    let windows = bound_windows(spec).chain(reads_row_number(spec).then_some(ROW_NUMBER));
    drawn.chain(named).chain(windows).for_each(|name| table.add_variable(name));
    // `Float` is a placeholder type until the draws are compiled. Before that, it only matters that elements are
    // scalars.
    indexed_draws(spec).into_iter().for_each(|(draw, _)| table.add_indexed(&draw.name, ColumnType::Float, None));
    for name in spec.lookups.keys() {
        // A column shadows a lookup of the same name.
        if table.column(name).is_none() {
            table.add_variable(name);
        }
    }
    spec.bindings.iter().for_each(|(name, value)| table.add_binding(name, value));
    table
}

/// Adds the columns of `schema` to `table`. `prefix` is empty for the job's input, and `NAME.` for a lookup.
pub fn add_columns(table: &mut NameTable, prefix: &str, schema: &TableSchema) {
    let stored = arrow_schema(schema).ok().flatten();
    for (index, column) in schema.columns.iter().enumerate() {
        let field = stored.as_ref().and_then(|stored| stored.fields().get(index));
        let is_float32 = field.is_some_and(|field| *field.data_type() == DataType::Float32);
        table.add_column(NamedColumn {
            header: format!("{prefix}{}", column.name),
            variable: format!("{prefix}{}", column.variable),
            ty: column.ty,
            has_text: prefix.is_empty() && !schema.format.is_columnar() && column.ty != ColumnType::String,
            is_float32: is_float32 && column.ty == ColumnType::Float,
        });
    }
}

/// Returns the variable that `--set NAME=FORMULA` assigns. If a column has the header `name`, this is the column's
/// variable; otherwise it is a new variable.
pub fn set_variable(schema: &TableSchema, name: &str, formula: &str) -> String {
    let header = quipu_kernel::syntax::unquoted(name).unwrap_or_else(|| name.to_owned());
    let exact = schema.columns.iter().position(|column| column.name == header);
    let mut column = exact.or_else(|| schema.columns.iter().position(|column| column.name.trim() == header.trim()));
    // If a formula reads the same name that it assigns, the name must refer to an existing column, so match the header
    // case-insensitively.
    if column.is_none() && words(formula).any(|word| word == header) {
        column = similar_column(schema, &header);
    }
    column.map_or(header, |index| schema.columns[index].variable.clone())
}

/// Whether a table stores the column `variable` as 32-bit floats.
pub(crate) fn is_float32(schema: &TableSchema, variable: &str) -> bool {
    let stored = arrow_schema(schema).ok().flatten().zip(column_of(schema, variable));
    stored.is_some_and(|(stored, index)| *stored.field(index).data_type() == DataType::Float32)
}

/// Returns the name and text of each named formula of a job. Other formulas can refer to these by name.
pub(crate) fn named_formulas(spec: &JobSpec) -> impl Iterator<Item = (&str, &str)> {
    let own = match &spec.kind {
        JobKind::Map { formula, name, .. }
        | JobKind::Sweep { formula, name, .. }
        | JobKind::Sample { formula, name, .. } => (!formula.is_empty()).then_some((name, formula)),
        JobKind::Eval { .. } => None,
    };
    own.into_iter().chain(&spec.set).chain(&spec.lets).map(|(name, text)| (name.as_str(), text.as_str()))
}

/// Returns the unnamed formulas that are evaluated for each row: group keys, aggregate arguments and sort keys.
pub(crate) fn unnamed_formulas(spec: &JobSpec) -> impl Iterator<Item = &str> {
    let sorted = spec.row_sort_keys().iter().map(|key| &key.column).filter(|key| row_variable(spec, key).is_none());
    spec.by.iter().chain(spec.aggregates.iter().flat_map(Aggregate::formulas)).chain(sorted).map(String::as_str)
}

/// Returns the variables through which a job's formulas read the unparsed text of a column. Each variable maps to the
/// index of its column.
pub(crate) fn text_views(
    spec: &JobSpec,
    schema: &TableSchema,
    definitions: &Arc<Definitions>,
    limits: &FormulaLimits,
) -> BTreeMap<String, usize> {
    let (mut views, mut nodes) = (BTreeMap::new(), 0);
    if schema.format.is_columnar() {
        return views;
    }
    let replacing = named_formulas(spec).filter(|(name, _)| definitions.name_table().column(name).is_some());
    for (name, text) in spec.formulas().map(|text| ("", text)).chain(replacing) {
        // Skip a formula that does not parse. Its error is reported later, when the formulas are checked.
        let Ok(formula) = Formula::parse_named(name, text, limits, definitions) else { continue };
        let viewed = |name: &String| Some((name.clone(), column_of(schema, viewed_column(name)?)?));
        views.extend(formula.variables().iter().filter_map(viewed));
        nodes += formula.nodes();
        if nodes > 2 * limits.effective().job_nodes_max {
            break;
        }
    }
    views
}
