//! `ozone restore`: replaces the state of this host's stopped managers with a backup.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::{Args, ValueEnum};
use ozone_backup::{Key, Manifest, Target};
use ozone_common::telemetry::print_stderr;
use ozone_server::upgrade::{OM_LAYOUT_FLOOR, SCM_LAYOUT_FLOOR};
use ozone_server::{
    DEFAULT_CERTIFICATES, HostLock, KeptRevoked, Rejoining, Restore, RestoredRole, Role, become_owner,
    create_disk_directories,
};
use serde::Serialize;

use crate::confirm::confirm;
use crate::host::SettingsArgs;
use crate::recover::{rejoin_command, step_for_other_managers};
use crate::render::{self, Output};
use crate::runtime;

/// LIMIT: the names in one line of the report. The JSON output has all.
const NAMES_SHOWN: usize = 20;

/// The arguments of `ozone restore`.
#[derive(Args, Debug)]
pub struct RestoreArgs {
    /// One backup, or a target to restore its newest backup; a directory or s3://BUCKET/PREFIX
    source: String,
    /// Restore only this manager
    #[arg(long, value_name = "ROLE")]
    only: Option<Only>,
    /// File with the backup key [default: the `backup.key_file` setting]
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// Verify the backup and show what would be replaced, without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    /// Print the output as JSON
    #[arg(short, long)]
    json: bool,
    #[command(flatten)]
    settings: SettingsArgs,
}

#[derive(ValueEnum, Clone, Copy, Debug)]
enum Only {
    /// The Ozone Manager, which stores the namespace
    Om,
    /// The Storage Container Manager, which tracks containers
    Scm,
}

/// The outcome of a restore, which is also the JSON output.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Report {
    backup: String,
    cluster: String,
    created: String,
    dry_run: bool,
    roles: Vec<RestoredRole>,
    key_files: Vec<PathBuf>,
    warnings: Vec<String>,
    /// What stays revoked although the backup has it. Absent if no OM was restored.
    #[serde(skip_serializing_if = "Option::is_none")]
    kept_revoked: Option<KeptRevoked>,
    /// The command with which the other managers join.
    #[serde(skip_serializing_if = "Option::is_none")]
    command: Option<String>,
    /// Whether a restored layout is below the floor, so that the cluster serves only once it is finalized.
    needs_finalize: bool,
}

impl Report {
    fn describe(&self, rejoining: Option<&Rejoining>) -> String {
        let mut pairs =
            vec![("Backup", self.backup.clone()), ("Cluster", self.cluster.clone()), ("Created", self.created.clone())];
        for RestoredRole { role, directory, had_files, moved_to } in &self.roles {
            let old = match moved_to {
                Some(path) => format!("its old files are in `{}`", path.display()),
                None if *had_files && self.dry_run => "its files would be moved aside".to_owned(),
                None => "it was empty".to_owned(),
            };
            pairs.push((if *role == "om" { "OM" } else { "SCM" }, format!("`{}`; {old}", directory.display())));
        }
        pairs.extend(self.key_files.iter().map(|path| ("Keys", format!("`{}`", path.display()))));
        pairs.extend(self.kept_revoked.iter().flat_map(describe_kept));
        pairs.extend(self.warnings.iter().map(|warning| ("Warning", warning.clone())));
        let others = step_for_other_managers(rejoining, &self.roles.iter().map(|it| it.role).collect::<Vec<_>>());
        let finalize = match self.needs_finalize {
            true => " Run `ozone admin upgrade finalize`, because the backup is from an earlier release.\n  4.",
            false => "",
        };
        let next = match self.dry_run {
            true => "The backup is intact. Nothing was changed.".to_owned(),
            false => format!(
                "Restored. Next:\n  \
                 1. Start this host (`systemctl start ozone`), and all hosts that are not managers.\n  \
                 2. {others}\n  \
                 3.{finalize} Run `ozone admin restore report`. No space is freed until `ozone admin restore release`."
            ),
        };
        format!("{}\n{next}", render::pairs(pairs))
    }
}

