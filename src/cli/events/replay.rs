//! `tidings events replay`: replays announce events into a cluster, and saves the progress of an unfinished replay.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::anyhow;
use indicatif::{ProgressBar, ProgressStyle};
use serde::{Deserialize, Serialize};
use tidings_api::{MAX_REPLAY_BATCH, ReplayCounts, ReplayReport, ReplayRequest};
use tidings_common::files;
use tidings_common::task::run_blocking;
use tidings_events::{DecodeError, Gap, Item, Location, Offsets, ReadOptions, Source, VERSION, decode_record};
use tidings_tools::failure::Failure;
use tidings_tools::output::{aligned_columns, print, print_json};
use tidings_tools::runtime::{block_on, shutdown_token};
use tidings_tools::target::{AdminTarget, is_usage_error};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use super::{SourceArgs, millis_ago, open, warn};
use crate::admin::AdminArgs;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Time for which a failing request is repeated, except with `--follow`, which never gives up.
const RETRY_TIMEOUT: Duration = Duration::from_mins(1);
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Requires events in the recovery form, and the API token (admin.token_file). The node passes each record on to its owner,
and the usual merge rule applies, so replaying is safe at any time. Expired and stopped peers are not restored.

Exit codes:
  0  all events were read, or --follow was stopped
  1  the source or the node failed, events have been deleted, or no event is usable
  2  invalid arguments or settings
  3  interrupted, the cluster refused some peers, or some events are from a newer release

Examples:
  tidings events replay --dry-run                  count what would change
  tidings events replay                            restore the peers from this node's sink
  tidings events replay --follow                   keep a region that is cut off up to date
  tidings events replay backup/eu-1 backup/eu-2    replay copies of event directories")]
pub(crate) struct Args {
    #[command(flatten)]
    source: SourceArgs,
    #[command(flatten)]
    node: AdminArgs,
    /// Replay only the events of this recent period [default: the node's peer TTL]
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    since: Option<Duration>,
    /// Keep replaying new events until interrupted
    #[arg(long, short)]
    follow: bool,
    /// Count the changes without making them
    #[arg(long, conflicts_with = "follow")]
    dry_run: bool,
    /// Maximum records per second; 0 for no limit
    #[arg(long, value_name = "N", default_value_t = 100_000)]
    rate: u32,
    /// Continue after events that retention has deleted, instead of failing
    #[arg(long)]
    allow_gaps: bool,
    /// File that records the progress until the run is complete
    #[arg(long, value_name = "FILE", default_value = "tidings-replay.json")]
    checkpoint: PathBuf,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

/// Each event is in exactly one count.
#[derive(Debug, Default, Serialize)]
struct Summary {
    events: u64,
    #[serde(flatten)]
    records: ReplayCounts,
    /// Events in the analytics form, and announces that a limit had refused.
    without_peer: u64,
    /// Malformed events and unknown versions.
    skipped: u64,
    gaps: Vec<String>,
    resumed: bool,
    dry_run: bool,
    /// Whether a skipped event is one that a newer release could replay.
    #[serde(skip)]
    has_newer: bool,
}

enum Outcome {
    Complete,
    Interrupted,
    /// The node has restarted, and may have lost records.
    Restarted,
}

struct Replay<'a> {
    args: &'a Args,
    location: Location,
    node: AdminTarget,
    stop: CancellationToken,
    bar: ProgressBar,
    summary: Summary,
}

