//! Sobol indices by the pick-freeze method.
//!
//! Each block is drawn from two independent samples. The formulas are evaluated on both samples, and then once per
//! input on the first sample with that input's columns taken from the second. The estimators' sums are grouped by grid
//! point, formula, input and replicate.

use super::compile::refuse;
use super::draws::StepRun;
use super::error_bars::{ErrorPlan, push_replicated, replicate_key, replicate_keys};
use super::formula_run::{BlockRows, FormulaRun};
use super::run::ShardRun;
use super::supplied::SupplyRun;
use super::uncertainty::axis_of;
use super::{CompileError, JobProgram, ProgramOutput};
use crate::error::{RunError, StepError};
use crate::result_list::key_names;
use quipu_engine::source::{Replicates, RowSource};
use quipu_formula::Formula;
use quipu_kernel::budget::Charge;
use quipu_reduce::{GroupPlan, GroupReducers, JobReducers, KeyColumn, NamedResult, finite_floats, sobol_sums};
use quipu_spec::BLOCK_ROWS;
use quipu_spec::block::{Block, Column, RowError, RowState, Values};
use quipu_spec::error::Code;
use quipu_spec::job::{ColumnType, Correlation, Draw, INDEX_COLUMNS, INPUT_COLUMN, OUTPUT_COLUMN, OnError, Reduction};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A compiled sensitivity analysis.
pub(super) struct Sensitivity {
    /// The second sample, which is independent of the job's source.
    second: Box<dyn RowSource>,
    /// The name and the columns of each input: a group of draws that is independent of all others.
    inputs: Vec<(String, Vec<usize>)>,
    /// The name and the index of each formula that is analysed.
    outputs: Vec<(String, usize)>,
    /// The columns of the axes that are group keys.
    axes: Vec<usize>,
    replicates: Replicates,
}

impl JobProgram {
    /// Sets up the sensitivity analysis of the job's computed columns. Their formulas must already be compiled.
    pub(super) fn take_sensitivity(
        &mut self,
        (draws, correlations): (&[Draw], &[Correlation]),
        second: Box<dyn RowSource>,
        replicates: Replicates,
    ) -> Result<(), CompileError> {
        let outputs = Vec::from_iter(self.layout.names().iter().cloned().zip(self.layout.formulas()));
        if outputs.is_empty() {
            return Err(refuse(Code::BadField)(&"--sensitivity needs a formula"));
        }
        let axes = Vec::from_iter(self.spec.by.iter().filter_map(|key| axis_of(&self.spec, key)));
        let mut keys =
            Vec::from_iter(key_names(&self.spec).into_iter().zip(axes.iter().map(|axis| self.columns[*axis].1)));
        keys.extend((outputs.len() > 1).then(|| (OUTPUT_COLUMN.into(), ColumnType::String)));
        keys.push((INPUT_COLUMN.into(), ColumnType::String));
        let sums = INDEX_COLUMNS.into_iter().chain(["(variance)"]).enumerate();
        let mut plan = GroupPlan {
            keys,
            columns: vec![ColumnType::Float; 3],
            results: sums
                .map(|(column, name)| NamedResult { name: name.into(), column, reduction: Reduction::Sum })
                .collect(),
            format: self.spec.format,
            groups_max: self.limits.effective().groups_max as u64,
            inputs: Vec::new(),
            exact: false,
        };
        let columns = Vec::from_iter(plan.output_columns().into_iter().map(|(name, ty)| (name, Some(ty))));
        let mut seen = BTreeSet::new();
        if let Some((name, _)) = columns.iter().find(|(name, _)| !seen.insert(name.clone())) {
            return Err(refuse(Code::RepeatedVariable)(&format!(
                "two columns of the indices are {name}; rename the key"
            )));
        }
        let errors = ErrorPlan::for_indices(plan.keys.len(), replicates);
        self.shape = Arc::new(self.shape_of(columns, plan.keys.len(), Some(errors))?);
        plan.keys.push(replicate_key());
        let groups = GroupReducers::new(plan).map_err(|error| refuse(error.code())(&error))?;
        self.reducers = Some(JobReducers::Groups(Box::new(groups)));
        let inputs = self.independent_inputs(draws, correlations);
        self.sensitivity = Some(Sensitivity { second, inputs, outputs, axes, replicates });
        Ok(())
    }

