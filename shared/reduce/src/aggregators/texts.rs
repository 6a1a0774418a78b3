//! The kernel of `first`, `last`, `min` and `max` of strings.
//!
//! The strings of all groups share one buffer, and a candidate is compared where it lies, in its block or its partial.
//! So neither a row nor a group needs an allocation.

use super::states::{AnyStates, groups_of_values, has_all_values};
use super::{AggregateResult, AggregateRows, NO_GROUP, PassNeed};
use crate::ReduceError;
use crate::cells::{put_text, take_text};
use crate::encoding::{count_bytes, put_count, slice_bytes, take_count};
use crate::prefetch::{ROWS_AHEAD, is_beyond_cache, prefetch_at};
use quipu_spec::block::{Column, Texts};
use quipu_spec::job::{Reduction, Scalar};

/// A string is padded to a multiple of this size, so that one of a similar length can overwrite it.
const ALIGNMENT_BYTES: usize = 16;
/// The bytes of displaced strings are freed when they exceed both this size and a quarter of the memory in use.
const GARBAGE_BYTES_MIN: usize = 64 << 10;

/// Which string of a group is kept.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum TextChoice {
    First,
    Last,
    Min,
    Max,
}

/// A group's string: its row, and its span of [`TextStates::bytes`].
#[derive(Clone, Copy, Debug)]
struct TextSlot {
    row: u64,
    start: usize,
    len: usize,
}

impl TextSlot {
    const FREE: Self = Self { row: 0, start: usize::MAX, len: 0 };

    fn is_free(self) -> bool {
        self.start == Self::FREE.start
    }

    fn capacity(self) -> usize {
        self.len.next_multiple_of(ALIGNMENT_BYTES)
    }
}

/// Stands in for the states of an aggregator of [`super::ranked`], with the same serialized form.
#[derive(Clone, Debug)]
pub(super) struct TextStates {
    choice: TextChoice,
    slots: Vec<TextSlot>,
    bytes: Vec<u8>,
    garbage_bytes: usize,
    /// The aggregator's own states. They take over, and `is_general` is set, at the first input that is not a string
    /// column or the valid state of a string.
    general: Box<dyn AnyStates>,
    is_general: bool,
}

impl TextStates {
    pub(super) fn new(choice: TextChoice, general: Box<dyn AnyStates>) -> Self {
        Self { choice, slots: Vec::new(), bytes: Vec::new(), garbage_bytes: 0, general, is_general: false }
    }

    #[inline(always)]
    fn text(&self, slot: TextSlot) -> &[u8] {
        &self.bytes[slot.start..][..slot.len]
    }

