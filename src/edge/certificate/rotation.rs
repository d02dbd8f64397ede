//! Early rotation and revocation, for example after a key compromise.

use std::fs;
use std::path::Path;
use std::time::Duration;

use instant_acme::{Error, RevocationReason, RevocationRequest};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use tidings_common::files;
use tokio::time::timeout;

use super::agent::CertificateAgent;
use super::error::CertificateError;
use super::order::{OrderError, account, account_file};
use super::settings::CertificateSettings;

const LEASE_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Additional wait after the lease of a crashed agent should have expired.
const LEASE_GRACE_PERIOD: Duration = Duration::from_secs(60);
/// File name prefix of certificates that are pending revocation.
const REPLACED_PREFIX: &str = "replaced-";

impl CertificateAgent {
    /// Replaces the current certificate and its private key, even if renewal is not due.
    ///
    /// With `queue_revocation`, the old certificate is first saved for [`revoke_replaced`](Self::revoke_replaced).
    ///
    /// # Errors
    /// Fails if there is no certificate, the order fails, or another agent does not release the lease.
    pub async fn rotate(&mut self, queue_revocation: bool) -> Result<(), CertificateError> {
        let old = self.current().await?;
        if old.not_after_unix_seconds == 0 {
            return Err(CertificateError::NoCertificate);
        }
        if queue_revocation {
            let name = format!("{REPLACED_PREFIX}{}.pem", old.not_after_unix_seconds);
            files::make_dir(&self.settings.state_dir)?;
            files::replace(&self.settings.state_dir.join(name), old.certificate.as_bytes())?;
        }
        self.rotating = Some(old.certificate);

        let max_wait = 2 * self.settings.timeout + LEASE_GRACE_PERIOD;
        let deadline = self.now().saturating_add(max_wait.as_secs() as u32);
        loop {
            match self.renew_if_due().await {
                Ok(true) => return Ok(()),
                Ok(false) if self.now() > deadline => return Err(CertificateError::LeaseHeld(self.name.clone())),
                Ok(false) => tracing::info!("waiting for another agent's order to finish"),
                // An upload that timed out may still have succeeded.
                Err(_) if self.is_up_to_date().await.unwrap_or_default() => return Ok(()),
                Err(error) => return Err(error),
            }
            self.sleep_with_jitter(LEASE_RETRY_INTERVAL).await.ok_or(CertificateError::Interrupted)?;
        }
    }

    /// Revokes all unexpired certificates queued by this or an earlier rotation.
    ///
    /// Safe to call right after [`rotate`](Self::rotate): nodes switch within a second, before a CA publishes the
    /// revocation.
    ///
    /// # Errors
    /// Lists the certificates that could not be revoked. Their files are kept for a retry.
    pub async fn revoke_replaced(&self) -> Result<(), CertificateError> {
        let mut failures = Vec::new();
        for (not_after, file) in self.state_files(REPLACED_PREFIX)? {
            if not_after > self.now().into() {
                let result = self.shutdown.run_until_cancelled(revoke_file(&self.settings, &file)).await;
                if let Err(error) = result.unwrap_or(Err(CertificateError::Interrupted)) {
                    failures.push((file.display().to_string(), error));
                    continue;
                }
            }
            // A leftover file is harmless: it holds no key, and revocation is idempotent.
            let _ = fs::remove_file(&file);
        }
        if failures.is_empty() { Ok(()) } else { Err(CertificateError::Revocation(failures)) }
    }
}

/// Revokes the PEM certificate at `path` with reason `keyCompromise`. Idempotent.
///
/// CAs accept this from the account that ordered the certificate, and most also from an account that recently
/// validated its names.
///
/// # Errors
/// Fails if the file is unreadable, or if no CA with an account on this host accepts the request.
pub async fn revoke_file(settings: &CertificateSettings, path: &Path) -> Result<(), CertificateError> {
    let certificate =
        CertificateDer::from_pem_file(path).map_err(|error| CertificateError::ReadPem { path: path.into(), error })?;
    let request = RevocationRequest { certificate: &certificate, reason: Some(RevocationReason::KeyCompromise) };
    let mut failures = Vec::new();
    for directory in settings.directories.iter().filter(|directory| account_file(settings, directory).exists()) {
        let revoke = async { Ok(account(settings, directory).await?.revoke(&request).await?) };
        let error = match timeout(settings.timeout, revoke).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(OrderError::Acme(Error::Api(problem))))
                if problem.r#type.as_deref() == Some("urn:ietf:params:acme:error:alreadyRevoked") =>
            {
                return Ok(());
            }
            Ok(Err(error)) => error.into(),
            Err(_) => CertificateError::Timeout { directory: directory.clone(), timeout: settings.timeout },
        };
        failures.push((directory.clone(), error));
    }
    Err(if failures.is_empty() { CertificateError::NoAccount } else { CertificateError::Revocation(failures) })
}
