//! Finds how a job's formulas use each name, such as in a calculation, as a key or for sorting. The analysis works on
//! the formula text, because column types depend on these roles and so nothing can be compiled yet.

use super::occurrences::{Occurrence, WordKind, occurrences};
use quipu_calc::calendar::parse_date;
use quipu_calc::formula::call_sites;
use quipu_calc::ordering::{has_operator, is_computation};
use quipu_calc::reduce::{aggregate_name, split_list};
use quipu_calc::result_list::{key_names, with_complete_groups};
use quipu_calc::syntax::unquoted;
use quipu_calc::table::ColumnRole::{Bounded, Calculated, Compared, Divided, Key, Matched, Picked, Sorted};
use quipu_calc::table::{ColumnRole, ColumnRoles, similar_column, words};
use quipu_spec::evaluation::FormulaLimits;
use quipu_spec::job::{Aggregate, ColumnType, Draw, JobKind, JobSpec, Reduction, SortKey};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// Functions outside `str::` whose first argument is text.
const TEXT_FUNCTIONS: [&str; 8] = ["number", "date_parse", "timestamp_parse", "dec", "int", "float", "len", "is_null"];

type Roles = BTreeSet<ColumnRole>;

/// What a function does with one of its arguments.
#[derive(Clone, Copy)]
struct ArgumentUse {
    roles: &'static [ColumnRole],
    /// Whether the function returns one of the argument's values. If so, the argument also gets the roles of the
    /// function's result.
    is_returned: bool,
}

impl ArgumentUse {
    const CALCULATED: Self = Self { roles: &[Calculated], is_returned: false };
    const COMPARED: Self = Self { roles: &[Compared], is_returned: true };
    const CONVERTED: Self = Self { roles: &[Calculated], is_returned: true };
    const COUNTED: Self = Self { roles: &[Picked], is_returned: false };
    const DISTINCT: Self = Self { roles: &[Key, Picked], is_returned: false };
    const KEY: Self = Self { roles: &[Key], is_returned: false };
    const PICKED: Self = Self { roles: &[Picked], is_returned: true };
    const RANKED: Self = Self { roles: &[Sorted], is_returned: false };
    const RETURNED: Self = Self { roles: &[], is_returned: true };

    fn in_reduction(reduction: &Reduction) -> Self {
        match reduction {
            Reduction::Count => Self::COUNTED,
            Reduction::Distinct => Self::DISTINCT,
            Reduction::First | Reduction::Last => Self::PICKED,
            Reduction::Min | Reduction::Max | Reduction::Top { .. } | Reduction::Bottom { .. } => Self::COMPARED,
            _ => Self::CALCULATED,
        }
    }

    /// Returns how `function`, called with `count` arguments, uses its argument at `index`. Covers only `str` and the
    /// totals and window functions that take text or keys; returns `None` for any other function.
    fn in_call(function: &str, index: usize, count: usize) -> Option<Self> {
        let (value, first_key) = match (function, count) {
            ("str", 1) => (Self::CONVERTED, 1),
            ("count", 1) => (Self::COUNTED, 1),
            ("distinct", 1) => (Self::DISTINCT, 1),
            ("first" | "last", 1) => (Self::PICKED, 1),
            ("min" | "max", 1) | ("cummin" | "cummax", _) => (Self::COMPARED, 1),
            ("cumsum", _) => (Self::CALCULATED, 1),
            ("fill_forward", _) => (Self::PICKED, 1),
            ("over", _) => (Self::RETURNED, 1),
            ("rank" | "dense_rank", _) => (Self::RANKED, 1),
            ("row_number", 1..) => (Self::KEY, 1),
            ("lag" | "lead", _) => (Self::PICKED, 2),
            ("moving_min" | "moving_max", _) => (Self::COMPARED, 2),
            ("moving_sum" | "moving_mean", _) => (Self::CALCULATED, 2),
            _ => return None,
        };
        Some(match index {
            0 => value,
            _ if index < first_key => Self::CALCULATED,
            _ => Self::KEY,
        })
    }

    fn with_result(self, result: &Roles) -> Roles {
        let mut roles: Roles = self.roles.iter().copied().collect();
        if self.is_returned {
            roles.extend(result);
        }
        roles
    }
}

