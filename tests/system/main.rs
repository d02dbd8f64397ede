//! System tests: clusters under load, network namespaces, containers and third-party programs.

#![expect(clippy::disallowed_methods, reason = "these tests run in real time")]

mod attack;
mod cluster;
mod containers;
mod demo;
mod edge;
mod host;
mod real_clients;
mod under_load;
