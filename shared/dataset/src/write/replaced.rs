//! Decides whether another program's file may hold rows of the partitions that a run replaces.
//!
//! No manifest records how such a file's path is spelled. It may have `month=02` for `month=2`, the keys in another order
//! or letter case, or a key as a stored column. So the file is outside a partition only if its path proves that.

use crate::dir::layout::partition_values;
use quipu_calc::table::cell::is_null_word;
use quipu_calc::table::columnar::same_name;
use quipu_calc::table::dataset::WrittenColumn;
use quipu_spec::dataset::directory_of;
use quipu_spec::job::{ColumnType, Spelling};
use std::collections::{BTreeSet, HashMap, HashSet};

/// The partitions to which a run writes rows.
pub(super) struct ReplacedPartitions<'a> {
    /// For each partition column, its name and the numbers of the partitions that have each [possible value](possible_values).
    columns: Vec<(&'a str, HashMap<String, HashSet<usize>>)>,
    count: usize,
}

/// Returns a key for each value that a reader may get for the column `name` from the directories of `path`. The result is
/// empty if no directory has that column.
fn possible_values(path: &str, name: &str) -> BTreeSet<String> {
    use ColumnType::{Boolean, Date, Float, Int, Timestamp};
    let Some((_, text)) = partition_values(path).rfind(|(key, _)| same_name(key, name)) else { return BTreeSet::new() };
    let text = text.unwrap_or_default();
    let columns = [Int, Float, Boolean, Date, Timestamp].map(|ty| WrittenColumn::new(ty, Spelling::default()));
    let null = is_null_word(text.as_bytes()).then(String::new);
    columns.into_iter().flat_map(|column| column.possible_keys(&text)).chain([text.clone()]).chain(null).collect()
}

impl<'a> ReplacedPartitions<'a> {
    /// Collects the partitions of the files at `paths`, which are relative to the dataset.
    pub(super) fn new<'p>(partition_by: &'a [String], paths: impl Iterator<Item = &'p str>) -> Self {
        let by_directory: HashMap<&str, &str> = paths.map(|path| (directory_of(path), path)).collect();
        let mut columns = Vec::new();
        for name in partition_by {
            let mut partitions = HashMap::<_, HashSet<_>>::new();
            for (number, path) in by_directory.values().enumerate() {
                for value in possible_values(path, name) {
                    partitions.entry(value).or_default().insert(number);
                }
            }
            columns.push((name.as_str(), partitions));
        }
        Self { columns, count: by_directory.len() }
    }

    /// Returns whether the file at the relative `path` may hold rows of one of the partitions.
    pub(super) fn may_contain(&self, path: &str) -> bool {
        // For each column in the path, the sets of partitions that agree with one of its possible values.
        let mut agreeing: Vec<Vec<&HashSet<usize>>> = Vec::new();
        for (name, partitions) in &self.columns {
            let values = possible_values(path, name);
            if !values.is_empty() {
                agreeing.push(values.iter().filter_map(|value| partitions.get(value)).collect());
            }
        }
        let fewest = agreeing.iter().min_by_key(|sets| sets.iter().map(|set| set.len()).sum::<usize>());
        let Some(fewest) = fewest else { return self.count > 0 };
        let agrees = |number: &usize| agreeing.iter().all(|sets| sets.iter().any(|set| set.contains(number)));
        fewest.iter().any(|set| set.iter().any(agrees))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether a run that writes the directories `written` may replace rows of a file in `directory`.
    fn may_contain(names: &[&str], written: &[&str], directory: &str) -> bool {
        let names = Vec::from_iter(names.iter().map(ToString::to_string));
        let paths = Vec::from_iter(written.iter().map(|directory| format!("{directory}own.csv")));
        ReplacedPartitions::new(&names, paths.iter().map(String::as_str)).may_contain(&format!("{directory}other.csv"))
    }

    #[test]
    fn other_spellings_of_a_value_are_its_partition() {
        for (own, other) in [
            ("k=2/", "k=02/"),
            ("k=02/", "k=2/"),
            ("k=2/", "k=2.0/"),
            ("k=1.5/", "k=1.50/"),
            ("k=true/", "k=True/"),
            ("k=2025-01-31/", "k=2025-01-31%2000%3A00%3A00/"),
            ("k=Zürich/", "K=Z%C3%BCrich/"),
            ("k=__HIVE_DEFAULT_PARTITION__/", "k=/"),
            ("k=__HIVE_DEFAULT_PARTITION__/", "k=NULL/"),
            ("k=2/", "batch/k=2/hour=3/"),
        ] {
            assert!(may_contain(&["k"], &[own], other), "{own} {other}");
        }
    }

    #[test]
    fn other_values_are_other_partitions() {
        for other in ["k=20/", "k=2.5/", "k=two/", "k=/", "k=__HIVE_DEFAULT_PARTITION__/", "k=2/k=3/"] {
            assert!(!may_contain(&["k"], &["k=2/"], other), "{other}");
        }
    }

    #[test]
    fn all_columns_of_a_path_must_agree_with_one_partition() {
        let directories = ["m=01/y=2024/", "y=2024/m=2/", "y=2025/", "y=2026/", "m=2/", ""];
        let found = directories.map(|other| may_contain(&["y", "m"], &["y=2024/m=1/", "y=2025/m=2/"], other));
        assert_eq!(found, [true, false, true, false, true, true]);
    }

    #[test]
    fn run_without_rows_replaces_nothing() {
        assert!(!may_contain(&["k"], &[], ""));
    }
}
