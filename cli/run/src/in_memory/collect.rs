//! Collects the rows of shards, which write their numbers directly into the result's columns.

use super::ResultBuffer;
use crate::hosted::CollectedRows;
use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_array::{Array, ArrayRef, BooleanArray, RecordBatch, RecordBatchOptions, make_array, new_empty_array};
use arrow_buffer::bit_chunk_iterator::UnalignedBitChunk;
use arrow_buffer::{BooleanBuffer, Buffer, NullBuffer, NullBufferBuilder};
use arrow_schema::{DataType, Fields, Schema};
use arrow_select::concat::concat;
use multiversion::multiversion;
use std::ops::Range;
use std::sync::Arc;

pub(super) struct RowCollector {
    fields: Fields,
    rows: Range<usize>,
    /// The rows per shard: a multiple of 64, unless there is only one shard.
    shard_rows: usize,
    /// For each numeric column, a buffer with a slot per input row. Each shard fills its own range from the start.
    buffers: Vec<Option<ResultBuffer>>,
    mask: Option<Vec<u64>>,
    /// The blocks of each shard.
    shards: Vec<Vec<CollectedBlock>>,
}

struct CollectedBlock {
    rows: usize,
    columns: Vec<CollectedColumn>,
}

pub(super) enum CollectedColumn {
    /// The values are already in the column's buffer. Only their null mask is kept here.
    Written(Option<NullBuffer>),
    Array(ArrayRef),
}

/// Takes the rows of one shard, in order.
pub(super) struct ShardCollector<'a> {
    pub(super) fields: &'a Fields,
    /// For each column of numbers, the space that is not filled yet.
    pub(super) spaces: Vec<Option<&'a mut [u64]>>,
    first_row: u64,
    mask: Option<&'a mut [u64]>,
    blocks: &'a mut Vec<CollectedBlock>,
}

/// Counts the set bits. Arrow's own count uses `popcnt` only if that feature is enabled at compile time.
#[multiversion(targets("x86_64+avx2+popcnt"))]
pub fn count_kept(mask: &BooleanBuffer) -> usize {
    let words = UnalignedBitChunk::new(mask.values(), mask.offset(), mask.len());
    let mut count = (words.prefix().unwrap_or(0).count_ones() + words.suffix().unwrap_or(0).count_ones()) as usize;
    for word in words.chunks() {
        count = count.wrapping_add(word.count_ones() as usize);
    }
    count
}

impl RowCollector {
    /// Creates a collector for the output of the input `rows`. With `is_numbered`, the last of `types` is the row number.
    pub(super) fn new(types: &Schema, rows: Range<u64>, shard_rows: u64, is_numbered: bool) -> Self {
        let (rows, shard_rows) = (rows.start as usize..rows.end as usize, shard_rows as usize);
        let fields = Fields::from(&types.fields()[..types.fields().len() - usize::from(is_numbered)]);
        let buffer = |ty: &DataType| {
            let is_number = matches!(ty, DataType::Int64 | DataType::Float64 | DataType::Timestamp(..));
            is_number.then(|| ResultBuffer::new(rows.len() * size_of::<u64>()))
        };
        Self {
            buffers: fields.iter().map(|field| buffer(field.data_type())).collect(),
            mask: is_numbered.then(|| vec![0; rows.len().div_ceil(64)]),
            shards: rows.clone().step_by(shard_rows).map(|_| Vec::new()).collect(),
            fields,
            rows,
            shard_rows,
        }
    }

