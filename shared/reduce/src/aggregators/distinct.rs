//! `distinct`: counts with an exact set of the values' hashes while that set is small, and with a HyperLogLog sketch
//! once it is large.
//!
//! Which of the two is used depends only on the set of values, not on the order of insertions and merges.

use super::{AggregateResult, AggregateRows, Aggregator, Numeric};
use crate::ReduceError;
use crate::encoding::{Words, ordered_bits, put_slice, put_sorted, take_slice, take_words};
use crate::key_column::decimal_key;
use crate::limits::DISTINCT_EXACT_MAX;
use crate::prefetch::prefetch_aligned;
use crate::radix::sort_words;
use quipu_spec::block::{Column, Texts};
use quipu_spec::job::{Reduction, Scalar};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

const REGISTER_BITS: u32 = 16;
const REGISTERS: usize = 1 << REGISTER_BITS;
/// The highest value of a HyperLogLog register.
const RANK_MAX: usize = 65 - REGISTER_BITS as usize;
/// After duplicates are removed, a list of hashes gets this many times its length as capacity, within the two bounds.
const GROWTH: usize = 4;
const HASHES_MIN: usize = 4;
const HASHES_MAX: usize = 2 * DISTINCT_EXACT_MAX;
/// A list of up to this capacity is searched before a hash is appended.
const SEARCHED_MAX: usize = 16;

#[derive(Clone, Debug)]
pub(super) struct DistinctAggregator {
    pub(super) exact: bool,
}

#[derive(Clone, Debug, Default)]
pub(super) struct SeenValues {
    /// The hashes, in any order. Duplicates are removed when the list is at its capacity.
    hashes: Vec<u64>,
    /// The HyperLogLog registers. Empty while the values are still counted exactly in `hashes`.
    registers: Vec<u8>,
}

impl SeenValues {
    /// Inserts a hash unless that needs more memory. Returns whether it did.
    #[inline(always)]
    fn insert_quickly(&mut self, hash: u64) -> bool {
        if self.hashes.capacity() <= SEARCHED_MAX {
            if let Some(register) = self.registers.get_mut(hash as usize % REGISTERS) {
                *register = (*register).max((hash | (REGISTERS as u64 - 1)).leading_zeros() as u8 + 1);
                return true;
            }
            if self.hashes.iter().fold(false, |is_known, known| is_known | (*known == hash)) {
                return true;
            }
        }
        let fits = self.hashes.len() < self.hashes.capacity();
        if fits {
            self.hashes.push(hash);
        }
        fits
    }

    #[inline]
    fn insert(&mut self, hash: u64) {
        while !self.insert_quickly(hash) {
            self.reserve(1);
        }
    }

    /// Ensures capacity for `more` hashes, unless deduplication switches the state to HyperLogLog registers.
    fn reserve(&mut self, more: usize) {
        if self.hashes.len() + more > self.hashes.capacity() {
            self.settle();
            if self.registers.is_empty() {
                let len = self.hashes.len();
                self.hashes.reserve_exact(more.max((GROWTH * len).clamp(HASHES_MIN, HASHES_MAX) - len));
            }
        }
    }

    /// Removes duplicates, and switches to HyperLogLog registers if too many hashes remain.
    fn settle(&mut self) {
        let len = sort_unique(&mut self.hashes);
        self.hashes.truncate(len);
        if len > DISTINCT_EXACT_MAX {
            self.begin_registers();
        }
    }

    /// Calls `read` with the distinct hashes and the registers that the state would have after [`Self::settle`].
    #[inline(always)]
    fn read_settled<T>(&self, read: impl FnOnce(&mut [u64], &[u8]) -> T) -> T {
        if self.hashes.len() > DISTINCT_EXACT_MAX {
            let mut settled = self.clone();
            settled.settle();
            return read(&mut settled.hashes, &settled.registers);
        }
        let mut hashes = Words::from_slice(&self.hashes);
        let len = sort_unique(&mut hashes);
        read(&mut hashes[..len], &self.registers)
    }

    fn begin_registers(&mut self) {
        self.registers.resize(REGISTERS, 0);
        std::mem::take(&mut self.hashes).into_iter().for_each(|hash| self.insert(hash));
    }

    /// Estimates the distinct count with the improved raw estimator of Ertl 2017 ("New cardinality estimation
    /// algorithms for HyperLogLog sketches"), which needs no bias table. Saturated registers need no correction,
    /// because no job has enough rows to saturate a 48-bit rank.
    fn estimate(registers: &[u8]) -> f64 {
        let mut counts = [0.0; RANK_MAX + 1];
        registers.iter().for_each(|register| counts[usize::from(*register).min(RANK_MAX)] += 1.0);
        let m = REGISTERS as f64;
        let (mut power, mut weight) = (counts[0] / m, 1.0);
        let mut empty = power;
        for _ in 0..2 * REGISTER_BITS {
            power *= power;
            empty += power * weight;
            weight *= 2.0;
        }
        let filled = counts[1..].iter().rev().fold(0.0, |sum, count| (sum + count) / 2.0);
        m * m / (2.0 * std::f64::consts::LN_2) / (filled + m * empty)
    }
}

/// Moves the distinct hashes to the front, in ascending order, and returns their number.
fn sort_unique(hashes: &mut [u64]) -> usize {
    sort_words(hashes);
    // Unlike `Vec::dedup`, this loop has no unpredictable branch.
    let (mut last, mut len) = (hashes.first().map_or(0, |first| !first), 0);
    for at in 0..hashes.len() {
        let hash = hashes[at];
        hashes[len] = hash;
        len += usize::from(hash != std::mem::replace(&mut last, hash));
    }
    len
}

