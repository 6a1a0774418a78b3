//! `quipu._native`, the extension of the Python package. `quipu/_native.pyi` has its signatures.
//!
//! It converts values and errors. What a formula or a job means belongs in the crates below, and what concerns a Python
//! library, such as pandas, in the package's Python modules.

mod arrays;
mod arrow;
mod call;
mod command;
mod error;
mod formula;
mod keywords;
mod morsels;
mod pool;
mod query;
mod scalar;

#[pyo3::pymodule]
mod _native {
    #[pymodule_export]
    use super::arrow::{ArrowStream, TablePath};
    #[pymodule_export]
    use super::command::{RunningCommand, merge_partials};
    #[pymodule_export]
    use super::formula::NativeFormula;
    #[pymodule_export]
    use super::morsels::{get_threads, set_threads};

    #[pymodule_export]
    const VERSION: &str = env!("CARGO_PKG_VERSION");
}
