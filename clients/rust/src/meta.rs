//! The key-space manager's operations, one typed method each.

use std::sync::atomic::Ordering;
use std::time::Duration;

use ozone_common::backoff::Backoff;
use ozone_common::checksum::crc32c;
use ozone_common::{Error, ErrorCode, RetryClass};
use ozone_proto::consensus::v1::{Group, GroupCommand};
use ozone_proto::om::v1::{self as om, OmRequest, OmResponse, om_request, om_response};
use prost::Message;
use tokio::time::Instant;

use crate::client::Client;
use crate::context::CallContext;

/// How long a request about the OM's group looks for a member that has a leader.
const LEADER_SEARCH_MAX: Duration = Duration::from_secs(2);

impl Client {
    /// Sends one operation. Refusals that say "later" (overload, safe mode) are repeated with pauses until the deadline, and those of a stale
    /// shard map with the new one.
    pub(crate) async fn om(&self, ctx: &CallContext, op: om_request::Op) -> Result<om_response::Op, Error> {
        let mut request = OmRequest { shard_map_version: 0, judged: ctx.is_judged, op: Some(op) };
        let mut backoff = Backoff::default();
        loop {
            match self.om_once(ctx, &mut request).await {
                Err(error) if error.retry == RetryClass::Same || error.code == ErrorCode::ShardMoved => {
                    backoff.pause(error, ctx.deadline, &*self.inner.env.rng).await?;
                }
                outcome => return outcome,
            }
        }
    }

    /// Does what an admin asks of the group of key-space managers, and describes it as it is then.
    ///
    /// # Errors
    /// Those of the operation; `Unavailable` and `DeadlineExceeded` where the OM cannot be reached in time.
    pub async fn om_group(&self, ctx: &CallContext, command: GroupCommand) -> Result<Group, Error> {
        match self.om(ctx, om_request::Op::Group(command)).await? {
            om_response::Op::Group(group) => Ok(group),
            _ => Err(unexpected("Group")),
        }
    }

    /// Deletes up to 1,000 keys, or versions of them, each with an outcome of its own; in several steps where they have too many blocks for one.
    ///
    /// # Errors
    /// Those of the operation; some may be deleted then.
    pub async fn delete_keys(
        &self,
        ctx: &CallContext,
        mut request: om::DeleteKeys,
    ) -> Result<om::DeleteKeysReply, Error> {
        match self.delete_keys_at_once(ctx, request.clone()).await {
            Err(error) if error.code == ErrorCode::TooLarge && request.keys.len() > 1 => {
                let half = request.keys.len() / 2;
                let (keys, versions) =
                    (request.keys.split_off(half), request.versions.split_off(half.min(request.versions.len())));
                let rest = om::DeleteKeys { keys, versions, ..request.clone() };
                let mut reply = Box::pin(self.delete_keys(ctx, request)).await?;
                let om::DeleteKeysReply { errors, deleted } = Box::pin(self.delete_keys(ctx, rest)).await?;
                reply.errors.extend(errors);
                reply.deleted.extend(deleted);
                Ok(reply)
            }
            outcome => outcome,
        }
    }

    async fn om_once(&self, ctx: &CallContext, request: &mut OmRequest) -> Result<om_response::Op, Error> {
        if matches!(request.op, Some(om_request::Op::Group(_))) {
            // Fetching the shard map leads the session to a member that has a leader, and away from a removed one. If
            // there is no quorum it fails, and any member describes the group.
            let patience = LEADER_SEARCH_MAX.min(ctx.deadline.saturating_duration_since(Instant::now()) / 2);
            let _found = tokio::time::timeout(patience, self.shard_map_version(ctx)).await;
        } else {
            request.shard_map_version = self.shard_map_version(ctx).await?;
        }
        let outcome = self.send(ctx, request).await;
        if outcome.as_ref().is_err_and(|error| error.code == ErrorCode::ShardMoved) {
            self.inner.shard_map.store(0, Ordering::Relaxed);
        }
        outcome
    }

