//! Turns a job's aggregates into its results: computes the formulas over them, and sorts and limits groups.

use super::compile::refuse;
use super::sorted_rows::{SortColumn, SortedRows};
use super::{CompileError, JobProgram};
use quipu_engine::{Engine, Plan};
use quipu_formula::{Evaluator, Formula, FormulaLimits, NameTable, Symbols, become_type};
use quipu_kernel::syntax::unquoted;
use quipu_reduce::{GroupReducers, JobReducers, ReduceError, RowsSink, scalar_json};
use quipu_spec::block::{Block, RowState, Values};
use quipu_spec::error::Code;
use quipu_spec::evaluation::TierChoice;
use quipu_spec::job::{
    ColumnType, OnError, ResultEstimates, ResultFormula, Scalar, SortKey, SymbolPolicy, named_float,
};
use serde_json::{Map, Value};
use std::sync::Arc;

/// How a job's results are made of its aggregates. By default they are the aggregates themselves.
#[derive(Debug, Default)]
pub struct ResultShape {
    /// The keys and the aggregates, then the formulas. A type is unknown if it depends on the rows, or is not one value.
    columns: Vec<(String, Option<ColumnType>)>,
    /// Each reads the columns before its own.
    formulas: Vec<Arc<Plan>>,
    /// The indexes of the output's columns; empty if the output is the keys and aggregates as they are.
    output: Vec<usize>,
    /// By indexes into `output`.
    sort: Vec<SortColumn>,
    limit: Option<u64>,
    on_error: OnError,
    bindings: Vec<(String, Scalar)>,
    limits: FormulaLimits,
    pub(super) warnings: Vec<String>,
}

/// Reads a value of a result document. JSON has strings for decimals, dates and floats that are not finite.
pub(crate) fn scalar_of_json(value: &Value, ty: Option<ColumnType>) -> Scalar {
    let mut scalar = match value {
        Value::Bool(truth) => Scalar::Boolean(*truth),
        Value::Number(number) => {
            number.as_i64().map_or_else(|| number.as_f64().unwrap_or(f64::NAN).into(), Scalar::Int)
        }
        Value::String(text) => match named_float(text).filter(|_| ty != Some(ColumnType::String)) {
            Some(float) => Scalar::Float(float),
            None => Scalar::String(text.clone()),
        },
        Value::Null => Scalar::Empty,
        other => Scalar::String(other.to_string()),
    };
    if let Some(ty) = ty {
        become_type(&mut scalar, ty);
    }
    scalar
}

/// Returns the index of the column that a sort key names: exactly, or else regardless of letter case and blanks.
///
/// # Errors
/// There is no such column.
pub fn sort_column(key: &SortKey, names: &[&str]) -> Result<usize, CompileError> {
    let wanted = unquoted(&key.column).unwrap_or_else(|| key.column.clone());
    let loose = |name: &str| name.to_lowercase().replace([' ', '_', '`'], "");
    let similar: Vec<usize> = (0..names.len()).filter(|index| loose(names[*index]) == loose(&wanted)).collect();
    let only = if let [only] = similar[..] { Some(only) } else { None };
    names.iter().position(|name| *name == wanted).or(only).ok_or_else(|| {
        let known = names.join(", ");
        refuse(Code::BadName)(&format!("there is no column {wanted:.80} to sort by; the output has {known:.400}"))
    })
}

impl JobProgram {
    /// Plans the results of the job, whose `keys` first `columns` are its keys, and the others its aggregates.
    pub(super) fn shape_of(
        &self,
        columns: Vec<(String, Option<ColumnType>)>,
        keys: usize,
    ) -> Result<ResultShape, CompileError> {
        let spec = &*self.spec;
        let aggregates = keys..columns.len();
        let mut shape = ResultShape {
            columns,
            limit: spec.limit,
            on_error: spec.on_error,
            bindings: spec.bindings.clone(),
            limits: self.limits.clone(),
            ..ResultShape::default()
        };
        if spec.results.is_empty() && spec.sort.is_empty() && spec.limit.is_none() {
            return Ok(shape);
        }
        if spec.results.len() > quipu_reduce::REDUCTIONS_MAX {
            return Err(refuse(Code::BadReduction)(&ReduceError::TooMany(spec.results.len())));
        }
        shape.output.extend((0..keys).chain(aggregates.clone().filter(|_| spec.results.is_empty())));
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
            shape.output.push(index);
        }
        let names: Vec<&str> = shape.output.iter().map(|index| shape.columns[*index].0.as_str()).collect();
        let column = |key: &SortKey| Ok(SortColumn { index: sort_column(key, &names)?, descending: key.descending });
        shape.sort = spec.sort.iter().take(names.len()).map(column).collect::<Result<_, CompileError>>()?;
        Ok(shape)
    }

    /// Adds the column of a formula over the columns so far, and returns its index.
    fn add_result(
        &self,
        shape: &mut ResultShape,
        name: &str,
        text: &str,
        is_grouped: bool,
    ) -> Result<usize, CompileError> {
        let mut table = NameTable::default();
        shape.columns.iter().for_each(|(name, _)| table.add_variable(name));
        let policy = SymbolPolicy { functions: self.spec.symbols.functions, ..SymbolPolicy::default() };
        let bindings = shape.unhidden_bindings();
        let mut symbols = Symbols::new(&[], &bindings, &policy);
        symbols.variables.extend(shape.columns.iter().cloned());
        let formula = Formula::parse_with(text, &self.limits, &self.definitions.with_names(table))
            .and_then(|formula| formula.check(&symbols).map(|()| formula))
            .map_err(|error| CompileError::Formula { text: text.to_owned(), error })?;
        shape.warnings.extend(formula.notes(&symbols).into_iter().map(|warning| format!("{name}: {warning}")));
        let plan = Plan::new(&formula, &shape.typed(0..shape.columns.len()), &bindings, &self.limits, TierChoice::Auto);
        let ty = if is_grouped { plan.value_type().in_groups() } else { formula.value_type(&symbols).one() };
        if is_grouped && ty.is_none() {
            let message = format!("the type of {name} depends on the group; write float(..) or str(..) around it");
            return Err(refuse(Code::WrongType)(&message));
        }
        shape.formulas.push(Arc::new(plan));
        shape.columns.push((name.to_owned(), ty));
        Ok(shape.columns.len() - 1)
    }
}

