//! The state of all reductions of a job, which may reduce a single column, several columns, or groups of rows.

use super::groups::{GROUPS, GroupReducers};
use super::partial::ReductionRepr;
use super::{ReduceError, ReducerSet, parse};
use quipu_kernel::memory::RunMemory;
use quipu_spec::block::{Block, Column, RowError, RowState, Values};
use quipu_spec::job::{ColumnType, Reduction, ResultEstimates, Scalar};
use serde::{Deserialize, Serialize};
use serde_json::Map;

/// The first byte of a serialized partial that reduces several columns. A single-column partial begins with its version
/// number instead.
const SEVERAL: u8 = 0xf0;
/// First byte of a partial from any pass over the rows after the first. A [`FurtherPass`] and an ordinary partial
/// follow.
const FURTHER: u8 = 0xf3;
/// Maximum number of reduced columns in a partial. Each reduction reads at most two columns.
const COLUMNS_MAX: usize = 2 * super::REDUCTIONS_MAX;

/// The state of a job's reductions over some of its blocks.
#[derive(Clone, Debug)]
pub enum JobReducers {
    /// The job has a single column of values, which all its reductions read.
    One(Box<ReducerSet>),
    /// Each reduction specifies the column that it reads.
    Several(ColumnReducers),
    /// The reductions are computed separately for each group of rows.
    Groups(Box<GroupReducers>),
    /// The job is in its second or a later pass over the rows. The box holds one of the other variants.
    Further(FurtherPass, Box<JobReducers>),
}

/// Describes the second or a later pass over the rows. Every partial of that pass contains this description, so that a
/// new master can resume the job from any recorded partial.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FurtherPass {
    /// The number of earlier passes.
    number: u8,
    /// The initial partial, without any rows, that each shard of the pass starts from.
    start: bytes::Bytes,
}

/// Reductions of several columns, with one reducer set per column.
#[derive(Clone, Debug)]
pub struct ColumnReducers {
    sets: Vec<ReducerSet>,
    results: Vec<NamedResult>,
}

/// A result of the job: its name, column and reduction.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NamedResult {
    /// The name as it was requested, such as `sum(price)`.
    pub name: String,
    /// The index among the reduced columns. A two-column reduction also reads the next column.
    pub column: usize,
    /// The reduction of the column's values.
    #[serde(with = "ReductionRepr")]
    pub reduction: Reduction,
}

impl NamedResult {
    /// Fails if this result's reduction does not accept a column of type `ty`.
    pub fn check_type(&self, ty: ColumnType) -> Result<(), ReduceError> {
        let takes = |ty: &ColumnType| super::set::takes(&self.reduction, *ty);
        if takes(&ty) {
            return Ok(());
        }
        let taken: Vec<&str> = ColumnType::ALL.into_iter().filter(takes).map(|ty| ty.name()).collect();
        let mut problem = format!("the argument of {} has type {}, not {}", self.name, ty.name(), taken.join(" or "));
        if ty == ColumnType::String && takes(&ColumnType::Float) {
            problem.push_str("; number(..) converts strings that hold numbers");
        }
        Err(parse::argument(parse::base_name(&self.reduction), problem))
    }
}

#[derive(Serialize, Deserialize)]
struct ColumnsRepr {
    results: Vec<NamedResult>,
    sets: Vec<Vec<u8>>,
}

impl ColumnReducers {
    /// Creates reducers without any rows. `columns` has the type of each reduced column, if known.
    ///
    /// # Errors
    /// As [`ReducerSet::new`], for each column.
    pub fn new(
        results: Vec<NamedResult>,
        columns: &[Option<ColumnType>],
        input_names: &[String],
        exact: bool,
    ) -> Result<Self, ReduceError> {
        parse::check_ranked(results.iter().map(|result| &result.reduction), input_names)?;
        let set = |column: usize| {
            let own = results.iter().filter(|result| result.column == column);
            let mut reductions: Vec<Reduction> = Vec::new();
            for reduction in own.map(|result| &result.reduction) {
                let is_text = columns[column] == Some(ColumnType::String);
                let reduction = if is_text { super::set::for_strings(reduction) } else { reduction.clone() };
                if !reductions.contains(&reduction) {
                    reductions.push(reduction);
                }
            }
            if reductions.is_empty() {
                // No reduction has this column as its first argument; it is only the second argument of another
                // reduction. Add `count`, because a reducer set must not be empty.
                reductions.push(Reduction::Count);
            }
            ReducerSet::new(&reductions, input_names, exact)
        };
        let sets = (0..columns.len()).map(set).collect::<Result<_, _>>()?;
        Ok(Self { sets, results })
    }

