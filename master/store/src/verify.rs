//! Verifies a store: reads every record, and checks that related records agree.

use super::blobs::{self, OutputBlob};
use super::files::HighWater;
use super::keys::{KeyOwner, ScopedKey};
use super::progress::Progress;
use super::reads::Reads;
use super::record::{
    FunctionRecord, JobRecord, JoinTokenRecord, JoinedRecord, KeyRecord, ResultHead, ScheduleRecord, ShardRecord,
    Table, TokenRecord, decode, last_number,
};
use super::shard_key::ShardKey;
use super::{Layout, Opened, StoreError};
use quipu_api::service::JobState;
use quipu_net::spec_json::SpecJson;
use quipu_spec::ids::{JobId, ScheduleId};
use quipu_spec::job::{JobSpec, ScheduleSpec};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::BufReader;
use std::path::Path;

/// Maximum number of problems listed. Further ones are only counted.
const PROBLEMS_MAX: usize = 100;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct StoreReport {
    pub store: String,
    /// Version of the record format.
    pub format: u8,
    pub last_applied: u64,
    /// Number of the last acknowledged command, according to the high-water mark.
    pub acknowledged: u64,
    /// Acknowledged commands that are missing.
    pub lost: u64,
    /// Number of the last leader's first command.
    pub epoch: u64,
    /// Jobs by durable state.
    pub jobs: BTreeMap<&'static str, u64>,
    pub schedules: u64,
    pub tokens: u64,
    pub shards: u64,
    pub keys: u64,
    /// Bytes of the tables on the disk, journals included.
    pub table_bytes: u64,
    pub result_bytes: u64,
    pub uploads: u64,
    /// The first problems.
    pub problems: Vec<String>,
    pub problem_count: u64,
}

impl StoreReport {
    fn problem(&mut self, what: String) {
        self.problem_count += 1;
        if self.problems.len() < PROBLEMS_MAX {
            self.problems.push(what);
        }
    }
}

/// Counts the records of a data directory that no master is using.
pub fn stats(data_dir: &Path) -> Result<StoreReport, StoreError> {
    let opened = Opened::existing(data_dir)?;
    let acknowledged = opened.acknowledged;
    count(&opened, acknowledged, data_dir, &mut |_, _| {})
}

/// Reads everything in a data directory that no master is using, including results and uploads, and reports problems.
/// With `accept_loss`, a store that has lost acknowledged commands is accepted as it is. The store then gets a new id,
/// because it may reuse the epochs of the lost commands.
pub fn verify(data_dir: &Path, accept_loss: bool) -> Result<StoreReport, StoreError> {
    let mut opened = Opened::existing(data_dir)?;
    let (acknowledged, promises) = (opened.acknowledged, opened.check_promises(data_dir));
    if accept_loss {
        // The loss of Raft votes or appends cannot be accepted, because the other masters rely on them.
        promises.clone()?;
    }
    let mut jobs = BTreeMap::new();
    let mut report = count(&opened, acknowledged, data_dir, &mut |job, record| drop(jobs.insert(job, record)))?;
    if let Err(error) = promises {
        report.problem(error.to_string());
    }
    if report.lost > 0 && accept_loss {
        accept(&mut opened, data_dir)?;
        report.store = opened.meta.id.to_string();
        report.acknowledged = report.last_applied;
    } else if report.lost > 0 {
        report.problem(format!(
            "the last command is {}, and {acknowledged} were acknowledged: {} are lost; restore a backup, or accept the \
             loss (--accept-loss)",
            report.last_applied, report.lost
        ));
    }
    let uploads = check_uploads(data_dir, &mut report);
    for (job, record) in &jobs {
        if job.0 > opened.meta.last_job {
            report.problem(format!("job {job} is above the last number, {}", opened.meta.last_job));
        }
        if let Some(digest) =
            record.fixed.upload.iter().flat_map(|all| all.split(' ')).find(|digest| !uploads.contains(*digest))
            && !record.state.is_final()
        {
            report.problem(format!("job {job}: the upload {digest} that it reads is missing or damaged"));
        }
        if let Err(error) = check_job(&opened, data_dir, *job, record, &mut report) {
            report.problem(format!("job {job}: {error}"));
        }
    }
    check_tables(&opened, &jobs, &mut report)?;
    Ok(report)
}

