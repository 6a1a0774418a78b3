//! All values of many groups, as words in a few large arrays: the kernel of quantiles.
//!
//! Rows are appended to a batch, and a full batch is partitioned by group. Unlike a list for each group, this never
//! moves a value again, and has no unused capacity.

use crate::encoding::Words;
use crate::prefetch::prefetch;
use std::sync::OnceLock;

/// A batch has this many rows per group, so that a group's values fill whole cache lines, within the two bounds.
const BATCH_ROWS_PER_GROUP: usize = 32;
const BATCH_ROWS_MIN: usize = 1 << 15;
const BATCH_ROWS_MAX: usize = 1 << 19;

/// The words of a batch, in the order of their groups.
#[derive(Clone, Debug)]
struct PartitionedBatch {
    words: Vec<u64>,
    ends: Vec<u32>,
}

impl PartitionedBatch {
    fn new(groups: &[u32], words: &[u64], count: usize) -> Self {
        let mut ends = vec![0_u32; count];
        for group in groups {
            let len = &mut ends[*group as usize];
            *len = len.wrapping_add(1);
        }
        let mut start = 0;
        for end in &mut ends {
            start += std::mem::replace(end, start);
        }
        let mut partitioned = vec![0; words.len()];
        for (group, word) in groups.iter().zip(words) {
            let end = &mut ends[*group as usize];
            partitioned[*end as usize] = *word;
            *end = end.wrapping_add(1);
        }
        Self { words: partitioned, ends }
    }

    #[inline]
    fn get(&self, group: usize) -> &[u64] {
        let Some(end) = self.ends.get(group) else { return &[] };
        &self.words[group.checked_sub(1).map_or(0, |before| self.ends[before] as usize)..*end as usize]
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct WordLog {
    full: Vec<PartitionedBatch>,
    /// The number of words of each group in `full`, and the greatest of these numbers.
    lens: Vec<usize>,
    longest: usize,
    /// The rows of the open batch.
    groups: Vec<u32>,
    words: Vec<u64>,
    /// The open batch, once it has been read.
    open: OnceLock<PartitionedBatch>,
}

impl WordLog {
    /// Appends rows, whose groups are below `count`.
    pub(super) fn push(&mut self, groups: &[u32], words: &[u64], count: usize) {
        self.open = OnceLock::new();
        self.lens.resize(count, 0);
        self.groups.extend_from_slice(groups);
        self.words.extend_from_slice(words);
        // A batch has an offset for each group, so it must not have fewer rows than there are groups.
        if self.words.len() >= (BATCH_ROWS_PER_GROUP * count).clamp(BATCH_ROWS_MIN, BATCH_ROWS_MAX).max(count) {
            let batch = PartitionedBatch::new(&self.groups, &self.words, count);
            for (group, len) in self.lens.iter_mut().enumerate() {
                *len += batch.get(group).len();
                self.longest = self.longest.max(*len);
            }
            self.full.push(batch);
            self.groups.clear();
            self.words.clear();
        }
    }

    /// Returns the number of words of the largest group, without those of the open batch.
    pub(super) fn longest(&self) -> usize {
        self.longest
    }

    /// Returns the words of a group.
    pub(super) fn words(&self, group: usize) -> Words {
        let open = self.open.get_or_init(|| PartitionedBatch::new(&self.groups, &self.words, self.lens.len()));
        let parts = self.full.iter().chain([open]).map(|batch| batch.get(group));
        let mut len = 0;
        for part in parts.clone() {
            part.iter().step_by(8).take(8).for_each(prefetch);
            len += part.len();
        }
        let mut words = Words::with_capacity(len);
        parts.filter(|part| !part.is_empty()).for_each(|part| words.extend_from_slice(part));
        words
    }

    /// Passes every word to `take` with its group, and frees each batch as soon as it is done.
    pub(super) fn drain(self, take: &mut dyn FnMut(usize, &[u64])) {
        let open = PartitionedBatch::new(&self.groups, &self.words, self.lens.len());
        for batch in self.full.into_iter().chain([open]) {
            (0..batch.ends.len()).for_each(|group| take(group, batch.get(group)));
        }
    }

    /// Returns the bytes in use, including those that reading the open batch needs.
    pub(super) fn memory_bytes(&self) -> usize {
        let full: usize = self.full.iter().map(|batch| size_of_val(&*batch.words) + size_of_val(&*batch.ends)).sum();
        full + size_of_val(&*self.lens) + size_of_val(&*self.groups) + 2 * size_of_val(&*self.words)
    }
}
