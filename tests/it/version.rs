//! Checks that every file with the version agrees with `Cargo.toml`.

use std::fs;
use std::path::Path;

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Returns the first group of each match of `pattern` in a file of the source tree.
fn matches(file: &str, pattern: &str) -> Vec<String> {
    let text = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(file)).expect("a readable file");
    let pattern = regex::Regex::new(pattern).expect("a valid pattern");
    let found: Vec<String> = pattern.captures_iter(&text).map(|groups| groups[1].to_owned()).collect();
    assert!(!found.is_empty(), "{file} does not match {pattern}");
    found
}

#[test]
fn copies_of_version_agree() {
    // The pattern skips `quipu-fuzz`, whose version is always 0.0.0.
    let locked = r#"name = "quipu[a-z-]*"\nversion = "(0\.[1-9].*|[1-9].*)""#;
    for (file, pattern) in [
        ("Cargo.lock", locked),
        ("fuzz/Cargo.lock", locked),
        ("deploy/helm/quipu/Chart.yaml", r"(?m)^version: (.*)"),
        ("deploy/helm/quipu/Chart.yaml", r"(?m)^appVersion: (.*)"),
        ("docs/KUBERNETES.md", r"/quipu:(\S+)"),
    ] {
        for found in matches(file, pattern) {
            assert_eq!(found, VERSION, "{file}");
        }
    }
}

#[test]
fn changelog_begins_with_version() {
    assert_eq!(matches("CHANGELOG.md", r"(?m)^## (\S+)")[0], VERSION);
}

#[test]
fn wheels_take_version_from_cargo() {
    for file in ["python/pyproject.toml", "python/cli/pyproject.toml"] {
        let dynamic = matches(file, r"(?m)^dynamic = (.*)");
        assert!(dynamic[0].contains(r#""version""#), "{file}: {dynamic:?}");
    }
}