    /// Checks the types of a column's values, without adding them.
    ///
    /// # Errors
    /// The first row that [`Self::push`] would refuse.
    pub fn check(&self, column: usize, values: &Values) -> Result<(), RowError> {
        self.sets.get(column).map_or(Ok(()), |set| set.check_types(values, super::kernels::count_valid(&values.states)))
    }

    /// Adds the values of one column, like [`ReducerSet::push`]. `next` has the values of the following column.
    ///
    /// # Errors
    /// As [`ReducerSet::push`].
    pub fn push(&mut self, column: usize, block: &Block, values: &Values, next: &Values) -> Result<(), RowError> {
        self.sets.get_mut(column).map_or(Ok(()), |set| set.push_with(block, values, next))
    }
}

impl JobReducers {
    /// Returns the approximate memory in use, in bytes, excluding a small fixed overhead.
    pub fn memory_bytes(&self) -> u64 {
        match self {
            Self::One(set) => set.memory_bytes(),
            Self::Several(columns) => columns.sets.iter().map(ReducerSet::memory_bytes).sum(),
            Self::Groups(groups) => groups.memory_bytes(),
            Self::Further(_, inner) => inner.memory_bytes(),
        }
    }

    /// Returns whether any reduction needs the rows' input variables, and not only the values that it reduces.
    pub fn wants_inputs(&self) -> bool {
        match self {
            Self::One(set) => set.wants_inputs(),
            Self::Several(columns) => columns.sets.iter().any(ReducerSet::wants_inputs),
            Self::Groups(groups) => {
                groups.plan().results.iter().any(|result| parse::ranked_rows(&result.reduction).is_some())
            }
            Self::Further(_, inner) => inner.wants_inputs(),
        }
    }

    /// Returns whether the job has no groups, and no other reductions than `count`, `sum` and `mean`.
    pub fn has_only_sums_and_counts(&self) -> bool {
        match self {
            Self::One(set) => set.has_only_sums_and_counts(),
            Self::Several(columns) => columns.sets.iter().all(ReducerSet::has_only_sums_and_counts),
            Self::Groups(_) | Self::Further(..) => false,
        }
    }

    /// Returns whether the partial would be the same if these values were at other positions in their block. That is
    /// the case for ints and decimals whose only reductions are `count`, `sum` and `mean`.
    pub fn ignores_positions(&self, values: &Values) -> bool {
        let is_exact = |(value, state): (&Scalar, &RowState)| {
            matches!(value, Scalar::Int(_) | Scalar::Decimal(_)) || *state != RowState::Valid
        };
        self.has_only_sums_and_counts()
            && match &values.column {
                Column::Mixed(mixed) => mixed.iter().zip(&values.states).all(is_exact),
                column => matches!(column, Column::Int(_) | Column::Decimal(_)),
            }
    }

    /// Serializes the partial. The same rows give the same bytes, whatever the order of pushing and merging.
    pub fn to_bytes(&self) -> Vec<u8> {
        match self {
            Self::One(set) => set.to_bytes(),
            Self::Several(columns) => {
                let sets = columns.sets.iter().map(ReducerSet::to_bytes).collect();
                let repr = ColumnsRepr { results: columns.results.clone(), sets };
                // Writing to memory cannot fail, and every length is known.
                postcard::to_extend(&repr, vec![SEVERAL]).unwrap_or_default()
            }
            Self::Groups(groups) => groups.to_bytes(vec![GROUPS]),
            Self::Further(pass, inner) => {
                [postcard::to_extend(pass, vec![FURTHER]).unwrap_or_default(), inner.to_bytes()].concat()
            }
        }
    }

