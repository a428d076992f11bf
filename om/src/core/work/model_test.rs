//! Interleaves random writes with the single steps of scans and workers. Any step can be lost, or take effect late or
//! twice, as after a crash of the leader or of a gateway.
//!
//! No step of the work may change what a client sees. Once the faults end, every object must have the replication that
//! a model predicts, and no work may remain.

use std::collections::BTreeMap;

use bytes::Bytes;
use ozone_common::ErrorCode;
use ozone_common::env::SeededRng;
use ozone_common::replication::Replication;
use ozone_proto::om::v1::lifecycle::Rule;
use ozone_proto::om::v1::{self as om, ConversionState, om_response::Op};

use super::encryption_test::{set_default_as, visible};
use super::test_support::{LARGE, Test, ec, in_class, of_class, transition};
use crate::core::command::*;
use crate::core::directories::path::path_of;
use crate::core::find_bucket;
use crate::core::metered_bucket::{Upload, admin};
use crate::core::test_support::{client, name, put, seeds};
use crate::tables::key::Pair;
use crate::tables::version::VersionId;
use crate::tables::work;

const KEYS: [&str; 6] = ["a", "b", "cold/c", "cold/d", "e/f", "e/g"];

struct Run {
    test: Test,
    is_versioned: bool,
    /// Whether the default encryption changes instead of the keys.
    is_encrypting: bool,
    replication: Replication,
    /// The command that started the conversion, if the bucket has one.
    conversion: Option<u64>,
    /// The replications that writers have chosen without a class, by generation.
    chosen: BTreeMap<u64, Replication>,
    snapshots: Vec<String>,
    uploads: Vec<Upload>,
    /// The lease and the replication of each file that was opened.
    files: Vec<(u64, Replication)>,
    leased: Vec<om::WorkItem>,
    /// Commands of scans and workers that were planned, and may still arrive.
    in_flight: Vec<Command>,
    counts: BTreeMap<&'static str, u32>,
}

impl Run {
    fn new(seed: u64) -> Self {
        let mut test =
            Test::new(if seed.is_multiple_of(3) { Layout::FileSystemOptimized } else { Layout::ObjectStore });
        test.bucket.fixture.rng = SeededRng::new(seed);
        let is_versioned = seed % 3 == 1;
        if is_versioned {
            test.bucket.set_versioning(Versioning::Enabled);
        }
        let (transitions, noncurrent_transitions) = (vec![transition(1, "GLACIER")], vec![transition(1, "GLACIER")]);
        test.set_rules(vec![Rule { prefix: "cold/".into(), transitions, noncurrent_transitions, ..Rule::default() }]);
        let (chosen, snapshots, uploads, files, leased, in_flight, counts) = Default::default();
        let (replication, conversion) = (Replication::THREE, None);
        Self {
            test,
            is_versioned,
            is_encrypting: false,
            replication,
            conversion,
            chosen,
            snapshots,
            uploads,
            files,
            leased,
            in_flight,
            counts,
        }
    }

    fn below(&self, bound: usize) -> usize {
        self.test.bucket.fixture.random_below(bound)
    }

    fn any_replication(&self) -> Replication {
        [Replication::ONE, Replication::THREE, ec()][self.below(3)]
    }

    /// Returns the replication of the container that a writer gets, which may be in an outage.
    fn granted(&self, replication: Replication) -> Replication {
        if self.below(2) == 0 { replication.small() } else { replication }
    }

    fn sequence(&self) -> u64 {
        self.test.bucket.fixture.sequence
    }

    /// Runs a command of a user, which may be refused.
    fn attempt(&mut self, what: &'static str, command: Command) {
        let is_ok = self.test.bucket.try_run(command).is_ok();
        *self.counts.entry(what).or_default() += u32::from(is_ok);
    }

    fn convert(&mut self, replication: Option<Replication>) {
        self.test.convert(replication, self.below(4) == 0);
        (self.replication, self.conversion) = (replication.unwrap_or(self.replication), Some(self.sequence()));
    }

    fn write(&mut self) {
        let (key, address, none) = (KEYS[self.below(KEYS.len())], self.test.address(), ObjectMetadata::default());
        match self.below(8) {
            0 => {
                self.attempt("inline", Command::CommitKey(put(address, key.as_bytes(), "o", ["", "x"][self.below(2)])))
            }
            1 => drop(self.test.try_put(key, Replication::ONE, LARGE, in_class("REDUCED_REDUNDANCY")).unwrap()),
            2 => {
                let own = self.any_replication();
                let metadata = ObjectMetadata { replication: Some(own), ..none };
                self.test.try_put(key, self.granted(own), LARGE, metadata).unwrap();
                self.chosen.extend((own != self.replication).then_some((self.sequence(), own)));
            }
            3 => {
                let upload = self.test.bucket.initiate(key, false);
                for part in 1..=2 {
                    let (blocks, grants) = self.test.data(self.granted(self.replication), 5 << 20);
                    self.test.bucket.run(Command::CommitPart(CommitPart {
                        shared: None,
                        holder: client(0),
                        address: address.clone(),
                        key: name(key.as_bytes()),
                        upload: upload.id,
                        part,
                        length: 5 << 20,
                        md5: vec![0; 16].into(),
                        checksum: None,
                        salt: Bytes::new(),
                        overhead: 0,
                        blocks,
                        grants,
                    }));
                }
                self.uploads.push(upload);
            }
            4 if !self.is_versioned => {
                let lease = self.test.bucket.open(key, OpenMode::Overwrite);
                self.files.push((lease, self.replication));
                self.sync(lease, self.replication, 0);
            }
            _ => drop(self.test.try_put(key, self.granted(self.replication), LARGE, none).unwrap()),
        }
    }

