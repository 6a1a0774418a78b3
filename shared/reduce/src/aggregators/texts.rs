//! The kernel of `first`, `last`, `min` and `max` of strings.
//!
//! The strings of all groups share one buffer, and a candidate is compared where it lies, in its block or its partial.
//! So neither a row nor a group needs an allocation. Groups may share one copy of a string from a small dictionary.

use super::states::{AnyStates, groups_of_values, has_all_values};
use super::{AggregateResult, AggregateRows, NO_GROUP, PassNeed};
use crate::ReduceError;
use crate::cells::{put_text, take_text};
use crate::encoding::{count_bytes, put_count, slice_bytes, take_count};
use crate::prefetch::{ROWS_AHEAD, is_beyond_cache, prefetch_at};
use foldhash::fast::RandomState;
use quipu_spec::block::{Column, Texts};
use quipu_spec::job::{Reduction, Scalar};
use std::collections::HashMap;
use std::hash::BuildHasher;
use std::ops::Range;

/// A string is padded to a multiple of this size, so that one of a similar length can overwrite it.
const ALIGNMENT_BYTES: usize = 16;
/// The bytes of displaced strings are freed when they exceed both this size and a quarter of the memory in use.
const GARBAGE_BYTES_MIN: usize = 64 << 10;
/// Limit on the bytes of the strings that groups share, and of the dictionaries that they come from.
const SHARED_BYTES_MAX: usize = 128 << 10;
/// The bit of [`TextSlot::start`] that marks an offset in [`SharedTexts::bytes`].
const SHARED: usize = 1 << (usize::BITS - 1);

/// Which string of a group is kept.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum TextChoice {
    First,
    Last,
    Min,
    Max,
}

/// A group's string: its row, and its span of [`TextStates::bytes`] or of the shared strings.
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

    /// Returns whether the slot has a span of [`TextStates::bytes`]. A free slot has none.
    fn owns_bytes(self) -> bool {
        self.start < SHARED
    }

    fn capacity(self) -> usize {
        self.len.next_multiple_of(ALIGNMENT_BYTES)
    }
}

/// Interned strings, which are never overwritten or freed.
#[derive(Clone, Debug, Default)]
struct SharedTexts {
    bytes: Vec<u8>,
    /// The offset of each string, by its hash.
    starts: HashMap<u64, usize, RandomState>,
}

impl SharedTexts {
    /// Returns the offset of `text`, unless it is new and does not fit, or another string has its hash.
    fn intern(&mut self, text: &[u8]) -> Option<usize> {
        let hash = self.starts.hasher().hash_one(text);
        if let Some(start) = self.starts.get(&hash) {
            return self.bytes[*start..].starts_with(text).then_some(*start);
        }
        let start = Some(self.bytes.len()).filter(|start| start + text.len() <= SHARED_BYTES_MAX)?;
        self.bytes.extend_from_slice(text);
        self.starts.insert(hash, start);
        Some(start)
    }
}

/// Stands in for the states of an aggregator of [`super::ranked`], with the same serialized form.
#[derive(Clone, Debug)]
pub(super) struct TextStates {
    choice: TextChoice,
    slots: Vec<TextSlot>,
    bytes: Vec<u8>,
    shared: SharedTexts,
    /// The length that `bytes` would have if no string were shared. A partial repeats a shared string for each group,
    /// so this is the size that is charged, and that ends a shard.
    charged_bytes: usize,
    garbage_bytes: usize,
    /// The aggregator's own states. They take over, and `is_general` is set, at the first input that is not a string
    /// column or the valid state of a string.
    general: Box<dyn AnyStates>,
    is_general: bool,
}

impl TextStates {
    pub(super) fn new(choice: TextChoice, general: Box<dyn AnyStates>) -> Self {
        let (slots, bytes, shared) = Default::default();
        Self { choice, slots, bytes, shared, charged_bytes: 0, garbage_bytes: 0, general, is_general: false }
    }

    #[inline(always)]
    fn text(&self, slot: TextSlot) -> &[u8] {
        let bytes = if slot.owns_bytes() { &self.bytes } else { &self.shared.bytes };
        &bytes[slot.start & !SHARED..][..slot.len]
    }

