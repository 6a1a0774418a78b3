//! Decides which logical types and schema metadata of a Parquet or Arrow table a job's output keeps.

use super::JobProgram;
use quipu_spec::evaluation::{FormulaLimits, TierChoice};
use quipu_spec::job::{JobKind, JobSpec, RowFormat, TableSchema};
use quipu_table::columnar::{drop_row_metadata, output_losses};

/// Drops the table metadata that describes the input's rows, if the job may remove or reorder rows, or writes a
/// dataset. That metadata would be wrong for the output.
pub(super) fn fit_metadata_to_rows(schema: &mut TableSchema, spec: &JobSpec) {
    if !spec.keeps_all_rows() || spec.selects_rows() || spec.sink.is_some() {
        drop_row_metadata(schema);
    }
}

/// Returns a warning for each item of the input table's metadata that other programs rely on, and that is lost when the
/// output is written in `format`.
pub fn lost_metadata(spec: &JobSpec, format: RowFormat, limits: &FormulaLimits) -> Vec<String> {
    let JobKind::Map { schema, .. } = &spec.kind else { return Vec::new() };
    if spec.reduces() || !schema.format.is_columnar() {
        return Vec::new();
    }
    let mut schema = schema.clone();
    fit_metadata_to_rows(&mut schema, spec);
    // Return early, without compiling the job, if no metadata can be lost. This is the case for most tables.
    if output_losses(&schema, &Vec::from_iter(0..schema.columns.len()), true, format).is_empty() {
        return Vec::new();
    }
    let Ok(program) = JobProgram::compile(&spec.shard_spec(), limits, TierChoice::Auto) else { return Vec::new() };
    let layout = program.layout();
    let shows_inputs = format != RowFormat::Plain || !layout.keeps_inputs();
    let unchanged = if shows_inputs { Vec::from_iter(layout.inputs()) } else { Vec::new() };
    output_losses(&schema, &unchanged, unchanged.len() < layout.cells().len(), format)
}
