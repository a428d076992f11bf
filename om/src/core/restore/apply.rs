//! Executes the steps of a restore. A change that is refused is recorded as skipped, and the restore goes on.

use std::sync::Arc;

use bytes::Bytes;
use ozone_common::id::DirectoryId;
use ozone_common::name::KeyName;
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1::{self as om, RestoreAction, RestoreState, om_response::Op};

use super::change::{Base, Change, Kind, OPEN, is_unchanged, with_meta};
use super::directory::{self, Applied};
use super::other_bucket::{OWNER, requested_attributes, set_ownership};
use super::permitted::Permitted;
use super::rights::{Checks, Rights};
use super::sides::{Shape, Side, Sides};
use super::{Restore, record, tally, without_slash};
use crate::core::CoreError;
use crate::core::command::{NewAttributes, Rename};
use crate::core::directories::inherit::NewEntry;
use crate::core::directories::path::{self, Directory, Entry, EntryLocation, Path, child_row_name, innermost};
use crate::core::directories::{original, tree};
use crate::core::snapshots::snapshot::{SNAPSHOT_DIRECTORY, check_name};
use crate::core::transaction::{EmptyDirectoryPolicy, Tx, empty_response};
use crate::core::versions::object_lock;
use crate::tables::bucket::{BucketRow, Versioning};
use crate::tables::deletion::DeletionRow;
use crate::tables::event::EventType;
use crate::tables::key::{self, Content, Identity, KeyRow, MetaRow, Metadata};
use crate::tables::snapshot::Scope;
use crate::tables::snapshot_restore::{self as table, Pass, Position, Tally};
use crate::tables::{encode, version};

/// One command of a running restore.
#[derive(Clone, Debug)]
pub struct Step {
    pub(super) id: u64,
    pub(super) restore: Arc<Restore>,
    /// `None` for an admin.
    pub(super) user: Option<Arc<dyn Rights>>,
    /// The number of earlier steps. A step with another number does nothing, so none is repeated or left out.
    pub(super) number: u64,
    pub(super) change: Option<Change>,
    pub(super) next: Next,
}

/// Where a restore continues after a step.
#[derive(Clone, Debug)]
pub(super) enum Next {
    /// The check has these sums, and continues at the position unless it is complete.
    Checked(Tally, Option<Position>),
    At(Pass, Position),
    End,
}

pub(super) fn step(tx: &mut Tx<'_>, Step { id, restore, user, number, change, next }: Step) -> Result<Op, CoreError> {
    let bucket = restore.bucket_id();
    let Some(mut progress) = record::active(tx.view, bucket, id)?.filter(|it| it.steps == number) else {
        return Ok(empty_response());
    };
    // The address leads elsewhere if the bucket was set aside. The next plan has its new one.
    let row = tx.bucket(&restore.address)?;
    if row.id != bucket.get() || row.versioning() != restore.bucket.versioning() {
        return Ok(empty_response());
    }
    if let Some(change) = &change {
        match restore.require_source(tx.view) {
            // The next plan fails with this error.
            Err(CoreError::Rejected(_)) => return Ok(empty_response()),
            checked => checked?,
        }
        let wire = change.to_wire();
        let context = (tx.view, tx.settings, tx.stamp.term);
        let checks = Checks { context, restore: &restore, user: user.as_deref(), change, ignores_modes: false };
        let refused = match attempt(tx, |tx| apply_permitted(tx, checks)) {
            Ok(refused_part) => {
                progress.done.add(wire.action(), wire.length);
                refused_part.map(|error| (RestoreAction::Update, error))
            }
            Err(CoreError::Rejected(_)) if wire.action() == RestoreAction::Unspecified => None,
            Err(CoreError::Rejected(error)) => Some((wire.action(), error)),
            Err(stop) => return Err(stop),
        };
        if let Some((action, Error { message: cause, .. })) = refused {
            if progress.skipped == tx.view.limits.restore_skipped {
                let text = format!("more than {} changes were skipped; the last because {cause}", progress.skipped);
                return record::fail(tx, bucket, id, text);
            }
            let skipped = om::RestoreChange { action: action.into(), cause, ..wire };
            tx.batch.put(table::SKIPPED, table::skipped_key(bucket, id, progress.skipped), encode(&skipped));
            progress.skipped += 1;
        }
    }
    progress.steps += 1;
    match next {
        Next::Checked(planned, Some(position)) => (progress.planned, progress.position) = (planned, position),
        Next::Checked(Tally { counts, .. }, None) => {
            progress.set_state(RestoreState::Running);
            progress.set_pass(if counts.renamed == 0 { Pass::Changes } else { Pass::Renames });
            (progress.planned, progress.position) = (Tally { counts, ..Tally::default() }, Position::default());
        }
        Next::At(pass, position) => (progress.pass, progress.position) = (pass.into(), position),
        Next::End => {
            let state = if progress.skipped == 0 { RestoreState::Done } else { RestoreState::Incomplete };
            return record::end(tx, row, id, progress, state).map(|_| empty_response());
        }
    }
    tx.batch.put(table::PROGRESS, table::key(bucket, id), encode(&progress));
    Ok(empty_response())
}

