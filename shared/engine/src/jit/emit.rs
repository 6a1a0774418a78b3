//! Emits the Cranelift function for one segment of a formula. The function is a loop that handles a few rows per
//! iteration.

use super::Checks;
use super::lanes::Body;
use super::operations;
use super::plan::{CodePlan, Segment};
use cranelift_codegen::ir::{
    AbiParam, Function, InstBuilder, MemFlagsData, Signature, StackSlotData, StackSlotKind, Value, condcodes::IntCC,
    types,
};
use cranelift_codegen::isa::TargetFrontendConfig;
use cranelift_frontend::{FunctionBuilder, FunctionBuilderContext};
use cranelift_jit::JITModule;
use cranelift_module::Module;
use quipu_formula::typed::{BinaryOperation, Operation, Register, TypedFormula};
use std::collections::BTreeSet;

/// Rows that one vector holds.
pub(super) const VECTOR_ROWS: usize = 2;

/// Bytes of a value in memory.
pub(super) const VALUE_BYTES: usize = 8;

/// Vectors on the stack start at multiples of 16 bytes.
const VECTOR_ALIGNMENT_SHIFT: u8 = 4;

/// Formulas up to this many instructions process four vectors per loop iteration, to amortise the loop's overhead.
const QUAD_INSTRUCTIONS_MAX: usize = 16;

/// Formulas up to this many instructions process two vectors per loop iteration. In longer formulas, unrolling only
/// adds compile time.
const DOUBLE_INSTRUCTIONS_MAX: usize = 64;

/// Returns the number of rows per loop iteration.
pub(super) fn pass_rows(formula: &TypedFormula) -> usize {
    VECTOR_ROWS * copies(formula)
}

fn copies(formula: &TypedFormula) -> usize {
    let work = if has_only_by_one(formula) {
        formula.instructions().len() * VECTOR_ROWS
    } else {
        formula.instructions().len()
    };
    match work {
        work if work <= QUAD_INSTRUCTIONS_MAX => 4,
        work if work <= DOUBLE_INSTRUCTIONS_MAX => 2,
        _ => 1,
    }
}

/// The layout of the address table that is passed to a segment: inputs, then results, then slots.
#[derive(Clone, Copy, Debug)]
pub(super) struct AddressTable {
    inputs: usize,
    results: usize,
}

impl AddressTable {
    pub(super) fn input(self, index: u32) -> usize {
        index as usize
    }

    pub(super) fn result(self, index: usize) -> usize {
        self.inputs + index
    }

    pub(super) fn slot(self, slot: usize) -> usize {
        self.inputs + self.results + slot
    }
}

/// The code generation settings that all segments of a formula share.
pub(super) struct Shape<'a> {
    pub formula: &'a TypedFormula,
    pub plan: &'a CodePlan,
    pub table: AddressTable,
    /// Whether the code detects failing rows.
    pub checked: bool,
    /// Whether to compute int operations on scalars even if they have a vector instruction. This is set if the formula
    /// also has operations that exist only for scalars.
    pub pairs_first: bool,
}

impl<'a> Shape<'a> {
    pub(super) fn new(formula: &'a TypedFormula, plan: &'a CodePlan, checks: Checks) -> Self {
        let table = AddressTable { inputs: formula.inputs().len(), results: formula.results().len() };
        Self { formula, plan, table, checked: checks == Checks::Checked, pairs_first: has_only_by_one(formula) }
    }

    pub(super) fn constant(&self, register: Register) -> Option<u64> {
        match self.formula.instructions()[register as usize].operation {
            Operation::Constant(bits) => Some(bits),
            _ => None,
        }
    }

    /// Returns the index in the address table of the input column or slot buffer that holds `register`.
    pub(super) fn position(&self, register: Register) -> Option<usize> {
        match self.formula.instructions()[register as usize].operation {
            Operation::Input(index) => Some(self.table.input(index)),
            _ => self.plan.slot_of[register as usize].map(|slot| self.table.slot(slot)),
        }
    }
}

/// Returns whether the formula has int operations without a vector instruction.
fn has_only_by_one(formula: &TypedFormula) -> bool {
    formula.instructions().iter().any(|instruction| only_by_one(formula, instruction.operation))
}

fn only_by_one(formula: &TypedFormula, operation: Operation) -> bool {
    use BinaryOperation as B;
    match operation {
        Operation::Binary(B::MulInt | B::DivInt | B::RemInt, ..) => true,
        Operation::Binary(B::ShiftLeft | B::ShiftRight, _, by) => {
            !matches!(formula.instructions()[by as usize].operation, Operation::Constant(0..64))
        }
        _ => false,
    }
}

