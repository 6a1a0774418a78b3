//! Adapts the OpenAPI document to client generators. These generators need a name for each object of a union, do not
//! support `items: false`, and read integer formats that OpenAPI does not define as arbitrary numbers.

use serde_json::{Map, Value, json};

/// Bounds of the integer formats that utoipa writes.
const INTEGERS: [(&str, i128, i128); 8] = [
    ("int8", i8::MIN as i128, i8::MAX as i128),
    ("int16", i16::MIN as i128, i16::MAX as i128),
    ("int32", i32::MIN as i128, i32::MAX as i128),
    ("int64", i64::MIN as i128, i64::MAX as i128),
    ("u-int8", 0, u8::MAX as i128),
    ("u-int16", 0, u16::MAX as i128),
    ("u-int32", 0, u32::MAX as i128),
    ("u-int64", 0, u64::MAX as i128),
];

pub(super) fn adapt(document: &mut Value) {
    each_object(document, &mut |object| {
        close_tuple(object);
        bound_integer(object);
    });
    if let Some(Value::Object(schemas)) = document.pointer_mut("/components/schemas") {
        reference_copies(schemas);
        name_variants(schemas);
    }
}

/// Calls `change` with every object of the document, the inner ones first.
fn each_object(value: &mut Value, change: &mut impl FnMut(&mut Map<String, Value>)) {
    match value {
        Value::Object(members) => {
            members.values_mut().for_each(|member| each_object(member, change));
            change(members);
        }
        Value::Array(elements) => elements.iter_mut().for_each(|element| each_object(element, change)),
        _ => {}
    }
}

/// Replaces `items: false` in a tuple's schema with `minItems` and `maxItems`.
fn close_tuple(object: &mut Map<String, Value>) {
    if object.get("items") != Some(&Value::Bool(false)) {
        return;
    }
    if let Some(length) = object.get("prefixItems").and_then(Value::as_array).map(Vec::len) {
        object.remove("items");
        object.extend(["minItems", "maxItems"].map(|bound| (bound.to_owned(), length.into())));
    }
}

/// Gives an integer the bounds of its type, and removes formats that OpenAPI does not have.
fn bound_integer(object: &mut Map<String, Value>) {
    let format = object.get("format").and_then(Value::as_str);
    let Some((format, min, max)) = INTEGERS.into_iter().find(|(name, ..)| format == Some(*name)) else { return };
    let declared = |bound: &str| object.get(bound).and_then(Value::as_f64);
    // Use a declared bound only if it is strictly within the range of the integer type, and the type's limit otherwise.
    // Declared bounds are floats, so a bound near the limits of a 64-bit integer has been rounded.
    let is_within = |bound: &f64| (min as f64) < *bound && *bound < max as f64;
    let min = declared("minimum").filter(is_within).map_or(min, |bound| bound as i128);
    let max = declared("maximum").filter(is_within).map_or(max, |bound| bound as i128);
    if !matches!(format, "int32" | "int64") {
        object.remove("format");
    }
    for (name, bound) in [("minimum", min), ("maximum", max)] {
        let bound = i64::try_from(bound).map(Value::from).or_else(|_| u64::try_from(bound).map(Value::from));
        object.insert(name.to_owned(), bound.unwrap_or_default());
    }
}

/// Replaces each inline copy of a component's schema with a reference to the component. utoipa makes such copies in
/// tuples and maps.
fn reference_copies(schemas: &mut Map<String, Value>) {
    let is_worth_it = |schema: &Value| ["oneOf", "anyOf", "enum"].iter().any(|member| schema.get(member).is_some());
    let originals = schemas.iter().filter(|(_, schema)| is_worth_it(schema));
    let originals: Vec<_> = originals.map(|(name, schema)| (name.clone(), schema.clone())).collect();
    for schema in schemas.values_mut().filter_map(Value::as_object_mut) {
        schema.values_mut().for_each(|member| replace_copies(member, &originals));
    }
}

fn replace_copies(value: &mut Value, originals: &[(String, Value)]) {
    if value.is_object()
        && let Some((name, _)) = originals.iter().find(|(_, schema)| schema == value)
    {
        *value = reference(name);
        return;
    }
    match value {
        Value::Object(members) => members.values_mut().for_each(|member| replace_copies(member, originals)),
        Value::Array(elements) => elements.iter_mut().for_each(|element| replace_copies(element, originals)),
        _ => {}
    }
}

/// Makes each object of a union a separate component, named after the union and the object's only member. Merges the
/// union's string variants into one enumeration.
fn name_variants(schemas: &mut Map<String, Value>) {
    let mut named = Map::new();
    for (name, schema) in schemas.iter_mut() {
        let Some(variants) = schema.get_mut("oneOf").and_then(Value::as_array_mut) else { continue };
        let (words, objects): (Vec<Value>, Vec<Value>) =
            std::mem::take(variants).into_iter().partition(|variant| variant.get("enum").is_some());
        let names_only = objects.is_empty();
        if !words.is_empty() {
            let words = enumeration(&words);
            if names_only {
                let description = schema.get("description").cloned();
                *schema = words;
                schema["description"] = join(description.as_ref(), schema.get("description")).into();
                continue;
            }
            let word = format!("{name}Name");
            variants.push(reference(&word));
            named.insert(word, words);
        }
        for mut variant in objects {
            if let Some((tag, inner)) = tagged(&mut variant) {
                let variant_name = format!("{name}{}", pascal_case(&tag));
                if inner.get("properties").is_some() {
                    let fields = format!("{variant_name}Fields");
                    let fields_schema = std::mem::replace(inner, reference(&fields));
                    named.insert(fields, fields_schema);
                }
                variants.push(reference(&variant_name));
                named.insert(variant_name, variant);
            } else {
                variants.push(variant);
            }
        }
    }
    schemas.extend(named);
}

/// Returns the tag of an object with one member, and that member's schema.
fn tagged(variant: &mut Value) -> Option<(String, &mut Value)> {
    let properties = variant.get_mut("properties")?.as_object_mut()?;
    if properties.len() != 1 {
        return None;
    }
    properties.iter_mut().next().map(|(tag, inner)| (tag.clone(), inner))
}

/// Merges single-value enumerations into one, keeping the description of each value.
fn enumeration(variants: &[Value]) -> Value {
    let words: Vec<&Value> = variants.iter().filter_map(|variant| variant["enum"].as_array()).flatten().collect();
    let meanings = variants.iter().filter_map(|variant| {
        let word = variant["enum"].get(0)?.as_str()?;
        Some(format!("`{word}`: {}", variant["description"].as_str()?))
    });
    let meanings: Vec<String> = meanings.collect();
    json!({ "type": "string", "enum": words, "description": meanings.join(" ") })
}

fn join(first: Option<&Value>, second: Option<&Value>) -> String {
    let texts = [first, second].into_iter().flatten().filter_map(Value::as_str);
    texts.collect::<Vec<_>>().join(" ")
}

fn pascal_case(tag: &str) -> String {
    let words = tag.split('_').map(|word| {
        let mut letters = word.chars();
        letters.next().map(|first| first.to_ascii_uppercase()).into_iter().chain(letters).collect::<String>()
    });
    words.collect()
}

fn reference(name: &str) -> Value {
    json!({ "$ref": format!("#/components/schemas/{name}") })
}
