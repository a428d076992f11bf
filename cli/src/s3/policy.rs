//! `ozone s3 policy`: manages identity policies, which are written in the policy language of AWS IAM.

use std::io::Read;

use anyhow::{Context, Result};
use clap::{Args, Subcommand};
use ozone_client::proto::om::v1::{self as om, IdentityChange};
use ozone_common::telemetry::print_stderr;
use ozone_common::{Error, ErrorCode};
use serde::Serialize;

use super::identity::change;
use crate::connect::{ClusterArgs, Connection, Manager};
use crate::render::{self, Column, Output};
use crate::sh::list::{Page, Pagination, print_truncation_notice};

/// LIMIT: maximum number of bytes that are read from a policy file. The cluster's own limit is lower.
const DOCUMENT_MAX: u64 = 64 << 10;

/// The subcommands of `ozone s3 policy`.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Create a policy, or replace it for all users and groups that it is attached to
    #[command(visible_alias = "add")]
    Create {
        /// Name of the policy
        name: String,
        /// File that contains the policy in AWS IAM's JSON format, or `-` for stdin
        file: String,
    },
    /// Delete a policy that is not attached to any user or group
    #[command(visible_aliases = ["remove", "rm"])]
    Delete {
        /// Name of the policy
        name: String,
    },
    /// List policies
    #[command(visible_alias = "ls")]
    List {
        /// List only policies whose names start with this prefix
        #[arg(short, long, default_value = "")]
        prefix: String,
        /// List only policies whose names sort after this one
        #[arg(short, long, default_value = "")]
        start: String,
        #[command(flatten)]
        pages: Pagination,
    },
    /// Print a policy's JSON document
    #[command(visible_aliases = ["info", "get"])]
    Show {
        /// Name of the policy
        name: String,
    },
    /// Attach a policy to a user or group
    ///
    /// The built-in policies `readonly`, `writeonly` and `readwrite` are created when they are first attached, unless a
    /// policy has that name already.
    Attach {
        /// Name of the policy
        name: String,
        #[command(flatten)]
        whom: IdentityArgs,
    },
    /// Detach a policy from a user or group
    ///
    /// A user who is left without a policy stays restricted.
    Detach {
        /// Name of the policy
        name: String,
        #[command(flatten)]
        whom: IdentityArgs,
    },
    /// Let a user, or a group's users, create and use their own buckets again whenever they have no policy
    Unrestrict {
        #[command(flatten)]
        whom: IdentityArgs,
    },
}

/// The user or group that a policy is attached to or detached from.
#[derive(Args, Debug)]
#[group(required = true, multiple = false)]
pub struct IdentityArgs {
    /// Name of the user
    #[arg(short, long, value_name = "USER")]
    user: Option<String>,
    /// Name of the group, from `ozone s3 group` or the `om.groups` setting
    #[arg(short, long, value_name = "GROUP")]
    group: Option<String>,
}

fn read_document(file: &str) -> Result<String> {
    let source: Box<dyn Read> = match file {
        "-" => Box::new(std::io::stdin()),
        _ => Box::new(std::fs::File::open(file).with_context(|| format!("cannot open `{file}`"))?),
    };
    ozone_common::text::read(source, DOCUMENT_MAX).with_context(|| format!("cannot read `{file}`"))
}

async fn fetch_page(connection: &Connection, prefix: &str, start: Vec<u8>, limit: u32) -> Result<Page<om::Policy>> {
    let request = om::ListPolicies { prefix: prefix.to_owned(), start_after: String::from_utf8(start)?, limit };
    let list = connection.client.list_policies(&connection.context(), request).await?;
    let next = list.policies.last().filter(|_| list.truncated).map(|last| last.name.clone().into_bytes());
    Ok(Page { entries: list.policies, next })
}

impl Command {
    /// Runs the command.
    pub fn run(self, cluster: &ClusterArgs, output: Output) -> Result<()> {
        match self {
            Self::Create { name, file } => {
                let document = read_document(&file)?;
                let warnings = ozone_server::apply::policy_warnings(&document);
                cluster.run(Manager::Om, None, async |connection| {
                    let put = om::PutPolicy { name: name.clone(), document: Some(document) };
                    connection.client.put_policy(&connection.context(), put).await?;
                    warnings.iter().for_each(|warning| print_stderr(format_args!("warning: {warning}")));
                    Ok(output.line(format_args!("policy {name} saved"))?)
                })
            }
            Self::Delete { name } => cluster.run(Manager::Om, None, async |connection| {
                connection
                    .client
                    .put_policy(&connection.context(), om::PutPolicy { name: name.clone(), document: None })
                    .await?;
                Ok(output.line(format_args!("policy {name} deleted"))?)
            }),
            Self::List { prefix, start, pages } => cluster.run(Manager::Om, None, async |connection| {
                let fetch = async |start, limit| fetch_page(&connection, &prefix, start, limit).await;
                let (policies, next) = pages.collect(start.into_bytes(), fetch).await?;
                let json: Vec<_> = policies.iter().map(PolicyJson::from).collect();
                output.show(&json, || {
                    let columns = [Column::Text("NAME"), Column::Number("ATTACHED"), Column::Text("MODIFIED")];
                    render::table(
                        &columns,
                        policies.iter().map(|policy| {
                            vec![policy.name.clone(), policy.attached.to_string(), render::time(policy.modified_ms)]
                        }),
                    )
                })?;
                print_truncation_notice(next.as_deref());
                Ok(())
            }),
            Self::Show { name } => cluster.run(Manager::Om, None, async |connection| {
                let found = fetch_page(&connection, &name, Vec::new(), 1)
                    .await?
                    .entries
                    .into_iter()
                    .find(|policy| policy.name == name);
                let found = found
                    .ok_or_else(|| Error::new(ErrorCode::EntityNotFound, format!("policy `{name}` does not exist")))?;
                Ok(output.show(&PolicyJson::from(&found), || found.document.clone())?)
            }),
            Self::Attach { name, whom: identity } => {
                change(cluster, output, identity.into(), IdentityChange::AttachPolicy, vec![name])
            }
            Self::Detach { name, whom: identity } => {
                change(cluster, output, identity.into(), IdentityChange::DetachPolicy, vec![name])
            }
            Self::Unrestrict { whom: identity } => {
                change(cluster, output, identity.into(), IdentityChange::Unrestrict, vec![String::new()])
            }
        }
    }
}

impl From<IdentityArgs> for super::identity::IdentityName {
    fn from(args: IdentityArgs) -> Self {
        // The argument group guarantees that exactly one of the two options is set.
        Self { is_group: args.group.is_some(), name: args.user.or(args.group).unwrap_or_default() }
    }
}

/// The JSON output for a policy.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct PolicyJson<'a> {
    name: &'a str,
    document: serde_json::Value,
    attached: u64,
    creation_time: String,
    modification_time: String,
}

impl<'a> From<&'a om::Policy> for PolicyJson<'a> {
    fn from(policy: &'a om::Policy) -> Self {
        Self {
            name: &policy.name,
            document: serde_json::from_str(&policy.document).unwrap_or_default(),
            attached: policy.attached,
            creation_time: render::time(policy.created_ms),
            modification_time: render::time(policy.modified_ms),
        }
    }
}
