//! Prints a tree of `quipu._python.tree` as a formula, because queries and jobs store their formulas as text.

use crate::error::{formula_error, invalid};
use crate::scalar;
use pyo3::exceptions::PyBaseException;
use pyo3::intern;
use pyo3::prelude::*;
use quipu_calc::calendar::timestamp_text;
use quipu_calc::syntax::quoted;
use quipu_calc::{FormulaError, Scalar};
use quipu_run::failure::Exit;
use quipu_spec::error::Code;
use std::collections::BTreeMap;

// Precedences, as in docs/FORMULAS.md.
const ARGUMENT: u8 = 41;
const UNARY: u8 = 110;

fn precedence(operator: &str) -> Option<u8> {
    Some(match operator {
        ";" => 0,
        "=" => 50,
        "||" => 70,
        "&&" => 75,
        "<" | "<=" | ">" | ">=" | "==" | "!=" => 80,
        "+" | "-" => 95,
        "*" | "/" | "%" => 100,
        _ => return None,
    })
}

enum Step<'py> {
    /// A node, which gets parentheses if its precedence is below the number.
    Node(Bound<'py, PyAny>, u8),
    /// The token at which an error of the node is reported.
    Token(Bound<'py, PyAny>, String),
    Punctuation(&'static str),
}

/// Each node with the offset of its token in characters, in ascending order.
type NodeOffsets<'py> = Vec<(usize, Bound<'py, PyAny>)>;

/// Returns the formula for a tree, and the positions of the nodes in it.
#[pyfunction]
pub(crate) fn print_tree(tree: Bound<'_, PyAny>) -> PyResult<(String, NodeOffsets<'_>)> {
    let mut text = String::new();
    let mut offsets = Vec::new();
    let mut locals = BTreeMap::new();
    let mut characters = 0;
    let mut pending = vec![Step::Node(tree, ARGUMENT)];
    while let Some(step) = pending.pop() {
        match step {
            Step::Node(node, least) => pending.extend(expand(node, least, &mut locals)?.into_iter().rev()),
            Step::Token(node, token) => {
                offsets.push((characters, node));
                characters += token.chars().count();
                text.push_str(&token);
            }
            Step::Punctuation(punctuation) => {
                characters += punctuation.len();
                text.push_str(punctuation);
            }
        }
    }
    Ok((text, offsets))
}

/// Returns the steps that print one node. `locals` renumbers local variables, so that equal trees have equal text.
fn expand<'py>(node: Bound<'py, PyAny>, least: u8, locals: &mut BTreeMap<u64, usize>) -> PyResult<Vec<Step<'py>>> {
    use Step::{Node, Punctuation, Token};
    let py = node.py();
    let form: String = node.getattr(intern!(py, "form"))?.extract()?;
    let value = node.getattr(intern!(py, "value"))?;
    let operands: Vec<Bound<'_, PyAny>> = node.getattr(intern!(py, "operands"))?.extract()?;
    let malformed = || invalid(Code::Malformed, format!("the {form} {value} cannot be part of a formula"));
    let (own, mut steps) = match (form.as_str(), operands.as_slice()) {
        ("literal", []) => {
            let text = scalar::from_python("a constant", &value)?.and_then(literal).ok_or_else(malformed)?;
            return Ok(vec![Token(node, text)]);
        }
        ("variable", []) => return Ok(vec![Token(node, quoted(&value.extract::<String>()?))]),
        ("local", []) => {
            let next = locals.len();
            return Ok(vec![Token(node, format!("__t{}", locals.entry(value.extract()?).or_insert(next)))]);
        }
        ("call", _) => {
            let mut steps = vec![Token(node, value.extract()?), Punctuation("(")];
            for (index, operand) in operands.iter().enumerate() {
                steps.extend([Punctuation(if index == 0 { "" } else { ", " }), Node(operand.clone(), ARGUMENT)]);
            }
            steps.push(Punctuation(")"));
            return Ok(steps);
        }
        // The low precedence avoids `a % -b`, which gets a warning about percentages.
        ("operator", [operand]) => (ARGUMENT, vec![Token(node, value.extract()?), Node(operand.clone(), UNARY)]),
        ("operator", [left, right]) => {
            let operator: String = value.extract()?;
            let own = precedence(&operator).ok_or_else(malformed)?;
            // Comparisons do not chain.
            let left = Node(left.clone(), own + u8::from(Some(own) == precedence("==")));
            let right = Node(right.clone(), own + u8::from(operator != ";"));
            (own, vec![left, Punctuation(" "), Token(node, operator), Punctuation(" "), right])
        }
        _ => return Err(malformed()),
    };
    if own < least {
        steps.insert(0, Punctuation("("));
        steps.push(Punctuation(")"));
    }
    Ok(steps)
}

fn literal(value: Scalar) -> Option<String> {
    let text = match value {
        Scalar::Empty => "null".into(),
        Scalar::Boolean(boolean) => boolean.to_string(),
        // The literal 9223372036854775808 would be parsed as a float before it is negated.
        Scalar::Int(i64::MIN) => format!("{} - 1", i64::MIN + 1),
        Scalar::Int(int) => int.to_string(),
        Scalar::Float(float) if float.is_nan() => "nan".into(),
        Scalar::Float(float) => format!("{float:?}"),
        Scalar::String(text) => format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\"")),
        Scalar::Timestamp(microseconds) => format!("timestamp(\"{}\")", timestamp_text(microseconds)),
        Scalar::Decimal(decimal) => format!("dec(\"{decimal}\")"),
        Scalar::Date(_) | Scalar::Tuple(_) => return None,
    };
    Some(if text.starts_with('-') { format!("({text})") } else { text })
}

/// Returns the exception for an error at a line and a character of the user's `text`.
#[pyfunction]
pub(crate) fn located_error(
    py: Python<'_>,
    text: &str,
    position: (u32, u32),
    code: &str,
    message: String,
) -> Py<PyBaseException> {
    let code = code.parse().unwrap_or(Code::Malformed);
    let error = FormulaError { code, message, line: Some(position.0), column: Some(position.1), range: None };
    formula_error(text, error, Exit::Data).into_value(py)
}
