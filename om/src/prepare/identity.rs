//! Determines on whose behalf a call is made, from the peer's credential and the claims that it may make.

use ozone_common::id::ClientId;
use ozone_common::peer::PeerRole;
use ozone_common::telemetry::Protocol;
use ozone_proto::om::v1::CallOrigin;
use ozone_rpc::pki::CertificateRole;
use ozone_rpc::session::{IncomingCall, Peer, PeerCredential, UserMethod};
use prost::Message;

use crate::core::command::Origin;
use crate::tables::secret::OriginRow;

/// The kind of process that makes a call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PeerKind {
    /// A user's or an admin's own client.
    Client,
    /// An S3 gateway with a certificate.
    S3Gateway,
    /// A filesystem gateway with a certificate.
    FsGateway,
    /// A console with a certificate.
    Console,
    /// A gateway or a command-line tool with the cluster secret. The secret does not tell them apart.
    SecretHolder,
    /// An SCM with a certificate.
    Scm,
    /// Another role, or a process that has not proved the role that it claims.
    Other,
}

impl PeerKind {
    /// Returns whether the OM believes the process that it has applied S3's access rules.
    pub(crate) const fn serves_s3(self) -> bool {
        matches!(self, Self::S3Gateway | Self::SecretHolder)
    }

    fn of(peer: &Peer) -> Self {
        match (peer.certificate().map(|subject| subject.role), peer.role) {
            (Some(CertificateRole::Admin), _) | (None, PeerRole::Client) => Self::Client,
            (Some(CertificateRole::S3Gateway), _) => Self::S3Gateway,
            (Some(CertificateRole::FsGateway), _) => Self::FsGateway,
            (Some(CertificateRole::Console), _) => Self::Console,
            (Some(CertificateRole::Scm), _) => Self::Scm,
            (None, PeerRole::Gateway) if peer.authenticated => Self::SecretHolder,
            _ => Self::Other,
        }
    }
}

/// The kind of credential with which the user authenticated.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CredentialKind {
    /// An access key, a certificate, the cluster secret or a Kerberos ticket, or nothing in insecure mode.
    Permanent,
    /// An access key that expires, presented to the OM itself. A console reports such a key as a session.
    ExpiringKey,
    /// An STS session.
    Session,
    /// An STS session that a directory's password has started, presented to the OM itself.
    PasswordLogin,
    /// A delegation token.
    DelegationToken,
    /// A delegation token that stands for a Kerberos login, presented to the OM itself.
    Login,
}

/// The identity of a request's caller.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Identity {
    /// The id of the calling process, which changes when the process restarts.
    pub client: ClientId,
    /// The role of the calling process.
    pub role: PeerRole,
    /// The kind of the calling process.
    pub peer: PeerKind,
    /// Whether the process may act for other users.
    pub authenticated: bool,
    /// The user on whose behalf the call is made, or empty if the call is anonymous.
    pub user: String,
    /// The authenticated user who acts as `user`, or empty.
    pub real_user: String,
    /// The ID of the permanent or temporary access key that the user presented, or empty.
    pub access_key: String,
    /// The credential with which whatever the call starts ends.
    pub key: OriginRow,
    /// Whether the call has an admin's privileges. A session with a policy never has them.
    pub admin: bool,
    /// Whether the user is an admin, even if a session policy restricts this call.
    pub is_admin_user: bool,
    /// Whether an S3 gateway has found that S3's access rules allow this call.
    pub gateway_authorized: bool,
    /// Whether an S3 gateway's client copies another site's changes.
    pub is_other_site: bool,
    /// Whether an S3 gateway itself reads for site replication. The permissions of the rule's author then apply.
    pub is_site_worker: bool,
    /// Whether an S3 gateway expires or purges an Iceberg table for the user.
    pub cleans_table: bool,
    /// The kind of the user's credential.
    pub credential: CredentialKind,
    /// The groups that an identity provider asserted.
    pub asserted_groups: Vec<String>,
    /// The policy that restricts the user's session, or empty.
    pub session_policy: String,
    /// The protocol that the user's client speaks.
    pub protocol: Protocol,
    /// Whether the connection of the user's client is encrypted.
    pub is_encrypted: bool,
    /// The origin of the call.
    pub origin: Origin,
    /// The rule that has allowed the call, if that is audited.
    pub rule_note: crate::core::access::RuleNote,
}

impl Identity {
    /// Returns whether the call is for a client without credentials.
    pub(crate) fn is_anonymous(&self) -> bool {
        self.user.is_empty() && !self.admin && !self.is_site_worker
    }

