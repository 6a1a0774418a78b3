//! Compares the paths for whole blocks with adding each row on its own.

use super::*;
use quipu_spec::block::RowState;

const ROWS: u32 = 400;

fn ints(modulus: i64) -> impl Iterator<Item = i64> {
    (0..3 * i64::from(ROWS)).map(move |row| row.wrapping_mul(0x5851_f42d_4c95_7f2d).rem_euclid(modulus) - modulus / 3)
}

fn floats() -> Column {
    Column::Float(ints(1_001).map(|int| if int == 7 { 1e-30 } else { int as f64 / 7.0 }).collect())
}

fn decimals(modulus: i64) -> Column {
    Column::Decimal(Decimals::Scaled { units: ints(modulus).collect(), scale: 2 })
}

/// Adds three blocks with nulls out of order, and compares the serialized states after each. Group 0 is reset once.
fn assert_blocks_match_rows(reductions: &[Reduction], columns: &[&Column]) {
    let wanted = Vec::from_iter(reductions.iter().map(|reduction| (0, reduction)));
    for count in [1, 5] {
        let push = |all: &mut Accumulators, rows: &[u32]| {
            let values =
                Vec::from_iter(
                    columns.iter().zip(7..).map(|(column, period)| Values {
                        first_row: rows[0].into(),
                        column: match rows {
                            [row] => Column::Mixed(vec![column.get(*row as usize)]),
                            _ => column.gather(rows),
                        },
                        states: rows
                            .iter()
                            .map(|row| if row % period < 2 { RowState::Null } else { RowState::Valid })
                            .collect(),
                        errors: Vec::new(),
                    }),
                );
            let groups = Vec::from_iter(rows.iter().map(|row| row * row % count));
            all.push(&Block::default(), &Vec::from_iter(&values), (count > 1).then_some(&groups), None);
        };
        let written = |all: &Accumulators| {
            let mut bytes = Vec::new();
            (0..count as usize).for_each(|group| all.write(group, &mut bytes));
            bytes
        };
        let mut whole = Accumulators::new(&wanted, &[], &[], false);
        whole.resize(count as usize);
        let mut single = whole.clone();
        for block in [1, 0, 2] {
            if block == 2 {
                whole.reset(0);
                single.reset(0);
            }
            let rows = Vec::from_iter(block * ROWS..(block + 1) * ROWS);
            push(&mut whole, &rows);
            rows.chunks(1).for_each(|row| push(&mut single, row));
            assert!(written(&whole) == written(&single), "block {block} of {count} groups");
        }
    }
}

#[test]
fn selected_values_match_row_by_row() {
    use Reduction::{Bottom, First, Last, Top};
    let texts = |modulus| Column::String(ints(modulus).map(|int| int.to_string()).collect());
    for column in [texts(11), texts(100_003), floats()] {
        assert_blocks_match_rows(&[First, Last, Top { rows: 1 }, Bottom { rows: 3 }], &[&column]);
    }
}

#[test]
fn products_and_powers_match_row_by_row() {
    for column in [floats(), decimals(1_001), Column::Int(ints(i64::MAX).collect())] {
        assert_blocks_match_rows(&[Reduction::Product, Reduction::Kurtosis], &[&column]);
    }
}

#[test]
fn totals_of_mixed_types_match_row_by_row() {
    let [short, long, too_long] = [101, 3 << 52, i64::MAX].map(|modulus| Column::Int(ints(modulus).collect()));
    let (floats, prices, huge) = (floats(), decimals(100_003), decimals(i64::MAX));
    for pair in [[&short, &floats], [&floats, &long], [&too_long, &floats], [&prices, &short], [&huge, &prices]] {
        assert_blocks_match_rows(&[Reduction::Corr, Reduction::WeightedMean, Reduction::Stddev], &pair);
    }
}

#[test]
fn sums_of_a_wide_range_match_row_by_row() {
    use Reduction::{Corr, Stddev, Sum};
    for octaves in [80, 2_000] {
        let wide =
            ints(1_001).zip(ints(octaves)).map(|(int, octave)| int as f64 / 7.0 * 2_f64.powi(octave as i32 - 330));
        let wide = Column::Float(wide.collect());
        assert_blocks_match_rows(&[Sum, Stddev], &[&wide]);
        assert_blocks_match_rows(&[Corr], &[&wide, &floats()]);
    }
}

#[test]
fn decimals_beyond_64_bits_match_row_by_row() {
    use Reduction::{Bottom, Corr, Stddev, Top};
    let wide = |int: i64| Decimal::new(i128::from(int) << 60, if int % 9 == 0 { 2 } else { 18 }).unwrap();
    let wide = Column::Decimal(ints(100_003).map(wide).collect());
    assert_blocks_match_rows(&[Top { rows: 2 }, Bottom { rows: 1 }, Stddev], &[&wide]);
    assert_blocks_match_rows(&[Corr], &[&wide, &floats()]);
}

#[test]
fn totals_of_booleans_match_row_by_row() {
    use Reduction::{All, Any, Corr, Count, Mean, Stddev, Sum, WeightedMean};
    let flags = Column::Boolean(ints(7).map(|int| int > 1).collect());
    assert_blocks_match_rows(&[Sum, Mean, Any, All, Count, Stddev], &[&flags]);
    for pair in [[&flags, &floats()], [&floats(), &flags], [&flags, &flags]] {
        assert_blocks_match_rows(&[Corr, WeightedMean], &pair);
    }
}

#[test]
fn distinct_of_repeats_matches_row_by_row() {
    for modulus in [11, 301, 100_003] {
        assert_blocks_match_rows(&[Reduction::Distinct], &[&Column::Date(ints(modulus).collect())]);
    }
}
