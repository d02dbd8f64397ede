//! The Compose commands of the README and the guide, run literally against the unmodified `docker-compose.yml`.

use std::fs;
use std::net::SocketAddr;
use std::process::Stdio;
use std::time::{Duration, Instant};

use serde_json::Value;
use tempfile::TempDir;
use tidings_testkit::cluster::readiness;
use tidings_testkit::figures::Figures;
use tidings_testkit::http;
use tidings_testkit::load_report::{COOLDOWN, MAX_LOAD_SECS, Report, check_safety};
use tidings_testkit::metrics::Metrics;
use tidings_testkit::readme::{self, Step};
use tidings_testkit::udp_client::{Announce, Client, leecher};
use tidings_testkit::wait::{assert_converges, wait_for_ok, wait_until};

use super::cluster::{Cluster, NODES, REGIONS, admin_port};
use super::engine::{self, Compose, TOOLS_CONFIG, docker, try_docker};

/// Long enough to build the images.
const TIMEOUT_SECS: u32 = 1800;
const QUERY_INTERVAL: Duration = Duration::from_secs(2);

#[test]
#[ignore = "needs docker, compose-v2"]
fn commands_work_with_existing_images() {
    follow_readme(&Cluster::new(Compose::v2().unwrap(), engine::image()));
}

/// `tests/setup bases` makes the stand-ins for the base images.
#[test]
#[ignore = "acceptance"]
fn commands_build_the_images_from_source() {
    let cluster = Cluster::new(Compose::v2().unwrap(), format!("{}-image", engine::project()));
    assert!(try_docker(&["image", "inspect", &cluster.image]).is_none());
    follow_readme(&cluster);
    docker(&["image", "rm", &cluster.image]);
}

/// The new node is added as `docs/guide/packages.md` describes.
#[test]
#[ignore = "needs docker, compose-v2"]
fn cluster_restarts_and_grows_without_losing_peers() {
    let cluster = &Cluster::new(Compose::v2().unwrap(), engine::image());
    let mut figures = Figures::default();
    cluster.compose(&["up", "--wait"]);
    cluster.wait_ready();
    check_restart(cluster, &mut figures);
    check_join(cluster, &mut figures);
    figures.assert_passed();
}

#[test]
#[ignore = "needs docker, compose-v2"]
fn cluster_takes_back_a_disconnected_node_and_trusts_no_other_network() {
    let cluster = &Cluster::start_with(Compose::v2().unwrap(), &[]);
    let node = &cluster.container("us-2");
    docker(&["network", "disconnect", &cluster.network(), node]);
    wait_until("us-2 is missed", || readiness(cluster.status("eu-1"), NODES.len()).is_err());
    docker(&["network", "connect", &cluster.network(), node]);
    cluster.wait_ready();

    docker(&["network", "connect", "bridge", node]);
    let ip = cluster.inspect("us-2", "{{.NetworkSettings.Networks.bridge.IPAddress}}").parse().unwrap();
    assert_eq!(http::get(SocketAddr::new(ip, admin_port("us-2")), "/api/v1/cluster").status, 401);
}

fn follow_readme(cluster: &Cluster) {
    let steps = readme::steps("Docker Compose");
    // Under Docker Desktop and rootless Docker, a program on the host cannot reach the addresses that the nodes see.
    assert!(steps.iter().all(|step| step.command.starts_with("docker compose ")), "{steps:?}");
    let [up, announce, kill, find, trace, down] = &steps[..] else { panic!("unexpected commands") };
    let mut figures = Figures::default();
    let start = Instant::now();
    run(cluster, &up.command);
    figures.note(&up.command, format!("{:.0?}", start.elapsed()));
    cluster.wait_ready();
    check_published_ports(cluster);
    check_traces(cluster);

    run(cluster, &announce.command);
    run(cluster, &kill.command);
    assert_eq!(cluster.inspect("eu-1", "{{.State.Running}}"), "false");
    let report = run(cluster, &find.command);
    assert!(report.contains("100 of 100"), "{report}");
    let status = || run(cluster, "docker compose exec us-1 tidings status || true");
    wait_until("status links to a live console", || status().contains("http://127.0.0.1:7170/runbook#"));
    wait_until("an announce is listed", || run(cluster, &trace.command).contains(" announce "));

    run(cluster, &down.command);
    figures.zero("resources left", engine::resources(&cluster.name).concat().len() as u64);
    figures.assert_passed();
}

