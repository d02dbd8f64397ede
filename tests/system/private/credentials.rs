//! Passkeys, tokens and client certificates.

use std::fs;
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant, SystemTime};

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use parking_lot::Mutex;
use rcgen::{CertificateParams, DnType, KeyPair};
use ring::hmac;
use rustix::process::Signal;
use serde_json::{Value, json};
use tidings_protocol::client::url_data;
use tidings_testkit::binary::command;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::figures::Figures;
use tidings_testkit::http::{self, escaped};
use tidings_testkit::network::Network;
use tidings_testkit::process::Run;
use tidings_testkit::udp_client::{self, Client};
use tidings_testkit::wait::{wait_for, wait_until};
use tidings_testkit::{cleaners, tls, traffic};

use super::{info_hash, passkey, query, target, text_field};
use crate::files::read_tree;

const NODES: [&str; 3] = ["eu-1", "eu-2", "us-1"];

fn single(settings: &[&str]) -> Cluster {
    let cluster = Cluster::private(Network::loopback(), &["eu-1"], settings);
    cluster.populate("eu-1", 3, 2);
    cluster
}

fn string(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}

fn wait_until_counted(cluster: &Cluster, node: &str, reasons: &[&str]) {
    for reason in reasons {
        let label = format!("reason=\"{reason}\"");
        wait_until(&format!("{reason} is counted"), || cluster.metric(node, "tidings_requests_total", &[&label]) > 0.0);
    }
}

#[track_caller]
fn assert_refused(cluster: &Cluster, target: &str, reason: &str) {
    let reply = cluster.request("eu-1", target);
    assert!(
        text_field(&reply.body, "failure reason").is_some_and(|it| it.contains(reason)),
        "{target}: {}",
        reply.text()
    );
}

/// Signs a token as a site would, without the tracker's JWT library.
fn mint(key: &Value, claims: &Value) -> String {
    let encode = |value: &Value| BASE64_URL_SAFE_NO_PAD.encode(value.to_string());
    let message =
        format!("{}.{}", encode(&json!({ "typ": "JWT", "alg": key["alg"], "kid": key["kid"] })), encode(claims));
    let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, string(&key["key"]).as_bytes()), message.as_bytes());
    format!("{message}.{}", BASE64_URL_SAFE_NO_PAD.encode(signature))
}

fn now() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs()
}

fn udp_announce(client: &Client, url: &str, uploaded: u64) -> Vec<u8> {
    let mut datagram =
        udp_client::Announce { info_hash: info_hash(1), ..udp_client::leecher(6881) }.bytes(client.id, 0x0102_0304);
    datagram[72..80].copy_from_slice(&uploaded.to_be_bytes());
    datagram.extend(url_data(url));
    datagram
}

