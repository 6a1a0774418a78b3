//! Submits many jobs: one for each formula, or for each JSON document.

use crate::cmd::args::JobArgs;
use crate::cmd::eval::Batch;
use crate::cmd::submit::AnswerFormat;
use crate::cmd::submit_retry::SubmitRetry;
use crate::cmd::{Context, Session, parse};
use crate::failure::{Exit, Failure};
use crate::output::eval::Item;
use crate::output::progress::rate;
use crate::output::safe_json::write_json_line;
use clap::Args;
use quipu_api::api::BatchLine;
use quipu_api::service::{Code, ErrorKind, ServiceError, SubmitRequest};
use quipu_calc::formula::{FunctionLibrary, add_needed};
use quipu_calc::render::EvalFailure;
use quipu_net::tasks;
use quipu_plan::BatchJob;
use quipu_spec::ids::JobId;
use quipu_spec::job::{JobKind, JobSpec};
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Maximum number of jobs per batch. The client sends a full batch as two requests.
const BATCH_JOBS_MAX: usize = 10_000;
/// Number of input bytes after which no more lines are added to a batch.
const BATCH_BYTES_MAX: usize = 16 << 20;
/// Maximum length of a line. No valid job is longer.
const LINE_BYTES_MAX: usize = 16 << 20;
/// Maximum number of refused jobs that are reported on standard error. `-O json` lists every refused job.
const REFUSALS_REPORTED_MAX: u64 = 10;
/// Interval between progress messages.
const PROGRESS_EVERY: Duration = Duration::from_secs(2);

/// Submit jobs from a file, one JSON document per line
///
/// Each line has the format of POST /v1/jobs:batch: {"spec":{..},"idempotency_key":".."}, where spec is the body
/// of POST /v1/jobs. In its place, query is the body of POST /v1/queries. Prints a job ID for each non-blank line, or an
/// empty line if the job is rejected.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  quipu submit batch jobs.ndjson
  printf '%s\\n' '{\"spec\":{\"kind\":{\"eval\":{\"formulas\":[\"1 + 1\"]}}}}' | quipu submit batch -
  quipu submit batch jobs.ndjson --idempotency-key 2026-12-01")]
pub struct BatchArgs {
    /// The file; - is standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,

    /// Idempotency key for the file; line N gets the suffix -N unless it has its own key
    ///
    /// After an interruption, the same file can be submitted again without creating duplicate jobs.
    #[arg(long, value_name = "KEY", value_parser = parse::idempotency_key)]
    idempotency_key: Option<String>,

    /// Fail with exit code 75 instead of waiting when the cluster's queue is full
    #[arg(long)]
    no_wait: bool,

    /// What to print: job IDs, or the response to each line
    #[arg(short = 'O', long, value_name = "FORMAT", default_value = "plain")]
    format: AnswerFormat,
}

impl BatchArgs {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Failure> {
        let (mut lines, name): (Box<dyn BufRead + Send>, String) = if self.file == Path::new("-") {
            (Box::new(BufReader::new(io::stdin())), "standard input".into())
        } else {
            let name = self.file.display().to_string();
            let file = File::open(&self.file).map_err(|error| Failure::read(&error, &name))?;
            (Box::new(BufReader::with_capacity(1 << 18, file)), name)
        };
        let session = Session::open(context).await?;
        let mut many = BatchSubmitter::new(&session, self.no_wait, self.format);
        let mut number = 0;
        loop {
            // Read on a blocking thread, because reading standard input may block indefinitely.
            let first = number;
            let read = tasks::spawn_blocking(move || (read_lines(&mut lines, first), lines));
            let read = tokio::select! {
                biased;
                () = session.signals.first() => return Err(crate::cmd::runner::interrupted()),
                read = read => read,
            };
            let (read, rest) = read.map_err(|error| Failure::new(Exit::Internal, format!("read {name}: {error}")))?;
            lines = rest;
            let read = read.map_err(|error| Failure::read(&error, &name))?;
            number = read.next;
            if read.jobs.is_empty() {
                break;
            }
            let requests = read.jobs.into_iter().map(|(line, job)| {
                let mut request = job?;
                if let (None, Some(key)) = (&request.idempotency_key, &self.idempotency_key) {
                    request.idempotency_key = Some(format!("{key}-{line}"));
                }
                Ok(request)
            });
            many.submit(requests.collect()).await?;
        }
        many.finish()
    }
}

/// A batch of parsed lines with their 1-based numbers. Blank lines are omitted.
struct Lines {
    jobs: Vec<(u64, Result<SubmitRequest, ServiceError>)>,
    /// The number of the last line read.
    next: u64,
}

