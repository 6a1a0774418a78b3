//! Renders single rows of a columnar table as JSON, for reports about them.

use super::PartSlices;
use crate::TableError;
use crate::render::{ColumnsRenderer, OutputLayout, RowText};
use quipu_columnar::{Decode, RowsRequest};
use quipu_kernel::memory::RunMemory;
use quipu_spec::block::{Block, RowState, Values};
use quipu_spec::job::{RowFormat, TableSchema};
use std::ops::Range;
use std::sync::Arc;

/// The maximum length of a row's text. Dictionaries within lists can make it far longer than the row in its file.
const ROW_BYTES_MAX: usize = 64 << 20;

impl PartSlices {
    /// Passes each of the `chosen` rows to `emit`, as in NDJSON output without the line end; a row of more than 64 MiB
    /// is empty. The slices hold the table's `rows`, and `chosen` has ascending offsets in them.
    ///
    /// # Errors
    /// A column cannot be read.
    pub fn json_rows(
        self: Arc<Self>,
        schema: &TableSchema,
        rows: Range<u64>,
        mut chosen: &[u64],
        memory: &Arc<RunMemory>,
        emit: &mut dyn FnMut(&[u8]),
    ) -> Result<(), TableError> {
        let decode = Decode::Selected;
        let request = RowsRequest { wanted: &[], decode, kept: None, whole_blocks: false, rows, predicates: &[] };
        let layout = OutputLayout::all(schema.columns.len(), Vec::new());
        let renderer = ColumnsRenderer::new(schema, &layout, &request.columns(schema), RowFormat::Ndjson);
        let one_row = [Values { states: vec![RowState::Valid], ..Values::default() }];
        let mut reader = self.columnar_reader(Arc::default(), schema, request, memory)?;
        let (mut block, mut text, mut start) = (Block::default(), RowText::with_limit(ROW_BYTES_MAX), 0);
        while !chosen.is_empty() && reader.begin_block(&mut block)?.is_some() {
            let end = start + block.len as u64;
            let offsets = Vec::from_iter(chosen.iter().take_while(|row| **row < end).map(|row| (row - start) as u32));
            for batch in reader.read_selected(Some(&offsets))?.unwrap_or_default() {
                for row in 0..batch.num_rows() {
                    text.clear();
                    renderer.render(&batch.slice(row, 1), &one_row, &mut text);
                    emit(text.trim_ascii_end());
                }
            }
            (chosen, start) = (&chosen[offsets.len()..], end);
        }
        Ok(())
    }
}
