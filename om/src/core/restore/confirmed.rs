//! Keeps a restore to the changes that its user has confirmed: a path that has changed since the dry run is skipped.

use std::sync::Arc;

use ozone_common::checksum::crc32c;
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1::{self as om, RestorePath};
use prost::Message;

use super::changed::{self, Names};
use super::moves::MovesBack;
use super::sides::{Level, Pair, Shape, Side, Sides, Top};
use super::{Restore, without_slash};
use crate::core::CoreError;
use crate::core::directories::path::{Path, child_row_name, innermost};
use crate::core::transaction::Tx;
use crate::migrate::records_periods;
use crate::tables::key::AttributesRow;
use crate::tables::snapshot;
use crate::tables::snapshot_restore::{Confirmation, RestoreRow};

/// The cause for which a path is skipped.
pub(super) const CHANGED: &str = "it was changed after the dry run";

fn digest(attributes: Option<&AttributesRow>) -> u32 {
    attributes.map_or(0, |attributes| crc32c(&attributes.encode_to_vec()))
}

impl Restore {
    /// Describes a dry run for the time `requested_ms` that has seen the commands up to `sequence`.
    pub(super) fn confirmation(&self, sequence: u64, requested_ms: u64) -> Confirmation {
        Confirmation {
            bucket: self.bucket.id,
            sequence,
            snapshot: self.snapshot().unwrap_or(0),
            versions_as_of_ms: self.row.source.versions_as_of_ms,
            root_crc32c: digest(self.bucket.root_attributes.as_ref()),
            requested_ms,
            source_bucket: self.row.source_bucket,
        }
    }

    /// Returns whether a dry run had the same source.
    pub(super) fn has_source_of(&self, dry_run: &Confirmation) -> bool {
        let own = self.confirmation(dry_run.sequence, dry_run.requested_ms);
        Confirmation { root_crc32c: dry_run.root_crc32c, ..own } == *dry_run
    }

    /// Returns the row to store. Release 0.3.0 may continue the restore until the upgrade is finalized, and would not
    /// skip a change. So until then, a confirmed restore starts only if the bucket has had none.
    pub(super) fn into_row(self, tx: &Tx<'_>) -> Result<RestoreRow, CoreError> {
        if records_periods(tx.stamp.layout) {
            return Ok(self.row);
        }
        let last_change = changed::last_change(tx.view, self.bucket_id(), u64::MAX)?;
        if let Some(it) = self.row.confirmed
            && (last_change > it.sequence || it != self.confirmation(it.sequence, it.requested_ms))
        {
            let text = "the bucket was changed after the dry run; repeat it, or finalize the upgrade";
            return Err(Error::new(ErrorCode::PreconditionFailed, text).into());
        }
        let source = om::RestoreSource { history_gap: String::new(), undone: 0, ..self.row.source };
        Ok(RestoreRow { source, confirmed: None, requires_all: false, ..self.row })
    }
}

/// The changes since a dry run.
pub(super) struct Since<'a> {
    sides: Sides<'a>,
    dry_run: Confirmation,
    /// The names in the journal. A bucket that is restored from its versions may have none, but has their periods.
    names: Option<Arc<Names>>,
    /// Whether the journal may lack changes, because no snapshot precedes the dry run.
    lacks_journal: bool,
}

impl<'a> Since<'a> {
    /// Returns `None` if the user has confirmed no dry run.
    pub fn of(sides: Sides<'a>) -> Result<Option<Self>, CoreError> {
        let Some(dry_run) = sides.restore.row.confirmed else { return Ok(None) };
        let too_many =
            || Error::new(ErrorCode::TooLarge, "the bucket has had too many changes since the dry run; repeat it");
        let Sides { view, restore, .. } = sides;
        let uses_periods = if restore.other.is_some() { restore.is_versioned() } else { restore.snapshot().is_none() };
        let names = match uses_periods {
            false => Some(changed::since_dry_run(view, restore, dry_run.sequence)?.ok_or_else(too_many)?),
            true => None,
        };
        let lacks_journal =
            snapshot::latest_before(view, restore.bucket_id(), dry_run.sequence.saturating_add(1))? == 0;
        Ok(Some(Self { sides, dry_run, names, lacks_journal }))
    }

    /// Returns whether the file or directory with this name in the table `key` was created, changed or removed.
    fn has_name(&self, name: &[u8]) -> Result<bool, CoreError> {
        let Some(names) = &self.names else { return self.sides.has_new_period(name, self.dry_run.sequence) };
        let has_directories = self.sides.restore.has_directories();
        // A row still shows when it was written or got its name. A conversion does neither.
        if self.lacks_journal
            && let Some(Side { row, .. }) =
                self.sides.entry(if has_directories { without_slash(name) } else { name }, self.sides.before())?
            && row.since() > self.dry_run.sequence.max(row.content.rewritten)
        {
            return Ok(true);
        }
        Ok(match has_directories {
            true => names.contains(without_slash(name)) || names.contains(&[without_slash(name), b"/"].concat()[..]),
            false => names.contains(name),
        })
    }

    /// Returns whether an entry of `level` was changed. After a move, `pair` has the moved entry.
    pub fn has(&self, level: &Level, pair: &Pair, moves: Option<&MovesBack<'_>>) -> Result<bool, CoreError> {
        let mut names = Vec::from_iter(level.before.iter().map(|prefix| [prefix, &pair.part[..]].concat()));
        if let Some(before) = &pair.before {
            // The journal does not have the appends to an open file.
            if before.row.client_generation() > self.dry_run.sequence {
                return Ok(true);
            }
            names.push(before.name.to_vec());
            // The dry run has moved the entry back, but its old name has been taken since.
            names.extend(moves.map(|moves| moves.former_name(before)).transpose()?.flatten().map(Vec::from));
        }
        names.iter().try_fold(false, |found, name| Ok(found || self.has_name(name)?))
    }

    /// Returns whether the restored path itself was changed, or a directory above it.
    pub fn has_top(&self, path: &RestorePath, top: &Top) -> Result<bool, CoreError> {
        let target = path.target();
        let prefix = match Shape::of(self.sides.restore, path) {
            Shape::Prefix => return Ok(false),
            Shape::Key => target.to_vec(),
            Shape::Tree if target.is_empty() => {
                let root = top.pair.before.as_ref().and_then(|root| root.row.metadata.attributes.as_ref());
                return Ok(digest(root) != self.dry_run.root_crc32c);
            }
            Shape::Tree => {
                for directory in &top.ancestors {
                    if self.has_name(&directory.name)? {
                        return Ok(true);
                    }
                }
                let parts = Path::parse(target)?;
                let next = parts.ancestors.get(top.ancestors.len()).copied().unwrap_or(parts.last);
                child_row_name(innermost(&top.ancestors), next, false)
            }
        };
        self.has(&Level { source: None, before: Some(prefix) }, &top.pair, None)
    }
}
