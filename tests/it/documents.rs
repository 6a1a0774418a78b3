//! Checks the documentation: examples print what they show, and docs/DEPENDENCIES.md lists every dependency.

use crate::support::command::{Ran, finish};
use crate::support::environment::{copy_environment, quipu};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Prefix of a command in a `console` block.
const PROMPT: &str = "$ ";

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn text(path: &str) -> String {
    std::fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("read {path}: {error}"))
}

#[derive(Debug, PartialEq, Eq)]
struct Shown {
    line: usize,
    command: String,
    output: String,
}

/// Returns the commands in `console` blocks, each with its output up to the next command or the block's end.
fn shown(document: &str) -> Vec<Shown> {
    let mut found: Vec<Shown> = Vec::new();
    let (mut within, mut fenced) = (false, false);
    for (at, line) in document.lines().enumerate() {
        if line.starts_with("```") {
            within = !fenced && line == "```console";
            fenced = !fenced;
        } else if within && let Some(command) = line.strip_prefix(PROMPT) {
            found.push(Shown { line: at + 1, command: command.to_owned(), output: String::new() });
        } else if within {
            let shown = found.last_mut().unwrap_or_else(|| panic!("line {}: output without a command", at + 1));
            shown.output.push_str(line);
            shown.output.push('\n');
        }
    }
    found
}

/// Runs a line in a shell in which `quipu` is the binary under test.
fn run(line: &str) -> Ran {
    // This command only supplies the binary's path and an environment without the caller's settings.
    let clean = quipu();
    let mut shell = Command::new("sh");
    copy_environment(&clean, &mut shell);
    shell.arg("-c").arg(format!("quipu() {{ \"$0\" \"$@\"; }}\n{line}")).arg(clean.get_program());
    shell.current_dir(root()).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    finish(shell.spawn().expect("start a shell"), Vec::new())
}

#[test]
fn documents_show_what_commands_print() {
    for (document, commands_min) in [
        ("README.md", 5),
        ("docs/ENGINE.md", 2),
        ("docs/REDUCTIONS.md", 2),
        ("docs/CHARTS.md", 1),
        ("docs/WORKBOOKS.md", 5),
    ] {
        let commands = shown(&text(document));
        assert!(commands.len() >= commands_min, "{document} shows commands: {commands:?}");
        for Shown { line, command, output } in commands {
            assert!(command.starts_with("quipu "), "{document}, line {line}: only quipu is run here: {command}");
            let ran = run(&command);
            assert_eq!(ran.out, output, "{document}, line {line}: {command}\n{}", ran.err);
        }
    }
}

#[test]
fn only_console_blocks_are_extracted() {
    let document =
        "```console\n$ quipu a\n1\n2\n$ quipu b\n```\n$ no\n```sh\n$ no\n```\n```console\n$ quipu c\n3\n```\n";
    let shown: Vec<_> = shown(document).into_iter().map(|shown| (shown.line, shown.command, shown.output)).collect();
    let expected = [(2, "quipu a", "1\n2\n"), (5, "quipu b", ""), (12, "quipu c", "3\n")];
    assert_eq!(shown, expected.map(|(line, command, output)| (line, command.to_owned(), output.to_owned())));
}

fn dependencies() -> Vec<String> {
    let manifest = text("Cargo.toml");
    let table = manifest.lines().skip_while(|line| *line != "[workspace.dependencies]").skip(1);
    table
        .take_while(|line| !line.starts_with('['))
        .filter(|line| !line.starts_with('#'))
        .filter_map(|line| Some(line.split_once('=')?.0.trim().to_owned()))
        .filter(|name| !name.starts_with("quipu-"))
        .collect()
}

#[test]
fn dependency_table_matches_manifest() {
    let document = text("docs/DEPENDENCIES.md");
    let mut rows: Vec<String> =
        document.lines().filter_map(|line| Some(line.strip_prefix("| `")?.split_once('`')?.0.to_owned())).collect();
    let mut names = dependencies();
    assert!(names.len() > 10, "the manifest has dependencies: {names:?}");
    rows.sort();
    names.sort();
    assert_eq!(rows, names, "rows of docs/DEPENDENCIES.md (left) and keys of [workspace.dependencies] (right)");
}

