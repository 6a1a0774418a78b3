//! `quipu function`: manages the user-defined functions of a namespace.

use crate::cmd::flags::choice;
use crate::cmd::job::print_list;
use crate::cmd::parse::Definitions;
use crate::cmd::{Context, Session, parse};
use crate::failure::{Exit, Failure, sanitise};
use crate::output::Format;
use crate::output::safe_json::write_pretty_json;
use clap::{Args, Subcommand};
use quipu_api::calendar::rfc3339;
use quipu_api::library::{FunctionView, NewFunctions};
use quipu_calc::formula::shown_definition;
use quipu_spec::access::{Caller, Namespace};
use std::io::{self, Write};

/// Manage the user-defined functions of a namespace
///
/// The cluster stores the functions, and every formula in the namespace can call them. A job keeps the versions that it
/// started with. Adding and removing functions requires a token with the role `operate` that covers the namespace. For
/// built-in functions, see `quipu functions`.
#[derive(Debug, Subcommand)]
#[command(after_long_help = "\
Examples:
  quipu function add 'bmi(kg, m) = kg / (m * m)' --note 'reviewed by Ada'
  quipu function add --from rules.txt
  quipu function add steps.wasm --signature 'steps(int) -> int'
  quipu eval 'bmi(81.0, 1.8)' --context local
  quipu function list
  quipu function show bmi
  quipu function remove bmi")]
pub(crate) enum FunctionCommand {
    /// Add or update functions atomically
    Add(AddFunctions),
    /// List functions
    List {
        /// Output format: table, json, ndjson or csv
        #[arg(short = 'O', long, value_name = "FORMAT", default_value = "table", value_parser = choice(Format::CHOICES))]
        format: Format,
    },
    /// Show the details of a function
    Show {
        /// The function's name
        name: String,
        /// Output format: table or json
        #[arg(short = 'O', long, value_name = "FORMAT", default_value = "table", value_parser = choice(Format::CHOICES))]
        format: Format,
    },
    /// Remove functions that no other function calls; existing jobs keep them
    Remove {
        /// Names of functions
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
}

#[derive(Debug, Args)]
pub(crate) struct AddFunctions {
    /// Definitions, such as 'bmi(kg, m) = kg / (m * m)'; with --signature, a WebAssembly module
    #[arg(value_name = "DEFINITION", required_unless_present = "from", value_parser = parse::definition)]
    definitions: Vec<String>,
    /// Add a function that the module exports, such as 'steps(int) -> int'; repeatable
    #[arg(long = "signature", value_name = "SIGNATURE", conflicts_with = "from")]
    signatures: Vec<String>,
    /// Read definitions from a file, one per line, as --functions-from does; repeatable
    #[arg(long, value_name = "FILE", value_parser = parse::definitions)]
    from: Vec<Definitions>,
    /// Attach a note, such as the origin or the reviewer
    #[arg(long, value_name = "TEXT", default_value = "")]
    note: String,
}

const HEADER: [&str; 6] = ["name", "namespace", "version", "added by", "added", "definition"];

impl FunctionCommand {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Failure> {
        context.require_cluster()?;
        let session = Session::open(context).await?;
        let namespace = context.config().client.namespace.clone();
        let failed = |error: io::Error| Failure::write(&error, &"standard output");
        match self {
            Self::Add(args) => {
                let definitions = args.definitions()?;
                let new = NewFunctions { definitions, note: args.note, namespace: namespace.unwrap_or_default() };
                for function in session.service.add_functions(&Caller::cluster(), new).await? {
                    let FunctionView { name, namespace, version, .. } = &function;
                    session.note(format_args!("{name} of namespace {namespace} is version {version}"));
                }
                Ok(())
            }
            Self::List { format } => {
                let functions = session.service.functions(namespace.as_ref()).await?;
                print_list(format, &functions, &HEADER, cells, &mut io::stdout().lock()).map_err(failed)
            }
            Self::Show { name, format } => {
                let functions = session.service.functions(Some(&namespace.unwrap_or_default())).await?;
                let Some(found) = functions.iter().find(|one| one.name == name) else {
                    let message = format!("there is no function {name:?}");
                    return Err(Failure::new(Exit::NoInput, message).hint("`quipu function list` lists them"));
                };
                show(format, found, &mut io::stdout().lock()).map_err(failed)
            }
            Self::Remove { names } => {
                let namespace: Namespace = namespace.unwrap_or_default();
                for name in names {
                    session.service.remove_function(&namespace, &name).await?;
                    session.note(format_args!("{name} is removed"));
                }
                Ok(())
            }
        }
    }
}

impl AddFunctions {
    fn definitions(&self) -> Result<Vec<String>, Failure> {
        if self.signatures.is_empty() {
            let from_files = self.from.iter().flat_map(|definitions| definitions.iter());
            return Ok(self.definitions.iter().chain(from_files).cloned().collect());
        }
        let [file] = &self.definitions[..] else {
            return Err(Failure::usage("--signature is for one module: quipu function add steps.wasm --signature .."));
        };
        let definition = |signature: &String| parse::definition(&format!("{signature} = \"{file}\""));
        self.signatures
            .iter()
            .map(definition)
            .collect::<Result<_, _>>()
            .map_err(|error| Failure::usage(error.to_string()))
    }
}

fn cells(function: &FunctionView) -> Vec<String> {
    vec![
        function.name.clone(),
        function.namespace.to_string(),
        function.version.to_string(),
        function.added_by.clone(),
        rfc3339(function.added_at_ms),
        shown_definition(&function.definition).split_whitespace().collect::<Vec<_>>().join(" "),
    ]
}

fn show(format: Format, function: &FunctionView, out: &mut dyn Write) -> io::Result<()> {
    if format == Format::Json {
        return write_pretty_json(out, function);
    }
    let FunctionView { name, namespace, version, definition, note, added_by, added_at_ms } = function;
    writeln!(out, "{}\n", sanitise(&shown_definition(definition)))?;
    writeln!(out, "{:<10} {name}\n{:<10} {namespace}\n{:<10} {version}", "name", "namespace", "version")?;
    writeln!(out, "{:<10} {}, {}", "added", rfc3339(*added_at_ms), sanitise(added_by))?;
    if !note.is_empty() {
        writeln!(out, "{:<10} {}", "note", sanitise(note))?;
    }
    Ok(())
}