    /// Adds a block to a file, and closes it after the second one. The file may have been replaced or deleted.
    fn sync(&mut self, lease: u64, replication: Replication, offset: u64) {
        let (blocks, grants) = self.test.data(self.granted(replication), LARGE);
        let sync = SyncFile {
            holder: client(0),
            address: self.test.address(),
            lease,
            offset,
            length: LARGE,
            segments: Vec::new(),
            data: Data::Blocks { blocks, grants, shared: None },
            close: offset != 0,
            replace_content: false,
            replaced_blocks: 0,
            epoch: 0,
            concat_id: 0,
            sets_time: None,
            added: None,
            crc_format: None,
            members: 1,
        };
        self.attempt("sync", Command::SyncFile(sync));
    }

    fn finish_writes(&mut self) {
        for upload in std::mem::take(&mut self.uploads) {
            self.test.bucket.complete(&upload, 1..=2).unwrap();
        }
        for (lease, replication) in std::mem::take(&mut self.files) {
            self.sync(lease, replication, LARGE);
        }
    }

    fn user_step(&mut self) {
        let (address, key) = (self.test.address(), name(KEYS[self.below(KEYS.len())].as_bytes()));
        let objects = self.test.objects();
        let version = objects.get(self.below(objects.len() + 1)).filter(|_| self.is_versioned);
        let (key, version) =
            version.map_or((key, None), |it| (name(&it.name().unwrap()), Some(VersionId::of(&it.row))));
        match self.below(22) {
            0 | 1 => {
                let (conditions, version) = (Conditions::default(), version.filter(|_| self.below(2) == 0));
                let delete = DeleteKey { address, key, version, conditions, must_exist: false, bypass: false };
                self.attempt("delete", Command::DeleteKey(delete));
            }
            2 | 3 => {
                let pairs = [("a", "cold/c"), ("e/g", "a"), ("cold/d", "b"), ("e", "h"), ("h", "e"), ("e", "cold/e")];
                let (from, to) = pairs[self.below(pairs.len())];
                let rename = Rename::unconditional(address, name(from.as_bytes()), name(to.as_bytes()), true);
                self.attempt("rename", Command::Rename(rename));
            }
            4 => {
                let delete = Command::DeletePath {
                    address,
                    path: name(b"e"),
                    recursive: true,
                    to_trash: false,
                    condition: None,
                };
                self.attempt("delete a directory", delete);
            }
            5 => {
                let change = MetaChange::Tags(vec![Pair { name: "n".into(), value: self.sequence().to_string() }]);
                self.attempt("tag", Command::SetMeta(SetMeta { address, key, version, if_generation: 0, change }));
            }
            6 => {
                self.snapshots.push(format!("s{}", self.sequence()));
                self.test.bucket.snapshot(self.snapshots.last().unwrap());
            }
            7 | 8 if !self.snapshots.is_empty() => {
                let snapshot = self.snapshots.swap_remove(self.below(self.snapshots.len()));
                self.test.bucket.delete_snapshot(&snapshot);
            }
            9 => self.test.bucket.reclaim(),
            10 | 11 => self.convert((self.below(4) != 0).then_some(self.any_replication())),
            12 if self.below(2) == 0 => {
                self.test.cancel();
                self.conversion = None;
            }
            12 => {
                let new = self.any_replication();
                self.test.set_replication(new);
                self.conversion = self.conversion.filter(|_| new == self.replication);
                self.replication = new;
            }
            13 => self.test.pass_days(1),
            14 => self.finish_writes(),
            _ if self.is_encrypting => {
                let key = [None, Some(""), Some(""), Some("a"), Some("b")][self.below(5)];
                set_default_as(&mut self.test, admin(), key);
            }
            _ => self.write(),
        }
    }