fn read_lines(lines: &mut dyn BufRead, mut number: u64) -> io::Result<Lines> {
    let (mut jobs, mut bytes, mut line) = (Vec::new(), 0, Vec::new());
    while jobs.len() < BATCH_JOBS_MAX && bytes < BATCH_BYTES_MAX {
        line.clear();
        let read = (&mut *lines).take(LINE_BYTES_MAX as u64 + 1).read_until(b'\n', &mut line)?;
        if read == 0 {
            break;
        }
        number += 1;
        bytes += read;
        if read > LINE_BYTES_MAX {
            let message = format!("line {number} is longer than {LINE_BYTES_MAX} bytes; write one job per line");
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        }
        if !line.trim_ascii().is_empty() {
            let bad = |error: serde_json::Error| {
                ServiceError::new(Code::BadJson, locate(number, &error)).with_kind(ErrorKind::Invalid)
            };
            let on_line = |error: ServiceError| {
                ServiceError { message: format!("line {number}: {}", error.message), ..error }
                    .with_kind(ErrorKind::Invalid)
            };
            let job = serde_json::from_slice::<BatchJob>(&line).map_err(bad);
            jobs.push((number, job.and_then(|job| job.lowered().map_err(on_line))));
        }
    }
    Ok(Lines { jobs, next: number })
}

/// Converts the error for an unreadable formula into the error with which its job is reported as refused.
fn unreadable(error: EvalFailure) -> ServiceError {
    let EvalFailure { code, message, .. } = error;
    ServiceError { kind: ErrorKind::Invalid, code, message, place: None, retry_after_s: None }
}

/// Formats a JSON error with its position in the file. The parser sees one line at a time, so the parser's line number
/// is replaced by `number`.
fn locate(number: u64, error: &serde_json::Error) -> String {
    let (text, column) = (error.to_string(), error.column());
    let problem = text.strip_suffix(&format!(" at line {} column {column}", error.line())).unwrap_or(&text);
    format!("line {number}, column {column}: {problem}")
}

/// Submits one job for each formula of `batch`. Each job is a copy of `base` with that formula and the `library`
/// functions that it calls.
pub(crate) async fn each(
    session: &Session,
    batch: &mut Batch,
    base: &JobSpec,
    library: &FunctionLibrary,
    args: &JobArgs,
    format: AnswerFormat,
) -> Result<(), Failure> {
    let mut many = BatchSubmitter::new(session, args.no_wait, format);
    let mut number = 0;
    loop {
        let items = tokio::select! {
            biased;
            () = session.signals.first() => return Err(crate::cmd::runner::interrupted()),
            items = batch.next() => items?,
        };
        if items.is_empty() {
            break;
        }
        let mut items = items.into_iter().peekable();
        while items.peek().is_some() {
            let requests = items.by_ref().take(BATCH_JOBS_MAX).map(|item| {
                number += 1;
                match item {
                    Item::Unreadable(error) => Err(unreadable(error)),
                    Item::Formula(formula) => {
                        let kind = JobKind::Eval { formulas: vec![formula] };
                        let mut spec = JobSpec { kind, ..base.clone() };
                        add_needed(&mut spec.symbols.definitions, &[library], spec.kind.formulas());
                        Ok(SubmitRequest {
                            spec,
                            traceparent: None,
                            idempotency_key: Some(args.key(number)),
                            token: None,
                        })
                    }
                }
            });
            many.submit(requests.collect()).await?;
        }
    }
    many.finish()
}

/// Submits a long list of jobs in batches, prints each job's outcome, and records the failure with the highest exit
/// code.
struct BatchSubmitter<'a> {
    session: &'a Session,
    retry: SubmitRetry<'a>,
    format: AnswerFormat,
    accepted: u64,
    refused: u64,
    worst: Option<Failure>,
    begun: Instant,
    reported_at: Instant,
}

impl<'a> BatchSubmitter<'a> {
    fn new(session: &'a Session, no_wait: bool, format: AnswerFormat) -> Self {
        let (retry, now) = (SubmitRetry::new(session, no_wait), Instant::now());
        Self { session, retry, format, accepted: 0, refused: 0, worst: None, begun: now, reported_at: now }
    }

    async fn submit(&mut self, jobs: Vec<Result<SubmitRequest, ServiceError>>) -> Result<(), Failure> {
        let mut requests = Vec::with_capacity(jobs.len());
        let mut refused = Vec::with_capacity(jobs.len());
        for job in jobs {
            match job {
                Ok(mut request) => {
                    // Choose the idempotency key here, so that every retry uses the same key.
                    request.idempotency_key.get_or_insert_with(|| uuid::Uuid::new_v4().to_string());
                    request.traceparent.get_or_insert_with(|| self.session.traceparent.clone());
                    requests.push(request);
                    refused.push(None);
                }
                Err(error) => refused.push(Some(error)),
            }
        }
        let answers = if requests.is_empty() { Vec::new() } else { self.retry.submit_batch(requests).await? };
        let mut answers = answers.into_iter();
        let mut out = Vec::new();
        for error in refused {
            let answer = match error {
                Some(error) => Err(error),
                None => match answers.next() {
                    Some(answer) => answer,
                    None => return Err(Failure::new(Exit::Internal, "the cluster answered too few jobs of a batch")),
                },
            };
            self.take(answer, &mut out).map_err(|error| Failure::write(&error, &"standard output"))?;
        }
        let mut stdout = io::stdout().lock();
        stdout
            .write_all(&out)
            .and_then(|()| stdout.flush())
            .map_err(|error| Failure::write(&error, &"standard output"))?;
        self.progress();
        Ok(())
    }

