//! A database server with the tables of a UNIT3D site: MariaDB, or MySQL if `TEST_MYSQLD` names its `mysqld`.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use tempfile::TempDir;

use crate::network::Network;
use crate::process::{Process, Run};
use crate::wait::wait_for_ok;

pub const API_KEY: &str = "the0key0of0the0site0is0this0long";
pub const PASSWORD: &str = "database0canary";

/// The columns of `peers` that another tracker writes.
pub const PEER_COLUMNS: &str = "user_id, torrent_id, peer_id, ip, port, agent, uploaded, downloaded, `left`, seeder, \
                                active, visible, connectable, created_at, updated_at";

/// Returns the MySQL server that replaces MariaDB, if any.
pub fn mysqld() -> Option<PathBuf> {
    std::env::var_os("TEST_MYSQLD").map(PathBuf::from)
}

/// Selects the numbers from 1 to `last` as `seq`.
fn sequence(last: u32) -> String {
    match mysqld() {
        Some(_) => format!(
            "(WITH RECURSIVE s (seq) AS (SELECT 1 UNION ALL SELECT seq + 1 FROM s WHERE seq < {last}) SELECT seq FROM s) s"
        ),
        None => format!("seq_1_to_{last}"),
    }
}

/// Listens in region `eu`, at the address of the unused node `eu-3`.
pub struct Database {
    pub addr: SocketAddr,
    server: Option<Process>,
    dir: TempDir,
}

/// The output of `mariadb-dump`, split by table.
#[derive(Default)]
pub struct Dump {
    header: Vec<u8>,
    /// The statements that create each table, and those that fill it.
    tables: BTreeMap<String, [Vec<u8>; 2]>,
}

impl Dump {
    fn parse(text: &[u8]) -> Self {
        let mut dump = Self::default();
        let mut part = &mut dump.header;
        for line in text.split_inclusive(|byte| *byte == b'\n') {
            let table = || String::from_utf8_lossy(line).split('`').nth(1).unwrap().to_owned();
            if line.starts_with(b"DROP TABLE") {
                part = &mut dump.tables.entry(table()).or_default()[0];
            } else if line.starts_with(b"LOCK TABLES") {
                part = &mut dump.tables.entry(table()).or_default()[1];
            } else if line.starts_with(b"/*!40103 SET TIME_ZONE=@OLD") {
                break;
            }
            part.extend(line);
        }
        dump
    }

    /// Returns the names of the tables, in the order of the dump.
    pub fn tables(&self) -> Vec<&str> {
        self.tables.keys().map(String::as_str).collect()
    }
}

impl Database {
    /// Creates users and torrents like [`Cluster::populate`](crate::cluster::Cluster::populate).
    pub fn create(network: &Network, users: u32, torrents: u32) -> Self {
        let mut it = Self { addr: (network.ip("eu-3"), 3306).into(), dir: TempDir::new().unwrap(), server: None };
        let (installer, options) = match mysqld() {
            Some(mysqld) => (mysqld, ["--initialize-insecure", "--user=root"]),
            None => ("mariadb-install-db".into(), ["--skip-test-db", "--auth-root-authentication-method=normal"]),
        };
        Command::new(installer).arg("--no-defaults").args(options).args([it.data_dir(), it.temporary_dir()]).succeed();
        it.start(network);
        it.query(&format!(
            "CREATE DATABASE site; USE site; {}
             CREATE USER tidings IDENTIFIED BY '{PASSWORD}'; GRANT SELECT, INSERT, UPDATE, CREATE, ALTER ON site.* TO tidings;
             INSERT INTO users (id, username, passkey, created_at)
                 SELECT seq, CONCAT('user', seq), LPAD(seq, 32, 0), '2020-01-01' FROM {};
             INSERT INTO torrents (id, info_hash) SELECT seq, UNHEX(SHA1(seq)) FROM {}",
            include_str!("database.sql"),
            sequence(users),
            sequence(torrents),
        ))
        .unwrap();
        it
    }

    fn data_dir(&self) -> String {
        format!("--datadir={}/data", self.dir.path().display())
    }

    /// A starting server deletes the temporary tables that it finds there, even those of other servers.
    fn temporary_dir(&self) -> String {
        format!("--tmpdir={}", self.dir.path().display())
    }

