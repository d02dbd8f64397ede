//! `tidings slo`: files for Prometheus and Grafana, made from the settings and the metrics of this version.

use std::path::PathBuf;

use anyhow::Context;
use clap::Subcommand;

use super::failure::Failure;
use super::output::print;
use tidings_common::{config, slo};

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  Rules for the default objectives; promtool comes with Prometheus
    tidings slo rules > tidings.rules.yml && promtool check rules tidings.rules.yml

  Rules for the objectives in [slo] of a settings file, whose alerts link to your own runbook
    tidings slo rules --config tidings.toml --runbook https://wiki.example.org/tidings

  Dashboards for Grafana's file provider
    tidings slo dashboards /var/lib/grafana/dashboards/tidings

Run it again after an update: metrics, rules and dashboards belong together.")]
pub struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Print Prometheus' recording and alerting rules
    Rules {
        /// The settings file, for the objectives in its section [slo]
        #[arg(long, value_name = "FILE")]
        config: Option<PathBuf>,
        /// The page that alerts link to, each with its name in lower case as anchor
        #[arg(long, value_name = "URL", default_value = slo::RUNBOOK)]
        runbook: String,
    },
    /// Write Grafana's dashboards, one JSON file each
    Dashboards {
        /// The directory, which is created if it does not exist
        dir: PathBuf,
    },
}

impl Args {
    /// Prints or writes the files.
    ///
    /// # Errors
    /// See [`Failure`].
    pub fn run(self) -> Result<(), Failure> {
        match self.action {
            Action::Rules { config, runbook } => {
                let settings = config::load(config.as_deref(), std::env::vars_os(), &[])?;
                print(&slo::rules(&settings, &runbook))?;
            }
            Action::Dashboards { dir } => {
                std::fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
                for dashboard in slo::dashboards() {
                    let path = dir.join(dashboard.file_name());
                    // Grafana reads them as another user.
                    std::fs::write(&path, dashboard.json())
                        .with_context(|| format!("cannot write {}", path.display()))?;
                    print(&format!("{}\n", path.display()))?;
                }
            }
        }
        Ok(())
    }
}
