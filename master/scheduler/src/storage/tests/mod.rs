//! Tests of one situation each, on the model in [`world`]. [`sim`] checks random histories.

mod sim;
mod world;

use super::{ProbedNode, StorageEvent};
use quipu_spec::error::Code;
use quipu_spec::ids::{JobId, WorkerId};
use quipu_spec::storage::{StorageContent, StorageNeeds, StorageProblem};
use world::{BUCKET, DIR, INPUT, SHARED, Site, World};

/// The disk of a master that does not mount the output.
const MASTERS: u64 = 9;

fn cluster(master: Site, workers: &[Site]) -> World {
    let mut world = World::new(1, master);
    for site in workers {
        world.join(site.clone());
    }
    world
}

fn without_master(workers: &[Site]) -> World {
    cluster(Site::unmounted(MASTERS), workers)
}

/// Returns a cluster with a restarted master that lacks the mount, and whose job log has a write to the shared disk.
fn with_history(workers: &[Site]) -> World {
    let mut world = without_master(&[Site::on(SHARED)]);
    assert_eq!(write(&mut world), Ok(vec![SHARED]));
    world.restart();
    for site in workers {
        world.join(site.clone());
    }
    world
}

/// Returns the disks on which a job has written, or its error.
fn result(world: &mut World, job: JobId) -> Result<Vec<u64>, (Code, String)> {
    let run = world.finish(job);
    run.end.clone().unwrap().map(|()| run.written.iter().copied().collect())
}

fn write(world: &mut World) -> Result<Vec<u64>, (Code, String)> {
    let job = world.submit(false, true);
    result(world, job)
}

fn read(world: &mut World) -> Result<Vec<u64>, (Code, String)> {
    let job = world.submit(true, false);
    result(world, job)
}

#[track_caller]
fn assert_refused(world: &mut World, text: &str) {
    let (code, message) = write(world).unwrap_err();
    assert_eq!(code, Code::StorageUnavailable);
    assert!(message.contains(text), "{message}");
    assert!(world.runs.values().last().unwrap().leased_to.is_empty());
}

fn blamed(world: &World) -> Vec<String> {
    world.blamed().into_iter().collect()
}

fn leased_to(world: &World) -> Vec<u64> {
    world.runs.values().last().unwrap().leased_to.iter().map(|worker| worker.0).collect()
}

fn lacking_input(problem: StorageProblem) -> Site {
    Site { read_problem: Some(problem), ..Site::on(SHARED) }
}

#[test]
fn majority_outvotes_first_worker() {
    let mut world = without_master(&[Site::on(1), Site::on(SHARED), Site::on(SHARED)]);
    assert_eq!(write(&mut world), Ok(vec![SHARED]));
    assert_eq!(leased_to(&world), [2, 3]);
    assert_eq!(blamed(&world), ["w1"]);
}

#[test]
fn master_breaks_tie() {
    assert_eq!(write(&mut cluster(Site::on(SHARED), &[Site::on(1), Site::on(SHARED)])), Ok(vec![SHARED]));
}

#[test]
fn existing_dataset_breaks_tie() {
    let mut world = without_master(&[Site::on(1), Site::on(SHARED)]);
    world.disk(SHARED).content = StorageContent::Dataset;
    assert_eq!(write(&mut world), Ok(vec![SHARED]));
}

#[test]
fn recorded_mount_beats_copy() {
    let mut world = with_history(&[Site::on(1), Site::on(SHARED)]);
    world.disk(1).content = StorageContent::Dataset;
    assert_eq!(write(&mut world), Ok(vec![SHARED]));
}

#[test]
fn network_mount_beats_host_with_two_nodes() {
    let workers = [Site::unmounted(MASTERS), Site { is_network: true, ..Site::on(SHARED) }];
    assert_eq!(write(&mut without_master(&workers)), Ok(vec![SHARED]));
}

#[test]
fn tie_fails_job_blaming_both_workers() {
    let mut world = without_master(&[Site::on(1), Site::on(SHARED)]);
    assert_refused(&mut world, &format!("worker w1 cannot use {DIR}: it sees other storage there than worker w2"));
    assert_eq!(blamed(&world), ["w1", "w2"]);
}

