//! Replaces a certificate that is still valid: its private key was stolen.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use tokio::time::timeout;

use super::agent::Agent;
use crate::failure::Failure;
use crate::output::print;
use tidings_common::files;
use tidings_edge::certificate::{CertificateSettings, revoke};

/// The pause between two attempts while another agent orders.
const PAUSE: Duration = Duration::from_secs(5);
/// How the names of files with replaced certificates begin.
const REPLACED: &str = "replaced-";

/// Has all nodes serve a certificate with another private key, and then the authority revoke the old one.
pub(super) async fn renew(mut agent: Agent) -> Result<(), Failure> {
    keep_old(&mut agent).await?;
    let names = agent.settings.names.join(", ");
    print(&format!(
        "Replacing the certificate for {names}. All nodes serve the old one until the new one is there.\n"
    ))?;
    replace(&agent).await.context("the certificate was not replaced")?;
    // Authorities publish revocations later than nodes get a certificate, which takes them a second.
    let revoked = revoke_replaced(&agent).await;
    agent.webhook.flush().await;
    revoked?;
    print(
        "The nodes have a new certificate with a new private key, and the authority has revoked the old one.\n\
         Agents renew the new one as usual.\n",
    )
    .map(|_| ())
}

/// Has the authority revoke all replaced certificates, also those of earlier attempts that did not get that far.
async fn revoke_replaced(agent: &Agent) -> Result<(), Failure> {
    let mut stop = agent.stop.clone();
    let mut left = Vec::new();
    for (end, file) in agent.files(REPLACED).context("cannot read certificate.accounts").map_err(Failure::Unfinished)? {
        if end > agent.now().into() {
            let revoked = tokio::select! {
                revoked = revoke_file(&agent.settings, &file) => revoked,
                _ = stop.wait_for(|stop| *stop) => Err(anyhow!("interrupted").into()),
            };
            if let Err(error) = revoked {
                left.push(format!("{} ({error})", file.display()));
                continue;
            }
        }
        // It has no secrets, and it does no harm to revoke it again.
        let _ = fs::remove_file(&file);
    }
    if left.is_empty() {
        return Ok(());
    }
    Err(Failure::Unfinished(anyhow!(
        "the new certificate is in use, but the authority has not revoked {}: repeat the command with --revoke FILE instead of \
         --renew, here, or move the file to the site that ordered the certificate and run it there",
        left.join(", ")
    )))
}

/// Has the authority revoke the certificate in a file.
pub(super) async fn revoke_file(settings: &CertificateSettings, file: &Path) -> Result<(), Failure> {
    let certificate = CertificateDer::from_pem_file(file);
    let certificate = certificate.with_context(|| format!("cannot read a certificate from {}", file.display()));
    revoke(settings, &certificate.map_err(Failure::Settings)?).await.map_err(|error| anyhow!(error).into())
}

/// Makes the agent want another certificate than the current one, which is kept in a file until it is revoked.
async fn keep_old(agent: &mut Agent) -> Result<(), Failure> {
    let old = agent.current().await?;
    if old.not_after == 0 {
        return Err(Failure::Settings(anyhow!("the nodes share no certificate yet: get one without --renew")));
    }
    if old.certificate.is_empty() {
        let node = agent.settings.ops;
        return Err(Failure::Settings(anyhow!("the node at {node} is older than this program: update it first")));
    }
    let accounts = &agent.settings.accounts;
    let file = accounts.join(format!("{REPLACED}{}.pem", old.not_after));
    files::make_dir(accounts)
        .and_then(|()| files::replace(&file, old.certificate.as_bytes()))
        .context("cannot write to certificate.accounts")?;
    agent.unwanted = Some(old.certificate);
    Ok(())
}

/// Returns once the nodes have another certificate, whichever agent has ordered it.
async fn replace(agent: &Agent) -> anyhow::Result<()> {
    let mut stop = agent.stop.clone();
    // If an agent dies while it orders, the others may order after twice the time that an order may take.
    let patience = 2 * agent.settings.timeout() + Duration::from_secs(60);
    let end = agent.now().saturating_add(patience.as_secs() as u32);
    let mut is_waiting = false;
    loop {
        match agent.look().await {
            Ok(true) => return Ok(()),
            Ok(false) if agent.now() > end => bail!(
                "another agent has held the right to order for longer than an order may take (TXT record _tidings-acme.{}): \
                 check its log",
                agent.name
            ),
            Ok(false) => {}
            // A node that has answered too late may have the new one nevertheless.
            Err(_) if agent.is_good().await.unwrap_or_default() => return Ok(()),
            Err(error) => return Err(error),
        }
        if !is_waiting {
            print("Another agent is ordering a certificate: waiting until it has finished.\n")?;
            is_waiting = true;
        }
        // Random, so that two of these do not always collide.
        let pause = PAUSE.mul_f64(0.75 + rand::random::<f64>() / 2.0);
        if timeout(pause, stop.wait_for(|stop| *stop)).await.is_ok() {
            bail!("interrupted");
        }
    }
}
