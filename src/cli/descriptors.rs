//! How many file descriptors the process may have, and how many of them HTTP connections take.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use tidings_common::config::Settings;

/// Descriptors reserved for everything but HTTP connections: sockets, links, operations, files. At most half of the limit.
const OTHERS: u64 = 512;

/// Raises the soft limit to the hard one, and returns the limit; `None` when there is none.
pub(super) fn raise_limit() -> Option<u64> {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    // Where it cannot be raised it stays as it was.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    getrlimit(Resource::Nofile).current
}

/// Lowers `limits.http_connections` to what the limit allows, and says so if it does.
pub(super) fn fit_connections(settings: &mut Settings, limit: Option<u64>) -> Option<String> {
    let limit = limit?;
    let room = usize::try_from(limit - OTHERS.min(limit / 2)).unwrap_or(usize::MAX);
    let connections = &mut settings.limits.http_connections;
    if *connections <= room {
        return None;
    }
    let wanted = std::mem::replace(connections, room);
    Some(format!(
        "limits.http_connections is {room} instead of {wanted}: this process may have only {limit} files open; raise that \
         limit (LimitNOFILE= of systemd, --ulimit nofile= of Docker)"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_leave_descriptors_for_the_rest() {
        for (limit, connections) in
            [(None, 16_384), (Some(1 << 20), 16_384), (Some(16_896), 16_384), (Some(4_096), 3_584), (Some(256), 128)]
        {
            let mut settings = Settings::default();
            assert_eq!(fit_connections(&mut settings, limit).is_some(), connections < 16_384);
            assert_eq!(settings.limits.http_connections, connections);
        }
    }
}
