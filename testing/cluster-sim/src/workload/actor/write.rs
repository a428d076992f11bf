//! Requests that create objects or move them.

use std::sync::Arc;
use std::time::Duration;

use ozone_client::proto::om::v1 as om;
use ozone_client::proto::scm::v1 as scm;
use ozone_client::{CallContext, KeyWriter, Written};
use ozone_common::id::LOCAL_BITS;
use ozone_common::{Error, ErrorCode};
use ozone_encryption::stored_length;

use super::{Actor, millis, to_bytes};
use crate::cluster::ADMIN;
use crate::report;
use crate::workload::bucket::Bucket;
use crate::workload::content::Content;
use crate::workload::lifecycle::true_time_ms;
use crate::workload::model::{Condition, Effects, Lock, Object, Operation, VersionId, Versioning};
use crate::workload::plan::Size;

/// The interval at which a gateway notifies a narrow writer that no data has arrived.
const NARROW_TICK: Duration = Duration::from_secs(5);
/// The number of containers that clients close even without a byte budget, because scenarios wait for their packing.
const FREE_CLOSES: u64 = 4;
const CLOSED: &str = "objects: closed containers";

/// Requires that a key is absent, or that it is a given object.
#[derive(Clone)]
pub(super) struct Precondition(pub Option<Arc<Object>>);

impl Precondition {
    pub fn condition(this: Option<&Self>) -> Condition {
        this.map_or(Condition::Any, |this| Condition::exactly(this.0.as_ref().map(|object| object.id)))
    }

    pub fn to_wire(&self) -> om::Conditions {
        let (if_match_md5, if_match_parts) =
            self.0.as_ref().map(|object| (object.etag.clone(), object.etag_parts)).unwrap_or_default();
        om::Conditions { if_absent: self.0.is_none(), if_match_md5, if_match_parts, ..Default::default() }
    }
}

/// Returns what an error reveals about a key, if it means that `condition` does not hold.
pub(super) fn failed_condition(key: &str, condition: Condition, code: ErrorCode) -> Option<Effects> {
    let revealed = match (condition, code) {
        (Condition::Absent, ErrorCode::KeyAlreadyExists) => Condition::Present,
        (Condition::Is(_), ErrorCode::KeyNotFound) => Condition::Absent,
        (Condition::Is(object), ErrorCode::PreconditionFailed) => Condition::IsNot(object),
        _ => return None,
    };
    report::count("objects: failed preconditions");
    Some(vec![(key.to_owned(), Operation::Read(revealed))])
}

impl Actor {
    /// Returns new data of one of the bucket's sizes.
    pub(super) fn any_content(&self, bucket: &Bucket) -> Content {
        let mut length = self.length_of(self.random.weighted(&bucket.plan.sizes));
        if length > *Size::Small.lengths().end() && !self.can_afford(length) {
            length = self.length_of(Size::Small);
        }
        bucket.new_content(&self.random, length)
    }

    /// Returns a random length, which is often next to a power of two, where blocks, chunks and cells end.
    pub(super) fn length_of(&self, size: Size) -> u64 {
        let (min, max) = size.lengths().into_inner();
        let length = if min == max { min } else { self.random.log_range(min..=max) };
        let at_boundary = (length.next_power_of_two() + self.random.below(3) - 1).clamp(min, max);
        if self.random.chance(0.2) { at_boundary } else { length }
    }

    pub(super) async fn put_any(&self, bucket: &Bucket, key: &str) -> Option<()> {
        self.put(bucket, key, self.any_content(bucket), None).await
    }

    /// Creates the key, or replaces the object that a lookup has just returned.
    pub(super) async fn put_conditionally(&self, bucket: &Bucket, key: &str) -> Option<()> {
        let current = if self.random.chance(0.2) { None } else { self.lookup(bucket, key).await? };
        let precondition = Precondition(current.map(|found| found.object));
        self.put(bucket, key, self.any_content(bucket), Some(precondition)).await
    }

