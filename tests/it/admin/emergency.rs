//! Emergency mode, the public statistics pages and client statistics.

use serde_json::json;
use tempfile::TempDir;
use tidings_protocol::Event;
use tidings_testkit::http;
use tidings_testkit::openapi::violations;
use tidings_testkit::wait::eventually;

use super::acl::{node_with_token, send};
use super::{announce, get, get_json, node, scrape, settings};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn emergency_needs_token_and_survives_restart() {
    let dir = TempDir::new().unwrap();
    let (running, admin, token) = node_with_token(&dir).await;
    let (_, document) = get_json(admin, "/api/v1/openapi.json").await;
    let interval = |tracker| {
        let reply = tokio::task::block_in_place(|| http::announce(tracker, &[7; 20], 7000, "")).text();
        let (_, rest) = reply.split_once("8:intervali").unwrap();
        rest.split_once('e').unwrap().0.parse::<u32>().unwrap()
    };
    let usual = 1620..=1980;
    assert!(usual.contains(&interval(running.addrs().http[0])));

    let begin = json!({ "duration_seconds": 600, "author": "ann", "reason": "flood" }).to_string();
    let line = "POST /api/v1/emergency";
    assert_eq!(send(admin, line, "", &begin).0, 401);
    let (status, response) = send(admin, line, &token, &begin);
    assert_eq!((status, &response["active"], &response["reason"]), (200, &true.into(), &"flood".into()), "{response}");
    assert_eq!(violations(&document, "/api/v1/emergency", &response), Vec::<String>::new());
    assert!((3240..=3960).contains(&interval(running.addrs().http[0])));
    assert_eq!(scrape(admin).await["tidings_emergency_mode"], 1.0);
    let (_, nodes) = get_json(admin, "/api/v1/nodes").await;
    assert_eq!(nodes["conditions"][0]["name"], "emergency_mode", "{nodes:#}");
    let too_long = json!({ "duration_seconds": 90_000, "author": "ann", "reason": "flood" }).to_string();
    assert_eq!(send(admin, line, &token, &too_long).0, 400);
    running.stop().await;

    let (running, admin, token) = node_with_token(&dir).await;
    assert_eq!(get_json(admin, "/api/v1/emergency").await.1["active"], true);
    let end = json!({ "duration_seconds": 0, "author": "bob", "reason": "over" }).to_string();
    assert_eq!(send(admin, line, &token, &end).1["active"], false);
    assert!(usual.contains(&interval(running.addrs().http[0])));
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn public_statistics_are_opt_in() {
    let (running, _) = node(settings()).await;
    let page = |tracker, path| tokio::task::block_in_place(|| http::get(tracker, path));
    assert_eq!(page(running.addrs().http[0], "/stats.json").status, 404);
    running.stop().await;

    let mut settings = settings();
    settings.announce.public_stats = true;
    let (running, admin) = node(settings).await;
    let tracker = running.addrs().http[0];
    announce(&running, 1000, 3, Event::Started, false).await;
    announce(&running, 2000, 1, Event::None, true).await;
    tokio::task::block_in_place(|| {
        for port in 0..200 {
            http::announce(tracker, &[7; 20], 7000 + port, "");
        }
    });
    eventually("the owners publish their totals", async || {
        get_json(admin, "/api/v1/nodes").await.1["nodes"][0]["report"]["peers"] == 204
    })
    .await;
    let statistics = page(tracker, "/stats.json").json();
    let figures = ["torrents", "peers", "seeders", "leechers"].map(|name| statistics[name].as_u64().unwrap());
    assert_eq!(figures, [2, 204, 1, 203], "{statistics:#}");
    assert_eq!(statistics["programs"]["transmission"], 1.0, "{statistics:#}");
    let html = page(tracker, "/stats");
    assert!(html.head.contains("text/html") && html.text().contains("<td>204</td>"), "{}", html.text());

    let (_, clients) = get_json(admin, "/api/v1/clients").await;
    assert!(clients["busiest"][0]["client"].as_str().unwrap().starts_with("keyed-"), "{clients:#}");
    assert!(!get(admin, "/api/v1/clients").await.1.contains("127.0.0.1"));
    assert!(scrape(admin).await["tidings_client_announces_total{program=\"transmission\"}"] > 0.0);
    running.stop().await;
}
