//! Presents the columns of a block as the inputs of a formula.

use super::texts::{EntryAnswers, TextLanes};
use super::wide::BlockInputs;
use super::{Plan, lanes};
use quipu_ir::{Input, ReadColumn, RegisterType, TypedFormula};
use quipu_spec::block::{Block, Column, Decimals};
use quipu_spec::decimal::Decimal;

/// Buffers for the inputs that must be converted from the block's representation to the interpreter's. Each list has
/// one buffer per input.
#[derive(Default)]
pub(super) struct Widened {
    /// Booleans, null flags and the results of text predicates, as 64 bits for each row.
    bits: Vec<Vec<u64>>,
    decimals: Vec<Vec<Decimal>>,
    answers: EntryAnswers,
}

impl Widened {
    pub(super) fn fill(&mut self, typed: &TypedFormula, block: &Block) {
        let count = self.bits.len().max(typed.inputs().len());
        self.bits.resize_with(count, Vec::new);
        self.decimals.resize_with(count, Vec::new);
        for ((input, bits), decimals) in typed.inputs().iter().zip(&mut self.bits).zip(&mut self.decimals) {
            let mut widen = |booleans: &[bool]| {
                bits.resize(booleans.len(), 0);
                lanes::widen(booleans, bits);
            };
            match (block.columns.get(input.column), block.nulls.get(input.column), input.test) {
                (_, Some(Some(nulls)), _) if input.nulls => widen(nulls),
                _ if input.nulls => {
                    bits.clear();
                    bits.resize(block.len, 0);
                }
                (Some(Column::Boolean(booleans)), ..) => widen(booleans),
                (Some(Column::String(texts)), _, Some(test)) => {
                    self.answers.answer(&typed.tests()[test], (input.column, texts), block.len, bits);
                }
                (Some(Column::Decimal(scaled @ Decimals::Scaled { .. })), ..) if input.ty == RegisterType::Decimal => {
                    decimals.clear();
                    decimals.extend(scaled.iter());
                }
                _ => {}
            }
        }
    }

    /// Returns the values of each input. Call [`Self::fill`] first.
    pub(super) fn inputs<'a>(&'a self, typed: &TypedFormula, block: &'a Block) -> BlockInputs<'a> {
        let mut inputs = BlockInputs { bits: Vec::new(), decimals: Vec::new(), texts: Vec::new() };
        for (index, input) in typed.inputs().iter().enumerate() {
            let (mut bits, mut decimals, mut texts): (&[u64], &[Decimal], _) = (&[], &[], TextLanes::All(""));
            match (input.ty, &block.columns[input.column]) {
                (RegisterType::Boolean, _) => bits = &self.bits[index][..block.len],
                (RegisterType::Decimal, Column::Decimal(Decimals::Scaled { .. })) => decimals = &self.decimals[index],
                (_, Column::Decimal(Decimals::Any(values))) => decimals = values,
                (
                    _,
                    Column::Int(values)
                    | Column::Date(values)
                    | Column::Timestamp(values)
                    | Column::Decimal(Decimals::Scaled { units: values, .. }),
                ) => {
                    bits = bytemuck::cast_slice(&values[..block.len]);
                }
                (_, Column::Float(values)) => bits = bytemuck::cast_slice(&values[..block.len]),
                (_, Column::String(values)) => texts = TextLanes::Each(values),
                (_, Column::Boolean(_) | Column::Mixed(_)) => {}
            }
            inputs.bits.push(bits);
            inputs.decimals.push(decimals);
            inputs.texts.push(texts);
        }
        inputs
    }
}

/// Returns whether `typed` can evaluate `block`. The block's columns must have the types that the formula was lowered
/// for. Its strings must also be short enough, because only the tree-walking evaluator detects when a very long string
/// exceeds a limit.
pub(super) fn fits(plan: &Plan, typed: &TypedFormula, block: &Block) -> bool {
    let has_type = |input: &Input| match (input.ty, block.columns.get(input.column)) {
        (_, column) if column.is_none_or(|column| column.len() < block.len) => false,
        _ if input.nulls => true,
        (_, column) if input.test.is_some() => matches!(column, Some(Column::String(_))),
        (RegisterType::Int, Some(Column::Decimal(Decimals::Scaled { scale, .. }))) => input.scale == Some(*scale),
        (RegisterType::Int, Some(Column::Int(_))) => input.scale.is_none(),
        (RegisterType::Float, Some(Column::Float(_)))
        | (RegisterType::Boolean, Some(Column::Boolean(_)))
        | (RegisterType::Date, Some(Column::Date(_)))
        | (RegisterType::Timestamp, Some(Column::Timestamp(_)))
        | (RegisterType::Decimal, Some(Column::Decimal(_)))
        | (RegisterType::Text, Some(Column::String(_))) => true,
        _ => false,
    };
    let longest = |read: &ReadColumn| match block.columns.get(read.column) {
        Some(Column::String(texts)) => texts.longest(),
        _ => 0,
    };
    let are_short = || plan.text_bytes_max().is_some_and(|max| typed.reads().iter().all(|read| longest(read) <= max));
    typed.inputs().iter().all(has_type) && ((!typed.has_texts() && typed.tests().is_empty()) || are_short())
}
