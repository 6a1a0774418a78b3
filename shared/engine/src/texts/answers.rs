//! Keeps the result of a text predicate for each entry of a dictionary, which the blocks of a Parquet row group share.

use super::answer;
use quipu_ir::TextTest;
use quipu_spec::block::{TextList, Texts};
use std::sync::{Arc, Weak};

/// All entries are tested once there are at most this many for each row so far. Unlike rows, they are read in order.
const ENTRIES_PER_ROW: usize = 4;
/// The results are not kept for a larger dictionary, because no budget is charged for them.
const ENTRIES_MAX: usize = 1 << 16;

/// The results of a formula's predicates for the most recent dictionaries of their columns.
#[derive(Default)]
pub(crate) struct EntryAnswers(Vec<TestedColumn>);

struct TestedColumn {
    column: usize,
    test: TextTest,
    /// Identifies the dictionary without keeping its strings in memory.
    dictionary: Weak<TextList>,
    /// The number of rows that have had this dictionary.
    rows: usize,
    /// The result for each entry. It is empty until there have been enough rows.
    entries: Vec<bool>,
}

impl EntryAnswers {
    /// Evaluates `test` for the first `len` rows of `texts`, which is this `column` of a block.
    pub(crate) fn answer(
        &mut self,
        test: &TextTest,
        (column, texts): (usize, &Texts),
        len: usize,
        answers: &mut Vec<u64>,
    ) {
        let Texts::Coded { dictionary, codes } = texts else { return answer(test, texts, len, answers) };
        let index = self.0.iter().position(|own| own.column == column && own.test == *test).unwrap_or_else(|| {
            self.0.push(TestedColumn {
                column,
                test: test.clone(),
                dictionary: Weak::new(),
                rows: 0,
                entries: Vec::new(),
            });
            self.0.len() - 1
        });
        let own = &mut self.0[index];
        if own.dictionary.as_ptr() != Arc::as_ptr(dictionary) {
            (own.dictionary, own.rows) = (Arc::downgrade(dictionary), 0);
            own.entries.clear();
        }
        own.rows += len;
        if dictionary.len() > ENTRIES_MAX.min(ENTRIES_PER_ROW * own.rows) {
            return answer(test, texts, len, answers);
        }
        if own.entries.is_empty() {
            let all =
                Texts::Coded { dictionary: Arc::clone(dictionary), codes: (0..dictionary.len() as u32).collect() };
            // `answers` lasts as long as the engine, so it must not grow beyond a block.
            let mut wide = Vec::new();
            answer(test, &all, dictionary.len(), &mut wide);
            own.entries.extend(wide.iter().map(|answer| *answer != 0));
        }
        let entries = &own.entries[..];
        answers.clear();
        answers.extend(codes[..len].iter().map(|code| u64::from(entries[*code as usize])));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_follow_changes_of_the_predicate_and_the_dictionary() {
        let (mut kept, mut answers) = (EntryAnswers::default(), Vec::new());
        for (shift, entries) in [(0, 9_000), (1, 9_000), (0, 3)] {
            let dictionary = Arc::new(TextList::from_iter((0..entries).map(|entry| (entry + shift).to_string())));
            for block in 0..10 {
                let codes = (0..1_000).map(|row| (1_000 * block + row) * 7 % entries).collect();
                let texts = Texts::Coded { dictionary: Arc::clone(&dictionary), codes };
                for test in [TextTest::EndsWith("1".into()), TextTest::IsOneOf(vec!["2".into(), "8999".into()])] {
                    kept.answer(&test, (0, &texts), 999, &mut answers);
                    assert_eq!(answers, Vec::from_iter(texts.iter().take(999).map(|text| u64::from(test.holds(text)))));
                }
            }
            assert_eq!(Vec::from_iter(kept.0.iter().map(|own| own.entries.len())), [dictionary.len(); 2]);
            assert!(answers.capacity() < 9_000);
        }
    }
}
