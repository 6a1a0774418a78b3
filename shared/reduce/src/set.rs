//! The reductions of one column without groups: adding blocks, merging partials and computing the results.

use super::aggregators::{Accumulators, AggregateResult, PassNeed, VALUES_KEPT_MAX};
use super::decimals::DecimalSums;
use super::error::ReduceError;
use super::extremes::{End, Extreme, InputCell, Number, input_cell};
use super::histogram::Histogram;
use super::json::{cell_json, float_json, number_json, optional, row_json};
use super::kernels::{self, count_valid};
use super::lanes::{self, Dense, LANES, Mask, Sparse};
use super::limits::DISTINCT_EXACT_MAX;
use super::moments::{MomentTree, Moments};
use super::parse::{self, ranked_rows, reduction_name};
use super::split::Split;
use super::sum::{Squares, Sums, Total};
use quipu_kernel::decimal::to_float;
use quipu_spec::BLOCK_ROWS;
use quipu_spec::block::{Block, Column, Decimals, RowError, RowState, Values};
use quipu_spec::decimal::Decimal;
use quipu_spec::error::Code;
use quipu_spec::job::{ColumnType, Reduction, ResultEstimates, Scalar};
use serde_json::{Map, Value};

/// The reductions of a job over some of its blocks.
#[derive(Clone, Debug)]
pub struct ReducerSet {
    pub(super) reductions: Vec<Reduction>,
    pub(super) inputs: Vec<String>,
    pub(super) exact: bool,
    pub(super) count: u64,
    pub(super) truth: Truth,
    pub(super) sums: Option<Sums>,
    /// The exact sums of the decimal values.
    pub(super) decimals: DecimalSums,
    /// The sum of the decimal values after conversion to floats. It is maintained only if `squares` is set, for the
    /// exact variance.
    pub(super) decimal_floats: Sums,
    pub(super) moments: Option<MomentTree>,
    pub(super) squares: Option<Squares>,
    pub(super) lowest: Option<Extreme>,
    pub(super) highest: Option<Extreme>,
    pub(super) histogram: Option<Histogram>,
    /// The states of the reductions that have no whole-block implementation. They use the same aggregators as grouped
    /// jobs, with a single group.
    pub(super) others: Accumulators,
    pub(super) wants_inputs: bool,
    pub(super) wants_numbers: bool,
    /// Whether every reduction that takes numbers also accepts dates. Dates can be compared, but not summed.
    pub(super) takes_dates: bool,
    /// Whether every reduction that takes numbers also accepts strings. In a `ReducerSet`, only `top` and `bottom`
    /// accept them.
    pub(super) takes_strings: bool,
    pub(super) wants_booleans: bool,
    pub(super) scratch: SetScratch,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Truth {
    pub(super) truths: u64,
    pub(super) falsehoods: u64,
}

#[derive(Clone, Debug, Default)]
pub(super) struct SetScratch {
    mask: Vec<bool>,
    floats: Vec<f64>,
    ints: Vec<i64>,
    split: Split,
}

impl ReducerSet {
    /// Creates an empty set. `input_names` are the source's variables, in the order of a block's columns. With `exact`,
    /// results are rounded only once.
    ///
    /// # Errors
    /// If [`parse_reductions`] would refuse the reductions. They are checked again here, because a job spec that
    /// arrives as JSON bypasses the parser.
    pub fn new(reductions: &[Reduction], input_names: &[String], exact: bool) -> Result<Self, ReduceError> {
        parse::check(reductions)?;
        parse::check_ranked(reductions.iter(), input_names)?;
        let has = |wanted: &[Reduction]| reductions.iter().any(|reduction| wanted.contains(reduction));
        let wants_booleans = has(&[Reduction::Any, Reduction::All]);
        let histogram = reductions.iter().find_map(|reduction| match *reduction {
            Reduction::Histogram { lo, hi, bins } => Some(Histogram::new(lo, hi, bins)),
            _ => None,
        });
        let spread = has(&[Reduction::Variance, Reduction::Stddev]);
        let others: Vec<_> =
            reductions.iter().filter(|r| !has_block_aggregator(r)).map(|reduction| (0, reduction)).collect();
        let mut others = Accumulators::new(&others, &[], input_names, exact);
        others.resize(1);
        let all_take = |ty| reductions.iter().all(|reduction| !wants_numbers(reduction) || takes(reduction, ty));
        Ok(Self {
            reductions: reductions.to_vec(),
            inputs: input_names.to_vec(),
            exact,
            count: 0,
            truth: Truth::default(),
            sums: (has(&[Reduction::Sum, Reduction::Mean]) || (spread && exact)).then(Sums::default),
            decimals: DecimalSums::default(),
            decimal_floats: Sums::default(),
            moments: (spread && !exact).then(MomentTree::default),
            squares: (spread && exact).then(Squares::default),
            lowest: has(&[Reduction::Min, Reduction::Argmin]).then(|| Extreme::new(End::Lowest)),
            highest: has(&[Reduction::Max, Reduction::Argmax]).then(|| Extreme::new(End::Highest)),
            histogram,
            others,
            wants_inputs: has(&[Reduction::Argmin, Reduction::Argmax]),
            wants_numbers: reductions.iter().any(wants_numbers),
            takes_dates: all_take(ColumnType::Date),
            takes_strings: reductions
                .iter()
                .all(|reduction| !wants_numbers(reduction) || ranked_rows(reduction).is_some()),
            wants_booleans,
            scratch: SetScratch::default(),
        })
    }

