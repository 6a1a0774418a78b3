//! Replicates outputs and uploads to the other masters.
//!
//! A quorum syncs a blob before the log refers to it, so every majority holds a copy. The remaining masters receive it
//! shortly afterwards, or through [`repair`](super::repair). A master that needs a blob earlier fetches it.

use super::network::{LogCall, LogNetwork, headed_body, read_body};
use super::port::{Arriving, read_head};
use crate::raft::{LogMember, MemberId};
use async_trait::async_trait;
use axum::body::Body;
use futures_util::stream::FuturesUnordered;
use futures_util::{StreamExt, TryStreamExt};
use quipu_api::service::{Code, ServiceError};
use quipu_master_input::uploads::Uploads;
use quipu_master_store::Store;
use quipu_master_store::blobs;
use quipu_master_store::blobs::{Blob, BlobRange, BlobReplicas};
use quipu_master_store::ledger::ByteLedger;
use quipu_net::tasks;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep, timeout};

/// How long a failed transfer of a blob is retried. This is much shorter than the lease of the shard that produced the
/// blob.
const RESEND_TIMEOUT: Duration = Duration::from_secs(2);
const RESEND_PAUSE: Duration = Duration::from_millis(200);
/// How long the slower masters may take once a quorum has a blob. After that they fetch it themselves.
const STRAGGLER_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for asking a master which blobs it has.
const ASK_TIMEOUT: Duration = Duration::from_secs(3);
/// Base timeout of a transfer, which gets one more second per MiB.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of blobs per query.
pub(crate) const ASKED_MAX: usize = 1_024;

/// A master's local storage of blobs.
#[derive(Clone)]
pub struct LocalBlobs {
    pub store: Arc<Store>,
    /// The directory of results.
    pub results: PathBuf,
    pub uploads: Arc<Uploads>,
    pub ledger: Arc<ByteLedger>,
}

impl LocalBlobs {
    pub fn locate(&self, blob: &Blob) -> Option<BlobRange> {
        match blob {
            Blob::Output(output) => blobs::locate(&*self.store, &self.results, output),
            Blob::Upload { digest, owner } => {
                let path = self.uploads.path(digest)?;
                if !self.uploads.is_owned(digest, owner) {
                    return None;
                }
                Some(BlobRange { len: path.metadata().ok()?.len(), path: path.into(), offset: 0 })
            }
        }
    }

    /// Locates a blob like [`Self::locate`], but also reads it, and removes a file that does not match its digest.
    /// Blocks.
    pub fn verified(&self, blob: &Blob) -> io::Result<Option<BlobRange>> {
        let Some(range) = self.locate(blob) else { return Ok(None) };
        let (is_sound, is_own_file) = match blob {
            Blob::Output(output) => (range.digest()? == output.digest, *range.path == *output.path(&self.results)),
            Blob::Upload { digest, .. } => (range.digest()?.to_hex().as_str() == digest, true),
        };
        if !is_sound {
            tracing::warn!(path = %range.path.display(), "a file is damaged; replacing it with another master's copy");
            if is_own_file {
                std::fs::remove_file(&range.path)?;
            }
        }
        Ok(is_sound.then_some(range))
    }

    /// Stores a blob durably as it arrives.
    async fn write(&self, blob: &Blob, body: Body) -> io::Result<()> {
        match blob {
            &Blob::Output(output) => {
                let _reservation = self.ledger.disk().promise(output.len, 0).map_err(io::Error::other)?;
                let results = self.results.clone();
                Arriving::feed(body, move |bytes| blobs::write(&results, &output, bytes)).await?
            }
            Blob::Upload { digest, owner } => {
                let bytes = body.into_data_stream().map_err(io::Error::other).boxed();
                let upload = self.uploads.receive(owner, bytes).await.map_err(io::Error::other)?;
                if upload.digest == *digest {
                    Ok(())
                } else {
                    Err(io::Error::other("the bytes do not match their digest"))
                }
            }
        }
    }
}

/// The header that precedes the bytes of a transferred blob.
#[derive(Serialize, Deserialize)]
pub(super) struct BlobHead {
    /// The sender's term. A master that knows a later term refuses the blob, so a deposed leader acknowledges no
    /// upload.
    pub term: u64,
    pub blob: Blob,
}

/// The result of asking the other masters which of a list of blobs they hold.
pub struct Holders {
    /// One holder per blob, if any was found, in the order of the blobs.
    pub by_blob: Vec<Option<MemberId>>,
    /// Whether a quorum has answered, counting this master.
    pub is_sure: bool,
}

#[derive(Clone)]
pub struct Replicas {
    pub local: LocalBlobs,
    pub log: LogMember,
    pub network: LogNetwork,
}

quipu_spec::impl_send_sync!(Replicas { local, log, network });

fn timeout_for(len: u64) -> Duration {
    TRANSFER_TIMEOUT + Duration::from_secs(len >> 20)
}

fn too_few(message: String) -> ServiceError {
    ServiceError::new(Code::TooFewCopies, format!("{message}; see `quipu master status`")).retry_after(1)
}

impl Replicas {
    /// Stores a blob that the leader sends, and returns its identity.
    pub async fn receive(&self, body: Body) -> io::Result<Blob> {
        let (BlobHead { term, blob }, bytes) = read_head(body).await?;
        let known = self.log.term();
        if term < known {
            return Err(io::Error::other(format!("the sender's term {term} is over, and {known} has begun")));
        }
        self.local.write(&blob, bytes).await.map(|()| blob)
    }

