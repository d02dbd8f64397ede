//! Node processes, which cannot outlive the demo, and their settings files.
//!
//! With `PR_SET_PDEATHSIG`, the kernel kills a child when the thread that spawned it exits, so children must be
//! spawned from the main thread.

use std::ffi::OsString;
use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use anyhow::{Context, anyhow};
use rustix::process::{Pid, Signal, getppid, kill_process, set_parent_process_death_signal};
use tidings_api::{ApiClient, Token};
use tidings_common::files;
use tidings_pki::ensure;

use super::topology::{ADMIN_PORT, ANNOUNCE_PORT, GOSSIP_PORT, NodeSpec, RPC_PORT};
use crate::failure::Failure;

/// Log lines shown when a node exits unexpectedly.
const LOG_TAIL_LINES: usize = 3;
/// Fixed, so that each torrent has the same owners in every demo, as the README's transcript needs.
const PLACEMENT_KEY: [u8; 16] = *b"tidings demo key";
/// The file with that key, in the directory of the other keys.
const SECRET_FILE: &str = "demo.secret";

/// The processes of a demo. They are killed on drop.
pub(super) struct Nodes {
    dir: PathBuf,
    is_private: bool,
    list: Vec<Node>,
}

struct Node {
    spec: NodeSpec,
    child: Option<Child>,
    pace: Pace,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Pace {
    Full,
    /// Stopped for most of the time, by [`Nodes::signal_slow`].
    Slow,
    Paused,
}

impl Nodes {
    /// Keys, settings and logs are stored in `dir`.
    pub(super) fn new(dir: &Path, is_private: bool) -> Self {
        Self { dir: dir.to_owned(), is_private, list: Vec::new() }
    }

    /// Creates keys and settings for `nodes`, with the other nodes of `all` as seeds.
    pub(super) fn add(&mut self, nodes: &[NodeSpec], all: &[NodeSpec]) -> Result<(), Failure> {
        let ids: Vec<String> = nodes.iter().map(|node| node.id.clone()).collect();
        ensure(&self.keys(), &ids)?;
        let secret = self.keys().join(SECRET_FILE);
        if !secret.exists() {
            let connection_id_key: [u8; 16] = rand::random();
            files::replace(&secret, hex::encode([PLACEMENT_KEY, connection_id_key].concat()).as_bytes())
                .with_context(|| format!("cannot write {}", secret.display()))?;
        }
        for node in nodes {
            let path = self.file(&node.id, "toml");
            let data_dir = self.is_private.then(|| self.file(&node.id, "data"));
            fs::write(&path, settings(node, all, &self.keys(), data_dir.as_deref()))
                .with_context(|| format!("cannot write {}", path.display()))?;
            self.list.push(Node { spec: node.clone(), child: None, pace: Pace::Full });
        }
        Ok(())
    }

    /// Starts a node. Must be called on the main thread, because of the parent-death signal set by [`exec`].
    pub(super) fn start(&mut self, id: &str) -> anyhow::Result<()> {
        let settings = self.file(id, "toml");
        let log = self.file(id, "log");
        let Some(node) = self.list.iter_mut().find(|node| node.spec.id == id) else { return Ok(()) };
        let log = File::options().create(true).append(true).open(&log).context("cannot open the node log")?;
        let settings = settings.to_string_lossy();
        let mut command = child_command(&["serve", "--config", &settings]);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        node.child = Some(command.spawn().with_context(|| format!("cannot start {id}"))?);
        node.pace = Pace::Full;
        Ok(())
    }

    /// Does nothing if the node is not running.
    pub(super) fn signal(&mut self, id: &str, signal: Signal) {
        let Some(node) = self.list.iter_mut().find(|node| node.spec.id == id) else { return };
        let Some(child) = &mut node.child else { return };
        // The process may have just exited.
        let _ = kill_process(Pid::from_child(child), signal);
        match signal {
            Signal::STOP => node.pace = Pace::Paused,
            Signal::CONT => node.pace = Pace::Full,
            Signal::KILL => {
                let _ = child.wait();
                node.child = None;
                node.pace = Pace::Full;
            }
            _ => {}
        }
    }

