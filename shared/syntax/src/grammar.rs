//! Validates the token sequence of a formula, so that errors have a position and the parser gets only input that is
//! safe for it.
//!
//! The check is iterative and takes linear time. evalexpr then parses the formula, and may still reject it.

use super::error::{ErrorCode, FormulaError, echo};
use super::scan::{FormulaToken, Kind};
use quipu_spec::evaluation::FormulaLimits;

/// Maps other languages' operators to their equivalents in formulas.
const SIGNS: &[(&str, &str)] = &[
    ("and", "&&"),
    ("or", "||"),
    ("not", "!"),
    ("xor", "!="),
    ("is", "=="),
    ("div", "floor_div(a, b)"),
    ("in", "contains((1, 2), x)"),
    ("concat", "+"),
    ("concatenate", "+"),
    ("?", "if(condition, yes, no)"),
    ("**", "^"),
    ("<>", "!="),
];

/// Returns the equivalent in formulas of another language's operator.
pub fn for_sign(sign: &str) -> Option<&'static str> {
    SIGNS.iter().find(|(known, _)| known.eq_ignore_ascii_case(sign)).map(|(_, ours)| *ours)
}

/// The state of one nesting level: an open parenthesis, or the top level of the formula.
struct Level {
    /// The index of the parenthesis token; `None` for the formula as a whole.
    open: Option<usize>,
    /// Whether the current statement contains a comma.
    comma: bool,
    /// The number of assignments since the last comma or semicolon.
    assignments: usize,
}

impl Level {
    fn new(open: Option<usize>) -> Self {
        Self { open, comma: false, assignments: 0 }
    }
}

/// Rejects tokens that are misplaced, or that exceed `nesting_max` or `run_max`.
pub fn check(text: &str, tokens: &[FormulaToken], limits: &FormulaLimits) -> Result<(), FormulaError> {
    let mut walk = Walk { text, tokens, limits, levels: vec![Level::new(None)], wants: Wants::Optional, prefix_run: 0 };
    for at in 0..tokens.len() {
        walk.token(at)?;
    }
    walk.end()
}

/// The kinds of token that the grammar allows next.
#[derive(Clone, Copy, PartialEq)]
enum Wants {
    /// A value must follow.
    Value,
    /// A value may follow, or a separator, or the end.
    Optional,
    /// An operator, a separator or the end of the formula must follow.
    Operator,
}

struct Walk<'a> {
    text: &'a str,
    tokens: &'a [FormulaToken],
    limits: &'a FormulaLimits,
    levels: Vec<Level>,
    wants: Wants,
    /// The length of the current run of consecutive unary operators and function names.
    prefix_run: usize,
}