    pub(super) async fn put(
        &self,
        bucket: &Bucket,
        key: &str,
        content: Content,
        precondition: Option<Precondition>,
    ) -> Option<()> {
        let writer = self.writer(bucket, content.length)?;
        let written = self.check(bucket, &format!("write {key}"), self.write(writer, content).await)?;
        self.commit(bucket, key, content, written, precondition).await
    }

    /// Writes an object with a pause in the middle.
    pub(super) async fn put_slowly(&self, bucket: &Bucket, key: &str) -> Option<()> {
        let content = self.any_content(bucket);
        let mut writer = self.writer(bucket, content.length)?;
        let split = self.random.range(0..=content.length);
        let pause = self.random.log_duration(NARROW_TICK..=Duration::from_secs(900)).min(self.time_left());
        let write = async {
            writer.write(content.bytes(0..split)).await?;
            for _ in 0..pause.as_secs() / NARROW_TICK.as_secs() {
                writer.set_narrow(true).await?;
                self.shared.stopping.run_until_cancelled(tokio::time::sleep(NARROW_TICK)).await;
            }
            writer.set_narrow(self.random.chance(0.5)).await?;
            writer.write(content.bytes(split..content.length)).await?;
            writer.renew(&self.context());
            writer.finish().await
        };
        let written = self.check(bucket, &format!("slow write {key}"), write.await)?;
        report::count("objects: slow writes");
        self.commit(bucket, key, content, written, None).await
    }

    /// Moves the object that a lookup has just returned.
    pub(super) async fn rename(&self, bucket: &Bucket, from: &str, to: &str) -> Option<()> {
        (bucket.plan.versioning == Versioning::Off && from != to).then_some(())?;
        let object = self.lookup(bucket, from).await??.object;
        let condition = Condition::Is(object.id);
        let put = Operation::Put { object: object.id, condition: Condition::Any, version: VersionId::Null, lock: None };
        let effects =
            vec![(from.to_owned(), Operation::Delete { condition, marker: VersionId::Null }), (to.to_owned(), put)];
        let request = om::RenameKey {
            bucket: bucket.address(),
            from: to_bytes(from),
            to: to_bytes(to),
            replace: true,
            if_from: Some(Precondition(Some(object)).to_wire()),
            ..Default::default()
        };
        let (ctx, label) = (self.context(), format!("rename {from} to {to}"));
        let renamed = self.client.rename_key(&ctx, request);
        self.request(bucket, &label, effects.clone(), renamed, |_, result| match result {
            Ok(_) => Some(effects),
            Err(code) => failed_condition(from, condition, code),
        })
        .await
        .ok()?;
        report::count("objects: renames");
        Some(())
    }

    /// Changes the replication of a key, which must not change its object.
    pub(super) async fn rewrite(&self, bucket: &Bucket, key: &str) -> Option<()> {
        let length = self.lookup(bucket, key).await??.object.length();
        self.can_afford(length).then_some(())?;
        let replication = self.check(bucket, "parse", self.random.pick(&self.shared.plan.replications)?.parse())?;
        let result = self.client.rewrite_key(&self.context(), &bucket.address()?, to_bytes(key), replication).await;
        let is_answer = |error: &Error| {
            matches!(error.code, ErrorCode::KeyNotFound | ErrorCode::KeyChanged | ErrorCode::VersionNotFound)
                || error.code == ErrorCode::ObjectLocked && bucket.plan.has_lock
        };
        if !result.as_ref().is_err_and(is_answer) && self.check(bucket, &format!("rewrite {key}"), result)? {
            report::count("objects: rewrites");
        }
        Some(())
    }

