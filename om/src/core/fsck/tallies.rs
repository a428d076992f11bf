//! Recounts the counters other than usage. They count rows of small tables, so a repair counts again and stores the
//! result in one command.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::BucketId;
use ozone_kvstore::{Read, Table};
use ozone_proto::om::v1::FsckCounter;
use prost::Message;

use super::{count_rows, rows};
use crate::core::CoreError;
use crate::core::buckets::quota::compute_volume_bytes;
use crate::core::transaction::Tx;
use crate::tables::bucket::{self, BucketRow};
use crate::tables::event::{self, QueueRow};
use crate::tables::grant::{self, GrantRow};
use crate::tables::identity::{self, IdentityRow, PolicyRow};
use crate::tables::meta::{self, GlobalCounter, UserCounter};
use crate::tables::open::{self, HolderRow, OpenRow};
use crate::tables::volume::{self, VolumeRow, VolumeUsageRow};
use crate::tables::work::{self, Amount, StateRow, WorkRow};
use crate::tables::{self, acl, delegation, encode, snapshot};

/// A kind of counter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Tally {
    /// A counter of the cluster, and the table whose rows it counts.
    Global(GlobalCounter, Table),
    /// The grants, granted bytes or open files of each user.
    User(UserCounter),
    /// The buckets of each volume.
    VolumeBuckets,
    /// The bytes of each volume that has a space quota, which are the sum of its buckets' counters.
    VolumeBytes,
    /// The prefix ACLs of each bucket.
    PrefixAcls,
    /// The open files of each lease holder.
    HolderFiles,
    /// The users and groups that each policy is attached to.
    PolicyAttachments,
    /// The events in each delivery queue.
    QueuedEvents,
    /// The keys and bytes in each lane of each bucket's work.
    QueuedWork,
}

/// The recorded and the actual value of each counter of one kind, by the name or row key of its owner.
type Counts = BTreeMap<Bytes, (u64, u64)>;

fn add_one(counts: &mut Counts, owner: impl Into<Bytes>) {
    counts.entry(owner.into()).or_default().1 += 1;
}

/// Returns the values of a counter that each row of `table` stores. `values` returns them for one row.
fn per_row<M: Message + Default>(
    view: &dyn Read,
    table: Table,
    values: impl Fn(&str, M) -> Result<(u64, u64), CoreError>,
) -> Result<Counts, CoreError> {
    let mut counts = Counts::new();
    for entry in rows::<M>(view, table, &[])? {
        let (key, row) = entry?;
        let values = values(&String::from_utf8_lossy(&key), row)?;
        counts.insert(key, values);
    }
    Ok(counts)
}

impl Tally {
    pub(crate) const ALL: [Self; 14] = [
        Self::Global(GlobalCounter::Buckets, bucket::TABLE),
        Self::Global(GlobalCounter::Grants, grant::TABLE),
        Self::Global(GlobalCounter::Snapshots, snapshot::NAMES),
        Self::Global(GlobalCounter::Tokens, delegation::TABLE),
        Self::User(UserCounter::Grants),
        Self::User(UserCounter::GrantedBytes),
        Self::User(UserCounter::OpenFiles),
        Self::VolumeBuckets,
        Self::VolumeBytes,
        Self::PrefixAcls,
        Self::HolderFiles,
        Self::PolicyAttachments,
        Self::QueuedEvents,
        Self::QueuedWork,
    ];

    /// Returns the wrong counters of this kind. `view` must be a snapshot.
    pub(crate) fn check(self, view: &dyn Read) -> Result<Vec<FsckCounter>, CoreError> {
        let describe = |(owner, (recorded, actual)): (Bytes, (u64, u64))| -> Result<FsckCounter, CoreError> {
            let text = String::from_utf8_lossy(&owner);
            let (owner, name) = match self {
                Self::Global(counter, _) => ("cluster".to_owned(), format!("{counter:?}").to_lowercase()),
                Self::User(UserCounter::Grants) => (format!("user {text}"), "grants".into()),
                Self::User(UserCounter::GrantedBytes) => (format!("user {text}"), "grantedBytes".into()),
                Self::User(UserCounter::OpenFiles) => (format!("user {text}"), "openFiles".into()),
                Self::VolumeBuckets => (format!("/{text}"), "buckets".into()),
                Self::VolumeBytes => (format!("/{text}"), "replicatedBytes".into()),
                Self::PrefixAcls => (format!("/{}", text.replace('\0', "/")), "prefixAcls".into()),
                Self::HolderFiles => (format!("writer {text}"), "openFiles".into()),
                Self::PolicyAttachments => (format!("policy {text}"), "attachments".into()),
                Self::QueuedEvents => {
                    let (target, bucket) = event::split_queue(&owner)?;
                    (format!("queue of bucket {bucket} for target {target}"), "events".into())
                }
                Self::QueuedWork => {
                    let (bucket, _) = tables::split_u64(work::STATES, &owner)?;
                    let (name, _) = work_counter(&owner);
                    (format!("work of bucket {bucket}"), name.into())
                }
            };
            Ok(FsckCounter { owner, name, recorded, actual })
        };
        self.wrong_counts(view)?.into_iter().map(describe).collect()
    }

