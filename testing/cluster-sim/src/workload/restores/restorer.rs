//! The client that changes keys and snapshots, starts restores, and requires that each has the exact result (I12).

use std::time::Duration;

use bytes::Bytes;
use md5::{Digest, Md5};
use ozone_client::copy::{Inherit, inherited_meta};
use ozone_client::proto::om::v1::{self as om, RestoreState};
use ozone_client::{KeyWriter, Written};
use ozone_common::Error;
use parking_lot::{MappedMutexGuard, MutexGuard};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::model::{Bucket, Path, Tree, restored, without};
use super::reader::{Reader, context, differences, is_active};
use super::{Kind, Plan, address};
use crate::random::Random;
use crate::report;
use crate::workload::bucket::default_encryption;
use crate::workload::content::Content;
use crate::workload::outcome::{Failures, may_take_effect};
use crate::workload::plan::Size;

/// The top directories. While a restore changes one, the restorer changes the others.
const TOPS: [&str; 3] = ["a/", "b/", "c/"];
/// The number of keys with which a bucket starts.
const FIRST_KEYS: usize = 12;
/// LIMIT: the restorer's own snapshots, and separately the restores that it can undo.
const SNAPSHOTS_MAX: usize = 2;
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A restore that can be undone.
struct Undoable {
    id: u64,
    snapshot: String,
    /// The path that it has changed, and the bucket as it was before.
    target: String,
    before: Tree,
}

/// What a running restore needs to stay as it is.
struct Busy<'a> {
    target: &'a str,
    source: &'a str,
}

/// The state of the restorer. Its methods return `None` if a fault made a request fail, or if they found nothing to do.
pub struct Restorer {
    reader: Reader,
    plan: Plan,
    random: Random,
    failures: Failures,
    names_used: u64,
    /// The present bucket.
    info: om::BucketInfo,
    /// Whether no request can still change that bucket.
    is_exact: bool,
    undoable: Vec<Undoable>,
}

impl Restorer {
    pub fn new(reader: Reader, plan: Plan, random: Random, failures: Failures) -> Self {
        let info = om::BucketInfo::default();
        Self { reader, plan, random, failures, names_used: 0, info, is_exact: false, undoable: Vec::new() }
    }

    /// Runs rounds of some changes and a restore until the workload stops.
    pub async fn run(mut self, stopping: CancellationToken) {
        let pauses = Duration::ZERO..=2 * self.plan.pause;
        while stopping.run_until_cancelled(sleep(self.random.duration(pauses.clone()))).await.is_some() {
            self.failures.begin_operation();
            self.round().await;
        }
    }

    async fn round(&mut self) -> Option<()> {
        if !self.is_exact {
            self.create_bucket().await?;
        }
        if self.bucket().existing.is_empty() {
            for _ in self.tree().len()..FIRST_KEYS {
                self.put(self.any_key(&TOPS)?).await?;
            }
            self.create_snapshot().await?;
        }
        self.change_some(10, None).await;
        if self.undoable.len() > SNAPSHOTS_MAX {
            self.delete_undo_snapshot("").await?;
        }
        self.is_exact.then_some(())?;
        if !self.undoable.is_empty() && self.random.chance(0.3) { self.undo().await } else { self.restore().await }
    }

