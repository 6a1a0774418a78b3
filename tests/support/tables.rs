//! Reads arbitrary bytes as the files of a dataset, for a fuzzer and for a test that mutates the fuzzer's seeds.

use quipu_calc::budget::ByteBudget;
use quipu_calc::memory::RunMemory;
use quipu_calc::table::columnar::Source;
use quipu_calc::table::dataset::{DatasetIndex, PartBytes, PartOpener, PathColumn, TableSummary, unite};
use quipu_calc::table::{InferOptions, Inferred, TableError, infer_bytes, infer_columnar};
use quipu_spec::dataset::{ByteRanges, PartLocation, TablePart};
use quipu_spec::job::TableFormat;
use std::sync::Arc;

/// Separator between the two files in the input.
const BETWEEN: &[u8] = b"<next>";
/// A column name that occurs in no input file.
const FOREIGN_NAME: &str = "only_in_paths_5f0c9d27e81b";

#[derive(Debug)]
struct Held(Vec<u8>);

impl ByteRanges for Held {
    fn bytes(&self) -> u64 {
        self.0.len() as u64
    }

    fn read(&self, offset: u64, len: usize) -> std::io::Result<Vec<u8>> {
        Ok(self.0[offset as usize..][..len].to_vec())
    }
}

impl PartOpener for Held {
    fn open(&self, part: &TablePart, _dir: Option<&str>) -> Result<PartBytes, TableError> {
        let PartLocation::Uploaded { offset, bytes } = part.place else { panic!("{part:?}") };
        Ok(PartBytes::Ranges(Arc::new(Self(self.read(offset, bytes as usize)?))))
    }
}

fn infer(file: &[u8]) -> Result<Inferred, TableError> {
    match file.first() {
        Some(b'P') => infer_columnar(TableFormat::Parquet, Source::bytes(file.to_vec().into())),
        Some(b'A' | 0xff) => infer_columnar(TableFormat::Arrow, Source::bytes(file.to_vec().into())),
        Some(b'{') => {
            let mut inferred = infer_bytes(file, true, InferOptions { format: TableFormat::Ndjson, delimiter: b',' })?;
            inferred.add_nested(file, &|_| true);
            Ok(inferred)
        }
        _ => infer_bytes(file, true, InferOptions::default()),
    }
}

/// Unites, indexes and reads two files. Every row that the index counts must be read once, or fail.
pub(crate) fn read_dataset(bytes: &[u8]) -> Result<(), TableError> {
    let foreign = read_with_path_column(bytes, FOREIGN_NAME);
    read_with_path_column(bytes, "k").and(foreign)
}

/// Reads the dataset with an additional path column `name`, for which no path has a value.
fn read_with_path_column(bytes: &[u8], name: &str) -> Result<(), TableError> {
    let cut = bytes.windows(BETWEEN.len()).position(|window| window == BETWEEN);
    let files = cut.map_or([0..bytes.len(), 0..bytes.len()], |cut| [0..cut, cut + BETWEEN.len()..bytes.len()]);
    let (one, other) = (infer(&bytes[files[0].clone()])?, infer(&bytes[files[1].clone()])?);
    let schema = unite(
        &[("a", &one), ("b", &other)],
        &[PathColumn::new(name, &Default::default(), true, "")],
        Default::default(),
    )?
    .schema;
    let parts = files.map(|file| {
        let location = PartLocation::Uploaded { offset: file.start as u64, bytes: file.len() as u64 };
        TablePart { name: String::new(), place: location, values: vec![None], rewritten: false, counted: None }
    });
    let index = DatasetIndex::new(parts.into(), schema.clone(), Arc::new(Held(bytes.to_vec())));
    index.build(|_, _| {})?;
    let rows = 0..index.rows_known().min(quipu_spec::BLOCK_ROWS);
    let (chunks, memory) = (Arc::new(index.slices(&rows)?), RunMemory::new(ByteBudget::new("memory", 64 << 20)));
    chunks.locations(&schema, &Vec::from_iter(rows.clone()))?;
    let summary = TableSummary::from_slices(chunks, &schema, rows.clone(), &memory)?;
    if let Some(Some(path_column)) = summary.columns.last() {
        // A JSON object keeps its own member of that name if the path supplies no value.
        let may_keep = name != FOREIGN_NAME && schema.format == TableFormat::Ndjson;
        let counted = path_column.nulls + summary.failed;
        assert!(counted == rows.end || (may_keep && counted < rows.end), "{counted}: {}", bytes.escape_ascii());
    }
    Ok(())
}
