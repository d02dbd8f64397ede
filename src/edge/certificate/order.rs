//! An order of a certificate, from the account at the authority to the chain.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::PathBuf;

use instant_acme::{
    Account, AccountCredentials, AuthorizationStatus, ChallengeType, Identifier, NewAccount, NewOrder, OrderStatus,
    RetryPolicy,
};

use super::lease::Lease;
use super::settings::CertificateSettings;
use crate::dns::DnsError;
use tidings_common::files;

/// A certificate chain and its private key, both PEM.
pub struct Issued {
    pub chain: String,
    pub key: String,
}

/// Why there is no certificate.
#[derive(Debug, thiserror::Error)]
pub enum OrderError {
    #[error("the authority has refused or failed: {0}")]
    Acme(#[from] instant_acme::Error),
    #[error("a name server has not taken the proof: {0}")]
    Dns(#[from] DnsError),
    #[error("the authority does not take proofs by DNS")]
    NoDns,
    #[error("the authority has refused the order ({0:?}): it could not see the proof in the DNS")]
    Status(OrderStatus),
    #[error("cannot keep the account in certificate.accounts: {0}")]
    Account(#[from] io::Error),
    #[error("the account in certificate.accounts is damaged: {0}")]
    Damaged(#[from] serde_json::Error),
}

/// Orders a certificate for the names in the settings from the authority with this directory URL, while the lease
/// lasts. `now` is the time in seconds since the Unix epoch.
///
/// # Errors
/// See [`OrderError`].
pub async fn order(
    settings: &CertificateSettings,
    directory: &str,
    lease: &Lease<'_>,
    now: u32,
) -> Result<Issued, OrderError> {
    let account = account(settings, directory).await?;
    step("account");
    let names: Vec<_> = settings.names.iter().cloned().map(Identifier::Dns).collect();
    let mut order = account.new_order(&NewOrder::new(&names)).await?;
    let mut proofs = BTreeMap::<String, BTreeSet<String>>::new();
    let ordered = prove(&mut order, lease, &mut proofs, &patience(settings), now).await;
    // The proofs are no longer needed, whether the order succeeded or not.
    let names: Vec<_> = proofs.into_keys().map(|name| (name, BTreeSet::new())).collect();
    let removed = lease.publish(&names, now).await;
    ordered?;
    // Proofs that are left do no harm, and the next order removes them.
    if let Err(error) = removed {
        tracing::warn!(event = "proofs_not_removed", "records of the order are still on a name server: {error}");
    }
    let key = order.finalize().await?;
    step("finalized");
    let chain = order.poll_certificate(&patience(settings)).await?;
    step("issued");
    Ok(Issued { chain, key })
}

fn step(step: &str) {
    tracing::debug!(event = "order_advanced", step, "the order goes on");
}

/// Shows the authority that the names are ours.
async fn prove(
    order: &mut instant_acme::Order,
    lease: &Lease<'_>,
    proofs: &mut BTreeMap<String, BTreeSet<String>>,
    patience: &RetryPolicy,
    now: u32,
) -> Result<(), OrderError> {
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        if authorization.status == AuthorizationStatus::Valid {
            continue;
        }
        let mut challenge = authorization.challenge(ChallengeType::Dns01).ok_or(OrderError::NoDns)?;
        let name = format!("_acme-challenge.{}", challenge.identifier().to_string().trim_start_matches("*."));
        proofs.entry(name).or_default().insert(challenge.key_authorization().dns_value());
        lease.publish(&proofs.clone().into_iter().collect::<Vec<_>>(), now).await?;
        lease.settle().await?;
        step("published");
        challenge.set_ready().await?;
        step("ready");
    }
    match order.poll_ready(patience).await? {
        OrderStatus::Ready => Ok(()),
        status => Err(OrderError::Status(status)),
    }
}

/// How often to ask an authority whether it is done. Time is left to remove the proofs.
fn patience(settings: &CertificateSettings) -> RetryPolicy {
    RetryPolicy::default().backoff(1.2).timeout(settings.timeout() / 2)
}

/// Where the account at an authority is kept.
pub(super) fn account_file(settings: &CertificateSettings, directory: &str) -> PathBuf {
    let name: String = directory.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '-' }).collect();
    settings.accounts.join(format!("{name}.json"))
}

/// The account at an authority, which is created when it is first needed.
pub(super) async fn account(settings: &CertificateSettings, directory: &str) -> Result<Account, OrderError> {
    let builder = || {
        if settings.roots.as_os_str().is_empty() {
            Account::builder()
        } else {
            Account::builder_with_root(&settings.roots)
        }
    };
    let path = account_file(settings, directory);
    match fs::read(&path) {
        Ok(text) => {
            let credentials: AccountCredentials = serde_json::from_slice(&text)?;
            return Ok(builder()?.from_credentials(credentials).await?);
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error.into()),
    }
    // First, so that no account is created that cannot be stored.
    files::make_dir(&settings.accounts)?;
    let contact: Vec<_> = settings.contact.iter().map(String::as_str).collect();
    let new = NewAccount { contact: &contact, terms_of_service_agreed: true, only_return_existing: false };
    let (account, credentials) = builder()?.create(&new, directory.to_owned(), None).await?;
    files::replace(&path, &serde_json::to_vec(&credentials)?)?;
    Ok(account)
}
