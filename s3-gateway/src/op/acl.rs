//! Bucket and object ACLs (S3 API, "PutBucketAcl", "GetBucketAcl", "PutObjectAcl", "GetObjectAcl"), and the owner and
//! ACL of a new object.

use bytes::Bytes;
use ozone_client::memory::Reservation;
use ozone_client::proto::om::v1 as om;
use ozone_common::ErrorCode;
use ozone_common::name::S3_VOLUME;
use ozone_iam::{Acl, Action, CannedAcl, Ownership, Permission};

use super::authorize::evaluator;
use super::backend::Backend;
use super::version::{put_version, version_of};
use super::{Admission, Bucket, Request};
use crate::access::{
    RequestedAcl, acl_from_document, acl_from_headers, acl_from_om, acl_setting, acl_to_om, write_acl,
};
use crate::error::{S3Code, S3Error, S3Result};
use crate::gateway::PermissionService;
use crate::response::Response;
use crate::xml::document;

/// LIMIT: maximum size of an ACL document in bytes, enough for 100 grants.
const ACL_MAX: usize = 128 << 10;

/// Returns true if the ACL only grants full control to the bucket owner, which is equivalent to having ACLs disabled.
fn is_owner_full_control(requested: &RequestedAcl, owner: &str) -> bool {
    match requested {
        RequestedAcl::Canned(canned) => *canned == CannedAcl::BucketOwnerFullControl,
        RequestedAcl::Explicit(acl) => {
            acl.is_private(owner) && acl.grants.iter().any(|grant| grant.permission == Permission::FullControl)
        }
    }
}

/// Returns true if the writer counts as a member of the bucket owner's AWS account: the owner, an admin, a user of the
/// bucket's tenant, or a user whose identity policies apply to the bucket.
fn is_in_owners_account(request: &Request, bucket: &Bucket) -> bool {
    let account = request.identity.account();
    let shares_volume = *account.volume != *S3_VOLUME || account.policies.is_some();
    bucket.is_owned_by(&account.user)
        || account.is_admin
        || shares_volume && !evaluator(request, Some(bucket), Action::PutObject).is_cross_account()
}

/// Returns true if a new object with this ACL would be accessible to the bucket owner's account alone, so that a bucket
/// with ACLs disabled can accept it. `private` and `bucket-owner-read` give full control to the writer's account.
fn is_allowed_without_acls(requested: &RequestedAcl, request: &Request, bucket: &Bucket) -> bool {
    match requested {
        RequestedAcl::Canned(CannedAcl::Private | CannedAcl::BucketOwnerRead) => is_in_owners_account(request, bucket),
        RequestedAcl::Canned(_) | RequestedAcl::Explicit(_) => is_owner_full_control(requested, &bucket.owner),
    }
}

/// Rejects a public ACL if the bucket's public access block forbids public ACLs.
fn check_public_access_block(bucket: &Bucket, acl: &Acl) -> S3Result<()> {
    if bucket.rules().public_access_block.block_acls && acl.is_public() {
        return Err(S3Error::new(S3Code::AccessDenied, "the bucket's BlockPublicAcls setting forbids public ACLs"));
    }
    Ok(())
}

impl<B: Backend> PermissionService<B> {
    /// Rejects grants to users that do not exist. Otherwise a typo would grant access to any user created under that
    /// name later.
    pub(super) async fn check_grantees(&self, request: &Request, requested: &RequestedAcl) -> S3Result<()> {
        let account = request.identity.account();
        for user in requested.users() {
            // A tenant's user may have no key under the name without the tenant.
            let exists = self.access.authenticator.has_user(user).await?
                || account.has_two_names()
                    && self.access.authenticator.has_user(&format!("{}${user}", account.volume)).await?;
            if !exists {
                return Err(S3Error::invalid_argument(
                    "CanonicalUser/ID",
                    user.as_bytes(),
                    "the grantee does not exist",
                ));
            }
        }
        Ok(())
    }

