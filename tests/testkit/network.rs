//! Networks for test clusters: loopback addresses, or one network namespace per region.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::process::Command;

use tappers::{Interface, Tun};

use super::capture::Capture;
use super::delay_line::{DelayLine, Traffic, Wan};
use super::namespace::{self, Namespace};

/// Region names in address order.
pub const REGIONS: [&str; 3] = ["eu", "us", "ap"];

pub enum Network {
    /// Addresses 127.x.region.node.
    Loopback(LoopbackNetwork),
    /// Addresses 10.77.region.node.
    Namespaces(Namespaces),
}

impl Network {
    /// Reserves an unused loopback network.
    pub fn loopback() -> Self {
        let reserve = |x| {
            // The listener acts as a lock between processes. No node uses this address.
            let listener = TcpListener::bind((Ipv4Addr::new(127, x, 0, 1), 7072)).ok()?;
            Some(LoopbackNetwork { x, _reserved: listener })
        };
        Self::Loopback((130..230).find_map(reserve).expect("no free loopback network"))
    }

    /// Creates a namespace per region, with a delay line between each of the given pairs.
    pub fn wan(paths: &[(&str, &str, Wan)]) -> Self {
        let regions: BTreeSet<&str> = paths.iter().flat_map(|(a, b, _)| [*a, *b]).collect();
        let mut namespaces = Namespaces::new(&Vec::from_iter(regions));
        for (a, b, wan) in paths.iter() {
            namespaces.add_line(a, b, *wan);
        }
        Self::Namespaces(namespaces)
    }

    /// Returns the namespaces. Panics on a loopback network.
    pub fn namespaces(&self) -> &Namespaces {
        let Self::Namespaces(namespaces) = self else { panic!("a loopback network has no namespaces") };
        namespaces
    }

    /// Returns the address prefix that replaces `127.0.` in `cluster-configs/`.
    pub fn prefix(&self) -> String {
        match self {
            Self::Loopback(network) => format!("127.{}.", network.x),
            Self::Namespaces(_) => "10.77.".into(),
        }
    }

    /// Returns the address of a node named `REGION-NUMBER`.
    pub fn ip(&self, node: &str) -> Ipv4Addr {
        let (region, number) = node.split_once('-').unwrap();
        format!("{}{}.{number}", self.prefix(), region_octet(region)).parse().unwrap()
    }

    /// Returns a command that runs in `region` with a clean environment and is killed when the spawning thread exits.
    pub fn command(&self, region: &str, program: &Path) -> Command {
        let mut command = match self {
            Self::Loopback(_) => {
                let mut command = Command::new("setpriv");
                command.args(["--pdeathsig", "KILL"]).arg(program);
                command
            }
            Self::Namespaces(namespaces) => namespaces.regions[region].command(program),
        };
        crate::binary::clear_environment(&mut command);
        command
    }

    /// Runs `call` in the network of `region`.
    pub fn enter<T: Send>(&self, region: &str, call: impl FnOnce() -> T + Send) -> T {
        match self {
            Self::Loopback(_) => call(),
            Self::Namespaces(namespaces) => namespaces.regions[region].enter(call),
        }
    }

    /// Runs `call` in the network of `region`, passing it ownership of `self`.
    pub fn within<T: Send>(self, region: &str, call: impl FnOnce(Self) -> T + Send) -> T {
        match &self {
            Self::Loopback(_) => call(self),
            Self::Namespaces(namespaces) => {
                let file = namespaces.regions[region].file();
                namespace::enter(&file, || call(self))
            }
        }
    }
}

/// An exclusive reservation of a 127.x.0.0/16 network.
pub struct LoopbackNetwork {
    x: u8,
    _reserved: TcpListener,
}

/// Returns the third octet of a region's addresses.
fn region_octet(region: &str) -> usize {
    1 + REGIONS.iter().position(|name| *name == region).unwrap()
}

fn subnet(region: &str) -> String {
    format!("10.77.{}.0/24", region_octet(region))
}

/// One namespace per region, connected by delay lines or else by a bridge in a hub namespace.
pub struct Namespaces {
    lines: Vec<([String; 2], DelayLine)>,
    hub: Namespace,
    regions: BTreeMap<String, Namespace>,
}

