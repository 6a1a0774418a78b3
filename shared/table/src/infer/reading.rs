//! Chooses the type and the number or date format of each column from the statistics of its sampled cells, and warns
//! where the choice is uncertain.

use super::Inferred;
use super::evidence::{DateTally, Evidence, First, NumberTally};
use super::rules::{ColumnRole, InferRules};
use crate::cell::{MomentKind, is_null_word, null_hint, parse_float};
use crate::names::given_type;
use quipu_spec::job::{ColumnType, DateOrder, NumberFormat, TableColumn, TableFormat};

/// Minimum number of digits for a code with a leading `+` or `0` to count as a telephone number.
const TELEPHONE_DIGITS_MIN: usize = 7;

/// The result of inference for one column: its type and format, with its notes and warnings.
#[derive(Clone, Debug)]
pub(super) struct ColumnReading {
    pub(super) column: TableColumn,
    /// The kind of the column's values, if they are dates or timestamps.
    pub(super) moments: Option<MomentKind>,
    /// Whether the column is a string although its cells are numbers.
    pub(super) keeps_text: bool,
    pub(super) note: Option<String>,
    pub(super) warning: Option<String>,
    /// For a string column that looks like numbers or dates, a hint on how to parse it as numbers or dates.
    pub(super) hint: Option<String>,
    /// A warning that applies only if the job sorts by the column.
    pub(super) order_doubt: Option<String>,
    /// Whether the cells are numbers that the file stores as text.
    pub(super) is_stored_as_text: bool,
}

/// Infers the type and format of each column from its `evidence`, using the file format and rules of `table`. `names`
/// holds the header and the variable name of each column.
pub(super) fn read_columns(
    names: Vec<(String, String)>,
    evidence: &[Evidence],
    table: &Inferred,
) -> Vec<ColumnReading> {
    let rules = &*table.sample.rules;
    let delimiter = (table.schema.format == TableFormat::Csv).then_some(table.schema.delimiter);
    let speaks_for_others = |seen: &&Evidence| !seen.has_typed_floats && has_only_numbers(seen);
    let settled = Settled {
        rules,
        delimiter: if rules.is_sheet { None } else { delimiter },
        numbers: unanimous(evidence.iter().filter(speaks_for_others).filter_map(own_format)),
        order: unanimous(evidence.iter().filter_map(own_order)),
        has_rows: table.rows_seen > 0,
        is_one_column: evidence.len() == 1,
        has_decimal_commas: delimiter == Some(b';')
            || evidence.iter().any(|seen| has_only_numbers(seen) && seen.proves_decimal_comma),
    };
    names.into_iter().zip(evidence).map(|((name, variable), seen)| settled.read(name, variable, seen)).collect()
}

fn unanimous<T: PartialEq>(mut votes: impl Iterator<Item = T>) -> Option<T> {
    let first = votes.next()?;
    votes.all(|vote| vote == first).then_some(first)
}

/// Returns whether a column is numeric enough to determine the number format of other columns: at least 80% of its
/// cells are numbers, or its first non-numeric cell is a placeholder such as `NA`.
fn has_only_numbers(seen: &Evidence) -> bool {
    [&seen.point, &seen.other].iter().any(|tally| {
        5 * tally.numbers() >= 4 * seen.filled() || tally.first_text.get().is_some_and(|text| is_null_word(&text.cell))
    })
}

/// Returns the number format that a column's own cells determine unambiguously.
fn own_format(seen: &Evidence) -> Option<NumberFormat> {
    let (tally, format) = match (seen.point.exclusive.is_some(), seen.other.exclusive.is_some()) {
        (true, false) => (&seen.point, NumberFormat::POINT),
        (false, true) => (&seen.other, seen.recorded.and_then(|own| own.numbers).unwrap_or(NumberFormat::COMMA)),
        _ => return None,
    };
    // An IP address such as 192.168.100.200 looks like a number with thousands separators, but must not determine the
    // number format.
    let points = tally.exclusive.get()?.cell.iter().filter(|byte| **byte == b'.').count();
    let may_be_addresses = points == 3 && tally.floats == 0 && !seen.ambiguous.is_some() && seen.plain.ints == 0;
    (seen.mostly(tally.numbers(), &tally.first_text) && !may_be_addresses).then_some(format)
}

