//! Tests of axes, draws and the rows that they generate.

mod statistics;

use super::{DependentSampler, RowSource, SampleSource, SourceError, SweepSource, draw_text, parse_axis, parse_draw};
use proptest::prelude::{any, prop_assert_eq, proptest};
use quipu_spec::block::{Block, Column, RowState, Values};
use quipu_spec::job::{
    Axis, AxisValues, ColumnType, DependentDistribution, Distribution, DrawFamily, SampleMethod, Scalar,
};

fn axis(text: &str) -> Axis {
    parse_axis(text).unwrap_or_else(|error| panic!("{error}"))
}

fn sweep(texts: &[&str]) -> SweepSource {
    SweepSource::new(&texts.iter().map(|text| axis(text)).collect::<Vec<_>>()).unwrap()
}

fn sample(texts: &[&str], rows: u64, seed: u64) -> SampleSource {
    let draws: Vec<_> = texts.iter().map(|text| parse_draw(text).unwrap_or_else(|error| panic!("{error}"))).collect();
    SampleSource::new(&draws, rows, seed).unwrap()
}

fn rows(source: &dyn RowSource, first_row: u64, len: usize) -> Vec<Column> {
    let mut block = Block::default();
    source.fill(first_row, len, &mut block);
    assert_eq!((block.first_row, block.len), (first_row, len));
    assert!(block.nulls.iter().all(Option::is_none) && block.nulls.len() == block.columns.len());
    block.columns
}

fn points(text: &str) -> Column {
    let source = sweep(&[text]);
    rows(&source, 0, source.rows() as usize).remove(0)
}

#[test]
fn axis_range_with_a_step_excludes_its_end() {
    assert_eq!(points("x=0:10:3"), Column::Int(vec![0, 3, 6, 9]));
    assert_eq!(points("x=5:-5:-5"), Column::Int(vec![5, 0]));
    assert_eq!(points("x=0:1:0.25"), Column::Float(vec![0.0, 0.25, 0.5, 0.75]));
    // Naive float arithmetic would fail these cases: 3 * 0.1 is above 0.3, and 1.0125 + 7 * 0.0125 is below 1.1.
    assert_eq!(points("x=0.0:0.5:0.1"), Column::Float(vec![0.0, 0.1, 0.2, 0.3, 0.4]));
    assert_eq!(points("x=1.0125:1.1:0.0125").len(), 7);
    assert_eq!(points("x=0.3:-0.2:-0.1"), Column::Float(vec![0.3, 0.2, 0.1, 0.0, -0.1]));
    assert_eq!(points("x=1.0:3:1"), Column::Float(vec![1.0, 2.0]));
    assert_eq!(points("x=1:0:-0.5"), Column::Float(vec![1.0, 0.5]));
}

#[test]
fn axis_range_with_a_point_count_includes_both_ends() {
    assert_eq!(points("x=0:1/5"), Column::Float(vec![0.0, 0.25, 0.5, 0.75, 1.0]));
    assert_eq!(points("x=1:0/3"), Column::Float(vec![1.0, 0.5, 0.0]));
    assert_eq!(points("x=2:7/1"), Column::Float(vec![2.0]));
    assert_eq!(points("x=0:0.4/5"), Column::Float(vec![0.0, 0.1, 0.2, 0.3, 0.4]));
    assert_eq!(points("x=0:1/4"), Column::Float(vec![0.0, 1.0 / 3.0, 2.0 / 3.0, 1.0]));
    let Column::Float(values) = points("x=0:0.7/8") else { panic!("not floats") };
    assert_eq!(values[7], 0.7);
}

