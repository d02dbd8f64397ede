//! `tidings list`: shows and changes the access lists that all nodes of a cluster share.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow};
use clap::Subcommand;
use indicatif::ProgressIterator;

use super::failure::Failure;
use super::ops_node::OpsArgs;
use super::output::{Reader, columns, print};
use tidings_node::access::shared::{Entries, ListAction, ListName, MAX_ENTRIES};
use tidings_node::access::{read_list, read_networks};
use tidings_node::ops::{ListChanged, ListRequest};

/// Entries per requested page.
const PAGE: usize = 50_000;
/// How long a node may take for a change: a list of millions is made again when it is replaced.
const DEADLINE: Duration = Duration::from_secs(10);

#[derive(Debug, clap::Args)]
#[command(after_help = "\
All commands need the node's token, which is in its ops.token_file; see `tidings leave --help`.

Examples:
  tidings list show
  tidings list add denied-torrents 0123456789abcdef0123456789abcdef01234567 --reason \"notice 4711\"
  tidings list import blocked-networks blocklist.p2p --replace --reason \"list of December\"
  tidings list export denied-torrents > denied.txt
  tidings list history denied-torrents")]
pub struct Args {
    #[command(flatten)]
    node: OpsArgs,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Show how many entries the lists have
    Show {
        /// Print the answer as JSON
        #[arg(long)]
        json: bool,
    },
    /// Show who has changed a list, when and why
    History {
        list: ListName,
        /// Print the changes as JSON
        #[arg(long)]
        json: bool,
    },
    /// Print all entries of a list, one a line
    Export { list: ListName },
    /// Add entries to a list
    Add(Change),
    /// Remove entries from a list
    Remove(Change),
    /// Add the entries of a file to a list
    ///
    /// The file has an entry on each line, and comments after a #. Networks may also be ranges, or lines of a PeerGuardian list.
    /// An import that was interrupted can be repeated.
    Import(Import),
}

#[derive(Debug, clap::Args)]
struct Change {
    list: ListName,
    #[arg(required = true, value_name = "ENTRY")]
    entries: Vec<String>,
    #[command(flatten)]
    note: Note,
}

#[derive(Debug, clap::Args)]
struct Import {
    list: ListName,
    file: PathBuf,
    /// Remove all entries that the file does not have, and the history of the list
    #[arg(long)]
    replace: bool,
    /// Empty the list if the file has no entries
    #[arg(long, requires = "replace")]
    allow_empty: bool,
    #[command(flatten)]
    note: Note,
}

#[derive(Clone, Debug, clap::Args)]
struct Note {
    /// Why, for the history of the list
    #[arg(long, value_name = "TEXT")]
    reason: String,
    /// Who makes the change
    #[arg(long, value_name = "NAME", env = "USER", default_value = "operator")]
    by: String,
    /// Only say what would change
    #[arg(long)]
    dry_run: bool,
    /// Print the answer as JSON
    #[arg(long)]
    json: bool,
}

impl Args {
    /// Asks the node.
    ///
    /// # Errors
    /// See [`Failure`].
    pub fn run(self) -> Result<(), Failure> {
        match self.action {
            Action::Show { json } => show(&self.node, json),
            Action::History { list, json } => history(&self.node, list, json),
            Action::Export { list } => export(&self.node, list),
            Action::Add(change) => change.run(&self.node, ListAction::Add),
            Action::Remove(change) => change.run(&self.node, ListAction::Remove),
            Action::Import(import) => import.run(&self.node),
        }
    }
}

fn show(node: &OpsArgs, json: bool) -> Result<(), Failure> {
    let report = node.ask(async |client| client.lists().await)?;
    if json {
        return print_json(&report);
    }
    let rows =
        report.lists.iter().map(|list| [list.name.to_string(), list.entries.to_string(), list.changes.to_string()]);
    print(&columns(&["LIST", "ENTRIES", "CHANGES"], &rows.collect::<Vec<_>>()))?;
    Ok(())
}

fn history(node: &OpsArgs, list: ListName, json: bool) -> Result<(), Failure> {
    let report = node.ask(async |client| client.list(list, None, 1).await)?;
    if json {
        return print_json(&report.history);
    }
    let rows = report.history.into_iter().map(|change| {
        let time = std::time::UNIX_EPOCH + Duration::from_millis(change.wall_millis);
        let action = format!("{:?}", change.action).to_lowercase();
        [
            humantime::format_rfc3339_seconds(time).to_string(),
            action,
            change.entries.to_string(),
            change.author,
            change.reason,
        ]
    });
    print(&columns(&["TIME", "ACTION", "ENTRIES", "BY", "REASON"], &rows.collect::<Vec<_>>()))?;
    Ok(())
}

