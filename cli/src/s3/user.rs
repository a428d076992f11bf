//! `ozone s3 user`: lists, suspends and deletes users.

use anyhow::Result;
use clap::Subcommand;
use ozone_client::proto::om::v1::{self as om, IdentityChange, UserChange};
use ozone_common::telemetry::print_stderr;
use ozone_common::{Error, ErrorCode};
use serde::Serialize;
use serde_json::json;

use super::identity::{self, IdentityName, ListArgs};
use crate::confirm::confirm;
use crate::connect::{ClusterArgs, Connection, Manager};
use crate::render::{self, Column, Output};
use crate::sh::list::{Page, print_truncation_notice};

/// The subcommands of `ozone s3 user`.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// List the admins, and the users who have an access key, a policy, a group, a tenant or a suspension
    #[command(visible_alias = "ls")]
    List {
        #[command(flatten)]
        which: ListArgs,
    },
    /// Show a user's policies, groups and access keys, with their expiry and last use
    Info {
        /// Name of the user
        user: String,
    },
    /// Refuse all of a user's credentials and logins, also in tenants, until the user is resumed
    ///
    /// The user's sessions, tokens and presigned URLs end for good. An admin's certificate keeps its powers until
    /// `ozone admin cert revoke`.
    Suspend {
        /// Name of the user
        user: String,
    },
    /// End a user's suspension, or confirm that a refused name stands for the same person
    ///
    /// A name is refused if it was deleted, if a tenant's user has it, or if it now belongs to a new or renamed entry
    /// of the LDAP directory. Whoever has the name then gets all that it has.
    Resume {
        /// Name of the user
        #[arg(required_unless_present = "new_entries")]
        user: Option<String>,
        /// List and confirm all users and groups that have a new entry, as after a migration of the directory
        #[arg(long, conflicts_with = "user")]
        new_entries: bool,
        /// Do not ask for confirmation of --new-entries
        #[arg(short, long, conflicts_with = "user")]
        yes: bool,
    },
    /// Remove a user's credentials, policies and groups, also in tenants
    ///
    /// The user's buckets remain, so the name is refused until `ozone s3 user resume`. An admin's certificate keeps its
    /// powers until `ozone admin cert revoke`.
    Delete {
        /// Name of the user
        user: String,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
}

impl Command {
    /// Runs the command.
    pub fn run(self, cluster: &ClusterArgs, output: Output) -> Result<()> {
        match self {
            Self::List { which } => match list(cluster, output, &which) {
                Err(error) if needs_identities(&error) => identity::list(cluster, output, false, which),
                outcome => outcome,
            },
            Self::Info { user: name } => match info(cluster, output, &name) {
                Err(error) if needs_identities(&error) => {
                    identity::info(cluster, output, IdentityName { is_group: false, name })
                }
                outcome => outcome,
            },
            Self::Suspend { user } => change(cluster, output, &user, UserChange::SuspendUser, "suspended"),
            Self::Resume { user: Some(user), .. } => change(cluster, output, &user, UserChange::ResumeUser, "resumed"),
            Self::Resume { user: None, yes, .. } => resume_new_entries(cluster, output, yes),
            Self::Delete { user, yes } => {
                if !yes {
                    let name = render::name(user.as_bytes());
                    confirm(&format!("This removes all credentials, policies and groups of {name}, also in tenants"))?;
                }
                change(cluster, output, &user, UserChange::DeleteUser, "deleted")
            }
        }
    }
}

/// Returns whether to show only policies and groups, which is all that a tenant's admin may read.
pub(super) fn needs_identities(error: &anyhow::Error) -> bool {
    error.downcast_ref::<Error>().is_some_and(|error| error.code == ErrorCode::PermissionDenied)
}

/// Returns a user, unless the OM knows nothing about the name.
pub(super) async fn fetch(connection: &Connection, user: &str) -> Result<Option<om::UserInfo>> {
    let found = connection.client.get_user(&connection.context(), om::GetUser { user: user.to_owned() }).await?;
    Ok(Some(found).filter(|found| !is_blank(found)))
}

/// Returns whether the OM stores nothing about a user.
fn is_blank(user: &om::UserInfo) -> bool {
    let (name, external_groups) = (user.name.clone(), user.external_groups.clone());
    *user == om::UserInfo { name, external_groups, lacks_account: user.lacks_account, ..om::UserInfo::default() }
}

