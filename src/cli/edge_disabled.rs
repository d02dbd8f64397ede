//! Stands in for the `edge` module in builds without the `edge` feature.

use std::ffi::OsString;

use anyhow::anyhow;
use tidings_tools::failure::Failure;

#[derive(Debug, clap::Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Args {
    #[arg(hide = true, trailing_var_arg = true, allow_hyphen_values = true)]
    ignored: Vec<OsString>,
}

impl Args {
    pub(crate) fn run(self) -> Result<(), Failure> {
        Err(Failure::Settings(anyhow!(
            "this build has no edge agents: build with `--features edge`, or use the image or the package"
        )))
    }
}