impl Args {
    pub(crate) fn run(self) -> Result<(), Failure> {
        let location = self.source.location(self.node.config.as_deref())?;
        let mut node = self.node.node()?;
        node.client = node.client.with_timeout(REQUEST_TIMEOUT);
        let style = ProgressStyle::with_template("{wide_bar} {percent:>3}% {elapsed} {msg}");
        let bar = ProgressBar::new(1000).with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()));
        let (outcome, summary) = block_on(async {
            let summary = Summary::default();
            let mut replay = Replay { args: &self, location, node, stop: shutdown_token()?, bar, summary };
            let empty = ReplayRequest::default();
            let Some(target) = replay.stop.run_until_cancelled(replay.node.client.replay(&empty)).await else {
                return Ok((Outcome::Interrupted, replay.summary));
            };
            let mut target = target.map_err(|error| replay.node.failure(error))?;
            let outcome = loop {
                match replay.run(&mut target).await {
                    Ok(Outcome::Restarted) => replay.bar.suspend(|| warn("the node has restarted; starting again")),
                    outcome => break outcome,
                }
            };
            replay.bar.finish_and_clear();
            Ok::<_, Failure>((outcome?, replay.summary))
        })??;
        if self.json {
            print_json(&summary)?;
        } else {
            print(&summary.table())?;
        }
        let ReplayCounts { rejected, invalid, .. } = summary.records;
        match outcome {
            Outcome::Interrupted if !self.follow => {
                Err(Failure::Unfinished(anyhow!("interrupted: run it again to resume")))
            }
            _ if summary.events > 0 && summary.skipped == summary.events => {
                Err(anyhow!("no event is readable: expected uncompressed JSON of version {VERSION}").into())
            }
            _ if summary.events > 0 && summary.without_peer + summary.skipped == summary.events => {
                Err(anyhow!("no event has an address: only events.form = \"recovery\" can restore peers").into())
            }
            _ if rejected > 0 => Err(Failure::Unfinished(anyhow!(
                "some records did not fit: raise limits.max_peers or limits.max_swarms, and run it again"
            ))),
            _ if invalid > 0 => Err(Failure::Unfinished(anyhow!(
                "some records are more than a minute ahead of the node's clock: check NTP, and run it again"
            ))),
            _ if summary.has_newer => Err(Failure::Unfinished(anyhow!(
                "some events are from a newer release of Tidings: run it again with that release"
            ))),
            _ => Ok(()),
        }
    }
}

