//! Finds the columns that a query needs from their names alone, so that a host program converts no others.

use quipu_calc::lower::lower_without_row_limit;
use quipu_calc::table::{is_identifier, variables_of};
use quipu_spec::query::Query;

/// What a query needs of a column.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ColumnNeed {
    /// The query needs only to know that the column exists.
    Name,
    /// The query needs the values if compilation confirms that a formula reads the column.
    Formula,
    /// The query needs the values, because it sorts, compares or converts them outside formulas.
    Values,
}

/// Returns the indexes of the columns that `query` may refer to, in order, with what it needs of each. It treats the
/// other columns alike: it outputs all of them or none.
pub fn column_needs(query: &Query, headers: &[&str]) -> Vec<(usize, ColumnNeed)> {
    let all = |need| Vec::from_iter((0..headers.len()).map(|index| (index, need)));
    let Ok(spec) = lower_without_row_limit(query) else { return all(ColumnNeed::Name) };
    if spec.unique.as_ref().is_some_and(Vec::is_empty) {
        return all(ColumnNeed::Values);
    }
    let [mut named, mut read, mut compared] = [(); 3].map(|()| Mentions::default());
    let declared = query.table.iter().flat_map(|table| &table.types).map(|(name, _)| name);
    compared.add(declared.chain(query.null_as.iter().map(|(name, _)| name)).chain(spec.unique.iter().flatten()));
    read.add(spec.formulas());
    read.add(query.define.iter().chain(query.vars_only.iter().flatten().map(|(name, _)| name)));
    let sorted = spec.sort.iter().map(|key| &key.column);
    if spec.reduces() {
        // Aggregates such as `top` report the selected columns.
        read.add(sorted.chain(&spec.select));
    } else {
        compared.add(sorted);
    }
    let mut folded = String::new();
    for mentions in [&mut read, &mut compared] {
        let renamed = spec.rename.iter().filter(|(_, new)| mentions.has(fold(new, &mut folded)));
        mentions.add(Vec::from_iter(renamed.map(|(old, _)| old)));
    }
    named.add(spec.select.iter().chain(&spec.drop).chain(spec.rename.iter().flat_map(|(old, new)| [old, new])));
    named.add(spec.set.keys().chain(spec.lets.keys()).chain(spec.lookups.keys()).chain(spec.by_names.iter().flatten()));
    named.add(spec.bindings.iter().map(|(name, _)| name).chain(spec.all_draws().map(|draw| &draw.name)));
    named.add(query.reduce.iter().flat_map(|result| &result.name));
    named.add([query.column.as_deref().unwrap_or("result")]);

    let mentions = [(compared, ColumnNeed::Values), (read, ColumnNeed::Formula), (named, ColumnNeed::Name)];
    let need_of = |name: &str| mentions.iter().find(|(own, _)| own.has(name)).map(|(_, need)| *need);
    let mut needs = Vec::from_iter(headers.iter().map(|header| need_of(fold(header, &mut folded))));
    if !headers.iter().all(|header| is_identifier(header)) {
        let variables = variables_of(&Vec::from_iter(headers.iter().map(|header| (*header).to_owned())));
        let (mut other, mut is_numbered) = (String::new(), false);
        for ((need, header), variable) in needs.iter_mut().zip(headers).zip(&variables) {
            *need = need_of(fold(variable, &mut folded)).max(*need);
            is_numbered |= folded != fold(header, &mut other);
        }
        // A generated variable name such as `a_2` or `column_3` depends on the other columns' names.
        if is_numbered {
            needs.iter_mut().for_each(|need| *need = need.or(Some(ColumnNeed::Name)));
        }
    }
    needs.into_iter().enumerate().filter_map(|(index, need)| Some((index, need?))).collect()
}

/// Returns the characters of `text` in lower case, with the Greek final sigma replaced by an ordinary sigma.
fn caseless(text: &str) -> impl Iterator<Item = char> {
    text.chars().flat_map(char::to_lowercase).map(|c| if c == 'ς' { 'σ' } else { c })
}

/// Returns the letters and digits of a name, which all of its spellings share.
fn fold<'a>(name: &str, buffer: &'a mut String) -> &'a str {
    buffer.clear();
    if name.is_ascii() {
        buffer.extend(name.chars().filter(char::is_ascii_alphanumeric).map(|c| c.to_ascii_lowercase()));
    } else {
        buffer.extend(caseless(name).filter(|c| c.is_alphanumeric()));
    }
    buffer
}

/// Texts that may contain the names of columns.
#[derive(Default)]
struct Mentions {
    /// The texts as normalised by [`fold`], each followed by a space.
    folded: String,
    /// The ascending offsets in `folded` at which a word begins or ends.
    boundaries: Vec<usize>,
}

impl Mentions {
    fn add(&mut self, texts: impl IntoIterator<Item = impl AsRef<str>>) {
        for text in texts {
            self.boundaries.push(self.folded.len());
            for c in caseless(text.as_ref()).chain([' ']) {
                if c.is_alphanumeric() {
                    self.folded.push(c);
                } else if c != '_' && self.boundaries.last() != Some(&self.folded.len()) {
                    self.boundaries.push(self.folded.len());
                }
            }
            self.folded.push(' ');
        }
    }

    /// Returns whether consecutive words of a text make up the folded `name`.
    fn has(&self, name: &str) -> bool {
        let begins_at = |start: &usize| {
            // Most names differ in their first byte, so this loop is faster than a call to `memcmp`.
            self.folded.as_bytes()[*start..].iter().zip(name.as_bytes()).all(|(a, b)| a == b)
                && self.boundaries.binary_search(&(start + name.len())).is_ok()
        };
        self.boundaries.iter().any(begins_at)
    }
}
