//! Runs each probe on a thread of its own, because a call on a stale mount may never return.

use super::{ProbedStorage, nested_mounts};
use parking_lot::Mutex;
use quipu_spec::storage::{Mount, ProbeAnswer, ProbeId, ProbeMark, ProbeRequest, StorageProblem};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Once a probe has run this long, further probes of the same directory or bucket fail without starting a thread.
const STUCK_AFTER: Duration = Duration::from_secs(8);

/// Answers probes of shared storage, and removes their marker files.
#[derive(Clone, Debug, Default)]
pub struct Prober(Arc<Mutex<ProberState>>);

#[derive(Debug, Default)]
struct ProberState {
    /// The start time of each running probe, keyed by the probed directory or bucket and a serial number.
    running: BTreeMap<(String, u64), Instant>,
    started: u64,
    /// The probe rounds that have not ended.
    rounds: BTreeMap<ProbeId, Round>,
}

#[derive(Debug)]
struct Round {
    dir: String,
    /// This node's marker file for the round; `None` while the file is being created.
    mark: Option<ProbeMark>,
}

impl Prober {
    /// Starts a probe. The `answer` callback may be called on any thread. It is not called for [`ProbeRequest::Clean`].
    pub fn start(
        &self,
        storage: &ProbedStorage,
        probe: ProbeId,
        request: ProbeRequest,
        answer: impl FnOnce(ProbeAnswer) + Send + 'static,
    ) {
        match request {
            ProbeRequest::Read(inputs) => {
                let Some(first) = inputs.first().cloned() else { return answer(ProbeAnswer::Read(None)) };
                self.spawn(storage, &storage.root_of(first.path()), move |storage| {
                    answer(ProbeAnswer::Read(storage.map_or_else(|stuck| Some((first, stuck)), |at| at.read(inputs))));
                });
            }
            ProbeRequest::Mark { dir, number } => {
                self.0.lock().rounds.insert(probe, Round { dir: dir.clone(), mark: None });
                let prober = self.clone();
                self.spawn(storage, &storage.root_of(&dir), move |storage| {
                    answer(ProbeAnswer::Mark(storage.and_then(|storage| prober.mark(storage, &dir, probe, number))));
                });
            }
            ProbeRequest::Look { dir, marks, own } => {
                self.spawn(storage, &storage.root_of(&dir), move |storage| {
                    answer(ProbeAnswer::Look(storage.and_then(|storage| storage.look(&dir, probe, &marks, own))));
                });
            }
            // A large listing may be slow, so it must not make the other probes of its directory count as stuck.
            ProbeRequest::List(paths) => self.spawn(storage, &format!("{paths:?}"), move |storage| {
                // An empty answer would be an abstention. Without an answer, the master repeats the request.
                if let Ok(storage) = storage {
                    answer(ProbeAnswer::List((storage.list)(storage, paths)));
                }
            }),
            ProbeRequest::Clean { orphans, is_accepted } => self.clean(storage, probe, orphans, is_accepted),
        }
    }

    /// Finds the [`nested_mounts`] of the output `dir`, if its configured directory is behind a symbolic link. Calls
    /// `found` on another thread, and only if there are any.
    pub fn find_linked_mounts(
        &self,
        storage: &ProbedStorage,
        dir: &str,
        found: impl FnOnce(Vec<String>) + Send + 'static,
    ) {
        let dir = Path::new(dir);
        let Ok(Some(root)) = storage.outputs.dir_of(dir) else { return };
        let Ok(below) = dir.strip_prefix(root) else { return };
        let (root, below) = (root.to_owned(), below.to_owned());
        self.spawn(storage, &format!("links of {}", root.display()), move |storage| {
            let real = storage.ok().and_then(|_| root.canonicalize().ok()).filter(|real| *real != root);
            let points = real.map(|real| nested_mounts(&real.join(below))).unwrap_or_default();
            if !points.is_empty() {
                found(points);
            }
        });
    }

    /// Ends all probe rounds, because the master that started them is gone.
    pub fn clean_all(&self, storage: &ProbedStorage) {
        let probes = Vec::from_iter(self.0.lock().rounds.keys().copied());
        for probe in probes {
            self.clean(storage, probe, Vec::new(), false);
        }
    }

    fn mark(
        &self,
        storage: &ProbedStorage,
        dir: &str,
        probe: ProbeId,
        number: u64,
    ) -> Result<(u32, Mount), StorageProblem> {
        let (levels_up, mount) = storage.mark(dir, probe, number)?;
        let mark = ProbeMark { levels_up, number };
        let is_open = self.0.lock().rounds.get_mut(&probe).map(|round| round.mark = Some(mark)).is_some();
        if !is_open {
            storage.unmark(dir, probe, mark);
        }
        Ok((levels_up, mount))
    }

    fn clean(&self, storage: &ProbedStorage, probe: ProbeId, orphans: Vec<u64>, is_accepted: bool) {
        let Some(Round { dir, mark: Some(own) }) = self.0.lock().rounds.remove(&probe) else { return };
        self.spawn(storage, &storage.root_of(&dir), move |storage| {
            let Ok(storage) = storage else { return };
            for number in orphans.into_iter().chain([own.number]) {
                storage.unmark(&dir, probe, ProbeMark { number, ..own });
            }
            if is_accepted {
                storage.remove_accept_file(&dir);
            }
        });
    }

    /// Runs `work` on a new thread. If an earlier probe of `root` is stuck, calls `work` on this thread with an error.
    fn spawn(
        &self,
        storage: &ProbedStorage,
        root: &str,
        work: impl FnOnce(Result<&ProbedStorage, StorageProblem>) + Send + 'static,
    ) {
        let mut state = self.0.lock();
        let oldest = state.running.range((root.to_owned(), 0)..=(root.to_owned(), u64::MAX)).next();
        if oldest.is_some_and(|(_, since)| since.elapsed() >= STUCK_AFTER) {
            drop(state);
            return work(Err(StorageProblem::Unresponsive));
        }
        state.started += 1;
        let key = (root.to_owned(), state.started);
        let (prober, storage, own_key) = (self.clone(), storage.clone(), key.clone());
        let spawned = std::thread::Builder::new().name("probe".into()).spawn(move || {
            work(Ok(&storage));
            prober.0.lock().running.remove(&own_key);
        });
        match spawned {
            Ok(_) => drop(state.running.insert(key, Instant::now())),
            // Without a thread the probe gets no answer, so the master will repeat it.
            Err(error) => tracing::warn!(%error, "start a thread for a probe of shared storage"),
        }
    }
}
