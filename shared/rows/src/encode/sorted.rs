//! Converts record batches to the forms in which they are sorted. Keys have Arrow's row format, whose bytes compare as
//! their values do.

use super::primitive_lists::{bytes_to_lists, lists_to_bytes, primitive_items};
use crate::sort::{SortRows, binary_array, is_flat};
use arrow_array::cast::AsArray;
use arrow_array::{ArrayRef, RecordBatch, make_array};
use arrow_row::{RowConverter, Rows, SortField};
use arrow_schema::{ArrowError, DataType, Schema, SchemaRef};
use quipu_calc::program::{KeyEncoder, numeric_keys, sort_column};
use quipu_spec::BLOCK_ROWS;
use quipu_spec::job::SortKey;
use std::io;
use std::sync::Arc;

/// A batch of sorted rows is emitted early once its rows reach this many bytes.
pub(super) const BATCH_BYTES: usize = 16 << 20;

/// Converts batches to sort keys and rows, and rows back to batches.
pub(super) struct RowCodec {
    key_columns: Vec<usize>,
    keys: KeyEncoder,
    /// The indexes of the text columns whose numbers sort by value rather than as text.
    stringified: Vec<usize>,
    written: Vec<usize>,
    cells: RowConverter,
    /// The flat form of each written column.
    forms: Vec<FlatForm>,
    types: SchemaRef,
}

/// How a column is made [flat](is_flat).
enum FlatForm {
    Unchanged,
    /// Lists of this type become bytes.
    PrimitiveLists(DataType),
    Rows(RowConverter),
}

impl FlatForm {
    fn new(ty: DataType) -> Result<Self, ArrowError> {
        match ty {
            ty if is_flat(&ty) => Ok(Self::Unchanged),
            ty if primitive_items(&ty).is_some() => Ok(Self::PrimitiveLists(ty)),
            ty => RowConverter::new(vec![SortField::new(ty)]).map(Self::Rows),
        }
    }

    fn flatten(&self, column: ArrayRef) -> Result<ArrayRef, ArrowError> {
        Ok(match self {
            Self::Unchanged => column,
            Self::PrimitiveLists(_) => Arc::new(lists_to_bytes(&column)),
            Self::Rows(converter) => Arc::new(binary_array(converter.convert_columns(&[column])?)),
        })
    }

    fn unflatten(&self, column: &ArrayRef) -> Result<ArrayRef, ArrowError> {
        match self {
            // Drop the null bitmap if the column has no nulls. Whether such a bitmap is present depends on the
            // neighbouring rows, and must not affect the encoding.
            Self::Unchanged => Ok(make_array(column.to_data())),
            Self::PrimitiveLists(ty) => bytes_to_lists(column.as_binary(), ty),
            Self::Rows(converter) => {
                let parser = converter.parser();
                let rows = column.as_binary::<i64>().iter().flatten().map(|row| parser.parse(row));
                Ok(converter.convert_rows(rows)?.remove(0))
            }
        }
    }
}

type RowSink<'a> = &'a mut dyn FnMut(&[u8]) -> io::Result<()>;

