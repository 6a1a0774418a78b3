//! `quipu context`: manages named clusters.

use super::Context;
use crate::cmd::flags::choice;
use crate::failure::{Exit, Failure};
use crate::output::Format;
use crate::output::safe_json::write_json_line;
use clap::{Subcommand, ValueHint};
use quipu_node::config::{Config, ConfigSources, Contexts, LOCAL_CONTEXT};
use serde::Serialize;
use std::io::{self, Write};

/// Save clusters under names, and choose the current one
///
/// A context holds a cluster's URL, the paths of its token, CA or secret, and a namespace. The current context
/// overrides configuration files; --cluster and QUIPU_CLUSTER override it. While `quipu up` runs, its cluster is the
/// context `local`, which is the default for commands that need a cluster.
#[derive(Debug, Subcommand)]
#[command(after_long_help = "\
Examples:
  quipu context add prod --cluster https://10.0.0.1:7402 --token-file client.token --ca-file client.pem
  quipu context use prod
  quipu context list
  quipu status
  quipu --context local job list
  quipu context use --none
  quipu context remove prod")]
pub(crate) enum ContextCommand {
    /// Save --cluster, with the given credential files and namespace, as a context
    Add {
        /// Name of the context: letters, digits, hyphens, underscores and dots
        #[arg(value_hint = ValueHint::Other)]
        name: String,
    },
    /// Set the current context
    Use {
        #[arg(value_hint = ValueHint::Other, required_unless_present = "none")]
        /// Name of the context
        name: Option<String>,
        /// Unset the current context, so that commands run in-process
        #[arg(long, conflicts_with = "name")]
        none: bool,
    },
    /// List contexts; a star marks the current one
    List {
        /// Output format: table or json
        #[arg(short = 'O', long, value_name = "FORMAT", default_value = "table", value_parser = choice(Format::CHOICES))]
        format: Format,
    },
    /// Remove a context
    Remove {
        /// Name of the context
        #[arg(value_hint = ValueHint::Other)]
        name: String,
    },
}

/// An entry of `context list`. Its JSON is stable, but fields may be added.
#[derive(Debug, Serialize)]
struct Listed {
    name: String,
    in_use: bool,
}

impl ContextCommand {
    pub(crate) fn run(self, context: &Context) -> Result<(), Failure> {
        let contexts = contexts()?;
        let write_failure = |error: io::Error| Failure::new(Exit::Internal, format!("write the contexts: {error}"));
        let known = |name: &str| {
            if contexts.names().iter().any(|known| known == name) {
                Ok(())
            } else {
                Err(Failure::new(Exit::NoInput, format!("there is no context {name:?}"))
                    .hint("`quipu context list` shows them"))
            }
        };
        match self {
            Self::Add { name } => {
                if !Contexts::is_name(&name) || name == LOCAL_CONTEXT {
                    let problem = format!("{name:?} can't be the name of a context");
                    return Err(Failure::usage(problem).hint(
                        "use letters, digits, -, _ and dots; `local` is reserved for the cluster of `quipu up`",
                    ));
                }
                let config = context.config();
                if config.client.cluster.is_none() {
                    return Err(Failure::usage("no cluster is given").hint("give --cluster URL"));
                }
                contexts.save(&name, &absolute(config)).map_err(write_failure)?;
                context.ui.note(format_args!("`quipu context use {name}` makes it the default"));
                Ok(())
            }
            Self::Use { name, none: _ } => {
                name.as_deref().map_or(Ok(()), known)?;
                contexts.choose(name.as_deref()).map_err(write_failure)
            }
            Self::Remove { name } => {
                known(&name)?;
                contexts.remove(&name).map_err(write_failure)
            }
            Self::List { format } => {
                let in_use = contexts.in_use();
                let listed = contexts.names().into_iter();
                let listed: Vec<Listed> =
                    listed.map(|name| Listed { in_use: in_use.as_deref() == Some(&name), name }).collect();
                let mut out = io::stdout().lock();
                let written = match format {
                    Format::Table | Format::Plain => listed
                        .iter()
                        .try_for_each(|one| writeln!(out, "{} {}", if one.in_use { '*' } else { ' ' }, one.name)),
                    _ => write_json_line(&mut out, &listed),
                };
                written.map_err(|error| Failure::write(&error, &"standard output"))
            }
        }
    }
}

fn contexts() -> Result<Contexts, Failure> {
    Contexts::from_sources(&ConfigSources::from_process()).ok_or_else(|| {
        Failure::new(Exit::Config, "there is no directory for contexts: neither XDG_CONFIG_HOME nor HOME is set")
    })
}

/// Returns `config` with absolute paths to its credential files, so that it works from any directory.
fn absolute(config: &Config) -> Config {
    let mut config = config.clone();
    let files = [&mut config.client.token_file, &mut config.client.ca_file, &mut config.cluster.secret_file];
    for file in files.into_iter().flatten() {
        if let Ok(path) = std::path::absolute(&*file) {
            *file = path;
        }
    }
    config
}