    /// Returns the approximate memory in use, in bytes, excluding a small fixed overhead.
    pub fn memory_bytes(&self) -> u64 {
        let bytes = self.histogram.as_ref().map_or(0, Histogram::memory_bytes)
            + self.others.memory_bytes()
            + self.moments.as_ref().map_or(0, MomentTree::memory_bytes);
        bytes as u64
    }

    /// Returns whether any reduction needs the rows' input variables, and not only the values that it reduces.
    pub(crate) fn wants_inputs(&self) -> bool {
        self.wants_inputs || self.reductions.iter().any(|reduction| ranked_rows(reduction).is_some())
    }

    /// Adds the `values` that were computed for one block. `block` holds the input variables of the same rows.
    ///
    /// # Errors
    /// Returns the first row whose value has a type that a reduction does not accept. The set is then unchanged, so the
    /// caller may turn that row into a null or an excluded row (`RowState::Hole`), and push again.
    ///
    /// # Panics
    /// If the values do not form a block: they are unaligned, too many, or lack a state for each value.
    pub fn push(&mut self, block: &Block, values: &Values) -> Result<(), RowError> {
        self.push_with(block, values, values)
    }

    /// Returns whether the reductions need no more of a block of floats than [`Self::push_sum`] takes.
    pub fn only_sums(&self) -> bool {
        !self.exact && self.has_only_sums_and_counts()
    }

    pub(super) fn has_only_sums_and_counts(&self) -> bool {
        self.reductions.iter().all(|reduction| matches!(reduction, Reduction::Count | Reduction::Sum | Reduction::Mean))
    }

    /// Adds a block of `rows` floats whose i-th was added to `lanes[i % 16]`, in row order. Returns false, and adds
    /// nothing, if their sum is not finite: [`Self::push`] then needs the values.
    pub fn push_sum(&mut self, lanes: [f64; LANES], rows: u64) -> bool {
        let sum = lanes::add(lanes);
        if sum.is_finite() {
            self.count = self.count.saturating_add(rows);
            self.sums.iter_mut().for_each(|sums| sums.push_block_sum(sum, rows));
        }
        sum.is_finite()
    }

