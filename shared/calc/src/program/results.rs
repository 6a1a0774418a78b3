//! Turns a job's aggregates into its results. It evaluates formulas over the aggregates, and filters, sorts and limits
//! the groups.

use super::compile::refuse;
use super::error_bars::{ErrorPlan, cell_of};
use super::sort_keys::{no_sort_column, too_many_sort_formulas};
use super::sorted_rows::{SortColumn, SortedRows, rows_of};
use super::until::MET;
use super::{CompileError, JobProgram};
use crate::ordering::{bare_key, is_computation, position_of};
use quipu_engine::{Engine, Plan};
use quipu_formula::{Evaluator, Formula, FormulaError, FormulaLimits, NameTable, Symbols, become_type};
use quipu_reduce::{
    GroupReducers, JobReducers, REDUCTIONS_MAX, ReduceError, RowsSink, RunStorage, column_of_values, result_type,
    scalar_json,
};
use quipu_spec::block::{Block, RowState, Values};
use quipu_spec::error::Code;
use quipu_spec::evaluation::TierChoice;
use quipu_spec::job::{
    ColumnType, ERROR_FUNCTIONS, OnError, Reduction, ResultEstimates, ResultFormula, RowFormat, Scalar, SortKey,
    StopStage, SymbolPolicy, error_columns, named_float,
};
use serde_json::{Map, Value, json};
use std::sync::Arc;

/// The name that messages use for the condition that filters groups.
const HAVING: &str = "--having";

/// A callback that receives each block of groups.
pub type GroupBlockSink<'a> = &'a mut dyn FnMut(Block) -> Result<(), ReduceError>;

/// The plan that turns a job's aggregates into its results. By default the results are the aggregates themselves.
#[derive(Debug, Default)]
pub struct ResultShape {
    /// The names and types of the group keys, the aggregates, the error bars and the result formulas, in that order. A
    /// type is `None` if it depends on the rows, or if the result is not a single value.
    columns: Vec<(String, Option<ColumnType>)>,
    /// The number of group keys.
    keys: usize,
    errors: Option<Box<ErrorPlan>>,
    /// Whether the job is a trial of a stopping rule. The last formula is then the rule's condition, and the job's only
    /// result is true if that condition holds in every group.
    is_trial: bool,
    /// The plans of the result formulas. Each formula reads only columns that precede its own column.
    formulas: Vec<Arc<Plan>>,
    /// The indexes in `columns` of the output columns. Empty if the output is simply the group keys and aggregates.
    output: Vec<usize>,
    /// The names of the output columns.
    names: Vec<String>,
    having: Option<GroupFilter>,
    /// The indexes in `columns` of the sort keys that are not in the output.
    hidden: Vec<usize>,
    /// The sort keys. Each index refers to the concatenation of `output` and `hidden`.
    sort: Vec<SortColumn>,
    limit: Option<u64>,
    on_error: OnError,
    bindings: Vec<(String, Scalar)>,
    limits: FormulaLimits,
    pub(super) warnings: Vec<String>,
}

/// The condition that groups must fulfil.
#[derive(Debug)]
struct GroupFilter {
    plan: Arc<Plan>,
    /// For each result formula that was defined before the condition, whether the condition reads it, directly or
    /// transitively.
    needs: Vec<bool>,
}

/// Converts a value of a job's JSON result to a scalar of type `ty`. In JSON, decimals, dates and non-finite floats are
/// written as strings.
pub(crate) fn scalar_of_json(value: &Value, ty: Option<ColumnType>) -> Scalar {
    let mut scalar = match value {
        Value::Bool(truth) => Scalar::Boolean(*truth),
        Value::Number(number) => {
            number.as_i64().map_or_else(|| number.as_f64().unwrap_or(f64::NAN).into(), Scalar::Int)
        }
        Value::String(text) => match named_float(text) {
            Some(float) if ty != Some(ColumnType::String) => Scalar::Float(float),
            _ => Scalar::String(text.clone()),
        },
        Value::Null => Scalar::Empty,
        other => Scalar::String(other.to_string()),
    };
    if let Some(ty) = ty {
        become_type(&mut scalar, ty);
    }
    scalar
}

