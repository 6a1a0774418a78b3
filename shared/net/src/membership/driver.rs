//! The SWIM membership protocol as a state machine without a socket, a clock or a random source. Received bytes, the
//! time and random seeds are arguments; datagrams to send, timers and events are results.
//!
//! The foca crate implements the protocol. This module adds encryption, joining through seeds, distinguishing a
//! graceful leave from a failure and an old incarnation from a new one, and a grace period after this process was
//! paused. A caller calls `handle_*`, then drains `poll_*`, and calls [`Driver::handle_timeout`] when
//! [`Driver::next_timeout`] is due.

use super::Now;
use super::events::{DownReason, DriverStats, MemberCounts, MemberEvent};
use super::identity::{Member, Peer};
use super::observer::{ObservedMasters, Observer, Reservations};
use super::seal::{SealError, Sealer};
use foca::{
    AccumulatingRuntime, Codec, Foca, Incarnation, NoCustomBroadcast, OwnedNotification, PeriodicParams, PostcardCodec,
    State, Timer,
};
use quipu_spec::ids::{Generation, NodeId, Role};
use rand::SeedableRng;
use rand::rngs::StdRng;
use serde::{Deserialize, Serialize, Serializer};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::num::{NonZeroU32, NonZeroUsize};
use std::time::Duration;
use uuid::Uuid;

/// Maximum size of a protocol message. It fits about a hundred members, so one answer gives a joining node the whole
/// group.
const PACKET_BYTES_MAX: usize = 8 * 1024;
/// Interval between requests to the seeds while this node knows no members, or is learning of many new ones.
const SEED_PERIOD_JOINING: Duration = Duration::from_secs(1);
/// Interval between requests to the seeds after joining. These requests heal a network partition that lasted longer
/// than [`FORGET_DOWN_AFTER`].
const SEED_PERIOD_JOINED: Duration = Duration::from_secs(10);
/// A node counts as still joining if its member list grew by more than `1 / GROWTH_PART` since it last asked the seeds.
/// Fast growth means that the seeds' answers could not hold all members, or were sent before other members had joined.
const GROWTH_PART: usize = 8;
/// Interval at which a random member is asked for its member list, and two down members are asked whether they are
/// back.
const SYNC_PERIOD: Duration = Duration::from_secs(5);
/// How long a member that was declared down is remembered. During this time it can't return under the same identity.
const FORGET_DOWN_AFTER: Duration = Duration::from_secs(600);
/// If the driver is not called for more than this many probe periods, it assumes that this process was paused, not that
/// its peers were silent. It then declares no member failed for the same number of periods.
const PAUSE_PERIODS: u32 = 2;
/// Minimum interval between two clock skew reports for one sender.
const SKEW_REPORT_PERIOD: Duration = Duration::from_secs(10);
/// If the wall clock jumps by more than this relative to the monotonic clock, the driver assumes that the wall clock
/// was set.
const CLOCK_SET_MS: u64 = 1_000;
/// How long after the wall clock is set a datagram with a timestamp from before the change may still arrive, even on a
/// busy machine.
const ON_THEIR_WAY: Duration = Duration::from_secs(10);
/// Maximum number of senders for which the time of the last clock skew report is remembered.
const SKEW_SENDERS_MAX: usize = 256;
/// Minimum interval between two reports of the same node from outside the cluster.
const STRANGER_REPORT_PERIOD: Duration = Duration::from_secs(60);
/// Maximum number of nodes from outside the cluster that are reported per [`STRANGER_REPORT_PERIOD`]. The limit is
/// needed because those nodes are unauthenticated, and can use any address.
const STRANGERS_MAX: usize = 16;
/// The number of direct notices that a suspected member gets before it is declared down. In simulations with 20%
/// datagram loss, a third of the runs evicted a live node within two minutes without these notices, and none did with
/// them.
const APPEALS: u32 = 4;
/// Number of times that a leaving node announces its departure to three random members.
const GOODBYES: usize = 3;

