//! Compares the partitions of runs by value. In CSV and NDJSON, a directory's name has the spelling of the input's
//! cell, so `k=1.5` and `k=1.50` may be one partition.

use super::DatasetRun;
use super::layout::partition_key;
use quipu_calc::table::dataset::WrittenColumn;
use quipu_spec::dataset::{DatasetFile, directory_of};
use quipu_spec::job::{ColumnType, Spelling};
use std::collections::{BTreeSet, HashSet};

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
    // Earlier releases recorded no types for groups, in which only strings are not spelled like computed values.
    let column = own.or_else(|| {
        let other = other?;
        let alike = if let ColumnType::Decimal(_) = other.ty { ColumnType::Decimal(None) } else { other.ty };
        let plain = [alike, ColumnType::Int, ColumnType::Float].map(|ty| WrittenColumn::new(ty, Spelling::default()));
        // CSV writes a whole float with `.0`, which its plain text lacks.
        let is_spelled = |column: &WrittenColumn| {
            let whole = if column.ty == ColumnType::Float { text.strip_suffix(".0") } else { None };
            column.plain_text(text).is_some_and(|plain| plain == whole.unwrap_or(text))
        };
        plain.into_iter().find(is_spelled)
    })?;
    let other = other.unwrap_or(column);
    if !column.is_comparable(other) {
        return None;
    }
    // Earlier releases recorded no spellings.
    column.key(text).or_else(|| other.key(text)).or_else(|| column.evident_key(text))
}

impl DatasetRun {
    /// Returns the texts of the non-null values of the partition column `name`, whose directories are at depth `level`.
    pub(crate) fn partition_texts(&self, level: usize, name: &str) -> BTreeSet<String> {
        let text = |file: &DatasetFile| {
            let (bytes, is_null) = partition_key(directory_of(&file.path)).into_iter().nth(level)?;
            if is_null { None } else { Some(str::from_utf8(&bytes).ok()?.get(name.len() + 1..)?.to_owned()) }
        };
        self.files.iter().filter_map(text).collect()
    }

    /// Records string partitions, in this run and in `earlier`, as dates if they fit the date order of all other runs.
    /// A run has such strings if none of its own dates shows whether the day or the month comes first.
    pub(crate) fn share_date_order(&mut self, partition_by: &[String], earlier: &mut [Self]) {
        for (level, name) in partition_by.iter().enumerate() {
            let runs = earlier.iter().chain(Some(&*self)).filter(|run| run.has_rows());
            let mut ordered = runs.filter_map(|run| run.column(name)).filter(|column| column.date_order().is_some());
            let common = ordered.next().filter(|first| ordered.all(|other| other.date_order() == first.date_order()));
            let Some(dates) = common else { continue };
            for run in earlier.iter_mut().chain([&mut *self]) {
                if run.column(name).is_some_and(|column| column.ty == ColumnType::String)
                    && let texts = run.partition_texts(level, name)
                    && !texts.is_empty()
                    && texts.iter().all(|text| dates.key(text).is_some())
                {
                    run.columns.insert(name.clone(), dates.ty.name().into());
                    run.spellings.insert(name.clone(), dates.spelling);
                }
            }
        }
    }

    /// Returns the types of the partition column `name` in `old` and in this run, if their difference leaves in doubt
    /// which partitions are equal, as for the int `3` and the string `03`. `is_decimal` is whether this run's values
    /// are decimals without a fixed scale, which are recorded as strings.
    pub(crate) fn incomparable_types(
        &self,
        old: &Self,
        (level, name): (usize, &str),
        is_decimal: bool,
    ) -> Option<[ColumnType; 2]> {
        let (mut own, theirs) = (self.column(name)?, old.column(name)?);
        if is_decimal && (own.ty, theirs.ty) == (ColumnType::String, ColumnType::String) {
            own.ty = ColumnType::Decimal(None);
        }
        if own.ty == theirs.ty || own.is_comparable(theirs) {
            return None;
        }
        let (own_texts, their_texts) = (self.partition_texts(level, name), old.partition_texts(level, name));
        let may_equal = |column: WrittenColumn, typed: &BTreeSet<String>, others: &BTreeSet<String>| {
            let keys: HashSet<_> = typed.iter().filter_map(|text| typed_key(text, Some(column), None)).collect();
            others.difference(typed).any(|text| column.possible_keys(text).any(|key| keys.contains(&key)))
        };
        let lacks_order = matches!(theirs.ty, ColumnType::Date | ColumnType::Timestamp)
            && their_texts.iter().any(|text| theirs.key(text).is_some())
            && own_texts.iter().any(|text| theirs.key(text).is_none() && theirs.possible_keys(text).next().is_some());
        (lacks_order || may_equal(own, &own_texts, &their_texts) || may_equal(theirs, &their_texts, &own_texts))
            .then_some([theirs.ty, own.ty])
    }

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
