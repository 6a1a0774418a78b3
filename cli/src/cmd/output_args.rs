//! Options that say where results are written, and in which format.

use crate::cmd::Context;
use crate::failure::Failure;
use crate::output::Format;
use clap::Args;
use quipu_calc::table::columnar::Codec;
use std::path::{Path, PathBuf};

/// Where output goes and in which form.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Output")]
pub(crate) struct OutputArgs {
    /// Write to this file instead of standard output
    ///
    /// The file is created or replaced atomically when the job succeeds. A failure or Ctrl-C leaves it unchanged. `-`
    /// is standard output.
    #[arg(short = 'o', long, value_name = "FILE")]
    pub(crate) output: Option<PathBuf>,

    /// Output format
    ///
    /// The default follows the extension of --output, then client.output. Otherwise it is plain for formulas and csv
    /// for rows; for reductions it is table on a terminal and json elsewhere.
    #[arg(short = 'O', long, value_name = "FORMAT")]
    pub(crate) format: Option<Format>,

    /// Compress the output
    ///
    /// Parquet supports every codec and defaults to snappy. Arrow supports lz4 and zstd. Text supports gzip and zstd,
    /// which the extensions .gz and .zst of --output also select.
    #[arg(long, value_name = "CODEC", value_parser = Codec::NAMES.map(|(name, _)| name))]
    compression: Option<String>,
}

/// The codec that the ending of a file of text names.
fn codec_of_file(path: &Path) -> Option<Codec> {
    match path.extension()?.to_str()? {
        _ if Format::of_file(&path.with_extension("")).is_ok_and(|format| format.rows().is_columnar()) => None,
        "gz" => Some(Codec::Gzip),
        "zst" => Some(Codec::Zstd),
        _ => None,
    }
}

impl OutputArgs {
    /// For outputs that are never compressed.
    pub(crate) fn refuse_codec(&self, what: &str) -> Result<(), Failure> {
        match self.codec() {
            None => Ok(()),
            Some(_) => Err(Failure::usage(format!("{what} are not compressed")).hint("pipe them to gzip or zstd")),
        }
    }

    /// The codec: as given, or by the file's ending.
    pub(crate) fn codec(&self) -> Option<Codec> {
        let given = Codec::NAMES.into_iter().find(|(name, _)| Some(*name) == self.compression.as_deref());
        given.map(|(_, codec)| codec).or_else(|| codec_of_file(self.file()?))
    }

    /// The output format: as given, by the file's ending, as configured, or `otherwise`.
    pub(crate) fn format_or(&self, context: &Context, otherwise: Format) -> Result<Format, Failure> {
        self.format_or_rendered(context.config().client.output.map_or(otherwise, Format::from))
    }

    /// The same for existing results, which are in the format `rendered`.
    pub(crate) fn format_or_rendered(&self, rendered: Format) -> Result<Format, Failure> {
        match (&self.format, self.file()) {
            (Some(format), _) => Ok(*format),
            (None, Some(path)) if quipu_dataset::is_folder(path) => Ok(Format::Parquet),
            (None, Some(path)) if codec_of_file(path).is_some() => Format::of_file(&path.with_extension("")),
            (None, Some(path)) if is_ordinary(path) => Format::of_file(path),
            (None, _) => Ok(rendered),
        }
    }

    pub(crate) fn file(&self) -> Option<&Path> {
        self.output.as_deref().filter(|p| *p != Path::new("-"))
    }
}

/// Whether the ending of this path names a format: not for devices and pipes.
fn is_ordinary(path: &Path) -> bool {
    std::fs::metadata(path).map_or(true, |there| there.is_file())
}
