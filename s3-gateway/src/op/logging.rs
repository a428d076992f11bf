//! Server access logging: a bucket's logging configuration (S3 API, "PutBucketLogging", "GetBucketLogging"), and the
//! delivery of log lines to the target bucket.

use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, StreamExt, stream};
use ozone_client::CallContext;
use ozone_client::proto::om::v1::{self as om, BucketAddress, SettingKind};
use ozone_client::upload::Sink;
use ozone_common::ErrorCode;
use ozone_common::name::S3_VOLUME;
use ozone_md5::md5;
use ozone_rpc::background::Task;
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;

use super::backend::Backend;
use super::object::Origin;
use super::{Admission, ObjectRef, Request};
use crate::access_log::Batch;
use crate::body::{Algorithm, Hasher};
use crate::error::{S3Code, S3Error, S3Result};
use crate::gateway::LogService;
use crate::response::Response;
use crate::xml::{document, parse};

/// LIMIT: maximum size of a logging configuration in bytes.
pub(super) const CONFIGURATION_MAX: usize = 16 << 10;
pub(super) const ROOT: &str = "BucketLoggingStatus";
/// Maximum time between deliveries of buffered log lines.
const DELIVERY_INTERVAL: Duration = Duration::from_secs(5 * 60);
/// LIMIT: how long undeliverable log lines are retried. After that they are dropped to free the buffer for other lines.
const BATCH_TTL: Duration = Duration::from_secs(60 * 60);
/// LIMIT: maximum number of logs that are written concurrently. A slow target bucket occupies only one of them.
const DELIVERIES_MAX: usize = 16;
/// How long the report of a delivery may take. It is short, because a shutdown waits for it.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
const DATE_SOURCES: [&str; 2] = ["EventTime", "DeliveryTime"];

/// Parses a logging configuration. Returns `None` if it disables logging.
pub(super) fn parse_configuration(bytes: &[u8]) -> S3Result<Option<om::Logging>> {
    let root = parse(bytes, ROOT)?;
    root.allow_only(&["LoggingEnabled"])?;
    let Some(enabled) = root.child("LoggingEnabled")? else { return Ok(None) };
    enabled.allow_only(&["TargetBucket", "TargetPrefix", "TargetGrants", "TargetObjectKeyFormat"])?;
    if enabled.child("TargetGrants")?.is_some_and(|grants| grants.count() != 0) {
        return Err(S3Error::not_implemented("TargetGrants (use a policy on the target bucket instead)"));
    }
    let bucket = enabled.require("TargetBucket")?.to_owned();
    let prefix = enabled.require("TargetPrefix")?.to_owned();
    let key_format = enabled.child("TargetObjectKeyFormat")?;
    let simple_prefix = key_format.is_some_and(|format| format.all("SimplePrefix").next().is_some());
    let partition = match key_format {
        None => 0,
        Some(format) => {
            format.allow_only(&["SimplePrefix", "PartitionedPrefix"])?;
            match format.child("PartitionedPrefix")? {
                None => 0,
                Some(partitioned) => {
                    let source = partitioned.get("PartitionDateSource")?.unwrap_or(DATE_SOURCES[1]);
                    let index = DATE_SOURCES.iter().position(|name| *name == source);
                    let unknown =
                        || S3Error::new(S3Code::MalformedXML, "PartitionDateSource must be EventTime or DeliveryTime");
                    index.ok_or_else(unknown)? as u32 + 1
                }
            }
        }
    };
    Ok(Some(om::Logging { bucket, prefix, partition, simple_prefix }))
}

/// The reason why a batch was not written.
#[derive(Debug)]
struct Undelivered {
    error: S3Error,
    is_author_refused: bool,
}

impl<E: Into<S3Error>> From<E> for Undelivered {
    fn from(error: E) -> Self {
        Self { error: error.into(), is_author_refused: false }
    }
}

