//! Strips a submitted spec down to the spec that a program stores and that workers receive.

use super::metadata::fit_metadata_to_rows;
use crate::names;
use quipu_formula::{become_type, declare};
use quipu_spec::dataset::Dataset;
use quipu_spec::job::{JobKind, JobSpec, QueueOptions, Scalar, TableInput};
use std::sync::Arc;

/// Removes the bindings that are null and have an entry in `null_types`. A null constant would lose its type, so
/// formulas read these variables as [supplied](super::supplied) columns instead.
pub(super) fn without_typed_nulls(spec: &Arc<JobSpec>) -> Arc<JobSpec> {
    let mut spec = Arc::clone(spec);
    if !spec.null_types.is_empty() {
        let JobSpec { bindings, null_types, .. } = Arc::make_mut(&mut spec);
        bindings.retain(|(name, value)| *value != Scalar::Empty || !null_types.contains_key(name));
    }
    spec
}

/// Returns the job's bindings, converted to the types of their declarations or of the columns whose nulls they replace.
pub fn converted_bindings(spec: &JobSpec) -> Vec<(String, Scalar)> {
    let mut bindings = spec.bindings.clone();
    declare(&mut bindings, &spec.symbols);
    if let JobKind::Map { schema, .. } = &spec.kind {
        for (name, value) in &mut bindings {
            if let Some(column) = schema.columns.iter().find(|column| column.variable == *name) {
                become_type(value, column.ty);
                if let Scalar::Float(float) = value
                    && names::is_float32(schema, &column.variable)
                {
                    // This binding replaces nulls in a 32-bit float column. Round it to 32 bits like the column's other
                    // cells, so that comparing it with its printed literal is true.
                    *float = f64::from(*float as f32);
                }
            }
        }
    }
    bindings
}

/// Returns a copy of `spec` without the formulas of an `eval`. Of the queue options, only the namespace and the cache
/// setting are kept. Bindings are converted to their declared types.
pub(super) fn lean(spec: &JobSpec) -> JobSpec {
    let mut kind = match &spec.kind {
        JobKind::Eval { .. } => JobKind::Eval { formulas: Vec::new() },
        // Omit the list of the dataset's files, because each shard is sent with the files that it reads.
        JobKind::Map { formula, condition, name, schema, input: TableInput::Dataset(dataset) } => JobKind::Map {
            formula: formula.clone(),
            condition: condition.clone(),
            name: name.clone(),
            schema: schema.clone(),
            input: TableInput::Dataset(Dataset { parts: Vec::new(), upload: dataset.upload.clone() }),
        },
        kind => kind.clone(),
    };
    if let JobKind::Map { schema, .. } = &mut kind {
        fit_metadata_to_rows(schema, spec);
    }
    JobSpec {
        kind,
        bindings: converted_bindings(spec),
        symbols: spec.symbols.clone(),
        on_error: spec.on_error,
        reductions: spec.reductions.clone(),
        exact: spec.exact,
        exact_quantiles: spec.exact_quantiles,
        format: spec.format,
        deadline_ms: spec.deadline_ms,
        name: spec.name.clone(),
        // Keep the namespace, because workers divide their executors among namespaces.
        queue: QueueOptions {
            namespace: spec.queue.namespace.clone(),
            cache: spec.queue.cache && spec.queue.verify_permille == 0,
            ..QueueOptions::default()
        },
        set: spec.set.clone(),
        lets: spec.lets.clone(),
        lookups: spec.lookups.clone(),
        totals_in_lookup_keys: spec.totals_in_lookup_keys,
        over: spec.over.clone(),
        uncertainty: spec.uncertainty.clone(),
        draws: spec.draws.clone(),
        select: spec.select.clone(),
        aggregates: spec.aggregates.clone(),
        by: spec.by.clone(),
        by_names: spec.by_names.clone(),
        having: spec.having.clone(),
        order_by: spec.order_by.clone(),
        unique: spec.unique.clone(),
        drop: spec.drop.clone(),
        rename: spec.rename.clone(),
        sources: None,
        listings: Default::default(),
        sink: None,
        commit: spec.commit,
        output_read: spec.overwritten_read(),
        results: spec.results.clone(),
        sort: spec.sort.clone(),
        limit: spec.limit,
        end_row: spec.end_row,
        copy_chunks: spec.copy_chunks,
        copy_zstd: spec.copy_zstd,
        copy_parts: spec.copy_parts,
        copied_group_rows: None,
        keyed_text: spec.keyed_text.clone(),
        sort_columns: spec.sort_columns.clone(),
        client_limit: if spec.client_selects_rows() && !spec.row_sort_keys().is_empty() {
            spec.client_limit
        } else {
            None
        },
        null_types: spec.null_types.clone(),
        warnings: Vec::new(),
    }
}
