//! Chooses the decoder of each column of a file, and the rows that need no decoding.

use super::arrow_rows::ArrowRows;
use super::coded::CodedColumn;
use super::plan::{PlannedColumn, ScanPlan};
use crate::direct::{DirectColumn, OutputColumn};
use crate::statistics::excluded_rows;
use crate::{ColumnOrigin, FileSlice, default_type};
use arrow_schema::{DataType, Schema, TimeUnit};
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
    /// The ascending ranges of rows that cannot satisfy the plan's predicates.
    pub(super) gaps: Arc<[Range<u64>]>,
}

impl ColumnSources {
    /// Creates the decoders. `types` has the types in which the file's columns are decoded. Unless `may_defer` is set,
    /// every column is decoded into an array.
    pub(super) fn new(plan: &ScanPlan, slice: &FileSlice, types: &Schema, may_defer: bool) -> Result<Self, TableError> {
        let gaps = gaps(plan, slice);
        let charges = PageCharges::new(Arc::clone(&plan.memory), Arc::clone(&slice.kept), BLOCK_ROWS);
        let defers_outputs = may_defer && plan.decode.is_deferred();
        let mut latest = vec![None; plan.columns.len()];
        for (slot, _) in plan.inputs.iter().filter(|(slot, _)| defers_outputs && plan.columns[*slot].is_output) {
            latest[*slot] = Some(Arc::default());
        }
        let pages = |slot: usize, stored: usize| {
            let file = slice.file.parquet()?;
            if !slice.file.uses_page_decoder
                || types.field(stored).data_type() != file.types().field(stored).data_type()
            {
                return None;
            }
            DirectColumn::new(file, stored, (&slice.rows, &gaps), &charges, latest[slot].clone())
        };
        let mut needs_all_rows = Vec::from_iter(plan.columns.iter().map(|column| column.is_output && !defers_outputs));
        let mut inputs = Vec::new();
        for (slot, _) in &plan.inputs {
            let input = match slice.origins[*slot] {
                ColumnOrigin::Stored(stored)
                    if may_defer
                        && !needs_all_rows[*slot]
                        && is_read_as_stored(&plan.columns[*slot], types.field(stored).data_type()) =>
                {
                    // A block of long strings is split by the sizes of its arrays.
                    pages(*slot, stored).take_if(|pages| plan.whole_blocks || pages.has_short_texts())
                }
                _ => None,
            };
            needs_all_rows[*slot] |= input.is_none();
            inputs.push(input);
        }
        if gaps.is_empty() {
            DirectColumn::read_together(inputs.iter_mut().flatten(), !plan.predicates.is_empty());
        }
        let mut left = Vec::new();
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
            let pages = if plan.columns.len() <= ARRAY_COLUMNS_MAX { pages(slot, stored) } else { None };
            match pages.and_then(OutputColumn::new).map(Box::new) {
                Some(pages) if needs_all_rows => ArraySource::Pages(pages),
                Some(pages) => ArraySource::Deferred(pages),
                None => {
                    left.push(stored);
                    ArraySource::Arrow(stored)
                }
            }
        };
        let arrays = needs_all_rows.into_iter().enumerate().map(source).collect();
        left.sort_unstable();
        let arrow =
            if left.is_empty() { None } else { Some((ArrowRows::new(plan, slice, (types, &left), &gaps)?, left)) };
        Ok(Self { arrays, inputs, arrow, gaps })
    }

    /// Returns whether no deferred column needs to access the file any more.
    pub(super) fn is_in_memory(&self) -> bool {
        self.inputs.iter().flatten().all(DirectColumn::is_in_memory)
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

fn gaps(plan: &ScanPlan, slice: &FileSlice) -> Arc<[Range<u64>]> {
    let Some(file) = slice.file.parquet() else { return Arc::default() };
    let is_nested = |column: &PlannedColumn| column.field.data_type().is_nested();
    // Statistics describe a column only if formulas read it in the file's own type.
    let origin_of = |index: usize| {
        let slot = plan.columns.binary_search_by_key(&index, |column| column.index).ok()?;
        Some(&slice.origins[slot]).filter(|origin| match origin {
            _ if is_nested(&plan.columns[slot]) => false,
            ColumnOrigin::Stored(stored) => keeps_values(&plan.columns[slot], file.types().field(*stored).data_type()),
            ColumnOrigin::Constant(_) => true,
        })
    };
    // The Arrow reader cannot skip the pages of a nested column.
    let whole_groups = plan.columns.iter().any(is_nested);
    excluded_rows(file, &slice.rows, whole_groups, &plan.predicates, &origin_of).into()
}

/// Returns whether formulas see the same values in a column of the type `stored` as after its conversion to the table's
/// type, if that conversion succeeds.
fn keeps_values(column: &PlannedColumn, stored: &DataType) -> bool {
    let common = column.field.data_type();
    // Formulas see these as ints in the table's unit.
    let counts_units = matches!(common, DataType::Time32(_) | DataType::Time64(_) | DataType::Duration(_));
    [stored, common].map(default_type) == [Some(column.ty); 2] && (stored == common || !counts_units)
}

/// Returns whether a column of the type `stored` needs no conversion for formulas. One to nanoseconds can overflow.
fn is_read_as_stored(column: &PlannedColumn, stored: &DataType) -> bool {
    let common = column.field.data_type();
    let may_overflow = stored != common && matches!(common, DataType::Timestamp(TimeUnit::Nanosecond, _));
    keeps_values(column, stored) && !may_overflow
}
