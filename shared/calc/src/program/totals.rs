//! Totals: aggregates of a whole column within a row formula, as in `qty / sum(qty)`.
//!
//! A job cannot compute its own totals. Its client runs a [`TotalsPass`] first, which binds each total as a variable whose
//! name is the text of the call. Rows are filtered by the condition, and then by `unique`. A total covers the rows that reach the
//! first filter that reads it, or else those that pass both.
//! [Window functions](crate::windows) are found and ordered in the same way, but are stages of their job. A formula that reads
//! a lookup also reads its keys, which may have either if [`JobSpec::totals_in_lookup_keys`] is set.

pub use super::nesting::check_nesting;
use super::nesting::windows_too_deep;
use super::windows::{WindowCall, WindowFunction, WindowPass, has_window_call};
use super::{JobProgram, scalar_of_json};
use crate::error::CompileError;
use crate::names::{name_table, named_formulas, unnamed_formulas};
use crate::ordering::{formula_of, generated, variable_named, window_order};
use crate::result_list::{aggregate_of, with_complete_groups};
use crate::row_number::{UNIQUE, bound_windows};
use quipu_formula::{Definitions, Formula, FormulaLimits, FormulaType, Symbols, call_sites, constant, function_named};
use quipu_reduce::{REDUCTIONS_MAX, result_type, split_list};
use quipu_spec::error::Code;
use quipu_spec::evaluation::TierChoice;
use quipu_spec::job::{
    Aggregate, ColumnType, JobKind, JobSpec, QuantileMethod, QueueOptions, Reduction, RowFormat, Scalar, SortKey,
};
use quipu_spec::lookup::JobLookup;
use quipu_spec::stage::WINDOW_LEVELS_MAX;
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// What must be computed before the formulas of a job.
enum EarlierPass {
    Totals(TotalsPass),
    /// Window calls, with a job that has the named formulas that they read.
    Windows(JobSpec, Vec<WindowCall>),
}

/// Adds a lookup for the values of each window function, up to the first total that is not bound. Returns their passes, and
/// that of the total.
pub(super) fn bind_windows(
    spec: &mut JobSpec,
    limits: &FormulaLimits,
    tier: TierChoice,
) -> Result<(Vec<WindowPass>, Option<TotalsPass>), CompileError> {
    check_nesting(spec, limits)?;
    let mut passes = Vec::new();
    loop {
        let pass = match Finder::new(spec, limits).map_or(Ok(None), |finder| finder.next_pass())? {
            None => return Ok((passes, None)),
            Some(EarlierPass::Totals(totals)) => return Ok((passes, Some(totals))),
            Some(EarlierPass::Windows(..)) if passes.len() == usize::from(WINDOW_LEVELS_MAX) => {
                return Err(windows_too_deep());
            }
            Some(EarlierPass::Windows(job, calls)) => WindowPass::new(job, calls, limits, tier)?,
        };
        spec.lookups.extend(pass.scans.iter().map(|scan| (scan.name.clone(), scan.lookup.clone())));
        passes.push(pass);
    }
}

/// Returns whether `spec` has a window function, `unique`, or an unbound total. If its table has no schema yet, returns
/// whether it may have one.
pub fn has_earlier_pass(spec: &JobSpec, limits: &FormulaLimits) -> bool {
    let lacks_schema = matches!(&spec.kind, JobKind::Map { schema, .. } if schema.columns.is_empty());
    let spec = with_complete_groups(spec);
    Finder::new(&spec, limits).and_then(|finder| Finder { lacks_schema, ..finder }.first_call()).is_some()
}

/// Whether the key of a lookup reads a window function or a total that is not bound.
pub fn has_call_in_lookup_key(spec: &JobSpec, limits: &FormulaLimits) -> bool {
    Finder::new(spec, limits).is_some_and(|finder| !finder.reach_of_keys(spec.lookups.values()).totals.is_empty())
}

