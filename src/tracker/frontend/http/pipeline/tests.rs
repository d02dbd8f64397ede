use std::cell::{Cell, RefCell};
use std::pin::pin;

use futures_util::future::{join, join_all};
use tidings_protocol::client::parse_head;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::time::{Instant, sleep, timeout};

use super::*;
use crate::frontend::http::connections::Slot;
use crate::frontend::http::connections::tests::{client, pool};
use crate::frontend::http::metered::Metered;

const COMMIT: Duration = Duration::from_millis(80);
const MINUTE: Duration = Duration::from_secs(60);
/// About what the kernel buffers in each direction.
const SOCKET_BYTES: usize = 64 << 10;

/// Serves request number `n` in `delay(n)`, and responds with that number in 200 digits.
struct Tracker {
    delay: fn(usize) -> Duration,
    begun: RefCell<Vec<usize>>,
    in_flight: Cell<usize>,
    most_in_flight: Cell<usize>,
}

impl Tracker {
    fn new(delay: fn(usize) -> Duration) -> Self {
        Self { delay, begun: RefCell::default(), in_flight: Cell::new(0), most_in_flight: Cell::new(0) }
    }

    async fn handle(&self, request: Request<String>, connection: &Connection) -> Response<ReplyBody> {
        connection.activity.count_message();
        let number = request.headers()["number"].to_str().unwrap().parse().unwrap();
        self.begun.borrow_mut().push(number);
        self.in_flight.update(|count| count + 1);
        self.most_in_flight.update(|most| most.max(self.in_flight.get()));
        sleep((self.delay)(number)).await;
        self.in_flight.update(|count| count - 1);
        Response::new(ReplyBody::Full(format!("{number:0200}").into()))
    }

    /// Serves a connection, and shuts down after `uptime`.
    async fn serve_for(&self, uptime: Duration, socket: DuplexStream, slot: Slot) -> End {
        let mut stream = Metered::new(socket, slot.0.clone());
        let mut pipeline = pin!(Pipeline::new(&mut stream, &slot.0, |request| self.handle(request, &slot.0)));
        if let Ok(end) = timeout(uptime, pipeline.as_mut()).await {
            return end;
        }
        pipeline.as_mut().graceful_shutdown();
        timeout(MINUTE, pipeline).await.expect("the connection stays open")
    }

    async fn serve(&self, socket: DuplexStream) -> End {
        self.serve_for(MINUTE, socket, slot()).await
    }

    /// Sends `input` and its end, and returns the numbers in the responses.
    async fn exchange(&self, input: &str) -> (End, Vec<usize>) {
        let (mut client, server) = duplex(8 << 20);
        client.write_all(input.as_bytes()).await.unwrap();
        client.shutdown().await.unwrap();
        join(self.serve(server), responses(&mut client)).await
    }
}

fn slot() -> Slot {
    pool(100).open(Some(client(1, 1))).0
}

fn request(target: &str, number: usize, headers: &str) -> String {
    format!("GET {target}?info_hash={number:020} HTTP/1.1\r\nnumber: {number}\r\n{headers}\r\n")
}

fn announces(numbers: std::ops::Range<usize>) -> String {
    numbers.map(|number| request("/announce", number, "")).collect()
}

fn up_to(end: usize) -> Vec<usize> {
    (0..end).collect()
}

/// Reads until the connection closes.
async fn responses(client: &mut DuplexStream) -> Vec<usize> {
    let mut bytes = Vec::new();
    client.read_to_end(&mut bytes).await.unwrap();
    let mut rest = &bytes[..];
    let mut numbers = Vec::new();
    while let Some(head) = parse_head(rest).unwrap() {
        let total = head.total.unwrap();
        numbers.push(str::from_utf8(&rest[head.body..total]).unwrap().parse().unwrap());
        rest = &rest[total..];
    }
    assert_eq!(rest, b"");
    numbers
}

