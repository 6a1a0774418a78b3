//! An iterative scanner that finds the same tokens as evalexpr, with their spans.
//!
//! The scan rejects unsafe input and records positions. evalexpr then tokenises the text again.

use super::error::{ErrorCode, FormulaError, echo};
use quipu_kernel::syntax::{VARIABLE_BYTES_MAX, is_name_char, leading_quoted};
use quipu_spec::evaluation::FormulaLimits;

/// The null literal.
pub const NULL: &str = "null";

/// The first character of the identifier that encodes a backtick-quoted name. User-written formulas can contain this
/// character only inside a string.
const QUOTED_MARK: char = '\u{2}';

/// Encodes any name as a valid identifier. Name resolution later restores the original name.
pub fn escaped_name(name: &str) -> String {
    std::iter::once(QUOTED_MARK.to_string())
        .chain(name.chars().map(|letter| format!("{}_", u32::from(letter))))
        .collect()
}

/// Decodes an identifier that [`escaped_name`] produced, and returns the original name.
pub fn quoted_name(identifier: &str) -> Option<String> {
    let codes = identifier.strip_prefix(QUOTED_MARK)?.split_terminator('_');
    codes.map(|code| char::from_u32(code.parse().ok()?)).collect()
}

/// Rebuilds the formula's text for evalexpr, with backtick-quoted names in their escaped form. Returns `None` if no
/// name is quoted, in which case `text` can be parsed as it is.
pub fn source_with_quoted_names(text: &str, tokens: &[FormulaToken]) -> Option<String> {
    tokens.iter().any(|token| token.name.starts_with(QUOTED_MARK)).then(|| source(text, tokens))
}

/// Joins `tokens` into source text for evalexpr.
pub fn source(text: &str, tokens: &[FormulaToken]) -> String {
    tokens.iter().map(|token| token.spelling(text)).collect::<Vec<_>>().join(" ")
}

/// Kinds of tokens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "operators are named after their signs")]
pub enum Kind {
    /// A variable that is read.
    Name,
    /// A variable that is assigned.
    Target,
    /// A function: a name followed by a value.
    Function,
    /// A number or boolean.
    Literal,
    /// A string.
    Text,
    Open,
    Close,
    Comma,
    Semicolon,
    Plus,
    Minus,
    /// A unary minus.
    Negate,
    Star,
    Slash,
    Percent,
    Hat,
    Equal,
    NotEqual,
    Greater,
    Less,
    GreaterEqual,
    LessEqual,
    And,
    Or,
    Not,
    Assign,
    PlusAssign,
    MinusAssign,
    StarAssign,
    SlashAssign,
    PercentAssign,
    HatAssign,
    AndAssign,
    OrAssign,
}

impl Kind {
    /// Whether a value can begin with this token.
    pub(crate) fn begins_value(self) -> bool {
        matches!(self, Self::Name | Self::Target | Self::Function | Self::Literal | Self::Text | Self::Open)
    }

    /// Whether a value can end with this token.
    pub fn ends_value(self) -> bool {
        matches!(self, Self::Name | Self::Target | Self::Function | Self::Literal | Self::Text | Self::Close)
    }

    /// Returns whether this is `<`, `<=`, `>` or `>=`.
    pub fn is_ordering(self) -> bool {
        matches!(self, Self::Less | Self::LessEqual | Self::Greater | Self::GreaterEqual)
    }

    /// Returns whether formatted text has a space between this token and the `next`.
    pub fn is_apart_from(self, next: Self) -> bool {
        !(matches!(self, Self::Open | Self::Negate | Self::Not)
            || matches!(next, Self::Close | Self::Comma | Self::Semicolon)
            || (self, next) == (Self::Function, Self::Open))
    }

    /// Returns whether this is `=` or a compound assignment.
    pub fn is_assignment(self) -> bool {
        matches!(
            self,
            Self::Assign
                | Self::PlusAssign
                | Self::MinusAssign
                | Self::StarAssign
                | Self::SlashAssign
                | Self::PercentAssign
                | Self::HatAssign
                | Self::AndAssign
                | Self::OrAssign
        )
    }
}

/// A token with its span.
#[derive(Clone, Debug, PartialEq)]
pub struct FormulaToken {
    /// The role of the token.
    pub kind: Kind,
    /// The offset of the first byte.
    pub start: usize,
    /// The offset after the last byte.
    pub end: usize,
    /// The name of a variable or function, which differs from the source text if there is a comment inside it. For
    /// other tokens it is the standard spelling if they were [rewritten](super::spelling), and otherwise empty.
    pub name: String,
    /// If the token was inlined from a user-defined function, its span in that function's definition. `start` and `end`
    /// then give the span of the call.
    pub inside: Option<InlinedSpan>,
}

