//! The final check, which reads everything back from a healthy cluster. Every request must succeed.

use std::collections::BTreeSet;
use std::time::Duration;

use ozone_client::proto::om::v1 as om;

use super::read::Found;
use super::{Actor, to_name};
use crate::report;
use crate::workload::LostKeys;
use crate::workload::bucket::Bucket;
use crate::workload::lifecycle::{self, Rules, true_time_ms};
use crate::workload::model::{ObjectId, Versioning};

/// The time that the OM may take to expire a key that is due.
const EXPIRY_WAIT_MAX: Duration = Duration::from_secs(5 * 60);
const EXPIRY_POLL: Duration = Duration::from_secs(1);
/// A key that is dated this shortly before midnight may be committed after that day's lifecycle pass.
const MIDNIGHT_MARGIN_MS: u64 = 30_000;

/// The objects that have been read, with the first block of each. A rewritten object has other blocks in a snapshot.
type AlreadyRead = BTreeSet<(ObjectId, Option<u64>)>;

impl Actor {
    /// Checks all buckets against their models.
    pub async fn verify(&self) {
        for bucket in &self.shared.buckets {
            if self.verify_bucket(bucket).await.is_none() {
                report::violation("I1", format!("bucket {} could not be read completely", bucket.name));
            }
        }
    }

    /// Checks the versions and snapshots of all buckets, and the data of all keys except `lost`.
    pub async fn verify_except(&self, lost: &LostKeys) {
        for bucket in &self.shared.buckets {
            if self.verify_bucket_except(bucket, lost).await.is_none() {
                report::violation("I1", format!("bucket {} could not be read completely", bucket.name));
            }
        }
    }

    async fn verify_bucket_except(&self, bucket: &Bucket, lost: &LostKeys) -> Option<()> {
        let mut read = AlreadyRead::new();
        let mut keys = self.list_versions(bucket, "").await?;
        keys.retain(|key, _| !lost.contains(&(bucket.name.clone(), key.clone())));
        for (key, versions) in keys {
            for (version, _) in &versions {
                let found = self.lookup_version(bucket, &key, version).await;
                self.read_once(bucket, found, &mut read).await?;
            }
        }
        let snapshots = bucket.model().snapshots.clone();
        for (name, snapshot) in &snapshots {
            self.compare_snapshot(bucket, name, snapshot).await?;
        }
        Some(())
    }

    /// Checks that a client that has lived through the faults can read and write again.
    pub async fn verify_recovery(&self) {
        for bucket in &self.shared.buckets {
            self.get_any_range(bucket, &bucket.any_key(&self.random)).await;
            self.put_any(bucket, &bucket.new_key("final/")).await;
        }
    }

    async fn verify_bucket(&self, bucket: &Bucket) -> Option<()> {
        self.list_versions(bucket, "").await?;
        self.verify_uploads(bucket).await?;
        let mut read = AlreadyRead::new();
        self.verify_keys(bucket, &mut read).await?;
        self.verify_snapshots(bucket, &mut read).await?;
        self.verify_writes(bucket).await?;
        match bucket.rules {
            Some(rules) => self.verify_expiry(bucket, rules).await,
            None => Some(()),
        }
    }

    async fn read_once(&self, bucket: &Bucket, found: Option<Found>, read: &mut AlreadyRead) -> Option<()> {
        let Some(found) = found else { return Some(()) };
        let first_block = found.response.blocks.first().and_then(|located| located.block).map(|block| block.id);
        if read.insert((found.object.id, first_block)) { self.read_whole(bucket, &found).await } else { Some(()) }
    }

    async fn verify_keys(&self, bucket: &Bucket, read: &mut AlreadyRead) -> Option<()> {
        for info in self.list(bucket, "", 50).await? {
            let found = self.lookup(bucket, &to_name(&info.key)).await?;
            self.read_once(bucket, found, read).await?;
        }
        for (key, mut versions) in self.list_versions(bucket, "").await? {
            versions.pop();
            for (version, _) in &versions {
                let found = self.lookup_version(bucket, &key, version).await;
                self.read_once(bucket, found, read).await?;
            }
        }
        Some(())
    }

