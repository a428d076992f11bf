//! Tests the suspension and deletion of users, and the expiry and last use of access keys.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use ozone_common::ErrorCode::{self, InvalidArgument, InvalidToken, PermissionDenied, SecretNotFound};
use ozone_iam::session::SessionClaims;
use ozone_proto::om::v1::UserChange::{DeleteUser, ResumeUser, SuspendUser};
use ozone_proto::om::v1::{self as om, OmRequest, om_request::Op, om_response::Op as Reply};
use ozone_rpc::pki::CertificateRole;
use ozone_rpc::session::{Peer, PeerCredential, UserCredential, UserMethod};

use super::authentication_test::{HOUR_MS, credential};
use super::authorization_test::certified;
use super::service_test::{ServiceFixture, client, gateway, setup};
use crate::background::key_use;
use crate::log::Log;
use crate::tables::delegation;

fn start() -> ServiceFixture {
    setup(10, |config| (config.admins, config.os_groups) = (vec!["root".into(), "ops".into()], false))
}

fn change(user: &str, change: om::UserChange) -> Op {
    Op::ChangeUser(om::ChangeUser { user: user.into(), change: change.into() })
}

fn expire(user: &str, access_key: &str, expires_ms: u64) -> Op {
    Op::SetKeyExpiry(om::SetKeyExpiry { user: user.into(), access_key: access_key.into(), expires_ms })
}

fn key_of(reply: Reply) -> UserCredential {
    let Reply::Secret(secret) = reply else { panic!("{reply:?}") };
    credential(UserMethod::AccessKey, secret.access_key, secret.secret_key)
}

impl ServiceFixture {
    async fn as_admin(&self, op: Op) -> Result<Reply, ErrorCode> {
        self.call_from(&certified(CertificateRole::Admin, "host"), op).await
    }

    /// Creates a tenant, and returns the key of its user `alice`.
    async fn alice_in(&self, tenant: &str) -> UserCredential {
        let create = om::CreateVolume { volume: tenant.into(), tenant: true, ..Default::default() };
        self.as_admin(Op::CreateVolume(create)).await.unwrap();
        self.as_admin(change(&format!("{tenant}$alice"), om::UserChange::ResumeUser)).await.unwrap();
        let (tenant, change) = (tenant.into(), om::TenantUserChange::AssignUser.into());
        let assign = om::ChangeTenantUser { tenant, user: "alice".into(), change, ..Default::default() };
        key_of(self.as_admin(Op::ChangeTenantUser(assign)).await.unwrap())
    }

    /// Returns the error with which an S3 gateway is refused a key, or a federated user.
    async fn lookup_error(&self, name: &str) -> Option<ErrorCode> {
        let federated = if name.starts_with("oidc:") { name.into() } else { String::new() };
        let lookup = om::LookupSecret { access_key: name.into(), federated, ..Default::default() };
        self.call_from(&gateway(), Op::LookupSecret(lookup)).await.err()
    }

    async fn users(&self, prefix: &str) -> Vec<om::UserInfo> {
        let reply = self.as_admin(Op::ListUsers(om::ListUsers { prefix: prefix.into(), ..Default::default() })).await;
        let Ok(Reply::Users(page)) = reply else { panic!("{reply:?}") };
        page.users
    }
}

