//! Tests that no side effect removes or resets the settings of a directory, and that other directories still vanish.

use std::collections::BTreeMap;

use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::name::POSIX_ACL;
use ozone_kvstore::{Batch, Store};
use ozone_proto::om::v1::{self as om, lifecycle::Rule};

use super::tree::find_file_or_directory;
use crate::core::command::*;
use crate::core::lifecycle::test_support::{put_rules, run_due_work};
use crate::core::queries::list;
use crate::core::test_support::{CoreFixture, address, bucket, delete, name, put, seeds};
use crate::core::{find_bucket, invariants};
use crate::tables::key::{self, Identity, KeyRow};
use crate::tables::{encode, usage};

/// The number of kinds that [`choose`] knows.
const KINDS: usize = 10;

fn place() -> Address {
    address(&("vol".into(), "buc".into()))
}

fn write(path: &str, is_bare_marker: bool) -> Command {
    let mut commit = put(place(), path.as_bytes(), "alice", "");
    commit.object().is_bare_marker = is_bare_marker;
    Command::CommitKey(commit)
}

fn mkdir(path: &str, mode: u32) -> Command {
    let attributes = Some(NewAttributes { unmasked_mode: Some(0o777), ..NewAttributes::with_mode(mode) });
    Command::CreateDirectory { address: place(), path: name(path.as_bytes()), attributes, require_parent: false }
}

fn delete_keys(keys: &[String]) -> Command {
    let keys = keys.iter().map(|key| Ok((name(key.as_bytes()), None))).collect();
    Command::DeleteKeys { address: place(), keys, bypass: false }
}

/// Returns a command that gives a directory a setting. Its value is unique for each `number` up to 255.
fn choose(kind: usize, path: &str, number: u32) -> Command {
    let (address, path, unique) = (place(), name(path.as_bytes()), format!("n{number}"));
    let set = SetAttributes {
        address: place(),
        path: Some(path.clone()),
        mode: None,
        owner: None,
        group: None,
        modified_ms: None,
        accessed_ms: None,
        extended: Vec::new(),
        removed: Vec::new(),
        expected_mode: None,
        expected_extended: Vec::new(),
        requires_enforcement: false,
    };
    let update =
        UpdateDirectory { address, path: path.clone(), quota_bytes: None, quota_names: None, snapshottable: None };
    let extended = |name: &str, value: String| vec![(name.to_owned(), value.into())];
    let defaults = format!("default:user::rwx,default:user:{unique}:r-x,default:group::---,default:mask::r-x");
    Command::SetAttributes(match kind {
        0 => SetAttributes { mode: Some(number), ..set },
        1 => SetAttributes { owner: Some(unique), ..set },
        2 => SetAttributes { group: Some(unique), ..set },
        3 => SetAttributes { extended: extended(POSIX_ACL, defaults + ",default:other::---"), ..set },
        4 => SetAttributes { extended: extended("user.note", unique), ..set },
        5 => return Command::UpdateDirectory(UpdateDirectory { quota_bytes: Some(1 << 30), ..update }),
        6 => return Command::UpdateDirectory(UpdateDirectory { quota_names: Some(1000), ..update }),
        7 => return Command::UpdateDirectory(UpdateDirectory { snapshottable: Some(true), ..update }),
        8 => {
            let change = StorageChange::Policy(om::StoragePolicy::Cold);
            return Command::SetStorage(SetStorage { address: place(), path: Some(path), change });
        }
        _ => {
            let change = AclChange::Add(vec![format!("user:{unique}:r[DEFAULT]").parse().unwrap()]);
            return Command::ChangeAcl { object: AclTarget::Key(place(), path, None), change };
        }
    })
}

struct Test(CoreFixture);

impl Test {
    /// Creates a bucket whose root has a mode, so that the owners of its entries count.
    fn new(seed: u64) -> Self {
        let mut test = Self(CoreFixture::new(seed));
        let create = CreateBucket { root_mode: Some(0o777), ..bucket(place(), "alice", Layout::FileSystemOptimized) };
        assert!(test.run(Command::CreateBucket(create)));
        test
    }

