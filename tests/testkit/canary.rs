//! Clients with unique addresses and peer ids, for detecting leaks of client data.

use std::net::IpAddr;

/// The identifying data of a client.
#[derive(Clone, Copy, Debug)]
pub struct Canary {
    pub address: IpAddr,
    pub peer_id: [u8; 20],
}

impl Canary {
    /// Returns the names of the address and peer id encodings that occur in `bytes`.
    pub fn find_in(&self, bytes: &[u8]) -> Vec<&'static str> {
        let contains = |encoding: &[u8]| bytes.windows(encoding.len()).any(|window| window == encoding);
        self.encodings().into_iter().filter(|(_, encoding)| contains(encoding)).map(|(name, _)| name).collect()
    }

    fn encodings(&self) -> Vec<(&'static str, Vec<u8>)> {
        let octets = match self.address {
            IpAddr::V4(address) => address.octets().to_vec(),
            IpAddr::V6(address) => address.octets().to_vec(),
        };
        let reversed: Vec<u8> = octets.iter().rev().copied().collect();
        let decimal = octets.iter().map(u8::to_string).collect::<Vec<_>>().join(", ");
        let number = octets.iter().fold(0u128, |sum, octet| sum << 8 | u128::from(*octet));
        let mut encodings = vec![
            ("address as text", self.address.to_string().into()),
            ("address as hex", hex::encode(&octets).into()),
            ("address as uppercase hex", hex::encode_upper(&octets).into()),
            ("address as a number", number.to_string().into()),
            ("address as a list", decimal.into()),
            ("address in bytes", octets.clone()),
            ("address in reversed bytes", reversed),
            ("peer id", self.peer_id.into()),
            ("peer id as hex", hex::encode(self.peer_id).into()),
            ("peer id suffix", self.peer_id[8..].into()),
        ];
        if self.address.is_ipv6() {
            encodings.push(("network as hex", hex::encode(&octets[..8]).into()));
            encodings.push(("network in bytes", octets[..8].into()));
        }
        encodings
    }
}
