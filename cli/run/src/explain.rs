//! Describes a compiled formula.

use quipu_calc::program::FormulaProgram;
use quipu_spec::evaluation::EvalTier;
use quipu_spec::job::ColumnType;
use std::fmt::Write as _;

/// Describes how a formula is evaluated.
pub fn plain(program: &FormulaProgram) -> String {
    let (ir, tier) = (program.plan().facts(), program.plan().long_run_tier());
    let ty = ir.result_type.map_or("depends on the row", ColumnType::name);
    let mut out = String::new();
    let mut line = |name: &str, value: &str| {
        // The result is ignored, because writing to a `String` can't fail.
        let _ = writeln!(out, "{name:<8} {value}");
    };
    line("type", ty);
    match tier {
        EvalTier::Jit => line("tier", "interpreter, and JIT in long jobs"),
        EvalTier::Interpreter => line("tier", "interpreter"),
        EvalTier::Evalexpr => line("tier", "evalexpr, row by row"),
    }
    if let Some(reason) = &ir.because {
        line("because", reason);
    }
    line("cost", &format!("about {:.1} ns per row on one core", ir.cost_ns));
    for (index, (name, ty)) in program.columns().iter().enumerate() {
        line("column", &format!("{index} is {name}: {}", ty.name()));
    }
    for note in program.notes() {
        line("note", note);
    }
    if let Some(instructions) = &ir.instructions {
        let _ = write!(out, "\n{}\n", instructions.join("\n"));
    }
    out
}
