//! Every link to the runbook opens on the node itself.

use tidings_api::ApiClient;
use tidings_config::Settings;
use tidings_testkit::http;
use tidings_testkit::wait::wait_until;

use super::{get, node, settings};

/// Returns the text between each occurrence of `before` and the next quotation mark.
fn quoted<'a>(text: &'a str, before: &str) -> Vec<&'a str> {
    text.split(before).skip(1).map(|rest| rest.split_once('"').unwrap().0).collect()
}

#[test]
fn links_of_alerts_and_of_the_page_itself_have_targets() {
    let (_node, admin) = node(settings());
    // The name is not an allowed host, for which other pages are refused.
    let mut connection = http::Connection::open(admin);
    connection.send("GET /runbook HTTP/1.1\r\nHost: tracker.example.org\r\nConnection: close\r\n\r\n");
    let page = String::from_utf8(connection.rest()).unwrap();
    assert!(page.starts_with("HTTP/1.1 200"), "{page}");

    let rules = tidings_tools::slo::rules(&Settings::default(), tidings_telemetry::slo::RUNBOOK);
    let rules = rules.replace("{{ $labels.condition }}", "store_full");
    let own = format!("http://{}/runbook", Settings::default().admin.listen.unwrap());
    let alerts = quoted(&rules, "runbook_url: \"");
    let links = quoted(&page, "href=\"");
    assert!(!alerts.is_empty() && !links.is_empty());
    let anchors = quoted(&page, " id=\"");
    for link in alerts.into_iter().map(|url| url.strip_prefix(&own).unwrap()).chain(links) {
        assert!(link.strip_prefix('#').is_some_and(|anchor| anchors.contains(&anchor)), "{link}");
    }
}

#[test]
fn condition_links_to_the_address_that_the_client_used() {
    let mut settings = settings();
    settings.limits.max_swarms = 1;
    let (node, admin) = node(settings);
    let tracker = node.addrs().http[1];
    let base = format!("http://localhost:{}", admin.port());
    let client = ApiClient::new(&base, None);
    let link = format!("{base}/runbook#store_full");
    wait_until("the condition has the link", || {
        http::announce(tracker, &[1; 20], 1001, "");
        node.runtime.block_on(client.nodes()).unwrap().conditions.iter().any(|condition| condition.runbook == link)
    });
    assert!(get(admin, "/runbook").1.contains("<h3 id=\"store_full\">"));
}
