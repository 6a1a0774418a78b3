//! `quipu job verify`: recomputes shards of a finished job, or checks the signed statement of an earlier verification.

use super::wait;
use crate::cmd::flags::choice;
use crate::cmd::runner::verdict;
use crate::cmd::select::{self, Selectors, resolve_one};
use crate::cmd::submit_retry::SubmitRetry;
use crate::cmd::{Session, cluster, parse};
use crate::failure::{Exit, Failure, sanitise};
use crate::output::Format;
use bytes::Bytes;
use clap::Args;
use futures_util::TryStreamExt;
use quipu_api::calendar::rfc3339;
use quipu_api::service::JobState;
use quipu_api::statement::{DifferingRows, SignedStatement, Statement};
use quipu_net::trust::is_signed_by;
use quipu_node::config::Config;
use quipu_spec::ids::NodeId;
use std::path::{Path, PathBuf};

#[derive(Debug, Args)]
pub struct VerifyJobArgs {
    /// A job that has succeeded
    #[arg(value_name = "JOB", value_parser = select::selectors, required_unless_present = "statement")]
    job: Option<Selectors>,

    /// Fraction of shards to recompute, such as 0.01 [default: all of a small job, about 1,000 of a large one]
    #[arg(long, value_name = "SHARE", value_parser = parse::permille)]
    share: Option<u32>,

    /// Check the signature of this statement offline instead
    ///
    /// The file is the output of -O json. The cluster's CA comes from --ca-file, or is derived from --secret-file.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["job", "share"])]
    pub(super) statement: Option<PathBuf>,

    /// Output format: table, or json for the signed statement
    #[arg(short = 'O', long, value_name = "FORMAT", default_value = "table", value_parser = choice(Format::CHOICES))]
    format: Format,
}

impl VerifyJobArgs {
    fn check_format(&self) -> Result<(), Failure> {
        match self.format {
            Format::Table | Format::Json => Ok(()),
            _ => Err(Failure::usage("a statement is written as table or json")),
        }
    }

    /// Asks the cluster to verify the job, and prints the signed verification statement.
    pub async fn run(self, session: &Session) -> Result<(), Failure> {
        self.check_format()?;
        let Some(job) = &self.job else { return Err(Failure::usage("no job is given")) };
        let job = resolve_one(session, job).await?;
        let key = uuid::Uuid::new_v4().to_string();
        let mut retry = SubmitRetry::new(session, false);
        let verify = retry.call(async |service| service.verify(job, self.share, Some(key.clone())).await);
        let again = verify.await?;
        let again = wait(session, again.id).await?;
        if again.state != JobState::Succeeded {
            return verdict(session, &again);
        }
        let chunks: Vec<Bytes> = session.service.results(again.id).await?.try_collect().await?;
        let signed: SignedStatement = serde_json::from_slice(&chunks.concat())
            .map_err(|error| Failure::new(Exit::Internal, format!("read the cluster's statement: {error}")))?;
        self.show(&signed)
    }

    /// Checks the signature of the verification statement saved at `path` against the cluster's CA.
    pub fn check(&self, config: &Config, path: &Path) -> Result<(), Failure> {
        self.check_format()?;
        let text = std::fs::read(path).map_err(|error| Failure::read(&error, &path.display()))?;
        let signed: SignedStatement = serde_json::from_slice(&text).map_err(|error| {
            Failure::new(Exit::Data, format!("{} is not a valid statement: {error}", path.display()))
        })?;
        let authorities = cluster::authorities(config)?.ok_or_else(|| {
            Failure::usage("no certificate authority is given to check the signature with")
                .hint("give --ca-file; `quipu secret ca` prints it")
        })?;
        let signature = signed.signature_bytes().unwrap_or_default();
        if !is_signed_by(&authorities, &signed.statement.signed_bytes(), &signature) {
            let message = format!("{} is not signed by this cluster, or was changed", path.display());
            return Err(Failure::new(Exit::Data, message));
        }
        if self.format == Format::Table {
            super::write(&format!("{:<21} good, by this cluster's authority\n", "signature"))?;
        }
        self.show(&signed)
    }

    /// Prints a verification statement. Fails if the statement reports shards whose recomputed results differ.
    fn show(&self, signed: &SignedStatement) -> Result<(), Failure> {
        let text = match self.format {
            Format::Json => serde_json::to_string_pretty(signed)
                .map_err(|error| Failure::new(Exit::Internal, format!("write the statement: {error}")))?,
            _ => lines(signed)
                .iter()
                .map(|(name, value)| format!("{name:<21} {}", sanitise(value)))
                .collect::<Vec<_>>()
                .join("\n"),
        };
        super::write(&format!("{text}\n"))?;
        judge(&signed.statement)
    }
}

fn judge(statement: &Statement) -> Result<(), Failure> {
    match statement.verified.differ {
        0 => Ok(()),
        differ => {
            let message =
                format!("{differ} shards of job {} gave a different result when they were run again", statement.job);
            Err(Failure::new(Exit::Internal, message)
                .hint("one of the workers that computed them has faulty memory or is compromised"))
        }
    }
}

fn lines(signed: &SignedStatement) -> Vec<(&'static str, String)> {
    let Statement { job, submitted_at_ms, ended_at_ms, program, inputs, result, result_bytes, numerics, verified } =
        &signed.statement;
    let alone = match verified.alone {
        0 => String::new(),
        alone => format!(", of which {alone} by the same worker as before"),
    };
    let mut lines = vec![
        ("job", job.to_string()),
        ("submitted", rfc3339(*submitted_at_ms)),
        ("ended", rfc3339(*ended_at_ms)),
        ("program", program.clone()),
        ("inputs", inputs.join(" ")),
        ("result", result.clone()),
        ("result bytes", result_bytes.to_string()),
        ("numerics", numerics.to_string()),
        ("verified", rfc3339(verified.at_ms)),
        ("shards run again", format!("{} of {}{alone}", verified.shards, verified.shards_total)),
        ("rows run again", verified.rows.to_string()),
        ("shards that differ", verified.differ.to_string()),
    ];
    lines.extend(verified.differing.iter().map(|rows| ("differs", differing(rows))));
    lines
}

fn differing(DifferingRows { first_row, rows, made_by, again_by }: &DifferingRows) -> String {
    let node = |node: &Option<NodeId>| node.as_ref().map_or_else(|| "an unknown worker".into(), ToString::to_string);
    format!("rows {first_row} to {}: {}, and {} now", first_row + rows.max(&1) - 1, node(made_by), node(again_by))
}
