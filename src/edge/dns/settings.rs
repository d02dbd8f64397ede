//! The settings file of `tidings edge dns`, and the records that follow from it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use domain::base::Name;
use domain::tsig::{Algorithm, Key};
use domain::utils::base64;
use hyper::Uri;
use serde::Deserialize;

use super::plan::Records;
use super::powerdns::PowerDns;
use super::records::{Kind, Record, RecordSet};
use super::rfc2136::UpdateServer;
use super::server::DnsServer;
use crate::EdgeSettingsError;
use crate::certificate::CertificateSettings;
use crate::plays::{Known, State};
use tidings_protocol::client::{TrackerUrl, is_near};

/// A file with all settings, each explained.
pub const EXAMPLE: &str = include_str!("example.toml");

/// Which records there should be, and where. [`EXAMPLE`] explains each setting.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DnsSettings {
    zone: String,
    pub name: String,
    ttl: u32,
    pub owner: String,
    services: Vec<String>,
    #[serde(default)]
    pub webhook: String,
    #[serde(default)]
    plays: PathBuf,
    region: Vec<RegionSettings>,
    server: Vec<ServerSettings>,
    pub certificate: Option<CertificateSettings>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct RegionSettings {
    name: String,
    addresses: Vec<IpAddr>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct ServerSettings {
    address: Option<SocketAddr>,
    powerdns: Option<String>,
    route53: Option<String>,
    #[serde(default)]
    key: String,
    #[serde(default)]
    algorithm: String,
    secret_file: PathBuf,
}

impl DnsSettings {
    /// Reads a file.
    ///
    /// # Errors
    /// When it cannot be read, is not a settings file, or has a value that is out of range.
    pub fn load(path: &Path) -> Result<Self, EdgeSettingsError> {
        EdgeSettingsError::load(path, Self::check)
    }

    fn check(&self) -> Result<(), String> {
        if !(20..=60).contains(&self.ttl) {
            return Err(format!("ttl cannot be {}: set it to 20 to 60 seconds", self.ttl));
        }
        if self.name != self.zone && !self.name.ends_with(&format!(".{}", self.zone)) {
            return Err(format!("{} is not in the zone {}", self.name, self.zone));
        }
        if self.addresses().next().is_none() || self.server.is_empty() {
            return Err("there must be a region with an address, and a server".into());
        }
        if let Some(certificate) = &self.certificate {
            certificate.check()?;
            if self.server.iter().all(|server| server.powerdns.is_some()) {
                return Err(
                    "[certificate] needs a server with address or route53, which keep two agents from ordering at once"
                        .into(),
                );
            }
        }
        let is_service = |service: &String| {
            let port = service.strip_prefix("UDP:").or_else(|| service.strip_prefix("TCP:"));
            port.is_some_and(|port| port.parse::<u16>().is_ok_and(|port| port != 0))
        };
        match self.services.iter().find(|service| !is_service(service)) {
            Some(service) => Err(format!("services cannot hold {service:?}: write UDP:PORT or TCP:PORT")),
            None if self.services.is_empty() => Err("services is empty: write UDP:PORT or TCP:PORT".into()),
            None => Ok(()),
        }
    }

    /// The addresses of all regions.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.region.iter().flat_map(|region| region.addresses.iter().copied())
    }

    /// What operators want of the regions at this time, in milliseconds since the Unix epoch. Without plays, all
    /// regions should have clients.
    ///
    /// # Errors
    /// One sentence, when the file in the settings cannot be read.
    pub fn wanted(&self, now: u64) -> Result<State, String> {
        if self.plays.as_os_str().is_empty() {
            return Ok(State::default());
        }
        let known = Known::read(&self.plays).map_err(|error| format!("cannot read {}: {error}", self.plays.display()));
        let mut state = known?.state;
        state.advance(now);
        Ok(state)
    }

    /// The addresses of regions that operators want to have no clients.
    pub fn unwanted(&self, state: &State) -> BTreeSet<IpAddr> {
        self.addresses().filter(|address| self.weight(address, state) == 0).collect()
    }

    /// Where to check the tracker at one of its addresses; `None` if that is not a URL.
    pub fn check_url(&self, address: IpAddr) -> Option<TrackerUrl> {
        let (transport, port) = self.services.first()?.split_once(':')?;
        let addr = SocketAddr::new(address, port.parse().ok()?);
        let url = if transport == "UDP" { format!("udp://{addr}") } else { format!("http://{addr}/announce") };
        url.parse().ok()
    }

    /// The record that names the owner of the others.
    pub fn owner_record(&self) -> Record {
        Record { name: format!("_tidings.{}", self.name), kind: Kind::Txt }
    }

    /// The names of all records.
    pub fn names(&self) -> Vec<String> {
        vec![self.name.clone(), self.owner_record().name]
    }

    /// The records with these addresses, for a server that can have weights, or for one that cannot.
    pub fn records(&self, addresses: &[IpAddr], state: &State, has_weights: bool) -> Records {
        let own = |kind| Record { name: self.name.clone(), kind };
        let services = format!("BITTORRENT {}", self.services.join(" "));
        let addresses = |kind, is_kind: fn(&IpAddr) -> bool| {
            let addresses = addresses.iter().filter(|address| is_kind(address));
            let weights: BTreeMap<String, u8> =
                addresses.map(|address| (address.to_string(), self.weight(address, state))).collect();
            let mut set = RecordSet::new(self.ttl, weights.keys().cloned());
            let are_equal = weights.values().min() == weights.values().max();
            if has_weights && !are_equal {
                set.weights = weights;
            }
            (own(kind), set)
        };
        let all = [
            addresses(Kind::A, IpAddr::is_ipv4),
            addresses(Kind::Aaaa, IpAddr::is_ipv6),
            (own(Kind::Txt), RecordSet::new(self.ttl, [services])),
            (self.owner_record(), RecordSet::new(self.ttl, [self.owner.clone()])),
        ];
        all.into_iter().filter(|(_, set)| !set.values.is_empty()).collect()
    }

    fn weight(&self, address: &IpAddr, state: &State) -> u8 {
        let region = self.region.iter().find(|region| region.addresses.contains(address));
        region.map_or(100, |region| state.site(&region.name).weight)
    }

    /// All servers.
    ///
    /// # Errors
    /// One sentence, when a key cannot be read.
    pub fn servers(&self) -> Result<Vec<Box<dyn DnsServer>>, String> {
        self.server.iter().map(|server| server.open(&self.zone)).collect()
    }
}

