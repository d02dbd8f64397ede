use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::sync::Arc;

use clap::Parser;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use tidings_cluster::gossip_transport::keyring::KeyRing;
use tidings_cluster::key_dir::{self, KeyDir, KeyDirError};
use tidings_cluster::node_verifier::{server_name, verify_node};
use tidings_common::clock::{Clock, SystemClock};
use tidings_config::Settings;
use tidings_node::server::Secret;

use super::*;

#[derive(Parser)]
struct Line {
    #[command(flatten)]
    args: Args,
}

/// Runs `tidings cluster keys` and returns its output, or its exit code and error message.
fn run(line: &[&str]) -> Result<String, (u8, String)> {
    let args = Line::try_parse_from([&["keys"], line].concat()).map_err(|error| (2, error.to_string()))?.args;
    args.action.run().map_err(|failure| match failure {
        Failure::Settings(error) => (2, error.to_string()),
        Failure::Run(error) => (1, error.to_string()),
        Failure::Unfinished(error) => (3, error.to_string()),
    })
}

fn new_cluster(nodes: &[&str]) -> (tempfile::TempDir, String) {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path().join("keys").display().to_string();
    run(&[&["init", &dir, "--node"], nodes].concat()).unwrap();
    (temporary, dir)
}

fn load(dir: &Path, id: &str) -> Result<KeyDir, KeyDirError> {
    KeyDir::load(dir, &id.into(), &SystemClock::start())
}

fn secret(dir: &str, id: &str) -> Secret {
    let mut settings = Settings::default();
    settings.cluster.secret_file = Some(Path::new(dir).join(id).join("secret"));
    Secret::load(&settings).unwrap()
}

/// Performs an in-memory TLS handshake and returns the client certificate that the server received.
fn handshake(client: &KeyDir, server: &KeyDir, name: &str) -> Result<CertificateDer<'static>, rustls::Error> {
    let mut ends = (
        rustls::ClientConnection::new(client.client.clone(), server_name(&name.into()).unwrap())?,
        rustls::ServerConnection::new(server.server.clone())?,
    );
    while ends.0.is_handshaking() || ends.1.is_handshaking() {
        let mut wire = Vec::new();
        while ends.0.wants_write() {
            ends.0.write_tls(&mut wire).unwrap();
        }
        let mut rest = &wire[..];
        while !rest.is_empty() {
            ends.1.read_tls(&mut rest).unwrap();
            ends.1.process_new_packets()?;
        }
        wire.clear();
        while ends.1.wants_write() {
            ends.1.write_tls(&mut wire).unwrap();
        }
        let mut rest = &wire[..];
        while !rest.is_empty() {
            ends.0.read_tls(&mut rest).unwrap();
            ends.0.process_new_packets()?;
        }
    }
    Ok(ends.1.peer_certificates().unwrap()[0].clone().into_owned())
}

#[test]
fn nodes_trust_only_their_own_authority() {
    let (_temporary, dir) = new_cluster(&["eu-1", "EU-2"]);
    let output = run(&["add", &dir, "--node", "us_3"]).unwrap();
    assert!(output.contains("Created keys for 1 node:") && output.contains("us_3"), "{output}");
    let dir_of = |id| Path::new(&dir).join(id);
    let [one, two, three] = ["eu-1", "EU-2", "us_3"].map(|id| load(&dir_of(id), id).unwrap());
    let client = handshake(&one, &three, "us_3").unwrap();
    assert!(verify_node(&client, &"eu-1".into()));
    for other in ["eu-2", "eu-11", "1", "", "*", "eu-1.tidings.internal"] {
        assert!(!verify_node(&client, &other.into()), "{other}");
    }
    assert!(!verify_node(&CertificateDer::from(vec![1, 2, 3]), &"eu-1".into()));
    assert!(handshake(&three, &one, "EU-2").is_err(), "accepted a server with another name");
    assert_eq!(one.gossip, three.gossip);
    assert_eq!(secret(&dir, "eu-1").placement, secret(&dir, "us_3").placement);

    let (_temporary, foreign) = new_cluster(&["eu-1"]);
    let foreign = load(&Path::new(&foreign).join("eu-1"), "eu-1").unwrap();
    assert!(handshake(&foreign, &two, "EU-2").is_err());
    assert!(handshake(&two, &foreign, "eu-1").is_err());
    assert_ne!(foreign.gossip, one.gossip);
}

