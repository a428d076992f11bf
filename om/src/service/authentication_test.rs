//! Tests the verification of users, what belongs to a user, and the encryption of stored secrets.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use ozone_common::delegation::Identifier;
use ozone_common::keyring::{Key, Purpose};
use ozone_common::{Error, ErrorCode};
use ozone_iam::session::{SessionClaims, SessionKey};
use ozone_kvstore::{Batch, Direction};
use ozone_proto::common::v1::Block;
use ozone_proto::om::v1::{self as om, OmRequest, om_request::Op, om_response::Op as Reply};
use ozone_proto::scm::v1::scm_request::Op as ScmOp;
use ozone_rpc::pki::CertificateRole;
use ozone_rpc::session::{
    ConnectionInfo, Peer, PeerCredential, ReceivedProof, UserCredential, UserMethod, UserVerifier, VerifiedUser,
};
use ozone_rpc::tls::ChannelBinding;
use parking_lot::Mutex;

use super::authorization_test::certified;
use super::service_test::{ServiceFixture, address, client, setup};
use super::test_support::node;
use crate::background::{Step, reencrypt};
use crate::log::Log;
use crate::secret_cipher::key_id;
use crate::tables::delegation::{self, TokenRow};
use crate::tables::meta::{self, GlobalCounter};
use crate::tables::secret::{self, SecretRow};
use crate::tables::{TABLES, encode};

pub(super) const HOUR_MS: u64 = 3_600_000;

pub(super) fn credential(method: UserMethod, id: impl AsRef<[u8]>, secret: impl AsRef<[u8]>) -> UserCredential {
    UserCredential { method, id: Bytes::copy_from_slice(id.as_ref()), secret: Bytes::copy_from_slice(secret.as_ref()) }
}

impl ServiceFixture {
    /// Verifies a proof that was made for the connection with the binding `made_for`, on the connection with binding 1.
    pub(super) async fn verify_from(&self, credential: &UserCredential, made_for: u8) -> Result<VerifiedUser, Error> {
        let connection = ConnectionInfo { binding: Some(ChannelBinding([1; 32])), ..ConnectionInfo::default() };
        self.om
            .access
            .verify(ReceivedProof::new(&credential.prove(&ChannelBinding([made_for; 32])), &connection)?)
            .await
    }

    pub(super) async fn assert_refused(&self, credential: &UserCredential, cause: &str) {
        let error = self.verify_from(credential, 1).await.unwrap_err();
        assert!(error.code == ErrorCode::Unauthenticated && error.message.contains(cause), "{cause}: {error}");
    }

    /// Gives a user a new secret, and returns the credential.
    pub(super) async fn new_key(&self, user: &str, secret: &str) -> UserCredential {
        let op = Some(Op::SetSecret(om::SetSecret { user: user.into(), secret_key: secret.into() }));
        self.call_as(client(1, user), self.sequence(), user, OmRequest { op, ..OmRequest::default() }).await.unwrap();
        credential(UserMethod::AccessKey, user, secret)
    }

    pub(super) async fn new_token(&self) -> UserCredential {
        let issued = self.call(Op::IssueToken(om::IssueToken { renewer: "alice".into(), login: false })).await;
        let Ok(Reply::DelegationToken(token)) = issued else { panic!("{issued:?}") };
        credential(UserMethod::DelegationToken, token.identifier, token.password)
    }

    /// Returns a session of one hour, which the access key `parent` created if it is given.
    pub(super) fn new_session(&self, parent: Option<&UserCredential>, mut claims: SessionClaims) -> UserCredential {
        let key = SessionKey::current(&self.om.access.key_ring).unwrap();
        claims.expires_ms = self.om.shared.now_ms() + HOUR_MS;
        if let Some(parent) = parent {
            claims.access_key = String::from_utf8(parent.id.to_vec()).unwrap();
            // The keys of `new_key` have their user's name.
            if claims.user.is_empty() {
                claims.user.clone_from(&claims.access_key);
            }
            claims.secret_mac = key.secret_mac(&parent.secret);
        }
        let user = if parent.is_some() { &claims.user } else { &claims.federated_user };
        let last = crate::core::identity::user_state::last_suspension(&self.om.shared.log.view(), user);
        claims.suspension = last.unwrap().sequence;
        let issued = key.issue(&claims, &*self.om.shared.env.rng);
        credential(UserMethod::Session, issued.token, issued.secret_key)
    }