#[test]
fn majority_against_recorded_mount_fails_job() {
    assert_refused(&mut with_history(&[Site::on(SHARED), Site::on(1), Site::on(1)]), "other storage");
}

#[test]
fn overlay_counts_as_private_storage() {
    let overlay = Site { is_overlay: true, ..Site::on(1) };
    for workers in [[overlay.clone(), Site::on(SHARED)], [Site::on(SHARED), overlay]] {
        assert_eq!(write(&mut cluster(Site::on(SHARED), &workers)), Ok(vec![SHARED]));
    }
}

#[test]
fn lone_worker_needs_recorded_mount() {
    assert_refused(&mut with_history(&[Site::unmounted(1)]), "/out/ is not mounted");
    assert_refused(&mut with_history(&[Site::on(1)]), "not the storage that earlier jobs wrote to");
}

#[test]
fn unmounted_host_cannot_confirm_itself() {
    assert_refused(&mut with_history(&[Site::unmounted(MASTERS), Site::unmounted(MASTERS)]), "is not mounted");
}

#[test]
fn lone_worker_must_see_dataset_of_master() {
    let mut world = cluster(Site::on(SHARED), &[Site::on(1)]);
    world.disk(SHARED).content = StorageContent::Dataset;
    assert_refused(&mut world, "than the master");
}

#[test]
fn read_only_worker_identifies_shared_storage() {
    let mut world = without_master(&[Site::on(1), Site::on(SHARED).read_only()]);
    world.disk(SHARED).content = StorageContent::Dataset;
    assert_refused(&mut world, "read-only");
}

#[test]
fn one_worker_cannot_outvote_stopped_one() {
    let stopped = Site { stopped_until: 60_000, ..Site::on(SHARED) };
    assert_refused(&mut without_master(&[Site::on(1), stopped]), "does not respond");
}

#[test]
fn stopped_worker_delays_only_one_job() {
    let mut world = with_history(&[Site::on(SHARED), Site { stopped_until: 60_000, ..Site::on(SHARED) }]);
    write(&mut world).unwrap();
    let began = world.now;
    write(&mut world).unwrap();
    assert!(world.now - began < 1_000);
}

#[test]
fn job_waits_while_all_workers_are_stopped() {
    let mut world = with_history(&[Site { stopped_until: 60_000, ..Site::on(SHARED) }]);
    let job = world.submit(true, true);
    assert_eq!(result(&mut world, job), Ok(vec![SHARED]));
}

#[test]
fn job_waits_for_late_healthy_worker() {
    let mut world = with_history(&[Site::unmounted(1)]);
    let job = world.submit(false, true);
    world.pass(8_000);
    world.join(Site::on(SHARED));
    assert_eq!(result(&mut world, job), Ok(vec![SHARED]));
}

#[test]
fn first_write_waits_for_workers_to_join() {
    let mut world = without_master(&[Site::on(1)]);
    let job = world.submit(false, true);
    world.pass(2_000);
    world.join(Site::on(SHARED));
    world.join(Site::on(SHARED));
    assert_eq!(result(&mut world, job), Ok(vec![SHARED]));
}

#[test]
fn paused_job_waits_without_timeout() {
    let mut world = with_history(&[Site::unmounted(1)]);
    let job = world.submit(false, true);
    world.step(StorageEvent::JobPaused { job, is_paused: true });
    world.pass(60_000);
    assert_eq!(world.runs[&job].end, None);
}

#[test]
fn lone_worker_uses_emptied_directory() {
    let mut world = with_history(&[Site::on(SHARED)]);
    world.disk(SHARED).content = StorageContent::Nothing;
    assert_eq!(write(&mut world), Ok(vec![SHARED]));
}

#[test]
fn new_storage_is_used_once_two_nodes_share_it() {
    assert_eq!(write(&mut with_history(&[Site::on(1), Site::on(1)])), Ok(vec![1]));
}

