//! `quipu store`: maintains the data directory of a stopped master.

use crate::cmd::Context;
use crate::cmd::flags::choice;
use crate::failure::{Exit, Failure, sanitise};
use crate::output::Format;
use crate::output::safe_json::write_pretty_json;
use clap::{Args, Subcommand};
use quipu_master_replication::raft::recover;
use quipu_master_store::backup::{Transferred, export, import};
use quipu_master_store::contents::time_text;
use quipu_master_store::reads::Reads;
use quipu_master_store::sequencer::unix_ms;
use quipu_master_store::verify::{Compacted, StoreReport, compact, stats, verify};
use quipu_master_store::{Layout, Opened, StoreError};
use quipu_node::config::Overrides;
use serde::Serialize;
use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

/// Check, back up and restore a master's data directory
///
/// Stop the master first. When it restarts, it resumes where it stopped.
#[derive(Debug, Subcommand)]
#[command(after_long_help = "\
Examples:
  quipu store stats --data-dir /var/lib/quipu
  quipu store compact --data-dir /var/lib/quipu
  quipu store recover --data-dir /var/lib/quipu
  quipu store verify --data-dir /var/lib/quipu
  quipu store export backup.tar --data-dir /var/lib/quipu
  quipu store import backup.tar --data-dir /var/lib/quipu-restored
  quipu master --data-dir /var/lib/quipu-restored

Exit codes:
    0  success; verify found no problems
   65  verify found a problem, or the store or backup is corrupt or has another version
   66  the directory has no store, or the backup is missing
   70  disk or system error
   75  a master is using the directory")]
pub(crate) enum StoreCommand {
    /// Check the integrity of the store
    ///
    /// Checks jobs, shards, results, uploads, schedules and keys against their digests and against each other. Nothing
    /// is changed without --accept-loss.
    Verify(VerifyArgs),
    /// Show statistics of the store
    Stats(DataDirArgs),
    /// Compact the store to reclaim disk space
    Compact(DataDirArgs),
    /// Write jobs, results, uploads and schedules to one file
    ///
    /// The file is a tar archive with a digest of each entry. Run `quipu store verify` first, because corrupt data is
    /// exported as it is. `quipu master backup` creates the same file from a running master.
    Export(ExportArgs),
    /// Restore an exported file into a data directory
    ///
    /// The directory must not contain a store. A corrupt backup is rejected and leaves nothing behind. The restored
    /// store gets a new ID, so it does not accept results that workers computed for the old one. New jobs,
    /// schedules and tokens get IDs far above any that the old one can have issued. Every token in the backup is valid,
    /// even if it was revoked later; the command lists them.
    Import(ImportArgs),
    /// Recover from a loss of quorum by making this master the only member
    ///
    /// Use this when a majority of the masters is permanently lost. Data that only they had is lost, so choose the
    /// directory of the most up-to-date master. Never restart another master of the old cluster. New masters can join
    /// afterwards.
    Recover(DataDirArgs),
}

#[derive(Debug, Args)]
pub(crate) struct DataDirArgs {
    /// The master's data directory [env: QUIPU_DATA_DIR]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,

    /// Output format: table or json
    #[arg(short = 'O', long, value_name = "FORMAT", default_value = "table", value_parser = choice(Format::CHOICES))]
    format: Format,
}

#[derive(Debug, Args)]
pub(crate) struct VerifyArgs {
    #[command(flatten)]
    dir: DataDirArgs,

    /// Accept the loss of acknowledged writes, and continue with the remaining data
    ///
    /// A master refuses to start on a store that has lost writes. With this flag the lost jobs stay lost, and their IDs
    /// are skipped.
    #[arg(long)]
    accept_loss: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ExportArgs {
    /// The file to write, which must not exist
    #[arg(value_name = "FILE")]
    file: PathBuf,

    #[command(flatten)]
    dir: DataDirArgs,
}

#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// The exported file; - is standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,

    #[command(flatten)]
    dir: DataDirArgs,
}

impl StoreCommand {
    fn dir(&self) -> &DataDirArgs {
        match self {
            Self::Verify(VerifyArgs { dir, .. })
            | Self::Stats(dir)
            | Self::Compact(dir)
            | Self::Recover(dir)
            | Self::Export(ExportArgs { dir, .. })
            | Self::Import(ImportArgs { dir, .. }) => dir,
        }
    }

    pub(crate) fn override_config(&self, overrides: &mut Overrides) {
        overrides.set("--data-dir", "cluster.data_dir", self.dir().data_dir.as_ref());
    }

