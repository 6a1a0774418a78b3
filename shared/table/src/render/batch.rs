//! Builds Arrow record batches of input and computed columns, for columnar output.
//!
//! The type of each column is fixed before the first row is computed, so that shards can be concatenated: a columnar
//! table keeps its types, a text table has those of its schema, and a computed column has the formula's static type. A
//! mix of ints and floats is float. Without a single type (tuples, branches of other mixed types), the column is text:
//! strings as they are, other values as their JSON.

use super::coded::coded_array;
use super::layout::own_names;
use super::{Cell, OutputCell, OutputLayout};
use crate::{TableError, arrow_schema};
use arrow_array::{
    Array, ArrayRef, BooleanArray, Date32Array, Decimal128Array, Float64Array, Int64Array, RecordBatch, StringArray,
    TimestampMicrosecondArray,
};
use arrow_buffer::{BooleanBuffer, NullBuffer, OffsetBuffer};
use arrow_schema::{ArrowError, DataType, Field, FieldRef, Schema, SchemaRef, TimeUnit};
use arrow_select::filter::FilterBuilder;
use quipu_columnar::output_types;
use quipu_kernel::calendar::{date_text, timestamp_text};
use quipu_kernel::decimal::with_places;
use quipu_spec::block::{Block, Column, Decimals, RowState, Texts, Values};
use quipu_spec::decimal::{DIGITS_MAX, Decimal};
use quipu_spec::job::{ColumnType, Scalar, TableSchema};
use std::sync::Arc;

/// The metadata key that marks a field as used only for sorting, and not written to the output.
const SORT_KEY: &str = "quipu:sort_key";

/// Whether a column only serves to sort the rows, and is not written.
pub fn is_sort_key(field: &Field) -> bool {
    field.metadata().get(SORT_KEY).is_some()
}

fn sort_key_field(name: &str, ty: DataType) -> FieldRef {
    Arc::new(Field::new(name, ty, true).with_metadata([(SORT_KEY.to_owned(), String::new())]))
}

/// The type of a computed column.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResultColumn {
    /// A 64-bit integer.
    Int,
    /// A 64-bit float.
    Float,
    /// A boolean.
    Boolean,
    /// Days since the Unix epoch.
    Date,
    /// Microseconds since the Unix epoch, in UTC.
    Timestamp,
    /// A 128-bit decimal with this number of decimal places.
    Decimal(u8),
    /// Text: strings unchanged, and other values as their JSON.
    Text,
}

impl ResultColumn {
    fn data_type(self) -> DataType {
        match self {
            Self::Int => type_of(ColumnType::Int),
            Self::Float => type_of(ColumnType::Float),
            Self::Boolean => type_of(ColumnType::Boolean),
            Self::Date => type_of(ColumnType::Date),
            Self::Timestamp => type_of(ColumnType::Timestamp),
            Self::Decimal(places) => type_of(ColumnType::Decimal(Some(places))),
            Self::Text => type_of(ColumnType::String),
        }
    }
}

/// The columns of an output, and the conversion of blocks to them.
#[derive(Clone, Debug)]
pub struct OutputColumns {
    schema: SchemaRef,
    /// The source of each output column. Input columns are identified by their indexes in a block or batch.
    layout: OutputLayout,
    /// The types of the computed columns, in order.
    results: Vec<ResultColumn>,
}

impl OutputColumns {
    /// Describes an output of a table's columns, and of computed columns of the types `results`.
    ///
    /// # Errors
    /// The schema is not valid.
    pub fn for_table(
        schema: &TableSchema,
        layout: &OutputLayout,
        results: Vec<ResultColumn>,
    ) -> Result<Self, TableError> {
        let types = arrow_schema(schema)?;
        let mut fields: Vec<Field> = Vec::with_capacity(schema.columns.len());
        for (index, (column, own)) in schema.columns.iter().zip(own_names(schema)).enumerate() {
            fields.push(match types.as_ref().and_then(|types| types.fields().get(index)) {
                Some(field) => field.as_ref().clone().with_name(own),
                None => Field::new(own, type_of(column.ty), true),
            });
        }
        let mut columns = Self::new(&fields, layout, results);
        if let Some(types) = types.filter(|types| !types.metadata().is_empty()) {
            let unchanged = layout.inputs().filter(|input| layout.new_name(*input).is_none());
            let unchanged = unchanged.filter_map(|input| Some(fields.get(input)?.name().as_str())).collect();
            columns.schema = Arc::new(output_types(types.metadata(), columns.schema.fields().to_vec(), &unchanged));
        }
        Ok(columns)
    }

