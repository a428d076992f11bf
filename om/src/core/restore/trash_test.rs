//! Checks that no restore gives a file in a trash an original path at which that file has never been.

use std::collections::BTreeSet;

use ozone_iam::TrashPath;
use ozone_proto::om::v1 as om;

use super::test_support::{Bucket, at, from, path};
use crate::core::command::{Command, Layout};
use crate::core::directories::original;
use crate::core::test_support::seeds;

const CURRENT: &str = ".Trash/anonymous/Current";

/// A bucket whose files all have different texts.
struct Model {
    bucket: Bucket,
    /// Each text with each path that it has had outside a trash.
    places: BTreeSet<(String, String)>,
    checked: usize,
}

impl Model {
    fn new(seed: u64) -> Self {
        Self { bucket: Bucket::new(seed, Layout::FileSystemOptimized), places: BTreeSet::new(), checked: 0 }
    }

    fn check(&mut self, context: &str) {
        for (path, seen) in self.bucket.contents().into_iter().filter(|(_, seen)| !seen.text.is_empty()) {
            if TrashPath::inside(path.as_bytes()).is_none() {
                self.places.insert((seen.text, path));
                continue;
            }
            let (view, row) = (self.bucket.fixture.view(), self.bucket.row());
            let original_of = |path: &str| original::of(&view, (&at(), &row), path.as_bytes(), |_| false).unwrap();
            let found = original_of(&path).filter(|it| it.alternatives.is_none()).map(|it| it.path).unwrap_or_default();
            let found = String::from_utf8(found).unwrap();
            assert!(self.places.contains(&(seen.text, found.clone())), "`{path}` never was `{found}`: {context}");
            for directory in path.match_indices('/').filter_map(|(end, _)| original_of(&path[..=end])) {
                assert!(found.as_bytes().starts_with(&directory.region), "`{path}` is outside its region: {context}");
            }
            self.checked += 1;
        }
    }

    fn restore(&mut self, request: &om::StartRestore, context: &str) {
        // The path need not exist.
        let Ok(id) = self.bucket.start(request) else { return };
        while self.bucket.status(id).is_active() {
            for step in self.bucket.next_steps(id) {
                self.bucket.run(Command::Restore(step)).unwrap();
                self.check(context);
            }
        }
    }

    fn pick(&self, values: &[&str]) -> String {
        values[self.bucket.fixture.random_below(values.len())].replace("CURRENT", CURRENT)
    }
}

fn to(from: &str, to: &str) -> om::RestorePath {
    om::RestorePath { to: to.to_owned().into(), overwrite: true, ..path(from) }
}

#[test]
fn a_restore_keeps_the_originals_in_a_trash() {
    for (steps, restored) in [
        // The restore fills another deleted directory of the same name.
        ("put d/k 1, trash d, put d/k 2, trash d/k, snap s, rm CURRENT, rm d, put d/x 3, trash d", path("")),
        ("put e/k 1, mkdir CURRENT, mv e CURRENT/d, snap s, rm CURRENT, put d/x 2, trash d", path("")),
        // It moves a directory back that has a newer file.
        ("put d/x 1, trash d, snap s, mv CURRENT/d e, put e/k 2", path("")),
        // It copies old records into a trash.
        ("put d/x 1, trash d, mv .Trash e, put e/anonymous/Current/d/k 2, snap s", to("e", ".Trash")),
    ] {
        let mut model = Model::new(1);
        for step in steps.replace("CURRENT", CURRENT).split(", ") {
            model.bucket.step(step).unwrap();
            model.check(step);
        }
        let before = model.bucket.contents();
        model.restore(&from("s", [restored]), steps);
        assert_ne!(model.bucket.contents(), before, "{steps}");
    }
}

#[test]
fn random_restores_keep_the_originals_in_a_trash() {
    const LIVE: [&str; 6] = ["a", "b", "a/a", "a/b", "b/a", "a/a/b"];
    const ANY: [&str; 9] = ["a", "b", "a/a", "b/a", ".Trash", "CURRENT", "CURRENT/a", "CURRENT/a/b", "CURRENT/b"];
    let mut checked = 0;
    for seed in seeds(40) {
        let (mut model, mut snapshots) = (Model::new(seed), 0);
        for number in 0..50 {
            let (live, one, other) = (model.pick(&LIVE), model.pick(&ANY), model.pick(&ANY));
            let context = format!("seed {seed}, step {number}");
            let step = match model.bucket.fixture.random_below(14) {
                0..=3 => format!("put {live}/f {number}"),
                4..=6 => format!("trash {live}"),
                7 | 8 => format!("mv {one} {other}"),
                9 => format!("rm {one}"),
                10 | 11 if snapshots != 0 => {
                    let snapshot = format!("s{}", 1 + model.bucket.fixture.random_below(snapshots));
                    let restored = if model.bucket.fixture.one_in(3) { to(&one, &other) } else { path("") };
                    model.restore(&from(&snapshot, [restored]), &context);
                    continue;
                }
                _ => {
                    snapshots += 1;
                    format!("snap s{snapshots}")
                }
            };
            // Many random steps are refused, and change nothing.
            model.bucket.step(&step).ok();
            model.check(&context);
        }
        checked += model.checked;
    }
    assert!(checked > 1000, "{checked}");
}
