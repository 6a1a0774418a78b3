//! `quipu dataset`: maintains datasets.

use crate::cmd::{Context, parse};
use crate::failure::{Exit, Failure};
use crate::output::destination::Destination;
use clap::{Args, Subcommand};
use quipu_dataset::DatasetDir;
use std::io::Write;
use std::time::Duration;

/// Maintain datasets written with -o DIR/
#[derive(Debug, Subcommand)]
pub enum DatasetCommand {
    /// Remove the files left by unfinished runs, and print their names
    ///
    /// Only files that Quipu has written and that no manifest names are removed. An interrupted commit is completed.
    #[command(after_long_help = "\
Examples:
  quipu dataset clean s3://lake/revenue/ --dry-run
  quipu dataset clean revenue/ --older-than 2h")]
    Clean(CleanArgs),
}

#[derive(Debug, Args)]
pub struct CleanArgs {
    /// The dataset: a path or a URL
    #[arg(value_name = "DATASET")]
    dir: String,

    /// Keep unfinished runs that have written a file within this time; the others are aborted
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = parse::duration)]
    older_than: Duration,

    /// Clean a directory in which no run was ever committed, removing the files of all runs
    #[arg(long)]
    without_manifest: bool,

    /// Only update the manifest: drop its entries for deleted files, such as old partitions
    #[arg(long, conflicts_with_all = ["older_than", "without_manifest"])]
    forget_missing: bool,

    /// Print the names without removing anything
    #[arg(long)]
    dry_run: bool,
}

impl DatasetCommand {
    pub fn run(self, context: &Context) -> Result<(), Failure> {
        let Self::Clean(CleanArgs { dir, older_than, without_manifest, forget_missing, dry_run }) = self;
        let dir = DatasetDir::new(&dir, &context.config().limits)?;
        if !without_manifest && !dir.has_manifest()? {
            // Without a manifest, the directory may be a subdirectory or a copy of a dataset, and all its files would
            // look abandoned.
            return Err(Failure::new(
                Exit::NoInput,
                format!("{} has no manifest that lists its committed files", dir.root),
            )
            .hint(if forget_missing {
                "name the dataset's top directory"
            } else {
                "name the dataset's top directory; to remove the files of all runs here, give --without-manifest"
            }));
        }
        let mut out = Destination::open(None)?;
        let paths = match (forget_missing, dry_run) {
            (true, true) => dir.missing_files()?,
            (true, false) => dir.forget_missing()?,
            (false, true) => dir.abandoned_files(older_than)?.collect::<Result<_, _>>()?,
            (false, false) => dir.clean(older_than)?,
        };
        for path in paths {
            writeln!(out, "{path}").map_err(|error| out.failure(&error))?;
        }
        out.commit()
    }
}
