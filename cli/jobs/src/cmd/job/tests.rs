use super::*;
use crate::cmd::harness::session;
use quipu_master_eval::{EvalConfig, EvalEngine};
use quipu_spec::job::{Dependency, DependencyEnd, JobSpec};
use quipu_test_master::{JobLog, TestMaster, eval_spec};

fn some(text: &str) -> SelectArgs {
    SelectArgs { jobs: vec![select::selectors(text).unwrap()], filter: FilterArgs::default() }
}

fn retry(text: &str) -> JobCommand {
    JobCommand::Retry(RetryArgs { select: some(text), with_dependents: false, lost: false })
}

fn after(job: JobId, on: DependencyEnd) -> JobSpec {
    let mut spec = eval_spec();
    spec.queue.after = vec![Dependency { job, on }];
    spec
}

/// Runs a command on jobs 1 to 6: two succeeded, one failed, one cancelled, two running.
async fn run(command: JobCommand) -> (Vec<String>, Result<(), Exit>) {
    let master = TestMaster::start().await;
    let spec = eval_spec();
    master.add_succeeded(&spec).await;
    master.add_succeeded(&spec).await;
    master.add_failed(&spec, Code::DeadlinePassed).await;
    master.add_cancelled(&spec).await;
    master.add_running(&spec).await;
    master.add_running(&spec).await;
    run_on(&master, command).await
}

/// Runs a command. Returns what it changed, such as `cancel 5`, and its outcome.
async fn run_on(master: &TestMaster, command: JobCommand) -> (Vec<String>, Result<(), Exit>) {
    let before = master.jobs().await;
    let (_interrupt, session) = session(&master.spy);
    let result = command.run_in(&session).await.map_err(|failure| failure.exit);
    // The dispatcher updates the views of running jobs, and answers `explain` only after it has done so.
    if let Some(running) = before.iter().find(|job| job.state == JobState::Running) {
        let _ = session.service.explain(running.id).await;
    }
    let mut after = master.jobs().await;
    let mut changes = Vec::new();
    for old in before {
        let id = old.id;
        let Some(new) = after.extract_if(.., |job| job.id == id).next() else {
            changes.push(format!("forget {id}"));
            continue;
        };
        if new.state != old.state {
            assert_eq!(new.state, JobState::Cancelled);
            changes.push(format!("cancel {id}"));
        }
        if new.paused != old.paused {
            changes.push(format!("pause {id}"));
        }
        if new.priority != old.priority {
            changes.push(format!("set {id} {}", new.priority));
        }
    }
    changes.extend(after.iter().map(|new| format!("retry {}", new.retry_of.expect("a retry"))));
    (changes, result)
}

#[tokio::test]
async fn job_range_selects_only_jobs_that_the_command_applies_to() {
    assert_eq!(run(JobCommand::Cancel(some("all"))).await, (vec!["cancel 5".into(), "cancel 6".into()], Ok(())));
    assert_eq!(run(retry("1-6")).await, (vec!["retry 3".into(), "retry 4".into()], Ok(())));
    let forgotten = ["forget 1", "forget 2", "forget 3", "forget 4"].map(String::from).to_vec();
    assert_eq!(run(JobCommand::Forget(some("all"))).await, (forgotten, Ok(())));
    assert_eq!(run(JobCommand::Pause(some("all"))).await, (vec!["pause 5".into(), "pause 6".into()], Ok(())));
    let set = SetArgs { priority: -7, jobs: some("last") };
    assert_eq!(run(JobCommand::Set(set)).await, (vec!["set 6 -7".into()], Ok(())));
    let mut succeeded = some("all");
    succeeded.filter.0.states = vec![JobState::Succeeded];
    let succeeded = JobCommand::Retry(RetryArgs { select: succeeded, with_dependents: false, lost: false });
    assert_eq!(run(succeeded).await.0, ["retry 1", "retry 2"]);
}

#[tokio::test]
async fn refused_job_does_not_stop_others() {
    assert_eq!(run(JobCommand::Cancel(some("1"))).await, (vec![], Ok(())));
    assert_eq!(run(JobCommand::Forget(some("5"))).await, (vec![], Err(Exit::Data)));
    assert_eq!(run(retry("99")).await, (vec![], Err(Exit::NoInput)));
    let (done, result) = run(JobCommand::Forget(some("1,5,99,2"))).await;
    assert_eq!((done, result), (vec!["forget 1".into(), "forget 2".into()], Err(Exit::NoInput)));
}

#[tokio::test]
async fn retry_with_dependents_skips_jobs_that_succeeded() {
    let master = TestMaster::start().await;
    let dependent = after(master.add_failed(&eval_spec(), Code::RowFailed).await, DependencyEnd::Any);
    master.add_succeeded(&dependent).await;
    master.add_cancelled(&dependent).await;
    master.add_running(&dependent).await;
    let again = JobCommand::Retry(RetryArgs { select: some("1"), with_dependents: true, lost: false });
    assert_eq!(run_on(&master, again).await, (vec!["retry 1".into(), "retry 3".into()], Ok(())));
}

#[tokio::test]
async fn job_is_retried_after_its_dependencies() {
    let master = TestMaster::start_with(JobLog::Disk, EvalEngine::new(EvalConfig::default())).await;
    let first = master.add_running(&eval_spec()).await;
    let dependent = master.submit(&after(first, DependencyEnd::Success)).await;
    master.cancel(first).await;
    master.until(dependent, JobState::Failed).await;
    // Job 2 then depends on job 3, the last try of job 1.
    assert_eq!(run_on(&master, retry("1")).await.1, Ok(()));
    master.cancel(JobId(3)).await;
    assert_eq!(run_on(&master, retry("2")).await, (vec![], Err(Exit::Data)));
    assert_eq!(run_on(&master, retry("2-3")).await, (vec!["retry 3".into(), "retry 2".into()], Ok(())));
}

#[tokio::test]
async fn job_wait_exits_with_the_highest_code_of_its_jobs() {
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
async fn single_job_commands_reject_ranges() {
    let explain = |text: &str| JobCommand::Explain { job: select::selectors(text).unwrap() };
    assert_eq!(run(explain("last")).await.1, Ok(()));
    assert_eq!(run(explain("1-2")).await.1, Err(Exit::Usage));
    assert_eq!(run(explain("99")).await.1, Err(Exit::NoInput));
}
