//! Keeps the result of a call for each entry of a dictionary, which the blocks of a Parquet row group share.

use super::{CallArgument, Target, TextLanes, TextLimits, call_rows};
use quipu_ir::ExpensiveFunction;
use quipu_spec::block::{TextList, Texts};
use std::sync::{Arc, Weak};

/// The maximum size of the results that one call site keeps.
const KEPT_BYTES_MAX: usize = 256 << 10;

/// The results of one call site for the most recent dictionaries.
#[derive(Debug, Default)]
pub(crate) struct EntryResults {
    /// Identifies the dictionaries of the arguments without keeping their strings in memory.
    dictionaries: Option<Vec<Weak<TextList>>>,
    /// The number of rows with these dictionaries that have been computed without the entries' results, or `None` once
    /// there are results.
    rows_before: Option<usize>,
    /// The result for each entry is in `bits` or in `texts`, depending on its type.
    bits: Vec<u64>,
    texts: Arc<TextList>,
    /// Set once an entry has failed, or the strings were too large to keep.
    is_disabled: bool,
}

impl EntryResults {
    pub(crate) fn memory_bytes(&self) -> usize {
        size_of_val(&*self.bits) + self.texts.memory_bytes()
    }

    /// Like [`super::call`], if at most one argument varies, its dictionary has had more rows than entries, and no
    /// entry fails. Otherwise returns `None`. The function and its constant arguments must be the same each time.
    pub(crate) fn call(
        &mut self,
        function: ExpensiveFunction,
        arguments: &[CallArgument<'_>],
        skipped: &[u64],
        limits: TextLimits<'_>,
        target: &mut Target<'_>,
    ) -> Option<()> {
        if self.is_disabled {
            return None;
        }
        let (mut dictionaries, mut varying) = (Vec::new(), None);
        for (index, argument) in arguments.iter().enumerate().filter(|(_, argument)| !argument.is_constant()) {
            let CallArgument::Text(TextLanes::Each(Texts::Coded { dictionary, codes })) = argument else { return None };
            dictionaries.push(Arc::downgrade(dictionary));
            // A computed constant, such as the pattern of `ilike`, has a dictionary of one entry.
            if dictionary.len() > 1 && varying.replace((index, dictionary, codes)).is_some() {
                return None;
            }
        }
        let addresses = dictionaries.iter().map(Weak::as_ptr);
        if self.dictionaries.as_ref().is_none_or(|known| known.iter().map(Weak::as_ptr).ne(addresses)) {
            (self.dictionaries, self.rows_before) = (Some(dictionaries), Some(0));
        }
        if let Some(rows) = &mut self.rows_before {
            let count = varying.map_or(1, |(_, dictionary, _)| dictionary.len());
            let count_max =
                if let Target::Bits(..) = target { KEPT_BYTES_MAX / size_of::<u64>() } else { skipped.len() };
            *rows += skipped.iter().filter(|skipped| **skipped == 0).count();
            if count >= count_max.min(*rows) {
                return None;
            }
            let entries;
            let mut arguments = Vec::from_iter(arguments.iter().map(|argument| argument.simplified()));
            if let Some((index, dictionary, _)) = varying {
                entries = Texts::Coded { dictionary: Arc::clone(dictionary), codes: (0..count as u32).collect() };
                arguments[index] = CallArgument::Text(TextLanes::Each(&entries));
            }
            let mut texts = Texts::default();
            let results = match target {
                Target::Bits(ty, _) => {
                    self.bits.resize(count, 0);
                    Target::Bits(*ty, &mut self.bits)
                }
                Target::Text(_) => Target::Text(&mut texts),
                Target::Decimal(_) => return None,
            };
            let limits = TextLimits { block_bytes: limits.block_bytes.min(KEPT_BYTES_MAX), ..limits };
            let failed = call_rows(function, &arguments, &vec![0; count], limits, results);
            if !failed.is_empty() || texts.memory_bytes() > KEPT_BYTES_MAX {
                *self = Self { is_disabled: true, ..Self::default() };
                return None;
            }
            self.rows_before = None;
            self.texts = Arc::new(std::mem::take(texts.plain()));
        }
        let codes = varying.map_or_else(|| vec![0; skipped.len()], |(.., codes)| codes[..skipped.len()].to_vec());
        let bits = &self.bits[..];
        match target {
            Target::Bits(_, out) => out.iter_mut().zip(codes).for_each(|(out, code)| *out = bits[code as usize]),
            Target::Text(out) => **out = Texts::Coded { dictionary: Arc::clone(&self.texts), codes },
            Target::Decimal(_) => return None,
        }
        Some(())
    }
}
