//! The memory of the rate limiter is bounded.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tidings_common::clock::Uptime;
use tidings_config::Settings;
use tidings_testkit::figures::{Figures, choose};
use tidings_tracker::access::{Access, Admission, Cost, Emergency, FileLists, Payer};

/// Measures the RSS of the test process, so it must not run beside other tests.
#[test]
#[ignore = "slow"]
fn forged_addresses_take_no_memory() {
    let mut settings = Settings::default();
    settings.set("rate_limit.exempt_networks", "[]").unwrap();
    let access = Access::new(FileLists::default(), &settings, 7, Arc::new(Emergency::new(&settings)));
    let resident = || procfs::process::Process::myself().unwrap().status().unwrap().vmrss.unwrap() * 1024;
    let count = choose(2_000_000u32, 100_000_000);
    let is_admitted = |number: u32| {
        // Each address once, in random order, a million a second.
        let client = IpAddr::from(number.wrapping_mul(0x9E37_79B1).to_be_bytes());
        Admission::new(&access, Uptime::ZERO + Duration::from_micros(number.into()))
            .charge(client, Payer::Unverified, Cost::Request)
            .is_ok()
    };
    let warmup = (0..100_000).filter(|number| is_admitted(*number)).count();
    let before = resident();
    let served = warmup + (100_000..count).filter(|number| is_admitted(*number)).count();
    let grown = resident().saturating_sub(before);
    println!("{served} of {count} forged connects were within their limits");
    let mut figures = Figures::default();
    let value = format!("{grown} bytes");
    figures.check(&format!("RSS growth from {count} forged addresses"), value, "≤ 1 MB", grown <= 1_000_000);
    figures.assert_passed();
}
