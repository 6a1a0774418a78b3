//! Columnar tables: Parquet and Arrow IPC files. [`quipu_columnar`] reads them. This module re-exports the items that
//! other crates need, and returns a file's schema as an [`Inferred`], the same type that text tables use.

pub use quipu_columnar::{
    ChunkCopy, Codec, ColumnBounds, ColumnarFile, ColumnarReader, CopyTarget, Decode, KeptPages, MemoryTable, Packing,
    ROW_BYTES_AT_ONCE, RowPredicate, RowsRequest, ShardColumns, Source, StoredTime, WideKeySearch, arrow_schema,
    check_formula_inputs, check_text_output, default_type, drop_row_metadata, enums_as_bytes, fill,
    has_whole_microseconds, is_arrow_stream, nested_types, nested_variables, output_losses, packed_flags,
    part_of_block, period_columns, reads_as, stored_type, unfolded_bytes, unpack, with_categoricals,
};
pub use quipu_table_base::same_name;

use crate::{Inferred, TableError};
use arrow_schema::Schema;
use quipu_columnar::ColumnarSchema;
use quipu_spec::job::TableFormat;

/// Returns the schema of a columnar file, without reading any value.
///
/// # Errors
/// The file does not have this `format`, or has too many columns.
pub fn infer_columnar(format: TableFormat, source: Source) -> Result<Inferred, TableError> {
    infer_file(&ColumnarFile::open(format, source)?)
}

/// Like [`infer_columnar`], for a file that is already open.
///
/// # Errors
/// As [`infer_types`].
pub fn infer_file(file: &ColumnarFile) -> Result<Inferred, TableError> {
    let mut own = inferred(file.schema()?, file.rows());
    own.stored.null_floats = file.null_floats();
    own.stored.int96 = file.int96_columns();
    Ok(own)
}

/// Builds the schema that formulas see from a file's Arrow types and row count.
///
/// # Errors
/// There are too many columns, or their names are too long.
pub fn infer_types(format: TableFormat, types: &Schema, rows: u64) -> Result<Inferred, TableError> {
    Ok(inferred(ColumnarSchema::new(format, types)?, rows))
}

fn inferred(ColumnarSchema { schema, notes, warnings }: ColumnarSchema, rows: u64) -> Inferred {
    Inferred {
        schema,
        rows_seen: rows,
        is_whole: true,
        empty: Vec::new(),
        notes,
        warnings,
        moments: Vec::new(),
        sample: Default::default(),
        stored: Default::default(),
    }
}

#[cfg(test)]
mod tests {
    use super::infer_types;
    use crate::TableError;
    use arrow_schema::{DataType, Field, Schema};
    use quipu_spec::job::TableFormat;

    #[test]
    fn type_override_must_be_compatible_with_the_stored_type() {
        let types = Schema::new(vec![Field::new("n", DataType::Int64, true)]);
        let mut inferred = infer_types(TableFormat::Parquet, &types, 3).unwrap();
        inferred.apply_types("n=float").unwrap();
        assert!(matches!(inferred.apply_types("n=string"), Err(TableError::TypeOfFile { .. })));
    }
}
