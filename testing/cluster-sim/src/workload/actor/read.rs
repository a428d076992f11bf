//! Lookups and downloads, which compare each byte with the object that was written (I2).

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ozone_client::KeyReader;
use ozone_client::flow::NARROW;
use ozone_client::proto::om::v1 as om;
use ozone_common::limits::CLOCK_SKEW_MS;
use ozone_common::{Error, ErrorCode, RetryClass};

use super::{Actor, Unsuccessful, to_bytes, to_name};
use crate::report;
use crate::workload::bucket::Bucket;
use crate::workload::lifecycle::true_time_ms;
use crate::workload::model::{Condition, Object, Operation};

/// The result of a lookup.
pub(super) struct Found {
    pub response: om::KeyFound,
    pub object: Arc<Object>,
}

impl Found {
    /// Identifies the object in a response. Returns `None` for a delete marker.
    pub fn new(bucket: &Bucket, response: om::KeyFound) -> Option<Self> {
        let object = bucket.model().identify(response.info.as_ref()?)?;
        Some(Self { response, object })
    }
}

/// A read of a range of an object.
pub(super) struct Download<'a> {
    actor: &'a Actor,
    bucket: &'a Bucket,
    object: &'a Object,
    label: String,
    reader: KeyReader,
    remaining: Range<u64>,
}

impl Download<'_> {
    /// Returns the next bytes, `Some(None)` at the end, or `None` if the read has failed.
    pub async fn next(&mut self) -> Option<Option<Bytes>> {
        let result = self.reader.next().await;
        // Before the first byte, a read may fail and have to restart with the key's new object.
        let is_outdated =
            |error: &Error| error.code == ErrorCode::KeyChanged && error.retry == RetryClass::AfterRefresh;
        if result.as_ref().is_err_and(is_outdated) {
            report::count("objects: reads of a replaced object");
            return None;
        }
        let next = self.actor.check(self.bucket, &self.label, result)?;
        let Range { start, end } = self.remaining;
        let problem = match &next {
            None if start < end => Some(format!("the data ends at byte {start}")),
            None => None,
            Some(bytes) if start + bytes.len() as u64 > end => Some(format!("the data continues after byte {end}")),
            Some(bytes) => self.object.mismatch(start, bytes).map(|offset| format!("byte {offset} is wrong")),
        };
        if let Some(problem) = problem {
            report::violation(
                "I2",
                format!("{} in {}: {problem}; expected {:?}", self.label, self.bucket.name, self.object),
            );
        }
        self.remaining.start += next.as_ref().map_or(0, |bytes| bytes.len() as u64);
        Some(next)
    }

    async fn finish(mut self) -> Option<()> {
        while self.next().await?.is_some() {}
        report::count("objects: reads");
        Some(())
    }
}

impl Actor {
    /// Looks up the current object of a key. Returns `None` if the request failed.
    pub(super) async fn lookup(&self, bucket: &Bucket, key: &str) -> Option<Option<Found>> {
        let request =
            om::LookupKey { bucket: bucket.address(), key: to_bytes(key), want_data: true, ..Default::default() };
        let (ctx, label) = (self.context(), format!("look up {key}"));
        let found = self.client.lookup_key(&ctx, request);
        let result = self.request(bucket, &label, Vec::new(), found, |model, result| {
            let current = match result {
                Ok(found) => model.identify(found.info.as_ref()?).map(|object| object.id),
                Err(ErrorCode::KeyNotFound) => None,
                Err(_) => return None,
            };
            Some(vec![(key.to_owned(), Operation::Read(Condition::exactly(current)))])
        });
        match result.await {
            Ok(response) => Some(Found::new(bucket, response)),
            Err(Unsuccessful::Rejected(_)) => Some(None),
            Err(_) => None,
        }
    }

    pub(super) fn download<'a>(
        &'a self,
        bucket: &'a Bucket,
        found: &'a Found,
        range: Range<u64>,
    ) -> Option<Download<'a>> {
        let info = found.response.info.as_ref()?;
        let label = format!("read {range:?} of {} ({:?}, {})", to_name(&info.key), found.object.id, info.replication);
        let reader = self.client.reader(&self.context(), &bucket.address()?, &found.response, range.clone());
        let reader = self.check(bucket, &label, reader)?;
        if found.response.blocks.iter().any(|located| located.lease_token.is_some()) {
            report::count("objects: reads of packed blocks");
        }
        Some(Download { actor: self, bucket, object: &found.object, label, reader, remaining: range })
    }

    pub(super) async fn read_whole(&self, bucket: &Bucket, found: &Found) -> Option<()> {
        self.download(bucket, found, 0..found.object.length())?.finish().await
    }

    pub(super) async fn read_any_range(&self, bucket: &Bucket, found: &Found) -> Option<()> {
        if self.random.chance(0.5) {
            return self.read_whole(bucket, found).await;
        }
        let start = self.random.range(0..=found.object.length());
        let end = self.random.range(start..=found.object.length());
        self.download(bucket, found, start..end)?.finish().await
    }

    pub(super) async fn get_any_range(&self, bucket: &Bucket, key: &str) -> Option<()> {
        let found = self.lookup(bucket, key).await??;
        self.read_any_range(bucket, &found).await
    }

    /// Starts a download, replaces or deletes the key, and continues the download after a pause. The pause is often
    /// longer than the time for which a read token protects the blocks.
    pub(super) async fn get_slowly(&self, bucket: &Bucket) -> Option<()> {
        let content = bucket.new_content(&self.random, self.random.log_range(2 * NARROW..=16 * NARROW));
        self.can_afford(content.length).then_some(())?;
        let key = bucket.new_key("slow/");
        self.put(bucket, &key, content, None).await?;
        let found = self.lookup(bucket, &key).await??;
        let length = found.object.length();
        let start = if self.random.chance(0.7) { 0 } else { length - self.random.log_range(length / 32..=length) };
        let mut download = self.download(bucket, &found, start..length)?;
        download.reader.set_window(NARROW);
        download.next().await?;
        match self.random.chance(0.5) {
            true => self.put_any(bucket, &key).await,
            false => self.delete(bucket, &key, None).await,
        };
        let pause = self.random.duration(Duration::ZERO..=Duration::from_secs(400)).min(self.time_left());
        self.shared.stopping.run_until_cancelled(tokio::time::sleep(pause)).await;
        download.finish().await?;
        // By then, only a read lease can have kept the blocks.
        let expires_ms = found.response.blocks.first()?.token.as_ref()?.expires_ms;
        let is_late = true_time_ms() > expires_ms + CLOCK_SKEW_MS;
        report::count(if is_late { "objects: reads long after their token expired" } else { "objects: slow reads" });
        Some(())
    }
}
