//! Limits a job's results to their first rows, optionally after sorting them by some columns.

use super::batches::{BatchSink, from_arrow, sortable_sink, written_columns};
use super::sorted::RowCodec;
use super::sorted_output::BatchSorter;
use super::{Encoder, csv_delimiter};
use crate::sort::{SortSpace, TemporarySpace};
use arrow_array::RecordBatch;
use arrow_schema::SchemaRef;
use quipu_calc::program::JobProgram;
use quipu_calc::render::delimited::{RecordBuffer, first_records};
use quipu_spec::BLOCK_ROWS;
use quipu_spec::evaluation::{FormulaLimits, TierChoice};
use quipu_spec::job::{JobSpec, RowFormat, SortKey};
use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{self, AtomicBool};

/// Selects the first `limit` rows of a job after sorting by `sort`. If `sort` is empty, the rows keep their order.
#[derive(Clone, Debug)]
pub struct SortLimit {
    /// How many rows are kept; `u64::MAX` for all.
    pub limit: u64,
    /// The output columns to sort by. Nulls come last, and ties keep their order.
    pub sort: Vec<SortKey>,
}

/// A flag that is set when no later row can be within the row limit, so that the job can stop.
#[derive(Clone, Debug, Default)]
pub struct LimitReached(Arc<AtomicBool>);

impl LimitReached {
    /// Whether the row limit has been reached.
    pub fn is_set(&self) -> bool {
        self.0.load(atomic::Ordering::Relaxed)
    }

    fn set(&self) {
        self.0.store(true, atomic::Ordering::Relaxed);
    }
}

impl SortLimit {
    /// Returns the number of rows that are kept, or `None` for all.
    pub fn row_limit(&self) -> Option<u64> {
        (self.limit != u64::MAX).then_some(self.limit)
    }

    /// Returns an encoder that sorts the rows and writes the first `limit` of them in the original format of `spec`.
    /// May change `spec`, so that the job produces the format that the encoder reads.
    pub fn encoder(&self, spec: &mut JobSpec, full: &LimitReached) -> Box<dyn Encoder> {
        self.encoder_within(spec, full, Box::new(TemporarySpace))
    }

    /// Like [`Self::encoder`], with the memory, the threads and the spill file of `space`.
    pub fn encoder_within(
        &self,
        spec: &mut JobSpec,
        full: &LimitReached,
        space: Box<dyn SortSpace>,
    ) -> Box<dyn Encoder> {
        let format = spec.format;
        if self.sort.is_empty() && matches!(format, RowFormat::Csv | RowFormat::Ndjson) {
            let delimiter = (format == RowFormat::Csv).then(|| csv_delimiter(spec));
            let records_left = self.rows_max().saturating_add(usize::from(delimiter.is_some()));
            let full = full.clone();
            return Box::new(FirstRecords { records: RecordBuffer::new(delimiter), delimiter, records_left, full });
        }
        *spec = spec.sortable_by(&self.sort);
        // Ignore a compile error here, because the cluster reports it when the job is submitted.
        let program = JobProgram::compile(spec, &FormulaLimits::CEILING, TierChoice::Auto);
        let stringified = program.map(|program| program.stringified_columns()).unwrap_or_default();
        self.arrow_encoder(format, stringified, space, full)
    }

    /// Returns an encoder that reads the results of a [sortable](JobSpec::sortable_by) job, and writes the first
    /// `limit` rows in `format`.
    pub(super) fn arrow_encoder(
        &self,
        format: RowFormat,
        stringified: Vec<String>,
        space: Box<dyn SortSpace>,
        full: &LimitReached,
    ) -> Box<dyn Encoder> {
        let (keys, sink, full) = (self.sort.clone(), sortable_sink(format), full.clone());
        let (space, rows_left) = (Some(space), self.rows_max());
        from_arrow(Box::new(FirstRows { keys, stringified, space, sorter: None, rows_left, format, sink, full }))
    }

    fn rows_max(&self) -> usize {
        usize::try_from(self.limit).unwrap_or(usize::MAX)
    }
}

