//! The identity file, which records the role, cluster and member that own a data directory. The file is named after the
//! role.
//!
//! ```text
//! ozone-om 1
//! cluster 6f0c…
//! member 91ab…
//! founder 0123456789abcdef      only if another member founded the group
//! joining                       only until the member is a voter
//! ```

use std::path::Path;
use std::sync::Arc;

use ozone_common::env::{Env, MountGuard};
use ozone_common::id::{ClientId, ClusterId};
use ozone_common::{Error, Result};

use crate::core::MemberId;

/// The marker file with which `--init` permits a member with an empty directory to found the group.
const INIT: &str = "INIT";
/// The prefix of the directories into which `ozone recover` moves a member's files.
pub(crate) const ASIDE_PREFIX: &str = "before-recovery-";
/// The marker file of a restore that has not finished. See [`crate::group::Restore`].
pub(crate) const RESTORING: &str = "RESTORING";

/// What an admin can do about a member whose files are unusable.
pub(crate) const REJOIN_ADVICE: &str =
    "if the group has other members, move the directory away and start with --bootstrap";

/// The persistent identity of a member.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Identity {
    /// The member's ID. It is never reused after the member's directory is lost.
    pub member: ClientId,
    /// The member that founded the group.
    pub founder: MemberId,
    /// Whether the member has yet to be promoted to a voter.
    pub joining: bool,
}

fn dir_error(role: &str, dir: &Path) -> impl Fn(&dyn std::fmt::Display) -> Error {
    move |reason| Error::invalid(format!("{role} data directory `{}`: {reason}", dir.display()))
}

/// Returns whether an entry of a data directory stays in place when a member's files are moved aside.
pub(crate) fn is_leftover(name: &str) -> bool {
    ["LOCK", "lost+found"].contains(&name) || name.starts_with("before-restore-") || name.starts_with(ASIDE_PREFIX)
}

/// Reads the identity file of a directory. Returns `None` if the directory is missing or empty. `role` is a label such
/// as `OM`.
///
/// # Errors
/// Fails with a one-line message if the directory belongs to another cluster or role, or cannot be read.
pub fn load(env: &Env, dir: &Path, role: &str, cluster: ClusterId) -> Result<Option<Identity>> {
    let dir_error = dir_error(role, dir);
    let path = dir.join(role);
    if env.disk.exists(&dir.join(RESTORING)) {
        return Err(dir_error(&"a restore has not finished; run `ozone restore` again"));
    }
    if !env.disk.exists(&path) {
        // A temporary identity file left by a crash does not count as content.
        let temp_name = path.with_extension("tmp").file_name().map(|name| name.to_string_lossy().into_owned());
        let is_preliminary = |name: &str| name.starts_with(INIT) || name.starts_with(crate::generation::FILE);
        let has_other_files = |names: Vec<String>| {
            names.into_iter().any(|name| !is_preliminary(&name) && !is_leftover(&name) && Some(name) != temp_name)
        };
        if env.disk.exists(dir) && has_other_files(env.disk.list(dir).map_err(|e| dir_error(&e))?) {
            return Err(dir_error(&format!("is not empty and does not belong to an {role}")));
        }
        return Ok(None);
    }
    let bytes = env.disk.read(&path).map_err(|error| {
        dir_error(&format!("failed to read `{role}`: {error}; make the file readable, or {REJOIN_ADVICE}"))
    })?;
    let (stored_cluster, identity) = parse(role, &bytes).ok_or_else(|| {
        dir_error(&format!("identity file `{role}` is corrupt; restore the file, or {REJOIN_ADVICE}"))
    })?;
    if stored_cluster != cluster {
        return Err(dir_error(&format!(
            "belongs to cluster {stored_cluster}, not to {cluster}; check the settings and the mounts. If both are \
             right, the file `{role}` is corrupt: {REJOIN_ADVICE}"
        )));
    }
    Ok(Some(identity))
}

/// Returns the cluster that a directory belongs to, or `None` if its identity file is missing or corrupt.
pub fn cluster_of(env: &Env, dir: &Path, role: &str) -> Option<ClusterId> {
    parse(role, &env.disk.read(&dir.join(role)).ok()?).map(|(cluster, _)| cluster)
}

/// Returns the identity of a directory. If the directory is missing or empty, first creates the identity of the founder
/// of a new group.
///
/// # Errors
/// See [`load`] and [`save`].
pub fn load_or_create(env: &Env, dir: &Path, role: &str, cluster: ClusterId) -> Result<Identity> {
    if let Some(identity) = load(env, dir, role, cluster)? {
        return Ok(identity);
    }
    let member = ClientId::random(&*env.rng);
    let identity = Identity { member, founder: MemberId::from_identity(member), joining: false };
    save(env, dir, role, cluster, &identity)?;
    Ok(identity)
}

