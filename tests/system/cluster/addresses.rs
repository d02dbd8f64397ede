//! Hosts whose addresses change, end, or differ from what they see themselves.

use std::net::UdpSocket;
use std::thread::sleep;
use std::time::Duration;

use tidings_testkit::network::{Namespaces, Network};
use tidings_testkit::wait::wait_until;

use crate::hosts::{Host, form, token_in, wait_for_cluster};

/// Returns a `cluster` command for a host that has its own namespace, and advertises `name`.
fn with_name(host: &Host<'_>, command: &str, name: &str) -> String {
    let command = host.setup(command).replace(&format!("--advertise {}", host.ip), &format!("--advertise {name}"));
    command.replace(&format!("={}:707", host.ip), "=0.0.0.0:707")
}

#[test]
#[ignore = "slow"]
fn printed_steps_reunite_hosts_that_have_all_moved() {
    let network = Network::loopback();
    let mut hosts = form(&network, ["eu-1", "us-1", "ap-1"], "");
    for host in &mut hosts {
        host.kill();
        host.ip = network.ip(&host.id.replace('1', "2")).to_string();
    }
    let token = hosts[0].init("");
    for host in &mut hosts[1..] {
        host.join(&token);
    }
    wait_for_cluster(&hosts.each_ref());
}

#[test]
#[ignore = "needs root, ip"]
fn hosts_with_names_follow_them() {
    let network = Network::Namespaces(Namespaces::new(&["eu", "us"]));
    let namespaces = network.namespaces();
    let mut hosts = ["eu-1", "us-1"].map(|id| Host::new(&network, id));
    namespaces.set_hosts(&[("10.77.1.2", "eu.example.org"), ("10.77.2.2", "us.example.org")]);
    let invitation = hosts[0].succeed(&with_name(&hosts[0], "init", "eu.example.org"));
    hosts[0].start();
    hosts[1].succeed(&with_name(&hosts[1], &format!("join --token {}", token_in(&invitation)), "us.example.org"));
    hosts[1].start();
    wait_for_cluster(&hosts.each_ref());

    for (host, old) in hosts.iter_mut().zip(["10.77.1.2", "10.77.2.2"]) {
        host.kill();
        namespaces.iptables(&host.id[..2], &["-A", "INPUT", "-d", old, "-j", "DROP"]);
    }
    namespaces.set_hosts(&[("10.77.1.3", "eu.example.org"), ("10.77.2.3", "us.example.org")]);
    for host in &mut hosts {
        host.start();
    }
    wait_for_cluster(&hosts.each_ref());
}

#[test]
#[ignore = "needs root, ip"]
fn name_that_is_private_on_its_own_host_is_named_as_the_cause() {
    let network = Network::Namespaces(Namespaces::new(&["eu", "us"]));
    let namespaces = network.namespaces();
    let [mut eu, mut us] = ["eu-1", "us-1"].map(|id| Host::new(&network, id));
    namespaces.add_address("eu", [172, 31, 0, 5].into());
    namespaces.region("eu").set_hosts(&[("172.31.0.5", "eu.example.org")]);
    namespaces.region("us").set_hosts(&[(&eu.ip, "eu.example.org")]);
    let invitation = eu.succeed(&with_name(&eu, "init", "eu.example.org"));
    assert!(invitation.contains("private address 172.31.0.5"), "{invitation}");
    eu.start();
    let (code, text) = us.run(&us.setup(&format!("join --token {}", token_in(&invitation))));
    assert!(code == 1 && text.contains("private address 172.31.0.5") && text.contains("NAT"), "{text}");

    eu.kill();
    let token = eu.init("");
    us.join(&token);
    wait_for_cluster(&[&eu, &us]);
}

#[test]
#[ignore = "slow"]
fn former_member_gets_no_packets_and_one_that_is_down_gets_a_firewall_rule() {
    let network = Network::loopback();
    let [mut eu, mut gone, mut us] = form(&network, ["eu-1", "eu-2", "us-1"], "");
    gone.succeed("cluster leave");
    gone.kill();
    wait_until("both have seen it leave", || [&eu, &us].iter().all(|host| host.run("status").1.contains("  left  ")));
    // Gossip would list it for a quarter of an hour.
    eu.kill();
    us.kill();
    eu.start();
    us.start();
    wait_for_cluster(&[&eu, &us]);
    assert!(!us.succeed("status").contains("eu-2"));
    sleep(Duration::from_secs(2));
    let stranger = UdpSocket::bind(gone.addr(7071)).unwrap();
    stranger.set_read_timeout(Some(Duration::from_secs(3))).unwrap();
    us.kill();
    us.start();
    assert!(stranger.recv_from(&mut [0]).is_err());

    us.kill();
    wait_until("it is missed", || eu.members_up() == 1);
    let token = eu.succeed("cluster token create --quiet");
    let new = Host::new(&network, "ap-1");
    let text = new.succeed(&new.setup(&format!("join --token {}", token.trim())));
    assert!(text.contains(&format!("allow from {} ", us.ip)) && !text.contains(&gone.ip), "{text}");
}

#[test]
#[ignore = "needs root, ip"]
fn host_that_has_joined_but_not_started_gets_a_firewall_rule() {
    let network = Network::Namespaces(Namespaces::new(&["eu", "us", "ap"]));
    let [mut eu, us, ap] = ["eu-1", "us-1", "ap-1"].map(|id| Host::new(&network, id));
    let join = format!("join --token {}", eu.init(""));
    us.succeed(&us.setup(&join));
    let text = ap.succeed(&ap.setup(&join));
    assert!(text.contains(&format!("allow from {} ", us.ip)), "{text}");
}

#[test]
#[ignore = "slow"]
fn hosts_without_an_issuer_find_each_other_at_addresses_that_they_had_given_up() {
    let network = Network::loopback();
    let mut hosts = ["eu-1", "us-1"].map(|id| Host::new(&network, id));
    let secret = hosts[0].path("secret");
    std::fs::write(&secret, "0123456789abcdef".repeat(4)).unwrap();
    let command = format!(
        "bootstrap --secret-file {} --seed {} --seed {}",
        secret.display(),
        hosts[0].addr(7071),
        hosts[1].addr(7071)
    );
    for (moving, number) in [(0..2, "1"), (0..1, "2"), (1..2, "2"), (0..2, "1")] {
        for host in &mut hosts[moving.clone()] {
            host.kill();
        }
        for host in &mut hosts[moving] {
            host.ip = network.ip(&host.id.replace('1', number)).to_string();
            host.succeed(&host.setup(&command));
            host.start();
        }
        wait_for_cluster(&hosts.each_ref());
        // The addresses are revised once a second.
        sleep(Duration::from_secs(2));
    }
}
