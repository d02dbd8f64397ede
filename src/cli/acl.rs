//! `tidings acl`: shows and edits the cluster-wide access control lists.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::anyhow;
use clap::Subcommand;
use indicatif::ProgressIterator;
use tidings_api::{AclAction, AclName, AclReport, AclRequest, AclResponse, MAX_ACL_PAGE, NodeReport};
use tidings_protocol::{InfoHash, Torrent};
use tidings_tools::failure::Failure;
use tidings_tools::output::{Reader, columns, counted, print, print_json, print_part, utc};
use tidings_tracker::access::{read_list, read_networks, read_torrents, without_comment};
use tidings_tracker::metadata::MAX_CHANGE_ROWS;
use tidings_tracker::tables::acl::normalize_entry;
use walkdir::WalkDir;

use super::admin::{AdminArgs, Note};

/// Longer than the default, because a replacement can rebuild a list of millions of entries.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(10);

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
    Export { list: AclName },
    /// Add entries to a list
    Add(EditArgs),
    /// Remove entries from a list
    Remove(EditArgs),
    /// Add the entries of a file or folder to a list
    ///
    /// The file has one entry per line and may be gzipped; # starts a comment. Networks may also be address ranges or PeerGuardian lines.
    /// Torrents may also be given as a torrent file, a magnet link, or a folder, which is searched for *.torrent files.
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
    /// Remove all entries that are not in the file, and clear the list's history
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
        [utc(change.time_unix_millis / 1000), action, change.entries.to_string(), change.author, change.reason]
    });
    print(&columns(&["TIME", "ACTION", "ENTRIES", "AUTHOR", "REASON"], &rows.collect::<Vec<_>>()))
}

fn export(node: &AdminArgs, list: AclName) -> Result<(), Failure> {
    let mut after: Option<String> = None;
    loop {
        let page = node.call(async |client| client.acl(list, after.as_deref(), MAX_ACL_PAGE).await)?;
        let lines: String = page.entries.iter().flat_map(|entry| [entry, "\n"]).collect();
        if print_part(&lines)? == Reader::Gone || !page.has_more {
            return Ok(());
        }
        after = page.entries.into_iter().next_back();
    }
}

impl EditArgs {
    fn run(self, node: &AdminArgs, action: AclAction) -> Result<(), Failure> {
        let Self { list, entries: arguments, options } = self;
        let mut entries = Vec::new();
        // Report invalid entries as usage errors, without contacting the node.
        for argument in &arguments {
            if matches!(list, AclName::AllowedTorrents | AclName::DeniedTorrents) {
                entries.extend(Torrent::resolve(argument)?.info_hashes().map(|hash| hash.to_string()));
            } else {
                entries.push(normalize_entry(list, argument).map_err(|error| Failure::Settings(anyhow!(error)))?);
            }
        }
        report(&send(node, list, &options.request(action, entries, None))?, action, options.json)?;
        if arguments.iter().filter_map(|text| Torrent::parse(text)).any(|torrent| torrent.hybrid_info_hash.is_none()) {
            eprintln!("note: a hybrid torrent has a second info hash; give its torrent file to cover both");
        }
        warn_if_ineffective(node, list);
        Ok(())
    }
}

impl Import {
    fn run(self, node: &AdminArgs) -> Result<(), Failure> {
        let Self { list, file, replace, allow_empty, options } = self;
        let entries = read(list, &file).map_err(Failure::Settings)?;
        if entries.is_empty() && !allow_empty {
            let hint = if replace { "; to empty the list, add --allow-empty" } else { "" };
            return Err(Failure::Settings(anyhow!("{} has no entries{hint}", file.display())));
        }
        let mut parts: Vec<_> = entries.chunks(MAX_CHANGE_ROWS).collect();
        if parts.is_empty() {
            parts.push(&[]);
        }
        let count = parts.len();
        if options.dry_run && replace && count > 1 {
            return Err(Failure::Settings(anyhow!(
                "--dry-run with --replace supports at most {MAX_CHANGE_ROWS} entries"
            )));
        }
        let replacement = (replace && count > 1).then_some(0);
        let mut total = AclResponse { name: list, changed: 0, entries: 0, dry_run: options.dry_run, replacement };
        let last_action = if replace { AclAction::Replace } else { AclAction::Add };
        // The progress bar is drawn only on a terminal.
        for (part, number) in parts.into_iter().progress().zip(1..) {
            // Only the last part removes entries, so retained entries stay in effect throughout.
            let action = if number == count { last_action } else { AclAction::Add };
            let request = options.request(action, part.to_vec(), total.replacement);
            let done = send(node, list, &request).map_err(|failure| match count {
                1 => failure,
                _ => failure.context(format!("the import stopped at part {number} of {count}, and can be repeated")),
            })?;
            total = AclResponse { changed: total.changed + done.changed, ..done };
        }
        report(&AclResponse { replacement: None, ..total }, last_action, options.json)?;
        warn_if_ineffective(node, list);
        Ok(())
    }
}