impl<B: Backend> LogService<B> {
    /// Returns a bucket's logging configuration.
    pub(super) async fn get_bucket_logging(&self, request: Request) -> S3Result<Response> {
        let logging: Option<om::Logging> = self.shared.get_setting(&request, SettingKind::Logging).await?;
        Ok(Response::xml(document(ROOT, |out| {
            let Some(logging) = &logging else { return };
            out.element("LoggingEnabled", |out| {
                out.text("TargetBucket", &logging.bucket);
                out.text("TargetPrefix", &logging.prefix);
                if let Some(source) = DATE_SOURCES.get((logging.partition as usize).wrapping_sub(1)) {
                    out.element("TargetObjectKeyFormat", |out| {
                        out.element("PartitionedPrefix", |out| out.value("PartitionDateSource", source));
                    });
                } else if logging.simple_prefix {
                    out.element("TargetObjectKeyFormat", |out| out.element("SimplePrefix", |_| {}));
                }
            });
        })))
    }

    /// Sets a bucket's logging configuration. The target bucket must have the same owner, because the logs belong to
    /// that user.
    pub(super) async fn put_bucket_logging(&self, mut request: Request) -> S3Result<Response> {
        let (bytes, _reservation) = self.shared.read_document(&mut request, CONFIGURATION_MAX).await?;
        let Some(logging) = parse_configuration(&bytes)? else {
            self.shared.delete_setting(request, SettingKind::Logging).await?;
            return Ok(Response::ok());
        };
        let owner_of = async |address: BucketAddress| {
            let found = self
                .shared
                .client
                .info_bucket(&self.shared.ctx(&request), om::InfoBucket { address: Some(address) })
                .await;
            found.map(|info| info.owner)
        };
        let target = BucketAddress { volume: request.volume().to_string(), bucket: logging.bucket.clone() };
        let source_owner = owner_of(request.bucket_address()?).await?;
        let source = self.shared.bucket(&request, request.bucket()?.as_str()).await?;
        if owner_of(target).await.is_ok_and(|owner| source.owner_name(&owner) == source.owner_name(&source_owner)) {
            self.shared.put_setting(&request, SettingKind::Logging, &logging).await?;
            return Ok(Response::ok());
        }
        let message = "the target bucket for logging does not exist, or is not owned by the owner of this bucket";
        Err(S3Error::new(S3Code::InvalidTargetBucketForLogging, message))
    }

