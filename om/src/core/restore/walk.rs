//! Compares the two sides of one restored path, depth first, and produces the changes in the order in which they apply.

use std::collections::VecDeque;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use ozone_common::id::DirectoryId;
use ozone_common::limits::PATH_LENGTH_MAX;
use ozone_proto::om::v1::{RestoreAction, RestorePath};

use super::change::{Change, Kind, Parent};
use super::changed::{self, Names};
use super::confirmed::{self, Since};
use super::moves::{MovesBack, Within};
use super::other_bucket::{NEEDS_MODES, inherited};
use super::sides::{Level, Pair, Shape, Side, Sides, directory_prefix};
use super::versions::ERASED;
use super::without_slash;
use crate::core::CoreError;
use crate::core::directories::path;
use crate::core::snapshots::history::entries;
use crate::core::snapshots::snapshot::SNAPSHOT_DIRECTORY;
use crate::tables::key::KeyRow;
use crate::tables::snapshot_restore::Position;

/// The stages of an entry, each of which makes at most one change. A [`Position`] stores their numbers.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Move = 0,
    /// Deletes a file that is in the place of a directory.
    Clear = 1,
    /// Creates or updates a directory.
    Enter = 2,
    Children = 3,
    /// Deletes or hides a directory.
    Leave = 4,
    /// Creates, changes or deletes a file, or sets the time of a directory.
    File = 5,
}

const STAGES: [Stage; 6] = [Stage::Move, Stage::Clear, Stage::Enter, Stage::Children, Stage::Leave, Stage::File];

/// An entry whose comparison has begun.
struct Frame {
    /// After a move, `before` is the moved entry.
    pair: Pair,
    /// The target path, without the slash of a directory.
    path: Vec<u8>,
    /// The number of stages that are done.
    done: usize,
    /// The entry's former path and the directories that it leaves, if it is moved back.
    origin: Option<(Vec<u8>, Vec<DirectoryId>)>,
    /// The reason why the entry and all below it are left as they are.
    obstacle: Option<String>,
    /// Whether the entry itself was changed after the confirmed dry run.
    is_unconfirmed: bool,
    /// Whether the entry is from another bucket, and its copy is [private](super::other_bucket).
    is_private: bool,
    parent: Arc<Parent>,
    /// What the entry's own children expect of it.
    as_parent: Option<Arc<Parent>>,
    /// The last child that was begun, and the next ones.
    after: Option<Bytes>,
    children: VecDeque<Pair>,
    has_changed_children: bool,
}

fn directory(side: &Option<Side>) -> Option<&Side> {
    side.as_ref().filter(|side| side.row.is_directory())
}

fn file(side: &Option<Side>) -> Option<&Side> {
    side.as_ref().filter(|side| !side.row.is_directory())
}

impl Frame {
    fn directory_path(&self) -> Vec<u8> {
        if self.path.is_empty() { Vec::new() } else { [&self.path[..], b"/"].concat() }
    }
}

/// The result of one stage.
pub(super) enum Event {
    Change(Box<Change>),
    Nothing,
    End,
}

pub(super) struct Walk<'a> {
    sides: Sides<'a>,
    index: usize,
    path: &'a RestorePath,
    shape: Shape,
    /// The directories above the restored path, before the restore.
    ancestors: Vec<DirectoryId>,
    moves: Option<MovesBack<'a>>,
    /// The result of [`changed::names`], once it is needed.
    changed: Option<Option<Arc<Names>>>,
    /// The changes since the dry run that the user has confirmed, if she has.
    since: Option<Since<'a>>,
    stack: Vec<Frame>,
}