fn export(node: &OpsArgs, list: ListName) -> Result<(), Failure> {
    let mut after: Option<String> = None;
    loop {
        let page = node.ask(async |client| client.list(list, after.as_deref(), PAGE).await)?;
        let lines: String = page.entries.iter().flat_map(|entry| [entry, "\n"]).collect();
        if print(&lines)? == Reader::Gone || !page.more {
            return Ok(());
        }
        after = page.entries.into_iter().next_back();
    }
}

impl Change {
    fn run(self, node: &OpsArgs, action: ListAction) -> Result<(), Failure> {
        let Self { list, entries, note } = self;
        // An invalid entry is an error of the command line, found without asking the node.
        Entries::parse(list, entries.iter().map(String::as_str)).map_err(|error| Failure::Settings(anyhow!(error)))?;
        report(&send(node, list, &note.request(action, entries, None))?, note.json)
    }
}

impl Import {
    fn run(self, node: &OpsArgs) -> Result<(), Failure> {
        let Self { list, file, replace, allow_empty, note } = self;
        let entries = read(list, &file)?.texts();
        if entries.is_empty() && !allow_empty {
            let hint = if replace { "; to empty the list, add --allow-empty" } else { "" };
            return Err(Failure::Settings(anyhow!("{} has no entries{hint}", file.display())));
        }
        let mut parts: Vec<_> = entries.chunks(MAX_ENTRIES).collect();
        if parts.is_empty() {
            parts.push(&[]);
        }
        let count = parts.len();
        if note.dry_run && replace && count > 1 {
            return Err(Failure::Settings(anyhow!(
                "a dry run cannot tell what a file of more than {MAX_ENTRIES} entries would replace"
            )));
        }
        let replacement = (replace && count > 1).then_some(0);
        let mut total = ListChanged { name: list, changed: 0, entries: 0, dry_run: note.dry_run, replacement };
        // The bar shows only on a terminal.
        for (part, number) in parts.into_iter().progress().zip(1..) {
            // Only the last part removes entries, so that those which stay hold all the time.
            let action = if replace && number == count { ListAction::Replace } else { ListAction::Add };
            let request = note.request(action, part.to_vec(), total.replacement);
            let done = send(node, list, &request).map_err(|failure| match count {
                1 => failure,
                _ => failure.context(format!("the import stopped at part {number} of {count}, and can be repeated")),
            })?;
            total = ListChanged { changed: total.changed + done.changed, ..done };
        }
        report(&ListChanged { replacement: None, ..total }, note.json)
    }
}

impl Note {
    fn request(&self, action: ListAction, entries: Vec<String>, replacement: Option<u64>) -> ListRequest {
        let Self { reason, by, dry_run, .. } = self.clone();
        ListRequest { action, entries, author: by, reason, dry_run, replacement }
    }
}

fn read(list: ListName, file: &Path) -> Result<Entries, Failure> {
    let failed = |error| Failure::Settings(anyhow::Error::new(error));
    if list == ListName::BlockedNetworks {
        return read_networks(file, "the file").map(Entries::Networks).map_err(failed);
    }
    let mut texts = Vec::new();
    let expected = if list == ListName::BlockedClients { "the beginning of a peer id" } else { "an info hash" };
    read_list(file, "the file", expected, |line| {
        let text = std::str::from_utf8(line).ok().filter(|text| Entries::parse(list, [*text].into_iter()).is_ok());
        texts.extend(text.map(str::to_owned));
        text.is_some()
    })
    .map_err(failed)?;
    Entries::parse(list, texts.iter().map(String::as_str)).map_err(|error| Failure::Settings(anyhow!(error)))
}

fn send(node: &OpsArgs, list: ListName, request: &ListRequest) -> Result<ListChanged, Failure> {
    node.ask(async |client| client.clone().within(DEADLINE).change_list(list, request).await)
}

fn report(changed: &ListChanged, json: bool) -> Result<(), Failure> {
    if json {
        return print_json(changed);
    }
    let ListChanged { name, changed, entries, dry_run, .. } = changed;
    let (would, has) = if *dry_run { ("would change", "would have") } else { ("changed", "has") };
    print(&format!("{changed} entries {would}; {name} {has} {entries}.\n"))?;
    Ok(())
}

fn print_json(value: &impl serde::Serialize) -> Result<(), Failure> {
    let json = serde_json::to_string_pretty(value).context("the answer cannot be printed as JSON")?;
    print(&format!("{json}\n"))?;
    Ok(())
}
