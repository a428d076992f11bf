//! Plans the changes to volumes.

use std::collections::BTreeSet;

use ozone_client::proto::om::v1 as om;
use ozone_common::Result;
use ozone_common::config::ByteSize;
use ozone_common::name::S3_VOLUME;

use super::Declarations;
use super::buckets::CurrentBuckets;
use super::file::Volume;
use super::plan::{Differences, Planner, Request, existing};

/// The point in the plan at which a volume is changed.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Stage {
    Tenants,
    BeforeBuckets,
    /// For the S3 volume without an owner, which the OM creates only together with its first bucket.
    AfterBuckets,
}

impl Planner<'_> {
    /// Plans the volumes of one stage, of those that are declared, are tenants or contain declared buckets.
    pub(super) async fn volumes(
        &mut self,
        declarations: &Declarations,
        buckets: &CurrentBuckets,
        stage: Stage,
    ) -> Result<()> {
        let mut names: BTreeSet<&String> = declarations.volumes.keys().chain(declarations.tenants.keys()).collect();
        for bucket in declarations.buckets.values() {
            names.insert(&bucket.address.volume);
        }
        for name in names {
            let declared = declarations.volumes.get(name);
            let own_stage = match declared.and_then(|volume| volume.owner.as_deref()) {
                Some("") => Stage::AfterBuckets,
                _ if declarations.tenants.contains_key(name) => Stage::Tenants,
                _ => Stage::BeforeBuckets,
            };
            if own_stage == stage {
                let missing = declarations.buckets.iter().filter(|(path, _)| !buckets.contains_key(*path));
                let new_buckets = missing.filter(|(_, bucket)| bucket.address.volume == *name).count() as u64;
                self.volume(name, declared, new_buckets, stage).await?;
            }
        }
        Ok(())
    }

    async fn volume(&mut self, name: &str, declared: Option<&Volume>, new_buckets: u64, stage: Stage) -> Result<()> {
        let path = format!("/{name}");
        let subject = ("volume", path.as_str());
        let volume = name.to_owned();
        let tenant = stage == Stage::Tenants;
        let request = om::InfoVolume { volume: volume.clone() };
        let current = existing(self.target.client.info_volume(&self.context(), request).await)?;
        let Volume { owner, space_quota, namespace_quota, acl, snapshots } = declared.cloned().unwrap_or_default();
        let info = current.clone().unwrap_or_default();
        let needed = info.bucket_count + new_buckets;
        self.check_quota(subject, "namespace_quota", namespace_quota.unwrap_or(info.quota_buckets), needed);
        if stage == Stage::AfterBuckets && !info.owner.is_empty() {
            self.refuse(subject, format!("its owner `{}` cannot be removed", info.owner));
        } else if current.is_some() || stage == Stage::AfterBuckets && new_buckets != 0 {
            let mut differences = Differences::default();
            let request = om::UpdateVolume {
                volume,
                owner: differences.changed("owner", info.owner.clone(), owner.clone()),
                quota_bytes: differences
                    .changed("space_quota", ByteSize(info.quota_bytes), space_quota)
                    .map(ByteSize::get),
                quota_buckets: differences.changed("namespace_quota", info.quota_buckets, namespace_quota),
                tenant: differences.changed("tenant", info.tenant, tenant.then_some(true)),
            };
            self.check_quota(subject, "space_quota", request.quota_bytes.unwrap_or(0), info.used_bytes);
            if !differences.0.is_empty() {
                self.update(subject, differences.0.join(", "), Request::UpdateVolume(request));
            }
        } else if stage == Stage::AfterBuckets {
            self.refuse(subject, "without an owner, it is created only with its first bucket; declare a bucket");
        } else if declared.is_some() || tenant {
            let owner = owner.clone().unwrap_or_else(|| self.target.default_owner.to_owned());
            let quota_bytes = space_quota.unwrap_or_default().get();
            let quota_buckets = namespace_quota.unwrap_or(0);
            let request = om::CreateVolume { volume, owner, quota_bytes, quota_buckets, tenant };
            self.create(subject, if tenant { "tenant" } else { "" }.to_owned(), Request::CreateVolume(request));
        } else if name != S3_VOLUME {
            self.refuse(subject, format!("it does not exist; declare it with `[volumes.{name}]`"));
        }
        if let Some(acl) = &acl {
            let owners = (current.is_some().then_some(info.owner.as_str()), owner.as_deref());
            self.acl(subject, (name, ""), acl, owners).await?;
        }
        let address = om::BucketAddress { volume: name.to_owned(), bucket: String::new() };
        self.schedule(subject, address, snapshots.as_ref(), current.is_some()).await
    }
}
