//! Warns when a total or window function covers different rows than a user who knows SQL would expect.
//!
//! Totals and window functions ignore `--by` and `--sort`. If `--where` reads them, they also ignore `--where`. Each
//! check in this module looks for a sign that the job's author assumed otherwise.

use super::windows::WindowCall;
use super::{JobProgram, sort_column};
use crate::names::named_formulas;
use crate::ordering::window_order;
use crate::result_list::aggregate_of;
use crate::row_number::ROW_NUMBER;
use crate::windows::WindowFunction;
use quipu_formula::{Formula, call_sites, constant, viewed_column};
use quipu_reduce::split_list;
use quipu_spec::job::{Aggregate, ColumnType, JobKind, Reduction, SortKey};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of conjuncts, aggregates or sort keys that a check examines. This bounds the work, because each
/// of them may depend on every formula of the job.
const PARTS_MAX: usize = 64;
/// The functions with two meanings: with one argument they are a total over all rows, and with several arguments they
/// combine those arguments within a row.
const COMBINING: [&str; 5] = ["sum", "mean", "median", "min", "max"];
/// Words that suggest that an int column is a key rather than a quantity.
const KEY_WORDS: &str = "account batch branch category class cluster code cohort customer day department dept group grp \
                         id key month product quarter region segment shop site store team type user week year zip zone";

/// The input columns, totals and window calls that a set of formulas reads, directly or through named formulas.
#[derive(Default)]
struct Reads<'a> {
    /// The names of the per-row input variables.
    inputs: BTreeSet<String>,
    totals: BTreeSet<String>,
    windows: Vec<&'a WindowCall>,
}

/// The named formulas and window calls of a job, collected to check which rows its totals and window functions cover.
struct Scopes<'a> {
    job: &'a JobProgram,
    /// The text and the variables of each named formula.
    named: BTreeMap<&'a str, (&'a str, Vec<String>)>,
    windows: Vec<&'a WindowCall>,
}

impl JobProgram {
    /// Returns warnings about the rows that the job's totals and window functions cover.
    pub(super) fn scope_notes(&self) -> Vec<String> {
        let mut notes = Vec::from_iter(self.spec.formulas().find_map(|text| self.key_as_operand(text)));
        if let Some(scopes) = Scopes::new(self) {
            notes.extend(scopes.filter_of_groups());
            notes.extend(scopes.filter_beside_call());
            notes.extend(scopes.aggregate_of_distinct().or_else(|| scopes.call_within_aggregate()));
            notes.extend(scopes.sort_after_window(&self.spec.sort));
            notes.extend(scopes.key_as_ranked());
        }
        notes
    }

    /// Returns a warning if a client will sort the output by `keys`, but the job's window functions read the rows in
    /// input order.
    pub fn sort_note(&self, keys: &[SortKey]) -> Option<String> {
        Scopes::new(self)?.sort_after_window(keys)
    }

    /// Warns about `sum(x, store)` written by analogy with `cumsum(x, store)`, where `store` is meant as a group key
    /// but is added to `x`. The check is a heuristic, because only a column's name suggests whether it is a key or an
    /// operand.
    fn key_as_operand(&self, text: &str) -> Option<String> {
        if !text.contains(',') {
            return None;
        }
        let is_defined = |name: &str| self.definitions.names().any(|own| own == name);
        let mut sites = call_sites(text, &self.limits).into_iter();
        sites.find_map(|site| {
            if !COMBINING.contains(&site.name.as_str()) { return None; }
            let call = &text[site.range];
            let arguments = split_list(call.split_once('(')?.1.strip_suffix(')')?).ok()?;
            let (value, keys) =
                arguments.split_first().filter(|(_, keys)| !keys.is_empty() && !is_defined(&site.name))?;
            let is_key = |key: &&str| {
                // `sum(a, b)` is suspicious whatever `b` is called, because a sum of two values is usually written with
                // `+`.
                let is_odd_sum = site.name == "sum" && keys.len() == 1;
                self.is_int_input(key) && !are_alike(value, key) && (is_odd_sum || is_key_name(key))
            };
            let is_varying = quipu_formula::parse_literal(value).is_err() && !is_key_name(value);
            (is_varying && keys.iter().all(is_key)).then(|| {
                let (name, value, keys) = (&site.name, value.trim(), keys.iter().map(|key| key.trim()));
                let keys = keys.collect::<Vec<_>>();
                format!(
                    "{call:.80} combines its arguments within each row: for each group, write over({name}({value:.80}), \
                     {:.80}); if the row is meant, write ({:.40}) in parentheses",
                    keys.join(", "),
                    keys[0]
                )
            })
        })
    }

