//! Tests of decimals against Python's, and of their conversions to and from floats.

use super::{
    DecimalFunction, DecimalPair, Rounding, from_float, from_rounded_float, i256, mean, order, order_float, to_float,
    with_places,
};
use proptest::prelude::{any, prop_assert_eq, proptest};
use quipu_spec::decimal::Decimal;
use std::cmp::Ordering;

fn read(text: &str) -> Decimal {
    Decimal::parse(text.as_bytes()).unwrap_or_else(|| panic!("{text} is not a decimal"))
}

fn written(value: Option<Decimal>) -> String {
    value.map_or_else(String::new, |value| value.to_string())
}

/// Checks the cases recorded by `scripts/decimals --record`. That script also compares a million more.
#[test]
fn decimal_arithmetic_matches_the_python_decimal_module() {
    let mut count = 0;
    for line in include_str!("python.csv").lines() {
        let fields: Vec<&str> = line.split(',').collect();
        let [a, b, places, sum, difference, product, up, even, round_up, round_even, ordering] = fields[..] else {
            panic!("{line} has the wrong number of fields")
        };
        let (a, b, places) = (read(a), read(b), places.parse::<u8>().unwrap());
        let round = |rounding| written(DecimalFunction::Round(places as i8, rounding).apply(a));
        let divide = |rounding| written(DecimalPair::Divide(places, rounding).apply(a, b));
        for (found, expected) in [
            (written(DecimalPair::Add.apply(a, b)), sum),
            (written(DecimalPair::Subtract.apply(a, b)), difference),
            (written(DecimalPair::Multiply.apply(a, b)), product),
            (divide(Rounding::HalfUp), up),
            (divide(Rounding::HalfEven), even),
            (round(Rounding::HalfUp), round_up),
            (round(Rounding::HalfEven), round_even),
            ((order(a, b) as i8).to_string(), ordering),
        ] {
            assert_eq!(found, expected, "{line}");
        }
        count += 1;
    }
    assert_eq!(count, 400);
}

#[test]
fn decimal_operations_keep_every_digit_or_fail() {
    let most = "9".repeat(38);
    let pair = |pair: DecimalPair, a: &str, b: &str| written(pair.apply(read(a), read(b)));
    for (function, a, b, expected) in [
        (DecimalPair::Add, "0.10", "0.2", "0.30"),
        (DecimalPair::Add, &most, "1", ""),
        // At the common scale, the larger operand has 39 digits, but the sum does not.
        (DecimalPair::Add, "10000000000000000000000000000000000000", "-0.1", "9999999999999999999999999999999999999.9"),
        (
            DecimalPair::Subtract,
            "-18000000000000000000000000000000000000",
            "-9000000000000000000000000000000000000.1",
            "-8999999999999999999999999999999999999.9",
        ),
        (DecimalPair::Multiply, "1.10", "-3", "-3.30"),
        (DecimalPair::Multiply, "0.00000000000000000001", "0.0000000000000000001", ""),
        (DecimalPair::Max, "0.1", "-5.000", "0.100"),
        (DecimalPair::Min, "0.1", "0.10", "0.10"),
        (DecimalPair::Remainder, "-7.5", "2", "-1.5"),
        (DecimalPair::Remainder, &most, "0.7", "0.3"),
        (DecimalPair::Remainder, "1", "0.0", ""),
        (DecimalPair::Divide(2, Rounding::HalfUp), "1", "0", ""),
        (DecimalPair::Divide(0, Rounding::Floor), "-7", "2", "-4"),
        (DecimalPair::Divide(0, Rounding::Ceil), "-7", "2", "-3"),
        (DecimalPair::Divide(38, Rounding::HalfUp), "0.1", &most, "0.00000000000000000000000000000000000000"),
    ] {
        assert_eq!(pair(function, a, b), expected, "{function:?} of {a} and {b}");
    }
    let round = |places, rounding, a: &str| written(DecimalFunction::Round(places, rounding).apply(read(a)));
    for (places, rounding, a, expected) in [
        (-2, Rounding::HalfUp, "1250.00", "1300"),
        (-2, Rounding::HalfEven, "1250", "1200"),
        (-38, Rounding::HalfUp, &most, ""),
        (-38, Rounding::HalfUp, "0.5", "0"),
        (0, Rounding::Down, "-2.9", "-2"),
        (0, Rounding::Floor, "-2.1", "-3"),
        (0, Rounding::Ceil, "2.1", "3"),
        (3, Rounding::HalfUp, "1.5", "1.500"),
        (1, Rounding::HalfUp, &most, ""),
    ] {
        assert_eq!(round(places, rounding, a), expected, "{a} to {places}");
    }
    assert_eq!(written(with_places(read("1.500"), 1)), "1.5");
    assert_eq!(with_places(read("1.501"), 1), None);
}

#[test]
fn float_converts_to_the_decimal_with_its_printed_digits() {
    for (float, text) in [
        (0.1, "0.1"),
        (-2.50, "-2.5"),
        (3.0, "3"),
        (1e22, "10000000000000000000000"),
        (1e-7, "0.0000001"),
        (123_456_789_012.345, "123456789012.345"),
        (9_007_199_254_740_991.0, "9007199254740991"),
        (0.0, "0"),
        (-0.0, "0"),
    ] {
        assert_eq!(from_float(float).map(|decimal| decimal.to_string()).as_deref(), Some(text));
    }
    for float in [0.1 + 0.2, f64::NAN, f64::INFINITY, 1e38, 1e-39, 1.0 / 3.0, 1.2e18 + 256.0] {
        assert_eq!(from_float(float), None, "{float:?}");
    }
}

