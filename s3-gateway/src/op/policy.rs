//! A bucket's access settings: policy, public access block and ownership controls.
//!
//! See S3 API, "PutBucketPolicy", "GetBucketPolicyStatus", "PutPublicAccessBlock", "PutBucketOwnershipControls" and the
//! corresponding GET and DELETE operations.

use http::header::{self, HeaderValue};
use ozone_client::proto::om::v1::{self as om, SettingKind};
use ozone_iam::{Acl, Ownership, POLICY_LENGTH_MAX, Policy, PublicAccessBlock};

use super::Request;
use super::backend::Backend;
use crate::access::{ownership_setting, public_access_block_setting};
use crate::error::{S3Code, S3Error, S3Result};
use crate::gateway::PermissionService;
use crate::response::Response;
use crate::xml::{document, parse};

/// LIMIT: maximum size in bytes of a public access block or ownership controls document.
const DOCUMENT_MAX: usize = 16 << 10;

fn parse_bool(text: Option<&str>) -> S3Result<bool> {
    match text.map(str::trim) {
        None => Ok(false),
        Some(text) if text.eq_ignore_ascii_case("true") => Ok(true),
        Some(text) if text.eq_ignore_ascii_case("false") => Ok(false),
        Some(_) => Err(S3Error::new(S3Code::MalformedXML, "a boolean element must be true or false")),
    }
}

impl<B: Backend> PermissionService<B> {
    /// Changes an access setting of the request's bucket. The change takes effect immediately on this gateway, and
    /// within a second on all others.
    pub(super) async fn put_access_setting(&self, request: &Request, setting: om::Setting) -> S3Result<()> {
        self.shared.change_setting(request, setting.kind(), setting.document).await
    }

    /// Replaces a bucket's policy.
    pub(super) async fn put_bucket_policy(&self, mut request: Request) -> S3Result<Response> {
        let (bytes, _reservation) = self.shared.read_document(&mut request, POLICY_LENGTH_MAX).await?;
        let malformed = |message: String| S3Error::new(S3Code::MalformedPolicy, message);
        let text = ozone_common::text::decode(&bytes).map_err(|error| malformed(format!("invalid policy: {error}")))?;
        let bucket = self.shared.fresh_bucket(&request).await?;
        let policy = Policy::parse_bucket_policy(&text, &bucket.name).and_then(Policy::validate_new);
        let policy = policy.map_err(|error| malformed(error.to_string()))?;
        // AWS refuses an unknown name too, and its clients would not show the warning.
        if policy.is_refused_by_aws() && !policy.warnings().is_empty() {
            return Err(malformed(policy.warnings().join("; ")));
        }
        if policy.is_public() && bucket.rules().public_access_block.block_policy {
            return Err(S3Error::new(
                S3Code::AccessDenied,
                "the bucket's BlockPublicPolicy setting forbids public policies",
            ));
        }
        self.shared.change_setting(&request, SettingKind::Policy, Some(text.into())).await?;
        crate::access::add_warnings(Response::no_content(), &policy)
    }

    /// Returns a bucket's policy as it was submitted, without a byte-order mark.
    pub(super) async fn get_bucket_policy(&self, request: Request) -> S3Result<Response> {
        let get = om::GetSetting { address: Some(request.bucket_address()?), kind: SettingKind::Policy as i32 };
        match self.shared.client.get_setting(&self.shared.ctx(&request), get).await?.document {
            Some(text) => {
                let mut response = Response::ok().bytes(text);
                response.headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
                Ok(response)
            }
            None => Err(S3Code::NoSuchBucketPolicy.into()),
        }
    }

    /// Returns whether a bucket is public.
    pub(super) async fn get_bucket_policy_status(&self, request: Request) -> S3Result<Response> {
        let bucket = self.shared.fresh_bucket(&request).await?;
        let is_public = bucket.rules().is_public() || bucket.has_public_native_acl;
        Ok(Response::xml(document("PolicyStatus", |out| out.value("IsPublic", is_public))))
    }

    /// Replaces a bucket's public access block.
    pub(super) async fn put_public_access_block(&self, mut request: Request) -> S3Result<Response> {
        let (bytes, _reservation) = self.shared.read_document(&mut request, DOCUMENT_MAX).await?;
        let root = parse(&bytes, "PublicAccessBlockConfiguration")?;
        let block = PublicAccessBlock {
            block_acls: parse_bool(root.get("BlockPublicAcls")?)?,
            ignore_acls: parse_bool(root.get("IgnorePublicAcls")?)?,
            block_policy: parse_bool(root.get("BlockPublicPolicy")?)?,
            restrict_public: parse_bool(root.get("RestrictPublicBuckets")?)?,
        };
        self.put_access_setting(&request, public_access_block_setting(Some(block))).await?;
        Ok(Response::ok())
    }

