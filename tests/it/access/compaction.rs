//! Sustained ACL changes through the admin API.

use std::collections::BTreeSet;

use serde::de::DeserializeOwned;
use serde_json::json;
use tempfile::TempDir;
use tidings_api::{AclPage, AclReport, AclResponse};
use tidings_testkit::figures::choose;
use tidings_testkit::http;
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::wait::wait_until;

const DENIED: &str = "/api/v1/acl/denied-torrents";

struct Admin {
    tracker: TrackerProcess,
    authorization: String,
}

impl Admin {
    fn start(dir: &TempDir) -> Self {
        let tracker = TrackerProcess::start(&[format!("node.data_dir={}", dir.path().display())]);
        Self { tracker, authorization: http::authorization(dir.path()) }
    }

    fn call<T: DeserializeOwned>(&self, request: &str, body: &str) -> T {
        let response = http::submit(self.tracker.admin, request, &self.authorization, body);
        assert_eq!(response.status, 200, "{request}: {}", response.text());
        serde_json::from_slice(&response.body).unwrap()
    }

    fn report(&self) -> AclReport {
        self.call("GET /api/v1/acl", "")
    }

    fn entries(&self) -> BTreeSet<String> {
        let page: AclPage = self.call(&format!("GET {DENIED}?limit=50000"), "");
        assert_eq!((page.has_more, page.history.len()), (false, 100));
        page.entries.into_iter().collect()
    }
}

#[test]
#[ignore = "slow"]
fn many_changes_compact_and_survive_restart() {
    let changes = choose(2500_usize, 200_000);
    let dir = TempDir::new().unwrap();
    let admin = Admin::start(&dir);
    let mut expected = BTreeSet::new();
    for number in 0..changes {
        // Every tenth change adds a lasting entry. The others toggle one of 101 entries.
        let id = if number % 10 == 0 { 1000 + number } else { number % 101 };
        let entry = format!("{id:040x}");
        let action = if expected.remove(&entry) {
            "remove"
        } else {
            expected.insert(entry.clone());
            "add"
        };
        let body = json!({ "action": action, "entries": [entry], "author": "ann", "reason": "takedown notice" });
        let response: AclResponse = admin.call(&format!("POST {DENIED}"), &body.to_string());
        assert_eq!((response.changed, response.entries), (1, expected.len()), "change {number}");
    }

    // Compaction is due once the garbage reaches both 1,024 rows and the number of live rows and tombstones.
    let needed = expected.len() + 101;
    wait_until("the log is compacted", || admin.report().lists[0].changes <= needed + needed.max(1024) + 100);
    let before = admin.report();
    println!("{changes} changes accepted: {} entries, {} changes stored", expected.len(), before.lists[0].changes);
    assert_eq!(admin.entries(), expected);

    admin.tracker.kill();
    let admin = Admin::start(&dir);
    assert_eq!((admin.entries(), admin.report().digest), (expected, before.digest));
}