/// Makes the parts of a change that its user may make.
fn apply_permitted(tx: &mut Tx<'_>, checks: Checks<'_>) -> Applied {
    // A move is checked once its origin's current path is known.
    if matches!(checks.change.kind, Kind::Move { .. }) {
        return Applier::new(tx, checks)?.apply();
    }
    let Permitted { change, caller, mut refusals } = checks.permitted()?;
    if let Some(caller) = caller {
        tx.caller = caller;
    }
    if let (Kind::Put { source, .. }, Some(user), Some(_)) = (&change.kind, checks.user, &checks.restore.other) {
        // This records the share that lets her write, if one does. She must not own the directories on the way to it.
        tx.authorize(&user.of(tx.view, &checks.put_request(&source.row, None))?.1, None)?;
    }
    refusals.add(Applier::new(tx, Checks { change: &change, ..checks })?.apply()?);
    Ok(refusals.0)
}

/// Runs `change` in a transaction of its own, whose effects are added to `tx` only if it succeeds.
fn attempt(tx: &mut Tx<'_>, change: impl FnOnce(&mut Tx<'_>) -> Applied) -> Applied {
    let mut inner = Tx::new(tx.settings, tx.view, tx.stamp, tx.caller.clone());
    (inner.expiry_ms, inner.writer, inner.enforces_quotas) = (tx.expiry_ms, tx.writer, false);
    let refused_part = change(&mut inner)?;
    tx.add_nested(inner.finish(empty_response())?);
    Ok(refused_part)
}

fn skipped(cause: &str) -> CoreError {
    Error::new(ErrorCode::KeyChanged, cause).into()
}

/// The cause for which a change is skipped if a client has changed its path.
pub(super) const CHANGED: &str = "it was changed after the restore began";

fn changed() -> CoreError {
    skipped(CHANGED)
}

struct Applier<'a, 't> {
    tx: &'a mut Tx<'t>,
    checks: Checks<'a>,
    restore: &'a Restore,
    change: &'a Change,
    /// The bucket as the change treats it, which must not be stored.
    bucket: BucketRow,
}

impl<'a, 't> Applier<'a, 't> {
    fn new(tx: &'a mut Tx<'t>, checks: Checks<'a>) -> Result<Self, CoreError> {
        let mut bucket = tx.bucket(&checks.restore.address)?;
        // With versioning suspended, a new version would erase the `null` version.
        if bucket.versioning() == Versioning::Suspended {
            bucket.versioning = Versioning::Enabled as u32;
        }
        Ok(Self { tx, restore: checks.restore, change: checks.change, checks, bucket })
    }

    fn key(&self) -> Result<KeyName, CoreError> {
        Ok(KeyName::new(self.change.path.clone())?)
    }

    /// Returns the entry that the path has now. In a tree, it is a file or a directory.
    fn current(&self) -> Result<Option<Entry>, CoreError> {
        tree::find_file_or_directory(self.tx.view, &self.bucket, &self.change.path, None)
    }

    /// Returns the path's entry, if it is still `before`.
    fn unchanged(&self, before: &KeyRow) -> Result<Entry, CoreError> {
        let entry = self.current()?.filter(|entry| is_unchanged(&entry.row, before)).ok_or_else(changed)?;
        if entry.row.is_open() { Err(skipped(OPEN)) } else { Ok(entry) }
    }

    fn apply(mut self) -> Applied {
        match &self.change.kind {
            Kind::Skip { cause, .. } => Err(skipped(cause)),
            Kind::Move { before, .. } => self.move_back(before).map(|()| None),
            Kind::Put { source, before: None } => self.create(source),
            Kind::Update { source, before } if self.change.path.is_empty() => {
                self.update_root(&source.row, before).map(|()| None)
            }
            Kind::Update { source, before } if !self.restore.is_versioned() => self.update(source, before),
            Kind::Put { source, before: Some(before) } | Kind::Update { source, before } => {
                let entry = self.unchanged(before)?;
                self.put_file(source, &entry.location, Some(&entry.row)).map(|()| None)
            }
            Kind::Delete { before } => self.delete(before).map(|()| None),
            Kind::Hide { source, before } => self.hide(source, before.as_ref()).map(|()| None),
            Kind::Time { source, before } => {
                let entry = self.own_directory(source, before.as_ref())?;
                if before.as_ref().is_some_and(|before| before.metadata.modified_ms != entry.row.metadata.modified_ms) {
                    return Err(changed());
                }
                directory::restore_time(self.tx, &self.checks, &entry, source)
            }
        }
    }

