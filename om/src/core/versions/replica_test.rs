//! Compares a mix of replica writes and local writes with a list of versions, and checks the refusals.

use ozone_common::ErrorCode;
use ozone_proto::om::v1::{self as om, ReplicaWrite, om_response::Op};

use super::version;
use crate::core::command::Intent;
use crate::core::command::*;
use crate::core::invariants;
use crate::core::queries::read::{KeySelector, find_key};
use crate::core::test_support::{CoreFixture, address, bucket, name, put, seeds};
use crate::tables::LAYOUT;
use crate::tables::bucket::BucketLockRow;
use crate::tables::key::KeyRow;

struct Test {
    fixture: CoreFixture,
    caller: Caller,
}

fn copies() -> Address {
    address(&("s3v".into(), "copies".into()))
}

fn replica(version: &str, after: &str) -> ReplicaWrite {
    ReplicaWrite { version: version.into(), after_version: after.into(), modified_ms: 5, ..Default::default() }
}

impl Test {
    /// The bucket has versioning if it has a `lock`.
    fn new(seed: u64, lock: Option<BucketLockRow>) -> Self {
        let mut fixture = CoreFixture::new(seed);
        fixture.layout = LAYOUT;
        let create = CreateBucket { lock, ..bucket(copies(), "alice", Layout::ObjectStore) };
        fixture.run(Command::CreateBucket(create)).unwrap();
        Self { fixture, caller: Caller { user: "alice".into(), gateway_authorized: true, ..Caller::default() } }
    }

    /// Returns the ID in the response.
    fn run(&mut self, command: Command) -> Result<String, ErrorCode> {
        let outcome = self.fixture.run(CommandRequest { caller: self.caller.clone(), acl_checks: Vec::new(), command });
        self.fixture.apply(0);
        match outcome? {
            Op::KeyCommitted(om::KeyCommitted { version, .. }) | Op::KeyDeleted(om::KeyDeleted { version, .. }) => {
                Ok(version)
            }
            other => panic!("{other:?}"),
        }
    }

    fn put(&mut self, write: impl Into<Option<ReplicaWrite>>) -> Result<String, ErrorCode> {
        let mut commit = put(copies(), b"k", "alice", "data");
        if let Some(write) = write.into() {
            commit.intent = Intent::Replica(commit.object().clone(), Box::new(write));
        }
        self.run(Command::CommitKey(commit))
    }

    fn delete(&mut self, id: &str, write: impl Into<Option<ReplicaWrite>>) -> Result<String, ErrorCode> {
        let conditions = Conditions { replica: write.into().map(Box::new), ..Conditions::default() };
        let (address, key, version) = (copies(), name(b"k"), VersionId::parse(id));
        self.run(Command::DeleteKey(DeleteKey { address, key, version, conditions, must_exist: false, bypass: false }))
    }

    fn find(&self, id: &str) -> Option<KeyRow> {
        let selector = KeySelector { content: 0, version: VersionId::parse(id), include_markers: true };
        find_key(&self.fixture.view(), &copies(), &name(b"k"), selector).ok().map(|found| found.row)
    }

    /// Lists the IDs and generations, oldest first. A page continues after its marker, or after its last ID.
    fn list(&self) -> Vec<(String, u64)> {
        let (mut request, mut all) = (om::ListVersions { limit: 2, ..Default::default() }, Vec::new());
        loop {
            let page = version::list(&self.fixture.view(), &copies(), &request, false).unwrap();
            let infos = page.versions.into_iter().filter_map(|version| version.info);
            infos.for_each(|info| all.insert(0, (info.version, info.generation)));
            if !page.truncated {
                return all;
            }
            request.key_marker = page.last_key;
            request.version_marker = if self.fixture.one_in(2) { page.last_version } else { all[0].0.clone() };
        }
    }
}

