//! Validates a module and rejects forbidden features, in a time that depends only on its size.

use super::error::WasmError;
use quipu_spec::job::ColumnType;
use std::collections::BTreeSet;
use std::error::Error;
use std::ops::Range;
use wasmparser::{
    BlockType, DataKind, ExternalKind, FuncType, FunctionBody, Operator, Parser, Payload, ValType, Validator,
    WasmFeatures,
};

/// Maximum size of a module in bytes.
const MODULE_BYTES_MAX: u64 = 256 * 1024;
/// Maximum memory of an instance: 64 pages.
pub(super) const MEMORY_BYTES_MAX: u64 = 4 << 20;
/// Maximum number of elements in an instance's table.
pub(super) const TABLE_ELEMENTS_MAX: u64 = 10_000;
/// The maximum number of functions in a module. The same limit applies separately to types, globals and segments.
const ITEMS_MAX: u64 = 2_000;
/// The maximum number of parameters of a function. The same limit applies to its results.
const VALUES_MAX: u64 = 64;
/// The maximum number of branches in a function. Compile time grows superlinearly with the number of branches.
const BRANCHES_MAX: u64 = 10_000;
/// The limit on a module's complexity, which is the number of locals times the number of branches, summed over all
/// functions. The compiler may keep state for each pair of a local and a branch.
const COMPLEXITY_MAX: u64 = 4_000_000;

/// The allowed features: WebAssembly 2.0 without host references, plus tail calls and extended constant expressions.
const FEATURES: WasmFeatures = WasmFeatures::WASM2
    .union(WasmFeatures::TAIL_CALL)
    .union(WasmFeatures::EXTENDED_CONST)
    .difference(WasmFeatures::GC_TYPES);

type Surveyed<T> = Result<T, Box<dyn Error>>;

/// The information about a validated module that [`super::instrument`] needs.
#[derive(Default)]
pub(super) struct ModuleSurvey<'a> {
    /// The id and the contents of each section.
    pub(super) sections: Vec<(u8, &'a [u8])>,
    pub(super) types: Vec<FuncType>,
    /// The type of each function.
    signatures: Vec<u32>,
    pub(super) functions: Vec<FunctionSurvey<'a>>,
    /// The initial size of the module's memory, if it has one.
    pub(super) memory_bytes: Option<u64>,
    /// The initialiser expression of each global.
    pub(super) globals: Vec<&'a [u8]>,
    pub(super) assigned_globals: BTreeSet<u32>,
    /// Functions that an instruction takes a reference to.
    pub(super) referenced: BTreeSet<u32>,
    exports: Vec<(&'a str, u32)>,
    complexity: u64,
}

pub(super) struct FunctionSurvey<'a> {
    /// The encoded declarations of locals, including their count.
    pub(super) declarations: &'a [u8],
    /// The number of parameters and locals.
    pub(super) locals: u32,
    /// Each instruction with its bytes.
    pub(super) instructions: Vec<(Operator<'a>, &'a [u8])>,
}

impl<'a> ModuleSurvey<'a> {
    pub(super) fn new(wasm: &'a [u8]) -> Result<Self, WasmError> {
        Self::read(wasm).map_err(|error| WasmError::Refused(error.to_string()))
    }

    fn read(wasm: &'a [u8]) -> Surveyed<Self> {
        at_most(wasm.len() as u64, MODULE_BYTES_MAX, "bytes")?;
        Validator::new_with_features(FEATURES).validate_all(wasm)?;
        let mut survey = Self::default();
        for payload in Parser::new(0).parse_all(wasm) {
            let payload = payload?;
            survey.sections.extend(payload.as_section().map(|(id, range)| (id, &wasm[range])));
            survey.section(wasm, payload)?;
        }
        at_most(survey.complexity, COMPLEXITY_MAX, "locals times branches in its functions")?;
        Ok(survey)
    }

    fn section(&mut self, wasm: &'a [u8], payload: Payload<'a>) -> Surveyed<()> {
        match payload {
            Payload::StartSection { .. } => return Err("it has a start function, which is not allowed".into()),
            Payload::ImportSection(imports) => {
                if let Some(import) = imports.into_imports().next().transpose()? {
                    let (module, name) = (import.module, import.name);
                    return Err(format!(
                        "it imports {module}.{name}, and imports are not allowed: link its dependencies into it"
                    )
                    .into());
                }
            }
            Payload::TypeSection(types) => {
                at_most(types.count().into(), ITEMS_MAX, "types")?;
                self.types = types.into_iter_err_on_gc_types().collect::<Result<_, _>>()?;
                let values = self.types.iter().map(|ty| ty.params().len().max(ty.results().len())).max();
                at_most(values.unwrap_or(0) as u64, VALUES_MAX, "parameters or results of one function")?;
            }
            Payload::FunctionSection(functions) => {
                at_most(functions.count().into(), ITEMS_MAX, "functions")?;
                self.signatures = functions.into_iter().collect::<Result<_, _>>()?;
            }
            Payload::TableSection(tables) => {
                at_most(tables.count().into(), 1, "tables")?;
                for table in tables {
                    at_most(table?.ty.initial, TABLE_ELEMENTS_MAX, "elements in its table")?;
                }
            }
            Payload::MemorySection(memories) => {
                self.memory_bytes = memories.into_iter().next().transpose()?.map(|memory| memory.initial << 16);
                at_most(self.memory_bytes.unwrap_or(0), MEMORY_BYTES_MAX, "bytes of memory")?;
            }
            Payload::GlobalSection(globals) => {
                at_most(globals.count().into(), ITEMS_MAX, "globals")?;
                for global in globals {
                    let Range { start, end } = global?.init_expr.get_binary_reader().range();
                    // Strip the final `end` instruction.
                    self.globals.push(&wasm[start..end - 1]);
                }
            }
            Payload::ExportSection(exports) => {
                for export in exports {
                    let export = export?;
                    self.exports.extend((export.kind == ExternalKind::Func).then_some((export.name, export.index)));
                }
            }
            Payload::ElementSection(segments) => {
                at_most(segments.count().into(), ITEMS_MAX, "segments of elements")?;
                // Limit the section's size to two bytes per table element, because a function index is encoded in at
                // most two bytes.
                at_most(segments.range().len() as u64, 2 * TABLE_ELEMENTS_MAX, "bytes of elements for its table")?;
            }
            Payload::DataSection(segments) => {
                at_most(segments.count().into(), ITEMS_MAX, "segments of data")?;
                for segment in segments {
                    let segment = segment?;
                    if let DataKind::Active { offset_expr, .. } = segment.kind
                        && let mut offset = offset_expr.get_operators_reader()
                        && let (Operator::I32Const { value }, Operator::End) = (offset.read()?, offset.read()?)
                    {
                        let end = u64::from(value.cast_unsigned()) + segment.data.len() as u64;
                        at_most(end, self.memory_bytes.unwrap_or(0), "bytes up to the end of its data")?;
                    }
                }
            }
            Payload::CodeSectionEntry(body) => self.function(wasm, &body)?,
            _ => {}
        }
        Ok(())
    }

