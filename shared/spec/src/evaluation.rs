//! Settings of evaluation: the cost limits of a formula, and the execution tier.

use serde::{Deserialize, Serialize};

/// Caps on what a formula may cost, in its text, its tree and its values.
///
/// A cap is enforced before the work or the allocation that it guards. A value above [`FormulaLimits::CEILING`] counts
/// as the ceiling, so that no configuration switches a cap off.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct FormulaLimits {
    /// Bytes of a formula's text. All work before parsing is linear in this size.
    pub formula_bytes_max: usize,
    /// Tokens of a formula. Bounds the depth of the intermediate trees that the parser builds and drops.
    pub tokens_max: usize,
    /// Nesting depth of parentheses. The parser's own stack grows with them.
    pub nesting_max: usize,
    /// The maximum number of consecutive unary operators or calls without parentheses. It also limits the number of
    /// assignments in one expression. Parsing time is quadratic in both counts.
    pub run_max: usize,
    /// Nodes of the parsed tree. Evaluation visits each once per row.
    pub nodes_max: usize,
    /// Levels of the parsed tree. Evaluation needs stack for each.
    pub tree_depth_max: usize,
    /// Bytes of any value: those of a string, or of a tuple's elements at 32 bytes each plus their strings.
    pub value_bytes_max: usize,
    /// Levels of tuples in tuples. Renderers and decoders of results recurse over them.
    pub value_depth_max: usize,
    /// Work units per row. A unit is about one byte copied or two scalars compared. Bounds the cost of strings and
    /// tuples.
    pub fuel_max: u64,
    /// Total bytes of a job's lookups. Applies to their files, and separately to their rows in a worker's memory.
    pub lookup_bytes_max: u64,
    /// Bytes of the text of a workbook, with the files that it includes.
    pub workbook_bytes_max: usize,
    /// Total nodes in the parsed trees of a job with several formulas.
    pub job_nodes_max: usize,
    /// Groups of a job that reduces by group.
    pub groups_max: usize,
}

impl Default for FormulaLimits {
    fn default() -> Self {
        Self {
            formula_bytes_max: 8 * 1024,
            tokens_max: 2_000,
            nesting_max: 100,
            run_max: 64,
            nodes_max: 4_000,
            tree_depth_max: 1_000,
            value_bytes_max: 32 * 1024,
            value_depth_max: 32,
            fuel_max: 1_000_000,
            lookup_bytes_max: 256 << 20,
            workbook_bytes_max: 1 << 20,
            job_nodes_max: 100_000,
            groups_max: 10_000_000,
        }
    }
}

impl FormulaLimits {
    /// Upper bounds for all configurable formula limits. Larger values have not been tested.
    pub const CEILING: Self = Self {
        formula_bytes_max: 128 * 1024,
        tokens_max: 16_000,
        nesting_max: 500,
        run_max: 500,
        nodes_max: 32_000,
        tree_depth_max: 8_000,
        value_bytes_max: 1024 * 1024,
        value_depth_max: 64,
        fuel_max: 1_000_000_000,
        lookup_bytes_max: 1 << 36,
        workbook_bytes_max: 16 << 20,
        job_nodes_max: 1_000_000,
        groups_max: 100_000_000,
    };

    /// Returns these limits, each clamped to its ceiling.
    pub fn effective(&self) -> Self {
        let ceiling = &Self::CEILING;
        Self {
            formula_bytes_max: self.formula_bytes_max.min(ceiling.formula_bytes_max),
            tokens_max: self.tokens_max.min(ceiling.tokens_max),
            nesting_max: self.nesting_max.min(ceiling.nesting_max),
            run_max: self.run_max.min(ceiling.run_max),
            nodes_max: self.nodes_max.min(ceiling.nodes_max),
            tree_depth_max: self.tree_depth_max.min(ceiling.tree_depth_max),
            value_bytes_max: self.value_bytes_max.min(ceiling.value_bytes_max),
            value_depth_max: self.value_depth_max.min(ceiling.value_depth_max),
            fuel_max: self.fuel_max.min(ceiling.fuel_max),
            lookup_bytes_max: self.lookup_bytes_max.min(ceiling.lookup_bytes_max),
            workbook_bytes_max: self.workbook_bytes_max.min(ceiling.workbook_bytes_max),
            job_nodes_max: self.job_nodes_max.min(ceiling.job_nodes_max),
            groups_max: self.groups_max.min(ceiling.groups_max),
        }
    }
}

/// The configured choice of execution tier. It affects the speed, never the values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TierChoice {
    /// Chooses the tier by expected cost.
    #[default]
    Auto,
    /// evalexpr alone, row by row.
    Evalexpr,
    /// The vectorised interpreter, without the JIT.
    Interpreter,
    /// The JIT, from the first block on.
    Jit,
}

/// An execution tier. All tiers compute the same values, at different speeds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum EvalTier {
    /// evalexpr, row by row.
    #[default]
    Evalexpr,
    /// The vectorised interpreter.
    Interpreter,
    /// JIT-compiled code.
    Jit,
}

impl EvalTier {
    /// Every tier, the slowest first.
    pub const ALL: [Self; 3] = [Self::Evalexpr, Self::Interpreter, Self::Jit];

    /// Returns the tier's name in output and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Evalexpr => "evalexpr",
            Self::Interpreter => "interpreter",
            Self::Jit => "jit",
        }
    }
}
