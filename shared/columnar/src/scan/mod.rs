//! Scans the rows that a shard reads from one file, and converts them to the table's columns.
//!
//! The scan advances by *segments*. A segment is the part of a block that lies in the file.

mod arrow_rows;
mod coded;
mod deferred_rows;
mod encoder;
mod plan;
mod sources;

pub(super) use plan::ScanPlan;

use super::cells::{Faults, copied_bytes, fill};
use super::constant::{repeat_row, repeated};
use super::guard::invalid;
use super::nested::values_of;
use super::retype::retyped;
use super::{ColumnOrigin, FileSlice, ROW_BYTES_AT_ONCE, ReadCheck, converted, null_bytes, unfolded_bytes};
use arrow_array::{ArrayRef, UInt32Array};
use arrow_schema::SchemaRef;
use quipu_kernel::budget::Charge;
use quipu_pages::ActiveScan;
use quipu_spec::block::Column;
use quipu_spec::job::Scalar;
use quipu_table_base::TableError;
use sources::{ArraySource, ColumnSources};
use std::ops::Range;
use std::sync::Arc;

/// A file slice with fewer rows than this is decoded completely and closed at once. This bounds the files that stay
/// open for one block.
const DEFERRED_ROWS_MIN: u64 = 512;

/// A block's column and its null flags.
pub(super) type BlockColumn<'b> = (&'b mut Column, &'b mut Option<Vec<bool>>);

/// The state of reading a [`FileSlice`].
pub(super) struct FileScan {
    sources: ColumnSources,
    active: ActiveScan,
    may_defer: bool,
    /// Whether the columns are decoded from last to first.
    pub(super) is_reversed: bool,
    origins: Vec<ColumnOrigin>,
    /// The types of the file's columns.
    types: SchemaRef,
    check: Option<ReadCheck>,
    /// Whether the file has been checked after its last access.
    is_verified: bool,
    /// The current segment. Like the other row numbers here, it is counted within the file.
    segment: Range<u64>,
    end: u64,
    /// The rows in `decoded`. They exceed the segment if they were too large for one block.
    decoded_rows: Range<u64>,
    /// For each slot whose rows are all decoded, its array in the file's type.
    decoded: Vec<Option<ArrayRef>>,
    decoded_charge: Charge,
    /// The segment's part of `decoded`, in the table's types.
    arrays: Vec<Option<ArrayRef>>,
    /// The memory charge for values of the segment that are copied.
    copies: Charge,
}

impl FileScan {
    /// Begins to scan a slice, whose columns are decoded as `types`.
    pub(super) fn new(plan: &ScanPlan, slice: FileSlice, types: SchemaRef) -> Result<Self, TableError> {
        let Range { start, end } = slice.rows;
        if start > end || end > slice.file.rows() {
            let error = invalid(plan.format, "it has too few rows; has the file changed?");
            return checked(slice.check.as_ref(), Err(error));
        }
        let may_defer = slice.check.is_none() || end - start >= DEFERRED_ROWS_MIN;
        let active = slice.kept.begin_scan(start..end);
        let sources = ColumnSources::new(plan, &slice, &types, may_defer);
        Ok(Self {
            sources: sources.or_else(|error| checked(slice.check.as_ref(), Err(error)))?,
            active,
            may_defer,
            is_reversed: slice.kept.next_is_reversed(),
            origins: slice.origins,
            types,
            check: slice.check,
            is_verified: false,
            segment: start..start,
            end,
            decoded_rows: start..start,
            decoded: Vec::new(),
            decoded_charge: plan.memory.charge(0)?,
            arrays: Vec::new(),
            copies: plan.memory.charge(0)?,
        })
    }

    /// Returns the number of rows in the current segment.
    pub(super) fn segment_len(&self) -> usize {
        (self.segment.end - self.segment.start) as usize
    }

    /// Returns the bytes of the strings and nested values that are decoded for the current segment.
    pub(super) fn segment_bytes(&self) -> u64 {
        self.arrays.iter().flatten().map(|array| unfolded_bytes(array)).sum()
    }

    /// Returns whether the current segment is the last one.
    pub(super) fn is_finished(&self) -> bool {
        self.segment.end == self.end
    }

    /// Returns whether the statistics rule out every row of the current segment.
    pub(super) fn is_pruned(&self) -> bool {
        super::statistics::covers(&self.sources.gaps, &self.segment)
    }

    /// Moves to the next segment, of at most `len` rows, and decodes the columns that cannot be deferred.
    pub(super) fn advance(&mut self, plan: &ScanPlan, len: usize) -> Result<(), TableError> {
        let advanced = self.next_segment(plan, len);
        self.checked(advanced)?;
        self.is_verified = self.is_finished() && self.sources.is_in_memory();
        if self.is_finished() && !self.may_defer {
            self.sources.close();
            self.check = None;
        }
        Ok(())
    }

