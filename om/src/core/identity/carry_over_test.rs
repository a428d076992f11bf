//! Tests that the restore of a backup keeps revocations.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use ozone_common::name::VolumeName;
use ozone_consensus::timeline::Mark;
use ozone_kvstore::{Batch, Read, Store};
use ozone_proto::om::v1::{self as om, om_response::Op};

use super::carry_over::{KeptRevoked, NewerState, RestoredBackup, mark_restored};
use super::declared_key::DeclaredKey;
use super::delegation::{self, RENEW_INTERVAL_MS, TokenChange};
use super::revocation;
use super::user_state::{self, UserChange};
use crate::core::Limits;
use crate::core::cluster_pair::definition::{self, Kind};
use crate::core::command::{Caller, Command, CommandRequest, IdentityChange, Quota, TenantChange};
use crate::core::invariants;
use crate::core::maintenance::time_repair::{self, Lifetimes};
use crate::core::test_support::CoreFixture;
use crate::tables::cluster_pair::{self, ClusterRow, SharedRow};
use crate::tables::identity::{self, IdentityKind};
use crate::tables::marks::{ScmMark, TIMELINE};
use crate::tables::revocation::{LEDGER, LedgerRow, PREFIX};
use crate::tables::secret::{self, OriginRow};
use crate::tables::{LAYOUT, LAYOUT_FLOOR, TABLES, encode, meta, restore};

const USERS: [&str; 2] = ["ann", "bob"];

#[derive(Clone)]
pub(super) struct Backup {
    rows: Batch,
    created_ms: u64,
    layout: u32,
    sequence: u64,
}

pub(super) struct Cluster {
    pub om: CoreFixture,
    /// The latest of the OM's marks that the other roles have seen.
    witnessed: Mark,
    /// The readable OMs that restores have replaced, the latest first.
    replaced: Vec<CoreFixture>,
}

impl Cluster {
    pub fn new(seed: u64, layout: u32) -> Self {
        let mut om = CoreFixture::new(seed);
        om.layout = layout;
        Self { om, witnessed: Mark::default(), replaced: Vec::new() }
    }

    fn run_as(&mut self, user: &str, key: OriginRow, command: Command) -> Option<Op> {
        self.om.now_ms += 1;
        let caller = Caller { user: user.into(), admin: user == "root", key, ..Caller::default() };
        let reply = self.om.run(CommandRequest { caller, acl_checks: Vec::new(), command }).ok();
        self.om.run(Command::Checkpoint { scm: ScmMark::default() }).unwrap();
        self.om.apply(0);
        self.witnessed = self.witnessed.later(TIMELINE.head(&self.om.store).unwrap());
        reply
    }

    pub fn run(&mut self, command: Command) -> Option<Op> {
        self.run_as("root", OriginRow::default(), command)
    }

    fn put_key(&mut self, user: &str, access_key: &str) -> Option<OriginRow> {
        let key = DeclaredKey { user: user.into(), access_key: access_key.into(), is_root: false };
        self.run(Command::PutAccessKey { key, secret_key: "a secret".into() })?;
        Some(OriginRow { access_key: access_key.into(), created_ms: self.om.now_ms, ..OriginRow::default() })
    }

    fn revoke(&mut self, user: &str, access_key: &str) {
        self.run(Command::RevokeSecret { user: user.into(), access_key: access_key.into() });
    }

    fn issue(&mut self, user: &str, origin: OriginRow, is_login: bool) -> Option<Bytes> {
        let (renewer, real_user, password) = (String::new(), String::new(), "pw".into());
        match self.run_as(user, origin, Command::Token(TokenChange::Issue { renewer, real_user, password, is_login })) {
            Some(Op::DelegationToken(token)) => Some(token.identifier),
            _ => None,
        }
    }

    fn cancel(&mut self, user: &str, identifier: &Bytes) {
        let request = om::CancelToken { identifier: identifier.clone(), password: "pw".into() };
        self.run_as(user, OriginRow::default(), Command::Token(TokenChange::Cancel(request)));
    }

    fn change(&mut self, user: &str, change: UserChange) {
        self.run(Command::ChangeUser { user: user.into(), change }).unwrap();
    }

