//! Sets a bucket's rules and role, and refuses the writes that its role forbids.
//!
//! ```text
//!   primary ── demote ─────────────────────────────────────────▶ replica ── promote ──▶ primary
//!      └── its destination has a later epoch ──▶ fenced ── demote ──┘
//! ```

use bytes::Bytes;
use ozone_common::id::BucketId;
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::Read;
use ozone_proto::om::v1::change_site::{Change, Demote, Promote};
use ozone_proto::om::v1::{self as om, SettingKind};
use ozone_proto::site::PAIR_USER;

use super::{Site, pair, queue, remotes, rounds};
use crate::core::buckets::setting;
use crate::core::command::{Address, Caller, Writes};
use crate::core::transaction::{Tx, bucket_address};
use crate::core::{CoreError, cluster_pair};
use crate::tables::bucket::Versioning;
use crate::tables::site::{MirrorRow, PairRow};
use crate::tables::{encode, open};

/// For whom a command changes keys.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Writer {
    /// The command changes nothing that another site must follow, except by expiry.
    #[default]
    Maintenance,
    Client,
    /// Another site copies a version through S3.
    OtherSite,
    /// A command of site replication itself. It copies a tree exactly, so it has no side effects on directories.
    Mirror,
}

impl Writer {
    pub fn of(writes: Writes, caller: &Caller) -> Self {
        match writes {
            Writes::Keys if caller.is_other_site => Self::OtherSite,
            Writes::Keys => Self::Client,
            Writes::Copy if !caller.admin => Self::Client,
            Writes::Mirror => Self::Mirror,
            Writes::Copy | Writes::Maintenance => Self::Maintenance,
        }
    }
}

impl Tx<'_> {
    /// Checks that a bucket with this role takes the command's writes.
    pub fn check_role(&mut self, id: BucketId, role: om::SiteRole) -> Result<(), CoreError> {
        let writer = self.writer;
        let reason = match writer {
            Writer::Client if role.is_replica => "is a replica; write to its primary, or run `ozone site promote`",
            Writer::Client if role.is_superseded() => "is fenced, because its replica was promoted; write there",
            Writer::OtherSite if !role.receives() => "is a primary, so it takes no other site's changes",
            Writer::OtherSite if self.has_directories(id)? => "is a mirror, so it takes no single objects",
            _ => return Ok(()),
        };
        let name = bucket_address(self.view, id)?.map(|address| address.to_string()).unwrap_or_default();
        Err(Error::new(ErrorCode::InvalidBucketState, format!("bucket `{name}` {reason}")).into())
    }
}

/// A bucket in O3 that new rules name.
#[derive(Clone, Debug)]
pub struct Destination {
    pub(crate) peer: om::SitePeer,
    /// Absent if it cannot become the partner.
    pub(crate) partner: Option<om::SitePartner>,
}

/// What a scan looks for. Each includes the earlier ones.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Scan {
    /// Versions that the destination lacks.
    Missing,
    /// Other tags and locks.
    Compare,
    /// Versions that the source has erased. Only a source that has lost nothing can tell them from newer ones.
    Exact,
}