#[derive(Clone, Copy, Debug)]
pub(super) struct Timing {
    /// Time between two probes, each of a different member.
    pub period: Duration,
    /// How long a suspected member has to answer before it is declared down.
    pub suspicion: Duration,
}

/// A message between the drivers of two nodes. It wraps foca's messages, which require the receiver's identity, and
/// adds messages for a joining node that only knows an address.
#[derive(Serialize, Deserialize)]
#[expect(clippy::large_enum_variant, reason = "few are alive at a time")]
enum Envelope<'a> {
    Protocol(#[serde(serialize_with = "as_bytes")] &'a [u8]),
    /// Announces the sender's identity, and asks for the receiver's.
    Knock(Peer),
    /// Notifies a member that it is suspected of having failed, so that it can refute the suspicion.
    Suspicion {
        suspect: Peer,
        incarnation: Incarnation,
        by: Peer,
    },
    /// The answer to [`Self::Knock`]. `newer` is the generation of an earlier process at the asking node's address, if
    /// that generation is at least as high as the asking node's.
    Answer {
        me: Peer,
        newer: Option<Generation>,
    },
    /// An observer's answer to [`Self::Knock`]: the gossip addresses of the masters that it knows.
    Referral(Vec<SocketAddr>),
}

/// Serialises a byte slice with a single copy. Postcard encodes the result like a sequence, which serde would write
/// byte by byte.
fn as_bytes<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bytes(bytes)
}

/// A channel to relatives: nodes with the same secret but another cluster id. Relatives can't decrypt each other's
/// gossip, so they report the mismatch with keys that are derived from the secret alone.
pub(super) struct Relatives {
    /// This node's cluster id.
    pub cluster_id: String,
    pub sealer: Sealer,
}

#[derive(Serialize, Deserialize)]
struct RelativeMessage {
    cluster_id: String,
    wants_answer: bool,
}

enum TimerTask {
    Protocol(Timer<Peer>),
    /// Notify a suspected member of the suspicion. `left` is the number of notices still to send.
    Appeal {
        suspect: Peer,
        incarnation: Incarnation,
        left: u32,
    },
}

type Protocol = Foca<Peer, PostcardCodec, StdRng, NoCustomBroadcast>;

pub(super) struct Driver {
    timing: Timing,
    protocol: Protocol,
    runtime: AccumulatingRuntime<Peer>,
    sealer: Sealer,
    /// The pending timers, ordered by due time and then by creation.
    timers: BTreeMap<(Duration, u64), TimerTask>,
    timers_made: u64,
    seeds: Vec<SocketAddr>,
    seeds_due: Duration,
    joining: bool,
    known_before: usize,
    tick_due: Duration,
    seen: Duration,
    /// The end of the grace period in which no member is reported as failed.
    cautious_until: Option<Duration>,
    reported: BTreeMap<NodeId, Member>,
    skews: BTreeMap<SocketAddr, Duration>,
    /// The wall-clock time at the origin of the monotonic clock.
    origin_ms: u64,
    /// Clock skew is not reported until this time, because incoming datagrams may have been sent before a pause of this
    /// process or a change of its clock.
    outdated_until: Duration,
    relatives: Option<Relatives>,
    /// When each node from outside the cluster was last reported.
    strangers: BTreeMap<SocketAddr, Duration>,
    cluster_size: u32,
    reservations: Reservations,
    /// The state of an observer: a worker that did not join because the gossip group was full. `None` for a member.
    observer: Option<Observer>,
    has_joined: bool,
    is_linked: bool,
    /// Addresses learned from referrals. Each is contacted once, the next time that the seeds are contacted.
    referrals: Vec<SocketAddr>,
    left: bool,
    outbox: VecDeque<(SocketAddr, Vec<u8>)>,
    events: VecDeque<MemberEvent>,
    stats: DriverStats,
}