/// Hashes a value. XXH3 of eight bytes is a permutation, so two ints, or two floats, never collide.
fn hash_of(value: &Scalar) -> u64 {
    match (value, Numeric::from_scalar(value)) {
        (Scalar::String(text), _) => xxh3_64(text.as_bytes()),
        (Scalar::Decimal(x), _) => xxh3_64(&decimal_key(*x)),
        (_, number) => hash_number(number),
    }
}

#[inline(always)]
fn hash_number(number: Numeric) -> u64 {
    match number {
        Numeric::Int(x) => xxh3_64_with_seed(&x.to_le_bytes(), 0x5851_f42d_4c95_7f2d),
        Numeric::Float(x) => xxh3_64_with_seed(&ordered_bits(x + 0.0).to_le_bytes(), 0x1405_7b7e_f767_814f),
    }
}

impl Aggregator for DistinctAggregator {
    type State = SeenValues;
    const IGNORES_REPEATS: bool = true;

    fn add(&self, state: &mut SeenValues, rows: &AggregateRows<'_>, row: usize) {
        state.insert(hash_of(&rows.values.column.get(row)));
    }

    fn words(&self, column: &Column) -> Option<Vec<u64>> {
        Some(match column {
            Column::Int(all) | Column::Date(all) | Column::Timestamp(all) => {
                all.iter().map(|x| hash_number(Numeric::Int(*x))).collect()
            }
            Column::Float(all) => all.iter().map(|x| hash_number(Numeric::Float(*x))).collect(),
            Column::String(Texts::Coded { dictionary, codes }) if dictionary.len() < codes.len() => {
                let hashes = Vec::from_iter(dictionary.iter().map(|text| xxh3_64(text.as_bytes())));
                codes.iter().map(|code| hashes[*code as usize]).collect()
            }
            Column::String(all) => all.iter().map(|text| xxh3_64(text.as_bytes())).collect(),
            Column::Decimal(all) => (0..all.len()).map(|row| xxh3_64(&decimal_key(all.get(row)))).collect(),
            Column::Boolean(all) => {
                let hashes = [false, true].map(|value| hash_of(&Scalar::Boolean(value)));
                all.iter().map(|value| hashes[usize::from(*value)]).collect()
            }
            Column::Mixed(_) => return None,
        })
    }

    fn add_words(&self, state: &mut SeenValues, hashes: &[u64]) {
        hashes.iter().for_each(|hash| state.insert(*hash));
    }

    #[inline(always)]
    fn add_word_quickly(&self, state: &mut SeenValues, hash: u64) -> bool {
        state.insert_quickly(hash)
    }

    fn clear(state: &mut SeenValues) {
        state.hashes.clear();
        state.registers = Vec::new();
    }

    fn write(&self, state: &SeenValues, out: &mut Vec<u8>) {
        state.read_settled(|hashes, registers| {
            put_slice(out, registers);
            put_sorted(out, hashes);
        });
    }

    fn absorb(&self, state: &mut SeenValues, bytes: &mut &[u8]) -> Option<()> {
        let registers = take_slice(bytes).filter(|registers| matches!(registers.len(), 0 | REGISTERS))?;
        if !registers.is_empty() {
            state.begin_registers();
            state.registers.iter_mut().zip(registers).for_each(|(mine, theirs)| *mine = (*mine).max(*theirs));
        }
        let hashes = take_words(bytes)?;
        state.reserve(hashes.len());
        if state.registers.is_empty() {
            state.hashes.extend(hashes);
        } else {
            hashes.for_each(|hash| state.insert(hash));
        }
        Some(())
    }

    fn result(&self, state: &SeenValues, _: &Reduction) -> Result<AggregateResult, ReduceError> {
        let count = state.read_settled(|hashes, registers| match registers {
            [] => Ok(hashes.len() as i64),
            _ if self.exact => Err(ReduceError::NeverExact),
            _ => Ok((SeenValues::estimate(registers).round() as i64).max(DISTINCT_EXACT_MAX as i64 + 1)),
        })?;
        Ok(AggregateResult::Scalar(Scalar::Int(count)))
    }

    fn prefetch_heap(state: &SeenValues) {
        prefetch_aligned(&state.hashes, state.hashes.len().saturating_sub(1));
    }

    fn heap_bytes(state: &SeenValues) -> usize {
        state.hashes.capacity() * size_of::<u64>() + state.registers.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quipu_spec::block::Decimals;
    use quipu_spec::decimal::Decimal;

    #[test]
    fn decimal_and_boolean_columns_have_the_hashes_of_their_values() {
        let any = Decimals::Any(["1.5", "-7", "0.000"].map(|text| Decimal::parse(text.as_bytes()).unwrap()).into());
        let scaled = Decimals::Scaled { units: vec![150, -700, 0], scale: 2 };
        let columns = [Column::Decimal(any), Column::Decimal(scaled), Column::Boolean(vec![true, false, true])];
        let words = |column| DistinctAggregator { exact: true }.words(column);
        assert_eq!(words(&columns[0]), words(&columns[1]));
        for column in &columns {
            assert_eq!(words(column), Some((0..3).map(|row| hash_of(&column.get(row))).collect()));
        }
    }
}
