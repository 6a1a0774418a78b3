//! Finds the operands of prefix and infix operators, by precedence climbing.

use super::cells::Conversion;
use super::fragment::{Fragment, Precedence};
use super::operands::ListRole;
use super::rewriter::{Rewriter, Rewritten};
use crate::error::ErrorCode;
use crate::grammar;
use crate::scan::{Kind, NULL};
use quipu_spec::job::ColumnType;

/// The infix operators that need only a template. `not` may precede the comparison operators.
const WORDS: [(&str, Precedence, &str); 17] = [
    ("??", Precedence::Coalesce, "coalesce($1, $2)"),
    ("or", Precedence::Or, "$1 || $2"),
    ("xor", Precedence::Xor, "!$1 != !$2"),
    ("and", Precedence::And, "$1 && $2"),
    ("eq", Precedence::Comparison, "$1 == $2"),
    ("ne", Precedence::Comparison, "$1 != $2"),
    ("lt", Precedence::Comparison, "$1 < $2"),
    ("le", Precedence::Comparison, "$1 <= $2"),
    ("gt", Precedence::Comparison, "$1 > $2"),
    ("ge", Precedence::Comparison, "$1 >= $2"),
    ("like", Precedence::Comparison, "like($1, $2)"),
    ("ilike", Precedence::Comparison, "like(str::to_lowercase($1), str::to_lowercase($2))"),
    ("contains", Precedence::Comparison, "str::find($1, $2) >= 0"),
    ("startswith", Precedence::Comparison, "str::starts_with($1, $2)"),
    ("endswith", Precedence::Comparison, "str::ends_with($1, $2)"),
    ("regexp", Precedence::Comparison, "str::regex_matches($1, $2)"),
    ("mod", Precedence::Product, "$1 % $2"),
];

/// The other words that may follow an operand.
const KEYWORDS: [&str; 12] = ["not", "in", "is", "between", "if", "then", "else", "when", "end", "as", "from", "for"];

/// Returns whether `word` continues an expression if it follows an operand.
pub(super) fn is_operator_word(word: &str) -> bool {
    WORDS.iter().map(|(own, ..)| own).chain(&KEYWORDS).any(|own| own.eq_ignore_ascii_case(word))
}

