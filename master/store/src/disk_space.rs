//! Watches the free space under the data directory. Writers check for space before they write, and as space shrinks,
//! fewer kinds of writes are allowed:
//!
//! ```text
//!   free  |--- results and uploads ---|--- new jobs ---|--- job ends, cancellations, job deletions ---|
//!                    limits.disk_free_min_bytes      half of it                                       0
//! ```
//!
//! A job that fills the disk with results is therefore held back while the job log keeps working.

use parking_lot::Mutex;
use quipu_api::service::{Code, ServiceError};
use std::path::PathBuf;
use std::sync::Arc;

/// New jobs are refused once the free space is below `limits.disk_free_min_bytes / RECORDS_PART`.
const RECORDS_PART: u64 = 2;
/// The job log pauses its commits once the free space is below `limits.disk_free_min_bytes / LOG_PART`, because a
/// commit that hit a full disk would stop the log permanently.
const LOG_PART: u64 = 16;
/// A namespace may store at most this many times the disk space that remains free, so that some space is always left
/// for other namespaces.
const NAMESPACE_SHARE: u64 = 16;

#[derive(Clone, Debug, Default)]
pub struct DiskWatch {
    /// The watched directory, or `None` for an embedded master.
    watched: Option<Arc<Watched>>,
}

#[derive(Debug)]
struct Watched {
    data_dir: PathBuf,
    free_min_bytes: u64,
    /// Bytes reserved for writes that have not happened yet.
    promised: Mutex<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpaceReading {
    pub free_bytes: u64,
    pub free_min_bytes: u64,
}

/// A reservation of disk space. Drop it once the bytes are written, since the free space then reflects them.
#[derive(Debug, Default)]
pub struct DiskReservation {
    on: Option<Arc<Watched>>,
    bytes: u64,
}

impl Drop for DiskReservation {
    fn drop(&mut self) {
        if let Some(disk) = &self.on {
            *disk.promised.lock() -= self.bytes;
        }
    }
}

impl DiskWatch {
    /// Creates a watch that keeps `free_min_bytes` free in the file system of `data_dir`.
    pub fn new(data_dir: PathBuf, free_min_bytes: u64) -> Self {
        Self { watched: Some(Arc::new(Watched { data_dir, free_min_bytes, promised: Mutex::default() })) }
    }

    /// Returns the free bytes and the required minimum, or `None` if no directory is watched or the query fails.
    pub fn space(&self) -> Option<SpaceReading> {
        let disk = self.watched.as_ref()?;
        let stat = nix::sys::statvfs::statvfs(&disk.data_dir).ok()?;
        #[allow(clippy::useless_conversion, reason = "macOS counts blocks in 32 bits")]
        let free_bytes = u64::from(stat.blocks_available()).saturating_mul(stat.fragment_size());
        Some(SpaceReading { free_bytes, free_min_bytes: disk.free_min_bytes })
    }

    /// Checks that there is space for the records of new work. Fails with [`Code::DiskFull`] until space is freed.
    pub fn check(&self) -> Result<(), ServiceError> {
        // If the free space is unknown, the check passes; a full disk then makes the write itself fail.
        match self.space() {
            Some(space) if space.free_bytes < space.free_min_bytes / RECORDS_PART => Err(full(
                "the master's free disk space is below the reserve for accepted jobs (limits.disk_free_min_bytes); \
                 new work is rejected until space is freed",
            )),
            _ => Ok(()),
        }
    }

    /// Returns whether there is enough free space for the job log to commit.
    pub fn has_log_space(&self) -> bool {
        self.space().is_none_or(|space| space.free_bytes >= space.free_min_bytes / LOG_PART)
    }

    /// Reserves space for results or uploads of a namespace that already stores `held` bytes. Fails with
    /// [`Code::DiskFull`] until space is freed.
    pub fn promise(&self, bytes: u64, held: u64) -> Result<DiskReservation, ServiceError> {
        let Some(disk) = &self.watched else { return Ok(DiskReservation::default()) };
        let mut promised = disk.promised.lock();
        if let Some(SpaceReading { free_bytes, free_min_bytes }) = self.space() {
            let taken = promised.saturating_add(free_min_bytes).saturating_add(bytes);
            let Some(left) = free_bytes.checked_sub(taken) else {
                return Err(full(
                    "the master's disk has no space for more results and uploads (limits.disk_free_min_bytes)",
                ));
            };
            if free_min_bytes > 0 && held.saturating_add(bytes) > left.saturating_mul(NAMESPACE_SHARE) {
                return Err(full(
                    "the namespace's results and uploads have reached its share of the master's disk; the rest is \
                                 reserved for other namespaces",
                ));
            }
        }
        *promised += bytes;
        Ok(DiskReservation { on: Some(Arc::clone(disk)), bytes })
    }

    /// Reserves `bytes` unconditionally, even if they are not free, so that results and uploads cannot use them.
    pub(crate) fn set_aside(&self, bytes: u64) -> DiskReservation {
        let Some(disk) = &self.watched else { return DiskReservation::default() };
        *disk.promised.lock() += bytes;
        DiskReservation { on: Some(Arc::clone(disk)), bytes }
    }
}

fn full(message: &str) -> ServiceError {
    ServiceError::new(Code::DiskFull, message).retry_after(5)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quipu_api::service::ErrorKind;

    #[test]
    fn full_disk_rejects_new_work() {
        let dir = tempfile::tempdir().expect("a directory");
        assert!(DiskWatch::default().check().is_ok());
        assert!(DiskWatch::new(dir.path().to_owned(), 1).check().is_ok());
        let full = DiskWatch::new(dir.path().to_owned(), u64::MAX).check().expect_err("the reserve exceeds any disk");
        assert_eq!((full.kind, full.code.as_str()), (ErrorKind::Busy, "disk_full"));
        assert!(full.message.contains("limits.disk_free_min_bytes"), "{}", full.message);
    }

    #[test]
    fn disk_reservations_leave_space_for_other_namespaces() {
        let dir = tempfile::tempdir().expect("a directory");
        let free = DiskWatch::new(dir.path().to_owned(), 1).space().expect("a disk").free_bytes;
        let disk = DiskWatch::new(dir.path().to_owned(), free / 2);
        // Other processes write to this disk too, so leave a margin of a tenth of its free space.
        let first = disk.promise(free / 10 * 3, 0).expect("within the limit");
        assert!(disk.promise(free / 10 * 3, 0).is_err(), "the space is already reserved");
        assert!(disk.promise(free / 100, free * 4).is_err(), "a namespace over its share is refused");
        assert!(disk.promise(free / 100, 0).is_ok(), "an empty namespace gets space");
        drop(first);
        assert!(disk.promise(free / 10 * 3, 0).is_ok());
        assert!(disk.check().is_ok(), "job records may use the reserve");
    }
}
