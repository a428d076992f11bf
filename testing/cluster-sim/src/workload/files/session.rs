//! Executes operations through the client library, and records them in the history.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use ozone_client::fs::acl::{AclChange, AclEntry, Kind};
use ozone_client::fs::path::{ResolvedPath, Root};
use ozone_client::fs::{Creation, FileSystem};
use ozone_client::proto::om::v1 as om;
use ozone_client::{CallContext, Client, FileWriter, KeyReader};
use ozone_common::{Error, ErrorCode, RetryClass};
use tokio::time::sleep;

use super::operation::{Entry, Operation, Outcome, Query, Quota, ReadBytes, Reply, Usage, join};
use super::recorder::Recorder;
use super::{Setup, bucket, context, resolve, root_name};
use crate::report;
use crate::workload::outcome::Failures;

/// How often a waiting client looks at the shared records.
pub const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// One client's view of the tree, with the files that it has open.
pub struct Session {
    pub fs: FileSystem,
    pub recorder: Recorder,
    pub failures: Failures,
    /// Whether the session runs the audits, and so may make calls while the tree is reserved.
    pub is_auditor: bool,
    /// How long the next read pauses after its first bytes.
    pub read_pause: Duration,
    pool: Bytes,
    /// By lease.
    writers: BTreeMap<u64, FileWriter>,
}

impl Session {
    pub fn new(client: Client, setup: &Setup, failures: Failures) -> Self {
        Self {
            fs: FileSystem::new(client, Root::Volumes),
            recorder: setup.recorder.clone(),
            failures,
            is_auditor: false,
            read_pause: Duration::ZERO,
            pool: setup.pool.clone(),
            writers: BTreeMap::new(),
        }
    }

    /// Returns the leases of the session's open files.
    pub fn leases(&self) -> Vec<u64> {
        self.writers.keys().copied().collect()
    }

    /// Drops a writer without closing its file.
    pub fn drop_writer(&mut self, lease: u64) {
        self.recorder.lock().drop_writer(lease);
        self.writers.remove(&lease);
    }

    /// Makes one call, once no audit is running. If the workload stops first, skips it and returns `Unknown`.
    pub async fn call(&mut self, operation: Operation) -> Outcome {
        while !self.is_auditor && self.recorder.lock().is_reserved {
            if self.recorder.lock().is_stopping {
                return Outcome::Unknown;
            }
            sleep(POLL_INTERVAL).await;
        }
        let root = root_name(self.recorder.lock().epoch);
        let id = self.recorder.lock().start(&operation);
        self.failures.begin_operation();
        let outcome = match Box::pin(self.execute(id, &root, &operation)).await {
            Ok(reply) => Outcome::Replied(reply),
            Err(error) if is_refusal(error.code) => Outcome::Refused(error.code),
            Err(error) if self.may_have_lost_race(&operation, &error) => Outcome::Unknown,
            Err(error) => {
                self.failures.check(format_args!("{operation:?}"), &error);
                Outcome::Unknown
            }
        };
        match operation {
            Operation::Sync { .. } if outcome == Outcome::Replied(Reply::Done) => {}
            Operation::Sync { lease, .. } | Operation::Close { lease, .. } => self.drop_writer(lease),
            _ => {}
        }
        self.recorder.lock().finish(id, outcome.clone());
        outcome
    }

    /// A concat that another client interrupts at a late step fails with an internal error that forbids a retry.
    fn may_have_lost_race(&self, operation: &Operation, error: &Error) -> bool {
        !self.is_auditor
            && matches!(operation, Operation::Concat { .. })
            && (error.code, error.retry) == (ErrorCode::Internal, RetryClass::Never)
    }

