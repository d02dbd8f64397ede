//! A fuzzer that knows only `/api/v1/openapi.json` finds no mistakes (https://schemathesis.io).

use std::process::Command;

use tempfile::TempDir;
use tidings_protocol::Event;
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::skipped::{missing_program, skipped};

use super::announce;
use super::lists::started;

const CONFIG: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/ops/schemathesis.toml");

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_api_does_what_its_document_says() {
    if let Some(missing) = missing_program("schemathesis") {
        return skipped("the_api_does_what_its_document_says", &missing);
    }
    let dir = TempDir::new().unwrap();
    let (node, ops, token) = started(&dir).await;
    announce(&node, 1000, 3, Event::Started, false).await;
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
    command.arg(format!("http://{ops}/api/v1/openapi.json")).current_dir(&dir);
    let output = tokio::task::block_in_place(|| command.output()).unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    println!("{text}");
    let mut figures = Figures::default();
    figures.row("what a fuzzer finds in the operations API", output.status, "exit status: 0", output.status.success());
    figures.verdict();
    node.stop().await;
}
