//! The two representations of a value during code generation: one vector, or one scalar per lane.
//!
//! | type | vector | scalars |
//! |---|---|---|
//! | float | `F64X2` | never |
//! | int | `I64X2` | `I64` twice |
//! | boolean | `I64X2`, all bits set for true | `I8` twice, 0 or 1 |
//!
//! A value is converted at most once, when an operation needs the other representation. Columns and constants are
//! available as either at no cost. In memory, a boolean is 0 or 1 in an input or result, and a full mask in a slot.

use super::emit::{Shape, VALUE_BYTES, VECTOR_ROWS};
use cranelift_codegen::ir::{InstBuilder, MemFlagsData, StackSlot, Type, Value, condcodes::FloatCC, types};
use cranelift_frontend::{FuncInstBuilder, FunctionBuilder};
use quipu_formula::typed::{Operation, Register, RegisterType};
use quipu_kernel::math::CANONICAL_NAN;

/// Flags of loads and stores, which need only 8-byte alignment and never trap.
const ACCESS: MemFlagsData = MemFlagsData::new().with_notrap();

/// The maximum number of row-failure flags that the generated code keeps in separate CPU registers before it combines
/// them.
const FAILURES_APART_MAX: usize = 8;

#[derive(Clone, Copy)]
pub(super) enum LaneRows {
    Vector(Value),
    Pair([Value; VECTOR_ROWS]),
}

#[derive(Clone, Copy, Default)]
struct Lanes {
    vector: Option<Value>,
    pair: Option<[Value; VECTOR_ROWS]>,
    /// Whether the generated code computed the value as scalars rather than as a vector. `None` for a value that was
    /// loaded from memory.
    computed_by_one: Option<bool>,
}

/// The state of code generation for one vector of rows in a loop iteration.
pub(super) struct Body<'a, 'f> {
    pub shape: &'a Shape<'a>,
    pub builder: &'a mut FunctionBuilder<'f>,
    bases: &'a [Option<Value>],
    /// The byte offset, within a column, of the first row of the current loop iteration.
    offset: Value,
    /// The byte offset of this vector's rows from the first row of the loop iteration.
    displacement: i32,
    known: Vec<Lanes>,
    failed_vector: Option<Value>,
    failed_pair: Option<Value>,
    /// The stack slot to which failure flags are periodically stored. See [`Self::anchor`].
    anchor: StackSlot,
    noted: usize,
    /// Whether code generation needed an address that the address table does not have. That is a bug, and the code must
    /// not run.
    lacks_location: bool,
}

/// The failure flags of a [`Body`], which the enclosing loop accumulates.
pub(super) struct LaneOutcome {
    /// A vector in which a lane's sign bit is set if that lane's row failed.
    pub signs: Option<Value>,
    /// An `I8` that is 1 if a row failed.
    pub failed: Option<Value>,
    /// Whether the address table had every address that code generation needed.
    pub is_sound: bool,
}

fn vector_type(ty: RegisterType) -> Type {
    match ty {
        RegisterType::Float => types::F64X2,
        RegisterType::Int | RegisterType::Boolean | RegisterType::Date | RegisterType::Timestamp => types::I64X2,
        // This arm is never used, because the JIT does not compile formulas with decimals or strings.
        RegisterType::Decimal | RegisterType::Text => types::I64X2,
    }
}

impl<'a, 'f> Body<'a, 'f> {
    pub(super) fn new(
        shape: &'a Shape<'a>,
        builder: &'a mut FunctionBuilder<'f>,
        bases: &'a [Option<Value>],
        offset: Value,
        copy: usize,
        anchor: StackSlot,
    ) -> Self {
        let displacement = (copy * VECTOR_ROWS * VALUE_BYTES) as i32;
        let known = vec![Lanes::default(); shape.formula.instructions().len()];
        Self {
            shape,
            builder,
            bases,
            offset,
            displacement,
            known,
            failed_vector: None,
            failed_pair: None,
            anchor,
            noted: 0,
            lacks_location: false,
        }
    }

    pub(crate) fn ins(&mut self) -> FuncInstBuilder<'_, 'f> {
        self.builder.ins()
    }

    pub(super) fn ty(&self, register: Register) -> RegisterType {
        self.shape.formula.instructions()[register as usize].ty
    }

