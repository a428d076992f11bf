//! Reduces a change to the parts that the restore's user may make. The steps and the dry run both use the result.
//!
//! A new row can have another owner than the user, so her permission to write the path does not cover its ACLs.
//! She must be able to set them on that row. Its tags need what those of an upload do.

use std::sync::Arc;

use ozone_common::acl::Right;
use ozone_common::id::DirectoryId;
use ozone_common::name::KeyName;
use ozone_common::{Error, ErrorCode};
use ozone_encryption::{SSE_C, SSE_KMS};
use ozone_iam::{ServiceAction, acl_from_om};
use ozone_proto::om::v1::om_request::Op;

use super::change::{Base, Change, Kind, Parent, acl_within, lock_of, stronger_lock, with_meta, without_lock};
use super::directory::quotas;
use super::rights::{Checked, Checks, Rights, controls};
use super::sides::{Side, Sides};
use super::{modes, other_bucket};
use crate::core::CoreError;
use crate::core::access::native;
use crate::core::buckets::controls::effective_owner;
use crate::core::command::Caller;
use crate::core::directories::inherit;
use crate::core::directories::path::{self, Directory, Path};
use crate::core::directories::tree::find_file_or_directory;
use crate::core::identity::acl::{for_new_directory, for_new_key, owner_of};
use crate::core::identity::policy::any_attached;
use crate::core::keys::encryption::{blocks_customer_keys, default_kms_key};
use crate::core::snapshots::snapshot::check_name;
use crate::core::snapshots::snapshottable::check_snapshottable;
use crate::core::versions::object_lock;
use crate::tables::key::{KeyRow, LockRow, MetaRow, Pair};
use crate::tables::past::PropertiesRow;
use crate::tables::snapshot::Scope;
use crate::tables::usage;

fn denied(cause: &str) -> Error {
    Error::new(ErrorCode::PermissionDenied, cause)
}

fn with_tags(row: &KeyRow, tags: &[Pair]) -> KeyRow {
    with_meta(row.clone(), |meta| MetaRow { tags: tags.to_vec(), ..meta })
}

/// The causes for which parts of a change are skipped, joined into one error.
#[derive(Default)]
pub(super) struct Refusals(pub Option<Error>);

impl Refusals {
    pub fn add(&mut self, cause: Option<Error>) {
        let join = |first: Error, next: Error| Error::new(first.code, format!("{}; {}", first.message, next.message));
        self.0 = self.0.take().into_iter().chain(cause).reduce(join);
    }

    /// Returns whether the `check` of a part has passed, and otherwise adds its cause. `part` includes its verb.
    pub fn allows(&mut self, part: &str, check: Result<(), CoreError>) -> Result<bool, CoreError> {
        let Err(CoreError::Rejected(error)) = check else { return check.map(|()| true) };
        self.add(Some(Error::new(error.code, format!("its {part} not restored: {}", error.message))));
        Ok(false)
    }
}

/// A change as its user may make it.
pub(super) struct Permitted {
    pub change: Change,
    /// The user as the caller of the change's last request, or `None` if it needs no permission.
    pub caller: Option<Caller>,
    pub refusals: Refusals,
}

