//! Knot, BIND and PowerDNS fixtures.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::process::Signal;
use tidings_testkit::binary::directory_of;
use tidings_testkit::process::{Process, Run};
use tidings_testkit::route::Route;
use tidings_testkit::wait::wait_until;

const ZONE: &str =
    "$ORIGIN tracker.test.\n$TTL 30\n@ IN SOA ns1 ops 1 60 30 3600 30\n@ IN NS ns1\nns1 IN A 127.0.0.1\n";
pub const SECRET: &str = "c2VjcmV0IG9mIDMyIGJ5dGVzIGZvciB0aGlzIHRlc3Q=";

#[derive(Clone, Copy)]
enum Implementation {
    Knot,
    Bind,
    PowerDns,
}

/// The AA bit in the third byte of a response.
const AUTHORITATIVE: u8 = 4;

/// Response codes (RFC 1035, section 4.1.1).
const NOERROR: u8 = 0;
const SERVFAIL: u8 = 2;

/// The source of queries. On the server's own address, a query could get the port of a dead server and read itself.
const RESOLVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);

/// Record type codes (RFC 1035, RFC 3596).
pub const A: u8 = 1;
pub const AAAA: u8 = 28;

/// What a query for the tracker's name returned.
#[derive(Debug)]
pub enum Lookup {
    /// The server is down, or has yet to load its zone. A resolver would ask the next one.
    Unavailable,
    /// The number of records, which may be zero.
    Records(u16),
    /// An error, such as an unknown name.
    Error { rcode: u8 },
}

/// A name server with a writable test zone.
pub struct Server {
    dir: PathBuf,
    pub addr: SocketAddr,
    /// PowerDNS API address. The API key is [`SECRET`].
    pub api: SocketAddr,
    implementation: Implementation,
    /// Whether to use the HTTP API instead of RFC 2136.
    by_api: bool,
    process: Mutex<Option<Process>>,
    /// Set from the launch of the process until its first authoritative response.
    is_starting: AtomicBool,
}

impl Server {
    /// Starts Knot (0), BIND (1), PowerDNS with RFC 2136 (2) or PowerDNS with its HTTP API (3).
    pub fn new(dir: &Path, number: u16) -> Self {
        Self::with_records(dir, number, "")
    }

    /// Like [`Self::new`], with additional lines in the zone file.
    pub fn with_records(dir: &Path, number: u16, records: &str) -> Self {
        let implementation =
            [Implementation::Knot, Implementation::Bind, Implementation::PowerDns, Implementation::PowerDns]
                [usize::from(number)];
        let dir = dir.join(format!("server{number}"));
        fs::create_dir(&dir).unwrap();
        // BIND binds only configured interface addresses, so all servers share 127.0.0.1.
        let free = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let [addr, api] = free.map(|listener| listener.local_addr().unwrap());
        fs::write(dir.join("zone"), [ZONE, records].concat()).unwrap();
        match implementation {
            Implementation::Knot => knot_conf(&dir, addr),
            Implementation::Bind => bind_conf(&dir, addr),
            Implementation::PowerDns => make_powerdns(&dir, addr, api),
        }
        let server = Self {
            dir,
            addr,
            api,
            implementation,
            by_api: number == 3,
            process: Mutex::default(),
            is_starting: AtomicBool::default(),
        };
        server.start();
        server
    }

    /// Starts the server, and waits until it has loaded its zone.
    pub fn start(&self) {
        self.is_starting.store(true, SeqCst);
        let _ = fs::remove_file(self.dir.join("knot.pid"));
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL"]);
        match self.implementation {
            Implementation::Knot => command.args(["knotd", "-c"]).arg(self.dir.join("conf")),
            Implementation::Bind => command.args(["named", "-f", "-u", "root", "-c"]).arg(self.dir.join("conf")),
            Implementation::PowerDns => {
                command.args(["pdns_server", "--daemon=no", "--guardian=no"]);
                command.arg(format!("--config-dir={}", self.dir.display()))
            }
        };
        *self.process.lock() = Some(Process::logging_to(command, &self.dir.join("log")));
        let listens = |addr: SocketAddr| TcpStream::connect(addr).is_ok();
        let has_api = matches!(self.implementation, Implementation::PowerDns);
        wait_until(&format!("{} listens", self.addr), || listens(self.addr) && (!has_api || listens(self.api)));
        wait_until("the zone is loaded", || self.query(A).is_some_and(|response| response[2] & AUTHORITATIVE != 0));
        self.is_starting.store(false, SeqCst);
    }

