//! Converts Arrow arrays to the columns of a block.

use super::unfolded_bytes;
use arrow_array::cast::AsArray;
use arrow_array::types::{
    ArrowPrimitiveType, Date32Type, Date64Type, Decimal32Type, Decimal64Type, Decimal128Type, Decimal256Type,
    DurationMicrosecondType, DurationMillisecondType, DurationNanosecondType, DurationSecondType, Float16Type,
    Float32Type, Float64Type, Int8Type, Int16Type, Int32Type, Int64Type, Time32MillisecondType, Time32SecondType,
    Time64MicrosecondType, Time64NanosecondType, TimestampMicrosecondType, TimestampMillisecondType,
    TimestampNanosecondType, TimestampSecondType, UInt8Type, UInt16Type, UInt32Type, UInt64Type,
};
use arrow_array::{Array, OffsetSizeTrait, StringViewArray};
use arrow_schema::{DataType, TimeUnit};
use quipu_kernel::columns::{bounds, make_canonical};
use quipu_kernel::decimal::{from_float, i256, nearest_float, with_places};
use quipu_kernel::math::canonical;
use quipu_spec::block::{Column, Decimals, RowError, Texts};
use quipu_spec::calendar::{DATES, TIMESTAMPS};
use quipu_spec::decimal::{DIGITS_MAX, Decimal, POWERS_OF_TEN};
use quipu_spec::error::Code;
use quipu_spec::job::{ColumnType, Scalar, TableColumn};
use quipu_table_base::STRING_CELL_BYTES_MAX;
use std::collections::HashMap;
use std::sync::Arc;

/// Minimum total size of a block's strings at which strings that several rows share are copied once, not per row.
const SHARED_BYTES_MIN: u64 = 1024 * 1024;
/// The length of the longest string that fits in its view.
pub(super) const INLINE_BYTES_MAX: u32 = 12;

pub(super) const MILLISECONDS_A_DAY: i64 = 86_400_000;

/// The errors of invalid cells, each with the index of the cell's row in the block.
pub(crate) type Faults = Vec<(usize, RowError)>;

/// Converts an Arrow array into the `values` and `nulls` of a block's column. A null cell gets an arbitrary value. A
/// cell that the column's type cannot hold adds an error for its row to `faults`.
pub fn fill(
    array: &dyn Array,
    column: &TableColumn,
    first_row: u64,
    values: &mut Column,
    nulls: &mut Option<Vec<bool>>,
    faults: &mut Faults,
) {
    *nulls = null_flags(array);
    let cells = Cells { array, column, first_row, nulls: nulls.as_deref() };
    values.reset(column.ty);
    match values {
        Column::Int(values) => cells.ints(values, faults),
        Column::Date(values) | Column::Timestamp(values) => {
            cells.ints(values, faults);
            finish_moments(array.data_type(), column, first_row, values, cells.nulls, faults);
        }
        Column::Float(values) => cells.floats(values),
        Column::Decimal(values) => cells.exactly(values, faults),
        Column::Boolean(values) => {
            values.extend(array.as_boolean_opt().into_iter().flat_map(|array| array.values().iter()));
            values.resize(array.len(), false);
        }
        Column::String(values) => cells.strings(values, faults),
        Column::Mixed(_) => {}
    }
}

/// Returns for each row whether it is null, unless none is.
pub(super) fn null_flags(array: &dyn Array) -> Option<Vec<bool>> {
    let valid = array.logical_nulls().filter(|valid| valid.null_count() > 0)?;
    let mut flags = vec![false; valid.len()];
    (!valid.inner()).set_indices().for_each(|row| flags[row] = true);
    Some(flags)
}

