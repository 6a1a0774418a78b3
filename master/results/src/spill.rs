//! Spills sorted runs of groups or rows that are too large for memory to files next to the results.
//!
//! The files are anonymous and never synced: the job log has the same data, and a restarted master writes the files
//! again. While open, they count against the namespace's quota and the disk, as results do.

use crate::local_spill::read_groups;
use crate::log::DiskResults;
use quipu_api::service::{Code, ServiceError};
use quipu_calc::budget::Charge;
use quipu_calc::reduce::{ReduceError, RunFile, RunStorage};
use quipu_dataset::encode::{SortSpace, TemporarySpace};
use quipu_master_store::ledger::StoredKind;
use quipu_master_store::memory::HeldKind;
use std::fmt;
use std::fs::File;
use std::io::{self, Write};
use std::ops::Range;

/// A merged run stays in memory while its size is at most `1 / KEPT_PART` of its namespace's memory budget.
const KEPT_PART: u64 = 3;

impl RunStorage for DiskResults {
    fn memory_bytes_max(&self) -> usize {
        let budget = self.ledger.memory().budget(HeldKind::Jobs, Some(&self.namespace));
        usize::try_from(budget.max() / KEPT_PART).unwrap_or(usize::MAX)
    }

    fn create(&self) -> Result<Box<dyn RunFile>, ReduceError> {
        let file = tempfile::tempfile_in(self.dir());
        let file = file.map_err(|error| storage_error(self.write_error("create a file for groups", &error)))?;
        Ok(Box::new(SpilledRun { disk: self.clone(), file, charge: None }))
    }
}

struct SpilledRun {
    disk: DiskResults,
    file: File,
    charge: Option<Charge>,
}

impl fmt::Debug for SpilledRun {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SpilledRun").field("job", &self.disk.job).finish_non_exhaustive()
    }
}

impl RunFile for SpilledRun {
    fn append(&mut self, bytes: &[u8]) -> Result<(), ReduceError> {
        let disk = &self.disk;
        let reservation =
            disk.ledger.reserve(&disk.namespace, StoredKind::Results, bytes.len() as u64).map_err(storage_error)?;
        self.file.write_all(bytes).map_err(|error| storage_error(disk.write_error("write groups", &error)))?;
        match (&mut self.charge, reservation.written()) {
            (Some(all), Some(more)) => all.absorb(more),
            (all, more) => *all = all.take().or(more),
        }
        Ok(())
    }

    fn read(&self, bytes: Range<usize>) -> Result<Vec<u8>, ReduceError> {
        read_groups(&self.file, bytes)
    }
}

/// The memory budget, the threads and the spill file for sorting rows.
pub struct SortSpill {
    disk: DiskResults,
    charges: Vec<Charge>,
}

impl SortSpill {
    pub fn new(disk: &DiskResults) -> Self {
        Self { disk: disk.clone(), charges: Vec::new() }
    }
}

impl SortSpace for SortSpill {
    fn memory_bytes(&self) -> usize {
        self.disk.memory_bytes_max().min(TemporarySpace.memory_bytes())
    }

    fn threads(&self) -> usize {
        quipu_calc::cores()
    }

    fn create_file(&mut self) -> io::Result<File> {
        tempfile::tempfile_in(self.disk.dir())
    }

    fn reserve(&mut self, bytes: u64) -> io::Result<()> {
        let reservation = self.disk.ledger.reserve(&self.disk.namespace, StoredKind::Results, bytes);
        self.charges.extend(reservation.map_err(io::Error::other)?.written());
        Ok(())
    }
}

/// Wraps a disk or quota error so that it can pass through the merging of groups.
pub fn storage_error(error: ServiceError) -> ReduceError {
    ReduceError::Storage { code: error.known_code().unwrap_or(Code::SpoolWrite), message: error.message }
}