    #[inline(always)]
    fn offer<'a>(&mut self, group: usize, row: u64, text: impl Fn() -> &'a [u8]) {
        let known = self.slots[group];
        let wins = match self.choice {
            _ if known.is_free() => true,
            TextChoice::First => row <= known.row,
            TextChoice::Last => row > known.row,
            TextChoice::Min => text().cmp(self.text(known)).then(row.cmp(&known.row)).is_le(),
            TextChoice::Max => self.text(known).cmp(text()).then(row.cmp(&known.row)).is_le(),
        };
        if wins {
            self.replace(group, row, text());
        }
    }

    fn replace(&mut self, group: usize, row: u64, text: &[u8]) {
        let known = self.slots[group];
        let mut slot = TextSlot { row, start: known.start, len: text.len() };
        if known.is_free() || slot.capacity() > known.capacity() {
            slot.start = self.bytes.len();
            self.bytes.extend_from_slice(text);
            // A fixed-length copy compiles without a call to `memset`.
            self.bytes.extend_from_slice(&[0; ALIGNMENT_BYTES]);
            self.bytes.truncate(slot.start + slot.capacity());
            self.garbage_bytes += known.capacity();
        } else {
            self.bytes[slot.start..][..slot.len].copy_from_slice(text);
            self.garbage_bytes += known.capacity() - slot.capacity();
        }
        self.slots[group] = slot;
        if self.garbage_bytes > GARBAGE_BYTES_MIN.max(self.memory_bytes() / 4) {
            self.free_garbage();
        }
    }

    #[cold]
    fn free_garbage(&mut self) {
        let mut kept = Vec::with_capacity(self.bytes.len());
        for slot in self.slots.iter_mut().filter(|slot| !slot.is_free()) {
            let start = std::mem::replace(&mut slot.start, kept.len());
            kept.extend_from_slice(&self.bytes[start..][..slot.capacity()]);
        }
        (self.bytes, self.garbage_bytes) = (kept, 0);
    }

    #[inline(always)]
    fn prefetch_text(&self, group: usize) {
        if let Some(slot) = self.slots.get(group) {
            prefetch_at(&self.bytes, slot.start);
            prefetch_at(&self.bytes, slot.start + slot.len);
        }
    }

    fn push_texts(&mut self, rows: &AggregateRows<'_>, groups: &[u32], texts: &Texts) {
        let prefetches = is_beyond_cache(&self.slots);
        for (row, group) in groups.iter().enumerate() {
            if prefetches && let Some(later) = groups.get(row + ROWS_AHEAD) {
                prefetch_at(&self.slots, *later as usize);
                if self.choice != TextChoice::First {
                    self.prefetch_text(groups[row + ROWS_AHEAD / 2] as usize);
                }
            }
            if *group != NO_GROUP {
                self.offer(*group as usize, rows.number(row), || texts[row].as_bytes());
            }
        }
    }

    /// Merges a serialized state, and returns the bytes after it. Returns `None`, and merges nothing, unless the state
    /// is empty or holds a string.
    fn absorb_text<'a>(&mut self, group: usize, mut bytes: &'a [u8]) -> Option<&'a [u8]> {
        let (row, text) = match (bytes.split_off_first()?, self.choice) {
            (0, _) => return Some(bytes),
            (1, TextChoice::First | TextChoice::Last) => (take_count(&mut bytes)?, take_text(&mut bytes)?),
            (1, TextChoice::Min | TextChoice::Max) => {
                let (text, row) = (take_text(&mut bytes)?, take_count(&mut bytes)?);
                bytes.split_off_first().filter(|input_cells| **input_cells == 0)?;
                (row, text)
            }
            _ => return None,
        };
        self.offer(group, row, || text);
        Some(bytes)
    }

    /// Returns the general states, after moving all strings into them.
    #[cold]
    fn make_general(&mut self) -> &mut dyn AnyStates {
        let mut state = Vec::new();
        for group in 0..self.slots.len() {
            state.clear();
            self.write(group, &mut state);
            self.general.absorb(group, &mut &state[..]).expect("strings are written as valid states");
        }
        (self.slots, self.bytes, self.is_general) = (Vec::new(), Vec::new(), true);
        &mut *self.general
    }
}

impl AnyStates for TextStates {
    fn boxed(&self) -> Box<dyn AnyStates> {
        Box::new(self.clone())
    }

    fn resize(&mut self, groups: usize) {
        self.general.resize(groups);
        if !self.is_general {
            self.slots.resize(groups, TextSlot::FREE);
        }
    }

    fn push(&mut self, rows: &AggregateRows<'_>, groups: Option<&[u32]>) {
        let included = groups_of_values(rows, groups, has_all_values(rows));
        match &rows.values.column {
            Column::String(texts) if !self.is_general => self.push_texts(rows, &included, texts),
            // A column without values may have any type.
            _ if included.iter().all(|group| *group == NO_GROUP) => {}
            _ => self.make_general().push(rows, groups),
        }
    }

    fn write(&self, group: usize, out: &mut Vec<u8>) {
        if self.is_general {
            return self.general.write(group, out);
        }
        // Groups are usually written in order.
        self.prefetch_text(group + ROWS_AHEAD / 2);
        let slot = self.slots[group];
        out.push((!slot.is_free()).into());
        match self.choice {
            _ if slot.is_free() => {}
            TextChoice::First | TextChoice::Last => {
                put_count(out, slot.row);
                put_text(out, self.text(slot));
            }
            TextChoice::Min | TextChoice::Max => {
                put_text(out, self.text(slot));
                put_count(out, slot.row);
                // The row has no input cells.
                out.push(0);
            }
        }
    }

    fn written_bytes(&self, group: usize) -> Option<usize> {
        let slot = self.slots.get(group)?;
        // The count of rows, the cell's tag, and for a rank the count of input cells.
        let fixed = 2 + usize::from(matches!(self.choice, TextChoice::Min | TextChoice::Max));
        Some(if slot.is_free() { 1 } else { fixed + slice_bytes(slot.len) + count_bytes(slot.row) })
    }

    fn absorb(&mut self, group: usize, bytes: &mut &[u8]) -> Option<()> {
        if !self.is_general
            && let Some(rest) = self.absorb_text(group, bytes)
        {
            *bytes = rest;
            return Some(());
        }
        self.make_general().absorb(group, bytes)
    }

    fn result(&self, group: usize, reduction: &Reduction) -> Result<AggregateResult, ReduceError> {
        let Some(slot) = self.slots.get(group).filter(|slot| !slot.is_free()) else {
            return self.general.result(group, reduction);
        };
        let text = str::from_utf8(self.text(*slot)).map_err(|_| ReduceError::DAMAGED)?;
        Ok(AggregateResult::Scalar(Scalar::String(text.to_owned())))
    }

