//! Totals: aggregates of a whole column within a row formula, as in `qty / sum(qty)`.
//!
//! A job cannot compute its own totals. Its client runs a [`TotalsPass`] first, which binds each total as a variable whose
//! name is the text of the call. Totals that the condition reads are over all rows, and all others over the rows that pass it.
//! [Window functions](crate::windows) are found and ordered in the same way, but are stages of their job.

use super::windows::{WindowCall, WindowFunction, WindowPass, may_call_window};
use super::{JobProgram, scalar_of_json};
use crate::error::CompileError;
use crate::names::{name_table, named_formulas, reduced_formulas};
use crate::result_list::aggregate_of;
use crate::row_number::bound_windows;
use quipu_formula::{Definitions, Formula, FormulaLimits, FormulaType, Symbols, call_sites, constant, function_named};
use quipu_reduce::{REDUCTIONS_MAX, result_type, split_list};
use quipu_spec::error::Code;
use quipu_spec::evaluation::TierChoice;
use quipu_spec::job::{Aggregate, ColumnType, JobKind, JobSpec, QuantileMethod, QueueOptions, Reduction, RowFormat};
use quipu_spec::stage::WINDOW_LEVELS_MAX;
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// What must be computed before the formulas of a job.
enum EarlierPass {
    Totals(TotalsPass),
    /// With a job that has the named formulas that they read.
    Windows(JobSpec, Vec<WindowCall>),
}

/// Whether a row formula of `spec` may call a window function.
pub(super) fn may_have_windows(spec: &JobSpec) -> bool {
    !matches!(spec.kind, JobKind::Eval { .. }) && spec.formulas().any(may_call_window)
}

/// Adds a lookup for the values of each window function, up to the first total that is not bound. Returns their passes, and
/// that of the total.
pub(super) fn bind_windows(
    spec: &mut JobSpec,
    limits: &FormulaLimits,
    tier: TierChoice,
) -> Result<(Vec<WindowPass>, Option<TotalsPass>), CompileError> {
    let mut passes = Vec::new();
    loop {
        let pass = match Finder::new(spec, limits).map_or(Ok(None), |finder| finder.next_pass())? {
            None => return Ok((passes, None)),
            Some(EarlierPass::Totals(totals)) => return Ok((passes, Some(totals))),
            Some(EarlierPass::Windows(..)) if passes.len() == usize::from(WINDOW_LEVELS_MAX) => {
                let message = format!("window functions are nested at most {WINDOW_LEVELS_MAX} deep");
                return Err(CompileError::Spec { code: Code::BadReduction, message });
            }
            Some(EarlierPass::Windows(job, calls)) => WindowPass::new(job, calls, limits, tier)?,
        };
        spec.lookups.extend(pass.scans.iter().map(|scan| (scan.name.clone(), scan.lookup.clone())));
        passes.push(pass);
    }
}

/// Whether `spec` has a window function, or a total that is not bound. While its table has no schema, whether it may.
pub fn has_earlier_pass(spec: &JobSpec, limits: &FormulaLimits) -> bool {
    let lacks_schema = matches!(&spec.kind, JobKind::Map { schema, .. } if schema.columns.is_empty());
    Finder::new(spec, limits).and_then(|finder| Finder { lacks_schema, ..finder }.first_call()).is_some()
}

/// A job that computes totals for another job.
#[derive(Clone, Debug)]
pub struct TotalsPass {
    /// The job to run. Its output is one JSON document.
    pub job: JobSpec,
}

impl TotalsPass {
    /// Returns the next pass that `spec` needs, or `None` once all of its totals are bound.
    ///
    /// # Errors
    /// A total depends on itself, or there are too many.
    pub fn next(spec: &JobSpec, limits: &FormulaLimits) -> Result<Option<Self>, CompileError> {
        if Finder::new(spec, limits).is_none() {
            return Ok(None);
        }
        let (_, pass) = bind_windows(&mut spec.clone(), limits, TierChoice::Auto)?;
        // The job of the pass computes the windows that it reads.
        Ok(pass.map(|pass| Self { job: JobSpec { lookups: spec.lookups.clone(), ..pass.job } }))
    }

    /// Binds the totals in `spec` to the values in the `output` of [`Self::job`].
    ///
    /// # Errors
    /// The output is not that of this pass.
    pub fn bind(&self, spec: &mut JobSpec, output: &[u8], limits: &FormulaLimits) -> Result<(), CompileError> {
        let document: serde_json::Value = serde_json::from_slice(output)
            .map_err(|error| CompileError::Spec { code: Code::BadPartial, message: format!("read totals: {error}") })?;
        for (name, ty) in JobProgram::compile(&self.job, limits, TierChoice::Auto)?.result_shape().aggregates() {
            let value = &document["result"][name];
            spec.bindings.push((name.clone(), scalar_of_json(value, *ty)));
            spec.null_types.extend(ty.filter(|_| value.is_null()).map(|ty| (name.clone(), ty)));
            spec.symbols.vars_only.iter_mut().for_each(|allowed| allowed.push((name.clone(), None)));
        }
        Ok(())
    }
}

