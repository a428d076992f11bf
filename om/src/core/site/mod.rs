//! Site replication: decides what a bucket sends to its destination, and what it accepts from its source
//! (docs/internals/site-replication.md).
//!
//! ```text
//!   remotes, roles     the destinations, the rules, and which site takes writes
//!   pair               what both buckets know of each other, and up to when the destination is complete
//!   digests            the comparison of their keys
//!   queue              the keys that a versioned bucket has yet to send
//!   access             the owners and ACLs of their versions
//!   rounds             the snapshots from which a bucket with directories is mirrored
//!   pages, placement   a round's entries as the source reads them, and as the mirror applies them
//!   uploads            the files that a mirror receives in parts
//!   repair             the objects that have lost their data, which the other site still has
//!   leftovers          the deleted buckets that still have copies
//! ```

pub(crate) mod access;
pub(crate) mod digests;
pub(in crate::core) mod leftovers;
#[cfg(test)]
mod mirror_test;
pub(crate) mod pages;
pub(crate) mod pair;
#[cfg(test)]
mod pair_test;
pub(crate) mod placement;
pub(crate) mod queue;
#[cfg(test)]
mod queue_test;
pub(crate) mod remotes;
pub(crate) mod repair;
pub(crate) mod roles;
pub(crate) mod rounds;
pub(crate) mod status;
#[cfg(test)]
mod test_support;
pub(crate) mod uploads;

use std::ops::Bound;

use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::name::KeyName;
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::Read;
use ozone_proto::om::v1::{self as om, SettingKind, om_response::Op};

use crate::core::buckets::quota;
use crate::core::command::{Address, CommitPart, InitiateUpload, RewriteKey};
use crate::core::keys::rewrite;
use crate::core::site::placement::{Content, Wanted};
use crate::core::transaction::{Tx, bucket_address, empty_response, find_bucket};
use crate::core::{CoreError, NamespaceView, buckets};
use crate::tables::bucket::{self, BucketRow, Layout};
use crate::tables::site::{self, RemoteRow, SiteRow};
use crate::tables::version::VersionId;
use crate::tables::{self, encode, setting, split_u64};

/// A command of site replication.
#[derive(Clone, Debug)]
pub enum SiteCommand {
    /// Creates or replaces a remote.
    PutRemote(Box<RemoteRow>),
    /// Deletes a remote.
    DeleteRemote(String),
    /// Replaces or removes a bucket's rules. The last field describes their destination, if it is in O3.
    SetRules(Address, Option<om::SiteRules>, Option<Box<roles::Destination>>),
    /// Promotes or demotes a bucket, or has it compared again.
    Change(Address, om::change_site::Change),
    /// Records what the destination of a revision has reported.
    NotePeer(BucketId, u64, om::SitePeer),
    /// Stores what the source of a destination reports.
    UpdatePair(BucketId, Box<om::UpdatePair>),
    /// Stores that the destination of a revision has taken an update.
    ConfirmPair(BucketId, u64, Box<pair::Confirmation>),
    /// Takes the next step of a revision's scan, with the destination's digests.
    Scan(BucketId, u64, Box<(om::ReadDigests, om::DigestPage)>),
    /// Takes the next step of a bucket's scan or of its rounds.
    Advance(BucketId),
    /// Records a worker's results for a revision.
    Settle(BucketId, u64, Vec<om::SiteResult>),
    /// Begins to receive a round.
    Begin(BucketId, om::MirrorRound),
    /// Takes one step towards an entry of an attempt, with its data if the mirror lacks that.
    Place(BucketId, u64, Box<Wanted>, Option<Content>),
    /// Begins the upload of a file of an attempt.
    Upload(BucketId, u64, Box<InitiateUpload>),
    /// Adds a part to such an upload.
    Part(BucketId, u64, Box<CommitPart>),
    /// Takes one step towards the end of an attempt.
    Finish(BucketId, u64),
    /// Gives a copy the owner and the ACLs of its original.
    SetAccess(BucketId, KeyName, Box<om::VersionAccess>),
    /// Stores the number of blocks that fsck has found lost.
    NoteLoss(u64),
    /// Gives a key, or one of its versions, new blocks in place of lost ones.
    Restore(Box<RewriteKey>, Option<VersionId>),
}