/// Copies the first records of CSV, with its header, or the first lines of NDJSON.
struct FirstRecords {
    records: RecordBuffer,
    delimiter: Option<u8>,
    records_left: usize,
    full: LimitReached,
}

impl Encoder for FirstRecords {
    fn push(&mut self, bytes: &[u8], out: &mut dyn Write) -> io::Result<()> {
        let records = self.records.push(bytes);
        let (len, count) = first_records(&records, self.delimiter, self.records_left);
        self.records_left -= count;
        if self.records_left == 0 {
            self.full.set();
        }
        out.write_all(&records[..len])
    }

    fn finish(&mut self, _out: &mut dyn Write) -> io::Result<()> {
        Ok(())
    }
}

struct FirstRows {
    keys: Vec<SortKey>,
    /// The text columns whose numbers sort by value; see [`JobProgram::stringified_columns`].
    stringified: Vec<String>,
    /// The memory budget and spill file for sorting. `None` once they have been moved into `sorter`.
    space: Option<Box<dyn SortSpace>>,
    /// The sorter, created when the schema arrives. It stays `None` if there are no sort keys.
    sorter: Option<BatchSorter>,
    rows_left: usize,
    format: RowFormat,
    sink: Box<dyn BatchSink>,
    full: LimitReached,
}

impl BatchSink for FirstRows {
    fn begin(&mut self, types: &SchemaRef, out: &mut dyn Write) -> io::Result<()> {
        let written = written_columns(types, self.format);
        if self.keys.is_empty() {
            return self.sink.begin(&Arc::new(types.project(&written).map_err(io::Error::other)?), out);
        }
        let codec = RowCodec::new(types, &self.keys, &written, &self.stringified)?;
        self.sink.begin(codec.types(), out)?;
        self.sorter = self.space.take().map(|space| BatchSorter::new(codec, self.rows_left, space));
        Ok(())
    }

    fn batch(&mut self, batch: &RecordBatch, out: &mut dyn Write) -> io::Result<()> {
        if let Some(sorter) = &mut self.sorter {
            return sorter.push(batch);
        }
        let batch = batch.project(&written_columns(batch.schema_ref(), self.format)).map_err(io::Error::other)?;
        let rows = batch.num_rows().min(self.rows_left);
        self.rows_left -= rows;
        if self.rows_left == 0 {
            self.full.set();
        }
        let block = BLOCK_ROWS as usize;
        (0..rows)
            .step_by(block)
            .try_for_each(|first| self.sink.batch(&batch.slice(first, block.min(rows - first)), out))
    }

    fn end(&mut self, out: &mut dyn Write) -> io::Result<()> {
        if let Some(sorter) = self.sorter.take() {
            sorter.finish(self.format, out)?;
        }
        self.sink.end(out)
    }

