//! The runs that a worker holds until their jobs end: in memory at first, then in one unnamed file for each job.
//!
//! Nothing is synced. A run that is lost is computed again.

use super::held::HeldWindows;
use bytes::Bytes;
use nix::sys::statvfs::fstatvfs;
use parking_lot::Mutex;
use quipu_calc::budget::{ByteBudget, Charge};
use quipu_net::wire::{RunBytes, RunPart};
use quipu_node::config::WorkerConfig;
use quipu_node::spill::temporary_directory_on_disk;
use quipu_spec::access::Namespace;
use quipu_spec::ids::JobId;
use quipu_spec::stage::StageRun;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;

/// In-memory runs may use `worker.memory_bytes_max / MEMORY_PART` bytes, in addition to `worker.memory_bytes_max`.
const MEMORY_PART: u64 = 8;
/// Unless its memory is configured, an embedded worker may hold columns in `1 / MACHINE_PART` of the machine's memory.
const MACHINE_PART: u64 = 4;
/// Spilling leaves this many bytes of the disk free, or a tenth of the disk if that is less.
const DISK_RESERVE_BYTES: u64 = 1 << 30;

/// No file can be created in `worker.spill_dir`.
#[derive(Debug, thiserror::Error)]
#[error("create a file in {} (worker.spill_dir): {kind}", .path.display())]
pub struct SpillDirError {
    path: PathBuf,
    kind: io::ErrorKind,
}

/// A file that is created by its first write, with its charge against the disk budget. The charge equals its length.
pub(super) type SpillFile = Option<(Arc<File>, Charge)>;

pub struct RunStore {
    directory: PathBuf,
    memory: Arc<ByteBudget>,
    /// The memory for [`HeldWindows`].
    columns: Arc<ByteBudget>,
    disk: Arc<ByteBudget>,
    has_tenants: bool,
    /// The worker's slots, which a scan of held columns may keep busy.
    pub(crate) slots: usize,
    jobs: Mutex<BTreeMap<JobId, Arc<JobRuns>>>,
}

struct JobRuns {
    namespace: Namespace,
    /// The disk budget, shared by the jobs of this namespace.
    disk: Arc<ByteBudget>,
    spill: Mutex<SpillFile>,
    runs: Mutex<BTreeMap<StageRun, Arc<[RunSegment]>>>,
    windows: Mutex<BTreeMap<u8, Arc<HeldWindows>>>,
}

struct RunSegment {
    /// The segment's start and end offsets in the run.
    start: u64,
    end: u64,
    bytes: SegmentBytes,
}

enum SegmentBytes {
    Memory { bytes: Bytes, _charge: Charge },
    Disk { file: Arc<File>, offset: u64 },
}

impl RunStore {
    /// Creates an empty store. `memory_bytes_max` is the memory limit of all slots together. With `has_tenants`, each
    /// namespace may use at most half of the spill space.
    pub fn new(config: &WorkerConfig, memory_bytes_max: u64, has_tenants: bool) -> Self {
        let (directory, disk) = match config.spill_dir.clone().or_else(temporary_directory_on_disk) {
            Some(directory) => (directory, ByteBudget::new("worker.spill_bytes_max", config.spill_bytes_max)),
            None => (
                std::env::temp_dir(),
                ByteBudget::new("that directory is in memory", config.spill_bytes_max.min(memory_bytes_max / 2)),
            ),
        };
        let memory = ByteBudget::new("worker.memory_bytes_max", memory_bytes_max / MEMORY_PART);
        let machine = if config.memory_bytes_max == 0 { quipu_net::host::memory_bytes_max() } else { None };
        let columns = machine.map(|bytes| ByteBudget::new("the machine's memory", bytes / MACHINE_PART));
        Self {
            directory,
            columns: columns.unwrap_or_else(|| Arc::clone(&memory)),
            memory,
            disk,
            has_tenants,
            slots: if config.slots == 0 { quipu_calc::cores() } else { config.slots as usize },
            jobs: Mutex::default(),
        }
    }

