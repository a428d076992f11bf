//! Tests that the restore of a backup undoes no loss of access silently.

use std::collections::BTreeSet;

use bytes::Bytes;
use ozone_common::name::{POSIX_ACL, VolumeName};
use ozone_iam::Share;
use ozone_proto::om::v1::{RangerBinding, S3Grant};

use super::carry_over_test::Cluster;
use crate::core::command::{
    AclChange, AclTarget, Address, BoundName, BucketChange, Caller, Command, IdentityChange, IdentityKind, Layout,
    MetaChange, Quota, RangerCommand, Rename, S3Acl, SetAttributes, SetMeta, SettingKind, ShareChange, TenantChange,
    VersionId, Versioning, VolumeChange,
};
use crate::core::test_support::{address, bucket, delete, name, put};
use crate::migrate::Step;
use crate::tables::key::Pair;
use crate::tables::{LAYOUT, key};

fn at(bucket: &str) -> Address {
    address(&("vol".into(), bucket.into()))
}

fn volume(name: &str) -> VolumeName {
    VolumeName::new(name).unwrap()
}

fn write(bucket: &str, key: &str) -> Command {
    Command::CommitKey(put(at(bucket), key.as_bytes(), "root", "text"))
}

fn user(name: &str, change: IdentityChange) -> Command {
    Command::ChangeIdentity { kind: IdentityKind::User, name: name.into(), change }
}

fn group(name: &str, change: IdentityChange) -> Command {
    Command::ChangeIdentity { kind: IdentityKind::Group, name: name.into(), change }
}

fn ldap_entry(id: &str) -> Command {
    Command::RecordEntries { ids: [("lee".into(), id.into())].into(), replaces: true }
}

fn ldap_group(id: &str) -> Command {
    let group = ozone_ldap::Group { dn: String::new(), id: id.into(), names: ["crew".into()].into() };
    Command::RecordGroups { names: group.names.clone(), groups: vec![group], replaces: true }
}