#[test]
#[ignore = "slow"]
fn every_url_form_works_and_nothing_is_public() {
    let mut cluster = single(&[]);
    cluster.launch("eu-2", &["cluster.weight=0".into()]);
    cluster.wait_for_readyz("eu-2");
    let key = passkey(1);
    let hash = escaped(&info_hash(1));
    for (bytes, url) in
        (0..).zip(["/announce/KEY?", "/KEY/announce?", "/announce.php?passkey=KEY&", "/announce?passkey=KEY?"])
    {
        let url = url.replace("KEY", &key);
        assert_eq!(
            cluster.failure("eu-2", &format!("{url}{}", query(1, &format!("&uploaded={bytes}")))),
            None,
            "{url}"
        );
        let scrape = cluster.request("eu-2", &format!("{}info_hash={hash}", url.replace("announce", "scrape")));
        assert!(scrape.contains(b"8:completei1e"), "{url}: {}", scrape.text());
    }
    let udp = Client::new(cluster.announce("eu-2"));
    for (uploaded, url) in [(0, format!("/announce/{key}")), (40, format!("/announce?passkey={key}"))] {
        assert_eq!(udp.announce_bytes(&udp_announce(&udp, &url, uploaded)).seeders, 1);
    }
    assert_eq!(cluster.json("eu-1", "private user show user1")["totals"]["uploaded"], 43);
    assert!(cluster.get("eu-1", "/console/users").unwrap().contains("43 B"));
    for scheme in ["udp", "http"] {
        let probe = ["probe", "--health", "--target", &format!("{scheme}://{}", cluster.announce("eu-2"))];
        command(None).args(probe).succeed();
    }

    for nodes in [&["eu-1", "eu-2"][..], &["eu-2"]] {
        for node in nodes {
            let wrong = passkey(99);
            for (target, reason) in [
                (format!("/announce?{}", query(1, "")), "this tracker is private"),
                (format!("/announce?{}", query(1, "&event=stopped")), "this tracker is private"),
                (format!("/tracker.php?{}", query(1, "")), "followed by your passkey"),
                (target(&wrong, 1, ""), "does not know your passkey"),
                (target(&key, 3, ""), "does not know this torrent"),
                (target(&key, 1, "&uploaded="), "upload counter is missing"),
                (format!("/scrape?info_hash={hash}"), "this tracker is private"),
                (format!("/scrape?info_hash=tidings-healthchecka&info_hash={hash}"), "this tracker is private"),
                (format!("/scrape/{wrong}?info_hash={hash}"), "does not know your passkey"),
                (format!("/scrape/{key}"), "full scrape is disabled"),
            ] {
                assert!(cluster.failure(node, &target).is_some_and(|it| it.contains(reason)), "{node} {target}");
            }
            assert_eq!(["/stats", "/stats.json"].map(|path| cluster.request(node, path).status), [404; 2]);
            let udp = Client::new(cluster.announce(node));
            assert!(udp.error(&udp_announce(&udp, "", 0)).contains("this tracker is private"));
            assert!(
                udp.error(&udp_announce(&udp, &format!("/announce/{wrong}"), 0)).contains("does not know your passkey")
            );
            let refusal = udp.error(&[udp_client::head(udp.id, 2, 7), info_hash(1).into()].concat());
            assert!(refusal.starts_with("this tracker is private"), "{refusal}");
        }
        // The gateway is left with its stale cache.
        if nodes.len() == 2 {
            cluster.signal("eu-1", Signal::KILL);
        }
    }
    assert!(cluster.request("eu-2", &target(&key, 1, "")).contains(b"tracker stale"));
    wait_until_counted(&cluster, "eu-2", &["no_credential"]);
}

#[test]
#[ignore = "slow"]
fn no_mistake_in_a_request_looks_like_a_removed_torrent() {
    let cluster = single(&[]);
    let key = passkey(1);
    let mut requests = Vec::new();
    for (credential, torrent) in [(&*passkey(99), 1), ("dead.dupe.nuked", 1), (&key, 3)] {
        requests.push(format!("GET {}", target(credential, torrent, "")));
    }
    for name in ["info_hash", "peer_id", "uploaded", "downloaded", "left"] {
        requests.push(format!("GET {}", target(&key, 1, &format!("&{name}=unregistered"))));
    }
    for path in ["/", "/stats", "/unknown", &format!("/announce/{key}/stats")] {
        requests.extend(["GET", "POST"].map(|method| format!("{method} {path}?{}", query(1, ""))));
    }
    let mut mistaken = Vec::new();
    for request in requests {
        let reply = http::send_with_body(cluster.announce("eu-1"), &request, "", b"").unwrap();
        // Clients show any other status instead of the failure reason.
        let reason = text_field(&reply.body, "failure reason").filter(|_| reply.status == 200);
        if reason.is_none_or(|reason| !cleaners::words_in(&reason).is_empty()) {
            mistaken.push(format!("{request}: {} {}", reply.status, reply.text()));
        }
    }
    assert!(mistaken.is_empty(), "{mistaken:#?}");
    assert_eq!(cluster.metric("eu-1", "tidings_requests_total", &["action=\"announce\"", "wrong_path"]), 8.0);
}

