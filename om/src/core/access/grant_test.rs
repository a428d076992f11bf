//! Tests of how POSIX permissions combine with policies, native ACLs, snapshots, the trash and the bucket's flag.

use ozone_common::ErrorCode;
use ozone_proto::om::v1::{self as om, om_response::Op};

use super::test_support::{OWNER, TestBucket, bucket_address, bytes, no_change, request, user};
use super::{Extent, check, hide_attributes};
use crate::core::command::*;
use crate::core::directories::stat;
use crate::core::queries::list;
use crate::core::snapshots::diff;
use crate::core::test_support::{address, bucket, name, put};
use crate::core::{CoreError, Limits};
use crate::prepare::operations::required_access;

/// Returns a bucket with the object `objects/o`, and with alice's files `public/f` and `private/f`.
fn setup() -> TestBucket {
    let mut test = TestBucket::new(1);
    test.fixture.settings.acl_enabled = true;
    ["objects/o", "public/f", "private/f"].into_iter().for_each(|path| test.add(path));
    for (path, mode) in [("public", 0o755), ("public/f", 0o644), ("private", 0o700), ("private/f", 0o644)] {
        test.set(path, ("alice", "staff"), mode, "");
    }
    test
}

fn share(test: &mut TestBucket, mode: u32) {
    test.set("", (OWNER, "staff"), mode, "");
}

fn allowed_by_policy(name: &str) -> Caller {
    Caller { policy_allows: true, ..user(name) }
}

fn add_acl(test: &mut TestBucket, object: AclTarget, entry: &str) {
    test.fixture.run(Command::ChangeAcl { object, change: AclChange::Add(vec![entry.parse().unwrap()]) }).unwrap();
}

/// Returns an entry's owner, and its mode if it has one.
fn ownership(test: &mut TestBucket, path: &str) -> (String, Option<u32>) {
    test.fixture.apply(0);
    let info = stat::status(&test.fixture.view(), &bucket_address(), Some(&name(path.as_bytes()))).unwrap();
    (info.owner, info.attributes.and_then(|attributes| attributes.mode))
}

#[test]
fn grants_open_objects_but_never_override_a_mode() {
    // The columns are: no grant, a policy, the native ACL `rwl` on the bucket, and the bucket's owner.
    let table = [
        ("read objects/o", "-y-y", "yyyy"),
        ("stat objects/o", "-y-y", "yyyy"),
        ("put objects/o", "-y-y", "-y-y"),
        ("put objects/new", "-yyy", "-yyy"),
        ("unlink objects/o", "-y-y", "-y-y"),
        ("chmod objects/o", "---y", "---y"),
        ("mkdir new", "-yyy", "-yyy"),
        ("keys /", "-yyy", "yyyy"),
        ("read public/f", "-yyy", "yyyy"),
        ("put public/f", "----", "----"),
        ("put public/new", "----", "----"),
        ("chmod public/f", "----", "----"),
        ("read private/f", "----", "----"),
        ("keys private/", "----", "----"),
        ("keys private/f", "----", "----"),
        ("rename private mine", "---y", "---y"),
        ("rename objects private", "---y", "---y"),
        ("delete private", "----", "----"),
        ("drop-bucket /", "-y-y", "-y-y"),
    ];
    for is_shared in [false, true] {
        let mut test = setup();
        add_acl(&mut test, AclTarget::Bucket(bucket_address()), "user:carol:rwl");
        if is_shared {
            share(&mut test, 0o755);
        }
        for (text, private, shared) in table {
            let callers = [user("bob"), allowed_by_policy("bob"), user("carol"), user(OWNER)];
            let actual = callers.map(|caller| if test.check(&caller, text).is_ok() { 'y' } else { '-' });
            assert_eq!(String::from_iter(actual), if is_shared { shared } else { private }, "{text}, {is_shared}");
        }
    }
}

#[test]
fn prefix_acl_still_restricts_a_shared_bucket() {
    let mut test = setup();
    share(&mut test, 0o755);
    add_acl(&mut test, AclTarget::Prefix(bucket_address(), name(b"public/")), "user:carol:r");
    assert!(test.check(&user("bob"), "read public/f").is_err());
    assert_eq!(test.check(&user("carol"), "read public/f"), Ok(()));
}

