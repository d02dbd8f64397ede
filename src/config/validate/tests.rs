//! Violates each constraint in isolation.

use super::*;
use crate::SECTIONS;
use crate::Slo;
use crate::range::{Range, Unit};
use crate::reference::DEFAULTS;

/// Applies `change` to the defaults and returns the validation error.
fn rejected(change: impl FnOnce(&mut Settings)) -> String {
    let mut settings = Settings::default();
    change(&mut settings);
    settings.validate().expect_err("the settings were accepted").to_string()
}

fn accepted(change: impl FnOnce(&mut Settings)) {
    let mut settings = Settings::default();
    change(&mut settings);
    assert_eq!(settings.validate(), Ok(()));
}

fn address(text: &str) -> SocketAddr {
    text.parse().unwrap()
}

#[test]
fn the_defaults_are_valid_without_advice() {
    assert_eq!(Settings::default().validate(), Ok(()));
    assert_eq!(Settings::default().advice(), Vec::<String>::new());
}

#[test]
fn every_quantity_has_a_range() {
    for section in &SECTIONS {
        for key in section.keys.iter().map(|key| key.key) {
            let default = &DEFAULTS[section.name][key];
            let has_unit = |text: &str| text.starts_with(char::is_numeric) && text.ends_with(char::is_alphabetic);
            let is_quantity = default.is_integer() || default.as_str().is_some_and(has_unit);
            assert_eq!(
                crate::Key::of(&format!("{}.{key}", section.name)).unwrap().range.is_some(),
                is_quantity,
                "{key}"
            );
        }
    }
}

#[test]
fn range_bounds_are_inclusive_and_representable() {
    for range in Range::all() {
        let accepts = |number: i64| {
            let value = match range.unit {
                Unit::Count => number.to_string(),
                Unit::Bytes => format!("'{number}B'"),
                Unit::Millis => format!("'{number}ms'"),
                Unit::Seconds | Unit::WholeSeconds => format!("'{number}s'"),
            };
            toml::from_str(&format!("{} = {value}", range.key)).is_ok_and(|settings| range.check(&settings).is_ok())
        };
        let min = range.min as i64;
        let max = range.max as i64;
        assert_eq!([min - 1, min, max, max + 1].map(accepts), [false, true, true, false], "{}", range.key);
    }
}

#[test]
fn ranges_apply_to_settings_made_in_code() {
    assert_eq!(
        rejected(|s| s.limits.max_swarms = usize::MAX),
        format!("limits.max_swarms cannot be {}: expected 0 to 1000000000, for example 0", usize::MAX)
    );
}

#[test]
fn names_have_plain_characters() {
    assert_eq!(
        rejected(|s| s.node.id = "a b".into()),
        "node.id cannot be \"a b\": use 1 to 64 letters, digits, '.', '_' and '-'"
    );
    assert!(rejected(|s| s.node.region = String::new()).starts_with("node.region cannot be \"\""));
    assert!(rejected(|s| s.node.id = "x".repeat(65)).starts_with("node.id"));
    accepted(|s| s.node.id = "x".repeat(64));
}

#[test]
fn at_least_one_frontend_is_required() {
    assert_eq!(
        rejected(|s| (s.announce.udp_listen, s.announce.http_listen) = (vec![], vec![])),
        "announce.udp_listen and announce.http_listen are both empty: give at least one address"
    );
    accepted(|s| s.announce.udp_listen.clear());
    accepted(|s| s.announce.http_listen.clear());
}

#[test]
fn intervals_and_lifetimes_are_consistent() {
    assert_eq!(
        rejected(|s| s.announce.min_interval = Duration::from_secs(1801)),
        "announce.min_interval (1801s) must not exceed announce.interval (1800s)"
    );
    assert_eq!(
        rejected(|s| s.announce.peer_ttl = Duration::from_secs(2039)),
        "announce.peer_ttl (2039s) would expire peers between announces: announce.interval (1800s) requires at least \
         2040s"
    );
    accepted(|s| s.announce.peer_ttl = Duration::from_secs(2040));
    accepted(|s| {
        [s.announce.interval, s.announce.min_interval, s.announce.peer_ttl] = [2, 1, 4].map(Duration::from_secs)
    });
    // The maximum TTL covers the maximum interval.
    accepted(|s| [s.announce.interval, s.announce.peer_ttl] = [28_000, 32_000].map(Duration::from_secs));
}

