//! Load generator for BitTorrent trackers.
