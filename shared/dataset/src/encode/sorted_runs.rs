//! Sorts rows on workers: a shard turns its rows into a sorted run, and a key range merges its part of all runs.

use super::batches::{BatchSink, Rendered, decode_arrow};
use super::sorted::RowCodec;
use super::window::redelimited;
use super::{Verbatim, csv_delimiter};
use bytes::Bytes;
use quipu_calc::program::JobProgram;
use quipu_calc::reduce::{GroupSummary, count_entries, row_file, sorted_values, write_entry};
use quipu_spec::job::JobSpec;
use std::io;

/// The memory that sorting takes for each row, beside its bytes.
const SORT_BYTES: usize = 56;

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
        let all = Vec::from_iter(0..types.fields().len());
        let codec = RowCodec::new(&types, &spec.sort, &all, &program.stringified_columns())?;
        Ok(Self { spec, header: program.header(), codec })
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
        let (mut entries, mut key, mut rows) = (Vec::new(), Vec::new(), 0);
        for batch in batches {
            for (values, cells) in self.codec.keys(&batch)?.iter().zip(&self.codec.cells(&batch)?) {
                // The position makes the sort stable, and lets ranges divide the rows of one value.
                key.clear();
                key.extend_from_slice(values.data());
                key.extend_from_slice(&(first_row + rows as u64).to_be_bytes());
                write_entry(&mut entries, &key, cells.data());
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
        let (rows, mut renderer) = (sorted_values(runs), Rendered::new(self.spec.format));
        let mut encoder = redelimited(self.spec.format, csv_delimiter(self.spec)).unwrap_or_else(|| Box::new(Verbatim));
        let (mut rendered, mut results) = (Vec::new(), Vec::new());
        renderer.begin(self.codec.types(), &mut rendered)?;
        self.codec.decode(|sink| rows.iter().try_for_each(|row| sink(row)), &mut |batch| {
            renderer.batch(batch, &mut rendered)?;
            encoder.push(&rendered, &mut results)?;
            rendered.clear();
            reserve(input_bytes + size_of_val(&*rows) + results.len())
        })?;
        renderer.end(&mut rendered)?;
        encoder.push(&rendered, &mut results)?;
        encoder.finish(&mut results).map(|()| results)
    }
}
