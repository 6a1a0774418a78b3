//! String functions that allocate nothing for a row. The tree-walking evaluator and the column kernels share them.

use memchr::memmem::Finder;
use quipu_spec::block::Texts;

/// Returns the first eight bytes of a string as a big-endian number, padded with zeros. Strings whose heads differ
/// compare as their heads do.
#[inline]
pub fn head(text: &[u8]) -> u64 {
    match (text.first_chunk(), text.first_chunk().zip(text.last_chunk())) {
        (Some(head), _) => u64::from_be_bytes(*head),
        (None, Some((head, tail))) => {
            u64::from(u32::from_be_bytes(*head)) << 32 | u64::from(u32::from_be_bytes(*tail)) << (64 - 8 * text.len())
        }
        _ => text.iter().rev().fold(0, |word, byte| word >> 8 | u64::from(*byte) << 56),
    }
}

/// Like [`head`], for the reversed bytes.
pub fn tail(text: &[u8]) -> u64 {
    text[text.len().saturating_sub(8)..].iter().fold(0, |word, byte| word >> 8 | u64::from(*byte) << 56)
}

/// Returns the bits of a [`head`] or a [`tail`] that a string of this length fills.
#[inline(always)]
pub fn word_mask(len: usize) -> u64 {
    (u128::from(u64::MAX) << 64 >> (8 * len.min(8))) as u64
}

/// Returns the [`head`] of each string, without a branch on its length.
pub fn heads(texts: &Texts) -> Vec<u64> {
    words(texts, head, |buffer, (start, _)| buffer.get(start..)?.first_chunk().copied().map(u64::from_be_bytes))
}

/// Returns the [`tail`] of each string.
pub fn tails(texts: &Texts) -> Vec<u64> {
    words(texts, tail, |buffer, (_, end)| buffer.get(..end)?.last_chunk().copied().map(u64::from_le_bytes))
}

/// `load` reads the eight bytes at a span of the buffer. `exact` is for the few strings at the buffer's end.
#[inline(always)]
fn words(texts: &Texts, exact: fn(&[u8]) -> u64, load: impl Fn(&[u8], (usize, usize)) -> Option<u64>) -> Vec<u64> {
    let word = |buffer: &str, (start, end): (usize, usize)| match load(buffer.as_bytes(), (start, end)) {
        Some(word) => word & word_mask(end.wrapping_sub(start)),
        None => exact(&buffer.as_bytes()[start..end]),
    };
    match texts {
        Texts::Plain(list) => {
            let (buffer, spans) = list.parts();
            spans.iter().map(|span| word(buffer, *span)).collect()
        }
        Texts::Coded { dictionary, codes } => {
            let (buffer, spans) = dictionary.parts();
            codes.iter().map(|code| word(buffer, spans[*code as usize])).collect()
        }
    }
}

/// Returns the first `count` characters.
#[inline]
pub fn left(text: &str, count: usize) -> &str {
    match text.get(..count) {
        Some(start) if start.is_ascii() => start,
        _ => &text[..text.char_indices().nth(count).map_or(text.len(), |(at, _)| at)],
    }
}

/// Returns the last `count` characters.
#[inline]
pub fn right(text: &str, count: usize) -> &str {
    let Some(before) = count.checked_sub(1) else { return "" };
    &text[text.char_indices().rev().nth(before).map_or(0, |(at, _)| at)..]
}

/// Splits `text` at `separator` and returns the part with this `number`: 1 is the first part, and -1 is the last.
/// Returns an empty string if there are too few parts, and `None` if `number` is 0.
pub fn part<'t>(text: &'t str, separator: &str, number: i64) -> Option<&'t str> {
    let steps = usize::try_from(number.unsigned_abs()).unwrap_or(usize::MAX).checked_sub(1)?;
    if let [byte] = *separator.as_bytes() {
        let mut found = memchr::memchr_iter(byte, text.as_bytes());
        let mut next = || if number > 0 { found.next() } else { found.next_back() };
        let mut near = None;
        for _ in 0..steps {
            near = next();
            if near.is_none() {
                return Some("");
            }
        }
        let (before, after) = if number > 0 { (near, next()) } else { (next(), near) };
        return Some(&text[before.map_or(0, |at| at + 1)..after.unwrap_or(text.len())]);
    }
    let mut characters = separator.chars();
    // Pass a one-character separator as a `char`, which avoids the set-up cost of a substring search.
    let found = match (characters.next(), characters.next()) {
        (Some(only), None) if number > 0 => text.split(only).nth(steps),
        (Some(only), None) => text.rsplit(only).nth(steps),
        _ if number > 0 => text.split(separator).nth(steps),
        _ => text.rsplit(separator).nth(steps),
    };
    Some(found.unwrap_or_default())
}

