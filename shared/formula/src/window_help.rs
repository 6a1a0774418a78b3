//! Help texts of the window functions. Jobs compute window functions in separate stages, so these functions have no
//! entry in [`FUNCTIONS`](crate::FUNCTIONS).

use super::FunctionHelp;

/// The description of a window function.
#[derive(Clone, Copy, Debug)]
pub struct WindowFunctionInfo {
    /// The name in formulas.
    pub name: &'static str,
    signature: &'static str,
    /// A one-line description.
    pub summary: &'static str,
    /// A call, and its values for the rows of [`WindowFunctionInfo::EXAMPLE_ROWS`].
    example: (&'static str, &'static str),
    nulls: &'static str,
    may_overflow: bool,
}

const fn entry(
    name: &'static str,
    signature: &'static str,
    summary: &'static str,
    example: (&'static str, &'static str),
    nulls: &'static str,
) -> WindowFunctionInfo {
    WindowFunctionInfo { name, signature, summary, example, nulls, may_overflow: false }
}

const fn summing(info: WindowFunctionInfo) -> WindowFunctionInfo {
    WindowFunctionInfo { may_overflow: true, ..info }
}

const IGNORED: &str = "nulls are ignored; a window without values gives null";
const KEPT: &str = "a null is a value like any other";
const LAST: &str = "nulls tie, and come last";

/// All window functions, in the order of the documentation.
#[rustfmt::skip]
pub const WINDOW_FUNCTIONS: &[WindowFunctionInfo] = &[
    summing(entry("over", "(aggregate, key: any, ..) -> any", "An aggregate of all rows of the group, as in over(sum(x), region).", ("over(sum(x))", "7, 7, 7, 7"), "as in the aggregate; null keys form a group")),
    entry("lag", "(x: any, n: int = 1, key: any, ..) -> any", "x of the row n rows before; null if there is none.", ("lag(x)", "null, 3, null, 1"), KEPT),
    entry("lead", "(x: any, n: int = 1, key: any, ..) -> any", "x of the row n rows after; null if there is none.", ("lead(x)", "null, 1, 3, null"), KEPT),
    summing(entry("cumsum", "(x: number, key: any, ..) -> number", "The sum of x up to this row.", ("cumsum(x)", "3, 3, 4, 7"), IGNORED)),
    entry("cummin", "(x: any, key: any, ..) -> any", "The least x up to this row.", ("cummin(x)", "3, 3, 1, 1"), IGNORED),
    entry("cummax", "(x: any, key: any, ..) -> any", "The greatest x up to this row.", ("cummax(x)", "3, 3, 3, 3"), IGNORED),
    summing(entry("moving_sum", "(x: number, n: int, key: any, ..) -> number", "The sum of x in this row and up to n - 1 before it.", ("moving_sum(x, 2)", "3, 3, 1, 4"), IGNORED)),
    entry("moving_mean", "(x: number, n: int, key: any, ..) -> float", "The mean of x in this row and up to n - 1 before it.", ("moving_mean(x, 2)", "3.0, 3.0, 1.0, 2.0"), IGNORED),
    entry("moving_min", "(x: any, n: int, key: any, ..) -> any", "The least x in this row and up to n - 1 before it.", ("moving_min(x, 2)", "3, 3, 1, 1"), IGNORED),
    entry("moving_max", "(x: any, n: int, key: any, ..) -> any", "The greatest x in this row and up to n - 1 before it.", ("moving_max(x, 2)", "3, 3, 1, 3"), IGNORED),
    entry("fill_forward", "(x: any, key: any, ..) -> any", "The last x up to this row that is not null.", ("fill_forward(x)", "3, 3, 1, 3"), IGNORED),
    entry("rank", "(x: any, key: any, ..) -> int", "The rank of x, from 1, with gaps after ties; x:desc ranks the greatest first.", ("rank(x:desc)", "1, 4, 3, 1"), LAST),
    entry("dense_rank", "(x: any, key: any, ..) -> int", "The rank of x, from 1, without gaps; x:desc ranks the greatest first.", ("dense_rank(x:desc)", "1, 3, 2, 1"), LAST),
    entry("row_number", "(key: any, ..) -> int", "The row's number in its group, from 1; without keys, its number in the input.", ("row_number(x)", "1, 1, 1, 2"), "null keys form a group"),
];

impl WindowFunctionInfo {
    /// The rows that the examples are computed over.
    pub const EXAMPLE_ROWS: &str = "x = 3, null, 1, 3";

    /// Returns the window function of this name.
    pub fn named(name: &str) -> Option<&'static Self> {
        WINDOW_FUNCTIONS.iter().find(|info| info.name == name)
    }

    /// Returns the documentation in the same format as for other functions. The example has one value per row.
    pub fn help(&self) -> FunctionHelp {
        FunctionHelp {
            name: self.name.into(),
            usage: format!("{}{}", self.name, self.signature),
            summary: self.summary.into(),
            example: self.example.0.into(),
            example_value: self.example.1.into(),
            math: true,
            nulls: self.nulls.into(),
            errors: self.may_overflow.then(|| "int_overflow".to_owned()).into_iter().collect(),
            within_ulps: None,
        }
    }
}
