//! Instruments a module so that one call computes a batch of rows, each from the module's initial state.
//!
//! The module gets a second memory that its own instructions cannot address, for counters, an undo log and the columns.
//! Each function gets instructions that count fuel and call depth, and that log the bytes that a store overwrites. The
//! export [`BATCH`] loops over the rows and rolls the log back after each. If the log overflows, the instance cannot be
//! reset.

use super::survey::{FunctionSurvey, ModuleSurvey};
use quipu_spec::job::ColumnType;
use wasm_encoder::BlockType::Empty;
use wasm_encoder::ValType::{self, F32, F64, I32, I64, V128};
use wasm_encoder::{
    Encode, ExportKind, ExportSection, InstructionSink, MemArg, MemoryType, Module, RawSection, SectionId,
};
use wasmparser::{BinaryReader, Operator};

/// The name of the exported function that computes a batch. Its parameters are the first row, the end row and the fuel
/// per row. Rows are given as byte offsets into a column.
pub(super) const BATCH: &str = "batch";
/// The export name of the scratch memory that instrumentation adds to the module.
pub(super) const SCRATCH: &str = "scratch";
/// The number of rows in each column of the scratch memory. Each value takes 8 bytes.
pub(super) const BATCH_ROWS: usize = 1024;

/// The scratch-memory address of the row's remaining fuel. The value becomes negative when the fuel runs out.
pub(super) const FUEL: usize = 0;
/// The scratch-memory address of the call-depth counter, which counts the stack slots of all active calls.
pub(super) const DEPTH: usize = 8;
/// The scratch-memory address of the batch's progress: the byte offset of the first unfinished row.
pub(super) const ROW: usize = 16;
/// The scratch-memory address of the undo log's current length in bytes.
pub(super) const LOGGED: usize = 24;
/// The scratch-memory address of the undo log. Each entry holds an address in the module's own memory, and the 8 bytes
/// at that address before they were overwritten.
const LOG: usize = 64;
const ENTRY_BYTES: i32 = 16;
/// Capacity of the undo log. Logging this many stores is already slower than creating a new instance.
pub(super) const LOG_BYTES: i32 = 65_536 * ENTRY_BYTES;
/// The scratch-memory address of the column that flags the rows to skip.
pub(super) const SKIPPED: usize = LOG + LOG_BYTES as usize;
/// The scratch-memory address of the result column.
pub(super) const RESULTS: usize = SKIPPED + 8 * BATCH_ROWS;

/// Maximum total stack slots of all active calls.
pub(super) const DEPTH_MAX: i32 = 16_384;
/// The fixed number of stack slots that each call is charged. A call is charged one more slot for each local, and one
/// for every `INSTRUCTIONS_PER_SLOT` instructions, because a compiler may spill intermediate values to the stack.
const FRAME_SLOTS: u32 = 12;
const INSTRUCTIONS_PER_SLOT: usize = 8;
/// The fuel that is charged for an instruction whose effect the undo log cannot reverse. After such an instruction the
/// next row needs a new instance, and this fuel covers the cost of creating it.
const NEW_INSTANCE_UNITS: i64 = 10_000;
/// Locals that each function gets, to hold operands while a write is recorded in the undo log.
const TEMPORARIES: [ValType; 6] = [I32, I32, I64, F32, F64, V128];

/// Returns the scratch-memory address of the column that holds the argument at `index`.
pub(super) fn argument_column(index: usize) -> usize {
    RESULTS + 8 * BATCH_ROWS * (index + 1)
}