pub(super) struct RoleFinder<'j> {
    limits: &'j FormulaLimits,
    /// The text of each named formula, and the roles of its value.
    named: BTreeMap<String, (&'j str, Roles)>,
    /// The named formulas that must be analysed again, because their results have gained roles.
    pending: BTreeSet<String>,
    columns: ColumnRoles,
}

impl<'j> RoleFinder<'j> {
    /// Returns the roles of the columns of a `map` job whose output is partitioned by `partitions`.
    pub(super) fn find_in_job(spec: &JobSpec, partitions: &[String], limits: &FormulaLimits) -> ColumnRoles {
        RoleFinder::find_in_complete_job(&with_complete_groups(spec), partitions, limits)
    }

    fn find_in_complete_job(spec: &'j JobSpec, partitions: &[String], limits: &'j FormulaLimits) -> ColumnRoles {
        let JobKind::Map { formula, name, condition, .. } = &spec.kind else { return ColumnRoles::new() };
        let computed: Vec<_> = (!formula.is_empty()).then_some((name, formula)).into_iter().chain(&spec.set).collect();
        let named = computed.iter().copied().chain(&spec.lets);
        let named: BTreeMap<_, _> = named.map(|(name, text)| (bare(name), (text.as_str(), Roles::new()))).collect();
        let mut finder = Self { limits, pending: named.keys().cloned().collect(), named, columns: ColumnRoles::new() };
        let drawn = spec.all_draws().flat_map(Draw::formulas);
        condition.iter().chain(drawn).for_each(|text| finder.read(text, "", &[Calculated].into()));
        spec.by.iter().chain(spec.unique.iter().flatten()).for_each(|text| finder.read(text, "", &[Key].into()));
        keys_as_headers(spec).for_each(|header| finder.record(&header, "", &[Key].into()));
        if spec.unique.as_ref().is_some_and(Vec::is_empty) {
            let all = spec.select.is_empty().then_some(ColumnRole::ALL_COLUMNS);
            let columns = spec.select.iter().map(String::as_str).chain(all);
            columns.for_each(|name| finder.record(name, "", &[Key].into()));
        }
        for key in spec.row_sort_keys().iter().chain(&spec.order_by) {
            // A sort key that contains a call or an operator is analysed as a formula, although it may be a header that
            // only looks like a formula.
            if is_computation(&key.column) {
                finder.read(&key.column, "", &[Sorted].into());
            }
            if !has_operator(&key.column) {
                finder.record(spec.old_name(&bare(&key.column)), "", &[Sorted].into());
            }
        }
        for lookup in spec.lookups.values() {
            let schema = &lookup.table.schema;
            for key in &lookup.join.keys {
                let column = similar_column(schema, &bare(&key.column)).map(|index| &schema.columns[index]);
                let is_text = column.is_some_and(|column| column.ty == ColumnType::String);
                finder.read(&key.on, "", &[Key].into_iter().chain((!is_text).then_some(Matched)).collect());
            }
            lookup.join.as_of.iter().for_each(|key| finder.read(&key.on, "", &[Calculated, Bounded].into()));
        }
        let output_roles =
            spec.sort.iter().map(|key| (&key.column, Sorted)).chain(partitions.iter().map(|name| (name, Key)));
        let output_roles =
            Vec::from_iter(output_roles.map(|(name, role)| (spec.old_name(&bare(name)).to_owned(), role)));
        let keys = key_names(spec);
        for (name, role) in &output_roles {
            match keys.iter().position(|key| key.to_lowercase() == name.to_lowercase()) {
                Some(index) => finder.record(&spec.by[index], "", &[*role].into()),
                None if !spec.reduces() => finder.record(name, "", &[*role].into()),
                None => {}
            }
        }
        let group_formulas = || spec.results.iter().filter_map(|result| result.formula.as_ref()).chain(&spec.having);
        let plain = spec.reductions.iter().cloned();
        let plain = plain.map(|reduction| Aggregate { reduction, of: None, with: None, name: None });
        for aggregate in plain.chain(spec.aggregates.iter().cloned()) {
            let name = aggregate_name(&aggregate);
            let mut result: Roles =
                output_roles.iter().filter(|(own, _)| *own == name).map(|(_, role)| *role).collect();
            result.extend(group_formulas().any(|text| calculates_with(text, &name)).then_some(Calculated));
            let roles = ArgumentUse::in_reduction(&aggregate.reduction).with_result(&result);
            aggregate.formulas().for_each(|text| finder.read(text, "", &roles));
            if let (None, [(only, _)]) = (&aggregate.of, &computed[..]) {
                finder.record(only, "", &roles);
            }
        }
        // Analyse the formulas over aggregates and `--having` too, because they can read the group keys.
        for text in group_formulas() {
            finder.read(text, "", &Roles::new());
        }
        while let Some(name) = finder.pending.pop_first() {
            let (text, roles) = finder.named[&name].clone();
            finder.read(text, &name, &roles);
        }
        if spec.symbols.division.is_some() || spec.symbols.end_user {
            finder.columns.values_mut().for_each(|roles| roles.retain(|role| *role != Divided));
        }
        finder.columns
    }

