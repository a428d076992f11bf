//! Restores random paths after random changes, under failovers and concurrent writes, and compares the result with
//! what clients saw at the time of the source.

use std::collections::BTreeMap;

use ozone_common::ErrorCode;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_proto::om::v1::{self as om, RestoreState};

use super::test_support::{Bucket, Contents, Seen, at, decode, encode, from, path, second};
use crate::core::command::{BucketChange, Command, Layout, RestoreCommand, Versioning};
use crate::core::test_support::seeds;
use crate::tables::key::{self, KeyRow, MetaRow};
use crate::tables::{copied, past, shared, snapshot, snapshot_restore, usage};

fn random_path(bucket: &Bucket) -> String {
    // `a.` sorts between `a` and `a/`.
    let is_tree = bucket.row().layout() == Layout::FileSystemOptimized;
    let rare: &[&str] = if is_tree { &["~", "*"] } else { &["~", "a/", "/a", "a/.snapshot"] };
    let part = || match bucket.fixture.one_in(8) {
        true => rare[bucket.fixture.random_below(rare.len())],
        false => ["a", "b", "a."][bucket.fixture.random_below(3)],
    };
    (0..=bucket.fixture.random_below(3)).map(|_| part()).collect::<Vec<_>>().join("/")
}

/// Returns a path that is likely to exist, without a trailing slash.
fn known_path(bucket: &Bucket, contents: &Contents) -> String {
    let known = contents.keys().nth(bucket.fixture.random_below(contents.len())).filter(|path| !path.is_empty());
    known.map_or_else(|| random_path(bucket), |path| path.strip_suffix('/').unwrap_or(path).to_owned())
}

fn change(bucket: &mut Bucket, count: usize, has_snapshots: bool) {
    for _ in 0..count {
        let (new, old) = (random_path(bucket), known_path(bucket, &bucket.contents()));
        let number = bucket.fixture.sequence;
        let step = match bucket.fixture.random_below(37) {
            0..=2 => format!("put {new} {number}"),
            3 => format!("put {new}/"),
            4..=6 => format!("write {new} {}", 1 + number % 2),
            7 => format!("append {old} {}", if number.is_multiple_of(4) { 40 } else { 1 }),
            8 => format!("upload {new}"),
            9 => format!("convert {old}"),
            10 => format!("mkdir {new}"),
            11..=15 => format!("mv {old} {new}"),
            16 => format!("del {old}"),
            17 => format!("del {old}/"),
            18 => format!("rm {old}"),
            19 => format!("trash {old}"),
            24 => format!("merge {old}"),
            25 | 26 => format!("concat {old} {}", known_path(bucket, &bucket.contents())),
            27 => format!("object {new} {number}"),
            28 => format!("put {new}"),
            // Versions alone bring back nothing that was erased or changed in place.
            _ if !has_snapshots => format!("del {old}"),
            20 => format!("erase {old}"),
            21 => format!("tag {old} {number}"),
            22 => format!("chmod {old} 7{}0", number % 8),
            23 => format!("chmod / 7{}0", number % 8),
            29 => format!("chown {old} user{}", number % 3),
            30 => format!("touch {old} {number}"),
            31 => format!("acl {old} user{}", number % 3),
            32 | 33 => format!("storage {old} {}", ["1", "2", "3", "cold", "ssd", "coded"][number as usize % 6]),
            34 => format!("storage / {}", ["cold", "ssd", "coded"][number as usize % 3]),
            // No quota is small enough to refuse a restore.
            35 => format!("allow {old} {}", 10_000 * (number % 3)),
            _ => format!("quota {old} {}", (number % 3) << 40),
        };
        // Many random steps are refused, and change nothing.
        bucket.step(&step).ok();
    }
}

fn is_under(path: &str, top: &str, is_tree: bool) -> bool {
    match is_tree {
        true => top.is_empty() || format!("{path}/").starts_with(&format!("{}/", top.trim_end_matches('/'))),
        false if top.is_empty() || top.ends_with('/') => path.starts_with(top),
        false => path == top,
    }
}

/// Runs a restore to its end. Commands are repeated and lost, and `between` runs now and then.
fn finish_roughly(bucket: &mut Bucket, id: u64, mut between: impl FnMut(&mut Bucket)) -> om::RestoreStatus {
    while bucket.status(id).is_active() {
        let steps = bucket.next_steps(id);
        let applied = bucket.fixture.sequence;
        if bucket.fixture.one_in(4) {
            steps.iter().for_each(|step| drop(bucket.fixture.run_unapplied(Command::Restore(step.clone())).unwrap()));
            bucket.fixture.fail_over(applied + bucket.fixture.random_below(steps.len()) as u64, false);
            bucket.fixture.apply(0);
        }
        for step in steps {
            if bucket.fixture.one_in(6) {
                between(bucket);
            }
            if !bucket.fixture.one_in(15) {
                bucket.run(Command::Restore(step)).unwrap();
            }
        }
    }
    bucket.status(id)
}