#[test]
fn rejects_clients_without_certificate() {
    let (_temporary, dir) = new_cluster(&["a"]);
    let ours = load(&Path::new(&dir).join("a"), "a").unwrap();
    let mut roots = rustls::RootCertStore::empty();
    let ca = Path::new(&dir).join("a/ca.pem");
    roots.add(CertificateDer::from_pem_file(ca).unwrap()).unwrap();
    let provider = tidings_common::tls::client_provider();
    for versions in [&[&rustls::version::TLS13][..], &[&rustls::version::TLS12]] {
        let client = rustls::ClientConfig::builder_with_provider(provider.clone()).with_protocol_versions(versions);
        let client = client.unwrap().with_root_certificates(roots.clone()).with_no_client_auth();
        let anonymous = KeyDir { client: Arc::new(client), ..ours.clone() };
        assert!(handshake(&anonymous, &ours, "a").is_err());
    }
}

#[test]
fn rejects_invalid_key_directories() {
    let (_temporary, dir) = new_cluster(&["a", "b"]);
    let a = Path::new(&dir).join("a");
    let b = Path::new(&dir).join("b");
    assert!(matches!(load(&a, "b"), Err(KeyDirError::OtherNode { .. })));
    assert!(matches!(load(&a, "no host"), Err(KeyDirError::Id { .. })));
    for name in [key_dir::KEY, key_dir::GOSSIP_KEYS, key_dir::SECRET] {
        fs::set_permissions(a.join(name), fs::Permissions::from_mode(0o644)).unwrap();
        let error = load(&a, "a").unwrap_err();
        assert!(matches!(&error, KeyDirError::Exposed { path } if path.ends_with(name)), "{error}");
        fs::set_permissions(a.join(name), fs::Permissions::from_mode(0o640)).unwrap();
    }
    load(&a, "a").unwrap();
    for name in [key_dir::CA, key_dir::CERT, key_dir::KEY, key_dir::GOSSIP_KEYS] {
        let kept = fs::read(a.join(name)).unwrap();
        fs::write(a.join(name), "junk").unwrap();
        assert!(load(&a, "a").unwrap_err().to_string().contains(name), "{name}");
        fs::write(a.join(name), kept).unwrap();
    }
    // Files of different nodes and of different clusters.
    fs::copy(b.join(key_dir::KEY), a.join(key_dir::KEY)).unwrap();
    assert!(matches!(load(&a, "a"), Err(KeyDirError::Tls { .. })));
    let (_temporary, foreign) = new_cluster(&["a"]);
    fs::copy(Path::new(&foreign).join("a/ca.pem"), b.join(key_dir::CA)).unwrap();
    assert!(matches!(load(&b, "b"), Err(KeyDirError::Tls { .. })));
    for name in [key_dir::CA, key_dir::CERT, key_dir::KEY, key_dir::GOSSIP_KEYS, key_dir::SECRET] {
        fs::remove_file(a.join(name)).unwrap();
        assert!(matches!(load(&a, "a"), Err(KeyDirError::Read { .. })), "{name}");
        fs::copy(b.join(name), a.join(name)).unwrap();
    }
}

#[test]
fn usage_errors_change_nothing() {
    let (_temporary, dir) = new_cluster(&["a"]);
    let before = fs::read(Path::new(&dir).join("ca.key")).unwrap();
    let (_other, empty) = new_cluster(&["a"]);
    fs::remove_dir_all(Path::new(&empty).join("a")).unwrap();
    let long = "x".repeat(64);
    for (line, message) in [
        (&["init", &dir, "--node", "b"][..], "ca.pem already exists"),
        (&["init", &dir, "--node", "a"], "a already exists"),
        (&["add", &dir, "--node", "a"], "a already exists"),
        (&["add", &dir, "--node", "A"], "duplicate node ID A"),
        (&["add", &dir, "--node", "ca.pem"], "ca.pem already exists"),
        (&["add", &dir, "--node", "b", "b"], "duplicate node ID b"),
        (&["add", &dir, "--node", "../x"], "invalid node ID"),
        (&["add", &dir, "--node", ".."], "invalid node ID"),
        (&["add", &dir, "--node", ""], "invalid node ID"),
        (&["add", &dir, "--node", &long], "invalid node ID"),
        (&["add", &empty, "--node", "b"], "has no node"),
        (&["add", "/nonexistent", "--node", "b"], "/nonexistent is not a directory"),
        (&["rotate", "/nonexistent", "gossip"], "/nonexistent is not a directory"),
        (&["rotate", &dir, "tls"], "invalid value 'tls'"),
        (&["init", &dir], "--node"),
        (&[], "Usage"),
    ] {
        let (code, output) = run(line).unwrap_err();
        assert!(code == 2 && output.contains(message), "{line:?}: {code} {output}");
    }
    assert_eq!(fs::read(Path::new(&dir).join("ca.key")).unwrap(), before);
    assert!(!Path::new(&dir).join("b").exists(), "partial directory left behind");
    for path in ["ca.key", "a/node.key", "a/secret", "a/gossip.keys"] {
        let mode = fs::metadata(Path::new(&dir).join(path)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "{path}");
    }
}

