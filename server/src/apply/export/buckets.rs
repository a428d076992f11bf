//! Exports volumes, tenants and buckets.

use std::collections::BTreeMap;

use bytes::Bytes;
use ozone_client::proto::common::v1::Durability;
use ozone_client::proto::om::v1::{self as om, InlinePolicy, SettingKind, Versioning};
use ozone_client::proto::site::{LEFTOVERS, PAIR_USER};
use ozone_common::config::{ByteSize, TimeSpan};
use ozone_common::name::S3_VOLUME;
use ozone_common::{Error, ErrorCode, Result};
use serde_json::{Value, json};

use super::{Exporter, documents, if_set, list_all};
use crate::apply::Target;
use crate::apply::acls::{Acl, blocks_public_acls};
use crate::apply::buckets::versioning_name;
use crate::apply::documents::decode;
use crate::apply::file::{FILE_SYSTEM_OPTIMIZED, normalize, parse_bucket_policy};
use crate::apply::s3_access::{BlockEntry, format_grant, ownership_name};
use crate::apply::schedules;
use crate::apply::sites::Rules;
use crate::apply::tenants::Role;

const BLOCKED: &str = "it is public, and cannot be set while the bucket blocks public access";
/// The settings that are exported as one property each, and the names of the properties.
const SETTINGS: [(SettingKind, &str); 11] = [
    (SettingKind::Policy, "policy"),
    (SettingKind::OwnershipControls, "object_ownership"),
    (SettingKind::Acl, "s3_acl"),
    (SettingKind::MfaDeleteDisabled, "mfa_delete"),
    (SettingKind::Cors, "cors"),
    (SettingKind::Encryption, "encryption"),
    (SettingKind::Lifecycle, "lifecycle"),
    (SettingKind::Website, "website"),
    (SettingKind::Logging, "logging"),
    (SettingKind::Notification, "notification"),
    (SettingKind::SiteRules, "site_rules"),
];