    /// Describes an output with generated input columns (of a sweep or sample), and computed columns of the types
    /// `results`.
    pub fn for_inputs(inputs: &[(String, ColumnType)], layout: &OutputLayout, results: Vec<ResultColumn>) -> Self {
        let fields: Vec<Field> = inputs.iter().map(|(name, ty)| Field::new(name, type_of(*ty), true)).collect();
        Self::new(&fields, layout, results)
    }

    fn new(inputs: &[Field], layout: &OutputLayout, results: Vec<ResultColumn>) -> Self {
        let mut computed = layout.names().iter().zip(&results);
        let field = |cell: &OutputCell| match cell {
            OutputCell::Input(input) => {
                inputs.get(*input).map(|own| own.clone().with_name(layout.new_name(*input).unwrap_or(own.name())))
            }
            OutputCell::Computed(_) => computed.next().map(|(name, result)| Field::new(name, result.data_type(), true)),
        };
        let fields: Vec<Field> = layout.cells().iter().filter_map(field).collect();
        Self { schema: Arc::new(Schema::new(fields)), layout: layout.clone(), results }
    }

    /// Appends columns that only serve to sort the rows: see [`is_sort_key`].
    pub fn with_sort_keys(mut self, keys: &[(usize, String)], types: &[ResultColumn]) -> Self {
        let field = |((_, name), ty): (&(usize, String), &ResultColumn)| sort_key_field(name, ty.data_type());
        let fields = Vec::from_iter(self.schema.fields().iter().cloned().chain(keys.iter().zip(types).map(field)));
        self.results.extend(types);
        let schema = Arc::new(Schema::new_with_metadata(fields, self.schema.metadata().clone()));
        Self { schema, layout: self.layout.with_computed(keys), results: self.results }
    }

    /// Appends an input column that only serves to sort the rows. Call it before [`Self::with_inputs`].
    pub fn with_input_sort_key(self, input: usize, name: &str, ty: DataType) -> Self {
        let fields = Vec::from_iter(self.schema.fields().iter().cloned().chain([sort_key_field(name, ty)]));
        let schema = Arc::new(Schema::new_with_metadata(fields, self.schema.metadata().clone()));
        Self { schema, layout: self.layout.with_input(input), results: self.results }
    }

    /// Changes the type of an input's column. Call it before [`Self::with_inputs`].
    pub fn with_input_type(self, input: usize, ty: &DataType) -> Self {
        let field = |(cell, field): (&OutputCell, &FieldRef)| {
            if *cell == OutputCell::Input(input) {
                field.as_ref().clone().with_data_type(ty.clone())
            } else {
                field.as_ref().clone()
            }
        };
        let fields = Vec::from_iter(self.layout.cells().iter().zip(self.schema.fields()).map(field));
        Self { schema: Arc::new(Schema::new_with_metadata(fields, self.schema.metadata().clone())), ..self }
    }

    /// Renumbers the layout's input columns for blocks or batches that contain only the columns `inputs`, in that
    /// order.
    pub fn with_inputs(self, inputs: &[usize]) -> Self {
        let layout = self.layout.with_inputs_at(|input| inputs.iter().position(|own| *own == input));
        Self { layout, ..self }
    }

    /// Returns the output columns for which `copied` is false, to be built from batches that contain the columns
    /// `inputs`. `layout` must identify input columns by their indexes in the table.
    pub fn without(&self, copied: &[bool], layout: &OutputLayout, inputs: &[usize]) -> Self {
        let kept = || (0..copied.len()).filter(|column| !copied[*column]);
        let schema = Arc::new(Schema::new(kept().map(|column| self.schema.field(column).clone()).collect::<Vec<_>>()));
        let layout =
            OutputLayout::chosen(kept().map(|column| layout.cells()[column]).collect(), layout.names().to_vec(), 0);
        Self { schema, layout, results: self.results.clone() }.with_inputs(inputs)
    }

    /// Returns the columns' names and types.
    pub fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    /// Returns the index in a block or batch of the input that column `index` holds, or `None` if it is computed.
    pub fn input_of(&self, index: usize) -> Option<usize> {
        if let OutputCell::Input(input) = self.layout.cells()[index] { Some(input) } else { None }
    }

