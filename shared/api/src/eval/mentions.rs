//! Finds the variables that formulas may read, at a small part of the cost of parsing them.

use quipu_calc::table::VARIABLE_BYTES_MAX;
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

/// The names in some formulas. Nothing is computed until it is needed.
pub(super) struct Mentions<'a> {
    texts: &'a [&'a str],
    /// The sorted [`words`], or `None` if [`may_split_name`] holds for a formula.
    words: OnceCell<Option<Vec<(u64, &'a str)>>>,
    paths: OnceCell<BTreeSet<String>>,
}

/// Returns the words of `text`. Each is paired with its last eight bytes as a `u64`, which speeds up comparisons.
fn words(text: &str) -> impl Iterator<Item = (u64, &str)> {
    let words = text.split(|letter: char| !letter.is_alphanumeric()).filter(|word| !word.is_empty());
    words.map(|word| (word.bytes().fold(0, |last, byte| last << 8 | u64::from(byte)), word))
}

/// Returns whether a formula contains a dot that is not a decimal point.
pub(super) fn may_read_member(formula: &str) -> bool {
    formula.as_bytes().windows(2).any(|pair| pair[0] == b'.' && !pair[1].is_ascii_digit())
}

/// Returns whether a comment or the `$` of a cell such as `A$1` may be within a name.
fn may_split_name(text: &str) -> bool {
    let is_sign = |at: usize| matches!(text.as_bytes()[at..], [b'/', b'/' | b'*', ..] | [b'$', b'0'..=b'9', ..]);
    (0..text.len()).any(|at| is_sign(at) && text[..at].ends_with(char::is_alphanumeric))
}

impl<'a> Mentions<'a> {
    pub(super) fn new(texts: &'a [&'a str]) -> Self {
        Self { texts, words: OnceCell::new(), paths: OnceCell::new() }
    }

    /// Returns false only if no formula reads a variable or a member of this name.
    pub(super) fn may_read(&self, name: &str) -> bool {
        let known = self.words.get_or_init(|| {
            let mut known = Vec::from_iter(self.texts.iter().copied().flat_map(words));
            known.sort_unstable();
            (!self.texts.iter().copied().any(may_split_name)).then_some(known)
        });
        known.as_ref().is_none_or(|known| words(name).all(|word| known.binary_search(&word).is_ok()))
    }

    /// Returns the full names that the formulas appear to read: `items.qty` for `items[0].qty`, and for `i.qty` in
    /// `any(i, items, ..)`. Keywords count as names, and names with special characters are found only in backticks.
    pub(super) fn paths(&self) -> &BTreeSet<String> {
        self.paths.get_or_init(|| {
            let mut paths = BTreeSet::new();
            self.texts.iter().for_each(|text| visit_paths(text, &mut |path| paths.extend([path.to_owned()])));
            paths
        })
    }

    /// Returns whether `holds` is true for one of the [`Self::paths`] that name a member.
    pub(super) fn any_member_path(&self, holds: &dyn Fn(&str) -> bool) -> bool {
        let mut is_found = false;
        for text in self.texts.iter().filter(|text| may_read_member(text)) {
            visit_paths(text, &mut |path| is_found = is_found || (path.contains('.') && holds(path)));
        }
        is_found
    }

    pub(super) fn reads_member(&self, name: &str) -> bool {
        self.any_member_path(&|path| path.split('.').skip(1).any(|member| member == name))
    }
}

/// Returns the length of the name or number that begins `text`.
fn name_length(text: &str) -> usize {
    let mut is_quoted = false;
    let is_end = |letter: char| {
        is_quoted ^= letter == '`';
        !(is_quoted || letter.is_alphanumeric() || "_.`$@".contains(letter))
    };
    text.find(is_end).unwrap_or(text.len())
}

/// Returns `text` without the string, comment or character that begins it.
fn after_sign(text: &str) -> &str {
    let mut letters = text.chars();
    let (first, rest) = (letters.next(), letters.as_str());
    let mut is_escaped = false;
    let is_closing = |letter: char| {
        let closes = Some(letter) == first && !is_escaped;
        is_escaped = letter == '\\' && !is_escaped;
        closes
    };
    let parts = match first {
        Some('"' | '\'') => rest.split_once(is_closing),
        Some('/') if rest.starts_with('/') => rest.split_once('\n'),
        Some('/') if rest.starts_with('*') => rest.split_once("*/"),
        _ => return rest,
    };
    parts.map_or("", |(_, rest)| rest)
}

fn visit_paths(mut rest: &str, visit: &mut dyn FnMut(&str)) {
    // The list that each loop's variable visits.
    let mut lists: BTreeMap<&str, String> = BTreeMap::new();
    // The path before each open bracket, the latest path, and the two latest words.
    let (mut indexed, mut path, mut previous) = (Vec::new(), String::new(), ["", ""]);
    // The variables that earlier statements assign, which are not inputs, and the current statement's target. After a
    // leading `=`, a `;` separates arguments.
    let (mut assigned, mut target) = (BTreeSet::<&str>::new(), None::<&str>);
    let has_statements = rest.contains(';') && !rest.trim_start().starts_with('=');
    let mut begins_statement = has_statements;
    while !rest.is_empty() {
        let (word, after) = rest.split_at(name_length(rest));
        if word.is_empty() {
            match rest.as_bytes()[0] {
                b'[' => indexed.push(std::mem::take(&mut path)),
                b']' => path = indexed.pop().unwrap_or_default(),
                b';' => {
                    assigned.extend(target.take());
                    begins_statement = has_statements;
                    path.clear();
                }
                _ => path.clear(),
            }
            rest = after_sign(rest);
            continue;
        }
        let (head, members) = word.split_at(word.find('.').unwrap_or(word.len()));
        path.extend([lists.get(head).map_or(head, String::as_str), members]);
        if word.contains('`') {
            path.retain(|letter| letter != '`');
        }
        let is_number = path.starts_with(|first: char| first.is_ascii_digit() || first == '.');
        if std::mem::take(&mut begins_statement)
            && matches!(after.trim_start().as_bytes(), [b'=', next, ..] if *next != b'=')
        {
            target = Some(word);
        } else if is_number || path.len() > VARIABLE_BYTES_MAX || assigned.contains(word) {
            path.clear();
        } else if after.starts_with('(') {
            // `name.startsWith(..)` reads `name`.
            path.rsplit_once('.').into_iter().for_each(|(receiver, _)| visit(receiver));
        } else {
            let follows_loop = ["any", "all", "map"].iter().any(|name| name.eq_ignore_ascii_case(previous[0]));
            if follows_loop && after.trim_start().starts_with(',') {
                lists.insert(previous[1], path.clone());
            }
            visit(&path);
        }
        (rest, previous) = (after, [previous[1], word]);
    }
    // In the last statement, `=` may compare.
    if let Some(word) = target {
        visit(word);
    }
}