    /// Refuses a `worker.spill_dir` in which no file can be created. A full disk may recover, and so is accepted.
    pub fn check_directory(config: &WorkerConfig) -> Result<(), SpillDirError> {
        match config.spill_dir.as_ref().map(|path| (path, tempfile::tempfile_in(path))) {
            Some((path, Err(error))) if error.kind() != io::ErrorKind::StorageFull => {
                Err(SpillDirError { path: path.clone(), kind: error.kind() })
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn begin_run(&self, namespace: &Namespace, job: JobId) -> NewRun<'_> {
        NewRun { store: self, job: self.job(namespace, job), segments: Vec::new() }
    }

    /// Returns the columns of a level of window functions, which live as long as the job's runs.
    pub(crate) fn windows(&self, namespace: &Namespace, job: JobId, level: u8) -> Arc<HeldWindows> {
        let new = || Arc::new(HeldWindows::new(&self.columns));
        Arc::clone(self.job(namespace, job).windows.lock().entry(level).or_insert_with(new))
    }

    fn job(&self, namespace: &Namespace, job: JobId) -> Arc<JobRuns> {
        let mut jobs = self.jobs.lock();
        let disk = match jobs.values().find(|other| other.namespace == *namespace) {
            Some(other) => Arc::clone(&other.disk),
            None if self.has_tenants => {
                self.disk.part("half of the spill space; see worker.spill_bytes_max", self.disk.max() / 2)
            }
            None => Arc::clone(&self.disk),
        };
        let (spill, runs, windows) = Default::default();
        let new = || Arc::new(JobRuns { namespace: namespace.clone(), disk, spill, runs, windows });
        Arc::clone(jobs.entry(job).or_insert_with(new))
    }

    /// Appends to a file that counts as spill space of a job, but is freed by its owner. Fails unless the space would let
    /// the file grow to `len` bytes.
    pub(super) fn spill_for(
        &self,
        namespace: &Namespace,
        job: JobId,
        (to, len): (&mut SpillFile, u64),
        bytes: &[u8],
    ) -> io::Result<()> {
        let job = self.job(namespace, job);
        if to.is_none() {
            drop(job.disk.charge(len).map_err(|over| self.spill_error(&io::Error::other(over)))?);
        }
        self.spill(&job, to, bytes).map(drop)
    }

    /// Appends to a file. Returns the file and the offset of `bytes`.
    fn spill(&self, job: &JobRuns, to: &mut SpillFile, bytes: &[u8]) -> io::Result<(Arc<File>, u64)> {
        let mut append = || {
            let more = job.disk.charge(bytes.len() as u64).map_err(io::Error::other)?;
            let (file, charge) = match &mut *to {
                Some(open) => open,
                none => {
                    let file = Arc::new(tempfile::tempfile_in(&self.directory)?);
                    none.insert((file, job.disk.charge(0).map_err(io::Error::other)?))
                }
            };
            let disk = fstatvfs(&**file)?;
            let [free, total] =
                [disk.blocks_available(), disk.blocks()].map(|blocks| blocks as u128 * disk.fragment_size() as u128);
            if total > 0 && free < (total / 10).min(DISK_RESERVE_BYTES.into()) + bytes.len() as u128 {
                return Err(io::Error::other("the disk is nearly full"));
            }
            let offset = charge.bytes();
            file.write_all_at(bytes, offset)?;
            charge.absorb(more);
            Ok((Arc::clone(file), offset))
        };
        append().map_err(|error| self.spill_error(&error))
    }

    fn spill_error(&self, cause: &io::Error) -> io::Error {
        io::Error::other(format!("spill to {}: {cause}; worker.spill_dir sets the directory", self.directory.display()))
    }

    fn find(&self, namespace: &Namespace, job: JobId, run: &StageRun) -> Option<Arc<[RunSegment]>> {
        self.jobs.lock().get(&job).filter(|job| job.namespace == *namespace)?.runs.lock().get(run).cloned()
    }

    pub(super) fn has(&self, namespace: &Namespace, job: JobId, run: &StageRun) -> bool {
        self.find(namespace, job, run).is_some()
    }

    /// Reads part of a run. Returns `None` if this job of this namespace has no such bytes, or they are unreadable. May
    /// block.
    pub(super) fn read(&self, namespace: &Namespace, job: JobId, part: RunPart) -> Option<Vec<u8>> {
        let segments = self.find(namespace, job, &part.run)?;
        let end = part.offset.checked_add(part.len).filter(|end| *end <= part.run.bytes)?;
        let mut read = vec![0; part.len as usize];
        let first = segments.partition_point(|segment| segment.end <= part.offset);
        for segment in segments[first..].iter().take_while(|segment| segment.start < end) {
            let (from, to) = (segment.start.max(part.offset), segment.end.min(end));
            let (out, skipped) =
                (&mut read[(from - part.offset) as usize..(to - part.offset) as usize], from - segment.start);
            match &segment.bytes {
                SegmentBytes::Memory { bytes, .. } => out.copy_from_slice(&bytes[skipped as usize..][..out.len()]),
                SegmentBytes::Disk { file, offset } => file.read_exact_at(out, offset + skipped).ok()?,
            }
        }
        Some(read)
    }

    /// Drops a damaged run.
    pub(super) fn remove(&self, job: JobId, run: &StageRun) {
        self.jobs.lock().get(&job).into_iter().for_each(|job| drop(job.runs.lock().remove(run)));
    }

    pub(super) fn jobs(&self) -> Vec<JobId> {
        self.jobs.lock().keys().copied().collect()
    }

    /// Removes the runs of these jobs. Dropping the returned value frees their disk space, which may block.
    pub(super) fn take_jobs(&self, ended: &[JobId]) -> impl Send + use<> {
        let mut jobs = self.jobs.lock();
        Vec::from_iter(ended.iter().filter_map(|job| jobs.remove(job)))
    }
}

/// A run that is being written.
pub(crate) struct NewRun<'a> {
    store: &'a RunStore,
    job: Arc<JobRuns>,
    segments: Vec<RunSegment>,
}

impl NewRun<'_> {
    /// Appends bytes to the run. Fails if they fit neither into memory nor on the disk.
    pub(crate) fn append(&mut self, bytes: Bytes) -> io::Result<()> {
        let (start, len) = (self.segments.last().map_or(0, |last| last.end), bytes.len() as u64);
        let bytes = match self.store.memory.charge(len) {
            Ok(charge) => SegmentBytes::Memory { bytes, _charge: charge },
            Err(_) => {
                let (file, offset) = self.store.spill(&self.job, &mut self.job.spill.lock(), &bytes)?;
                SegmentBytes::Disk { file, offset }
            }
        };
        self.segments.push(RunSegment { start, end: start + len, bytes });
        Ok(())
    }

