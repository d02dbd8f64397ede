//! The entries that an `acl` command is given, as arguments, as a file or as a folder.

use std::collections::HashSet;
use std::path::Path;

use anyhow::anyhow;
use tidings_api::{AclAction, AclName};
use tidings_protocol::Torrent;
use tidings_tools::failure::Failure;
use tidings_tools::output::warn;
use tidings_tracker::access::grammar::{
    ClientGrammar, Grammar, ListError, NetworkGrammar, Parser, TorrentGrammar, read_list,
};

use super::torrent_folder::{TorrentFolder, is_torrent_file};

#[derive(Default)]
pub(crate) struct Input {
    /// As a node lists them. Those of a path are sorted and distinct.
    pub entries: Vec<String>,
    /// The hashes of skipped files, which an import neither adds nor removes.
    pub spared: HashSet<String>,
    /// A message for each file of a folder that cannot be read.
    pub unreadable: Vec<String>,
    /// The torrents of which more is known than a hash.
    pub described: Vec<Torrent>,
    warnings: Vec<String>,
}

impl Input {
    /// # Errors
    /// If an argument is no entry of the list.
    pub(crate) fn of_arguments(list: AclName, action: AclAction, arguments: &[String]) -> Result<Self, Failure> {
        let mut input = Self::default();
        for argument in arguments {
            let path = Path::new(argument);
            match list {
                AclName::AllowedTorrents | AclName::DeniedTorrents
                    if is_torrent_file(path) || Torrent::parse(argument).is_none() && path.exists() =>
                {
                    let hint = |error| Failure::Settings(anyhow!("{error}; a list needs `tidings acl import`"));
                    input.add_torrent(&Torrent::resolve(argument).map_err(hint)?);
                }
                AclName::AllowedTorrents | AclName::DeniedTorrents => input.parse::<TorrentGrammar>(argument)?,
                // Only the node knows whether it has an entry with exactly this text.
                _ if action == AclAction::Remove => input.entries.push(argument.clone()),
                AclName::BlockedNetworks => input.parse::<NetworkGrammar>(argument)?,
                AclName::BlockedClients => input.parse::<ClientGrammar>(argument)?,
            }
        }
        Ok(input)
    }

    /// # Errors
    /// If a file is unreadable, or has a line that is invalid or ambiguous.
    pub(crate) fn of_path(list: AclName, path: &Path) -> Result<Self, Failure> {
        let mut input = Self::default();
        match list {
            AclName::BlockedNetworks => input.read::<NetworkGrammar>(list, path)?,
            AclName::BlockedClients => input.read::<ClientGrammar>(list, path)?,
            _ if path.is_dir() => input.read_folder(path),
            _ => match path.to_str().and_then(Torrent::parse).filter(|_| !path.exists()) {
                Some(torrent) => input.add_torrent(&torrent),
                None if is_torrent_file(path) => input.add_torrent(&Torrent::read(path)?),
                None => input.read::<TorrentGrammar>(list, path)?,
            },
        }
        input.entries.sort();
        input.entries.dedup();
        Ok(input)
    }

    pub(crate) fn warn(&self) {
        for warning in &self.warnings {
            warn(warning);
        }
    }

    fn add_torrent(&mut self, torrent: &Torrent) {
        self.entries.extend(torrent.info_hashes().map(|hash| hash.to_string()));
        self.described.push(torrent.clone());
    }

    fn parse<G: Grammar<Entry: ToString>>(&mut self, argument: &str) -> Result<(), Failure> {
        let mut entries = Vec::new();
        let mut parser = Parser::<G>::default();
        let warning = parser.parse_entry(argument, &mut entries);
        self.described.extend(parser.into_described());
        self.warnings.extend(warning.map_err(|error| Failure::Settings(error.into()))?);
        self.entries.extend(entries.iter().map(ToString::to_string));
        Ok(())
    }

    fn read<G: Grammar<Entry: ToString>>(&mut self, name: AclName, path: &Path) -> Result<(), Failure> {
        let refuse = |error: ListError| Failure::Settings(error.into());
        let list = read_list::<G>(path, "the file", name.limit()).map_err(refuse)?;
        if !list.ambiguous.is_empty() {
            return Err(refuse(ListError::Lines(list.ambiguous)));
        }
        self.entries = list.entries.iter().map(ToString::to_string).collect();
        self.described = list.described;
        self.warnings = list.warnings;
        Ok(())
    }

    fn read_folder(&mut self, path: &Path) {
        let TorrentFolder { torrents, skipped, unreadable } = TorrentFolder::read(path);
        for (_, torrent) in &torrents {
            self.add_torrent(torrent);
        }
        for (file, torrent) in skipped {
            self.spared.extend(torrent.info_hashes().map(|hash| hash.to_string()));
            self.warnings.push(format!(
                "{} is a torrent file, but is hidden or not named *.torrent, so it is neither added nor removed",
                file.display()
            ));
        }
        self.unreadable = unreadable;
    }
}
