//! Pairs two clusters, switches their roles, and describes the pair as if it were a bucket.

use ozone_common::Error;
use ozone_kvstore::Read;
use ozone_proto::om::v1::change_site::{Change, Pair};
use ozone_proto::om::v1::{self as om};
use ozone_proto::site::PAIR_USER;

use super::{Sender, definition, follow, refusal, require};
use crate::core::CoreError;
use crate::core::identity::{credentials, policy};
use crate::core::site::{Site, remotes};
use crate::core::transaction::Tx;
use crate::tables::cluster_pair::{self, ClusterRow};
use crate::tables::identity::{self, IdentityKind, IdentityRow};
use crate::tables::secret;

fn pair(tx: &mut Tx<'_>, request: Pair) -> Result<ClusterRow, CoreError> {
    let Pair { remote, is_replica, excluded, interval_ms, sends_deletes } = request;
    remotes::get(tx.view, &remote)?;
    let old = ClusterRow::get(tx.view)?;
    let user = identity::get(tx.view, IdentityKind::User, PAIR_USER)?;
    if let Some(old) = old.as_ref().filter(|old| old.remote != remote) {
        return Err(refusal(format!("the cluster is paired with `{}`; first run `ozone site unpair`", old.remote)));
    } else if old.is_none() && (!user.is_remnant() || secret::get(tx.view, PAIR_USER)?.is_some()) {
        return Err(refusal(format!("a pair needs the name `{PAIR_USER}`, which a user has; first delete that user")));
    }
    // The user needs no permissions but those of a replica's writer.
    policy::put_identity(tx, IdentityKind::User, PAIR_USER, &IdentityRow { is_restricted: true, ..user });
    let role = om::SiteRole { is_replica, has_rules: !is_replica, epoch: (!is_replica).into(), ..Default::default() };
    let new = ClusterRow { remote, role, since_ms: tx.stamp.now_ms, ..ClusterRow::default() };
    let row = ClusterRow { excluded, interval_ms, sends_deletes, ..old.unwrap_or(new) };
    // After a switch, the other cluster would take the exclusion for a deletion.
    if row.role.is_read_only() {
        let paths = follow::agreed(tx.view, "", None)?.into_iter().filter_map(|it| definition::path_of(&it.0, None));
        if let Some(path) = paths.into_iter().find(|path| row.excludes(path)) {
            return Err(refusal(format!("{path} follows the primary; first exclude it there")));
        }
    }
    Ok(row)
}

pub(super) fn change(tx: &mut Tx<'_>, change: Change) -> Result<(), CoreError> {
    let row = match change {
        Change::Pair(request) if request.remote.is_empty() => {
            require(tx.view)?;
            credentials::end_all(tx, PAIR_USER)?;
            // The name is free again, and a later user of it must not be any replica's writer.
            for mut site in Site::all(tx.view)?.into_iter().filter(|site| site.state.mirror.writer == PAIR_USER) {
                site.state.mirror.writer.clear();
                site.save(tx)?;
            }
            tx.batch.delete_range(cluster_pair::TABLE, cluster_pair::PAIR.to_vec(), vec![u8::MAX]);
            return Ok(());
        }
        Change::Pair(request) => pair(tx, request)?,
        Change::Resync(_) => require(tx.view)?,
        Change::Demote(request) => {
            let mut row = require(tx.view)?;
            row.accepts_any = request.force && row.role.is_replica;
            row.role.is_replica = true;
            row
        }
        Change::Promote(request) => {
            let mut row = require(tx.view)?;
            let is_incomplete = row.role.is_replica && !row.role.has_rules && row.report.complete_ms == 0;
            if !request.force && (is_incomplete || row.role.has_rules && row.role.is_superseded()) {
                return Err(refusal("the cluster lacks the other's users and buckets; --force accepts that"));
            }
            let epoch = row.role.epoch.max(row.role.peer_epoch).saturating_add(1).max(tx.stamp.now_ms);
            row.role = om::SiteRole { is_replica: false, has_rules: true, epoch, ..row.role };
            ClusterRow { report: Default::default(), accepts_any: false, since_ms: tx.stamp.now_ms, ..row }
        }
    };
    ClusterRow { changed: tx.stamp.sequence, ..row }.put(&mut tx.batch);
    Ok(())
}