    fn short_result(&self, _: usize, _: &Reduction) -> Option<(i64, u8)> {
        None
    }

    fn write_next_pass(&self, group: usize, out: &mut Vec<u8>) -> PassNeed {
        // These aggregators start every pass with an empty state.
        self.general.write_next_pass(group, out)
    }

    fn reset(&mut self, group: usize) {
        if self.is_general {
            return self.general.reset(group);
        }
        self.garbage_bytes += std::mem::replace(&mut self.slots[group], TextSlot::FREE).capacity();
        if self.slots.len() == 1 {
            self.bytes.clear();
            self.garbage_bytes = 0;
        }
    }

    fn memory_bytes(&self) -> usize {
        if self.is_general { self.general.memory_bytes() } else { size_of_val(&*self.slots) + self.bytes.len() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::aggregators::Accumulators;
    use proptest::collection::vec;
    use proptest::prelude::{any, prop_assert_eq, proptest};
    use quipu_spec::block::{Block, RowState, Values};
    use quipu_spec::job::ColumnType;

    /// Returns accumulators that use the kernel, and ones that do not because their column has no known type.
    fn both(groups: usize) -> [Accumulators; 2] {
        let wanted = [&Reduction::First, &Reduction::Last, &Reduction::Min, &Reduction::Max].map(|own| (0, own));
        [&[ColumnType::String][..], &[]].map(|types| {
            let mut states = Accumulators::new(&wanted, types, &[], false);
            states.resize(groups);
            states
        })
    }

    /// Adds rows, each a group and a string. The string `b` stands for a null.
    fn push(all: &mut Accumulators, first_row: u64, rows: &[(u32, String)], is_mixed: bool) {
        let (groups, texts): (Vec<_>, Vec<_>) = rows.iter().cloned().unzip();
        let states = texts.iter().map(|text| if text == "b" { RowState::Null } else { RowState::Valid }).collect();
        let column = if is_mixed {
            Column::Mixed(texts.into_iter().map(Scalar::String).collect())
        } else {
            Column::String(texts.iter().collect())
        };
        all.push(&Block::default(), &[&Values { first_row, column, states, errors: Vec::new() }], Some(&groups), None);
    }

    fn outcome(states: &Accumulators, group: usize) -> (Vec<u8>, [Scalar; 4]) {
        let mut bytes = Vec::new();
        states.write(group, &mut bytes);
        let result = |index| match states.result(group, index) {
            Ok(AggregateResult::Scalar(value)) => value,
            _ => panic!("the result is not a scalar"),
        };
        (bytes, std::array::from_fn(result))
    }

    proptest! {
        #[test]
        fn texts_match_the_general_states(
            blocks in vec((0..300_u64, vec((0..4_u32, 0..4_usize, 0..5_usize), 0..12), 0..10), 0..5),
            (at, byte) in any::<(usize, u8)>(),
        ) {
            let [ours, theirs] = [0, 1].map(|side| {
                let (mut states, mut merged, mut seen) = (both(4)[side].clone(), both(1)[side].clone(), Vec::new());
                for (first_row, rows, kind) in &blocks {
                    let rows = rows.iter().map(|(group, text, n)| (*group, ["a", "b", "é", "\0€"][*text].repeat(n * n)));
                    push(&mut states, *first_row, &Vec::from_iter(rows), *kind == 0);
                    merged.reset(0);
                    for own in (0..4).map(|group| outcome(&states, group)) {
                        merged.absorb(0, &own.0).unwrap();
                        seen.extend([own, outcome(&merged, 0)]);
                    }
                }
                let mut damaged = outcome(&states, 0).0;
                let at = at % damaged.len();
                damaged[at] = byte;
                (seen, merged.absorb(0, &damaged).is_ok(), outcome(&merged, 0).0)
            });
            prop_assert_eq!(ours, theirs);
        }
    }

    #[test]
    fn displaced_texts_are_freed() {
        let row = |row: usize| (row as u32 % 3_000, row.to_string().repeat(row % 7 * (row % 11)));
        let rows = Vec::from_iter((0..60_000).map(row));
        let [mut ours, mut theirs] = both(3_000);
        push(&mut ours, 0, &rows, false);
        push(&mut theirs, 0, &rows, false);
        (0..3_000).for_each(|group| assert_eq!(outcome(&ours, group), outcome(&theirs, group)));
        let written: usize = (0..3_000).map(|group| outcome(&ours, group).0.len()).sum();
        assert!((written..2 * written).contains(&ours.memory_bytes()));
    }
}