#[test]
fn if_missing_keeps_existing_keys() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path().display().to_string();
    let path = |name: &str| temporary.path().join(name);
    let init = |nodes: &[&str]| run(&[&["init", &dir, "--if-missing", "--node"], nodes].concat());
    assert!(init(&["a", "b"]).unwrap().contains("2 nodes"));
    let files = ["ca.key", "a/node.key", "a/secret", "b/gossip.keys"];
    let before = files.map(|name| fs::read(path(name)).unwrap());
    assert!(init(&["a", "b"]).unwrap().contains("nothing changed"));
    assert!(init(&["a", "b", "c"]).unwrap().contains("1 node:"));
    assert_eq!(files.map(|name| fs::read(path(name)).unwrap()), before);
    let [a, c] = ["a", "c"].map(|id| load(&path(id), id).unwrap());
    handshake(&a, &c, "c").unwrap();
    // Certificates from a new CA would not be trusted by the existing nodes.
    fs::remove_file(path("ca.pem")).unwrap();
    fs::remove_file(path("ca.key")).unwrap();
    assert!(init(&["a", "d"]).unwrap_err().1.contains("a already exists"));
}

#[test]
fn gossip_keys_rotate_in_three_steps() {
    let (_temporary, dir) = new_cluster(&["a", "b"]);
    let keys = || {
        let [a, b] = ["a", "b"].map(|id| KeyRing::load(&Path::new(&dir).join(id).join("gossip.keys")).unwrap());
        assert_eq!(a, b);
        a.keys().to_vec()
    };
    let old = keys();
    let rotate = |more: &[&str]| run(&[&["rotate", &dir, "gossip"], more].concat());
    assert_eq!(rotate(&["--step", "use"]).unwrap_err().1, "--step use is out of order: the next step is add");
    assert!(rotate(&[]).unwrap().contains("SIGHUP.\nThen run: tidings cluster keys rotate"));
    let added = keys();
    assert_eq!((added.len(), added[0]), (2, old[0]));
    assert!(
        rotate(&["--step", "add"]).is_err() && rotate(&["--step", "drop"]).is_err(),
        "only the use step may follow add"
    );
    rotate(&["--step", "use"]).unwrap();
    assert_eq!(keys(), [added[1], added[0]]);
    assert!(rotate(&["--step", "use"]).is_err());
    run(&["add", &dir, "--node", "c"]).unwrap();
    assert!(rotate(&[]).unwrap().contains("complete"));
    assert_eq!(keys(), [added[1]]);
    assert_eq!(KeyRing::load(&Path::new(&dir).join("c/gossip.keys")).unwrap().keys(), keys());
    load(&Path::new(&dir).join("a"), "a").unwrap();

    // Hand-edited files have no step marker.
    for id in ["a", "b", "c"] {
        let text = format!("{}\n{}\n", "01".repeat(32), "02".repeat(32));
        fs::write(Path::new(&dir).join(id).join("gossip.keys"), text).unwrap();
    }
    assert!(rotate(&[]).unwrap_err().1.contains("specify --step"));
    rotate(&["--step", "use"]).unwrap();
    assert_eq!(keys(), [[2; 32], [1; 32]]);
    // An interrupted run leaves the nodes with different files.
    fs::write(Path::new(&dir).join("b/gossip.keys"), "03".repeat(32)).unwrap();
    assert!(rotate(&[]).unwrap_err().1.contains("differ: an earlier run was interrupted"));
}

