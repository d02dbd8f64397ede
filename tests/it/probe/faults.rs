//! Faulty stub trackers: the probe must report the phase and reason of each fault.

use std::time::Duration;

use tidings_testkit::figures::Figures;
use tidings_testkit::route::free_udp_addr;
use tidings_testkit::traffic::concurrently;

use super::http_responder::{HttpResponder, response, response_with};
use super::probe;
use super::swarms::Received;
use super::udp_responder::UdpResponder;

const PHASES: [&str; 5] = ["connect", "announce", "re-announce", "scrape", "stopped"];
/// Probe limits for responses that are dropped, and for responses that are delayed by [`RESPONSE_DELAY`].
const TIMEOUT_FLAG: &str = "--timeout 2s";
const SLOW_FLAG: &str = "--slow 1s";
const RESPONSE_DELAY: Duration = Duration::from_millis(1200);

/// Applies `change` to the responses of one phase.
fn at(
    phase: &'static str,
    change: impl Fn(&Received, Vec<u8>) -> Option<Vec<u8>> + Send + 'static,
) -> impl FnMut(&Received, Vec<u8>) -> Option<Vec<u8>> + Send + 'static {
    move |request, reply| if request.phase == phase { change(request, reply) } else { Some(reply) }
}

type RawReply = Option<Vec<u8>>;

/// Asserts that a UDP fault in `phase` fails that phase with `reason`.
fn fails_udp(phase: &'static str, reason: &str, change: impl Fn(&Received, Vec<u8>) -> RawReply + Send + 'static) {
    fails_udp_with("", phase, reason, change);
}

fn fails_udp_with(
    limits: &str,
    phase: &'static str,
    reason: &str,
    change: impl Fn(&Received, Vec<u8>) -> RawReply + Send + 'static,
) {
    let responder = UdpResponder::start(at(phase, change));
    probe(&format!("--json {limits} --target {}", responder.url())).assert_failed(phase, reason);
}

/// Asserts that an HTTP fault in `phase` fails that phase with `reason`. `change` maps a body to a full response.
fn fails_http(phase: &'static str, reason: &str, change: impl Fn(&Received, Vec<u8>) -> RawReply + Send + 'static) {
    fails_http_with("", phase, reason, change);
}

fn fails_http_with(
    limits: &str,
    phase: &'static str,
    reason: &str,
    change: impl Fn(&Received, Vec<u8>) -> RawReply + Send + 'static,
) {
    let responder = HttpResponder::start(move |request, body| match request.phase == phase {
        true => change(request, body),
        false => Some(response(&body)),
    });
    probe(&format!("--json {limits} --target {}", responder.url())).assert_failed(phase, reason);
}

/// Prints a result row for `tests/acceptance`.
fn report_detected(fault: &str) {
    Figures::default().check(&format!("responders: {fault}"), "detected", "phase and reason reported", true);
}

#[test]
fn correct_responders_pass() {
    let udp = UdpResponder::correct();
    let http = HttpResponder::correct();
    probe(&format!("--json --target {} --target {} --independent", udp.url(), http.url())).assert_success();
    assert_eq!((udp.swarms.peers(), http.swarms.peers()), (0, 0), "peers left behind");
    Figures::default().check("responders: without a fault", "passes", "passes", true);
}

#[test]
fn detects_garbage_in_every_phase() {
    for phase in PHASES {
        fails_udp(phase, "malformed", |_, reply| Some(vec![0xff; reply.len()]));
    }
    report_detected("garbage at any phase");
}

#[test]
fn detects_wrong_transaction_id() {
    for phase in PHASES {
        fails_udp(phase, "transaction_id", |_, mut reply| {
            reply[4] ^= 0x80;
            Some(reply)
        });
    }
    report_detected("a wrong transaction id at any phase");
}

#[test]
fn detects_truncated_and_padded_responses() {
    for phase in PHASES {
        fails_udp(phase, "malformed", |_, mut reply| reply.pop().map(|_| reply));
        fails_udp(phase, "malformed", |_, reply| Some([&reply[..], b"!"].concat()));
    }
    report_detected("a byte too few or too many at any phase");
}