    /// Returns, for each of `blobs`, whether this master has it.
    pub async fn has(&self, blobs: Vec<Blob>) -> io::Result<Vec<bool>> {
        let local = self.local.clone();
        Ok(spawn_blocking(move || blobs.iter().map(|blob| local.locate(blob).is_some()).collect()).await?)
    }

    /// Returns the bytes of a blob for another master, if this master has an intact copy.
    pub async fn read(&self, blob: Blob) -> io::Result<Option<Body>> {
        let local = self.local.clone();
        spawn_blocking(move || local.verified(&blob)?.map(|range| range.open().map(read_body)).transpose()).await?
    }

    pub(super) async fn send(&self, to: MemberId, head: &BlobHead, range: &BlobRange) -> io::Result<()> {
        let body = headed_body(head, range.open()?)?;
        let peer = self.network.member(&self.log, to, LogCall::PutBlob);
        timeout(timeout_for(range.len), peer.stream(LogCall::PutBlob, body)).await?.map(drop)
    }

    /// Sends a blob to one master, and retries for up to `RESEND_TIMEOUT`.
    async fn insist(self, to: MemberId, head: BlobHead, range: BlobRange) -> io::Result<MemberId> {
        let begun = Instant::now();
        loop {
            match self.send(to, &head, &range).await {
                Err(_) if begun.elapsed() < RESEND_TIMEOUT => sleep(RESEND_PAUSE).await,
                sent => return sent.map(|()| to),
            }
        }
    }

    /// Asks the other masters, except those in `lacking`, until each blob is found or all have answered.
    pub async fn holders(&self, blobs: &[Blob], lacking: &BTreeSet<MemberId>) -> Holders {
        let mut answers = FuturesUnordered::new();
        for &member in self.log.others().difference(lacking) {
            let peer = self.network.member(&self.log, member, LogCall::HasBlobs);
            answers.push(async move { (member, peer.call::<Vec<bool>>(LogCall::HasBlobs, &blobs, ASK_TIMEOUT).await) });
        }
        let (mut by_blob, mut answered) = (vec![None; blobs.len()], lacking.clone());
        answered.insert(self.log.id);
        while by_blob.contains(&None)
            && let Some((member, answer)) = answers.next().await
        {
            let Ok(has) = answer else { continue };
            answered.insert(member);
            for (holder, has) in by_blob.iter_mut().zip(has) {
                *holder = holder.or(has.then_some(member));
            }
        }
        Holders { by_blob, is_sure: self.log.is_quorum(&answered) }
    }

    /// Copies a blob from `holder`. Fails with [`io::ErrorKind::NotFound`] if that master has no intact copy.
    pub(crate) async fn fetch_from(&self, holder: MemberId, blob: &Blob) -> io::Result<()> {
        let len = match blob {
            Blob::Output(output) => output.len,
            Blob::Upload { .. } => self.local.uploads.bytes_max(),
        };
        let peer = self.network.member(&self.log, holder, LogCall::GetBlob);
        let asked = postcard::to_stdvec(blob).map_err(io::Error::other)?;
        let copy = async { self.local.write(blob, peer.stream(LogCall::GetBlob, asked.into()).await?).await };
        timeout(timeout_for(len), copy).await?
    }
}

#[async_trait]
impl BlobReplicas for Replicas {
    async fn replicate(&self, blob: Blob) -> Result<(), ServiceError> {
        let range = self.local.locate(&blob).ok_or_else(|| too_few("the file to be copied has gone".into()))?;
        let term = self.log.leading_term().ok_or_else(|| too_few("this master is no longer the leader".into()))?;
        let mut sending = JoinSet::new();
        for member in self.log.others() {
            sending.spawn(self.clone().insist(member, BlobHead { term, blob: blob.clone() }, range.clone()));
        }
        let (mut holders, mut problem) =
            (BTreeSet::from([self.log.id]), "a membership change is in progress".to_owned());
        while !self.log.is_quorum(&holders) {
            match sending.join_next().await.map(|sent| sent?) {
                Some(Ok(member)) => drop(holders.insert(member)),
                Some(Err(error)) => problem = error.to_string(),
                None => return Err(too_few(format!("a quorum of masters has not stored a copy: {problem}"))),
            }
        }
        tasks::spawn(timeout(STRAGGLER_TIMEOUT, async move { while sending.join_next().await.is_some() {} }));
        Ok(())
    }

    async fn fetch(&self, blob: Blob) -> Result<bool, ServiceError> {
        let mut lacking = BTreeSet::new();
        loop {
            let Holders { by_blob, is_sure } = self.holders(std::slice::from_ref(&blob), &lacking).await;
            let holder = match by_blob[..] {
                [Some(holder)] => holder,
                _ if is_sure => return Ok(false),
                _ => return Err(too_few("the masters that may have a copy do not answer".into())),
            };
            match self.fetch_from(holder, &blob).await {
                Ok(()) => return Ok(true),
                Err(error) if error.kind() == io::ErrorKind::NotFound => drop(lacking.insert(holder)),
                Err(error) => return Err(too_few(format!("fetch a copy from another master: {error}"))),
            }
        }
    }

    async fn lost(&self, blobs: Vec<Blob>) -> Vec<Blob> {
        let mut lost = Vec::new();
        for blobs in blobs.chunks(ASKED_MAX) {
            let Holders { by_blob, is_sure } = self.holders(blobs, &BTreeSet::new()).await;
            let unheld = blobs.iter().zip(by_blob).filter(|(_, holder)| is_sure && holder.is_none());
            lost.extend(unheld.map(|(blob, _)| blob.clone()));
        }
        lost
    }
}