    fn works(&self, credential: &OriginRow) -> bool {
        match credential.token.is_empty() {
            true => secret::get(&self.om.store, &credential.access_key)
                .unwrap()
                .is_some_and(|row| row.origin_ms() == credential.created_ms),
            false => delegation::find(&self.om.store, &credential.token, self.om.now_ms).is_ok(),
        }
    }

    fn suspended(&self) -> BTreeSet<&'static str> {
        USERS
            .into_iter()
            .filter(|user| user_state::require_active(&self.om.store, user, self.om.now_ms).is_err())
            .collect()
    }

    fn ledger(&self) -> LedgerRow {
        revocation::ledger(&self.om.store, self.om.now_ms).unwrap()
    }

    pub fn needs_review(&self) -> bool {
        self.ledger().needs_review
    }

    /// Checks that an OM whose upgrade is not finalized has only rows that the previous release knows.
    fn check_layout(&self) {
        let store = &self.om.store;
        if self.om.layout < LAYOUT {
            assert_eq!(store.scan_prefix(meta::TABLE, PREFIX, Bound::Unbounded).unwrap().count(), 0);
            assert_eq!(store.get(meta::TABLE, LEDGER).unwrap(), None);
            for (table, prefix) in [(meta::TABLE, crate::tables::revocation::SUSPENSIONS), (secret::REVOKED, &b""[..])]
            {
                assert_eq!(store.scan_prefix(table, prefix, Bound::Unbounded).unwrap().count(), 0);
            }
            assert!(restore::get(store).unwrap().is_none_or(|row| row.carried_sequence == 0));
            assert!(!USERS.iter().any(|user| identity::get(store, IdentityKind::User, user).unwrap().is_deleted()));
        }
    }

    pub fn back_up(&mut self) -> Backup {
        self.om.now_ms += 1;
        let mut rows = Batch::new();
        for (table, _) in TABLES {
            for entry in self.om.store.scan_prefix(*table, b"", Bound::Unbounded).unwrap() {
                let (key, value) = entry.unwrap();
                rows.put(*table, key, value);
            }
        }
        Backup { rows, created_ms: self.om.now_ms, layout: self.om.layout, sequence: self.om.sequence }
    }

    /// Replaces the OM's files, and returns the earlier OM.
    fn replace(&mut self, backup: &Backup) -> CoreFixture {
        let mut om = CoreFixture::new(self.om.sequence);
        om.store.write(&backup.rows).unwrap();
        (om.now_ms, om.layout, om.sequence) = (self.om.now_ms + 1, backup.layout, backup.sequence);
        std::mem::replace(&mut self.om, om)
    }

    pub fn restore(&mut self, backup: &Backup, is_readable: bool) -> KeptRevoked {
        let old = self.replace(backup);
        if is_readable {
            self.replaced.insert(0, old);
        }
        let states = self.replaced.iter().filter(|_| is_readable);
        let newer =
            Vec::from_iter(states.map(|it| NewerState { rows: &it.store, layout: it.layout, sequence: it.sequence }));
        let restored = RestoredBackup { id: "b", created_ms: backup.created_ms, layout: backup.layout };
        let mut batch = Batch::new();
        let kept = mark_restored(&self.om.store, &mut batch, restored, &newer, self.om.now_ms).unwrap();
        self.om.store.write(&batch).unwrap();
        assert_eq!(invariants::check(&self.om.store).unwrap(), Vec::<String>::new());
        assert_eq!(kept.review.is_some(), self.needs_review());
        self.check_layout();
        kept
    }

    pub fn accept(&mut self) {
        self.om.sequence = self.witnessed.sequence + 1000;
        self.run(Command::AcceptRollback { lost: self.witnessed, next_sequence: 0 }).unwrap();
    }
}

/// A key or a token. `presented` is what a connection with it tells the core.
struct Issued {
    user: &'static str,
    presented: OriginRow,
    parent: Option<usize>,
    is_revoked: bool,
}

/// What has happened, as an observer has noted it.
#[derive(Default)]
struct Model {
    issued: Vec<Issued>,
    /// The credentials that were issued in the history of the current metadata.
    known: BTreeSet<usize>,
}

