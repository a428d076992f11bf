//! The members of the OM group and of the SCM group.

use std::time::Duration;

use ozone_client::proto::consensus::v1::{Group, GroupCommand, Member};
use ozone_common::Error;
use serde::Serialize;
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::non_empty;
use crate::auth::Admin;
use crate::error::ApiError;
use crate::extract::Json;
use crate::state::State;

/// How long a group has to respond. This includes the client's search for a leader.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(4);

pub(super) fn routes() -> OpenApiRouter<State> {
    OpenApiRouter::default().routes(routes!(get_managers))
}

/// The two Raft groups.
#[derive(Serialize, ToSchema)]
struct Managers {
    om: ManagerGroup,
    scm: ManagerGroup,
}

/// A Raft group as the responding member sees it.
#[derive(Default, Serialize, ToSchema)]
struct ManagerGroup {
    /// Why the group could not be described. If set, the other fields are empty.
    error: Option<String>,
    term: u64,
    members: Vec<ManagerMember>,
    /// Problems, each with its cause and the next step.
    problems: Vec<String>,
}

/// A member of a Raft group.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct ManagerMember {
    id: String,
    address: Option<String>,
    /// `LEADER`, `FOLLOWER` or `LEARNER`.
    role: String,
    /// `HEALTHY`, `LAGGING` or `UNREACHABLE`.
    health: String,
    /// The number of log entries that the member has not applied yet, if known.
    entries_behind: Option<u64>,
    /// How far the member's clock is ahead of the group's time, if known.
    clock_ahead_ms: Option<i64>,
    version: Option<String>,
}

fn describe(described: Result<Group, Error>) -> ManagerGroup {
    let Group { term, applied, members, problems, .. } = match described {
        Ok(group) => group,
        Err(error) => return ManagerGroup { error: Some(error.message), ..ManagerGroup::default() },
    };
    let to_member = |member: Member| {
        let role = match (member.leader, member.voter) {
            (true, _) => "LEADER",
            (false, true) => "FOLLOWER",
            (false, false) => "LEARNER",
        };
        ManagerMember {
            id: format!("{:016x}", member.id),
            address: non_empty(member.address),
            role: role.to_owned(),
            health: member.health,
            entries_behind: member.applied.map(|own| applied.saturating_sub(own)),
            clock_ahead_ms: member.clock_ahead_ms,
            version: non_empty(member.version),
        }
    };
    ManagerGroup { error: None, term, members: members.into_iter().map(to_member).collect(), problems }
}

/// List the members of the OM and the SCM
///
/// A group without a quorum is described by any member that responds. If none does, its `error` says why.
#[utoipa::path(get, path = "/managers", tag = "cluster", security(("admin" = [])),
    responses((status = 200, description = "Both groups", body = Managers)))]
async fn get_managers(state: State, admin: Admin) -> Result<Json<Managers>, ApiError> {
    let command = GroupCommand::DESCRIBE;
    let context = admin.context().renewed(DESCRIBE_TIMEOUT);
    let scm = state.client.scm()?;
    let (om, scm) = futures::join!(state.client.om_group(&context, command), scm.group(&context, command));
    Ok(Json(Managers { om: describe(om), scm: describe(scm) }))
}
