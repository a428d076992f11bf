//! Bucket operations (S3 API, "ListBuckets", "CreateBucket", "HeadBucket", "DeleteBucket", "GetBucketLocation").
//!
//! Buckets created through S3 are in the volume `s3v`, or in the tenant's volume if the user belongs to a tenant.

use std::collections::HashMap;

use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use ozone_client::CallContext;
use ozone_client::proto::om::v1 as om;
use ozone_common::ErrorCode;
use ozone_common::limits::LIST_LIMIT_MAX;
use ozone_common::name::S3_VOLUME;
use ozone_common::tag::BUCKET_TAGS_MAX;
use ozone_iam::{Action, Ownership};
use ozone_s3::replica;

use super::backend::Backend;
use super::list::write_owner;
use super::object::strict_text;
use super::{Request, page, tagging};
use crate::access::{NewBucket, acl_from_headers, acl_setting, ownership_setting, public_access_block_setting};
use crate::config::ObjectOwnership;
use crate::error::{S3Code, S3Error, S3Result};
use crate::gateway::BucketService;
use crate::response::Response;
use crate::route::Op;
use crate::time::iso_8601;
use crate::xml::{document, parse};

/// LIMIT: maximum size of a CreateBucket configuration in bytes, enough for 50 tags.
const CONFIGURATION_MAX: usize = 256 << 10;
/// LIMIT: maximum number of buckets in one ListBuckets response, as in S3.
const BUCKETS_MAX: u32 = 10_000;
static BUCKET_REGION: HeaderName = HeaderName::from_static("x-amz-bucket-region");
static ACCESS_POINT_ALIAS: HeaderName = HeaderName::from_static("x-amz-access-point-alias");
static OBJECT_COUNT: HeaderName = HeaderName::from_static(replica::OBJECT_COUNT);
static BYTES_USED: HeaderName = HeaderName::from_static("x-ozone-bytes-used");

impl<B: Backend> BucketService<B> {
    /// Lists the buckets that the user may use.
    pub(super) async fn list_buckets(&self, request: Request) -> S3Result<Response> {
        let query = &request.query;
        let max_buckets = match query.number("max-buckets")? {
            None => BUCKETS_MAX,
            Some(max_buckets) if (1..=BUCKETS_MAX).contains(&max_buckets) => max_buckets,
            Some(other) => {
                let message = format!("max-buckets must be a number from 1 to {BUCKETS_MAX}");
                return Err(S3Error::invalid_argument("max-buckets", other.to_string().as_bytes(), message));
            }
        };
        let prefix = query.text("prefix")?.unwrap_or_default();
        let mut start_after = match query.bytes("continuation-token").filter(|token| !token.is_empty()) {
            None => String::new(),
            Some(token) => String::from_utf8_lossy(&page::parse_token(&self.token_key, token)?).into_owned(),
        };
        let other_region =
            query.bytes("bucket-region").is_some_and(|region| region != self.shared.config.region.as_bytes());
        let ctx = self.shared.ctx(&request);
        let user = ctx.user.as_deref().unwrap_or_default();
        let account = request.identity.account();
        // The OM decides which buckets are listed. It applies `owner` only to an admin, and in 0.3.0 to everybody.
        let lists_whole_account = (account.policies.is_some() || account.is_tenant_admin || account.lists_all_buckets)
            && self.access.authorize_without_bucket(&request, Action::ListAllMyBuckets).is_ok();
        let mut buckets: Vec<om::BucketInfo> = Vec::new();
        let mut truncated = !other_region;
        while truncated && (buckets.len() as u32) < max_buckets {
            let list = om::ListBuckets {
                volume: account.volume.to_string(),
                prefix: prefix.to_owned(),
                start_after: start_after.clone(),
                limit: (max_buckets - buckets.len() as u32).min(LIST_LIMIT_MAX),
                owner: if lists_whole_account { String::new() } else { user.to_owned() },
            };
            let page = match self.shared.client.list_buckets(&ctx, list).await {
                Ok(page) => page,
                // The volume is created together with its first bucket.
                Err(error) if error.code == ErrorCode::VolumeNotFound => om::BucketList::default(),
                Err(error) => return Err(error.into()),
            };
            truncated = page.truncated;
            if let Some(address) = page.buckets.last().and_then(|last| last.address.as_ref()) {
                start_after.clone_from(&address.bucket);
            } else {
                truncated = false;
            }
            buckets.extend(page.buckets);
        }
        truncated &= !other_region;
        Ok(Response::xml(document("ListAllMyBucketsResult", |out| {
            write_owner(out, "Owner", account.owner_name());
            out.element("Buckets", |out| {
                for bucket in &buckets {
                    out.element("Bucket", |out| {
                        out.text("Name", bucket.address.as_ref().map_or("", |address| &address.bucket));
                        out.value("CreationDate", iso_8601(bucket.created_ms));
                        out.text("BucketRegion", &self.shared.config.region);
                    });
                }
            });
            if truncated {
                out.text("ContinuationToken", &page::token(&self.token_key, start_after.as_bytes()));
            }
            if !prefix.is_empty() {
                out.text("Prefix", prefix);
            }
        })))
    }

