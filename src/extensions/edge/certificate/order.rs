//! ACME accounts and orders.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::{fs, io};

use data_encoding::BASE64URL_NOPAD;
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use instant_acme::{
    Account, AccountBuilder, AccountCredentials, AuthorizationStatus, CertificateIdentifier, ChallengeType,
    ExternalAccountKey, Identifier, NewAccount, NewOrder, OrderStatus, RetryPolicy,
};
use tidings_common::files;
use tidings_common::text::{self, printable};
use tidings_probe::{TrustError, client_config};

use super::lease::Lease;
use super::{CertificateSettings, ExternalAccount};
use crate::dns::{DnsError, resolve_cname};

/// The longest chain of CNAMEs that leads to a challenge.
const MAX_ALIASES: usize = 8;

/// A certificate chain and its private key, both PEM.
pub(crate) struct Issued {
    pub chain: String,
    pub key: String,
}

/// Failure of an ACME operation.
#[derive(Debug, thiserror::Error)]
pub enum OrderError {
    #[error("ACME request failed")]
    Acme(#[from] instant_acme::Error),
    #[error("cannot publish the DNS-01 challenge")]
    Dns(#[from] DnsError),
    #[error("{name} neither is in the zone {zone} nor leads there by a CNAME")]
    OutsideZone { name: String, zone: String },
    #[error("cannot read the key of an external account from {}: {reason}", path.display())]
    ExternalKey { path: PathBuf, reason: String },
    #[error("the CA does not offer DNS-01 challenges")]
    Dns01Unsupported,
    #[error("DNS-01 validation failed: {0}")]
    Invalid(String),
    #[error("cannot use certificate.ca_file")]
    Roots(#[from] TrustError),
    #[error("cannot access the ACME account in certificate.state_dir")]
    Account(#[from] io::Error),
    #[error("corrupt ACME account in certificate.state_dir")]
    Corrupt(#[from] serde_json::Error),
}

/// Orders a certificate for the configured names from the CA at `directory`, with challenges in `zone`. `now` is in Unix
/// seconds.
pub(crate) async fn order(
    settings: &CertificateSettings,
    directory: &str,
    replaces: Option<CertificateIdentifier<'static>>,
    zone: &str,
    lease: &Lease<'_>,
    now: u32,
) -> Result<Issued, OrderError> {
    let account = account(settings, directory).await?;
    step("account");
    let names: Vec<_> = settings.names.iter().cloned().map(Identifier::Dns).collect();
    // That exempts the order from rate limits, but a CA refuses it if an earlier attempt has named the same certificate.
    let mut order = if let Some(replaced) = replaces
        && let Ok(order) = account.new_order(&NewOrder::new(&names).replaces(replaced)).await
    {
        order
    } else {
        account.new_order(&NewOrder::new(&names)).await?
    };
    let mut challenges = BTreeMap::<String, BTreeSet<String>>::new();
    let ordered = solve_challenges(&mut order, zone, lease, &mut challenges, &retry_policy(settings), now).await;
    // Clean up whether or not validation succeeded.
    let names: Vec<_> = challenges.into_keys().map(|name| (name, BTreeSet::new())).collect();
    let removed = lease.publish(&names, now).await;
    ordered?;
    // Leftover records are harmless, and the next order removes them.
    if let Err(error) = removed {
        tracing::warn!(event = "challenge_cleanup_failed", "cannot remove DNS-01 challenge records: {error}");
    }
    let key = order.finalize().await?;
    step("finalized");
    let chain = order.poll_certificate(&retry_policy(settings)).await?;
    step("issued");
    Ok(Issued { chain, key })
}

fn step(step: &str) {
    tracing::debug!(event = "order_advanced", step, "ACME order step completed");
}

/// Completes a DNS-01 challenge for each pending authorization, tracking published records in `challenges`.
async fn solve_challenges(
    order: &mut instant_acme::Order,
    zone: &str,
    lease: &Lease<'_>,
    challenges: &mut BTreeMap<String, BTreeSet<String>>,
    retry_policy: &RetryPolicy,
    now: u32,
) -> Result<(), OrderError> {
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        if authorization.status == AuthorizationStatus::Valid {
            continue;
        }
        let challenge = authorization.challenge(ChallengeType::Dns01).ok_or(OrderError::Dns01Unsupported)?;
        let name = format!("_acme-challenge.{}", challenge.identifier().to_string().trim_start_matches("*."));
        let value = challenge.key_authorization().dns_value();
        challenges.entry(follow_aliases(name, zone, lease).await?).or_default().insert(value);
    }
    // A name and its wildcard share one record set, which the CA's resolver may read only once.
    lease.publish(&challenges.clone().into_iter().collect::<Vec<_>>(), now).await?;
    for (name, values) in &*challenges {
        for value in values {
            lease.wait_for_propagation(name, value).await?;
        }
    }
    step("published");
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        if authorization.status != AuthorizationStatus::Valid
            && let Some(mut challenge) = authorization.challenge(ChallengeType::Dns01)
        {
            challenge.set_ready().await?;
        }
    }
    step("ready");
    match order.poll_ready(retry_policy).await {
        Ok(OrderStatus::Ready) => Ok(()),
        Err(error) if order.state().status != OrderStatus::Invalid => Err(error.into()),
        _ => Err(OrderError::Invalid(rejection(order).await?)),
    }
}

/// Returns the name in `zone` at which a CA looks for the challenge of `name`.
async fn follow_aliases(name: String, zone: &str, lease: &Lease<'_>) -> Result<String, OrderError> {
    let normal = |name: &str| name.trim_end_matches('.').to_ascii_lowercase();
    let suffix = format!(".{}", normal(zone));
    let mut current = normal(&name);
    for _ in 0..=MAX_ALIASES {
        let is_ours = format!(".{current}").ends_with(&suffix);
        match if is_ours { lease.cname(&current).await? } else { resolve_cname(&current).await? } {
            Some(target) => current = normal(&target),
            None if is_ours => return Ok(current),
            None => break,
        }
    }
    Err(OrderError::OutsideZone { name, zone: zone.to_owned() })
}

/// Returns the CA's reason for an invalid order. It is in a challenge, as RFC 8555 makes the order's own one optional.
async fn rejection(order: &mut instant_acme::Order) -> Result<String, OrderError> {
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        let state = authorization.refresh().await?;
        if let Some(problem) = state.challenges.iter().find_map(|challenge| challenge.error.as_ref()) {
            return Ok(printable(&format!("{}: {problem}", state.identifier())));
        }
    }
    Ok(order.state().error.as_ref().map_or("the CA gives no reason".into(), |problem| printable(&problem.to_string())))
}

/// Polls for half of the order timeout, which leaves time to remove the challenge records.
fn retry_policy(settings: &CertificateSettings) -> RetryPolicy {
    RetryPolicy::default().backoff(1.2).timeout(settings.timeout / 2)
}

pub(super) fn account_file(settings: &CertificateSettings, directory: &str) -> PathBuf {
    let name: String = directory.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '-' }).collect();
    settings.state_dir.join(format!("{name}.json"))
}