/// Converts stored dates to days and stored timestamps to microseconds, the units that formulas use; finer digits are
/// dropped. A value that is out of range adds an error for its row to `faults`.
pub(super) fn finish_moments(
    stored: &DataType,
    column: &TableColumn,
    first_row: u64,
    values: &mut [i64],
    nulls: Option<&[bool]>,
    faults: &mut Faults,
) {
    // The multiplication saturates on overflow, so that the range check below rejects the value.
    let multiply =
        |values: &mut [i64], factor| values.iter_mut().for_each(|value| *value = value.saturating_mul(factor));
    let is_date = column.ty == ColumnType::Date;
    match stored {
        DataType::Date64 if is_date => {
            values.iter_mut().for_each(|value| *value = value.div_euclid(MILLISECONDS_A_DAY));
        }
        _ if is_date => {}
        DataType::Timestamp(TimeUnit::Second, _) => multiply(values, 1_000_000),
        DataType::Timestamp(TimeUnit::Millisecond, _) => multiply(values, 1_000),
        DataType::Timestamp(TimeUnit::Nanosecond, _) => {
            values.iter_mut().for_each(|value| *value = value.div_euclid(1_000));
        }
        _ => {}
    }
    let (range, (low, high)) = (if is_date { DATES } else { TIMESTAMPS }, bounds(values));
    if range.contains(&low) && range.contains(&high) {
        return;
    }
    for (row, value) in values.iter_mut().enumerate().filter(|(_, value)| !range.contains(value)) {
        *value = 0;
        if !nulls.is_some_and(|nulls| nulls[row]) {
            let variable = &column.variable;
            let message = format!(
                "column {variable:?} holds a date outside of the years 1 to 9999; --types {variable}=int reads it"
            );
            faults.push((row, RowError::new(first_row + row as u64, Code::CellType, message)));
        }
    }
}

/// Adds an error to `faults` for each of `values`, the bits of unsigned ints, that is too great for an int.
pub(super) fn check_unsigned(
    TableColumn { variable, .. }: &TableColumn,
    first_row: u64,
    values: &[i64],
    nulls: Option<&[bool]>,
    faults: &mut Faults,
) {
    if bounds(values).0 >= 0 {
        return;
    }
    for (row, value) in values.iter().enumerate() {
        if *value < 0 && !nulls.is_some_and(|nulls| nulls[row]) {
            let message = format!(
                "column {variable:?} holds {}, over the greatest int; --types {variable}=float reads it, and \
                 {variable}=decimal keeps all digits",
                value.cast_unsigned()
            );
            faults.push((row, RowError::new(first_row + row as u64, Code::CellType, message)));
        }
    }
}

pub(super) fn is_valid_moment(value: &Scalar) -> bool {
    match value {
        Scalar::Date(days) => DATES.contains(days),
        Scalar::Timestamp(microseconds) => TIMESTAMPS.contains(microseconds),
        _ => false,
    }
}

/// Returns the error for a row whose string is too long for a formula.
pub(super) fn too_long(TableColumn { variable, .. }: &TableColumn, row: u64, len: usize) -> RowError {
    let message =
        format!("column {variable:?} holds {len} bytes of text; a formula reads at most {STRING_CELL_BYTES_MAX}");
    RowError::new(row, Code::CellTooLong, message)
}

/// Deduplicates a large array of string views whose rows mostly share their strings. Returns the first row of each
/// distinct string, and each row's index into that list.
fn shared_views(array: &dyn Array) -> Option<(Vec<usize>, Vec<u32>)> {
    let texts = array.as_string_view_opt().filter(|texts| unfolded_bytes(texts) >= SHARED_BYTES_MIN)?;
    // Equal string views refer to the same bytes, so duplicates are found by comparing the views alone.
    let (mut seen, mut firsts) = (HashMap::new(), Vec::new());
    let code = |(row, view): (usize, &u128)| {
        *seen.entry(texts.is_valid(row).then_some(*view)).or_insert_with(|| {
            firsts.push(row);
            firsts.len() as u32 - 1
        })
    };
    let codes: Vec<u32> = texts.views().iter().enumerate().map(code).collect();
    (firsts.len() <= texts.len() / 2).then_some((firsts, codes))
}

/// Returns whether every string is short enough to be stored inline in its Arrow view.
fn are_inline(texts: &StringViewArray) -> bool {
    texts.views().iter().all(|view| *view as u32 <= INLINE_BYTES_MAX)
}

/// Returns the total size of the strings that [`fill`] copies into a block.
pub(super) fn copied_bytes(array: &dyn Array) -> u64 {
    let Some(views) = array.as_string_view_opt().map(|texts| texts.views()) else { return unfolded_bytes(array) };
    if are_inline(array.as_string_view()) {
        return size_of_val(&views[..]) as u64;
    }
    let copied =
        |row: usize| Some(views[row] as u32 as usize).filter(|len| *len <= STRING_CELL_BYTES_MAX).unwrap_or(0) as u64;
    shared_views(array)
        .map_or_else(|| (0..views.len()).map(copied).sum(), |(firsts, _)| firsts.into_iter().map(copied).sum())
}

