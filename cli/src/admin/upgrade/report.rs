//! Obtains the access report of a running cluster, and formats a report as text.

use anyhow::{Context, Result};
use ozone_client::proto::consensus::v1::Group;
use ozone_client::proto::om::v1::{GetCaller, GetStrictAccess};
use ozone_client::proto::scm::v1::GetStoredSettings;
use ozone_common::Error;
use ozone_common::config::Sources;
use ozone_common::env::Env;
use ozone_server::ldb::Database;
use ozone_server::upgrade::{ACCEPTED_LEVEL, Effect, OM_LAYOUT_FLOOR, Report, Section, access_report};
use ozone_server::{Role, Settings};

use super::download;
use crate::connect::{ClusterArgs, Connection};
use crate::render;

/// LIMIT: the findings of one change, and the names in one finding, unless `--all` is given.
pub(super) const FINDINGS_MAX: usize = 10;
/// The first layout version of an SCM that stores settings.
const STORED_SETTINGS_LAYOUT: u32 = 2;
/// The changes that concern what programs request, which no row shows.
const UNRECORDED_USES: [&str; 8] = [
    "STS refuses a role that names no policy, unless the request has a session policy. Change such a role to \
     `role/any`, or create a policy of its name, which then limits the session.",
    "ListBuckets also shows other users' shared and public buckets. Check the jobs that copy or delete every listed \
     bucket.",
    "Between hosts, STS, WebHDFS's token requests and the console's logins need HTTPS or a trusted proxy. Give such \
     programs the HTTPS address and the cluster's CA.",
    "A delegation token or a running restore ends with the access key that requested it. Let a key's jobs finish \
     before you rotate it.",
    "A Kerberos client on another host needs `hadoop.rpc.protection=privacy` to get or renew a delegation token.",
    "A suspension ends a user's sessions, tokens and presigned URLs for good, and `ozone s3 revokesecret` also revokes \
     her keys in tenants. Check the scripts that use either to pause a user or to rotate a key.",
    "A revoked secret cannot be declared again. Give the root variables and `cluster.apply` a new one instead.",
    "Once you finalize, the name of a deleted user, group or tenant's user is refused until an admin resumes it. Add \
     that to the scripts that create one again.",
];
/// The changes that concern an LDAP directory's entries.
const DIRECTORY_USES: [&str; 2] = [
    "An expired password, an idle account and a lock end a user's keys, a renamed entry is refused, and dynamic groups \
     count. Set `om.ldap.default_policy` before OpenLDAP 2.7, and run `ozone ldap test` for the users who have keys.",
    "Run `ozone s3 user delete` for the users who have keys but no entry in the directory. Otherwise the first entry \
     with such a name gets the keys and files.",
];

/// A report, with what it had to assume.
#[derive(Default)]
pub(super) struct Assessment {
    pub report: Report,
    pub notes: Vec<String>,
}

impl Assessment {
    pub fn accepted() -> Self {
        Self { report: Report { is_accepted: true, ..Report::default() }, notes: Vec::new() }
    }

    pub fn describe(&self) -> String {
        describe(&self.report.changes, &self.notes)
    }
}

/// Loads this host's settings, which are the defaults if it has none.
pub(super) fn host_settings(cluster: &ClusterArgs) -> Result<(Settings, Env)> {
    Ok(crate::host::with_disks_found(Settings::load(&Sources::of_process(cluster.settings_file()))?))
}

/// Returns whether a file or the variables describe this host. The default directories depend on the working directory.
pub(super) fn has_settings(cluster: &ClusterArgs, settings: &Settings) -> bool {
    cluster.settings_file().is_some() || settings.cluster.data.is_some()
}

/// Returns whether an admin has accepted the changes of access. The OM must be at the floor.
pub(super) async fn is_accepted(connection: &Connection) -> Result<bool, Error> {
    Ok(connection.client.strict_access(&connection.context(), GetStrictAccess {}).await?.level >= ACCEPTED_LEVEL)
}

