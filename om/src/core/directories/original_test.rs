//! Compares the recorded originals with a model that remembers each file's last path outside a trash.

use std::collections::BTreeMap;

use ozone_common::ErrorCode;
use ozone_iam::{Original, TrashPath};
use ozone_proto::om::v1 as om;

use super::original;
use crate::core::Limits;
use crate::core::command::{Address, Command, Layout, Rename};
use crate::core::find_bucket;
use crate::core::queries::list;
use crate::core::test_support::{CoreFixture, address, bucket, name, put, seeds};

const NAMES: [&str; 4] = ["a", "b", "a1", "tmp"];
const CHECKPOINTS: [&str; 3] = [".Trash/anonymous/Current/", ".Trash/bob/Current/", "user/bob/.Trash/Current/"];
/// The directories that are or can contain a trash, and others to which they move.
const AROUND: [&str; 9] = [".Trash", ".Trash/bob", "user", "user/bob", "user/al", "user/bob/.Trash", "a", "b", "a/tmp"];

struct Lake {
    fixture: CoreFixture,
    address: Address,
}

impl Lake {
    fn new(seed: u64) -> Self {
        let mut lake = Self { fixture: CoreFixture::new(seed), address: address(&("vol".into(), "buc".into())) };
        let create = Command::CreateBucket(bucket(lake.address.clone(), "o", Layout::FileSystemOptimized));
        lake.fixture.run(create).unwrap();
        lake
    }

    /// Returns the original of an entry, which must exist.
    fn original(&mut self, path: &str) -> Original {
        assert!(self.entries().iter().any(|(found, _)| found == path), "{path}");
        let view = self.fixture.view();
        let bucket = find_bucket(&view, &self.address).unwrap();
        original::of(&view, (&self.address, &bucket), path.as_bytes(), |_| false).unwrap().unwrap()
    }

    fn pick<T: Copy>(&self, values: &[T]) -> T {
        values[self.fixture.random_below(values.len())]
    }

    fn path(&self) -> String {
        Vec::from_iter((0..=self.fixture.random_below(3)).map(|_| self.pick(&NAMES))).join("/")
    }

    fn put(&mut self, path: &str) {
        // A file can be in the way.
        let _outcome =
            self.fixture.run(Command::CommitKey(put(self.address.clone(), path.as_bytes(), "o", String::new())));
    }

    /// Creates the parents of `to` as Hadoop's clients do, and moves `from` there. The names can be in use.
    fn rename(&mut self, from: &str, to: &str) {
        if let Some((parent, _)) = to.trim_end_matches('/').rsplit_once('/') {
            self.put(&format!("{parent}/"));
        }
        let rename = Rename::unconditional(self.address.clone(), name(from.as_bytes()), name(to.as_bytes()), false);
        let is_possible =
            self.entries().iter().any(|(path, _)| path.trim_end_matches('/') == from.trim_end_matches('/'));
        // Only its source or a name in use can stop a move.
        let outcome = self.fixture.run(Command::Rename(rename));
        assert!(!is_possible || outcome.err() != Some(ErrorCode::InvalidPath), "{from} to {to}");
    }

    fn entries(&mut self) -> Vec<(String, u64)> {
        self.fixture.apply(0);
        let page = list::keys(&self.fixture.view(), &self.address, &om::ListKeys::default()).unwrap();
        page.keys.iter().map(|info| (String::from_utf8(info.key.to_vec()).unwrap(), info.inode)).collect()
    }

    fn step(&mut self, number: usize) {
        let entries = self.entries();
        let trashed = Vec::from_iter(entries.iter().map(|(path, _)| path.as_str()).filter(|path| is_deleted(path)));
        let (path, checkpoint) = (self.path(), self.pick(&CHECKPOINTS));
        let typed = self.pick(&["", "vol/buc/", "any/link/", "a/"]);
        let suffix = self.pick(&["", "", "7", "1800000000000"]);
        let directories = Vec::from_iter(trashed.iter().copied().filter(|path| path.ends_with('/')));
        let outside = entries.iter().map(|(path, _)| path).filter(|path| path.ends_with('/') && !is_in_trash(path));
        let outside = Vec::from_iter(outside);
        match self.fixture.random_below(20) {
            14..=17 => {
                let (from, to) = (self.pick(&AROUND), self.pick(&AROUND));
                if !to.starts_with(from) {
                    self.rename(from, to);
                }
            }
            18 | 19 if !outside.is_empty() => self.put(&format!("{}new", self.pick(&outside))),
            0..=3 => self.put(&path),
            4 | 5 => {
                let path = name(self.pick(&[&path[..], &path, &path, "user/bob"]).as_bytes());
                let address = self.address.clone();
                let delete = Command::DeletePath { address, path, recursive: true, to_trash: true, condition: None };
                // The path need not exist.
                let _outcome = self.fixture.run(delete);
            }
            6 => self.rename(&path, &format!("{checkpoint}{typed}{path}{suffix}")),
            7 => self.rename(checkpoint, &checkpoint.replace("Current", &format!("27{number:010}"))),
            _ if trashed.is_empty() => {}
            8 => self.rename(self.pick(&trashed), &format!("{checkpoint}{typed}{path}{suffix}")),
            9 | 10 => self.rename(self.pick(&trashed), &format!("{}/restored{number}", self.pick(&NAMES))),
            _ if directories.is_empty() => {}
            11 => self.rename(self.pick(&trashed), &format!("{}{path}", self.pick(&directories))),
            _ => self.rename(&path, &format!("{}{}", self.pick(&directories), self.pick(&NAMES))),
        }
    }
}