impl Driver {
    /// Creates the driver of a node that knows no other members yet. `sealer` must have a fresh session. The random
    /// `seed` determines which members are probed.
    pub(super) fn new(now: Now, me: Member, timing: Timing, sealer: Sealer, seed: u64) -> Self {
        let protocol = Foca::new(Peer::new(me), foca_config(timing, 1), StdRng::seed_from_u64(seed), PostcardCodec);
        Self {
            timing,
            protocol,
            runtime: AccumulatingRuntime::new(),
            sealer,
            timers: BTreeMap::new(),
            timers_made: 0,
            seeds: Vec::new(),
            seeds_due: now.mono,
            joining: true,
            known_before: 0,
            tick_due: now.mono + timing.period,
            seen: now.mono,
            cautious_until: None,
            reported: BTreeMap::new(),
            skews: BTreeMap::new(),
            origin_ms: origin_ms(now),
            outdated_until: Duration::ZERO,
            relatives: None,
            strangers: BTreeMap::new(),
            cluster_size: 1,
            reservations: Reservations::default(),
            observer: None,
            has_joined: false,
            is_linked: false,
            referrals: Vec::new(),
            left: false,
            outbox: VecDeque::new(),
            events: VecDeque::new(),
            stats: DriverStats::default(),
        }
    }

    /// Lets the node talk to nodes with the same secret but another cluster id.
    pub(super) fn with_relatives(self, relatives: Relatives) -> Self {
        Self { relatives: Some(relatives), ..self }
    }

    /// Returns this node as others see it. Its generation is raised if the cluster already knew a higher generation.
    pub(super) fn me(&self) -> &Member {
        &self.protocol.identity().member
    }

    /// Returns all other members, ordered by name.
    #[cfg(test)]
    pub(super) fn members(&self) -> impl Iterator<Item = &Member> {
        self.reported.values()
    }

    pub(super) fn stats(&self) -> DriverStats {
        DriverStats { seal: self.sealer.stats(), ..self.stats }
    }

    /// Counts the members by state, in linear time.
    pub(super) fn member_counts(&self) -> MemberCounts {
        let mut counts = MemberCounts::default();
        for member in self.protocol.iter_membership_state() {
            match member.state() {
                State::Alive => counts.alive += 1,
                State::Suspect => counts.suspect += 1,
                State::Down => counts.down += 1,
            }
        }
        counts
    }

    /// Replaces the seed addresses through which this node joins, and contacts them at once.
    pub(super) fn set_seeds(&mut self, now: Now, seeds: Vec<SocketAddr>) {
        self.notice_pause(now);
        self.seeds = seeds;
        self.seeds_due = now.mono;
        self.handle_timeout(now);
    }

    /// Sets whether this worker is linked to a leader.
    pub(super) fn set_linked(&mut self, now: Now, is_linked: bool) {
        let has_lost_link = std::mem::replace(&mut self.is_linked, is_linked) && !is_linked;
        if has_lost_link && let Some(observer) = &mut self.observer {
            observer.start_search(now.mono);
            self.seeds_due = now.mono;
        }
    }

    /// Handles a datagram from the network, which may contain anything.
    pub(super) fn handle_datagram(&mut self, now: Now, from: SocketAddr, datagram: &mut [u8]) {
        self.notice_pause(now);
        if self.left {
            return;
        }
        match self.sealer.open(now, datagram) {
            Ok(Some(message)) => self.handle_message(now, from, &message),
            Err(SealError::Stale { skew_ms, bytes }) => self.report_skew(now, from, skew_ms, &bytes),
            Err(error @ (SealError::UnknownKey | SealError::Forged)) => {
                self.handle_stranger(now, from, datagram, error == SealError::UnknownKey);
            }
            Ok(None) | Err(_) => {}
        }
    }

