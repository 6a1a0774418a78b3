//! `quipu explain`: shows how a formula, a workbook or a query is evaluated, without running a job.

use crate::cmd::args::FormulaArgs;
use crate::cmd::map::MapArgs;
use crate::cmd::sample::SampleArgs;
use crate::cmd::sweep::SweepArgs;
use crate::cmd::workbook::{self, OpenBook};
use crate::cmd::{Context, Session, argv, parse};
use crate::failure::{Exit, Failure, sanitise};
use crate::output::Format;
use clap::{Args, Subcommand, ValueEnum};
use quipu_calc::formula::add_needed;
use quipu_calc::program::{FormulaContext, FormulaProgram, RefusedFormula};
use quipu_run::QueryRun;
use quipu_run::explain::plain;
use quipu_spec::error::Code;
use quipu_spec::job::{ColumnType, SymbolPolicy};
use serde_json::json;
use std::io::{self, Write as _};

/// Show how a formula is evaluated and what it costs, or the stages of a job
///
/// Prints the formula's type, its execution tier (JIT, vectorised interpreter, or evalexpr row by row, with the
/// reason), the estimated cost per row on one core, and its intermediate representation. With map, sweep or sample and
/// their options, prints the plan of that job, as text or with -O json, and neither runs it nor writes its output.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true, disable_help_subcommand = true)]
#[command(after_long_help = "\
Examples:
  quipu explain 'a * x * x + b' --types a=float,x=float -v b=2.5
  quipu explain 'if(n > 3, n / 2, 0)' --types n=int
  quipu explain 'len(name) > 3' --types name=string -O json
  quipu explain map sales.csv --set 'share=qty / sum(qty)' --sort share:desc --limit 3
  quipu explain sweep 'x * y' --over x=0:10 --over y=1,2 --reduce max
  quipu explain sample u -n 1000 --draw 'u=uniform(0,1)' --reduce mean
  quipu explain sales.toml -O dot | dot -Tsvg > sales.svg")]
pub struct ExplainArgs {
    /// A formula, or a workbook (*.toml) whose cells and passes to show
    #[arg(value_parser = argv::formula, required = true)]
    formula: Option<String>,

    /// For a workbook: a table to use instead of its input
    #[arg(value_name = "INPUT")]
    inputs: Vec<std::path::PathBuf>,

    /// Set column types: int, float, boolean, string, date, timestamp, decimal or list(TYPE); repeatable [default: float]
    #[arg(long, value_name = "NAME=TYPE,..", value_parser = parse::types)]
    types: Vec<parse::Types>,

    /// Output format
    #[arg(short = 'O', long, value_name = "FORMAT", default_value = "plain")]
    format: ExplainFormat,

    #[command(flatten)]
    common: FormulaArgs,

    #[command(subcommand)]
    job: Option<Box<ExplainedJob>>,
}

#[derive(Debug, Subcommand)]
#[allow(clippy::large_enum_variant, reason = "a process has one value of it")]
enum ExplainedJob {
    /// Show the stages of `quipu map`
    Map(MapArgs),
    /// Show the stages of `quipu sweep`
    Sweep(SweepArgs),
    /// Show the stages of `quipu sample`
    Sample(SampleArgs),
}

/// Prints the stages of a command's plan. `-O json` prints the plan as JSON; any other `-O` value is taken as the
/// output format of the planned job.
async fn print_plan(mut command: QueryRun, context: &Context) -> Result<(), Failure> {
    let is_json = command.output.format.take_if(|format| *format == Format::Json).is_some();
    let stages = command.explain(context).await?;
    let mut lines = Vec::new();
    if is_json {
        lines.push(json!({ "version": 1, "stages": stages }).to_string());
    } else {
        for (index, stage) in stages.iter().enumerate() {
            lines.push(format!("stage {}: {}", index + 1, stage.kind));
            lines.extend(stage.steps.iter().map(|step| format!("  {:<8} {}", step.operation, sanitise(&step.detail))));
        }
    }
    writeln!(io::stdout(), "{}", lines.join("\n")).map_err(|error| Failure::write(&error, &"standard output"))
}

