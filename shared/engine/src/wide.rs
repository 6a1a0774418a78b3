//! The interpreter for formulas with decimals or strings, which do not fit in 64-bit registers, or with calls that take
//! any number of operands.
//!
//! Like [`super::interpreter`], it runs one operation at a time over a chunk of rows, and it uses the same loops for
//! other types. The JIT does not compile these formulas, but it does compile the bodies of their loops.

use super::calls::{CHUNK_ROWS, CallContext, skipped_rows};
use super::interpreter::{REGISTERS_MAX, RegisterProgram, Registers};
use super::lanes::{self, DecimalLanes, Lanes, RowChecks};
use super::loops::{CallRows, LoopBuffers, LoopProgram};
use super::texts::{self, CallArgument, EntryResults, Memo, Target, TextLanes};
use quipu_ir::{
    BinaryOperation, ExpensiveFunction, Instruction, Operation, Register, RegisterType, TypedFormula, UnaryOperation,
    call_arguments,
};
use quipu_kernel::columns::make_canonical;
use quipu_kernel::decimal;
use quipu_kernel::decimal::DecimalPair;
use quipu_spec::block::Texts;
use quipu_spec::decimal::Decimal;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

/// The maximum number of call sites that one engine memoises by key, and by dictionary entry.
const MEMOS_MAX: usize = 8;

static NEXT_PROGRAM_ID: AtomicU64 = AtomicU64::new(0);

/// A typed formula, ready to be interpreted. Shared by threads.
#[derive(Debug)]
pub(super) enum Interpreted {
    Bits(RegisterProgram),
    Wide(WideProgram),
}

#[derive(Debug)]
pub(super) struct WideProgram {
    /// Distinguishes the programs of a plan, which share their registers.
    id: u64,
    instructions: Vec<Instruction>,
    /// For each instruction, the index of its value in [`WideRegisters`].
    slots: Vec<usize>,
    decimals: Vec<Decimal>,
    texts: Vec<String>,
    has_texts: bool,
    results: Vec<Register>,
    loops: LoopProgram,
}

/// The values of a program's instructions. The registers grow as needed and never shrink.
#[derive(Debug, Default)]
pub(super) struct WideRegisters {
    bits: Vec<Vec<u64>>,
    decimals: Vec<Vec<Decimal>>,
    texts: Vec<Texts>,
    /// The total size in bytes of the strings built for the last block.
    text_bytes: usize,
    /// Whether a `Select`, which otherwise cannot fail, has run out of space for strings. The whole block must then run
    /// on the tree-walking evaluator.
    pub(super) is_incomplete: bool,
    pub(super) calls: CallContext,
    pub(super) loops: LoopBuffers,
    /// The memo of each call site, by program id and instruction index.
    memos: BTreeMap<(u64, usize), Memo>,
    entries: BTreeMap<(u64, usize), EntryResults>,
}

impl WideRegisters {
    /// Returns the size in bytes of the last block's strings and of the memos.
    pub(super) fn charged_bytes(&self) -> usize {
        let entries: usize = self.entries.values().map(EntryResults::memory_bytes).sum();
        self.text_bytes + entries + self.memos.values().map(Memo::memory_bytes).sum::<usize>()
    }
}

/// The inputs of a formula. Each input has an entry in all three lists, but only the list of its type holds values.
pub(super) struct BlockInputs<'a> {
    pub(super) bits: Vec<&'a [u64]>,
    pub(super) decimals: Vec<&'a [Decimal]>,
    pub(super) texts: Vec<TextLanes<'a>>,
}

