//! API tokens. An operator creates a token and sees it once; the job log and the table in memory keep only its digest.

use crate::rate::UnitRate;
use parking_lot::RwLock;
use quipu_api::service::{Code, ErrorKind, ServiceError};
use quipu_master_store::Store;
use quipu_master_store::apply::Changes;
use quipu_master_store::command::{Command, CommandOutcome};
use quipu_master_store::record::TokenRecord;
use quipu_master_store::sequencer::unix_ms;
use quipu_master_store::store_error;
use quipu_net::trust::random_token;
use quipu_spec::access::{Caller, IssuedToken, Namespace, NewToken, TOKEN_NAME_BYTES_MAX, TokenView};
use quipu_spec::ids::TokenId;
use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// The prefix of every token, by which people and secret scanners recognise it.
const TOKEN_PREFIX: &str = "qp_";
/// The maximum lifetime in milliseconds of a token that expires.
const EXPIRES_MAX_MS: u64 = 100 * 365 * 24 * 3_600_000;
/// The thread time of expensive formulas that counts as one request against a token's rate limit. At the default rate
/// limit, a token can keep one thread busy.
const TIME_OF_REQUEST: Duration = Duration::from_micros(100);

pub struct Token {
    pub caller: Caller,
    digest: [u8; 32],
    view: TokenView,
    rate: UnitRate,
    revoked: CancellationToken,
}

impl Token {
    fn new(id: TokenId, record: &TokenRecord, requests_per_s: u32) -> Self {
        let rate = UnitRate::per_second(record.requests_per_s.unwrap_or(requests_per_s));
        let caller = Caller {
            token: Some(id),
            name: record.name.as_str().into(),
            role: record.role,
            namespace: record.namespace.clone(),
        };
        let view = TokenView {
            id,
            name: record.name.clone(),
            role: record.role,
            namespace: record.namespace.clone(),
            created_at_ms: record.created_at_ms,
            expires_at_ms: record.expires_at_ms,
            requests_per_s: record.requests_per_s,
        };
        Self { caller, digest: record.digest, view, rate, revoked: CancellationToken::new() }
    }

    pub fn id(&self) -> TokenId {
        self.view.id
    }

    /// Counts a request. If the token's rate is used up, returns how long to wait as the error.
    pub fn count_request(&self) -> Result<(), Duration> {
        self.rate.take_one()
    }

    /// Charges `count` requests to the token's rate limit, one for each formula that a request has beyond its first.
    pub fn charge_formulas(&self, count: usize) {
        self.rate.charge(count as u64);
    }

    /// Charges the thread time of expensive formulas.
    pub fn charge_time(&self, time: Duration) {
        self.rate.charge((time.as_nanos() / TIME_OF_REQUEST.as_nanos()) as u64);
    }

    /// Returns a signal that is cancelled when the token is revoked, so that anything opened with the token can be
    /// closed.
    pub fn revoked(&self) -> &CancellationToken {
        &self.revoked
    }

    /// Returns the token's remaining lifetime, or `None` if it never expires.
    pub fn expires_in(&self) -> Option<Duration> {
        self.view.expires_at_ms.map(|at_ms| Duration::from_millis(at_ms.saturating_sub(unix_ms())))
    }

    fn has_expired(&self) -> bool {
        self.view.expires_at_ms.is_some_and(|at_ms| at_ms <= unix_ms())
    }
}

#[derive(Default)]
pub struct TokenTable {
    inner: RwLock<TokenIndexes>,
    tokens_max: usize,
    /// The default rate limit, for tokens without their own limit.
    requests_per_s: u32,
}

impl fmt::Debug for TokenTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TokenTable").finish_non_exhaustive()
    }
}

#[derive(Default)]
struct TokenIndexes {
    by_id: BTreeMap<TokenId, Arc<Token>>,
    by_digest: HashMap<[u8; 32], Arc<Token>>,
    /// The number of tokens scoped to each namespace.
    namespaces: BTreeMap<Namespace, usize>,
}

impl TokenTable {
    pub fn new(records: Vec<(TokenId, TokenRecord)>, tokens_max: usize, requests_per_s: u32) -> Self {
        let table = Self { inner: RwLock::default(), tokens_max, requests_per_s };
        for (id, record) in records {
            table.insert(id, &record);
        }
        table
    }

    fn insert(&self, id: TokenId, record: &TokenRecord) {
        let token = Arc::new(Token::new(id, record, self.requests_per_s));
        let mut inner = self.inner.write();
        inner.by_digest.insert(token.digest, Arc::clone(&token));
        if let Some(namespace) = &record.namespace {
            *inner.namespaces.entry(namespace.clone()).or_default() += 1;
        }
        inner.by_id.insert(id, token);
    }

    /// Removes a token and signals its revocation. Returns false if it did not exist.
    fn remove(&self, id: TokenId) -> bool {
        let mut inner = self.inner.write();
        let Some(token) = inner.by_id.remove(&id) else { return false };
        inner.by_digest.remove(&token.digest);
        token.revoked.cancel();
        if let Some(namespace) = &token.caller.namespace
            && let Some(count) = inner.namespaces.get_mut(namespace)
        {
            *count -= 1;
            if *count == 0 {
                inner.namespaces.remove(namespace);
            }
        }
        true
    }

    /// Updates this table with the token changes that the store has committed, including changes that another master
    /// proposed.
    pub fn apply(&self, changes: &Changes) {
        for (id, record) in &changes.tokens {
            match record {
                Some(record) => self.insert(*id, record),
                None => drop(self.remove(*id)),
            }
        }
    }

