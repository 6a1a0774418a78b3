//! Adds error bars to a sample's aggregates, before its results are computed from them.
//!
//! For independent rows, error bars are computed from hidden aggregates, such as a mean's count and standard deviation.
//! With replicates, the replicate number is a hidden last group key, and each row is also added to a pooled group,
//! which sorts last. Estimates come from the pooled group, and their errors from the spread between the replicates.

use super::compile::refuse;
use super::results::ResultShape;
use super::sorted_rows::rows_of;
use super::uncertainty::{pooled_axes, replicates_of};
use super::{CompileError, JobProgram};
use crate::result_list::result_names;
use quipu_engine::source::Replicates;
use quipu_kernel::math::canonical;
use quipu_reduce::{
    ErrorBar, GroupReducers, KeyColumn, NamedResult, REDUCTIONS_MAX, ReduceError, column_of_values, number_of,
    result_type,
};
use quipu_spec::block::{Block, Column, RowState, Values};
use quipu_spec::error::Code;
use quipu_spec::job::{
    ColumnType, INDEX_COLUMNS, JobKind, QuantileMethod, Reduction, SampleMethod, Scalar, error_columns,
};

/// The minimum number of successes, and of failures, at which a probability's error bar is computed from replicates.
/// Below it, the replicates are too far from normally distributed for Student's t-interval.
const HITS_MIN: f64 = 100.0;

/// How the error bar of a column is computed. The fields are the columns of hidden aggregates.
#[derive(Debug)]
enum Estimator {
    Mean {
        count: usize,
        stddev: usize,
    },
    Probability {
        count: usize,
    },
    Quantile {
        low: usize,
        high: usize,
    },
    Replicated,
    /// A quantile with `latin` or `sobol` replicates; see [`ErrorBar::stratified_interval`].
    StratifiedQuantile {
        p: f64,
        count: usize,
        neighbours: [usize; 2],
    },
    /// A formula over the columns `sources`, or a sum of booleans. It has no error bar if all replicates are equal.
    Derived {
        sources: Vec<usize>,
    },
}

/// Returns whether an estimate is so small that the squares of its deviations may have underflowed.
fn has_underflow(value: f64, stderr: f64) -> bool {
    value != 0.0 && value.abs() < 1e-140 && stderr < 1e-160
}

/// The error bars of a job. Columns are numbered as in [`ResultShape`]: keys, aggregates, then `formulas`.
#[derive(Debug, Default)]
pub(super) struct ErrorPlan {
    keys: usize,
    /// The name, column and estimator of each value that has an error bar.
    bars: Vec<(String, usize, Estimator)>,
    /// The number of hidden aggregates. Their columns come after those of the job's own aggregates.
    pub(super) hidden: usize,
    replicates: Option<Replicates>,
    /// Whether the draws are `latin` or `sobol`.
    is_stratified: bool,
    /// The maximum number of rows in a group that have the same draws.
    repeats: f64,
    /// The columns of sums and counts. A replicate's values in them are scaled up to estimate the whole sample's.
    sums: Vec<usize>,
    /// Whether the aggregates are Sobol sums. Dividing a sum by the last aggregate, the variance sum, gives its index.
    has_indices: bool,
    /// The result formulas that are evaluated for each replicate.
    formulas: ResultShape,
    pub(super) warnings: Vec<String>,
}

/// Returns whether a reduction of values of type `ty` is asymptotically normal, so that replicates give its error.
fn is_regular(reduction: &Reduction, ty: ColumnType) -> bool {
    use Reduction as R;
    match reduction {
        R::Count => true,
        R::Sum => !matches!(ty, ColumnType::Decimal(_)),
        R::Min | R::Max | R::First | R::Last | R::Product | R::QuantileEstimate { .. } => false,
        // The endpoints of a shortest interval are not asymptotically normal: they converge only at the rate n^(-1/3).
        R::Interval { .. } => false,
        _ if reduction.as_quantile().is_some_and(|(p, _)| p == 0.0 || p == 1.0) => false,
        _ => result_type(reduction, ty) == ColumnType::Float,
    }
}