/// Whether [`JobSpec::totals_in_lookup_keys`] may change the meaning of a job, judging only by the text of its keys.
pub(crate) fn may_call_in_lookup_key(spec: &JobSpec) -> bool {
    let keys = spec.lookups.values().flat_map(|lookup| lookup.join.compared());
    keys.filter(|key| key.on.contains('(')).any(|key| {
        call_sites(&key.on, &FormulaLimits::CEILING).into_iter().any(|site| {
            let call = &key.on[site.range];
            WindowFunction::of_call(&site.name, call).is_some()
                || (quipu_reduce::is_reduction(&site.name) && candidate(&site.name, call).is_some())
        })
    })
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
        let complete = with_complete_groups(spec);
        if Finder::new(&complete, limits).is_none() {
            return Ok(None);
        }
        let (_, pass) = bind_windows(&mut complete.into_owned(), limits, TierChoice::Auto)?;
        // The job of the pass computes the windows that it reads.
        Ok(pass.map(|mut pass| {
            pass.job.lookups.retain(|name, _| spec.lookups.contains_key(name));
            pass
        }))
    }

    /// Binds the totals in `spec` to the values in the `output` of [`Self::job`].
    ///
    /// # Errors
    /// `output` is not the output of this pass.
    pub fn bind(&self, spec: &mut JobSpec, output: &[u8], limits: &FormulaLimits) -> Result<(), CompileError> {
        let document: serde_json::Value = serde_json::from_slice(output)
            .map_err(|error| CompileError::Spec { code: Code::BadPartial, message: format!("read totals: {error}") })?;
        self.bind_document(spec, &document, limits)
    }

    fn bind_document(
        &self,
        spec: &mut JobSpec,
        document: &serde_json::Value,
        limits: &FormulaLimits,
    ) -> Result<(), CompileError> {
        for (name, ty) in JobProgram::compile(&self.job, limits, TierChoice::Auto)?.result_shape().aggregates() {
            let value = &document["result"][name];
            let total = self.job.aggregates.iter().find(|total| total.name.as_ref() == Some(name));
            let ty = ty.map(|ty| total.map_or(ty, |total| total_type(&total.reduction, ty)));
            bind_total(spec, name, scalar_of_json(value, ty), if value.is_null() { ty } else { None });
        }
        Ok(())
    }
}

/// Returns the type of a total whose reduction has this `result` type. An empty column counts as strings, and its sum is 0.
fn total_type(reduction: &Reduction, result: ColumnType) -> ColumnType {
    if matches!((reduction, result), (Reduction::Sum, ColumnType::String)) { ColumnType::Int } else { result }
}

/// Binds the total whose text is `name`. `null_type` is its type if its value is null.
pub(crate) fn bind_total(spec: &mut JobSpec, name: &str, value: Scalar, null_type: Option<ColumnType>) {
    spec.bindings.push((name.to_owned(), value));
    spec.null_types.extend(null_type.map(|ty| (name.to_owned(), ty)));
    spec.symbols.vars_only.iter_mut().for_each(|allowed| allowed.push((name.to_owned(), None)));
}

/// Returns `spec` with each unbound total as a null of its type, and the passes that would compute them. Such a job can be
/// checked and explained without reading a row.
///
/// # Errors
/// [`TotalsPass::next`] fails, or a pass does not compile.
pub fn with_placeholders(spec: &JobSpec, limits: &FormulaLimits) -> Result<(JobSpec, Vec<TotalsPass>), CompileError> {
    let (mut spec, mut passes) = (spec.clone(), Vec::new());
    while let Some(pass) = TotalsPass::next(&spec, limits)? {
        pass.bind_document(&mut spec, &serde_json::Value::Null, limits)?;
        passes.push(pass);
    }
    Ok((spec, passes))
}

/// Returns the text of a total in `spec` that is not bound.
pub fn unbound_total(spec: &JobSpec, limits: &FormulaLimits) -> Option<String> {
    if has_window_call(spec) {
        // Whether a call is a total may depend on the type of a window function.
        TotalsPass::next(spec, limits).ok()??.job.aggregates.pop()?.name
    } else {
        unbound_call(spec, limits)
    }
}

/// Returns the text of a window function in `spec`, or of a total that is not bound.
pub fn unbound_call(spec: &JobSpec, limits: &FormulaLimits) -> Option<String> {
    let spec = with_complete_groups(spec);
    Finder::new(&spec, limits)?.first_call()
}

/// Returns the text of a total that is bound in `spec`.
pub fn bound_total(spec: &JobSpec) -> Option<&str> {
    spec.bindings.iter().map(|(name, _)| name.as_str()).find(|name| name.ends_with(')') && aggregate_of(name).is_some())
}

