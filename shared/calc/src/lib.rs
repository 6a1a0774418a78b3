//! Evaluates formulas safely over one row or billions, with bit-identical results.
//!
//! To evaluate formulas without a cluster, use the items at the root, beginning with [`Compiler`] and [`Expression`].
//! docs/LIBRARY.md has examples. The modules are for the other crates of Quipu.
//!
//! This crate re-exports [`formula`], [`engine`], [`table`] and [`reduce`], and combines them into a [`program`]: a job
//! that is compiled once and run shard by shard. It also has [`lookup`]s.
//!
//! Scheduling, sockets, actors, async code and configuration files do not belong here. Everything is synchronous, and
//! the only use of time is checking a deadline.

#![warn(missing_docs, unnameable_types)]

pub mod column_list;
mod error;
pub mod estimates;
mod expression;
pub mod indexed;
pub mod lookup;
pub mod lower;
pub mod names;
pub mod ordering;
pub mod program;
pub mod render;
pub mod result_list;
mod row_number;
pub mod run_ids;

pub use expression::{
    Column, ColumnError, ColumnEvaluator, ColumnRef, ColumnResult, CompileErrors, Compiler, Expression, Reducer,
    RowEvaluator,
};
pub use formula::{Arguments, CustomFunction, CustomFunctionError, ErrorCode, FormulaError, ValueRef};
pub use math::NUMERICS_VERSION;
pub use program::{totals, windows};
pub use quipu_engine::{self as engine, source};
pub use quipu_formula as formula;
#[doc(hidden)]
pub use quipu_ir as ir;
#[doc(hidden)]
pub use quipu_kernel::cores;
#[doc(hidden)]
pub use quipu_kernel::prefetch;
pub use quipu_kernel::{budget, calendar, decimal, math, memory, syntax};
pub use quipu_reduce as reduce;
pub use quipu_spec::block::RowError;
pub use quipu_spec::decimal::Decimal;
pub use quipu_spec::evaluation::{FormulaLimits, TierChoice};
pub use quipu_spec::job::{ColumnType, Division, FunctionSet, Scalar, SymbolPolicy};
pub use quipu_table as table;
pub use reduce::ReduceError;

/// Runs the examples of docs/LIBRARY.md as doctests.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/LIBRARY.md")]
struct LibraryPage;