    /// Sets the owner and ACL in a new object's metadata, based on the request headers and the bucket's ownership
    /// controls. Also authorizes any ACL, tags and locks that the request sets.
    ///
    /// # Errors
    /// `AccessControlListNotSupported` if the bucket has ACLs disabled, `AccessDenied`, and the errors of
    /// [`acl_from_headers`].
    pub(super) async fn apply_ownership(
        &self,
        request: &Request,
        bucket: &Bucket,
        key: &[u8],
        meta: &mut om::ObjectMeta,
    ) -> S3Result<()> {
        let requested = acl_from_headers(&request.headers)?;
        let user = bucket.owner_name(request.identity.user());
        let yields_ownership =
            requested.as_ref().is_some_and(|requested| is_owner_full_control(requested, &bucket.owner));
        let is_bucket_owned = match bucket.rules().ownership {
            Ownership::BucketOwnerEnforced => match &requested {
                Some(requested) if !is_allowed_without_acls(requested, request, bucket) => {
                    return Err(S3Code::AccessControlListNotSupported.into());
                }
                Some(_) | None => true,
            },
            Ownership::BucketOwnerPreferred => yields_ownership,
            Ownership::ObjectWriter => false,
        };
        // For a writer that native ACLs authorize, the OM decides on the owner, as it does for a native client.
        let is_bucket_owned = is_bucket_owned && request.admission == Admission::ByS3Rules;
        // Anonymous uploads belong to the bucket owner.
        let owner = if is_bucket_owned || user.is_empty() { &bucket.owner } else { user };
        let rules = || evaluator(request, Some(bucket), Action::PutObject);
        if let Some(requested) = requested.filter(|_| !is_bucket_owned) {
            let acl = requested.to_acl(owner, &bucket.owner);
            check_public_access_block(bucket, &acl)?;
            self.check_grantees(request, &requested).await?;
            let is_included = rules().write_includes(&acl);
            self.access.authorize_on_new_object(request, bucket, Action::PutObjectAcl, key, is_included).await?;
            meta.acl = Some(acl_to_om(&acl));
        }
        if !meta.tags.is_empty() {
            // A user may tag the objects that she owns.
            let is_included = !is_bucket_owned && (!user.is_empty() || rules().has_write_grant());
            self.access.authorize_on_new_object(request, bucket, Action::PutObjectTagging, key, is_included).await?;
        }
        // Owning an object does not imply permission to lock it, because a locked object stays in the bucket at the
        // bucket owner's expense.
        let lock = meta.lock.unwrap_or_default();
        for (is_requested, action) in
            [(lock.mode != 0, Action::PutObjectRetention), (lock.held.is_some(), Action::PutObjectLegalHold)]
        {
            if is_requested {
                self.access.authorize_on_new_object(request, bucket, action, key, false).await?;
            }
        }
        meta.is_bucket_owners = is_bucket_owned && user != bucket.owner;
        Ok(())
    }

    /// Reads the ACL document from the request body. Returns `None` if the headers specify the ACL.
    async fn read_acl_document(&self, request: &mut Request) -> S3Result<Option<(Bytes, Reservation)>> {
        match acl_from_headers(&request.headers)? {
            Some(_) => Ok(None),
            None => self.shared.read_document(request, ACL_MAX).await.map(Some),
        }
    }

    async fn requested_acl(
        &self,
        request: &Request,
        document: Option<&(Bytes, Reservation)>,
        owner: &str,
    ) -> S3Result<RequestedAcl> {
        let requested = match acl_from_headers(&request.headers)? {
            Some(requested) => requested,
            None => acl_from_document(document.map_or(&[], |(bytes, _)| bytes), owner)?,
        };
        self.check_grantees(request, &requested).await?;
        Ok(requested)
    }

    /// Rejects an ACL for a bucket that has ACLs disabled, unless the ACL only grants full control to the bucket owner.
    /// The exception is for tools such as s3cmd, which read the ACL of a copy's source and set it on the destination.
    async fn check_acl_is_noop(
        &self,
        request: &Request,
        document: Option<&(Bytes, Reservation)>,
        bucket: &Bucket,
    ) -> S3Result<()> {
        match self.requested_acl(request, document, &bucket.owner).await? {
            requested @ RequestedAcl::Explicit(_) if is_owner_full_control(&requested, &bucket.owner) => Ok(()),
            _ => Err(S3Code::AccessControlListNotSupported.into()),
        }
    }

    /// Replaces a bucket's ACL.
    pub(super) async fn put_bucket_acl(&self, mut request: Request) -> S3Result<Response> {
        let document = self.read_acl_document(&mut request).await?;
        let bucket = self.shared.fresh_bucket(&request).await?;
        if !bucket.rules().ownership.acls_enabled() {
            // No call follows, and no native ACL lets a user change a bucket's settings.
            if request.admission != Admission::ByS3Rules {
                return Err(S3Code::AccessDenied.into());
            }
            self.check_acl_is_noop(&request, document.as_ref(), &bucket).await?;
            return Ok(Response::ok());
        }
        let requested = self.requested_acl(&request, document.as_ref(), &bucket.owner).await?;
        let acl = requested.to_acl(&bucket.owner, &bucket.owner);
        check_public_access_block(&bucket, &acl)?;
        self.put_access_setting(&request, acl_setting(&acl)).await?;
        Ok(Response::ok())
    }

