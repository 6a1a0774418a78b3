//! Chooses the terms of a formula that are computed over a subgrid, instead of for every row.

use super::projection::{AxisSet, Projection};
use quipu_ir::{BinaryOperation, Operation, Register, TypedFormula};

/// The number of subgrid rows in a cache page. A page is computed as a whole.
pub(super) const PAGE_ROWS: u64 = 1024;
/// The minimum stretch length for reading a term directly from its cache. Shorter stretches are copied to a buffer.
pub(super) const STRETCH_ROWS_MIN: u64 = 48;
/// A cache is not enlarged once each cached value is read this many times, because the gain would be negligible.
const READS_ENOUGH: u64 = 1024;
/// The bit that represents all inputs that are not axes.
pub(super) const OTHER_INPUTS: AxisSet = 1 << (AxisSet::BITS - 1);

/// Estimated costs in nanoseconds, in order: generating an axis point, reading a cached value, writing a cached value,
/// starting to copy a stretch, and starting to copy a series of stretches.
const AXIS_NS: f64 = 0.5;
const READ_NS: f64 = 0.2;
const WRITE_NS: f64 = 0.5;
const STRETCH_NS: f64 = 2.0;
const SERIES_NS: f64 = 20.0;

/// Terms that are computed together over one subgrid.
#[derive(Debug)]
pub(super) struct TermGroup {
    axes: AxisSet,
    pub projection: Projection,
    /// The size of each term's cache.
    pub pages: u64,
    /// How many rows of the grid read each computed value.
    reads: u64,
    pub registers: Vec<Register>,
}

impl TermGroup {
    /// Plans a group with the largest useful cache that leaves space for other terms in `bytes`.
    fn new(lens: &[u64], axes: AxisSet, bytes: u64) -> Self {
        let projection = Projection::new(lens, axes);
        let mut sizes = projection.cache_sizes().into_iter();
        let (mut rows, mut reads) = sizes.next().unwrap_or_default();
        while reads < READS_ENOUGH
            && let Some(larger) = sizes.next().filter(|(rows, _)| *rows <= bytes / 4 / size_of::<u64>() as u64)
        {
            (rows, reads) = larger;
        }
        // Add one page, because the cached rows may start in the middle of a page.
        let pages = (rows.div_ceil(PAGE_ROWS) + 1).min(projection.rows().div_ceil(PAGE_ROWS));
        Self { axes, projection, pages, reads, registers: Vec::new() }
    }

    /// Returns the bytes that one term needs: its cache, plus one page for its copy buffer.
    fn term_bytes(&self) -> u64 {
        (self.pages + 1) * PAGE_ROWS * size_of::<u64>() as u64
    }

    /// Returns a term's cost in nanoseconds per grid row after hoisting. `term_ns` is the cost of computing it once.
    fn cost_ns(&self, term_ns: f64) -> f64 {
        let read_ns = match self.projection.stretch() {
            STRETCH_ROWS_MIN.. if self.projection.is_uniform() => 0.0,
            STRETCH_ROWS_MIN.. => READ_NS,
            rows => WRITE_NS + STRETCH_NS / rows as f64 + SERIES_NS / self.projection.series() as f64,
        };
        read_ns + (term_ns + WRITE_NS) / self.reads as f64
    }
}

/// The terms that are hoisted out of a formula, grouped by subgrid.
#[derive(Debug, Default)]
pub(super) struct HoistedTerms {
    pub groups: Vec<TermGroup>,
    /// Operations whose values are unused, but which must still run because they can fail.
    pub checked: Vec<Register>,
}