#[test]
#[ignore = "slow"]
fn known_user_can_always_stop() {
    let cluster = single(&[]);
    let run = |arguments: &str| cluster.try_run("eu-1", arguments, "").unwrap();
    let token = string(&cluster.json("eu-1", "private token create user3")["token"]);
    let credentials = [passkey(1), passkey(2), token];
    for (credential, port) in credentials.iter().zip(2001..) {
        assert_eq!(cluster.failure("eu-1", &target(credential, 1, &format!("&port={port}"))), None);
    }
    assert!(
        cluster.try_run("eu-1", "private user set user1", "").is_err_and(|error| error.contains("required arguments"))
    );
    run("private user set user1 --access seed-only");
    assert_refused(&cluster, &target(&passkey(1), 1, "&left=1"), "may seed, but not download");
    run("private user set user1 --access disabled");
    run("private user rotate user2 --grace 1s");
    run("private token revoke --user user3");
    sleep(Duration::from_millis(1100));
    for ((credential, port), reason) in
        credentials.iter().zip(2001..).zip(["is disabled", "has expired", "was revoked"])
    {
        assert_refused(&cluster, &target(credential, 1, ""), reason);
        for (torrent, rest) in [(3, ""), (1, "&left=x"), (1, "")] {
            let reply = cluster
                .request("eu-1", &target(credential, torrent, &format!("&event=stopped&uploaded=9&port={port}{rest}")));
            assert!(reply.contains(b"d8:completei0e"), "{reason}: {}", reply.text());
        }
    }
    let users = cluster.json("eu-1", "private user list");
    assert_eq!(
        [0, 1, 2].map(|at| users[at]["totals"]["uploaded"].as_u64().unwrap()),
        [9, 9, 0],
        "a thief cannot report"
    );
    let fresh = string(&cluster.json("eu-1", "private token create user3")["token"]);
    assert!(cluster.request("eu-1", &target(&fresh, 1, "")).contains(b"8:completei1e"), "the stopped peers have left");
    wait_until_counted(&cluster, "eu-1", &["seed_only", "disabled_user", "expired_credential"]);
}

#[test]
#[ignore = "slow"]
fn tokens_are_checked() {
    let cluster = single(&[]);
    let key = cluster.json("eu-1", "private token key");
    let now = now();
    let token = |changes: Value| {
        let mut claims = json!({ "sub": "1", "iat": now, "exp": now + 600 });
        claims.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
        mint(&key, &claims)
    };
    let scoped = json!({ "info_hash": hex::encode(info_hash(1)) });
    for changes in [json!({}), json!({ "sub": 1 }), json!({ "exp": now as f64 + 600.5, "aud": "x" }), scoped.clone()] {
        assert_eq!(cluster.failure("eu-1", &target(&token(changes.clone()), 1, "")), None, "{changes}");
    }
    cluster.json("eu-1", "private token revoke lost");
    let other_key = json!({ "alg": "HS256", "kid": key["kid"], "key": "another key" });
    for (token, reason) in [
        (token(json!({ "exp": now })), "has expired"),
        (token(json!({ "exp": null })), "invalid token"),
        (token(json!({ "nbf": now + 600 })), "invalid token"),
        (token(json!({ "iat": now + 3600, "exp": now + 7200 })), "invalid token"),
        (token(json!({ "exp": now + 91 * 86_400 })), "valid for longer"),
        (token(json!({ "iat": now + 400 * 86_400, "exp": now + 401 * 86_400 })), "valid for longer"),
        (token(json!({ "sub": "invite", "exp": now + 8 * 86_400 })), "valid for longer"),
        (token(json!({ "sub": "99" })), "does not know your account"),
        (token(json!({ "jti": "lost" })), "was revoked"),
        (token(scoped.clone()), "for a different torrent"),
        (mint(&other_key, &json!({ "sub": "1", "iat": now, "exp": now + 600 })), "invalid token"),
        ("a.b.c".into(), "invalid token"),
    ] {
        assert_refused(&cluster, &target(&token, 2, ""), reason);
    }
    wait_until_counted(&cluster, "eu-1", &["unknown_user", "wrong_torrent"]);
    let scrape = format!("/scrape/{}?info_hash={}", token(scoped), escaped(&info_hash(2)));
    assert_eq!(cluster.request("eu-1", &scrape).text(), "d5:filesdee");

    let invite = cluster.json("eu-1", "private token invite --ttl 1h");
    let as_guest = target(&string(&invite["token"]), 1, "&left=1&port=2000");
    let reply = cluster.request("eu-1", &as_guest);
    assert!(http::compact_peers(&reply).len() == 1 && !reply.contains(b"tracker id"), "{}", reply.text());
    cluster.json("eu-1", &format!("private token revoke {}", string(&invite["id"])));
    assert_refused(&cluster, &as_guest, "was revoked");
    cluster.json("eu-1", "private token rotate");
    assert_refused(&cluster, &target(&token(json!({})), 1, ""), "was revoked");
    assert_eq!(
        cluster.failure("eu-1", &target(&string(&cluster.json("eu-1", "private token create 1")["token"]), 1, "")),
        None
    );
}

