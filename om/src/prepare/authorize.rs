//! The first authorization check for every request, based on the caller's role and user.
//!
//! Only a secret's user or an admin can get, set or revoke the secret. Only authenticated gateways can look up secrets
//! to verify signatures, or buckets to authorize requests. Access to volumes, buckets and keys is checked separately
//! against native ACLs ([`super::access`]), if ACLs are enabled.

use ozone_common::id::ClientId;
use ozone_common::peer::PeerRole;
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1::CallOrigin;
use ozone_rpc::session::IncomingCall;

use super::action::{Action, Resource};
use crate::core::command::Origin;

/// The identity of a request's caller.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Identity {
    /// The id of the calling process, which changes when the process restarts.
    pub client: ClientId,
    /// The role of the calling process.
    pub role: PeerRole,
    /// Whether the process authenticated with the cluster secret.
    pub authenticated: bool,
    /// The user on whose behalf the call is made, or empty if the call is anonymous.
    pub user: String,
    /// Whether the user is a cluster admin.
    pub admin: bool,
    /// Whether a gateway has already authorized this call under S3's access rules.
    pub gateway_authorized: bool,
    /// The origin of the call.
    pub origin: Origin,
}

impl Identity {
    /// Returns the identity of a call. The session layer has already decided which user names to trust: a client's own
    /// name on loopback in insecure mode, and the name of a user that an authenticated gateway vouches for.
    ///
    /// `gateway_authorized` is the flag in the request, and is trusted only from an authenticated gateway. Such a
    /// gateway could also act as an admin, so trusting the flag gives it no additional privilege.
    pub fn from_call(call: &IncomingCall, gateway_authorized: bool, admins: &[String]) -> Self {
        let authenticated = call.peer.authenticated;
        // An unauthenticated client can act only as its session's user, regardless of the user in the call.
        let user = if authenticated { call.user.clone() } else { call.peer.user.clone() };
        let admin = !user.is_empty() && admins.contains(&user);
        let gateway_authorized = gateway_authorized && authenticated && call.peer.role == PeerRole::Gateway;
        Self {
            client: call.peer.client,
            role: call.peer.role,
            authenticated,
            user,
            admin,
            gateway_authorized,
            origin: origin(call, None),
        }
    }
}

/// Returns the origin of a call. Only an authenticated gateway can name a client other than itself.
pub fn origin(call: &IncomingCall, claimed: Option<CallOrigin>) -> Origin {
    let is_gateway = call.peer.authenticated && call.peer.role == PeerRole::Gateway;
    let CallOrigin { address, gateway, .. } = claimed.filter(|_| is_gateway).unwrap_or_default();
    Origin { address: address.parse().ok().or(call.peer.address), request_id: call.request_id.clone(), gateway }
}

/// Checks that `identity` may perform `action` on `resource`.
///
/// # Errors
/// `PermissionDenied` if it may not, or `Unauthenticated` if the action requires a user and the call has none.
pub fn authorize(identity: &Identity, action: Action, resource: &Resource) -> Result<(), Error> {
    let denied = |reason: &str| {
        Err(Error::new(
            ErrorCode::PermissionDenied,
            format!("user `{}` may not {} {resource}: {reason}", identity.user, action.name()),
        ))
    };
    match identity.role {
        PeerRole::Client => {}
        PeerRole::Gateway if identity.authenticated => {}
        _ => return denied("only clients and authenticated gateways may call the OM"),
    }
    match action {
        Action::LookupSecret | Action::LookupBucket | Action::LookupToken
            if identity.role == PeerRole::Gateway && identity.authenticated =>
        {
            Ok(())
        }
        Action::LookupSecret | Action::LookupBucket | Action::LookupToken => denied("only gateways are allowed"),
        // Grants belong to a process and not to a user, and reading the OM's status needs no user.
        Action::AcquireGrant
        | Action::RenewGrant
        | Action::ReleaseGrant
        | Action::ReportFailedWrite
        | Action::DescribeGroup
        | Action::GetShardMap
        | Action::Status => Ok(()),
        // The block tokens in the request are its authorization.
        Action::RenewRead => Ok(()),
        // An anonymous call is allowed only if a gateway has authorized it under S3's access rules.
        _ if identity.user.is_empty() && !identity.gateway_authorized => Err(Error::new(
            ErrorCode::Unauthenticated,
            format!("{} {resource}: the request must have an authenticated user", action.name()),
        )),
        Action::ChangeGroup
        | Action::AddShard
        | Action::AcceptRollback
        | Action::PutPolicy
        | Action::ListPolicies
        | Action::ChangeIdentity
            if !identity.admin =>
        {
            denied("only admins are allowed")
        }
        Action::GetSecret | Action::SetSecret | Action::RevokeSecret => match resource {
            Resource::Secret(user) if identity.admin || *user == identity.user => Ok(()),
            _ => denied("only the secret's user and admins are allowed"),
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

    fn identity(role: PeerRole, authenticated: bool, user: &str) -> Identity {
        let client = ClientId::from_bytes([1; 16]);
        Identity {
            client,
            role,
            authenticated,
            user: user.into(),
            admin: user == "root",
            gateway_authorized: false,
            origin: Origin::default(),
        }
    }

    #[test]
    fn trusts_authorization_only_from_authenticated_gateways() {
        let call = |role, authenticated| IncomingCall {
            peer: Arc::new(Peer {
                credential: ozone_rpc::session::PeerCredential::None,
                role,
                authenticated,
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
            for authenticated in [false, true] {
                let trusted = Identity::from_call(&call(role, authenticated), true, &[]).gateway_authorized;
                assert_eq!(trusted, authenticated && role == PeerRole::Gateway, "{role:?} {authenticated}");
                assert!(!Identity::from_call(&call(role, authenticated), false, &[]).gateway_authorized);
            }
        }
        let anonymous = Identity::from_call(&call(PeerRole::Gateway, true), true, &[]);
        let bucket = Resource::Bucket("s3v".into(), "photos".into());
        assert!(authorize(&anonymous, Action::LookupKey, &bucket).is_ok());
        assert!(
            authorize(&Identity { gateway_authorized: false, ..anonymous.clone() }, Action::LookupKey, &bucket)
                .is_err()
        );
        for action in [
            Action::GetSecret,
            Action::RevokeSecret,
            Action::ChangeGroup,
            Action::AddShard,
            Action::PutPolicy,
            Action::ChangeIdentity,
        ] {
            assert!(authorize(&anonymous, action, &Resource::Secret("alice".into())).is_err(), "{action:?}");
        }
    }

    #[test]
    fn authorizes_by_role_user_and_action() {
        let alice = Resource::Secret("alice".into());
        let bucket = Resource::Bucket("s3v".into(), "photos".into());
        let (client, gateway) = (PeerRole::Client, PeerRole::Gateway);
        for (caller, action, resource, allowed) in [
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
            (identity(client, false, "alice"), Action::SetSecret, &alice, true),
            (identity(client, false, "bob"), Action::SetSecret, &alice, false),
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
            assert_eq!(authorize(&caller, action, resource).is_ok(), allowed, "{caller:?} {action:?} {resource}");
        }
    }
}
