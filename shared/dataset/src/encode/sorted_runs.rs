//! Sorts rows on workers: a shard turns its rows into a sorted run, and a key range merges its part of all runs.

use super::batches::{decode_arrow, of_sortable, written_columns};
use super::sorted::RowCodec;
use bytes::Bytes;
use quipu_calc::program::JobProgram;
use quipu_calc::reduce::{GroupSummary, count_entries, row_file, sorted_values, write_entry};
use quipu_spec::job::JobSpec;
use std::io;

/// The memory that sorting takes for each row, beside its bytes.
const SORT_BYTES: usize = 56;

/// Precedes the text of a row in a run. Runs of worker protocol 17 have typed cells instead, none of which begins with it.
const TEXT_MARK: &[u8] = &[0xfe];

/// Is told the bytes of memory that a step now needs, with its input. An error ends the step.
type Reserve<'a> = &'a mut dyn FnMut(usize) -> io::Result<()>;

/// Sorts the rows of a job for which [`JobSpec::sorts_rows`] holds.
pub struct RunSorter<'a> {
    spec: &'a JobSpec,
    header: &'a [u8],
    codec: RowCodec,
}

impl<'a> RunSorter<'a> {
    /// `program` is compiled from [`JobSpec::of_shards`].
    ///
    /// # Errors
    /// The output lacks a key, or has a type that can't be sorted.
    pub fn new(spec: &'a JobSpec, program: &'a JobProgram) -> io::Result<Self> {
        let (types, _) = decode_arrow(program.header().to_vec()).map_err(io::Error::other)?;
        let written = written_columns(&types, spec.format);
        let codec = RowCodec::new(&types, &spec.sort, &written, &program.stringified_columns())?;
        Ok(Self { spec, header: program.header(), codec })
    }

    fn mark(&self) -> &'static [u8] {
        if self.spec.format.is_columnar() { &[] } else { TEXT_MARK }
    }

    /// Estimates, generously, the memory that [`Self::sort`] needs for an output of at most `rows` rows.
    pub fn estimated_bytes(output_bytes: u64, rows: u64) -> u64 {
        // Keys repeat values, entries exist twice, and each has a position and lengths.
        6 * output_bytes + rows.min(output_bytes) * 2 * SORT_BYTES as u64
    }

    /// Turns the output of the shard that begins at `first_row` into the contents of a file. Returns `None` if it has no
    /// rows.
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
        let (mut entries, mut key, mut row, mut rows) = (Vec::new(), Vec::new(), self.mark().to_vec(), 0);
        for batch in batches {
            for (values, cells) in self.codec.keys(&batch)?.iter().zip(&self.codec.cells(&batch)?) {
                // The position makes the sort stable, and lets ranges divide the rows of one value.
                key.clear();
                key.extend_from_slice(values.data());
                key.extend_from_slice(&(first_row + rows as u64).to_be_bytes());
                row.truncate(self.mark().len());
                row.extend_from_slice(cells.data());
                write_entry(&mut entries, &key, &row);
                rows += 1;
            }
            reserve(output.len() + output.len().max(entries.len()) + entries.len() + rows * SORT_BYTES)?;
        }
        row_file(entries, first_row).map_err(io::Error::other)
    }

    /// Merges parts of those files, and returns their rows as results in the job's format.
    ///
    /// # Errors
    /// The rows can't be written in that format, or `reserve` fails.
    pub fn merge(&self, runs: &[Bytes], reserve: Reserve<'_>) -> io::Result<Vec<u8>> {
        let input_bytes: usize = runs.iter().map(Bytes::len).sum();
        reserve(input_bytes + runs.iter().map(|run| count_entries(run)).sum::<usize>() * SORT_BYTES)?;
        let (rows, mut renderer, mut results) = (sorted_values(runs), of_sortable(self.spec.format), Vec::new());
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
