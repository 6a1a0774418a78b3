//! User-defined functions on the command line and in the configuration.

use crate::support::command::{run, run_in};
use std::fs;

const BMI: [&str; 2] = ["--define", "bmi(kg, m) = kg / (m * m)"];

#[test]
fn commands_that_take_formulas_accept_function_definitions() {
    let with = |args: &[&str]| run(&[args, &BMI, &["--division", "int"]].concat()).ok();
    assert_eq!(with(&["eval", "bmi(81.0, 1.8)", "bmi(9, 3)"]), "25\n1\n");
    assert_eq!(with(&["eval", "bmi(81.0, 1.8)", "--name", "job"]), "25\n");
    assert_eq!(with(&["sweep", "bmi(x, 2)", "--over", "x=8,16", "-O", "plain"]), "2\n4\n");
    let sampled = with(&["sample", "bmi(x, 2)", "-n", "2", "--draw", "x=choice(8)", "-O", "plain"]);
    assert_eq!(sampled, "2\n2\n");
    let written = run(&["explain", "kg / (m * m)", "-O", "json"]).ok();
    let ir = |text: &str| text.split("\"typed_form\"").nth(1).map(str::to_owned);
    assert_eq!(ir(&with(&["explain", "bmi(kg, m)", "-O", "json"])), ir(&written));
}

#[test]
fn function_definitions_in_flags_override_files_and_configuration() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let write = |name: &str, text: &str| fs::write(dir.path().join(name), text).expect("written");
    write(
        "quipu.toml",
        "[functions]\ndefine = '''\na(x) = 1\nb(x) = 1\nc(x) = 1 + d(x)\nd(x) = 4\nbroken(x) = y\n'''\n",
    );
    write("own.txt", "// ours\nb(x) =\n  2\nc2(x) = 20\n");
    write("table.csv", "x\n1\n2\n");
    let ran = |args: &[&str]| run_in(dir.path(), args);
    let own = ["--functions-from", "own.txt", "--define", "c2(x) = 3"];
    assert_eq!(ran(&[&["eval", "a(0) + 10 * b(0) + 100 * c2(0) + 1000 * c(0)"], &own[..]].concat()).ok(), "5321\n");
    assert_eq!(ran(&["map", "a(x) + x", "table.csv", "--where", "d(x) > x + 2", "-O", "plain"]).ok(), "2\n");
    let error = ran(&["eval", "broken(1)"]).fails(65);
    assert!(error.contains("in the function broken (at character 13): unknown variable y"), "{error}");
    let error = ran(&["eval", "1", "--functions-from", "none.txt"]).fails(2);
    assert!(error.contains("none.txt"), "{error}");
}

#[test]
fn error_shows_its_position_inside_the_called_function() {
    let error = run(&["eval", "1 + inverse(0)", "--define", "inverse(x) = 1 / x"]).fails(1);
    assert!(
        error.contains("in the function inverse (at character 16)") && error.contains(" | 1 + inverse(0)\n"),
        "{error}"
    );
    let error =
        run(&["sweep", "f(x)", "--over", "x=1,2", "--define", "f(x) = g(x)", "--define", "g(x) = f(x)"]).fails(65);
    assert!(error.contains("a function can't call itself: f calls g calls f"), "{error}");
}
