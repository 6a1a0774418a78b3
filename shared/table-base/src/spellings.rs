//! Matches the names of columns across files, ignoring letter case and surrounding blanks.

use std::collections::HashMap;

fn folded(name: &str) -> String {
    name.trim().to_lowercase()
}

/// Returns whether two names differ at most in letter case and surrounding blanks.
pub fn same_name(one: &str, other: &str) -> bool {
    one == other || folded(one) == folded(other)
}

/// Maps each trimmed, lowercase column name to the first spelling seen. If one file has two spellings of a name, the
/// entry is `None`, and those columns are matched by their exact names.
#[derive(Default)]
pub struct Spellings<'n>(HashMap<String, Option<&'n str>>);

impl<'n> Spellings<'n> {
    /// Adds the names of one file.
    pub fn add(&mut self, names: impl Iterator<Item = &'n str>) {
        let mut own = HashMap::new();
        for name in names {
            let first = self.0.entry(folded(name)).or_insert(Some(name));
            if *own.entry(folded(name)).or_insert(name) != name {
                *first = None;
            }
        }
    }

    /// Returns the spelling of the column `name` that the combined table uses.
    pub fn resolve(&self, name: &'n str) -> &'n str {
        self.0.get(&folded(name)).copied().flatten().unwrap_or(name)
    }
}