impl Walk<'_> {
    fn token(&mut self, at: usize) -> Result<(), FormulaError> {
        let kind = self.tokens[at].kind;
        match kind {
            Kind::Negate | Kind::Not | Kind::Function => {
                self.value_may_begin(at)?;
                self.prefix_run += 1;
                if self.prefix_run > self.limits.run_max {
                    return Err(self.run_too_long(at, "consecutive unary operators or functions without parentheses"));
                }
                self.wants = Wants::Value;
                return Ok(());
            }
            Kind::Name | Kind::Target | Kind::Literal | Kind::Text => {
                self.value_may_begin(at)?;
                self.wants = Wants::Operator;
            }
            Kind::Open => {
                self.value_may_begin(at)?;
                if self.levels.len() > self.limits.nesting_max {
                    return Err(self.error(
                        at,
                        ErrorCode::NestedTooDeep,
                        format!(
                            "more than {} parentheses are open here (nesting_max): name parts of the formula with =",
                            self.limits.nesting_max
                        ),
                    ));
                }
                self.levels.push(Level::new(Some(at)));
                self.wants = Wants::Optional;
            }
            Kind::Close => {
                self.value_may_end(at)?;
                if self.levels.len() == 1 {
                    let message = "this ) closes nothing: remove it, or open a ( before it".into();
                    return Err(self.error(at, ErrorCode::UnmatchedParenthesis, message));
                }
                self.levels.pop();
                self.wants = Wants::Operator;
            }
            Kind::Comma | Kind::Semicolon => {
                self.value_may_end(at)?;
                self.separator(at, kind)?;
                self.wants = Wants::Optional;
            }
            _ if kind.is_assignment() => {
                self.assignment(at)?;
                self.wants = Wants::Value;
            }
            _ => {
                if self.wants != Wants::Operator {
                    return Err(self.missing_operand(at));
                }
                self.wants = Wants::Value;
            }
        }
        self.prefix_run = 0;
        Ok(())
    }

    fn end(&self) -> Result<(), FormulaError> {
        if self.wants == Wants::Value {
            let last = self.tokens.last().map_or("", |token| &self.text[token.start..token.end]);
            let message = format!("the formula ends after {}, where a value is needed", echo(last));
            return Err(FormulaError::at(ErrorCode::UnexpectedEnd, message, self.text, self.text.len()));
        }
        match self.levels.last() {
            Some(Level { open: Some(open), .. }) => {
                let (opening, closing) = if self.token_text(*open) == "[" { ('[', ']') } else { ('(', ')') };
                let message = format!("this {opening} is never closed: add a {closing}");
                Err(self.error(*open, ErrorCode::UnmatchedParenthesis, message))
            }
            _ => Ok(()),
        }
    }

    fn separator(&mut self, at: usize, kind: Kind) -> Result<(), FormulaError> {
        let mixed = match self.levels.last_mut() {
            Some(level) => {
                level.assignments = 0;
                let mixed = kind == Kind::Semicolon && level.comma;
                level.comma |= kind == Kind::Comma;
                mixed
            }
            None => false,
        };
        if mixed {
            let callee = self.levels.last().and_then(|level| self.tokens.get(level.open?.checked_sub(1)?));
            let remedy = match callee.map(|token| token.name.as_str()) {
                Some("for" | "solve" | "integrate") => {
                    "put the statements in parentheses, as in for(k, 9, (a += k; b += a))"
                }
                _ => "put the tuple in parentheses, as in (1, 2); 3",
            };
            let message = format!("a ; cannot follow a , directly: {remedy}");
            return Err(self.error(at, ErrorCode::MixedSequence, message));
        }
        Ok(())
    }

    /// Validates an assignment. Its left side must be a bare name at the beginning of an expression, and only `=` may
    /// be chained.
    fn assignment(&mut self, at: usize) -> Result<(), FormulaError> {
        let target = at.checked_sub(1).map(|name| self.tokens[name].kind);
        let before = at.checked_sub(2).map(|name| self.tokens[name].kind);
        let begins = match before {
            None | Some(Kind::Open | Kind::Comma | Kind::Semicolon) => true,
            Some(Kind::Assign) => self.tokens[at].kind == Kind::Assign,
            Some(_) => false,
        };
        if target != Some(Kind::Target) || !begins {
            let sign = &self.text[self.tokens[at].start..self.tokens[at].end];
            let message = format!(
                "the left side of {sign} is not a single name: write name {sign} value, in parentheses within an \
                 expression, and == to compare"
            );
            return Err(self.error(at, ErrorCode::InvalidAssignment, message));
        }
        let run = match self.levels.last_mut() {
            Some(level) => {
                level.assignments += 1;
                level.assignments
            }
            None => 0,
        };
        if run > self.limits.run_max {
            return Err(self.run_too_long(at, "assignments in one expression"));
        }
        Ok(())
    }

    fn value_may_begin(&self, at: usize) -> Result<(), FormulaError> {
        if self.wants != Wants::Operator {
            return Ok(());
        }
        let sign = self.token_text(at);
        let hint = for_sign(&sign).map_or_else(String::new, |ours| format!(": write {ours} for {sign}"));
        let message = format!("an operator is missing before {sign}{hint}");
        Err(self.error(at, ErrorCode::MissingOperator, message))
    }

    fn value_may_end(&self, at: usize) -> Result<(), FormulaError> {
        if self.wants == Wants::Value { Err(self.missing_operand(at)) } else { Ok(()) }
    }

    fn missing_operand(&self, at: usize) -> FormulaError {
        // Two adjacent operators may be one operator in another language, such as `**`.
        let start = at.checked_sub(1).map_or(0, |before| self.tokens[before].start);
        let both = self.text.get(start..self.tokens[at].end).unwrap_or_default();
        let hint = for_sign(both).map_or_else(String::new, |ours| format!(": write {ours} for {both}"));
        let message = format!("a value is missing before {}{hint}", self.token_text(at));
        self.error(at, ErrorCode::MissingOperand, message)
    }

    fn run_too_long(&self, at: usize, what: &str) -> FormulaError {
        let message = format!("more than {} {what} (run_max): use parentheses or fewer of them", self.limits.run_max);
        self.error(at, ErrorCode::RunTooLong, message)
    }

    fn token_text(&self, at: usize) -> String {
        echo(&self.text[self.tokens[at].start..self.tokens[at].end])
    }

    fn error(&self, at: usize, code: ErrorCode, message: String) -> FormulaError {
        FormulaError::new(code, message).with_span(self.text, self.tokens[at].start..self.tokens[at].end)
    }
}
