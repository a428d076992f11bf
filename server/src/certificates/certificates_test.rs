//! Tests of certificate directories, and of what a role accepts at startup without an SCM.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;

use ozone_client::proto::scm::v1::{KeyVersion, Trust};
use ozone_common::env::{Env, ManualClock};
use ozone_common::id::ClusterId;
use ozone_common::keyring::{KeyRing, Purpose};
use ozone_common::peer::{ClusterSecret, save_secret, write_private};
use ozone_rpc::Credentials;
use ozone_rpc::pki::{BACKDATE_MS, Fingerprint, JoinToken};
use tempfile::TempDir;

use super::directory::Directory;
use super::{Holder, Issuer, STARTUP_TIMEOUT, TokenSource, trust};
use crate::{Role, Settings, load_credentials};

const ROLES: [Role; 6] = [Role::Scm(1), Role::Om(1), Role::Datanode(1), Role::S3g, Role::Httpfs, Role::Console];
const START_MS: u64 = 1_800_000_000_000;
const DAY_MS: u64 = 24 * 3_600_000;

fn secret() -> ClusterSecret {
    ClusterSecret::new(ClusterId::from_bytes([1; 16]), [7; 32])
}

fn env_at(now_ms: u64) -> Env {
    Env { clock: Arc::new(ManualClock::at(now_ms)), ..Env::system() }
}

/// A migrated cluster with a directory for each role. Its old secret file is still in place.
struct Fixture {
    root: TempDir,
    settings: Settings,
}

impl Fixture {
    fn new() -> Self {
        let (root, mut settings) = (tempfile::tempdir().unwrap(), Settings::default());
        settings.cluster.secret_file = root.path().join("cluster.secret");
        save_secret(&settings.cluster.secret_file, &secret()).unwrap();
        settings.use_certificates(root.path().to_owned());
        let holders = ROLES.map(|role| {
            let directory = settings.certificate_directory(role).unwrap();
            Holder { directory, role: role.certificate_role(), id: role.to_string() }
        });
        Issuer::generate(Some(&secret()), &env_at(START_MS)).unwrap().create(&holders, &settings.scm).unwrap();
        Self { root, settings }
    }

    fn directory(&self, name: &str) -> Directory {
        Directory::new(&self.root.path().join(name), &Env::system())
    }

    /// Makes this a host without the root's key.
    fn remove_scm(&self) {
        Env::system().disk.remove_dir_all(&self.root.path().join("scm")).unwrap();
    }

    async fn load(&self, role: Role, now_ms: u64) -> Result<Credentials, String> {
        load_credentials(role, &self.settings, None, &env_at(now_ms)).await.map_err(|error| error.to_string())
    }
}

#[tokio::test]
async fn migration_gives_each_role_its_own_keys_and_keeps_only_the_derived_data_keys() {
    let (fixture, derived) = (Fixture::new(), KeyRing::from_secret(&secret()));
    for role in ROLES {
        let credentials = fixture.load(role, START_MS).await.unwrap();
        assert_eq!((credentials.cluster, credentials.secret().is_some()), (secret().cluster, false));
        for purpose in Purpose::ALL {
            let (keys, old) = (credentials.keys().all(purpose), derived.current(purpose).unwrap());
            let is_held = role.certificate_role().key_purposes().contains(&purpose);
            assert_eq!(!keys.is_empty(), is_held, "{role} {purpose}");
            assert!(keys.first().is_none_or(|current| current.bytes() != old.bytes()), "{role} {purpose}");
            let has_old = keys.iter().any(|key| key.id == 0 && key.bytes() == old.bytes());
            assert_eq!(has_old, is_held && purpose.protects_stored_data(), "{role} {purpose}");
        }
        let (_, trust) = fixture.directory(role.command()).trust().unwrap().unwrap();
        assert_eq!(trust.seed.is_some(), role == Role::Scm(1), "only an SCM may have the root's key");
    }
}

#[tokio::test]
async fn missing_damaged_or_misplaced_files_never_select_the_secret() {
    type Damage = fn(&Path);
    fn copy(root: &Path, from: &str, to: &str) {
        std::fs::copy(root.join(from), root.join(to)).unwrap();
    }
    let cases: [(Damage, &str); 7] = [
        (|root| Env::system().disk.remove_dir_all(&root.join("om")).unwrap(), "has no certificate; run `ozone admin"),
        (|root| Env::system().disk.remove_file(&root.join("om/ca.pem")).unwrap(), "failed to read certificates"),
        (|root| copy(root, "om/ca.pem", "om/trust"), "trust`: the file is corrupt"),
        (|root| copy(root, "om/trust", "om/identity.pem"), "identity.pem`: "),
        (|root| copy(root, "datanode/identity.pem", "om/identity.pem"), "is for the role datanode, not om"),
        (
            |root| std::fs::set_permissions(root.join("om/identity.pem"), PermissionsExt::from_mode(0o644)).unwrap(),
            "other users can access it",
        ),
        (
            |root| {
                let other = ClusterId::from_bytes([2; 16]);
                Directory::new(&root.join("om"), &Env::system()).save_trust(other, &Trust::default()).unwrap();
            },
            "the certificate is for cluster",
        ),
    ];
    for (damage, cause) in cases {
        let fixture = Fixture::new();
        damage(fixture.root.path());
        let error = fixture.load(Role::Om(1), START_MS).await.unwrap_err();
        assert!(error.contains(cause), "{cause}: {error}");
    }
}

