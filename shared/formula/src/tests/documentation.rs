//! Checks the tables of docs/FORMULAS.md, FUNCTIONS.md and ERRORS.md against the code.

use super::{eval, eval_with};
use crate::functions::{NULL_IN_NULL_OUT, find};
use crate::{Arguments, ErrorCode, FUNCTIONS, FormulaLimits};
use quipu_kernel::calendar::{date_text, timestamp_text};
use quipu_spec::job::{ColumnType, Scalar};
use std::fmt::Write as _;

const DOCS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs");

/// Returns the cells of the table under a heading of a page.
fn table(page: &str, heading: &str) -> Vec<Vec<String>> {
    let page = std::fs::read_to_string(format!("{DOCS}/{page}")).expect("the page can be read");
    let (_, section) = page.split_once(&format!("\n## {heading}\n")).expect("the page has the heading");
    let section = section.split("\n## ").next().unwrap_or(section);
    let rows = section.lines().filter(|line| line.starts_with('|')).skip(2);
    rows.map(|row| {
        let row = row.replace("\\|", "\u{1}");
        row.trim_matches('|').split('|').map(|cell| cell.trim().replace('\u{1}', "|")).collect()
    })
    .collect()
}

/// Strips a cell's backticks.
fn code(cell: &str) -> &str {
    cell.trim_matches('`')
}

/// Formats a result as the documentation does.
fn written(value: &Scalar) -> String {
    match value {
        Scalar::Int(int) => int.to_string(),
        Scalar::Float(float) => format!("{float:?}"),
        Scalar::Boolean(boolean) => boolean.to_string(),
        Scalar::String(string) => format!("\"{string}\""),
        Scalar::Date(days) => format!("date(\"{}\")", date_text(*days)),
        Scalar::Timestamp(moment) => format!("timestamp(\"{}\")", timestamp_text(*moment)),
        Scalar::Decimal(decimal) => format!("dec(\"{decimal}\")"),
        Scalar::Tuple(elements) => format!("({})", elements.iter().map(written).collect::<Vec<_>>().join(", ")),
        Scalar::Empty => "()".into(),
    }
}

#[test]
fn documented_pitfall_examples_give_their_documented_results() {
    let rows = table("FORMULAS.md", "Pitfalls");
    assert!(rows.len() > 20);
    for row in rows {
        let found = match eval(code(&row[0])) {
            Ok(value) => written(&value),
            Err(error) => error.code.to_string(),
        };
        assert_eq!(found, code(&row[1]), "{}", row[0]);
    }
}

/// Renders the function table as Markdown.
fn table_of_functions() -> String {
    let mut table = String::from("| function | set | result | example | errors |\n|---|---|---|---|---|\n");
    for info in FUNCTIONS {
        let set = if info.math { "math" } else { "all" };
        let (call, value) = info.example;
        let errors: Vec<_> = info.errors.iter().map(|code| format!("`{code}`")).collect();
        let (usage, errors) = (info.usage(), errors.join(" "));
        let _ = writeln!(table, "| `{usage}` | {set} | {} | `{call}` is `{value}` | {errors} |", info.summary);
    }
    table
}

#[test]
fn function_reference_page_matches_the_function_table() {
    const BEGIN: &str = "<!-- made from shared/formula/src/table.rs -->\n";
    const END: &str = "<!-- end -->\n";
    let path = &format!("{DOCS}/FUNCTIONS.md");
    let read = || std::fs::read_to_string(path).expect("the page can be read");
    let page = read();
    let (before, rest) = page.split_once(BEGIN).expect("the table begins");
    let (_, after) = rest.split_once(END).expect("the table ends");
    let page = format!("{before}{BEGIN}{}{END}{after}", table_of_functions());
    if std::env::var_os("QUIPU_WRITE_DOCS").is_some() {
        std::fs::write(path, &page).expect("the page can be written");
    }
    assert_eq!(read(), page, "write it again with QUIPU_WRITE_DOCS=1");
}

