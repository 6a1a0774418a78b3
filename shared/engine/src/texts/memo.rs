//! Memoises calls of row-by-row functions in which only one 64-bit argument varies, such as `date_format(d, "%Y")`.
//!
//! Built-in functions are pure, and each call has its own fuel, so a stored result equals a computed one.

use super::{CallArgument, Target, TextLimits, call_rows};
use crate::lanes::Lanes;
use quipu_ir::ExpensiveFunction;
use quipu_spec::block::{TextList, Texts};
use std::sync::Arc;

/// The maximum number of results, so that a memo holds no more strings than a block does.
const ENTRIES_MAX: usize = quipu_spec::BLOCK_ROWS as usize;
const SLOTS: usize = 4 * ENTRIES_MAX;
/// Bounds the cost of keys whose hashes collide.
const PROBES_MAX: usize = 32;
/// The maximum length of a stored string. It bounds the memory of a block whose strings are later copied for each row.
const TEXT_BYTES_MAX: usize = 64;
/// A block with fewer rows than this does not repay the allocation of the hash table.
const ROWS_MIN: usize = 256;

/// The results of one call site, kept from block to block.
#[derive(Debug, Default)]
pub(crate) struct Memo {
    /// A hash table with linear probing. A slot holds an index into `keys` plus one, or 0 if it is free.
    slots: Vec<u16>,
    keys: Vec<u64>,
    /// The result for each key is in `bits` or in `texts`, depending on its type.
    bits: Vec<u64>,
    texts: Arc<TextList>,
    lookups: usize,
    is_disabled: bool,
}

impl Memo {
    pub(crate) fn memory_bytes(&self) -> usize {
        size_of_val(&*self.slots) + size_of_val(&*self.keys) + size_of_val(&*self.bits) + self.texts.memory_bytes()
    }

    /// Like [`super::call`]. The function and its constant arguments must be the same each time.
    pub(crate) fn call(
        &mut self,
        function: ExpensiveFunction,
        arguments: &[CallArgument<'_>],
        skipped: &[u64],
        limits: TextLimits<'_>,
        mut target: Target<'_>,
    ) -> Vec<usize> {
        let mut varying = arguments.iter().enumerate().filter(|(_, argument)| !argument.is_constant());
        if let (Some((index, &CallArgument::Bits(ty, Lanes::Each(keys)))), None) = (varying.next(), varying.next())
            && !self.is_disabled
            && skipped.len() >= ROWS_MIN
            && skipped.contains(&0)
        {
            let compute = |keys: &[u64], target: Target<'_>| {
                let mut arguments = arguments.to_vec();
                arguments[index] = CallArgument::Bits(ty, Lanes::Each(keys));
                call_rows(function, &arguments, &vec![0; keys.len()], limits, target).is_empty()
            };
            if self.fill(keys, skipped, compute, &mut target).is_some() {
                return Vec::new();
            }
            // A memo that has served many rows starts again, because the keys of a sorted column keep changing.
            *self = Self { is_disabled: self.lookups < 4 * ENTRIES_MAX, ..Self::default() };
        }
        super::call(function, arguments, skipped, limits, target)
    }

    /// Writes the result of each row, and calls `compute` for the new keys. Returns `None` if keys rarely repeat, a
    /// limit is reached or a call fails. The memo must then be reset.
    fn fill(
        &mut self,
        keys: &[u64],
        skipped: &[u64],
        compute: impl Fn(&[u64], Target<'_>) -> bool,
        target: &mut Target<'_>,
    ) -> Option<()> {
        self.slots.resize(SLOTS, 0);
        let known = self.keys.len();
        let mut codes = vec![0; skipped.len()];
        for ((code, key), _) in codes.iter_mut().zip(keys).zip(skipped).filter(|(_, skipped)| **skipped == 0) {
            *code = self.code(*key)?;
        }
        if self.keys.len() > ENTRIES_MAX / 2 && self.keys.len() > self.lookups / 8 * 7 {
            return None;
        }
        let new = &self.keys[known..];
        match target {
            Target::Bits(ty, out) => {
                self.bits.resize(self.keys.len(), 0);
                if !compute(new, Target::Bits(*ty, &mut self.bits[known..])) {
                    return None;
                }
                out.iter_mut().zip(codes).for_each(|(out, code)| *out = self.bits[code as usize]);
            }
            Target::Text(out) => {
                // Without new keys the dictionary keeps its address, by which grouping recognises it.
                if !new.is_empty() {
                    if !compute(new, Target::Text(out)) || out.longest() > TEXT_BYTES_MAX {
                        return None;
                    }
                    Arc::make_mut(&mut self.texts).append(out.plain());
                }
                **out = Texts::Coded { dictionary: Arc::clone(&self.texts), codes };
            }
            Target::Decimal(_) => return None,
        }
        Some(())
    }

    /// Returns the index of a key, which is inserted if it is new. Returns `None` if the table cannot hold it.
    #[inline]
    fn code(&mut self, key: u64) -> Option<u32> {
        self.lookups += 1;
        let hash = ((key ^ (key >> 29)).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (64 - SLOTS.ilog2())) as usize;
        for probe in hash..hash + PROBES_MAX {
            let slot = &mut self.slots[probe % SLOTS];
            if *slot == 0 && self.keys.len() < ENTRIES_MAX {
                self.keys.push(key);
                *slot = self.keys.len() as u16;
            }
            let code = slot.checked_sub(1)?;
            if self.keys[usize::from(code)] == key {
                return Some(code.into());
            }
        }
        None
    }
}