    /// Returns the states of a block's rows. The output omits those that are [`RowState::Hole`].
    pub fn states<'v>(&self, values: &'v [Values]) -> &'v [RowState] {
        self.layout.states(values)
    }

    /// Builds column `index` for all rows of a block, including those that the output omits.
    ///
    /// # Errors
    /// The block does not have the column, or a value does not fit its type.
    pub fn column(&self, index: usize, block: &Block, values: &[Values]) -> Result<ArrayRef, ArrowError> {
        match self.layout.cells()[index] {
            OutputCell::Input(input) => {
                input_array(block, input, self.schema.field(index).data_type()).ok_or_else(missing)?
            }
            OutputCell::Computed(formula) => {
                let earlier = (0..index).filter(|other| self.input_of(*other).is_none()).count();
                self.results[earlier].array(&values[formula])
            }
        }
    }

    /// Returns whether all computed values of a block fit the types of their columns.
    pub fn accepts(&self, values: &[Values]) -> bool {
        self.layout.formulas().zip(&self.results).all(|(formula, result)| match (result, &values[formula].column) {
            (ResultColumn::Text, _) | (ResultColumn::Int, Column::Int(_)) | (ResultColumn::Float, Column::Float(_)) => {
                true
            }
            _ => result.array(&values[formula]).is_ok(),
        })
    }

    /// Builds the output rows from a block that holds every input of the output. `values` has the results of each
    /// formula.
    ///
    /// # Errors
    /// The block does not have these columns.
    pub fn convert_block(&self, block: &Block, values: &[Values]) -> Result<RecordBatch, ArrowError> {
        let arrays = self.arrays(values, false, |input, ty| input_array(block, input, ty))?;
        RecordBatch::try_new(Arc::clone(&self.schema), self.without_holes(arrays, values)?)
    }

    /// Builds the output rows from a block that was decoded as `batch`. Text columns keep the batch's string type,
    /// which may differ from the schema's.
    ///
    /// # Errors
    /// A value does not fit the type of its computed column.
    pub fn convert_batch(&self, batch: &RecordBatch, values: &[Values]) -> Result<RecordBatch, ArrowError> {
        let arrays = self.arrays(values, false, |input, _| batch.columns().get(input).cloned().map(Ok))?;
        self.with_types_of(self.without_holes(arrays, values)?)
    }

    /// Like [`Self::convert_batch`], but computed strings with a small dictionary [keep it](super::coded).
    #[doc(hidden)]
    pub fn convert_coded(&self, batch: &RecordBatch, values: &[Values]) -> Result<RecordBatch, ArrowError> {
        let arrays = self.arrays(values, true, |input, _| batch.columns().get(input).cloned().map(Ok))?;
        self.with_types_of(self.without_holes(arrays, values)?)
    }

    /// Like [`Self::convert_batch`], but also keeps the rows that the output would omit. Their computed values are
    /// null.
    pub(super) fn convert_all_rows(&self, batch: &RecordBatch, values: &[Values]) -> Result<RecordBatch, ArrowError> {
        self.with_types_of(self.arrays(values, false, |input, _| batch.columns().get(input).cloned().map(Ok))?)
    }

    fn with_types_of(&self, arrays: Vec<ArrayRef>) -> Result<RecordBatch, ArrowError> {
        let types = arrays.iter().map(|array| array.data_type().clone());
        let fields = self.schema.fields().iter().zip(types);
        let fields: Vec<Field> = fields.map(|(field, ty)| field.as_ref().clone().with_data_type(ty)).collect();
        RecordBatch::try_new(Arc::new(Schema::new(fields)), arrays)
    }

    /// Returns the output's columns. `input` supplies an input column, given its index and type.
    fn arrays(
        &self,
        values: &[Values],
        keeps_dictionaries: bool,
        input: impl Fn(usize, &DataType) -> Option<Result<ArrayRef, ArrowError>>,
    ) -> Result<Vec<ArrayRef>, ArrowError> {
        let mut results = self.results.iter();
        let array = |(cell, field): (&OutputCell, &FieldRef)| match *cell {
            OutputCell::Input(position) => input(position, field.data_type()).unwrap_or_else(|| Err(missing())),
            OutputCell::Computed(formula) => {
                let (result, values) = results.next().zip(values.get(formula)).ok_or_else(missing)?;
                let may_be_coded = keeps_dictionaries && *result == ResultColumn::Text;
                may_be_coded.then(|| coded_array(values)).flatten().unwrap_or_else(|| result.array(values))
            }
        };
        self.layout.cells().iter().zip(self.schema.fields()).map(array).collect()
    }

    /// Removes the rows that the output omits ([`RowState::Hole`]). Those rows may be null even in a column that is not
    /// nullable.
    fn without_holes(&self, arrays: Vec<ArrayRef>, values: &[Values]) -> Result<Vec<ArrayRef>, ArrowError> {
        let states = self.layout.states(values);
        if !has_state(states, |state| *state == RowState::Hole) {
            return Ok(arrays);
        }
        let kept = BooleanArray::from(BooleanBuffer::collect_bool(states.len(), |row| states[row] != RowState::Hole));
        let kept = FilterBuilder::new(&kept).optimize().build();
        arrays.iter().map(|array| kept.filter(array)).collect()
    }
}