fn assert_same(actual: &Contents, expected: &Contents, context: &str) {
    for path in actual.keys().chain(expected.keys()) {
        assert_eq!(actual.get(path), expected.get(path), "`{path}` in {context}");
    }
}

/// Restores one random path, checks the result and undoes it.
fn restore_once(bucket: &mut Bucket, source: &Contents, request: om::StartRestore, totals: &mut om::RestoreCounts) {
    let is_tree = bucket.row().layout() == Layout::FileSystemOptimized;
    let top = if bucket.fixture.one_in(2) { String::new() } else { known_path(bucket, source) };
    let to = if bucket.fixture.one_in(5) { random_path(bucket) } else { String::new() };
    let requested = om::RestorePath { to: encode(&to).into(), overwrite: true, ..path(&top) };
    let request = om::StartRestore { paths: vec![requested], ..request };
    let before = bucket.details();
    let (plan, id) = match (bucket.plan(&request), bucket.start(&request)) {
        (Ok(plan), Ok(id)) => (plan, id),
        (Err(planned), Err(started)) if planned.code == started => {
            assert!(matches!(started, ErrorCode::KeyNotFound | ErrorCode::NotADirectory), "{planned}");
            return;
        }
        other => panic!("the dry run and the start disagree: {other:?}"),
    };
    let status = finish_roughly(bucket, id, Bucket::settle);
    let context = format!("{status:?} after {:?}", plan.changes);
    assert_eq!(
        (status.state(), status.done, status.planned),
        (RestoreState::Done, plan.counts, plan.counts),
        "{context}"
    );
    totals.created += status.done.unwrap().created;
    totals.replaced += status.done.unwrap().replaced;
    totals.updated += status.done.unwrap().updated;
    totals.renamed += status.done.unwrap().renamed;
    totals.deleted += status.done.unwrap().deleted;

    let (top, target) = (decode(&status.paths[0].path), decode(status.paths[0].target()));
    let mut expected = before.clone();
    expected.retain(|path, _| !is_under(path, &target, is_tree) || path.is_empty());
    let restored = source.iter().filter(|(path, _)| is_under(path, &top, is_tree) && (is_tree || !path.is_empty()));
    expected.extend(restored.map(|(path, seen)| (path.replacen(&top, &target, 1), seen.clone())));
    // Directories above the target may be created, and their visibility over S3 may change.
    let without_ancestors = |mut contents: Contents| {
        contents.retain(|path, _| !(is_tree && path.ends_with('/') && target.starts_with(path) && *path != target));
        contents
    };
    bucket.settle();
    let actual = bucket.details();
    for (path, seen) in expected.iter_mut().filter(|(path, _)| top != target && is_under(path, &target, is_tree)) {
        // A copy leaves the properties of each directory as they are, and the bucket's root has no time to copy.
        let Some(found) = actual.get(path).filter(|found| found.metadata.metadata.properties.is_some()) else {
            continue;
        };
        let kept = before.get(path).and_then(|seen| seen.metadata.metadata.properties.clone());
        seen.metadata.metadata.properties = Some(kept.unwrap_or_default());
        if top.is_empty() && *path == target {
            seen.metadata.metadata.modified_ms = found.metadata.metadata.modified_ms;
            seen.metadata.metadata.entries_changed_ms = found.metadata.metadata.entries_changed_ms;
        }
    }
    assert_same(&without_ancestors(actual), &without_ancestors(expected), &context);
    // Once the restore has deleted a key, its name can stand for the prefix.
    let mut again = bucket.plan(&request).unwrap().changes;
    again.retain(|change| is_tree || is_under(&decode(&change.path), &target, false));
    assert_eq!(again, [], "a second restore has nothing to do after {context}");

    if status.undo_snapshot.is_empty() {
        assert_eq!(status.done.unwrap().total(), 0);
    } else if bucket.fixture.one_in(2) {
        let undone = bucket.restore(&om::StartRestore { undo: id, ..Default::default() });
        assert_eq!(undone.state(), RestoreState::Done, "{undone:?}");
        assert_same(
            &without_ancestors(bucket.details()),
            &without_ancestors(before),
            &format!("the undo of {context}"),
        );
    }
}

