//! `tidings probe torrent`.

use std::path::PathBuf;

use anyhow::{Context, anyhow};
use tidings_probe::TorrentReport;
use tidings_tools::failure::Failure;
use tidings_tools::output::print;

/// Check a torrent's announce list for single points of failure
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "\
Only the file is read; no tracker is contacted. With --host, also suggests an announce list and BEP 34 DNS records.

Examples:
  tidings probe torrent release.torrent
  tidings probe torrent release.torrent --host eu.example.org --host us.example.org

Exit codes: 0 peer discovery survives the loss of any one tracker, 1 it does not, 2 invalid torrent file.")]
pub(crate) struct TorrentArgs {
    /// Torrent file
    file: PathBuf,
    /// Tracker host for the suggested announce list (repeatable)
    #[arg(long, value_name = "NAME")]
    host: Vec<String>,
    /// UDP and HTTP port for the suggested announce list
    #[arg(long, value_name = "PORT", default_value = "6969")]
    port: u16,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

impl TorrentArgs {
    pub(crate) fn run(&self) -> Result<(), Failure> {
        let report = TorrentReport::analyze(&self.file, &self.host, self.port)
            .with_context(|| self.file.display().to_string())
            .map_err(Failure::Settings)?;
        if self.json {
            let json = serde_json::to_string_pretty(&report).context("cannot serialize the report")?;
            print(&format!("{json}\n"))?;
        } else {
            print(&report.text())?;
        }
        if report.lacks_peer_discovery() {
            return Err(anyhow!("the torrent is private and has no usable tracker").into());
        }
        match report.single_point_of_failure() {
            Some(host) => Err(anyhow!("{} is a single point of failure", host.escape_debug()).into()),
            None => Ok(()),
        }
    }
}