/// Like `any`, without its early exit, which prevents vectorisation.
fn has_state(states: &[RowState], is_wanted: impl Fn(&RowState) -> bool) -> bool {
    states.iter().fold(false, |is_found, state| is_found | is_wanted(state))
}

pub(super) fn nulls_of(states: &[RowState]) -> Option<NullBuffer> {
    let has_nulls = has_state(states, |state| *state != RowState::Valid);
    has_nulls.then(|| BooleanBuffer::collect_bool(states.len(), |row| states[row] == RowState::Valid).into())
}

fn missing() -> ArrowError {
    ArrowError::InvalidArgumentError("a column of the output is not there".into())
}

fn input_array(block: &Block, input: usize, ty: &DataType) -> Option<Result<ArrayRef, ArrowError>> {
    let nulls = block.nulls.get(input).and_then(Option::as_ref);
    let nulls = nulls.map(|nulls| BooleanBuffer::collect_bool(nulls.len(), |row| !nulls[row]).into());
    block.columns.get(input).map(|column| array_of(column, nulls, ty))
}

/// Converts an int to a float, for a float column. Fails if the conversion would round, because the user has not asked
/// for rounding.
fn exact_float(value: i64) -> Result<f64, ArrowError> {
    if value as f64 as i128 == i128::from(value) {
        return Ok(value as f64);
    }
    Err(ArrowError::CastError(format!(
        "the formula gives floats, and {value}, which has no exact float value; float(..) around it rounds, str(..) \
         keeps all digits"
    )))
}

/// Converts ints and floats to floats. Returns `None` if a value has another type, or is an int that may be rounded.
fn mixed_floats(values: &[Scalar]) -> Option<Column> {
    let mut floats = vec![0.0; values.len()];
    for (float, value) in floats.iter_mut().zip(values) {
        *float = match *value {
            Scalar::Float(float) => float,
            Scalar::Int(int) if int.unsigned_abs() < 1 << f64::MANTISSA_DIGITS => int as f64,
            _ => return None,
        };
    }
    Some(Column::Float(floats))
}