    async fn execute(&mut self, id: u64, root: &str, operation: &Operation) -> Result<Reply, Error> {
        let (fs, ctx) = (&self.fs.clone(), &context(id));
        let at = |path: &str| resolve(&join(root, path));
        let creation = |overwrite, only_last| Creation { overwrite, mode: 0o644, block_size: 0, only_last };
        match operation {
            Operation::MakeDirectory { path, creates_parents } => {
                fs.make_directory(ctx, &at(path), 0o755, !creates_parents).await?;
            }
            Operation::Put { path, data, overwrite } => {
                let mut writer = fs.begin(ctx, &at(path), creation(*overwrite, false)).await?;
                writer.write(data.bytes(&self.pool)).await?;
                let written = writer.finish().await?;
                fs.finish(&context(id), &at(path), creation(*overwrite, false), written).await?;
            }
            Operation::Create { path, overwrite, creates_parents } => {
                return Ok(self.keep(fs.create(ctx, &at(path), creation(*overwrite, !creates_parents)).await?));
            }
            Operation::Append { path } => return Ok(self.keep(fs.append(ctx, &at(path)).await?)),
            Operation::Sync { lease, data } => {
                let writer = self.writers.get_mut(lease).expect("a client syncs only its own files");
                writer.write(data.bytes(&self.pool)).await?;
                writer.sync().await?;
            }
            Operation::Close { lease, data } => {
                let mut writer = self.writers.remove(lease).expect("a client closes only its own files");
                if let Some(data) = data {
                    writer.write(data.bytes(&self.pool)).await?;
                }
                writer.close().await?;
            }
            Operation::RecoverLease { path } => {
                let request = om::RecoverLease { bucket: Some(bucket()), path: join(root, path).into() };
                fs.client().recover_lease(ctx, request).await?;
            }
            Operation::Truncate { path, length } => fs.truncate(ctx, &at(path), *length).await?,
            Operation::Concat { target, source } => fs.concat(ctx, &at(target), &[at(source)]).await?,
            Operation::Rename { from, to, replace } => fs.rename(ctx, &at(from), &at(to), *replace, 0).await?,
            Operation::Delete { path, recursive } => {
                if !fs.delete(ctx, &at(path), *recursive).await? {
                    return Err(Error::new(ErrorCode::KeyNotFound, "the path does not exist"));
                }
            }
            Operation::SetQuota { path, quota } => {
                let request = om::UpdateDirectory {
                    bucket: Some(bucket()),
                    path: join(root, path).into(),
                    quota_bytes: Some(quota.bytes),
                    quota_names: Some(quota.names),
                    snapshottable: None,
                };
                fs.client().update_directory(ctx, request).await?;
            }
            Operation::ChangeAcl { path, user, is_added } => {
                let change = if *is_added { AclChange::Modify } else { AclChange::Remove };
                fs.change_acl(ctx, &at(path), change(vec![acl_entry(*user)])).await?;
            }
            Operation::CreateSnapshot { name } => {
                let request = om::CreateSnapshot { bucket: Some(bucket()), name: join(root, name) };
                fs.client().create_snapshot(ctx, request).await?;
            }
            Operation::DeleteSnapshot { name } => {
                let request = om::DeleteSnapshot { bucket: Some(bucket()), name: join(root, name) };
                fs.client().delete_snapshot(ctx, request).await?;
            }
            Operation::Query { snapshot: None, query } => return self.query(id, ctx, root, query).await,
            Operation::Query { snapshot: Some(name), query } => {
                let mut reply = self.query(id, ctx, &format!("{root}/.snapshot/{name}"), query).await?;
                if let Reply::Entries(entries) = &mut reply {
                    // A snapshot does not record whether a file was open.
                    entries.iter_mut().for_each(|entry| entry.lease = 0);
                }
                return Ok(reply);
            }
        }
        Ok(Reply::Done)
    }

    fn keep(&mut self, writer: FileWriter) -> Reply {
        let (lease, length) = (writer.lease(), writer.length());
        self.writers.insert(lease, writer);
        Reply::Opened { lease, length }
    }

