//! Membership of workers that lack the cluster secret: join tokens, admitted workers and revocations. Each join and
//! each new connection reads this state from the store, since both are rare.

use crate::nodes::NodeTable;
use async_trait::async_trait;
use quipu_api::service::{Code, ErrorKind, ServiceError};
use quipu_master_store::command::{Command, CommandOutcome, JoinCommand};
use quipu_master_store::reads::Reads;
use quipu_master_store::record::JoinTokenRecord;
use quipu_master_store::sequencer::unix_ms;
use quipu_master_store::{Store, StoreError, store_error};
use quipu_net::link::{JoinApplication, JoinRefusal, WorkerRegistry};
use quipu_net::membership::LABEL_BYTES_MAX;
use quipu_net::trust::{Fingerprint, JoinToken, JoinedWorker};
use quipu_node::config::LimitsConfig;
use quipu_spec::access::{
    IssuedJoinToken, JOIN_TOKEN_EXPIRES_MS_MAX, JOIN_TOKEN_USES_MAX, JoinTokenView, NewJoinToken,
};
use quipu_spec::ids::NodeId;
use std::sync::Arc;
use std::time::Duration;

/// The registry of workers that joined with a token instead of the cluster's secret.
pub struct JoinedWorkers {
    store: Arc<Store>,
    nodes: Arc<NodeTable>,
    /// The fingerprint of the authority by which workers recognise the cluster; `None` if the operator's own authority
    /// signs the certificates.
    authority: Option<Fingerprint>,
    workers_max: u32,
    tokens_max: usize,
    certificate_ms: u64,
}

impl JoinedWorkers {
    pub fn new(
        store: Arc<Store>,
        nodes: Arc<NodeTable>,
        authority: Option<Fingerprint>,
        limits: &LimitsConfig,
    ) -> Self {
        Self {
            store,
            nodes,
            authority,
            workers_max: limits.joined_workers_max,
            tokens_max: limits.tokens_max,
            certificate_ms: limits.worker_certificate_ms,
        }
    }

    /// Issues a join token, which is valid once it is durable.
    pub async fn issue(&self, new: NewJoinToken) -> Result<IssuedJoinToken, ServiceError> {
        let Some(authority) = self.authority else {
            let message =
                "this cluster uses an external certificate authority, which must also sign the workers' certificates";
            return Err(ServiceError::new(Code::NoJoining, message));
        };
        let refuse = |message: String| Err(ServiceError::new(Code::BadJoinToken, message));
        if new.zone.len() > LABEL_BYTES_MAX || new.zone.chars().any(char::is_control) {
            return refuse(format!("a zone has at most {LABEL_BYTES_MAX} bytes and no control characters"));
        }
        if !(1..=JOIN_TOKEN_USES_MAX).contains(&new.uses) {
            return refuse(format!("a join token has 1 to {JOIN_TOKEN_USES_MAX} uses"));
        }
        if !(1..=JOIN_TOKEN_EXPIRES_MS_MAX).contains(&new.expires_in_ms) {
            return refuse(format!("a join token expires after 1 to {JOIN_TOKEN_EXPIRES_MS_MAX} ms"));
        }
        let now_ms = unix_ms();
        let good = self.store.join_tokens().map_err(store_error)?.into_iter();
        let count = good.filter(|(_, record)| record.expires_at_ms > now_ms).count();
        if count >= self.tokens_max {
            let message = format!("there are {count} join tokens already (limits.tokens_max); revoke some");
            return Err(ServiceError::new(Code::TooManyTokens, message).with_kind(ErrorKind::TooLarge));
        }
        let secret = JoinToken::new_secret()
            .map_err(|cause| ServiceError::new(Code::NoRandom, format!("make a join token: {cause}")))?;
        let record = JoinTokenRecord {
            digest: JoinToken::digest_of(&secret),
            zone: new.zone,
            uses_left: new.uses,
            created_at_ms: now_ms,
            expires_at_ms: now_ms.saturating_add(new.expires_in_ms),
        };
        let (zone, uses, expires_at_ms) = (record.zone.clone(), record.uses_left, record.expires_at_ms);
        match self.decide(Command::AddJoinToken(Box::new(record))).await.map_err(store_error)? {
            CommandOutcome::TokenAdded(id) => {
                let secret = JoinToken { id, authority, secret }.to_text().as_str().to_owned();
                Ok(IssuedJoinToken { id, zone, uses, expires_at_ms, secret })
            }
            outcome => Err(ServiceError::new(Code::Store, format!("the store answered {outcome:?}"))),
        }
    }

