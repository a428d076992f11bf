//! Tests of two paired buckets without directories, with a worker that copies and erases versions.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use ozone_common::ErrorCode;
use ozone_common::id::ClusterId;
use ozone_consensus::timeline::Mark;
use ozone_proto::om::v1 as om;
use ozone_proto::om::v1::change_site::{Change, Promote, Resync};

use super::pair::{self, Confirmation};
use super::roles::{self, Destination};
use super::test_support::{REFUSED, TestSite, data, named};
use super::{Site, SiteCommand, digests, queue};
use crate::core::Limits;
use crate::core::command::*;
use crate::core::test_support::{delete, name, put, seeds};
use crate::core::versions::version::{self, Versions};
use crate::tables::key::KeyRow;

/// The IDs of each key's versions, oldest first, each with whether it is a marker.
type Histories = BTreeMap<Bytes, Vec<(String, bool)>>;

impl TestSite {
    fn as_partner(&self) -> om::SitePartner {
        self.site().as_partner(ClusterId::from_bytes([0; 16]))
    }

    /// Lists the bucket in pages of `limit` versions, as a client or as the other site.
    fn listed(&self, is_for_site: bool, limit: u32) -> Histories {
        let (mut request, mut histories) = (om::ListVersions { limit, ..Default::default() }, Histories::new());
        let mut latest = BTreeMap::new();
        loop {
            let page = version::list(&self.core.view(), &data(), &request, is_for_site).unwrap();
            for version in page.versions {
                let info = version.info.unwrap();
                assert!(!version.latest || latest.insert(info.key.clone(), ()).is_none(), "two latest versions");
                histories.entry(info.key).or_default().insert(0, (info.version, info.delete_marker));
            }
            if !page.truncated {
                return histories;
            }
            (request.key_marker, request.version_marker) = (page.last_key, page.last_version);
        }
    }

    fn rows(&self) -> Vec<(Bytes, KeyRow)> {
        let view = self.core.view();
        let mut versions = Versions::from(&view, &self.site().bucket, b"", Bound::Unbounded).unwrap();
        std::iter::from_fn(|| versions.next().unwrap()).map(|(key, version, _)| (key, version.into_row())).collect()
    }

    fn row(&self, key: &[u8], id: &str) -> KeyRow {
        self.rows().into_iter().find(|(name, row)| name == key && VersionId::of(row).to_string() == id).unwrap().1
    }

    fn erase(&mut self, key: &[u8], id: &str) -> Result<(), ErrorCode> {
        let Command::DeleteKey(plain) = delete(data(), key) else { panic!() };
        self.run(Command::DeleteKey(DeleteKey { version: VersionId::parse(id), must_exist: false, ..plain }))
    }

    /// Runs a replica write of the other site. It is a put, or a `delete` that may name a version.
    fn take_write(
        &mut self,
        key: &[u8],
        write: om::ReplicaWrite,
        delete: Option<Option<VersionId>>,
    ) -> Result<(), ErrorCode> {
        let command = match delete {
            None => {
                let commit = put(data(), key, "bob", "1");
                let Intent::Put(object, _) = commit.intent else { panic!() };
                Command::CommitKey(CommitKey { intent: Intent::Replica(object, Box::new(write)), ..commit })
            }
            Some(version) => {
                let conditions = Conditions { replica: Some(Box::new(write)), ..Conditions::default() };
                let (address, key) = (data(), name(key));
                Command::DeleteKey(DeleteKey { address, key, version, conditions, must_exist: false, bypass: false })
            }
        };
        let caller = Caller { is_other_site: true, gateway_authorized: true, ..Caller::default() };
        self.run(CommandRequest { caller, ..command.into() })
    }

    fn write(&mut self, key: &[u8]) {
        self.run(Command::CommitKey(put(data(), key, "bob", "1"))).unwrap();
    }

    fn change(&mut self, change: Change) -> Result<(), ErrorCode> {
        self.command(SiteCommand::Change(data(), change))
    }