impl JobProgram {
    /// Plans the error bars of `results`, and appends the hidden aggregates for them. `keys` are the group keys, and `types`
    /// the types of the reduced columns.
    pub(super) fn plan_errors(
        &self,
        keys: &[(String, Option<ColumnType>)],
        results: &mut Vec<NamedResult>,
        types: &[Option<ColumnType>],
    ) -> Result<ErrorPlan, CompileError> {
        let (spec, given) = (&*self.spec, results.clone());
        let repeats = pooled_axes(spec).map(|(_, points)| points as f64).product();
        let mut plan = ErrorPlan { keys: keys.len(), replicates: replicates_of(spec), repeats, ..ErrorPlan::default() };
        plan.is_stratified = matches!(spec.kind, JobKind::Sample { method, .. } if method != SampleMethod::Random);
        let type_of = |result: &NamedResult| types[result.column].unwrap_or(ColumnType::Float);
        let mut irregular = Vec::new();
        for (column, result) in (keys.len()..).zip(&given) {
            if !is_regular(&result.reduction, type_of(result)) {
                irregular.push(result.name.as_str());
                continue;
            }
            plan.sums.extend(matches!(result.reduction, Reduction::Sum | Reduction::Count).then_some(column));
            if result.reduction != Reduction::Count {
                plan.bars.push((result.name.clone(), column, plan.estimator(result, type_of(result), results)));
            }
        }
        plan.hidden = results.len() - given.len();
        if results.len() > REDUCTIONS_MAX {
            let message =
                format!("errors take {} more reductions, and a job has at most {REDUCTIONS_MAX} in all", plan.hidden);
            return Err(refuse(Code::BadReduction)(&message));
        }
        let typed = |result: &NamedResult| (result.name.clone(), Some(result_type(&result.reduction, type_of(result))));
        plan.formulas =
            self.shape_of_replicates(keys.iter().cloned().chain(results.iter().map(typed)).collect(), irregular);
        let formulas = plan.formulas.numeric_formulas();
        let derived = |column| Estimator::Derived { sources: plan.formulas.sources(column) };
        plan.bars.extend(formulas.map(|(column, name)| (name.to_owned(), column, derived(column))));
        let (shown, mut lacking) = (result_names(spec), Vec::new());
        if plan.replicates.is_none() {
            let removed = plan.bars.extract_if(.., |(.., estimator)| {
                matches!(estimator, Estimator::Replicated | Estimator::Derived { .. })
            });
            lacking.extend(removed.map(|(name, ..)| name).filter(|name| shown.contains(name)));
        }
        if spec.uncertainty.shows_errors() && !lacking.is_empty() {
            plan.warnings.push(format!("--errors: no error bar for {:.200}; add --replicates 16", lacking.join(", ")));
        } else if spec.uncertainty.shows_errors() && plan.bars.is_empty() {
            let message = "none of the results has a standard error; means, probabilities and exact quantiles have one";
            return Err(refuse(Code::BadReduction)(&message));
        }
        Ok(plan)
    }
}

impl ErrorPlan {
    /// Plans the error bars of Sobol indices, for groups that have the three [`quipu_reduce::sobol_sums`] after their keys.
    pub(super) fn for_indices(keys: usize, replicates: Replicates) -> Self {
        let bars =
            INDEX_COLUMNS.iter().zip(keys..).map(|(name, column)| ((*name).into(), column, Estimator::Replicated));
        Self {
            keys,
            bars: bars.collect(),
            hidden: 1,
            replicates: Some(replicates),
            has_indices: true,
            ..Self::default()
        }
    }

    /// Chooses the estimator for `result`, which reduces values of type `ty`. Adds the hidden aggregates that the
    /// estimator needs to `all`, unless they are already there.
    fn estimator(&self, result: &NamedResult, ty: ColumnType, all: &mut Vec<NamedResult>) -> Estimator {
        let mut column_of = |reduction: Reduction| {
            let known = all.iter().position(|own| own.column == result.column && own.reduction == reduction);
            let index = known.unwrap_or(all.len());
            if known.is_none() {
                all.push(NamedResult { name: format!("(hidden {index})"), column: result.column, reduction });
            }
            self.keys + index
        };
        let exact = matches!(result.reduction, Reduction::QuantileBy { exact: true, .. });
        match (&result.reduction, result.reduction.as_quantile()) {
            (Reduction::Mean, _) if ty == ColumnType::Boolean => {
                Estimator::Probability { count: column_of(Reduction::Count) }
            }
            (Reduction::Sum, _) if ty == ColumnType::Boolean => Estimator::Derived { sources: Vec::new() },
            (_, Some((p, _))) if self.is_stratified => {
                let neighbours = [QuantileMethod::HazenLow, QuantileMethod::HazenHigh]
                    .map(|method| column_of(Reduction::QuantileBy { p, method, exact }));
                Estimator::StratifiedQuantile { p, count: column_of(Reduction::Count), neighbours }
            }
            _ if self.replicates.is_some() => Estimator::Replicated,
            (Reduction::Mean, _) => {
                Estimator::Mean { count: column_of(Reduction::Count), stddev: column_of(Reduction::Stddev) }
            }
            (_, Some((p, _))) => {
                let mut end = |method| column_of(Reduction::QuantileBy { p, method, exact });
                Estimator::Quantile { low: end(QuantileMethod::CiLow), high: end(QuantileMethod::CiHigh) }
            }
            _ => Estimator::Replicated,
        }
    }

