//! The OM's RPC service. It decodes, authorizes and validates each call, then proposes a command or reads rows, and
//! sends the response.
//!
//! [`Om`] passes each call to the [part](parts) that serves its subject.
//!
//! A read waits for a read barrier and then uses the applied rows. Reads are therefore linearizable without a log
//! entry.

mod access_key;
mod acl;
mod allowance;
#[cfg(test)]
mod asserted_test;
mod audit;
mod authentication;
#[cfg(test)]
mod authentication_test;
mod authorization;
#[cfg(test)]
mod authorization_test;
mod backup;
#[cfg(test)]
mod backup_test;
mod bucket;
mod cluster_pair;
mod copy;
#[cfg(test)]
mod copy_test;
mod delegation;
mod directory;
mod directory_group;
mod dry_run;
#[cfg(test)]
mod dry_run_test;
mod encryption;
#[cfg(test)]
mod encryption_test;
mod entries;
#[cfg(test)]
mod entries_test;
mod file;
mod fsck;
#[cfg(test)]
mod fuzz_test;
mod grant;
mod identity;
pub(crate) mod inline_limit;
mod job;
#[cfg(test)]
mod job_test;
mod key;
mod large_move;
#[cfg(test)]
mod linearizability_test;
mod login;
mod mirror;
mod multipart;
#[cfg(test)]
mod notification_test;
#[cfg(test)]
mod origin_test;
#[cfg(test)]
mod other_names_test;
mod parts;
#[cfg(test)]
mod policy_test;
mod prefetch;
#[cfg(test)]
mod prefetch_test;
mod ranger;
#[cfg(test)]
mod ranger_poll_test;
#[cfg(test)]
mod ranger_test;
mod rate_limit;
mod read_check;
mod read_lease;
mod read_placement;
mod replication;
mod restore;
#[cfg(test)]
mod restore_modes_test;
#[cfg(test)]
mod restore_other_bucket_test;
#[cfg(test)]
mod restore_test;
#[cfg(test)]
mod restriction_test;
#[cfg(test)]
mod revocation_test;
#[cfg(test)]
mod rollback_test;
#[cfg(test)]
mod schedule_test;
mod secret;
#[cfg(test)]
mod service_test;
mod session_order;
mod setting;
mod share;
#[cfg(test)]
mod share_test;
mod shared;
#[cfg(test)]
mod sharing_test;
mod site;
pub(crate) mod site_probe;
mod site_repair;
mod site_verify;
mod site_work;
mod snapshot;
mod status;
mod stopped_jobs;
#[cfg(test)]
mod tenant_test;
#[cfg(test)]
pub(crate) mod test_support;
#[cfg(test)]
mod time_test;
mod tree;
mod upgrade;
#[cfg(test)]
mod upgrade_test;
mod usable;
#[cfg(test)]
mod usable_test;
mod usage;
#[cfg(test)]
mod usage_test;
mod user;
#[cfg(test)]
mod user_state_test;
#[cfg(test)]
mod volume_acl_test;
mod way;
#[cfg(test)]
mod withheld_test;
mod work;
#[cfg(test)]
mod work_test;
mod write_streams;
#[cfg(test)]
mod write_streams_test;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use ozone_common::limits::USER_LENGTH_MAX;
use ozone_common::telemetry::{Span, traffic};
use ozone_common::{Error, ErrorCode, RetryClass};
use ozone_proto::om::v1::{OmRequest, OmResponse, om_request, om_response};
use ozone_rpc::session::{CallHandler, IncomingCall};

pub use self::access_key::check_access_key;
use self::audit::AuditGuard;
pub(crate) use self::audit::{audit_expiry, trash_auditor};
pub use self::identity::{check_external_name, check_identity_name, check_policy};
pub(crate) use self::parts::{
    AccessService, AdminService, BlockService, BucketService, EncryptionService, FileService, FsckService, KeyService,
    Om, SiteService, UserService, WorkService,
};
use self::ranger::RangerAudit;
pub use self::ranger::parse_ranger_path;
pub(crate) use self::read_placement::run_blocking;
pub use self::secret::check_name;
pub(crate) use self::shared::Shared;
use crate::core::access::Subject;
use crate::core::command::{Caller, Command, Policies, RangerCall, RequiredAccess, SiteCommand};
use crate::log::{Call, Log};
use crate::prepare::authorize::authorize;
use crate::prepare::caller::Actor;
use crate::prepare::identity::Identity;
use crate::prepare::operations::{self, Action, Kind, Resource};