    /// Returns the location for a new entry, after creating the directories above it that the restore must create.
    fn vacant_location(&mut self) -> Result<EntryLocation, CoreError> {
        let Change { path, parent, .. } = self.change;
        let (view, id) = (self.tx.view, self.restore.bucket_id());
        if !self.restore.has_directories() {
            check_name(&self.bucket, path)?;
            let marker = if self.restore.is_versioned() { version::latest(view, id, path)? } else { None };
            if marker.map(|marker| marker.into_row().identity.generation) > self.restore.before {
                return Err(changed());
            }
            return Ok(EntryLocation { name: path.to_vec(), ancestors: Vec::new() });
        }
        let parts = Path::parse(path)?;
        let mut ancestors = path::resolve_directories(view, &self.bucket, &parts.ancestors, None)?;
        let missing = &parts.ancestors[ancestors.len()..];
        let is_file = |part| key::get(view, id, &child_row_name(innermost(&ancestors), part, false));
        let is_expected = match missing.first() {
            None => ancestors.last().is_none_or(|directory| parent.accepts(&directory.row)),
            Some(part) => missing.len() <= parent.missing && is_file(part)?.is_none(),
        };
        if !is_expected {
            return Err(skipped("its directory was not restored, or was changed after the restore began"));
        }
        // A path that has existed may be longer than a new one, or may predate the reservation of `.snapshot`.
        if *missing.first().unwrap_or(&parts.last) == without_slash(SNAPSHOT_DIRECTORY)
            && (Scope { bucket: id, directory: innermost(&ancestors) }).is_snapshottable(view)?
        {
            return Err(skipped("`.snapshot` is reserved, because its directory may have snapshots"));
        }
        let Some(first) = parent.missing_rows.len().checked_sub(missing.len()) else {
            let private = NewAttributes::with_mode(OWNER);
            let entry = if parent.is_closed { NewEntry::Directory(&private) } else { NewEntry::Object };
            return Ok(self.tx.prepare_location(&self.bucket, &self.key()?, true, entry)?.0);
        };
        for (part, source) in missing.iter().zip(&parent.missing_rows[first..]) {
            let location = EntryLocation { name: child_row_name(innermost(&ancestors), part, true), ancestors };
            let mut row = self.new_directory(source);
            row.identity.implicit = source.identity.implicit;
            self.tx.create_entry(id, &location, &row)?;
            ancestors = location.ancestors;
            ancestors.push(Arc::new(Directory { id: DirectoryId(row.identity.directory), name: location.name, row }));
        }
        Ok(EntryLocation { name: child_row_name(innermost(&ancestors), parts.last, parts.is_directory), ancestors })
    }

    fn new_directory(&mut self, source: &KeyRow) -> KeyRow {
        let data = KeyRow {
            identity: Identity {
                generation: self.tx.stamp.sequence,
                directory: self.tx.next_directory_id().get(),
                ..Identity::default()
            },
            content: Content { restored_from: self.restore.directory_mark(source), ..Content::default() },
            ..KeyRow::default()
        };
        self.restore.restored(Base::New { row: &data, now_ms: self.tx.stamp.now_ms }, source)
    }

    fn create(&mut self, source: &Side) -> Applied {
        let is_directory = source.row.is_directory();
        match self.current()? {
            // A client's new file, or an earlier path of the restore, has brought the same directory back.
            Some(entry) if is_directory && entry.row.is_directory() && self.restore.other.is_none() => {
                let mut explicit = entry.row.clone();
                explicit.identity.implicit = false;
                if self.restore.changes_row(&explicit, &source.row) {
                    return Err(changed());
                }
                return self.update_entry(entry, &source.row, None).map(|(_, refused_part)| refused_part);
            }
            Some(_) => return Err(changed()),
            None => {}
        }
        let location = self.vacant_location()?;
        if !is_directory {
            return self.put_file(source, &location, None).map(|()| None);
        }
        let mut row = self.new_directory(&source.row);
        if self.restore.other.is_some() {
            let place = (&location.ancestors[..], &location.name[..]);
            let new = self.tx.new_directory(&self.bucket, place, requested_attributes(&source.row))?.metadata;
            set_ownership(&mut row, (new.owner, new.attributes));
            row.metadata.acl = new.acl;
        } else {
            row.metadata.deletion = self.record_copy(source, &location)?;
        }
        self.tx.create_entry(self.restore.bucket_id(), &location, &row)?;
        if !source.row.identity.implicit {
            self.tx.enqueue_directory_event(&self.bucket, EventType::Put, &self.key()?, &row)?;
        }
        Ok(directory::restore_properties(self.tx, &self.checks, &row, (&source.row, None))?.1)
    }

