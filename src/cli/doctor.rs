//! Arguments and output of `tidings doctor`.

use std::path::PathBuf;

use anyhow::anyhow;
use tidings_config::Settings;
use tidings_tools::doctor::{Check, LocalNode, diagnose};
use tidings_tools::failure::Failure;
use tidings_tools::output::{counted, print, print_json};
use tidings_tools::runtime::block_on;

use crate::admin::AdminArgs;

const HELP: &str = "\
Loads the settings as `tidings serve` does, inspects this host and queries the node's admin API. Nothing is modified.
A node that is not running is an error; before the first start, pass `--skip readiness`. Run this as the node's user,
because limits and permissions depend on the user.

Examples:
  tidings doctor
  tidings doctor --config eu-1.toml --admin 10.0.0.2:7070 --admin 10.0.0.3:7070
  tidings doctor --config eu-1.toml --skip clock --json

Exit codes:
  0  no errors found (warnings are allowed)
  1  errors found
  2  invalid arguments or settings";

#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub(crate) struct Args {
    /// The node's settings file [default: /etc/tidings/tidings.toml, if it exists]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Admin API address of another node to check and compare with; can be repeated
    #[arg(long, value_name = "HOST:PORT")]
    admin: Vec<String>,
    /// File with the API token, required for remote access and used for all nodes
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Skip a check; can be repeated
    #[arg(long, value_name = "CHECK")]
    skip: Vec<Check>,
    /// Print the report as JSON
    #[arg(long)]
    json: bool,
}

impl Args {
    pub(crate) fn run(self) -> Result<(), Failure> {
        let settings = tidings_config::load_node(self.config.as_deref(), &[])?;
        let target = |admin, config| AdminArgs { admin, config, token_file: self.token_file.clone() }.node();
        let has_settings = tidings_config::file(self.config.as_deref()).is_some() || settings != Settings::default();
        let local = match settings.admin.listen {
            None => LocalNode::WithoutAdminApi,
            Some(_) if has_settings || self.admin.is_empty() => LocalNode::Expected(target(None, self.config.clone())?),
            Some(_) => LocalNode::Optional(target(None, None)?),
        };
        let others = self.admin.iter().map(|addr| target(Some(addr.clone()), None)).collect::<Result<Vec<_>, _>>()?;

        let mut report = block_on(diagnose(&settings, local, &others))??;
        report.finish(&self.skip);
        if self.json {
            print_json(&report)?;
        } else {
            print(&report.text())?;
        }
        match report.errors() {
            0 => Ok(()),
            errors => Err(anyhow!("found {}", counted(errors, "error", "errors")).into()),
        }
    }
}
