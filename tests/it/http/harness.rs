//! An HTTP frontend on a real socket, and a byte-level client.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use socket2::{Domain, Socket, Type};
use tidings_common::clock::SystemClock;
use tidings_config::Settings;
use tidings_node::server::Core;
use tidings_node::server::frontends::http_context;
use tidings_telemetry::outcome::{Action, Reason};
use tidings_telemetry::trace::Traces;
use tidings_telemetry::trace::Transport;
use tidings_tracker::access::{Access, Emergency, FileLists};
use tidings_tracker::frontend::http::{HttpContext, HttpListener, HttpOptions, serve};
use tidings_tracker::net::bind;
use tidings_tracker::partition::OwnerThread;
use tidings_tracker::router::Router;
use tokio_util::sync::CancellationToken;

/// A percent-encoded info hash.
pub const HASH: &str = "%124Vx%9A%BC%DE%F1%23Eg%89%AB%CD%EF%124Vx%9A";

/// Default options, with a low connection limit and a long idle timeout.
pub fn options() -> HttpOptions {
    let options = HttpOptions::new(&Settings::default()).unwrap();
    HttpOptions { max_connections: 64, idle_timeout: Duration::from_secs(120), ..options }
}

fn core() -> Core {
    Core::new(&Settings::default(), &[7; 16], None, Arc::new(SystemClock::start()), Traces::off())
}

/// A context whose router has no owners yet.
pub fn context(options: HttpOptions) -> HttpContext {
    let emergency = Arc::new(Emergency::new(&Settings::default()));
    let access = Arc::new(Access::new(FileLists::default(), &Settings::default(), 9, emergency));
    // The middle of the range, so that there is no jitter.
    HttpContext { random: || 1 << 31, ..http_context(options, &core(), access, None, None, false) }
}

/// Starts an owner for `router` on the current runtime.
pub async fn start_owner(router: Router) {
    let core = Core { router, ..core() };
    core.start_owners(vec![OwnerThread::current()], 1, 7, Arc::new(|_| {})).await.unwrap();
}

/// A running frontend on a thread of its own, stopped when dropped.
pub struct Tracker {
    pub addr: SocketAddr,
    pub context: Arc<HttpContext>,
    shutdown: CancellationToken,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl Tracker {
    pub fn new() -> Self {
        Self::with(context(options()))
    }

    pub fn with(context: HttpContext) -> Self {
        Self::at("127.0.0.1:0", context)
    }

    pub fn at(addr: &str, context: HttpContext) -> Self {
        Self::start(addr, context, true)
    }

    /// Returns the number of requests that have ended for `reason`.
    pub fn counted(&self, action: Action, reason: Reason) -> u64 {
        self.context.outcomes.requests_over(Transport::Http, action, reason)
    }

    /// A frontend without owners.
    pub fn without_owners() -> Self {
        Self::start("127.0.0.1:0", context(options()), false)
    }

    fn start(addr: &str, context: HttpContext, with_owner: bool) -> Self {
        let listener = bind::tcp(addr.parse().unwrap(), true).unwrap();
        let addr = listener.local_addr().unwrap();
        let context = Arc::new(context);
        let shutdown = CancellationToken::new();
        let stop = shutdown.clone();
        let shared = context.clone();
        let (ready, is_ready) = std::sync::mpsc::channel();
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                if with_owner {
                    start_owner(shared.router.clone()).await;
                }
                ready.send(()).unwrap();
                serve(HttpListener::Tcp(listener), shared, stop).await.unwrap();
            });
        });
        is_ready.recv().expect("the frontend failed to start");
        Self { addr, context, shutdown, thread: Some(thread) }
    }

    pub fn connect(&self) -> Client {
        Client::new(self.addr)
    }

    /// The reply to a single GET.
    pub fn get(&self, target: &str) -> Reply {
        self.connect().get(target)
    }

    pub fn stop(&mut self) {
        self.shutdown.cancel();
        if let Some(thread) = self.thread.take() {
            thread.join().unwrap();
        }
    }
}

impl Drop for Tracker {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.stop();
        }
    }
}

pub struct Client {
    pub stream: TcpStream,
    unread: Vec<u8>,
}

pub struct Reply {
    pub status: u16,
    pub head: String,
    pub body: Vec<u8>,
}

impl Client {
    pub fn new(addr: SocketAddr) -> Self {
        Self::over(TcpStream::connect(addr).unwrap())
    }

    /// Connects from the source address `ip`.
    pub fn from(ip: [u8; 4], addr: SocketAddr) -> Self {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        socket.bind(&SocketAddr::from((ip, 0)).into()).unwrap();
        socket.connect(&addr.into()).unwrap();
        Self::over(socket.into())
    }

    fn over(stream: TcpStream) -> Self {
        stream.set_nodelay(true).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        Self { stream, unread: Vec::new() }
    }

    pub fn send(&mut self, bytes: impl AsRef<[u8]>) {
        self.stream.write_all(bytes.as_ref()).unwrap();
    }

    pub fn get(&mut self, target: &str) -> Reply {
        self.send(format!("GET {target} HTTP/1.1\r\nhost: tracker\r\n\r\n"));
        self.reply()
    }

    /// Reads one response and buffers any bytes after it.
    pub fn reply(&mut self) -> Reply {
        let end = self.read_until(|unread| unread.windows(4).position(|bytes| bytes == b"\r\n\r\n"));
        let head = String::from_utf8(self.unread.drain(..end + 4).collect()).unwrap().to_lowercase();
        let length = header(&head, "content-length").map_or(0, |value| value.parse().unwrap());
        self.read_until(|unread| (unread.len() >= length).then_some(0));
        let body = self.unread.drain(..length).collect();
        Reply { status: head.split(' ').nth(1).unwrap().parse().unwrap(), head, body }
    }

    /// Reads until the connection closes.
    pub fn rest(&mut self) -> Vec<u8> {
        let mut rest = std::mem::take(&mut self.unread);
        self.stream.read_to_end(&mut rest).unwrap();
        rest
    }

    /// Waits until the tracker closes the connection. That causes a reset if it had unread data.
    pub fn wait_closed(&mut self) {
        if let Err(error) = self.stream.read_to_end(&mut Vec::new()) {
            assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset);
        }
    }

    fn read_until(&mut self, done: impl Fn(&[u8]) -> Option<usize>) -> usize {
        loop {
            if let Some(at) = done(&self.unread) {
                return at;
            }
            let mut chunk = [0; 4096];
            let length = self.stream.read(&mut chunk).unwrap();
            assert_ne!(length, 0, "the connection ended after {:?}", self.unread.escape_ascii().to_string());
            self.unread.extend_from_slice(&chunk[..length]);
        }
    }
}

fn header<'a>(head: &'a str, name: &str) -> Option<&'a str> {
    head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).map(str::trim)
}

impl Reply {
    pub fn header(&self, name: &str) -> Option<&str> {
        header(&self.head, name)
    }

    pub fn int(&self, key: &str) -> i64 {
        tidings_protocol::bencode::parse(&self.body).unwrap().get(key).unwrap().as_int().unwrap()
    }

    pub fn bytes(&self, key: &str) -> Vec<u8> {
        tidings_protocol::bencode::parse(&self.body).unwrap().get(key).unwrap().as_bytes().unwrap().to_vec()
    }

    /// The failure reason of a reply, which has to have status 200 and plain text.
    pub fn failure(&self) -> String {
        assert_eq!((self.status, self.header("content-type")), (200, Some("text/plain")));
        String::from_utf8(self.bytes("failure reason")).unwrap()
    }
}