    pub(super) fn handle_timeout(&mut self, now: Now) {
        self.notice_pause(now);
        if self.left {
            return;
        }
        while let Some(due) = self.timers.first_entry().filter(|timer| timer.key().0 <= now.mono) {
            match due.remove() {
                // Ignore the timer of a suspicion that has been refuted. Otherwise foca 2.0 would tell the member that
                // it is down, and the member would renew its identity.
                TimerTask::Protocol(Timer::ChangeSuspectToDown { member_id, incarnation, .. })
                    if !self.is_suspect(&member_id, incarnation) => {}
                TimerTask::Protocol(timer) => {
                    let result = self.protocol.handle_timer(timer, &mut self.runtime);
                    self.settle(now, result);
                }
                TimerTask::Appeal { suspect, incarnation, left } => self.appeal(now, suspect, incarnation, left),
            }
        }
        if self.cautious_until.is_some_and(|until| until <= now.mono) {
            self.cautious_until = None;
            self.compare(now);
        }
        if self.seeds_due <= now.mono {
            self.knock(now);
        }
        if self.tick_due <= now.mono {
            self.tick_due = now.mono + self.timing.period;
        }
    }

    /// Returns when to call [`Self::handle_timeout`]. A member is woken at least once per period, so that it notices a
    /// pause of the process. An observer sends no probes, and sleeps until it has to contact the seeds.
    pub(super) fn next_timeout(&self) -> Duration {
        let protocol = self.timers.first_key_value().map(|(key, _)| key.0);
        let tick = self.observer.is_none().then_some(self.tick_due);
        [protocol, self.cautious_until, tick].into_iter().flatten().fold(self.seeds_due, Duration::min)
    }

    /// Tells other members that this node is leaving. Afterwards the driver ignores all input, but the caller must
    /// still send the datagrams that [`Self::poll_datagram`] returns.
    pub(super) fn leave(&mut self, now: Now) {
        if self.left {
            return;
        }
        let goodbye = Peer {
            leaving: true,
            renewal: self.protocol.identity().renewal.saturating_add(1),
            ..self.protocol.identity().clone()
        };
        let result = self.protocol.change_identity(goodbye, &mut self.runtime);
        self.settle(now, result);
        for _ in 1..GOODBYES {
            let result = self.protocol.gossip(&mut self.runtime);
            self.settle(now, result);
        }
        let result = self.protocol.leave_cluster(&mut self.runtime);
        self.settle(now, result);
        self.left = true;
        self.timers.clear();
    }

    pub(super) fn poll_datagram(&mut self) -> Option<(SocketAddr, Vec<u8>)> {
        self.outbox.pop_front()
    }

    pub(super) fn poll_event(&mut self) -> Option<MemberEvent> {
        self.events.pop_front()
    }

    fn handle_message(&mut self, now: Now, from: SocketAddr, message: &[u8]) {
        let Ok((envelope, rest)) = postcard::take_from_bytes(message) else {
            self.stats.refused_messages += 1;
            return;
        };
        match envelope {
            // An observer is not a member, so these messages are meant for an earlier member that had the same address.
            Envelope::Protocol(_) | Envelope::Suspicion { .. } if self.observer.is_some() => {}
            Envelope::Protocol(bytes) => {
                let result = self.protocol.handle_data(bytes, &mut self.runtime);
                self.settle(now, result);
            }
            Envelope::Knock(peer) => self.answer(now, from, &peer),
            Envelope::Suspicion { suspect, incarnation, by } => {
                if suspect == *self.protocol.identity() && by.member.gossip != suspect.member.gossip {
                    self.refute(now, incarnation, by);
                }
            }
            Envelope::Answer { me: peer, newer } => {
                if let Some(newer) = newer {
                    self.raise_generation(now, newer);
                }
                self.handle_answer(now, peer, postcard::from_bytes(rest).ok());
            }
            Envelope::Referral(masters) => self.referrals = masters,
        }
    }

