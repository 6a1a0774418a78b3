//! Rewrites calls: names in another letter case, the functions of other languages, and methods.

use super::FunctionKind;
use super::aliases::{self, Alias};
use super::cells::{self, Conversion};
use super::fragment::{Fragment, Precedence};
use super::operands::ListRole;
use super::rewriter::{Rewriter, Rewritten};
use crate::error::{ErrorCode, FormulaError};
use crate::remedies;
use crate::scan::{FormulaToken, Kind, quoted_name};
use quipu_kernel::syntax::is_identifier;
use quipu_spec::job::ColumnType;

impl<'a> Rewriter<'a> {
    /// Consumes a call that starts at the next token. Returns `None` if that token is a variable.
    pub(super) fn call(&mut self) -> Result<Option<Fragment>, FormulaError> {
        let (at, given) = (self.at, self.written[self.at].name.clone());
        let has_parentheses = self.is(at + 1, "(");
        let has_argument = has_parentheses || (self.begins_value(at + 1) && self.kind(at + 1) != Some(Kind::Open));
        if !has_argument && !self.is(at + 1, "when") && !self.is(at + 1, "not") {
            return Ok(None);
        }
        let exact = (self.vocabulary.function)(&given);
        let name = if exact.is_some() { given } else { aliases::folded(&given) };
        let callee = exact.or_else(|| (self.vocabulary.function)(&name));
        let has = |word: &str| has_parentheses && self.last_in_list(at + 2, word).is_some();
        let is_statement = || !has(",") && !has(";") && (at..self.written.len()).any(|later| self.is(later, "then"));
        let ends_with_interval = || {
            let comma = if has_parentheses { self.last_in_list(at + 2, ",") } else { None };
            comma.is_some_and(|comma| self.is(comma + 1, "interval") && self.begins_value(comma + 2))
        };
        let call = match if callee == Some(FunctionKind::Defined) { "" } else { name.as_str() } {
            "case" if is_statement() => self.case(),
            "if" if is_statement() => self.if_then(),
            "cast" if has("as") => self.cast(),
            "extract" if has("from") => self.extract(),
            "position" if has("in") => self.keyword_arguments("locate", &["in"]),
            "substring" if has("from") && !has(",") => self.keyword_arguments("substr", &["from", "for"]),
            "date_add" | "date_sub" if ends_with_interval() => self.interval_call(name == "date_sub"),
            _ if callee.is_none()
                && let Some((receiver, forms)) = self.method_at(at).filter(|(own, _)| is_identifier(own)) =>
            {
                let token = self.token_at(at, Kind::Name, receiver);
                self.method(
                    Fragment::new(FormulaToken { end: token.start + receiver.len(), ..token }, self.text),
                    forms,
                )
            }
            own if has_parentheses && self.is_guarded && cells::is_partial(own) => {
                let call = self.call_with_list(&name, callee, exact.is_some())?;
                self.fill(at, "cell::finite($1)", [call])
            }
            _ if has_parentheses => self.call_with_list(&name, callee, exact.is_some()),
            _ if has_argument => return self.call_without_parentheses(&name, callee),
            _ => return Ok(None),
        };
        call.map(Some)
    }

    /// If the token `at` calls a method, returns the receiver's text and the method's overloads.
    pub(super) fn method_at(&self, at: usize) -> Option<(&'a str, &'static [Alias])> {
        let (receiver, name) = self.source(at).rsplit_once('.')?;
        let forms = aliases::find(aliases::METHODS, name);
        (self.is(at + 1, "(") && !forms.is_empty() && !receiver.contains('`')).then_some((receiver, forms))
    }

    /// Consumes the call of a method of `receiver`.
    pub(super) fn method(&mut self, receiver: Fragment, forms: &[Alias]) -> Rewritten {
        let at = self.at;
        self.at += 1;
        let list = self.enclosed(ListRole { has_no_statements: true, ..ListRole::default() })?.without_trailing_comma();
        let arguments = Vec::from_iter([receiver].into_iter().chain(list.elements));
        let Some(form) = forms.iter().find(|form| form.takes(arguments.len())) else {
            let message = format!("{} takes other arguments: {}", self.shown(at), remedies::METHOD);
            return Err(self.error(at, ErrorCode::WrongArgumentCount, message));
        };
        self.expand(at, *form, arguments)
    }

