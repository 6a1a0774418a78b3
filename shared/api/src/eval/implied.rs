//! Completes a request with what its JSON only implies: the values of absent variables, and which variables are lists.

use super::flatten::nulls_like;
use super::mentions::{Mentions, may_read_member};
use super::{EvalRequest, EvalSubject, VARIABLES_MAX};
use quipu_calc::formula::constant;
use quipu_spec::job::{ColumnType, ListVariable, Scalar};
use std::collections::{BTreeMap, BTreeSet};
use std::slice;

/// The maximum number of values that are examined for the absent members of one request. Further variables stay
/// unknown.
const IMPLIED_VALUES_MAX: usize = 1 << 18;
/// Up to this many variables, a linear search is faster than building a set.
const SEARCHED_NAMES_MAX: usize = 32;

/// Variables with their values in each row.
type Given<'a> = BTreeMap<&'a str, &'a [Scalar]>;

fn given(variables: &[(String, Scalar)]) -> impl Iterator<Item = (&str, &[Scalar])> {
    variables.iter().map(|(name, value)| (name.as_str(), slice::from_ref(value)))
}

/// Returns whether a value is a null or a list. Formulas may read members of those that the JSON does not contain.
fn implies_members(value: &Scalar) -> bool {
    matches!(value, Scalar::Empty | Scalar::Tuple(_))
}

/// Returns whether the meaning of a formula may depend on which variables are lists.
fn may_read_element(formula: &str) -> bool {
    let is_quantifier = |word: &[u8]| word.eq_ignore_ascii_case(b"any") || word.eq_ignore_ascii_case(b"all");
    formula.contains('[') || formula.as_bytes().windows(3).any(is_quantifier)
}

/// Finds the members that formulas read but the JSON lacks, because their parent is null, an empty list, or objects
/// without that member.
struct AbsentMembers<'a> {
    /// The declared variables. Only they may be missing from an object; any other missing name is probably a typo.
    declared: BTreeSet<&'a str>,
    values_left: usize,
}

impl AbsentMembers<'_> {
    fn find(&mut self, formulas: &[&str], own: &Given<'_>, shared: &Given<'_>) -> Vec<(String, Vec<Scalar>)> {
        let mentions = Mentions::new(formulas);
        let paths = mentions.paths().iter().map(String::as_str);
        let absent = paths.filter(|path| !own.contains_key(path)).filter_map(|path| {
            let parents = path.rmatch_indices('.').find_map(|(at, _)| own.get(&path[..at]))?;
            // An evaluation's null shadows any shared member, but its list shadows only a member that is a list.
            let shared = shared.get(path).and_then(|values| values.first());
            let hides =
                |own: &Scalar| matches!((own, shared), (Scalar::Empty, _) | (Scalar::Tuple(_), Some(Scalar::Tuple(_))));
            if shared.is_some() && !parents.iter().all(hides) {
                return None;
            }
            let is_declared = shared.is_some() || self.declared.contains(path);
            let mut admits = |value: &Scalar| {
                self.values_left = self.values_left.saturating_sub(1);
                self.values_left > 0 && (is_declared || implies_members(value))
            };
            let values = parents.iter().map(|parent| nulls_like(parent, &mut admits)).collect::<Option<_>>()?;
            Some((path.to_owned(), values))
        });
        absent.take(VARIABLES_MAX).collect()
    }

    /// Adds the implied members to `own`. The `absent` variables get no members, although they are null.
    fn add(&mut self, formulas: &[&str], own: &mut Vec<(String, Scalar)>, absent: &[String], shared: &Given<'_>) {
        if own.iter().any(|(_, value)| implies_members(value)) {
            let mut parents: Given<'_> = given(own).collect();
            parents.extend(absent.iter().map(|name| (name.as_str(), &[][..])));
            let found = self.find(formulas, &parents, shared);
            own.extend(found.into_iter().filter_map(|(name, mut values)| Some((name, values.pop()?))));
        }
    }
}

