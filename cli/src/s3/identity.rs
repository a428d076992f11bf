//! `ozone s3 group`: manages group membership, and shows the policies of users and groups.

use anyhow::Result;
use clap::Subcommand;
use ozone_client::proto::om::v1::{self as om, IdentityChange};
use ozone_common::telemetry::print_stderr;
use ozone_common::{Error, ErrorCode};
use serde::Serialize;

use super::unknown::unknown_name;
use crate::connect::{ClusterArgs, Connection, Manager};
use crate::render::{self, Column, Output};
use crate::sh::list::{Page, Pagination, print_truncation_notice};

/// The name of a user or a group.
#[derive(Clone, Debug)]
pub struct IdentityName {
    /// Whether the name is a group's.
    pub is_group: bool,
    /// The user or group name.
    pub name: String,
}

/// The subcommands of `ozone s3 group`.
#[derive(Subcommand, Debug)]
pub enum Group {
    /// Add users to a group, creating the group if it does not exist
    Add {
        /// Name of the group
        group: String,
        /// Names of the users to add
        #[arg(required = true, value_name = "USER")]
        users: Vec<String>,
    },
    /// Remove users from a group
    ///
    /// The group is deleted when it has lost all users and policies. Files and rules can still name it, so it then gets
    /// no users until `ozone s3 group resume`.
    #[command(visible_alias = "rm")]
    Remove {
        /// Name of the group
        group: String,
        /// Names of the users to remove
        #[arg(required = true, value_name = "USER")]
        users: Vec<String>,
    },
    /// Let a deleted group have users again, who get all that files and rules give to its name
    ///
    /// This also confirms the entries of the LDAP directory that now have the name. The members of a new entry then get
    /// the name's grants, and those of a renamed one lose the denies of its former name.
    Resume {
        /// Name of the group
        group: String,
    },
    /// List the groups that have users or policies
    ///
    /// Groups that are defined in the `om.groups` setting are listed only if they have policies.
    #[command(visible_alias = "ls")]
    List {
        #[command(flatten)]
        which: ListArgs,
    },
    /// Show a group's users and policies
    Info {
        /// Name of the group
        group: String,
    },
}

/// Options that filter and limit a listing of users or groups.
#[derive(clap::Args, Clone, Debug)]
pub struct ListArgs {
    /// List only names that start with this prefix
    #[arg(short, long, default_value = "")]
    pub(super) prefix: String,
    /// List only names that sort after this one
    #[arg(short, long, default_value = "")]
    pub(super) start: String,
    #[command(flatten)]
    pub(super) pages: Pagination,
}

impl Group {
    /// Runs the command.
    pub fn run(self, cluster: &ClusterArgs, output: Output) -> Result<()> {
        let group_name = |name: String| IdentityName { is_group: true, name };
        match self {
            Self::Add { group, users } => change(cluster, output, group_name(group), IdentityChange::AddUser, users),
            Self::Remove { group, users } => {
                change(cluster, output, group_name(group), IdentityChange::RemoveUser, users)
            }
            Self::Resume { group } => {
                change(cluster, output, group_name(group), IdentityChange::ResumeGroup, vec![String::new()])
            }
            Self::List { which } => list(cluster, output, true, which),
            Self::Info { group } => info(cluster, output, group_name(group)),
        }
    }
}

/// Applies `change` to a user or group once for each of `values`, in order, and prints the resulting state.
pub fn change(
    cluster: &ClusterArgs,
    output: Output,
    identity: IdentityName,
    change: IdentityChange,
    values: Vec<String>,
) -> Result<()> {
    cluster.run(Manager::Om, None, async |connection| {
        let mut changed = om::Identity::default();
        for value in values {
            // ORDER: the change itself makes the name known.
            let warning = match change {
                IdentityChange::AttachPolicy => unknown_name(&connection, &identity.name, identity.is_group).await?,
                IdentityChange::AddUser => unknown_name(&connection, &value, false).await?,
                _ => None,
            };
            let name = identity.name.clone();
            let change = change as i32;
            let request = om::ChangeIdentity { name, group: identity.is_group, change, what: value };
            changed = connection.client.change_identity(&connection.context(), request).await?;
            warning.into_iter().for_each(|warning| print_stderr(format_args!("warning: {warning}")));
        }
        Ok(output.show(&IdentityJson::from(&changed), || describe(&changed))?)
    })
}

/// Fetches one page of users or groups.
pub async fn fetch_page(
    connection: &Connection,
    groups: bool,
    prefix: &str,
    start: Vec<u8>,
    limit: u32,
) -> Result<Page<om::Identity>> {
    let prefix = prefix.to_owned();
    let start_after = String::from_utf8(start)?;
    let request = om::ListIdentities { groups, prefix, start_after, limit, of_directory: false };
    let list = connection.client.list_identities(&connection.context(), request).await?;
    let next = list.identities.last().filter(|_| list.truncated).map(|last| last.name.clone().into_bytes());
    Ok(Page { entries: list.identities, next })
}