    /// The version of the shard map, asked for where it is not known.
    async fn shard_map_version(&self, ctx: &CallContext) -> Result<u64, Error> {
        let known = self.inner.shard_map.load(Ordering::Relaxed);
        if known != 0 {
            return Ok(known);
        }
        let op = Some(om_request::Op::GetShardMap(om::GetShardMap {}));
        let request = OmRequest { op, ..OmRequest::default() };
        match self.send(ctx, &request).await? {
            om_response::Op::ShardMap(map) => {
                self.inner.shard_map.store(map.version, Ordering::Relaxed);
                Ok(map.version)
            }
            _ => Err(unexpected("GetShardMap")),
        }
    }

    async fn send(&self, ctx: &CallContext, request: &OmRequest) -> Result<om_response::Op, Error> {
        let response = self.inner.om.call(request.encode_to_vec().into(), &ctx.options()).await?;
        let response = OmResponse::decode(response)
            .map_err(|error| Error::internal(format!("the OM's answer does not decode: {error}")))?;
        let op = response.op.ok_or_else(|| Error::internal("the OM's answer is empty"))?;
        verify_inline(&op)?;
        Ok(op)
    }

    /// [`Client::acquire_grant`] whose caller handles every refusal.
    pub(crate) async fn acquire_grant_once(
        &self,
        ctx: &CallContext,
        request: om::AcquireGrant,
    ) -> Result<om::Grant, Error> {
        let mut request = OmRequest { op: Some(om_request::Op::AcquireGrant(request)), ..OmRequest::default() };
        match self.om_once(ctx, &mut request).await? {
            om_response::Op::Grant(grant) => Ok(grant),
            _ => Err(unexpected("AcquireGrant")),
        }
    }
}

/// Verifies the inline bytes of a response. Every reader gets its inline bytes through here.
fn verify_inline(response: &om_response::Op) -> Result<(), Error> {
    let (bytes, crc) = match response {
        om_response::Op::KeyFound(found) => (&found.inline, found.inline_crc32c),
        om_response::Op::FileOpened(opened) => (&opened.inline, opened.inline_crc32c),
        _ => return Ok(()),
    };
    if crc.is_some_and(|crc| crc != crc32c(bytes)) {
        let message = "read failed: the inline bytes were corrupted on their way from the OM; read the object again";
        return Err(Error::new(ErrorCode::Corrupt, message));
    }
    Ok(())
}

fn unexpected(op: &str) -> Error {
    Error::internal(format!("the OM's answer to {op} is another operation's"))
}