#[test]
fn connection_id_rotation_keeps_placement_key() {
    let (_temporary, dir) = new_cluster(&["a", "b"]);
    let first = secret(&dir, "a");
    let mut seen = vec![first.connection_ids.clone()];
    for _ in 0..3 {
        run(&["rotate", &dir, "connection-ids"]).unwrap();
        let [a, b] = ["a", "b"].map(|id| secret(&dir, id));
        assert_eq!((a.placement, &a.connection_ids), (first.placement, &b.connection_ids));
        seen.push(a.connection_ids);
    }
    let old = seen[0][0];
    let new = seen[1][1];
    assert_ne!(old, new);
    assert_eq!(seen, [vec![old], vec![old, new], vec![new, old], vec![new]]);
}

/// Whether `by` accepts the certificate in the directory of `id`.
fn verify(by: &KeyDir, dir: &str, id: &str) -> Result<(), rustls::Error> {
    let certificate = CertificateDer::from_pem_file(Path::new(dir).join(id).join(key_dir::CERT)).unwrap();
    by.verifier.verify(&certificate, &id.into(), SystemClock::start().now())
}

#[test]
fn certificates_expire_and_are_renewed() {
    let (_temporary, dir) = new_cluster(&["a", "b"]);
    let path = |id: &str| Path::new(&dir).join(id);
    let a = load(&path("a"), "a").unwrap();
    let now = SystemClock::start().now();
    let days_left = |keys: &KeyDir| {
        let left = keys.verifier.own_expiry(now).duration_since(now.wall_time()).unwrap();
        (left.as_secs() + 60) / (24 * 3600)
    };
    assert_eq!(days_left(&a), 365);

    let before = [key_dir::CERT, key_dir::KEY].map(|name| fs::read(path("b").join(name)).unwrap());
    let output = run(&["renew", &dir, "--node", "a", "--days", "30"]).unwrap();
    assert!(output.contains("1 certificate (validity: 30 days)") && output.contains("reloads them"), "{output}");
    assert_eq!([key_dir::CERT, key_dir::KEY].map(|name| fs::read(path("b").join(name)).unwrap()), before);
    let renewed = load(&path("a"), "a").unwrap();
    assert_eq!(days_left(&renewed), 30);
    handshake(&renewed, &load(&path("b"), "b").unwrap(), "b").unwrap();
    assert!(run(&["renew", &dir]).unwrap().contains("2 certificates"));
    assert!(run(&["renew", &dir, "--node", "c"]).unwrap_err().1.contains("has no node.pem"));

    let late = tidings_common::clock::Now { wall_millis: now.wall_millis + 100 * 365 * 24 * 3_600_000, ..now };
    let certificate = CertificateDer::from_pem_file(path("b").join(key_dir::CERT)).unwrap();
    assert!(a.verifier.verify(&certificate, &"b".into(), late).is_err());
}

#[test]
fn revocation_is_enforced_and_permanent() {
    let (_temporary, dir) = new_cluster(&["a", "b", "c"]);
    let path = |id: &str| Path::new(&dir).join(id);
    let stolen = tempfile::tempdir().unwrap();
    let stolen = stolen.path().display().to_string();
    fs::create_dir(Path::new(&stolen).join("b")).unwrap();
    fs::copy(path("b").join(key_dir::CERT), Path::new(&stolen).join("b").join(key_dir::CERT)).unwrap();
    // Certificates issued after the theft may have been copied too, so they are also revoked.
    run(&["renew", &dir, "--node", "b"]).unwrap();
    let running = load(&path("a"), "a").unwrap();
    verify(&running, &dir, "b").unwrap();
    assert!(run(&["revoke", &dir, "--node", "x"]).unwrap_err().1.contains("for node x"));

    let output = run(&["revoke", &dir, "--node", "b"]).unwrap();
    assert!(output.contains("Revoked 2 certificates of b"), "{output}");
    let a = load(&path("a"), "a").unwrap();
    for of in [&dir, &stolen] {
        let error = verify(&a, of, "b").unwrap_err();
        assert_eq!(error, rustls::CertificateError::Revoked.into());
    }
    verify(&a, &dir, "c").unwrap();
    assert!(matches!(load(&path("b"), "b"), Err(KeyDirError::Tls { .. })), "a revoked node must not start");

    // A running node accepts a CRL from another node, and an older CRL does not undo a newer one.
    let now = SystemClock::start().now();
    let first = a.verifier.lists();
    assert!(first.iter().all(|list| running.verifier.add_list(list, now)));
    assert!(verify(&running, &dir, "b").is_err());
    run(&["revoke", &dir, "--node", "c"]).unwrap();
    let later = load(&path("a"), "a").unwrap();
    assert!(verify(&later, &dir, "b").is_err() && verify(&later, &dir, "c").is_err());
    assert!(later.verifier.add_list(&first[0], now) && verify(&later, &dir, "c").is_err());

    // CRLs from another CA and corrupt CRLs are rejected.
    let (_foreign, foreign) = new_cluster(&["a", "b"]);
    run(&["revoke", &foreign, "--node", "b"]).unwrap();
    let theirs = load(&Path::new(&foreign).join("a"), "a").unwrap().verifier.lists();
    assert!(!later.verifier.add_list(&theirs[0], now));
    let mut broken = first[0].clone();
    *broken.last_mut().unwrap() ^= 1;
    assert!(!later.verifier.add_list(&broken, now) && !later.verifier.add_list(b"", now));

    // A renewed node is readmitted, and nodes added later receive the CRL.
    assert!(run(&["renew", &dir, "--node", "b"]).is_ok());
    verify(&load(&path("a"), "a").unwrap(), &dir, "b").unwrap();
    run(&["add", &dir, "--node", "d"]).unwrap();
    assert!(verify(&load(&path("d"), "d").unwrap(), &stolen, "b").is_err());
}

