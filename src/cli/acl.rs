//! `tidings acl`: shows and edits the cluster-wide access control lists.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::anyhow;
use clap::Subcommand;
use indicatif::ProgressIterator;

use tidings_api::{AclAction, AclName, AclReport, AclRequest, AclResponse, MAX_ACL_PAGE, MAX_BODY_BYTES};
use tidings_protocol::Torrent;
use tidings_tools::failure::Failure;
use tidings_tools::output::{Reader, columns, counted, print, print_json, print_part, tell, utc, warn};
use tidings_tracker::access::grammar::quote_client;
use tidings_tracker::metadata::MAX_CHANGE_ROWS;

use super::acl_input::Input;
use super::admin::{AdminArgs, Note};
use super::torrent_folder::check_readable;

/// Longer than the default, because a replacement can rebuild a list of millions of entries.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(10);
/// A list remembers removed entries until it is rewritten, which an import does once they exceed this fraction of it.
const REWRITE_DIVISOR: usize = 8;
/// Fewer removed entries are not worth a rewrite, which gives all entries its own author and reason.
const MIN_REWRITTEN: usize = 1024;
/// Quoting for CSV and then for JSON can make an entry of `blocked-clients` four times as long.
const MAX_QUOTED_CLIENT_BYTES: usize = 320;

#[derive(Debug, clap::Args)]
#[command(after_help = "\
All commands require the API token (admin.token_file); see `tidings cluster leave --help`.

Examples:
  tidings acl show
  tidings acl import allowed-torrents /srv/torrents --replace
  tidings acl add denied-torrents 0123456789abcdef0123456789abcdef01234567 --reason \"notice 4711\"
  tidings acl add blocked-clients -XX0012- --reason \"corrupts pieces\"
  tidings acl import blocked-networks blocklist.p2p --replace --reason \"December update\"
  tidings acl export denied-torrents > denied.txt
  tidings acl history denied-torrents")]
