//! Chooses the decoder of each column of a file, and the rows that need no decoding.

use super::arrow_rows::ArrowRows;
use super::coded::CodedColumn;
use super::deferred_rows::DeferredRows;
use super::plan::{PlannedColumn, ScanPlan};
use crate::direct::{DirectColumn, OutputColumn, has_short_rows};
use crate::nested::type_at;
use crate::parquet_file::ParquetFile;
use crate::parquet_rows::batch_rows_of;
use crate::statistics::{BoundsSource, excluded_rows};
use crate::{ColumnOrigin, FileSlice, default_type, part_of_block};
use arrow_schema::{DataType, SchemaRef, TimeUnit};
use quipu_pages::{PageCharges, value_bytes};
use quipu_spec::BLOCK_ROWS;
use quipu_spec::job::{ColumnType, Scalar};
use quipu_table_base::TableError;
use std::ops::Range;
use std::sync::Arc;

/// In a scan of more columns than this, the page decoder keeps no buffers between blocks, because they are not charged to
/// the memory budget.
const BUFFERED_COLUMNS_MAX: usize = 128;
/// Such a scan decodes about this much at once, if its blocks may be split.
const WIDE_BLOCK_BYTES_MAX: u64 = 32 << 20;

/// The source of a column's Arrow arrays.
pub(super) enum ArraySource {
    /// No array is needed.
    Unused,
    Constant(Scalar),
    /// No array is needed, because only formulas read the column.
    Coded(CodedColumn),
    /// The Arrow reader decodes all rows of the file's column with this index.
    Arrow(usize),
    /// One of [`ColumnSources::deferred`] decodes the file's column `stored`, in the blocks that have selected rows.
    DeferredArrow {
        reader: usize,
        stored: usize,
    },
    /// The page decoder decodes all rows.
    Pages(Box<OutputColumn>),
    /// The page decoder decodes the rows that the caller selects.
    Deferred(Box<OutputColumn>),
}

/// The decoders of a file's slice.
pub(super) struct ColumnSources {
    /// The source of each slot's arrays.
    pub(super) arrays: Vec<ArraySource>,
    /// For each column of a block, its page decoder; `None` if the column is filled from its array.
    pub(super) inputs: Vec<Option<DirectColumn>>,
    /// The Arrow reader, with the file's columns that it decodes, ascending.
    pub(super) arrow: Option<(ArrowRows, Vec<usize>)>,
    pub(super) deferred: Vec<DeferredRows>,
    /// The ascending ranges of rows that cannot satisfy the plan's predicates.
    pub(super) gaps: Arc<[Range<u64>]>,
    /// The most rows that are decoded together.
    pub(super) rows_at_once: u64,
}

