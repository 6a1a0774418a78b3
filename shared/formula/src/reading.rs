//! Parses a formula in any supported syntax, using the functions and variables that are in scope.

use super::check::Symbols;
use super::error::{ErrorCode, FormulaError, echo};
use super::functions;
use super::loop_syntax::LoopSyntax;
use super::names::NameTable;
use super::parse::Formula;
use super::scan::{FormulaToken, Kind};
use super::window_help::WindowFunctionInfo;
use quipu_kernel::syntax::split_at_commas;
use quipu_spec::evaluation::FormulaLimits;
use quipu_spec::job::Scalar;
use quipu_syntax::remedies;
use quipu_syntax::spelling::{self, FormulaReading, FunctionKind, Respelled, Vocabulary};

/// How the text of a formula differs from its standard tokens.
#[derive(Clone, Debug, Default)]
pub(super) struct WrittenForm {
    pub(super) respelled: Option<Respelled>,
    /// The error of a failed rewrite. If the formula has unknown names, this error is reported instead of theirs.
    pub(super) doubt: Option<FormulaError>,
}

impl WrittenForm {
    pub(super) fn memory_bytes(&self) -> usize {
        let tokens = self.respelled.iter().flat_map(|own| own.tokens.iter().chain(&own.written));
        tokens.map(|token| size_of_val(token) + token.name.len()).sum()
    }
}

impl LoopSyntax<'_> {
    /// Returns the standard tokens of the formula that begins at the offset `begin` of `text`. They have passed the
    /// grammar check. `is_variable` knows the variables that the name table lacks.
    pub(super) fn read(
        &self,
        text: &str,
        begin: usize,
        is_variable: &dyn Fn(&str) -> bool,
        limits: &FormulaLimits,
    ) -> Result<(Vec<FormulaToken>, WrittenForm), FormulaError> {
        let function = |name: &str| match functions::find(name) {
            _ if (self.is_defined)(name) => Some(FunctionKind::Defined),
            Some(info) if info.is_loop() => Some(FunctionKind::Loop),
            Some(info) => Some(FunctionKind::BuiltIn(info.result)),
            None => WindowFunctionInfo::named(name).map(|_| FunctionKind::BuiltIn(None)),
        };
        let is_variable =
            |name: &str| self.table.knows(name) || self.parameters.iter().any(|own| own == name) || is_variable(name);
        let (calls, is_condition) = (self.table.calls(), self.table.is_condition(text));
        let vocabulary = Vocabulary { function: &function, is_variable: &is_variable, calls, is_condition };
        let mut scanned = self.scan(text, limits);
        scanned.iter_mut().for_each(|tokens| tokens.retain(|token| token.start >= begin));
        Ok(match spelling::read(text, begin, scanned, vocabulary, limits)? {
            FormulaReading::Standard(tokens) => (tokens, WrittenForm::default()),
            FormulaReading::Respelled(own) => (own.tokens.clone(), WrittenForm { respelled: Some(own), doubt: None }),
            FormulaReading::Doubtful(tokens, error) => {
                // A multi-word column header without backticks gets a more helpful error later.
                let first = tokens.iter().find(|token| token.kind == Kind::Function && function(&token.name).is_none());
                let column = first.and_then(|token| self.table.starting_with(&token.name));
                let has_header =
                    column.is_some_and(|own| text.to_lowercase().contains(&own.header.trim().to_lowercase()));
                (tokens, WrittenForm { respelled: None, doubt: (!has_header).then_some(error) })
            }
        })
    }
}

impl Formula {
    /// Returns whether the text has a spelling other than the standard one, such as `a and b`.
    pub fn is_respelled(&self) -> bool {
        self.spelling().respelled.is_some()
    }

    /// Returns whether a `;` separates statements in the text.
    pub fn has_statements(&self) -> bool {
        self.given_tokens().iter().any(|token| token.kind == Kind::Semicolon)
    }

