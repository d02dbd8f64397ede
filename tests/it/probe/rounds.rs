//! Cleanup, output and exit codes of probe rounds.

use std::collections::HashSet;
use std::process::Stdio;
use std::sync::{Arc, Mutex};

use serde_json::{Value, json};
use tidings_testkit::wait::wait_until;

use super::http_responder::{HttpResponder, response};
use super::swarms::{Received, Swarms};
use super::udp_responder::UdpResponder;
use super::{command, finished, probe};

#[test]
fn peers_are_stopped_after_a_failure() {
    let responder = UdpResponder::start(|request, reply| match request.phase {
        "re-announce" => Some(reply[..20].to_vec()),
        _ => Some(reply),
    });
    probe(&format!("--json --target {}", responder.url())).assert_failed("re-announce", "missing_peer");
    assert_eq!((responder.swarms.swarms(), responder.swarms.peers()), (1, 0));
}

#[test]
fn peers_are_stopped_after_a_signal() {
    for signal in ["-INT", "-TERM"] {
        let responder = UdpResponder::start(|request, reply| (request.phase != "scrape").then_some(reply));
        // The scrape is dropped, so the signal arrives in the middle of the round.
        let args = format!("--slow 20s --target {}", responder.url());
        let child = command(&args).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        wait_until("two peers are announced", || responder.swarms.peers() == 2);
        let kill = std::process::Command::new("kill").args([signal, &child.id().to_string()]).status().unwrap();
        assert!(kill.success());
        let ended = finished(child.wait_with_output().unwrap());
        assert_eq!(ended.code, Some(1), "{}", ended.err);
        assert!(ended.err.contains("interrupted by a signal"), "{}", ended.err);
        assert_eq!(responder.swarms.peers(), 0);
    }
}

#[test]
fn retransmits_lost_datagrams() {
    // Drop the first response of each of these phases.
    let mut to_drop = HashSet::from(["connect", "announce"]);
    let responder = UdpResponder::start(move |request, reply| (!to_drop.remove(request.phase)).then_some(reply));
    let probed = probe(&format!("--slow 2s --target {}", responder.url()));
    probed.assert_success();
    for phase in ["connect", "announce"] {
        assert!(probed.out.contains(&format!("\n  {phase:<13}lossy ")), "{}", probed.out);
    }
    assert!(probed.out.lines().last().unwrap().contains("with loss at udp://"), "{}", probed.out);
}

#[test]
fn reports_loss_that_retransmission_hides() {
    for (every, lost, code) in [(4, 16, 1), (32, 2, 0)] {
        let responder = UdpResponder::losing(every);
        let probed = probe(&format!("--json --slow 2s --target {}", responder.url()));
        let json = probed.json();
        assert_eq!(probed.code, Some(code), "{json:#}");
        assert_eq!(json["targets"][0]["loss"], json!({"ok": code == 0, "sent": 64, "lost": lost}));
        assert!(json["verdict"].as_str().unwrap().contains(&format!("{lost} of 64")), "{json:#}");
    }
}

#[test]
fn continues_after_failed_round() {
    let mut scrapes = 0;
    let responder = UdpResponder::start(move |request, reply| {
        scrapes += u32::from(request.phase == "scrape");
        if request.phase == "scrape" && scrapes == 1 { Some(vec![0; 9]) } else { Some(reply) }
    });
    let probed = probe(&format!("--json --interval 1s --count 2 --target {}", responder.url()));
    let rounds: Vec<Value> = probed.out.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(rounds.iter().map(|round| &round["ok"]).collect::<Vec<_>>(), [false, true]);
    assert_eq!(probed.code, Some(1));
    assert!(probed.err.contains("1 of 2 rounds failed") && probed.err.contains("scrape at udp://"), "{}", probed.err);
    assert_eq!(responder.swarms.swarms(), 2, "each round has a swarm of its own");

    let lines = probe(&format!("--interval 1s --count 2 --target {}", responder.url()));
    lines.assert_success();
    assert_eq!(lines.out.lines().filter(|line| line.contains("Z ok ")).count(), 2, "{}", lines.out);
}

#[test]
fn quiet_prints_only_failures() {
    let healthy = UdpResponder::correct();
    let probed = probe(&format!("--quiet --target {}", healthy.url()));
    probed.assert_success();
    assert_eq!(probed.out, "");

    let silent = UdpResponder::start(|_, _| None);
    let probed = probe(&format!("--quiet --timeout 100ms --target {}", silent.url()));
    assert_eq!((probed.code, probed.out.as_str()), (Some(1), ""));
    assert_eq!(
        probed.err,
        format!("error: connect at {}: timed out after 100 ms\n", silent.url()),
        "one line names phase and reason"
    );
}

