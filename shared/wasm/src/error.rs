//! Errors of loading and compiling a module.

use quipu_spec::job::ColumnType;
use wasmparser::ValType;

/// Why a module's function cannot be used.
#[derive(Clone, Debug, thiserror::Error)]
#[allow(missing_docs, reason = "each message describes its variant")]
pub enum WasmError {
    /// The module is invalid, uses a forbidden feature or exceeds a limit.
    #[error("the module is refused: {0}")]
    Refused(String),
    #[error("the module exports no function {name:?}, but {exported}")]
    MissingExport { name: String, exported: String },
    #[error(
        "{name} takes {parameters:?} and gives {results:?} in the module; an int is i64 there, a float f64, a boolean i32"
    )]
    WrongSignature { name: String, parameters: Vec<ValType>, results: Vec<ValType> },
    #[error("a module's function takes and returns int, float and boolean, not {}", .0.name())]
    UnsupportedType(ColumnType),
    #[error("modules need executable memory, which MemoryDenyWriteExecute and the like refuse: {0}")]
    NoExecutableMemory(String),
    #[error("too little address space is left to run a module; raise the limit (`ulimit -v`): {0}")]
    NoAddressSpace(String),
    #[error("the module can't be compiled: {0}")]
    Compile(String),
    #[error("the module can't be compiled")]
    CompilerPanic,
}
