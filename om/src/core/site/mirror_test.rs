//! Mirrors random trees between two cores, through interrupted rounds, lost results and promotions.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1 as om;

use super::placement::{self, Step, Wanted};
use super::test_support::{REFUSED, TestSite, data};
use super::{SiteCommand, pages, rounds};
use crate::core::command::*;
use crate::core::directories::{path, times};
use crate::core::queries::walk::Walk;
use crate::core::test_support::{delete, directory, name, put, seeds};
use crate::prepare::{convert, site::wanted};
use crate::tables::{inode, value};

/// The data and the metadata of each path.
type Tree = BTreeMap<Bytes, (Bytes, String)>;
/// The error of a round whose budget of commands is used up.
const CUT: ErrorCode = ErrorCode::Unavailable;

fn rename(from: &[u8], to: &[u8]) -> Command {
    let (from, to, (if_from, if_to)) = (name(from), name(to), Default::default());
    Command::Rename(Rename { address: data(), from, to, replace: true, key_only: false, if_from, if_to, call_id: 0 })
}

fn remove(path: &[u8]) -> Command {
    Command::DeletePath { address: data(), path: name(path), recursive: true, to_trash: false, condition: None }
}

impl TestSite {
    /// Returns the tree of a snapshot, or for an empty name the current one.
    fn tree(&self, snapshot: &str) -> Tree {
        let (view, site) = (self.core.view(), self.site());
        let found = (!snapshot.is_empty()).then(|| rounds::find_snapshot(&view, site.id, snapshot).unwrap().unwrap());
        let root = found.as_ref().map_or(&site.bucket.root_attributes, |found| &found.root_attributes);
        let mut tree = Tree::from([(Bytes::new(), (Bytes::new(), format!("{root:?}")))]);
        let as_of = found.map(|found| found.sequence);
        let mut walk = Walk::from(&view, &site.bucket, Bound::Unbounded, as_of).unwrap();
        while let Some((path, row)) = walk.next().unwrap() {
            let name = path::find(&view, &site.bucket, &path, as_of).unwrap().unwrap().location.name;
            let time = times::time_and_child_count(&view, site.id, &name, &row, as_of).unwrap();
            let content = value::get(&view, site.id, &row).unwrap().unwrap_or_default().0;
            let metadata = (
                time,
                row.metadata.backdated_from_ms,
                row.metadata.deletion,
                row.metadata.owner,
                row.metadata.attributes,
                row.metadata.acl,
                row.identity.implicit,
            );
            tree.insert(path, (content, format!("{metadata:?}")));
        }
        tree
    }

    fn change_randomly(&mut self) {
        for _ in 0..self.core.random_below(25) {
            let (paths, pick) = (Vec::from_iter(self.tree("").into_keys()), |count| self.core.random_below(count));
            let directories = Vec::from_iter(paths.iter().filter(|path| path.last().is_none_or(|last| *last == b'/')));
            let new = [directories[pick(directories.len())], ["a", "b", "a.b", "c"][pick(4)].as_bytes()].concat();
            let (old, mode) = (paths[pick(paths.len())].clone(), Some(pick(0o777) as u32));
            let command = match pick(if old.is_empty() { 6 } else { 16 }) {
                0..3 => Command::CommitKey(put(data(), &new, "bob", pick(1 << 20).to_string())),
                3 => Command::CommitKey(put(data(), &[&new[..], b"/a"].concat(), "carol", pick(1 << 20).to_string())),
                4 => directory(data(), &new),
                5 => {
                    let (bucket, extended) = (Some(data().to_wire()), [("user.a".into(), new.into())].into());
                    let modified_ms = [None, Some(1)][pick(2)];
                    let set =
                        om::SetAttributes { bucket, path: old, mode, modified_ms, extended, ..Default::default() };
                    Command::SetAttributes(convert::attributes(set).unwrap())
                }
                6 => {
                    let change = AclChange::Add(vec![format!("user:u{}:rw", pick(3)).parse().unwrap()]);
                    Command::ChangeAcl { object: AclTarget::Key(data(), name(&old), None), change }
                }
                7 => remove(&old),
                8 => delete(data(), &old),
                9 | 10 => {
                    let (address, path) = (data(), name(&old));
                    Command::DeletePath { address, path, recursive: true, to_trash: true, condition: None }
                }
                _ => rename(&old, &new),
            };
            // Many commands are invalid for the paths that they get.
            assert_ne!(self.run(command), REFUSED);
        }
    }

    /// Returns false if the entry lacks its data.
    fn place(&mut self, entry: &Wanted, content: Option<Bytes>, budget: &mut usize) -> Result<bool, ErrorCode> {
        for _ in 0..5 {
            let site = self.site();
            let attempt = site.state.mirror.incoming.as_ref().unwrap().attempt;
            match placement::plan(&self.core.view(), &site, attempt, entry, content.is_some()).unwrap() {
                Step::Done => return Ok(true),
                Step::NeedsData => return Ok(false),
                _ => *budget = budget.checked_sub(1).ok_or(CUT)?,
            }
            let commit = content
                .clone()
                .map(|content| placement::Content::Whole(Box::new(put(data(), &entry.path, "", content))));
            self.command(SiteCommand::Place(site.id, attempt, Box::new(entry.clone()), commit)).unwrap();
        }
        panic!("{entry:?} does not settle");
    }