    /// Returns the names of the columns that this plan adds.
    pub(super) fn names(&self) -> impl Iterator<Item = String> {
        self.bars.iter().flat_map(|(name, ..)| error_columns(name))
    }

    /// Returns the values of the error columns for one group. `cell(column)` is the group's value in a column, and
    /// `replicates[column]` holds that column's value in each replicate.
    pub(super) fn cells(&self, cell: &dyn Fn(usize) -> Scalar, replicates: &[Vec<f64>]) -> Vec<Scalar> {
        let number = |column: usize| number_of(&cell(column));
        // The columns of probabilities whose error cannot be estimated from replicates. A formula that reads one gets
        // no error bar. One pass suffices, because `bars` lists aggregates before formulas.
        let mut rare = Vec::new();
        let mut bar =
            |index: usize| {
                let (_, column, ref estimator) = self.bars[index];
                let value = number(column)?;
                // Use the replicates only if every one has an estimate, because a subset of them would be biased.
                let is_complete = |own: &&Vec<f64>| self.replicates.is_some_and(|all| all.count() == own.len() as u64);
                let estimates = replicates.get(column).filter(is_complete);
                let is_representable = |bar: &ErrorBar| !has_underflow(value, bar.stderr);
                let replicated = || Some(ErrorBar::from_replicates(value, estimates?)).filter(is_representable);
                // All replicates may have the same number of successes by chance, so equal values do not imply zero
                // error.
                let varies = estimates.is_some_and(|all| all.iter().any(|own| *own != all[0]));
                match *estimator {
                    Estimator::Mean { count, stddev } => {
                        Some(ErrorBar::for_mean(value, number(stddev)?, number(count)?)).filter(is_representable)
                    }
                    Estimator::Quantile { low, high } => Some(ErrorBar::from_interval(number(low)?, number(high)?)),
                    Estimator::Replicated => replicated(),
                    Estimator::StratifiedQuantile { p, count, neighbours } => {
                        let (bar, tail) = (replicated()?, p.min(1.0 - p) * number(count)?);
                        let interval =
                            ErrorBar::stratified_interval(value, neighbours.map(|own| &*replicates[own]), tail);
                        Some(interval.map_or(bar, |[low, high]| ErrorBar { low, high, ..bar }))
                    }
                    Estimator::Derived { ref sources } => {
                        if varies && !sources.iter().any(|source| rare.contains(source)) { replicated() } else { None }
                    }
                    Estimator::Probability { count } => {
                        let trials = (number(count)? / self.repeats).max(1.0);
                        let bar =
                            if varies && value.min(1.0 - value) * trials >= HITS_MIN { replicated() } else { None };
                        rare.extend(bar.is_none().then_some(column));
                        let bar = bar.unwrap_or_else(|| ErrorBar::for_probability(value, trials));
                        Some(ErrorBar { low: bar.low.max(0.0), high: bar.high.min(1.0), ..bar })
                    }
                }
            };
        let cells = |bar: ErrorBar| [bar.stderr, bar.low, bar.high].map(|x| Scalar::Float(canonical(x)));
        (0..self.bars.len()).flat_map(|index| bar(index).map_or([const { Scalar::Empty }; 3], cells)).collect()
    }

