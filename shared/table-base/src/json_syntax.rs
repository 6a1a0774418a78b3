//! Skips JSON values within one line, and checks their syntax but not their encoding.
//!
//! Each function takes the offset at which something begins, and returns the offset after it. `None` means that the
//! text is invalid or deeply nested.

/// Maximum nesting depth, which bounds the recursion.
const DEPTH_MAX: usize = 32;
/// A word with 1 in each byte.
const ONES: u64 = u64::from_le_bytes([1; 8]);

/// Skips whitespace other than line feeds.
#[cfg_attr(not(debug_assertions), inline(always))]
pub fn skip_blanks(bytes: &[u8], mut at: usize) -> usize {
    while let Some(b' ' | b'\t' | b'\r') = bytes.get(at) {
        at += 1;
    }
    at
}

/// Returns the offset of the first byte whose top bit `stops` sets, testing eight bytes at a time. The input is padded
/// with zero bytes, which must stop the search.
#[inline(always)]
fn find(bytes: &[u8], mut at: usize, stops: impl Fn(u64) -> u64) -> usize {
    #[cold]
    fn padded(bytes: &[u8], at: usize) -> u64 {
        bytes.iter().skip(at).rfold(0, |word, byte| word << 8 | u64::from(*byte))
    }
    loop {
        let word = bytes.get(at..at.wrapping_add(8)).and_then(<[u8]>::first_chunk);
        let found = stops(word.map_or_else(|| padded(bytes, at), |word| u64::from_le_bytes(*word))) & (ONES * 0x80);
        if found != 0 {
            return at.wrapping_add(found.trailing_zeros() as usize / 8);
        }
        at = at.wrapping_add(8);
    }
}

/// Skips a string with its quotes.
#[cfg_attr(not(debug_assertions), inline(always))]
pub fn skip_string(bytes: &[u8], mut at: usize) -> Option<usize> {
    // Flipping bit 1 turns a quote into 0x20, next to the control characters. A borrow affects only later bytes.
    let stops =
        |word: u64| ((word ^ (ONES * 2)).wrapping_sub(ONES * 0x21) | (word ^ (ONES * 0x5c)).wrapping_sub(ONES)) & !word;
    if *bytes.get(at)? != b'"' {
        return None;
    }
    loop {
        at = find(bytes, at + 1, stops);
        match bytes.get(at..)? {
            [b'"', ..] => return Some(at + 1),
            [b'\\', b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't', ..] => at += 1,
            [b'\\', b'u', rest @ ..] if rest.get(..4)?.iter().all(u8::is_ascii_hexdigit) => at += 5,
            _ => return None,
        }
    }
}

/// Skips one or more digits.
#[inline(always)]
fn skip_digits(bytes: &[u8], at: usize) -> Option<usize> {
    let end = find(bytes, at, |word| (word ^ (ONES * 0x30)).wrapping_add(ONES * 0x76) | word);
    (end > at).then_some(end)
}

#[inline(always)]
fn skip_unsigned(bytes: &[u8], start: usize) -> Option<usize> {
    let mut at = skip_digits(bytes, start)?;
    if at > std::hint::select_unpredictable(*bytes.get(start)? == b'0', start + 1, usize::MAX) {
        return None;
    }
    if bytes.get(at) == Some(&b'.') {
        at = skip_digits(bytes, at + 1)?;
    }
    if let Some(b'e' | b'E') = bytes.get(at) {
        at = skip_digits(bytes, at + 1 + usize::from(matches!(bytes.get(at + 1), Some(b'+' | b'-'))))?;
    }
    Some(at)
}

/// Skips any value. `NaN`, `Infinity` and `-Infinity`, which Python writes, are numbers.
#[cfg_attr(not(debug_assertions), inline(always))]
pub fn skip_value(bytes: &[u8], at: usize) -> Option<usize> {
    match bytes.get(at)? {
        b'"' => skip_string(bytes, at),
        b'0'..=b'9' => skip_unsigned(bytes, at),
        _ => skip_at_depth(bytes, at, 0),
    }
}