/// Returns the pair as it is once the replica has taken a change of `sender`, or why it takes none.
pub(crate) fn admit(view: &dyn Read, sender: &Sender) -> Result<ClusterRow, CoreError> {
    let mut row = require(view)?;
    if !row.role.is_replica || row.role.epoch > sender.epoch {
        return Err(refusal("the other cluster is not a replica; run `ozone site demote --all` there"));
    } else if !row.partner.is_empty() && row.partner != sender.cluster && !row.accepts_any {
        let partner = &row.partner;
        let advice = "`ozone site demote / --force` there accepts this one instead";
        return Err(refusal(format!("the other cluster is paired with cluster {partner}; {advice}")));
    }
    if std::mem::take(&mut row.role.has_rules) {
        row.report = om::ClusterReport::default();
    }
    row.role.peer_epoch = row.role.peer_epoch.max(sender.epoch);
    Ok(ClusterRow { partner: sender.cluster.clone(), ..row })
}

/// Describes this cluster, whose ID is `own`, to `sender`.
pub(crate) fn describe(view: &dyn Read, own: String, sender: &Sender) -> Result<om::ClusterReply, CoreError> {
    let row = require(view)?;
    if own == sender.cluster {
        return Err(Error::invalid("the remote is this cluster itself").into());
    }
    let is_partner = row.partner == sender.cluster;
    Ok(om::ClusterReply {
        cluster: own,
        role: Some(row.role),
        mark: row.partner_mark.filter(|_| is_partner),
        sequence: if is_partner && !row.role.has_rules { row.report.sequence } else { 0 },
        accepts_any: row.accepts_any,
        ..Default::default()
    })
}

/// Returns whether the cluster has changes that no pass has covered.
pub(crate) const fn is_behind(row: &ClusterRow) -> bool {
    row.role.sends() && row.changed != row.report.sequence
}

/// Returns the status of the pair, with the names that do not follow as its keys.
pub(crate) fn status(row: ClusterRow, now_ms: u64) -> om::BucketSite {
    let om::ClusterReport { complete_ms, is_final, unshared_count, .. } = row.report;
    let key = |om::Unshared { name, reason }: &om::Unshared| om::UnsentKey {
        key: definition::describe(name).into(),
        state: "failed".to_owned(),
        reason: reason.clone(),
        versions: Vec::new(),
    };
    let mut keys: Vec<_> = row.report.unshared.iter().map(key).collect();
    let error = keys.first().map(|first| format!("{}: {}", String::from_utf8_lossy(&first.key), first.reason));
    keys.extend(row.report.unsent.iter().map(|name| om::UnsentKey {
        state: "kept".to_owned(),
        ..key(&om::Unshared { name: name.clone(), reason: "it follows once this site is the primary again".to_owned() })
    }));
    let is_destination = !row.role.has_rules;
    om::BucketSite {
        bucket: Some(Default::default()),
        role: Some(row.role),
        is_behind: is_behind(&row),
        lag_ms: if is_behind(&row) || is_destination {
            now_ms.saturating_sub(complete_ms.max(row.since_ms))
        } else {
            0
        },
        remote: row.remote,
        failed_keys: unshared_count,
        kept_keys: row.report.unsent_count,
        error: error.unwrap_or_default(),
        keys,
        can_switch: true,
        partner: Some(om::SitePartner { cluster: row.partner, ..Default::default() }),
        progress: Some(om::SiteProgress { complete_ms, is_final, ..Default::default() }),
        is_destination,
        ..Default::default()
    }
}