impl Rewriter<'_> {
    pub(super) fn expression(&mut self) -> Rewritten {
        self.nested(&mut |own| own.above(Precedence::Assignment))
    }

    /// Consumes an expression whose operators bind tighter than `floor`.
    pub(super) fn above(&mut self, floor: Precedence) -> Rewritten {
        let mut left = self.unary(true)?;
        while let Some(precedence) = self.infix_at(self.at).filter(|own| *own > floor) {
            left = self.infix(left, precedence)?;
        }
        Ok(left)
    }

    fn word_at(&self, at: usize) -> Option<(Precedence, &'static str)> {
        WORDS.iter().find(|(word, ..)| self.is(at, word)).map(|(_, precedence, template)| (*precedence, *template))
    }

    /// Returns the precedence of the token `at` as an infix operator.
    fn infix_at(&self, at: usize) -> Option<Precedence> {
        let is_any = |words: &[&str]| words.iter().any(|word| self.is(at, word));
        match self.kind(at)? {
            Kind::Not | Kind::Hat => None,
            _ if is_any(&["=", "not", "in", "is", "between"]) => Some(Precedence::Comparison),
            _ if is_any(&["?", "if"]) => Some(Precedence::Conditional),
            _ if is_any(&["&"]) => Some(Precedence::Concatenation),
            kind => Precedence::from_kind(kind).or(self.word_at(at).map(|(precedence, _)| precedence)),
        }
    }

    fn infix(&mut self, left: Fragment, precedence: Precedence) -> Rewritten {
        let at = self.advance();
        match self.source(at).to_ascii_lowercase().as_str() {
            "?" => {
                let yes = self.expression()?;
                self.expect(at, ":")?;
                let no = self.expression()?;
                self.fill(at, "if($1, $2, $3)", [left, yes, no])
            }
            "if" => {
                let condition = self.above(precedence)?;
                self.expect(at, "else")?;
                let no = self.expression()?;
                self.fill(at, "if($1, $2, $3)", [condition, left, no])
            }
            "not" => {
                let is_word = self.source(self.at).starts_with(char::is_alphabetic) && !self.is(self.at, "not");
                if !is_word || self.infix_at(self.at) != Some(precedence) {
                    return Err(self.unsupported(at));
                }
                let test = self.infix(left, precedence)?;
                self.fill(at, "!$1", [test])
            }
            "between" => {
                let low = self.above(precedence)?;
                self.expect(at, "and")?;
                let high = self.above(precedence)?;
                self.fill(at, "$1 >= $2 && $1 <= $3", [left, low, high])
            }
            "in" => self.membership(at, left),
            "is" => self.identity(at, left),
            sign @ ("+" | "-") if self.is_interval() => self.interval(at, left, sign == "-"),
            "&" | "||" => self.concatenation_or_logic(at, left, precedence),
            word => {
                let mut right = self.above(precedence)?;
                // Next to the wildcard `'%'`, `||` concatenates the parts of the pattern.
                let has_wildcard = self.source(self.at - 1) == "'%'" || self.source(self.at + 1) == "'%'";
                if word.ends_with("like") && self.is(self.at, "||") && has_wildcard {
                    right = self.infix(right, Precedence::Concatenation)?;
                }
                if word == "like" && right.single(Kind::Text, self.text).is_some_and(|own| own.contains('[')) {
                    self.warn("[ is a plain character in like: for a set, write regex_matches(s, \"^[a-c]\")");
                }
                match self.word_at(at) {
                    Some((_, template)) => self.fill(at, template, [left, right]),
                    None if precedence == Precedence::Comparison => self.chain(at, left, right),
                    None if precedence == Precedence::And => self.fill(at, "$1 && $2", [left, right]),
                    None => self.arithmetic(at, left, right),
                }
            }
        }
    }

    /// Rewrites a comparison, and `a < b < c` to `a < b && b < c`.
    fn chain(&mut self, mut at: usize, mut left: Fragment, mut right: Fragment) -> Rewritten {
        let mut tests = Vec::new();
        while [at, self.at].iter().all(|sign| self.kind(*sign).is_some_and(Kind::is_ordering)) {
            if self.is_spreadsheet {
                self.warn("a < b < c tests both pairs, which a spreadsheet does not: write AND(a < b, b < c)");
            }
            let middle = self.copy(at, &right)?;
            tests.push(self.comparison(at, left, middle)?);
            (at, left) = (self.advance(), right);
            right = self.above(Precedence::Comparison)?;
        }
        tests.push(self.comparison(at, left, right)?);
        self.fold(at, "$1 && $2", tests)
    }

    /// Folds `operands` from the left, with a template that has two operands.
    pub(super) fn fold(&mut self, at: usize, template: &str, operands: Vec<Fragment>) -> Rewritten {
        let mut operands = operands.into_iter();
        let first = operands.next().unwrap_or_default();
        operands.try_fold(first, |left, right| self.fill(at, template, [left, right]))
    }

    fn comparison(&mut self, at: usize, left: Fragment, right: Fragment) -> Rewritten {
        if self.kind(at) == Some(Kind::Assign) {
            // `a = b = 1` and `null = 1` are more likely assignments.
            if !self.is_spreadsheet && (self.is(self.at, "=") || self.source(at - 1) == NULL) {
                return Err(grammar::invalid_assignment(self.text, &self.written[at]));
            }
            self.written[at] = self.token_at(at, Kind::Equal, "==");
        }
        let (operands, sign) = ([left, right], self.written[at].spelling(self.text).to_owned());
        if self.is_spreadsheet && !matches!(self.source(at), "==" | "!=") {
            return self.compare_as_cells(at, &sign, operands);
        }
        let is_inexact = |own: &Fragment| {
            let has_fraction = |text: &str| text.parse::<f64>().is_ok_and(|number| (number * 1024.0).fract() != 0.0);
            own.ty == Some(ColumnType::Float)
                && [Kind::Plus, Kind::Minus, Kind::Star].into_iter().any(|kind| own.has(kind))
                && own.tokens.iter().any(|token| has_fraction(token.spelling(self.text)))
        };
        if matches!(self.source(at), "=" | "<>") && operands.iter().any(is_inexact) {
            self.warn("0.1 + 0.2 = 0.3 is false for floats, unlike in SQL: write round(0.1 + 0.2, 9) = 0.3, or use ==");
        }
        self.fill(at, &format!("$1 {sign} $2"), operands)
    }

    fn arithmetic(&mut self, at: usize, left: Fragment, right: Fragment) -> Rewritten {
        let left = self.cell(at, Conversion::Number, left)?;
        let right = if self.kind(at) == Some(Kind::Slash) && self.is_guarded {
            self.convert(at, Conversion::Divisor, right)?
        } else {
            self.cell(at, Conversion::Number, right)?
        };
        // `÷` divides as floats. A literal divisor 0 is left to int division, which fails instead of giving infinity.
        let needs_float = self.is(at, "÷")
            && ![left.ty, right.ty].contains(&Some(ColumnType::Float))
            && right.single(Kind::Literal, self.text) != Some("0");
        let dividend = match self.kind(at) {
            // A variable may be a decimal, which `/` does not accept.
            Some(Kind::Slash) if self.is_spreadsheet && left.has(Kind::Name) => "float($1)",
            _ if needs_float => "$1 * 1.0",
            _ => "$1",
        };
        self.fill(at, &format!("{dividend} {} $2", self.written[at].spelling(self.text)), [left, right])
    }

    /// Rewrites a run of `&` or of `||`. It joins text if an operand is certainly a string, as `&` always does in a
    /// spreadsheet.
    fn concatenation_or_logic(&mut self, at: usize, first: Fragment, precedence: Precedence) -> Rewritten {
        let sign = self.source(at);
        let mut rest = vec![(at, self.above(precedence)?)];
        while self.is(self.at, sign) {
            rest.push((self.advance(), self.above(precedence)?));
        }
        let has_text = first.is_text() || rest.iter().any(|(_, own)| own.is_text());
        if sign == "||" && !has_text {
            return rest.into_iter().try_fold(first, |left, (at, right)| self.fill(at, "$1 || $2", [left, right]));
        }
        let operands = Vec::from_iter([first].into_iter().chain(rest.into_iter().map(|(_, own)| own)));
        let has_test = operands.iter().any(|own| own.ty == Some(ColumnType::Boolean));
        if (sign == "||" || !self.is_spreadsheet) && (has_test || !has_text) {
            return Err(self.unsupported(at));
        }
        if let ("||", [value, default]) = (sign, &operands[..])
            && !value.is_text()
            && default.single(Kind::Text, self.text).is_some_and(|own| own[1..].starts_with(char::is_alphanumeric))
        {
            self.warn("|| joins strings, as in SQL: write + for that, or coalesce(s, \"text\") for a default");
        }
        self.concatenate(at, operands)
    }

    pub(super) fn concatenate(&mut self, at: usize, operands: Vec<Fragment>) -> Rewritten {
        let mut texts = Vec::new();
        for operand in operands {
            let operand = self.cell(at, Conversion::Text, operand)?;
            texts.push(if operand.is_text() { operand } else { self.fill(at, "str($1)", [operand])? });
        }
        Ok(Fragment { ty: Some(ColumnType::String), ..self.fold(at, "$1 + $2", texts)? })
    }

    fn membership(&mut self, at: usize, value: Fragment) -> Rewritten {
        if self.kind(self.at) != Some(Kind::Open) {
            let all = self.above(Precedence::Comparison)?;
            let template = if all.is_text() { "str::find($1, $2) >= 0" } else { "contains($1, $2)" };
            return self.fill(at, template, [all, value]);
        }
        let mut list = self.enclosed(ListRole::default())?.without_trailing_comma();
        // The standard syntax has no tuple of fewer than two elements.
        match list.elements.len() {
            0 => self.fill(at, "is_null($1) && false", [value]),
            1 => self.fill(at, "$1 == $2", [value, list.elements.remove(0)]),
            _ => self.fill(at, "contains($1, $2)", [list.joined(), value]),
        }
    }

    /// Rewrites the tests that begin with `is`. None of them gives null.
    fn identity(&mut self, at: usize, value: Fragment) -> Rewritten {
        let mut is_negated = self.accept("not");
        let test = if self.accept("null") || self.accept("none") {
            self.fill(at, "is_null($1)", [value])?
        } else if self.accept("true") {
            self.fill(at, "coalesce($1 == true, false)", [value])?
        } else if self.accept("false") {
            self.fill(at, "coalesce($1 == false, false)", [value])?
        } else if self.accept("distinct") && self.accept("from") {
            is_negated = !is_negated;
            let operands = [value, self.above(Precedence::Comparison)?];
            if operands.iter().any(|own| own.is_null(self.text)) {
                self.fill(at, "is_null($1) && is_null($2)", operands)?
            } else {
                self.fill(at, "coalesce($1 == $2, is_null($1) && is_null($2))", operands)?
            }
        } else {
            return Err(self.unsupported(at));
        };
        if is_negated { self.fill(at, "!$1", [test]) } else { Ok(test) }
    }

    /// Consumes an operand with its prefixes, and with its exponents if `takes_power` is set.
    fn unary(&mut self, takes_power: bool) -> Rewritten {
        let at = self.at;
        let template = match self.kind(at) {
            Some(Kind::Minus) => "-$1",
            Some(Kind::Not) => "!$1",
            // Do not read `++` as two plus signs, because other languages increment with it.
            Some(Kind::Plus) if self.kind(at.wrapping_sub(1)) != Some(Kind::Plus) => "$1",
            _ if self.is_negation() => {
                self.advance();
                let test = self.nested(&mut |own| own.above(Precedence::Not))?;
                return self.fill(at, "!$1", [test]);
            }
            _ if takes_power => return self.power(),
            _ => return self.operand(),
        };
        self.advance();
        let mut operand = self.nested(&mut |own| own.unary(takes_power))?;
        if self.kind(at) == Some(Kind::Minus) {
            self.written[at].kind = Kind::Negate;
            if self.is_spreadsheet && self.power_end == self.at {
                self.warn("-2^2 is -4 here, but 4 in a spreadsheet: write (-2)^2 or -(2^2)");
            }
            operand = self.cell(at, Conversion::Number, operand)?;
        }
        self.fill(at, template, [operand])
    }

    /// Returns whether the next token is the operator `not`, and neither a variable nor a function.
    fn is_negation(&self) -> bool {
        let word = self.source(self.at);
        if !self.is(self.at, "not") || (self.vocabulary.function)(word).is_some() {
            return false;
        }
        match self.kind(self.at + 1) {
            Some(Kind::Open) => !self.is_spreadsheet,
            _ if self.begins_value(self.at + 1) => true,
            Some(Kind::Name | Kind::Function | Kind::Minus | Kind::Not) => !(self.vocabulary.is_variable)(word),
            _ => false,
        }
    }

    /// Consumes an operand and its exponents. `**` is right-associative, and `^` is left-associative.
    fn power(&mut self) -> Rewritten {
        let mut base = self.operand()?;
        while self.kind(self.at) == Some(Kind::Hat) {
            let at = self.advance();
            if self.power_end == at && self.is(at, "**") {
                let message = "^ and ** group in opposite directions: add parentheses".into();
                return Err(self.error(at, ErrorCode::Malformed, message));
            }
            let mut exponent = self.nested(&mut |own| own.unary(own.is(at, "**")))?;
            // evalexpr reads `a ^ -b` without parentheses.
            if exponent.precedence == Precedence::Unary && (self.is(at, "^") || !exponent.has(Kind::Hat)) {
                exponent.precedence = Precedence::Operand;
            }
            let operands = [self.cell(at, Conversion::Number, base)?, self.cell(at, Conversion::Number, exponent)?];
            let template = if self.is_guarded { "cell::finite($1 ^ $2)" } else { "$1 ^ $2" };
            base = Fragment { ty: Some(ColumnType::Float), ..self.fill(at, template, operands)? };
            self.power_end = self.at;
        }
        Ok(base)
    }
}
