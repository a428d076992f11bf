//! Builds the caller of a request, of background work and of the policy tester, so that all three are judged alike.

use std::net::IpAddr;

use ozone_common::telemetry::Protocol;
use ozone_proto::om::v1::Author;
use ozone_rpc::session::{IncomingCall, PeerCredential};

use super::identity::{CredentialKind, Identity};
use crate::core::access::{Caller, Origin, RangerCall, Subject};

/// Somebody for whom the OM decides.
#[derive(Clone, Copy)]
pub(crate) enum Actor<'a> {
    /// The sender of a call, or the user for whom a gateway sends it.
    Call(&'a IncomingCall, &'a Identity),
    /// The user who has set a bucket's rules or started a restore, within the limits of her session at that time.
    Author {
        author: &'a Author,
        /// Whether her request was subject to ACLs even if `om.acl_enabled` is off.
        always_checks_acls: bool,
    },
    /// The user about whom the policy tester asks. An anonymous one has no name.
    Tested { user: &'a str, groups: &'a [String], address: Option<IpAddr>, is_encrypted: bool },
}

impl<'a> Actor<'a> {
    pub fn user(self) -> &'a str {
        match self {
            Self::Call(_, identity) => &identity.user,
            Self::Author { author, .. } => &author.user,
            Self::Tested { user, .. } => user,
        }
    }

    /// Returns the groups that an identity provider has asserted.
    pub fn asserted_groups(self) -> &'a [String] {
        match self {
            Self::Call(_, identity) => &identity.asserted_groups,
            Self::Author { author, .. } => &author.groups,
            Self::Tested { groups, .. } => groups,
        }
    }

    /// Returns the policy that restricts the session, or an empty string.
    pub fn session_policy(self) -> &'a str {
        match self {
            Self::Call(_, identity) => &identity.session_policy,
            Self::Author { author, .. } => &author.session_policy,
            Self::Tested { .. } => "",
        }
    }

    /// Returns the client's address.
    pub fn address(self) -> Option<IpAddr> {
        match self {
            Self::Call(_, identity) => identity.origin.address,
            Self::Author { author, .. } => author.address.parse().ok(),
            Self::Tested { address, .. } => address,
        }
    }
}

impl Caller {
    /// Returns the caller for `actor`, without a check of S3's rules. `subject` is absent for a call that needs nothing
    /// from the user database.
    pub(crate) fn new(actor: Actor<'_>, subject: Option<&Subject>, ranger: RangerCall) -> Self {
        let is_admin_user = match actor {
            Actor::Call(_, identity) => identity.is_admin_user,
            Actor::Author { .. } | Actor::Tested { .. } => subject.is_some_and(|subject| subject.is_admin),
        };
        let caller = Self {
            user: actor.user().to_owned(),
            groups: subject.map(|subject| subject.principal.groups.clone()).unwrap_or_default(),
            unconfirmed_groups: subject.map(|it| it.principal.unconfirmed_groups.clone()).unwrap_or_default(),
            member: subject.and_then(Subject::member),
            admin: is_admin_user && actor.session_policy().is_empty(),
            is_admin_user,
            superuser: subject.is_some_and(|subject| subject.is_superuser),
            ranger,
            asserted_groups: actor.asserted_groups().to_vec(),
            session_policy: actor.session_policy().to_owned(),
            ..Self::default()
        };
        match actor {
            Actor::Call(call, identity) => {
                let verified = if let PeerCredential::User(user) = &call.peer.credential { Some(user) } else { None };
                let has_key = verified.is_some_and(|user| !user.access_key.is_empty()) || identity.is_console();
                Self {
                    gateway_authorized: identity.gateway_authorized
                        && !subject.is_some_and(Subject::has_other_policies),
                    direct: verified.is_some(),
                    uses_access_key: has_key && identity.credential == CredentialKind::Permanent,
                    key: identity.key.clone(),
                    always_checks_acls: identity.is_console(),
                    is_other_site: identity.is_other_site,
                    cleans_table: identity.cleans_table,
                    origin: identity.origin.clone(),
                    uses_hadoop: matches!(identity.protocol, Protocol::Hdfs | Protocol::WebHdfs),
                    rule_note: identity.rule_note.clone(),
                    ..caller
                }
            }
            Actor::Author { always_checks_acls, .. } => Self { always_checks_acls, ..caller },
            Actor::Tested { address, .. } => Self { origin: Origin { address, ..Origin::default() }, ..caller },
        }
    }
}