pub(crate) struct Args {
    #[command(flatten)]
    node: AdminArgs,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Show the size of each list
    Show {
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// Show the recent changes to a list
    History {
        list: AclName,
        /// Print the changes as JSON
        #[arg(long)]
        json: bool,
    },
    /// Print all entries of a list, one per line
    ///
    /// `tidings torrents` shows the names of torrents, and who has listed or denied each and why.
    Export { list: AclName },
    /// Add entries to a list
    Add(EditArgs),
    /// Remove entries from a list
    Remove(EditArgs),
    /// Add the entries of a file or folder to a list
    ///
    /// The file may be gzipped or CSV, and # starts a comment. Networks may also be address ranges or PeerGuardian lines.
    /// If a line is ambiguous, nothing is changed, and the error shows the line.
    /// Torrents may also be given as a torrent file, a magnet link, or a folder, which is searched for *.torrent files.
    /// If a torrent file in a folder cannot be read, the others are added, nothing is removed, and the exit code is 3.
    /// An interrupted import is safe to repeat.
    Import(Import),
}

#[derive(Debug, clap::Args)]
struct EditArgs {
    list: AclName,
    /// A torrent may be given as its file, a magnet link or an info hash
    #[arg(required = true, value_name = "ENTRY")]
    entries: Vec<String>,
    #[command(flatten)]
    options: ChangeOptions,
}

#[derive(Debug, clap::Args)]
struct Import {
    list: AclName,
    file: PathBuf,
    /// Remove all entries that are not in the file
    #[arg(long)]
    replace: bool,
    /// Empty the list if the file has no entries
    #[arg(long, requires = "replace")]
    allow_empty: bool,
    #[command(flatten)]
    options: ChangeOptions,
}

#[derive(Clone, Debug, clap::Args)]
struct ChangeOptions {
    #[command(flatten)]
    note: Note,
    /// Show the effect without applying the change
    #[arg(long)]
    dry_run: bool,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
    /// A replacement removes exactly the entries that its file lacks, whereas `remove` means whole torrents.
    #[arg(skip)]
    both_hashes: bool,
}

/// Moves peer ID prefixes such as `-XX0012-` behind `--`, so that they are not taken for flags.
///
/// clap's `allow_hyphen_values` would also take the flags that follow for entries, and block `--dry-run` as a client.
pub(crate) fn escape_peer_id_prefixes(mut args: Vec<OsString>) -> Vec<OsString> {
    let list = args.iter().position(|arg| arg == "blocked-clients");
    let Some(list) = list.filter(|_| args.get(1).is_some_and(|command| command == "acl")) else { return args };
    let end = args.iter().position(|arg| arg == "--").unwrap_or(args.len()).max(list);
    let escaped: Vec<_> = args.drain(end..).skip(1).collect();
    // The only short flags are -h and -V.
    let is_prefix = |arg: &mut OsString| matches!(arg.as_encoded_bytes(), [b'-', second, _, ..] if *second != b'-');
    let prefixes: Vec<_> = args.extract_if(list.., is_prefix).collect();
    args.into_iter().chain(["--".into()]).chain(prefixes).chain(escaped).collect()
}

impl Args {
    pub(crate) fn run(self) -> Result<(), Failure> {
        match self.action {
            Action::Show { json } => show(&self.node, json),
            Action::History { list, json } => history(&self.node, list, json),
            Action::Export { list } => export(&self.node, list),
            Action::Add(change) => change.run(&self.node, AclAction::Add),
            Action::Remove(change) => change.run(&self.node, AclAction::Remove),
            Action::Import(import) => import.run(&self.node),
        }
    }
}

fn show(node: &AdminArgs, json: bool) -> Result<(), Failure> {
    let report = node.call(async |client| client.acls().await)?;
    if json {
        return print_json(&report);
    }
    let rows =
        report.lists.iter().map(|list| [list.name.to_string(), list.entries.to_string(), list.changes.to_string()]);
    print(&columns(&["LIST", "ENTRIES", "CHANGES"], &rows.collect::<Vec<_>>()))
}

fn history(node: &AdminArgs, list: AclName, json: bool) -> Result<(), Failure> {
    let report = node.call(async |client| client.acl(list, None, 1).await)?;
    if json {
        return print_json(&report.history);
    }
    let rows = report.history.into_iter().map(|change| {
        let action = format!("{:?}", change.action).to_lowercase();
        let hash = change.hashes.join(" ");
        [utc(change.time_unix_millis / 1000), action, change.entries.to_string(), change.author, change.reason, hash]
    });
    let hashes = if list.has_torrents() { "HASHES" } else { "" };
    print(&columns(&["TIME", "ACTION", "ENTRIES", "AUTHOR", "REASON", hashes], &rows.collect::<Vec<_>>()))
}

fn export(node: &AdminArgs, list: AclName) -> Result<(), Failure> {
    read_pages(node, list, |entries| {
        print_part(&as_written(list, &entries).iter().flat_map(|entry| [entry, "\n"]).collect::<String>())
    })
}

/// Returns entries in the form that their grammar reads back.
fn as_written(list: AclName, entries: &[String]) -> Vec<String> {
    match list {
        AclName::BlockedClients => entries.iter().map(|entry| quote_client(entry)).collect(),
        _ => entries.to_vec(),
    }
}

/// Passes a list to `visit`, a page at a time, for as long as that wants more.
fn read_pages(
    node: &AdminArgs,
    list: AclName,
    mut visit: impl FnMut(Vec<String>) -> Result<Reader, Failure>,
) -> Result<(), Failure> {
    let mut after: Option<String> = None;
    loop {
        let page = node.call(async |client| client.acl(list, after.as_deref(), MAX_ACL_PAGE).await)?;
        after = page.entries.last().cloned();
        if visit(page.entries)? == Reader::Gone || !page.has_more {
            return Ok(());
        }
    }
}

impl EditArgs {
    fn run(self, node: &AdminArgs, action: AclAction) -> Result<(), Failure> {
        let Self { list, entries: arguments, mut options } = self;
        options.both_hashes = action == AclAction::Remove && list.has_torrents();
        let input = Input::of_arguments(list, action, &arguments)?;
        input.warn();
        options.apply(node, list, action, &input.entries)?.print(options.json)?;
        if action == AclAction::Add {
            options.describe(node, &input)?;
            if arguments
                .iter()
                .filter_map(|text| Torrent::parse(text))
                .any(|torrent| torrent.hybrid_info_hash.is_none())
            {
                tell(
                    "note: if this is a hybrid torrent, the tracker needs its file once to learn its second info hash",
                );
            }
        }
        options.confirm(node, list)
    }
}

impl Import {
    fn run(self, node: &AdminArgs) -> Result<(), Failure> {
        let Self { list, file, replace, allow_empty, options } = self;
        let mut input = Input::of_path(list, &file)?;
        input.warn();
        if input.entries.is_empty() && input.unreadable.is_empty() && !allow_empty {
            let hint = if replace { "; to empty the list, add --allow-empty" } else { "" };
            return Err(Failure::Settings(anyhow!("{} has no entries{hint}", file.display())));
        }
        // A file that cannot be read may be that of a listed torrent.
        let effect = if replace && input.unreadable.is_empty() {
            if !input.spared.is_empty() {
                read_pages(node, list, |listed| {
                    input.entries.extend(listed.into_iter().filter(|entry| input.spared.contains(entry)));
                    Ok(Reader::Open)
                })?;
                input.entries.sort();
                input.entries.dedup();
            }
            options.replace(node, list, &input.entries)?
        } else {
            options.apply(node, list, AclAction::Add, &input.entries)?
        };
        effect.print(options.json)?;
        options.describe(node, &input)?;
        options.confirm(node, list)?;
        check_readable(&input.unreadable, "the import is incomplete and has removed nothing")
    }
}

impl ChangeOptions {
    /// Makes a list equal to `entries`, which are sorted and distinct, by sending only the difference.
    fn replace(&self, node: &AdminArgs, list: AclName, entries: &[String]) -> Result<Effect, Failure> {
        let size = entries.len();
        let mut is_listed = vec![false; size];
        let mut surplus = Vec::new();
        let mut next = 0;
        read_pages(node, list, |listed| {
            for entry in listed {
                // Info hashes arrive in the same order, so a long list needs hardly any search.
                let found = if entries.get(next) == Some(&entry) { Ok(next) } else { entries.binary_search(&entry) };
                if let Ok(at) = found {
                    is_listed[at] = true;
                    next = at + 1;
                } else {
                    surplus.push(entry);
                }
            }
            Ok(Reader::Open)
        })?;
        let missing: Vec<String> = (0..size).filter(|at| !is_listed[*at]).map(|at| entries[at].clone()).collect();
        let mut lists = node.call(async |client| client.acls().await)?.lists.into_iter();
        let remembered = lists.find(|it| it.name == list).map_or(0, |it| it.removed) + surplus.len();
        let tolerated = if size == 0 { 0 } else { MIN_REWRITTEN.max(size / REWRITE_DIVISOR) };
        if remembered > tolerated && !self.dry_run {
            self.apply(node, list, AclAction::Replace, entries)?;
        } else if !self.dry_run {
            self.apply(node, list, AclAction::Add, &missing)?;
            self.apply(node, list, AclAction::Remove, &surplus)?;
        }
        Ok(self.effect(list, AclAction::Replace, [missing.len(), surplus.len()], size))
    }

