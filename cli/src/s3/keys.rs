//! Finds the keys for another S3 endpoint where AWS's programs take theirs.

use std::process::{Command, Stdio};
use std::sync::Arc;

use anyhow::{Context, Result, anyhow, ensure};
use ozone_client::credentials::Sources;
use ozone_s3_copy::{Access, Credentials};
use serde::Deserialize;

use crate::exit::Usage;

/// Where the keys of one store are.
#[derive(Clone)]
pub struct KeySource {
    /// Starts the names of the variables, such as `SOURCE` in `SOURCE_ACCESS_KEY_ID`.
    pub prefix: &'static str,
    /// The AWS profile that replaces the variables.
    pub profile: Option<String>,
    /// The option or variable that names a profile.
    pub option: &'static str,
}

/// What a `credential_process` prints (AWS SDKs and Tools Reference Guide, "Process credential provider").
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Printed {
    access_key_id: String,
    secret_access_key: String,
    session_token: Option<String>,
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Runs the user's own command line. The errors omit its output, which has a secret.
fn run_process(line: &str) -> Result<Credentials> {
    let output = Command::new("sh").args(["-c", line]).stdin(Stdio::inherit()).stderr(Stdio::inherit()).output()?;
    ensure!(output.status.success(), "it ended with {}", output.status);
    let printed: Printed = serde_json::from_slice(&output.stdout)
        .map_err(|_| anyhow!("it did not print JSON with AccessKeyId and SecretAccessKey"))?;
    let Printed { access_key_id: access_key, secret_access_key: secret_key, session_token } = printed;
    Ok(Credentials { access_key, secret_key, session_token })
}

impl KeySource {
    /// Returns the source of the keys for O3.
    pub fn own() -> Self {
        let profile = variable("AWS_PROFILE").unwrap_or_else(|| "default".to_owned());
        Self {
            prefix: "AWS",
            profile: variable("AWS_ACCESS_KEY_ID").is_none().then_some(profile),
            option: "AWS_PROFILE",
        }
    }

    /// Returns the current keys.
    pub fn read(&self) -> Result<Credentials> {
        let Self { prefix, profile, option } = self;
        let names = ["ACCESS_KEY_ID", "SECRET_ACCESS_KEY", "SESSION_TOKEN"].map(|name| format!("{prefix}_{name}"));
        let keys = match profile {
            Some(profile) => Sources::of_process().profile_keys(profile)?,
            None => names.each_ref().map(|name| variable(name)),
        };
        if let [Some(access_key), Some(secret_key), session_token] = keys {
            return Ok(Credentials { access_key, secret_key, session_token });
        }
        if let Some(name) = profile
            && let Some(line) = Sources::of_process().profile_process(name)?
        {
            return run_process(&line).with_context(|| format!("the credential_process of profile `{name}` failed"));
        }
        let problem =
            profile.as_ref().map_or("keys are missing".to_owned(), |it| format!("profile `{it}` has no keys"));
        Err(Usage(format!("{problem}; set {} and {}, or {option}", names[0], names[1])).into())
    }

    /// Returns the access with these keys, which are read again when they have expired.
    pub fn into_access(self) -> Result<Access> {
        let credentials = Some(self.read()?);
        let renew = move || self.read().map_err(|error| format!("{error:#}"));
        Ok(Access { credentials, renew: Some(Arc::new(renew)), ..Access::default() })
    }
}
