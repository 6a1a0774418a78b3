//! Finds the totals and window functions in a job's formulas, and decides which of them the next pass computes.

use super::totals::{TotalsPass, candidate, total_type};
use super::windows::{WindowCall, WindowFunction};
use crate::error::CompileError;
use crate::names::{name_table, named_formulas, unnamed_formulas};
use crate::ordering::{formula_of, generated, variable_named, window_order};
use crate::result_list::with_complete_groups;
use crate::row_number::{UNIQUE, bound_windows};
use quipu_formula::{Definitions, Formula, FormulaLimits, FormulaType, Symbols, call_sites, constant, function_named};
use quipu_reduce::{REDUCTIONS_MAX, result_type};
use quipu_spec::error::Code;
use quipu_spec::job::{Aggregate, ColumnType, JobKind, JobSpec, QueueOptions, Reduction, RowFormat, SortKey};
use quipu_spec::lookup::JobLookup;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The maximum number of parsed formulas that a [`Finder`] caches, so that a hostile job cannot exhaust memory.
const CACHED_FORMULAS_MAX: usize = 128;

/// A pass that must run before the formulas of a job.
pub(super) enum EarlierPass {
    Totals(TotalsPass),
    /// A pass that computes these window calls. The job spec holds the named formulas that the calls read.
    Windows(JobSpec, Vec<WindowCall>),
}

/// Returns whether `spec` needs an earlier pass, because it has a window function, `unique`, or an unbound total. If
/// the table's schema is not known yet, returns true whenever an earlier pass might be needed.
pub fn has_earlier_pass(spec: &JobSpec, limits: &FormulaLimits) -> bool {
    let lacks_schema = matches!(&spec.kind, JobKind::Map { schema, .. } if schema.columns.is_empty());
    let spec = with_complete_groups(spec);
    Finder::new(&spec, limits).and_then(|finder| Finder { lacks_schema, ..finder }.first_call()).is_some()
}

/// Whether the key of a lookup reads a window function or a total that is not bound.
pub fn has_call_in_lookup_key(spec: &JobSpec, limits: &FormulaLimits) -> bool {
    Finder::new(spec, limits).is_some_and(|finder| !finder.reach_of_keys(spec.lookups.values()).totals.is_empty())
}

fn condition_of(spec: &JobSpec) -> Option<&str> {
    if let JobKind::Map { condition, .. } = &spec.kind { condition.as_deref() } else { None }
}

/// Returns the key formulas of the job's lookups, if the job allows totals and window functions in them.
fn lookup_keys(spec: &JobSpec) -> impl Iterator<Item = &str> {
    let lookups = if spec.totals_in_lookup_keys { Some(spec.lookups.values()) } else { None };
    lookups.into_iter().flatten().flat_map(|lookup| lookup.join.compared()).map(|key| key.on.as_str())
}

/// A call of a total or window function, whose value an earlier pass computes.
#[derive(Clone)]
pub struct PassCall {
    /// The call as it is written.
    pub text: String,
    /// The row formulas among its arguments.
    pub formulas: Vec<String>,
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
    fn from_window(text: &str, window: Result<WindowCall, CompileError>) -> Self {
        let formulas = window.iter().flat_map(WindowCall::formulas).cloned().collect();
        Self { text: text.to_owned(), formulas, kind: CallKind::Window(window) }
    }

    /// Whether this is a window function, and not a total.
    pub fn is_window(&self) -> bool {
        matches!(self.kind, CallKind::Window(_))
    }

    /// Whether the value depends on the order of the rows.
    pub fn needs_order(&self) -> bool {
        matches!(&self.kind, CallKind::Window(Ok(window)) if window.needs_order())
    }