impl FormulaToken {
    /// Returns the token's text for evalexpr. The brackets of an index are spelled as parentheses and a comma.
    pub fn spelling<'a>(&'a self, text: &'a str) -> &'a str {
        match self.kind {
            Kind::Open => "(",
            Kind::Close => ")",
            Kind::Comma => ",",
            _ if !self.name.is_empty() => &self.name,
            _ => text.get(self.start..self.end).unwrap_or_default(),
        }
    }
}

/// A byte span in a definition's text.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct InlinedSpan {
    /// The index of the definition.
    pub function: usize,
    /// The offset of the first byte.
    pub start: usize,
    /// The offset after the last byte.
    pub end: usize,
}

/// A lexeme whose meaning may depend on its neighbours.
#[derive(Debug)]
enum LexemeKind {
    Whitespace,
    Text,
    Word(String),
    /// A name in backticks, or a dotted name whose last part is in backticks.
    Quoted(String),
    Sign(char),
}

struct Lexeme {
    kind: LexemeKind,
    start: usize,
    end: usize,
}

/// Tokenises a formula. Fails at the first invalid character, or at a limit.
pub fn scan(text: &str, limits: &FormulaLimits) -> Result<Vec<FormulaToken>, FormulaError> {
    scan_indexes(text, limits, &|_, _| false)
}

/// Decides whether a `[` begins an index. For `z[k]`, the arguments are the name `z` and the whole word `z[k]`.
pub type IsIndex<'a> = &'a dyn Fn(&str, &str) -> bool;

/// Like [`scan`], but the brackets that `is_index` recognises as an index become parenthesis tokens.
pub fn scan_indexes(
    text: &str,
    limits: &FormulaLimits,
    is_index: IsIndex<'_>,
) -> Result<Vec<FormulaToken>, FormulaError> {
    super::limits::check_bytes(limits, text)?;
    join(text, &lexemes(text, is_index)?, limits)
}

/// Returns the word at the start of `text`, without the `]` of enclosing indexes.
pub(crate) fn leading_word(text: &str) -> &str {
    let text = &text[..text.floor_char_boundary(VARIABLE_BYTES_MAX)];
    let mut open = 0;
    let is_end = |letter: char| {
        open += i32::from(letter == '[') - i32::from(letter == ']');
        open < 0 || !is_name_char(letter)
    };
    &text[..text.find(is_end).unwrap_or(text.len())]
}

/// Splits the text into words, strings and symbols. Comments are dropped. As in evalexpr, a comment inside a word does
/// not split the word.
fn lexemes(text: &str, is_index: IsIndex<'_>) -> Result<Vec<Lexeme>, FormulaError> {
    let mut found: Vec<Lexeme> = Vec::new();
    let mut rest = text.char_indices().peekable();
    // The number of unclosed index brackets, and the end of the last name that contains brackets, such as `length[m]`.
    let (mut indexes, mut name_end) = (0_usize, 0);
    while let Some((start, character)) = rest.next() {
        let end = start + character.len_utf8();
        match character {
            '[' if start >= name_end
                && let Some(Lexeme { kind: LexemeKind::Word(base), start: first, end: last }) = found.last_mut() =>
            {
                let word = leading_word(&text[*first..]);
                if base.len() < word.len() && is_index(base, word) {
                    indexes += 1;
                    found.push(Lexeme { kind: LexemeKind::Sign('('), start, end });
                } else {
                    base.push(character);
                    (*last, name_end) = (end, start + leading_word(&text[start..]).len());
                }
            }
            ']' if start >= name_end && indexes > 0 => {
                indexes -= 1;
                found.push(Lexeme { kind: LexemeKind::Sign(')'), start, end });
            }
            '"' => {
                let end = string_end(text, start)?;
                while rest.next_if(|&(at, _)| at < end).is_some() {}
                found.push(Lexeme { kind: LexemeKind::Text, start, end });
            }
            '`' if !matches!(found.last(), Some(Lexeme { kind: LexemeKind::Word(word), .. }) if !word.ends_with('.')) =>
            {
                let (mut name, end) = name_in_backticks(text, start)?;
                while rest.next_if(|&(at, _)| at < end).is_some() {}
                let mut start = start;
                if let Some(Lexeme { kind: LexemeKind::Word(table), start: first, .. }) =
                    found.pop_if(|last| matches!(last.kind, LexemeKind::Word(_)))
                {
                    (name, start) = (table + &name, first);
                }
                found.push(Lexeme { kind: LexemeKind::Quoted(name), start, end });
            }
            '/' if matches!(rest.peek(), Some((_, '/' | '*'))) => {
                let end = comment_end(text, start)?;
                while rest.next_if(|&(at, _)| at < end).is_some() {}
            }
            '+' | '-' | '*' | '/' | '%' | '^' | '(' | ')' | ',' | ';' | '=' | '!' | '>' | '<' | '&' | '|' => {
                found.push(Lexeme { kind: LexemeKind::Sign(character), start, end });
            }
            _ if character.is_whitespace() => found.push(Lexeme { kind: LexemeKind::Whitespace, start, end }),
            _ if character.is_control() => return Err(control_character(text, start, character)),
            _ => match found.last_mut() {
                Some(Lexeme { kind: LexemeKind::Word(word), end: last, .. }) => {
                    word.push(character);
                    *last = end;
                }
                _ => found.push(Lexeme { kind: LexemeKind::Word(character.into()), start, end }),
            },
        }
    }
    Ok(found)
}