    /// Consumes a call such as `floor x` or `DATE '2024-01-31'`. Returns `None` if the name is more likely a variable
    /// before an unknown operator.
    fn call_without_parentheses(
        &mut self,
        name: &str,
        callee: Option<FunctionKind>,
    ) -> Result<Option<Fragment>, FormulaError> {
        let (at, next) = (self.at, self.source(self.at + 1));
        let is_unknown = self.kind(at + 1) == Some(Kind::Name) && (self.vocabulary.function)(next).is_none();
        if callee.is_none() && remedies::for_operator(name).is_some() && !(self.vocabulary.is_variable)(self.source(at))
        {
            return Err(self.unsupported(at));
        }
        let is_variable = || {
            remedies::for_operator(next).is_some()
                || quoted_name(name).is_some()
                || (self.vocabulary.is_variable)(self.source(at))
        };
        if (is_unknown && self.begins_value(at + 2)) || (callee.is_none() && is_variable()) {
            return Ok(None);
        }
        self.advance();
        let argument = self.nested(&mut Self::primary)?;
        if matches!(name, "date" | "timestamp") && next.starts_with('\'') {
            return self.fill(at, &format!("{name}($1)"), [argument]).map(Some);
        }
        let is_bare = argument.precedence == Precedence::Operand;
        let argument = if is_bare { argument } else { self.fill(at, "($1)", [argument])? };
        Ok(Some(self.called(at, callee.map(|_| name), argument)))
    }

    /// Builds a call of the function `name`. With `None`, the function is unknown and keeps the name in the token `at`.
    fn called(&mut self, at: usize, name: Option<&str>, argument: Fragment) -> Fragment {
        self.written[at] = self.token_at(at, Kind::Function, name.unwrap_or(&self.written[at].name));
        let mut call = Fragment::new(self.written[at].clone(), self.text);
        call.ty = name.and_then(|name| self.result_type(name));
        call.append(argument, 0);
        call
    }

    fn call_with_list(&mut self, name: &str, callee: Option<FunctionKind>, is_exact: bool) -> Rewritten {
        let at = self.at;
        self.at += 1;
        let forms = match callee {
            None => aliases::find(aliases::OTHER_NAMES, name),
            Some(FunctionKind::BuiltIn(_)) if self.is_spreadsheet => aliases::find(aliases::SPREADSHEET, name),
            // In spreadsheets and SQL, `LEN` counts characters, whereas the built-in `len` counts bytes.
            Some(FunctionKind::BuiltIn(_)) if name == "len" && !is_exact => aliases::find(aliases::SPREADSHEET, name),
            _ => &[],
        };
        let mut list = self.enclosed(ListRole {
            has_no_statements: self.is_spreadsheet || !forms.is_empty() || (callee.is_some() && !is_exact),
            is_loop: name == "for",
            begins_with_condition: name == "if",
            guards_first: callee.is_none() && matches!(name, "iferror" | "iserror"),
        })?;
        let count =
            if list.elements.len() == 1 && list.elements[0].tokens.is_empty() { 0 } else { list.elements.len() };
        if (self.is_spreadsheet || !forms.is_empty()) && list.elements[..count].iter().any(|own| own.tokens.is_empty())
        {
            let message = format!("an argument of {} is empty: write its value, such as 0 or \"\"", self.shown(at));
            return Err(self.error(at, ErrorCode::MissingOperand, message));
        }
        if callee != Some(FunctionKind::Defined) {
            self.warn_about_call(name, is_exact, &list.elements);
            if !is_exact {
                self.date_arguments(at, name, &mut list.elements[..count])?;
            }
            self.cell_arguments(at, name, &mut list.elements[..count])?;
            if let Some(template) = self.skipping_blanks(name, &list.elements) {
                return self.fill(at, &template, list.elements);
            }
        }
        if matches!(name, "substr" | "mid")
            && callee.is_none()
            && count > 1
            && list.elements[1].tokens[0].kind == Kind::Negate
        {
            return Err(self.unsupported(at));
        }
        match forms.iter().find(|form| form.takes(count)) {
            Some(Alias::Name(ours)) => Ok(self.called(at, Some(ours), list.joined())),
            Some(form) => self.expand(at, *form, list.elements),
            None if name == "if" && count == 2 && !is_exact => {
                let message =
                    format!("{} takes 3 arguments, not 2: add null, or another value for false", self.shown(at));
                Err(self.error(at, ErrorCode::WrongArgumentCount, message))
            }
            None => Ok(self.called(at, callee.map(|_| name), list.joined())),
        }
    }