/// Accepts the loss of acknowledged commands: gives the store a new id, and resets its high-water mark to the last
/// existing command. The id changes first, so that the loss is still detected after a crash between the two steps.
fn accept(opened: &mut Opened, data_dir: &Path) -> Result<(), StoreError> {
    let writes = opened.after_rollback(crate::sequencer::unix_ms())?;
    opened.kv().commit(writes)?;
    let path = Layout::new(data_dir).mark();
    HighWater::reset(&path)?;
    let (mut mark, _) = HighWater::open(path)?;
    mark.set(opened.meta.last_applied)?;
    opened.mark = Some(mark);
    Ok(())
}

/// Counts the records, and calls `each` with every readable job.
fn count(
    opened: &Opened,
    acknowledged: u64,
    data_dir: &Path,
    each: &mut dyn FnMut(JobId, JobRecord),
) -> Result<StoreReport, StoreError> {
    let mut report = StoreReport {
        store: opened.meta.id.to_string(),
        format: super::record::FORMAT_VERSION,
        last_applied: opened.meta.last_applied,
        acknowledged,
        lost: acknowledged.saturating_sub(opened.meta.last_applied),
        epoch: opened.meta.epoch,
        table_bytes: opened.disk.as_ref().map_or(Ok(0), |disk| disk.disk_bytes())?,
        ..StoreReport::default()
    };
    opened.kv().scan(Table::Jobs, &[], &[0xff; 9], &mut |key, value| {
        let job = JobId(last_number(key));
        match decode::<JobRecord>(Table::Jobs, value) {
            Ok(record) => {
                *report.jobs.entry(record.state.name()).or_default() += 1;
                each(job, record);
            }
            Err(error) => report.problem(format!("job {job}: {error}")),
        }
        Ok(true)
    })?;
    for (table, counted) in [
        (Table::Shards, &mut report.shards),
        (Table::Keys, &mut report.keys),
        (Table::Schedules, &mut report.schedules),
        (Table::Tokens, &mut report.tokens),
    ] {
        opened.kv().scan(table, &[], &[0xff; 300], &mut |_, _| {
            *counted += 1;
            Ok(true)
        })?;
    }
    let layout = Layout::new(data_dir);
    let files = |dir: &Path| std::fs::read_dir(dir).into_iter().flatten().flatten();
    let with_results: BTreeSet<JobId> = blobs::jobs(&layout.results()).collect();
    report.result_bytes = with_results.into_iter().map(|job| blobs::stored_bytes(&layout.results(), job)).sum();
    report.uploads = files(&layout.uploads()).filter(|file| upload_digest(&file.path()).is_some()).count() as u64;
    Ok(report)
}

/// Returns the digest that names an upload's file, or `None` for other files.
fn upload_digest(path: &Path) -> Option<String> {
    let name = path.file_name()?.to_str()?;
    (name.len() == 64 && name.bytes().all(|byte| byte.is_ascii_hexdigit())).then(|| name.to_owned())
}

/// Reads all uploads, and returns the digests of those whose content matches their names.
fn check_uploads(data_dir: &Path, report: &mut StoreReport) -> BTreeSet<String> {
    let mut good = BTreeSet::new();
    for file in std::fs::read_dir(Layout::new(data_dir).uploads()).into_iter().flatten().flatten() {
        let Some(digest) = upload_digest(&file.path()) else { continue };
        let mut hasher = blake3::Hasher::new();
        match File::open(file.path()).and_then(|file| std::io::copy(&mut BufReader::new(file), &mut hasher)) {
            Ok(_) if hasher.finalize().to_hex().as_str() == digest => drop(good.insert(digest)),
            Ok(_) => report.problem(format!("the upload {digest} is damaged")),
            Err(error) => report.problem(format!("the upload {digest}: {error}")),
        }
    }
    good
}