    /// Joins the gossip group through `peer`, or becomes an observer if the group is full.
    fn handle_answer(&mut self, now: Now, peer: Peer, list: Option<ObservedMasters>) {
        let is_newcomer = !self.has_joined && self.protocol.num_members() == 0;
        if is_newcomer && list.as_ref().is_some_and(|list| list.is_group_full) {
            self.observer.get_or_insert_default();
        }
        if let Some(observer) = &mut self.observer {
            let sender = Some(peer).filter(|peer| peer.member.identity.role == Role::Master);
            observer.record(now.mono, list.map_or_else(|| Vec::from_iter(sender), |list| list.masters));
            return self.compare(now);
        }
        let known = self.protocol.iter_members().any(|member| *member.id() == peer);
        if (self.joining || !known) && peer.member.gossip != self.me().gossip {
            self.has_joined = true;
            let result = self.protocol.announce(peer, &mut self.runtime);
            self.settle(now, result);
        }
    }

    /// Asks all seeds for their identity. An observer also asks the masters that it knows, but sends nothing while it
    /// is linked to a leader.
    fn knock(&mut self, now: Now) {
        let mut contacts: BTreeSet<SocketAddr> = self.referrals.drain(..).chain(self.seeds.iter().copied()).collect();
        if let Some(observer) = &mut self.observer {
            if self.is_linked && observer.knows_leader() {
                self.seeds_due = now.mono + SEED_PERIOD_JOINED;
                return;
            }
            contacts.extend(observer.masters().map(|master| master.member.gossip));
            observer.expire(now.mono);
            self.compare(now);
        }
        let known = self.protocol.num_members();
        self.joining = known == 0 || known > self.known_before + self.known_before / GROWTH_PART;
        self.known_before = known;
        self.seeds_due = now.mono + if self.joining { SEED_PERIOD_JOINING } else { SEED_PERIOD_JOINED };
        let me = self.protocol.identity().clone();
        for seed in contacts {
            if seed != me.member.gossip {
                if self.reported.is_empty() {
                    // Send the cluster id first, so that a receiver that cannot decrypt the `Knock` can report the
                    // sender's cluster id.
                    self.send_to_relative(now, seed, true);
                }
                self.send(now, seed, &Envelope::Knock(me.clone()));
            }
        }
    }

    fn send_to_relative(&mut self, now: Now, to: SocketAddr, wants_answer: bool) {
        let Some(relatives) = &mut self.relatives else { return };
        let message = RelativeMessage { cluster_id: relatives.cluster_id.clone(), wants_answer };
        if let Ok(message) = postcard::to_stdvec(&message) {
            self.outbox.extend(relatives.sealer.seal(now, &message).into_iter().map(|datagram| (to, datagram)));
        }
    }

    /// Handles a datagram that could not be decrypted: it comes from outside this cluster, or has a known key id but
    /// was damaged in transit.
    fn handle_stranger(&mut self, now: Now, from: SocketAddr, datagram: &mut [u8], has_unknown_key: bool) {
        let Some(relatives) = &mut self.relatives else { return };
        let cluster_id = match relatives.sealer.open(now, datagram) {
            Ok(Some(message)) => match postcard::from_bytes::<RelativeMessage>(&message) {
                Ok(message) if message.cluster_id != relatives.cluster_id => {
                    if message.wants_answer {
                        self.send_to_relative(now, from, false);
                    }
                    Some(message.cluster_id)
                }
                _ => return,
            },
            Err(SealError::UnknownKey) if has_unknown_key => None,
            Ok(None) | Err(_) => return,
        };
        let recent = |reported: &Duration| now.mono.saturating_sub(*reported) < STRANGER_REPORT_PERIOD;
        self.strangers.retain(|_, reported| recent(reported));
        if self.strangers.len() < STRANGERS_MAX && !self.strangers.contains_key(&from) {
            self.strangers.insert(from, now.mono);
            self.events.push_back(MemberEvent::Stranger { from, cluster_id });
        }
    }