    /// Continues as an OM does whose rollback an admin has accepted.
    fn accept_rollback(&mut self) {
        let next_sequence = self.core.sequence + 2;
        self.run(Command::AcceptRollback { lost: Mark::default(), next_sequence }).unwrap();
    }

    fn complete_ms(&self) -> u64 {
        self.status().progress.map_or(0, |progress| progress.complete_ms)
    }
}

/// Does what the source's leader does after a check of `destination`.
fn exchange(source: &mut TestSite, destination: &mut TestSite) -> Result<(), ErrorCode> {
    source.run(Command::Checkpoint { scm: Default::default() })?;
    if roles::is_news(&source.site(), destination.site().as_peer()) {
        source.hear_from(destination);
    }
    let describe = |site: &TestSite, seen| pair::describe(&site.core.store, &site.site(), site.as_partner(), seen);
    let found = describe(destination, source.site().state.pair.and_then(|pair| pair.mark)).unwrap();
    let found = (&found, destination.site().role.is_replica);
    let plan = pair::plan(&source.core.store, &source.site(), source.as_partner(), found, source.core.now_ms);
    let plan = plan.map_err(|error| ozone_common::Error::from(error).code)?;
    let Some(update) = plan.update else { return Ok(()) };
    let progress = update.progress.clone().unwrap();
    destination.command(SiteCommand::UpdatePair(destination.site().id, Box::new(update)))?;
    let confirmation = Confirmation { found: describe(destination, None).unwrap(), progress, scan: plan.scan };
    source.command(SiteCommand::ConfirmPair(source.site().id, source.revision(), Box::new(confirmation)))
}

fn scan(source: &mut TestSite, destination: &TestSite) {
    while let Some(read) = queue::next_digests(&source.site(), &Limits::SMALL, source.core.now_ms) {
        let copies = digests::read(&destination.core.view(), &destination.site(), &read, None).unwrap();
        source.command(SiteCommand::Scan(source.site().id, source.revision(), Box::new((read, copies)))).unwrap();
    }
}

/// Sends up to `limit` keys as a worker does, and returns their number.
fn send(source: &mut TestSite, destination: &mut TestSite, limit: usize) -> usize {
    let keys = queue::offer(&source.core.store, source.site().id, &[], limit, source.core.now_ms).unwrap();
    let deletes = source.site().rules(&source.core.store).unwrap().sends_deletes();
    for work in &keys {
        let history = |site: &TestSite| site.listed(true, 0).remove(&work.key).unwrap_or_default();
        let (originals, copies) = (history(source), history(destination));
        for (id, _) in copies.iter().filter(|copy| !originals.contains(copy)) {
            let is_erased = work.erased_ms.contains(&destination.row(&work.key, id).metadata.modified_ms);
            if is_erased || work.hides_surplus {
                let write = om::ReplicaWrite { version: id.clone(), is_erased: true, ..Default::default() };
                let deleted = VersionId::parse(id).filter(|_| deletes && is_erased);
                let outcome = destination.take_write(&work.key, write, Some(deleted));
                assert!(matches!(outcome, Ok(()) | Err(ErrorCode::PreconditionFailed)), "{outcome:?}");
            }
        }
        let copies = history(destination);
        let start = originals.iter().rposition(|version| copies.contains(version)).map_or(0, |index| index + 1);
        for (id, is_marker) in &originals[start..] {
            let after_version = history(destination).pop().unwrap_or_default().0;
            let modified_ms = source.row(&work.key, id).metadata.modified_ms;
            let write = om::ReplicaWrite { version: id.clone(), after_version, modified_ms, ..Default::default() };
            destination.take_write(&work.key, write, is_marker.then_some(None)).unwrap();
        }
        source.settle(om::SiteResult { key: Some(work.clone()), ..Default::default() });
    }
    keys.len()
}