impl Replay<'_> {
    /// Replays into one incarnation of the node. `target` is its latest response.
    async fn run(&mut self, target: &mut ReplayReport) -> Result<Outcome, Failure> {
        let Args { since, follow, dry_run, rate, checkpoint: path, .. } = self.args;
        let incarnation = target.incarnation;
        let since_seconds = since.map(|since| since.as_secs());
        let source = fingerprint(&self.location).filter(|_| !dry_run);
        let node = self.node.address.clone();
        let file = source.as_ref().map(|_| path.as_path());
        let job = Job { source: source.unwrap_or_default(), node, incarnation, follow: *follow, since_seconds };
        let (mut checkpoint, offsets) = Checkpoint::load(file, job).map_err(|_| {
            Failure::Settings(anyhow!(
                "{} is not a checkpoint: delete it, or pass another --checkpoint",
                path.display()
            ))
        })?;
        self.summary = Summary { resumed: !offsets.is_empty(), dry_run: *dry_run, ..Summary::default() };
        let ttl = Duration::from_secs(target.peer_ttl_seconds.into());
        let since = millis_ago(since.map_or(ttl, |since| since.min(ttl)));
        let options = ReadOptions { since, offsets, follow: *follow };
        let Some(mut source) = self.open(&options).await? else { return Ok(Outcome::Interrupted) };
        // A tenth of a second's worth at most, so that a low rate is not a series of bursts.
        let batch_len = if *rate == 0 { MAX_REPLAY_BATCH } else { (*rate as usize / 10).clamp(1, MAX_REPLAY_BATCH) };
        let mut request = ReplayRequest { records: Vec::new(), dry_run: *dry_run };
        let mut saved = Instant::now();
        loop {
            let started = Instant::now();
            let mut gaps = Vec::new();
            request.records.clear();
            let mut each = |item: Item<'_>| self.collect(item, since, &target.region, &mut request, &mut gaps);
            let is_at_end = source.read(batch_len, &mut each).map_err(anyhow::Error::new)?;
            self.report_gaps(&gaps)?;
            let Some(report) = self.send(&request).await? else { return Ok(Outcome::Interrupted) };
            *target = report;
            self.summary.records += target.records;
            if target.incarnation != incarnation {
                return Ok(Outcome::Restarted);
            }
            if is_at_end && !follow {
                checkpoint.remove();
                return Ok(Outcome::Complete);
            }
            self.bar.set_position((source.progress() * 1000.0) as u64);
            self.bar.set_message(format!("{} events, {} changes", self.summary.events, self.summary.records.changed));
            let budget = Duration::from_secs(request.records.len() as u64).checked_div(*rate).unwrap_or_default();
            let is_stopped = self.stop.run_until_cancelled(sleep_until(started + budget)).await.is_none();
            // A resumed run must offer refused records and newer events again.
            let is_complete =
                self.summary.records.rejected + self.summary.records.invalid == 0 && !self.summary.has_newer;
            if is_complete && (is_stopped || saved.elapsed() >= CHECKPOINT_INTERVAL) {
                self.bar.suspend(|| checkpoint.save(source.offsets()));
                saved = Instant::now();
            }
            if is_stopped {
                return Ok(Outcome::Interrupted);
            }
        }
    }

    /// A follower waits for a broker that is down. Returns `None` if interrupted.
    async fn open(&self, options: &ReadOptions) -> Result<Option<Box<dyn Source>>, Failure> {
        loop {
            let location = self.location.clone();
            let owned = options.clone();
            let opened = self.stop.run_until_cancelled(run_blocking(move || open(&location, owned))).await;
            match opened.transpose() {
                Err(Failure::Run(error)) if options.follow => self.bar.suspend(|| warn(error)),
                source => return source,
            }
            if self.stop.run_until_cancelled(sleep(RETRY_DELAY)).await.is_none() {
                return Ok(None);
            }
        }
    }

    fn collect(&mut self, item: Item<'_>, since: u64, region: &str, request: &mut ReplayRequest, gaps: &mut Vec<Gap>) {
        let (partition, offset, bytes) = match item {
            Item::Event { partition, offset, bytes } => (partition, offset, bytes),
            Item::Gap(gap) => return gaps.push(gap),
            Item::Warning(warning) => return self.bar.suspend(|| warn(warning)),
        };
        let summary = &mut self.summary;
        summary.events += 1;
        match decode_record(bytes) {
            Ok(Some(record)) if record.time < since => summary.records.expired += 1,
            // The node would refuse it too, but only after the address had left its region.
            Ok(Some(record)) if record.region.as_ref().is_some_and(|it| it != region) => summary.records.confined += 1,
            Ok(Some(record)) => request.records.push(record),
            Ok(None) => summary.without_peer += 1,
            Err(error) => {
                summary.skipped += 1;
                summary.has_newer |= matches!(error, DecodeError::UnknownVersion(found) if found > VERSION.into());
                self.bar.suspend(|| warn(format_args!("skipping {partition} offset {offset}: {error}")));
            }
        }
    }

    fn report_gaps(&mut self, gaps: &[Gap]) -> Result<(), Failure> {
        let gaps: Vec<_> = gaps.iter().map(Gap::to_string).collect();
        if !gaps.is_empty() && !self.args.allow_gaps {
            let advice = "peers in them may be missing: pass --allow-gaps to replay the rest, or a shorter --since";
            return Err(anyhow!("{}; {advice}", gaps.join("; ")).into());
        }
        for gap in gaps.iter() {
            self.bar.suspend(|| warn(gap));
        }
        self.summary.gaps.extend(gaps);
        Ok(())
    }

    /// Repeats a request until it succeeds. Returns `None` if interrupted.
    async fn send(&self, request: &ReplayRequest) -> Result<Option<ReplayReport>, Failure> {
        let deadline = Instant::now() + RETRY_TIMEOUT;
        let mut has_warned = false;
        let attempts = async {
            loop {
                let error = match self.node.client.replay(request).await {
                    Ok(report) => return Ok(report),
                    Err(error) => error,
                };
                if is_usage_error(&error) || (!self.args.follow && Instant::now() >= deadline) {
                    return Err(self.node.failure(error));
                }
                if !std::mem::replace(&mut has_warned, true) {
                    self.bar.suspend(|| warn(format_args!("retrying a request to {}: {error}", self.node.address)));
                }
                sleep(RETRY_DELAY).await;
            }
        };
        self.stop.run_until_cancelled(attempts).await.transpose()
    }
}

