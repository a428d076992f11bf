//! The changes for a bucket's background work, which gets its author's permissions.

use std::ops::Bound;

use ozone_common::acl::Right;
use ozone_kvstore::Read;
use ozone_proto::om::v1::{Author, Logging, SettingKind};

use super::bucket::Bucket;
use super::change::Change;
use super::policies::PolicyText;
use super::{Cluster, Findings, commands};
use crate::core::buckets::job::{self, Job, Rules};
use crate::core::work::task::Object;
use crate::core::{CoreError, encryption};
use crate::tables::expiry::{Item, Kind};
use crate::tables::{bucket, setting, work};

pub(super) fn examine(cluster: &Cluster<'_>, bucket: &Bucket, found: &mut Findings) -> Result<(), CoreError> {
    let owner = &bucket.row.owner;
    for kind in job::KINDS {
        let Some(Job { rules, author, .. }) = Job::get(&cluster.view, bucket.id(), kind)? else { continue };
        let subject = format!("{} of {}", rules.name(), bucket.path());
        let set_again = || commands::set_again(bucket, kind);
        let target = match &rules {
            Rules::Logging(logging) => log_target(cluster, bucket, logging)?,
            _ => None,
        };
        if let Some(target) = &target
            && (author.user != *owner || author.is_presumed && cluster.users.role(owner, &bucket.volume) != 0)
            && uses_kms(cluster, target)?
        {
            let user = if author.is_presumed { format!("{}${owner}", bucket.volume) } else { author.user.clone() };
            let detail = format!("{user} instead of {owner} writes to {}", target.path());
            found.add(Change::LogKeys, &subject, detail, Vec::new());
        }
        // The recorded author of replication rules has always counted.
        if kind == SettingKind::SiteRules && (author.is_admin || !author.is_presumed) {
            continue;
        }
        if author.is_admin || author.is_presumed && cluster.is_admin(&author.user) {
            if !cluster.is_admin(owner) {
                let detail = format!("admin {} has set them, and the bucket belongs to {owner}", author.user);
                found.add(Change::AdminRules, &subject, detail, set_again());
            }
        } else if let Some(obstacle) =
            [Some(bucket), target.as_ref()].into_iter().flatten().find_map(|bucket| obstacle(cluster, bucket, &author))
        {
            let change = if author.is_presumed { Change::PresumedAuthors } else { Change::RuleAuthors };
            found.add(change, &subject, format!("{} {obstacle}", author.user), set_again());
        }
    }
    let work = work::state(&cluster.view, &bucket.row)?;
    if work.is_converting && work.is_admins && work.has_work() && !cluster.is_admin(owner) {
        let detail = format!("an admin has started it, and the bucket belongs to {owner}");
        found.add(Change::AdminRules, format!("conversion of {}", bucket.path()), detail, Vec::new());
    }
    Ok(())
}

fn log_target(cluster: &Cluster<'_>, source: &Bucket, logging: &Logging) -> Result<Option<Bucket>, CoreError> {
    let row = bucket::get(&cluster.view, &source.volume, &logging.bucket)?;
    row.map(|row| Bucket::read(cluster, &bucket::key(&source.volume, &logging.bucket), row)).transpose()
}

pub(super) fn uses_kms(cluster: &Cluster<'_>, bucket: &Bucket) -> Result<bool, CoreError> {
    let document = setting::get(&cluster.view, bucket.id(), SettingKind::Encryption)?;
    Ok(document.is_some_and(|it| encryption::uses_kms(&it)))
}

/// Reports a bucket whose unencrypted objects wait for the author of its KMS default.
pub(super) fn kms_default(cluster: &Cluster<'_>, bucket: &Bucket, found: &mut Findings) -> Result<(), CoreError> {
    let (view, id) = (&cluster.view, bucket.id());
    if !uses_kms(cluster, bucket)? || view.get(setting::AUTHORS, &setting::key(id, SettingKind::Encryption))?.is_some()
    {
        return Ok(());
    }
    for kind in [Kind::Key, Kind::Version] {
        for row in view.scan_prefix(kind.table(), &id.get().to_be_bytes(), Bound::Unbounded)? {
            let (row_key, value) = row?;
            if Object::decode(Item { kind, row_key }, value)?.is_some_and(|it| it.row.encryption().is_none()) {
                let command = commands::set_again(bucket, SettingKind::Encryption);
                found.add(Change::KmsDefaults, bucket, "it has unencrypted objects", command);
                return Ok(());
            }
        }
    }
    Ok(())
}

/// Returns why `author` may lack the permissions for work in `bucket`, as the rest of a sentence about her. Only an
/// owner whom nothing can restrict is certain to have them.
fn obstacle(cluster: &Cluster<'_>, bucket: &Bucket, author: &Author) -> Option<String> {
    let (user, path) = (author.user.as_str(), bucket.path());
    let plain = ozone_iam::plain_name(user, &bucket.volume).unwrap_or(user);
    let is_owner = user == bucket.row.owner || plain == bucket.row.owner;
    let qualified = format!("{}${plain}", bucket.volume);
    let names = if cluster.users.role(user, &bucket.volume) != 0 { vec![plain, &qualified] } else { vec![user] };
    let reaches_volume = cluster.volumes.get(&bucket.volume).is_none_or(|volume| {
        let groups = cluster.users.groups_of(user);
        volume.owner == user
            || cluster.users.role(user, &bucket.volume) != 0
            || volume.acl.iter().any(|entry| entry.allows(user, groups, Right::Read))
    });
    Some(match () {
        () if author.is_deleted => "was deleted".to_owned(),
        () if names.iter().any(|name| cluster.users.may_be_barred(name)) => "may be suspended or revoked".to_owned(),
        () if !is_owner => format!("does not own {path}, and needs a policy"),
        () if !author.session_policy.is_empty() => "has set them with a session policy".to_owned(),
        () if names.iter().any(|name| cluster.users.may_be_restricted(name)) => {
            "may be restricted by identity policies".to_owned()
        }
        () if bucket.policy.as_ref().is_some_and(PolicyText::may_deny) => {
            format!("may be denied by the policy of {path}")
        }
        () if cluster.settings.enforces_acls && !reaches_volume => format!("may lack `r` on /{}", bucket.volume),
        () if cluster.settings.has_directory => "may have no account in the LDAP directory".to_owned(),
        () => return None,
    })
}
