//! How each built-in function is lowered to the intermediate representation.
//!
//! Every entry of [`crate::table`] names a [`Lowering`], and `typed::lower::functions` matches it exhaustively. The
//! enums are plain data, so the table does not depend on [`crate::typed`].

use quipu_kernel::calendar::DateField;
use quipu_kernel::compare::Comparison;
use quipu_kernel::decimal::Rounding;
use quipu_kernel::math::{DistributionFunction, Function1, Function2, IntFunction};

/// The instructions that compute a built-in function. They must give bit-identical results to the function's body, and
/// fail in the same rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lowering {
    /// The engine calls the function's body for each row. If the signature names no single result type, a formula that
    /// calls the function is evaluated by the tree evaluator.
    Body,
    /// A column kernel for strings.
    Text(TextKernel),
    /// A special form, which decides itself which arguments are evaluated and how nulls propagate.
    Special(SpecialForm),
    /// A kernel of one float.
    Math(Function1),
    /// A kernel of two floats.
    MathPair(Function2),
    /// A kernel of two ints.
    IntPair(IntFunction),
    /// A call of a distribution function, which consumes fuel.
    Distribution(DistributionFunction),
    /// A field of a date or timestamp.
    DateField(DateField),
    /// Decimal division to a given scale.
    Divide(Rounding),

    // Numbers.
    Min,
    Max,
    Clamp,
    Sum,
    Mean,
    Median,
    Polynomial,
    Floor,
    Ceil,
    Trunc,
    Round,
    RoundEven,
    Sign,
    Mod,
    FloorDiv,
    Factorial,
    Abs,
    Sqrt,
    IsNan,
    IsFinite,
    IsInfinite,
    IsNormal,

    // Bitwise operations.
    BitAnd,
    BitOr,
    BitXor,
    BitNot,
    ShiftLeft,
    ShiftRight,

    // Conversions.
    ToInt,
    ToFloat,
    ToBool,
    ToNumber,
    ToDecimal,

    // Dates and timestamps.
    Date,
    Timestamp,
    DateAdd,
    DateDiff,

    // Inline tables.
    Contains,
    Lookup,
    Step,
    Interpolate,
}

/// A function or operator of strings that has a column kernel, which allocates nothing for a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[allow(missing_docs)]
pub enum TextKernel {
    Concat,
    Compare(Comparison),
    StartsWith,
    EndsWith,
    Like,
    Find,
    Len,
    CharLen,
    Lowercase,
    Uppercase,
    Trim,
    Left,
    Right,
    Substring,
    Part,
    Replace,
}

/// The kind of a [`crate::tree::SpecialCall`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SpecialForm {
    If,
    IsNull,
    Coalesce,
    NullIf,
    Try,
}
