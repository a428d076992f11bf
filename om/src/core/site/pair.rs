//! The record that both buckets of a pair keep of each other: the partner, the position of its OM, and the time up to
//! which the destination is complete.
//!
//! ```text
//!   source                              destination
//!              ── DescribePair ──▶      describe
//!   plan       ── UpdatePair ────▶      update        only if the plan has news
//!   confirm
//! ```
//! A restored OM issues its positions again, but its timeline does not contain the one that its partner has stored.

use std::collections::BTreeSet;

use ozone_common::id::{BucketId, ClusterId};
use ozone_common::{Error, ErrorCode};
use ozone_consensus::timeline::Mark;
use ozone_kvstore::Read;
use ozone_proto::consensus::v1::LogMark;
use ozone_proto::om::v1::{self as om, SettingKind};

use super::digests::Hash;
use super::roles::{self, Scan};
use super::{Site, rounds, status};
use crate::core::CoreError;
use crate::core::buckets::setting;
use crate::core::transaction::Tx;
use crate::tables::bucket::Versioning;
use crate::tables::encode;
use crate::tables::marks::TIMELINE;
use crate::tables::site::{self, PairRow};

/// The time after which a pair is updated even without news, so that the destination sees that its source is alive.
const REFRESH_MS: u64 = 30_000;

/// The settings that applications notice after a failover.
const SETTINGS: [(SettingKind, &str); 10] = [
    (SettingKind::Acl, "ACL"),
    (SettingKind::Cors, "CORS"),
    (SettingKind::Encryption, "encryption"),
    (SettingKind::Lifecycle, "lifecycle"),
    (SettingKind::Logging, "logging"),
    (SettingKind::Notification, "notifications"),
    (SettingKind::OwnershipControls, "ownership controls"),
    (SettingKind::Policy, "policy"),
    (SettingKind::PublicAccessBlock, "public access block"),
    (SettingKind::Website, "website"),
];

/// Returns how many rollbacks the OM has accepted.
pub(super) fn recovery(tx: &Tx<'_>) -> Result<u64, CoreError> {
    Ok(TIMELINE.head(tx.view)?.recovery)
}

/// Refuses a source without a pair that was restored since its rules were set. Its destination keeps no record that
/// would show whether it is newer.
pub(crate) fn require_unrestored(view: &dyn Read, site: &Site) -> Result<(), CoreError> {
    let recovery = TIMELINE.head(view)?.recovery;
    if site.state.rules_recovery.is_some_and(|known| known != recovery) {
        return Err(refusal(
            "this site was restored, and the destination may have newer data; get that with `ozone s3 import`, and \
             then set the rule again",
        ));
    }
    Ok(())
}

/// Returns whether this OM has lost nothing up to `mark`. Unlike for the SCM, an accepted rollback is still a loss.
pub(crate) fn has_history(view: &dyn Read, mark: Option<LogMark>) -> Result<bool, CoreError> {
    let mark = Mark::from(mark);
    Ok(mark.sequence == 0 || mark.recovery == TIMELINE.head(view)?.recovery && TIMELINE.contains(view, mark)?)
}

fn settings(view: &dyn Read, site: &Site) -> Result<Vec<(String, u64)>, CoreError> {
    let bucket = &site.bucket;
    let mut documents = vec![
        ("owner", bucket.owner.clone().into_bytes()),
        ("native ACL", bucket.acl.iter().flat_map(encode).collect()),
        ("tags", bucket.tags.iter().flat_map(encode).collect()),
        ("default retention", bucket.lock.iter().flat_map(encode).collect()),
        ("quota", [bucket.quota_bytes, bucket.quota_names].map(u64::to_be_bytes).concat()),
        ("POSIX permissions", vec![bucket.posix_permissions.into()]),
    ];
    documents.extend(bucket.ranger.as_ref().map(|binding| ("Ranger binding", encode(binding).into())));
    for om::Setting { kind, document } in setting::all(view, site.id)? {
        let name = SETTINGS.iter().find(|(known, _)| *known as i32 == kind).map(|(_, name)| *name);
        documents.extend(name.zip(document.map(Vec::from)));
    }
    Ok(documents.into_iter().map(|(name, document)| (name.to_owned(), Hash::new().bytes(document).value())).collect())
}

impl Site {
    /// Returns the bucket as its partner stores it.
    pub fn as_partner(&self, cluster: ClusterId) -> om::SitePartner {
        om::SitePartner {
            cluster: cluster.to_string(),
            bucket: Some(self.address.to_wire()),
            bucket_id: self.bucket.id,
            created_ms: self.bucket.created_ms,
            owner: self.bucket.owner.clone(),
        }
    }

