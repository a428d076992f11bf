//! What goes by itself: keys that expire, earlier versions, delete markers that nothing is left behind.
//!
//! A *pass* looks at every version of a bucket once a day, since all falls due at midnight UTC, and after each change of the rules. How far it is stands in a row, so that the
//! next leader goes on from there. What is due is decided here alone, when the command is executed: the loop in the background looks ahead only so as to pass by what is not.

use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::BucketId;
use ozone_common::name::{BucketName, KeyName, VolumeName};
use ozone_kvstore::{Direction, Read};
use ozone_proto::om::v1::lifecycle::Rule;
use ozone_proto::om::v1::{Lifecycle, SettingKind, om_response::Op};

use super::version::Versions;
use crate::core::command::{Address, Named};
use crate::core::keys::key as keys;
use crate::core::transaction::{FREED_MAX, Tx, empty};
use crate::core::{NamespaceView, Stop};
use crate::tables::bucket::{self, BucketRow, Versioning};
use crate::tables::key::{self, KeyRow};
use crate::tables::lifecycle::{self, PassRow};
use crate::tables::version::{self, VersionId};
use crate::tables::{decode, encode, past, setting};

/// More newer versions than any rule keeps.
const NEWER_MAX: usize = 1_000;
const DAY_MS: u64 = 24 * 60 * 60 * 1000;
/// LIMIT: versions that a command looks at, and those of them that it ends.
const COMMAND: Limits = match cfg!(test) {
    // So that passes of a few keys take several.
    true => Limits { looked_at: 5, due: 2 },
    false => Limits { looked_at: 512, due: 128 },
};

/// How much is done at once.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub looked_at: usize,
    pub due: usize,
}

/// The rules of a bucket's life cycle; none where nothing is set.
pub(crate) fn rules(view: &dyn Read, bucket: BucketId) -> Result<Vec<Rule>, Stop> {
    let document = setting::get(view, bucket, SettingKind::Lifecycle)?;
    let rules = document.map(|document| decode::<Lifecycle>(setting::TABLE, document)).transpose()?;
    Ok(rules.unwrap_or_default().rules.into_iter().filter(|rule| !rule.disabled).collect())
}

/// A bucket whose rules are to be carried out, and from where on.
#[derive(Clone, Debug)]
pub(crate) struct Work {
    /// Its key in `bucket`.
    pub name: Bytes,
    pub bucket: BucketId,
    pub pass: PassRow,
}

/// The first bucket behind a name that has not been looked at as a whole since midnight, and since its settings changed.
pub(crate) fn next(view: &dyn Read, after: &[u8], now_ms: u64) -> Result<Option<Work>, Stop> {
    for entry in view.scan(bucket::TABLE, Bound::Excluded(after), Bound::Unbounded, Direction::Forward)? {
        let (name, value) = entry?;
        let row: BucketRow = decode(bucket::TABLE, value)?;
        let id = BucketId(row.id);
        if row.settings == 0 || rules(view, id)?.is_empty() {
            continue;
        }
        let pass = lifecycle::get(view, id)?;
        let fresh = PassRow { day: now_ms / DAY_MS, settings: row.settings, ..PassRow::default() };
        let is_current = (pass.day, pass.settings) == (fresh.day, fresh.settings);
        match pass {
            // One that takes longer than a day comes to its end too.
            pass if pass.day != 0 && !pass.done => return Ok(Some(Work { name, bucket: id, pass })),
            _ if is_current => {}
            _ => return Ok(Some(Work { name, bucket: id, pass: fresh })),
        }
    }
    Ok(None)
}

/// What a look at some versions found.
#[derive(Debug)]
pub(crate) struct Found {
    /// Keys and versions whose time is over.
    pub due: Vec<Named>,
    /// The place behind all that was looked at.
    pub pass: PassRow,
    /// The next one is due too.
    pub is_next_due: bool,
}