    /// Applies an action, in as many requests as its `entries` need.
    fn apply(&self, node: &AdminArgs, list: AclName, action: AclAction, entries: &[String]) -> Result<Effect, Failure> {
        let rows =
            if list == AclName::BlockedClients { MAX_BODY_BYTES / MAX_QUOTED_CLIENT_BYTES } else { MAX_CHANGE_ROWS };
        let parts: Vec<_> = if entries.is_empty() { vec![entries] } else { entries.chunks(rows).collect() };
        let count = parts.len();
        let mut replacement = (action == AclAction::Replace && count > 1).then_some(0);
        let mut changed = 0;
        let mut size = 0;
        // The progress bar is drawn only on a terminal.
        for (part, number) in parts.into_iter().progress().zip(1..) {
            // Only the last part of a replacement removes entries, so retained entries stay in effect throughout.
            let action = if replacement.is_some() && number < count { AclAction::Add } else { action };
            let Self { note: Note { reason, by: author }, dry_run, both_hashes, .. } = self.clone();
            let entries = if action == AclAction::Remove { part.to_vec() } else { as_written(list, part) };
            let request = AclRequest { action, entries, author, reason, dry_run, replacement };
            let path = format!("/api/v1/acl/{list}{}", if both_hashes { "?both_hashes=true" } else { "" });
            let sent = node.call(async |client| {
                client.clone().with_timeout(UPDATE_TIMEOUT).post::<AclResponse>(&path, &request).await
            });
            let done = sent.map_err(|failure| match failure {
                _ if count == 1 => failure,
                Failure::Settings(_) => failure.context(format!("the import stopped at part {number} of {count}")),
                _ => failure.context(format!("the import stopped at part {number} of {count}, and can be repeated")),
            })?;
            // A warning that quotes an entry comes from the grammar, which has already given it here.
            if let Some(warning) = done.warning.filter(|warning| !warning.contains(": \"")) {
                warn(warning);
            }
            changed += done.changed;
            // In a dry run, each part finds the list as it was before the first.
            size = if dry_run && number > 1 && action == AclAction::Add { size + done.changed } else { done.entries };
            replacement = done.replacement;
        }
        Ok(self.effect(list, action, if action == AclAction::Remove { [0, changed] } else { [changed, 0] }, size))
    }

