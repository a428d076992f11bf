//! Compares the decisions on random trees with a model of the rules of HDFS.

use std::collections::BTreeMap;

use super::test_support::{OWNER, TestBucket, user};
use super::{EXECUTE, READ, WRITE};
use crate::core::command::Caller;
use crate::core::test_support::{CoreFixture, seeds};

const USERS: [&str; 3] = ["alice", "bob", OWNER];
const GROUPS: [&str; 3] = ["staff", "wheel", "guests"];
const NAMES: [&str; 3] = ["a", "b", "c"];

struct Node {
    is_directory: bool,
    owner: &'static str,
    group: &'static str,
    mode: u32,
    acl: Option<Acl>,
}

/// The entries of an ACL that has a mask.
struct Acl {
    user: (&'static str, u32),
    owning_group: u32,
    group: (&'static str, u32),
}

impl Node {
    fn allows(&self, caller: &Caller, wanted: u32) -> bool {
        let is_member = |group: &str| caller.groups.iter().any(|name| name == group);
        let mask = self.mode >> 3 & 7;
        let groups = match &self.acl {
            Some(acl) => vec![(self.group, acl.owning_group & mask), (acl.group.0, acl.group.1 & mask)],
            None => vec![(self.group, mask)],
        };
        let mut candidates: Vec<u32> = match &self.acl {
            _ if caller.user == self.owner => vec![self.mode >> 6],
            Some(acl) if caller.user == acl.user.0 => vec![acl.user.1 & mask],
            _ => groups.into_iter().filter(|(name, _)| is_member(name)).map(|(_, bits)| bits).collect(),
        };
        if candidates.is_empty() {
            candidates.push(self.mode);
        }
        candidates.iter().any(|bits| bits & wanted == wanted)
    }

    fn is_sticky(&self) -> bool {
        self.is_directory && self.mode & 0o1000 != 0
    }

    fn protects(&self, entry: &Node, caller: &Caller) -> bool {
        self.is_sticky() && caller.user != self.owner && caller.user != entry.owner
    }
}

/// The entries by path. The root's path is empty.
struct Model(BTreeMap<String, Node>);

fn parent(path: &str) -> Option<&str> {
    (!path.is_empty()).then(|| path.rsplit_once('/').map_or("", |(parent, _)| parent))
}

fn ancestors(path: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(parent(path), |path| parent(path))
}

impl Model {
    fn directory(&self, path: &str) -> Option<&Node> {
        self.0.get(path).filter(|node| node.is_directory)
    }

    fn children<'a>(&'a self, path: &'a str) -> impl Iterator<Item = &'a Node> {
        self.0.iter().filter(move |(child, _)| parent(child) == Some(path)).map(|(_, node)| node)
    }

    /// Returns whether `holds` is true of the directory at `top` and of all directories below it.
    fn in_tree(&self, top: &str, holds: impl Fn(&str, &Node) -> bool) -> bool {
        let is_inside = |path: &str| path == top || ancestors(path).any(|ancestor| ancestor == top);
        self.0.iter().all(|(path, node)| !node.is_directory || !is_inside(path) || holds(path, node))
    }

    fn traverses(&self, caller: &Caller, path: &str) -> bool {
        ancestors(path).filter_map(|path| self.directory(path)).all(|node| node.allows(caller, EXECUTE))
    }

    fn may_add(&self, caller: &Caller, path: &str) -> bool {
        ancestors(path).find_map(|path| self.directory(path)).is_some_and(|node| node.allows(caller, WRITE))
    }

    fn may_remove(&self, caller: &Caller, path: &str) -> bool {
        parent(path).and_then(|path| self.directory(path)).is_none_or(|directory| {
            directory.allows(caller, WRITE) && !self.0.get(path).is_some_and(|entry| directory.protects(entry, caller))
        })
    }

    fn allows(&self, caller: &Caller, verb: &str, path: &str, argument: &str) -> bool {
        let entry = self.0.get(path);
        let has = |wanted| entry.is_none_or(|node| node.allows(caller, wanted));
        let owns = entry.is_none_or(|node| node.owner == caller.user);
        let is_directory = self.directory(path).is_some();
        let is_deletable = |path: &str, node: &Node| {
            self.children(path)
                .all(|child| node.allows(caller, READ | WRITE | EXECUTE) && !node.protects(child, caller))
        };
        let may_move_to = |to: &str| match self.0.contains_key(to) {
            true => self.may_remove(caller, to),
            false => self.may_add(caller, to),
        };
        self.traverses(caller, path)
            && match verb {
                "stat" => true,
                "read" => has(READ),
                "ls" => !is_directory || has(READ | EXECUTE),
                "du" => self.in_tree(path, |_, node| node.allows(caller, READ | EXECUTE)),
                "put" | "upload" => self.may_add(caller, path) && (is_directory || has(WRITE)),
                "create" => self.may_add(caller, path),
                "mkdir" => entry.is_some() || self.may_add(caller, path),
                "append" | "recover" | "touch" => has(WRITE),
                "unlink" => self.may_remove(caller, path),
                "delete" => self.may_remove(caller, path) && self.in_tree(path, is_deletable),
                "rename" => self.may_remove(caller, path) && self.traverses(caller, argument) && may_move_to(argument),
                "chmod" => owns,
                "chown" => owns && argument == caller.user,
                "chgrp" => owns && caller.groups.iter().any(|group| group == argument),
                "xattr" if entry.is_some_and(Node::is_sticky) => owns && argument == "user.a",
                "xattr" => has(WRITE) && argument == "user.a",
                other => panic!("unknown request `{other}`"),
            }
    }

    /// Returns the files in a flat listing of the root after `start`, or `None` if it would have to leave one entry out.
    fn files(&self, caller: &Caller, start: &str) -> Option<Vec<String>> {
        let is_ahead = |directory: String| directory.as_str() > start || start.starts_with(&directory);
        let hides = |directory: &str| !self.0[directory].allows(caller, READ | EXECUTE);
        let first_closed = |path: &String| ancestors(path).filter(|it| hides(it)).min().map(|it| format!("{it}/"));
        let files = self.0.iter().filter(|(path, node)| !node.is_directory && path.as_str() > start);
        (!self.0.keys().filter_map(first_closed).any(is_ahead)).then(|| files.map(|(path, _)| path.clone()).collect())
    }
}

fn pick<T: Copy>(fixture: &CoreFixture, values: &[T]) -> T {
    values[fixture.random_below(values.len())]
}

fn random_path(fixture: &CoreFixture) -> String {
    (0..=fixture.random_below(3)).map(|_| pick(fixture, &NAMES)).collect::<Vec<_>>().join("/")
}

fn random_node(fixture: &CoreFixture, is_directory: bool) -> Node {
    // Most entries are open, so that requests reach the deeper ones.
    let bits = || if fixture.one_in(3) { fixture.random_below(8) as u32 } else { 7 };
    let acl =
        || Acl { user: (pick(fixture, &USERS), bits()), owning_group: bits(), group: (pick(fixture, &GROUPS), bits()) };
    let mode = u32::from(fixture.one_in(4)) << 9 | bits() << 6 | bits() << 3 | bits();
    let (owner, group) = (pick(fixture, &USERS), pick(fixture, &GROUPS));
    Node { is_directory, owner, group, mode, acl: fixture.one_in(3).then(acl) }
}

fn stored_acl(node: &Node) -> String {
    let letters = |bits: u32| ["---", "--x", "-w-", "-wx", "r--", "r-x", "rw-", "rwx"][bits as usize];
    let access = node.acl.iter().map(|Acl { user, owning_group, group }| {
        let (user_bits, own_bits, group_bits) = (letters(user.1), letters(*owning_group), letters(group.1));
        format!("user:{}:{user_bits},group::{own_bits},group:{}:{group_bits}", user.0, group.0)
    });
    // Default entries must not affect access.
    let default = node.is_directory.then(|| "default:user:bob:rwx".to_owned());
    access.chain(default).collect::<Vec<_>>().join(",")
}

fn random_tree(test: &mut TestBucket) -> Model {
    let mut model = Model(BTreeMap::from([(String::new(), Node { owner: OWNER, ..random_node(&test.fixture, true) })]));
    for _ in 0..40 {
        let path = random_path(&test.fixture);
        if !model.0.contains_key(&path) && parent(&path).is_some_and(|parent| model.directory(parent).is_some()) {
            let node = random_node(&test.fixture, !test.fixture.one_in(3));
            test.add(&if node.is_directory { format!("{path}/") } else { path.clone() });
            model.0.insert(path, node);
        }
    }
    for (path, node) in &model.0 {
        test.set(path, (node.owner, node.group), node.mode, &stored_acl(node));
    }
    model
}

#[test]
fn decisions_match_the_rules_of_hdfs() {
    let verbs: Vec<&str> =
        "stat read ls du put upload create mkdir append recover touch unlink delete rename chmod chown chgrp xattr"
            .split(' ')
            .collect();
    let mut outcomes = BTreeMap::new();
    for seed in seeds(40) {
        let mut test = TestBucket::new(seed);
        // Native ACLs make no difference, because they have no entries.
        test.fixture.settings.acl_enabled = seed % 2 == 0;
        let model = random_tree(&mut test);
        for _ in 0..300 {
            let fixture = &test.fixture;
            let groups = GROUPS.iter().filter(|_| fixture.one_in(3)).map(|group| group.to_string()).collect();
            let caller = Caller { groups, ..user(pick(fixture, &USERS)) };
            let (verb, path) = (pick(fixture, &verbs), random_path(fixture));
            let argument = match verb {
                "chown" => pick(fixture, &USERS).to_owned(),
                "chgrp" => pick(fixture, &GROUPS).to_owned(),
                "xattr" => pick(fixture, &["user.a", "user.a", "trusted.a"]).to_owned(),
                _ => random_path(fixture),
            };
            let (text, expected) = (format!("{verb} {path} {argument}"), model.allows(&caller, verb, &path, &argument));
            let actual = test.check(&caller, &text);
            assert_eq!(
                actual.is_ok(),
                expected,
                "seed {seed}: {} in {:?}: {text}: {actual:?}",
                caller.user,
                caller.groups
            );
            *outcomes.entry((verb, expected)).or_insert(0) += 1;
            assert_eq!(test.check(&Caller { superuser: true, ..caller.clone() }, &text), Ok(()), "seed {seed}: {text}");
            if verb == "ls" && model.allows(&caller, "ls", "", "") {
                assert_eq!(test.files(&caller, "", &path), model.files(&caller, &path), "seed {seed}: after {path}");
            }
        }
    }
    assert!(outcomes.len() == 2 * verbs.len() && outcomes.values().all(|count| *count >= 10), "{outcomes:?}");
}
