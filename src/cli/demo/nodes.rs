//! The processes of the nodes.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, ExitStatus, Stdio};

use anyhow::Context;
use rustix::process::{Pid, Signal, kill_process};

use super::plan::{ANNOUNCE, GOSSIP, LINK, OPS, Planned};
use super::spawn;
use crate::failure::Failure;
use crate::keys::ensure;

/// Lines of a log that are shown when a node ends by itself.
const LAST_LINES: usize = 3;

/// The processes of a demo. They are killed on drop.
pub(super) struct Nodes {
    dir: PathBuf,
    list: Vec<Node>,
}

/// A node, whether it runs or not.
struct Node {
    planned: Planned,
    child: Option<Child>,
    paused: bool,
}

impl Nodes {
    /// No nodes yet; their files will be in `dir`.
    pub(super) fn new(dir: &Path) -> Self {
        Self { dir: dir.to_owned(), list: Vec::new() }
    }

    /// Creates keys and settings for `nodes`, with the other nodes of `all` as seeds.
    ///
    /// # Errors
    /// A file cannot be written.
    pub(super) fn add(&mut self, nodes: &[Planned], all: &[Planned]) -> Result<(), Failure> {
        let ids: Vec<String> = nodes.iter().map(|node| node.id.clone()).collect();
        ensure(&self.keys(), &ids)?;
        for node in nodes {
            let path = self.file(&node.id, "toml");
            fs::write(&path, settings(node, all, &self.keys()))
                .with_context(|| format!("cannot write {}", path.display()))?;
            self.list.push(Node { planned: node.clone(), child: None, paused: false });
        }
        Ok(())
    }

    /// Starts a node. Only the main thread may do so, see [`spawn`].
    ///
    /// # Errors
    /// The process cannot be started.
    pub(super) fn start(&mut self, id: &str) -> anyhow::Result<()> {
        let (settings, log) = (self.file(id, "toml"), self.file(id, "log"));
        let Some(node) = self.list.iter_mut().find(|node| node.planned.id == id) else { return Ok(()) };
        let log = File::options().create(true).append(true).open(&log).context("cannot write the log of a node")?;
        let settings = settings.to_string_lossy();
        let mut command = spawn::command(&["serve", "--config", &settings]);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        node.child = Some(command.spawn().with_context(|| format!("cannot start {id}"))?);
        node.paused = false;
        Ok(())
    }

    /// Sends a signal to a node that runs.
    pub(super) fn signal(&mut self, id: &str, signal: Signal) {
        let Some(node) = self.list.iter_mut().find(|node| node.planned.id == id) else { return };
        let Some(child) = &mut node.child else { return };
        // It may just have ended.
        let _ = kill_process(Pid::from_child(child), signal);
        match signal {
            Signal::STOP => node.paused = true,
            Signal::CONT => node.paused = false,
            Signal::KILL => {
                let _ = child.wait();
                (node.child, node.paused) = (None, false);
            }
            _ => {}
        }
    }

    /// The nodes that have ended since the last call, how, and the end of their log.
    pub(super) fn ended(&mut self) -> Vec<(String, ExitStatus, String)> {
        let mut ended = Vec::new();
        for node in &mut self.list {
            let Some(Ok(Some(status))) = node.child.as_mut().map(Child::try_wait) else { continue };
            (node.child, node.paused) = (None, false);
            ended.push((node.planned.id.clone(), status));
        }
        ended.into_iter().map(|(id, status)| (id.clone(), status, self.last_lines(&id))).collect()
    }

    pub(super) fn find(&self, id: &str) -> Option<&Planned> {
        self.list.iter().map(|node| &node.planned).find(|node| node.id == id)
    }

    /// The process of a node, if it runs or is paused.
    pub(super) fn pid(&self, id: &str) -> Option<u32> {
        let node = self.list.iter().find(|node| node.planned.id == id)?;
        node.child.as_ref().map(Child::id)
    }

    /// Nodes that run and are not paused.
    pub(super) fn working(&self) -> Vec<Planned> {
        self.list.iter().filter(|node| node.child.is_some() && !node.paused).map(|node| node.planned.clone()).collect()
    }

    pub(super) fn stopped(&self) -> Vec<String> {
        self.list.iter().filter(|node| node.child.is_none()).map(|node| node.planned.id.clone()).collect()
    }

    pub(super) fn paused(&self) -> Vec<String> {
        self.list.iter().filter(|node| node.paused).map(|node| node.planned.id.clone()).collect()
    }

    fn last_lines(&self, id: &str) -> String {
        let log = fs::read_to_string(self.file(id, "log")).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(LAST_LINES)..].join("\n")
    }

    fn file(&self, id: &str, extension: &str) -> PathBuf {
        self.dir.join(format!("{id}.{extension}"))
    }

    fn keys(&self) -> PathBuf {
        self.dir.join("keys")
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        let ids: Vec<String> = self.list.iter().map(|node| node.planned.id.clone()).collect();
        ids.iter().for_each(|id| self.signal(id, Signal::KILL));
    }
}

/// The settings of a node. With `ack = "replica"`, the loss of one node loses no acknowledged announce. Nodes that are gone
/// are replaced soon enough to watch, and replies have room for all peers of the largest swarm, so that missing ones can be
/// counted. Probes of this host are traced, for `tidings trace announce`.
fn settings(node: &Planned, all: &[Planned], keys: &Path) -> String {
    let Planned { id, region, own, advertised } = node;
    let others = all.iter().filter(|other| other.id != *id);
    let seeds: Vec<String> = others.map(|other| format!("{}:{GOSSIP}", other.advertised)).collect();
    let keys = toml::Value::from(keys.join(id).to_string_lossy().into_owned());
    format!(
        "[node]\nid = {id:?}\nregion = {region:?}\n\n\
         [announce]\nudp = [\"{own}:{ANNOUNCE}\"]\nhttp = [\"{own}:{ANNOUNCE}\"]\nthreads = 1\nmax_peers = 600\n\n\
         [ops]\nlisten = \"{own}:{OPS}\"\n\n\
         [limits]\nudp_reply_bytes = 4000\n\n\
         [cluster]\nname = \"demo\"\ngossip = \"{own}:{GOSSIP}\"\nlink = \"{own}:{LINK}\"\nadvertise = \"{advertised}\"\n\
         seeds = {seeds:?}\nkeys = {keys}\nack = \"replica\"\nstable_after = 10\nleave_timeout = 5\n\n\
         [telemetry]\ntrusted_probes = [\"127.0.0.0/8\"]\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::demo::plan::Plan;
    use tidings_common::config;

    #[test]
    fn nodes_accept_their_settings() {
        let dir = tempfile::TempDir::new().unwrap();
        let plan = Plan::new(3, 2).unwrap();
        let path = dir.path().join("settings.toml");
        for node in &plan.nodes {
            fs::write(&path, settings(node, &plan.nodes, dir.path())).unwrap();
            let settings = config::load(Some(&path), [], &[]).unwrap();
            assert_eq!((settings.node.id.as_str(), settings.cluster.seeds.len()), (node.id.as_str(), 2));
        }
    }
}
