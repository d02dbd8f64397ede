//! Emergency mode, the public statistics pages and client statistics.

use serde_json::json;
use tempfile::TempDir;
use tidings_protocol::Event;
use tidings_testkit::http;
use tidings_testkit::openapi::violations;
use tidings_testkit::wait::wait_until;

use super::acl::{node_with_token, send};
use super::{announce, get, get_json, node, scrape, settings};

#[test]
fn emergency_needs_token_and_survives_restart() {
    let dir = TempDir::new().unwrap();
    let (running, admin, token) = node_with_token(&dir);
    let (_, document) = get_json(admin, "/api/v1/openapi.json");
    let interval = |tracker| http::announce(tracker, &[7; 20], 7000, "&event=paused").int("interval");
    let usual = 1620..=1980;
    assert!(usual.contains(&interval(running.http())));

    let begin = json!({ "duration_seconds": 600, "author": "ann", "reason": "flood" }).to_string();
    let line = "POST /api/v1/emergency";
    assert_eq!(send(admin, line, "", &begin).0, 401);
    let (status, response) = send(admin, line, &token, &begin);
    assert_eq!((status, &response["active"], &response["reason"]), (200, &true.into(), &"flood".into()), "{response}");
    assert_eq!(violations(&document, "/api/v1/emergency", &response), Vec::<String>::new());
    assert!((3240..=3960).contains(&interval(running.http())));
    assert_eq!(scrape(admin)["tidings_emergency_mode"], 1.0);
    let (_, nodes) = get_json(admin, "/api/v1/nodes");
    assert_eq!(nodes["conditions"][0]["name"], "emergency_mode", "{nodes:#}");
    let too_long = json!({ "duration_seconds": 90_000, "author": "ann", "reason": "flood" }).to_string();
    assert_eq!(send(admin, line, &token, &too_long).0, 400);
    running.stop();

    let (running, admin, token) = node_with_token(&dir);
    assert_eq!(get_json(admin, "/api/v1/emergency").1["active"], true);
    let end = json!({ "duration_seconds": 0, "author": "bob", "reason": "over" }).to_string();
    assert_eq!(send(admin, line, &token, &end).1["active"], false);
    assert!(usual.contains(&interval(running.http())));
}

#[test]
fn public_statistics_are_opt_in() {
    let (running, _) = node(settings());
    assert_eq!(http::get(running.http(), "/stats.json").status, 404);
    running.stop();

    let mut settings = settings();
    settings.set("announce.public_stats", "true").unwrap();
    let (running, admin) = node(settings);
    let tracker = running.http();
    announce(&running, 1000, 3, Event::Started, false);
    announce(&running, 2000, 1, Event::None, true);
    for port in 0..200 {
        http::announce(tracker, &[7; 20], 7000 + port, "");
    }
    wait_until("the owners publish their totals", || {
        get_json(admin, "/api/v1/nodes").1["nodes"][0]["report"]["peers"] == 204
    });
    let statistics = http::get(tracker, "/stats.json").json();
    let figures = ["torrents", "peers", "seeders", "leechers"].map(|name| statistics[name].as_u64().unwrap());
    assert_eq!(figures, [2, 204, 1, 203], "{statistics:#}");
    assert_eq!(statistics["programs"]["transmission"], 1.0, "{statistics:#}");
    let html = http::get(tracker, "/stats");
    assert!(html.head.contains("text/html") && html.text().contains("<td>204</td>"), "{}", html.text());

    let (_, clients) = get_json(admin, "/api/v1/clients");
    assert!(clients["busiest"][0]["client"].as_str().unwrap().starts_with("keyed-"), "{clients:#}");
    assert!(!get(admin, "/api/v1/clients").1.contains("127.0.0.1"));
    assert!(scrape(admin)["tidings_client_announces_total{program=\"transmission\"}"] > 0.0);
}
