//! The console in a real browser: Debian's chromium, without a window.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;
use tidings_common::clock::{Clock, SystemClock};
use tidings_testkit::cluster::{Cluster, SIX};
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::namespace;
use tidings_testkit::network::{Namespaces, Network, REGIONS};
use tidings_testkit::skipped::{missing_program, skipped};
use tidings_testkit::wait::{wait_for, wait_until};

use super::debugger::Page;

/// What a view shows, besides its heading.
const VIEWS: [(&str, &str); 6] = [
    ("", "Nodes up"),
    ("partitions", "answers for"),
    ("network", "By region"),
    ("swarms", "Info hash"),
    ("events", "member_joined"),
    ("traces", "Failed"),
];
/// The sizes of a phone and of a desktop screen, each dark (0) and light (1).
const SIZES: [(u32, u32, &str); 4] = [(390, 844, "0"), (390, 844, "1"), (1440, 900, "0"), (1440, 900, "1")];
/// How `timeout` ends when it had to end the program.
const TIMED_OUT: i32 = 124;

#[test]
fn a_browser_shows_every_view_and_asks_no_other_host() {
    if let Some(missing) = missing_program("chromium") {
        return skipped("the console in a browser", &missing);
    }
    if let Some(missing) = namespace::missing() {
        return skipped("the console in a browser", &missing);
    }
    let network = Network::Namespaces(Namespaces::new(&REGIONS));
    let mut cluster = Cluster::new(network, &["cluster.partitions=64", "cluster.stable_after=1"]);
    let nodes = choose(&["eu-1", "eu-2", "us-1"][..], &SIX);
    nodes.iter().for_each(|node| cluster.start_node(node));
    cluster.wait_ready();
    let browser = Browser::new(&cluster);
    let shows_all = |view: &str, part: &str| {
        let page = wait_for(&format!("{view:?} loads"), || browser.look(view));
        assert!(page.contains("<h1>") && page.contains(part), "{view}: {page}");
        let lists_nodes = !matches!(view, "swarms" | "traces");
        assert!(!lists_nodes || nodes.iter().all(|node| page.contains(node)), "{view}: {page}");
    };
    VIEWS.into_iter().for_each(|(view, part)| shows_all(view, part));

    // Those were read as soon as they had loaded, when the script may not have updated them yet. This one stays open.
    let mut page = Page::open(browser.command("400", &["--remote-debugging-pipe"]), &browser.url(""));
    wait_until("the page follows the cluster", || page.has(r#"id="live">live<"#));

    let Network::Namespaces(namespaces) = &cluster.network else { unreachable!() };
    namespaces.cut_off("eu");
    let cut = SystemClock::start();
    wait_until("the banner says what is wrong", || {
        let page = cluster.get("us-1", "/console/").unwrap();
        page.contains("eu-1 does not answer") || page.contains("eu-1 is down")
    });
    let mut figures = Figures::default();
    figures.within("a region that is cut off is in the banner after", cut.now().uptime, Duration::from_secs(2));
    wait_until("so does the browser", || page.has("eu-1 is down") || page.has("eu-1 does not answer"));
    drop(page);
    browser.check("the open page");
    VIEWS.into_iter().for_each(|(view, part)| shows_all(view, part));
    for (width, height, scheme) in SIZES {
        let picture = browser.picture(width, height, scheme);
        assert_eq!(size(&picture), (width, height), "{}", picture.display());
    }
    figures.verdict();
}

struct Browser<'a> {
    cluster: &'a Cluster,
    site: String,
    /// Its profile and logs.
    dir: TempDir,
}

impl<'a> Browser<'a> {
    /// For the console of us-1, in its region.
    fn new(cluster: &'a Cluster) -> Self {
        let ops = SocketAddr::new(cluster.network.ip("us-1").into(), 7070);
        Self { cluster, site: format!("http://{ops}"), dir: TempDir::new().unwrap() }
    }

    fn url(&self, view: &str) -> String {
        format!("{}/console/{view}", self.site)
    }

    /// The document of a view once it has loaded; `None` if the browser is not done within a minute.
    fn look(&self, view: &str) -> Option<String> {
        self.run(view, &["--dump-dom"])
    }

    /// A picture of the overview, which is kept for people to look at.
    fn picture(&self, width: u32, height: u32, scheme: &str) -> PathBuf {
        let file = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("console-{width}-{scheme}.png"));
        let _ = fs::remove_file(&file);
        let size = format!("--window-size={width},{height}");
        let scheme = format!("--blink-settings=preferredColorScheme={scheme}");
        let arguments = [&*format!("--screenshot={}", file.display()), &size, &scheme];
        wait_for("the picture is there", || self.run("", &arguments));
        file
    }

    fn run(&self, view: &str, arguments: &[&str]) -> Option<String> {
        let output = self.command("60", arguments).arg(self.url(view)).output().unwrap();
        if output.status.code() == Some(TIMED_OUT) {
            return None;
        }
        assert!(output.status.success(), "{view}: {}", self.errors());
        self.check(view);
        Some(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// The browser, which is ended after so many seconds.
    fn command(&self, seconds: &str, arguments: &[&str]) -> Command {
        let mut command = self.cluster.network.command("us", Path::new("timeout"));
        command.env("HOME", self.dir.path()).stderr(File::create(self.dir.path().join("errors")).unwrap());
        // With --remote-debugging-pipe it reads from descriptor 3 and writes to 4.
        command.args([seconds, "sh", "-c", r#"exec chromium "$@" 3<&0 4>&1"#, "sh"]);
        command.args(["--headless", "--disable-gpu", "--hide-scrollbars", "--enable-logging=stderr"]);
        // Tests run as root, without a desktop session, and may have no Internet access.
        command.args([
            "--no-sandbox",
            "--no-first-run",
            "--disable-background-networking",
            "--disable-component-update",
        ]);
        command.arg(format!("--user-data-dir={}", self.dir.path().join("profile").display()));
        command.arg(format!("--log-net-log={}", self.dir.path().join("net.json").display()));
        command.args(arguments);
        command
    }

    fn errors(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.dir.path().join("errors")).unwrap()).into_owned()
    }

    /// The browser that ended last must have no error in its console, and its page must have asked no other host.
    fn check(&self, view: &str) {
        let errors = self.errors();
        let complaints: Vec<&str> = errors.lines().filter(|line| line.contains("CONSOLE")).collect();
        assert!(complaints.is_empty(), "{view}: {complaints:?}");
        let log: Value = serde_json::from_slice(&fs::read(self.dir.path().join("net.json")).unwrap()).unwrap();
        let of_page = |event: &&Value| event["params"]["initiator"] == self.site.as_str();
        let events = log["events"].as_array().unwrap().iter().filter(of_page);
        let asked: Vec<&str> = events.filter_map(|event| event["params"]["url"].as_str()).collect();
        assert!(asked.iter().any(|url| url.ends_with("/console.js")), "{view}: {asked:?}");
        assert!(asked.iter().all(|url| url.starts_with(&self.url(""))), "{view}: {asked:?}");
    }
}

/// Width and height of a PNG.
fn size(file: &Path) -> (u32, u32) {
    let bytes = fs::read(file).unwrap();
    let number = |at: usize| u32::from_be_bytes(bytes[at..at + 4].try_into().unwrap());
    (number(16), number(20))
}
