//! System tests: clusters under load, network namespaces, containers and third-party programs.

#![expect(clippy::disallowed_methods, reason = "these tests run in real time")]

mod abuse;
mod attack;
mod cluster;
mod containers;
mod core_build;
mod demo;
mod diagnosis;
mod edge;
#[cfg(feature = "kafka")]
mod events;
mod files;
mod guide;
mod host;
mod hosts;
mod lifecycle;
mod opentracker;
mod private;
mod real_clients;
mod scale;
mod smoke;
mod soak;
mod under_load;
mod wan;
mod webtorrent;
