//! Checks that the API serves every program that was written for the released OpenAPI document.

use serde_json::{Value, json};
use tidings_api::{Hex, PeerRecord, ReplayRequest};
use tidings_common::frozen::Format;

/// As in `/api/v1`.
const VERSION: u16 = 1;
const CURRENT: &str = include_str!("openapi.json");
/// Enum values that described members of 0.5.0. No response can have them any more, and no request ever had them.
const RETIRED_VALUES: [&str; 1] = ["older"];

#[derive(Clone, Copy, PartialEq)]
enum Direction {
    Request,
    Response,
}

/// Two OpenAPI documents, and the changes between them that break clients.
struct Comparison<'a> {
    old: &'a Value,
    new: &'a Value,
    breaks: Vec<String>,
}

fn breaking_changes(old: &Value, new: &Value) -> Vec<String> {
    let mut comparison = Comparison { old, new, breaks: Vec::new() };
    for (path, methods) in entries(&old["paths"]) {
        for (method, operation) in entries(methods) {
            comparison.operation(&format!("{method} {path}"), operation, &new["paths"][path][method]);
        }
    }
    comparison.breaks
}

impl Comparison<'_> {
    fn require(&mut self, holds: bool, at: &str, otherwise: &str) {
        if !holds {
            self.breaks.push(format!("{at}: {otherwise}"));
        }
    }

    fn operation(&mut self, at: &str, old: &Value, new: &Value) {
        if new.is_null() {
            return self.require(false, at, "removed");
        }
        for parameter in items(&old["parameters"]) {
            let at = format!("{at} parameter {}", parameter["name"]);
            self.schema(&at, &parameter["schema"], &same_parameter(new, parameter)["schema"], Direction::Request);
        }
        for parameter in items(&new["parameters"]) {
            let at = format!("{at} parameter {}", parameter["name"]);
            self.require(!is_required(parameter) || is_required(same_parameter(old, parameter)), &at, "now required");
        }
        self.require(!is_required(&new["requestBody"]) || is_required(&old["requestBody"]), at, "now requires a body");
        self.body(&format!("{at} request"), &old["requestBody"], &new["requestBody"], Direction::Request);
        for (status, response) in entries(&old["responses"]) {
            let at = format!("{at} {status}");
            self.require(!new["responses"][status].is_null(), &at, "removed");
            self.body(&at, response, &new["responses"][status], Direction::Response);
        }
    }

    fn body(&mut self, at: &str, old: &Value, new: &Value, direction: Direction) {
        for (media_type, content) in entries(&old["content"]) {
            let at = format!("{at} {media_type}");
            self.require(!new["content"][media_type].is_null(), &at, "removed");
            self.schema(&at, &content["schema"], &new["content"][media_type]["schema"], direction);
        }
    }

    fn schema(&mut self, at: &str, old: &Value, new: &Value, direction: Direction) {
        let old = resolve(self.old, old);
        let new = resolve(self.new, new);
        if !old.is_object() {
            return;
        }
        if !new.is_object() {
            return self.require(false, at, "removed");
        }
        self.require(old["type"] == new["type"] && old["format"] == new["format"], at, "retyped");
        let is_kept =
            |value: &Value| items(&new["enum"]).contains(value) || RETIRED_VALUES.iter().any(|it| value == it);
        self.require(items(&old["enum"]).iter().all(is_kept), at, "lost an enum value");
        match direction {
            Direction::Request => self.request_rules(at, old, new),
            Direction::Response => self.response_rules(at, old, new),
        }
        for (name, property) in entries(&old["properties"]) {
            self.schema(&format!("{at} .{name}"), property, &new["properties"][name], direction);
        }
        for keyword in ["items", "additionalProperties"] {
            self.schema(&format!("{at} {keyword}"), &old[keyword], &new[keyword], direction);
        }
        for keyword in ["oneOf", "allOf"] {
            let may_grow = keyword == "oneOf" && direction == Direction::Request;
            self.require(may_grow || items(&new[keyword]).len() <= items(&old[keyword]).len(), at, "has a new form");
            for (index, form) in items(&old[keyword]).iter().enumerate() {
                self.schema(at, form, &new[keyword][index], direction);
            }
        }
    }

    /// Whatever was accepted must still be, with the same meaning.
    fn request_rules(&mut self, at: &str, old: &Value, new: &Value) {
        self.require(is_subset(&new["required"], &old["required"]), at, "requires a new field");
        self.require(new["enum"].is_null() || !old["enum"].is_null(), at, "is now an enum");
        self.require(old["default"] == new["default"], at, "has another default");
        self.require(new["pattern"].is_null() || new["pattern"] == old["pattern"], at, "has a new pattern");
        for keyword in ["minimum", "minLength", "minItems"] {
            let bound = |schema: &Value| schema[keyword].as_f64().unwrap_or(f64::NEG_INFINITY);
            self.require(bound(new) <= bound(old), at, "has a tighter limit");
        }
        for keyword in ["maximum", "maxLength", "maxItems"] {
            let bound = |schema: &Value| schema[keyword].as_f64().unwrap_or(f64::INFINITY);
            self.require(bound(new) >= bound(old), at, "has a tighter limit");
        }
    }

    /// Clients, including the command line, skip unknown fields but reject unknown enum values.
    fn response_rules(&mut self, at: &str, old: &Value, new: &Value) {
        self.require(is_subset(&old["required"], &new["required"]), at, "may omit a field");
        self.require(is_subset(&new["enum"], &old["enum"]), at, "has a new enum value");
        self.require(new["additionalProperties"] != false, at, "makes clients reject new fields");
    }
}

fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

fn items(array: &Value) -> &[Value] {
    array.as_array().map(Vec::as_slice).unwrap_or_default()
}

fn is_subset(part: &Value, whole: &Value) -> bool {
    items(part).iter().all(|item| items(whole).contains(item))
}

fn is_required(input: &Value) -> bool {
    input["required"] == true
}

/// Returns null if `operation` lacks the parameter.
fn same_parameter<'a>(operation: &'a Value, parameter: &Value) -> &'a Value {
    let is_same = |other: &&Value| other["name"] == parameter["name"] && other["in"] == parameter["in"];
    items(&operation["parameters"]).iter().find(is_same).unwrap_or(&Value::Null)
}

fn resolve<'a>(document: &'a Value, schema: &'a Value) -> &'a Value {
    match schema["$ref"].as_str() {
        Some(reference) => document.pointer(reference.trim_start_matches('#')).expect(reference),
        None => schema,
    }
}

#[test]
fn api_serves_released_clients() {
    let format = Format::new("admin-api", VERSION);
    format.current("openapi.json", || CURRENT.into());
    let current: Value = serde_json::from_str(CURRENT).unwrap();
    for sample in format.samples("openapi.json") {
        let breaks = breaking_changes(&serde_json::from_slice(&sample.bytes).unwrap(), &current);
        assert!(breaks.is_empty(), "raise the version and keep serving the old one:\n{}", breaks.join("\n"));
    }
}

/// In MessagePack, the order of the fields matters too.
#[test]
fn replay_request() {
    let record = PeerRecord {
        info_hash: Hex([1; 20]),
        address: ([192, 0, 2, 1], 6881).into(),
        stamp: Hex([2; 8]),
        time: 3,
        region: Some("eu".into()),
        user_client: Some(Hex([4; 8])),
    };
    let request = ReplayRequest { records: vec![record], dry_run: true };
    let format = Format::new("admin-api", VERSION);
    format.assert_unchanged("replay.msgpack", rmp_serde::to_vec(&request).unwrap());
    for sample in format.samples("replay.msgpack") {
        assert_eq!(rmp_serde::from_slice::<ReplayRequest>(&sample.bytes).unwrap().records, request.records);
    }
}

/// Returns the breaking changes after setting `key` in the object at `pointer`.
fn breaks_after(pointer: &str, key: &str, value: Value) -> Vec<String> {
    let old: Value = serde_json::from_str(CURRENT).unwrap();
    let mut new = old.clone();
    new.pointer_mut(pointer).expect(pointer)[key] = value;
    breaking_changes(&old, &new)
}

const GET_ACL: &str = "/paths/~1api~1v1~1acl~1{name}/get";
const SCHEMAS: &str = "/components/schemas";

#[test]
fn comparison_finds_breaking_changes() {
    let schema = |rest: &str| format!("{SCHEMAS}/{rest}");
    for (pointer, key, value, expected) in [
        ("/paths".to_owned(), "/api/v1/nodes", Value::Null, "removed"),
        ("/paths/~1api~1v1~1nodes".to_owned(), "get", Value::Null, "removed"),
        (GET_ACL.to_owned(), "parameters", json!([]), "removed"),
        (format!("{GET_ACL}/responses"), "404", Value::Null, "removed"),
        (format!("{GET_ACL}/parameters/1"), "required", json!(true), "now required"),
        (format!("{GET_ACL}/parameters/2/schema"), "maximum", json!(10), "has a tighter limit"),
        (schema("NodeRow/properties"), "region", Value::Null, "removed"),
        (schema("NodeRow/properties/region"), "type", json!(["string", "null"]), "retyped"),
        (schema("NodeRow"), "required", json!(["id"]), "may omit a field"),
        (schema("NodeSummary"), "additionalProperties", json!(false), "makes clients reject new fields"),
        (schema("Severity"), "enum", json!(["error"]), "lost an enum value"),
        (schema("Severity"), "enum", json!(["error", "warning", "info"]), "has a new enum value"),
        (schema("AclRequest"), "required", json!(["dry_run"]), "requires a new field"),
    ] {
        let breaks = breaks_after(&pointer, key, value);
        assert!(
            !breaks.is_empty() && breaks.iter().all(|text| text.ends_with(expected)),
            "{pointer} {key}: {breaks:?}"
        );
    }
}

#[test]
fn comparison_allows_additions() {
    for (pointer, key, value) in [
        ("/paths".to_owned(), "/api/v1/new", json!({ "get": {} })),
        (format!("{GET_ACL}/parameters/2/schema"), "maximum", json!(1_000_000)),
        (format!("{SCHEMAS}/NodeRow/properties"), "new", json!({ "type": "string" })),
        (format!("{SCHEMAS}/AclRequest/properties"), "new", json!({ "type": "string" })),
    ] {
        assert_eq!(breaks_after(&pointer, key, value), Vec::<String>::new(), "{pointer} {key}");
    }
}
