//! `ozone s3`: manages S3 credentials, identity policies, users and groups, and imports buckets.

pub mod identity;
pub mod import;
pub mod keys;
mod policy;
mod unknown;
mod user;

use std::process::ExitCode;

use anyhow::Result;
use clap::{Args, Subcommand};
use ozone_client::proto::om::v1 as om;
use ozone_common::config::TimeSpan;
use ozone_common::env::{Clock, SystemClock};
use serde::Serialize;

use crate::apache::shell::Report;
use crate::batch::BatchArgs;
use crate::connect::{ClusterArgs, Manager};
use crate::render::{self, Output};

/// The arguments of `ozone s3`.
#[derive(Args, Debug)]
pub struct S3 {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    pub output: Output,
    #[command(flatten)]
    pub batch: BatchArgs,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Print a user's S3 access key and secret, creating the secret if none exists
    #[command(visible_aliases = ["getSecret", "get-secret"])]
    Getsecret {
        /// User whose credentials to print [default: the current user]
        #[arg(short, long = "user", value_name = "USER")]
        user: Option<String>,
        /// Print the credentials as shell `export` commands
        #[arg(short, long, conflicts_with = "json")]
        export: bool,
    },
    /// Set a user's S3 secret, replacing the current one
    #[command(visible_alias = "set-secret")]
    Setsecret {
        /// User whose secret to set [default: the current user]
        #[arg(short, long = "user", value_name = "USER")]
        user: Option<String>,
        /// New secret: 8 to 128 printable ASCII characters, without spaces
        #[arg(short, long, alias = "secretKey")]
        secret: String,
        /// Print the credentials as shell `export` commands
        #[arg(short, long, conflicts_with = "json")]
        export: bool,
    },
    /// Revoke a user's S3 secret and all of their additional access keys, also in tenants
    ///
    /// The gateways then reject requests that are signed with these credentials.
    #[command(visible_alias = "revokeSecret")]
    Revokesecret {
        /// User whose credentials to revoke [default: the current user]
        #[arg(short, long = "user", value_name = "USER")]
        user: Option<String>,
        /// Ignored, because the command never prompts; accepted for compatibility with Apache Ozone
        #[arg(short, hide = true)]
        y: bool,
    },
    /// Manage a user's additional access keys, each of which can be revoked separately
    #[command(subcommand, name = "accesskey", visible_alias = "access-key")]
    AccessKey(AccessKey),
    /// Manage identity policies, which define what users and groups may do over S3
    ///
    /// A user with policies may do only what they allow. A user without policies has full access to their own buckets.
    #[command(subcommand)]
    Policy(policy::Command),
    /// Manage groups of S3 users
    #[command(subcommand)]
    Group(identity::Group),
    /// List, suspend and delete users
    #[command(subcommand)]
    User(user::Command),
    /// Copy buckets from another S3 store, with their versions, tags, locks and settings
    ///
    /// Version IDs, times and ETags stay the same. A second run copies only the difference. The keys for O3 come from
    /// AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or from AWS_PROFILE.
    Import(import::ImportArgs),
}

#[derive(Subcommand, Debug)]
enum AccessKey {
    /// Create an additional access key and print it with its secret, which cannot be shown again
    Create {
        /// User who will own the access key [default: the current user]
        #[arg(short, long = "user", value_name = "USER")]
        user: Option<String>,
        /// Print the credentials as shell `export` commands
        #[arg(short, long, conflicts_with = "json")]
        export: bool,
        /// Time after which the key stops working, such as `90d` [default: never]
        #[arg(long, value_name = "DURATION")]
        expires_in: Option<TimeSpan>,
    },
    /// Change when an access key expires
    ///
    /// Like a session, a key that expires cannot create or change credentials.
    Expire {
        /// Access key to change, as listed by `ozone s3 user info`
        access_key: String,
        /// User who owns the access key [default: the current user]
        #[arg(short, long = "user", value_name = "USER")]
        user: Option<String>,
        /// Time after which the key stops working, such as `90d`
        #[arg(long = "in", value_name = "DURATION", required_unless_present = "never")]
        after: Option<TimeSpan>,
        /// Remove the key's expiry
        #[arg(long, conflicts_with = "after")]
        never: bool,
    },
    /// Delete an additional access key, so that requests signed with it are rejected
    Delete {
        /// Access key to delete, as listed by `ozone s3 user info`
        access_key: String,
        /// User who owns the access key [default: the current user]
        #[arg(short, long = "user", value_name = "USER")]
        user: Option<String>,
    },
}