    pub(crate) fn written(&self) -> RunBytes {
        let on_disk = self.segments.iter().filter(|segment| matches!(segment.bytes, SegmentBytes::Disk { .. }));
        let spilled = on_disk.map(|segment| segment.end - segment.start).sum();
        RunBytes { written: self.segments.last().map_or(0, |last| last.end), spilled, ..RunBytes::default() }
    }

    pub(crate) fn finish(self, run: StageRun) {
        self.job.runs.lock().insert(run, self.segments.into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RUN: StageRun = StageRun { first_row: 0, index_offset: 0, bytes: 9, checksum: 0 };

    /// Returns a store in which job 1 of namespace `a` has 3 bytes in memory and 6 on the disk. A namespace may spill
    /// 10.
    fn store() -> (RunStore, [Namespace; 2]) {
        let store = RunStore::new(
            &WorkerConfig { spill_dir: Some(std::env::temp_dir()), spill_bytes_max: 20, ..WorkerConfig::default() },
            3 * MEMORY_PART,
            true,
        );
        let namespaces = ["a", "b"].map(|name| name.parse().unwrap());
        let mut run = store.begin_run(&namespaces[0], JobId(1));
        ["012", "345", "678"].into_iter().for_each(|bytes| run.append(bytes.into()).unwrap());
        run.finish(RUN);
        (store, namespaces)
    }

    #[test]
    fn one_read_can_cover_several_spilled_segments() {
        let (store, [own, _]) = store();
        let read = |offset, len| store.read(&own, JobId(1), RunPart { run: RUN, offset, len });
        assert_eq!(read(1, 7).unwrap(), b"1234567");
        assert_eq!(read(8, 1).unwrap(), b"8");
        assert_eq!([read(8, 2), read(1, u64::MAX)], [None, None]);
    }

    #[test]
    fn run_is_visible_only_to_its_job() {
        let ((store, [own, other]), part) = (store(), RunPart { run: RUN, offset: 0, len: 1 });
        assert_eq!([store.read(&other, JobId(1), part), store.read(&own, JobId(2), part)], [None, None]);
    }

    #[test]
    fn namespace_gets_half_of_spill_space() {
        let (store, [own, other]) = store();
        let append = |namespace, job| store.begin_run(namespace, JobId(job)).append("01234".into());
        assert!(append(&own, 2).unwrap_err().to_string().contains("half of the spill space"));
        append(&other, 3).unwrap();
        drop(store.take_jobs(&[JobId(1)]));
        append(&own, 2).unwrap();
    }
}
