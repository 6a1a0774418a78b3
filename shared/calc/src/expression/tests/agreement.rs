//! Checks that single-row evaluation is bit-identical to every other tier, errors included.

use crate::{ColumnRef, ColumnType, Compiler, ErrorCode, Scalar, TierChoice, ValueRef};
use proptest::collection::vec;
use proptest::prelude::{ProptestConfig, any, prop_assert, proptest};

const FLOATS: [f64; 14] = [
    f64::NAN,
    0.0,
    -0.0,
    f64::INFINITY,
    f64::NEG_INFINITY,
    5e-324,
    -2.2e-308,
    1.0,
    -1.5,
    2.5,
    1e300,
    f64::MAX,
    0.3,
    -7.25,
];
const INTS: [i64; 12] = [i64::MIN, i64::MAX, -1, 0, 1, 2, 63, 64, -64, 3_037_000_500, 1 << 52, -4_503_599_627_370_497];
/// Enough rows to exercise the block-based tiers.
const ROWS: usize = 24;

/// Generates a formula of a given type from random bytes.
struct Writer<'b>(std::slice::Iter<'b, u8>);

impl Writer<'_> {
    fn choose<'t>(&mut self, options: &[&'t str]) -> &'t str {
        options[usize::from(self.0.next().copied().unwrap_or(0)) % options.len()]
    }

    /// Replaces `F`, `I` and `B` in a pattern by formulas of floats, ints and booleans.
    fn write(&mut self, pattern: &str, depth: usize) -> String {
        let mut text = String::new();
        for letter in pattern.chars() {
            match letter {
                'F' | 'I' | 'B' => text.push_str(&self.write_typed(letter, depth)),
                other => text.push(other),
            }
        }
        text
    }

    fn write_typed(&mut self, ty: char, depth: usize) -> String {
        let leaves: &[&str] = match ty {
            'F' => &["x", "y", "2.5", "0.0", "x"],
            'I' => &["i", "j", "3", "0", "63", "i"],
            _ => &["b", "true", "b"],
        };
        let inner: &[&str] = match ty {
            'F' => &[
                "(F + F)",
                "(F - I)",
                "(I * F)",
                "(F / F)",
                "(F % F)",
                "(F ^ I)",
                "(-F)",
                "math::abs(F)",
                "math::sin(F)",
                "math::sqrt(F)",
                "floor(F)",
                "round(F)",
                "min(F, F)",
                "max(F, F, F)",
                "if(B, F, F)",
                "math::atan2(F, I)",
                "round(F, 2)",
                "mod(F, F)",
                "median(F, F, I)",
                "clamp(F, F, F)",
            ],
            'I' => &[
                "(I + I)",
                "(I - I)",
                "(I * I)",
                "(I / I)",
                "(I % I)",
                "(-I)",
                "math::abs(I)",
                "bitand(I, I)",
                "bitnot(I)",
                "shl(I, I)",
                "shr(I, I)",
                "min(I, I)",
                "max(I, I)",
                "if(B, I, I)",
                "bitxor(I, I)",
                "mod(I, I)",
                "floor_div(I, I)",
                "gcd(I, I)",
                "sign(I)",
                "sum(I, I, I)",
            ],
            _ => &[
                "(F < F)",
                "(I >= F)",
                "(I < I)",
                "(I == I)",
                "(F != F)",
                "(B && B)",
                "(B || B)",
                "(!B)",
                "(B == B)",
                "math::is_nan(F)",
                "if(B, B, B)",
            ],
        };
        if depth == 0 {
            return self.choose(leaves).into();
        }
        let pattern = self.choose(&[leaves, inner, inner].concat());
        self.write(pattern, depth - 1)
    }
}

fn compiler() -> Compiler {
    let columns = [
        ("x", ColumnType::Float),
        ("y", ColumnType::Float),
        ("i", ColumnType::Int),
        ("j", ColumnType::Int),
        ("b", ColumnType::Boolean),
    ];
    columns.into_iter().fold(Compiler::new(), |compiler, (name, ty)| compiler.column(name, ty))
}

fn same(a: &Scalar, b: &Scalar) -> bool {
    match (a, b) {
        (Scalar::Float(a), Scalar::Float(b)) => a.to_bits() == b.to_bits(),
        (a, b) => a == b,
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn row_evaluator_agrees_with_every_execution_tier(
        choices in vec(any::<u8>(), 40), ty in 0_usize..4, edges in vec((0_usize..14, 0_usize..14, 0_usize..12, 0_usize..12, any::<bool>()), ROWS),
    ) {
        let pattern = ["F", "I", "B", "i = I; x = F; if(B, x + F, F * i)"][ty];
        let text = Writer(choices.iter()).write(pattern, 4);
        let expression = compiler().compile(&text).unwrap();
        prop_assert!(expression.inner.row.is_some(), "{text} has no intermediate representation");
        let x: Vec<f64> = edges.iter().map(|edge| FLOATS[edge.0]).collect();
        let y: Vec<f64> = edges.iter().map(|edge| FLOATS[edge.1]).collect();
        let i: Vec<i64> = edges.iter().map(|edge| INTS[edge.2]).collect();
        let j: Vec<i64> = edges.iter().map(|edge| INTS[edge.3]).collect();
        let b: Vec<bool> = edges.iter().map(|edge| edge.4).collect();
        let columns: [ColumnRef<'_>; 5] = [(&x).into(), (&y).into(), (&i).into(), (&j).into(), (&b).into()];
        let mut rows = expression.row_evaluator();
        let blocks = [TierChoice::Evalexpr, TierChoice::Interpreter, TierChoice::Jit].map(|tier| {
            let expression = compiler().tier(tier).compile(&text).unwrap();
            expression.column_evaluator().evaluate(&columns).unwrap()
        });
        for row in 0..ROWS {
            let values = [x[row].into(), y[row].into(), i[row].into(), j[row].into(), ValueRef::Boolean(b[row])];
            let ours = rows.evaluate(&values);
            for block in &blocks {
                match (&ours, block.get(row)) {
                    (Ok(ours), Some(theirs)) => prop_assert!(same(ours, &theirs), "{text} {values:?}: {ours:?} {theirs:?}"),
                    (Err(ours), None) => {
                        let theirs = block.errors.iter().find(|error| error.row == row as u64).unwrap();
                        prop_assert!(ours.code != ErrorCode::Malformed, "{text} {values:?}: {ours}");
                        let ours = (ours.code.as_str(), ours.to_string());
                        prop_assert!(ours == (theirs.code.as_str(), theirs.message.clone()), "{text} {values:?}: {ours:?} {theirs:?}");
                    }
                    (ours, theirs) => prop_assert!(false, "{text} {values:?}: {ours:?} {theirs:?}"),
                }
            }
        }
    }
}
