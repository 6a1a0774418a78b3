//! The JSON schema of workbooks, with which editors complete and check their TOML.

use serde_json::{Value, json};

/// Options of `quipu map` that say how a table is written, with their types in JSON.
pub(super) const DIALECT: [(&str, &str); 16] = [
    ("input_format", "string"),
    ("delimiter", "string"),
    ("no_header", "boolean"),
    ("names", "array"),
    ("skip_lines", "integer"),
    ("comment", "string"),
    ("quote", "string"),
    ("pad", "boolean"),
    ("null", "array"),
    ("decimal", "string"),
    ("thousands", "string"),
    ("encoding", "string"),
    ("sheet", "string"),
    ("file_column", "string"),
    ("no_partitions", "boolean"),
    ("shared", "boolean"),
];

fn text(description: &str) -> Value {
    json!({ "type": "string", "description": description })
}

fn texts(description: &str) -> Value {
    json!({ "type": ["string", "array"], "items": { "type": "string" }, "description": description })
}

/// A table with these keys, whose other keys are names of `others`.
fn section(keys: Value, others: Value) -> Value {
    json!({ "type": "object", "properties": keys, "additionalProperties": others })
}

fn named(each: Value) -> Value {
    section(json!({}), each)
}

fn table(mut keys: Value) -> Value {
    keys["types"] = named(text("int, float, boolean, string, date, timestamp, decimal or decimal(PLACES)."));
    for (key, ty) in DIALECT {
        keys[key] = json!({ "type": ty, "description": format!("As --{} of quipu map.", key.replace('_', "-")) });
    }
    section(keys, false.into())
}

/// The schema, in draft 7.
pub fn json_schema() -> Value {
    let variables = named(json!({ "type": ["number", "string", "boolean", "array"] }));
    let reduction = text("A reduction, such as sum(price * qty) or count.");
    let lookup = table(json!({
        "file": text("The table."),
        "key": texts("Columns that must be equal: COLUMN, or COLUMN = FORMULA."),
        "as_of": text("COLUMN = FORMULA: matches the greatest column value that does not exceed the formula."),
        "from": text("COLUMN = FORMULA: the column at which ranges begin, and the value that must be in one."),
        "to": text("The column before which ranges end."),
        "columns": texts("The columns that formulas may read."),
        "missing": { "enum": ["null", "error"], "description": "What happens to a row that has no match." },
    }));
    let test = json!({
        "input": text("Rows as CSV, in place of the input."),
        "lookup": named(text("Rows as CSV, in place of the lookup's file.")),
        "vars": variables,
        "expect": named(text("Columns of rows, reduce or a group, as CSV.")),
        "tolerance": { "type": "number", "description": "The relative tolerance for floats." },
    });
    let keys = json!({
        "include": texts("Files whose entries belong to this workbook."),
        "where": text("Rows for which this formula is not true are left out of every result."),
        "define": texts("Functions, such as net(x) = x / 1.24."),
        "on_error": { "enum": ["fail", "null", "skip"], "description": "What happens when a row fails." },
        "division": { "enum": ["int", "float"], "description": "What `/` gives for two ints." },
        "exact": { "type": "boolean", "description": "Round sums and means once, from exact values." },
        "vars": variables,
        "input": table(json!({ "paths": texts("The files of the table.") })),
        "lookup": named(lookup),
        "let": named(text("A formula that others may read.")),
        "set": named(text("A formula that is a column of the rows.")),
        "reduce": named(reduction.clone()),
        "group": named(section(json!({ "by": texts("The keys; without them, the group's name.") }), reduction)),
        "output": section(json!({ "select": texts("The columns of the rows.") }), text("The file of a result.")),
        "test": named(section(test, false.into())),
    });
    let mut schema = section(keys, false.into());
    schema["$schema"] = "http://json-schema.org/draft-07/schema#".into();
    schema["title"] = "Quipu workbook".into();
    schema
}
