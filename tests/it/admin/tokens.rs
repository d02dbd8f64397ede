//! Token enforcement for every operation in the OpenAPI document.

use serde_json::Value;
use tempfile::TempDir;

use super::acl::{node_with_token, send};
use super::get_json;

#[test]
fn protected_operations_require_the_token() {
    let dir = TempDir::new().unwrap();
    let (_node, admin, _) = node_with_token(&dir);
    let (_, document) = get_json(admin, "/api/v1/openapi.json");
    let needs_token = |operation: &Value| {
        let parameters = operation["parameters"].as_array();
        parameters.is_some_and(|all| all.iter().any(|parameter| parameter["name"] == "authorization"))
    };
    let mut tried = 0;
    let mut changes = 0;
    for (path, methods) in document["paths"].as_object().unwrap() {
        let path = path.replace("{name}", "denied-torrents");
        for (method, operation) in methods.as_object().unwrap() {
            changes += usize::from(method == "post");
            if !needs_token(operation) {
                assert_eq!(method, "get", "{path} changes something without the token");
                continue;
            }
            tried += 1;
            for token in ["", "authorization: Bearer 0101010101010101\r\n"] {
                let line = format!("{} {path}", method.to_uppercase());
                assert_eq!(send(admin, &line, token, "{}").0, 401, "{line}");
            }
        }
    }
    assert!(tried > changes && changes > 4, "{tried} operations need the token, {changes} change something");
}
