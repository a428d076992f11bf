//! A bucket's S3 access settings: its public access block, policy, object ownership and S3 ACL.

use ozone_client::proto::om::v1::{self as om, ObjectOwnership, S3Grantee, S3Permission, SettingKind};
use ozone_common::{Error, Result};
use ozone_iam::GRANTS_MAX;
use prost::Message;
use serde::{Deserialize, Serialize};

use super::documents::decode;
use super::file::{Bucket, normalize};
use super::plan::{Planner, Request, Subject};

pub(super) const PUBLIC_POLICY: &str = "its policy is public, which needs `block_public_access = false`";
const BLOCK_FLAGS: [&str; 4] = ["BlockPublicAcls", "IgnorePublicAcls", "BlockPublicPolicy", "RestrictPublicBuckets"];
const OWNERSHIPS: [ObjectOwnership; 4] = [
    ObjectOwnership::BucketOwnerEnforced,
    ObjectOwnership::BucketOwnerPreferred,
    ObjectOwnership::ObjectWriter,
    ObjectOwnership::Removed,
];

/// The value of `block_public_access`.
#[derive(PartialEq, Serialize, Deserialize)]
#[serde(untagged, expecting = "expected true, false or a list such as [\"BlockPublicAcls\"]")]
pub(super) enum BlockEntry {
    All(bool),
    /// The names of the flags that are set.
    Flags(Vec<String>),
}

impl BlockEntry {
    pub fn of(block: om::PublicAccessBlock) -> Self {
        let flags = [
            block.block_public_acls,
            block.ignore_public_acls,
            block.block_public_policy,
            block.restrict_public_buckets,
        ];
        let names = BLOCK_FLAGS.into_iter().zip(flags).filter(|(_, is_set)| *is_set && !block.removed);
        match names.map(|(name, _)| name.to_owned()).collect::<Vec<_>>() {
            names if names.is_empty() || names.len() == flags.len() => Self::All(!names.is_empty()),
            names => Self::Flags(names),
        }
    }

    pub fn resolve(self) -> Result<om::PublicAccessBlock> {
        let [block_public_acls, ignore_public_acls, block_public_policy, restrict_public_buckets] = match self {
            Self::All(is_blocked) => [is_blocked; 4],
            Self::Flags(names) => {
                if let Some(name) = names.iter().find(|name| !BLOCK_FLAGS.contains(&name.as_str())) {
                    let known = BLOCK_FLAGS.join(", ");
                    return Err(Error::invalid(format!(
                        "block_public_access: unknown flag `{name}`; expected {known}"
                    )));
                }
                BLOCK_FLAGS.map(|flag| names.iter().any(|name| name == flag))
            }
        };
        Ok(om::PublicAccessBlock {
            block_public_acls,
            ignore_public_acls,
            block_public_policy,
            restrict_public_buckets,
            removed: false,
        })
    }
}

pub(super) fn ownership_name(ownership: ObjectOwnership) -> &'static str {
    match ownership {
        ObjectOwnership::BucketOwnerEnforced => "BucketOwnerEnforced",
        ObjectOwnership::BucketOwnerPreferred => "BucketOwnerPreferred",
        ObjectOwnership::ObjectWriter => "ObjectWriter",
        ObjectOwnership::Removed => "",
    }
}

pub(super) fn parse_ownership(name: &str) -> Result<om::OwnershipControls> {
    let expected = "object_ownership: expected BucketOwnerEnforced, BucketOwnerPreferred or ObjectWriter";
    let ownership = OWNERSHIPS.into_iter().find(|ownership| ownership_name(*ownership) == name);
    Ok(om::OwnershipControls { ownership: ownership.ok_or_else(|| Error::invalid(expected))? as i32 })
}

/// Formats a grant as `user:NAME:PERMISSION` or `GROUP:PERMISSION`.
pub(super) fn format_grant(grant: &om::S3Grant) -> String {
    let permission = grant.permission().as_str_name().trim_start_matches("S3_PERMISSION_");
    match grant.grantee() {
        S3Grantee::User => format!("user:{}:{permission}", grant.user),
        group => format!("{}:{permission}", group.as_str_name().trim_start_matches("S3_GRANTEE_").to_ascii_lowercase()),
    }
}

fn parse_grant(text: &str) -> Option<om::S3Grant> {
    // The name of a federated user contains a colon.
    let (grantee, permission) = text.rsplit_once(':')?;
    let (grantee, user) = grantee.split_once(':').unwrap_or((grantee, ""));
    let grantee = S3Grantee::from_str_name(&format!("S3_GRANTEE_{}", grantee.to_ascii_uppercase()))?;
    let permission = S3Permission::from_str_name(&format!("S3_PERMISSION_{}", permission.to_ascii_uppercase()))?;
    let is_known = grantee != S3Grantee::Unspecified && permission != S3Permission::Unspecified;
    let grant = om::S3Grant { grantee: grantee as i32, user: user.to_owned(), permission: permission as i32 };
    (is_known && (grantee == S3Grantee::User) != user.is_empty()).then_some(grant)
}

pub(super) fn parse_s3_acl(grants: &[String]) -> Result<om::S3Acl> {
    if grants.len() > GRANTS_MAX {
        return Err(Error::invalid(format!("s3_acl: an ACL can have at most {GRANTS_MAX} grants")));
    }
    let invalid =
        |text| Error::invalid(format!("s3_acl: invalid grant `{text}`; examples: user:alice:WRITE, all_users:READ"));
    let grants = grants.iter().map(|text| parse_grant(text).ok_or_else(|| invalid(text)));
    Ok(om::S3Acl { grants: grants.collect::<Result<_>>()? })
}

impl Planner<'_> {
    /// Plans the public access block and the policy of an existing bucket.
    pub(super) async fn access(&mut self, subject: Subject<'_>, bucket: &Bucket) -> Result<()> {
        let put = |kind: SettingKind, document: Option<Vec<u8>>| {
            let address = Some(bucket.address.clone());
            Request::PutSetting(om::PutSetting { address, kind: kind as i32, document: document.map(Into::into) })
        };
        let mut block = match self.setting(bucket, SettingKind::PublicAccessBlock).await? {
            None => BlockEntry::All(true),
            Some(document) => BlockEntry::of(decode(&document).map_err(|error| error.context(subject.1))?),
        }
        .resolve()?;
        if let Some(declared) = bucket.block_public_access.filter(|declared| *declared != block) {
            block = declared;
            let detail = match BlockEntry::of(block) {
                BlockEntry::All(is_blocked) => format!("block_public_access -> {is_blocked}"),
                BlockEntry::Flags(names) => format!("block_public_access -> [{}]", names.join(", ")),
            };
            self.update(subject, detail, put(SettingKind::PublicAccessBlock, Some(block.encode_to_vec())));
        }
        let Some(policy) = &bucket.policy else { return Ok(()) };
        let declared = (!policy.is_empty()).then(|| policy.clone());
        let current = self.setting(bucket, SettingKind::Policy).await?;
        if declared != current.map(|document| normalize(&String::from_utf8_lossy(&document))) {
            if bucket.is_policy_public && block.block_public_policy {
                self.refuse(subject, PUBLIC_POLICY);
            }
            let detail = if declared.is_some() { "new policy" } else { "remove the policy" };
            self.update(subject, detail.to_owned(), put(SettingKind::Policy, declared.map(String::into_bytes)));
        }
        Ok(())
    }
}