    /// Like [`Self::push`], but also takes `second`, the second argument of two-column reductions such as `corr`.
    pub(super) fn push_with(&mut self, block: &Block, values: &Values, second: &Values) -> Result<(), RowError> {
        assert!(
            values.first_row.is_multiple_of(BLOCK_ROWS)
                && values.states.len() as u64 <= BLOCK_ROWS
                && values.column.len() == values.states.len(),
            "values of rows from {} on are no block",
            values.first_row
        );
        let valid = count_valid(&values.states);
        self.check_types(values, valid)?;
        let number = values.first_row / BLOCK_ROWS;
        if let Some(tree) = &self.moments
            && tree.overlaps(number, 1)
        {
            let message = format!("rows from {} on have been reduced before", values.first_row);
            return Err(RowError::new(values.first_row, Code::RepeatedRows, message));
        }
        // Move the scratch buffers out of `self`, so that the mask in them can be borrowed while `self` is mutated.
        let mut scratch = std::mem::take(&mut self.scratch);
        if valid == values.states.len() {
            self.push_masked(block, values, Dense, &mut scratch, valid as u64);
        } else {
            let mut mask = std::mem::take(&mut scratch.mask);
            mask.clear();
            mask.extend(values.states.iter().map(|state| *state == RowState::Valid));
            self.push_masked(block, values, Sparse(&mask), &mut scratch, valid as u64);
            scratch.mask = mask;
        }
        self.scratch = scratch;
        self.others.push(block, &[values, second], None, None);
        Ok(())
    }

    pub(super) fn check_types(&self, values: &Values, valid: usize) -> Result<(), RowError> {
        if valid == 0 {
            return Ok(());
        }
        let fits = |value: &Scalar| {
            let date = matches!(value, Scalar::Date(_) | Scalar::Timestamp(_));
            let boolean = matches!(value, Scalar::Boolean(_));
            let number = boolean || matches!(value, Scalar::Int(_) | Scalar::Float(_) | Scalar::Decimal(_));
            let ordered = (date && self.takes_dates) || (matches!(value, Scalar::String(_)) && self.takes_strings);
            (number || ordered || !self.wants_numbers) && (boolean || !self.wants_booleans)
        };
        let mut rows = (0..values.states.len()).filter(|&i| values.states[i] == RowState::Valid);
        let is_number = |value: &Scalar| matches!(value, Scalar::Int(_) | Scalar::Float(_) | Scalar::Decimal(_));
        let found = match &values.column {
            // Fast path for a mixed column that holds only numbers: reductions that accept decimals accept every type
            // of number, and `is_number` needs no branch on each row's type.
            Column::Mixed(mixed) if fits(&Scalar::Decimal(Decimal::ZERO)) && mixed.iter().all(is_number) => None,
            Column::Mixed(mixed) => rows.find(|&i| {
                !fits(&mixed[i])
                    || (self.wants_numbers
                        && matches!(mixed[i], Scalar::Date(_) | Scalar::Timestamp(_) | Scalar::String(_)))
            }),
            // All values have the same type, so checking the first suffices.
            column => rows.next().filter(|&i| !fits(&column.get(i))),
        };
        match found {
            None => Ok(()),
            Some(i) => Err(self.type_error(values.first_row + i as u64, &values.column.get(i))),
        }
    }

    fn type_error(&self, row: u64, value: &Scalar) -> RowError {
        let names = |wanted: fn(&Reduction) -> bool| {
            self.reductions.iter().find(|reduction| wanted(reduction)).map_or("reduction", parse::base_name)
        };
        let ty = match value {
            Scalar::Int(_) => "an int",
            Scalar::Float(_) => "a float",
            Scalar::Boolean(_) => "a boolean",
            Scalar::String(_) => "a string",
            Scalar::Date(_) => "a date",
            Scalar::Timestamp(_) => "a timestamp",
            Scalar::Decimal(_) => "a decimal",
            Scalar::Tuple(_) => "a tuple",
            Scalar::Empty => "empty",
        };
        let boolean = |r: &Reduction| matches!(r, Reduction::Any | Reduction::All);
        let is_number = matches!(value, Scalar::Int(_) | Scalar::Float(_) | Scalar::Decimal(_) | Scalar::Boolean(_));
        if self.wants_numbers && !is_number {
            let message = format!("{} takes numbers, but the value is {ty}", names(wants_numbers));
            RowError::new(row, Code::NotANumber, message)
        } else {
            let message = format!("{} takes booleans, but the value is {ty}; compare it, as in x > 0", names(boolean));
            RowError::new(row, Code::NotABoolean, message)
        }
    }

