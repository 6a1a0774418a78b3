//! Seals (encrypts and authenticates) gossip messages into datagrams that fit the MTU of every network path. Opening a
//! datagram rejects forged, stale and replayed ones.
//!
//! ```text
//! 0  magic "qG" | 2 version | 3 key id | 4 session (16) | 20 counter (u64, little endian)    header: associated data
//! 28 XChaCha20-Poly1305( unix_ms u64 | message u32 | fragment u16 | fragments u16 | bytes ) | tag (16)
//! ```
//!
//! The nonce consists of the session id and the counter, so the session id must be random for every start of a process.
//! This module does no I/O: the time and the session id are arguments. No input from the network can grow a table
//! beyond its fixed limit.

use super::Now;
use quipu_aead::{AeadKey, NONCE_BYTES, TAG_BYTES};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// The maximum size of a datagram: IPv6's minimum MTU (1,280) minus the IPv6 (40) and UDP (8) headers, so that no
/// network path fragments a datagram or drops it for its size.
pub(super) const DATAGRAM_BYTES_MAX: usize = 1232;
/// The maximum size of a message. It is twice the size of the driver's largest message, so that a later release can
/// send larger messages.
pub(super) const MESSAGE_BYTES_MAX: usize = 16 * 1024;
/// Bytes that sealing adds to each datagram.
pub(super) const OVERHEAD_BYTES: usize = HEADER_BYTES + INNER_BYTES + TAG_BYTES;
/// The maximum difference between a datagram's timestamp and this node's clock. The replay window must remember
/// datagrams for this long; older datagrams are rejected as stale.
pub(super) const CLOCK_SKEW_MAX: Duration = Duration::from_secs(60);
/// The maximum number of sender sessions that have a replay window, at about 300 bytes each. At the limit, datagrams
/// from new sessions are refused.
pub(super) const SESSIONS_MAX: usize = 8192;
/// Maximum incomplete messages. With [`MESSAGE_BYTES_MAX`] this bounds reassembly at 4 MiB.
pub(super) const PARTIALS_MAX: usize = 256;
/// The maximum number of incomplete messages per session, so that one sender can't evict the incomplete messages of all
/// other senders.
pub(super) const PARTIALS_PER_SESSION_MAX: usize = 16;
/// How long an incomplete message waits for its missing fragments.
const PARTIAL_TTL: Duration = Duration::from_secs(3);
/// Size of the replay window: how many datagrams of one session may be reordered.
const WINDOW: u64 = 2048;

const MAGIC: [u8; 2] = *b"qG";
const VERSION: u8 = 2;
const HEADER_BYTES: usize = 28;
const NONCE_AT: usize = 4;
const COUNTER_AT: usize = 20;
const INNER_BYTES: usize = 16;
const CHUNK_BYTES: usize = DATAGRAM_BYTES_MAX - OVERHEAD_BYTES;
const FRAGMENTS_MAX: usize = MESSAGE_BYTES_MAX.div_ceil(CHUNK_BYTES);

/// Why a datagram was not opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum SealError {
    /// The datagram has the wrong length, magic bytes or version.
    Format,
    /// The datagram was sealed with a key that this node lacks. It comes from another cluster, or a key rotation has
    /// not reached this node yet.
    UnknownKey,
    /// The datagram failed authentication, so it is forged or damaged.
    Forged,
    /// The datagram is authentic, but its timestamp differs from this node's clock by more than [`CLOCK_SKEW_MAX`].
    /// Either one of the two clocks is wrong, or an old datagram is being replayed.
    Stale {
        /// The sender's clock minus ours.
        skew_ms: i64,
        /// The payload of the message's first fragment, used only to find the sender's name.
        bytes: Vec<u8>,
    },
    /// The datagram was received before, or its counter is too far behind the newest counter of its session.
    Replayed,
    /// The datagram was sent by this process itself.
    Own,
    /// The table of sessions or of incomplete messages is full.
    Full,
}