    /// Returns the peer of a new user who has connected with an access key.
    pub(super) async fn direct_peer(&self, id: u8, user: &str) -> Peer {
        let verified = self.verify_from(&self.new_key(user, "any-secret").await, 1).await;
        Peer { credential: PeerCredential::User(Arc::new(verified.unwrap())), ..client(id, user) }
    }

    pub(super) async fn call_from(&self, peer: &Peer, op: Op) -> Result<Reply, ErrorCode> {
        let request = OmRequest { op: Some(op), ..OmRequest::default() };
        self.call_as(peer.clone(), self.sequence(), &peer.user, request).await.map_err(|error| error.code)
    }

    fn any_row_contains(&self, secret: &[u8]) -> bool {
        let store = self.om.shared.log.store();
        TABLES.iter().any(|(table, _)| {
            let mut rows = store.scan(*table, Bound::Unbounded, Bound::Unbounded, Direction::Forward).unwrap();
            rows.any(|row| row.unwrap().1.windows(secret.len()).any(|window| window == secret))
        })
    }
}

#[tokio::test]
async fn accepts_a_credential_only_with_its_secret_and_on_its_connection() {
    let fixture = setup(10, |_| {});
    let key = fixture.new_key("alice", "first-secret").await;
    let another = om::GetSecret { user: "alice".into(), create: true, another: true };
    let Ok(Reply::Secret(another)) = fixture.call(Op::GetSecret(another)).await else { panic!() };
    let (policy, groups) = ("{the policy}".to_owned(), vec!["oidc:analysts".to_owned()]);
    let restricted = fixture.new_session(Some(&key), SessionClaims { policy: policy.clone(), ..Default::default() });
    let claims = SessionClaims { federated_user: "oidc:eve".into(), groups: groups.clone(), ..Default::default() };
    let federated = fixture.new_session(None, claims);
    assert_eq!(fixture.verify_from(&restricted, 1).await.unwrap().policy, policy);
    assert_eq!(fixture.verify_from(&federated, 1).await.unwrap().groups, groups);
    for (valid, user) in [
        (key, "alice"),
        (credential(UserMethod::AccessKey, another.access_key, another.secret_key), "alice"),
        (restricted, "alice"),
        (federated, "oidc:eve"),
        (fixture.new_token().await, "alice"),
    ] {
        assert_eq!(fixture.verify_from(&valid, 1).await.unwrap().name, user);
        assert_eq!(fixture.verify_from(&valid, 2).await.unwrap_err().code, ErrorCode::Unauthenticated);
        for secret in ["", "wrong"] {
            fixture.assert_refused(&UserCredential { secret: secret.into(), ..valid.clone() }, "is wrong").await;
        }
        for id in [Bytes::new(), valid.id.slice(1..), vec![0xff; 1 << 16].into()] {
            fixture.assert_refused(&UserCredential { id, ..valid.clone() }, "").await;
        }
    }
}

#[tokio::test]
async fn refuses_replaced_revoked_cancelled_and_expired_credentials() {
    let fixture = setup(10, |_| {});
    let replaced = fixture.new_key("alice", "first-secret").await;
    let of_replaced = fixture.new_session(Some(&replaced), SessionClaims::default());
    let key = fixture.new_key("alice", "second-secret").await;
    let session = fixture.new_session(Some(&key), SessionClaims::default());
    fixture.assert_refused(&replaced, "was replaced").await;
    fixture.assert_refused(&of_replaced, "revoked or replaced").await;

    let (cancelled, token) = (fixture.new_token().await, fixture.new_token().await);
    let cancel = |password| Op::CancelToken(om::CancelToken { identifier: cancelled.id.clone(), password });
    for wrong in [Bytes::new(), delegation::password_digest(&cancelled.secret)] {
        assert_eq!(fixture.call(cancel(wrong)).await.unwrap_err().code, ErrorCode::InvalidToken);
    }
    fixture.call(cancel(cancelled.secret.clone())).await.unwrap();
    fixture.assert_refused(&cancelled, "cancelled").await;

    fixture.clock.advance(HOUR_MS - 1);
    fixture.verify_from(&session, 1).await.unwrap();
    fixture.clock.advance(1);
    fixture.assert_refused(&session, "expired at").await;
    fixture.clock.advance(23 * HOUR_MS);
    fixture.assert_refused(&token, "expired").await;

    let session = fixture.new_session(Some(&key), SessionClaims::default());
    fixture.call(Op::RevokeSecret(om::RevokeSecret { user: "alice".into(), ..Default::default() })).await.unwrap();
    fixture.assert_refused(&key, "was revoked").await;
    fixture.assert_refused(&session, "revoked or replaced").await;
}