impl Model {
    fn has_ended(&self, index: usize) -> bool {
        self.issued[index].is_revoked || self.issued[index].parent.is_some_and(|parent| self.has_ended(parent))
    }

    fn add(&mut self, user: &'static str, presented: OriginRow, parent: Option<usize>) {
        self.known.insert(self.issued.len());
        self.issued.push(Issued { user, presented, parent, is_revoked: false });
    }

    fn revoke(&mut self, selects: impl Fn(&Issued) -> bool) {
        for index in &self.known {
            let issued = &mut self.issued[*index];
            issued.is_revoked |= selects(issued);
        }
    }

    fn change(&mut self, cluster: &mut Cluster) {
        let user = USERS[cluster.om.random_below(USERS.len())];
        let name = format!("{user}{}", cluster.om.random_below(3));
        let is_key = |it: &Issued| it.presented.token.is_empty() && it.presented.access_key == name;
        let live = Vec::from_iter(self.known.iter().copied().filter(|index| !self.has_ended(*index)));
        let chosen = live.get(cluster.om.random_below(live.len().max(1))).copied();
        match (cluster.om.random_below(16), chosen) {
            (0..4, _) => {
                if let Some(key) = cluster.put_key(user, &name) {
                    self.revoke(is_key);
                    self.add(user, key, None);
                }
            }
            (4, _) => {
                cluster.revoke(user, &name);
                self.revoke(is_key);
            }
            (5, _) if cluster.om.one_in(2) => {
                cluster.change(user, UserChange::Delete);
                self.issued.iter_mut().for_each(|it| it.is_revoked |= it.user == user);
            }
            (choice @ 5..9, _) => {
                let before = cluster.suspended();
                cluster.change(user, if choice == 5 { UserChange::Suspend } else { UserChange::Resume });
                let ends_tokens = cluster.suspended() != before && cluster.om.layout == LAYOUT;
                for it in self.issued.iter_mut().filter(|it| it.user == user && !it.presented.token.is_empty()) {
                    it.is_revoked |= ends_tokens;
                }
            }
            // Tokens have no origin before the upgrade is finalized.
            _ if cluster.om.layout < LAYOUT => {}
            (9..11, _) => {
                if let Some(token) = cluster.issue(user, OriginRow::default(), true) {
                    self.add(user, OriginRow { token, ..OriginRow::default() }, None);
                }
            }
            (11..14, Some(parent)) if self.issued[parent].parent.is_none() => {
                let Issued { user, presented, .. } = &self.issued[parent];
                if let Some(token) = cluster.issue(user, presented.clone(), false) {
                    self.add(user, OriginRow { token, ..OriginRow::default() }, Some(parent));
                }
            }
            (14, Some(index)) if !self.issued[index].presented.token.is_empty() => {
                cluster.cancel(self.issued[index].user, &self.issued[index].presented.token);
                self.issued[index].is_revoked = true;
            }
            (15, _) if cluster.om.one_in(3) => {
                cluster.run(Command::Token(TokenChange::CancelAll(user.into()))).unwrap();
                self.revoke(|it| it.user == user && !it.presented.token.is_empty());
            }
            _ => {}
        }
    }

    /// Repeats the revocations that were lost, as an admin does.
    fn review(&self, cluster: &mut Cluster) {
        for (index, Issued { user, presented, .. }) in self.issued.iter().enumerate() {
            match self.has_ended(index) && cluster.works(presented) {
                true if presented.token.is_empty() => cluster.revoke(user, &presented.access_key),
                true => cluster.cancel(user, &presented.token),
                false => {}
            }
        }
        assert_eq!(cluster.run(Command::ConfirmRevocations).is_some(), cluster.om.layout == LAYOUT);
    }
}