    /// Locks the model of the present bucket.
    fn bucket(&self) -> MappedMutexGuard<'_, Bucket> {
        MutexGuard::map(self.reader.model.lock(), |model| model.buckets.last_mut().expect("a bucket was created"))
    }

    fn tree(&self) -> Tree {
        self.bucket().states.last().cloned().flatten().expect("only an inexact bucket has an unknown state")
    }

    fn address(&self) -> Option<om::BucketAddress> {
        self.info.address.clone()
    }

    fn new_name(&mut self, prefix: &str) -> String {
        self.names_used += 1;
        format!("{prefix}{}", self.names_used)
    }

    fn any_key(&self, tops: &[&str]) -> Option<String> {
        Some(format!("{}{}{}", self.random.pick(tops)?, self.random.pick(&["", "x/", "y/"])?, self.random.below(4)))
    }

    /// Checks the result of a request that changes no state of the model.
    fn check<T>(&self, label: &str, result: Result<T, Error>) -> Option<T> {
        result.map_err(|error| self.failures.check(format_args!("restorer: {label}"), &error)).ok()
    }

    /// Sends a request after which the bucket has the keys `tree`.
    async fn change<T>(
        &mut self,
        label: &str,
        tree: Tree,
        request: impl AsyncFnOnce(&ozone_client::Client) -> Result<T, Error>,
    ) -> Option<T> {
        tracing::debug!(label, "the restorer sends a change");
        self.bucket().states.push(Some(tree));
        let result = request(&self.reader.client).await;
        match &result {
            Ok(_) => self.bucket().certain += 1,
            Err(error) if may_take_effect(error) => self.is_exact = false,
            Err(_) => drop(self.bucket().states.pop()),
        }
        self.check(label, result)
    }

    async fn create_bucket(&mut self) -> Option<()> {
        let name = self.new_name("bucket-");
        let request = om::CreateBucket {
            address: Some(address(&name)),
            replication: (*self.random.pick(&self.plan.replications)?).into(),
            layout: if self.plan.kind == Kind::Directories { "FILE_SYSTEM_OPTIMIZED" } else { "" }.into(),
            settings: Vec::from_iter(self.plan.is_encrypted.then(default_encryption)),
            // This enables versioning in the same command.
            lock: (self.plan.kind == Kind::Versioned).then(om::BucketLock::default),
            ..Default::default()
        };
        self.info = self.check("create a bucket", self.reader.client.create_bucket(&context(), request).await)?;
        self.reader.model.lock().buckets.push(Bucket::new(name));
        (self.is_exact, self.undoable) = (true, Vec::new());
        report::count("restores: buckets");
        Some(())
    }

    /// Makes up to `count_max` random changes.
    async fn change_some(&mut self, count_max: u64, busy: Option<Busy<'_>>) {
        for _ in 0..self.random.range(0..=count_max) {
            if self.is_exact {
                self.change_any(busy.as_ref()).await;
            }
        }
    }

    async fn change_any(&mut self, busy: Option<&Busy<'_>>) -> Option<()> {
        let is_free = |top: &&str| busy.is_none_or(|busy| !busy.target.is_empty() && !busy.target.starts_with(top));
        let (tops, source) = (Vec::from_iter(TOPS.into_iter().filter(is_free)), busy.map_or("", |busy| busy.source));
        let keys = Vec::from_iter(self.tree().into_keys().filter(|key| tops.iter().any(|top| key.starts_with(top))));
        let key = self.random.pick(&keys).cloned();
        match self.random.below(20) {
            0..4 => self.put(self.any_key(&tops)?).await,
            4..7 => self.copy(key?, self.any_key(&tops)?).await,
            7..12 => self.delete(key?).await,
            12..15 if self.plan.kind == Kind::Versioned => self.erase_version(key?).await,
            12..15 => self.rename(key?).await,
            15 => self.rewrite(key?).await,
            16 | 17 if busy.is_none() && self.bucket().existing.len() < SNAPSHOTS_MAX => self.create_snapshot().await,
            16 | 17 => self.delete_snapshot(source).await,
            _ => self.delete_undo_snapshot(source).await,
        }
    }

    /// Writes a key, sometimes as a multipart upload, whose blocks are in the row of its part.
    async fn put(&mut self, key: String) -> Option<()> {
        let (min, max) = self.random.weighted(&[(1, Size::Inline), (4, Size::Small)]).lengths().into_inner();
        let data = Content { seed: self.random.next_u64(), length: self.random.log_range(min..=max) };
        let data = if self.plan.is_encrypted { data.secret() } else { data };
        let md5 = Bytes::copy_from_slice(&u128::from(data.seed).to_be_bytes());
        let (label, mut tree) = (format!("put {key}"), self.tree());
        tree.insert(key.clone(), data);
        if self.random.chance(0.2) {
            self.reader.model.lock().contents.insert(Bytes::copy_from_slice(&Md5::digest(&md5)), data);
            let request = self.check(&label, self.upload_part(key, data, md5).await)?;
            return self.change(&label, tree, async |it| it.complete_upload(&context(), request).await).await.map(drop);
        }
        self.reader.model.lock().contents.insert(md5.clone(), data);
        let writer = self.check(&label, self.reader.client.writer(&context(), &self.info, Some(data.length)))?;
        let meta = Some(om::ObjectMeta { etag_md5: md5, ..Default::default() });
        let request = om::CommitKey { bucket: self.address(), key: key.into(), meta, ..Default::default() };
        let (request, _hold) = self.check(&label, write(writer, data).await)?.into_commit(request);
        self.change(&label, tree, async |it| it.commit_key(&context(), request).await).await.map(drop)
    }

    /// Starts an upload of one part, and returns the request that completes it.
    async fn upload_part(&self, key: String, data: Content, md5: Bytes) -> Result<om::CompleteUpload, Error> {
        let (client, bucket, key) = (&self.reader.client, self.address(), Bytes::from(key));
        let encryption = client.new_encryption(&context(), &self.info).await?;
        let meta = Some(om::ObjectMeta { encryption: encryption.clone(), ..Default::default() });
        let request = om::InitiateUpload { bucket: bucket.clone(), key: key.clone(), meta };
        let upload = client.initiate_upload(&context(), request).await?.upload;
        let writer = client.part_writer(&context(), &self.info, encryption.as_ref(), Some(data.length))?;
        let (request, _hold) = write(writer, data).await?.into_part(om::CommitPart {
            bucket: bucket.clone(),
            key: key.clone(),
            upload: upload.clone(),
            part: 1,
            md5: md5.clone(),
            ..Default::default()
        });
        client.commit_part(&context(), request).await?;
        let parts = vec![om::CompletedPart { part: 1, md5, checksum: None }];
        Ok(om::CompleteUpload { bucket, key, upload, parts, ..Default::default() })
    }

    /// Copies a key, or its state in a snapshot.
    async fn copy(&mut self, key: String, to: String) -> Option<()> {
        let snapshot = self.random.pick(&self.bucket().existing).filter(|_| self.random.chance(0.3)).cloned();
        let (data, from) = match snapshot {
            Some(name) => (*self.bucket().snapshots.get(&name)?.get(&key)?, format!(".snapshot/{name}/{key}")),
            None => (*self.tree().get(&key)?, key),
        };
        // The copy of a restored key gets the true MD5 of its data, which identifies only data of some length.
        (data.length >= 8).then_some(())?;
        self.reader
            .model
            .lock()
            .contents
            .insert(Bytes::copy_from_slice(&Md5::digest(data.bytes(0..data.length))), data);
        let (label, mut tree, info) = (format!("copy {from} to {to}"), self.tree(), self.info.clone());
        tree.insert(to.clone(), data);
        let lookup = om::LookupKey { bucket: self.address(), key: from.into(), ..Default::default() };
        let source = self.check(&label, self.reader.client.copy_source(&context(), lookup).await)?;
        let meta = Some(self.check(&label, inherited_meta(source.info(), Inherit::ALL))?);
        let request = om::CommitKey { bucket: self.address(), key: to.into(), meta, ..Default::default() };
        let copy = async |it: &ozone_client::Client| it.copy_key(&context(), &source, &info, request, |_| {}).await;
        Box::pin(self.change(&label, tree, copy)).await?;
        report::count("restores: copies");
        Some(())
    }

    /// Deletes a key, or sometimes its directory.
    async fn delete(&mut self, key: String) -> Option<()> {
        let (directory, bucket) = (directory_of(&key)?, self.address());
        if self.plan.kind == Kind::Directories && self.random.chance(0.2) {
            let path = directory.trim_end_matches('/').to_owned().into();
            let request = om::DeletePath { bucket, path, recursive: true, ..Default::default() };
            let (label, tree) = (format!("delete {directory}"), without(&self.tree(), directory));
            return self.change(&label, tree, async |it| it.delete_path(&context(), request).await).await.map(drop);
        }
        let (label, tree) = (format!("delete {key}"), without(&self.tree(), &key));
        let request = om::DeleteKey { bucket, key: key.into(), ..Default::default() };
        self.change(&label, tree, async |it| it.delete_key(&context(), request).await).await.map(drop)
    }

    /// Gives a key, or the subdirectory that contains it, a new name in the same directory.
    async fn rename(&mut self, key: String) -> Option<()> {
        let directory = directory_of(&key)?;
        let path = match directory_of(directory).filter(|_| self.plan.kind == Kind::Directories) {
            Some(top) => Path { from: directory.to_owned(), to: self.new_name(&format!("{top}moved")) + "/" },
            None => Path { to: self.new_name(&format!("{directory}renamed")), from: key.clone() },
        };
        let (label, tree) = (format!("rename {path:?}"), self.tree());
        let tree = without(&restored(&tree, &tree, &path), &path.from);
        let [from, to] = [path.from, path.to].map(|name| name.trim_end_matches('/').to_owned().into());
        let request = om::RenameKey { bucket: self.address(), from, to, ..Default::default() };
        self.change(&label, tree, async |it| it.rename_key(&context(), request).await).await.map(drop)
    }

    /// Gives a key new blocks, which no other row shares.
    async fn rewrite(&mut self, key: String) -> Option<()> {
        let replication = self.check("parse", self.random.pick(&self.plan.replications)?.parse())?;
        let (label, bucket) = (format!("rewrite {key}"), self.address()?);
        let rewrite =
            async |it: &ozone_client::Client| it.rewrite_key(&context(), &bucket, key.into(), replication).await;
        self.change(&label, self.tree(), rewrite).await.map(drop)
    }

    /// Permanently deletes an earlier version of a key.
    async fn erase_version(&mut self, key: String) -> Option<()> {
        let request = om::ListVersions { bucket: self.address(), prefix: key.into(), ..Default::default() };
        let mut page = self.check("list versions", self.reader.client.list_versions(&context(), request).await)?;
        page.versions.retain(|version| !version.latest);
        let om::KeyInfo { key, version, .. } = self.random.pick(&page.versions)?.info.clone()?;
        let label = format!("erase version {version} of {key:?}");
        let request = om::DeleteKey { bucket: self.address(), key, version, ..Default::default() };
        self.change(&label, self.tree(), async |it| it.delete_key(&context(), request).await).await.map(drop)
    }

    async fn create_snapshot(&mut self) -> Option<()> {
        let (name, tree) = (self.new_name("snapshot-"), self.tree());
        self.bucket().snapshots.insert(name.clone(), tree.clone());
        let request = om::CreateSnapshot { bucket: self.address(), name: name.clone() };
        self.change(&format!("create {name}"), tree, async |it| it.create_snapshot(&context(), request).await).await?;
        self.bucket().existing.push(name);
        Some(())
    }

    /// Deletes the oldest of the restorer's own snapshots, unless it is the last one or `needed`.
    async fn delete_snapshot(&self, needed: &str) -> Option<()> {
        let name = {
            let existing = &mut self.bucket().existing;
            (existing.len() > 1 && existing[0] != needed).then(|| existing.remove(0))?
        };
        self.send_snapshot_delete(name).await
    }

    /// Deletes the snapshot of any restore, unless it is `needed`.
    async fn delete_undo_snapshot(&mut self, needed: &str) -> Option<()> {
        let index = self.random.index(self.undoable.len());
        (self.undoable.get(index)?.snapshot != needed).then_some(())?;
        let name = self.undoable.remove(index).snapshot;
        self.send_snapshot_delete(name).await
    }

    async fn send_snapshot_delete(&self, name: String) -> Option<()> {
        let (label, request) = (format!("delete {name}"), om::DeleteSnapshot { bucket: self.address(), name });
        tracing::debug!(label, "the restorer sends a change");
        self.check(&label, self.reader.client.delete_snapshot(&context(), request).await).map(drop)
    }

    /// Restores the bucket, a directory or a key from any snapshot, in place or to another path.
    async fn restore(&mut self) -> Option<()> {
        let snapshot = self.random.pick(&self.bucket().existing)?.clone();
        let source = self.bucket().snapshots.get(&snapshot)?.clone();
        let key = self.random.pick(&Vec::from_iter(source.keys())).map(|key| (*key).clone());
        let (from, elsewhere) = match (self.random.below(3), key) {
            (0, Some(key)) => (key, self.any_key(&TOPS)?),
            (1, Some(key)) => (key[..=key.find('/')?].to_owned(), (*self.random.pick(&TOPS)?).to_owned()),
            _ => (String::new(), String::new()),
        };
        let path = Path { to: if self.random.chance(0.5) { elsewhere } else { from.clone() }, from };
        let (name, to) = (path.from.clone().into(), path.to.clone().into());
        let wire = om::RestorePath { path: name, to, overwrite: true, ..Default::default() };
        let paths = Vec::from_iter((!path.from.is_empty()).then_some(wire));
        let request = om::StartRestore { snapshot: snapshot.clone(), paths, ..Default::default() };
        self.run_restore(request, (&snapshot, &source), &path).await?;
        report::count(match &path {
            Path { from, .. } if from.is_empty() => "restores: of a bucket",
            Path { from, to } if from == to => "restores: of a path",
            Path { .. } => "restores: to another path",
        });
        Some(())
    }

    /// Undoes any restore, which may itself be an undo.
    async fn undo(&mut self) -> Option<()> {
        let Undoable { id, snapshot, target, before } = self.random.pick(&self.undoable)?;
        let (request, snapshot) = (om::StartRestore { undo: *id, ..Default::default() }, snapshot.clone());
        let (before, path) = (before.clone(), Path { from: target.clone(), to: target.clone() });
        self.run_restore(request, (&snapshot, &before), &path).await?;
        report::count("restores: undone");
        Some(())
    }

    /// Starts a restore of `path` from a snapshot, changes other paths meanwhile, and checks the result.
    async fn run_restore(&mut self, request: om::StartRestore, source: (&str, &Tree), path: &Path) -> Option<()> {
        let (label, before) = (format!("restore {path:?} from {}", source.0), self.tree());
        let request = om::StartRestore { bucket: self.address(), ..request };
        let tree = restored(&before, source.1, path);
        let id = self.change(&label, tree, async |it| it.start_restore(&context(), request).await).await?.id;
        self.change_some(3, Some(Busy { target: &path.to, source: source.0 })).await;
        let (expected, is_cancelled) = (self.tree(), self.is_exact && self.random.chance(0.15));
        if is_cancelled {
            self.bucket().states.push(None);
            let request = om::CancelRestore { bucket: self.address(), id };
            self.check("cancel a restore", self.reader.client.cancel_restore(&context(), request).await);
        }
        let status = self.await_end(id).await;
        let is_partial = is_cancelled && status.state() == RestoreState::Cancelled;
        if status.state() != RestoreState::Done && !is_partial {
            report::violation("I12", format_args!("{label} has ended as {:?}: {status:?}", status.state()));
        }
        self.is_exact.then_some(())?;
        let name = self.bucket().name.clone();
        let actual = self.persist("list the keys", async || self.reader.list(&name, "").await).await;
        let known = |tree: &Tree| if is_partial { without(tree, &path.to) } else { tree.clone() };
        if known(&actual) != known(&expected) {
            let differences = differences(&known(&expected), &known(&actual));
            report::violation("I12", format_args!("after {label} in {name}, {differences}: {status:?}"));
        }
        if is_cancelled {
            let mut bucket = self.bucket();
            bucket.certain += 1;
            *bucket.states.last_mut()? = Some(actual.clone());
            report::add("restores: cancelled", u64::from(is_partial));
        }
        if !status.undo_snapshot.is_empty() {
            self.undoable.push(Undoable { id, snapshot: status.undo_snapshot, target: path.to.clone(), before });
        }
        if let Some((key, data)) = self.random.pick(&Vec::from_iter(actual)) {
            self.check(&format!("read {key}"), self.reader.read(&name, key, *data).await);
        }
        Some(())
    }

    async fn await_end(&self, id: u64) -> om::RestoreStatus {
        let request = om::GetRestore { bucket: self.address(), id, skipped_limit: 10, ..Default::default() };
        loop {
            let get = async || self.reader.client.get_restore(&context(), request.clone()).await;
            let status = self.persist("get a restore's status", get).await;
            if !is_active(&status) {
                return status;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Repeats a read for as long as faults make it fail.
    async fn persist<T>(&self, label: &str, read: impl AsyncFn() -> Result<T, Error>) -> T {
        loop {
            if let Some(value) = self.check(label, read().await) {
                return value;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Returns the directory that contains a key or directory, with its final slash.
fn directory_of(path: &str) -> Option<&str> {
    Some(&path[..=path.trim_end_matches('/').rfind('/')?])
}

async fn write(mut writer: KeyWriter, data: Content) -> Result<Written, Error> {
    writer.write(data.bytes(0..data.length)).await?;
    writer.finish().await
}