    pub fn tokens(&self) -> Result<Vec<JoinTokenView>, ServiceError> {
        let (all, now_ms) = (self.store.join_tokens().map_err(store_error)?, unix_ms());
        let good = all.into_iter().filter(|(_, token)| token.uses_left > 0 && token.expires_at_ms > now_ms);
        let view = |(id, JoinTokenRecord { zone, uses_left, created_at_ms, expires_at_ms, .. })| JoinTokenView {
            id,
            zone,
            uses_left,
            created_at_ms,
            expires_at_ms,
        };
        Ok(good.map(view).collect())
    }

    /// Expels a worker: once this is durable, its certificate is refused and its links are closed. Its join token is
    /// removed too, or the worker could rejoin under another name.
    pub async fn revoke(&self, node: &NodeId) -> Result<(), ServiceError> {
        match self.decide(Command::RevokeWorker(node.clone())).await.map_err(store_error)? {
            CommandOutcome::Done => {
                tracing::warn!(node_id = %node, "worker revoked");
                Ok(())
            }
            _ => {
                let message = format!(
                    "{node} has not joined with a token: there is nothing to revoke. To exclude a node that holds the \
                     cluster's secret, rotate the secret"
                );
                Err(ServiceError::new(Code::NotJoined, message))
            }
        }
    }

    async fn decide(&self, command: Command) -> Result<CommandOutcome, StoreError> {
        let outcomes = self.store.decide(vec![command]).await?;
        Ok(outcomes.into_iter().next().unwrap_or(CommandOutcome::Ignored))
    }

    fn certificate_ends_ms(&self) -> u64 {
        unix_ms().saturating_add(self.certificate_ms)
    }
}

#[async_trait]
impl WorkerRegistry for JoinedWorkers {
    async fn join(&self, application: JoinApplication<'_>) -> Result<JoinedWorker, JoinRefusal> {
        let store_failure = |error: StoreError| JoinRefusal::Unavailable(error.to_string());
        let JoinApplication { token, secret, node_id, request } = application;
        // Check the token with a read first, so that an invalid token causes no write.
        let known = self.store.join_token(token).map_err(store_failure)?;
        let is_right = |record: &JoinTokenRecord| blake3::Hash::from(record.digest) == blake3::Hash::from(secret);
        if !known.as_ref().is_some_and(is_right) {
            return Err(JoinRefusal::BadToken);
        }
        // A worker that has lost its key keeps its membership: reusing its former request id makes the store treat this
        // join as a repeated request.
        let is_valid = known.is_some_and(|record| record.uses_left > 0 && record.expires_at_ms > unix_ms());
        let former = self.store.joined_worker(node_id).map_err(store_failure)?;
        let former = former.filter(|former| is_valid && former.token == token && !self.nodes.is_connected(node_id));
        let request = former.as_ref().map_or(request, |former| former.request);
        let command = Command::Join(Box::new(JoinCommand {
            token,
            node_id: node_id.clone(),
            request,
            workers_max: self.workers_max,
            expires_at_ms: self.certificate_ends_ms(),
        }));
        match self.decide(command).await.map_err(store_failure)? {
            CommandOutcome::Joined { number, zone } => {
                tracing::info!(%node_id, zone, token = %token, "worker joined with a token");
                let worker = JoinedWorker { node_id: node_id.clone(), number, zone };
                if former.is_some() {
                    self.renew(&worker).await?;
                }
                Ok(worker)
            }
            CommandOutcome::NodeTaken => Err(JoinRefusal::NodeTaken(node_id.clone())),
            CommandOutcome::TooManyWorkers => Err(JoinRefusal::Full(self.workers_max)),
            _ => Err(JoinRefusal::BadToken),
        }
    }

    async fn renew(&self, worker: &JoinedWorker) -> Result<(), JoinRefusal> {
        let (node_id, number) = (worker.node_id.clone(), worker.number);
        let command = Command::RenewWorker { node_id, number, expires_at_ms: self.certificate_ends_ms() };
        match self.decide(command).await.map_err(|error| JoinRefusal::Unavailable(error.to_string()))? {
            CommandOutcome::Done => Ok(()),
            _ => Err(JoinRefusal::NotMember(worker.node_id.clone())),
        }
    }

    fn has(&self, worker: &JoinedWorker) -> bool {
        match self.store.joined_worker(&worker.node_id) {
            Ok(record) => record.is_some_and(|record| record.number == worker.number),
            Err(error) => {
                tracing::error!(%error, node_id = %worker.node_id, "read the joined workers");
                false
            }
        }
    }

    fn certificate_life(&self) -> Duration {
        Duration::from_millis(self.certificate_ms)
    }
}