    async fn query(&mut self, id: u64, ctx: &CallContext, root: &str, query: &Query) -> Result<Reply, Error> {
        let at = |path: &str| resolve(&join(root, path));
        let mut entries = match query {
            Query::Read { path, offset } => return self.read(id, ctx, &at(path), *offset).await,
            Query::Usage { path } => {
                let used = self.fs.summary(ctx, &at(path)).await?.used;
                return Ok(Reply::Usage {
                    usage: Usage { files: used.files, directories: used.directories, length: used.length },
                    // The OM's own model test checks which data the snapshots retain.
                    replicated_bytes: used.space_consumed - used.snapshot_space,
                    quota: Quota { names: used.quota_names, bytes: used.quota_bytes },
                });
            }
            Query::Acl { path } => {
                let acl = self.fs.status(ctx, &at(path)).await?.acl();
                let users = (0..8).filter(|user| acl.contains(&acl_entry(*user)));
                return Ok(Reply::Acl(users.fold(0, |bits, user| bits | (1 << user))));
            }
            Query::ListDirectory { path } | Query::ListAsUser { path, .. } => {
                let user =
                    if let Query::ListAsUser { user, .. } = query { Some(user_name(*user).into()) } else { None };
                let listing = self.fs.list(&CallContext { user, ..ctx.clone() }, &at(path), b"", 0).await?;
                Vec::from_iter(listing.entries.into_iter().map(|status| Entry {
                    path: join(path, &String::from_utf8_lossy(&status.name)),
                    is_directory: status.is_directory,
                    length: status.length,
                    lease: status.lease,
                }))
            }
            Query::ListFiles => list_files(self.fs.client(), ctx, &format!("{root}/")).await?,
        };
        entries.sort_by(|a, b| a.path.cmp(&b.path));
        Ok(Reply::Entries(entries))
    }

    async fn read(&mut self, id: u64, ctx: &CallContext, path: &ResolvedPath, offset: u64) -> Result<Reply, Error> {
        let (status, reader) = self.fs.open(ctx, path, offset, None).await?;
        self.recorder.lock().end(id);
        if status.lease != 0 {
            report::count("files: reads of open files");
        }
        let (mut bytes, expected) = (Vec::new(), status.length.saturating_sub(offset));
        let result = match reader {
            Some(reader) => self.drain(reader, &mut bytes).await,
            None => Ok(()),
        };
        match result {
            Err(error) => self.failures.check(format_args!("call {id}, a read of {expected} bytes,"), &error),
            Ok(()) if bytes.len() as u64 != expected => {
                report::violation("I2", format_args!("call {id} read {} of {expected} bytes", bytes.len()));
            }
            Ok(()) => {}
        }
        Ok(Reply::Data { file_length: status.length, bytes: ReadBytes(bytes.into()) })
    }

    async fn drain(&mut self, mut reader: KeyReader, bytes: &mut Vec<u8>) -> Result<(), Error> {
        let mut pause = std::mem::take(&mut self.read_pause);
        while let Some(next) = reader.next().await? {
            bytes.extend_from_slice(&next);
            while !pause.is_zero() && reader.remaining() != 0 && !self.recorder.lock().is_stopping {
                sleep(Duration::from_secs(1)).await;
                pause = pause.saturating_sub(Duration::from_secs(1));
            }
        }
        Ok(())
    }
}

/// Lists the files below `prefix`, with paths relative to it. The trees are too small to need a second page.
pub async fn list_files(client: &Client, ctx: &CallContext, prefix: &str) -> Result<Vec<Entry>, Error> {
    let request = om::ListKeys { bucket: Some(bucket()), prefix: prefix.to_owned().into(), ..Default::default() };
    let files = client.list_keys(ctx, request).await?.keys.into_iter().filter(|info| !info.key.ends_with(b"/"));
    let entry = |info: om::KeyInfo| {
        let key = String::from_utf8_lossy(&info.key);
        let path = key.strip_prefix(prefix).unwrap_or(&key).to_owned();
        Entry { path, is_directory: false, length: info.length, lease: info.lease }
    };
    Ok(files.map(entry).collect())
}

fn acl_entry(user: u8) -> AclEntry {
    AclEntry { is_default: false, kind: Kind::User, name: user_name(user), rights: 0 }
}

fn user_name(user: u8) -> String {
    format!("user{user}")
}

/// Returns whether the code describes the state of the tree. The model then decides whether it is right.
fn is_refusal(code: ErrorCode) -> bool {
    use ErrorCode::*;
    matches!(code, KeyNotFound | DirectoryNotFound | KeyAlreadyExists | DirectoryNotEmpty | InvalidArgument)
        || matches!(code, LeaseHeld | LeaseEnded | KeyChanged | PreconditionFailed | QuotaExceeded | NameQuotaExceeded)
        || matches!(code, SnapshotNotFound | SnapshotAlreadyExists | PermissionDenied)
}
