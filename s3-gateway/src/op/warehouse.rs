//! A bucket as the Iceberg catalog sees it. Each access is an S3 operation of the caller, so policies, encryption, rate
//! limits and notifications apply as they do to any other.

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
use ozone_iceberg::{Condition, DOCUMENT_MAX, ErrorKind, Object, Page, Properties, Result, Warehouse};
use tokio_util::task::AbortOnDropHandle;

use super::{Admission, Backend, Request};
use crate::body::{Body, BodyClaims};
use crate::catalog::{Caller, Reservation};
use crate::condition::must_match;
use crate::error::{S3Code, S3Error, S3Result};
use crate::gateway::Gateway;
use crate::response::Response;
use crate::route::{Op, Query, Target, key_name, percent_encode};

pub(crate) struct CallersBucket<'a, B> {
    gateway: &'a Arc<Gateway<B>>,
    caller: &'a Caller,
    name: BucketName,
}

fn encoded(text: &str) -> String {
    let mut out = Vec::new();
    percent_encode(text.as_bytes(), true, &mut out);
    String::from_utf8_lossy(&out).into_owned()
}

impl<'a, B: Backend> CallersBucket<'a, B> {
    /// Checks that the bucket can be a warehouse, and if `adds_files`, that it would keep them.
    pub async fn open(gateway: &'a Arc<Gateway<B>>, caller: &'a Caller, name: &str, adds_files: bool) -> Result<Self> {
        let invalid = |error: Error| ErrorKind::BadRequest.with(format_args!("invalid warehouse: {}", error.message));
        let opened = Self { gateway, caller, name: BucketName::new(name).map_err(invalid)? };
        let bucket = gateway.shared.bucket(&opened.request(Op::HeadBucket, "", &[], Bytes::new())?, name).await?;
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
            headers.insert(*name, HeaderValue::from_str(value).map_err(|error| Error::internal(error.to_string()))?);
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
            extras: Default::default(),
            admission: Admission::None,
        })
    }

    async fn run(&self, op: Op, key: &str, fields: &[(&'static str, &str)], data: Bytes) -> S3Result<Response> {
        self.spawn(self.request(op, key, fields, data)?).await
    }

    /// In an unoptimized build, the frames of the catalog and of an operation together would overflow the stack.
    fn spawn(&self, request: Request) -> impl Future<Output = S3Result<Response>> + use<B> {
        let gateway = self.gateway.clone();
        let task =
            AbortOnDropHandle::new(tokio::spawn(async move { super::serve(&gateway, request, &mut None).await }));
        async {
            task.await.map_err(|error| Error::internal(format!("an operation of the catalog has ended: {error}")))?
        }
    }

    /// Authorizes a delete that S3's own operation cannot express.
    async fn authorized_delete(&self, key: &str) -> S3Result<Request> {
        let mut request = self.request(Op::DeleteObject, key, &[], Bytes::new())?;
        self.gateway.access.admit_request(&request).await?;
        Box::pin(self.gateway.access.authorize(&mut request)).await.map(|()| request)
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

    fn reserve(&self, bytes: usize) -> Result<Reservation> {
        self.gateway.catalog_memory.reserve(bytes, true)
    }

    async fn get(&self, key: &str) -> Result<Option<Object<Reservation>>> {
        let response = match self.run(Op::GetObject, key, &[], Bytes::new()).await {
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
        let reservation = self.reserve(2 * length as usize)?;
        Ok(Some(Object { data: collect(response).await?, etag, reservation }))
    }

    async fn put(&self, key: &str, data: Bytes, condition: Condition<'_>) -> Result<()> {
        let condition = match condition {
            Condition::Absent => ("if-none-match", "*"),
            Condition::Unchanged(etag) => ("if-match", etag),
        };
        Ok(self.run(Op::PutObject, key, &[condition], data).await.map(drop)?)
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
        let token = if token.is_empty() { String::new() } else { format!("&continuation-token={}", encoded(token)) };
        let query =
            Query::parse(&format!("list-type=2&delimiter=/&max-keys={limit}&prefix={}{token}", encoded(directory)))?;
        let request = Request { query, ..self.request(Op::ListObjectsV2, "", &[], Bytes::new())? };
        let document = collect(self.spawn(request).await?).await?;
        let root = crate::xml::parse(&document, "ListBucketResult")?;
        let mut names = Vec::new();
        for (list, field) in [("Contents", "Key"), ("CommonPrefixes", "Prefix")] {
            for entry in root.all(list) {
                names.extend(
                    entry.require(field)?.strip_prefix(directory).filter(|it| !it.is_empty()).map(str::to_owned),
                );
            }
        }
        Ok(Page { names, next: root.get("NextContinuationToken")?.map(str::to_owned) })
    }

    async fn remove_directory(&self, directory: &str, to_trash: bool) -> Result<()> {
        let request = self.authorized_delete(directory).await?;
        // The gateway has decided only on the directory. For a native call, the OM applies the policies to its contents.
        let ctx =
            CallContext::new(request.id.clone(), Some(request.identity.user().clone()), self.gateway.shared.timeout())
                .with_protocol(Protocol::Native, request.peer.secure)
                .with_origin(request.peer.client, self.gateway.shared.request_ids.gateway_id());
        let ctx = request.add_session(ctx);
        let bucket = Some(request.bucket_address()?);
        let path = directory.to_owned().into();
        let delete =
            om::DeletePath { bucket, path, recursive: to_trash, to_trash, has_client_trash: true, if_closed_at: 0 };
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
