//! Finds aggregates of whole columns, such as `mean(x)` in `x - mean(x)`. Outside a job, such a call would aggregate
//! the value of each row separately, not the column.

use quipu_calc::totals::unbound_call;
use quipu_calc::{ColumnType, FormulaLimits, Scalar, SymbolPolicy};
use quipu_spec::job::{JobKind, JobSpec, TableColumn, TableFormat, TableInput, TableSchema};

/// Returns the text of a function call in the formula that `map` would compute as a column total, given a table with
/// these columns.
pub(super) fn find<'a>(
    text: &str,
    columns: impl Iterator<Item = &'a str>,
    bindings: Vec<(String, Scalar)>,
    policy: &SymbolPolicy,
    limits: &FormulaLimits,
) -> Option<String> {
    let columns = columns.map(|name| TableColumn::new(name, name, ColumnType::Float)).collect();
    let kind = JobKind::Map {
        formula: text.into(),
        condition: None,
        name: String::new(),
        schema: TableSchema { format: TableFormat::Arrow, delimiter: b',', columns, arrow: None },
        input: TableInput::Shared { path: String::new(), version: None },
    };
    unbound_call(&JobSpec { bindings, symbols: policy.clone(), ..JobSpec::new(kind) }, limits)
}
