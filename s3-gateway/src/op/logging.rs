//! Server access logging: a bucket's logging configuration (S3 API, "PutBucketLogging", "GetBucketLogging"), and the
//! delivery of log lines to the target bucket.

use std::sync::Arc;
use std::time::Duration;

use http::HeaderMap;
use ozone_client::CallContext;
use ozone_client::proto::om::v1::{self as om, BucketAddress, SettingKind};
use ozone_md5::md5;
use tokio_util::sync::CancellationToken;

use super::backend::Backend;
use super::object::Origin;
use super::{Admission, Place, Request};
use crate::access_log::Batch;
use crate::body::{Algorithm, Hasher};
use crate::error::{S3Code, S3Error, S3Result};
use crate::gateway::Gateway;
use crate::response::Response;
use crate::xml::{document, parse};

/// LIMIT: maximum size of a logging configuration in bytes.
const CONFIGURATION_MAX: usize = 16 << 10;
const ROOT: &str = "BucketLoggingStatus";
/// Maximum time between deliveries of buffered log lines.
const DELIVERY: Duration = Duration::from_secs(5 * 60);
/// LIMIT: how long undeliverable log lines are retried. After that they are dropped to free the buffer for other lines.
const LIFE: Duration = Duration::from_secs(60 * 60);
const DATE_SOURCES: [&str; 2] = ["EventTime", "DeliveryTime"];

/// Parses a logging configuration. Returns `None` if it disables logging.
fn read(bytes: &[u8]) -> S3Result<Option<om::Logging>> {
    let root = parse(bytes, ROOT)?;
    root.only(&["LoggingEnabled"])?;
    let Some(enabled) = root.child("LoggingEnabled")? else { return Ok(None) };
    enabled.only(&["TargetBucket", "TargetPrefix", "TargetGrants", "TargetObjectKeyFormat"])?;
    if enabled.child("TargetGrants")?.is_some_and(|grants| grants.count() != 0) {
        return Err(S3Error::not_implemented("TargetGrants (use a policy on the target bucket instead)"));
    }
    let (bucket, prefix) = (enabled.require("TargetBucket")?.to_owned(), enabled.require("TargetPrefix")?.to_owned());
    let partition = match enabled.child("TargetObjectKeyFormat")? {
        None => 0,
        Some(format) => {
            format.only(&["SimplePrefix", "PartitionedPrefix"])?;
            match format.child("PartitionedPrefix")? {
                None => 0,
                Some(partitioned) => {
                    let source = partitioned.get("PartitionDateSource")?.unwrap_or(DATE_SOURCES[1]);
                    let at = DATE_SOURCES.iter().position(|known| *known == source);
                    let unknown =
                        || S3Error::new(S3Code::MalformedXML, "PartitionDateSource must be EventTime or DeliveryTime");
                    at.ok_or_else(unknown)? as u32 + 1
                }
            }
        }
    };
    Ok(Some(om::Logging { bucket, prefix, partition }))
}

impl<B: Backend> Gateway<B> {
    /// Returns a bucket's logging configuration.
    pub(super) async fn get_bucket_logging(&self, request: Request) -> S3Result<Response> {
        let logging: Option<om::Logging> = self.setting(&request, SettingKind::Logging).await?;
        Ok(Response::xml(document(ROOT, |out| {
            let Some(logging) = &logging else { return };
            out.element("LoggingEnabled", |out| {
                out.text("TargetBucket", &logging.bucket);
                out.text("TargetPrefix", &logging.prefix);
                if let Some(source) = DATE_SOURCES.get((logging.partition as usize).wrapping_sub(1)) {
                    out.element("TargetObjectKeyFormat", |out| {
                        out.element("PartitionedPrefix", |out| out.value("PartitionDateSource", source));
                    });
                }
            });
        })))
    }

    /// Sets a bucket's logging configuration. The target bucket must have the same owner, because logs are written as
    /// that user.
    pub(super) async fn put_bucket_logging(&self, mut request: Request) -> S3Result<Response> {
        let (bytes, _reservation) = self.document(&mut request, CONFIGURATION_MAX).await?;
        let Some(logging) = read(&bytes)? else {
            self.delete_setting(request, SettingKind::Logging).await?;
            return Ok(Response::ok());
        };
        let owner_of = async |address: BucketAddress| {
            let found = self.client.info_bucket(&self.ctx(&request), om::InfoBucket { address: Some(address) }).await;
            found.map(|info| info.owner)
        };
        let target = BucketAddress { volume: request.volume().to_string(), bucket: logging.bucket.clone() };
        let own = owner_of(request.bucket_address()?).await?;
        if owner_of(target).await.is_ok_and(|owner| owner == own) {
            self.put_setting(&request, SettingKind::Logging, &logging).await?;
            return Ok(Response::ok());
        }
        let message = "the target bucket for logging does not exist, or is not owned by the owner of this bucket";
        Err(S3Error::new(S3Code::InvalidTargetBucketForLogging, message))
    }

    /// Delivers buffered log lines periodically, when the buffer is full, and once more at shutdown.
    pub(crate) async fn deliver_logs(self: Arc<Self>, shutdown: CancellationToken) {
        loop {
            let ended = tokio::select! {
                () = shutdown.cancelled() => true,
                () = self.access_log.full.notified() => false,
                () = tokio::time::sleep(DELIVERY) => false,
            };
            for batch in self.access_log.take() {
                if let Err(error) = self.deliver(&batch).await {
                    let waits = self.env.clock.now_ms().saturating_sub(batch.begun_ms) < LIFE.as_millis() as u64;
                    tracing::warn!(%error, bucket = batch.bucket, to = batch.to.bucket, waits, "failed to deliver an access log");
                    if waits {
                        self.access_log.put_back(batch);
                    }
                }
            }
            if ended {
                return;
            }
        }
    }