/// Returns the text of a total in `spec` that is not bound.
pub fn unbound_total(spec: &JobSpec, limits: &FormulaLimits) -> Option<String> {
    match may_have_windows(spec) {
        // Whether a call is a total may depend on the type of a window function.
        true => TotalsPass::next(spec, limits).ok()??.job.aggregates.pop()?.name,
        false => unbound_call(spec, limits),
    }
}

/// Returns the text of a window function in `spec`, or of a total that is not bound.
pub fn unbound_call(spec: &JobSpec, limits: &FormulaLimits) -> Option<String> {
    Finder::new(spec, limits)?.first_call()
}

/// Returns the text of a total that is bound in `spec`.
pub fn bound_total(spec: &JobSpec) -> Option<&str> {
    spec.bindings.iter().map(|(name, _)| name.as_str()).find(|name| name.ends_with(')') && aggregate_of(name).is_some())
}

fn condition_of(spec: &JobSpec) -> Option<&str> {
    if let JobKind::Map { condition, .. } = &spec.kind { condition.as_deref() } else { None }
}

/// Returns the aggregate that a call of `name` is in a row formula, as far as its text tells.
fn candidate(name: &str, call: &str) -> Option<Aggregate> {
    let mut aggregate = aggregate_of(call).filter(|aggregate| aggregate.of.is_some())?;
    let arguments = split_list(call.split_once('(')?.1.strip_suffix(')')?).ok()?;
    let is_one_value = result_type(&aggregate.reduction, ColumnType::Int) != ColumnType::String;
    // With several arguments, the built-in functions combine those.
    if !is_one_value || (function_named(name).is_ok() && arguments.len() > 1) {
        return None;
    }
    // A formula gives no sign of an estimate, so its quantiles are exact.
    aggregate.reduction = match aggregate.reduction {
        Reduction::Median => Reduction::QuantileBy { p: 0.5, method: QuantileMethod::Linear, exact: true },
        Reduction::Quantile(p) => Reduction::QuantileBy { p, method: QuantileMethod::Linear, exact: true },
        Reduction::QuantileBy { p, method, .. } => Reduction::QuantileBy { p, method, exact: true },
        other => other,
    };
    Some(aggregate)
}

/// A call whose value comes from an earlier pass.
#[derive(Clone)]
struct PassCall {
    text: String,
    formulas: Vec<String>,
    kind: CallKind,
}

#[derive(Clone)]
enum CallKind {
    Total(Aggregate),
    Window(Result<WindowCall, CompileError>),
}

impl From<Aggregate> for PassCall {
    fn from(total: Aggregate) -> Self {
        let text = total.name.clone().unwrap_or_default();
        Self { text, formulas: total.formulas().cloned().collect(), kind: CallKind::Total(total) }
    }
}

struct Finder<'a> {
    /// Any argument may then be a header, even `e` or `2024`.
    lacks_schema: bool,
    spec: &'a JobSpec,
    limits: &'a FormulaLimits,
    definitions: Arc<Definitions>,
    named: BTreeMap<&'a str, &'a str>,
    /// Nodes that may still be parsed. Nested calls are parsed once per level, which a hostile job could exploit.
    nodes_left: Cell<usize>,
}

/// What a set of formulas reads, directly or through others.
#[derive(Default)]
struct Reach<'a> {
    named: BTreeSet<&'a str>,
    /// Each with the name of the formula that it stands in.
    totals: Vec<(&'a str, PassCall)>,
}

impl<'a> Finder<'a> {
    /// Returns `None` if no formula of the job has a call that could be a total.
    fn new(spec: &'a JobSpec, limits: &'a FormulaLimits) -> Option<Self> {
        let named = named_formulas(spec).map(|(_, text)| text);
        let texts = named.chain(condition_of(spec)).chain(reduced_formulas(spec)).filter(|text| text.contains('('));
        let sites = texts.flat_map(|text| call_sites(text, limits).into_iter().map(move |site| (site, text)));
        let is_window = |name: &str| WindowFunction::named(name).is_some();
        let mut calls =
            sites.filter(|(site, _)| quipu_reduce::is_reduction(&site.name) || is_window(&site.name)).peekable();
        calls.peek()?;
        let mut table = name_table(spec);
        // No formula with `count(*)` parses unless that is a variable.
        for call in
            calls.map(|(site, text)| &text[site.range]).filter(|call| call.trim_end_matches([')', ' ']).ends_with('*'))
        {
            table.add_variable(call);
        }
        let definitions = Definitions::of_policy(&spec.symbols, limits, &[]).ok()?.with_names(table);
        let nodes_left = Cell::new(8 * limits.effective().job_nodes_max);
        Some(Self { lacks_schema: false, spec, limits, definitions, named: named_formulas(spec).collect(), nodes_left })
    }