#[test]
fn max_numwant_must_fit_udp_reply() {
    assert_eq!(
        rejected(|s| s.announce.max_numwant = 203),
        "announce.max_numwant (203) does not fit in limits.max_udp_reply_size (1232B): set it to 202 or less"
    );
    accepted(|s| s.announce.max_numwant = 202);
    accepted(|s| {
        s.announce.max_numwant = 203;
        s.announce.udp_listen.clear();
    });
}

#[test]
fn default_numwant_is_capped_by_max_numwant() {
    let mut announce = Settings::default().announce;
    assert_eq!(announce.live().default_numwant(), 50);
    announce.max_numwant = 20;
    assert_eq!(announce.live().default_numwant(), 20);
}

#[test]
fn rejects_invalid_proxy_header() {
    assert_eq!(
        rejected(|s| s.announce.proxy_header = "x forwarded".into()),
        "announce.proxy_header cannot be \"x forwarded\": expected an HTTP header name, such as x-forwarded-for"
    );
    assert!(rejected(|s| s.announce.proxy_header.clear()).starts_with("announce.proxy_header"));
}

#[test]
fn files_are_required_together() {
    let pair = "tls.cert_file and tls.key_file must both be set, or neither for plain HTTP";
    assert_eq!(rejected(|s| s.tls.cert_file = Some("c".into())), pair);
    assert_eq!(rejected(|s| s.tls.key_file = Some("k".into())), pair);
    accepted(|s| (s.tls.cert_file, s.tls.key_file) = (Some("c".into()), Some("k".into())));
    assert_eq!(
        rejected(|s| s.acl.mode = AccessMode::Deny),
        "acl.mode = \"deny\" needs a list: set acl.torrents_file to its file"
    );
    // The allow list can also come from `tidings acl`.
    accepted(|s| s.acl.mode = AccessMode::Allow);
}

#[test]
fn cluster_settings_are_required_together() {
    assert_eq!(
        rejected(|s| s.cluster.partitions = 100),
        "cluster.partitions cannot be 100: set it to a power of two, such as 128"
    );
    accepted(|s| s.cluster.partitions = 32_768);
    accepted(|s| s.cluster.partitions = 1);
    assert_eq!(
        rejected(|s| s.cluster.gossip_listen = Some(address("127.0.0.1:7071"))),
        "cluster.gossip_listen and cluster.rpc_listen must both be set, or neither for a single node"
    );
    assert_eq!(
        rejected(|s| s.cluster.seeds = vec!["a:1".into()]),
        "cluster.seeds needs cluster.gossip_listen and cluster.rpc_listen: set the addresses of this node"
    );
    let with_seed = |seed: &str| {
        let mut settings = Settings::default();
        settings.cluster.gossip_listen = Some(address("127.0.0.1:7071"));
        settings.cluster.rpc_listen = Some(address("127.0.0.1:7072"));
        settings.cluster.secret_file = Some("secret".into());
        settings.cluster.seeds = vec![seed.into()];
        settings.validate()
    };
    for seed in ["a.example:7071", "10.0.0.1:1", "[2001:db8::1]:7071"] {
        assert_eq!(with_seed(seed), Ok(()));
    }
    for seed in ["", "a", "a:", "a:0", "a:65536", ":7071", "2001:db8::1:7071", "http://a:1", "a b:1"] {
        assert_eq!(
            with_seed(seed).unwrap_err().message,
            format!("cluster.seeds cannot contain {seed:?}: expected host:port, such as 10.0.0.2:7071")
        );
    }
}

#[test]
fn exposed_listeners_need_keys_and_address() {
    let with = |addr: &str, change: fn(&mut Settings)| {
        let mut settings = Settings::default();
        settings.cluster.gossip_listen = Some(address(&format!("{addr}:7071")));
        settings.cluster.rpc_listen = Some(address(&format!("{addr}:7072")));
        settings.cluster.secret_file = Some("secret".into());
        change(&mut settings);
        settings.validate().map_err(|error| error.message)
    };
    assert_eq!(with("127.0.0.1", |_| {}), Ok(()));
    let alone = with("127.0.0.1", |s| s.cluster.secret_file = None).unwrap_err();
    assert!(alone.starts_with("a cluster needs a shared secret"), "{alone}");
    let open = with("10.0.0.1", |_| {}).unwrap_err();
    assert!(open.starts_with("cluster.gossip_listen (10.0.0.1:7071) is open to other hosts but has no keys"), "{open}");
    assert_eq!(with("10.0.0.1", |s| s.cluster.insecure = true), Ok(()));
    assert_eq!(with("10.0.0.1", |s| s.cluster.keys_dir = Some("keys".into())), Ok(()));
    let nowhere = with("0.0.0.0", |s| s.cluster.insecure = true).unwrap_err();
    assert!(nowhere.contains("set cluster.advertise_host"), "{nowhere}");
    let reached = |s: &mut Settings| {
        s.cluster.insecure = true;
        s.cluster.advertise_host = Some("a.example".into());
    };
    assert_eq!(with("0.0.0.0", reached), Ok(()));
    let short = with("127.0.0.1", |s| s.announce.peer_ttl = Duration::from_secs(2100)).unwrap_err();
    assert!(short.starts_with("announce.peer_ttl (2100s) is too short for a cluster"), "{short}");
}