#[test]
fn prints_table_and_summary() {
    let healthy = UdpResponder::correct();
    let probed = probe(&format!("--target {}", healthy.url()));
    probed.assert_success();
    let lines: Vec<_> = probed.out.lines().collect();
    assert_eq!(lines.len(), 8, "{}", probed.out);
    assert!(lines[0].starts_with(&format!("{} at {}, client address 127.0.0.1", healthy.url(), healthy.addr)));
    for (line, phase) in lines[1..].iter().zip(["connect", "announce", "re-announce", "scrape", "stopped"]) {
        assert!(line.starts_with(&format!("  {phase:<13}ok ")) && line.ends_with(" ms"), "{line}");
    }
    assert!(lines[6].starts_with("  loss         ok ") && lines[6].contains(" 0 of 64 "), "{}", lines[6]);
    assert!(lines[7].starts_with(&format!("{} passed in ", healthy.url())), "{}", lines[7]);
}

#[test]
fn checks_replication_between_targets() {
    let shared = Swarms::default();
    let [a, b] = [0, 1].map(|_| UdpResponder::start_with(shared.clone(), |_, reply| Some(reply)));
    let probed = probe(&format!("--json --target {} --target {}", a.url(), b.url()));
    probed.assert_success();
    let json = probed.json();
    let pairs = json["replication"].as_array().unwrap();
    assert_eq!(pairs.len(), 2, "{json:#}");
    assert!(pairs.iter().all(|pair| pair["ok"] == true && pair["millis"].is_f64()), "{json:#}");
    assert_eq!(shared.peers(), 0);

    let isolated = UdpResponder::correct();
    let args = format!("--json --replication 300ms --target {} --target {}", a.url(), isolated.url());
    let probed = probe(&args);
    let json = probed.json();
    assert_eq!(probed.code, Some(1));
    for pair in json["replication"].as_array().unwrap() {
        assert_eq!((&pair["ok"], &pair["reason"]), (&false.into(), &"not_replicated".into()), "{json:#}");
    }
    let message = format!("replication from {} to {}: not replicated within 300 ms", a.url(), isolated.url());
    assert!(probed.err.contains(&message), "{}", probed.err);
    assert_eq!((shared.peers(), isolated.swarms.peers()), (0, 0));
    probe(&format!("{args} --independent")).assert_success();
}

#[test]
fn replication_check_skips_failed_target() {
    let healthy = UdpResponder::correct();
    let silent = UdpResponder::start(|_, _| None);
    let args = format!("--json --timeout 2s --target {} --target {}", silent.url(), healthy.url());
    let probed = probe(&args);
    probed.assert_failed("connect", "timeout");
    let json = probed.json();
    assert_eq!(json["targets"][1]["ok"], true, "{json:#}");
    for pair in json["replication"].as_array().unwrap() {
        assert_eq!(pair["reason"], "not_tried", "{json:#}");
    }
    assert!(!probed.err.contains("not tried"), "failure reported twice: {}", probed.err);
}

#[test]
fn sends_traceparent_and_prints_id() {
    let seen = Arc::new(Mutex::new(Vec::<Vec<u8>>::new()));
    let note = |seen: &Arc<Mutex<Vec<Vec<u8>>>>| {
        let seen = seen.clone();
        move |request: &Received| {
            if request.phase == "announce" {
                seen.lock().unwrap().push(request.rest.clone());
            }
        }
    };
    let by_udp = note(&seen);
    let by_http = note(&seen);
    let udp = UdpResponder::start(move |request, reply| {
        by_udp(request);
        Some(reply)
    });
    let http = HttpResponder::start(move |request, body| {
        by_http(request);
        Some(response(&body))
    });
    for url in [udp.url(), http.url()] {
        let probed = probe(&format!("--json --trace --target {url}"));
        probed.assert_success();
        let json = probed.json();
        let id = json["trace_id"].as_str().unwrap();
        assert!(id.len() == 32 && id.bytes().all(|digit| digit.is_ascii_hexdigit()), "{id}");
        let seen = String::from_utf8(seen.lock().unwrap().drain(..).next_back().unwrap()).unwrap();
        let parent = format!("00-{id}-");
        if url.starts_with("udp") {
            // BEP 41: type, length, path and query.
            assert!(seen.starts_with(&format!("\u{2}\u{4d}/announce?traceparent={parent}")), "{seen:?}");
            assert_eq!(seen.len(), 2 + 0x4d);
        } else {
            assert!(seen.contains(&format!("\r\nTraceparent: {parent}")), "{seen}");
            assert!(seen.contains("\r\nX-Tidings-Probe: 1\r\n"), "{seen}");
        }
        assert!(seen.trim_end().contains("-01"), "sampled: {seen}");
    }
    let plain = probe(&format!("--json --target {}", udp.url()));
    assert_eq!(plain.json()["trace_id"], Value::Null);
    assert_eq!(seen.lock().unwrap().pop().unwrap(), b"", "unexpected BEP 41 options without --trace");
}

#[test]
fn usage_errors_exit_with_2() {
    for args in ["--target nonsense", "--target udp://127.0.0.1:1 --count 3", "--target https://h --ca /none"] {
        let probed = probe(args);
        assert_eq!((probed.code, probed.out.as_str()), (Some(2), ""), "{args}: {}", probed.err);
    }
    let help = probe("--help");
    assert!(help.out.contains("Examples:") && help.out.contains("Exit codes:"), "{}", help.out);
}
