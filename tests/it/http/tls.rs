//! TLS and plain HTTP on one port.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;

use ipnet::IpNet;
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::kx_group::{SECP256R1, SECP384R1, X25519};
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, HandshakeKind};
use tidings_config::Settings;
use tidings_telemetry::outcome::{Action, Reason};
use tidings_testkit::http::Connection;
use tidings_testkit::tls;
use tidings_testkit::wait::wait_until;
use tidings_tracker::access::{Access, Emergency, FileLists};
use tidings_tracker::frontend::http::{HttpContext, Tls};

use super::harness::{HASH, Tracker, context, options};

/// Starts a frontend with a new certificate, and returns both.
fn start() -> (Tracker, CertificateDer<'static>) {
    let directory = tempfile::tempdir().unwrap();
    let root = tls::self_signed(directory.path(), "localhost");
    (tracker(directory.path()), root)
}

fn tracker(directory: &Path) -> Tracker {
    tracker_with(context(options()), directory)
}

fn tracker_with(mut context: HttpContext, directory: &Path) -> Tracker {
    let tls = Tls::load(&directory.join("cert.pem"), &directory.join("key.pem")).unwrap();
    context.tls = Some(Arc::new(tls));
    Tracker::with(context)
}

fn client_config(root: &CertificateDer<'static>) -> ClientConfig {
    tls::client_config([root.clone()], tidings_common::tls::client_provider())
}

/// Announces by HTTPS, trusting only `root`.
fn announce(tracker: &Tracker, root: &CertificateDer<'static>) -> std::io::Result<Vec<u8>> {
    announce_over(TcpStream::connect(tracker.addr).unwrap(), root)
}

fn announce_over(stream: TcpStream, root: &CertificateDer<'static>) -> std::io::Result<Vec<u8>> {
    let mut stream = tls::connect(client_config(root), "localhost", stream);
    write!(stream, "GET /announce?info_hash={HASH}&port=1001&left=0 HTTP/1.0\r\n\r\n")?;
    let mut reply = Vec::new();
    stream.read_to_end(&mut reply)?;
    Ok(reply)
}

#[test]
fn tls_and_plain_http_on_one_port() {
    let (tracker, root) = start();
    let reply = announce(&tracker, &root).unwrap();
    assert!(reply.starts_with(b"HTTP/1.0 200"), "{}", reply.escape_ascii());
    assert_eq!(tracker.get(&format!("/announce?info_hash={HASH}&port=2&left=0")).int("complete"), 2);
}

fn handshake(tracker: &Tracker, config: ClientConfig) -> ClientConnection {
    let mut connection = ClientConnection::new(Arc::new(config), "localhost".try_into().unwrap()).unwrap();
    connection.complete_io(&mut TcpStream::connect(tracker.addr).unwrap()).unwrap();
    connection
}

#[test]
fn first_key_share_of_common_clients_is_accepted() {
    let (tracker, root) = start();
    // The client sends a share for the first group. Our own clients offer the same groups as OpenSSL 3.0.
    for kx_groups in [
        tidings_common::tls::client_provider().kx_groups.clone(),
        vec![X25519, SECP384R1],
        vec![SECP256R1, SECP384R1, X25519],
        vec![X25519],
        vec![SECP256R1],
    ] {
        let first = kx_groups[0].name();
        let provider = CryptoProvider { kx_groups, ..Arc::unwrap_or_clone(tidings_common::tls::client_provider()) };
        let connection = handshake(&tracker, tls::client_config([root.clone()], Arc::new(provider)));
        assert_eq!(connection.negotiated_key_exchange_group().unwrap().name(), first);
        assert_eq!(connection.handshake_kind(), Some(HandshakeKind::Full), "no HelloRetryRequest");
    }
}

#[test]
fn client_without_a_common_group_gets_an_alert() {
    let (tracker, root) = start();
    let provider =
        CryptoProvider { kx_groups: vec![SECP384R1], ..Arc::unwrap_or_clone(tidings_common::tls::client_provider()) };
    let config = Arc::new(tls::client_config([root.clone()], Arc::new(provider)));
    let mut connection = ClientConnection::new(config, ServerName::try_from("localhost").unwrap()).unwrap();
    let error = connection.complete_io(&mut tracker.connect().stream).unwrap_err();
    assert!(error.to_string().contains("HandshakeFailure"), "{error}");
    wait_until("it is counted", || tracker.counted(Action::Handshake, Reason::TlsIncompatible) == 1);
}

#[test]
fn client_that_offers_both_versions_gets_http_2_only_if_it_is_preferred() {
    let directory = tempfile::tempdir().unwrap();
    let root = tls::self_signed(directory.path(), "localhost");
    for (setting, expected) in [(Settings::default().tls.http2, &b"http/1.1"[..]), (true, b"h2")] {
        let tls = Tls::load(&directory.path().join("cert.pem"), &directory.path().join("key.pem")).unwrap();
        let tracker = Tracker::with(HttpContext { tls: Some(Arc::new(tls.with_http2(setting))), ..context(options()) });
        let mut config = client_config(&root);
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        assert_eq!(handshake(&tracker, config).alpn_protocol(), Some(expected));
    }
}

