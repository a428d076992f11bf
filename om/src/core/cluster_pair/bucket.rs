//! Creates and updates the replicas of a paired cluster's buckets, and starts to replicate to them.

use std::collections::{BTreeMap, BTreeSet};

use ozone_common::Error;
use ozone_common::id::BucketId;
use ozone_kvstore::Read;
use ozone_proto::om::v1::{self as om, SettingKind, om_response::Op};
use ozone_proto::site::PAIR_USER;

use super::definition::{self, Kind};
use super::follow::{parse_acl, record};
use super::{Received, refusal};
use crate::core::buckets::{bucket, job, setting};
use crate::core::command::{Address, CreateBucket, InlinePolicy, Quota};
use crate::core::site::Site;
use crate::core::site::leftovers::{holds_nothing, set_aside};
use crate::core::site::roles::{self, Scan};
use crate::core::transaction::Tx;
use crate::core::{CoreError, Hint};
use crate::migrate;
use crate::tables::acl::{self, PrefixRow};
use crate::tables::bucket::{BucketLockRow, BucketRow, Layout, Versioning};
use crate::tables::cluster_pair::{ClusterRow, SharedRow, shared};
use crate::tables::key::Pair;
use crate::tables::{self, encode};

const fn layout(new: &om::SharedBucket) -> Layout {
    if new.has_directories { Layout::FileSystemOptimized } else { Layout::ObjectStore }
}

fn link(new: &om::SharedBucket) -> Result<Option<Address>, Error> {
    new.link.as_ref().map(|link| definition::address(&link.path())).transpose()
}

/// Creates a bucket without an owner. The next command, which can see it, gives it its definition.
fn create(tx: &mut Tx<'_>, received: &Received, address: Address, new: &om::SharedBucket) -> Result<(), CoreError> {
    let (replication, members) = received.placement;
    let create = CreateBucket {
        address,
        owner: String::new(),
        replication,
        memory_durability: false,
        inline: InlinePolicy::Auto,
        layout: layout(new),
        source: link(new)?,
        quota: Quota::default(),
        lock: None,
        create_volume: false,
        members,
        settings: Vec::new(),
        tags: Vec::new(),
        root_mode: None,
    };
    let Op::Bucket(created) = bucket::create(tx, &create)? else { return Err(Error::internal("no bucket").into()) };
    record(tx, &received.definition.name, Some(SharedRow { hash: 0, bucket_id: created.id }));
    Ok(())
}

/// Returns the replica's partner, if that is not the sender's bucket `source` and no admin has let it take another.
pub(super) fn other_partner(site: &Site, source: Option<om::BucketIdentity>) -> Option<&om::SitePartner> {
    let partner = &site.state.pair.as_ref().filter(|pair| !pair.accepts_any)?.partner;
    source.filter(|it| (it.id, it.created_ms) != (partner.bucket_id, partner.created_ms)).map(|_| partner)
}

pub(super) fn put(
    tx: &mut Tx<'_>,
    pair: &ClusterRow,
    received: &Received,
    new: &om::SharedBucket,
    hash: u64,
) -> Result<(), CoreError> {
    let name = &received.definition.name;
    let path = Kind::split(name)?.1;
    let known = shared(tx.view, name)?;
    let address = definition::address(path)?;
    let Some(old) = definition::bucket_row(tx.view, path)? else { return create(tx, received, address, new) };
    let id = BucketId(old.id);
    let mut site = Site::get(tx.view, BucketId(old.id))?;
    let is_new = known == Some(SharedRow { hash: 0, bucket_id: old.id });
    if let Some(partner) = other_partner(&site, received.definition.source).filter(|_| site.role.is_replica) {
        if (&partner.cluster, &*partner.path()) != (&pair.partner, path) {
            let text = format!("the replica has the copy of another bucket; `ozone site demote {path} --force` there");
            return Err(refusal(text + " gives that to this one"));
        }
        record(tx, name, None);
        return set_aside(tx, site);
    } else if old.layout() != layout(new) || crate::core::buckets::link::target(&old)? != link(new)? {
        return Err(refusal("the replica has one with another layout or another link; delete that"));
    } else if old.link.is_none() && !is_new && !site.role.is_replica {
        // Its own clients' objects would be mixed with the copies.
        return Err(refusal(format!("it is not a replica; `ozone site demote {path}` there makes it one")));
    } else if old.lock.is_some() && new.lock.is_none() {
        return Err(refusal("only the replica has object lock, which cannot be turned off"));
    }
    let quota = new.quota.unwrap_or_default();
    let is_versioned = old.link.is_none() && !new.has_directories;
    tx.put_bucket(&BucketRow {
        owner: new.owner.clone(),
        versioning: if is_versioned { Versioning::Enabled as u32 } else { old.versioning },
        posix_permissions: new.posix_permissions && new.has_directories,
        lock: new.lock.filter(|_| is_versioned).map(|it| BucketLockRow {
            mode: it.mode,
            days: it.days,
            years: it.years,
        }),
        quota_bytes: quota.bytes,
        quota_names: quota.names,
        admin_quota_bytes: quota.admin_bytes,
        admin_quota_names: quota.admin_names,
        acl: parse_acl(&new.acl)?,
        prefix_acl_count: new.prefixes.len() as u64,
        snapshot_schedule: new.snapshot_schedule.clone(),
        ranger: new.ranger.clone().filter(|_| old.link.is_none()),
        tags: new.tags.iter().map(|tag| Pair { name: tag.name.clone(), value: tag.value.clone() }).collect(),
        ..old.clone()
    })?;
    // This cluster may have given the binding to the name before the primary could.
    if old.ranger != new.ranger && shared(tx.view, &Kind::Binding.name(path))?.is_none() {
        migrate::update_bound_name(tx, path, new.ranger.as_ref())?;
    }
    tx.hints.push(Hint::Schedules(Some(id)));
    bucket::delete_prefixes(tx, &old);
    for prefix in &new.prefixes {
        let row = PrefixRow { owner: prefix.owner.clone(), acl: parse_acl(&prefix.acl)? };
        tx.batch.put(acl::TABLE, acl::key(id, &prefix.prefix), encode(&row));
    }
    record(tx, name, Some(SharedRow { hash, bucket_id: old.id }));
    if old.link.is_some() {
        return Ok(());
    }
    put_settings(tx, &site, new)?;
    if site.state.mirror.writer.is_empty() {
        PAIR_USER.clone_into(&mut site.state.mirror.writer);
    }
    site.role.is_replica = true;
    site.save(tx)
}