    /// Warns about a call of a function that gives different results in different languages.
    fn warn_about_call(&mut self, name: &str, is_exact: bool, arguments: &[Fragment]) {
        let first = arguments.first().and_then(|first| first.single(Kind::Text, self.text)).unwrap_or_default();
        let year = arguments.first().and_then(|first| first.single(Kind::Literal, self.text)?.parse::<i64>().ok());
        let warning = match name {
            "substring" => {
                "substring takes two offsets from 0: write substr(s, 1, 3) for a position from 1 and a length, or \
                 str::substring"
            }
            "search" if first.contains(['*', '?']) => "* and ? are plain characters here: write like(s, \"%a_c%\")",
            "lookup" if self.is_spreadsheet && !is_exact => {
                "LOOKUP takes (key, value) pairs and a default: write lookup(x, (1, \"a\"), \"-\"), or step for ranges"
            }
            "date" if self.is_spreadsheet && year.is_some_and(|year| year < 1900) => {
                "DATE takes the year as it is, where a spreadsheet adds centuries: write all four digits"
            }
            _ if is_exact || self.is_spreadsheet => return,
            "log" if arguments.len() == 2 => "LOG takes the base last, unlike most SQL: write log(x, base)",
            "find" => {
                "FIND takes the text first and counts from 0: write find(text, part), or begin with = for a spreadsheet's"
            }
            "weekday" => "WEEKDAY is 1 for Monday: write weekday(d), or begin with = for 1 on Sunday",
            "mod" => "MOD has the sign of the divisor: write mod(a, b), or a % b for that of SQL",
            "int" => "INT rounds towards zero: write int(x), or floor(x) for that of a spreadsheet",
            "week" => "WEEK is the ISO 8601 week, unlike in some databases: write week(d)",
            "date_format" => {
                "DATE_FORMAT takes a pattern of strftime, where %M is the minute: write date_format(d, \"%B\")"
            }
            "format" if !first.is_empty() && !first.contains('{') => {
                "FORMAT replaces each {}: write format(\"{} m\", x)"
            }
            "len" if first.ends_with(" \"") => "LEN counts trailing blanks, unlike in SQL Server: write len(rtrim(s))",
            "trim" if first.trim_matches(['"', ' ']).contains("  ") => {
                "TRIM keeps the blanks between words: write trim(s), or begin with = for a spreadsheet's"
            }
            _ => return,
        };
        if !matches!(name, "mod" | "int") || arguments.iter().any(|own| own.has(Kind::Negate)) {
            return self.warn(warning);
        }
        let variables = arguments.iter().filter_map(|own| own.tokens.iter().find(|token| token.kind == Kind::Name));
        self.signed.extend(variables.map(|token| (token.name.clone(), warning)));
    }

    pub(super) fn expand(&mut self, at: usize, form: Alias, mut arguments: Vec<Fragment>) -> Rewritten {
        match form {
            Alias::Name(template) | Alias::Template(_, template) => self.fill(at, template, arguments),
            Alias::Fold(template) => self.fold(at, template, arguments),
            Alias::Logic(template, neutral) => {
                // A spreadsheet also accepts numbers as conditions, and skips blank cells.
                let test = |own: Fragment| match own.ty {
                    Some(ColumnType::Boolean) => Ok(own),
                    _ if self.is_spreadsheet => self.fill(at, &format!("coalesce(bool($1), {neutral})"), [own]),
                    _ => self.fill(at, "bool($1)", [own]),
                };
                let tests = arguments.into_iter().map(test).collect::<Result<_, _>>()?;
                Ok(Fragment { ty: Some(ColumnType::Boolean), ..self.fold(at, template, tests)? })
            }
            Alias::Concatenation => self.concatenate(at, arguments),
            Alias::Branches | Alias::Switch => {
                let subject = matches!(form, Alias::Switch).then(|| arguments.remove(0));
                let otherwise = if arguments.len() % 2 == 1 { arguments.pop() } else { None };
                let (mut rest, mut branches) = (arguments.into_iter(), Vec::new());
                while let (Some(mut test), Some(value)) = (rest.next(), rest.next()) {
                    if let Some(subject) = &subject {
                        test = self.case_test(at, subject, test)?;
                    }
                    test = self.cell(at, Conversion::Condition, test)?;
                    if self.is_spreadsheet && otherwise.is_none() && rest.len() == 0 {
                        test = self.fill(at, "cell::matched($1)", [test])?;
                    }
                    branches.push([test, self.cell(at, Conversion::Value, value)?]);
                }
                let otherwise = otherwise.map(|value| self.cell(at, Conversion::Value, value)).transpose()?;
                self.branches(at, branches, otherwise)
            }
            Alias::Choice => {
                // Only the chosen value is evaluated.
                let last = arguments.len() - 1;
                let cases = Vec::from_iter((1..last).map(|own| format!("if($1 == {own}, ${}, ", own + 1))).concat();
                let template =
                    format!("{cases}if(cell::matched($1 == {last}), ${}, null{}", last + 1, ")".repeat(last));
                self.fill(at, &template, arguments)
            }
        }
    }
}