pub(super) fn list(cluster: &ClusterArgs, output: Output, groups: bool, args: ListArgs) -> Result<()> {
    cluster.run(Manager::Om, None, async |connection| {
        let fetch = async |start, limit| fetch_page(&connection, groups, &args.prefix, start, limit).await;
        let (found, next) = args.pages.collect(args.start.clone().into_bytes(), fetch).await?;
        let json: Vec<_> = found.iter().map(IdentityJson::from).collect();
        output.show(&json, || {
            let others = if groups { Column::Number("USERS") } else { Column::Number("GROUPS") };
            let columns = [Column::Text("NAME"), others, Column::Text("POLICIES")];
            let row = |identity: &om::Identity| {
                vec![
                    render::name(identity.name.as_bytes()),
                    identity.others.len().to_string(),
                    identity.policies.join(" "),
                ]
            };
            render::table(&columns, found.iter().map(row))
        })?;
        print_truncation_notice(next.as_deref());
        Ok(())
    })
}

pub(super) fn info(cluster: &ClusterArgs, output: Output, identity: IdentityName) -> Result<()> {
    cluster.run(Manager::Om, None, async |connection| {
        let first =
            fetch_page(&connection, identity.is_group, &identity.name, Vec::new(), 1).await?.entries.into_iter().next();
        let mut found = Vec::from_iter(first);
        if identity.is_group {
            let request = om::ListIdentities { prefix: identity.name.clone(), ..directory_groups() };
            let recorded = connection.client.list_identities(&connection.context(), request).await?.identities;
            found.extend(recorded.into_iter().filter(is_unconfirmed));
        }
        let kind = if identity.is_group { "group" } else { "user" };
        let found = found.into_iter().rfind(|found| found.name == identity.name).ok_or_else(|| {
            Error::new(ErrorCode::EntityNotFound, format!("{kind} `{}` has no policies or memberships", identity.name))
        })?;
        Ok(output.show(&IdentityJson::from(&found), || describe(&found))?)
    })
}

/// Returns the request for the first page of the LDAP directory's groups.
fn directory_groups() -> om::ListIdentities {
    om::ListIdentities { groups: true, of_directory: true, ..Default::default() }
}

const fn is_unconfirmed(group: &om::Identity) -> bool {
    group.is_replaced || !group.former_names.is_empty()
}

/// Returns the names of the groups that have a new or renamed entry in the LDAP directory.
pub(super) async fn unconfirmed_groups(connection: &Connection) -> Result<Vec<String>> {
    let (mut names, mut request) = (Vec::new(), directory_groups());
    loop {
        let page = connection.client.list_identities(&connection.context(), request.clone()).await?;
        request.start_after = page.identities.last().map(|last| last.name.clone()).unwrap_or_default();
        names.extend(page.identities.into_iter().filter(is_unconfirmed).map(|group| group.name));
        if !page.truncated {
            return Ok(names);
        }
    }
}

/// Joins names with spaces, and quotes those that contain one.
pub(super) fn names(names: &[String]) -> String {
    let quoted = names.iter().map(|name| if name.contains(' ') { format!("{name:?}") } else { name.clone() });
    if names.is_empty() { "-".to_owned() } else { quoted.collect::<Vec<_>>().join(" ") }
}

/// Lists attached policies, or says that a restriction has outlasted them.
pub(super) fn policies(policies: &[String], is_restricted: bool) -> String {
    match policies {
        [] if is_restricted => "- (still restricted; see `ozone s3 policy unrestrict`)".to_owned(),
        _ => names(policies),
    }
}

fn describe(identity: &om::Identity) -> String {
    let (kind, others) = if identity.group { ("Group", "Users") } else { ("User", "Groups") };
    let mut pairs = vec![
        (kind, render::name(identity.name.as_bytes())),
        ("Policies", policies(&identity.policies, identity.is_restricted)),
        (others, names(&identity.others)),
    ];
    if !identity.access_keys.is_empty() {
        pairs.push(("Access keys", names(&identity.access_keys)));
    }
    if identity.is_replaced {
        pairs.push(("State", "unconfirmed, because the name belongs to a new entry of the directory".to_owned()));
    }
    pairs.extend(identity.inheritance.iter().map(|item| ("Would inherit", render::name(item.as_bytes()))));
    pairs.extend(identity.former_names.iter().map(|name| ("Keeps denies of", render::name(name.as_bytes()))));
    render::pairs(pairs)
}

/// The JSON output for a user or group.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct IdentityJson<'a> {
    name: &'a str,
    policies: &'a [String],
    #[serde(skip_serializing_if = "Option::is_none")]
    users: Option<&'a [String]>,
    #[serde(skip_serializing_if = "Option::is_none")]
    groups: Option<&'a [String]>,
    #[serde(skip_serializing_if = "<[String]>::is_empty")]
    access_keys: &'a [String],
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_restricted: bool,
    /// What a new entry of the directory would inherit.
    #[serde(skip_serializing_if = "<[String]>::is_empty")]
    inheritance: &'a [String],
    /// The former names of a renamed entry of the directory, whose denies still apply.
    #[serde(skip_serializing_if = "<[String]>::is_empty")]
    former_names: &'a [String],
}

impl<'a> From<&'a om::Identity> for IdentityJson<'a> {
    fn from(identity: &'a om::Identity) -> Self {
        let others = Some(&*identity.others);
        Self {
            name: &identity.name,
            policies: &identity.policies,
            users: others.filter(|_| identity.group),
            groups: others.filter(|_| !identity.group),
            access_keys: &identity.access_keys,
            is_restricted: identity.is_restricted,
            inheritance: &identity.inheritance,
            former_names: &identity.former_names,
        }
    }
}
