//! `quipu config`: shows each setting and its source.

use crate::cmd::Context;
use crate::cmd::flags::choice;
use crate::cmd::job::print_list;
use crate::failure::Failure;
use crate::output::Format;
use clap::{Args, Subcommand};
use std::io;

/// Show the configuration and the source of each value
///
/// Precedence, highest first: flags, the environment (QUIPU_SECTION__KEY, and short names such as QUIPU_CLUSTER),
/// ./quipu.toml, ~/.config/quipu/quipu.toml, /etc/quipu/quipu.toml, defaults.
#[derive(Debug, Subcommand)]
#[command(after_long_help = "\
Examples:
  quipu config show
  QUIPU_LIMITS__ROWS_MAX=1000000 quipu config show -O json")]
pub(crate) enum ConfigCommand {
    /// List every key with its value and source
    Show(ShowArgs),
}

#[derive(Debug, Args)]
pub(crate) struct ShowArgs {
    /// Output format
    #[arg(short = 'O', long, value_name = "FORMAT", default_value = "table", value_parser = choice(Format::CHOICES))]
    format: Format,
}

impl ConfigCommand {
    pub(crate) fn run(self, context: &Context) -> Result<(), Failure> {
        let Self::Show(args) = self;
        let lines = context.loaded.show();
        let header = ["key", "value", "source"];
        let cells = |line: &quipu_node::config::Shown| vec![line.key.clone(), line.value.clone(), line.source.clone()];
        print_list(args.format, &lines, &header, cells, &mut io::stdout().lock())
            .map_err(|error| Failure::write(&error, &"standard output"))
    }
}