impl ColumnSources {
    /// Creates the decoders. `types` has the types in which the file's columns are decoded. Unless `may_defer` is set,
    /// every column is decoded into an array.
    pub(super) fn new(
        plan: &ScanPlan,
        slice: &FileSlice,
        types: &SchemaRef,
        may_defer: bool,
    ) -> Result<Self, TableError> {
        let gaps = gaps(plan, slice);
        slice.kept.fit_columns(leaves(slice).count());
        let charges = PageCharges::new(Arc::clone(&plan.memory), Arc::clone(&slice.kept), BLOCK_ROWS);
        let defers_outputs = may_defer && plan.decode.is_deferred();
        let mut latest = vec![None; plan.columns.len()];
        for (slot, _) in plan.inputs.iter().filter(|(slot, _)| defers_outputs && plan.columns[*slot].is_output) {
            latest[*slot] = Some(Arc::default());
        }
        let pages = |slot: usize, stored: usize, path: &str| {
            let file = slice.file.parquet()?;
            if !slice.file.uses_page_decoder
                || types.field(stored).data_type() != file.types().field(stored).data_type()
            {
                return None;
            }
            DirectColumn::new(
                file,
                (stored, path),
                (&slice.rows, &gaps),
                &charges,
                latest[slot].clone().take_if(|_| path.is_empty()),
            )
        };
        let mut needs_all_rows = Vec::from_iter(plan.columns.iter().map(|column| column.is_output && !defers_outputs));
        let mut inputs = Vec::new();
        for (slot, variable) in &plan.inputs {
            let column = &plan.columns[*slot];
            let (path, ty) = column.path_and_type(variable);
            let input = match slice.origins[*slot] {
                ColumnOrigin::Stored(stored)
                    if may_defer
                        && !needs_all_rows[*slot]
                        && let Some((own, common)) =
                            type_at(types.field(stored), path).zip(type_at(&column.field, path))
                        && is_read_as_stored(own, common, ty) =>
                {
                    // A block of long strings is split by the sizes of its arrays.
                    pages(*slot, stored, path).take_if(|pages| plan.whole_blocks || pages.has_short_texts())
                }
                _ => None,
            };
            needs_all_rows[*slot] |= input.is_none();
            inputs.push(input);
        }
        if gaps.is_empty() {
            DirectColumn::read_together(inputs.iter_mut().flatten(), !plan.predicates.is_empty());
        }
        let keeps_buffers = plan.columns.len() <= BUFFERED_COLUMNS_MAX;
        let rows_at_once = if keeps_buffers || plan.whole_blocks {
            BLOCK_ROWS
        } else {
            part_of_block(WIDE_BLOCK_BYTES_MAX / row_bytes(slice))
        };
        let (mut left, mut later) = (Vec::new(), Vec::new());
        let source = |(slot, needs_all_rows): (usize, bool)| {
            let column = &plan.columns[slot];
            let stored = match &slice.origins[slot] {
                ColumnOrigin::Constant(value) => return ArraySource::Constant(value.clone()),
                ColumnOrigin::Stored(_) if !(needs_all_rows || column.is_output) => return ArraySource::Unused,
                ColumnOrigin::Stored(stored) => *stored,
            };
            if may_defer
                && !column.is_output
                && column.ty == ColumnType::String
                && let Some(coded) = CodedColumn::new(slice, stored, &plan.memory)
            {
                return ArraySource::Coded(coded);
            }
            match pages(slot, stored, "").and_then(|pages| OutputColumn::new(pages, keeps_buffers)).map(Box::new) {
                Some(pages) if needs_all_rows => ArraySource::Pages(pages),
                Some(pages) => ArraySource::Deferred(pages),
                None if !needs_all_rows && (plan.whole_blocks || needs_no_split(slice, (types, stored), column)) => {
                    later.push(stored);
                    ArraySource::DeferredArrow { reader: 0, stored }
                }
                None => {
                    left.push(stored);
                    ArraySource::Arrow(stored)
                }
            }
        };
        let mut arrays = Vec::from_iter(needs_all_rows.into_iter().enumerate().map(source));
        later.sort_unstable();
        let mut deferred = Vec::new();
        let fits_block = |file: &Arc<_>| plan.whole_blocks || batch_rows_of(file, &later) == BLOCK_ROWS;
        if !later.is_empty() && slice.file.uses_page_decoder && slice.file.parquet().is_some_and(fits_block) {
            deferred.push(DeferredRows::new(slice, types, later, &gaps));
        } else {
            for source in &mut arrays {
                if let ArraySource::DeferredArrow { stored, .. } = *source {
                    *source = ArraySource::Arrow(stored);
                }
            }
            left.append(&mut later);
        }
        left.sort_unstable();
        let arrow =
            if left.is_empty() { None } else { Some((ArrowRows::new(plan, slice, (types, &left), &gaps)?, left)) };
        Ok(Self { arrays, inputs, arrow, deferred, gaps, rows_at_once })
    }

    /// Gives a slot a reader of its own, so that reading all its rows does not decode other deferred columns.
    pub(super) fn separate(&mut self, slot: usize) {
        if let ArraySource::DeferredArrow { reader, stored } = &mut self.arrays[slot]
            && let Some(own) = self.deferred[*reader].split_off(*stored)
        {
            *reader = self.deferred.len();
            self.deferred.push(own);
        }
    }

    /// Returns whether no deferred column needs to access the file any more.
    pub(super) fn is_in_memory(&self) -> bool {
        self.inputs.iter().flatten().all(DirectColumn::is_in_memory)
            && self.deferred.is_empty()
            && !self.arrays.iter().any(|source| matches!(source, ArraySource::Deferred(_)))
    }

