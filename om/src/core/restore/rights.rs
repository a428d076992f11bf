//! Limits a restore to its user's permissions: each change is checked as the requests that would have the same effect.

use std::collections::BTreeSet;

use bytes::Bytes;
use ozone_common::acl::Right;
use ozone_common::name::KeyName;
use ozone_common::{Error, ErrorCode};
use ozone_iam::ServiceAction;
use ozone_proto::om::v1::{self as om, om_request::Op};

use super::Restore;
use super::change::Change;
use super::sides::{Place, Side, Sides};
use crate::core::access::{self, Extent, Permissions, Question};
use crate::core::buckets::admin_quota::QuotaRights;
use crate::core::command::{AclTarget, Address, Caller, Operation, RequiredAccess};
use crate::core::identity::acl::owner_of;
use crate::core::snapshots::history::directory_path;
use crate::core::snapshots::snapshot::SNAPSHOT_DIRECTORY;
use crate::core::{CoreError, NamespaceView, Settings};
use crate::tables::bucket::BucketRow;
use crate::tables::key::{KeyRow, LockRow};
use crate::tables::version::VersionId;

/// The current permissions of a restore's user.
pub(crate) trait Rights: Send + Sync + std::fmt::Debug {
    /// Returns the caller and the required access that `op` would have as a call of hers.
    fn of(&self, view: &NamespaceView<'_>, op: &Op) -> Result<(Caller, Vec<RequiredAccess>), CoreError>;

    /// Fails if a policy denies her `action` on the SSE-KMS key `key` in a bucket. The term is that of a [`Question`].
    fn use_key(
        &self,
        rows: (&NamespaceView<'_>, u64),
        address: &Address,
        action: ServiceAction,
        key: &str,
    ) -> Result<(), CoreError>;

    /// Returns the time at which the permissions were read.
    fn now_ms(&self) -> u64;
}

/// Returns whether modes and owners do not bind the caller. They do not bind a bucket's owner, who can turn them off
/// unless the bucket is bound to Ranger.
pub(super) fn controls(caller: &Caller, bucket: &BucketRow) -> bool {
    let is_owner = caller.is(&bucket.owner) && caller.session_policy.is_empty();
    caller.admin || caller.superuser || is_owner && bucket.ranger.is_none()
}

/// Returns the caller as a restore checks her. As with `tar`, she can fill her own directory although it is read-only.
pub(super) fn in_restore(caller: Caller) -> Caller {
    Caller { ignores_own_modes: true, ..caller }
}

/// The user as a caller who may list the restore's paths.
pub(super) struct Readers {
    /// The caller in the restore's bucket.
    pub own: Caller,
    /// The caller in the source's bucket, if that is another one. A restore exempts her from nothing there.
    pub other: Option<Caller>,
}

/// The permissions of [`Readers`], if they restrict the directories that a restore may read.
pub(super) struct Listing<'a> {
    own: Option<Permissions<'a>>,
    other: Option<Permissions<'a>>,
}

impl Readers {
    /// Returns the permissions. `address` is the name by which the user reaches the restore's bucket.
    pub fn listing<'a>(
        &'a self,
        view: &'a NamespaceView<'a>,
        settings: &Settings,
        address: &Address,
        restore: &Restore,
    ) -> Result<Listing<'a>, CoreError> {
        let check = |caller: Option<&'a Caller>, address: &Address| {
            let required = RequiredAccess::new(AclTarget::Bucket(address.clone()), Right::List);
            let required = required.on_path(Bytes::new(), [Operation::Stat]);
            caller.map_or(Ok(None), |caller| access::check(view, settings, caller, &required, Extent::Limited))
        };
        let own = check(Some(&self.own).filter(|caller| !controls(caller, &restore.bucket)), address)?;
        Ok(Listing { own, other: check(self.other.as_ref(), restore.source_address())? })
    }
}

