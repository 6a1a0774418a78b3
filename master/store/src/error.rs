//! The store's errors, with messages for an operator.

use super::record::Table;
use quipu_api::service::{Code, ServiceError};
use quipu_spec::ids::JobId;
use std::path::PathBuf;

#[derive(Clone, Debug, thiserror::Error)]
pub enum StoreError {
    #[error(
        "the data directory {} is in use by another master; stop that one, or give this one a different directory \
         (--data-dir)",
        path.display()
    )]
    Locked { path: PathBuf },
    /// Other users can access the directory, and its permissions cannot be changed.
    #[error("the data directory {}: {problem}", path.display())]
    Open { path: PathBuf, problem: String },
    #[error(
        "the store in {} has format {found}, and this quipu reads format {}; run the version that wrote it, and take its \
         jobs over with `quipu store export` and `quipu store import`",
        path.display(), super::record::FORMAT_VERSION
    )]
    Format { path: PathBuf, found: String },
    #[error("read an entry of the job log: {0}; run the version of the master that wrote it")]
    Entry(String),
    /// Acknowledged commands are missing.
    #[error(
        "the store in {} has lost acknowledged commands: the last one is {found}, and {acknowledged} were \
         acknowledged. Its journal was truncated, or files are missing. Restore a backup (`quipu store import`), or \
         accept the loss with `quipu store verify --accept-loss`",
        path.display()
    )]
    Truncated { path: PathBuf, found: u64, acknowledged: u64 },
    /// Raft votes or log entries that other masters rely on are missing.
    #[error(
        "the store in {} has lost what this master has promised the others: it has {found} promises, and {promised} \
         were given. Its journal was truncated, or files are missing. It must not vote any more: keep this \
         directory until the others are known to have its jobs (`quipu store stats` counts them), and let it join as a \
         new master with a new one",
        path.display()
    )]
    Forgotten { path: PathBuf, found: u64, promised: u64 },
    #[error("read the state that another master sent: {0}")]
    Snapshot(String),
    /// The store belongs to a replicated log, so a master that ran it alone would diverge from the other replicas.
    #[error(
        "the store in {} belongs to a replicated job log; start this master with --peers ADDR, or `quipu up` with \
         --masters N, so that it takes part again; to run it alone, `quipu master remove` the others first",
        path.display()
    )]
    Shared { path: PathBuf },
    /// A master of an older version could not apply the command.
    #[error(
        "this needs feature level {needed} of the job log, and a master has only {agreed}; upgrade all masters first \
         (`quipu master list` has their versions)"
    )]
    OlderMaster { needed: u32, agreed: u32 },
    /// This master is not the leader, so nothing was proposed.
    #[error(
        "this master does not lead{}; try again",
        leader.as_ref().map_or_else(|| ", and there is no leader now".to_owned(), |leader| format!(", {leader} does"))
    )]
    NotLeader { leader: Option<String> },
    #[error(
        "another master leads now, and it is not known whether this was done; send it again with the same idempotency key"
    )]
    Undecided,
    #[error("there is no store in {}; give the data directory of a master (--data-dir)", path.display())]
    Missing { path: PathBuf },
    #[error("{} already exists; {fix}", path.display())]
    Exists { path: PathBuf, fix: &'static str },
    /// The backup is damaged: its contents differ from what was exported.
    #[error("the backup {} is damaged or is not a backup: {problem}; nothing was imported, use another one", path.display())]
    Backup { path: PathBuf, problem: String },
    #[error(
        "the store is damaged, table {table}: {problem}; `quipu store verify` says more, `quipu store import` restores a backup"
    )]
    Corrupt { table: &'static str, problem: String },
    #[error("{doing} ({}): {problem}", path.display())]
    Io { doing: &'static str, path: PathBuf, problem: String },
    /// An earlier write failed. It may or may not be on disk, so the store accepts no more writes.
    #[error("the store has stopped after {0}; free disk space or repair the disk, then restart the master")]
    Stopped(String),
    /// Too many bytes of commands are waiting to be written.
    #[error("the store has {bytes} bytes waiting to be written, the limit; try again")]
    Busy { bytes: usize },
}

impl StoreError {
    /// Returns true if the error only means that another master leads, or is about to.
    pub fn is_leadership_change(&self) -> bool {
        matches!(self, Self::NotLeader { .. } | Self::Undecided)
    }

    pub fn corrupt(table: Table, problem: String) -> Self {
        Self::Corrupt { table: table.name(), problem }
    }

    pub fn io(doing: &'static str, path: impl Into<PathBuf>, error: impl std::fmt::Display) -> Self {
        Self::Io { doing, path: path.into(), problem: error.to_string() }
    }
}

/// Converts an error of the store. Transient errors carry a retry delay.
pub fn store_error(cause: StoreError) -> ServiceError {
    match cause {
        StoreError::Busy { .. } => ServiceError::new(Code::StoreBusy, cause.to_string()).retry_after(1),
        StoreError::NotLeader { .. } => ServiceError::new(Code::NoLeader, cause.to_string()).retry_after(1),
        StoreError::Undecided => ServiceError::new(Code::Undecided, cause.to_string()).retry_after(1),
        StoreError::OlderMaster { .. } => ServiceError::new(Code::OlderMaster, cause.to_string()),
        StoreError::Stopped(_) => ServiceError::new(Code::StoreStopped, cause.to_string()),
        cause => ServiceError::new(Code::Store, cause.to_string()),
    }
}

/// Returns the error for a job that does not exist or that the caller may not see.
pub fn unknown_job(job: JobId) -> ServiceError {
    let message = format!("there is no job {job}; `quipu job list` lists the jobs");
    ServiceError::new(Code::UnknownJob, message)
}
