//! Networks for test clusters: loopback addresses, or one network namespace per region.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::process::Command;

use super::capture::Capture;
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
        command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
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

/// One namespace per region, connected by a bridge in a hub namespace.
pub struct Namespaces {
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
        let namespaces = Self { hub, regions };
        namespaces.heal();
        namespaces
    }

    /// Adds a client address to a region.
    pub fn add_address(&self, region: &str, address: Ipv4Addr) {
        self.regions[region].ip(&["addr", "add", &format!("{address}/32"), "dev", "lo"]);
    }

    /// Starts capturing all traffic between regions.
    pub fn capture(&self) -> Capture {
        Capture::start(&self.hub)
    }

    /// Runs `iptables` in the network of a region.
    pub fn iptables(&self, region: &str, arguments: &[&str]) {
        self.regions[region].iptables(arguments);
    }

    /// Sets the `(address, name)` entries of `/etc/hosts` for subsequent commands in all regions.
    pub fn set_hosts(&self, hosts: &[(&str, &str)]) {
        self.regions.values().for_each(|region| region.set_hosts(hosts));
    }

    /// Silently drops all packets between regions.
    pub fn isolate_all(&self) {
        self.regions.keys().for_each(|region| self.hub.ip(&["link", "set", region, "nomaster"]));
    }

    /// Drops all packets between one region and the others.
    pub fn isolate(&self, region: &str) {
        self.hub.ip(&["link", "set", region, "nomaster"]);
    }

    /// Reconnects all regions.
    pub fn heal(&self) {
        self.regions.keys().for_each(|region| self.hub.ip(&["link", "set", region, "master", "switch"]));
    }
}
