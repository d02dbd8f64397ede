//! Validates responses against the schemas of an OpenAPI document.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

/// Maximum schema nesting depth.
const MAX_DEPTH: usize = 32;

/// Returns the schema violations of a response to `GET path`, where `path` is a path template of the document.
///
/// Undocumented fields count as violations.
pub fn violations(document: &Value, path: &str, response: &Value) -> Vec<String> {
    let content = &document["paths"][path]["get"]["responses"]["200"]["content"]["application/json"];
    let Some(schema) = content.get("schema") else { return vec![format!("{path} has no schema")] };
    let mut violations = Vec::new();
    check(document, schema, response, path, 0, &mut violations);
    violations
}

fn check(document: &Value, schema: &Value, value: &Value, at: &str, depth: usize, violations: &mut Vec<String>) {
    let schema = resolve(document, schema);
    if depth > MAX_DEPTH {
        violations.push(format!("{at}: too deep"));
        return;
    }
    if let Some(choices) = schema.get("oneOf").or(schema.get("anyOf")).and_then(Value::as_array) {
        let fits = |choice: &&Value| {
            let mut nested = Vec::new();
            check(document, choice, value, at, depth + 1, &mut nested);
            nested.is_empty()
        };
        if !choices.iter().any(|choice| fits(&choice)) {
            violations.push(format!("{at}: {value} matches none of {choices:?}"));
        }
        return;
    }
    if let Some(values) = schema.get("enum").and_then(Value::as_array) {
        if !values.contains(value) {
            violations.push(format!("{at}: {value} matches none of {values:?}"));
        }
        return;
    }
    if !types(schema).is_empty() && !types(schema).iter().any(|name| has_type(value, name)) {
        violations.push(format!("{at}: {value} is not {:?}", types(schema)));
        return;
    }
    match value {
        // A schema with only a description allows any value.
        _ if schema.as_object().is_some_and(|schema| schema.keys().eq(["description"])) => {}
        Value::Array(values) => {
            for (index, value) in values.iter().enumerate() {
                check(document, &schema["items"], value, &format!("{at}[{index}]"), depth + 1, violations);
            }
        }
        Value::Object(fields) => {
            let mut known = Map::new();
            let mut required = BTreeSet::new();
            collect(document, schema, &mut known, &mut required);
            let additional = schema.get("additionalProperties");
            for (name, value) in fields {
                match known.get(name).or(additional) {
                    Some(schema) => check(document, schema, value, &format!("{at}.{name}"), depth + 1, violations),
                    None => violations.push(format!("{at}.{name} is undocumented")),
                }
            }
            let missing = required.iter().filter(|name| !fields.contains_key(*name));
            violations.extend(missing.map(|name| format!("{at}.{name} is missing")));
        }
        _ => {}
    }
}

/// Collects an object's properties and required names, following `allOf`.
fn collect(document: &Value, schema: &Value, known: &mut Map<String, Value>, required: &mut BTreeSet<String>) {
    let schema = resolve(document, schema);
    known.extend(schema["properties"].as_object().cloned().unwrap_or_default());
    let names = schema["required"].as_array().into_iter().flatten();
    required.extend(names.filter_map(|name| Some(name.as_str()?.to_owned())));
    for part in schema["allOf"].as_array().into_iter().flatten() {
        let part = resolve(document, part);
        // A response matches only one alternative, so their fields are allowed but not required.
        let choices = part["oneOf"].as_array().into_iter().flatten();
        for choice in choices {
            collect(document, choice, known, &mut BTreeSet::new());
        }
        collect(document, part, known, required);
    }
}

fn resolve<'a>(document: &'a Value, schema: &'a Value) -> &'a Value {
    let name = schema["$ref"].as_str().and_then(|path| path.strip_prefix("#/components/schemas/"));
    name.map_or(schema, |name| &document["components"]["schemas"][name])
}

fn types(schema: &Value) -> Vec<&str> {
    match &schema["type"] {
        Value::String(name) => vec![name],
        Value::Array(names) => names.iter().filter_map(Value::as_str).collect(),
        _ => Vec::new(),
    }
}

fn has_type(value: &Value, name: &str) -> bool {
    match name {
        "null" => value.is_null(),
        "boolean" => value.is_boolean(),
        "integer" => value.is_i64() || value.is_u64(),
        "number" => value.is_number(),
        "string" => value.is_string(),
        "array" => value.is_array(),
        "object" => value.is_object(),
        _ => false,
    }
}
