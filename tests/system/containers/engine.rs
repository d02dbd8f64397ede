//! Runs Docker and Docker Compose commands with timeouts.

use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::sync::OnceLock;

use tidings_testkit::process::Run;

/// Label of resources created outside Compose. Its value is the project name.
pub const LABEL: &str = "org.tidings.test";
/// Label that Compose puts on its resources.
const COMPOSE_LABEL: &str = "com.docker.compose.project";
/// Prefix of test project names, followed by the PID.
const PROJECT_PREFIX: &str = "tidings-test-";
const COMMAND_TIMEOUT_SECS: u32 = 600;
/// The Docker configuration directory in which `tests/setup` puts the Compose plugin if the host has none.
pub const TOOLS_CONFIG: &str = concat!(env!("CARGO_TARGET_TMPDIR"), "/../tools/docker");

/// Returns the image under test: `CLUSTER_IMAGE`, or the default name used by `deploy/docker/build`.
pub fn image() -> String {
    let image = std::env::var("CLUSTER_IMAGE").unwrap_or_else(|_| "tidings".to_owned());
    assert!(try_docker(&["image", "inspect", &image]).is_some(), "image {image} not found: run deploy/docker/build");
    image
}

#[derive(Clone, Copy, Debug)]
pub struct Compose(&'static Installation);

/// The command prefix and version of an installed Docker Compose.
#[derive(Debug)]
struct Installation {
    args: Vec<String>,
    version: String,
}

impl Compose {
    /// Returns the first installation found.
    pub fn any() -> Option<Self> {
        Self::all().first().map(Self)
    }

    /// Returns version 2 or later, which `tests/setup` installs in the target directory.
    pub fn v2() -> Option<Self> {
        Self::all().iter().find(|found| !found.version.starts_with("1.")).map(Self)
    }

    fn all() -> &'static [Installation] {
        static ALL: OnceLock<Vec<Installation>> = OnceLock::new();
        ALL.get_or_init(|| {
            let all =
                [&["docker-compose"][..], &["docker", "compose"], &["docker", "--config", TOOLS_CONFIG, "compose"]];
            let version = |args: &[&str]| {
                let printed = run(command(COMMAND_TIMEOUT_SECS, args[0]).args(&args[1..]).args(["version", "--short"]));
                let version = String::from_utf8_lossy(&printed.stdout).trim().trim_start_matches('v').to_owned();
                let args = args.iter().copied().map(str::to_owned).collect();
                printed.status.success().then_some(Installation { args, version })
            };
            all.into_iter().filter_map(version).collect()
        })
    }

    pub fn version(self) -> &'static str {
        &self.0.version
    }

    pub fn command(self, directory: &Path) -> Command {
        let mut command = command(COMMAND_TIMEOUT_SECS, &self.0.args[0]);
        command.args(&self.0.args[1..]).current_dir(directory);
        command
    }
}

/// Returns a command that is killed after `timeout_secs` seconds.
pub fn command(timeout_secs: u32, program: &str) -> Command {
    let mut command = Command::new("timeout");
    command.args(["--kill-after=10", &timeout_secs.to_string(), program]).stdin(Stdio::null());
    command
}

fn run(command: &mut Command) -> Output {
    command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"))
}

/// Runs a command, asserts success, and returns its output.
pub fn output(command: &mut Command) -> String {
    command.succeed().trim_end().to_owned()
}

/// Runs `docker`, asserts success, and returns its output.
pub fn docker(arguments: &[&str]) -> String {
    output(command(COMMAND_TIMEOUT_SECS, "docker").args(arguments))
}

/// Runs `docker` and returns its output, or `None` on failure.
pub fn try_docker(arguments: &[&str]) -> Option<String> {
    let output = run(command(COMMAND_TIMEOUT_SECS, "docker").args(arguments));
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim_end().to_owned())
}

/// Returns the Compose project name of this process.
pub fn project() -> String {
    format!("{PROJECT_PREFIX}{}", std::process::id())
}

/// Lists the containers, networks and volumes of a project.
pub fn resources(project: &str) -> [Vec<String>; 3] {
    [&["ps", "--all"][..], &["network", "ls"], &["volume", "ls"]].map(|list| {
        let labelled = |label: &str| {
            let filter = format!("label={label}={project}");
            docker(&[list, &["--quiet", "--filter", &filter]].concat())
        };
        [LABEL, COMPOSE_LABEL].map(labelled).join("\n").split_whitespace().map(str::to_owned).collect()
    })
}

/// Removes the containers, networks and volumes of a project.
pub fn remove(project: &str) {
    let removals = [&["rm", "--force", "--volumes"][..], &["network", "rm"], &["volume", "rm", "--force"]];
    for (remove, names) in removals.iter().zip(resources(project)) {
        for name in &names {
            // Another process may have removed it concurrently.
            let _ = try_docker(&[remove, &[name.as_str()][..]].concat());
        }
    }
}

/// Removes the projects of killed test runs.
pub fn remove_stale() {
    let format = |label: &str| format!("{{{{.Label \"{label}\"}}}}");
    let mut projects = Vec::new();
    for list in [&["ps", "--all"][..], &["network", "ls"], &["volume", "ls"]] {
        for label in [LABEL, COMPOSE_LABEL] {
            projects.extend(docker(&[list, &["--format", &format(label)]].concat()).lines().map(str::to_owned));
        }
    }
    projects.sort();
    projects.dedup();
    let is_stale = |project: &&String| {
        project.strip_prefix(PROJECT_PREFIX).is_some_and(|id| !Path::new("/proc").join(id).exists())
    };
    for project in projects.iter().filter(is_stale) {
        remove(project);
    }
}
