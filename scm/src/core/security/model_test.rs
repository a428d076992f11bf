//! Runs random changes against the security state, and checks its invariants after each one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ozone_common::ErrorCode;
use ozone_common::env::mem_disk::MemDisk;
use ozone_kvstore::Store;
use ozone_kvstore::mem::MemStore;
use proptest::prelude::*;

use super::holders::{EXPIRED_RETENTION_MS, HOLDERS_MAX, REVOCATIONS_MAX, TOKEN_TTL_MAX_MS, TOKENS_MAX};
use super::rotation::{KEYS_MAX, ROOTS_MAX, Retire, dependents};
use super::*;
use crate::tables::TABLES;
use crate::tables::security::{Holder, NamedRow, Revocation, Stage};

const LIFETIME_MS: u64 = 1000;
const PURPOSES: [&str; 2] = ["token", "stored"];

struct Fixture {
    store: MemStore,
    now_ms: u64,
}

fn key(purpose: &str, id: u32) -> KeyVersion {
    let (permanent, stage) = (purpose == "stored", Stage::Active.into());
    KeyVersion { purpose: purpose.into(), id, permanent, stage, ..KeyVersion::default() }
}

fn root(n: u32) -> Root {
    Root { fingerprint: format!("root{n}"), private_key: "key".into(), stage: Stage::Active.into(), ..Root::default() }
}

impl Fixture {
    fn new() -> Self {
        let fixture = Self { store: MemStore::new(Arc::new(MemDisk::new()), &TABLES), now_ms: 1 };
        let seed = Seed { roots: vec![root(0)], keys: PURPOSES.map(|name| key(name, 0)).into(), ..Seed::default() };
        fixture.run(SecurityChange::Import(seed)).unwrap();
        fixture
    }

    fn run(&self, change: SecurityChange) -> Result<(), Error> {
        self.store.write(&rows(&self.store, self.now_ms, change)?).unwrap();
        Ok(())
    }

    fn mark_restored(&self) {
        let mut batch = Batch::new();
        crate::mark_restored(&self.store, &mut batch).unwrap();
        self.store.write(&batch).unwrap();
    }

    fn secrets(&self) -> Secrets {
        Secrets::read(&self.store).unwrap()
    }

    fn active_root(&self) -> String {
        self.secrets().root(Stage::Active).unwrap().fingerprint.clone()
    }

    fn enrollee(&self, id: &str, key: u8) -> Enrollee {
        let certificate = Issued {
            pem: String::new(),
            root: self.active_root(),
            public_key: vec![key].into(),
            not_before_ms: self.now_ms,
            not_after_ms: self.now_ms + LIFETIME_MS,
        };
        Enrollee { id: id.into(), role: "admin".into(), certificate }
    }

    fn create_token(&self, n: u8, uses: u32) -> Result<(), Error> {
        let (role, expires_ms, root) = ("admin".into(), self.now_ms + LIFETIME_MS, self.active_root());
        let token = Token { hash: vec![n; 32].into(), role, expires_ms, uses, root, ..Token::default() };
        self.run(SecurityChange::CreateToken(token))
    }

    fn join(&self, token: u8, id: &str, key: u8) -> Result<(), Error> {
        self.run(SecurityChange::Enroll { enrollee: self.enrollee(id, key), token_hash: Some(vec![token; 32].into()) })
    }

    fn revoke(&self, id: &str, by: &str, keys: Vec<KeyVersion>) -> Result<(), Error> {
        let revoke = Revoke { id: id.into(), role: "admin".into(), by: by.into(), quorum: None, keys, root: None };
        self.run(SecurityChange::Revoke(Box::new(revoke)))
    }

