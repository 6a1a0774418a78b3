//! `quipu._native`, the extension of the Python package. `quipu/_native.pyi` has its signatures.
//!
//! This crate converts values and errors. The meaning of formulas and jobs belongs in the crates that it depends on.
//! Code for a Python library, such as pandas, belongs in the package's Python modules.

mod arrays;
mod arrow;
mod buffers;
mod call;
mod command;
mod error;
mod formula;
mod imports;
mod keywords;
mod morsels;
mod pool;
mod printer;
mod query;
mod scalar;
mod take;

#[pyo3::pymodule]
mod _native {
    #[pymodule_export]
    use super::arrow::{ArrowStream, TablePath};
    #[pymodule_export]
    use super::command::{ParsedCommand, RunningCommand, merge_partials};
    #[pymodule_export]
    use super::formula::NativeFormula;
    #[pymodule_export]
    use super::morsels::{get_threads, set_threads};
    #[pymodule_export]
    use super::printer::{located_error, print_tree};
    #[pymodule_export]
    use super::take::KeptRows;

    #[pymodule_export]
    const VERSION: &str = env!("CARGO_PKG_VERSION");
}
