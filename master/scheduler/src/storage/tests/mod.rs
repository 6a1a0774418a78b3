//! Tests of one situation each, on the model in [`world`]. [`sim`] checks random histories.

mod sim;
mod world;

use super::{ProbedNode, StorageEvent, WAIT_MS};
use quipu_spec::error::Code;
use quipu_spec::ids::{JobId, WorkerId};
use quipu_spec::stage::Stage;
use quipu_spec::storage::{ListingDigest, StorageContent, StorageNeeds, StorageProblem};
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
fn storage_seen_by_most_workers_is_chosen() {
    let mut world = without_master(&[Site::on(1), Site::on(SHARED), Site::on(SHARED)]);
    assert_eq!(write(&mut world), Ok(vec![SHARED]));
    assert_eq!(leased_to(&world), [2, 3]);
    assert_eq!(blamed(&world), ["w1"]);
}

#[test]
fn master_breaks_a_tie_between_workers_on_different_storage() {
    assert_eq!(write(&mut cluster(Site::on(SHARED), &[Site::on(1), Site::on(SHARED)])), Ok(vec![SHARED]));
}

#[test]
fn storage_with_an_existing_dataset_wins_a_tie() {
    let mut world = without_master(&[Site::on(1), Site::on(SHARED)]);
    world.disk(SHARED).content = StorageContent::Dataset;
    assert_eq!(write(&mut world), Ok(vec![SHARED]));
}

#[test]
fn recorded_mount_is_preferred_to_a_copy_of_the_dataset() {
    let mut world = with_history(&[Site::on(1), Site::on(SHARED)]);
    world.disk(1).content = StorageContent::Dataset;
    assert_eq!(write(&mut world), Ok(vec![SHARED]));
}

#[test]
fn network_mount_is_preferred_to_a_local_disk_of_two_nodes() {
    let workers = [Site::unmounted(MASTERS), Site { is_network: true, ..Site::on(SHARED) }];
    assert_eq!(write(&mut without_master(&workers)), Ok(vec![SHARED]));
}

#[test]
fn job_fails_if_two_workers_disagree_about_the_storage() {
    let mut world = without_master(&[Site::on(1), Site::on(SHARED)]);
    assert_refused(&mut world, &format!("worker w1 cannot use {DIR}: it sees other storage there than worker w2"));
    assert_eq!(blamed(&world), ["w1", "w2"]);
}

#[test]
fn nodes_are_named_together_only_if_they_share_storage() {
    let mut world = without_master(&[Site::on(1), Site::on(2), Site::on(SHARED)]);
    assert_refused(&mut world, &format!("worker w1 cannot use {DIR}: it sees other storage there than worker w3;"));
}

#[test]
fn job_fails_if_most_workers_are_not_on_the_recorded_mount() {
    assert_refused(&mut with_history(&[Site::on(SHARED), Site::on(1), Site::on(1)]), "other storage");
}

#[test]
fn overlay_mount_does_not_count_as_shared_storage() {
    let overlay = Site { is_overlay: true, ..Site::on(1) };
    for workers in [[overlay.clone(), Site::on(SHARED)], [Site::on(SHARED), overlay]] {
        assert_eq!(write(&mut cluster(Site::on(SHARED), &workers)), Ok(vec![SHARED]));
    }
}

#[test]
fn single_worker_is_refused_without_the_recorded_mount() {
    assert_refused(&mut with_history(&[Site::unmounted(1)]), "/out/ is not mounted");
    assert_refused(&mut with_history(&[Site::on(1)]), "not the storage that earlier jobs wrote to");
}

#[test]
fn workers_on_one_host_are_refused_if_its_mount_is_missing() {
    assert_refused(&mut with_history(&[Site::unmounted(MASTERS), Site::unmounted(MASTERS)]), "is not mounted");
}

#[test]
fn single_worker_must_see_the_dataset_that_the_master_sees() {
    let mut world = cluster(Site::on(SHARED), &[Site::on(1)]);
    world.disk(SHARED).content = StorageContent::Dataset;
    assert_refused(&mut world, "than the master");
}

#[test]
fn dataset_seen_by_a_read_only_worker_rules_out_other_storage() {
    let mut world = without_master(&[Site::on(1), Site::on(SHARED).read_only()]);
    world.disk(SHARED).content = StorageContent::Dataset;
    assert_refused(&mut world, "read-only");
}

