//! Name servers of three makes.

use std::fs;
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::process::Signal;

use tidings_testkit::skipped::directory_of;
use tidings_testkit::wait::wait_until;

use super::sites::Process;

const ZONE: &str =
    "$ORIGIN tracker.test.\n$TTL 30\n@ IN SOA ns1 ops 1 60 30 3600 30\n@ IN NS ns1\nns1 IN A 127.0.0.1\n";
pub const SECRET: &str = "c2VjcmV0IG9mIDMyIGJ5dGVzIGZvciB0aGlzIHRlc3Q=";

#[derive(Clone, Copy)]
enum Make {
    Knot,
    Bind,
    PowerDns,
}

/// Types of records.
pub const A: u8 = 1;
pub const AAAA: u8 = 28;

/// The programs and files that they need.
pub const PROGRAMS: [&str; 5] = ["knotd", "named", "pdns_server", "schema.sqlite3.sql", "setpriv"];

/// A server with a zone that takes updates.
pub struct Server {
    dir: PathBuf,
    pub addr: SocketAddr,
    /// Where PowerDNS has its API, with [`SECRET`] as its key.
    pub api: SocketAddr,
    make: Make,
    /// Whether its records are changed through its API, not by DNS updates.
    by_api: bool,
    process: Mutex<Option<Process>>,
}

impl Server {
    /// Starts number 0 to 3: Knot, BIND, PowerDNS, or PowerDNS by its API.
    pub fn new(dir: &Path, number: u16) -> Self {
        let make = [Make::Knot, Make::Bind, Make::PowerDns, Make::PowerDns][usize::from(number)];
        let dir = dir.join(format!("server{number}"));
        fs::create_dir(&dir).unwrap();
        // BIND listens only at addresses of an interface, so all servers share one, and each needs a free port.
        let free = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let [addr, api] = free.map(|listener| listener.local_addr().unwrap());
        fs::write(dir.join("zone"), ZONE).unwrap();
        match make {
            Make::Knot => knot_conf(&dir, addr),
            Make::Bind => bind_conf(&dir, addr),
            Make::PowerDns => make_powerdns(&dir, addr, api),
        }
        let server = Self { dir, addr, api, make, by_api: number == 3, process: Mutex::default() };
        server.start();
        server
    }

    pub fn start(&self) {
        let _ = fs::remove_file(self.dir.join("knot.pid"));
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL"]);
        match self.make {
            Make::Knot => command.args(["knotd", "-c"]).arg(self.dir.join("conf")),
            Make::Bind => command.args(["named", "-f", "-u", "root", "-c"]).arg(self.dir.join("conf")),
            Make::PowerDns => {
                command.args(["pdns_server", "--daemon=no", "--guardian=no"]);
                command.arg(format!("--config-dir={}", self.dir.display()))
            }
        };
        *self.process.lock() = Some(Process::spawn(command, &self.dir.join("log")));
        let listens = |addr: SocketAddr| TcpStream::connect(addr).is_ok();
        let has_api = matches!(self.make, Make::PowerDns);
        wait_until(&format!("{} listens", self.addr), || listens(self.addr) && (!has_api || listens(self.api)));
    }

    pub fn kill(&self) {
        self.process.lock().take().unwrap().signal(Signal::KILL);
    }

    /// The number of IPv4 addresses in an answer; `None` if there is no answer.
    pub fn addresses(&self) -> Option<u16> {
        self.count(A)
    }

    /// The number of records of this type (RFC 1035) in an answer.
    pub fn count(&self, kind: u8) -> Option<u16> {
        let answer = self.ask(kind)?;
        // An error, such as an unknown name, counts as no address.
        let is_good = answer[3] & 15 == 0;
        Some(if is_good { u16::from_be_bytes([answer[6], answer[7]]) } else { 0 })
    }

    /// The answer to a question for the addresses of the tracker.
    pub fn ask(&self, kind: u8) -> Option<Vec<u8>> {
        let socket = UdpSocket::bind((self.addr.ip(), 0)).unwrap();
        // So that a server that is down is noticed at once.
        socket.connect(self.addr).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        let question = b"\x12\x34\0\0\0\x01\0\0\0\0\0\0\x08announce\x07tracker\x04test\0";
        socket.send(&[&question[..], &[0, kind, 0, 1]].concat()).ok()?;
        let mut answer = vec![0; 1500];
        let length = socket.recv(&mut answer).ok()?;
        answer.truncate(length);
        assert!(length >= 12 && answer[..2] == question[..2]);
        Some(answer)
    }
}