impl ResultColumn {
    /// Returns the values of a block as an array of this type.
    ///
    /// # Errors
    /// A value does not fit the type.
    pub fn array(self, values: &Values) -> Result<ArrayRef, ArrowError> {
        let nulls = nulls_of(&values.states);
        let floats =
            if let (Self::Float, Column::Mixed(all)) = (self, &values.column) { mixed_floats(all) } else { None };
        let column = floats.as_ref().unwrap_or(&values.column);
        if column.len() == values.states.len()
            && matches!(
                (self, column),
                (ResultColumn::Int, Column::Int(_))
                    | (ResultColumn::Float, Column::Float(_))
                    | (ResultColumn::Boolean, Column::Boolean(_))
                    | (ResultColumn::Date, Column::Date(_))
                    | (ResultColumn::Timestamp, Column::Timestamp(_))
                    | (ResultColumn::Decimal(_), Column::Decimal(_))
                    | (ResultColumn::Text, Column::String(_))
            )
        {
            return array_of(column, nulls, &self.data_type());
        }
        let cells = values
            .states
            .iter()
            .enumerate()
            .map(|(row, state)| if *state == RowState::Valid { Cell::at(column, row) } else { Cell::Null });
        let misfit = |cell: Cell<'_>| {
            let mut text = Vec::new();
            cell.json(&mut text);
            let text = String::from_utf8_lossy(&text).into_owned();
            ArrowError::InvalidArgumentError(format!("the formula gave {text} in a column of {self:?}"))
        };
        Ok(match self {
            ResultColumn::Int => Arc::new(
                cells
                    .map(|cell| match cell {
                        Cell::Int(value) => Ok(Some(value)),
                        Cell::Null => Ok(None),
                        other => Err(misfit(other)),
                    })
                    .collect::<Result<Int64Array, _>>()?,
            ),
            ResultColumn::Float => Arc::new(
                cells
                    .map(|cell| match cell {
                        Cell::Float(value) => Ok(Some(value)),
                        Cell::Int(value) => exact_float(value).map(Some),
                        Cell::Null => Ok(None),
                        other => Err(misfit(other)),
                    })
                    .collect::<Result<Float64Array, _>>()?,
            ),
            ResultColumn::Boolean => Arc::new(
                cells
                    .map(|cell| match cell {
                        Cell::Boolean(value) => Ok(Some(value)),
                        Cell::Null => Ok(None),
                        other => Err(misfit(other)),
                    })
                    .collect::<Result<BooleanArray, _>>()?,
            ),
            ResultColumn::Date | ResultColumn::Timestamp => {
                let values = cells.map(|cell| match (self, cell) {
                    (ResultColumn::Date, Cell::Date(value)) | (ResultColumn::Timestamp, Cell::Timestamp(value)) => {
                        Ok(value)
                    }
                    (_, Cell::Null) => Ok(0),
                    (_, other) => Err(misfit(other)),
                });
                let values = values.collect::<Result<Vec<i64>, _>>()?;
                match self {
                    ResultColumn::Date => date_array(&values, nulls),
                    _ => timestamp_array(values, nulls),
                }
            }
            ResultColumn::Decimal(places) => {
                let values = cells.map(|cell| match cell {
                    Cell::Decimal(value) => Ok(value),
                    Cell::Int(value) => Ok(Decimal::from(value)),
                    Cell::Null => Ok(Decimal::ZERO),
                    other => Err(misfit(other)),
                });
                decimal_array(&values.collect::<Result<Decimals, _>>()?, nulls, places)?
            }
            ResultColumn::Text => Arc::new(cells.map(text_of).collect::<StringArray>()),
        })
    }
}

/// Returns the Arrow type in which values of this type are written.
pub fn type_of(ty: ColumnType) -> DataType {
    match ty {
        ColumnType::Int => DataType::Int64,
        ColumnType::Float => DataType::Float64,
        ColumnType::Boolean => DataType::Boolean,
        ColumnType::String => DataType::Utf8,
        ColumnType::Date => DataType::Date32,
        ColumnType::Timestamp => DataType::Timestamp(TimeUnit::Microsecond, Some(UTC.into())),
        ColumnType::Decimal(Some(places)) => DataType::Decimal128(DIGITS_MAX, places as i8),
        ColumnType::Decimal(None) => DataType::Utf8,
    }
}

const UTC: &str = "UTC";

/// Builds an Arrow array from days since the Unix epoch. Every valid date fits in 32 bits.
pub fn date_array(values: &[i64], nulls: Option<NullBuffer>) -> ArrayRef {
    let days: Vec<i32> = values.iter().map(|days| *days as i32).collect();
    Arc::new(Date32Array::new(days.into(), nulls))
}

/// Builds an Arrow array from microseconds since the Unix epoch.
pub fn timestamp_array(values: Vec<i64>, nulls: Option<NullBuffer>) -> ArrayRef {
    Arc::new(TimestampMicrosecondArray::new(values.into(), nulls).with_timezone(UTC))
}

/// Builds an Arrow array of decimals with the scale `places`. No value may have more places.
pub fn decimal_array(values: &Decimals, nulls: Option<NullBuffer>, places: u8) -> Result<ArrayRef, ArrowError> {
    let rescaled = |(row, value): (usize, Decimal)| {
        if nulls.as_ref().is_some_and(|nulls| nulls.is_null(row)) {
            return Ok(0);
        }
        if value.scale() == places {
            return Ok(value.units());
        }
        let fitting = with_places(value, places).map(Decimal::units);
        fitting.ok_or_else(|| {
            let message = format!("{value} needs more than {DIGITS_MAX} digits in a column of {places} decimal places");
            ArrowError::InvalidArgumentError(message)
        })
    };
    let units: Vec<i128> = match values {
        Decimals::Scaled { units, scale } if *scale == places && nulls.is_none() => {
            units.iter().copied().map(i128::from).collect()
        }
        _ => values.iter().enumerate().map(rescaled).collect::<Result<_, _>>()?,
    };
    let array = Decimal128Array::new(units.into(), nulls);
    Ok(Arc::new(array.with_precision_and_scale(DIGITS_MAX, places as i8)?))
}

