//! The native ACLs of volumes and buckets.

use std::collections::BTreeMap;

use ozone_client::proto::om::v1::{self as om, SettingKind};
use ozone_common::acl::{self, ACL_LENGTH_MAX, Entry, Rights, Scope};
use ozone_common::name::S3_VOLUME;
use ozone_common::{Error, Result};
use serde::Deserialize;

use super::documents::decode;
use super::file::Bucket;
use super::plan::{Planner, Request, Subject};
use super::{Declarations, Target};

/// An ACL in which the order and the spelling of the entries make no difference.
#[derive(Clone, Default, PartialEq, Deserialize)]
#[serde(try_from = "Vec<String>")]
pub(super) struct Acl(BTreeMap<(acl::Subject, Scope), Rights>);

impl TryFrom<Vec<String>> for Acl {
    type Error = Error;

    fn try_from(entries: Vec<String>) -> Result<Self> {
        let mut merged = BTreeMap::<_, Rights>::new();
        for entry in entries {
            let Entry { subject, rights, scope } = entry.parse()?;
            let all = merged.entry((subject, scope)).or_default();
            *all = all.with(rights);
        }
        merged.retain(|_, rights| !rights.is_empty());
        if merged.len() > ACL_LENGTH_MAX {
            return Err(Error::invalid(format!("an ACL can have at most {ACL_LENGTH_MAX} entries")));
        }
        Ok(Self(merged))
    }
}

impl Acl {
    /// Returns the ACL with which the OM creates the S3 volume.
    pub fn of_new_s3_volume() -> Self {
        let rights = [acl::Right::Read, acl::Right::Write, acl::Right::List].into_iter().collect();
        Self([((acl::Subject::World, Scope::Access), rights)].into())
    }

    /// Reads the ACL of a volume, or of a bucket if `bucket` is not empty, without the owner's implicit entry.
    pub async fn read(target: Target<'_>, volume: &str, bucket: &str, owner: &str) -> Result<Self> {
        let request = om::GetAcl { object: Some(object(volume, bucket)) };
        let entries = target.client.get_acl(&(target.context)(), request).await?.entries;
        Self::try_from(entries.into_iter().skip(usize::from(!owner.is_empty())).collect::<Vec<_>>())
    }

    /// Removes a user's entry. The OM stores none for the owner, who has all permissions anyway.
    pub fn without_user(mut self, user: &str) -> Self {
        self.0.remove(&(acl::Subject::User(user.to_owned()), Scope::Access));
        self
    }

    pub fn is_public(&self) -> bool {
        self.0.keys().any(|(subject, _)| matches!(subject, acl::Subject::World | acl::Subject::Anonymous))
    }

    /// Returns whether new buckets or keys inherit an entry.
    pub fn has_defaults(&self) -> bool {
        self.0.keys().any(|(_, scope)| *scope == Scope::Default)
    }

    pub fn entries(&self) -> Vec<String> {
        self.0
            .clone()
            .into_iter()
            .map(|((subject, scope), rights)| Entry { subject, rights, scope }.to_string())
            .collect()
    }
}

fn object(volume: &str, bucket: &str) -> om::AclObject {
    om::AclObject { volume: volume.to_owned(), bucket: bucket.to_owned(), ..Default::default() }
}

impl Planner<'_> {
    /// Plans an ACL, and returns whether it changes. `owners` has the current owner, if the volume or bucket exists,
    /// and the declared one. The ACL of a new one is always set, because it may inherit entries.
    pub(super) async fn acl(
        &mut self,
        subject: Subject<'_>,
        (volume, bucket): (&str, &str),
        declared: &Acl,
        owners: (Option<&str>, Option<&str>),
    ) -> Result<bool> {
        if let (Some(current_owner), declared_owner) = owners {
            let owner = declared_owner.unwrap_or(current_owner);
            let current = Acl::read(self.target, volume, bucket, current_owner).await?;
            if current.without_user(owner) == declared.clone().without_user(owner) {
                return Ok(false);
            }
        }
        let entries = declared.entries();
        let detail = format!("acl -> [{}]", entries.join(", "));
        let request = om::ChangeAcl { object: Some(object(volume, bucket)), mode: om::AclMode::Set as i32, entries };
        self.update(subject, detail, Request::ChangeAcl(request));
        Ok(true)
    }

    pub(super) async fn bucket_acl(
        &mut self,
        subject: Subject<'_>,
        bucket: &Bucket,
        current: Option<&om::BucketInfo>,
        declarations: &Declarations,
    ) -> Result<()> {
        let Some(declared) = &bucket.acl else { return Ok(()) };
        let om::BucketAddress { volume, bucket: name } = &bucket.address;
        let owners = (current.map(|info| info.owner.as_str()), bucket.owner.as_deref());
        if !self.acl(subject, (volume, name), declared, owners).await? || !declared.is_public() || bucket.link.is_some()
        {
            return Ok(());
        }
        let mut block = bucket.block_public_access;
        if block.is_none() && current.is_some() {
            block = self.setting(bucket, SettingKind::PublicAccessBlock).await?.as_deref().map(decode).transpose()?;
        }
        if blocks_public_acls(block, volume == S3_VOLUME || declarations.tenants.contains_key(volume)) {
            self.refuse(subject, "its `acl` is public, which needs `block_public_access = false`");
        }
        Ok(())
    }
}

/// Returns whether the OM refuses a public entry. By default, it does so only in the S3 volume and in tenants.
pub(super) fn blocks_public_acls(block: Option<om::PublicAccessBlock>, is_s3_volume: bool) -> bool {
    block.map_or(is_s3_volume, |block| block.block_public_acls && !block.removed)
}
