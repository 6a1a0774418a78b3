//! Parses a shard's CSV or JSON records from memory, and renders them.

use super::JobProgram;
use super::nulls::NullValue;
use super::output::ShardText;
use super::run::Rows;
use crate::error::{RunError, StepError};
use crate::row_number::ROW_NUMBER;
use quipu_spec::block::{Block, Values};
use quipu_spec::job::{RowFormat, TableSchema};
use quipu_table::TableReader;
use quipu_table::dataset::ScannedBlocks;
use quipu_table::render::{MapRenderer, ReplacedCells};
use std::ops::Range;

impl JobProgram {
    /// Returns whether the job's output is made from the text of its input records.
    pub(super) fn renders_records(&self) -> bool {
        self.reducers.is_none() && !self.spec.cell_format().is_columnar()
    }

    fn text_reader<'a>(
        &self,
        schema: &TableSchema,
        bytes: &'a [u8],
        first_row: u64,
    ) -> Result<TableReader<'a>, RunError> {
        let own = self.wanted.partition_point(|variable| *variable < self.own_columns());
        let (typed, texts) = self.wanted_columns.split_at(own);
        TableReader::with_texts(schema, typed, texts, bytes, first_row)
            .map(|reader| reader.copying(&self.copied))
            .map_err(|error| RunError::Table(error.to_string()))
    }

    /// Returns a reader of the columns that the job needs, for a shard that parses its text block by block.
    pub(super) fn block_reader<'a>(
        &self,
        schema: &TableSchema,
        bytes: &'a [u8],
        first_row: u64,
    ) -> Result<TableReader<'a>, RunError> {
        if self.renders_records() {
            return self.shard_reader(schema, bytes, first_row);
        }
        let reader = self.text_reader(schema, bytes, first_row)?;
        Ok(if self.needs_all_keys() { reader.refusing_new_keys() } else { reader })
    }

    /// Returns whether the output would lose a JSON key that is not in the schema.
    fn needs_all_keys(&self) -> bool {
        let spec = &*self.spec;
        let is_edited = !self.layout.keeps_inputs();
        match (spec.select.first(), spec.cell_format()) {
            // The arguments of `unique` select the columns that it compares, which may be all.
            (Some(first), format) => first == ROW_NUMBER && format == RowFormat::Arrow && self.reducers.is_none(),
            (None, _) if spec.unique.as_ref().is_some_and(Vec::is_empty) => true,
            (None, _) if spec.reduces() => false,
            (None, RowFormat::Plain) => is_edited,
            (None, format) => is_edited || format != RowFormat::Ndjson,
        }
    }

    /// Like [`Self::block_reader`], for a shard that has all its text in memory.
    pub(super) fn shard_reader<'a>(
        &self,
        schema: &TableSchema,
        bytes: &'a [u8],
        first_row: u64,
    ) -> Result<TableReader<'a>, RunError> {
        let (spec, reader) = (&self.spec, self.text_reader(schema, bytes, first_row)?);
        // Check input keys for clashes with computed column names only if all inputs are written. If columns are
        // selected, the other input keys are not written and cannot clash.
        let names = if self.layout.keeps_inputs() { self.layout.names() } else { &[] };
        let format = spec.cell_format();
        let reader =
            if !spec.reduces() && format == RowFormat::Ndjson { reader.for_output(format, names) } else { reader };
        // Otherwise the output has whole records, or only computed columns.
        let copies_cells = self.renders_records() && (format == RowFormat::Csv || !self.layout.keeps_inputs());
        let written = self.layout.inputs().filter_map(|input| schema.columns.get(input));
        let reader = if copies_cells { reader.writing(written.map(|column| column.name.as_str())) } else { reader };
        Ok(if self.needs_all_keys() { reader.refusing_new_keys() } else { reader })
    }
}

/// The source of a shard's records.
pub(super) enum ShardRecords<'a> {
    Whole(&'a [u8], TableReader<'a>),
    Scanned(ScannedBlocks<'a>),
}

pub(super) struct ParsedRows<'a> {
    prepared: &'a JobProgram,
    schema: &'a TableSchema,
    source: ShardRecords<'a>,
    records: Vec<Range<usize>>,
    renderer: MapRenderer,
    null_values: Vec<NullValue>,
    /// The null or unreadable cells of the last block that are replaced in the output.
    replaced: Vec<ReplacedCells>,
}

impl<'a> ParsedRows<'a> {
    pub(super) fn new(prepared: &'a JobProgram, schema: &'a TableSchema, source: ShardRecords<'a>) -> Self {
        let renderer = MapRenderer::new(schema, &prepared.layout, prepared.spec.cell_format());
        let null_values = if prepared.renders_records() { prepared.replaced_columns() } else { Vec::new() };
        Self { prepared, schema, source, records: Vec::new(), renderer, null_values, replaced: Vec::new() }
    }
}

impl Rows for ParsedRows<'_> {
    fn next(&mut self, block: &mut Block) -> Result<bool, StepError> {
        let prepared = self.prepared;
        let rows = match &mut self.source {
            ShardRecords::Whole(_, reader) => reader.next_block(block, &mut self.records),
            ShardRecords::Scanned(blocks) => {
                // Do not charge for records that are rendered, because the output's memory charge includes their size.
                let Some(first_row) = blocks.advance(!prepared.renders_records())? else { return Ok(false) };
                prepared.block_reader(self.schema, blocks.text(), first_row)?.next_block(block, &mut self.records)
            }
        };
        let rows = rows.map_err(|error| RunError::Table(error.to_string()))?;
        self.replaced = self.null_values.iter().filter_map(|column| column.cells_of(block, &prepared.wanted)).collect();
        Ok(rows > 0)
    }

    fn render(&mut self, block: &Block, values: &[Values], out: &mut ShardText) -> Result<(), StepError> {
        let bytes = match &self.source {
            ShardRecords::Whole(bytes, _) => *bytes,
            ShardRecords::Scanned(blocks) => blocks.text(),
        };
        Ok(out
            .write(|out| self.renderer.render_replacing((bytes, &self.records), &self.replaced, block, values, out))?)
    }
}
