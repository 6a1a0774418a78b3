//! Resolves a job's aggregates and group keys to formulas of its [`Sheet`], and builds the reducers for them.

use super::compile::refuse;
use super::edits::check_column_name;
use super::error_bars::{ErrorPlan, replicate_key};
use super::sheet::{Sheet, SheetFormula, ValueSource, WITNESS, formulas_of, own_name};
use super::{CompileError, JobProgram};
use crate::estimates::as_computed;
use crate::result_list::key_names;
use quipu_formula::FormulaLimits;
use quipu_reduce::{
    ColumnReducers, GroupPlan, GroupReducers, JobReducers, NamedResult, ReduceError, aggregate_name, check_aggregates,
    median_option, result_type, split_list,
};
use quipu_spec::error::Code;
use quipu_spec::job::{Aggregate, ColumnType, JobSpec, Reduction, StopStage};
use quipu_table::is_identifier;
use std::collections::HashSet;

impl JobProgram {
    /// Returns all reductions of the job as aggregates. `formulas` holds the names of the job's formulas.
    pub(super) fn aggregates(&self, formulas: &HashSet<&str>) -> Result<Vec<Aggregate>, CompileError> {
        let plain = self.spec.reductions.iter().cloned();
        let plain = plain.map(|reduction| Aggregate { reduction, of: None, with: None, name: None });
        let is_variable = |name: &str| {
            let mut others =
                self.variables.iter().map(|(own, _)| own).chain(self.spec.bindings.iter().map(|(own, _)| own));
            formulas.contains(name) || self.argument(name) != name || others.any(|own| own == name)
        };
        let named = self.spec.aggregates.iter().map(|aggregate| median_option(aggregate.clone(), is_variable));
        let all: Vec<Aggregate> = plain.chain(named).collect();
        check_aggregates(&all).map_err(|error| refuse(error.code())(&error))?;
        if all.is_empty() && !self.spec.by.is_empty() && !self.spec.uncertainty.sensitivity {
            return Err(refuse(Code::BadReduction)(&"groups need a reduction, such as count (--reduce)"));
        }
        Ok(all)
    }

    /// Resolves the arguments of the aggregates and the group keys. `computed` holds the job's computed columns.
    pub(super) fn reduction_of(
        &self,
        sheet: &Sheet,
        aggregates: &[Aggregate],
        computed: &[usize],
    ) -> Result<SheetReduction, CompileError> {
        let formula_of = |text: &str| sheet.index_of(text).or_else(|| sheet.index_of(&own_name(text)));
        let argument_formula = |text: &str| formula_of(&self.argument(text));
        let is_key = |formula: usize| self.spec.by.iter().any(|key| argument_formula(key) == Some(formula));
        let (mut columns, mut results) = (Vec::<usize>::new(), Vec::new());
        for aggregate in aggregates {
            let name = aggregate_name(aggregate);
            let formula = match (&aggregate.of, computed) {
                _ if aggregate.counts_rows() => sheet.index_of(WITNESS.0),
                (Some(text), _) => argument_formula(text),
                (None, [only]) if aggregate.reduction == Reduction::Count && is_key(*only) => sheet.index_of(WITNESS.0),
                (None, [only]) => Some(*only),
                (None, _) if aggregate.reduction == Reduction::Count => sheet.index_of(WITNESS.0),
                (None, _) => {
                    let example = aggregate_name(&Aggregate { of: Some("..".into()), name: None, ..aggregate.clone() });
                    let count = computed.len();
                    let message = format!("{name} of what? The output has {count} computed columns; write {example}");
                    return Err(refuse(Code::BadReduction)(&message));
                }
            };
            let second = aggregate.with.as_deref().and_then(argument_formula);
            let read: Vec<usize> = [formula.unwrap_or_default()].into_iter().chain(second).collect();
            let column = columns.windows(read.len()).position(|known| known == read).unwrap_or_else(|| {
                columns.extend(&read);
                columns.len() - read.len()
            });
            let result = NamedResult { name, column, reduction: as_computed(&self.spec, &aggregate.reduction) };
            if let Some(second) = second {
                let message = format!(
                    "the type of the second formula of {} depends on the row; write float(..) around it",
                    result.name
                );
                let ty = sheet.formulas[second].ty.ok_or_else(|| refuse(Code::WrongType)(&message))?;
                result.check_type(ty).map_err(|error| refuse(error.code())(&error))?;
            }
            results.push(result);
        }
        let untyped = |name: &str| {
            if let Some((key, formula)) = name.split_once('=').filter(|(key, formula)| {
                is_identifier(key.trim()) && !formula.starts_with('=') && !formula.contains(';')
            }) {
                let message = format!("{name} is an assignment; give the key {formula} and its name {key} separately");
                return refuse(Code::WrongType)(&message);
            }
            let message = format!(
                "the type of {name} depends on the row, which is not allowed in a group key, and only for numbers in \
                 an aggregate; write 0.0 for 0 beside floats, dec(0) beside decimals, or float(..) or str(..) around it"
            );
            refuse(Code::WrongType)(&message)
        };
        let mut keys: Vec<(String, ValueSource, ColumnType)> = Vec::new();
        for (text, name) in self.spec.by.iter().zip(key_names(&self.spec)) {
            let (key, name) = (self.key(text), name.as_str());
            if self.spec.by_names.get(keys.len()).is_some_and(Option::is_some) {
                check_column_name(name)?;
            }
            if keys.iter().any(|(known, ..)| known == name) || results.iter().any(|result| result.name == name) {
                return Err(refuse(Code::RepeatedVariable)(&format!(
                    "two columns of the groups are {name}; rename one"
                )));
            }
            let input = self.variables.iter().position(|(variable, _)| *variable == key);
            keys.push(match input {
                Some(input) if sheet.index_of(&key).is_none() => {
                    (name.to_owned(), ValueSource::Input(input), self.variables[input].1)
                }
                _ => {
                    let formula = formula_of(&key).unwrap_or_default();
                    (
                        name.to_owned(),
                        ValueSource::Formula(formula),
                        sheet.formulas[formula].ty.ok_or_else(|| tuple_key(text).unwrap_or_else(|| untyped(name)))?,
                    )
                }
            });
        }
        let mut types = Vec::new();
        for SheetFormula { name, plan, ty, .. } in columns.iter().map(|formula| &sheet.formulas[*formula]) {
            let in_groups = || ty.or(plan.aggregated_type()).ok_or_else(|| untyped(name));
            types.push(if keys.is_empty() && self.spec.uncertainty.replicates.is_none() {
                *ty
            } else {
                Some(in_groups()?)
            });
        }
        Ok(SheetReduction { columns, types, results, keys })
    }
}