    fn is_full(&self) -> bool {
        self.full.is_set()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::encode::count_arrow_rows;
    use arrow_array::{ArrayRef, Int64Array};
    use arrow_ipc::writer::StreamWriter;
    use quipu_calc::budget::ByteBudget;
    use quipu_calc::memory::RunMemory;
    use quipu_calc::program::{ProgramInput, SharedThreshold};
    use quipu_spec::BLOCK_ROWS;
    use quipu_spec::job::{Axis, AxisValues, JobKind, OnError};

    /// Runs a sweep as one shard. Returns its first 20 sorted rows with its failed rows, and the rows of its output.
    fn top_of_sweep(keys: &str, client_limit: Option<u64>) -> ((Vec<u8>, u64), u64) {
        let axes = vec![Axis { name: "i".into(), values: AxisValues::IntRange { start: 0, stop: 13_000, step: 1 } }];
        let kind = JobKind::Sweep { formula: "i * 7919 % (i % 500)".into(), name: "r".into(), axes };
        let mut spec = JobSpec { client_limit, on_error: OnError::Null, ..JobSpec::new(kind) };
        let window = SortLimit { limit: 20, sort: keys.split(',').map(SortKey::parse).collect() };
        let (mut encoder, mut out) = (window.encoder(&mut spec, &LimitReached::default()), Vec::new());
        let program = JobProgram::compile(&spec, &FormulaLimits::default(), TierChoice::Auto).unwrap();
        let memory = RunMemory::new(ByteBudget::new("memory", 1 << 30));
        let output = program.run(0..13_000, &ProgramInput::Generated, &Arc::default(), &memory).unwrap();
        encoder.push(&[program.header(), &output.bytes].concat(), &mut out).unwrap();
        encoder.finish(&mut out).unwrap();
        ((out, output.failed), count_arrow_rows(&output.bytes))
    }

    #[test]
    fn top_k_threshold_drops_only_rows_beyond_the_limit() {
        for keys in ["r", "r:desc", "i:desc", "i % 2 == 0,r:desc", "str(r):desc,i:desc"] {
            let (result, rows) = top_of_sweep(keys, Some(20));
            assert_eq!(result, top_of_sweep(keys, None).0, "{keys}");
            assert!(rows < 1_000, "{keys}: {rows} rows");
        }
    }

    #[test]
    fn shared_threshold_keeps_the_limit_when_shards_repeat() {
        const SHARDS: u64 = 16;
        let stop = (SHARDS * BLOCK_ROWS).cast_signed();
        let axes = vec![Axis { name: "i".into(), values: AxisValues::IntRange { start: 0, stop, step: 1 } }];
        let kind = JobKind::Sweep { formula: "i * 7919 % 20011".into(), name: "r".into(), axes };
        let run = |shared: Option<&SharedThreshold>| {
            let mut spec = JobSpec { client_limit: Some(100), ..JobSpec::new(kind.clone()) };
            let window = SortLimit { limit: 100, sort: vec![SortKey::parse("r")] };
            let (mut encoder, mut out) = (window.encoder(&mut spec, &LimitReached::default()), Vec::new());
            let program = JobProgram::compile(&spec, &FormulaLimits::default(), TierChoice::Auto).unwrap();
            let memory = RunMemory::new(ByteBudget::new("memory", 1 << 30));
            let attempt = |shard: u64| {
                let (rows, input) = (shard * BLOCK_ROWS..(shard + 1) * BLOCK_ROWS, &ProgramInput::Generated);
                program.run_sharing(rows, (input, &[]), shared, &Arc::default(), &memory).unwrap().bytes
            };
            // The outputs of these attempts are lost.
            [9; 30].into_iter().chain([15, 3]).for_each(|shard| drop(attempt(shard)));
            let rows = Vec::from_iter((0..SHARDS).map(attempt)).concat();
            encoder.push(&[program.header(), &rows].concat(), &mut out).unwrap();
            encoder.finish(&mut out).unwrap();
            (out, count_arrow_rows(&rows))
        };
        let (shared, alone) = (run(Some(&SharedThreshold::default())), run(None));
        assert_eq!(shared.0, alone.0);
        assert!(3 * shared.1 < alone.1, "{} and {} rows", shared.1, alone.1);
    }

    /// Limits two batches of three rows each, of which the second has arrived in part.
    fn limit_partial_stream(limit: u64) -> io::Result<Vec<u8>> {
        let column: ArrayRef = Arc::new(Int64Array::from(vec![1, 2, 3]));
        let batch = RecordBatch::try_from_iter([("x", column)]).unwrap();
        let mut writer = StreamWriter::try_new(Vec::new(), batch.schema_ref()).unwrap();
        writer.write(&batch).unwrap();
        writer.write(&batch).unwrap();
        let stream = writer.get_ref();
        let window = SortLimit { limit, sort: Vec::new() };
        let mut encoder =
            window.arrow_encoder(RowFormat::Arrow, Vec::new(), Box::new(TemporarySpace), &LimitReached::default());
        let mut out = Vec::new();
        encoder.push(&stream[..stream.len() - 20], &mut out)?;
        encoder.finish(&mut out)?;
        Ok(out)
    }

    #[test]
    fn truncated_batch_after_the_row_limit_is_ignored() {
        let (_, batches) = crate::encode::decode_arrow(limit_partial_stream(2).unwrap()).unwrap();
        assert_eq!(batches.iter().map(RecordBatch::num_rows).sum::<usize>(), 2);
    }

    #[test]
    fn truncated_batch_before_the_row_limit_is_an_error() {
        assert!(limit_partial_stream(4).is_err());
    }
}