    async fn verify_snapshots(&self, bucket: &Bucket, read: &mut AlreadyRead) -> Option<()> {
        let request = om::ListSnapshots { bucket: bucket.address(), ..Default::default() };
        let listed =
            self.check(bucket, "list snapshots", self.client.list_snapshots(&self.context(), request).await)?;
        if let Some(deleted) =
            listed.snapshots.iter().find(|info| bucket.model().deleted_snapshots.contains(&info.name))
        {
            report::violation("I4", format!("{} of {} exists after its deletion", deleted.name, bucket.name));
        }
        let snapshots = bucket.model().snapshots.clone();
        for (name, snapshot) in &snapshots {
            self.compare_snapshot(bucket, name, snapshot).await?;
            for key in snapshot.keys() {
                let found = self.lookup_in_snapshot(bucket, name, snapshot, key).await;
                self.read_once(bucket, found, read).await?;
            }
        }
        Some(())
    }

    /// Checks that no ended upload exists, and completes the abandoned ones so that their parts are read too.
    async fn verify_uploads(&self, bucket: &Bucket) -> Option<()> {
        let request = om::ListUploads { bucket: bucket.address(), ..Default::default() };
        let listed = self.check(bucket, "list uploads", self.client.list_uploads(&self.context(), request).await)?;
        if let Some(ended) = listed.uploads.iter().find(|info| bucket.model().ended_uploads.contains(&info.upload)) {
            report::violation("I4", format!("{ended:?} exists in {} after it was completed or aborted", bucket.name));
        }
        let abandoned = std::mem::take(&mut bucket.model().abandoned_uploads);
        for upload in abandoned {
            if !listed.uploads.iter().any(|info| info.upload == upload.id) {
                report::violation("I1", format!("{upload:?} in {} is lost", bucket.name));
            }
            // The model skips the completion if the key has too many changes with an unknown outcome.
            if self.complete(bucket, &upload, false).await.is_ok() {
                let found = self.lookup(bucket, &upload.key).await??;
                self.read_whole(bucket, &found).await?;
            }
        }
        Some(())
    }

    /// Checks that the bucket accepts each of its sizes again.
    async fn verify_writes(&self, bucket: &Bucket) -> Option<()> {
        for (_, size) in &bucket.plan.sizes {
            let key = bucket.new_key("final/");
            self.put(bucket, &key, bucket.new_content(&self.random, *size.lengths().start()), None).await?;
            let found = self.lookup(bucket, &key).await??;
            self.read_whole(bucket, &found).await?;
        }
        Some(())
    }

    /// Checks that keys expire in the end. The model checks that none expires early.
    async fn verify_expiry(&self, bucket: &Bucket, rules: Rules) -> Option<()> {
        let is_after_midnight = true_time_ms() > rules.midnight_ms;
        // A deleted version can uncover an older object, and wrong clocks can bring a day's pass forward.
        if is_after_midnight
            && bucket.plan.versioning == Versioning::Off
            && bucket.model().clock_lead_ms < MIDNIGHT_MARGIN_MS
        {
            self.await_expiry(bucket, lifecycle::MIDNIGHT, rules.midnight_ms - MIDNIGHT_MARGIN_MS).await?;
        }
        self.put_rules(bucket).await?;
        self.await_expiry(bucket, lifecycle::OVERDUE, u64::MAX).await?;
        if is_after_midnight {
            self.await_expiry(bucket, lifecycle::MIDNIGHT, u64::MAX).await?;
        }
        Some(())
    }

    /// Waits until no key with `prefix` is left that was written before `before_ms`.
    async fn await_expiry(&self, bucket: &Bucket, prefix: &str, before_ms: u64) -> Option<()> {
        let deadline = ozone_sim_os::now() + EXPIRY_WAIT_MAX;
        while let Some(due) = self.list(bucket, prefix, 1000).await?.iter().find(|info| info.modified_ms < before_ms) {
            if ozone_sim_os::now() > deadline {
                report::violation("lifecycle", format!("{due:?} in {} is due but has not expired", bucket.name));
            }
            tokio::time::sleep(EXPIRY_POLL).await;
        }
        report::count("objects: awaited expiries");
        Some(())
    }
}
