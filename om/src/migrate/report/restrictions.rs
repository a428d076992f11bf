//! The restrictions that earlier releases stored without enforcing them, and the rights that they gave too widely.

use ozone_iam::{Policy, ServiceAction};
use ozone_proto::om::v1::{Notification, SettingKind};
use prost::Message;

use super::bucket::Bucket;
use super::change::Change;
use super::{Cluster, Findings, commands, policies, rules, scan};
use crate::core::CoreError;
use crate::core::directories::tree::find_file_or_directory;
use crate::core::event::rules::target_name;
use crate::tables::bucket::Layout;
use crate::tables::identity::{self, PolicyRow};
use crate::tables::{setting, site};

/// The directory in which the Iceberg catalog stores its entries.
const CATALOG: &[u8] = b".ozone-catalog";

/// Describes the actions of KMS and STS that a policy denies, if there are any.
fn denied_services(policy: &Policy, found: &Findings) -> Option<String> {
    let denied = Vec::from_iter(ServiceAction::ALL.into_iter().filter(|action| policy.may_deny(*action)));
    (!denied.is_empty()).then(|| format!("its policy may deny {}", found.list(denied)))
}

pub(super) fn of_identity_policies(cluster: &Cluster<'_>, found: &mut Findings) -> Result<(), CoreError> {
    for row in scan::<PolicyRow>(&cluster.view, identity::POLICIES, &[])? {
        let (name, row) = row?;
        // A policy that cannot be parsed already denies everything.
        let policy = Policy::parse_identity_policy(&row.document).ok().filter(|_| row.attached != 0);
        if let Some(detail) = policy.and_then(|policy| denied_services(&policy, found)) {
            let name = String::from_utf8_lossy(&name);
            let command = commands::ozone("s3 policy show", &[&name]);
            found.add(Change::ServiceDenies, format!("users of policy {name}"), detail, vec![command]);
        }
    }
    Ok(())
}

pub(super) fn of_bucket(cluster: &Cluster<'_>, bucket: &Bucket, found: &mut Findings) -> Result<(), CoreError> {
    let document = setting::get(&cluster.view, bucket.id(), SettingKind::Policy)?;
    let policy = document.and_then(|it| Policy::parse_bucket_policy(&String::from_utf8_lossy(&it), &bucket.name).ok());
    if let Some(detail) = policy.and_then(|policy| denied_services(&policy, found)) {
        found.add(Change::ServiceDenies, bucket, detail, commands::show_bucket_policy(bucket));
    }
    if let Some(reason) = policies::public_reason(cluster, bucket)
        && (cluster.settings.has_kms || rules::uses_kms(cluster, bucket)?)
    {
        found.add(Change::PublicKms, bucket, reason, Vec::new());
    }
    rules::kms_default(cluster, bucket, found)?;
    if bucket.row.ranger.is_some() {
        found.add(Change::RangerRanges, bucket, "it is bound to Ranger", Vec::new());
    }
    replica_writes(cluster, bucket, found)?;
    notifications(cluster, bucket, found)?;
    if bucket.row.layout() == Layout::FileSystemOptimized
        && find_file_or_directory(&cluster.view, &bucket.row, CATALOG, None)?.is_some()
    {
        found.add(Change::TableLocations, bucket, "it is a warehouse", commands::show_bucket_policy(bucket));
    }
    Ok(())
}

fn replica_writes(cluster: &Cluster<'_>, bucket: &Bucket, found: &mut Findings) -> Result<(), CoreError> {
    let (role, state) = (bucket.row.site.unwrap_or_default(), site::get(&cluster.view, bucket.id())?);
    // A destination without a pair has no record of the rule until the first version arrives.
    if role.sends() && state.pair.is_none() && bucket.row.layout() != Layout::FileSystemOptimized {
        let detail = "if their destination is in O3, the remote's key needs these actions once that site is upgraded";
        found.add(Change::ReplicaWrites, format!("replication rules of {}", bucket.path()), detail, Vec::new());
    }
    if !state.mirror.writer.is_empty() {
        return Ok(());
    }
    let owner = &bucket.row.owner;
    if role.is_replica {
        let command = commands::ozone("site demote", &[&bucket.path(), "--writer", owner]);
        found.add(Change::ReplicaWrites, bucket, "it is a replica without a writer", vec![command]);
    } else if bucket.row.has_foreign_ids || state.pair.is_some() && role.receives() {
        let detail = format!("it takes versions of another store, and belongs to {owner}");
        found.add(Change::ReplicaWrites, bucket, detail, commands::show_bucket_policy(bucket));
    }
    Ok(())
}

fn notifications(cluster: &Cluster<'_>, bucket: &Bucket, found: &mut Findings) -> Result<(), CoreError> {
    let document = setting::get(&cluster.view, bucket.id(), SettingKind::Notification)?;
    let rules = document.and_then(|document| Notification::decode(document).ok()).unwrap_or_default().rules;
    let is_lost = |target: &&str| {
        bucket.volume != ozone_common::name::S3_VOLUME && !cluster.settings.names_volumes.iter().any(|it| it == target)
    };
    let lost = std::collections::BTreeSet::from_iter(rules.iter().map(target_name).filter(is_lost));
    if !lost.is_empty() {
        let detail = format!("`{}` is not in the `volumes` of {}", bucket.volume, found.list(lost));
        found.add(Change::NotificationVolumes, bucket, detail, Vec::new());
    }
    Ok(())
}