/// A bucket with the state of its site replication.
#[derive(Clone)]
pub(crate) struct Site {
    pub id: BucketId,
    pub address: Address,
    pub bucket: BucketRow,
    pub role: om::SiteRole,
    pub state: SiteRow,
}

impl Site {
    pub fn get(view: &dyn Read, id: BucketId) -> Result<Self, CoreError> {
        let Some((address, bucket)) = bucket_address(view, id)?.zip(bucket::by_id(view, id)?) else {
            return Err(Error::new(ErrorCode::BucketNotFound, format!("bucket {id} was deleted")).into());
        };
        Ok(Self { id, address, role: bucket.site.unwrap_or_default(), bucket, state: site::get(view, id)? })
    }

    pub fn find(view: &dyn Read, address: &Address) -> Result<Self, CoreError> {
        Self::get(view, BucketId(find_bucket(view, address)?.id))
    }

    /// Returns the buckets that have a rule or a role.
    pub fn all(view: &dyn Read) -> Result<Vec<Self>, CoreError> {
        let rows = view.scan_prefix(site::TABLE, &[], Bound::Unbounded)?;
        rows.map(|row| Self::get(view, BucketId(split_u64(site::TABLE, &row?.0)?.0))).collect()
    }

    pub fn rules(&self, view: &dyn Read) -> Result<om::SiteRules, CoreError> {
        rules_of(view, self.id)
    }

    /// Returns the bucket's remote, and the revision of the work that is sent there.
    pub fn remote(&self, view: &dyn Read) -> Result<(RemoteRow, u64), CoreError> {
        let remote = remotes::get(view, self.rules(view)?.remote())?;
        let revision = remote.revision.max(self.state.revision);
        Ok((remote, revision))
    }

    /// Returns a bucket whose work still has this revision.
    pub fn at_revision(view: &dyn Read, id: BucketId, revision: u64) -> Result<Self, CoreError> {
        let site = Self::get(view, id)?;
        if !site.role.has_rules || site.remote(view)?.1 != revision {
            return Err(Error::new(ErrorCode::KeyChanged, "the bucket's rule, remote or role has changed").into());
        }
        Ok(site)
    }

    pub fn is_mirror(&self) -> bool {
        self.bucket.layout() == Layout::FileSystemOptimized
    }

    pub const fn as_peer(&self) -> om::SitePeer {
        om::SitePeer {
            bucket_id: self.bucket.id,
            created_ms: self.bucket.created_ms,
            role: Some(self.role),
            knows_pairs: true,
        }
    }

    /// Returns whether [`SiteCommand::Advance`] would do something.
    pub fn can_advance(&self, view: &NamespaceView<'_>, now_ms: u64) -> Result<bool, CoreError> {
        Ok(queue::can_scan(self, view.limits) || rounds::next_task(view, self, now_ms)?.is_some())
    }

    fn refuse<T>(&self, reason: impl std::fmt::Display) -> Result<T, CoreError> {
        Err(Error::new(ErrorCode::InvalidBucketState, format!("bucket `{}` {reason}", self.address)).into())
    }

    /// Writes the role and the state. A bucket that has neither a role nor snapshots to delete loses both rows.
    pub fn save(mut self, tx: &mut Tx<'_>) -> Result<(), CoreError> {
        self.role.is_paired = self.state.pair.is_some();
        let is_unused = self.role == om::SiteRole::default() && rounds::own_snapshots(tx.view, self.id)?.is_empty();
        let role = (!is_unused).then_some(self.role);
        let is_ordinary = |role: &om::SiteRole| role.receives() && !role.is_replica;
        let is_alike = |other: &om::SiteRole| is_ordinary(other) == is_ordinary(&self.role);
        let count = || Self::all(tx.view).map(|all| all.iter().filter(|other| is_alike(&other.role)).count());
        let is_counted = self.bucket.site.is_some_and(|old| is_alike(&old) || !is_ordinary(&old));
        if role.is_some() && !is_counted && count()? >= tx.view.limits.site_buckets {
            return self.refuse(format_args!(
                "would exceed the maximum of {} replicated buckets",
                tx.view.limits.site_buckets
            ));
        }
        match role {
            Some(_) => tx.batch.put(site::TABLE, site::key(self.id), encode(&self.state)),
            None => tx.batch.delete(site::TABLE, site::key(self.id)),
        }
        let Some(old) = tx.latest_bucket(self.id)?.filter(|bucket| bucket.site != role) else { return Ok(()) };
        let new = BucketRow { site: role, ..old.clone() };
        // The role decides whether hidden versions count toward quotas.
        let used = tables::usage::get(tx.view, self.id, DirectoryId::ROOT)?;
        let [before, after] = [&old, &new].map(|row| quota::bucket_used_bytes(row, &used));
        if before != after {
            let volume = self.address.volume.as_str();
            quota::change_volume_usage(tx, volume, |bytes| bytes.saturating_sub(before).saturating_add(after))?;
        }
        tx.put_bucket(&new)
    }
}

