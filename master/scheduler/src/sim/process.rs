//! A model of a worker process: its slots, its queue, and the outputs that it keeps until they are acknowledged.

use crate::Millis;
use quipu_spec::ids::{Epoch, WorkerId};
use quipu_spec::scheduling::HostLoad;
use quipu_spec::scheduling::{HeldShard, Lease, SPARE_SLOTS};
use std::collections::{BTreeMap, VecDeque};

#[derive(Clone, Copy, Debug)]
pub(super) enum Command {
    Lease { lease: Lease, first_row: u64, rows: u64 },
    Adopt { held: Lease, lease: Lease },
    Cancel(Lease),
    Acknowledge(Lease),
}

#[derive(Clone, Debug)]
pub(super) enum Report {
    Accepted(Lease),
    Rejected(Lease),
    Progressed(Lease, u64),
    Completed(Lease, Output),
    Failed(Lease),
    DrainStarted(Vec<Lease>),
    Host(HostLoad),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Output {
    pub busy_us: u64,
    pub failed_row: Option<u64>,
}

/// A finished attempt, kept until it is acknowledged.
#[derive(Clone, Copy, Debug)]
pub(super) struct Kept {
    pub run: Run,
    pub output: Output,
}

/// How a run ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    Completes,
    Panics,
    KillsItsProcess,
}

/// An attempt in a slot or waiting for one.
#[derive(Clone, Copy, Debug)]
pub(super) struct Run {
    /// Identifies the run within its process, even if its lease changes.
    pub number: u64,
    pub lease: Lease,
    pub first_row: u64,
    pub rows: u64,
}

#[derive(Debug)]
pub(super) struct Process {
    pub up: bool,
    pub incarnation: u64,
    pub slots: usize,
    pub credits: usize,
    /// Speed relative to a job's `rows_per_ms`, in thousandths.
    pub speed_permille: u64,
    pub link: Option<WorkerId>,
    pub epoch: Epoch,
    pub running: Vec<Run>,
    pub queue: VecDeque<Run>,
    pub outputs: BTreeMap<Lease, Kept>,
    pub draining: bool,
    pub paused_until: Millis,
    pub zone: &'static str,
    pub weight: u32,
    /// Time until which every attempt fails on this worker, even across restarts.
    pub broken_until: Millis,
    /// Whether such an attempt only panics, or kills the process.
    pub broken_fate: Fate,
    /// The host's load, which lasts until `host_until`.
    pub host: HostLoad,
    pub host_until: Millis,
    /// Time until which the worker rejects every lease.
    pub rejects_until: Millis,
}

impl Process {
    pub(super) fn new(slots: usize, credits: usize, speed_permille: u64) -> Self {
        Self {
            up: false,
            incarnation: 0,
            slots,
            credits,
            speed_permille,
            link: None,
            epoch: Epoch(0),
            running: Vec::new(),
            queue: VecDeque::new(),
            outputs: BTreeMap::new(),
            draining: false,
            paused_until: 0,
            zone: "",
            weight: 1,
            broken_until: 0,
            broken_fate: Fate::Panics,
            host: HostLoad::default(),
            host_until: 0,
            rejects_until: 0,
        }
    }

    /// Drops all state of the process, as `kill -9` does.
    pub(super) fn die(&mut self) {
        self.up = false;
        self.incarnation += 1;
        self.link = None;
        self.running.clear();
        self.queue.clear();
        self.outputs.clear();
        self.draining = false;
        self.paused_until = 0;
    }

    pub(super) fn has(&self, lease: &Lease) -> bool {
        self.running.iter().chain(&self.queue).any(|run| run.lease == *lease)
    }

    /// Returns the shards that survive a restart of the master, finished attempts first.
    pub(super) fn held(&self) -> Vec<HeldShard> {
        let kept = self.outputs.values().map(|kept| &kept.run);
        let held = |run: &Run| HeldShard { lease: run.lease, first_row: run.first_row, rows: run.rows };
        kept.chain(&self.running).map(held).collect()
    }

    pub(super) fn is_full(&self) -> bool {
        self.running.len() + self.queue.len() >= self.credits + SPARE_SLOTS as usize
    }

    /// Returns the factor by which the host's load slows an attempt down.
    pub(super) fn slowdown(&self) -> u64 {
        match self.host {
            HostLoad { memory_pressure: 1.., .. } => 20,
            HostLoad { cpu_pressure, .. } => 100 / (100 - u64::from(cpu_pressure.min(95))),
        }
    }

    /// Returns whether the next attempt may exhaust the host's memory.
    pub(super) fn is_out_of_memory(&self) -> bool {
        self.host.memory_available_bytes.is_some()
    }

    /// Stops an attempt. Returns false if there is none.
    pub(super) fn stop(&mut self, lease: &Lease) -> bool {
        let had = self.has(lease);
        self.running.retain(|run| run.lease != *lease);
        self.queue.retain(|run| run.lease != *lease);
        had
    }

    /// Moves the next waiting attempt into a free slot.
    pub(super) fn start_next(&mut self) -> Option<Run> {
        if self.running.len() >= self.slots {
            return None;
        }
        let run = self.queue.pop_front()?;
        self.running.push(run);
        Some(run)
    }
}
