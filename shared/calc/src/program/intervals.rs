//! Decides from a file's statistics that no row can satisfy a condition, and that none fails in it.

use super::sheet::ValueSource;
use quipu_ir::{ColumnInterval, IntervalFormula, RegisterType, TypedFormula};
use quipu_spec::evaluation::FormulaLimits;
use quipu_spec::job::Scalar;
use quipu_table::columnar::{ColumnBounds, RowPredicate};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The maximum number of columns whose null and non-null rows are evaluated separately. Each column doubles the cost.
const SPLIT_COLUMNS_MAX: usize = 3;
/// The maximum number of conjuncts that can fail. Each is evaluated again for every later conjunct.
const FALLIBLE_MAX: usize = 4;
/// The maximum number of computed columns that a predicate evaluates for each page.
const COMPUTED_MAX: usize = 32;

/// A conjunct or a computed column, prepared for the evaluation over statistics.
#[derive(Debug)]
pub(super) struct PushedFormula {
    value: IntervalFormula,
    /// True where the formula is null.
    nulls: Option<IntervalFormula>,
    /// The source of each of the formula's columns. Inputs are identified by their index in a block.
    sources: Vec<ValueSource>,
}

impl PushedFormula {
    pub(super) fn new(typed: TypedFormula, sources: Vec<ValueSource>, limits: &FormulaLimits) -> Arc<Self> {
        let nulls = typed.nulls().map(|nulls| IntervalFormula::new(nulls.clone(), limits));
        Arc::new(Self { value: IntervalFormula::new(typed, limits), nulls, sources })
    }

    /// Returns each column that the formula reads, and whether a null in it makes the result null.
    fn reads(&self) -> impl Iterator<Item = (ValueSource, bool)> {
        self.value.typed().reads().iter().map(|read| (self.sources[read.column], read.is_strict))
    }

    fn is_boolean(&self) -> bool {
        !self.value.typed().is_mixed() && self.value.typed().result_type() == RegisterType::Boolean
    }

    fn may_fail_without_bounds(&self, is_null: Option<bool>) -> bool {
        self.value.evaluate(&|_| ColumnInterval { ends: None, is_null }).may_fail
    }

    /// Returns the bounds of the formula's values, and whether a row may fail.
    fn evaluate<'b>(&self, known: &dyn Fn(ValueSource) -> ColumnInterval<'b>) -> (ColumnBounds, bool) {
        let column = &|column: usize| known(self.sources[column]);
        let is_null = self.reads().any(|(source, is_strict)| is_strict && known(source).is_null == Some(true))
            || self.nulls.as_ref().is_some_and(|nulls| nulls.evaluate(column).ends == Some(always(true)));
        let outcome = self.value.evaluate(column);
        let bounds = match outcome.ends {
            _ if is_null => ColumnBounds::Null,
            Some(ends) if !self.value.typed().is_mixed() => ColumnBounds::Between(ends),
            _ => ColumnBounds::Unknown,
        };
        (bounds, outcome.may_fail)
    }
}

fn always(holds: bool) -> [Scalar; 2] {
    [holds; 2].map(Scalar::Boolean)
}

/// The formulas that run before a condition, by their index in the job. Those that are left out cannot fail, and may
/// have any value.
pub(super) type ComputedColumns = BTreeMap<usize, Arc<PushedFormula>>;

/// Returns a predicate for each of the leading `conjuncts`.
pub(super) fn predicates(
    computed: &ComputedColumns,
    conjuncts: &mut dyn Iterator<Item = Arc<PushedFormula>>,
    has_statistics: &dyn Fn(usize) -> bool,
) -> Vec<Arc<dyn RowPredicate>> {
    let (mut predicates, mut fallible) = (Vec::<Arc<dyn RowPredicate>>::new(), Vec::new());
    // A computed column is evaluated in every row, so its errors count whichever conjunct rejects the row.
    let failing = computed.iter().filter(|(_, formula)| formula.may_fail_without_bounds(None));
    let failing = Vec::from_iter(failing.map(|(index, _)| ValueSource::Formula(*index)));
    for conjunct in conjuncts.take_while(|conjunct| conjunct.is_boolean()) {
        if conjunct.may_fail_without_bounds(None) {
            // Skipped rows are read as nulls.
            if conjunct.may_fail_without_bounds(Some(true)) || fallible.len() == FALLIBLE_MAX {
                break;
            }
            fallible.push(Arc::clone(&conjunct));
        }
        let reads = fallible.iter().chain([&conjunct]).flat_map(|formula| formula.reads());
        let roots = reads.map(|(source, _)| source).chain(failing.iter().copied());
        let Some((computed, columns)) = dependencies(computed, roots.collect()) else { break };
        let columns = Vec::from_iter(columns.into_iter().filter(|column| has_statistics(*column)));
        let mut split = Vec::new();
        for (source, is_strict) in [&conjunct].into_iter().chain(computed.values()).flat_map(|formula| formula.reads())
        {
            let has_bounds = match source {
                ValueSource::Input(column) => has_statistics(column),
                ValueSource::Formula(index) => computed.contains_key(&index),
            };
            if has_bounds && !is_strict && !split.contains(&source) && split.len() < SPLIT_COLUMNS_MAX {
                split.push(source);
            }
        }
        predicates.push(Arc::new(IntervalPredicate { conjunct, fallible: fallible.clone(), computed, columns, split }));
    }
    predicates
}

