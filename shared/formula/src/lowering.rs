//! How each built-in function is lowered to the intermediate representation.
//!
//! Every entry of [`crate::table`] names a [`Lowering`], and `quipu_ir::lower::functions` matches it exhaustively. The
//! enums are plain data, so the table does not depend on `quipu-ir`.

use quipu_kernel::calendar::DateField;
use quipu_kernel::compare::Comparison;
use quipu_kernel::decimal::Rounding;
use quipu_kernel::math::{DistributionFunction, Function1, Function2, IntFunction};
use std::ops::Range;

/// Selects the instructions that a built-in function is lowered to. The instructions must give the same results as the
/// function's row-by-row implementation, bit for bit, and must fail in the same rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lowering {
    /// The engine calls the function's row-by-row implementation. This needs a signature with a single result type;
    /// otherwise the whole formula runs on the tree-walking evaluator.
    Body,
    /// A column kernel for strings.
    Text(TextKernel),
    /// A special form such as `if`, which controls which of its arguments are evaluated and how nulls propagate.
    Special(SpecialForm),
    /// A math kernel that takes one float.
    Math(Function1),
    /// A math kernel that takes two floats.
    MathPair(Function2),
    /// A math kernel that takes two ints.
    IntPair(IntFunction),
    /// A call of a distribution function, which consumes fuel.
    Distribution(DistributionFunction),
    /// A field of a date or timestamp.
    DateField(DateField),
    /// Decimal division to a given scale.
    Divide(Rounding),

    // Numeric functions.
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
    RoundUp,
    RoundDown,
    RoundMultiple,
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

    // Type conversions.
    ToInt,
    ToFloat,
    ToBool,
    ToNumber,
    ToDecimal,

    // Date and timestamp functions.
    Date,
    Timestamp,
    DateAdd,
    DateDiff,

    // Functions that search an inline table.
    Contains,
    Lookup,
    Step,
    Interpolate,

    /// An element of a tuple or of an indexed draw.
    Element,
}

/// A string function or operator that has a kernel for whole columns. The kernels do not allocate per row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[allow(missing_docs)]
pub enum TextKernel {
    Concat,
    Compare(Comparison),
    /// Whether the first argument equals one of the others, which are constants.
    IsOneOf,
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
    RegexMatches,
    RegexExtract,
    RegexReplace,
}

/// The kind of a [`crate::tree::SpecialCall`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpecialForm {
    If,
    IsNull,
    Coalesce,
    NullIf,
    Try,
    Loop(LoopKind),
    Cell(CellUse),
    CellList,
}

/// A `cell::` function of one value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CellUse {
    Value,
    Number,
    Key,
    Text,
    Divisor,
    Finite,
    Match,
}

/// A function that evaluates some of its arguments repeatedly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoopKind {
    /// `for(k, steps, body, condition)`.
    For,
    /// `solve(x, lo, hi, f)`.
    Solve,
    /// `integrate(x, lo, hi, f, panels)`.
    Integrate,
    /// `any(x, list, condition)`.
    Any,
    /// `all(x, list, condition)`.
    All,
    /// `map(x, list, value, condition)`.
    Map,
}

impl LoopKind {
    pub fn name(self) -> &'static str {
        match self {
            Self::For => "for",
            Self::Solve => "solve",
            Self::Integrate => "integrate",
            Self::Any => "any",
            Self::All => "all",
            Self::Map => "map",
        }
    }

    /// Returns whether this is `any` or `all`, which are also plain functions of booleans.
    pub(super) fn is_quantifier(self) -> bool {
        matches!(self, Self::Any | Self::All)
    }

    /// Returns whether the loop has a step for each element of a list.
    pub fn is_over_list(self) -> bool {
        self.is_quantifier() || self == Self::Map
    }

    /// Returns which of `count` arguments are evaluated in each step, or `None` if `count` is wrong.
    pub(super) fn repeated_arguments(self, count: usize) -> Option<Range<usize>> {
        match (self, count) {
            (Self::For | Self::Map, 3 | 4) | (Self::Any | Self::All, 3) => Some(2..count),
            (Self::Solve, 4) | (Self::Integrate, 4 | 5) => Some(3..4),
            _ => None,
        }
    }
}
