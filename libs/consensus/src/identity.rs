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

use ozone_common::env::Env;
use ozone_common::id::{ClientId, ClusterId};
use ozone_common::{Error, Result};

use crate::core::MemberId;

/// The marker file with which `--init` permits a member with an empty directory to found the group.
const INIT: &str = "INIT";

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

fn refuse(role: &str, folder: &Path) -> impl Fn(&dyn std::fmt::Display) -> Error {
    move |why| Error::invalid(format!("{role} data directory `{}`: {why}", folder.display()))
}

/// Reads the identity file of a directory. Returns `None` if the directory is missing or empty. `role` is a label such
/// as `OM`.
///
/// # Errors
/// Fails with a one-line message if the directory belongs to another cluster or role, or cannot be read.
pub fn load(env: &Env, folder: &Path, role: &str, cluster: ClusterId) -> Result<Option<Identity>> {
    let refuse = refuse(role, folder);
    let path = folder.join(role);
    if !env.disk.exists(&path) {
        // A temporary identity file left by a crash does not count as content.
        let torn = path.with_extension("tmp").file_name().map(|name| name.to_string_lossy().into_owned());
        let others = |names: Vec<String>| names.into_iter().any(|name| !name.starts_with(INIT) && Some(name) != torn);
        if env.disk.exists(folder) && others(env.disk.list(folder).map_err(|e| refuse(&e))?) {
            return Err(refuse(&format!("is not empty and does not belong to an {role}")));
        }
        return Ok(None);
    }
    let bytes = env.disk.read(&path).map_err(|e| refuse(&e))?;
    let (found, identity) = parse(role, &bytes).ok_or_else(|| {
        refuse(&format!(
            "identity file `{role}` is corrupt; restore the file, or if the group has other members, move the \
             directory away and start with --bootstrap"
        ))
    })?;
    if found != cluster {
        return Err(refuse(&format!("belongs to cluster {found}, not to {cluster}")));
    }
    Ok(Some(identity))
}

/// Returns the identity of a directory. If the directory is missing or empty, first creates the identity of the founder
/// of a new group.
///
/// # Errors
/// See [`load`] and [`save`].
pub fn found(env: &Env, folder: &Path, role: &str, cluster: ClusterId) -> Result<Identity> {
    if let Some(identity) = load(env, folder, role, cluster)? {
        return Ok(identity);
    }
    let member = ClientId::random(&*env.rng);
    let identity = Identity { member, founder: MemberId::of(member), joining: false };
    save(env, folder, role, cluster, &identity)?;
    Ok(identity)
}

/// Permits a member with an empty directory to found the group if no other member belongs to one.
pub(crate) fn permit_founding(env: &Env, folder: &Path, role: &str) -> Result<()> {
    let written = env.disk.create_dir_all(folder).and_then(|()| env.disk.write_atomic(&folder.join(INIT), b""));
    written.map_err(|error| refuse(role, folder)(&error))
}

/// Returns whether [`permit_founding`] was called. The result is irrelevant once the directory has an identity.
pub(crate) fn may_found(env: &Env, folder: &Path) -> bool {
    env.disk.exists(&folder.join(INIT))
}

/// Writes the identity file, creating the directory if necessary.
///
/// # Errors
/// Fails if the directory or the file cannot be written.
pub fn save(env: &Env, folder: &Path, role: &str, cluster: ClusterId, identity: &Identity) -> Result<()> {
    let refuse = refuse(role, folder);
    env.disk.create_dir_all(folder).map_err(|e| refuse(&e))?;
    let Identity { member, founder, joining } = identity;
    let mut text = format!("{}cluster {cluster}\nmember {member}\n", head(role));
    if *founder != MemberId::of(*member) {
        text += &format!("founder {:016x}\n", founder.0);
    }
    if *joining {
        text += "joining\n";
    }
    env.disk.write_atomic(&folder.join(role), text.as_bytes()).map_err(|e| refuse(&e))
}

/// Returns the first line of the file, which contains the role and the format version.
fn head(role: &str) -> String {
    format!("ozone-{} 1\n", role.to_ascii_lowercase())
}

fn parse(role: &str, bytes: &[u8]) -> Option<(ClusterId, Identity)> {
    let text = std::str::from_utf8(bytes).ok()?.strip_prefix(&*head(role))?;
    let mut lines = text.lines().peekable();
    let cluster = lines.next()?.strip_prefix("cluster ")?.parse().ok()?;
    let member: ClientId = lines.next()?.strip_prefix("member ")?.parse().ok()?;
    let founder = match lines.next_if(|line| line.starts_with("founder ")) {
        Some(line) => MemberId(u64::from_str_radix(line.strip_prefix("founder ")?, 16).ok()?),
        None => MemberId::of(member),
    };
    let joining = lines.next_if_eq(&"joining").is_some();
    lines.next().is_none().then_some((cluster, Identity { member, founder, joining }))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use ozone_common::env::mem_disk::MemDisk;

    use super::*;

    #[test]
    fn a_folder_stays_with_its_cluster_and_role() {
        for (role, other) in [("OM", "SCM"), ("SCM", "OM")] {
            let disk = MemDisk::new();
            let env = Env { disk: Arc::new(disk.clone()), ..Env::system() };
            let folder = Path::new("/data");
            let cluster = ClusterId::from_bytes([1; 16]);
            assert_eq!(load(&env, folder, role, cluster).unwrap(), None);
            let member = ClientId::from_bytes([9; 16]);
            let founds = Identity { member, founder: MemberId::of(member), joining: false };
            let joins = Identity { founder: MemberId(7), joining: true, ..founds.clone() };
            for (identity, more) in [(joins, "founder 0000000000000007\njoining\n"), (founds, "")] {
                save(&env, folder, role, cluster, &identity).unwrap();
                assert_eq!(load(&env, folder, role, cluster).unwrap(), Some(identity));
                let head = format!("ozone-{} 1\ncluster {cluster}\nmember {member}\n", role.to_ascii_lowercase());
                assert_eq!(env.disk.read(&folder.join(role)).unwrap(), (head + more).as_bytes());
            }
            let error = load(&env, folder, role, ClusterId::from_bytes([2; 16])).unwrap_err();
            assert!(error.message.contains("belongs to cluster 01010101-"), "{error}");
            let error = load(&env, folder, other, cluster).unwrap_err();
            assert!(error.message.contains(&format!("does not belong to an {other}")), "{error}");
            disk.corrupt(&folder.join(role), 3, 1);
            assert!(load(&env, folder, role, cluster).unwrap_err().message.contains("is corrupt"));
        }
    }
}