/// Counters of a [`Sealer`], in datagrams.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SealStats {
    pub sealed: u64,
    /// Datagrams that were accepted: authentic, recent and not replayed.
    pub opened: u64,
    /// Datagrams refused for a wrong length, magic bytes or version.
    pub bad_format: u64,
    /// Datagrams refused because they were sealed with an unknown key.
    pub unknown_key: u64,
    /// Datagrams refused because they were forged or damaged.
    pub forged: u64,
    pub stale: u64,
    pub replayed: u64,
    /// Datagrams that this process sent and then received itself.
    pub own: u64,
    /// Datagrams refused because the table of sessions or of incomplete messages was full.
    pub full: u64,
    /// Incomplete messages that were dropped before all their fragments arrived.
    pub partials_dropped: u64,
}

/// Seals messages into datagrams and opens datagrams into messages.
pub(super) struct Sealer {
    keys: Vec<SealKey>,
    session: [u8; 16],
    counter: u64,
    message: u32,
    sessions: BTreeMap<[u8; 16], Window>,
    partials: BTreeMap<PartialId, Partial>,
    partial_order: VecDeque<PartialId>,
    stats: SealStats,
}

type PartialId = ([u8; 16], u32);

struct SealKey {
    /// A one-byte hash of the key. It is sent in each datagram, and tells the receiver which key to try.
    id: u8,
    aead: AeadKey,
}

struct Partial {
    fragments: Vec<Option<Vec<u8>>>,
    missing: usize,
    born: Duration,
}

impl Sealer {
    /// Creates a sealer. The first key encrypts, and all keys are tried for decryption; without keys, nothing is sealed
    /// or opened. `session` must be random and new for every start of a process.
    pub(super) fn new(keys: &[[u8; 32]], session: [u8; 16]) -> Self {
        let keys = keys
            .iter()
            .map(|key| SealKey { id: blake3::derive_key("quipu/v1/gossip-key-id", key)[0], aead: AeadKey::new(key) })
            .collect();
        Self {
            keys,
            session,
            counter: 0,
            message: 0,
            sessions: BTreeMap::new(),
            partials: BTreeMap::new(),
            partial_order: VecDeque::new(),
            stats: SealStats::default(),
        }
    }

    pub(super) fn stats(&self) -> SealStats {
        self.stats
    }

    /// Seals a message into one or more datagrams. Returns no datagrams if the message is larger than
    /// [`MESSAGE_BYTES_MAX`].
    pub(super) fn seal(&mut self, now: Now, message: &[u8]) -> Vec<Vec<u8>> {
        let key = if message.len() <= MESSAGE_BYTES_MAX { self.keys.first() } else { None };
        let Some(key) = key else {
            self.stats.full += 1;
            return Vec::new();
        };
        self.message = self.message.wrapping_add(1);
        let fragments = message.len().div_ceil(CHUNK_BYTES).max(1) as u16;
        let mut datagrams = Vec::with_capacity(fragments.into());
        for fragment in 0..fragments {
            let start = usize::from(fragment) * CHUNK_BYTES;
            let chunk = &message[start..message.len().min(start + CHUNK_BYTES)];
            self.counter += 1;
            let mut datagram = Vec::with_capacity(chunk.len() + OVERHEAD_BYTES);
            datagram.extend_from_slice(&MAGIC);
            datagram.extend_from_slice(&[VERSION, key.id]);
            datagram.extend_from_slice(&self.session);
            datagram.extend_from_slice(&self.counter.to_le_bytes());
            datagram.extend_from_slice(&now.unix_ms.to_le_bytes());
            datagram.extend_from_slice(&self.message.to_le_bytes());
            datagram.extend_from_slice(&fragment.to_le_bytes());
            datagram.extend_from_slice(&fragments.to_le_bytes());
            datagram.extend_from_slice(chunk);
            let (header, body) = datagram.split_at_mut(HEADER_BYTES);
            let Some(nonce) = nonce(header) else { return Vec::new() };
            let Some(tag) = key.aead.encrypt(&nonce, header, body) else { return Vec::new() };
            datagram.extend_from_slice(&tag);
            datagrams.push(datagram);
        }
        self.stats.sealed += u64::from(fragments);
        datagrams
    }