#[test]
fn no_restore_silently_revives_a_credential_or_ends_one_without_cause() {
    let mut counts = BTreeMap::<_, usize>::new();
    for seed in 0..90 {
        let starts_old = seed % 3 == 0;
        let mut cluster = Cluster::new(seed, if starts_old { LAYOUT_FLOOR } else { LAYOUT });
        let (mut model, mut backups, mut has_lost) = (Model::default(), Vec::new(), starts_old);
        for step in 0..120 {
            let at = format!("seed {seed}, step {step}");
            match cluster.om.random_below(16) {
                0 | 1 => backups.push((cluster.back_up(), model.known.clone(), cluster.suspended())),
                2 if !backups.is_empty() => {
                    // A second restore can follow before the OM has started.
                    for _ in 0..=usize::from(cluster.om.one_in(4)) {
                        let (backup, known, suspended) = &backups[cluster.om.random_below(backups.len())];
                        let (before, is_readable) = (cluster.suspended(), !cluster.om.one_in(12));
                        let ledger = cluster.ledger();
                        has_lost |= !is_readable || ledger.keys_and_users.max(ledger.tokens) > Limits::SMALL.ring_slots;
                        let is_reviewed = cluster.restore(backup, is_readable).review.is_some();
                        assert!(if is_reviewed { has_lost } else { is_readable }, "{at}");
                        let after = cluster.suspended();
                        assert!(is_reviewed || before.is_subset(&after), "{at}");
                        assert!(after.is_subset(&(&before | suspended)), "{at}");
                        *counts.entry((is_reviewed, known.is_subset(&model.known), starts_old)).or_default() += 1;
                        model.known = known.clone();
                    }
                    cluster.accept();
                    assert!(has_lost || !cluster.needs_review(), "{at}");
                    if cluster.needs_review() {
                        model.review(&mut cluster);
                    }
                }
                3 if cluster.om.layout < LAYOUT && cluster.om.one_in(3) => {
                    cluster.om.upgrade();
                    model.review(&mut cluster);
                }
                _ => model.change(&mut cluster),
            }
            for (index, it) in model.issued.iter().enumerate() {
                let expected = model.known.contains(&index) && !model.has_ended(index);
                assert_eq!(cluster.works(&it.presented), expected, "{at}, {:?}", it.presented);
            }
            let rows = cluster.om.store.scan_prefix(meta::TABLE, PREFIX, Bound::Unbounded).unwrap().count();
            assert!(rows as u64 <= 4 * Limits::SMALL.ring_slots, "{at}");
            cluster.check_layout();
        }
    }
    assert!(counts.len() == 8 && counts[&(false, false, false)] > 20, "{counts:?}");
}

#[test]
fn restores_before_the_finalization_keep_revocations_without_records() {
    for (is_finalized, is_started) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut cluster = Cluster::new(1, LAYOUT_FLOOR);
        let (leaked, other) = (cluster.put_key("bob", "K1").unwrap(), cluster.put_key("ann", "K2").unwrap());
        let token = OriginRow { token: cluster.issue("ann", other.clone(), false).unwrap(), ..OriginRow::default() };
        let older = cluster.back_up();
        if is_finalized {
            cluster.om.upgrade();
        }
        let (between, also_leaked) = (cluster.put_key("bob", "K3").unwrap(), cluster.put_key("bob", "K4").unwrap());
        let newer = cluster.back_up();
        cluster.revoke("bob", "K1");
        cluster.revoke("bob", "K4");
        cluster.cancel("ann", &token.token);
        let kept = cluster.restore(&older, true);
        assert_eq!((kept.access_keys, kept.tokens), (["K1".into()].into(), 1));
        assert_eq!([&leaked, &token, &other].map(|it| cluster.works(it)), [false, false, true]);
        if is_started {
            cluster.accept();
            cluster.run(Command::ReleaseRestore).unwrap();
            assert!(cluster.needs_review() && cluster.run(Command::ConfirmRevocations).is_none());
        }
        assert!(cluster.restore(&newer, true).review.is_some());
        let works = [&leaked, &also_leaked, &token, &between].map(|it| cluster.works(it));
        assert_eq!(works, [false, false, false, true]);
        cluster.accept();
        cluster.om.upgrade();
        assert!(cluster.needs_review());
        cluster.run(Command::ConfirmRevocations).unwrap();
        assert!(!cluster.needs_review());
    }
}