/// Returns the external crates that the product or its build uses on Linux, with their source directories.
fn crates() -> BTreeMap<String, PathBuf> {
    let args = ["metadata", "--offline", "--format-version", "1", "--filter-platform", "x86_64-unknown-linux-gnu"];
    let output = Command::new(env!("CARGO")).current_dir(root()).args(args).output().expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let metadata: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    let by_id = |list: &Value| -> BTreeMap<String, Value> {
        let items = list.as_array().expect("a list").iter();
        items.map(|item| (item["id"].as_str().expect("an id").to_owned(), item.clone())).collect()
    };
    let (packages, nodes) = (by_id(&metadata["packages"]), by_id(&metadata["resolve"]["nodes"]));
    let members = metadata["workspace_members"].as_array().expect("members").iter();
    let mut next: Vec<&str> = members.map(|id| id.as_str().expect("an id")).collect();
    let mut seen = BTreeSet::new();
    while let Some(id) = next.pop() {
        if seen.insert(id) {
            let is_built =
                |edge: &&Value| edge["dep_kinds"].as_array().expect("kinds").iter().any(|kind| kind["kind"] != "dev");
            let edges = nodes[id]["deps"].as_array().expect("dependencies").iter();
            next.extend(edges.filter(is_built).map(|edge| edge["pkg"].as_str().expect("an id")));
        }
    }
    let others = seen.into_iter().map(|id| &packages[id]).filter(|package| !package["source"].is_null());
    let text = |value: &Value| value.as_str().expect("text").to_owned();
    others
        .map(|package| {
            let manifest = PathBuf::from(text(&package["manifest_path"]));
            (text(&package["name"]), manifest.parent().expect("a directory").to_owned())
        })
        .collect()
}

/// Returns whether a directory contains unsafe code or a build script.
fn needs_trust(dir: &Path) -> bool {
    std::fs::read_dir(dir).expect("sources").any(|entry| {
        let path = entry.expect("an entry").path();
        let name = path.file_name().expect("a name").to_string_lossy();
        if path.is_dir() {
            !["tests", "benches", "examples", "fuzz"].contains(&&*name) && needs_trust(&path)
        } else if name == "build.rs" {
            true
        } else if name.ends_with(".rs") {
            let text = String::from_utf8_lossy(&std::fs::read(&path).expect("source")).into_owned();
            let code = text.lines().filter(|line| !line.trim_start().starts_with("//"));
            code.map(|line| line.split_once("unsafe ").map_or("", |(_, rest)| rest.trim_start()))
                .any(|rest| ["{", "fn", "impl", "extern", "trait"].iter().any(|word| rest.starts_with(word)))
        } else {
            false
        }
    })
}

#[test]
fn crates_with_unsafe_code_or_build_scripts_are_documented() {
    let document = text("docs/DEPENDENCIES.md");
    let (_, section) = document.split_once("## Unsafe code and build scripts").expect("their section");
    let (section, _) = section.split_once("\n## ").expect("another section");
    let lists = section.split("\n- ").skip(1).filter_map(|item| item.split("\n\n").next());
    let names = lists.flat_map(|item| item.rsplit_once(':').expect("a reason").1.split('`').skip(1).step_by(2));
    let trusted: BTreeSet<&str> = names.collect();
    let crates = crates();
    let gone: Vec<_> = trusted.iter().filter(|name| !crates.contains_key(**name)).collect();
    assert!(gone.is_empty(), "no part of the product any more: {gone:?}");
    let unlisted = crates.iter().filter(|(name, _)| !trusted.contains(name.as_str()));
    let new: Vec<_> = unlisted.filter(|(_, dir)| needs_trust(dir)).map(|(name, _)| name).collect();
    assert!(new.is_empty(), "look at them, and say in docs/DEPENDENCIES.md why they are trusted: {new:?}");
}

/// Runs the quick part of `scripts/doc-test`. `scripts/check documents` also runs the commands.
#[test]
fn documents_pass_syntax_checks() {
    let mut script = Command::new(root().join("scripts/doc-test"));
    let output = script.arg("--syntax").env("QUIPU_BIN", quipu().get_program()).output().expect("python3 runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn generated_reference_is_current() {
    let mut script = Command::new(root().join("scripts/reference"));
    let output = script.arg("--check").env("QUIPU_BIN", quipu().get_program()).output().expect("python3 runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
