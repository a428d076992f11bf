//! `ozone admin backup list`, `verify` and `delete`, which work on the files in a target.

use anyhow::Result;
use ozone_backup::{Backup, BackupId, Entry, Manifest, State, Target};
use ozone_common::{Error, ErrorCode};
use ozone_server::Settings;
use serde::Serialize;
use serde_json::json;

use super::pins::is_pinned;
use super::{Consent, Location, managers, target_name};
use crate::confirm::confirm;
use crate::connect::{ClusterArgs, Manager, block_on};
use crate::render::{self, Column, Output};

/// A backup, as the JSON output shows it.
#[derive(Serialize, Default)]
#[serde(rename_all = "camelCase")]
pub struct Summary {
    id: String,
    location: String,
    state: &'static str,
    created: String,
    cluster: Option<String>,
    bytes: Option<u64>,
    key_id: Option<String>,
    release: Option<String>,
    expires: Option<String>,
    pinned_until: Option<String>,
    warnings: Vec<String>,
}

impl Summary {
    fn new(id: BackupId, location: String, state: &'static str) -> Self {
        Self { id: id.to_string(), location, state, created: render::time(id.created_ms), ..Self::default() }
    }

    fn with_manifest(self, manifest: &Manifest) -> Result<Self> {
        Ok(Self {
            cluster: Some(manifest.cluster()?.to_string()),
            bytes: Some(manifest.bytes()),
            key_id: Some(manifest.key_id.clone()),
            release: Some(manifest.release.clone()),
            expires: render::optional_time(manifest.expires_ms),
            pinned_until: render::optional_time(manifest.pinned_until_ms),
            warnings: manifest.warnings.clone(),
            ..self
        })
    }

    /// Describes a backup that has just been read in full.
    pub fn verified(backup: &Backup) -> Result<Self> {
        Self::new(backup.manifest.id, backup.location.to_string(), "VERIFIED").with_manifest(&backup.manifest)
    }

    fn listed(target: &Target, entry: &Entry) -> Result<Self> {
        let summary = |state| Self::new(entry.id, format!("{target}/{}", entry.id), state);
        match &entry.state {
            State::Complete(manifest) => summary("COMPLETE").with_manifest(manifest),
            State::Incomplete => Ok(summary("INCOMPLETE")),
            State::Unreadable(error) => Ok(Self { warnings: vec![error.message.clone()], ..summary("UNREADABLE") }),
        }
    }

    pub fn describe(&self) -> String {
        let mut pairs = vec![
            ("Backup", self.location.clone()),
            ("State", self.state.to_owned()),
            ("Cluster", cell(&self.cluster)),
            ("Created", self.created.clone()),
            ("Size", cell(&self.bytes.map(render::bytes))),
            ("Key", cell(&self.key_id)),
            ("Pinned until", cell(&self.pinned_until)),
        ];
        pairs.extend(self.warnings.iter().map(|warning| ("Warning", warning.clone())));
        render::pairs(pairs)
    }
}

/// Formats an optional value of a manifest, which may not have been authenticated.
fn cell(value: &Option<String>) -> String {
    render::name(value.as_deref().unwrap_or("-").as_bytes())
}

pub fn list(location: &Location, settings: &Settings, output: Output) -> Result<()> {
    let target = Target::open(target_name(&location.target, settings)?, &settings.backup)?;
    // Without a key, the list still shows which key each backup needs.
    let has_key = location.key_file.is_some() || settings.backup.key_file.exists();
    let key = has_key.then(|| location.key(settings)).transpose()?;
    let entries = block_on(async { Ok(target.list(key.as_ref()).await?) })?;
    let backups = entries.iter().map(|entry| Summary::listed(&target, entry)).collect::<Result<Vec<_>>>()?;
    Ok(output.show(&backups, || {
        use Column::{Number, Text};
        let columns = [Text("ID"), Text("STATE"), Number("SIZE"), Text("KEY"), Text("PINNED UNTIL"), Text("EXPIRES")];
        let row = |backup: &Summary| {
            let optional = [&backup.bytes.map(render::bytes), &backup.key_id, &backup.pinned_until, &backup.expires];
            let cells: Vec<String> = optional.into_iter().map(cell).collect();
            [vec![backup.id.clone(), backup.state.to_owned()], cells].concat()
        };
        let mut text = render::table(&columns, backups.iter().map(row));
        for backup in &backups {
            for warning in &backup.warnings {
                text.push_str(&format!("Warning: {}: {}\n", backup.id, render::name(warning.as_bytes())));
            }
        }
        text
    })?)
}

pub fn verify(location: &Location, settings: &Settings, output: Output) -> Result<()> {
    let target = Target::open(target_name(&location.target, settings)?, &settings.backup)?;
    let key = location.key(settings)?;
    let summary = block_on(async {
        let backup = target.select(&key).await?;
        backup.verify().await?;
        Summary::verified(&backup)
    })?;
    Ok(output.show(&summary, || summary.describe())?)
}

pub fn delete(
    id: BackupId,
    target: &Option<String>,
    consent: Consent,
    settings: &Settings,
    cluster: &ClusterArgs,
    output: Output,
) -> Result<()> {
    let target = Target::open(target_name(target, settings)?, &settings.backup)?;
    let entries = block_on(async { Ok(target.list(None).await?) })?;
    let Some(entry) = entries.iter().find(|entry| entry.id == id) else {
        let text = format!("`{target}` has no backup {id}; a pin without a backup is removed by `unpin`");
        return Err(Error::new(ErrorCode::EntityNotFound, text).into());
    };
    let has_others = entries.iter().any(|other| other.id != id && other.manifest().is_some());
    let is_last = entry.manifest().is_some() && !has_others;
    let remark = if is_last { ", which is the only complete backup there" } else { "" };
    let has_pin = cluster.run(Manager::Om, None, async |connection| is_pinned(&managers(&connection), id).await)?;
    let what = format!("{}`{target}/{id}`{remark}", if has_pin { "the pin and the files of " } else { "" });
    if !consent.dry_run {
        if !consent.yes {
            confirm(&format!("This deletes {what}"))?;
        }
        // ORDER: the pin goes last, so that a backup that looks complete has it.
        block_on(async { Ok(target.delete(id).await?) })?;
        if has_pin {
            cluster.run(Manager::Om, None, async |connection| Ok(managers(&connection).unpin(id).await?))?;
        }
    }
    let report = json!({ "id": id, "dryRun": consent.dry_run, "pinned": has_pin, "last": is_last });
    Ok(output.show(&report, || format!("{} {what}", if consent.dry_run { "would delete" } else { "deleted" }))?)
}