/// Returns the lines that say what stays revoked, and what an admin must review.
fn describe_kept(kept: &KeptRevoked) -> Vec<(&'static str, String)> {
    let list = |names: &BTreeSet<String>| {
        let shown = Vec::from_iter(names.iter().take(NAMES_SHOWN).map(|name| format!("`{name}`"))).join(", ");
        if names.len() > NAMES_SHOWN { format!("{shown} and {} more", names.len() - NAMES_SHOWN) } else { shown }
    };
    let mut lines = vec![
        ("Still revoked", list(&kept.access_keys)),
        ("Still expiring", list(&kept.expiring_keys)),
        (
            "Still cancelled",
            if kept.tokens == 0 { String::new() } else { format!("{} delegation token(s)", kept.tokens) },
        ),
        ("Still suspended", list(&kept.suspended_users)),
        ("Still deleted", list(&kept.deleted_users)),
        ("Older rules", list(&kept.lost_rules.changed)),
        ("Brought back", list(&kept.lost_rules.revived)),
    ];
    lines.retain(|(_, text)| !text.is_empty());
    let advice = "Take it away again, and run `ozone admin restore confirm`";
    match &kept.review {
        Some(cause) => {
            lines.push(("Review", format!("access that was taken away may be back, because {cause}. {advice}")))
        }
        None if lines.is_empty() => lines.push(("Revoked", "nothing since the backup".to_owned())),
        None => {}
    }
    lines
}

/// Returns what a restore of `roles` gives up.
fn effect(manifest: &Manifest, roles: &[RestoredRole], now_ms: u64) -> String {
    let directories: Vec<String> = roles.iter().map(|role| format!("`{}`", role.directory.display())).collect();
    let loss = match roles.iter().any(|role| role.role == "om") {
        true => "All keys, buckets and users that were written since then are lost",
        false => "Changes to certificates and datanode states since then are lost",
    };
    format!(
        "This replaces {} with the backup from {}, and moves the old files aside. It takes this host's time, {}, to be \
         right. {loss}",
        directories.join(" and "),
        render::time(manifest.id.created_ms),
        render::time(now_ms)
    )
}

/// Runs the command.
pub fn run(args: &RestoreArgs) -> Result<ExitCode> {
    let (settings, env) = crate::host::with_disks_found(args.settings.load()?);
    let mut settings = settings.with_live_pair(&env);
    // ORDER: read the key and the S3 credentials first, because they may be private to root.
    let key = Key::load(args.key_file.as_ref().unwrap_or(&settings.backup.key_file))?;
    let target = Target::open(&args.source, &settings.backup)?;
    if !args.dry_run {
        create_disk_directories(&settings, &env)?;
    }
    become_owner(&settings)?;
    let _lock = HostLock::offline(&settings)?;
    let roles: &[Role] = match args.only {
        None => &[Role::Om(1), Role::Scm(1)],
        Some(Only::Om) => &[Role::Om(1)],
        Some(Only::Scm) => &[Role::Scm(1)],
    };
    let runtime = runtime::build()?;
    let backup = runtime.block_on(target.select(&key))?;
    // A host that has lost the default certificate directory no longer shows that it had one.
    if let Some(file) = args.settings.sources().file.filter(|_| !settings.uses_certificates())
        && runtime.block_on(backup.keys())?.trust.is_some()
    {
        settings.use_certificates(std::path::absolute(file)?.with_file_name(DEFAULT_CERTIFICATES));
    }
    let mut restore = runtime.block_on(Restore::plan(&settings, &backup, roles, &env))?;
    if !args.dry_run {
        if !args.yes {
            for warning in restore.warnings() {
                print_stderr(format_args!("warning: {warning}"));
            }
            confirm(&effect(&backup.manifest, &restore.roles(), env.clock.now_ms()))?;
        }
        runtime.block_on(restore.run())?;
    }
    let mut report = Report {
        backup: backup.location.to_string(),
        cluster: backup.manifest.cluster()?.to_string(),
        created: render::time(backup.manifest.id.created_ms),
        dry_run: args.dry_run,
        roles: restore.roles(),
        key_files: restore.key_files(),
        warnings: restore.warnings(),
        kept_revoked: restore.kept_revoked(),
        command: None,
        needs_finalize: roles.iter().any(|role| match role {
            Role::Om(_) => backup.manifest.om_layout < OM_LAYOUT_FLOOR,
            _ => backup.manifest.scm_layout < SCM_LAYOUT_FLOOR,
        }),
    };
    let mut rejoining = None;
    if !args.dry_run {
        let incomplete = "the restore is incomplete; run it again";
        report.warnings.extend(settings.set_up_disks(&env).context(incomplete)?.1);
        rejoining = runtime.block_on(restore.invite()).context(incomplete)?;
        report.command = rejoining.as_ref().map(rejoin_command);
    }
    Output::new(args.json).show(&report, || report.describe(rejoining.as_ref()))?;
    Ok(ExitCode::SUCCESS)
}