fn change(cluster: &ClusterArgs, output: Output, user: &str, change: UserChange, done: &str) -> Result<()> {
    cluster.run(Manager::Om, None, async |connection| {
        let name = render::name(user.as_bytes());
        let is_known = fetch(&connection, user).await?.is_some();
        let request = om::ChangeUser { user: user.to_owned(), change: change.into() };
        connection.client.change_user(&connection.context(), request).await?;
        if !is_known {
            print_stderr(format_args!(
                "note: {name} had no access key, policy or group; check the name, unless it is that of a Kerberos, \
                 OpenID Connect or tenant user"
            ));
        }
        Ok(output.line(format_args!("user {name} {done}"))?)
    })
}

/// Confirms the users and groups whose names belong to new entries of the directory. It ends no suspension.
fn resume_new_entries(cluster: &ClusterArgs, output: Output, is_confirmed: bool) -> Result<()> {
    let (replaced, groups) = cluster.run(Manager::Om, None, async |connection| {
        let (mut replaced, mut request) = (Vec::new(), om::ListUsers { of_directory: true, ..Default::default() });
        loop {
            let page = connection.client.list_users(&connection.context(), request.clone()).await?;
            request.start_after = page.users.last().map(|last| last.name.clone()).unwrap_or_default();
            replaced.extend(page.users.into_iter().filter(|user| user.is_replaced));
            if !page.truncated {
                return Ok((replaced, identity::unconfirmed_groups(&connection).await?));
            }
        }
    })?;
    let (suspended, users): (Vec<_>, Vec<_>) = replaced.into_iter().partition(|user| user.is_suspended);
    let names =
        |users: &[om::UserInfo]| Vec::from_iter(users.iter().map(|user| render::name(user.name.as_bytes()))).join(", ");
    if !suspended.is_empty() {
        print_stderr(format_args!(
            "note: these suspended users have new entries, and stay refused: {}",
            names(&suspended)
        ));
    }
    let group_names = Vec::from_iter(groups.iter().map(|name| render::name(name.as_bytes()))).join(", ");
    let effects = [("the keys and files of these users", names(&users)), ("the grants of these groups", group_names)];
    let effects = effects.into_iter().filter(|(_, names)| !names.is_empty());
    let effects = Vec::from_iter(effects.map(|(what, names)| format!("{what} to their new entries: {names}")));
    if !is_confirmed && !effects.is_empty() {
        confirm(&format!("This gives {}", effects.join("; and ")))?;
    }
    cluster.run(Manager::Om, None, async |connection| {
        for user in &users {
            let request = om::ChangeUser { user: user.name.clone(), change: UserChange::ResumeUser.into() };
            connection.client.change_user(&connection.context(), request).await?;
        }
        for name in groups.iter().cloned() {
            let change = IdentityChange::ResumeGroup.into();
            let request = om::ChangeIdentity { name, group: true, change, what: String::new() };
            connection.client.change_identity(&connection.context(), request).await?;
        }
        let resumed = json!({ "users": Vec::from_iter(users.iter().map(|user| &user.name)), "groups": groups });
        Ok(output.show(&resumed, || format!("users resumed: {}, groups resumed: {}", users.len(), groups.len()))?)
    })
}

fn list(cluster: &ClusterArgs, output: Output, args: &ListArgs) -> Result<()> {
    cluster.run(Manager::Om, None, async |connection| {
        let fetch_page = async |start, limit| {
            let (prefix, start_after) = (args.prefix.clone(), String::from_utf8(start)?);
            let request = om::ListUsers { prefix, start_after, limit, of_directory: false };
            let page = connection.client.list_users(&connection.context(), request).await?;
            let next = page.users.last().filter(|_| page.truncated).map(|last| last.name.clone().into_bytes());
            anyhow::Ok(Page { entries: page.users, next })
        };
        let (users, next) = args.pages.collect(args.start.clone().into_bytes(), fetch_page).await?;
        output.show(&users.iter().map(UserJson::from).collect::<Vec<_>>(), || {
            let number = Column::Number;
            let text = Column::Text;
            let columns =
                [text("NAME"), number("GROUPS"), text("STATE"), number("KEYS"), text("LAST USED"), text("POLICIES")];
            let row = |user: &om::UserInfo| {
                vec![
                    render::name(user.name.as_bytes()),
                    user.groups.len().to_string(),
                    state(user).to_owned(),
                    user.access_keys.len().to_string(),
                    render::time(user.access_keys.iter().map(|key| key.last_used_ms).max().unwrap_or(0)),
                    user.policies.join(" "),
                ]
            };
            render::table(&columns, users.iter().map(row))
        })?;
        print_truncation_notice(next.as_deref());
        Ok(())
    })
}

