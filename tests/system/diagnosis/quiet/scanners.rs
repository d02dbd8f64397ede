//! The harmless background noise that any public address gets.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr};
use std::thread::scope;
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rustls::ClientConnection;
use tidings_testkit::figures::Figures;
use tidings_testkit::http;
use tidings_testkit::route::Route;

use super::net::{Internet, shares};
use super::{Run, seconds};
use crate::diagnosis::operator::FOUR_NODES;

/// Between the attempts that are spread over all nodes.
const BACKGROUND_INTERVAL: Duration = Duration::from_millis(125);
/// Between those of a scan of one node, which outnumber the clients of the quietest one twenty times.
const SCAN_INTERVAL: Duration = Duration::from_millis(50);
const TIMEOUT: Duration = Duration::from_millis(500);
const PATHS: [&str; 4] = ["/", "/favicon.ico", "/robots.txt", "/index.html"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Noise {
    RandomDatagram,
    DhtPing,
    HttpRequest,
    TlsHelloWithoutName,
    PlainText,
    ConnectAndClose,
}

impl Noise {
    const ALL: [Self; 6] = [
        Self::RandomDatagram,
        Self::DhtPing,
        Self::HttpRequest,
        Self::TlsHelloWithoutName,
        Self::PlainText,
        Self::ConnectAndClose,
    ];

    fn send(self, internet: &Internet, route: Route, random: &mut StdRng) -> io::Result<()> {
        let mut bytes = Vec::new();
        match self {
            Self::RandomDatagram => {
                bytes.resize(random.random_range(1..200), 0);
                random.fill(&mut bytes[..]);
                return route.udp()?.send(&bytes).map(drop);
            }
            Self::DhtPing => {
                let ping = [&b"d1:ad2:id20:"[..], &random.random::<[u8; 20]>(), b"e1:q4:ping1:t2:aa1:y1:qe"].concat();
                return route.udp()?.send(&ping).map(drop);
            }
            Self::ConnectAndClose => return route.tcp().map(drop),
            Self::HttpRequest => {
                let known = PATHS[random.random_range(0..PATHS.len())];
                let path = if random.random() { known.to_owned() } else { format!("/{:x}", random.random::<u32>()) };
                bytes = http::request(&path, "connection: close\r\n").into();
            }
            // Clients send no name for an address.
            Self::TlsHelloWithoutName => {
                let address = IpAddr::from(Ipv4Addr::new(192, 0, 2, 1));
                ClientConnection::new(internet.tls.clone(), address.into()).unwrap().write_tls(&mut bytes)?;
            }
            Self::PlainText => bytes.extend(b"hello\r\n\r\n"),
        }
        let mut stream = route.tcp()?;
        stream.write_all(&bytes)?;
        // A scanner notes the start of any reply, and leaves.
        let _ = stream.read(&mut [0; 1024]);
        Ok(())
    }
}

/// All scanners, and what they have sent to each node.
#[derive(Default)]
pub(super) struct Scanners(Mutex<BTreeMap<(usize, Noise), u64>>);

impl Scanners {
    /// Sends noise until the run is over.
    pub(super) fn run(&self, internet: &Internet, run: &Run) {
        let send = |source: Ipv4Addr, node: usize, random: &mut StdRng| {
            let noise = Noise::ALL[random.random_range(0..Noise::ALL.len())];
            let route = Route::to(internet.nodes[node]).source(source).timeout(TIMEOUT);
            // It fails while the node restarts.
            if noise.send(internet, route, random).is_ok() {
                *self.0.lock().entry((node, noise)).or_default() += 1;
            }
        };
        scope(|threads| {
            threads.spawn(|| {
                let mut random = StdRng::seed_from_u64(100);
                run.repeat(BACKGROUND_INTERVAL, || {
                    let source = Ipv4Addr::new(198, 19, random.random_range(1..100), random.random_range(1..250));
                    send(source, random.random_range(0..FOUR_NODES.len()), &mut random);
                });
            });
            let mut random = StdRng::seed_from_u64(101);
            run.repeat(SCAN_INTERVAL, || {
                if let Some(node) = scanned_node(run.elapsed()) {
                    send(Ipv4Addr::new(198, 19, 200, 1), node, &mut random);
                }
            });
        });
    }

    pub(super) fn check(&self, figures: &mut Figures) {
        let sent = self.0.lock();
        for (at, node) in FOUR_NODES.iter().enumerate() {
            let counts = Noise::ALL.map(|noise| sent.get(&(at, noise)).copied().unwrap_or_default());
            figures.check(
                &format!("noise at {node}, by kind"),
                format!("{counts:?}"),
                "> 0 each",
                !counts.contains(&0),
            );
        }
    }
}

/// A scan takes the second half of each period. Two in three are of the node that is quietest when they begin.
fn scanned_node(elapsed: Duration) -> Option<usize> {
    let period = seconds(20, 4 * 60);
    let periods = elapsed.div_duration_f64(period);
    if periods.fract() < 0.5 {
        return None;
    }
    let number = periods as usize;
    if number % 3 == 1 {
        return Some(number % FOUR_NODES.len());
    }
    let shares = shares(period.mul_f64(periods.floor() + 0.5));
    (0..shares.len()).min_by(|a, b| shares[*a].total_cmp(&shares[*b]))
}
