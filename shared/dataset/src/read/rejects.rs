//! Lists the failed rows of a job as CSV.
//!
//! A job records how many rows failed, but keeps the errors of only the first few. Row errors are deterministic, so the
//! job is rerun locally to find the rest, stopping at the last failed row.

use super::local::LocalTable;
use super::local_windows::LocalLookups;
use crate::error::DatasetError;
use quipu_calc::lookup::LoadedLookup;
use quipu_calc::program::{JobProgram, ProgramInput, RunControl};
use quipu_calc::render::record::csv_line;
use quipu_calc::table::dataset::RowLocation;
use quipu_spec::BLOCK_ROWS;
use quipu_spec::block::RowError;
use quipu_spec::evaluation::{FormulaLimits, TierChoice};
use quipu_spec::job::JobSpec;
use std::io::Write;
use std::sync::Arc;

const HEADER: [&str; 6] = ["file", "line", "row", "code", "reason", "text"];

impl LocalTable {
    /// Writes the file, line, error and text of each row on which `spec` fails. `first_failed` (0-based) and `rows_failed`
    /// come from the finished job.
    ///
    /// # Errors
    /// If the table cannot be read, `out` fails, or the number of failed rows differs from `rows_failed`.
    pub fn write_rejects(
        &self,
        spec: &JobSpec,
        lookups: &[Arc<LoadedLookup>],
        limits: &FormulaLimits,
        first_failed: Option<u64>,
        rows_failed: u64,
        out: &mut dyn Write,
    ) -> Result<(), DatasetError> {
        self.write_rejects_checked(spec, lookups, limits, first_failed, rows_failed, out).map(drop)
    }

    /// Like [`Self::write_rejects`], and returns a warning if a row of Parquet or Arrow was written without its text.
    pub fn write_rejects_checked(
        &self,
        spec: &JobSpec,
        lookups: &[Arc<LoadedLookup>],
        limits: &FormulaLimits,
        first_failed: Option<u64>,
        rows_failed: u64,
        out: &mut dyn Write,
    ) -> Result<Option<String>, DatasetError> {
        let mut omission = None;
        out.write_all(&csv_line(HEADER, b',')).map_err(internal)?;
        if let Some(first) = first_failed {
            // A shard that copies chunks would read beyond the rows of its lookups.
            let spec = &JobSpec { copy_parts: false, ..spec.clone() };
            let program = JobProgram::compile(spec, limits, TierChoice::Auto).map_err(internal)?;
            let (rows, control) = (self.count_rows()?, Arc::new(RunControl::keeping_errors()));
            let (mut next, mut found) = (first / BLOCK_ROWS * BLOCK_ROWS, 0);
            let lookups = LocalLookups::new(self, rows, &program, lookups).map_err(internal)?;
            while next < rows && found < rows_failed {
                let shard = next..rows.min((next / Self::SHARD_ROWS + 1) * Self::SHARD_ROWS);
                let spans = self.spans(&shard)?;
                let input = ProgramInput::Dataset(Arc::clone(&spans));
                let lookups = &lookups.for_rows(&shard).map_err(internal)?;
                let output =
                    program.run_with(shard.clone(), &input, lookups, &control, &self.memory).map_err(internal)?;
                let failed: Vec<u64> = output.errors.iter().map(|error| error.row - shard.start).collect();
                let mut pending = output.errors.iter().zip(spans.locations(&self.schema, &failed)?);
                if self.schema.format.is_columnar() && !failed.is_empty() {
                    let mut written = Ok(());
                    // A column that the job does not read may be unreadable. The remaining rows then have no text.
                    let read = spans.json_rows(&self.schema, shard.clone(), &failed, &self.memory, &mut |text| {
                        if text.is_empty() {
                            omission.get_or_insert_with(|| "a row is too long".to_owned());
                        }
                        if let (Ok(()), Some((error, position))) = (&written, pending.next()) {
                            let position = RowLocation { text: text.to_vec().into(), ..position };
                            written = out.write_all(&csv_line(record(error, position), b','));
                        }
                    });
                    written.map_err(internal)?;
                    omission = omission.or(read.err().map(|error| error.to_string()));
                }
                for (error, position) in pending {
                    out.write_all(&csv_line(record(error, position), b',')).map_err(internal)?;
                }
                (next, found) = (shard.end - output.rows_left, found + output.failed);
            }
            if found != rows_failed {
                return Err(internal(format_args!(
                    "the job had {rows_failed} failed rows, but the table now has {found}; has it changed?"
                )));
            }
        }
        out.flush().map_err(internal)?;
        Ok(omission.map(|reason| format!("the rejects lack the cells of some failed rows: {reason}")))
    }
}

fn internal(error: impl std::fmt::Display) -> DatasetError {
    DatasetError::Rejects(error.to_string())
}

fn record(error: &RowError, RowLocation { file, row, line, text }: RowLocation) -> impl Iterator<Item = Vec<u8>> {
    let line = line.map(|line| line.to_string()).unwrap_or_default();
    let fields = [file, line, row.to_string(), error.code.to_string(), error.message.clone()];
    fields.into_iter().map(String::into_bytes).chain([text.into()])
}
