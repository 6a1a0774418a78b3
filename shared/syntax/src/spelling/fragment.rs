//! Combines rewritten operands into standard tokens, with parentheses only where the standard precedence needs them.

use super::FunctionKind;
use super::rewriter::{Rewriter, Rewritten};
use crate::error::{ErrorCode, FormulaError};
use crate::scan::{self, FormulaToken, Kind, NULL};
use quipu_spec::evaluation::FormulaLimits;
use quipu_spec::job::ColumnType;

/// How tightly an operator binds. The variants are ordered from loosest to tightest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Precedence {
    Assignment,
    Conditional,
    Coalesce,
    Or,
    Xor,
    And,
    /// The word `not`. The operator `!` is [`Self::Unary`].
    Not,
    Comparison,
    Concatenation,
    Sum,
    Product,
    Unary,
    Power,
    #[default]
    Operand,
}

impl Precedence {
    /// Returns the precedence of a standard operator.
    pub(super) fn from_kind(kind: Kind) -> Option<Self> {
        Some(match kind {
            Kind::Or => Self::Or,
            Kind::And => Self::And,
            Kind::Equal | Kind::NotEqual => Self::Comparison,
            _ if kind.is_ordering() => Self::Comparison,
            Kind::Plus | Kind::Minus => Self::Sum,
            Kind::Star | Kind::Slash | Kind::Percent => Self::Product,
            Kind::Negate | Kind::Not => Self::Unary,
            Kind::Hat => Self::Power,
            _ => return None,
        })
    }
}

/// The standard tokens of one expression.
#[derive(Clone, Debug, Default)]
pub(super) struct Fragment {
    pub(super) tokens: Vec<FormulaToken>,
    /// The precedence of the loosest operator outside parentheses.
    pub(super) precedence: Precedence,
    /// The type, if the tokens alone decide it.
    pub(super) ty: Option<ColumnType>,
    /// The depth of parentheses.
    pub(super) depth: usize,
}

impl Fragment {
    pub(super) fn new(token: FormulaToken, text: &str) -> Self {
        let ty = match (token.kind, token.spelling(text)) {
            (Kind::Text, _) => Some(ColumnType::String),
            (Kind::Literal, "true" | "false") => Some(ColumnType::Boolean),
            (Kind::Literal, number) if number.parse::<i64>().is_ok() => Some(ColumnType::Int),
            (Kind::Literal, number) if number.parse::<f64>().is_ok() => Some(ColumnType::Float),
            _ => None,
        };
        Self { tokens: vec![token], ty, ..Self::default() }
    }

    /// If the fragment is a single token of this `kind`, returns its spelling.
    pub(super) fn single<'a>(&'a self, kind: Kind, text: &'a str) -> Option<&'a str> {
        match &self.tokens[..] {
            [token] if token.kind == kind => Some(token.spelling(text)),
            _ => None,
        }
    }

    pub(super) fn is_text(&self) -> bool {
        self.ty == Some(ColumnType::String)
    }

    pub(super) fn is_null(&self, text: &str) -> bool {
        self.single(Kind::Literal, text) == Some(NULL)
    }

    pub(super) fn has(&self, kind: Kind) -> bool {
        self.tokens.iter().any(|token| token.kind == kind)
    }

    /// Appends `inner`, which is nested `open` parentheses deep in this fragment.
    pub(super) fn append(&mut self, mut inner: Self, open: usize) {
        self.depth = self.depth.max(open + inner.depth);
        if self.tokens.is_empty() {
            self.tokens = inner.tokens;
        } else {
            self.tokens.append(&mut inner.tokens);
        }
    }
}

