//! Commands on the user-defined functions of namespaces.

use super::Applier;
use crate::StoreError;
use crate::command::CommandOutcome;
use crate::record::{FunctionRecord, Table, encode};
use quipu_spec::access::Namespace;

/// Adds a function, or replaces it with the next version.
pub(super) fn add_function(
    applier: &mut Applier<'_>,
    mut record: FunctionRecord,
) -> Result<CommandOutcome, StoreError> {
    let key = FunctionRecord::key(&record.namespace, &record.name);
    let before: Option<FunctionRecord> = applier.read(Table::Functions, &key)?;
    record.version = before.map_or(0, |before| before.version) + 1;
    record.added_at_ms = applier.now_ms();
    applier.draft.put(Table::Functions, &key, encode(&record));
    applier.changes.functions.push((record.namespace.clone(), record.name.clone(), Some(record)));
    Ok(CommandOutcome::Done)
}

pub(super) fn remove_function(
    applier: &mut Applier<'_>,
    namespace: Namespace,
    name: String,
) -> Result<CommandOutcome, StoreError> {
    let key = FunctionRecord::key(&namespace, &name);
    if applier.draft.get(Table::Functions, &key)?.is_none() {
        return Ok(CommandOutcome::Unknown);
    }
    applier.draft.remove(Table::Functions, &key);
    applier.changes.functions.push((namespace, name, None));
    Ok(CommandOutcome::Done)
}
