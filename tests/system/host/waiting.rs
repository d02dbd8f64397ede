//! Nodes that start before their host has everything that they need.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use rcgen::{CertificateParams, KeyPair, date_time_ymd};
use rustix::process::Signal;
use tempfile::TempDir;
use tidings_cluster::key_dir::{CA, CERT, GOSSIP_KEYS, KEY, SECRET};
use tidings_cluster::peer_verifier::node_name;
use tidings_testkit::binary::command;
use tidings_testkit::namespace::{self, Namespace};
use tidings_testkit::skipped::skipped;
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::udp_client::{Client, leecher};
use tidings_testkit::wait::wait_until;

use super::{FREE, Started, answers, ended, own_address, set};

const ADDRESS: &str = "192.0.2.7";
/// Longer than any test waits, so that nodes start only once the obstacle is gone.
const LONG: &str = "node.start_timeout=600";

#[test]
fn an_address_that_comes_late_is_waited_for() {
    if let Some(missing) = namespace::missing() {
        return skipped("an_address_that_comes_late_is_waited_for", &missing);
    }
    let host = Namespace::create();
    host.ip(&["link", "set", "lo", "up"]);
    let udp = format!("announce.udp=[\"{ADDRESS}:6969\"]");
    let settings = |timeout| [udp.as_str(), "announce.http=[]", timeout];

    let mut given_up = Started::in_namespace(&host, &settings("node.start_timeout=0"));
    assert_eq!(given_up.wait().code(), Some(1), "{}", given_up.log());
    let sentence = "error: cannot listen on UDP 192.0.2.7:6969: this host has no such address; change announce.udp\n";
    assert_eq!(given_up.log(), sentence);

    let waits = || {
        let started = Started::in_namespace(&host, &settings(LONG));
        wait_until("the tracker waits", || started.log().contains("cannot start yet; trying again for up to 600s"));
        started
    };
    let mut stopped = waits();
    stopped.signal(Signal::TERM);
    assert_eq!(stopped.wait().code(), Some(0), "{}", stopped.log());

    let mut tracker = waits();
    host.ip(&["addr", "add", &format!("{ADDRESS}/32"), "dev", "lo"]);
    let addr = format!("{ADDRESS}:6969").parse().unwrap();
    wait_until("the tracker listens", || {
        assert!(tracker.is_alive(), "{}", tracker.log());
        host.enter(|| answers(addr))
    });
    assert_eq!(host.enter(|| Client::new(addr).announce(&leecher(1))).leechers, 1);
    tracker.signal(Signal::TERM);
    assert_eq!(tracker.wait().code(), Some(0), "{}", tracker.log());
}

#[test]
fn a_name_that_cannot_be_resolved_is_no_mistake_in_the_settings() {
    if let Some(missing) = namespace::missing() {
        return skipped("a_name_that_cannot_be_resolved_is_no_mistake_in_the_settings", &missing);
    }
    // Without a network, and so without a resolver.
    let host = Namespace::create();
    let cluster = ["cluster.gossip=0.0.0.0:7071", "cluster.link=0.0.0.0:7072", "cluster.insecure=true"];
    let dir = TempDir::new().unwrap();
    let secret = dir.path().join("secret");
    fs::write(&secret, format!("{}\n", "5a".repeat(32))).unwrap();
    let secret = format!("cluster.secret_file={}", secret.display());
    let rest = ["cluster.advertise=tidings-1.invalid", "node.start_timeout=0", &secret];
    let mut started = Started::in_namespace(&host, &[&cluster[..], &rest].concat());
    assert_eq!(started.wait().code(), Some(1), "{}", started.log());
    assert!(started.log().contains("cannot look up cluster.advertise"), "{}", started.log());
}

