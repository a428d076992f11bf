//! Plans the changes to volumes and buckets.

use std::collections::{BTreeMap, BTreeSet};

use ozone_client::proto::om::v1::{self as om, SettingKind, Versioning};
use ozone_common::config::ByteSize;
use ozone_common::name::S3_VOLUME;
use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode, Result};
use prost::Message;

use super::Declarations;
use super::documents::describe_lock;
use super::file::{Bucket, FILE_SYSTEM_OPTIMIZED, Volume};
use super::plan::{Planner, Request, Subject};

const PUBLIC_POLICY: &str = "its policy is public, which needs `block_public_access = false`";
const NO_VERSIONING: &str = "FILE_SYSTEM_OPTIMIZED buckets do not support versioning";

/// Converts the error for a volume or bucket that does not exist to `None`.
fn existing<T>(outcome: Result<T>) -> Result<Option<T>> {
    match outcome {
        Err(error) if matches!(error.code, ErrorCode::VolumeNotFound | ErrorCode::BucketNotFound) => Ok(None),
        outcome => outcome.map(Some),
    }
}

/// The descriptions of the properties that one request changes.
#[derive(Default)]
struct Differences(Vec<String>);

impl Differences {
    /// Returns the declared value, and describes the change, if it differs from the current value.
    fn changed<T: PartialEq + std::fmt::Display>(&mut self, name: &str, current: T, declared: Option<T>) -> Option<T> {
        let declared = declared.filter(|declared| *declared != current)?;
        self.0.push(format!("{name} {current} -> {declared}"));
        Some(declared)
    }
}

fn public_access_block(is_blocked: bool) -> om::PublicAccessBlock {
    om::PublicAccessBlock {
        block_public_acls: is_blocked,
        ignore_public_acls: is_blocked,
        block_public_policy: is_blocked,
        restrict_public_buckets: is_blocked,
        removed: false,
    }
}

fn versioning_name(versioning: Versioning) -> &'static str {
    match versioning {
        Versioning::Off => "off",
        Versioning::Enabled => "enabled",
        Versioning::Suspended => "suspended",
    }
}