#[test]
fn detects_late_responses() {
    concurrently(PHASES, |phase| {
        fails_udp_with(SLOW_FLAG, phase, "late", |_, reply| {
            std::thread::sleep(RESPONSE_DELAY);
            Some(reply)
        });
    });
    report_detected("late responses at any phase");
}

#[test]
fn detects_timeouts_in_every_phase() {
    concurrently(PHASES, |phase| fails_udp_with(TIMEOUT_FLAG, phase, "timeout", |_, _| None));
    report_detected("timeouts at any phase");
}

#[test]
fn distinguishes_errors_from_wrong_response_types() {
    for phase in PHASES {
        fails_udp(phase, "refused", |_, reply| Some([&[0, 0, 0, 3][..], &reply[4..8], b"go away"].concat()));
    }
    for phase in ["announce", "re-announce", "scrape", "stopped"] {
        fails_udp(phase, "wrong_kind", |_, reply| Some([&[0; 4][..], &reply[4..8], &[1; 8]].concat()));
    }
    report_detected("error responses and wrong response types");
}

#[test]
fn prints_no_control_characters_of_a_tracker() {
    let responder = HttpResponder::start(|_, _| Some(response(b"d14:failure reason7:go\x07awaye")));
    let output = probe(&format!("--target {}", responder.url()));
    for text in [output.out, output.err] {
        assert!(text.contains("go\\u0007away") && !text.contains('\x07'), "{text:?}");
    }
}

#[test]
fn detects_wrong_udp_peers() {
    // Peers follow the 20-byte header.
    fails_udp("announce", "unexpected_peer", |_, reply| Some([&reply[..], &[10, 9, 8, 7, 1, 2]].concat()));
    fails_udp("re-announce", "unexpected_peer", |_, reply| Some([&reply[..], &[10, 9, 8, 7, 1, 2]].concat()));
    fails_udp("re-announce", "unexpected_peer", |_, reply| Some([&reply[..20], &[10, 9, 8, 7, 1, 2]].concat()));
    fails_udp("re-announce", "missing_peer", |request, reply| Some([&reply[..20], &request.me].concat()));
    fails_udp("re-announce", "missing_peer", |_, reply| Some(reply[..20].to_vec()));
    fails_udp("re-announce", "wrong_address", |_, reply| Some([&reply[..20], &[127, 0, 0, 9], &reply[24..]].concat()));
    report_detected("wrong or missing peers");
}

#[test]
fn tolerates_a_replica_that_is_briefly_behind() {
    let mut answered_phases = Vec::new();
    let responder = UdpResponder::start(move |request, mut reply| {
        if !answered_phases.contains(&request.phase) {
            answered_phases.push(request.phase);
            match request.phase {
                // Without the seeder, and without the leecher.
                "re-announce" => reply.truncate(20),
                "scrape" => reply[16..].fill(0),
                _ => {}
            }
        }
        Some(reply)
    });
    probe(&format!("--json --target {}", responder.url())).assert_success();
}

#[test]
fn only_warns_about_what_no_bep_forbids() {
    type Change = fn(&Received, Vec<u8>) -> RawReply;
    let changes: [(&str, Change); 2] = [
        ("returned to itself", |request, reply| Some([&reply[..], &request.me].concat())),
        ("outside the usual", |_, reply| Some([&reply[..8], &10_801u32.to_be_bytes(), &reply[12..]].concat())),
    ];
    for (warning, change) in changes {
        let responder = UdpResponder::start(at("re-announce", change));
        let output =
            tidings_testkit::binary::command(None).args(["probe", "--target", &responder.url()]).output().unwrap();
        assert!(output.status.success() && String::from_utf8_lossy(&output.stdout).contains(warning), "{output:?}");
    }
}

#[test]
fn detects_wrong_counts_and_intervals() {
    let with = |at: usize, number: u32| {
        move |_: &Received, mut reply: Vec<u8>| {
            reply[at..at + 4].copy_from_slice(&number.to_be_bytes());
            Some(reply)
        }
    };
    fails_udp("announce", "interval", with(8, 0));
    fails_udp("re-announce", "counts", with(12, 7));
    fails_udp("re-announce", "counts", with(16, 0));
    fails_udp("scrape", "counts", with(8, 0));
    fails_udp("scrape", "counts", with(12, 1));
    fails_udp("scrape", "counts", with(16, 2));
    fails_udp("scrape", "malformed", |_, reply| Some([&reply[..], &[0; 12]].concat()));
    report_detected("wrong counts and intervals");
}

