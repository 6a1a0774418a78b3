//! Sorts rows on workers. Each shard turns its rows into a sorted run; then, for each key range, the matching parts of
//! all runs are merged.

use super::batches::{decode_arrow, sortable_sink, written_columns};
use super::selection::count_arrow_rows;
use super::sorted::RowCodec;
use crate::sort::KeyList;
use arrow_array::{BooleanArray, RecordBatch};
use arrow_ipc::writer::StreamWriter;
use arrow_select::filter::filter_record_batch;
use bytes::Bytes;
use quipu_calc::program::JobProgram;
use quipu_calc::reduce::{GroupSummary, count_entries, row_file, sorted_values, write_entry};
use quipu_calc::render::compacted;
use quipu_spec::job::JobSpec;
use std::io;

/// The memory overhead of sorting, in bytes per row.
const SORT_BYTES: usize = 56;

/// The marker byte that precedes a row's rendered text in a sorted run. Runs written under worker protocol 17 hold
/// typed cells instead, which never begin with this byte.
const TEXT_MARK: &[u8] = &[0xfe];

/// A callback that reserves memory. It receives the total bytes that the calling method now needs, including its input.
/// If it returns an error, the method fails.
type Reserve<'a> = &'a mut dyn FnMut(usize) -> io::Result<()>;

/// Sorts rows on workers, for a job for which [`JobSpec::selects_rows`] is true.
pub struct RunSorter<'a> {
    spec: &'a JobSpec,
    header: &'a [u8],
    codec: RowCodec,
}

impl<'a> RunSorter<'a> {
    /// Creates the sorter for `spec`. `program` must be compiled from [`JobSpec::shard_spec`].
    ///
    /// # Errors
    /// If a sort key is not an output column, or a column has a type that can't be sorted.
    pub fn new(spec: &'a JobSpec, program: &'a JobProgram) -> io::Result<Self> {
        let (types, _) = decode_arrow(program.header().to_vec()).map_err(io::Error::other)?;
        let written = written_columns(&types, spec.format);
        let codec = RowCodec::new(&types, &spec.sort, &written, &program.stringified_columns())?;
        Ok(Self { spec, header: program.header(), codec })
    }

    fn mark(&self) -> &'static [u8] {
        if self.spec.format.is_columnar() { &[] } else { TEXT_MARK }
    }

    /// Returns a high estimate of the memory that [`Self::sort`] needs for a shard output of `output_bytes` with at
    /// most `rows` rows.
    pub fn estimated_bytes(output_bytes: u64, rows: u64) -> u64 {
        // The factors allow for the copy of the values in the sort keys, for two copies of each entry in memory, and
        // for each entry's position and lengths.
        6 * output_bytes + rows.min(output_bytes) * 2 * SORT_BYTES as u64
    }

    /// Calls `each` with the sort key of every row of `batch`. If the job has no sort order, all keys are empty.
    fn for_each_key(&self, batch: &RecordBatch, each: &mut dyn FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
        if self.spec.sort.is_empty() {
            return (0..batch.num_rows()).try_for_each(|_| each(&[]));
        }
        self.codec.keys(batch)?.iter().try_for_each(|key| each(key.data()))
    }

    /// Keeps only the rows of a shard's output that sort within the job's row limit, in their original order. Returns
    /// `None` if no row needs to be dropped.
    ///
    /// # Errors
    /// The output is not Arrow, or `reserve` fails.
    pub fn top_rows(&self, output: &[u8], reserve: Reserve<'_>) -> io::Result<Option<Vec<u8>>> {
        let rows = count_arrow_rows(output);
        let Some(limit) = self.spec.limit.filter(|limit| *limit < rows) else { return Ok(None) };
        reserve(3 * output.len() + rows as usize * SORT_BYTES)?;
        let (types, batches) = decode_arrow([self.header, output].concat()).map_err(io::Error::other)?;
        let (mut keys, mut is_kept) = (KeyList::default(), vec![false; rows as usize]);
        for batch in &batches {
            self.for_each_key(batch, &mut |key| {
                keys.push(key);
                Ok(())
            })?;
        }
        keys.order(limit as usize).into_iter().for_each(|row| is_kept[row as usize] = true);
        let mut writer = StreamWriter::try_new(Vec::new(), &types).map_err(io::Error::other)?;
        // Discard the schema message that the writer emitted, because the job's header already has the schema.
        writer.get_mut().clear();
        let mut first = 0;
        for batch in &batches {
            let filter = BooleanArray::from(is_kept[first..][..batch.num_rows()].to_vec());
            first += batch.num_rows();
            if filter.true_count() > 0 {
                let kept = filter_record_batch(batch, &filter).and_then(|kept| compacted(&kept));
                kept.and_then(|kept| writer.write(&kept)).map_err(io::Error::other)?;
            }
        }
        Ok(Some(std::mem::take(writer.get_mut())))
    }

    /// Sorts the output of the shard that begins at `first_row`, and returns the contents of its run file with a
    /// summary. Returns `None` if the output has no rows.
    ///
    /// # Errors
    /// The output is not Arrow, or `reserve` fails.
    pub fn sort(
        &self,
        output: &[u8],
        first_row: u64,
        reserve: Reserve<'_>,
    ) -> io::Result<Option<(Vec<u8>, GroupSummary)>> {
        reserve(2 * output.len())?;
        let (_, batches) = decode_arrow([self.header, output].concat()).map_err(io::Error::other)?;
        let (mut entries, mut key, mut row, mut rows) = (Vec::new(), Vec::new(), self.mark().to_vec(), 0_usize);
        for batch in batches {
            let (cells, first) = (self.codec.cells(&batch)?, rows);
            self.for_each_key(&batch, &mut |values| {
                // Append the row number to the key. It makes the sort stable, and lets key ranges split rows with equal
                // keys.
                key.clear();
                key.extend_from_slice(values);
                key.extend_from_slice(&(first_row + rows as u64).to_be_bytes());
                row.truncate(self.mark().len());
                row.extend_from_slice(cells.row(rows - first).data());
                write_entry(&mut entries, &key, &row);
                rows += 1;
                Ok(())
            })?;
            reserve(output.len() + output.len().max(entries.len()) + entries.len() + rows * SORT_BYTES)?;
        }
        row_file(entries, first_row).map_err(io::Error::other)
    }

    /// Merges parts of the run files that [`Self::sort`] produced. Returns the merged rows in the job's format,
    /// truncated to the job's row limit.
    ///
    /// # Errors
    /// If the rows can't be written in the job's format, or `reserve` fails.
    pub fn merge(&self, runs: &[Bytes], reserve: Reserve<'_>) -> io::Result<Vec<u8>> {
        let input_bytes: usize = runs.iter().map(Bytes::len).sum();
        reserve(input_bytes + runs.iter().map(|run| count_entries(run)).sum::<usize>() * SORT_BYTES)?;
        let (mut rows, mut renderer, mut results) = (sorted_values(runs), sortable_sink(self.spec.format), Vec::new());
        rows.truncate(self.spec.limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX));
        let outdated = || io::Error::other("its rows were sorted before an upgrade; submit the job again");
        renderer.begin(self.codec.types(), &mut results)?;
        self.codec.decode(
            |sink| rows.iter().try_for_each(|row| sink(row.strip_prefix(self.mark()).ok_or_else(outdated)?)),
            &mut |batch| {
                renderer.batch(batch, &mut results)?;
                reserve(input_bytes + size_of_val(&*rows) + results.len())
            },
        )?;
        renderer.end(&mut results).map(|()| results)
    }
}