    /// Returns whether to use scalar instructions for an operation that also has a vector instruction. Scalars are used
    /// if any operand was computed as scalars. If all operands are loaded from memory or constant, scalars are used if
    /// the formula has scalar-only operations.
    pub(crate) fn by_one(&self, operands: &[Register]) -> bool {
        let computed = operands.iter().filter_map(|register| self.known[*register as usize].computed_by_one);
        computed.fold(None, |any, by_one| Some(any.unwrap_or(false) | by_one)).unwrap_or(self.shape.pairs_first)
    }

    /// Returns whether a register was computed as a vector.
    pub(crate) fn is_vector(&self, register: Register) -> bool {
        self.known[register as usize].computed_by_one == Some(false)
    }

    pub(super) fn set(&mut self, register: Register, rows: LaneRows) {
        self.known[register as usize] = match rows {
            LaneRows::Vector(vector) => Lanes { vector: Some(vector), pair: None, computed_by_one: Some(false) },
            LaneRows::Pair(pair) => Lanes { vector: None, pair: Some(pair), computed_by_one: Some(true) },
        };
    }

    pub(crate) fn fail_signs(&mut self, signs: Value) {
        let all = self.failed_vector.map_or(signs, |before| self.builder.ins().bor(before, signs));
        self.failed_vector = Some(all);
        self.anchor(all);
    }

    pub(crate) fn fail_one(&mut self, failed: Value) {
        let all = self.failed_pair.map_or(failed, |before| self.builder.ins().bor(before, failed));
        self.failed_pair = Some(all);
        self.anchor(all);
    }

    /// Periodically stores the combined failure flags to a stack slot that is never read. The store forces Cranelift to
    /// combine the flags early. Cranelift computes each value at its first use, so it would otherwise keep every flag
    /// alive until the end of the loop.
    fn anchor(&mut self, failures: Value) {
        self.noted += 1;
        if self.noted.is_multiple_of(FAILURES_APART_MAX) {
            let anchor = self.anchor;
            self.ins().stack_store(types::I64, failures, anchor, 0);
        }
    }

    pub(super) fn finish(self) -> LaneOutcome {
        LaneOutcome { signs: self.failed_vector, failed: self.failed_pair, is_sound: !self.lacks_location }
    }

    pub(crate) fn vector(&mut self, register: Register) -> Value {
        if let Some(vector) = self.known[register as usize].vector {
            return vector;
        }
        let ty = self.ty(register);
        let vector = if let Some(pair) = self.known[register as usize].pair {
            let pair = match ty {
                RegisterType::Boolean => pair.map(|row| self.mask_of(row)),
                _ => pair,
            };
            self.join(vector_type(ty), pair)
        } else if let Some(bits) = self.shape.constant(register) {
            self.splat(ty, bits)
        } else {
            let loaded = self.load(register, vector_type(ty), 0);
            if ty == RegisterType::Boolean && self.is_input(register) { self.ins().ineg(loaded) } else { loaded }
        };
        self.known[register as usize].vector = Some(vector);
        vector
    }

    /// Returns an int or boolean register as one scalar per row.
    pub(crate) fn pair(&mut self, register: Register) -> [Value; VECTOR_ROWS] {
        if let Some(pair) = self.known[register as usize].pair {
            return pair;
        }
        let is_boolean = self.ty(register) == RegisterType::Boolean;
        let pair = if let Some(bits) = self.shape.constant(register) {
            let ty = if is_boolean { types::I8 } else { types::I64 };
            [self.ins().iconst(ty, bits as i64); VECTOR_ROWS]
        } else {
            let words = match self.known[register as usize].vector {
                Some(vector) => [self.ins().extractlane(vector, 0), self.ins().extractlane(vector, 1)],
                None => [self.load(register, types::I64, 0), self.load(register, types::I64, 1)],
            };
            if is_boolean { words.map(|word| self.low_bit(word)) } else { words }
        };
        self.known[register as usize].pair = Some(pair);
        pair
    }

    pub(crate) fn splat(&mut self, ty: RegisterType, bits: u64) -> Value {
        let one = match ty {
            RegisterType::Float => self.ins().f64const(f64::from_bits(bits)),
            RegisterType::Int
            | RegisterType::Date
            | RegisterType::Timestamp
            | RegisterType::Decimal
            | RegisterType::Text => self.ins().iconst(types::I64, bits as i64),
            RegisterType::Boolean => self.ins().iconst(types::I64, -(bits as i64 & 1)),
        };
        self.ins().splat(vector_type(ty), one)
    }