#[test]
fn operator_accepts_new_storage_once() {
    let mut world = with_history(&[Site::unmounted(1)]);
    world.disk(1).is_accepted = true;
    assert_eq!(write(&mut world), Ok(vec![1]));
    assert!(!world.disk(1).is_accepted);
    assert_eq!(write(&mut world), Ok(vec![1]));
}

#[test]
fn agreed_recorded_mount_needs_no_witness() {
    let mut world = with_history(&[Site::on(SHARED), Site::on(SHARED)]);
    world.master_probes = 0;
    let job = world.submit(true, true);
    result(&mut world, job).unwrap();
    assert_eq!(world.master_probes, 0);
}

#[test]
fn mount_lost_during_job_gets_no_rows() {
    let mut world = with_history(&[Site::on(SHARED), Site::on(SHARED)]);
    let job = world.submit(false, true);
    while world.runs[&job].written.is_empty() {
        world.pass(1);
    }
    world.set(world.workers()[0], Site::unmounted(1));
    assert_eq!(result(&mut world, job), Ok(vec![SHARED]));
    assert_eq!(blamed(&world), ["w2"]);
}

#[test]
fn repair_clears_fault_without_new_job() {
    let mut world = with_history(&[Site::unmounted(1), Site::on(SHARED)]);
    write(&mut world).unwrap();
    world.pass(60_000);
    assert_eq!(blamed(&world), ["w2"]);
    world.set(world.workers()[0], Site::on(SHARED));
    world.pass(5_000);
    assert!(world.checks.is_idle());
}

#[test]
fn unmounted_worker_runs_other_jobs() {
    let mut world = with_history(&[Site::unmounted(1)]);
    world.submit(false, true);
    assert_eq!(read(&mut world), Ok(Vec::new()));
}

#[test]
fn survey_finds_broken_worker_before_any_job() {
    let mut world = cluster(Site::on(SHARED), &[]);
    world.roots = vec!["/out/".into()];
    world.restart();
    world.join(Site::on(1));
    world.join(Site::on(SHARED));
    world.pass(2_000);
    assert_eq!(
        Vec::from_iter(world.checks.faults().iter().map(|(node, path, _)| format!("{node} {path}"))),
        ["w1 /out/"]
    );
}

#[test]
fn survey_ignores_unshared_directory() {
    let mut world = without_master(&[]);
    world.roots = vec!["/out/".into()];
    world.restart();
    world.join(Site::unmounted(1));
    world.join(Site::unmounted(2));
    world.pass(5_000);
    assert!(world.checks.is_idle());
}

#[test]
fn output_denied_everywhere_is_not_allowed() {
    let (code, _) = write(&mut without_master(&[Site::on(SHARED).read_only()])).unwrap_err();
    assert_eq!(code, Code::UrlNotAllowed);
}

#[test]
fn stale_input_is_blamed_on_worker() {
    let mut world = without_master(&[lacking_input(StorageProblem::OtherVersion), Site::on(SHARED)]);
    read(&mut world).unwrap();
    assert_eq!(leased_to(&world), [2]);
    assert_eq!(blamed(&world), ["w1"]);
}

#[test]
fn input_stale_on_all_workers_is_unavailable() {
    let (code, message) = read(&mut without_master(&[lacking_input(StorageProblem::OtherVersion)])).unwrap_err();
    assert_eq!(code, Code::StorageUnavailable);
    assert!(message.contains(&format!("worker w1 cannot use {INPUT}")), "{message}");
}

#[test]
fn changed_input_blames_no_worker() {
    let changed = lacking_input(StorageProblem::OtherVersion);
    let mut world = cluster(changed.clone(), &[changed]);
    assert_eq!(read(&mut world).unwrap_err().0, Code::TableChanged);
    assert!(world.blamed().is_empty());
}

#[test]
fn unmounted_master_does_not_block_workers() {
    let mut world = without_master(&[lacking_input(StorageProblem::Missing), Site::on(SHARED)]);
    world.sites.insert(ProbedNode::Master, lacking_input(StorageProblem::Missing));
    assert_eq!(read(&mut world), Ok(Vec::new()));
}