/// Returns the order of day and month that a column's own cells determine unambiguously.
fn own_order(seen: &Evidence) -> Option<DateOrder> {
    match seen.dates.each_ref().map(|tally| tally.count == seen.filled()) {
        [true, false] => Some(DateOrder::Dmy),
        [false, true] => Some(DateOrder::Mdy),
        _ => None,
    }
}

/// The table-wide settings that are used to infer the type and format of each column.
struct Settled<'r> {
    rules: &'r InferRules,
    /// The delimiter of a CSV file.
    delimiter: Option<u8>,
    /// The number format shared by all columns whose format is unambiguous.
    numbers: Option<NumberFormat>,
    /// The date order shared by all columns whose order is unambiguous.
    order: Option<DateOrder>,
    has_rows: bool,
    is_one_column: bool,
    /// Whether the delimiter or a cell shows that a comma between digits is not a list separator.
    has_decimal_commas: bool,
}

impl Settled<'_> {
    fn read(&self, name: String, variable: String, seen: &Evidence) -> ColumnReading {
        let given = given_type(&self.rules.types, &name);
        let column = TableColumn::new(name, variable, ColumnType::String);
        let mut reading = ColumnReading {
            column,
            moments: None,
            keeps_text: false,
            note: None,
            warning: None,
            hint: None,
            order_doubt: None,
            is_stored_as_text: false,
        };
        let (format, tally) = self.number_format(seen, given);
        reading.column.ty = seen.type_under(tally);
        let has_misfits = seen.in_either == seen.filled() && tally.numbers() < seen.filled();
        if seen.given_numbers(self.rules).is_some() && has_misfits {
            // Keep the column numeric, so that a row fails if its number is not in the format that the user specified.
            reading.column.ty = ColumnType::Float;
        }
        reading.column.spelling.numbers = format;
        reading.column.spelling.trim = seen.trims;
        let is_moment = matches!(given, Some(ColumnType::Date | ColumnType::Timestamp));
        let dates = self.read_dates(seen, is_moment, &mut reading);
        if given.is_none() {
            match reading.column.ty {
                ColumnType::String => self.explain_string(seen, tally, dates, &mut reading),
                ColumnType::Date | ColumnType::Timestamp => self.explain_dates(seen, &mut reading),
                _ => self.explain_numbers(seen, tally, &mut reading),
            }
        }
        if matches!(given.unwrap_or(reading.column.ty), ColumnType::Float | ColumnType::Decimal(_)) {
            reading.order_doubt = self.doubtful_point(seen, &reading.column).or(reading.order_doubt);
            reading.warning = reading.order_doubt.clone().or(reading.warning);
        }
        reading
    }

    /// Returns the number format of a column (`None` for plain numbers), and the counts of its cells when parsed in
    /// that format.
    fn number_format<'e>(
        &self,
        seen: &'e Evidence,
        given: Option<ColumnType>,
    ) -> (Option<NumberFormat>, &'e NumberTally) {
        let plain = (None, &seen.plain);
        if self.delimiter.is_none() && !self.rules.is_sheet {
            return plain;
        }
        if let Some(format) = seen.given_numbers(self.rules) {
            let has_own_points =
                seen.point.exclusive.is_some() && !seen.other.exclusive.is_some() && !seen.ambiguous.is_some();
            return if has_own_points && given.is_none() { plain } else { (Some(format), &seen.other) };
        }
        let is_open = !seen.point.exclusive.is_some() && !seen.other.exclusive.is_some();
        // In a comma-delimited file, a cell such as "1,2" may be a list. So a decimal comma in one column must not
        // cause another column's 1.234 to be read as 1234.
        let spreads = |format: &NumberFormat| {
            *format == NumberFormat::POINT || self.delimiter != Some(b',') || seen.plain.first_text.is_some()
        };
        // In a spreadsheet, only text cells depend on a number format.
        let takes_others = is_open && (!self.rules.is_sheet || seen.ambiguous.is_some());
        let shared_format = if takes_others { self.numbers.filter(spreads) } else { None };
        match own_format(seen).or(shared_format) {
            _ if seen.spaced > 0 && seen.spaced == seen.filled() => plain,
            Some(NumberFormat::COMMA) if seen.recorded.is_some() => plain,
            Some(NumberFormat::COMMA) => (Some(NumberFormat::COMMA), &seen.other),
            None if seen.ambiguous.is_some() || !is_open => plain,
            _ if seen.point.numbers() > seen.plain.numbers() => (Some(NumberFormat::POINT), &seen.point),
            _ => plain,
        }
    }

    /// Sets the column's date format in `reading`, and also its type if all cells are dates or timestamps. Returns the
    /// counts for the order of day and month under which the most cells parse.
    fn read_dates<'e>(&self, seen: &'e Evidence, is_given: bool, reading: &mut ColumnReading) -> &'e DateTally {
        let [day_first, month_first] = &seen.dates;
        let own = match day_first.count.cmp(&month_first.count) {
            _ if !seen.needs_order => Some(if seen.has_short_years { DateOrder::Dmy } else { DateOrder::Ymd }),
            std::cmp::Ordering::Equal => self.order,
            std::cmp::Ordering::Greater => Some(DateOrder::Dmy),
            std::cmp::Ordering::Less => Some(DateOrder::Mdy),
        };
        let order = seen.given_order(self.rules).or(own);
        let tally = if month_first.count > day_first.count { month_first } else { day_first };
        let column = &mut reading.column;
        if order.is_some() && tally.count == seen.filled() {
            reading.moments = tally.kind;
            column.ty = tally.kind.map_or(column.ty, MomentKind::column_type);
            column.needs_offset = tally.kind == Some(MomentKind::Absolute);
        }
        let is_written = seen.written.is_some() && (is_given || reading.moments.is_some());
        if is_written || (seen.given_order(self.rules).is_some() && (is_given || reading.moments.is_some())) {
            column.spelling.dates = order;
            column.spelling.short_years = seen.has_short_years || seen.given_order(self.rules).is_some();
        }
        tally
    }

    fn explain_dates(&self, seen: &Evidence, reading: &mut ColumnReading) {
        let TableColumn { variable: name, spelling, .. } = &reading.column;
        let order = match spelling.dates {
            Some(DateOrder::Dmy) if seen.needs_order || seen.has_short_years => ", with the day first",
            Some(DateOrder::Mdy) if seen.needs_order => ", with the month first",
            _ => "",
        };
        let written = if seen.given_order(self.rules).is_none() { seen.written.get() } else { None };
        reading.note = written.map(|date| format!("column {name:?} has dates such as {}{order}", date.shown()));
        let mut doubts = Vec::new();
        if seen.has_short_years
            && let Some(note) = reading.note.take()
        {
            doubts.push(format!(
                "{note}, whose two-digit years are taken as 1969 to 2068; --date-order dmy, mdy or ymd sets their order"
            ));
        }
        reading.order_doubt = doubts.first().cloned();
        if reading.moments == Some(MomentKind::Local) {
            let remedy = if seen.written.is_some() {
                format!("timestamp_parse({name}, PATTERN, \"ZONE\")")
            } else {
                format!("timestamp({name}, \"ZONE\")")
            };
            doubts.push(format!(
                "column {name:?} has times without an offset, which are taken as UTC; --types {name}=string keeps them for {remedy}"
            ));
        }
        if reading.moments == Some(MomentKind::Absolute) && seen.has_offsets && self.rules.uses_utc_calendar {
            doubts.push(format!(
                "column {name:?} has times with an offset, but formulas take them in UTC; give the zone, as in \
                 month({name}, \"Europe/Berlin\")"
            ));
        }
        reading.warning = (!doubts.is_empty()).then(|| doubts.join("; "));
    }

    fn explain_numbers(&self, seen: &Evidence, tally: &NumberTally, reading: &mut ColumnReading) {
        let (column, name) = (&reading.column, &reading.column.variable);
        let is_text = seen.twins.is_some() || (self.rules.is_sheet && seen.quoted == seen.filled());
        reading.is_stored_as_text = is_text && seen.is_numeric();
        let is_compared = ColumnRole::Compared.applies(&self.rules.roles, column);
        if reading.is_stored_as_text && !self.needs_numbers(seen, column) {
            reading.note =
                Some(format!("column {name:?} has numbers that are stored as text, and keep their spelling"));
            reading.order_doubt = text_order_doubt(name, seen);
            let is_ordered = is_compared || ColumnRole::Bounded.applies(&self.rules.roles, column);
            reading.warning = if is_ordered { reading.order_doubt.clone() } else { None };
            (reading.column.ty, reading.keeps_text) = (ColumnType::String, true);
            return;
        }
        if let (Some(format), None) = (column.spelling.numbers, seen.given_numbers(self.rules)) {
            let what = if format == NumberFormat::COMMA { "a decimal comma" } else { "a decimal point" };
            let example = tally.exclusive.get().or(seen.ambiguous.get());
            reading.note =
                example.map(|cell| format!("column {name:?} has numbers such as {}, read with {what}", cell.shown()));
            let may_be_lists = format == NumberFormat::COMMA && !self.has_decimal_commas && tally.floats > 0;
            let is_meant = is_compared || self.rules.calculates(column).unwrap_or(true);
            if may_be_lists
                && !is_meant
                && let Some(note) = reading.note.take()
            {
                reading.warning = Some(format!(
                    "{note}, but they may be lists; --types {name}=string keeps their text, and {name}=float confirms the numbers"
                ));
            }
        }
        match (tally.inexact.get().map(|digits| digits.shown()), &seen.twins) {
            (Some(digits), _) if column.ty == ColumnType::Float => {
                reading.warning = Some(format!(
                    "column {name:?} is float, which rounds whole numbers such as {digits}; --types {name}=string keeps them"
                ));
                reading.order_doubt = reading.warning.clone();
            }
            (Some(digits), _) if tally.long_ints > 0 => {
                reading.note = Some(format!(
                    "column {name:?} is int, and {digits} is outside 64 bits: such rows fail; --types {name}=string keeps them, {name}=float rounds"
                ));
            }
            (_, Some(twins)) if seen.is_numeric() => reading.warning = Some(equal_texts_warning(name, twins)),
            _ => {}
        }
    }

    /// Returns whether a column of numbers that are stored as text must be parsed as numbers for this job. If the
    /// column has equal numbers with different texts, such as `1.1` and `1.10`, its cells are treated as codes, and are
    /// parsed only if the job calculates with them.
    fn needs_numbers(&self, seen: &Evidence, column: &TableColumn) -> bool {
        let has = |role: ColumnRole| role.applies(&self.rules.roles, column);
        // If the cells sort the same as text and as numbers, compare them as text, so that the minimum and maximum keep
        // their trailing zeros.
        let compares_text = seen.numerals.has_trailing_zero && seen.numerals.sort_as_text() && !seen.is_partial;
        let prefers_numbers = has(ColumnRole::Matched) || (has(ColumnRole::Compared) && !compares_text);
        match self.rules.calculates(column) {
            Some(calculates) => calculates || (prefers_numbers && seen.twins.is_none()),
            None => seen.twins.is_none(),
        }
    }

    /// Returns a warning if a column is read with a decimal point, but its points may be thousands separators.
    fn doubtful_point(&self, seen: &Evidence, column: &TableColumn) -> Option<String> {
        let is_open = column.spelling.numbers.is_none() && seen.is_numeric() && !seen.point.exclusive.is_some();
        let looks_grouped = seen.has_ambiguous_zero && (seen.plain.ints > 0 || self.is_one_column);
        let is_doubtful = match self.numbers {
            Some(format) => format == NumberFormat::COMMA,
            None => self.delimiter != Some(b',') || looks_grouped,
        };
        if !is_open || !is_doubtful || seen.recorded.is_some() {
            return None;
        }
        let example = seen.ambiguous.get()?;
        Some(format!(
            "column {:?} is read with a decimal point, but {}, whose point may separate thousands; --decimal , reads it so, and --decimal . confirms the point",
            column.variable,
            example.cited()
        ))
    }

    fn explain_string(&self, seen: &Evidence, tally: &NumberTally, dates: &DateTally, reading: &mut ColumnReading) {
        let (name, filled) = (&reading.column.variable, seen.filled());
        if let Some(twins) = &seen.twins
            && !seen.is_numeric()
        {
            let fix = if self.delimiter.is_some() || self.rules.is_sheet { "--trim" } else { "str::trim(..)" };
            reading.warning =
                Some(format!("column {name:?} has {twins}, which differ only in blanks; {fix} removes them"));
        }
        let is_bounded = ColumnRole::Bounded.applies(&self.rules.roles, &reading.column);
        let clock_doubt = seen.clock_times.order_doubt(name, filled, is_bounded);
        if is_bounded && reading.warning.is_none() {
            reading.warning.clone_from(&clock_doubt);
        }
        reading.order_doubt = text_order_doubt(name, seen).or(clock_doubt);
        let has_null_option = self.delimiter.is_some() || self.rules.is_sheet;
        if seen.nested > 0 {
            reading.note = Some(format!(
                "column {name:?} holds objects or arrays, which a formula can read only as {name}.KEY or {name}.0"
            ));
            reading.order_doubt = Some(format!(
                "column {name:?} holds objects or arrays, which are ordered as their JSON text, with [10] before [9]; \
                 order by a value in it, such as {name}.KEY or {name}.0"
            ));
        } else if filled == 0 {
            reading.note = self.has_rows.then(|| {
                format!("column {name:?} is empty so far, and a string or a float, as the formula takes it; --types {name}=int says otherwise")
            });
        } else if let Some((reason, is_likely_wrong)) = why_string(name, seen, tally, dates, has_null_option) {
            let text = format!("column {name:?} is taken as string: {reason}");
            reading.hint = Some(text.clone());
            if is_likely_wrong && seen.numerals.count < filled {
                reading.order_doubt = Some(text.clone());
            }
            let has_null_word =
                tally.first_text.get().into_iter().chain(dates.first_other.get()).any(|text| is_null_word(&text.cell));
            let is_picked = has_null_word && ColumnRole::Picked.applies(&self.rules.roles, &reading.column);
            // As text, one time may have two keys, and two days one key.
            let is_key = seen.moments == filled
                && dates.count < filled
                && ColumnRole::Key.applies(&self.rules.roles, &reading.column);
            if is_key || is_likely_wrong && (is_picked || self.rules.calculates(&reading.column).unwrap_or(true)) {
                reading.warning = Some(text);
            } else {
                reading.note = Some(text);
            }
        } else if tally.numbers() > 0 || seen.booleans > 0 {
            reading.note = Some(format!("column {name:?} mixes types and is taken as string"));
        }
        if reading.order_doubt.is_some() && ColumnRole::Compared.applies(&self.rules.roles, &reading.column) {
            reading.note.take_if(|note| reading.hint.as_ref() == Some(note));
            reading.warning = reading.warning.take().or_else(|| reading.order_doubt.clone());
        }
    }
}