    #[inline(always)]
    fn offer<'a>(&mut self, group: usize, row: u64, may_share: bool, text: impl Fn() -> &'a [u8]) {
        let known = self.slots[group];
        let wins = match self.choice {
            _ if known.is_free() => true,
            TextChoice::First => row <= known.row,
            TextChoice::Last => row > known.row,
            TextChoice::Min => text().cmp(self.text(known)).then(row.cmp(&known.row)).is_le(),
            TextChoice::Max => self.text(known).cmp(text()).then(row.cmp(&known.row)).is_le(),
        };
        if wins {
            self.replace(group, row, may_share, text());
        }
    }

    fn replace(&mut self, group: usize, row: u64, may_share: bool, text: &[u8]) {
        let known = self.slots[group];
        let mut slot = TextSlot { row, start: known.start, len: text.len() };
        let fits = slot.capacity() <= known.capacity();
        if fits {
            self.garbage_bytes += known.capacity() - slot.capacity();
        } else {
            self.garbage_bytes += known.capacity();
            self.charged_bytes += slot.capacity();
        }
        if fits && known.owns_bytes() {
            self.bytes[slot.start..][..slot.len].copy_from_slice(text);
        } else if may_share
            && slot.len > ALIGNMENT_BYTES
            && let Some(start) = self.shared.intern(text)
        {
            slot.start = start | SHARED;
        } else {
            slot.start = self.bytes.len();
            self.bytes.extend_from_slice(text);
            // A fixed-length copy compiles without a call to `memset`.
            self.bytes.extend_from_slice(&[0; ALIGNMENT_BYTES]);
            self.bytes.truncate(slot.start + slot.capacity());
        }
        self.slots[group] = slot;
        if self.garbage_bytes > GARBAGE_BYTES_MIN.max(self.memory_bytes() / 4) {
            self.free_garbage();
        }
    }

    #[cold]
    fn free_garbage(&mut self) {
        let mut kept = Vec::with_capacity(self.bytes.len());
        for slot in self.slots.iter_mut().filter(|slot| slot.owns_bytes()) {
            let start = std::mem::replace(&mut slot.start, kept.len());
            kept.extend_from_slice(&self.bytes[start..][..slot.capacity()]);
        }
        self.charged_bytes -= self.garbage_bytes;
        (self.bytes, self.garbage_bytes) = (kept, 0);
    }

    #[inline(always)]
    fn prefetch_text(&self, group: usize) {
        if let Some(slot) = self.slots.get(group) {
            let start = if slot.owns_bytes() { slot.start } else { 0 };
            prefetch_at(&self.bytes, start);
            prefetch_at(&self.bytes, start + slot.len);
        }
    }

    fn push_texts(&mut self, rows: &AggregateRows<'_>, groups: &[u32], texts: &Texts) {
        let prefetches = is_beyond_cache(&self.slots);
        let may_share = self.charged_bytes > 2 * SHARED_BYTES_MAX
            && matches!(texts, Texts::Coded { dictionary, .. } if dictionary.memory_bytes() <= SHARED_BYTES_MAX);
        for (row, group) in groups.iter().enumerate() {
            if prefetches && let Some(later) = groups.get(row + ROWS_AHEAD) {
                prefetch_at(&self.slots, *later as usize);
                if self.choice != TextChoice::First {
                    self.prefetch_text(groups[row + ROWS_AHEAD / 2] as usize);
                }
            }
            if *group != NO_GROUP {
                self.offer(*group as usize, rows.number(row), may_share, || texts[row].as_bytes());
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
        self.offer(group, row, false, || text);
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
        (self.slots, self.bytes, self.shared) = Default::default();
        self.is_general = true;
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

    fn replace_all(&mut self, count: usize, entries: &mut [(usize, &[u8])]) -> Option<()> {
        if self.is_general {
            return self.general.replace_all(count, entries);
        }
        self.slots.clear();
        self.bytes.clear();
        (self.charged_bytes, self.garbage_bytes) = (0, 0);
        self.resize(count);
        entries.iter_mut().try_for_each(|(group, bytes)| self.absorb(*group, bytes))
    }

    fn number_results(&self, _: Range<usize>, _: &Reduction, _: &mut Column) {}

    fn text_result(&self, group: usize, out: &mut Vec<u8>) -> Option<()> {
        self.slots.get(group).filter(|slot| !slot.is_free()).map(|slot| out.extend_from_slice(self.text(*slot)))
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
            (self.charged_bytes, self.garbage_bytes) = (0, 0);
        }
    }

    fn memory_bytes(&self) -> usize {
        if self.is_general { self.general.memory_bytes() } else { size_of_val(&*self.slots) + self.charged_bytes }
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
    fn shared_texts_match_copied_texts() {
        let ([mut shared, _], [mut copied, _]) = (both(4_000), both(4_000));
        // Together the dictionaries exceed the limit on shared strings. Every fourth block has none.
        for block in 0..16 {
            let text = |code: u32| format!("é{}", code * (1 + block / 2)).repeat(code as usize % 41);
            let groups = Vec::from_iter((0..3_000).map(|row| (block * 3_000 + row) * 7_919 % 4_000));
            let codes = (0..3_000).map(|row| row * (block + 1) % 499).collect();
            let coded = Texts::Coded { dictionary: std::sync::Arc::new((0..499).map(text).collect()), codes };
            let plain: Texts = coded.iter().collect();
            for (all, texts) in [(&mut shared, if block % 4 == 3 { &plain } else { &coded }), (&mut copied, &plain)] {
                let states =
                    (0..3_000).map(|row| if row % 9 == 0 { RowState::Null } else { RowState::Valid }).collect();
                let (first_row, column) = (u64::from(block) * 3_000, Column::String(texts.clone()));
                let values = Values { first_row, column, states, errors: Vec::new() };
                all.push(&Block::default(), &[&values], Some(&groups), None);
            }
            assert_eq!(shared.memory_bytes(), copied.memory_bytes());
            (0..4_000).for_each(|group| assert_eq!(outcome(&shared, group), outcome(&copied, group)));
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
