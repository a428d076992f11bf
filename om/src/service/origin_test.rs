//! Tests that a credential or a restore ends with its origin, and that a deleted user's name is not reused silently.

use std::sync::Arc;

use ozone_common::ErrorCode;
use ozone_common::env::{Rng, SeededRng};
use ozone_iam::session::SessionClaims;
use ozone_proto::om::v1::UserChange::{DeleteUser, ResumeUser, SuspendUser};
use ozone_proto::om::v1::{self as om, om_request::Op, om_response::Op as Reply};
use ozone_rpc::pki::CertificateRole;
use ozone_rpc::session::{Peer, PeerCredential, UserCredential, UserMethod};

use super::authentication_test::credential;
use super::authorization_test::certified;
use super::policy_test::{Lake, lake, statement};
use super::service_test::{ServiceFixture, client};

const KEYS: [&str; 3] = ["bob", "K1", "K2"];

/// A credential, the key from which it has come, and whether that key has ended since.
struct Issued {
    credential: UserCredential,
    key: &'static str,
    has_ended: bool,
}

impl ServiceFixture {
    pub(super) async fn connect(&self, credential: &UserCredential) -> Option<Peer> {
        let user = Arc::new(self.verify_from(credential, 1).await.ok()?);
        Some(Peer { credential: PeerCredential::User(user.clone()), ..client(9, &user.name) })
    }

    pub(super) async fn token_from(&self, peer: &Peer) -> Option<UserCredential> {
        let Ok(Reply::DelegationToken(token)) = self.call_from(peer, Op::IssueToken(Default::default())).await else {
            return None;
        };
        Some(credential(UserMethod::DelegationToken, token.identifier, token.password))
    }
}

fn put_key(access_key: &str, secret: &str) -> Op {
    let (user, access_key, secret_key) = ("bob".into(), access_key.into(), secret.into());
    Op::PutAccessKey(om::PutAccessKey { user, access_key, secret_key, ..Default::default() })
}

fn revoke(access_key: &str) -> Op {
    Op::RevokeSecret(om::RevokeSecret { user: "bob".into(), access_key: access_key.into() })
}

#[tokio::test]
async fn a_credential_works_exactly_until_its_key_ends() {
    for seed in 0..8 {
        let (lake, random) = (Lake::without_bucket(true), SeededRng::new(seed));
        let below = |bound: usize| (random.next_u64() % bound as u64) as usize;
        let (mut issued, mut connections, mut is_suspended) = (Vec::<Issued>::new(), Vec::new(), false);
        for step in 0..60 {
            lake.0.clock.advance(1);
            let key = KEYS[below(KEYS.len())];
            let has_key = |name: &str| issued.iter().any(|it| !it.has_ended && (name.is_empty() || it.key == name));
            let (mut new, mut ended) = (None, None);
            match below(12) {
                0..3 => {
                    let secret = format!("secret-of-step-{step}");
                    lake.run("root", put_key(key, &secret)).await.unwrap();
                    (new, ended) = (Some((credential(UserMethod::AccessKey, key, secret), key, false)), Some(key));
                }
                3 => {
                    let key = if below(3) == 0 { "" } else { key };
                    assert_eq!(lake.run("root", revoke(key)).await.is_ok(), has_key(key), "seed {seed}");
                    ended = Some(key);
                }
                4 => {
                    let changes = [DeleteUser, SuspendUser, ResumeUser, ResumeUser];
                    let change = changes[below(changes.len())];
                    lake.change_user("bob", change).await;
                    if change == DeleteUser {
                        lake.change_user("bob", ResumeUser).await;
                        ended = Some("");
                    }
                    let has_changed = is_suspended != (change == SuspendUser);
                    for it in issued.iter_mut().filter(|it| it.credential.method != UserMethod::AccessKey) {
                        it.has_ended |= has_changed;
                    }
                    is_suspended = change == SuspendUser;
                }
                5..7 if !issued.is_empty() => {
                    let parent = &issued[below(issued.len())];
                    let claims = SessionClaims { user: "bob".into(), ..Default::default() };
                    new = (parent.credential.method == UserMethod::AccessKey)
                        .then(|| (lake.0.new_session(Some(&parent.credential), claims), parent.key, parent.has_ended));
                }
                // A connection outlives its credential for a moment.
                _ if !connections.is_empty() => {
                    let (index, peer): &(usize, Peer) = &connections[below(connections.len())];
                    let parent = &issued[*index];
                    let token = lake.0.token_from(peer).await;
                    let is_usable = parent.credential.method == UserMethod::AccessKey && !parent.has_ended;
                    assert_eq!(token.is_some(), is_usable && !is_suspended, "seed {seed}, step {step}");
                    new = token.map(|token| (token, parent.key, false));
                }
                _ => {}
            }
            for it in &mut issued {
                it.has_ended |= ended.is_some_and(|key| key.is_empty() || key == it.key);
            }
            issued.extend(new.map(|(credential, key, has_ended)| Issued { credential, key, has_ended }));
            for (index, it) in issued.iter().enumerate() {
                let peer = lake.0.connect(&it.credential).await;
                assert_eq!(peer.is_some(), !it.has_ended && !is_suspended, "seed {seed}, step {step}, {index}");
                connections.extend(peer.filter(|_| index + 1 == issued.len()).map(|peer| (index, peer)));
            }
        }
        lake.0.check_invariants();
    }
}