    /// Drops the decoders, and with them their handles of the file.
    pub(super) fn close(&mut self) {
        self.arrow = None;
        for source in self.arrays.iter_mut().filter(|source| !matches!(source, ArraySource::Constant(_))) {
            *source = ArraySource::Unused;
        }
    }
}

/// Returns the Parquet leaf columns that a slice reads, each with its file.
fn leaves(slice: &FileSlice) -> impl Iterator<Item = (&ParquetFile, usize)> {
    let own = slice.origins.iter().filter_map(|origin| match (origin, slice.file.parquet()) {
        (ColumnOrigin::Stored(stored), Some(file)) => Some((&**file, *stored)),
        _ => None,
    });
    own.flat_map(|(file, stored)| file.leaves_in(stored).map(move |leaf| (file, leaf)))
}

/// Estimates the size of a row as arrays. All row groups count, so that it does not depend on where a shard begins.
fn row_bytes(slice: &FileSlice) -> u64 {
    let cell_bytes = |(file, leaf): (&ParquetFile, usize)| {
        let stored = |group| {
            let rows = file.rows_of_group(group);
            file.chunk(group, leaf).uncompressed.cast_unsigned() / (rows.end - rows.start).max(1)
        };
        file.groups_of(&(0..file.rows())).map(stored).fold(value_bytes(&file.leaves().columns()[leaf]), u64::max)
    };
    leaves(slice).map(cell_bytes).fold(0, u64::saturating_add).max(1)
}

/// Returns whether a block of the file's column `stored` is small enough without being split by the sizes of its arrays.
/// A conversion to the table's type would copy the strings that a dictionary repeats.
fn needs_no_split(slice: &FileSlice, (types, stored): (&SchemaRef, usize), column: &PlannedColumn) -> bool {
    let is_short = |file: &Arc<ParquetFile>| {
        file.leaves_in(stored).all(|leaf| has_short_rows(file, file.groups_of(&slice.rows), leaf))
    };
    types.field(stored).data_type() == column.field.data_type() && slice.file.parquet().is_some_and(is_short)
}

fn gaps(plan: &ScanPlan, slice: &FileSlice) -> Arc<[Range<u64>]> {
    let Some(file) = slice.file.parquet() else { return Arc::default() };
    let source_of = |input: usize| {
        let (slot, variable) = plan.inputs.get(input)?;
        let column = &plan.columns[*slot];
        let stored = match &slice.origins[*slot] {
            ColumnOrigin::Constant(value) => return Some(BoundsSource::Constant(value)),
            ColumnOrigin::Stored(stored) => *stored,
        };
        let (path, ty) = column.path_and_type(variable);
        let (own, leaf) = (type_at(file.types().field(stored), path)?, file.leaf_at(stored, path)?);
        // Statistics describe a variable only if it has one value in each row, and formulas read it in the file's own type.
        let is_described =
            file.leaves().columns()[leaf].max_rep_level() == 0 && keeps_values(own, type_at(&column.field, path)?, ty);
        is_described.then_some(BoundsSource::Leaf(leaf, own))
    };
    // The Arrow reader cannot skip the pages of a nested column.
    let whole_groups = plan.columns.iter().any(|column| column.field.data_type().is_nested());
    excluded_rows(file, &slice.rows, whole_groups, &plan.predicates, &source_of).into()
}

/// Returns whether formulas see the same values of the type `ty` in a column of the type `stored` as after its conversion
/// to the table's type `common`, if that conversion succeeds.
fn keeps_values(stored: &DataType, common: &DataType, ty: ColumnType) -> bool {
    // Formulas see these as ints in the table's unit.
    let counts_units = matches!(common, DataType::Time32(_) | DataType::Time64(_) | DataType::Duration(_));
    [stored, common].map(default_type) == [Some(ty); 2] && (stored == common || !counts_units)
}

/// Returns whether a column of the type `stored` needs no conversion for formulas. One to nanoseconds can overflow.
fn is_read_as_stored(stored: &DataType, common: &DataType, ty: ColumnType) -> bool {
    let may_overflow = stored != common && matches!(common, DataType::Timestamp(TimeUnit::Nanosecond, _));
    keeps_values(stored, common, ty) && !may_overflow
}