macro_rules! operations {
    ($($(#[$doc:meta])* $method:ident: $request:ident => $answer:ident($response:ty);)*) => {
        impl Client {
            $(
                $(#[$doc])*
                ///
                /// # Errors
                /// Those of the operation; `Unavailable` and `DeadlineExceeded` where the OM cannot be reached in time.
                pub async fn $method(&self, ctx: &CallContext, request: om::$request) -> Result<$response, Error> {
                    match self.om(ctx, om_request::Op::$request(request)).await? {
                        om_response::Op::$answer(response) => Ok(response),
                        _ => Err(unexpected(stringify!($request))),
                    }
                }
            )*
        }
    };
}

operations! {
    /// Makes a volume.
    create_volume: CreateVolume => Volume(om::VolumeInfo);
    /// Describes a volume.
    info_volume: InfoVolume => Volume(om::VolumeInfo);
    /// A page of volumes.
    list_volumes: ListVolumes => Volumes(om::VolumeList);
    /// Changes a volume's owner or quotas.
    update_volume: UpdateVolume => Volume(om::VolumeInfo);
    /// Deletes an empty volume.
    delete_volume: DeleteVolume => Empty(om::Empty);
    /// Makes a bucket.
    create_bucket: CreateBucket => Bucket(om::BucketInfo);
    /// Describes a bucket.
    info_bucket: InfoBucket => Bucket(om::BucketInfo);
    /// A page of buckets.
    list_buckets: ListBuckets => Buckets(om::BucketList);
    /// Changes a bucket's properties.
    update_bucket: UpdateBucket => Bucket(om::BucketInfo);
    /// Deletes an empty bucket.
    delete_bucket: DeleteBucket => Empty(om::Empty);
    /// Changes a setting of a bucket.
    put_setting: PutSetting => Empty(om::Empty);
    /// Reads one.
    get_setting: GetSetting => Setting(om::Setting);
    /// A bucket with all its settings; for gateways.
    lookup_bucket: LookupBucket => BucketFound(om::BucketFound);
    /// Takes block ids; [`crate::lease`] does that for writers.
    acquire_grant: AcquireGrant => Grant(om::Grant);
    /// Lets a grant live on.
    renew_grant: RenewGrant => Grant(om::Grant);
    /// Gives block ids back.
    release_grant: ReleaseGrant => Empty(om::Empty);
    /// Reports replicas that a writer lost; answers with the epoch to seal the others under.
    report_failed_write: ReportFailedWrite => FailedWrite(om::FailedWriteReply);
    /// Makes written bytes a key.
    commit_key: CommitKey => KeyCommitted(om::KeyCommitted);
    /// Finds a key.
    lookup_key: LookupKey => KeyFound(om::KeyFound);
    /// Keeps blocks that are being read from being freed. A [`crate::KeyReader`] does this by itself.
    renew_read: RenewRead => ReadRenewed(om::ReadRenewed);
    /// Finds up to 1,000 keys, without where their bytes are.
    stat_keys: StatKeys => KeyStats(om::KeyStats);
    /// A page of keys.
    list_keys: ListKeys => Keys(om::KeyList);
    /// A page of the versions of keys.
    list_versions: ListVersions => Versions(om::VersionList);
    /// Deletes a key, or a version of it.
    delete_key: DeleteKey => KeyDeleted(om::KeyDeleted);
    /// [`Client::delete_keys`], where that is not too much for one step.
    delete_keys_at_once: DeleteKeys => Deleted(om::DeleteKeysReply);
    /// Makes a directory and those above it.
    create_directory: CreateDirectory => Empty(om::Empty);
    /// Changes a directory's properties, such as its quotas.
    update_directory: UpdateDirectory => Empty(om::Empty);
    /// Gives a key, or a directory with all in it, another path.
    rename_key: RenameKey => Empty(om::Empty);
    /// Deletes a file or a directory.
    delete_path: DeletePath => PathDeleted(om::PathDeleted);
    /// Describes a file or a directory.
    get_status: GetStatus => KeyFound(om::KeyFound);
    /// Changes mode, owner, group, times or extended attributes of a file or directory.
    set_attributes: SetAttributes => Empty(om::Empty);
    /// Opens a file to write to it; [`crate::write::FileWriter`] does the rest too.
    open_file: OpenFile => FileOpened(om::FileOpened);
    /// Adds written bytes to an open file, or closes it.
    sync_file: SyncFile => KeyCommitted(om::KeyCommitted);
    /// Tells how far an open file is, and keeps writers of earlier epochs from adding to it.
    resume_file: ResumeFile => FileOpened(om::FileOpened);
    /// Closes a file, whoever has it open.
    recover_lease: RecoverLease => Empty(om::Empty);
    /// Keeps a writer's files open.
    renew_lease: RenewLease => Empty(om::Empty);
    /// A page of open files.
    list_open_files: ListOpenFiles => OpenFiles(om::OpenFileList);
    /// A page of what is directly in a directory.
    list_status: ListStatus => Keys(om::KeyList);
    /// What a directory adds up to.
    content_summary: GetContentSummary => ContentSummary(om::ContentSummary);
    /// Makes a snapshot of a bucket or directory.
    create_snapshot: CreateSnapshot => Snapshot(om::SnapshotInfo);
    /// Gives a snapshot up.
    delete_snapshot: DeleteSnapshot => Empty(om::Empty);
    /// Gives a snapshot another name.
    rename_snapshot: RenameSnapshot => Snapshot(om::SnapshotInfo);
    /// Describes a snapshot.
    info_snapshot: InfoSnapshot => Snapshot(om::SnapshotInfo);
    /// A page of a bucket's snapshots.
    list_snapshots: ListSnapshots => Snapshots(om::SnapshotList);
    /// A page of the directories that may have snapshots.
    list_snapshottable: ListSnapshottable => Snapshottable(om::SnapshottableList);
    /// What changed between two snapshots.
    diff_snapshots: DiffSnapshots => SnapshotDiff(om::SnapshotDiff);
    /// Replaces the tags of a key, or of a version of it.
    set_tags: SetTags => KeyCommitted(om::KeyCommitted);
    /// Changes the lock of a key, or of a version of it.
    set_lock: SetLock => KeyCommitted(om::KeyCommitted);
    /// Replaces the S3 ACL of a key, or of a version of it.
    set_s3_acl: SetS3Acl => KeyCommitted(om::KeyCommitted);
    /// Who may do what with an object.
    get_acl: GetAcl => Acl(om::Acl);
    /// Changes that.
    change_acl: ChangeAcl => Acl(om::Acl);
    /// Succeeds if the caller may read or write an object.
    check_access: CheckAccess => Empty(om::Empty);
    /// Begins a multipart upload.
    initiate_upload: InitiateUpload => UploadInitiated(om::UploadInitiated);
    /// Makes written bytes a part.
    commit_part: CommitPart => PartCommitted(om::PartCommitted);
    /// A page of an upload's parts.
    list_parts: ListParts => Parts(om::PartList);
    /// A page of uploads.
    list_uploads: ListUploads => Uploads(om::UploadList);
    /// Makes an upload's parts a key.
    complete_upload: CompleteUpload => KeyCommitted(om::KeyCommitted);
    /// Gives an upload up.
    abort_upload: AbortUpload => Empty(om::Empty);
    /// A user's S3 secret.
    get_secret: GetSecret => Secret(om::Secret);
    /// Takes a user's S3 secret away.
    revoke_secret: RevokeSecret => Empty(om::Empty);
    /// The secret of an access key; for gateways.
    lookup_secret: LookupSecret => Secret(om::Secret);
    /// Gives the caller a delegation token.
    issue_token: IssueToken => DelegationToken(om::DelegationToken);
    /// Extends one; for its renewer.
    renew_token: RenewToken => DelegationToken(om::DelegationToken);
    /// Ends one; for its owner and its renewer.
    cancel_token: CancelToken => Empty(om::Empty);
    /// The password of one that is valid; for gateways.
    lookup_token: LookupToken => DelegationToken(om::DelegationToken);
    /// Makes, replaces or removes a policy of users and groups.
    put_policy: PutPolicy => Empty(om::Empty);
    /// A page of these policies.
    list_policies: ListPolicies => Policies(om::PolicyList);
    /// Changes what a user or group has.
    change_identity: ChangeIdentity => Identity(om::Identity);
    /// A page of users or groups that have anything.
    list_identities: ListIdentities => Identities(om::IdentityList);
    /// Changes who belongs to a tenant, or a secret there.
    change_tenant_user: ChangeTenantUser => Secret(om::Secret);
    /// Which shards the namespace has.
    shard_map: GetShardMap => ShardMap(om::ShardMap);
    /// Adds a shard, which new buckets use too; for admins.
    add_shard: AddShard => ShardMap(om::ShardMap);
    /// Reports whether the OM started on older state, without asking the SCM.
    rollback_status: RollbackStatus => Status(om::StatusReply);
    /// Continues with the OM's current state although it is older than the cluster's; for admins.
    accept_rollback: AcceptRollback => Status(om::StatusReply);
    /// The state of the OM.
    om_status: Status => Status(om::StatusReply);
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::Written;

    #[test]
    fn inline_bytes_are_sent_and_received_under_their_checksum() {
        let (bytes, crc) = (Bytes::from("value"), crc32c(b"value"));
        let written = Written { length: 5, inline: Some(bytes), crc32c: crc, ..Written::default() };
        let (commit, _hold) = written.into_commit(om::CommitKey::default());
        assert_eq!(commit.inline_crc32c, Some(crc));
        // A second commit of the same request in blocks has no inline checksum.
        assert_eq!(Written::default().into_commit(commit).0.inline_crc32c, None);

        for (bytes, inline_crc32c, expected) in
            [("value", Some(crc), None), ("valuE", Some(crc), Some(ErrorCode::Corrupt)), ("value", None, None)]
        {
            let found = om::KeyFound { inline: bytes.into(), inline_crc32c, ..Default::default() };
            let opened = om::FileOpened { inline: bytes.into(), inline_crc32c, ..Default::default() };
            for response in [om_response::Op::KeyFound(found), om_response::Op::FileOpened(opened)] {
                assert_eq!(verify_inline(&response).err().map(|error| error.code), expected, "{response:?}");
            }
        }
    }
}