    /// Returns the roles that these formulas and keys give to the names in them.
    pub(super) fn find_in_formulas(formulas: &[&str], keys: &[&str], limits: &'j FormulaLimits) -> ColumnRoles {
        let mut finder = Self { limits, named: BTreeMap::new(), pending: BTreeSet::new(), columns: ColumnRoles::new() };
        formulas.iter().for_each(|text| finder.read(text, "", &Roles::new()));
        keys.iter().for_each(|text| finder.read(text, "", &[Key].into()));
        finder.columns
    }

    /// Adds `roles` to `name`, which the formula named `reader` refers to. If a formula refers to its own name, it
    /// means the input column that the formula replaces.
    fn record(&mut self, name: &str, reader: &str, roles: &Roles) {
        let name = bare(name);
        let named = if name == reader { None } else { self.named.get_mut(&name) };
        match named {
            Some((_, own)) if own.is_superset(roles) => {}
            Some((_, own)) => {
                own.extend(roles);
                self.pending.insert(name);
            }
            None => self.columns.entry(name.to_lowercase()).or_default().extend(roles),
        }
    }

    /// Records the roles of the names in the formula `text`, given that the formula's result has `roles`. `reader` is
    /// the formula's name.
    fn read(&mut self, text: &str, reader: &str, roles: &Roles) {
        let text = text.trim();
        // Record the whole text as a name too, because a header that stands alone needs no backticks.
        self.record(text, reader, roles);
        let is_divided = text.contains(['/', '÷']) || roles.contains(&Divided);
        let roles_at = |range: &Range<usize>| -> Roles {
            let (before, after) =
                (text[..range.start].trim_end_matches(['`', ' ']), text[range.end..].trim_start_matches(['`', ' ']));
            if before.is_empty() && after.is_empty() {
                roles.clone()
            } else if is_text_use(before.trim_end(), after.trim_start()) {
                Roles::new()
            } else {
                let bounded = is_bounded(before, after).then_some(Bounded);
                [Calculated].into_iter().chain(is_divided.then_some(Divided)).chain(bounded).collect()
            }
        };
        let mut calls: Vec<Range<usize>> = Vec::new();
        for site in call_sites(text, self.limits) {
            if calls.last().is_some_and(|outer| site.range.start < outer.end) {
                continue;
            }
            let list = text[site.range.clone()].split_once('(').and_then(|(_, rest)| rest.strip_suffix(')'));
            let arguments = list.and_then(|list| split_list(list).ok()).unwrap_or_default();
            let name = site.name.to_ascii_lowercase();
            let use_of = |index| ArgumentUse::in_call(&name, index, arguments.len());
            let Some(uses) = (0..arguments.len()).map(use_of).collect::<Option<Vec<_>>>() else { continue };
            for (argument, own) in arguments.iter().zip(uses) {
                let ranked = name.ends_with("rank").then(|| SortKey::parse(argument).column);
                self.read(ranked.as_deref().unwrap_or(argument), reader, &own.with_result(&roles_at(&site.range)));
            }
            calls.push(site.range);
        }
        for Occurrence { word, range, kind } in occurrences(text, self.limits) {
            if kind == WordKind::Variable && !calls.iter().any(|call| call.contains(&range.start)) {
                self.record(word, reader, &roles_at(&range));
            }
        }
    }
}

