//! Adds and removes the [`Share`]s in a bucket's policy, and decides who may.

use ozone_common::id::BucketId;
use ozone_common::name::KeyName;
use ozone_common::{Error, ErrorCode};
use ozone_iam::{POLICY_LENGTH_MAX, Place, Policy, PolicyError, Share, with_shares};
use ozone_kvstore::Read;
use ozone_proto::om::v1::{self as om, SettingKind, om_response::Op};

use super::{link, setting};
use crate::core::access::{Caller, native};
use crate::core::command::Address;
use crate::core::directories::tree::find_file_or_directory;
use crate::core::identity::tenant;
use crate::core::transaction::Tx;
use crate::core::{CoreError, NamespaceView};
use crate::tables::bucket::{BucketRow, Layout};
use crate::tables::{self, volume};

/// A change of one user's or group's shares.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ShareChange {
    /// Replaces the share at its path. The groups are those that its holder is in.
    Grant(Share, Vec<String>),
    /// Takes its permissions from the shares at and below its path.
    Revoke(Share),
}

pub(crate) fn to_wire(share: &Share) -> om::Share {
    let Share { name, is_group, path, read, write, .. } = share.clone();
    om::Share { name, group: is_group, path, read, write }
}

/// Returns a path as a share has it: with a final slash, unless it is empty or names a file.
pub(crate) fn complete_path(view: &NamespaceView<'_>, bucket: &BucketRow, path: &str) -> Result<String, CoreError> {
    if path.is_empty() {
        return Ok(String::new());
    }
    let found = find_file_or_directory(view, bucket, KeyName::new(path.as_bytes().to_vec())?.as_bytes(), None)?;
    let is_complete = path.ends_with('/') || found.is_some_and(|entry| !entry.row.is_directory());
    Ok(if is_complete { path.to_owned() } else { format!("{path}/") })
}

/// Returns the shares in a policy of `bucket`. One that cannot be parsed denies everything, and so has none.
pub(crate) fn parse(document: Option<&[u8]>, bucket: &Address) -> Vec<Share> {
    let policy = document.map(|it| Policy::parse_bucket_policy(&String::from_utf8_lossy(it), bucket.bucket.as_str()));
    policy.iter().flatten().flat_map(Policy::shares).cloned().collect()
}

fn controls_volume(view: &dyn Read, caller: &Caller, address: &Address) -> Result<bool, CoreError> {
    let is_owner = |row: volume::VolumeRow| !caller.user.is_empty() && row.owner == caller.user;
    Ok(caller.admin || volume::get(view, address.volume.as_str())?.is_some_and(is_owner))
}

/// Checks that the caller may give what the policy `new` shares beyond `old`. A permission to change the policy is not
/// enough, because a share overrides the modes of other users' files.
pub(super) fn check_new(
    view: &dyn Read,
    caller: &Caller,
    (address, bucket): (&Address, &BucketRow),
    [old, new]: [Option<&[u8]>; 2],
) -> Result<(), CoreError> {
    let old = parse(old, address);
    for share in parse(new, address).into_iter().filter(|share| !old.iter().any(|old| old.includes(share))) {
        let is_owner = caller.admin
            || caller.is(&bucket.owner)
            || !bucket.posix_permissions && tenant::is_admin(view, caller, address.volume.as_str())?;
        let (user, volume, name) = (&caller.user, &address.volume, &share.name);
        let text = if !is_owner {
            format!(
                "user `{user}` may not grant access to `{address}`: only its owner `{}` and admins may",
                bucket.owner
            )
        } else if share.enters_volume && !controls_volume(view, caller, address)? {
            let entry = format!("{}:{name}:r", if share.is_group { "group" } else { "user" });
            format!(
                "the ACL of volume `{volume}` does not admit `{name}`; ask an admin to make this grant, or the \
                 volume's owner to run `ozone sh volume addacl /{volume} -a '{entry}'`"
            )
        } else {
            continue;
        };
        return Err(Error::new(ErrorCode::PermissionDenied, text).into());
    }
    Ok(())
}