    /// Opens a datagram in place. Returns the message that it completes, or `None` while fragments are missing.
    pub(super) fn open(&mut self, now: Now, datagram: &mut [u8]) -> Result<Option<Vec<u8>>, SealError> {
        let opened = self.try_open(now, datagram);
        let counter = match &opened {
            Ok(_) => &mut self.stats.opened,
            Err(SealError::Format) => &mut self.stats.bad_format,
            Err(SealError::UnknownKey) => &mut self.stats.unknown_key,
            Err(SealError::Forged) => &mut self.stats.forged,
            Err(SealError::Stale { .. }) => &mut self.stats.stale,
            Err(SealError::Replayed) => &mut self.stats.replayed,
            Err(SealError::Own) => &mut self.stats.own,
            Err(SealError::Full) => &mut self.stats.full,
        };
        *counter += 1;
        opened
    }

    fn try_open(&mut self, now: Now, datagram: &mut [u8]) -> Result<Option<Vec<u8>>, SealError> {
        let ours = (OVERHEAD_BYTES..=DATAGRAM_BYTES_MAX).contains(&datagram.len())
            && datagram[..2] == MAGIC
            && datagram[2] == VERSION;
        if !ours {
            return Err(SealError::Format);
        }
        let (header, sealed) = datagram.split_at_mut(HEADER_BYTES);
        let session: [u8; 16] = array(&header[NONCE_AT..COUNTER_AT]).ok_or(SealError::Format)?;
        let counter = u64::from_le_bytes(array(&header[COUNTER_AT..]).ok_or(SealError::Format)?);
        if session == self.session {
            return Err(SealError::Own);
        }
        let body = self.decrypt(header, sealed)?;

        // The datagram is authentic from here on.
        let sent_ms = u64::from_le_bytes(array(&body[..8]).ok_or(SealError::Format)?);
        let message = u32::from_le_bytes(array(&body[8..12]).ok_or(SealError::Format)?);
        let fragment = usize::from(u16::from_le_bytes(array(&body[12..14]).ok_or(SealError::Format)?));
        let fragments = usize::from(u16::from_le_bytes(array(&body[14..16]).ok_or(SealError::Format)?));
        let chunk = &body[INNER_BYTES..];
        if sent_ms.abs_diff(now.unix_ms) > CLOCK_SKEW_MAX.as_millis() as u64 {
            // If the counter was seen before, report a replay. Only a new datagram with a wrong timestamp indicates
            // clock skew.
            if self.sessions.get(&session).is_some_and(|window| !window.is_new(counter)) {
                return Err(SealError::Replayed);
            }
            let skew_ms = i128::from(sent_ms) - i128::from(now.unix_ms);
            let skew_ms = skew_ms.clamp(i64::MIN.into(), i64::MAX.into()) as i64;
            return Err(SealError::Stale { skew_ms, bytes: if fragment == 0 { chunk.to_vec() } else { Vec::new() } });
        }
        self.window(now, session)?.accept(now, counter)?;
        match (fragment, fragments) {
            (0, 1) => Ok(Some(chunk.to_vec())),
            _ if fragment < fragments && fragments <= FRAGMENTS_MAX => {
                self.assemble(now, (session, message), fragment, fragments, chunk.to_vec())
            }
            _ => Err(SealError::Format),
        }
    }