    fn run(&mut self, command: Command) -> bool {
        let caller = Caller { user: "alice".into(), admin: true, ..Caller::default() };
        let outcome = self.0.run(CommandRequest { caller, acl_checks: Vec::new(), command });
        self.0.apply(0);
        assert_eq!(invariants::check(&self.0.store).unwrap(), [""; 0]);
        outcome.is_ok()
    }

    fn expire_all(&mut self) {
        assert!(self.run(put_rules(&place(), vec![Rule { expire_days: 1, ..Rule::default() }])));
        for _ in 0..2 {
            self.0.now_ms += 3 * 24 * 3600 * 1000;
            run_due_work(&mut self.0);
        }
        assert!(self.run(put_rules(&place(), Vec::new())));
    }

    /// Returns the keys that S3 lists.
    fn keys(&self, prefix: &str) -> Vec<String> {
        let request = om::ListKeys { prefix: prefix.to_owned().into(), ..Default::default() };
        let page = list::keys(&self.0.view(), &place(), &request).unwrap();
        page.keys.iter().map(|info| String::from_utf8_lossy(&info.key).into_owned()).collect()
    }

    /// Describes the identity and all settings of a directory.
    fn settings(&self, path: &str) -> Option<String> {
        let (view, bucket) = (self.0.view(), find_bucket(&self.0.store, &place()).unwrap());
        let row = find_file_or_directory(&view, &bucket, path.as_bytes(), None).unwrap()?.row;
        let used = usage::get(&view, BucketId(bucket.id), DirectoryId(row.identity.directory)).unwrap();
        Some(format!(
            "{:?}",
            (
                row.identity.directory,
                row.metadata.owner,
                row.metadata.attributes,
                row.metadata.acl,
                used.quota_bytes,
                used.quota_names
            )
        ))
    }
}

#[test]
fn only_a_request_for_the_directory_itself_ends_its_settings() {
    const DIRECTORIES: [&str; 6] = ["a", "b", "a/a", "a/b", "b/a", "a/a/a"];
    for seed in seeds(40) {
        let mut test = Test::new(seed);
        let mut chosen: BTreeMap<String, Option<String>> = BTreeMap::new();
        for step in 0..120 {
            let [directory, other] = [(); 2].map(|()| DIRECTORIES[test.0.random_below(DIRECTORIES.len())]);
            let (marker, file) = (format!("{directory}/"), format!("{directory}/f"));
            let is_within = |path: &str, top: &str| format!("{path}/").starts_with(&format!("{top}/"));
            let rename = |from: &str, to: &str| {
                Command::Rename(Rename::unconditional(place(), name(from.as_bytes()), name(to.as_bytes()), false))
            };
            match test.0.random_below(14) {
                0 | 1 if test.run(choose(test.0.random_below(KINDS), directory, step)) => {
                    chosen.insert(directory.to_owned(), test.settings(directory));
                }
                2 if test.settings(directory).is_none() => {
                    assert!(test.run(mkdir(directory, 0o700)));
                    // A default ACL takes the place of the umask.
                    let settings = test.settings(directory).filter(|it| !it.contains(POSIX_ACL));
                    chosen.extend(settings.is_some().then(|| (directory.to_owned(), settings)));
                }
                3 => assert!(test.run(mkdir(directory, 0o755))),
                4 => assert!(test.run(write(&marker, test.0.one_in(2)))),
                // S3A deletes the markers of all ancestors after a write.
                5 | 6 => {
                    assert!(test.run(write(&file, false)));
                    let markers = Vec::from_iter(file.match_indices('/').map(|(end, _)| file[..=end].to_owned()));
                    assert!(test.run(delete_keys(&markers)));
                }
                7 | 8 => assert!(test.run(delete_keys(&[file]))),
                9 => drop(test.run(rename(&file, &format!("{other}/f")))),
                10 if test.run(rename(directory, other)) => {
                    let moved = |path: String| match is_within(&path, directory) {
                        true => path.replacen(directory, other, 1),
                        false => path,
                    };
                    chosen = chosen.into_iter().map(|(path, settings)| (moved(path), settings)).collect();
                }
                11 if test.0.one_in(4) => test.expire_all(),
                12 => {
                    // An implicit directory stays once if its parent no longer passes on the ACL that it has.
                    (0..=DIRECTORIES.len()).for_each(|_| assert!(test.run(delete_keys(&test.keys(&marker)))));
                    assert_eq!(test.keys(&marker), [""; 0], "seed {seed}, step {step}");
                    chosen.retain(|path, _| !is_within(path, directory));
                }
                13 => {
                    let (path, to_trash) = (name(directory.as_bytes()), test.0.one_in(2));
                    test.run(Command::DeletePath {
                        address: place(),
                        path,
                        recursive: true,
                        to_trash,
                        condition: None,
                    });
                    chosen.retain(|path, _| !is_within(path, directory));
                }
                _ => {}
            }
            for (path, settings) in &chosen {
                assert_eq!(test.settings(path), *settings, "seed {seed}, step {step}: {path}");
            }
        }
    }
}

