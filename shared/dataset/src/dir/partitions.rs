//! Compares the partitions of runs by value. In CSV and NDJSON, a directory's name has the spelling of the input's
//! cell, so `k=1.5` and `k=1.50` may be one partition.

use super::DatasetRun;
use super::layout::partition_key;
use quipu_calc::table::dataset::WrittenColumn;
use quipu_spec::dataset::{DatasetFile, directory_of};
use quipu_spec::job::Spelling;
use std::collections::HashSet;

#[derive(PartialEq, Eq, Hash)]
enum PartitionValue {
    /// A [`WrittenColumn::key`].
    Typed(String),
    /// An element of a [`partition_key`].
    Spelled((Vec<u8>, bool)),
}

/// Returns the key by which `text`, a value of the column `own`, is compared with the values of `other`, or `None` if
/// it is compared by spelling. A column is `None` if its run recorded no type.
fn typed_key(text: &str, own: Option<WrittenColumn>, other: Option<WrittenColumn>) -> Option<String> {
    let column = own.or(other.map(|other| WrittenColumn::new(other.ty, Spelling::default())))?;
    let other = other.unwrap_or(column);
    // Groups have no recorded types, and only their strings can differ from the spelling of a computed value.
    if !column.is_comparable(other) || (own.is_none() && column.plain_text(text)? != text) {
        return None;
    }
    // Earlier releases recorded no spellings.
    column.key(text).or_else(|| other.key(text)).or_else(|| column.evident_key(text))
}

impl DatasetRun {
    /// Returns the paths of the files of `runs` that are in the same partition as a selected file of this run.
    pub(crate) fn files_beside<'r>(
        &self,
        is_selected: impl Fn(&DatasetFile) -> bool,
        partition_by: &[String],
        runs: &'r [Self],
    ) -> HashSet<&'r str> {
        let columns = |run: &Self| Vec::from_iter(partition_by.iter().map(|name| run.column(name)));
        let values = |directory: &str, own: &[Option<WrittenColumn>], other: &[Option<WrittenColumn>]| {
            let levels = partition_key(directory).into_iter().zip(partition_by).enumerate();
            Vec::from_iter(levels.map(|(level, ((bytes, is_null), name))| {
                let text = if is_null {
                    Some("")
                } else {
                    str::from_utf8(&bytes).ok().and_then(|all| all.get(name.len() + 1..))
                };
                let key = text.and_then(|text| typed_key(text, own[level], other[level]));
                key.map_or(PartitionValue::Spelled((bytes, is_null)), PartitionValue::Typed)
            }))
        };
        let selected = self.files.iter().filter(|file| is_selected(file));
        let directories: HashSet<&str> = selected.map(|file| directory_of(&file.path)).collect();
        let spelled: HashSet<_> = directories.iter().map(|directory| partition_key(directory)).collect();
        let (own, mut found) = (columns(self), HashSet::new());
        for alike in runs.chunk_by(|one, other| columns(one) == columns(other)) {
            let theirs = columns(&alike[0]);
            let lacks_types = own.contains(&None) || theirs.contains(&None);
            let typed: HashSet<_> = directories.iter().map(|directory| values(directory, &own, &theirs)).collect();
            found.extend(alike.iter().flat_map(|run| &run.files).map(|file| file.path.as_str()).filter(|path| {
                typed.contains(&values(directory_of(path), &theirs, &own))
                    || (lacks_types && spelled.contains(&partition_key(directory_of(path))))
            }));
        }
        found
    }
}
