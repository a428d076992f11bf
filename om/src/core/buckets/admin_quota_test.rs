//! Tests that an admin's quota binds the owner, and of the switch that enables this.

use ozone_common::ErrorCode;
use ozone_common::name::VolumeName;

use crate::core::command::*;
use crate::core::invariants;
use crate::core::test_support::{CoreFixture, address, bucket, directory, name};

const OWNER: &str = "acme$olga";
const TENANT_ADMIN: &str = "acme$tina";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Level {
    Volume,
    Bucket,
    Directory,
}

fn acme() -> VolumeName {
    VolumeName::new("acme").unwrap()
}

fn files() -> Address {
    address(&("acme".into(), "files".into()))
}

fn caller(user: &str) -> Caller {
    Caller { user: user.into(), admin: user == "root", ..Caller::default() }
}

fn is_allowed(fixture: &mut CoreFixture, user: &str, command: Command) -> bool {
    let error = fixture.run(CommandRequest { caller: caller(user), acl_checks: Vec::new(), command }).err();
    assert!(matches!(error, None | Some(ErrorCode::PermissionDenied)), "{error:?}");
    error.is_none()
}

/// Returns a tenant with an admin, and with a volume, a bucket and the directory `d` that all belong to `OWNER`.
fn setup() -> CoreFixture {
    let mut fixture = CoreFixture::new(1);
    let change_tina =
        |change| Command::ChangeTenantUser { tenant: acme(), user: "tina".into(), change, new_secret: "s".into() };
    for command in [
        Command::CreateVolume { volume: acme(), owner: OWNER.into(), quota: Quota::default(), tenant: true },
        change_tina(TenantChange::Assign),
        change_tina(TenantChange::Role(ozone_proto::om::v1::TenantRole::TenantAdmin as u32)),
        Command::CreateBucket(bucket(files(), OWNER, Layout::FileSystemOptimized)),
        directory(files(), b"d"),
    ] {
        fixture.run(command).unwrap();
    }
    fixture
}

fn set_quota(user: &str, level: Level, is_space: bool, quota: u64) -> Command {
    let (caller, quota_bytes, quota_names) = (caller(user), is_space.then_some(quota), (!is_space).then_some(quota));
    match level {
        Level::Volume => {
            let change = VolumeChange { quota_bytes, quota_buckets: quota_names, ..VolumeChange::default() };
            Command::UpdateVolume { volume: acme(), caller, change }
        }
        Level::Bucket => {
            let change = BucketChange { quota_bytes, quota_names, ..BucketChange::default() };
            Command::UpdateBucket { address: files(), caller, change }
        }
        Level::Directory => {
            let (address, path) = (files(), name(b"d"));
            Command::UpdateDirectory(UpdateDirectory { address, path, quota_bytes, quota_names, snapshottable: None })
        }
    }
}

#[test]
fn owner_changes_a_quota_only_within_the_admins() {
    for level in [Level::Volume, Level::Bucket, Level::Directory] {
        for is_space in [false, true] {
            let (mut fixture, is_in_tenant) = (setup(), level != Level::Volume);
            for (user, quota, expected) in [
                (OWNER, 50, true),
                (OWNER, 500, true),
                (OWNER, 0, true),
                ("root", 100, true),
                (OWNER, 0, false),
                (OWNER, 101, false),
                (OWNER, 10, true),
                (OWNER, 101, false),
                (OWNER, 100, true),
                (OWNER, 0, false),
                (TENANT_ADMIN, 200, is_in_tenant),
                (OWNER, 200, is_in_tenant),
                (OWNER, 201, false),
                ("root", 0, true),
                (OWNER, 999, true),
            ] {
                let actual = is_allowed(&mut fixture, user, set_quota(user, level, is_space, quota));
                assert_eq!(actual, expected, "{user} sets {quota} on {level:?}, {is_space}");
            }
            fixture.apply(0);
            assert_eq!(invariants::check(&fixture.store).unwrap(), Vec::<String>::new());
        }
    }
}

#[test]
fn an_admins_quota_survives_a_move_a_new_owner_and_a_delete() {
    let mut fixture = setup();
    for level in [Level::Volume, Level::Bucket, Level::Directory] {
        fixture.run(set_quota("root", level, true, 100)).unwrap();
    }
    let rename = |from, to| Command::Rename(Rename::unconditional(files(), name(from), name(to), false));
    let give_bucket = BucketChange { owner: Some("ann".into()), ..BucketChange::default() };
    let give_volume = VolumeChange { owner: Some(TENANT_ADMIN.into()), ..VolumeChange::default() };
    let remove =
        Command::DeletePath { address: files(), path: name(b"d"), recursive: true, to_trash: false, condition: None };
    let end_tenant = VolumeChange { tenant: Some(false), ..VolumeChange::default() };
    let (tina, new_secret) = ("tina".to_owned(), "s".into());
    let own_quota = CreateBucket { quota: Quota { bytes: 5, names: 5 }, ..bucket(files(), "ann", Layout::ObjectStore) };
    for (user, command, expected) in [
        (OWNER, rename(b"d", b"e"), true),
        (OWNER, rename(b"e", b"d"), true),
        (OWNER, set_quota(OWNER, Level::Directory, true, 0), false),
        (OWNER, remove, true),
        (OWNER, Command::UpdateBucket { address: files(), caller: caller(OWNER), change: give_bucket }, true),
        ("ann", set_quota("ann", Level::Bucket, true, 0), false),
        ("ann", Command::DeleteBucket { address: files() }, false),
        (TENANT_ADMIN, Command::DeleteBucket { address: files() }, true),
        ("ann", Command::CreateBucket(own_quota), true),
        ("ann", Command::DeleteBucket { address: files() }, true),
        (OWNER, Command::UpdateVolume { volume: acme(), caller: caller(OWNER), change: give_volume }, true),
        (TENANT_ADMIN, set_quota(TENANT_ADMIN, Level::Volume, true, 0), false),
        (
            "root",
            Command::ChangeTenantUser { tenant: acme(), user: tina, change: TenantChange::Revoke, new_secret },
            true,
        ),
        ("root", Command::UpdateVolume { volume: acme(), caller: caller("root"), change: end_tenant }, true),
        (TENANT_ADMIN, Command::DeleteVolume { volume: acme() }, false),
        ("root", Command::DeleteVolume { volume: acme() }, true),
    ] {
        assert_eq!(is_allowed(&mut fixture, user, command.clone()), expected, "{user}: {command:?}");
    }
}
