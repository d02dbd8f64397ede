//! Defaults and commands that a new installation relies on.

use std::fs;

use tempfile::TempDir;
use tidings_testkit::binary::command;
use tidings_testkit::tracker::TrackerProcess;

/// Runs a command that must succeed, and returns its combined output.
fn run(settings: &str, arguments: &[&str]) -> String {
    let output = command(None).env("TIDINGS_CONFIG", settings).args(arguments).output().unwrap();
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

#[test]
fn admin_commands_use_the_settings_file() {
    let dir = TempDir::new().unwrap();
    let [token, file] = ["token", "tidings.toml"].map(|name| dir.path().join(name).display().to_string());
    let tracker = TrackerProcess::start(&[format!("admin.token_file={token}")]);
    fs::write(&file, format!("[admin]\nlisten = '{}'\ntoken_file = '{token}'\n", tracker.admin)).unwrap();
    let text = run(&file, &["acl", "add", "blocked-networks", "192.0.2.0/24", "--reason", "a test"]);
    assert!(text.contains("1 entry added") && !text.contains("warning"), "{text}");
    // Loopback may request traces by default.
    run(&file, &["trace", "announce", &"ab".repeat(20), "--at", &format!("udp://{}", tracker.udp[0])]);
}

#[test]
fn network_lists_accept_bare_addresses() {
    let keys =
        ["telemetry.trusted_probes", "admin.trusted_readers", "announce.trusted_proxies", "rate_limit.exempt_networks"];
    for key in keys {
        let settings = tidings_config::load(None, [], &[format!("{key}=['192.0.2.1', '::1', '10.0.0.0/8']")]);
        assert_eq!(settings.unwrap().get(key).unwrap().to_string(), r#"["192.0.2.1/32", "::1/128", "10.0.0.0/8"]"#);
    }
}

#[test]
fn generates_completions_and_man_pages_for_nested_commands() {
    for shell in ["bash", "fish", "zsh"] {
        assert!(run("", &["generate", "completions", shell]).contains("secret-file"), "{shell}");
    }
    let dir = TempDir::new().unwrap();
    run("", &["generate", "man", dir.path().to_str().unwrap()]);
    assert!(fs::read_to_string(dir.path().join("tidings-cluster-token-create.1")).unwrap().contains("ttl"));
}
