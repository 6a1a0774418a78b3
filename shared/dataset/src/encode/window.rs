//! Keeps the first rows of a job's results, in their own order or in that of some columns.

use super::batches::{BatchSink, Rendered, of_arrow};
use super::{Encoder, csv_delimiter};
use arrow_array::RecordBatch;
use arrow_schema::{SchemaRef, SortOptions};
use arrow_select::concat::concat_batches;
use arrow_select::take::take_record_batch;
use quipu_calc::program::sort_column;
use quipu_calc::render::delimited::{RecordBuffer, without_header};
use quipu_spec::BLOCK_ROWS;
use quipu_spec::job::{JobSpec, RowFormat, SortKey};
use std::cmp::Ordering;
use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{self, AtomicBool};

/// Rows that are collected, beyond twice the limit, before the best are selected.
const UNSORTED_ROWS: usize = 16 * BLOCK_ROWS as usize;

/// The first `limit` rows of a job, in the order of `sort` or else in their own.
#[derive(Clone, Debug)]
pub struct RowWindow {
    /// How many rows are kept.
    pub limit: u64,
    /// Columns of the output. Nulls come last, and ties keep their order.
    pub sort: Vec<SortKey>,
}

/// Tells that no later row can be in a window, so that the job can stop.
#[derive(Clone, Debug, Default)]
pub struct WindowFull(Arc<AtomicBool>);

impl WindowFull {
    /// Whether the window is full.
    pub fn is_set(&self) -> bool {
        self.0.load(atomic::Ordering::Relaxed)
    }

    fn set(&self) {
        self.0.store(true, atomic::Ordering::Relaxed);
    }
}

impl RowWindow {
    /// Returns an encoder that writes the window as results in the format of `spec`. Changes that format to the one which
    /// the encoder reads.
    pub fn encoder(&self, spec: &mut JobSpec, full: &WindowFull) -> Box<dyn Encoder> {
        let (format, full) = (spec.format, full.clone());
        let rows_left = usize::try_from(self.limit).unwrap_or(usize::MAX);
        if self.sort.is_empty() && matches!(format, RowFormat::Csv | RowFormat::Ndjson) {
            let delimiter = (format == RowFormat::Csv).then(|| csv_delimiter(spec));
            let records_left = rows_left.saturating_add(usize::from(delimiter.is_some()));
            return Box::new(FirstRecords { records: RecordBuffer::new(delimiter), delimiter, records_left, full });
        }
        let has_formula = spec.kind.formulas().next().is_some_and(|formula| !formula.is_empty());
        let computed = spec.set.len() + usize::from(has_formula);
        let last_columns =
            Some(computed).filter(|count| format == RowFormat::Plain && spec.select.is_empty() && *count > 0);
        let (sink, delimiter) = (Rendered::new(format), csv_delimiter(spec));
        spec.format = RowFormat::Arrow;
        let rows = FirstRows {
            keys: self.sort.clone(),
            sort: Vec::new(),
            rows_left,
            last_columns,
            kept: Vec::new(),
            kept_rows: 0,
            sink,
            full,
        };
        let rows = of_arrow(Box::new(rows));
        match format {
            RowFormat::Csv if delimiter != b',' => {
                super::chain(rows, super::delimited(b',', delimiter, super::FormulaCells::Keep, Box::new(|_| {})))
            }
            _ => rows,
        }
    }
}

/// Copies the first records of CSV, with its header, or the first lines of NDJSON.
struct FirstRecords {
    records: RecordBuffer,
    delimiter: Option<u8>,
    records_left: usize,
    full: WindowFull,
}

impl Encoder for FirstRecords {
    fn push(&mut self, bytes: &[u8], out: &mut dyn Write) -> io::Result<()> {
        let records = self.records.push(bytes);
        let mut rest = &records[..];
        while !rest.is_empty() && self.records_left > 0 {
            rest = match self.delimiter {
                Some(delimiter) => match without_header(rest, delimiter) {
                    [b'\r', b'\n', rest @ ..] | [b'\n', rest @ ..] => rest,
                    rest => rest,
                },
                None => rest.splitn(2, |byte| *byte == b'\n').nth(1).unwrap_or_default(),
            };
            self.records_left -= 1;
        }
        if self.records_left == 0 {
            self.full.set();
        }
        out.write_all(&records[..records.len() - rest.len()])
    }