    /// Applies all pages of the incoming round, and returns the number of files that it took from `files`.
    fn receive(
        &mut self,
        read: impl Fn(&Self, Bytes) -> om::MirrorPage,
        files: &Tree,
        mut budget: usize,
    ) -> Result<usize, ErrorCode> {
        let incoming = self.site().state.mirror.incoming.unwrap();
        let (mut next, mut missing, mut copied) = (Some(Bytes::new()), Vec::new(), 0);
        while let Some(cursor) = next {
            let page = read(self, cursor);
            for entry in page.entries.iter().map(|entry| wanted(entry.clone()).unwrap()) {
                if !self.place(&entry, None, &mut budget)? {
                    missing.push(entry);
                }
            }
            while incoming.round.is_full
                && let Some(entry) = placement::surplus(&self.core.view(), &self.site(), &page).unwrap().pop()
            {
                self.place(&entry, None, &mut budget)?;
            }
            next = Some(page.next).filter(|next| !next.is_empty());
            // Files arrive at any time after their page.
            while let Some(entry) = missing.pop_if(|_| next.is_none() || self.core.one_in(2)) {
                copied += usize::from(self.place(&entry, Some(files[&entry.path].0.clone()), &mut budget)?);
            }
        }
        self.command(SiteCommand::Finish(self.site().id, incoming.attempt)).map(|()| copied)
    }

    /// Starts a round if one is needed, and returns the round to send.
    fn round(&mut self) -> Option<om::MirrorRound> {
        self.core.now_ms += 3_600_000;
        self.advance();
        rounds::offer(&self.site(), self.core.now_ms)
    }

    fn send(&self, round: &om::MirrorRound, mirror: &mut Self, budget: usize) -> Result<usize, ErrorCode> {
        for _ in 0..2 {
            mirror.command(SiteCommand::Begin(mirror.site().id, round.clone()))?;
        }
        let Some(incoming) = mirror.site().state.mirror.incoming else { return Ok(0) };
        let round = om::MirrorRound { is_full: incoming.round.is_full, ..round.clone() };
        let read = |_: &Self, cursor| pages::read(&self.core.view(), &self.site(), &round, None, cursor).unwrap();
        mirror.receive(read, &self.tree(&round.snapshot), budget)
    }

    fn report(&mut self, round: &om::MirrorRound, outcome: Result<usize, ErrorCode>) {
        let key = Some(om::SiteKey { key: round.snapshot.clone().into(), ..Default::default() });
        let error = outcome.err().map(|code| Error::new(code, "failed").into());
        self.settle(om::SiteResult { key, error, is_unfinished: outcome.is_err(), ..Default::default() });
    }

    fn send_all(&mut self, mirror: &mut Self) -> Result<usize, ErrorCode> {
        let mut copied = 0;
        while let Some(round) = self.round() {
            let outcome = self.send(&round, mirror, usize::MAX);
            self.report(&round, outcome);
            copied += outcome?;
        }
        mirror.advance();
        assert_eq!(mirror.tree(""), self.tree(""));
        Ok(copied)
    }

    fn take_over(&mut self) {
        self.promote().unwrap();
        if let Some(it) = self.site().state.mirror.incoming.filter(|incoming| !incoming.is_complete) {
            assert_eq!(self.put("early"), REFUSED);
            let read =
                |own: &Self, at| pages::read(&own.core.view(), &own.site(), &it.round, Some(it.attempt), at).unwrap();
            self.receive(read, &Tree::new(), usize::MAX).unwrap();
        }
        self.advance();
    }

    fn reclaim(&mut self) {
        for _ in 0..self.core.random_below(8) {
            self.run(Command::ReclaimSnapshot { limit: 30 }).unwrap();
            self.run(Command::ReclaimDirectory { limit: 5 }).unwrap();
        }
    }
}

fn pair(seed: u64) -> (TestSite, TestSite) {
    let [mut source, mut mirror] = [seed, !seed].map(|seed| TestSite::new(seed, Layout::FileSystemOptimized));
    mirror.demote(false).unwrap();
    source.replicate();
    (source, mirror)
}

