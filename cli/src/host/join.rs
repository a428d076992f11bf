//! `ozone join`: adds this host to a cluster.

use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::Args;
use ozone_client::pki::JoinToken;
use ozone_common::config::list;
use ozone_common::env::Env;
use ozone_server::{HostCertificates, Role, Settings, TokenSource, as_owner, find_managers, write_managers};
use serde::de::IntoDeserializer;
use serde::de::value::{Error as ValueError, StrDeserializer};

use super::{SettingsArgs, TokenArgs, with_managers};
use crate::connect::block_on;
use crate::exit::Usage;
use crate::render::TEXT_OUTPUT;

/// How to start a host.
pub(super) const START_ADVICE: &str = "run `systemctl enable --now ozone`, or `ozone server`";

/// The arguments of `ozone join`.
#[derive(Args)]
pub struct JoinArgs {
    /// Running managers, comma-separated, each as HOST or HOST:SCM_PORT
    #[arg(value_name = "HOST")]
    hosts: String,
    /// Token from `ozone init` or from `ozone admin token create --role host|manager`
    #[arg(value_name = "TOKEN", conflicts_with = "join_token_file")]
    text: Option<String>,
    #[command(flatten)]
    token: TokenArgs,
    #[command(flatten)]
    settings: SettingsArgs,
}

/// Returns the command that joins a host to the cluster of the SCMs at `addresses`.
pub fn join_command(addresses: &[String], token: &str) -> String {
    let hosts: Vec<&str> = addresses.iter().map(|address| address.strip_suffix(":9860").unwrap_or(address)).collect();
    let hosts = hosts.join(",");
    // A shell would take the brackets of an IPv6 address for a pattern.
    let quote = if hosts.contains('[') { "'" } else { "" };
    format!("ozone join {quote}{hosts}{quote} {token}")
}

fn parse_hosts(text: &str) -> Result<Vec<String>, Usage> {
    // The other messages repeat the argument, which must not be a token.
    if text.contains("o3join-") {
        return Err(Usage("name a manager before the token: `ozone join HOST TOKEN`".to_owned()));
    }
    let text: StrDeserializer<'_, ValueError> = text.into_deserializer();
    match list::scm_addresses(text) {
        Ok(addresses) if addresses.is_empty() => Err(Usage("HOST names no manager".to_owned())),
        addresses => addresses.map_err(|error| Usage(error.to_string())),
    }
}

/// Runs the command.
pub fn run(args: &JoinArgs) -> Result<ExitCode> {
    let addresses = parse_hosts(&args.hosts)?;
    let source = args.text.clone().map(TokenSource::Text).or_else(|| args.token.source());
    let missing = || Usage("give the token after HOST, in OZONE_JOIN_TOKEN, or with --join-token-file".to_owned());
    let token = source.ok_or_else(missing)?.read()?;
    let (sources, env) = (args.settings.sources(), Env::system());
    let (mut settings, mut file_to_update) = (super::load(&sources)?, None);
    if settings.cluster.managers.is_empty() {
        let file = sources.file.as_ref().context("without a settings file, set OZONE__CLUSTER__MANAGERS")?;
        let managers = block_on(async { find_managers(&addresses, &token).await.context(FAILED) })?;
        (settings, file_to_update) = (Settings::load(&with_managers(&sources, &managers))?, Some(file));
    }
    ozone_server::keep_new_files_private();
    let joined = as_owner(settings.data_directory(), || block_on(join(&settings, &addresses, &token, &env)))??;
    if let Some(file) = file_to_update {
        write_managers(file, &settings.cluster.managers, &env)?;
    }
    let roles: Vec<&str> = joined.into_iter().map(Role::command).collect();
    let result = match roles.is_empty() {
        true => "This host has already joined the cluster, and its certificates are valid.".to_owned(),
        false => format!("Joined as `{}`, with certificates for {}.", settings.cluster.host, roles.join(", ")),
    };
    TEXT_OUTPUT.line(format_args!("{result}\nTo start this host, {START_ADVICE}."))?;
    super::warn_of_plaintext(&settings)?;
    Ok(ExitCode::SUCCESS)
}

const FAILED: &str = "failed to join the cluster";

/// Obtains the certificates that the host lacks, and returns their roles.
async fn join(settings: &Settings, addresses: &[String], token: &JoinToken, env: &Env) -> Result<Vec<Role>> {
    let certificates = HostCertificates::new(settings, env).context(NO_AUTHORITY)?;
    let joined = certificates.join(addresses, token).await.with_context(|| match settings.is_manager() {
        true => format!("{FAILED} as a manager"),
        false => FAILED.to_owned(),
    })?;
    certificates.fetch_admin().await.context("joined the cluster, but failed to issue the admin's certificate")?;
    Ok(joined)
}

/// The error for a join token on a host with other credentials.
pub(super) const NO_AUTHORITY: &str =
    "a join token cannot be used, because the settings select a shared secret or `cluster.ca_file`";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn printed_command_names_the_same_addresses() {
        for addresses in ["h1:9860", "h1:9860,h2:1", "[::1]:9860,192.0.2.1:19860"] {
            let addresses: Vec<String> = addresses.split(',').map(str::to_owned).collect();
            let command = join_command(&addresses, "TOKEN");
            assert_eq!(parse_hosts(command.split(' ').nth(2).unwrap().trim_matches('\'')).unwrap(), addresses);
        }
        for text in ["", "h1:port", "o3join-secret"] {
            assert!(!parse_hosts(text).unwrap_err().0.contains("secret"), "{text}");
        }
    }
}
