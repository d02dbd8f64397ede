//! Replication between two regions over an emulated wide-area link.

mod healing;
mod limited;
mod lossy;
mod recording;
