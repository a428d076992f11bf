//! `ozone admin backup keygen`.

use std::fs::{Permissions, set_permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::PathBuf;

use anyhow::{Context, Result};
use ozone_backup::Key;
use ozone_common::env::Env;
use ozone_common::peer::write_private;
use ozone_server::Settings;
use serde_json::json;

use crate::render::Output;

pub fn run(file: Option<PathBuf>, settings: &Settings, output: Output) -> Result<()> {
    let is_for_scm = file.is_none();
    let path = file.unwrap_or_else(|| settings.backup.key_file.clone());
    let is_new = path.symlink_metadata().is_err();
    let key = if is_new { Key::generate(&Env::system()) } else { Key::load(&path)? };
    if is_new {
        write_private(&path, key.expose().as_bytes())?;
    }
    // The SCM reads the key as the owner of its directory, and root must be able to read it too.
    if let Ok(data) = settings.scm.data.metadata()
        && is_new
        && is_for_scm
        && rustix::process::geteuid().is_root()
        && data.uid() != 0
    {
        let shared = chown(&path, None, Some(data.gid()));
        let shared = shared.and_then(|()| set_permissions(&path, Permissions::from_mode(0o440)));
        shared.with_context(|| format!("failed to let the SCM's user read `{}`", path.display()))?;
    }
    let id = key.id();
    let state = if is_new { "created" } else { "kept the existing" };
    let report = json!({ "file": path.to_string_lossy(), "keyId": id, "created": is_new });
    Ok(output.show(&report, || {
        format!(
            "{state} backup key {id} in `{}`\n\
             Store a copy outside the cluster now, for example in your password manager: no backup can be restored \
             without it.\nFor scheduled backups, copy the file to the other managers.",
            path.display()
        )
    })?)
}