pub(crate) fn control_character(text: &str, at: usize, character: char) -> FormulaError {
    let message = format!("the control character U+{:04X} is outside a string: remove it", u32::from(character));
    FormulaError::at(ErrorCode::UnexpectedCharacter, message, text, at)
}

pub(crate) fn too_many_tokens(text: &str, at: usize, limits: &FormulaLimits) -> FormulaError {
    let message = format!("the formula has more than {} tokens (tokens_max): split it", limits.tokens_max);
    FormulaError::at(ErrorCode::TooManyTokens, message, text, at)
}

/// Parses the quoted name whose opening backtick is at `start`. Returns the name, and the offset just past the closing
/// backtick.
pub(crate) fn name_in_backticks(text: &str, start: usize) -> Result<(String, usize), FormulaError> {
    let (code, problem) = match leading_quoted(&text[start..]) {
        None => (ErrorCode::UnmatchedQuote, "the name that begins here does not end: close it with `"),
        Some((name, _)) if name.contains(|letter: char| letter.is_control() && !letter.is_whitespace()) => {
            (ErrorCode::UnexpectedCharacter, "the name that begins here has a control character: remove it")
        }
        Some((name, bytes)) => return Ok((name, start + bytes)),
    };
    Err(FormulaError::at(code, problem.into(), text, start))
}

/// Returns the offset just past the string that begins at `start`.
pub(crate) fn string_end(text: &str, start: usize) -> Result<usize, FormulaError> {
    let mut rest = text[start + 1..].char_indices();
    while let Some((at, character)) = rest.next() {
        match character {
            '"' => return Ok(start + 1 + at + 1),
            '\\' => match rest.next() {
                Some((_, '"' | '\\')) => {}
                Some((_, other)) => {
                    return Err(FormulaError::at(
                        ErrorCode::IllegalEscape,
                        format!(
                            "\\{} is not a valid escape: strings support only \\\" and \\\\",
                            echo(&other.to_string())
                        ),
                        text,
                        start + 1 + at,
                    ));
                }
                None => break,
            },
            _ => {}
        }
    }
    Err(FormulaError::at(
        ErrorCode::UnmatchedQuote,
        "the string that begins here does not end: close it with \"".into(),
        text,
        start,
    ))
}

/// Returns the offset just past the comment that begins at `start`.
pub(crate) fn comment_end(text: &str, start: usize) -> Result<usize, FormulaError> {
    let body = &text[start + 2..];
    if text[start..].starts_with("//") {
        return Ok(body.find('\n').map_or(text.len(), |at| start + 2 + at + 1));
    }
    match body.find("*/") {
        Some(at) => Ok(start + 2 + at + 2),
        None => Err(FormulaError::at(
            ErrorCode::UnmatchedComment,
            "the comment that begins here does not end: close it with */".into(),
            text,
            start,
        )),
    }
}