#[test]
fn each_id_names_one_version_even_if_two_clusters_issue_it() {
    for seed in seeds(20) {
        let (mut test, mut model) = (Test::new(seed, Some(BucketLockRow::default())), Vec::<(String, u64)>::new());
        for _ in 0..80 {
            let (next, latest) = (test.fixture.sequence + 1, model.last().cloned().unwrap_or_default().0);
            let near = next + test.fixture.random_below(5) as u64 - 2;
            let ids = [format!("{near:016x}"), format!("{near:016x}{:016x}", 0), format!("id-{near}"), "null".into()];
            let id = &ids[test.fixture.random_below(6).saturating_sub(2)];
            let write = test.fixture.one_in(2).then(|| replica(id, &latest));
            let is_taken = write.is_some() && id != "null" && model.iter().any(|(other, _)| other == id);
            if test.fixture.one_in(3) && !model.is_empty() {
                let (id, _) = model.remove(test.fixture.random_below(model.len()));
                assert_eq!((test.delete(&id, None), test.find(&id)), (Ok(id), None), "seed {seed}");
            } else {
                let added =
                    if test.fixture.one_in(3) { test.delete("", write.clone()) } else { test.put(write.clone()) };
                assert_eq!(added.is_err(), is_taken, "seed {seed}: {added:?}");
                if let Ok(added) = added {
                    assert!(write.is_none() || added == *id, "seed {seed}");
                    model.retain(|(other, _)| added != "null" || other != "null");
                    model.push((added, next));
                }
            }
            assert_eq!(test.list(), model, "seed {seed}");
            assert!(
                model.iter().all(|(id, generation)| test.find(id).unwrap().identity.generation == *generation),
                "{seed}"
            );
        }
        assert_eq!(invariants::check(&test.fixture.store).unwrap(), Vec::<String>::new());
    }
}

#[test]
fn replica_has_only_the_lock_of_its_source_and_must_continue_the_history() {
    let mut test = Test::new(1, Some(BucketLockRow { mode: 2, days: 1, years: 0 }));
    assert_eq!(test.delete("a", None), Err(ErrorCode::InvalidArgument));
    test.put(replica("a", "")).unwrap();
    assert_eq!(test.find("a").map(|row| (row.metadata.modified_ms, row.metadata.meta)), Some((5, None)));
    assert_eq!(test.put(replica("b", "")), Err(ErrorCode::PreconditionFailed));
    let lock = Some(om::Lock { mode: 1, until_ms: 6, held: Some(true) });
    test.put(ReplicaWrite { lock, ..replica("null", "a") }).unwrap();
    assert_eq!(test.put(replica("null", "null")), Err(ErrorCode::ObjectLocked));
    assert_eq!(test.delete("", replica("null", "null")), Err(ErrorCode::ObjectLocked));

    test.delete("", replica("marker", "null")).unwrap();
    let local = test.delete("", None).unwrap();
    for (id, is_removed) in [("a", false), (&local, false), ("marker", true)] {
        assert_eq!(test.delete(id, replica(id, &local)).is_ok(), is_removed, "{id}");
    }
}

#[test]
fn without_versioning_a_replica_replaces_only_an_older_copy() {
    let (mut test, refused) = (Test::new(1, None), Err(ErrorCode::InvalidBucketState));
    assert_eq!(test.put(replica("a", "")), refused);
    test.put(replica("null", "")).unwrap();
    test.put(ReplicaWrite { modified_ms: 6, ..replica("null", "null") }).unwrap();
    assert_eq!(test.put(replica("null", "null")), refused);
    let late = ReplicaWrite { modified_ms: u64::MAX, ..replica("null", "null") };
    assert_eq!(test.delete("", late.clone()), refused);
    test.put(None).unwrap();
    assert_eq!(test.put(late), refused);
}

#[test]
fn replica_needs_a_gateway() {
    let mut test = Test::new(1, None);
    test.caller.gateway_authorized = false;
    assert_eq!(test.put(replica("null", "")), Err(ErrorCode::PermissionDenied));
}
