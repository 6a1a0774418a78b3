//! User-defined functions in WebAssembly, for computations that formulas cannot express. The syntax of their
//! definitions belongs in `quipu-formula`.
//!
//! A module must be a core module without imports, a start function, threads or relaxed SIMD. [`survey`] validates it
//! against the limits, [`instrument`] adds a loop over columns, and [`runtime`] compiles and runs it with wasmtime.
//!
//! **A call depends only on its arguments.** Writes to memory and globals are undone before the next row, so neither
//! row order nor sharding can change a value. Every operation canonicalises NaNs. Injected instructions count fuel and
//! call depth, so neither depends on the compiler or the machine.

#![warn(missing_docs, unnameable_types)]

mod error;
mod instrument;
mod runtime;
mod survey;
#[cfg(test)]
mod tests;

pub use error::WasmError;

use instrument::{BATCH_ROWS, FUEL, RESULTS, SKIPPED, argument_column};
use quipu_kernel::control::RunControl;
use quipu_kernel::math;
use quipu_spec::job::ColumnType;
use runtime::{ModuleInstance, PreparedModule};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// An exported function of a module.
pub struct WasmFunction {
    module: Arc<PreparedModule>,
    parameters: Vec<ColumnType>,
    result: ColumnType,
}

/// The reason why a call failed.
#[derive(Debug, PartialEq, Eq)]
pub enum CallFailure {
    /// The call exhausted its fuel.
    OutOfFuel,
    /// The call trapped.
    Trapped(String),
    /// The run was cancelled or passed its deadline.
    Interrupted,
}

impl WasmFunction {
    /// Loads the function that a module exports under this name, with these types. It is compiled on its first call.
    ///
    /// # Errors
    /// The module is invalid, exceeds a limit, or lacks a matching export.
    pub fn new(wasm: &[u8], export: &str, parameters: &[ColumnType], result: ColumnType) -> Result<Self, WasmError> {
        let survey = survey::ModuleSurvey::new(wasm)?;
        let function = survey.export(export, parameters, result)?;
        runtime::check_address_space(runtime::engine()?)?;
        let module = PreparedModule::shared(instrument::instrumented(&survey, function, parameters, result));
        Ok(Self { module, parameters: parameters.to_vec(), result })
    }

    /// Returns the approximate size of the compiled code in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.module.memory_bytes()
    }

    /// Returns whether the module is compiled. If not, starts compiling it on behalf of the namespace `owner`, and
    /// waits for at most `time_limit`.
    pub fn is_compiled(&self, owner: &str, time_limit: Duration) -> bool {
        self.module.compiled_within(owner, time_limit).is_some()
    }

    /// Returns the types of the parameters.
    pub fn parameters(&self) -> &[ColumnType] {
        &self.parameters
    }

    /// Returns the type of the result.
    pub fn result(&self) -> ColumnType {
        self.result
    }

    /// Calls the function once with the bits of its arguments and `units_max` fuel. Returns the result and the fuel
    /// used.
    pub fn call(
        &self,
        arguments: &[u64],
        units_max: u64,
        control: Option<&Arc<RunControl>>,
    ) -> (Result<u64, CallFailure>, u64) {
        let called = self.module.with_instance(control, |instance| {
            self.write_arguments(instance, 1, |index, column| column.fill(arguments[index]));
            instance.words(SKIPPED, 1).fill(0);
            let (_, failure) = instance.run(0..1, units_max);
            let left = instance.words(FUEL, 1)[0].cast_signed().max(0).cast_unsigned();
            (failure.map_or(Ok(instance.words(RESULTS, 1)[0]), Err), units_max.saturating_sub(left))
        });
        called.unwrap_or_else(|failure| (Err(failure), 0))
    }

    /// Calls the function once for each row of `out`, which has at most [`BATCH_ROWS`] rows, with `units_max` fuel per
    /// row. The callback `argument` fills the column of each argument. A row is skipped if its entry in `skipped` is
    /// nonzero. `failed` is called with each row that fails.
    pub fn call_rows(
        &self,
        argument: impl Fn(usize, &mut [u64]),
        skipped: &[u64],
        out: &mut [u64],
        (units_max, control): (u64, Option<&Arc<RunControl>>),
        mut failed: impl FnMut(usize),
    ) {
        let rows = out.len();
        assert!(rows <= BATCH_ROWS, "the rows exceed the batch size");
        let mut next = 0;
        while next < rows {
            let called = self.module.with_instance(control, |instance| {
                self.write_arguments(instance, rows, &argument);
                instance.words(SKIPPED, rows).copy_from_slice(skipped);
                let first = next;
                while next < rows && instance.is_usable() {
                    let (reached, failure) = instance.run(next..rows, units_max);
                    next = reached;
                    if failure.is_some() && next < rows {
                        failed(next);
                        next += 1;
                    }
                }
                out[first..next].copy_from_slice(&instance.words(RESULTS, rows)[first..next]);
            });
            if called.is_err() {
                return (next..rows).for_each(failed);
            }
        }
    }

    fn write_arguments(&self, instance: &mut ModuleInstance, rows: usize, argument: impl Fn(usize, &mut [u64])) {
        for (index, ty) in self.parameters.iter().enumerate() {
            let column = instance.words(argument_column(index), rows);
            argument(index, column);
            // Canonicalise NaN arguments. The bits of a NaN can differ between evaluation tiers, and a WebAssembly
            // function could observe them.
            if *ty == ColumnType::Float {
                column.iter_mut().for_each(|bits| *bits = math::canonical(f64::from_bits(*bits)).to_bits());
            }
        }
    }
}

impl fmt::Debug for WasmFunction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WasmFunction").field("parameters", &self.parameters).finish_non_exhaustive()
    }
}