/// Returns the signature of a segment, which takes the address table and the row count, and returns whether a row
/// failed.
pub(super) fn signature(module: &JITModule) -> Signature {
    let mut signature = module.make_signature();
    signature.params.extend([AbiParam::new(types::I64), AbiParam::new(types::I64)]);
    signature.returns.push(AbiParam::new(types::I64));
    signature
}

/// Builds the function of one segment, which expects enough rows for at least one loop iteration. Returns whether the
/// function is safe to run; `false` indicates a bug.
pub(super) fn segment(
    shape: &Shape<'_>,
    segment: &Segment,
    function: &mut Function,
    context: &mut FunctionBuilderContext,
    config: TargetFrontendConfig,
) -> bool {
    let mut builder = FunctionBuilder::new(function, context);
    let entry = builder.create_block();
    let pass = builder.create_block();
    let exit = builder.create_block();
    let offset = builder.declare_var(types::I64);
    let failed_vector = builder.declare_var(types::I64X2);
    let failed_pair = builder.declare_var(types::I8);
    let anchor = StackSlotData::new(StackSlotKind::ExplicitSlot, types::I64X2.bytes(), VECTOR_ALIGNMENT_SHIFT);
    let anchor = builder.create_sized_stack_slot(anchor);

    builder.append_block_params_for_function_params(entry);
    builder.switch_to_block(entry);
    let (table, rows) = (builder.block_params(entry)[0], builder.block_params(entry)[1]);
    let bases = bases(shape, segment, &mut builder, table);
    let end = builder.ins().ishl_imm_u(rows, i64::from(VALUE_BYTES.ilog2()));
    let zero = builder.ins().iconst(types::I64, 0);
    let no_vector = builder.ins().splat(types::I64X2, zero);
    let no_pair = builder.ins().iconst(types::I8, 0);
    builder.def_var(offset, zero);
    builder.def_var(failed_vector, no_vector);
    builder.def_var(failed_pair, no_pair);
    builder.ins().jump(pass, &[]);

    builder.switch_to_block(pass);
    let at = builder.use_var(offset);
    let mut is_sound = true;
    for copy in 0..copies(shape.formula) {
        let mut body = Body::new(shape, &mut builder, &bases, at, copy, anchor);
        for register in &segment.computed {
            operations::compute(&mut body, *register);
            if let Some(slot) = shape.plan.slot_of[*register as usize] {
                body.store(*register, shape.table.slot(slot));
            }
        }
        for index in &segment.results {
            body.store_result(*index);
        }
        let outcome = body.finish();
        is_sound &= outcome.is_sound;
        for (all, here) in [(failed_vector, outcome.signs), (failed_pair, outcome.failed)] {
            if let Some(here) = here {
                let before = builder.use_var(all);
                let after = builder.ins().bor(before, here);
                builder.def_var(all, after);
            }
        }
    }
    let next = builder.ins().iadd_imm_u(at, (pass_rows(shape.formula) * VALUE_BYTES) as i64);
    builder.def_var(offset, next);
    let more = builder.ins().icmp(IntCC::UnsignedLessThan, next, end);
    builder.ins().brif(more, pass, &[], exit, &[]);

    builder.switch_to_block(exit);
    let vector = builder.use_var(failed_vector);
    let pair = builder.use_var(failed_pair);
    let low = builder.ins().extractlane(vector, 0);
    let high = builder.ins().extractlane(vector, 1);
    let signs = builder.ins().bor(low, high);
    let sign = builder.ins().ushr_imm_u(signs, 63);
    let pair = builder.ins().uextend(types::I64, pair);
    let failed = builder.ins().bor(sign, pair);
    builder.ins().return_(&[failed]);
    builder.seal_all_blocks();
    builder.finalize(config);
    is_sound
}

/// Loads the addresses that a segment uses from the address table. Unused entries are `None`.
fn bases(shape: &Shape<'_>, segment: &Segment, builder: &mut FunctionBuilder<'_>, table: Value) -> Vec<Option<Value>> {
    let mut used = BTreeSet::new();
    for register in &segment.computed {
        let (operands, count) = shape.formula.instructions()[*register as usize].operation.operands();
        used.extend(operands[..count].iter().filter_map(|operand| shape.position(*operand)));
        used.extend(shape.position(*register));
    }
    for (index, result) in
        shape.formula.results().iter().enumerate().filter(|(index, _)| segment.results.contains(index))
    {
        used.extend(shape.position(*result));
        used.insert(shape.table.result(index));
    }
    let mut bases = vec![None; shape.table.slot(shape.plan.slots)];
    for position in used {
        let displacement = (position * VALUE_BYTES) as i32;
        bases[position] = Some(builder.ins().load(types::I64, MemFlagsData::trusted(), table, displacement));
    }
    bases
}
