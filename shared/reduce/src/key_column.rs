//! The keys by which rows are grouped.

use quipu_kernel::decimal::i256;
use quipu_spec::block::Column;
use quipu_spec::decimal::{DIGITS_MAX, Decimal, POWERS_OF_TEN};

/// A column by which rows are grouped, with its null flags.
#[derive(Clone, Copy, Debug)]
pub struct KeyColumn<'a> {
    /// The key of each row.
    pub column: &'a Column,
    /// For each row, whether its key is null. `None` if no key is null.
    pub nulls: Option<&'a [bool]>,
}

/// Returns the power of ten that rescales a decimal's unscaled integer from `places` decimal places to the maximum
/// scale.
pub(crate) fn scaling(places: u8) -> i256 {
    i256::from_i128(POWERS_OF_TEN[usize::from(DIGITS_MAX - places)])
}

/// Encodes a decimal so that equal values have the same bytes, whatever their scale.
pub(crate) fn decimal_key(x: Decimal) -> [u8; 32] {
    (i256::from_i128(x.units()).wrapping_mul(scaling(x.scale())) ^ i256::MIN).to_be_bytes()
}
