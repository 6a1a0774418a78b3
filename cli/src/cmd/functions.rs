//! `quipu functions`: describes the built-in functions, without starting a cluster.

use crate::failure::{Exit, Failure};
use clap::{Args, ValueEnum};
use quipu_api::eval::FunctionList;
use quipu_calc::formula::{FUNCTIONS, FunctionHelp, WINDOW_FUNCTIONS, WindowFunctionInfo, function_named};
use quipu_spec::job::FunctionSet;
use serde_json::json;
use std::fmt::Write as _;
use std::io::{self, Write as _};

/// List the built-in functions and window functions, or show one
///
/// With a name, shows the function's signature, result, errors, accuracy and an example. The module prefix is optional,
/// as in formulas.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  quipu functions
  quipu functions round
  quipu functions lag
  quipu functions -O json")]
pub(crate) struct FunctionsArgs {
    /// The function to show
    name: Option<String>,

    /// Output format
    #[arg(short = 'O', long, value_name = "FORMAT", default_value = "plain")]
    format: FunctionsFormat,
}

/// The output formats of `quipu functions`.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum FunctionsFormat {
    /// Human-readable text
    Plain,
    /// One JSON document
    Json,
}

impl FunctionsArgs {
    pub(crate) fn run(self) -> Result<(), Failure> {
        let window = self.name.as_deref().and_then(WindowFunctionInfo::named).map(WindowFunctionInfo::help);
        let name = if window.is_none() { self.name } else { None };
        let one = name.map(|name| function_named(&name)).transpose();
        let one = one.map_err(|error| Failure::new(Exit::NoInput, error.to_string()))?.map(|info| info.help());
        let text = match (self.format, one.as_ref().or(window.as_ref())) {
            (FunctionsFormat::Json, Some(function)) => format!("{}\n", json!(function)),
            (FunctionsFormat::Json, None) => {
                let mut list = json!(FunctionList::new(FunctionSet::All));
                list["window_functions"] = json!(Vec::from_iter(WINDOW_FUNCTIONS.iter().map(WindowFunctionInfo::help)));
                format!("{list}\n")
            }
            (FunctionsFormat::Plain, Some(function)) if window.is_some() => window_entry(function),
            (FunctionsFormat::Plain, Some(function)) => entry(function),
            (FunctionsFormat::Plain, None) => list(),
        };
        io::stdout().write_all(text.as_bytes()).map_err(|error| Failure::write(&error, &"standard output"))
    }
}

fn list() -> String {
    let width = FUNCTIONS.iter().map(|info| info.name.len()).max().unwrap_or(0);
    let windows =
        WINDOW_FUNCTIONS.iter().map(|info| format!("{:width$}  Window function. {}\n", info.name, info.summary));
    FUNCTIONS.iter().map(|info| format!("{:width$}  {}\n", info.name, info.summary)).chain(windows).collect()
}

fn window_entry(function: &FunctionHelp) -> String {
    let FunctionHelp { usage, summary, example, example_value, nulls, .. } = function;
    let rows = WindowFunctionInfo::EXAMPLE_ROWS;
    format!(
        "{usage}\n{summary}\n\nexample   for {rows}, {example} is {example_value}\nnulls     {nulls}\n\
         window    the rows with the same keys, in the order of the input or of --order-by\n\
         where     row formulas and --where of map, sweep and sample\n"
    )
}

fn entry(function: &FunctionHelp) -> String {
    let mut out = format!("{}\n{}\n\n", function.usage, function.summary);
    let mut line = |name: &str, value: &str| {
        // Writing to a string can't fail.
        let _ = writeln!(out, "{name:<9} {value}");
    };
    line("example", &format!("{} is {}", function.example, function.example_value));
    line("nulls", &function.nulls);
    let errors = ["wrong_type", "wrong_argument_count"].into_iter().chain(function.errors.iter().map(String::as_str));
    line("errors", &errors.collect::<Vec<_>>().join(" "));
    let accuracy = function.within_ulps.map_or_else(
        || "exact, or correctly rounded (IEEE 754)".to_owned(),
        |ulps| format!("within {ulps} units in the last place"),
    );
    line("accuracy", &accuracy);
    out
}