    fn is_int_input(&self, text: &str) -> bool {
        match self.definitions.name_table().column_named(text) {
            Some(column) => column.ty == ColumnType::Int,
            None => self.variables.iter().any(|(name, ty)| name == text.trim() && *ty == ColumnType::Int),
        }
    }
}

/// Splits a name into its words, in lower case and without digits.
fn words(name: &str) -> Vec<String> {
    let mut spaced = String::new();
    for letter in name.chars() {
        if letter.is_uppercase() && spaced.ends_with(char::is_lowercase) {
            spaced.push(' ');
        }
        spaced.push(if letter.is_alphabetic() { letter } else { ' ' });
    }
    spaced.split_whitespace().map(str::to_lowercase).collect()
}

fn is_key_name(name: &str) -> bool {
    words(name).last().is_some_and(|last| KEY_WORDS.split(' ').any(|word| word == last))
}

/// Whether two names seem to belong to one series, such as `q1` and `q2`, `net_eu` and `net_us`, or `a` and `b`.
fn are_alike(first: &str, second: &str) -> bool {
    let (first, second) = (words(first), words(second));
    let letter = |words: &[String]| match words {
        [word] if word.len() == 1 => word.bytes().next(),
        _ => None,
    };
    let are_neighbours = letter(&first).zip(letter(&second)).is_some_and(|(first, second)| first.abs_diff(second) <= 2);
    are_neighbours || second.is_empty() || first.iter().any(|word| second.contains(word))
}

impl<'a> Scopes<'a> {
    /// Collects the job's named formulas and window calls. Returns `None` if it has neither totals nor window
    /// functions.
    fn new(job: &'a JobProgram) -> Option<Self> {
        let scans = job.window_passes().iter().flat_map(|pass| &pass.scans);
        let windows: Vec<&WindowCall> = scans.flat_map(|scan| &scan.calls).collect();
        if windows.is_empty() && super::totals::bound_total(job.spec()).is_none() {
            return None;
        }
        let mut scopes = Self { job, named: BTreeMap::new(), windows };
        scopes.named = named_formulas(&job.spec).map(|(name, text)| (name, (text, scopes.variables(text)))).collect();
        Some(scopes)
    }

    fn parse(&self, text: &str) -> Option<Formula> {
        Formula::parse_with(text, &self.job.limits, &self.job.definitions).ok()
    }

    /// Returns the variables that a formula or column header reads. A total or window call counts as a variable whose
    /// name is the call's text.
    fn variables(&self, text: &str) -> Vec<String> {
        self.parse(&self.job.argument(text)).map(|formula| formula.variables().to_vec()).unwrap_or_default()
    }

