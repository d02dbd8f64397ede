//! Startup retries on transient errors.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use rcgen::{CertificateParams, KeyPair, date_time_ymd};
use tempfile::TempDir;
use tidings_cluster::key_dir::{CA, CERT, GOSSIP_KEYS, KEY, SECRET};
use tidings_cluster::node_verifier::node_name;
use tidings_testkit::binary::command;
use tidings_testkit::namespace::Namespace;
use tidings_testkit::process::{Process, Run};
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::udp_client::{Client, leecher};
use tidings_testkit::wait::wait_until;

use super::{EPHEMERAL_PORTS, code_and_stderr, responds, serve_in, unique_address};

const ADDRESS: &str = "192.0.2.7";
/// Longer than any test timeout, so the node never gives up.
const LONG_STARTUP_TIMEOUT: &str = "node.startup_timeout=600s";

#[test]
#[ignore = "needs root, ip"]
fn waits_for_listen_address() {
    let host = Namespace::with_loopback();
    let udp = format!("announce.udp_listen=[\"{ADDRESS}:6969\"]");
    let settings = |timeout| [udp.as_str(), "announce.http_listen=[]", timeout];

    let given_up = serve_in(&host, &settings("node.startup_timeout=0s"));
    assert_eq!(given_up.wait().code(), Some(1), "{}", given_up.log());
    let message =
        "error: cannot listen on UDP 192.0.2.7:6969: this host has no such address; change announce.udp_listen\n";
    assert!(given_up.log().ends_with(message) && given_up.log().lines().count() == 2, "{}", given_up.log());

    let waits = || {
        let started = serve_in(&host, &settings(LONG_STARTUP_TIMEOUT));
        wait_until("the tracker waits", || started.log().contains("cannot start yet; retrying for up to 600s"));
        started
    };
    let stopped = waits();
    stopped.shut_down();

    let tracker = waits();
    host.ip(&["addr", "add", &format!("{ADDRESS}/32"), "dev", "lo"]);
    let addr = format!("{ADDRESS}:6969").parse().unwrap();
    tracker.wait_until("the tracker listens", || host.enter(|| responds(addr)));
    assert_eq!(host.enter(|| Client::new(addr).announce(&leecher(1001))).leechers, 1);
    tracker.shut_down();
}

#[test]
#[ignore = "needs root, ip"]
fn unresolvable_name_is_a_runtime_error() {
    // An empty namespace has no resolver.
    let host = Namespace::create();
    let cluster = ["cluster.gossip_listen=0.0.0.0:7071", "cluster.rpc_listen=0.0.0.0:7072", "cluster.insecure=true"];
    let dir = TempDir::new().unwrap();
    let secret = dir.path().join("secret");
    fs::write(&secret, format!("{}\n", "5a".repeat(32))).unwrap();
    let secret = format!("cluster.secret_file={}", secret.display());
    let rest = ["cluster.advertise_host=tidings-1.invalid", "node.startup_timeout=0s", &secret];
    let started = serve_in(&host, &[&cluster[..], &rest].concat());
    assert_eq!(started.wait().code(), Some(1), "{}", started.log());
    assert!(started.log().contains("cannot resolve cluster.advertise_host"), "{}", started.log());
}

/// systemd restarts after exit code 1 but not 2. This test runs for the default `node.startup_timeout`.
#[test]
#[ignore = "needs root, ip"]
fn startup_timeout_exits_with_1() {
    let host = Namespace::with_loopback();
    let dir = TempDir::new().unwrap();
    let data = format!("node.data_dir={}", dir.path().join("data").display());
    let _first = TrackerProcess::start(std::slice::from_ref(&data));
    let udp = format!("announce.udp_listen=[\"{ADDRESS}:6969\"]");
    let secret = dir.path().join("secret");
    fs::write(&secret, "5a".repeat(32)).unwrap();
    let secret = format!("cluster.secret_file={}", secret.display());
    let cluster = ["cluster.gossip_listen=0.0.0.0:7071", "cluster.rpc_listen=0.0.0.0:7072", "cluster.insecure=true"];
    let name = [&cluster[..], &["cluster.advertise_host=tidings-1.invalid", &secret]].concat();

    let obstacles = [vec![data.as_str()], vec![udp.as_str()], name];
    let started = obstacles.map(|settings| serve_in(&host, &[&EPHEMERAL_PORTS[..], &settings].concat()));
    let codes = started.each_ref().map(|it| it.wait().code());
    let logs = started.each_ref().map(Process::log);
    assert_eq!(codes, [Some(1); 3], "{logs:#?}");
    assert!(logs.iter().all(|log| log.contains("cannot start yet")), "{logs:#?}");
}

