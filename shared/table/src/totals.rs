//! Recognises a row of totals in a CSV table.

use super::cell::trim;
use super::{BOM, CsvCursor, Field, TableWarning, shorten, spelling};
use quipu_spec::job::{TableColumn, TableFormat, TableSchema};

/// The labels of a row of totals, in lowercase.
const LABELS: [&str; 16] = [
    "total",
    "totals",
    "grand total",
    "subtotal",
    "sub-total",
    "sum",
    "summe",
    "gesamt",
    "gesamtsumme",
    "gesamtergebnis",
    "insgesamt",
    "totaal",
    "totale",
    "somme",
    "合计",
    "合計",
];
/// Maximum number of columns, counted from the left, that are checked for a total of the rows above.
const SUMMED_COLUMNS_MAX: usize = 32;
/// Minimum number of rows that must precede a row without a label for it to count as a total. In a short column such as
/// 1, 2, 3, the last value equals the sum only by chance.
const UNLABELLED_ROWS_MIN: u64 = 2;
const RELATIVE_TOLERANCE: f64 = 1e-9;

/// Returns a warning if a row seems to hold the totals of other rows.
///
/// `head` is the start of the file. `tail` is the end of the file, or `None` if `head` is the whole file. There is no
/// warning if `is_named` is true for the row's label (such as `Total`), because the job then handles that row itself.
pub fn totals_warning(
    schema: &TableSchema,
    head: &[u8],
    tail: Option<&[u8]>,
    is_named: &dyn Fn(&str) -> bool,
) -> Option<TableWarning> {
    totals_warning_unless(schema, head, tail, &|_, label| label.split([' ', '-', ':']).any(is_named))
}

/// Like [`totals_warning`], but `is_handled` gets the label's column and the whole label.
pub fn totals_warning_unless(
    schema: &TableSchema,
    head: &[u8],
    tail: Option<&[u8]>,
    is_handled: &dyn Fn(&TableColumn, &str) -> bool,
) -> Option<TableWarning> {
    if schema.format != TableFormat::Csv {
        return None;
    }
    let head = head.strip_prefix(BOM).unwrap_or(head);
    let columns = &schema.columns[..schema.columns.len().min(SUMMED_COLUMNS_MAX)];
    let (mut cursor, mut fields) = (CsvCursor::new(head, schema.delimiter), Vec::new());
    cursor.next_record(&mut fields, 0);
    let mut table = Sums { schema, sums: vec![0.0; columns.len()], rows: 0, labelled: 0, first_cells: 0 };
    let (mut last, mut within) = (None, None);
    while cursor.next_record(&mut fields, columns.len()).is_some() {
        within = within.or(last.take().filter(|row: &Candidate| row.label.is_some() && row.is_sum));
        last = table.add(&fields, head);
    }
    if let Some(tail) = tail {
        // Skip the first line of the tail, which may be truncated.
        let tail = &tail[memchr::memchr2(b'\n', b'\r', tail).unwrap_or(tail.len())..];
        let (mut cursor, mut final_fields) = (CsvCursor::new(tail, schema.delimiter), Vec::new());
        while cursor.next_record(&mut fields, columns.len()).is_some() {
            final_fields.clone_from(&fields);
        }
        last = table.add(&final_fields, tail).filter(|row| row.label.is_some());
    }
    // If several rows have a label such as `Total`, the label is an ordinary category. The last row then counts as a
    // total only if it matches the sum of the rows above.
    let last = last.filter(|row| row.is_sum || table.labelled == 1);
    let (subject, row) = within.map(|row| ("a row", row)).or(last.map(|row| ("the last row", row)))?;
    let remedy = match &row.label {
        Some((column, label)) if is_handled(&columns[*column], label) => return None,
        Some((column, label)) if subject == "a row" => {
            format!("--where '{} != {}' leaves it out", columns[*column].variable, shorten(label.as_bytes()))
        }
        _ => "--skip-footer 1 leaves it out".to_owned(),
    };
    let label = row.label.map(|(_, label)| format!(" ({})", shorten(label.as_bytes()))).unwrap_or_default();
    let text = format!("{subject}{label} looks like a total of other rows, and is counted with them; {remedy}");
    Some(TableWarning { column: None, text })
}

/// A row that may be a total: it has numbers, and either a label such as `Total` or values that equal the sums of the
/// rows above.
struct Candidate {
    /// The column index and the text of the row's label, such as `Total`.
    label: Option<(usize, String)>,
    is_sum: bool,
}

/// Running sums and counts over the rows so far.
struct Sums<'s> {
    schema: &'s TableSchema,
    sums: Vec<f64>,
    rows: u64,
    /// The number of rows with a label such as `Total`.
    labelled: u64,
    /// The number of rows whose first cell is not empty.
    first_cells: u64,
}

impl Sums<'_> {
    fn add(&mut self, fields: &[Field], bytes: &[u8]) -> Option<Candidate> {
        let (mut label, mut has_other_text, mut numbers, mut equal) = (None, false, 0, 0);
        for (index, ((field, column), sum)) in fields.iter().zip(&self.schema.columns).zip(&mut self.sums).enumerate() {
            let text = field.text(bytes);
            if let Some(value) = spelling::float(column.spelling, &text).filter(|value| value.is_finite()) {
                numbers += 1;
                equal += u32::from(value != 0.0 && (value - *sum).abs() <= value.abs() * RELATIVE_TOLERANCE);
                *sum += value;
            } else if !has_other_text && label.is_none() && is_label(trim(&text)) {
                label = Some((index, String::from_utf8_lossy(&text).into_owned()));
            } else {
                has_other_text |= !trim(&text).is_empty();
            }
        }
        let is_first_empty = fields.first().is_none_or(|field| trim(&field.text(bytes)).is_empty());
        let lacks_key = is_first_empty && self.first_cells == self.rows && self.rows >= UNLABELLED_ROWS_MIN;
        let is_unlabelled_sum = lacks_key && !has_other_text && equal == numbers;
        let is_total = numbers > 0 && self.rows > 0 && (label.is_some() || is_unlabelled_sum);
        self.rows += 1;
        self.first_cells += u64::from(!is_first_empty);
        self.labelled += u64::from(label.is_some());
        is_total.then_some(Candidate { label, is_sum: equal > 0 })
    }
}

fn is_label(cell: &[u8]) -> bool {
    let cell = cell.strip_suffix(b":").unwrap_or(cell);
    LABELS.iter().any(|label| cell.eq_ignore_ascii_case(label.as_bytes()))
}
