//! Paired clusters: the *definitions* of the replica, which are its policies, groups, volumes, users, access keys and
//! buckets, follow those of the primary (docs/internals/site-replication.md).
//!
//! ```text
//!   definition   reads a name's definition and its hash
//!   follow       decides whether the replica takes a definition, and applies it
//!   bucket       applies the definition of a bucket
//!   roles        which cluster sends, and the status
//! ```
//! Both clusters store the hash that each name had when they last agreed on it. A name that differs from that hash has
//! been changed locally, and only an admin can have it replaced.

pub(crate) mod bucket;
pub(crate) mod definition;
pub(crate) mod follow;
#[cfg(test)]
mod model_test;
pub(crate) mod roles;

use bytes::Bytes;
use ozone_common::id::BucketId;
use ozone_common::name::VolumeName;
use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::Read;
use ozone_proto::om::v1::{self as om, om_response::Op};

use self::definition::Kind;
use crate::core::CoreError;
use crate::core::buckets::link;
use crate::core::command::{Address, Defined};
use crate::core::site::Site;
use crate::core::transaction::{Tx, empty_response};
use crate::migrate::records_origins;
use crate::tables::cluster_pair::{ClusterRow, shared};
use crate::tables::marks::TIMELINE;

/// The cluster that sends a step.
#[derive(Clone, Debug)]
pub struct Sender {
    pub(crate) cluster: String,
    pub(crate) epoch: u64,
}

/// A definition from the other cluster, with what this one adds.
#[derive(Clone, Debug)]
pub struct Received {
    /// It has no secret.
    pub(crate) definition: om::Definition,
    pub(crate) encrypted_secret: Bytes,
    /// The replication of a new bucket, and the number of OMs.
    pub(crate) placement: (Replication, u32),
    /// Whether the owner of a volume or bucket is an admin here, so that a namesake would gain nothing.
    pub(crate) is_admins: bool,
}

/// A command of the pair of clusters.
#[derive(Clone, Debug)]
pub enum ClusterCommand {
    /// Makes, changes or ends the pair, or changes the cluster's role in it.
    Change(om::change_site::Change),
    /// Records the epoch of the other cluster.
    NoteEpoch(u64),
    /// In the primary, records the ID of the other cluster during the first pass.
    NotePartner(String),
    /// In the replica, takes one step towards a definition.
    Follow(Sender, Box<Received>),
    /// In the replica, stores the end of a pass.
    Receive(Sender, Box<om::ClusterReport>),
    /// In the primary, records that the replica has a definition, and starts to replicate a new bucket.
    Confirm(om::DefinitionHash),
    /// In the primary, stores the end of a pass that began in this epoch, with the replica's reply to that.
    Finish(u64, Box<(om::ClusterReport, om::ClusterReply)>),
}

pub(crate) fn require(view: &dyn Read) -> Result<ClusterRow, CoreError> {
    ClusterRow::get(view)?.ok_or_else(|| refusal("the cluster is not paired; run `ozone site pair` there"))
}

fn refusal(reason: impl Into<String>) -> CoreError {
    Error::new(ErrorCode::PreconditionFailed, reason.into()).into()
}

pub(crate) fn run(tx: &mut Tx<'_>, command: ClusterCommand) -> Result<Op, CoreError> {
    match command {
        ClusterCommand::Change(change) => roles::change(tx, change)?,
        ClusterCommand::NoteEpoch(epoch) => {
            let mut pair = require(tx.view)?;
            pair.role.peer_epoch = pair.role.peer_epoch.max(epoch);
            pair.put(&mut tx.batch);
        }
        ClusterCommand::NotePartner(partner) => ClusterRow { partner, ..require(tx.view)? }.put(&mut tx.batch),
        ClusterCommand::Follow(sender, mut received) => {
            if !records_origins(tx.stamp.layout) {
                follow::drop_last_suspension(&mut received.definition);
            }
            let pair = roles::admit(tx.view, &sender)?;
            pair.put(&mut tx.batch);
            follow::apply(tx, &pair, &received)?;
        }
        ClusterCommand::Receive(sender, report) => {
            let pair = roles::admit(tx.view, &sender)?;
            let accepts_any = pair.accepts_any && !report.was_forced;
            ClusterRow { partner_mark: report.mark, accepts_any, report: *report, ..pair }.put(&mut tx.batch);
            // The position that the primary stores next must cover all that it has sent.
            TIMELINE.advance(tx.view, tx.stamp, &mut tx.batch)?;
        }
        ClusterCommand::Confirm(agreed) => follow::confirm(tx, &require(tx.view)?, &agreed)?,
        ClusterCommand::Finish(epoch, end) => {
            let pair = require(tx.view)?;
            let (report, om::ClusterReply { cluster, own_mark, .. }) = *end;
            if pair.role.has_rules && pair.role.epoch == epoch {
                ClusterRow { partner: cluster, partner_mark: own_mark, report, ..pair }.put(&mut tx.batch);
            }
        }
    }
    Ok(empty_response())
}

