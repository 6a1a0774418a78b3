//! Commands on client tokens and browser sessions.

use super::Applier;
use crate::StoreError;
use crate::command::{CommandOutcome, Logout};
use crate::record::{LogoutRecord, Table, TokenRecord, decode, encode};
use bytes::Bytes;
use quipu_spec::ids::TokenId;
use std::collections::BTreeMap;

/// Returns the logged-out sessions of a token. Token 0 is the cluster token.
fn logouts(applier: &Applier<'_>, token: u64) -> Result<BTreeMap<Vec<u8>, Bytes>, StoreError> {
    let from = token.to_be_bytes();
    applier.draft.pairs(Table::Logouts, &from, &[&from[..], &[0xff; 17]].concat())
}

pub(super) fn log_out(applier: &mut Applier<'_>, logout: Logout) -> Result<CommandOutcome, StoreError> {
    let Logout { session, ends_at_ms, kept_max } = logout;
    applier.drop_expired(Table::Logouts, |logout: &LogoutRecord| logout.ends_at_ms)?;
    let mut kept = Vec::new();
    for (key, record) in logouts(applier, session.token.map_or(0, |token| token.0))? {
        kept.push((decode::<LogoutRecord>(Table::Logouts, &record)?.ends_at_ms, key));
    }
    kept.sort();
    let over = (kept.len() + 1).saturating_sub(kept_max.max(1) as usize);
    for (_, key) in kept.iter().take(over) {
        applier.draft.remove(Table::Logouts, key);
    }
    applier.draft.put(Table::Logouts, &session.key(), encode(&LogoutRecord { ends_at_ms }));
    Ok(CommandOutcome::Done)
}

pub(super) fn add_token(applier: &mut Applier<'_>, record: TokenRecord) -> Result<CommandOutcome, StoreError> {
    applier.meta.last_token += 1;
    let token = TokenId(applier.meta.last_token);
    applier.draft.put(Table::Tokens, &token.0.to_be_bytes(), encode(&record));
    applier.changes.tokens.push((token, Some(record)));
    Ok(CommandOutcome::TokenAdded(token))
}

/// Revokes a client token or a join token; both are numbered from one counter.
pub(super) fn revoke_token(applier: &mut Applier<'_>, token: TokenId) -> Result<CommandOutcome, StoreError> {
    let key = token.0.to_be_bytes();
    let mut known = false;
    for table in [Table::Tokens, Table::JoinTokens] {
        known |= applier.draft.get(table, &key)?.is_some();
        applier.draft.remove(table, &key);
    }
    for logout in logouts(applier, token.0)?.keys() {
        applier.draft.remove(Table::Logouts, logout);
    }
    applier.changes.tokens.push((token, None));
    Ok(if known { CommandOutcome::Done } else { CommandOutcome::Unknown })
}
