//! DeleteObject and DeleteObjects (S3 API, "DeleteObject", "DeleteObjects").

use std::time::{Duration, Instant};

use bytes::Bytes;
use http::HeaderMap;
use http::header::{self, HeaderValue};
use ozone_client::CallContext;
use ozone_client::proto::{self, om::v1 as om};
use ozone_common::Error;
use ozone_common::limits::DELETE_KEYS_MAX;
use ozone_common::telemetry::Paths;

use super::Request;
use super::authorize::Admission;
use super::backend::Backend;
use super::bucket_cache::BucketCache;
use super::lock::requests_governance_bypass;
use super::object::strict_text;
use super::version::{DELETE_MARKER, put_version, version_of};
use crate::audit;
use crate::condition::must_match;
use crate::error::{S3Code, S3Error, S3Result};
use crate::gateway::ObjectService;
use crate::response::Response;
use crate::route::key_name;
use crate::time::{parse_http_date, parse_iso_8601};
use crate::xml::{self, parse};

/// LIMIT: maximum size of a DeleteObjects body in bytes. 1,000 escaped keys of 1,024 bytes take about 6 MiB.
const DELETE_MAX: usize = 8 << 20;

const IF_MATCH_TIME: &str = "x-amz-if-match-last-modified-time";
const IF_MATCH_SIZE: &str = "x-amz-if-match-size";

/// How long one request may occupy a runtime thread before it yields.
const YIELD_INTERVAL: Duration = Duration::from_millis(5);

/// The preconditions of a conditional delete.
#[derive(Clone, Default, PartialEq, Debug)]
struct DeleteConditions {
    etag: Option<String>,
    /// The expected modification time in milliseconds since the Unix epoch, compared at a precision of one second.
    modified_ms: Option<u64>,
    size: Option<u64>,
}

impl DeleteConditions {
    fn is_unconditional(&self) -> bool {
        *self == Self::default()
    }

    fn from_headers(headers: &HeaderMap) -> S3Result<Self> {
        let invalid = |name: &str, value: &str| {
            S3Error::invalid_argument(name, value.as_bytes(), "the value of the condition is malformed")
        };
        let modified = IF_MATCH_TIME;
        let size = IF_MATCH_SIZE;
        Ok(Self {
            etag: strict_text(headers, header::IF_MATCH.as_str())?.map(|etag| etag.trim().to_owned()),
            modified_ms: match strict_text(headers, modified)? {
                None => None,
                Some(text) => Some(parse_http_date(text.as_bytes()).ok_or_else(|| invalid(modified, text))?),
            },
            size: match strict_text(headers, size)? {
                None => None,
                Some(text) => Some(text.parse().map_err(|_| invalid(size, text))?),
            },
        })
    }
}

/// A key, or a version of a key, to delete.
struct DeleteEntry {
    key: Bytes,
    /// The version ID, or empty if the request names no version.
    version: String,
    preconditions: DeleteConditions,
}

fn parse_entries(bytes: &[u8]) -> S3Result<(Vec<DeleteEntry>, bool)> {
    let malformed = |message: String| S3Error::new(S3Code::MalformedXML, message);
    let root = parse(bytes, "Delete")?;
    let quiet = match root.get("Quiet")?.map(str::trim) {
        None | Some("false" | "") => false,
        Some("true") => true,
        Some(_) => return Err(malformed("Quiet must be true or false".to_owned())),
    };
    let mut entries = Vec::new();
    for object in root.all("Object") {
        let preconditions = DeleteConditions {
            etag: object.get("ETag")?.map(|etag| etag.trim().to_owned()),
            modified_ms: match object.get("LastModifiedTime")? {
                None => None,
                Some(text) => Some(
                    parse_http_date(text.as_bytes())
                        .or_else(|| parse_iso_8601(text.trim()).map(|ms| ms / 1000 * 1000))
                        .ok_or_else(|| {
                            malformed("LastModifiedTime is not an HTTP date or an ISO 8601 time".to_owned())
                        })?,
                ),
            },
            size: match object.get("Size")? {
                None => None,
                Some(text) => Some(text.trim().parse().map_err(|_| malformed("Size is not a number".to_owned()))?),
            },
        };
        let key = Bytes::copy_from_slice(object.require("Key")?.as_bytes());
        entries.push(DeleteEntry {
            key,
            version: object.get("VersionId")?.unwrap_or_default().to_owned(),
            preconditions,
        });
    }
    if entries.is_empty() || entries.len() > DELETE_KEYS_MAX {
        return Err(malformed(format!("expected 1 to {DELETE_KEYS_MAX} keys, found {}", entries.len())));
    }
    Ok((entries, quiet))
}