/// Replicates until the source has nothing left to do, and returns the number of keys that it has sent.
fn drain(source: &mut TestSite, destination: &mut TestSite) -> usize {
    let mut sent = 0;
    for _ in 0..100 {
        exchange(source, destination).unwrap();
        if !source.status().is_behind {
            return sent;
        }
        scan(source, destination);
        sent += send(source, destination, 100);
        if source.site().state.is_repair_due {
            source.settle(om::SiteResult { key: Some(om::SiteKey::default()), ..Default::default() });
        }
    }
    panic!("the source stays behind: {:?}", source.status());
}

fn differences(source: &TestSite, destination: &TestSite) -> Vec<(Bytes, digests::Difference)> {
    let read = om::ReadDigests { limit: 1000, ..Default::default() };
    let [own, copies] =
        [source, destination].map(|it| digests::read(&it.core.view(), &it.site(), &read, None).unwrap());
    digests::compare(&own, &copies, b"", &source.rules()).differences.into_iter().collect()
}

fn new_site(seed: u64) -> TestSite {
    let mut site = TestSite::new(seed, Layout::ObjectStore);
    // The creation time tells the buckets apart.
    site.run(Command::DeleteBucket { address: data() }).unwrap();
    site.core.now_ms += seed % 1000 * 10;
    site.create(data(), Layout::ObjectStore);
    site
}

fn set_rules(source: &mut TestSite, destination: &TestSite, sends_deletes: bool) {
    let mut rules = source.rules();
    rules.rules[0].sends_deletes = sends_deletes;
    let found = Destination { peer: destination.site().as_peer(), partner: Some(destination.as_partner()) };
    source.command(SiteCommand::SetRules(data(), Some(rules), Some(Box::new(found)))).unwrap();
}

/// Returns a primary and its complete replica, which have one version of `k`.
fn paired(seed: u64, sends_deletes: bool) -> (TestSite, TestSite) {
    let (mut east, mut west) = (new_site(seed), new_site(seed + 1));
    west.demote(false).unwrap();
    east.write(b"k");
    set_rules(&mut east, &west, sends_deletes);
    drain(&mut east, &mut west);
    (east, west)
}

fn switch(old: &mut TestSite, new: &mut TestSite) {
    old.demote(false).unwrap();
    drain(old, new);
    assert!(new.status().progress.unwrap().is_final);
    let mut rules = new.rules();
    rules.rules[0].sends_deletes = new.status().progress.unwrap().sends_deletes;
    new.change(Change::Promote(Promote { rules: Some(rules), force: false })).unwrap();
    old.hear_from(new);
    assert_eq!(drain(new, old), 0, "a switch must send nothing");
}

#[test]
fn clients_see_the_same_versions_after_any_switch() {
    for seed in seeds(16) {
        let (mut primary, mut replica) = paired(seed, seed % 4 == 0);
        for step in 0..120 {
            let key = [&b"k"[..], b"l", b"m"][primary.core.random_below(3)];
            let history = primary.listed(false, 0).remove(key).unwrap_or_default();
            match primary.core.random_below(12) {
                0..=3 => primary.write(key),
                4 => assert!(matches!(primary.run(delete(data(), key)), Ok(()) | Err(ErrorCode::KeyNotFound))),
                5..=7 if !history.is_empty() => {
                    let (id, _) = &history[primary.core.random_below(history.len())];
                    primary.erase(key, id).unwrap();
                }
                8 | 9 => drop(send(&mut primary, &mut replica, 1)),
                10 => {
                    let before = primary.listed(false, 0);
                    switch(&mut primary, &mut replica);
                    std::mem::swap(&mut primary, &mut replica);
                    assert_eq!(primary.listed(false, 0), before, "seed {seed}, step {step}");
                }
                _ => exchange(&mut primary, &mut replica).unwrap(),
            }
            if !primary.status().is_behind {
                assert_eq!(primary.listed(false, 0), replica.listed(true, 0), "seed {seed}, step {step}");
                assert_eq!(differences(&primary, &replica), [], "seed {seed}, step {step}");
            }
            for site in [&primary, &replica] {
                assert_eq!(site.listed(false, 1), site.listed(false, 0), "seed {seed}, step {step}");
            }
            if step % 10 == 0 {
                primary.check();
                replica.check();
            }
        }
    }
}