    /// Makes a node slow, until [`Self::signal`] stops, continues or kills it.
    pub(super) fn slow_down(&mut self, id: &str) {
        if let Some(node) = self.list.iter_mut().find(|node| node.spec.id == id) {
            node.pace = Pace::Slow;
        }
    }

    /// Signals all slow nodes, which remain slow.
    pub(super) fn signal_slow(&self, signal: Signal) {
        for child in self.list.iter().filter(|node| node.pace == Pace::Slow).filter_map(|node| node.child.as_ref()) {
            // The process may have just exited.
            let _ = kill_process(Pid::from_child(child), signal);
        }
    }

    /// Returns the ID, exit status and log tail of each node that has exited since the last call.
    pub(super) fn reap(&mut self) -> Vec<(String, ExitStatus, String)> {
        let mut exited = Vec::new();
        for node in &mut self.list {
            let Some(Ok(Some(status))) = node.child.as_mut().map(Child::try_wait) else { continue };
            node.child = None;
            node.pace = Pace::Full;
            exited.push((node.spec.id.clone(), status));
        }
        exited.into_iter().map(|(id, status)| (id.clone(), status, self.log_tail(&id))).collect()
    }

    pub(super) fn find(&self, id: &str) -> Option<&NodeSpec> {
        self.list.iter().map(|node| &node.spec).find(|node| node.id == id)
    }

    /// Returns `None` if the node is stopped.
    pub(super) fn pid(&self, id: &str) -> Option<u32> {
        let node = self.list.iter().find(|node| node.spec.id == id)?;
        node.child.as_ref().map(Child::id)
    }

    /// Returns the nodes that are running and not paused.
    pub(super) fn active(&self) -> Vec<NodeSpec> {
        self.list
            .iter()
            .filter(|node| node.child.is_some() && node.pace != Pace::Paused)
            .map(|node| node.spec.clone())
            .collect()
    }

    pub(super) fn stopped(&self) -> Vec<String> {
        self.list.iter().filter(|node| node.child.is_none()).map(|node| node.spec.id.clone()).collect()
    }

    pub(super) fn paused(&self) -> Vec<String> {
        self.list.iter().filter(|node| node.pace == Pace::Paused).map(|node| node.spec.id.clone()).collect()
    }

    pub(super) fn slow(&self) -> Vec<String> {
        self.list.iter().filter(|node| node.pace == Pace::Slow).map(|node| node.spec.id.clone()).collect()
    }

    /// Returns a client with the node's admin token, which exists once the node has started.
    pub(super) fn admin_client(&self, node: &NodeSpec) -> anyhow::Result<ApiClient> {
        let settings = tidings_config::load(Some(&self.file(&node.id, "toml")), [], &[])?;
        let token = settings.admin_token_file().map(|file| Token::read(&file)).transpose()?;
        Ok(ApiClient::new(&node.admin(), token))
    }

    fn log_tail(&self, id: &str) -> String {
        let log = fs::read_to_string(self.file(id, "log")).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n  ")
    }

    pub(super) fn file(&self, id: &str, extension: &str) -> PathBuf {
        self.dir.join(format!("{id}.{extension}"))
    }