    /// Adds a block whose valid rows have passed the type check.
    fn push_masked<M: Mask>(&mut self, block: &Block, values: &Values, mask: M, scratch: &mut SetScratch, valid: u64) {
        self.count = self.count.saturating_add(valid);
        let number = values.first_row / BLOCK_ROWS;
        match &values.column {
            Column::Float(floats) => {
                self.push_floats(block, values.first_row, floats, mask, valid);
                self.push_as_floats(number, floats, mask, valid);
            }
            Column::Int(ints) => self.push_int_block(block, values.first_row, ints, mask, &mut scratch.floats, valid),
            Column::Boolean(booleans) => {
                if self.wants_booleans {
                    let truths = kernels::truths(booleans, mask);
                    self.push_truths(truths, valid - truths);
                }
                let has_extremes = self.lowest.is_some() || self.highest.is_some();
                if has_extremes || self.moments.is_some() || self.squares.is_some() || self.histogram.is_some() {
                    scratch.ints.clear();
                    scratch.ints.extend(booleans.iter().map(|boolean| i64::from(*boolean)));
                    self.push_int_block(block, values.first_row, &scratch.ints, mask, &mut scratch.floats, valid);
                } else if let Some(sums) = &mut self.sums {
                    sums.add_truths(kernels::truths(booleans, mask), valid);
                }
            }
            Column::Date(days) => self.push_extremes(block, values.first_row, days, Number::Date, mask, valid),
            Column::Timestamp(moments) => {
                self.push_extremes(block, values.first_row, moments, Number::Timestamp, mask, valid);
            }
            Column::Decimal(decimals) => {
                self.push_decimals(block, values.first_row, decimals, mask, valid);
                if self.moments.is_some() || self.histogram.is_some() {
                    scratch.floats.clear();
                    scratch.floats.extend(decimals.iter().map(to_float));
                    self.push_as_floats(number, &scratch.floats, mask, valid);
                }
            }
            Column::String(_) => self.push_as_floats(number, &[], mask, 0),
            Column::Mixed(mixed) => self.push_mixed(block, values.first_row, mixed, mask, scratch, valid),
        }
    }

    /// Adds a block of ints. `floats` is a scratch buffer.
    fn push_int_block<M: Mask>(
        &mut self,
        block: &Block,
        first_row: u64,
        ints: &[i64],
        mask: M,
        floats: &mut Vec<f64>,
        valid: u64,
    ) {
        self.push_ints(block, first_row, ints, mask, valid);
        if self.moments.is_some() || self.histogram.is_some() {
            floats.resize(ints.len(), 0.0);
            kernels::to_floats(ints, floats);
            self.push_as_floats(first_row / BLOCK_ROWS, floats, mask, valid);
        }
    }

    fn push_mixed<M: Mask>(
        &mut self,
        block: &Block,
        first_row: u64,
        mixed: &[Scalar],
        mask: M,
        scratch: &mut SetScratch,
        valid: u64,
    ) {
        let SetScratch { floats, split, .. } = scratch;
        let [falsehoods, truths] = split.fill(mixed, mask, self.wants_numbers);
        self.push_truths(truths, falsehoods);
        let Split { ints: (ints, int_rows), floats: (own_floats, float_rows), decimals: (decimals, decimal_rows) } =
            &*split;
        let numbers_valid = if self.wants_numbers { valid } else { 0 };
        let (ints_valid, decimals_valid) = (int_rows.count(), decimal_rows.count());
        let floats_valid = numbers_valid.saturating_sub(ints_valid + decimals_valid);
        self.push_decimals(block, first_row, decimals, decimal_rows.mask(), decimals_valid);
        self.push_ints(block, first_row, ints, int_rows.mask(), ints_valid);
        self.push_floats(block, first_row, own_floats, float_rows.mask(), floats_valid);
        floats.clear();
        if self.moments.is_some() || self.histogram.is_some() {
            floats.extend((0..mixed.len()).map(|row| split.float_at(row)));
        }
        self.push_as_floats(first_row / BLOCK_ROWS, floats, mask, numbers_valid);
    }

    fn push_truths(&mut self, truths: u64, falsehoods: u64) {
        if self.wants_booleans {
            self.truth.truths = self.truth.truths.saturating_add(truths);
            self.truth.falsehoods = self.truth.falsehoods.saturating_add(falsehoods);
        }
    }