    /// Stores `count` rows without checking a limit.
    fn fill<R: NamedRow>(&self, count: usize) {
        let mut batch = Batch::new();
        (0..count).for_each(|n| R::default().put(&mut batch, &format!("filler{n}")));
        self.store.write(&batch).unwrap();
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]
    #[test]
    fn random_changes_keep_the_invariants(steps in prop::collection::vec((0..13u8, 0..4usize, 0..4usize), 0..80)) {
        let ids = ["a", "b", "c", "d"];
        let mut fixture = Fixture::new();
        // The certificate that each holder uses, the keys that have encrypted data, and the joins of each token.
        let (mut in_use, mut encrypting, mut joins) = (BTreeMap::new(), BTreeSet::new(), BTreeMap::new());
        let mut token = 0;
        for (n, (step, first, second)) in (1u32..).zip(steps) {
            fixture.now_ms += 1;
            let (id, purpose, before) = (ids[first], PURPOSES[second % 2], fixture.secrets());
            let (version, revoked) = (security::version(&fixture.store)?, Revocation::all(&fixture.store)?);
            let enrollee = fixture.enrollee(id, n as u8);
            let outcome = match step {
                0 => fixture.create_token(n as u8, 2).inspect(|()| token = n as u8),
                1 | 2 => fixture.join(token, id, n as u8).inspect(|()| {
                    *joins.entry(token).or_insert(0) += 1;
                    in_use.insert(id, enrollee.certificate.clone());
                }),
                // The response to a renewal is lost if `second` is 0.
                3 if in_use.get(id).is_some_and(|used| used.not_after_ms > fixture.now_ms) => {
                    let renewed = fixture.run(SecurityChange::Renew(enrollee.clone()));
                    if renewed.is_ok() && second != 0 {
                        in_use.insert(id, enrollee.certificate.clone());
                        fixture.run(SecurityChange::Report(enrollee))?;
                    }
                    renewed
                }
                4 if n % 3 == 0 => fixture.revoke(id, ids[second], PURPOSES.map(|name| key(name, n)).into()),
                5 => fixture.run(SecurityChange::PublishKeys(vec![key(purpose, n)])),
                6 => {
                    let id = before.key(purpose, Stage::Pending).map_or(0, |key| key.id);
                    fixture.run(SecurityChange::ActivateKey { purpose: purpose.into(), id })
                }
                7 => fixture.run(SecurityChange::DropKeys((0..n).map(|id| (purpose.into(), id)).collect())),
                8 => fixture.run(SecurityChange::PublishRoot { root: root(n), signed_by: fixture.active_root() }),
                9 => fixture.run(SecurityChange::ActivateRoot(before.roots.last().unwrap().fingerprint.clone())),
                10 => fixture.run(SecurityChange::RetireRoots(if second == 0 { Retire::All } else { Retire::Unused })),
                _ => {
                    fixture.now_ms += [0, LIFETIME_MS / 3, LIFETIME_MS / 2, EXPIRED_RETENTION_MS][second];
                    fixture.run(SecurityChange::Prune)
                }
            };

            let (after, now_revoked) = (fixture.secrets(), Revocation::all(&fixture.store)?);
            let has_changed = after != before || now_revoked != revoked;
            prop_assert!(outcome.is_ok() || !has_changed);
            prop_assert_eq!(security::version(&fixture.store)? > version, has_changed);
            prop_assert!(now_revoked.len() < ids.len(), "an admin remains");
            prop_assert!(joins.values().all(|count| *count <= 2));
            let mut stages = vec![after.roots.iter().map(Root::stage).collect::<Vec<_>>()];
            for purpose in PURPOSES {
                stages.push(after.keys.iter().filter(|key| key.purpose == purpose).map(KeyVersion::stage).collect());
            }
            for stages in stages {
                let count = |stage| stages.iter().filter(|other| **other == stage).count();
                prop_assert!(count(Stage::Active) == 1 && count(Stage::Pending) <= 1, "{:?}", after);
            }
            for root in &after.roots {
                prop_assert_eq!(root.private_key.is_empty(), root.stage() == Stage::Replaced);
            }
            encrypting.insert(after.key("stored", Stage::Active).unwrap().id);
            prop_assert!(encrypting.iter().all(|id| after.keys.iter().any(|key| key.permanent && key.id == *id)));
            for (id, used) in &in_use {
                let is_valid = used.not_after_ms > fixture.now_ms && Revocation::get(&fixture.store, id)?.is_none();
                prop_assert!(!is_valid || after.trusts(used), "the root of `{}` was retired", id);
            }
        }
    }
}

