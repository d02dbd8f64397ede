//! `tidings cluster leave`.

use std::time::Duration;

use tidings_api::{ApiClient, ClientError};
use tidings_tools::failure::Failure;
use tidings_tools::output::print;
use tokio::time::{Instant, sleep_until};

use crate::admin::AdminArgs;

/// The node itself waits for seconds before it answers that it has not left yet.
const MIN_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, clap::Args)]
#[command(after_help = "\
The other nodes take over its partitions and stop expecting it. After SIGTERM or Ctrl-C, it is expected back instead.

The node goes on serving until other nodes have confirmed its lists, counts, peers, users and totals. It then stops, and
the command exits with 0. If no node confirms them within cluster.leave_timeout, the command fails and says what is
missing, and the node stays. Interrupting the command does not interrupt the node.

The issuer stays until `tidings cluster backup` has saved its current CA. A node that leaves deletes its snapshots, if
other nodes have all their peers. Its tables, totals, keys and event files stay.

Requires the API token, which the node writes to admin.token_file on its first start. The default is the file
admin-token in node.data_dir or, if that is off, in cluster.keys_dir. Without --token-file, the path comes from the
settings file or the environment.

Examples:
  tidings cluster leave --config cluster-configs/eu-1.toml
  tidings cluster leave --admin 10.0.0.1:7070 --token-file eu-1/admin-token")]
pub(crate) struct Args {
    /// Wait this long first, while the node stays ready. For a Kubernetes preStop hook, so that load balancers can
    /// move their traffic
    #[arg(long, value_name = "TIME", default_value = "0s", value_parser = humantime::parse_duration)]
    after: Duration,
    #[command(flatten)]
    node: AdminArgs,
}

impl Args {
    pub(crate) fn run(self) -> Result<(), Failure> {
        std::thread::sleep(self.after);
        if let Some(refusal) = self.node.call(leave)? {
            return Err(Failure::Run(anyhow::anyhow!(refusal)));
        }
        print("The node has handed over its data, and is stopping.\n")
    }
}

/// Asks until the node has left, or has given up for the returned reason.
async fn leave(client: &ApiClient) -> Result<Option<String>, ClientError> {
    let mut has_waited = false;
    loop {
        let earliest = Instant::now() + MIN_INTERVAL;
        match client.leave().await {
            Err(ClientError::Rejected { status, detail }) if status.as_u16() == 503 => {
                if !std::mem::replace(&mut has_waited, true) {
                    tidings_tools::output::tell(format!("Waiting, because {detail}."));
                }
                sleep_until(earliest).await;
            }
            Err(ClientError::Rejected { status, detail }) if status.as_u16() == 409 => return Ok(Some(detail)),
            result => return result.map(|()| None),
        }
    }
}