    /// Returns whether the bucket has a partner to which it has sent, or is about to send.
    pub fn is_paired_source(&self) -> bool {
        self.state.pair.as_ref().is_some_and(|pair| pair.is_source)
    }

    /// Returns whether the destination has yet to learn that it has all changes.
    pub fn is_unconfirmed(&self) -> bool {
        let state = &self.state;
        state.pair.as_ref().filter(|pair| pair.is_source && self.role.sends()).is_some_and(|pair| {
            pair.progress.complete_ms < state.changed_ms.max(state.scanned_ms).max(1)
                || pair.progress.is_final != self.role.is_replica
        })
    }
}

/// Describes a destination to its source, which has stored the position `seen` of this OM.
pub(crate) fn describe(
    view: &dyn Read,
    site: &Site,
    own: om::SitePartner,
    seen: Option<LogMark>,
) -> Result<om::PairState, CoreError> {
    let pair = site.state.pair.as_ref();
    Ok(om::PairState {
        own: Some(own),
        mark: TIMELINE.head(view)?.into(),
        has_history: has_history(view, seen)?,
        partner: pair.map(|pair| pair.partner.clone()),
        partner_mark: pair.and_then(|pair| pair.mark),
        is_complete: pair.is_some_and(|pair| !pair.is_source && pair.progress.complete_ms != 0),
        accepts_any: pair.is_some_and(|pair| pair.accepts_any),
        copies_changed: pair.map_or(0, |pair| pair.copies_changed),
        is_mirror: site.is_mirror(),
        is_versioned: site.bucket.versioning() == Versioning::Enabled,
        has_lock: site.bucket.lock.is_some(),
        settings: settings(view, site)?.into_iter().collect(),
        has_lost_data: false,
        needs_round: rounds::retains_plaintext(view, site)?,
    })
}

/// Returns why a bucket in O3 cannot be the destination of `site`, which is in `cluster`.
pub(crate) fn obstacle(
    site: &Site,
    cluster: ClusterId,
    peer: Option<om::SitePeer>,
    found: Option<&om::PairState>,
) -> Option<&'static str> {
    if let Some(reason) = found.and_then(|found| misfit(site, found)) {
        return Some(reason);
    }
    let peer = peer?;
    let role = peer.role.unwrap_or_default();
    // Clusters that one script sets up can give the same ID to two buckets in the same millisecond.
    let is_itself = match found.and_then(|found| found.own.as_ref()) {
        Some(destination) => destination.is_same(&site.as_partner(cluster)),
        None => (peer.bucket_id, peer.created_ms) == (site.bucket.id, site.bucket.created_ms),
    };
    if is_itself {
        Some("it is this bucket itself, which would be a loop")
    } else if role.is_replica || role.receives() && !site.is_mirror() {
        None
    } else if role.sends() {
        Some("it is a primary with a rule of its own, which could form a loop; run `ozone site demote` there")
    } else {
        Some("it is not a replica; run `ozone site demote` there")
    }
}

/// Returns why the destination cannot store the source's data, if it cannot.
fn misfit(site: &Site, found: &om::PairState) -> Option<&'static str> {
    match (site.is_mirror(), found.is_mirror) {
        (true, false) => Some("a mirror needs a bucket with directories"),
        (false, true) => Some("it has directories, and the source has none"),
        (false, false) if !found.is_versioned => Some("its versioning is not enabled"),
        _ if site.bucket.lock.is_some() && !found.has_lock => Some("it has no object lock, which the source has"),
        _ => None,
    }
}

/// Returns why the destination does not take `own` as its source, if it has another partner.
pub(crate) fn taken(own: &om::SitePartner, found: &om::PairState) -> Option<String> {
    let other = found.partner.as_ref().filter(|partner| !partner.is_same(own) && !found.accepts_any)?;
    let path = other.path();
    let cluster = &other.cluster;
    Some(format!(
        "it is paired with {path} of cluster {cluster}; `ozone site demote --force` there accepts this bucket instead"
    ))
}

/// What a source does after it has seen its destination.
pub(crate) struct Plan {
    /// The request for the destination, unless nothing is new.
    pub update: Option<om::UpdatePair>,
    /// The scan that starts once the destination has taken the update.
    pub scan: Option<Scan>,
    /// Whether clients have changed copies since the last comparison.
    pub has_changed_copies: bool,
}

