//! `ozone sh token`: manages delegation tokens, which it stores in a credentials file that Hadoop clients can read.

use std::collections::BTreeSet;
use std::net::ToSocketAddrs;
use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::{Args, Subcommand};
use ozone_client::proto::om::v1 as om;
use ozone_common::Error;
use ozone_common::delegation::{
    HDFS_KIND, Identifier, SWEBHDFS_KIND, Token, WEBHDFS_KIND, decode_credentials, encode_credentials,
};
use ozone_common::peer::write_private;
use serde_json::json;

use crate::apache::shell::Report;
use crate::connect::{ClusterArgs, Manager};
use crate::render::{self, Output};

/// The subcommands of `ozone sh token`.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Get a delegation token and write it to a credentials file
    ///
    /// The token is valid for 24 hours. To use it, set HADOOP_TOKEN_FILE_LOCATION to the file's path.
    Get {
        /// Gateway URIs as clients use them: hdfs://, ofs:// or [s]webhdfs://, with HOST:PORT or a name service
        #[arg(required = true, value_name = "URI")]
        gateways: Vec<String>,
        /// User who may renew the token, or '' to forbid renewal [default: the token's owner]
        #[arg(short, long, value_name = "USER")]
        renewer: Option<String>,
        #[command(flatten)]
        file: TokenFile,
    },
    /// Renew a token for another 24 hours, up to 7 days in total (renewer only)
    Renew(TokenFile),
    /// Cancel a token (owner or renewer only)
    Cancel(TokenFile),
    /// Cancel all tokens of a user, including Kerberos logins (that user or an admin only)
    CancelAll {
        /// User whose tokens to cancel [default: the current user]
        #[arg(short, long, value_name = "USER")]
        user: Option<String>,
    },
    /// Print a token's details and its secret value for the `delegation` parameter of WebHDFS
    Print(TokenFile),
}

// The option that names the credentials file.
#[derive(Args, Debug)]
pub struct TokenFile {
    /// Path of the Hadoop credentials file
    #[arg(short = 't', long = "token", value_name = "FILE", default_value = "ozone.token")]
    path: PathBuf,
}

impl Command {
    /// Runs the command.
    pub fn run(self, cluster: &ClusterArgs, output: Output) -> Result<()> {
        match self {
            Self::Get { gateways, renewer, file } => {
                let services = services(&gateways)?;
                let issued = cluster.run(Manager::Om, None, |connection| async move {
                    let request = om::IssueToken { renewer: connection.user_or_own(renewer).await?, login: false };
                    Ok(connection.client.issue_token(&connection.context(), request).await?)
                })?;
                file.write(&issued, services)?;
                file.show_expiry(output, issued.expires_ms)
            }
            Self::Renew(file) => {
                let Token { identifier, password, .. } = file.read()?;
                let renewed = cluster.run(Manager::Om, None, |connection| async move {
                    Ok(connection
                        .client
                        .renew_token(&connection.context(), om::RenewToken { identifier, password })
                        .await?)
                })?;
                file.show_expiry(output, renewed.expires_ms)
            }
            Self::Cancel(file) => {
                let Token { identifier, password, .. } = file.read()?;
                cluster.run(Manager::Om, None, |connection| async move {
                    Ok(connection
                        .client
                        .cancel_token(&connection.context(), om::CancelToken { identifier, password })
                        .await?)
                })?;
                Ok(Report::TokenCanceled.print_or(output, format!("token in {} canceled", file.path.display()))?)
            }
            Self::CancelAll { user } => cluster.run(Manager::Om, None, async |connection| {
                let request = om::CancelUserTokens { user: connection.user_or_own(user).await? };
                let mut count = 0;
                loop {
                    let page = connection.client.cancel_user_tokens(&connection.context(), request.clone()).await?;
                    count += page.count;
                    if !page.truncated {
                        return Ok(output.show(&json!({ "canceled": count }), || format!("tokens canceled: {count}"))?);
                    }
                }
            }),
            Self::Print(file) => print(output, &file.read()?),
        }
    }
}

