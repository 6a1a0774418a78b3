//! Sorts and limits the rows of a job on a master, with the encoder that a client uses.

use super::Encoder;
use super::window::{LimitReached, SortLimit};
use crate::sort::SortSpace;
use quipu_calc::program::JobProgram;
use quipu_spec::job::{JobSpec, RowFormat};
use std::io::{self, Write};

/// Sorts and limits the outputs of a job's shards to produce the job's results. Used for jobs for which
/// [`JobSpec::selects_rows`] is true.
#[derive(Clone, Debug)]
pub struct RowSelector {
    window: SortLimit,
    format: RowFormat,
    /// The job's Arrow header, which precedes the shard outputs.
    header: Vec<u8>,
    /// The text columns whose numbers sort by value; see [`JobProgram::stringified_columns`].
    stringified: Vec<String>,
}

impl RowSelector {
    /// Creates the selector for `spec`. `program` must be compiled from [`JobSpec::shard_spec`].
    pub fn new(spec: &JobSpec, program: &JobProgram) -> Self {
        let window = SortLimit { limit: spec.limit.unwrap_or(u64::MAX), sort: spec.sort.clone() };
        let (header, stringified) = (program.header().to_vec(), program.stringified_columns());
        Self { window, format: spec.format, header, stringified }
    }

    /// Returns an encoder that takes the shard outputs in row order and writes the selected rows to `out`. The encoder
    /// sets `full` once it needs no more input.
    ///
    /// # Errors
    /// If a sort key is not a column of the rows, or writing to `out` fails.
    pub fn begin(
        &self,
        space: Box<dyn SortSpace>,
        full: &LimitReached,
        out: &mut dyn Write,
    ) -> io::Result<Box<dyn Encoder>> {
        let mut encoder = self.window.arrow_encoder(self.format, self.stringified.clone(), space, full);
        encoder.push(&self.header, out).map(|()| encoder)
    }
}

/// Counts the rows in a shard's Arrow output without decoding them. Counting stops at the first corrupt IPC message.
pub fn count_arrow_rows(mut output: &[u8]) -> u64 {
    let mut rows = 0_u64;
    while let Some((more, rest)) = split_message(output) {
        (rows, output) = (rows.saturating_add(more), rest);
    }
    rows
}

/// Returns the row count of the first IPC message, and the bytes after that message.
fn split_message(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let (length, rest) = bytes.strip_prefix(&[0xff_u8; 4])?.split_first_chunk::<4>()?;
    let (metadata, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    let message = arrow_ipc::root_as_message(metadata).ok()?;
    let rows = message.header_as_record_batch().map_or(0, |batch| batch.length());
    Some((u64::try_from(rows).ok()?, rest.get(usize::try_from(message.bodyLength()).ok()?..)?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow_array::types::Int8Type;
    use arrow_array::{ArrayRef, DictionaryArray, RecordBatch};
    use arrow_ipc::writer::StreamWriter;
    use std::sync::Arc;

    #[test]
    fn arrow_dictionary_entries_do_not_count_as_rows() {
        let names: ArrayRef = Arc::new(DictionaryArray::<Int8Type>::from_iter(["a", "b", "a"]));
        let batch = RecordBatch::try_from_iter([("name", names)]).unwrap();
        let mut writer = StreamWriter::try_new(Vec::new(), batch.schema_ref()).unwrap();
        writer.get_mut().clear();
        writer.write(&batch).unwrap();
        writer.write(&batch.slice(0, 2)).unwrap();
        assert_eq!(count_arrow_rows(writer.get_ref()), 5);
    }
}