#[test]
#[ignore = "slow"]
fn failures_never_refuse_a_valid_credential() {
    let limit = ["rate_limit.requests_per_second=1", "rate_limit.burst=10s"];
    let cluster = single(&[&limit[..], &["announce.trusted_proxies=['127.0.0.0/8']"]].concat());
    for endpoint in ["announce", "scrape"] {
        let failure = |user| cluster.failure("eu-1", &format!("/{endpoint}/{}?{}", passkey(user), query(1, "")));
        let is_limited = |user| failure(user).is_some_and(|it| it.contains("too many requests"));
        assert!((100..200).filter(|user| is_limited(*user)).count() > 0, "{endpoint}");
        assert!((0..100).filter(|_| is_limited(2)).count() > 0, "{endpoint}");
        assert_eq!(failure(1), None, "{endpoint}");
    }
}

#[test]
#[ignore = "slow"]
fn tls_can_be_required_behind_a_proxy() {
    let mut cluster = single(&["private.require_tls=true"]);
    let failure = |cluster: &Cluster, header: &str| {
        let headers = format!("x-forwarded-for: 192.0.2.1\r\n{header}");
        let reply = http::get_with(cluster.announce("eu-1"), &target(&passkey(1), 1, ""), &headers);
        text_field(&reply.body, "failure reason").unwrap_or_default()
    };
    assert!(failure(&cluster, "x-forwarded-proto: https\r\n").contains("requires HTTPS"), "the proxy is not trusted");
    let udp = Client::new(cluster.announce("eu-1"));
    assert!(udp.error(&udp_announce(&udp, &format!("/announce/{}", passkey(1)), 0)).contains("requires HTTPS"));
    wait_until_counted(&cluster, "eu-1", &["tls_required"]);

    cluster.signal("eu-1", Signal::KILL);
    cluster.launch("eu-1", &["announce.trusted_proxies=['127.0.0.0/8']".into()]);
    cluster.wait_ready();
    assert_eq!(failure(&cluster, "x-forwarded-proto: https\r\n"), "");
    for header in ["", "x-forwarded-proto: http\r\n"] {
        assert!(failure(&cluster, header).contains("requires HTTPS"), "{header}");
    }
}

#[test]
#[ignore = "slow"]
fn only_a_node_in_contact_with_all_calls_a_torrent_unregistered() {
    let mut cluster = Cluster::private(Network::loopback(), &["eu-1", "us-1"], &[]);
    cluster.populate("eu-1", 1, 1);
    cluster.wait_for_access("us-1", &passkey(1), 1);
    let is_told_to_retry = |cluster: &Cluster, user, torrent| {
        let reply = cluster.request("us-1", &target(&passkey(user), torrent, ""));
        reply.contains(b"try again later") && reply.contains(b"8:intervali")
    };
    let is_final = |cluster: &Cluster| {
        cluster.failure("us-1", &target(&passkey(1), 1, "")).is_some_and(|it| it == "unregistered torrent")
    };
    assert!(is_told_to_retry(&cluster, 1, 2), "the torrent may be about to be registered");
    assert!(is_told_to_retry(&cluster, 2, 1), "the user may be about to be added");
    cluster.json("eu-1", &format!("private torrent remove {}", hex::encode(info_hash(1))));
    wait_until("the removal is final", || is_final(&cluster));

    cluster.signal("eu-1", Signal::KILL);
    wait_until("us-1 is in doubt", || is_told_to_retry(&cluster, 1, 1));
    cluster.signal("us-1", Signal::KILL);
    cluster.launch("us-1", &[]);
    wait_until("us-1 has started", || cluster.try_status("us-1").is_some());
    assert!(is_told_to_retry(&cluster, 1, 1));
    cluster.launch("eu-1", &[]);
    wait_until("the removal is final again", || is_final(&cluster));
}

