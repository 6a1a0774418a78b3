//! Runs that write a local directory, read back through [`open`].

use super::*;
use crate::{Cancel, Config, ReadOptions, open};
use quipu_spec::job::JobKind;

fn stage(directory: &Path, options: WriteOptions, results: &str) -> Result<PendingCommit, DatasetError> {
    let spec = JobSpec { format: RowFormat::Csv, ..JobSpec::new(JobKind::Eval { formulas: Vec::new() }) };
    let target = OutputTarget::new(&format!("{}/", directory.display()), options, &LimitsConfig::default())?;
    target.begin_run(spec, None)?.stage(&mut results.as_bytes())
}

fn rows(directory: &Path) -> Result<u64, DatasetError> {
    open(&[directory.into()], &ReadOptions::default(), &Cancel::default())?.local(&Config::default()).count_rows()
}

#[test]
fn rows_are_visible_after_commit() {
    let directory = tempfile::tempdir().unwrap();
    let options = WriteOptions { partition_by: vec!["k".into()], ..WriteOptions::default() };
    let staged = stage(directory.path(), options, "k,x\na,1\nb,2\na,3\n").unwrap();
    assert!(matches!(rows(directory.path()), Err(DatasetError::InvalidData { .. })));
    staged.commit().unwrap();
    assert_eq!(rows(directory.path()).unwrap(), 3);
    assert!(directory.path().join("k=b").is_dir());
}

#[test]
fn dropped_run_leaves_no_file() {
    let directory = tempfile::tempdir().unwrap();
    drop(stage(directory.path(), WriteOptions::default(), "x\n1\n").unwrap());
    assert!(matches!(rows(directory.path()), Err(DatasetError::NotFound { .. })));
}

#[test]
fn second_run_needs_append_or_overwrite() {
    let directory = tempfile::tempdir().unwrap();
    let run = |options| stage(directory.path(), options, "x\n1\n")?.commit();
    run(WriteOptions::default()).unwrap();
    assert_eq!(run(WriteOptions::default()).unwrap_err().hint(), Some("give --overwrite or --append"));
    run(WriteOptions { append: true, ..WriteOptions::default() }).unwrap();
    assert_eq!(rows(directory.path()).unwrap(), 2);
    run(WriteOptions { overwrite: true, ..WriteOptions::default() }).unwrap();
    assert_eq!(rows(directory.path()).unwrap(), 1);
}
