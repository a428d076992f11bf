//! `ozone login`, `logout` and `whoami`: manage the session with which commands authenticate.

mod kerberos;
mod sts;

use std::ffi::OsString;
use std::net::IpAddr;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, Result};
use bytes::Bytes;
use clap::{ArgGroup, Args};
use http::{Request, Response, Uri};
use ozone_client::credentials::{SavedSession, Source, Sources};
use ozone_client::proto::om::v1 as om;
use ozone_common::config::{self, TimeSpan};
use ozone_common::env::Env;
use ozone_common::telemetry::print_stderr;
use ozone_common::{Error, ErrorCode};
use ozone_http_client::{BodyLimit, Client};
use ozone_server::ClientConfig;
use serde_json::json;

use crate::connect::{ClusterArgs, Manager, block_on, readable_settings_file};
use crate::exit::Usage;
use crate::render::{self, Output};

/// LIMIT: maximum size of a gateway's response, of an OIDC token and of the CA file, in bytes.
const TEXT_MAX: usize = 1 << 20;

/// The arguments of `ozone login`.
#[derive(Args, Debug)]
#[command(group(ArgGroup::new("method").required(true).args(["oidc_token", "kerberos", "ldap"])))]
pub struct Login {
    /// URL of an S3 gateway for --oidc-token and --ldap, or of WebHDFS for --kerberos, such as https://s3.example:9879
    #[arg(value_name = "URL", env = "OZONE_LOGIN_URL", value_parser = parse_gateway)]
    gateway: Uri,
    /// Log in with the OpenID Connect token in this file; `-` reads stdin
    #[arg(long, value_name = "FILE")]
    oidc_token: Option<PathBuf>,
    /// Log in with the Kerberos ticket from `kinit`; the session lasts 24 hours
    #[arg(long)]
    kerberos: bool,
    /// Log in as this user of the LDAP directory; asks for the password, or reads a line from stdin
    #[arg(long, value_name = "USER")]
    ldap: Option<String>,
    /// Duration of an OpenID Connect or LDAP session, from 15min to 12h
    #[arg(long, value_name = "DURATION", default_value = "1h", conflicts_with = "kerberos")]
    duration: TimeSpan,
    /// File with CA certificates to trust for the gateway, in addition to the system's and the cluster's
    #[arg(long, env = "AWS_CA_BUNDLE", value_name = "FILE")]
    ca_bundle: Option<OsString>,
    /// File with the cluster's root certificates [default: the `client.ca_file` setting]
    #[arg(long, env = "OZONE_CA_FILE", value_name = "FILE")]
    ca_file: Option<OsString>,
    /// Settings file [default: /etc/ozone/ozone.toml, if it is readable]
    #[arg(long, env = "OZONE_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// Timeout for the request to the gateway
    #[arg(long, value_name = "DURATION", default_value = "30s")]
    timeout: TimeSpan,
}

/// The arguments of `ozone logout`.
#[derive(Args, Debug)]
pub struct Logout {
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// The arguments of `ozone whoami`.
#[derive(Args, Debug)]
pub struct Whoami {
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Parses a gateway's URL. A login carries secrets in both directions, so plain HTTP is accepted only on loopback.
fn parse_gateway(text: &str) -> Result<Uri, &'static str> {
    let url: Uri = text.parse().map_err(|_| "expected a URL such as https://s3.example:9879")?;
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    let is_loopback = host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback());
    match url.scheme_str() {
        _ if url.path() != "/" || url.query().is_some() || text.contains('@') => Err("expected https://HOST[:PORT]"),
        Some("https") => Ok(url),
        Some("http") if is_loopback => Ok(url),
        _ => Err("the URL must start with https://, unless the gateway is on this machine"),
    }
}

/// A gateway that issues sessions.
struct Gateway {
    url: Uri,
    client: Client,
}

impl Gateway {
    async fn send(&self, request: Request<Bytes>) -> Result<Response<Bytes>> {
        let unreachable = |error| Error::new(ErrorCode::Unavailable, format!("cannot reach {}: {error}", self.url));
        Ok(self.client.send(request).await.map_err(unreachable)?)
    }
}

fn session_file() -> Result<PathBuf> {
    Ok(Sources::of_process().session_file().ok_or_else(|| Usage("set HOME or OZONE_SESSION_FILE".into()))?)
}