    pub fn kill(&self) {
        self.process.lock().take().unwrap().signal(Signal::KILL);
    }

    /// Counts the A records, or returns `None` if the server does not respond.
    pub fn addresses(&self) -> Option<u16> {
        self.count(A)
    }

    /// Counts the records of one type, or returns `None` if the server does not respond.
    pub fn count(&self, kind: u8) -> Option<u16> {
        match self.lookup(kind) {
            Lookup::Unavailable => None,
            Lookup::Records(count) => Some(count),
            Lookup::Error { .. } => Some(0),
        }
    }

    /// Queries the tracker's name for records of one type.
    pub fn lookup(&self, kind: u8) -> Lookup {
        let was_starting = self.is_starting.load(SeqCst);
        let Some(response) = self.query(kind) else { return Lookup::Unavailable };
        match response[3] & 15 {
            NOERROR => Lookup::Records(u16::from_be_bytes([response[6], response[7]])),
            // BIND 9.18 opens its port before it loads its zones.
            SERVFAIL if was_starting || self.is_starting.load(SeqCst) => Lookup::Unavailable,
            rcode => Lookup::Error { rcode },
        }
    }

    /// Queries the tracker's name and returns the raw response.
    pub fn query(&self, kind: u8) -> Option<Vec<u8>> {
        // A connected socket fails immediately if the server is down.
        let socket = Route::to(self.addr).source(RESOLVER).timeout(Duration::from_secs(10)).udp().unwrap();
        let question = b"\x12\x34\0\0\0\x01\0\0\0\0\0\0\x08announce\x07tracker\x04test\0";
        socket.send(&[&question[..], &[0, kind, 0, 1]].concat()).ok()?;
        let mut response = vec![0; 1500];
        let length = socket.recv(&mut response).ok()?;
        response.truncate(length);
        assert!(length >= 12 && response[..2] == question[..2]);
        Some(response)
    }
}

/// Starts a secondary at the address of the zone's name server, which lags up to five seconds behind `primary`.
pub fn start_secondary(dir: &Path, primary: &Server) -> (Process, SocketAddr) {
    let dir = dir.join("secondary");
    fs::create_dir(&dir).unwrap();
    let path = dir.display();
    let conf = format!(
        "server:\n    rundir: {path}\n    listen: 127.0.0.1@53\ndatabase:\n    storage: {path}\n\
         remote:\n  - id: primary\n    address: 127.0.0.1@{}\n\
         zone:\n  - domain: tracker.test\n    storage: {path}\n    master: primary\n    refresh-max-interval: 5\n",
        primary.addr.port()
    );
    fs::write(dir.join("conf"), conf).unwrap();
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL", "knotd", "-c"]).arg(dir.join("conf"));
    let process = Process::logging_to(command, &dir.join("log"));
    wait_until("the secondary has the zone", || dir.join("tracker.test.zone").exists());
    (process, (Ipv4Addr::LOCALHOST, 53).into())
}

fn knot_conf(dir: &Path, addr: SocketAddr) {
    let ip = addr.ip();
    let port = addr.port();
    let path = dir.display();
    let conf = format!(
        "server:\n    rundir: {path}\n    listen: {ip}@{port}\n\
         database:\n    storage: {path}\n\
         key:\n  - id: ddns\n    algorithm: hmac-sha256\n    secret: {SECRET}\n\
         acl:\n  - id: update\n    key: ddns\n    action: [update]\n\
         zone:\n  - domain: tracker.test\n    storage: {path}\n    file: zone\n    acl: update\n    \
         zonefile-sync: -1\n    zonefile-load: difference\n    journal-content: all\n"
    );
    fs::write(dir.join("conf"), conf).unwrap();
}