fn policy(effect: &str) -> Command {
    let document = format!(r#"{{"Statement":[{{"Effect":"{effect}","Action":"s3:GetObject","Resource":"*"}}]}}"#);
    Command::PutPolicy { name: "own".into(), document: Some(document) }
}

fn member(change: TenantChange) -> Command {
    Command::ChangeTenantUser { tenant: volume("acme"), user: "ann".into(), change, new_secret: "a secret".into() }
}

fn acl(object: AclTarget, change: fn(Vec<ozone_common::acl::Entry>) -> AclChange) -> Command {
    Command::ChangeAcl { object, change: change(vec!["user:bob:r".parse().unwrap()]) }
}

fn share() -> Share {
    Share { name: "bob".into(), read: true, ..Share::default() }
}

fn update(bucket: &str, change: BucketChange) -> Command {
    Command::UpdateBucket { address: at(bucket), caller: Caller::cluster(), change }
}

fn bind(bucket: &str, is_bound: bool) -> Command {
    let binding = is_bound.then(|| RangerBinding { service: "site".into(), ..RangerBinding::default() });
    Command::Ranger(RangerCommand::Bind(BoundName::new("vol", bucket).unwrap(), binding))
}

fn attributes(bucket: &str, path: &str, change: impl FnOnce(&mut SetAttributes)) -> Command {
    let mut set = SetAttributes {
        address: at(bucket),
        path: (!path.is_empty()).then(|| name(path.as_bytes())),
        mode: None,
        owner: None,
        group: None,
        modified_ms: None,
        accessed_ms: None,
        extended: Vec::new(),
        removed: Vec::new(),
        expected_mode: None,
        expected_extended: Vec::new(),
        requires_enforcement: false,
    };
    change(&mut set);
    Command::SetAttributes(set)
}

fn chmod(bucket: &str, path: &str) -> Command {
    attributes(bucket, path, |set| set.mode = Some(0o700))
}

fn meta(bucket: &str, key: &str, version: Option<VersionId>, change: MetaChange) -> Command {
    Command::SetMeta(SetMeta { address: at(bucket), key: name(key.as_bytes()), version, if_generation: 0, change })
}

fn tags() -> MetaChange {
    MetaChange::Tags(vec![Pair { name: "secret".into(), value: "yes".into() }])
}

/// A command that gives access before the backup, one that takes access away after it, and the name in the report.
type Case = (Option<Command>, Command, &'static str);

fn changes(old_version: VersionId) -> Vec<Case> {
    use IdentityChange::{AddUser, Attach, Detach, RemoveUser};
    let entry =
        |object: AclTarget, named| (Some(acl(object.clone(), AclChange::Add)), acl(object, AclChange::Remove), named);
    let grant = |change| Command::ChangeShare { address: at("shared"), change };
    let (caller, owner) = (Caller::cluster, || Some("eve".to_owned()));
    let website =
        |document| Command::PutSetting { address: at("site"), caller: caller(), kind: SettingKind::Website, document };
    let s3_acl = |grants| meta("flat", "public", None, MetaChange::S3Acl(S3Acl { grants }));
    let to_eve = VolumeChange { owner: owner(), ..VolumeChange::default() };
    vec![
        (Some(user("ann", Attach("readwrite".into()))), user("ann", Detach("readwrite".into())), "user ann"),
        (None, user("kim", Attach("readonly".into())), "user kim"),
        (Some(group("dev", Attach("readwrite".into()))), group("dev", Detach("readwrite".into())), "group dev"),
        (Some(group("ops", AddUser("bob".into()))), group("ops", RemoveUser("bob".into())), "user bob"),
        (Some(ldap_entry("first")), ldap_entry("second"), "user lee"),
        (Some(ldap_group("first")), ldap_group("second"), "group crew"),
        (Some(policy("Allow")), policy("Deny"), "policy own"),
        (Some(member(TenantChange::Role(2))), member(TenantChange::Role(1)), "user acme$ann"),
        (None, bind("bound", true), "Ranger binding /vol/bound"),
        (None, bind("future", true), "Ranger binding /vol/future"),
        (Some(bind("unbound", true)), bind("unbound", false), "Ranger binding /vol/unbound"),
        (None, Command::UpdateVolume { volume: volume("acme"), caller: caller(), change: to_eve }, "volume /acme"),
        entry(AclTarget::Volume(volume("vol")), "volume /vol"),
        entry(AclTarget::Bucket(at("flat")), "bucket /vol/flat"),
        entry(AclTarget::Prefix(at("versions"), name(b"p/")), "bucket /vol/versions"),
        entry(AclTarget::Key(at("flat"), name(b"native"), None), "key /vol/flat/native"),
        (
            Some(grant(ShareChange::Grant(share(), Vec::new()))),
            grant(ShareChange::Revoke(share())),
            "bucket /vol/shared",
        ),
        (Some(website(Some(Bytes::new()))), website(None), "bucket /vol/site"),
        (None, update("owned", BucketChange { owner: owner(), ..BucketChange::default() }), "bucket /vol/owned"),
        (None, chmod("tree", ""), "bucket /vol/tree"),
        (None, chmod("tree", "d"), "key /vol/tree/d/"),
        (None, attributes("tree", "d/owned", |set| set.owner = owner()), "key /vol/tree/d/owned"),
        (None, attributes("tree", "d/group", |set| set.group = owner()), "key /vol/tree/d/group"),
        (
            Some(attributes("posix", "f", |set| set.extended.push((POSIX_ACL.into(), "user:bob:r--".into())))),
            attributes("posix", "f", |set| set.removed.push(POSIX_ACL.into())),
            "key /vol/posix/f",
        ),
        (Some(s3_acl(vec![S3Grant::default()])), s3_acl(Vec::new()), "key /vol/flat/public"),
        (None, meta("flat", "tagged", None, tags()), "key /vol/flat/tagged"),
        (None, meta("versions", "k", Some(old_version), tags()), "older versions in /vol/versions"),
    ]
}

fn removals() -> Vec<Case> {
    let (address, caller, snapshot) = (|| at("tree"), Caller::cluster, || "monday".to_owned());
    let rename = Rename::unconditional(address(), name(b"moved"), name(b"d/moved"), false);
    vec![
        (None, Command::DeleteVolume { volume: volume("empty") }, "volume /empty"),
        (None, Command::DeleteBucket { address: at("empty") }, "bucket /vol/empty"),
        (None, delete(at("flat"), b"deleted"), "keys in /vol/flat"),
        (None, write("versions", "k"), "keys in /vol/versions"),
        (None, Command::Rename(rename), "keys in /vol/tree"),
        (
            Some(Command::CreateSnapshot { address: address(), caller: caller(), name: snapshot() }),
            Command::DeleteSnapshot { address: address(), caller: caller(), name: snapshot() },
            "snapshots in /vol/tree",
        ),
    ]
}

fn run_all(cluster: &mut Cluster, commands: impl IntoIterator<Item = Command>) {
    for command in commands {
        assert!(cluster.run(command.clone()).is_some(), "{command:?}");
    }
}

/// Returns a cluster with the subjects of all cases, and the ID of a noncurrent version.
fn populate(seed: u64) -> (Cluster, VersionId) {
    let mut cluster = Cluster::new(seed, LAYOUT);
    let create = |layout| move |name| Command::CreateBucket(bucket(at(name), "root", layout));
    let new_volume = |name, tenant| Command::CreateVolume {
        volume: volume(name),
        owner: "root".into(),
        quota: Quota::default(),
        tenant,
    };
    let (service, digest) = (|| "site".to_owned(), || Bytes::from("d"));
    let flat = ["flat", "versions", "shared", "site", "owned", "bound", "unbound", "empty"];
    run_all(&mut cluster, flat.map(create(Layout::ObjectStore)));
    run_all(&mut cluster, ["tree", "posix"].map(create(Layout::FileSystemOptimized)));
    run_all(&mut cluster, ["native", "public", "tagged", "deleted", "kept"].map(|key| write("flat", key)));
    run_all(&mut cluster, ["d/owned", "d/group", "moved", "kept"].map(|key| write("tree", key)));
    let commands = [
        Command::Migrate(Step::AcceptAccess),
        Command::Ranger(RangerCommand::PutChunk { service: service(), digest: digest(), index: 0, data: digest() }),
        Command::Ranger(RangerCommand::Activate { service: service(), digest: digest(), chunks: 1, is_hdfs: false }),
        new_volume("acme", true),
        new_volume("empty", false),
        member(TenantChange::Assign),
        update("versions", BucketChange { versioning: Some(Versioning::Enabled), ..BucketChange::default() }),
        write("posix", "f"),
        write("versions", "k"),
    ];
    run_all(&mut cluster, commands);
    let id = crate::tables::bucket::get(&cluster.om.store, "vol", "versions").unwrap().unwrap().id;
    let row = key::get(&cluster.om.store, ozone_common::id::BucketId(id), b"k").unwrap().unwrap();
    run_all(&mut cluster, [write("versions", "k")]);
    (cluster, VersionId::of(&row))
}

/// Returns changes that take no access away.
fn harmless() -> Vec<Command> {
    vec![
        write("flat", "new"),
        write("tree", "d/new"),
        chmod("tree", "d/new"),
        attributes("tree", "kept", |set| set.accessed_ms = Some(7)),
        update("flat", BucketChange { quota_names: Some(100), ..BucketChange::default() }),
        Command::CreateBucket(bucket(at("new"), "root", Layout::ObjectStore)),
        Command::GetSecret { user: "new".into(), create: true, new_secret: "a secret".into() },
    ]
}

#[test]
fn a_restore_names_exactly_the_rules_that_it_sets_back_and_asks_for_a_review() {
    for seed in 0..60 {
        let (mut cluster, old_version) = populate(seed);
        let cases = [changes(old_version), removals()];
        run_all(&mut cluster, cases.iter().flatten().filter_map(|(give, ..)| give.clone()));
        let backup = cluster.back_up();
        run_all(&mut cluster, harmless());
        // The first seeds try each case alone, the next one none, and the others several.
        let (count, mut index) = (cases.iter().flatten().count() as u64, 0);
        let expected = cases.map(|cases| {
            let mut names = BTreeSet::new();
            for (_, take, named) in cases {
                if index == seed || seed > count && cluster.om.one_in(3) {
                    run_all(&mut cluster, [take]);
                    names.insert(named.to_owned());
                }
                index += 1;
            }
            names
        });
        let lost = cluster.restore(&backup, true).lost_rules;
        assert_eq!([lost.changed, lost.revived], expected, "seed {seed}");
        // A second restore finds no difference, and must not end the review.
        cluster.restore(&backup, true);
        cluster.accept();
        assert_eq!(cluster.needs_review(), expected.iter().any(|names| !names.is_empty()), "seed {seed}");
        cluster.run(Command::ConfirmRevocations).unwrap();
        assert!(!cluster.needs_review());
    }
}

#[test]
fn a_restore_says_that_it_has_not_named_all_keys() {
    let (mut cluster, _) = populate(1);
    let backup = cluster.back_up();
    run_all(&mut cluster, ["d/owned", "d/group", "moved", "kept"].map(|path| chmod("tree", path)));
    let changed = cluster.restore(&backup, true).lost_rules.changed;
    assert!(changed.len() == 4 && changed.contains("further keys in /vol/tree"), "{changed:?}");
}