#[tokio::test]
async fn a_token_outlasts_the_expiry_of_its_key_and_the_keys_that_it_has_not_come_from() {
    let lake = Lake::without_bucket(true);
    let key = lake.0.new_key("bob", "first-secret").await;
    let of_key = lake.0.token_from(&lake.0.connect(&key).await.unwrap()).await.unwrap();
    let of_ticket = lake.0.token_from(&client(1, "bob")).await.unwrap();
    let expires_ms = lake.0.om.shared.now_ms() + 1000;
    let expiry = om::SetKeyExpiry { user: "bob".into(), access_key: "bob".into(), expires_ms };
    lake.run("root", Op::SetKeyExpiry(expiry)).await.unwrap();
    lake.0.clock.advance(1000);
    let works = async |credential| lake.0.connect(credential).await.is_some();
    assert_eq!([works(&key).await, works(&of_key).await], [false, true]);
    lake.run("root", revoke("")).await.unwrap();
    assert_eq!([works(&of_key).await, works(&of_ticket).await], [false, true]);
}

#[tokio::test]
async fn no_login_returns_when_a_suspended_or_deleted_user_is_resumed() {
    let lake = Lake::without_bucket(true);
    let log_in = || {
        let (federated_user, issued_ms) = ("oidc:bob".into(), lake.0.om.shared.now_ms());
        lake.0.new_session(None, SessionClaims { federated_user, issued_ms, ..Default::default() })
    };
    let works = async |credential: &UserCredential| lake.0.connect(credential).await.is_some();
    for change in [SuspendUser, DeleteUser, SuspendUser] {
        let token = lake.0.token_from(&client(1, "bob")).await.unwrap();
        let admin = certified(CertificateRole::Admin, "eve");
        let request = om::OmRequest { op: Some(Op::IssueToken(Default::default())), ..Default::default() };
        let issued = lake.0.call_as(admin, lake.0.sequence(), "ann", request).await;
        let Ok(Reply::DelegationToken(issued)) = issued else { panic!("{issued:?}") };
        let as_another = credential(UserMethod::DelegationToken, issued.identifier, issued.password);
        for (user, credential) in [("oidc:bob", &log_in()), ("bob", &token), ("eve", &as_another)] {
            assert!(works(credential).await, "{user} {change:?}");
            for step in [change, ResumeUser] {
                lake.change_user(user, step).await;
                assert!(!works(credential).await, "{user} {change:?} {step:?}");
            }
        }
    }
}

#[tokio::test]
async fn no_declaration_brings_back_a_revoked_secret() {
    let set = Op::SetSecret(om::SetSecret { user: "bob".into(), secret_key: "a-chosen-secret".into() });
    let delete = Op::ChangeUser(om::ChangeUser { user: "bob".into(), change: DeleteUser.into() });
    for end in [revoke(""), revoke("bob"), set, delete] {
        let lake = Lake::without_bucket(true);
        // A declaration can return to a secret that only another declaration has replaced.
        for secret in ["leaked-secret", "other-secret", "leaked-secret"] {
            lake.0.clock.advance(1);
            lake.run("root", put_key("bob", secret)).await.unwrap();
        }
        lake.run("root", end.clone()).await.unwrap();
        lake.change_user("bob", ResumeUser).await;
        for _ in 0..2 {
            lake.0.clock.advance(1);
            let error = lake.run("root", put_key("bob", "leaked-secret")).await.unwrap_err();
            assert!(error.message.contains("was revoked; declare a new secret"), "{end:?}: {error}");
            lake.run("root", put_key("bob", "another-secret")).await.unwrap();
        }
    }
}

#[tokio::test]
async fn no_command_creates_a_deleted_user_until_the_name_is_resumed() {
    let tenant = || Op::CreateVolume(om::CreateVolume { volume: "acme".into(), tenant: true, ..Default::default() });
    let assign = om::ChangeTenantUser {
        tenant: "acme".into(),
        user: "bob".into(),
        change: om::TenantUserChange::AssignUser.into(),
        ..Default::default()
    };
    for create in [
        Op::GetSecret(om::GetSecret { user: "bob".into(), create: true, another: false }),
        Op::GetSecret(om::GetSecret { user: "bob".into(), create: true, another: true }),
        Op::SetSecret(om::SetSecret { user: "bob".into(), secret_key: "a-chosen-secret".into() }),
        put_key("K1", "a-chosen-secret"),
        Op::ChangeTenantUser(assign),
        Op::ChangeIdentity(om::ChangeIdentity {
            name: "dev".into(),
            group: true,
            change: om::IdentityChange::AddUser.into(),
            what: "bob".into(),
        }),
    ] {
        let cluster = Lake::new(true).await;
        let address = lake().map(|lake| om::BucketAddress { bucket: "his".into(), ..lake });
        let bucket = Op::CreateBucket(om::CreateBucket { address, owner: "bob".into(), ..Default::default() });
        cluster.expect("root", [(tenant(), true), (bucket, true)]).await;
        cluster.bucket_policy(vec![statement("Allow", "GetObject", "lake/*")]).await;
        for change in [DeleteUser, SuspendUser] {
            cluster.change_user("bob", change).await;
            let error = cluster.run("root", create.clone()).await.unwrap_err();
            assert_eq!(error.code, ErrorCode::EntityInUse, "{create:?}");
            assert!(error.message.contains("the bucket `/s3v/his`, rules of `/s3v/lake`, any file"), "{error}");
        }
        cluster.change_user("bob", ResumeUser).await;
        cluster.run("root", create).await.unwrap();
    }
}