/// Looks at what is behind the place where a pass is.
pub(crate) fn look(
    view: &NamespaceView<'_>,
    bucket: &BucketRow,
    pass: &PassRow,
    now_ms: u64,
    limits: Limits,
) -> Result<Found, Stop> {
    let id = BucketId(bucket.id);
    let rules = rules(view, id)?;
    let (mut at, mut due, mut is_next_due) = (pass.clone(), Vec::<Named>::new(), false);
    // Earlier versions of the name that are newer than the next one.
    let mut newer = count_newer(view, bucket, pass)?;
    let mut blocks = 0;
    let mut versions = go_on(view, bucket, pass)?;
    for _ in 0..limits.looked_at {
        let Some((name, version, latest)) = versions.next()? else {
            at.done = true;
            break;
        };
        if !rules.iter().any(|rule| name.starts_with(rule.prefix.as_bytes())) {
            let later = rules.iter().map(|rule| rule.prefix.as_bytes()).filter(|prefix| *prefix > &name[..]).min();
            let Some(prefix) = later else {
                at.done = true;
                break;
            };
            versions = Versions::from(view, bucket, b"", Bound::Included(prefix))?;
            continue;
        }
        let (is_marker, row) = (version.is_marker(), version.into_row());
        if latest {
            newer = 0;
        }
        let expires = |rule: &Rule| match (latest, is_marker) {
            (true, false) => rule.expiry_ms(row.modified_ms),
            (true, true) => rule.marker_expiry_ms(row.modified_ms),
            // The version before this one in the listing came after it.
            (false, _) => rule.noncurrent_expiry_ms(at.modified_ms, newer),
        };
        let covering = rules.iter().filter(|rule| rule.covers(&name, row.own_length(), |tag| tag_of(&row, tag)));
        let is_due = covering.filter_map(expires).any(|ms| ms <= now_ms)
            && !row.implicit
            && row.lease == 0
            && !(latest && is_marker && has_earlier(view, id, &name, row.generation)?);
        if is_due {
            let named = (KeyName::new(name.clone())?, (!latest || is_marker).then(|| VersionId::of(&row)));
            // A key and its earlier versions are the work of two commands, the second of which sees what the first did.
            let follows_its_key = due.last().is_some_and(|(key, version)| *key == named.0 && version.is_none());
            is_next_due = due.len() == limits.due || follows_its_key || blocks > FREED_MAX;
            if is_next_due {
                break;
            }
            blocks += row.slices.len();
            due.push(named);
        }
        // A key that expires is an earlier version then.
        let stays = bucket.versioning() == Versioning::Enabled || row.versioned;
        let is_earlier = if latest { is_due && !is_marker && stays } else { !is_due };
        newer += u32::from(is_earlier);
        (at.name, at.generation, at.modified_ms) = (name, row.generation, row.modified_ms);
    }
    Ok(Found { due, pass: at, is_next_due })
}

/// How many earlier versions there are of the key where a pass is, down to the last one that it looked at. Some may have been deleted since then.
fn count_newer(view: &NamespaceView<'_>, bucket: &BucketRow, pass: &PassRow) -> Result<u32, Stop> {
    let (id, name) = (BucketId(bucket.id), &pass.name);
    if name.is_empty() || bucket.versioning() == Versioning::Off {
        return Ok(0);
    }
    let end = past::key(id, name, pass.generation);
    let mut count = 0u32;
    for entry in view.scan_prefix(version::TABLE, &past::prefix(id, name), Bound::Unbounded)?.take(NEWER_MAX) {
        if entry?.0[..] > end[..] {
            break;
        }
        count += 1;
    }
    // Without a key a delete marker is the latest.
    Ok(count.saturating_sub(u32::from(key::get(view, id, name)?.is_none())))
}

fn go_on<'a>(view: &'a NamespaceView<'a>, bucket: &BucketRow, pass: &PassRow) -> Result<Versions<'a>, Stop> {
    let (id, name) = (BucketId(bucket.id), &pass.name);
    if name.is_empty() {
        return Versions::from(view, bucket, b"", Bound::Unbounded);
    }
    if bucket.versioning() == Versioning::Off {
        return Versions::from(view, bucket, b"", Bound::Excluded(name));
    }
    let latest = match key::get(view, id, name)? {
        Some(row) => Some(row.generation),
        None => version::latest(view, id, name)?.map(|latest| latest.into_row().generation),
    };
    // Where all that was looked at is gone, what comes behind it is the latest now, and judged as such.
    match latest.is_some_and(|latest| latest < pass.generation) {
        true => Versions::from(view, bucket, b"", Bound::Included(name)),
        false => Versions::behind(view, bucket, b"", name, pass.generation),
    }
}

fn tag_of<'r>(row: &'r KeyRow, name: &str) -> Option<&'r str> {
    let tags = &row.meta.as_ref()?.tags;
    tags.iter().find(|tag| tag.name == name).map(|tag| &*tag.value)
}

/// Whether a delete marker hides anything.
fn has_earlier(view: &dyn Read, bucket: BucketId, name: &[u8], marker: u64) -> Result<bool, Stop> {
    let from = past::key(bucket, name, marker);
    let earlier = view.scan_prefix(version::TABLE, &past::prefix(bucket, name), Bound::Excluded(&from))?.next();
    Ok(earlier.transpose()?.is_some())
}

/// Ends what is due, and takes down how far the pass is.
pub(crate) fn expire(tx: &mut Tx<'_>, id: BucketId, pass: &PassRow) -> Result<Op, Stop> {
    let Some(name) = tx.view.get(bucket::NAMES, &bucket::name_key(id))? else { return Ok(empty()) };
    let (volume, name) = bucket::split(&name)?;
    let address = Address { volume: VolumeName::new(volume)?, bucket: BucketName::new(name)? };
    let row = tx.bucket(&address)?;
    let Found { due, pass, .. } = look(tx.view, &row, pass, tx.expiry_ms, COMMAND)?;
    tx.is_expiry = true;
    // Each has an outcome of its own: what is locked stays.
    keys::delete_many(tx, &address, due.into_iter().map(Ok).collect(), false)?;
    tx.batch.put(lifecycle::TABLE, lifecycle::key(id).to_vec(), encode(&pass));
    Ok(empty())
}
