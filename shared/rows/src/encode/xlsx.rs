//! Encoders that write xlsx files. They produce no output until they have received the last row.

use super::batches::{BatchSink, all_rows, from_arrow, render_text, text_renderer};
use super::sheet::SheetWriter;
use super::{Encoder, Warn};
use arrow_array::RecordBatch;
use arrow_schema::{DataType, SchemaRef};
use quipu_calc::render::ColumnsRenderer;
use quipu_calc::render::delimited::{RecordBuffer, RecordFields, for_each_record};
use quipu_calc::table::columnar::default_type;
use quipu_spec::job::{ColumnType, RowFormat};
use std::io::{self, Write};

/// Returns an encoder that converts Arrow results to an xlsx file.
pub fn xlsx(warn: Warn) -> Box<dyn Encoder> {
    from_arrow(Box::new(TypedRows { begun: None, warn }))
}

/// Says which type the cells of a CSV column get when they are written to xlsx.
#[derive(Clone, Copy, Debug)]
pub enum CellType {
    /// All cells of the column have this type.
    Fixed(ColumnType),
    /// Each cell's type is named by the field at this index of the same record. An unknown type name means text.
    NamedBy(usize),
}

/// The cell types of the `index`, `type` and `value` columns in the CSV output of `eval`.
pub const OUTCOME_CELLS: &[CellType] =
    &[CellType::Fixed(ColumnType::Int), CellType::Fixed(ColumnType::String), CellType::NamedBy(1)];

/// Returns an encoder that converts CSV with a header to an xlsx file. `types` gives the types of the first columns;
/// any further columns are text.
pub fn xlsx_of_csv(types: &'static [CellType], warn: Warn) -> Box<dyn Encoder> {
    Box::new(CsvRows { records: RecordBuffer::new(Some(b',')), types, sheet: None, warn })
}

struct TypedRows {
    begun: Option<(SheetWriter, ColumnsRenderer, Vec<ColumnType>)>,
    warn: Warn,
}

impl BatchSink for TypedRows {
    fn begin(&mut self, types: &SchemaRef, _out: &mut dyn Write) -> io::Result<()> {
        let sheet = SheetWriter::new(types.fields().iter().map(|field| field.name().clone()).collect())?;
        let (renderer, _) = text_renderer(types, RowFormat::Csv)?;
        self.begun = Some((sheet, renderer, types.fields().iter().map(|field| cell_type(field.data_type())).collect()));
        Ok(())
    }

    /// Converts the batch through CSV, which has one exact spelling for all Arrow types of the same kind.
    fn batch(&mut self, batch: &RecordBatch, _out: &mut dyn Write) -> io::Result<()> {
        let Some((sheet, renderer, types)) = &mut self.begun else { return Ok(()) };
        let rows = all_rows(batch.num_rows());
        let mut append = |fields: &RecordFields<'_>| match fields {
            // CSV renders a row that consists of a single null as `""`, so treat that record as a blank row.
            [Some(only)] if only.is_empty() => sheet.row(&mut std::iter::empty()),
            _ => sheet.row(&mut fields.iter().zip(&*types).map(|(field, ty)| Some((*ty, field.as_deref()?)))),
        };
        render_text(&mut |text| renderer.render(batch, &rows, text), &mut |csv| for_each_record(csv, b',', &mut append))
    }

    fn end(&mut self, out: &mut dyn Write) -> io::Result<()> {
        self.begun.take().map_or(Ok(()), |(sheet, ..)| sheet.finish(&mut self.warn, out))
    }
}

fn cell_type(ty: &DataType) -> ColumnType {
    match ty {
        DataType::Time32(_) | DataType::Time64(_) => ColumnType::String,
        DataType::Decimal256(..) => ColumnType::Decimal(None),
        ty => default_type(ty).unwrap_or(ColumnType::String),
    }
}

struct CsvRows {
    records: RecordBuffer,
    types: &'static [CellType],
    /// The sheet writer, or `None` until the header record arrives.
    sheet: Option<SheetWriter>,
    warn: Warn,
}

impl CsvRows {
    fn append(&mut self, records: &[u8]) -> io::Result<()> {
        for_each_record(records, b',', &mut |fields| {
            let text = |at: usize| fields.get(at).and_then(Option::as_deref);
            let Some(sheet) = &mut self.sheet else {
                let name = |at| String::from_utf8_lossy(text(at).unwrap_or_default()).into_owned();
                self.sheet = Some(SheetWriter::new((0..fields.len()).map(name).collect())?);
                return Ok(());
            };
            let type_at = |at: usize| match self.types.get(at) {
                Some(CellType::Fixed(ty)) => *ty,
                Some(CellType::NamedBy(field)) => type_named(text(*field).unwrap_or_default()),
                None => ColumnType::String,
            };
            sheet.row(&mut (0..fields.len()).map(|at| Some((type_at(at), text(at)?))))
        })
    }
}

fn type_named(name: &[u8]) -> ColumnType {
    match name {
        b"int" => ColumnType::Int,
        b"float" => ColumnType::Float,
        b"boolean" => ColumnType::Boolean,
        b"date" => ColumnType::Date,
        b"timestamp" => ColumnType::Timestamp,
        b"decimal" => ColumnType::Decimal(None),
        _ => ColumnType::String,
    }
}

impl Encoder for CsvRows {
    fn push(&mut self, bytes: &[u8], _out: &mut dyn Write) -> io::Result<()> {
        let records = self.records.push(bytes);
        self.append(&records)
    }

    fn finish(&mut self, out: &mut dyn Write) -> io::Result<()> {
        let record = self.records.finish();
        self.append(&record)?;
        self.sheet.take().map_or(Ok(()), |sheet| sheet.finish(&mut self.warn, out))
    }
}