impl Namespaces {
    /// Creates a namespace per region, with addresses for nodes 1 to 3.
    pub fn new(regions: &[&str]) -> Self {
        let hub = Namespace::create();
        hub.ip(&["link", "add", "switch", "type", "bridge"]);
        hub.ip(&["link", "set", "switch", "up"]);

        let make = |region: &str| {
            let namespace = Namespace::create();
            namespace.ip(&["link", "set", "lo", "up"]);
            namespace.ip(&["link", "add", "up0", "type", "veth", "peer", "name", region, "netns", hub.name()]);
            for node in 1..=3 {
                let address = format!("10.77.{}.{node}/16", region_octet(region));
                namespace.ip(&["addr", "add", &address, "dev", "up0"]);
            }
            namespace.ip(&["link", "set", "up0", "up"]);
            hub.ip(&["link", "set", region, "up"]);
            (region.to_owned(), namespace)
        };
        let regions = regions.iter().map(|region| make(region)).collect();
        let namespaces = Self { lines: Vec::new(), hub, regions };
        namespaces.heal();
        namespaces
    }

    fn add_line(&mut self, a: &str, b: &str, wan: Wan) {
        let ends = [(a, b), (b, a)].map(|(from, to)| {
            let namespace = &self.regions[from];
            let name = format!("to-{to}");
            let device = namespace.enter(|| Tun::new_named(Interface::new(&name).unwrap()).unwrap());
            // With the default queue of 500 packets, a burst would add loss of its own.
            namespace.ip(&["link", "set", &name, "txqueuelen", "20000", "up"]);
            device
        });
        self.lines.push(([a.to_owned(), b.to_owned()], DelayLine::start(ends, wan)));
        self.set_wan(a, b, wan);
    }

    /// Returns the line between two regions, and the index of the end in `from`.
    fn line(&self, from: &str, to: &str) -> (&DelayLine, usize) {
        let found = self.lines.iter().find(|(ends, _)| *ends == [from, to] || *ends == [to, from]);
        let (ends, line) = found.unwrap_or_else(|| panic!("no delay line between {from} and {to}"));
        (line, usize::from(ends[1] == from))
    }

    /// Changes the delay line between two regions. Open connections keep their congestion control.
    pub fn set_wan(&self, a: &str, b: &str, wan: Wan) {
        self.line(a, b).0.set_wan(wan);
        for (from, to) in [(a, b), (b, a)] {
            let subnet = subnet(to);
            let octet = region_octet(from);
            let algorithm = wan.congestion_control;
            let route = format!("route replace {subnet} dev to-{to} src 10.77.{octet}.1 congctl lock {algorithm}");
            self.regions[from].ip(&Vec::from_iter(route.split(' ')));
        }
    }

    /// Returns the traffic so far in one direction of a delay line.
    pub fn traffic(&self, from: &str, to: &str) -> Traffic {
        let (line, end) = self.line(from, to);
        line.traffic(end)
    }

    /// Returns the congestion control of each TCP socket in `from` that is connected to `to`, according to `ss`.
    pub fn congestion_controls(&self, from: &str, to: &str) -> Vec<String> {
        let mut ss = self.regions[from].command(Path::new("ss"));
        let output = ss.args(["-Htin", "state", "established", "dst", &subnet(to)]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        let known = std::fs::read_to_string("/proc/sys/net/ipv4/tcp_available_congestion_control").unwrap();
        let is_algorithm = |word: &&str| known.split_whitespace().any(|name| name == *word);
        String::from_utf8_lossy(&output.stdout).split_whitespace().filter(is_algorithm).map(str::to_owned).collect()
    }

    /// Returns the namespace of a region.
    pub fn region(&self, region: &str) -> &Namespace {
        &self.regions[region]
    }

    /// Adds a client address to a region.
    pub fn add_address(&self, region: &str, address: Ipv4Addr) {
        self.regions[region].ip(&["addr", "add", &format!("{address}/32"), "dev", "lo"]);
    }

    /// Starts capturing all traffic on the bridge.
    pub fn capture(&self) -> Capture {
        Capture::start(&self.hub)
    }

    /// Runs `iptables` in the network of a region.
    pub fn iptables(&self, region: &str, arguments: &[&str]) {
        self.regions[region].iptables(arguments);
    }

    /// Sets the `(address, name)` entries of `/etc/hosts` for subsequent commands in all regions.
    pub fn set_hosts(&self, hosts: &[(&str, &str)]) {
        for region in self.regions.values() {
            region.set_hosts(hosts);
        }
    }

    /// Silently drops all packets between regions.
    pub fn isolate_all(&self) {
        for region in self.regions.keys() {
            self.isolate(region);
        }
    }

    /// Drops all packets between one region and the others.
    pub fn isolate(&self, region: &str) {
        self.hub.ip(&["link", "set", region, "nomaster"]);
        let lines = self.lines.iter().filter(|(ends, _)| ends.iter().any(|end| end == region));
        for (_, line) in lines {
            line.set_cut(true);
        }
    }

    /// Reconnects all regions.
    pub fn heal(&self) {
        for region in self.regions.keys() {
            self.hub.ip(&["link", "set", region, "master", "switch"]);
        }
        for (_, line) in self.lines.iter() {
            line.set_cut(false);
        }
    }
}