    /// Returns the identity of a call. The session layer has already decided which user names to trust.
    ///
    /// `gateway_authorized` and `claimed` are fields of the request. The first is trusted only from an S3 gateway, and
    /// the second only from a gateway.
    pub fn from_call(
        call: &IncomingCall,
        gateway_authorized: bool,
        claimed: Option<CallOrigin>,
        admins: &[String],
    ) -> Self {
        let peer = &*call.peer;
        let kind = PeerKind::of(&call.peer);
        // An unauthenticated client can act only as its session's user, regardless of the user in the call.
        let user = if peer.authenticated { call.user.clone() } else { peer.user.clone() };
        let is_gateway =
            matches!(kind, PeerKind::S3Gateway | PeerKind::FsGateway | PeerKind::Console | PeerKind::SecretHolder);
        let client = claimed.filter(|_| is_gateway).unwrap_or_else(|| own_origin(peer, kind, &user));
        let serves_s3 = kind.serves_s3();
        let has_admin_certificate =
            peer.certificate().is_some_and(|subject| subject.role == CertificateRole::Admin && subject.id == user);
        let is_admin_user = has_admin_certificate || !user.is_empty() && admins.contains(&user);
        let is_login = matches!(&peer.credential, PeerCredential::User(user) if user.is_login);
        let key = OriginRow { real_user: client.real_user.clone(), ..origin_of(peer, &client) };
        Self {
            client: peer.client,
            role: peer.role,
            peer: kind,
            authenticated: peer.authenticated,
            user,
            real_user: client.real_user,
            access_key: client.access_key,
            key,
            admin: is_admin_user && client.session_policy.is_empty(),
            is_admin_user,
            gateway_authorized: gateway_authorized && serves_s3,
            is_other_site: client.other_site && serves_s3,
            is_site_worker: client.site_worker && serves_s3,
            cleans_table: client.table_cleanup && serves_s3,
            credential: match (client.delegation_token, client.session) {
                (true, _) if is_login => CredentialKind::Login,
                (true, _) => CredentialKind::DelegationToken,
                (false, true) if is_login => CredentialKind::PasswordLogin,
                (false, true) => CredentialKind::Session,
                (false, false) if matches!(&peer.credential, PeerCredential::User(user) if user.expires_ms != u64::MAX) => {
                    CredentialKind::ExpiringKey
                }
                (false, false) => CredentialKind::Permanent,
            },
            asserted_groups: client.groups,
            session_policy: client.session_policy,
            protocol: match Protocol::from_name(&client.protocol) {
                Protocol::S3 if serves_s3 => Protocol::S3,
                _ if kind == PeerKind::Console => Protocol::Console,
                Protocol::Console if kind == PeerKind::SecretHolder => Protocol::Console,
                protocol @ (Protocol::Hdfs | Protocol::WebHdfs) => protocol,
                _ => Protocol::Native,
            },
            is_encrypted: client.encrypted,
            rule_note: Default::default(),
            origin: Origin {
                address: client.address.parse().ok().or(peer.address),
                request_id: call.request_id.clone(),
                gateway: client.gateway,
            },
        }
    }

    /// Returns whether the console calls. It admits everybody who has an access key, and S3 keeps those users apart in
    /// every mode. So ACLs and S3's default deny apply to its calls even if `om.acl_enabled` is off.
    pub fn is_console(&self) -> bool {
        self.protocol == Protocol::Console
    }

    /// Returns whether an S3 gateway has the OM check its own work for a user, such as a table's purge.
    pub fn is_delegated(&self) -> bool {
        let is_s3_gateway =
            self.peer == PeerKind::S3Gateway || self.peer == PeerKind::SecretHolder && !self.origin.gateway.is_empty();
        is_s3_gateway && self.protocol == Protocol::Native
    }

    /// Returns whether a filesystem gateway calls for its client. Without certificates, only the protocol shows that.
    pub fn is_fs_gateway(&self) -> bool {
        self.peer != PeerKind::Client && matches!(self.protocol, Protocol::Hdfs | Protocol::WebHdfs)
            || self.peer == PeerKind::FsGateway
    }

    /// Returns whether an S3 gateway has evaluated the policies for this call. It forwards only calls that no policy
    /// refuses.
    pub fn has_passed_policies(&self) -> bool {
        self.gateway_authorized || self.protocol == Protocol::S3
    }
}

/// Returns the credential with which whatever a call starts ends. The OM itself has encoded it, when it verified the
/// user's connection or the console's login.
fn origin_of(peer: &Peer, client: &CallOrigin) -> OriginRow {
    let decode = |encoded: &[u8]| OriginRow::decode(encoded).unwrap_or_default();
    match &peer.credential {
        PeerCredential::User(user) => decode(&user.origin),
        PeerCredential::Certificate(subject) if subject.role == CertificateRole::Admin => {
            OriginRow { certificate: subject.id.clone(), ..OriginRow::default() }
        }
        _ => {
            let repeated = decode(&hex::decode(&client.credential_origin).unwrap_or_default());
            OriginRow { access_key: client.origin_key.clone(), ..repeated }
        }
    }
}

/// Describes a peer that is the user's client itself.
fn own_origin(peer: &Peer, kind: PeerKind, user: &str) -> CallOrigin {
    match &peer.credential {
        PeerCredential::None | PeerCredential::Secret => CallOrigin::default(),
        PeerCredential::Certificate(subject) => {
            let acts_as_another = kind == PeerKind::Client && subject.id != user;
            let real_user = if acts_as_another { subject.id.clone() } else { String::new() };
            CallOrigin { real_user, encrypted: true, ..CallOrigin::default() }
        }
        PeerCredential::User(verified) => CallOrigin {
            encrypted: true,
            real_user: verified.real_user.clone(),
            access_key: match verified.method {
                UserMethod::Session => verified.session_key.clone(),
                _ => verified.access_key.clone(),
            },
            groups: verified.groups.clone(),
            session_policy: verified.policy.clone(),
            session: verified.method == UserMethod::Session,
            delegation_token: verified.method == UserMethod::DelegationToken,
            ..CallOrigin::default()
        },
    }
}
