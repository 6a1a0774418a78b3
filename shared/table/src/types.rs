//! Overrides the types of a schema, and validates untrusted schemas.

use super::{COLUMNS_MAX, HEADER_BYTES_MAX, Inferred, TableError, check_delimiter};
use quipu_columnar::check_columnar;
use quipu_kernel::syntax::{is_identifier, unquoted};
use quipu_spec::job::{ColumnType, TableColumn, TableFormat, TableSchema};
use quipu_table_base::names::type_entries;
use std::collections::HashSet;

/// Maximum number of column names that an error message lists, so that the list does not obscure the message.
const LISTED_MAX: usize = 20;
/// Minimum Jaro-Winkler similarity, from 0 to 1, for a column name to be suggested in place of an unknown name.
const ALIKE_MIN: f64 = 0.75;

/// Returns the index of the column that formulas call `variable`.
pub fn column_of(schema: &TableSchema, variable: &str) -> Option<usize> {
    schema.columns.iter().position(|column| column.variable == variable)
}

/// Returns the index of the only column whose header or variable differs from `name` at most in letter case and blanks.
pub fn similar_column(schema: &TableSchema, name: &str) -> Option<usize> {
    let name = name.trim().to_lowercase();
    let is_similar =
        |column: &TableColumn| [&column.name, &column.variable].iter().any(|own| own.trim().to_lowercase() == name);
    let mut similar =
        schema.columns.iter().enumerate().filter(|(_, column)| is_similar(column)).map(|(index, _)| index);
    let first = similar.next()?;
    similar.next().is_none().then_some(first)
}

/// Applies `--types`: `NAME=TYPE,...`, where NAME is a column's variable or its header, which may be in backticks.
pub fn apply_types(schema: &mut TableSchema, types: &str) -> Result<(), TableError> {
    let mut given = HashSet::new();
    for part in type_entries(types) {
        let (name, ty) = part.rsplit_once('=').ok_or_else(|| TableError::BadTypes { part: part.to_string() })?;
        let (name, ty) = (name.trim(), ty.trim());
        let header = unquoted(name);
        let exact = schema.columns.iter().position(|column| header.as_ref() == Some(&column.name));
        let index = exact
            .or_else(|| column_of(schema, name))
            .or_else(|| schema.columns.iter().position(|column| column.name.trim() == name))
            .or_else(|| similar_column(schema, header.as_deref().unwrap_or(name)))
            .ok_or_else(|| unknown_column(schema, name))?;
        if !given.insert(index) {
            return Err(TableError::TypeGivenTwice { column: name.to_string() });
        }
        schema.columns[index].needs_offset = false;
        schema.columns[index].is_declared = !schema.format.is_columnar();
        schema.columns[index].ty = ColumnType::named(ty)
            .ok_or_else(|| TableError::UnknownType { column: name.to_string(), ty: ty.to_string() })?;
    }
    check_columnar(schema)
}

impl Inferred {
    /// Sets types as [`apply_types`] does. If a JSON-lines table has unsampled rows, an unknown name adds a column,
    /// which those rows may have.
    ///
    /// # Errors
    /// A type or a column does not exist.
    pub fn apply_types(&mut self, types: &str) -> Result<(), TableError> {
        if self.schema.format == TableFormat::Ndjson && !self.is_whole {
            for (name, _) in type_entries(types).into_iter().filter_map(|part| part.rsplit_once('=')) {
                let name = name.trim();
                let is_known =
                    self.schema.columns.iter().any(|column| column.variable == name || column.name.trim() == name);
                if !is_known && is_identifier(name) && unquoted(name).is_none() {
                    self.schema.columns.push(TableColumn::new(name, name, ColumnType::String));
                }
            }
        }
        apply_types(&mut self.schema, types)
    }
}

fn unknown_column(schema: &TableSchema, name: &str) -> TableError {
    let folded = name.to_lowercase();
    let nearest = schema
        .columns
        .iter()
        .map(|column| (strsim::jaro_winkler(&folded, &column.variable.to_lowercase()), &column.variable))
        .filter(|(alike, _)| *alike >= ALIKE_MIN)
        .max_by(|a, b| a.0.total_cmp(&b.0))
        .map(|(_, variable)| format!("; did you mean {variable:?}?"))
        .unwrap_or_default();
    let mut columns = names_of(&schema.columns).take(LISTED_MAX).collect::<Vec<_>>().join(", ");
    if schema.columns.len() > LISTED_MAX {
        columns.push_str(&format!(" and {} more", schema.columns.len() - LISTED_MAX));
    }
    TableError::UnknownColumn { column: name.to_string(), nearest, columns }
}

fn names_of(columns: &[TableColumn]) -> impl Iterator<Item = &str> {
    columns.iter().map(|column| column.variable.as_str())
}

/// Like [`check_name`], but also fails if the table already has a column of this name.
pub fn check_output_name(schema: &TableSchema, name: &str) -> Result<(), TableError> {
    check_name(name)?;
    if schema.columns.iter().any(|column| column.name == name || column.variable == name) {
        return Err(TableError::OutputNameTaken { name: name.to_string() });
    }
    Ok(())
}

/// Fails if `name` can't name a computed column: it is empty, too long, or has a control character.
pub fn check_name(name: &str) -> Result<(), TableError> {
    let refuse = |reason| Err(TableError::OutputName { name: name.to_string(), reason });
    if name.is_empty() {
        return refuse("it is empty");
    }
    if name.len() > super::VARIABLE_BYTES_MAX {
        return refuse("it is longer than 256 bytes");
    }
    if name.chars().any(char::is_control) {
        return refuse("it has a control character");
    }
    Ok(())
}

