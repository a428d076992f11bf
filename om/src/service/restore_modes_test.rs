//! Tests that nobody gains access to a file when a writer who does not own it restores it.

use std::collections::BTreeSet;

use ozone_common::env::{Rng, SeededRng};
use ozone_common::name::POSIX_ACL;
use ozone_proto::om::v1::{self as om, om_request::Op};

use super::policy_test::{Lake, acl_object, bytes, is_allowed, lake, put, remove};
use super::restore_test::{chmod, snapshot};
use crate::core::access::{READ, WRITE};
use crate::core::test_support::seeds;

const FILE: &str = "d/f";
const GROUPS: u64 = 3;
/// The user `uN` is in the group `gM` if bit M of N is set.
const USERS: u64 = 1 << GROUPS;

/// Returns a random mode, group and ACL that give bob the permission `needed`.
fn draw(rng: &SeededRng, needed: u32) -> om::SetAttributes {
    let mode = 0o600 | rng.below(0o100) as u32 & 0o66 | needed << 3;
    let mut entries = vec!["user:bob:rw-".to_owned(), "group::".to_owned()];
    let letters = || ["---", "r--", "-w-", "rw-"][rng.below(4) as usize];
    entries[1].push_str(letters());
    for (subject, count) in [("user:u", USERS), ("group:g", GROUPS)] {
        let named = (0..count).filter(|_| rng.below(count) == 0);
        entries.extend(named.map(|index| format!("{subject}{index}:{}", letters())));
    }
    let acl = (rng.below(3) != 0).then(|| (POSIX_ACL.to_owned(), bytes(&entries.join(","))));
    om::SetAttributes {
        bucket: lake(),
        path: bytes(FILE),
        mode: Some(mode),
        group: Some(format!("g{}", rng.below(2))),
        extended: acl.into_iter().collect(),
        ..Default::default()
    }
}

/// Returns each user who may read or write the file, with whether it is a write.
async fn access(lake: &Lake) -> BTreeSet<(u64, bool)> {
    let mut allowed = BTreeSet::new();
    for (user, write) in (0..USERS).flat_map(|user| [(user, false), (user, true)]) {
        let check = om::CheckAccess { object: Some(acl_object(FILE)), read: !write, write, ..Default::default() };
        if is_allowed(lake.run(&format!("u{user}"), Op::CheckAccess(check)).await) {
            allowed.insert((user, write));
        }
    }
    allowed
}

#[tokio::test]
async fn nobody_gains_access_through_the_restore_of_a_writer() {
    for seed in seeds(150) {
        let (lake, rng) = (Lake::new(false).await, SeededRng::new(seed));
        lake.enforce_modes(Some(0o777)).await;
        for group in 0..GROUPS {
            let members = (0..USERS).filter(|user| user >> group & 1 == 1).map(|user| format!("u{user}"));
            for user in members.chain(["bob".to_owned()]) {
                lake.change_identity(&format!("g{group}"), true, om::IdentityChange::AddUser, &user).await;
            }
        }
        let (old, new) = ((rng.below(6) != 0).then(|| draw(&rng, READ)), draw(&rng, WRITE));
        let text = format!("seed {seed}: {old:?} over {new:?}");
        lake.expect("alice", [put(FILE), chmod("d", 0o777)].map(|op| (op, true))).await;
        lake.expect("root", old.map(Op::SetAttributes).into_iter().chain([snapshot()]).map(|op| (op, true))).await;
        let source = access(&lake).await;
        lake.expect("alice", [remove(FILE, false), put(FILE)].map(|op| (op, true))).await;
        lake.expect("root", [(Op::SetAttributes(new), true)]).await;
        let present = access(&lake).await;

        let causes = lake.restore_as_planned("bob", FILE).await;
        let restored = access(&lake).await;
        assert!(causes.iter().all(|it| it.contains("its mode or POSIX ACL was not restored")), "{text}: {causes:?}");
        assert!(restored.is_subset(&present), "{text}: {restored:?} exceeds {present:?}");
        assert!(restored.is_subset(&source), "{text}: {restored:?} exceeds {source:?}");
        assert!(!causes.is_empty() || restored == source, "{text}: {restored:?} is reported as {source:?}");
    }
}
