//! Options that say where results are written, and in which format.

use crate::failure::Failure;
use crate::output::Format;
use crate::output::capture::Capture;
use crate::output::chart::ChartEncoder;
use crate::output::destination::Destination;
use crate::output::encoder::{Encoder, compressed, for_reductions, for_rows};
use crate::warnings::warn_of_output_file;
use crate::{Context, Session, Terminal};
use quipu_calc::table::columnar::Codec;
use quipu_dataset::encode::{self, CellType, FormulaCells, Warn};
use quipu_spec::job::JobSpec;
use std::path::{Path, PathBuf};

/// Where output goes and in which format.
#[derive(Clone, Debug, Default)]
pub struct OutputOptions {
    /// Write to this file instead of standard output.
    pub output: Option<PathBuf>,
    /// Output format.
    pub format: Option<Format>,
    /// Compress the output.
    pub compression: Option<String>,
    /// Prefix an apostrophe to each CSV or TSV cell that a spreadsheet would run as a formula.
    pub escape_formulas: bool,
    /// A buffer that receives the output instead of standard output.
    pub capture: Option<Capture>,
}

/// Describes the job results that an encoder receives.
#[derive(Clone, Copy)]
pub(crate) struct Results<'a> {
    /// Whether the results are rows in the format that [`Format::rows`] names, rather than a document of reductions.
    pub(crate) has_rows: bool,
    /// The delimiter of rows in CSV.
    pub(crate) delimiter: u8,
    /// The job's spec, which charts and xlsx need.
    pub(crate) spec: Option<&'a JobSpec>,
}

/// Returns the codec for the extension `.gz` or `.zst`. Returns `None` for other extensions and for columnar files.
fn codec_of_file(path: &Path) -> Option<Codec> {
    match path.extension()?.to_str()? {
        _ if Format::from_extension(&path.with_extension("")).is_ok_and(|format| format.rows().is_columnar()) => None,
        "gz" => Some(Codec::Gzip),
        "zst" => Some(Codec::Zstd),
        _ => None,
    }
}

impl OutputOptions {
    /// Fails if compression is requested. `what` names an output that is never compressed.
    pub fn refuse_codec(&self, what: &str) -> Result<(), Failure> {
        match self.codec() {
            None => Ok(()),
            Some(_) => Err(Failure::usage(format!("{what} are not compressed")).hint("pipe them to gzip or zstd")),
        }
    }

    /// Returns the codec that `--compression` names, or else the codec that the output file's extension implies.
    pub(crate) fn codec(&self) -> Option<Codec> {
        let given = Codec::NAMES.into_iter().find(|(name, _)| Some(*name) == self.compression.as_deref());
        given.map(|(_, codec)| codec).or_else(|| codec_of_file(self.file()?))
    }

    /// Returns the output format: from `-O`, the file's extension, the configuration or `otherwise`, in that order.
    pub fn format_or(&self, context: &Context, otherwise: Format) -> Result<Format, Failure> {
        self.format_or_rendered(context.config().client.output.map_or(otherwise, Format::from))
    }

    /// Returns the format from `-O` or the file's extension, or else `rendered`, the format that the results already
    /// have.
    pub fn format_or_rendered(&self, rendered: Format) -> Result<Format, Failure> {
        match (&self.format, self.file()) {
            (Some(format), _) => Ok(*format),
            (None, Some(path)) if quipu_dataset::is_dir(path) => Ok(Format::Parquet),
            (None, Some(path)) if codec_of_file(path).is_some() => Format::from_extension(&path.with_extension("")),
            (None, Some(path)) if is_ordinary(path) => Format::from_extension(path),
            (None, _) => Ok(rendered),
        }
    }

    pub(crate) fn file(&self) -> Option<&Path> {
        self.output.as_deref().filter(|p| *p != Path::new("-"))
    }

    /// Returns the format in which results are passed to a host program in memory. Returns `None` if there is no host
    /// program, or if the options ask for a file or a format.
    pub(crate) fn format_of_values(&self, has_rows: bool) -> Option<Format> {
        let is_wanted = self.capture.is_some() && self.file().is_none() && self.format.is_none();
        is_wanted.then_some(if has_rows { Format::Arrow } else { Format::Json })
    }

