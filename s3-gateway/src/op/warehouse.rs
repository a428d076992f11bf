//! A bucket as the Iceberg catalog sees it. Each access is an S3 operation of the caller, so policies, encryption and
//! notifications apply as they do to any other. The rate limits count a request once, so that they interrupt none.

use std::sync::Arc;

use bytes::Bytes;
use http::header::{CONTENT_LENGTH, ETAG};
use http::{HeaderMap, HeaderValue};
use http_body_util::BodyExt;
use ozone_client::CallContext;
use ozone_client::proto::om::v1 as om;
use ozone_common::name::BucketName;
use ozone_common::telemetry::Protocol;
use ozone_common::{Error, ErrorCode};
use ozone_iceberg::{
    Condition, DOCUMENT_MAX, ErrorKind, LABELLED, Listed, Object, Page, Properties, Result, Warehouse, Write,
};
use tokio_util::task::AbortOnDropHandle;

use super::list::ListParams;
use super::{Admission, Backend, Bucket, Request, page};
use crate::access::Extras;
use crate::auth::Claim;
use crate::body::{Body, BodyClaims};
use crate::catalog::{Account, Caller, Reservation, is_vended};
use crate::condition::must_match;
use crate::encryption::request_default;
use crate::error::{S3Code, S3Error, S3Result};
use crate::gateway::Gateway;
use crate::response::Response;
use crate::route::{Op, Query, Target, key_name, percent_encode};

pub(crate) struct CallersBucket<'a, B> {
    gateway: &'a Arc<Gateway<B>>,
    caller: &'a Caller,
    memory: &'a Account<'a>,
    name: BucketName,
}

/// Lets the catalog and its engines, which send no encryption headers, satisfy a policy that requires them.
pub(super) fn request_default_encryption(request: &mut Request, bucket: &Bucket) -> S3Result<()> {
    let Some(default) = &bucket.settings.encryption else { return Ok(()) };
    match request.op {
        // The catalog renames only its own keys.
        Op::RenameObject if request.extras.is_for_catalog => {
            request_default(request.extras.upload_headers.insert(Box::default()), default)
        }
        Op::PutObject | Op::CopyObject | Op::CreateMultipartUpload
            if request.extras.is_for_catalog || is_vended(&request.identity) =>
        {
            request_default(&mut request.headers, default)
        }
        _ => Ok(()),
    }
}

fn encoded(text: &str) -> String {
    let mut out = Vec::new();
    percent_encode(text.as_bytes(), true, &mut out);
    String::from_utf8_lossy(&out).into_owned()
}