    fn take(&mut self, answer: Result<JobId, ServiceError>, out: &mut Vec<u8>) -> io::Result<()> {
        match self.format {
            AnswerFormat::Json => write_json_line(out, &BatchLine::from(answer.clone()))?,
            AnswerFormat::Plain => match &answer {
                Ok(job) => writeln!(out, "{job}")?,
                Err(_) => out.push(b'\n'),
            },
        }
        match answer {
            Ok(_) => self.accepted += 1,
            Err(error) => {
                self.refused += 1;
                let number = self.accepted + self.refused;
                let failure = Failure::from(error);
                if self.format == AnswerFormat::Plain && self.refused <= REFUSALS_REPORTED_MAX {
                    self.session.ui.say(format_args!("error: job {number} of the input: {}", failure.message));
                }
                if self.worst.as_ref().is_none_or(|worst| (worst.exit as u8) < failure.exit as u8) {
                    self.worst = Some(failure);
                }
            }
        }
        Ok(())
    }

    fn progress(&mut self) {
        if self.reported_at.elapsed() >= PROGRESS_EVERY && !self.session.ui.quiet {
            self.reported_at = Instant::now();
            self.session.ui.say(format_args!("progress: {} jobs submitted, {}/s", self.accepted, self.per_s()));
        }
    }

    fn per_s(&self) -> String {
        rate(self.accepted as f64 / self.begun.elapsed().as_secs_f64().max(1e-3))
    }

    fn finish(self) -> Result<(), Failure> {
        self.session.note(format_args!("{} jobs submitted, {}/s", self.accepted, self.per_s()));
        match self.worst {
            None if self.accepted == 0 => Err(Failure::new(Exit::NoInput, "there is no job to submit")),
            None => Ok(()),
            Some(worst) => {
                let message = format!("{} of {} jobs were refused", self.refused, self.accepted + self.refused);
                Err(Failure::new(worst.exit, message))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cmd::harness::session;
    use quipu_test_master::TestMaster;

    const JOB: &str = r#"{"spec":{"kind":{"eval":{"formulas":["1"]}}}}"#;

    #[test]
    fn lines_read_in_batches_keep_their_line_numbers() {
        let text = format!("{JOB}\n\n \r\n{JOB}\r\nnonsense\n{JOB}");
        let mut reader = BufReader::with_capacity(3, text.as_bytes());
        let read = read_lines(&mut reader, 10).unwrap();
        let numbers: Vec<u64> = read.jobs.iter().map(|(number, _)| *number).collect();
        assert_eq!((numbers, read.next), (vec![11, 14, 15, 16], 16));
        let refused = read.jobs[2].1.as_ref().unwrap_err();
        assert_eq!(refused.message, "line 15, column 2: expected ident");
        assert!(read_lines(&mut reader, 16).unwrap().jobs.is_empty());
        let many = format!("{JOB}\n").repeat(BATCH_JOBS_MAX + 1);
        let mut reader = many.as_bytes();
        assert_eq!(read_lines(&mut reader, 0).unwrap().jobs.len(), BATCH_JOBS_MAX);
        assert_eq!(read_lines(&mut reader, 0).unwrap().jobs.len(), 1);
    }

    #[test]
    fn line_over_the_length_limit_is_rejected() {
        let mut endless = BufReader::new(io::repeat(b'x'));
        let refused = read_lines(&mut endless, 0).err().unwrap();
        assert!(refused.to_string().contains("line 1 is longer"), "{refused}");
    }

    #[tokio::test]
    async fn batch_submits_its_valid_jobs_with_idempotency_keys() {
        let master = TestMaster::start().await;
        let (_interrupt, session) = session(&master.spy);
        let mut many = BatchSubmitter::new(&session, false, AnswerFormat::Json);
        let good: SubmitRequest = serde_json::from_str(JOB).unwrap();
        let own = SubmitRequest { idempotency_key: Some("own".into()), ..good.clone() };
        many.submit(vec![
            Ok(good),
            Err(ServiceError::new(Code::BadJson, "line 2").with_kind(ErrorKind::Invalid)),
            Ok(own),
        ])
        .await
        .unwrap();
        let submitted = master.spy.calls().submissions;
        assert_eq!(submitted.len(), 2);
        assert!(submitted[0].idempotency_key.is_some() && submitted[0].traceparent.is_some());
        assert_eq!(submitted[1].idempotency_key.as_deref(), Some("own"));
        let failure = many.finish().unwrap_err();
        assert_eq!((failure.exit, failure.message.as_str()), (Exit::Data, "1 of 3 jobs were refused"));
        assert_eq!(BatchSubmitter::new(&session, false, AnswerFormat::Json).finish().unwrap_err().exit, Exit::NoInput);
    }
}