/// Audits each entry that has failed, by itself or with the whole request. The OM audits the entries that it deletes.
fn audit_failures(
    buckets: &BucketCache,
    request: &Request,
    entries: &[DeleteEntry],
    outcomes: &[Option<S3Result<om::KeyDeleted>>],
    of_request: Option<&S3Error>,
) -> S3Result<()> {
    let (volume, bucket) = (request.volume(), request.bucket()?);
    let behind_link = buckets.behind_link(volume, bucket.as_str());
    let (signer, paths) = (request.identity.signer(), Paths { bucket: &behind_link, ..Paths::default() });
    let mut records = audit::records_with_paths(signer, request.op.name(), &request.id, request.peer.client, paths);
    for (entry, outcome) in entries.iter().zip(outcomes) {
        if let Some(error) = outcome.as_ref().map_or(of_request, |outcome| outcome.as_ref().err()) {
            let resource = format!("/{volume}/{bucket}/{}", String::from_utf8_lossy(&entry.key));
            audit::add_failure(&mut records, &resource, &entry.version, error);
        }
    }
    Ok(())
}

impl<B: Backend> ObjectService<B> {
    /// Deletes one key or version if the entry's preconditions hold.
    async fn delete_if(
        &self,
        ctx: &CallContext,
        bucket: &om::BucketAddress,
        entry: &DeleteEntry,
        bypass_governance: bool,
    ) -> S3Result<om::KeyDeleted> {
        let DeleteEntry { key, version, preconditions } = entry;
        key_name(key.clone())?;
        let mut conditions = match preconditions.etag.as_deref() {
            None => om::Conditions::default(),
            Some("*") => om::Conditions { if_present: true, ..Default::default() },
            Some(etag) => must_match(etag),
        };
        if preconditions.modified_ms.is_some() || preconditions.size.is_some() {
            // The OM cannot check these conditions. Check them here, and delete only the generation that was checked.
            let lookup = om::LookupKey {
                bucket: Some(bucket.clone()),
                key: key.clone(),
                version: version.clone(),
                only_range: true,
                ..Default::default()
            };
            let found = self.shared.client.lookup_key(ctx, lookup).await?;
            let info = found.info.ok_or_else(|| Error::internal("the OM's lookup response has no key info"))?;
            let time_differs = preconditions.modified_ms.is_some_and(|ms| ms / 1000 != info.modified_ms / 1000);
            let etag_differs = conditions.if_generation != 0 && conditions.if_generation != info.generation;
            let size_differs = preconditions.size.is_some_and(|size| size != info.length);
            let checks = [(etag_differs, "If-Match"), (time_differs, IF_MATCH_TIME), (size_differs, IF_MATCH_SIZE)];
            if let Some((_, condition)) = checks.into_iter().find(|(differs, _)| *differs) {
                return Err(S3Error::from(S3Code::PreconditionFailed).detail("Condition", condition));
            }
            conditions.if_generation = info.generation;
        }
        let delete = om::DeleteKey {
            bucket: Some(bucket.clone()),
            key: key.clone(),
            conditions: Some(conditions),
            must_exist: false,
            version: version.clone(),
            bypass_governance,
        };
        self.shared.client.delete_key(ctx, delete).await.map_err(S3Error::from_conditional_write)
    }

    /// Deletes an object. An unconditional delete succeeds even if the object does not exist.
    pub(super) async fn delete_object(&self, request: Request) -> S3Result<Response> {
        let object = self.shared.target_object(&request)?;
        let preconditions = DeleteConditions::from_headers(&request.headers)?;
        let entry =
            DeleteEntry { key: object.key.clone(), version: version_of(&request.query)?.to_owned(), preconditions };
        let deleted = if request.extras.replica.is_some() {
            let DeleteEntry { key, version, .. } = entry;
            let mut delete = om::DeleteKey { bucket: Some(object.address()), key, version, ..Default::default() };
            super::replica::add_to(&mut delete.conditions, &request);
            Box::pin(self.shared.client.delete_key(&object.ctx, delete)).await?
        } else {
            self.delete_if(&object.ctx, &object.address(), &entry, requests_governance_bypass(&request)).await?
        };
        let mut response = Response::no_content();
        put_version(&mut response.headers, &deleted.version);
        if deleted.delete_marker {
            response.headers.insert(DELETE_MARKER.clone(), HeaderValue::from_static("true"));
        }
        Ok(response)
    }

    /// Deletes entries that have valid names and no preconditions in one RPC, and returns a result for each.
    async fn delete_batch(
        &self,
        ctx: &CallContext,
        bucket: &om::BucketAddress,
        entries: &[&DeleteEntry],
        bypass_governance: bool,
    ) -> S3Result<Vec<S3Result<om::KeyDeleted>>> {
        let keys = entries.iter().map(|entry| entry.key.clone()).collect::<Vec<_>>();
        if keys.is_empty() {
            return Ok(Vec::new());
        }
        let mut versions: Vec<String> = entries.iter().map(|entry| entry.version.clone()).collect();
        if versions.iter().all(String::is_empty) {
            versions.clear();
        }
        let delete = om::DeleteKeys { bucket: Some(bucket.clone()), keys, versions, bypass_governance };
        let om::DeleteKeysReply { errors, deleted } = self.shared.client.delete_keys(ctx, delete).await?;
        if errors.len() != entries.len() || deleted.len() != entries.len() {
            return Err(Error::internal("the OM's DeleteKeys response has the wrong number of results").into());
        }
        let outcome = |(error, deleted): (proto::common::v1::Error, om::KeyDeleted)| match error.code {
            0 => Ok(deleted),
            _ => Err(Error::from(error).into()),
        };
        Ok(errors.into_iter().zip(deleted).map(outcome).collect())
    }