    /// Groups the draws that are correlated or read each other. Returns the name and the columns of each group.
    fn independent_inputs(&self, draws: &[Draw], correlations: &[Correlation]) -> Vec<(String, Vec<usize>)> {
        let drawn = self.columns.iter().enumerate().skip(self.spec.over.len());
        let columns = BTreeMap::from_iter(drawn.map(|(column, (name, _))| (name.as_str(), column)));
        let mut labels = Vec::from_iter(0..self.columns.len());
        let mut join = |first: &str, second: &str| {
            if let [Some(from), Some(to)] = [first, second].map(|name| columns.get(name).map(|column| labels[*column]))
                && from != to
            {
                labels.iter_mut().filter(|label| **label == from).for_each(|label| *label = to);
            }
        };
        correlations.iter().filter(|pair| pair.r != 0.0).for_each(|pair| join(&pair.first, &pair.second));
        for draw in draws {
            for formula in draw.formulas().flat_map(|text| Formula::parse_with(text, &self.limits, &self.definitions)) {
                formula.variables().iter().for_each(|read| join(&draw.name, read));
            }
        }
        let mut groups = BTreeMap::<usize, (Vec<&str>, Vec<usize>)>::new();
        for (name, column) in columns {
            groups.entry(labels[column]).or_default().extend([(name, column)]);
        }
        groups.into_values().map(|(names, columns)| (names.join("+"), columns)).collect()
    }
}

impl Sensitivity {
    /// Returns how often the formulas are evaluated for each row.
    pub(super) fn evaluations(&self) -> usize {
        self.inputs.len() + 2
    }

    /// Runs a shard of the analysis.
    pub(super) fn run(&self, task: &ShardRun<'_>, job: &JobProgram) -> Result<ProgramOutput, StepError> {
        let (Some(first), Some(set), Some(mut reducers)) = (&job.source, &job.formulas, job.reducers.clone()) else {
            return Err(RunError::Input("the job has no formula".into()).into());
        };
        let ShardRun { memory, control, .. } = *task;
        let numbers = 2 * job.columns.len() + 3 * self.outputs.len();
        let _blocks = memory.charge((2 * first.text_bytes_max() + (numbers * size_of::<f64>()) as u64) * BLOCK_ROWS)?;
        let formulas = FormulaRun::new(set, SupplyRun::new(job, task.lookups, memory, control)?, memory, control)?;
        let mut shard = SensitivityShard { analysis: self, task, formulas, values: Vec::new() };
        let steps =
            job.draw_steps.iter().map(|(column, step)| StepRun::new(step, memory, control).map(|run| (*column, run)));
        let mut steps = steps.collect::<Result<Vec<_>, _>>()?;
        let (mut blocks, mut scratch) = ([Block::default(), Block::default()], Values::default());
        let (mut row, mut charge) = (task.range.start, memory.charge(0)?);
        while row < task.range.end && shard.formulas.errors.is_empty() && !reducers.is_full() {
            let len = (task.range.end - row).min(BLOCK_ROWS);
            for (source, block) in [first, &self.second].into_iter().zip(&mut blocks) {
                source.fill(row, len as usize, block);
                steps.iter_mut().try_for_each(|(column, step)| step.apply(*column, block, &mut scratch))?;
            }
            shard.add_block(&mut blocks, &mut reducers, &mut charge)?;
            control.add_rows(len);
            row += len;
        }
        let errors = Vec::from_iter(shard.formulas.errors.first().cloned());
        let (bytes, rows_left) =
            if errors.is_empty() { (reducers.to_bytes(), task.range.end - row) } else { (Vec::new(), 0) };
        let (tier, rows, failed) = (shard.formulas.main_tier(), row - task.range.start, errors.len() as u64);
        Ok(ProgramOutput { tier, rows, failed, errors, bytes: bytes.into(), charge: None, rows_left })
    }
}