/// Refuses a new secret for a user whose keys follow the other cluster, whose revocations would not reach it.
pub(in crate::core) fn require_own_keys(view: &dyn Read, user: &str) -> Result<(), CoreError> {
    match ClusterRow::get(view)?.filter(|pair| pair.role.is_read_only()) {
        Some(pair) if follow::is_shared_user(view, user)? => {
            Err(refusal(format!("the keys of user `{user}` follow the cluster `{}`; create them there", pair.remote)))
        }
        _ => Ok(()),
    }
}

/// Returns whether both clusters have the bucket with this address and ID.
pub(crate) fn is_shared(view: &dyn Read, address: &Address, id: BucketId) -> Result<bool, CoreError> {
    Ok(shared(view, &Kind::Bucket.name(&address.to_wire().path()))?.is_some_and(|row| row.bucket_id == id.get()))
}

/// Returns whether a bucket is sent to its replica in the pair, so that the owners and ACLs of its versions follow.
pub(crate) fn sends_within_pair(view: &dyn Read, site: &Site) -> Result<bool, CoreError> {
    let Some(pair) = ClusterRow::get(view)? else { return Ok(false) };
    Ok(is_shared(view, &site.address, site.id)?
        && definition::stays_in_pair(site, &site.rules(view)?, (&pair.remote, &pair.partner)))
}

/// Refuses a user's change of a volume's or bucket's definition in a replica. It would not reach the primary, and
/// would keep the primary's changes from following.
fn check_local_change(tx: &Tx<'_>, pair: &ClusterRow, defined: Defined) -> Result<(), CoreError> {
    if !pair.role.is_read_only() || tx.caller.admin {
        return Ok(());
    }
    let is_shared_volume = |volume: &VolumeName| shared(tx.view, &Kind::Volume.name(volume.as_str()));
    let refuse = |what: String| {
        let text = format!("this cluster follows `{}`, so create and change the {what} there", pair.remote);
        Err(Error::new(ErrorCode::InvalidBucketState, text).into())
    };
    let address = match defined {
        Defined::Volume(volume) if is_shared_volume(&volume)?.is_some() => return refuse(format!("volume `{volume}`")),
        Defined::Cluster | Defined::Volume(_) => return Ok(()),
        Defined::Bucket(address) => address,
        Defined::BucketOrSource(address) => link::follow(tx.view, &address)?.0.unwrap_or(address),
    };
    let path = address.to_wire().path();
    let follows = shared(tx.view, &Kind::Bucket.name(&path))?.is_some()
        || is_shared_volume(&address.volume)?.is_some() && !follow::is_own_user(tx.view, &tx.caller.user)?;
    if follows && !pair.excludes(&path) { refuse(format!("bucket `{address}`")) } else { Ok(()) }
}

/// Has the next pass start at once, because this command has changed `defined`.
pub(crate) fn note_change(tx: &mut Tx<'_>, defined: Defined) -> Result<(), CoreError> {
    if let Some(pair) = ClusterRow::get(tx.view)?.filter(|_| !tx.batch.is_empty()) {
        check_local_change(tx, &pair, defined)?;
        ClusterRow { changed: tx.stamp.sequence, ..pair }.put(&mut tx.batch);
    }
    Ok(())
}
