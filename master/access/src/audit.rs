//! The audit log of changes and refused requests: one JSON object per line, in a file next to the store.
//!
//! Requests queue their entries for a writer thread, and block only if the queue is full. An entry that cannot be
//! written (a full disk) is reported in the master's log, and the request continues.

use file_rotate::compression::Compression;
use file_rotate::suffix::AppendCount;
use file_rotate::{ContentLimit, FileRotate};
use quipu_api::selection::JobSelection;
use quipu_spec::access::{AccessRole, Caller};
use serde::Serialize;
use std::io::{self, Write};
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncSeekExt};
use tokio::sync::mpsc;

/// Number of rotated files kept beside the current one.
const FILES_KEPT: usize = 7;
/// Capacity of the writer's queue, in entries.
const QUEUE: usize = 1024;
/// Bytes read from the end of the file to find the latest entries.
const LATEST_BYTES_MAX: u64 = 1 << 20;

#[derive(Clone, Debug, Serialize)]
pub struct AuditEntry {
    pub at_ms: u64,
    /// Name of the caller's token; null if the request had no valid token.
    pub caller: Option<String>,
    /// Id of the caller's token; null for the cluster's own token.
    pub token: Option<u64>,
    pub role: Option<AccessRole>,
    /// The namespace that the caller is limited to; null if the caller may access all namespaces.
    pub namespace: Option<String>,
    pub peer: Option<IpAddr>,
    pub method: String,
    /// Path of the request, or the name of the procedure.
    pub path: String,
    pub status: u16,
    /// Location of the resource that the request created, if any.
    pub location: Option<String>,
    /// The jobs that a request has selected, and how many of them were changed.
    #[serde(flatten)]
    pub selected: Option<AuditedSelection>,
}

/// The jobs that a bulk request selected, and how many it changed. The handler adds this to the response's extensions,
/// for the audit log.
#[derive(Clone, Debug, Serialize)]
pub struct AuditedSelection {
    pub selection: JobSelection,
    pub changed: u64,
}

impl AuditEntry {
    /// Creates an entry with the current time.
    pub fn new(caller: Option<&Caller>, method: &str, path: &str, status: u16) -> Self {
        Self {
            at_ms: quipu_master_store::sequencer::unix_ms(),
            caller: caller.map(|caller| caller.name.as_ref().to_owned()),
            token: caller.and_then(|caller| caller.token).map(|token| token.0),
            role: caller.map(|caller| caller.role),
            namespace: caller.and_then(|caller| caller.namespace.as_ref()).map(ToString::to_string),
            peer: None,
            method: method.to_owned(),
            path: path.to_owned(),
            status,
            location: None,
            selected: None,
        }
    }
}

#[derive(Clone)]
pub struct AuditLog {
    sender: mpsc::Sender<AuditEntry>,
    path: Arc<Path>,
}

impl AuditLog {
    /// Opens the log at `path`, and rotates it after `bytes_max`. Fails if the thread can't be started or the file
    /// can't be written.
    pub fn open(path: &Path, bytes_max: u64) -> io::Result<Self> {
        let mut options = std::fs::OpenOptions::new();
        options.create(true).append(true).read(true).mode(0o600);
        // Open the file here to detect errors early, since the rotating file reports an error only when something is
        // written.
        options.open(path)?;
        let limit = ContentLimit::BytesSurpassed(usize::try_from(bytes_max).unwrap_or(usize::MAX));
        let mut file = FileRotate::new(path, AppendCount::new(FILES_KEPT), limit, Compression::None, Some(options));
        let (sender, mut entries) = mpsc::channel::<AuditEntry>(QUEUE);
        std::thread::Builder::new().name("audit".into()).spawn(move || {
            while let Some(entry) = entries.blocking_recv() {
                // Serialising can't fail: the type has no maps, and its strings are UTF-8.
                let mut line = serde_json::to_vec(&entry).unwrap_or_default();
                line.push(b'\n');
                if let Err(error) = file.write_all(&line).and_then(|()| file.flush()) {
                    tracing::error!(%error, method = entry.method, path = entry.path, "audit entry not written");
                }
            }
        })?;
        Ok(Self { sender, path: path.into() })
    }

    /// Returns the last `max` entries of the current file, newest first.
    pub async fn latest(&self, max: usize) -> io::Result<Vec<serde_json::Value>> {
        let mut file = tokio::fs::File::open(&self.path).await?;
        let start = file.metadata().await?.len().saturating_sub(LATEST_BYTES_MAX);
        file.seek(io::SeekFrom::Start(start)).await?;
        let mut tail = Vec::new();
        file.take(LATEST_BYTES_MAX).read_to_end(&mut tail).await?;
        // A line truncated at either end is not valid JSON, and is skipped.
        Ok(tail.rsplit(|byte| *byte == b'\n').filter_map(|line| serde_json::from_slice(line).ok()).take(max).collect())
    }

    pub async fn write(&self, entry: AuditEntry) {
        if self.sender.send(entry).await.is_err() {
            tracing::error!("audit entry not written, its thread has ended");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::{Duration, Instant};

    #[test]
    fn full_log_file_is_rotated() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit.ndjson");
        let log = AuditLog::open(&path, 1_000).unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        for number in 0..100 {
            let entry = AuditEntry::new(Some(&Caller::cluster()), "POST", &format!("/v1/jobs/{number}:cancel"), 202);
            runtime.block_on(log.write(entry));
        }
        let read = || -> Vec<serde_json::Value> {
            let files: Vec<_> = std::fs::read_dir(dir.path()).unwrap().flatten().collect();
            let texts = files.iter().map(|file| std::fs::read_to_string(file.path()).unwrap_or_default());
            texts
                .flat_map(|text| text.lines().filter_map(|l| serde_json::from_str(l).ok()).collect::<Vec<_>>())
                .collect()
        };
        let deadline = Instant::now() + Duration::from_secs(20);
        let last = loop {
            let entries = read();
            if let Some(last) = entries.into_iter().find(|entry| entry["path"] == "/v1/jobs/99:cancel") {
                break last;
            }
            assert!(Instant::now() < deadline, "the last entry is written");
            std::thread::yield_now();
        };
        assert_eq!(
            (&last["caller"], &last["role"], &last["status"]),
            (&"cluster".into(), &"operate".into(), &202.into())
        );
        assert!(dir.path().join("audit.ndjson.1").exists(), "full files are rotated");
        // Every entry is written by now.
        let files = std::fs::read_dir(dir.path()).unwrap().count();
        assert!(files <= FILES_KEPT + 1, "{files} files");
    }

    #[test]
    fn opening_audit_log_fails_if_its_directory_is_missing() {
        assert!(AuditLog::open(Path::new("/nowhere/audit.ndjson"), 1).is_err());
    }
}
