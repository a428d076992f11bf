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

use super::{Site, queue, remotes, rounds};
use crate::core::CoreError;
use crate::core::buckets::setting;
use crate::core::command::{AclTarget, Address, Caller, Command};
use crate::core::transaction::{Tx, bucket_address};
use crate::tables::bucket::Versioning;
use crate::tables::site::MirrorRow;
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
    pub fn of(command: &Command, caller: &Caller) -> Self {
        use Command as C;
        match command {
            C::CommitKey(_)
            | C::DeleteKey(_)
            | C::DeleteKeys { .. }
            | C::InitiateUpload(_)
            | C::CommitPart(_)
            | C::CompleteUpload(_)
            | C::SetMeta(_)
            | C::ChangeAcl { object: AclTarget::Key(..), .. }
            | C::CreateDirectory { .. }
            | C::Rename(_)
            | C::DeletePath { .. }
            | C::SetAttributes(_)
            | C::OpenFile(_)
            | C::SyncFile(_)
            | C::ResumeFile { .. }
            | C::SetStorage(_)
            | C::ConcatFiles(_) => match caller.is_other_site {
                true => Self::OtherSite,
                false => Self::Client,
            },
            // A user's copy may have other bytes.
            C::RewriteKey(_) if !caller.admin => Self::Client,
            C::Site(_) => Self::Mirror,
            _ => Self::Maintenance,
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

pub(super) fn set_rules(
    tx: &mut Tx<'_>,
    site: &mut Site,
    address: &Address,
    rules: Option<&om::SiteRules>,
    peer: Option<om::SitePeer>,
) -> Result<(), CoreError> {
    let (caller, old) = (tx.caller.clone(), site.rules(tx.view)?);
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
    check_rules(tx, site, rules)?;
    if let Some(om::SiteRole { epoch, .. }) = peer.and_then(|peer| peer.role).filter(|role| role.epoch != 0) {
        site.role.epoch = site.role.epoch.max(epoch.saturating_add(1));
    }
    site.role.has_rules = true;
    if old != (om::SiteRules { interval_ms: old.interval_ms, ..rules.clone() }) {
        site.state.peer_created_ms = peer.map_or(0, |peer| peer.created_ms);
        restart(tx, site, true);
    }
    Ok(())
}

/// Discards what the bucket has yet to send. A replica keeps the snapshots from which its source continues.
fn stop(tx: &mut Tx<'_>, site: &mut Site) {
    if std::mem::take(&mut site.role.has_rules) {
        queue::clear(tx, site);
    }
    if !site.role.is_read_only() {
        let MirrorRow { writer, kept, .. } = std::mem::take(&mut site.state.mirror);
        site.state.mirror = MirrorRow { writer, kept, ..MirrorRow::default() };
    }
}

fn require_history(site: &Site) -> Result<(), CoreError> {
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

fn check_rules(tx: &Tx<'_>, site: &Site, rules: &om::SiteRules) -> Result<(), CoreError> {
    require_history(site)?;
    match (site.is_mirror(), rules.interval_ms) {
        (true, 0) => return site.refuse("has directories, so it needs a schedule; use `ozone site replicate`"),
        (false, 1..) => return site.refuse("has no directories, so it is replicated continuously, without a schedule"),
        _ => {}
    }
    let (remote, address) = (remotes::get(tx.view, rules.remote())?.remote, &site.address);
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
        if other.rules(tx.view)?.destination == rules.destination
            && other.remote(tx.view)?.0.remote.endpoint == remote.endpoint
        {
            return site.refuse(format_args!("cannot share the destination `{}` with another", rules.destination));
        }
    }
    Ok(())
}

/// Has the destination checked for missing data. If `compares`, it is also checked for other metadata.
pub(super) fn restart(tx: &Tx<'_>, site: &mut Site, compares: bool) {
    let (is_mirror, state) = (site.is_mirror(), &mut site.state);
    state.revision = tx.stamp.sequence;
    if is_mirror {
        (state.mirror.is_due, state.mirror.failure) = (true, Default::default());
        state.mirror.is_full_due |= compares;
    } else {
        state.scan_compares = compares || state.scan_compares && state.scan_cursor.is_some();
        state.scan_cursor = Some(Bytes::new());
    }
}

/// Returns whether [`note_peer`] would change something.
pub(crate) fn is_news(site: &Site, peer: om::SitePeer) -> bool {
    peer.role.unwrap_or_default().epoch > site.role.peer_epoch || peer.created_ms != site.state.peer_created_ms
}

pub(super) fn note_peer(tx: &Tx<'_>, site: &mut Site, peer: om::SitePeer) {
    site.role.peer_epoch = site.role.peer_epoch.max(peer.role.unwrap_or_default().epoch);
    let known = std::mem::replace(&mut site.state.peer_created_ms, peer.created_ms);
    if known != 0 && known != peer.created_ms {
        restart(tx, site, true);
    }
}

pub(super) fn change(tx: &mut Tx<'_>, site: &mut Site, change: &Change) -> Result<(), CoreError> {
    match change {
        Change::Promote(request) => promote(tx, site, request),
        Change::Demote(request) => demote(tx, site, request),
        Change::Resync(_) if site.role.sends() => {
            restart(tx, site, true);
            Ok(())
        }
        Change::Resync(_) => site.refuse("sends nothing; run this on its primary"),
    }
}

fn promote(tx: &mut Tx<'_>, site: &mut Site, Promote { rules, force }: &Promote) -> Result<(), CoreError> {
    require_history(site)?;
    if site.role.is_fenced() && !force {
        return site.refuse("is fenced, and lacks the changes of the other site; demote it first, or use --force");
    }
    if let Some(rules) = rules {
        check_rules(tx, site, rules)?;
    }
    // ORDER: the snapshot comes first, because it writes the bucket's row as it was before this command.
    site.role.is_replica = rounds::interrupt(tx, site, *force)?;
    if let Some(rules) = rules {
        setting::put(tx, &site.address, &tx.caller.clone(), SettingKind::SiteRules, Some(encode(rules)))?;
        (site.role.has_rules, site.state.peer_created_ms) = (true, 0);
    }
    // The time orders two promotions if neither site has heard of the other's.
    site.role.epoch = site.role.epoch.max(site.role.peer_epoch).saturating_add(1).max(tx.stamp.now_ms);
    if site.role.has_rules {
        // The other site may have lost data. A comparison would overwrite the tags and locks that it has not sent.
        restart(tx, site, false);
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
    site.role.is_replica = true;
    site.state.mirror.accepts_any = *force;
    if !writer.is_empty() {
        site.state.mirror.writer.clone_from(writer);
    }
    Ok(())
}
