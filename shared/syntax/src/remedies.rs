//! What to write in place of the operators, functions and names of other languages that formulas do not accept.
//!
//! In the tables, braces mark the formulas, which tests evaluate. Messages have no braces.

/// A table whose entries list some spellings and the advice for them.
pub type Remedies = &'static [(&'static [&'static str], &'static str)];

/// The remedies for operator symbols and keywords.
pub const OPERATORS: Remedies = &[
    (&["&"], "write {a > 1 && b > 1} for conditions, {s + str(a)} for text, or {bitand(a, b)}"),
    (&["|"], "write {a > 1 || b > 1} for conditions, or {bitor(a, b)}"),
    (&["||"], "write {s in (\"x\", \"y\")} for alternatives, or {s + \"x\" == \"y\"} to compare joined text"),
    (&["<<"], "write {shl(a, b)}"),
    (&[">>"], "write {shr(a, b)}"),
    (&["=>", "> ="], "write {a >= b}"),
    (&["=<", "< ="], "write {a <= b}"),
    (&["= =", "equals"], "write {a == b}"),
    (&["<=>"], "write {a is not distinct from b}"),
    (&["=~", "~", "matches", "rlike", "similar", "glob"], "write {regex_matches(s, \"^a.c$\")}"),
    (&["!~"], "write {!regex_matches(s, \"^a.c$\")}"),
    (&["!"], "write {factorial(a)}, or {a != b}; a name with a sheet needs backticks"),
    (&["?", ":"], "write {a > b ? a : b}"),
    (&["?:"], "write {coalesce(a, b)}"),
    (&["if", "then", "else", "elseif", "elif"], "write {if(a > b, a, b)}"),
    (&["case", "when"], "write {case when a > b then a else b end}"),
    (&["between"], "write {a between 1 and 9}"),
    (&["is"], "write {a is null}, or {a == b}"),
    (&["not", "notnull"], "write {a is not null}, {a not in (1, 2)}, or {a != b}"),
    (&["isnull"], "write {a is null}"),
    (&["empty"], "write {coalesce(s, \"\") == \"\"}"),
    (&["div", "\\"], "write {floor_div(a, b)} to round down, or {1.0 * a / b}"),
    (&["of"], "write {15% * a}"),
    (&["starts"], "write {starts_with(s, \"a\")}"),
    (&["ends"], "write {ends_with(s, \"c\")}"),
    (&["escape"], "the escape character is always a backslash, as in {s like 'a\\_c'}"),
    (&["binary", "collate"], "strings compare exactly; write {s == \"ABC\"}, or {upper(s) == \"ABC\"}"),
    (&["interval"], "write {date_add(d, 1, \"month\")}"),
    (&["dateadd", "timestampadd"], "write {date_add(d, 1, \"month\")}"),
    (&["datediff", "timestampdiff"], "write {date_diff(d, d + 40, \"month\")}, with the earlier date first"),
    (&["date_trunc"], "write {trunc(d, \"month\")}"),
    (&["substr", "mid"], "for the end of a string, write {right(s, 2)}"),
    (&["cast"], "write {int(a)}, {float(a)}, {str(a)}, or {round(dec(a), 2)}"),
    (&["extract"], "write {year(d)}, {weekday(d)}, {yearday(d)}, or {unix_time(d)}"),
    (&["select", "where", "from", "as", "return"], "write only the expression, as in {a + b}"),
    (&["both", "leading", "trailing"], "write {trim(s)}, {ltrim(s)}, or {regex_replace(s, \"^x+\", \"\")}"),
    (&["#"], "write {a // comment}"),
    (&["let", "var"], "write {t = a + b; t * t}"),
    (&["distinct"], "for COUNT(DISTINCT x), write distinct(x) in a job such as map"),
    (&["over"], "write over(sum(x), region), or cumsum(x, region), in a job such as map"),
];

