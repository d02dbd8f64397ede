//! Shared support for tests and benches: tracker processes, clusters, clients and the simulation.
//!
//! | Need | Modules |
//! |---|---|
//! | Nodes | [`tracker`] for one, [`cluster`] for several, [`node`] for one in this process, and [`process`] for any other program |
//! | A client that shares no code with the tracker | [`udp_client`], [`http`] and [`websocket_client`], over a [`route`] |
//! | Honest traffic | [`traffic`], or [`load`] for `tidings load` |
//! | Hostile traffic | [`hostile`] |
//!
//! This crate is only a dev-dependency. Its helpers panic on failure unless they return a `Result`.

pub mod aquatic;
pub mod binary;
#[cfg(feature = "kafka")]
pub mod broker;
pub mod canary;
pub mod capture;
pub mod cleaners;
pub mod clock;
pub mod cluster;
pub mod collector;
pub mod comparison;
pub mod database;
pub mod delay_line;
pub mod disk;
pub mod events;
pub mod figures;
pub mod fuzz;
pub mod golden;
pub mod history;
pub mod hostile;
pub mod http;
pub mod load;
pub mod load_report;
pub mod metrics;
pub mod namespace;
pub mod network;
pub mod node;
pub mod openapi;
pub mod pinned;
pub mod process;
pub mod promtool;
pub mod readme;
pub mod route;
pub mod routed_path;
pub mod sim;
pub mod tls;
pub mod torrent;
pub mod torrent_clients;
pub mod tracker;
pub mod traffic;
pub mod transfers;
pub mod udp_client;
pub mod udp_proxy;
pub mod wait;
pub mod websocket_client;