impl ChangeOptions {
    fn request(&self, action: AclAction, entries: Vec<String>, replacement: Option<u64>) -> AclRequest {
        let Self { note: Note { reason, by }, dry_run, .. } = self.clone();
        AclRequest { action, entries, author: by, reason, dry_run, replacement }
    }
}

fn read(list: AclName, file: &Path) -> anyhow::Result<Vec<String>> {
    let mut texts = Vec::new();
    match list {
        AclName::AllowedTorrents | AclName::DeniedTorrents => {
            texts.extend(find_torrents(file)?.iter().map(|hash| hex::encode(hash.0)));
        }
        AclName::BlockedNetworks => texts.extend(read_networks(file, "the file")?.iter().map(ToString::to_string)),
        AclName::BlockedClients => read_list(file, "the file", "a peer id prefix", |line| {
            // A user agent prefix may contain spaces.
            let text = str::from_utf8(without_comment(line)).ok().filter(|text| normalize_entry(list, text).is_ok());
            texts.extend(text.map(str::to_owned));
            text.is_some()
        })?,
    }
    Ok(texts)
}

/// Returns the hashes in a magnet link, a list, a torrent file, or a folder and its subfolders.
fn find_torrents(source: &Path) -> anyhow::Result<Vec<InfoHash>> {
    if let Some(torrent) = source.to_str().and_then(Torrent::parse).filter(|_| !source.exists()) {
        return Ok(torrent.info_hashes().collect());
    }
    if !source.is_dir() && !is_torrent_file(source) {
        return Ok(read_torrents(source, "the file")?);
    }
    // Editors, rsync and macOS leave hidden files beside the real ones.
    let is_visible =
        |entry: &walkdir::DirEntry| entry.depth() == 0 || !entry.file_name().as_encoded_bytes().starts_with(b".");
    let mut hashes = Vec::new();
    for entry in WalkDir::new(source).follow_links(true).into_iter().filter_entry(is_visible) {
        let path = entry?.into_path();
        if is_torrent_file(&path) {
            hashes.extend(Torrent::read(&path)?.info_hashes());
        }
    }
    Ok(hashes)
}

pub(crate) fn is_torrent_file(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("torrent")) && !path.is_dir()
}

fn send(node: &AdminArgs, list: AclName, request: &AclRequest) -> Result<AclResponse, Failure> {
    node.call(async |client| client.clone().with_timeout(UPDATE_TIMEOUT).update_acl(list, request).await)
}

/// The change has been applied, so a failure of this query is not an error.
fn warn_if_ineffective(node: &AdminArgs, list: AclName) {
    if list == AclName::AllowedTorrents
        && let Ok(AclReport { ignores_allow_list: true, .. }) = node.call(async |client| client.acls().await)
    {
        eprintln!("warning: {list} has no effect until you set acl.mode = \"allow\" and restart the nodes");
    }
    let report = node.call(async |client| client.get::<NodeReport>("/api/v1/node").await);
    if let Ok(NodeReport { id, snapshots: None, .. }) = report {
        eprintln!("warning: {id} has no node.data_dir; the lists are lost if all nodes without one restart together");
    }
}

fn report(response: &AclResponse, action: AclAction, json: bool) -> Result<(), Failure> {
    if json {
        return print_json(response);
    }
    let verb = match action {
        AclAction::Add => "added",
        AclAction::Remove => "removed",
        AclAction::Replace => "changed",
    };
    let (would_be, has) = if response.dry_run { ("would be ", "would have") } else { ("", "has") };
    let changed = counted(response.changed, "entry", "entries");
    print(&format!("{changed} {would_be}{verb}; {} {has} {}.\n", response.name, response.entries))
}
