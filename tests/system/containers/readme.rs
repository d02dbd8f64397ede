//! The Compose commands of the README, run literally against the unmodified `docker-compose.yml`.

use std::process::Stdio;
use std::time::Duration;

use serde_json::Value;
use tidings_testkit::cluster::readiness;
use tidings_testkit::figures::Figures;
use tidings_testkit::http;
use tidings_testkit::load_report::{COOLDOWN, MAX_LOAD_SECS, Report, check_safety};
use tidings_testkit::readme::{self, Step};
use tidings_testkit::wait::{wait_for_ok, wait_until};

use super::cluster::{Cluster, NODES};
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
    let images = [cluster.image.clone(), format!("{}-keepalived", cluster.image)];
    assert!(images.iter().all(|image| try_docker(&["image", "inspect", image]).is_none()));
    follow_readme(&cluster);
    docker(&["image", "rm", &images[0], &images[1]]);
}

fn follow_readme(cluster: &Cluster) {
    let [up, trace, add_node, down] = &readme::steps("Docker Compose")[..] else { panic!("unexpected commands") };
    let mut figures = Figures::default();
    let start = std::time::Instant::now();
    run(cluster, up);
    figures.note(&up.command, format!("{:.0?}", start.elapsed()));
    cluster.wait_ready();
    for node in NODES {
        assert_eq!(http::get(cluster.console(node), "/console/").status, 200, "{node}");
    }

    check_traces(cluster);
    wait_until("an announce is listed", || run(cluster, trace).contains(" announce "));

    check_join(cluster, add_node, &mut figures);

    run(cluster, down);
    figures.zero("resources left", engine::resources(&cluster.name).concat().len() as u64);
    figures.assert_passed();
}

fn run(cluster: &Cluster, step: &Step) -> String {
    let mut shell = engine::command(TIMEOUT_SECS, "bash");
    shell.args(["-c", &step.command]).current_dir(env!("CARGO_MANIFEST_DIR")).envs(cluster.variables());
    shell.env("RUST_IMAGE", "tidings-test-rust").env("DEBIAN_IMAGE", "tidings-test-debian");
    if try_docker(&["compose", "version"]).is_none() {
        shell.env("DOCKER_CONFIG", TOOLS_CONFIG);
    }
    engine::output(&mut shell)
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
    let page = http::get(cluster.console("eu-1"), &format!("/console/traces/{id}")).text();
    assert!(page.contains("partition.announce"), "{page}");
    let waterfall = exec(&["trace", "announce", &"5eed".repeat(10), "--wait", "30s"]);
    assert!(waterfall.contains("partition.announce"), "{waterfall}");
}

/// Adds the seventh node under a load that unoptimised nodes can trace in full. No request may fail, and no other
/// container may restart.
fn check_join(cluster: &Cluster, add_node: &Step, figures: &mut Figures) {
    let started_at = |container: &str| docker(&["inspect", "--format", "{{.State.StartedAt}}", container]);
    let containers = || NODES.map(|node| [cluster.container(node), cluster.keepalived(node)].map(|it| started_at(&it)));
    let before = containers();

    let name = cluster.container("load");
    let args = format!(
        "run --name {name} --label {} --network {} --no-healthcheck {} load --json --min-known 0 --mode open --rate 25 \
         --duration {MAX_LOAD_SECS}s --peers 20000 --swarms 670 --sources 4 --distribution uniform --scrapes 0 --seed 7 \
         --target udp://eu-1:6969 --target udp://eu-2:6969 --verify-at udp://eu-1:6969 --verify-at udp://eu-2:6969 \
         --verify-after 2s --verify-within 30s",
        cluster.label(),
        cluster.network("eu"),
        cluster.image
    );
    let swarms = || cluster.totals("eu-1").map_or(0.0, |[swarms, ..]| swarms);
    let idle_swarms = swarms();
    let mut load = engine::command(TIMEOUT_SECS, "docker");
    let load = load.args(args.split_whitespace()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    wait_until("the load has begun", || swarms() > idle_swarms + 100.0);

    run(cluster, add_node);
    for node in NODES.into_iter().chain(["eu-3"]) {
        wait_for_ok(&format!("{node} is ready"), || readiness(cluster.status(node), NODES.len() + 1));
    }
    std::thread::sleep(COOLDOWN);
    docker(&["kill", "--signal", "INT", &name]);
    let output = load.wait_with_output().unwrap();
    docker(&["rm", &name]);
    check_safety(figures, &[Report::read(&output.stdout, &output.stderr)], 0);
    assert!(cluster.totals("eu-3").is_some_and(|[swarms, ..]| swarms > 0.0), "eu-3 has no swarms");
    assert_eq!(containers(), before);
}
