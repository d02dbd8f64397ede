//! A load that gives every WebTorrent tracker the same work, because it never has to drop anything.
//!
//! Each viewer announces ten offers, answers all that it gets, and announces again when its own have been answered.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::{SinkExt, StreamExt};
use tokio::net::TcpStream;
use tokio::time::sleep;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use tokio_tungstenite::{WebSocketStream, client_async_with_config};

const VIEWERS: usize = 200;
const SWARMS: usize = 5;
const OFFERS: usize = 10;
/// Answers after which a viewer announces again. aquatic_ws may leave an offer unused.
const AWAITED_ANSWERS: usize = OFFERS - 2;
const PEER_ID: &str = r#""peer_id":""#;
const OFFER_ID: &str = r#""offer_id":""#;
const WARM_UP: Duration = Duration::from_secs(1);

#[derive(Default)]
struct Counters {
    answers: AtomicU64,
    offers: AtomicU64,
}

struct Viewer {
    socket: WebSocketStream<TcpStream>,
    /// The fields that all its messages begin with.
    head: String,
    /// As long as that of a browser.
    sdp: String,
    offers_made: usize,
}

/// Loads a tracker without TLS for `time`, and returns the answered offers per CPU second. `cpu_seconds` returns the
/// tracker's CPU time so far.
///
/// Replies do not count, because aquatic_ws also sends one for each answer.
pub fn run(addr: SocketAddr, time: Duration, cpu_seconds: impl Fn() -> f64) -> f64 {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let counters = Arc::new(Counters::default());
        let mut viewers = Vec::new();
        for number in 0..VIEWERS {
            viewers.push(Viewer::join(addr, number).await);
        }
        let tasks: Vec<_> = viewers.into_iter().map(|viewer| tokio::spawn(viewer.run(counters.clone()))).collect();
        sleep(WARM_UP).await;
        counters.answers.store(0, Relaxed);
        counters.offers.store(0, Relaxed);
        let before = cpu_seconds();
        sleep(time).await;
        assert!(!tasks.iter().any(tokio::task::JoinHandle::is_finished), "a viewer has failed");
        let offers = counters.offers.load(Relaxed) as f64;
        let answers = counters.answers.load(Relaxed) as f64;
        assert!(answers > 0.95 * offers, "{answers} answers to {offers} offers");
        answers / (cpu_seconds() - before)
    })
}

/// Returns the id that follows `key` in a message.
fn id<'a>(message: &'a str, key: &str) -> &'a str {
    &message.split_once(key).unwrap().1[..20]
}

impl Viewer {
    async fn join(addr: SocketAddr, number: usize) -> Self {
        let stream = TcpStream::connect(addr).await.unwrap();
        stream.set_nodelay(true).unwrap();
        let config = WebSocketConfig::default().read_buffer_size(8192);
        let (socket, _) = client_async_with_config(format!("ws://{addr}"), stream, Some(config)).await.unwrap();
        let head = format!(r#""action":"announce","info_hash":"{:020}","peer_id":"{number:020}""#, number % SWARMS);
        let sdp = r"a=candidate:1 1 udp 2113937151 host.local 50000 typ host\r\n".repeat(10);
        let mut viewer = Self { socket, head, sdp, offers_made: 0 };
        viewer.announce(0).await;
        viewer.socket.next().await.unwrap().unwrap();
        viewer
    }

    async fn announce(&mut self, count: usize) {
        let Self { head, sdp, .. } = self;
        let offer = |id| format!(r#"{{"offer_id":"{id:020}","offer":{{"type":"offer","sdp":"{sdp}"}}}}"#);
        let offers: Vec<String> = (self.offers_made..self.offers_made + count).map(offer).collect();
        let message = format!(r#"{{{head},"left":1,"numwant":{count},"offers":[{}]}}"#, offers.join(","));
        self.offers_made += count;
        self.socket.send(Message::text(message)).await.unwrap();
    }

    async fn answer(&mut self, offer: &str) {
        let Self { head, sdp, .. } = self;
        let [to, id] = [PEER_ID, OFFER_ID].map(|key| id(offer, key));
        let answer =
            format!(r#"{{{head},"to_peer_id":"{to}","offer_id":"{id}","answer":{{"type":"answer","sdp":"{sdp}"}}}}"#);
        self.socket.send(Message::text(answer)).await.unwrap();
    }

    async fn run(mut self, counters: Arc<Counters>) {
        loop {
            let first_offer = self.offers_made;
            self.announce(OFFERS).await;
            let mut answers = 0;
            while answers < AWAITED_ANSWERS {
                let Message::Text(text) = self.socket.next().await.unwrap().unwrap() else { continue };
                assert!(!text.contains("failure reason"), "{text}");
                if text.contains(r#""type":"offer""#) {
                    counters.offers.fetch_add(1, Relaxed);
                    self.answer(&text).await;
                } else if text.contains(r#""type":"answer""#) {
                    counters.answers.fetch_add(1, Relaxed);
                    answers += usize::from(id(&text, OFFER_ID).parse::<usize>().unwrap() >= first_offer);
                }
            }
        }
    }
}
