//! The keys by which a node knows its clients.

use std::sync::Arc;

use arc_swap::ArcSwap;
use tidings_common::clock::Clock;
use tidings_telemetry::pseudonyms::Pseudonyms;
use tidings_telemetry::trace::{TraceExport, Traces};
use tidings_tracker::frontend::udp::ConnectionIds;

use super::secret::Secret;

/// The connection ID keys, and the pseudonyms that a cluster derives from them. Unlike the placement key, they can be
/// rotated, which shuts out a revoked node.
pub(super) struct ClientKeys {
    pub connection_ids: Arc<ArcSwap<ConnectionIds>>,
    pub in_traces: Arc<Pseudonyms>,
    /// These have their own key, so that they do not link the busiest clients to traces.
    pub of_busiest: Pseudonyms,
}

impl ClientKeys {
    pub(super) fn new(secret: &Secret, is_clustered: bool) -> Self {
        let connection_ids = Arc::new(ArcSwap::from_pointee(ConnectionIds::new(&secret.connection_ids)));
        let pseudonyms = |purpose: &'static str| {
            if is_clustered {
                let connection_ids = connection_ids.clone();
                Pseudonyms::shared(move || connection_ids.load().derive_key(purpose))
            } else {
                // A standalone node agrees with no other, so its keys can be erased daily.
                Pseudonyms::random(rand::random)
            }
        };
        Self {
            in_traces: Arc::new(pseudonyms("tidings: pseudonyms in traces")),
            of_busiest: pseudonyms("tidings: pseudonyms of the busiest clients"),
            connection_ids,
        }
    }

    /// Returns the node's tracer, which is off without `export`.
    pub(super) fn tracer(&self, export: Option<&TraceExport>, clock: Arc<dyn Clock>) -> Traces {
        match export {
            Some(export) => Traces::new(export, self.in_traces.clone(), clock, rand::random),
            None => Traces::off(),
        }
    }
}

#[cfg(test)]
mod frozen {
    use std::net::IpAddr;

    use tidings_cluster::link::testing::rpc_format;
    use tidings_common::clock::Now;

    use super::*;

    #[test]
    fn values_derived_from_the_secret() {
        let secret = Secret { placement: [1; 16], connection_ids: vec![[2; 16]] };
        let keys = ClientKeys::new(&secret, true);
        let now = Now { wall_millis: 1_700_000_000_000, ..Now::default() };
        let mut text =
            format!("fingerprint {:016x}\nuser 7: {}\n", secret.fingerprint(), keys.in_traces.user_name(7, now));
        for client in ["192.0.2.1", "2001:db8::1"] {
            let ip: IpAddr = client.parse().unwrap();
            let id = keys.connection_ids.load().issue(ip, 1_700_000_000);
            let in_traces = keys.in_traces.name(ip, now);
            let of_busiest = keys.of_busiest.name(ip, now);
            text += &format!("{client}: connection ID {:016x}, in traces {in_traces}, as busiest {of_busiest}\n", id.0);
        }
        rpc_format().assert_unchanged("derived-values.txt", text);
    }
}