#[test]
#[ignore = "needs curl"]
fn client_certificates_identify_users() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).display().to_string();
    let [ours, _] = tls::authorities();
    let [other, _] = tls::authorities();
    fs::write(path("ca"), ours.pem()).unwrap();
    for (file, name, issuer) in
        [("server", "server", &ours), ("ann", "1", &ours), ("nobody", "ann", &ours), ("foreign", "1", &other)]
    {
        let mut params = CertificateParams::new(["tracker.test".into()]).unwrap();
        let key = KeyPair::generate().unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        fs::write(path(file), params.signed_by(&key, issuer).unwrap().pem() + &key.serialize_pem()).unwrap();
    }
    let network = Network::loopback();
    let addr = format!("{}:6970", network.ip("eu-1"));
    let settings = format!(
        "tls.cert_file={0} tls.key_file={0} private.client_ca_file={1} private.mtls_listen={addr}",
        path("server"),
        path("ca")
    );
    let cluster = Cluster::private(network, &["eu-1"], &Vec::from_iter(settings.split(' ')));
    cluster.populate("eu-1", 1, 1);
    let curl = |scheme: &str, certificate: Option<&str>, target: &str| {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--insecure", "--noproxy", "*"])
            .args(certificate.iter().flat_map(|name| ["--cert".into(), path(name)]));
        String::from_utf8_lossy(&curl.arg(format!("{scheme}://{addr}{target}")).output().unwrap().stdout).into_owned()
    };
    let announce = |certificate, bytes| {
        curl("https", Some(certificate), &format!("/announce?{}", query(1, &format!("&uploaded={bytes}"))))
    };
    assert!(announce("ann", 0).contains("tracker id") && announce("ann", 5).contains("tracker id"));
    assert_eq!(cluster.json("eu-1", "private user show 1")["totals"]["uploaded"], 5);
    assert!(announce("nobody", 0).contains("does not know your account"));
    let with_passkey = target(&passkey(1), 1, "");
    assert_eq!(
        [announce("foreign", 0), curl("https", None, &with_passkey), curl("http", None, &with_passkey)],
        ["", "", ""]
    );
    cluster.json("eu-1", "private token revoke --user 1");
    assert!(announce("ann", 6).contains("was revoked"));
}

#[test]
#[ignore = "slow"]
fn rotation_causes_no_error_and_revocation_is_prompt() {
    let cluster = Cluster::private(Network::loopback(), &NODES, &["private.token_key_rotation=2s"]);
    cluster.populate("eu-1", 2, 1);
    let token =
        || mint(&cluster.json("eu-1", "private token key"), &json!({ "sub": "2", "iat": now(), "exp": now() + 600 }));
    let credentials = Mutex::new(vec![passkey(1), token()]);
    for node in NODES {
        cluster.wait_for_access(node, &credentials.lock()[1], 1);
    }
    let mut figures = Figures::default();
    let announce = &|node| {
        let current = credentials.lock().clone();
        // The oldest and the newest, which the site has only just signed.
        for credential in [&current[0], &current[1], current.last().unwrap()] {
            assert_eq!(cluster.failure(node, &target(credential, 1, "")), None, "during the rotation");
        }
    };
    traffic::beside(Duration::ZERO, NODES.map(|node| move || announce(node)), || {
        for round in 0..24 {
            if round % 8 == 1 {
                cluster.json("eu-1", "private token rotate --grace 7d");
                cluster.json("us-1", "private user rotate 1 --grace 7d");
            }
            let token = token();
            credentials.lock().push(token);
            sleep(Duration::from_millis(500));
        }
    });

    let began = Instant::now();
    cluster.json("eu-2", "private user rotate 1");
    wait_until("all nodes refuse it", || {
        NODES.iter().all(|node| cluster.failure(node, &target(&passkey(1), 1, "")).is_some())
    });
    figures.within("time until all nodes refuse a revoked passkey", began.elapsed(), Duration::from_secs(2));
    figures.assert_passed();
}