/// Returns the computed columns and the inputs among `open` and its transitive dependencies, unless they exceed
/// [`COMPUTED_MAX`].
fn dependencies(all: &ComputedColumns, mut open: Vec<ValueSource>) -> Option<(ComputedColumns, BTreeSet<usize>)> {
    let (mut computed, mut inputs) = (ComputedColumns::new(), BTreeSet::new());
    while let Some(source) = open.pop() {
        match source {
            ValueSource::Input(column) => {
                inputs.insert(column);
            }
            ValueSource::Formula(index) => {
                if let Some(formula) = all.get(&index)
                    && computed.insert(index, Arc::clone(formula)).is_none()
                {
                    open.extend(formula.reads().map(|(source, _)| source));
                }
            }
        }
    }
    (computed.len() <= COMPUTED_MAX).then_some((computed, inputs))
}

/// A conjunct of a job's condition.
#[derive(Debug)]
struct IntervalPredicate {
    conjunct: Arc<PushedFormula>,
    /// The conjuncts up to this one that fail for some values. Skipping rows with such values would hide an error.
    fallible: Vec<Arc<PushedFormula>>,
    /// The computed columns that these conjuncts read or that fail for some values, and their dependencies.
    computed: ComputedColumns,
    /// The inputs that these formulas read and that have usable statistics, in ascending order.
    columns: Vec<usize>,
    /// The columns whose null and non-null rows are evaluated separately.
    split: Vec<ValueSource>,
}

impl IntervalPredicate {
    /// Like [`RowPredicate::excludes`], for the rows in which the bits of `nulls` say which `split` columns are null.
    fn excludes_case(&self, stored: &[ColumnBounds], nulls: u32) -> bool {
        let evaluate = |formula: &PushedFormula, computed: &BTreeMap<usize, ColumnBounds>| {
            formula.evaluate(&|source| {
                let is_null = self.split.iter().position(|own| *own == source).map(|bit| nulls >> bit & 1 == 1);
                let bounds = match source {
                    ValueSource::Input(column) => self.columns.binary_search(&column).ok().map(|at| &stored[at]),
                    ValueSource::Formula(index) => computed.get(&index),
                };
                match bounds {
                    Some(ColumnBounds::Between(ends)) => ColumnInterval { ends: Some(ends), is_null },
                    Some(ColumnBounds::Null) => ColumnInterval { ends: None, is_null: Some(true) },
                    _ => ColumnInterval { ends: None, is_null },
                }
            })
        };
        let mut computed = BTreeMap::new();
        for (index, formula) in &self.computed {
            let (bounds, false) = evaluate(formula, &computed) else { return false };
            computed.insert(*index, bounds);
        }
        let (bounds, _) = evaluate(&self.conjunct, &computed);
        let is_rejected = bounds == ColumnBounds::Null || bounds == ColumnBounds::Between(always(false));
        is_rejected && !self.fallible.iter().any(|formula| evaluate(formula, &computed).1)
    }
}

impl RowPredicate for IntervalPredicate {
    fn columns(&self) -> &[usize] {
        &self.columns
    }

    fn excludes(&self, bounds: &[ColumnBounds]) -> bool {
        // Three-valued logic reads a null flag several times, so its intervals are tight only if the flag is known.
        (0..1 << self.split.len()).all(|nulls| self.excludes_case(bounds, nulls))
    }
}
