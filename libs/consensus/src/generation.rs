//! The generation of a group, stored in each member's file `GENERATION`.
//!
//! A recovery or a restore continues a group's history on one member, while other members may still have the old
//! history. It therefore begins a new generation. Members of different generations exchange no Raft messages, and a
//! member that meets a later generation stops. A group that was never recovered has generation 0 and no file.

use std::path::Path;

use ozone_common::env::Env;
use ozone_common::{Error, Result};

pub(crate) const FILE: &str = "GENERATION";
const HEADER: &str = "ozone-generation 1\n";

fn file_error(dir: &Path, reason: &dyn std::fmt::Display) -> Error {
    Error::invalid(format!("file `{}`: {reason}", dir.join(FILE).display()))
}

/// Returns the generation of the member in `dir`.
///
/// # Errors
/// Fails if the file is unreadable or corrupt.
pub fn load(env: &Env, dir: &Path) -> Result<u64> {
    let path = dir.join(FILE);
    if !env.disk.exists(&path) {
        return Ok(0);
    }
    let bytes = env.disk.read(&path).map_err(|error| file_error(dir, &error))?;
    parse(&bytes).ok_or_else(|| file_error(dir, &"is corrupt; copy it from another member of the group"))
}

fn parse(bytes: &[u8]) -> Option<u64> {
    std::str::from_utf8(bytes).ok()?.strip_prefix(HEADER)?.strip_suffix('\n')?.parse().ok()
}

/// Stores the generation of the group that the member in `dir` joins.
pub(crate) fn save(env: &Env, dir: &Path, generation: u64) -> Result<()> {
    let path = dir.join(FILE);
    if generation == 0 && !env.disk.exists(&path) {
        return Ok(());
    }
    let text = format!("{HEADER}{generation}\n");
    let written = env.disk.create_dir_all(dir).and_then(|()| env.disk.write_atomic(&path, text.as_bytes()));
    written.map_err(|error| file_error(dir, &error))
}

/// Begins a new generation in `dir`. It is at least the current time, because the directory may have lost the last one.
///
/// # Errors
/// Fails if the file is corrupt or cannot be written.
pub fn advance(env: &Env, dir: &Path) -> Result<()> {
    save(env, dir, load(env, dir)?.saturating_add(1).max(env.clock.now_ms()))
}