/// A call and the identity of its caller.
pub(crate) struct Context<'a> {
    pub call: &'a IncomingCall,
    pub identity: &'a Identity,
    /// The ACL permissions that the call requires.
    pub required_access: Vec<RequiredAccess>,
    /// The calling user, unless the call needs nothing from the user database.
    pub subject: Option<Subject>,
    /// The check of S3's access rules.
    pub policies: Policies,
    /// The policies of the buckets that are bound to Ranger.
    pub ranger: RangerCall,
}

impl Context<'_> {
    /// Returns the ID by which the log recognizes retries of this call.
    pub fn id(&self) -> Call {
        Call {
            client: self.call.peer.client,
            sequence: self.call.sequence,
            lowest_unanswered: self.call.lowest_unanswered,
        }
    }

    /// Returns the caller, for ownership and ACL checks.
    pub fn caller(&self) -> Caller {
        let caller = Caller::new(Actor::Call(self.call, self.identity), self.subject.as_ref(), self.ranger.clone());
        Caller { policies: self.policies.clone(), ..caller }
    }

    /// Returns the owner that the request specifies, or the calling user if `requested` is empty.
    pub fn owner(&self, requested: String) -> Result<String, Error> {
        if requested.len() > USER_LENGTH_MAX {
            return Err(Error::invalid(format!(
                "owner name of {} bytes exceeds the maximum of {USER_LENGTH_MAX}",
                requested.len()
            )));
        }
        let member = self.subject.as_ref().and_then(Subject::member);
        let own = member.as_ref().map_or(&self.identity.user, |member| &member.name);
        Ok(if requested.is_empty() { own.clone() } else { requested })
    }
}

impl<L: Log> Om<L> {
    async fn serve(&self, call: IncomingCall) -> Result<Bytes, Error> {
        let started = self.shared.env.clock.boot();
        let mut request = OmRequest::from_bytes(call.request.clone())
            .map_err(|error| Error::invalid(format!("failed to decode the request: {error}")))?;
        let op = request.op.ok_or_else(|| {
            Error::new(ErrorCode::NotSupported, "the request's operation is missing or unknown to this OM version")
        })?;
        let (action, resource) = operations::classify(&op);
        let mut span = Span::child("om", &call.request_id);
        span.set_operation(action.name());
        let copy_source = request.origin.as_mut().map(|origin| std::mem::take(&mut origin.copy_source));
        let mut identity =
            self.shared.config.with_admins(|admins| Identity::from_call(&call, request.judged, request.origin, admins));
        if action.changes() || self.shared.config.audit_reads {
            identity.rule_note = crate::core::access::RuleNote::kept();
        }
        let audit = AuditGuard::new(&self.access, (&identity, copy_source), (action, &resource), &op);
        let result = match self
            .check_shard_map(request.shard_map_version)
            .and_then(|()| self.access.check_rate(&identity, action, &resource))
        {
            Ok(()) => self.authorize_and_dispatch(&call, &identity, action, &resource, op).await,
            Err(error) => Err(error),
        };
        audit.finish(&result, self.shared.config.audit_reads);
        span.finish(result.as_ref().err().map(|error| error.code.name()));
        if let Some(op) = self.shared.metrics.op(action) {
            if result.is_ok() { &op.succeeded } else { &op.failed }.increment(1);
            let seconds = self.shared.env.clock.boot().saturating_sub(started).as_secs_f64();
            op.seconds.record(seconds);
            if action.kind() != Kind::Probe {
                traffic::OM.request(seconds, result.as_ref().is_err_and(|error| error.code.is_server_fault()));
            }
        }
        match &result {
            Err(error) if error.code == ErrorCode::Corrupt => self.shared.log.report_corruption(&error.message),
            Err(error) if error.code == ErrorCode::Internal => {
                let request_id = call.request_id.as_str();
                tracing::error!(%error, op = action.name(), request_id, "request failed");
            }
            _ => {}
        }
        ozone_rpc::typed::OM.check_response(&call.request, result?)
    }

