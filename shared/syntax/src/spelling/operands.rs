//! Rewrites operands: literals, names, lists, indexes, percentages and `CASE`.

use super::cells::Conversion;
use super::fragment::{Fragment, Precedence};
use super::lexer::is_sign;
use super::rewriter::{Rewriter, Rewritten};
use crate::error::{ErrorCode, FormulaError, echo};
use crate::grammar;
use crate::scan::{FormulaToken, Kind, NULL};

/// How the elements of an argument list are parsed, which depends on the called function.
#[derive(Clone, Copy, Default)]
pub(super) struct ListRole {
    /// Whether `;` separates arguments, as in the spreadsheets of many countries.
    pub(super) has_no_statements: bool,
    pub(super) is_loop: bool,
    pub(super) begins_with_condition: bool,
    pub(super) guards_first: bool,
}

/// Expressions with the separators between them. An element may have no tokens.
#[derive(Default)]
pub(super) struct List {
    pub(super) elements: Vec<Fragment>,
    separators: Vec<FormulaToken>,
    brackets: Option<(FormulaToken, FormulaToken)>,
}

impl List {
    pub(super) fn without_trailing_comma(mut self) -> Self {
        if self.elements.pop_if(|last| last.tokens.is_empty()).is_some() {
            self.separators.pop();
        }
        self
    }

    pub(super) fn joined(self) -> Fragment {
        let (open, close) = self.brackets.unzip();
        let ty = if let [only] = &self.elements[..] { only.ty } else { None };
        let mut joined = Fragment { tokens: Vec::from_iter(open), ty, ..Fragment::default() };
        let mut separators = self.separators.into_iter();
        for element in self.elements {
            joined.append(element, usize::from(close.is_some()));
            joined.tokens.extend(separators.next());
        }
        joined.tokens.extend(close);
        joined
    }
}

