//! The mean, quartiles and distinct count of each column of a table, computed with the aggregates of `--reduce`.

use quipu_calc::reduce::{DISTINCT_EXACT_MAX, NumberedGroups, ReduceError};
use quipu_spec::block::{Block, Column, RowState, Values};
use quipu_spec::job::{ColumnType, QuantileMethod, Reduction, Scalar};

const QUARTILES: [f64; 3] = [0.25, 0.5, 0.75];

/// The statistics of a column. They ignore nulls and failed rows.
#[derive(Clone, Debug, Default)]
pub struct ColumnStatistics {
    /// The number of distinct values.
    pub distinct: u64,
    /// Whether `distinct` is an estimate, because the column has too many distinct values to count exactly.
    pub is_estimate: bool,
    /// The number of values that are NaN.
    pub nans: u64,
    /// The mean of the column's numbers, ignoring NaN.
    pub mean: Option<f64>,
    /// The exact quartiles of the column's numbers, interpolated linearly.
    pub quartiles: Option<[f64; 3]>,
}

/// The aggregate states that compute one column's statistics. Each state has a single group.
#[derive(Clone)]
pub(super) struct ColumnStates {
    ty: ColumnType,
    distinct: NumberedGroups,
    nans: u64,
    /// The states of the mean and the quartiles, if the column is numeric.
    numbers: Option<(NumberedGroups, NumberedGroups)>,
    /// Whether the current pass over the rows is the first. `wants_quartiles` says whether the quartiles still need the
    /// current pass.
    is_first_pass: bool,
    wants_quartiles: bool,
}

impl ColumnStates {
    pub(super) fn new(ty: ColumnType) -> Self {
        let states = |reductions: &[Reduction]| {
            let mut states = NumberedGroups::new(reductions, &[ty]);
            states.grow(1);
            states
        };
        let quartiles = QUARTILES.map(|p| Reduction::QuantileBy { p, method: QuantileMethod::Linear, exact: true });
        let is_number = matches!(ty, ColumnType::Int | ColumnType::Float | ColumnType::Decimal(_));
        Self {
            ty,
            // Also count the values, because that count is an upper bound for the estimate of distinct values.
            distinct: states(&[Reduction::Distinct, Reduction::Count]),
            nans: 0,
            numbers: is_number.then(|| (states(&[Reduction::Mean]), states(&quartiles))),
            is_first_pass: true,
            wants_quartiles: true,
        }
    }

    /// Adds the values of the column at `index` of a block.
    pub(super) fn push(&mut self, block: &Block, index: usize) {
        if !(self.is_first_pass || self.wants_quartiles) {
            return;
        }
        let is_null = |row: usize| block.nulls[index].as_ref().is_some_and(|nulls| nulls[row]);
        let mut states =
            Vec::from_iter((0..block.len).map(|row| if is_null(row) { RowState::Null } else { RowState::Valid }));
        block.bad_rows.iter().for_each(|bad| states[(bad.row - block.first_row) as usize] = RowState::Null);
        let column = block.columns[index].clone();
        let mut values = Values { first_row: block.first_row, column, states, errors: Vec::new() };
        if self.is_first_pass {
            self.distinct.push(&[&values], None);
        }
        let Some((mean, quartiles)) = &mut self.numbers else { return };
        if let Column::Float(floats) = &values.column {
            for (state, x) in values.states.iter_mut().zip(floats) {
                if x.is_nan() && matches!(state, RowState::Valid) {
                    *state = RowState::Null;
                    self.nans += u64::from(self.is_first_pass);
                }
            }
        }
        if self.is_first_pass {
            mean.push(&[&values], None);
        }
        quartiles.push(&[&values], None);
    }

    /// Returns the initial states for a shard of the current pass. Call it before any shard is merged into `self`.
    pub(super) fn for_shard(&self) -> Self {
        let mut own =
            Self { is_first_pass: self.is_first_pass, wants_quartiles: self.wants_quartiles, ..Self::new(self.ty) };
        if let Some(((_, own), (_, all))) = own.numbers.as_mut().zip(self.numbers.as_ref())
            && self.wants_quartiles
        {
            own.clone_from(all);
        }
        own
    }

    pub(super) fn merge(&mut self, shard: &Self) -> Result<(), ReduceError> {
        self.distinct.merge(&shard.distinct)?;
        self.nans += shard.nans;
        let Some((own, more)) = self.numbers.as_mut().zip(shard.numbers.as_ref()) else { return Ok(()) };
        own.0.merge(&more.0)?;
        if self.wants_quartiles { own.1.merge(&more.1) } else { Ok(()) }
    }

    /// Ends a pass over all rows. Returns whether the exact quartiles need another pass.
    pub(super) fn end_pass(&mut self) -> Result<bool, ReduceError> {
        self.is_first_pass = false;
        self.wants_quartiles = match &mut self.numbers {
            Some((_, quartiles)) if self.wants_quartiles => quartiles.begin_next_pass()?,
            _ => false,
        };
        Ok(self.wants_quartiles)
    }

    pub(super) fn finish(&self) -> Result<ColumnStatistics, ReduceError> {
        let float = |value| if let Scalar::Float(value) = value { Some(value) } else { None };
        let distinct = if let Scalar::Int(count) = self.distinct.result(0, 0)? { count.unsigned_abs() } else { 0 };
        let mut statistics = ColumnStatistics {
            distinct,
            nans: self.nans,
            is_estimate: distinct > DISTINCT_EXACT_MAX as u64,
            ..ColumnStatistics::default()
        };
        if let Some((mean, quartiles)) = &self.numbers {
            statistics.mean = float(mean.result(0, 0)?);
            let values = (0..QUARTILES.len()).map(|index| quartiles.result(0, index)).collect::<Result<Vec<_>, _>>()?;
            statistics.quartiles = Vec::from_iter(values.into_iter().filter_map(float)).try_into().ok();
        }
        Ok(statistics)
    }
}