struct Cells<'a> {
    array: &'a dyn Array,
    column: &'a TableColumn,
    first_row: u64,
    nulls: Option<&'a [bool]>,
}

/// Calls `$visit!(Type)` with the Arrow type whose native values are the column's integers.
macro_rules! with_integers {
    ($ty:expr, $visit:ident, $otherwise:expr) => {
        match $ty {
            DataType::Int8 => $visit!(Int8Type),
            DataType::Int16 => $visit!(Int16Type),
            DataType::Int32 => $visit!(Int32Type),
            DataType::Int64 => $visit!(Int64Type),
            DataType::UInt8 => $visit!(UInt8Type),
            DataType::UInt16 => $visit!(UInt16Type),
            DataType::UInt32 => $visit!(UInt32Type),
            DataType::Date32 => $visit!(Date32Type),
            DataType::Date64 => $visit!(Date64Type),
            DataType::Time32(TimeUnit::Second) => $visit!(Time32SecondType),
            DataType::Time32(_) => $visit!(Time32MillisecondType),
            DataType::Time64(TimeUnit::Microsecond) => $visit!(Time64MicrosecondType),
            DataType::Time64(_) => $visit!(Time64NanosecondType),
            DataType::Timestamp(TimeUnit::Second, _) => $visit!(TimestampSecondType),
            DataType::Timestamp(TimeUnit::Millisecond, _) => $visit!(TimestampMillisecondType),
            DataType::Timestamp(TimeUnit::Microsecond, _) => $visit!(TimestampMicrosecondType),
            DataType::Timestamp(TimeUnit::Nanosecond, _) => $visit!(TimestampNanosecondType),
            DataType::Duration(TimeUnit::Second) => $visit!(DurationSecondType),
            DataType::Duration(TimeUnit::Millisecond) => $visit!(DurationMillisecondType),
            DataType::Duration(TimeUnit::Microsecond) => $visit!(DurationMicrosecondType),
            DataType::Duration(TimeUnit::Nanosecond) => $visit!(DurationNanosecondType),
            _ => $otherwise,
        }
    };
}