    fn push_floats<M: Mask>(&mut self, block: &Block, first_row: u64, floats: &[f64], mask: M, valid: u64) {
        if valid == 0 {
            return;
        }
        if let Some(sums) = &mut self.sums {
            if self.exact {
                sums.push_floats_exactly(floats, mask, valid);
            } else {
                sums.push_floats(floats, mask, valid);
            }
        }
        if let Some(squares) = &mut self.squares {
            squares.push_floats(floats, mask);
        }
        let wants_inputs = self.wants_inputs;
        if self.lowest.is_some() || self.highest.is_some() {
            let bounds = kernels::bounds(floats, mask);
            for extreme in [&mut self.lowest, &mut self.highest].into_iter().flatten() {
                extreme.push_floats(floats, mask, bounds, first_row, |i| row_inputs(block, i, wants_inputs));
            }
        }
    }

    fn push_ints<M: Mask>(&mut self, block: &Block, first_row: u64, ints: &[i64], mask: M, valid: u64) {
        if valid == 0 {
            return;
        }
        if let Some(sums) = &mut self.sums {
            sums.push_ints(ints, mask, valid);
        }
        if let Some(squares) = &mut self.squares {
            squares.push_ints(ints, mask);
        }
        self.push_extremes(block, first_row, ints, Number::Int, mask, valid);
    }

    fn push_decimals<M: Mask>(&mut self, block: &Block, first_row: u64, values: &Decimals, mask: M, valid: u64) {
        if valid == 0 {
            return;
        }
        if self.sums.is_some() {
            self.decimals.push(values, mask, valid);
        }
        if let Some(squares) = &mut self.squares {
            let floats: Vec<f64> = values.iter().map(to_float).collect();
            self.decimal_floats.push_floats_exactly(&floats, mask, valid);
            squares.push_floats(&floats, mask);
        }
        let wants_inputs = self.wants_inputs;
        for extreme in [&mut self.lowest, &mut self.highest].into_iter().flatten() {
            extreme.push_decimals(values, mask, first_row, |i| row_inputs(block, i, wants_inputs));
        }
    }

    /// Updates only the minimum and the maximum. `number` wraps an integer as an int, a date or a timestamp.
    fn push_extremes<M: Mask>(
        &mut self,
        block: &Block,
        first_row: u64,
        ints: &[i64],
        number: fn(i64) -> Number,
        mask: M,
        valid: u64,
    ) {
        let wants_inputs = self.wants_inputs;
        if valid > 0 && (self.lowest.is_some() || self.highest.is_some()) {
            let bounds = kernels::int_bounds(ints, mask);
            for extreme in [&mut self.lowest, &mut self.highest].into_iter().flatten() {
                extreme.push_ints(ints, number, mask, bounds, first_row, |i| row_inputs(block, i, wants_inputs));
            }
        }
    }

    /// Updates the variance and the histogram, which treat every number as a float. It must be called even for a block
    /// without values, so that the block's leaf in the variance's tree of blocks is filled.
    fn push_as_floats<M: Mask>(&mut self, number: u64, floats: &[f64], mask: M, valid: u64) {
        if let Some(tree) = &mut self.moments {
            // `tree.push` cannot fail here, because `push_with` has already checked that this block was not added
            // before.
            let _ = tree.push(number, Moments::from_block(floats, mask, valid));
        }
        if valid == 0 {
            return;
        }
        if let Some(histogram) = &mut self.histogram {
            histogram.push(floats, mask);
        }
    }