#[test]
fn denials_have_the_messages_of_hdfs() {
    let mut test = setup();
    share(&mut test, 0o1777);
    for (caller, text, message) in [
        (
            "bob",
            "read private/f",
            r#"Permission denied: user=bob, access=EXECUTE, inode="/private":alice:staff:drwx------"#,
        ),
        (
            "bob",
            "append public/f",
            r#"Permission denied: user=bob, access=WRITE, inode="/public/f":alice:staff:-rw-r--r--"#,
        ),
        ("bob", "chmod public/f", "Permission denied. user=bob is not the owner of inode=/public/f"),
        ("alice", "chown public bob", "User alice is not a super user (non-super user cannot change owner)."),
        ("alice", "chgrp public wheel", "User alice does not belong to wheel"),
        (
            "bob",
            "delete public",
            "Permission denied by sticky bit: user=bob, path=\"/public\":alice:staff:drwxr-xr-x, \
             parent=\"/\":olga:staff:drwxrwxrwt",
        ),
    ] {
        assert_eq!(test.check(&user(caller), text), Err(message.to_owned()));
    }
}

#[test]
fn diff_of_a_subdirectory_needs_access_to_its_earlier_place() {
    for (parent, mode, is_allowed) in [("public", 0o755, true), ("public", 0o700, false), ("private", 0o755, false)] {
        let (mut test, old, bob) = (setup(), format!("{parent}/d"), user("bob"));
        share(&mut test, 0o755);
        test.add(&format!("{old}/secret"));
        test.set(&old, ("alice", "staff"), mode, "");
        let create = Command::CreateSnapshot { address: bucket_address(), caller: user(OWNER), name: "s".into() };
        test.fixture.run(create).unwrap();
        let rename = Rename::unconditional(bucket_address(), name(old.as_bytes()), name(b"new"), false);
        test.fixture.run(Command::Rename(rename)).unwrap();
        test.set("new", ("alice", "staff"), 0o755, "");
        test.fixture.apply(0);
        let (view, required) = (test.fixture.view(), required_access(&request("ls new")).unwrap().remove(0));
        let permissions = check(&view, &test.fixture.settings, &bob, &required, Extent::Whole).unwrap();
        let request = om::DiffSnapshots { from: ".snapshot/s/new/".into(), ..Default::default() };
        let page = diff::page(&view, &bucket_address(), &request, permissions.as_ref());
        assert_eq!(page.is_ok(), is_allowed, "{old} with mode {mode:o}");
    }
}

#[test]
fn snapshots_keep_the_permissions_of_their_time() {
    let mut test = setup();
    share(&mut test, 0o755);
    let create = Command::CreateSnapshot { address: bucket_address(), caller: user(OWNER), name: "s".into() };
    test.fixture.run(create).unwrap();
    test.set("private", ("alice", "staff"), 0o755, "");
    let bob = user("bob");
    assert_eq!(test.check(&bob, "read private/f"), Ok(()));
    assert_eq!(test.check(&bob, "read .snapshot/s/public/f"), Ok(()));
    for text in ["read .snapshot/s/private/f", "ls .snapshot/s/private", "keys .snapshot/s/private/", "diff s"] {
        assert!(test.check(&bob, text).is_err(), "{text}");
    }
    assert_eq!(test.files(&bob, ".snapshot/s/", ""), None);
    assert_eq!(test.files(&bob, ".snapshot/s/pu", "").unwrap(), [".snapshot/s/public/f"]);
    share(&mut test, 0o700);
    for text in ["read .snapshot/s/public/f", "keys .snapshot/s"] {
        assert!(test.check(&bob, text).is_err(), "{text}");
    }
}