    /// Returns the record with which a copy in a trash keeps the original path of `source`.
    fn record_copy(&mut self, source: &Side, to: &EntryLocation) -> Result<Option<Box<DeletionRow>>, CoreError> {
        let Change { index, path, .. } = self.change;
        let top = self.restore.row.paths.get(*index).ok_or_else(changed)?;
        let from = [&top.path[..], path.get(top.target().len()..).unwrap_or_default()].concat();
        original::record_copy(self.tx, &self.bucket, (&from, &source.name, self.restore.snapshot()), to)
    }

    fn put_file(&mut self, source: &Side, location: &EntryLocation, old: Option<&KeyRow>) -> Result<(), CoreError> {
        let is_copy = self.restore.other.is_some();
        let row =
            if is_copy { self.copied_row(&source.row, location, old) } else { self.restored_row(source, location) }?;
        let (length, etag) = (row.object_length(), (row.content.etag_md5.clone(), row.content.etag_parts));
        let put = if is_copy { Tx::put_key } else { Tx::put_version };
        let committed = put(self.tx, &self.bucket, location, old, row)?;
        self.tx.enqueue_created_event(&self.bucket, EventType::Copy, &self.key()?, length, &committed, etag)?;
        Ok(())
    }

    /// Returns a new object from a file of another bucket, which [`Checks::permitted`] has just read again.
    fn copied_row(&mut self, source: &KeyRow, to: &EntryLocation, old: Option<&KeyRow>) -> Result<KeyRow, CoreError> {
        let (restore, bucket) = (self.restore, &self.bucket);
        tally::check_space(self.tx.view, (&restore.address, bucket), source)?;
        let data = self.tx.share_data((restore.source_id(), restore.bucket_id()), source)?;
        let mut row = restore.restored(Base::New { row: &data, now_ms: self.tx.stamp.now_ms }, source);
        row.set_target(key::replication_of(bucket.replication));
        let (writer, requested) = ((self.tx.owner_for_new_row(bucket), None), requested_attributes(source));
        set_ownership(&mut row, self.tx.ownership_of_object(bucket, &to.ancestors, old, writer, requested)?);
        Ok(row)
    }

    /// Returns the row that brings back a file of the restore's own bucket.
    fn restored_row(&mut self, source: &Side, location: &EntryLocation) -> Result<KeyRow, CoreError> {
        let restore = self.restore;
        let stored = Sides::unrestricted(self.tx.view, restore).reread(source)?.row;
        let now_ms = self.tx.stamp.now_ms;
        let meta = object_lock::with_default(&self.bucket, None, now_ms);
        let mut data = self.tx.share_data((restore.bucket_id(), restore.bucket_id()), &stored)?;
        data.metadata.meta = meta;
        self.tx.share_charge(restore.bucket_id(), &source.name, &stored)?;
        // Only `source` is limited to what the user may set.
        let MetaRow { tags, s3_acl, lock, .. } = source.row.metadata.meta.clone().unwrap_or_default();
        let (acl, attributes) = (source.row.metadata.acl.clone(), source.row.metadata.attributes.clone());
        let mut stored = restore.with_owner(self.change.index, stored);
        stored.metadata.acl = acl;
        stored.metadata.attributes = attributes;
        let stored = with_meta(stored, |meta| MetaRow { tags, s3_acl, lock, ..meta });
        let row = restore.restored(Base::New { row: &data, now_ms }, &stored);
        Ok(KeyRow { metadata: Metadata { deletion: self.record_copy(source, location)?, ..row.metadata }, ..row })
    }

    fn update(&mut self, source: &Side, before: &KeyRow) -> Applied {
        let entry = self.unchanged(before)?;
        match self.update_entry(entry, &source.row, Some(before))? {
            (false, Some(refusal)) => Err(refusal.into()),
            (_, refused_part) => Ok(refused_part),
        }
    }