#[test]
fn detects_invalid_http_responses() {
    for phase in ["announce", "re-announce", "scrape", "stopped"] {
        fails_http(phase, "malformed", |_, _| Some(b"\xff\x00garbage\r\n\r\n".to_vec()));
        fails_http(phase, "malformed", |_, _| Some(response(b"<html>hello</html>")));
        fails_http(phase, "malformed", |_, body| Some(response(&[&body[..], b"\n"].concat())));
        fails_http(phase, "malformed", |_, body| Some([&response(&body)[..], b"x"].concat()));
        fails_http(phase, "malformed", |_, body| Some(response(&body[..body.len() - 1])));
        fails_http(phase, "malformed", |_, _| Some(b"HTTP/1.1 503 Busy\r\nContent-Length: 0\r\n\r\n".to_vec()));
        fails_http(phase, "refused", |_, _| Some(response(b"d14:failure reason7:go awaye")));
    }
    concurrently(&PHASES[1..], |&phase| {
        fails_http_with(TIMEOUT_FLAG, phase, "timeout", |_, _| None);
        fails_http_with(SLOW_FLAG, phase, "late", |_, body| {
            std::thread::sleep(RESPONSE_DELAY);
            Some(response(&body))
        });
    });
    // Keys out of order, which lenient parsers accept.
    fails_http("announce", "malformed", |_, _| {
        Some(response(b"d8:intervali1800e8:completei1e10:incompletei0e5:peers0:e"))
    });
    report_detected("broken HTTP and bencode");
}

#[test]
fn detects_wrong_http_peers() {
    let with = |peers: Vec<u8>| {
        let head = format!("d8:completei1e10:incompletei1e8:intervali1800e5:peers{}:", peers.len());
        Some(response(&[head.as_bytes(), &peers, b"e"].concat()))
    };
    fails_http("re-announce", "unexpected_peer", move |_, _| with(vec![10, 9, 8, 7, 1, 2]));
    fails_http("re-announce", "missing_peer", move |request, _| with(request.me.clone()));
    fails_http("re-announce", "missing_peer", move |_, _| with(Vec::new()));
    fails_http("re-announce", "malformed", move |_, _| with(vec![0; 5]));
    fails_http("scrape", "counts", |_, _| Some(response(b"d5:filesdee")));
    report_detected("wrong or missing peers by HTTP");
}

#[test]
fn stale_response_fails_unless_allowed() {
    fn by_header(_: &Received, body: Vec<u8>) -> Option<Vec<u8>> {
        Some(response_with("X-Tidings-Stale: true\r\n", &body))
    }
    fn by_key(_: &Received, mut body: Vec<u8>) -> Option<Vec<u8>> {
        body.pop();
        Some(response(&[&body[..], b"13:tracker stalei1ee"].concat()))
    }
    for stale in [by_header, by_key] {
        for phase in ["announce", "re-announce", "stopped"] {
            fails_http(phase, "stale", stale);
        }
        let responder = HttpResponder::start(move |request, body| match request.phase {
            "scrape" => Some(response(&body)),
            _ => stale(request, body),
        });
        let allowed = probe(&format!("--json --allow-stale --target {}", responder.url()));
        allowed.assert_success();
        assert!(allowed.out.contains("may be out of date"), "missing warning: {}", allowed.out);
    }
    report_detected("stale responses");
}

#[test]
fn detects_unreachable_targets() {
    let addr = free_udp_addr();
    probe(&format!("--json --target udp://{addr}")).assert_failed("connect", "unreachable");
    probe(&format!("--json --target http://{addr}")).assert_failed("connect", "unreachable");
    probe("--json --target udp://nowhere.invalid:1").assert_failed("resolve", "unreachable");
    probe("--json --target udp://127.0.0.1:1 -6").assert_failed("resolve", "unreachable");
    report_detected("unreachable targets");
}