/// Wraps the error of a result formula. A call such as `stderr(x)` fails as an unknown function if `x` has no error
/// bar, so that message is replaced by one that gives the real cause.
fn formula_error(text: &str, mut error: FormulaError) -> CompileError {
    let is_named = |function: &&str| error.message.contains(*function);
    if error.code == Code::UnknownFunction
        && let Some(function) = ERROR_FUNCTIONS.into_iter().find(is_named)
    {
        error.message = format!(
            "{function} takes the name of a result that has an error bar: a mean, probability or quantile of a sample with \
             --errors, or another estimate with --replicates"
        );
    }
    CompileError::Formula { text: text.to_owned(), error }
}

impl JobProgram {
    /// Plans the results of the job. The first `keys` entries of `columns` are the group keys, and the rest are the
    /// aggregates.
    pub(super) fn shape_of(
        &self,
        mut columns: Vec<(String, Option<ColumnType>)>,
        keys: usize,
        errors: Option<ErrorPlan>,
    ) -> Result<ResultShape, CompileError> {
        let spec = &*self.spec;
        let aggregates = keys..columns.len() - errors.as_ref().map_or(0, |errors| errors.hidden);
        let first_error = columns.len();
        columns.extend(errors.iter().flat_map(ErrorPlan::names).map(|name| (name, Some(ColumnType::Float))));
        let error_bars = first_error..columns.len();
        let show = |shape: &mut ResultShape, index: usize| {
            let named = |name| error_bars.clone().rfind(|own| shape.columns[*own].0 == name);
            let own = error_columns(&shape.columns[index].0).map(named);
            shape.output.extend([index].into_iter().chain(own.into_iter().flatten()));
        };
        let mut shape = ResultShape {
            columns,
            keys,
            warnings: errors.iter().flat_map(|errors| errors.warnings.clone()).collect(),
            errors: errors.map(Box::new),
            limit: spec.limit,
            on_error: spec.on_error,
            bindings: spec.bindings.clone(),
            limits: self.limits.clone(),
            ..ResultShape::default()
        };
        let is_edited = !(spec.drop.is_empty() && spec.rename.is_empty());
        if spec.results.is_empty()
            && spec.sort.is_empty()
            && spec.limit.is_none()
            && spec.having.is_none()
            && !is_edited
            && shape.errors.is_none()
        {
            return Ok(shape);
        }
        if spec.results.len() > REDUCTIONS_MAX {
            return Err(refuse(Code::BadReduction)(&ReduceError::TooMany(spec.results.len())));
        }
        shape.output.extend(0..keys);
        if spec.results.is_empty() {
            aggregates.clone().for_each(|index| show(&mut shape, index));
        }
        for ResultFormula { name, formula } in &spec.results {
            if shape.output.iter().any(|index| shape.columns[*index].0 == *name) {
                return Err(refuse(Code::RepeatedReduction)(&ReduceError::Repeated(name.clone())));
            }
            let index = match formula {
                Some(text) => self.add_result(&mut shape, name, text, keys > 0)?,
                None => aggregates.clone().find(|index| shape.columns[*index].0 == *name).ok_or_else(|| {
                    refuse(Code::BadName)(&format!("the result {name:.80} has no formula, and is not an aggregate"))
                })?,
            };
            show(&mut shape, index);
        }
        shape.having = spec.having.as_ref().map(|text| self.group_filter(&mut shape, text)).transpose()?;
        let names = Vec::from_iter(shape.output.iter().map(|index| shape.columns[*index].0.as_str()));
        let edits = self.column_edits(&names)?;
        let name = |index: &usize| edits.new_names.get(index).map_or(names[*index], String::as_str).to_owned();
        shape.names = edits.kept.iter().map(name).collect();
        shape.output = edits.kept.iter().map(|index| shape.output[*index]).collect();
        for key in spec.sort.iter().take(shape.columns.len() + REDUCTIONS_MAX) {
            let column = self.sorted_column(&mut shape, key)?;
            let known = shape.output.iter().chain(&shape.hidden).position(|known| *known == column);
            let index = known.unwrap_or(shape.output.len() + shape.hidden.len());
            shape.hidden.extend(known.is_none().then_some(column));
            shape.sort.push(SortColumn { index, descending: key.descending });
        }
        if let Some(condition) = spec.uncertainty.condition_in(StopStage::Trial) {
            let column = self.add_result(&mut shape, "--until", condition, false)?;
            if shape.formulas.last().and_then(|plan| plan.value_type().one()) != Some(ColumnType::Boolean) {
                let message = "the condition (--until) is neither true nor false; write one like stderr(mean) < 0.01";
                return Err(refuse(Code::ConditionNotBoolean)(&message));
            }
            shape.columns[column].1 = Some(ColumnType::Boolean);
            // A formula error, such as a division by a count of 0, must not fail a trial: more draws may resolve it.
            shape = ResultShape {
                is_trial: true,
                output: vec![column],
                names: vec![MET.into()],
                on_error: OnError::Null,
                ..shape
            };
        }
        if shape.hidden.len() > REDUCTIONS_MAX { Err(too_many_sort_formulas()) } else { Ok(shape) }
    }