    /// Returns the token whose secret is `text`, unless it has expired. Tokens are looked up by digest, so the time of
    /// a lookup reveals nothing about their secrets.
    pub fn find(&self, text: &str) -> Option<Arc<Token>> {
        if !text.starts_with(TOKEN_PREFIX) {
            return None;
        }
        let digest = digest_of(text);
        let inner = self.inner.read();
        inner.by_digest.get(&digest).filter(|token| !token.has_expired()).cloned()
    }

    /// Returns the token with this id, unless it is revoked or expired.
    pub fn get(&self, id: TokenId) -> Option<Arc<Token>> {
        let inner = self.inner.read();
        inner.by_id.get(&id).filter(|token| !token.has_expired()).cloned()
    }

    /// Returns whether any token is scoped to this namespace.
    pub fn names(&self, namespace: &Namespace) -> bool {
        let inner = self.inner.read();
        inner.namespaces.contains_key(namespace)
    }

    /// Returns all tokens, ordered by id. Expired tokens are listed until they are revoked.
    pub fn all(&self) -> Vec<TokenView> {
        let inner = self.inner.read();
        inner.by_id.values().map(|token| token.view.clone()).collect()
    }

    /// Issues a token, which is valid once it is durable.
    pub async fn issue(&self, store: &Store, new: NewToken) -> Result<IssuedToken, ServiceError> {
        if !store.is_durable() {
            return Err(ServiceError::new(Code::NoTokens, "an embedded cluster takes no tokens; give --cluster"));
        }
        if new.name.is_empty() || new.name.len() > TOKEN_NAME_BYTES_MAX || new.name.chars().any(char::is_control) {
            let message = format!("a token's name has 1 to {TOKEN_NAME_BYTES_MAX} bytes and no control characters");
            return Err(ServiceError::new(Code::BadTokenName, message));
        }
        if new.requests_per_s == Some(0) {
            return Err(ServiceError::new(
                Code::BadTokenRate,
                "a token's rate limit must be above 0 requests per second",
            ));
        }
        if new.expires_in_ms.is_some_and(|ms| ms == 0 || ms > EXPIRES_MAX_MS) {
            return Err(ServiceError::new(
                Code::BadTokenExpiry,
                format!("a token expires after 1 to {EXPIRES_MAX_MS} ms, or never"),
            ));
        }
        let count = self.inner.read().by_id.len();
        if count >= self.tokens_max {
            let message = format!("there are {count} tokens already (limits.tokens_max); revoke some");
            return Err(ServiceError::new(Code::TooManyTokens, message).with_kind(ErrorKind::TooLarge));
        }
        let secret = random_token(TOKEN_PREFIX)
            .map_err(|cause| ServiceError::new(Code::NoRandom, format!("make a token: {cause}")))?;
        let now_ms = unix_ms();
        let record = TokenRecord {
            name: new.name,
            role: new.role,
            namespace: new.namespace,
            digest: digest_of(&secret),
            created_at_ms: now_ms,
            expires_at_ms: new.expires_in_ms.map(|ms| now_ms.saturating_add(ms)),
            requests_per_s: new.requests_per_s,
        };
        let outcome = store.decide(vec![Command::AddToken(Box::new(record.clone()))]).await.map_err(store_error)?;
        let [CommandOutcome::TokenAdded(id)] = outcome[..] else {
            return Err(ServiceError::new(Code::Store, format!("the store answered {outcome:?}")));
        };
        let token = Token::new(id, &record, self.requests_per_s).view;
        Ok(IssuedToken { token, secret: secret.as_str().to_owned() })
    }

    /// Revokes a token. The revocation takes effect from the next request, even before it is durable.
    pub async fn revoke(&self, store: &Store, id: TokenId) -> Result<(), ServiceError> {
        let was_there = self.remove(id);
        let outcome = store.decide(vec![Command::RevokeToken(id)]).await.map_err(store_error)?;
        if !was_there && matches!(outcome[..], [CommandOutcome::Unknown]) {
            let message = format!("there is no token {id}; `quipu token list` lists them");
            return Err(ServiceError::new(Code::UnknownToken, message));
        }
        Ok(())
    }
}

pub fn digest_of(text: &str) -> [u8; 32] {
    *blake3::hash(text.as_bytes()).as_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use quipu_master_store::Opened;
    use quipu_spec::access::AccessRole;

    #[tokio::test]
    async fn token_table_reflects_added_and_revoked_tokens() {
        let table = Arc::new(TokenTable::new(Vec::new(), 10, 1));
        let observer = Arc::clone(&table);
        let store = Opened::in_memory().start(Arc::new(move |changes| observer.apply(changes))).expect("starts");
        let record = TokenRecord {
            name: "reader".into(),
            role: AccessRole::Read,
            namespace: Some(Namespace::default()),
            digest: digest_of("qp_text"),
            created_at_ms: 0,
            expires_at_ms: None,
            requests_per_s: None,
        };
        store.decide(vec![Command::AddToken(Box::new(record))]).await.expect("decided");
        let token = table.find("qp_text").expect("it is known");
        assert!(table.names(&Namespace::default()) && !token.revoked().is_cancelled());
        store.decide(vec![Command::RevokeToken(token.id())]).await.expect("decided");
        assert!(table.find("qp_text").is_none() && !table.names(&Namespace::default()));
        assert!(token.revoked().is_cancelled(), "revocation is signalled");
    }
}