    /// Creates a bucket.
    pub(super) async fn create_bucket(&self, mut request: Request) -> S3Result<Response> {
        let (document, _reservation) = self.shared.read_document(&mut request, CONFIGURATION_MAX).await?;
        let mut constraint = String::new();
        let mut tags = HashMap::new();
        if !document.is_empty() {
            let root = parse(&document, "CreateBucketConfiguration")?;
            for name in ["Location", "Bucket"] {
                if root.child(name)?.is_some_and(|element| element.count() > 0) {
                    return Err(S3Error::not_implemented(format_args!("CreateBucket with `{name}`")));
                }
            }
            let location = root.get("LocationConstraint")?.map(str::trim).unwrap_or_default();
            if !location.is_empty() && location != self.shared.config.region && !self.shared.config.accept_any_region {
                return Err(S3Error::new(
                    S3Code::InvalidLocationConstraint,
                    format!("the location constraint must match this server's region `{}`", self.shared.config.region),
                )
                .detail("LocationConstraint", location));
            }
            location.clone_into(&mut constraint);
            if let Some(set) = root.child("Tags")? {
                tags = tagging::parse_tag_set(set, BUCKET_TAGS_MAX)?;
            }
        }
        request.extras.new_bucket = Some(Box::new(NewBucket { location: constraint, tags: tags.clone() }));
        self.access.authorize(&mut request).await?;
        if !tags.is_empty() {
            self.access.authorize_without_bucket(&request, Action::TagResource)?;
        }
        let ctx = self.shared.ctx(&request);
        let address = request.bucket_address()?;
        let object_lock = request.headers.get("x-amz-bucket-object-lock-enabled");
        let object_lock = object_lock.is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"true"));
        let create = om::CreateBucket {
            address: Some(address),
            // A tenant's volume is created together with the tenant.
            create_volume: **request.volume() == *S3_VOLUME,
            lock: object_lock.then(om::BucketLock::default),
            settings: self.initial_settings(&request).await?,
            tags,
            ..Default::default()
        };
        let created = self.shared.client.create_bucket(&ctx, create).await;
        self.shared.bucket_cache.invalidate(request.volume(), request.bucket()?.as_str());
        match created {
            Ok(_) => {}
            Err(error) if error.code == ErrorCode::BucketAlreadyExists => {
                let existing = self.shared.bucket(&request, request.bucket()?.as_str()).await?;
                let is_owner = existing.is_owned_by(request.identity.user());
                let code = if is_owner { S3Code::BucketAlreadyOwnedByYou } else { S3Code::BucketAlreadyExists };
                return Err(S3Error::from(code).detail("BucketName", request.bucket()?.as_str()));
            }
            Err(error) => return Err(error.into()),
        }
        Response::ok().text(header::LOCATION, &format!("/{}", request.bucket()?))
    }

    /// Returns a new bucket's access settings. Request headers override the gateway's configured defaults.
    async fn initial_settings(&self, request: &Request) -> S3Result<Vec<om::Setting>> {
        const OWNERSHIP: &str = "x-amz-object-ownership";
        let ownership = match strict_text(&request.headers, OWNERSHIP)? {
            Some(name) => Some(Ownership::parse(name).ok_or_else(|| {
                let message = "object ownership must be BucketOwnerEnforced, BucketOwnerPreferred or ObjectWriter";
                S3Error::invalid_argument(OWNERSHIP, name.as_bytes(), message)
            })?),
            None => match self.shared.config.object_ownership {
                ObjectOwnership::BucketOwnerEnforced => Some(Ownership::BucketOwnerEnforced),
                ObjectOwnership::BucketOwnerPreferred => Some(Ownership::BucketOwnerPreferred),
                // No ownership controls, which was S3's default before April 2023.
                ObjectOwnership::ObjectWriter => None,
            },
        };
        let mut settings = Vec::new();
        if ownership != Some(Ownership::BucketOwnerEnforced) {
            settings.push(ownership_setting(ownership));
        }
        if !self.shared.config.block_public_access {
            settings.push(public_access_block_setting(None));
        }
        let Some(requested) = acl_from_headers(&request.headers)? else { return Ok(settings) };
        let owner = request.identity.account().owner_name();
        let acl = requested.to_acl(owner, owner);
        if acl.is_private(owner) {
            return Ok(settings);
        }
        if ownership == Some(Ownership::BucketOwnerEnforced) {
            return Err(S3Code::InvalidBucketAclWithObjectOwnership.into());
        }
        if self.shared.config.block_public_access && acl.is_public() {
            return Err(S3Code::InvalidBucketAclWithBlockPublicAccessError.into());
        }
        self.permissions.check_grantees(request, &requested).await?;
        settings.push(acl_setting(&acl));
        Ok(settings)
    }

    /// Checks that a bucket exists, and returns its object count and used bytes.
    pub(super) async fn head_bucket(&self, request: Request) -> S3Result<Response> {
        // The counts and the site role must be current.
        let info = om::InfoBucket { address: Some(request.bucket_address()?) };
        let bucket = self.shared.client.info_bucket(&self.shared.ctx(&request), info).await?;
        let peer =
            om::SitePeer { bucket_id: bucket.id, created_ms: bucket.created_ms, role: bucket.site, knows_pairs: true };
        let response = self.access.add_missing_grant(&request, Response::ok()).await?;
        super::replica::announce(response, true)
            .text(HeaderName::from_static(replica::PEER), &replica::describe_peer(peer))?
            .number(OBJECT_COUNT.clone(), bucket.key_count)
            .number(BYTES_USED.clone(), bucket.used_bytes)
            .header(ACCESS_POINT_ALIAS.clone(), HeaderValue::from_static("false"))
            .text(BUCKET_REGION.clone(), &self.shared.config.region)
    }

    /// Adds `x-amz-bucket-region` to a listing, or to an error other than a missing bucket. SDKs read it from a
    /// rejected request to find the region to sign for (S3 API, "HeadBucket").
    pub(crate) fn add_region_header(&self, op: Option<Op>, error_code: Option<&str>, out: &mut HeaderMap) {
        let has_region = match error_code {
            Some(code) => code != S3Code::NoSuchBucket.name(),
            None => matches!(op, Some(Op::ListObjects | Op::ListObjectsV2)),
        };
        if has_region && let Ok(region) = HeaderValue::from_str(&self.shared.config.region) {
            out.insert(&BUCKET_REGION, region);
        }
    }

    /// Deletes an empty bucket.
    pub(super) async fn delete_bucket(&self, request: Request) -> S3Result<Response> {
        let ctx = self.shared.ctx(&request);
        let address = request.bucket_address()?;
        let delete = om::DeleteBucket { address: Some(address.clone()) };
        self.shared.bucket_cache.invalidate(request.volume(), request.bucket()?.as_str());
        match self.shared.client.delete_bucket(&ctx, delete.clone()).await {
            Ok(om::Empty {}) => return Ok(Response::no_content()),
            Err(error) if error.code == ErrorCode::BucketNotEmpty => {}
            Err(error) => return Err(error.into()),
        }
        let list = om::ListVersions { bucket: Some(address.clone()), limit: 1, ..Default::default() };
        if !self.shared.client.list_versions(&ctx, list).await?.versions.is_empty() {
            return Err(S3Code::BucketNotEmpty.into());
        }
        self.abort_all_uploads(&ctx, &address).await?;
        self.shared.client.delete_bucket(&ctx, delete).await?;
        Ok(Response::no_content())
    }

    /// Aborts all multipart uploads in a bucket. S3 considers a bucket that contains only incomplete uploads to be
    /// empty, but the OM does not delete it until they are aborted.
    async fn abort_all_uploads(&self, ctx: &CallContext, address: &om::BucketAddress) -> S3Result<()> {
        loop {
            let list = om::ListUploads { bucket: Some(address.clone()), limit: LIST_LIMIT_MAX, ..Default::default() };
            let page = self.shared.client.list_uploads(ctx, list).await?;
            for om::UploadInfo { key, upload, .. } in page.uploads {
                match self
                    .shared
                    .client
                    .abort_upload(ctx, om::AbortUpload { bucket: Some(address.clone()), key, upload })
                    .await
                {
                    Ok(om::Empty {}) => {}
                    // A concurrent request completed or aborted the upload.
                    Err(error) if error.code == ErrorCode::UploadNotFound => {}
                    Err(error) => return Err(error.into()),
                }
            }
            if !page.truncated {
                return Ok(());
            }
        }
    }

    /// Returns a bucket's region. As in S3, the result is empty for `us-east-1`.
    pub(super) async fn get_bucket_location(&self, request: Request) -> S3Result<Response> {
        let info = om::InfoBucket { address: Some(request.bucket_address()?) };
        self.shared.client.info_bucket(&self.shared.ctx(&request), info).await?;
        let region = if self.shared.config.region == "us-east-1" { "" } else { &self.shared.config.region };
        Ok(Response::xml(document("LocationConstraint", |out| out.content(region))))
    }
}
