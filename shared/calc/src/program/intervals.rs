//! Decides from a file's statistics that no row can satisfy a condition, and that none fails in it.

use quipu_ir::{ColumnInterval, IntervalFormula, RegisterType, TypedFormula};
use quipu_spec::evaluation::FormulaLimits;
use quipu_table::columnar::{ColumnBounds, RowPredicate};
use std::sync::Arc;

/// The maximum number of columns whose null and non-null rows are evaluated separately. Each column doubles the cost.
const SPLIT_COLUMNS_MAX: usize = 3;
/// The maximum number of conjuncts that can fail. Each is evaluated again for every later conjunct.
const FALLIBLE_MAX: usize = 4;

/// Returns a predicate for each of the leading `conjuncts`, which are lowered for the table's columns.
pub(super) fn predicates(
    conjuncts: &mut dyn Iterator<Item = TypedFormula>,
    has_statistics: &dyn Fn(usize) -> bool,
    limits: &FormulaLimits,
) -> Vec<Arc<dyn RowPredicate>> {
    let (mut predicates, mut fallible) = (Vec::<Arc<dyn RowPredicate>>::new(), Vec::new());
    for typed in conjuncts.take_while(|typed| !typed.is_mixed() && typed.result_type() == RegisterType::Boolean) {
        let nulls = typed.nulls().map(|nulls| IntervalFormula::new(nulls.clone(), limits));
        let value = Arc::new(IntervalFormula::new(typed, limits));
        let may_fail = |is_null| value.evaluate(&|_| ColumnInterval { ends: None, is_null }).may_fail;
        if may_fail(None) {
            // Skipped rows are read as nulls.
            if may_fail(Some(true)) || fallible.len() == FALLIBLE_MAX {
                break;
            }
            fallible.push(Arc::clone(&value));
        }
        let split = value.typed().reads().iter().filter(|read| has_statistics(read.column) && !read.is_strict);
        let split = split.take(SPLIT_COLUMNS_MAX).map(|read| read.column).collect();
        let reads = fallible.iter().chain([&value]).flat_map(|formula| formula.typed().reads());
        let mut columns = Vec::from_iter(reads.map(|read| read.column).filter(|column| has_statistics(*column)));
        columns.sort_unstable();
        columns.dedup();
        predicates.push(Arc::new(IntervalPredicate { value, nulls, fallible: fallible.clone(), columns, split }));
    }
    predicates
}

/// A conjunct of a job's condition.
#[derive(Debug)]
struct IntervalPredicate {
    value: Arc<IntervalFormula>,
    /// True where the conjunct is null.
    nulls: Option<IntervalFormula>,
    /// The conjuncts up to this one that fail for some values. Skipping rows with such values would hide an error.
    fallible: Vec<Arc<IntervalFormula>>,
    /// The columns that these formulas read and that have usable statistics, in ascending order.
    columns: Vec<usize>,
    /// The columns whose null and non-null rows are evaluated separately.
    split: Vec<usize>,
}

impl RowPredicate for IntervalPredicate {
    fn columns(&self) -> &[usize] {
        &self.columns
    }

    fn excludes(&self, bounds: &[ColumnBounds]) -> bool {
        // Three-valued logic reads a null flag several times, so its intervals are tight only if the flag is known.
        // Evaluate one case for each subset of the `split` columns, assuming that this subset is null.
        (0..1 << self.split.len()).all(|case: u32| {
            let column = &|column: usize| {
                let is_null = self.split.iter().position(|own| *own == column).map(|bit| case >> bit & 1 == 1);
                match self.columns.binary_search(&column).map(|position| &bounds[position]) {
                    Ok(ColumnBounds::Between(ends)) => ColumnInterval { ends: Some(ends), is_null },
                    Ok(ColumnBounds::Null) => ColumnInterval { ends: None, is_null: Some(true) },
                    _ => ColumnInterval { ends: None, is_null },
                }
            };
            let reads = self.value.typed().reads();
            let is_rejected = reads.iter().any(|read| read.is_strict && column(read.column).is_null == Some(true))
                || self.value.evaluate(column).value == Some(false)
                || self.nulls.as_ref().is_some_and(|nulls| nulls.evaluate(column).value == Some(true));
            is_rejected && !self.fallible.iter().any(|formula| formula.evaluate(column).may_fail)
        })
    }
}