impl<'a, B: Backend> CallersBucket<'a, B> {
    /// Checks that the bucket can be a warehouse, and if `adds_files`, that it would keep them.
    pub async fn open(
        gateway: &'a Arc<Gateway<B>>,
        (caller, memory): (&'a Caller, &'a Account<'a>),
        name: &str,
        adds_files: bool,
    ) -> Result<Self> {
        let invalid = |error: Error| ErrorKind::BadRequest.with(format_args!("invalid warehouse: {}", error.message));
        let opened = Self { gateway, caller, memory, name: BucketName::new(name).map_err(invalid)? };
        let request = Request { extras: Extras::default(), ..opened.request(Op::HeadBucket, "", &[], Bytes::new())? };
        // Java takes a 503 to mean that its commit may have happened.
        gateway.access.admit_request(&request).await.map_err(|error| ErrorKind::TooManyRequests.with(error.message))?;
        let bucket = gateway.shared.bucket(&request, name).await?;
        let mut rules = bucket.settings.lifecycle.iter().flat_map(|lifecycle| &lifecycle.rules);
        let reason = if bucket.layout != "FILE_SYSTEM_OPTIMIZED" {
            "its layout is flat; make a new one with `ozone iceberg create`"
        } else if bucket.source.is_some() {
            "it is a link"
        } else if adds_files && rules.any(om::lifecycle::Rule::expires_keys) {
            "its lifecycle rules would delete files that tables need"
        } else {
            return Ok(opened);
        };
        Err(ErrorKind::BadRequest.with(format_args!("bucket `{name}` cannot be a warehouse, because {reason}")))
    }

    /// An empty key addresses the bucket, and an empty header is omitted.
    fn request(&self, op: Op, key: &str, fields: &[(&'static str, &str)], data: Bytes) -> S3Result<Request> {
        let mut headers = HeaderMap::from_iter([(CONTENT_LENGTH, data.len().into())]);
        for (name, value) in fields.iter().filter(|(_, value)| !value.is_empty()) {
            headers.insert(
                *name,
                HeaderValue::from_bytes(value.as_bytes()).map_err(|error| Error::internal(error.to_string()))?,
            );
        }
        let claims = BodyClaims::unsigned(&headers, false)?;
        Ok(Request {
            identity: self.caller.user.identity.clone(),
            id: self.caller.request_id.clone(),
            op,
            target: match key {
                "" => Target::Bucket(self.name.clone()),
                _ => Target::Object(self.name.clone(), key_name(Bytes::from(key.to_owned()))?),
            },
            query: Query::parse("")?,
            headers,
            body: Body::from_bytes(data, claims, self.gateway.shared.md5.clone()),
            peer: self.caller.peer,
            connection: Default::default(),
            extras: Extras { is_for_catalog: true, ..Extras::default() },
            admission: Admission::None,
        })
    }

    async fn run(&self, op: Op, key: &str, fields: &[(&'static str, &str)], data: Bytes) -> S3Result<Response> {
        self.spawn(self.request(op, key, fields, data)?).await
    }

    /// In an unoptimized build, the frames of the catalog and of an operation together would overflow the stack.
    fn spawn(&self, request: Request) -> impl Future<Output = S3Result<Response>> + use<B> {
        let gateway = self.gateway.clone();
        let task = AbortOnDropHandle::new(tokio::spawn(async move {
            super::serve(&gateway, request, &mut Claim::default()).await
        }));
        async {
            task.await.map_err(|error| Error::internal(format!("an operation of the catalog has ended: {error}")))?
        }
    }

    /// Authorizes a delete that S3's own operation cannot express.
    async fn authorized_delete(&self, key: &str) -> S3Result<Request> {
        let mut request = self.request(Op::DeleteObject, key, &[], Bytes::new())?;
        Box::pin(self.gateway.access.authorize(&mut request)).await.map(|()| request)
    }

    /// Authorizes the removal of a directory itself, and returns the call that removes it. It is a native call, for
    /// which the OM applies the policies to the directory's contents.
    async fn authorized_removal(&self, directory: &str, to_trash: bool) -> S3Result<(CallContext, om::DeletePath)> {
        let request = self.authorized_delete(directory).await?;
        let ctx =
            CallContext::new(request.id.clone(), Some(request.identity.user().clone()), self.gateway.shared.timeout())
                .with_protocol(Protocol::Native, request.peer.secure)
                .with_origin(request.peer.client, self.gateway.shared.request_ids.gateway_id());
        let ctx = request.add_credential(ctx).with_table_cleanup();
        let (bucket, path) = (Some(request.bucket_address()?), directory.to_owned().into());
        Ok((
            ctx,
            om::DeletePath {
                bucket,
                path,
                recursive: to_trash,
                to_trash,
                has_client_trash: true,
                ..Default::default()
            },
        ))
    }

    async fn read(&self, key: &str, is_survey: bool) -> Result<Option<Object<Reservation>>> {
        let mut request = self.request(Op::GetObject, key, &[], Bytes::new())?;
        request.extras.is_survey = is_survey;
        let response = match self.spawn(request).await {
            Err(error) if error.code == S3Code::NoSuchKey => return Ok(None),
            found => found?,
        };
        let header = |name| response.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
        let length = response.body.length().or(header(CONTENT_LENGTH).parse().ok());
        let Some(length) = length.filter(|length| *length <= DOCUMENT_MAX as u64) else {
            return Err(ErrorKind::BadRequest.with(format_args!("`{key}` exceeds {} MiB", DOCUMENT_MAX >> 20)));
        };
        // The data is copied once, into the response.
        let etag = header(ETAG).to_owned();
        let label = header(http::header::CONTENT_TYPE).strip_prefix(LABELLED).unwrap_or_default().to_owned();
        let reservation = self.reserve(2 * length as usize).await?;
        Ok(Some(Object { data: collect(response).await?, etag, label, reservation }))
    }

    fn listing(&self, directory: &str, token: &str, parameters: &str) -> S3Result<Request> {
        let token = if token.is_empty() { String::new() } else { format!("&continuation-token={}", encoded(token)) };
        let query = Query::parse(&format!("list-type=2{parameters}&prefix={}{token}", encoded(directory)))?;
        Ok(Request { query, ..self.request(Op::ListObjectsV2, "", &[], Bytes::new())? })
    }

    /// Runs an authorized listing, without the detour of its XML.
    async fn page(&self, request: &Request, has_label: impl Fn(&[u8]) -> bool) -> S3Result<Page> {
        let Gateway { shared, buckets, .. } = &**self.gateway;
        let list = ListParams::v2(&request.query, &buckets.token_key)?.request(request.bucket_address()?);
        let Some(list) = list else { return Ok(Page::default()) };
        let length = list.prefix.len();
        let found = shared.client.list_keys(&shared.ctx(request), list).await?;
        let files = found.keys.iter().map(|info| {
            let label = info.meta.as_ref().and_then(|meta| meta.headers.get("content-type")?.strip_prefix(LABELLED));
            (&info.key, label.filter(|_| has_label(&info.key)).unwrap_or_default())
        });
        let listed = |(key, label): (&Bytes, &str)| Listed {
            name: String::from_utf8_lossy(key.get(length..).unwrap_or_default()).into_owned(),
            label: label.to_owned(),
        };
        let keys = files.chain(found.common_prefixes.iter().map(|key| (key, ""))).map(listed).collect();
        Ok(Page { keys, next: found.truncated.then(|| page::token(&buckets.token_key, &found.last)) })
    }
}

async fn collect(response: Response) -> Result<Bytes> {
    Ok(response.body.collect().await.map_err(|error| ErrorKind::ServiceUnavailable.with(error))?.to_bytes())
}

fn cause(error: &S3Error) -> Option<ErrorCode> {
    error.cause.as_ref().map(|cause| cause.code)
}

impl<B: Backend> Warehouse for CallersBucket<'_, B> {
    type Reservation = Reservation;

    fn name(&self) -> &str {
        self.name.as_str()
    }

    fn now_ms(&self) -> i64 {
        self.gateway.shared.env.clock.now_ms() as i64
    }

    fn random(&self) -> u128 {
        u128::from(self.gateway.shared.env.rng.next_u64()) << 64 | u128::from(self.gateway.shared.env.rng.next_u64())
    }

    async fn reserve(&self, bytes: usize) -> Result<Reservation> {
        self.memory.reserve(bytes).await
    }

    async fn get(&self, key: &str) -> Result<Option<Object<Reservation>>> {
        self.read(key, false).await
    }

    async fn inspect(&self, key: &str) -> Result<Option<Object<Reservation>>> {
        self.read(key, true).await
    }

    async fn put(&self, key: &str, data: Bytes, Write { condition, label, is_cleanup }: Write<'_>) -> Result<()> {
        let condition = match condition {
            Condition::Absent => ("if-none-match", "*"),
            Condition::Unchanged(etag) => ("if-match", etag),
        };
        let kind = if label.is_empty() { String::new() } else { format!("{LABELLED}{label}") };
        let mut request = self.request(Op::PutObject, key, &[condition, ("content-type", &kind)], data)?;
        request.extras.cleans_table = is_cleanup;
        Ok(self.spawn(request).await.map(drop)?)
    }

    async fn rename(&self, from: &str, etag: &str, to: &str) -> Result<()> {
        let source = format!("{}/{}", self.name, encoded(from));
        let fields =
            [("x-amz-rename-source", &*source), ("x-amz-rename-source-if-match", etag), ("if-none-match", "*")];
        self.run(Op::RenameObject, to, &fields, Bytes::new()).await.map(drop).map_err(|error| match cause(&error) {
            Some(ErrorCode::KeyAlreadyExists) => ErrorKind::AlreadyExists.with(error),
            _ => error.into(),
        })
    }

    async fn delete(&self, key: &str, etag: &str) -> Result<()> {
        let request = self.authorized_delete(key).await?;
        let bucket = Some(request.bucket_address()?);
        let conditions = Some(must_match(etag));
        // Without `must_exist`, the purge of a table that was just renamed would go on.
        let delete =
            om::DeleteKey { bucket, key: key.to_owned().into(), conditions, must_exist: true, ..Default::default() };
        let deleted = self.gateway.shared.client.delete_key(&self.gateway.shared.ctx(&request), delete).await;
        Ok(deleted.map(drop).map_err(S3Error::from_conditional_write)?)
    }

    async fn discard(&self, key: &str) {
        if let Err(error) = self.run(Op::DeleteObject, key, &[], Bytes::new()).await {
            tracing::info!(%error, bucket = %self.name, key, "an unreferenced file of the Iceberg catalog remains");
        }
    }

    async fn list(&self, directory: &str, token: &str, limit: usize) -> Result<Page> {
        let Gateway { shared, access, .. } = &**self.gateway;
        let mut request = self.listing(directory, token, &format!("&delimiter=/&max-keys={limit}"))?;
        Box::pin(access.authorize(&mut request)).await?;
        let bucket = shared.bucket(&request, self.name.as_str()).await?;
        let read = self.request(Op::GetObject, "", &[], Bytes::new())?;
        Ok(self.page(&request, |key| access.may_read(&read, &bucket, key)).await?)
    }

    async fn survey(&self, directory: &str, token: &str) -> Result<Page> {
        let request = Request { admission: Admission::ByS3Rules, ..self.listing(directory, token, "")? };
        Ok(self.page(&request, |_| true).await?)
    }

    async fn check_removal(&self, directory: &str) -> Result<()> {
        let (ctx, delete) = self.authorized_removal(directory, true).await?;
        match self.gateway.shared.client.authorize(&ctx, om::authorize::Op::DeletePath(delete)).await {
            Err(error) if error.code != ErrorCode::KeyNotFound => Err(S3Error::from(error).into()),
            _ => Ok(()),
        }
    }

    async fn remove_directory(&self, directory: &str, to_trash: bool) -> Result<()> {
        let (ctx, delete) = self.authorized_removal(directory, to_trash).await?;
        match self.gateway.shared.client.delete_path(&ctx, delete).await {
            Err(error) if error.code != ErrorCode::KeyNotFound => Err(S3Error::from(error).into()),
            _ => Ok(()),
        }
    }

    async fn vend(&self, paths: &[&str]) -> Result<Option<Properties>> {
        Ok(self.caller.vend(&self.gateway.sts, self.name.as_str(), paths).await?)
    }
}

impl From<S3Error> for ozone_iceberg::Error {
    fn from(error: S3Error) -> Self {
        let kind = match (cause(&error), error.code, error.code.status().as_u16()) {
            (Some(ErrorCode::DirectoryNotFound), ..) => ErrorKind::NoSuchNamespace,
            (Some(ErrorCode::DirectoryNotEmpty), ..) => {
                return ErrorKind::NamespaceNotEmpty.with("the namespace is not empty");
            }
            (_, S3Code::NoSuchBucket, _) => ErrorKind::NoSuchWarehouse,
            (_, S3Code::PreconditionFailed | S3Code::NoSuchKey, _) => ErrorKind::CommitFailed,
            (_, S3Code::InvalidBucketState, _) | (.., 403) => ErrorKind::Forbidden,
            (.., 429) => ErrorKind::TooManyRequests,
            (.., 503) => ErrorKind::ServiceUnavailable,
            (.., 500..) => ErrorKind::ServiceFailure,
            _ => ErrorKind::BadRequest,
        };
        kind.with(error.message)
    }
}