    pub(crate) fn run(&self, context: &Context) -> Result<(), Failure> {
        let format = self.dir().format;
        if !matches!(format, Format::Table | Format::Json) {
            return Err(Failure::usage("a store is shown as table or json").hint("give -O json"));
        }
        let data_dir = context.config().cluster.data_dir.clone().ok_or_else(|| {
            Failure::usage("no data directory is given")
                .hint("give --data-dir DIR, as to the master, or set QUIPU_DATA_DIR")
        })?;
        match self {
            Self::Verify(args) => {
                let report = verify(&data_dir, args.accept_loss).map_err(|error| failure(&error))?;
                print(format, &report, lines(&report))?;
                if args.accept_loss && report.lost > 0 {
                    context.ui.alert(&format!("{} acknowledged commands are discarded", report.lost));
                }
                match report.problem_count {
                    0 => Ok(()),
                    count => Err(Failure::new(
                        Exit::Data,
                        format!("the store in {} has {count} {}", data_dir.display(), problems(count)),
                    )),
                }
            }
            Self::Stats(_) => {
                let report = stats(&data_dir).map_err(|error| failure(&error))?;
                print(format, &report, lines(&report))
            }
            Self::Compact(_) => {
                let done = compact(&data_dir).map_err(|error| failure(&error))?;
                let Compacted { bytes_before, bytes_after } = done;
                print(format, &done, vec![("before", bytes(bytes_before)), ("after", bytes(bytes_after))])
            }
            Self::Recover(_) => {
                let entries = recover(&data_dir).map_err(|error| failure(&error))?;
                let done = serde_json::json!({ "entries_applied": entries });
                print(format, &done, vec![("pending entries applied", entries.to_string())])?;
                context.ui.say_unless_quiet(format_args!(
                    "this master is now the only member; start all masters with --expect, and the others with empty \
                     data directories"
                ));
                Ok(())
            }
            Self::Export(args) => {
                let done = export(&data_dir, &args.file).map_err(|error| failure(&error))?;
                print(format, &done, transferred(done, &args.file))
            }
            Self::Import(args) => {
                let file = if args.file == Path::new("-") { Path::new("/dev/stdin") } else { &args.file };
                if file == args.file {
                    File::open(file).map_err(|error| Failure::read(&error, &file.display()))?;
                }
                let done = import(file, &data_dir).and_then(|done| Imported::read(done, &data_dir));
                let done = done.map_err(|error| failure(&error))?;
                let mut lines = transferred(done.transferred, &Layout::new(&data_dir).data_dir);
                lines.push(("last write", time_text(done.last_write_ms)));
                print(format, &done, lines)?;
                if !done.unfinished_writes.is_empty() {
                    let jobs = done.unfinished_writes.iter().map(|own| format!("{} ({})", own.id, own.dataset));
                    context.ui.alert(&format!(
                        "these jobs will write datasets, even if they were cancelled after the backup, and an overwrite \
                         replaces newer rows: {}; to prevent that, start the master without workers and use `quipu job \
                         cancel ID`",
                        sanitise(&Vec::from_iter(jobs).join(", "))
                    ));
                }
                if !done.valid_tokens.is_empty() {
                    let tokens: Vec<_> =
                        done.valid_tokens.iter().map(|own| format!("{} ({})", own.id, own.name)).collect();
                    context.ui.alert(&format!(
                        "these tokens are valid, even if they were revoked after the backup: {}; `quipu token revoke ID` \
                         revokes one",
                        tokens.join(", ")
                    ));
                }
                Ok(())
            }
        }
    }
}

/// The report of an import.
#[derive(Serialize)]
struct Imported {
    #[serde(flatten)]
    transferred: Transferred,
    last_write_ms: u64,
    valid_tokens: Vec<RestoredToken>,
    unfinished_writes: Vec<RestoredWrite>,
}

/// An unfinished job whose workers commit to a dataset.
#[derive(Serialize)]
struct RestoredWrite {
    id: u64,
    dataset: String,
}

#[derive(Serialize)]
struct RestoredToken {
    id: u64,
    name: String,
}

impl Imported {
    fn read(transferred: Transferred, data_dir: &Path) -> Result<Self, StoreError> {
        let (store, now_ms) = (Opened::existing(data_dir)?, unix_ms());
        let client_tokens =
            store.tokens()?.into_iter().filter(|(_, token)| token.expires_at_ms.is_none_or(|at| at > now_ms));
        let worker_tokens =
            store.join_tokens()?.into_iter().filter(|(_, own)| own.uses_left > 0 && own.expires_at_ms > now_ms);
        let named = client_tokens
            .map(|(id, token)| (id, token.name))
            .chain(worker_tokens.map(|(id, _)| (id, "join token".into())));
        let valid_tokens = named.map(|(id, name)| RestoredToken { id: id.0, name }).collect();
        let writes = store.unfinished_writes()?.into_iter();
        let unfinished_writes = writes.map(|write| RestoredWrite { id: write.job.0, dataset: write.dataset }).collect();
        Ok(Self { transferred, last_write_ms: store.head().last_ms, valid_tokens, unfinished_writes })
    }
}

