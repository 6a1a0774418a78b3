//! Bans words and idioms that have a standard replacement, in code, strings and comments.

use super::{assert_none, sources};
use regex::Regex;
use std::sync::LazyLock;

/// Stems of banned words, each with its replacement.
const WORDS: [(&str, &str); 8] = [
    ("folder", "directory or dir"),
    ("troubl", "error or fault"),
    ("patien", "timeout"),
    ("nobody", "a named subject"),
    ("whoever", "a named subject"),
    ("told", "reported"),
    ("room", "space or capacity"),
    ("piece", "chunk"),
];

/// Banned code, each with its replacement.
const IDIOMS: [(&str, &str); 3] =
    [("PoisonError", "parking_lot"), ("fn of(", "new, from_.. or a verb"), (".filter(|_|", "if")];

/// Text that is allowed in every file. The first line of an item under `#[doc(hidden)]`, a released alias, is too.
const ALLOWED: &[&str] = &[
    // Released names that an alias cannot replace everywhere, such as fields.
    "restart_patience",
    "sink.folder",
    "sink.as_ref()?.folder",
    "sink.dataset.folder",
    "output_folders",
    "folders:",
    ".folders",
    "trouble:",
    ".trouble",
    // Serialised names.
    r#"rename = "folder""#,
    r#""folder":"#,
    // Standard terms.
    "piecewise",
    "headroom",
    "Headroom",
    "HEADROOM",
];

/// Text that is allowed in the files whose paths have a prefix.
const ALLOWED_IN: &[(&str, &str)] = &[
    // Python may fork, which invalidates parking_lot's table of waiting threads.
    ("python/src/morsels.rs", "PoisonError"),
    // This is a separate workspace, without parking_lot.
    ("tests/powerfail/", "PoisonError"),
    // The released field `DatasetSink::folder`.
    ("shared/spec/src/dataset.rs", "pub folder: String"),
    ("shared/calc/src/lower.rs", "DatasetSink { folder:"),
    ("shared/dataset/src/write/direct.rs", "folder: dir"),
    ("shared/net/src/wire/tests.rs", r#"folder: "f""#),
    // The test of a released alias.
    ("shared/node/src/shared_output.rs", "SharedDirs::folder_of"),
    // A serialised variant, a metric label and a tracing field.
    ("shared/net/src/link/join.rs", r#"rename = "Trouble""#),
    ("master/replication/src/metrics.rs", r#""troubled""#),
    ("master/replication/src/monitor.rs", "warn!(trouble ="),
    // A type of jiff.
    ("shared/kernel/src/calendar/text.rs", "Pieces"),
];

/// Path prefixes of the files that are not checked: programs written against releases, and this file.
const UNCHECKED: [&str; 2] = ["tests/releases/fixtures/", "tests/it/tidy/vocabulary.rs"];

/// Returns the replacement for the first banned word or idiom in a line of `file`.
fn replacement(file: &str, line: &str) -> Option<&'static str> {
    // Splits snake case and camel case, so that a stem does not match across two words.
    static WORD: LazyLock<Regex> = LazyLock::new(|| Regex::new("[A-Z]?[a-z]+|[A-Z]+").expect("a valid pattern"));
    let local = ALLOWED_IN.iter().filter(|(prefix, _)| file.starts_with(prefix)).map(|(_, text)| text);
    let line = ALLOWED.iter().chain(local).fold(line.to_owned(), |line, text| line.replace(text, " "));
    let has_stem = |stem: &str| WORD.find_iter(&line).any(|word| word.as_str().to_ascii_lowercase().contains(stem));
    let word = WORDS.iter().find(|(stem, _)| has_stem(stem));
    word.or_else(|| IDIOMS.iter().find(|(idiom, _)| line.contains(idiom))).map(|(_, standard)| *standard)
}

/// Returns a message for each line of `file` that has a banned word or idiom.
fn violations(file: &str, text: &str) -> Vec<String> {
    // Few files contain any banned text, and searching a whole file is much faster than splitting its lines.
    let lower = text.to_ascii_lowercase();
    let banned = WORDS.iter().chain(&IDIOMS).map(|(banned, _)| banned.to_ascii_lowercase());
    let present: Vec<String> = banned.filter(|banned| lower.contains(banned.as_str())).collect();
    let mut found = Vec::new();
    let mut is_alias = false;
    for (index, (line, lower)) in text.lines().zip(lower.lines()).enumerate() {
        let line = line.trim();
        if !is_alias
            && present.iter().any(|banned| lower.contains(banned.as_str()))
            && let Some(standard) = replacement(file, line)
        {
            found.push(format!("{file}:{}: use {standard}: {line}", index + 1));
        }
        is_alias = line == "#[doc(hidden)]" || (is_alias && line.starts_with("#["));
    }
    found
}

#[test]
fn source_has_no_banned_words_or_idioms() {
    let mut found = Vec::new();
    for source in sources().values() {
        let file = source.name();
        if !UNCHECKED.iter().any(|prefix| file.starts_with(prefix)) {
            found.extend(violations(&file, &source.text));
        }
    }
    assert_none("banned words and idioms", &found);
}

#[test]
fn vocabulary_check_detects_banned_text() {
    for text in [
        "struct SharedFolders;",
        "const PIECE_BYTES: u8 = 0;",
        "// Nobody reads it.",
        "let untold = 0;",
        "use std::sync::PoisonError;",
        "pub fn of(text: &str) {}",
        "job.filter(|_| is_new)",
        "#[doc(hidden)]\npub use Dir as Folder;\nlet folder = 0;",
    ] {
        assert_eq!(violations("src/lib.rs", text).len(), 1, "{text}");
    }
}

#[test]
fn vocabulary_check_accepts_the_listed_exceptions() {
    for (file, text) in [
        ("src/lib.rs", "struct LastOld;"),
        ("src/lib.rs", r#"#[serde(rename = "folder")]"#),
        ("src/lib.rs", "#[doc(hidden)]\n#[must_use]\npub fn of(text: &str) {}"),
        ("tests/powerfail/src/mount.rs", "use std::sync::PoisonError;"),
    ] {
        assert_none(text, &violations(file, text));
    }
}