fn skip_at_depth(bytes: &[u8], at: usize, depth: usize) -> Option<usize> {
    match bytes.get(at..)? {
        [b'n', b'u', b'l', b'l', ..] | [b't', b'r', b'u', b'e', ..] => Some(at + 4),
        [b'f', b'a', b'l', b's', b'e', ..] => Some(at + 5),
        [b'"', ..] => skip_string(bytes, at),
        [b'N', b'a', b'N', ..] => Some(at + 3),
        [b'I', rest @ ..] => rest.starts_with(b"nfinity").then_some(at + 8),
        [b'-', b'I', rest @ ..] => rest.starts_with(b"nfinity").then_some(at + 9),
        [b'{', ..] if depth < DEPTH_MAX => skip_container(bytes, at, b'}', depth + 1),
        [b'[', ..] if depth < DEPTH_MAX => skip_container(bytes, at, b']', depth + 1),
        rest => skip_unsigned(bytes, at + usize::from(rest.first() == Some(&b'-'))),
    }
}

/// Skips an object or an array, which ends with `close`.
#[inline(never)]
fn skip_container(bytes: &[u8], start: usize, close: u8, depth: usize) -> Option<usize> {
    let after = |at: usize, sign: u8| (*bytes.get(at)? == sign).then(|| skip_blanks(bytes, at + 1));
    let first = skip_blanks(bytes, start + 1);
    let mut at = first;
    while *bytes.get(at)? != close {
        if at > first {
            at = after(at, b',')?;
        }
        if close == b'}' {
            at = after(skip_blanks(bytes, skip_string(bytes, at)?), b':')?;
        }
        at = skip_blanks(bytes, skip_at_depth(bytes, at, depth)?);
    }
    Some(at + 1)
}

/// Appends the rest of an object to `out`, without the blanks between its tokens. `bytes` begin after its opening
/// brace. Returns the offset of the closing bracket, which is not appended. The object may span lines, and only its
/// strings are checked.
///
/// Appends nothing and returns `None` if `bytes` end first, or if only blanks separate two values.
pub fn append_compact(bytes: &[u8], out: &mut Vec<u8>) -> Option<usize> {
    let start = out.len();
    let end = compact(bytes, out);
    if end.is_none() {
        out.truncate(start);
    }
    end
}

fn compact(bytes: &[u8], out: &mut Vec<u8>) -> Option<usize> {
    let (mut copied, mut at, mut depth) = (0, 0, 0_usize);
    loop {
        match bytes.get(at)? {
            b'"' => at = skip_string(bytes, at)?,
            b'0'..=b'9' => at = skip_digits(bytes, at)?,
            b'{' | b'[' => (at, depth) = (at + 1, depth + 1),
            b'}' | b']' if depth > 0 => (at, depth) = (at + 1, depth - 1),
            b'}' | b']' => {
                out.extend_from_slice(&bytes[copied..at]);
                return Some(at);
            }
            b' ' | b'\t' | b'\r' | b'\n' => {
                out.extend_from_slice(&bytes[copied..at]);
                let follows_value = !matches!(bytes[..at].last(), None | Some(b'[' | b'{' | b',' | b':'));
                at += bytes[at..].iter().position(|byte| !matches!(byte, b' ' | b'\t' | b'\r' | b'\n'))?;
                if follows_value && !matches!(bytes[at], b'[' | b']' | b'{' | b'}' | b',' | b':') {
                    return None;
                }
                copied = at;
            }
            _ => at += 1,
        }
    }
}

/// Returns the key, without its quotes, and the value of each member of an object that fills a line. Returns `None` if a
/// key has an escape.
pub fn plain_members(line: &str) -> Option<Vec<(&str, &str)>> {
    let bytes = line.as_bytes();
    let after = |at: usize, sign: u8| (*bytes.get(at)? == sign).then(|| skip_blanks(bytes, at + 1));
    let (mut members, mut at) = (Vec::with_capacity(32), after(skip_blanks(bytes, 0), b'{')?);
    let has_escapes = memchr::memchr(b'\\', bytes).is_some();
    while *bytes.get(at)? != b'}' {
        if !members.is_empty() {
            at = after(at, b',')?;
        }
        let key_end = skip_string(bytes, at)?;
        let (key, start) = (&line[at + 1..key_end - 1], after(skip_blanks(bytes, key_end), b':')?);
        if has_escapes && key.contains('\\') {
            return None;
        }
        let end = skip_value(bytes, start)?;
        members.push((key, &line[start..end]));
        at = skip_blanks(bytes, end);
    }
    matches!(bytes[skip_blanks(bytes, at + 1)..], [] | [b'\n']).then_some(members)
}