    fn reads_of(&self, texts: &[String]) -> Reads<'a> {
        self.reads(texts.iter().flat_map(|text| self.variables(text)), |_| true)
    }

    /// Returns the inputs, totals and window calls that `variables` refer to. A named formula is searched recursively
    /// only if `enters` returns true for its text.
    fn reads(&self, variables: impl IntoIterator<Item = String>, enters: impl Fn(&str) -> bool) -> Reads<'a> {
        let (mut reads, mut seen, mut pending) = (Reads::default(), BTreeSet::new(), Vec::from_iter(variables));
        while let Some(name) = pending.pop() {
            if !seen.insert(name.clone()) {
                continue;
            }
            let input = viewed_column(&name).unwrap_or(&name);
            let is_input = self.job.variables.iter().any(|(own, _)| own == input);
            // Use the method `spec()`, because the field `spec` lacks the bindings of totals that are null. All
            // placeholders for uncomputed totals are null.
            let is_bound = self.job.spec().bindings.iter().any(|(own, _)| *own == name);
            if let Some((text, variables)) = self.named.get(name.as_str()) {
                if enters(text) {
                    pending.extend(variables.iter().cloned());
                }
                reads.inputs.extend(is_input.then(|| input.to_owned()));
            } else if let Some(window) = self.windows.iter().find(|window| window.text == name) {
                reads.windows.push(window);
            } else if is_bound && name.ends_with(')') {
                reads.totals.insert(name);
            } else if is_input || !(is_bound || constant(&name).is_some()) {
                reads.inputs.insert(input.to_owned());
            }
        }
        reads
    }

    fn condition(&self) -> Option<Formula> {
        let JobKind::Map { condition, .. } = &self.job.spec.kind else { return None };
        self.parse(condition.as_ref()?)
    }

    /// Warns about `--by g --where 'sum(x) > 50'`, where the condition has the same value for all rows.
    fn filter_of_groups(&self) -> Option<String> {
        if self.job.spec.by.is_empty() {
            return None;
        }
        let condition = self.condition()?;
        condition.variables_by_test().into_iter().take(PARTS_MAX).find_map(|variables| {
            let reads = self.reads(variables.into_iter().map(String::from), |_| true);
            if !reads.inputs.is_empty() || !reads.windows.is_empty() {
                return None;
            }
            let total = reads.totals.first()?;
            Some(format!(
                "--where: {total:.80} covers all rows, not each group; to filter groups, write --having \
                 '{total:.80} > ..'"
            ))
        })
    }

    /// Warns about `--where 'g == "a" && x > lag(x)'`, where `lag` also sees the rows that the other conjunct drops.
    fn filter_beside_call(&self) -> Option<String> {
        let conjuncts = self.condition()?.conjuncts(&self.job.limits, &self.job.definitions)?;
        let reads = |conjunct: &Formula| self.reads(conjunct.variables().to_vec(), |_| true);
        let all: Vec<Reads<'_>> = conjuncts.iter().take(PARTS_MAX).map(reads).collect();
        let filters = all.iter().filter(|reads| reads.windows.is_empty() && reads.totals.is_empty());
        let filtered: BTreeSet<&String> =
            filters.flat_map(|reads| &reads.inputs).filter(|name| *name != ROW_NUMBER).collect();
        // A call of `over` in the condition needs no warning, since a condition such as `x > mean(x)` has the same
        // meaning in SQL and pandas. The exception is a call that an output column also uses, because that column's
        // values change when `--where` reads the call. `shown` holds the calls of the output columns.
        let shown = self.reads(self.job.spec.set.keys().cloned(), |_| true);
        let is_cut = |window: &&&WindowCall| {
            // Two kinds of conjunct need no warning: a predicate on the window's group keys, which drops whole groups,
            // and a predicate on the argument of `lag` or `lead`, because `lag(x) < 0 && x > 0` is meant to compare
            // adjacent rows.
            let is_shift = matches!(window.function, WindowFunction::Lag | WindowFunction::Lead);
            let mut harmless = self.reads_of(&window.keys).inputs;
            harmless.extend(self.reads_of(if is_shift { &window.values } else { &[] }).inputs);
            let is_shown = || shown.windows.iter().any(|own| own.text == window.text);
            (window.function != WindowFunction::Over || is_shown())
                && filtered.iter().any(|name| !harmless.contains(*name))
        };
        let window = all.iter().flat_map(|reads| &reads.windows).take(PARTS_MAX).find(is_cut).map(|call| &call.text);
        let total = all.iter().flat_map(|reads| &reads.totals).find(|total| shown.totals.contains(*total));
        let call = window.or(if filtered.is_empty() { None } else { total })?;
        Some(format!(
            "--where reads {call:.80}, which therefore also covers the rows that the rest of --where drops; apply the two \
             tests in separate commands, in the order that you mean"
        ))
    }

    /// Warns about `count(distinct(x))`, which SQL reads as `COUNT(DISTINCT x)`. Here the inner call is a total.
    fn aggregate_of_distinct(&self) -> Option<String> {
        let totals = Vec::from_iter(self.job.spec().bindings.iter().filter_map(|(name, _)| aggregate_of(name)));
        self.job.spec.aggregates.iter().take(PARTS_MAX).find_map(|outer| {
            let call = outer.of.as_deref()?.trim();
            let is_call =
                |total: &&Aggregate| total.reduction == Reduction::Distinct && total.name.as_deref() == Some(call);
            let value = totals.iter().find(is_call)?.of.as_deref()?;
            let remedy = match outer.reduction {
                Reduction::Count => format!("for COUNT(DISTINCT ..), write {call:.80} alone"),
                _ => format!("to aggregate each value once, give --unique with {value:.80} and any keys of --by"),
            };
            Some(format!(
                "{call:.80} within an aggregate is one number, the count of distinct values in all rows; {remedy}"
            ))
        })
    }

    /// Warns about `--by s --reduce 'mean(z - median(z))'`, where the inner call ignores the groups.
    fn call_within_aggregate(&self) -> Option<String> {
        let spec = &*self.job.spec;
        let keys = Some(spec.by.join(",")).filter(|keys| !keys.is_empty())?;
        // Do not warn about a named formula that consists of a single call: by naming it, the user shows that all rows
        // are meant.
        let is_call = |text: &str| {
            let text = text.trim();
            self.job.spec().bindings.iter().any(|(name, _)| name == text)
                || self.windows.iter().any(|call| call.text == text)
        };
        let has_default = !spec.reductions.is_empty() || spec.aggregates.iter().any(|own| own.of.is_none());
        let computed = self.named.iter().filter(|(name, _)| has_default && !spec.lets.contains_key(**name));
        let computed = computed.filter(|(name, _)| spec.by.iter().all(|key| key.trim() != **name));
        let arguments = spec.aggregates.iter().flat_map(|aggregate| aggregate.formulas()).map(String::as_str);
        let texts: Vec<&str> = arguments.chain(computed.map(|(name, _)| *name)).take(PARTS_MAX).collect();
        let reads = self.reads(texts.iter().flat_map(|text| self.variables(text)), |text| !is_call(text));
        let unsummed = spec.aggregates.iter().filter(|aggregate| aggregate.reduction != Reduction::Sum);
        let unsummed = unsummed.flat_map(|aggregate| aggregate.formulas()).take(PARTS_MAX);
        let unsummed = self.reads(unsummed.flat_map(|text| self.variables(text)), |text| !is_call(text));
        // Do not warn about a total that is only used as a divisor in a sum: `sum(x / sum(x))` deliberately computes
        // each group's share of the whole.
        let is_share = |total: &str| {
            let is_divisor = |text: &str| text.match_indices(total).all(|(at, _)| text[..at].trim_end().ends_with('/'));
            (total.starts_with("sum") || total.starts_with("count"))
                && !unsummed.totals.contains(total)
                && texts.iter().copied().chain(self.named.values().map(|(text, _)| *text)).all(is_divisor)
        };
        if let Some(total) = reads.totals.iter().find(|total| !is_share(total)) {
            return Some(format!(
                "{total:.80} within an aggregate covers all rows, not each group; write over({total:.80}, {keys:.80}), \
                 or {} if all rows are meant",
                self.advice_to_name(total)
            ));
        }
        let window =
            reads.windows.iter().find(|window| window.keys.is_empty() && window.function != WindowFunction::Over)?;
        Some(format!(
            "{:.80} within an aggregate runs across the groups; give it the keys of --by, as in cumsum(X, {keys:.40}) or \
             lag(X, 1, {keys:.40}), or {} if all rows are meant",
            window.text,
            self.advice_to_name(&window.text)
        ))
    }

    /// Returns the advice to move `call` into a `--let`. For `--set 'x=x - mean(x)'`, also advises renaming the new
    /// `x`, because the `--let` would otherwise read the new `x` and form a cycle.
    fn advice_to_name(&self, call: &str) -> String {
        let has_call =
            |name: &&str| self.named.get(*name).is_some_and(|(_, reads)| reads.iter().any(|own| own == call));
        match quipu_table::words(call).find(has_call) {
            Some(name) => format!("give the new {name:.40} another name and name the call with --let"),
            None => "name it with --let".to_owned(),
        }
    }

    /// Warns about `--sort day --set 'c=cumsum(qty)'`, where the window function sees the rows before they are sorted.
    fn sort_after_window(&self, keys: &[SortKey]) -> Option<String> {
        if keys.is_empty() || self.job.spec.reduces() {
            return None;
        }
        let inputs = self.job.variables.iter().map(|(name, _)| name.as_str());
        let names: Vec<&str> = self.named.keys().copied().chain(inputs).collect();
        let variable_of = |key: &SortKey| match sort_column(key, &names) {
            Ok(index) => names[index].to_owned(),
            Err(_) => self.job.argument(&key.column),
        };
        let sorted: Vec<(Reads<'_>, String)> = keys
            .iter()
            .take(PARTS_MAX)
            .map(variable_of)
            .map(|name| (self.reads([name.clone()], |_| true), name))
            .collect();
        let is_in_input_order =
            |window: &&&WindowCall| window.needs_order() && window.function != WindowFunction::Unique;
        // With `order_by`, no warning is needed: only the window functions that `order_by` itself reads use the input
        // order.
        if !self.job.spec.order_by.is_empty() {
            return None;
        }
        let window = self.windows.iter().filter(is_in_input_order).find(|window| {
            // Ignore sort keys that are the window's group keys. The sort is stable, so they do not change the order
            // within a group.
            let grouped: BTreeSet<String> = window.keys.iter().map(|key| self.job.argument(key)).collect();
            let reorders = |reads: &Reads<'_>| !reads.windows.is_empty() || !reads.inputs.is_subset(&grouped);
            let first = sorted.iter().find(|(reads, name)| !grouped.contains(name) && reorders(reads));
            first.is_some_and(|(reads, _)| reads.windows.is_empty() && !reads.inputs.contains(ROW_NUMBER))
        })?;
        Some(format!(
            "{:.80} reads the rows in input order, and --sort applies afterwards; write --order-by instead of --sort, \
             which orders both",
            window.text
        ))
    }

    /// Warns about `--set 'r=rank(region)' --order-by price` written by analogy with SQL's
    /// `PARTITION BY region ORDER BY price`.
    fn key_as_ranked(&self) -> Option<String> {
        let order = window_order(&self.job.spec);
        let first = order.first()?;
        let is_key = |text: &str| {
            let column = self.job.definitions.name_table().column_named(text);
            let is_ordered = |variable: &str| order.iter().any(|key| key.column == variable);
            column.is_some_and(|own| !is_ordered(&own.variable) && (own.ty == ColumnType::String || is_key_name(text)))
        };
        self.windows.iter().filter(|call| call.function.is_rank() && call.keys.is_empty()).find_map(|call| {
            let ranked = &call.order.first().filter(|key| is_key(&key.column))?.column;
            let direction = if first.descending { ":desc" } else { "" };
            Some(format!(
                "{:.80} ranks the values of {ranked:.40}, whatever --order-by says; to rank within each group, write \
                 rank({:.40}{direction}, {ranked:.40})",
                call.text, first.column
            ))
        })
    }
}
