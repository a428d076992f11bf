//! Who may do what: one function, asked before anything else happens.
//!
//! Secrets are a user's own or an admin's business, and looking one up to verify a signature, or a bucket to judge who may use it, is for gateways that proved themselves. What users may do with volumes,
//! buckets and keys is judged by their lists of rights ([`super::access`]), where those are in force.

use ozone_common::id::ClientId;
use ozone_common::peer::PeerRole;
use ozone_common::{Error, ErrorCode};
use ozone_rpc::session::IncomingCall;

use super::action::{Action, Resource};

/// Who asks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Identity {
    /// One incarnation of the process that asks.
    pub client: ClientId,
    /// What that process is.
    pub role: PeerRole,
    /// Whether it proved that it belongs to the cluster.
    pub proven: bool,
    /// On whose behalf; empty = nobody's.
    pub user: String,
    /// Whether that user may do everything.
    pub admin: bool,
    /// Whether a gateway judged this very call by the rules of S3, and they allow it.
    pub judged: bool,
}

impl Identity {
    /// Who makes a call. The session layer settled whose name may be believed: a client's own on loopback in insecure mode,
    /// and what a proven gateway says of a user that it authenticated.
    ///
    /// `judged` is what the call says about itself. A gateway that proved itself could as well speak for an admin, so believing it gives it no more than it has.
    pub fn of(call: &IncomingCall, judged: bool, admins: &[String]) -> Self {
        let proven = call.peer.proven;
        // A client that proves nothing speaks for its session's user only, whatever its calls say.
        let user = if proven { call.user.clone() } else { call.peer.user.clone() };
        let admin = !user.is_empty() && admins.contains(&user);
        let judged = judged && proven && call.peer.role == PeerRole::Gateway;
        Self { client: call.peer.client, role: call.peer.role, proven, user, admin, judged }
    }
}

