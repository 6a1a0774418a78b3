//! Compares the row program with the tree-walking evaluator, over generated formulas of strings, decimals and nulls.

use crate::{ColumnRead, Plan, RowProgram};
use quipu_formula::{Formula, FormulaLimits, ValueRef};
use quipu_spec::decimal::Decimal;
use quipu_spec::evaluation::TierChoice;
use quipu_spec::job::{ColumnType, Scalar};

/// The patterns of each type, separated by `#`; the first three are leaves. `S`, `D`, `I` and `B` stand for formulas of
/// strings, decimals, ints and booleans, and `M` for numbers whose type depends on the row.
const PATTERNS: [(char, &str); 5] = [
    (
        'S',
        "s#t#\"nl\"#(S + S)#if(B, S, S)#if(B, S, null)#coalesce(S, S)#nullif(S, S)#str::to_uppercase(S)#str::trim(S)#\
         str::to_lowercase(S)#str::substring(S, I)#str::replace(S, S, S)#str::from(D)#try(S, S)#lookup(S, (\"nl\", S), S)",
    ),
    (
        'D',
        "d#e#dec(\"1.50\")#(D + D)#(D * I)#(D * D)#(-D)#round(D, 1)#if(B, D, D)#if(B, null, D)#coalesce(D, D)#max(D, D)#try(D, D)#(D * 0.5)",
    ),
    ('I', "i#2#0#len(S)#(I / I)#(I * I)#if(B, I, I)#int(D)#str::find(S, S)#try(I, I)#coalesce(I, I)"),
    (
        'B',
        "b#(s == \"nl\")#is_null(t)#(S < S)#(S != S)#(D >= D)#(D == I)#(B && B)#(B || B)#(!B)#is_null(D)#str::starts_with(S, S)#\
         str::ends_with(S, S)#like(S, \"%l\")#like(S, S)#contains((\"nl\", \"\"), S)#(float(D) > 1.0)#\
         contains((\"nl\", \"\", \"n_\", \"x\"), S)#(D <= float(D))",
    ),
    ('M', "if(b, d, 0)#if(b, 1, 2.5)#max(i, 0.5)#if(B, D, I)#(M + I)#coalesce(D, I)#if(B, M, null)#max(D, I)"),
];

struct Choices(u64);

impl Choices {
    fn choose<T: Copy>(&mut self, options: &[T]) -> T {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        options[(self.0 >> 33) as usize % options.len()]
    }

    fn formula(&mut self, letter: char, depth: usize) -> String {
        let Some((_, patterns)) = PATTERNS.iter().find(|(own, _)| *own == letter) else { return letter.into() };
        let patterns: Vec<&str> = patterns.split('#').take(if depth == 0 { 3 } else { usize::MAX }).collect();
        self.choose(&patterns).chars().map(|own| self.formula(own, depth.saturating_sub(1))).collect()
    }
}

#[test]
fn row_program_agrees_with_the_tree_walker() {
    let long = "ǆl".repeat(300);
    let texts = ["nl", "", " NL ", "İß", "n_", &long].map(ValueRef::String).to_vec();
    let decimals = |all: [&str; 4]| all.map(|own| ValueRef::Decimal(Decimal::parse(own.as_bytes()).unwrap())).to_vec();
    let mut inputs = [
        ("s", ColumnType::String, texts.clone()),
        ("t", ColumnType::String, texts),
        ("d", ColumnType::Decimal(Some(2)), decimals(["1.50", "0.00", "-19.99", "99999999999999999999999.99"])),
        ("e", ColumnType::Decimal(None), decimals(["1.5", "2", "-0.005", "0"])),
        ("i", ColumnType::Int, [0, 1, 2, -3, i64::MAX].map(ValueRef::Int).to_vec()),
        ("b", ColumnType::Boolean, [true, false, true, false].map(ValueRef::Boolean).to_vec()),
    ];
    inputs.iter_mut().for_each(|(.., values)| values.push(ValueRef::Null));
    let columns = inputs.each_ref().map(|(name, ty, _)| ((*name).to_owned(), *ty));
    let (mut choices, mut values) = (Choices(1), 0);
    for (letter, _) in PATTERNS.iter().cycle().take(2_000) {
        let text = choices.formula(*letter, 3);
        let (value_bytes_max, fuel_max) = choices.choose(&[(32_768, 1_000_000), (1_700, 1_000_000), (32_768, 50_000)]);
        let limits = FormulaLimits { value_bytes_max, fuel_max, ..FormulaLimits::default() };
        let formula = Formula::parse(&text, &limits).unwrap();
        assert!(formula.functions().iter().all(|name| quipu_formula::function_named(name).is_ok()), "{text}");
        let plan = Plan::new(&formula, &columns, &[], &limits, TierChoice::Auto);
        let Some(program) = RowProgram::new(&plan, &columns) else { continue };
        let (mut registers, mut walker) = (program.registers(), plan.evaluator());
        for _ in 0..24 {
            let row = inputs.each_ref().map(|(.., values)| choices.choose(values));
            program.begin(&mut registers);
            if !program.reads().iter().all(|read| program.set(&mut registers, read, row[read.column])) {
                continue;
            }
            let expected = walker.evaluate_values(|column, _| Ok(row[column])).map(|own| own.unwrap_or(Scalar::Empty));
            let Some(value) = program.run(&mut registers) else {
                assert!(expected.is_err() || program.defers(), "{text} {row:?}");
                // Strings that are only tested for null are not stored.
                let is_stored = |read: &&ColumnRead| read.ty != ColumnType::String || program.text_bytes_max.is_some();
                for read in program.reads().iter().filter(is_stored) {
                    assert_eq!(registers.get(read), row[read.column], "{text}");
                }
                continue;
            };
            assert_eq!(format!("Ok({value:?})"), format!("{expected:?}"), "{text} {row:?}");
            values += 1;
        }
    }
    assert!(values > 25_000, "{values}");
}