#[test]
fn authority_rotates_without_downtime() {
    let (_temporary, dir) = new_cluster(&["a", "b"]);
    let path = |id: &str| Path::new(&dir).join(id);
    let rotate = |more: &[&str]| run(&[&["rotate", &dir, "authority"], more].concat());
    run(&["add", &dir, "--node", "thief"]).unwrap();
    let thief = fs::read(path("thief").join(key_dir::CERT)).unwrap();
    run(&["revoke", &dir, "--node", "thief"]).unwrap();
    fs::remove_dir_all(path("thief")).unwrap();

    // Nodes that are one step apart can connect in both directions.
    let load_b = || load(&path("b"), "b").unwrap();
    let mut old = load_b();
    assert!(rotate(&["--step", "use"]).unwrap_err().1.contains("the next step is add"));
    for step in ["add", "use", "drop"] {
        let output = rotate(&["--step", step]).unwrap();
        assert!(output.contains(step), "{output}");
        let new = load(&path("a"), "a").unwrap();
        handshake(&new, &old, "b").unwrap();
        handshake(&old, &new, "a").unwrap();
        old = load_b();
        let thief = CertificateDer::from_pem_slice(&thief).unwrap();
        assert!(new.verifier.verify(&thief, &"thief".into(), SystemClock::start().now()).is_err(), "{step}");
        for name in ["ca.key", "ca.next.key", "ca.old.key"] {
            let file = Path::new(&dir).join(name);
            assert!(!file.exists() || fs::metadata(file).unwrap().permissions().mode() & 0o777 == 0o600);
        }
    }
    // The old authority is gone.
    run(&["add", &dir, "--node", "c"]).unwrap();
    handshake(&load(&path("c"), "c").unwrap(), &old, "b").unwrap();
    let thief = CertificateDer::from_pem_slice(&thief).unwrap();
    let error = old.verifier.verify(&thief, &"thief".into(), SystemClock::start().now()).unwrap_err();
    assert!(!matches!(error, rustls::Error::InvalidCertificate(rustls::CertificateError::Revoked)), "{error}");
    assert!(!Path::new(&dir).join("ca.old.key").exists() && !Path::new(&dir).join("ca.next.pem").exists());
}

#[test]
fn bootstrapped_keys_are_not_rotated() {
    let temporary = tempfile::tempdir().unwrap();
    pki::bootstrap(temporary.path(), &[7; 32], "a", DAY).unwrap();
    for key in ["gossip", "connection-ids", "authority", "placement"] {
        let (code, error) = run(&["rotate", temporary.path().to_str().unwrap(), key]).unwrap_err();
        assert!(code == 2 && error.contains("bootstrap them with a new secret"), "{key}: {error}");
    }
}

