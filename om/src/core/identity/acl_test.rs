//! Tests of native ACLs. A table lists the exact permissions that each operation requires, and is checked for every
//! kind of subject.

use bytes::Bytes;
use ozone_common::ErrorCode;
use ozone_common::acl::{Entry, Right};
use ozone_common::id::BucketId;
use ozone_proto::om::v1::{self as om, om_request::Op, om_response::Op as Reply};

use super::acl::{get, require};
use crate::core::command::*;
use crate::core::test_support::{World, address, bucket, name, put};
use crate::core::transaction::find_bucket;
use crate::prepare::access::needs;
use crate::tables::key;

/// The targets in the table, outermost first: the volume, the bucket, the prefix `a/` and the key `a/b`.
const OBJECTS: [char; 4] = ['V', 'B', 'P', 'K'];
const RIGHTS: &str = "rwcldxy";

fn at() -> (String, String) {
    ("vol".to_owned(), "bucket".to_owned())
}

fn object(kind: char) -> Object {
    let address = address(&at());
    match kind {
        'V' => Object::Volume(address.volume),
        'B' => Object::Bucket(address),
        'P' => Object::Prefix(address, name(b"a/")),
        _ => Object::Key(address, name(b"a/b"), None),
    }
}

/// Returns operations with their required permissions. Each upper-case letter is a target, and is followed by the
/// permissions that are required on it.
fn table() -> Vec<(&'static str, Op)> {
    let (volume, bucket) = at();
    let address = Some(om::BucketAddress { volume: volume.clone(), bucket: bucket.clone() });
    let key = Bytes::from_static(b"a/b");
    let acl = |bucket: &str, key: &'static [u8], prefix| {
        Some(om::AclObject { volume: volume.clone(), bucket: bucket.to_owned(), key: key.into(), prefix })
    };
    let change = |object| Op::ChangeAcl(om::ChangeAcl { object, mode: 1, entries: Vec::new() });
    let read = |object| Op::GetAcl(om::GetAcl { object });
    let check = |object, read, write| Op::CheckAccess(om::CheckAccess { object, read, write });
    vec![
        ("Vr", Op::InfoVolume(om::InfoVolume { volume: volume.clone() })),
        ("Vl", Op::ListBuckets(om::ListBuckets { volume: volume.clone(), ..Default::default() })),
        ("Vd", Op::DeleteVolume(om::DeleteVolume { volume: volume.clone() })),
        ("Vx", read(acl("", b"", false))),
        ("Vy", change(acl("", b"", false))),
        ("Vw", Op::CreateBucket(om::CreateBucket { address: address.clone(), ..Default::default() })),
        ("VrBr", Op::InfoBucket(om::InfoBucket { address: address.clone() })),
        ("VrBd", Op::DeleteBucket(om::DeleteBucket { address: address.clone() })),
        ("VrBx", read(acl(&bucket, b"", false))),
        ("VrBy", change(acl(&bucket, b"", false))),
        ("VrBl", Op::ListKeys(om::ListKeys { bucket: address.clone(), ..Default::default() })),
        ("VrBrPx", read(acl(&bucket, b"a/", true))),
        ("VrBrPy", change(acl(&bucket, b"a/", true))),
        ("VrBwPw", Op::CommitKey(om::CommitKey { bucket: address.clone(), key: key.clone(), ..Default::default() })),
        ("VrBrPrKr", Op::LookupKey(om::LookupKey { bucket: address.clone(), key: key.clone(), ..Default::default() })),
        ("VrBrPrKd", Op::DeleteKey(om::DeleteKey { bucket: address.clone(), key: key.clone(), ..Default::default() })),
        ("VrBrPrKx", read(acl(&bucket, b"a/b", false))),
        ("VrBrPrKy", change(acl(&bucket, b"a/b", false))),
        ("Vl", check(acl("", b"", false), true, false)),
        ("Vw", check(acl("", b"", false), false, true)),
        ("VrBrw", check(acl(&bucket, b"", false), true, true)),
        ("VrBrPrKr", check(acl(&bucket, b"a/b", false), true, false)),
        ("VrBwPw", check(acl(&bucket, b"a/b", false), false, true)),
        (
            "VrBrwPrwKd",
            Op::RenameKey(om::RenameKey { bucket: address, from: key, to: "a/c".into(), ..Default::default() }),
        ),
    ]
}