    /// Plans the result formulas that can be evaluated for each replicate: those that read neither an error bar nor one of
    /// the `irregular` aggregates, directly or through another formula.
    pub(super) fn shape_of_replicates<'a>(
        &'a self,
        columns: Vec<(String, Option<ColumnType>)>,
        mut irregular: Vec<&'a str>,
    ) -> ResultShape {
        let (bindings, limits) = (self.spec.bindings.clone(), self.limits.clone());
        let mut shape = ResultShape { columns, on_error: OnError::Null, bindings, limits, ..ResultShape::default() };
        for ResultFormula { name, formula } in self.spec.results.iter().take(REDUCTIONS_MAX) {
            let Some(text) = formula else { continue };
            let is_regular = |plan: &Plan| plan.formula().variables().iter().all(|read| !irregular.contains(&&**read));
            let plan = self.plan_over(&mut shape, name, text).ok().map(|(plan, _)| plan).filter(is_regular);
            match plan.and_then(|plan| Some((plan.value_type().in_groups()?, plan))) {
                Some((ty, plan)) => {
                    shape.columns.push((name.clone(), Some(ty)));
                    shape.formulas.push(Arc::new(plan));
                }
                None => irregular.push(name),
            }
        }
        shape
    }

    /// Returns the index in `shape.columns` of the column that a sort key of groups refers to. If the key is a formula,
    /// adds a column for it.
    fn sorted_column(&self, shape: &mut ResultShape, key: &SortKey) -> Result<usize, CompileError> {
        let name = bare_key(&key.column);
        let shown = Vec::from_iter(shape.names.iter().map(String::as_str));
        let all = Vec::from_iter(shape.columns.iter().map(|(name, _)| name.as_str()));
        let in_output = position_of(&shown, &name).map(|index| shape.output[index]);
        match in_output.or_else(|| position_of(&all, &name)) {
            Some(index) => Ok(index),
            None if is_computation(&key.column) => self.add_result(shape, &key.column, &key.column, true),
            None => Err(no_sort_column(key, &shown)),
        }
    }

    /// Compiles a formula that may read the columns that `shape` already has. Returns the formula's plan, and the type
    /// that its result has if the job has no groups.
    fn plan_over(
        &self,
        shape: &mut ResultShape,
        name: &str,
        text: &str,
    ) -> Result<(Plan, Option<ColumnType>), CompileError> {
        let mut table = NameTable::default();
        shape.columns.iter().for_each(|(name, _)| table.add_variable(name));
        self.spec.bindings.iter().for_each(|(name, _)| table.declare(name));
        table.set_condition(self.spec.having.as_deref());
        let policy = SymbolPolicy { functions: self.spec.symbols.functions, ..SymbolPolicy::default() };
        let bindings = shape.unhidden_bindings();
        let mut symbols = Symbols::new(&[], &bindings, &policy);
        symbols.variables.extend(shape.columns.iter().cloned());
        let formula = Formula::parse_with(text, &self.limits, &self.definitions.with_names(table))
            .and_then(|formula| formula.check(&symbols).map(|()| formula))
            .map_err(|error| formula_error(text, error))?;
        shape.warnings.extend(formula.notes(&symbols).into_iter().map(|warning| format!("{name}: {warning}")));
        let plan = Plan::new(&formula, &shape.typed(0..shape.columns.len()), &bindings, &self.limits, TierChoice::Auto);
        Ok((plan, formula.value_type(&symbols).one()))
    }

    /// Compiles a result formula, adds a column for it to `shape`, and returns that column's index.
    fn add_result(
        &self,
        shape: &mut ResultShape,
        name: &str,
        text: &str,
        is_grouped: bool,
    ) -> Result<usize, CompileError> {
        let (plan, ungrouped) = self.plan_over(shape, name, text)?;
        let ty = if is_grouped { plan.value_type().in_groups() } else { ungrouped };
        if is_grouped && ty.is_none() {
            let message = format!("the type of {name} depends on the group; write float(..) or str(..) around it");
            return Err(refuse(Code::WrongType)(&message));
        }
        shape.formulas.push(Arc::new(plan));
        shape.columns.push((name.to_owned(), ty));
        Ok(shape.columns.len() - 1)
    }

    fn group_filter(&self, shape: &mut ResultShape, text: &str) -> Result<GroupFilter, CompileError> {
        let (plan, _) = self.plan_over(shape, HAVING, text)?;
        if plan.value_type().one() != Some(ColumnType::Boolean) {
            let message = "the condition (--having) is neither true nor false; compare something, with == and not =";
            return Err(refuse(Code::ConditionNotBoolean)(&message));
        }
        let (mut read, mut needs) = (plan.formula().variables().to_vec(), vec![false; shape.formulas.len()]);
        let computed = shape.formulas.iter().zip(&shape.columns[shape.aggregates().len()..]);
        for (index, (formula, (name, _))) in computed.enumerate().rev() {
            needs[index] = read.contains(name);
            if needs[index] {
                read.extend_from_slice(formula.formula().variables());
            }
        }
        Ok(GroupFilter { plan: Arc::new(plan), needs })
    }
}

