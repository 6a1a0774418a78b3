//! Reads of the store's committed state. They never wait for a writer.

use super::progress::Progress;
use super::record::{
    FunctionRecord, JobRecord, JoinTokenRecord, JoinedRecord, META_KEY, MOUNTS_KEY, Meta, MountRecord, NoticeRecord,
    OutputRecord, PAUSED_QUEUE_KEY, ResultHead, ScheduleRecord, SessionId, ShardRecord, SpoolRecord, Table,
    TokenRecord, decode, job_key, last_number, pair_key,
};
use super::shard_key::ShardKey;
use super::{Opened, Store, StoreError};
use crate::kv::Kv;
use bytes::Bytes;
use quipu_spec::access::Namespace;
use quipu_spec::ids::{JobId, NodeId, ScheduleId, TokenId};
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet};

/// A key that sorts after every numeric key.
pub(crate) const ABOVE_ALL: [u8; 9] = [0xff; 9];

pub trait Reads {
    fn kv(&self) -> &dyn Kv;

    /// Returns the store's metadata record, or `None` before the first command.
    fn meta(&self) -> Result<Option<Meta>, StoreError> {
        read(self.kv(), Table::Meta, META_KEY)
    }

    fn job(&self, job: JobId) -> Result<Option<JobRecord>, StoreError> {
        read(self.kv(), Table::Jobs, &job_key(job))
    }

    fn spec(&self, job: JobId) -> Result<Option<Bytes>, StoreError> {
        self.kv().get(Table::Specs, &job_key(job))
    }

    /// Returns the spec that a job runs with, if it differs from the submitted spec.
    fn planned_spec(&self, job: JobId) -> Result<Option<Bytes>, StoreError> {
        self.kv().get(Table::Specs, &crate::record::planned_spec_key(job))
    }

    fn progress(&self, job: JobId) -> Result<Progress, StoreError> {
        Ok(read(self.kv(), Table::Progress, &job_key(job))?.unwrap_or_default())
    }

    fn result(&self, job: JobId) -> Result<Option<ResultHead>, StoreError> {
        read(self.kv(), Table::Results, &job_key(job))
    }

    /// Returns the jobs whose result records are longer than `bytes_min`, with those lengths.
    fn result_lengths(&self, bytes_min: usize) -> Result<Vec<(JobId, u64)>, StoreError> {
        let mut lengths = Vec::new();
        self.kv().scan(Table::Results, &[], &ABOVE_ALL, &mut |key, value| {
            lengths.extend((value.len() > bytes_min).then(|| (JobId(last_number(key)), value.len() as u64)));
            Ok(true)
        })?;
        Ok(lengths)
    }

    /// Returns the jobs with partials that the store does not merge, with the bytes of those partials.
    fn run_lengths(&self) -> Result<Vec<(JobId, u64)>, StoreError> {
        let mut lengths = Vec::new();
        self.kv().scan(Table::Progress, &[], &ABOVE_ALL, &mut |key, value| {
            lengths.extend(decode::<Progress>(Table::Progress, value)?.runs.map(|_| (JobId(last_number(key)), 0)));
            Ok(true)
        })?;
        for (job, bytes) in &mut lengths {
            let (from, to) = ShardKey::bounds(*job);
            self.kv().scan(Table::Shards, &from, &to, &mut |_, value| {
                *bytes += value.len() as u64;
                Ok(true)
            })?;
        }
        Ok(lengths)
    }

    fn output(&self, job: JobId, first_row: u64) -> Result<Option<OutputRecord>, StoreError> {
        let record: Option<ShardRecord> = read(self.kv(), Table::Shards, &ShardKey::Shard { first_row }.encode(job))?;
        Ok(record.map(|record| record.output))
    }

    /// Calls `each` with a job's recorded shards and their first rows, in row order, until it returns false. The chunks
    /// of its checkpoints follow; [`ShardKey::at`] tells them apart.
    fn shards(&self, job: JobId, each: &mut dyn FnMut(u64, ShardRecord) -> bool) -> Result<(), StoreError> {
        let (from, to) = ShardKey::bounds(job);
        self.kv().scan(Table::Shards, &from, &to, &mut |key, value| {
            Ok(each(last_number(key), decode(Table::Shards, value)?))
        })
    }

    /// Returns the offsets of a job's outputs in this master's result file, by first row.
    fn spool_offsets(&self, job: JobId) -> Result<BTreeMap<u64, SpoolRecord>, StoreError> {
        let (mut spool_offsets, from, to) = (BTreeMap::new(), pair_key(job, 0), job_key(JobId(job.0 + 1)));
        self.kv().scan(Table::SpoolOffsets, &from, &to, &mut |key, value| {
            spool_offsets.insert(last_number(key), decode(Table::SpoolOffsets, value)?);
            Ok(true)
        })?;
        Ok(spool_offsets)
    }