/// The remedies for functions that no built-in function replaces with the same arguments.
pub const FUNCTIONS: Remedies = &[
    (&["has", "exists", "defined"], "write {a is not null}"),
    (&["matches"], "write {regex_matches(s, \"^a.c$\")}"),
    (&["div"], "write {floor_div(a, b)} to round down, or {1.0 * a / b}"),
    (&["fmod", "rem"], "write {a % b}"),
    (&["math.round"], "write {floor(a + 0.5)}, or {round(a)} to round halves away from zero"),
    (&["convert", "cast"], "write {int(a)}, {float(a)}, {str(a)}, or {round(dec(a), 2)}"),
    (&["try_cast", "safe_cast"], "write {try(int(s), null)}"),
    (
        &["text", "to_char", "fixed", "strftime"],
        "write format(PATTERN, x) for a number, or {date_format(d, \"%d.%m.%Y\")}",
    ),
    (&["textjoin", "concat_ws", "join"], "write {s + \", \" + str(a)}"),
    (&["proper", "initcap"], "for one word, write {upper(left(s, 1)) + lower(substr(s, 2))}"),
    (&["octet_length", "bit_length"], "write {len(s)} for bytes, or {8 * len(s)} for bits"),
    (&["mid", "substr"], "write {substr(s, 2, 1)}"),
    (&["search", "instr", "locate", "charindex", "position"], "write {instr(s, \"b\")}, which counts from 1"),
    (&["substitute"], "write {replace(s, \"b\", \"x\")}, which replaces every occurrence"),
    (&["lpad", "rpad"], "write {pad_left(s, 5, \"0\")}, or {pad_right(s, 5, \"0\")}"),
    (&["choose"], "write {binomial(a, b)}, or {element((10, 20, 30), b - 1)}"),
    (
        &["vlookup", "hlookup", "xlookup", "decode"],
        "write {lookup(a, (7, \"x\"), (8, \"y\"), \"other\")}, or use --lookup",
    ),
    (&["datedif", "datediff", "timestampdiff"], "write {date_diff(d, d + 40, \"month\")}, with the earlier date first"),
    (&["dateadd", "adddate", "add_months", "timestampadd"], "write {date_add(d, 1, \"month\")}"),
    (&["date_trunc", "datetrunc"], "write {trunc(d, \"month\")}"),
    (&["date_part", "datepart"], "write {year(d)}, {month(d)}, or {day(d)}"),
    (&["dayofweek"], "write {weekday(d)} for 1 on Monday, or {weekday(d) % 7 + 1} for 1 on Sunday"),
    (&["weeknum"], "only ISO 8601 weeks exist here: write {week(d)}"),
    (
        &["today", "now", "getdate", "curdate"],
        "formulas have no clock; pass a variable, or write {date(\"2024-01-31\")}",
    ),
    (&["rand", "random", "randbetween"], "draw a variable, as in --draw 'u=uniform(0,1)'"),
    (&["product"], "write {a * b}, or product(x) of a column in a job such as map"),
    (&["count", "counta"], "write {len((a, b))}, or count(x) of a column in a job such as map"),
    (&["duration"], "write {date_add(d, 1, \"day\")}"),
    (&["row"], "write row_number(), in a job such as map"),
    (&["sumif", "sumifs", "countif", "countifs"], "write sum(if(CONDITION, x, 0)), in a job such as map"),
];

/// The remedies for an unknown name, keyed by a substring of that name.
pub const NAMES: Remedies = &[
    (&["::"], "to convert, write {int(a)}, {float(a)}, or {str(a)}"),
    (&[":asc", ":desc"], "only --sort, --order-by and the first argument of a rank take a direction"),
    (&[".."], "for a range, write {a between 1 and 9}"),
    (
        &[":"],
        "there are no ranges; list the values, as in {sum(a, b)}, or take part of a string with {substr(s, 1, 2)}",
    ),
    (&["²", "³"], "write {a ^ 2}"),
    (&["√"], "write {sqrt(a)}"),
    (&["π"], "write {2 * pi}"),
    (&["°"], "write {radians(180)}"),
    (&["·", "⋅", "∗"], "write {a * b}"),
    (&["–", "—"], "write {a - b}"),
    (&["~"], "write {!(a > b)}, or {bitnot(a)}"),
    (&["$", "€", "£", "¥"], "leave out the currency sign, as in {a * 1.5}"),
    (&["Math.", "math."], "the constants are {pi} and {e}"),
    (&[".length"], "write {char_len(s)} for a string, or {len((a, b))} for a tuple"),
];

/// The remedies for an operator that accepts a string operand only in other languages.
pub const STRING_OPERANDS: Remedies = &[
    (&["in"], "write numbers without quotes; for part of a string, write {s contains \"b\"}"),
    (&["contains", "includes"], "for a list, write {a in (1, 7)}"),
    (&["||"], "to join strings, write {s + s}; for alternatives, {s in (\"x\", \"y\")}"),
    (&["-", "*", "/", "=", "<>", "!="], "convert one operand, as in {number(\"12\")} or {str(a)}"),
];

fn find(remedies: Remedies, matches: &dyn Fn(&str) -> bool) -> Option<String> {
    let (_, remedy) = remedies.iter().find(|(spellings, _)| spellings.iter().any(|own| matches(own)))?;
    Some(remedy.replace(['{', '}'], ""))
}

/// Returns the remedy for an operator symbol or keyword.
pub(crate) fn for_operator(word: &str) -> Option<String> {
    find(OPERATORS, &|own| own.eq_ignore_ascii_case(word))
}

/// Returns the remedy for an operator that does not take a string.
pub fn for_string_operand(operator: &str) -> Option<String> {
    find(STRING_OPERANDS, &|own| own.eq_ignore_ascii_case(operator))
}

/// Returns the remedy for an unknown function.
pub fn for_function(name: &str) -> Option<String> {
    find(FUNCTIONS, &|own| own.eq_ignore_ascii_case(name))
}

/// Returns the remedy for an unknown name that contains the notation of another language.
pub fn for_name(name: &str) -> Option<String> {
    let is_method = name.strip_prefix('.').is_some_and(|rest| rest.starts_with(char::is_alphabetic));
    find(NAMES, &|own| name.contains(own)).or_else(|| is_method.then(|| METHOD.into()))
}

/// The remedy for a call of a method.
pub const METHOD: &str = "call a function with the value first, as in regex_matches(s, \"^a\")";
