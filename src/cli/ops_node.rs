//! The node that a command asks at its operations address.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;

use anyhow::anyhow;
use hyper::StatusCode;

use super::failure::Failure;
use super::runtime::block_on;
use tidings_common::config::{self, Settings};
use tidings_node::net::families;
use tidings_node::ops::{ApiClient, ClientError, Token};

// Which node to ask. By default, it is the node of the settings in the environment, or else of the default settings.
#[derive(Clone, Debug, Default, clap::Args)]
pub(super) struct OpsArgs {
    /// The operations address of the node
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "config", global = true)]
    pub ops: Option<String>,
    /// The settings file of the node, for its ops.listen and its token
    #[arg(long, value_name = "FILE", global = true)]
    pub config: Option<PathBuf>,
    /// The file with the node's token, which it wants from other hosts (a copy of its ops.token_file)
    #[arg(long, value_name = "FILE", global = true)]
    pub token_file: Option<PathBuf>,
}

/// A node and how to ask it.
pub(super) struct OpsNode {
    pub client: ApiClient,
    /// Its operations address.
    pub address: String,
    /// What to check if it does not answer.
    pub hint: String,
    /// What to do if it wants another token.
    token_hint: String,
}

impl OpsArgs {
    /// # Errors
    /// The settings or the token file are wrong, or the node has no operations address.
    pub(super) fn node(&self) -> Result<OpsNode, Failure> {
        let named = self.token_file.as_ref().map(|file| Token::read(file)).transpose();
        let named =
            named.map_err(|error| Failure::Settings(anyhow!("{error}, or name another file with --token-file")))?;
        if let Some(ops) = &self.ops {
            // clap misses this if one is given before a subcommand and the other after it.
            if self.config.is_some() {
                return Err(Failure::Settings(anyhow!("--ops and --config both name the node: give one of them")));
            }
            let hint = "check that the node is running and that this is its ops.listen".to_owned();
            let token_hint = "pass that file with --token-file".to_owned();
            return Ok(OpsNode { client: ApiClient::new(ops, named), address: ops.clone(), hint, token_hint });
        }
        let settings = config::load(self.config.as_deref(), std::env::vars_os(), &[])?;
        let (address, hint) = self.address(&settings)?;
        // The token of the settings is for their own node only. Reading mostly works without it.
        let (token, token_hint) = match (named, settings.ops_token_file().map(|file| Token::read(&file))) {
            (Some(token), _) | (None, Some(Ok(token))) => (Some(token), "it has another one".to_owned()),
            (None, Some(Err(error))) => (None, format!("{error}, or name a file with --token-file")),
            (None, None) => (None, "pass that file with --token-file, or the node's settings with --config".to_owned()),
        };
        Ok(OpsNode { client: ApiClient::new(&address, token), address, hint, token_hint })
    }

    fn address(&self, settings: &Settings) -> Result<(String, String), Failure> {
        let Some(listen) = settings.ops.listen else {
            return Err(Failure::Settings(anyhow!(
                "ops.listen is off, so this node cannot be asked: name another node with --ops HOST:PORT"
            )));
        };
        let hint = match &self.config {
            Some(file) => format!("check that the node with the settings in {} is running", file.display()),
            None => "start a node, or name a running one with --ops HOST:PORT or --config FILE".into(),
        };
        let is_default = Some(listen) == config::Ops::default().listen;
        let listen = if is_default { families::present_loopback(listen) } else { listen };
        Ok((reachable(listen).to_string(), hint))
    }

    /// Asks the node one thing.
    ///
    /// # Errors
    /// See [`OpsNode::failure`].
    pub(super) fn ask<T>(&self, request: impl AsyncFnOnce(&ApiClient) -> Result<T, ClientError>) -> Result<T, Failure> {
        let node = self.node()?;
        block_on(request(&node.client))?.map_err(|error| node.failure(error))
    }
}

impl OpsNode {
    /// What to say if the node does not answer as it should.
    pub(super) fn failure(&self, error: ClientError) -> Failure {
        let Self { address, hint, token_hint, .. } = self;
        match error {
            ClientError::Refused { status: status @ StatusCode::UNAUTHORIZED, .. } => Failure::Settings(anyhow!(
                "the node at {address} wants its token, which is in its ops.token_file ({status}): {token_hint}"
            )),
            ClientError::Refused { status, detail } => {
                Failure::Settings(anyhow!("the node at {address} refuses the request ({status}): {detail}"))
            }
            error @ ClientError::Malformed(_) => Failure::Run(anyhow!(error)),
            error => Failure::Settings(anyhow!("no node answers at {address} ({error}): {hint}")),
        }
    }
}

/// The address to connect to for a listener, which may be at every address of this host.
fn reachable(listen: SocketAddr) -> SocketAddr {
    let ip: IpAddr = match listen.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    };
    SocketAddr::new(ip, listen.port())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listener_at_every_address_is_reached_at_loopback() {
        let reached = |listen: &str| reachable(listen.parse().unwrap()).to_string();
        assert_eq!(reached("0.0.0.0:7070"), "127.0.0.1:7070");
        assert_eq!(reached("[::]:7070"), "[::1]:7070");
        assert_eq!(reached("10.0.0.1:7070"), "10.0.0.1:7070");
    }
}
