//! `tidings cluster`: hosts join with a token, and their keys stay current without an operator.

use std::fs;
use std::io::Write;
use std::net::TcpStream;
use std::os::unix::fs::MetadataExt;
use std::thread::sleep;
use std::time::{Duration, Instant};

use tidings_testkit::delay_line::Wan;
use tidings_testkit::http;
use tidings_testkit::network::{Namespaces, Network};
use tidings_testkit::wait::{wait_for, wait_until};

use crate::hosts::{Host, form, wait_for_cluster};

#[test]
fn hosts_join_and_restart_without_issuer() {
    let network = Network::loopback();
    let [mut eu, mut us, mut ap] = ["eu-1", "us-1", "ap-1"].map(|id| Host::new(&network, id));
    let token = eu.init("--set cluster.partitions=64");
    // Neither node is up when the other joins, so their only configured seed is the issuer.
    us.succeed(&us.setup(&format!("join --token {token}")));
    fs::create_dir(ap.path("etc")).unwrap();
    fs::write(ap.path("etc/tidings.toml"), "# mine\n[limits]\nmax_peers = 5000\n").unwrap();
    ap.join(&token);
    us.start();
    wait_for_cluster(&[&eu, &us, &ap]);
    assert!(ap.read("etc/tidings.toml").starts_with("# mine\n[limits]\nmax_peers = 5000\n"));
    assert!(eu.succeed("cluster token list").contains("us-1, ap-1"));
    assert!(!eu.path("data/authority/us-1").exists() && !us.path("data/keys/ca.key").exists());
    assert!(us.run(&us.setup(&format!("join --token {token}"))).1.contains("already in a cluster"));
    assert!(us.run("cluster token create").1.contains("not the issuer"));

    // All nodes have the same read token, and it grants no writes.
    let bearer = format!("Authorization: Bearer {}\r\n", eu.succeed("cluster read-token").trim());
    assert_eq!(eu.succeed("cluster read-token"), ap.succeed("cluster read-token"));
    assert!(http::send(us.addr(7070), "POST /api/v1/leave", &bearer).unwrap().text().contains("invalid token"));

    let added = us.succeed(&format!("acl add denied-torrents {} --reason takedown", "ab".repeat(20)));
    assert!(!added.contains("warning"), "{added}");
    wait_until("the list is replicated", || ap.succeed("acl export denied-torrents").contains("abab"));
    wait_until("the members are saved", || {
        fs::read_to_string(us.path("data/seeds")).is_ok_and(|it| it.contains(&ap.ip))
    });
    for host in [&mut eu, &mut us, &mut ap] {
        host.kill();
    }
    for host in [&mut us, &mut ap] {
        host.start();
    }
    wait_until("the others find each other", || [us.members_up(), ap.members_up()] == [2, 2]);
    assert!(ap.succeed("acl export denied-torrents").contains("abab"));
}

#[test]
#[ignore = "needs root"]
fn hosts_join_over_distant_lossy_paths() {
    let wan = |millis| Wan::round_trip_millis(millis).loss_percent(5.0);
    let network = Network::wan(&[("eu", "us", wan(150)), ("eu", "ap", wan(400)), ("us", "ap", wan(250))]);
    let [mut eu, mut us, mut ap] = ["eu-1", "us-1", "ap-1"].map(|id| Host::new(&network, id));
    let token = eu.init("--set cluster.partitions=16");
    us.join(&token);
    ap.join(&token);
    wait_for_cluster(&[&eu, &us, &ap]);
}

