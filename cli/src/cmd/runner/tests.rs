use super::*;
use crate::cmd::harness::{endless, error, refusing, session, view, was_cancelled, with};
use crate::output::Format;
use crate::output::encoder::for_rows;
use crate::output::progress::ProgressMode;
use bytes::Bytes;
use quipu_spec::error::Code;
use quipu_spec::job::{Axis, AxisValues, JobKind, Scalar};
use std::path::Path;

fn spec() -> JobSpec {
    let axes = vec![Axis { name: "x".into(), values: AxisValues::List(vec![Scalar::Int(1)]) }];
    JobSpec::new(JobKind::Sweep { formula: "x".into(), name: "result".into(), axes })
}

fn submission() -> Submission {
    Submission { spec: spec(), key: "k".into(), no_wait: true }
}

fn off() -> ProgressDisplay {
    ProgressDisplay::new(ProgressMode::Never, true, false, false)
}

async fn run_into(session: &Session, path: &Path) -> Result<JobView, Failure> {
    let mut out = Destination::open(Some(path))?;
    let job = run(session, submission(), for_rows(Format::Csv).as_mut(), &mut out, off()).await?;
    out.commit()?;
    Ok(job)
}

fn rows(text: &'static str) -> Result<Bytes, ServiceError> {
    Ok(Bytes::from_static(text.as_bytes()))
}

#[tokio::test]
async fn results_are_written_in_order_and_submitted_with_a_trace_and_a_key() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("out.csv");
    let cluster = Arc::new(with(vec![rows("x,result\n"), rows("1,1\n")]));
    let (_interrupt, session) = session(Arc::clone(&cluster));
    run_into(&session, &path).await.unwrap();
    assert_eq!(std::fs::read_to_string(&path).unwrap(), "x,result\n1,1\n");
    let submitted = cluster.asked.lock().unwrap();
    assert!(submitted[0].traceparent.as_deref().is_some_and(|t| t.len() == 55), "{submitted:?}");
    assert_eq!(submitted[0].idempotency_key.as_deref(), Some("k"));
    assert!(!was_cancelled(&cluster));
}

#[tokio::test]
async fn failed_job_leaves_old_output() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("out.csv");
    std::fs::write(&path, "old").unwrap();
    let trouble = error(ErrorKind::Evaluation, "row 3 failed");
    let (_interrupt, session) = session(Arc::new(with(vec![rows("x\n"), Err(trouble)])));
    let failure = run_into(&session, &path).await.unwrap_err();
    assert_eq!((failure.exit, failure.message.as_str()), (Exit::Evaluation, "row 3 failed"));
    assert_eq!(std::fs::read_to_string(&path).unwrap(), "old");
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 1);
}

#[tokio::test]
async fn refused_job_is_the_failure_of_its_kind() {
    for (kind, exit) in [
        (ErrorKind::Invalid, Exit::Data),
        (ErrorKind::Busy, Exit::TryAgain),
        (ErrorKind::Deadline, Exit::Deadline),
        (ErrorKind::Forbidden, Exit::NotAllowed),
        (ErrorKind::Unreachable, Exit::Unavailable),
    ] {
        let (_interrupt, session) = session(Arc::new(refusing(error(kind, "no"))));
        let failure = run_into(&session, Path::new("/dev/null")).await.unwrap_err();
        assert_eq!(failure.exit, exit, "{kind:?}");
    }
}

#[tokio::test]
async fn interrupt_cancels_the_job_and_waits_for_its_end() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("out.csv");
    let (cluster, streaming) = endless(vec![rows("x,result\n")]);
    let cluster = Arc::new(cluster);
    let (interrupt, session) = session(Arc::clone(&cluster));
    let pressed = tokio::spawn(async move {
        while !streaming.load(std::sync::atomic::Ordering::SeqCst) {
            tokio::task::yield_now().await;
        }
        interrupt.send_replace(true);
        interrupt
    });
    let failure = run_into(&session, &path).await.unwrap_err();
    pressed.await.unwrap();
    assert_eq!(failure.exit, Exit::Interrupted);
    assert!(was_cancelled(&cluster));
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
}

#[tokio::test]
async fn reader_that_has_gone_cancels_the_job() {
    struct Gone;
    impl Encoder for Gone {
        fn push(&mut self, _bytes: &[u8], _out: &mut dyn Write) -> io::Result<()> {
            Err(io::ErrorKind::BrokenPipe.into())
        }
        fn finish(&mut self, _out: &mut dyn Write) -> io::Result<()> {
            Ok(())
        }
    }
    let cluster = Arc::new(endless(vec![rows("x\n")]).0);
    let (_interrupt, session) = session(Arc::clone(&cluster));
    let mut out = Destination::open(Some(Path::new("/dev/null"))).unwrap();
    let failure = run(&session, submission(), &mut Gone, &mut out, off()).await.unwrap_err();
    assert_eq!((failure.exit, failure.message.as_str()), (Exit::BrokenPipe, ""));
    assert!(was_cancelled(&cluster));
}

#[tokio::test]
async fn job_of_somebody_else_outlives_an_interrupt() {
    let cluster = Arc::new(endless(Vec::new()).0);
    let job = cluster.add(&spec());
    let (interrupt, session) = session(Arc::clone(&cluster));
    interrupt.send_replace(true);
    let mut out = Destination::open(Some(Path::new("/dev/null"))).unwrap();
    let mut encoder = for_rows(Format::Csv);
    let followed = follow(&session, job, encoder.as_mut(), &mut out, off(), OnInterrupt::Leave).await.unwrap_err();
    assert_eq!(followed.exit, Exit::Interrupted);
    assert!(!was_cancelled(&cluster));
}

#[test]
fn state_decides_on_the_exit_code_whatever_rows_failed() {
    let (_interrupt, session) = session(Arc::new(with(Vec::new())));
    let mut job = view(JobId(1));
    job.rows_failed = 3;
    job.row_errors = (7..9).map(|row| quipu_spec::block::RowError::new(row, Code::IntOverflow, "too large")).collect();
    assert!(verdict(&session, &job).is_ok());
    assert_eq!(
        failed_rows(&job),
        "3 of 10 rows failed; first: row 8: too large (int_overflow)\n  row 9: too large (int_overflow)"
    );
    job.state = JobState::Failed;
    job.error = Some(ServiceError::new(Code::FormulasFailed, "3 of 10 formulas failed"));
    assert_eq!(verdict(&session, &job).unwrap_err().exit, Exit::Evaluation);
    (job.state, job.error) = (JobState::Cancelled, None);
    assert_eq!(verdict(&session, &job).unwrap_err().exit, Exit::Interrupted);
}
