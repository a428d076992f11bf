//! `ozone init`: creates the ID and secret of a new cluster.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use ozone_common::config::Sources;
use ozone_common::env::Env;
use ozone_common::peer::save_secret;
use ozone_server::{Settings, new_secret};

use crate::render::TEXT_OUTPUT;

/// The arguments of `ozone init`.
#[derive(Args)]
pub struct InitArgs {
    /// Settings file, in TOML, whose `cluster.secret_file` is the path of the file to create
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
}

/// Creates the secret file. Fails if the file already exists.
pub fn run(args: &InitArgs) -> anyhow::Result<ExitCode> {
    let settings = Settings::load(&Sources::of_process(Some(args.config.clone())))?;
    let path = settings.cluster.secret_file;
    anyhow::ensure!(!path.exists(), "the secret file `{}` already exists and was not changed", path.display());
    let secret = new_secret(&Env::system());
    save_secret(&path, &secret)?;
    TEXT_OUTPUT.line(format_args!(
        "created the secret of cluster {} in `{}`; copy this file to every machine of the cluster",
        secret.cluster,
        path.display()
    ))?;
    Ok(ExitCode::SUCCESS)
}