/// Builds an Arrow array of strings, in which nulls have no bytes.
pub(super) fn text_array(texts: &Texts, nulls: Option<NullBuffer>) -> Result<StringArray, ArrowError> {
    /// Strings up to this length are copied with the bytes after them, so that no branch depends on their length.
    const SHORT: usize = 16;
    let (buffer, mut spans) = match texts {
        Texts::Plain(list) => (list.parts().0, list.parts().1.to_vec()),
        Texts::Coded { dictionary, codes } => {
            let (buffer, spans) = dictionary.parts();
            (buffer, codes.iter().map(|code| spans[*code as usize]).collect())
        }
    };
    let nulls = nulls.filter(|nulls| nulls.null_count() > 0);
    if let Some(valid) = &nulls {
        (!valid.inner()).set_indices().for_each(|row| spans[row] = (0, 0));
    }
    let len: usize = spans.iter().map(|(start, end)| end - start).sum();
    i32::try_from(len).map_err(|_| ArrowError::OffsetOverflowError(len))?;
    // In a small dictionary, many strings are too near to the end for a longer copy.
    let padded = (buffer.len() < spans.len()).then(|| [buffer.as_bytes(), &[0; SHORT]].concat());
    let source = padded.as_deref().unwrap_or(buffer.as_bytes());
    let (mut bytes, mut offsets, mut at) = (vec![0; len + SHORT], vec![0; spans.len() + 1], 0);
    for ((start, end), offset) in spans.into_iter().zip(&mut offsets[1..]) {
        match (source[start..].first_chunk::<SHORT>(), bytes[at..].first_chunk_mut()) {
            (Some(from), Some(to)) if end - start <= SHORT => *to = *from,
            _ => bytes[at..][..end - start].copy_from_slice(&source[start..end]),
        }
        at += end - start;
        *offset = at as i32;
    }
    bytes.truncate(len);
    StringArray::try_new(OffsetBuffer::new(offsets.into()), bytes.into(), nulls)
}

/// Converts a column to an array of type `ty`.
fn array_of(column: &Column, nulls: Option<NullBuffer>, ty: &DataType) -> Result<ArrayRef, ArrowError> {
    Ok(match column {
        Column::Int(values) => Arc::new(Int64Array::new(values.clone().into(), nulls)),
        Column::Float(values) => Arc::new(Float64Array::new(values.clone().into(), nulls)),
        Column::Boolean(values) => {
            Arc::new(BooleanArray::new(BooleanBuffer::collect_bool(values.len(), |row| values[row]), nulls))
        }
        Column::Date(values) => date_array(values, nulls),
        Column::Timestamp(values) => timestamp_array(values.clone(), nulls),
        Column::String(values) => Arc::new(text_array(values, nulls)?),
        Column::Mixed(values) => {
            let valid = |row: usize| nulls.as_ref().is_none_or(|nulls| nulls.is_valid(row));
            let texts = values
                .iter()
                .enumerate()
                .map(|(row, value)| text_of(if valid(row) { Cell::from(value) } else { Cell::Null }));
            Arc::new(texts.collect::<StringArray>())
        }
        Column::Decimal(values) => match ty {
            DataType::Decimal128(_, places) => decimal_array(values, nulls, places.unsigned_abs())?,
            _ => {
                let valid = |row: usize| nulls.as_ref().is_none_or(|nulls| nulls.is_valid(row));
                let texts = values.iter().enumerate().map(|(row, value)| valid(row).then(|| value.to_string()));
                Arc::new(texts.collect::<StringArray>())
            }
        },
    })
}

/// Formats a value as text: strings, decimals and dates as in CSV, anything else as its JSON.
fn text_of(cell: Cell<'_>) -> Option<String> {
    match cell {
        Cell::Null => None,
        Cell::Text(text) => Some(text.to_string()),
        Cell::Decimal(value) => Some(value.to_string()),
        Cell::Date(days) => Some(date_text(days)),
        Cell::Timestamp(microseconds) => Some(timestamp_text(microseconds)),
        other => {
            let mut text = Vec::new();
            other.json(&mut text);
            String::from_utf8(text).ok()
        }
    }
}