fn set(world: &mut World, kind: char, entries: &[String]) {
    let change = AclChange::Set(entries.iter().map(|entry| entry.parse().unwrap()).collect());
    world.run(Command::ChangeAcl { object: object(kind), change }).unwrap();
}

/// Creates a bucket and the key `a/b`, both owned by alice and with empty ACLs.
fn world() -> World {
    let mut world = World::new(1);
    world.run(Command::CreateBucket(bucket(address(&at()), "alice", Layout::ObjectStore))).unwrap();
    make(&mut world, b"a/b", "alice");
    world
}

fn make(world: &mut World, key: &[u8], owner: &str) {
    world.run(Command::CommitKey(put(address(&at()), key, owner, ""))).unwrap();
}

fn may(world: &mut World, by: &Caller, op: &Op) -> bool {
    world.apply(0);
    let allowed = needs(op).unwrap().iter().try_for_each(|need| require(&world.view(), by, need));
    match allowed {
        Ok(()) => true,
        Err(crate::core::Stop::Refused(error)) => {
            assert_eq!(error.code, ErrorCode::PermissionDenied);
            false
        }
        Err(crate::core::Stop::Store(error)) => panic!("{error}"),
    }
}

#[test]
fn each_operation_needs_just_its_rights_whoever_has_them() {
    let mut world = world();
    let bob = Caller { user: "bob".into(), groups: vec!["dev".into()], ..Caller::default() };
    for subject in ["user:bob", "group:dev", "world:", "anonymous:"] {
        for (wanted, op) in table() {
            // Grant exactly the required permissions first. Then grant all permissions except one required permission.
            let mut needed: Vec<(char, char)> = Vec::new();
            let mut on = 'V';
            for letter in wanted.chars() {
                if letter.is_uppercase() {
                    on = letter;
                } else {
                    needed.push((on, letter));
                }
            }
            let mut try_with = |missing: Option<(char, char)>, everything_else: bool| {
                for kind in OBJECTS {
                    let has = |right: &char| {
                        let is_needed = needed.contains(&(kind, *right));
                        (is_needed || everything_else) && missing != Some((kind, *right))
                    };
                    let rights: String = RIGHTS.chars().filter(has).collect();
                    // Setting an empty ACL would delete the prefix ACL, so keep an entry for an unrelated user.
                    let mut entries = vec!["user:nobody:r".to_owned()];
                    if !rights.is_empty() {
                        entries.push(format!("{subject}:{rights}"));
                    }
                    set(&mut world, kind, &entries);
                }
                may(&mut world, &bob, &op)
            };
            assert!(try_with(None, false), "{subject} {wanted}: denied despite the required permissions");
            for missing in &needed {
                assert!(!try_with(Some(*missing), true), "{subject} {wanted}: allowed without {missing:?}");
            }
        }
    }
    // Owners and admins need no ACL entry. Other users have no implicit permissions.
    for kind in OBJECTS {
        set(&mut world, kind, &["user:nobody:r".to_owned()]);
    }
    for (wanted, op) in table() {
        let (alice, root) =
            (Caller { user: "alice".into(), ..Caller::default() }, Caller { admin: true, ..bob.clone() });
        assert!(may(&mut world, &alice, &op) && may(&mut world, &root, &op), "{wanted}");
        assert!(!may(&mut world, &bob, &op) && !may(&mut world, &Caller::default(), &op), "{wanted}");
    }
    let make = Op::CreateVolume(om::CreateVolume { volume: "new".into(), ..Default::default() });
    assert!(!may(&mut world, &bob, &make), "only admins may create volumes");
}

/// A bucket's owner can grant access over S3, but that does not override the volume's ACL.
#[test]
fn whom_the_rules_of_s3_let_through_needs_the_volumes_right_alone() {
    let mut world = world();
    for kind in OBJECTS {
        set(&mut world, kind, &["user:nobody:r".to_owned()]);
    }
    let in_bucket = || table().into_iter().filter(|(wanted, _)| wanted.contains('B'));
    for (user, entry) in [("bob", "user:bob:r"), ("", "anonymous::r")] {
        let by = Caller { user: user.into(), judged: true, ..Caller::default() };
        for given in [false, true] {
            set(&mut world, 'V', &[if given { entry } else { "user:nobody:r" }.to_owned()]);
            for (wanted, op) in in_bucket() {
                assert_eq!(may(&mut world, &by, &op), given, "{user} {wanted}");
                assert!(!may(&mut world, &Caller { judged: false, ..by.clone() }, &op), "{user} {wanted}");
            }
        }
    }
}

