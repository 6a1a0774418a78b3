//! Deterministic simulation of a cluster: one thread, a virtual clock, one seed.
//!
//! Phase 1 injects faults and tests safety: [`invariants`] are checked at every step of the core. Phase 2 has no faults
//! and tests liveness: every job ends within a bounded time, and a job submitted then has the expected outcome.
//! `QUIPU_SIM_SEEDS` sets the number of seeds, `QUIPU_SIM_FIRST` the first of them, and `QUIPU_SIM_SEED` replays one.

mod fairness;
mod invariants;
mod ledger;
mod measures;
mod merging;
mod process;
pub(crate) mod rng;
mod store;
mod workload;
mod world;

use measures::Measures;
use parking_lot::Mutex;
use quipu_spec::scheduling::PlacementPolicy;
use rng::{Counted, Counts};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use world::World;

/// Default number of seeds: enough for every kind of fault to occur many times, and few enough for each build.
const SEEDS_DEFAULT: u64 = 1_000;
/// Divisor of the seed count for simulations with verified shards.
const SEEDS_FOR_VERIFIED: u64 = 10;
/// Divisor of the seed count for simulations of a shared cluster, which are dozens of times slower.
const SEEDS_FOR_SHARED: u64 = 100;
/// Minimum number of seeds at which every kind of fault must have occurred.
const SEEDS_COMPLETE_MIN: u64 = 1_000;
/// Minimum number of faults injected per seed.
const FAULTS_MIN: u64 = 5;
/// Minimum number of shards leased per seed.
const SHARDS_MIN: usize = 20;
/// Replaces `SHARDS_MIN` if a job has a rate limit, and so may mostly wait, or if a poison shard ended a job early. On
/// a permanently broken worker, any shard may be poison.
const FEW_SHARDS_MIN: usize = 5;

fn run(seed: u64) -> (Counts, Measures) {
    let mut world = World::new(seed);
    world.run();
    let (shards, faults) = (world.shards_leased(), world.counts.get(Counted::FaultInjected));
    let ends_early = world.is_metered() || world.counts.get(Counted::Poisoned) > 0;
    let shards_min = if ends_early { FEW_SHARDS_MIN } else { SHARDS_MIN };
    assert!(shards >= shards_min, "only {shards} shards were leased:\n{}", world.counts);
    assert!(faults >= FAULTS_MIN, "only {faults} faults were injected");
    (world.counts, world.measures)
}

fn from_env(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{name} is not a number: {text}")))
}

/// Runs every seed, on all cores. Returns the totals, or panics with the command that replays a failed seed.
#[expect(clippy::print_stderr, reason = "the counts are the report of a run")]
fn run_seeds(seeds: u64, run: impl Fn(u64) -> (Counts, Measures) + Sync) -> (Counts, Measures) {
    if let Some(seed) = from_env("QUIPU_SIM_SEED") {
        let (counts, measures) = run(seed);
        eprintln!("{counts}\n{measures}");
        return (counts, measures);
    }
    let first = from_env("QUIPU_SIM_FIRST").unwrap_or(1);
    let (next, stop) = (AtomicU64::new(first), AtomicBool::new(false));
    let (total, failure) = (Mutex::new((Counts::default(), Measures::default())), Mutex::new(None));
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                let (mut counts, mut measures) = (Counts::default(), Measures::default());
                while !stop.load(Ordering::Relaxed) {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed - first >= seeds {
                        break;
                    }
                    match catch_unwind(AssertUnwindSafe(|| run(seed))) {
                        Ok((seen, measured)) => {
                            counts.add(&seen);
                            measures.add(&measured);
                        }
                        Err(_) => {
                            stop.store(true, Ordering::Relaxed);
                            failure.lock().get_or_insert(seed);
                        }
                    }
                }
                let mut total = total.lock();
                total.0.add(&counts);
                total.1.add(&measures);
            });
        }
    });
    if let Some(seed) = failure.into_inner() {
        panic!(
            "seed {seed} failed (see above); replay it: QUIPU_SIM_SEED={seed} cargo nextest run -p quipu-scheduler sim_"
        );
    }
    let (total, measures) = total.into_inner();
    eprintln!("{seeds} seeds from {first} on\n{total}\n{measures}");
    (total, measures)
}

#[test]
fn sim_every_seed_keeps_invariants() {
    let seeds = from_env("QUIPU_SIM_SEEDS").unwrap_or(SEEDS_DEFAULT);
    let (total, _) = run_seeds(seeds, run);
    if seeds >= SEEDS_COMPLETE_MIN && from_env("QUIPU_SIM_SEED").is_none() {
        assert_eq!(total.missing(), Vec::<&str>::new(), "events that no seed covered");
    }
}

/// A tenant with work gets at least half of its share, whatever other tenants do.
#[test]
fn sim_every_seed_is_fair_to_tenants() {
    let seeds = from_env("QUIPU_SIM_SEEDS").unwrap_or(SEEDS_DEFAULT) / SEEDS_FOR_SHARED;
    run_seeds(seeds.max(1), |seed| {
        let mut world = World::shared(seed);
        world.compete();
        (world.counts, world.measures)
    });
}

fn run_verified(world: fn(u64) -> World) {
    let seeds = from_env("QUIPU_SIM_SEEDS").unwrap_or(SEEDS_DEFAULT) / SEEDS_FOR_VERIFIED;
    run_seeds(seeds.max(1), |seed| {
        let mut world = world(seed);
        world.run();
        (world.counts, world.measures)
    });
}

/// All invariants also hold when shards are executed twice.
#[test]
fn sim_verified_jobs_keep_invariants() {
    run_verified(World::verified);
}

/// A paused job gets no lease, and has the expected outcome once it is resumed.
#[test]
fn sim_paused_jobs_keep_invariants() {
    run_verified(World::changing);
}

/// Seeds that once revealed a bug.
const SEEDS_OF_BUGS: [u64; 3] = [
    // A quarantined shard waited for a worker in backoff while another was idle, and was overtaken.
    24_387, // Next seed: a new master got an event that was meant for its crashed predecessor.
    15_701,
    // A worker stayed reserved for a quarantined shard after a speculative attempt exhausted the group's rate.
    4_731,
];

#[test]
fn sim_regression_seeds_pass() {
    for seed in SEEDS_OF_BUGS {
        run(seed);
    }
}

/// Under each policy, the same seed gives the same history.
#[test]
fn sim_placement_is_deterministic() {
    for placement in PlacementPolicy::ALL {
        let history = || {
            let mut world = World::placed(5, placement);
            world.run();
            (world.steps, format!("{:?}", world.core))
        };
        assert_eq!(history(), history(), "{placement}");
    }
}

#[test]
fn sim_same_seed_gives_same_history() {
    let history = |seed| {
        let mut world = World::new(seed);
        world.run();
        (world.steps, format!("{:?}", world.core))
    };
    assert_eq!(history(11), history(11));
    assert_ne!(history(11), history(12));
}
