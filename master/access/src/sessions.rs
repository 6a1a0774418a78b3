//! Browser sessions. A session is stored in its sealed cookie, which any master can open, so it survives the loss of a
//! master. It stands for the token that opened it and ends with that token. The job log records only logouts.

use quipu_master_store::command::{Command, Logout};
use quipu_master_store::reads::Reads;
use quipu_master_store::record::SessionId;
use quipu_master_store::{Store, StoreError};
use quipu_net::trust::{SecretError, SessionKeys};
use quipu_node::live::Live;
use quipu_spec::ids::TokenId;
use std::sync::Arc;

/// A cookie is renewed after `1 / RENEWALS` of the idle timeout, so that an active browser stays logged in.
const RENEWALS: u64 = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Credential {
    Cluster,
    Token(TokenId),
}

pub struct Sessions {
    pub keys: Live<SessionKeys>,
    /// The store that records logouts. Without a store, a logout only deletes the cookie.
    pub store: Option<Arc<Store>>,
    /// How long a session lasts without a request.
    pub idle_ms: u64,
    /// Maximum number of logouts remembered per credential.
    pub logouts_max: u32,
}

#[derive(Clone, Copy)]
struct Session {
    id: SessionId,
    /// Unix time at which the cookie was sealed.
    sealed_at_ms: u64,
}

impl Sessions {
    /// Opens a session and returns its cookie. Fails if no random bytes are available.
    pub fn open(&self, credential: Credential, now_ms: u64) -> Result<String, SecretError> {
        let token = match credential {
            Credential::Cluster => None,
            Credential::Token(token) => Some(token),
        };
        self.seal(Session { id: SessionId { token, number: rand::random() }, sealed_at_ms: now_ms })
    }

    fn seal(&self, session: Session) -> Result<String, SecretError> {
        let mut plain = [0; 32];
        plain[..24].copy_from_slice(&session.id.key());
        plain[24..].copy_from_slice(&session.sealed_at_ms.to_be_bytes());
        self.keys.get().seal(plain)
    }

    /// Returns the session of a cookie, unless the session has ended.
    fn session(&self, cookie: &str, now_ms: u64) -> Option<Session> {
        let plain: [u8; 32] = self.keys.get().open(cookie)?;
        let (id, sealed_at_ms) = plain.split_first_chunk::<24>()?;
        let session =
            Session { id: SessionId::from_key(*id), sealed_at_ms: u64::from_be_bytes(sealed_at_ms.try_into().ok()?) };
        if now_ms.saturating_sub(session.sealed_at_ms) >= self.idle_ms {
            return None;
        }
        match self.store.as_ref().map_or(Ok(false), |store| store.has_logged_out(session.id)) {
            Ok(has_ended) => (!has_ended).then_some(session),
            Err(error) => {
                tracing::error!(%error, "read the closed sessions");
                None
            }
        }
    }

    /// Returns the credential of a session that has not ended.
    pub fn find(&self, cookie: &str, now_ms: u64) -> Option<Credential> {
        let token = self.session(cookie, now_ms)?.id.token;
        Some(token.map_or(Credential::Cluster, Credential::Token))
    }

    /// Returns a fresh cookie for the session if `cookie` is due for renewal.
    pub fn renewed(&self, cookie: &str, now_ms: u64) -> Option<String> {
        let session = self.session(cookie, now_ms)?;
        let is_old = now_ms.saturating_sub(session.sealed_at_ms) >= self.idle_ms / RENEWALS;
        // If sealing fails for lack of random bytes, the browser keeps its current cookie.
        is_old.then(|| self.seal(Session { sealed_at_ms: now_ms, ..session }).ok()).flatten()
    }

    /// Ends a session on all masters. Returns once the logout is durable.
    pub async fn close(&self, cookie: &str, now_ms: u64) -> Result<(), StoreError> {
        let (Some(session), Some(store)) = (self.session(cookie, now_ms), &self.store) else { return Ok(()) };
        // Remember the logout for two idle timeouts: a master whose clock differs from ours may just have renewed a
        // copy of the cookie.
        let ends_at_ms = now_ms.saturating_add(self.idle_ms.saturating_mul(2));
        let logout = Logout { session: session.id, ends_at_ms, kept_max: self.logouts_max };
        store.decide(vec![Command::LogOut(Box::new(logout))]).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quipu_master_store::Opened;

    const IDLE_MS: u64 = 60_000;
    const CREDENTIAL: Credential = Credential::Token(TokenId(7));

    /// Returns the sessions of one master. All masters share the secret and the job log.
    fn sessions(store: &Arc<Store>) -> Sessions {
        let keys = Live::new(SessionKeys::new(&[[7; 32]]));
        Sessions { keys, store: Some(Arc::clone(store)), idle_ms: IDLE_MS, logouts_max: 2 }
    }

    fn store() -> Arc<Store> {
        Arc::new(Opened::in_memory().by_clock(|| 1_000).start(Arc::new(|_| {})).unwrap())
    }

    #[tokio::test]
    async fn logout_applies_to_all_masters() {
        let store = store();
        let cookie = sessions(&store).open(CREDENTIAL, 1_000).unwrap();
        let copy = sessions(&store).renewed(&cookie, 1_000 + IDLE_MS / 2).unwrap();
        assert_eq!(sessions(&store).find(&cookie, 1_000), Some(CREDENTIAL));
        sessions(&store).close(&cookie, 1_000).await.unwrap();
        for cookie in [&cookie, &copy] {
            assert_eq!(sessions(&store).find(cookie, 1_000), None);
        }
        let other = sessions(&store).open(Credential::Cluster, 1_000).unwrap();
        assert_eq!(sessions(&store).find(&other, 1_000), Some(Credential::Cluster));
        assert_eq!(sessions(&store).find("", 1_000), None);
    }

    #[test]
    fn active_session_does_not_expire() {
        let sessions = sessions(&store());
        let mut cookie = sessions.open(CREDENTIAL, 0).unwrap();
        assert_eq!(sessions.renewed(&cookie, IDLE_MS / 8 - 1), None);
        for used in 1..20 {
            cookie = sessions.renewed(&cookie, used * IDLE_MS / 2).unwrap();
        }
        let last = 19 * IDLE_MS / 2;
        assert_eq!(sessions.find(&cookie, last + IDLE_MS - 1), Some(CREDENTIAL));
        assert_eq!((sessions.find(&cookie, last + IDLE_MS), sessions.renewed(&cookie, last + IDLE_MS)), (None, None));
        assert_eq!(sessions.find(&cookie, 0), Some(CREDENTIAL), "at a master whose clock is behind");
    }

    #[tokio::test]
    async fn logouts_are_limited_per_credential() {
        let store = store();
        let sessions = sessions(&store);
        let person = sessions.open(Credential::Cluster, 1_000).unwrap();
        sessions.close(&person, 1_000).await.unwrap();
        for _ in 0..5 {
            let cookie = sessions.open(CREDENTIAL, 1_000).unwrap();
            sessions.close(&cookie, 1_000).await.unwrap();
            assert_eq!(sessions.find(&cookie, 1_000), None);
        }
        assert_eq!(sessions.find(&person, 1_000), None);
    }
}