    /// Returns the encoder that converts a job's results to the output `format`.
    pub(crate) fn encoder(
        &self,
        session: &Session,
        format: Format,
        Results { has_rows, delimiter, spec }: Results<'_>,
    ) -> Result<Box<dyn Encoder>, Failure> {
        if let Some(capture) = self.format_of_values(has_rows).and(self.capture.as_ref()) {
            capture.expect_results(spec.cloned());
            return Ok(Box::new(encode::Verbatim));
        }
        let ui = &session.ui;
        let mut encoder = match (format, has_rows, spec) {
            (Format::Xlsx, true, _) => encode::xlsx(self.warn(ui)),
            (Format::Xlsx, false, Some(spec)) => {
                encode::reductions_as_xlsx(spec, &session.formula_limits, self.warn(ui))
            }
            (Format::Chart | Format::Svg, _, Some(spec)) => ChartEncoder::for_job(format, spec, has_rows),
            (_, true, _) => for_rows(format),
            (_, false, _) => for_reductions(format),
        };
        if self.rewrites_csv(format) {
            encoder = encode::chain(encoder, self.delimited(ui, format, delimiter));
        }
        compressed(encoder, format, self.codec(), session.planner.config.worker.slots)
    }

    /// Opens the output file, standard output or the capture buffer. Refuses to write a binary `format` to a terminal.
    pub(crate) fn open(&self, ui: &Terminal, format: Format) -> Result<Destination, Failure> {
        if self.file().is_none()
            && let Some(capture) = self.capture.clone()
        {
            return Ok(Destination::Captured(Vec::new(), capture));
        }
        warn_of_output_file(ui, self.file());
        let out = Destination::open(self.file())?;
        if out.is_terminal() {
            refuse_binary(format)?;
        }
        Ok(out)
    }

    /// Opens the output of a command that writes text. For TSV or xlsx, the command writes CSV with cells of these
    /// `types`, and the destination converts it.
    pub fn open_for_text(
        &self,
        ui: &Terminal,
        format: Format,
        types: &'static [CellType],
    ) -> Result<Destination, Failure> {
        let out = self.open(ui, format)?;
        Ok(match format {
            Format::Xlsx => Destination::Encoded(encode::xlsx_of_csv(types, self.warn(ui)), Box::new(out)),
            _ if self.rewrites_csv(format) => Destination::Encoded(self.delimited(ui, format, b','), Box::new(out)),
            _ => out,
        })
    }

    /// Returns whether CSV results must be parsed and rewritten before they are written to the output.
    pub(crate) fn rewrites_csv(&self, format: Format) -> bool {
        format == Format::Tsv || (format == Format::Csv && self.formula_cells() != FormulaCells::Keep)
    }

    fn delimited(&self, ui: &Terminal, format: Format, from: u8) -> Box<dyn Encoder> {
        encode::delimited(from, if format == Format::Tsv { b'\t' } else { from }, self.formula_cells(), self.warn(ui))
    }

    fn formula_cells(&self) -> FormulaCells {
        let format_of = |path: &Path| match codec_of_file(path) {
            Some(_) => Format::from_extension(&path.with_extension("")).ok(),
            None => Format::from_extension(path).ok(),
        };
        match self.file().and_then(format_of) {
            _ if self.escape_formulas => FormulaCells::Escape,
            Some(Format::Csv | Format::Tsv) => FormulaCells::Find,
            _ => FormulaCells::Keep,
        }
    }

    /// Returns a callback that prints an encoder's warnings, each prefixed with the name of the output.
    pub(crate) fn warn(&self, ui: &Terminal) -> Warn {
        let ui = ui.clone();
        let name = self.file().map_or_else(|| "standard output".into(), |path| path.display().to_string());
        Box::new(move |text| ui.warn(&format!("{name}: {text}")))
    }
}

/// Refuses a format that a terminal cannot show.
pub(crate) fn refuse_binary(format: Format) -> Result<(), Failure> {
    let file = match format {
        Format::Xlsx => "an xlsx file",
        Format::Parquet | Format::Arrow => "a columnar file",
        _ => return Ok(()),
    };
    Err(Failure::usage(format!("{file} can't be written to a terminal")).hint("name a file with --output"))
}

/// Returns whether `path` is a regular file or does not exist. The output format is inferred from the extension only
/// for these paths, and not for a device or a pipe.
fn is_ordinary(path: &Path) -> bool {
    std::fs::metadata(path).map_or(true, |there| there.is_file())
}