fn condition_of(spec: &JobSpec) -> Option<&str> {
    if let JobKind::Map { condition, .. } = &spec.kind { condition.as_deref() } else { None }
}

/// Returns the keys of lookups whose calls are totals and window functions.
fn lookup_keys(spec: &JobSpec) -> impl Iterator<Item = &str> {
    spec.lookups
        .values()
        .filter(|_| spec.totals_in_lookup_keys)
        .flat_map(|lookup| lookup.join.compared())
        .map(|key| key.on.as_str())
}

/// Returns the aggregate for a call of `name` in a row formula, judging only by its text.
pub(super) fn candidate(name: &str, call: &str) -> Option<Aggregate> {
    let arguments = split_list(call.split_once('(')?.1.strip_suffix(')')?).ok()?;
    // A built-in function with several arguments combines them within the row.
    if arguments.len() == 1 || function_named(name).is_err() { exact_aggregate(call) } else { None }
}

/// Returns the aggregate that `call` is, if it names what it reduces and gives one value.
pub(super) fn exact_aggregate(call: &str) -> Option<Aggregate> {
    let is_one_value = |reduction: &Reduction| result_type(reduction, ColumnType::Int) != ColumnType::String;
    let mut aggregate = aggregate_of(call).filter(|own| own.of.is_some() && is_one_value(&own.reduction))?;
    // A formula cannot indicate that a value is an estimate, so its quantiles are exact.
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
pub(crate) struct PassCall {
    pub(crate) text: String,
    pub(crate) formulas: Vec<String>,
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

impl PassCall {
    fn of_window(text: &str, window: Result<WindowCall, CompileError>) -> Self {
        let formulas = window.iter().flat_map(WindowCall::formulas).cloned().collect();
        Self { text: text.to_owned(), formulas, kind: CallKind::Window(window) }
    }

    pub(crate) fn is_window(&self) -> bool {
        matches!(self.kind, CallKind::Window(_))
    }

    pub(crate) fn needs_order(&self) -> bool {
        matches!(&self.kind, CallKind::Window(Ok(window)) if window.needs_order())
    }

    /// Returns the call's result type, if it has a single one. `types` has one entry for each of its formulas.
    pub(crate) fn value_type(&self, types: &[FormulaType]) -> Result<Option<ColumnType>, CompileError> {
        match &self.kind {
            CallKind::Total(total) => {
                let is_count = matches!(total.reduction, Reduction::Count | Reduction::Distinct);
                let of = if is_count { Some(ColumnType::Int) } else { types.first().and_then(|ty| ty.in_groups()) };
                Ok(of.map(|of| total_type(&total.reduction, result_type(&total.reduction, of))))
            }
            CallKind::Window(window) => {
                let window = window.as_ref().map_err(CompileError::clone)?;
                let (values, others) = types.split_at(window.values.len());
                Ok(quipu_table::columnar::default_type(&window.value_type(values, &others[window.keys.len()..])?))
            }
        }
    }
}

/// Returns the totals and window functions in each of `texts`, which are formulas of `spec`.
pub(crate) fn calls_of(spec: &JobSpec, texts: &[&str], limits: &FormulaLimits) -> Vec<Vec<PassCall>> {
    let Some(finder) = Finder::new(spec, limits) else { return Vec::new() };
    texts.iter().map(|text| finder.totals_in(text)).collect()
}

/// The filters that rows pass before a total or window function sees them.
#[derive(Clone, Copy, PartialEq)]
enum AppliedFilters {
    None,
    Condition,
    ConditionAndUnique,
}

struct Finder<'a> {
    /// Whether the table's schema is unknown. Any argument may then be a header, even `e` or `2024`.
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
    /// The calls, each with the name of the formula that contains it.
    totals: Vec<(&'a str, PassCall)>,
}

impl<'a> Finder<'a> {
    /// Returns `None` if no formula of the job has a call that could be a total.
    fn new(spec: &'a JobSpec, limits: &'a FormulaLimits) -> Option<Self> {
        let named = named_formulas(spec).map(|(_, text)| text);
        let keys = spec.unique.iter().flatten().chain(spec.order_by.iter().map(|key| &key.column)).map(String::as_str);
        let texts = named.chain(condition_of(spec)).chain(unnamed_formulas(spec)).chain(keys).chain(lookup_keys(spec));
        let sites = texts
            .filter(|text| text.contains('('))
            .flat_map(|text| call_sites(text, limits).into_iter().map(move |site| (site.name, &text[site.range])));
        let is_window = |name: &str, call: &str| WindowFunction::of_call(name, call).is_some();
        let mut calls =
            sites.filter(|(name, call)| quipu_reduce::is_reduction(name) || is_window(name, call)).peekable();
        if calls.peek().is_none() && spec.unique.is_none() {
            return None;
        }
        let mut table = name_table(spec);
        // No formula with `count(*)` or `rank((a + b):desc)` parses unless that is a variable.
        for (name, call) in calls {
            let is_rank = WindowFunction::of_call(&name, call).is_some_and(WindowFunction::is_rank);
            if call.trim_end_matches([')', ' ']).ends_with('*') || (is_rank && call.contains(':')) {
                table.add_variable(call);
            }
        }
        let definitions = Definitions::from_policy(&spec.symbols, limits, &[]).ok()?.with_names(table);
        let nodes_left = Cell::new(8 * limits.effective().job_nodes_max);
        Some(Self { lacks_schema: false, spec, limits, definitions, named: named_formulas(spec).collect(), nodes_left })
    }

    /// Returns the row formulas, each with its name if it has one.
    fn formulas(&self) -> impl Iterator<Item = (&'a str, &'a str)> + use<'a> {
        let unnamed =
            condition_of(self.spec).into_iter().chain(unnamed_formulas(self.spec)).chain(lookup_keys(self.spec));
        named_formulas(self.spec).chain(unnamed.map(|text| ("", text)))
    }

    fn first_call(&self) -> Option<String> {
        let first = self.formulas().find_map(|(_, text)| self.totals_in(text).pop()).map(|call| call.text);
        first.or_else(|| self.spec.unique.as_ref().map(|_| UNIQUE.to_owned()))
    }

    /// Returns the formulas of the keys of `unique`, if the job has it.
    fn unique_keys(&self) -> Option<Vec<String>> {
        let (spec, table) = (self.spec, self.definitions.name_table());
        let variable = |text: &str| table.column_named(text).map_or(text.trim(), |column| &column.variable).to_owned();
        let formula = |text: String| if self.named.contains_key(text.as_str()) { formula_of(&text) } else { text };
        let mut keys = Vec::from_iter(spec.unique.as_ref()?.iter().map(|key| variable(key)));
        if keys.is_empty() {
            keys.extend(spec.select.iter().map(|name| variable(name)));
            if keys.is_empty() {
                let columns = if let JobKind::Map { schema, .. } = &spec.kind { &schema.columns[..] } else { &[] };
                let computed = self.named.keys().copied().filter(|name| !spec.lets.contains_key(*name));
                let inputs = columns.iter().map(|column| column.variable.as_str()).chain(generated(spec));
                keys.extend(inputs.chain(computed).map(String::from));
            }
            if !spec.reduces() {
                let dropped = BTreeSet::from_iter(spec.drop.iter().filter_map(|name| variable_named(spec, name)));
                keys.retain(|key| !dropped.contains(key.as_str()));
            }
        }
        Some(keys.into_iter().map(formula).collect())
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
        let Some(formula) = self.parse(text) else { return Vec::new() };
        if is_header(text) {
            return Vec::new();
        }
        let is_bound = |name: &str| self.spec.bindings.iter().any(|(bound, _)| bound == name);
        let is_column = |name: &str| self.definitions.name_table().column(name).is_some();
        let varies = |name: &&String| {
            is_column(name) || self.named.contains_key(name.as_str()) || !(is_bound(name) || constant(name).is_some())
        };
        let (mut totals, mut skipped_to, mut follows_over) = (Vec::new(), 0, false);
        for site in call_sites(text, self.limits) {
            let (call_end, call) = (site.range.end, &text[site.range]);
            if std::mem::take(&mut follows_over) {
                // The aggregate of `over` is not a total.
                continue;
            }
            if is_bound(call) || bound_windows(self.spec).any(|bound| bound == call) {
                skipped_to = skipped_to.max(call_end);
            }
            let is_taken = call_end <= skipped_to || self.definitions.names().any(|name| name == site.name);
            if let Some(function) = WindowFunction::of_call(&site.name, call)
                && !is_taken
            {
                let mut window = WindowCall::parse(call, function, &self.spec.bindings);
                follows_over = function == WindowFunction::Over && window.is_ok();
                let read: Vec<Formula> = if formula.assigned().is_empty() {
                    Vec::new()
                } else {
                    window.iter().flat_map(WindowCall::formulas).filter_map(|text| self.parse(text)).collect()
                };
                if let Some(name) =
                    read.iter().flat_map(Formula::variables).find(|name| formula.assigned().contains(name))
                {
                    let message =
                        format!("{call:.80} cannot read {name}, which its formula assigns; compute it with --let");
                    window = Err(CompileError::Spec { code: Code::BadName, message });
                }
                totals.push(PassCall::of_window(call, window));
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
        self.reach_from(roots.into_iter().map(|(owner, text)| (owner, text, true)).collect())
    }

    /// Follows the `pending` formulas. Each has its name, its text, and whether its own calls count.
    fn reach_from(&self, mut pending: Vec<(&'a str, String, bool)>) -> Reach<'a> {
        let (mut reach, mut seen) = (Reach::default(), BTreeSet::new());
        while let Some((owner, text, has_calls)) = pending.pop() {
            if !seen.insert((owner, text.clone(), has_calls)) {
                continue;
            }
            if has_calls {
                reach.totals.extend(self.totals_in(&text).into_iter().map(|total| (owner, total)));
            }
            let header = self.definitions.name_table().column_named(&text).map(|column| column.variable.clone());
            let variables = self.parse(&text).map(|formula| formula.variables().to_vec()).unwrap_or_default();
            // A window function that reads as a variable still needs the formulas that its arguments read.
            let windows = variables.iter().filter_map(|call| {
                let function = WindowFunction::of_call(call.split_once('(')?.0.trim(), call)?;
                WindowCall::parse(call, function, &self.spec.bindings).ok()
            });
            for window in windows {
                pending.extend(window.formulas().map(|text| (owner, text.clone(), has_calls)));
            }
            // In the formula that replaces a column, its name is that column.
            let is_input = |name: &String| name == owner && self.definitions.name_table().column(name).is_some();
            for variable in variables.into_iter().chain(header).filter(|name| !is_input(name)) {
                if let Some((name, text)) = self.named.get_key_value(variable.as_str())
                    && reach.named.insert(name)
                {
                    pending.push((name, (*text).to_owned(), true));
                }
                if let Some(lookup) = self.lookup_of(&variable) {
                    pending.extend(
                        lookup.join.compared().map(|key| ("", key.on.clone(), self.spec.totals_in_lookup_keys)),
                    );
                }
            }
        }
        reach
    }

    /// Returns the lookup whose column `variable` is.
    fn lookup_of(&self, variable: &str) -> Option<&'a JobLookup> {
        let spec = self.spec;
        if let Some((name, column)) = variable.split_once('.') {
            let lookup = spec.lookups.get(name)?;
            return lookup.table.schema.columns.iter().any(|own| own.variable == column).then_some(lookup);
        }
        let lookup = spec.lookups.get(variable)?;
        let is_hidden = self.named.contains_key(variable)
            || self.definitions.name_table().column(variable).is_some()
            || generated(spec).any(|name| name == variable)
            || spec.bindings.iter().any(|(name, _)| name == variable);
        (!is_hidden).then_some(lookup)
    }

    fn reach_of_keys<'l>(&self, lookups: impl IntoIterator<Item = &'l JobLookup>) -> Reach<'a> {
        let keys = lookups.into_iter().flat_map(|lookup| lookup.join.compared());
        self.reach_from(keys.map(|key| ("", key.on.clone(), self.spec.totals_in_lookup_keys)).collect())
    }

    fn next_pass(&self) -> Result<Option<EarlierPass>, CompileError> {
        let mut needed = BTreeSet::new();
        let (filters, mut wanted) = self.wanted_calls(&mut needed);
        let order = window_order(self.spec);
        let of_order = self.reach(order.iter().map(|key| ("", key.column.clone())));
        // A call that the order itself reads takes the rows in input order.
        let is_ordered =
            |call: &PassCall| call.needs_order() && of_order.totals.iter().all(|(_, own)| own.text != call.text);
        if wanted.iter().any(|(_, call)| is_ordered(call)) {
            wanted.extend(of_order.totals.iter().cloned());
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
            if reach.totals.is_empty() && (of_order.totals.is_empty() || !is_ordered(total)) {
                needed.extend(reach.named);
                match total.kind.clone() {
                    CallKind::Total(total) => totals.push(total),
                    CallKind::Window(window) => {
                        windows.push(window?.ordered(if is_ordered(total) { &order } else { &[] })?);
                    }
                }
            }
        }
        if totals.is_empty() && windows.is_empty() {
            let message = format!("{} depends on its own value", first.text);
            return Err(CompileError::Spec { code: Code::FormulaCycle, message });
        }
        let has_windows = !windows.is_empty() || bound_windows(self.spec).next().is_some();
        let order = if of_order.totals.is_empty() && has_windows { order } else { Vec::new() };
        if !order.is_empty() {
            needed.extend(of_order.named.iter());
        }
        let mut lookups = self.spec.lookups.clone();
        let mut of_keys = self.reach_of_keys(lookups.values());
        if !of_keys.totals.is_empty() {
            // This pass reads no lookup whose key still waits for a call, and could not compute that key.
            lookups.retain(|_, lookup| self.reach_of_keys([&*lookup]).totals.is_empty());
            of_keys = self.reach_of_keys(lookups.values());
        }
        needed.extend(of_keys.named);
        let job = JobSpec { lookups, ..self.job(totals, &needed, filters, order) };
        Ok(Some(if job.reduces() {
            EarlierPass::Totals(TotalsPass { job })
        } else {
            EarlierPass::Windows(job, windows)
        }))
    }

    /// Returns the unbound calls of the first filter that has any, or else all others. Adds the named formulas that the earlier
    /// filters read to `needed`.
    fn wanted_calls(&self, needed: &mut BTreeSet<&'a str>) -> (AppliedFilters, Vec<(&'a str, PassCall)>) {
        let of_condition = self.reach(condition_of(self.spec).map(|text| ("", text.to_owned())));
        if !of_condition.totals.is_empty() {
            return (AppliedFilters::None, of_condition.totals);
        }
        needed.extend(of_condition.named);
        if let Some(keys) = self.unique_keys() {
            let mut of_keys = self.reach(keys.iter().map(|key| ("", key.clone())));
            if bound_windows(self.spec).all(|call| call != UNIQUE) {
                of_keys.totals.push(("", PassCall::of_window(UNIQUE, WindowCall::unique(keys))));
                return (AppliedFilters::Condition, of_keys.totals);
            }
            needed.extend(of_keys.named);
        }
        let calls =
            self.formulas().flat_map(|(name, text)| self.totals_in(text).into_iter().map(move |call| (name, call)));
        (AppliedFilters::ConditionAndUnique, calls.collect())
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

    /// Returns the job that computes `totals`, with the named formulas in `needed` and without lookups.
    fn job(
        &self,
        totals: Vec<Aggregate>,
        needed: &BTreeSet<&str>,
        filters: AppliedFilters,
        order_by: Vec<SortKey>,
    ) -> JobSpec {
        let spec = self.spec;
        let mut kind = spec.kind.clone();
        if let JobKind::Map { formula, .. } | JobKind::Sweep { formula, .. } | JobKind::Sample { formula, .. } =
            &mut kind
        {
            formula.clear();
        }
        if let JobKind::Map { condition, .. } = &mut kind {
            condition.take_if(|_| filters == AppliedFilters::None);
        }
        let kept = self.named.iter().filter(|(name, _)| needed.contains(*name));
        JobSpec {
            set: kept.map(|(name, text)| ((*name).to_owned(), (*text).to_owned())).collect(),
            aggregates: totals,
            totals_in_lookup_keys: spec.totals_in_lookup_keys,
            unique: if filters == AppliedFilters::ConditionAndUnique { self.unique_keys() } else { None },
            order_by,
            bindings: spec.bindings.clone(),
            null_types: spec.null_types.clone(),
            symbols: spec.symbols.clone(),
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
