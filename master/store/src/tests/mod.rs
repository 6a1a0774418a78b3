//! Tests of the store: commands, stored format, backups and crash recovery.

mod appended;
mod backup;
mod commands;
pub(crate) mod crash;
mod golden;
mod migrate;
mod recovery;

use super::testing::{
    complete, conclude, cut_journal, decide, job_facts, job_record, journal, lead, new_job, open, start, submit,
    tmpfs_dir, waiting_job, written_len,
};

use super::command::{Command, CommandOutcome, Completion, Conclusion, NewJob};
use super::record::{JobRecord, OutputRecord, ResultHead};
use super::{Opened, Store};
use bytes::Bytes;
use quipu_api::service::JobState;
use quipu_spec::access::Namespace;
use quipu_spec::ids::{Epoch, JobId, ShardId};
use quipu_spec::job::{Dependency, DependencyEnd, ResultFormat};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