impl ResultShape {
    /// Returns the keys and aggregates, with their types where known.
    pub fn aggregates(&self) -> &[(String, Option<ColumnType>)] {
        &self.columns[..self.columns.len() - self.formulas.len()]
    }

    /// Returns whether the result is a table of groups. Otherwise it is a document, even if the reducers have groups.
    pub fn is_table(&self) -> bool {
        self.keys > 0 && !self.is_trial
    }

    /// Returns the column and the name of each formula that gives ints or floats.
    pub(super) fn numeric_formulas(&self) -> impl Iterator<Item = (usize, &str)> {
        let formulas = self.columns.iter().enumerate().skip(self.aggregates().len());
        let numeric = formulas.filter(|(_, (_, ty))| matches!(ty, Some(ColumnType::Int | ColumnType::Float)));
        numeric.map(|(column, (name, _))| (column, name.as_str()))
    }

    /// Returns the columns that the formula of `column` reads, directly or through other formulas.
    pub(super) fn sources(&self, column: usize) -> Vec<usize> {
        let reads = |column: usize| {
            let index = column.checked_sub(self.aggregates().len());
            index.map_or(&[][..], |index| self.formulas[index].formula().variables())
        };
        let (mut names, mut sources) = (Vec::from_iter(reads(column)), Vec::new());
        for earlier in (0..column).rev() {
            if names.contains(&&self.columns[earlier].0) {
                sources.push(earlier);
                names.extend(reads(earlier));
            }
        }
        sources
    }

    /// Appends the values of all formulas to a block of groups.
    pub(super) fn add_formulas(&self, block: &mut Block) -> Result<(), ReduceError> {
        self.formulas.iter().try_for_each(|plan| self.add_column(&mut Engine::new(plan), block))
    }