#[test]
fn a_promoted_mirror_has_the_tree_of_one_moment_and_the_old_primary_keeps_its_own() {
    for seed in seeds(10) {
        let (mut source, mut mirror) = pair(seed);
        source.change_randomly();
        // An empty tree replaces another one only by force.
        source.put("never-empty").unwrap();
        source.send_all(&mut mirror).unwrap();
        let (mut consistent, mut stranded) = (mirror.tree(""), None);
        for _ in 0..25 {
            source.change_randomly();
            source.put("never-empty").unwrap();
            let round = source.round().unwrap();
            let budget = if source.core.one_in(2) { source.core.random_below(20) } else { usize::MAX };
            let (outcome, state) = (source.send(&round, &mut mirror, budget), mirror.site().state.mirror);
            if let Some(tree) = stranded.take() {
                assert_eq!(mirror.tree(&state.incoming.unwrap().previous), tree, "seed {seed}");
            }
            if outcome != Err(CUT) {
                outcome.unwrap();
                consistent = source.tree(&round.snapshot);
                assert_eq!(mirror.tree(""), consistent, "seed {seed}");
                mirror.check();
            }
            if !source.core.one_in(4) {
                source.report(&round, outcome);
                mirror.advance();
            }
            source.reclaim();
            mirror.reclaim();
            if source.core.one_in(4) {
                mirror.take_over();
                assert_eq!(mirror.tree(""), consistent, "seed {seed}");
                source.change_randomly();
                // The next promotion may return to this tree.
                if source.tree("").keys().all(|path| path.is_empty()) {
                    source.put("never-empty").unwrap();
                }
                source.hear_from(&mirror);
                let is_reported = source.status().kept_snapshots.iter().any(|kept| kept.name == ".");
                assert!(is_reported || source.tree("") == consistent, "seed {seed}");
                source.demote(false).unwrap();
                std::mem::swap(&mut source, &mut mirror);
                (consistent, stranded) = (mirror.tree(""), Some(mirror.tree("")));
                source.check();
            }
        }
        source.send_all(&mut mirror).unwrap();
    }
}

#[test]
fn renames_and_resumed_rounds_copy_no_data_again() {
    let (mut source, mut mirror) = pair(1);
    ["a/b/1", "a/2", "c/3", "4"].into_iter().for_each(|key| source.put(key).unwrap());
    let round = source.round().unwrap();
    assert_eq!((source.send(&round, &mut mirror, 6), mirror.promote()), (Err(CUT), REFUSED));
    assert_eq!(source.send_all(&mut mirror), Ok(1));
    for (from, to) in [("a/b", "t"), ("a", "t/b"), ("c", "a"), ("t", "c"), ("4", "t"), ("a/3", "4"), ("t", "a/3")] {
        source.run(rename(from.as_bytes(), to.as_bytes())).unwrap();
    }
    assert_eq!(source.send_all(&mut mirror), Ok(0));
    for site in [&mut source, &mut mirror] {
        let [name] = rounds::own_snapshots(&site.core.store, site.site().id).unwrap().try_into().unwrap();
        let caller = Caller { admin: true, ..Caller::default() };
        assert_eq!(site.run(Command::DeleteSnapshot { address: data(), caller, name }), REFUSED);
    }
    source.command(SiteCommand::SetRules(data(), None, None)).unwrap();
    source.advance();
    assert_eq!((source.site().bucket.site, source.site().bucket.last_snapshot), (None, 0));
}

#[test]
fn an_implicit_directory_that_a_round_empties_and_deletes_is_freed() {
    let (mut source, mut mirror) = pair(1);
    source.put("a/1").unwrap();
    source.send_all(&mut mirror).unwrap();
    let directory = path::find(&mirror.core.view(), &mirror.site().bucket, b"a/", None).unwrap().unwrap().row;
    assert!(directory.identity.implicit);
    source.run(rename(b"a/1", b"1")).unwrap();
    source.run(remove(b"a")).unwrap();
    assert_eq!(source.send_all(&mut mirror), Ok(0));
    for _ in 0..10 {
        mirror.check();
        mirror.reclaim();
    }
    assert!(inode::get(&mirror.core.view(), directory.inode()).unwrap().is_none());
}

#[test]
fn rounds_of_two_sites_have_different_names_at_the_same_time_and_sequence_number() {
    let (mut source, mut mirror) = pair(1);
    source.put("a").unwrap();
    source.send_all(&mut mirror).unwrap();
    mirror.take_over();
    mirror.put("b").unwrap();
    let round = mirror.round().unwrap();
    let [first, second] = [&round.base, &round.snapshot].map(|name| name.rsplitn(3, '-').nth(2).unwrap());
    assert_ne!(first, second, "{round:?}");
}

#[test]
fn an_empty_or_unrelated_source_replaces_the_tree_only_by_force() {
    for is_emptied in [true, false] {
        let (mut source, mut mirror) = pair(1);
        source.put("a/1").unwrap();
        source.send_all(&mut mirror).unwrap();
        if is_emptied {
            source.run(remove(b"a")).unwrap();
        } else {
            source = pair(2).0;
            ["b", "c"].into_iter().for_each(|key| source.put(key).unwrap());
        }
        let before = mirror.tree("");
        for _ in 0..4 {
            assert_eq!((source.send_all(&mut mirror).map(drop), mirror.tree("")), (REFUSED, before.clone()));
            source.put("later").unwrap();
        }
        mirror.demote(true).unwrap();
        source.send_all(&mut mirror).unwrap();
        assert_eq!(mirror.tree(&mirror.status().kept_snapshots[0].name), before);
    }
}