impl ResultShape {
    /// The keys and aggregates, with their types where those are known.
    pub fn aggregates(&self) -> &[(String, Option<ColumnType>)] {
        &self.columns[..self.columns.len() - self.formulas.len()]
    }

    /// The names of the output's decimal columns whose places vary, which a typed output has as text.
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

    /// Returns the job's result: a JSON document, or the rows of its groups, which may take `bytes_max`.
    ///
    /// # Errors
    /// Those of [`JobReducers::finish_within`], or a formula fails.
    pub fn finish(
        &self,
        reducers: JobReducers,
        rows: u64,
        failed: u64,
        bytes_max: u64,
    ) -> Result<Vec<u8>, ReduceError> {
        self.finish_with_estimates(reducers, rows, failed, bytes_max).map(|(result, _)| result)
    }

    /// The same, with the aggregates that are estimates.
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
        let mut all = Vec::new();
        let estimates = self.write_groups(groups, bytes_max, &mut |bytes| {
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
        let results = self.output.iter().map(|index| (self.columns[*index].0.clone(), values[*index].clone()));
        document["result"] = results.collect::<Map<_, _>>().into();
        Ok(format!("{document}\n").into_bytes())
    }

    /// Gives the rows of the groups to `out` as they are made. The rows that are in memory at once may take `bytes_max`.
    /// Returns the aggregates that are estimates.
    ///
    /// # Errors
    /// Those of [`GroupReducers::write_rows`], or a formula fails.
    pub fn write_groups(
        &self,
        groups: &GroupReducers,
        bytes_max: u64,
        out: RowsSink<'_>,
    ) -> Result<ResultEstimates, ReduceError> {
        if self.output.is_empty() {
            return groups.write_rows(bytes_max, out);
        }
        let columns = self.typed(self.output.iter().copied());
        let mut rows = SortedRows::new(&columns, groups.plan().format, &self.sort, self.limit, bytes_max, out)?;
        let mut engines: Vec<Engine> = self.formulas.iter().map(Engine::new).collect();
        let estimates = groups.for_each_block(bytes_max, &mut |mut block| {
            for engine in &mut engines {
                self.add_column(engine, &mut block)?;
            }
            let column = |index: &usize| (block.columns[*index].clone(), block.nulls[*index].clone());
            let (columns, nulls) = self.output.iter().map(column).unzip();
            rows.push(Block { columns, nulls, len: block.len, ..Block::default() })
        })?;
        rows.finish().map(|()| estimates)
    }

    /// Appends the values of the next formula to a block of groups.
    fn add_column(&self, engine: &mut Engine, block: &mut Block) -> Result<(), ReduceError> {
        let (name, ty) = &self.columns[block.columns.len()];
        let mut values = Values::default();
        engine.evaluate(block, None, OnError::Null, &mut values);
        if let Some(error) = values.errors.first().filter(|_| self.on_error == OnError::Fail) {
            let key = scalar_json(block.columns[0].get((error.row - block.first_row) as usize));
            let message = format!("{name} of the group {key:.80}: {}; --on-error null goes on", error.message);
            return Err(ReduceError::Formula { code: error.code.parse().unwrap_or(Code::WrongType), message });
        }
        let is_valid = |row: usize| values.states[row] == RowState::Valid;
        let value = |row| if is_valid(row) { values.column.get(row) } else { Scalar::Empty };
        let (column, nulls) =
            quipu_reduce::column_of_values(ty.unwrap_or(ColumnType::Float), &mut (0..block.len).map(value));
        block.columns.push(column);
        block.nulls.push(nulls);
        Ok(())
    }
}
