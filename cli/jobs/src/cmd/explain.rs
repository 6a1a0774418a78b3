//! `quipu explain`: how a formula is evaluated. Nothing is started for it; a cluster is asked only for functions that are not
//! known here.

use crate::cmd::args::FormulaArgs;
use crate::cmd::workbook::{self, OpenBook};
use crate::cmd::{Context, Session, argv, parse};
use crate::failure::{Exit, Failure};
use clap::{Args, ValueEnum};
use quipu_calc::formula::add_needed;
use quipu_calc::program::{FormulaProgram, FormulaSurroundings, RefusedFormula};
use quipu_spec::error::Code;
use quipu_spec::evaluation::EvalTier;
use quipu_spec::job::{ColumnType, SymbolPolicy};
use serde_json::json;
use std::fmt::Write as _;
use std::io::{self, Write as _};

/// Show how a formula is evaluated and what it costs
///
/// Prints the formula's type, its execution tier (JIT, vectorised interpreter, or evalexpr row by row, with the
/// reason), the estimated cost per row on one core, and its intermediate representation.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  quipu explain 'a * x * x + b' --types a=float,x=float -v b=2.5
  quipu explain 'if(n > 3, n / 2, 0)' --types n=int
  quipu explain 'len(name) > 3' --types name=string -O json
  quipu explain sales.toml -O dot | dot -Tsvg > sales.svg")]
pub struct ExplainArgs {
    /// A formula, or a workbook (*.toml) whose cells and passes to show
    #[arg(value_parser = argv::formula)]
    formula: String,

    /// For a workbook: a table to use instead of its input
    #[arg(value_name = "INPUT")]
    inputs: Vec<std::path::PathBuf>,

    /// Set column types: int, float, boolean, string, date, timestamp or decimal; repeatable [default: float]
    #[arg(long, value_name = "NAME=TYPE,..", value_parser = parse::types)]
    types: Vec<parse::Types>,

    /// Output format
    #[arg(short = 'O', long, value_name = "FORMAT", default_value = "plain")]
    format: ExplainFormat,

    #[command(flatten)]
    common: FormulaArgs,
}

/// Forms of an explanation.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum ExplainFormat {
    /// Human-readable text
    #[value(alias = "table")]
    Plain,
    /// The cells of a workbook as a graph for Graphviz
    Dot,
    /// One JSON document
    Json,
}

impl ExplainArgs {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        if self.formula.ends_with(".toml") {
            return self.of_workbook(context).await;
        }
        if !self.inputs.is_empty() {
            return Err(Failure::usage("only a workbook (*.toml) takes an INPUT").hint("put quotes around the formula"));
        }
        let formula = || [self.formula.as_str()].into_iter();
        let mut symbols = self.common.symbols(context, formula());
        let mut program = self.compile(context, &symbols)?;
        let calls_unknown =
            |refused: &RefusedFormula| refused.errors.iter().any(|error| error.code == Code::UnknownFunction);
        if context.config().client.cluster.is_some() && program.as_ref().is_err_and(calls_unknown) {
            // The cluster may have it.
            let session = Session::open(context).await?;
            let library = session.cluster_functions(context).await?;
            add_needed(&mut symbols.definitions, &[&library], formula());
            program = self.compile(context, &symbols)?;
        }
        let program = program.map_err(|refused| {
            Failure::new(Exit::Data, refused.errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))
        })?;
        let text = match self.format {
            ExplainFormat::Plain => plain(&program),
            ExplainFormat::Dot => return Err(Failure::usage("only a workbook (*.toml) can be drawn as a graph")),
            ExplainFormat::Json => document(&program),
        };
        io::stdout().write_all(text.as_bytes()).map_err(|error| Failure::write(&error, &"standard output"))
    }

    async fn of_workbook(&self, context: &Context) -> Result<(), Failure> {
        let session = Session::open(context).await?;
        let mut open = OpenBook::read(context, &session, self.formula.as_ref(), &self.common.bindings()?).await?;
        open.open_tables(&session, &self.inputs).await?;
        let plan = open.plan(&session, None);
        workbook::require_sound(&session, &plan)?;
        let mut out = io::BufWriter::new(io::stdout());
        let written = match self.format {
            ExplainFormat::Plain => workbook::as_table(&plan, &mut out),
            ExplainFormat::Dot => workbook::as_dot(&plan, &mut out),
            ExplainFormat::Json => {
                writeln!(out, "{}", json!({ "version": 1, "cells": plan.cells, "passes": plan.passes }))
            }
        };
        written.and_then(|()| out.flush()).map_err(|error| Failure::write(&error, &"standard output"))
    }

    fn compile(
        &self,
        context: &Context,
        symbols: &SymbolPolicy,
    ) -> Result<Result<FormulaProgram, RefusedFormula>, Failure> {
        let config = context.config();
        let (bindings, types) = (self.common.bindings()?, self.types()?);
        let surroundings =
            FormulaSurroundings { types: &types, keeps_unread: true, bindings: &bindings, symbols, must_be: None };
        Ok(FormulaProgram::compile(&self.formula, surroundings, &config.limits.formula, config.worker.tier))
    }

    /// The types that are given.
    fn types(&self) -> Result<Vec<(String, ColumnType)>, Failure> {
        let mut types: Vec<(String, ColumnType)> = Vec::new();
        for (name, ty) in self.types.iter().flat_map(|types| types.iter()) {
            if types.iter().any(|(earlier, _)| earlier == name) {
                return Err(Failure::usage(format!("column {name} is given twice with --types")));
            }
            types.push((name.clone(), *ty));
        }
        Ok(types)
    }
}

/// Describes how a formula is evaluated.
pub fn plain(program: &FormulaProgram) -> String {
    let (form, tier) = (program.plan().form(), program.plan().long_run_tier());
    let ty = form.result_type.map_or("depends on the row", ColumnType::name);
    let mut out = String::new();
    let mut line = |name: &str, value: &str| {
        // Writing to a string can't fail.
        let _ = writeln!(out, "{name:<8} {value}");
    };
    line("type", ty);
    match tier {
        EvalTier::Jit => line("tier", "interpreter, and JIT in long jobs"),
        EvalTier::Interpreter => line("tier", "interpreter"),
        EvalTier::Evalexpr => line("tier", "evalexpr, row by row"),
    }
    if let Some(reason) = &form.because {
        line("because", reason);
    }
    line("cost", &format!("about {:.1} ns per row on one core", form.cost_ns));
    for (index, (name, ty)) in program.columns().iter().enumerate() {
        line("column", &format!("{index} is {name}: {}", ty.name()));
    }
    for note in program.notes() {
        line("note", note);
    }
    if let Some(instructions) = &form.instructions {
        let _ = write!(out, "\n{}\n", instructions.join("\n"));
    }
    out
}

fn document(program: &FormulaProgram) -> String {
    let (form, tier) = (program.plan().form(), program.plan().long_run_tier());
    let columns: Vec<_> = program.columns().iter().map(|(name, ty)| json!({ "name": name, "type": ty })).collect();
    let document = json!({
        "version": 1,
        "formula": program.plan().formula().text(),
        "type": form.result_type,
        "tier": tier.name(),
        "because": form.because,
        "cost_ns_per_row": form.cost_ns,
        "columns": columns,
        "typed_form": form.instructions,
        "notes": program.notes(),
    });
    format!("{document}\n")
}
