//! Checks the source tree: no dead files, unique type names, standard terms, one-way dependencies and pure cores.

mod cycles;
mod vocabulary;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Workspaces of this tree.
const MANIFESTS: [&str; 3] = ["Cargo.toml", "fuzz/Cargo.toml", "tests/powerfail/Cargo.toml"];

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn cargo(args: &[&str]) -> String {
    let output = Command::new(env!("CARGO")).current_dir(root()).args(args).output().expect("cargo runs");
    assert!(output.status.success(), "cargo {args:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("UTF-8")
}

/// Returns the packages of a workspace from `cargo metadata`.
fn packages(manifest: &str) -> Vec<serde_json::Value> {
    let args = ["metadata", "--no-deps", "--offline", "--format-version", "1", "--manifest-path", manifest];
    let mut metadata: serde_json::Value = serde_json::from_str(&cargo(&args)).expect("JSON");
    let packages = metadata["packages"].as_array_mut().expect("packages");
    std::mem::take(packages)
}

fn rust_files(dir: &Path, found: &mut BTreeSet<PathBuf>) {
    for entry in fs::read_dir(dir).expect("a directory") {
        let path = entry.expect("a directory entry").path();
        let name = path.file_name().expect("a name").to_string_lossy();
        if path.is_dir() {
            if !name.starts_with('.') && !["target", "node_modules"].contains(&&*name) {
                rust_files(&path, found);
            }
        } else if name.ends_with(".rs") {
            found.insert(path);
        }
    }
}

/// A source file of some target.
struct Source {
    path: PathBuf,
    text: String,
    /// Whether the file belongs only to tests and benchmarks.
    is_test: bool,
}

impl Source {
    fn name(&self) -> String {
        self.path.strip_prefix(root()).expect("in the tree").display().to_string()
    }

    /// Returns the numbered lines without comments. In a product file, also skips the items that are only for tests.
    fn code(&self) -> impl Iterator<Item = (usize, &str)> {
        let mut within_test = false;
        let mut is_for_test = false;
        self.text.lines().zip(1..).filter_map(move |(line, number)| {
            if self.is_test || line.trim_start().starts_with("//") {
                return (self.is_test && !line.trim_start().starts_with("//")).then_some((number, line));
            }
            if within_test {
                // A top-level item ends with an unindented brace.
                within_test = !matches!(line, "}" | "};");
                return None;
            }
            if line.starts_with("#[") {
                is_for_test |= is_test_attribute(line);
                return Some((number, line));
            }
            let skipped = std::mem::take(&mut is_for_test);
            within_test = skipped && line.ends_with('{');
            (!skipped).then_some((number, line))
        })
    }
}

fn is_test_attribute(line: &str) -> bool {
    let is_condition = line.starts_with("#[cfg(") && !line.contains("not(");
    is_condition && ["(test)", "(test,"].iter().any(|word| line.contains(word))
}

/// Returns the module's name if `line` is a `mod name;` declaration.
fn declared(line: &str) -> Option<&str> {
    let line = line.strip_suffix(';')?;
    let (before, name) = line.split_once("mod ")?;
    (before.is_empty() || before.starts_with("pub")).then_some(name)
}

/// Adds `path` to `found`, and recursively the files of its `mod` declarations.
fn follow(path: &Path, is_root: bool, is_test: bool, found: &mut BTreeMap<PathBuf, Source>) {
    if found.get(path).is_some_and(|known| !known.is_test || is_test) {
        return;
    }
    let text = fs::read_to_string(path).unwrap_or_else(|error| panic!("read {}: {error}", path.display()));
    let dir = path.parent().expect("a file is in a directory");
    let stem = path.file_stem().expect("a name");
    let children = if is_root || stem == "mod" { dir.to_owned() } else { dir.join(stem) };
    let (mut for_test, mut elsewhere) = (false, None);
    let mut modules = Vec::new();
    for line in text.lines() {
        if line.starts_with("#[") {
            for_test |= is_test_attribute(line);
            elsewhere = line.strip_prefix("#[path = \"").and_then(|rest| rest.strip_suffix("\"]")).or(elsewhere);
            continue;
        }
        let (for_test, elsewhere) = (std::mem::take(&mut for_test), elsewhere.take());
        let Some(name) = declared(line) else { continue };
        let beside = children.join(format!("{name}.rs"));
        let module = match elsewhere {
            Some(elsewhere) => dir.join(elsewhere).canonicalize().expect("the file that #[path] names"),
            None if beside.exists() => beside,
            None => children.join(name).join("mod.rs"),
        };
        modules.push((module, is_test || for_test));
    }
    found.insert(path.to_owned(), Source { path: path.to_owned(), text, is_test });
    for (module, is_test) in modules {
        follow(&module, false, is_test, found);
    }
}

fn sources() -> BTreeMap<PathBuf, Source> {
    let mut found = BTreeMap::new();
    for manifest in MANIFESTS {
        for package in packages(manifest) {
            for target in package["targets"].as_array().expect("targets") {
                let kind = target["kind"][0].as_str().expect("a kind");
                let is_test = ["test", "bench", "example"].contains(&kind) || manifest != "Cargo.toml";
                let path = target["src_path"].as_str().expect("a path");
                follow(Path::new(path), true, is_test, &mut found);
            }
        }
    }
    found
}

/// Returns the lines of code that satisfy `is_offence`, in the files that satisfy `is_chosen`.
fn offences(is_chosen: impl Fn(&Source) -> bool, is_offence: impl Fn(&str) -> bool) -> Vec<String> {
    let sources = sources();
    let chosen: Vec<&Source> = sources.values().filter(|source| is_chosen(source)).collect();
    assert!(!chosen.is_empty(), "there are files to look at");
    let line_of =
        |source: &Source, (number, line): (usize, &str)| format!("{}:{number}: {}", source.name(), line.trim());
    chosen
        .iter()
        .flat_map(|source| source.code().filter(|(_, line)| is_offence(line)).map(|line| line_of(source, line)))
        .collect()
}

fn assert_none(what: &str, found: &[String]) {
    assert!(found.is_empty(), "{what}:\n{}", found.join("\n"));
}

#[test]
fn every_file_belongs_to_some_target() {
    let mut files = BTreeSet::new();
    rust_files(root(), &mut files);
    let sources = sources();
    assert!(sources.len() > 400, "modules are followed: {} files", sources.len());
    let dead: Vec<String> =
        files.iter().filter(|file| !sources.contains_key(*file)).map(|file| file.display().to_string()).collect();
    assert_none("no `mod` leads to", &dead);
}

#[test]
fn unit_tests_follow_module_layout() {
    let sources = sources();
    let is_product = |source: &&Source| !source.name().starts_with("tests/") && !source.name().starts_with("fuzz/");
    let mut wrong = Vec::new();
    for source in sources.values().filter(is_product).filter(|source| !source.name().starts_with("benches/")) {
        let name = source.name();
        if name.ends_with("_tests.rs") || source.text.lines().any(|line| line.starts_with("#[path")) {
            wrong.push(format!("{name}: tests.rs or tests/mod.rs of the module's directory, and no #[path]"));
        }
        if name.ends_with("/tests.rs") && source.path.with_extension("").exists() {
            wrong.push(format!("{name}: tests in several files begin in tests/mod.rs"));
        }
    }
    assert_none("tests that do not follow the module layout", &wrong);
}

/// Names that several non-private types share, with the number of those types. The list may only shrink: an entry must
/// be updated or removed when fewer types share its name.
const SHARED_NAMES: [(&str, usize); 4] = [
    // Arguments of subcommands, each used only in its subcommand's file.
    ("ListArgs", 4),
    ("ShowArgs", 4),
    // One is in the public library, whose users never see the other.
    ("Job", 2),
    // To be renamed when either type next changes.
    ("ValueType", 2),
];

/// Returns the name of the non-private type that `line` defines.
fn defined(line: &str) -> Option<&str> {
    let rest = line.strip_prefix("pub")?;
    let rest = if rest.starts_with('(') { rest.split_once(") ")?.1 } else { rest.strip_prefix(' ')? };
    let (kind, rest) = rest.split_once(' ')?;
    ["struct", "enum", "trait", "union"].contains(&kind).then_some(())?;
    rest.split(|letter: char| !letter.is_alphanumeric() && letter != '_').next()
}

#[test]
fn public_type_names_are_unique() {
    let sources = sources();
    let mut files: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
    for source in sources.values().filter(|source| !source.is_test) {
        for name in source.code().filter_map(|(_, line)| defined(line)) {
            files.entry(name).or_default().insert(source.name());
        }
    }
    assert!(files.len() > 300, "types are found: {}", files.len());
    let shared = files.iter().filter(|(_, files)| files.len() > 1);
    let found: BTreeMap<&str, usize> = shared.clone().map(|(name, files)| (*name, files.len())).collect();
    let known: BTreeMap<&str, usize> = SHARED_NAMES.iter().map(|(name, count)| (*name, *count)).collect();
    let new: Vec<String> = shared
        .filter(|(name, files)| known.get(*name).is_none_or(|count| files.len() > *count))
        .map(|(name, files)| format!("{name}: {files:?}"))
        .collect();
    assert_none("types that share a name", &new);
    let stale: Vec<String> = known
        .iter()
        .filter(|(name, count)| found.get(*name).is_none_or(|found| found < *count))
        .map(|(name, count)| format!("{name} ({count} in the list)"))
        .collect();
    assert_none("names in the list that fewer types share by now", &stale);
}

/// The crates that each crate may depend on, without the prefix `quipu-`. The relation is transitive.
const LAYERS: &[(&str, &[&str])] = &[
    ("spec", &[]),
    ("kernel", &["spec"]),
    ("wasm", &["kernel"]),
    ("syntax", &["kernel"]),
    ("formula", &["syntax", "wasm"]),
    ("ir", &["formula"]),
    ("engine", &["ir"]),
    ("pages", &["kernel"]),
    ("table-base", &["kernel"]),
    ("columnar", &["pages", "table-base"]),
    ("table", &["columnar"]),
    ("reduce", &["table"]),
    ("keys", &["reduce"]),
    ("calc", &["engine", "keys"]),
    ("workbook", &["calc"]),
    ("api", &["workbook"]),
    ("chart", &["calc"]),
    ("aead", &[]),
    ("net", &["spec", "aead"]),
    ("node", &["net"]),
    ("rows", &["calc", "node"]),
    ("dataset", &["rows"]),
    ("plan", &["dataset", "api"]),
    ("worker", &["dataset"]),
    ("scheduler", &["spec"]),
    ("master-store", &["api", "node"]),
    ("master-input", &["master-store"]),
    ("master-stages", &["scheduler", "master-input"]),
    ("master-access", &["master-store"]),
    ("master-eval", &["master-access", "scheduler"]),
    ("master-cluster", &["master-store"]),
    ("master-results", &["master-store", "dataset"]),
    ("master-jobs", &["master-stages", "master-eval", "master-results", "plan"]),
    ("master-core", &["master-jobs", "master-cluster"]),
    ("master-replication", &["master-core"]),
    ("master-server", &["master-core", "chart"]),
    ("master", &["master-replication", "master-server"]),
    ("test-master", &["master-core"]),
    ("sdk", &["master-core", "worker"]),
    ("run", &["sdk", "chart"]),
    ("cli-jobs", &["run"]),
    ("alloc", &[]),
    ("cli", &["alloc", "cli-jobs", "master"]),
    ("quipu", &["cli"]),
    ("python", &["run"]),
    ("benches", &["cli"]),
];

/// Extra crates that a crate's tests may use: the simulator commits to a real store, the client talks to a real server,
/// and callers of the job service get a real master. No layer has `test-master` below it, so it is only a
/// dev-dependency.
const TEST_LAYERS: [(&str, &str); 6] = [
    ("scheduler", "master-store"),
    ("sdk", "master-server"),
    ("sdk", "test-master"),
    ("master-server", "test-master"),
    ("run", "test-master"),
    ("cli-jobs", "test-master"),
];

fn layer_of(package: &str) -> &str {
    package.strip_prefix("quipu-").unwrap_or(package)
}

/// Returns whether `upper` is `lower` or may depend on it.
fn reaches(upper: &str, lower: &str) -> bool {
    let (_, below) = LAYERS.iter().find(|(name, _)| *name == upper).unwrap_or_else(|| panic!("{upper} has no layer"));
    upper == lower || below.iter().any(|next| reaches(next, lower))
}

#[test]
fn crate_dependencies_go_in_one_direction() {
    let packages = packages("Cargo.toml");
    for package in &packages {
        let name = layer_of(package["name"].as_str().expect("a name"));
        for dependency in package["dependencies"].as_array().expect("dependencies") {
            let Some(needed) = dependency["name"].as_str().expect("a name").strip_prefix("quipu-") else { continue };
            let for_tests = TEST_LAYERS.iter().any(|(layer, extra)| *layer == name && reaches(extra, needed));
            let is_allowed = reaches(name, needed) || (dependency["kind"] == "dev" && for_tests);
            assert!(is_allowed, "{name} must not depend on {needed}");
        }
    }
    assert_eq!(packages.len(), LAYERS.len(), "every crate has its layer");
}

#[test]
fn no_crate_has_more_than_16000_lines() {
    let sources = sources();
    for package in packages("Cargo.toml") {
        let directory = Path::new(package["manifest_path"].as_str().expect("a path")).with_file_name("src");
        let own = sources.values().filter(|source| !source.is_test && source.path.starts_with(&directory));
        // Comments and blank lines count; a file's unit tests stand at its end.
        let product = own.filter_map(|source| source.text.split("\n#[cfg(test)]\nmod tests {").next());
        let lines: usize = product.map(|text| text.lines().count()).sum();
        assert!(lines <= 16_000, "{} has {lines} lines: split it by subject", package["name"]);
    }
}

fn has_unit_test(text: &str) -> bool {
    let is_test = |line: &str| line == "#[test]" || (line.starts_with("#[") && line.contains("::test"));
    text.lines().map(str::trim).any(is_test)
}

/// Returns whether the documentation in `text` may have a code block other than `text`.
fn has_doctest(text: &str) -> bool {
    let (mut in_fence, mut starts_paragraph) = (false, true);
    for line in text.lines().map(str::trim) {
        let Some(doc) = line.strip_prefix("///").or_else(|| line.strip_prefix("//!")) else {
            let includes_file = line.starts_with('#') && line.contains("doc = include_str!");
            if includes_file || line.starts_with("/**") || line.starts_with("/*!") {
                return true;
            }
            starts_paragraph = true;
            continue;
        };
        let content = doc.trim_start();
        let is_fence = content.starts_with("```") || content.starts_with("~~~");
        let is_code = if is_fence { content != "```text" } else { starts_paragraph && doc.starts_with("     ") };
        if is_code && !in_fence {
            return true;
        }
        in_fence ^= is_fence;
        starts_paragraph = content.is_empty();
    }
    false
}

#[test]
fn diagrams_are_not_doctests() {
    assert!(has_doctest("/// ```\n/// run();\n/// ```"));
    assert!(has_doctest("/// Example:\n///\n///     run();"));
    assert!(!has_doctest("//! ```text\n//!\n//!     a -> b\n//! ```"));
}

#[test]
fn manifests_disable_no_existing_tests() {
    let mut skipped = Vec::new();
    for package in packages("Cargo.toml") {
        for target in package["targets"].as_array().expect("targets") {
            let kind = target["kind"][0].as_str().expect("a kind");
            if !["lib", "cdylib", "bin"].contains(&kind) {
                continue;
            }
            let mut files = BTreeMap::new();
            follow(Path::new(target["src_path"].as_str().expect("a path")), true, false, &mut files);
            for source in files.values() {
                if target["test"] == false && has_unit_test(&source.text) {
                    skipped.push(format!("{}: remove `test = false`", source.name()));
                }
                if kind == "lib" && target["doctest"] == false && has_doctest(&source.text) {
                    skipped.push(format!("{}: remove `doctest = false`", source.name()));
                }
            }
        }
    }
    assert_none("the crate's Cargo.toml disables the tests in", &skipped);
}

#[test]
fn dev_dependencies_change_no_features() {
    let built = |edges| -> BTreeSet<String> {
        let args = ["tree", "--locked", "--offline", "--prefix", "none", "--format", "{p} {f}", "--edges", edges];
        cargo(&args).lines().map(|line| line.trim_end_matches("(*)").trim_end().to_owned()).collect()
    };
    let rebuilt: Vec<String> = built("normal,build").difference(&built("normal,build,dev")).cloned().collect();
    assert_none("dev-dependencies change the features of", &rebuilt);
}

#[test]
fn sdk_does_not_depend_on_raft_or_the_dashboard() {
    let tree = built_into("quipu-sdk");
    let names: BTreeSet<&str> = tree.lines().filter_map(|line| line.split_whitespace().next()).collect();
    assert!(names.contains("quipu-master-core"), "{names:?}");
    for refused in ["openraft", "maud", "tonic-reflection", "quipu-master-server", "clap"] {
        assert!(!names.contains(refused), "{refused} is built into the sdk");
    }
}

#[test]
fn python_crate_does_not_depend_on_the_cli() {
    let tree = built_into("quipu-python");
    let names: BTreeSet<&str> = tree.lines().filter_map(|line| line.split_whitespace().next()).collect();
    assert!(names.contains("quipu-run"), "{names:?}");
    for refused in ["clap", "quipu-cli-jobs"] {
        assert!(!names.contains(refused), "{refused} is built into the Python extension");
    }
}

/// Returns the dependency tree of `package`, including features.
fn built_into(package: &str) -> String {
    let shown = ["tree", "--locked", "--prefix", "none", "--edges", "normal,features", "--package", package];
    cargo(&shown)
}

#[test]
fn calc_crate_does_not_depend_on_a_runtime_or_network_crate() {
    for package in ["quipu-spec", "quipu-calc"] {
        let tree = built_into(package);
        let names: BTreeSet<&str> = tree.lines().filter_map(|line| line.split_whitespace().next()).collect();
        assert!(names.contains("serde"), "{package}: {names:?}");
        for refused in ["tokio", "ractor", "ractor_cluster", "hyper", "rustls", "foca", "opentelemetry"] {
            assert!(!names.contains(refused), "{refused} is built into {package}");
        }
    }
}

#[test]
fn spec_crate_has_minimal_dependencies() {
    let packages = packages("Cargo.toml");
    let spec = packages.iter().find(|package| package["name"] == "quipu-spec").expect("the crate");
    let dependencies = spec["dependencies"].as_array().expect("dependencies").iter();
    let needed = dependencies.filter(|needed| needed["kind"].is_null() && needed["optional"] == false);
    let needed: BTreeSet<&str> = needed.filter_map(|needed| needed["name"].as_str()).collect();
    assert_eq!(needed, BTreeSet::from(["serde", "thiserror", "uuid", "zeroize"]));
}

#[test]
fn pure_modules_use_no_impure_apis() {
    let impure = ["async ", "tokio", "SystemTime", "rand::", "HashMap", "HashSet", "std::fs", "std::net", "ractor::"];
    // Cargo cannot enforce purity here, because these modules are in crates that also have impure code.
    let pure = [
        "master/scheduler/src/",
        "master/stages/src/figures.rs",
        "master/stages/src/graph.rs",
        "master/stages/src/merge.rs",
        "master/stages/src/partials.rs",
        "master/store/src/apply/",
        "master/store/src/record/",
        "master/store/src/shard_key.rs",
        "master/store/src/command.rs",
        "master/store/src/index/mod.rs",
        "shared/api/src/calendar.rs",
        "worker/src/core/",
    ];
    for part in pure {
        let found =
            offences(|source| source.name().starts_with(part), |line| impure.iter().any(|word| line.contains(word)));
        assert_none("a pure module uses a clock, randomness, I/O or unordered maps", &found);
    }
}

#[test]
fn code_has_no_placeholder_markers() {
    // The words are split, so that this file does not match.
    let words = [concat!("to", "do!("), concat!("unimple", "mented!("), concat!("FIX", "ME"), concat!("XX", "X")];
    assert_none("leftovers", &offences(|_| true, |line| words.iter().any(|word| line.contains(word))));
}

#[test]
fn formulas_are_parsed_in_one_place() {
    let parser = concat!("build_operator", "_tree");
    let is_product = |source: &Source| {
        ["cli/", "sdk/", "shared/", "master/", "worker/"].iter().any(|f| source.name().starts_with(f))
    };
    let found = offences(
        |source| is_product(source) && !source.is_test,
        |line| line.contains(parser) && !line.contains("use "),
    );
    assert_eq!(found.len(), 1, "one call of the parser, behind its guards: {found:#?}");
}

/// Returns the configuration keys under `limits` and `scheduler` that `line` mentions.
fn named_limits(line: &str) -> impl Iterator<Item = &str> {
    let starts = ["limits.", "scheduler."].into_iter().flat_map(move |section| line.match_indices(section));
    let is_word = |c: char| c.is_ascii_lowercase() || c == '_' || c == '.';
    starts.filter_map(move |(at, _)| {
        let (before, rest) = line.split_at(at);
        let end = rest.find(|c: char| !is_word(c)).unwrap_or(rest.len());
        let is_whole = !before.ends_with(|c: char| is_word(c) || c == '/') && !rest[end..].starts_with(['*', '{', '(']);
        is_whole.then(|| rest[..end].trim_end_matches('.'))
    })
}

#[test]
fn mentioned_config_keys_exist() {
    // Another test checks this page against the code.
    let page = fs::read_to_string(root().join("docs/CONFIG.md")).expect("docs/CONFIG.md");
    let keys: BTreeSet<&str> = page.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next()).collect();
    let is_known = |named: &str| keys.iter().any(|key| *key == named || key.starts_with(&format!("{named}.")));
    let mut unknown = offences(
        |source| {
            !source.is_test
                && !["calc", "columnar", "engine", "formula", "kernel", "pages", "reduce", "table", "table-base"]
                    .iter()
                    .any(|name| source.name().starts_with(&format!("shared/{name}/")))
        },
        |line| {
            let texts = line.split('"').skip(1).step_by(2);
            texts.flat_map(named_limits).any(|named| !is_known(named))
        },
    );
    for document in fs::read_dir(root().join("docs")).expect("docs") {
        let path = document.expect("a document").path();
        if path.is_dir() {
            continue;
        }
        let text = fs::read_to_string(&path).expect("text");
        let named = text.lines().flat_map(named_limits).filter(|named| !is_known(named));
        unknown.extend(named.map(|named| format!("{}: {named}", path.display())));
    }
    assert_none("keys that do not exist", &unknown);
}
