//! Import cycles between files stay within one directory.

use super::{Source, assert_none, sources};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

/// A crate's directory, followed by the names of nested modules.
type Module = Vec<String>;

fn module_of(source: &Source) -> Option<Module> {
    let name = source.name();
    let (package, file) = name.strip_suffix(".rs")?.split_once("src/")?;
    let names = file.split('/').filter(|name| !["lib", "main", "mod"].contains(name));
    Some([package].into_iter().chain(names).map(str::to_owned).collect())
}

/// Returns the paths in some code, with the groups of `use` expanded: `a::{b, c}` gives `a::b` and `a::c`.
fn paths(code: &str) -> Vec<Vec<&str>> {
    static TOKENS: LazyLock<regex::Regex> =
        LazyLock::new(|| regex::Regex::new(r#""(?:\\.|[^"\\])*"|'\\?"'|\w+|::|\S"#).expect("a pattern"));
    let mut found = Vec::new();
    let mut path: Vec<&str> = Vec::new();
    let mut groups: Vec<Vec<&str>> = Vec::new();
    let mut previous = "";
    for token in TOKENS.find_iter(code).map(|token| token.as_str()) {
        let is_word = token.starts_with(|first: char| first.is_alphabetic() || first == '_');
        if token == "{" && previous == "::" {
            groups.push(std::mem::take(&mut path));
        } else if is_word && previous == "::" {
            path.push(token);
        } else if token != "::" {
            if path.len() > 1 {
                found.push(path.clone());
            }
            path.clear();
            if is_word {
                path.extend(groups.last().into_iter().flatten());
                path.push(token);
            } else if token == "}" {
                groups.pop();
            }
        }
        previous = token;
    }
    found
}

/// Returns the innermost module along `path` that has its own file.
fn resolve(from: &Module, path: &[&str], files: &BTreeMap<Module, &Source>) -> Module {
    let mut module = from.clone();
    for name in path {
        match *name {
            "crate" => module.truncate(1),
            "super" => drop(module.pop()),
            name => {
                module.push(name.to_owned());
                if !files.contains_key(&module) {
                    module.pop();
                    break;
                }
            }
        }
    }
    module
}

fn reachable<'a>(start: &Module, imports: &'a BTreeMap<&Module, BTreeSet<Module>>) -> BTreeSet<&'a Module> {
    let mut reached = BTreeSet::new();
    let mut pending: Vec<&Module> = imports[start].iter().collect();
    while let Some(module) = pending.pop() {
        if reached.insert(module) {
            pending.extend(&imports[module]);
        }
    }
    reached
}

#[test]
fn nested_imports_are_expanded_into_full_paths() {
    let found = paths("use a::{b::{c, d}, e}; fn f() { g::h(\"i::j\") }");
    assert_eq!(found, [vec!["a", "b", "c"], vec!["a", "b", "d"], vec!["a", "e"], vec!["g", "h"]]);
}

#[test]
fn no_import_cycle_spans_directories() {
    let sources = sources();
    let product = sources.values().filter(|source| !source.is_test);
    let files: BTreeMap<Module, &Source> = product.filter_map(|source| Some((module_of(source)?, source))).collect();
    let mut imports = BTreeMap::new();
    for (module, source) in &files {
        let code: Vec<&str> = source.code().map(|(_, line)| line).collect();
        let mut targets: BTreeSet<Module> =
            paths(&code.join("\n")).iter().map(|path| resolve(module, path, &files)).collect();
        // A module is part of its ancestors, and may use what they define.
        targets.retain(|target| !module.starts_with(target));
        imports.insert(module, targets);
    }
    let edges: usize = imports.values().map(BTreeSet::len).sum();
    assert!(edges > 500, "imports are found: {edges}");
    let reach: BTreeMap<&Module, _> = files.keys().map(|module| (module, reachable(module, &imports))).collect();
    let mut wrong = BTreeSet::new();
    for (module, reached) in &reach {
        let cycle = reached.iter().filter(|other| reach[**other].contains(module)).map(|other| files[*other]);
        if cycle.clone().any(|source| source.path.parent() != files[*module].path.parent()) {
            wrong.insert(cycle.map(Source::name).collect::<Vec<_>>().join(" "));
        }
    }
    assert_none("move what these files share to a file below them", &Vec::from_iter(wrong));
}