    /// Returns whether anything has changed, and the cause if a property of a directory was skipped.
    fn update_entry(
        &mut self,
        Entry { location, row }: Entry,
        source: &KeyRow,
        before: Option<&KeyRow>,
    ) -> Result<(bool, Option<Error>), CoreError> {
        let (id, sequence) = (self.restore.bucket_id(), self.tx.stamp.sequence);
        let (has_new_properties, refused_part) =
            directory::restore_properties(self.tx, &self.checks, &row, (source, before))?;
        let is_changed = has_new_properties || self.restore.changes_row(&row, source);
        if is_changed {
            let row = self.tx.supersede(id, &location.name, &row)?;
            self.tx.put_row(id, &location.name, &self.restore.restored(Base::Kept { row: &row, sequence }, source))?;
        }
        Ok((is_changed, refused_part))
    }

    fn update_root(&mut self, source: &KeyRow, before: &KeyRow) -> Result<(), CoreError> {
        let root = self.bucket.root();
        if root.metadata.attributes != before.metadata.attributes {
            return Err(changed());
        }
        let updated = self.restore.restored(Base::Kept { row: &root, sequence: self.tx.stamp.sequence }, source);
        let bucket = self.tx.bucket(&self.restore.address)?;
        self.tx.put_bucket(&BucketRow { root_attributes: updated.metadata.attributes, ..bucket })
    }

    fn delete(&mut self, before: &KeyRow) -> Result<(), CoreError> {
        let id = self.restore.bucket_id();
        let entry = self.unchanged(before)?;
        let deleted = match entry.row.directory_id() {
            None => self.tx.delete_key(&self.bucket, &entry.location, Some(&entry.row))?,
            Some(directory) if self.tx.usage(id, directory)?.is_empty() => {
                self.tx.remove_entry(id, &entry)?;
                om::KeyDeleted::default()
            }
            Some(_) => return Err(skipped("it has entries that were added or skipped during the restore")),
        };
        // Within the restored path, each directory is deleted or hidden by a step of its own.
        let policy = self.change.parent.lasting.map_or(EmptyDirectoryPolicy::Keep, EmptyDirectoryPolicy::KeepOuter);
        self.tx.handle_empty_ancestors(id, &entry.location.ancestors, policy)?;
        match before.identity.implicit {
            true => Ok(()),
            false => self.tx.enqueue_deleted_event(&self.bucket, &self.key()?, &deleted, false),
        }
    }

    /// Returns the path's directory if it still is `before`, or else the one that the restore has made from `source`.
    fn own_directory(&self, source: &KeyRow, before: Option<&KeyRow>) -> Result<Entry, CoreError> {
        let is_own = |row: &KeyRow| match before {
            Some(before) => row.identity.generation == before.identity.generation,
            None => row.content.restored_from == self.restore.directory_mark(source),
        };
        self.current()?.filter(|entry| entry.row.is_subdirectory() && is_own(&entry.row)).ok_or_else(changed)
    }

    fn hide(&mut self, source: &KeyRow, before: Option<&KeyRow>) -> Result<(), CoreError> {
        let id = self.restore.bucket_id();
        let Entry { location, row } = self.own_directory(source, before)?;
        if row.identity.implicit {
            return Ok(());
        }
        let used = *self.tx.usage(id, DirectoryId(row.identity.directory))?;
        if used.is_empty() || used.quota_bytes != 0 || used.quota_names != 0 || used.snapshots != 0 {
            return Ok(());
        }
        let mut row = self.tx.supersede(id, &location.name, &row)?;
        row.identity.implicit = true;
        self.tx.put_row(id, &location.name, &row)
    }

    fn move_back(&mut self, before: &Side) -> Result<(), CoreError> {
        let (view, restore) = (self.tx.view, self.restore);
        let is_same =
            key::get(view, restore.bucket_id(), &before.name)?.is_some_and(|it| is_unchanged(&it, &before.row));
        // An earlier step, or a client, may have moved the directories above it.
        let from = path::path_of(view, &self.bucket, &before.name)?.filter(|from| {
            let path = restore.row.paths.get(self.change.index);
            is_same && path.is_some_and(|it| Shape::of(restore, it) != Shape::Key && from.starts_with(&it.path))
        });
        let from = Bytes::from(from.ok_or_else(changed)?);
        if self.current()?.is_some() {
            return Err(changed());
        }
        self.tx.caller = self.checks.rename(from.clone())?;
        self.vacant_location()?;
        let rename = Rename::unconditional(restore.address.clone(), KeyName::new(from)?, self.key()?, false);
        // `vacant_location` has checked the name.
        tree::rename_with(self.tx, &rename, |_, _| Ok(())).map(drop)
    }
}
