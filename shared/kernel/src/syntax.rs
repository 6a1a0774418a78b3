//! Lexical rules that formulas, tables and reductions share.

/// The maximum length in bytes of a column name in a formula. A whole formula may have 8 KiB.
pub const VARIABLE_BYTES_MAX: usize = 256;

/// Returns whether a character may appear in an identifier. evalexpr accepts anything but whitespace, quotes and
/// operators. This function also rejects control characters, because they would make different names look identical.
pub fn is_name_char(c: char) -> bool {
    !(c.is_whitespace() || c.is_control() || "+-*/%^(),;=!><&|\"".contains(c))
}

/// Returns whether a character that may appear in an identifier is a sign or a quote in other languages.
pub fn is_other_sign(c: char) -> bool {
    matches!(c, '\'' | '‘' | '’' | '“' | '”' | '≤' | '≥' | '≠' | '×' | '÷' | '−' | '?' | ':' | '[' | ']' | '{' | '}')
}

/// If `text` begins with a string as SQL and spreadsheets write it, returns its value and its length in bytes. A quote
/// inside it is doubled. A backslash is a plain character, except before an apostrophe within a word.
pub fn leading_string(text: &str) -> Option<(String, usize)> {
    let quotes: [&[char]; 4] = [&['\''], &['"'], &['‘', '’'], &['“', '”']];
    let (quote, mut rest) = quotes.into_iter().find_map(|quote| Some((quote, text.strip_prefix(quote)?)))?;
    let mut value = String::new();
    loop {
        let (part, after) = rest.split_once(quote)?;
        let sign = &rest[part.len()..rest.len() - after.len()];
        (value, rest) = match (part.strip_suffix('\\'), after.strip_prefix(quote)) {
            (_, Some(more)) => (value + part + sign, more),
            (Some(part), _) if sign == "'" && after.starts_with(char::is_alphabetic) => (value + part + sign, after),
            _ => return Some((value + part, text.len() - after.len())),
        };
    }
}

/// Returns whether a formula reads the text as a literal: a boolean, `null`, or anything that Rust parses as a number.
pub fn is_literal(text: &str) -> bool {
    text.parse::<bool>().is_ok() || text.parse::<f64>().is_ok() || text == "null"
}

/// Returns whether a formula can use the text as a column name. A name may not start with a digit or a point: in
/// `5e-3`, for example, the name `5e` would be read as part of a number.
pub fn is_identifier(text: &str) -> bool {
    text.len() <= VARIABLE_BYTES_MAX
        && !text.starts_with(|c: char| c.is_ascii_digit() || c == '.')
        && !text.is_empty()
        && text.chars().all(is_name_char)
        && !is_literal(text)
}

/// Returns `name` in backticks, which lets a formula use any name.
pub fn quoted(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

/// If `text` begins with a name in backticks, returns the name and the length of its quoted form in bytes. Inside the
/// name, a doubled backtick is an escaped backtick.
pub fn leading_quoted(text: &str) -> Option<(String, usize)> {
    let (mut name, mut rest) = (String::new(), text.strip_prefix('`')?);
    loop {
        let (part, after) = rest.split_once('`')?;
        name.push_str(part);
        let Some(more) = after.strip_prefix('`') else { return Some((name, text.len() - after.len())) };
        name.push('`');
        rest = more;
    }
}

/// If the whole of `text` is one name in backticks, returns that name without the backticks.
pub fn unquoted(text: &str) -> Option<String> {
    leading_quoted(text).filter(|(_, bytes)| *bytes == text.len()).map(|(name, _)| name)
}

/// A syntax error in a comma-separated list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommaListError {
    /// An element is empty.
    #[error("there is nothing between two commas")]
    EmptyElement,
    /// A closing parenthesis has no opening one.
    #[error("a ) has no (")]
    UnopenedParenthesis,
    /// An opening parenthesis has no closing one.
    #[error("a ( is not closed")]
    UnclosedParenthesis,
    /// A string has no closing quote.
    #[error("a quote is not closed")]
    UnclosedQuote,
}

/// Splits at commas that are not in parentheses, brackets, quotes or backticks.
pub fn split_at_commas(text: &str) -> Result<Vec<&str>, CommaListError> {
    let parts = split_with_blanks(text)?;
    if parts.iter().any(|part| part.is_empty()) {
        return Err(CommaListError::EmptyElement);
    }
    Ok(parts)
}

/// Like [`split_at_commas`], but parts may be empty.
pub fn split_with_blanks(text: &str) -> Result<Vec<&str>, CommaListError> {
    let (mut parts, mut start, mut open) = (Vec::new(), 0, 0_usize);
    let (mut is_quoted, mut is_escaped) = (false, false);
    let (mut name_end, mut brackets) = (0, 0_usize);
    // Single quotes and brackets may also be part of a name, so they count as delimiters only if they are closed.
    // Quotes must also open and close at word boundaries.
    let last_bracket = text.rfind([']', '}']).unwrap_or(0);
    let mut may_close = true;
    for (at, letter) in text.char_indices() {
        match letter {
            _ if at < name_end => {}
            _ if is_escaped => is_escaped = false,
            '\\' if is_quoted => is_escaped = true,
            '"' => is_quoted = !is_quoted,
            _ if is_quoted => {}
            '`' => name_end = at + leading_quoted(&text[at..]).map_or(0, |(_, bytes)| bytes),
            '\'' | '‘' | '“' if may_close && !text[..at].ends_with(char::is_alphanumeric) => {
                match leading_string(&text[at..]) {
                    Some((_, bytes)) if !text[at + bytes..].starts_with(char::is_alphanumeric) => name_end = at + bytes,
                    _ => may_close = false,
                }
            }
            '[' | '{' if at < last_bracket => brackets += 1,
            ']' | '}' => brackets = brackets.saturating_sub(1),
            '(' => open += 1,
            ')' => open = open.checked_sub(1).ok_or(CommaListError::UnopenedParenthesis)?,
            ',' if open == 0 && (brackets == 0 || at > last_bracket) => {
                parts.push(text[start..at].trim());
                start = at + 1;
            }
            _ => {}
        }
    }
    parts.push(text[start..].trim());
    if open > 0 {
        return Err(CommaListError::UnclosedParenthesis);
    }
    if is_quoted {
        return Err(CommaListError::UnclosedQuote);
    }
    Ok(parts)
}
