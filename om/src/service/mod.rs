//! The OM's RPC service. It decodes, authorizes and validates each call, then proposes a command or reads rows, and
//! sends the response.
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
use ozone_common::env::Env;
use ozone_common::id::ClusterId;
use ozone_common::keyring::KeyRing;
use ozone_common::limits::USER_LENGTH_MAX;
use ozone_common::telemetry::{Outcome, Span, traffic};
use ozone_common::token::TokenKey;
use ozone_common::{Error, ErrorCode, RetryClass};
use ozone_consensus::group::GroupTime;
use ozone_proto::om::v1::{OmRequest, OmResponse, om_request, om_response};
use ozone_rpc::rate_limit::Limiter;
use ozone_rpc::session::{CallHandler, IncomingCall};
use tokio_util::task::TaskTracker;

pub use self::access_key::check_access_key;
use self::authorization::AuditGuard;
pub use self::identity::{check_external_name, check_identity_name, check_policy};
pub use self::secret::check_name;
use crate::background::key_use::KeyUses;
use crate::blocks::grant_pool::{GrantPool, PoolSettings};
use crate::blocks::location_cache::LocationCache;
use crate::blocks::read_leases::ReadLeases;
use crate::blocks::scm_client::Scm;
use crate::blocks::tokens::TokenIssuer;
use crate::config::Config;
use crate::core::command::{Caller, Command, CommandRequest, Member, Policies, RequiredAccess, SiteCommand};
use crate::core::{DirectoryCache, NamespaceView};
use crate::log::{Call, Log};
use crate::metrics::Metrics;
use crate::prepare::authorize::authorize;
use crate::prepare::identity::Identity;
use crate::prepare::operations::{self, Action, Kind, Resource};
use crate::rollback::{Fence, MarkedScm};
use crate::secret_cipher::SecretCipher;

