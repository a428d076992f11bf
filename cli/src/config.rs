//! `ozone config`: prints the default settings and validates settings files.

use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Result;
use clap::{Args, Subcommand};
use ozone_common::config::{Definition, Sources, render};
use ozone_server::Settings;

/// The arguments of `ozone config`.
#[derive(Args, Debug)]
pub struct Config {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Print a settings file that describes every setting and shows its default, commented out
    Default,
    /// Validate a settings file
    ///
    /// Also applies the `OZONE__SECTION__KEY` environment variables, as a role does at startup.
    Check {
        /// Settings file to validate, in TOML
        file: PathBuf,
    },
}

const SERVER_SOURCE: &str = include_str!("../../libs/server/src/settings.rs");
const CLIENT_SOURCE: &str = include_str!("../../clients/rust/src/config.rs");

/// The struct that defines each section, and the source file whose doc comments describe the section's settings.
const DEFINITIONS: &[Definition<'static>] = &[
    Definition { section: "", name: "Settings", source: SERVER_SOURCE },
    Definition { section: "cluster", name: "ClusterConfig", source: SERVER_SOURCE },
    Definition {
        section: "security",
        name: "SecurityConfig",
        source: include_str!("../../libs/common/src/config/mod.rs"),
    },
    Definition {
        section: "telemetry",
        name: "TelemetryConfig",
        source: include_str!("../../libs/telemetry/src/log.rs"),
    },
    Definition { section: "limits", name: "Limits", source: include_str!("../../libs/rpc/src/rate_limit/config.rs") },
    Definition { section: "om", name: "Config", source: include_str!("../../om/src/config.rs") },
    Definition { section: "scm", name: "Config", source: include_str!("../../scm/src/config.rs") },
    Definition { section: "datanode", name: "Config", source: include_str!("../../datanode/src/config.rs") },
    Definition { section: "s3", name: "Config", source: include_str!("../../s3-gateway/src/config.rs") },
    Definition { section: "s3.oidc", name: "Oidc", source: include_str!("../../s3-gateway/src/sts/config.rs") },
    Definition { section: "s3.client", name: "Tuning", source: CLIENT_SOURCE },
    Definition { section: "fs", name: "Config", source: include_str!("../../fs-gateway/src/config.rs") },
    Definition { section: "fs.kerberos", name: "Config", source: include_str!("../../libs/gssapi/src/config.rs") },
    Definition { section: "fs.client", name: "Tuning", source: CLIENT_SOURCE },
    Definition { section: "client", name: "ClientConfig", source: SERVER_SOURCE },
    Definition { section: "client.tuning", name: "Tuning", source: CLIENT_SOURCE },
];

/// Sections that are omitted from the output because only `ozone dev` writes them.
const HIDDEN: [&str; 1] = ["dev"];

const HEADER: &str = "\
# O3 settings. Each role reads its own section and the shared sections, so one file can serve all roles.
# Each setting below is commented out and shows its default value.
# A size is a number of bytes or a string such as \"256MiB\".
# A duration is a number of seconds or a string such as \"1500ms\".
# An environment variable such as OZONE__OM__RPC_BIND overrides `rpc_bind` in `[om]`, and `--set` overrides both.

";

impl Config {
    /// Runs the command.
    pub fn run(&self) -> Result<ExitCode> {
        match &self.command {
            Command::Default => {
                let text = default_file()?;
                io::stdout().write_all(text.as_bytes())?;
            }
            Command::Check { file } => {
                for warning in Settings::load(&Sources::of_process(Some(file.clone())))?.check()? {
                    writeln!(io::stderr(), "warning: {warning}")?;
                }
                writeln!(io::stdout(), "{} is valid", file.display())?;
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

/// Returns the text that `ozone config default` prints.
pub fn default_file() -> Result<String> {
    Ok(HEADER.to_owned() + &render(&Settings::default(), DEFINITIONS, &HIDDEN)?)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use ozone_common::config::parse;

    use super::*;

    #[test]
    fn default_file_documents_every_setting_with_its_default() {
        let text = default_file().unwrap();
        let read = |text: &str| parse::<Settings>(Path::new("ozone.toml"), text).unwrap();
        assert_eq!(read(&text), Settings::default(), "the printed file must not change any setting");
        let is_setting = |line: &&str| line.starts_with('#') && !line.starts_with("# ") && line.contains(" = ");
        assert!(text.lines().filter(is_setting).count() > 60, "{text}");
        let uncommented: String = text
            .lines()
            .map(|line| if is_setting(&line) { &line[1..] } else { line })
            .flat_map(|line| [line, "\n"])
            .collect();
        assert_eq!(read(&uncommented), Settings::default(), "each printed value must be the default");
        assert!(!text.contains("security_enabled") && !text.contains("[dev]"), "{text}");
    }
}