/// Restores the whole bucket while a client writes. Her writes stay, and all that is not restored is reported.
fn restore_beside_writer(bucket: &mut Bucket, source: &Contents, request: &om::StartRestore) -> u64 {
    let id = bucket.start(request).unwrap();
    let mut written = BTreeMap::new();
    let status = finish_roughly(bucket, id, |bucket| {
        let (path, text) = (known_path(bucket, source), bucket.fixture.sequence.to_string());
        if bucket.step(&format!("put {path} {text}")).is_ok() {
            written.insert(bucket.find(&path).unwrap().identity.generation, (path, text));
        }
    });
    bucket.settle();
    let actual = bucket.details();
    let last: BTreeMap<_, _> = written.into_values().collect();
    for (path, text) in &last {
        // A file that is written into a directory moves back with it.
        let has_moved = status.done.unwrap().renamed != 0 && actual.values().any(|seen| seen.text == *text);
        assert!(has_moved || actual.get(path).is_some_and(|seen| seen.text == *text), "`{path}` is lost: {status:?}");
    }
    let reported = Vec::from_iter(status.skipped_changes.iter().map(|it| decode(&it.path)));
    for (path, seen) in
        source.iter().filter(|(path, _)| !path.is_empty() && !path.ends_with('/') && !last.contains_key(*path))
    {
        let is_written = actual.get(path).is_some_and(|found| last.values().any(|text| *text == found.text));
        let is_reported = reported.iter().any(|top| is_under(path, top, true));
        assert!(actual.get(path) == Some(seen) || is_reported || is_written, "`{path}` is not restored: {status:?}");
    }
    assert_eq!(status.state() == RestoreState::Done, status.skipped == 0);
    status.skipped
}

#[test]
fn random_restores_bring_back_what_clients_saw() {
    let (mut totals, mut skipped) = (om::RestoreCounts::default(), 0);
    for seed in seeds(60) {
        let layout = if seed % 4 < 2 { Layout::FileSystemOptimized } else { Layout::ObjectStore };
        let is_versioned = seed % 4 == 3;
        let mut bucket = Bucket::new(seed, layout);
        if is_versioned {
            bucket.update(BucketChange { versioning: Some(Versioning::Enabled), ..BucketChange::default() });
        }
        let has_snapshots = seed % 8 != 7;
        if seed % 8 == 1 {
            bucket.steps("put */*/*/a 1, write */*/*/~ 1, mkdir */*/*/b, mkdir a/*/*, mv * a/*/*/*");
        }
        let mut sources = Vec::new();
        for round in 0..4 {
            let count = 5 + bucket.fixture.random_below(30);
            change(&mut bucket, count, has_snapshots);
            let name = format!("s{round}");
            let open = known_path(&bucket, &bucket.contents());
            let is_open = !is_versioned && bucket.fixture.one_in(2) && bucket.step(&format!("open {open}")).is_ok();
            (0..round).filter(|_| is_open).for_each(|_| _ = bucket.steps(&format!("sync {open}")));
            if has_snapshots {
                bucket.steps(&format!("snap {name}"));
            }
            let by_time = om::StartRestore { as_of_ms: bucket.fixture.now_ms, ..Default::default() };
            sources.push((bucket.details(), if has_snapshots && seed % 3 != 0 { from(&name, []) } else { by_time }));
            if is_open {
                bucket.steps(&format!("close {open}"));
            }
            let count = bucket.fixture.random_below(25);
            change(&mut bucket, count, has_snapshots);
            let (source, request) = sources[bucket.fixture.random_below(sources.len())].clone();
            match bucket.fixture.one_in(4) {
                true => skipped += restore_beside_writer(&mut bucket, &source, &request),
                false => restore_once(&mut bucket, &source, request, &mut totals),
            }
        }

        // After all snapshots have expired, only keys and versions have data.
        let id = BucketId(bucket.row().id);
        bucket.fixture.now_ms += 8 * 86_400_000;
        let records =
            Vec::from_iter(snapshot_restore::all(&bucket.fixture.store, None).unwrap().map(|it| it.unwrap().1));
        records.into_iter().for_each(|it| drop(bucket.run(Command::Restore(RestoreCommand::Expire(id, it))).unwrap()));
        (0..4).filter(|_| has_snapshots).for_each(|round| _ = bucket.steps(&format!("drop s{round}")));
        let contents = bucket.contents();
        bucket.settle();
        assert_same(&bucket.contents(), &contents, "the bucket without snapshots");
        for table in [past::TABLE, snapshot::NAMES, snapshot_restore::TABLE, snapshot_restore::SKIPPED] {
            assert_eq!(bucket.count(table), 0, "{table:?} of seed {seed}");
        }
        if !is_versioned {
            contents.keys().skip(1).rev().for_each(|path| drop(bucket.step(&format!("del {path}"))));
            bucket.settle();
            let used = usage::get(&bucket.fixture.store, id, DirectoryId::ROOT).unwrap();
            assert_eq!((bucket.count(shared::TABLE), used.shared_bytes, used.replicated_bytes), (0, 0, 0));
        }
    }
    let om::RestoreCounts { created, replaced, updated, renamed, deleted, .. } = totals;
    assert!([created, replaced, updated, renamed, deleted, skipped].iter().all(|it| *it > 10), "{totals:?} {skipped}");
}

