//! `tidings cluster token`.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use anyhow::anyhow;
use clap::Subcommand;
use serde_json::json;
use tidings_config::Settings;
use tidings_node::enrollment::JoinToken;
use tidings_pki::{self as pki, DAY, PkiError, TokenRecord};
use tidings_tools::failure::Failure;
use tidings_tools::output::{columns, print, print_json, protect_output};

use super::node::REGION_PLACEHOLDER;

pub(super) const DEFAULT_TTL: Duration = DAY;
const MAX_TTL: Duration = Duration::from_hours(365 * 24);

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Create a token, and print it with the command for joining. Any number of nodes can use one token
    Create {
        /// Time until the token expires, at most 365 days
        #[arg(long, value_name = "TIME", default_value = "24h", value_parser = parse_ttl)]
        ttl: Duration,
        /// Address at which joining nodes reach the issuer [default: cluster.advertise_host and the join port]
        #[arg(long, value_name = "HOST:PORT")]
        address: Option<String>,
        /// First revoke this node, so that its host can join again with a new disk
        #[arg(long, value_name = "NODE")]
        replace: Option<String>,
        /// Print only the token
        #[arg(long, short)]
        quiet: bool,
    },
    /// List the tokens and the nodes that joined with them
    List {
        /// Print the list as JSON
        #[arg(long)]
        json: bool,
    },
    /// Revoke a token. Nodes that have joined with it stay in the cluster
    Revoke {
        /// Token ID, from `tidings cluster token list`
        id: String,
    },
}

fn parse_ttl(text: &str) -> anyhow::Result<Duration> {
    let ttl = humantime::parse_duration(text)?;
    anyhow::ensure!(ttl <= MAX_TTL, "must be at most 365 days");
    Ok(ttl)
}

impl Command {
    pub(super) fn run(self, settings: &Settings) -> Result<(), Failure> {
        let (dir, _) = issuer(settings)?;
        let text = match self {
            Self::Create { ttl, address, replace, quiet } => {
                let mut revoked = None;
                if let Some(node) = &replace {
                    revoked = Some(super::revoke_keys(settings, node, false)?);
                }
                let created = create(settings, ttl, address)?;
                match revoked {
                    _ if quiet => format!("{}\n", created.token),
                    Some(revoked) => format!("{revoked}\n{}", created.replacement_instructions()),
                    None => created.instructions(),
                }
            }
            Self::List { json } => return list(&pki::with_dir(dir, || pki::read_tokens(dir))?, json),
            Self::Revoke { id } => {
                pki::with_dir(dir, || pki::revoke_token(dir, &id))?;
                format!("Revoked token {id}.\n")
            }
        };
        print(&text)
    }
}

fn list(tokens: &[TokenRecord], json: bool) -> Result<(), Failure> {
    let state = |token: &TokenRecord| match (token.revoked, token.is_expired()) {
        (true, _) => "revoked",
        (false, true) => "expired",
        (false, false) => "valid",
    };
    if json {
        let object = |it: &TokenRecord| json!({"id": it.id(), "state": state(it), "expires": it.expires().to_string(), "nodes": it.nodes()});
        return print_json(&tokens.iter().map(object).collect::<Vec<_>>());
    }
    let row = |it: &TokenRecord| [it.id().into(), state(it).into(), it.expires().to_string(), it.nodes().join(", ")];
    print(&columns(&["ID", "STATE", "EXPIRES", "NODES"], &tokens.iter().map(row).collect::<Vec<_>>()))
}

/// Returns the CA directory and the listen address of the issuer on this host.
pub(super) fn issuer(settings: &Settings) -> Result<(&Path, SocketAddr), Failure> {
    let cluster = &settings.cluster;
    cluster.authority_dir.as_deref().zip(cluster.join_listen).ok_or_else(|| {
        Failure::Settings(match &cluster.issuer {
            Some(address) => anyhow!(
                "this node is not the issuer; run the command on the host at {address}. If that host is lost, see \
                 docs/guide/backup.md#replacing-a-host"
            ),
            None => anyhow!("this node is not an issuer; run the command where `tidings cluster init` was run"),
        })
    })
}

pub(super) struct Created {
    token: JoinToken,
    record: TokenRecord,
}

pub(super) fn create(settings: &Settings, ttl: Duration, address: Option<String>) -> Result<Created, Failure> {
    let (dir, listen) = issuer(settings)?;
    let host = settings.cluster.advertise_host.clone().unwrap_or_else(|| listen.ip().to_string());
    let address = address.unwrap_or_else(|| match host.parse::<IpAddr>() {
        Ok(ip) => SocketAddr::new(ip, listen.port()).to_string(),
        Err(_) => format!("{host}:{}", listen.port()),
    });
    if !address.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok()) {
        return Err(Failure::Settings(anyhow!("invalid address {address:?}: expected HOST:PORT")));
    }
    let create = || Ok::<_, PkiError>((pki::current_pin(dir)?, pki::create_token(dir, ttl)?));
    let (pin, (record, secret)) = pki::with_dir(dir, create)?;
    protect_output();
    Ok(Created { token: JoinToken { address, pin, secret }, record })
}

impl Created {
    fn replacement_instructions(&self) -> String {
        format!(
            "Run this on the node's host, and start the node. If its settings are gone too, add --region and --id.\n\n  \
             tidings cluster join\n\nIt asks for this token:\n\n  {}\n",
            self.token
        )
    }

    pub(super) fn instructions(&self) -> String {
        let Self { token, record } = self;
        format!(
            "To add a node, let its host reach {}. If ufw guards this host, run here:\n  {}\n\
             Then run this on the new host, with a region of your choice:\n\n  \
             tidings cluster join --region {REGION_PLACEHOLDER}\n\n\
             It asks for this token:\n\n  {token}\n\n\
             Keep the token secret. Its ID is {}, and it expires at {}.\n",
            token.address,
            super::firewall::admit("NEW_HOST"),
            record.id(),
            record.expires(),
        )
    }
}
