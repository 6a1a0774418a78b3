//! Tests of the OpenAPI document's descriptions and schemas.

use super::{document_json, without_links};
use crate::http::endpoints;
use serde_json::{Value, json};

#[test]
fn doc_links_become_plain_code() {
    for (text, plain) in [
        ("nothing", "nothing"),
        ("see [`quipu_api::calendar`].", "see `calendar`."),
        ("a [`X`](crate::x::X) and [`Self::y`]", "a `X` and `y`"),
        ("half [`open", "half [`open"),
    ] {
        assert_eq!(without_links(text), plain);
    }
}

/// Each object of a union has a name, no tuple is closed by `items: false`, and all integer formats are standard.
#[test]
fn schemas_are_compatible_with_client_generators() {
    let document = document_json(endpoints::all());
    let schemas = document["components"]["schemas"].as_object().unwrap();
    fn walk(value: &Value, visit: &mut impl FnMut(&Value)) {
        visit(value);
        match value {
            Value::Object(members) => members.values().for_each(|member| walk(member, visit)),
            Value::Array(elements) => elements.iter().for_each(|element| walk(element, visit)),
            _ => {}
        }
    }
    walk(&document, &mut |value| {
        assert_ne!(value["items"], json!(false), "{value}");
        assert!(value.get("allOf").is_none(), "{value}");
        let variants = value["oneOf"].as_array().into_iter().chain(value["anyOf"].as_array()).flatten();
        for variant in variants {
            assert!(variant["type"] != "object" && variant.get("enum").is_none(), "{variant} has no name");
        }
        if value["type"] == "integer" && value.get("format").is_some() {
            assert!(value["format"] == "int32" || value["format"] == "int64", "{value}");
        }
    });
    assert_eq!(schemas["JobKind"]["oneOf"][0], json!({ "$ref": "#/components/schemas/JobKindEval" }));
    assert_eq!(schemas["NewToken"]["properties"]["requests_per_s"]["maximum"], u32::MAX);
    assert_eq!(schemas["JobId"]["maximum"], u64::MAX);
    assert_eq!(schemas["ScalarInt"]["properties"]["int"]["minimum"], i64::MIN);
    assert_eq!(schemas["ReductionName"]["enum"][1], "sum");
    assert!(schemas["ReductionName"]["description"].as_str().unwrap().contains("`sum`: Sum."));
}