#[test]
fn expiry_ends_a_token_and_frees_an_id() {
    let mut fixture = Fixture::new();
    fixture.create_token(1, 9).unwrap();
    fixture.join(1, "a", 1).unwrap();
    fixture.now_ms += LIFETIME_MS - 1;
    assert_eq!(fixture.join(1, "a", 2).unwrap_err().code, ErrorCode::EntityInUse);
    fixture.now_ms += 1;
    fixture.run(SecurityChange::Prune).unwrap();
    assert!(fixture.join(1, "a", 2).unwrap_err().message.contains("has expired;"));
    assert!(dependents(&fixture.store, &root(0), fixture.now_ms).unwrap().is_empty());
    fixture.create_token(2, 1).unwrap();
    fixture.join(2, "a", 2).unwrap();

    fixture.now_ms += LIFETIME_MS + EXPIRED_RETENTION_MS;
    fixture.run(SecurityChange::Prune).unwrap();
    assert_eq!((Holder::count(&fixture.store).unwrap(), Token::count(&fixture.store).unwrap()), (0, 0));
}

#[test]
fn clock_that_was_ahead_leaves_no_key_token_or_certificate_in_the_future() {
    let mut fixture = Fixture::new();
    let true_ms = fixture.now_ms;
    fixture.create_token(1, 9).unwrap();
    fixture.now_ms += TOKEN_TTL_MAX_MS + BACKDATE_MS;
    fixture.create_token(2, 9).unwrap();
    for id in ["a", "b"] {
        fixture.join(2, id, 1).unwrap();
    }
    fixture.run(SecurityChange::PublishKeys(vec![key("token", 1)])).unwrap();
    fixture.run(SecurityChange::ActivateKey { purpose: "token".into(), id: 1 }).unwrap();
    fixture.run(SecurityChange::PublishRoot { root: root(1), signed_by: fixture.active_root() }).unwrap();

    fixture.now_ms = true_ms;
    fixture.run(SecurityChange::Rewind).unwrap();
    assert!(rows(&fixture.store, true_ms, SecurityChange::Rewind).unwrap().is_empty());
    let secrets = fixture.secrets();
    let times = secrets.keys.iter().map(|key| key.since_ms).chain(secrets.roots.iter().map(|root| root.since_ms));
    assert_eq!(times.collect::<Vec<_>>(), [true_ms; 5]);
    assert!(fixture.join(2, "c", 1).unwrap_err().message.contains("is unknown"));
    fixture.join(1, "a", 2).unwrap();
    fixture.run(SecurityChange::Report(fixture.enrollee("b", 2))).unwrap();
    for id in ["a", "b"] {
        assert_eq!(Holder::get(&fixture.store, id).unwrap().unwrap().latest, fixture.enrollee(id, 2).certificate);
        assert_eq!(fixture.join(1, id, 3).unwrap_err().code, ErrorCode::EntityInUse);
    }
}

#[test]
fn clock_that_is_ahead_retires_no_root_and_prunes_no_record() {
    let mut fixture = Fixture::new();
    fixture.create_token(1, 1).unwrap();
    fixture.join(1, "a", 1).unwrap();
    fixture.run(SecurityChange::PublishRoot { root: root(1), signed_by: fixture.active_root() }).unwrap();
    fixture.run(SecurityChange::ActivateRoot(root(1).fingerprint)).unwrap();
    let true_ms = fixture.now_ms;
    fixture.now_ms += 2 * EXPIRED_RETENTION_MS;
    for (expiry_ms, expected) in [(true_ms, (2, 1)), (fixture.now_ms, (1, 0))] {
        for change in [SecurityChange::Prune, SecurityChange::RetireRoots(Retire::Unused)] {
            fixture.run(SecurityChange::AsOf { expiry_ms, change: Box::new(change) }).unwrap();
        }
        assert_eq!((fixture.secrets().roots.len(), Holder::count(&fixture.store).unwrap()), expected);
    }
}