    /// Deletes the entries of a DeleteObjects request, and sets their `outcomes`. After an error, some may have none.
    /// Authorizes each entry separately, because permissions can differ by key.
    async fn delete_entries(
        &self,
        request: &mut Request,
        entries: &[DeleteEntry],
        outcomes: &mut [Option<S3Result<om::KeyDeleted>>],
    ) -> S3Result<()> {
        let bucket = self.shared.bucket(request, request.bucket()?.as_str()).await?;
        let address = request.bucket_address()?;
        let bypass = requests_governance_bypass(request);
        let mut admissions: Vec<Option<Admission>> = Vec::with_capacity(entries.len());
        let mut last_yield = Instant::now();
        for (entry, outcome) in entries.iter().zip(&mut *outcomes) {
            request.extras.entry_etag.clone_from(&entry.preconditions.etag);
            let admission = self.access.authorize_delete_entry(request, &bucket, (&entry.key, &entry.version));
            admissions.push(admission.as_ref().ok().copied());
            *outcome = admission.err().map(Err);
            // Evaluating long policies for many keys can starve other tasks on this thread.
            if last_yield.elapsed() > YIELD_INTERVAL {
                tokio::task::yield_now().await;
                last_yield = Instant::now();
            }
        }
        for by in [Admission::ByS3Rules, Admission::ByNativeAcls] {
            let ctx = self.shared.ctx_with(request, by);
            // Delete keys before versions, because a request may name both a key and one of its versions.
            for with_version in [false, true] {
                let is_in_batch = |index: &usize| {
                    let entry = &entries[*index];
                    let is_batchable = entry.preconditions.is_unconditional() && key_name(entry.key.clone()).is_ok();
                    admissions[*index] == Some(by) && is_batchable && entry.version.is_empty() != with_version
                };
                let indexes: Vec<usize> = (0..entries.len()).filter(is_in_batch).collect();
                let batch: Vec<&DeleteEntry> = indexes.iter().map(|index| &entries[*index]).collect();
                let results = match self.delete_batch(&ctx, &address, &batch, bypass).await {
                    // The other entries may be deleted, so the request as a whole must not appear to be refused.
                    Err(error) if error.code == S3Code::AccessDenied && batch.len() < entries.len() => {
                        batch.iter().map(|_| Err(error.clone())).collect()
                    }
                    results => results?,
                };
                indexes.into_iter().zip(results).for_each(|(index, result)| outcomes[index] = Some(result));
            }
        }
        for ((entry, admission), outcome) in entries.iter().zip(admissions).zip(outcomes) {
            if let (None, Some(admission)) = (&outcome, admission) {
                let ctx = self.shared.ctx_with(request, admission);
                *outcome = Some(self.delete_if(&ctx, &address, entry, bypass).await);
            }
        }
        Ok(())
    }

    /// Deletes up to 1,000 objects.
    pub(super) async fn delete_objects(&self, mut request: Request) -> S3Result<Response> {
        // Require a checksum, so that a body that was corrupted in transit cannot delete the wrong keys.
        if !request.headers.contains_key("content-md5") && request.body.declared_checksum().is_none() {
            return Err(S3Error::new(
                S3Code::InvalidRequest,
                "DeleteObjects requires a Content-MD5 or x-amz-checksum-* header",
            ));
        }
        let (document, _reservation) = self.shared.read_document(&mut request, DELETE_MAX).await?;
        let (entries, quiet) = parse_entries(&document)?;
        let mut outcomes = Vec::from_iter(entries.iter().map(|_| None));
        let result = self.delete_entries(&mut request, &entries, &mut outcomes).await;
        audit_failures(&self.shared.bucket_cache, &request, &entries, &outcomes, result.as_ref().err())?;
        result?;
        Ok(Response::xml(xml::document("DeleteResult", |out| {
            for (entry, outcome) in entries.iter().zip(outcomes.iter().flatten()) {
                match outcome {
                    Ok(_) if quiet => {}
                    Ok(deleted) => out.element("Deleted", |out| {
                        out.bytes("Key", &entry.key);
                        if !entry.version.is_empty() {
                            out.text("VersionId", &entry.version);
                        }
                        if deleted.delete_marker {
                            out.value("DeleteMarker", true);
                            out.text("DeleteMarkerVersionId", &deleted.version);
                        }
                    }),
                    Err(error) => out.element("Error", |out| {
                        out.bytes("Key", &entry.key);
                        if !entry.version.is_empty() {
                            out.text("VersionId", &entry.version);
                        }
                        out.value("Code", error.code.name());
                        out.text("Message", &error.message);
                    }),
                }
            }
        })))
    }
}
