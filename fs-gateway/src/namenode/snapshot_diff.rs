//! The handlers for snapshot diffs, which convert the OM's diff to the conventions of HDFS.
//!
//! `distcp -diff` replays a report, so it depends on these conventions:
//!
//! - A path names the parent directory as it was in the earlier snapshot, even for a created entry.
//! - The contents of a created or deleted directory are not listed.
//! - A replaced entry is deleted and created.
//! - A directory whose entries changed is modified, and is listed before these changes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ozone_client::fs::path::ResolvedPath;
use ozone_client::proto::om::v1::{DiffEntry, DiffKind, DiffSnapshots};
use ozone_common::{Error, ErrorCode};

use super::Call;
use super::snapshot::om_snapshot_name;
use crate::error::HdfsResult;
use crate::hadoop::{
    DiffListing, DiffListingCursor, DiffListingEntry, DiffListingResponse, SnapshotDiffEntry, SnapshotDiffReport,
    SnapshotDiffRequest, SnapshotDiffResponse,
};

/// LIMIT: a gateway builds one report of more than this many changes at a time, in at most `fs.memory_max` bytes. A
/// report is a single response, so it cannot be streamed.
const SMALL_REPORT_MAX: usize = 100_000;

/// The directory that is compared.
struct Subject {
    /// The directory that has the snapshots.
    root: ResolvedPath,
    /// The path from there, which is empty for that directory itself.
    subdirectory: Bytes,
}

impl Subject {
    /// Finds the nearest snapshottable directory at or above `location`. A bucket's root always is one.
    async fn find(call: &Call, location: &ResolvedPath) -> Result<Self, Error> {
        let ResolvedPath::In(bucket, path) = location else {
            return Ok(Self { root: location.clone(), subdirectory: Bytes::new() });
        };
        for end in [path.len()].into_iter().chain(ancestors(path).map(<[u8]>::len)) {
            let root = ResolvedPath::In(bucket.clone(), path.slice(..end));
            if call.fs.status(&call.ctx, &root).await?.is_snapshottable() {
                return Ok(Self { root, subdirectory: path.slice(path.len().min(end + 1)..) });
            }
        }
        Ok(Self { root: ResolvedPath::In(bucket.clone(), Bytes::new()), subdirectory: path.clone() })
    }

    fn request(&self, earlier: &str, later: &str) -> HdfsResult<DiffSnapshots> {
        let (bucket, mut from) = om_snapshot_name(self.root.clone(), earlier)?;
        if !self.subdirectory.is_empty() {
            from.insert_str(from.len() - earlier.len(), ".snapshot/");
            from = format!("{from}/{}/", String::from_utf8_lossy(&self.subdirectory));
        }
        Ok(DiffSnapshots { bucket, from, to: later.to_owned(), ..Default::default() })
    }

    /// Returns the attributes that the directory has in a snapshot, or has now if the name is empty.
    async fn attributes_in(&self, call: &Call, snapshot: &str) -> Result<Option<impl PartialEq + use<>>, Error> {
        let parts =
            [if snapshot.is_empty() { &b""[..] } else { b".snapshot" }, snapshot.as_bytes(), &self.subdirectory];
        let location =
            parts.iter().filter(|part| !part.is_empty()).try_fold(self.root.clone(), |path, part| path.join(part))?;
        Ok(call.fs.try_status(&call.renewed_context(), &location).await?.map(|status| {
            let extended: Vec<_> = status.attributes().cloned().collect();
            (status.acl(), extended, status.mode, status.owner, status.group)
        }))
    }
}

/// Compares two snapshots, in either order. An empty name is the current state.
pub async fn report(call: &Call, request: SnapshotDiffRequest) -> HdfsResult<SnapshotDiffResponse> {
    let SnapshotDiffRequest { snapshot_root, from_snapshot, to_snapshot } = request;
    let location = call.resolve(&snapshot_root).await?;
    let subject = call.explain_directory_error(Subject::find(call, &location).await, &location, &snapshot_root).await?;
    let forward = (subject.request(&from_snapshot, &to_snapshot)?, &*from_snapshot);
    let backward = (subject.request(&to_snapshot, &from_snapshot)?, &*to_snapshot);
    let found = match (from_snapshot.is_empty(), to_snapshot.is_empty()) {
        (true, true) => {
            let is_below_root = matches!(&subject.root, ResolvedPath::In(_, path) if !path.is_empty());
            if !is_below_root || !call.status(&location, &snapshot_root).await?.is_directory {
                super::snapshot::require_snapshottable(call, &location, &snapshot_root).await?;
            }
            Ok(Vec::new())
        }
        (true, false) => entries(call, &subject, backward, true).await,
        (false, _) => match entries(call, &subject, forward, false).await {
            // The OM compares only forward in time.
            Err(error) if error.code == ErrorCode::InvalidArgument && !to_snapshot.is_empty() => {
                entries(call, &subject, backward, true).await
            }
            found => found,
        },
    };
    let entries = call.explain_directory_error(found, &location, &snapshot_root).await?;
    Ok(SnapshotDiffResponse { diff_report: SnapshotDiffReport { snapshot_root, from_snapshot, to_snapshot, entries } })
}

