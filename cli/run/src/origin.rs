//! Names the files that a job's tables came from. They are compared with the job's outputs, and with those of an
//! earlier run when an idempotency key is used again.

use crate::failure::Failure;
use quipu_dataset::{DatasetVersion, OpenDataset, TableOrigin, is_storage_failure};
use quipu_node::files::SharedDirs;
use quipu_node::objects::is_url;
use quipu_plan::JobTables;
use quipu_spec::dataset::{PartLocation, run_of};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

/// Returns the origins of the tables of a job that writes the dataset `output`.
pub(crate) fn table_origins(tables: &JobTables, output: &Path) -> Result<BTreeMap<String, TableOrigin>, Failure> {
    let input = tables.table.iter().map(|table| (String::new(), table));
    let lookups = tables.lookups.iter().map(|(name, table)| (name.clone(), table));
    input.chain(lookups).map(|(name, table)| Ok((name, table_origin(table, output)?))).collect()
}

/// Returns whether `table` has files of the dataset `output`.
pub(crate) fn has_files_of(table: &OpenDataset, output: &Path) -> Result<bool, Failure> {
    // Versions cover partitions that are links, and canonical paths cover links to partitions.
    let read = DatasetVersion::oldest_read(table.versions().iter(), &output.to_string_lossy(), &SharedDirs::Any);
    Ok(read.is_some_and(|read| !read.is_search()) || !table_origin(table, output)?.runs.is_empty())
}

/// Resolves the links of a path whose last component need not exist.
pub(crate) fn real_path(path: &Path) -> PathBuf {
    let in_parent = || Some(Path::new(".").join(path.parent()?).canonicalize().ok()?.join(path.file_name()?));
    path.canonicalize().ok().or_else(in_parent).unwrap_or_else(|| path.into())
}

/// Returns whether the [`real_path`] `path` is a file of the job's table or of a lookup.
pub(crate) fn is_input(path: &Path, tables: &JobTables) -> bool {
    tables.table.iter().chain(tables.lookups.values()).any(|table| is_part(path, table))
}

/// Returns whether the [`real_path`] or URL `path` is a file of `table`.
pub(crate) fn is_part(path: &Path, table: &OpenDataset) -> bool {
    let mut names = table.parts().iter().map(|part| Path::new(&part.name));
    if is_url(&path.to_string_lossy()) {
        // Several schemes, such as `s3` and `s3a`, name the same store.
        return names.any(|name| is_url(&name.to_string_lossy()) && name.iter().skip(1).eq(path.iter().skip(1)));
    }
    path.is_file() && names.any(|name| name.canonicalize().is_ok_and(|own| own == path))
}

fn table_origin(table: &OpenDataset, output: &Path) -> Result<TableOrigin, Failure> {
    let resolved = if is_url(&output.to_string_lossy()) { None } else { inspect(output, Path::canonicalize)? };
    let output = resolved.as_deref().unwrap_or(output);
    let (mut origin, mut files) = (TableOrigin::default(), Vec::new());
    for part in table.parts() {
        // A committed file that is still staged does not exist under its name.
        let file = match (canonical_file(&part.name)?, &part.place) {
            (None, PartLocation::Shared { path, .. }) if run_of(path).is_some() => canonical_file(path)?,
            (file, _) => file,
        };
        match run_of(&part.name) {
            Some(run) if file.as_ref().is_some_and(|file| file.starts_with(output)) => {
                origin.runs.insert(run.to_owned());
            }
            _ => files.push(file.map(|file| file.display().to_string())),
        }
    }
    Ok(TableOrigin {
        files: files.into_iter().collect(),
        options: Some(table.options_fingerprint().to_owned()),
        ..origin
    })
}

/// Returns the canonical path of a regular file, or a URL without its query, which may hold a changing signature.
fn canonical_file(name: &str) -> Result<Option<PathBuf>, Failure> {
    if is_url(name) {
        return Ok(name.split('?').next().map(PathBuf::from));
    }
    let Some(path) = inspect(name.as_ref(), Path::canonicalize)? else { return Ok(None) };
    Ok(inspect(&path, Path::metadata)?.is_some_and(|found| found.is_file()).then_some(path))
}

/// Returns `None` for a missing or forbidden path. A failure of the storage is an error, because an unknown origin
/// matches any input.
fn inspect<T>(path: &Path, call: fn(&Path) -> io::Result<T>) -> Result<Option<T>, Failure> {
    match call(path) {
        Err(error) if is_storage_failure(&error) => Err(Failure::read(&error, &path.display())),
        found => Ok(found.ok()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quipu_dataset::{Cancel, OutputTarget, ReadOptions, RunOrigin, WriteOptions, open};
    use quipu_node::config::LimitsConfig;
    use quipu_spec::job::SortKey;
    use serde_json::json;
    use std::fs;

    /// A directory with the tables `i.csv` and `j.csv`, and the dataset `d/`.
    struct Site(tempfile::TempDir);

    impl Site {
        fn new() -> Self {
            let site = Self(tempfile::tempdir().unwrap());
            for name in ["i.csv", "j.csv"] {
                fs::write(site.0.path().join(name), "v\n1\n").unwrap();
            }
            site
        }

        /// Appends a row to the dataset. Returns whether the run was a repeat, or `None` if it was refused.
        fn append(&self, key: &str, inputs: &[&str], mut origin: RunOrigin) -> Option<bool> {
            let output = self.0.path().join("d/");
            let inputs = Vec::from_iter(inputs.iter().map(|name| self.0.path().join(name)));
            let table = open(&inputs, &ReadOptions::default(), &Cancel::default()).unwrap();
            origin.tables.insert(String::new(), table_origin(&table, &output).unwrap());
            let map = json!({ "formula": "", "name": "y", "schema": table.schema, "input": table.input() });
            let spec = serde_json::from_value(json!({ "kind": { "map": map }, "format": "csv" })).unwrap();
            let options = WriteOptions { append: true, ..WriteOptions::default() };
            let target = OutputTarget::new(output.to_str().unwrap(), options, &LimitsConfig::default()).unwrap();
            let writer = target.with_key(key).with_origin(origin).begin_run(spec, None).ok()?;
            let is_repeat = writer.is_repeat();
            writer.stage(&mut &b"v\n1\n"[..]).unwrap().commit().unwrap();
            Some(is_repeat)
        }
    }

    #[test]
    fn key_refuses_another_order_or_limit() {
        let site = Site::new();
        let append = |key, limit| {
            site.append("k", &["i.csv"], RunOrigin { sort: vec![SortKey::parse(key)], limit, ..RunOrigin::default() })
        };
        assert_eq!(append("v", Some(1)), Some(false));
        assert_eq!(append("v", Some(1)), Some(true));
        assert_eq!(append("v", None), None);
        assert_eq!(append("v:desc", Some(1)), None);
    }

    #[test]
    fn job_that_reads_its_output_is_compared_by_its_other_files() {
        let site = Site::new();
        let append = |key, inputs: &[&str]| site.append(key, inputs, RunOrigin::default());
        assert_eq!(append("first", &["i.csv"]), Some(false));
        assert_eq!(append("first", &["d"]), None);
        assert_eq!(append("k", &["d", "i.csv"]), Some(false));
        assert_eq!(append("k", &["d", "i.csv"]), Some(true));
        assert_eq!(append("k", &["d", "j.csv"]), None);
    }
}
