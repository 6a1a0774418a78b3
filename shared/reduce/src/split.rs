//! Splits a column of mixed values by type, so that the kernels of each type can reduce it.

use super::lanes::{Mask, Sparse};
use quipu_kernel::columns::offsets_of;
use quipu_spec::block::Decimals;
use quipu_spec::job::Scalar;

/// For each row of a mixed column, whether its value has one particular type.
#[derive(Clone, Debug, Default)]
pub(super) struct TypeRows(Vec<bool>);

impl TypeRows {
    pub(super) fn mask(&self) -> Sparse<'_> {
        Sparse(&self.0)
    }

    pub(super) fn count(&self) -> u64 {
        self.0.iter().fold(0_u32, |count, is_own| count.wrapping_add((*is_own).into())).into()
    }
}

/// A mixed column split into one column per numeric type. Each of these columns has all rows of the block, with zero in
/// the rows whose value has another type.
#[derive(Clone, Debug, Default)]
pub(super) struct Split {
    pub(super) ints: (Vec<i64>, TypeRows),
    pub(super) floats: (Vec<f64>, TypeRows),
    pub(super) decimals: (Decimals, TypeRows),
}

fn zeroed<T: Copy + Default>(values: &mut Vec<T>, len: usize) -> &mut [T] {
    values.clear();
    values.resize(len, T::default());
    &mut values[..len]
}

impl Split {
    /// Refills the columns from the valid rows of `mixed`. Returns the number of false and of true values. If
    /// `booleans_are_ints` is set, booleans are also stored in the int column, as 0 and 1.
    pub(super) fn fill<M: Mask>(&mut self, mixed: &[Scalar], mask: M, booleans_are_ints: bool) -> [u64; 2] {
        let (len, mut booleans) = (mixed.len(), [0; 2]);
        let (ints, are_ints) = (zeroed(&mut self.ints.0, len), zeroed(&mut self.ints.1.0, len));
        let (floats, are_floats) = (zeroed(&mut self.floats.0, len), zeroed(&mut self.floats.1.0, len));
        let (units, are_decimals) = (zeroed(self.decimals.0.units_mut(0), len), zeroed(&mut self.decimals.1.0, len));
        // `scales` is a bit set of the scales that occur among the decimals.
        let (mut scales, mut are_short) = (0_u64, true);
        // Visit the ints first, so that the processor can predict the type of each value.
        let mut flags = Vec::from_iter(mixed.iter().map(|value| matches!(value, Scalar::Int(_))));
        let (mut rows, mut other_rows) = (Vec::new(), Vec::new());
        offsets_of(&flags, &mut rows);
        flags.iter_mut().for_each(|flag| *flag = !*flag);
        offsets_of(&flags, &mut other_rows);
        rows.append(&mut other_rows);
        for row in rows.into_iter().map(|row| row as usize) {
            match mixed[row] {
                _ if !mask.valid(row) => {}
                Scalar::Int(x) => (ints[row], are_ints[row]) = (x, true),
                Scalar::Float(x) => (floats[row], are_floats[row]) = (x, true),
                Scalar::Decimal(x) => {
                    (units[row], are_decimals[row]) = (x.units() as i64, true);
                    scales |= 1 << x.scale();
                    are_short &= i64::try_from(x.units()).is_ok();
                }
                Scalar::Boolean(x) => {
                    booleans[usize::from(x)] += 1;
                    (ints[row], are_ints[row]) = ((x && booleans_are_ints).into(), booleans_are_ints);
                }
                Scalar::String(_) | Scalar::Date(_) | Scalar::Timestamp(_) | Scalar::Tuple(_) | Scalar::Empty => {}
            }
        }
        if are_short && scales.count_ones() <= 1 {
            self.decimals.0.units_mut(scales.max(1).ilog2() as u8);
        } else {
            for (row, decimal) in self.decimals.0.widen().iter_mut().enumerate() {
                if let Scalar::Decimal(x) = mixed[row]
                    && are_decimals[row]
                {
                    *decimal = x;
                }
            }
        }
        booleans
    }

    /// Returns the number in a row as a float.
    pub(super) fn float_at(&self, row: usize) -> f64 {
        if self.ints.1.0[row] {
            self.ints.0[row] as f64
        } else if self.decimals.1.0[row] {
            quipu_kernel::decimal::to_float(self.decimals.0.get(row))
        } else {
            self.floats.0[row]
        }
    }
}
