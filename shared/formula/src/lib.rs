//! The formula language: parser, type checker, built-in functions and tree-walking evaluator. The intermediate
//! representation belongs in `quipu-ir`, and vectorised and JIT evaluation in `quipu-engine`.
//!
//! The language is that of evalexpr 11.3.1, and [`evalexpr::build_operator_tree`] is the only parser. In reading order:
//!
//! - [`quipu_syntax`] rejects unsafe input before the parser sees it, and rewrites other spellings for [`reading`].
//! - [`definitions`] and [`modules`] provide user-defined functions.
//! - [`resolve`] maps the spellings of a name to the variable in a [`NameTable`].
//! - [`Formula`] is the parsed and validated tree; [`check`] and [`types`] check it against a symbol table, and
//!   [`notation`] warns about text that means something else in other languages.
//! - [`call_types`] checks calls against their signatures, and [`end_user`] is the profile for end users' formulas.
//! - [`table`] defines each built-in function, with the types of [`functions`] and [`lowering`]; [`operators`] defines
//!   the operators.
//! - The [`Evaluator`] runs a [`program`] one [`row`] at a time, within a budget.
//! - [`loop_syntax`], [`loop_bounds`] and [`loop_row`] parse, limit and run loops; [`list_syntax`] and [`list_row`]
//!   add those over lists.
//! - [`cells`] gives values their meaning in a spreadsheet.
//! - [`tree`], [`cells`] and [`lowering`] are public for `quipu-ir`.

#![warn(missing_docs, unnameable_types)]

mod body_call;
mod call_types;
mod calls;
#[doc(hidden)]
pub mod cells;
mod check;
mod conversions;
mod custom;
mod dates;
mod decimals;
mod definitions;
mod end_user;
mod evaluate;
mod finance;
mod functions;
mod help;
mod indexed;
mod inlining;
mod json;
mod layout;
mod library;
mod list_row;
mod list_syntax;
mod literal;
mod loop_bounds;
mod loop_row;
mod loop_syntax;
#[doc(hidden)]
pub mod lowering;
mod meter;
mod modules;
mod names;
mod notation;
mod numbers;
mod operators;
mod parse;
mod patterns;
mod pretty;
mod program;
mod pruning;
mod quadrature;
mod reading;
mod resolve;
mod roots;
mod rounding;
mod row;
mod stack;
mod table;
mod tables;
#[cfg(test)]
mod tests;
mod text;
#[doc(hidden)]
pub mod tree;
mod tree_cost;
mod types;
mod usage;
mod value;
mod window_help;

use quipu_syntax::{error, grammar, limits, scan};

pub use body_call::BodyCall;
pub use check::{ERRORS_EACH_MAX, Symbols, UnknownFunctionError, become_type, declare, element_types, function_named};
pub use custom::{CustomFunction, CustomFunctionError, ValueRef};
pub use definitions::Definitions;
pub use error::{ErrorCode, FormulaError};
pub use evaluate::{Evaluator, ValueCharge, value_bytes};
pub use functions::{Arguments, CONSTANTS, FunctionInfo, constant, function_index};
pub use help::FunctionHelp;
pub use indexed::{IndexedValues, IndexedVariable};
pub use inlining::plain_name;
pub use library::{FunctionLibrary, add_needed, defined_name, split_definitions};
pub use literal::{parse_literal, parse_spelled_literal};
pub use loop_bounds::LoopBounds;
pub use modules::{define_module, module_file, shown_definition};
pub use names::{NameTable, NamedColumn, viewed_column};
pub use parse::{Formula, IndexCall, name_tokens};
pub use patterns::RegexCall;
pub use pruning::Conjuncts;
pub use quadrature::quadrature_point;
pub use quipu_spec::evaluation::FormulaLimits;
pub use quipu_syntax::hostile;
pub use quipu_syntax::spelling::{CallSite, ambiguous_names, call_sites, code_ranges, literal_words};
#[cfg(feature = "wasm")]
pub use quipu_wasm as wasm;
pub use roots::RootSearch;
pub use stack::with_levels;
pub use table::FUNCTIONS;
pub use types::{FAILING_BRANCH_NOTE, FormulaType};
pub use usage::Names;
pub use window_help::{WINDOW_FUNCTIONS, WindowFunctionInfo};