    fn answer(&mut self, now: Now, to: SocketAddr, peer: &Peer) {
        let is_master = |peer: &Peer| peer.member.identity.role == Role::Master;
        if let Some(observer) = &self.observer {
            let masters = observer.masters().map(|master| master.member.gossip).collect();
            if is_master(peer) && !self.referrals.contains(&to) {
                self.referrals.push(to);
            }
            return self.send(now, to, &Envelope::Referral(masters));
        }
        // If its clock was set back, a restarted peer has a lower generation than before. Report the earlier
        // generation, so that the peer can raise its own.
        let newer = self
            .protocol
            .iter_membership_state()
            .map(|known| &known.id().member)
            .find(|known| known.gossip == peer.member.gossip && known.identity.boot_id != peer.member.identity.boot_id)
            .map(|known| known.identity.generation)
            .filter(|generation| *generation >= peer.member.identity.generation);
        let answer = Envelope::Answer { me: self.protocol.identity().clone(), newer };
        if is_master(peer) {
            return self.send(now, to, &answer);
        }
        let group = || self.protocol.iter_members().map(foca::Member::id).chain([self.protocol.identity()]);
        let masters = group().filter(|peer| is_master(peer) && !peer.leaving).cloned().collect();
        let addresses = group().map(|peer| peer.member.gossip).collect();
        let is_group_full = !self.reservations.admit(now.mono, peer.member.gossip, addresses);
        self.send(now, to, &(answer, ObservedMasters { is_group_full, masters }));
    }

    fn raise_generation(&mut self, now: Now, newer: Generation) {
        let mut me = self.protocol.identity().clone();
        if newer >= me.member.identity.generation {
            me.member.identity.generation = Generation(newer.0.saturating_add(1));
            let result = self.protocol.change_identity(me, &mut self.runtime);
            self.settle(now, result);
        }
    }

    /// Gossips the id of this master's store, and the term in which it is the leader, if any.
    pub(super) fn announce(&mut self, now: Now, store: Option<Uuid>, leads: Option<u64>) {
        let mut me = self.protocol.identity().clone();
        let said = &mut me.member.identity;
        if self.left || (said.store, said.leads) == (store, leads) {
            return;
        }
        (said.store, said.leads) = (store, leads);
        me.renewal = me.renewal.saturating_add(1);
        let result = self.protocol.change_identity(me, &mut self.runtime);
        // Apply an empty update, which makes foca resume probing the known members at once after the identity change.
        let result = result.and_then(|()| self.protocol.apply_many(std::iter::empty(), false, &mut self.runtime));
        self.settle(now, result);
    }

    /// Returns whether `peer` is still suspected at `incarnation`. A member refutes a suspicion by raising its
    /// incarnation.
    fn is_suspect(&self, peer: &Peer, incarnation: Incarnation) -> bool {
        self.protocol
            .iter_members()
            .any(|known| known.id() == peer && known.state() == State::Suspect && known.incarnation() == incarnation)
    }

    /// Notifies a member that it is suspected, and schedules the next notice, unless the suspicion has been refuted.
    fn appeal(&mut self, now: Now, suspect: Peer, incarnation: Incarnation, left: u32) {
        if left == 0 || !self.is_suspect(&suspect, incarnation) {
            return;
        }
        let by = self.protocol.identity().clone();
        self.send(now, suspect.member.gossip, &Envelope::Suspicion { suspect: suspect.clone(), incarnation, by });
        let due = now.mono + self.timing.suspicion / (APPEALS + 1);
        self.schedule(due, TimerTask::Appeal { suspect, incarnation, left: left - 1 });
    }

    /// Refutes a suspicion of this node, by notifying random members and the member `by` that reported the suspicion.
    fn refute(&mut self, now: Now, incarnation: Incarnation, by: Peer) {
        let suspicion = foca::Member::new(self.protocol.identity().clone(), incarnation, State::Suspect);
        let result = self.protocol.apply_many(std::iter::once(suspicion), false, &mut self.runtime);
        self.settle(now, result);
        let result = self.protocol.announce(by, &mut self.runtime);
        self.settle(now, result);
    }

