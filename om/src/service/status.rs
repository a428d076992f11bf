//! Handlers for status and shard map requests.

use std::time::Duration;

use bytes::Bytes;
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1::{self as om, om_response::Op};
use ozone_proto::scm::v1::{self as scm, scm_request, scm_response};
use parking_lot::Mutex;

use super::{Om, reply};
use crate::core::ShardMap;
use crate::log::Log;
use crate::tables::marks;

/// Time for which the OM caches the SCM's safe mode status.
const FRESH_MS: u64 = 200;
/// Timeout for the SCM's safe mode status. It is shorter than a gateway's readiness probe, because a gateway can serve
/// reads while the SCM has no leader and must therefore stay ready.
const SCM_WAIT: Duration = Duration::from_secs(1);

/// The cached result of the last check whether the SCM can allocate blocks: the time of the check, and the reason if
/// the SCM cannot.
#[derive(Default)]
pub(super) struct Writable(Mutex<Option<(u64, Option<String>)>>);

impl<L: Log> Om<L> {
    pub(super) async fn status(&self) -> Result<Bytes, Error> {
        let obstacle = match self.fence.behind() {
            Some(cause) => Some(cause),
            None => self.obstacle().await,
        };
        let (writable, writable_reason) = (obstacle.is_none(), obstacle.unwrap_or_default());
        Ok(reply(Op::Status(om::StatusReply { writable, writable_reason, ..self.own_status()? })))
    }

    /// Returns the parts of the status that need no call to the SCM.
    pub(super) fn own_status(&self) -> Result<om::StatusReply, Error> {
        let state = self.log.state();
        let scm_mark = marks::scm(&*self.log.store()).map_err(|error| crate::error::store(&error))?;
        Ok(om::StatusReply {
            cluster: Bytes::copy_from_slice(self.cluster.as_bytes()),
            behind: self.fence.behind().unwrap_or_default(),
            knows_scm: scm_mark != marks::ScmMark::default(),
            term: state.term,
            applied: state.applied,
            leader: state.leader,
            members: state.members,
            shard_map_version: self.shards()?.version(),
            ..Default::default()
        })
    }

    /// Returns the shard map from this member's applied rows.
    pub(super) fn shards(&self) -> Result<ShardMap, Error> {
        ShardMap::read(&*self.log.store()).map_err(|error| crate::error::store(&error))
    }

    pub(super) async fn shard_map(&self) -> Result<Bytes, Error> {
        self.log.read_barrier().await?;
        Ok(reply(self.shards()?.describe()))
    }

    /// Returns the reason why the SCM cannot allocate blocks for grants, or `None` if it can.
    async fn obstacle(&self) -> Option<String> {
        let now_ms = self.env.clock.boot().as_millis() as u64;
        if let Some((at_ms, obstacle)) = &*self.writable.0.lock()
            && now_ms.saturating_sub(*at_ms) < FRESH_MS
        {
            return obstacle.clone();
        }
        let asked = self.scm.call(scm_request::Op::SafeModeStatus(scm::SafeModeStatus {}));
        let asked = tokio::time::timeout(SCM_WAIT, asked)
            .await
            .unwrap_or_else(|_| Err(Error::new(ErrorCode::Unavailable, "no leader responded in time")));
        let obstacle = match asked {
            Ok(scm_response::Op::SafeMode(reply)) if reply.in_safe_mode => {
                let rules = reply.rules.into_iter().filter(|rule| !rule.satisfied);
                let rules: Vec<String> = rules.map(|rule| format!("{}: {}", rule.name, rule.status)).collect();
                Some(format!("the SCM is in safe mode: {}", rules.join("; ")))
            }
            Ok(scm_response::Op::SafeMode(_)) => None,
            Ok(_) => Some("the SCM sent an unexpected response to SafeModeStatus".to_owned()),
            Err(error) => Some(format!("failed to query the SCM: {error}")),
        };
        *self.writable.0.lock() = Some((now_ms, obstacle.clone()));
        obstacle
    }
}
