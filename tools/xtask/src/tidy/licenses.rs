//! Applies the license and crate lists of `deny.toml`, so that `./test` needs neither cargo-deny nor a network.

use anyhow::{Context as _, Result};
use serde::Deserialize;
use spdx::{Expression, ParseError, ParseMode};

use super::Metadata;

/// The parts of `deny.toml` that this check reads.
#[derive(Deserialize)]
struct Policy {
    licenses: Licenses,
    bans: Bans,
}

#[derive(Deserialize)]
struct Licenses {
    allow: Vec<String>,
}

#[derive(Deserialize)]
struct Bans {
    deny: Vec<Ban>,
}

#[derive(Deserialize)]
struct Ban {
    #[serde(rename = "crate")]
    name: String,
    reason: String,
}

/// Returns one finding for each package that is banned or has no allowed license.
pub(super) fn check(metadata: &Metadata) -> Result<Vec<String>> {
    let text = std::fs::read_to_string(metadata.workspace_root.join("deny.toml")).context("read deny.toml")?;
    let policy: Policy = toml::from_str(&text).context("parse deny.toml")?;
    let mut findings = Vec::new();
    for package in &metadata.packages {
        let label = format!("{} {}", package.name, package.version);
        match package.license.as_deref().map(|license| (license, is_allowed(license, &policy.licenses.allow))) {
            None => findings.push(format!("{label} declares no license")),
            Some((_, Ok(true))) => {}
            Some((license, Ok(false))) => findings.push(format!("{label}: deny.toml does not allow `{license}`")),
            Some((license, Err(error))) => findings.push(format!("{label}: invalid `{license}`: {}", error.reason)),
        }
        if let Some(ban) = policy.bans.deny.iter().find(|ban| ban.name == package.name) {
            findings.push(format!("{} must not be used: {}", ban.name, ban.reason));
        }
    }
    Ok(findings)
}

/// Returns whether the allowed licenses satisfy an SPDX expression. Lax parsing accepts the `/` that old manifests
/// write for `OR`. Exceptions (`WITH ...`) are ignored, because they only add permissions.
fn is_allowed(expression: &str, allowed: &[String]) -> Result<bool, ParseError> {
    let expression = Expression::parse_mode(expression, ParseMode::LAX)?;
    Ok(expression
        .evaluate(|required| required.license.id().is_some_and(|id| allowed.iter().any(|name| name == id.name))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn evaluates_spdx_expressions() {
        let allowed = ["MIT", "Apache-2.0", "Unicode-3.0"].map(String::from);
        for (expression, expected) in [
            ("MIT", Some(true)),
            ("GPL-3.0-only", Some(false)),
            ("GPL-3.0-only OR MIT", Some(true)),
            ("MIT AND GPL-3.0-only", Some(false)),
            ("MIT/Apache-2.0", Some(true)),
            ("(MIT OR Apache-2.0) AND Unicode-3.0", Some(true)),
            ("MIT OR Apache-2.0 AND GPL-2.0-only", Some(true)),
            ("(MIT OR Apache-2.0) AND GPL-2.0-only", Some(false)),
            ("Apache-2.0 WITH LLVM-exception", Some(true)),
            ("SSPL-1.0 WITH LLVM-exception", Some(false)),
            ("", None),
            ("MIT OR", None),
            ("(MIT", None),
            ("MIT)", None),
            ("MIT Apache-2.0", None),
        ] {
            assert_eq!(is_allowed(expression, &allowed).ok(), expected, "{expression}");
        }
    }
}