    /// Writes the largest small block, which is enough for its container to be packed, and closes that container.
    pub(super) async fn close_container(&self, bucket: &Bucket) -> Option<()> {
        let is_erasure_coded = bucket.plan.replication.starts_with("EC/");
        let stored = *if is_erasure_coded { Size::Medium } else { Size::Small }.lengths().end();
        let length = if bucket.plan.is_encrypted { stored - (stored_length(stored) - stored) } else { stored };
        (self.can_afford(length) || report::counted(CLOSED) < FREE_CLOSES).then_some(())?;
        let key = bucket.new_key("new/");
        self.put(bucket, &key, bucket.new_content(&self.random, length), None).await?;
        let block = self.lookup(bucket, &key).await??.response.blocks.first()?.block?;
        let request = scm::CloseContainers { containers: vec![block.id >> LOCAL_BITS] };
        let ctx = CallContext { user: Some(ADMIN.into()), ..self.context() };
        let close = async { self.client.scm()?.close_containers(&ctx, request).await };
        self.check(bucket, "close a container", close.await).map(|_| report::count(CLOSED))
    }

    fn writer(&self, bucket: &Bucket, length: u64) -> Option<KeyWriter> {
        let (info, size_hint) = (bucket.info.lock().clone(), self.random.chance(0.5).then_some(length));
        self.check(bucket, "create a writer", self.client.writer(&self.context(), &info, size_hint))
    }

    /// Writes `content` in fragments of random sizes.
    pub(super) async fn write(&self, mut writer: KeyWriter, content: Content) -> Result<Written, Error> {
        let mut offset = 0;
        while offset < content.length {
            let end = content.length.min(offset + self.random.range(1..=content.length));
            writer.write(content.bytes(offset..end)).await?;
            offset = end;
        }
        writer.renew(&self.context());
        writer.finish().await
    }

    async fn commit(
        &self,
        bucket: &Bucket,
        key: &str,
        content: Content,
        written: Written,
        precondition: Option<Precondition>,
    ) -> Option<()> {
        let object = bucket.model().new_object(vec![content], None);
        let lock = (bucket.plan.has_lock && self.random.chance(0.5)).then(|| self.any_lock());
        let wire_lock =
            lock.map(|lock| om::Lock { mode: 1 + u32::from(lock.is_compliance), until_ms: lock.until_ms, held: None });
        count_layout(&written);
        let (request, _hold) = written.into_commit(om::CommitKey {
            bucket: bucket.address(),
            key: to_bytes(key),
            meta: Some(om::ObjectMeta { etag_md5: object.etag.clone(), lock: wire_lock, ..Default::default() }),
            conditions: precondition.as_ref().map(Precondition::to_wire),
            ..Default::default()
        });
        let condition = Precondition::condition(precondition.as_ref());
        let put = |version| vec![(key.to_owned(), Operation::Put { object: object.id, condition, version, lock })];
        let (ctx, label) = (self.context(), format!("put {key} of {} bytes", object.length()));
        let committed = self.client.commit_key(&ctx, request);
        let result = self.request(bucket, &label, put(VersionId::Unknown), committed, |_, result| match result {
            Ok(committed) => Some(put(VersionId::parse(&committed.version))),
            // The retention period is over if the commit is late or the OM's clock is ahead.
            Err(ErrorCode::InvalidArgument) if lock.is_some() && self.failures.are_allowed() => Some(Vec::new()),
            Err(code) => failed_condition(key, condition, code),
        });
        result.await.ok().map(drop)
    }

    /// Returns a retention period. One that cannot be bypassed ends soon, so that the bucket can be deleted.
    fn any_lock(&self) -> Lock {
        let is_compliance = self.random.chance(0.5);
        let longest = if is_compliance { self.time_left() } else { Duration::from_secs(10 * 24 * 60 * 60) };
        let period = self.random.log_duration(millis(10_000)..=longest.max(millis(20_000)));
        Lock { until_ms: true_time_ms() + period.as_millis() as u64, is_compliance, is_held: false }
    }
}

fn count_layout(written: &Written) {
    report::add("objects: bytes written", written.length);
    report::count(match written.blocks.len() {
        0 => "objects: writes without blocks",
        1 if written.length <= *Size::Medium.lengths().end() => "objects: writes of one small block",
        1 => "objects: writes of one large block",
        _ => "objects: writes of several blocks",
    });
}
