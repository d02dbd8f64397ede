//! `tidings cluster leave`.

use std::time::Duration;

use tidings_api::{ApiClient, ClientError};
use tidings_tools::failure::Failure;
use tidings_tools::output::print;
use tokio::time::sleep;

use crate::admin::AdminArgs;

const RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug, clap::Args)]
#[command(after_help = "\
The other nodes take over its partitions and stop expecting it. After SIGTERM or Ctrl-C, it is expected back instead.

The command returns once it has told the node, which stops when other nodes have its peers, or after
cluster.leave_timeout. Run `tidings status` against another node to follow the progress.

In private mode, the command first waits until another node has all users and totals, and fails if none is reachable.
Keep the disk until `tidings status` on another node lists this one as left.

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
        self.node.call(leave)?;
        print("The node will hand off its partitions and then stop.\n")
    }
}

/// Asks until the node leaves. Until then, it keeps serving, so interrupting this changes nothing.
async fn leave(client: &ApiClient) -> Result<(), ClientError> {
    let mut has_waited = false;
    loop {
        match client.leave().await {
            Err(ClientError::Rejected { status, detail }) if status.as_u16() == 503 => {
                if !std::mem::replace(&mut has_waited, true) {
                    tidings_tools::output::tell(format!("Waiting, because {detail}. `tidings status` shows why."));
                }
                sleep(RETRY_DELAY).await;
            }
            result => return result,
        }
    }
}