/// Returns an error if the group key `text` is a comma-separated list of keys, with or without parentheses.
fn tuple_key(text: &str) -> Option<CompileError> {
    let inner = text.trim().strip_prefix('(').and_then(|rest| rest.strip_suffix(')'));
    let is_list = |list: &str| split_list(list).is_ok_and(|items| items.len() > 1);
    let message = format!("the group key {text:.80} is a tuple; give each key as an item of its own");
    (is_list(text) || inner.is_some_and(is_list)).then(|| refuse(Code::WrongType)(&message))
}

/// The reductions of a job, with formulas identified by their index in the sheet.
pub(super) struct SheetReduction {
    pub(super) columns: Vec<usize>,
    /// The type of each entry of `columns`. `None` means that the type depends on the row, which is allowed only in a
    /// job without groups.
    types: Vec<Option<ColumnType>>,
    results: Vec<NamedResult>,
    pub(super) keys: Vec<(String, ValueSource, ColumnType)>,
}

impl SheetReduction {
    /// Returns the formulas that the reductions need.
    pub(super) fn needs(&self) -> Vec<usize> {
        let keys: Vec<ValueSource> = self.keys.iter().map(|(_, source, _)| *source).collect();
        self.columns.iter().copied().chain(formulas_of(&keys)).collect()
    }

    /// Returns the indexes of the input columns that are used directly as group keys.
    pub(super) fn inputs(&self) -> impl Iterator<Item = usize> + '_ {
        self.keys.iter().filter_map(|(_, source, _)| match source {
            ValueSource::Input(input) => Some(*input),
            ValueSource::Formula(_) => None,
        })
    }

    /// Returns the names and types of the keys and the aggregates.
    pub(super) fn output_columns(&self) -> Vec<(String, Option<ColumnType>)> {
        let keys = self.keys.iter().map(|(name, _, ty)| (name.clone(), Some(*ty)));
        let ty = |result: &NamedResult| self.types[result.column].map(|ty| result_type(&result.reduction, ty));
        keys.chain(self.results.iter().map(|result| (result.name.clone(), ty(result)))).collect()
    }

    /// Plans the error bars, if the job needs any, and adds their hidden aggregates.
    pub(super) fn plan_errors(&mut self, job: &JobProgram) -> Result<Option<ErrorPlan>, CompileError> {
        let options = &job.spec.uncertainty;
        if !options.shows_errors() && options.condition_in(StopStage::Trial).is_none() {
            return Ok(None);
        }
        job.plan_errors(&self.output_columns()[..self.keys.len()], &mut self.results, &self.types).map(Some)
    }

    pub(super) fn reducers(
        self,
        spec: &JobSpec,
        limits: &FormulaLimits,
        inputs: &[String],
    ) -> Result<JobReducers, ReduceError> {
        let Self { types, results, keys, .. } = self;
        let replicate = spec.uncertainty.replicates.map(|_| replicate_key());
        let keys = Vec::from_iter(keys.into_iter().map(|(name, _, ty)| (name, ty)).chain(replicate));
        if keys.is_empty() {
            return ColumnReducers::new(results, &types, inputs, spec.exact).map(JobReducers::Several);
        }
        let plan = GroupPlan {
            keys,
            columns: types.into_iter().flatten().collect(),
            results,
            format: spec.format,
            groups_max: limits.effective().groups_max as u64,
            inputs: inputs.to_vec(),
            exact: spec.exact,
        };
        GroupReducers::new(plan).map(Box::new).map(JobReducers::Groups)
    }
}
