//! The console as a browser gets it, with and without JavaScript.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use rustix::process::Signal;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::http;
use tidings_testkit::wait::wait_until;

use super::{NODES, cluster};

const VIEWS: [&str; 6] = ["", "partitions", "network", "swarms", "events", "traces"];

fn ops(cluster: &Cluster, node: &str) -> SocketAddr {
    SocketAddr::new(cluster.network.ip(node).into(), 7070)
}

#[test]
fn the_console_shows_the_cluster_and_its_trouble() {
    let mut cluster = cluster();
    let ops = ops(&cluster, "us-1");
    let redirect = http::get(ops, "/");
    assert!(redirect.status == 303 && redirect.head.contains("location: /console/"), "{}", redirect.head);

    // ---- Pages ----
    wait_until("all is well", || http::get(ops, "/console/").text().contains("every partition has all its copies"));
    for view in VIEWS {
        let page = http::get(ops, &format!("/console/{view}"));
        let (head, text) = (&page.head, page.text());
        assert_eq!(page.status, 200, "{view}: {head}");
        for header in ["content-security-policy: default-src 'none'", "frame-ancestors 'none'", "nosniff", "text/html"]
        {
            assert!(head.contains(header), "{view}: {header} is not in {head}");
        }
        assert!(
            !text.contains("http:") && !text.contains("https:") && !text.contains("//"),
            "{view} loads from elsewhere"
        );
        assert!(!text.contains("style=") && !text.contains("<style") && !text.contains("onclick"), "{view} is inline");
        assert!(text.contains(r#"<html lang="en">"#) && text.contains(r#"name="viewport""#) && text.contains("<h1>"));
        assert_eq!(text.matches(r#"aria-current="page""#).count(), 1, "{view}");
        for asset in text.split(['"']).filter(|part| part.starts_with("/console/") && !part.contains("/live/")) {
            assert_eq!(http::get(ops, asset).status / 100, 2, "{view} links to {asset}");
        }
    }
    for (view, part) in [("", "Announces/s"), ("partitions", "<svg"), ("network", "By region")] {
        let text = http::get(ops, &format!("/console/{view}")).text();
        assert!(NODES.iter().all(|node| text.contains(node)) && text.contains(part), "{view}: {text}");
    }

    // ---- A look-up ----
    assert_eq!(http::announce(cluster.announce("us-1"), &[7; 20], 1000, "").status, 200);
    let found = http::get(ops, &format!("/console/swarms?hash={}", "07".repeat(20))).text();
    assert!(found.contains("Partition") && found.contains("us-1") && !found.contains("127."), "{found}");
    let hostile = http::get(ops, "/console/swarms?hash=%3Cscript%3E").text();
    assert!(hostile.contains("&lt;script&gt;") && hostile.contains("40 hexadecimal digits"), "{hostile}");

    // ---- Streams ----
    let mut stream = open_stream(ops, "");
    let first = read_until(&mut stream, "Announces/s");
    assert!(first.contains("200 ok") && first.contains("text/event-stream"), "{first}");
    let mut others: Vec<_> = (0..30).map(|_| open_stream(ops, "events")).collect();
    let heads = others.iter_mut().map(|stream| read_until(stream, "\r\n\r\n"));
    let refused = heads.filter(|head| head.contains("503 service unavailable")).count();
    assert!(refused > 0, "streams have a bound");
    // Streams leave room for others.
    assert_eq!(http::get(ops, "/healthz").status, 200);
    drop((stream, others));

    // ---- Trouble ----
    cluster.signal("eu-2", Signal::KILL);
    wait_until("the page says so", || http::get(ops, "/console/").text().contains("eu-2 is down"));
    wait_until("a stream says so, once there is room for it", || {
        let mut stream = open_stream(ops, "");
        let head = read_until(&mut stream, "\r\n\r\n");
        !head.contains("503 service unavailable") && (head + &read_until(&mut stream, "</ul>")).contains("eu-2 is down")
    });
    wait_until("so do the events", || http::get(ops, "/console/events").text().contains("member_down"));
}

pub(super) fn open_stream(ops: SocketAddr, view: &str) -> TcpStream {
    let mut stream = TcpStream::connect(ops).unwrap();
    stream.set_read_timeout(Some(std::time::Duration::from_secs(30))).unwrap();
    write!(stream, "GET /console/live/{view} HTTP/1.1\r\nhost: {ops}\r\n\r\n").unwrap();
    stream
}

/// Reads a stream until this text has come, and returns everything in lower case.
fn read_until(stream: &mut TcpStream, text: &str) -> String {
    let mut all = String::new();
    let mut buffer = [0; 4096];
    while !all.contains(text) {
        let read = stream.read(&mut buffer).unwrap();
        assert!(read > 0, "the stream ends before {text:?}: {all}");
        all += &String::from_utf8_lossy(&buffer[..read]);
    }
    all.to_lowercase()
}
