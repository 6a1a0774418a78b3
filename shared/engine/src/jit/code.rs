//! Compiles the segments of a formula to machine code, and calls that code. The code's memory is first writable and
//! then executable, never both at once.

use super::emit::{self, Shape};
use super::plan::{CodePlan, CodeStep};
use super::{Checks, JitError};
use cranelift_codegen::isa::OwnedTargetIsa;
use cranelift_codegen::settings::{self, Configurable};
use cranelift_frontend::FunctionBuilderContext;
use cranelift_jit::{JITBuilder, JITMemoryProvider, JITModule, SystemMemoryProvider};
use cranelift_module::{FuncId, Module, ModuleError};
use parking_lot::Mutex;
use quipu_formula::typed::TypedFormula;
use std::panic::{AssertUnwindSafe, RefUnwindSafe, UnwindSafe, catch_unwind};
use std::sync::OnceLock;

pub(super) struct MachineCode {
    entries: Vec<Entry>,
    /// The Cranelift module, which owns the code that `entries` points to. It is `Some` until `drop` frees it.
    module: Mutex<Option<JITModule>>,
}

// `MachineCode` is unwind-safe because compiled code is immutable. `Expression` in the public Rust library contains
// this type, and needs these impls in order to be unwind-safe itself.
impl UnwindSafe for MachineCode {}
impl RefUnwindSafe for MachineCode {}

/// A pointer to a compiled segment. It takes the address table and the number of rows, and returns nonzero if a row
/// failed.
type Entry = unsafe extern "C" fn(*const usize, u64) -> u64;

impl MachineCode {
    pub(super) fn compile(formula: &TypedFormula, plan: &CodePlan, checks: Checks) -> Result<Self, JitError> {
        Self::compile_into(Box::new(SystemMemoryProvider::new()), formula, plan, checks)
    }

    pub(crate) fn compile_into(
        memory: Box<dyn JITMemoryProvider + Send>,
        formula: &TypedFormula,
        plan: &CodePlan,
        checks: Checks,
    ) -> Result<Self, JitError> {
        let mut builder = JITBuilder::with_isa(isa()?, Box::new(|libcall| format!("{libcall:?}")));
        builder.memory_provider(memory);
        let mut code = Self { entries: Vec::new(), module: Mutex::new(Some(JITModule::new(builder))) };
        // Catch panics, so that a compiler bug affects only this formula. The formula then runs on the interpreter.
        let compiled = catch_unwind(AssertUnwindSafe(|| code.define(formula, plan, checks)));
        compiled.unwrap_or_else(|_| Err(JitError::Compile("the compiler panicked".into())))?;
        Ok(code)
    }

    fn define(&mut self, formula: &TypedFormula, plan: &CodePlan, checks: Checks) -> Result<(), JitError> {
        let Some(module) = self.module.get_mut() else {
            return Ok(());
        };
        let mut context = module.make_context();
        let mut builder_context = FunctionBuilderContext::new();
        let shape = Shape::new(formula, plan, checks);
        let mut ids: Vec<FuncId> = Vec::new();
        for step in &plan.steps {
            let CodeStep::Segment(segment) = step else { continue };
            context.func.signature = emit::signature(module);
            let config = module.target_config();
            if !emit::segment(&shape, segment, &mut context.func, &mut builder_context, config) {
                return Err(JitError::Compile("a value has no place".into()));
            }
            let id = module.declare_anonymous_function(&context.func.signature).map_err(jit_error)?;
            module.define_function(id, &mut context).map_err(jit_error)?;
            module.clear_context(&mut context);
            ids.push(id);
        }
        module.finalize_definitions().map_err(jit_error)?;
        for id in ids {
            let address = module.get_finalized_function(id);
            // SAFETY: the function was declared with `emit::signature`, which matches `Entry`: two word-sized
            // parameters, one word-sized result, and this machine's C calling convention.
            #[allow(unsafe_code, reason = "converts the address of JIT code to a function pointer")]
            let entry = unsafe { std::mem::transmute::<*const u8, Entry>(address) };
            self.entries.push(entry);
        }
        Ok(())
    }

    /// Runs a segment; returns whether a row failed.
    ///
    /// # Safety
    /// `table` must have the layout of [`emit::AddressTable`] for this code's formula and plan. Each address in it must
    /// point to at least `rows` values that nothing else writes during the call. Results and slots must be writable and
    /// overlap nothing. `rows` must be a positive multiple of [`emit::pass_rows`].
    #[allow(unsafe_code, reason = "the caller guarantees that the addresses are valid")]
    pub(crate) unsafe fn call(&self, segment: usize, table: &[usize], rows: usize) -> bool {
        let entry = self.entries[segment];
        // SAFETY: the caller guarantees that the arguments are valid, and the code lives as long as `self`.
        unsafe { entry(table.as_ptr(), rows as u64) != 0 }
    }
}

impl Drop for MachineCode {
    fn drop(&mut self) {
        self.entries.clear();
        if let Some(module) = self.module.get_mut().take() {
            // SAFETY: the code is not running, since every call borrows `self`, and its addresses were stored only in
            // `entries`.
            #[allow(unsafe_code, reason = "JIT memory must be freed explicitly")]
            unsafe {
                module.free_memory();
            }
        }
    }
}

impl std::fmt::Debug for MachineCode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MachineCode").field("segments", &self.entries.len()).finish_non_exhaustive()
    }
}

fn jit_error(error: ModuleError) -> JitError {
    match error {
        ModuleError::Allocation { .. } | ModuleError::Backend(_) => JitError::Memory(error.to_string()),
        other => JitError::Compile(other.to_string()),
    }
}

/// Returns the compiler's description of the host processor, which is detected once.
pub(super) fn isa() -> Result<OwnedTargetIsa, JitError> {
    static ISA: OnceLock<Result<OwnedTargetIsa, String>> = OnceLock::new();
    ISA.get_or_init(find_isa).clone().map_err(JitError::Processor)
}

fn find_isa() -> Result<OwnedTargetIsa, String> {
    // Require SSE 4.1 and 4.2. Without them, Cranelift compiles rounding to a library call, which it would have to look
    // up by name.
    #[cfg(target_arch = "x86_64")]
    if !(std::is_x86_feature_detected!("sse4.1") && std::is_x86_feature_detected!("sse4.2")) {
        return Err("it has no SSE 4.2".into());
    }
    if !cfg!(any(target_arch = "x86_64", target_arch = "aarch64")) {
        return Err("only x86-64 and 64-bit ARM are supported".into());
    }
    let mut flags = settings::builder();
    for (name, value) in [
        ("opt_level", "speed"),
        ("is_pic", "false"),
        ("use_colocated_libcalls", "false"),
        // Emit the stack probes of large frames inline, so that the generated code needs no library call.
        ("probestack_strategy", "inline"),
        ("unwind_info", "false"),
        ("enable_verifier", if cfg!(test) { "true" } else { "false" }),
    ] {
        flags.set(name, value).map_err(|error| error.to_string())?;
    }
    let builder = cranelift_native::builder()?;
    builder.finish(settings::Flags::new(flags)).map_err(|error| error.to_string())
}