    fn work_step(&mut self) {
        match self.below(8) {
            0 | 1 => self.in_flight.extend(self.test.plan_scan()),
            2 => {
                let (items, _) = self.test.lease(3);
                self.leased.extend(items);
            }
            3 | 4 if !self.leased.is_empty() => {
                let item = self.leased.swap_remove(self.below(self.leased.len()));
                match self.test.copy(&item) {
                    Ok(copy) if self.below(5) != 0 => self.in_flight.push(Command::Work(WorkCommand::Rewrite(copy))),
                    outcome => self.test.fail(item.id.unwrap(), outcome.err().unwrap_or(ErrorCode::Unavailable)),
                }
            }
            _ => {}
        }
        while !self.in_flight.is_empty() && self.below(3) != 0 {
            let index = self.below(self.in_flight.len());
            let command = if self.below(6) == 0 { self.in_flight[index].clone() } else { self.in_flight.remove(index) };
            let what = match self.test.bucket.try_run(command) {
                Ok(Op::KeyCommitted(_)) => "copy",
                Ok(_) => "scan",
                Err(ErrorCode::KeyChanged) => "obsolete copy",
                // The copy was committed before, and the object has a new row.
                Err(ErrorCode::InvalidBlock) => continue,
                Err(code) => panic!("{code:?}"),
            };
            *self.counts.entry(what).or_default() += 1;
        }
        if self.below(30) == 0 {
            (self.in_flight, self.leased) = Default::default();
        }
    }

    /// Returns everything that the work must not change.
    fn observe(&self) -> impl PartialEq + std::fmt::Debug + use<> {
        let diff = |snapshot: &String| {
            let request = om::DiffSnapshots { from: snapshot.clone(), ..Default::default() };
            self.test.bucket.diff(&admin(), &request).unwrap().entries
        };
        (self.test.contents(), self.snapshots.last().map(diff))
    }

    fn finish(&mut self) {
        self.finish_writes();
        if self.conversion.is_none() {
            self.convert(None);
        }
        self.test.drain();
        for snapshot in std::mem::take(&mut self.snapshots) {
            self.test.bucket.delete_snapshot(&snapshot);
        }
        self.test.bucket.reclaim();
        let before = self.observe();
        self.test.pass_days(3);
        self.test.drain();
        assert_eq!(self.observe(), before);

        let bucket = find_bucket(&self.test.bucket.fixture.store, &self.test.address()).unwrap();
        for (object, (class, replication)) in self.test.objects().iter().zip(self.test.storage()) {
            let path = path_of(&self.test.bucket.fixture.store, &bucket, &object.name().unwrap()).unwrap().unwrap();
            assert!(
                class == "GLACIER" || !path.starts_with(b"cold/") || object.row.content.length < LARGE,
                "{object:?}"
            );
            let own = self
                .chosen
                .get(&object.row.identity.generation)
                .filter(|_| Some(object.row.identity.generation) > self.conversion);
            let expected = if class.is_empty() { *own.unwrap_or(&self.replication) } else { of_class(&class) };
            assert_eq!((replication, object.row.content.has_fallback), (expected, false), "{object:?}");
        }
        assert_eq!((self.test.work().conversion(), self.test.keys(|all| all.left)), (ConversionState::Done, 0));
        self.test.pass_days(1);
        assert_eq!(self.test.bucket.count(work::TABLE), 0, "the work must not loop");
    }
}

#[test]
fn objects_reach_their_policy_unchanged_whatever_steps_are_lost() {
    let mut totals = BTreeMap::<&str, u32>::new();
    for seed in seeds(9) {
        println!("seed {seed}");
        let mut run = Run::new(seed);
        for _ in 0..55 {
            run.user_step();
            let before = run.observe();
            (0..4).for_each(|_| run.work_step());
            assert_eq!(run.observe(), before);
            run.test.bucket.check_invariants();
        }
        run.finish();
        run.counts.into_iter().for_each(|(what, count)| *totals.entry(what).or_default() += count);
    }
    for what in ["copy", "obsolete copy", "scan", "inline", "sync", "delete", "rename", "delete a directory", "tag"] {
        assert!(totals.get(what).is_some_and(|count| *count != 0), "`{what}` never happened: {totals:?}");
    }
}

#[test]
fn objects_are_encrypted_unchanged_whatever_steps_are_lost() {
    for seed in seeds(9) {
        println!("seed {seed}");
        let mut run = Run::new(seed);
        (0..30).for_each(|_| run.user_step());
        run.finish_writes();
        run.is_encrypting = true;
        for _ in 0..25 {
            run.user_step();
            let before = visible(&run.test);
            (0..6).for_each(|_| run.work_step());
            assert_eq!(visible(&run.test), before);
            run.test.bucket.check_invariants();
        }
        set_default_as(&mut run.test, admin(), Some(""));
        for snapshot in std::mem::take(&mut run.snapshots) {
            run.test.bucket.delete_snapshot(&snapshot);
        }
        run.test.bucket.reclaim();
        run.test.drain();
        assert!(run.test.objects().iter().all(|object| object.row.encryption().is_some()));
        run.finish();
    }
}