    /// Returns a bucket's ACL.
    pub(super) async fn get_bucket_acl(&self, request: Request) -> S3Result<Response> {
        let bucket = self.shared.fresh_bucket(&request).await?;
        let rules = bucket.rules();
        let acl = rules.acl.filter(|_| rules.ownership.acls_enabled());
        Ok(Response::xml(document("AccessControlPolicy", |out| write_acl(out, rules.owner, acl))))
    }

    /// Replaces an object's ACL.
    pub(super) async fn put_object_acl(&self, mut request: Request) -> S3Result<Response> {
        let document = self.read_acl_document(&mut request).await?;
        // Authorize only now, because the object may have changed owner while the body was being received.
        self.access.authorize_after_body(&mut request).await?;
        let bucket = self.shared.fresh_bucket(&request).await?;
        let object = self.shared.target_object(&request)?;
        let version = version_of(&request.query)?.to_owned();
        let address = Some(object.address());
        let key = object.key.clone();
        let set = om::SetS3Acl { bucket: address, key, version: version.clone(), ..Default::default() };
        let om::KeyInfo { owner, generation, .. } =
            match self.access.stat_as(&request, request.admission, &object, &version).await {
                // Native ACLs can allow the change without allowing a read.
                Err(error) if error.code == ErrorCode::PermissionDenied => {
                    self.access.settle(&request, request.admission, om::authorize::Op::SetS3Acl(set.clone())).await?;
                    self.access.stat_as(&request, Admission::ByS3Rules, &object, &version).await?
                }
                found => found?,
            };
        // ORDER: authorize again after the lookup. Otherwise the ACL could be set on a different object than the one
        // that was authorized.
        self.access.authorize_after_body(&mut request).await?;
        if !bucket.rules().ownership.acls_enabled() {
            self.access.settle(&request, request.admission, om::authorize::Op::SetS3Acl(set)).await?;
            self.check_acl_is_noop(&request, document.as_ref(), &bucket).await?;
            return Ok(Response::ok());
        }
        let acl = self.requested_acl(&request, document.as_ref(), &owner).await?.to_acl(&owner, &bucket.owner);
        check_public_access_block(&bucket, &acl)?;
        let set = om::SetS3Acl { acl: Some(acl_to_om(&acl)), if_generation: generation, ..set };
        let changed = self.shared.client.set_s3_acl(&self.shared.ctx(&request), set).await?;
        let mut response = Response::ok();
        put_version(&mut response.headers, &changed.version);
        Ok(response)
    }

    /// Returns an object's ACL.
    pub(super) async fn get_object_acl(&self, request: Request) -> S3Result<Response> {
        let info = self.metadata.stat(&request).await?;
        let bucket = self.shared.bucket(&request, request.bucket()?.as_str()).await?;
        let acl = info.meta.as_ref().and_then(|meta| meta.acl.as_ref()).map(acl_from_om);
        let (owner, acl) = match bucket.rules().ownership.acls_enabled() {
            true => (&info.owner, acl.as_ref()),
            false => (&bucket.owner, None),
        };
        let mut response = Response::xml(document("AccessControlPolicy", |out| write_acl(out, owner, acl)));
        put_version(&mut response.headers, &info.version);
        Ok(response)
    }
}

#[cfg(test)]
mod tests {
    use crate::op::test_support::{Fixture, call};

