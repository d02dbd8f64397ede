//! Which alerts a real Alertmanager holds back by the shipped rules.

use std::collections::BTreeSet;
use std::fs;

use serde_json::{Value, json};
use tempfile::TempDir;
use tidings_testkit::http;
use tidings_testkit::skipped::{missing_program, skipped};
use tidings_testkit::wait::wait_until;

use crate::slo::read;
use crate::slo::watch::{free, start_alertmanager};

#[test]
fn a_page_holds_back_only_the_ticket_about_the_same_thing() {
    if let Some(missing) = missing_program("prometheus-alertmanager") {
        return skipped("a_page_holds_back_only_the_ticket_about_the_same_thing", &missing);
    }
    let (dir, addr) = (TempDir::new().unwrap(), free());
    fs::write(dir.path().join("alertmanager.yml"), read("docker/observability/alertmanager.yml")).unwrap();
    let _alertmanager = start_alertmanager(dir.path(), addr);

    let alerts = [
        json!({"alertname": "TidingsLinkCertificateExpiring", "severity": "page", "instance": "eu-1"}),
        json!({"alertname": "TidingsLinkCertificateExpiring", "severity": "ticket", "instance": "eu-1"}),
        json!({"alertname": "TidingsLinkCertificateExpiring", "severity": "ticket", "instance": "eu-2"}),
        json!({"alertname": "TidingsAvailability", "severity": "page", "slo": "availability", "window": "1h"}),
        json!({"alertname": "TidingsAvailability", "severity": "ticket", "slo": "availability", "window": "3d"}),
    ];
    let body = json!(alerts.map(|labels| json!({ "labels": labels }))).to_string();
    let headers = format!("content-type: application/json\r\ncontent-length: {}\r\n", body.len());
    wait_until("the alerts are taken", || {
        let reply = http::send_with_body(addr, "POST /api/v2/alerts", &headers, body.as_bytes());
        reply.is_ok_and(|reply| reply.status == 200)
    });

    let expected = BTreeSet::from(["ticket eu-1".to_owned(), "ticket availability".to_owned()]);
    wait_until("these two are held back, and no other", || {
        let text = http::get(addr, "/api/v2/alerts").text();
        // The body may be chunked.
        let (Some(start), Some(end)) = (text.find('['), text.rfind(']')) else { return false };
        let alerts: Vec<Value> = serde_json::from_str(&text[start..=end]).unwrap();
        let held_back = alerts.iter().filter(|alert| alert["status"]["state"] == "suppressed");
        let about = |alert: &Value| {
            let labels = &alert["labels"];
            let subject = labels["instance"].as_str().or(labels["slo"].as_str());
            format!("{} {}", labels["severity"].as_str().unwrap(), subject.unwrap())
        };
        held_back.map(about).collect::<BTreeSet<_>>() == expected
    });
}
