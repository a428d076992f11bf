//! The OM's RPC service. It decodes, authorizes and validates each call, then proposes a command or reads rows, and
//! sends the response.
//!
//! [`Om`] passes each call to the [part](parts) that serves its subject.
//!
//! A read waits for a read barrier and then uses the applied rows. Reads are therefore linearizable without a log
//! entry.

mod access_key;
mod acl;
#[cfg(test)]
mod asserted_test;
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
mod delegation;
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
#[cfg(test)]
mod linearizability_test;
mod login;
mod mirror;
mod multipart;
#[cfg(test)]
mod notification_test;
#[cfg(test)]
mod other_names_test;
mod parts;
#[cfg(test)]
mod policy_test;
mod prefetch;
#[cfg(test)]
mod prefetch_test;
mod rate_limit;
mod read_check;
mod read_lease;
mod read_placement;
mod replication;
#[cfg(test)]
mod restriction_test;
#[cfg(test)]
mod revocation_test;
#[cfg(test)]
mod rollback_test;
mod secret;
#[cfg(test)]
mod service_test;
mod session_order;
mod setting;
mod shared;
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
mod usage;
#[cfg(test)]
mod usage_test;
mod user;
#[cfg(test)]
mod user_state_test;
#[cfg(test)]
mod volume_acl_test;
mod work;
#[cfg(test)]
mod work_test;
mod write_streams;
#[cfg(test)]
mod write_streams_test;

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use ozone_common::limits::USER_LENGTH_MAX;
use ozone_common::telemetry::{Outcome, Span, traffic};
use ozone_common::{Error, ErrorCode, RetryClass};
use ozone_proto::om::v1::{OmRequest, OmResponse, om_request, om_response};
use ozone_rpc::session::{CallHandler, IncomingCall};

pub use self::access_key::check_access_key;
use self::authorization::AuditGuard;
pub use self::identity::{check_external_name, check_identity_name, check_policy};
pub(crate) use self::parts::{
    AccessService, AdminService, BlockService, BucketService, EncryptionService, FileService, FsckService, KeyService,
    Om, SiteService, UserService, WorkService,
};
pub use self::secret::check_name;
pub(crate) use self::shared::Shared;
use crate::core::command::{Caller, Command, Member, Policies, RequiredAccess, SiteCommand};
use crate::log::{Call, Log};
use crate::prepare::authorize::authorize;
use crate::prepare::identity::Identity;
use crate::prepare::operations::{self, Action, Kind, Resource};

/// A call and the identity of its caller.
pub(crate) struct Context<'a> {
    pub call: &'a IncomingCall,
    pub identity: &'a Identity,
    /// The ACL permissions that the call requires.
    pub required_access: Vec<RequiredAccess>,
    /// The groups that the calling user belongs to.
    pub groups: Vec<String>,
    /// Whether the user is in `om.superuser_group`.
    pub superuser: bool,
    /// The tenant's user who is one user with the caller, if the call's bucket is in that tenant.
    pub member: Option<Arc<Member>>,
    /// Whether an S3 gateway has allowed the call under the rules that apply to the caller.
    pub gateway_authorized: bool,
    /// The check of S3's access rules.
    pub policies: Policies,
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
        let Identity { user, admin, is_admin_user, .. } = self.identity;
        Caller {
            user: user.clone(),
            groups: self.groups.clone(),
            member: self.member.clone(),
            admin: *admin,
            is_admin_user: *is_admin_user,
            gateway_authorized: self.gateway_authorized,
            policy_allows: false,
            superuser: self.superuser,
            policies: self.policies.clone(),
            direct: self.direct_user().is_some(),
            uses_access_key: self.uses_access_key(),
            always_checks_acls: self.identity.always_checks_acls(),
            is_other_site: self.identity.is_other_site,
            asserted_groups: self.identity.asserted_groups.clone(),
            session_policy: self.identity.session_policy.clone(),
            origin: self.identity.origin.clone(),
        }
    }

    /// Returns the owner that the request specifies, or the calling user if `requested` is empty.
    pub fn owner(&self, requested: String) -> Result<String, Error> {
        if requested.len() > USER_LENGTH_MAX {
            return Err(Error::invalid(format!(
                "owner name of {} bytes exceeds the maximum of {USER_LENGTH_MAX}",
                requested.len()
            )));
        }
        let own = self.member.as_ref().map_or(&self.identity.user, |member| &member.name);
        Ok(if requested.is_empty() { own.clone() } else { requested })
    }
}