fn knot_conf(dir: &Path, addr: SocketAddr) {
    let (ip, port, path) = (addr.ip(), addr.port(), dir.display());
    let conf = format!(
        "server:\n    rundir: {path}\n    listen: {ip}@{port}\ndatabase:\n    storage: {path}\nkey:\n  - id: ddns\n    algorithm: \
         hmac-sha256\n    secret: {SECRET}\nacl:\n  - id: update\n    key: ddns\n    action: [update]\nzone:\n  - domain: \
         tracker.test\n    storage: {path}\n    file: zone\n    acl: update\n    zonefile-sync: -1\n    zonefile-load: \
         difference\n    journal-content: all\n"
    );
    fs::write(dir.join("conf"), conf).unwrap();
}

fn bind_conf(dir: &Path, addr: SocketAddr) {
    let (ip, port, path) = (addr.ip(), addr.port(), dir.display());
    let conf = format!(
        "key ddns {{ algorithm hmac-sha256; secret \"{SECRET}\"; }};\noptions {{ directory \"{path}\"; pid-file \"{path}/pid\"; \
         session-keyfile \"{path}/session\"; listen-on port {port} {{ {ip}; }}; listen-on-v6 {{ none; }}; recursion no; notify no; \
         dnssec-validation no; managed-keys-directory \"{path}\"; }};\ncontrols {{ }};\nzone \"tracker.test\" {{ type primary; file \
         \"{path}/zone\"; update-policy {{ grant ddns zonesub ANY; }}; }};\n"
    );
    fs::write(dir.join("conf"), conf).unwrap();
}

/// PowerDNS has its zones in a database. `tests/setup` puts the module and the schema for it beside the program.
fn make_powerdns(dir: &Path, addr: SocketAddr, api: SocketAddr) {
    let (ip, port, path) = (addr.ip(), addr.port(), dir.display());
    let program = directory_of("pdns_server").unwrap();
    let conf = format!(
        "launch=gsqlite3\nmodule-dir={}\ngsqlite3-database={path}/db\nlocal-address={ip}\nlocal-port={port}\ndnsupdate=yes\n\
         allow-dnsupdate-from=127.0.0.0/8\nsocket-dir={path}\nsetuid=\nsetgid=\nenable-lua-records=yes\nwebserver=yes\n\
         webserver-port={}\napi=yes\napi-key={SECRET}\n",
        program.display(),
        api.port()
    );
    fs::write(dir.join("pdns.conf"), conf).unwrap();
    let run = |command: &mut Command| {
        let output = command.output().unwrap();
        assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    };
    let script = "import sqlite3, sys; sqlite3.connect(sys.argv[1]).executescript(open(sys.argv[2]).read())";
    run(Command::new("python3").args(["-c", script]).arg(dir.join("db")).arg(program.join("schema.sqlite3.sql")));
    let zone = dir.join("zone");
    for arguments in [
        &["load-zone", "tracker.test", zone.to_str().unwrap()][..],
        &["import-tsig-key", "ddns", "hmac-sha256", SECRET],
        &["set-meta", "tracker.test", "TSIG-ALLOW-DNSUPDATE", "ddns"],
    ] {
        run(Command::new("pdnsutil").arg(format!("--config-dir={path}")).args(arguments));
    }
}

/// A settings file for these servers and addresses.
pub fn settings(dir: &Path, name: &str, servers: &[Server], addresses: &[&str], secret: &str, owner: &str) -> PathBuf {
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
        "zone = \"tracker.test\"\nname = \"announce.tracker.test\"\nttl = 30\nowner = \"{owner}\"\nservices = [\"UDP:6969\"]\n[[region]]\n\
         name = \"eu\"\naddresses = {addresses:?}\n{}",
        servers.iter().map(server).collect::<String>()
    );
    let path = dir.join(format!("{name}.toml"));
    fs::write(&path, text).unwrap();
    path
}