/// A compiled pattern of SQL's `LIKE`: `%` stands for any characters, `_` for one character, and a backslash escapes
/// the next character.
#[derive(Debug)]
pub struct LikePattern(LikeMatcher);

#[derive(Debug)]
enum LikeMatcher {
    /// A pattern without wildcards.
    Equal(String),
    /// A pattern of literals that are separated by `%`.
    Literals { prefix: String, inner: Vec<Finder<'static>>, suffix: String },
    General {
        tokens: Vec<LikeToken>,
        /// A searcher for the longest literal.
        longest: Box<Finder<'static>>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum LikeToken {
    Any,
    One,
    Exactly(char),
}

/// The maximum number of literals that get a substring searcher, which takes some 300 bytes each. A pattern with more
/// literals is matched character by character.
const LITERALS_MAX: usize = 16;

/// Returns the literal text with which every match of a `like` pattern begins.
pub fn like_prefix(pattern: &str) -> String {
    let character = |token| if let LikeToken::Exactly(own) = token { Some(own) } else { None };
    like_tokens(pattern).into_iter().map_while(character).collect()
}

impl LikePattern {
    /// Compiles a pattern. Every string is a valid pattern.
    pub fn new(pattern: &str) -> Self {
        let tokens = like_tokens(pattern);
        let parts = || tokens.split(|token| *token == LikeToken::Any);
        let character = |token: &LikeToken| if let LikeToken::Exactly(own) = token { Some(*own) } else { None };
        if tokens.contains(&LikeToken::One) || parts().count() > LITERALS_MAX {
            let longest = tokens.split(|token| character(token).is_none()).max_by_key(|literal| literal.len());
            let longest = String::from_iter(longest.into_iter().flatten().filter_map(character));
            return Self(LikeMatcher::General { tokens, longest: Box::new(Finder::new(&longest).into_owned()) });
        }
        let mut literals = parts().map(|part| part.iter().filter_map(character).collect::<String>());
        let prefix = literals.next().unwrap_or_default();
        let Some(suffix) = literals.next_back() else { return Self(LikeMatcher::Equal(prefix)) };
        let inner = literals.map(|literal| Finder::new(&literal).into_owned()).collect();
        Self(LikeMatcher::Literals { prefix, inner, suffix })
    }

    /// Returns whether the whole text matches.
    #[inline]
    pub fn matches(&self, text: &str) -> bool {
        match &self.0 {
            LikeMatcher::Equal(literal) => text == literal,
            LikeMatcher::Literals { prefix, inner, suffix } => {
                // An empty `String` points to unmapped memory, where the masked load of AVX-512's `memcmp` is very slow.
                let rest = if prefix.is_empty() { Some(text) } else { text.strip_prefix(prefix.as_str()) };
                let rest =
                    if suffix.is_empty() { rest } else { rest.and_then(|rest| rest.strip_suffix(suffix.as_str())) };
                let found = |rest: &str| {
                    let mut rest = rest.as_bytes();
                    inner
                        .iter()
                        .all(|finder| finder.find(rest).map(|at| rest = &rest[at + finder.needle().len()..]).is_some())
                };
                rest.is_some_and(found)
            }
            LikeMatcher::General { tokens, .. } => matches_tokens(text, tokens),
        }
    }

    /// Returns a searcher for a literal that every matching text contains, if searching is faster than matching.
    pub fn required(&self) -> Option<&Finder<'static>> {
        let longest = match &self.0 {
            LikeMatcher::Literals { inner, .. } => inner.iter().max_by_key(|finder| finder.needle().len()),
            LikeMatcher::General { tokens, longest } if tokens.contains(&LikeToken::Any) => Some(&**longest),
            _ => None,
        };
        longest.filter(|finder| !finder.needle().is_empty())
    }
}

fn like_tokens(pattern: &str) -> Vec<LikeToken> {
    let mut characters = pattern.chars();
    let mut tokens = Vec::with_capacity(pattern.len());
    while let Some(character) = characters.next() {
        tokens.push(match character {
            '%' => LikeToken::Any,
            '_' => LikeToken::One,
            '\\' => LikeToken::Exactly(characters.next().unwrap_or('\\')),
            _ => LikeToken::Exactly(character),
        });
    }
    tokens
}

/// Matches `text` against the pattern. Each `%` consumes as little as possible, and a mismatch backtracks to the last
/// `%`.
fn matches_tokens(text: &str, pattern: &[LikeToken]) -> bool {
    let (mut rest, mut token) = (text.chars(), 0);
    // The backtracking point: the index of the pattern token after the last `%`, and the position in the text at which
    // that token was last tried.
    let mut last = None;
    while let Some(character) = rest.clone().next() {
        match (pattern.get(token), &mut last) {
            (Some(LikeToken::Any), _) => {
                token += 1;
                last = Some((token, rest.clone()));
            }
            (Some(expected), _) if *expected == LikeToken::One || *expected == LikeToken::Exactly(character) => {
                rest.next();
                token += 1;
            }
            (_, Some((after, tried))) => {
                tried.next();
                if let Some(LikeToken::Exactly(wanted)) = pattern.get(*after) {
                    let Some(at) = tried.as_str().bytes().position(|byte| byte == first_byte(*wanted)) else {
                        return false;
                    };
                    *tried = tried.as_str()[at..].chars();
                }
                (rest, token) = (tried.clone(), *after);
            }
            (_, None) => return false,
        }
    }
    pattern[token..].iter().all(|token| *token == LikeToken::Any)
}

/// Returns the first byte of a character in UTF-8, where it occurs only at the start of a character.
fn first_byte(character: char) -> u8 {
    character.encode_utf8(&mut [0; 4]).as_bytes()[0]
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn words_of_a_column_equal_those_of_its_strings(strings in proptest::collection::vec("[\0aé]{0,10}", 0..6)) {
            let texts = Texts::from_iter(&strings);
            assert_eq!(heads(&texts), Vec::from_iter(texts.iter().map(str::as_bytes).map(head)));
            assert_eq!(tails(&texts), Vec::from_iter(texts.iter().map(str::as_bytes).map(tail)));
        }

        #[test]
        fn parts_match_split(text in "[/a-cé]{0,70}", separator in "[/é]{1,2}", steps in 0..12_usize) {
            let number = steps as i64 + 1;
            assert_eq!(part(&text, &separator, number), text.split(&separator).nth(steps).or(Some("")));
            assert_eq!(part(&text, &separator, -number), text.rsplit(&separator).nth(steps).or(Some("")));
        }
    }