/// Returns a [`report`] as one page of a listing, from which the client rebuilds it. The client uses the IDs only to
/// relate the entries, so they are the entries' positions.
pub async fn listing(call: &Call, request: SnapshotDiffRequest) -> HdfsResult<DiffListingResponse> {
    let end = DiffListingCursor { start_path: Bytes::new(), index: -1 };
    let mut listing = DiffListing { is_from_earlier: true, cursor: Some(end), ..DiffListing::default() };
    let mut dir_id = 0;
    for (id, entry) in (1..).zip(report(call, request).await?.diff_report.entries) {
        let SnapshotDiffEntry { fullpath, modification_label, target_path } = entry;
        let (list, is_reference) = match &*modification_label {
            "M" => {
                dir_id = id;
                (&mut listing.modified, true)
            }
            "+" => (&mut listing.created, false),
            _ => (&mut listing.deleted, target_path.is_some()),
        };
        list.push(DiffListingEntry { fullpath, dir_id, is_reference, target_path, file_id: Some(id) });
    }
    Ok(DiffListingResponse { diff_report: listing })
}

/// Returns the estimated bytes of memory that a change takes until its report is built.
fn memory_of(change: &DiffEntry) -> u64 {
    (320 + 3 * (change.path.len() + change.target.len())) as u64
}

/// Builds a report from all pages of the OM's diff, and the change of the directory itself, which that diff omits.
async fn entries(
    call: &Call,
    subject: &Subject,
    (request, earlier): (DiffSnapshots, &str),
    is_reversed: bool,
) -> Result<Vec<SnapshotDiffEntry>, Error> {
    let mut changes = Vec::new();
    let mut memory = 0;
    let mut turn = None;
    let mut pages = call.fs.client().diff_pages(request.clone());
    while let Some(page) = pages.next(&call.renewed_context()).await? {
        memory += page.iter().map(memory_of).sum::<u64>();
        changes.extend(page);
        if changes.len() <= SMALL_REPORT_MAX {
            continue;
        }
        let memory_max = call.gateway.config.memory_max;
        if memory > memory_max.get() {
            let text =
                format!("the diff exceeds `fs.memory_max` ({memory_max}); raise it, or use `ozone sh snapshot diff`");
            return Err(Error::new(ErrorCode::TooLarge, text));
        }
        if turn.is_none() {
            let busy = |_| Error::new(ErrorCode::Overloaded, "another large snapshot diff is running; try again later");
            turn = Some(call.gateway.large_diff.clone().try_lock_owned().map_err(busy)?);
        }
    }
    let attributes = subject.attributes_in(call, earlier).await?.zip(subject.attributes_in(call, &request.to).await?);
    if attributes.is_some_and(|(before, after)| before != after) {
        changes.push(DiffEntry { kind: DiffKind::Modified.into(), ..DiffEntry::default() });
    }
    let converting = tokio::task::spawn_blocking(move || {
        let _turn = turn;
        convert(&changes, is_reversed)
    });
    converting.await.map_err(|error| Error::internal(format!("failed to build a diff report: {error}")))
}

/// Returns the directories above `path`, innermost first, without the snapshot's root.
fn ancestors(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    (0..path.len()).rev().filter(|index| path[*index] == b'/').map(|slash| &path[..slash])
}

fn parent(path: &[u8]) -> &[u8] {
    ancestors(path).next().unwrap_or_default()
}

/// The kinds of entries in a report, in the order in which they are listed for one directory.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Change<'a> {
    Modified,
    Created,
    Deleted,
    RenamedTo(&'a [u8]),
}