#[test]
fn function_examples_are_correct() {
    for info in FUNCTIONS {
        let (call, value) = info.example;
        let found = eval(call).unwrap_or_else(|error| panic!("{call}: {error}"));
        assert_eq!(written(&found), value, "{call}");
        let has_type = |ty: ColumnType| found.column_type().is_some_and(|found| ty.takes(found));
        assert!(info.result.is_none_or(|ty| !call.starts_with(info.name) || has_type(ty)), "{call}");
    }
}

#[test]
fn functions_handle_nulls_as_their_help_says() {
    for info in FUNCTIONS.iter().filter(|info| info.nulls == NULL_IN_NULL_OUT) {
        let count = match info.arguments {
            Arguments::One | Arguments::Any => 1,
            Arguments::Exactly(count) | Arguments::Between(count, _) | Arguments::AtLeast(count) => count,
        };
        // Make one argument null. The values of the others do not matter.
        for index in 0..count {
            let arguments: Vec<_> = (0..count).map(|at| if at == index { "null" } else { "1" }).collect();
            let call = format!("{}({})", info.name, arguments.join(", "));
            assert_eq!(eval(&call), Ok(Scalar::Empty), "{call}");
        }
    }
    for (call, value) in [
        ("if(null, 1, 2)", Scalar::Empty),
        ("if(true, null, 2)", Scalar::Empty),
        ("if(false, null, 2)", Scalar::Int(2)),
        ("is_null(null)", Scalar::Boolean(true)),
        ("coalesce(null, null)", Scalar::Empty),
        ("coalesce(null, 2)", Scalar::Int(2)),
        ("nullif(null, 1)", Scalar::Empty),
        ("nullif(1, null)", Scalar::Int(1)),
    ] {
        assert_eq!(eval(call), Ok(value), "{call}");
    }
}

#[test]
fn documented_migration_examples_can_be_evaluated() {
    let text = Scalar::String("12.5".into());
    let rows = table("FORMULAS.md", "From Excel, SQL and Python");
    assert!(rows.len() > 15);
    for row in rows {
        let formula = code(row.last().expect("a cell"));
        for a in [Scalar::Int(7), Scalar::Float(-7.5)] {
            let bindings = [("a", a), ("b", Scalar::Int(2)), ("s", text.clone()), ("d", Scalar::Date(19_782))];
            assert!(eval_with(formula, &bindings).is_ok(), "{formula}");
        }
    }
}

#[test]
fn every_error_code_is_documented() {
    let rows = table("ERRORS.md", "Formulas");
    let documented: Vec<&str> = rows.iter().map(|row| code(&row[0])).collect();
    let (_, codes) = ErrorCode::SECTIONS.iter().find(|(section, _)| *section == "Formulas").expect("a section");
    assert_eq!(documented, codes.iter().map(|code| code.as_str()).collect::<Vec<_>>());
}

#[test]
fn every_function_has_one_documented_cost() {
    let rows = table("FUNCTIONS.md", "Costs");
    let names = rows.iter().flat_map(|row| row[0].split(' ')).map(code);
    let mut named: Vec<&str> = names.map(|name| find(name).unwrap_or_else(|| panic!("{name}")).name).collect();
    let mut all: Vec<&str> = FUNCTIONS.iter().map(|info| info.name).collect();
    named.sort_unstable();
    all.sort_unstable();
    assert_eq!(named, all);
}

#[test]
fn every_limit_is_documented() {
    let json = |limits: &FormulaLimits| serde_json::to_value(limits).expect("limits are plain data");
    let (defaults, ceilings) = (json(&FormulaLimits::default()), json(&FormulaLimits::CEILING));
    let rows = table("FORMULAS.md", "Limits");
    assert_eq!(Some(rows.len()), defaults.as_object().map(serde_json::Map::len));
    for row in rows {
        let key = code(&row[0]);
        assert_eq!((row[1].clone(), row[2].clone()), (defaults[key].to_string(), ceilings[key].to_string()), "{key}");
    }
}