#[test]
#[ignore = "slow"]
fn credentials_appear_in_no_output() {
    const CANARY: &str = "canary0passkey0must0not0leak0000";
    const NAME: &str = "nightingale";
    let mut cluster =
        Cluster::private(Network::loopback(), &[], &["telemetry.sample_ratio=1.0", "private.checkpoint_interval=1s"]);
    cluster.environment.push(("TIDINGS_LOG", "trace"));
    cluster.launch_nodes(&["eu-1", "eu-2"]);
    cluster.populate("eu-1", 0, 1);
    cluster
        .try_run(
            "eu-1",
            "private user import -",
            &format!(r#"{{"id":1,"name":"{NAME}","passkey":"{CANARY}","rotate_passkey":true}}"#),
        )
        .unwrap();
    let token = string(&cluster.json("eu-1", "private token create 1")["token"]);
    cluster.wait_for_access("eu-2", &token, 1);
    let mut output = Vec::new();
    for node in ["eu-1", "eu-2"] {
        for credential in [CANARY, &token, &format!("{CANARY}x"), &format!("{token}x"), &format!("{CANARY}/x")] {
            for (torrent, rest) in [(1, ""), (2, ""), (1, "&port=0"), (1, "&event=stopped")] {
                output.extend(cluster.request(node, &target(credential, torrent, rest)).body);
            }
            let udp = Client::new(cluster.announce(node));
            output.extend(udp.request(&udp_announce(&udp, &format!("/announce/{credential}"), 0)).unwrap());
        }
    }
    let taken = cluster.try_run("eu-1", "private user import -", &format!(r#"{{"name":"bob","passkey":"{CANARY}"}}"#));
    output.extend(taken.unwrap_err().bytes());
    for node in ["eu-1", "eu-2"] {
        wait_until("the announces are settled", || {
            cluster.metric(node, "tidings_accounting_unsettled_announces", &[]) == 0.0
        });
        let traces = cluster.report(node, "/api/v1/traces");
        let traces: Vec<_> = traces["traces"]
            .as_array()
            .unwrap()
            .iter()
            .map(|it| format!("/api/v1/traces/{}", string(&it["id"])))
            .collect();
        assert!(!traces.is_empty());
        let pages =
            ["/metrics", "/api/v1/events", "/api/v1/node", "/api/v1/nodes", "/api/v1/clients", "/console/users"];
        for path in pages.into_iter().chain(traces.iter().map(String::as_str)) {
            output.extend(cluster.get(node, path).unwrap().bytes());
        }
        output.extend([cluster.log(node), cluster.json(node, "private user show 1").to_string()].concat().bytes());
        output.extend(wait_for("the files have the user's record", || {
            let stored: Vec<u8> = read_tree(&cluster.dir.path().join(node)).into_values().flatten().collect();
            String::from_utf8_lossy(&stored).contains(NAME).then_some(stored)
        }));
    }
    let output = String::from_utf8_lossy(&output);
    let mut figures = Figures::default();
    let signature = token.rsplit('.').next().unwrap();
    let leaks: usize = [CANARY, &hex::encode(CANARY), signature].iter().map(|it| output.matches(it).count()).sum();
    figures.zero(
        &format!("credentials in {} bytes of logs, traces, metrics, pages and files", output.len()),
        leaks as u64,
    );
    figures.assert_passed();
}

#[test]
#[ignore = "slow"]
fn reused_id_does_not_restore_tokens() {
    let cluster = single(&[]);
    let token = string(&cluster.json("eu-1", "private token create 1")["token"]);
    cluster.json("eu-1", "private user remove 1");
    cluster.json("eu-1", "private user add newcomer --id 1");
    assert_refused(&cluster, &target(&token, 1, ""), "was revoked");
    assert_eq!(
        cluster.failure("eu-1", &target(&string(&cluster.json("eu-1", "private token create 1")["token"]), 1, "")),
        None
    );
}

#[test]
#[ignore = "slow"]
fn import_names_the_bad_record_and_restores_no_passkey() {
    let cluster = single(&[]);
    cluster.populate("eu-1", 1, 1);
    cluster.json("eu-1", "private user rotate 1");
    let hash = hex::encode(info_hash(7));
    let torrents = format!("{{\"info_hash\":\"{hash}\"}}\n{{\"info_hash\":\"{}\"}}", hash.to_uppercase());
    for (kind, input, error) in [
        ("user", &*json!({ "id": 1, "passkey": passkey(1) }).to_string(), "user1 has another passkey"),
        ("user", "{\"id\":9,\"name\":\"a\"}\n\n{\"id\":9,\"name\":\"b\"}", "lines 1 and 3 both have the ID 9"),
        ("user", r#"{"name":"a b"}"#, r#"invalid name "a b""#),
        ("user", "\n{id}", "line 2: key must be a string at column 2"),
        ("torrent", &torrents, "lines 1 and 2 both have the info hash"),
        ("torrent", r#"{"info_hash":"abc"}"#, r#"invalid info hash "abc""#),
    ] {
        let result = cluster.try_run("eu-1", &format!("private {kind} import -"), input);
        assert!(result.as_ref().is_err_and(|text| text.contains(error)), "{error}: {result:?}");
    }
    assert_refused(&cluster, &target(&passkey(1), 1, ""), "does not know your passkey");
}
