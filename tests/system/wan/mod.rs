//! Replication between two regions over an emulated wide-area link.

mod limited;
mod lossy;
mod recording;
