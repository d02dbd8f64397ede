//! The file descriptor limit and the share of it available to HTTP connections.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tidings_config::Settings;

/// Descriptors reserved for listeners, links, the admin API and files. Capped at half the limit.
const RESERVED: u64 = 2048;

/// Raises the soft limit to the hard limit and returns the result, or `None` if unlimited.
pub fn raise_limit() -> Option<u64> {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    // On failure, the existing limit is returned.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    getrlimit(Resource::Nofile).current
}

/// Lowers `limits.max_http_connections` to fit the descriptor limit. Returns a warning if it was lowered.
pub fn fit_connections(settings: &mut Settings, limit: Option<u64>) -> Option<String> {
    let limit = limit?;
    let available = usize::try_from(limit - RESERVED.min(limit / 2)).unwrap_or(usize::MAX);
    let connections = &mut settings.limits.max_http_connections;
    if *connections <= available {
        return None;
    }
    let configured = std::mem::replace(connections, available);
    Some(format!(
        "lowered limits.max_http_connections from {configured} to {available} because the open file limit is {limit}; raise it \
         with LimitNOFILE= (systemd) or --ulimit nofile= (Docker)"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_limit_leaves_reserved_descriptors() {
        for (limit, connections) in
            [(None, 16_384), (Some(1 << 20), 16_384), (Some(18_432), 16_384), (Some(8_192), 6_144), (Some(256), 128)]
        {
            let mut settings = Settings::default();
            assert_eq!(fit_connections(&mut settings, limit).is_some(), connections < 16_384);
            assert_eq!(settings.limits.max_http_connections, connections);
        }
    }
}