/// The output formats of `quipu explain`.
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
    pub async fn run(mut self, context: &Context) -> Result<(), Failure> {
        let command = match self.job.take().map(|job| *job) {
            Some(ExplainedJob::Map(args)) => args.into_command()?,
            Some(ExplainedJob::Sweep(args)) => args.into_command()?,
            Some(ExplainedJob::Sample(args)) => args.into_command()?,
            None => return self.explain_formula(context).await,
        };
        print_plan(command, context).await
    }

    fn formula(&self) -> &str {
        self.formula.as_deref().unwrap_or_default()
    }

    async fn explain_formula(&self, context: &Context) -> Result<(), Failure> {
        if self.formula().ends_with(".toml") {
            return self.explain_workbook(context).await;
        }
        if !self.inputs.is_empty() {
            return Err(Failure::usage("only a workbook (*.toml) takes an INPUT").hint("put quotes around the formula"));
        }
        let formula = || [self.formula()].into_iter();
        let mut symbols = self.common.symbols(context, formula());
        let mut program = self.compile(context, &symbols)?;
        let calls_unknown =
            |refused: &RefusedFormula| refused.errors.iter().any(|error| error.code == Code::UnknownFunction);
        let may_call_stored = program.as_ref().map_or_else(calls_unknown, |own| own.plan().formula().is_respelled());
        if context.config().client.cluster.is_some() && may_call_stored {
            // The cluster may store a function that is unknown here, or that shadows another language's function. Fetch
            // the cluster's functions and compile again.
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

    async fn explain_workbook(&self, context: &Context) -> Result<(), Failure> {
        if self.common.end_user {
            return Err(Failure::usage("--end-user does not apply to a workbook").hint("set end_user = true in it"));
        }
        let session = Session::open(context).await?;
        let mut open = OpenBook::read(context, &session, self.formula().as_ref(), &self.common.bindings()?).await?;
        open.open_tables(&session, &self.inputs).await?;
        let plan = open.plan(&session, None);
        workbook::require_valid(&session, &plan)?;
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
        let symbols = &mut symbols.clone();
        let (bindings, types) = (self.common.bindings()?, self.types(symbols)?);
        let formula_context =
            FormulaContext { types: &types, keeps_unread: true, bindings: &bindings, symbols, must_be: None };
        Ok(FormulaProgram::compile(self.formula(), formula_context, &config.limits.formula, config.worker.tier))
    }

    /// Returns the column types of `--types`, and adds its lists to `symbols`. Fails if a name appears twice.
    fn types(&self, symbols: &mut SymbolPolicy) -> Result<Vec<(String, ColumnType)>, Failure> {
        let (given, mut types) = (self.types.concat(), Vec::new());
        for (index, (name, ty)) in given.iter().enumerate() {
            if given[..index].iter().any(|(earlier, _)| earlier == name) {
                return Err(Failure::usage(format!("column {name} is given twice with --types")));
            }
            types.extend(symbols.declare_if_list(name, *ty).map(|ty| (name.clone(), ty)));
        }
        Ok(types)
    }
}

fn document(program: &FormulaProgram) -> String {
    let (ir, tier) = (program.plan().facts(), program.plan().long_run_tier());
    let columns: Vec<_> = program.columns().iter().map(|(name, ty)| json!({ "name": name, "type": ty })).collect();
    let document = json!({
        "version": 1,
        "formula": program.plan().formula().text(),
        "type": ir.result_type,
        "tier": tier.name(),
        "because": ir.because,
        "cost_ns_per_row": ir.cost_ns,
        "columns": columns,
        "typed_form": ir.instructions,
        "notes": program.notes(),
    });
    format!("{document}\n")
}