#[test]
fn later_stages_need_no_input() {
    let mut world = with_history(&[lacking_input(StorageProblem::Missing)]);
    let job = world.submit(true, true);
    world.step(StorageEvent::InputsRead { job });
    world.pass(300);
    assert_eq!(leased_to(&world), [2]);
}

fn in_bucket(master: Site, stores: &[u64]) -> World {
    let mut world = cluster(master, &Vec::from_iter(stores.iter().map(|disk| Site::in_store(*disk))));
    world.dir = BUCKET;
    world
}

#[test]
fn lone_worker_on_other_store_is_refused() {
    let mut world = in_bucket(Site::in_store(SHARED), &[SHARED]);
    write(&mut world).unwrap();
    world.set(world.workers()[0], Site::in_store(1));
    assert_refused(&mut world, "than the master");
}

#[test]
fn unreachable_bucket_delays_only_one_job() {
    let mut world = in_bucket(Site { stopped_until: 600_000, ..Site::in_store(SHARED) }, &[SHARED]);
    write(&mut world).unwrap();
    write(&mut world).unwrap();
    assert_eq!(world.master_probes, 1);
}

/// Starts the checks of a job that has no shards and never ends, and waits for less than the age of a proof.
fn start_writing(world: &mut World) -> JobId {
    let job = JobId(7);
    let needs = StorageNeeds { inputs: Vec::new(), output: Some(BUCKET.into()) };
    world.step(StorageEvent::JobStarted { job, needs });
    world.pass(500);
    job
}

fn sees_its_mark(world: &mut World, job: JobId, worker: WorkerId) -> bool {
    let mark = world.checks.mark_of(job, worker).expect("the worker has passed");
    let disk = world.sites[&ProbedNode::Worker(worker)].disk;
    world.disk(disk).marks.contains(&mark)
}

#[test]
fn long_job_reprobes_bucket_before_commit() {
    let mut world = in_bucket(Site::in_store(SHARED), &[SHARED, SHARED]);
    let job = start_writing(&mut world);
    world.pass(5_000);
    let worker = world.workers()[0];
    world.set(worker, Site::in_store(1));
    world.step(StorageEvent::CommitDue { job });
    assert_eq!(world.checks.mount_of(job, worker), None);
    world.pass(500);
    assert_eq!(blamed(&world), ["w1"]);
}

#[test]
fn bucket_mark_lasts_until_job_ends() {
    let mut world = in_bucket(Site::in_store(SHARED), &[SHARED, SHARED]);
    let (job, worker) = (start_writing(&mut world), world.workers()[0]);
    let mark = world.checks.mark_of(job, worker);
    // The fault of this worker repeats the round.
    world.join(Site::in_store(1));
    world.pass(20_000);
    assert_eq!(world.checks.mark_of(job, worker), mark);
    assert!(sees_its_mark(&mut world, job, worker));
    world.step(StorageEvent::JobEnded { job });
    world.set(world.workers()[2], Site::in_store(SHARED));
    world.pass(20_000);
    assert!(world.disk(SHARED).marks.is_empty());
}

#[test]
fn lost_files_trigger_new_probe_round() {
    let mut world = in_bucket(Site::in_store(SHARED), &[SHARED, SHARED]);
    let (job, workers) = (start_writing(&mut world), world.workers());
    world.set(workers[0], Site::in_store(1));
    world.step(StorageEvent::FilesLost { job });
    assert_eq!(world.checks.mount_of(job, workers[0]), None);
    world.pass(500);
    assert_eq!(blamed(&world), ["w1"]);
    assert!(sees_its_mark(&mut world, job, workers[1]));
}

#[test]
fn lone_worker_needs_witness_to_rewrite_files() {
    let mut world = in_bucket(Site { stopped_until: 600_000, ..Site::in_store(SHARED) }, &[SHARED]);
    write(&mut world).unwrap();
    let (job, worker) = (start_writing(&mut world), world.workers()[0]);
    assert!(sees_its_mark(&mut world, job, worker));
    world.set(worker, Site::in_store(1));
    world.step(StorageEvent::FilesLost { job });
    world.pass(5_000);
    assert_eq!(world.checks.mount_of(job, worker), None);
    assert_eq!(blamed(&world), ["w1"]);
}