fn refusal(reason: impl Into<String>) -> CoreError {
    Error::new(ErrorCode::InvalidBucketState, reason.into()).into()
}

/// Decides whether the source `own` may send to the destination `found`, and returns the scan that this needs.
fn required_scan(
    view: &dyn Read,
    site: &Site,
    own: &om::SitePartner,
    found: &om::PairState,
    is_replica: bool,
) -> Result<Option<Scan>, CoreError> {
    let destination = found.own.clone().unwrap_or_default();
    if let Some(reason) = taken(own, found) {
        return Err(refusal(reason));
    }
    let is_mutual = found.partner.as_ref().is_some_and(|partner| partner.is_same(own));
    if is_mutual && !has_history(view, found.partner_mark)? {
        let reason = "this site was restored, and the other one may have newer data; promote that, or run \
                      `ozone site demote --force` there to continue from this one";
        // A comparison would undo the newer changes.
        return if found.accepts_any { Ok(Some(Scan::Missing)) } else { Err(refusal(reason)) };
    }
    Ok(match &site.state.pair {
        Some(pair) if !pair.partner.is_same(&destination) => {
            // Anyone may have taken the name, and the copies would bury what she writes.
            if !is_replica {
                return Err(refusal(
                    "it has replaced the paired bucket; run `ozone site demote` there, or set the rule again",
                ));
            }
            Some(Scan::Compare)
        }
        // Whoever may write to a bucket can name any partner for it, and a promotion then makes that an admin's rule.
        Some(PairRow { mark: Some(_), .. }) if !is_mutual && !is_replica && site.role.epoch != 0 => {
            return Err(refusal(
                "it does not know this bucket as its partner; run `ozone site demote` there to accept it",
            ));
        }
        Some(PairRow { mark: Some(_), .. }) if !found.has_history => Some(Scan::Exact),
        Some(PairRow { mark: Some(_), .. }) if is_mutual => None,
        // The rule was removed and set again, and nothing has recorded what was erased in between.
        _ if is_mutual && found.is_complete => Some(Scan::Exact),
        _ => Some(Scan::Missing),
    })
}

/// Plans the source's reaction to `found`. `now_ms` must precede the read of `view`.
///
/// # Errors
/// `InvalidBucketState` with the reason if the source must not send.
pub(crate) fn plan(
    view: &dyn Read,
    site: &Site,
    own: om::SitePartner,
    (found, is_replica): (&om::PairState, bool),
    now_ms: u64,
) -> Result<Plan, CoreError> {
    let scan = required_scan(view, site, &own, found, is_replica)?;
    let old = site.state.pair.clone().unwrap_or_default();
    let rules = site.rules(view)?;
    // No step of a scan precedes the first check of its revision.
    let begins_comparison = site.state.scan_compares && site.state.scan_cursor.as_ref().is_some_and(|it| it.is_empty());
    let copies_compared =
        if scan.is_some() || begins_comparison { found.copies_changed } else { old.progress.copies_compared };
    let has_changed_copies = copies_compared != found.copies_changed;
    let backlog = status::backlog(view, site, now_ms)?;
    let is_intact = scan.is_none() && !has_changed_copies;
    let hashes = settings(view, site)?;
    let progress = om::SiteProgress {
        complete_ms: if is_intact { backlog.complete_ms.max(old.progress.complete_ms) } else { 0 },
        is_final: is_intact && site.role.is_replica && backlog.is_empty,
        kept_keys: site.state.kept,
        interval_ms: rules.interval_ms,
        sends_deletes: rules.sends_deletes(),
        differing_settings: differing(&hashes, found),
        copies_compared,
    };
    let has_news = progress != om::SiteProgress { complete_ms: progress.complete_ms, ..old.progress.clone() }
        || [found.is_complete, old.progress.complete_ms != 0].contains(&(progress.complete_ms == 0))
        || progress.complete_ms != old.progress.complete_ms && site.is_unconfirmed();
    let is_due = scan.is_some() || has_news || found.accepts_any || now_ms.abs_diff(old.since_ms) >= REFRESH_MS;
    let update = om::UpdatePair {
        source: Some(own),
        mark: TIMELINE.head(view)?.into(),
        replaces: found.partner_mark,
        seen: old.mark,
        progress: Some(progress),
    };
    Ok(Plan { update: is_due.then_some(update), scan, has_changed_copies })
}

