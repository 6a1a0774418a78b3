//! The parts of a stored timestamp that formulas do not see: its time zone and its nanoseconds.

use super::ColumnarFile;
use super::nested::nested_field;
use super::schema::arrow_schema;
use arrow_array::cast::AsArray;
use arrow_array::types::TimestampNanosecondType;
use arrow_schema::{DataType, TimeUnit};
use quipu_pages::Source;
use quipu_spec::block::Block;
use quipu_spec::job::{TableFormat, TableSchema};
use quipu_table_base::TableError;
use quipu_table_base::names::words;
use std::collections::BTreeSet;

const UTC_NAMES: [&str; 8] = ["", "UTC", "Etc/UTC", "Z", "GMT", "Etc/GMT", "+00:00", "-00:00"];

/// A timestamp column of a columnar table, or a timestamp field inside a struct or list column.
#[derive(Debug)]
pub struct StoredTime {
    /// The index of the column that holds the timestamp.
    pub column: usize,
    /// The timestamp's name in formulas.
    pub variable: String,
    /// The time zone, unless it is UTC or missing.
    pub zone: Option<String>,
    /// Whether the timestamp is stored in nanoseconds, which is finer than the microseconds that formulas use.
    pub has_nanoseconds: bool,
}

impl StoredTime {
    /// Returns the timestamp columns of a table, and the nested timestamps that `words` name.
    ///
    /// # Errors
    /// If the schema is not valid.
    pub fn all(schema: &TableSchema, words: &BTreeSet<String>) -> Result<Vec<Self>, TableError> {
        let Some(types) = arrow_schema(schema)? else { return Ok(Vec::new()) };
        let mut found = Vec::new();
        for (column, (own, field)) in schema.columns.iter().zip(types.fields()).enumerate() {
            let within = |word| Some((word, nested_field(field, str::strip_prefix(word, &*own.variable)?)?));
            let nested = words.iter().map(String::as_str).filter_map(within);
            for (variable, field) in nested.chain([(&*own.variable, &**field)]) {
                let DataType::Timestamp(unit, zone) = field.data_type() else { continue };
                let zone = zone.as_deref().filter(|zone| !UTC_NAMES.contains(zone)).map(str::to_owned);
                let has_nanoseconds = *unit == TimeUnit::Nanosecond;
                found.push(Self { column, variable: variable.to_owned(), zone, has_nanoseconds });
            }
        }
        Ok(found)
    }

    /// Returns a warning that formulas treat this timestamp as UTC although it has another time zone. Returns `None` if
    /// the formulas mention that zone; `named` holds the words that occur in them.
    pub fn zone_warning(&self, named: &BTreeSet<String>) -> Option<String> {
        let (variable, zone) = (&self.variable, self.zone.as_deref()?);
        let cause = format!("column {variable:?} has the time zone {zone}, but formulas take it in UTC");
        let known = iana_name(zone);
        let is_named =
            named.contains(zone) || known.as_ref().is_some_and(|own| words(own).all(|word| named.contains(word)));
        let name = known.as_deref().unwrap_or(zone);
        (!is_named).then(|| format!("{cause}; give the zone, as in month({variable}, {name:?})"))
    }
}

/// Returns the IANA name of a time zone. A fixed UTC offset has an IANA name only if
/// it is a whole number of hours.
fn iana_name(zone: &str) -> Option<String> {
    let Some(offset) = zone.strip_prefix(['+', '-']) else { return Some(zone.to_owned()) };
    let hours: u8 = offset.strip_suffix(":00")?.parse().ok()?;
    // `Etc/GMT` names follow POSIX, whose sign is reversed.
    Some(format!("Etc/GMT{}{hours}", if zone.starts_with('+') { '-' } else { '+' }))
}

/// Returns whether the file's column `name` is known to have no digits below a microsecond. Reads at most `rows_left`
/// rows, and deducts them from `rows_left`.
///
/// # Errors
/// If the file cannot be read.
pub fn has_whole_microseconds(
    format: TableFormat,
    source: Source,
    name: &str,
    rows_left: &mut u64,
) -> Result<bool, TableError> {
    let file = ColumnarFile::open(format, source)?;
    let fields = file.types().fields();
    let is_fine = |column: &usize| matches!(fields[*column].data_type(), DataType::Timestamp(TimeUnit::Nanosecond, _));
    let Some(column) = file.column_named(name).filter(is_fine) else { return Ok(true) };
    let Some(left) = rows_left.checked_sub(file.rows()) else { return Ok(false) };
    *rows_left = left;
    let mut reader = file.read_column(column, file.rows())?;
    while let Some(batch) = reader.next_block(&mut Block::default())? {
        let times = batch.column(0).as_primitive_opt::<TimestampNanosecondType>();
        if times.is_none_or(|times| times.iter().flatten().any(|time| time % 1_000 != 0)) {
            return Ok(false);
        }
    }
    Ok(true)
}
