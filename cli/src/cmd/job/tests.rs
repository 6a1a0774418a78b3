use super::*;
use crate::cmd::harness::{error, session, with_jobs};
use quipu_api::fake::Fake;
use quipu_api::service::ErrorKind;
use quipu_spec::job::Dependency;
use std::sync::Arc;

fn some(text: &str) -> SelectArgs {
    SelectArgs { jobs: vec![select::selectors(text).unwrap()], filter: FilterArgs::default() }
}

fn retry(text: &str) -> JobCommand {
    JobCommand::Retry(RetryArgs { select: some(text), with_dependents: false, lost: false })
}

/// Jobs 1 to 6: two succeeded, one failed, one cancelled, two running.
fn cluster() -> Arc<Fake> {
    let cluster = with_jobs(6);
    cluster.change(JobId(3), |job| {
        job.state = JobState::Failed;
        job.error = Some(error(ErrorKind::Deadline, "too late"));
    });
    cluster.change(JobId(4), |job| job.state = JobState::Cancelled);
    cluster.change(JobId(5), |job| job.state = JobState::Running);
    cluster.change(JobId(6), |job| job.state = JobState::Running);
    Arc::new(cluster)
}

async fn run(command: JobCommand) -> (Vec<String>, Result<(), Exit>) {
    let cluster = cluster();
    let (_interrupt, session) = session(Arc::clone(&cluster));
    let result = command.run_in(&session).await.map_err(|failure| failure.exit);
    let done = cluster.done.borrow().clone();
    (done, result)
}

#[tokio::test]
async fn all_means_those_that_it_can_be_done_with() {
    assert_eq!(run(JobCommand::Cancel(some("all"))).await, (vec!["cancel 5".into(), "cancel 6".into()], Ok(())));
    assert_eq!(run(retry("1-6")).await, (vec!["retry 3".into(), "retry 4".into()], Ok(())));
    let forgotten = ["forget 1", "forget 2", "forget 3", "forget 4"].map(String::from).to_vec();
    assert_eq!(run(JobCommand::Forget(some("all"))).await, (forgotten, Ok(())));
    assert_eq!(run(JobCommand::Pause(some("all"))).await, (vec!["pause 5".into(), "pause 6".into()], Ok(())));
    let set = SetArgs { priority: -7, jobs: some("last") };
    assert_eq!(run(JobCommand::Set(set)).await, (vec!["set 6 -7".into()], Ok(())));
    let mut succeeded = some("all");
    succeeded.filter.states = vec![JobState::Succeeded];
    let succeeded = JobCommand::Retry(RetryArgs { select: succeeded, with_dependents: false, lost: false });
    assert_eq!(run(succeeded).await.0, ["retry 1", "retry 2"]);
}

#[tokio::test]
async fn job_that_is_named_is_tried_and_the_others_go_on() {
    assert_eq!(run(JobCommand::Cancel(some("1"))).await, (vec!["cancel 1".into()], Ok(())));
    assert_eq!(run(JobCommand::Forget(some("5"))).await, (vec![], Err(Exit::Data)));
    assert_eq!(run(retry("99")).await, (vec![], Err(Exit::NoInput)));
    let (done, result) = run(JobCommand::Forget(some("1,5,99,2"))).await;
    assert_eq!((done, result), (vec!["forget 1".into(), "forget 2".into()], Err(Exit::NoInput)));
}

#[tokio::test]
async fn dependents_are_tried_again_with_their_job_unless_they_succeeded() {
    let cluster = cluster();
    for (job, after) in [(4, 3), (2, 3), (5, 3)] {
        let waits_for = Dependency { job: JobId(after), on: Default::default() };
        cluster.change(JobId(job), |view| view.after = vec![waits_for]);
    }
    let (_interrupt, session) = session(Arc::clone(&cluster));
    let again = JobCommand::Retry(RetryArgs { select: some("3"), with_dependents: true, lost: false });
    again.run_in(&session).await.unwrap();
    assert_eq!(*cluster.done.borrow(), ["retry 3", "retry 4"]);
}

#[tokio::test]
async fn job_is_tried_again_after_those_that_it_waits_for() {
    let waits_for = |job| vec![Dependency { job: JobId(job), on: Default::default() }];
    let cluster = cluster();
    cluster.change(JobId(3), |view| view.after = waits_for(4));
    let (_interrupt, session) = session(Arc::clone(&cluster));
    let alone = retry("3").run_in(&session).await.unwrap_err();
    assert_eq!((alone.exit, cluster.done.borrow().len()), (Exit::Data, 0));
    retry("3-4").run_in(&session).await.unwrap();
    assert_eq!(*cluster.done.borrow(), ["retry 4", "retry 3"]);
}

#[tokio::test]
async fn worst_end_decides() {
    for (jobs, exit) in
        [("1,2", Ok(())), ("1,3", Err(Exit::Deadline)), ("3,4,1", Err(Exit::Interrupted)), ("99", Err(Exit::NoInput))]
    {
        assert_eq!(
            run(JobCommand::Wait(WaitArgs { select: some(jobs), on_end: OnEnd::default() })).await.1,
            exit,
            "{jobs}"
        );
    }
}

#[tokio::test]
async fn commands_for_one_job_take_one() {
    let explain = |text: &str| JobCommand::Explain { job: select::selectors(text).unwrap() };
    assert_eq!(run(explain("last")).await.1, Ok(()));
    assert_eq!(run(explain("1-2")).await.1, Err(Exit::Usage));
    assert_eq!(run(explain("99")).await.1, Err(Exit::NoInput));
}
