//! Tests of the queue, the roles and the rules of a versioned bucket.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1::{self as om, CopyStatus};

use super::test_support::{REFUSED, TestSite, data, named, remote};
use super::{SiteCommand, queue, remotes};
use crate::core::Limits;
use crate::core::command::*;
use crate::core::test_support::{client, delete, name, put, seeds};
use crate::core::versions::version::Versions;
use crate::tables::key::{KeyRow, Pair};

impl TestSite {
    /// Returns all versions, the newest of each key first.
    fn versions(&self) -> Vec<(Bytes, KeyRow)> {
        let view = self.core.view();
        let mut versions = Versions::from(&view, &self.site().bucket, b"", Bound::Unbounded).unwrap();
        std::iter::from_fn(|| versions.next().unwrap()).map(|(key, version, _)| (key, version.into_row())).collect()
    }

    fn offer(&self, running: &[Bytes], limit: usize) -> Vec<om::SiteKey> {
        queue::offer(&self.core.store, self.site().id, running, limit, self.core.now_ms).unwrap()
    }

    fn copy_statuses(&self) -> Vec<CopyStatus> {
        let status =
            |(key, row): &(Bytes, _)| queue::copy_status(&self.core.store, &self.site().bucket, key, row).unwrap();
        self.versions().iter().map(status).collect()
    }
}

fn replicated() -> TestSite {
    let mut site = TestSite::new(1, Layout::ObjectStore);
    site.replicate();
    site.advance();
    site
}

fn result(key: om::SiteKey, is_failed: bool) -> om::SiteResult {
    om::SiteResult { key: Some(key), error: is_failed.then(|| Error::invalid("no").into()), ..Default::default() }
}

#[test]
fn a_version_is_completed_only_once_the_destination_has_its_latest_state() {
    for seed in seeds(12) {
        let mut site = TestSite::new(seed, Layout::ObjectStore);
        (0..9).for_each(|key| site.put(&key.to_string()).unwrap());
        site.replicate();
        // The worker reads a key when it gets it, and its result arrives at any later time.
        let (mut copies, mut running) = (BTreeMap::new(), Vec::<om::SiteResult>::new());
        for step in 0.. {
            let (is_draining, versions) = (step > 150, site.versions());
            let (key, row) = versions[site.core.random_below(versions.len())].clone();
            site.core.now_ms += 2000;
            match site.core.random_below(if is_draining { 3 } else { 6 }) {
                0 => site.advance(),
                1 => {
                    let names: Vec<_> = running.iter().map(|it| it.key.clone().unwrap().key).collect();
                    for work in site.offer(&names, 2) {
                        let is_failed = !is_draining && site.core.one_in(4);
                        let history = versions.iter().rev().filter(|(key, _)| *key == work.key && !is_failed);
                        let changed =
                            history.skip_while(|(_, row)| VersionId::of(row).to_string() != work.oldest_version);
                        copies.extend(changed.map(|(_, row)| (row.identity.generation, row.metadata.meta.clone())));
                        running.push(result(work, is_failed));
                    }
                }
                2 if running.is_empty() => {}
                2 => site.settle(running.swap_remove(site.core.random_below(running.len()))),
                3 => site.put(str::from_utf8(&key).unwrap()).unwrap(),
                4 => assert!(matches!(site.run(delete(data(), &key)), Ok(()) | Err(ErrorCode::KeyNotFound))),
                _ => {
                    let change = MetaChange::Tags(vec![Pair { name: "step".into(), value: step.to_string() }]);
                    let (address, key, version) = (data(), name(&key), Some(VersionId::of(&row)));
                    let outcome =
                        site.run(Command::SetMeta(SetMeta { address, key, version, if_generation: 0, change }));
                    assert_eq!(outcome.is_ok(), row.content.length != 0, "only a marker has no tags");
                }
            }
            for ((key, row), status) in site.versions().into_iter().zip(site.copy_statuses()) {
                let is_sent = copies.get(&row.identity.generation) == Some(&row.metadata.meta);
                let may_expire = !queue::is_unsent(&site.core.store, &site.site().bucket, &key, &row).unwrap();
                assert!(is_sent || status != CopyStatus::Completed && !may_expire, "seed {seed}, step {step}");
            }
            if step % 20 == 0 {
                site.check();
            }
            if is_draining && !site.status().is_behind {
                break;
            }
            assert!(step < 2000, "seed {seed} does not drain");
        }
        assert!(site.copy_statuses().iter().all(|status| *status == CopyStatus::Completed));
    }
}

#[test]
fn a_key_that_keeps_changing_has_a_bounded_lag_and_range() {
    let mut site = replicated();
    site.put("hot").unwrap();
    for _ in 0..5 {
        let work = site.offer(&[], 1).remove(0);
        assert_eq!(work.oldest_version, VersionId::of(&site.versions()[0].1).to_string());
        site.core.now_ms += 1000;
        site.put("hot").unwrap();
        site.settle(result(work, false));
        assert!(site.status().lag_ms < 1100);
    }
}