#[test]
fn a_replica_keeps_an_erased_version_unless_deletes_are_replicated() {
    for (sends_deletes, is_locked, stays) in [(false, false, true), (true, false, false), (true, true, true)] {
        let (mut east, mut west) = paired(1, sends_deletes);
        let (id, _) = east.listed(false, 0)[&b"k"[..]][0].clone();
        let hold = |site: &mut TestSite, is_held| {
            let change = MetaChange::Lock(LockChange { retention: None, legal_hold: Some(is_held), bypass: false });
            let set =
                SetMeta { address: data(), key: name(b"k"), version: VersionId::parse(&id), if_generation: 0, change };
            let caller = Caller { is_other_site: true, gateway_authorized: true, ..Caller::default() };
            site.run(CommandRequest { caller, ..Command::SetMeta(set).into() }).unwrap();
        };
        hold(&mut west, is_locked);
        assert_eq!(west.erase(b"k", &id), REFUSED);
        east.erase(b"k", &id).unwrap();
        drain(&mut east, &mut west);
        assert_eq!((west.listed(true, 0).len(), west.listed(false, 0).len()), (0, usize::from(stays)));
        if stays {
            assert_eq!(west.erase(b"k", &id), if is_locked { Err(ErrorCode::ObjectLocked) } else { Ok(()) });
            assert_eq!(west.rows().len(), usize::from(is_locked));
        }
        west.check();
    }
}

#[test]
fn a_version_that_is_sent_again_leaves_its_hidden_copy_intact() {
    for id in ["a", "null"] {
        let (_, mut west) = paired(1, false);
        let write = om::ReplicaWrite { version: id.into(), modified_ms: 1, ..Default::default() };
        for hidden in 0..3 {
            west.take_write(b"again", write.clone(), None).unwrap();
            assert_eq!(west.rows().iter().filter(|(_, row)| row.is_hidden()).count(), hidden, "{id}");
            west.take_write(b"again", om::ReplicaWrite { is_erased: true, ..write.clone() }, Some(None)).unwrap();
            west.check();
        }
    }
}

#[test]
fn an_unfinished_resync_does_not_continue_after_a_failover_and_back() {
    let (mut east, mut west) = paired(1, false);
    east.change(Change::Resync(Resync {})).unwrap();
    let rules = om::SiteRules { rules: east.site().rules(&east.core.store).unwrap().rules, ..west.rules() };
    west.change(Change::Promote(Promote { rules: Some(rules), force: true })).unwrap();
    east.hear_from(&west);
    east.demote(false).unwrap();
    assert!(east.site().state.scan_compares && east.site().state.scan_cursor.is_some());
    east.change(Change::Promote(Promote { rules: None, force: true })).unwrap();
    assert!(!east.site().state.scan_compares);
}

#[test]
fn a_former_primary_keeps_the_versions_that_it_has_not_sent() {
    let (mut east, mut west) = paired(1, true);
    east.write(b"k");
    let [sent, unsent] = &east.listed(false, 0)[&b"k"[..]][..] else { panic!() };
    let rules = om::SiteRules { rules: east.site().rules(&east.core.store).unwrap().rules, ..west.rules() };
    west.change(Change::Promote(Promote { rules: Some(rules), force: false })).unwrap();
    west.erase(b"k", &sent.0).unwrap();
    east.hear_from(&west);
    east.demote(false).unwrap();
    assert_eq!(east.promote(), REFUSED, "it lacks the other site's changes");
    drain(&mut west, &mut east);
    assert_eq!(east.listed(false, 0)[&b"k"[..]], std::slice::from_ref(unsent));
}

