//! `ozone admin upgrade accept`, and the same question and acceptance for the commands that finalize.

use std::io::{self, Write};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use ozone_client::proto::consensus::v1::GroupCommand;
use ozone_client::proto::om::v1::{self as om, SettingKind};
use ozone_common::telemetry::print_stderr;
use ozone_server::upgrade::{ACCEPTED_LEVEL, OM_LAYOUT_FLOOR, Section, open_acl_flags};
use serde::Serialize;

use super::report::{self, Assessment, FINDINGS_MAX};
use crate::confirm::{confirm_async, prompt_yes};
use crate::connect::{ClusterArgs, Connection, Manager};
use crate::exit::Usage;
use crate::render::{self, Output};

/// The options that answer the questions about the changes of access.
#[derive(Args, Debug)]
pub struct Answers {
    /// Do not ask for confirmation, except for two names that become one user
    #[arg(short, long)]
    yes: bool,
    /// Confirm that 'TENANT$USER' and USER are one person; can be repeated
    #[arg(long, value_name = "ACCESS_ID")]
    same_user: Vec<String>,
}

impl Answers {
    /// Returns those of `pairs` that no flag confirms. Fails if a flag names another user.
    fn unconfirmed<'a>(&self, pairs: &'a [String]) -> Result<Vec<&'a String>, Usage> {
        match self.same_user.iter().find(|name| !pairs.contains(name)) {
            Some(name) => Err(Usage(format!(
                "--same-user names `{name}`, which needs no confirmation; give a name from the report as \
                 'TENANT$USER', with the quotes"
            ))),
            None => Ok(pairs.iter().filter(|name| !self.same_user.contains(name)).collect()),
        }
    }

    /// Prints the report, and returns once the admin has confirmed it and the command's other `effect`.
    pub(super) async fn confirm(&self, assessment: &Assessment, effect: Option<&str>, output: Output) -> Result<()> {
        let report = &assessment.report;
        match output.json {
            true => io::stderr().write_all(assessment.describe().as_bytes())?,
            false => io::stdout().write_all(assessment.describe().as_bytes())?,
        }
        let unconfirmed = if report.is_accepted { Vec::new() } else { self.unconfirmed(&report.pairs)? };
        for (index, name) in unconfirmed.iter().enumerate() {
            let plain = name.split_once('$').map_or("", |(_, plain)| plain);
            let question = render::name(format!("Are `{name}` and `{plain}` one person?").as_bytes());
            match tokio::task::spawn_blocking(move || prompt_yes(&question)).await?? {
                Some(true) => {}
                Some(false) => bail!("canceled; nothing was changed"),
                None => return Err(missing_flags(&unconfirmed[index..]).into()),
            }
        }
        let access = (!report.changes.is_empty()).then_some("These changes of access cannot be undone");
        let effects = Vec::from_iter(access.into_iter().chain(effect));
        if !self.yes && !effects.is_empty() {
            confirm_async(effects.join(". ")).await?;
        }
        Ok(())
    }
}

fn missing_flags(names: &[&String]) -> Usage {
    let quoted = |name: &&String| format!("--same-user '{}'", name.replace('\'', r"'\''"));
    let flags = Vec::from_iter(names.iter().take(FINDINGS_MAX).map(quoted)).join(" ");
    let others = match names.len().saturating_sub(FINDINGS_MAX) {
        0 => String::new(),
        others => format!(", and the same for {others} more that `ozone admin upgrade check --all` lists"),
    };
    Usage(format!("two names that are both in use would become one user. If they are one person, pass {flags}{others}"))
}

/// The JSON output of `ozone admin upgrade accept`.
#[derive(Serialize)]
struct Accepted<'a> {
    accepted: bool,
    changes: &'a [Section],
}

pub(super) fn run(cluster: &ClusterArgs, output: Output, answers: &Answers) -> Result<()> {
    cluster.run(Manager::Scm, None, async |connection| {
        let groups = super::describe(&connection).await?;
        let layout = groups[1].layout;
        ensure!(
            layout >= OM_LAYOUT_FLOOR,
            "cannot accept the changes of access: the OM has layout version {layout}, and needs {OM_LAYOUT_FLOOR}; \
             `ozone admin upgrade check` says how to raise it with `ozone admin upgrade finalize`"
        );
        let assessment = report::of_running(cluster, &connection, &groups, FINDINGS_MAX).await?;
        answers.confirm(&assessment, None, output).await?;
        record(&connection, &assessment).await?;
        let text = match &assessment.report {
            report if report.is_accepted => "The cluster already has the current access rules.",
            report if report.changes.is_empty() => "The current access rules change nobody's access, and now apply.",
            _ => "The changes of access are accepted.",
        };
        Ok(output.show(&Accepted { accepted: true, changes: &assessment.report.changes }, || text.to_owned())?)
    })
}