    /// The definition of `LIKE`, by recursion.
    fn is_like(text: &[char], pattern: &[LikeToken]) -> bool {
        match (pattern, text) {
            ([], _) => text.is_empty(),
            ([LikeToken::Any, more @ ..], _) => (0..=text.len()).any(|skipped| is_like(&text[skipped..], more)),
            ([token, more @ ..], [first, rest @ ..]) => {
                [LikeToken::One, LikeToken::Exactly(*first)].contains(token) && is_like(rest, more)
            }
            (_, []) => false,
        }
    }

    #[test]
    fn like_pattern_matcher_agrees_with_a_reference_implementation() {
        let words = |letters: &[char], longest: u32| {
            let word = |len, number: usize| {
                (0..len).map(|at| letters[number / letters.len().pow(at) % letters.len()]).collect()
            };
            (0..=longest)
                .flat_map(|len| (0..letters.len().pow(len)).map(move |number| word(len, number)))
                .collect::<Vec<String>>()
        };
        let texts = words(&['a', 'é', '%'], 4);
        for pattern in words(&['a', 'é', '%', '_', '\\'], 5) {
            let (compiled, tokens) = (LikePattern::new(&pattern), like_tokens(&pattern));
            for text in &texts {
                let expected = is_like(&Vec::from_iter(text.chars()), &tokens);
                assert_eq!(compiled.matches(text), expected, "{text} {pattern}");
                let has_literal = compiled.required().is_none_or(|literal| literal.find(text.as_bytes()).is_some());
                assert!(has_literal || !expected, "{text} {pattern}");
            }
        }
    }
}