#[test]
fn object_belongs_to_its_writer_and_keeps_the_restrictions_that_it_replaces() {
    let mut test = setup();
    share(&mut test, 0o1777);
    test.set("public/f", ("alice", "staff"), 0o620, "");
    test.set("public", ("alice", "staff"), 0o775, "");
    let bob = Caller { groups: vec!["staff".into()], ..user("bob") };
    for path in ["new/object", "public/f"] {
        // As over S3 with `BucketOwnerEnforced`, the request names no owner.
        let command = Command::CommitKey(put(bucket_address(), path.as_bytes(), "", "new"));
        test.run(&bob, &format!("put {path}"), command).unwrap();
    }
    assert_eq!(ownership(&mut test, "new"), ("bob".into(), None));
    assert_eq!(ownership(&mut test, "new/object"), ("bob".into(), None));
    assert_eq!(ownership(&mut test, "public/f"), ("bob".into(), Some(0o600)));
    for (owner, mode, expected) in [("bob", 0o666, Some(0o666)), ("alice", 0o660, Some(0o640)), ("alice", 0o666, None)]
    {
        test.set("public/f", (owner, "staff"), mode, "");
        test.run(&bob, "put public/f", Command::CommitKey(put(bucket_address(), b"public/f", "", "new"))).unwrap();
        assert_eq!(ownership(&mut test, "public/f"), ("bob".into(), expected), "{owner} {mode:o}");
    }
    let mut file = put(bucket_address(), b"public/f", "bob", "new");
    file.object().metadata.attributes = Some(NewAttributes::with_mode(0o644));
    test.run(&bob, "put public/f", Command::CommitKey(file)).unwrap();
    assert_eq!(ownership(&mut test, "public/f"), ("bob".into(), Some(0o644)));
}

#[test]
fn only_the_opener_keeps_writing_after_a_change_of_permissions() {
    let mut test = setup();
    share(&mut test, 0o777);
    let (address, holder, metadata) = (bucket_address(), "writer".to_owned(), ObjectMetadata::default());
    let (path, mode) = (name(b"log"), OpenMode::Create);
    let open = Command::OpenFile(OpenFile { address, path, holder, mode, metadata, require_parent: false, call_id: 0 });
    let Ok(Op::FileOpened(opened)) = test.run(&user("bob"), "create log", open) else { panic!("bob may create files") };
    test.set("log", ("alice", "staff"), 0o600, "");
    let lease = opened.info.unwrap().lease;
    for (caller, expected) in [("carol", Some(ErrorCode::PermissionDenied)), ("bob", None)] {
        let resume = Command::ResumeFile { address: bucket_address(), lease, holder: "writer".into(), epoch: 1 };
        assert_eq!(test.run(&user(caller), "stat /", resume).err(), expected);
    }
}

#[test]
fn batch_delete_checks_each_key() {
    let mut test = setup();
    let keys = ["objects/o", "private/f"].map(|key| Ok((name(key.as_bytes()), None))).to_vec();
    let command = Command::DeleteKeys { address: bucket_address(), keys, bypass: false };
    let Ok(Op::Deleted(reply)) = test.run(&user(OWNER), "stat /", command) else { panic!("the batch must succeed") };
    let is_denied: Vec<bool> =
        reply.errors.iter().map(|error| error.message.starts_with("Permission denied")).collect();
    assert_eq!(is_denied, [false, true]);
    assert_eq!(ownership(&mut test, "private/f").0, "alice");
}

#[test]
fn trash_is_private_and_needs_permission_to_delete() {
    let mut test = setup();
    share(&mut test, 0o777);
    let to_trash = |path: &str| Command::DeletePath {
        address: bucket_address(),
        path: name(path.as_bytes()),
        recursive: true,
        to_trash: true,
        condition: None,
    };
    test.run(&user("alice"), "delete private/f", to_trash("private/f")).unwrap();
    assert_eq!(ownership(&mut test, ".Trash"), (OWNER.into(), Some(0o1777)));
    assert_eq!(ownership(&mut test, ".Trash/alice"), ("alice".into(), Some(0o700)));
    assert!(test.check(&user("bob"), "read .Trash/alice/Current/private/f").is_err());
    assert_eq!(test.check(&user("bob"), "rename public moved"), Ok(()));
    for to in [".Trash/bob/Current/public", "user/bob/.Trash/Current/public"] {
        assert!(test.check(&user("bob"), &format!("rename public {to}")).is_err(), "{to}");
    }
    test.set(".Trash/alice", ("bob", "staff"), 0o777, "");
    assert_eq!(
        test.run(&user("alice"), "delete public/f", to_trash("public/f")).err(),
        Some(ErrorCode::PermissionDenied)
    );
}