    fn keys(&self) -> PathBuf {
        self.dir.join("keys")
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        let ids: Vec<String> = self.list.iter().map(|node| node.spec.id.clone()).collect();
        for id in ids.iter() {
            self.signal(id, Signal::KILL);
        }
    }
}

/// Generates a node's settings file:
///
/// - a UDP listener at the advertised address, where the other nodes probe it;
/// - a short rebalance delay, so that rebalancing can be watched;
/// - replies large enough for the largest swarm, so that the census is exact;
/// - tracing of local probes, for `tidings trace announce`;
/// - a console without a token;
/// - private mode, if there is a data directory.
fn settings(node: &NodeSpec, all: &[NodeSpec], keys: &Path, data_dir: Option<&Path>) -> String {
    let webtorrent = data_dir.is_none();
    let private = data_dir.is_some();
    let data_dir = toml::Value::from(&*data_dir.map_or("off".into(), Path::to_string_lossy));
    let NodeSpec { id, region, ip, advertised } = node;
    let others = all.iter().filter(|other| other.id != *id);
    let seeds: Vec<String> = others.map(|other| format!("{}:{GOSSIP_PORT}", other.advertised)).collect();
    let secret_file = toml::Value::from(keys.join(SECRET_FILE).to_string_lossy().into_owned());
    let keys = toml::Value::from(keys.join(id).to_string_lossy().into_owned());
    format!(
        "[node]\nid = {id:?}\nregion = {region:?}\ndata_dir = {data_dir}\n\n[private]\nenabled = {private}\n\n\
         [announce]\nudp_listen = [\"{ip}:{ANNOUNCE_PORT}\", \"{advertised}:{ANNOUNCE_PORT}\"]\n\
         http_listen = [\"{ip}:{ANNOUNCE_PORT}\"]\n\
         threads = 1\nmax_numwant = 600\nwebtorrent = {webtorrent}\n\n\
         [admin]\nlisten = \"{ip}:{ADMIN_PORT}\"\ntrusted_readers = [\"127.0.0.0/8\"]\n\n\
         [limits]\nmax_udp_reply_size = \"4000B\"\n\n\
         [cluster]\nname = \"demo\"\ngossip_listen = \"{ip}:{GOSSIP_PORT}\"\nrpc_listen = \"{ip}:{RPC_PORT}\"\n\
         advertise_host = \"{advertised}\"\nseeds = {seeds:?}\nkeys_dir = {keys}\nsecret_file = {secret_file}\n\
         rebalance_delay = \"10s\"\nleave_timeout = \"5s\"\n\n\
         [telemetry]\ntrusted_probes = [\"127.0.0.0/8\"]\n"
    )
}

/// Builds a command that runs this binary through [`exec`]. The child inherits no settings from the environment and
/// gets its own process group, so Ctrl-C reaches only the demo.
fn child_command(args: &[&str]) -> Command {
    let mut command = Command::new(program());
    command.args(["demo", "exec", &std::process::id().to_string(), "--"]).args(args).process_group(0);
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("TIDINGS_") && !text.starts_with("TIDINGS_LOG") {
            command.env_remove(&name);
        }
    }
    command.env("TIDINGS_CONFIG", "");
    command
}

/// Sets the parent-death signal and re-executes this binary with `args`. Returns only on failure.
pub fn exec(parent: u32, args: &[OsString]) -> Failure {
    if let Err(error) = set_parent_process_death_signal(Some(Signal::KILL)) {
        return Failure::Run(anyhow!("cannot set the parent-death signal: {error}"));
    }
    // The parent may have exited before the signal was set.
    if getppid() != Pid::from_raw(parent.cast_signed()) {
        return Failure::Run(anyhow!("parent process {parent} has exited"));
    }
    let error = Command::new(program()).args(args).exec();
    Failure::Run(anyhow::Error::new(error).context("cannot start a node"))
}

/// Returns a path to the running binary that works even after a rebuild has replaced the file.
fn program() -> PathBuf {
    std::env::current_exe().ok().filter(|path| path.is_file()).unwrap_or_else(|| "/proc/self/exe".into())
}

#[cfg(test)]
mod tests {
    use tidings_config as config;

    use super::*;
    use crate::demo::topology::Topology;

    #[test]
    fn generated_settings_are_valid() {
        let dir = tempfile::TempDir::new().unwrap();
        let topology = Topology::new(3, 2).unwrap();
        let path = dir.path().join("settings.toml");
        for node in &topology.nodes {
            fs::write(&path, settings(node, &topology.nodes, dir.path(), Some(dir.path()))).unwrap();
            let settings = config::load(Some(&path), [], &[]).unwrap();
            assert_eq!((settings.node.id.as_str(), settings.cluster.seeds.len()), (node.id.as_str(), 2));
        }
    }
}