#[test]
#[ignore = "needs docker, compose-v2, transmission-create, aria2c"]
fn download_survives_any_node_and_any_region() {
    let cluster = &Cluster::new(Compose::v2().unwrap(), engine::image());
    let download = &guide_steps("Downloading with real clients");
    cluster.compose(&["up", "--wait"]);
    cluster.wait_ready();
    let regions = REGIONS.map(|region| format!("{region}-1 {region}-2"));
    for victims in NODES.into_iter().chain(regions.iter().map(String::as_str)) {
        download_while_killing(cluster, download, victims);
        for region in REGIONS.into_iter().filter(|region| !victims.contains(&format!("{region}-1"))) {
            assert_eq!(http::get(cluster.console(region), "/console/").status, 200, "{region} without {victims}");
            let trace = format!("docker compose exec {region}-1 tidings trace");
            wait_until("an announce is listed", || run(cluster, &trace).contains(" announce "));
        }
        run(cluster, &format!("docker compose start {victims}"));
        cluster.wait_ready();
        for region in REGIONS {
            wait_for_clients(cluster, &format!("{region}-1"));
        }
    }
}

#[test]
#[ignore = "needs docker, compose-v2"]
fn failover_test_of_the_guide_finds_no_fault_without_a_kill() {
    let cluster = &Cluster::new(Compose::v2().unwrap(), engine::image());
    cluster.compose(&["up", "--wait"]);
    cluster.wait_ready();
    let report = run(cluster, &guide_steps("Testing failover")[0].command);
    assert!(report.contains("(100.0 %), 0 extra"), "{report}");
    assert!(report.contains(" 0 unexpected, 0 missing, 0 resurrected"), "{report}");
}

fn guide_steps(heading: &str) -> Vec<Step> {
    let guide = include_str!("../../../docs/guide/demo.md");
    readme::steps_in(guide.split_once(&format!("### {heading}\n")).unwrap().1)
}

/// Runs the guide's download, but kills the services `victims`, which are separated by spaces.
fn download_while_killing(cluster: &Cluster, steps: &[Step], victims: &str) {
    let files = TempDir::new().unwrap();
    let dir = files.path().display();
    // Each download has its own swarm, so that no earlier seeder can help.
    fs::write(files.path().join("README.md"), victims).unwrap();
    // The ports of the guide are the defaults, which other tests use.
    let [eu, us, ap] = REGIONS.map(|region| cluster.published(region).port());
    let hosts = format!("1:{eu},2:{us},3:{ap}");
    let mut script: String = steps.iter().map(|step| format!("{}\n", step.command)).collect();
    for (printed, own) in
        [("/tmp/", &format!("{dir}/")), ("1:6969,2:6970,3:6971", &hosts), ("eu-1", &victims.to_owned())]
    {
        assert!(script.contains(printed), "{printed} is not in {script}");
        script = script.replace(printed, own);
    }
    // The seeder must not outlive the script, and a failure before `&&` would not end it.
    let start = format!("export COMPOSE_FILE=$PWD/docker-compose.yml\ncd {dir}\ntrap 'kill $(jobs -p)' EXIT");
    run(cluster, &format!("{start}\n{script}"));
    assert_eq!(fs::read_to_string(files.path().join("download/README.md")).unwrap(), victims);
    for node in victims.split(' ') {
        assert_eq!(cluster.inspect(node, "{{.State.Running}}"), "false");
    }
}

/// Waits until the simulated clients announce to a node.
fn wait_for_clients(cluster: &Cluster, node: &str) {
    let labels = ["transport=\"udp\"", "action=\"announce\""];
    let announces = || Metrics::parse(&cluster.get(node, "/metrics").unwrap()).sum("tidings_requests_total", &labels);
    let goal = announces() + 3.0;
    wait_until(&format!("the simulated clients use {node}"), || announces() >= goal);
}

pub(super) fn run(cluster: &Cluster, script: &str) -> String {
    let mut shell = engine::command(TIMEOUT_SECS, "bash");
    shell.args(["-ec", script]).current_dir(env!("CARGO_MANIFEST_DIR")).envs(cluster.variables());
    shell.env("RUST_IMAGE", "tidings-test-rust").env("DEBIAN_IMAGE", "tidings-test-debian");
    if try_docker(&["compose", "version"]).is_none() {
        shell.env("DOCKER_CONFIG", TOOLS_CONFIG);
    }
    engine::output(&mut shell)
}

/// Checks the ports that eu-1 publishes.
fn check_published_ports(cluster: &Cluster) {
    Client::new(cluster.published("eu")).announce(&leecher(1001));
    assert_eq!(http::scrape(cluster.published("eu"), &[leecher(1001).info_hash]), [[0, 0, 1]]);
    assert_eq!(http::get(cluster.console("eu"), "/runbook").status, 200);
}