    /// Returns the call's result type, or `None` if it has no single type. `types` holds the type of each entry of
    /// `self.formulas`.
    pub fn value_type(&self, types: &[FormulaType]) -> Result<Option<ColumnType>, CompileError> {
        match &self.kind {
            CallKind::Total(total) => {
                let is_count = matches!(total.reduction, Reduction::Count | Reduction::Distinct);
                let input = if is_count { Some(ColumnType::Int) } else { types.first().and_then(|ty| ty.in_groups()) };
                Ok(input.map(|input| total_type(&total.reduction, result_type(&total.reduction, input))))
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
pub fn calls_of(spec: &JobSpec, texts: &[&str], limits: &FormulaLimits) -> Vec<Vec<PassCall>> {
    let Some(finder) = Finder::new(spec, limits) else { return Vec::new() };
    texts.iter().map(|text| finder.totals_in(text)).collect()
}

/// The filters that a pass applies to the input rows before it computes its totals or window functions.
#[derive(Clone, Copy, PartialEq)]
enum AppliedFilters {
    None,
    Condition,
    ConditionAndUnique,
}

pub(super) struct Finder<'a> {
    /// Whether the table's schema is unknown. Any argument of a call might then be a column name, even `e` or `2024`.
    lacks_schema: bool,
    spec: &'a JobSpec,
    limits: &'a FormulaLimits,
    definitions: Arc<Definitions>,
    named: BTreeMap<&'a str, &'a str>,
    /// The number of formula nodes that may still be parsed. The budget is needed because nested calls are parsed again
    /// at each nesting level, which a hostile job could exploit.
    nodes_left: Cell<usize>,
    /// The formulas that are already parsed, by their text; `None` for a text that does not parse.
    parsed: RefCell<BTreeMap<String, Option<Formula>>>,
}

/// The named formulas and calls that a set of formulas reads, directly or transitively.
#[derive(Default)]
struct Reach<'a> {
    named: BTreeSet<&'a str>,
    /// The calls of totals and window functions, each with the name of the formula that contains it.
    totals: Vec<(&'a str, PassCall)>,
}

impl<'a> Finder<'a> {
    /// Creates a finder, or returns `None` if the job has no `unique` and no call that could be a total or window
    /// function.
    pub(super) fn new(spec: &'a JobSpec, limits: &'a FormulaLimits) -> Option<Self> {
        let named = named_formulas(spec).map(|(_, text)| text);
        let keys = spec.unique.iter().flatten().chain(spec.order_by.iter().map(|key| &key.column)).map(String::as_str);
        let texts = named.chain(condition_of(spec)).chain(unnamed_formulas(spec)).chain(keys).chain(lookup_keys(spec));
        let sites = texts
            .filter(|text| text.contains('('))
            .flat_map(|text| call_sites(text, limits).into_iter().map(move |site| (site.name, &text[site.range])));
        let is_window = |name: &str, call: &str| WindowFunction::from_call(name, call).is_some();
        let mut calls =
            sites.filter(|(name, call)| quipu_reduce::is_reduction(name) || is_window(name, call)).peekable();
        if calls.peek().is_none() && spec.unique.is_none() {
            return None;
        }
        let mut table = name_table(spec);
        // A formula with `count(*)` or `rank((a + b):desc)` parses only if the text of that call is declared as a
        // variable.
        for (name, call) in calls {
            let is_rank = WindowFunction::from_call(&name, call).is_some_and(WindowFunction::is_rank);
            if call.trim_end_matches([')', ' ']).ends_with('*') || (is_rank && call.contains(':')) {
                table.add_variable(call);
            }
        }
        let definitions = Definitions::from_policy(&spec.symbols, limits, &[]).ok()?.with_names(table);
        let nodes_left = Cell::new(8 * limits.effective().job_nodes_max);
        Some(Self {
            lacks_schema: false,
            spec,
            limits,
            definitions,
            named: named_formulas(spec).collect(),
            nodes_left,
            parsed: RefCell::default(),
        })
    }

    /// Returns the row formulas, each with its name if it has one.
    fn formulas(&self) -> impl Iterator<Item = (&'a str, &'a str)> + use<'a> {
        let unnamed =
            condition_of(self.spec).into_iter().chain(unnamed_formulas(self.spec)).chain(lookup_keys(self.spec));
        named_formulas(self.spec).chain(unnamed.map(|text| ("", text)))
    }

    pub(super) fn first_call(&self) -> Option<String> {
        let first = self.formulas().find_map(|(_, text)| self.totals_in(text).pop()).map(|call| call.text);
        first.or_else(|| self.spec.unique.as_ref().map(|_| UNIQUE.to_owned()))
    }

    /// Returns the formula of each key of `unique`, or `None` if the job does not use `unique`.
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
                keys.extend(inputs.filter(|name| !table.is_indexed(name)).chain(computed).map(String::from));
            }
            if !spec.reduces() {
                let dropped = BTreeSet::from_iter(spec.drop.iter().filter_map(|name| variable_named(spec, name)));
                keys.retain(|key| !dropped.contains(key.as_str()));
            }
        }
        Some(keys.into_iter().map(formula).collect())
    }

    /// Parses a formula, or returns it from the cache. A cache hit also counts against `nodes_left`, so that the budget
    /// bounds the work that callers do on the returned formula too.
    fn parse(&self, text: &str) -> Option<Formula> {
        let nodes_left = self.nodes_left.get().checked_sub(1)?;
        let mut parsed = self.parsed.borrow_mut();
        let formula = parsed.get(text).cloned().unwrap_or_else(|| {
            let formula = Formula::parse_with(text, self.limits, &self.definitions).ok();
            if parsed.len() < CACHED_FORMULAS_MAX {
                parsed.insert(text.to_owned(), formula.clone());
            }
            formula
        });
        self.nodes_left.set(nodes_left.saturating_sub(formula.as_ref().map_or(text.len(), Formula::nodes)));
        formula
    }

    /// Returns the unbound totals and window calls in a formula. An outer call precedes the calls nested in its
    /// arguments.
    fn totals_in(&self, text: &str) -> Vec<PassCall> {
        // Text that equals a column header is not a call, even if it looks like one. Tables that Quipu writes have
        // headers such as `sum(qty)`.
        let is_header = |text: &str| self.definitions.name_table().column_named(text).is_some();
        let Some(formula) = self.parse(text) else { return Vec::new() };
        if !text.contains('(') || is_header(text) {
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
                // Skip the first argument of `over`, such as `sum(x)` in `over(sum(x), g)`: it is not a total.
                continue;
            }
            if is_bound(call) || bound_windows(self.spec).any(|bound| bound == call) {
                skipped_to = skipped_to.max(call_end);
            }
            let is_taken = call_end <= skipped_to || self.definitions.names().any(|name| name == site.name);
            if let Some(function) = WindowFunction::from_call(&site.name, call)
                && !is_taken
            {
                let is_constant = |key: &str| {
                    quipu_formula::parse_spelled_literal(key).is_ok()
                        && !is_header(key)
                        && self.parse(key).is_some_and(|own| own.variables().is_empty())
                };
                let mut window = WindowCall::parse(call, function, &self.spec.bindings)
                    .and_then(|window| window.without_constant_keys(&is_constant));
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
                totals.push(PassCall::from_window(call, window));
            }
            let is_possible = !is_taken && self.nodes_left.get() > 0 && quipu_reduce::is_reduction(&site.name);
            let Some(total) = is_possible.then(|| candidate(&site.name, call)).flatten() else { continue };
            let is_aggregated = |argument: Formula| {
                let columns: Vec<_> =
                    argument.variables().iter().filter(varies).map(|name| (name.clone(), ColumnType::Float)).collect();
                let is_local = argument.variables().iter().any(|name| formula.assigned().contains(name));
                // The call is not a total if its one argument may be a tuple, because a built-in function treats a
                // tuple as its argument list. Over a column, `any` and `all` are always totals.
                let symbols = Symbols::new(&columns, &self.spec.bindings, &self.spec.symbols);
                let may_be_tuple = function_named(&site.name).is_ok_and(|info| !matches!(info.name, "any" | "all"))
                    && argument.value_type(&symbols) == FormulaType::Any;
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

    /// Collects the named formulas and calls that the `pending` formulas read, transitively. Each entry of `pending`
    /// holds a formula's name, its text, and whether the calls in that text are collected.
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
            // A window call that is parsed as a variable still depends on the formulas that its arguments read.
            let windows = variables.iter().filter_map(|call| {
                let function = WindowFunction::from_call(call.split_once('(')?.0.trim(), call)?;
                WindowCall::parse(call, function, &self.spec.bindings).ok()
            });
            for window in windows {
                pending.extend(window.formulas().map(|text| (owner, text.clone(), has_calls)));
            }
            // In a formula that replaces a column, the formula's own name refers to the original column.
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

    /// If `variable` refers to a column of a lookup, returns that lookup.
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

    pub(super) fn next_pass(&self) -> Result<Option<EarlierPass>, CompileError> {
        let mut needed = BTreeSet::new();
        let (filters, mut wanted) = self.wanted_calls(&mut needed);
        let order = window_order(self.spec);
        let order_reach = self.reach(order.iter().map(|key| ("", key.column.clone())));
        // `order_by` applies to a window call that needs an order, unless the call is used in a key of `order_by`. Such
        // a call processes the rows in input order.
        let is_ordered =
            |call: &PassCall| call.needs_order() && order_reach.totals.iter().all(|(_, own)| own.text != call.text);
        if wanted.iter().any(|(_, call)| is_ordered(call)) {
            wanted.extend(order_reach.totals.iter().cloned());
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
            if reach.totals.is_empty() && (order_reach.totals.is_empty() || !is_ordered(total)) {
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
        let order = if order_reach.totals.is_empty() && has_windows { order } else { Vec::new() };
        if !order.is_empty() {
            needed.extend(order_reach.named.iter());
        }
        let mut lookups = self.spec.lookups.clone();
        let mut keys_reach = self.reach_of_keys(lookups.values());
        if !keys_reach.totals.is_empty() {
            // Drop each lookup whose key contains an unbound call. This pass does not read such a lookup, and could not
            // compute its key.
            lookups.retain(|_, lookup| self.reach_of_keys([&*lookup]).totals.is_empty());
            keys_reach = self.reach_of_keys(lookups.values());
        }
        needed.extend(keys_reach.named);
        let job = JobSpec { lookups, ..self.job(totals, &needed, filters, order) };
        Ok(Some(if job.reduces() {
            EarlierPass::Totals(TotalsPass { job })
        } else {
            EarlierPass::Windows(job, windows)
        }))
    }

    /// Returns the unbound calls to compute next, and the filters to apply before them. Calls in the condition come
    /// first, then those of `unique`, then those in all other formulas. Adds the named formulas that the applied
    /// filters read to `needed`.
    fn wanted_calls(&self, needed: &mut BTreeSet<&'a str>) -> (AppliedFilters, Vec<(&'a str, PassCall)>) {
        let condition_reach = self.reach(condition_of(self.spec).map(|text| ("", text.to_owned())));
        if !condition_reach.totals.is_empty() {
            return (AppliedFilters::None, condition_reach.totals);
        }
        needed.extend(condition_reach.named);
        if let Some(keys) = self.unique_keys() {
            let mut keys_reach = self.reach(keys.iter().map(|key| ("", key.clone())));
            if bound_windows(self.spec).all(|call| call != UNIQUE) {
                keys_reach.totals.push(("", PassCall::from_window(UNIQUE, WindowCall::unique(keys))));
                return (AppliedFilters::Condition, keys_reach.totals);
            }
            needed.extend(keys_reach.named);
        }
        let calls =
            self.formulas().flat_map(|(name, text)| self.totals_in(text).into_iter().map(move |call| (name, call)));
        (AppliedFilters::ConditionAndUnique, calls.collect())
    }

    /// Rejects a call such as `sum(x)` that appears both in the formula that replaces column `x` and in another
    /// formula. The two occurrences read different values of `x`, but would get the same result, because calls are
    /// bound by their text.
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

    /// Returns the job spec of a pass that computes `totals`. It includes the named formulas in `needed`, and has no
    /// lookups.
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
        if let JobKind::Map { condition, .. } = &mut kind
            && filters == AppliedFilters::None
        {
            *condition = None;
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
