//! An in-process network between masters. A simulation delays and drops messages, and partitions one or both
//! directions.

use super::SharedRng;
use crate::raft::commit_notices::without_needless_notices;
use crate::raft::machine::Machine;
use crate::raft::snapshot::{Outgoing, SnapshotData, receive};
use crate::raft::wire::{AppendReply, VoteMessage};
use crate::raft::{LeaderId, LogTypes, MemberConfig, MemberId, Vote};
use futures_util::future::BoxFuture;
use futures_util::stream::{BoxStream, Stream};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use openraft::storage::Snapshot;
use openraft::type_config::TypeConfigExt;
use openraft::{BasicNode, RaftNetworkFactory, RaftNetworkV2};
use parking_lot::Mutex;
use quipu_master_store::kv::LogKv;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::sync::Arc;
use std::time::Duration;

type Raft<C> = openraft::Raft<C, Machine>;

struct Running<C: LogTypes> {
    members: BTreeMap<MemberId, (Raft<C>, Arc<dyn LogKv>)>,
    /// Number of times that each master has died.
    deaths: BTreeMap<MemberId, u64>,
}

/// The running masters, with their tables.
pub(super) struct Rafts<C: LogTypes>(Arc<Mutex<Running<C>>>);

impl<C: LogTypes> Clone for Rafts<C> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<C: LogTypes> Rafts<C> {
    pub(super) fn new() -> Self {
        Self(Arc::new(Mutex::new(Running { members: BTreeMap::new(), deaths: BTreeMap::new() })))
    }

    pub(super) fn insert(&self, id: MemberId, raft: Raft<C>, kv: Arc<dyn LogKv>) {
        self.0.lock().members.insert(id, (raft, kv));
    }

    pub(super) fn remove(&self, id: MemberId) -> Option<Raft<C>> {
        let mut running = self.0.lock();
        *running.deaths.entry(id).or_default() += 1;
        running.members.remove(&id).map(|(raft, _)| raft)
    }

    pub(super) fn get(&self, id: MemberId) -> Option<Raft<C>> {
        self.0.lock().members.get(&id).map(|(raft, _)| raft.clone())
    }

    /// Returns a master that believes itself to be the leader.
    pub(super) fn leader(&self) -> Option<(MemberId, Raft<C>)> {
        let running = self.0.lock();
        let leader = running.members.iter().find(|(_, (raft, _))| raft.is_leader());
        leader.map(|(id, (raft, _))| (*id, raft.clone()))
    }

    fn deaths(&self, id: MemberId) -> u64 {
        self.0.lock().deaths.get(&id).copied().unwrap_or(0)
    }
}

#[derive(Clone)]
pub(super) struct Network<C: LogTypes> {
    rafts: Rafts<C>,
    /// The (sender, receiver) pairs whose messages are dropped.
    cuts: Arc<Mutex<BTreeSet<(MemberId, MemberId)>>>,
    /// Masters that refuse to vote.
    pub abstainers: Arc<Mutex<BTreeSet<MemberId>>>,
    /// The source of delays and losses, if messages have any.
    rng: Option<SharedRng>,
    from: MemberId,
    /// The sender's death count when it started. Messages of an earlier process are dropped.
    deaths: u64,
    to: MemberId,
}

fn lost<C: LogTypes>(problem: &str) -> Unreachable<C> {
    Unreachable::new(&io::Error::other(problem.to_owned()))
}

/// Returns a vote request after a round trip through its wire format.
fn received<C: LogTypes>(raft: &Raft<C>, request: VoteRequest<C>) -> VoteRequest<C> {
    let own = raft.metrics().borrow_watched().vote;
    VoteMessage::new(request).into_request(own)
}

impl<C: LogTypes> Network<C> {
    pub(super) fn new(rafts: &Rafts<C>, rng: Option<SharedRng>) -> Self {
        Self { rafts: rafts.clone(), cuts: Arc::default(), abstainers: Arc::default(), rng, from: 0, deaths: 0, to: 0 }
    }

    pub(super) fn for_member(&self, from: MemberId) -> Self {
        Self { from, deaths: self.rafts.deaths(from), ..self.clone() }
    }

    /// Drops the messages from `lone` to `others` and, if `is_deaf`, also those in the other direction.
    pub(super) fn cut(&self, lone: MemberId, others: &[MemberId], is_deaf: bool) {
        let mut cuts = self.cuts.lock();
        for other in others.iter().filter(|other| **other != lone) {
            cuts.insert((lone, *other));
            if is_deaf {
                cuts.insert((*other, lone));
            }
        }
    }

    pub(super) fn mend(&self) {
        self.cuts.lock().clear();
    }

