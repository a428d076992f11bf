//! The calls that read and change the cluster settings. The SCM stores them as text, and leaves their meaning to a
//! [`SettingsCheck`].

use std::fmt;
use std::sync::Arc;

use ozone_common::{Error, ErrorCode, Result};
use ozone_proto::scm::v1 as wire;
use ozone_rpc::session::IncomingCall;

use super::authorize::{RequiredCaller, authorize};
use crate::core::Command;
use crate::log::Call;
use crate::scm::{Scm, storage_error};
use crate::status::settings::{differences, pending_hosts};
use crate::tables::settings::Settings;

/// LIMIT: maximum length of a setting's name and value together, in bytes.
const CHANGE_MAX: usize = 64 << 10;
/// LIMIT: maximum number of characters of a change in the audit log.
const AUDITED_MAX: usize = 1000;

/// A valid change of a setting.
pub struct CheckedChange {
    /// The setting's current name.
    pub name: String,
    /// The value in TOML, or `None` to remove it.
    pub value: Option<String>,
    /// The value of `scm.admins` after the change.
    pub admins: Vec<String>,
}

type CheckFn = dyn Fn(&wire::StoredSettings, &wire::ChangeSetting) -> Result<CheckedChange> + Send + Sync;

/// Validates a change of the stored settings. It is not itself a setting, so all values compare as equal.
#[derive(Clone)]
pub struct SettingsCheck(pub Arc<CheckFn>);

impl Default for SettingsCheck {
    fn default() -> Self {
        Self(Arc::new(|_, _| Err(Error::new(ErrorCode::NotSupported, "this SCM was started without a settings file"))))
    }
}

impl PartialEq for SettingsCheck {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl fmt::Debug for SettingsCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SettingsCheck")
    }
}

fn to_wire(settings: &Settings) -> wire::StoredSettings {
    let values = settings.values.iter().cloned();
    let values = values.map(|one| wire::StoredSetting { name: one.name, value: one.value, is_default: one.is_default });
    wire::StoredSettings { version: settings.version, settings: values.collect(), has_defaults: settings.has_defaults }
}

pub(crate) fn read(scm: &Scm) -> Result<Settings> {
    Settings::get(&scm.log.view()).map_err(storage_error)
}

/// Returns the settings in this member's tables.
pub(super) fn get(scm: &Scm) -> Result<wire::StoredSettings> {
    Ok(to_wire(&read(scm)?))
}

pub(super) async fn list(scm: &Scm) -> Result<wire::SettingsReport> {
    scm.log.read_barrier().await?;
    let stored = read(scm)?;
    let differences = differences(scm, &stored);
    let pending_hosts = pending_hosts(scm, &stored);
    Ok(wire::SettingsReport { stored: Some(to_wire(&stored)), differences, pending_hosts })
}

/// Returns a change's resource in the audit log. No cluster setting is a secret, but a mistaken one may be, so the
/// value is included only if it was `accepted`.
pub(super) fn resource(request: &wire::ChangeSetting, accepted: bool) -> String {
    let value = request.value.as_ref().filter(|_| accepted).map(|value| format!("={value}")).unwrap_or_default();
    request.name.chars().chain(value.chars()).take(AUDITED_MAX).collect()
}

pub(super) async fn change(
    scm: &Scm,
    id: Call,
    call: &IncomingCall,
    request: &wire::ChangeSetting,
) -> Result<wire::StoredSettings> {
    if request.name.len() + request.value.as_ref().map_or(0, String::len) > CHANGE_MAX {
        return Err(Error::new(ErrorCode::TooLarge, format!("a stored setting cannot exceed {CHANGE_MAX} bytes")));
    }
    scm.log.read_barrier().await?;
    let before = read(scm)?;
    let CheckedChange { name, value, admins } = (scm.config.settings_check.0)(&to_wire(&before), request)?;
    if authorize(RequiredCaller::Admin, &call.peer, &call.user, &admins).is_err() {
        return Err(Error::invalid(format!(
            "scm.admins would no longer list you (`{}`), so a typo could lock every admin out; add the new admins \
             first, and let one of them remove you",
            call.user
        )));
    }
    let mut settings = before.clone();
    settings.set(&name, value, false);
    if settings != before {
        scm.log.propose(Some(id), Command::StoreSettings { settings }).await?;
    }
    get(scm)
}

/// Handles a role's report. Returns the stored settings if the role has another version.
pub(super) async fn sync(scm: &Scm, report: Option<wire::RoleSettings>) -> Result<Option<wire::StoredSettings>> {
    let Some(report) = report else { return Ok(None) };
    let stored = read(scm)?;
    if !stored.has_defaults && !report.defaults.is_empty() {
        // The role proposes them again with its next report, which succeeds once an upgrade is finalized.
        if let Err(error) = store_defaults(scm, stored, &report.defaults).await {
            tracing::debug!(%error, "failed to store the cluster's default settings");
        }
    } else if stored.version == report.version {
        return Ok(None);
    }
    // A new leader may not have applied the latest change yet.
    scm.log.read_barrier().await?;
    Ok(Some(get(scm)?).filter(|stored| stored.version != report.version))
}

async fn store_defaults(scm: &Scm, mut settings: Settings, defaults: &[wire::StoredSetting]) -> Result<()> {
    for default in defaults {
        let change = wire::ChangeSetting { name: default.name.clone(), value: Some(default.value.clone()) };
        if settings.find(&default.name).is_none() {
            let checked = (scm.config.settings_check.0)(&to_wire(&settings), &change)?;
            settings.set(&checked.name, checked.value, true);
        }
    }
    settings.has_defaults = true;
    scm.log.propose(None, Command::StoreSettings { settings }).await.map(drop)
}