#[test]
fn a_kept_version_is_reported_until_it_is_deleted() {
    let mut site = replicated();
    (0..2).for_each(|_| site.put("k").unwrap());
    for statuses in [&[CopyStatus::Completed, CopyStatus::Failed][..], &[CopyStatus::Failed]] {
        let version = VersionId::of(&site.versions().pop().unwrap().1);
        let failed = result(site.offer(&[], 1).remove(0), true);
        site.settle(om::SiteResult { kept_versions: vec![version.to_string()], ..failed });
        assert_eq!(site.copy_statuses(), statuses);
        assert_eq!((site.status().kept_keys, site.status().is_behind), (1, false));
        let keys = vec![Ok((name(b"k"), Some(version)))];
        site.run(Command::DeleteKeys { address: data(), keys, bypass: false }).unwrap();
    }
    site.settle(result(site.offer(&[], 1).remove(0), false));
    assert_eq!(site.status().kept_keys, 0);
    site.put("k").unwrap();
    site.command(SiteCommand::SetRules(data(), None, None)).unwrap();
    assert_eq!(site.site().bucket.site, None);
    site.check();
}

#[test]
fn the_later_promotion_wins_even_with_a_slow_clock() {
    let takes = |site: &mut TestSite| {
        let caller = Caller { is_other_site: true, ..Caller::default() };
        let copy = CommandRequest { caller, ..Command::CommitKey(put(data(), b"k", "bob", "x")).into() };
        (site.put("k").is_ok(), site.run(copy).is_ok())
    };
    let (mut one, mut two) = (replicated(), TestSite::new(2, Layout::ObjectStore));
    two.core.now_ms *= 1000;
    two.demote(false).unwrap();
    for _ in 0..3 {
        assert_eq!([takes(&mut one), takes(&mut two)], [(true, false), (false, true)]);
        assert_eq!(two.command(SiteCommand::SetRules(data(), Some(two.rules()), None)), REFUSED);
        two.promote().unwrap();
        two.hear_from(&one);
        one.hear_from(&two);
        assert_eq!([takes(&mut one), takes(&mut two)], [(false, false), (true, false)]);
        assert_eq!((one.status().kept_keys, one.status().is_behind), (1, false));
        assert_eq!(one.promote(), REFUSED);
        let caller = Caller { user: "alice".into(), ..Caller::default() };
        let stop = Command::Site(SiteCommand::SetRules(data(), None, None));
        assert_eq!(one.run(CommandRequest { caller, ..stop.into() }), REFUSED);
        one.demote(false).unwrap();
        std::mem::swap(&mut one, &mut two);
    }
    one.command(SiteCommand::SetRules(data(), None, None)).unwrap();
    assert_eq!((one.demote(false), one.demote(true)), (REFUSED, Ok(())));
}

#[test]
fn rules_need_an_allowed_remote_and_their_own_destination() {
    let mut site = TestSite::new(1, Layout::ObjectStore);
    let set = |site: &mut TestSite, user: &str, bucket: &str, destination: &str| {
        let rules = om::SiteRules::for_destination(destination, &named(bucket).to_wire(), false, None);
        let command = Command::Site(SiteCommand::SetRules(named(bucket), Some(rules), None));
        let caller = Caller { user: user.into(), admin: user == "root", ..Caller::default() };
        site.run(CommandRequest { caller, ..command.into() })
    };
    assert_eq!(set(&mut site, "bob", "data", "other"), Err(ErrorCode::PermissionDenied));
    assert_eq!(set(&mut site, "alice", "data", "unknown"), Err(ErrorCode::InvalidArgument));
    set(&mut site, "alice", "data", "other").unwrap();
    assert_eq!(site.command(SiteCommand::DeleteRemote("other".into())), REFUSED);
    for count in 1..=Limits::SMALL.site_buckets {
        let bucket = format!("bucket-{count}");
        site.create(named(&bucket), Layout::ObjectStore);
        assert_eq!(set(&mut site, "alice", &bucket, "other"), Err(ErrorCode::PermissionDenied));
        assert_eq!(set(&mut site, "root", &bucket, "other/data"), REFUSED);
        assert_eq!(set(&mut site, "root", &bucket, "other").is_ok(), count < Limits::SMALL.site_buckets);
    }
    for count in 1..=remotes::REMOTES_MAX {
        assert_eq!(site.command(remote(&count.to_string())).is_ok(), count < remotes::REMOTES_MAX);
    }
    site.run(Command::DeleteBucket { address: data() }).unwrap();
    site.check();
}

#[test]
fn a_new_endpoint_gets_the_existing_keys() {
    let mut site = replicated();
    site.put("k").unwrap();
    site.settle(result(site.offer(&[], 1).remove(0), false));
    for (endpoint, expected) in [("", CopyStatus::Completed), ("https://new", CopyStatus::Pending)] {
        let mut row = remotes::get(&site.core.store, "other").unwrap();
        row.remote.endpoint = endpoint.into();
        site.command(SiteCommand::PutRemote(row.into())).unwrap();
        site.advance();
        assert_eq!(site.copy_statuses(), [expected]);
    }
}

#[test]
fn users_change_neither_the_time_of_a_version_nor_the_data_of_a_replica() {
    let mut site = replicated();
    site.put("k").unwrap();
    let bucket = Some(data().to_wire());
    let set = om::SetAttributes { bucket, path: "k".into(), modified_ms: Some(1), ..Default::default() };
    assert_eq!(site.run(Command::SetAttributes(crate::prepare::convert::attributes(set).unwrap())), REFUSED);
    site.demote(false).unwrap();
    let (row, (blocks, grants)) = (site.versions().remove(0).1, Default::default());
    let (holder, generation, replication) = (client(0), row.identity.generation, row.replication());
    let rewrite = RewriteKey { holder, address: data(), key: name(b"k"), generation, replication, blocks, grants };
    let caller = Caller { user: "alice".into(), ..Caller::default() };
    assert_eq!(site.run(CommandRequest { caller, ..Command::RewriteKey(rewrite).into() }), REFUSED);
}