#[tokio::test]
async fn roles_of_a_manager_start_at_any_time_and_keep_their_ids() {
    let (fixture, spent_token) = (Fixture::new(), TokenSource::Text("o3join-truncated".into()));
    for (days, token) in [(40, None), (0, None), (-400, Some(&spent_token)), (0, None), (365, Some(&spent_token))] {
        let now_ms = START_MS.saturating_add_signed(days * DAY_MS as i64);
        for role in ROLES.into_iter().rev() {
            let credentials = load_credentials(role, &fixture.settings, token, &env_at(now_ms)).await.unwrap();
            let stored = fixture.directory(role.command()).identity().unwrap().unwrap();
            assert_eq!(credentials.tls().unwrap().chain(), stored.chain());
            assert_eq!(
                (stored.certificate().not_after_ms, stored.subject.id),
                (now_ms + 30 * DAY_MS, role.to_string())
            );
        }
    }
    let error = fixture.load(Role::Om(1), START_MS + 4000 * DAY_MS).await.unwrap_err();
    assert!(error.contains("the root certificate expired at 2037") && error.contains("the clock says"), "{error}");
}

#[tokio::test]
async fn manager_issues_no_certificate_for_a_revoked_id_or_another_cluster() {
    let fixture = Fixture::new();
    let (cluster, mut trust) = fixture.directory("scm").trust().unwrap().unwrap();
    trust.seed.as_mut().unwrap().revoked.push("om".into());
    let before = fixture.directory("om").identity().unwrap();
    for (cluster, cause) in [(cluster, "has been revoked"), (ClusterId::from_bytes([2; 16]), "expired at")] {
        fixture.directory("scm").save_trust(cluster, &trust).unwrap();
        let error = fixture.load(Role::Om(1), START_MS + 40 * DAY_MS).await.unwrap_err();
        assert!(error.contains(cause), "{error}");
        assert_eq!(fixture.directory("om").identity().unwrap(), before);
    }
}

#[tokio::test]
async fn role_without_the_roots_key_needs_a_token_for_an_invalid_certificate() {
    let fixture = Fixture::new();
    fixture.remove_scm();
    let lifetime_ms = fixture.settings.scm.certificate_lifetime.as_millis();
    let (end_ms, before) = (START_MS + lifetime_ms, fixture.directory("om").identity().unwrap().unwrap());
    assert!(!before.is_due(START_MS + lifetime_ms / 3 - 1) && before.is_due(START_MS + lifetime_ms / 3));
    let token = TokenSource::Text("o3join-truncated".into());
    for (valid_ms, invalid_ms, cause) in [
        (end_ms, end_ms + 1, "expired at 2027-02-14"),
        (START_MS - BACKDATE_MS, START_MS - BACKDATE_MS - 1, "is not valid before 2027-01-15"),
    ] {
        let error = fixture.load(Role::Om(1), invalid_ms).await.unwrap_err();
        assert!([cause, "correct the clock", "--join-token"].iter().all(|part| error.contains(part)), "{error}");
        let joined = load_credentials(Role::Om(1), &fixture.settings, Some(&token), &env_at(invalid_ms)).await;
        assert!(joined.unwrap_err().to_string().contains("invalid join token"));
        fixture.load(Role::Om(1), valid_ms).await.unwrap();
    }
    assert_eq!(fixture.directory("om").identity().unwrap().unwrap(), before);
}

#[tokio::test]
async fn role_uses_its_previous_certificate_only_while_the_latest_is_not_valid_yet() {
    let (fixture, ahead_ms) = (Fixture::new(), START_MS + 15 * DAY_MS);
    let issuer = Issuer::load([fixture.directory("scm").path()], &env_at(ahead_ms)).unwrap().unwrap();
    fixture.remove_scm();
    let directory = fixture.directory("om");
    let previous = directory.identity().unwrap().unwrap();
    let issue = |id| issuer.issue(previous.subject.role, id, &fixture.settings.scm).unwrap();
    let renewed = issue("om");
    directory.save_renewal(&previous, &renewed).unwrap();
    for (now_ms, expected) in [(START_MS, &previous), (ahead_ms, &renewed)] {
        assert_eq!(fixture.load(Role::Om(1), now_ms).await.unwrap().tls().unwrap().chain(), expected.chain());
    }
    assert!(fixture.load(Role::Om(1), ahead_ms + 31 * DAY_MS).await.unwrap_err().contains("expired at"));
    directory.save_identity(&issue("joined-again")).unwrap();
    assert!(fixture.load(Role::Om(1), START_MS).await.unwrap_err().contains("is not valid before"));
}