impl Rewriter<'_> {
    /// Returns a new token that has the span of the written token `at`.
    pub(super) fn token_at(&self, at: usize, kind: Kind, spelling: &str) -> FormulaToken {
        let FormulaToken { start, end, .. } = self.written[at];
        FormulaToken { kind, start, end, name: spelling.into(), inside: None }
    }

    /// Returns `template`, a formula in the standard syntax, with `$1`, `$2` and so on replaced by `operands`. Its own
    /// tokens get the span of the written token `at`.
    pub(super) fn fill(&mut self, at: usize, template: &str, operands: impl Into<Vec<Fragment>>) -> Rewritten {
        self.fill_list(at, template, operands.into())
    }

    fn fill_list(&mut self, at: usize, template: &str, mut operands: Vec<Fragment>) -> Rewritten {
        let pattern = scan::scan(template, &FormulaLimits::CEILING)?;
        let binding = |index: usize| pattern.get(index).and_then(|token| Precedence::from_kind(token.kind));
        let (mut filled, mut open, mut types) = (Fragment::default(), 0, Vec::new());
        for (index, token) in pattern.iter().enumerate() {
            let Some(number) = token.name.strip_prefix('$').and_then(|number| number.parse::<usize>().ok()) else {
                let own = Fragment::new(self.token_at(at, token.kind, token.spelling(template)), self.text);
                if open == 0 {
                    filled.precedence = filled.precedence.min(binding(index).unwrap_or_default());
                    types.extend(if token.kind == Kind::Function { self.result_type(&token.name) } else { own.ty });
                }
                open = open + usize::from(token.kind == Kind::Open) - usize::from(token.kind == Kind::Close);
                filled.append(own, open);
                continue;
            };
            let operand = if pattern[index + 1..].iter().any(|later| later.name == token.name) {
                self.copy(at, &operands[number - 1])?
            } else {
                std::mem::take(&mut operands[number - 1])
            };
            let own = operand.precedence;
            let splits = |before: Precedence| own < before || (own == before && !is_associative(own));
            let is_split = binding(index.wrapping_sub(1)).is_some_and(splits)
                || binding(index + 1).is_some_and(|after| own < after);
            if open == 0 {
                types.extend(operand.ty);
                filled.precedence = filled.precedence.min(if is_split { Precedence::Operand } else { own });
            }
            filled.tokens.extend(is_split.then(|| self.token_at(at, Kind::Open, "(")));
            filled.append(operand, open + usize::from(is_split));
            filled.tokens.extend(is_split.then(|| self.token_at(at, Kind::Close, ")")));
        }
        filled.ty = match filled.precedence {
            own if own <= Precedence::Comparison || template.starts_with('!') => Some(ColumnType::Boolean),
            Precedence::Operand => types.pop(),
            Precedence::Power => Some(ColumnType::Float),
            _ => [ColumnType::String, ColumnType::Float].into_iter().find(|ty| types.contains(ty)),
        };
        self.check_size(at, &filled)?;
        Ok(filled)
    }

    pub(super) fn result_type(&self, function: &str) -> Option<ColumnType> {
        if let Some(FunctionKind::BuiltIn(ty)) = (self.vocabulary.function)(function) { ty } else { None }
    }

    /// Copies an operand that occurs twice in the standard spelling. Nested copies grow exponentially, so their total
    /// size is limited.
    pub(super) fn copy(&mut self, at: usize, operand: &Fragment) -> Rewritten {
        if operand.tokens.iter().any(|token| token.kind.is_assignment()) {
            let message = format!("an operand of {} cannot assign: assign it in a statement before", self.shown(at));
            return Err(self.error(at, ErrorCode::InvalidAssignment, message));
        }
        self.copied_tokens += operand.tokens.len();
        self.copied_bytes += operand.tokens.iter().map(|token| token.end - token.start).sum::<usize>();
        self.check_size(at, operand)?;
        Ok(operand.clone())
    }

    pub(super) fn check_size(&self, at: usize, fragment: &Fragment) -> Result<(), FormulaError> {
        let (limits, tokens) = (self.limits, fragment.tokens.len().max(self.copied_tokens));
        let sizes = [
            (fragment.depth, limits.nesting_max, ErrorCode::NestedTooDeep, "open parentheses (nesting_max)"),
            (tokens, limits.tokens_max, ErrorCode::TooManyTokens, "tokens (tokens_max)"),
            (self.copied_bytes, limits.formula_bytes_max, ErrorCode::FormulaTooLong, "bytes (formula_bytes_max)"),
        ];
        let Some((_, max, code, what)) = sizes.into_iter().find(|(size, max, ..)| size > max) else { return Ok(()) };
        Err(self.error(at, code, format!("in the standard spelling, the formula has more than {max} {what}: split it")))
    }
}

/// Returns whether an operand of this precedence needs no parentheses after an operator of the same precedence.
fn is_associative(precedence: Precedence) -> bool {
    matches!(precedence, Precedence::Unary | Precedence::And | Precedence::Or)
}
