//! Writes the rows of a shard to an object store as files of a dataset. The master receives only the list of files.
//!
//! Such a job has fixed-size shards whose rows are bit-identical on any worker, so every attempt writes the same files.
//! File names include part of the content digest, so an attempt with a different result overwrites nothing.

use crate::task::{AttemptFailure, JobSink, ShardTask};
use quipu_calc::memory::RunMemory;
use quipu_calc::program::{ProgramOutput, RunError};
use quipu_calc::table::columnar::Codec;
use quipu_dataset::split::{self, Splitter, file_name, types_of};
use quipu_node::objects::{ObjectError, ObjectStores};
use quipu_spec::dataset::{DatasetFile, ShardFiles};
use quipu_spec::error::Code;
use quipu_spec::job::RowFormat;
use std::io::{self, Read};
use std::sync::Arc;

/// Copies of a shard's rows in memory at once: the buffered rows, the encoded file, and the request body.
const ROW_COPIES: u64 = 3;
/// Hexadecimal digits of a file's digest in its name.
const DIGEST_DIGITS: usize = 12;

/// Writes the rows in `output` as files, and returns an output that lists them.
pub(crate) fn write(
    task: &ShardTask,
    JobSink { dataset: sink, only_compares }: &JobSink,
    output: ProgramOutput,
    stores: &Arc<ObjectStores>,
    memory: &RunMemory,
) -> Result<ProgramOutput, AttemptFailure> {
    let (spec, header) = (&task.job.spec, task.job.program().map_err(RunError::from)?.header());
    if spec.fails_with(output.failed) {
        return Ok(output);
    }
    let final_failure = |code, reason| AttemptFailure { reason, code: Some(code) };
    let allowed = stores.outputs.check(&sink.folder, "cluster.output_urls of a worker");
    allowed.map_err(|error| final_failure(Code::UrlNotAllowed, error.to_string()))?;
    let bad_rows = |error: io::Error| final_failure(Code::BadField, error.to_string());
    let is_decoded = spec.format == RowFormat::Parquet && !sink.partition_by.is_empty();
    let bytes = if is_decoded { split::decoded_bytes(&output.bytes).map_err(bad_rows)? } else { 0 };
    let _charge = memory.charge(bytes + ROW_COPIES * output.bytes.len() as u64).map_err(|over| AttemptFailure {
        reason: format!("the files of a shard need more memory than a worker has: {over}; write CSV with fewer --file-rows, or leave out --direct"),
        code: over.is_final().then_some(Code::WorkerMemory),
    })?;
    let splitter = Splitter {
        format: spec.format,
        delimiter: spec.output_delimiter(),
        partition_by: sink.partition_by.clone(),
        file_rows: u64::MAX,
        codec: sink.compression.as_deref().and_then(Codec::named).unwrap_or(Codec::Snappy),
    };
    let (mut written, mut failure) = (ShardFiles::default(), None);
    let split = splitter.split(header.chain(&output.bytes[..]), &mut |folders, bytes, rows| {
        if rows == 0 {
            return Ok(());
        }
        if spec.format == RowFormat::Parquet && written.files.is_empty() {
            written.types = types_of(bytes)?;
        }
        let blake3 = blake3::hash(bytes).to_string();
        let place = format!("{:016x}-{:04}-{}", task.first_row, written.files.len(), &blake3[..DIGEST_DIGITS]);
        let path = format!("{folders}{}", file_name(&sink.run, &place, spec.format));
        if !only_compares {
            failure = put(task, stores, &format!("{}{path}", sink.folder), bytes).err();
        }
        written.files.push(DatasetFile { path, rows, bytes: bytes.len() as u64, blake3 });
        if failure.is_some() { Err(io::ErrorKind::Other.into()) } else { Ok(()) }
    });
    split.map_err(|error| failure.unwrap_or_else(|| bad_rows(error)))?;
    let mut line = serde_json::to_vec(&written).map_err(|error| bad_rows(error.into()))?;
    line.push(b'\n');
    Ok(ProgramOutput { bytes: line.into(), charge: None, ..output })
}

fn put(task: &ShardTask, stores: &Arc<ObjectStores>, url: &str, bytes: &[u8]) -> Result<(), AttemptFailure> {
    if task.control.is_cancelled() {
        return Err(RunError::Cancelled.into());
    }
    let put = stores.stage(url, bytes).and_then(|staged| Ok(staged.finish()?));
    put.map_err(|error| {
        // An unreachable store may recover by the next attempt. Jobs that cannot succeed must not count against
        // workers.
        let code = match error.get_ref().and_then(|cause| cause.downcast_ref()) {
            Some(ObjectError::Unavailable(_)) => None,
            Some(ObjectError::BadUrl(_)) => Some(Code::BadField),
            _ => Some(Code::UrlNotAllowed),
        };
        AttemptFailure { reason: format!("a worker writes {url:.300}: {error}"), code }
    })
}