fn check_job(
    opened: &Opened,
    data_dir: &Path,
    job: JobId,
    record: &JobRecord,
    report: &mut StoreReport,
) -> Result<(), StoreError> {
    match opened.spec(job)? {
        Some(json) => {
            if let Err(error) = JobSpec::from_json(&json) {
                report.problem(format!("job {job}: its spec can't be decoded: {error}"));
            }
        }
        None => report.problem(format!("job {job} has no spec")),
    }
    let progress = opened.progress(job)?;
    if record.state.is_final() && progress != Progress::default() {
        report.problem(format!("job {job} has ended, and has progress"));
    }
    let mut shards: Vec<(u64, ShardRecord)> = Vec::new();
    opened.shards(job, &mut |first_row, shard| {
        shards.push((first_row, shard));
        true
    })?;
    let chunks = shards
        .split_off(shards.partition_point(|(position, _)| matches!(ShardKey::at(*position), ShardKey::Shard { .. })));
    let wanted =
        progress.runs.iter().flat_map(|runs| ShardKey::chunks(runs.present.chunks.start..runs.coming.chunks.end));
    if !chunks.iter().map(|(position, _)| ShardKey::at(*position)).eq(wanted) {
        report.problem(format!("job {job}: the chunks of its groups are not the expected ones"));
    }
    let results = Layout::new(data_dir).results();
    let mut end_row = 0;
    for (first_row, shard) in &shards {
        if *first_row < end_row {
            report.problem(format!("job {job}: row {first_row} is recorded twice"));
        }
        end_row = first_row + shard.rows;
        let Some(blob) = OutputBlob::from_record(job, *first_row, &shard.output) else { continue };
        match blobs::locate(opened, &results, &blob).map(|range| range.digest()) {
            Some(Ok(digest)) if digest == blob.digest => {}
            Some(Ok(_)) => report.problem(format!("job {job}: the results from row {first_row} on are damaged")),
            Some(Err(error)) => report.problem(format!("job {job}: results from row {first_row} on: {error}")),
            None => report
                .problem(format!("job {job}: results from row {first_row} on: their file is missing or truncated")),
        }
    }
    if !record.state.is_final() {
        let unmerged = shards.iter().filter(|(_, shard)| shard.output.partial().is_some()).count();
        if unmerged != progress.unmerged as usize {
            report.problem(format!("job {job}: {unmerged} partials are there, and {} should be", progress.unmerged));
        }
        if shards.iter().any(|(first_row, shard)| !progress.overlaps(*first_row, first_row + shard.rows)) {
            report.problem(format!("job {job}: a recorded shard is not counted as done"));
        }
    }
    if record.state.is_final() {
        match opened.result(job)? {
            None if record.state != JobState::Succeeded => {}
            None => report.problem(format!("job {job} has succeeded, and has no result")),
            Some(ResultHead::Document(_)) => {}
            Some(ResultHead::Chunks(chunks)) => {
                if !chunks.iter().map(|chunk| &chunk.output).eq(shards.iter().map(|(_, shard)| &shard.output)) {
                    report.problem(format!("job {job}: the chunks of its result are not the expected ones"));
                }
            }
            Some(ResultHead::Rows { rows, .. }) => {
                let there: u64 = shards.iter().map(|(_, shard)| shard.rows).sum();
                if (there, end_row) != (rows, rows) {
                    report.problem(format!("job {job}: its result has {there} rows, and should have {rows}"));
                }
            }
        }
    }
    Ok(())
}

