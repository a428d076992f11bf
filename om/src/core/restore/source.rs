//! Chooses the source of a restore: a snapshot, or the versions of a time.

use std::ops::Bound;

use ozone_common::id::BucketId;
use ozone_common::time::Utc;
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::Read;
use ozone_proto::om::v1::RestorePath;

use super::request::is_in;
use super::{lossy, without_slash};
use crate::core::command::Address;
use crate::core::site::rounds;
use crate::core::snapshots::snapshot::snapshot_not_found;
use crate::core::snapshots::snapshottable::Snapshottable;
use crate::core::versions::periods;
use crate::core::{CoreError, NamespaceView};
use crate::tables::bucket::{BucketRow, Layout, Versioning};
use crate::tables::decode;
use crate::tables::snapshot::{Scope, SnapshotRow};

/// How far a client's "now" may be ahead of the cluster's.
const CLOCK_SKEW_MS: u64 = 60_000;

/// The source that a request names, or that was chosen for its time.
#[derive(Clone, Debug)]
pub(super) enum Wanted {
    Named(String),
    /// The undo snapshot of this restore.
    Undo(u64),
    /// A time for which [`Finder::for_time`] has yet to choose one of the following.
    Time(u64),
    /// The snapshot that precedes a time. `gap` says why the bucket's versions do not suffice, if it has any.
    Preceding {
        name: String,
        sequence: u64,
        gap: String,
    },
    /// The versions of a time. `journal` is a snapshot that precedes it, or 0.
    Versions {
        time_ms: u64,
        journal: u64,
    },
}

/// A snapshot, with the current path of its directory.
pub(super) struct Found {
    pub directory: Vec<u8>,
    pub scope: Scope,
    name: String,
    pub row: SnapshotRow,
}

impl Found {
    pub fn full_name(&self) -> String {
        format!("{}{}", lossy(&self.directory), self.name)
    }

    /// A mirror's snapshots last only for a round, which must be able to delete them.
    fn is_of_mirror(&self, bucket: &BucketRow) -> bool {
        bucket.site.is_some() && self.name.starts_with(rounds::PREFIX)
    }
}

pub(super) struct Finder<'a> {
    pub view: &'a NamespaceView<'a>,
    pub address: &'a Address,
    pub bucket: &'a BucketRow,
    pub paths: &'a [RestorePath],
}