#[test]
fn a_copy_is_complete_only_up_to_its_oldest_missing_change() {
    let (mut east, mut west) = (new_site(1), new_site(2));
    west.demote(false).unwrap();
    (0..9).for_each(|key| east.write(&[b'a' + key]));
    set_rules(&mut east, &west, false);
    while east.status().pending_keys != 0 || east.status().is_scanning {
        exchange(&mut east, &mut west).unwrap();
        assert_eq!((west.complete_ms(), west.promote()), (0, REFUSED));
        scan(&mut east, &west);
        send(&mut east, &mut west, 1);
    }
    assert!(east.status().is_behind, "the replica does not know yet");
    exchange(&mut east, &mut west).unwrap();
    assert!(west.complete_ms() != 0 && west.complete_ms() == east.complete_ms() && !east.status().is_behind);

    east.core.now_ms += 60_000;
    east.write(b"late");
    let written_ms = east.row(b"late", &east.listed(false, 0)[&b"late"[..]][0].0).metadata.modified_ms;
    east.core.now_ms += 60_000;
    exchange(&mut east, &mut west).unwrap();
    assert_eq!(west.complete_ms(), written_ms);
    west.core.now_ms = written_ms + 5000;
    assert_eq!(west.status().lag_ms, 5000);
}

#[test]
fn a_restored_replica_is_compared_again_and_loses_what_was_erased() {
    let (mut east, mut west) = paired(1, false);
    // The replica has never seen this erasure and this key.
    let mut lost = paired(1, false).1;
    let (id, _) = east.listed(false, 0)[&b"k"[..]][0].clone();
    east.erase(b"k", &id).unwrap();
    east.write(b"new");
    drain(&mut east, &mut west);
    lost.accept_rollback();
    assert_eq!(differences(&east, &lost).len(), 2);
    exchange(&mut east, &mut lost).unwrap();
    assert_eq!((east.complete_ms(), lost.complete_ms()), (0, 0));
    drain(&mut east, &mut lost);
    assert_eq!(differences(&east, &lost), []);
}

#[test]
fn a_restored_source_sends_nothing_until_the_replica_accepts_it() {
    let (mut east, mut west) = paired(1, true);
    let mut restored = paired(1, true).0;
    east.write(b"k");
    drain(&mut east, &mut west);
    let newer = west.listed(false, 0);
    // A copy of the whole cluster has no accepted rollback.
    restored.core.fail_over(restored.core.sequence, false);
    assert_eq!(exchange(&mut restored, &mut west), REFUSED);
    restored.accept_rollback();
    restored.change(Change::Resync(Resync {})).unwrap();
    assert_eq!(exchange(&mut restored, &mut west), REFUSED);
    west.demote(true).unwrap();
    drain(&mut restored, &mut west);
    assert_eq!(west.listed(false, 0), newer);

    // The version that only the replica has is not the one that was erased.
    let [old, lost] = &newer[&b"k"[..]][..] else { panic!() };
    restored.erase(b"k", &old.0).unwrap();
    drain(&mut restored, &mut west);
    assert_eq!(west.listed(true, 0)[&b"k"[..]], std::slice::from_ref(lost));
    restored.change(Change::Resync(Resync {})).unwrap();
    drain(&mut restored, &mut west);
    assert_eq!((west.listed(true, 0).len(), west.rows().len()), (0, 1), "a resync only hides it");
}

#[test]
fn a_replica_takes_another_source_only_with_force_and_keeps_its_versions() {
    let (_, mut west) = paired(1, true);
    let mut other = new_site(7);
    set_rules(&mut other, &west, true);
    assert_eq!(exchange(&mut other, &mut west), REFUSED);
    west.demote(true).unwrap();
    drain(&mut other, &mut west);
    assert!(west.status().partner.unwrap().is_same(&other.as_partner()));
    assert_eq!(west.listed(true, 0).len(), 1);
}