#[test]
fn client_that_offers_only_http_2_is_served() {
    let (tracker, root) = start();
    let mut config = client_config(&root);
    config.alpn_protocols = vec![b"h2".to_vec()];
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let stream = tokio::net::TcpStream::connect(tracker.addr).await.unwrap();
        let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
        let stream = connector.connect(ServerName::try_from("localhost").unwrap(), stream).await.unwrap();
        assert_eq!(stream.get_ref().1.alpn_protocol(), Some(&b"h2"[..]));
        let io = hyper_util::rt::TokioIo::new(stream);
        let executor = hyper_util::rt::TokioExecutor::new();
        let (mut sender, connection) =
            hyper::client::conn::http2::handshake::<_, _, String>(executor, io).await.unwrap();
        tokio::spawn(connection);
        let url = format!("https://localhost/announce?info_hash={HASH}&port=1001&left=0");
        let reply = sender.send_request(hyper::Request::get(url).body(String::new()).unwrap()).await.unwrap();
        assert_eq!(reply.status().as_u16(), 200);
    });
}

#[test]
fn reloads_certificate_without_restart() {
    let directory = tempfile::tempdir().unwrap();
    let old = tls::self_signed(directory.path(), "localhost");
    let tracker = tracker(directory.path());
    announce(&tracker, &old).unwrap();

    let new = tls::self_signed(directory.path(), "localhost");
    tracker.context.tls.as_ref().unwrap().reload().unwrap();
    announce(&tracker, &new).unwrap();
    announce(&tracker, &old).unwrap_err();

    std::fs::write(directory.path().join("key.pem"), "broken").unwrap();
    tracker.context.tls.as_ref().unwrap().reload().unwrap_err();
    announce(&tracker, &new).unwrap();
}

#[test]
fn failed_handshake_is_isolated_and_counted() {
    let (tracker, root) = start();
    let mut client = tracker.connect();
    client.send([0x16, 3, 1, 0, 4, 1, 2, 3, 4]);
    let _ = client.stream.read_to_end(&mut Vec::new());
    announce(&tracker, &root).unwrap();
    let counted = [Reason::BadHandshake, Reason::Served].map(|reason| tracker.counted(Action::Handshake, reason));
    assert_eq!(counted, [1, 1]);
}

#[test]
fn only_a_client_that_names_the_server_can_reject_its_certificate() {
    let directory = tempfile::tempdir().unwrap();
    let other_root = tls::self_signed(directory.path(), "localhost");
    tls::self_signed(directory.path(), "localhost");
    let tracker = tracker(directory.path());
    let config = Arc::new(client_config(&other_root));
    for (name, reason) in [("localhost", Reason::CertificateRejected), ("127.0.0.1", Reason::BadHandshake)] {
        let client = || ClientConnection::new(config.clone(), name.try_into().unwrap()).unwrap();
        client().complete_io(&mut tracker.connect().stream).unwrap_err();
        wait_until("the alert is counted", || tracker.counted(Action::Handshake, reason) == 1);
    }
}

#[test]
fn hanging_up_without_an_alert_rejects_no_certificate() {
    let directory = tempfile::tempdir().unwrap();
    let config = Arc::new(client_config(&tls::self_signed(directory.path(), "localhost")));
    let tracker = tracker(directory.path());
    let mut client = ClientConnection::new(config, "localhost".try_into().unwrap()).unwrap();
    client.write_tls(&mut tracker.connect().stream).unwrap();
    wait_until("it is counted", || tracker.counted(Action::Handshake, Reason::HandshakeAbandoned) == 1);
}

#[test]
fn handshake_without_a_certificate_is_counted() {
    let directory = tempfile::tempdir().unwrap();
    let tracker = Tracker::with(HttpContext { tls: Some(Arc::new(Tls::shared().unwrap())), ..context(options()) });
    announce(&tracker, &tls::self_signed(directory.path(), "localhost")).unwrap_err();
    wait_until("it is counted", || tracker.counted(Action::Handshake, Reason::NoCertificate) == 1);
}

#[test]
fn rate_limits_handshakes_per_client() {
    let directory = tempfile::tempdir().unwrap();
    let root = tls::self_signed(directory.path(), "localhost");
    let mut options = options();
    options.proxies.trusted = vec!["127.0.7.4/32".parse().unwrap()];
    let mut settings = Settings::default();
    // The burst is a handshake and its announce.
    for (key, value) in [("requests_per_second", "1"), ("burst", "2s"), ("exempt_networks", "[]")] {
        settings.set(&format!("rate_limit.{key}"), value).unwrap();
    }
    let blocked = ["127.0.7.3/32".parse::<IpNet>().unwrap()].into_iter().collect();
    let lists = FileLists { blocked, ..FileLists::default() };
    let mut context = context(options);
    context.access = Arc::new(Access::new(lists, &settings, 9, Arc::new(Emergency::new(&settings))));
    let tracker = tracker_with(context, directory.path());
    let announce_from =
        |host: u8| announce_over(Connection::from_address([127, 0, 7, host], tracker.addr).stream, &root);

    // The quota refills by one handshake per second.
    let served = (0..100).take_while(|_| announce_from(1).is_ok()).count();
    assert!((1..100).contains(&served), "{served} handshakes in a row");
    announce_from(2).unwrap();
    announce_from(3).unwrap_err();
    // Proxies are exempt: their clients are limited per request.
    for _ in 0..5 {
        assert!(announce_from(4).unwrap().starts_with(b"HTTP/1.0 200"));
    }

    let rejected =
        [Reason::ClientRateLimit, Reason::BlockedNetwork].map(|reason| tracker.counted(Action::Handshake, reason));
    assert_eq!((rejected, tracker.counted(Action::Handshake, Reason::BadHandshake)), ([1, 1], 0));
}