/// Returns the warning for a numeric column in which two different texts have the same value. `texts` quotes both.
pub(super) fn equal_texts_warning(name: &str, texts: &str) -> String {
    format!(
        "column {name:?} is read as numbers, so its texts {texts} are equal; --types {name}=string keeps them apart"
    )
}

/// Returns a warning if a string column has only numbers, and sorting them as text may differ from sorting them by
/// value.
fn text_order_doubt(name: &str, seen: &Evidence) -> Option<String> {
    let (numerals, filled) = (&seen.numerals, seen.filled());
    let are_telephones =
        seen.codes == filled && numerals.widths.is_some_and(|(least, _)| least >= TELEPHONE_DIGITS_MIN);
    (numerals.count == filled && !numerals.sort_as_text() && !are_telephones).then(|| {
        format!(
            "column {name:?} has numbers, but is ordered as text, with 10 before 9; --types {name}=float orders it by value, and {name}=string confirms the text"
        )
    })
}

/// Returns a message that explains why a column with numbers or dates was inferred as string, and how to change that.
/// Also returns whether the string type is probably unintended.
fn why_string(
    name: &str,
    seen: &Evidence,
    tally: &NumberTally,
    dates: &DateTally,
    has_null_option: bool,
) -> Option<(String, bool)> {
    let (numbers, filled) = (tally.numbers(), seen.filled());
    let misfit = |cell: &First, ty: &str| {
        let cell = cell.get()?;
        let remedy = Some(null_hint(&cell.cell)).filter(|hint| has_null_option && !hint.is_empty());
        let remedy = remedy.unwrap_or_else(|| format!("; --types {name}={ty} --on-error null reads the others"));
        Some(cell.cited() + &remedy)
    };
    if tally.long_ints == filled {
        let digits = tally.inexact.get()?.shown();
        return Some((
            format!("its whole numbers, such as {digits}, are outside 64 bits; --types {name}=float rounds them"),
            false,
        ));
    }
    if dates.count == filled {
        let cell = seen.written.get()?.cited();
        return Some((
            format!(
                "{cell}, and no date shows whether the day or the month comes first; give --date-order dmy or mdy, or use date_parse({name}, \"%d/%m/%Y\")"
            ),
            true,
        ));
    }
    if let [Some(month_first), Some(day_first)] = seen.dates.each_ref().map(|tally| tally.first_other.get())
        && seen.moments == filled
        && day_first.cell != month_first.cell
    {
        let (day_first, month_first) = (day_first.cited(), month_first.cited());
        return Some((
            format!(
                "its dates have different formats: {day_first}, and {month_first}; correct them, or confirm the text with --types {name}=string"
            ),
            true,
        ));
    }
    if seen.in_either > numbers && 2 * seen.in_either >= filled && seen.spaced < filled {
        if let Some((point, other)) = seen.point.exclusive.get().zip(seen.other.exclusive.get()) {
            let (point, other) = (point.cited(), other.cited());
            return Some((
                format!(
                    "its numbers have different separators: {point}, and {other}; correct them, or choose with --decimal and --types {name}=float"
                ),
                true,
            ));
        }
        if let Some(cell) = seen.ambiguous.get().filter(|cell| cell.cell.contains(&b',')) {
            let cell = cell.cited();
            return Some((
                format!("{cell}, whose comma may separate decimals or thousands; give --decimal , or --thousands ,"),
                true,
            ));
        }
    }
    if seen.convertible > 0 && 2 * (seen.convertible + numbers) >= filled && seen.convertible > numbers {
        let cell = tally.first_text.get()?;
        let is_digits = parse_float(&cell.cell).is_some();
        let remedy =
            if is_digits { format!("--types {name}=float or number({name})") } else { format!("number({name})") };
        return Some((format!("{}; {remedy} reads it as a number", cell.cited()), seen.codes == 0));
    }
    if numbers > 0 && numbers >= dates.count {
        let cell = if seen.codes > 0 { tally.first_text.get()?.cited() } else { misfit(&tally.first_text, "float")? };
        let is_likely_wrong = seen.codes == 0 && seen.mostly(numbers, &tally.first_text);
        return Some((format!("{numbers} of {filled} cells are numbers, but {cell}"), is_likely_wrong));
    }
    let cell = misfit(&dates.first_other, dates.kind?.column_type().name())?;
    Some((
        format!("{} of {filled} cells are dates, but {cell}", dates.count),
        seen.mostly(dates.count, &dates.first_other),
    ))
}
