//! Requests container locations from the SCM's leader, and from all members if the leader does not respond promptly.
//!
//! A member's response can be stale, so all responses that arrive close together are returned. The caller keeps the
//! one with the highest epoch.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use ozone_common::{Error, ErrorCode};
use ozone_proto::scm::v1::{ContainerInfo, GetContainers, scm_request, scm_response};
use tokio::time::{Instant, timeout, timeout_at};

use super::scm_client::{Scm, unexpected_response};

/// How long to wait for the leader before querying all members.
pub(super) const LEADER_WAIT: Duration = Duration::from_millis(250);
/// How long to wait for the members after the leader returned an error.
const AFTER_LEADER_ERROR_WAIT: Duration = Duration::from_secs(1);
/// How long to wait for more members once every container has been located.
const MEMBERS_WAIT: Duration = Duration::from_millis(50);

/// The result of [`locate`].
pub(super) struct Located {
    /// Descriptions of the containers. A container can have several descriptions, or none.
    pub containers: Vec<ContainerInfo>,
    /// The leader's error, if the descriptions did not come from the leader.
    pub leader_error: Option<Error>,
}

async fn list(scm: &dyn Scm, op: scm_request::Op) -> Result<Vec<ContainerInfo>, Error> {
    match scm.call(op).await? {
        scm_response::Op::Containers(list) => Ok(list.containers),
        _ => Err(unexpected_response("GetContainers")),
    }
}

/// Locates the containers `ids`, taking at most `limit`. Queries all members if the leader fails or has not responded
/// within `leader_wait`.
pub(super) async fn locate(scm: &dyn Scm, ids: &[u64], leader_wait: Duration, limit: Duration) -> Located {
    let mut deadline = Instant::now() + limit;
    let request = GetContainers { containers: ids.to_vec() };
    let mut leader = pin!(list(scm, scm_request::Op::GetContainers(request.clone())));
    let mut leader_error = match timeout(leader_wait, &mut leader).await {
        Ok(Ok(containers)) => return Located { containers, leader_error: None },
        Ok(Err(error)) => Some(error),
        Err(_) => None,
    };
    let sessions = scm.members();
    let query = |member| list(member, scm_request::Op::LocateContainers(request.clone()));
    let mut members: FuturesUnordered<_> = sessions.iter().map(|member| query(&**member)).collect();
    let mut containers = Vec::new();
    let mut missing = ids.iter().copied().collect::<BTreeSet<u64>>();
    while leader_error.is_none() || !members.is_empty() {
        if leader_error.is_some() {
            deadline = deadline.min(Instant::now() + AFTER_LEADER_ERROR_WAIT);
        }
        let next = async {
            tokio::select! {
                response = &mut leader, if leader_error.is_none() => (true, response),
                Some(response) = members.next() => (false, response),
            }
        };
        match timeout_at(deadline, next).await {
            Ok((true, Ok(containers))) => return Located { containers, leader_error: None },
            Ok((true, Err(error))) => leader_error = Some(error),
            Ok((false, Ok(found))) => {
                for info in found {
                    missing.remove(&info.id);
                    containers.push(info);
                }
                if missing.is_empty() {
                    deadline = deadline.min(Instant::now() + MEMBERS_WAIT);
                }
            }
            Ok((false, Err(error))) => tracing::debug!(%error, "an SCM member failed to locate containers"),
            Err(_) => break,
        }
    }
    let no_leader =
        || Error::new(ErrorCode::Unavailable, "the SCM has no reachable leader; see `ozone admin scm roles`");
    Located { containers, leader_error: Some(leader_error.unwrap_or_else(no_leader)) }
}