impl<'a> Walk<'a> {
    /// Continues the comparison of `path` after `position`.
    pub fn at(sides: Sides<'a>, path: &'a RestorePath, position: &Position) -> Result<Self, CoreError> {
        let restore = sides.restore;
        let index = position.index as usize;
        let shape = Shape::of(restore, path);
        let top = sides.top(path)?;
        let is_in_place = restore.is_in_place(path);
        let id_of = |side| directory(side).map(|side| DirectoryId(side.row.identity.directory));
        let within = match id_of(&top.pair.source) {
            _ if !is_in_place || path.keep_new || restore.is_versioned() => None,
            Some(id) if Some(id) == id_of(&top.pair.before) => Some(Within::Directory(id)),
            _ => (shape == Shape::Prefix).then(|| Within::Prefix(path.path.clone())),
        };
        let source_rows = top.source_ancestors.iter().filter(|_| is_in_place).map(|directory| directory.row.clone());
        let parent = Parent {
            id: top.ancestors.last().filter(|_| top.missing == 0).map(|directory| directory.id),
            like: source_rows.clone().next_back(),
            missing: top.missing,
            missing_rows: source_rows.skip(top.source_ancestors.len().saturating_sub(top.missing)).collect(),
            lasting: top.pair.source.is_none().then_some(top.source_ancestors.len()),
            created_by: None,
            is_closed: match &restore.other {
                Some(other) => {
                    other.is_closed_below(&sides.root(sides.source())?, &top.source_ancestors, &restore.bucket)
                }
                None => false,
            },
        };
        let mut walk = Self {
            sides,
            index,
            path,
            shape,
            ancestors: top.ancestors.iter().map(|directory| directory.id).collect(),
            moves: within.map(|within| MovesBack::new(sides, within, path.target())),
            changed: None,
            since: Since::of(sides)?,
            stack: Vec::new(),
        };
        let target = if shape == Shape::Tree { without_slash(path.target()) } else { path.target() };
        let is_unconfirmed = walk.since.as_ref().map(|since| since.has_top(path, &top)).transpose()?;
        walk.push(top.pair, target.to_vec(), Arc::new(parent), None);
        walk.mark(is_unconfirmed == Some(true));

        let names = position.name.strip_suffix(b"/").into_iter();
        for part in names.flat_map(|name| name.split(move |byte| shape == Shape::Tree && *byte == b'/')) {
            let Some(level) = walk.level() else { break };
            let pair = sides.pair(&level, Bytes::copy_from_slice(part))?;
            walk.frame_mut().done = Stage::Children as usize;
            walk.push_child(pair)?;
        }
        walk.frame_mut().done = position.stage as usize;
        Ok(walk)
    }

    /// The stack is empty only after [`Event::End`].
    fn frame(&self) -> &Frame {
        &self.stack[self.stack.len() - 1]
    }

    fn frame_mut(&mut self) -> &mut Frame {
        let last = self.stack.len() - 1;
        &mut self.stack[last]
    }

    /// Returns the position after the last stage.
    pub fn position(&self) -> Position {
        let name = self.stack.iter().skip(1).flat_map(|frame| frame.pair.part.iter().copied().chain(*b"/")).collect();
        Position { index: self.index as u32, name, stage: self.frame().done as u32 }
    }

    /// Returns the existing directories above the last change, and above its origin if it is a move.
    pub fn ancestors(&self) -> (Vec<DirectoryId>, Vec<DirectoryId>) {
        let id_of = |frame: &Frame| frame.pair.before.as_ref().and_then(|side| side.row.directory_id());
        let above = |depth: usize| self.ancestors.iter().copied().chain(self.stack[..depth].iter().filter_map(id_of));
        let origin = self.frame().origin.as_ref().map(|(_, between)| above(1).chain(between.iter().copied()).collect());
        (above(self.stack.len() - 1).collect(), origin.unwrap_or_default())
    }

    fn push(&mut self, pair: Pair, path: Vec<u8>, parent: Arc<Parent>, origin: Option<(Vec<u8>, Vec<DirectoryId>)>) {
        let restore = self.sides.restore;
        let copied = restore.other.as_ref().zip(pair.source.as_ref());
        let is_private = copied.is_some_and(|(other, source)| parent.is_closed || other.is_closed(&source.row));
        let is_exposed = is_private && !restore.bucket.posix_permissions;
        let obstacle = self.obstacle(&pair, &path).or_else(|| is_exposed.then(|| NEEDS_MODES.to_owned()));
        let (after, children, as_parent) = Default::default();
        let frame = Frame {
            pair,
            path,
            done: 0,
            origin,
            obstacle,
            is_unconfirmed: false,
            is_private,
            parent,
            as_parent,
            after,
            children,
            has_changed_children: false,
        };
        self.stack.push(frame);
    }

    /// Leaves the current entry alone if it `is_unconfirmed`. The dry run may not have seen the contents of such a
    /// directory, so those stay too.
    fn mark(&mut self, is_unconfirmed: bool) {
        let frame = self.frame_mut();
        let mut sides = frame.pair.source.iter().chain(&frame.pair.before);
        frame.is_unconfirmed = is_unconfirmed;
        if is_unconfirmed && (sides.any(|side| side.row.is_subdirectory()) || frame.origin.is_some()) {
            frame.obstacle.get_or_insert_with(|| confirmed::CHANGED.to_owned());
        }
    }

