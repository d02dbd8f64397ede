//! A user who runs one node, and its commands, with nothing but a home directory.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use tempfile::TempDir;
use tidings_testkit::binary::command;
use tidings_testkit::process::Run;
use tidings_testkit::tracker::{TrackerProcess, use_state_home};

pub struct Operator(TempDir);

impl Operator {
    pub fn new() -> Self {
        let home = TempDir::new().unwrap();
        use_state_home(&mut command(None), home.path());
        Self(home)
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Starts a node on free ports, and makes it the one that commands address.
    pub fn start(&self, settings: &[&str]) -> TrackerProcess {
        let settings: Vec<_> = settings.iter().map(ToString::to_string).collect();
        let node = TrackerProcess::start_with(None, &settings, &[("XDG_STATE_HOME", self.0.path().to_str().unwrap())]);
        fs::write(self.path("admin"), node.admin.to_string()).unwrap();
        node
    }

    pub fn command(&self, arguments: &str) -> Command {
        let mut command = command(None);
        command.current_dir(self.0.path()).args(arguments.split_whitespace());
        command.env("XDG_STATE_HOME", self.0.path());
        command.env("TIDINGS_ADMIN__LISTEN", fs::read_to_string(self.path("admin")).unwrap());
        command
    }

    #[track_caller]
    pub fn succeed(&self, arguments: &str) -> String {
        self.command(arguments).succeed()
    }
}
