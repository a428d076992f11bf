//! `ozone ldap`: tests the settings of the LDAP directory, without an OM.

use std::collections::BTreeSet;
use std::process::ExitCode;

use anyhow::Result;
use clap::{Args, Subcommand};
use ozone_common::env::Env;
use ozone_ldap::{Account, Directory};
use ozone_server::{Settings, account_refusal, is_local_user, login_refusal};
use serde_json::json;

use crate::config::show::with_stored;
use crate::connect::block_on;
use crate::exit::{self, Usage};
use crate::host::SettingsArgs;
use crate::render::{self, Output};

/// The arguments of `ozone ldap`.
#[derive(Args, Debug)]
pub struct Ldap {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Connect to each server in this host's settings, and show the accounts and groups of users
    ///
    /// Run it on an OM's host, before you restart the OM with new settings. Exits with 5 if a server fails, or if O3
    /// would refuse one of the users.
    Test {
        /// Names of the users to look up
        #[arg(value_name = "USER")]
        users: Vec<String>,
        #[command(flatten)]
        output: Output,
        #[command(flatten)]
        settings: SettingsArgs,
    },
}

/// The result for one server or user.
#[derive(Default)]
struct Row {
    name: String,
    error: Option<String>,
    is_local: bool,
    dn: Option<String>,
    id: String,
    groups: Vec<String>,
    /// The entries that list the user, but fail `group_filter`.
    ignored: Vec<String>,
    /// The reason that those are unknown. The OM never searches for them, so it is no reason to fail.
    ignored_error: Option<String>,
}

async fn look_up(directory: &Directory, local_users: &[String], name: String) -> Row {
    if is_local_user(local_users, &name) {
        return Row { name, is_local: true, ..Row::default() };
    }
    let account = match directory.find(&name).await {
        Ok(Some(account)) => account,
        Ok(None) => return Row { error: account_refusal(&name, None), name, ..Row::default() },
        Err(error) => return Row { name, error: Some(error.message), ..Row::default() },
    };
    let error = login_refusal(local_users, &account).or_else(|| account_refusal(&name, Some(&account)));
    let (ignored, ignored_error) = match directory.ignored_groups(&name).await {
        Ok(ignored) => (ignored, None),
        Err(error) => (Vec::new(), Some(error.message)),
    };
    let Account { dn, id, groups, .. } = account;
    let groups = Vec::from_iter(BTreeSet::from_iter(groups.into_iter().flat_map(|group| group.names)));
    Row { name, error, is_local: false, dn: Some(dn), id, groups, ignored, ignored_error }
}

fn describe(servers: &[Row], users: &[Row]) -> String {
    let server = |row: &Row| ("Server", format!("{}: {}", row.name, row.error.as_deref().unwrap_or("OK")));
    let user = |row: &Row| {
        let state = row.error.as_deref().unwrap_or(if row.is_local { "in om.local_users" } else { "active" });
        let id = if row.id.is_empty() { "hidden, so a later entry with this name is the same user" } else { &row.id };
        let account = |dn: &String| [("Entry", dn.clone()), ("ID", id.to_owned()), ("Groups", row.groups.join(", "))];
        let account = row.dn.iter().flat_map(account);
        let ignored = row.ignored.iter().map(|dn| format!("{dn} fails om.ldap.group_filter"));
        let ignored = ignored.chain(row.ignored_error.iter().map(|error| format!("unknown: {error}")));
        let head = [("User", row.name.clone()), ("State", state.to_owned())];
        Vec::from_iter(head.into_iter().chain(account).chain(ignored.map(|text| ("Ignored", text))))
    };
    let blocks = [Vec::from_iter(servers.iter().map(server))].into_iter().chain(users.iter().map(user));
    let print = |block: Vec<(&str, String)>| {
        render::pairs(block.into_iter().map(|(title, text)| (title, render::name(text.as_bytes()))))
    };
    Vec::from_iter(blocks.map(print)).join("\n")
}

impl Ldap {
    /// Runs the command.
    pub fn run(self) -> Result<ExitCode> {
        let Command::Test { users, output, settings } = self.command;
        let om = with_stored(Settings::load(&settings.sources())?).settings.om;
        om.ldap.validate()?;
        let missing = || Usage("the settings have no om.ldap.urls; name the OM's settings file with --config".into());
        let directory = Directory::new(&om.ldap, &Env::system()).ok_or_else(missing)?;
        let (servers, users) = block_on(async {
            let (mut servers, mut found) = (Vec::new(), Vec::new());
            for url in &om.ldap.urls {
                let error = directory.check_server(url).await.err().map(|error| error.message);
                servers.push(Row { name: url.clone(), error, ..Row::default() });
            }
            for user in users {
                found.push(look_up(&directory, &om.local_users, user).await);
            }
            Ok((servers, found))
        })?;
        let user = |row: &Row| {
            json!({
                "name": row.name, "error": row.error, "local": row.is_local, "dn": row.dn, "groups": row.groups,
                "id": row.id, "ignored": row.ignored, "ignoredError": row.ignored_error,
            })
        };
        let value = json!({
            "servers": Vec::from_iter(servers.iter().map(|row| json!({ "url": row.name, "error": row.error }))),
            "users": Vec::from_iter(users.iter().map(user)),
        });
        output.show(&value, || describe(&servers, &users))?;
        Ok(exit::after_check(servers.iter().chain(&users).all(|row| row.error.is_none())))
    }
}