    /// The formulas of rows, each with its name if it has one.
    fn formulas(&self) -> impl Iterator<Item = (&'a str, &'a str)> + use<'a> {
        let unnamed = condition_of(self.spec).into_iter().chain(reduced_formulas(self.spec));
        named_formulas(self.spec).chain(unnamed.map(|text| ("", text)))
    }

    fn first_call(&self) -> Option<String> {
        self.formulas().find_map(|(_, text)| self.totals_in(text).pop()).map(|call| call.text)
    }

    fn parse(&self, text: &str) -> Option<Formula> {
        let nodes_left = self.nodes_left.get().checked_sub(1)?;
        let formula = Formula::parse_with(text, self.limits, &self.definitions).ok();
        self.nodes_left.set(nodes_left.saturating_sub(formula.as_ref().map_or(text.len(), Formula::nodes)));
        formula
    }

    /// Returns the unbound totals and windows in a formula, each before those in its argument.
    fn totals_in(&self, text: &str) -> Vec<PassCall> {
        // The tables that Quipu writes have headers such as `sum(qty)`.
        let is_header = |text: &str| self.definitions.name_table().column_named(text).is_some();
        let Some(formula) = self.parse(text).filter(|_| !is_header(text)) else { return Vec::new() };
        let is_bound = |name: &str| self.spec.bindings.iter().any(|(bound, _)| bound == name);
        let is_column = |name: &str| self.definitions.name_table().column(name).is_some();
        let varies = |name: &&String| {
            is_column(name) || self.named.contains_key(name.as_str()) || !(is_bound(name) || constant(name).is_some())
        };
        let (mut totals, mut skipped_to) = (Vec::new(), 0);
        for site in call_sites(text, self.limits) {
            let (call_end, call) = (site.range.end, &text[site.range]);
            if is_bound(call) || bound_windows(self.spec).any(|bound| bound == call) {
                skipped_to = skipped_to.max(call_end);
            }
            let is_taken = call_end <= skipped_to || self.definitions.names().any(|name| name == site.name);
            if let Some(function) = WindowFunction::named(&site.name).filter(|_| !is_taken) {
                let mut window = WindowCall::parse(call, function, &self.spec.bindings);
                let formulas = window.as_ref().map(|window| window.formulas.clone()).unwrap_or_default();
                let mut read =
                    formulas.iter().filter_map(|text| self.parse(text)).flat_map(|own| own.variables().to_vec());
                if let Some(name) = read.find(|name| formula.assigned().contains(name)) {
                    let message =
                        format!("{call:.80} cannot read {name}, which its formula assigns; compute it with --let");
                    window = Err(CompileError::Spec { code: Code::BadName, message });
                }
                totals.push(PassCall { text: call.to_owned(), formulas, kind: CallKind::Window(window) });
            }
            let is_possible = !is_taken && self.nodes_left.get() > 0 && quipu_reduce::is_reduction(&site.name);
            let Some(total) = is_possible.then(|| candidate(&site.name, call)).flatten() else { continue };
            let is_aggregated = |argument: Formula| {
                let columns: Vec<_> =
                    argument.variables().iter().filter(varies).map(|name| (name.clone(), ColumnType::Float)).collect();
                let is_local = argument.variables().iter().any(|name| formula.assigned().contains(name));
                // A built-in function also takes its arguments as one tuple.
                let symbols = Symbols::new(&columns, &self.spec.bindings, &self.spec.symbols);
                let may_be_tuple =
                    function_named(&site.name).is_ok() && argument.value_type(&symbols) == FormulaType::Any;
                !(columns.is_empty() || is_local || may_be_tuple)
            };
            if total.formulas().all(|text| is_header(text) && !formula.assigned().contains(text)) {
                skipped_to = call_end;
                totals.push(total.into());
            } else if self.lacks_schema || total.formulas().all(|text| self.parse(text).is_some_and(is_aggregated)) {
                totals.push(total.into());
            }
        }
        totals
    }

    fn reach(&self, roots: impl IntoIterator<Item = (&'a str, String)>) -> Reach<'a> {
        let (mut reach, mut pending) = (Reach::default(), Vec::from_iter(roots));
        while let Some((owner, text)) = pending.pop() {
            reach.totals.extend(self.totals_in(&text).into_iter().map(|total| (owner, total)));
            let header = self.definitions.name_table().column_named(&text).map(|column| column.variable.clone());
            let variables = self.parse(&text).map(|formula| formula.variables().to_vec()).unwrap_or_default();
            // In the formula that replaces a column, its name is that column.
            let is_input = |name: &String| name == owner && self.definitions.name_table().column(name).is_some();
            for variable in variables.into_iter().chain(header).filter(|name| !is_input(name)) {
                if let Some((name, text)) = self.named.get_key_value(variable.as_str())
                    && reach.named.insert(name)
                {
                    pending.push((name, (*text).to_owned()));
                }
            }
        }
        reach
    }

    fn next_pass(&self) -> Result<Option<EarlierPass>, CompileError> {
        let keys = self.spec.lookups.values().flat_map(|lookup| lookup.join.compared()).map(|key| ("", key.on.clone()));
        let of_condition = self.reach(condition_of(self.spec).map(|text| ("", text.to_owned())));
        let is_filtered = of_condition.totals.is_empty();
        let (mut needed, mut wanted) = (self.reach(keys).named, of_condition.totals);
        if is_filtered {
            needed.extend(of_condition.named);
            wanted.extend(
                self.formulas()
                    .flat_map(|(name, text)| self.totals_in(text).into_iter().map(move |total| (name, total))),
            );
        }
        self.check_unambiguous(&wanted)?;
        let mut seen = BTreeSet::new();
        wanted.retain(|(_, total)| seen.insert(total.text.clone()));
        let Some((_, first)) = wanted.first() else { return Ok(None) };
        if wanted.len() > REDUCTIONS_MAX {
            let message = format!("the formulas of a job have at most {REDUCTIONS_MAX} totals and window functions");
            return Err(CompileError::Spec { code: Code::BadReduction, message });
        }
        let mut totals = Vec::new();
        let mut windows = Vec::new();
        for (owner, total) in &wanted {
            let reach = self.reach(total.formulas.iter().map(|text| (*owner, text.clone())));
            if reach.totals.is_empty() {
                needed.extend(reach.named);
                match total.kind.clone() {
                    CallKind::Total(total) => totals.push(total),
                    CallKind::Window(window) => windows.push(window?),
                }
            }
        }
        if totals.is_empty() && windows.is_empty() {
            let message = format!("{} depends on its own value", first.text);
            return Err(CompileError::Spec { code: Code::FormulaCycle, message });
        }
        let job = self.job(totals, &needed, is_filtered);
        Ok(Some(match job.reduces() {
            true => EarlierPass::Totals(TotalsPass { job }),
            false => EarlierPass::Windows(job, windows),
        }))
    }

    /// A call is bound by its text, so it must not read a replaced column both in that column's formula and elsewhere.
    fn check_unambiguous(&self, calls: &[(&str, PassCall)]) -> Result<(), CompileError> {
        let mut owners: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        for (owner, call) in calls {
            owners.entry(&call.text).or_default().insert(owner);
        }
        for (owner, call) in calls.iter().filter(|(owner, _)| self.definitions.name_table().column(owner).is_some()) {
            let reads_owner =
                |text: &String| self.parse(text).is_some_and(|own| own.variables().iter().any(|name| name == owner));
            let is_elsewhere = owners[call.text.as_str()].len() > 1;
            if is_elsewhere && call.formulas.iter().any(reads_owner) {
                let message = format!(
                    "{:.80} reads the input {owner} in one formula and the computed {owner} in another; give the computed \
                     column another name",
                    call.text
                );
                return Err(CompileError::Spec { code: Code::BadName, message });
            }
        }
        Ok(())
    }

    /// The job that computes `totals`, with the named formulas in `needed`.
    fn job(&self, totals: Vec<Aggregate>, needed: &BTreeSet<&str>, is_filtered: bool) -> JobSpec {
        let spec = self.spec;
        let mut kind = spec.kind.clone();
        if let JobKind::Map { formula, .. } | JobKind::Sweep { formula, .. } | JobKind::Sample { formula, .. } =
            &mut kind
        {
            formula.clear();
        }
        if let JobKind::Map { condition, .. } = &mut kind {
            condition.take_if(|_| !is_filtered);
        }
        let kept = self.named.iter().filter(|(name, _)| needed.contains(*name));
        JobSpec {
            set: kept.map(|(name, text)| ((*name).to_owned(), (*text).to_owned())).collect(),
            aggregates: totals,
            bindings: spec.bindings.clone(),
            null_types: spec.null_types.clone(),
            symbols: spec.symbols.clone(),
            lookups: spec.lookups.clone(),
            over: spec.over.clone(),
            draws: spec.draws.clone(),
            on_error: spec.on_error,
            exact: spec.exact,
            format: RowFormat::Ndjson,
            deadline_ms: spec.deadline_ms,
            name: Some("totals".into()),
            queue: QueueOptions {
                namespace: spec.queue.namespace.clone(),
                priority: spec.queue.priority,
                cache: spec.queue.cache,
                ..QueueOptions::default()
            },
            ..JobSpec::new(kind)
        }
    }
}