/// Permits a member with an empty directory to found the group if no other member belongs to one.
///
/// # Errors
/// Fails if the directory cannot be written.
pub fn permit_founding(env: &Env, dir: &Path, role: &str) -> Result<()> {
    let written = env.disk.create_dir_all(dir).and_then(|()| env.disk.write_atomic(&dir.join(INIT), b""));
    written.map_err(|error| dir_error(role, dir)(&error))
}

/// Returns whether [`permit_founding`] was called. The result is irrelevant once the directory has an identity.
pub(crate) fn may_found(env: &Env, dir: &Path) -> bool {
    env.disk.exists(&dir.join(INIT))
}

/// Writes the identity file, creating the directory if necessary.
///
/// # Errors
/// Fails if the directory or the file cannot be written.
pub fn save(env: &Env, dir: &Path, role: &str, cluster: ClusterId, identity: &Identity) -> Result<()> {
    let dir_error = dir_error(role, dir);
    env.disk.create_dir_all(dir).map_err(|e| dir_error(&e))?;
    let Identity { member, founder, joining } = identity;
    let mut text = format!("{}cluster {cluster}\nmember {member}\n", header(role));
    if *founder != MemberId::from_identity(*member) {
        text += &format!("founder {:016x}\n", founder.0);
    }
    if *joining {
        text += "joining\n";
    }
    env.disk.write_atomic(&dir.join(role), text.as_bytes()).map_err(|e| dir_error(&e))
}

/// Returns an environment whose disk refuses to change `dir` once that no longer belongs to `member`.
pub(crate) fn guarded(env: &Env, dir: &Path, role: String, member: ClientId) -> Env {
    let path = dir.join(&role);
    let is_foreign = move |bytes: &[u8]| parse(&role, bytes).is_some_and(|(_, found)| found.member != member);
    Env { disk: Arc::new(MountGuard::new(env.disk.clone(), path, is_foreign)), ..env.clone() }
}

/// Returns the first line of the file, which contains the role and the format version.
fn header(role: &str) -> String {
    format!("ozone-{} 1\n", role.to_ascii_lowercase())
}

fn parse(role: &str, bytes: &[u8]) -> Option<(ClusterId, Identity)> {
    let text = std::str::from_utf8(bytes).ok()?.strip_prefix(&*header(role))?;
    let mut lines = text.lines().peekable();
    let cluster = lines.next()?.strip_prefix("cluster ")?.parse().ok()?;
    let member: ClientId = lines.next()?.strip_prefix("member ")?.parse().ok()?;
    let founder = match lines.next_if(|line| line.starts_with("founder ")) {
        Some(line) => MemberId(u64::from_str_radix(line.strip_prefix("founder ")?, 16).ok()?),
        None => MemberId::from_identity(member),
    };
    let joining = lines.next_if_eq(&"joining").is_some();
    lines.next().is_none().then_some((cluster, Identity { member, founder, joining }))
}

#[cfg(test)]
mod tests {
    use ozone_common::env::mem_disk::MemDisk;

    use super::*;

    #[test]
    fn rejects_directory_of_another_cluster_or_role() {
        for (role, other) in [("OM", "SCM"), ("SCM", "OM")] {
            let disk = MemDisk::new();
            let env = Env { disk: Arc::new(disk.clone()), ..Env::system() };
            let dir = Path::new("/data");
            let cluster = ClusterId::from_bytes([1; 16]);
            assert_eq!(load(&env, dir, role, cluster).unwrap(), None);
            let member = ClientId::from_bytes([9; 16]);
            let founder_identity = Identity { member, founder: MemberId::from_identity(member), joining: false };
            let joiner_identity = Identity { founder: MemberId(7), joining: true, ..founder_identity.clone() };
            for (identity, extra_lines) in
                [(joiner_identity, "founder 0000000000000007\njoining\n"), (founder_identity, "")]
            {
                save(&env, dir, role, cluster, &identity).unwrap();
                assert_eq!(load(&env, dir, role, cluster).unwrap(), Some(identity));
                let header = format!("ozone-{} 1\ncluster {cluster}\nmember {member}\n", role.to_ascii_lowercase());
                assert_eq!(env.disk.read(&dir.join(role)).unwrap(), (header + extra_lines).as_bytes());
            }
            let error = load(&env, dir, role, ClusterId::from_bytes([2; 16])).unwrap_err();
            assert!(error.message.contains("belongs to cluster 01010101-"), "{error}");
            let error = load(&env, dir, other, cluster).unwrap_err();
            assert!(error.message.contains(&format!("does not belong to an {other}")), "{error}");
            disk.corrupt(&dir.join(role), 3, 1);
            assert!(load(&env, dir, role, cluster).unwrap_err().message.contains("is corrupt"));
        }
    }
}