#[tokio::test]
async fn a_suspension_refuses_every_credential_and_only_keys_and_new_logins_return() {
    let fixture = start();
    let key = fixture.new_key("alice", "first-secret").await;
    let token = fixture.new_token().await;
    let temporary = [
        fixture.new_session(Some(&key), SessionClaims::default()),
        fixture.new_session(None, SessionClaims { federated_user: "oidc:eve".into(), ..Default::default() }),
        token.clone(),
    ];
    let keys = [fixture.alice_in("acme").await, key];
    let of_member = fixture.new_session(Some(&keys[0]), SessionClaims::default());
    let (fs, other) = (certified(CertificateRole::FsGateway, "fs"), fixture.new_key("bob", "other-secret").await);
    let caller = || Op::GetCaller(om::GetCaller {});
    // Kerberos logins, also as a proxy user, and an admin's certificate.
    let logins = [
        (fs.clone(), "alice", "", caller()),
        (fs.clone(), "alice", "", Op::IssueToken(om::IssueToken { renewer: String::new(), login: true })),
        (fs.clone(), "bob", "alice", caller()),
        (certified(CertificateRole::Admin, "alice"), "alice", "", Op::ListPolicies(Default::default())),
    ];
    for (step, is_suspended, has_ended) in
        [(ResumeUser, false, false), (SuspendUser, true, true), (ResumeUser, false, true)]
    {
        for user in ["alice", "oidc:eve"] {
            fixture.as_admin(change(user, step)).await.unwrap();
        }
        for credential in temporary.iter().chain([&of_member]) {
            match has_ended {
                true => fixture.assert_refused(credential, "suspended").await,
                false => drop(fixture.verify_from(credential, 1).await.unwrap()),
            }
        }
        for credential in &keys {
            match is_suspended {
                true => fixture.assert_refused(credential, "is suspended").await,
                false => drop(fixture.verify_from(credential, 1).await.unwrap()),
            }
        }
        let denied = is_suspended.then_some(PermissionDenied);
        for name in ["alice", "acme$alice", "oidc:eve"] {
            assert_eq!(fixture.lookup_error(name).await, denied, "{name}");
        }
        for (peer, user, real_user, op) in logins.clone() {
            let origin = Some(om::CallOrigin { real_user: real_user.into(), ..Default::default() });
            let request = OmRequest { origin, op: Some(op), ..OmRequest::default() };
            let outcome = fixture.call_as(peer, fixture.sequence(), user, request).await;
            assert_eq!(outcome.err().map(|error| error.code), denied, "{user} {real_user}");
        }
        let lookup = Op::LookupToken(om::LookupToken { identifier: token.id.clone() });
        assert_eq!(fixture.call_from(&fs, lookup).await.err(), has_ended.then_some(InvalidToken));
        let resumed = fixture.as_admin(change("acme$alice", ResumeUser)).await;
        assert_eq!(resumed.err(), is_suspended.then_some(InvalidArgument));
        assert_eq!(
            fixture.users("a").await.iter().map(|user| user.is_suspended).collect::<Vec<_>>(),
            [is_suspended; 2]
        );
        fixture.verify_from(&other, 1).await.unwrap();
    }
}

