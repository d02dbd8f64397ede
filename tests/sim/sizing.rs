//! The disk space that the guide to private trackers allows for an account, after three weeks of daily restarts.

use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::sim::sizing::measure;

#[tokio::test(start_paused = true)]
#[ignore = "acceptance"]
async fn accounts_stay_small_through_daily_restarts() {
    let sizing = measure(choose(4000, 10_000)).await;
    let mut figures = Figures::default();
    figures.check("bytes on disk per account", sizing.disk_per_account, "<= 600", sizing.disk_per_account <= 600);
    let written = sizing.written_per_announce;
    figures.check("bytes written per announce", written, "<= 900", written <= 900);
    figures.assert_passed();
}