    /// Merges a partial of the same job that covers other blocks. The order of merging does not affect the result.
    ///
    /// # Errors
    /// If the partial has other reductions or inputs, or detectably covers the same blocks. `self` is then unchanged.
    pub fn merge(&mut self, other: Self) -> Result<(), ReduceError> {
        if self.reductions != other.reductions || self.inputs != other.inputs || self.exact != other.exact {
            return Err(ReduceError::Mismatch);
        }
        if let (Some(mine), Some(theirs)) = (&mut self.moments, &other.moments) {
            mine.merge(theirs).map_err(|overlap| ReduceError::Overlap { row: overlap.0.saturating_mul(BLOCK_ROWS) })?;
        }
        self.count = self.count.saturating_add(other.count);
        self.push_truths(other.truth.truths, other.truth.falsehoods);
        if let (Some(mine), Some(theirs)) = (&mut self.sums, &other.sums) {
            mine.merge(theirs);
        }
        self.decimals.merge(&other.decimals);
        self.decimal_floats.merge(&other.decimal_floats);
        if let (Some(mine), Some(theirs)) = (&mut self.squares, &other.squares) {
            mine.merge(theirs);
        }
        if let (Some(mine), Some(theirs)) = (&mut self.lowest, other.lowest) {
            mine.merge(theirs);
        }
        if let (Some(mine), Some(theirs)) = (&mut self.highest, other.highest) {
            mine.merge(theirs);
        }
        if let (Some(mine), Some(theirs)) = (&mut self.histogram, &other.histogram) {
            mine.merge(theirs);
        }
        let mut states = Vec::new();
        other.others.write(0, &mut states);
        self.others.absorb(0, &states)
    }

    /// Returns the `ReducerSet` with which the next pass over the rows starts, and whether any of these reductions
    /// needs that pass. `self` must cover all rows.
    pub(super) fn next_pass(&self) -> Result<(Self, bool), ReduceError> {
        let (mut next, mut states) = (Self::new(&self.reductions, &self.inputs, self.exact)?, Vec::new());
        let need = self.others.write_next_pass(0, &mut states);
        next.others.absorb(0, &states)?;
        Ok((next, need == PassNeed::Wanted))
    }

    /// Returns the job's result, `{"version":1,"rows":..,"failed":..,"result":{..}}`, in the order of the reductions.
    ///
    /// # Errors
    /// [`ReduceError::IntOverflow`] if a sum of integers is outside i64.
    pub fn finish(self, rows: u64, failed: u64) -> Result<Value, ReduceError> {
        let mut result = Map::new();
        for reduction in &self.reductions {
            result.insert(reduction_name(reduction), self.value(reduction)?);
        }
        Ok(serde_json::json!({ "version": 1, "rows": rows, "failed": failed, "result": result }))
    }

    pub(super) fn value(&self, reduction: &Reduction) -> Result<Value, ReduceError> {
        let exact = self.squares.as_ref().zip(self.sums.as_ref()).map(|(squares, sums)| {
            let mut sums = sums.clone();
            sums.merge(&self.decimal_floats);
            (squares, sums)
        });
        let variance = || self.moments.as_ref().and_then(MomentTree::variance);
        let name = parse::base_name(reduction);
        Ok(match *reduction {
            Reduction::Sum | Reduction::Mean if !self.decimals.is_empty() => {
                let ints = self.sums.as_ref().and_then(Sums::ints);
                let (ints, count) = ints.ok_or(ReduceError::DecimalsAndFloats(name))?;
                if *reduction == Reduction::Sum {
                    self.decimals.sum(ints).ok_or(ReduceError::DecimalOverflow(name))?.to_string().into()
                } else {
                    optional(self.decimals.mean(ints, count))
                }
            }
            Reduction::Count => self.count.into(),
            Reduction::Sum => match self.sums.as_ref().map_or(Total::Int(0), Sums::total) {
                Total::Float(x) => float_json(x),
                Total::Int(x) => i64::try_from(x)
                    .map_err(|_| ReduceError::IntOverflow { reduction: parse::base_name(reduction), value: x })?
                    .into(),
            },
            Reduction::Mean => optional(self.sums.as_ref().and_then(Sums::mean)),
            Reduction::Min | Reduction::Max if !self.reductions.contains(reduction) => {
                self.value(&for_strings(reduction))?[0]["value"].clone()
            }
            Reduction::Min => self.extreme_value(self.lowest.as_ref()),
            Reduction::Max => self.extreme_value(self.highest.as_ref()),
            Reduction::Argmin => self.extreme_row(self.lowest.as_ref()),
            Reduction::Argmax => self.extreme_row(self.highest.as_ref()),
            Reduction::Variance => match exact {
                Some((squares, sums)) => optional(squares.variance(&sums)),
                None => optional(variance()),
            },
            Reduction::Stddev => match exact {
                Some((squares, sums)) => optional(squares.stddev(&sums)),
                None => optional(variance().map(f64::sqrt)),
            },
            Reduction::Any => (self.truth.truths > 0).into(),
            Reduction::All => (self.truth.falsehoods == 0).into(),
            Reduction::Histogram { .. } => self.histogram.as_ref().map_or(Value::Null, Histogram::to_json),
            _ => match self.others.result(0, self.others.index_of(reduction).ok_or(ReduceError::Mismatch)?)? {
                AggregateResult::Scalar(Scalar::Int(estimate)) if *reduction == Reduction::Distinct => {
                    estimate.cast_unsigned().min(self.count).into()
                }
                AggregateResult::Scalar(value) => cell_json(&value.into()),
                AggregateResult::Estimate { value, .. } => float_json(value),
                AggregateResult::Json(text) => serde_json::from_str(&text).map_err(|_| ReduceError::DAMAGED)?,
            },
        })
    }

