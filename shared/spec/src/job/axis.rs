//! The axes of a sweep.

use super::Scalar;
use serde::{Deserialize, Serialize};

/// One axis of a sweep.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Axis {
    /// The variable.
    pub name: String,
    /// The variable's values.
    pub values: AxisValues,
}

/// The values of an axis.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum AxisValues {
    /// Integers START + i*STEP, half open.
    IntRange {
        /// First value.
        start: i64,
        /// Exclusive end.
        stop: i64,
        /// Step, not 0.
        step: i64,
    },
    /// Floats START + i*STEP, half open; computed in decimals where 15 digits are enough, and each rounded once.
    FloatRange {
        /// First value.
        start: Scalar,
        /// Exclusive end.
        stop: Scalar,
        /// Step, not 0.
        step: Scalar,
    },
    /// COUNT evenly spaced floats, including both ends.
    Linspace {
        /// First value.
        start: Scalar,
        /// Last value.
        stop: Scalar,
        /// The number of values, at least 1.
        #[cfg_attr(feature = "openapi", schema(minimum = 1, maximum = 1_000_000_000_000_000_i64))]
        count: u64,
    },
    /// Listed values of one type.
    List(Vec<Scalar>),
}
