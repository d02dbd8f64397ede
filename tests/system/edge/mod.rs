//! Sites that share an address: real BIRDs in network namespaces, real trackers, and a client that notices every gap.

mod anycast;
mod certificate;
mod client;
mod dns;
mod name_servers;
mod outage;
mod plays;
#[cfg(feature = "route53")]
mod route53;
mod schedule;
mod sites;
