//! A run of `tidings doctor`.

use anyhow::{Context, anyhow};

use super::args::Args;
use super::cluster::ClusterFacts;
use super::files::FileFacts;
use super::host::HostFacts;
use super::network::NetworkFacts;
use super::ports;
use super::report::{Check, Report};
use crate::failure::Failure;
use crate::ops_node::OpsArgs;
use crate::output::print;
use crate::runtime::block_on;
use tidings_common::config;
use tidings_node::frontend::http::HttpOptions;

impl Args {
    /// Checks everything, and prints what it finds.
    ///
    /// # Errors
    /// [`Failure::Settings`] for wrong settings; [`Failure::Run`] if an error was found.
    pub fn run(self) -> Result<(), Failure> {
        let settings = config::load(self.config.as_deref(), std::env::vars_os(), &[])?;
        let named = |ops, config| OpsArgs { ops, config, token_file: self.token_file.clone() }.node();
        let own = match settings.ops.listen {
            Some(_) => Ok(named(None, self.config.clone())?),
            None => Err("ops.listen is off, so the node cannot be asked".to_owned()),
        };
        let others = self.ops.iter().map(|ops| named(Some(ops.clone()), None)).collect::<Result<Vec<_>, _>>()?;
        let proxies = HttpOptions::new(&settings).context("announce.proxy_header")?.proxies;
        let (cluster, attempts) = block_on(async {
            let cluster = ClusterFacts::gather(own, &others).await;
            let attempts = if cluster.own.is_some() { ports::gather(&settings, &proxies).await } else { Vec::new() };
            (cluster, attempts)
        })?;

        let mut report = Report::default();
        HostFacts::gather(&settings).check(&settings, &mut report);
        NetworkFacts::gather().check(&settings, &mut report);
        FileFacts::gather(&settings).check(&settings, &mut report);
        if cluster.own.is_none() {
            report.skip(Check::Ports, &cluster.own_silence);
        }
        ports::check(&attempts, &mut report);
        cluster.check(settings.node.snapshot_interval, &mut report);
        report.finish(&self.skip);

        if self.json {
            print(&(serde_json::to_string_pretty(&report).context("cannot write JSON")? + "\n"))?;
        } else {
            print(&report.text())?;
        }
        match report.errors() {
            0 => Ok(()),
            errors => Err(Failure::Run(anyhow!("{errors} of the findings are errors: see above"))),
        }
    }
}
