//! Lists that operators change while nodes run, and that all nodes of a cluster share.

mod change;
mod layers;
mod lists;
mod log;

pub use change::{
    Change, ChangeId, Entries, ListAction, ListName, MAX_AUTHOR, MAX_ENTRIES, MAX_REASON, NoSuchList, NotAnEntry,
};
pub use lists::SharedLists;
pub use log::{ChangeLog, ChangeRequest, Changed, Header, LogError, MAX_EMERGENCY};