/// Records that the changes are accepted. The OM must be at the floor.
pub(super) async fn record(connection: &Connection, assessment: &Assessment) -> Result<()> {
    if report::is_accepted(connection).await? {
        return Ok(());
    }
    // ORDER: until the upgrade is finalized, the leader may run the previous release, which cancels the entries.
    let [_, om] = super::describe(connection).await?;
    for bucket in assessment.report.open_buckets.iter().filter(|_| om.layout == OM_LAYOUT_FLOOR) {
        keep_public_entries(connection, bucket).await.with_context(|| {
            format!(
                "nothing was accepted: failed to keep the public ACL entries of /{}/{}; remove them, or any policy \
                 that denies you `s3:PutBucketPublicAccessBlock` there, and run the command again",
                bucket.volume, bucket.bucket
            )
        })?;
    }
    let stored = connection.client.enable_strict_access(&connection.context(), om::EnableStrictAccess {}).await;
    let level = stored.context("failed to accept the changes of access; run the command again")?.level;
    ensure!(level >= ACCEPTED_LEVEL, "the OM has stored level {level} of the access rules instead of {ACCEPTED_LEVEL}");
    Ok(())
}

/// Stores a public access block that blocks only policies, unless the bucket has got a block since the report.
async fn keep_public_entries(connection: &Connection, bucket: &om::BucketAddress) -> Result<()> {
    let (client, kind) = (&connection.client, SettingKind::PublicAccessBlock.into());
    let get = om::GetSetting { address: Some(bucket.clone()), kind };
    if client.get_setting(&connection.context(), get).await?.document.is_none() {
        let put = om::PutSetting { address: Some(bucket.clone()), kind, document: Some(open_acl_flags()) };
        client.put_setting(&connection.context(), put).await?;
        print_stderr(format_args!("The public ACL entries of /{}/{} keep working.", bucket.volume, bucket.bucket));
    }
    Ok(())
}

/// Fails if finalizing the SCM would commit the cluster to changes of access that nobody has accepted.
pub async fn require_accepted(cluster: &ClusterArgs, connection: &Connection) -> Result<()> {
    let scm = connection.client.scm()?.group(&connection.context(), GroupCommand::DESCRIBE).await?;
    if scm.layout < scm.layout_known {
        unchanged(cluster, connection).await?;
    }
    Ok(())
}

/// Runs `finalize`, which must raise the OM's layout, unless there are changes of access to accept.
pub async fn accept_if_unchanged<T>(
    cluster: &ClusterArgs,
    connection: &Connection,
    finalize: impl Future<Output = Result<T>>,
) -> Result<T> {
    let assessment = unchanged(cluster, connection).await?;
    let outcome = finalize.await?;
    record(connection, &assessment).await?;
    Ok(outcome)
}

async fn unchanged(cluster: &ClusterArgs, connection: &Connection) -> Result<Assessment> {
    // This needs no SCM. After an error, the report tries again and names the cause.
    if report::is_accepted(connection).await.is_ok_and(|is_accepted| is_accepted) {
        return Ok(Assessment::accepted());
    }
    let assessment = report::of_running(cluster, connection, &super::describe(connection).await?, FINDINGS_MAX).await?;
    ensure!(
        assessment.report.changes.is_empty(),
        "users may lose or gain access with this release; run `ozone admin upgrade finalize`, which lists them and asks"
    );
    Ok(assessment)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_pair_needs_its_own_flag() {
        let pairs = ["acme$bob".to_owned(), "beta$bob".to_owned()];
        let answers =
            |names: &[&str]| Answers { yes: true, same_user: names.iter().map(|&name| name.into()).collect() };
        assert_eq!(answers(&[]).unconfirmed(&pairs).unwrap(), [&pairs[0], &pairs[1]]);
        assert_eq!(answers(&["acme$bob"]).unconfirmed(&pairs).unwrap(), [&pairs[1]]);
        assert!(answers(&["beta$bob", "acme$bob"]).unconfirmed(&pairs).unwrap().is_empty());
        assert!(answers(&["acme"]).unconfirmed(&pairs).unwrap_err().0.contains("names `acme`"));
        let text = missing_flags(&[&pairs[0]; FINDINGS_MAX + 2]).0;
        assert!(text.contains("pass --same-user 'acme$bob' ") && text.contains("2 more"), "{text}");
    }
}