impl Summary {
    fn table(&self) -> String {
        let ReplayCounts { changed, unchanged, expired, confined, rejected, invalid } = self.records;
        let rows = [
            (changed, if self.dry_run { "newer than the cluster's record" } else { "changed a peer" }),
            (unchanged, "already known or superseded"),
            (expired, "older than the peer TTL or --since"),
            (confined, "confined to another region"),
            (self.without_peer, "without an address or a stamp"),
            (self.skipped, "malformed, or of an unknown version"),
            (rejected, "refused by a limit"),
            (invalid, "ahead of the node's clock"),
        ];
        let shown = rows.iter().enumerate().filter(|(at, (count, _))| *at == 0 || *count > 0);
        let rows: Vec<_> = shown.map(|(_, (count, result))| [count.to_string(), (*result).into()]).collect();
        let resumed = if self.resumed { "Resumed from the checkpoint.\n" } else { "" };
        let dry_run = if self.dry_run { "Dry run: nothing was changed.\n" } else { "" };
        format!("{resumed}{}{dry_run}", aligned_columns(&["EVENTS", "RESULT"], &rows, &[0]))
    }
}

/// What a checkpoint is valid for. Skipping events is only safe if the same process has already merged them.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub(super) struct Job {
    pub source: String,
    pub node: String,
    pub incarnation: u64,
    pub follow: bool,
    pub since_seconds: Option<u64>,
}

#[derive(Deserialize, Serialize)]
struct Contents {
    job: Job,
    offsets: Offsets,
}

/// A checkpoint file. Replaying is idempotent, so a failure to read or write it only costs time.
pub(super) struct Checkpoint<'a> {
    /// `None` in a dry run, for a pipe, and after a failure.
    path: Option<&'a Path>,
    job: Job,
    /// The file belongs to this job.
    is_saved: bool,
}

/// Identifies a source, so that offsets are not applied to another file of the same name. `None` for a pipe.
pub(super) fn fingerprint(location: &Location) -> Option<String> {
    let Location::Files(paths) = location else { return Some(location.to_string()) };
    let describe = |path: &PathBuf| {
        let metadata = fs::metadata(path).ok().filter(|it| it.is_file() || it.is_dir())?;
        let time = if metadata.is_dir() { metadata.created() } else { metadata.modified() };
        let nanos = time.ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok()).unwrap_or_default().as_nanos();
        Some(format!("{} {} {nanos};", path.display(), metadata.ino()))
    };
    paths.iter().map(describe).collect()
}

impl<'a> Checkpoint<'a> {
    /// Also returns the offsets to resume from, which are empty unless the file belongs to this job. Fails if
    /// the file holds something else, which must not be overwritten.
    pub(super) fn load(path: Option<&'a Path>, job: Job) -> serde_json::Result<(Self, Offsets)> {
        let saved = path.and_then(|path| fs::read(path).ok()).filter(|bytes| !bytes.is_empty());
        let saved = saved.map(|bytes| serde_json::from_slice::<Contents>(&bytes)).transpose()?;
        let offsets = saved.filter(|saved| saved.job == job).map(|saved| saved.offsets);
        Ok((Self { path, job, is_saved: offsets.is_some() }, offsets.unwrap_or_default()))
    }

    pub(super) fn save(&mut self, offsets: Offsets) {
        let Some(path) = self.path else { return };
        let contents = serde_json::to_vec(&Contents { job: self.job.clone(), offsets }).unwrap_or_default();
        self.is_saved = true;
        if let Err(error) = files::replace(path, &contents) {
            warn(format_args!("cannot write {}: {error}; an interrupted run will start again", path.display()));
            self.path = None;
        }
    }

    pub(super) fn remove(self) {
        if self.is_saved
            && let Some(path) = &self.path
        {
            let _ = fs::remove_file(path);
        }
    }
}
