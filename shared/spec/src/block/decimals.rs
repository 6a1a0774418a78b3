//! A column of decimals.

use crate::decimal::Decimal;

/// A column of decimals. The variants are equivalent, but `Scaled` is computed like a column of ints.
#[derive(Clone, Debug)]
pub enum Decimals {
    /// Values that have one scale and fit in 64 bits.
    Scaled {
        /// Each value times `10^scale`.
        units: Vec<i64>,
        /// Decimal places; at most [`crate::decimal::DIGITS_MAX`].
        scale: u8,
    },
    /// Any values, each with its own scale.
    Any(Vec<Decimal>),
}

impl Default for Decimals {
    fn default() -> Self {
        Self::with_scale(None)
    }
}

impl Decimals {
    /// Returns an empty column for values of this scale, if the scale is known.
    pub fn with_scale(scale: Option<u8>) -> Self {
        Self::Scaled { units: Vec::new(), scale: scale.unwrap_or(0) }
    }

    /// Resets the column to [`Self::with_scale`], keeping the buffer if possible.
    pub fn clear(&mut self, scale: Option<u8>) {
        self.units_mut(scale.unwrap_or(0)).clear();
    }

    /// Makes the column `Scaled` with this scale and returns its units, which the caller overwrites.
    pub fn units_mut(&mut self, scale: u8) -> &mut Vec<i64> {
        let units = if let Self::Scaled { units, .. } = self { std::mem::take(units) } else { Vec::new() };
        *self = Self::Scaled { units, scale };
        let Self::Scaled { units, .. } = self else { unreachable!("the variant was just assigned") };
        units
    }

    /// Converts the column to `Any` and returns its values.
    pub fn widen(&mut self) -> &mut Vec<Decimal> {
        if let Self::Scaled { .. } = self {
            *self = Self::Any(self.iter().collect());
        }
        let Self::Any(values) = self else { unreachable!("the variant was just assigned") };
        values
    }

    /// Returns the number of values.
    #[inline]
    pub fn len(&self) -> usize {
        match self {
            Self::Scaled { units, .. } => units.len(),
            Self::Any(values) => values.len(),
        }
    }

    /// Returns whether the column has no values.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the value of a row.
    #[inline]
    pub fn get(&self, row: usize) -> Decimal {
        match self {
            Self::Scaled { units, scale } => Decimal::from_i64_units(units[row], *scale),
            Self::Any(values) => values[row],
        }
    }

    /// Returns the values in row order.
    #[inline]
    pub fn iter(&self) -> impl ExactSizeIterator<Item = Decimal> + '_ {
        (0..self.len()).map(|row| self.get(row))
    }

    /// Appends a value. The first value sets the column's scale.
    #[inline]
    pub fn push(&mut self, value: Decimal) {
        if let Self::Scaled { units, scale } = self
            && (*scale == value.scale() || units.is_empty())
            && let Ok(short) = i64::try_from(value.units())
        {
            *scale = value.scale();
            return units.push(short);
        }
        self.widen().push(value);
    }

    /// Appends an arbitrary value, as a placeholder for a row without a value.
    #[inline]
    pub fn push_filler(&mut self) {
        match self {
            Self::Scaled { units, .. } => units.push(0),
            Self::Any(values) => values.push(Decimal::ZERO),
        }
    }

    /// Moves the values of another column to the end of this one.
    pub fn append(&mut self, other: &mut Self) {
        match (self, other) {
            (Self::Scaled { units, scale }, Self::Scaled { units: more, scale: same }) if scale == same => {
                units.append(more);
            }
            (all, more) => std::mem::take(more).iter().for_each(|value| all.push(value)),
        }
    }
}

impl FromIterator<Decimal> for Decimals {
    fn from_iter<I: IntoIterator<Item = Decimal>>(values: I) -> Self {
        let mut all = Self::default();
        values.into_iter().for_each(|value| all.push(value));
        all
    }
}

impl PartialEq for Decimals {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}
