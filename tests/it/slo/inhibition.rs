//! Tests the shipped inhibition rules against a real Alertmanager.

use std::collections::BTreeSet;
use std::fs;

use serde_json::{Value, json};
use tempfile::TempDir;
use tidings_testkit::http;
use tidings_testkit::route::free_tcp_addr;
use tidings_testkit::wait::wait_until;

use crate::slo::monitoring::start_alertmanager;
use crate::slo::{alert_names, read, rules};

#[test]
fn inhibition_rules_name_existing_alerts() {
    let config = read("deploy/observability/alertmanager.yml");
    let rules = rules();
    let words = config.split(|c: char| !c.is_ascii_alphabetic());
    let names: Vec<_> = words.filter(|word| word.starts_with("Tidings") && *word != "Tidings").collect();
    assert!(!names.is_empty());
    for name in names {
        assert!(alert_names(&rules).contains(&name), "unknown alert {name}");
    }
}

#[test]
#[ignore = "needs prometheus-alertmanager"]
fn page_inhibits_only_the_matching_ticket() {
    let dir = TempDir::new().unwrap();
    let addr = free_tcp_addr();
    fs::write(dir.path().join("alertmanager.yml"), read("deploy/observability/alertmanager.yml")).unwrap();
    let _alertmanager = start_alertmanager(dir.path(), addr);

    let burn = "TidingsAvailabilityBudgetBurn";
    let alerts = [
        json!({"alertname": "TidingsHttpsCertificateExpiring", "severity": "page", "instance": "eu-1"}),
        json!({"alertname": "TidingsHttpsCertificateExpiring", "severity": "ticket", "instance": "eu-1"}),
        json!({"alertname": "TidingsHttpsCertificateExpiring", "severity": "ticket", "instance": "eu-2"}),
        json!({"alertname": burn, "severity": "page", "slo": "availability", "window": "1h"}),
        json!({"alertname": burn, "severity": "ticket", "slo": "availability", "window": "3d"}),
    ];
    let body = json!(alerts.map(|labels| json!({ "labels": labels }))).to_string();
    let headers = format!("content-type: application/json\r\ncontent-length: {}\r\n", body.len());
    wait_until("Alertmanager accepts the alerts", || {
        let reply = http::send_with_body(addr, "POST /api/v2/alerts", &headers, body.as_bytes());
        reply.is_ok_and(|reply| reply.status == 200)
    });

    let expected = BTreeSet::from(["ticket eu-1".to_owned(), "ticket availability".to_owned()]);
    wait_until("exactly the matching tickets are inhibited", || {
        let text = http::get(addr, "/api/v2/alerts").text();
        // The body may be chunked.
        let (Some(start), Some(end)) = (text.find('['), text.rfind(']')) else { return false };
        let alerts: Vec<Value> = serde_json::from_str(&text[start..=end]).unwrap();
        let inhibited = alerts.iter().filter(|alert| alert["status"]["state"] == "suppressed");
        let about = |alert: &Value| {
            let labels = &alert["labels"];
            let subject = labels["instance"].as_str().or(labels["slo"].as_str());
            format!("{} {}", labels["severity"].as_str().unwrap(), subject.unwrap())
        };
        inhibited.map(about).collect::<BTreeSet<_>>() == expected
    });
}
