//! Microbenchmarks of the swarm store, without sockets, actors or parsing.

#![expect(clippy::disallowed_methods, reason = "benchmarks measure real time")]

use std::hint::black_box;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use criterion::{BatchSize, Criterion, Throughput, criterion_group, criterion_main};
use tidings_common::clock::Now;
use tidings_protocol::{Announce, Event, InfoHash, PeerAddr};
use tidings_swarm::{
    AddressFamily, Hlc, HlcTime, KeyedHash, PartitionCount, Quota, Reply, Requester, Role, Second, Stage, Store, V4, V6,
};
use tidings_tracker::partition::Partitions;
use tidings_tracker::partition::anti_entropy::scan::{SCAN_STEP, ScanCursor, ScanScope};
use tidings_tracker::partition::anti_entropy::source::ChunkWriter;
use tidings_tracker::partition::merge::merge_chunk;

const SWARMS: u32 = 1_000_000;
const PEERS: u32 = 2_000_000;
const TTL: u16 = 2700;
/// Typical requests per read on a loaded socket.
const BATCH: usize = 16;

/// SplitMix64.
struct Random(u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let z = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }

    fn below(&mut self, limit: u32) -> u32 {
        (self.next() % u64::from(limit)) as u32
    }

    /// Samples a Zipf distribution with exponent 1 by inversion: each decade is equally likely.
    fn zipf(&mut self, limit: u32) -> u32 {
        let uniform = (self.next() >> 11) as f64 / (1u64 << 53) as f64;
        (f64::from(limit).powf(uniform) as u32 - 1).min(limit - 1)
    }
}

struct Tracker {
    store: Store<V4>,
    hash: KeyedHash,
    clock: Hlc,
    now: u64,
}

impl Tracker {
    fn new() -> Self {
        let hash = KeyedHash::new(b"sixteen  secrets");
        let quota = Arc::new(Quota::new(usize::MAX, usize::MAX, usize::MAX));
        Self { store: Store::new(hash, PartitionCount::new(256), TTL, quota), hash, clock: Hlc::default(), now: 0 }
    }

    /// Creates a tracker with one swarm of `peers` leechers.
    fn with_swarm(peers: u32) -> Self {
        let mut tracker = Self::new();
        for number in 0..peers {
            tracker.announce(&announce(0, number), 0, &mut Reply::default());
        }
        tracker
    }

    fn announce(&mut self, announce: &Announce, random: u64, out: &mut Reply) {
        let now = Second::new(self.now);
        let time = self.clock.tick(self.now * 1000);
        let swarm = self.hash.swarm_key(announce.info_hash);
        let Some(key) = V4::key(announce.peer) else { return };
        let outcome = self.store.announce(swarm.hash, announce, key, now, time);
        self.store.reply::<V6>(None, &swarm, &requester(announce, random), now, out);
        black_box(outcome.counts);
    }

    fn prefetch(&self, batch: &[Announce]) {
        self.store.prefetch(batch.iter().map(|it| (self.hash.info_hash(&it.info_hash), V4::key(it.peer))));
    }
}

fn announce(swarm: u32, peer: u32) -> Announce {
    let mut info_hash = InfoHash([7; 20]);
    info_hash.0[..4].copy_from_slice(&swarm.to_be_bytes());
    let peer = PeerAddr::new(Ipv4Addr::from(0x0A00_0000 + peer).into(), 6881);
    Announce {
        info_hash,
        peer,
        event: Event::None,
        seeder: false,
        num_want: 50,
        has_downloaded: false,
        habit: Default::default(),
        client: 0,
        takes_both_families: false,
    }
}

fn requester(announce: &Announce, random: u64) -> Requester {
    let want = announce.num_want.into();
    Requester { peer: announce.peer, client: None, role: Role::Leecher, stage: Stage::Returning, want, random }
}

/// Fills a tracker and returns it with the announces of its peers, shuffled.
fn million_swarms(swarm_of: impl Fn(&mut Random) -> u32) -> (Tracker, Vec<Announce>) {
    let mut tracker = Tracker::new();
    let mut random = Random(1);
    let mut announces: Vec<_> = (0..PEERS).map(|peer| announce(swarm_of(&mut random), peer)).collect();
    let mut out = Reply::default();
    for announce in &announces {
        tracker.announce(announce, 0, &mut out);
        out.clear();
    }
    for at in (1..announces.len()).rev() {
        announces.swap(at, random.below(at as u32 + 1) as usize);
    }
    (tracker, announces)
}