    fn describe(&self, node: &AdminArgs, input: &Input) -> Result<(), Failure> {
        let described = if self.dry_run { &[][..] } else { &input.described };
        crate::torrents::describe(node, described, &self.note)
            .map_err(|failure| Failure::Unfinished(anyhow!("the list has changed, but names are missing: {failure}")))
    }

    fn confirm(&self, node: &AdminArgs, list: AclName) -> Result<(), Failure> {
        warn_if_ineffective(node, list);
        if self.dry_run { Ok(()) } else { crate::copies::confirm(node, &format!("acl/{list}")).map(drop) }
    }

    fn effect(&self, name: AclName, action: AclAction, [added, removed]: [usize; 2], entries: usize) -> Effect {
        Effect { action, name, added, removed, changed: added + removed, entries, dry_run: self.dry_run }
    }
}

/// The change has been applied, so a failure of this query is not an error.
fn warn_if_ineffective(node: &AdminArgs, list: AclName) {
    if list == AclName::AllowedTorrents
        && let Ok(AclReport { ignores_allow_list: true, .. }) = node.call(async |client| client.acls().await)
    {
        warn("the tracker serves unlisted torrents too, until you run `tidings config set acl.mode=allow`");
    }
}

/// What a command has done to a list, or would do.
#[derive(serde::Serialize)]
struct Effect {
    #[serde(skip)]
    action: AclAction,
    name: AclName,
    added: usize,
    removed: usize,
    /// The sum of both.
    changed: usize,
    /// The size of the list afterwards.
    entries: usize,
    dry_run: bool,
}

impl Effect {
    fn print(&self, json: bool) -> Result<(), Failure> {
        if json {
            return print_json(self);
        }
        let (count, verb) = match self.action {
            AclAction::Add => (self.added, "added".into()),
            AclAction::Remove => (self.removed, "removed".into()),
            AclAction::Replace => (self.added, format!("added and {} removed", self.removed)),
        };
        let (would_be, has) = if self.dry_run { ("would be ", "would have") } else { ("", "has") };
        print(&format!(
            "{} {would_be}{verb}; {} {has} {}.\n",
            counted(count, "entry", "entries"),
            self.name,
            self.entries
        ))
    }
}
