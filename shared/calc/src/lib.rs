//! Safe formulas over one row or billions, with the same bits every time.
//!
//! To evaluate formulas without a cluster, use the items at the root: [`Compiler`], [`Expression`] and what they
//! make and take. docs/LIBRARY.md has examples. The modules are for the other crates of Quipu.
//!
//! Reading order: [`formula`] (evalexpr behind guards, and its typed form), [`math`] (the one definition of each function),
//! [`calendar`] and [`decimal`] (the same for dates and decimals), [`engine`] (evaluates blocks of rows in three
//! tiers), [`source`] and [`table`] (where rows come from), [`reduce`] and [`render`] (where values go), [`program`] (a
//! job, compiled and run shard by shard), [`budget`] (bytes that are counted before they are taken) and [`memory`] (the
//! budget of all that runs in a process).
//!
//! Belongs here: everything that decides what a value is. Does not belong here: scheduling, sockets, actors, async code,
//! configuration files. All is synchronous, and time comes in as a deadline only.

#![deny(unreachable_pub)]
#![warn(missing_docs, unnameable_types)]

mod expression;
pub mod lookup;
pub mod program;
pub mod render;
pub mod workbook;

pub use expression::{
    ColumnError, ColumnEvaluator, ColumnRef, ColumnResult, CompileErrors, Compiler, Expression, Reducer, RowEvaluator,
};
pub use formula::{Arguments, CustomFunction, CustomFunctionError, ErrorCode, FormulaError, ValueRef};
pub use math::NUMERICS_VERSION;
pub use quipu_engine::{self as engine, source};
pub use quipu_formula as formula;
pub use quipu_kernel::{budget, calendar, decimal, math, memory};
pub use quipu_reduce as reduce;
pub use quipu_spec::block::{Column, RowError};
pub use quipu_spec::decimal::Decimal;
pub use quipu_spec::evaluation::{FormulaLimits, TierChoice};
pub use quipu_spec::job::{ColumnType, FunctionSet, Scalar, SymbolPolicy};
pub use quipu_table as table;
pub use reduce::ReduceError;

/// The examples of the page are run.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/LIBRARY.md")]
struct LibraryPage;