    /// Returns the names of the output's decimal columns whose scale varies. Typed output formats write these columns
    /// as text.
    pub(super) fn stringified_columns(&self) -> impl Iterator<Item = &str> {
        let shown =
            self.columns.iter().enumerate().filter(|(index, _)| self.output.is_empty() || self.output.contains(index));
        shown.filter(|(_, (_, ty))| *ty == Some(ColumnType::Decimal(None))).map(|(_, (name, _))| name.as_str())
    }

    fn unhidden_bindings(&self) -> Vec<(String, Scalar)> {
        let is_visible = |(name, _): &&(String, Scalar)| self.columns.iter().all(|(column, _)| column != name);
        self.bindings.iter().filter(is_visible).cloned().collect()
    }

    fn typed(&self, indexes: impl Iterator<Item = usize>) -> Vec<(String, ColumnType)> {
        indexes
            .map(|index| &self.columns[index])
            .map(|(name, ty)| (name.clone(), ty.unwrap_or(ColumnType::Float)))
            .collect()
    }

    /// Returns the job's result: a JSON document or, for a grouped job, one row per group. The rows may take at most
    /// `bytes_max`.
    ///
    /// # Errors
    /// [`JobReducers::finish_within`] or a formula fails.
    pub fn finish(
        &self,
        reducers: JobReducers,
        rows: u64,
        failed: u64,
        bytes_max: u64,
    ) -> Result<Vec<u8>, ReduceError> {
        self.finish_with_estimates(reducers, rows, failed, bytes_max).map(|(result, _)| result)
    }

    /// Like [`Self::finish`], but also returns which aggregates are estimates.
    ///
    /// # Errors
    /// As [`Self::finish`].
    pub fn finish_with_estimates(
        &self,
        mut reducers: JobReducers,
        rows: u64,
        failed: u64,
        bytes_max: u64,
    ) -> Result<(Vec<u8>, ResultEstimates), ReduceError> {
        let Some(groups) = reducers.groups() else {
            let (estimates, aggregates) = (reducers.estimates(), reducers.finish(rows, failed)?);
            return Ok((if self.output.is_empty() { aggregates } else { self.document(&aggregates)? }, estimates));
        };
        if !self.is_table() {
            let (result, estimates) = if self.keys == 0 {
                self.pooled_results(groups, bytes_max)?
            } else {
                self.test_groups(groups, bytes_max)?
            };
            let document = json!({ "version": 1, "rows": rows, "failed": failed, "result": result });
            return Ok((format!("{document}\n").into_bytes(), estimates));
        }
        let mut all = Vec::new();
        let estimates = self.write_groups(groups, bytes_max, None, &mut |bytes| {
            all.extend_from_slice(bytes);
            if all.len() as u64 > bytes_max { Err(ReduceError::ResultTooLarge(bytes_max)) } else { Ok(()) }
        })?;
        Ok((all, estimates))
    }

    fn document(&self, aggregates: &[u8]) -> Result<Vec<u8>, ReduceError> {
        let mut document: Value =
            serde_json::from_slice(aggregates).map_err(|error| ReduceError::Write(error.to_string()))?;
        let mut values: Vec<Value> =
            self.aggregates().iter().map(|(name, _)| document["result"][name].take()).collect();
        if let Some(errors) = &self.errors {
            let cells = errors.cells(&|column| scalar_of_json(&values[column], None), &[]);
            values.truncate(values.len() - cells.len());
            values.extend(cells.into_iter().map(scalar_json));
        }
        document["result"] = self.results(values)?;
        Ok(format!("{document}\n").into_bytes())
    }

    /// Returns the results of a job whose only groups are its replicates.
    fn pooled_results(&self, groups: &GroupReducers, bytes_max: u64) -> Result<(Value, ResultEstimates), ReduceError> {
        let (mut values, mut pending) = (vec![Value::Null; self.aggregates().len()], Vec::new());
        let estimates = groups.for_each_block(bytes_max, &mut |block| {
            let block = self.with_errors(block, &mut pending)?;
            if block.len > 0 {
                values = (0..block.columns.len()).map(|column| scalar_json(cell_of(&block, column, 0))).collect();
            }
            Ok(())
        })?;
        for (value, result) in values.iter_mut().zip(&groups.plan().results) {
            *value = match (value.take(), &result.reduction) {
                // There is no group if every row has failed.
                (Value::Null, Reduction::Count | Reduction::Sum | Reduction::Distinct) => 0.into(),
                // Groups store a non-scalar result as JSON text, so parse it back into a JSON value.
                (Value::String(text), reduction) if result_type(reduction, ColumnType::Int) == ColumnType::String => {
                    serde_json::from_str(&text).map_err(|error| ReduceError::Write(error.to_string()))?
                }
                (value, _) => value,
            };
        }
        Ok((self.results(values)?, estimates))
    }