/// Restarts all containers at once, just after the last announce.
fn check_restart(cluster: &Cluster, figures: &mut Figures) {
    let info_hashes: Vec<[u8; 20]> = (1..=50).map(|number| [number; 20]).collect();
    let client = Client::new(cluster.published("eu"));
    for &info_hash in &info_hashes {
        client.announce(&Announce { info_hash, ..leecher(1001) });
    }
    let start = Instant::now();
    cluster.compose(&["restart"]);
    figures.note("docker compose restart", format!("{:.1?}", start.elapsed()));
    cluster.wait_ready();
    for node in NODES {
        let counts = || http::scrape(cluster.announce(node), &info_hashes);
        assert_converges(&format!("the peers at {node}"), vec![[0, 0, 1]; info_hashes.len()], counts);
    }
}

/// Checks that the simulated clients' announces are traced across nodes, and so is one that an operator sends.
fn check_traces(cluster: &Cluster) {
    let exec = |args: &[&str]| docker(&[&["exec", &cluster.container("eu-1"), "tidings"], args].concat());
    let id = wait_for_ok("the trace of a forwarded announce", || {
        // Queries without a break would take the CPU time that the nodes need to reply promptly.
        std::thread::sleep(QUERY_INTERVAL);
        let report: Value = serde_json::from_str(&exec(&["trace", "--json", "--limit", "100"])).unwrap();
        let is_forwarded =
            |trace: &&Value| trace["root"] == "announce" && trace["nodes"].as_array().unwrap().len() == 2;
        match report["traces"].as_array().unwrap().iter().find(is_forwarded) {
            Some(trace) => Ok(trace["id"].as_str().unwrap().to_owned()),
            None => Err(format!("none in {report}")),
        }
    });
    let page = http::get(cluster.console("eu"), &format!("/console/traces/{id}")).text();
    assert!(page.contains("partition.announce"), "{page}");
    let waterfall = exec(&["trace", "announce", &"5eed".repeat(10), "--wait", "30s"]);
    assert!(waterfall.contains("partition.announce"), "{waterfall}");
}

/// Adds a seventh node under load, by copying a service. No request may fail, and no other node may restart.
fn check_join(cluster: &Cluster, figures: &mut Figures) {
    let containers = || NODES.map(|node| cluster.inspect(node, "{{.State.StartedAt}}"));
    let before = containers();

    let name = format!("{}-load", cluster.name);
    let args = format!(
        "run --name {name} --label {} --network {} --no-healthcheck {} load --json --min-known 0 --mode open --rate 25 \
         --duration {MAX_LOAD_SECS}s --peers 20000 --swarms 670 --sources 4 --distribution uniform --scrapes 0 --seed 7 \
         --target udp://eu-1:6969 --target udp://eu-2:6969 --verify-at udp://eu-1:6969 --verify-at udp://eu-2:6969 \
         --verify-after 2s --verify-within 30s",
        cluster.label(),
        cluster.network(),
        cluster.image
    );
    let swarms = || cluster.totals("eu-1").map_or(0.0, |[swarms, ..]| swarms);
    let idle_swarms = swarms();
    let mut load = engine::command(TIMEOUT_SECS, "docker");
    let load = load.args(args.split_whitespace()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    wait_until("the load has begun", || swarms() > idle_swarms + 100.0);

    let file = include_str!("../../../docker-compose.yml");
    let service = file.split("\n\n").find(|block| block.starts_with("  eu-2:")).unwrap();
    let file = file.replace(service, &format!("{service}\n{}", service.replace("eu-2", "eu-3")));
    let file = cluster.write("grown.yml", &file.replace("--node eu-1", "--node eu-3 eu-1"));
    run(cluster, &format!("docker compose --file {file} --project-directory . up --wait eu-3"));
    for node in NODES.into_iter().chain(["eu-3"]) {
        wait_for_ok(&format!("{node} is ready"), || readiness(cluster.status(node), NODES.len() + 1));
    }
    std::thread::sleep(COOLDOWN);
    docker(&["kill", "--signal", "INT", &name]);
    let output = load.wait_with_output().unwrap();
    docker(&["rm", &name]);
    check_safety(figures, &[Report::read(&output.stdout, &output.stderr)], 0, 0);
    assert!(cluster.totals("eu-3").is_some_and(|[swarms, ..]| swarms > 0.0), "eu-3 has no swarms");
    assert_eq!(containers(), before);
}