#[test]
fn a_review_is_needed_if_the_other_roles_have_seen_a_later_state() {
    for is_restored in [false, true] {
        let mut cluster = Cluster::new(1, LAYOUT);
        cluster.put_key("bob", "K1");
        let backup = cluster.back_up();
        cluster.revoke("bob", "K1");
        cluster.replace(&backup);
        assert!(!is_restored || cluster.restore(&backup, true).review.is_none());
        cluster.accept();
        cluster.run(Command::ReleaseRestore);
        assert!(cluster.needs_review());
        cluster.run(Command::ConfirmRevocations).unwrap();
        assert!(!cluster.needs_review());
    }
}

#[test]
fn a_removed_user_gets_neither_her_policies_nor_her_tenant_back_and_a_key_keeps_its_expiry() {
    let mut cluster = Cluster::new(1, LAYOUT);
    let tenant = VolumeName::new("acme").unwrap();
    let in_tenant = |change| {
        let (tenant, user) = (tenant.clone(), "ann".into());
        Command::ChangeTenantUser { tenant, user, change, new_secret: "a secret".into() }
    };
    let (kind, change) = (IdentityKind::User, IdentityChange::Attach("readwrite".into()));
    let create =
        Command::CreateVolume { volume: tenant.clone(), owner: "root".into(), quota: Quota::default(), tenant: true };
    for command in
        [create, in_tenant(TenantChange::Assign), Command::ChangeIdentity { kind, name: "bob".into(), change }]
    {
        cluster.run(command).unwrap();
    }
    cluster.put_key("carol", "K1");
    let (backup, expires_ms) = (cluster.back_up(), cluster.om.now_ms + 1000);
    cluster.run(in_tenant(TenantChange::Revoke)).unwrap();
    cluster.run(Command::SetKeyExpiry { user: "carol".into(), access_key: "K1".into(), expires_ms }).unwrap();
    cluster.change("bob", UserChange::Delete);
    cluster.change("bob", UserChange::Resume);
    let kept = cluster.restore(&backup, true);
    assert_eq!(kept.deleted_users, ["acme$ann".into(), "bob".into()].into());
    let row = |user| identity::get(&cluster.om.store, kind, user).unwrap();
    assert!(row("bob").is_remnant() && row("acme$ann").is_remnant() && cluster.suspended().is_empty());
    assert_eq!(secret::get(&cluster.om.store, "K1").unwrap().unwrap().expires_ms, expires_ms);
}

#[test]
fn a_replica_does_not_take_a_repeated_revocation_for_a_change_of_its_own() {
    let mut cluster = Cluster::new(1, LAYOUT);
    cluster.put_key("bob", "K1");
    let (mut backup, name) = (cluster.back_up(), Kind::Key.name("K1"));
    let hash = definition::read_hash(&cluster.om.store, &name).unwrap();
    ClusterRow::default().put(&mut backup.rows);
    backup.rows.put(cluster_pair::TABLE, name.clone(), encode(&SharedRow { hash, bucket_id: 0 }));
    cluster.put_key("bob", "K1");
    assert_eq!(cluster.restore(&backup, true).access_keys.len(), 1);
    assert_eq!(cluster_pair::shared(&cluster.om.store, &name).unwrap(), None);
}

#[test]
fn a_key_that_a_wrong_clock_has_dated_stays_the_same_key() {
    let mut cluster = Cluster::new(1, LAYOUT);
    cluster.om.now_ms += RENEW_INTERVAL_MS;
    let key = cluster.put_key("bob", "K1").unwrap();
    cluster.om.now_ms -= RENEW_INTERVAL_MS;
    let token = OriginRow { token: cluster.issue("bob", key.clone(), false).unwrap(), ..OriginRow::default() };
    let (backup, lifetimes) = (cluster.back_up(), Lifetimes { read_token_ms: 0, grant_ms: 0 });
    let repair = time_repair::plan(&cluster.om.store, secret::TABLE, b"", cluster.om.now_ms, lifetimes).unwrap().0;
    assert_eq!(repair.keys.len(), 1);
    cluster.run(Command::RepairTimes(repair)).unwrap();
    assert!(cluster.works(&token));
    assert_eq!(cluster.restore(&backup, true), KeptRevoked::default());
}