pub(in crate::core) fn set_rules(
    tx: &mut Tx<'_>,
    site: &mut Site,
    address: &Address,
    rules: Option<&om::SiteRules>,
    destination: Option<&Destination>,
) -> Result<(), CoreError> {
    let caller = tx.caller.clone();
    let old = site.rules(tx.view)?;
    caller.require_owner(&site.bucket.owner, format_args!("bucket `{address}`"))?;
    if site.is_mirror() && !caller.admin && (rules.is_some() || site.bucket.site.is_some()) {
        let text = format!("bucket `{address}` has directories, which only admins mirror, with `ozone site replicate`");
        return Err(Error::new(ErrorCode::PermissionDenied, text).into());
    }
    if rules.is_none() && site.role.is_read_only() && site.role.has_rules && !caller.admin {
        return site.refuse("is not the primary, so only an admin can remove its rules and forget unsent changes");
    }
    setting::put(tx, address, &caller, SettingKind::SiteRules, rules.map(encode))?;
    let Some(rules) = rules else {
        stop(tx, site);
        return Ok(());
    };
    if site.role.is_read_only() {
        return site.refuse("is not the primary, so a rule would form a loop; see `ozone site promote --replicate-to`");
    }
    let peer = destination.map(|destination| destination.peer);
    check_rules(tx, site, rules, peer.map(|peer| (peer.bucket_id, peer.created_ms)))?;
    if let Some(om::SiteRole { epoch, .. }) = peer.and_then(|peer| peer.role).filter(|role| role.epoch != 0) {
        site.role.epoch = site.role.epoch.max(epoch.saturating_add(1));
    }
    site.role.has_rules = true;
    site.state.rules_recovery = Some(pair::recovery(tx)?);
    let partner = destination.and_then(|destination| destination.partner.clone());
    let known = site.state.pair.take();
    let is_same = |pair: &PairRow| partner.as_ref().is_some_and(|partner| partner.is_same(&pair.partner));
    let has_changed = old != (om::SiteRules { interval_ms: old.interval_ms, ..rules.clone() })
        || known.as_ref().is_some_and(|pair| !is_same(pair))
        || partner.as_ref().is_some_and(|partner| partner.created_ms != site.state.peer_created_ms);
    let known = known.filter(is_same).unwrap_or_default();
    site.state.pair = partner.map(|partner| PairRow { partner, ..known });
    if has_changed {
        site.state.peer_created_ms = peer.map_or(0, |peer| peer.created_ms);
        site.state.pair = site.state.pair.take().map(as_new_source);
        restart(tx, site, Scan::Compare);
    } else if let Some(pair) = &mut site.state.pair {
        pair.is_source = true;
    }
    Ok(())
}

/// Returns the pair of a source whose destination is not known to be complete.
fn as_new_source(PairRow { partner, mark, .. }: PairRow) -> PairRow {
    PairRow { partner, mark, is_source: true, ..PairRow::default() }
}

/// Discards what the bucket has yet to send. A replica keeps its partner, and the snapshots from which its source
/// continues.
fn stop(tx: &mut Tx<'_>, site: &mut Site) {
    if std::mem::take(&mut site.role.has_rules) {
        queue::clear(tx, site);
    }
    if !site.role.is_read_only() {
        let MirrorRow { writer, kept, .. } = std::mem::take(&mut site.state.mirror);
        site.state.mirror = MirrorRow { writer, kept, ..MirrorRow::default() };
        site.state.pair = None;
    }
}

/// Ends all replication of a bucket.
pub(in crate::core) fn leave(tx: &mut Tx<'_>, site: &mut Site) {
    queue::clear(tx, site);
    (site.role, site.state) = Default::default();
}

pub(super) fn require_history(site: &Site) -> Result<(), CoreError> {
    if !site.is_mirror() && site.bucket.versioning() != Versioning::Enabled {
        return site.refuse("needs versioning for site replication; enable it first");
    }
    Ok(())
}

/// Returns whether an admin has let the owner of a bucket name `remote`.
pub(crate) fn is_allowed(remote: &om::Remote, address: &Address) -> bool {
    let paths = [format!("/{}", address.volume), format!("/{}/{}", address.volume, address.bucket)];
    paths.iter().any(|path| remote.allowed.contains(path))
}