    /// Stores the actual values of the wrong counters of this kind, as far as they fit into one command.
    pub(super) fn repair(self, tx: &mut Tx<'_>) -> Result<(), CoreError> {
        for (owner, (_, actual)) in self.wrong_counts(tx.view)? {
            if tx.is_full() {
                break;
            }
            self.store(tx, owner, actual)?;
        }
        Ok(())
    }

    fn wrong_counts(self, view: &dyn Read) -> Result<Counts, CoreError> {
        let mut counts = match self {
            Self::Global(counter, table) => {
                Counts::from([(Bytes::new(), (meta::get(view, counter)?, count_rows(view, table, &[])?))])
            }
            Self::User(counter) => user_counts(view, counter)?,
            Self::VolumeBuckets => per_row(view, volume::TABLE, |name, row: VolumeRow| {
                Ok((row.bucket_count, count_rows(view, bucket::TABLE, &bucket::prefix(name))?))
            })?,
            Self::VolumeBytes => per_row(view, volume::USAGE, |name, row: VolumeUsageRow| {
                Ok((row.used, compute_volume_bytes(view, name)?))
            })?,
            Self::PrefixAcls => per_row(view, bucket::TABLE, |_, row: BucketRow| {
                Ok((row.prefix_acl_count, count_rows(view, acl::TABLE, &acl::key(BucketId(row.id), b""))?))
            })?,
            Self::HolderFiles => {
                let mut counts = per_row(view, open::HOLDERS, |_, row: HolderRow| Ok((row.files, 0)))?;
                for entry in rows::<OpenRow>(view, open::TABLE, &[])? {
                    add_one(&mut counts, entry?.1.holder);
                }
                counts
            }
            Self::PolicyAttachments => {
                let mut counts = per_row(view, identity::POLICIES, |_, row: PolicyRow| Ok((row.attached, 0)))?;
                for entry in rows::<IdentityRow>(view, identity::TABLE, &[])? {
                    for policy in entry?.1.policies {
                        counts.entry(policy.into()).and_modify(|(_, actual)| *actual += 1);
                    }
                }
                counts
            }
            Self::QueuedEvents => {
                let mut counts = per_row(view, event::QUEUES, |_, row: QueueRow| Ok((row.length, 0)))?;
                for entry in view.scan_prefix(event::DELIVERIES, &[], Bound::Unbounded)? {
                    let (key, _) = entry?;
                    add_one(&mut counts, key.slice_ref(event::split_delivery(&key)?.0));
                }
                counts
            }
            Self::QueuedWork => work_counts(view)?,
        };
        counts.retain(|_, (recorded, actual)| recorded != actual);
        Ok(counts)
    }