/// The buffers that receive the results for a block. If their type does not match the formula's result type, the
/// interpreter writes no values and only reports failures.
pub(super) enum ResultSlots<'a, 'b> {
    /// One slice per result. Joined formulas have several.
    Bits(&'a mut [&'b mut [u64]]),
    Decimals(&'a mut [Decimal]),
    /// A string column, and the number of rows to compute.
    Texts(&'a mut Texts, usize),
}

impl Interpreted {
    /// Builds a program. Returns `None` if it would need too many registers.
    pub(super) fn new(formula: &TypedFormula) -> Option<Self> {
        let instructions = formula.instructions();
        let is_wide = |instruction: &Instruction| matches!(instruction.ty, RegisterType::Decimal | RegisterType::Text);
        let has_calls = formula.calls() > 0 || !formula.loops().is_empty() || !formula.elements().is_empty();
        if !has_calls && !instructions.iter().any(is_wide) {
            return RegisterProgram::new(formula).map(Self::Bits);
        }
        let program = WideProgram {
            id: NEXT_PROGRAM_ID.fetch_add(1, Ordering::Relaxed),
            instructions: instructions.to_vec(),
            slots: allocate_slots(formula)?,
            decimals: formula.decimals().to_vec(),
            texts: formula.texts().to_vec(),
            has_texts: formula.has_texts(),
            results: formula.results().to_vec(),
            loops: LoopProgram::new(formula)?,
        };
        Some(Self::Wide(program))
    }

    /// Computes as many rows as `out` holds. See [`RegisterProgram::run`].
    pub(super) fn run(
        &self,
        registers: &mut Registers,
        inputs: &BlockInputs<'_>,
        out: ResultSlots<'_, '_>,
        checks: RowChecks<'_>,
    ) -> bool {
        match (self, out) {
            (Self::Bits(program), ResultSlots::Bits(out)) => program.run(registers, &inputs.bits, out, checks),
            (Self::Bits(_), _) => unreachable!("only a wide program gives decimals and strings"),
            (Self::Wide(program), out) => program.run(&mut registers.wide, inputs, out, checks),
        }
    }
}

/// Assigns a register to each instruction. Returns `None` if too many are needed at once.
fn allocate_slots(formula: &TypedFormula) -> Option<Vec<usize>> {
    let instructions = formula.instructions();
    let mut last_use = Vec::from_iter(0..instructions.len());
    formula.results().iter().for_each(|result| last_use[*result as usize] = usize::MAX);
    for (index, Instruction { operation, .. }) in instructions.iter().enumerate().rev() {
        // An argument is read by the call that takes its list.
        let is_argument = matches!(operation, Operation::Binary(BinaryOperation::Argument, ..));
        let read_at = if is_argument { last_use[index] } else { index };
        let (operands, count) = operation.operands();
        for operand in &operands[..count] {
            last_use[*operand as usize] = last_use[*operand as usize].max(read_at);
        }
    }
    // The type of each register, and the last instruction that reads its current value.
    let mut registers: Vec<(RegisterType, usize)> = Vec::new();
    let allocate = |(index, &Instruction { operation, ty }): (usize, &Instruction)| {
        // A call may leave skipped rows unwritten, and strings are charged by register, so neither shares one.
        let is_shared = match operation {
            Operation::Input(_) | Operation::Constant(_) | Operation::Binary(BinaryOperation::Argument, ..) => {
                return Some(0);
            }
            Operation::Binary(BinaryOperation::Call(_), ..) => false,
            _ => ty != RegisterType::Text,
        };
        if is_shared && let Some(free) = registers.iter().position(|(own, until)| *own == ty && *until < index) {
            registers[free].1 = last_use[index];
            return Some(free);
        }
        registers.push((ty, if is_shared { last_use[index] } else { usize::MAX }));
        (registers.len() <= REGISTERS_MAX).then_some(registers.len() - 1)
    };
    instructions.iter().enumerate().map(allocate).collect()
}

impl WideProgram {
    fn run(
        &self,
        registers: &mut WideRegisters,
        inputs: &BlockInputs<'_>,
        mut out: ResultSlots<'_, '_>,
        mut checks: RowChecks<'_>,
    ) -> bool {
        let count = self.instructions.len();
        registers.bits.resize_with(registers.bits.len().max(count), Vec::new);
        registers.decimals.resize_with(registers.decimals.len().max(count), Vec::new);
        let len = match &out {
            ResultSlots::Bits(outs) => outs.first().map_or(0, |out| out.len()),
            ResultSlots::Decimals(out) => out.len(),
            ResultSlots::Texts(_, len) => *len,
        };
        registers.texts.resize_with(registers.texts.len().max(count), Texts::default);
        registers.text_bytes = 0;
        let mut any = false;
        // Process a block with strings as a single chunk. Otherwise, operations on a dictionary-encoded column would be
        // repeated over the whole dictionary for each chunk.
        let chunk_rows = if self.has_texts { len.max(1) } else { CHUNK_ROWS };
        for start in (0..len).step_by(chunk_rows) {
            let rows = start..len.min(start + chunk_rows);
            for index in 0..count {
                let checks = match &mut checks {
                    RowChecks::Proven => RowChecks::Proven,
                    RowChecks::Any => RowChecks::Any,
                    RowChecks::Mark(marks) => RowChecks::Mark(&mut marks[rows.clone()]),
                };
                any |= self.step(index, registers, inputs, &rows, checks);
            }
            let ty = self.instructions[self.results[0] as usize].ty;
            match &mut out {
                ResultSlots::Bits(outs) if ty != RegisterType::Decimal => {
                    for (result, out) in self.results.iter().zip(outs.iter_mut()) {
                        let out = &mut out[rows.clone()];
                        self.bits(*result, registers, inputs, &rows).write(out);
                        if self.instructions[*result as usize].ty == RegisterType::Float {
                            make_canonical(out);
                        }
                    }
                }
                ResultSlots::Decimals(out) if ty == RegisterType::Decimal => {
                    let out = &mut out[rows.clone()];
                    match self.decimals(self.results[0], registers, inputs, &rows) {
                        DecimalLanes::Each(values) => out.copy_from_slice(values),
                        DecimalLanes::All(value) => out.fill(value),
                    }
                }
                ResultSlots::Texts(out, _) if ty == RegisterType::Text => {
                    match self.instructions[self.results[0] as usize].operation {
                        Operation::Input(_) | Operation::Constant(_) => {
                            **out = self.texts(self.results[0], registers, inputs).to_column(len);
                            registers.text_bytes += out.memory_bytes();
                        }
                        _ => std::mem::swap(*out, &mut registers.texts[self.slots[self.results[0] as usize]]),
                    }
                }
                _ => {}
            }
        }
        any
    }

    fn bits<'a>(
        &self,
        register: Register,
        registers: &'a WideRegisters,
        inputs: &'a BlockInputs<'_>,
        rows: &Range<usize>,
    ) -> Lanes<'a> {
        match self.instructions[register as usize].operation {
            Operation::Input(input) => Lanes::Each(&inputs.bits[input as usize][rows.clone()]),
            Operation::Constant(bits) => Lanes::All(bits),
            _ => Lanes::Each(&registers.bits[self.slots[register as usize]][..rows.len()]),
        }
    }

    fn decimals<'a>(
        &self,
        register: Register,
        registers: &'a WideRegisters,
        inputs: &'a BlockInputs<'_>,
        rows: &Range<usize>,
    ) -> DecimalLanes<'a> {
        match self.instructions[register as usize].operation {
            Operation::Input(input) => DecimalLanes::Each(&inputs.decimals[input as usize][rows.clone()]),
            Operation::Constant(index) => DecimalLanes::All(self.decimals[index as usize]),
            _ => DecimalLanes::Each(&registers.decimals[self.slots[register as usize]][..rows.len()]),
        }
    }

    fn texts<'a>(
        &'a self,
        register: Register,
        registers: &'a WideRegisters,
        inputs: &BlockInputs<'a>,
    ) -> TextLanes<'a> {
        match self.instructions[register as usize].operation {
            Operation::Input(input) => inputs.texts[input as usize],
            Operation::Constant(index) => TextLanes::All(&self.texts[index as usize]),
            _ => TextLanes::Each(&registers.texts[self.slots[register as usize]]),
        }
    }

    /// Runs an instruction that takes or returns strings. Returns the rows that failed.
    fn with_texts(
        &self,
        index: usize,
        registers: &mut WideRegisters,
        inputs: &BlockInputs<'_>,
        rows: &Range<usize>,
        checks: &RowChecks<'_>,
        target: Target<'_>,
    ) -> Vec<usize> {
        let mut memos = std::mem::take(&mut registers.memos);
        let mut entries = std::mem::take(&mut registers.entries);
        let limits = registers.calls.text_limits(texts::BLOCK_BYTES_MAX.saturating_sub(registers.text_bytes));
        let bits = |register| self.bits(register, registers, inputs, rows);
        let texts = |register| self.texts(register, registers, inputs);
        let failed = match (self.instructions[index].operation, checks, target) {
            (Operation::Select(condition, yes, no), _, Target::Text(out)) => {
                texts::select(bits(condition), [yes, no].map(texts), rows.len(), limits, out)
            }
            (Operation::Binary(BinaryOperation::Call(function), list, taken), RowChecks::Mark(marks), mut target) => {
                let operand = |register: Register| match self.instructions[register as usize].ty {
                    RegisterType::Text => CallArgument::Text(texts(register)),
                    RegisterType::Decimal => CallArgument::Decimal(self.decimals(register, registers, inputs, rows)),
                    ty => CallArgument::Bits(ty, bits(register)),
                };
                let arguments: Vec<CallArgument<'_>> =
                    call_arguments(&self.instructions, list).into_iter().map(operand).collect();
                let skipped = skipped_rows(marks, bits(taken));
                let site = (self.id, index);
                // Only a formula with strings charges its memos to the memory budget.
                let is_memoised = self.has_texts && matches!(function, ExpensiveFunction::Body(_));
                if self.has_texts
                    && (entries.len() < MEMOS_MAX || entries.contains_key(&site))
                    && entries
                        .entry(site)
                        .or_default()
                        .call(function, &arguments, &skipped, limits, &mut target)
                        .is_some()
                {
                    Vec::new()
                } else if is_memoised && (memos.len() < MEMOS_MAX || memos.contains_key(&site)) {
                    memos.entry(site).or_default().call(function, &arguments, &skipped, limits, target)
                } else {
                    texts::call(function, &arguments, &skipped, limits, target)
                }
            }
            _ => unreachable!("the rows of formulas with calls are marked"),
        };
        registers.memos = memos;
        registers.entries = entries;
        failed
    }

    /// Runs one instruction over a chunk. Returns whether a row failed.
    fn step(
        &self,
        index: usize,
        registers: &mut WideRegisters,
        inputs: &BlockInputs<'_>,
        rows: &Range<usize>,
        checks: RowChecks<'_>,
    ) -> bool {
        let Instruction { operation, ty } = self.instructions[index];
        if matches!(
            operation,
            Operation::Input(_) | Operation::Constant(_) | Operation::Binary(BinaryOperation::Argument, ..)
        ) {
            return false;
        }
        let has_texts = matches!(
            operation,
            Operation::Binary(BinaryOperation::Call(ExpensiveFunction::Text(_) | ExpensiveFunction::Body(_)), ..)
        );
        // Move the target register out, so that the operands can be borrowed while the target is written.
        match ty {
            RegisterType::Text => {
                let mut to = std::mem::take(&mut registers.texts[self.slots[index]]);
                let failed = self.with_texts(index, registers, inputs, rows, &checks, Target::Text(&mut to));
                registers.text_bytes += to.memory_bytes();
                registers.is_incomplete |= !failed.is_empty() && matches!(operation, Operation::Select(..));
                registers.texts[self.slots[index]] = to;
                mark(&failed, checks)
            }
            RegisterType::Decimal => {
                let mut to = std::mem::take(&mut registers.decimals[self.slots[index]]);
                to.resize(rows.len(), Decimal::ZERO);
                let failed = if has_texts {
                    let target = Target::Decimal(&mut to);
                    mark(&self.with_texts(index, registers, inputs, rows, &checks, target), checks)
                } else {
                    self.to_decimals(operation, registers, inputs, rows, &mut to, checks)
                };
                registers.decimals[self.slots[index]] = to;
                failed
            }
            _ => {
                let mut to = std::mem::take(&mut registers.bits[self.slots[index]]);
                to.resize(rows.len(), 0);
                let failed = if has_texts {
                    let target = Target::Bits(ty, &mut to);
                    mark(&self.with_texts(index, registers, inputs, rows, &checks, target), checks)
                } else if let Operation::Binary(BinaryOperation::Call(function), list, taken) = operation {
                    let RowChecks::Mark(marks) = checks else {
                        unreachable!("the rows of formulas with calls are marked")
                    };
                    let mut buffers = std::mem::take(&mut registers.loops);
                    let bits = |register| self.bits(register, registers, inputs, rows);
                    let arguments: Vec<Lanes<'_>> =
                        call_arguments(&self.instructions, list).into_iter().map(bits).collect();
                    let call = CallRows { arguments: &arguments, taken: bits(taken), out: &mut to, marks };
                    let failed = self.loops.call(function, call, &registers.calls, &mut buffers);
                    registers.loops = buffers;
                    failed
                } else {
                    self.to_bits(operation, registers, inputs, rows, &mut to, checks)
                };
                registers.bits[self.slots[index]] = to;
                failed
            }
        }
    }

    fn to_decimals(
        &self,
        operation: Operation,
        registers: &WideRegisters,
        inputs: &BlockInputs<'_>,
        rows: &Range<usize>,
        to: &mut [Decimal],
        checks: RowChecks<'_>,
    ) -> bool {
        let bits = |register| self.bits(register, registers, inputs, rows);
        let decimals = |register| self.decimals(register, registers, inputs, rows);
        match operation {
            Operation::Unary(UnaryOperation::IntToDecimal, a) => {
                let a = bits(a);
                each(to, checks, |row| Some(Decimal::from(a.at(row).cast_signed())))
            }
            Operation::Unary(UnaryOperation::FloatToDecimal, a) => {
                let a = bits(a);
                each(to, checks, |row| decimal::from_rounded_float(f64::from_bits(a.at(row))))
            }
            Operation::Unary(UnaryOperation::Decimal(function), a) => {
                let a = decimals(a);
                each(to, checks, |row| function.apply(a.at(row)))
            }
            Operation::Binary(BinaryOperation::Decimal(pair), a, b) => {
                let (a, b) = (decimals(a), decimals(b));
                // Give the most common operations their own loops, so that each loop is compiled for one known
                // operation.
                match pair {
                    DecimalPair::Add => pairs(a, b, to, checks, |a, b| DecimalPair::Add.apply(a, b)),
                    DecimalPair::Subtract => pairs(a, b, to, checks, |a, b| DecimalPair::Subtract.apply(a, b)),
                    DecimalPair::Multiply => pairs(a, b, to, checks, |a, b| DecimalPair::Multiply.apply(a, b)),
                    _ => pairs(a, b, to, checks, |a, b| pair.apply(a, b)),
                }
            }
            Operation::Select(condition, yes, no) => {
                let (condition, yes, no) = (bits(condition), decimals(yes), decimals(no));
                each(to, checks, |row| Some(if condition.at(row) == 0 { no.at(row) } else { yes.at(row) }))
            }
            _ => unreachable!("no other operation gives decimals"),
        }
    }

    fn to_bits(
        &self,
        operation: Operation,
        registers: &WideRegisters,
        inputs: &BlockInputs<'_>,
        rows: &Range<usize>,
        to: &mut [u64],
        checks: RowChecks<'_>,
    ) -> bool {
        let bits = |register| self.bits(register, registers, inputs, rows);
        let decimals = |register| self.decimals(register, registers, inputs, rows);
        match operation {
            Operation::Unary(UnaryOperation::DecimalToInt, a) => {
                let a = decimals(a);
                each(to, checks, |row| decimal::to_int(a.at(row)).map(i64::cast_unsigned))
            }
            Operation::Unary(UnaryOperation::DecimalToFloat, a) => {
                let a = decimals(a);
                each(to, checks, |row| Some(decimal::to_float(a.at(row)).to_bits()))
            }
            Operation::Binary(BinaryOperation::CompareDecimal(comparison), a, b) => {
                let (a, b) = (decimals(a), decimals(b));
                each(to, checks, |row| Some(comparison.holds(Some(decimal::order(a.at(row), b.at(row)))).into()))
            }
            Operation::Binary(BinaryOperation::CompareDecimalFloat(comparison), a, b) => {
                let (a, b) = (decimals(a), bits(b));
                each(to, checks, |row| {
                    Some(comparison.holds(decimal::order_float(a.at(row), f64::from_bits(b.at(row)))).into())
                })
            }
            Operation::Unary(operation, a) => lanes::unary(operation, bits(a), to, checks),
            Operation::Binary(operation, a, b) => lanes::binary(operation, bits(a), bits(b), to, checks),
            Operation::Select(condition, yes, no) => {
                lanes::select(bits(condition), bits(yes), bits(no), to);
                false
            }
            Operation::Input(_) | Operation::Constant(_) => false,
        }
    }
}