#[test]
#[ignore = "slow"]
fn unusable_token_leaves_nothing_behind() {
    let network = Network::loopback();
    let [mut eu, us, other] = ["eu-1", "us-1", "ap-1"].map(|id| Host::new(&network, id));
    let token = eu.init("");
    let create = |host: &Host<'_>, flags: &str| host.succeed(&format!("cluster token create --quiet {flags}"));
    let expired = create(&eu, "--ttl 0s");
    let revoked = create(&eu, "");
    let tokens: serde_json::Value = serde_json::from_str(&eu.succeed("cluster token list --json")).unwrap();
    eu.succeed(&format!("cluster token revoke {}", tokens[2]["id"].as_str().unwrap()));
    other.succeed(&other.setup("init"));
    fs::rename(other.path("etc"), other.path("old")).unwrap();
    assert!(other.run(&other.setup("init")).1.contains("CA of an earlier cluster"));
    fs::rename(other.path("old"), other.path("etc")).unwrap();
    // Other protocols on the port must not disturb the issuer.
    wait_for("the issuer listens", || TcpStream::connect(eu.addr(7073)).ok())
        .write_all(b"GET / HTTP/1.0\r\n\r\n")
        .unwrap();

    for (token, code, reason) in [
        (&*expired, 2, "expired at"),
        (&*revoked, 2, "was revoked"),
        (&token[..token.len() - 3], 2, "incomplete or mistyped"),
        ("secret", 2, "not a join token"),
        (&*create(&other, &format!("--address {}", eu.addr(7073))), 2, "is not this token's issuer"),
        (&*create(&other, ""), 1, "cannot reach the issuer"),
    ] {
        let (found, text) = us.run(&us.setup(&format!("join --token {token}")));
        assert!(found == code && text.contains(reason) && us.is_untouched(), "{reason}: {found} {text}");
    }
    let join = us.setup(&format!("join --token {token}"));
    for (arguments, reason) in [
        (join.replace("--id us-1", "--id EU-1"), "is in use"),
        (format!("{join} --set cluster.weight=heavy"), "cluster.weight"),
    ] {
        let (code, text) = us.run(&arguments);
        assert!(code == 2 && text.contains(reason) && us.is_untouched(), "{reason}: {code} {text}");
    }
    let (code, text) = us.run(&join.replace(&us.path("data").display().to_string(), "/proc/tidings"));
    assert!(code == 1 && text.contains("cannot write to /proc/tidings") && us.is_untouched(), "{code} {text}");
    let remote = create(&eu, "--address 192.0.2.1:7073");
    let (code, text) = us.run(&us.setup(&format!("join --token {remote}")));
    assert!(code == 2 && text.contains("cannot reach a loopback address") && us.is_untouched(), "{code} {text}");
    assert!(!eu.succeed("cluster token list").contains("us-1"), "a failed join took the ID");
    us.succeed(&join);
}

#[test]
#[ignore = "slow"]
fn certificates_renew_keys_rotate_and_revocation_excludes() {
    let network = Network::loopback();
    let [eu, mut us] = form(&network, ["eu-1", "us-1"], "--set cluster.certificate_validity=30s");
    let key = us.read("data/keys/node.key");
    let first_expiry = Instant::now() + Duration::from_secs(30);

    let authority = eu.path("data/authority");
    for kind in ["gossip", "authority"] {
        for _ in 0..3 {
            eu.succeed(&format!("cluster keys rotate {} {kind} --days 0.0004", authority.display()));
            for name in ["gossip.keys", "ca.pem"] {
                assert_eq!(us.read(&format!("data/keys/{name}")), eu.read(&format!("data/authority/eu-1/{name}")));
            }
        }
    }
    sleep(first_expiry.saturating_duration_since(Instant::now()));
    us.kill();
    us.start();
    wait_for_cluster(&[&eu, &us]);
    assert_eq!(us.read("data/keys/node.key"), key);

    eu.succeed("cluster revoke us-1");
    wait_until("the node is excluded", || eu.members_up() == 1 && us.read("log").contains("certificate is revoked"));
}

#[test]
#[ignore = "slow"]
fn nodes_with_one_secret_form_a_cluster() {
    let network = Network::loopback();
    let [mut eu, mut us] = ["eu-1", "us-1"].map(|id| Host::new(&network, id));
    let seed = eu.addr(7071);
    let bootstrap = |host: &Host<'_>, secret: &str| {
        fs::write(host.path("secret"), secret).unwrap();
        host.run(&host.setup(&format!("bootstrap --secret-file {} --seed {seed}", host.path("secret").display())))
    };
    assert!(bootstrap(&eu, "short").1.contains("at least 32 characters") && !eu.path("etc/tidings.toml").exists());
    assert_eq!(bootstrap(&us, &"other".repeat(8)).0, 0);
    let other = us.succeed("cluster read-token");
    for host in [&mut eu, &mut us] {
        assert_eq!(bootstrap(host, &"shared".repeat(8)).0, 0);
        host.start();
    }
    wait_for_cluster(&[&eu, &us]);
    assert_ne!(us.succeed("cluster read-token"), other);
}

#[test]
#[ignore = "needs root"]
fn root_writes_keys_as_the_data_directory_owner() {
    let network = Network::loopback();
    let host = Host::new(&network, "eu-1");
    fs::create_dir(host.path("data")).unwrap();
    for path in [host.path(""), host.path("data")] {
        std::os::unix::fs::chown(path, Some(4321), Some(4321)).unwrap();
    }
    host.succeed(&host.setup("init"));
    host.succeed(&format!("cluster keys rotate {} placement", host.path("data/authority").display()));
    for name in ["", "ca.key", "tokens.json", "eu-1/node.key", "eu-1/secret"] {
        assert_eq!(fs::metadata(host.path("data/authority").join(name)).unwrap().uid(), 4321, "{name}");
    }
    let settings = fs::metadata(host.path("etc/tidings.toml")).unwrap();
    assert_eq!((settings.uid(), settings.mode() & 0o777), (0, 0o644));
}