/// Returns what a restore into another bucket keeps of an entry.
fn as_copied(seen: &Seen, has_time: bool) -> Seen {
    let (from, mut row) = (&seen.metadata.metadata, KeyRow::default());
    let MetaRow { headers, user, tags, .. } = from.meta.clone().unwrap_or_default();
    row.identity.implicit = seen.metadata.identity.implicit;
    // Only directories have properties. One that exists keeps its own metadata.
    if from.properties.is_none() {
        row.content = key::Content { replication: 0, ..seen.metadata.content.clone() };
        row.metadata.meta = MetaRow { headers, user, tags, ..MetaRow::default() }.unless_empty();
        row.metadata.content_type = from.content_type;
        let extended = from.attributes.clone().unwrap_or_default().extended;
        row.metadata.attributes = Some(key::AttributesRow { extended, ..Default::default() });
        row.metadata.modified_ms = if has_time { from.modified_ms } else { 0 };
    }
    Seen { metadata: row, ..seen.clone() }
}

/// Restores one random path of `source` into the second bucket while clients change the first, and checks the result.
fn restore_across(bucket: &mut Bucket, source: &Contents, request: om::StartRestore) -> om::RestoreCounts {
    let is_tree = bucket.row().layout() == Layout::FileSystemOptimized;
    let has_time = [at(), second()].map(|it| bucket.switch(it).row().versioning()) == [Versioning::Off; 2];
    let top = if bucket.fixture.one_in(2) { String::new() } else { known_path(bucket, source) };
    let to = if bucket.fixture.one_in(3) { random_path(bucket) } else { String::new() };
    let paths = vec![om::RestorePath { to: encode(&to).into(), overwrite: true, ..path(&top) }];
    let has_snapshots = request.as_of_ms == 0;
    let request = om::StartRestore { paths, ..request }.with_other_bucket(at().to_wire());
    let before = bucket.details();
    let plan = match bucket.plan(&request) {
        Ok(plan) => plan,
        Err(error) => {
            let is_address = to.starts_with('/') && error.code == ErrorCode::InvalidArgument;
            assert!(is_address || matches!(error.code, ErrorCode::KeyNotFound | ErrorCode::NotADirectory), "{error}");
            assert_eq!(bucket.start(&request), Err(error.code));
            return om::RestoreCounts::default();
        }
    };
    let id = bucket.start(&om::StartRestore { confirmation: plan.confirmation, ..request.clone() }).unwrap();
    let status = finish_roughly(bucket, id, |bucket| {
        // Without a snapshot, a rewrite would replace the data of the source.
        match has_snapshots {
            true => change(bucket.switch(at()), 1, true),
            false => {
                let path = known_path(bucket, source);
                bucket.switch(at()).step(&format!("del {path}")).ok();
            }
        }
        bucket.switch(second()).settle();
    });
    let context = format!("{status:?} after {:?}", plan.changes);
    assert_eq!((status.state(), status.done), (RestoreState::Done, plan.counts), "{context}");

    let (top, target) = (decode(&status.paths[0].path), decode(status.paths[0].target()));
    let is_restored = |path: &str| is_under(path, &target, is_tree) && !path.is_empty();
    let is_above = |path: &str| is_tree && path.ends_with('/') && target.starts_with(path) && path != target;
    let without = |mut contents: Contents, is_left_out: &dyn Fn(&str) -> bool| {
        contents.retain(|path, _| !is_left_out(path) && !is_above(path));
        contents
    };
    bucket.settle();
    let actual = bucket.details();
    assert_same(&without(actual.clone(), &is_restored), &without(before.clone(), &is_restored), &context);
    let expected = source.iter().filter(|(path, _)| is_under(path, &top, is_tree) && !path.is_empty());
    let expected = expected.map(|(path, seen)| (path.replacen(&top, &target, 1), as_copied(seen, has_time)));
    let restored = without(actual, &|path| !is_restored(path) || is_tree && top.is_empty() && path == target);
    let copies = restored.iter().map(|(path, seen)| (path.clone(), as_copied(seen, has_time)));
    assert_same(&copies.collect(), &expected.collect(), &context);
    let mode = |seen: &Seen| seen.metadata.metadata.attributes.as_ref().and_then(|it| it.mode.checked_sub(1));
    let is_unreadable = |seen: &Seen| mode(seen).is_some_and(|mode| mode & 0o004 == 0);
    // A directory that was there keeps its mode.
    for (path, seen) in
        restored.iter().filter(|(path, _)| is_tree && !(path.ends_with('/') && before.contains_key(*path)))
    {
        let origin = path.replacen(&target, &top, 1);
        let is_closed = source.iter().any(|(above, seen)| is_under(&origin, above, true) && is_unreadable(seen));
        let is_private = mode(seen).is_some_and(|mode| mode & !0o700 == 0);
        assert!(is_private || !is_closed, "`{path}` is open in {context}");
    }
    for path in restored.keys().filter(|path| !before.contains_key(*path)) {
        let key::Metadata { owner, acl, meta, .. } = bucket.find(path).unwrap().metadata;
        let s3_acl = meta.and_then(|meta| meta.s3_acl);
        assert!(owner == status.user && acl.is_empty() && s3_acl.is_none(), "`{path}` of `{owner}` in {context}");
    }
    let mut again = bucket.plan(&request).unwrap().changes;
    again.retain(|change| is_tree || is_under(&decode(&change.path), &target, false));
    assert_eq!(again, [], "a second restore has nothing to do after {context}");

    if !status.undo_snapshot.is_empty() && bucket.fixture.one_in(3) {
        assert_eq!(bucket.restore(&om::StartRestore { undo: id, ..Default::default() }).state(), RestoreState::Done);
        let [undone, before] = [bucket.details(), before].map(|contents| without(contents, &|_| false));
        assert_same(&undone, &before, &format!("the undo of {context}"));
    }
    status.done.unwrap()
}