/// Marks the `failed` rows, if `checks` records marks. Returns whether any row failed.
fn mark(failed: &[usize], checks: RowChecks<'_>) -> bool {
    if let RowChecks::Mark(marks) = checks {
        failed.iter().for_each(|row| marks[*row] = 1);
    }
    !failed.is_empty()
}

/// Writes the value of each row. A row for which `compute` returns `None` has failed. Returns whether any row has
/// failed.
#[inline(always)]
fn each<T>(out: &mut [T], mut checks: RowChecks<'_>, compute: impl Fn(usize) -> Option<T>) -> bool {
    let mut any = false;
    for (row, slot) in out.iter_mut().enumerate() {
        match compute(row) {
            Some(value) => *slot = value,
            None => {
                any = true;
                if let RowChecks::Mark(marks) = &mut checks {
                    marks[row] |= 1;
                }
            }
        }
    }
    any
}

#[inline(always)]
fn pairs(
    a: DecimalLanes<'_>,
    b: DecimalLanes<'_>,
    out: &mut [Decimal],
    checks: RowChecks<'_>,
    compute: impl Fn(Decimal, Decimal) -> Option<Decimal>,
) -> bool {
    let n = out.len();
    match (a, b) {
        (DecimalLanes::Each(a), DecimalLanes::Each(b)) => {
            let (a, b) = (&a[..n], &b[..n]);
            each(out, checks, |row| compute(a[row], b[row]))
        }
        (DecimalLanes::Each(a), DecimalLanes::All(b)) => {
            let a = &a[..n];
            each(out, checks, |row| compute(a[row], b))
        }
        _ => each(out, checks, |row| compute(a.at(row), b.at(row))),
    }
}
