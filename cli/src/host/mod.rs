//! The commands that set up and run a whole host, and the options that select a host's settings.

pub mod disks;
pub mod found;
pub mod join;
mod keeper;
mod output;
pub mod server;
mod service_manager;
pub mod supervisor;

use std::io::{self, Write};
use std::path::PathBuf;

use anyhow::Result;
use clap::Args;
use ozone_common::config::Sources;
use ozone_common::env::Env;
use ozone_server::{DEFAULT_SETTINGS_FILE, Settings, TokenSource, settings_file};

use crate::exit::Usage;
use crate::role::parse_setting;

// The options of every command that reads all settings of this host.
#[derive(Args, Clone, Debug)]
pub struct SettingsArgs {
    /// Settings file, in TOML [default: /etc/ozone/ozone.toml, if it exists]
    #[arg(long, env = "OZONE_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// Override a setting of the file or the environment, such as `cluster.host=h1`; can be repeated
    #[arg(long, value_name = "SECTION.KEY=VALUE", value_parser = parse_setting)]
    set: Vec<(String, String)>,
}

impl SettingsArgs {
    /// Returns the settings file, the environment and the flags.
    pub fn sources(&self) -> Sources {
        Sources { flags: self.set.clone(), ..Sources::of_process(settings_file(self.config.clone())) }
    }

    /// Loads the settings.
    ///
    /// # Errors
    /// See [`load`].
    pub fn load(&self) -> Result<Settings> {
        load(&self.sources())
    }
}

/// Loads the settings of a command that uses the host's directories.
///
/// # Errors
/// Fails if the settings are invalid, or if the directories would depend on the working directory.
pub fn load(sources: &Sources) -> Result<Settings> {
    let settings = Settings::load(sources)?;
    if sources.file.is_none() && settings.cluster.data.is_none() {
        let text = format!(
            "no settings file: give --config FILE, create `{DEFAULT_SETTINGS_FILE}`, or set OZONE__CLUSTER__DATA"
        );
        return Err(Usage(text).into());
    }
    Ok(settings)
}

/// Returns the settings of a stopped host with each disk at its present path, and an environment that gives up on a
/// disk when a datanode would.
pub fn with_disks_found(settings: Settings) -> (Settings, Env) {
    let env = settings.with_disk_timeout(settings.datanode.disk_timeout.duration(), &Env::system());
    (settings.with_located_disks(&env), env)
}

/// Prints a warning for each protocol that this host will serve to others without encryption.
pub fn warn_of_plaintext(settings: &Settings) -> io::Result<()> {
    let warnings = settings.plaintext_warnings(&settings.roles());
    warnings.iter().try_for_each(|warning| writeln!(io::stderr(), "warning: {warning}"))
}

/// Returns `sources` with a flag that sets `cluster.managers`.
fn with_managers(sources: &Sources, managers: &[String]) -> Sources {
    let mut sources = sources.clone();
    sources.flags.push(("cluster.managers".to_owned(), managers.join(",")));
    sources
}

// The options of every command that can join a cluster.
#[derive(Args, Clone)]
pub struct TokenArgs {
    /// Join the cluster with this token from `ozone admin token create`, unless the certificates are valid
    ///
    /// Other users of the host can see a command line, so prefer the environment variable or --join-token-file.
    #[arg(long, value_name = "TOKEN", env = "OZONE_JOIN_TOKEN", hide_env_values = true)]
    join_token: Option<String>,
    /// Read the join token from this private file, which is needed only for the join
    #[arg(long, value_name = "FILE")]
    join_token_file: Option<PathBuf>,
}

impl TokenArgs {
    /// Returns where to find the token, if there is one.
    pub fn source(&self) -> Option<TokenSource> {
        let text = || self.join_token.clone().filter(|text| !text.is_empty()).map(TokenSource::Text);
        self.join_token_file.clone().map(TokenSource::File).or_else(text)
    }
}