#[test]
fn second_import_adds_no_generated_keys() {
    let fixture = Fixture::new();
    let before = fixture.secrets();
    let seed = Seed { defaults: PURPOSES.map(|name| key(name, 1)).into(), ..Seed::default() };
    fixture.run(SecurityChange::Import(seed)).unwrap();
    assert_eq!(fixture.secrets(), before);
}

#[test]
fn restored_tables_keep_a_pending_data_key_and_replace_the_keys_of_a_revoked_node() {
    // The backup was made while the keys 1 were pending. They became active, and then a node was revoked.
    let fixture = Fixture::new();
    let keys = |id| Vec::from(PURPOSES.map(|name| key(name, id)));
    fixture.run(SecurityChange::PublishKeys(keys(1))).unwrap();
    for new in [2, 3] {
        let seed = Seed { keys: keys(1), defaults: keys(new), revoked: vec!["a".into()], ..Seed::default() };
        fixture.run(SecurityChange::Import(seed)).unwrap();
        let secrets = fixture.secrets();
        let stages = |purpose: &str| -> Vec<(u32, Stage)> {
            secrets.keys.iter().filter(|key| key.purpose == purpose).map(|key| (key.id, key.stage())).collect()
        };
        assert_eq!(stages("token"), [(0, Stage::Active), (2, Stage::Pending)]);
        assert_eq!(stages("stored"), [(0, Stage::Active), (1, Stage::Replaced), (2, Stage::Pending)]);
    }
}

#[test]
fn older_tables_follow_a_newer_seed_and_keep_their_data_keys() {
    use Stage::{Active, Pending, Replaced};
    let replaced = |purpose, id| KeyVersion { stage: Replaced.into(), ..key(purpose, id) };
    let rotated = vec![key("token", 1), replaced("stored", 0), key("stored", 1)];
    let diverged = vec![key("token", 1), key("stored", 1)];
    let interrupted = vec![key("token", 1), replaced("token", 2), key("stored", 0)];
    let followed = [(0, Replaced), (1, Active)];
    let cases: [(bool, _, &[_], &[_]); 6] = [
        (true, rotated.clone(), &[(1, Active)], &followed),
        (true, diverged.clone(), &[(1, Active)], &followed),
        (true, interrupted.clone(), &[(1, Active), (2, Replaced), (9, Pending)], &[(0, Active)]),
        // Without a restore, only its data keys can prove that a seed is newer.
        (false, rotated, &[(1, Active)], &followed),
        (false, diverged, &[(0, Active)], &[(0, Active), (1, Replaced)]),
        (false, interrupted, &[(0, Active)], &[(0, Active)]),
    ];
    for (is_restored, keys, token, stored) in cases {
        let fixture = Fixture::new();
        if is_restored {
            fixture.mark_restored();
        }
        let seed = Seed { keys, defaults: PURPOSES.map(|name| key(name, 9)).into(), ..Seed::default() };
        fixture.run(SecurityChange::Import(seed.clone())).unwrap();
        let secrets = fixture.secrets();
        let stages = |purpose: &str| -> Vec<(u32, Stage)> {
            secrets.keys.iter().filter(|key| key.purpose == purpose).map(|key| (key.id, key.stage())).collect()
        };
        assert_eq!((&stages("token")[..], &stages("stored")[..]), (token, stored), "{is_restored} {seed:?}");

        // The next leader has the same seed, which must not undo a later rotation.
        fixture.run(SecurityChange::PublishKeys(vec![key("token", 5)])).unwrap();
        fixture.run(SecurityChange::ActivateKey { purpose: "token".into(), id: 5 }).unwrap();
        assert!(rows(&fixture.store, fixture.now_ms, SecurityChange::Import(seed)).unwrap().is_empty());
    }
}