#[tokio::test]
async fn a_login_manages_only_the_credentials_of_its_own_ordinary_user() {
    let fixture = setup(10, |config| config.admins = vec!["root".into()]);
    let gateway = certified(CertificateRole::FsGateway, "fs");
    let issue = |renewer: &str, login| Op::IssueToken(om::IssueToken { renewer: renewer.into(), login });
    let log_in = async |user: &str, real_user: &str, renewer: &str| {
        let origin = Some(om::CallOrigin { real_user: real_user.into(), ..Default::default() });
        let request = OmRequest { origin, op: Some(issue(renewer, true)), ..OmRequest::default() };
        let Reply::DelegationToken(token) =
            fixture.call_as(gateway.clone(), fixture.sequence(), user, request).await.ok()?
        else {
            panic!("the response is not a token")
        };
        let login = credential(UserMethod::DelegationToken, token.identifier, token.password);
        let verified = Arc::new(fixture.verify_from(&login, 1).await.unwrap());
        Some(Peer { credential: PeerCredential::User(verified), ..client(2, user) })
    };
    assert!(log_in("alice", "hue", "").await.is_none() && log_in("alice", "", "yarn").await.is_none());
    let (alice, root) = (log_in("alice", "", "").await.unwrap(), log_in("root", "", "").await.unwrap());
    let secret = |user: &str| Op::GetSecret(om::GetSecret { user: user.into(), create: true, another: false });
    let tenant_secret = |user: &str| {
        let change = om::TenantUserChange::GetTenantSecret as i32;
        Op::ChangeTenantUser(om::ChangeTenantUser {
            tenant: "acme".into(),
            user: user.into(),
            change,
            ..Default::default()
        })
    };
    let denied = Some(ErrorCode::PermissionDenied);
    for (peer, op, error) in [
        (&alice, secret("alice"), None),
        (&alice, secret("bob"), denied),
        (&alice, secret("acme$alice"), denied),
        (&alice, tenant_secret("alice"), Some(ErrorCode::TenantNotFound)),
        (&alice, tenant_secret("bob"), denied),
        (&alice, issue("yarn", false), None),
        (&alice, issue("", true), denied),
        (&alice, Op::AddShard(om::AddShard {}), denied),
        (&fixture.direct_peer(3, "bob").await, issue("", true), denied),
        (&root, secret("root"), denied),
        (&root, Op::AddShard(om::AddShard {}), denied),
    ] {
        assert_eq!(fixture.call_from(peer, op.clone()).await.err(), error, "{} {op:?}", peer.user);
    }
}

#[tokio::test]
async fn an_admin_cancels_all_tokens_of_one_user() {
    let fixture = setup(10, |config| config.admins = vec!["root".into()]);
    let tokens = [fixture.new_token().await, fixture.new_token().await];
    for (user, count) in [("alic", 0), ("alice", 2), ("alice", 0)] {
        let cancel = Op::CancelUserTokens(om::CancelUserTokens { user: user.into() });
        let reply = fixture.call_from(&client(2, "root"), cancel).await;
        assert_eq!(reply, Ok(Reply::TokensCancelled(om::TokensCancelled { count, truncated: false })));
    }
    for token in &tokens {
        fixture.assert_refused(token, "cancelled").await;
    }
    fixture.check_invariants();
}