    /// Returns the formula in the standard spelling, or `None` if it is already written that way.
    pub(super) fn standard_text(&self) -> Option<String> {
        Some(self.spelling().respelled.as_ref()?.standard(self.text()).0)
    }

    /// Returns the text and tokens to format, if the formula has another spelling. A call such as `power(x, 2)` stays,
    /// because a user-defined function may have that name where the formula runs.
    pub(super) fn text_to_format(&self) -> Option<(String, Vec<FormulaToken>)> {
        let (text, respelled) = (self.text(), self.spelling().respelled.as_ref()?);
        let is_defined = |name: &str| (spelling::is_alias(name) && text.contains(name)) || self.definitions().has(name);
        let is_variable = |name: &str| self.variables().iter().any(|own| own == name);
        let syntax = LoopSyntax { is_defined: &is_defined, table: &NameTable::default(), parameters: &[] };
        Some(match syntax.read(text, 0, &is_variable, &FormulaLimits::CEILING) {
            _ if spelling::is_spreadsheet(text) => respelled.standard(text),
            Ok((_, WrittenForm { respelled: Some(own), .. })) => own.standard(text),
            Ok((tokens, WrittenForm { doubt: None, .. })) => (text.to_owned(), tokens),
            _ => respelled.standard(text),
        })
    }

    /// Returns the warnings about spellings that depend on the formula's variables.
    pub(super) fn spelling_warnings(&self, symbols: &Symbols) -> impl Iterator<Item = String> + use<> {
        // With `defers_bounds`, the constants are only example values, so their signs mean nothing.
        let is_negative = |name: &String| {
            let value = symbols.constants.iter().find(|(own, _)| own == name).map(|(_, value)| value);
            matches!(value, Some(Scalar::Int(..0) | Scalar::Float(..0.0))) && !symbols.defers_bounds
        };
        let mut signed = self.spelling().respelled.iter().flat_map(|own| &own.signed);
        let sign = signed.find(|(name, _)| is_negative(name)).map(|(_, warning)| (*warning).to_owned());
        let weighted = self.variables().iter().find_map(|call| {
            let (name, arguments) = call.strip_suffix(')')?.split_once('(')?;
            let is_pair = name.trim().eq_ignore_ascii_case("average") || matches!(name.trim(), "AVG" | "MEAN" | "Mean");
            let is_total = symbols.constants.iter().any(|(own, _)| own == call);
            (is_pair && is_total && split_at_commas(arguments).ok()?.len() == 2).then(|| {
                format!(
                    "{} is a weighted mean of all rows: write avg(x, w) for that, or mean(a, b) within a row",
                    echo(call)
                )
            })
        });
        sign.into_iter().chain(weighted)
    }

    /// Replaces `errors` with the one that explains them, if they come from a spelling that is not accepted.
    pub(super) fn explained(&self, errors: Vec<FormulaError>) -> Vec<FormulaError> {
        match &self.spelling().doubt {
            Some(doubt) if errors.contains(doubt) => vec![doubt.clone()],
            _ => errors.into_iter().map(|error| self.with_remedy(error)).collect(),
        }
    }

    fn with_remedy(&self, mut error: FormulaError) -> FormulaError {
        let operator = error.range.clone().and_then(|range| self.text().get(range)).unwrap_or_default();
        let operator = operator.rsplit('.').next().unwrap_or(operator);
        if error.code == ErrorCode::WrongType
            && error.message.contains("a string")
            && !error.message.contains(": ")
            && (self.is_respelled() || operator == "||")
            && let Some(remedy) = remedies::for_string_operand(operator)
        {
            error.message.extend([": ", &remedy]);
        }
        error
    }

    /// Returns the error about a spelling that is not accepted, if that is why the variable `name` is unknown.
    pub(super) fn doubt_about(&self, name: &str) -> Option<FormulaError> {
        if spelling::is_ambiguous(name) { self.spelling().doubt.clone() } else { None }
    }
}