/// Returns the instrumented module, with a loop over rows around `function`.
pub(super) fn instrumented(
    survey: &ModuleSurvey<'_>,
    function: u32,
    parameters: &[ColumnType],
    result: ColumnType,
) -> Vec<u8> {
    use SectionId as S;
    let first = survey.functions.len() as u32;
    let scratch = survey.memory_bytes.is_some().into();
    let writer = Instrumenter { survey, scratch, log_word: first, log_range: first + 1 };
    let added: [(&[ValType], &[ValType], Vec<u8>); 3] = [
        (&[I32, I32], &[I32], writer.log_word()),
        (&[I32, I32], &[I32], writer.log_range()),
        (&[I32, I32, I64], &[], writer.batch(function, parameters, result)),
    ];
    let mut exports = ExportSection::new();
    exports.export(BATCH, ExportKind::Func, first + 2).export(SCRATCH, ExportKind::Memory, scratch);
    // Export every function that an instruction takes a reference to. WebAssembly allows references only to declared
    // functions, and the original exports, which are replaced here, may have been the only declarations.
    for function in &survey.referenced {
        exports.export(&function.to_string(), ExportKind::Func, *function);
    }
    let pages = argument_column(parameters.len()).div_ceil(1 << 16) as u64;
    let memory =
        MemoryType { minimum: pages, maximum: Some(pages), memory64: false, shared: false, page_size_log2: None };

    let mut module = Module::new();
    for id in
        [S::Type, S::Function, S::Table, S::Memory, S::Global, S::Export, S::Element, S::DataCount, S::Code, S::Data]
    {
        let given = survey.sections.iter().find(|(given, _)| *given == id as u8).map(|(_, contents)| *contents);
        let data = match (id, given) {
            (S::Type, _) => appended(given, added.iter().map(|(takes, gives, _)| function_type(takes, gives))),
            (S::Function, _) => appended(given, (survey.types.len()..).take(added.len()).map(|ty| encoded(&ty))),
            (S::Memory, _) => appended(given, [encoded(&memory)]),
            (S::Code, _) => {
                let own = survey.functions.iter().map(|function| writer.function(function));
                let bodies = own.chain(added.iter().map(|(.., body)| body.clone()));
                appended(None, bodies.map(|body| encoded(body.as_slice())))
            }
            (S::Export, _) => {
                module.section(&exports);
                continue;
            }
            (_, Some(given)) => given.to_vec(),
            (_, None) => continue,
        };
        module.section(&RawSection { id: id as u8, data: &data });
    }
    module.finish()
}

fn encoded<T: Encode + ?Sized>(item: &T) -> Vec<u8> {
    let mut bytes = Vec::new();
    item.encode(&mut bytes);
    bytes
}

fn function_type(takes: &[ValType], gives: &[ValType]) -> Vec<u8> {
    [vec![0x60], encoded(takes), encoded(gives)].concat()
}

/// Appends `more` items to a vector that is encoded in WebAssembly's binary format, and updates the item count at its
/// start.
pub(super) fn appended(vector: Option<&[u8]>, more: impl IntoIterator<Item = Vec<u8>>) -> Vec<u8> {
    let (vector, more) = (vector.unwrap_or(&[0]), Vec::from_iter(more));
    let mut reader = BinaryReader::new(vector, 0);
    let count = reader.read_var_u32().expect("the module is valid") + more.len() as u32;
    [&encoded(&count), &vector[reader.current_position()..], &more.concat()].concat()
}

/// Appends locals of `types` to encoded declarations.
fn with_locals(declarations: Option<&[u8]>, types: &[ValType]) -> Vec<u8> {
    appended(declarations, types.iter().map(|ty| [vec![1], encoded(ty)].concat()))
}

/// Returns the fuel costs of a function: first the cost of entering it, then the cost of one iteration of each of its
/// loops. Each instruction adds one unit to its innermost loop, or to the function if it is in no loop, whether or not
/// it is executed.
fn units(function: &FunctionSurvey<'_>) -> Vec<i64> {
    // For each open block, the index in `units` that its instructions are charged to.
    let (mut units, mut open) = (vec![i64::from(function.locals)], vec![0]);
    for (operator, _) in &function.instructions {
        let payer = open.last().copied().unwrap_or_default();
        units[payer] += 1;
        match operator {
            Operator::Block { .. } | Operator::If { .. } => open.push(payer),
            Operator::Loop { .. } => {
                open.push(units.len());
                units.push(0);
            }
            Operator::End => drop(open.pop()),
            _ => {}
        }
    }
    units
}

/// Returns the value type and offset of a store instruction.
fn stored(operator: &Operator<'_>) -> Option<(ValType, i32)> {
    use Operator as O;
    let (ty, memarg) = match operator {
        O::I32Store { memarg } | O::I32Store8 { memarg } | O::I32Store16 { memarg } => (I32, memarg),
        O::I64Store { memarg } | O::I64Store8 { memarg } | O::I64Store16 { memarg } | O::I64Store32 { memarg } => {
            (I64, memarg)
        }
        O::F32Store { memarg } => (F32, memarg),
        O::F64Store { memarg } => (F64, memarg),
        O::V128Store { memarg }
        | O::V128Store8Lane { memarg, .. }
        | O::V128Store16Lane { memarg, .. }
        | O::V128Store32Lane { memarg, .. }
        | O::V128Store64Lane { memarg, .. } => (V128, memarg),
        _ => return None,
    };
    Some((ty, memarg.offset as i32))
}