#[tokio::test]
async fn a_user_cannot_use_the_grant_or_lease_of_another() {
    // Without ACLs both users may write to the bucket, so only the ownership of grants and leases separates them.
    let fixture = setup(10, |config| config.acl_enabled = Some(false));
    fixture.create_bucket().await;
    let (alice, bob) = (fixture.direct_peer(2, "alice").await, fixture.direct_peer(3, "bob").await);
    let acquire = om::AcquireGrant { blocks: 2, max_block_length: 10, ..Default::default() };
    let Ok(Reply::Grant(grant)) = fixture.call_from(&alice, Op::AcquireGrant(acquire)).await else { panic!() };
    let open = om::OpenFile { bucket: address(), path: "log".into(), holder: "writer".into(), ..Default::default() };
    let open = om::OpenFile { mode: om::OpenMode::Create as i32, ..open };
    fixture.call_from(&alice, Op::OpenFile(open)).await.unwrap();
    let open_file = async || {
        let list = Op::ListOpenFiles(om::ListOpenFiles { bucket: address(), ..Default::default() });
        let Ok(Reply::OpenFiles(mut page)) = fixture.call_from(&bob, list).await else { panic!() };
        page.files.remove(0)
    };
    let (file, range) = (open_file().await, &grant.ranges[0]);

    fixture.clock.advance(1000);
    for holder in ["writer".to_owned(), file.holder.clone()] {
        fixture.call_from(&bob, Op::RenewLease(om::RenewLease { holder })).await.unwrap();
    }
    assert_eq!(open_file().await.renewed_ms, file.renewed_ms);
    fixture.call_from(&alice, Op::RenewLease(om::RenewLease { holder: "writer".into() })).await.unwrap();
    assert_eq!(open_file().await.renewed_ms, file.renewed_ms + 1000);

    fixture.call_from(&bob, Op::ReleaseGrant(om::ReleaseGrant { grant: grant.id })).await.unwrap();
    let id = range.container << 24 | u64::from(range.first_local);
    let commit = om::CommitKey {
        bucket: address(),
        key: "key".into(),
        length: 1,
        blocks: vec![Block { id, epoch: range.epoch, length: 1, crc32c: 1 }],
        grants: vec![grant.id],
        ..Default::default()
    };
    let report = om::ReportFailedWrite {
        grant: grant.id,
        container: range.container,
        epoch: range.epoch,
        failed: vec![node(1).datanode],
        reason: String::new(),
    };
    let (lease, denied) = (file.lease, ErrorCode::PermissionDenied);
    for (op, error) in [
        (Op::RenewGrant(om::RenewGrant { grant: grant.id }), ErrorCode::GrantExpired),
        (Op::CommitKey(commit), ErrorCode::GrantExpired),
        (Op::ReportFailedWrite(report), ErrorCode::GrantExpired),
        (Op::ResumeFile(om::ResumeFile { bucket: address(), lease, holder: "writer".into(), epoch: 0 }), denied),
        (Op::SyncFile(om::SyncFile { bucket: address(), lease, close: true, ..Default::default() }), denied),
    ] {
        assert_eq!(fixture.call_from(&bob, op.clone()).await.err(), Some(error), "{op:?}");
        fixture.check_invariants();
        assert_eq!(fixture.call_from(&alice, op.clone()).await.err(), None, "{op:?}");
    }
    assert_eq!(fixture.scm.count(|op| matches!(op, ScmOp::ReportFailedReplicas(report) if report.untrusted)), 1);
    fixture.check_invariants();
}

#[tokio::test]
async fn a_user_is_granted_only_the_maximum_of_bytes() {
    let fixture = setup(1000, |config| {
        (config.acl_enabled, config.uncommitted_max) = (Some(false), ozone_common::config::ByteSize::kib(3));
    });
    fixture.create_bucket().await;
    let acquire = Op::AcquireGrant(om::AcquireGrant { blocks: 2, max_block_length: 1024, ..Default::default() });
    let granted = fixture.call_from(&fixture.direct_peer(2, "bob").await, acquire.clone()).await;
    let Ok(Reply::Grant(first)) = granted else { panic!("{granted:?}") };
    let (peer, request) = (fixture.direct_peer(3, "bob").await, OmRequest { op: Some(acquire), ..Default::default() });
    let error = fixture.call_as(peer, fixture.sequence(), "bob", request).await.unwrap_err();
    assert!(error.message.contains("3KiB in block grants"), "{error}");
    let next = fixture.acquire_grant(1).await;
    let [first, next] = [first, next].map(|grant| (grant.ranges[0].container, grant.ranges[0].first_local));
    assert_eq!(next, (first.0, first.1 + 1), "the blocks of a refused grant return to the pool");
    fixture.check_invariants();
}

#[tokio::test]
async fn a_user_cannot_write_in_the_name_of_the_bucket_owner() {
    let fixture = setup(10, |config| config.acl_enabled = Some(false));
    fixture.create_bucket().await;
    let controls = om::OwnershipControls { ownership: om::ObjectOwnership::ObjectWriter as i32 };
    let (kind, document) = (om::SettingKind::OwnershipControls as i32, prost::Message::encode_to_vec(&controls));
    let setting = om::PutSetting { address: address(), kind, document: Some(document.into()) };
    fixture.call(Op::PutSetting(setting)).await.unwrap();
    let meta = Some(om::ObjectMeta { is_bucket_owners: true, ..Default::default() });
    let commit = om::CommitKey { bucket: address(), key: "key".into(), meta, ..Default::default() };
    fixture.call_from(&fixture.direct_peer(3, "bob").await, Op::CommitKey(commit)).await.unwrap();
    assert_eq!(fixture.get("key", false).await.unwrap().info.unwrap().owner, "bob");
}