fn info(cluster: &ClusterArgs, output: Output, name: &str) -> Result<()> {
    cluster.run(Manager::Om, None, async |connection| {
        let is_only_deleted = |user: &om::UserInfo| {
            user.is_deleted && is_blank(&om::UserInfo { is_deleted: false, is_suspended: false, ..user.clone() })
        };
        let user = fetch(&connection, name).await?.filter(|user| !is_only_deleted(user)).ok_or_else(|| {
            Error::new(ErrorCode::EntityNotFound, format!("user `{name}` has no access keys, policies or memberships"))
        })?;
        Ok(output.show(&UserJson::from(&user), || describe(&user))?)
    })
}

const fn state(user: &om::UserInfo) -> &'static str {
    match (user.is_suspended, user.admin) {
        _ if user.is_deleted => "deleted",
        (true, _) => "suspended",
        _ if user.is_replaced => "refused, because the name belongs to a new or renamed entry of the directory",
        _ if user.lacks_account => "refused by the directory; see `ozone ldap test`",
        (false, true) => "admin",
        (false, false) => "active",
    }
}

fn describe(user: &om::UserInfo) -> String {
    let mut pairs = vec![
        ("User", render::name(user.name.as_bytes())),
        ("State", state(user).to_owned()),
        ("Policies", identity::policies(&user.policies, user.is_restricted)),
        ("Groups", identity::names(&user.groups)),
    ];
    if !user.unconfirmed_groups.is_empty() {
        pairs.push(("Unconfirmed groups", identity::names(&user.unconfirmed_groups)));
    }
    pairs.extend(user.inheritance.iter().map(|item| ("Would inherit", render::name(item.as_bytes()))));
    let pairs = render::pairs(pairs);
    if user.access_keys.is_empty() {
        return pairs;
    }
    let row = |key: &om::AccessKeyInfo| {
        let expires = render::time(key.expires_ms) + if key.is_expired { " (expired)" } else { "" };
        vec![
            render::name(key.access_key.as_bytes()),
            render::time(key.created_ms),
            render::time(key.last_used_ms),
            expires,
        ]
    };
    let columns = ["ACCESS KEY", "CREATED", "LAST USED", "EXPIRES"].map(Column::Text);
    format!("{pairs}\n{}", render::table(&columns, user.access_keys.iter().map(row)))
}

/// The JSON output for a user.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct UserJson<'a> {
    name: &'a str,
    policies: &'a [String],
    groups: &'a [String],
    /// The names of the additional access keys.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    access_keys: Vec<&'a str>,
    keys: Vec<KeyJson<'a>>,
    is_admin: bool,
    is_suspended: bool,
    is_restricted: bool,
    /// What a new entry of the directory would inherit.
    #[serde(skip_serializing_if = "<[String]>::is_empty")]
    inheritance: &'a [String],
    #[serde(skip_serializing_if = "<[String]>::is_empty")]
    unconfirmed_groups: &'a [String],
}

/// The JSON output for an access key.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct KeyJson<'a> {
    access_key: &'a str,
    creation_time: String,
    last_use_time: Option<String>,
    expiry_time: Option<String>,
    is_expired: bool,
}

impl<'a> From<&'a om::UserInfo> for UserJson<'a> {
    fn from(user: &'a om::UserInfo) -> Self {
        let to_key = |key: &'a om::AccessKeyInfo| KeyJson {
            access_key: &key.access_key,
            creation_time: render::time(key.created_ms),
            last_use_time: render::optional_time(key.last_used_ms),
            expiry_time: render::optional_time(key.expires_ms),
            is_expired: key.is_expired,
        };
        Self {
            name: &user.name,
            policies: &user.policies,
            groups: &user.groups,
            access_keys: user.access_keys.iter().map(|key| &*key.access_key).filter(|key| *key != user.name).collect(),
            keys: user.access_keys.iter().map(to_key).collect(),
            is_admin: user.admin,
            is_suspended: user.is_suspended,
            is_restricted: user.is_restricted,
            inheritance: &user.inheritance,
            unconfirmed_groups: &user.unconfirmed_groups,
        }
    }
}
