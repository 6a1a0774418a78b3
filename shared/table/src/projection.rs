//! Copies selected columns of a table into a new file, without parsing any value.

use crate::{BOM, TableError, arrow_schema};
use quipu_columnar::{encode_types, project_parquet};
use quipu_spec::job::{TableFormat, TableSchema};
use quipu_table_base::csv_marks::{ChunkMarks, FieldRuns, copy_fields};
use quipu_table_base::stray_quotes::has_joined_rows;
use std::fs::File;
use std::io::{self, Read, Write};

/// Size of the chunks in which CSV is read. A file with a longer record is not projected.
const CHUNK_BYTES: usize = 256 << 10;

/// A subset of the columns of a CSV or Parquet table. The subset has the same rows as the source, and a cell that is
/// invalid in the source is invalid in the subset too.
#[derive(Debug)]
pub struct TableProjection {
    /// The schema of the subset.
    pub schema: TableSchema,
    columns: Vec<usize>,
    source_columns: usize,
}

impl TableProjection {
    /// Selects the `columns` of `source`, given as ascending indexes. Returns `None` if `columns` is empty, or if
    /// `source` is neither CSV nor Parquet.
    pub fn new(source: &TableSchema, columns: Vec<usize>) -> Option<Self> {
        let arrow = match source.format {
            _ if columns.is_empty() => return None,
            TableFormat::Csv => None,
            TableFormat::Parquet => Some(encode_types(&arrow_schema(source).ok()??.project(&columns).ok()?)),
            TableFormat::Ndjson | TableFormat::Arrow => return None,
        };
        let own = columns.iter().map(|index| source.columns.get(*index).cloned()).collect::<Option<_>>()?;
        let schema = TableSchema { format: source.format, delimiter: source.delimiter, columns: own, arrow };
        Some(Self { schema, columns, source_columns: source.columns.len() })
    }

    /// Writes the subset into the empty file `out`, which must also be readable.
    ///
    /// # Errors
    /// Reading or writing fails, or the subset would hide a fault of the source, such as a record with too many fields.
    pub fn write(&self, source: File, out: &File) -> Result<(), TableError> {
        match self.schema.format {
            TableFormat::Csv => Ok(self.write_csv(source, out, CHUNK_BYTES)?),
            _ => project_parquet(source, &self.columns, &self.schema, out),
        }
    }

    fn write_csv(&self, mut source: impl Read, mut out: impl Write, chunk_bytes: usize) -> io::Result<()> {
        let mut chunk = Vec::with_capacity(chunk_bytes);
        source.by_ref().take(BOM.len() as u64).read_to_end(&mut chunk)?;
        if chunk == BOM {
            chunk.clear();
        }
        // Start the output with a byte order mark, so that a reader cannot mistake the first bytes of the first column
        // name for a byte order mark.
        let (mut records, mut marks) = (BOM.to_vec(), ChunkMarks::default());
        let runs = self.columns.chunk_by(|a, b| a + 1 == *b).map(|run| run[0]..run[0] + run.len()).collect();
        let wanted = FieldRuns { delimiter: self.schema.delimiter, fields: self.source_columns, runs };
        loop {
            let kept = chunk.len();
            let read = source.by_ref().take((chunk_bytes - kept) as u64).read_to_end(&mut chunk)?;
            let is_last = kept + read < chunk_bytes;
            if is_last {
                chunk.push(b'\n');
            }
            marks.scan(&chunk, wanted.delimiter);
            if marks.may_have_stray_quote && has_joined_rows(&chunk, wanted.delimiter) {
                return Err(io::Error::other("stray quotes join rows"));
            }
            // The last chunk must be consumed completely. Leftover bytes there mean an unclosed quote.
            let used_min = if is_last { chunk.len() } else { 1 };
            let used = copy_fields(&chunk, &marks, &wanted, &mut records).filter(|used| *used >= used_min);
            chunk.drain(..used.ok_or_else(|| io::Error::other("a record is malformed or very long"))?);
            out.write_all(&records)?;
            records.clear();
            if is_last {
                return Ok(());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::CsvCursor;
    use proptest::prelude::*;
    use proptest::string::string_regex;
    use quipu_spec::job::{ColumnType, TableColumn};

    fn project(text: &str, columns: &[usize], chunk_bytes: usize) -> Option<Vec<u8>> {
        let all = ["a", "b", "c"].map(|name| TableColumn::new(name, name, ColumnType::String)).into();
        let schema = TableSchema { format: TableFormat::Csv, delimiter: b',', columns: all, arrow: None };
        let mut out = Vec::new();
        TableProjection::new(&schema, columns.into())?.write_csv(text.as_bytes(), &mut out, chunk_bytes).ok()?;
        Some(out.split_off(BOM.len()))
    }

    fn cells(bytes: &[u8], columns: &[usize]) -> Vec<Vec<Vec<u8>>> {
        let (mut cursor, mut fields, mut rows) = (CsvCursor::new(bytes, b','), Vec::new(), Vec::new());
        while cursor.next_record(&mut fields, 3).is_some() {
            rows.push(columns.iter().map(|column| fields[*column].text(bytes).into()).collect());
        }
        rows
    }

    #[test]
    fn projection_keeps_rows_whose_selected_cells_are_empty() {
        let text = "\u{feff}\"a,\",b,c\r\n1,,3\r\n,,\r\n1, ,3";
        assert_eq!(project(text, &[1], 16).unwrap(), b"b\n\"\"\n\" \"\n");
    }

    #[test]
    fn projection_of_malformed_csv_fails() {
        for last in ["1,2", "1,2,3,4", "1,2,\"3\n", "1,2,\"\n,,5\"x", "1,2,3333333333333333333"] {
            assert_eq!(project(&format!("a,b,c\n{last}"), &[0], 16), None, "{last}");
        }
    }

    proptest! {
        #[test]
        fn projection_preserves_cells_for_any_chunk_size(
            rows in prop::collection::vec(
                (prop::array::uniform3(string_regex("| |\t|x\"?y|\"(,|\n|\r|\"\"|z){0,3}\"|\"(,|\"\"|z){0,3}\"w").unwrap()),
                 string_regex("\n|\r\n|\r|\n \n").unwrap()),
                0..80,
            ),
            columns in prop::sample::subsequence(vec![0, 1, 2], 1..=2),
            chunk_bytes in 120..200_usize,
            long_bytes in 60..140_usize,
        ) {
            let text: String = rows.iter().map(|(cells, end)| cells.join(",") + end).collect();
            let long = text.replace('x', &"x".repeat(long_bytes));
            for (text, chunk_bytes) in [(&text, chunk_bytes), (&long, 4 * chunk_bytes), (&long, CHUNK_BYTES)] {
                let projected = project(text, &columns, chunk_bytes).unwrap();
                prop_assert_eq!(cells(&projected, &[0, 1][..columns.len()]), cells(text.as_bytes(), &columns));
            }
        }
    }
}