#[tokio::test]
async fn one_command_deletes_a_user_in_all_tenants() {
    let fixture = start();
    let key = fixture.new_key("alice", "first-secret").await;
    let mut credentials = vec![fixture.new_session(Some(&key), SessionClaims::default()), key];
    credentials.extend([fixture.alice_in("acme").await, fixture.alice_in("beta").await]);
    let document = Some(r#"{"Statement": {"Effect": "Allow", "Action": "s3:*", "Resource": "*"}}"#.to_owned());
    fixture.as_admin(Op::PutPolicy(om::PutPolicy { name: "all".into(), document })).await.unwrap();
    // The three names share a policy, a group and the count of tokens, which the command must each update three times.
    for user in ["alice", "acme$alice", "beta$alice", "bob"] {
        for (name, change, what) in
            [(user, om::IdentityChange::AttachPolicy, "all"), ("dev", om::IdentityChange::AddUser, user)]
        {
            let request = om::ChangeIdentity {
                name: name.into(),
                group: name == "dev",
                change: change.into(),
                what: what.into(),
            };
            fixture.as_admin(Op::ChangeIdentity(request)).await.unwrap();
        }
        let issued = fixture.call_from(&client(1, user), Op::IssueToken(Default::default())).await;
        let Ok(Reply::DelegationToken(token)) = issued else { panic!("{issued:?}") };
        credentials.push(credential(UserMethod::DelegationToken, token.identifier, token.password));
    }
    let (of_bob, applied) = (credentials.pop().unwrap(), fixture.om.shared.log.state().applied);
    fixture.as_admin(change("alice", DeleteUser)).await.unwrap();
    assert_eq!(fixture.om.shared.log.state().applied, applied + 1);
    for credential in &credentials {
        fixture.assert_refused(credential, "").await;
    }
    assert!(delegation::get(&fixture.om.shared.log.view(), &of_bob.id).unwrap().is_some());
    assert_eq!(fixture.users("").await.iter().map(|user| &*user.name).collect::<Vec<_>>(), ["bob", "ops", "root"]);
    fixture.check_invariants();
}

#[tokio::test]
async fn a_deletion_lifts_no_suspension_and_ends_federated_sessions() {
    let fixture = start();
    let session = fixture.new_session(None, SessionClaims { federated_user: "oidc:eve".into(), ..Default::default() });
    for op in [change("carol", SuspendUser), change("carol", DeleteUser), change("oidc:eve", DeleteUser)] {
        fixture.as_admin(op).await.unwrap();
    }
    fixture.assert_refused(&session, "user `oidc:eve` was deleted").await;
    fixture.clock.advance(1000 * HOUR_MS);
    for user in ["carol", "oidc:eve"] {
        assert!(fixture.om.access.require_active(user).is_err() && fixture.users(user).await.is_empty(), "{user}");
    }
    assert_eq!(fixture.lookup_error("oidc:eve").await, Some(PermissionDenied));
}

#[tokio::test]
async fn admins_cannot_lock_out_each_other_or_return_after_a_deletion() {
    let fixture = start();
    let (root, ops) = (fixture.direct_peer(2, "root").await, fixture.direct_peer(3, "ops").await);
    let later = fixture.om.shared.now_ms() + HOUR_MS;
    let put = om::PutAccessKey {
        user: "carol".into(),
        access_key: "boot".into(),
        secret_key: "a-secret".into(),
        is_root: true,
        dry_run: false,
    };
    // The peer `ops` stands for a connection that is still open.
    for (peer, op, error) in [
        (&root, change("root", SuspendUser), Some(PermissionDenied)),
        (&root, change("root", DeleteUser), Some(PermissionDenied)),
        (&root, expire("root", "root", later), Some(PermissionDenied)),
        (&root, Op::PutAccessKey(put), None),
        (&root, expire("carol", "boot", later), Some(InvalidArgument)),
        (&root, change("ops", SuspendUser), None),
        (&ops, change("root", SuspendUser), Some(PermissionDenied)),
        (&ops, change("ops", ResumeUser), Some(PermissionDenied)),
        (&root, change("ops", ResumeUser), None),
        (&root, change("ops", DeleteUser), None),
        (&ops, change("root", DeleteUser), Some(PermissionDenied)),
        (&ops, expire("root", "root", later), Some(PermissionDenied)),
        (
            &ops,
            Op::GetSecret(om::GetSecret { user: "ops".into(), create: true, another: false }),
            Some(PermissionDenied),
        ),
        (&ops, Op::IssueToken(Default::default()), Some(PermissionDenied)),
    ] {
        assert_eq!(fixture.call_from(peer, op.clone()).await.err(), error, "{} {op:?}", peer.user);
    }
}

#[tokio::test]
async fn an_expired_key_cannot_prolong_itself_and_its_sessions_last_until_it_is_revoked() {
    let fixture = start();
    let (now_ms, user) = (fixture.om.shared.now_ms(), || "alice".to_owned());
    let create = |expires_ms| Op::CreateExpiringKey(om::CreateExpiringKey { user: user(), expires_ms });
    for expires_ms in [0, now_ms, u64::MAX] {
        assert_eq!(fixture.as_admin(create(expires_ms)).await.err(), Some(InvalidArgument), "{expires_ms}");
    }
    let key = key_of(fixture.as_admin(create(now_ms + 1000)).await.unwrap());
    let name = std::str::from_utf8(&key.id).unwrap();
    let session = fixture.new_session(Some(&key), SessionClaims { user: user(), ..SessionClaims::default() });
    assert_eq!(fixture.as_admin(expire("bob", name, 0)).await.err(), Some(SecretNotFound));

    let verified = Arc::new(fixture.verify_from(&key, 1).await.unwrap());
    let holder = Peer { credential: PeerCredential::User(verified), ..client(2, "alice") };
    let get = Op::GetSecret(om::GetSecret { user: user(), create: true, another: false });
    for op in [get, expire("alice", name, 0), create(now_ms + HOUR_MS), Op::IssueToken(Default::default())] {
        assert_eq!(fixture.call_from(&holder, op.clone()).await.err(), Some(PermissionDenied), "{op:?}");
    }

    fixture.clock.advance(999);
    assert_eq!(fixture.verify_from(&key, 1).await.unwrap().expires_ms, now_ms + 1000);
    fixture.clock.advance(1);
    fixture.assert_refused(&key, &format!("access key `{name}` expired at")).await;
    assert_eq!(fixture.verify_from(&session, 1).await.unwrap().expires_ms, now_ms + HOUR_MS);
    assert_eq!(fixture.lookup_error(name).await, Some(PermissionDenied));
    assert!(fixture.users("alice").await[0].access_keys[0].is_expired);
    fixture.as_admin(expire("alice", name, 0)).await.unwrap();
    assert_eq!(fixture.lookup_error(name).await, None);
    fixture.as_admin(expire("alice", name, now_ms + 2000)).await.unwrap();
    fixture.clock.advance(1000);
    fixture.as_admin(Op::RevokeSecret(om::RevokeSecret { user: user(), access_key: name.into() })).await.unwrap();
    fixture.assert_refused(&session, "was revoked").await;

    fixture.new_key("bob", "first-secret").await;
    fixture.as_admin(expire("bob", "bob", now_ms + HOUR_MS)).await.unwrap();
    fixture.new_key("bob", "second-secret").await;
    assert_eq!(
        fixture.users("bob").await[0].access_keys[0].expires_ms,
        now_ms + HOUR_MS,
        "a new secret keeps the expiry"
    );
}

#[tokio::test]
async fn the_last_use_costs_one_entry_per_hour_and_survives_a_restart() {
    let mut fixture = start();
    let (key, _) = (fixture.new_key("alice", "first-secret").await, fixture.new_key("bob", "other-secret").await);
    let last_use =
        async |fixture: &ServiceFixture, user: &str| fixture.users(user).await[0].access_keys[0].last_used_ms;
    fixture.assert_refused(&UserCredential { secret: "wrong".into(), ..key.clone() }, "is wrong").await;
    let probe = om::LookupSecret { access_key: "alice".into(), exists_only: true, ..Default::default() };
    fixture.call_from(&gateway(), Op::LookupSecret(probe)).await.unwrap();
    let is_due = async |fixture: &ServiceFixture| {
        let lookup = om::LookupSecret { access_key: "alice".into(), is_unverified: true, ..Default::default() };
        let reply = fixture.call_from(&gateway(), Op::LookupSecret(lookup)).await;
        matches!(reply.unwrap(), Reply::Secret(secret) if secret.is_use_due)
    };
    assert!(is_due(&fixture).await);
    assert_eq!(last_use(&fixture, "alice").await, 0);

    // A follower would discard its note of the use.
    fixture.om.shared.log.is_leader.store(false, Ordering::SeqCst);
    assert_eq!(fixture.lookup_error("bob").await, Some(ErrorCode::NotLeader));
    fixture.om.shared.log.is_leader.store(true, Ordering::SeqCst);

    let start_ms = fixture.om.shared.now_ms();
    for (pause_ms, entries, expected_ms) in [(0, 1, start_ms), (HOUR_MS - 1, 0, start_ms), (1, 1, start_ms + HOUR_MS)] {
        fixture.clock.advance(pause_ms);
        assert!(fixture.om.shared.can_run_background_work().await);
        let applied = fixture.om.shared.log.state().applied;
        assert_eq!(is_due(&fixture).await, entries == 1);
        for _ in 0..3 {
            fixture.verify_from(&key, 1).await.unwrap();
            assert!(!is_due(&fixture).await);
            assert_eq!(fixture.lookup_error("bob").await, None);
        }
        assert_eq!(last_use(&fixture, "alice").await, expected_ms);
        key_use::step(&fixture.om.access).await.unwrap();
        assert_eq!(fixture.om.shared.log.state().applied, applied + entries);
        fixture = fixture.restart();
        assert_eq!([last_use(&fixture, "alice").await, last_use(&fixture, "bob").await], [expected_ms; 2]);
    }
}