    fn next_segment(&mut self, plan: &ScanPlan, len: usize) -> Result<(), TableError> {
        let start = self.segment.end;
        self.arrays.clear();
        self.copies.shrink_to(0);
        if start == self.decoded_rows.end {
            self.decode(plan, start..self.end.min(start + self.sources.rows_at_once.min(len as u64)))?;
        }
        let offset = (start - self.decoded_rows.start) as usize;
        let mut len = (self.decoded_rows.end - start) as usize;
        if !plan.whole_blocks {
            len = rows_within(&Vec::from_iter(self.decoded.iter().flatten().map(|all| all.slice(offset, len))), len);
        }
        self.segment = start..start + len as u64;
        self.active.advance(&self.segment);
        for slot in 0..self.decoded.len() {
            let own = self.decoded[slot].as_ref().map(|all| all.slice(offset, len));
            let own = own.map(|own| self.in_table_type(plan, slot, own)).transpose()?;
            self.arrays.push(own);
        }
        Ok(())
    }

    fn decode(&mut self, plan: &ScanPlan, mut rows: Range<u64>) -> Result<(), TableError> {
        self.decoded.clear();
        self.decoded_charge.shrink_to(0);
        let mut batch = None;
        if let Some((reader, columns)) = &mut self.sources.arrow {
            let (read, _) = batch.insert((reader.read((rows.end - rows.start) as usize)?, &*columns));
            rows.end = rows.start + read.num_rows() as u64;
        }
        self.decoded = map_slots(plan, self.is_reversed, |slot| {
            Ok(match (&mut self.sources.arrays[slot], &batch) {
                (ArraySource::Arrow(stored), Some((batch, columns))) => {
                    let array = batch.columns().get(columns.partition_point(|other| other < stored));
                    Some(array.cloned().ok_or_else(|| invalid(plan.format, "it misses a column"))?)
                }
                (ArraySource::Pages(pages), _) => {
                    let array = pages.read(&rows, None, None)?;
                    plan.memory.grow(&mut self.decoded_charge, array.get_buffer_memory_size() as u64)?;
                    Some(array)
                }
                _ => None,
            })
        })?;
        self.decoded_rows = rows;
        Ok(())
    }

    /// Converts a decoded array to the table's type. String views are kept unless the caller needs exact types.
    fn in_table_type(&mut self, plan: &ScanPlan, slot: usize, array: ArrayRef) -> Result<ArrayRef, TableError> {
        let ColumnOrigin::Stored(stored) = self.origins[slot] else { return Ok(array) };
        let (own, column) = (self.types.field(stored).data_type(), &plan.columns[slot]);
        if own == column.field.data_type() && !(plan.decode.is_typed() && column.is_output) {
            return Ok(array);
        }
        plan.memory.grow(&mut self.copies, unfolded_bytes(&array))?;
        let array = retyped(&array, own).map_err(|error| invalid(plan.format, error))?;
        converted(&array, &column.field, &mut |bytes| Ok(plan.memory.grow(&mut self.copies, bytes)?))
    }

    /// Returns whether the block's column `index` may be read for only some rows of the segment. That requires that
    /// none of its cells can cause a row error.
    pub(super) fn may_defer(&mut self, plan: &ScanPlan, index: usize) -> Result<bool, TableError> {
        match &mut self.sources.inputs[index] {
            Some(pages) => pages.is_faultless(&self.segment).or_else(|error| self.checked(Err(error))),
            None if matches!(self.sources.arrays[plan.inputs[index].0], ArraySource::Coded(_)) => Ok(false),
            None => Ok(self.arrays[plan.inputs[index].0].is_none()),
        }
    }

    /// Replaces the block's column `index` with the segment's rows, or with those at `offsets`. `first_row` is the
    /// table's number of the segment's first row.
    pub(super) fn read_input(
        &mut self,
        plan: &ScanPlan,
        index: usize,
        (first_row, offsets): (u64, Option<&[u32]>),
        (values, nulls): BlockColumn<'_>,
        faults: &mut Faults,
    ) -> Result<(), TableError> {
        let (slot, column) = &plan.inputs[index];
        if let Some(pages) = &mut self.sources.inputs[index] {
            let read = pages.read((column, first_row), (&self.segment, offsets), (&mut *values, nulls), faults);
            self.checked(read)?;
            // The strings can be charged after their copy, because they are no larger than their charged pages.
            let copied = if let Column::String(texts) = values { texts.memory_bytes() } else { 0 };
            return Ok(plan.memory.grow(&mut self.copies, copied as u64)?);
        }
        if let ArraySource::Coded(coded) = &self.sources.arrays[*slot] {
            *values = coded.read(&self.segment, nulls);
            return Ok(());
        }
        let is_constant = self.arrays[*slot].is_none();
        let array = self.read_array(plan, *slot, is_constant.then_some(&[0]))?;
        let array = values_of(&array, &column.name).map_err(|error| invalid(plan.format, error))?;
        plan.memory.grow(&mut self.copies, copied_bytes(&array))?;
        fill(&array, column, first_row, values, nulls, faults);
        if is_constant {
            repeat_row(values, nulls, offsets.map_or(self.segment_len(), <[u32]>::len));
        }
        Ok(())
    }