    fn function(&mut self, wasm: &'a [u8], body: &FunctionBody<'a>) -> Surveyed<()> {
        let mut locals = self.type_of(self.functions.len()).params().len() as u32;
        for declaration in body.get_locals_reader()? {
            locals += declaration?.0;
        }
        let mut reader = body.get_operators_reader()?;
        let declarations = &wasm[body.range().start..reader.original_position()];
        let (mut instructions, mut branches) = (Vec::new(), 1);
        while !reader.eof() {
            let (operator, start) = reader.read_with_offset()?;
            branches += self.branches_of(&operator);
            match operator {
                Operator::GlobalSet { global_index } => self.assigned_globals.extend([global_index]),
                Operator::RefFunc { function_index } => self.referenced.extend([function_index]),
                _ => {}
            }
            instructions.push((operator, &wasm[start..reader.original_position()]));
        }
        at_most(branches, BRANCHES_MAX, "branches and calls in one function")?;
        self.complexity += u64::from(locals) * branches;
        self.functions.push(FunctionSurvey { declarations, locals, instructions });
        Ok(())
    }

    /// Estimates the number of basic blocks that an instruction compiles to. A multi-value block counts extra for each
    /// of its parameters and results.
    fn branches_of(&self, operator: &Operator<'_>) -> u64 {
        use Operator as O;
        let values = |block: &BlockType| match block {
            BlockType::FuncType(ty) => {
                let ty = &self.types[*ty as usize];
                (ty.params().len() + ty.results().len()) as u64
            }
            _ => 0,
        };
        match operator {
            O::Block { blockty } | O::If { blockty } => 1 + values(blockty),
            O::Loop { blockty } => 8 + values(blockty),
            O::BrTable { targets } => 1 + u64::from(targets.len()),
            O::BrIf { .. } | O::MemoryGrow { .. } | O::TableGet { .. } | O::TableSet { .. } => 1,
            O::Call { function_index } => 1 + self.type_of(*function_index as usize).results().len() as u64 / 2,
            O::CallIndirect { type_index, .. } => 4 + values(&BlockType::FuncType(*type_index)) / 4,
            O::MemoryFill { .. } | O::MemoryCopy { .. } | O::MemoryInit { .. } => 4,
            O::TableFill { .. } | O::TableCopy { .. } | O::TableInit { .. } | O::TableGrow { .. } => 16,
            _ => 0,
        }
    }

    pub(super) fn type_of(&self, function: usize) -> &FuncType {
        &self.types[self.signatures[function] as usize]
    }

    /// The index of the function that is exported under this name, with these types.
    pub(super) fn export(&self, name: &str, parameters: &[ColumnType], result: ColumnType) -> Result<u32, WasmError> {
        let Some((_, function)) = self.exports.iter().find(|(exported, _)| *exported == name) else {
            let names: Vec<&str> = self.exports.iter().map(|(name, _)| *name).take(5).collect();
            let exported = if names.is_empty() { "none at all".into() } else { names.join(", ") };
            return Err(WasmError::MissingExport { name: name.to_owned(), exported });
        };
        let ty = self.type_of(*function as usize);
        let wanted: Vec<ValType> = parameters.iter().map(|ty| value_type(*ty)).collect::<Result<_, _>>()?;
        if ty.params() != wanted || ty.results() != [value_type(result)?] {
            let (parameters, results) = (ty.params().to_vec(), ty.results().to_vec());
            return Err(WasmError::WrongSignature { name: name.to_owned(), parameters, results });
        }
        Ok(*function)
    }
}

fn at_most(count: u64, max: u64, what: &str) -> Surveyed<()> {
    if count <= max { Ok(()) } else { Err(format!("it has {count} {what}, and the limit is {max}").into()) }
}

fn value_type(ty: ColumnType) -> Result<ValType, WasmError> {
    match ty {
        ColumnType::Int => Ok(ValType::I64),
        ColumnType::Float => Ok(ValType::F64),
        ColumnType::Boolean => Ok(ValType::I32),
        other => Err(WasmError::UnsupportedType(other)),
    }
}