fn rules_of(view: &dyn Read, id: BucketId) -> Result<om::SiteRules, CoreError> {
    Ok(tables::get(view, setting::TABLE, &setting::key(id, SettingKind::SiteRules))?.unwrap_or_default())
}

pub(crate) fn run(tx: &mut Tx<'_>, command: SiteCommand) -> Result<Op, CoreError> {
    use SiteCommand as C;
    let view = tx.view;
    let mut update = |mut site: Site, change: &dyn Fn(&mut Tx<'_>, &mut Site) -> Result<(), CoreError>| {
        change(tx, &mut site)?;
        site.save(tx)
    };
    match command {
        C::PutRemote(row) => remotes::put(tx, *row),
        C::DeleteRemote(name) => remotes::delete(tx, &name),
        C::SetRules(address, rules, destination) => update(Site::find(view, &address)?, &|tx, site| {
            roles::set_rules(tx, site, &address, rules.as_ref(), destination.as_deref())
        }),
        C::UpdatePair(id, request) => update(Site::get(view, id)?, &|tx, site| pair::update(tx, site, &request)),
        C::ConfirmPair(id, revision, confirmation) => update(Site::at_revision(view, id, revision)?, &|tx, site| {
            pair::confirm(tx, site, &confirmation);
            Ok(())
        }),
        C::Scan(id, revision, copies) => {
            update(Site::at_revision(view, id, revision)?, &|tx, site| queue::scan(tx, site, Some(&copies)))
        }
        C::Change(address, change) => update(Site::find(view, &address)?, &|tx, site| roles::change(tx, site, &change)),
        C::NotePeer(id, revision, peer) => update(Site::at_revision(view, id, revision)?, &|tx, site| {
            roles::note_peer(tx, site, peer);
            Ok(())
        }),
        C::Advance(id) => match Site::get(view, id)? {
            site if leftovers::is_spent(view, &site)? => buckets::bucket::delete(tx, &site.address).map(drop),
            site if site.is_mirror() => update(site, &rounds::advance),
            site => update(site, &|tx, site| queue::scan(tx, site, None)),
        },
        C::Settle(id, revision, results) => update(Site::at_revision(view, id, revision)?, &|tx, site| {
            repair::settle(site, &results);
            match site.is_mirror() {
                true => results.iter().try_for_each(|result| rounds::settle(tx, site, result)),
                false => queue::settle(tx, site, &results),
            }
        }),
        C::Begin(id, round) => update(Site::get(view, id)?, &|tx, site| rounds::begin(tx, site, &round)),
        C::Place(id, attempt, wanted, data) => placement::step(tx, &Site::get(view, id)?, attempt, &wanted, data),
        C::Upload(id, attempt, upload) => uploads::begin(tx, &Site::get(view, id)?, attempt, *upload),
        C::Part(id, attempt, part) => uploads::add_part(tx, &Site::get(view, id)?, attempt, *part),
        C::SetAccess(id, key, wanted) => access::set(tx, &Site::get(view, id)?, &key, *wanted),
        C::NoteLoss(blocks) => {
            tables::fsck::put_lost_blocks(&mut tx.batch, blocks);
            Ok(())
        }
        C::Restore(blocks, version) => rewrite::restore(tx, *blocks, version.as_ref()),
        C::Finish(id, attempt) => update(Site::get(view, id)?, &|tx, site| rounds::finish(tx, site, attempt)),
    }?;
    Ok(empty_response())
}