    /// Delivers buffered log lines periodically, when the buffer is full, and once more at shutdown.
    pub(crate) async fn deliver_logs(self: Arc<Self>, shutdown: CancellationToken) {
        let mut ticks = tokio::time::interval_at(Instant::now() + DELIVERY_INTERVAL, DELIVERY_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let task = self.shared.config.tasks.add("delivery of access logs", &self.shared.env.clock);
        loop {
            let (is_shutting_down, include_failed) = tokio::select! {
                () = shutdown.cancelled() => (true, true),
                () = self.access_log.flush_needed.notified() => (false, false),
                _ = ticks.tick() => (false, true),
            };
            let batches = stream::iter(self.access_log.take(include_failed));
            let deliveries = batches.for_each_concurrent(DELIVERIES_MAX, |batch| self.deliver_or_requeue(batch, &task));
            task.step(deliveries.map(Ok)).await;
            if is_shutting_down {
                return;
            }
        }
    }

    async fn deliver_or_requeue(&self, batch: Batch, task: &Task) {
        let Err(Undelivered { error, is_author_refused }) = self.deliver_batch(&batch).await else {
            if batch.has_failed {
                self.report_delivery(&batch, String::new()).await;
            }
            return;
        };
        // The OM checks authors itself, and so notices at once if the author or her permissions change.
        if !is_author_refused {
            self.report_delivery(&batch, error.to_string()).await;
        }
        let will_retry = self.shared.env.clock.now_ms().abs_diff(batch.started_ms) < BATCH_TTL.as_millis() as u64;
        let bucket = &batch.bucket;
        let to = &batch.destination.bucket;
        tracing::warn!(%error, bucket, to, will_retry, "failed to deliver an access log");
        task.fail_item(format_args!("bucket /{}/{bucket}: {error}", batch.volume));
        if will_retry { self.access_log.requeue(batch) } else { self.access_log.discard(&batch) }
    }

    /// Tells the OM why `batch` could not be written, so that the cluster's status shows it. No cause ends that.
    async fn report_delivery(&self, batch: &Batch, cause: String) {
        let report = om::ReportAccessLog {
            volume: batch.volume.to_string(),
            bucket: batch.bucket.clone(),
            destination: Some(batch.destination.clone()),
            cause,
        };
        let ctx = CallContext::new("access-log", None, REPORT_TIMEOUT);
        if let Err(error) = self.shared.client.report_access_log(&ctx, report).await {
            tracing::warn!(%error, bucket = batch.bucket, "failed to report the state of an access log");
        }
    }

    /// Has the OM check that `author` may still see the lines of `batch` and write them.
    async fn check_author(&self, batch: &Batch, author: &om::Author, is_owner: bool) -> Result<(), Undelivered> {
        let request = om::CheckAccessLog {
            volume: batch.volume.to_string(),
            bucket: batch.bucket.clone(),
            destination: Some(batch.destination.clone()),
            author: Some(author.clone()),
        };
        match self
            .shared
            .client
            .check_access_log(&CallContext::new("access-log", None, self.shared.timeout()), request)
            .await
        {
            // The last lines of a bucket include its deletion.
            Err(error) if error.code == ErrorCode::BucketNotFound && is_owner => Ok(()),
            Err(error) if error.code == ErrorCode::PermissionDenied => {
                Err(Undelivered { error: error.into(), is_author_refused: true })
            }
            checked => Ok(checked.map(drop)?),
        }
    }

    async fn deliver_batch(&self, batch: &Batch) -> Result<(), Undelivered> {
        let user = batch.author.as_ref().map_or(&batch.owner, |author| &author.user);
        let ctx = CallContext::new("access-log", Some(user.as_str().into()), self.shared.timeout());
        let ctx = ctx.with_protocol(ozone_common::telemetry::Protocol::S3, false).authorized();
        let key = batch.key(self.shared.env.clock.now_ms(), &self.shared.config.region, self.shared.env.rng.next_u64());
        let (volume, bucket) = (batch.volume.clone(), batch.destination.bucket.clone());
        let object = ObjectRef { ctx, admission: Admission::ByS3Rules, volume, bucket, key };
        let fetch = |revision| self.shared.fetch_bucket(&object.ctx, &object.volume, &object.bucket, revision);
        let bucket = self.shared.bucket_cache.get(&object.volume, &object.bucket, fetch).await?;
        // A tenant's admin controls the buckets of any name in the tenant, but not that user's buckets outside it.
        let is_foreign = *batch.volume != *S3_VOLUME
            && bucket.source.as_ref().is_some_and(|source| source.volume != *batch.volume)
            && ozone_iam::account_of(&batch.owner) != &*batch.volume;
        // The target bucket may have changed its owner.
        if is_foreign || !bucket.is_owned_by(&batch.owner) {
            return Err(S3Code::AccessDenied.into());
        }
        if let Some(author) = batch.author.as_ref().filter(|author| !author.is_admin) {
            self.check_author(batch, author, bucket.is_owned_by(user)).await?;
        }
        let text = bytes::Bytes::copy_from_slice(batch.text.as_bytes());
        let mut checksum = Hasher::new(Algorithm::Crc64Nvme);
        checksum.update(&text);
        let mut meta = om::ObjectMeta {
            etag_md5: md5(&text).to_vec().into(),
            checksum: Some(checksum.finish().to_om()),
            headers: [("content-type".to_owned(), "text/plain".to_owned())].into(),
            is_bucket_owners: !bucket.is_owned_by(user),
            ..Default::default()
        };
        let length = text.len() as u64;
        let _reservation = self.shared.reserve_write(length).await?;
        let lock = self.objects.default_key(user, &bucket).await?;
        let (mut writer, salt) = self.objects.open_writer(&object.ctx, &bucket, Some(length), lock.as_ref())?;
        writer.write(text).await?;
        let written = writer.finish(&object.ctx).await?;
        let overhead = written.length - length;
        meta.encryption = lock.map(|lock| om::Encryption { salt, overhead, ..lock.encryption });
        self.objects.commit(&object, &bucket, written, meta, None, Origin::Put).await?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;
    use crate::access_log::{LogEntry, LoggedHeaders};
    use crate::auth::AuthMethod;
    use crate::op::test_support::{Fixture, NOW_MS, call};

    #[tokio::test]
    async fn a_request_through_a_link_is_logged_in_the_volume_of_its_source() {
        use crate::connection_test::{Server, call};
        let server = Server::start(|_| ()).await;
        let mut client = server.connect().await;
        let target = "<TargetBucket>bucket</TargetBucket><TargetPrefix>l/</TargetPrefix>";
        let logging = format!("<{ROOT}><LoggingEnabled>{target}</LoggingEnabled></{ROOT}>");
        assert_eq!(client.round_trip(&call("PUT", "/bucket?logging").body(logging).bytes()).await.status, 200);
        server.gateway.logs.access_log.take(true);
        let source = BucketAddress { volume: "acme".into(), bucket: "data".into() };
        server.backend.state.lock().buckets.get_mut("bucket").unwrap().info.source = Some(source);
        server.gateway.shared.bucket_cache.invalidate("s3v", "bucket");
        assert_eq!(client.round_trip(&call("PUT", "/bucket/k").body("x").bytes()).await.status, 200);
        let batch = server.gateway.logs.access_log.take(true).pop().unwrap();
        assert_eq!((&*batch.volume, &*batch.bucket), ("acme", "data"));
        server.stop().await;
    }

    #[tokio::test]
    async fn configures_logging_and_delivers_to_target_bucket() {
        let fixture = Fixture::new().await;
        fixture.send(call("PUT", "/logs")).await.ok();
        fixture.send(call("PUT", "/of-bob").user("bob")).await.ok();
        let document = |text: &str| call("PUT", "/bucket?logging").body(format!("<{ROOT}>{text}</{ROOT}>"));
        let enabled = |bucket: &str, extra: &str| {
            format!(
                "<LoggingEnabled><TargetBucket>{bucket}</TargetBucket><TargetPrefix>l/</TargetPrefix>{extra}</LoggingEnabled>"
            )
        };
        let format = |text: &str| format!("<TargetObjectKeyFormat>{text}</TargetObjectKeyFormat>");
        let by_event =
            format("<PartitionedPrefix><PartitionDateSource>EventTime</PartitionDateSource></PartitionedPrefix>");
        for text in [enabled("logs", &by_event), enabled("logs", "")] {
            fixture.send(document(&text)).await.ok();
            let response = fixture.send(call("GET", "/bucket?logging")).await.ok();
            assert!(String::from_utf8_lossy(&response.body).contains(&text), "{:?}", response.body);
        }
        for (text, status, code) in [
            (enabled("of-bob", ""), 400, "InvalidTargetBucketForLogging"),
            (enabled("absent", ""), 400, "InvalidTargetBucketForLogging"),
            (enabled("logs", "<TargetGrants><Grant/></TargetGrants>"), 501, "NotImplemented"),
            (enabled("logs", &by_event.replace("EventTime", "Noon")), 400, "MalformedXML"),
            ("<LoggingEnabled/>".to_owned(), 400, "MalformedXML"),
        ] {
            fixture.send(document(&text)).await.assert_status(status, code);
        }

        let (gateway, headers) = (&fixture.gateway, LoggedHeaders::default());
        let line = LogEntry {
            author: None,
            volume: "s3v",
            bucket: "bucket",
            owner: "alice",
            time_ms: NOW_MS,
            client: Ipv4Addr::LOCALHOST.into(),
            user: "bob",
            auth_method: AuthMethod::HeaderV4,
            request_id: "ID",
            operation: "GetObject",
            key: "k",
            request_line: "GET /bucket/k HTTP/1.1",
            status: 200,
            error: "",
            bytes_sent: Some(1),
            duration_ms: 2,
            headers: &headers,
        };
        gateway.logs.access_log.record(&line, &om::Logging { bucket: "logs".into(), ..om::Logging::default() });
        let batch = gateway.logs.access_log.take(true).pop().unwrap();
        gateway.logs.deliver_batch(&batch).await.unwrap();
        let key = fixture.backend.state.lock().buckets["logs"].keys.keys().next().unwrap().clone();
        let log = fixture.send(call("GET", format!("/logs/{}", String::from_utf8_lossy(&key)))).await.ok();
        assert_eq!((&log.body[..], log.header("content-type")), (batch.text.as_bytes(), Some("text/plain")));

        fixture.backend.state.lock().native_acl_users = Some(vec!["alice"]);
        let denial = ozone_common::Error::new(ErrorCode::PermissionDenied, "a policy denies it");
        let deleted = ozone_common::Error::new(ErrorCode::BucketNotFound, "the source is gone");
        let author = om::Author { user: "alice".into(), ..Default::default() };
        for (author, refusal, is_written) in [
            (om::Author { is_admin: true, ..author.clone() }, Some(denial.clone()), true),
            (author.clone(), Some(denial), false),
            (author.clone(), Some(deleted.clone()), true),
            (om::Author { user: "bob".into(), ..author.clone() }, Some(deleted), false),
            (author, None, true),
        ] {
            fixture.backend.state.lock().fail_authorize = refusal;
            gateway.logs.access_log.record(&LogEntry { author: Some(&author), ..line }, &batch.destination);
            let outcome = gateway.logs.deliver_batch(&gateway.logs.access_log.take(true).pop().unwrap()).await;
            assert_eq!(outcome.is_ok(), is_written, "{author:?}");
        }

        // The OM learns of each failure, and of the success that ends them.
        let full = ozone_common::Error::new(ErrorCode::QuotaExceeded, "the quota is full");
        gateway.logs.access_log.record(&line, &batch.destination);
        let tasks = ozone_rpc::background::TaskList::default();
        let task = tasks.add("delivery", &gateway.shared.env.clock);
        for failure in [Some(full), None] {
            fixture.backend.state.lock().fail_commit = failure;
            gateway.logs.deliver_or_requeue(gateway.logs.access_log.take(true).pop().unwrap(), &task).await;
        }
        let listed = tasks.report().remove(0).last_error;
        assert!(listed.starts_with("bucket /s3v/bucket: ") && listed.contains("is full"), "{listed}");
        let reports = fixture.backend.state.lock().log_reports.clone();
        assert!(matches!(&reports[..], [failed, ended] if failed.cause.contains("is full") && ended.cause.is_empty()));
        assert_eq!((&*reports[0].bucket, reports[0].destination.as_ref()), ("bucket", Some(&batch.destination)));

        // A report of a refused author would outlast her rules.
        let suspended = ozone_common::Error::new(ErrorCode::PermissionDenied, "user `bob` is suspended");
        fixture.backend.state.lock().fail_authorize = Some(suspended);
        let bob = om::Author { user: "bob".into(), ..Default::default() };
        gateway.logs.access_log.record(&LogEntry { author: Some(&bob), ..line }, &batch.destination);
        gateway.logs.deliver_or_requeue(gateway.logs.access_log.take(true).pop().unwrap(), &task).await;
        assert!(tasks.report().remove(0).last_error.contains("is suspended"));
        assert_eq!(fixture.backend.state.lock().log_reports, reports);
        fixture.backend.state.lock().fail_authorize = None;

        // A tenant's bucket of the name `alice` must not write to her bucket outside the tenant.
        fixture.send(call("PUT", "/logs").tenant("acme")).await.ok();
        let mut from_tenant = batch;
        from_tenant.volume = "acme".into();
        gateway.logs.deliver_batch(&from_tenant).await.unwrap();
        let outside = BucketAddress { volume: "s3v".into(), bucket: "logs".into() };
        fixture.backend.state.lock().buckets.get_mut("acme/logs").unwrap().info.source = Some(outside);
        gateway.shared.bucket_cache.invalidate("acme", "logs");
        assert!(gateway.logs.deliver_batch(&from_tenant).await.is_err());

        fixture.send(document("")).await.ok();
        assert!(fixture.send(call("GET", "/bucket?logging")).await.ok().texts(ROOT, "TargetBucket").is_empty());
    }
}
