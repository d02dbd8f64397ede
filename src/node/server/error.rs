//! Why a node does not start, or does not reload.

use std::io::{self, ErrorKind};

use hyper::header::InvalidHeaderName;

use super::cluster::ClusterError;
use super::secret::SecretError;
use super::sockets::{BindError, UnixBindError};
use crate::access::ListError;
use crate::access::shared::LogError;
use crate::frontend::http::TlsError;
use crate::ops::TokenError;
use crate::partition::snapshot::DataDirError;
use tidings_cluster::KeyDirError;

/// Whether the same call may succeed later with the same settings.
fn may_pass(error: &io::Error) -> bool {
    let by_number = [libc::EMFILE, libc::ENFILE, libc::ENOBUFS, libc::EIO].map(Some).contains(&error.raw_os_error());
    by_number
        || matches!(
            error.kind(),
            ErrorKind::AddrInUse
                | ErrorKind::AddrNotAvailable
                | ErrorKind::NetworkDown
                | ErrorKind::NetworkUnreachable
                | ErrorKind::HostUnreachable
                | ErrorKind::StorageFull
                | ErrorKind::QuotaExceeded
                | ErrorKind::FileTooLarge
                | ErrorKind::ResourceBusy
                | ErrorKind::StaleNetworkFileHandle
                | ErrorKind::TimedOut
                | ErrorKind::Interrupted
                | ErrorKind::WouldBlock
                | ErrorKind::OutOfMemory
        )
}

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Bind(#[from] BindError),
    #[error(transparent)]
    UnixBind(#[from] UnixBindError),
    #[error(transparent)]
    AccessList(#[from] ListError),
    #[error(transparent)]
    SharedLists(#[from] LogError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("announce.proxy_header is not the name of a header: {0}")]
    ProxyHeader(#[from] InvalidHeaderName),
    #[error(transparent)]
    Secret(#[from] SecretError),
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error(transparent)]
    OpsToken(#[from] TokenError),
    /// The system refuses a thread, a socket option or the like.
    #[error("the system refuses what a node needs: {0}")]
    System(#[from] std::io::Error),
    #[error("cannot start the owners of partitions: {0}")]
    Owners(#[from] ractor::SpawnErr),
}

impl StartError {
    /// Whether the same start may succeed later.
    pub fn may_pass(&self) -> bool {
        match self {
            Self::Bind(BindError { error, .. })
            | Self::UnixBind(UnixBindError { error, .. })
            | Self::AccessList(ListError::Read { error, .. })
            | Self::Secret(SecretError::Read { error, .. } | SecretError::Write { error, .. })
            | Self::DataDir(DataDirError::Unusable { error, .. })
            | Self::Cluster(ClusterError::Keys(KeyDirError::Read { error, .. }))
            | Self::OpsToken(TokenError::Io { error, .. })
            | Self::System(error) => may_pass(error),
            Self::SharedLists(LogError::Open { error, .. }) => match &**error {
                redb::Error::Io(error) => may_pass(error),
                error => matches!(error, redb::Error::PreviousIo),
            },
            // A node that ends may close its lists a moment after it has released its data directory.
            Self::DataDir(DataDirError::InUse { .. })
            | Self::SharedLists(LogError::InUse { .. })
            | Self::Cluster(ClusterError::Keys(KeyDirError::Clock { .. })) => true,
            Self::Cluster(cluster) => {
                !matches!(cluster, ClusterError::Keys(_) | ClusterError::Refused(_) | ClusterError::Manager(_))
            }
            Self::AccessList(_)
            | Self::SharedLists(_)
            | Self::Tls(_)
            | Self::ProxyHeader(_)
            | Self::Secret(_)
            | Self::OpsToken(_)
            | Self::Owners(_) => false,
        }
    }

    /// Whether other settings can help.
    pub fn is_settings(&self) -> bool {
        let system = matches!(self, Self::System(_) | Self::Owners(_) | Self::Cluster(ClusterError::Manager(_)));
        !system && !self.may_pass()
    }
}

impl From<KeyDirError> for StartError {
    fn from(error: KeyDirError) -> Self {
        Self::Cluster(error.into())
    }
}

/// Why a reload failed and changed nothing. Each message contains the path of the file.
#[derive(Debug, thiserror::Error)]
pub enum ReloadError {
    #[error(transparent)]
    AccessList(#[from] ListError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error(transparent)]
    Secret(#[from] SecretError),
    #[error(transparent)]
    Keys(#[from] KeyDirError),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_and_a_file_in_use_are_no_mistakes_in_the_settings() {
        let is_settings = |error: redb::Error| {
            StartError::from(LogError::Open { path: "lists.redb".into(), error: Box::new(error) }).is_settings()
        };
        for number in [libc::ENOSPC, libc::EIO, libc::EMFILE] {
            assert!(!is_settings(io::Error::from_raw_os_error(number).into()), "{number}");
        }
        assert!(is_settings(io::Error::from_raw_os_error(libc::EACCES).into()));
        assert!(is_settings(redb::Error::Corrupted(String::new())));
        let in_use = StartError::from(LogError::InUse { path: "lists.redb".into() });
        assert!(in_use.may_pass(), "the node that has it open may be ending");
    }
}