    /// Adds the error columns to the next block of groups, and keeps only the pooled groups. `pending` holds the
    /// estimates of replicates whose pooled group is in a later block.
    pub(super) fn apply(&self, mut block: Block, pending: &mut Vec<Vec<f64>>) -> Result<Block, ReduceError> {
        let width = block.columns.len() - usize::from(self.replicates.is_some());
        let is_pooled = match self.replicates {
            Some(replicates) => self.estimate_replicates(&mut block, replicates)?,
            None => vec![true; block.len],
        };
        pending.resize(block.columns.len(), Vec::new());
        let (mut kept, mut errors) = (Vec::new(), Vec::new());
        for (row, is_pooled) in is_pooled.into_iter().enumerate() {
            if is_pooled {
                kept.push(row);
                errors.push(self.cells(&|column| cell_of(&block, column, row), pending));
                pending.iter_mut().for_each(Vec::clear);
            } else {
                for (column, estimates) in pending.iter_mut().enumerate().skip(self.keys) {
                    estimates.extend(number_of(&cell_of(&block, column, row)));
                }
            }
        }
        block.columns.truncate(width);
        block.nulls.truncate(width);
        let mut block = rows_of(&block, &kept);
        for index in 0..self.names().count() {
            let (column, nulls) = column_of_values(ColumnType::Float, &mut errors.iter().map(|own| own[index].clone()));
            block.columns.push(column);
            block.nulls.push(nulls);
        }
        Ok(block)
    }

    /// Removes the replicate key from a block, and computes every estimate in each group. Returns which groups are pooled.
    fn estimate_replicates(&self, block: &mut Block, replicates: Replicates) -> Result<Vec<bool>, ReduceError> {
        block.nulls.remove(self.keys);
        let Column::Int(numbers) = block.columns.remove(self.keys) else { return Err(ReduceError::Mismatch) };
        let is_pooled = Vec::from_iter(numbers.iter().map(|number| number.cast_unsigned() >= replicates.count()));
        for row in (0..block.len).filter(|row| !is_pooled[*row]) {
            let scale = replicates.scale(numbers[row].cast_unsigned());
            for column in &self.sums {
                match &mut block.columns[*column] {
                    Column::Float(sums) => sums[row] *= scale,
                    Column::Int(sums) => sums[row] = (sums[row] as f64 * scale).round() as i64,
                    _ => return Err(ReduceError::Mismatch),
                }
            }
        }
        if self.has_indices {
            for (_, column, _) in &self.bars {
                let sum = |column, row| number_of(&cell_of(block, column, row));
                let index =
                    |row| Some(sum(*column, row)? / sum(block.columns.len() - 1, row)?).filter(|x| x.is_finite());
                let mut indices = (0..block.len).map(|row| index(row).map_or(Scalar::Empty, Scalar::Float));
                (block.columns[*column], block.nulls[*column]) = column_of_values(ColumnType::Float, &mut indices);
            }
        }
        self.formulas.add_formulas(block)?;
        Ok(is_pooled)
    }
}

pub(super) fn cell_of(block: &Block, column: usize, row: usize) -> Scalar {
    if block.nulls[column].as_ref().is_some_and(|nulls| nulls[row]) {
        Scalar::Empty
    } else {
        block.columns[column].get(row)
    }
}

/// Returns the hidden last key of a job with replicates.
pub(super) fn replicate_key() -> (String, ColumnType) {
    ("(replicate)".into(), ColumnType::Int)
}

/// Returns two columns of replicate keys for a block: each row's replicate number, and the key of the pooled group.
pub(super) fn replicate_keys(replicates: Replicates, block: &Block) -> [Column; 2] {
    let mut numbers = Vec::with_capacity(block.len);
    replicates
        .runs(block.first_row, block.len)
        .for_each(|run| numbers.resize(run.offsets.end, run.replicate.cast_signed()));
    [numbers, vec![replicates.count().cast_signed(); block.len]].map(Column::Int)
}

/// Like [`GroupReducers::push`], once with each of the [`replicate_keys`].
pub(super) fn push_replicated(
    groups: &mut GroupReducers,
    block: &Block,
    (keys, replicate_keys): (&[KeyColumn<'_>], &[Column; 2]),
    columns: &[&Values],
    states: &[RowState],
) -> Result<(), ReduceError> {
    replicate_keys.iter().try_for_each(|column| {
        groups.push(block, &[keys, &[KeyColumn { column, nulls: None }]].concat(), columns, states, None)
    })
}