/// Returns the settings that differ. A name that only the other site has counts only if this release knows it.
fn differing(own: &[(String, u64)], other: &om::PairState) -> Vec<String> {
    let known: BTreeSet<&str> = own.iter().map(|(name, _)| &**name).chain(SETTINGS.map(|(_, name)| name)).collect();
    let hash = |name: &str| own.iter().find(|(own, _)| own == name).map(|(_, hash)| hash);
    known.into_iter().filter(|name| hash(name) != other.settings.get(*name)).map(str::to_owned).collect()
}

/// Stores what the source reports, in its destination.
pub(super) fn update(tx: &mut Tx<'_>, site: &mut Site, request: &om::UpdatePair) -> Result<(), CoreError> {
    let source = request.source.clone().unwrap_or_default();
    let same = site.state.pair.clone().filter(|pair| pair.partner.is_same(&source));
    let Some(mut progress) = request.progress.clone() else {
        // A replica keeps its partner, and so reports that it falls behind.
        if same.is_some() && site.role.receives() && !site.role.is_replica {
            site.state.pair = None;
        }
        return Ok(());
    };
    if !site.role.is_replica && (site.is_mirror() || !site.role.receives()) {
        return site.refuse("is not a replica");
    }
    roles::require_history(site)?;
    if site.state.pair.as_ref().is_some_and(|old| old.mark != request.replaces || same.is_none() && !old.accepts_any) {
        return site.refuse("has been updated by another source in the meantime");
    }
    // A restored mirror has no snapshot in common with its source any more.
    site.state.mirror.accepts_any |= site.is_mirror() && same.is_some() && !has_history(tx.view, request.seen)?;
    // The address by which this site has reached its partner may be a link.
    let bucket = same.as_ref().map_or(source.bucket.clone(), |old| old.partner.bucket.clone());
    let received = same.filter(|old| !old.is_source);
    let copies_changed = received.as_ref().map_or(0, |old| old.copies_changed);
    if copies_changed > progress.copies_compared {
        progress.complete_ms = 0;
        progress.is_final = false;
    }
    let since_ms = received.filter(|old| old.progress.complete_ms == 0).map_or(tx.stamp.now_ms, |old| old.since_ms);
    let partner = om::SitePartner { bucket, ..source };
    let pair = PairRow {
        partner,
        mark: Some(request.mark.unwrap_or_default()),
        progress,
        since_ms,
        copies_changed,
        ..PairRow::default()
    };
    site.state.pair = Some(pair);
    (site.state.is_repair_due, site.state.repair_failure) = Default::default();
    // The position that the source stores next must cover all that it has sent.
    Ok(TIMELINE.advance(tx.view, tx.stamp, &mut tx.batch)?)
}

/// An update that the destination has taken.
#[derive(Clone, Debug)]
pub struct Confirmation {
    pub(crate) found: om::PairState,
    pub(crate) progress: om::SiteProgress,
    pub(crate) scan: Option<Scan>,
}

/// Stores an update in the source.
pub(super) fn confirm(tx: &Tx<'_>, site: &mut Site, Confirmation { found, progress, scan }: &Confirmation) {
    let partner = found.own.clone().unwrap_or_default();
    site.state.peer_created_ms = partner.created_ms;
    site.state.mirror.is_due |= found.needs_round && site.is_mirror() && site.state.mirror.outgoing.is_none();
    if *scan == Some(Scan::Missing) && site.state.pair.as_ref().is_some_and(|old| old.mark.is_some()) {
        // The destination may be newer, whatever an earlier resync has assumed.
        site.state.scan_cursor = None;
    }
    site.state.pair = Some(PairRow {
        partner,
        mark: found.mark,
        is_source: true,
        progress: progress.clone(),
        since_ms: tx.stamp.now_ms,
        ..PairRow::default()
    });
    if let Some(scan) = scan {
        site.state.scan_erases = false;
        roles::restart(tx, site, *scan);
    }
}

/// Records that a client has overwritten, changed or deleted a copy in a destination that takes ordinary writes.
pub(super) fn note_changed_copy(tx: &mut Tx<'_>, id: BucketId) -> Result<(), CoreError> {
    let mut state = site::get(tx.view, id)?;
    let Some(pair) = &mut state.pair else { return Ok(()) };
    if std::mem::take(&mut pair.progress.complete_ms) != 0 {
        pair.since_ms = tx.stamp.now_ms;
    }
    pair.copies_changed = tx.stamp.sequence;
    pair.progress.is_final = false;
    tx.batch.put(site::TABLE, site::key(id), encode(&state));
    Ok(())
}
