//! The tables and window values that shards read.

use super::collect::ShardCollector;
use super::slices::SliceRun;
use super::sums::ShardSums;
use quipu_calc::lookup::LoadedLookup;
use quipu_calc::memory::RunMemory;
use quipu_calc::program::{JobProgram, ProgramInput, ProgramOutput, RunControl};
use quipu_calc::table::TableFile;
use quipu_calc::table::columnar::MemoryTable;
use quipu_calc::windows::WindowScan;
use quipu_dataset::windows::{HeldValues, values_of_calls, values_within};
use quipu_spec::block::{ERRORS_KEPT_MAX, RowError};
use quipu_spec::job::JobSpec;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

/// The values of a scan for the rows of one shard.
pub(super) type ScanValues<'a> = (&'a WindowScan, ShardValues);

pub(super) enum ShardValues {
    Held(Arc<HeldValues>),
    /// The terms of each call. The sums are computed where they are needed.
    Sums(Vec<ShardSums>),
}

#[derive(Default)]
pub(super) struct FailedRows {
    pub(super) count: u64,
    /// The errors of the first failed rows.
    pub(super) first: Vec<RowError>,
}

impl FailedRows {
    pub(super) fn merge(&mut self, other: Self) {
        self.count += other.count;
        self.first.extend(other.first);
        self.first.sort_by_key(|error| error.row);
        self.first.truncate(ERRORS_KEPT_MAX);
    }
}

pub(super) struct MemoryInput {
    pub(super) table: Arc<MemoryTable>,
    file: OnceLock<Option<ProgramInput>>,
    lookups: BTreeMap<String, Arc<LoadedLookup>>,
    pub(super) control: Arc<RunControl>,
    pub(super) memory: Arc<RunMemory>,
}

impl MemoryInput {
    /// Opens the lookups of `spec`.
    pub(super) fn open(
        table: Arc<MemoryTable>,
        spec: &JobSpec,
        control: Arc<RunControl>,
        memory: Arc<RunMemory>,
    ) -> Option<Self> {
        let lookups =
            spec.lookups.iter().map(|(name, own)| Some((name.clone(), Arc::new(LoadedLookup::in_place(own)?))));
        Some(Self { table, file: OnceLock::new(), lookups: lookups.collect::<Option<_>>()?, control, memory })
    }

    /// Returns the table as an ordinary shard reads it.
    fn file(&self) -> Option<&ProgramInput> {
        let open = || {
            let file = self.table.file().try_clone().ok()?;
            let len = file.metadata().ok()?.len();
            Some(ProgramInput::File { file: Arc::new(TableFile::new(String::new(), file, None).ok()?), offset: 0, len })
        };
        self.file.get_or_init(open).as_ref()
    }

    /// Passes the output of `program` for all of `rows` to `out`.
    pub(super) fn run_into(
        &self,
        program: &JobProgram,
        mut rows: Range<u64>,
        scans: &[ScanValues<'_>],
        mut out: ShardCollector<'_>,
    ) -> Option<FailedRows> {
        if program
            .slice_plan()
            .and_then(|plan| SliceRun { plan, input: self, scans }.run(&mut rows, &mut out))
            .is_some()
        {
            return Some(FailedRows::default());
        }
        let lookups = self.lookups(program, &rows, scans)?;
        let sink = &mut |batch| out.push_batch(&batch);
        let output = program.run_into(rows, (self.file()?, &lookups[..]), &self.control, &self.memory, sink).ok()?;
        Some(FailedRows { count: output.failed, first: output.errors })
    }

    /// Returns the encoded output of `program` for the first of `rows`, or for all of them.
    pub(super) fn run(
        &self,
        program: &JobProgram,
        rows: Range<u64>,
        scans: &[ScanValues<'_>],
    ) -> Option<ProgramOutput> {
        let lookups = self.lookups(program, &rows, scans)?;
        program.run_with(rows, self.file()?, &lookups, &self.control, &self.memory).ok()
    }

    /// Returns the lookups of `program`, including those of its window values, ordered by name.
    fn lookups(
        &self,
        program: &JobProgram,
        rows: &Range<u64>,
        scans: &[ScanValues<'_>],
    ) -> Option<Vec<Arc<LoadedLookup>>> {
        let is_listed = |name: &String| program.spec().lookups.contains_key(name);
        let mut all = self.lookups.clone();
        all.retain(|name, _| is_listed(name));
        // The argument program of a window pass reads only the scans that it lists. A job reads all scans.
        for (scan, values) in
            scans.iter().filter(|(scan, _)| !program.window_passes().is_empty() || is_listed(&scan.name))
        {
            let values = match values {
                ShardValues::Held(held) => {
                    values_within(scan, rows, (&[], std::slice::from_ref(held)), &Arc::default())
                }
                ShardValues::Sums(calls) => {
                    values_of_calls(scan, rows, calls.iter().map(|sums| sums.to_array(rows)).collect())
                }
            };
            all.insert(scan.name.clone(), values.ok()?);
        }
        Some(all.into_values().collect())
    }
}