    /// If the result of `reduction` is an estimate, records it in `estimates` under `name`.
    pub(super) fn note_estimate(&self, name: &str, reduction: &Reduction, estimates: &mut ResultEstimates) {
        let is_large = self.count > VALUES_KEPT_MAX.min(DISTINCT_EXACT_MAX) as u64;
        if is_large && (*reduction == Reduction::Distinct || reduction.as_quantile().is_some()) {
            // Ignore an error here, because `finish` reports it.
            if let Some(Ok(result)) = self.others.index_of(reduction).map(|index| self.others.result(0, index)) {
                result.note_estimate(name, reduction, estimates);
            }
        }
    }

    fn extreme_value(&self, extreme: Option<&Extreme>) -> Value {
        extreme.and_then(Extreme::best).map_or(Value::Null, |(value, _, _)| number_json(value))
    }

    fn extreme_row(&self, extreme: Option<&Extreme>) -> Value {
        let Some((value, row, cells)) = extreme.and_then(Extreme::best) else { return Value::Null };
        row_json(number_json(value), row, &self.inputs, cells)
    }
}

/// Returns the reduction to use on a string column. `min` and `max` become `bottom(1)` and `top(1)`, because their
/// states in a [`ReducerSet`] can hold only numbers.
pub(super) fn for_strings(reduction: &Reduction) -> Reduction {
    match reduction {
        Reduction::Min => Reduction::Bottom { rows: 1 },
        Reduction::Max => Reduction::Top { rows: 1 },
        other => other.clone(),
    }
}

/// Returns whether [`ReducerSet`] has its own implementation of the reduction, which processes a whole block at a time.
fn has_block_aggregator(reduction: &Reduction) -> bool {
    use Reduction::{All, Any, Argmax, Argmin, Count, Histogram, Max, Mean, Min, Stddev, Sum, Variance};
    matches!(
        reduction,
        Count | Sum | Mean | Min | Max | Argmin | Argmax | Variance | Stddev | Any | All | Histogram { .. }
    )
}

/// Returns whether a reduction accepts values of type `ty`. Where numbers are expected, booleans are 0 and 1.
pub fn takes(reduction: &Reduction, ty: ColumnType) -> bool {
    use Reduction as R;
    match (reduction, ty) {
        (R::Count | R::First | R::Last | R::Distinct, _) => true,
        (R::Any | R::All, _) => ty == ColumnType::Boolean,
        (_, ColumnType::Int | ColumnType::Float | ColumnType::Decimal(_) | ColumnType::Boolean) => true,
        (_, ColumnType::Date | ColumnType::Timestamp) => {
            matches!(reduction, R::Min | R::Max | R::Argmin | R::Argmax | R::Top { .. } | R::Bottom { .. })
        }
        (_, ColumnType::String) => matches!(reduction, R::Min | R::Max | R::Top { .. } | R::Bottom { .. }),
    }
}

fn wants_numbers(reduction: &Reduction) -> bool {
    use Reduction as R;
    !matches!(reduction, R::Count | R::First | R::Last | R::Distinct | R::Any | R::All)
}

/// Returns the input cells of row `i` of the block, or an empty list if `wanted` is false.
fn row_inputs(block: &Block, i: usize, wanted: bool) -> Vec<InputCell> {
    if !wanted {
        return Vec::new();
    }
    (0..block.columns.len()).map(|column| input_cell(block, column, i)).collect()
}