fn join(text: &str, lexemes: &[Lexeme], limits: &FormulaLimits) -> Result<Vec<FormulaToken>, FormulaError> {
    let mut tokens: Vec<FormulaToken> = Vec::new();
    let mut at = 0;
    while let Some(first) = lexemes.get(at) {
        let sign = |offset: usize| match lexemes.get(at + offset) {
            Some(Lexeme { kind: LexemeKind::Sign(sign), .. }) => Some(*sign),
            _ => None,
        };
        let mut name = String::new();
        let (kind, used) = match &first.kind {
            LexemeKind::Whitespace => {
                at += 1;
                continue;
            }
            LexemeKind::Text => (Kind::Text, 1),
            LexemeKind::Quoted(quoted) => {
                name = escaped_name(quoted);
                (Kind::Name, 1)
            }
            LexemeKind::Word(word) => {
                if is_literal(word) {
                    (Kind::Literal, 1)
                } else if let (Some(sign @ ('+' | '-')), Some(Lexeme { kind: LexemeKind::Word(power), .. })) =
                    (sign(1), lexemes.get(at + 2))
                    && format!("{word}{sign}{power}").parse::<f64>().is_ok()
                {
                    (Kind::Literal, 3)
                } else {
                    name.clone_from(word);
                    (Kind::Name, 1)
                }
            }
            LexemeKind::Sign(first_sign) => match operator(*first_sign, sign(1), sign(2)) {
                Some(joined) => joined,
                None => {
                    return Err(FormulaError::at(
                        ErrorCode::UnexpectedCharacter,
                        format!("a single {first_sign} is not an operator: write {first_sign}{first_sign}"),
                        text,
                        first.start,
                    ));
                }
            },
        };
        if tokens.len() >= limits.tokens_max {
            return Err(too_many_tokens(text, first.start, limits));
        }
        let end = lexemes.get(at + used - 1).map_or(first.end, |last| last.end);
        tokens.push(FormulaToken { kind, start: first.start, end, name, inside: None });
        at += used;
    }
    classify(&mut tokens);
    Ok(tokens)
}

/// Returns whether a word is a number, a boolean or `null`.
pub fn is_literal(word: &str) -> bool {
    let integer = match word.strip_prefix("0x") {
        Some(digits) => i64::from_str_radix(digits, 16).is_ok(),
        None => word.parse::<i64>().is_ok(),
    };
    integer || word.parse::<f64>().is_ok() || word.parse::<bool>().is_ok() || word == NULL
}

/// Returns the operator that begins with these characters, and its length.
pub(crate) fn operator(first: char, second: Option<char>, third: Option<char>) -> Option<(Kind, usize)> {
    let with_equals = second == Some('=');
    let pick = |plain, joined| Some(if with_equals { (joined, 2) } else { (plain, 1) });
    match first {
        '(' => Some((Kind::Open, 1)),
        ')' => Some((Kind::Close, 1)),
        ',' => Some((Kind::Comma, 1)),
        ';' => Some((Kind::Semicolon, 1)),
        '+' => pick(Kind::Plus, Kind::PlusAssign),
        '-' => pick(Kind::Minus, Kind::MinusAssign),
        '*' => pick(Kind::Star, Kind::StarAssign),
        '/' => pick(Kind::Slash, Kind::SlashAssign),
        '%' => pick(Kind::Percent, Kind::PercentAssign),
        '^' => pick(Kind::Hat, Kind::HatAssign),
        '=' => pick(Kind::Assign, Kind::Equal),
        '!' => pick(Kind::Not, Kind::NotEqual),
        '>' => pick(Kind::Greater, Kind::GreaterEqual),
        '<' => pick(Kind::Less, Kind::LessEqual),
        '&' if second == Some('&') => Some(if third == Some('=') { (Kind::AndAssign, 3) } else { (Kind::And, 2) }),
        '|' if second == Some('|') => Some(if third == Some('=') { (Kind::OrAssign, 3) } else { (Kind::Or, 2) }),
        _ => None,
    }
}

/// Uses neighbouring tokens to distinguish variables, targets and functions, and unary from binary minus.
fn classify(tokens: &mut [FormulaToken]) {
    for at in 0..tokens.len() {
        let next = tokens.get(at + 1).map(|token| token.kind);
        let follows_value = at > 0 && tokens[at - 1].kind.ends_value();
        let token = &mut tokens[at];
        match (token.kind, next) {
            (Kind::Name, Some(next)) if next.is_assignment() => token.kind = Kind::Target,
            (Kind::Name, Some(next)) if next.begins_value() => token.kind = Kind::Function,
            (Kind::Minus, _) if !follows_value => token.kind = Kind::Negate,
            _ => {}
        }
    }
}