    /// Combines two scalars into a vector.
    pub(super) fn join(&mut self, ty: Type, [low, high]: [Value; VECTOR_ROWS]) -> Value {
        let both = self.ins().splat(ty, low);
        self.ins().insertlane(both, high, 1)
    }

    pub(super) fn cast(&mut self, ty: Type, value: Value) -> Value {
        if self.builder.func.dfg.value_type(value) == ty {
            return value;
        }
        self.ins().bitcast(ty, MemFlagsData::new(), value)
    }

    /// Selects `yes` where the mask's bits are set, and `no` elsewhere.
    pub(crate) fn blend(&mut self, mask: Value, yes: Value, no: Value) -> Value {
        let ty = self.builder.func.dfg.value_type(yes);
        let mask = self.cast(ty, mask);
        self.ins().bitselect(mask, yes, no)
    }

    pub(super) fn store(&mut self, register: Register, position: usize) {
        let lanes = self.known[register as usize];
        match (lanes.vector, lanes.pair) {
            (None, Some(pair)) => {
                let is_boolean = self.ty(register) == RegisterType::Boolean;
                let words = if is_boolean { pair.map(|row| self.mask_of(row)) } else { pair };
                self.store_pair(words, position);
            }
            _ => {
                let vector = self.vector(register);
                self.store_vector(vector, position);
            }
        }
    }

    /// Stores one of the formula's results: floats with the canonical NaN, booleans as 0 or 1.
    pub(crate) fn store_result(&mut self, index: usize) {
        let register = self.shape.formula.results()[index];
        let position = self.shape.table.result(index);
        let lanes = self.known[register as usize];
        match (self.ty(register), lanes.vector, lanes.pair) {
            (RegisterType::Float, ..) => {
                let value = self.vector(register);
                let is_nan = self.ins().fcmp(FloatCC::Unordered, value, value);
                let nan = self.splat(RegisterType::Float, CANONICAL_NAN);
                let canonical = self.blend(is_nan, nan, value);
                self.store_vector(canonical, position);
            }
            (ty, None, Some(pair)) => {
                let is_boolean = ty == RegisterType::Boolean;
                let words = if is_boolean { pair.map(|row| self.ins().uextend(types::I64, row)) } else { pair };
                self.store_pair(words, position);
            }
            (RegisterType::Boolean, ..) => {
                let mask = self.vector(register);
                let bits = self.ins().ineg(mask);
                self.store_vector(bits, position);
            }
            (
                RegisterType::Int
                | RegisterType::Date
                | RegisterType::Timestamp
                | RegisterType::Decimal
                | RegisterType::Text,
                ..,
            ) => {
                let vector = self.vector(register);
                self.store_vector(vector, position);
            }
        }
    }

    fn is_input(&self, register: Register) -> bool {
        matches!(self.shape.formula.instructions()[register as usize].operation, Operation::Input(_))
    }

    /// Expands an `I8` that is 0 or 1 to a full-word mask.
    fn mask_of(&mut self, row: Value) -> Value {
        let word = self.ins().uextend(types::I64, row);
        self.ins().ineg(word)
    }

    /// Narrows a word that is 0, 1 or all ones to an `I8` that is 0 or 1.
    fn low_bit(&mut self, word: Value) -> Value {
        let byte = self.ins().ireduce(types::I8, word);
        self.ins().band_imm_u(byte, 1)
    }

    fn address(&mut self, position: Option<usize>) -> Value {
        let offset = self.offset;
        match position.and_then(|position| self.bases[position]) {
            Some(base) => self.ins().iadd(base, offset),
            None => {
                self.lacks_location = true;
                offset
            }
        }
    }

    fn load(&mut self, register: Register, ty: Type, row: usize) -> Value {
        let address = self.address(self.shape.position(register));
        let displacement = self.displacement + (row * VALUE_BYTES) as i32;
        self.ins().load(ty, ACCESS, address, displacement)
    }

    fn store_vector(&mut self, value: Value, position: usize) {
        let address = self.address(Some(position));
        let displacement = self.displacement;
        self.ins().store(ACCESS, value, address, displacement);
    }

    fn store_pair(&mut self, words: [Value; VECTOR_ROWS], position: usize) {
        let address = self.address(Some(position));
        for (row, word) in words.into_iter().enumerate() {
            let displacement = self.displacement + (row * VALUE_BYTES) as i32;
            self.ins().store(ACCESS, word, address, displacement);
        }
    }
}