impl<L: Log> Om<L> {
    async fn serve(&self, call: IncomingCall) -> Result<Bytes, Error> {
        let started = self.shared.env.clock.boot();
        let request = OmRequest::from_bytes(call.request.clone())
            .map_err(|error| Error::invalid(format!("failed to decode the request: {error}")))?;
        let op = request.op.ok_or_else(|| {
            Error::new(ErrorCode::NotSupported, "the request's operation is missing or unknown to this OM version")
        })?;
        let (action, resource) = operations::classify(&op);
        let mut span = Span::child("om", &call.request_id);
        span.set_operation(action.name());
        let identity =
            self.shared.config.with_admins(|admins| Identity::from_call(&call, request.judged, request.origin, admins));
        let wrapped = operations::wrapped_action(&op);
        let audit = AuditGuard {
            service: &self.access,
            identity: &identity,
            action,
            wrapped,
            resource: &resource,
            is_finished: false,
        };
        let result = match self
            .check_shard_map(request.shard_map_version)
            .and_then(|()| self.access.check_rate(&identity, action, &resource))
        {
            Ok(()) => self.authorize_and_dispatch(&call, &identity, action, &resource, op).await,
            Err(error) => Err(error),
        };
        audit.finish(Outcome::from(&result));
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
        let context = self.access.context(call, identity, action, &op).await?;
        if !action.changes() && action.kind() != Kind::SelfCheckedRead {
            self.access.check_read_acls(&context).await?;
        }
        let _invalidation = self.access.invalidate_caches_after(action);
        self.dispatch(&context, op).await
    }