/// Reports shard records, results and dependencies whose job does not exist.
fn check_tables(
    opened: &Opened,
    jobs: &BTreeMap<JobId, JobRecord>,
    report: &mut StoreReport,
) -> Result<(), StoreError> {
    for table in [Table::Specs, Table::Progress, Table::Shards, Table::Results, Table::Notices, Table::SpoolOffsets] {
        let mut orphans = 0_u64;
        opened.kv().scan(table, &[], &[0xff; 17], &mut |key, _| {
            let job = JobId(last_number(&key[..key.len().min(8)]));
            orphans += u64::from(!jobs.contains_key(&job));
            Ok(true)
        })?;
        if orphans > 0 {
            report.problem(format!("table {} has {orphans} records without a job", table.name()));
        }
    }
    let mut schedules = BTreeMap::new();
    opened.kv().scan(Table::Schedules, &[], &[0xff; 9], &mut |key, value| {
        let schedule = ScheduleId(last_number(key));
        match decode::<ScheduleRecord>(Table::Schedules, value) {
            Ok(record) => {
                if let Err(error) = ScheduleSpec::from_json(&record.spec) {
                    report.problem(format!("schedule {schedule}: its spec can't be decoded: {error}"));
                }
                schedules.insert(schedule, record);
            }
            Err(error) => report.problem(format!("schedule {schedule}: {error}")),
        }
        Ok(true)
    })?;
    opened.kv().scan(Table::Tokens, &[], &[0xff; 9], &mut |key, value| {
        if let Err(error) = decode::<TokenRecord>(Table::Tokens, value) {
            report.problem(format!("token {}: {error}", last_number(key)));
        }
        Ok(true)
    })?;
    opened.kv().scan(Table::JoinTokens, &[], &[0xff; 9], &mut |key, value| {
        if let Err(error) = decode::<JoinTokenRecord>(Table::JoinTokens, value) {
            report.problem(format!("join token {}: {error}", last_number(key)));
        }
        Ok(true)
    })?;
    opened.kv().scan(Table::JoinedWorkers, &[], &[0xff; 9], &mut |key, value| {
        if let Err(error) = decode::<JoinedRecord>(Table::JoinedWorkers, value) {
            report.problem(format!("joined worker {}: {error}", String::from_utf8_lossy(key)));
        }
        Ok(true)
    })?;
    opened.kv().scan(Table::Functions, &[], &[0xff], &mut |key, value| {
        if let Err(error) = decode::<FunctionRecord>(Table::Functions, value) {
            report.problem(format!("function {}: {error}", String::from_utf8_lossy(key)));
        }
        Ok(true)
    })?;
    opened.kv().scan(Table::Keys, &[], &[0xff; 300], &mut |key, value| {
        let key = String::from_utf8_lossy(key).into_owned();
        match decode::<KeyRecord>(Table::Keys, value) {
            Ok(known) => {
                let job = jobs.get(&JobId(known.id)).and_then(|record| record.fixed.idempotency_key.as_ref());
                let schedule = schedules.get(&ScheduleId(known.id)).and_then(|record| record.idempotency_key.as_ref());
                let owners = match ScopedKey::parse(&key).map(|scoped| scoped.owner) {
                    Some(KeyOwner::Job) => [job, None],
                    Some(KeyOwner::Schedule) => [schedule, None],
                    None => [job, schedule],
                };
                if !owners.contains(&Some(&key)) {
                    report.problem(format!("idempotency key {key:?} belongs to nothing"));
                }
            }
            Err(error) => report.problem(format!("idempotency key {key:?}: {error}")),
        }
        Ok(true)
    })
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Compacted {
    pub bytes_before: u64,
    pub bytes_after: u64,
}

/// Compacts the tables of a data directory that no master is using, and drops overwritten values.
pub fn compact(data_dir: &Path) -> Result<Compacted, StoreError> {
    let opened = Opened::existing(data_dir)?;
    let Some(disk) = &opened.disk else { return Ok(Compacted { bytes_before: 0, bytes_after: 0 }) };
    let bytes_before = disk.disk_bytes()?;
    disk.compact()?;
    Ok(Compacted { bytes_before, bytes_after: disk.disk_bytes()? })
}