    /// Returns the result of a trial with groups. Without any group, the condition is not met.
    fn test_groups(&self, groups: &GroupReducers, bytes_max: u64) -> Result<(Value, ResultEstimates), ReduceError> {
        let mut is_met = None;
        let estimates = self.for_each_block(&mut |take| groups.for_each_block(bytes_max, take), &mut |block| {
            let holds = |row| cell_of(&block, self.columns.len() - 1, row) == Scalar::Boolean(true);
            is_met = Some(is_met != Some(false) && (0..block.len).all(holds));
            Ok(())
        })?;
        Ok((json!({ MET: is_met }), estimates))
    }

    /// Returns the object of results for a job without groups, given the values of its aggregates and error bars.
    fn results(&self, mut values: Vec<Value>) -> Result<Value, ReduceError> {
        let mut variables = self.unhidden_bindings();
        variables.extend(
            self.aggregates().iter().zip(&values).map(|((name, ty), value)| (name.clone(), scalar_of_json(value, *ty))),
        );
        for (plan, (name, _)) in self.formulas.iter().zip(&self.columns[values.len()..]) {
            let value = match Evaluator::new(plan.formula(), &[], &variables, &self.limits).evaluate_once() {
                Err(error) if self.on_error == OnError::Fail => {
                    return Err(ReduceError::Formula {
                        code: error.code,
                        message: format!("{name}: {}", error.message),
                    });
                }
                value => value.unwrap_or(Scalar::Empty),
            };
            values.push(scalar_json(value.clone()));
            variables.push((name.clone(), value));
        }
        let results = self.names.iter().cloned().zip(self.output.iter().map(|index| values[*index].clone()));
        Ok(results.collect::<Map<_, _>>().into())
    }

    /// Streams one row per group to `out`, holding at most `bytes_max` of rows in memory. A sort spills to `storage`, if
    /// there is one. Returns which aggregates are estimates.
    ///
    /// # Errors
    /// [`GroupReducers::write_rows`] or a formula fails.
    pub fn write_groups(
        &self,
        groups: &GroupReducers,
        bytes_max: u64,
        storage: Option<&dyn RunStorage>,
        out: RowsSink<'_>,
    ) -> Result<ResultEstimates, ReduceError> {
        if self.output.is_empty() {
            return groups.write_rows(bytes_max, out);
        }
        self.write_blocks(groups.plan().format, bytes_max, storage, out, &mut |take| {
            groups.for_each_block(bytes_max, take)
        })
    }