impl HoistedTerms {
    /// Chooses the largest terms that are worth caching, and deducts their memory from `bytes`. `inputs` has the axes
    /// that each input of `formula` depends on.
    pub(super) fn choose(formula: &TypedFormula, inputs: &[AxisSet], lens: &[u64], bytes: &mut u64) -> Self {
        let (facts, inner) = (axes_and_costs(formula, inputs), inner_axes(lens));
        let mut terms = Self::default();
        // For each register: whether the per-row formula reads it, and whether a hoisted term reads it.
        let (mut is_read, mut is_in_term) = (vec![false; facts.len()], vec![false; facts.len()]);
        formula.results().iter().for_each(|result| is_read[*result as usize] = true);
        for (index, instruction) in formula.instructions().iter().enumerate().rev() {
            let (operation, (axes, cost_ns)) = (instruction.operation, facts[index]);
            if operation.can_fail() && !is_read[index] && !is_in_term[index] {
                terms.checked.push(index as Register);
                is_read[index] = true;
            }
            let is_term =
                !matches!(operation, Operation::Constant(_) | Operation::Binary(BinaryOperation::Argument, ..));
            // Also try the subgrid with all inner axes, whose longer stretches let the term be read in place.
            let subgrids = [axes, if axes & inner == 0 { axes } else { axes | inner }];
            let is_hoisted = is_read[index]
                && is_term
                && axes & OTHER_INPUTS == 0
                && terms.hoist(index as Register, cost_ns, subgrids, lens, bytes);
            for operand in operands(operation) {
                is_read[operand] |= is_read[index] && !is_hoisted;
                is_in_term[operand] |= is_in_term[index] || is_hoisted;
            }
        }
        terms.groups.retain(|group| !group.registers.is_empty());
        terms
    }

    /// Hoists `term` into the cheaper of `subgrids`. Returns false if neither saves time while fitting in `bytes`.
    fn hoist(&mut self, term: Register, cost_ns: f64, subgrids: [AxisSet; 2], lens: &[u64], bytes: &mut u64) -> bool {
        let (mut best, mut least_ns) = (None, cost_ns);
        for axes in subgrids {
            let index = self.groups.iter().position(|group| group.axes == axes).unwrap_or_else(|| {
                self.groups.push(TermGroup::new(lens, axes, *bytes));
                self.groups.len() - 1
            });
            let group = &self.groups[index];
            if group.term_bytes() <= *bytes && group.cost_ns(cost_ns) < least_ns {
                (best, least_ns) = (Some(index), group.cost_ns(cost_ns));
            }
        }
        let Some(index) = best else { return false };
        *bytes -= self.groups[index].term_bytes();
        self.groups[index].registers.push(term);
        true
    }
}

fn operands(operation: Operation) -> impl Iterator<Item = usize> {
    let (operands, count) = operation.operands();
    operands.into_iter().take(count).map(|operand| operand as usize)
}

/// Returns, for each register, the axes that it depends on and the nanoseconds per row that hoisting it would save. The
/// saving includes the cost of operands that no other instruction reads.
fn axes_and_costs(formula: &TypedFormula, inputs: &[AxisSet]) -> Vec<(AxisSet, f64)> {
    let mut readers = vec![0_u32; formula.instructions().len()];
    formula.instructions().iter().flat_map(|own| operands(own.operation)).for_each(|operand| readers[operand] += 1);
    let mut facts: Vec<(AxisSet, f64)> = Vec::with_capacity(readers.len());
    for (register, instruction) in (0..).zip(formula.instructions()) {
        let (mut axes, mut cost_ns) = match instruction.operation {
            Operation::Input(input) => (inputs[input as usize], AXIS_NS),
            _ => (0, formula.own_cost_ns(register)),
        };
        for operand in operands(instruction.operation) {
            axes |= facts[operand].0;
            cost_ns += if readers[operand] == 1 { facts[operand].1 } else { 0.0 };
        }
        facts.push((axes, cost_ns));
    }
    facts
}

/// Returns the fewest trailing axes whose lengths multiply to at least `STRETCH_ROWS_MIN`, or all axes if the grid is
/// smaller. Axes of length 1 are omitted.
fn inner_axes(lens: &[u64]) -> AxisSet {
    let (mut axes, mut rows) = (0, 1);
    for (axis, len) in lens.iter().enumerate().rev() {
        if rows < STRETCH_ROWS_MIN && *len > 1 {
            axes |= 1 << axis;
            rows *= len;
        }
    }
    axes
}