#[test]
fn the_default_mode_is_chosen_if_a_chmod_has_set_it() {
    let mut test = Test::new(1);
    for command in [mkdir("made", 0o755), write("set/f", false), choose(0, "set", 0o755), write("made/f", false)] {
        assert!(test.run(command));
    }
    for key in test.keys("") {
        assert!(test.run(delete(place(), key.as_bytes())));
    }
    assert_eq!(test.keys(""), ["set/"]);
}

/// A recursive delete follows the listing, so each marker goes before its contents.
#[test]
fn a_recursive_delete_over_s3_leaves_only_directories_with_chosen_settings() {
    for kind in 0..KINDS {
        let mut test = Test::new(1);
        let set_up = [mkdir("hr", 0o755), choose(kind, "hr", 0o700), mkdir("hr/made/too", 0o755)];
        let contents = [write("hr/marked/", true), write("hr/marked/f", false), write("hr/made/too/d/f", false)];
        set_up.into_iter().chain(contents).for_each(|command| assert!(test.run(command)));
        for key in test.keys("") {
            assert!(test.run(delete(place(), key.as_bytes())));
        }
        // The directories that alice has made in another user's are hers.
        let left: &[&str] = if kind == 1 { &["hr/", "hr/made/"] } else { &["hr/"] };
        assert_eq!(test.keys(""), left, "{kind}");
        left.iter().rev().for_each(|key| assert!(test.run(delete(place(), key.as_bytes()))));
        assert_eq!(test.settings("hr"), None);
    }
}

#[test]
fn a_directory_that_an_earlier_release_has_made_implicit_keeps_its_mode_quota_and_policies() {
    for kind in [0, 3, 4, 5, 6, 7, 8] {
        let mut test = Test::new(1);
        assert!(test.run(write("hr/f", false)) && test.run(choose(kind, "hr", 0o700)));
        let bucket = find_bucket(&test.0.store, &place()).unwrap();
        let entry = find_file_or_directory(&test.0.view(), &bucket, b"hr", None).unwrap().unwrap();
        let (mut batch, row) =
            (Batch::new(), KeyRow { identity: Identity { implicit: true, ..entry.row.identity }, ..entry.row });
        batch.put(key::TABLE, key::key(BucketId(bucket.id), &entry.location.name), encode(&row));
        test.0.store.write(&batch).unwrap();
        let before = test.settings("hr");
        assert!(test.run(delete(place(), b"hr/f")));
        assert_eq!((test.settings("hr"), test.keys("")), (before, vec!["hr/".to_owned()]), "{kind}");
    }
}