    /// Returns a bucket's public access block.
    pub(super) async fn get_public_access_block(&self, request: Request) -> S3Result<Response> {
        let block = self.shared.fresh_bucket(&request).await?.settings.access.public_access_block;
        let block = block.ok_or(S3Code::NoSuchPublicAccessBlockConfiguration)?;
        Ok(Response::xml(document("PublicAccessBlockConfiguration", |out| {
            out.value("BlockPublicAcls", block.block_acls);
            out.value("IgnorePublicAcls", block.ignore_acls);
            out.value("BlockPublicPolicy", block.block_policy);
            out.value("RestrictPublicBuckets", block.restrict_public);
        })))
    }

    /// Removes a bucket's public access block.
    pub(super) async fn delete_public_access_block(&self, request: Request) -> S3Result<Response> {
        self.put_access_setting(&request, public_access_block_setting(None)).await?;
        Ok(Response::no_content())
    }

    /// Sets a bucket's ownership controls. ACLs can be disabled only if the bucket's ACL is private, because its
    /// grantees would otherwise lose access without anyone noticing.
    pub(super) async fn put_bucket_ownership_controls(&self, mut request: Request) -> S3Result<Response> {
        let (bytes, _reservation) = self.shared.read_document(&mut request, DOCUMENT_MAX).await?;
        let root = parse(&bytes, "OwnershipControls")?;
        let mut rules = root.all("Rule");
        let (Some(rule), None) = (rules.next(), rules.next()) else {
            return Err(S3Error::new(S3Code::MalformedXML, "OwnershipControls must contain exactly one Rule"));
        };
        let ownership = Ownership::parse(rule.require("ObjectOwnership")?.trim()).ok_or_else(|| {
            S3Error::new(
                S3Code::MalformedXML,
                "ObjectOwnership must be BucketOwnerEnforced, BucketOwnerPreferred or ObjectWriter",
            )
        })?;
        let bucket = self.shared.fresh_bucket(&request).await?;
        let grants_to_others = |acl: &Acl| !acl.is_private(&bucket.owner);
        if ownership == Ownership::BucketOwnerEnforced && bucket.rules().acl.is_some_and(grants_to_others) {
            let message = "the bucket's ACL grants access to other users; make it private before disabling ACLs";
            return Err(S3Error::new(S3Code::InvalidBucketAclWithObjectOwnership, message));
        }
        self.put_access_setting(&request, ownership_setting(Some(ownership))).await?;
        Ok(Response::ok())
    }

    /// Returns a bucket's ownership controls, if it has any.
    pub(super) async fn get_bucket_ownership_controls(&self, request: Request) -> S3Result<Response> {
        let ownership = self.shared.fresh_bucket(&request).await?.settings.access.ownership;
        let ownership = ownership.ok_or(S3Code::OwnershipControlsNotFoundError)?;
        Ok(Response::xml(document("OwnershipControls", |out| {
            out.element("Rule", |out| out.value("ObjectOwnership", ownership.name()));
        })))
    }

    /// Removes a bucket's ownership controls. Objects then belong to their writers.
    pub(super) async fn delete_bucket_ownership_controls(&self, request: Request) -> S3Result<Response> {
        self.put_access_setting(&request, ownership_setting(None)).await?;
        Ok(Response::no_content())
    }
}

#[cfg(test)]
mod tests {
    use crate::op::test_support::{Fixture, call};

    #[tokio::test]
    async fn bucket_policy_is_stored_without_a_byte_order_mark_and_must_be_unambiguous() {
        let fixture = Fixture::new().await;
        let policy = |time: &str| {
            let statement = serde_json::json!({
                "Effect": "Allow", "Principal": {"AWS": "bob"}, "Action": "s3:*", "Resource": "arn:aws:s3:::bucket/*",
                "Condition": {"DateLessThan": {"aws:CurrentTime": time}},
            });
            serde_json::json!({"Statement": statement}).to_string()
        };
        let valid = policy("2030-03-04T00:00:00+05:30");
        fixture.send(call("PUT", "/bucket?policy").body(format!("\u{feff}{valid}"))).await.assert_status(204, "");
        assert_eq!(fixture.send(call("GET", "/bucket?policy")).await.ok().body, valid);
        for invalid in [policy("20300304").into_bytes(), valid.encode_utf16().flat_map(u16::to_le_bytes).collect()] {
            fixture.send(call("PUT", "/bucket?policy").body(invalid)).await.assert_status(400, "MalformedPolicy");
        }
    }
}