impl Exporter<'_> {
    pub(super) async fn volumes(&mut self, users: &[om::UserInfo]) -> Result<()> {
        let Target { client, context, .. } = self.target;
        let page = |start_after| async move {
            let page = client.list_volumes(&context(), om::ListVolumes { start_after, ..Default::default() }).await?;
            Ok((page.volumes, page.truncated))
        };
        for om::VolumeInfo { name, .. } in list_all(|it: &om::VolumeInfo| it.name.clone(), page).await? {
            let exported = self.volume(&name, users).await;
            exported.map_err(|error| error.context(format_args!("failed to export volume /{name}")))?;
        }
        Ok(())
    }

    async fn volume(&mut self, name: &str, users: &[om::UserInfo]) -> Result<()> {
        let Target { client, context, .. } = self.target;
        let volume = client.info_volume(&context(), om::InfoVolume { volume: name.to_owned() }).await?;
        if name == LEFTOVERS && volume.owner.is_empty() {
            self.export.notes.push(format!("volume /{name} is not declared, because its buckets were deleted"));
            return Ok(());
        }
        let acl = Acl::read(self.target, name, "", &volume.owner).await?.without_user(&volume.owner);
        let acl = if self.pair.is_some() { acl.without_user(PAIR_USER) } else { acl };
        let has_new_acl = acl == if name == S3_VOLUME { Acl::of_new_s3_volume() } else { Acl::default() };
        let address = om::BucketAddress { volume: name.to_owned(), bucket: String::new() };
        let snapshots = self.schedule(address, &format!("volume /{name}")).await?;
        let properties = json!({
            "snapshots": snapshots,
            "owner": volume.owner,
            "space_quota": if_set(volume.quota_bytes).map(ByteSize),
            "namespace_quota": if_set(volume.quota_buckets),
            "acl": (!has_new_acl).then(|| acl.entries()),
        });
        if !volume.owner.is_empty() || volume.bucket_count != 0 {
            self.declare("volumes", name, properties);
        } else if !has_new_acl || volume.quota_bytes != 0 || volume.quota_buckets != 0 || snapshots.is_some() {
            self.omit(format_args!("volume /{name}"), "without an owner, it is created only with its first bucket");
        }
        if volume.tenant {
            let prefix = format!("{name}$");
            let roles =
                users.iter().filter_map(|user| Some((user.name.strip_prefix(&prefix)?, Role::of(user.role())?)));
            self.declare("tenants", name, json!({ "users": roles.collect::<BTreeMap<_, _>>() }));
        }
        let page = |start_after| async move {
            let request = om::ListBuckets { volume: name.to_owned(), start_after, ..Default::default() };
            let page = client.list_buckets(&context(), request).await?;
            Ok((page.buckets, page.truncated))
        };
        for info in list_all(|it: &om::BucketInfo| it.address.clone().unwrap_or_default().bucket, page).await? {
            self.bucket(&info, name == S3_VOLUME || volume.tenant, acl.has_defaults()).await?;
        }
        Ok(())
    }

    async fn bucket(&mut self, info: &om::BucketInfo, is_s3_volume: bool, inherits_acl: bool) -> Result<()> {
        let address = info.address.clone().unwrap_or_default();
        let path = format!("/{}/{}", address.volume, address.bucket);
        let acl =
            Acl::read(self.target, &address.volume, &address.bucket, &info.owner).await?.without_user(&info.owner);
        let owner = if_set(info.owner.as_str());
        if let Some(source) = &info.source {
            let link = format!("/{}/{}", source.volume, source.bucket);
            self.declare("buckets", &path, json!({ "link": link, "owner": owner, "acl": acl.entries() }));
            return Ok(());
        }
        let block = self.setting(info, SettingKind::PublicAccessBlock).await?.as_deref().map(decode).transpose()?;
        let mut properties = json!({
            "owner": owner,
            "layout": info.layout,
            "replication": info.replication,
            "space_quota": if_set(info.quota_bytes).map(ByteSize),
            "namespace_quota": if_set(info.quota_names),
            "versioning": (info.versioning() != Versioning::Off).then(|| versioning_name(info.versioning())),
            "object_lock": info.lock.as_ref().map(documents::object_lock).transpose()?,
            "tags": if_set(info.tags.clone()),
            "posix_permissions": (info.layout == FILE_SYSTEM_OPTIMIZED).then_some(info.posix_permissions),
            "block_public_access": block.map(BlockEntry::of),
            "snapshots": self.schedule(address.clone(), &format!("bucket {path}")).await?,
        });
        if acl.is_public() && blocks_public_acls(block, is_s3_volume) {
            self.omit(format_args!("`acl` of bucket {path}"), BLOCKED);
        } else if inherits_acl || acl != Acl::default() {
            properties["acl"] = acl.entries().into();
        }
        for (kind, name) in SETTINGS {
            let Some(stored) = self.setting(info, kind).await? else { continue };
            if kind == SettingKind::SiteRules {
                let rules: om::SiteRules = decode(&stored)?;
                if self.is_pairs_remote(rules.remote()) || whole_bucket_rules(info, &rules, &mut properties) {
                    continue;
                }
            }
            match self.property(kind, &stored, &address.bucket, block) {
                Ok(value) => properties[name] = value,
                Err(error) => self.omit(format_args!("`{name}` of bucket {path}"), error.message),
            }
        }
        self.omit_undeclarable(&path, info, &properties).await?;
        self.declare("buckets", &path, properties);
        Ok(())
    }

    /// Returns the value of `snapshots`, if the bucket or volume has its own schedule.
    async fn schedule(&mut self, address: om::BucketAddress, item: &str) -> Result<Option<Value>> {
        let request = om::GetSnapshotSchedule { bucket: Some(address) };
        let own = self.target.client.get_snapshot_schedule(&self.context(), request).await?.own;
        if own.as_ref().is_some_and(|own| !own.is_protected) {
            let reason = "the schedule is exported, but applying it makes it an admin's";
            self.omit(format_args!("the owner's control of `snapshots` of {item}"), reason);
        }
        Ok(own.as_ref().map(schedules::to_value))
    }

    async fn setting(&self, info: &om::BucketInfo, kind: SettingKind) -> Result<Option<Bytes>> {
        let request = om::GetSetting { address: info.address.clone(), kind: kind as i32 };
        Ok(self.target.client.get_setting(&self.context(), request).await?.document)
    }

    /// Returns the value that declares a stored setting, or the reason why none does.
    fn property(
        &self,
        kind: SettingKind,
        stored: &[u8],
        bucket: &str,
        block: Option<om::PublicAccessBlock>,
    ) -> Result<Value> {
        Ok(match kind {
            SettingKind::Policy => {
                let text = normalize(&String::from_utf8_lossy(stored));
                let is_blocked = block.is_none_or(|block| block.block_public_policy && !block.removed);
                if parse_bucket_policy(&text, bucket)?.is_public() && is_blocked {
                    return Err(Error::invalid(BLOCKED));
                }
                text.into()
            }
            SettingKind::OwnershipControls => {
                ownership_name(decode::<om::OwnershipControls>(stored)?.ownership()).into()
            }
            SettingKind::Acl => decode::<om::S3Acl>(stored)?.grants.iter().map(format_grant).collect(),
            SettingKind::MfaDeleteDisabled => false.into(),
            SettingKind::Cors => documents::cors(&decode(stored)?)?.into(),
            SettingKind::Encryption => documents::encryption(&decode(stored)?)?.into(),
            SettingKind::Lifecycle => documents::lifecycle(decode(stored)?, self.target.storage_classes)?.into(),
            SettingKind::Website => documents::website(&decode(stored)?)?.into(),
            SettingKind::Logging => documents::logging(decode(stored)?)?.into(),
            SettingKind::Notification => documents::notification(decode(stored)?)?.into(),
            SettingKind::SiteRules => documents::site_rules(&decode(stored)?)?.into(),
            SettingKind::PublicAccessBlock | SettingKind::Unspecified => Value::Null,
        })
    }

    /// Reports the parts of a bucket's state for which the file has no property.
    async fn omit_undeclarable(&mut self, path: &str, info: &om::BucketInfo, properties: &Value) -> Result<()> {
        let follows_pair = self.pair.as_ref().is_some_and(|pair| pair.buckets.contains(path));
        for (is_present, name) in [
            (info.durability() == Durability::Memory, "memory durability"),
            (info.inline() != InlinePolicy::Auto, "inline policy"),
            (info.site.is_some_and(|role| role.is_read_only()) && !follows_pair, "read-only role in site replication"),
        ] {
            if is_present {
                self.omit(format_args!("the {name} of bucket {path}"), "it cannot be declared");
            }
        }
        let with_author = ["lifecycle", "notification", "logging", "site_rules", "replicate_to"];
        if with_author.iter().all(|name| properties[name].is_null()) {
            return Ok(());
        }
        let request = om::GetBucketWork { bucket: info.address.clone() };
        let authors = match self.target.client.get_bucket_work(&self.context(), request).await {
            Ok(work) => work.other_authors,
            // A policy may keep even an admin from the state of the bucket's work.
            Err(error) if error.code == ErrorCode::PermissionDenied => {
                self.omit(format_args!("the authors of the rules of bucket {path}"), error.message);
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        for (kind, name) in SETTINGS {
            if let Some(author) = authors.get(&(kind as i32)) {
                let reason = "the rules are exported, but applying them makes them an admin's";
                self.omit(format_args!("the author `{author}` of `{name}` of bucket {path}"), reason);
            }
        }
        Ok(())
    }
}

/// Declares the rules with `replicate_to`, and returns true, if that property can express them.
fn whole_bucket_rules(info: &om::BucketInfo, rules: &om::SiteRules, properties: &mut Value) -> bool {
    let to = format!("{}/{}", rules.role, rules.destination);
    let sends_deletes = rules.sends_deletes();
    let every = if_set(rules.interval_ms).map(TimeSpan::millis);
    let whole = Rules::Whole { to: to.clone(), every, sends_deletes };
    let is_equal =
        whole.resolve(&info.address.clone().unwrap_or_default(), info.layout == FILE_SYSTEM_OPTIMIZED) == *rules;
    if is_equal {
        properties["replicate_to"] = to.into();
        properties["mirror_every"] = json!(every);
        properties["replicate_deletes"] = json!(if_set(sends_deletes));
    }
    is_equal
}