#[test]
#[ignore = "needs root, ip"]
fn host_without_ipv4_is_told_so() {
    let network = Network::Namespaces(Namespaces::new(&["eu", "us"]));
    let [eu, us] = ["eu-1", "us-1"].map(|id| Host::new(&network, id));
    eu.succeed(&eu.setup("init"));
    let token = eu.succeed("cluster token create --quiet --address issuer.example.org:7073");
    let host = network.namespaces().region("us");
    host.set_hosts(&[(eu.ip.as_str(), "issuer.example.org")]);
    host.ip(&["-4", "route", "flush", "table", "main"]);
    host.ip(&["address", "add", "2001:db8:1::2/64", "dev", "up0", "nodad"]);
    host.ip(&["-6", "route", "replace", "default", "dev", "up0"]);
    let (code, text) = us.run(&us.setup(&format!("join --token {}", token.trim())));
    assert!(code == 2 && text.contains("has no IPv4 route"), "{text}");
}

/// Behind NAT, the address that a host finds by itself is one that the others cannot reach.
#[test]
#[ignore = "slow"]
fn repeating_the_command_corrects_an_address() {
    let network = Network::loopback();
    let [mut eu, mut us] = ["eu-1", "us-1"].map(|id| Host::new(&network, id));
    let with_address = |host: &Host<'_>, command: &str, address: &str| {
        host.setup(command).replace(&format!("--advertise {}", host.ip), &format!("--advertise {address}"))
    };
    eu.succeed(&with_address(&eu, "init", "10.0.0.7"));
    let authority = eu.read("data/authority/ca.key");
    let token = eu.init("");
    assert_eq!(eu.read("data/authority/ca.key"), authority);
    let tokens: serde_json::Value = serde_json::from_str(&eu.succeed("cluster token list --json")).unwrap();
    let mut states = [0, 1].map(|index| tokens[index]["state"].as_str().unwrap());
    states.sort_unstable();
    assert_eq!(states, ["revoked", "valid"]);

    let join = format!("join --token {token}");
    let (code, text) = us.run(&with_address(&us, &join, "2001:db8::7"));
    assert!(code == 2 && text.contains("different address families"), "{text}");
    for address in ["10.0.0.8:7072", "0.0.0.0"] {
        let (code, text) = us.run(&with_address(&us, &join, address));
        assert!(code == 2 && text.contains("--advertise"), "{text}");
    }
    us.succeed(&with_address(&us, &join, "10.0.0.8"));
    us.succeed(&format!("{} --set announce.max_numwant=77", with_address(&us, &join, "10.0.0.8")));
    assert!(us.read("etc/tidings.toml").contains("max_numwant = 77"));
    us.join(&token);
    wait_for_cluster(&[&eu, &us]);
}

#[test]
#[ignore = "slow"]
fn hosts_that_replace_the_first_stay_closed_and_keep_its_counts() {
    let network = Network::loopback();
    let [mut first, mut second] = ["eu-1", "eu-2"].map(|id| Host::new(&network, id));
    let timing = "--set announce.interval=2s --set announce.min_interval=1s --set announce.peer_ttl=4s";
    let token = first.init(&format!("--set acl.mode=allow --set cluster.replicas_per_region=1 {timing}"));
    wait_for_cluster(&[&first]);
    let listed: Vec<_> = (1..=20).map(|byte| [byte; 20]).collect();
    for hash in &listed {
        first.succeed(&format!("acl add allowed-torrents {}", hex::encode(hash)));
        for progress in ["", "&left=0&event=completed"] {
            http::announce(first.addr(6969), hash, 6881, progress);
        }
    }
    wait_until("the peers expire", || {
        http::scrape(first.addr(6969), &listed).iter().all(|[seeders, ..]| *seeders == 0)
    });
    second.join(&token);
    wait_for_cluster(&[&first, &second]);
    assert!(!http::announce(second.addr(6969), &[0; 20], 6881, "").is_served());
    assert!(!second.read("etc/tidings.toml").contains("partitions"), "a default was written");
    first.node.take().unwrap().stop(rustix::process::Signal::TERM);
    wait_until("the counts are handed over", || http::scrape(second.addr(6969), &listed) == [[0, 1, 0]; 20]);
}