fn entries(world: &mut World, object: &Object) -> Vec<String> {
    world.apply(0);
    get(&world.view(), object).unwrap().entries
}

#[test]
fn what_is_made_inherits_defaults_once() {
    let mut world = world();
    let list = ["user:bob:r[DEFAULT]", "group:dev:w"].map(str::to_owned);
    set(&mut world, 'B', &list);
    make(&mut world, b"x/y", "carol");
    let key = |key: &[u8]| Object::Key(address(&at()), name(key), None);
    assert_eq!(entries(&mut world, &key(b"x/y")), ["user:carol:a[ACCESS]", "user:bob:r[ACCESS]"]);
    assert_eq!(entries(&mut world, &key(b"a/b")), ["user:alice:a[ACCESS]"], "existing keys keep their ACL");
    set(&mut world, 'P', &["world::l[DEFAULT]".to_owned()]);
    make(&mut world, b"a/c", "carol");
    assert_eq!(
        entries(&mut world, &key(b"a/c")),
        ["user:carol:a[ACCESS]", "world::l[ACCESS]"],
        "the prefix's default entries take precedence over the bucket's"
    );
    set(&mut world, 'B', &[]);
    assert_eq!(entries(&mut world, &key(b"x/y")).len(), 2, "later changes do not affect inherited entries");
    make(&mut world, b"x/y", "dave");
    assert_eq!(
        entries(&mut world, &key(b"x/y")),
        ["user:carol:a[ACCESS]", "user:bob:r[ACCESS]"],
        "an overwrite keeps the owner and the ACL"
    );
}

#[test]
fn to_s3_an_object_is_its_last_writers() {
    let mut world = world();
    let owner = |world: &mut World| {
        world.apply(0);
        let bucket = find_bucket(&world.store, &address(&at())).unwrap().id;
        key::get(&world.view(), BucketId(bucket), b"k").unwrap().unwrap().owner
    };
    make(&mut world, b"k", "bob");
    assert_eq!(owner(&mut world), "bob");
    let by = Caller { user: "carol".into(), judged: true, ..Caller::default() };
    let command = Command::CommitKey(put(address(&at()), b"k", "carol", ""));
    world.run(Change { by, needs: Vec::new(), command }).unwrap();
    assert_eq!(owner(&mut world), "carol");
}

#[test]
fn entries_are_merged_taken_away_and_refused() {
    let mut world = world();
    let mut change = |change: AclChange| match world.run(Command::ChangeAcl { object: object('B'), change }) {
        Ok(Reply::Acl(acl)) => Ok((acl.entries[1..].join(","), acl.changed)),
        Ok(_) => panic!(),
        Err(code) => Err(code),
    };
    let parse = |text: &str| vec![text.parse::<Entry>().unwrap()];
    for (asked, list, changed) in [
        (AclChange::Add(parse("user:bob:r")), "user:bob:r[ACCESS]", true),
        (AclChange::Add(parse("user:bob:r")), "user:bob:r[ACCESS]", false),
        (AclChange::Add(parse("user:bob:w")), "user:bob:rw[ACCESS]", true),
        (AclChange::Add(parse("user:alice:r")), "user:bob:rw[ACCESS]", false),
        (AclChange::Remove(parse("user:bob:r")), "user:bob:w[ACCESS]", true),
        (AclChange::Remove(parse("user:carol:r")), "user:bob:w[ACCESS]", false),
        (AclChange::Remove(parse("user:bob:a")), "", true),
        (AclChange::Set(parse("world::l")), "world::l[ACCESS]", true),
    ] {
        assert_eq!(change(asked.clone()), Ok((list.to_owned(), changed)), "{asked:?}");
    }
    assert_eq!(change(AclChange::Remove(parse("user:alice:r"))), Err(ErrorCode::InvalidArgument), "the owner's entry");
    let many = |count: usize| AclChange::Set((0..count).map(|n| format!("user:u{n}:r").parse().unwrap()).collect());
    assert!(change(many(256)).is_ok());
    assert_eq!(change(many(257)), Err(ErrorCode::InvalidArgument));
    let gone = Command::ChangeAcl { object: object('P'), change: AclChange::Remove(parse("user:bob:r")) };
    assert_eq!(world.run(gone).err(), Some(ErrorCode::PrefixNotFound));
}

