//! Compares evaluation with and without hoisted terms.

use crate::source::{RowSource, SweepSource, parse_axis};
use crate::{Engine, Plan, SUM_LANES};
use quipu_formula::{Formula, FormulaLimits};
use quipu_kernel::budget::ByteBudget;
use quipu_spec::BLOCK_ROWS;
use quipu_spec::block::{Block, Column, RowState, Values};
use quipu_spec::evaluation::TierChoice;
use quipu_spec::job::OnError;
use std::sync::Arc;

const AMPLE_BYTES: u64 = 16 << 20;

/// The lengths of the axes w, i, x and y.
const SHAPES: [[u64; 4]; 14] = [
    [3, 90_000, 2, 49],
    [2, 5, 60, 141],
    [1, 1, 1, 1],
    [1, 1, 1, 9000],
    [1, 1, 40, 5001],
    [3, 5, 7, 301],
    [9, 11, 13, 17],
    [2, 3, 700, 3],
    [5000, 2, 3, 2],
    [1, 2, 1_000_000, 5],
    [300, 1, 257, 1],
    [700, 900, 2, 260],
    [3, 3000, 1500, 100],
    [2, 2, 2, 3_000_000],
];

fn sweep([w, i, x, y]: [u64; 4]) -> SweepSource {
    let axes = [format!("w=0.1:pi/{w}"), format!("i=0:{i}"), format!("x=-1:2.5/{x}"), format!("y=0.5:3/{y}")];
    SweepSource::new(&axes.map(|axis| parse_axis(&axis).unwrap())).unwrap()
}

fn engine(text: &str, sweep: &SweepSource, tier: TierChoice, budget: Option<&Arc<ByteBudget>>) -> Engine {
    let limits = FormulaLimits::default();
    let columns: Vec<_> = sweep.variables().iter().cloned().zip(sweep.column_types().iter().copied()).collect();
    let plan = Plan::new(&Formula::parse(text, &limits).unwrap(), &columns, &[], &limits, tier);
    let mut engine = Engine::new(&Arc::new(plan));
    if let Some(budget) = budget {
        engine.use_grid(sweep, &[0, 1, 2, 3].map(Some), budget);
    }
    engine
}

fn assert_same(ours: &Values, plain: &Values, case: &str) {
    assert!(ours.states == plain.states && ours.errors == plain.errors, "{case}");
    let mut valid = (0..plain.states.len()).filter(|row| plain.states[*row] == RowState::Valid);
    let differs = |row: &usize| match (&ours.column, &plain.column) {
        (Column::Float(ours), Column::Float(plain)) => ours[*row].to_bits() != plain[*row].to_bits(),
        (ours, plain) => ours.get(*row) != plain.get(*row),
    };
    assert_eq!(valid.find(differs), None, "{case}");
}

/// Asserts that hoisting does not change the results. Returns whether `evaluate_grid` handled every block.
fn compare(text: &str, shape: [u64; 4], tier: TierChoice, bytes: u64) -> bool {
    let (sweep, budget) = (sweep(shape), ByteBudget::new("terms", bytes));
    let mut hoisting = engine(text, &sweep, tier, Some(&budget));
    let mut reference = engine(text, &sweep, TierChoice::Interpreter, None);
    let (mut block, mut ours, mut plain, mut is_direct) =
        (Block::default(), Values::default(), Values::default(), true);
    let blocks = sweep.rows().div_ceil(BLOCK_ROWS);
    for number in [0, 1, 24, blocks / 2, blocks - 1].into_iter().filter(|number| *number < blocks) {
        let rows = number * BLOCK_ROWS..sweep.rows().min((number + 1) * BLOCK_ROWS);
        let case = format!("{text} over {shape:?}, rows {rows:?}, {tier:?}, {bytes} bytes");
        sweep.fill(rows.start, (rows.end - rows.start) as usize, &mut block);
        reference.evaluate(&block, None, OnError::Null, &mut plain);
        hoisting.evaluate(&block, None, OnError::Null, &mut ours);
        assert_same(&ours, &plain, &case);
        ours = Values::default();
        if hoisting.evaluate_grid(rows.clone(), &mut ours) {
            assert_same(&ours, &plain, &case);
        } else {
            is_direct = false;
        }
        if let (Some(lanes), Column::Float(floats)) = (hoisting.sum_grid(rows), &plain.column) {
            let mut wanted = [0.0; SUM_LANES];
            floats.iter().enumerate().for_each(|(row, value)| wanted[row % SUM_LANES] += value);
            assert_eq!((lanes, plain.errors.len()), (wanted, 0), "{case}");
        }
    }
    is_direct
}

#[test]
fn hoisting_does_not_change_results() {
    for text in [
        "y",
        "(1.0 - x)^2 + 100.0 * (y - x * x)^2",
        "sin(w) * y + erf(x) / cosh(y) + erf(w + i) * x",
        "erf(w * y) * erf(i * x) + erf(w * x) * erf(i * y) + erf(erf(w) + i + erf(x)) / erf(erf(y) + x + i)",
        "if(sin(x) > 0.1 && i % 3 != 1, w, y) < 1.5 || cos(y) > 0.5",
    ] {
        for shape in SHAPES {
            for (tier, bytes) in
                [(TierChoice::Jit, AMPLE_BYTES), (TierChoice::Jit, 90_000), (TierChoice::Interpreter, AMPLE_BYTES)]
            {
                assert!(compare(text, shape, tier, bytes), "{text} over {shape:?}");
            }
        }
    }
}

#[test]
fn hoisting_preserves_results_of_fallible_nullable_or_mixed_formulas() {
    for text in [
        "100 / (i - 2) + y",
        "unused = 100 / (i - 4); x * y",
        "if(i != 2, 100 / (i - 2), 0) * y",
        "try(100 / i, 7) * y",
        "if(sin(x) > 0.0, y, null)",
        "max(sin(x) * y, 0)",
        "gamma_cdf(w, i) * y",
        "gamma_cdf(w, i + 1) * y",
    ] {
        compare(text, [3, 5, 2, 301], TierChoice::Jit, AMPLE_BYTES);
    }
}

#[test]
#[cfg(feature = "jit")]
fn sum_grid_supports_every_grid_shape() {
    for sweep in SHAPES.map(sweep) {
        let mut engine = engine("x * y", &sweep, TierChoice::Jit, Some(&ByteBudget::new("terms", AMPLE_BYTES)));
        assert!(engine.evaluate_grid(0..1, &mut Values::default()));
        assert!(engine.sum_grid(0..sweep.rows().min(BLOCK_ROWS)).is_some());
    }
}

#[test]
fn only_terms_that_depend_on_every_axis_are_computed_per_row() {
    let text = "(erf(w * i) + gamma_cdf(x, 2.0)) * exp(y / 3.0)";
    for shape in [[30, 30, 30, 5000], [30, 30, 30, 30], [100, 100, 1_000_000, 10]] {
        let budget = ByteBudget::new("terms", AMPLE_BYTES);
        let engine = engine(text, &sweep(shape), TierChoice::Jit, Some(&budget));
        let rest = &engine.grid.as_ref().unwrap().program.rest;
        assert_eq!(rest.instructions().len(), 3, "{shape:?}: {rest}");
        assert!(budget.used() > 0);
        drop(engine);
        assert_eq!(budget.used(), 0);
    }
}