impl Finder<'_> {
    /// Returns the snapshottable directories that contain all paths, innermost first. The last is the bucket's root.
    fn directories(&self) -> Result<Vec<(Vec<u8>, Scope)>, CoreError> {
        let mut found = Vec::new();
        let first = self.paths.first().map_or(&[][..], |first| without_slash(&first.path));
        if self.bucket.layout() == Layout::FileSystemOptimized && !first.is_empty() {
            let first = [first, b"/"].concat();
            for end in (0..first.len()).rev().filter(|end| first[*end] == b'/') {
                let directory = &first[..=end];
                if self.paths.iter().all(|it| is_in(directory, &it.path))
                    && let Some(Snapshottable { scope, .. }) = Snapshottable::find(self.view, self.bucket, directory)?
                {
                    found.push((directory.to_vec(), scope));
                }
            }
        }
        found.push((Vec::new(), Scope::root(BucketId(self.bucket.id))));
        Ok(found)
    }

    /// Returns the latest snapshot up to `time_ms`, and the first one after it. An undo snapshot does not count, because
    /// it is out of date from its first moment.
    fn around(&self, time_ms: u64) -> Result<(Option<Found>, Option<Found>), CoreError> {
        let (mut latest, mut next) = (None::<Found>, None::<Found>);
        for (directory, scope) in self.directories()? {
            let prefix = scope.prefix();
            for entry in self.view.scan_prefix(scope.table(), &prefix, Bound::Unbounded)? {
                let (key, value) = entry?;
                let name = lossy(&key[prefix.len()..]).into_owned();
                let found = Found { directory: directory.clone(), scope, name, row: decode(scope.table(), value)? };
                let SnapshotRow { sequence, created_ms, .. } = found.row;
                if found.is_of_mirror(self.bucket) || found.row.is_undo() {
                } else if created_ms > time_ms {
                    next =
                        next.filter(|it| (it.row.created_ms, it.row.sequence) < (created_ms, sequence)).or(Some(found));
                } else {
                    latest = latest.filter(|it| it.row.sequence > sequence).or(Some(found));
                }
            }
        }
        Ok((latest, next))
    }

    /// Chooses the source for a time. This reads all snapshots, so it runs before the command.
    pub fn for_time(&self, as_of_ms: u64, now_ms: u64) -> Result<Wanted, CoreError> {
        let time = Utc::from_ms(as_of_ms);
        if as_of_ms > now_ms.saturating_add(CLOCK_SKEW_MS) {
            return Err(Error::invalid(format!("{time} is in the future; it is now {}", Utc::from_ms(now_ms))).into());
        }
        let time_ms = as_of_ms.min(now_ms);
        let (latest, next) = self.around(time_ms)?;
        let gap = match self.bucket.versioning() {
            Versioning::Off => None,
            _ => match periods::covered(self.view, BucketId(self.bucket.id), time_ms)? {
                Ok(_) => return Ok(Wanted::Versions { time_ms, journal: latest.map_or(0, |it| it.row.sequence) }),
                Err(gap) if gap.is_unversioned => Some(gap.reason),
                // The user expects the state of that very time, so only she may settle for a snapshot.
                Err(gap) => {
                    let advice = latest.map(|it| format!("; restore from snapshot `{}` instead", it.full_name()));
                    return Err(self.refusal(as_of_ms, &(gap.reason + &advice.unwrap_or_default())));
                }
            },
        };
        // A time that is displayed without its fraction selects the first snapshot that displays it.
        let displays = |it: &&Found| it.row.created_ms / 1000 * 1000 == as_of_ms;
        let displayed = latest.as_ref().filter(displays).or_else(|| next.as_ref().filter(displays));
        if let Some(it) = displayed.or(latest.as_ref()) {
            // A leading slash stands for the root, whatever the directories above the paths have.
            let name = format!("{}/{}", lossy(without_slash(&it.directory)), it.name);
            return Ok(Wanted::Preceding { name, sequence: it.row.sequence, gap: gap.unwrap_or_default() });
        }
        let oldest = next
            .map(|it| format!("its oldest snapshot is `{}`, from {}", it.full_name(), Utc::from_ms(it.row.created_ms)));
        Err(self.refusal(
            as_of_ms,
            &match (oldest, gap) {
                (Some(oldest), None) => oldest,
                (None, None) => "it has neither snapshots nor versions".to_owned(),
                (oldest, Some(gap)) => format!("{}, and {gap}", oldest.as_deref().unwrap_or("it has no snapshots")),
            },
        ))
    }

    pub fn refusal(&self, time_ms: u64, reason: &str) -> CoreError {
        let text = format!("cannot restore `{}` as of {}: {reason}", self.address, Utc::from_ms(time_ms));
        Error::new(ErrorCode::SnapshotNotFound, text).into()
    }

    /// Finds a snapshot by `NAME` or `DIR/NAME`.
    pub fn named(&self, full: &str) -> Result<Found, CoreError> {
        let (directories, name) = match full.contains('/') {
            true => {
                let full = full.strip_prefix('/').unwrap_or(full);
                let (root, name) = Snapshottable::from_snapshot_name(self.view, self.bucket, full)?;
                (vec![(full.as_bytes()[..full.len() - name.len()].to_vec(), root.scope)], name)
            }
            false => (self.directories()?, full),
        };
        for (directory, scope) in directories {
            let Some(row) = scope.get(self.view, name)? else { continue };
            let found = Found { directory, scope, name: name.to_owned(), row };
            if found.is_of_mirror(self.bucket) {
                let text = format!("snapshot `{full}` belongs to the bucket's mirror; restore from another one");
                return Err(Error::new(ErrorCode::InvalidBucketState, text).into());
            }
            return Ok(found);
        }
        Err(snapshot_not_found(self.address, full))
    }

    /// Finds a snapshot of the whole bucket by its sequence number.
    pub fn at(&self, sequence: u64) -> Result<Option<Found>, CoreError> {
        let scope = Scope::root(BucketId(self.bucket.id));
        Ok(scope.at(self.view, sequence)?.map(|(name, row)| Found { directory: Vec::new(), scope, name, row }))
    }
}