    /// Returns whether the directories above the last change already are as it will find them.
    pub fn is_settled(&self, change: &Change) -> bool {
        let is_settled = |Frame { pair, origin, .. }: &Frame| match (directory(&pair.source), directory(&pair.before)) {
            (Some(_), Some(_)) if self.sides.restore.other.is_some() => true,
            (Some(source), Some(before)) => {
                origin.is_none() && !self.sides.restore.changes_row(&before.row, &source.row)
            }
            (source, _) => source.is_none(),
        };
        self.stack[0].parent.missing == 0
            && (self.frame().origin.is_none() || matches!(change.kind, Kind::Move { .. }))
            && self.stack[..self.stack.len() - 1].iter().all(is_settled)
    }

    fn obstacle(&self, Pair { source, before, is_erased, .. }: &Pair, path: &[u8]) -> Option<String> {
        if *is_erased {
            return Some(ERASED.to_owned());
        }
        let directories = [source, before].map(directory);
        if self.path.keep_new && source.is_some() && before.is_some() && directories.iter().flatten().count() == 1 {
            return Some("a newer entry of another type has its name, and new entries are kept".to_owned());
        }
        // No request can name such a path either. This also bounds the depth of the walk.
        if directories.iter().any(Option::is_some) && path.len() >= PATH_LENGTH_MAX {
            return Some(format!("its path exceeds {PATH_LENGTH_MAX} bytes"));
        }
        let origin = [&self.path.path[..], path.get(self.path.target().len()..).unwrap_or_default()].concat();
        let sides = directories.into_iter().zip([(self.sides.source(), &origin[..]), (self.sides.before(), path)]);
        let mut checks = sides.filter_map(|(side, (state, path))| Some(state.require_listable(&side?.row, path)));
        checks.find_map(Result::err).map(|error| ozone_common::Error::from(error).message)
    }

    fn push_child(&mut self, mut pair: Pair) -> Result<(), CoreError> {
        let is_tree = self.shape == Shape::Tree;
        let top = &self.stack[0];
        let top = if is_tree { top.directory_path() } else { top.path.clone() };
        self.frame_mut().after = Some(pair.part.clone());
        // A mirror stages its entries there.
        let is_in_root = is_tree && self.stack.len() == 1 && self.path.path.is_empty();
        let is_reserved = is_in_root && pair.part == without_slash(SNAPSHOT_DIRECTORY);
        let mut origin = None;
        match (&pair.source, &pair.before, &mut self.moves) {
            _ if is_reserved => pair = Pair { part: pair.part, ..Pair::default() },
            _ if pair.is_erased => {}
            (None, ..) if self.path.keep_new => pair.before = None,
            (Some(source), None, Some(moves)) => {
                if let Some(found) = moves.origin(source)? {
                    origin = Some(([top, found.path].concat(), moves.left_by(found.ancestors)?));
                    pair.before = Some(found.side);
                }
            }
            (Some(source), Some(before), _) if source.row.inode() == before.row.inode() => {}
            (_, Some(before), Some(moves)) => {
                let leaves = moves.leaves(before)?;
                pair.before.take_if(|_| leaves);
            }
            _ => {}
        }
        let is_unconfirmed = match (&self.since, self.level()) {
            (Some(since), Some(level)) => since.has(&level, &pair, self.moves.as_ref())?,
            _ => false,
        };
        let (restore, index) = (self.sides.restore, self.index);
        let frame = self.frame_mut();
        let parent = frame.as_parent.get_or_insert_with(|| {
            Arc::new(Parent {
                id: frame.pair.before.as_ref().and_then(|side| side.row.directory_id()),
                like: directory(&frame.pair.source).map(|side| match restore.other {
                    Some(_) => inherited(side.row.clone(), frame.is_private),
                    None => restore.with_owner(index, side.row.clone()),
                }),
                is_closed: frame.is_private,
                created_by: restore.before.filter(|_| restore.other.is_some()),
                ..Parent::default()
            })
        });
        let parent = parent.clone();
        let path = [&if is_tree { frame.directory_path() } else { frame.path.clone() }, &pair.part[..]].concat();
        self.push(pair, path, parent, origin);
        self.mark(is_unconfirmed);
        Ok(())
    }