impl Planner<'_> {
    pub(super) async fn volumes_and_buckets(&mut self, declarations: &Declarations) -> Result<()> {
        let mut buckets = BTreeMap::new();
        for (path, bucket) in &declarations.buckets {
            let request = om::InfoBucket { address: Some(bucket.address.clone()) };
            buckets.insert(path, existing(self.target.client.info_bucket(&self.context(), request).await)?);
        }
        let mut volumes: BTreeSet<&String> = declarations.volumes.keys().collect();
        for bucket in declarations.buckets.values() {
            volumes.insert(&bucket.address.volume);
        }
        for name in volumes {
            let is_new =
                |(path, bucket): &(&String, &Bucket)| bucket.address.volume == *name && buckets[*path].is_none();
            let new_buckets = declarations.buckets.iter().filter(is_new).count() as u64;
            self.volume(name, declarations.volumes.get(name), new_buckets).await?;
        }
        for (path, bucket) in &declarations.buckets {
            match &buckets[path] {
                None => self.new_bucket(("bucket", path), bucket).await?,
                Some(current) => self.existing_bucket(("bucket", path), bucket, current).await?,
            }
        }
        // ORDER: the rules come last, so that an unreachable remote holds back no other kind of change.
        for (path, bucket) in &declarations.buckets {
            self.site_rules(("bucket", path), bucket, buckets[path].as_ref(), &declarations.remotes).await?;
        }
        Ok(())
    }

    /// Plans a volume that is declared, or that only contains declared buckets.
    async fn volume(&mut self, name: &str, declared: Option<&Volume>, new_buckets: u64) -> Result<()> {
        let path = format!("/{name}");
        let (subject, volume) = (("volume", path.as_str()), name.to_owned());
        let request = om::InfoVolume { volume: volume.clone() };
        let current = existing(self.target.client.info_volume(&self.context(), request).await)?;
        let Volume { owner, space_quota, namespace_quota } = declared.cloned().unwrap_or_default();
        let (used_bytes, count, quota) =
            current.as_ref().map_or((0, 0, 0), |info| (info.used_bytes, info.bucket_count, info.quota_buckets));
        let needed = count + new_buckets;
        self.check_quota(subject, "namespace_quota", namespace_quota.unwrap_or(quota), needed);
        let Some(current) = current else {
            if declared.is_some() {
                let owner = owner.unwrap_or_else(|| self.target.default_owner.to_owned());
                let (quota_bytes, quota_buckets) =
                    (space_quota.unwrap_or_default().get(), namespace_quota.unwrap_or(0));
                let request = om::CreateVolume { volume, owner, quota_bytes, quota_buckets, ..Default::default() };
                self.create(subject, String::new(), Request::CreateVolume(request));
            } else if name != S3_VOLUME {
                self.refuse(subject, format!("it does not exist; declare it with `[volumes.{name}]`"));
            }
            return Ok(());
        };
        let mut differences = Differences::default();
        let request = om::UpdateVolume {
            volume,
            owner: differences.changed("owner", current.owner, owner),
            quota_bytes: differences
                .changed("space_quota", ByteSize(current.quota_bytes), space_quota)
                .map(ByteSize::get),
            quota_buckets: differences.changed("namespace_quota", current.quota_buckets, namespace_quota),
            ..Default::default()
        };
        self.check_quota(subject, "space_quota", request.quota_bytes.unwrap_or(0), used_bytes);
        if !differences.0.is_empty() {
            self.update(subject, differences.0.join(", "), Request::UpdateVolume(request));
        }
        Ok(())
    }

    fn check_quota(&mut self, subject: Subject<'_>, name: &str, quota: u64, needed: u64) {
        if quota != 0 && quota < needed {
            self.refuse(subject, format!("a {name} of {quota} is too small, because {needed} are needed"));
        }
    }

    async fn new_bucket(&mut self, subject: Subject<'_>, bucket: &Bucket) -> Result<()> {
        let is_s3 = bucket.address.volume == S3_VOLUME;
        let layout = bucket.new_layout();
        if bucket.is_policy_public && bucket.block_public_access != Some(false) {
            self.refuse(subject, PUBLIC_POLICY);
        }
        let setting =
            |kind: SettingKind, document: Vec<u8>| om::Setting { kind: kind as i32, document: Some(document.into()) };
        let block = bucket.block_public_access.map(|is_blocked| public_access_block(is_blocked).encode_to_vec());
        let policy = bucket.policy.clone().filter(|policy| !policy.is_empty()).map(String::into_bytes);
        let mut settings = vec![(SettingKind::PublicAccessBlock, block), (SettingKind::Policy, policy)];
        let (lock, mut details) = (bucket.documents.object_lock.flatten(), vec![layout.to_owned()]);
        if let Some(lock) = &lock {
            self.check_lock(subject, layout, bucket.versioning.unwrap_or(Versioning::Enabled));
            details.push(describe_lock(lock));
        }
        for (kind, name, document) in self.documents(subject, &bucket.documents).await? {
            details.extend(document.is_some().then(|| name.to_owned()));
            settings.push((kind, document));
        }
        let request = om::CreateBucket {
            address: Some(bucket.address.clone()),
            owner: bucket.owner.clone().unwrap_or_else(|| self.target.default_owner.to_owned()),
            replication: bucket.replication.map(|replication| replication.to_string()).unwrap_or_default(),
            create_volume: is_s3,
            layout: layout.to_owned(),
            quota_bytes: bucket.space_quota.unwrap_or_default().get(),
            quota_names: bucket.namespace_quota.unwrap_or(0),
            settings: settings.into_iter().filter_map(|(kind, document)| Some(setting(kind, document?))).collect(),
            lock,
            ..Default::default()
        };
        self.create(subject, details.join(", "), Request::CreateBucket(request));
        // Object lock enables versioning, and `check_lock` has refused any other.
        if lock.is_none() {
            self.versioning(subject, bucket, layout, Versioning::Off);
        }
        Ok(())
    }

    fn versioning(&mut self, subject: Subject<'_>, bucket: &Bucket, layout: &str, current: Versioning) {
        match bucket.versioning.filter(|declared| *declared != current) {
            None => {}
            Some(Versioning::Off) => self.refuse(subject, "versioning cannot be turned off; suspend it instead"),
            Some(_) if layout == FILE_SYSTEM_OPTIMIZED => self.refuse(subject, NO_VERSIONING),
            Some(declared) => {
                let (address, versioning) = (Some(bucket.address.clone()), Some(declared as i32));
                let request = om::UpdateBucket { address, versioning, ..Default::default() };
                let detail = format!("versioning {} -> {}", versioning_name(current), versioning_name(declared));
                self.update(subject, detail, Request::UpdateBucket(request));
            }
        }
    }

    async fn existing_bucket(&mut self, subject: Subject<'_>, bucket: &Bucket, current: &om::BucketInfo) -> Result<()> {
        if current.source.is_some() {
            self.refuse(subject, "it is a link; declare the bucket that it points to");
            return Ok(());
        }
        if let Some(layout) = bucket.layout.filter(|layout| *layout != current.layout) {
            self.refuse(subject, format!("its layout cannot be changed from {} to {layout}", current.layout));
        }
        if current.lock.is_some() && bucket.versioning == Some(Versioning::Suspended) {
            self.refuse(subject, "versioning cannot be suspended, because the bucket has object lock");
        }
        let (address, mut differences) = (Some(bucket.address.clone()), Differences::default());
        let space_quota = differences.changed("space_quota", ByteSize(current.quota_bytes), bucket.space_quota);
        let request = om::UpdateBucket {
            address: address.clone(),
            quota_bytes: space_quota.map(ByteSize::get),
            quota_names: differences.changed("namespace_quota", current.quota_names, bucket.namespace_quota),
            owner: differences.changed("owner", current.owner.clone(), bucket.owner.clone()),
            ..Default::default()
        };
        let names = current.key_count + current.directory_count;
        self.check_quota(subject, "space_quota", request.quota_bytes.unwrap_or(0), current.used_replicated_bytes);
        self.check_quota(subject, "namespace_quota", request.quota_names.unwrap_or(0), names);
        if !differences.0.is_empty() {
            self.update(subject, differences.0.join(", "), Request::UpdateBucket(request));
        }
        let replication = bucket.replication.as_ref().map(Replication::to_string);
        if let Some(replication) = replication.filter(|declared| *declared != current.replication) {
            let detail = format!("replication of new keys {} -> {replication}", current.replication);
            self.update(subject, detail, Request::SetReplication(om::SetBucketReplication { address, replication }));
        }
        self.versioning(subject, bucket, &current.layout, current.versioning());
        self.update_documents(subject, bucket, current).await?;
        self.access(subject, bucket).await
    }

    /// Plans the public access block and the policy of an existing bucket.
    async fn access(&mut self, subject: Subject<'_>, bucket: &Bucket) -> Result<()> {
        let put = |kind: SettingKind, document: Option<Vec<u8>>| {
            let address = Some(bucket.address.clone());
            Request::PutSetting(om::PutSetting { address, kind: kind as i32, document: document.map(Into::into) })
        };
        let mut block = match self.setting(bucket, SettingKind::PublicAccessBlock).await? {
            None => public_access_block(true),
            Some(document) => om::PublicAccessBlock::decode(&document[..]).map_err(|error| {
                Error::internal(format!("bucket {}: invalid public access block: {error}", subject.1))
            })?,
        };
        if block.removed {
            block = public_access_block(false);
        }
        if let Some(is_blocked) = bucket.block_public_access.filter(|declared| public_access_block(*declared) != block)
        {
            block = public_access_block(is_blocked);
            let request = put(SettingKind::PublicAccessBlock, Some(block.encode_to_vec()));
            self.update(subject, format!("block_public_access -> {is_blocked}"), request);
        }
        let Some(policy) = &bucket.policy else { return Ok(()) };
        let declared = (!policy.is_empty()).then(|| policy.clone().into_bytes());
        if declared != self.setting(bucket, SettingKind::Policy).await? {
            if bucket.is_policy_public && block.block_public_policy {
                self.refuse(subject, PUBLIC_POLICY);
            }
            let detail = if declared.is_some() { "new policy" } else { "remove the policy" };
            self.update(subject, detail.to_owned(), put(SettingKind::Policy, declared));
        }
        Ok(())
    }

    pub(super) async fn setting(&self, bucket: &Bucket, kind: SettingKind) -> Result<Option<Vec<u8>>> {
        let request = om::GetSetting { address: Some(bucket.address.clone()), kind: kind as i32 };
        Ok(self.target.client.get_setting(&self.context(), request).await?.document.map(|document| document.to_vec()))
    }

    /// Plans to store the unchanged `rules` of a bucket again if another user has set them. They would otherwise stop
    /// with her permissions, and she could change them.
    pub(super) async fn take_over(
        &mut self,
        subject: Subject<'_>,
        bucket: &Bucket,
        (kind, name): (SettingKind, &str),
        rules: Vec<u8>,
    ) -> Result<()> {
        let address = Some(bucket.address.clone());
        let request = om::GetBucketWork { bucket: address.clone() };
        let work = match self.target.client.get_bucket_work(&self.context(), request).await {
            // A policy may keep even an admin from the bucket's data, and with it from the state of its work.
            Err(error) if error.code == ErrorCode::PermissionDenied => {
                tracing::warn!(%error, bucket = subject.1, "cannot tell who has set the {name}; leaving them as they are");
                return Ok(());
            }
            work => work?,
        };
        if let Some(author) = work.other_authors.get(&(kind as i32)) {
            let request = om::PutSetting { address, kind: kind as i32, document: Some(rules.into()) };
            self.update(subject, format!("take over the {name} from `{author}`"), Request::PutSetting(request));
        }
        Ok(())
    }
}
