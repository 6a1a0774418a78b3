//! Chooses the decoder of each column of a file, and the rows that need no decoding.

use super::arrow_rows::ArrowRows;
use super::coded::CodedColumn;
use super::deferred_rows::DeferredRows;
use super::plan::{PlannedColumn, ScanPlan};
use crate::direct::{DirectColumn, OutputColumn, has_short_rows};
use crate::nested::type_at;
use crate::parquet_file::ParquetFile;
use crate::parquet_rows::batch_rows_of;
use crate::statistics::excluded_rows;
use crate::{ColumnOrigin, FileSlice, default_type};
use arrow_schema::{DataType, SchemaRef, TimeUnit};
use quipu_pages::PageCharges;
use quipu_spec::BLOCK_ROWS;
use quipu_spec::job::{ColumnType, Scalar};
use quipu_table_base::TableError;
use std::ops::Range;
use std::sync::Arc;

/// Maximum number of columns for which the page decoder builds arrays, because its buffers are not charged to the
/// memory budget.
const ARRAY_COLUMNS_MAX: usize = 128;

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
            let is_field = column.field.data_type().is_nested();
            let (path, ty) = if is_field { (&*variable.name, variable.ty) } else { ("", column.ty) };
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
            let pages = if plan.columns.len() <= ARRAY_COLUMNS_MAX { pages(slot, stored, "") } else { None };
            match pages.and_then(OutputColumn::new).map(Box::new) {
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
        Ok(Self { arrays, inputs, arrow, deferred, gaps })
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

/// Returns whether a block of the file's column `stored` is small enough without being split by the sizes of its arrays.
/// A conversion to the table's type would copy the strings that a dictionary repeats.
fn needs_no_split(slice: &FileSlice, (types, stored): (&SchemaRef, usize), column: &PlannedColumn) -> bool {
    let is_short = |file: &Arc<ParquetFile>| {
        file.leaves_of(Some(&[stored])).into_iter().all(|leaf| has_short_rows(file, file.groups_of(&slice.rows), leaf))
    };
    types.field(stored).data_type() == column.field.data_type() && slice.file.parquet().is_some_and(is_short)
}

fn gaps(plan: &ScanPlan, slice: &FileSlice) -> Arc<[Range<u64>]> {
    let Some(file) = slice.file.parquet() else { return Arc::default() };
    let is_nested = |column: &PlannedColumn| column.field.data_type().is_nested();
    // Statistics describe a column only if formulas read it in the file's own type.
    let origin_of = |index: usize| {
        let slot = plan.columns.binary_search_by_key(&index, |column| column.index).ok()?;
        Some(&slice.origins[slot]).filter(|origin| match origin {
            _ if is_nested(&plan.columns[slot]) => false,
            ColumnOrigin::Stored(stored) => {
                let column = &plan.columns[slot];
                keeps_values(file.types().field(*stored).data_type(), column.field.data_type(), column.ty)
            }
            ColumnOrigin::Constant(_) => true,
        })
    };
    // The Arrow reader cannot skip the pages of a nested column.
    let whole_groups = plan.columns.iter().any(is_nested);
    excluded_rows(file, &slice.rows, whole_groups, &plan.predicates, &origin_of).into()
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
