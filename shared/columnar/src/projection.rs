//! Copies selected columns of a Parquet file into a new Parquet file, without decoding their chunks.

use super::guard::guarded;
use super::parquet_file::ParquetFile;
use super::{ColumnarFile, Source, closed_chunk};
use parquet::arrow::ARROW_SCHEMA_META_KEY;
use parquet::errors::{ParquetError, Result as ParquetResult};
use parquet::file::metadata::{KeyValue, RowGroupMetaData};
use parquet::file::properties::WriterProperties;
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::types::Type;
use quipu_spec::job::{TableFormat, TableSchema};
use quipu_table_base::TableError;
use std::fs::File;
use std::io::BufWriter;
use std::sync::Arc;

const WRITE_BYTES: usize = 256 << 10;

/// Writes `columns` of `source` to `out`, and checks that the new file has the column types in `schema`.
pub fn project_parquet(source: File, columns: &[usize], schema: &TableSchema, out: &File) -> Result<(), TableError> {
    let source = ParquetFile::open(Source::file(source)?)?;
    let groups = source.metadata()?.row_groups();
    guarded(TableFormat::Parquet, || copy_columns(&source, groups, columns, schema, out))?;
    ColumnarFile::open(TableFormat::Parquet, Source::file(out.try_clone()?)?)?.check(schema)
}

fn copy_columns(
    source: &ParquetFile,
    groups: &[RowGroupMetaData],
    columns: &[usize],
    schema: &TableSchema,
    out: &File,
) -> ParquetResult<()> {
    let stored = source.leaves();
    let field = |column: &usize| stored.root_schema().get_fields().get(*column).cloned();
    let fields = columns.iter().map(field).collect::<Option<_>>();
    let fields = fields.ok_or_else(|| ParquetError::General("a column is missing".into()))?;
    let root = Type::group_type_builder(stored.name()).with_fields(fields).build()?;
    let types = KeyValue::new(ARROW_SCHEMA_META_KEY.into(), schema.arrow.clone());
    let properties = WriterProperties::builder().set_key_value_metadata(Some(vec![types])).build();
    let out = BufWriter::with_capacity(WRITE_BYTES, out);
    let mut writer = SerializedFileWriter::new(out, Arc::new(root), Arc::new(properties))?;
    let is_kept = |leaf: &usize| columns.binary_search(&stored.get_column_root_idx(*leaf)).is_ok();
    for group in groups {
        let mut copy = writer.next_row_group()?;
        for leaf in (0..stored.num_columns()).filter(is_kept) {
            // Drop the statistics, because an old writer may have computed them in a sort order that differs from the
            // order declared in the new footer.
            let chunk = group.column(leaf).clone().into_builder().clear_statistics().build()?;
            copy.append_column(&source.shared_source(), closed_chunk(chunk, group.num_rows().cast_unsigned()))?;
        }
        copy.close()?;
    }
    writer.into_inner()?.into_inner().map_err(|error| error.into_error())?;
    Ok(())
}