impl Cells<'_> {
    fn primitive<T: ArrowPrimitiveType>(&self) -> &[T::Native] {
        self.array.as_primitive_opt::<T>().map_or(&[], |array| array.values())
    }

    fn ints(&self, values: &mut Vec<i64>, faults: &mut Faults) {
        values.clear();
        macro_rules! copy {
            ($ty:ty) => {
                values.extend(self.primitive::<$ty>().iter().map(|value| i64::from(*value)))
            };
        }
        with_integers!(self.array.data_type(), copy, self.unsigned(values, faults));
        values.resize(self.array.len(), 0);
    }

    fn unsigned(&self, values: &mut Vec<i64>, faults: &mut Faults) {
        values.extend(self.primitive::<UInt64Type>().iter().map(|value| value.cast_signed()));
        check_unsigned(self.column, self.first_row, values, self.nulls, faults);
    }

    fn floats(&self, values: &mut Vec<f64>) {
        values.clear();
        macro_rules! round {
            ($ty:ty) => {
                values.extend(self.primitive::<$ty>().iter().map(|value| *value as f64))
            };
        }
        match self.array.data_type() {
            DataType::Float64 => {
                values.extend_from_slice(self.primitive::<Float64Type>());
                // The nulls of pandas are NaN, which takes slow paths.
                if let Some(valid) = self.array.nulls() {
                    (!valid.inner()).set_indices().for_each(|row| values[row] = 0.0);
                }
                make_canonical(bytemuck::cast_slice_mut(values));
            }
            DataType::Float32 => {
                values.extend(self.primitive::<Float32Type>().iter().map(|value| canonical(f64::from(*value))));
            }
            DataType::Float16 => {
                values.extend(self.primitive::<Float16Type>().iter().map(|value| canonical(f64::from(*value))));
            }
            DataType::UInt64 => round!(UInt64Type),
            DataType::Decimal32(_, scale) => self.decimals::<Decimal32Type>(*scale, values),
            DataType::Decimal64(_, scale) => self.decimals::<Decimal64Type>(*scale, values),
            DataType::Decimal128(_, scale) => self.decimals::<Decimal128Type>(*scale, values),
            DataType::Decimal256(_, scale) => {
                values.extend(self.primitive::<Decimal256Type>().iter().map(|units| decimal_to_float(*units, *scale)));
            }
            ty => with_integers!(ty, round, ()),
        }
        values.resize(self.array.len(), 0.0);
    }

    /// Reads the array's numbers as decimals, without rounding.
    fn exactly(&self, values: &mut Decimals, faults: &mut Faults) {
        let places = if let ColumnType::Decimal(places) = self.column.ty { places } else { None };
        if let (DataType::Decimal128(_, own), Some(places)) = (self.array.data_type(), places)
            && u8::try_from(*own) == Ok(places)
        {
            let wide = self.primitive::<Decimal128Type>();
            if wide.iter().fold(true, |fit, units| fit & (i128::from(*units as i64) == *units)) {
                return values.units_mut(places).extend(wide.iter().map(|units| *units as i64));
            }
            if wide.iter().all(|units| Decimal::new(*units, places).is_some()) {
                return values
                    .widen()
                    .extend(wide.iter().map(|units| Decimal::new(*units, places).unwrap_or(Decimal::ZERO)));
            }
        }
        let mut push = |value: Option<Decimal>| {
            let row = values.len();
            let value = value.and_then(|value| places.map_or(Some(value), |places| with_places(value, places)));
            match value {
                Some(value) => values.push(value),
                None => values.push_filler(),
            }
            if value.is_none() && !self.is_null(row) {
                let (variable, ty) = (&self.column.variable, self.column.ty.name());
                let message = format!(
                    "column {variable:?} holds a number that is not a valid {ty} of at most {DIGITS_MAX} digits; \
                     --types {variable}=float reads it"
                );
                faults.push((row, self.fault(row, Code::CellType, message)));
            }
        };
        macro_rules! units {
            ($ty:ty, $scale:expr) => {
                self.primitive::<$ty>().iter().for_each(|value| push(decimal_from_units(i128::from(*value), *$scale)))
            };
        }
        macro_rules! whole {
            ($ty:ty) => {
                self.primitive::<$ty>().iter().for_each(|value| push(Some(Decimal::from(i64::from(*value)))))
            };
        }
        match self.array.data_type() {
            DataType::Decimal32(_, scale) => units!(Decimal32Type, scale),
            DataType::Decimal64(_, scale) => units!(Decimal64Type, scale),
            DataType::Decimal128(_, scale) => units!(Decimal128Type, scale),
            DataType::Decimal256(_, scale) => self
                .primitive::<Decimal256Type>()
                .iter()
                .for_each(|value| push(value.to_i128().and_then(|units| decimal_from_units(units, *scale)))),
            DataType::UInt64 => units!(UInt64Type, &0),
            DataType::Float64 => self.primitive::<Float64Type>().iter().for_each(|value| push(from_float(*value))),
            // Convert an f32 through its shortest decimal text. Widening it to f64 first would add spurious digits.
            DataType::Float32 => self
                .primitive::<Float32Type>()
                .iter()
                .for_each(|value| push(Decimal::parse(zmij::Buffer::new().format(*value).as_bytes()))),
            ty => with_integers!(ty, whole, ()),
        }
        (values.len()..self.array.len()).for_each(|_| values.push_filler());
    }

    /// Appends the array's decimals to `values`, each rounded to the nearest float.
    fn decimals<T: ArrowPrimitiveType>(&self, scale: i8, values: &mut Vec<f64>)
    where
        T::Native: Into<i128>,
    {
        values.extend(
            self.primitive::<T>().iter().map(|units| decimal_to_float(i256::from_i128((*units).into()), scale)),
        );
    }

    fn strings(&self, values: &mut Texts, faults: &mut Faults) {
        match self.array.data_type() {
            DataType::Utf8 => self.adjacent_texts::<i32>(values, faults),
            DataType::LargeUtf8 => self.adjacent_texts::<i64>(values, faults),
            DataType::Utf8View => self.viewed_texts(values, faults),
            _ => self.texts(values, faults, |_| ""),
        }
    }

    /// Reads string views, with a single copy if all strings are inline.
    fn viewed_texts(&self, values: &mut Texts, faults: &mut Faults) {
        let texts = self.array.as_string_view();
        // An inline view is its length in four bytes, its string and zeros, all of which is valid UTF-8.
        let Some(Ok(text)) = are_inline(texts).then(|| simdutf8::basic::from_utf8(texts.views().inner())) else {
            return self.texts(values, faults, |row| texts.value(row));
        };
        let span = |(row, view): (usize, &u128)| {
            let start = row.wrapping_mul(size_of::<u128>()).wrapping_add(size_of::<u32>());
            (start, start.wrapping_add(*view as u32 as usize))
        };
        self.spanned_texts(values, text, (0..texts.len()).zip(texts.views().iter()).map(span).collect());
    }

    fn spanned_texts(&self, values: &mut Texts, text: &str, mut spans: Vec<(usize, usize)>) {
        if let Some(valid) = self.array.nulls() {
            (!valid.inner()).set_indices().for_each(|row| spans[row] = (0, 0));
        }
        values.plain().extend_from_spans(text, &spans);
    }

    /// Reads strings that follow each other in one buffer, if possible with a single copy.
    fn adjacent_texts<O: OffsetSizeTrait>(&self, values: &mut Texts, faults: &mut Faults) {
        let texts = self.array.as_string::<O>();
        let offsets = texts.value_offsets();
        let (first, last) = (offsets[0].as_usize(), offsets[texts.len()].as_usize());
        let relative = |offset: &O| offset.as_usize().wrapping_sub(first);
        let spans = Vec::from_iter(offsets.iter().map(relative).zip(offsets[1..].iter().map(relative)));
        let all_fit = last - first <= STRING_CELL_BYTES_MAX
            || spans.iter().all(|(start, end)| end - start <= STRING_CELL_BYTES_MAX);
        match simdutf8::basic::from_utf8(&texts.value_data()[first..last]) {
            Ok(text) if all_fit => self.spanned_texts(values, text, spans),
            _ => self.texts(values, faults, |row| texts.value(row)),
        }
    }

    fn texts<'t>(&self, values: &mut Texts, faults: &mut Faults, text: impl Fn(usize) -> &'t str) {
        let text = |row| if self.is_null(row) { "" } else { text(row) };
        let mut checked = |row: usize| match text(row) {
            long if long.len() > STRING_CELL_BYTES_MAX => {
                faults.push((row, too_long(self.column, self.first_row + row as u64, long.len())));
                ""
            }
            text => text,
        };
        let (list, rows) = (values.plain(), 0..self.array.len());
        let Some((firsts, codes)) = shared_views(self.array) else {
            return rows.for_each(|row| list.push(checked(row)));
        };
        rows.filter(|row| firsts[codes[*row] as usize] != *row).for_each(|row| _ = checked(row));
        *values = Texts::Coded { dictionary: Arc::new(firsts.into_iter().map(checked).collect()), codes };
    }

    fn is_null(&self, row: usize) -> bool {
        self.nulls.is_some_and(|nulls| nulls.get(row) == Some(&true))
    }

    fn fault(&self, row: usize, code: Code, message: String) -> RowError {
        RowError::new(self.first_row + row as u64, code, message)
    }
}