    async fn hop(&self, from: MemberId, to: MemberId) -> Result<(), Unreachable<C>> {
        if let Some(rng) = &self.rng {
            let late = if rng.one_in(50) { 60_000 } else { 1_500 };
            C::sleep(rng.time(Duration::from_micros(late))).await;
            if rng.one_in(60) {
                return Err(lost("a message is lost"));
            }
        }
        let is_gone = self.rafts.deaths(self.from) != self.deaths;
        if is_gone || self.cuts.lock().contains(&(from, to)) { Err(lost("the network is cut")) } else { Ok(()) }
    }

    fn check_voter(&self) -> Result<(), RPCError<C>> {
        if self.abstainers.lock().contains(&self.to) {
            Err(RPCError::Unreachable(lost("it does not vote")))
        } else {
            Ok(())
        }
    }

    async fn peer(&self) -> Result<(Raft<C>, Arc<dyn LogKv>), Unreachable<C>> {
        self.hop(self.from, self.to).await?;
        self.rafts.0.lock().members.get(&self.to).cloned().ok_or_else(|| lost("the master is not running"))
    }

    async fn ask<T: Send, F: Future<Output = Result<T, String>> + Send>(
        &self,
        option: RPCOption,
        ask: impl FnOnce(Raft<C>) -> F + Send,
    ) -> Result<T, RPCError<C>> {
        let asked = async {
            let answer = ask(self.peer().await?.0).await.map_err(|problem| lost(&problem))?;
            self.hop(self.to, self.from).await?;
            Ok::<_, Unreachable<C>>(answer)
        };
        match C::timeout(option.soft_ttl(), asked).await {
            Ok(answer) => answer.map_err(RPCError::Unreachable),
            Err(_) => Err(RPCError::Unreachable(lost("no answer in time"))),
        }
    }
}

impl<C: LogTypes> RaftNetworkFactory<C> for Network<C> {
    type Network = Self;

    async fn new_client(&mut self, to: MemberId, _: &BasicNode) -> Self {
        Self { to, ..self.clone() }
    }
}

impl<C: LogTypes> RaftNetworkV2<C> for Network<C> {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<C>,
        option: RPCOption,
    ) -> Result<AppendResult<C>, RPCError<C>> {
        self.ask(option, |raft| async move {
            let result = raft.append_entries(request.clone()).await.map_err(|error| error.to_string())?;
            AppendReply::new(result).into_result(&request).map_err(|error| error.to_string())
        })
        .await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<C>, RPCError<C>>>, RPCError<C>>>
    where
        S: Stream<Item = AppendEntriesRequest<C>> + Send + Unpin + 'static,
    {
        stream_append_sequential(self, without_needless_notices(requests), option)
    }

    async fn vote(&mut self, request: VoteRequest<C>, option: RPCOption) -> Result<VoteResponse<C>, RPCError<C>> {
        self.check_voter()?;
        self.ask(
            option,
            |raft| async move { raft.vote(received(&raft, request)).await.map_err(|error| error.to_string()) },
        )
        .await
    }

    async fn pre_vote(&mut self, request: VoteRequest<C>, option: RPCOption) -> Result<VoteResponse<C>, RPCError<C>> {
        self.check_voter()?;
        self.ask(option, |raft| async move {
            raft.pre_vote(received(&raft, request)).await.map_err(|error| error.to_string())
        })
        .await
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<C>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<C>, RPCError<C>> {
        self.ask(
            option,
            |raft| async move { raft.handle_transfer_leader(request).await.map_err(|error| error.to_string()) },
        )
        .await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot<LeaderId, MemberConfig, SnapshotData>,
        _: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<C>, StreamingError<C>> {
        let failed = |problem: String| StreamingError::Unreachable(lost(&problem));
        let (raft, kv) = self.peer().await.map_err(StreamingError::Unreachable)?;
        let SnapshotData::Own(view) = snapshot.snapshot else { return Err(failed("it is another master's".into())) };
        let mut stream = Outgoing::new(view);
        if let Some(rng) = self.rng.as_ref().filter(|rng| rng.one_in(4)) {
            // The connection breaks during the transfer.
            let cut = stream.take(rng.below(2_000));
            return Err(failed(receive(kv, cut).err().map_or("it is complete".into(), |error| error.to_string())));
        }
        let received = receive(kv, &mut stream).map_err(|error| failed(error.to_string()))?;
        self.hop(self.from, self.to).await.map_err(StreamingError::Unreachable)?;
        let snapshot = Snapshot { meta: snapshot.meta, snapshot: received };
        raft.install_full_snapshot(vote, snapshot).await.map_err(|error| failed(error.to_string()))
    }
}