    /// Calls `each` with every job, oldest first, until it returns false.
    fn jobs(&self, each: &mut dyn FnMut(JobId, JobRecord) -> bool) -> Result<(), StoreError> {
        self.kv().scan(Table::Jobs, &[], &ABOVE_ALL, &mut |key, value| {
            Ok(each(JobId(last_number(key)), decode(Table::Jobs, value)?))
        })
    }

    fn schedule(&self, schedule: ScheduleId) -> Result<Option<ScheduleRecord>, StoreError> {
        read(self.kv(), Table::Schedules, &schedule.0.to_be_bytes())
    }

    fn schedules(&self) -> Result<Vec<(ScheduleId, ScheduleRecord)>, StoreError> {
        let mut schedules = Vec::new();
        self.kv().scan(Table::Schedules, &[], &ABOVE_ALL, &mut |key, value| {
            schedules.push((ScheduleId(last_number(key)), decode(Table::Schedules, value)?));
            Ok(true)
        })?;
        Ok(schedules)
    }

    /// Returns the paused namespaces, and whether the whole queue is paused.
    fn pauses(&self) -> Result<(BTreeSet<Namespace>, bool), StoreError> {
        let (mut namespaces, mut is_all) = (BTreeSet::new(), false);
        self.kv().scan(Table::Pauses, &[], &ABOVE_ALL, &mut |key, _| {
            is_all |= key == PAUSED_QUEUE_KEY;
            namespaces.extend(std::str::from_utf8(key).ok().and_then(|name| name.parse::<Namespace>().ok()));
            Ok(true)
        })?;
        Ok((namespaces, is_all))
    }

    /// Returns the mounts on which workers have written datasets, oldest first.
    fn mounts(&self) -> Result<Vec<MountRecord>, StoreError> {
        Ok(read(self.kv(), Table::Pauses, MOUNTS_KEY)?.unwrap_or_default())
    }

    /// Returns the URL of a job's pending webhook.
    fn notice(&self, job: JobId) -> Result<Option<String>, StoreError> {
        let record: Option<NoticeRecord> = read(self.kv(), Table::Notices, &job_key(job))?;
        Ok(record.map(|record| record.url))
    }

    /// Calls `each` with every job after `after` that has a pending webhook.
    fn notices(&self, after: JobId, each: &mut dyn FnMut(JobId)) -> Result<(), StoreError> {
        self.kv().scan(Table::Notices, &job_key(JobId(after.0 + 1)), &ABOVE_ALL, &mut |key, _| {
            each(JobId(last_number(key)));
            Ok(true)
        })
    }

    fn tokens(&self) -> Result<Vec<(TokenId, TokenRecord)>, StoreError> {
        let mut tokens = Vec::new();
        self.kv().scan(Table::Tokens, &[], &ABOVE_ALL, &mut |key, value| {
            tokens.push((TokenId(last_number(key)), decode(Table::Tokens, value)?));
            Ok(true)
        })?;
        Ok(tokens)
    }

    fn functions(&self) -> Result<Vec<FunctionRecord>, StoreError> {
        functions(self.kv())
    }

    fn join_token(&self, token: TokenId) -> Result<Option<JoinTokenRecord>, StoreError> {
        read(self.kv(), Table::JoinTokens, &token.0.to_be_bytes())
    }

    fn join_tokens(&self) -> Result<Vec<(TokenId, JoinTokenRecord)>, StoreError> {
        let mut tokens = Vec::new();
        self.kv().scan(Table::JoinTokens, &[], &ABOVE_ALL, &mut |key, value| {
            tokens.push((TokenId(last_number(key)), decode(Table::JoinTokens, value)?));
            Ok(true)
        })?;
        Ok(tokens)
    }

    /// Returns whether a browser session was logged out.
    fn has_logged_out(&self, session: SessionId) -> Result<bool, StoreError> {
        Ok(self.kv().get(Table::Logouts, &session.key())?.is_some())
    }

    /// Returns the record of a worker that joined with a token, if it is still a member.
    fn joined_worker(&self, node_id: &NodeId) -> Result<Option<JoinedRecord>, StoreError> {
        read(self.kv(), Table::JoinedWorkers, node_id.as_str().as_bytes())
    }
}

/// Returns the functions of every namespace.
pub fn functions(kv: &dyn Kv) -> Result<Vec<FunctionRecord>, StoreError> {
    let mut functions = Vec::new();
    kv.scan(Table::Functions, &[], &[0xff], &mut |_, value| {
        functions.push(decode(Table::Functions, value)?);
        Ok(true)
    })?;
    Ok(functions)
}

fn read<T: DeserializeOwned>(kv: &dyn Kv, table: Table, key: &[u8]) -> Result<Option<T>, StoreError> {
    kv.get(table, key)?.map(|bytes| decode(table, &bytes)).transpose()
}

impl Reads for Store {
    fn kv(&self) -> &dyn Kv {
        &*self.kv
    }
}

impl Reads for Opened {
    fn kv(&self) -> &dyn Kv {
        &*self.kv
    }
}