impl S3 {
    /// Runs the command.
    pub fn run(self) -> Result<ExitCode> {
        let output = self.output;
        let result = match self.command {
            Command::Import(import) => return import.run(output),
            Command::Getsecret { user, export } => self.cluster.run(Manager::Om, None, async |connection| {
                let user = connection.user_or_own(user).await?;
                let get = om::GetSecret { user, create: true, another: false };
                show_secret(output, &connection.client.get_secret(&connection.context(), get).await?, export)
            }),
            Command::Setsecret { user, secret, export } => self.cluster.run(Manager::Om, None, async |connection| {
                let set = om::SetSecret { user: connection.user_or_own(user).await?, secret_key: secret };
                show_secret(output, &connection.client.set_secret(&connection.context(), set).await?, export)
            }),
            Command::Revokesecret { user, y: _ } => self.cluster.run(Manager::Om, None, async |connection| {
                let user = connection.user_or_own(user).await?;
                connection
                    .client
                    .revoke_secret(&connection.context(), om::RevokeSecret { user: user.clone(), ..Default::default() })
                    .await?;
                Ok(Report::SecretRevoked
                    .print_or(output, format_args!("secret of user {} revoked", render::name(user.as_bytes())))?)
            }),
            Command::AccessKey(AccessKey::Create { user, export, expires_in }) => {
                self.cluster.run(Manager::Om, None, async |connection| {
                    let user = connection.user_or_own(user).await?;
                    let client = &connection.client;
                    let context = connection.context();
                    let secret = match expires_in.map(from_now_ms) {
                        None => {
                            client.get_secret(&context, om::GetSecret { user, create: true, another: true }).await?
                        }
                        Some(expires_ms) => {
                            client.create_expiring_key(&context, om::CreateExpiringKey { user, expires_ms }).await?
                        }
                    };
                    show_secret(output, &secret, export)
                })
            }
            Command::AccessKey(AccessKey::Expire { access_key, user, after, never: _ }) => {
                self.cluster.run(Manager::Om, None, async |connection| {
                    let user = connection.user_or_own(user).await?;
                    let name = render::name(access_key.as_bytes());
                    let expires_ms = after.map_or(0, from_now_ms);
                    let request = om::SetKeyExpiry { user, access_key, expires_ms };
                    connection.client.set_key_expiry(&connection.context(), request).await?;
                    let when = after.map_or_else(|| "never".to_owned(), |_| render::time(expires_ms));
                    Ok(output.line(format_args!("access key {name} expires: {when}"))?)
                })
            }
            Command::AccessKey(AccessKey::Delete { access_key, user }) => {
                self.cluster.run(Manager::Om, None, async |connection| {
                    let user = connection.user_or_own(user).await?;
                    let revoke = om::RevokeSecret { user, access_key: access_key.clone() };
                    connection.client.revoke_secret(&connection.context(), revoke).await?;
                    let name = render::name(access_key.as_bytes());
                    Ok(output.line(format_args!("access key {name} deleted"))?)
                })
            }
            Command::Policy(command) => command.run(&self.cluster, output),
            Command::Group(command) => command.run(&self.cluster, output),
            Command::User(command) => command.run(&self.cluster, output),
        };
        result.map(|()| ExitCode::SUCCESS)
    }
}

fn from_now_ms(span: TimeSpan) -> u64 {
    SystemClock.now_ms().saturating_add(span.as_millis())
}

/// Prints an access key and its secret.
pub fn show_secret(output: Output, secret: &om::Secret, export: bool) -> Result<()> {
    Ok(output.show(&SecretJson::from(secret), || describe(secret, export))?)
}

/// Formats credentials as Apache Ozone's two lines or, if `export` is set, as shell commands.
fn describe(secret: &om::Secret, export: bool) -> String {
    let om::Secret { access_key, secret_key, .. } = secret;
    match export {
        true => format!(
            "export AWS_ACCESS_KEY_ID={}\nexport AWS_SECRET_ACCESS_KEY={}\n",
            shell_quote(access_key),
            shell_quote(secret_key)
        ),
        false => format!("awsAccessKey={}\nawsSecret={}\n", render::name(access_key.as_bytes()), secret_key),
    }
}

/// Quotes `word` for a POSIX shell.
fn shell_quote(word: &str) -> String {
    format!("'{}'", word.replace('\'', r"'\''"))
}

/// The JSON output for an access key and its secret.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct SecretJson<'a> {
    access_key: &'a str,
    secret_key: &'a str,
}

impl<'a> From<&'a om::Secret> for SecretJson<'a> {
    fn from(secret: &'a om::Secret) -> Self {
        Self { access_key: &secret.access_key, secret_key: &secret.secret_key }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_secret_as_text_shell_commands_and_json() {
        let secret = om::Secret { access_key: "o'brien".into(), secret_key: "abc/+".into(), ..Default::default() };
        assert_eq!(describe(&secret, false), "awsAccessKey=o'brien\nawsSecret=abc/+\n");
        assert_eq!(
            describe(&secret, true),
            "export AWS_ACCESS_KEY_ID='o'\\''brien'\nexport AWS_SECRET_ACCESS_KEY='abc/+'\n"
        );
        let json = serde_json::to_string(&SecretJson::from(&secret)).unwrap();
        assert_eq!(json, r#"{"accessKey":"o'brien","secretKey":"abc/+"}"#);
    }
}