    fn finish(&mut self, _out: &mut dyn Write) -> io::Result<()> {
        Ok(())
    }
}

struct FirstRows {
    keys: Vec<SortKey>,
    /// The index and order of each key's column.
    sort: Vec<(usize, SortOptions)>,
    rows_left: usize,
    /// Only so many columns at the end are written: plain output has the computed ones alone.
    last_columns: Option<usize>,
    /// With keys: the best rows so far, then those that came since.
    kept: Vec<RecordBatch>,
    kept_rows: usize,
    sink: Rendered,
    full: WindowFull,
}

impl FirstRows {
    fn written_columns(&self, columns: usize) -> Vec<usize> {
        (self.last_columns.map_or(0, |count| columns.saturating_sub(count))..columns).collect()
    }

    fn write(&mut self, batch: &RecordBatch, out: &mut dyn Write) -> io::Result<()> {
        let batch = batch.project(&self.written_columns(batch.num_columns())).map_err(io::Error::other)?;
        let rows = batch.num_rows().min(self.rows_left);
        self.rows_left -= rows;
        let block = BLOCK_ROWS as usize;
        (0..rows)
            .step_by(block)
            .try_for_each(|first| self.sink.batch(&batch.slice(first, block.min(rows - first)), out))
    }

    /// Replaces the kept rows by the best of them, in order.
    fn select(&mut self) -> Result<(), arrow_schema::ArrowError> {
        let Some(first) = self.kept.first() else { return Ok(()) };
        let all = concat_batches(first.schema_ref(), &self.kept)?;
        let comparator = |(index, options): &(usize, _)| {
            arrow_cmp::make_comparator(all.column(*index), all.column(*index), *options)
        };
        let comparators = self.sort.iter().map(comparator).collect::<Result<Vec<_>, _>>()?;
        let compare = |a: &u64, b: &u64| {
            let mut orders = comparators.iter().map(|compare| compare(*a as usize, *b as usize));
            orders.find(|order| *order != Ordering::Equal).unwrap_or_else(|| a.cmp(b))
        };
        let mut rows: Vec<u64> = (0..all.num_rows() as u64).collect();
        if rows.len() > self.rows_left {
            rows.select_nth_unstable_by(self.rows_left, compare);
            rows.truncate(self.rows_left);
        }
        rows.sort_unstable_by(compare);
        self.kept_rows = rows.len();
        self.kept = vec![take_record_batch(&all, &arrow_array::UInt64Array::from(rows))?];
        Ok(())
    }
}

impl BatchSink for FirstRows {
    fn begin(&mut self, types: &SchemaRef, out: &mut dyn Write) -> io::Result<()> {
        let names: Vec<&str> = types.fields().iter().map(|field| field.name().as_str()).collect();
        for key in &self.keys {
            let index = sort_column(key, &names).map_err(io::Error::other)?;
            self.sort.push((index, SortOptions { descending: key.descending, nulls_first: false }));
        }
        self.sink.begin(&Arc::new(types.project(&self.written_columns(names.len())).map_err(io::Error::other)?), out)
    }

    fn batch(&mut self, batch: &RecordBatch, out: &mut dyn Write) -> io::Result<()> {
        if self.sort.is_empty() {
            self.write(batch, out)?;
            if self.rows_left == 0 {
                self.full.set();
            }
            return Ok(());
        }
        self.kept.push(batch.clone());
        self.kept_rows += batch.num_rows();
        if self.kept_rows > self.rows_left.saturating_mul(2).saturating_add(UNSORTED_ROWS) {
            self.select().map_err(io::Error::other)?;
        }
        Ok(())
    }

    fn end(&mut self, out: &mut dyn Write) -> io::Result<()> {
        self.select().map_err(io::Error::other)?;
        std::mem::take(&mut self.kept).iter().try_for_each(|batch| self.write(batch, out))?;
        self.sink.end(out)
    }
}
