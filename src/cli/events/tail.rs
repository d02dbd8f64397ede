//! `tidings events tail`.

use std::fmt::Write;
use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

use tidings_events::{Event, EventType, Item, ReadOptions, Role};
use tidings_tools::failure::Failure;
use tidings_tools::output::{Reader, print_part};

use super::{SourceArgs, millis_ago, open, warn};

const EVENTS_PER_READ: usize = 1000;
/// The last millisecond of the year 9999, beyond which RFC 3339 has no notation.
const MAX_MILLIS: u64 = 253_402_300_799_999;

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Events are in order for each node and torrent, but not across Kafka partitions or directories.

Examples:
  tidings events tail --follow
  tidings events tail --since 1h --json | jq 'select(.type == \"completed\")'
  tidings events tail --brokers kafka-1:9092 --topic tidings-announces
  tidings events tail /var/lib/tidings/events")]
pub(super) struct Args {
    #[command(flatten)]
    source: SourceArgs,
    /// Read the sink from this settings file [default: /etc/tidings/tidings.toml]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Start this long ago
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = humantime::parse_duration)]
    since: Duration,
    /// Keep printing new events
    #[arg(long, short)]
    follow: bool,
    /// Print each event as one line of JSON
    #[arg(long)]
    json: bool,
}

impl Args {
    pub(super) fn run(self) -> Result<(), Failure> {
        let location = self.source.location(self.config.as_deref())?;
        let since = millis_ago(self.since);
        let mut source = open(&location, ReadOptions { since, follow: self.follow, ..ReadOptions::default() })?;
        let mut text = String::new();
        let mut count = 0;
        loop {
            let mut each = |item: Item<'_>| match item {
                Item::Event { partition, offset, bytes } => match Event::decode(bytes) {
                    Ok(event) if event.time < since => {}
                    Ok(event) => {
                        if self.json {
                            let _ = writeln!(text, "{}", String::from_utf8_lossy(bytes.trim_ascii()));
                        } else {
                            text.extend((count == 0).then(|| row(HEADER)));
                            text += &describe(&event);
                        }
                        count += 1;
                    }
                    Err(error) => warn(format_args!("skipping {partition} offset {offset}: {error}")),
                },
                Item::Gap(gap) => warn(gap),
                Item::Warning(warning) => warn(warning),
            };
            let is_at_end = source.read(EVENTS_PER_READ, &mut each).map_err(anyhow::Error::new)?;
            if print_part(&std::mem::take(&mut text))? == Reader::Gone || (is_at_end && !self.follow) {
                break;
            }
        }
        if count == 0 {
            let since = humantime::format_duration(self.since);
            warn(format_args!("no events in the last {since} in {location}; see --since and --follow"));
        }
        Ok(())
    }
}

const HEADER: [&str; 7] = ["TIME", "NODE", "TYPE", "ROLE", "INFO HASH", "CLIENT", ""];

/// The columns have fixed widths, because the rows are not known in advance.
fn row([time, node, kind, role, info_hash, client, user]: [&str; 7]) -> String {
    format!("{time:24}  {node:8}  {kind:9}  {role:12}  {info_hash:40}  {client:21}  {user}").trim_end().to_owned()
        + "\n"
}

fn describe(event: &Event<'_>) -> String {
    let time = humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(event.time.min(MAX_MILLIS)));
    let kind = match event.kind {
        EventType::Started => "started",
        EventType::Renewed => "renewed",
        EventType::Completed => "completed",
        EventType::Stopped => "stopped",
    };
    let role = match event.role {
        Role::Leecher => "leecher",
        Role::PartialSeed => "partial seed",
        Role::Seeder => "seeder",
    };
    let client = event.address.map_or_else(|| hex::encode(event.client.0), |address| address.to_string());
    let [up, down] = [event.uploaded, event.downloaded].map(|bytes| bytesize::ByteSize(bytes.unwrap_or_default()));
    let user = event.user.map(|user| format!("user {user}, {up} up, {down} down")).unwrap_or_default();
    let node = event.node.escape_debug().to_string();
    row([&time.to_string(), &node, kind, role, &hex::encode(event.info_hash.0), &client, &user])
}
