//! Corrects a condition that was evaluated as if no value were null.

use arrow_buffer::{BooleanBuffer, BooleanBufferBuilder, NullBuffer};
use quipu_calc::engine::{Engine, InputSlice};
use quipu_calc::ir::{BinaryOperation as B, Comparison, Operation, RegisterType, TypedFormula, UnaryOperation as U};
use quipu_spec::BLOCK_ROWS;
use quipu_spec::block::{Block, Column, RowState, Values};
use quipu_spec::job::{ColumnType, OnError};

/// What a register holds in all rows in which one column is NaN.
#[derive(Clone, Copy, PartialEq)]
enum ValueForNan {
    Nan,
    Flag(bool),
    Nothing,
}

/// Returns whether a condition is certainly false if `column` is NaN and no value is null.
pub(super) fn is_false_for_nan(typed: &TypedFormula, column: usize) -> bool {
    use ValueForNan::{Flag, Nan, Nothing};
    let mut all = Vec::with_capacity(typed.instructions().len());
    for instruction in typed.instructions() {
        let known = |register: u32| -> ValueForNan { all[register as usize] };
        let own = match instruction.operation {
            Operation::Input(index) => match typed.inputs()[index as usize] {
                input if input.nulls => Flag(false),
                input if input.column == column && input.ty == RegisterType::Float => Nan,
                _ => Nothing,
            },
            Operation::Constant(bits) if instruction.ty == RegisterType::Boolean => Flag(bits != 0),
            Operation::Constant(_) => Nothing,
            Operation::Unary(operation, a) => match (operation, known(a)) {
                (U::NegateFloat | U::AbsFloat | U::Floor | U::Ceil | U::Round | U::Trunc | U::Sqrt, Nan) => Nan,
                (U::Not, Flag(holds)) => Flag(!holds),
                _ => Nothing,
            },
            Operation::Binary(operation, a, b) => match (operation, [known(a), known(b)]) {
                (B::AddFloat | B::SubFloat | B::MulFloat | B::DivFloat, [Nan, _] | [_, Nan]) => Nan,
                (B::CompareFloat(comparison), [Nan, _] | [_, Nan]) => Flag(comparison == Comparison::NotEqual),
                (B::And, [Flag(holds), other] | [other, Flag(holds)]) => {
                    if holds {
                        other
                    } else {
                        Flag(false)
                    }
                }
                (B::Or, [Flag(holds), other] | [other, Flag(holds)]) => {
                    if holds {
                        Flag(true)
                    } else {
                        other
                    }
                }
                _ => Nothing,
            },
            Operation::Select(test, a, b) => match known(test) {
                Flag(holds) => known(if holds { a } else { b }),
                _ if known(a) == known(b) => known(a),
                _ => Nothing,
            },
        };
        all.push(own);
    }
    all[typed.result() as usize] == Flag(false)
}

/// A column that a condition reads.
pub(super) struct ConditionColumn<'a> {
    pub(super) values: InputSlice<'a>,
    pub(super) ty: ColumnType,
    pub(super) nulls: Option<&'a NullBuffer>,
}

impl ConditionColumn<'_> {
    fn gather(&self, rows: &[usize]) -> Option<Column> {
        let rows = rows.iter();
        let bits: Vec<u64> = match self.values {
            InputSlice::Bits(all) => rows.map(|row| all[*row]).collect(),
            InputSlice::Float32(all) => rows.map(|row| f64::from(all[*row]).to_bits()).collect(),
            InputSlice::Int32(all) => rows.map(|row| i64::from(all[*row]).cast_unsigned()).collect(),
            _ => return None,
        };
        let bits = bits.into_iter();
        let mut column = Column::from_type(self.ty);
        match &mut column {
            Column::Float(all) => all.extend(bits.map(f64::from_bits).map(quipu_calc::math::canonical)),
            Column::Int(all) | Column::Date(all) | Column::Timestamp(all) => all.extend(bits.map(u64::cast_signed)),
            Column::Boolean(all) => all.extend(bits.map(|bits| bits != 0)),
            _ => return None,
        }
        Some(column)
    }
}

/// Evaluates a condition for the rows that `valid` lacks. Returns those in which it holds, or `None` if one fails.
pub(super) fn kept_nulls(
    engine: &mut Engine,
    columns: &[ConditionColumn<'_>],
    valid: &NullBuffer,
) -> Option<BooleanBuffer> {
    let (mut kept, mut values) = (BooleanBufferBuilder::new(valid.len()), Values::default());
    kept.append_n(valid.len(), false);
    for rows in Vec::from_iter((!valid.inner()).set_indices()).chunks(BLOCK_ROWS as usize) {
        let flags = |valid: &NullBuffer| rows.iter().map(|row| valid.is_null(*row)).collect();
        let block = Block {
            len: rows.len(),
            columns: columns.iter().map(|column| column.gather(rows)).collect::<Option<_>>()?,
            nulls: columns.iter().map(|column| column.nulls.map(flags)).collect(),
            ..Block::default()
        };
        engine.evaluate(&block, None, OnError::Null, &mut values);
        let (Column::Boolean(holds), []) = (&values.column, &values.errors[..]) else { return None };
        let bytes = kept.as_slice_mut();
        for ((row, holds), state) in rows.iter().zip(holds).zip(&values.states) {
            bytes[row / 8] |= u8::from(*holds & (*state == RowState::Valid)) << (row % 8);
        }
    }
    Some(kept.finish())
}