    /// Returns values that enclose those of a deferred slot in the segment, if the statistics have them.
    pub(super) fn bounds(&self, plan: &ScanPlan, slot: usize) -> Option<ArrayRef> {
        let ArraySource::Deferred(pages) = &self.sources.arrays[slot] else { return None };
        pages.bounds(&self.segment, plan.columns[slot].field.data_type())
    }

    /// Returns a slot's array for the segment's rows, and keeps it, because a page decoder cannot read rows again.
    pub(super) fn keep_array(&mut self, plan: &ScanPlan, slot: usize) -> Result<ArrayRef, TableError> {
        self.sources.separate(slot);
        let array = self.read_array(plan, slot, None)?;
        Ok(Arc::clone(self.arrays[slot].insert(array)))
    }

    /// Returns a slot's array for the segment's rows, or for those at `offsets`.
    pub(super) fn read_array(
        &mut self,
        plan: &ScanPlan,
        slot: usize,
        offsets: Option<&[u32]>,
    ) -> Result<ArrayRef, TableError> {
        let len = offsets.map_or(self.segment_len(), <[u32]>::len);
        match (&self.arrays[slot], &mut self.sources.arrays[slot], offsets) {
            (Some(array), ..) => selected(plan, array, offsets),
            (None, &mut ArraySource::DeferredArrow { reader, stored }, _) => {
                let all = self.sources.deferred[reader].read(plan, stored, &self.segment);
                let read = all.and_then(|all| self.in_table_type(plan, slot, selected(plan, &all, offsets)?));
                self.checked(read)
            }
            (None, ArraySource::Constant(value), _) => {
                let ty = plan.columns[slot].field.data_type();
                let text = if let Scalar::String(text) = value { text.len() as u64 } else { 0 };
                plan.memory.grow(&mut self.copies, null_bytes(ty).saturating_add(text).saturating_mul(len as u64))?;
                Ok(repeated(value, ty, len))
            }
            (None, ArraySource::Deferred(pages), _) => {
                let wanted = match self.origins[slot] {
                    ColumnOrigin::Stored(stored) if plan.decode.is_typed() && plan.columns[slot].is_output => {
                        Some(self.types.field(stored).data_type())
                    }
                    _ => None,
                };
                let read = pages.read(&self.segment, offsets, wanted).and_then(|array| {
                    plan.memory.grow(&mut self.copies, array.get_buffer_memory_size() as u64)?;
                    self.in_table_type(plan, slot, array)
                });
                self.checked(read)
            }
            (None, ..) => unreachable!("every output and every input without a page decoder has an array"),
        }
    }

    /// Checks that the file has not changed, after a failed read and after each access for the last segment.
    fn checked<T>(&self, read: Result<T, TableError>) -> Result<T, TableError> {
        if read.is_err() || (self.is_finished() && !self.is_verified) {
            checked(self.check.as_ref(), read)
        } else {
            read
        }
    }
}

fn selected(plan: &ScanPlan, array: &ArrayRef, offsets: Option<&[u32]>) -> Result<ArrayRef, TableError> {
    let Some(offsets) = offsets else { return Ok(Arc::clone(array)) };
    arrow_select::take::take(array, &UInt32Array::from(offsets.to_vec()), None)
        .map_err(|error| invalid(plan.format, error))
}

/// Reads each of the plan's columns. In either order, an error is that of the first column that fails.
pub(super) fn map_slots<T>(
    plan: &ScanPlan,
    is_reversed: bool,
    read: impl FnMut(usize) -> Result<T, TableError>,
) -> Result<Vec<T>, TableError> {
    let slots = 0..plan.columns.len();
    if is_reversed {
        Vec::from_iter(slots.rev().map(read)).into_iter().rev().collect()
    } else {
        slots.map(read).collect()
    }
}

fn checked<T>(check: Option<&ReadCheck>, read: Result<T, TableError>) -> Result<T, TableError> {
    match (check, read) {
        (None, read) => read,
        (Some(check), Ok(value)) => check(Ok(())).map(|()| value),
        (Some(check), Err(error)) => Err(check(Err(error)).expect_err("a check never turns an error into a success")),
    }
}

/// Returns how many of the `len` rows of `arrays` fit in [`ROW_BYTES_AT_ONCE`], and at least one.
pub(super) fn rows_within(arrays: &[ArrayRef], len: usize) -> usize {
    if arrays.iter().map(|array| unfolded_bytes(array)).sum::<u64>() <= ROW_BYTES_AT_ONCE {
        return len;
    }
    let mut bytes = 0;
    let fits = |row: &usize| {
        bytes += arrays.iter().map(|array| unfolded_bytes(&array.slice(*row, 1))).sum::<u64>();
        bytes <= ROW_BYTES_AT_ONCE
    };
    (0..len).take_while(fits).count().max(1)
}