    fn decrypt<'a>(&self, header: &[u8], sealed: &'a mut [u8]) -> Result<&'a [u8], SealError> {
        let at = sealed.len().checked_sub(TAG_BYTES).ok_or(SealError::Format)?;
        let (body, tag) = sealed.split_at_mut(at);
        let tag = array(tag).ok_or(SealError::Format)?;
        let nonce = nonce(header).ok_or(SealError::Format)?;
        let mut refused = SealError::UnknownKey;
        for key in self.keys.iter().filter(|key| key.id == header[3]) {
            if key.aead.decrypt(&nonce, header, body, &tag) {
                return Ok(body);
            }
            refused = SealError::Forged;
        }
        Err(refused)
    }

    /// Returns a session's replay window, and creates it if the table has capacity.
    fn window(&mut self, now: Now, session: [u8; 16]) -> Result<&mut Window, SealError> {
        if self.sessions.len() >= SESSIONS_MAX && !self.sessions.contains_key(&session) {
            // Remove idle sessions. This allows no replay, because their old datagrams would now be rejected as stale.
            self.sessions.retain(|_, window| now.mono.saturating_sub(window.seen) <= CLOCK_SKEW_MAX * 2);
            if self.sessions.len() >= SESSIONS_MAX {
                return Err(SealError::Full);
            }
        }
        Ok(self.sessions.entry(session).or_insert_with(Window::new))
    }

    fn assemble(
        &mut self,
        now: Now,
        id: PartialId,
        fragment: usize,
        fragments: usize,
        chunk: Vec<u8>,
    ) -> Result<Option<Vec<u8>>, SealError> {
        if !self.partials.contains_key(&id) {
            self.evict_partials(now, id.0);
            self.partial_order.push_back(id);
            let partial = Partial { fragments: vec![None; fragments], missing: fragments, born: now.mono };
            self.partials.insert(id, partial);
        }
        let partial = self.partials.get_mut(&id).ok_or(SealError::Full)?;
        if partial.fragments.len() != fragments || partial.fragments[fragment].is_some() {
            return Err(SealError::Format);
        }
        partial.fragments[fragment] = Some(chunk);
        partial.missing -= 1;
        if partial.missing > 0 {
            return Ok(None);
        }
        self.partial_order.retain(|known| *known != id);
        Ok(self.partials.remove(&id).map(|done| done.fragments.into_iter().flatten().flatten().collect()))
    }

    /// Drops the incomplete messages that have expired, and the oldest incomplete message if the per-session or total
    /// limit is reached.
    fn evict_partials(&mut self, now: Now, session: [u8; 16]) {
        let oldest = now.mono.saturating_sub(PARTIAL_TTL);
        let expired = |id| self.partials.get(id).is_none_or(|partial: &Partial| partial.born < oldest);
        for _ in 0..self.partial_order.iter().take_while(|id| expired(id)).count() {
            self.drop_partial(0);
        }
        if self.partial_order.iter().filter(|id| id.0 == session).count() >= PARTIALS_PER_SESSION_MAX
            && let Some(at) = self.partial_order.iter().position(|id| id.0 == session)
        {
            self.drop_partial(at);
        }
        while self.partial_order.len() >= PARTIALS_MAX {
            self.drop_partial(0);
        }
    }

    fn drop_partial(&mut self, at: usize) {
        if let Some(id) = self.partial_order.remove(at) {
            self.partials.remove(&id);
            self.stats.partials_dropped += 1;
        }
    }
}

/// A replay window: which of a session's last [`WINDOW`] counters were seen.
struct Window {
    newest: u64,
    bits: [u64; (WINDOW / 64) as usize],
    seen: Duration,
}

impl Window {
    fn new() -> Self {
        Self { newest: 0, bits: [0; (WINDOW / 64) as usize], seen: Duration::ZERO }
    }

    fn is_new(&self, counter: u64) -> bool {
        let (word, bit) = Self::bit_position(counter);
        counter > self.newest || (self.newest - counter < WINDOW && self.bits[word] & bit == 0)
    }

    fn accept(&mut self, now: Now, counter: u64) -> Result<(), SealError> {
        if !self.is_new(counter) {
            return Err(SealError::Replayed);
        }
        self.seen = now.mono;
        if counter > self.newest {
            if counter - self.newest >= WINDOW {
                self.bits.fill(0);
            } else {
                for skipped in self.newest + 1..=counter {
                    let (word, bit) = Self::bit_position(skipped);
                    self.bits[word] &= !bit;
                }
            }
            self.newest = counter;
        }
        let (word, bit) = Self::bit_position(counter);
        self.bits[word] |= bit;
        Ok(())
    }

    fn bit_position(counter: u64) -> (usize, u64) {
        (((counter % WINDOW) / 64) as usize, 1 << (counter % 64))
    }
}

fn nonce(header: &[u8]) -> Option<[u8; NONCE_BYTES]> {
    array(header.get(NONCE_AT..HEADER_BYTES)?)
}

fn array<const N: usize>(bytes: &[u8]) -> Option<[u8; N]> {
    bytes.try_into().ok()
}

#[cfg(test)]
mod tests;
