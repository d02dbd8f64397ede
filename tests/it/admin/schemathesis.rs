//! Fuzzes the admin API against its OpenAPI document with [Schemathesis](https://schemathesis.io).

use std::process::Command;

use tempfile::TempDir;
use tidings_protocol::Event;
use tidings_testkit::figures::{Figures, choose};

use super::acl::start_with_token;
use super::{announce, settings};

const CONFIG: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/admin/schemathesis.toml");

#[test]
#[ignore = "needs schemathesis"]
fn api_conforms_to_openapi_document() {
    let dir = TempDir::new().unwrap();
    // Only a private tracker has all endpoints.
    let mut settings = settings();
    settings.private.enabled = true;
    let (node, admin, token) = start_with_token(settings, &dir);
    announce(&node, 1000, 3, Event::Started, false);
    let mut command = Command::new("schemathesis");
    command.args([
        "--config-file",
        CONFIG,
        "run",
        "--continue-on-failure",
        "--suppress-health-check",
        "all",
        "--seed",
        "1",
    ]);
    command.args(["--max-examples", choose("30", "1000"), "--header", token.trim()]);
    command.arg(format!("http://{admin}/api/v1/openapi.json")).current_dir(&dir);
    let output = command.output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    println!("{text}");
    let mut figures = Figures::default();
    figures.check("Schemathesis result", output.status, "exit status: 0", output.status.success());
    figures.assert_passed();
}