    /// Processes the output of a call to foca: sends its messages, schedules its timers and handles its notifications.
    fn settle(&mut self, now: Now, result: Result<(), foca::Error>) {
        if result.is_err() {
            self.stats.refused_messages += 1;
        }
        while let Some((to, bytes)) = self.runtime.to_send() {
            self.send(now, to.member.gossip, &Envelope::Protocol(&bytes));
        }
        while let Some((after, timer)) = self.runtime.to_schedule() {
            if let Timer::ChangeSuspectToDown { member_id, incarnation, .. } = &timer {
                let (suspect, incarnation) = (member_id.clone(), *incarnation);
                self.schedule(now.mono, TimerTask::Appeal { suspect, incarnation, left: APPEALS });
            }
            self.schedule(now.mono + after, TimerTask::Protocol(timer));
        }
        let mut changed = false;
        while let Some(notification) = self.runtime.to_notify() {
            changed = true;
            match notification {
                OwnedNotification::Rejoin(_) => {
                    self.stats.renewals += 1;
                    self.known_before = 0;
                    self.seeds_due = self.seeds_due.min(now.mono + self.timing.period / 2);
                }
                OwnedNotification::Idle => self.seeds_due = self.seeds_due.min(now.mono + self.timing.period / 2),
                _ => {}
            }
        }
        if changed {
            self.resize();
            self.compare(now);
        }
    }

    fn schedule(&mut self, due: Duration, task: TimerTask) {
        self.timers_made += 1;
        self.timers.insert((due, self.timers_made), task);
    }

    fn send(&mut self, now: Now, to: SocketAddr, message: &impl Serialize) {
        if let Ok(message) = postcard::to_stdvec(message) {
            self.outbox.extend(self.sealer.seal(now, &message).into_iter().map(|datagram| (to, datagram)));
        }
    }

    /// Adapts the number of retransmissions to the cluster's size.
    fn resize(&mut self) {
        let size = u32::try_from(self.protocol.num_members()).unwrap_or(u32::MAX).saturating_add(1);
        if size > self.cluster_size.saturating_mul(2) || size < self.cluster_size / 2 {
            self.cluster_size = size;
            if self.protocol.set_config(foca_config(self.timing, size)).is_err() {
                self.stats.refused_messages += 1;
            }
        }
    }

    /// Queues events for the changes in foca's member list since the last call.
    fn compare(&mut self, now: Now) {
        if self.left {
            return;
        }
        let mut current: BTreeMap<&NodeId, &Peer> = BTreeMap::new();
        let mine = self.me().id();
        let observed = self.observer.iter().flat_map(Observer::masters);
        for peer in self.protocol.iter_members().map(foca::Member::id).chain(observed) {
            let id = peer.member.id();
            if !peer.leaving && id != mine && current.get(id).is_none_or(|other| other.age() < peer.age()) {
                current.insert(id, peer);
            }
        }
        let cautious = self.cautious_until.is_some_and(|until| now.mono < until);
        let mut gone = Vec::new();
        for member in self.reported.values().filter(|member| !current.contains_key(member.id())) {
            let left = self.protocol.iter_membership_state().any(|known| {
                let known = known.id();
                known.leaving && known.member.is_same_incarnation(member) && known.member.gossip == member.gossip
            });
            if left {
                gone.push((member.clone(), DownReason::Left));
            } else if !cautious {
                gone.push((member.clone(), DownReason::Failed));
            }
        }
        let here: Vec<Member> = current.into_values().map(|peer| peer.member.clone()).collect();
        for (member, reason) in gone {
            self.reported.remove(member.id());
            self.events.push_back(MemberEvent::Down(member, reason));
        }
        for member in here {
            match self.reported.insert(member.id().clone(), member.clone()) {
                None => self.events.push_back(MemberEvent::Up(member)),
                Some(previous) if !previous.is_same_incarnation(&member) => {
                    self.events.push_back(MemberEvent::NewGeneration { member, previous });
                }
                Some(previous) if previous != member => self.events.push_back(MemberEvent::Changed(member)),
                Some(_) => {}
            }
        }
    }