#[test]
#[ignore = "slow"]
fn waits_for_data_directory_and_port() {
    let dir = TempDir::new().unwrap();
    let data = format!("node.data_dir={}", dir.path().display());
    let first = TrackerProcess::start(std::slice::from_ref(&data));
    let udp = format!("announce.udp_listen=[\"{}\"]", first.udp[0]);

    for taken in [&data, &udp] {
        let mut command = command(None);
        let output =
            command.arg("serve").settings(EPHEMERAL_PORTS).settings([taken, "node.startup_timeout=0s"]).output();
        let (code, errors) = code_and_stderr(&output.unwrap());
        assert!(code == Some(1) && errors.contains(" in use") && errors.lines().count() == 2, "{code:?}: {errors}");
    }

    let addr = first.udp[0];
    let mut second = command(None);
    second.arg("serve").settings(EPHEMERAL_PORTS).settings([&data, &udp, LONG_STARTUP_TIMEOUT]);
    let second = Process::spawn(second);
    wait_until("the second waits", || second.log().contains("cannot start yet"));
    assert_eq!(first.terminate().code(), Some(0));
    second.wait_until("the second listens", || responds(addr));
    second.shut_down();
}

/// A host without a battery-backed clock boots in the past. A certificate from the future simulates this, and
/// replacing it simulates NTP setting the clock.
#[test]
#[ignore = "slow"]
fn waits_for_clock_to_be_set() {
    let dir = TempDir::new().unwrap();
    let write = |name: &str, text: &str| {
        // Replace atomically, because the node polls these files.
        let new = dir.path().join("new");
        fs::write(&new, text).unwrap();
        fs::set_permissions(&new, Permissions::from_mode(0o600)).unwrap();
        fs::rename(new, dir.path().join(name)).unwrap();
    };
    let pair = KeyPair::generate().unwrap();
    let valid_from = |year: i32| {
        let mut params = CertificateParams::new([node_name(&"tidings".into())]).unwrap();
        params.not_before = date_time_ymd(year, 1, 1);
        params.self_signed(&pair).unwrap().pem()
    };
    let future = valid_from(3000);
    let key = pair.serialize_pem();
    let secret = "5a".repeat(32);
    for (name, text) in [(CA, &future), (CERT, &future), (KEY, &key), (GOSSIP_KEYS, &secret), (SECRET, &secret)] {
        write(name, text);
    }

    let keys = format!("cluster.keys_dir={}", dir.path().display());
    let mut given_up = command(None);
    let output = given_up.arg("serve").settings(EPHEMERAL_PORTS).settings([&keys, "node.startup_timeout=0s"]).output();
    let (code, errors) = code_and_stderr(&output.unwrap());
    let found = ["error: the clock of this host is behind", "3000-01-01T00:00:00Z"].map(|part| errors.contains(part));
    assert_eq!((code, found), (Some(1), [true; 2]), "{errors}");

    let addr = unique_address(6973);
    let udp = format!("announce.udp_listen=[\"{addr}\"]");
    let mut waiting = command(None);
    waiting.arg("serve").settings(EPHEMERAL_PORTS).settings([&keys, &udp, LONG_STARTUP_TIMEOUT]);
    let tracker = Process::spawn(waiting);
    wait_until("the tracker waits", || tracker.log().contains("cannot start yet"));
    write(CERT, &valid_from(2000));
    tracker.wait_until("the tracker listens", || responds(addr));
    tracker.shut_down();
}