#[tokio::test(start_paused = true)]
async fn pipelined_announces_share_their_waits_and_stay_in_order() {
    let tracker = Tracker::new(|number| COMMIT - Duration::from_millis(number as u64 % 7));
    let began = Instant::now();
    assert_eq!(tracker.exchange(&announces(0..3000)).await, (End::Closed, up_to(3000)));
    assert!(began.elapsed() <= 13 * COMMIT, "{:?}", began.elapsed());
    assert_eq!((tracker.begun.take(), tracker.most_in_flight.get()), (up_to(3000), MAX_IN_FLIGHT));
}

#[tokio::test(start_paused = true)]
async fn sequential_client_waits_only_for_its_own_request() {
    let tracker = Tracker::new(|_| COMMIT);
    let (mut client, server) = duplex(SOCKET_BYTES);
    let began = Instant::now();
    let announcing = async move {
        for number in 0..20 {
            client.write_all(request("/announce", number, "").as_bytes()).await.unwrap();
            assert!(client.read(&mut [0; 1024]).await.unwrap() > 200);
        }
    };
    join(tracker.serve(server), announcing).await;
    assert_eq!(began.elapsed(), 20 * COMMIT);
}

#[tokio::test(start_paused = true)]
async fn requests_outlive_their_client() {
    // The first response fails while most requests are unread.
    let tracker = Tracker::new(|_| MAX_HOLD);
    let (mut client, server) = duplex(SOCKET_BYTES);
    client.write_all(announces(0..800).as_bytes()).await.unwrap();
    drop(client);
    assert_eq!(tracker.serve(server).await, End::Closed);
    assert_eq!((tracker.begun.take(), tracker.in_flight.get()), (up_to(800), 0));
}

#[tokio::test(start_paused = true)]
async fn burst_is_read_before_its_first_response() {
    let tracker = Tracker::new(|_| COMMIT);
    let (mut client, server) = duplex(SOCKET_BYTES);
    let bursting = async {
        client.write_all(announces(0..3000).as_bytes()).await.unwrap();
        client.read_u8().await.unwrap();
        assert_eq!(tracker.begun.borrow().len(), 3000);
        drop(client);
    };
    join(tracker.serve(server), bursting).await;
}

#[tokio::test(start_paused = true)]
async fn burst_is_held_between_round_trips() {
    const ROUND_TRIP: Duration = Duration::from_millis(300);
    let tracker = Tracker::new(|_| COMMIT);
    let (mut client, server) = duplex(SOCKET_BYTES);
    let bursting = async {
        for first in (0..1000).step_by(100) {
            client.write_all(announces(first..first + 100).as_bytes()).await.unwrap();
            assert!(timeout(ROUND_TRIP, client.read_u8()).await.is_err(), "a response came after {first} requests");
        }
        timeout(LINGER, client.read_u8()).await.expect("the responses stay held").unwrap();
        drop(client);
    };
    join(tracker.serve(server), bursting).await;
}

#[tokio::test(start_paused = true)]
async fn hold_ends_although_no_request_does() {
    let tracker = Tracker::new(|number| if number == 0 { COMMIT } else { MINUTE / 2 });
    let (mut client, server) = duplex(SOCKET_BYTES);
    let began = Instant::now();
    let bursting = async {
        client.write_all(announces(0..MIN_BURST).as_bytes()).await.unwrap();
        client.read_u8().await.unwrap();
        assert_eq!(began.elapsed(), MAX_HOLD);
        drop(client);
    };
    join(tracker.serve(server), bursting).await;
}