#[test]
fn values_of_a_list_axis_share_one_type() {
    assert_eq!(points("x=3,1,2"), Column::Int(vec![3, 1, 2]));
    assert_eq!(points("x=3, 1.5"), Column::Float(vec![3.0, 1.5]));
    assert_eq!(points("x=true,false"), Column::Boolean(vec![true, false]));
    assert_eq!(points(r#"x="a,b:c/d","\"q\"""#), Column::String(["a,b:c/d", "\"q\""].into_iter().collect()));
}

#[test]
fn last_axis_varies_fastest() {
    let source = sweep(&["a=1,2", "b=0:3:1"]);
    assert_eq!(source.variables(), ["a", "b"]);
    assert_eq!(source.column_types(), [ColumnType::Int, ColumnType::Int]);
    assert_eq!(rows(&source, 0, 6), [Column::Int(vec![1, 1, 1, 2, 2, 2]), Column::Int(vec![0, 1, 2, 0, 1, 2])]);
}

#[test]
fn axis_errors_suggest_a_fix() {
    let cases = [
        ("x", "write a name, = and values, as in x=0:10:1, x=0:1/11 or x=1,2,3"),
        (
            "x=0:1.5",
            "\"0:1.5\" has no step and no count; write 0:1.5:STEP for START + i*STEP below STOP, or 0:1.5/COUNT for COUNT points with both ends",
        ),
        ("x=0:10:0", "the step is 0; write another one, or START:STOP/COUNT"),
        ("x=0:10:-1", "it has no points: the step goes down, but 10 does not lie there; write a positive step"),
        ("x=10:0:0.5", "it has no points: the step goes up, but 0 does not lie there; write a negative step"),
        ("x=5:5:1", "it has no points: it stops at 5, before its first; write 5 for one point"),
        ("x=0:1/0", "\"0\" is not a number of points; write a positive integer"),
        ("x=0:1/2.0", "\"2.0\" is not a number of points; write a positive integer"),
        ("x=0:nan:1", "\"nan\" is not a finite number"),
        ("x=0:inf:1", "\"inf\" is not a finite number"),
        ("x=0::1", "a part of the range is empty; it has no defaults"),
        ("x=0:1:2:3", "\"0:1:2:3\" has too many colons; a range is START:STOP:STEP or START:STOP/COUNT"),
        (
            "x=0:9223372036854775808:1",
            "9223372036854775808 is outside the range of an int (64 bits); write 9223372036854775808.0 for a float",
        ),
        (
            "x=-9223372036854775808:9223372036854775807:1",
            "it has 18446744073709551615 points; at most 1000000000000000 are allowed",
        ),
        ("x=0.0:1e300:1", "it has more than 1000000000000000 points, which is the limit; take a larger step"),
        (
            "x=1e300:2e300:1",
            "the step 1 is too small to change 1000000000000000052504760255204420248704468581108159154915854115111802457988908195786371375080447854045104307000192.0",
        ),
        ("x=1,,2", "value 2 of the list is empty"),
        ("x=1,true", "value 2 of the list is of another type than the first; a list has values of one type"),
        (
            "x=9007199254740993,0.5",
            "9007199254740993 is mixed with floats, but has no exact float value: 9007199254740992 is the nearest",
        ),
        ("x=-1e308:1e308/3", "the distance"),
    ];
    for (text, problem) in cases {
        match parse_axis(text) {
            Err(SourceError::Axis { input, problem: found }) => {
                assert_eq!(input, text);
                if text.starts_with("x=1e300") || text.starts_with("x=-1e308") {
                    assert!(found.starts_with(&problem[..12]), "{found}");
                } else if text == "x=1,true" {
                    assert!(found.contains("of another type than the first"), "{found}");
                } else {
                    assert_eq!(found, problem, "{text}");
                }
            }
            other => panic!("{text}: {other:?}"),
        }
    }
}

#[test]
fn source_variables_must_have_valid_names() {
    for name in ["", "1x", "a b", "a-b", "nan", "inf", "Infinity", "true", "x\"", "a+b", &"x".repeat(257)] {
        assert!(matches!(parse_axis(&format!("{name}=1")), Err(SourceError::Name { .. })), "{name:?}");
        assert!(matches!(parse_draw(&format!("{name}=uniform(0,1)")), Err(SourceError::Name { .. })), "{name:?}");
    }
    for name in ["x", "_", "x_1", "été", "True", "nano", "a.b", "x[0]"] {
        assert_eq!(axis(&format!("{name}=1")).name, name);
    }
    let twice = SweepSource::new(&[axis("x=1"), axis("x=2")]).unwrap_err();
    assert_eq!(twice, SourceError::Repeated("x".into()));
    assert_eq!(SweepSource::new(&[]).unwrap_err(), SourceError::Missing("axis"));
}

#[test]
fn error_for_too_many_rows_lists_the_axis_lengths() {
    let axes = [axis("a=0:1000000:1"), axis("b=0:1000000:1"), axis("c=0:1001:1")];
    let error = SweepSource::new(&axes).unwrap_err();
    assert_eq!(error.to_string(), "1000000 x 1000000 x 1001 rows; at most 1000000000000000 are allowed");
    assert_eq!(SweepSource::new(&axes[..2]).unwrap().rows(), 1_000_000_000_000);
}

#[test]
fn axes_from_a_job_spec_are_validated() {
    let list = |values: Vec<Scalar>| Axis { name: "x".into(), values: AxisValues::List(values) };
    for values in [
        vec![],
        vec![Scalar::Int(1), Scalar::Float(1.0)],
        vec![Scalar::Empty],
        vec![Scalar::Tuple(vec![])],
        vec![Scalar::Float(f64::NAN)],
        vec![Scalar::Int(1); 100_001],
    ] {
        assert!(matches!(SweepSource::new(&[list(values)]), Err(SourceError::Axis { .. })));
    }
    let range = AxisValues::FloatRange {
        start: Scalar::Int(0),
        stop: Scalar::Float(f64::INFINITY),
        step: Scalar::Float(f64::NAN),
    };
    assert!(SweepSource::new(&[Axis { name: "x".into(), values: range }]).is_err());
}

/// Computes one row of a Cartesian product, with one division per axis.
fn naive(lists: &[Vec<i64>], row: u64) -> Vec<i64> {
    let mut rest = row;
    let mut values = Vec::new();
    for list in lists.iter().rev() {
        values.push(list[(rest % list.len() as u64) as usize]);
        rest /= list.len() as u64;
    }
    values.reverse();
    values
}

proptest! {
    #[test]
    fn sweep_rows_match_a_naive_cartesian_product(
        lists in proptest::collection::vec(proptest::collection::vec(any::<i64>(), 1..7), 1..5),
        first in 0_u64..500,
        len in 0_usize..300,
    ) {
        let axes: Vec<Axis> = lists.iter().enumerate().map(|(i, list)| Axis {
            name: format!("x{i}"),
            values: AxisValues::List(list.iter().map(|x| Scalar::Int(*x)).collect()),
        }).collect();
        let texts: Vec<Axis> = lists.iter().enumerate().map(|(i, list)| Axis {
            name: format!("x{i}"),
            values: AxisValues::List(list.iter().map(|x| Scalar::String(x.to_string())).collect()),
        }).collect();
        let (source, strings) = (SweepSource::new(&axes).unwrap(), SweepSource::new(&texts).unwrap());
        let first = first % source.rows();
        let len = len.min((source.rows() - first) as usize);
        // Start from a used block with columns of another type.
        let mut block = Block { columns: vec![Column::String(["old"; 9].into_iter().collect())], ..Block::default() };
        source.fill(first, len, &mut block);
        let columns = rows(&strings, first, len);
        for i in 0..len {
            let expected = naive(&lists, first + i as u64);
            let found: Vec<Scalar> = block.columns.iter().map(|column| column.get(i)).collect();
            prop_assert_eq!(found, expected.iter().map(|x| Scalar::Int(*x)).collect::<Vec<_>>());
            let found: Vec<Scalar> = columns.iter().map(|column| column.get(i)).collect();
            prop_assert_eq!(found, expected.iter().map(|x| Scalar::String(x.to_string())).collect::<Vec<_>>());
        }
    }

    #[test]
    fn points_of_a_float_axis_equal_their_decimal_literals(
        first in 0_u64..9_990,
        len in 1_usize..9_000,
        outer in 1_i64..4,
    ) {
        let source = sweep(&[&format!("a=0:{outer}:1"), "x=-6:6/10001", "y=0:7:0.7"]);
        let first = first * 3;
        let len = len.min((source.rows() - first) as usize);
        let columns = rows(&source, first, len);
        let written = |units: i64, places: i32| format!("{units}e-{places}").parse().map(Scalar::Float);
        for i in 0..len as u64 {
            let row = first + i;
            prop_assert_eq!(Ok(columns[1].get(i as usize)), written((row / 10 % 10_001) as i64 * 12 - 60_000, 4));
            prop_assert_eq!(Ok(columns[2].get(i as usize)), written((row % 10) as i64 * 7, 1));
        }
    }

    /// Covers numbers that need more than 15 digits.
    #[test]
    fn axis_with_over_15_digits_is_computed_in_floating_point(first in 0_u64..9_990, len in 1_usize..9_000) {
        let source = sweep(&["x=-6.000000000000001:6/10000"]);
        let len = len.min((source.rows() - first) as usize);
        let column = &rows(&source, first, len)[0];
        let start = -6.000000000000001;
        let step = (6.0 - start) / 9_999.0;
        for (row, i) in (first..).zip(0..len) {
            let x = if row == 9_999 { 6.0 } else { start + row as f64 * step };
            prop_assert_eq!(column.get(i), Scalar::Float(x));
        }
    }

    #[test]
    fn any_axis_or_draw_that_parses_passes_validation(text in "x=[-0-9.:/,\"a-z\\\\e ]{0,24}") {
        if let Ok(axis) = parse_axis(&text) {
            SweepSource::new(&[axis]).unwrap();
        }
        if let Ok(draw) = parse_draw(&text) {
            SampleSource::new(&[draw], 1, 1).unwrap();
        }
    }

    #[test]
    fn draws_depend_only_on_seed_name_and_row(first in 0_u64..1 << 40, len in 0_usize..1200, seed in any::<u64>()) {
        let texts = ["u=uniform(-1,1)", "n=normal(0,1)", "i=integer(-5,5)", "c=choice(\"a\",\"b\",\"c\")"];
        let backwards: Vec<&str> = texts.iter().rev().copied().collect();
        let whole = rows(&sample(&texts, 1 << 41, seed), first, len);
        let reversed = rows(&sample(&backwards, 1 << 41, seed), first, len);
        for (column, again) in whole.iter().zip(reversed.iter().rev()) {
            prop_assert_eq!(column, again);
        }
        for i in [0, len / 2, len.saturating_sub(1)] {
            if i < len {
                let one = rows(&sample(&texts, 1 << 41, seed), first + i as u64, 1);
                for (column, single) in whole.iter().zip(&one) {
                    prop_assert_eq!(column.get(i), single.get(0));
                }
            }
        }
    }
}

#[test]
fn sample_size_limits_are_enforced() {
    let draws = |count: usize, text: &str| -> Vec<_> {
        (0..count).map(|i| parse_draw(&format!("x{i}={text}")).unwrap()).collect()
    };
    let source = SampleSource::new(&draws(1000, "uniform(0,1)"), 8, 7).unwrap().spread(SampleMethod::Sobol);
    assert_eq!(rows(&source, 0, 8).len(), 1000);
    let error = SampleSource::new(&draws(1001, "uniform(0,1)"), 8, 7).unwrap_err().to_string();
    assert_eq!(error, "1001 variables; at most 1000 are allowed");
    let error = SampleSource::new(&draws(1000, "poisson(1e6)"), 8, 7).unwrap_err().to_string();
    assert!(error.contains("different counts of all draws; at most 6400000 are allowed"), "{error}");
}

#[test]
fn draws_round_trip_through_their_text_syntax() {
    let texts = [
        "x = uniform(-1, 0.5)",
        "x = normal(0, 1)",
        "x = exponential(2)",
        "x = bernoulli(0.5)",
        "x = integer(-1, 6)",
        "x = choice(1.0, 2.5)",
        "x = choice(\"a\", \"b\")",
        "x = lognormal(0, 0.5)",
        "x = triangular(0, 1, 4)",
        "x = pert(0, 1, 4)",
        "x = beta(2, 3)",
        "x = gamma(2, 3)",
        "x = weibull(1.5, 1)",
        "x = gumbel(1, 2)",
        "x = pareto(3, 1)",
        "x = loguniform(0.1, 10)",
        "x = empirical(history.days)",
        "x = student(5)",
        "x = poisson(3)",
        "x = binomial(10, 0.5)",
        "x = geometric(0.5)",
        "x = discrete(1, 0, 2)",
        "x = truncated(normal(10, 3), 0, 20)",
        "x = truncated(student(5), , 0.5)",
    ];
    for text in texts {
        assert_eq!(draw_text(&parse_draw(text).unwrap(), 3), text);
    }
    assert_eq!(draw_text(&parse_draw("x=choice(1,2,3)").unwrap(), 2), "x = choice(1, 2, ..)");
}

#[test]
fn distribution_parameters_may_be_formulas() {
    let draw = parse_draw("x=truncated(uniform(if(c == \"a,)b\", 0, 1), 2), , k / 2)").unwrap();
    let parameters = vec!["if(c == \"a,)b\", 0, 1)".into(), "2".into()];
    let dependent = DependentDistribution {
        family: DrawFamily::Uniform,
        parameters,
        names: Vec::new(),
        lo: None,
        hi: Some("k / 2".into()),
    };
    assert_eq!((draw.distribution, draw.formula), (Distribution::Dependent(dependent), None));
}

/// Returns the draws of a distribution in which `k` is 3, either as a constant or as a column.
fn dependent_draws(text: &str, is_constant: bool) -> Vec<Scalar> {
    let (draw, len) = (parse_draw(&format!("x={text}")).unwrap(), 300);
    let Distribution::Dependent(dependent) = &draw.distribution else { panic!("{text} has no formula") };
    let value = |text: &String| quipu_formula::parse_literal(text).ok().or(is_constant.then_some(Scalar::Int(3)));
    let constants: Vec<_> = dependent.formulas().map(value).collect();
    let k = Values { column: Column::Int(vec![3; len]), ..Values::default() };
    let varying = vec![k; constants.iter().filter(|constant| constant.is_none()).count()];
    let variates = rows(&SampleSource::new(std::slice::from_ref(&draw), len as u64, 5).unwrap(), 0, len);
    let sampler = DependentSampler::new(text, dependent, &constants, false).unwrap();
    let (column, failures) = sampler.draw(&variates[0], &varying, &vec![RowState::Valid; len]);
    assert_eq!(failures, [], "{text}");
    (0..len).map(|row| column.get(row)).collect()
}

#[test]
fn formula_and_literal_parameters_give_matching_draws() {
    let all = "uniform(0,k) normal(k,2) lognormal(0,k) exponential(k) weibull(2,k) triangular(0,1,k) pert(0,k,9) beta(k,2) \
        gamma(k,2) student(k) poisson(k) binomial(k,0.3) integer(-2,k) discrete(1,k,2,4) gumbel(1,k) pareto(k,1) \
        loguniform(0.1,k)";
    let variants =
        |whole: &str| [whole.into(), format!("truncated({whole},0.5,2.5)"), format!("truncated({whole},,k)")];
    let far = "normal(k,1),20, normal(k,1),,-20 gamma(k,1),60, student(k),1e5, poisson(k),100, geometric(0.999),k,";
    for text in all.split(' ').flat_map(variants).chain(far.split(' ').map(|far| format!("truncated({far})"))) {
        let draws = dependent_draws(&text, true);
        assert_eq!(draws, dependent_draws(&text, false), "{text}");
        let literal = rows(&sample(&[&format!("x={}", text.replace('k', "3"))], 300, 5), 0, 300);
        for (row, draw) in draws.into_iter().enumerate() {
            match (draw, literal[0].get(row)) {
                (Scalar::Float(a), Scalar::Float(b)) => {
                    assert!((a - b).abs() < 1e-8 * b.abs().max(1.0), "{text}: {a} {b}");
                }
                (a, b) => assert_eq!(a, b, "{text}"),
            }
        }
    }
}

#[test]
fn draws_are_validated_when_parsed() {
    assert_eq!(parse_draw("u = uniform( 0 , 1.5 )").unwrap().distribution, Distribution::Uniform(0.0, 1.5));
    assert_eq!(parse_draw("k=integer(-1,6)").unwrap().distribution, Distribution::Integer(-1, 6));
    assert_eq!(
        parse_draw("c=choice(1,2.5)").unwrap().distribution,
        Distribution::Choice(vec![Scalar::Float(1.0), Scalar::Float(2.5)])
    );
    let refused = [
        ("u=uniform(1,0)", "uniform(1,0) is empty; write the lower bound first"),
        ("u=uniform(-1e308,1e308)", "the width of uniform("),
        ("u=uniform(0)", "uniform takes a lower and an upper bound, as in uniform(0,1)"),
        ("u=uniform(0,inf)", "\"inf\" is not a finite number"),
        ("u=unform(0,1)", "unknown distribution \"unform\"; did you mean uniform?; known are uniform(a,b) normal"),
        ("u=0.5", "\"0.5\" is not a distribution; known are uniform(a,b)"),
        ("n=normal(0,-1)", "normal(0,-1): the standard deviation must be 0 or more, and both within range"),
        ("t=exponential(0)", "exponential(0): the rate must be above 0, and within range"),
        ("b=bernoulli(1.5)", "bernoulli(1.5): the probability must be from 0 to 1"),
        ("k=integer(6,1)", "integer(6,1) is empty; write the lower end first"),
        ("k=integer(0.5,1)", "\"0.5\" is not an int (64 bits)"),
        ("c=choice()", "value 1 of the list is empty"),
        ("x=lognormal(0,-1)", "lognormal(0, -1): the standard deviation of the logarithm must be 0 or more"),
        ("x=lognormal(0,100)", "lognormal(0, 100): its greatest values overflow a float"),
        ("x=triangular(0,5,4)", "triangular(0, 5, 4): write the least, the likeliest and the greatest value"),
        ("x=pert(1,2,1)", "pert(1, 2, 1): write the least"),
        ("x=beta(0,1)", "beta(0, 1): shapes must be from 0.05 to 1e9"),
        ("x=gamma(1,0)", "gamma(1, 0): the scale must be above 0"),
        ("x=weibull(0.001,1)", "weibull(0.001, 1): its greatest values overflow a float"),
        ("x=student(0.02)", "student(0.02): the degrees of freedom must be from 0.1 to 2e9"),
        ("k=poisson(-1)", "poisson(-1): the mean must be from 0 to 1,000,000"),
        ("k=binomial(-1,0.5)", "-1 is a negative number of trials"),
        ("k=binomial(2.5,0.5)", "\"2.5\" is not an int"),
        ("k=binomial(100000000,0.5)", "binomial(100000000, 0.5): the variance n p (1 - p) is above 1,000,000"),
        ("k=geometric(0)", "geometric(0): the probability must be from 1e-14 to 1"),
        ("k=discrete(0,0)", "discrete(0, 0): weights must be 0 or more, and one of them above 0"),
        ("k=discrete(1,-1)", "discrete(1, -1): weights must be 0 or more"),
        (
            "x=truncated(normal(0,1))",
            "truncated takes a distribution and two bounds, as in truncated(normal(10,3),0,20)",
        ),
        ("x=truncated(normal(0,1),,)", "truncated has no bound; give one, or write the distribution alone"),
        ("x=truncated(normal(0,1),2,1)", "nothing lies from 2 to 1; write the lower bound first"),
        ("x=truncated(gamma(1,1),-2,-1)", "gamma(1, 1) has no value within the bounds; all are from 0 to inf"),
        ("x=truncated(poisson(0),1,)", "poisson(0) has no value within the bounds; all are from 0 to 0"),
        ("x=truncated(discrete(1,0,1),1,1)", "discrete(1, 0, 1) has no value within the bounds"),
        ("x=truncated(normal(0,1),50,)", "it is too unlikely to have a value there"),
        ("x=truncated(normal(0,1),1,1.000000001)", "the bounds are too close to each other; a uniform distribution"),
        ("x=truncated(choice(1,2),1,1)", "only distributions of numbers can be truncated"),
        ("k=gamm(1,1)", "unknown distribution \"gamm\"; did you mean gamma?"),
        ("x=beta(mean=0.39,0.1)", "beta takes its parameters by position; or all by name: a, b; or all by name: mean"),
        ("x=normal(p5=1,p5=2)", "normal takes its parameters by position"),
        ("x=normal(p0=1,p95=2)", "normal takes its parameters by position"),
        ("x=beta(mean=0.39,sd=0.5)", "no beta distribution has this mean and standard deviation"),
        ("x=lognormal(p5=0,p95=1)", "no lognormal distribution has these percentiles"),
        ("x=normal(p5=2,p95=1)", "no normal distribution has these percentiles"),
        ("x=gumbel(0,0)", "gumbel(0, 0): the scale must be above 0"),
        ("x=pareto(0.01,1)", "pareto(0.01, 1): its greatest values overflow a float"),
        ("x=loguniform(0,1)", "loguniform(0, 1): write two bounds above 0"),
        ("x=empirical(days)", "empirical takes a column of a lookup"),
        ("x=normal(0,1) + normal(0,1)", "a draw has one distribution"),
        ("x=truncated(bernoulli(p),0,1)", "only distributions of numbers can be truncated"),
        ("x=normal(m)", "normal takes a mean and a standard deviation"),
        ("x=normal(x,1)", "x can't be a parameter of itself"),
        ("x=truncated(gamma(m,1),x,)", "x can't be a parameter of itself"),
    ];
    for (text, problem) in refused {
        match parse_draw(text) {
            Err(SourceError::Draw { problem: found, .. }) => assert!(found.starts_with(problem), "{text}: {found}"),
            other => panic!("{text}: {other:?}"),
        }
    }
}