fn is_deleted(path: &str) -> bool {
    TrashPath::parse(path.as_bytes()).is_some_and(|trash| trash.is_deleted_entry())
}

fn is_in_trash(path: &str) -> bool {
    TrashPath::inside(path.as_bytes()).is_some()
}

#[test]
fn every_file_in_a_trash_is_known_by_its_last_path_outside() {
    let mut checked = 0;
    for seed in seeds(80) {
        let mut lake = Lake::new(seed);
        let mut last_paths = BTreeMap::new();
        for number in 0..80 {
            lake.step(number);
            for (path, inode) in lake.entries().into_iter().filter(|(path, _)| !path.ends_with('/')) {
                if !is_in_trash(&path) {
                    last_paths.insert(inode, path);
                    continue;
                }
                let view = lake.fixture.view();
                let bucket = find_bucket(&view, &lake.address).unwrap();
                let original_of = |path: &str| {
                    original::of(&view, (&lake.address, &bucket), path.as_bytes(), |_| false).unwrap().unwrap()
                };
                let (found, last) = (original_of(&path), last_paths[&inode].as_bytes());
                let expected = Original { path: last.into(), alternatives: None, region: last.into() };
                let shown = found.path.escape_ascii();
                assert!(found == expected, "seed {seed}: {path} was {}, not {shown}", last_paths[&inode]);
                for directory in path.match_indices('/').map(|(end, _)| &path[..=end]).filter(|it| is_deleted(it)) {
                    assert!(last.starts_with(&original_of(directory).region), "seed {seed}: {path} in {directory}");
                }
                checked += 1;
            }
        }
    }
    assert!(checked > 1000, "{checked}");
}

#[test]
fn an_entry_keeps_its_original_anywhere_in_a_trash() {
    let mut lake = Lake::new(1);
    lake.put("secret/d/f");
    let mut from = "secret/d";
    for to in ["user/al/.Trash/Current/x", "user/al/.Trash/keep", ".Trash/keep", ".Trash/al/keep", ".Trash/al/1/y"] {
        lake.rename(from, to);
        assert_eq!(lake.original(&format!("{to}/f")).path, b"secret/d/f", "{to}");
        from = to;
    }
}

#[test]
fn a_record_that_returns_to_a_trash_does_not_cover_what_its_directory_has_taken_in_since() {
    let mut lake = Lake::new(1);
    ["shared/d/f", "secret/f"].into_iter().for_each(|path| lake.put(path));
    lake.rename("shared/d", ".Trash/al/Current/shared/d");
    lake.rename(".Trash/al/Current", "out");
    lake.rename("secret", "out/shared/d/secret");
    lake.put("out/shared/d/new");
    for to in [".Trash/al/Current", ".Trash/al/old", ".Trash/old", "user/al/.Trash/old"] {
        lake.rename("out", to);
        for path in ["shared/d/secret/f", "shared/d/new"] {
            assert_eq!(lake.original(&format!("{to}/{path}")).path, format!("out/{path}").as_bytes(), "{to}");
        }
        lake.rename(to, "out");
    }
}

#[test]
fn a_trash_that_returns_does_not_cover_what_it_has_taken_in_since() {
    for (moved, rest) in [(".Trash", "al/1"), ("user/al/.Trash", "1"), ("user/al", ".Trash/1"), ("user", "al/.Trash/1")]
    {
        let mut lake = Lake::new(1);
        lake.put("shared/d/f");
        lake.rename("shared/d", &format!("{moved}/{rest}/d"));
        lake.rename(moved, "secret");
        lake.put(&format!("secret/{rest}/d/new"));
        lake.rename("secret", moved);
        assert_eq!(lake.original(&format!("{moved}/{rest}/d/new")).path, format!("secret/{rest}/d/new").as_bytes());
    }
}

#[test]
fn a_move_brings_a_limited_number_of_checkpoints() {
    let mut lake = Lake::new(1);
    let rename = |lake: &mut Lake, from: &[u8], to: &[u8]| {
        let rename = Rename::unconditional(lake.address.clone(), name(from), name(to), false);
        lake.fixture.run(Command::Rename(rename)).err()
    };
    (0..Limits::SMALL.tree_paths).for_each(|number| lake.put(&format!("d/{number}/")));
    assert_eq!([rename(&mut lake, b"d", b".Trash"), rename(&mut lake, b".Trash", b"d")], [None, None]);
    lake.put("d/more/");
    assert_eq!(rename(&mut lake, b"d", b".Trash"), Some(ErrorCode::InvalidArgument));
    lake.put("user/");
    assert_eq!(rename(&mut lake, b"d", b"user/al"), None, "a home's other entries do not count");
}

#[test]
fn a_deleted_directory_widens_its_region_only_as_far_as_its_arrivals_need() {
    let mut lake = Lake::new(1);
    let trash = "user/bob/.Trash/Current/job/out/";
    lake.put("job/out/x");
    lake.rename("job/out", trash);
    for (from, to, region) in [
        ("job/out/y", "y", "job/out/"),
        // Hadoop's shell adds a time to the name of a directory if a deleted file has that name.
        ("job/out/x/part", "x1799400000000/part", "job/out/"),
        ("job/outer/z", "z", "job/"),
        ("other", "other", ""),
    ] {
        let to = format!("{trash}{to}");
        lake.put(from);
        lake.rename(from, &to);
        assert_eq!((lake.original(&to).path, lake.original(trash).region), (from.into(), region.into()));
    }
}