/// Returns each named group key as the text `NAME=FORMULA`, because that whole text may be a column header that
/// contains `=`.
pub(super) fn keys_as_headers(spec: &JobSpec) -> impl Iterator<Item = String> {
    spec.by_names.iter().zip(&spec.by).filter_map(|(name, key)| Some(format!("{}={key}", name.as_ref()?)))
}

/// Returns a name without blanks and backticks around it.
fn bare(name: &str) -> String {
    unquoted(name.trim()).unwrap_or_else(|| name.to_owned()).trim().to_owned()
}

/// Returns whether the formula `text` uses the aggregate result `name` other than as text.
fn calculates_with(text: &str, name: &str) -> bool {
    let is_word =
        |at: usize| name.ends_with(')') || words(text).any(|word| std::ptr::eq(word, &text[at..at + name.len()]));
    let mut uses = text.match_indices(name).map(|(at, _)| at).filter(|at| is_word(*at));
    uses.any(|at| !is_text_use(text[..at].trim_end(), text[at + name.len()..].trim_start()))
}

/// Returns whether a name is an operand of `<`, `>` or `between`, given the formula text `before` and `after` it.
fn is_bounded(before: &str, after: &str) -> bool {
    const SIGNS: [char; 4] = ['<', '>', '≤', '≥'];
    let is_between = |word: Option<&str>| word.is_some_and(|word| word.eq_ignore_ascii_case("between"));
    (before.trim_end_matches('=').ends_with(SIGNS) && !before.ends_with("<>"))
        || (after.starts_with(SIGNS) && !after.starts_with("<>"))
        || is_between(before.split_whitespace().next_back())
        || is_between(after.split_whitespace().find(|word| !word.eq_ignore_ascii_case("not")))
}

/// Returns whether a name is used as text, given the formula text `before` and `after` it. That is so if it is the
/// argument of a text function or is compared with a string literal.
fn is_text_use(before: &str, after: &str) -> bool {
    let call = before.strip_suffix('(').map(|call| call.rsplit(|c: char| !(c.is_alphanumeric() || "_:".contains(c))));
    let takes_text = |function: &str| {
        function.starts_with("str::") || TEXT_FUNCTIONS.iter().any(|own| own.eq_ignore_ascii_case(function))
    };
    let is_argument = after.starts_with([',', ')']) && call.and_then(|mut call| call.next()).is_some_and(takes_text);
    let compared = ["==", "!=", "=", "<>", "≠", "like", "not like"].iter().find_map(|sign| {
        after.split_at_checked(sign.len()).filter(|(own, _)| own.eq_ignore_ascii_case(sign)).map(|(_, rest)| rest)
    });
    let literal = compared.and_then(|rest| rest.trim_start().strip_prefix(['"', '\'']));
    is_argument || literal.is_some_and(|text| text.as_bytes().get(.."2025-01-31".len()).and_then(parse_date).is_none())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn roles(formula: &str) -> Vec<ColumnRole> {
        let all = RoleFinder::find_in_formulas(&[formula], &[], &FormulaLimits::default());
        all.get("x").into_iter().flatten().copied().collect()
    }

    #[test]
    fn column_roles_depend_on_the_enclosing_expressions() {
        for (formula, expected) in [
            ("x", vec![]),
            ("len(`X`) + 1", vec![]),
            ("x + 1", vec![Calculated]),
            ("y + 1 /* x */", vec![]),
            ("x != \"no x\"", vec![]),
            ("x / 2", vec![Calculated, Divided]),
            ("max(x)", vec![Compared]),
            ("1 <= x", vec![Calculated, Bounded]),
            ("x not between 1 and 2", vec![Calculated, Bounded]),
            ("x <> 1", vec![Calculated]),
            ("max(x, 1)", vec![Calculated]),
            ("max(x) - 1", vec![Calculated, Compared]),
            ("distinct(x) * 2", vec![Picked, Key]),
            ("1 + cumsum(y, x)", vec![Key]),
            ("round(moving_mean(y, 3, `x`), 2)", vec![Key]),
            ("cummax(lag(x))", vec![Compared, Picked]),
        ] {
            assert_eq!(roles(formula), expected, "{formula}");
        }
    }
}
