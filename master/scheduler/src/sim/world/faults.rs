//! Faults that are injected at scheduled times.

use super::{Act, World};
use crate::sim::process::{Fate, Report};
use crate::sim::rng::{Counted, SimRng};
use crate::sim::workload::GROUP;
use crate::{GroupTerms, SchedulerConfig, SchedulerEvent};
use quipu_spec::scheduling::HostLoad;
use quipu_spec::scheduling::Lease;
use quipu_spec::scheduling::{PlacementPolicy, SchedulerSettings};

impl World {
    pub(super) fn inject_fault(&mut self) {
        if self.is_calm() {
            return;
        }
        self.counts.note(Counted::FaultInjected);
        let index = self.rng.within(0..self.processes.len() as u64) as usize;
        match self.rng.within(0..18) {
            0..3 => {
                if let Some(link) = self.processes[index].link {
                    self.counts.note(Counted::LinkLost);
                    self.break_link(link);
                }
            }
            3..5 => {
                if self.processes[index].up {
                    self.counts.note(Counted::WorkerKilled);
                    self.kill(index);
                }
            }
            5..8 => {
                let (what, least_ms, most_ms) = self.rng.pick(&[
                    (Counted::WorkerPausedShort, 500, 5_000),
                    (Counted::WorkerPausedLong, 12_000, 30_000),
                    (Counted::WorkerPausedVeryLong, 75_000, 90_000),
                ]);
                self.counts.note(what);
                self.processes[index].paused_until = self.now + self.rng.within(least_ms..most_ms);
            }
            8 => {
                let process = &mut self.processes[index];
                if process.up && !process.draining {
                    self.counts.note(Counted::WorkerDrained);
                    process.draining = true;
                    let returned: Vec<Lease> = process.queue.drain(..).map(|run| run.lease).collect();
                    self.send_report(index, Report::DrainStarted(returned));
                    self.leave_if_drained(index);
                }
            }
            9..12 if self.rng.permille(500) => {
                let fate = self.rng.pick(&[Fate::Panics, Fate::KillsItsProcess]);
                self.counts.note(match fate {
                    Fate::KillsItsProcess => Counted::WorkerCrashLoops,
                    _ => Counted::WorkerBroken,
                });
                self.processes[index].broken_fate = fate;
                let broken_ms = self.rng.within(500..15_000);
                self.processes[index].broken_until = self.processes[index].broken_until.max(self.now + broken_ms);
            }
            9..12 => self.press_host(index),
            12..14 => self.change_config(),
            14..16 => self.crash_after = Some(self.rng.within(0..10)),
            16 => {
                self.counts.note(Counted::WorkerRejecting);
                self.processes[index].rejects_until = self.now + self.rng.within(500..15_000);
            }
            _ => {
                self.counts.note(Counted::MasterPaused);
                self.master_paused_until = self.now + self.rng.within(11_000..20_000);
            }
        }
        self.faults_left -= 1;
        if self.faults_left > 0 {
            let next_at = self.now + self.rng.within(1..2 * self.fault_spacing_ms);
            self.at(next_at, Act::Fault);
        }
    }

    fn press_host(&mut self, index: usize) {
        self.counts.note(Counted::HostPressed);
        let max = &self.ledger.config.settings;
        let (cpu, none) = (self.rng.within(0..101) as u8, HostLoad::default());
        self.processes[index].host = self.rng.pick(&[
            HostLoad { cpu_pressure: cpu, ..none },
            HostLoad { cpu_pressure: 100, ..none },
            HostLoad { memory_pressure: max.memory_pressure_max + 1, ..none },
            HostLoad { memory_available_bytes: Some(max.memory_available_min_bytes - 1), ..none },
        ]);
        self.processes[index].host_until = self.now + self.rng.within(1_000..30_000);
    }

    /// Changes the master's configuration, or the group's rate limit.
    fn change_config(&mut self) {
        if self.rng.permille(500) {
            self.counts.note(Counted::GroupRateChanged);
            self.rows_per_s = self.rng.pick(&RATES);
            self.set_rate();
        } else {
            self.counts.note(Counted::ConfigChanged);
            let config = Box::new(config(&mut self.rng));
            self.deliver(SchedulerEvent::ConfigChanged { config });
        }
    }

    /// Sends the current rate limit of the metered group to the core.
    pub(super) fn set_rate(&mut self) {
        let terms = GroupTerms { rows_per_s: self.rows_per_s, ..GroupTerms::default() };
        self.deliver(SchedulerEvent::GroupChanged { group: GROUP.into(), terms });
    }
}

/// Rate limits of the metered group. Even at the lowest, the largest job ends in time.
pub(super) const RATES: [Option<u64>; 5] = [None, Some(150), Some(700), Some(3_000), Some(1 << 40)];

/// Returns a random configuration.
pub(super) fn config(rng: &mut SimRng) -> SchedulerConfig {
    SchedulerConfig::from(SchedulerSettings {
        placement: rng.pick(&PlacementPolicy::ALL),
        cpu_pressure_max: rng.pick(&[50, 95, 100]),
        breaker_failures: rng.pick(&[2, 3, 5]),
        breaker_open_ms: rng.pick(&[100, 1_000, 5_000]),
        breaker_open_max_ms: rng.pick(&[5_000, 120_000]),
        ..SchedulerSettings::default()
    })
}
