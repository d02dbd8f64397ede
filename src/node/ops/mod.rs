//! Operations over HTTP: liveness, readiness, metrics and a JSON API. It runs on the control runtime, apart from the
//! threads that serve announces, and listens on a private address. Changes need a token, and so do untrusted hosts.

mod access;
mod api;
mod api_routes;
mod ask;
mod client;
mod console;
mod context;
mod endpoints;
mod list_routes;
mod load;
mod measure;
mod metrics;
mod openapi;
mod probe;
mod ready;
mod reply;
mod reports;
mod routes;
mod server;
mod statistics;
mod token;
pub mod trace_tree;

pub use api::{
    Answer, BusyClient, BusySwarm, CertificateReport, CertificateRequest, ClientProgram, ClientsReport, ClockStatus,
    ClusterStatus, EmergencyReport, EmergencyRequest, EventsReport, LinkHealth, LinkSummary, ListChange, ListChanged,
    ListReport, ListRequest, ListSummary, ListedTrace, ListsError, ListsReport, LoadSummary, Movement, NodeEvent,
    NodePartitions, NodeReport, NodeRow, NodeSpan, NodeSummary, NodesReport, ObjectiveSummary, PartitionsReport,
    PlayRequest, PlaysReport, PublishedPlay, SiteReport, SwarmReport, SwarmsReport, TraceReport, TracesReport, Warning,
    WarningKind, check_note,
};
pub use client::{ApiClient, ClientError};
pub use context::{Addrs, ClusterView, Context};
pub use load::LoadMeter;
pub use measure::measure;
pub use reply::Problem;
pub use reports::Reports;
pub use server::Server;
pub use statistics::statistics;
pub use token::{Token, TokenError};