struct SensitivityShard<'a> {
    analysis: &'a Sensitivity,
    task: &'a ShardRun<'a>,
    formulas: FormulaRun<'a>,
    values: Vec<Values>,
}

impl SensitivityShard<'_> {
    /// Adds the Sobol sums of one block to `reducers`. `first` and `second` hold the same range of rows from the two
    /// samples. If a row fails, returns early and leaves the error in `self.formulas`.
    fn add_block(
        &mut self,
        [first, second]: &mut [Block; 2],
        reducers: &mut JobReducers,
        charge: &mut Charge,
    ) -> Result<(), StepError> {
        let Sensitivity { inputs, outputs, axes, replicates, .. } = self.analysis;
        let Some(of_first) = self.evaluate(first)? else { return Ok(()) };
        let Some(of_second) = self.evaluate(second)? else { return Ok(()) };
        // A run of consecutive rows in one replicate shares its group keys, so sum each run and push it as a single
        // row.
        let runs = Vec::from_iter(replicates.runs(first.first_row, first.len).map(|run| run.offsets));
        let starts = Vec::from_iter(runs.iter().map(|run| run.start as u32));
        let points = Vec::from_iter(axes.iter().map(|axis| first.columns[*axis].gather(&starts)));
        let numbers = replicate_keys(*replicates, first).map(|column| column.gather(&starts));
        let (block, states) = (Block { len: runs.len(), ..Block::default() }, vec![RowState::Valid; runs.len()]);
        let label = |name: &String| Column::String(runs.iter().map(|_| name).collect());
        for (input, columns) in inputs {
            swap_columns(first, second, columns);
            let Some(of_mixed) = self.evaluate(first)? else { return Ok(()) };
            swap_columns(first, second, columns);
            for (index, (output, _)) in outputs.iter().enumerate() {
                let sums = Vec::from_iter(runs.iter().map(|run| {
                    let [first, second, mixed] = [&of_first, &of_second, &of_mixed].map(|all| &all[index][run.clone()]);
                    sobol_sums(first, second, mixed)
                }));
                let sums = [0, 1, 2].map(|term| Column::Float(sums.iter().map(|own| own[term]).collect()));
                let sums = sums.map(|column| Values { column, states: states.clone(), ..Values::default() });
                let labels =
                    Vec::from_iter((outputs.len() > 1).then_some(output).into_iter().chain([input]).map(label));
                let keys = Vec::from_iter(points.iter().chain(&labels).map(|column| KeyColumn { column, nulls: None }));
                if let Some(groups) = reducers.groups() {
                    push_replicated(groups, &block, (&keys, &numbers), &sums.each_ref(), &states)
                        .map_err(RunError::Groups)?;
                }
                self.task.memory.resize(charge, reducers.memory_bytes())?;
            }
        }
        Ok(())
    }

    /// Returns the values of each output, or `None` if a row fails.
    fn evaluate(&mut self, block: &mut Block) -> Result<Option<Vec<Vec<f64>>>, StepError> {
        let rows = BlockRows { offsets: None, is_tested: false, end_row: None };
        self.formulas.evaluate(block, rows, OnError::Fail, &mut self.values)?;
        self.task.control.check()?;
        if !self.formulas.errors.is_empty() {
            return Ok(None);
        }
        let floats = self.analysis.outputs.iter().map(|(name, formula)| {
            finite_floats(&self.values[*formula]).map_err(|row| {
                let message = format!("{name} is not a finite number, which --sensitivity needs in every row");
                RowError::new(block.first_row + row as u64, Code::NotANumber, message)
            })
        });
        Ok(floats.collect::<Result<_, _>>().map_err(|error| self.formulas.errors.push(error)).ok())
    }
}

fn swap_columns(first: &mut Block, second: &mut Block, columns: &[usize]) {
    for column in columns {
        std::mem::swap(&mut first.columns[*column], &mut second.columns[*column]);
        std::mem::swap(&mut first.nulls[*column], &mut second.nulls[*column]);
    }
}