impl Login {
    /// Runs the command.
    pub fn run(self) -> Result<ExitCode> {
        let path = session_file()?;
        let mut client = Client::new(self.timeout.duration(), BodyLimit::Reject(TEXT_MAX));
        let given = |file: Option<OsString>| file.filter(|file| !file.is_empty()).map(PathBuf::from);
        let cluster_ca = match given(self.ca_file) {
            None => ClientConfig::load(&config::Sources::of_process(readable_settings_file(self.config)))?.ca_file,
            file => file,
        };
        let mut pems = Vec::new();
        for file in given(self.ca_bundle).into_iter().chain(cluster_ca) {
            let pem = ozone_common::text::read_file(&file, TEXT_MAX as u64);
            pems.push(pem.with_context(|| format!("failed to read `{}`", file.display()))?);
        }
        if !pems.is_empty() {
            client = client.with_extra_ca(pems.join("\n").as_bytes())?;
        }
        let gateway = Gateway { url: self.gateway, client };
        let (user, session) = match sts::form(self.oidc_token.as_deref(), self.ldap.as_deref())? {
            Some(form) => block_on(sts::login(&gateway, &form, self.duration.duration()))?,
            None => kerberos::login(&gateway)?,
        };
        session.write(&path)?;
        render::TEXT_OUTPUT.line(format_args!("logged in as {}", render::name(user.as_bytes())))?;
        match Sources::of_process().load().map(|loaded| loaded.source) {
            Ok(Source::Login(_)) => {}
            Ok(source) => print_stderr(format_args!("warning: commands use {source} instead of this session")),
            Err(error) => print_stderr(format_args!("warning: commands cannot use this session: {error}")),
        }
        Ok(ExitCode::SUCCESS)
    }
}

impl Logout {
    /// Runs the command.
    pub fn run(self) -> Result<ExitCode> {
        let path = session_file()?;
        let disk = Env::system().disk;
        if !disk.exists(&path) {
            render::TEXT_OUTPUT.line("not logged in")?;
            return Ok(ExitCode::SUCCESS);
        }
        // A file that cannot be read as a session is left alone, because the variable may name an unrelated file.
        let session = SavedSession::read(&path)?;
        // ORDER: the file goes first, so that an unreachable cluster does not leave the session on this machine.
        disk.remove_file(&path).with_context(|| format!("failed to remove `{}`", path.display()))?;
        if let Some(SavedSession::DelegationToken(token)) = session {
            let credential = ozone_client::credentials::delegation_token(&token);
            let request = om::CancelToken { identifier: token.identifier, password: token.password };
            let cancelled = self.cluster.with_credential(credential, Source::Login(path)).run(
                Manager::Om,
                None,
                async |connection| match connection.client.cancel_token(&connection.context(), request).await {
                    // The token has already expired or was cancelled.
                    Ok(_) | Err(Error { code: ErrorCode::Unauthenticated | ErrorCode::InvalidToken, .. }) => Ok(()),
                    Err(error) => Err(error.into()),
                },
            );
            cancelled.context("removed the session, but failed to cancel its delegation token")?;
        }
        render::TEXT_OUTPUT.line("logged out")?;
        Ok(ExitCode::SUCCESS)
    }
}

impl Whoami {
    /// Runs the command.
    pub fn run(self) -> Result<ExitCode> {
        let (caller, source) = self.cluster.run(Manager::Om, None, async |connection| {
            let caller = connection.client.get_caller(&connection.context(), om::GetCaller {}).await?;
            Ok((caller, connection.credential_source().to_owned()))
        })?;
        let om::CallerInfo { user, groups, admin, expires_ms, real_user, unconfirmed_groups } = caller;
        let expires = render::optional_time(expires_ms);
        let real_user = Some(real_user).filter(|name| !name.is_empty());
        let value = json!({
            "user": user, "groups": groups, "admin": admin, "credential": source, "expires": expires,
            "realUser": real_user, "unconfirmedGroups": unconfirmed_groups,
        });
        let fields = [
            ("User", Some(user)),
            ("Real user", real_user),
            ("Groups", Some(groups.join(", "))),
            ("Unconfirmed groups", Some(unconfirmed_groups.join(", ")).filter(|names| !names.is_empty())),
            ("Admin", Some(if admin { "yes" } else { "no" }.to_owned())),
            ("Credential", Some(source)),
            ("Expires", expires),
        ];
        let fields = fields.into_iter().filter_map(|(name, text)| Some((name, render::name(text?.as_bytes()))));
        self.output.show(&value, || render::pairs(fields))?;
        Ok(ExitCode::SUCCESS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_plain_http_only_on_loopback() {
        for (url, is_accepted) in [
            ("https://s3.example:9879", true),
            ("https://s3.example/", true),
            ("http://localhost:9878", true),
            ("http://127.0.0.1:9878", true),
            ("http://[::1]:9878", true),
            ("http://s3.example", false),
            ("http://localhost.example", false),
            ("https://bob@s3.example", false),
            ("https://s3.example/path", false),
            ("s3.example:9879", false),
            ("", false),
        ] {
            assert_eq!(parse_gateway(url).is_ok(), is_accepted, "{url}");
        }
    }
}
