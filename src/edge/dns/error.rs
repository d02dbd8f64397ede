//! Name server errors.

use std::io;
use std::time::Duration;

use domain::base::iana::Rcode;
use domain::tsig::ValidationError;
use reqwest::StatusCode;

use crate::http::HttpError;

pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// Failure of a request to a name server.
#[derive(Debug, thiserror::Error)]
pub enum DnsError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Http(#[from] HttpError),
    #[error("timed out after {REQUEST_TIMEOUT:?}")]
    Timeout,
    #[error("malformed response")]
    Malformed,
    #[error("response too large")]
    TooLarge,
    #[error("invalid TSIG signature in the response: {0}")]
    Signature(ValidationError),
    #[error("query failed with {0}")]
    Query(Rcode),
    #[error("{0} is a CNAME or alias, which cannot coexist with other records; remove it or choose another name")]
    Alias(String),
    #[error("the server is not authoritative for {0}; check `zone` and the zone's delegations")]
    NotAuthoritative(String),
    #[error("weights require {0}=yes in pdns.conf; publishing the addresses without weights")]
    LuaDisabled(&'static str),
    #[error("the name has LUA records, which cannot be changed without enable-lua-record-updates=yes in pdns.conf")]
    LuaReadOnly,
    #[error("update was acknowledged but not applied")]
    Ignored,
    #[error("records were modified concurrently")]
    Conflict,
    #[error("update rejected ({0}); check the TSIG key and the server's update policy")]
    Rejected(Rcode),
    #[error("API returned {0}: {1}")]
    Api(StatusCode, String),
    #[cfg(feature = "route53")]
    #[error("Route 53 request failed: {0}")]
    Service(String),
    #[cfg(feature = "route53")]
    #[error("expected an access key ID and a secret access key, separated by a space")]
    Credentials,
    #[error("invalid record name or value {0:?}")]
    Value(String),
}
