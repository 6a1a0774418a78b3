//! Gives operands the meaning that they have in a spreadsheet. The rewrite does not know the types of variables, so it
//! leaves their conversion to the `cell::` functions.

use super::aliases;
use super::fragment::Fragment;
use super::rewriter::{Rewriter, Rewritten};
use crate::error::FormulaError;
use crate::scan::Kind;
use Conversion::{Condition, Count, Divisor, Key, Number, Rounded, Text, Unchanged, Value};
use quipu_kernel::calendar::parse_timestamp;
use quipu_spec::job::ColumnType;

/// What a spreadsheet converts an operand to.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Conversion {
    Unchanged,
    /// A value of any type. Only a blank cell is converted.
    Value,
    Number,
    /// A number, rounded to 15 significant digits.
    Rounded,
    /// A number, truncated to an integer.
    Count,
    /// A float other than 0.
    Divisor,
    Text,
    Condition,
    /// A comparison key.
    Key,
}

/// The functions that give `#NUM!` where IEEE 754 has an infinity or NaN.
const PARTIAL: &str =
    "sqrt ln log log10 log2 exp power pow mod asin acos acosh atanh sinh cosh gamma gammaln normsinv norm.s.inv";

/// The conversions of each function's arguments. The last conversion also applies to any further arguments.
const ARGUMENTS: &[(&str, &[Conversion])] = &[
    (PARTIAL, &[Number]),
    ("abs sign sin cos tan atan atan2 tanh asinh degrees radians erf erfc normsdist", &[Number]),
    ("sum pmt pv fv mround iseven isodd", &[Number]),
    ("round roundup rounddown trunc int even odd", &[Rounded, Count]),
    ("floor ceiling floor.math ceiling.math", &[Rounded, Number]),
    ("quotient", &[Number, Divisor]),
    ("npv", &[Number, Unchanged]),
    ("fact combin gcd lcm char unichar bitand bitor bitxor date", &[Count]),
    ("len upper lower trim exact substitute code unicode regexmatch", &[Text]),
    ("left right mid rept", &[Text, Count]),
    ("find search", &[Text, Text, Count]),
    ("replace", &[Text, Count, Count, Text]),
    ("year month day hour minute second days datedif isoweeknum value iferror", &[Value]),
    ("edate eomonth weekday", &[Value, Count]),
    ("if not", &[Condition, Value]),
    ("choose", &[Count, Value]),
];

/// Returns whether the function `name` has arguments for which a spreadsheet gives `#NUM!`.
pub(super) fn is_partial(name: &str) -> bool {
    PARTIAL.split(' ').any(|own| own == name)
}

impl Fragment {
    /// Returns whether this is one variable, possibly in parentheses.
    pub(super) fn is_variable(&self) -> bool {
        self.tokens
            .iter()
            .map(|token| token.kind)
            .filter(|kind| !matches!(kind, Kind::Open | Kind::Close))
            .eq([Kind::Name])
    }
}