    fn socket(&self) -> String {
        format!("--socket={}/socket", self.dir.path().display())
    }

    pub fn start(&mut self, network: &Network) {
        let mysqld = mysqld();
        let mut command = network.command("eu", mysqld.as_deref().unwrap_or(Path::new("mariadbd")));
        command.args([
            "--no-defaults",
            "--user=root",
            "--skip-name-resolve",
            if mysqld.is_some() { "--mysqlx=off" } else { "--skip-ssl" },
            &self.data_dir(),
            &self.socket(),
            &self.temporary_dir(),
        ]);
        // For `sequence`; the default is 1,000.
        command.args(mysqld.is_some().then_some("--cte-max-recursion-depth=1000000"));
        command.arg(format!("--bind-address={}", self.addr.ip()));
        self.server = Some(Process::spawn(command));
        wait_for_ok("the database starts", || self.query("SELECT 1"));
    }

    pub fn kill(&mut self) {
        self.server = None;
    }

    fn query(&self, sql: &str) -> Result<String, String> {
        let mut client = Command::new("mariadb");
        let output = client.args(["--no-defaults", &self.socket(), "-uroot", "-BN", "-e", sql]).output().unwrap();
        let text = |bytes| String::from_utf8_lossy(bytes).trim().replace('\t', " ");
        if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
    }

    /// Returns a line per row, with a space between the columns.
    #[track_caller]
    pub fn sql(&self, sql: &str) -> String {
        self.try_sql(sql).unwrap()
    }

    /// Like [`Self::sql`], but returns the client's error message.
    pub fn try_sql(&self, sql: &str) -> Result<String, String> {
        self.query(&format!("USE site; {sql}"))
    }

    /// Closes the connections of all nodes. One keeps the privileges and the time zone with which it began.
    pub fn disconnect_nodes(&self) {
        for id in self.sql("SELECT id FROM information_schema.processlist WHERE user = 'tidings'").lines() {
            // It may have ended since.
            let _ = self.query(&format!("KILL {id}"));
        }
    }

    /// Dumps the site with `mariadb-dump`, which also gets `options`.
    pub fn dump(&self, options: &[&str]) -> Dump {
        let mut command = Command::new("mariadb-dump");
        command.args(["--no-defaults", &self.socket(), "-uroot", "--single-transaction", "--skip-comments"]);
        let output = command.args(options).arg("site").output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Dump::parse(&output.stdout)
    }

    /// Restores the `tables` of a dump in that order, through one connection. `pause` is called before each table is
    /// replaced, and again while it is empty.
    #[track_caller]
    pub fn restore(&self, dump: &Dump, tables: &[&str], mut pause: impl FnMut()) {
        let mut command = Command::new("mariadb");
        command.args(["--no-defaults", &self.socket(), "-uroot", "--binary-mode", "--unbuffered", "-BN", "site"]);
        let mut client = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut input = client.stdin.take().unwrap();
        let mut output = BufReader::new(client.stdout.take().unwrap()).lines();
        let mut run = |statements: &[u8]| {
            input.write_all(&[statements, b"\nSELECT 'done';\n"].concat()).unwrap();
            assert!(output.next().is_some(), "the restore has failed");
        };
        run(&dump.header);
        for part in tables.iter().flat_map(|table| &dump.tables[*table]) {
            pause();
            run(part);
        }
        drop(input);
        assert!(client.wait().unwrap().success());
    }

    #[track_caller]
    pub fn wait_for(&self, sql: &str, expected: &str) {
        wait_for_ok(&format!("{sql} gives {expected:?}"), || {
            std::thread::sleep(std::time::Duration::from_millis(100));
            Some(self.sql(sql)).filter(|found| found != expected).map_or(Ok(()), Err)
        });
    }

    /// Returns the settings of a node that reaches the database at `addr`.
    pub fn settings(&self, addr: SocketAddr) -> [String; 2] {
        // Without TLS, MySQL's default authentication needs RSA.
        let url = format!("mysql://tidings:{PASSWORD}@{addr}/site?ssl-mode=disabled\n");
        [("database_url_file", &*url), ("api_key_file", API_KEY)].map(|(key, text)| {
            let path = self.dir.path().join(key);
            tidings_common::files::replace(&path, text.as_bytes()).unwrap();
            format!("unit3d.{key}={}", path.display())
        })
    }
}