/// Indirect paths must not bypass an ACL or ownership. The cases are a bucket link, a snapshot path, a directory name
/// without its trailing slash, and the volume that all S3 users share.
#[test]
fn detours_are_judged_like_the_straight_way() {
    let mut world = World::new(1);
    let at = |volume: &str, bucket: &str| address(&(volume.to_owned(), bucket.to_owned()));
    let by = |user: &str| Caller { user: user.into(), ..Caller::default() };
    let (ledger, s3) = (at("finance", "ledger"), at("s3v", "alices"));
    let make = |address: &Address, owner: &str| {
        Command::CreateBucket(bucket(address.clone(), owner, Layout::FileSystemOptimized))
    };
    world.run(make(&ledger, "alice")).unwrap();
    world.run(make(&at("s3v", "mallorys"), "mallory")).unwrap();
    world.run(make(&s3, "alice")).unwrap();
    let link =
        CreateBucket { source: Some(ledger.clone()), ..bucket(at("own", "link"), "mallory", Layout::ObjectStore) };
    world.run(Command::CreateBucket(link)).unwrap();
    let entry = |text: &str| AclChange::Add(vec![text.parse().unwrap()]);
    let changes = [
        (Object::Volume(ledger.volume.clone()), "user:bob:rl"),
        (Object::Bucket(ledger.clone()), "user:bob:rld"),
        (Object::Bucket(ledger.clone()), "user:bob:rd[DEFAULT]"),
        (Object::Prefix(ledger.clone(), name(b"secret/")), "user:carol:r"),
    ];
    for (object, text) in changes {
        world.run(Command::ChangeAcl { object, change: entry(text) }).unwrap();
    }
    for key in [&b"secret/f"[..], b"open/f"] {
        world.run(Command::CommitKey(put(ledger.clone(), key, "alice", "bytes"))).unwrap();
    }
    let snapshot = "then".to_owned();
    world.run(Command::CreateSnapshot { address: ledger.clone(), by: by("alice"), name: snapshot }).unwrap();
    world.apply(0);
    let may = |user: &str, address: &Address, key: &[u8], right| {
        let need = Need { object: Object::Key(address.clone(), name(key), None), right };
        require(&world.view(), &by(user), &need).is_ok()
    };
    for (user, address, key, right, allowed) in [
        ("mallory", &at("own", "link"), &b"open/f"[..], Right::Read, false),
        ("mallory", &at("own", "link"), b"open/f", Right::Delete, false),
        ("alice", &at("own", "link"), b"open/f", Right::Read, false),
        ("mallory", &s3, b"any", Right::Read, false),
        ("bob", &ledger, b"open/f", Right::Read, true),
        ("bob", &ledger, b"open", Right::Delete, true),
        ("bob", &ledger, b"secret/f", Right::Read, false),
        ("bob", &ledger, b".snapshot/then/open/f", Right::Read, true),
        ("bob", &ledger, b".snapshot/then/secret/f", Right::Read, false),
        ("bob", &ledger, b"secret", Right::Delete, false),
        ("bob", &ledger, b"secret/", Right::Delete, false),
    ] {
        let key_text = String::from_utf8_lossy(key);
        assert_eq!(may(user, address, key, right), allowed, "{user} {right} {address}/{key_text}");
    }
}

#[test]
fn a_prefix_stays_guarded_when_the_last_who_was_let_in_goes() {
    let mut world = world();
    let mut change = |change: AclChange| {
        let by = Caller { user: "alice".into(), admin: true, ..Caller::default() };
        let command = Command::ChangeAcl { object: object('P'), change };
        match world.run(Change { by, needs: Vec::new(), command }) {
            Ok(Reply::Acl(acl)) => Ok((acl.entries.len(), acl.changed)),
            Ok(_) => panic!(),
            Err(code) => Err(code),
        }
    };
    let of = |user: &str| vec![format!("user:{user}:r").parse::<Entry>().unwrap()];
    let owner = "alice";
    assert_eq!(change(AclChange::Set(of(owner))), Ok((1, true)), "only the owner has access");
    assert_eq!(change(AclChange::Add(of("bob"))), Ok((2, true)));
    assert_eq!(change(AclChange::Remove(of(owner))), Err(ErrorCode::InvalidArgument), "other entries remain");
    assert_eq!(change(AclChange::Remove(of("bob"))), Ok((1, true)));
    assert_eq!(change(AclChange::Remove(of("bob"))), Ok((1, false)), "the prefix ACL still exists");
    assert_eq!(change(AclChange::Remove(of(owner))), Ok((1, true)));
    assert_eq!(change(AclChange::Remove(of(owner))), Err(ErrorCode::PrefixNotFound));
}