#[test]
fn command_examines_a_limited_number_of_entries() {
    for (files, is_seen_by_command) in
        [(Limits::SMALL.command_entries - 2, true), (Limits::SMALL.command_entries, false)]
    {
        let mut test = TestBucket::new(1);
        (0..files).for_each(|index| test.add(&format!("tree/{index}")));
        test.add("tree/locked/f");
        test.set("tree/locked", ("alice", "staff"), 0o700, "");
        assert!(test.check(&user(OWNER), "delete tree").is_err());
        let (required, owner) = (required_access(&request("delete tree")).unwrap().remove(0), user(OWNER));
        assert!(required.covers_tree());
        let view = test.fixture.view();
        let checked = check(&view, &test.fixture.settings, &owner, &required, Extent::Limited);
        assert_eq!(checked.is_err(), is_seen_by_command);
    }
}

#[test]
fn users_see_only_their_own_uploads() {
    let mut test = setup();
    share(&mut test, 0o755);
    for (owner, key) in [("alice", "private/u"), ("alice", "public/u"), ("bob", "u")] {
        let (key, owner, metadata) = (name(key.as_bytes()), owner.to_owned(), ObjectMetadata::default());
        let initiate = InitiateUpload { address: bucket_address(), key, owner, metadata, random: 1 };
        test.fixture.run(Command::InitiateUpload(initiate)).unwrap();
    }
    test.fixture.apply(0);
    let required = required_access(&request("stat /")).unwrap().remove(0);
    let listed = |caller: Caller, prefix| {
        let view = test.fixture.view();
        let permissions = check(&view, &test.fixture.settings, &caller, &required, Extent::Whole).unwrap();
        let request = om::ListUploads { prefix: bytes(prefix), ..Default::default() };
        match list::uploads(&view, &bucket_address(), &request, permissions.as_ref()) {
            Ok(page) => Ok(Vec::from_iter(page.uploads.into_iter().map(|upload| upload.key))),
            Err(CoreError::Rejected(error)) => Err(error.code),
            Err(stop) => panic!("{stop:?}"),
        }
    };
    assert_eq!(listed(user("bob"), ""), Ok(vec![bytes("u")]));
    assert_eq!(listed(allowed_by_policy("bob"), "pu"), Ok(vec![bytes("public/u")]));
    assert_eq!(listed(allowed_by_policy("bob"), ""), Err(ErrorCode::PermissionDenied));
}

#[test]
fn attributes_are_hidden_from_users_who_may_not_read_them() {
    let mut test = setup();
    let extended = ["system.posix_acl", "trusted.a", "user.a"].map(|name| (name.to_owned(), bytes("v"))).to_vec();
    test.fixture.run(Command::SetAttributes(SetAttributes { extended, ..no_change("public/f") })).unwrap();
    test.fixture.apply(0);
    for (may_read, expected) in [(true, vec!["system.posix_acl", "user.a"]), (false, vec!["system.posix_acl"])] {
        let mut info = stat::status(&test.fixture.view(), &bucket_address(), Some(&name(b"public/f"))).unwrap();
        hide_attributes(&mut info, may_read);
        let mut names: Vec<String> = info.attributes.unwrap().extended.into_keys().collect();
        names.sort_unstable();
        assert_eq!(names, expected);
    }
}

#[test]
fn owner_turns_permissions_off_and_on() {
    let mut test = setup();
    test.fixture.settings.acl_enabled = false;
    let update = |address: Address, caller: &str, is_on| Command::UpdateBucket {
        address,
        caller: user(caller),
        change: BucketChange { posix_permissions: Some(is_on), ..BucketChange::default() },
    };
    assert_eq!(test.fixture.run(update(bucket_address(), "bob", false)).err(), Some(ErrorCode::PermissionDenied));
    for is_on in [false, true] {
        test.fixture.run(update(bucket_address(), OWNER, is_on)).unwrap();
        assert_eq!(test.check(&user("bob"), "read private/f").is_err(), is_on);
    }
    // A flat bucket cannot have the permissions.
    let other = address(&("s3v".into(), "flat".into()));
    let created = test.fixture.run(Command::CreateBucket(bucket(other.clone(), OWNER, Layout::ObjectStore)));
    assert!(matches!(created, Ok(Op::Bucket(info)) if !info.posix_permissions));
    assert_eq!(test.fixture.run(update(other, OWNER, true)).err(), Some(ErrorCode::NotSupported));
}