    async fn authorize_and_dispatch(
        &self,
        call: &IncomingCall,
        identity: &Identity,
        action: Action,
        resource: &Resource,
        op: om_request::Op,
    ) -> Result<Bytes, Error> {
        authorize(identity, action, resource)?;
        operations::check_bounds(&op)?;
        if !upgrade::works_in_any_layout(&op) {
            self.shared.require_layout().await?;
        }
        let context = self.access.context(call, identity, action, &op).await?;
        let _audit = RangerAudit(&context, action);
        if !action.changes() && action.kind() != Kind::SelfCheckedRead {
            self.access.check_read_acls(&context).await?;
        }
        let _invalidation = self.access.invalidate_caches_after(action);
        self.dispatch(&context, op).await
    }

    /// Returns the future of the operation's handler. Each is boxed, because every request would otherwise allocate and
    /// copy a future of the largest handler's size.
    fn dispatch<'a>(&'a self, context: &'a Context<'_>, op: om_request::Op) -> BoxFuture<'a, Result<Bytes, Error>> {
        use om_request::Op;
        match op {
            Op::CommitKey(request) => self.keys.commit_key(context, request).boxed(),
            Op::RewriteKey(request) => self.keys.rewrite_key(context, request).boxed(),
            Op::LookupKey(request) => self.keys.lookup_key(context, request).boxed(),
            Op::IssueSegmentKeys(request) => self.encryption.issue_segment_keys(context, request).boxed(),
            Op::RenewRead(request) => self.blocks.renew_read(context, request).boxed(),
            Op::StatKeys(request) => self.keys.stat_keys(context, request).boxed(),
            Op::ListKeys(request) => self.keys.list_keys(context, request).boxed(),
            Op::ListVersions(request) => self.keys.list_versions(context, request).boxed(),
            Op::SetTags(request) => self.keys.set_tags(context, request).boxed(),
            Op::SetLock(request) => self.keys.set_lock(context, request).boxed(),
            Op::SetS3Acl(request) => self.keys.set_s3_acl(context, request).boxed(),
            Op::DeleteKey(request) => self.keys.delete_key(context, request).boxed(),
            Op::DeleteKeys(request) => self.keys.delete_keys(context, request).boxed(),
            Op::AcquireGrant(request) => self.blocks.acquire_grant(context, request).boxed(),
            Op::RenewGrant(request) => self.blocks.renew_grant(context, request).boxed(),
            Op::ReleaseGrant(request) => self.blocks.release_grant(context, request).boxed(),
            Op::ReportFailedWrite(request) => self.blocks.report_failed_write(context, request).boxed(),
            Op::CreateDirectory(request) => self.files.create_directory(context, request).boxed(),
            Op::UpdateDirectory(request) => self.files.update_directory(context, request).boxed(),
            Op::RenameKey(request) => self.files.rename_key(context, request).boxed(),
            Op::DeletePath(request) => self.files.delete_path(context, request).boxed(),
            Op::GetStatus(request) => self.files.get_status(context, request).boxed(),
            Op::LookupInode(request) => self.files.lookup_inode(context, request).boxed(),
            Op::SetAttributes(request) => self.files.set_attributes(context, request).boxed(),
            Op::OpenFile(request) => self.files.open_file(context, request).boxed(),
            Op::SyncFile(request) => self.files.sync_file(context, request).boxed(),
            Op::SetWriteStream(request) => self.files.set_write_stream(context, request).boxed(),
            Op::GetWriteStream(request) => self.files.get_write_stream(request).boxed(),
            Op::ResumeFile(request) => self.files.resume_file(context, request).boxed(),
            Op::SetStorage(request) => self.files.set_storage(context, request).boxed(),
            Op::ConcatFiles(request) => self.files.concat_files(context, request).boxed(),
            Op::PollWriteStreams(request) => self.files.poll_write_streams(context, request).boxed(),
            Op::RecoverLease(request) => self.files.recover_lease(context, request).boxed(),
            Op::RenewLease(request) => self.files.renew_lease(context, request).boxed(),
            Op::ListOpenFiles(request) => self.files.list_open_files(context, request).boxed(),
            Op::ListStatus(request) => self.files.list_status(context, request).boxed(),
            Op::ListEntries(request) => self.files.list_entries(context, request).boxed(),
            Op::GetContentSummary(request) => self.files.content_summary(context, request).boxed(),
            Op::GetUsage(request) => self.buckets.get_usage(context, request).boxed(),
            Op::CreateSnapshot(request) => self.buckets.create_snapshot(context, request).boxed(),
            Op::DeleteSnapshot(request) => self.buckets.delete_snapshot(context, request).boxed(),
            Op::RenameSnapshot(request) => self.buckets.rename_snapshot(context, request).boxed(),
            Op::InfoSnapshot(request) => self.buckets.info_snapshot(request).boxed(),
            Op::ListSnapshots(request) => self.buckets.list_snapshots(request).boxed(),
            Op::ListSnapshottable(request) => self.buckets.list_snapshottable(context, request).boxed(),
            Op::DiffSnapshots(request) => self.buckets.diff_snapshots(context, request).boxed(),
            Op::SetSnapshotSchedule(request) => self.buckets.set_schedule(context, request).boxed(),
            Op::GetSnapshotSchedule(request) => self.buckets.get_schedule(request).boxed(),
            Op::StartRestore(request) => self.buckets.start_restore(context, request).boxed(),
            Op::PlanRestore(request) => self.buckets.plan_restore(context, request).boxed(),
            Op::GetRestore(request) => self.buckets.get_restore(context, request).boxed(),
            Op::ListRestores(request) => self.buckets.list_restores(context, request).boxed(),
            Op::CancelRestore(request) => self.buckets.cancel_restore(context, request).boxed(),
            Op::GetAcl(request) => self.access.get_acl(request).boxed(),
            Op::ChangeAcl(request) => self.access.change_acl(context, request).boxed(),
            Op::Authorize(request) => self.authorize_only(context, request).boxed(),
            Op::CheckAccess(request) => async move { self.access.check_access(context, &request) }.boxed(),
            Op::InitiateUpload(request) => self.keys.initiate_upload(context, request).boxed(),
            Op::CommitPart(request) => self.keys.commit_part(context, request).boxed(),
            Op::ListParts(request) => self.keys.list_parts(request).boxed(),
            Op::ListUploads(request) => self.keys.list_uploads(context, request).boxed(),
            Op::CompleteUpload(request) => self.keys.complete_upload(context, request).boxed(),
            Op::AbortUpload(request) => self.keys.abort_upload(context, request).boxed(),
            Op::CreateVolume(request) => self.buckets.create_volume(context, request).boxed(),
            Op::InfoVolume(request) => self.buckets.info_volume(request).boxed(),
            Op::ListVolumes(request) => self.buckets.list_volumes(context, request).boxed(),
            Op::UpdateVolume(request) => self.buckets.update_volume(context, request).boxed(),
            Op::DeleteVolume(request) => self.buckets.delete_volume(context, request).boxed(),
            Op::CreateBucket(request) => self.buckets.create_bucket(context, request).boxed(),
            Op::InfoBucket(request) => self.buckets.info_bucket(request).boxed(),
            Op::ListBuckets(request) => self.buckets.list_buckets(context, request).boxed(),
            Op::UpdateBucket(request) => self.buckets.update_bucket(context, request).boxed(),
            Op::SetBucketReplication(request) => self.buckets.set_bucket_replication(context, request).boxed(),
            Op::StartConversion(request) => self.work.start_conversion(context, request).boxed(),
            Op::CancelConversion(request) => self.work.cancel_conversion(context, request).boxed(),
            Op::GetBucketWork(request) => self.work.get_bucket_work(context, request).boxed(),
            Op::GetWorkSummary(_) => self.work.get_work_summary().boxed(),
            Op::LeaseWork(request) => self.work.lease_work(context, request).boxed(),
            Op::LookupWork(request) => self.work.lookup_work(context, request).boxed(),
            Op::ReportWork(request) => self.work.report_work(context, request).boxed(),
            Op::CheckAccessLog(request) => self.access.check_access_log(request).boxed(),
            Op::ReportAccessLog(request) => self.work.report_access_log(request).boxed(),
            Op::PutRemote(request) => self.sites.put_remote(context, request).boxed(),
            Op::DeleteRemote(request) => async move {
                self.shared.propose_change(context, Command::Site(SiteCommand::DeleteRemote(request.name))).await
            }
            .boxed(),
            Op::ListRemotes(_) => self.sites.list_remotes().boxed(),
            Op::ChangeSite(request) => self.sites.change_site(context, request).boxed(),
            Op::GetSiteStatus(request) => self.sites.get_site_status(request).boxed(),
            Op::VerifySite(request) => self.sites.verify_site(context, request).boxed(),
            Op::LeaseSites(_) => self.sites.lease_sites(context).boxed(),
            Op::PullSiteWork(request) => self.sites.pull_site_work(context, request).boxed(),
            Op::ReadMirror(request) => self.sites.read_mirror(request).boxed(),
            Op::ApplyMirror(request) => self.sites.apply_mirror(context, *request).boxed(),
            Op::DeleteBucket(request) => self.buckets.delete_bucket(context, request).boxed(),
            Op::PutSetting(request) => self.buckets.put_setting(context, request).boxed(),
            Op::GetSetting(request) => self.buckets.get_setting(request).boxed(),
            Op::LookupBucket(request) => self.buckets.lookup_bucket(request).boxed(),
            Op::GetSecret(request) => self.users.get_secret(context, request).boxed(),
            Op::PutAccessKey(request) => self.users.put_access_key(context, request).boxed(),
            Op::SetSecret(request) => self.users.set_secret(context, request).boxed(),
            Op::CreateExpiringKey(request) => self.users.create_expiring_key(context, request).boxed(),
            Op::SetKeyExpiry(request) => self.users.set_key_expiry(context, request).boxed(),
            Op::RevokeSecret(request) => self.users.revoke_secret(context, request).boxed(),
            Op::LookupSecret(request) => self.users.lookup_secret(request).boxed(),
            Op::VerifyLogin(request) => self.users.verify_login(request).boxed(),
            Op::PasswordLogin(request) => self.users.password_login(request).boxed(),
            Op::GetLoginMethods(_) => async move { Ok(self.users.login_methods()) }.boxed(),
            Op::BindRanger(request) => self.access.bind_ranger(context, request).boxed(),
            Op::GetRangerStatus(request) => self.access.ranger_status(request).boxed(),
            Op::IssueToken(request) => self.users.issue_token(context, request).boxed(),
            Op::RenewToken(request) => self.users.renew_token(context, request).boxed(),
            Op::CancelToken(request) => self.users.cancel_token(context, request).boxed(),
            Op::CancelUserTokens(request) => self.users.cancel_user_tokens(context, request).boxed(),
            Op::LookupToken(request) => self.users.lookup_token(request).boxed(),
            Op::PutPolicy(request) => self.users.put_policy(context, request).boxed(),
            Op::ListPolicies(request) => self.users.list_policies(request).boxed(),
            Op::ChangeIdentity(request) => self.users.change_identity(context, request).boxed(),
            Op::ListIdentities(request) => self.users.list_identities(context, request).boxed(),
            Op::ChangeTenantUser(request) => self.users.change_tenant_user(context, request).boxed(),
            Op::ChangeUser(request) => self.users.change_user(context, request).boxed(),
            Op::ListUsers(request) => self.users.list_users(request).boxed(),
            Op::GetUser(request) => self.users.get_user(context, request).boxed(),
            Op::ExplainAccess(request) => self.users.explain_access(context, request).boxed(),
            Op::ChangeShare(request) => self.access.change_share(context, request).boxed(),
            Op::ListHolders(request) => self.access.list_holders(context, request).boxed(),
            Op::DescribeUser(request) => self.access.describe_user(request).boxed(),
            Op::Checkpoint(request) => self.admin.checkpoint(request).boxed(),
            Op::PinBlocks(request) => self.admin.pin_blocks(context, request).boxed(),
            Op::NarrowPin(request) => self.admin.narrow_pin(context, request).boxed(),
            Op::UnpinBlocks(request) => self.admin.unpin_blocks(context, request).boxed(),
            Op::ListDeleteHolds(_) => self.admin.list_delete_holds().boxed(),
            Op::Status(_) => self.admin.status().boxed(),
            Op::AcceptRollback(_) => async move {
                self.shared.accept_rollback().await?;
                Ok(reply(om_response::Op::Status(self.admin.local_status()?)))
            }
            .boxed(),
            Op::RollbackStatus(_) => {
                async move { Ok(reply(om_response::Op::Status(self.admin.local_status()?))) }.boxed()
            }
            Op::ReleaseRestore(_) => self.shared.propose_change(context, Command::ReleaseRestore).boxed(),
            Op::ConfirmRevocations(_) => self.shared.propose_change(context, Command::ConfirmRevocations).boxed(),
            Op::GetCaller(_) => async move { Ok(authentication::describe_caller(context)) }.boxed(),
            Op::CheckReplication(request) => self.blocks.check_replication(request).boxed(),
            Op::GetCapacity(_) => self.admin.capacity().boxed(),
            Op::GetSpace(_) => self.buckets.get_space().boxed(),
            Op::StartFsck(request) => {
                async move { self.fsck.start_fsck(request).await.map(om_response::Op::Fsck).map(reply) }.boxed()
            }
            Op::GetFsck(request) => {
                async move { self.fsck.get_fsck(request).await.map(om_response::Op::Fsck).map(reply) }.boxed()
            }
            Op::CancelFsck(_) => self.fsck.cancel_fsck().boxed(),
            Op::RepairFsck(request) => {
                async move { self.fsck.repair_fsck(request).await.map(om_response::Op::Fsck).map(reply) }.boxed()
            }
            Op::ListAffectedKeys(request) => {
                async move { self.fsck.list_affected_keys(request).await.map(om_response::Op::AffectedKeys).map(reply) }
                    .boxed()
            }
            Op::GetStrictAccess(_) => self.admin.accepted_access().boxed(),
            Op::EnableStrictAccess(_) => self.admin.accept_access(context).boxed(),
            Op::GetShardMap(_) => self.admin.shard_map().boxed(),
            Op::AddShard(_) => self.shared.propose_change(context, Command::AddShard).boxed(),
            Op::Group(command) => {
                async move { Ok(reply(om_response::Op::Group(self.shared.log.administer(command).await?))) }.boxed()
            }
        }
    }

    /// Checks that the caller's shard map is current. Version 0 skips the check.
    fn check_shard_map(&self, version: u64) -> Result<(), Error> {
        if version == 0 {
            return Ok(());
        }
        let current = self.admin.shards()?.version();
        if version == current {
            return Ok(());
        }
        let message = format!("shard map version {version} is stale; the current version is {current}");
        Err(Error::new(ErrorCode::ShardMoved, message).with_retry(RetryClass::AfterRefresh))
    }
}

impl<L: Log> CallHandler for Om<L> {
    fn call(&self, call: IncomingCall) -> BoxFuture<'_, Result<Bytes, Error>> {
        self.serve(call).boxed()
    }
}

/// Encodes a response.
fn reply(op: om_response::Op) -> Bytes {
    OmResponse { op: Some(op) }.to_bytes()
}

/// Decodes a reply from the core.
fn decode_reply(bytes: Bytes) -> Result<om_response::Op, Error> {
    let reply = OmResponse::from_bytes(bytes)
        .map_err(|error| Error::internal(format!("failed to decode the command's reply: {error}")))?;
    reply.op.ok_or_else(|| Error::internal("the command's reply is empty"))
}
