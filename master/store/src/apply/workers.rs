//! Commands on join tokens, on the workers that use one in place of the cluster secret, and on the mounts of workers.

use super::Applier;
use crate::StoreError;
use crate::command::{CommandOutcome, JoinCommand};
use crate::record::{JoinTokenRecord, JoinedRecord, MOUNTS_KEY, MountRecord, Table, encode};
use quipu_spec::ids::{NodeId, TokenId};

/// Adds a join token, and drops the expired ones.
pub(super) fn add_join_token(
    applier: &mut Applier<'_>,
    record: &JoinTokenRecord,
) -> Result<CommandOutcome, StoreError> {
    applier.drop_expired(Table::JoinTokens, |token: &JoinTokenRecord| token.expires_at_ms)?;
    applier.meta.last_token += 1;
    let token = TokenId(applier.meta.last_token);
    applier.draft.put(Table::JoinTokens, &token.0.to_be_bytes(), encode(record));
    Ok(CommandOutcome::TokenAdded(token))
}

pub(super) fn join(applier: &mut Applier<'_>, join: JoinCommand) -> Result<CommandOutcome, StoreError> {
    let JoinCommand { token, node_id, request, workers_max, expires_at_ms } = join;
    applier.drop_expired(Table::JoinedWorkers, |worker: &JoinedRecord| worker.expires_at_ms)?;
    if let Some(JoinedRecord { number, zone, .. }) =
        joined(applier, &node_id)?.filter(|known| known.token == token && known.request == request)
    {
        return Ok(CommandOutcome::Joined { number, zone });
    }
    let token_key = token.0.to_be_bytes();
    let known = applier.read::<JoinTokenRecord>(Table::JoinTokens, &token_key)?;
    let now_ms = applier.now_ms();
    let is_valid = |token: &JoinTokenRecord| token.uses_left > 0 && token.expires_at_ms > now_ms;
    let Some(mut join_token) = known.filter(is_valid) else { return Ok(CommandOutcome::Unknown) };
    if joined(applier, &node_id)?.is_some() {
        return Ok(CommandOutcome::NodeTaken);
    }
    if applier.draft.pairs(Table::JoinedWorkers, &[], &[0xff])?.len() >= workers_max as usize {
        return Ok(CommandOutcome::TooManyWorkers);
    }
    join_token.uses_left -= 1;
    applier.draft.put(Table::JoinTokens, &token_key, encode(&join_token));
    let (number, zone) = (applier.meta.last_applied, join_token.zone);
    let record = JoinedRecord { number, token, zone: zone.clone(), request, expires_at_ms };
    applier.draft.put(Table::JoinedWorkers, node_id.as_str().as_bytes(), encode(&record));
    Ok(CommandOutcome::Joined { number, zone })
}

fn joined(applier: &Applier<'_>, node_id: &NodeId) -> Result<Option<JoinedRecord>, StoreError> {
    applier.read(Table::JoinedWorkers, node_id.as_str().as_bytes())
}

pub(super) fn renew_worker(
    applier: &mut Applier<'_>,
    node_id: NodeId,
    number: u64,
    expires_at_ms: u64,
) -> Result<CommandOutcome, StoreError> {
    let Some(mut record) = joined(applier, &node_id)?.filter(|record| record.number == number) else {
        return Ok(CommandOutcome::Unknown);
    };
    record.expires_at_ms = record.expires_at_ms.max(expires_at_ms);
    applier.draft.put(Table::JoinedWorkers, node_id.as_str().as_bytes(), encode(&record));
    Ok(CommandOutcome::Done)
}

/// Expels a worker, and revokes the token that it joined with.
pub(super) fn revoke_worker(applier: &mut Applier<'_>, node_id: NodeId) -> Result<CommandOutcome, StoreError> {
    let Some(record) = joined(applier, &node_id)? else { return Ok(CommandOutcome::Unknown) };
    applier.draft.remove(Table::JoinedWorkers, node_id.as_str().as_bytes());
    applier.draft.remove(Table::JoinTokens, &record.token.0.to_be_bytes());
    applier.changes.expelled.push(node_id);
    Ok(CommandOutcome::Done)
}

pub(super) fn record_mounts(applier: &mut Applier<'_>, mounts: &[MountRecord]) -> CommandOutcome {
    applier.draft.put(Table::Pauses, MOUNTS_KEY, encode(&mounts));
    CommandOutcome::Done
}