/// The state of a running OM, shared by the request handlers and the background loops.
pub(crate) struct Om<L> {
    pub log: L,
    pub config: Config,
    pub cluster: ClusterId,
    pub env: Env,
    pub scm: Arc<dyn Scm>,
    pub fence: Fence,
    pub fsck: crate::fsck::Runs,
    pub pool: Arc<GrantPool>,
    pub locations: Arc<LocationCache>,
    pub tokens: TokenIssuer,
    /// The versioned keys of this OM.
    pub keys: KeyRing,
    pub secrets: SecretCipher,
    pub key_uses: KeyUses,
    failure_reports: grant::FailureReports,
    /// The source of the master keys of SSE-KMS.
    kms: Option<Arc<dyn ozone_kms::Kms>>,
    read_leases: ReadLeases,
    authorizer: authorization::Caches,
    /// The request limits of native clients.
    pub limiter: Limiter,
    directories: Arc<DirectoryCache>,
    short_reads: read_placement::ShortReads,
    prefetcher: prefetch::Prefetcher,
    pub inline_limit: inline_limit::InlineLimit,
    pub metrics: Metrics,
    pub tasks: TaskTracker,
    write_status: status::WriteStatusCache,
    capacity: status::CapacityCache,
    space: usage::SpaceCache,
    pub workers: work::Workers,
    streams: parking_lot::Mutex<write_streams::Streams>,
    sites: parking_lot::Mutex<site_work::Sites>,
}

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
    /// Creates the service on top of an open log.
    pub fn new(log: L, config: Config, cluster: ClusterId, keys: KeyRing, env: Env, scm: Arc<dyn Scm>) -> Self {
        let metrics = Metrics::new();
        let scm = Arc::new(MarkedScm::new(scm));
        let fence = Fence::new(scm.clone(), env.clock.boot());
        let locations = LocationCache::new(
            scm.clone(),
            env.clock.clone(),
            config.location_cache_ttl.as_millis(),
            metrics.location_misses.clone(),
            metrics.locations.clone(),
        );
        let locations = Arc::new(locations.sized_for(config.store_memory.get()));
        let settings = PoolSettings {
            small_blocks: config.pool_small_blocks,
            large_blocks: config.pool_large_blocks,
            ttl_ms: config.pool_ttl.as_millis(),
        };
        let pool = Arc::new(GrantPool::new(
            scm.clone(),
            locations.clone(),
            env.clock.clone(),
            settings,
            metrics.pool_misses.clone(),
            metrics.pool_blocks.clone(),
        ));
        let tokens = TokenIssuer::new(TokenKey::rotating(keys.clone()), config.read_token_ttl.as_millis());
        let leader_term = Some(log.state()).filter(|state| state.leader).map(|state| state.term);
        let read_leases = ReadLeases::new(config.read_token_ttl.duration(), leader_term, env.clock.boot());
        Self {
            authorizer: authorization::Caches::new(&env, &config),
            secrets: SecretCipher::new(keys.clone(), env.rng.clone()),
            key_uses: KeyUses::default(),
            failure_reports: grant::FailureReports::default(),
            limiter: Limiter::new(&config.limits, env.clock.clone()),
            log,
            cluster,
            env,
            scm,
            fence,
            fsck: crate::fsck::Runs::default(),
            pool,
            locations,
            tokens,
            keys,
            kms: None,
            read_leases,
            directories: Arc::default(),
            short_reads: read_placement::ShortReads::default(),
            prefetcher: prefetch::Prefetcher::default(),
            inline_limit: inline_limit::InlineLimit::default(),
            metrics,
            tasks: TaskTracker::new(),
            write_status: status::WriteStatusCache::default(),
            capacity: status::CapacityCache::default(),
            space: usage::SpaceCache::default(),
            workers: work::Workers::default(),
            streams: Default::default(),
            sites: parking_lot::Mutex::default(),
            config,
        }
    }

    /// Returns the group's time, which one wrong clock cannot move.
    pub fn time(&self) -> GroupTime {
        self.log.time().unwrap_or_else(|| GroupTime::at(self.env.clock.now_ms()))
    }

    /// Returns the group's current time. Compare timestamps in the rows with this time, not with the machine's clock.
    pub fn now_ms(&self) -> u64 {
        self.time().now_ms
    }

    /// Returns the number of group members, which determines whether the core allows inline values.
    fn member_count(&self) -> u32 {
        self.log.state().voters
    }

    /// Returns the maximum size in bytes of an inline value, for buckets that allow inline values.
    fn inline_max_setting(&self) -> u32 {
        self.config.inline_max.get() as u32
    }

    async fn serve(&self, call: IncomingCall) -> Result<Bytes, Error> {
        let started = self.env.clock.boot();
        let request = OmRequest::from_bytes(call.request.clone())
            .map_err(|error| Error::invalid(format!("failed to decode the request: {error}")))?;
        let op = request.op.ok_or_else(|| {
            Error::new(ErrorCode::NotSupported, "the request's operation is missing or unknown to this OM version")
        })?;
        let (action, resource) = operations::classify(&op);
        let mut span = Span::child("om", &call.request_id);
        span.set_operation(action.name());
        let identity =
            self.config.with_admins(|admins| Identity::from_call(&call, request.judged, request.origin, admins));
        let wrapped = operations::wrapped_action(&op);
        let audit =
            AuditGuard { om: self, identity: &identity, action, wrapped, resource: &resource, is_finished: false };
        let result = match self
            .check_shard_map(request.shard_map_version)
            .and_then(|()| self.check_rate(&identity, action, &resource))
        {
            Ok(()) => self.authorize_and_dispatch(&call, &identity, action, &resource, op).await,
            Err(error) => Err(error),
        };
        audit.finish(Outcome::from(&result));
        span.finish(result.as_ref().err().map(|error| error.code.name()));
        if let Some(op) = self.metrics.op(action) {
            if result.is_ok() { &op.succeeded } else { &op.failed }.increment(1);
            let seconds = self.env.clock.boot().saturating_sub(started).as_secs_f64();
            op.seconds.record(seconds);
            if action.kind() != Kind::Probe {
                traffic::OM.request(seconds, result.as_ref().is_err_and(|error| error.code.is_server_fault()));
            }
        }
        match &result {
            Err(error) if error.code == ErrorCode::Corrupt => self.log.report_corruption(&error.message),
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
        let context = self.context(call, identity, action, &op).await?;
        if !action.changes() && action.kind() != Kind::SelfCheckedRead {
            self.check_read_acls(&context).await?;
        }
        let _invalidation = self.invalidate_caches_after(action);
        self.dispatch(&context, op).await
    }

    async fn dispatch(&self, context: &Context<'_>, op: om_request::Op) -> Result<Bytes, Error> {
        use om_request::Op;
        match op {
            Op::CommitKey(request) => self.commit_key(context, request).await,
            Op::RewriteKey(request) => self.rewrite_key(context, request).await,
            Op::LookupKey(request) => self.lookup_key(context, request).await,
            Op::IssueSegmentKeys(request) => self.issue_segment_keys(context, request).await,
            Op::RenewRead(request) => self.renew_read(context, request).await,
            Op::StatKeys(request) => self.stat_keys(context, request).await,
            Op::ListKeys(request) => self.list_keys(context, request).await,
            Op::ListVersions(request) => self.list_versions(context, request).await,
            Op::SetTags(request) => self.set_tags(context, request).await,
            Op::SetLock(request) => self.set_lock(context, request).await,
            Op::SetS3Acl(request) => self.set_s3_acl(context, request).await,
            Op::DeleteKey(request) => self.delete_key(context, request).await,
            Op::DeleteKeys(request) => self.delete_keys(context, request).await,
            Op::AcquireGrant(request) => self.acquire_grant(context, request).await,
            Op::RenewGrant(request) => self.renew_grant(context, request).await,
            Op::ReleaseGrant(request) => self.release_grant(context, request).await,
            Op::ReportFailedWrite(request) => self.report_failed_write(context, request).await,
            Op::CreateDirectory(request) => self.create_directory(context, request).await,
            Op::UpdateDirectory(request) => self.update_directory(context, request).await,
            Op::RenameKey(request) => self.rename_key(context, request).await,
            Op::DeletePath(request) => self.delete_path(context, request).await,
            Op::GetStatus(request) => self.get_status(context, request).await,
            Op::LookupInode(request) => self.lookup_inode(context, request).await,
            Op::SetAttributes(request) => self.set_attributes(context, request).await,
            Op::OpenFile(request) => self.open_file(context, request).await,
            Op::SyncFile(request) => self.sync_file(context, request).await,
            Op::SetWriteStream(request) => self.set_write_stream(context, request).await,
            Op::GetWriteStream(request) => self.get_write_stream(request).await,
            Op::ResumeFile(request) => self.resume_file(context, request).await,
            Op::SetStorage(request) => self.set_storage(context, request).await,
            Op::ConcatFiles(request) => self.concat_files(context, request).await,
            Op::PollWriteStreams(request) => Box::pin(self.poll_write_streams(context, request)).await,
            Op::RecoverLease(request) => Box::pin(self.recover_lease(context, request)).await,
            Op::RenewLease(request) => self.renew_lease(context, request).await,
            Op::ListOpenFiles(request) => self.list_open_files(context, request).await,
            Op::ListStatus(request) => self.list_status(context, request).await,
            Op::ListEntries(request) => self.list_entries(context, request).await,
            Op::GetContentSummary(request) => self.content_summary(context, request).await,
            Op::GetUsage(request) => self.get_usage(context, request).await,
            Op::CreateSnapshot(request) => self.create_snapshot(context, request).await,
            Op::DeleteSnapshot(request) => self.delete_snapshot(context, request).await,
            Op::RenameSnapshot(request) => self.rename_snapshot(context, request).await,
            Op::InfoSnapshot(request) => self.info_snapshot(request).await,
            Op::ListSnapshots(request) => self.list_snapshots(request).await,
            Op::ListSnapshottable(request) => self.list_snapshottable(context, request).await,
            Op::DiffSnapshots(request) => self.diff_snapshots(context, request).await,
            Op::GetAcl(request) => self.get_acl(request).await,
            Op::ChangeAcl(request) => self.change_acl(context, request).await,
            Op::Authorize(request) => Box::pin(self.authorize_only(context, request)).await,
            Op::CheckAccess(request) => self.check_access(context, &request),
            Op::InitiateUpload(request) => self.initiate_upload(context, request).await,
            Op::CommitPart(request) => self.commit_part(context, request).await,
            Op::ListParts(request) => self.list_parts(request).await,
            Op::ListUploads(request) => self.list_uploads(context, request).await,
            Op::CompleteUpload(request) => self.complete_upload(context, request).await,
            Op::AbortUpload(request) => self.abort_upload(context, request).await,
            Op::CreateVolume(request) => self.create_volume(context, request).await,
            Op::InfoVolume(request) => self.info_volume(request).await,
            Op::ListVolumes(request) => self.list_volumes(context, request).await,
            Op::UpdateVolume(request) => self.update_volume(context, request).await,
            Op::DeleteVolume(request) => self.delete_volume(context, request).await,
            Op::CreateBucket(request) => self.create_bucket(context, request).await,
            Op::InfoBucket(request) => self.info_bucket(request).await,
            Op::ListBuckets(request) => self.list_buckets(context, request).await,
            Op::UpdateBucket(request) => self.update_bucket(context, request).await,
            Op::SetBucketReplication(request) => self.set_bucket_replication(context, request).await,
            Op::StartConversion(request) => self.start_conversion(context, request).await,
            Op::CancelConversion(request) => self.cancel_conversion(context, request).await,
            Op::GetBucketWork(request) => self.get_bucket_work(context, request).await,
            Op::GetWorkSummary(_) => self.get_work_summary().await,
            Op::LeaseWork(request) => Box::pin(self.lease_work(context, request)).await,
            Op::LookupWork(request) => Box::pin(self.lookup_work(context, request)).await,
            Op::ReportWork(request) => Box::pin(self.report_work(context, request)).await,
            Op::CheckAccessLog(request) => Box::pin(self.check_access_log(request)).await,
            Op::ReportAccessLog(request) => Box::pin(self.report_access_log(request)).await,
            Op::PutRemote(request) => Box::pin(self.put_remote(context, request)).await,
            Op::DeleteRemote(request) => {
                self.propose_change(context, Command::Site(SiteCommand::DeleteRemote(request.name))).await
            }
            Op::ListRemotes(_) => self.list_remotes().await,
            Op::ChangeSite(request) => Box::pin(self.change_site(context, request)).await,
            Op::GetSiteStatus(request) => Box::pin(self.get_site_status(request)).await,
            Op::VerifySite(request) => Box::pin(self.verify_site(context, request)).await,
            Op::LeaseSites(_) => Box::pin(self.lease_sites(context)).await,
            Op::PullSiteWork(request) => Box::pin(self.pull_site_work(context, request)).await,
            Op::ReadMirror(request) => Box::pin(self.read_mirror(request)).await,
            Op::ApplyMirror(request) => Box::pin(self.apply_mirror(context, *request)).await,
            Op::DeleteBucket(request) => self.delete_bucket(context, request).await,
            Op::PutSetting(request) => self.put_setting(context, request).await,
            Op::GetSetting(request) => self.get_setting(request).await,
            Op::LookupBucket(request) => self.lookup_bucket(request).await,
            Op::GetSecret(request) => self.get_secret(context, request).await,
            Op::PutAccessKey(request) => self.put_access_key(context, request).await,
            Op::SetSecret(request) => self.set_secret(context, request).await,
            Op::CreateExpiringKey(request) => self.create_expiring_key(context, request).await,
            Op::SetKeyExpiry(request) => self.set_key_expiry(context, request).await,
            Op::RevokeSecret(request) => self.revoke_secret(context, request).await,
            Op::LookupSecret(request) => self.lookup_secret(request).await,
            Op::VerifyLogin(request) => self.verify_login(request).await,
            Op::IssueToken(request) => self.issue_token(context, request).await,
            Op::RenewToken(request) => self.renew_token(context, request).await,
            Op::CancelToken(request) => self.cancel_token(context, request).await,
            Op::CancelUserTokens(request) => self.cancel_user_tokens(context, request).await,
            Op::LookupToken(request) => self.lookup_token(request).await,
            Op::PutPolicy(request) => self.put_policy(context, request).await,
            Op::ListPolicies(request) => self.list_policies(request).await,
            Op::ChangeIdentity(request) => self.change_identity(context, request).await,
            Op::ListIdentities(request) => self.list_identities(context, request).await,
            Op::ChangeTenantUser(request) => self.change_tenant_user(context, request).await,
            Op::ChangeUser(request) => self.change_user(context, request).await,
            Op::ListUsers(request) => self.list_users(request).await,
            Op::GetUser(request) => self.get_user(context, request).await,
            Op::ExplainAccess(request) => self.explain_access(context, request).await,
            Op::DescribeUser(request) => self.describe_user(request).await,
            Op::Checkpoint(request) => self.checkpoint(request).await,
            Op::PinBlocks(request) => self.pin_blocks(context, request).await,
            Op::NarrowPin(request) => self.narrow_pin(context, request).await,
            Op::UnpinBlocks(request) => self.unpin_blocks(context, request).await,
            Op::ListDeleteHolds(_) => self.list_delete_holds().await,
            Op::Status(_) => self.status().await,
            Op::AcceptRollback(_) => {
                self.accept_rollback().await?;
                Ok(reply(om_response::Op::Status(self.local_status()?)))
            }
            Op::RollbackStatus(_) => Ok(reply(om_response::Op::Status(self.local_status()?))),
            Op::ReleaseRestore(_) => self.propose_change(context, Command::ReleaseRestore).await,
            Op::GetCaller(_) => Ok(authentication::describe_caller(context)),
            Op::CheckReplication(request) => self.check_replication(request).await,
            Op::GetCapacity(_) => self.capacity().await,
            Op::GetSpace(_) => self.get_space().await,
            Op::StartFsck(request) => self.start_fsck(request).await.map(om_response::Op::Fsck).map(reply),
            Op::GetFsck(request) => self.get_fsck(request).await.map(om_response::Op::Fsck).map(reply),
            Op::CancelFsck(_) => self.cancel_fsck().await,
            Op::RepairFsck(request) => self.repair_fsck(request).await.map(om_response::Op::Fsck).map(reply),
            Op::ListAffectedKeys(request) => {
                self.list_affected_keys(request).await.map(om_response::Op::AffectedKeys).map(reply)
            }
            Op::GetStrictAccess(_) => self.strict_access().await,
            Op::EnableStrictAccess(_) => self.propose_change(context, Command::EnableStrictAccess).await,
            Op::GetShardMap(_) => self.shard_map().await,
            Op::AddShard(_) => self.propose_change(context, Command::AddShard).await,
            Op::Group(command) => Ok(reply(om_response::Op::Group(self.log.administer(command).await?))),
        }
    }

    /// Checks that the caller's shard map is current. Version 0 skips the check.
    fn check_shard_map(&self, version: u64) -> Result<(), Error> {
        if version == 0 {
            return Ok(());
        }
        let current = self.shards()?.version();
        if version == current {
            return Ok(());
        }
        let message = format!("shard map version {version} is stale; the current version is {current}");
        Err(Error::new(ErrorCode::ShardMoved, message).with_retry(RetryClass::AfterRefresh))
    }

    /// Proposes the command of a call, unless the OM is fenced after a rollback.
    async fn propose_change(&self, context: &Context<'_>, command: Command) -> Result<Bytes, Error> {
        self.admit_change().await?;
        self.propose_unfenced(context, command).await
    }

    /// Proposes the command of a call even if the OM is fenced after a rollback. Use it only for commands that write no
    /// rows.
    async fn propose_unfenced(&self, context: &Context<'_>, command: Command) -> Result<Bytes, Error> {
        let change = CommandRequest { caller: context.caller(), acl_checks: context.required_access.clone(), command };
        self.prefetch(context.call.peer.client, &change).await;
        self.log.propose(context.id(), change).await
    }

    /// Waits for a read barrier and runs `read` on a blocking thread. Use it for requests that read many rows.
    pub async fn read_blocking<T: Send + 'static>(
        &self,
        read: impl FnOnce(&NamespaceView<'_>) -> Result<T, crate::core::CoreError> + Send + 'static,
    ) -> Result<T, Error> {
        self.log.read_barrier().await?;
        let view = self.log.view();
        let directories = self.directories.clone();
        let page = read_placement::run_blocking(move || read(&NamespaceView::cached(&view, &directories)));
        Ok(page.await??)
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