    pub(super) fn shards(&mut self) -> impl Iterator<Item = ShardCollector<'_>> + Send {
        let (fields, len) = (&self.fields, self.shard_rows);
        let buffers = self.buffers.iter_mut().map(|buffer| Some(buffer.as_mut()?.values_mut::<u64>().chunks_mut(len)));
        let mut buffers = Vec::from_iter(buffers);
        let mut masks = self.mask.as_mut().map(|words| words.chunks_mut(len.div_ceil(64)));
        self.shards.iter_mut().zip(self.rows.clone().step_by(len)).map(move |(blocks, first_row)| ShardCollector {
            fields,
            spaces: buffers.iter_mut().map(|chunks| chunks.as_mut()?.next()).collect(),
            first_row: first_row as u64,
            mask: masks.as_mut().and_then(Iterator::next),
            blocks,
        })
    }

    /// Returns the rows, or `None` if a column is too large for one array.
    pub(super) fn finish(mut self) -> Option<CollectedRows> {
        let rows = self.shards.iter().flatten().map(|block| block.rows).sum();
        let columns = (0..self.fields.len()).map(|index| self.column(index, rows)).collect::<Option<_>>()?;
        let options = RecordBatchOptions::new().with_row_count(Some(rows));
        let batch = RecordBatch::try_new_with_options(Arc::new(Schema::new(self.fields)), columns, &options).ok()?;
        let mask = self.mask.map(|words| BooleanBuffer::new(Buffer::from_vec(words), 0, self.rows.len()));
        let kept = mask.as_ref().map_or(rows, count_kept);
        (kept == rows).then_some(CollectedRows { batch, mask })
    }

    fn column(&mut self, index: usize, rows: usize) -> Option<ArrayRef> {
        let empty = new_empty_array(self.fields[index].data_type());
        let (mut nulls, mut arrays) = (NullBufferBuilder::new(rows), Vec::new());
        for block in self.shards.iter().flatten() {
            match &block.columns[index] {
                CollectedColumn::Written(Some(own)) => nulls.append_buffer(own),
                CollectedColumn::Written(None) => nulls.append_n_non_nulls(block.rows),
                CollectedColumn::Array(array) => arrays.push(array.as_ref()),
            }
        }
        let Some(mut values) = self.buffers[index].take() else {
            return if arrays.is_empty() { Some(empty) } else { concat(&arrays).ok() };
        };
        if rows < self.rows.len() {
            let mut spread = std::mem::replace(&mut values, ResultBuffer::new(rows * size_of::<u64>()));
            let mut space = values.values_mut::<u64>();
            for (part, blocks) in spread.values_mut::<u64>().chunks(self.shard_rows).zip(&self.shards) {
                let len: usize = blocks.iter().map(|block| block.rows).sum();
                space.split_off_mut(..len)?.copy_from_slice(&part[..len]);
            }
        }
        let data = empty.to_data().into_builder().len(rows).buffers(vec![values.finish()]);
        data.nulls(nulls.finish()).build().ok().map(make_array)
    }
}

impl ShardCollector<'_> {
    /// Appends rows that an ordinary shard has computed.
    pub(super) fn push_batch(&mut self, batch: &RecordBatch) {
        let rows = batch.num_rows();
        if let Some(mask) = &mut self.mask {
            let (mut last, mut word) = (0, mask[0]);
            for number in batch.column(self.fields.len()).as_primitive::<Int64Type>().values() {
                let row = (number.cast_unsigned() - 1 - self.first_row) as usize;
                // The current word stays in a register.
                word = if row / 64 == last { word } else { mask[row / 64] } | 1 << (row % 64);
                (mask[row / 64], last) = (word, row / 64);
            }
        }
        let column = |(space, array): (&mut Option<&mut [u64]>, &ArrayRef)| {
            let Some(space) = space else { return CollectedColumn::Array(Arc::clone(array)) };
            space[..rows].copy_from_slice(&array.to_data().buffer::<u64>(0)[..rows]);
            CollectedColumn::Written(array.nulls().cloned())
        };
        let columns = self.spaces.iter_mut().zip(batch.columns()).map(column).collect();
        self.push(rows, columns);
    }

    /// Appends a block's `kept` rows, or all its rows for `None`. Its numeric values must already be in `spaces`.
    pub(super) fn push_block(
        &mut self,
        block: &Range<u64>,
        kept: Option<BooleanBuffer>,
        mut columns: Vec<CollectedColumn>,
    ) {
        let len = (block.end - block.start) as usize;
        let Some(kept) = kept.or_else(|| self.mask.is_some().then(|| BooleanBuffer::new_set(len))) else {
            return self.push(len, columns);
        };
        if let Some(mask) = &mut self.mask {
            let words = &mut mask[(block.start - self.first_row) as usize / 64..][..len.div_ceil(64)];
            words.iter_mut().zip(kept.bit_chunks().iter_padded()).for_each(|(to, from)| *to = from);
        }
        let rows = count_kept(&kept);
        if rows < kept.len() && !columns.is_empty() {
            let offsets = Vec::from_iter(kept.set_indices());
            for space in self.spaces.iter_mut().flatten() {
                offsets.iter().enumerate().for_each(|(to, from)| space[to] = space[*from]);
            }
            let bits = |all: &BooleanBuffer| BooleanBuffer::collect_bool(rows, |row| all.value(offsets[row]));
            let nulls = |all: Option<&NullBuffer>| all.map(|all| NullBuffer::new(bits(all.inner())));
            for column in &mut columns {
                match column {
                    CollectedColumn::Written(all) => *all = nulls(all.as_ref()),
                    CollectedColumn::Array(all) => {
                        *all = Arc::new(BooleanArray::new(bits(all.as_boolean().values()), nulls(all.nulls())));
                    }
                }
            }
        }
        self.push(rows, columns);
    }

    fn push(&mut self, rows: usize, columns: Vec<CollectedColumn>) {
        for ((space, column), field) in self.spaces.iter_mut().zip(&columns).zip(self.fields) {
            let values = space.as_mut().and_then(|space| space.split_off_mut(..rows));
            if let (Some(values), CollectedColumn::Written(Some(valid))) = (values, column) {
                let filler = if field.data_type().is_floating() { f64::NAN.to_bits() } else { 0 };
                (!valid.inner()).set_indices().for_each(|row| values[row] = filler);
            }
        }
        self.blocks.push(CollectedBlock { rows, columns });
    }
}