    #[tokio::test]
    async fn new_objects_may_be_private_to_the_owners_account_if_acls_are_disabled() {
        let fixture = Fixture::new().await;
        fixture.put("source", "x").await;
        let allow =
            r#""Effect": "Allow", "Action": ["s3:GetObject", "s3:PutObject"], "Resource": "arn:aws:s3:::bucket/*""#;
        let policy = format!(r#"{{"Statement": {{"Principal": {{"AWS": "bob"}}, {allow}}}}}"#);
        fixture.send(call("PUT", "/bucket?policy").body(policy)).await.assert_status(204, "");
        let owner_only = fixture.send(call("GET", "/bucket/source?acl")).await.ok().body;
        // The headers, and whether they are accepted from the owner's account and from another account.
        for (headers, from_owner, from_other) in [
            (&[("x-amz-acl", "private")][..], true, false),
            (&[("x-amz-acl", "bucket-owner-read")], true, false),
            (&[("x-amz-acl", "bucket-owner-full-control")], true, true),
            (&[("x-amz-grant-full-control", "id=alice")], true, true),
            (&[("x-amz-grant-full-control", "id=alice"), ("x-amz-grant-read", "id=\"alice\"")], true, true),
            (&[("x-amz-grant-read", "id=alice")], false, false),
            (&[("x-amz-grant-full-control", "id=alice, id=bob")], false, false),
            (&[("x-amz-acl", "authenticated-read")], false, false),
            (&[("x-amz-acl", "public-read")], false, false),
        ] {
            let copy = call("PUT", "/bucket/k").header("x-amz-copy-source", "bucket/source");
            for write in [call("PUT", "/bucket/k").body("x"), copy, call("POST", "/bucket/k?uploads")] {
                let write = headers.iter().fold(write, |write, (name, value)| write.header(name, value));
                for (write, is_accepted) in [
                    (write.clone(), from_owner),
                    (write.clone().user("root"), from_owner),
                    (write.clone().user("carol").with_policy(format!("{{{allow}}}")), from_owner),
                    (write.user("bob"), from_other),
                ] {
                    let code = if is_accepted { "" } else { "AccessControlListNotSupported" };
                    assert_eq!(fixture.send(write).await.code, code, "{headers:?}");
                    assert_eq!(fixture.send(call("GET", "/bucket/k?acl")).await.ok().body, owner_only);
                }
            }
        }
    }

    #[tokio::test]
    async fn a_policy_lets_an_upload_share_its_object_only_with_put_object_acl() {
        let fixture = Fixture::new().await;
        let ownership = "<OwnershipControls><Rule><ObjectOwnership>ObjectWriter</ObjectOwnership></Rule>";
        fixture
            .send(call("PUT", "/bucket?ownershipControls").body(format!("{ownership}</OwnershipControls>")))
            .await
            .ok();
        fixture.send(call("DELETE", "/bucket?publicAccessBlock")).await.assert_status(204, "");
        fixture.put("source", "x").await;
        let allow = async |actions: &str| {
            let rest = r#""Effect": "Allow", "Principal": "*", "Resource": "arn:aws:s3:::bucket/*""#;
            let policy = format!(r#"{{"Statement": {{"Action": ["s3:GetObject"{actions}], {rest}}}}}"#);
            fixture.send(call("PUT", "/bucket?policy").body(policy)).await.assert_status(204, "");
        };
        for (actions, bucket_acl, may_share) in [
            (r#", "s3:PutObject""#, "private", false),
            (r#", "s3:PutObject*""#, "private", true),
            ("", "public-read-write", true),
        ] {
            allow(actions).await;
            fixture.send(call("PUT", "/bucket?acl").header("x-amz-acl", bucket_acl)).await.ok();
            for (name, value, by_user, by_anonymous) in [
                ("x-amz-acl", "private", true, true),
                ("x-amz-acl", "bucket-owner-full-control", true, true),
                ("x-amz-acl", "public-read", may_share, may_share),
                ("x-amz-grant-read", "id=carol", may_share, may_share),
                ("x-amz-tagging", "a=b", true, may_share),
            ] {
                let copy = call("PUT", "/bucket/k").header("x-amz-copy-source", "bucket/source");
                let copy = copy.header("x-amz-tagging-directive", "REPLACE");
                let put = call("PUT", "/bucket/k").body("x");
                let writes = [put.clone(), copy, call("POST", "/bucket/k?uploads")].map(|it| (it.user("bob"), by_user));
                for (write, is_accepted) in writes.into_iter().chain([(put.user(""), by_anonymous)]) {
                    let code = fixture.send(write.header(name, value)).await.code;
                    assert_eq!(code, if is_accepted { "" } else { "AccessDenied" }, "{actions} {name}: {value}");
                }
            }
        }
    }

    #[tokio::test]
    async fn accepts_only_owner_full_control_if_acls_are_disabled() {
        let fixture = Fixture::new().await;
        fixture.put("k", "x").await;
        for uri in ["/bucket?acl", "/bucket/k?acl"] {
            let current_acl = String::from_utf8(fixture.send(call("GET", uri)).await.ok().body.to_vec()).unwrap();
            fixture.send(call("PUT", uri).body(current_acl.clone())).await.ok();
            let read_only_acl = current_acl.replace("FULL_CONTROL", "READ");
            fixture
                .send(call("PUT", uri).body(read_only_acl))
                .await
                .assert_status(400, "AccessControlListNotSupported");
            for name in ["public-read", "private"] {
                let canned = call("PUT", uri).header("x-amz-acl", name);
                fixture.send(canned).await.assert_status(400, "AccessControlListNotSupported");
            }
        }
    }
}