fn failure(error: &StoreError) -> Failure {
    let exit = match error {
        StoreError::Locked { .. } | StoreError::Busy { .. } | StoreError::NotLeader { .. } | StoreError::Undecided => {
            Exit::TryAgain
        }
        StoreError::Open { .. } | StoreError::Shared { .. } => Exit::Config,
        StoreError::Missing { .. } => Exit::NoInput,
        StoreError::Exists { .. } => Exit::Usage,
        StoreError::OlderMaster { .. } => Exit::Config,
        StoreError::Format { .. }
        | StoreError::Entry(_)
        | StoreError::Truncated { .. }
        | StoreError::Forgotten { .. }
        | StoreError::Snapshot(_)
        | StoreError::Corrupt { .. }
        | StoreError::Backup { .. } => Exit::Data,
        StoreError::Io { .. } | StoreError::Stopped(_) => Exit::Internal,
    };
    Failure::new(exit, error.to_string())
}

fn print(format: Format, value: &impl Serialize, lines: Vec<(&'static str, String)>) -> Result<(), Failure> {
    let mut out = io::stdout().lock();
    let written = match format {
        Format::Json => write_pretty_json(&mut out, value),
        _ => lines.iter().try_for_each(|(name, text)| writeln!(out, "{name:<12} {}", sanitise(text))),
    };
    written.and_then(|()| out.flush()).map_err(|error| Failure::write(&error, &"standard output"))
}

fn lines(report: &StoreReport) -> Vec<(&'static str, String)> {
    let jobs: Vec<String> = report.jobs.iter().map(|(state, count)| format!("{count} {state}")).collect();
    let mut lines = vec![
        ("store", report.store.clone()),
        ("format", report.format.to_string()),
        ("commands", format!("{}, {} of them acknowledged", report.last_applied, report.acknowledged)),
        ("jobs", if jobs.is_empty() { "none".into() } else { jobs.join(", ") }),
        ("schedules", report.schedules.to_string()),
        ("shards", report.shards.to_string()),
        ("keys", report.keys.to_string()),
        ("tables", bytes(report.table_bytes)),
        ("results", bytes(report.result_bytes)),
        ("uploads", report.uploads.to_string()),
    ];
    lines.extend(report.problems.iter().map(|problem| ("problem", problem.clone())));
    let unlisted = report.problem_count - report.problems.len() as u64;
    if unlisted > 0 {
        lines.push(("problems", format!("{unlisted} more")));
    }
    lines
}

fn transferred(done: Transferred, to: &Path) -> Vec<(&'static str, String)> {
    vec![
        ("written", to.display().to_string()),
        ("records", done.records.to_string()),
        ("files", done.files.to_string()),
        ("bytes", done.bytes.to_string()),
    ]
}

fn bytes(count: u64) -> String {
    format!("{count} bytes in files")
}

fn problems(count: u64) -> &'static str {
    if count == 1 { "problem" } else { "problems" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn store_errors_map_to_exit_codes() {
        let path = PathBuf::from("/data");
        for (error, exit) in [
            (StoreError::Locked { path: path.clone() }, Exit::TryAgain),
            (StoreError::Missing { path: path.clone() }, Exit::NoInput),
            (StoreError::Exists { path: path.clone(), fix: "give a new file" }, Exit::Usage),
            (StoreError::Format { path: path.clone(), found: "9".into() }, Exit::Data),
            (StoreError::Truncated { path: path.clone(), found: 1, acknowledged: 2 }, Exit::Data),
            (StoreError::Backup { path: path.clone(), problem: "cut".into() }, Exit::Data),
            (StoreError::io("read", &path, "no space"), Exit::Internal),
        ] {
            let failure = failure(&error);
            assert_eq!(failure.exit, exit, "{error:?}");
            assert!(failure.message.contains("/data"), "{error}");
        }
    }

    #[test]
    fn store_report_lists_job_counts_and_problems() {
        let mut report = StoreReport { store: "s".into(), problem_count: 3, ..StoreReport::default() };
        report.jobs.insert("succeeded", 2);
        report.problems.push("job 1 has no spec".into());
        let lines = lines(&report);
        assert!(lines.contains(&("jobs", "2 succeeded".into())), "{lines:?}");
        assert!(lines.contains(&("problem", "job 1 has no spec".into())), "{lines:?}");
        assert_eq!(lines.last(), Some(&("problems", "2 more".into())));
    }
}