/// Returns whether a new share must take the place of the volume's ACL.
fn must_enter_volume(tx: &Tx<'_>, address: &Address, share: &Share, groups: Vec<String>) -> Result<bool, CoreError> {
    let volume = address.volume.as_str();
    let user = if share.is_group { ANY_USER.to_owned() } else { share.name.clone() };
    if native::volume_admits(tx.view, &Caller { user, groups, ..Caller::default() }, volume)? {
        return Ok(false);
    }
    // A tenant's own users in the group pass anyway.
    let is_optional = !tx.settings.acl_enabled || share.is_group && tenant::is_tenant(tx.view, volume)?;
    Ok(!is_optional || controls_volume(tx.view, &tx.caller, address)?)
}

/// Stands for a user whom no rule names. No real name has a control character.
pub(crate) const ANY_USER: &str = "\u{1}any user";

/// Changes the shares of a bucket, or of a link's source.
pub(crate) fn change(tx: &mut Tx<'_>, address: &Address, change: ShareChange) -> Result<Op, CoreError> {
    let (source, bucket) = link::follow(tx.view, address)?;
    let source = source.as_ref().unwrap_or(address);
    let caller = tx.caller.clone();
    caller.require_owner(&bucket.owner, format_args!("the grants of `{address}`"))?;
    let stored = tables::setting::get(tx.view, BucketId(bucket.id), SettingKind::Policy)?;
    let mut shares = parse(stored.as_deref(), source);
    let mut changed = Vec::new();
    match change {
        ShareChange::Grant(share, groups) => {
            let path = complete_path(tx.view, &bucket, &share.path)?;
            if bucket.ranger.is_some() {
                let text = format!("bucket `{address}` is bound to Ranger: give the access in Ranger's policies");
                return Err(Error::new(ErrorCode::InvalidBucketState, text).into());
            } else if Place::parse(path.as_bytes(), bucket.layout() == Layout::FileSystemOptimized).is_past() {
                return Err(Error::invalid("a grant covers only current files, not snapshots or the trash").into());
            }
            let mut share = Share { path, ..share };
            let is_replaced = |old: &Share| old.has_holder_of(&share) && old.path == share.path;
            let replaced = Vec::from_iter(shares.extract_if(.., |old| is_replaced(old)));
            share.enters_volume =
                replaced.iter().any(|old| old.enters_volume) || must_enter_volume(tx, source, &share, groups)?;
            changed.push(to_wire(&share));
            shares.push(share);
        }
        ShareChange::Revoke(taken) => {
            for share in shares.iter_mut().filter(|it| it.has_holder_of(&taken) && it.is_within(taken.path.as_bytes()))
            {
                let (read, write) = (share.read && taken.read, share.write && taken.write);
                changed.extend((read || write).then(|| om::Share { read, write, ..to_wire(share) }));
                (share.read, share.write) = (share.read && !read, share.write && !write);
            }
            shares.retain(|share| share.read || share.write);
        }
    }
    if !changed.is_empty() {
        let malformed = |error: PolicyError| {
            Error::new(ErrorCode::MalformedPolicy, format!("replace the policy of `{address}` first: {error}"))
        };
        let text = stored.as_deref().map(String::from_utf8_lossy);
        let document = with_shares(text.as_deref(), source.bucket.as_str(), &shares).map_err(malformed)?;
        if document.as_ref().is_some_and(|document| document.len() > POLICY_LENGTH_MAX) {
            let text = format!(
                "the policy of `{address}`, which holds its grants, would exceed {POLICY_LENGTH_MAX} bytes; grant the \
                 access to a group, or use several buckets"
            );
            return Err(Error::new(ErrorCode::TooLarge, text).into());
        }
        setting::put(tx, address, &caller, SettingKind::Policy, document.map(Into::into))?;
    }
    Ok(Op::Shares(om::ShareList { shares: changed }))
}