/// Returns the changes that are left to accept in the cluster that has these SCM and OM groups.
pub(super) async fn of_running(
    cluster: &ClusterArgs,
    connection: &Connection,
    groups: &[Group; 2],
    limit: usize,
) -> Result<Assessment> {
    match groups[1].layout >= OM_LAYOUT_FLOOR && is_accepted(connection).await? {
        true => Ok(Assessment::accepted()),
        false => of_copy(cluster, connection, groups, limit).await,
    }
}

/// Returns the report of a running cluster, from a copy of the OM's store.
pub(super) async fn of_copy(
    cluster: &ClusterArgs,
    connection: &Connection,
    [scm, om]: &[Group; 2],
    limit: usize,
) -> Result<Assessment> {
    let (client, is_at_floor) = (&connection.client, om.layout >= OM_LAYOUT_FLOOR);
    let (mut settings, env) = host_settings(cluster)?;
    let is_manager = has_settings(cluster, &settings) && !settings.manager_directories(Role::Om(1), &env)?.is_empty();
    if scm.layout >= STORED_SETTINGS_LAYOUT {
        let stored = client.scm()?.get_stored_settings(&connection.context(), GetStoredSettings {}).await;
        settings = settings.with_received(stored.context("failed to read the stored settings")?).settings;
    }
    let mut notes = Vec::new();
    if !is_manager {
        let caller =
            if is_at_floor { Some(client.get_caller(&connection.context(), GetCaller {}).await?) } else { None };
        settings.om.admins.extend(caller.filter(|caller| caller.admin).map(|caller| caller.user));
        notes.push(
            "This host has no OM, so its `om.acl_enabled`, `om.admins`, `om.ldap` and `om.metrics_token_file` may \
             differ from the cluster's. To use a manager's settings, pass --config."
                .to_owned(),
        );
    }
    let (is_secure, has_directory) = (cluster.certificates()?.is_some(), settings.om.ldap.is_set());
    let store = download::om_store(connection).await?;
    let path = store.path().to_owned();
    // On another thread, so that Ctrl-C ends the command and removes the copy.
    let report =
        tokio::task::spawn_blocking(move || access_report(&Database::open(&path)?, &settings, is_secure, limit));
    let report = report.await??;
    store.close().context("failed to remove the copy of the OM's store")?;
    notes.retain(|_| !report.is_accepted);
    notes.extend(UNRECORDED_USES.map(str::to_owned));
    notes.extend(DIRECTORY_USES.into_iter().filter(|_| has_directory).map(str::to_owned));
    Ok(Assessment { report, notes })
}

pub(super) fn describe(changes: &[Section], notes: &[String]) -> String {
    let mut lines = Vec::new();
    for Section { code, effect, summary, advice, findings, omitted } in changes {
        let effect = match effect {
            Effect::Gain => "may gain access",
            Effect::LoseOrGain => "may lose or gain access",
            Effect::Lose => "may lose access",
        };
        lines.extend([format!("{code}: users {effect}"), format!("  {summary}"), format!("  {advice}")]);
        for finding in findings {
            lines.push(format!("  - {}: {}", finding.subject, finding.detail));
            lines.extend(finding.commands.iter().map(|command| format!("      {command}")));
        }
        if *omitted != 0 {
            lines.push(format!("  - and {omitted} more, which `ozone admin upgrade check --all` lists"));
        }
        lines.push(String::new());
    }
    lines.extend(notes.iter().map(|note| format!("Note: {note}")));
    lines.iter().map(|line| render::name(line.as_bytes()) + "\n").collect()
}

#[cfg(test)]
mod tests {
    use ozone_server::upgrade::Finding;

    use super::*;

    #[test]
    fn text_counts_omitted_findings_and_escapes_names() {
        let finding =
            Finding { subject: "prefix /v/b/\x1b/".into(), detail: "why".into(), commands: vec!["do".into()] };
        let findings = vec![finding];
        let section =
            Section { code: "X", effect: Effect::Lose, summary: "What.", advice: "How.", findings, omitted: 2 };
        assert_eq!(
            describe(&[section], &["n".into()]),
            "X: users may lose access\n  What.\n  How.\n  - prefix /v/b/\\u{1b}/: why\n      do\n  \
             - and 2 more, which `ozone admin upgrade check --all` lists\n\nNote: n\n"
        );
    }
}