impl EvalRequest {
    /// Adds the absent members of nulls and lists, and then a null for each absent variable that `types` or the symbols
    /// declare.
    pub(super) fn add_absent(&mut self, types: &BTreeMap<String, ColumnType>) {
        let Self { subject, variables, absent, symbols, .. } = self;
        let lists = symbols.lists.iter().filter(|list| !list.is_inferred).map(|list| &list.name);
        let allowed = symbols.vars_only.iter().flatten().map(|(name, _)| name);
        let typed = types.keys().filter(|name| constant(name).is_none());
        let declared = typed.chain(allowed).chain(lists).map(String::as_str);
        let is_plain =
            matches!(subject, EvalSubject::One(_)) && !variables.0.iter().any(|(_, own)| implies_members(own));
        if !is_plain && subject.formulas().any(may_read_member) {
            let mut members = AbsentMembers { declared: declared.clone().collect(), values_left: IMPLIED_VALUES_MAX };
            match subject {
                EvalSubject::One(_) => {}
                EvalSubject::Rows(formula, columns) => {
                    let own = columns.iter().map(|(name, values)| (name.as_str(), values.as_slice())).collect();
                    let found = members.find(&[formula], &own, &given(&variables.0).collect());
                    columns.extend(found);
                }
                EvalSubject::Many(evaluations) => {
                    let shared = given(&variables.0).collect();
                    evaluations
                        .iter_mut()
                        .for_each(|one| members.add(&[&one.formula], &mut one.variables.0, &[], &shared));
                }
            }
            members.add(&Vec::from_iter(subject.formulas()), &mut variables.0, absent, &Given::new());
            if members.values_left == 0 {
                return;
            }
        }
        let columns = if let EvalSubject::Rows(_, columns) = &*subject { columns.as_slice() } else { &[] };
        let given = variables.0.iter().map(|(name, _)| name).chain(columns.iter().map(|(name, _)| name));
        let is_given = |name: &str| given.clone().take(SEARCHED_NAMES_MAX).any(|own| own == name);
        let mut missing: BTreeSet<&str> = declared.filter(|name| !is_given(name)).collect();
        if missing.is_empty() {
            return;
        }
        for name in given.skip(SEARCHED_NAMES_MAX) {
            missing.remove(name.as_str());
        }
        let formulas = Vec::from_iter(subject.formulas());
        let mentions = Mentions::new(&formulas);
        for name in missing.into_iter().filter(|name| mentions.may_read(name)).take(VARIABLES_MAX) {
            variables.0.push((name.to_owned(), Scalar::Empty));
            absent.push(name.to_owned());
        }
    }

    /// Records each variable whose value is a list in `symbols.lists`, which the parser consults.
    pub(super) fn infer_lists(&mut self) {
        if !self.subject.formulas().any(may_read_element) {
            return;
        }
        let mut all = Vec::from_iter(given(&self.variables.0));
        match &self.subject {
            EvalSubject::One(_) => {}
            EvalSubject::Rows(_, columns) => {
                all.extend(columns.iter().map(|(name, own)| (name.as_str(), own.as_slice())));
            }
            EvalSubject::Many(evaluations) => all.extend(evaluations.iter().flat_map(|one| given(&one.variables.0))),
        }
        let formulas = Vec::from_iter(self.subject.formulas());
        let mentions = Mentions::new(&formulas);
        let lists = all.iter().filter(|(_, values)| values.iter().any(|value| matches!(value, Scalar::Tuple(_))));
        let mut lists: BTreeSet<&str> = lists.map(|(name, _)| *name).filter(|name| mentions.may_read(name)).collect();
        // If a variable is literally named `xs[0]`, brackets after `xs` are part of a name and not an index.
        let bases = all.iter().filter_map(|(name, _)| Some(name.split_once('[')?.0));
        for name in bases.chain(self.symbols.lists.iter().map(|list| list.name.as_str())) {
            lists.remove(name);
        }
        let inferred = |name: &str| ListVariable { name: name.to_owned(), element: None, is_inferred: true };
        self.symbols.lists.extend(lists.into_iter().take(VARIABLES_MAX).map(inferred));
    }
}