impl Listing<'_> {
    pub fn sides<'a>(&'a self, view: &'a NamespaceView<'a>, restore: &'a Restore) -> Sides<'a> {
        let source = if restore.other.is_some() { &self.other } else { &self.own };
        Sides { view, restore, permissions: self.own.as_ref(), source_permissions: source.as_ref() }
    }
}

/// Returns a request that needs the permissions to list the sources of `paths` in the bucket at `address`.
pub(super) fn source_request(address: &Address, paths: &[om::RestorePath]) -> Op {
    let paths = paths.iter().map(|it| om::RestorePath { path: it.path.clone(), ..Default::default() }).collect();
    Op::StartRestore(om::StartRestore { bucket: Some(address.to_wire()), paths, ..Default::default() })
}

/// Checks `op` exactly as a call of the user.
fn authorize_call((view, settings, term): (&NamespaceView<'_>, &Settings, u64), user: &dyn Rights, op: &Op) -> Checked {
    let (mut caller, required) = user.of(view, op)?;
    access::require(view, settings, &mut caller, Question { term, ..Question::new(&required, Extent::Limited) })?;
    Ok(caller)
}

fn authorize(
    (view, settings, term): (&NamespaceView<'_>, &Settings, u64),
    restore: &Restore,
    user: Option<&dyn Rights>,
    op: &Op,
    ignores_modes: bool,
) -> Result<Caller, CoreError> {
    let Some(user) = user else {
        return Ok(Caller { user: restore.row.author.user.clone(), ..Caller::cluster() });
    };
    let (caller, required) = user.of(view, op)?;
    let mut caller = in_restore(caller);
    caller.superuser |= ignores_modes || controls(&caller, &restore.bucket);
    access::require(view, settings, &mut caller, Question { term, ..Question::new(&required, Extent::Limited) })?;
    Ok(caller)
}

/// Checks that the user could still start the restore, and returns her as a caller. `None` is an admin.
pub(super) fn authorize_all(
    view: &NamespaceView<'_>,
    settings: &Settings,
    restore: &Restore,
    user: Option<&dyn Rights>,
) -> Result<Readers, CoreError> {
    let start = om::StartRestore {
        bucket: Some(restore.address.to_wire()),
        as_of_ms: restore.row.source.versions_as_of_ms,
        paths: restore.row.paths.clone(),
        ..Default::default()
    };
    let context = (view, settings, 0);
    let (start, other) = match &restore.other {
        None => (start, None),
        Some(other) => {
            let source = source_request(&other.address, &restore.row.paths);
            let reader = user.map(|user| authorize_call(context, user, &source)).transpose()?;
            (start.with_other_bucket(other.address.to_wire()), reader)
        }
    };
    Ok(Readers { own: authorize(context, restore, user, &Op::StartRestore(start), false)?, other })
}

/// Checks one change. Each method returns the user as the caller of its last request.
#[derive(Clone, Copy)]
pub(super) struct Checks<'a> {
    /// The rows, the settings and the term with which policies are evaluated.
    pub context: (&'a NamespaceView<'a>, &'a Settings, u64),
    pub restore: &'a Restore,
    pub user: Option<&'a dyn Rights>,
    pub change: &'a Change,
    /// Whether the modes on the way to the path cannot be checked, because the restore has yet to bring them back.
    pub ignores_modes: bool,
}

pub(super) type Checked = Result<Caller, CoreError>;

impl Checks<'_> {
    fn bucket(&self) -> Option<om::BucketAddress> {
        Some(self.restore.address.to_wire())
    }

    pub fn check(&self, op: &Op) -> Checked {
        authorize(self.context, self.restore, self.user, op, self.ignores_modes)
    }

    /// Checks that the user may read a file of the restore's own bucket. The walk has checked the directories.
    pub fn read(&self, source: &Side) -> Result<(), CoreError> {
        if self.user.is_none() || source.row.is_directory() {
            return Ok(());
        }
        // The source does not depend on what the restore has yet to bring back.
        Self { ignores_modes: false, ..*self }.check(&Op::LookupKey(self.lookup(source)?)).map(drop)
    }

    /// Checks that the user may look up an entry of another bucket. Returns whether she would get its tags.
    pub fn read_other(&self, user: &dyn Rights, source: &Side) -> Result<bool, CoreError> {
        let lookup = self.lookup(source)?;
        let key = KeyName::new(lookup.key.clone())?;
        let caller = authorize_call(self.context, user, &Op::LookupKey(lookup))?;
        let version = (source.place == Place::Version).then(|| VersionId::of(&source.row));
        Ok(source.row.metadata.meta.as_ref().is_none_or(|meta| meta.tags.is_empty())
            || caller.may_read_tags(self.context, (self.restore.source_address(), &key, version.as_ref()))?)
    }

    /// Returns the request that reads the source of the change.
    fn lookup(&self, source: &Side) -> Result<om::LookupKey, CoreError> {
        let Self { restore, change, .. } = self;
        let Some(path) = restore.row.paths.get(change.index) else {
            return Err(Error::internal("no such path").into());
        };
        let mut lookup = om::LookupKey { bucket: Some(restore.source_address().to_wire()), ..Default::default() };
        if source.place == Place::Version {
            lookup.key = source.name.clone();
            lookup.version = VersionId::of(&source.row).to_string();
            return Ok(lookup);
        }
        // The snapshot and its directory may have been renamed.
        let scope = restore.scope();
        let sequence = if let Place::OtherSnapshot(other) = source.place { other } else { restore.row.snapshot };
        let name = scope.at(self.context.0, sequence)?.map(|(name, _)| name);
        let found = directory_path(self.context.0, scope.bucket, scope.directory, u64::MAX)?.zip(name);
        let (directory, name) = found.ok_or_else(|| Error::new(ErrorCode::SnapshotNotFound, "its snapshot is gone"))?;
        let top = path.path.get(restore.row.directory_length as usize..).unwrap_or_default();
        let below = change.path.get(path.target().len()..).unwrap_or_default();
        lookup.key = [&directory[..], SNAPSHOT_DIRECTORY, name.as_bytes(), b"/", top, below].concat().into();
        Ok(lookup)
    }

    /// Checks a request that writes all of `row` to the path, and also sets `lock`.
    pub fn put_with_lock(&self, row: &KeyRow, lock: Option<LockRow>) -> Checked {
        self.check(&self.put_request(row, lock))
    }

    pub fn put_request(&self, row: &KeyRow, lock: Option<LockRow>) -> Op {
        let (bucket, key) = (self.bucket(), self.change.path.clone());
        let lock = lock.map(|LockRow { mode, until_ms, legal_hold: held }| om::Lock { mode, until_ms, held });
        let meta = self.user.map(|_| om::ObjectMeta { lock, ..row.object_meta(true) });
        // Unlike a PUT, a copy overwrites a directory's marker even if it has no metadata.
        let (length, origin) = (row.content.length, om::KeyOrigin::Copy.into());
        Op::CommitKey(om::CommitKey { bucket, key, meta, length, origin, ..Default::default() })
    }

    pub fn delete(&self) -> Checked {
        let (bucket, key) = (self.bucket(), self.change.path.clone());
        self.check(&Op::DeleteKey(om::DeleteKey { bucket, key, ..Default::default() }))
    }

    pub fn rename(&self, from: Bytes) -> Checked {
        let (bucket, to) = (self.bucket(), self.change.path.clone());
        self.check(&Op::RenameKey(om::RenameKey { bucket, from, to, ..Default::default() }))
    }

    pub fn set_time(&self, modified_ms: u64) -> Result<(), CoreError> {
        let (bucket, path, modified_ms) = (self.bucket(), self.change.path.clone(), Some(modified_ms));
        self.check(&Op::SetAttributes(om::SetAttributes { bucket, path, modified_ms, ..Default::default() })).map(drop)
    }

    /// Checks that the user may change the directory's properties, and returns her authority over its quotas.
    pub fn update_directory(&self) -> Result<QuotaRights, CoreError> {
        let Some(user) = self.user else { return Ok(QuotaRights { is_admin: true }) };
        let update =
            om::UpdateDirectory { bucket: self.bucket(), path: self.change.path.clone(), ..Default::default() };
        // `authorize` would make the bucket's owner a superuser, who may change an admin's quota.
        let caller = authorize_call(self.context, user, &Op::UpdateDirectory(update))?;
        QuotaRights::on_directories(self.context.0, &caller, &self.restore.address, &self.restore.bucket)
    }

    /// Returns the request that gives the path the tags of `row`.
    pub fn set_tags(&self, row: &KeyRow) -> Op {
        let (bucket, key, tags) = (self.bucket(), self.change.path.clone(), row.object_meta(true).tags);
        Op::SetTags(om::SetTags { bucket, key, tags, ..Default::default() })
    }

    /// Returns the request that gives the path the S3 ACL of `row`.
    pub fn set_s3_acl(&self, row: &KeyRow) -> Op {
        let (bucket, key, acl) = (self.bucket(), self.change.path.clone(), row.object_meta(true).acl);
        Op::SetS3Acl(om::SetS3Acl { bucket, key, acl, ..Default::default() })
    }

    /// Returns a request that changes the path's native ACL.
    pub fn change_acl(&self) -> Op {
        let om::BucketAddress { volume, bucket } = self.restore.address.to_wire();
        let object = Some(om::AclObject { volume, bucket, key: self.change.path.clone(), prefix: false });
        Op::ChangeAcl(om::ChangeAcl { object, ..Default::default() })
    }

    /// Checks that the user may change the path's metadata from `old` to `new`.
    pub fn update(&self, old: &KeyRow, new: &KeyRow) -> Checked {
        let (bucket, key) = (self.bucket(), self.change.path.clone());
        let (was, is) = (old.object_meta(true), new.object_meta(true));
        let mut ops = Vec::new();
        ops.extend((was.tags != is.tags).then(|| self.set_tags(new)));
        ops.extend((was.acl != is.acl).then(|| self.set_s3_acl(new)));
        ops.extend((old.metadata.acl != new.metadata.acl).then(|| self.change_acl()));
        let storage = |row: &KeyRow| {
            let attributes = row.metadata.attributes.clone().unwrap_or_default();
            (row.content.target_replication, attributes.storage_policy, attributes.erasure_coding, attributes.replicas)
        };
        if storage(old) != storage(new) {
            ops.push(Op::SetStorage(om::SetStorage { bucket: bucket.clone(), path: key.clone(), change: None }));
        }
        let [from, to] = [old, new].map(|row| row.attributes(true).unwrap_or_default());
        let names = BTreeSet::from_iter(from.extended.keys().chain(to.extended.keys()));
        let set = om::SetAttributes {
            mode: (from.mode != to.mode).then(|| to.mode.unwrap_or(0)),
            owner: (old.metadata.owner != new.metadata.owner).then(|| owner_of(new, &self.restore.bucket).to_owned()),
            group: (from.group != to.group).then(|| to.group.clone()),
            modified_ms: (old.metadata.modified_ms != new.metadata.modified_ms).then_some(new.metadata.modified_ms),
            accessed_ms: (from.accessed_ms != to.accessed_ms).then_some(to.accessed_ms),
            removed: names.into_iter().filter(|it| from.extended.get(*it) != to.extended.get(*it)).cloned().collect(),
            ..Default::default()
        };
        if set != om::SetAttributes::default() {
            ops.push(Op::SetAttributes(om::SetAttributes { bucket, path: key, ..set }));
        }
        // Only a new object can have other headers or user metadata.
        let has_other_rest = om::ObjectMeta { tags: is.tags.clone(), acl: is.acl.clone(), ..was } != is;
        let last = ops.pop();
        ops.iter().try_for_each(|op| self.check(op).map(drop))?;
        match last {
            Some(op) if !has_other_rest && old.identity.implicit == new.identity.implicit => self.check(&op),
            Some(op) => self.check(&op).and_then(|_| self.put_with_lock(new, None)),
            None => self.put_with_lock(new, None),
        }
    }
}