#[test]
fn rotation_skips_revoked_nodes() {
    let (_temporary, dir) = new_cluster(&["a", "b"]);
    let load = |id| load(&Path::new(&dir).join(id), id);
    let files = [key_dir::CA, key_dir::CERT, key_dir::KEY, key_dir::GOSSIP_KEYS, key_dir::SECRET];
    let read = || files.map(|name| fs::read(Path::new(&dir).join("b").join(name)).unwrap());
    run(&["revoke", &dir, "--node", "b"]).unwrap();
    let stolen = read();
    for (key, step) in [("gossip", "add"), ("connection-ids", "add"), ("authority", "add"), ("authority", "use")] {
        assert!(run(&["rotate", &dir, key, "--step", step]).unwrap().contains("Updated 1 node."));
        assert!(read() == stolen && verify(&load("a").unwrap(), &dir, "b").is_err(), "{key} {step}");
    }
    run(&["renew", &dir, "--node", "b"]).unwrap();
    let [a, b] = ["a", "b"].map(|id| load(id).unwrap());
    assert!(a.gossip == b.gossip && secret(&dir, "a").connection_ids == secret(&dir, "b").connection_ids);
    handshake(&a, &b, "b").unwrap();
}

#[test]
fn automatic_renewal_skips_revoked_nodes() {
    let (_temporary, dir) = new_cluster(&["a", "b"]);
    run(&["revoke", &dir, "--node", "b"]).unwrap();
    let valid = Duration::from_secs(10 * 365 * 24 * 3600);
    assert_eq!(pki::renew_due(Path::new(&dir), &["a".into(), "b".into()], valid).unwrap(), ["a"]);
}

#[test]
fn rotates_when_all_nodes_are_revoked() {
    let (_temporary, dir) = new_cluster(&["a", "b"]);
    run(&["revoke", &dir, "--node", "a", "b"]).unwrap();
    let read = || fs::read(Path::new(&dir).join("a").join(key_dir::GOSSIP_KEYS)).unwrap();
    let before = read();
    assert!(run(&["rotate", &dir, "gossip"]).unwrap().contains("Updated 2 nodes."));
    assert!(read() != before);
}

/// Container volumes are mount points, which cannot be replaced by a rename.
#[test]
fn fills_existing_directories_in_place() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path().display().to_string();
    let nodes = ["a", "b", "c"];
    let path = |id: &str| temporary.path().join(id);
    for id in nodes.iter() {
        fs::create_dir(path(id)).unwrap();
    }
    let inodes = || nodes.map(|id| fs::metadata(path(id)).unwrap().ino());
    let before = inodes();
    assert!(run(&["init", "--if-missing", &dir, "--node", "a", "b"]).unwrap().contains("2 nodes"));
    assert!(run(&["init", "--if-missing", &dir, "--node", "a", "b"]).unwrap().contains("nothing changed"));
    run(&["add", &dir, "--node", "c"]).unwrap();
    run(&["revoke", &dir, "--node", "c"]).unwrap();
    for line in [&["renew", &dir][..], &["rotate", &dir, "gossip"], &["rotate", &dir, "authority"]] {
        run(line).unwrap();
        let [a, b] = ["a", "b"].map(|id| load(&path(id), id).unwrap());
        handshake(&a, &b, "b").unwrap();
        assert!(a.gossip == b.gossip && verify(&a, &dir, "c").is_err(), "{line:?}");
    }
    assert_eq!(inodes(), before);
    assert_eq!(fs::read_dir(path("a")).unwrap().count(), 7, "temporary files left behind");
}

#[test]
fn if_missing_completes_interrupted_run() {
    let (_temporary, dir) = new_cluster(&["a", "b"]);
    let path = |id: &str| Path::new(&dir).join(id);
    let init = || run(&["init", "--if-missing", &dir, "--node", "a", "b"]);
    // The certificate is written last.
    for unfinished in [&["b"][..], &["a", "b"]] {
        for id in unfinished {
            fs::remove_file(path(id).join(key_dir::CERT)).unwrap();
            fs::remove_file(path(id).join(key_dir::SECRET)).unwrap();
            fs::create_dir(path(id).join("new")).unwrap();
        }
        assert!(init().unwrap().contains(&format!("Created keys for {} node", unfinished.len())));
        let [a, b] = ["a", "b"].map(|id| load(&path(id), id).unwrap());
        handshake(&a, &b, "b").unwrap();
        assert!(a.gossip == b.gossip && secret(&dir, "a").placement == secret(&dir, "b").placement);
    }
    // A directory with unrelated files must not be touched.
    fs::remove_file(path("b").join(key_dir::CERT)).unwrap();
    fs::write(path("b").join("notes"), "").unwrap();
    assert!(init().unwrap_err().1.contains("b already exists"));
}