#[tokio::test(start_paused = true)]
async fn client_that_does_not_read_is_served_up_to_a_bound() {
    let tracker = Tracker::new(|_| COMMIT);
    let (client, server) = duplex(SOCKET_BYTES);
    let (mut reader, mut writer) = tokio::io::split(client);
    let writing = async {
        writer.write_all(announces(0..10_000).as_bytes()).await.unwrap();
        writer.shutdown().await.unwrap();
    };
    let reading = async {
        sleep(MINUTE / 2).await;
        let begun = tracker.begun.borrow().len();
        assert!((4000..5000).contains(&begun), "{begun}");
        tokio::io::copy(&mut reader, &mut tokio::io::sink()).await.unwrap();
    };
    tokio::join!(tracker.serve(server), writing, reading);
    assert_eq!(tracker.begun.take(), up_to(10_000));
}

#[tokio::test(start_paused = true)]
async fn host_gains_little_from_many_connections() {
    let pool = pool(100);
    let hostile = Tracker::new(|_| COMMIT);
    let honest = Tracker::new(|_| COMMIT);
    let connect = async |tracker: &Tracker, prefix| {
        let (mut socket, server) = duplex(SOCKET_BYTES);
        socket.write_all(announces(0..500).as_bytes()).await.unwrap();
        drop(socket);
        tracker.serve_for(MINUTE, server, pool.open(Some(client(prefix, 1))).0).await
    };
    join(join_all((0..20).map(|_| connect(&hostile, 1))), connect(&honest, 2)).await;
    assert!(hostile.most_in_flight.get() <= 20 + 1024, "{:?}", hostile.most_in_flight);
    assert_eq!([hostile.begun.take().len(), honest.most_in_flight.get()], [20 * 500, MAX_IN_FLIGHT]);
}

#[tokio::test(start_paused = true)]
async fn shutdown_serves_what_is_on_its_way() {
    let tracker = Tracker::new(|_| COMMIT);
    let (mut client, server) = duplex(8 << 20);
    let announcing = async {
        client.write_all(announces(0..1000).as_bytes()).await.unwrap();
        sleep(6 * COMMIT).await;
        client.write_all(announces(1000..1100).as_bytes()).await.unwrap();
        responses(&mut client).await
    };
    assert_eq!(join(tracker.serve_for(COMMIT / 2, server, slot()), announcing).await, (End::Closed, up_to(1100)));
}

#[tokio::test(start_paused = true)]
async fn scrape_waits_for_earlier_requests() {
    let tracker = Tracker::new(|_| COMMIT);
    let input = [announces(0..1), request("/scrape", 1, ""), request("/scrape", 2, "")].concat();
    assert_eq!(tracker.exchange(&input).await, (End::Closed, up_to(3)));
    assert_eq!(tracker.most_in_flight.get(), 1);
}

#[tokio::test(start_paused = true)]
async fn nothing_is_answered_after_a_close() {
    let tracker = Tracker::new(|_| COMMIT);
    let input = [announces(0..2), request("/announce", 2, "Connection: Close\r\n"), announces(3..5)].concat();
    assert_eq!(tracker.exchange(&input).await, (End::Closed, up_to(3)));
    assert_eq!(tracker.begun.take(), up_to(3));
}

#[tokio::test(start_paused = true)]
async fn other_requests_fall_back_to_hyper_after_the_earlier_responses() {
    for other in [
        "GET / HTTP/1.1\r\n\r\n",
        "GET /scrape HTTP/1.1\r\n\r\n",
        "GET /announce HTTP/1.0\r\n\r\n",
        "HEAD /announce HTTP/1.1\r\n\r\n",
        "GET /announce HTTP/1.1\r\nContent-Length: 1\r\n\r\n",
        "GET /announce HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n",
        "GET /announce HTTP/1.1\r\nUpgrade: websocket\r\n\r\n",
        "GET /announce HTTP/1.1\r\nConnection: TE, close\r\n\r\n",
        "\0",
    ] {
        let rest = format!("{other}{}", announces(2..3));
        let exchanged = Tracker::new(|_| COMMIT).exchange(&format!("{}{rest}", announces(0..2))).await;
        assert_eq!(exchanged, (End::Fallback(rest.into()), up_to(2)), "{other}");
    }
}