/// Service managers restart after exit code 1, but not after 2. This waits for the default of `node.start_timeout`.
#[test]
fn obstacles_that_may_pass_end_the_start_with_exit_code_1() {
    if let Some(missing) = namespace::missing() {
        return skipped("obstacles_that_may_pass_end_the_start_with_exit_code_1", &missing);
    }
    let host = Namespace::create();
    host.ip(&["link", "set", "lo", "up"]);
    let dir = TempDir::new().unwrap();
    let data = format!("node.data_dir={}", dir.path().join("data").display());
    let _first = TrackerProcess::start(std::slice::from_ref(&data));
    let udp = format!("announce.udp=[\"{ADDRESS}:6969\"]");
    let secret = dir.path().join("secret");
    fs::write(&secret, "5a".repeat(32)).unwrap();
    let secret = format!("cluster.secret_file={}", secret.display());
    let cluster = ["cluster.gossip=0.0.0.0:7071", "cluster.link=0.0.0.0:7072", "cluster.insecure=true"];
    let name = [&cluster[..], &["cluster.advertise=tidings-1.invalid", &secret]].concat();

    let obstacles = [vec![data.as_str()], vec![udp.as_str()], name];
    let mut started = obstacles.map(|settings| Started::in_namespace(&host, &[&FREE[..], &settings].concat()));
    let codes = started.each_mut().map(|it| it.wait().code());
    let logs = started.each_ref().map(Started::log);
    assert_eq!(codes, [Some(1); 3], "{logs:#?}");
    assert!(logs.iter().all(|log| log.contains("cannot start yet")), "{logs:#?}");
}

#[test]
fn a_data_directory_and_a_port_are_waited_for() {
    let dir = TempDir::new().unwrap();
    let data = format!("node.data_dir={}", dir.path().display());
    let first = TrackerProcess::start(std::slice::from_ref(&data));
    let udp = format!("announce.udp=[\"{}\"]", first.udp[0]);

    for taken in [&data, &udp] {
        let mut command = command(None);
        let output = set(set(command.arg("serve"), &FREE), &[taken, "node.start_timeout=0"]).output();
        let (code, errors) = ended(&output.unwrap());
        assert!(code == Some(1) && errors.contains(" in use") && errors.lines().count() == 1, "{code:?}: {errors}");
    }

    let addr = first.udp[0];
    let mut second = command(None);
    set(set(second.arg("serve"), &FREE), &[&data, &udp, LONG]);
    let mut second = Started::spawn(second);
    wait_until("the second waits", || second.log().contains("cannot start yet"));
    assert_eq!(first.terminate().code(), Some(0));
    wait_until("the second listens", || {
        assert!(second.is_alive(), "{}", second.log());
        answers(addr)
    });
    second.signal(Signal::TERM);
    assert_eq!(second.wait().code(), Some(0), "{}", second.log());
}

/// A host without a battery clock starts in the past, until NTP sets its clock. Here, the certificate is from the future instead,
/// and then replaced.
#[test]
fn a_clock_that_is_not_set_yet_is_waited_for() {
    let dir = TempDir::new().unwrap();
    let write = |name: &str, text: &str| {
        // The node reads these files four times a second, and must not see half of one.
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
    let (future, key, secret) = (valid_from(3000), pair.serialize_pem(), "5a".repeat(32));
    for (name, text) in [(CA, &future), (CERT, &future), (KEY, &key), (GOSSIP_KEYS, &secret), (SECRET, &secret)] {
        write(name, text);
    }

    let keys = format!("cluster.keys={}", dir.path().display());
    let mut given_up = command(None);
    let output = set(set(given_up.arg("serve"), &FREE), &[&keys, "node.start_timeout=0"]).output();
    let (code, errors) = ended(&output.unwrap());
    let found = ["error: the clock of this host is behind", "3000-01-01T00:00:00Z"].map(|part| errors.contains(part));
    assert_eq!((code, found), (Some(1), [true; 2]), "{errors}");

    let addr = own_address(6973);
    let udp = format!("announce.udp=[\"{addr}\"]");
    let mut waiting = command(None);
    set(set(waiting.arg("serve"), &FREE), &[&keys, &udp, LONG]);
    let mut tracker = Started::spawn(waiting);
    wait_until("the tracker waits", || tracker.log().contains("cannot start yet"));
    write(CERT, &valid_from(2000));
    wait_until("the tracker listens", || {
        assert!(tracker.is_alive(), "{}", tracker.log());
        answers(addr)
    });
    tracker.signal(Signal::TERM);
    assert_eq!(tracker.wait().code(), Some(0), "{}", tracker.log());
}
