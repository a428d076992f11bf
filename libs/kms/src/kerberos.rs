//! Authenticates the role to a KMS with SPNEGO (RFC 4559).

use std::fs::File;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use http::HeaderValue;
use ozone_common::Error;
use ozone_gssapi::{ClientCredentials, Initiator, Mechanism};

use crate::settings::Settings;

/// The role's Kerberos login, and the service that it requests tickets for.
#[derive(Clone)]
pub(crate) struct KerberosLogin {
    credentials: ClientCredentials,
    service: String,
}

impl KerberosLogin {
    /// Returns the login for the KMS at `host`, or `None` if the settings have no keytab.
    pub fn new(settings: &Settings, host: &str) -> Result<Option<Self>, Error> {
        let path = match (&settings.keytab, settings.principal.is_empty()) {
            (None, true) => return Ok(None),
            (Some(path), false) => path.clone(),
            _ => return Err(Error::invalid("s3.kms_keytab and s3.kms_principal must be set together")),
        };
        if settings.bearer_token_file.is_some() || settings.delegation_token_file.is_some() {
            return Err(Error::invalid("s3.kms_keytab and a token file for the KMS cannot both be set"));
        }
        let credentials = ClientCredentials::Keytab { path, principal: settings.principal.clone() };
        Ok(Some(Self { credentials, service: format!("HTTP@{host}") }))
    }

    /// Checks that the keytab is readable, without contacting the KDC. Blocks on disk I/O.
    pub fn check_keytab(&self) -> Result<(), Error> {
        let ClientCredentials::Keytab { path, .. } = &self.credentials else { return Ok(()) };
        let opened = File::open(path).map(drop);
        opened.map_err(|error| Error::invalid(format!("s3.kms_keytab `{}`: {error}", path.display())))
    }

    /// Returns the `Authorization` header for one request. The server refuses a token that it has seen before.
    pub async fn authorization(&self) -> Result<HeaderValue, String> {
        let Self { credentials, service } = self.clone();
        let start = move || Initiator::start(Mechanism::Spnego, &service, &credentials).map(|(_, token)| token);
        let started = tokio::task::spawn_blocking(start).await.map_err(|panic| panic.to_string())?;
        let token = BASE64_STANDARD.encode(started.map_err(|error| error.to_string())?);
        let mut value = HeaderValue::try_from(format!("Negotiate {token}")).map_err(|error| error.to_string())?;
        value.set_sensitive(true);
        Ok(value)
    }
}
