//! End-to-end, byte-level tests of a single node over real sockets.
//!
//! A trap is a quirk of real clients, or a mistake that trackers have made. Its tests, here and elsewhere, carry its
//! number, as in `trap_01`. Comments in the source refer to those numbers.

mod admission;
mod blocking;
mod counts;
mod fair_share;
mod faults;
mod lifecycle;
mod proxied;
mod requests;
mod scrapes;
mod threads;

/// Returns settings with two threads and without the admin server, so that all requests are the test's own.
fn settings() -> tidings_config::Settings {
    let mut settings = tidings_testkit::node::local_settings(2);
    settings.admin.listen = None;
    settings
}