    async fn dispatch(&self, context: &Context<'_>, op: om_request::Op) -> Result<Bytes, Error> {
        use om_request::Op;
        match op {
            Op::CommitKey(request) => self.keys.commit_key(context, request).await,
            Op::RewriteKey(request) => self.keys.rewrite_key(context, request).await,
            Op::LookupKey(request) => self.keys.lookup_key(context, request).await,
            Op::IssueSegmentKeys(request) => self.encryption.issue_segment_keys(context, request).await,
            Op::RenewRead(request) => self.blocks.renew_read(context, request).await,
            Op::StatKeys(request) => self.keys.stat_keys(context, request).await,
            Op::ListKeys(request) => self.keys.list_keys(context, request).await,
            Op::ListVersions(request) => self.keys.list_versions(context, request).await,
            Op::SetTags(request) => self.keys.set_tags(context, request).await,
            Op::SetLock(request) => self.keys.set_lock(context, request).await,
            Op::SetS3Acl(request) => self.keys.set_s3_acl(context, request).await,
            Op::DeleteKey(request) => self.keys.delete_key(context, request).await,
            Op::DeleteKeys(request) => self.keys.delete_keys(context, request).await,
            Op::AcquireGrant(request) => self.blocks.acquire_grant(context, request).await,
            Op::RenewGrant(request) => self.blocks.renew_grant(context, request).await,
            Op::ReleaseGrant(request) => self.blocks.release_grant(context, request).await,
            Op::ReportFailedWrite(request) => self.blocks.report_failed_write(context, request).await,
            Op::CreateDirectory(request) => self.files.create_directory(context, request).await,
            Op::UpdateDirectory(request) => self.files.update_directory(context, request).await,
            Op::RenameKey(request) => self.files.rename_key(context, request).await,
            Op::DeletePath(request) => self.files.delete_path(context, request).await,
            Op::GetStatus(request) => self.files.get_status(context, request).await,
            Op::LookupInode(request) => self.files.lookup_inode(context, request).await,
            Op::SetAttributes(request) => self.files.set_attributes(context, request).await,
            Op::OpenFile(request) => self.files.open_file(context, request).await,
            Op::SyncFile(request) => self.files.sync_file(context, request).await,
            Op::SetWriteStream(request) => self.files.set_write_stream(context, request).await,
            Op::GetWriteStream(request) => self.files.get_write_stream(request).await,
            Op::ResumeFile(request) => self.files.resume_file(context, request).await,
            Op::SetStorage(request) => self.files.set_storage(context, request).await,
            Op::ConcatFiles(request) => self.files.concat_files(context, request).await,
            Op::PollWriteStreams(request) => Box::pin(self.files.poll_write_streams(context, request)).await,
            Op::RecoverLease(request) => Box::pin(self.files.recover_lease(context, request)).await,
            Op::RenewLease(request) => self.files.renew_lease(context, request).await,
            Op::ListOpenFiles(request) => self.files.list_open_files(context, request).await,
            Op::ListStatus(request) => self.files.list_status(context, request).await,
            Op::ListEntries(request) => self.files.list_entries(context, request).await,
            Op::GetContentSummary(request) => self.files.content_summary(context, request).await,
            Op::GetUsage(request) => self.buckets.get_usage(context, request).await,
            Op::CreateSnapshot(request) => self.buckets.create_snapshot(context, request).await,
            Op::DeleteSnapshot(request) => self.buckets.delete_snapshot(context, request).await,
            Op::RenameSnapshot(request) => self.buckets.rename_snapshot(context, request).await,
            Op::InfoSnapshot(request) => self.buckets.info_snapshot(request).await,
            Op::ListSnapshots(request) => self.buckets.list_snapshots(request).await,
            Op::ListSnapshottable(request) => self.buckets.list_snapshottable(context, request).await,
            Op::DiffSnapshots(request) => self.buckets.diff_snapshots(context, request).await,
            Op::GetAcl(request) => self.access.get_acl(request).await,
            Op::ChangeAcl(request) => self.access.change_acl(context, request).await,
            Op::Authorize(request) => Box::pin(self.authorize_only(context, request)).await,
            Op::CheckAccess(request) => self.access.check_access(context, &request),
            Op::InitiateUpload(request) => self.keys.initiate_upload(context, request).await,
            Op::CommitPart(request) => self.keys.commit_part(context, request).await,
            Op::ListParts(request) => self.keys.list_parts(request).await,
            Op::ListUploads(request) => self.keys.list_uploads(context, request).await,
            Op::CompleteUpload(request) => self.keys.complete_upload(context, request).await,
            Op::AbortUpload(request) => self.keys.abort_upload(context, request).await,
            Op::CreateVolume(request) => self.buckets.create_volume(context, request).await,
            Op::InfoVolume(request) => self.buckets.info_volume(request).await,
            Op::ListVolumes(request) => self.buckets.list_volumes(context, request).await,
            Op::UpdateVolume(request) => self.buckets.update_volume(context, request).await,
            Op::DeleteVolume(request) => self.buckets.delete_volume(context, request).await,
            Op::CreateBucket(request) => self.buckets.create_bucket(context, request).await,
            Op::InfoBucket(request) => self.buckets.info_bucket(request).await,
            Op::ListBuckets(request) => self.buckets.list_buckets(context, request).await,
            Op::UpdateBucket(request) => self.buckets.update_bucket(context, request).await,
            Op::SetBucketReplication(request) => self.buckets.set_bucket_replication(context, request).await,
            Op::StartConversion(request) => self.work.start_conversion(context, request).await,
            Op::CancelConversion(request) => self.work.cancel_conversion(context, request).await,
            Op::GetBucketWork(request) => self.work.get_bucket_work(context, request).await,
            Op::GetWorkSummary(_) => self.work.get_work_summary().await,
            Op::LeaseWork(request) => Box::pin(self.work.lease_work(context, request)).await,
            Op::LookupWork(request) => Box::pin(self.work.lookup_work(context, request)).await,
            Op::ReportWork(request) => Box::pin(self.work.report_work(context, request)).await,
            Op::CheckAccessLog(request) => Box::pin(self.access.check_access_log(request)).await,
            Op::ReportAccessLog(request) => Box::pin(self.work.report_access_log(request)).await,
            Op::PutRemote(request) => Box::pin(self.sites.put_remote(context, request)).await,
            Op::DeleteRemote(request) => {
                self.shared.propose_change(context, Command::Site(SiteCommand::DeleteRemote(request.name))).await
            }
            Op::ListRemotes(_) => self.sites.list_remotes().await,
            Op::ChangeSite(request) => Box::pin(self.sites.change_site(context, request)).await,
            Op::GetSiteStatus(request) => Box::pin(self.sites.get_site_status(request)).await,
            Op::VerifySite(request) => Box::pin(self.sites.verify_site(context, request)).await,
            Op::LeaseSites(_) => Box::pin(self.sites.lease_sites(context)).await,
            Op::PullSiteWork(request) => Box::pin(self.sites.pull_site_work(context, request)).await,
            Op::ReadMirror(request) => Box::pin(self.sites.read_mirror(request)).await,
            Op::ApplyMirror(request) => Box::pin(self.sites.apply_mirror(context, *request)).await,
            Op::DeleteBucket(request) => self.buckets.delete_bucket(context, request).await,
            Op::PutSetting(request) => self.buckets.put_setting(context, request).await,
            Op::GetSetting(request) => self.buckets.get_setting(request).await,
            Op::LookupBucket(request) => self.buckets.lookup_bucket(request).await,
            Op::GetSecret(request) => self.users.get_secret(context, request).await,
            Op::PutAccessKey(request) => self.users.put_access_key(context, request).await,
            Op::SetSecret(request) => self.users.set_secret(context, request).await,
            Op::CreateExpiringKey(request) => self.users.create_expiring_key(context, request).await,
            Op::SetKeyExpiry(request) => self.users.set_key_expiry(context, request).await,
            Op::RevokeSecret(request) => self.users.revoke_secret(context, request).await,
            Op::LookupSecret(request) => self.users.lookup_secret(request).await,
            Op::VerifyLogin(request) => self.users.verify_login(request).await,
            Op::IssueToken(request) => self.users.issue_token(context, request).await,
            Op::RenewToken(request) => self.users.renew_token(context, request).await,
            Op::CancelToken(request) => self.users.cancel_token(context, request).await,
            Op::CancelUserTokens(request) => self.users.cancel_user_tokens(context, request).await,
            Op::LookupToken(request) => self.users.lookup_token(request).await,
            Op::PutPolicy(request) => self.users.put_policy(context, request).await,
            Op::ListPolicies(request) => self.users.list_policies(request).await,
            Op::ChangeIdentity(request) => self.users.change_identity(context, request).await,
            Op::ListIdentities(request) => self.users.list_identities(context, request).await,
            Op::ChangeTenantUser(request) => self.users.change_tenant_user(context, request).await,
            Op::ChangeUser(request) => self.users.change_user(context, request).await,
            Op::ListUsers(request) => self.users.list_users(request).await,
            Op::GetUser(request) => self.users.get_user(context, request).await,
            Op::ExplainAccess(request) => self.users.explain_access(context, request).await,
            Op::DescribeUser(request) => self.access.describe_user(request).await,
            Op::Checkpoint(request) => self.admin.checkpoint(request).await,
            Op::PinBlocks(request) => self.admin.pin_blocks(context, request).await,
            Op::NarrowPin(request) => self.admin.narrow_pin(context, request).await,
            Op::UnpinBlocks(request) => self.admin.unpin_blocks(context, request).await,
            Op::ListDeleteHolds(_) => self.admin.list_delete_holds().await,
            Op::Status(_) => self.admin.status().await,
            Op::AcceptRollback(_) => {
                self.shared.accept_rollback().await?;
                Ok(reply(om_response::Op::Status(self.admin.local_status()?)))
            }
            Op::RollbackStatus(_) => Ok(reply(om_response::Op::Status(self.admin.local_status()?))),
            Op::ReleaseRestore(_) => self.shared.propose_change(context, Command::ReleaseRestore).await,
            Op::GetCaller(_) => Ok(authentication::describe_caller(context)),
            Op::CheckReplication(request) => self.blocks.check_replication(request).await,
            Op::GetCapacity(_) => self.admin.capacity().await,
            Op::GetSpace(_) => self.buckets.get_space().await,
            Op::StartFsck(request) => self.fsck.start_fsck(request).await.map(om_response::Op::Fsck).map(reply),
            Op::GetFsck(request) => self.fsck.get_fsck(request).await.map(om_response::Op::Fsck).map(reply),
            Op::CancelFsck(_) => self.fsck.cancel_fsck().await,
            Op::RepairFsck(request) => self.fsck.repair_fsck(request).await.map(om_response::Op::Fsck).map(reply),
            Op::ListAffectedKeys(request) => {
                self.fsck.list_affected_keys(request).await.map(om_response::Op::AffectedKeys).map(reply)
            }
            Op::GetStrictAccess(_) => self.admin.strict_access().await,
            Op::EnableStrictAccess(_) => self.shared.propose_change(context, Command::EnableStrictAccess).await,
            Op::GetShardMap(_) => self.admin.shard_map().await,
            Op::AddShard(_) => self.shared.propose_change(context, Command::AddShard).await,
            Op::Group(command) => Ok(reply(om_response::Op::Group(self.shared.log.administer(command).await?))),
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