/// `identity` is the ID and the creation time of a destination in O3. Both are 0 before it has been checked.
fn check_rules(tx: &Tx<'_>, site: &Site, rules: &om::SiteRules, identity: Option<(u64, u64)>) -> Result<(), CoreError> {
    require_history(site)?;
    let names_volume = !site.is_mirror() && !rules.destination_address().volume.is_empty();
    if names_volume && !tx.caller.admin {
        return Err(
            Error::new(ErrorCode::PermissionDenied, "only an admin may name the volume of a destination").into()
        );
    }
    match (site.is_mirror(), rules.interval_ms) {
        (true, 0) => return site.refuse("has directories, so it needs a schedule; use `ozone site replicate`"),
        (false, 1..) => return site.refuse("has no directories, so it is replicated continuously, without a schedule"),
        _ => {}
    }
    let remote = remotes::get(tx.view, rules.remote())?.remote;
    let address = &site.address;
    if !tx.caller.admin && !is_allowed(&remote, address) {
        let text = format!("no admin has allowed remote `{}` for bucket `{address}`", remote.name);
        return Err(Error::new(ErrorCode::PermissionDenied, text).into());
    }
    // An admin allows the remote's key for the bucket, not for each user whom its policy admits.
    if !tx.caller.admin && !tx.caller.is(&site.bucket.owner) {
        let text = format!("only an admin or the owner of bucket `{address}` may replicate it");
        return Err(Error::new(ErrorCode::PermissionDenied, text).into());
    }
    // All users of a remote share its key, so only this keeps them out of each other's copies.
    for other in Site::all(tx.view)?.iter().filter(|other| other.id != site.id && other.role.has_rules) {
        let has_same_name = other.rules(tx.view)?.destination == rules.destination;
        let is_same = match (identity, &other.state.pair) {
            // The rules are checked again with the destination's description.
            (Some((0, 0)), _) => false,
            // Tenants have buckets of the same name, and a link gives a bucket another.
            (Some(identity), Some(pair)) => identity == (pair.partner.bucket_id, pair.partner.created_ms),
            (Some((_, created_ms)), None) => has_same_name && [0, created_ms].contains(&other.state.peer_created_ms),
            (None, _) => has_same_name,
        };
        if is_same && other.remote(tx.view)?.0.remote.endpoint == remote.endpoint {
            return site.refuse(format_args!("cannot share the destination `{}` with another", rules.destination));
        }
    }
    Ok(())
}

/// Starts a scan, which takes over the job of an unfinished one. A mirror starts a round.
pub(in crate::core) fn restart(tx: &Tx<'_>, site: &mut Site, scan: Scan) {
    let is_mirror = site.is_mirror();
    let state = &mut site.state;
    state.revision = tx.stamp.sequence;
    state.scanned_ms = tx.stamp.now_ms;
    if is_mirror {
        state.mirror.is_due = true;
        state.mirror.failure = Default::default();
        state.mirror.is_full_due |= scan >= Scan::Compare;
    } else {
        let is_scanning = state.scan_cursor.replace(Bytes::new()).is_some();
        state.scan_compares = scan >= Scan::Compare || state.scan_compares && is_scanning;
        let is_paired = state.pair.as_ref().is_some_and(|pair| pair.mark.is_some());
        state.scan_erases = is_paired && (scan == Scan::Exact || state.scan_erases && is_scanning);
    }
}

/// Returns whether [`note_peer`] would change something.
pub(crate) fn is_news(site: &Site, peer: om::SitePeer) -> bool {
    peer.role.unwrap_or_default().epoch > site.role.peer_epoch
        || site.state.pair.is_none() && peer.created_ms != site.state.peer_created_ms
}

pub(super) fn note_peer(tx: &Tx<'_>, site: &mut Site, peer: om::SitePeer) {
    site.role.peer_epoch = site.role.peer_epoch.max(peer.role.unwrap_or_default().epoch);
    // A pair notices a replaced destination by itself.
    if site.state.pair.is_some() {
        return;
    }
    let known = std::mem::replace(&mut site.state.peer_created_ms, peer.created_ms);
    if known != 0 && known != peer.created_ms {
        restart(tx, site, Scan::Compare);
    }
}

pub(super) fn change(tx: &mut Tx<'_>, site: &mut Site, change: &Change) -> Result<(), CoreError> {
    match change {
        Change::Promote(request) => promote(tx, site, request),
        Change::Demote(request) => demote(tx, site, request),
        Change::Resync(_) if site.role.sends() => {
            restart(tx, site, Scan::Exact);
            site.state.is_repair_due = site.is_paired_source();
            site.state.repair_failure = String::new();
            Ok(())
        }
        Change::Resync(_) => site.refuse("sends nothing; run this on its primary"),
        Change::Pair(_) => site.refuse("is no cluster, and is paired by its rules"),
    }
}

