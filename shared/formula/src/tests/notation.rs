//! Tests of the warnings about notation, and about searches that cannot match.

use super::eval_with;
use crate::{Definitions, Formula, FormulaLimits, Symbols};
use quipu_spec::job::{Scalar, SymbolPolicy};

fn variables() -> [(&'static str, Scalar); 4] {
    let codes = Scalar::Tuple(vec![Scalar::String("10115".into()), Scalar::Empty]);
    [("x", Scalar::Float(1500.0)), ("n", Scalar::Int(7)), ("zip", Scalar::Int(10115)), ("codes", codes)]
}

fn notes(text: &str) -> Vec<String> {
    let limits = FormulaLimits::default();
    let definitions = vec!["cents(a) = round(a;2)".into(), "twice(a) = a * 2".into()];
    let policy = SymbolPolicy { definitions, ..SymbolPolicy::default() };
    let formula =
        Formula::parse_with(text, &limits, &Definitions::from_policy(&policy, &limits, &[]).unwrap()).unwrap();
    formula.notes(&Symbols::new(&[], &variables().map(|(name, value)| (name.to_owned(), value)), &policy))
}

#[test]
fn fix_suggested_by_a_warning_gives_the_intended_value() {
    for (text, remedy, corrected, value) in [
        ("round(19.987;2)", "with a comma", "round(19.987,2)", Scalar::Float(19.99)),
        ("x * 15% - 20", "write 0.15 for 15%", "x * 0.15 - 20", Scalar::Float(205.0)),
        ("7%-3", "7 % -3", "7 % -3", Scalar::Int(1)),
        ("round(19.99*1,19)", "write 1.19", "round(19.99*1.19)", Scalar::Float(24.0)),
        ("max(n, 1,500)", "write 1500", "max(n, 1500)", Scalar::Int(1500)),
        (
            "2024-03-01 - 2024-02-01",
            "date(\"2024-03-01\")",
            "date(\"2024-03-01\") - date(\"2024-02-01\")",
            Scalar::Int(29),
        ),
        (
            "contains((\"10115\", \"1\"), zip)",
            "str(..)",
            "contains((\"10115\", \"1\"), str(zip))",
            Scalar::Boolean(true),
        ),
        ("contains(codes, zip)", "str(..)", "contains(codes, str(zip))", Scalar::Boolean(true)),
        ("lookup(zip, (\"10115\", 1), 0)", "str(..)", "lookup(str(zip), (\"10115\", 1), 0)", Scalar::Int(1)),
        ("zip // n", "floor_div", "floor_div(zip, n)", Scalar::Int(1445)),
        ("16^1/2", "x ^ (1.0 / 3)", "16 ^ (1.0 / 2)", Scalar::Float(4.0)),
        ("0.0 / 0 == nan", "is_nan", "is_nan(0.0 / 0)", Scalar::Boolean(true)),
    ] {
        assert!(notes(text).iter().any(|note| note.contains(remedy)), "{text}: {:?}", notes(text));
        assert_eq!(notes(corrected), [""; 0], "{corrected}");
        assert_eq!(eval_with(corrected, &variables()), Ok(value), "{corrected}");
    }
}

#[test]
fn misleading_notation_causes_warning() {
    for (word, texts) in [
        ("; discards", &["max(1;2;3)", "if(n > 1;2;3)", "2 * (x; n)", "n > 1; x > 2", "cents(x)", "twice(1;2)"][..]),
        ("remainder", &["x * 15%-20", "x * 15 % - 20", "x * n% - 20", "15% (x + 1)", "2.5% x"]),
        ("a comma", &["x * 1,5", "0,5 * x", "round(x * 0,5)", "round(2,5)", "round(x * 2,50)", "max(x,1,05)"]),
        ("a comma", &["sum(1,5, 2,5)", "min(x + 0,5,n)", "x * 1.000,50", "round(x * 1,250)", "x * 0,125"]),
        ("not a date", &["2024/03/01", "1.0 * 1/3/2024", "12-31-2024", "01-03-24", "n > 2024-03", "2024-3-1"]),
        ("never equal", &["contains((1, \"a\"), n)", "contains_any((n, 2), codes)", "lookup(\"7\", (n, 1), 0)"]),
        ("floor_div", &["x // -2", "x // .5", "x // abs(n)", "x // pi", "x // n + 1", "(x + 1) //n", "x //= 2"]),
        ("comment", &["x -- n"]),
    ] {
        for text in texts {
            assert!(notes(text).iter().any(|note| note.contains(word)), "{text}: {:?}", notes(text));
        }
    }
}

#[test]
fn ordinary_formulas_have_no_warning() {
    for text in [
        "t = x * x; t + 1",
        "sqrt(t = x * x; t + 1)",
        "if(n > 1, (t = 2; t), 0)",
        "t = 0; if(n > 1, (t = 2), (t = 3)); t",
        "twice(twice(x))",
        "n%2 + 10%3 + n % -2 + n%-2 + 100 % n + 100%n",
        "round(x*100,2) + round(x*2,10) + max(0,5*x) + max(x-1,0) + clamp(x, 0,255) + min(1,2,3)",
        "lookup(n, (1,10), (2,200), 0) + step(x, 0, (100,1), (250,2))",
        "contains((1,2,3), n) && contains((1.5, 7), n) && contains((1, null), n)",
        "contains((\"2024-01-01\", \"2024-01-02\"), date(2024,1,1))",
        "date(2024,03,01)",
        "1.5,2.5",
        "2024 - 3 - 1 + (2024-1) + (100-10-1) + x/12/30",
        "x * 2 // doubled",
        "max(x, // 1st\n n)",
        "x\n// 2. add n\n+ n",
        "x - -n + x--n",
    ] {
        assert_eq!(notes(text), [""; 0], "{text}");
    }
}

#[test]
fn double_slash_before_an_unknown_name_suggests_floor_div() {
    let formula = Formula::parse("a // b", &FormulaLimits::default()).unwrap();
    assert!(formula.notes_with_unknown_variables(&Symbols::default())[0].contains("floor_div"));
}