/// Validates an untrusted schema: it must be within the limits, and every variable must be a unique identifier.
pub fn check_schema(schema: &TableSchema) -> Result<(), TableError> {
    if schema.format == TableFormat::Csv {
        check_delimiter(schema.delimiter)?;
        if schema.columns.is_empty() {
            return Err(TableError::NoHeader);
        }
    }
    if schema.columns.len() > COLUMNS_MAX {
        return Err(TableError::TooManyColumns { max: COLUMNS_MAX });
    }
    // A variable is at most its header plus a numeric suffix, or a generated name.
    let (header, variables) = schema
        .columns
        .iter()
        .fold((0, 0), |(names, variables), column| (names + column.name.len(), variables + column.variable.len()));
    if header > HEADER_BYTES_MAX || variables > HEADER_BYTES_MAX + COLUMNS_MAX * 16 {
        return Err(TableError::HeaderTooLong { max: HEADER_BYTES_MAX });
    }
    let (mut seen, mut keys) = (HashSet::new(), HashSet::new());
    for TableColumn { name, variable, .. } in &schema.columns {
        if !is_identifier(variable) {
            return Err(TableError::BadSchema { reason: format!("{variable:?} is not an identifier") });
        }
        if !seen.insert(variable) {
            return Err(TableError::BadSchema { reason: format!("two columns have the variable {variable:?}") });
        }
        if schema.format == TableFormat::Ndjson && !keys.insert(name) {
            return Err(TableError::BadSchema { reason: format!("two columns are the key {name:?}") });
        }
    }
    check_columnar(schema)
}

#[cfg(test)]
mod tests {
    use super::{apply_types, check_output_name, check_schema};
    use quipu_spec::job::{ColumnType, TableColumn, TableFormat, TableSchema};

    fn schema(names: &[(&str, &str)]) -> TableSchema {
        let column = |(name, variable): &(&str, &str)| TableColumn::new(*name, *variable, ColumnType::String);
        TableSchema {
            format: TableFormat::Csv,
            delimiter: b',',
            columns: names.iter().map(column).collect(),
            arrow: None,
        }
    }

    #[test]
    fn type_override_may_name_a_column_by_variable_or_header() {
        let mut schema = schema(&[("qty", "qty"), ("unit price", "unit_price"), ("x", "x"), ("x", "x_2")]);
        apply_types(&mut schema, " qty=int, unit price = float,x_2=boolean,").unwrap();
        let types: Vec<_> = schema.columns.iter().map(|column| column.ty).collect();
        assert_eq!(types, [ColumnType::Int, ColumnType::Float, ColumnType::String, ColumnType::Boolean]);
    }

    #[test]
    fn error_for_an_invalid_type_override_names_the_cause() {
        let mut schema = schema(&[("quantity", "quantity"), ("price", "price")]);
        let mut message = |types: &str| apply_types(&mut schema, types).unwrap_err().to_string();
        assert_eq!(
            message("quantty=int"),
            "--types: the table has no column \"quantty\"; did you mean \"quantity\"?; it has quantity, price"
        );
        assert_eq!(message("zzz=int"), "--types: the table has no column \"zzz\"; it has quantity, price");
        assert_eq!(message("price"), "--types: \"price\" is not NAME=TYPE");
        assert!(message("price=money").contains("\"money\" of column \"price\" is not a type"));
        assert!(message("price=int,price=float").contains("given twice"));
    }

    #[test]
    fn unknown_column_error_truncates_a_long_list_of_columns() {
        let names: Vec<_> = (0..50).map(|n| format!("c{n}")).collect();
        let pairs: Vec<_> = names.iter().map(|name| (name.as_str(), name.as_str())).collect();
        let message = apply_types(&mut schema(&pairs), "zz=int").unwrap_err().to_string();
        assert!(message.ends_with("c19 and 30 more"), "{message}");
    }

    #[test]
    fn output_name_that_collides_with_an_input_column_is_refused() {
        let schema = schema(&[("unit price", "unit_price")]);
        assert!(check_output_name(&schema, "result").is_ok());
        assert!(check_output_name(&schema, "my result").is_ok());
        for name in ["unit price", "unit_price", "", "a\nb"] {
            assert!(check_output_name(&schema, name).is_err(), "{name:?}");
        }
    }

    #[test]
    fn invalid_schemas_are_refused() {
        assert!(check_schema(&schema(&[("a", "a"), ("a", "a_2")])).is_ok());
        assert!(check_schema(&schema(&[("a", "a"), ("b", "a")])).is_err());
        assert!(check_schema(&schema(&[("a", "a b")])).is_err());
        assert!(check_schema(&schema(&[])).is_err());
        assert!(check_schema(&TableSchema { delimiter: b'\n', ..schema(&[("a", "a")]) }).is_err());
        let ndjson = |names: &[(&str, &str)]| TableSchema { format: TableFormat::Ndjson, ..schema(names) };
        assert!(check_schema(&ndjson(&[])).is_ok());
        assert!(check_schema(&ndjson(&[("a", "a"), ("a", "a_2")])).is_err());
        let long = "n".repeat(super::HEADER_BYTES_MAX + 1);
        assert!(check_schema(&schema(&[(&long, "a")])).is_err());
    }
}