#[test]
fn first_write_is_refused_if_one_of_two_workers_is_unresponsive() {
    let stopped = Site { stopped_until: 60_000, ..Site::on(SHARED) };
    assert_refused(&mut without_master(&[Site::on(1), stopped]), "does not respond");
}

#[test]
fn unresponsive_worker_delays_only_the_first_job() {
    let mut world = with_history(&[Site::on(SHARED), Site { stopped_until: 60_000, ..Site::on(SHARED) }]);
    write(&mut world).unwrap();
    let began = world.now;
    write(&mut world).unwrap();
    assert!(world.now - began < 1_000);
}

#[test]
fn job_waits_while_all_workers_are_unresponsive() {
    let mut world = with_history(&[Site { stopped_until: 60_000, ..Site::on(SHARED) }]);
    let job = world.submit(true, true);
    assert_eq!(result(&mut world, job), Ok(vec![SHARED]));
}

#[test]
fn job_waits_for_a_healthy_worker_that_joins_late() {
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
fn single_worker_may_write_to_an_emptied_recorded_mount() {
    let mut world = with_history(&[Site::on(SHARED)]);
    world.disk(SHARED).content = StorageContent::Nothing;
    assert_eq!(write(&mut world), Ok(vec![SHARED]));
}

#[test]
fn new_storage_is_used_once_two_nodes_share_it() {
    assert_eq!(write(&mut with_history(&[Site::on(1), Site::on(1)])), Ok(vec![1]));
}

#[test]
fn acceptance_in_a_copy_does_not_overrule_the_storage_in_use() {
    let copy_is_accepted = |workers: &[Site]| {
        let mut world = with_history(workers);
        (world.disk(1).is_accepted, world.disk(1).content) = (true, StorageContent::Dataset);
        world.disk(SHARED).content = StorageContent::Dataset;
        world
    };
    assert_refused(&mut copy_is_accepted(&[Site::on(SHARED), Site::on(1)]), "other storage");
    assert_eq!(write(&mut copy_is_accepted(&[Site::on(SHARED), Site::on(1), Site::on(1)])), Ok(vec![1]));
}

#[test]
fn operator_needs_to_accept_new_storage_only_once() {
    let mut world = with_history(&[Site::unmounted(1)]);
    world.disk(1).is_accepted = true;
    assert_eq!(write(&mut world), Ok(vec![1]));
    assert!(!world.disk(1).is_accepted);
    assert_eq!(write(&mut world), Ok(vec![1]));
}

#[test]
fn master_is_not_probed_if_workers_share_the_recorded_mount() {
    let mut world = with_history(&[Site::on(SHARED), Site::on(SHARED)]);
    world.master_probes = 0;
    let job = world.submit(true, true);
    result(&mut world, job).unwrap();
    assert_eq!(world.master_probes, 0);
}

#[test]
fn worker_that_loses_its_mount_during_a_job_stops_writing() {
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
fn fault_of_a_repaired_mount_is_cleared_without_a_new_job() {
    let mut world = with_history(&[Site::unmounted(1), Site::on(SHARED)]);
    write(&mut world).unwrap();
    world.pass(60_000);
    assert_eq!(blamed(&world), ["w2"]);
    world.set(world.workers()[0], Site::on(SHARED));
    world.pass(5_000);
    assert!(world.checks.is_idle());
}

#[test]
fn worker_without_the_output_mount_still_runs_read_only_jobs() {
    let mut world = with_history(&[Site::unmounted(1)]);
    world.submit(false, true);
    assert_eq!(read(&mut world), Ok(Vec::new()));
}

#[test]
fn worker_on_the_wrong_storage_is_detected_before_any_job() {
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
fn storage_checks_are_idle_without_a_job_even_if_output_is_unshared() {
    let mut world = without_master(&[]);
    world.roots = vec!["/out/".into()];
    world.restart();
    world.join(Site::unmounted(1));
    world.join(Site::unmounted(2));
    world.pass(5_000);
    assert!(world.checks.is_idle());
}

#[test]
fn job_fails_as_not_allowed_if_no_worker_has_write_permission() {
    let (code, _) = write(&mut without_master(&[Site::on(SHARED).read_only()])).unwrap_err();
    assert_eq!(code, Code::UrlNotAllowed);
}

#[test]
fn worker_with_a_stale_input_is_reported_and_gets_no_shards() {
    let mut world = without_master(&[lacking_input(StorageProblem::OtherVersion), Site::on(SHARED)]);
    read(&mut world).unwrap();
    assert_eq!(leased_to(&world), [2]);
    assert_eq!(blamed(&world), ["w1"]);
}

#[test]
fn job_fails_if_all_workers_have_a_stale_input() {
    let (code, message) = read(&mut without_master(&[lacking_input(StorageProblem::OtherVersion)])).unwrap_err();
    assert_eq!(code, Code::StorageUnavailable);
    assert!(message.contains(&format!("worker w1 cannot use {INPUT}")), "{message}");
}

#[test]
fn changed_input_is_not_reported_as_a_worker_fault() {
    let changed = lacking_input(StorageProblem::OtherVersion);
    let mut world = cluster(changed.clone(), &[changed]);
    assert_eq!(read(&mut world).unwrap_err().0, Code::TableChanged);
    assert!(world.blamed().is_empty());
}

#[test]
fn job_runs_even_if_the_master_cannot_see_its_input() {
    let mut world = without_master(&[lacking_input(StorageProblem::Missing), Site::on(SHARED)]);
    world.sites.insert(ProbedNode::Master, lacking_input(StorageProblem::Missing));
    assert_eq!(read(&mut world), Ok(Vec::new()));
}

#[test]
fn worker_without_the_input_may_run_later_stages() {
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
fn single_worker_on_a_different_object_store_is_refused() {
    let mut world = in_bucket(Site::in_store(SHARED), &[SHARED]);
    write(&mut world).unwrap();
    world.set(world.workers()[0], Site::in_store(1));
    assert_refused(&mut world, "than the master");
}

#[test]
fn workers_that_agree_on_a_store_without_the_dataset_are_refused() {
    let mut world = in_bucket(Site::in_store(SHARED), &[SHARED, SHARED]);
    write(&mut world).unwrap();
    write(&mut world).unwrap();
    assert_eq!(world.master_probes, 1);
    for worker in world.workers() {
        world.set(worker, Site::in_store(1));
    }
    assert_refused(&mut world, "than the master");
}

#[test]
fn master_does_not_probe_an_unreachable_bucket_for_the_next_job() {
    let mut world = in_bucket(Site { stopped_until: 600_000, ..Site::in_store(SHARED) }, &[SHARED]);
    write(&mut world).unwrap();
    write(&mut world).unwrap();
    assert_eq!(world.master_probes, 1);
}

/// Starts the checks of a job that has no shards and never ends, and waits for less than the age of a proof.
fn start_writing(world: &mut World) -> JobId {
    let job = JobId(7);
    let needs = StorageNeeds { output: Some(BUCKET.into()), ..Default::default() };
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
fn long_job_probes_its_bucket_again_before_the_commit() {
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
fn marker_file_stays_in_the_bucket_until_the_job_ends() {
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
fn storage_is_probed_again_after_output_files_are_lost() {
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
fn rewriting_lost_files_needs_a_second_node_to_confirm_the_bucket() {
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

/// Returns a site that finds these numbers of files in two directories below `/in/`.
fn listing(mounts: u64, files: [u32; 2]) -> Site {
    let groups = (0..).zip(files.map(|count| (count, 0))).collect();
    let digest = ListingDigest { groups, mounts, is_network: mounts == SHARED };
    Site { listings: [("/in/".into(), digest)].into(), ..Site::on(SHARED) }
}

#[test]
fn listing_of_the_master_needs_a_majority() {
    let stopped = Site { stopped_until: 600_000, ..listing(1, [1, 1]) };
    let sites = [listing(1, [1, 1]), listing(1, [1, 2]), Site::on(SHARED), stopped];
    let [same, more, abstains, stopped] = [0, 1, 2, 3];
    let runs = |workers: &[usize]| {
        read(&mut cluster(sites[same].clone(), &Vec::from_iter(workers.iter().map(|at| sites[*at].clone())))).is_ok()
    };
    assert_eq!([&[more, same][..], &[abstains], &[stopped, stopped, same], &[same; 20]].map(runs), [true; 4]);
    assert_eq!([&[more][..], &[abstains, more], &[same, more, more], &[more; 20]].map(runs), [false; 4]);
}

#[test]
fn new_file_is_accepted_once_the_master_sees_it_on_the_same_mounts() {
    for (mounts, files, runs) in [(SHARED, [1, 3], true), (SHARED, [2, 1], false), (1, [1, 2], false)] {
        let mut world = cluster(listing(SHARED, [1, 1]), &[listing(SHARED, [1, 2])]);
        let job = world.submit(true, false);
        // The attribute cache of the master expires.
        world.pass(60_000);
        world.sites.insert(ProbedNode::Master, listing(mounts, files));
        assert_eq!(result(&mut world, job).is_ok(), runs, "{mounts} {files:?}");
    }
}

#[test]
fn workers_on_a_bare_mount_point_do_not_outvote_a_read_only_node() {
    for private in [StorageContent::Nothing, StorageContent::Neighbours, StorageContent::Dataset] {
        for mut world in [cluster(Site::on(SHARED), &[]), without_master(&[Site::on(SHARED).read_only()])] {
            world.join(Site::unmounted(1));
            world.join(Site::unmounted(1));
            world.disk(SHARED).content = StorageContent::Dataset;
            world.disk(1).content = private;
            assert_refused(&mut world, "accept-storage");
            assert_eq!(world.recorded, []);
        }
    }
}

#[test]
fn old_copy_on_the_master_does_not_block_an_existing_dataset() {
    let mut world = without_master(&[Site::on(SHARED), Site::on(SHARED)]);
    world.disk(MASTERS).content = StorageContent::Dataset;
    world.disk(SHARED).content = StorageContent::Dataset;
    assert_eq!(write(&mut world), Ok(vec![SHARED]));
}

#[test]
fn old_copy_on_the_master_is_ignored_once_storage_is_accepted() {
    let mut world = without_master(&[Site::on(SHARED), Site::on(SHARED)]);
    world.disk(MASTERS).content = StorageContent::Dataset;
    assert_refused(&mut world, "than the master");
    world.disk(SHARED).is_accepted = true;
    assert_eq!(write(&mut world), Ok(vec![SHARED]));
    world.disk(SHARED).content = StorageContent::Nothing;
    assert_eq!(write(&mut world), Ok(vec![SHARED]));
}

#[test]
fn worker_without_the_pinned_files_votes_only_with_evidence() {
    use StorageProblem::{Missing, NewerVersion, OtherVersion};
    let runs = |(problem, files, [agreeing, lacking]): (_, u32, [usize; 2])| {
        let (same, other) = (listing(1, [1, 1]), Site { read_problem: Some(problem), ..listing(1, [1, files]) });
        read(&mut cluster(same.clone(), &[vec![other; lacking], vec![same; agreeing]].concat())).is_ok()
    };
    let won = [(OtherVersion, 1, [1, 4]), (Missing, 0, [1, 20]), (NewerVersion, 1, [1, 1]), (Missing, 2, [20, 8])];
    assert_eq!(won.map(runs), [true; 4]);
    let lost = [(NewerVersion, 1, [1, 4]), (OtherVersion, 2, [1, 2]), (Missing, 2, [1, 4]), (Missing, 2, [8, 20])];
    assert_eq!(lost.map(runs), [false; 4]);
}

#[test]
fn workers_with_a_newer_single_file_outvote_the_master() {
    let newer = lacking_input(StorageProblem::NewerVersion);
    let mut world = without_master(&[Site::on(SHARED), newer.clone(), newer]);
    assert_eq!(read(&mut world), Ok(Vec::new()), "a client chose the version");
    world.confirms_versions = true;
    let (_, message) = read(&mut world).unwrap_err();
    assert!(message.ends_with("check its mounts too, then submit the job again"), "{message}");
}

#[test]
fn wait_limit_applies_only_to_the_current_abort() {
    let mut world = with_history(&[Site::unmounted(1)]);
    let job = Stage::Abort.id(JobId(1));
    for is_limited in [true, false] {
        world.runs.insert(job, Default::default());
        let needs = StorageNeeds { output: Some(DIR.into()), ..StorageNeeds::default() };
        world.step(StorageEvent::JobStarted { job, needs });
        if is_limited {
            world.step(StorageEvent::WaitLimited { job });
        }
        world.pass(2 * WAIT_MS);
        assert_eq!(matches!(world.runs[&job].end, Some(Err((Code::StorageUnavailable, _)))), is_limited);
        world.step(StorageEvent::JobEnded { job });
        world.step(StorageEvent::WaitLimited { job });
        assert!(!world.checks.is_checked(job), "a late event leaves no state");
    }
}
