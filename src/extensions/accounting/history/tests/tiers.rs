//! A client with several URLs, of which some are down at times.

use super::*;

/// How a client keeps its counters.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Counting {
    /// Like Transmission, which resets those of a tier when that has answered a `stopped`.
    PerTier,
    Shared,
}

#[derive(Clone, Copy, Default)]
struct Url {
    uploaded: u64,
    echo: Option<Observation>,
    owes_stop: bool,
}

/// Returns the announces of a client that uploads some bytes in each interval, and is paused after some. All URLs but the
/// first may be down, according to the bits of a mask.
fn announces(counting: Counting, intervals: &[(u64, bool, u8)]) -> Vec<Entry> {
    let mut entries: Vec<Entry> = Vec::new();
    let mut urls = [Url::default(); 3];
    let mut send = |second: u64, number: usize, url: &mut Url, event: Event| {
        let entry = entry(second, Report { url: number as u16, ..report(event, url.uploaded, url.echo) });
        let entry = Entry { stamp: LedgerTime(entry.stamp.0 + entries.len() as u64), ..entry };
        url.echo = receipt(&entry);
        url.uploaded = if event == Stopped { 0 } else { url.uploaded };
        entries.push(entry);
    };
    for (number, url) in urls.iter_mut().enumerate() {
        send(0, number, url, Started);
    }
    for (&(bytes, is_paused, down), second) in intervals.iter().zip((1..).map(|number| number * INTERVAL)) {
        let is_up = |number: usize| number == 0 || down >> number & 1 == 0;
        for (number, url) in urls.iter_mut().enumerate() {
            url.uploaded += bytes;
            if is_up(number) && !url.owes_stop {
                send(second, number, url, if is_paused { Stopped } else { Event::None });
            } else if is_up(number) && is_paused {
                send(second, number, url, Stopped);
                url.owes_stop = false;
            } else if is_paused {
                url.owes_stop = counting == Counting::PerTier;
                url.uploaded = if url.owes_stop { url.uploaded } else { 0 };
            }
        }
        for (number, url) in urls.iter_mut().enumerate().filter(|(number, _)| is_paused && is_up(*number)) {
            send(second + 60, number, url, Started);
        }
    }
    entries
}

proptest! {
    #![proptest_config(crate::proptest_config())]

    #[test]
    fn bytes_count_once_whichever_tiers_miss_a_pause(
        counting in prop::sample::select(&[Counting::PerTier, Counting::Shared][..]),
        intervals in prop::collection::vec((1..MIB, any::<bool>(), 0..8_u8), 1..12),
    ) {
        let entries = announces(counting, &intervals);
        let uploaded: u64 = intervals.iter().map(|(bytes, ..)| bytes).sum();
        prop_assert_eq!(added(&entries).account().totals.uploaded, uploaded);

        let mut archived = AccountHistory::default();
        for entry in &entries {
            archived.add([entry]);
            archived.archive_through(entry.stamp);
            archived = AccountHistory::decode(&archived.encode()).unwrap();
        }
        prop_assert_eq!(archived.account().totals.uploaded, uploaded);
    }
}

#[test]
fn dropped_offset_stays_dropped() {
    let thinned = [(1, true, 2), (1, true, 0), (2, false, 0), (1, true, 2), (1, true, 0)];
    let overtaken = [(319, true, 4), (320, false, 0), (1, false, 2), (1, false, 2), (1, false, 0)];
    for (counting, intervals, uploaded) in [(Counting::PerTier, thinned, 6), (Counting::Shared, overtaken, 642)] {
        assert_eq!(added(&announces(counting, &intervals)).account().totals.uploaded, uploaded, "{counting:?}");
    }
}