/// Returns the decimal `units * 10^-scale`. The scale may be negative.
fn decimal_from_units(units: i128, scale: i8) -> Option<Decimal> {
    match u8::try_from(scale) {
        Ok(scale) => Decimal::new(units, scale),
        Err(_) => Decimal::new(units.checked_mul(*POWERS_OF_TEN.get(usize::from(scale.unsigned_abs()))?)?, 0),
    }
}

/// Returns the float nearest to `units * 10^-scale`, which may have more digits than a [`Decimal`].
#[inline]
pub(super) fn decimal_to_float(units: i256, scale: i8) -> f64 {
    match (units.to_i128(), u8::try_from(scale)) {
        (Some(units), Ok(scale @ ..=DIGITS_MAX)) => nearest_float(units, scale),
        _ => format!("{units}e{}", -i32::from(scale)).parse().unwrap_or(f64::NAN),
    }
}

#[cfg(test)]
mod tests {
    use super::decimal_to_float;

    #[test]
    fn decimals_round_to_nearest_float() {
        for (digits, scale, text) in [
            ("12345", 2, "123.45"),
            ("-5", 1, "-0.5"),
            ("7", -3, "7000"),
            ("9007199254740993", 0, "9007199254740993"),
            ("123456789012345678901234567890", 25, "12345.6789012345678901234567890"),
            ("1", 30, "1e-30"),
            ("0", 5, "0"),
        ] {
            let expected: f64 = text.parse().unwrap();
            assert_eq!(
                decimal_to_float(digits.parse().unwrap(), scale).to_bits(),
                expected.to_bits(),
                "{digits} {scale}"
            );
        }
    }
}
