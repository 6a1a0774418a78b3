//! Lexical rules that formulas, tables and reductions share.

/// Longest name that a formula may use for a column (a formula has 8 KiB in all).
pub const VARIABLE_BYTES_MAX: usize = 256;

/// Whether a formula can have the character in an identifier: evalexpr takes for one whatever is no blank, quote or
/// operator. Control characters, which it would take too, only make names that look alike.
pub fn is_name_char(c: char) -> bool {
    !(c.is_whitespace() || c.is_control() || "+-*/%^(),;=!><&|\"".contains(c))
}

/// Whether a formula reads the text as a literal: a boolean, `null`, or what Rust takes for a number.
pub fn is_literal(text: &str) -> bool {
    text.parse::<bool>().is_ok() || text.parse::<f64>().is_ok() || text == "null"
}

/// Whether a formula can name a column so. What begins with a digit or a point is never taken, as `5e` would be a
/// number in `5e-3`.
pub fn is_identifier(text: &str) -> bool {
    text.len() <= VARIABLE_BYTES_MAX
        && !text.starts_with(|c: char| c.is_ascii_digit() || c == '.')
        && !text.is_empty()
        && text.chars().all(is_name_char)
        && !is_literal(text)
}

/// Splits at commas that are neither in parentheses nor in quotes. The error describes what is malformed.
pub fn split_at_commas(text: &str) -> Result<Vec<&str>, &'static str> {
    let (mut parts, mut start, mut open) = (Vec::new(), 0, 0_usize);
    let (mut is_quoted, mut is_escaped) = (false, false);
    for (at, letter) in text.char_indices() {
        match letter {
            _ if is_escaped => is_escaped = false,
            '\\' if is_quoted => is_escaped = true,
            '"' => is_quoted = !is_quoted,
            _ if is_quoted => {}
            '(' => open += 1,
            ')' => open = open.checked_sub(1).ok_or("a ) has no (")?,
            ',' if open == 0 => {
                parts.push(text[start..at].trim());
                start = at + 1;
            }
            _ => {}
        }
    }
    parts.push(text[start..].trim());
    if open > 0 {
        return Err("a ( is not closed");
    }
    if is_quoted {
        return Err("a quote is not closed");
    }
    if parts.iter().any(|part| part.is_empty()) {
        return Err("there is nothing between two commas");
    }
    Ok(parts)
}