fn known_peers(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("announce of a known peer, 1M swarms, 2M peers");
    for (name, swarm_of) in [("uniform", Random::below as fn(&mut Random, u32) -> u32), ("zipf", Random::zipf)] {
        let (mut tracker, announces) = million_swarms(|random| swarm_of(random, SWARMS));
        let mut out = Reply::default();
        let mut random = Random(2);
        let mut batches = announces.chunks_exact(BATCH).cycle();
        group.throughput(Throughput::Elements(BATCH as u64));
        for prefetch in [false, true] {
            let how = if prefetch { "with prefetch" } else { "without prefetch" };
            group.bench_function(format!("{name}, batch of {BATCH}, {how}"), |bencher| {
                bencher.iter(|| {
                    let Some(batch) = batches.next() else { return };
                    if prefetch {
                        tracker.prefetch(batch);
                    }
                    for announce in batch {
                        tracker.announce(announce, random.next(), &mut out);
                        out.clear();
                    }
                });
            });
        }
        println!("{name}: {} MB of heap", tracker.store.heap_bytes() / 1_000_000);
    }
    group.finish();
}

fn select(criterion: &mut Criterion) {
    let mut tracker = Tracker::with_swarm(10_000);
    let announce = announce(0, 7);
    let swarm = tracker.hash.swarm_key(announce.info_hash);
    let mut out = Reply::default();
    let mut random = Random(3);
    criterion.bench_function("select 50 of 10,000 peers", |bencher| {
        bencher.iter(|| {
            out.clear();
            tracker.store.reply::<V6>(None, &swarm, &requester(&announce, random.next()), Second::new(1), &mut out);
            black_box(out.peers.len())
        });
    });
}

fn sweep(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("sweep of 1,000 records");
    group.throughput(Throughput::Elements(1_000));
    let (mut tracker, _) = million_swarms(|random| random.below(SWARMS));
    group.bench_function("nothing expired, 1M swarms", |bencher| {
        bencher.iter(|| tracker.store.sweep(1_000, Second::new(0)));
    });
    let expired = Second::new(u64::from(TTL) + 1);
    group.bench_function("all expired, one swarm", |bencher| {
        bencher.iter_batched_ref(
            || Tracker::with_swarm(20_000),
            |tracker| tracker.store.sweep(1_000, expired),
            BatchSize::LargeInput,
        );
    });
    group.finish();
}

/// Worst-case latency of one announce or sweep step, while a swarm grows to a million peers and then expires.
fn stalls(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("longest stall, one swarm of 1M peers");
    group.sample_size(10);
    for (name, measure_sweep) in [("announce during growth", false), ("sweep step during expiry", true)] {
        group.bench_function(name, |bencher| {
            bencher.iter_custom(|rounds| (0..rounds).map(|_| longest_stall(measure_sweep)).sum());
        });
    }
    group.finish();
}

fn longest_stall(measure_sweep: bool) -> Duration {
    let mut tracker = Tracker::new();
    let mut longest = Duration::ZERO;
    let mut out = Reply::default();
    for number in 0..1_000_000 {
        let announce = Announce { num_want: 0, ..announce(0, number) };
        let start = Instant::now();
        tracker.announce(&announce, 0, &mut out);
        longest = longest.max(start.elapsed());
    }
    if measure_sweep {
        longest = Duration::ZERO;
        let mut done = false;
        while !done {
            let start = Instant::now();
            done = tracker.store.sweep(256, Second::new(u64::from(TTL) + 1));
            longest = longest.max(start.elapsed());
        }
    }
    longest
}

/// Owner time per step of anti-entropy and handoff.
fn copies(criterion: &mut Criterion) {
    let hash = KeyedHash::new(b"sixteen  secrets");
    let mut group = criterion.benchmark_group("one step of 2,048 records");
    for (name, swarms) in [("swarms of two", PEERS / 2 / 16), ("one swarm", 1)] {
        let quota = Arc::new(Quota::new(usize::MAX, usize::MAX, usize::MAX));
        let mut partitions = Partitions::new(hash, PartitionCount::new(16), TTL, &quota);
        let mut random = Random(1);
        // A sixteenth of the swarms in each of 16 partitions, or one large swarm in one of them.
        for peer in 0..PEERS / 4 {
            let announce = announce(if swarms == 1 { 0 } else { random.below(PEERS / 8) }, peer);
            let (hash, Some(key)) = (hash.info_hash(&announce.info_hash), V4::key(announce.peer)) else { return };
            partitions.v4.announce(hash, &announce, key, Second::new(0), HlcTime::from_millis(5_000));
        }
        let partition = PartitionCount::new(16).partition(hash.info_hash(&announce(0, 0).info_hash));
        let scope = ScanScope { partition, buckets: u64::MAX, budget: SCAN_STEP, shareable_only: false };
        let mut cursor = ScanCursor::START;
        let mut step = || {
            let mut writer = ChunkWriter::unfiltered(&partitions, Now::default());
            cursor = cursor.scan(&partitions, scope, &mut writer).unwrap_or(ScanCursor::START);
            writer.batch.into_bytes()
        };
        let batch = step();
        group.bench_function(format!("chunk, {name}"), |bencher| bencher.iter(&mut step));
        group.bench_function(format!("merge of a chunk, {name}"), |bencher| {
            bencher.iter(|| black_box(merge_chunk(&batch, 0, &mut partitions, Now::default())));
        });
    }
    group.finish();
}

criterion_group!(benches, known_peers, select, sweep, stalls, copies);
criterion_main!(benches);