#[test]
fn two_rules_share_a_destination_only_if_its_id_is_the_same() {
    let (mut east, west) = paired(1, false);
    east.create(named("second"), Layout::ObjectStore);
    let rules = om::SiteRules::for_destination("other/twin", &named("second").to_wire(), false, None);
    // The twin was created in the same millisecond.
    for (offset, expected) in [(0, REFUSED), (1, Ok(()))] {
        let bucket_id = west.site().bucket.id + offset;
        let partner = Some(om::SitePartner { bucket_id, ..west.as_partner() });
        let twin = Destination { peer: om::SitePeer { bucket_id, ..west.site().as_peer() }, partner };
        let set = SiteCommand::SetRules(named("second"), Some(rules.clone()), Some(Box::new(twin)));
        assert_eq!(east.command(set), expected);
    }
}

#[test]
fn a_bucket_of_another_cluster_is_no_loop_even_with_the_same_id_and_time() {
    let east = new_site(1);
    let site = east.site();
    let found = pair::describe(&east.core.store, &site, east.as_partner(), None).unwrap();
    let obstacle = |cluster, found| pair::obstacle(&site, ClusterId::from_bytes(cluster), Some(site.as_peer()), found);
    assert_eq!(obstacle([1; 16], Some(&found)), None);
    assert!(obstacle([0; 16], Some(&found)).unwrap().contains("itself"));
    assert!(obstacle([1; 16], None).unwrap().contains("itself"), "a site without pairs names no cluster");
}

#[test]
fn a_replaced_destination_gets_nothing_until_it_is_demoted() {
    let (mut east, _) = paired(1, false);
    let mut other = new_site(7);
    assert_eq!(exchange(&mut east, &mut other), REFUSED);
    other.demote(false).unwrap();
    assert_eq!(drain(&mut east, &mut other), 1);
}

#[test]
fn a_claimed_source_gets_nothing_after_a_promotion_unless_it_agrees() {
    let (mut victim, mut own) = (new_site(1), new_site(2));
    let progress = Some(om::SiteProgress { complete_ms: 1, ..Default::default() });
    let claim = om::UpdatePair {
        source: Some(victim.as_partner()),
        mark: Mark::default().into(),
        progress,
        ..Default::default()
    };
    own.command(SiteCommand::UpdatePair(own.site().id, Box::new(claim))).unwrap();
    own.promote().unwrap();
    assert_eq!(exchange(&mut own, &mut victim), REFUSED);
}

#[test]
fn ordinary_destinations_have_a_limit_of_their_own() {
    let (mut site, source) = (new_site(1), Some(new_site(2).as_partner()));
    for count in 0..=Limits::SMALL.site_buckets {
        let address = named(&format!("bucket-{count}"));
        site.create(address.clone(), Layout::ObjectStore);
        let claim = om::UpdatePair { source: source.clone(), progress: Some(Default::default()), ..Default::default() };
        let id = Site::find(&site.core.store, &address).unwrap().id;
        assert_eq!(
            site.command(SiteCommand::UpdatePair(id, Box::new(claim))).is_ok(),
            count < Limits::SMALL.site_buckets
        );
    }
    site.replicate();
}

#[test]
fn a_destination_whose_copies_were_changed_is_incomplete_until_a_resync() {
    let (mut east, mut west) = (new_site(1), new_site(2));
    east.write(b"k");
    set_rules(&mut east, &west, false);
    drain(&mut east, &mut west);
    west.write(b"own");
    assert!(west.complete_ms() != 0 && west.status().role.unwrap().name() == "destination");
    let (id, _) = west.listed(false, 0)[&b"k"[..]][0].clone();
    west.erase(b"k", &id).unwrap();
    exchange(&mut east, &mut west).unwrap();
    assert_eq!((east.complete_ms(), west.complete_ms()), (0, 0));
    east.change(Change::Resync(Resync {})).unwrap();
    drain(&mut east, &mut west);
    assert_eq!(differences(&east, &west), [(Bytes::from("own"), digests::Difference::Extra)]);
    assert_ne!(west.complete_ms(), 0);
}