#[tokio::test(start_paused = true)]
async fn role_without_a_certificate_or_keys_gives_up_on_an_unreachable_scm() {
    let (mut fixture, env) = (Fixture::new(), env_at(START_MS));
    // A socket that is bound but does not listen refuses connections.
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = socket.local_addr().unwrap().to_string();
    fixture.settings.om.scm_addresses = vec![address.clone()];
    let token = JoinToken { root: Fingerprint([1; 32]), secret: [2; 32] }.expose();
    let file = fixture.root.path().join("token");
    let source = TokenSource::File(file.clone());
    write_private(&file, format!("{token:4096}").as_bytes()).unwrap();
    for (lost, cause) in [("om/trust", "failed to get the role's keys"), ("om/identity.pem", "failed to join")] {
        env.disk.remove_file(&fixture.root.path().join(lost)).unwrap();
        let started = tokio::time::Instant::now();
        let error =
            load_credentials(Role::Om(1), &fixture.settings, Some(&source), &env).await.unwrap_err().to_string();
        assert!(error.contains(cause) && error.contains(&address), "{error}");
        assert!(started.elapsed() >= STARTUP_TIMEOUT, "{error}");
    }
    write_private(&file, format!("{token:4097}").as_bytes()).unwrap();
    let error = load_credentials(Role::Om(1), &fixture.settings, Some(&source), &env).await.unwrap_err().to_string();
    assert!(error.contains("too large"), "{error}");
}

#[test]
fn join_key_is_reused_until_the_join_completes() {
    let fixture = Fixture::new();
    let (directory, om) = (fixture.directory("new"), fixture.directory("om"));
    let key = directory.join_key().unwrap();
    assert_eq!(directory.join_key().unwrap(), key);
    directory.finish_join(&om.roots().unwrap()[0].to_pem(), &om.identity().unwrap().unwrap()).unwrap();
    assert_ne!(directory.join_key().unwrap(), key);
}

fn key(purpose: Purpose, id: u8, current: bool) -> KeyVersion {
    KeyVersion { purpose: purpose.name().into(), id: id.into(), secret: vec![id; 32].into(), current }
}

#[test]
fn trust_file_matches_its_description_and_detects_every_changed_byte() {
    let stored = (secret().cluster, Trust { version: 5, revoked: vec!["dn1".into()], ..Trust::default() });
    let text = trust::encode(stored.0, &stored.1);
    let page = include_str!("../../../docs/internals/formats/certificate-directory.md");
    assert!(page.contains(&text), "{text}");
    assert_eq!(trust::decode(&text).unwrap(), stored);
    for position in 0..text.len() - 1 {
        let mut changed = text.clone().into_bytes();
        changed[position] ^= 1;
        assert!(trust::decode(&String::from_utf8(changed).unwrap()).is_err(), "{position}");
        assert!(trust::decode(&text[..position]).is_err(), "{position}");
    }
}

#[test]
fn keys_of_stored_data_survive_a_second_migration() {
    let [old, mut new] = [(); 2].map(|()| Fixture::new().directory("om").trust().unwrap().unwrap().1);
    let (ring, purpose) = (KeyRing::default(), Purpose::ObjectEncryption);
    trust::update_ring(&ring, &old.keys).unwrap();
    let first = ring.current(purpose).unwrap();
    trust::keep_data_keys(&mut new, &old);
    let restarted = KeyRing::default();
    trust::update_ring(&restarted, &new.keys).unwrap();
    assert_eq!(restarted.get(purpose, first.id).unwrap().bytes(), first.bytes());
}

#[test]
fn keys_of_stored_data_survive_an_scm_that_has_lost_them() {
    for purpose in Purpose::ALL {
        let old = Trust { keys: vec![key(purpose, 1, false), key(purpose, 2, true)], ..Trust::default() };
        let mut new = Trust { keys: vec![key(purpose, 1, true)], ..Trust::default() };
        trust::keep_data_keys(&mut new, &old);
        let restarted = KeyRing::default();
        trust::update_ring(&restarted, &new.keys).unwrap();
        assert_eq!(restarted.current(purpose).unwrap().id, 1);
        assert_eq!(restarted.get(purpose, 2).is_ok(), purpose.protects_stored_data(), "{purpose}");
    }
}
