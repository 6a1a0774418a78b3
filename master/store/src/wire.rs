//! The encoding in which masters send and store log entries: a version, the feature level that the entry needs, its
//! time, and then each command with its length, so that fields can be appended to a command.

use super::StoreError;
use super::command::{Command, LogEntry};
use super::record::{OutputRecord, ResultHead};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Version of the entry encoding.
const ENTRY_VERSION: u8 = 1;

/// The highest feature level that this version can apply. Entries that need more are refused, so that no master
/// continues with a diverged state. A new kind of command adds a level, which only entries with that command need.
pub const FEATURE_LEVEL: u32 = 5;
/// The first feature level at which the dispatcher, instead of the store, merges large partials of grouped reductions.
pub(super) const RUNS_LEVEL: u32 = 3;
/// The first feature level that stores long grouped results in chunks.
pub(super) const CHUNKS_LEVEL: u32 = 4;
/// The first feature level that plans jobs when they start.
pub(super) const PLANNING_LEVEL: u32 = 5;

/// Returns the lowest feature level that can apply a command.
pub fn level_of(command: &Command) -> u32 {
    match command {
        Command::AddFunction(_) | Command::RemoveFunction { .. } | Command::RunAgain { .. } => 2,
        Command::Complete(done) if matches!(done.output, OutputRecord::Run(_)) => RUNS_LEVEL,
        Command::AddChunk(_) => RUNS_LEVEL,
        Command::Conclude(end) if end.committed_rows.is_some() => PLANNING_LEVEL,
        Command::Conclude(end) if matches!(end.result, Some(ResultHead::Chunks(_))) => CHUNKS_LEVEL,
        Command::RecordMounts(_) | Command::SetOutput { .. } => 5,
        Command::Plan(_) => PLANNING_LEVEL,
        _ => 1,
    }
}

#[derive(Serialize, Deserialize)]
struct EncodedEntry {
    level: u32,
    now_ms: u64,
    commands: Vec<Bytes>,
}

impl LogEntry {
    pub fn to_bytes(&self) -> Vec<u8> {
        // Serialising into memory can't fail: every type here has a known length.
        let bytes = |command| postcard::to_extend(command, Vec::<u8>::new()).unwrap_or_default().into();
        let commands = self.commands.iter().map(bytes).collect();
        let level = self.commands.iter().map(level_of).max().unwrap_or(1);
        let encoded = EncodedEntry { level, now_ms: self.now_ms, commands };
        postcard::to_extend(&encoded, vec![ENTRY_VERSION]).unwrap_or_default()
    }

    /// Decodes an entry. Fails with [`StoreError::Entry`] if it is damaged, or an incompatible version wrote it.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, StoreError> {
        let refuse = |error: postcard::Error| StoreError::Entry(format!("it can't be decoded: {error}"));
        let rest = match bytes.split_first() {
            Some((&ENTRY_VERSION, rest)) => rest,
            Some((version, _)) => return Err(StoreError::Entry(format!("it has version {version}"))),
            None => return Err(StoreError::Entry("it is empty".into())),
        };
        // Check the entry's feature level before decoding its commands, since commands of a higher level may not
        // decode.
        let (level, _): (u32, _) = postcard::take_from_bytes(rest).map_err(refuse)?;
        if level > FEATURE_LEVEL {
            return Err(StoreError::Entry(format!(
                "it needs feature level {level}, and this quipu has {FEATURE_LEVEL}"
            )));
        }
        let EncodedEntry { now_ms, commands, .. } = postcard::from_bytes(rest).map_err(refuse)?;
        let commands = commands.iter().map(|command| postcard::from_bytes(command));
        Ok(Self { now_ms, commands: commands.collect::<Result<_, _>>().map_err(refuse)? })
    }
}
