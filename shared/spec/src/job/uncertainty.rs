//! The options of a sample that quantify uncertainty, and the names of the columns that they add.

use serde::{Deserialize, Serialize};

/// The column of a sensitivity analysis that names a group of draws.
pub const INPUT_COLUMN: &str = "input";
/// The column of a sensitivity analysis that names the formula, if there are several.
pub const OUTPUT_COLUMN: &str = "output";
/// The columns with the first-order and the total Sobol index.
pub const INDEX_COLUMNS: [&str; 2] = ["first_order", "total_order"];
/// The prefixes of the [`error_columns`], which formulas over results call like functions.
pub const ERROR_FUNCTIONS: [&str; 3] = ["stderr", "ci_low", "ci_high"];
/// The default number of replicates in a sensitivity analysis.
const SENSITIVITY_REPLICATES: u32 = 16;

/// Returns the names of the columns with the standard error of a result, and the ends of its 95 % confidence interval.
pub fn error_columns(result: &str) -> [String; 3] {
    ERROR_FUNCTIONS.map(|function| format!("{function}({result})"))
}

/// The error bars, stopping rule and sensitivity analysis of a sample.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default, deny_unknown_fields)]
pub struct Uncertainty {
    /// Whether results come with a standard error and a 95 % confidence interval.
    pub errors: bool,
    /// The number of independent parts into which the draws are divided. It implies `errors`.
    #[cfg_attr(feature = "openapi", schema(minimum = 2, maximum = 1_024))]
    pub replicates: Option<u32>,
    /// Chooses the number of draws; the sample's `rows` is the maximum.
    pub until: Option<StopRule>,
    /// Whether the result is a table of Sobol indices.
    pub sensitivity: bool,
}

impl Uncertainty {
    /// Returns whether no option is set.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Returns whether the output has error bars.
    pub fn shows_errors(&self) -> bool {
        self.errors || self.replicate_count().is_some()
    }

    /// Returns `replicates` or its default.
    pub fn replicate_count(&self) -> Option<u32> {
        self.replicates.or(self.sensitivity.then_some(SENSITIVITY_REPLICATES))
    }

    /// Returns the condition of `until`, if the rule is in this stage.
    pub fn condition_in(&self, stage: StopStage) -> Option<&str> {
        self.until.as_ref().filter(|rule| rule.stage == stage).map(|rule| rule.condition.as_str())
    }
}

/// A condition that is tested at doubling numbers of draws, each time by a job of its own. Once it holds, the rule is
/// removed, and the sample gets that number of draws.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct StopRule {
    /// A formula over the results and their errors, which must be true in every group.
    pub condition: String,
    /// The greatest number of draws at which the condition is known not to hold.
    #[serde(default)]
    pub tested_rows: u64,
    /// What the job does with the condition.
    #[serde(default)]
    pub stage: StopStage,
}

/// The stages of a [`StopRule`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum StopStage {
    /// The job cannot run before its number of draws is chosen.
    #[default]
    Pending,
    /// The job tests the condition for another job. Its only result is `met`.
    Trial,
    /// No tested number of draws met the condition. The job runs with the maximum number of draws, and warns.
    Unmet,
}
