//! Writes output rows as text, each together with its typed sort keys. See [`KeyedText`](quipu_spec::job::KeyedText).

use super::JobProgram;
use super::columnar::COPIES_WRITTEN;
use super::output::ShardText;
use crate::error::{RunError, StepError};
use arrow_array::RecordBatch;
use quipu_kernel::memory::RunMemory;
use quipu_spec::block::{Block, Values};
use quipu_table::render::{KeyedWriter, OutputLayout};
use std::borrow::Cow;
use std::sync::Arc;

impl JobProgram {
    /// Returns the layout of the output columns that are written as typed values. These are all columns, unless the job
    /// writes text rows with sort keys, in which case they are only the keys.
    pub(super) fn typed_layout(&self) -> Cow<'_, OutputLayout> {
        let Some(keyed) = &self.spec.keyed_text else { return Cow::Borrowed(&self.layout) };
        let names = self.output_names(&self.layout);
        let mut indexes = Vec::from_iter(keyed.keys.iter().filter_map(|key| self.shown_key(key, &names)));
        indexes.sort_unstable();
        indexes.dedup();
        Cow::Owned(self.layout.projected(&indexes))
    }
}

/// Writes a shard's rows as text, each together with its sort keys.
pub(super) struct KeyedRows {
    writer: KeyedWriter,
    /// The rendered text of the current block's rows.
    text: ShardText,
    memory: Arc<RunMemory>,
}

impl KeyedRows {
    /// Creates the writer, or returns `None` unless the job writes text rows with sort keys (`keyed_text`).
    pub(super) fn for_job(job: &JobProgram, memory: &Arc<RunMemory>) -> Result<Option<Self>, StepError> {
        let Some((keys, schema)) = job.output.clone().zip(job.keyed_schema.clone()) else { return Ok(None) };
        let writer = KeyedWriter::new(keys, schema).map_err(|error| RunError::Input(error.to_string()))?;
        Ok(Some(Self { writer, text: ShardText::new(memory, 0)?, memory: Arc::clone(memory) }))
    }

    /// Calls `render` to write a block's rows as text, and appends them to `out` with their sort keys. See
    /// [`KeyedWriter::write`] for `inputs`.
    pub(super) fn write(
        &mut self,
        inputs: (&Block, Option<&RecordBatch>),
        values: &[Values],
        out: &mut ShardText,
        render: impl FnOnce(&mut ShardText) -> Result<(), StepError>,
    ) -> Result<(), StepError> {
        self.text.restart_with_offsets();
        render(&mut self.text)?;
        let mut charge = self.memory.charge(0)?;
        self.memory.grow_for_copies(&mut charge, self.text.text().len() as u64, COPIES_WRITTEN)?;
        out.append(|out| {
            let written = self.writer.write(inputs, values, self.text.text(), out);
            // The temporary copies are gone, and `append` charges the output next.
            drop(charge);
            written.map_err(|error| RunError::Output(format!("write rows: {error}")).into())
        })
    }
}
