//! Joins the indexes of byte ranges, which workers deliver in any order, into the start of each block of rows.

use quipu_calc::table::BLOCK_BYTES_MAX;
use quipu_calc::table::range_index::{RangeIndex, STRIDE};
use quipu_spec::BLOCK_ROWS;
use std::collections::BTreeMap;
use std::ops::Range;

/// A block of rows begins `records_after` records after the one at `offset`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockStart {
    pub offset: u64,
    pub records_after: u8,
}

/// Only a sequential pass can index the file: a range was cut inside a record, is invalid, or is close to a limit.
#[derive(Debug, PartialEq, Eq)]
pub struct NeedsSequentialPass;

/// The index of a file as far as all its ranges have arrived.
#[derive(Debug, Default)]
pub struct IndexAssembly {
    /// Ranges that follow a missing one, by the start that was asked for, with the end that was asked for.
    waiting: BTreeMap<u64, (u64, Option<RangeIndex>)>,
    /// The end of the joined ranges as it was asked for, and as it was cut.
    asked_end: u64,
    end: u64,
    rows: u64,
    blocks: Vec<BlockStart>,
}

impl IndexAssembly {
    /// Adds a worker's output for the bytes that it was asked to index.
    pub fn add(&mut self, asked: Range<u64>, output: &[u8]) -> Result<(), NeedsSequentialPass> {
        self.waiting.insert(asked.start, (asked.end, postcard::from_bytes(output).ok().flatten()));
        // A range counts only after those before it, which prove that it starts between two records.
        while let Some((asked_end, index)) = self.waiting.remove(&self.asked_end) {
            index.and_then(|index| self.join(&index)).ok_or(NeedsSequentialPass)?;
            self.asked_end = asked_end;
        }
        Ok(())
    }

    fn join(&mut self, RangeIndex { bytes, records, steps }: &RangeIndex) -> Option<()> {
        let len = bytes.end.checked_sub(bytes.start).filter(|_| bytes.start == self.end)?;
        (*records <= len && steps.len() as u64 == records.div_ceil(STRIDE)).then_some(())?;
        // The exact size of a block is not known here, so the limit is applied with a margin.
        let fits =
            |blocks: &[BlockStart], end: u64| blocks.last().is_none_or(|last| end - last.offset <= BLOCK_BYTES_MAX / 2);
        let (mut offset, end_row) = (bytes.start, self.rows + records);
        for (step, row) in steps.iter().zip((self.rows..).step_by(STRIDE as usize)) {
            offset = offset.checked_add(*step).filter(|offset| *offset < bytes.end && fits(&self.blocks, *offset))?;
            let block_row = row.next_multiple_of(BLOCK_ROWS);
            if block_row < end_row.min(row + STRIDE) {
                self.blocks.push(BlockStart { offset, records_after: u8::try_from(block_row - row).ok()? });
            }
        }
        (self.end, self.rows) = (bytes.end, end_row);
        fits(&self.blocks, bytes.end).then_some(())
    }

    /// The blocks that are known to begin.
    pub fn blocks(&self) -> &[BlockStart] {
        &self.blocks
    }

    /// The number of rows in a file of this length, once all of it is joined.
    pub fn rows_of(&self, file_bytes: u64) -> Option<u64> {
        (self.end == file_bytes).then_some(self.rows)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The output for records of ten bytes each.
    fn output(rows: Range<u64>) -> Vec<u8> {
        let records = rows.end - rows.start;
        let steps = (0..records.div_ceil(STRIDE)).map(|step| step.min(1) * STRIDE * 10).collect();
        postcard::to_stdvec(&Some(RangeIndex { bytes: rows.start * 10..rows.end * 10, records, steps })).unwrap()
    }

    #[test]
    fn ranges_join_in_any_order() {
        let mut assembly = IndexAssembly::default();
        assembly.add(2..3, &output(8_192..13_000)).unwrap();
        assembly.add(0..1, &output(0..4_000)).unwrap();
        assert_eq!((assembly.blocks().len(), assembly.rows_of(130_000)), (1, None));
        assembly.add(1..2, &output(4_000..8_192)).unwrap();
        let rows = assembly.blocks().iter().map(|start| start.offset / 10 + u64::from(start.records_after));
        assert_eq!(rows.collect::<Vec<_>>(), [0, 4_096, 8_192, 12_288]);
        assert_eq!(assembly.rows_of(130_000), Some(13_000));
    }

    #[test]
    fn gaps_and_invalid_outputs_are_refused() {
        for second in [output(11..20), vec![0], vec![1, 0xff]] {
            let mut assembly = IndexAssembly::default();
            assembly.add(0..1, &output(0..10)).unwrap();
            assert_eq!(assembly.add(1..2, &second), Err(NeedsSequentialPass));
        }
    }
}
