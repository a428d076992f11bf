//! Compares the recorded originals with a model that remembers each file's last path outside a trash.

use std::collections::BTreeMap;

use ozone_iam::{Original, TrashPath};
use ozone_proto::om::v1 as om;

use super::original;
use crate::core::command::{Address, Command, Layout, Rename};
use crate::core::find_bucket;
use crate::core::queries::list;
use crate::core::test_support::{CoreFixture, address, bucket, name, put, seeds};

const NAMES: [&str; 4] = ["a", "b", "a1", "tmp"];
const CHECKPOINTS: [&str; 3] = [".Trash/anonymous/Current/", ".Trash/bob/Current/", "user/bob/.Trash/Current/"];

struct Lake {
    fixture: CoreFixture,
    address: Address,
}

impl Lake {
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
        let _outcome = self.fixture.run(Command::Rename(rename));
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
        match self.fixture.random_below(10) {
            0..=3 => self.put(&path),
            4 | 5 => {
                let path = name(self.pick(&[&path[..], &path, &path, "user/bob"]).as_bytes());
                let address = self.address.clone();
                let delete = Command::DeletePath { address, path, recursive: true, to_trash: true, if_closed_at: 0 };
                // The path need not exist.
                let _outcome = self.fixture.run(delete);
            }
            6 => self.rename(&path, &format!("{checkpoint}{typed}{path}{suffix}")),
            7 => self.rename(checkpoint, &checkpoint.replace("Current", &format!("27{number:010}"))),
            _ if trashed.is_empty() => {}
            8 => self.rename(self.pick(&trashed), &format!("{checkpoint}{typed}{path}{suffix}")),
            _ => {
                let from = self.pick(&trashed);
                self.rename(from, &format!("{}/restored{number}", self.pick(&NAMES)));
            }
        }
    }
}

fn is_deleted(path: &str) -> bool {
    TrashPath::parse(path.as_bytes()).is_some_and(|trash| trash.is_deleted_entry())
}

#[test]
fn every_file_in_a_trash_is_known_by_its_last_path_outside() {
    let mut checked = 0;
    for seed in seeds(40) {
        let mut lake = Lake { fixture: CoreFixture::new(seed), address: address(&("vol".into(), "buc".into())) };
        lake.fixture
            .run(Command::CreateBucket(bucket(lake.address.clone(), "o", Layout::FileSystemOptimized)))
            .unwrap();
        let mut last_paths = BTreeMap::new();
        for number in 0..80 {
            lake.step(number);
            for (path, inode) in lake.entries().into_iter().filter(|(path, _)| !path.ends_with('/')) {
                if !is_deleted(&path) {
                    last_paths.insert(inode, path);
                    continue;
                }
                let view = lake.fixture.view();
                let bucket = find_bucket(&view, &lake.address).unwrap();
                let found = original::of(&view, (&lake.address, &bucket), path.as_bytes(), |_| false).unwrap();
                let expected = Original { path: last_paths[&inode].clone().into(), alternatives: None };
                let shown = found.as_ref().map(|it| String::from_utf8_lossy(&it.path));
                assert!(found == Some(expected), "seed {seed}: {path} was {}, not {shown:?}", last_paths[&inode]);
                checked += 1;
            }
        }
    }
    assert!(checked > 1000, "{checked}");
}

/// Hadoop's shell adds a time to the name of a directory if a deleted file has that name.
#[test]
fn a_deleted_directory_takes_a_file_whose_parent_has_a_suffix() {
    let mut lake = Lake { fixture: CoreFixture::new(1), address: address(&("vol".into(), "buc".into())) };
    lake.fixture.run(Command::CreateBucket(bucket(lake.address.clone(), "o", Layout::FileSystemOptimized))).unwrap();
    let trash = "user/bob/.Trash/Current/out";
    lake.put("out/x");
    lake.rename("out", trash);
    for (from, is_moved) in [("out/x/part", true), ("out/y/other", false)] {
        let to = format!("{trash}/x1799400000000/{}", &from[6..]);
        lake.put(from);
        lake.rename(from, &to);
        assert_eq!(lake.entries().iter().any(|(path, _)| *path == to), is_moved, "{from}");
    }
}
