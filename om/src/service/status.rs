//! Handlers for status and shard map requests.

use std::time::Duration;

use bytes::Bytes;
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1::{self as om, om_response::Op};
use ozone_proto::scm::v1::{self as scm, scm_request, scm_response};
use ozone_proto::space::Space;
use parking_lot::Mutex;

use super::{AdminService, Shared, reply};
use crate::blocks::scm_client::unexpected_response;
use crate::core::ShardMap;
use crate::core::identity::revocation;
use crate::log::Log;
use crate::tables::{marks, restore};

/// Time for which the OM caches the SCM's safe mode status and the cluster's capacity.
const CACHE_TTL_MS: u64 = 200;
/// Timeout for the SCM's safe mode status. It is shorter than a gateway's readiness probe, because a gateway can serve
/// reads while the SCM has no leader and must therefore stay ready.
const SCM_TIMEOUT: Duration = Duration::from_secs(1);

/// The cached result of the last check whether the SCM can allocate blocks: the time of the check, and the reason if
/// the SCM cannot.
#[derive(Default)]
pub(super) struct WriteStatusCache(Mutex<Option<(u64, Option<String>)>>);

/// The cluster's capacity and the time at which it was fetched, so that users cannot flood the SCM through the OM.
#[derive(Default)]
pub(super) struct CapacityCache(tokio::sync::Mutex<Option<(Duration, om::Capacity)>>);

impl<L: Log> Shared<L> {
    /// Asks the SCM for the space of the datanodes that are not dead.
    pub(super) async fn fetch_capacity(&self) -> Result<om::Capacity, Error> {
        let request = scm_request::Op::ListNodes(scm::ListNodes::default());
        let scm_response::Op::Nodes(list) = self.scm.call(request).await? else {
            return Err(unexpected_response("ListNodes"));
        };
        let space = Space::of_all(list.nodes.iter().filter(|node| node.health != "DEAD"));
        Ok(om::Capacity { total: space.capacity, used: space.used, available: space.available })
    }
}

impl<L: Log> AdminService<L> {
    /// Returns the cluster's capacity to users, who cannot query the SCM themselves.
    pub(super) async fn capacity(&self) -> Result<Bytes, Error> {
        // The lock is held during the call, so that concurrent requests share one call.
        let mut cached = self.capacity.0.lock().await;
        if let Some((fetched_at, capacity)) = *cached
            && self.shared.env.clock.boot() < fetched_at + Duration::from_millis(CACHE_TTL_MS)
        {
            return Ok(reply(Op::Capacity(capacity)));
        }
        let capacity = self.shared.fetch_capacity().await?;
        *cached = Some((self.shared.env.clock.boot(), capacity));
        Ok(reply(Op::Capacity(capacity)))
    }

    pub(super) async fn status(&self) -> Result<Bytes, Error> {
        let reason = match self.shared.fence.behind_reason().or_else(|| self.shared.old_layout_reason()) {
            Some(cause) => Some(cause),
            None => self.scm_unwritable_reason().await,
        };
        let writable = reason.is_none();
        let writable_reason = reason.unwrap_or_default();
        Ok(reply(Op::Status(om::StatusReply { writable, writable_reason, ..self.local_status()? })))
    }

    /// Returns the parts of the status that need no call to the SCM.
    pub(super) fn local_status(&self) -> Result<om::StatusReply, Error> {
        let state = self.shared.log.state();
        let scm_mark = marks::scm(&self.shared.log.view()).map_err(|error| crate::error::store(&error))?;
        let restore = restore::get(&self.shared.log.view()).map_err(|error| crate::error::store(&error))?;
        let ledger = revocation::ledger(&self.shared.log.view(), self.shared.now_ms());
        let ledger = ledger.map_err(|error| crate::error::store(&error))?;
        Ok(om::StatusReply {
            needs_revocation_review: ledger.needs_review,
            restore: restore.map(|row| om::RestoreInfo {
                backup: row.backup,
                created_ms: row.created_ms,
                accepted: row.is_accepted,
            }),
            cluster: Bytes::copy_from_slice(self.shared.cluster.as_bytes()),
            behind: self.shared.fence.behind_reason().unwrap_or_default(),
            knows_scm: scm_mark != marks::ScmMark::default(),
            term: state.term,
            applied: state.applied,
            leader: state.leader,
            members: state.voters,
            shard_map_version: self.shards()?.version(),
            ..Default::default()
        })
    }

    /// Returns the shard map from this member's applied rows.
    pub(super) fn shards(&self) -> Result<ShardMap, Error> {
        ShardMap::read(&self.shared.log.view()).map_err(|error| crate::error::store(&error))
    }

    pub(super) async fn shard_map(&self) -> Result<Bytes, Error> {
        self.shared.log.read_barrier().await?;
        Ok(reply(self.shards()?.to_response()))
    }

    /// Returns the reason why the SCM cannot allocate blocks for grants, or `None` if it can.
    async fn scm_unwritable_reason(&self) -> Option<String> {
        let now_ms = self.shared.env.clock.boot().as_millis() as u64;
        if let Some((checked_ms, reason)) = &*self.write_status.0.lock()
            && now_ms.saturating_sub(*checked_ms) < CACHE_TTL_MS
        {
            return reason.clone();
        }
        let request = self.shared.scm.call(scm_request::Op::SafeModeStatus(scm::SafeModeStatus {}));
        let response = tokio::time::timeout(SCM_TIMEOUT, request)
            .await
            .unwrap_or_else(|_| Err(Error::new(ErrorCode::Unavailable, "no leader responded in time")));
        let reason = match response {
            Ok(scm_response::Op::SafeMode(reply)) if reply.in_safe_mode => {
                let rules = reply.rules.into_iter().filter(|rule| !rule.satisfied);
                let rules: Vec<String> = rules.map(|rule| format!("{}: {}", rule.name, rule.status)).collect();
                Some(format!("the SCM is in safe mode: {}", rules.join("; ")))
            }
            Ok(scm_response::Op::SafeMode(_)) => None,
            Ok(_) => Some("the SCM sent an unexpected response to SafeModeStatus".to_owned()),
            Err(error) => Some(format!("failed to query the SCM: {error}")),
        };
        *self.write_status.0.lock() = Some((now_ms, reason.clone()));
        reason
    }
}