impl Rewriter<'_> {
    /// Converts an operand of the token `at`, if the formula begins with `=`.
    pub(super) fn cell(&mut self, at: usize, conversion: Conversion, operand: Fragment) -> Rewritten {
        if self.is_spreadsheet { self.convert(at, conversion, operand) } else { Ok(operand) }
    }

    pub(super) fn convert(&mut self, at: usize, conversion: Conversion, mut operand: Fragment) -> Rewritten {
        use ColumnType::{Boolean, Float, Int, String};
        let literal = operand.single(Kind::Literal, self.text);
        let is_short = literal.is_some_and(|own| own.len() <= f64::DIGITS as usize);
        let is_nonzero = literal.and_then(|own| own.parse::<f64>().ok()).is_some_and(|own| own != 0.0);
        let is_variable = operand.is_variable();
        let is_choice = operand.tokens.first().is_some_and(|first| matches!(first.name.as_str(), "if" | "try"));
        let template = match (conversion, operand.ty) {
            (Number | Rounded, Some(Boolean)) => "int($1)",
            (Number | Rounded, Some(String)) => "number($1)",
            (Number, None) if is_variable || is_choice => "cell::number($1)",
            (Value, _) if is_variable => "cell::value($1)",
            (Rounded | Key, None | Some(Float | String)) if !is_short => "cell::key($1)",
            (Divisor, Some(Int)) if is_nonzero => {
                operand.tokens[0].name = format!("{}.0", literal.unwrap_or_default());
                return Ok(Fragment { ty: Some(Float), ..operand });
            }
            (Divisor, Some(String)) => "cell::divisor(number($1))",
            (Divisor, _) if !is_nonzero => "cell::divisor($1)",
            (Count, ty) if ty != Some(Int) => "int(cell::key($1))",
            (Text, ty) if ty != Some(String) => "cell::text($1)",
            (Condition, _) if is_variable => "bool(cell::value($1))",
            (Condition, ty) if ty != Some(Boolean) => "bool($1)",
            _ => return Ok(operand),
        };
        self.fill(at, template, [operand])
    }

    /// Converts the arguments of the function `name`, if the formula begins with `=`.
    pub(super) fn cell_arguments(
        &mut self,
        at: usize,
        name: &str,
        arguments: &mut [Fragment],
    ) -> Result<(), FormulaError> {
        // Convert nothing in `sum(x)`, which is a total, or in an overload that spreadsheets do not have.
        let has_unit = name == "trunc" && arguments.get(1).is_some_and(Fragment::is_text);
        if has_unit || matches!((name, arguments.len()), ("sum", 1) | ("date", 1 | 2) | ("replace", 3)) {
            return Ok(());
        }
        let conversions = aliases::find(ARGUMENTS, name);
        let conversions = conversions.iter().chain(conversions.last().into_iter().cycle());
        for (argument, conversion) in arguments.iter_mut().zip(conversions) {
            // A string argument of `weekday` is a time zone, so it is not converted.
            if name != "weekday" || !argument.is_text() {
                *argument = self.cell(at, *conversion, std::mem::take(argument))?;
            }
        }
        Ok(())
    }

    /// Returns the template of a call that skips its blank arguments, if it may have any.
    pub(super) fn skipping_blanks(&self, name: &str, arguments: &[Fragment]) -> Option<String> {
        if !self.is_spreadsheet || arguments.len() < 2 || !arguments.iter().any(Fragment::is_variable) {
            return None;
        }
        let each = |first: usize, term: &str, separator: &str| {
            Vec::from_iter((first..=arguments.len()).map(|number| term.replace('$', &format!("${number}"))))
                .join(separator)
        };
        let list = each(1, "$", ", ");
        let (call, otherwise) = match name {
            "min" | "max" => (format!("{name}(cell::list({list}))"), "cell::value($1)"),
            "average" | "avg" | "mean" => (format!("mean(cell::list({list}))"), "cell::divisor($1)"),
            "median" => (format!("median(cell::list({list}))"), "cell::divisor($1)"),
            "npv" if arguments.len() > 2 => return Some(format!("npv($1, cell::list({}))", each(2, "$", ", "))),
            "product" => {
                let factors = each(1, "coalesce($, 1)", " * ");
                return Some(format!("if({}, 0, {factors})", each(1, "is_null($)", " && ")));
            }
            _ => return None,
        };
        Some(if arguments.iter().all(Fragment::is_variable) { format!("coalesce({call}, {otherwise})") } else { call })
    }

    /// Compares as a spreadsheet does: ignores letter case, rounds numbers to 15 digits, and treats a blank cell as the
    /// zero value of its type.
    pub(super) fn compare_as_cells(&mut self, at: usize, sign: &str, mut operands: [Fragment; 2]) -> Rewritten {
        let (text, plain) = (self.text, format!("$1 {sign} $2"));
        let literal = operands.iter().find_map(|own| own.single(Kind::Text, text)).map(|own| &own[1..own.len() - 1]);
        let has_case =
            |own: &str| own.to_lowercase() != own.to_uppercase() && parse_timestamp(own.as_bytes()).is_none();
        // A cell of any type may be compared with a word or with "", so convert the cell to text.
        let template = match literal {
            Some("") => Some("coalesce(str($1), \"\")"),
            Some(word) if has_case(word) => Some("str::to_lowercase(coalesce(str($1), \"\"))"),
            // Do not convert the other operand: its type decides whether the literal is a code or a date.
            Some(_) => return self.compare_with_blank(at, plain, "\"\"", operands),
            None if operands.iter().any(|own| own.ty == Some(ColumnType::Boolean)) => {
                return self.compare_with_blank(at, plain, "false", operands);
            }
            None => None,
        };
        for operand in &mut operands {
            match (operand.single(Kind::Text, text).map(str::to_lowercase), template) {
                (Some(lower), _) => operand.tokens[0].name = lower,
                (None, Some(template)) => *operand = self.fill(at, template, [std::mem::take(operand)])?,
                _ => *operand = self.convert(at, Key, std::mem::take(operand))?,
            }
        }
        self.fill(at, &plain, operands)
    }

    /// Fills the template `test`. If an operand is a variable, the test uses `blank` where that variable is null.
    fn compare_with_blank(&mut self, at: usize, mut test: String, blank: &str, operands: [Fragment; 2]) -> Rewritten {
        if let Some(index) = operands.iter().position(Fragment::is_variable) {
            test = format!("coalesce({test}, {})", test.replace(["$1", "$2"][index], blank));
        }
        Ok(Fragment { ty: Some(ColumnType::Boolean), ..self.fill(at, &test, operands)? })
    }
}
