//! `tidings private token`: signed announce tokens and their keys.

use std::time::Duration;

use clap::Subcommand;
use tidings_api::{IssuedToken, Revocation, RotationRequest, TokenKey, TokenRequest};
use tidings_protocol::Torrent;
use tidings_tools::failure::Failure;
use tidings_tools::output::{protect_output, utc};

use super::Common;

#[derive(Debug, Subcommand)]
#[command(after_help = "\
A token takes the place of a passkey in an announce URL. Requires private.enabled and the API token (admin.token_file).
For the tokens with which nodes join a cluster, see `tidings cluster token`.

Examples:
  tidings private token create ann --torrent release.torrent
  tidings private token invite --ttl 6h        keep swarms alive while the site is down
  tidings private token revoke --user ann
  tidings private token key --json             the key with which the site signs its own tokens
  tidings private token rotate                 after a leak of that key")]
pub(super) enum Action {
    /// Sign a token for a user
    Create {
        /// The user's name or ID
        user: String,
        /// Lifetime, at most private.max_token_lifetime
        #[arg(long, value_name = "TIME", default_value = "30d", value_parser = humantime::parse_duration)]
        ttl: Duration,
        /// Limit the token to this torrent file or info hash
        #[arg(long)]
        torrent: Option<String>,
    },
    /// Sign a temporary token that needs no user. Transfers with it are not recorded
    Invite {
        /// Lifetime, at most 7d
        #[arg(long, value_name = "TIME", default_value = "24h", value_parser = humantime::parse_duration)]
        ttl: Duration,
        /// Limit the token to this torrent file or info hash
        #[arg(long)]
        torrent: Option<String>,
    },
    /// Revoke a token, or all tokens and client certificates of a user
    Revoke {
        /// The token's ID (its jti claim)
        #[arg(required_unless_present = "user")]
        id: Option<String>,
        /// Revoke everything issued so far to the user with this name or ID. Passkeys are not affected
        #[arg(long, conflicts_with = "id")]
        user: Option<String>,
    },
    /// Print the current signing key, which changes every private.token_key_rotation
    Key,
    /// Replace all signing keys
    Rotate {
        /// Time for which tokens from earlier keys stay valid. By default, they are revoked
        #[arg(long, value_name = "TIME", default_value = "0s", value_parser = humantime::parse_duration)]
        grace: Duration,
    },
}

impl Action {
    pub(super) fn run(self, common: Common) -> Result<(), Failure> {
        if !matches!(self, Self::Revoke { .. }) {
            protect_output();
        }
        let issue = |user, ttl: Duration, torrent: Option<String>| {
            let info_hash =
                torrent.map(|torrent| Torrent::resolve(&torrent)).transpose()?.map(|it| it.info_hash.to_string());
            let issued = common.post("tokens", &TokenRequest { user, info_hash, ttl_seconds: ttl.as_secs() })?;
            common.show(&issued, |IssuedToken { token, id, expires_at }| {
                format!(
                    "ID:           {id}\nExpires:      {}\nAnnounce URL: http://HOST:6969/announce/{token}\n",
                    utc(*expires_at)
                )
            })
        };
        match self {
            Self::Create { user, ttl, torrent } => issue(Some(user), ttl, torrent),
            Self::Invite { ttl, torrent } => issue(None, ttl, torrent),
            Self::Revoke { id, user } => {
                let revocation = user.map_or_else(|| Revocation::TokenId(id.unwrap_or_default()), Revocation::User);
                common.show(&common.post("revocations", &revocation)?, |revoked| match revoked {
                    Revocation::TokenId(id) => format!("Any token with the ID {id} is now refused.\n"),
                    Revocation::User(user) => format!("Revoked all tokens and client certificates of {user}.\n"),
                })
            }
            Self::Key => common.show(&common.get("token-key")?, |TokenKey { alg, kid, key, refresh_at }| {
                format!("Algorithm:  {alg}\nKey ID:     {kid}\nKey:        {key}\nRefresh at: {}\n", utc(*refresh_at))
            }),
            Self::Rotate { grace } => {
                let key: TokenKey = common.post("token-key", &RotationRequest { grace_seconds: grace.as_secs() })?;
                let effect = match grace.as_secs() {
                    0 => "Earlier tokens are revoked".to_owned(),
                    _ => format!("Earlier tokens expire within {}", humantime::format_duration(grace)),
                };
                common.show(&key, |_| {
                    format!("Replaced the signing keys. {effect}. Make the site fetch the key again.\n")
                })
            }
        }
    }
}