fn bind_conf(dir: &Path, addr: SocketAddr) {
    let ip = addr.ip();
    let port = addr.port();
    let path = dir.display();
    let conf = format!(
        "key ddns {{ algorithm hmac-sha256; secret \"{SECRET}\"; }};\n\
         options {{ directory \"{path}\"; pid-file \"{path}/pid\"; session-keyfile \"{path}/session\"; \
         listen-on port {port} {{ {ip}; }}; listen-on-v6 {{ none; }}; recursion no; notify no; \
         dnssec-validation no; check-names primary ignore; managed-keys-directory \"{path}\"; }};\n\
         controls {{ }};\n\
         zone \"tracker.test\" {{ type primary; file \"{path}/zone\"; \
         update-policy {{ grant ddns zonesub ANY; }}; }};\n"
    );
    fs::write(dir.join("conf"), conf).unwrap();
}

/// Creates the SQLite zone database. `tests/setup` installs the backend module and schema next to `pdns_server`.
fn make_powerdns(dir: &Path, addr: SocketAddr, api: SocketAddr) {
    let ip = addr.ip();
    let port = addr.port();
    let path = dir.display();
    let program = directory_of("pdns_server").unwrap();
    let conf = format!(
        "launch=gsqlite3\nmodule-dir={}\ngsqlite3-database={path}/db\nlocal-address={ip}\nlocal-port={port}\n\
         dnsupdate=yes\nallow-dnsupdate-from=127.0.0.0/8\nsocket-dir={path}\nsetuid=\nsetgid=\n\
         enable-lua-records=yes\nwebserver=yes\nwebserver-port={}\napi=yes\napi-key={SECRET}\n",
        program.display(),
        api.port()
    );
    fs::write(dir.join("pdns.conf"), conf).unwrap();
    let script = "import sqlite3, sys; sqlite3.connect(sys.argv[1]).executescript(open(sys.argv[2]).read())";
    Command::new("python3").args(["-c", script]).arg(dir.join("db")).arg(program.join("schema.sqlite3.sql")).succeed();
    let zone = dir.join("zone");
    for arguments in [
        &["load-zone", "tracker.test", zone.to_str().unwrap()][..],
        &["import-tsig-key", "ddns", "hmac-sha256", SECRET],
        &["set-meta", "tracker.test", "TSIG-ALLOW-DNSUPDATE", "ddns"],
    ] {
        Command::new("pdnsutil").arg(format!("--config-dir={path}")).args(arguments).succeed();
    }
}

/// Writes a DNS settings file with one region.
pub fn settings(
    dir: &Path,
    name: &str,
    servers: &[Server],
    addresses: &[&str],
    secret: &str,
    managed_by: &str,
) -> PathBuf {
    fs::write(dir.join(format!("{name}.key")), secret).unwrap();
    let server = |server: &Server| {
        let file = dir.join(format!("{name}.key"));
        if server.by_api {
            return format!("[[server]]\npowerdns = \"http://{}\"\nsecret_file = {file:?}\n", server.api);
        }
        format!(
            "[[server]]\naddress = \"{}\"\nkey = \"ddns\"\nalgorithm = \"hmac-sha256\"\nsecret_file = {file:?}\n",
            server.addr
        )
    };
    let text = format!(
        "zone = \"tracker.test\"\nname = \"announce.tracker.test\"\nttl = \"30s\"\nmanaged_by = \"{managed_by}\"\n\
         services = [\"UDP:6969\"]\n[[region]]\nname = \"eu\"\naddresses = {addresses:?}\n{}",
        servers.iter().map(server).collect::<String>()
    );
    let path = dir.join(format!("{name}.toml"));
    fs::write(&path, text).unwrap();
    path
}
