//! Finds where a job combines times or durations that are stored in different units. Formulas and lookups read both as
//! plain ints, so 5 seconds would be less than 1,000 milliseconds.

use arrow_schema::TimeUnit;
use quipu_calc::lookup::JoinColumns;
use quipu_calc::ordering::{bare_key, formula_of};
use quipu_calc::table::columnar::unit_columns;
use quipu_calc::table::{column_of, similar_column, words};
use quipu_spec::error::{Code, ErrorKind, ServiceError};
use quipu_spec::job::{JobKind, JobSpec, TableSchema};

/// The operators whose operands must have the same unit.
const OPERATORS: [&str; 10] = ["<", "<=", ">", ">=", "==", "!=", "=", "<>", "+", "-"];
/// The functions whose arguments must have the same unit.
const FUNCTIONS: [&str; 4] = ["coalesce", "max", "min", "sum"];
/// The operators by which a formula may convert a unit.
const SCALING: [char; 2] = ['*', '/'];

/// A column of times or durations, under the name that the job gives it.
type Counted<'a> = (&'a str, TimeUnit);

/// Returns a warning for each formula that compares, adds or subtracts two such columns without converting one.
///
/// # Errors
/// A lookup compares keys in different units.
pub(crate) fn unit_warnings(spec: &JobSpec) -> Result<Vec<String>, ServiceError> {
    let units = JobUnits::new(spec);
    if units.tables.is_empty() {
        return Ok(Vec::new());
    }
    for (name, lookup) in &spec.lookups {
        let refused = |problem: String| {
            ServiceError::new(Code::BadLookup, format!("lookup {name}: {problem}")).with_kind(ErrorKind::Usage)
        };
        let stored = |column| Some((column, units.in_table(Some(name), column)?));
        for key in lookup.join.compared() {
            if let Some((column, given)) = stored(&*key.column).zip(units.counted(&key.on))
                && column.1 != given.1
            {
                let converted = conversion(given, column.1);
                return Err(refused(format!("its column {}; use {converted} as the key", contrast(column, given))));
            }
        }
        let from = lookup.join.as_of.as_ref().and_then(|key| stored(&*key.column));
        if let Some((from, to)) = from.zip(lookup.join.to.as_deref().and_then(stored))
            && from.1 != to.1
        {
            return Err(refused(format!("its column {}; store both in one unit", contrast(from, to))));
        }
    }
    Ok(spec.formulas().filter_map(|text| units.formula_warning(text)).collect())
}

/// The tables of a job that have times or durations.
struct JobUnits<'a> {
    spec: &'a JobSpec,
    tables: Vec<TableUnits<'a>>,
}

struct TableUnits<'a> {
    /// The lookup's name, or `None` for the job's own table.
    lookup: Option<&'a str>,
    schema: &'a TableSchema,
    units: Vec<(usize, TimeUnit)>,
}

impl<'a> JobUnits<'a> {
    fn new(spec: &'a JobSpec) -> Self {
        let own = if let JobKind::Map { schema, .. } = &spec.kind { Some((None, schema)) } else { None };
        let lookups = spec.lookups.iter().map(|(name, lookup)| (Some(name.as_str()), &lookup.table.schema));
        let table = |(lookup, schema)| TableUnits { lookup, schema, units: unit_columns(schema) };
        Self { spec, tables: own.into_iter().chain(lookups).map(table).filter(|own| !own.units.is_empty()).collect() }
    }

    fn in_table(&self, lookup: Option<&str>, column: &str) -> Option<TimeUnit> {
        let TableUnits { schema, units, .. } = self.tables.iter().find(|table| table.lookup == lookup)?;
        let name = bare_key(column.trim());
        let index = column_of(schema, &name).or_else(|| similar_column(schema, &name))?;
        units.iter().find(|(own, _)| *own == index).map(|(_, unit)| *unit)
    }

    /// Returns the unit of what `name` is in formulas, if that is a stored column of times or durations.
    fn counted<'n>(&self, name: &'n str) -> Option<Counted<'n>> {
        let bare = bare_key(name.trim());
        if self.spec.set.contains_key(&bare) || self.spec.lets.contains_key(&bare) {
            return None;
        }
        let in_lookup = || name.split_once('.').and_then(|(lookup, column)| self.in_table(Some(lookup), column));
        Some((name, self.in_table(None, name).or_else(in_lookup).or_else(|| self.only_value(name))?))
    }

    /// Returns the unit of the lookup `name`, which formulas can read without a column if it has only one beside its keys.
    fn only_value(&self, name: &str) -> Option<TimeUnit> {
        let lookup = self.spec.lookups.get(name)?;
        let [index] = JoinColumns::new(&lookup.table.schema, &lookup.join).ok()?.values[..] else { return None };
        self.in_table(Some(name), &lookup.table.schema.columns[index].variable)
    }

    fn formula_warning(&self, text: &str) -> Option<String> {
        let start = |word: &str| word.as_ptr().addr() - text.as_ptr().addr();
        let mut columns = Vec::from_iter(words(text).filter_map(|word| self.counted(word)));
        columns.sort_by_key(|(word, _)| start(word));
        columns.array_windows().filter(|[one, other]| one.1 != other.1).find_map(|[one, other]| {
            let is_padding = |c: char| c == '`' || c.is_whitespace();
            let before = text[..start(one.0)].trim_end_matches(is_padding);
            let between = text.get(start(one.0) + one.0.len()..start(other.0))?.trim_matches(is_padding);
            let after = text[start(other.0) + other.0.len()..].trim_start_matches(is_padding);
            let callee = before.strip_suffix('(').and_then(|call| words(call).last());
            let is_combined = OPERATORS.contains(&between)
                || (between == "," && callee.is_some_and(|name| FUNCTIONS.contains(&&*name.to_lowercase())));
            (is_combined && !before.ends_with(SCALING) && !after.starts_with(SCALING)).then(|| {
                let converted = if one.1 < other.1 { conversion(*one, other.1) } else { conversion(*other, one.1) };
                format!("{}, and formulas read both as ints; write {converted}", contrast(*one, *other))
            })
        })
    }
}

/// Returns the name of a unit, and its length in nanoseconds.
fn describe(unit: TimeUnit) -> (&'static str, u64) {
    match unit {
        TimeUnit::Second => ("seconds", 1_000_000_000),
        TimeUnit::Millisecond => ("milliseconds", 1_000_000),
        TimeUnit::Microsecond => ("microseconds", 1_000),
        TimeUnit::Nanosecond => ("nanoseconds", 1),
    }
}

fn contrast((one, own): Counted<'_>, (other, theirs): Counted<'_>) -> String {
    format!("{one:.80} counts {}, but {other:.80} counts {}", describe(own).0, describe(theirs).0)
}

/// Returns the formula that converts a column to the unit `wanted`, for a message.
fn conversion((name, unit): Counted<'_>, wanted: TimeUnit) -> String {
    let (name, (_, own), (_, wanted)) = (formula_of(&bare_key(name.trim())), describe(unit), describe(wanted));
    if own > wanted { format!("{name:.80} * {}", own / wanted) } else { format!("{name:.80} / {}.0", wanted / own) }
}
