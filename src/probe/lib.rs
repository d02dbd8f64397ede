//! Synthetic monitoring for BitTorrent trackers.
