//! The limits on what an allowed read returns. A response is whole, or says what it leaves out, or fails.

use bytes::Bytes;
use ozone_common::acl::Right;
use ozone_common::name::KeyName;
use ozone_iam::{Action, TrashPath};
use ozone_proto::om::v1 as om;
use parking_lot::Mutex;

use super::policy::Target;
use super::{Allowed, Caller, Extent, Operation, READ, RequiredAccess, check};
use crate::core::command::{AclTarget, Address, VersionId};
use crate::core::directories::original::is_home_of;
use crate::core::view::Passage;
use crate::core::{CoreError, NamespaceView, Settings};
use crate::tables::key::KeyRow;

/// A part of an object's metadata that has S3 actions of its own: its name, the actions that read it from the latest
/// and from a given version, and a function that removes it and returns whether it was there.
type Part = (&'static str, [Action; 2], fn(&mut om::ObjectMeta) -> bool);

const READ_TAGS: [Action; 2] = [Action::GetObjectTagging, Action::GetObjectVersionTagging];

const PARTS: [Part; 4] = [
    ("tags", READ_TAGS, |meta| !std::mem::take(&mut meta.tags).is_empty()),
    ("ACL", [Action::GetObjectAcl, Action::GetObjectVersionAcl], |meta| meta.acl.take().is_some()),
    ("retention", [Action::GetObjectRetention; 2], |meta| {
        meta.lock.as_mut().is_some_and(|lock| {
            lock.until_ms = 0;
            std::mem::take(&mut lock.mode) != 0
        })
    }),
    ("legal hold", [Action::GetObjectLegalHold; 2], |meta| {
        meta.lock.as_mut().is_some_and(|it| it.held.take().is_some())
    }),
];

impl Allowed<'_> {
    /// Runs a listing of `prefix`. It fails at the contents of a directory that the caller may not list. A trash is no
    /// part of the bucket's current contents, so a listing that starts outside of it skips what the caller may not see.
    pub(crate) fn list<T>(
        &self,
        view: &NamespaceView<'_>,
        is_anonymous: bool,
        prefix: &[u8],
        list: impl FnOnce(&NamespaceView<'_>) -> Result<T, CoreError>,
    ) -> Result<T, CoreError> {
        let failure = Mutex::new(None);
        let starts_in_trash = TrashPath::inside(&ozone_iam::Place::parse(prefix, true).path).is_some();
        let filter = |path: &[u8], _: &KeyRow| match TrashPath::inside(path) {
            Some(_) if is_anonymous => Passage::Skipped,
            Some(trash) if !prefix.starts_with(path) => match self.may_list_trash(view, path, &trash) {
                Ok(true) => Passage::Open,
                Ok(false) if starts_in_trash => Passage::Closed,
                Ok(false) => Passage::Skipped,
                Err(error) => {
                    *failure.lock() = Some(error);
                    Passage::Closed
                }
            },
            _ => Passage::Open,
        };
        let view = view.filtered(&filter);
        let page = match &self.permissions {
            Some(permissions) => permissions.list(&view, prefix, list),
            None => list(&view),
        };
        failure.lock().take().map_or(page, Err)
    }

    /// Returns whether policies let the caller list the directory at `path`. They are asked only at the top of another
    /// user's trash.
    fn may_list_trash(&self, view: &NamespaceView<'_>, path: &[u8], trash: &TrashPath<'_>) -> Result<bool, CoreError> {
        if trash.typed.is_some() || trash.user.is_none_or(|home| is_home_of(self.caller, home)) {
            return Ok(true);
        }
        let listing = (Action::ListBucket, Target::Listing(Bytes::copy_from_slice(path), Bytes::new()));
        self.caller.policies.covers(view, 0, &listing, || Ok(!self.caller.is_allowed_by_policy()))
    }
}

impl Caller {
    /// Removes the parts of an object's metadata that policies do not let the caller read, and names them in `info`.
    pub(crate) fn withhold(
        &self,
        view: &NamespaceView<'_>,
        settings: &Settings,
        object: (&Address, &KeyName, Option<&VersionId>),
        info: &mut om::KeyInfo,
    ) -> Result<(), CoreError> {
        let has_parts = |meta: &&mut om::ObjectMeta| !meta.tags.is_empty() || meta.acl.is_some() || meta.lock.is_some();
        let Some(meta) = info.meta.as_mut().filter(has_parts).filter(|_| !self.policies.are_at_gateway()) else {
            return Ok(());
        };
        for (name, actions, remove) in PARTS {
            if !self.may_read_part((view, settings, 0), object, actions)? && remove(meta) {
                info.withheld.push(name.to_owned());
            }
        }
        Ok(())
    }

    /// Returns whether the caller's allowed lookup of an object includes its tags.
    pub(crate) fn may_read_tags(
        &self,
        context: (&NamespaceView<'_>, &Settings, u64),
        object: (&Address, &KeyName, Option<&VersionId>),
    ) -> Result<bool, CoreError> {
        self.may_read_part(context, object, READ_TAGS)
    }

    fn may_read_part(
        &self,
        (view, settings, term): (&NamespaceView<'_>, &Settings, u64),
        (address, key, version): (&Address, &KeyName, Option<&VersionId>),
        actions: [Action; 2],
    ) -> Result<bool, CoreError> {
        let reads_without_policy = || {
            let required =
                RequiredAccess::new(AclTarget::Key(address.clone(), key.clone(), version.cloned()), Right::Read);
            let required = required.on_path(key.to_shared(), [Operation::Access(READ)]);
            match check(view, settings, &Self { policy_allows: false, ..self.clone() }, &required, Extent::Limited) {
                Err(CoreError::Rejected(_)) => Ok(false),
                checked => checked.map(|_| true),
            }
        };
        let target = Target::Key(key.to_shared(), version.map(ToString::to_string).unwrap_or_default());
        self.policies.covers(view, term, &(actions[usize::from(version.is_some())], target), reads_without_policy)
    }
}