/// Trusts every certificate in `ca_file`, whereas `Account::builder_with_root` would read only the first.
fn builder(settings: &CertificateSettings) -> Result<AccountBuilder, OrderError> {
    if settings.ca_file.as_os_str().is_empty() {
        return Ok(Account::builder()?);
    }
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    let mut https = HttpsConnector::from((tcp, client_config(Some(&settings.ca_file), false)?));
    https.enforce_https();
    Ok(Account::builder_with_http(Box::new(Client::builder(TokioExecutor::new()).build(https))))
}

/// Loads the account for a CA, registering one on first use.
pub(super) async fn account(settings: &CertificateSettings, directory: &str) -> Result<Account, OrderError> {
    let path = account_file(settings, directory);
    match fs::read(&path) {
        Ok(text) => {
            let credentials: AccountCredentials = serde_json::from_slice(&text)?;
            return Ok(builder(settings)?.from_credentials(credentials).await?);
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error.into()),
    }
    // Create the directory first, to avoid registering an account that cannot be stored.
    files::make_dir(&settings.state_dir)?;
    let contact: Vec<_> = settings.contact.iter().map(String::as_str).collect();
    let new = NewAccount { contact: &contact, terms_of_service_agreed: true, only_return_existing: false };
    let binding = settings.external_accounts.get(directory).map(external_key).transpose()?;
    let (account, credentials) = builder(settings)?.create(&new, directory.to_owned(), binding.as_ref()).await?;
    files::replace(&path, &serde_json::to_vec(&credentials)?)?;
    Ok(account)
}

fn external_key(ExternalAccount { key_id, secret_file }: &ExternalAccount) -> Result<ExternalAccountKey, OrderError> {
    let unusable = |reason: String| OrderError::ExternalKey { path: secret_file.clone(), reason };
    let secret = text::read_to_string(secret_file).map_err(|error| unusable(error.to_string()))?;
    let key = BASE64URL_NOPAD.decode(secret.trim().trim_end_matches('=').as_bytes());
    Ok(ExternalAccountKey::new(key_id.clone(), &key.map_err(|_| unusable("it is not in base64url".into()))?))
}
