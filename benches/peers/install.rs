//! Locates external programs, installing aquatic if needed.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail, ensure};
use tidings_testkit::binary::binary;

use crate::args::{Args, Part};
use crate::subject::Subject;

const VERSION: &str = "0.9.0";

/// Paths of programs and directories.
#[derive(Debug)]
pub struct Tools {
    search_path: Vec<PathBuf>,
    /// Directory for configuration files, scripts and logs.
    pub work: PathBuf,
    /// `TEST_BINARY`, or this package's binary built with the bench profile.
    pub tidings: PathBuf,
    /// The build given by `--reference`.
    pub reference: Option<PathBuf>,
    /// This executable, which contains the bare responders.
    pub bench: PathBuf,
}

impl Tools {
    /// Checks for wrk, and installs missing aquatic programs into `target/peers`. `$PEERS_DIR/bin` is searched first.
    pub fn prepare(args: &Args) -> Result<Self> {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("target/peers");
        let mut search_path = vec![root.join("bin")];
        if let Some(dir) = std::env::var_os("PEERS_DIR") {
            search_path.insert(0, PathBuf::from(dir).join("bin"));
        }
        let work = root.join("run");
        std::fs::create_dir_all(&work).with_context(|| format!("cannot create {}", work.display()))?;
        let tools = Self {
            search_path,
            work,
            tidings: binary(),
            reference: args.reference.clone(),
            bench: std::env::current_exe()?,
        };

        let aquatic = args.subjects().any(|subject| matches!(subject, Subject::Aquatic | Subject::AquaticWildcard));
        if args.includes(Part::Udp) {
            tools.install("aquatic_udp_load_test", &root)?;
        }
        if args.includes(Part::Paced) || (aquatic && (args.includes(Part::Udp) || args.includes(Part::Memory))) {
            tools.install("aquatic_udp", &root)?;
        }
        if args.includes(Part::Connections) {
            check_wrk()?;
        }
        if args.includes(Part::Connections) || args.includes(Part::Paced) {
            let found = Command::new("opentracker").arg("-h").output().is_ok();
            ensure!(found, "opentracker is missing: install it (apt-get install opentracker) or pass --parts");
        }
        if args.includes(Part::Http) {
            check_wrk()?;
            if aquatic {
                tools.install("aquatic_http", &root)?;
            }
        }
        Ok(tools)
    }

    /// Returns the path of an installed aquatic program.
    pub fn aquatic(&self, name: &str) -> Result<PathBuf> {
        let found = self.search_path.iter().map(|dir| dir.join(name)).find(|path| path.is_file());
        found.with_context(|| format!("{name} is not installed; run the bench without --only to install it"))
    }

    fn install(&self, name: &str, root: &Path) -> Result<()> {
        if self.aquatic(name).is_ok() {
            return Ok(());
        }
        // aquatic's lock file pins some dependencies that newer compilers reject.
        for locked in [true, false] {
            eprintln!("installing {name} {VERSION}{} ...", if locked { " with --locked" } else { "" });
            let status = Command::new(env!("CARGO"))
                .args(["install", "--quiet", "--version", VERSION, name, "--root"])
                .arg(root)
                .arg("--target-dir")
                .arg(root.join("build"))
                .args(locked.then_some("--locked"))
                .status()
                .context("cannot run cargo")?;
            if status.success() {
                return Ok(());
            }
        }
        bail!("cannot install {name} {VERSION}; see the cargo output above");
    }
}

fn check_wrk() -> Result<()> {
    // `wrk -v` exits with status 1, so only check that it starts.
    let found = Command::new("wrk").arg("-v").stdout(Stdio::null()).stderr(Stdio::null()).status().is_ok();
    ensure!(found, "wrk is required for HTTP load: install it (apt-get install wrk) or pass --parts udp,memory");
    Ok(())
}
