//! Validates the settings of a Hadoop-compatible KMS.

use std::net::IpAddr;
use std::path::PathBuf;

use http::Uri;
use ozone_common::Error;

use crate::kerberos::KerberosLogin;
use crate::settings::{Impersonation, Settings};

/// The location of a KMS, and how the role identifies itself there.
pub(crate) struct Endpoint {
    /// The host and port, for messages.
    pub address: String,
    /// The URL of the service without a query, such as `https://kms:9600/kms`.
    pub root: String,
    /// The query that every request includes, such as `user.name=ozone`.
    pub query: Option<String>,
    pub impersonation: Impersonation,
    pub files: CredentialFiles,
    pub kerberos: Option<KerberosLogin>,
    is_https: bool,
    is_loopback: bool,
}

/// The files with the role's credentials for the KMS.
#[derive(Clone)]
pub(crate) struct CredentialFiles {
    pub ca: Option<PathBuf>,
    /// The client certificate and its key.
    pub identity: Option<(PathBuf, PathBuf)>,
    pub token: Option<(TokenKind, PathBuf)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum TokenKind {
    Bearer,
    Delegation,
}

/// Rejects the settings that only a KMS server uses.
pub(super) fn reject_server_settings(settings: &Settings) -> Result<(), Error> {
    let has_token = settings.bearer_token_file.is_some() || settings.delegation_token_file.is_some();
    let has_login = settings.keytab.is_some() || !settings.principal.is_empty();
    if has_token || has_login || has_tls_files(settings) || settings.impersonation == Impersonation::Always {
        return Err(Error::invalid("s3.kms: must be the URL of a server, because other s3.kms_* settings are set"));
    }
    Ok(())
}

fn is_loopback(host: &str) -> bool {
    let host = host.trim_matches(['[', ']']);
    host.eq_ignore_ascii_case("localhost") || host.parse().is_ok_and(|ip: IpAddr| ip.to_canonical().is_loopback())
}

fn has_tls_files(settings: &Settings) -> bool {
    settings.ca_file.is_some() || settings.client_certificate.is_some() || settings.client_key.is_some()
}

impl CredentialFiles {
    fn new(settings: &Settings) -> Result<Self, Error> {
        if settings.client_certificate.is_some() != settings.client_key.is_some() {
            return Err(Error::invalid("s3.kms_client_certificate and s3.kms_client_key must be set together"));
        }
        let bearer = settings.bearer_token_file.clone().map(|path| (TokenKind::Bearer, path));
        let delegation = settings.delegation_token_file.clone().map(|path| (TokenKind::Delegation, path));
        if bearer.is_some() && delegation.is_some() {
            return Err(Error::invalid("s3.kms_bearer_token_file and s3.kms_delegation_token_file cannot both be set"));
        }
        let identity = settings.client_certificate.clone().zip(settings.client_key.clone());
        Ok(Self { ca: settings.ca_file.clone(), identity, token: bearer.or(delegation) })
    }

    fn has_delegation_token(&self) -> bool {
        matches!(self.token, Some((TokenKind::Delegation, _)))
    }
}

impl Endpoint {
    /// Parses `s3.kms` as a URL, or as a key provider URI of Hadoop such as `kms://https@HOST:PORT/kms`.
    pub(super) fn new(settings: &Settings) -> Result<Self, Error> {
        let url = match settings.location.strip_prefix("kms://").and_then(|rest| rest.split_once('@')) {
            Some((scheme, rest)) => format!("{scheme}://{rest}"),
            None => settings.location.clone(),
        };
        let invalid = || {
            Error::invalid(
                "s3.kms: must be `file:/PATH` for a key file, or `https://HOST:PORT/kms` or `http://HOST:PORT/kms` \
                 with one host for a Hadoop KMS",
            )
        };
        let uri: Uri = url.parse().map_err(|_| invalid())?;
        let (Some(scheme @ ("http" | "https")), Some(host)) = (uri.scheme_str(), uri.host()) else {
            return Err(invalid());
        };
        let address = uri.authority().and_then(|authority| authority.as_str().rsplit('@').next()).unwrap_or(host);
        if host.is_empty() || address.contains([';', ',']) {
            return Err(invalid());
        }
        let is_https = scheme == "https";
        let files = CredentialFiles::new(settings)?;
        if !is_https && has_tls_files(settings) {
            return Err(Error::invalid(
                "s3.kms: must be an `https://` URL, because a CA file or client certificate is set",
            ));
        }
        let kerberos = KerberosLogin::new(settings, host)?;
        let query = uri.query().or((files.token.is_none() && kerberos.is_none()).then_some("user.name=ozone"));
        let has_fixed_user =
            query.is_some_and(|query| query.split('&').any(|pair| pair.to_lowercase().starts_with("doas=")));
        if settings.impersonation == Impersonation::Always && (has_fixed_user || files.has_delegation_token()) {
            return Err(Error::invalid(
                "s3.kms_impersonation: cannot be `always` with a delegation token or with `doAs` in the URL, because \
                 the KMS would ignore the user",
            ));
        }
        Ok(Self {
            address: address.to_owned(),
            root: format!("{scheme}://{address}{}", uri.path().trim_end_matches('/')),
            query: query.map(str::to_owned),
            impersonation: if has_fixed_user { Impersonation::Never } else { settings.impersonation },
            files,
            kerberos,
            is_https,
            is_loopback: is_loopback(host),
        })
    }

    pub(super) fn has_presumed_proxy_user(&self) -> bool {
        self.impersonation == Impersonation::Auto
            && !self.is_https
            && self.files.token.is_none()
            && self.kerberos.is_none()
    }

    pub(super) fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if !self.is_https && !self.is_loopback {
            warnings.push("s3.kms: data keys and tokens travel unencrypted; use an `https://` URL".to_owned());
        }
        if self.files.has_delegation_token() && self.impersonation == Impersonation::Auto {
            let text = "s3.kms_delegation_token_file: the KMS applies key ACLs to the token's owner, not to S3 users; \
                        set s3.kms_impersonation to `never` to confirm this";
            warnings.push(text.to_owned());
        }
        warnings
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_urls_and_key_provider_uris() {
        for (location, root, warnings) in [
            ("https://kms:9600/kms/", "https://kms:9600/kms", 0),
            ("kms://https@kms:9600/kms", "https://kms:9600/kms", 0),
            ("http://[::1]:9600/kms?user.name=a", "http://[::1]:9600/kms", 0),
            ("http://kms/kms", "http://kms/kms", 1),
        ] {
            let endpoint = Endpoint::new(&Settings { location: location.into(), ..Settings::default() }).unwrap();
            assert_eq!((&*endpoint.root, endpoint.warnings().len()), (root, warnings));
        }
    }
}