fn promote(tx: &mut Tx<'_>, site: &mut Site, Promote { rules, force }: &Promote) -> Result<(), CoreError> {
    require_history(site)?;
    if site.role.is_fenced() && !force {
        return site.refuse("is fenced, and lacks the changes of the other site; demote it first, or use --force");
    }
    let is_incomplete = |pair: &PairRow| match pair.is_source {
        true => site.role.is_superseded(),
        false => pair.progress.complete_ms == 0,
    };
    if let Some(pair) = site.state.pair.as_ref().filter(|pair| is_incomplete(pair) && !force) {
        let source = pair.partner.path();
        return site
            .refuse(format_args!("is an incomplete copy of {source}, so data is missing; --force accepts that"));
    }
    let takes_over = site.role.is_superseded() || !site.is_paired_source();
    let new_rules = rules.clone().map_or_else(|| site.rules(tx.view), Ok)?;
    let has_rules = rules.is_some() || site.role.has_rules;
    let pair = site.state.pair.take().filter(|pair| !has_rules || new_rules.names(&pair.partner));
    site.state.pair = pair.map(|pair| if takes_over { as_new_source(pair) } else { pair });
    let identity = site.state.pair.as_ref().map(|pair| (pair.partner.bucket_id, pair.partner.created_ms));
    if let Some(rules) = rules {
        check_rules(tx, site, rules, identity)?;
    }
    // ORDER: the snapshot comes first, because it writes the bucket's row as it was before this command.
    site.role.is_replica = rounds::interrupt(tx, site, *force)?;
    if let Some(rules) = rules {
        setting::put(tx, &site.address, &tx.caller.clone(), SettingKind::SiteRules, Some(encode(rules)))?;
        site.role.has_rules = true;
        site.state.peer_created_ms = identity.unwrap_or_default().1;
    }
    // The time orders two promotions if neither site has heard of the other's.
    site.role.epoch = site.role.epoch.max(site.role.peer_epoch).saturating_add(1).max(tx.stamp.now_ms);
    if site.role.has_rules {
        site.state.rules_recovery = Some(pair::recovery(tx)?);
        // The other site may have lost data. A comparison would overwrite the tags and locks that it has not sent.
        if takes_over && site.state.pair.is_some() {
            // That includes one that this site had not finished when it was last the primary.
            site.state.scan_cursor = None;
        }
        restart(tx, site, Scan::Missing);
    }
    Ok(())
}

fn demote(tx: &Tx<'_>, site: &mut Site, Demote { writer, force }: &Demote) -> Result<(), CoreError> {
    require_history(site)?;
    if site.state.mirror.incoming.as_ref().is_some_and(|incoming| incoming.is_promoting) {
        return site.refuse("is being promoted; wait for that");
    } else if site.role.epoch != 0 && !site.role.has_rules && !site.role.is_read_only() && !force {
        return site
            .refuse("has no rule that sends its changes back; first run `ozone site replicate`, or use --force");
    }
    let mut files = tx.view.scan_prefix(open::TABLE, &site.bucket.id.to_be_bytes(), std::ops::Bound::Unbounded)?;
    if !force && !site.role.is_read_only() && files.next().transpose()?.is_some() {
        return site.refuse("has open files, whose writers would fail; stop them, or use --force");
    }
    if let Some(pair) = site.state.pair.as_mut().filter(|_| site.role.receives()) {
        pair.accepts_any = *force;
    }
    site.role.is_replica = true;
    site.state.mirror.accepts_any = *force;
    if !writer.is_empty() {
        site.state.mirror.writer.clone_from(writer);
    } else if site.state.mirror.writer.is_empty() && cluster_pair::is_shared(tx.view, &site.address, site.id)? {
        PAIR_USER.clone_into(&mut site.state.mirror.writer);
    }
    Ok(())
}