impl TokenFile {
    /// Writes the same token once for each service.
    fn write(&self, issued: &om::DelegationToken, services: Services) -> Result<()> {
        let tokens = services.into_iter().map(|(kind, service)| Token {
            identifier: issued.identifier.clone(),
            password: issued.password.clone(),
            kind: kind.into(),
            service,
        });
        Ok(write_private(&self.path, &encode_credentials(&tokens.collect::<Vec<_>>()))?)
    }

    /// Reads the first HDFS or WebHDFS token in the file.
    fn read(&self) -> Result<Token> {
        let error_context = || format!("cannot read a delegation token from `{}`", self.path.display());
        let tokens =
            decode_credentials(&std::fs::read(&self.path).with_context(error_context)?).with_context(error_context)?;
        tokens
            .into_iter()
            .find(|token| [HDFS_KIND, WEBHDFS_KIND, SWEBHDFS_KIND].contains(&token.kind.as_str()))
            .with_context(error_context)
    }

    fn show_expiry(&self, output: Output, expires_ms: u64) -> Result<()> {
        let until = render::time(expires_ms);
        let text = || format!("the token in {} is valid until {until}", self.path.display());
        Ok(output.show(&json!({ "expiryDate": until }), text)?)
    }
}

fn print(output: Output, token: &Token) -> Result<()> {
    let identifier = Identifier::decode(&token.identifier)?;
    let fields = [
        ("owner", render::name(identifier.owner.as_bytes())),
        ("renewer", render::name(identifier.renewer.as_bytes())),
        ("realUser", render::name(Identifier::real_user(&token.identifier)?.as_bytes())),
        ("issueDate", render::time(identifier.issued_ms)),
        ("maxDate", render::time(identifier.expires_max_ms)),
        ("urlString", token.to_url_string()),
    ];
    let value: serde_json::Value = fields.iter().cloned().collect();
    Ok(output.show(&value, || render::pairs(fields))?)
}

/// The pairs of token kind and service name under which Hadoop clients look up a token.
type Services = BTreeSet<(&'static str, String)>;

fn services(gateways: &[String]) -> Result<Services> {
    let mut services = Services::new();
    for uri in gateways {
        let (kind, scheme, rest) = match uri.split_once("://") {
            Some(("hdfs" | "ofs", rest)) => (HDFS_KIND, "hdfs", rest),
            Some(("webhdfs" | "http", rest)) => (WEBHDFS_KIND, "webhdfs", rest),
            Some(("swebhdfs" | "https", rest)) => (SWEBHDFS_KIND, "swebhdfs", rest),
            _ => {
                return Err(
                    Error::invalid(format!("invalid URI `{uri}`: expected hdfs, ofs, webhdfs or swebhdfs")).into()
                );
            }
        };
        let authority = rest.split('/').next().unwrap_or_default();
        // The jar connects to the gateway on a host that is named with the OM's port.
        if uri.starts_with("ofs:")
            && let Some(host) = authority.strip_suffix(":9862")
        {
            services.extend(self::services(&[format!("ofs://{host}:8021")])?);
        }
        if authority.contains(':') {
            // By default the Java client looks up a token by IP address, and other clients by host name.
            let addresses = authority.to_socket_addrs().with_context(|| format!("cannot resolve `{authority}`"))?;
            services.extend(addresses.map(|address| (kind, address.to_string())));
            services.insert((kind, authority.to_owned()));
        } else {
            services.insert((kind, format!("ha-{scheme}:{authority}")));
        }
    }
    Ok(services)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn service_names_match_client_lookups() {
        for (uri, kind, service) in [
            ("ofs://10.0.0.1:8021/vol1", HDFS_KIND, "10.0.0.1:8021"),
            ("hdfs://lake", HDFS_KIND, "ha-hdfs:lake"),
            ("swebhdfs://lake", SWEBHDFS_KIND, "ha-swebhdfs:lake"),
            ("http://10.0.0.1:14000", WEBHDFS_KIND, "10.0.0.1:14000"),
        ] {
            assert_eq!(services(&[uri.to_owned()]).unwrap(), Services::from([(kind, service.to_owned())]));
        }
        assert!(services(&["ofs://10.0.0.1:9862".to_owned()]).unwrap().contains(&(HDFS_KIND, "10.0.0.1:8021".into())));
        assert!(services(&["s3://lake".to_owned()]).is_err());
    }
}
