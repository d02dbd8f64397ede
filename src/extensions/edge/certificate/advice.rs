//! ACME Renewal Information (RFC 9773), by which a CA asks for an early renewal, as before it revokes a certificate.

use std::time::Duration;

use instant_acme::CertificateIdentifier;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use tokio::time::timeout;

use super::CertificateSettings;
use super::order::{account, account_file};

/// Bounds on the pause that a CA asks for.
const MIN_PAUSE: Duration = Duration::from_secs(60);
const MAX_PAUSE: Duration = Duration::from_hours(12);
/// After no CA has answered.
const RETRY_PAUSE: Duration = Duration::from_hours(6);
const TIMEOUT: Duration = Duration::from_secs(10);

/// What is known of one certificate. Times are in Unix seconds.
#[derive(Clone, Default)]
pub(super) struct Advice {
    /// In PEM.
    certificate: String,
    ask_at: i64,
    renewal: Option<Renewal>,
}

#[derive(Clone)]
struct Renewal {
    /// The CA that knows the certificate.
    directory: String,
    id: CertificateIdentifier<'static>,
    at: i64,
}

impl Advice {
    /// Returns the advice on `certificate`. If this one is outdated, it asks the CAs with which this agent has an account.
    pub(super) async fn update(self, settings: &CertificateSettings, certificate: &str, now: i64) -> Self {
        let mut advice = if self.certificate == certificate {
            self
        } else {
            Self { certificate: certificate.into(), ..Self::default() }
        };
        if now < advice.ask_at {
            return advice;
        }
        for directory in settings.directories.iter().filter(|directory| account_file(settings, directory).exists()) {
            advice.ask_at = now + RETRY_PAUSE.as_secs().cast_signed();
            if let Ok(Some((renewal, pause))) = timeout(TIMEOUT, ask(settings, directory, certificate)).await {
                advice.ask_at = now + pause.clamp(MIN_PAUSE, MAX_PAUSE).as_secs().cast_signed();
                advice.renewal = Some(renewal);
                break;
            }
        }
        advice
    }

    pub(super) fn is_due(&self, now: i64) -> bool {
        self.renewal.as_ref().is_some_and(|renewal| renewal.at <= now)
    }

    /// Returns the certificate that an order from `directory` replaces.
    pub(super) fn replaced(&self, directory: &str) -> Option<CertificateIdentifier<'static>> {
        self.renewal.as_ref().filter(|renewal| renewal.directory == directory).map(|renewal| renewal.id.clone())
    }
}

/// Also returns the pause until the next request. Without an answer, the certificate's own dates decide.
async fn ask(settings: &CertificateSettings, directory: &str, certificate: &str) -> Option<(Renewal, Duration)> {
    let der = CertificateDer::from_pem_slice(certificate.as_bytes()).ok()?;
    let id = CertificateIdentifier::try_from(&der).ok()?.into_owned();
    let (info, pause) = account(settings, directory).await.ok()?.renewal_info(&id).await.ok()?;
    let start = info.suggested_window.start.unix_timestamp();
    let end = info.suggested_window.end.unix_timestamp();
    let at = rand::random_range(start..=end.max(start));
    Some((Renewal { directory: directory.into(), id, at }, pause))
}