#[test]
fn no_two_listeners_share_an_address() {
    assert_eq!(
        rejected(|s| s.announce.udp_listen = vec![address("127.0.0.1:1"), address("127.0.0.1:1")]),
        "announce.udp_listen cannot listen on 127.0.0.1:1: announce.udp_listen has 127.0.0.1:1, so use another port"
    );
    assert_eq!(
        rejected(|s| s.admin.listen = Some(address("127.0.0.1:6969"))),
        "admin.listen cannot listen on 127.0.0.1:6969: announce.http_listen has 0.0.0.0:6969, so use another port"
    );
    assert!(
        rejected(|s| {
            s.cluster.secret_file = Some("secret".into());
            s.cluster.gossip_listen = Some(address("[::1]:6969"));
            s.cluster.rpc_listen = Some(address("[::1]:7072"));
        })
        .starts_with("cluster.gossip_listen cannot listen")
    );
    accepted(|s| s.announce.http_listen = vec![address("127.0.0.1:0"), address("127.0.0.1:0")]);
    accepted(|s| s.admin.listen = Some(address("127.0.0.1:6970")));
    // UDP and TCP do not clash, and neither do the families.
    accepted(|s| s.announce.udp_listen = vec![address("0.0.0.0:7070"), address("[::]:7070")]);
}

#[test]
fn unusual_settings_produce_warnings() {
    let mut settings = Settings::default();
    settings.announce.interval = Duration::from_secs(60);
    settings.announce.http_listen.clear();
    settings.tls.cert_file = Some("c".into());
    settings.acl.torrents_file = Some("list".into());
    assert_eq!(
        settings.advice(),
        [
            "announce.interval is 1m, but clients expect 5m to 3h",
            "acl.torrents_file has no effect while acl.mode is \"off\"",
            "tls.cert_file has no effect while announce.http_listen is empty",
        ]
    );
}

#[test]
fn validates_sample_ratio_and_endpoint() {
    for ratio in [-0.1, 1.1, f64::NAN] {
        let rejected = rejected(|it| it.telemetry.sample_ratio = crate::SampleRatio::Fixed(ratio));
        assert!(rejected.contains("telemetry.sample_ratio cannot be"), "{rejected}");
    }
    for ratio in [0.0, 1e-4, 1.0] {
        accepted(|it| it.telemetry.sample_ratio = crate::SampleRatio::Fixed(ratio));
    }
    // A bad endpoint is a warning at startup, never an outage.
    for endpoint in ["https://collector:4317", "http://[::1]:4317", "collector:4317", "http://"] {
        accepted(|it| it.telemetry.otlp_endpoint = Some(endpoint.into()));
    }
}

#[test]
fn rejects_unmeasurable_objectives() {
    let error = |change: fn(&mut Slo)| {
        let mut settings = Settings::default();
        change(&mut settings.slo);
        settings.validate().map_err(|error| error.to_string())
    };
    assert_eq!(error(|_| {}), Ok(()));
    for (change, message) in [
        ((|slo| slo.availability = 1.0) as fn(&mut Slo), "slo.availability cannot be 1: expected 0.94 to 0.999999"),
        (|slo| slo.correctness = 0.9, "slo.correctness cannot be 0.9: expected 0.94 to 0.999999"),
        (|slo| slo.latency = f64::NAN, "slo.latency cannot be NaN: expected 0.94 to 0.999999"),
        (
            |slo| slo.region_latency_threshold = Duration::from_millis(120),
            "slo.region_latency_threshold cannot be 120ms: expected one of 1ms, 5ms",
        ),
        (
            |slo| slo.cross_region_latency_threshold = Duration::from_millis(300),
            "slo.cross_region_latency_threshold cannot be 300ms: expected one of",
        ),
    ] {
        let found = error(change).unwrap_err();
        assert!(found.starts_with(message), "{found}");
    }
}