impl Checks<'_> {
    /// Checks the change as it was planned, and removes the parts that are refused. Fails if the rest is refused too.
    pub fn permitted(&self) -> Result<Permitted, CoreError> {
        let Self { context: (view, ..), restore, .. } = *self;
        let (mut change, mut refusals) = (self.change.clone(), Refusals::default());
        let caller = match &mut change.kind {
            Kind::Move { from, .. } => Some(self.rename(from.clone())?),
            Kind::Update { source, before } if !restore.is_versioned() => {
                self.limit_properties(&mut source.row, before.directory_id(), &mut refusals)?;
                let restored = || restore.restored(Base::Kept { row: before, sequence: 0 }, &source.row);
                let check = || self.read(source).and_then(|()| self.update(before, &restored()));
                restore.changes_row(before, &source.row).then(check).transpose()?
            }
            Kind::Update { source, before } => {
                self.read(source)?;
                Some(self.limit_new_row(&mut source.row, Some(before), &mut refusals)?)
            }
            Kind::Put { source, .. } if restore.other.is_some() => Some(self.limit_copy(source, &mut refusals)?),
            Kind::Put { source, before } => {
                self.read(source)?;
                let caller = self.limit_new_row(&mut source.row, before.as_ref(), &mut refusals)?;
                if source.row.metadata.properties.is_some() {
                    let found = find_file_or_directory(view, &restore.bucket, &change.path, None)?;
                    self.limit_properties(&mut source.row, found.and_then(|it| it.row.directory_id()), &mut refusals)?;
                }
                self.limit_ancestors(&mut change.parent, &mut refusals)?;
                Some(caller)
            }
            Kind::Delete { .. } => Some(self.delete()?),
            Kind::Hide { before: Some(before), .. } if !before.identity.implicit => Some(self.delete()?),
            // A directory's time is checked when it is set, because that depends on the restore of its entries.
            Kind::Hide { .. } | Kind::Time { .. } | Kind::Skip { .. } => None,
        };
        if let Kind::Update { source, before } = &change.kind
            && let Some(refusal) = refusals.0.take_if(|_| !restore.needs_update(before, &source.row))
        {
            change.kind = Kind::Skip { action: change.to_wire().action(), cause: refusal.message };
        }
        Ok(Permitted { change, caller, refusals })
    }

    /// Limits the copy of an entry of another bucket to what the user may read there and write here. A file is checked
    /// as it is stored now.
    fn limit_copy(&self, source: &mut Side, refusals: &mut Refusals) -> Checked {
        let Self { context: (view, ..), restore, change, .. } = *self;
        if !restore.has_directories() {
            check_name(&restore.bucket, &change.path).map_err(|error| denied(&error.message))?;
        }
        if !source.row.is_directory() {
            let stored = Sides::unrestricted(view, restore).reread(source)?;
            *source = Side { row: other_bucket::inherited(stored.row, source.row.has_mode()), ..stored };
            self.check_encryption(&source.row)?;
        }
        let Some(user) = self.user else { return self.put_with_lock(&source.row, None) };
        let mut has_readable_tags = true;
        if !source.row.is_directory() {
            has_readable_tags = self.read_other(user, source)?;
        } else if source.row.metadata.meta.is_some() || source.row.metadata.content_type != 0 {
            // A listing does not show the metadata of a directory's marker.
            let read = self.read_other(user, source).map(|has_tags| has_readable_tags = has_tags);
            if !refusals.allows("metadata was", read)? {
                (source.row.metadata.meta, source.row.metadata.content_type) = (None, 0);
            }
        }
        let row = &mut source.row;
        if row.metadata.meta.as_ref().is_some_and(|meta| !meta.tags.is_empty()) {
            let unreadable = || Err(denied("the user may not read them").into());
            let check = if has_readable_tags { self.upload(row).map(drop) } else { unreadable() };
            self.limit_tags(user, row, (check, &[]), refusals)?;
        }
        self.put_with_lock(row, None)
    }

    /// Checks that the user could decrypt a file of another bucket, and write it here with the same encryption.
    fn check_encryption(&self, source: &KeyRow) -> Result<(), CoreError> {
        let Self { context: (view, _, term), restore, user, .. } = *self;
        let use_key = |address, action, key| user.map_or(Ok(()), |it| it.use_key((view, term), address, action, key));
        match source.encryption() {
            Some(encryption) if encryption.kind == SSE_KMS => {
                use_key(restore.source_address(), ServiceAction::Decrypt, &encryption.key)?;
                use_key(&restore.address, ServiceAction::GenerateDataKey, &encryption.key)
            }
            Some(encryption) if encryption.kind == SSE_C && blocks_customer_keys(view, &restore.bucket)? => {
                Err(denied("it is encrypted with SSE-C, which the bucket blocks").into())
            }
            Some(_) => Ok(()),
            // The bucket's default encryption follows in the background.
            None => match (default_kms_key(view, &restore.bucket)?, user) {
                (Some(key), Some(user)) => {
                    user.use_key((view, term), &restore.address, ServiceAction::GenerateDataKey, &key)
                }
                _ => Ok(()),
            },
        }
    }

    /// Limits the `row` that replaces `before`, and checks that the user may write the rest.
    fn limit_new_row(&self, row: &mut KeyRow, before: Option<&KeyRow>, refusals: &mut Refusals) -> Checked {
        let Some(user) = self.user else { return self.put_with_lock(row, None) };
        // A new version of the present data keeps what the user may not change.
        let is_update = matches!(self.change.kind, Kind::Update { .. });
        let kept = before.filter(|_| is_update).and_then(|it| it.metadata.meta.clone()).unwrap_or_default();
        self.limit_access(user, row, (before, &kept), refusals)?;
        let (caller, request) = match self.upload(row) {
            // Tags that stay as they are need no permission.
            Err(CoreError::Rejected(_)) if is_update && !kept.tags.is_empty() => self.upload(&with_tags(row, &[]))?,
            checked => checked?,
        };
        if !refusals.allows("lock was", self.check_lock(&request, user.now_ms()))? {
            *row = without_lock(row.clone());
        }
        Ok(caller)
    }

    /// Checks an upload of `row`, and returns the row of the request. That omits an S3 ACL if it is refused with it,
    /// because [`Self::check_sharing`] decides on the ACL. Conditions can require one.
    fn upload(&self, row: &KeyRow) -> Result<(Caller, KeyRow), CoreError> {
        let plain = with_meta(row.clone(), |meta| MetaRow { s3_acl: None, ..meta });
        match self.put_with_lock(row, None) {
            Err(CoreError::Rejected(_)) if plain != *row => Ok((self.put_with_lock(&plain, None)?, plain)),
            checked => Ok((checked?, row.clone())),
        }
    }

    /// Limits the ACLs, the mode and the tags of a new row. An S3 ACL or tags that are refused become those of `kept`.
    fn limit_access(
        &self,
        user: &dyn Rights,
        row: &mut KeyRow,
        (before, kept): (Option<&KeyRow>, &MetaRow),
        refusals: &mut Refusals,
    ) -> Result<(), CoreError> {
        let (view, bucket) = (self.context.0, &self.restore.bucket);
        if !row.metadata.acl.is_empty() {
            // An entry gives nobody new access if the path has it now, or if an upload would inherit it.
            let ancestors = self.existing_ancestors()?;
            let mut held = match row.is_directory() {
                true => for_new_directory(view, bucket, &ancestors)?,
                false => for_new_key(view, bucket, &ancestors, &self.change.path)?,
            };
            held.extend(before.into_iter().flat_map(|before| before.metadata.acl.iter().cloned()));
            let mut limited = row.clone();
            limited.metadata.acl = acl_within(&row.metadata.acl, &held);
            if limited.metadata.acl != row.metadata.acl
                && !refusals.allows("native ACL was", self.check_sharing(user, &self.change_acl(), &limited))?
            {
                *row = limited;
            }
        }
        self.limit_mode(user, row, before, refusals)?;
        let MetaRow { tags, s3_acl, .. } = row.metadata.meta.clone().unwrap_or_default();
        if s3_acl != kept.s3_acl
            && self.is_shared_by_s3_acl(user, row)?
            && !refusals.allows("S3 ACL was", self.check_sharing(user, &self.set_s3_acl(row), row))?
        {
            *row = with_meta(row.clone(), |meta| MetaRow { s3_acl: kept.s3_acl.clone(), ..meta });
        }
        if tags != kept.tags {
            let check = self.upload(row).map(drop);
            self.limit_tags(user, row, (check, &kept.tags), refusals)?;
        }
        Ok(())
    }

    /// Gives a new row the tags `kept` if the `check` of its own has failed.
    fn limit_tags(
        &self,
        user: &dyn Rights,
        row: &mut KeyRow,
        (check, kept): (Result<(), CoreError>, &[Pair]),
        refusals: &mut Refusals,
    ) -> Result<(), CoreError> {
        if !refusals.allows("tags were", check)? {
            let limited = with_tags(row, kept);
            if !matches!(self.change.kind, Kind::Update { .. }) && self.restricts_by_tags(user, row)? {
                self.upload(&limited)?;
                return Err(denied("the user may not set its tags, and a policy restricts access by tags").into());
            }
            *row = limited;
        }
        Ok(())
    }

    /// Limits the mode, the group and the POSIX ACL of another user's entry to what it gives now, or would inherit.
    /// The mode of a deleted entry is not known, and so returns whole.
    fn limit_mode(
        &self,
        user: &dyn Rights,
        row: &mut KeyRow,
        before: Option<&KeyRow>,
        refusals: &mut Refusals,
    ) -> Result<(), CoreError> {
        let bucket = &self.restore.bucket;
        if !bucket.posix_permissions || !row.has_mode() && !before.is_some_and(KeyRow::has_mode) {
            return Ok(());
        }
        let caller = self.caller(user)?;
        if controls(&caller, bucket) || caller.is(owner_of(row, bucket)) {
            return Ok(());
        }
        let present = before.filter(|it| it.has_mode() && !caller.is(owner_of(it, bucket)));
        // A directory's ACL also has default entries.
        if !row.is_directory() && present.is_some_and(|present| modes::is_within(row, present)) {
            return Ok(());
        }
        let inherit = if row.is_directory() { inherit::for_directory } else { inherit::for_file };
        let inherited = inherit(bucket, &self.existing_ancestors()?, None);
        let held = [inherited.as_ref(), before.and_then(|it| it.metadata.attributes.as_ref())];
        let attributes =
            row.metadata.attributes.clone().map(|it| modes::posix_acl_within(it, &held, |name| caller.is(name)));
        let mut limited = row.clone();
        limited.metadata.attributes = attributes;
        if let Some(present) = present.filter(|present| !modes::is_within(&limited, present)) {
            limited.metadata.attributes = Some(modes::within_both(&limited, row, present, bucket.is_shared()));
        }
        if limited != *row {
            let cause = Error::new(ErrorCode::PermissionDenied, "only its owner may give others more access");
            refusals.allows("mode or POSIX ACL was", Err(cause.into()))?;
            *row = limited;
        }
        Ok(())
    }

    fn caller(&self, user: &dyn Rights) -> Checked {
        Ok(user.of(self.context.0, &self.change_acl())?.0)
    }

    fn existing_ancestors(&self) -> Result<Vec<Arc<Directory>>, CoreError> {
        if !self.restore.has_directories() {
            return Ok(Vec::new());
        }
        let parts = Path::parse(&self.change.path)?.ancestors;
        path::resolve_directories(self.context.0, &self.restore.bucket, &parts, None)
    }

    /// Limits the rows of the directories that are created above the path.
    fn limit_ancestors(&self, parent: &mut Arc<Parent>, refusals: &mut Refusals) -> Result<(), CoreError> {
        let Some(user) = self.user.filter(|_| !parent.missing_rows.is_empty()) else { return Ok(()) };
        let path = &self.change.path;
        let ends = Vec::from_iter((1..path.len()).filter(|end| path[end - 1] == b'/'));
        let missing = ends.get(self.existing_ancestors()?.len()..).unwrap_or_default();
        for (end, row) in missing.iter().rev().zip(Arc::make_mut(parent).missing_rows.iter_mut().rev()) {
            let (change, mut own) = (Change { path: path.slice(..*end), ..self.change.clone() }, Refusals::default());
            Checks { change: &change, ..*self }.limit_access(user, row, (None, &MetaRow::default()), &mut own)?;
            let name = super::lossy(&change.path);
            refusals.add(own.0.map(|it| Error::new(it.code, format!("directory `{name}`: {}", it.message))));
        }
        Ok(())
    }

    /// Returns whether the row's S3 ACL names anybody but the user, the row's owner and the bucket's.
    fn is_shared_by_s3_acl(&self, user: &dyn Rights, row: &KeyRow) -> Result<bool, CoreError> {
        let Some(acl) = row.metadata.meta.as_ref().and_then(|meta| meta.s3_acl.as_ref()) else { return Ok(false) };
        let (caller, bucket) = (self.caller(user)?, &self.restore.bucket);
        Ok(!acl_from_om(acl)
            .names_only(|name| caller.is(name) || name == bucket.owner || name == owner_of(row, bucket)))
    }

    /// Checks that the user could change an ACL with `op`, if the path had `row`.
    fn check_sharing(&self, user: &dyn Rights, op: &Op, row: &KeyRow) -> Result<(), CoreError> {
        let ((view, settings, term), bucket) = (self.context, &self.restore.bucket);
        let ((caller, required), owner) = (user.of(view, op)?, effective_owner(view, bucket, row)?);
        let is_owner = controls(&caller, bucket) || caller.is(owner);
        let has_mode = bucket.posix_permissions && row.has_mode();
        if (is_owner || !has_mode) && caller.policies.allow_on_object_of(view, term, owner)? {
            return Ok(());
        }
        // This decides by the path's present entry, or by none. Only `row` has the owner and the ACL that will count.
        self.check(op)?;
        let is_open = bucket.ranger.is_some() || !settings.enforces_acls(&caller) && !bucket.posix_permissions;
        if is_owner || is_open && !has_mode {
            return Ok(());
        }
        for required in &required {
            let is_allowed = match native::reach_bucket(view, &caller, required, true)?.filter(|_| !has_mode) {
                Some(it) => it.is_owned_by(&caller) || it.entry_allows(view, &caller, row, Right::WriteAcl)?,
                None => false,
            };
            if !is_allowed {
                return Err(native::denied(&caller, Right::WriteAcl, &required.target));
            }
        }
        Ok(())
    }

    /// Returns whether any user may gain access to an object that loses its tags.
    fn restricts_by_tags(&self, user: &dyn Rights, row: &KeyRow) -> Result<bool, CoreError> {
        let (view, _, term) = self.context;
        let restricts = ozone_iam::Policy::restricts_by_tags;
        Ok(user.of(view, &self.set_tags(row))?.0.policies.any(view, term, restricts)? || any_attached(view, restricts)?)
    }

    /// Checks that the user may set the parts of a new version's lock that are in force and exceed the default.
    fn check_lock(&self, row: &KeyRow, now_ms: u64) -> Result<(), CoreError> {
        let default = object_lock::with_default(&self.restore.bucket, None, now_ms).and_then(|meta| meta.lock);
        let mut lock = stronger_lock(default, lock_of(row)).unwrap_or_default();
        if lock.until_ms <= default.map_or(now_ms, |default| default.until_ms) {
            lock = LockRow { legal_hold: lock.legal_hold, ..LockRow::default() };
        }
        if lock == LockRow::default() { Ok(()) } else { self.put_with_lock(row, Some(lock)).map(drop) }
    }

    /// Limits the properties that `source` gives to `directory`, or else to a new one.
    fn limit_properties(
        &self,
        source: &mut KeyRow,
        directory: Option<DirectoryId>,
        refusals: &mut Refusals,
    ) -> Result<(), CoreError> {
        let Some(wanted) = source.metadata.properties.as_deref_mut() else { return Ok(()) };
        let (view, bucket) = (self.context.0, self.restore.bucket_id());
        let present = match directory {
            Some(directory) => PropertiesRow::read(view, bucket, directory, &usage::get(view, bucket, directory)?)?,
            // A quota only limits a directory, so anybody who may bring the directory back brings that back too.
            None => PropertiesRow { is_snapshottable: false, ..*wanted },
        };
        if quotas(&present) != quotas(wanted) && !refusals.allows("quota was", self.check_quotas(&present, wanted))? {
            *wanted = PropertiesRow { is_snapshottable: wanted.is_snapshottable, ..present };
        }
        if present.is_snapshottable != wanted.is_snapshottable {
            let (path, is_allowed) = (KeyName::new(self.change.path.clone())?, wanted.is_snapshottable);
            let check = |directory| check_snapshottable(view, Scope { bucket, directory }, &path, is_allowed);
            let checked = self.update_directory().and_then(|_| directory.map_or(Ok(()), check));
            if !refusals.allows("permission to have snapshots was", checked)? {
                wanted.is_snapshottable = present.is_snapshottable;
            }
        }
        Ok(())
    }

    fn check_quotas(&self, present: &PropertiesRow, wanted: &PropertiesRow) -> Result<(), CoreError> {
        let set_by_admin = |row| quotas(row).map(|(quota, limit)| limit.unwrap_or(quota));
        if !self.update_directory()?.is_admin && set_by_admin(present) != set_by_admin(wanted) {
            return Err(Error::new(ErrorCode::PermissionDenied, "only an admin may change an admin's quota").into());
        }
        Ok(())
    }
}