#[test]
fn restored_tables_trust_the_roots_of_the_seed_and_no_join_token() {
    let replaced = Root { stage: Stage::Replaced.into(), private_key: String::new(), is_untracked: true, ..root(0) };
    for roots in [vec![root(0)], vec![replaced, root(1)], vec![root(1)]] {
        let fixture = Fixture::new();
        fixture.create_token(1, 1).unwrap();
        fixture.mark_restored();
        fixture.run(SecurityChange::Import(Seed { roots: roots.clone(), ..Seed::default() })).unwrap();
        let found = fixture.secrets().roots.into_iter().map(|root| Root { since_ms: 0, version: 0, ..root });
        assert_eq!((found.collect::<Vec<_>>(), Token::count(&fixture.store).unwrap()), (roots, 0));
        assert!(!security::is_restored(&fixture.store).unwrap());
    }
}

#[test]
fn only_an_admin_retires_a_root_with_unknown_certificates() {
    let fixture = Fixture { store: MemStore::new(Arc::new(MemDisk::new()), &TABLES), now_ms: 1 };
    let replaced = Root { stage: Stage::Replaced.into(), is_untracked: true, ..root(0) };
    fixture.run(SecurityChange::Import(Seed { roots: vec![replaced, root(1)], ..Seed::default() })).unwrap();
    for (retire, remaining) in [(Retire::Unused, 2), (Retire::All, 1)] {
        fixture.run(SecurityChange::RetireRoots(retire)).unwrap();
        assert_eq!(fixture.secrets().roots.len(), remaining);
    }
}

#[test]
fn concurrent_revocations_keep_a_quorum() {
    let fixture = Fixture::new();
    let revoke = |id: &str| {
        let quorum = Some((["s1", "s2", "s3"].map(str::to_owned).into(), 2));
        let revoke = Revoke { id: id.into(), role: "scm".into(), by: "a".into(), quorum, keys: Vec::new(), root: None };
        fixture.run(SecurityChange::Revoke(Box::new(revoke)))
    };
    revoke("s1").unwrap();
    assert!(revoke("s2").unwrap_err().message.contains("would leave 1 running SCMs"));
}

#[test]
fn enforces_limits() {
    let fixture = Fixture::new();
    let assert_last = |change: &dyn Fn(u8) -> Result<(), Error>| {
        change(1).unwrap();
        assert_eq!(change(2).unwrap_err().code, ErrorCode::LimitExceeded);
    };
    let keys = (1..KEYS_MAX as u32 - 1).map(|id| key("stored", id)).collect();
    fixture.run(SecurityChange::Import(Seed { keys, ..Seed::default() })).unwrap();
    assert_last(&|n| fixture.run(SecurityChange::PublishKeys(vec![key("stored", 9000 + u32::from(n))])));
    fixture.fill::<Revocation>(REVOCATIONS_MAX - 1);
    assert_last(&|n| fixture.revoke(&n.to_string(), "a", vec![key("stored", 9900)]));
    fixture.fill::<Token>(TOKENS_MAX - 1);
    assert_last(&|n| fixture.create_token(n, 2));
    fixture.fill::<Holder>(HOLDERS_MAX - 1);
    assert_last(&|n| fixture.join(1, &format!("new{n}"), n));

    let rotate = |n: u32| {
        fixture.run(SecurityChange::PublishRoot { root: root(n), signed_by: fixture.active_root() })?;
        fixture.run(SecurityChange::ActivateRoot(root(n).fingerprint))
    };
    (1..ROOTS_MAX as u32 - 1).for_each(|n| rotate(n).unwrap());
    assert_last(&|n| rotate(100 + u32::from(n)));
}
