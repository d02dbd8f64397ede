//! Freezes the messages of all RPC services. It is here because the reports are private to this layer.

use serde::Serialize;
use serde::de::DeserializeOwned;
use tidings_accounting::AccountingService;
use tidings_api::NodeSummary;
use tidings_cluster::link::Service;
use tidings_cluster::link::testing::rpc_format;
use tidings_cluster::rpc::{self, Opening, RejectReason, Request, ServiceId, Welcome};
use tidings_common::frozen::Schema;
use tidings_tracker::metadata::MetadataService;
use tidings_tracker::private::Unregistered;
use tidings_tracker::router::{ReplicationService, TrackerService};
use tidings_webtorrent::WebTorrentService;

use super::api::events::LocalEvents;
use super::api::history::LocalHistory;
use super::api::lookup::LocalLookup;
use super::api::swarms::LocalSwarms;
use super::api::traces::{LocalSpans, LocalTraces};
use super::health::outliers::CountsReport;
use super::{ReportRequest, ReportService};
use crate::setup::Facts;

/// Asserts that `T` has its frozen schema and encoding, and decodes the examples of all versions.
fn freeze<T: Serialize + DeserializeOwned>(name: &str) {
    let format = rpc_format();
    let schema = Schema::<T>::trace();
    format.assert_unchanged(&format!("{name}.schema"), schema.text);
    let file = format!("{name}.msgpack");
    format.assert_unchanged(&file, rmp_serde::to_vec_named(&schema.examples).unwrap());
    for sample in format.samples(&file) {
        assert!(rpc::decode::<Vec<T>>(&sample.bytes).is_ok(), "cannot read {file} of version {}", sample.version);
    }
}

fn freeze_service<S: Service>(name: &'static str) -> (ServiceId, &'static str) {
    freeze::<S::Request>(&format!("services/{name}-request"));
    freeze::<<S::Request as Request>::Reply>(&format!("services/{name}-reply"));
    (<S::Request as Request>::SERVICE, name)
}

#[test]
fn services() {
    let services = [
        freeze_service::<TrackerService>("tracker"),
        freeze_service::<ReplicationService>("replication"),
        freeze_service::<MetadataService>("metadata"),
        freeze_service::<ReportService>("reports"),
        freeze_service::<AccountingService>("accounting"),
        freeze_service::<Unregistered>("unregistered"),
        freeze_service::<WebTorrentService>("webtorrent"),
    ];
    assert_eq!(services.map(|(id, _)| id).as_slice(), ServiceId::ALL, "every service must be frozen here");
    let lines = services.map(|(id, name)| format!("{} {name}\n", id.0));
    rpc_format().assert_unchanged("services.txt", lines.concat());
}

#[test]
fn frame_bodies() {
    freeze::<Opening>("frames/opening");
    freeze::<Welcome>("frames/welcome");
    freeze::<RejectReason>("frames/rejection");
}

/// To its service, a report is only a byte string.
#[test]
fn reports() {
    for request in Schema::<ReportRequest>::trace().examples {
        match request {
            ReportRequest::Node => freeze::<NodeSummary>("reports/node"),
            ReportRequest::Requests => freeze::<CountsReport>("reports/requests"),
            ReportRequest::Events => freeze::<LocalEvents>("reports/events"),
            ReportRequest::FindTraces(_) => freeze::<LocalTraces>("reports/traces"),
            ReportRequest::Spans(_) => freeze::<LocalSpans>("reports/spans"),
            ReportRequest::Swarms => freeze::<LocalSwarms>("reports/swarms"),
            ReportRequest::History => freeze::<LocalHistory>("reports/history"),
            ReportRequest::Lookup(_) => freeze::<LocalLookup>("reports/lookup"),
            ReportRequest::Watch { .. } => freeze::<bool>("reports/watch"),
            ReportRequest::Facts(_) => freeze::<Facts>("reports/facts"),
        }
    }
}

/// Table changes, ledger batches and accounts travel as they are stored, so a new storage format changes the protocol.
#[test]
fn stored_records() {
    rpc_format().assert_unchanged("storage-version.txt", format!("{}\n", tidings_common::format::VERSION));
}
