//! Node names, regions and addresses.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::time::Duration;

use anyhow::anyhow;

use crate::failure::Failure;

pub const REGIONS: [&str; 6] = ["eu", "us", "ap", "sa", "af", "oc"];
/// Typical round-trip times in milliseconds from each region to those before it. The regions stand for Frankfurt,
/// Virginia, Singapore, São Paulo, Cape Town and Sydney.
const ROUND_TRIPS: [&[u64]; REGIONS.len()] =
    [&[], &[90], &[160, 220], &[200, 120, 330], &[160, 230, 310, 340], &[280, 200, 90, 310, 400]];
/// Maximum number of nodes, including ones added later.
pub const MAX_NODES: usize = 24;

// Each node has its own IP address, so all can use the default ports.
pub(super) const ANNOUNCE_PORT: u16 = 6969;
pub(super) const ADMIN_PORT: u16 = 7070;
pub(super) const GOSSIP_PORT: u16 = 7071;
pub(super) const RPC_PORT: u16 = 7072;

/// Candidate second octets for a demo's 127.x.0.0/16 network.
const NETS: std::ops::Range<u8> = 20..120;
/// Added to the third octet of a node's address to get its relay address.
const RELAY_OFFSET: u8 = 100;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct NodeSpec {
    pub id: String,
    pub region: &'static str,
    /// Listen address.
    pub ip: Ipv4Addr,
    /// Relay address, used by the other nodes.
    pub advertised: Ipv4Addr,
}

impl NodeSpec {
    pub(super) fn announce(&self) -> SocketAddr {
        SocketAddr::new(self.ip.into(), ANNOUNCE_PORT)
    }

    pub(super) fn admin(&self) -> String {
        format!("{}:{ADMIN_PORT}", self.ip)
    }
}

pub(super) struct Topology {
    net: u8,
    pub regions: &'static [&'static str],
    pub nodes: Vec<NodeSpec>,
    /// Reserves the network for this demo.
    _reserved: TcpListener,
}

impl Topology {
    /// Reserves an unused loopback network and spreads the nodes evenly over the regions.
    pub(super) fn new(nodes: usize, regions: usize) -> Result<Self, Failure> {
        check_ports()?;
        let (net, reserved) = reserve()?;
        let regions = &REGIONS[..regions.min(REGIONS.len())];
        let mut topology = Self { net, regions, nodes: Vec::new(), _reserved: reserved };
        for at in 0..nodes {
            topology.add(regions[at % regions.len()]);
        }
        topology.nodes.sort_by_key(|node| (regions.iter().position(|region| *region == node.region), node.ip));
        Ok(topology)
    }

    pub(super) fn add(&mut self, region: &'static str) -> NodeSpec {
        let third = 1 + self.regions.iter().position(|name| *name == region).unwrap_or_default() as u8;
        let number = 1 + self.nodes.iter().filter(|node| node.region == region).count() as u8;
        let node = NodeSpec {
            id: format!("{region}-{number}"),
            region,
            ip: Ipv4Addr::new(127, self.net, third, number),
            advertised: Ipv4Addr::new(127, self.net, third + RELAY_OFFSET, number),
        };
        self.nodes.push(node.clone());
        node
    }

    /// The announce addresses of the nodes of a region.
    pub(super) fn trackers(&self, region: &str) -> Vec<SocketAddr> {
        self.nodes.iter().filter(|node| node.region == region).map(NodeSpec::announce).collect()
    }
}

/// Returns the simulated round-trip time between two regions; zero within a region.
pub(super) fn round_trip(a: &str, b: &str) -> Duration {
    let [a, b] = [a, b].map(|region| REGIONS.iter().position(|name| *name == region).unwrap_or_default());
    Duration::from_millis(ROUND_TRIPS[a.max(b)].get(a.min(b)).copied().unwrap_or_default())
}

/// Fails if another program listens on one of the nodes' ports on all addresses.
fn check_ports() -> Result<(), Failure> {
    // Only a wildcard listener can conflict at an address that no demo uses. It is random, so that demos which start
    // at the same time do not see each other.
    let ip = Ipv4Addr::new(127, NETS.end, rand::random(), rand::random_range(1..255));
    let results = [
        ("UDP", ANNOUNCE_PORT, UdpSocket::bind((ip, ANNOUNCE_PORT)).map(drop)),
        ("TCP", ANNOUNCE_PORT, TcpListener::bind((ip, ANNOUNCE_PORT)).map(drop)),
        ("TCP", ADMIN_PORT, TcpListener::bind((ip, ADMIN_PORT)).map(drop)),
        ("UDP", GOSSIP_PORT, UdpSocket::bind((ip, GOSSIP_PORT)).map(drop)),
        ("TCP", RPC_PORT, TcpListener::bind((ip, RPC_PORT)).map(drop)),
    ];
    for (transport, port, result) in results {
        if result.is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse) {
            return Err(Failure::Run(anyhow!(
                "the demo needs {transport} port {port}; stop the program that `ss -lntup sport = :{port}` shows"
            )));
        }
    }
    Ok(())
}

/// Finds an unused network and returns it with the socket that reserves it.
fn reserve() -> Result<(u8, TcpListener), Failure> {
    for net in NETS {
        // Tests and examples use the first node's address without reserving the network.
        let free = |third, port| TcpListener::bind((Ipv4Addr::new(127, net, third, 1), port));
        match free(255, RPC_PORT).and_then(|reserved| free(1, RPC_PORT).map(|_| reserved)) {
            Ok(reserved) => return Ok((net, reserved)),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
            Err(error) => {
                return Err(Failure::Run(anyhow!(
                    "cannot bind 127.{net}.1.1: {error}; the demo needs all of 127.0.0.0/8, so check that lo is up"
                )));
            }
        }
    }
    Err(Failure::Run(anyhow!("too many demos are running: all networks from 127.20 to 127.119 are in use")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn assigns_regions_and_distinct_addresses() {
        let mut topology = Topology::new(5, 2).unwrap();
        let ids = |topology: &Topology| topology.nodes.iter().map(|node| node.id.clone()).collect::<Vec<_>>();
        assert_eq!(ids(&topology), ["eu-1", "eu-2", "eu-3", "us-1", "us-2"]);
        let node = topology.add("us");
        assert_eq!((node.id.as_str(), node.ip.octets()[2..].to_vec()), ("us-3", vec![2, 3]));
        assert_eq!(node.advertised.octets()[2..], [102, 3]);
        assert_eq!(topology.trackers("us").len(), 3);

        let other = Topology::new(1, 1).unwrap();
        assert_ne!(other.nodes[0].ip, topology.nodes[0].ip, "two demos at once");
    }
}