/// The settings keep their authors, so that a user's rules have no more permissions after a failover.
fn put_settings(tx: &mut Tx<'_>, site: &Site, new: &om::SharedBucket) -> Result<(), CoreError> {
    let old = setting::all(tx.view, site.id)?;
    let kinds: BTreeSet<_> = old.iter().map(|it| it.kind).chain(new.settings.iter().map(|it| it.kind)).collect();
    for number in kinds.into_iter().filter(|kind| *kind != SettingKind::SiteRules as i32) {
        let kind = SettingKind::try_from(number).ok().filter(|kind| *kind != SettingKind::Unspecified);
        let kind = kind.ok_or_else(|| refusal("the replica's release does not know one of its settings"))?;
        let wanted = new.settings.iter().find(|it| it.kind == number);
        setting::put(tx, &site.address, &tx.caller.clone(), kind, wanted.map(|it| it.document.clone()))?;
        let author = wanted.and_then(|it| it.author.clone());
        job::record(tx, &author.clone().unwrap_or_default(), site.id, kind, author.is_some());
        if let Some(default) = wanted.filter(|_| kind == SettingKind::Encryption && author.is_none()) {
            crate::core::work::encryption::adopt_default(tx, site.id, Some(&default.document))?;
        }
    }
    Ok(())
}

/// Deletes a link, or a replica that holds nothing. Any other replica is set aside.
pub(super) fn remove(tx: &mut Tx<'_>, path: &str) -> Result<(), CoreError> {
    let known = shared(tx.view, &Kind::Bucket.name(path))?.unwrap_or_default();
    let Some(row) = definition::bucket_row(tx.view, path)?.filter(|row| row.id == known.bucket_id) else {
        return Ok(());
    };
    if row.link.is_none() && known.hash != 0 && !row.site.is_some_and(|role| role.is_replica) {
        Err(refusal(format!("it is not a replica; `ozone site demote {path}` there makes it one")))
    } else if holds_nothing(tx.view, &row)? {
        bucket::delete(tx, &definition::address(path)?).map(drop)
    } else {
        set_aside(tx, Site::get(tx.view, BucketId(row.id))?)
    }
}

/// Removes the pair's rule from a bucket of the primary that has been excluded.
pub(super) fn stop(tx: &mut Tx<'_>, pair: &ClusterRow, path: &str) -> Result<(), CoreError> {
    let Some(row) = definition::bucket_row(tx.view, path)?.filter(|_| pair.excludes(path)) else { return Ok(()) };
    let mut site = Site::get(tx.view, BucketId(row.id))?;
    if site.role.has_rules && site.rules(tx.view)?.remote() == pair.remote {
        let address = site.address.clone();
        roles::set_rules(tx, &mut site, &address, None, None)?;
        site.save(tx)?;
    }
    Ok(())
}

/// Gives a bucket of the primary its rule when it is first shared, so that a later `stop` holds. Returns its ID.
pub(super) fn start(tx: &mut Tx<'_>, pair: &ClusterRow, path: &str) -> Result<u64, CoreError> {
    let Some(row) = definition::bucket_row(tx.view, path)? else { return Ok(0) };
    let is_known = shared(tx.view, &Kind::Bucket.name(path))?.is_some_and(|known| known.bucket_id == row.id);
    let mut site = Site::get(tx.view, BucketId(row.id))?;
    if !is_known && row.link.is_none() && !site.role.has_rules && !site.role.is_read_only() {
        let address = site.address.clone();
        let is_mirror = site.is_mirror();
        let interval_ms = Some(pair.interval_ms).filter(|ms| is_mirror && *ms != 0);
        let destination = format!("{}{path}", pair.remote);
        let rules = om::SiteRules::for_destination(&destination, &address.to_wire(), is_mirror, interval_ms);
        roles::set_rules(tx, &mut site, &address, Some(&rules), None)?;
        site.save(tx)?;
    } else if !is_known && row.link.is_none() && site.role.sends() && !site.is_mirror() {
        // The copies that it has sent so far have the replica's default owner and ACLs.
        roles::restart(tx, &mut site, Scan::Compare);
        site.save(tx)?;
    }
    Ok(row.id)
}

/// Returns the KMS keys that the default encryption of the shared buckets names, each with one of those buckets.
pub(crate) fn kms_keys(view: &dyn Read) -> Result<BTreeMap<String, Site>, CoreError> {
    let mut keys = BTreeMap::new();
    for site in Site::all(view)? {
        let row_key = tables::setting::key(site.id, SettingKind::Encryption);
        let default: Option<om::DefaultEncryption> = tables::get(view, tables::setting::TABLE, &row_key)?;
        if let Some(default) = default.filter(|default| default.algorithm == "aws:kms")
            && super::is_shared(view, &site.address, site.id)?
        {
            keys.entry(default.key).or_insert(site);
        }
    }
    Ok(keys)
}