/// Converts the OM's changes to a report. `is_reversed` makes the report lead from the later state to the earlier one.
fn convert(changes: &[DiffEntry], is_reversed: bool) -> Vec<SnapshotDiffEntry> {
    let of_kind = |kind: DiffKind| changes.iter().filter(move |change| change.kind() == kind);
    let (replaced, modified): (Vec<_>, Vec<_>) =
        of_kind(DiffKind::Modified).partition(|change| !change.target.is_empty());
    let deleted: BTreeSet<&[u8]> =
        of_kind(DiffKind::Deleted).chain(replaced.iter().copied()).map(|change| &change.path[..]).collect();
    let survives = |path: &[u8]| !ancestors(path).any(|directory| deleted.contains(directory));

    // Maps the later path of each entry that arrived there to its earlier path, or to `None` if it is new. An entry
    // that was moved out of a deleted directory counts as new.
    let mut origins: BTreeMap<&[u8], Option<&[u8]>> = BTreeMap::new();
    origins.extend(of_kind(DiffKind::Created).map(|change| (&change.path[..], None)));
    origins.extend(replaced.iter().map(|change| (&change.target[..], None)));
    for change in of_kind(DiffKind::Renamed) {
        origins.insert(&change.target[..], Some(&change.path[..]).filter(|source| survives(source)));
    }
    // Returns a later path with the name that its directory had earlier, or `None` if that directory is new.
    let in_earlier_directory = |path: &[u8]| -> Option<Vec<u8>> {
        match ancestors(path).find_map(|directory| Some((directory.len(), *origins.get(directory)?))) {
            Some((length, source)) => Some([source?, &path[length..]].concat()),
            None => Some(path.to_vec()),
        }
    };

    // Each line starts with the modified path under which it is listed.
    let mut lines: BTreeSet<(Vec<u8>, Change<'_>, Vec<u8>)> = BTreeSet::new();
    let mut modify =
        BTreeSet::from_iter(modified.iter().map(|change| change.path.to_vec()).filter(|path| survives(path)));
    for path in deleted.iter().filter(|path| survives(path)) {
        lines.insert((parent(path).to_vec(), Change::Deleted, path.to_vec()));
    }
    for (target, source) in &origins {
        match (source, in_earlier_directory(target)) {
            (Some(source), arrival) => {
                lines.insert((parent(source).to_vec(), Change::RenamedTo(target), source.to_vec()));
                modify.extend(arrival.map(|path| parent(&path).to_vec()));
            }
            (None, Some(path)) => {
                lines.insert((parent(&path).to_vec(), Change::Created, path));
            }
            (None, None) => {}
        }
    }
    modify.extend(lines.iter().map(|(directory, ..)| directory.clone()));
    lines.extend(modify.into_iter().map(|path| (path.clone(), Change::Modified, path)));

    let entry = |(_, change, path): (Vec<u8>, Change<'_>, Vec<u8>)| {
        let path = Bytes::from(path);
        let (label, fullpath, target_path) = match (change, is_reversed) {
            (Change::Modified, _) => ("M", path, None),
            (Change::Created, false) | (Change::Deleted, true) => ("+", path, None),
            (Change::Created, true) | (Change::Deleted, false) => ("-", path, None),
            (Change::RenamedTo(target), false) => ("R", path, Some(Bytes::copy_from_slice(target))),
            (Change::RenamedTo(target), true) => ("R", Bytes::copy_from_slice(target), Some(path)),
        };
        SnapshotDiffEntry { fullpath, modification_label: label.into(), target_path }
    };
    lines.into_iter().map(entry).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Converts changes that are written as `+PATH`, `-PATH`, `MPATH`, `RPATH>TARGET` or, if replaced, `MPATH>TARGET`.
    fn report_of(changes: &str, is_reversed: bool) -> String {
        let change = |text: &str| {
            let kind = match &text[..1] {
                "+" => DiffKind::Created,
                "-" => DiffKind::Deleted,
                "R" => DiffKind::Renamed,
                _ => DiffKind::Modified,
            };
            let (path, target) = text[1..].split_once('>').unwrap_or((&text[1..], ""));
            DiffEntry { kind: kind.into(), path: path.to_owned().into(), target: target.to_owned().into() }
        };
        let line = |entry: SnapshotDiffEntry| {
            let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
            let target = entry.target_path.map(|target| format!(">{}", text(&target))).unwrap_or_default();
            format!("{}{}{target}", entry.modification_label, text(&entry.fullpath))
        };
        let changes: Vec<DiffEntry> = changes.split_whitespace().map(change).collect();
        convert(&changes, is_reversed).into_iter().map(line).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn follows_hdfs_conventions() {
        for (changes, expected) in [
            ("", ""),
            ("Md/f", "Md/f"),
            ("+d +d/e +d/e/f +d.x", "M +d +d.x"),
            ("Md/f>d/f", "Md +d/f -d/f"),
            ("Ra>b +b/f Ma/g", "M Ra>b Ma +a/f Ma/g"),
            ("Ra/f>b/f", "Ma Ra/f>b/f Mb"),
            ("+n Ra>n/a +n/a/f +n/g", "M +n Ra>n/a Ma +a/f"),
            ("-d Rd/e>e +e/f Md/e/g -d/e/h", "M +e -d"),
        ] {
            assert_eq!(report_of(changes, false), expected, "{changes}");
        }
        assert_eq!(report_of("+n -d Ra>b Mf", true), "M -n +d Rb>a Mf");
    }
}