    /// Detects a change of the wall clock or a pause of this process. After a pause, all timers are postponed by the
    /// length of the pause, and no member is declared failed until the queued datagrams are read and every suspect has
    /// had time to answer.
    fn notice_pause(&mut self, now: Now) {
        let origin_ms = origin_ms(now);
        if std::mem::replace(&mut self.origin_ms, origin_ms).abs_diff(origin_ms) > CLOCK_SET_MS {
            self.outdated_until = now.mono + ON_THEIR_WAY;
        }
        let gap = now.mono.saturating_sub(self.seen);
        self.seen = self.seen.max(now.mono);
        let caution = self.timing.period * PAUSE_PERIODS;
        let is_on_time = self.observer.is_some() && now.mono <= self.seeds_due + caution;
        if gap <= caution || is_on_time {
            return;
        }
        self.stats.pauses += 1;
        let until = now.mono + caution;
        self.cautious_until = Some(until);
        self.outdated_until = self.outdated_until.max(until);
        for ((due, order), task) in std::mem::take(&mut self.timers) {
            let due = match task {
                TimerTask::Protocol(Timer::ChangeSuspectToDown { .. }) => (due + gap).max(until),
                _ => due + gap,
            };
            self.timers.insert((due, order), task);
        }
        // The node was suspended, so its member list is out of date: ask the seeds for all members.
        self.known_before = 0;
        self.seeds_due = now.mono;
    }

    fn report_skew(&mut self, now: Now, from: SocketAddr, skew_ms: i64, bytes: &[u8]) {
        if now.mono < self.outdated_until {
            return;
        }
        self.stats.clock_skews += 1;
        let recent = |reported: &Duration| now.mono.saturating_sub(*reported) < SKEW_REPORT_PERIOD;
        if self.skews.get(&from).is_some_and(recent) {
            return;
        }
        if self.skews.len() >= SKEW_SENDERS_MAX {
            self.skews.retain(|_, reported| recent(reported));
            if self.skews.len() >= SKEW_SENDERS_MAX {
                return;
            }
        }
        self.skews.insert(from, now.mono);
        let sender = match postcard::from_bytes(bytes) {
            Ok(Envelope::Knock(peer)) => {
                // Answer although the clocks differ. The sender will reject the answer for its timestamp too, and so
                // will also report the clock skew.
                self.answer(now, from, &peer);
                Some(peer)
            }
            Ok(Envelope::Answer { me, .. } | Envelope::Suspicion { by: me, .. }) => Some(me),
            Ok(Envelope::Protocol(bytes)) => PostcardCodec.decode_header(bytes).ok().map(|header| header.src),
            Ok(Envelope::Referral(_)) | Err(_) => None,
        };
        let node = sender.map(|peer: Peer| peer.member.identity.node_id);
        self.events.push_back(MemberEvent::ClockSkew { node, from, skew_ms });
    }
}

fn origin_ms(now: Now) -> u64 {
    now.unix_ms.saturating_sub(u64::try_from(now.mono.as_millis()).unwrap_or(u64::MAX))
}

fn foca_config(timing: Timing, cluster_size: u32) -> foca::Config {
    // Below a hundred nodes, foca's formula gives too few retransmissions to survive a lossy network.
    let size = NonZeroU32::new(cluster_size.max(100)).unwrap_or(NonZeroU32::MIN);
    let every =
        |frequency, members| NonZeroUsize::new(members).map(|num_members| PeriodicParams { frequency, num_members });
    foca::Config {
        probe_period: timing.period,
        probe_rtt: timing.period / 3,
        suspect_to_down_after: timing.suspicion,
        remove_down_after: Some(FORGET_DOWN_AFTER),
        max_packet_size: NonZeroUsize::new(PACKET_BYTES_MAX).unwrap_or(NonZeroUsize::MIN),
        notify_down_members: true,
        periodic_announce: every(SYNC_PERIOD, 1),
        periodic_announce_to_down_members: every(SYNC_PERIOD, 2),
        periodic_gossip: every(timing.period * 2 / 5, 3),
        ..foca::Config::new_lan(size)
    }
}
