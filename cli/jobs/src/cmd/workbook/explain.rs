//! Prints the plan of a workbook as text, or as a Graphviz graph.

use crate::output::table::TextTable;
use quipu_spec::job::ColumnType;
use quipu_workbook::{BookCell, BookPlan};
use std::io::{self, Write};

fn list<T: ToString>(items: &[T]) -> String {
    items.iter().map(T::to_string).collect::<Vec<_>>().join(", ")
}

fn type_name(cell: &BookCell) -> &'static str {
    cell.ty.map_or("", ColumnType::name)
}

/// Writes a table of the cells in dependency order, and a table of the passes.
pub(crate) fn as_table(plan: &BookPlan, out: &mut dyn Write) -> io::Result<()> {
    let mut cells = TextTable::new(["cell", "kind", "type", "ns / row", "passes", "reads"]);
    for cell in &plan.cells {
        let (kind, ty, cost) = (cell.kind.to_string(), type_name(cell).to_owned(), format!("{:.1}", cell.cost_ns));
        cells.row(vec![cell.name.clone(), kind, ty, cost, list(&cell.passes), list(&cell.reads)], out)?;
    }
    cells.finish(out)?;
    match plan.passes.len() {
        0 => return writeln!(out, "\nPasses are planned once there is a table."),
        1 => writeln!(out, "\nThe table is read once.")?,
        count => writeln!(out, "\nThe table is read {count} times.")?,
    }
    let mut passes = TextTable::new(["pass", "result", "after", "ns / row", "makes"]);
    for pass in &plan.passes {
        let (number, cost) = (pass.number.to_string(), format!("{:.1}", pass.cost_ns));
        passes.row(vec![number, pass.result.clone(), list(&pass.after), cost, list(&pass.makes)], out)?;
    }
    passes.finish(out)
}

/// Writes the cells' dependency graph in Graphviz DOT. Each cell is drawn in the subgraph of the first pass that needs
/// it.
pub(crate) fn as_dot(plan: &BookPlan, out: &mut dyn Write) -> io::Result<()> {
    writeln!(out, "digraph workbook {{\n  rankdir=LR;\n  node [shape=box];")?;
    for pass in &plan.passes {
        let label = format!("pass {}: {}", pass.number, pass.result);
        write!(out, "  subgraph cluster_{} {{ label={label:?};", pass.number)?;
        for cell in plan.cells.iter().filter(|cell| cell.passes.first() == Some(&pass.number)) {
            write!(out, " {:?};", cell.name)?;
        }
        writeln!(out, " }}")?;
    }
    for cell in &plan.cells {
        let label = format!("{}\n{} {}, {:.1} ns", cell.name, cell.kind, type_name(cell), cell.cost_ns);
        writeln!(out, "  {:?} [label={label:?}, tooltip={:?}];", cell.name, cell.formula)?;
        cell.reads.iter().try_for_each(|read| writeln!(out, "  {read:?} -> {:?};", cell.name))?;
    }
    writeln!(out, "}}")
}