/// Decides.
///
/// # Errors
/// `PermissionDenied` where the identity may not, `Unauthenticated` where a user is needed and none is known.
pub fn authorise(identity: &Identity, action: Action, resource: &Resource) -> Result<(), Error> {
    let denied = |why: &str| {
        Err(Error::new(
            ErrorCode::PermissionDenied,
            format!("user `{}` may not {} {resource}: {why}", identity.user, action.name()),
        ))
    };
    match identity.role {
        PeerRole::Client => {}
        PeerRole::Gateway if identity.proven => {}
        _ => return denied("only clients and gateways use this service"),
    }
    match action {
        Action::LookupSecret | Action::LookupBucket | Action::LookupToken
            if identity.role == PeerRole::Gateway && identity.proven =>
        {
            Ok(())
        }
        Action::LookupSecret | Action::LookupBucket | Action::LookupToken => denied("only gateways do"),
        // The writer's side of block grants, and the state, belong to the process rather than to a user.
        Action::AcquireGrant
        | Action::RenewGrant
        | Action::ReleaseGrant
        | Action::ReportFailedWrite
        | Action::DescribeGroup
        | Action::GetShardMap
        | Action::Status => Ok(()),
        // The block tokens in the request are its authorization.
        Action::RenewRead => Ok(()),
        // What nobody known may do is for the rules of S3 to say.
        _ if identity.user.is_empty() && !identity.judged => Err(Error::new(
            ErrorCode::Unauthenticated,
            format!("{} {resource}: a user is needed, and none is known", action.name()),
        )),
        Action::ChangeGroup
        | Action::AddShard
        | Action::AcceptRollback
        | Action::PutPolicy
        | Action::ListPolicies
        | Action::ChangeIdentity
            if !identity.admin =>
        {
            denied("only admins do")
        }
        Action::GetSecret | Action::RevokeSecret => match resource {
            Resource::Secret(user) if identity.admin || *user == identity.user => Ok(()),
            _ => denied("it is neither this user's own nor is the user an admin"),
        },
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use ozone_rpc::session::Peer;
    use tokio::time::Instant;

    use super::*;

    fn identity(role: PeerRole, proven: bool, user: &str) -> Identity {
        let client = ClientId::from_bytes([1; 16]);
        Identity { client, role, proven, user: user.into(), admin: user == "root", judged: false }
    }

    #[test]
    fn only_proven_gateways_say_that_a_call_was_judged() {
        let call = |role, proven| IncomingCall {
            peer: Arc::new(Peer {
                role,
                proven,
                client: ClientId::from_bytes([1; 16]),
                user: "alice".into(),
                address: None,
            }),
            sequence: 1,
            lowest_unanswered: 1,
            deadline: Instant::now(),
            request_id: String::new(),
            user: String::new(),
            request: Bytes::new(),
        };
        for role in [PeerRole::Client, PeerRole::Gateway, PeerRole::Datanode, PeerRole::Om, PeerRole::Scm] {
            for proven in [false, true] {
                let believed = Identity::of(&call(role, proven), true, &[]).judged;
                assert_eq!(believed, proven && role == PeerRole::Gateway, "{role:?} {proven}");
                assert!(!Identity::of(&call(role, proven), false, &[]).judged);
            }
        }
        let nobody = Identity::of(&call(PeerRole::Gateway, true), true, &[]);
        let bucket = Resource::Bucket("s3v".into(), "photos".into());
        assert!(authorise(&nobody, Action::LookupKey, &bucket).is_ok());
        assert!(authorise(&Identity { judged: false, ..nobody.clone() }, Action::LookupKey, &bucket).is_err());
        for action in [
            Action::GetSecret,
            Action::RevokeSecret,
            Action::ChangeGroup,
            Action::AddShard,
            Action::PutPolicy,
            Action::ChangeIdentity,
        ] {
            assert!(authorise(&nobody, action, &Resource::Secret("alice".into())).is_err(), "{action:?}");
        }
    }

    #[test]
    fn the_matrix_of_roles_users_and_actions() {
        let alice = Resource::Secret("alice".into());
        let bucket = Resource::Bucket("s3v".into(), "photos".into());
        let (client, gateway) = (PeerRole::Client, PeerRole::Gateway);
        for (who, action, resource, allowed) in [
            (identity(client, false, "alice"), Action::CommitKey, &bucket, true),
            (identity(client, false, ""), Action::CommitKey, &bucket, false),
            (identity(client, false, ""), Action::Status, &Resource::Cluster, true),
            (identity(gateway, true, "alice"), Action::DeleteKey, &bucket, true),
            (identity(gateway, false, "alice"), Action::DeleteKey, &bucket, false),
            (identity(gateway, true, ""), Action::DeleteKey, &bucket, false),
            (identity(gateway, true, ""), Action::AcquireGrant, &Resource::Cluster, true),
            (identity(gateway, true, ""), Action::LookupSecret, &Resource::Cluster, true),
            (identity(gateway, false, ""), Action::LookupSecret, &Resource::Cluster, false),
            (identity(client, false, "root"), Action::LookupSecret, &Resource::Cluster, false),
            (identity(gateway, true, ""), Action::LookupToken, &Resource::Cluster, true),
            (identity(client, false, "root"), Action::LookupToken, &Resource::Cluster, false),
            (identity(gateway, true, ""), Action::IssueToken, &Resource::Cluster, false),
            (identity(gateway, true, ""), Action::LookupBucket, &bucket, true),
            (identity(client, false, "root"), Action::LookupBucket, &bucket, false),
            (identity(client, false, "alice"), Action::GetSecret, &alice, true),
            (identity(client, false, "bob"), Action::GetSecret, &alice, false),
            (identity(client, false, "root"), Action::GetSecret, &alice, true),
            (identity(client, false, "bob"), Action::RevokeSecret, &alice, false),
            (identity(client, false, "bob"), Action::DescribeGroup, &Resource::Cluster, true),
            (identity(client, false, "bob"), Action::ChangeGroup, &Resource::Cluster, false),
            (identity(client, false, "root"), Action::ChangeGroup, &Resource::Cluster, true),
            (identity(client, false, "bob"), Action::AddShard, &Resource::Cluster, false),
            (identity(client, false, "bob"), Action::ChangeIdentity, &Resource::Identity("bob".into()), false),
            (identity(client, false, "root"), Action::ChangeIdentity, &Resource::Identity("bob".into()), true),
            (identity(PeerRole::Datanode, true, "root"), Action::CommitKey, &bucket, false),
            (identity(PeerRole::Scm, true, "root"), Action::Status, &Resource::Cluster, false),
        ] {
            assert_eq!(authorise(&who, action, resource).is_ok(), allowed, "{who:?} {action:?} {resource}");
        }
    }
}
