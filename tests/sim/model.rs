//! Tests of the simulation's own network model and exemptions.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tidings_common::clock::Uptime;
use tidings_testkit::sim::World;
use tidings_testkit::sim::faults::{Spell, Stall};
use tidings_testkit::sim::invariants::availability::check_timeouts;
use tidings_testkit::sim::plan::{Plan, Profile};
use tidings_testkit::sim::run::STEP;
use tidings_testkit::sim::sickness::{self, Endpoint, Flow, Scope, Sickness, Symptom};
use tidings_testkit::sim::wan::{Direction, Path, shape};
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

const BYTES: usize = 1_000_000;
const FAR: Duration = Duration::from_millis(200);

/// Times of a transfer, in seconds.
#[derive(Debug)]
struct Transfer {
    written: f64,
    received: f64,
    longest_stall: f64,
}

async fn transfer(world: &Arc<World>, direction: Direction) -> Transfer {
    let sent: Vec<u8> = (0..BYTES).map(|at| (at % 251) as u8).collect();
    let (socket, mut remote) = duplex(BYTES);
    let write = async {
        let addresses = ("192.0.2.1:1".parse().unwrap(), "192.0.2.2:1".parse().unwrap());
        shape(world.clone(), direction, addresses, socket).write_all(&sent).await.unwrap();
        world.now().since_start().as_secs_f64()
    };
    let read = async {
        let mut bytes = Vec::new();
        let mut last = 0.0;
        let mut stall = 0.0_f64;
        while remote.read_buf(&mut bytes).await.unwrap() > 0 {
            let now = world.now().since_start().as_secs_f64();
            (last, stall) = (now, stall.max(now - last));
        }
        assert!(bytes == sent, "the stream was corrupted");
        (last, stall)
    };
    let (written, (received, longest_stall)) = tokio::join!(write, read);
    Transfer { written, received, longest_stall }
}

/// Runs concurrent transfers, each with its expected duration in seconds, and checks each.
fn run(wan: Path, transfers: &'static [(Direction, f64)], check: fn(&Transfer, f64) -> bool) {
    let world = World::new(Plan { wan, ..Plan::new(0) });
    let mut sim = turmoil::Builder::new().tick_duration(STEP).simulation_duration(Duration::from_secs(60)).build();
    sim.client("sender", async move {
        let results = join_all(transfers.iter().map(|(direction, _)| transfer(&world, *direction))).await;
        for (result, (_, expected)) in results.iter().zip(transfers) {
            assert!(check(result, *expected), "expected {expected} s: {result:?}");
        }
        Ok(())
    });
    sim.run().unwrap();
}

#[test]
fn bandwidth_is_shared_per_path_and_blocks_writers() {
    let path = Path { bandwidth: Some(100_000), ..Path::ideal(FAR) };
    run(path, &[((0, 1), 20.0), ((0, 1), 20.0), ((1, 0), 10.0)], |transfer, expected| {
        (transfer.received - expected).abs() < 0.5 && transfer.written > expected - 1.0
    });
}

/// 400 ms and 1 % loss allow 44 kB/s.
#[test]
fn loss_stalls_and_limits_each_connection() {
    run(Path { loss: 0.01, ..Path::ideal(FAR) }, &[((0, 1), 22.6), ((0, 1), 22.6)], |transfer, expected| {
        (transfer.received - expected).abs() < 2.0 && transfer.longest_stall > 0.59
    });
}

/// n0 holds what it sends during the first 2 s of every 4, for the first 6 s.
#[test]
fn sickness_delays_only_its_direction_while_it_lasts() {
    let secs = Duration::from_secs;
    let world = World::new(Plan::of(0, Profile::Sick));
    let symptom = Symptom::Stalling { stall: secs(2), period: secs(4) };
    let sickness = Sickness { scope: Scope::Node(0), flow: Flow::Outbound, symptom };
    world.faults.lock().spells.push(Spell {
        sickness,
        from: Uptime::ZERO,
        until: Uptime::from_secs(6),
        max_delay: secs(2),
    });
    let mut sim = turmoil::Builder::new().tick_duration(STEP).simulation_duration(secs(60)).build();
    sim.client("sender", async move {
        for (from, to, sent, expected) in [(0, 1, 1, 2), (0, 1, 3, 3), (1, 0, 4, 4), (1, 2, 5, 5), (0, 1, 9, 9)] {
            tokio::time::sleep(secs(sent) + STEP / 2 - world.now().since_start()).await;
            let (socket, mut remote) = duplex(1);
            let [from, to] = [from, to].map(|node| Endpoint { node, region: 0 });
            sickness::shape(world.clone(), from, to, socket).write_u8(1).await?;
            remote.read_u8().await?;
            let received = world.now().since_start();
            assert!(received.abs_diff(secs(expected)) <= STEP, "sent at {sent} s, received at {received:?}");
        }
        Ok(())
    });
    sim.run().unwrap();
}

#[test]
fn stall_exempts_only_affected_attempts() {
    let at = Uptime::from_secs;
    for (node, sent, exempt) in [(0, 22, true), (0, 19, true), (0, 18, false), (0, 30, false), (1, 22, false)] {
        let world = World::new(Plan::of(0, Profile::Overflow));
        for node in world.nodes.lock().values_mut() {
            node.serving = Some(Uptime::ZERO);
        }
        world.faults.lock().stalls.push(Stall { node: 0, from: at(20), until: at(25) });
        check_timeouts(&world, 0, &[(node, at(sent))]);
        assert_eq!(world.violations().is_empty(), exempt, "n{node} at {sent} s");
    }
}
