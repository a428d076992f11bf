//! The steps that restore snapshots, also of another bucket, and undo restores.

use std::collections::BTreeMap;

use ozone_proto::om::v1::{self as om, om_response::Op};

use super::model::{Kind, Name, Object, Snapshot, Tree, is_in};
use super::namespace::SNAPSHOTS_MAX;
use super::{BUCKETS, KEYS, MOVABLE, Test};
use crate::core::command::{Address, Command};
use crate::core::metered_bucket::admin;
use crate::core::restore::request::Request;
use crate::core::restore::{plan, record};
use crate::core::test_support::SETTINGS;
use crate::migrate;

impl Test {
    /// Restores a key, a directory or all of a snapshot, in place or elsewhere. Or it undoes an earlier restore.
    pub(super) fn restore(&mut self, origin: usize) -> Option<()> {
        let snapshot = self.pick(&self.buckets[origin].snapshots)?;
        let (case, bucket, request, from, to) = match &snapshot.undo {
            Some((id, path)) => {
                ("undo", origin, om::StartRestore { undo: *id, ..Default::default() }, path.clone(), path.clone())
            }
            None => {
                let (bucket, (from, to)) = (self.any_target(origin), self.any_paths(snapshot)?);
                let (path, target) = (from.clone().into(), to.clone().into());
                let paths = vec![om::RestorePath { path, to: target, overwrite: true, ..Default::default() }];
                let request = om::StartRestore { snapshot: snapshot.full_name(), paths, ..Default::default() };
                let case = if snapshot.directory.is_empty() { "restore" } else { "restore in a directory" };
                (if bucket == origin { case } else { "restore to another bucket" }, bucket, request, from, to)
            }
        };
        let shown = snapshot.tree.iter().filter(|(key, _)| is_in(key, &from));
        let mut source = Tree::from_iter(shown.map(|(key, object)| (key.replacen(&from, &to, 1), object.clone())));
        let other = (bucket != origin).then(|| self.buckets[origin].address.clone());
        if other.is_some() {
            source.values_mut().flat_map(|object| &mut object.extents).for_each(|it| it.charge = self.number());
        }
        let before = self.buckets[bucket].tree(&to);
        let kept = before.iter().map(|(key, object)| (self.generation(bucket, key), object.clone())).collect();
        let status = self.run_restore(bucket, other, request);
        self.record_restore(bucket, &to, &source, &kept);
        let done = status.done?;
        self.cover(case, done.created + done.replaced != 0);
        self.cover("restore to another path", from != to && done.created + done.replaced != 0);
        if !status.undo_snapshot.is_empty() {
            let name = &status.undo_snapshot;
            let (directory, name) = name.split_at(name.rfind('/').map_or(0, |slash| slash + 1));
            let (snapshots, undo) = (&mut self.buckets[bucket].snapshots, Some((status.id, to)));
            snapshots.push(Snapshot { directory: directory.into(), name: name.into(), tree: before, undo });
            if snapshots.len() > SNAPSHOTS_MAX {
                self.delete_any_snapshot(bucket);
            }
        }
        Some(())
    }

    /// Returns a bucket to which the snapshots of `origin` can be restored, and mostly `origin` itself.
    fn any_target(&self, origin: usize) -> usize {
        let (from, is_allowed) = (&self.buckets[origin], migrate::shares_copies(self.fixture.layout) && self.one_in(2));
        let has_layout = |to: &usize| (self.buckets[*to].kind == Kind::Directories) == (from.kind == Kind::Directories);
        self.pick((0..BUCKETS).filter(has_layout))
            .filter(|_| is_allowed && !from.has_memory_durability)
            .unwrap_or(origin)
    }

    /// Returns a path that a snapshot has, and a target for it.
    fn any_paths(&self, snapshot: &Snapshot) -> Option<(String, String)> {
        let key = self.pick(snapshot.tree.keys())?;
        let (from, others) = match (self.below(3), MOVABLE.into_iter().find(|directory| is_in(key, directory))) {
            (0, _) => (key.as_str(), &KEYS[..]),
            (1, Some(directory)) => (directory, &MOVABLE[..]),
            _ => (snapshot.directory.as_str(), &[][..]),
        };
        let to = self.pick(others.iter().filter(|path| is_in(path, &snapshot.directory))).filter(|_| !self.one_in(3));
        Some((from.into(), (*to.unwrap_or(&from)).into()))
    }

    /// Runs a restore to its end, while rows are reclaimed.
    fn run_restore(&mut self, bucket: usize, other: Option<Address>, mut wire: om::StartRestore) -> om::RestoreStatus {
        let (address, bucket) = (self.buckets[bucket].address.clone(), self.bucket_id(bucket));
        if let Some(other) = &other {
            wire = wire.with_other_bucket(other.to_wire());
        }
        let request = Request::new(address.clone(), other, wire).unwrap();
        let start = plan::start(&self.fixture.view(), &SETTINGS, (&admin(), None), request).unwrap();
        let Op::Restore(om::RestoreStatus { id, .. }) = self.run(Command::Restore(start)) else { panic!("no status") };
        loop {
            self.fixture.apply(0);
            let request = om::GetRestore { id, skipped_limit: 10, ..Default::default() };
            let status = record::get(&self.fixture.store, &admin(), &address, &request).unwrap();
            if !status.is_active() {
                assert_eq!(status.state(), om::RestoreState::Done, "{status:?}");
                return status;
            }
            for step in plan::next_steps(&self.fixture.view(), &SETTINGS, (bucket, id), None).unwrap() {
                self.run(Command::Restore(step));
                if self.one_in(4) {
                    self.reclaim_some();
                }
            }
        }
    }

    /// Records that `path` has the objects of `source`, with the version IDs that they got. The restore may instead
    /// have kept or moved back an object with the same bytes, which `kept` has by its generation.
    fn record_restore(&mut self, bucket: usize, path: &str, source: &Tree, kept: &BTreeMap<u64, Object>) {
        for key in KEYS.into_iter().filter(|key| is_in(key, path)) {
            let info = self.lookup(bucket, &Name::latest(key)).map(|found| found.info).unwrap_or_default();
            let object = source.get(key).map(|wanted| {
                kept.get(&info.generation).filter(|object| object.has_same_bytes(wanted)).unwrap_or(wanted).clone()
            });
            if object.is_some() || self.buckets[bucket].get(key).is_some() {
                self.buckets[bucket].set(key, info.version, object);
            }
        }
    }
}
