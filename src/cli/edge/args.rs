//! The command line of `tidings edge`.

use std::time::Duration;

use clap::Subcommand;

use super::certificate::CertificateArgs;
use super::dns::DnsArgs;
use super::file::File;
use super::play::{AuditArgs, ExecuteArgs, PlanArgs};
use super::{drain, run};
use crate::failure::Failure;
use crate::output::print;
use tidings_edge::EXAMPLE;

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  tidings edge config > /etc/tidings-edge.toml        write a settings file to edit
  tidings edge run --config /etc/tidings-edge.toml    until Ctrl-C or SIGTERM, which change no route
  tidings edge drain --config /etc/tidings-edge.toml  send clients to other sites, and wait until they have gone
  tidings edge resume --config /etc/tidings-edge.toml

Exit codes: 0 done, 1 failed, and another attempt may succeed, 2 wrong usage or settings.")]
pub struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Print a settings file with an explanation of every setting
    Config,
    /// Check the tracker, and prefer or avoid this site
    Run(File),
    /// Keep traffic away from this site, and wait until it has gone
    Drain {
        #[command(flatten)]
        file: File,
        /// How long to wait for clients to leave, at most
        #[arg(long, value_name = "TIME", default_value = "5m", value_parser = humantime::parse_duration)]
        wait: Duration,
    },
    /// Let traffic come again
    Resume(File),
    Plan(PlanArgs),
    Execute(ExecuteArgs),
    Audit(AuditArgs),
    Dns(DnsArgs),
    Certificate(CertificateArgs),
}

impl Args {
    /// # Errors
    /// See [`Failure`].
    pub fn run(self) -> Result<(), Failure> {
        match self.action {
            Action::Config => print(EXAMPLE).map(|_| ()),
            Action::Run(file) => run::run(&file.load()?),
            Action::Drain { file, wait } => drain::drain(&file.load()?, wait),
            Action::Resume(file) => drain::resume(&file.load()?),
            Action::Plan(args) => args.run(),
            Action::Execute(args) => args.run(),
            Action::Audit(args) => args.run(),
            Action::Dns(args) => args.run(),
            Action::Certificate(args) => args.run(),
        }
    }
}