#[test]
fn floats_are_rounded_to_the_digits_that_the_formatter_prints() {
    let powers = (-9..15).map(|power| 10_f64.powi(power)).chain((-30..49).map(|power| 2_f64.powi(power)));
    for power in powers {
        let neighbours = (-40..40).map(|step| f64::from_bits(power.to_bits().wrapping_add_signed(step)));
        let others = (1..40).flat_map(|step| [power * f64::from(step) / -41.0, power + f64::from(step) / 8.0]);
        for x in neighbours.chain(others) {
            assert_eq!(
                written(from_rounded_float(x)),
                written(from_float(format!("{x:.14e}").parse().unwrap())),
                "{x}"
            );
        }
    }
}

#[test]
fn decimals_can_be_compared_with_any_float() {
    for (decimal, float, order) in [
        ("0.10", 0.1, Some(Ordering::Equal)),
        ("0.30", 0.1 + 0.2, Some(Ordering::Less)),
        ("0.10000000000000001", 0.1, Some(Ordering::Greater)),
        ("0.30000000000000004", 0.1 + 0.2, Some(Ordering::Equal)),
        ("0", -0.0, Some(Ordering::Equal)),
        ("99999999999999999999999999999999999999", 1e300, Some(Ordering::Less)),
        ("0.00000000000000000000000000000000000001", 5e-324, Some(Ordering::Greater)),
        ("-0.00000000000000000000000000000000000001", -1e-38, Some(Ordering::Equal)),
        ("-5", -4.9, Some(Ordering::Less)),
        ("1", f64::NEG_INFINITY, Some(Ordering::Greater)),
        ("1", f64::NAN, None),
    ] {
        assert_eq!(order_float(read(decimal), float), order, "{decimal} and {float:?}");
    }
}

#[test]
fn mean_of_decimals_is_rounded_only_once() {
    let mean = |total: i128, scale, count| mean(i256::from_i128(total), scale, count);
    assert_eq!(mean(10, 1, 3), Some(1.0 / 3.0));
    assert_eq!(mean(-30, 2, 3), Some(-0.1));
    assert_eq!(mean(1, 38, u64::MAX), Some(5.421_010_862_427_522e-58));
    assert_eq!(mean(0, 2, 5), Some(0.0));
    assert_eq!(mean(1, 0, 0), None);
}

#[test]
fn conversion_to_float_rounds_ties_to_even() {
    // Above 2^53, odd numbers are halfway between two floats.
    for whole in [(1 << 53) + 1, (1 << 53) + 3, (1 << 60) + 128, (1 << 60) + 384, 0] {
        for (scale, offset) in (0..=19).flat_map(|scale| [-1, 0, 1].map(|offset| (scale, offset))) {
            let value = Decimal::new(whole * 10_i128.pow(scale.into()) + offset, scale).unwrap();
            assert_eq!(to_float(value), value.to_string().parse::<f64>().unwrap(), "{value}");
        }
    }
    assert_eq!(to_float(Decimal::new(0, 38).unwrap()).to_bits(), 0);
}

proptest! {
    #[test]
    fn mean_matches_the_parsed_digits_of_a_long_division(
        total in any::<(u128, i128)>(),
        count in any::<u64>(),
        shifts in (1..=u8::MAX, 0..64_u32),
        scale in 0_u8..39,
    ) {
        let (total, count) = (i256::from_parts(total.0, total.1) >> shifts.0, (count >> shifts.1).max(1));
        let (size, divisor) = (total.wrapping_abs(), i256::from_i128(count.into()));
        let mut digits = format!("{}{}.", if total.is_negative() { "-" } else { "" }, size / divisor);
        let mut rest = (size % divisor).as_i128();
        for _ in 0..200 {
            digits += &(rest * 10 / i128::from(count)).to_string();
            rest = rest * 10 % i128::from(count);
        }
        prop_assert_eq!(mean(total, scale, count), format!("{digits}e-{scale}").parse().ok());
    }

    #[test]
    fn conversion_to_float_matches_the_standard_parser(units in any::<i128>(), shift in 0_u32..128, scale in 0_u8..39) {
        let value = Decimal::new((units >> shift) % 10_i128.pow(37), scale);
        let value = value.expect("within the range");
        prop_assert_eq!(to_float(value), value.to_string().parse::<f64>().unwrap());
    }

    #[test]
    fn order_of_two_decimals_matches_the_sign_of_their_difference(
        a in any::<i64>(),
        b in any::<i64>(),
        places in 0_u8..19,
        others in 0_u8..19,
    ) {
        let (a, b) = (Decimal::new(a.into(), places).unwrap(), Decimal::new(b.into(), others).unwrap());
        let difference = DecimalPair::Subtract.apply(a, b).expect("few digits");
        prop_assert_eq!(order(a, b), difference.units().cmp(&0));
        prop_assert_eq!(order(b, a), order(a, b).reverse());
    }
}