impl Rewriter<'_> {
    /// Consumes the list that the next token opens.
    pub(super) fn enclosed(&mut self, role: ListRole) -> Result<List, FormulaError> {
        let open = self.advance();
        self.list(Some(open), role)
    }

    /// Consumes the rest of the list that starts at the token `open`, or the whole formula if `open` is `None`.
    pub(super) fn list(&mut self, open: Option<usize>, role: ListRole) -> Result<List, FormulaError> {
        let (comma, mut semicolon) = (self.last_in_list(self.at, ","), self.last_in_list(self.at, ";"));
        if role.has_no_statements
            && let (Some(comma), Some(_)) = (comma, semicolon.take())
        {
            let message = "; separates these arguments, so a comma cannot: write 1.5 for 1,5".into();
            return Err(self.error(comma, ErrorCode::MixedSequence, message));
        }
        let (mut list, may_assign, is_guarded) = (List::default(), self.may_assign, self.is_guarded);
        loop {
            let (is_first, is_statement) = (list.elements.is_empty(), semicolon.is_some_and(|last| self.at < last));
            self.may_assign = is_statement || role.is_loop || (may_assign && !(is_first && role.begins_with_condition));
            self.is_guarded = is_guarded || (is_first && role.guards_first);
            list.elements.push(self.element(is_statement)?);
            match self.kind(self.at) {
                Some(Kind::Semicolon) if role.has_no_statements => {
                    self.written[self.at] = self.token_at(self.at, Kind::Comma, ",");
                }
                Some(Kind::Comma | Kind::Semicolon) => {}
                Some(Kind::Close) | None => break,
                _ => return Err(self.missing_operator()),
            }
            list.separators.push(self.written[self.at].clone());
            self.advance();
        }
        (self.may_assign, self.is_guarded) = (may_assign, is_guarded);
        match (open.map(|open| &self.written[open]), self.written.get(self.at)) {
            (None, None) => {}
            (None, Some(close)) => return Err(grammar::unopened(self.text, close)),
            (Some(open), None) => return Err(grammar::unclosed(self.text, open)),
            (Some(open), Some(close)) => {
                if !self.is(self.at, grammar::closing(&self.text[open.start..open.end])) {
                    return Err(self.error(
                        self.at,
                        ErrorCode::UnmatchedParenthesis,
                        "close [ with ], and ( with )".into(),
                    ));
                }
                list.brackets = Some((open.clone(), close.clone()));
                self.advance();
            }
        }
        Ok(list)
    }

    /// Returns the index of the last `word` between the token `from` and the end of its list, skipping nested lists.
    pub(super) fn last_in_list(&self, from: usize, word: &str) -> Option<usize> {
        let (mut open, mut last) = (0_usize, None);
        for (at, token) in self.written.iter().enumerate().skip(from) {
            match token.kind {
                Kind::Open => open += 1,
                Kind::Close if open == 0 => break,
                Kind::Close => open -= 1,
                _ if open == 0 && self.is(at, word) => last = Some(at),
                _ => {}
            }
        }
        last
    }

    /// Consumes an expression and the assignments before it. The value of a statement is discarded, so `=` in a
    /// statement is never a comparison.
    fn element(&mut self, is_statement: bool) -> Rewritten {
        let mut element = Fragment { precedence: Precedence::Assignment, ..Fragment::default() };
        if matches!(self.kind(self.at), None | Some(Kind::Comma | Kind::Semicolon | Kind::Close)) {
            return Ok(element);
        }
        while let (Some(Kind::Name), Some(sign)) = (self.kind(self.at), self.kind(self.at + 1))
            && sign.is_assignment()
            && (self.may_assign || sign != Kind::Assign || !element.tokens.is_empty())
            && !is_sign(self.source(self.at))
        {
            self.written[self.at].kind = Kind::Target;
            element.tokens.extend_from_slice(&self.written[self.at..self.at + 2]);
            self.at += 2;
        }
        let value = self.expression()?;
        if !element.tokens.is_empty() {
            element.append(value, 0);
            return Ok(element);
        }
        let compares = |token: &&FormulaToken| token.kind == Kind::Equal && token.end - token.start == 1;
        if is_statement
            && value.precedence <= Precedence::Comparison
            && let Some(sign) = value.tokens.iter().find(compares)
        {
            return Err(grammar::invalid_assignment(self.text, sign));
        }
        Ok(value)
    }

    /// Consumes an operand with the indexes, methods and percent sign after it.
    pub(super) fn operand(&mut self) -> Rewritten {
        let mut operand = self.primary()?;
        while self.is(self.at, "[") && self.is_attached(self.at) {
            let at = self.at;
            let list = self.enclosed(ListRole::default())?;
            if self.written[at].name.is_empty() && operand.single(Kind::Name, self.text).is_some() {
                // Emit the same tokens for an indexed variable as the standard scanner does.
                operand.tokens[0].kind = Kind::Function;
                operand.append(list.joined(), 0);
                // `items[0].qty` is `items.qty[0]`.
                if self.kind(self.at) == Some(Kind::Name)
                    && self.is_attached(self.at)
                    && self.source(self.at).starts_with('.')
                {
                    operand.tokens[0].name.push_str(self.source(self.at));
                    self.advance();
                }
            } else if let Ok([index]) = <[Fragment; 1]>::try_from(list.elements) {
                operand = self.fill(at, "tuple::element($1, $2)", [operand, index])?;
            } else {
                return Err(self.error(at, ErrorCode::Malformed, "an index is one int, as in xs[0]".into()));
            }
        }
        while self.is_attached(self.at)
            && let Some(("", forms)) = self.method_at(self.at)
        {
            operand = self.method(operand, forms)?;
        }
        if self.kind(self.at) == Some(Kind::Percent) { self.percentage(operand) } else { Ok(operand) }
    }

    /// Consumes the `%` after `operand`, unless it is the remainder operator.
    fn percentage(&mut self, mut operand: Fragment) -> Rewritten {
        let at = self.at;
        let share = operand.single(Kind::Literal, self.text).and_then(|own| format!("{own}e-2").parse::<f64>().ok());
        let is_suffix = share.is_some() && self.is_attached(at) && self.kind(at + 1) != Some(Kind::Minus);
        let is_divided = self.begins_value(at + 1)
            || (self.kind(at + 1).is_some_and(Kind::begins_value)
                && self.is_attached(at + 1)
                && !is_sign(self.source(at + 1)));
        if is_divided || !(is_suffix || self.is_spreadsheet) {
            return Ok(operand);
        }
        self.written[at].kind = Kind::Name;
        self.advance();
        let is_term = matches!(self.kind(at.wrapping_sub(2)), Some(Kind::Plus | Kind::Minus)) && !self.is(at + 1, "*");
        if is_term && !self.is_spreadsheet && !matches!(self.source(at.wrapping_sub(3)), "1" | "%" | "") {
            self.warn("x + 10% adds 0.1, not a tenth of x: write x * (1 + 10%), or x + 0.1");
        }
        let Some(share) = share else {
            let number = self.cell(at, Conversion::Number, operand)?;
            return self.fill(at, "$1 / 100.0", [number]);
        };
        Ok(Fragment::new(FormulaToken { name: format!("{share:?}"), ..operand.tokens.remove(0) }, self.text))
    }

    pub(super) fn primary(&mut self) -> Rewritten {
        let (at, source) = (self.at, self.source(self.at));
        match self.kind(at) {
            Some(Kind::Open) if source == "(" => return Ok(self.enclosed(ListRole::default())?.joined()),
            Some(Kind::Open) => return self.bracketed_list(),
            Some(Kind::Name | Kind::Function) if !is_sign(source) => {
                if let Some(call) = self.call()? {
                    return Ok(call);
                }
                if self.is_spreadsheet && source.ends_with(')') && source.contains(['"', '/']) {
                    self.warn(
                        "within an aggregate or a window function, / and = have their standard meaning: compute the \
                         argument with --let",
                    );
                }
            }
            Some(Kind::Text) => {
                if source.starts_with('\'')
                    && ["\\\\", "\\n", "\\r", "\\t", "\\u"].iter().any(|own| source.contains(own))
                {
                    self.warn(
                        "\\ escapes nothing in single quotes: write char(10) for \\n, or \"\\\\\" for a backslash",
                    );
                }
            }
            // Read the calls `TRUE()` and `FALSE()` as literals.
            Some(Kind::Literal) if source.starts_with(['T', 'F']) && self.is(at + 1, "(") && self.is(at + 2, ")") => {
                self.at += 2;
            }
            Some(Kind::Literal) => {}
            _ => return Err(self.missing_operand()),
        }
        self.at += 1;
        Ok(Fragment::new(self.written[at].clone(), self.text))
    }

    /// Consumes a tuple in brackets or braces.
    fn bracketed_list(&mut self) -> Rewritten {
        let open = self.at;
        let close = open + 1 + self.written[open + 1..].iter().take_while(|own| own.kind == Kind::Name).count();
        if close > open + 1 && self.kind(close) == Some(Kind::Close) {
            let span = self.written[open].start..self.written[close].end;
            let name = echo(self.text[span.start + 1..span.end - 1].trim_start_matches('@'));
            let message = format!("unknown variable {}: write `{name}`", echo(&self.text[span.clone()]));
            return Err(FormulaError::new(ErrorCode::UnknownVariable, message).with_span(self.text, span));
        }
        let list = self.enclosed(ListRole { has_no_statements: true, ..ListRole::default() })?.without_trailing_comma();
        if list.elements.len() < 2 {
            let message = "a list needs two elements, except after in: write one value without brackets".into();
            return Err(self.error(open, ErrorCode::Malformed, message));
        }
        Ok(list.joined())
    }

    /// Consumes `CASE [x] WHEN .. THEN .. [ELSE ..] END`.
    pub(super) fn case(&mut self) -> Rewritten {
        let at = self.advance();
        let subject = if self.is(self.at, "when") { None } else { Some(self.expression()?) };
        self.expect(at, "when")?;
        let mut branches = Vec::new();
        while branches.is_empty() || self.accept("when") {
            let mut test = self.expression()?;
            if let Some(subject) = &subject {
                test = self.case_test(at, subject, test)?;
            }
            self.expect(at, "then")?;
            branches.push([test, self.expression()?]);
        }
        let otherwise = if self.accept("else") { Some(self.expression()?) } else { None };
        self.expect(at, "end")?;
        self.branches(at, branches, otherwise)
    }

    pub(super) fn case_test(&mut self, at: usize, subject: &Fragment, key: Fragment) -> Rewritten {
        let operands = [self.copy(at, subject)?, key];
        if operands.iter().any(|own| own.is_null(self.text)) {
            return self.fill(at, "false", []);
        }
        if self.is_spreadsheet {
            self.compare_as_cells(at, "==", operands)
        } else {
            self.fill(at, "$1 == $2", operands)
        }
    }

    /// Returns the value of the first branch whose test is true. As in SQL, a test that is null is skipped.
    pub(super) fn branches(&mut self, at: usize, all: Vec<[Fragment; 2]>, otherwise: Option<Fragment>) -> Rewritten {
        let last = otherwise.map_or_else(|| self.fill(at, NULL, []), Ok)?;
        all.into_iter()
            .try_rfold(last, |no, [test, yes]| self.fill(at, "if(coalesce($1, false), $2, $3)", [test, yes, no]))
    }

    /// Consumes `if .. then .. else .. [end]`.
    pub(super) fn if_then(&mut self) -> Rewritten {
        let at = self.advance();
        let condition = self.expression()?;
        self.expect(at, "then")?;
        let yes = self.expression()?;
        self.expect(at, "else")?;
        let no = self.expression()?;
        self.accept("end");
        self.fill(at, "if($1, $2, $3)", [condition, yes, no])
    }
}