    /// Returns where the children of the current entry are, if it can have any.
    fn level(&self) -> Option<Level> {
        if self.shape == Shape::Prefix && self.stack.len() == 1 {
            return Some(Level { source: Some(self.path.path.to_vec()), before: Some(self.path.target().to_vec()) });
        }
        let Frame { pair, obstacle, .. } = self.frame();
        let prefix = |side| directory(side).map(|side| directory_prefix(DirectoryId(side.row.identity.directory)));
        let level = Level { source: prefix(&pair.source), before: prefix(&pair.before) };
        (obstacle.is_none() && (level.source.is_some() || level.before.is_some())).then_some(level)
    }

    /// Returns whether the restored path has fewer than `count` entries.
    fn is_smaller(&self, count: usize) -> Result<bool, CoreError> {
        let Sides { view, restore, .. } = self.sides;
        if let Some(top) = &self.stack[0].pair.before {
            let used = self.sides.usage(&top.row)?;
            return Ok(used.keys + used.directories < count as u64);
        }
        let mut keys = entries(view, restore.bucket_id(), &self.path.path, Bound::Unbounded, None)?;
        Ok(keys.nth(count).transpose()?.is_none())
    }

    fn next_child(&mut self) -> Result<Option<Pair>, CoreError> {
        if self.frame().children.is_empty()
            && let Some(level) = self.level()
        {
            let is_same = level.source == level.before && self.sides.restore.other.is_none();
            if is_same && self.changed.is_none() {
                self.changed = Some(changed::names(self.sides.view, self.sides.restore, |it| self.is_smaller(it))?);
            }
            let after = self.frame().after.as_ref();
            let children = match self.changed.as_ref().and_then(Option::as_deref).filter(|_| is_same) {
                Some(names) => self.sides.changed_pairs(&level, after, names)?,
                None => self.sides.pairs(&level, after)?,
            };
            self.frame_mut().children = children.into();
        }
        Ok(self.frame_mut().children.pop_front())
    }

    /// Does the next stage.
    pub fn step(&mut self) -> Result<Event, CoreError> {
        let stage = loop {
            let Some(frame) = self.stack.last() else { return Ok(Event::End) };
            match STAGES.get(frame.done).copied() {
                None => drop(self.stack.pop()),
                Some(Stage::Children) => match self.next_child()? {
                    Some(child) => self.push_child(child)?,
                    None => break Stage::Children,
                },
                Some(stage) => break stage,
            }
        };
        self.frame_mut().done += 1;
        let Some((kind, is_directory)) = self.change_of(stage)? else { return Ok(Event::Nothing) };
        if let [.., parent, _] = &mut self.stack[..] {
            parent.has_changed_children = true;
        }
        let frame = self.frame();
        let path = if is_directory { frame.directory_path() } else { frame.path.clone() };
        let mut change = Change { index: self.index, path: path.into(), kind, parent: frame.parent.clone() };
        if frame.is_unconfirmed && frame.obstacle.is_none() {
            change.kind = Kind::Skip { action: change.to_wire().action(), cause: confirmed::CHANGED.to_owned() };
        }
        Ok(Event::Change(Box::new(change)))
    }

