//! Formulas: evalexpr behind guards.
//!
//! The language is evalexpr 11.3.1 and [`evalexpr::build_operator_tree`] is the only parser. Around it stand, in reading
//! order: [`limits`], an iterative scan of the text ([`scan`], [`grammar`]), functions of one's own ([`definitions`],
//! [`modules`]), the parsed and validated tree ([`Formula`]), static checks against a symbol table ([`check`],
//! [`types`]), the functions ([`functions`], [`table`]) and [`operators`], the tree that rows are evaluated on
//! ([`program`]) within a budget ([`row`]), the [`Evaluator`], and the [`typed`] form that engines compile.

#![deny(unreachable_pub)]
#![warn(missing_docs, unnameable_types)]

mod calls;
mod check;
mod conversions;
mod custom;
mod dates;
mod decimals;
mod definitions;
mod error;
mod evaluate;
mod functions;
mod grammar;
mod help;
pub mod hostile;
mod json;
mod layout;
mod limits;
mod literal;
mod lowering;
mod meter;
mod modules;
mod numbers;
mod operators;
mod parse;
mod patterns;
mod pretty;
mod program;
mod pruning;
mod row;
mod scan;
mod stack;
mod table;
mod tables;
#[cfg(test)]
mod tests;
mod text;
mod tree;
pub mod typed;
mod types;
mod value;
#[cfg(feature = "wasm")]
pub mod wasm;

pub use check::ERRORS_EACH_MAX;
pub use check::{Symbols, become_type, declare, function_named};
pub use custom::{CustomFunction, CustomFunctionError, ValueRef};
pub use definitions::{
    DEFINITIONS_BYTES_MAX, Definitions, FunctionLibrary, add_needed, defined_name, split_definitions,
};
pub use error::{ErrorCode, FormulaError};
pub use evaluate::Evaluator;
pub use evaluate::ValueCharge;
pub use functions::constant;
pub use functions::{Arguments, CONSTANTS, FunctionInfo};
pub use help::FunctionHelp;
pub use literal::parse_literal;
pub use modules::{define_module, module_file, shown_definition};
pub use parse::Formula;
pub use pruning::Conjuncts;
pub use quipu_spec::evaluation::FormulaLimits;
pub use table::FUNCTIONS;
pub use types::FormulaType;
