//! The nodes of a demo and their addresses.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};

use anyhow::anyhow;

use crate::failure::Failure;

pub(super) const REGIONS: [&str; 6] = ["eu", "us", "ap", "sa", "af", "oc"];
/// The most nodes of a demo, including those that join.
pub(super) const MAX_NODES: usize = 24;

/// The ports are the defaults: each node has an address of its own.
pub(super) const ANNOUNCE: u16 = 6969;
pub(super) const OPS: u16 = 7070;
pub(super) const GOSSIP: u16 = 7071;
pub(super) const LINK: u16 = 7072;

/// The values of x in the addresses 127.x.y.z that demos use.
const NETS: std::ops::Range<u8> = 20..120;
/// The relay listens for a node at the node's address with this added to the third byte.
const RELAY: u8 = 100;

/// A node and its addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Planned {
    pub id: String,
    pub region: &'static str,
    /// Where it listens.
    pub own: Ipv4Addr,
    /// Where other nodes reach it, through the relay.
    pub advertised: Ipv4Addr,
}

impl Planned {
    pub(super) fn announce(&self) -> SocketAddr {
        SocketAddr::new(self.own.into(), ANNOUNCE)
    }

    pub(super) fn ops(&self) -> String {
        format!("{}:{OPS}", self.own)
    }
}

/// The nodes of a demo.
pub(super) struct Plan {
    net: u8,
    pub regions: &'static [&'static str],
    pub nodes: Vec<Planned>,
    /// Reserves the network for this demo.
    _reserved: TcpListener,
}

impl Plan {
    /// Spreads nodes evenly over regions, in a network 127.x that no other demo uses.
    ///
    /// # Errors
    /// There is no such network.
    pub(super) fn new(nodes: usize, regions: usize) -> Result<Self, Failure> {
        let (net, reserved) = reserve()?;
        let regions = &REGIONS[..regions.min(REGIONS.len())];
        let mut plan = Self { net, regions, nodes: Vec::new(), _reserved: reserved };
        for at in 0..nodes {
            plan.add(regions[at % regions.len()]);
        }
        plan.nodes.sort_by_key(|node| (regions.iter().position(|region| *region == node.region), node.own));
        Ok(plan)
    }

    /// Adds a node to a region.
    pub(super) fn add(&mut self, region: &'static str) -> Planned {
        let third = 1 + self.regions.iter().position(|own| *own == region).unwrap_or_default() as u8;
        let number = 1 + self.nodes.iter().filter(|node| node.region == region).count() as u8;
        let node = Planned {
            id: format!("{region}-{number}"),
            region,
            own: Ipv4Addr::new(127, self.net, third, number),
            advertised: Ipv4Addr::new(127, self.net, third + RELAY, number),
        };
        self.nodes.push(node.clone());
        node
    }

    /// The announce addresses of the nodes of a region.
    pub(super) fn trackers(&self, region: &str) -> Vec<SocketAddr> {
        self.nodes.iter().filter(|node| node.region == region).map(Planned::announce).collect()
    }
}

/// A free network, and the socket that reserves it.
fn reserve() -> Result<(u8, TcpListener), Failure> {
    for net in NETS {
        // Tests and examples use the first node's address without reserving the network.
        let free = |third, port| TcpListener::bind((Ipv4Addr::new(127, net, third, 1), port));
        match free(255, LINK).and_then(|reserved| free(1, LINK).map(|_| reserved)) {
            Ok(reserved) => return Ok((net, reserved)),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
            Err(error) => {
                return Err(Failure::Run(anyhow!(
                    "the demo gives each node an address 127.x.y.z of its own, and this system does not allow 127.{net}.1.1 \
                     ({error}): on Linux all of 127.0.0.0/8 belongs to the interface lo, which has to be up"
                )));
            }
        }
    }
    Err(Failure::Run(anyhow!("too many demos run on this machine: all networks from 127.20 to 127.119 are in use")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_are_spread_over_regions_with_addresses_of_their_own() {
        let mut plan = Plan::new(5, 2).unwrap();
        let ids = |plan: &Plan| plan.nodes.iter().map(|node| node.id.clone()).collect::<Vec<_>>();
        assert_eq!(ids(&plan), ["eu-1", "eu-2", "eu-3", "us-1", "us-2"]);
        let node = plan.add("us");
        assert_eq!((node.id.as_str(), node.own.octets()[2..].to_vec()), ("us-3", vec![2, 3]));
        assert_eq!(node.advertised.octets()[2..], [102, 3]);
        assert_eq!(plan.trackers("us").len(), 3);

        let other = Plan::new(1, 1).unwrap();
        assert_ne!(other.nodes[0].own, plan.nodes[0].own, "two demos at once");
    }
}
