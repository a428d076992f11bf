//! Inputs to S3 authorization: converts a request and its bucket's access settings to the types that `ozone-iam`
//! evaluates. `op/authorize.rs` runs the evaluation and adds the object's own owner, ACL and tags.

mod acl;
mod action;
mod request_context;
mod upload;

use ozone_client::proto::om::v1::{self as om, SettingKind};
use ozone_iam::{Acl, Ownership, Policy, PublicAccessBlock};
pub(crate) use ozone_iam::{BucketAccess, acl_from_om};
use prost::Message;

pub(crate) use self::acl::{RequestedAcl, acl_from_document, acl_from_headers, acl_to_om, write_acl};
pub(crate) use self::action::{action, is_authorized_after_body, reads_object};
pub(crate) use self::request_context::{Extras, NewBucket, S3RequestContext};
pub(crate) use self::upload::initial_headers;
use crate::error::S3Result;
use crate::response::Response;

/// The response header that describes the parts of a submitted policy that have no effect.
const POLICY_WARNING: http::HeaderName = http::HeaderName::from_static("x-ozone-policy-warning");
/// LIMIT: bytes in that header. A proxy may have only 4 KiB for all headers.
const WARNING_MAX: usize = 2048;

/// Adds the warnings about a submitted policy to the response.
pub(crate) fn add_warnings(response: Response, policy: &Policy) -> S3Result<Response> {
    let printable = |letter: char| if letter.is_ascii_graphic() || letter == ' ' { letter } else { '?' };
    let text: String = policy.warnings().join(" | ").chars().map(printable).take(WARNING_MAX).collect();
    if text.is_empty() { Ok(response) } else { response.text(POLICY_WARNING, text.trim_end()) }
}

/// Encodes a public access block as an OM bucket setting. `None` records that the block was deleted.
pub(crate) fn public_access_block_setting(block: Option<PublicAccessBlock>) -> om::Setting {
    let document = match block {
        None => om::PublicAccessBlock { removed: true, ..Default::default() },
        Some(block) => om::PublicAccessBlock {
            block_public_acls: block.block_acls,
            ignore_public_acls: block.ignore_acls,
            block_public_policy: block.block_policy,
            restrict_public_buckets: block.restrict_public,
            removed: false,
        },
    };
    encode_setting(SettingKind::PublicAccessBlock, &document)
}

/// Encodes ownership controls as an OM bucket setting. `None` records that the controls were deleted.
pub(crate) fn ownership_setting(ownership: Option<Ownership>) -> om::Setting {
    let ownership = match ownership {
        None => om::ObjectOwnership::Removed,
        Some(Ownership::BucketOwnerEnforced) => om::ObjectOwnership::BucketOwnerEnforced,
        Some(Ownership::BucketOwnerPreferred) => om::ObjectOwnership::BucketOwnerPreferred,
        Some(Ownership::ObjectWriter) => om::ObjectOwnership::ObjectWriter,
    };
    encode_setting(SettingKind::OwnershipControls, &om::OwnershipControls { ownership: ownership as i32 })
}

/// Encodes a bucket ACL as an OM bucket setting.
pub(crate) fn acl_setting(acl: &Acl) -> om::Setting {
    encode_setting(SettingKind::Acl, &acl_to_om(acl))
}

fn encode_setting(kind: SettingKind, document: &impl Message) -> om::Setting {
    om::Setting { kind: kind as i32, document: Some(document.encode_to_vec().into()) }
}

#[cfg(test)]
mod tests {
    use ozone_iam::CannedAcl;

    use super::*;
    use crate::op::Settings;

    fn read_access(settings: &[om::Setting]) -> BucketAccess {
        Settings::read("b", 1, settings).unwrap().access
    }

    #[test]
    fn settings_round_trip_and_default_to_private() {
        assert_eq!(read_access(&[]), BucketAccess::default());
        for controls in Ownership::ALL.map(Some).into_iter().chain([None]) {
            assert_eq!(read_access(&[ownership_setting(controls)]).ownership, controls);
        }
        for block in [
            None,
            Some(PublicAccessBlock::default()),
            Some(PublicAccessBlock { ignore_acls: true, ..PublicAccessBlock::default() }),
        ] {
            assert_eq!(read_access(&[public_access_block_setting(block)]).public_access_block, block);
        }
        let acl = CannedAcl::PublicReadWrite.to_acl("alice", "alice");
        assert_eq!(read_access(&[acl_setting(&acl)]).acl, Some(acl));
    }

    #[test]
    fn unparsable_policy_denies_all_access() {
        let policy = om::Setting { kind: SettingKind::Policy as i32, document: Some("{}".into()) };
        let deny_all = r#"{"Statement": {"Effect": "Deny", "Principal": "*", "Action": "*", "Resource": "*"}}"#;
        assert_eq!(read_access(&[policy]).policy, Some(Policy::parse_bucket_policy(deny_all, "b").unwrap()));
    }
}