    /// Returns the header of a grouped job's serialized partial: the bytes that precede its sorted run.
    pub(super) fn head_of_groups(&self) -> Vec<u8> {
        match self {
            Self::One(_) | Self::Several(_) => Vec::new(),
            Self::Groups(groups) => postcard::to_extend(groups.plan(), vec![GROUPS]).unwrap_or_default(),
            Self::Further(pass, inner) => {
                [postcard::to_extend(pass, vec![FURTHER]).unwrap_or_default(), inner.head_of_groups()].concat()
            }
        }
    }

    /// Reads a partial.
    ///
    /// # Errors
    /// If [`JobReducers::to_bytes`] of this version could not have written the bytes.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, ReduceError> {
        match bytes.split_first() {
            Some((&SEVERAL, rest)) => {
                let repr: ColumnsRepr = postcard::from_bytes(rest).map_err(|_| ReduceError::DAMAGED)?;
                let fits = repr.results.iter().all(|result| result.column < repr.sets.len());
                if !fits || repr.sets.len() > COLUMNS_MAX {
                    return Err(ReduceError::Corrupt("it contradicts its reductions"));
                }
                let sets = repr.sets.iter().map(|set| ReducerSet::from_bytes(set)).collect::<Result<_, _>>()?;
                Ok(Self::Several(ColumnReducers { sets, results: repr.results }))
            }
            Some((&FURTHER, rest)) => match postcard::take_from_bytes(rest) {
                Ok((_, [FURTHER, ..])) | Err(_) => Err(ReduceError::DAMAGED),
                Ok((pass, rest)) => Ok(Self::Further(pass, Box::new(Self::from_bytes(rest)?))),
            },
            Some((&GROUPS, rest)) => GroupReducers::from_bytes(rest).map(Box::new).map(Self::Groups),
            _ => ReducerSet::from_bytes(bytes).map(|set| Self::One(Box::new(set))),
        }
    }

    /// Like [`Self::from_bytes`], but the groups of a first pass share the buffer instead of copying it.
    ///
    /// # Errors
    /// As [`Self::from_bytes`].
    pub fn from_shared(bytes: &bytes::Bytes) -> Result<Self, ReduceError> {
        match bytes.first() {
            Some(&GROUPS) => GroupReducers::from_shared(&bytes.slice(1..)).map(Box::new).map(Self::Groups),
            _ => Self::from_bytes(bytes),
        }
    }

    /// Merges a partial of the same job that covers other blocks. The order of merging does not affect the result.
    ///
    /// # Errors
    /// If the partial has other reductions or inputs, or detectably covers the same blocks.
    pub fn merge(&mut self, other: Self) -> Result<(), ReduceError> {
        self.append(other)?;
        self.groups().filter(|groups| groups.is_compaction_due()).map_or(Ok(()), GroupReducers::compact)
    }

    /// Like [`Self::merge`], but only collects the sorted runs of a grouped job. Merging those runs is slow, and is
    /// left to the caller.
    ///
    /// # Errors
    /// As [`Self::merge`].
    pub fn append(&mut self, other: Self) -> Result<(), ReduceError> {
        match (self, other) {
            (Self::One(mine), Self::One(theirs)) => mine.merge(*theirs),
            (Self::Several(mine), Self::Several(theirs)) if mine.results == theirs.results => {
                mine.sets.iter_mut().zip(theirs.sets).try_for_each(|(mine, theirs)| mine.merge(theirs))
            }
            (Self::Groups(mine), Self::Groups(theirs)) => mine.append(&theirs),
            (Self::Further(pass, mine), Self::Further(same, theirs)) if *pass == same => mine.append(*theirs),
            _ => Err(ReduceError::Mismatch),
        }
    }

    /// Fails if the partial exceeds the job's limit on groups, or the size limit of a partial. Merging does not check
    /// these limits, because stored partials must always be readable.
    ///
    /// # Errors
    /// [`ReduceError::TooManyGroups`], [`ReduceError::TooLarge`].
    pub fn check_size(&self) -> Result<(), ReduceError> {
        match self {
            Self::One(set) => set.check_size(),
            Self::Several(columns) => columns.sets.iter().try_for_each(ReducerSet::check_size),
            Self::Groups(groups) => groups.check(),
            Self::Further(_, inner) => inner.check_size(),
        }
    }

    /// Merges the runs of groups, to minimise memory.
    ///
    /// # Errors
    /// If a partial was damaged.
    pub fn compact(&mut self) -> Result<(), ReduceError> {
        self.groups().map_or(Ok(()), GroupReducers::compact)
    }

    /// Returns the group reducers, if the job is grouped.
    pub fn groups(&mut self) -> Option<&mut GroupReducers> {
        if let Self::Groups(groups) = self.current() { Some(groups) } else { None }
    }

    /// Returns whether the groups have reached a shard's memory limit, in which case the shard should end after the
    /// current block.
    pub fn is_full(&self) -> bool {
        match self {
            Self::One(_) | Self::Several(_) => false,
            Self::Groups(groups) => groups.is_full(),
            Self::Further(_, inner) => inner.is_full(),
        }
    }

    /// Like [`Self::is_full`], with a higher limit for wide groups if the budget of `memory` can grow for them, and a
    /// lower one if it is small.
    pub fn ends_shard(&mut self, memory: &RunMemory) -> bool {
        self.groups().is_some_and(|groups| {
            (groups.is_full() && !groups.may_continue(memory)) || groups.memory_bytes() > memory.collected_bytes_max()
        })
    }

    /// Returns the reducers of the current pass.
    pub fn current(&mut self) -> &mut Self {
        match self {
            Self::Further(_, inner) => inner,
            first => first,
        }
    }

    /// Returns the reducers of the current pass, if they read one column and have no groups.
    pub fn only_set(&mut self) -> Option<&mut ReducerSet> {
        match self.current() {
            Self::One(set) => Some(set),
            Self::Several(ColumnReducers { sets, .. }) if sets.len() == 1 => sets.first_mut(),
            _ => None,
        }
    }

    /// Returns the number of earlier passes over the rows.
    pub fn pass(&self) -> u8 {
        if let Self::Further(pass, _) = self { pass.number } else { 0 }
    }

    /// Like [`Self::pass`], for a serialized partial.
    pub fn pass_of(bytes: &[u8]) -> u8 {
        if let [FURTHER, pass, ..] = bytes { *pass } else { 0 }
    }

    /// Returns whether a serialized partial belongs to a grouped job, whose partials grow with the number of rows.
    pub fn has_groups(bytes: &[u8]) -> bool {
        match bytes {
            [FURTHER, _, rest @ ..] => matches!(super::encoding::take_slice(&mut &*rest), Some([GROUPS, ..])),
            _ => bytes.first() == Some(&GROUPS),
        }
    }

    /// Returns whether any reduction may need more than one pass over the rows.
    pub fn may_take_passes(&self) -> bool {
        match self {
            Self::One(set) => set.others.may_take_passes(),
            Self::Several(columns) => columns.sets.iter().any(|set| set.others.may_take_passes()),
            Self::Groups(groups) => groups.may_take_passes(),
            Self::Further(..) => true,
        }
    }

    /// If another pass over the rows is needed, returns the reducers with which each of its shards starts. `self` must
    /// cover all rows. The returned reducers contain no rows, only the value ranges that the earlier passes have
    /// determined. Nothing else has to be kept, because each pass recomputes every reduction.
    ///
    /// # Errors
    /// If a partial was damaged.
    pub fn next_pass(&self) -> Result<Option<Self>, ReduceError> {
        let number = self.pass().checked_add(1).ok_or(ReduceError::DAMAGED)?;
        Ok(self
            .narrowed()?
            .map(|next| Self::Further(FurtherPass { number, start: next.to_bytes().into() }, Box::new(next))))
    }

    /// Returns the initial state, without any rows, of the pass that the serialized partial `bytes` belongs to. Returns
    /// `None` for the first pass.
    pub fn start_of_pass(bytes: &[u8]) -> Option<bytes::Bytes> {
        let (pass, rest): (FurtherPass, _) = postcard::take_from_bytes(bytes.strip_prefix(&[FURTHER])?).ok()?;
        Some([&bytes[..bytes.len() - rest.len()], &pass.start[..]].concat().into())
    }

    fn narrowed(&self) -> Result<Option<Self>, ReduceError> {
        Ok(match self {
            _ if !self.may_take_passes() => None,
            Self::One(set) => {
                let (next, is_wanted) = set.next_pass()?;
                is_wanted.then(|| Self::One(Box::new(next)))
            }
            Self::Several(ColumnReducers { sets, results }) => {
                let (sets, wanted): (Vec<_>, Vec<bool>) =
                    sets.iter().map(ReducerSet::next_pass).collect::<Result<_, _>>()?;
                wanted.contains(&true).then(|| Self::Several(ColumnReducers { sets, results: results.clone() }))
            }
            Self::Groups(groups) => groups.next_pass()?.map(Box::new).map(Self::Groups),
            Self::Further(_, inner) => inner.narrowed()?,
        })
    }

    /// Lets an exact job without groups estimate its distinct counts and quantiles, as a job that is not exact does. Its
    /// sums stay exact. Call this after the last merge.
    ///
    /// # Errors
    /// A state is damaged.
    pub fn allow_estimates(&mut self) -> Result<(), ReduceError> {
        match self {
            Self::One(set) => set.others.allow_estimates(),
            Self::Several(columns) => columns.sets.iter_mut().try_for_each(|set| set.others.allow_estimates()),
            Self::Groups(_) | Self::Further(..) => Ok(()),
        }
    }

    /// Returns the results that are estimates. For a grouped job it returns none; [`GroupReducers::write_rows`] reports
    /// that job's estimates.
    pub fn estimates(&self) -> ResultEstimates {
        let mut estimates = ResultEstimates::default();
        match self {
            Self::One(set) => {
                for reduction in &set.reductions {
                    set.note_estimate(&parse::reduction_name(reduction), reduction, &mut estimates);
                }
            }
            Self::Several(columns) => {
                for NamedResult { name, column, reduction } in &columns.results {
                    columns.sets[*column].note_estimate(name, reduction, &mut estimates);
                }
            }
            Self::Groups(_) => {}
            Self::Further(_, inner) => return inner.estimates(),
        }
        estimates
    }

    /// Renders the job's result. An ungrouped job gets the JSON document of [`ReducerSet::finish`] on one line, and a
    /// grouped job gets one row per group in its output format.
    ///
    /// # Errors
    /// [`ReduceError::IntOverflow`] if a sum of integers is outside i64.
    pub fn finish(self, rows: u64, failed: u64) -> Result<Vec<u8>, ReduceError> {
        self.finish_within(rows, failed, u64::MAX)
    }

    /// Like [`Self::finish`], but fails if the result rows of a grouped job exceed `bytes_max` bytes.
    ///
    /// # Errors
    /// As [`Self::finish`], and [`ReduceError::ResultTooLarge`].
    pub fn finish_within(self, rows: u64, failed: u64, bytes_max: u64) -> Result<Vec<u8>, ReduceError> {
        let document = match self {
            Self::One(set) => set.finish(rows, failed)?,
            Self::Several(columns) => {
                let mut result = Map::new();
                for NamedResult { name, column, reduction } in &columns.results {
                    result.insert(name.clone(), columns.sets[*column].value(reduction)?);
                }
                serde_json::json!({ "version": 1, "rows": rows, "failed": failed, "result": result })
            }
            Self::Groups(groups) => return groups.finish(bytes_max),
            Self::Further(_, inner) => return inner.finish_within(rows, failed, bytes_max),
        };
        Ok(format!("{document}\n").into_bytes())
    }
}