/// An access to the module's own memory.
const OWN: MemArg = MemArg { offset: 0, align: 0, memory_index: 0 };

struct Instrumenter<'a> {
    survey: &'a ModuleSurvey<'a>,
    /// The index of the scratch memory among the module's memories.
    scratch: u32,
    /// The indices of the added functions that append to the undo log.
    log_word: u32,
    log_range: u32,
}

impl Instrumenter<'_> {
    fn at(&self, address: usize) -> MemArg {
        MemArg { offset: address as u64, align: 0, memory_index: self.scratch }
    }

    /// Returns the instrumented body of one of the module's functions.
    fn function(&self, function: &FunctionSurvey<'_>) -> Vec<u8> {
        let mut body = with_locals(Some(function.declarations), &TEMPORARIES);
        let slots =
            (FRAME_SLOTS + function.locals) as i32 + (function.instructions.len() / INSTRUCTIONS_PER_SLOT) as i32;
        let mut units = units(function).into_iter();
        self.charge(&mut InstructionSink::new(&mut body), units.next().unwrap_or_default());
        for (operator, bytes) in &function.instructions {
            self.before(&mut InstructionSink::new(&mut body), operator, function.locals, slots);
            body.extend_from_slice(bytes);
            let code = &mut InstructionSink::new(&mut body);
            match operator {
                Operator::Loop { .. } => self.charge(code, units.next().unwrap_or_default()),
                Operator::Call { .. } | Operator::CallIndirect { .. } => self.deepen(code, -slots),
                _ => {}
            }
        }
        body
    }

    /// Emits the instrumentation that runs before `operator`. `locals` and `slots` are the numbers of locals and stack
    /// slots of the enclosing function.
    fn before(&self, code: &mut InstructionSink<'_>, operator: &Operator<'_>, locals: u32, slots: i32) {
        use Operator as O;
        if let Some((ty, offset)) = stored(operator) {
            let value = locals + TEMPORARIES.iter().take_while(|other| **other != ty).count() as u32;
            code.local_set(value).i32_const(offset).call(self.log_word);
            if ty == V128 {
                code.i32_const(offset.wrapping_add(8)).call(self.log_word);
            }
            code.local_get(value);
        }
        match operator {
            O::Call { .. } | O::CallIndirect { .. } => {
                self.deepen(code, slots);
                code.i32_const(0)
                    .i32_load(self.at(DEPTH))
                    .i32_const(DEPTH_MAX)
                    .i32_gt_u()
                    .if_(Empty)
                    .unreachable()
                    .end();
            }
            O::MemoryFill { .. } | O::MemoryCopy { .. } | O::MemoryInit { .. } => {
                let (source, bytes) = (locals, locals + 1);
                code.local_set(bytes).local_set(source).local_get(bytes).call(self.log_range);
                code.local_get(source).local_get(bytes);
            }
            O::MemoryGrow { .. }
            | O::DataDrop { .. }
            | O::ElemDrop { .. }
            | O::TableSet { .. }
            | O::TableGrow { .. }
            | O::TableFill { .. }
            | O::TableCopy { .. }
            | O::TableInit { .. } => {
                self.charge(code, NEW_INSTANCE_UNITS);
                code.i32_const(0).i32_const(LOG_BYTES).i32_store(self.at(LOGGED));
            }
            _ => {}
        }
    }

    /// Emits code that consumes fuel, and traps if it runs out.
    fn charge(&self, code: &mut InstructionSink<'_>, units: i64) {
        let fuel = self.at(FUEL);
        code.i32_const(0).i32_const(0).i64_load(fuel).i64_const(units).i64_sub().i64_store(fuel);
        code.i32_const(0).i64_load(fuel).i64_const(0).i64_lt_s().if_(Empty).unreachable().end();
    }

    fn deepen(&self, code: &mut InstructionSink<'_>, slots: i32) {
        code.i32_const(0).i32_const(0).i32_load(self.at(DEPTH)).i32_const(slots).i32_add().i32_store(self.at(DEPTH));
    }

    /// Returns the address of the last 8 bytes of the module's initial memory. A store to a higher address traps,
    /// unless the memory has grown.
    fn last_word(&self) -> Option<i32> {
        self.survey.memory_bytes?.checked_sub(8).map(|address| address as i32)
    }

    /// Returns the code of a helper function `(address, offset) -> address`, which saves the 8 bytes at
    /// `address + offset` in the undo log.
    fn log_word(&self) -> Vec<u8> {
        let [address, offset, word, logged] = [0, 1, 2, 3];
        let mut body = with_locals(None, &[I32, I32]);
        let code = &mut InstructionSink::new(&mut body);
        if let Some(last) = self.last_word() {
            code.i32_const(0).i32_load(self.at(LOGGED)).local_tee(logged).i32_const(LOG_BYTES).i32_lt_u().if_(Empty);
            code.local_get(address).local_get(offset).i32_add().local_tee(word).i32_const(last);
            code.local_get(word).i32_const(last).i32_lt_u().select().local_set(word);
            code.local_get(logged).local_get(word).i32_store(self.at(LOG));
            code.local_get(logged).local_get(word).i64_load(OWN).i64_store(self.at(LOG + 8));
            code.i32_const(0).local_get(logged).i32_const(ENTRY_BYTES).i32_add().i32_store(self.at(LOGGED));
            code.end();
        }
        code.local_get(address).end();
        body
    }

    /// Returns the code of a helper function `(address, bytes) -> address`, which saves a memory range in the undo log
    /// and charges one unit of fuel per 8 bytes. A range that is longer than the memory is not saved, because writing
    /// to it will trap.
    fn log_range(&self) -> Vec<u8> {
        let [address, bytes, done] = [0, 1, 2];
        let mut body = with_locals(None, &[I32]);
        let code = &mut InstructionSink::new(&mut body);
        code.local_get(bytes).i32_const(16).i32_shr_u().memory_size(0).i32_le_u().if_(Empty).loop_(Empty);
        self.charge(code, 1);
        code.local_get(address).local_get(done).call(self.log_word).drop();
        code.local_get(done).i32_const(8).i32_add().local_tee(done).local_get(bytes).i32_lt_u().br_if(0);
        code.end().end().local_get(address).end();
        body
    }

    /// Emits code that restores the module's memory by replaying the undo log in reverse. If the log has overflowed,
    /// the emitted code returns instead.
    fn undo(&self, code: &mut InstructionSink<'_>, logged: u32) {
        code.i32_const(0).i32_load(self.at(LOGGED)).local_tee(logged).if_(Empty);
        code.local_get(logged).i32_const(LOG_BYTES).i32_eq().if_(Empty).return_().end();
        code.loop_(Empty).local_get(logged).i32_const(ENTRY_BYTES).i32_sub().local_tee(logged).i32_load(self.at(LOG));
        code.local_get(logged).i64_load(self.at(LOG + 8)).i64_store(OWN).local_get(logged).br_if(0).end();
        code.i32_const(0).i32_const(0).i32_store(self.at(LOGGED)).end();
    }

    /// Returns the code of the exported function [`BATCH`]. It resets memory and globals before each row rather than
    /// after it, so that the writes of a row that trapped are undone too.
    fn batch(&self, function: u32, parameters: &[ColumnType], result: ColumnType) -> Vec<u8> {
        let [row, end, fuel, logged] = [0, 1, 2, 3];
        let mut body = with_locals(None, &[I32]);
        let code = &mut InstructionSink::new(&mut body);
        code.i32_const(0).i32_const(0).i32_store(self.at(DEPTH));
        code.loop_(Empty).i32_const(0).local_get(row).i32_store(self.at(ROW));
        self.undo(code, logged);
        for global in &self.survey.assigned_globals {
            body.extend_from_slice(self.survey.globals[*global as usize]);
            InstructionSink::new(&mut body).global_set(*global);
        }
        let code = &mut InstructionSink::new(&mut body);
        code.local_get(row).local_get(end).i32_ge_u().br_if(1);
        code.local_get(row).i64_load(self.at(SKIPPED)).i64_eqz().if_(Empty);
        code.i32_const(0).local_get(fuel).i64_store(self.at(FUEL)).local_get(row);
        for (index, ty) in parameters.iter().enumerate() {
            let column = self.at(argument_column(index));
            match ty {
                ColumnType::Int => code.local_get(row).i64_load(column),
                ColumnType::Float => code.local_get(row).f64_load(column),
                _ => code.local_get(row).i32_load(column),
            };
        }
        code.call(function);
        match result {
            ColumnType::Int => code.i64_store(self.at(RESULTS)),
            ColumnType::Float => code.f64_store(self.at(RESULTS)),
            _ => code.i32_const(0).i32_ne().i64_extend_i32_u().i64_store(self.at(RESULTS)),
        };
        code.end().local_get(row).i32_const(8).i32_add().local_set(row).br(0).end().end();
        body
    }
}