    fn store(self, tx: &mut Tx<'_>, owner: Bytes, actual: u64) -> Result<(), CoreError> {
        match self {
            Self::Global(counter, _) => meta::put(&mut tx.batch, counter, actual),
            Self::User(counter) => meta::put_for_user(&mut tx.batch, counter, &String::from_utf8_lossy(&owner), actual),
            Self::VolumeBuckets => update(tx, volume::TABLE, owner, |row: &mut VolumeRow| row.bucket_count = actual)?,
            Self::VolumeBytes => update(tx, volume::USAGE, owner, |row: &mut VolumeUsageRow| row.used = actual)?,
            Self::PrefixAcls => update(tx, bucket::TABLE, owner, |row: &mut BucketRow| row.prefix_acl_count = actual)?,
            Self::HolderFiles if actual == 0 => tx.batch.delete(open::HOLDERS, owner),
            Self::HolderFiles => {
                let row = HolderRow { renewed_ms: tx.stamp.now_ms, files: actual };
                tx.batch.put(open::HOLDERS, owner, encode(&row));
            }
            Self::PolicyAttachments => {
                update(tx, identity::POLICIES, owner, |row: &mut PolicyRow| row.attached = actual)?;
            }
            Self::QueuedEvents if actual == 0 => tx.batch.delete(event::QUEUES, owner),
            Self::QueuedEvents => {
                let name = tx.view.get(bucket::NAMES, &bucket::name_key(event::split_queue(&owner)?.1))?;
                let names = name.as_deref().map(bucket::split).transpose()?;
                update(tx, event::QUEUES, owner, |row: &mut QueueRow| {
                    row.length = actual;
                    if let Some((volume, bucket)) = names {
                        (row.volume, row.bucket) = (volume.to_owned(), bucket.to_owned());
                    }
                })?;
            }
            Self::QueuedWork => {
                let id = BucketId(tables::split_u64(work::STATES, &owner)?.0);
                if let Some(bucket) = bucket::by_id(tx.view, id)? {
                    *work_counter(&owner).1(&mut tx.ledger(&bucket)?.state) = actual;
                }
            }
        }
        Ok(())
    }
}

/// A counter of the rows in the work table: its name, and its place in the state.
type WorkCounter = (&'static str, fn(&mut StateRow) -> &mut u64);

const WORK_COUNTERS: [WorkCounter; 8] = [
    ("readyKeys", |state| &mut state.ready.keys),
    ("readyBytes", |state| &mut state.ready.bytes),
    ("failedKeys", |state| &mut state.failed.keys),
    ("failedBytes", |state| &mut state.failed.bytes),
    ("skippedKeys", |state| &mut state.skipped.keys),
    ("skippedBytes", |state| &mut state.skipped.bytes),
    ("conversionKeys", |state| &mut state.queued_conversions.keys),
    ("conversionBytes", |state| &mut state.queued_conversions.bytes),
];

/// Returns the counter of an owner, which is the key of a state followed by an index into [`WORK_COUNTERS`].
fn work_counter(owner: &[u8]) -> WorkCounter {
    WORK_COUNTERS[owner.last().map_or(0, |index| usize::from(*index))]
}

fn work_counts(view: &dyn Read) -> Result<Counts, CoreError> {
    let mut counts = Counts::new();
    for entry in rows::<StateRow>(view, work::STATES, &[])? {
        let (key, mut recorded) = entry?;
        let mut actual = StateRow::default();
        for row in rows::<WorkRow>(view, work::TABLE, &key)? {
            actual.count_row(&row?.1, Amount::plus);
        }
        for (index, (_, counter)) in (0u8..).zip(WORK_COUNTERS) {
            counts.insert([&key[..], &[index]].concat().into(), (*counter(&mut recorded), *counter(&mut actual)));
        }
    }
    Ok(counts)
}

fn user_counts(view: &dyn Read, counter: UserCounter) -> Result<Counts, CoreError> {
    let mut counts = Counts::new();
    let prefix = counter.key("");
    for entry in view.scan_prefix(meta::TABLE, &prefix, Bound::Unbounded)? {
        let (key, _) = entry?;
        counts.insert(key.slice(prefix.len()..), (meta::get_count(view, &key)?, 0));
    }
    match counter {
        UserCounter::Grants => rows::<GrantRow>(view, grant::TABLE, &[])?
            .try_for_each(|entry| entry.map(|(_, row)| add_one(&mut counts, row.user)))?,
        UserCounter::GrantedBytes => rows::<GrantRow>(view, grant::TABLE, &[])?.try_for_each(|entry| {
            entry.map(|(_, row)| counts.entry(row.user.into()).or_default().1 += row.charged_bytes)
        })?,
        UserCounter::OpenFiles => rows::<OpenRow>(view, open::TABLE, &[])?
            .try_for_each(|entry| entry.map(|(_, row)| add_one(&mut counts, row.user)))?,
    }
    // The rows of gateways and admins name no user.
    counts.remove(&Bytes::new());
    Ok(counts)
}

fn update<M: Message + Default>(
    tx: &mut Tx<'_>,
    table: Table,
    key: Bytes,
    change: impl FnOnce(&mut M),
) -> Result<(), CoreError> {
    let mut row = tables::get::<M>(tx.view, table, &key)?.unwrap_or_default();
    change(&mut row);
    tx.batch.put(table, key, encode(&row));
    Ok(())
}
