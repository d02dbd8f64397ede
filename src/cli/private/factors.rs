//! `tidings private factors`: freeleech and double upload for the whole site.

use tidings_api::{FactorsRequest, SiteFactors};
use tidings_tools::failure::Failure;
use tidings_tools::output::warn;

use super::{Common, FactorArgs};

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Requires private.enabled and the API token (admin.token_file). If a member that is up does not confirm a change, the
exit code is 3.

Examples:
  tidings private factors --download-factor 0     start freeleech
  tidings private factors --download-factor 100   end it
  tidings private factors                         show the factors")]
pub(crate) struct Args {
    #[command(flatten)]
    factors: FactorArgs,
}

impl Args {
    pub(super) fn run(self, common: &Common) -> Result<(), Failure> {
        let FactorArgs { upload_factor, download_factor } = self.factors;
        let factors: SiteFactors = match (upload_factor, download_factor) {
            (None, None) => common.get("factors")?,
            _ => common.post("factors", &FactorsRequest { upload_factor, download_factor })?,
        };
        if upload_factor.is_some_and(|wanted| wanted != factors.upload_factor) {
            warn("private.upload_factor is higher, and still applies");
        }
        if download_factor.is_some_and(|wanted| wanted != factors.download_factor) {
            warn("private.download_factor is lower, and still applies");
        }
        common.show(&factors, |it| format!("Upload:   {}%\nDownload: {}%\n", it.upload_factor, it.download_factor))
    }
}