    /// Returns the change of the current entry in a stage, and whether it concerns a directory.
    fn change_of(&self, stage: Stage) -> Result<Option<(Kind, bool)>, CoreError> {
        let restore = self.sides.restore;
        let frame = self.frame();
        let Pair { source, before, .. } = &frame.pair;
        let is_directory = source.as_ref().or(before.as_ref()).is_some_and(|side| side.row.is_directory());
        if let Some(cause) = &frame.obstacle {
            let action = match (source, before) {
                (None, _) if !frame.pair.is_erased => RestoreAction::Delete,
                (_, None) => RestoreAction::Create,
                _ => RestoreAction::Replace,
            };
            return Ok((stage == Stage::Enter).then(|| (Kind::Skip { action, cause: cause.clone() }, is_directory)));
        }
        let delete = |before: &Side| Kind::Delete { before: before.row.clone() };
        let put = |source: &Side, before: Option<&Side>| {
            if restore.other.is_some() {
                return self.copy(source, before.map(|before| &before.row));
            }
            let source = Side { row: restore.with_owner(self.index, source.row.clone()), ..source.clone() };
            // A snapshot has the data from before a wrong default gave it a key that its readers may lack.
            let is_kept = |before: &KeyRow| {
                before.has_same_data(&source.row)
                    && (!restore.has_former_key(before) || restore.has_former_key(&source.row))
            };
            match before.map(|before| &before.row) {
                Some(before) if before.is_directory() || is_kept(before) => {
                    restore.needs_update(before, &source.row).then(|| Kind::Update { source, before: before.clone() })
                }
                before => Some(Kind::Put { source, before: before.cloned() }),
            }
        };
        let kind = match stage {
            Stage::Move => frame
                .origin
                .as_ref()
                .zip(before.as_ref())
                .map(|((from, _), before)| Kind::Move { before: before.clone(), from: from.clone().into() }),
            Stage::Clear => {
                return Ok(file(before).filter(|_| directory(source).is_some()).map(|it| (delete(it), false)));
            }
            Stage::Enter => self.directories()?.and_then(|(source, before)| put(&source, before.as_ref())),
            Stage::Children => None,
            Stage::Leave => match (directory(source), directory(before)) {
                (None, before) => return Ok(before.map(|before| (delete(before), true))),
                (Some(source), before) => self.hide(&source.row, before.map(|before| &before.row))?,
            },
            Stage::File if directory(source).is_some() => self.time()?,
            Stage::File => match file(source) {
                Some(source) => put(source, file(before)),
                None => file(before).filter(|_| source.is_none()).map(delete),
            },
        };
        Ok(kind.map(|kind| (kind, is_directory)))
    }

    /// Returns the change that puts an entry of another bucket in the place of `before`, which is of the same type.
    fn copy(&self, source: &Side, before: Option<&KeyRow>) -> Option<Kind> {
        let with_row = |row| Side { name: source.name.clone(), row, place: source.place };
        match before {
            // An existing directory keeps its attributes, but S3 must show it if it shows the source.
            Some(before) if before.is_directory() => {
                (before.identity.implicit && !source.row.identity.implicit).then(|| {
                    let mut explicit = before.clone();
                    explicit.identity.implicit = false;
                    Kind::Update { source: with_row(explicit), before: before.clone() }
                })
            }
            _ => {
                let row = inherited(source.row.clone(), self.frame().is_private);
                let is_present = before.is_some_and(|before| self.sides.restore.is_copy_of(before, &row));
                (!is_present).then(|| Kind::Put { source: with_row(row), before: before.cloned() })
            }
        }
    }

    /// Returns the [complete](Sides::complete) directories of the current entry, if its source is one.
    fn directories(&self) -> Result<Option<(Side, Option<Side>)>, CoreError> {
        let (sides, Pair { source, before, .. }) = (self.sides, &self.frame().pair);
        let Some(source) = directory(source) else { return Ok(None) };
        let before = directory(before).map(|before| sides.complete(before, sides.before())).transpose()?;
        Ok(Some((sides.complete(source, sides.source())?, before)))
    }

    fn time(&self) -> Result<Option<Kind>, CoreError> {
        // A snapshot does not record the time of the bucket's root.
        let Some((source, before)) = self.directories()?.filter(|(source, _)| source.row.is_subdirectory()) else {
            return Ok(None);
        };
        let (source, before) = (source.row, before.map(|before| before.row));
        let is_kept = match &before {
            Some(before) if !self.frame().has_changed_children => self.sides.has_times_of(before, &source)?,
            _ => false,
        };
        Ok((!is_kept).then_some(Kind::Time { source, before }))
    }

    fn hide(&self, source: &KeyRow, before: Option<&KeyRow>) -> Result<Option<Kind>, CoreError> {
        let Sides { view, restore, .. } = self.sides;
        let frame = self.frame();
        if !source.identity.implicit || self.path.keep_new && before.is_some_and(|before| !before.identity.implicit) {
            return Ok(None);
        }
        // The view does not show the changes of the page that is being planned.
        let is_hidden = !frame.has_changed_children
            && before.is_some_and(|before| before.identity.implicit)
            && path::find(view, &restore.bucket, &frame.directory_path(), None)?
                .is_none_or(|entry| entry.row.identity.implicit);
        Ok((!is_hidden).then(|| Kind::Hide { source: source.clone(), before: before.cloned() }))
    }
}
