//! Seeded histories in which mounts break and return, workers stop and restart, and the master restarts.
//!
//! One job has written to the shared disk before, and each broken worker has a disk of its own. Safety: no shard writes
//! to another disk, and no healthy worker stays blamed. Liveness: after the repairs, a job succeeds.

use super::world::{SHARED, Site, World};
use quipu_spec::error::Code;
use quipu_spec::storage::{StorageContent, StorageProblem};

const SEEDS_DEFAULT: u64 = 200;
const FAULTS: u64 = 40;

fn random_site(world: &mut World, private: u64) -> Site {
    world.disk(private).content = world.rng.pick(&[StorageContent::Nothing, StorageContent::Dataset]);
    match world.rng.within(0..12) {
        0 => Site::unmounted(private),
        1 => Site::on(private),
        2 => Site { is_overlay: true, ..Site::on(private) },
        3 => Site::on(SHARED).read_only(),
        4 => Site::on(private).read_only(),
        5 => Site { read_problem: Some(StorageProblem::OtherVersion), ..Site::on(SHARED) },
        6 => Site { stopped_until: world.now + world.rng.within(500..15_000), ..Site::on(SHARED) },
        _ => Site::on(SHARED),
    }
}

/// Returns the numbers of jobs that succeeded and that failed for their storage.
fn run(seed: u64) -> (usize, usize) {
    let mut world = World::new(seed, if seed.is_multiple_of(2) { Site::on(SHARED) } else { Site::unmounted(1) });
    world.roots = vec!["/out/".into()];
    world.join(Site::on(SHARED));
    let first = world.submit(true, true);
    assert_eq!(world.finish(first).end, Some(Ok(())), "seed {seed}");
    for private in 2..2 + FAULTS {
        let (workers, site) = (world.workers(), random_site(&mut world, private));
        let worker = (!workers.is_empty()).then(|| world.rng.pick(&workers));
        match (world.rng.within(0..10), worker) {
            (0, _) => world.restart(),
            (1, Some(worker)) => world.lose(worker),
            (2..7, Some(worker)) => world.set(worker, site),
            _ => drop(world.join(site)),
        }
        let (reads, writes) = (world.rng.permille(500), world.rng.permille(700));
        world.submit(reads, writes);
        let longest = world.rng.pick(&[20, 300, 15_000]);
        let ms = world.rng.within(0..longest);
        world.pass(ms);
    }
    world.workers().into_iter().for_each(|worker| world.set(worker, Site::on(SHARED)));
    world.join(Site::on(SHARED));
    world.pass(40_000);
    assert!(world.blamed().is_empty(), "seed {seed}: {:?}", world.checks.faults());
    let last = world.submit(true, true);
    assert_eq!(world.finish(last).end, Some(Ok(())), "seed {seed}");
    for job in Vec::from_iter(world.runs.keys().copied()) {
        assert!(world.finish(job).written.iter().all(|disk| *disk == SHARED), "seed {seed}: job {job} wrote elsewhere");
    }
    world.pass(10_000);
    assert!(world.checks.is_idle(), "seed {seed}: a check remains");
    assert!(world.disks.values().all(|disk| disk.marks.is_empty()), "seed {seed}: a mark remains");
    let count =
        |code| world.runs.values().filter(|run| run.end.clone().unwrap().err().map(|end| end.0) == code).count();
    assert_eq!(count(Some(Code::TableChanged)), 0, "seed {seed}: no input has changed");
    (count(None), count(Some(Code::StorageUnavailable)))
}

#[test]
fn sim_no_shard_writes_to_private_disk() {
    let number = |name| std::env::var(name).ok().map(|text: String| text.parse::<u64>().expect("a number"));
    if let Some(seed) = number("QUIPU_SIM_SEED") {
        run(seed);
        return;
    }
    let first = number("QUIPU_SIM_FIRST").unwrap_or(1);
    let counts = (first..first + number("QUIPU_SIM_SEEDS").unwrap_or(SEEDS_DEFAULT)).map(run);
    let (succeeded, failed) = counts.fold((0, 0), |all, one| (all.0 + one.0, all.1 + one.1));
    assert!(failed > 0 && succeeded > failed, "{succeeded} jobs succeeded, and {failed} failed");
}