impl RowCodec {
    /// Creates a codec for batches with the schema `types`. Rows are sorted by `keys`, and only the `written` columns
    /// are output. Numbers in the `stringified` text columns sort by value.
    pub(super) fn new(types: &Schema, keys: &[SortKey], written: &[usize], stringified: &[String]) -> io::Result<Self> {
        let stringified = stringified.iter().filter_map(|name| types.index_of(name).ok()).collect();
        let names: Vec<&str> = types.fields().iter().map(|field| field.name().as_str()).collect();
        let key_columns = keys.iter().map(|key| sort_column(key, &names)).collect::<Result<Vec<usize>, _>>();
        let key_columns = key_columns.map_err(io::Error::other)?;
        let type_of = |index: &usize| types.field(*index).data_type().clone();
        let orders = key_columns.iter().zip(keys).map(|(index, key)| (type_of(index), key.descending));
        let keys = KeyEncoder::new(orders.collect()).map_err(io::Error::other)?;
        let cells = written.iter().map(|index| SortField::new(type_of(index))).collect();
        let cells = RowConverter::new(cells).map_err(io::Error::other)?;
        // Arrow's row format decodes a dictionary column to its value type, so take the output types from decoding an
        // empty set of rows.
        let decoded = cells.convert_rows([]).map_err(io::Error::other)?;
        let fields = written.iter().zip(decoded);
        let fields = fields.map(|(at, column)| types.field(*at).clone().with_data_type(column.data_type().clone()));
        let types = Arc::new(Schema::new_with_metadata(Vec::from_iter(fields), types.metadata().clone()));
        let forms =
            written.iter().map(type_of).map(FlatForm::new).collect::<Result<_, _>>().map_err(io::Error::other)?;
        Ok(Self { key_columns, keys, stringified, written: written.to_vec(), cells, forms, types })
    }

    /// Returns the schema of the sorted batches.
    pub(super) fn types(&self) -> &SchemaRef {
        &self.types
    }

    pub(super) fn keys(&self, batch: &RecordBatch) -> io::Result<Rows> {
        let key = |index: &usize| -> ArrayRef {
            let column = batch.column(*index);
            match column.as_string_opt::<i32>() {
                Some(texts) if self.stringified.contains(index) => numeric_keys(texts),
                _ => Arc::clone(column),
            }
        };
        self.keys.encode(&Vec::from_iter(self.key_columns.iter().map(key))).map_err(io::Error::other)
    }

    pub(super) fn cells(&self, batch: &RecordBatch) -> io::Result<Rows> {
        let columns = Vec::from_iter(self.written.iter().map(|index| Arc::clone(batch.column(*index))));
        self.cells.convert_columns(&columns).map_err(io::Error::other)
    }

    /// Returns a batch's encoded sort keys and its output columns. Columns that are not flat are packed as bytes.
    pub(super) fn flatten(&self, batch: &RecordBatch) -> io::Result<SortRows> {
        let flat = |(index, form): (&usize, &FlatForm)| form.flatten(Arc::clone(batch.column(*index)));
        let columns = self.written.iter().zip(&self.forms).map(flat).collect::<Result<_, _>>();
        let columns = columns.map_err(io::Error::other)?;
        Ok(SortRows { keys: binary_array(self.keys(batch)?), columns })
    }

    /// Converts the columns of [`Self::flatten`] to a batch of [`Self::types`].
    pub(super) fn unflatten(&self, columns: Vec<ArrayRef>) -> io::Result<RecordBatch> {
        let columns: Result<_, _> = self.forms.iter().zip(columns).map(|(form, flat)| form.unflatten(&flat)).collect();
        columns.and_then(|columns| RecordBatch::try_new(Arc::clone(&self.types), columns)).map_err(io::Error::other)
    }

    /// Calls `emit` with batches of the rows that `source` yields.
    pub(super) fn decode(
        &self,
        source: impl FnOnce(RowSink<'_>) -> io::Result<()>,
        emit: &mut dyn FnMut(&RecordBatch) -> io::Result<()>,
    ) -> io::Result<()> {
        let converter = &self.cells;
        let (parser, mut rows, mut bytes) = (converter.parser(), converter.empty_rows(0, 0), 0);
        let mut flush = |rows: &mut Rows| {
            let batch = converter.convert_rows(&*rows).and_then(|all| RecordBatch::try_new(self.types.clone(), all));
            rows.clear();
            emit(&batch.map_err(io::Error::other)?)
        };
        source(&mut |row| {
            rows.push(parser.parse(row));
            bytes += row.len();
            if rows.num_rows() < BLOCK_ROWS as usize && bytes < BATCH_BYTES {
                return Ok(());
            }
            bytes = 0;
            flush(&mut rows)
        })?;
        if rows.num_rows() > 0 { flush(&mut rows) } else { Ok(()) }
    }
}