#[tokio::test]
async fn encrypts_plaintext_rows_and_follows_a_rotation() {
    let fixture = setup(10, |_| {});
    let (store, mut batch) = (fixture.om.shared.log.store(), Batch::new());
    // The rows of release d36e603, in a number that needs several steps.
    let users: Vec<String> = (0..300).map(|number| format!("user{number}")).collect();
    for user in &users {
        let row = SecretRow { secret_key: "old-secret".into(), ..SecretRow::default() };
        batch.put(secret::TABLE, user.clone().into_bytes(), encode(&row));
    }
    let (owner, renewer, expires_ms) = ("alice".to_owned(), "alice".to_owned(), fixture.om.shared.now_ms() + HOUR_MS);
    let identifier = Identifier { owner, renewer, issued_ms: 0, expires_max_ms: expires_ms, sequence: 1 }.encode();
    delegation::put(
        &mut batch,
        &identifier,
        &TokenRow { password: "old-secret".into(), expires_ms, ..Default::default() },
    );
    meta::put(&mut batch, GlobalCounter::Tokens, 1);
    store.write(&batch).unwrap();
    let credentials = [
        credential(UserMethod::AccessKey, "user99", "old-secret"),
        credential(UserMethod::DelegationToken, &identifier, "old-secret"),
        fixture.new_key("alice", "new-secret").await,
        fixture.new_token().await,
    ];
    assert_eq!(credentials.each_ref().map(|one| fixture.any_row_contains(&one.secret)), [true, true, false, false]);

    let scan = Mutex::default();
    for key in [0, 1] {
        for credential in &credentials {
            fixture.verify_from(credential, 1).await.unwrap();
        }
        while reencrypt::step(&fixture.om.access, &scan).await.unwrap() == Step::Again {}
        assert!(!fixture.any_row_contains(b"old-secret"));
        assert!(users.iter().all(|user| key_id(&secret::get(&*store, user).unwrap().unwrap().encrypted) == Some(key)));
        assert_eq!(key_id(&delegation::get(&*store, &identifier).unwrap().unwrap().encrypted), Some(key));
        fixture.om.access.key_ring.update(Purpose::StoredSecret, 1, vec![Key::new(1, [1; 32])]).unwrap();
    }
    let renewal = Op::RenewToken(om::RenewToken { identifier, password: "old-secret".into() });
    let Ok(Reply::DelegationToken(renewed)) = fixture.call(renewal).await else { panic!() };
    assert_eq!((renewed.password, renewed.encrypted_password), ("old-secret".into(), Bytes::new()));
    fixture.check_invariants();
}

#[tokio::test]
async fn console_learns_the_user_of_a_login_only_with_its_secret() {
    let fixture = setup(1000, |config| config.admins = vec!["root".into()]);
    let log_in = async |credential: &UserCredential, secret: &[u8]| {
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        let mut request = om::VerifyLogin { secret_key: text(secret), ..Default::default() };
        match credential.method {
            UserMethod::Session => request.session_token = text(&credential.id),
            _ => request.access_key = text(&credential.id),
        }
        let request = OmRequest { op: Some(Op::VerifyLogin(request)), ..OmRequest::default() };
        match fixture.call_as(certified(CertificateRole::Console, "console"), fixture.sequence(), "", request).await {
            Ok(Reply::Login(login)) => Ok((login.user, login.admin, login.asserted_groups, login.expires_ms != 0)),
            other => Err(other.unwrap_err().code),
        }
    };
    let (root, alice) = (fixture.new_key("root", "secret-1").await, fixture.new_key("alice", "secret-2").await);
    let restricted = fixture.new_session(Some(&root), SessionClaims { policy: "{}".into(), ..Default::default() });
    let groups = vec!["oidc:staff".to_owned()];
    let claims = SessionClaims { federated_user: "oidc:ann".into(), groups: groups.clone(), ..Default::default() };
    for (credential, expected) in [
        (&root, ("root".to_owned(), true, Vec::new(), false)),
        (&alice, ("alice".to_owned(), false, Vec::new(), false)),
        (&restricted, ("root".to_owned(), false, Vec::new(), true)),
        (&fixture.new_session(None, claims), ("oidc:ann".to_owned(), false, groups, true)),
    ] {
        assert_eq!(log_in(credential, &credential.secret[..]).await, Ok(expected));
        assert_eq!(log_in(credential, &credential.secret[1..]).await, Err(ErrorCode::Unauthenticated));
    }
    fixture.new_key("root", "secret-3").await;
    for credential in [&root, &restricted] {
        assert_eq!(log_in(credential, &credential.secret[..]).await, Err(ErrorCode::Unauthenticated));
    }
}