    /// Like [`Self::write_groups`], for a job that sorts or limits its groups, but without needing all groups in memory
    /// at once. `source` must yield blocks of groups in key order, as [`GroupReducers::for_each_block`] does.
    ///
    /// # Errors
    /// `source`, `out` or a formula fails.
    pub fn write_blocks(
        &self,
        format: RowFormat,
        bytes_max: u64,
        storage: Option<&dyn RunStorage>,
        out: RowsSink<'_>,
        source: &mut dyn FnMut(GroupBlockSink<'_>) -> Result<ResultEstimates, ReduceError>,
    ) -> Result<ResultEstimates, ReduceError> {
        let indexes = || self.output.iter().chain(&self.hidden);
        let mut columns = self.typed(indexes().copied());
        columns.iter_mut().zip(&self.names).for_each(|((own, _), name)| own.clone_from(name));
        let shown = self.output.len();
        let mut rows = SortedRows::new((&columns, shown), format, &self.sort, self.limit, (bytes_max, storage), out)?;
        let estimates = self.for_each_block(source, &mut |block| {
            let column = |index: &usize| (block.columns[*index].clone(), block.nulls[*index].clone());
            let (columns, nulls) = indexes().map(column).unzip();
            rows.push(Block { columns, nulls, len: block.len, ..Block::default() })
        })?;
        rows.finish().map(|()| estimates)
    }

    fn with_errors(&self, block: Block, pending: &mut Vec<Vec<f64>>) -> Result<Block, ReduceError> {
        match &self.errors {
            Some(errors) => errors.apply(block, pending),
            None => Ok(block),
        }
    }

    /// Passes the groups of `source` that fulfil `having` to `take`, with all their columns.
    fn for_each_block(
        &self,
        source: &mut dyn FnMut(GroupBlockSink<'_>) -> Result<ResultEstimates, ReduceError>,
        take: GroupBlockSink<'_>,
    ) -> Result<ResultEstimates, ReduceError> {
        let mut pending = Vec::new();
        let mut engines: Vec<Engine> = self.formulas.iter().map(Engine::new).collect();
        let mut having = self.having.as_ref().map(|filter| (filter, Engine::new(&filter.plan)));
        source(&mut |block| {
            let mut block = self.with_errors(block, &mut pending)?;
            if let Some((filter, test)) = &mut having
                && block.len > 0
            {
                block = self.filtered(block, &filter.needs, test, &mut engines)?;
            }
            if block.len == 0 {
                return Ok(());
            }
            for engine in &mut engines {
                self.add_column(engine, &mut block)?;
            }
            take(block)
        })
    }

    /// Returns the groups of a block that pass `test`. Only the formulas marked in `needs` are evaluated before the
    /// test, so no other formula can raise an error for a group that is dropped.
    fn filtered(
        &self,
        mut block: Block,
        needs: &[bool],
        test: &mut Engine,
        formulas: &mut [Engine],
    ) -> Result<Block, ReduceError> {
        for (engine, is_needed) in formulas.iter_mut().zip(needs) {
            if *is_needed {
                self.add_column(engine, &mut block)?;
            } else {
                self.append(&mut block, &|_| Scalar::Empty);
            }
        }
        let values = self.evaluate(HAVING, test, &block)?;
        let holds = |row: &usize| values.states[*row] == RowState::Valid && values.column.get(*row) == true.into();
        block.columns.truncate(self.aggregates().len());
        block.nulls.truncate(self.aggregates().len());
        Ok(rows_of(&block, &Vec::from_iter((0..block.len).filter(holds))))
    }

    /// Evaluates the formula called `name` for a block of groups.
    fn evaluate(&self, name: &str, engine: &mut Engine, block: &Block) -> Result<Values, ReduceError> {
        let mut values = Values::default();
        engine.evaluate(block, None, OnError::Null, &mut values);
        if let Some(error) = values.errors.first()
            && self.on_error == OnError::Fail
        {
            let key = scalar_json(block.columns[0].get((error.row - block.first_row) as usize));
            let message = format!("{name} of the group {key:.80}: {}; --on-error null goes on", error.message);
            return Err(ReduceError::Formula { code: error.code.parse().unwrap_or(Code::WrongType), message });
        }
        Ok(values)
    }

    /// Evaluates the next result formula with `engine`, and appends its values to a block of groups as a new column.
    fn add_column(&self, engine: &mut Engine, block: &mut Block) -> Result<(), ReduceError> {
        let values = self.evaluate(&self.columns[block.columns.len()].0, engine, block)?;
        let is_valid = |row: usize| values.states[row] == RowState::Valid;
        self.append(block, &|row| if is_valid(row) { values.column.get(row) } else { Scalar::Empty });
        Ok(())
    }

    /// Appends a column to a block of groups. `value` returns the column's value for a row index.
    fn append(&self, block: &mut Block, value: &dyn Fn(usize) -> Scalar) {
        let ty = self.columns[block.columns.len()].1.unwrap_or(ColumnType::Float);
        let (column, nulls) = column_of_values(ty, &mut (0..block.len).map(value));
        block.columns.push(column);
        block.nulls.push(nulls);
    }
}