#[test]
fn random_restores_into_another_bucket_make_copies_that_outlive_their_source() {
    let mut totals = [0; 3];
    for seed in seeds(32) {
        let layout = if seed % 2 == 0 { Layout::FileSystemOptimized } else { Layout::ObjectStore };
        let mut bucket = Bucket::new(seed, layout);
        bucket.add_second(layout);
        let (has_snapshots, is_second_versioned) = (seed % 4 != 3, matches!(seed % 8, 5 | 7));
        for (address, _) in [(at(), !has_snapshots), (second(), is_second_versioned)].into_iter().filter(|it| it.1) {
            bucket.switch(address).update(BucketChange { versioning: Some(Versioning::Enabled), ..Default::default() });
        }
        for round in 0..3 {
            change(bucket.switch(at()), 15, has_snapshots);
            let (source, mut request) = (bucket.details(), from(&format!("s{round}"), []));
            match has_snapshots {
                true => _ = bucket.steps(&format!("snap s{round}")),
                false => request = om::StartRestore { as_of_ms: bucket.fixture.now_ms, ..Default::default() },
            }
            change(&mut bucket, 8, has_snapshots);
            for _ in 0..2 {
                change(bucket.switch(second()), 5, false);
                let done = restore_across(&mut bucket, &source, request.clone());
                totals = [totals[0] + done.created, totals[1] + done.replaced, totals[2] + done.deleted];
            }
        }

        bucket.fixture.now_ms += 8 * 86_400_000;
        for (id, restore, _) in Vec::from_iter(snapshot_restore::all(&bucket.fixture.store, None).unwrap().flatten()) {
            bucket.run(Command::Restore(RestoreCommand::Expire(id, restore))).unwrap();
        }
        (0..3).filter(|_| has_snapshots).for_each(|round| _ = bucket.switch(at()).steps(&format!("drop s{round}")));
        let [first, last] = if bucket.fixture.one_in(2) { [at(), second()] } else { [second(), at()] };
        let empty = |bucket: &mut Bucket| {
            bucket.contents().keys().skip(1).rev().for_each(|path| drop(bucket.step(&format!("del {path}"))));
            bucket.settle();
        };
        let kept = bucket.switch(last.clone()).contents();
        empty(bucket.switch(first));
        assert_same(&bucket.switch(last).contents(), &kept, "the bucket that is left");
        empty(&mut bucket);
        if has_snapshots && !is_second_versioned {
            assert_eq!([shared::TABLE, copied::TABLE].map(|table| bucket.count(table)), [0, 0], "seed {seed}");
        }
    }
    assert!(totals.iter().all(|it| *it > 10), "{totals:?}");
}