    async fn deliver(&self, batch: &Batch) -> S3Result<()> {
        let ctx = CallContext::new("access-log", Some(batch.owner.as_str().into()), self.timeout()).judged();
        let key = batch.key(self.env.clock.now_ms(), &self.config.region, self.env.rng.next_u64());
        let (volume, bucket) = (batch.volume.clone(), batch.to.bucket.clone());
        let place = Place { ctx, admission: Admission::ByRules, volume, bucket, key };
        let ask = |known| self.ask_for_bucket(&place.ctx, &place.volume, &place.bucket, known);
        let bucket = self.buckets.get(&place.volume, &place.bucket, ask).await?;
        if bucket.owner != batch.owner {
            // The target bucket now has a different owner than the logged bucket.
            return Err(S3Code::AccessDenied.into());
        }
        let text = bytes::Bytes::copy_from_slice(batch.text.as_bytes());
        let mut checksum = Hasher::new(Algorithm::Crc64Nvme);
        checksum.update(&text);
        let mut meta = om::ObjectMeta {
            etag_md5: md5(&text).to_vec().into(),
            checksum: Some(checksum.finish().to_om()),
            headers: [("content-type".to_owned(), "text/plain".to_owned())].into(),
            ..Default::default()
        };
        let length = text.len() as u64;
        let _reservation = self.reserve_write(length).await?;
        let lock = self.lock(&HeaderMap::new(), &bucket).await?;
        let (mut writer, salt) = self.write(&place, &bucket, Some(length), lock.as_ref())?;
        writer.write(text).await?;
        let written = writer.finish(&place.ctx).await?;
        let overhead = written.length - length;
        meta.encryption = lock.map(|lock| om::Encryption { salt, overhead, ..lock.encryption });
        self.commit(&place, &bucket, written, meta, None, Origin::Put).await?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;
    use crate::access_log::{Line, Told};
    use crate::auth::Means;
    use crate::op::test_support::{Fixture, NOW_MS, call};

    #[tokio::test]
    async fn a_log_is_kept_where_the_owner_says() {
        let fixture = Fixture::new().await;
        fixture.send(call("PUT", "/logs")).await.ok();
        fixture.send(call("PUT", "/of-bob").user("bob")).await.ok();
        let document = |text: &str| call("PUT", "/bucket?logging").body(format!("<{ROOT}>{text}</{ROOT}>"));
        let enabled = |bucket: &str, more: &str| {
            format!(
                "<LoggingEnabled><TargetBucket>{bucket}</TargetBucket><TargetPrefix>l/</TargetPrefix>{more}</LoggingEnabled>"
            )
        };
        let format = |text: &str| format!("<TargetObjectKeyFormat>{text}</TargetObjectKeyFormat>");
        let by_event =
            format("<PartitionedPrefix><PartitionDateSource>EventTime</PartitionDateSource></PartitionedPrefix>");
        for text in [enabled("logs", &by_event), enabled("logs", "")] {
            fixture.send(document(&text)).await.ok();
            let got = fixture.send(call("GET", "/bucket?logging")).await.ok();
            assert!(String::from_utf8_lossy(&got.body).contains(&text), "{:?}", got.body);
        }
        for (text, status, code) in [
            (enabled("of-bob", ""), 400, "InvalidTargetBucketForLogging"),
            (enabled("absent", ""), 400, "InvalidTargetBucketForLogging"),
            (enabled("logs", "<TargetGrants><Grant/></TargetGrants>"), 501, "NotImplemented"),
            (enabled("logs", &by_event.replace("EventTime", "Noon")), 400, "MalformedXML"),
            ("<LoggingEnabled/>".to_owned(), 400, "MalformedXML"),
        ] {
            fixture.send(document(&text)).await.is(status, code);
        }

        let (gateway, headers) = (&fixture.gateway, Told::default());
        let line = Line {
            volume: "s3v",
            bucket: "bucket",
            owner: "alice",
            time_ms: NOW_MS,
            client: Ipv4Addr::LOCALHOST.into(),
            user: "bob",
            means: Means::Header,
            id: "ID",
            operation: "GetObject",
            key: "k",
            request: "GET /bucket/k HTTP/1.1",
            status: 200,
            error: "",
            sent: Some(1),
            millis: 2,
            headers: &headers,
        };
        gateway.access_log.record(&line, &om::Logging { bucket: "logs".into(), ..om::Logging::default() });
        let batch = gateway.access_log.take().pop().unwrap();
        gateway.deliver(&batch).await.unwrap();
        let key = fixture.twin.state.lock().buckets["logs"].keys.keys().next().unwrap().clone();
        let log = fixture.send(call("GET", format!("/logs/{}", String::from_utf8_lossy(&key)))).await.ok();
        assert_eq!((&log.body[..], log.header("content-type")), (batch.text.as_bytes(), Some("text/plain")));

        fixture.send(document("")).await.ok();
        assert!(fixture.send(call("GET", "/bucket?logging")).await.ok().all(ROOT, "TargetBucket").is_empty());
    }
}