impl ServerSettings {
    fn open(&self, zone: &str) -> Result<Box<dyn DnsServer>, String> {
        let file = self.secret_file.display();
        let text = fs::read_to_string(&self.secret_file).map_err(|error| format!("cannot read {file}: {error}"))?;
        let address = match (self.address, &self.powerdns, &self.route53) {
            (Some(address), None, None) => address,
            (None, None, Some(zone)) => return route53(zone, &text).map_err(|error| format!("{file}: {error}")),
            (None, Some(url), None) => {
                if !is_safe(url) {
                    return Err(format!(
                        "powerdns cannot be {url:?}: use https://, as the key can change the whole zone"
                    ));
                }
                let server = PowerDns::new(url, zone, text.trim()).map_err(|error| error.to_string())?;
                return Ok(Box::new(server));
            }
            _ => return Err("each server has either an address, or powerdns, or route53".into()),
        };
        let secret: Vec<u8> = base64::decode(text.trim()).map_err(|_| format!("{file} has no key in Base64"))?;
        let algorithm = match self.algorithm.as_str() {
            "hmac-sha256" => Algorithm::Sha256,
            "hmac-sha384" => Algorithm::Sha384,
            "hmac-sha512" => Algorithm::Sha512,
            other => return Err(format!("algorithm cannot be {other:?}: use hmac-sha256, hmac-sha384 or hmac-sha512")),
        };
        let name = Name::from_str(&self.key).map_err(|_| format!("key cannot be {:?}: write its name", self.key))?;
        let key = Key::new(algorithm, &secret, name, None, None).map_err(|error| format!("{file}: {error}"))?;
        Ok(Box::new(UpdateServer::new(address, zone, key).map_err(|error| error.to_string())?))
    }
}

/// Whether a key can be sent there: over HTTPS, or within a private network.
fn is_safe(url: &str) -> bool {
    let uri: Option<Uri> = url.parse().ok();
    let host = uri.as_ref().and_then(Uri::host).unwrap_or_default().trim_matches(['[', ']']);
    let is_near = host == "localhost" || host.parse().is_ok_and(is_near);
    match uri.as_ref().and_then(Uri::scheme_str) {
        Some("https") => true,
        Some("http") => is_near,
        _ => false,
    }
}

/// A service that imitates the real one is configured as for Amazon's own tools, by `AWS_ENDPOINT_URL`.
#[cfg(feature = "route53")]
fn route53(zone: &str, credentials: &str) -> Result<Box<dyn DnsServer>, String> {
    let endpoint = std::env::var("AWS_ENDPOINT_URL").ok();
    let server = super::route53::Route53::new(zone, credentials, endpoint).map_err(|error| error.to_string())?;
    Ok(Box::new(server))
}

#[cfg(not(feature = "route53"))]
fn route53(_zone: &str, _credentials: &str) -> Result<Box<dyn DnsServer>, String> {
    Err("this build knows no Route 53: install it with `cargo install --features route53`".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_example_is_valid_and_says_which_records_there_are() {
        let settings: DnsSettings = toml::from_str(EXAMPLE).unwrap();
        settings.check().unwrap();
        let records = settings.records(&settings.addresses().collect::<Vec<_>>(), &State::default(), true);
        let texts: Vec<_> =
            records.iter().map(|(record, set)| (record.name.as_str(), record.kind, set.values.len())).collect();
        let name = "tracker.example.org";
        let expected = [
            ("_tidings.tracker.example.org", Kind::Txt, 1),
            (name, Kind::A, 2),
            (name, Kind::Aaaa, 2),
            (name, Kind::Txt, 1),
        ];
        assert_eq!(texts, expected);
        let service = Record { name: name.into(), kind: Kind::Txt };
        assert_eq!(records[&service].values, ["BITTORRENT UDP:6969 TCP:6969".to_owned()].into());
        for (url, safe) in [
            ("https://dns.example.org", true),
            ("http://127.0.0.1:8081", true),
            ("http://[fd00::1]:8081", true),
            ("http://203.0.113.53:8081", false),
            ("203.0.113.53", false),
        ] {
            assert_eq!(is_safe(url), safe, "{url}");
        }
        let url = settings.check_url("2001:db8:1::1".parse().unwrap()).unwrap();
        assert_eq!(url.to_string(), "udp://[2001:db8:1::1]:6969");
    }
}
