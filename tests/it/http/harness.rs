//! An HTTP frontend on a real socket.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tidings_common::clock::SystemClock;
use tidings_config::Settings;
use tidings_node::server::Core;
use tidings_node::server::frontends::http_context;
use tidings_telemetry::outcome::{Action, Reason};
use tidings_telemetry::trace::{Traces, Transport};
use tidings_testkit::http::{Connection, Reply};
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
    Core::new(
        &Settings::default(),
        &[7; 16],
        None,
        Arc::new(SystemClock::start()),
        Traces::off(),
        None,
        Default::default(),
    )
}

/// A context whose router has no owners yet.
pub fn context(options: HttpOptions) -> HttpContext {
    context_with(options, "announce.full_scrape=false")
}

/// The same, with one setting.
pub fn context_with(options: HttpOptions, setting: &str) -> HttpContext {
    let settings = tidings_config::load(None, [], &[setting.into()]).unwrap();
    let access = Arc::new(Access::new(FileLists::default(), &settings, 9, Arc::new(Emergency::new(&settings))));
    // The middle of the range, so that there is no jitter.
    HttpContext { random: || 1 << 31, ..http_context(options, &core(), access, None, None) }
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

    /// Starts a frontend that trusts the proxies in `network`.
    pub fn behind(network: &str) -> Self {
        let mut options = options();
        options.proxies.trusted = vec![network.parse().unwrap()];
        Self::with(context(options))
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

    pub fn connect(&self) -> Connection {
        Connection::open(self.addr)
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
