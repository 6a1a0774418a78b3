//! Plans a query on a table in memory from its types alone.

use crate::prepare::lower_with_library;
use crate::resolve::{bind_nulls, name_replaced_columns};
use quipu_calc::table::columnar::MemoryTable;
use quipu_node::config::Config;
use quipu_spec::job::{JobKind, JobSpec, TableInput};
use quipu_spec::query::{Query, TableSource};

/// Like [`TableOpener::prepare_in_process`](crate::TableOpener::prepare_in_process), without opening the path to which
/// `table` is attached. Returns `None` if the query is invalid, has lookups or options for reading, or if opening the
/// table may give warnings.
pub fn prepare_attached(query: &Query, table: &MemoryTable, config: &Config) -> Option<JobSpec> {
    let source = query.table.as_ref()?;
    if !query.lookups.is_empty() || *source != (TableSource { paths: source.paths.clone(), ..TableSource::default() }) {
        return None;
    }
    let (own, path) = (table.plain_schema()?, source.paths.first()?.display().to_string());
    let (mut spec, sources) = lower_with_library(query, config).ok()?;
    name_replaced_columns(&mut spec, &own).and_then(|()| bind_nulls(&mut spec, &own, &sources.null_as)).ok()?;
    let JobKind::Map { schema, input, .. } = &mut spec.kind else { return None };
    (*schema, *input) = (own, TableInput::Shared { path, version: None });
    Some(spec)
}
