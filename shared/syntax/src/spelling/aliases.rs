//! The functions of spreadsheets, SQL and rule languages that can be written with built-in ones.
//!
//! Templates call functions by their full names, which a user-defined function cannot have.

use super::operators::is_operator_word;
use Alias::{Branches, Choice, Concatenation, Fold, Logic, Name, Switch, Template};

/// How to translate one overload of another language's function.
#[derive(Clone, Copy)]
pub(super) enum Alias {
    /// A built-in function with the same arguments.
    Name(&'static str),
    /// An argument count, and a formula in which `$1`, `$2`, .. stand for the arguments.
    Template(usize, &'static str),
    /// A template with two operands, which is folded over two or more arguments.
    Fold(&'static str),
    /// A template with two boolean operands, which is folded over one or more arguments, and its identity element.
    Logic(&'static str, bool),
    Concatenation,
    /// The arguments are pairs of a condition and a value, as in `IFS`.
    Branches,
    /// The arguments are a value, pairs of a key and a result, and an optional default, as in `SWITCH`.
    Switch,
    /// The arguments are a 1-based index and the values to choose from, as in `CHOOSE`.
    Choice,
}

impl Alias {
    pub(super) fn takes(self, count: usize) -> bool {
        match self {
            Name(_) => true,
            Template(own, _) => count == own,
            Logic(..) | Concatenation => count >= 1,
            Fold(_) | Branches => count >= 2,
            Switch | Choice => count >= 3,
        }
    }
}

/// A table that maps space-separated function names to their overloads.
type Aliases = &'static [(&'static str, &'static [Alias])];

/// Returns the overloads of the function `name`, ignoring letter case.
pub(super) fn find<T>(aliases: &[(&str, &'static [T])], name: &str) -> &'static [T] {
    let entry = aliases.iter().find(|(names, _)| names.split(' ').any(|own| own.eq_ignore_ascii_case(name)));
    entry.map_or(&[], |(_, forms)| forms)
}

/// Returns whether `name` is the lowercase name of another language's function, and is not also an operator.
pub fn is_alias(name: &str) -> bool {
    name == folded(name) && !is_operator_word(name) && !find(OTHER_NAMES, name).is_empty()
}

/// Lowercases a function's name, and strips the prefix `Math.` of Python and JavaScript. `Math.round` keeps the prefix,
/// because it rounds differently from the built-in `round`.
pub(super) fn folded(name: &str) -> String {
    let name = name.to_ascii_lowercase();
    name.strip_prefix("math.").filter(|short| *short != "round").unwrap_or(&name).to_owned()
}

/// The functions of other languages that have no built-in function of the same name.
pub(super) const OTHER_NAMES: Aliases = &[
    ("and", &[Logic("$1 && $2", true)]),
    ("or", &[Logic("$1 || $2", false)]),
    ("xor", &[Logic("$1 != $2", false)]),
    ("not", &[Template(1, "!bool($1)")]),
    ("iif iff", &[Template(3, "if(coalesce($1, false), $2, $3)")]),
    ("ifs", &[Branches]),
    ("switch", &[Switch]),
    ("choose", &[Choice]),
    ("iferror", &[Template(2, "try($1, $2)")]),
    ("iserror", &[Template(1, "try(is_null($1) && false, true)")]),
    ("ifnull nvl", &[Name("coalesce")]),
    ("nvl2", &[Template(3, "if(is_null($1), $3, $2)")]),
    ("isnull", &[Template(1, "is_null($1)"), Template(2, "coalesce($1, $2)")]),
    ("isblank", &[Name("is_null")]),
    (
        "isnumber",
        &[Template(
            1,
            r#"coalesce(try(contains(("int", "float", "decimal", "date", "timestamp"), typeof($1)), false), false)"#,
        )],
    ),
    ("istext", &[Template(1, r#"coalesce(try(typeof($1) == "string", false), false)"#)]),
    ("iseven", &[Template(1, "int($1) % 2 == 0")]),
    ("isodd", &[Template(1, "int($1) % 2 != 0")]),
    ("pi", &[Template(0, "3.141592653589793")]),
    ("power", &[Name("math::pow")]),
    ("square", &[Template(1, "$1 ^ 2")]),
    ("average avg", &[Name("mean")]),
    ("least", &[Name("min")]),
    ("greatest", &[Name("max")]),
    ("product", &[Fold("$1 * $2")]),
    ("quotient", &[Template(2, "int(float($1) / $2)")]),
    ("truncate", &[Name("trunc")]),
    ("even", &[Template(1, "sign($1) * ceil(math::abs($1) * 0.5) * 2")]),
    ("odd", &[Template(1, "if($1 < 0, -1, 1) * (ceil((math::abs($1) + 1) * 0.5) * 2 - 1)")]),
    ("fact", &[Template(1, "factorial(int($1))")]),
    ("combin", &[Name("binomial")]),
    ("value", &[Template(1, "number(str($1))")]),
    ("concat concatenate", &[Concatenation]),
    ("exact", &[Template(2, "str($1) == str($2)")]),
    ("upper ucase", &[Name("str::to_uppercase")]),
    ("lower lcase", &[Name("str::to_lowercase")]),
    ("length char_length character_length", &[Name("str::char_len")]),
    ("ltrim", &[Template(1, r#"str::regex_replace($1, "^ +", "")"#)]),
    ("rtrim", &[Template(1, r#"str::regex_replace($1, " +$", "")"#)]),
    ("lpad", &[Template(3, "str::left(str::pad_left($1, $2, $3), $2)")]),
    ("rpad", &[Template(3, "str::left(str::pad_right($1, $2, $3), $2)")]),
    ("substitute", &[Template(3, "str::replace($1, $2, $3)")]),
    ("rept replicate", &[Name("str::repeat")]),
    ("split_part", &[Name("str::part")]),
    ("startswith", &[Name("str::starts_with")]),
    ("endswith", &[Name("str::ends_with")]),
    ("chr unichar", &[Name("str::char")]),
    ("ascii unicode", &[Name("str::code")]),
    (
        "mid substr",
        &[
            Template(2, "str::substring($1, len(str::left($1, $2 - 1)))"),
            Template(3, "str::left(str::substring($1, len(str::left($1, $2 - 1))), $3)"),
        ],
    ),
    (
        "instr strpos",
        &[Template(2, "if(str::find($1, $2) < 0, 0, str::char_len(str::substring($1, 0, str::find($1, $2))) + 1)")],
    ),
    (
        "locate charindex",
        &[Template(2, "if(str::find($2, $1) < 0, 0, str::char_len(str::substring($2, 0, str::find($2, $1))) + 1)")],
    ),
    (
        "search",
        &[Template(
            2,
            "str::char_len(str::substring(str::to_lowercase($2), 0, str::find(str::to_lowercase($2), \
             str::to_lowercase($1)))) + 1",
        )],
    ),
    ("datevalue", &[Template(1, "date($1)")]),
    ("edate", &[Template(2, r#"date_add(date($1), $2, "month")"#)]),
    (
        "datedif",
        &[Template(
            3,
            // `DATEDIF` does not count 31 January to 28 February as a month, and fails if the end precedes the start.
            r#"date_diff(
                date($1) + int(cell::finite(if(date($2) < date($1), nan, 0.0))),
                date($2) - int(str::to_lowercase($3) != "d" && day(date($2)) < day(date($1))),
                lookup(str::to_lowercase($3), ("y", "year"), ("m", "month"), ("d", "day"), $3 + " of DATEDIF"))"#,
        )],
    ),
    ("days", &[Template(2, "date($1) - date($2)")]),
    ("isoweeknum", &[Name("week")]),
    ("dayofyear", &[Name("yearday")]),
    ("dayofmonth", &[Name("day")]),
    ("last_day", &[Template(1, r#"date_add(trunc(date($1), "month"), 1, "month") - 1"#)]),
    ("date_trunc", &[Template(2, "trunc($2, $1)")]),
    ("dateadd timestampadd", &[Template(3, "date_add($3, $2, $1)")]),
    ("timestampdiff", &[Template(3, "date_diff($2, $3, $1)")]),
    ("datediff", &[Template(2, "date($1) - date($2)"), Template(3, "date_diff(trunc($2, $1), trunc($3, $1), $1)")]),
    ("size", &[SIZE]),
    ("regexp_like regexmatch", &[Name("str::regex_matches")]),
    ("gammaln", &[Name("math::lgamma")]),
    ("normsdist", &[Name("math::norm_cdf")]),
    ("normsinv norm.s.inv", &[Name("math::norm_inv")]),
    ("ceiling.math", &[Template(1, "ceil($1)"), Template(2, "ceil($1, math::abs($2))")]),
    ("floor.math", &[Template(1, "floor($1)"), Template(2, "floor($1, math::abs($2))")]),
];

/// The overloads that replace built-in functions after a leading `=`.
pub(super) const SPREADSHEET: Aliases = &[
    ("if", &[Template(2, "if($1, $2, false)")]),
    ("date", &[Template(3, r#"date_add(date($1), $2 - 1, "month") + ($3 - 1)"#)]),
    ("gcd", &[Fold("gcd($1, $2)")]),
    ("lcm", &[Fold("lcm($1, $2)")]),
    ("int", &[Template(1, "int(floor($1))")]),
    ("log", &[Template(1, "math::log10($1)")]),
    ("atan2", &[Template(2, "math::atan2($2, $1)")]),
    ("len", &[Name("str::char_len")]),
    ("left", &[Template(1, "str::left($1, 1)")]),
    ("right", &[Template(1, "str::right($1, 1)")]),
    ("trim", &[Template(1, r#"str::regex_replace($1, "^ +| +$|( ) +", "$1")"#)]),
    (
        "find",
        &[
            Template(2, "str::char_len(str::substring($2, 0, str::find($2, $1))) + 1"),
            Template(
                3,
                "str::char_len(str::substring(str::substring($2, len(str::left($2, $3 - 1))), 0, \
                 str::find(str::substring($2, len(str::left($2, $3 - 1))), $1))) + $3",
            ),
        ],
    ),
    (
        "replace",
        &[Template(4, "str::left($1, $2 - 1) + str($4) + str::substring($1, len(str::left($1, $2 + $3 - 1)))")],
    ),
    (
        "weekday",
        &[
            Template(1, "weekday($1) % 7 + 1"),
            Template(2, "tuple::element((weekday($1) % 7 + 1, weekday($1), weekday($1) - 1), $2 - 1)"),
        ],
    ),
];

/// Counts the characters of a string, or the elements of a list.
const SIZE: Alias = Template(1, r#"if(typeof($1) == "string", str::char_len(str($1)), len($1))"#);

/// The methods. In their templates, `$1` is the receiver.
pub(super) const METHODS: Aliases = &[
    ("startswith", &[Template(2, "str::starts_with($1, $2)")]),
    ("endswith", &[Template(2, "str::ends_with($1, $2)")]),
    ("contains includes", &[Template(2, "str::find($1, $2) >= 0")]),
    ("tolowercase tolower lower", &[Template(1, "str::to_lowercase($1)")]),
    ("touppercase toupper upper", &[Template(1, "str::to_uppercase($1)")]),
    ("trim strip", &[Template(1, "str::trim($1)")]),
    ("equals", &[Template(2, "$1 == $2")]),
    ("isempty", &[Template(1, "len($1) == 0")]),
    ("all", &[Template(3, "all($2, $1, $3)")]),
    ("exists", &[Template(3, "any($2, $1, $3)")]),
    ("size length", &[SIZE]),
];

/// The types of `CAST`.
pub(super) const TYPES: Aliases = &[
    ("int integer bigint smallint int64 signed", &[Template(1, "int($1)")]),
    ("float double real float64", &[Template(1, "float($1)")]),
    ("text varchar string", &[Template(1, "str($1)")]),
    ("bool boolean", &[Template(1, "bool($1)")]),
    ("date", &[Template(1, "date($1)")]),
    ("timestamp datetime", &[Template(1, "timestamp($1)")]),
];
