//! Renders result rows as an HTML table. The text of a result has no types, so each column's type is inferred from its
//! displayed cells.

use super::estimates::Estimates;
use maud::{Markup, html};
use serde_json::Value;

/// Renders the first rows of CSV with a header.
pub(super) fn csv_table(text: &str, rows_max: usize, estimates: &Estimates) -> Markup {
    let mut records =
        csv::ReaderBuilder::new().has_headers(false).from_reader(text.as_bytes()).into_records().flatten();
    let names = records.next().unwrap_or_default();
    let typed = |cell: &str| {
        let kind = match cell {
            "" => None,
            "true" | "false" => Some("boolean"),
            _ if cell.parse::<i64>().is_ok() => Some("int"),
            _ if cell.parse::<f64>().is_ok() => Some("float"),
            _ => Some("text"),
        };
        (cell.to_owned(), kind)
    };
    let rows: Vec<Vec<TypedCell>> = records.take(rows_max).map(|record| record.iter().map(typed).collect()).collect();
    table(&names.iter().collect::<Vec<_>>(), &rows, estimates)
}

/// A cell's text, and its type unless it is null.
pub(super) type TypedCell = (String, Option<&'static str>);

pub(super) fn type_of(value: &Value) -> Option<&'static str> {
    match value {
        Value::Null => None,
        Value::Bool(_) => Some("boolean"),
        Value::Number(number) => Some(if number.is_f64() { "float" } else { "int" }),
        Value::Array(_) => Some("tuple"),
        Value::String(_) | Value::Object(_) => Some("text"),
    }
}

fn is_number(kind: &str) -> bool {
    matches!(kind, "int" | "float")
}

pub(super) fn table(names: &[impl AsRef<str>], rows: &[Vec<TypedCell>], estimates: &Estimates) -> Markup {
    let both = |one, other| {
        if one == other {
            one
        } else if is_number(one) && is_number(other) {
            "float"
        } else {
            "mixed"
        }
    };
    let column_kind = |at: usize| rows.iter().filter_map(|row| row.get(at)?.1).reduce(both).unwrap_or("null");
    let kinds: Vec<&str> = (0..names.len()).map(column_kind).collect();
    html! {
        div.scroll tabindex="0" role="region" aria-label="First rows" {
            table.data {
                thead { tr { @for (name, kind) in names.iter().zip(&kinds) { th.num[is_number(kind)] scope="col" { (name.as_ref()) span.sub { (kind) } } } } }
                tbody {
                    @for row in rows {
                        tr {
                            @for (((text, _), kind), name) in row.iter().zip(&kinds).zip(names) {
                                td.num[is_number(kind)] { (estimates.value(name.as_ref(), text)) }
                            }
                        }
                    }
                }
            }
        }
    }
}
