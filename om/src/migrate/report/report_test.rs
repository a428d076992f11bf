//! Builds the rows of small clusters, and checks that each change is reported exactly if its condition holds.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use ozone_common::acl::Entry;
use ozone_common::env::mem_disk::MemDisk;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_kvstore::mem::MemStore;
use ozone_kvstore::{Batch, Store, Table};
use ozone_proto::om::v1::{self as om, Author, SettingKind};
use prost::Message;

use super::change::Change;
use super::{Report, Settings, build};
use crate::tables::acl::{self, AclRow, PrefixRow};
use crate::tables::bucket::{self, BucketLockRow, BucketRow};
use crate::tables::identity::{self, IdentityKind, IdentityRow, PolicyRow};
use crate::tables::key::{self, AttributesRow, Identity, KeyRow, Metadata};
use crate::tables::meta::{self, GlobalCounter};
use crate::tables::secret::{self, SecretRow};
use crate::tables::usage::{self, UsageRow};
use crate::tables::version::{self, VersionRow};
use crate::tables::volume::{self, VolumeRow};
use crate::tables::work::{self, StateRow};
use crate::tables::{TABLES, setting};

const ID: BucketId = BucketId(7);
const READS: [&str; 4] = ["TRASH_POLICIES", "WITHHELD_FIELDS", "UPLOAD_ACLS", "CLOSED_DIRECTORIES"];

/// A secure cluster with the volumes `s3v`, `lake` and the tenant `acme`, and alice's bucket `data`.
struct Fixture {
    settings: Settings,
    volume: &'static str,
    bucket: BucketRow,
    batch: Batch,
}

fn entries(text: &str) -> Vec<AclRow> {
    text.split(',').map(|entry| AclRow::from(&entry.parse::<Entry>().unwrap())).collect()
}

fn statement(effect: &str, action: &str, rest: &str) -> String {
    let resource = r#""Resource": "arn:aws:s3:::data/*""#;
    format!(r#"{{"Statement": {{"Effect": "{effect}", "Action": "{action}", {resource}{rest}}}}}"#)
}

const ACCOUNT: &str = r#", "Condition": {"StringEquals": {"aws:PrincipalAccount": "bob"}}"#;
const TAG: &str = r#", "Condition": {"StringEquals": {"s3:ExistingObjectTag/a": "b"}}"#;

impl Fixture {
    fn new() -> Self {
        let admins = vec!["root".to_owned()];
        let settings =
            Settings { admins, is_secure: true, enforces_acls: true, has_metrics_token: true, ..Settings::default() };
        let bucket = BucketRow { id: ID.get(), owner: "alice".into(), settings_revision: 1, ..BucketRow::default() };
        let mut fixture = Self { settings, volume: "lake", bucket, batch: Batch::new() };
        for name in ["s3v", "lake", "acme"] {
            fixture.with_volume(name, |_| {});
        }
        fixture
    }

    fn put(&mut self, table: Table, key: impl AsRef<[u8]>, row: &impl Message) -> &mut Self {
        self.batch.put(table, Bytes::copy_from_slice(key.as_ref()), row.encode_to_vec());
        self
    }

    fn with_volume(&mut self, name: &str, change: fn(&mut VolumeRow)) -> &mut Self {
        let acl = entries("world::r");
        let mut row = VolumeRow { owner: "root".into(), tenant: name == "acme", acl, ..VolumeRow::default() };
        change(&mut row);
        self.put(volume::TABLE, name, &row)
    }

    fn with(&mut self, change: fn(&mut BucketRow)) -> &mut Self {
        change(&mut self.bucket);
        self
    }

    fn set(&mut self, change: fn(&mut Settings)) -> &mut Self {
        change(&mut self.settings);
        self
    }

    fn without_acls(&mut self) -> &mut Self {
        self.set(|settings| settings.enforces_acls = false)
    }

    fn within(&mut self, volume: &'static str) -> &mut Self {
        self.volume = volume;
        self
    }

    fn acl(&mut self, text: &str) -> &mut Self {
        self.bucket.acl = entries(text);
        self
    }

    fn key(&mut self, owner: &str, acl: &str) -> &mut Self {
        let acl = if acl.is_empty() { Vec::new() } else { entries(acl) };
        self.put(
            key::TABLE,
            key::key(ID, b"k"),
            &KeyRow { metadata: Metadata { owner: owner.into(), acl, ..Metadata::default() }, ..KeyRow::default() },
        )
    }

    fn tagged_key(&mut self) -> &mut Self {
        let meta = Some(key::MetaRow { tags: vec![key::Pair::default()], ..Default::default() });
        self.put(
            key::TABLE,
            key::key(ID, b"t"),
            &KeyRow { metadata: Metadata { meta, ..Metadata::default() }, ..KeyRow::default() },
        )
    }

    fn directory(&mut self, name: &str, mode: u32) -> &mut Self {
        (self.bucket.layout, self.bucket.posix_permissions) = (1, true);
        let attributes = Some(AttributesRow { mode: mode + 1, ..AttributesRow::default() });
        let name = [&[0; 8], name.as_bytes()].concat();
        self.put(
            key::TABLE,
            key::key(ID, &name),
            &KeyRow {
                identity: Identity { directory: 9, ..Identity::default() },
                metadata: Metadata { attributes, ..Metadata::default() },
                ..KeyRow::default()
            },
        )
    }

    fn file(&mut self, owner: &str, mode: u32) -> &mut Self {
        self.bucket.posix_permissions = true;
        let attributes = Some(AttributesRow { mode: mode + 1, ..AttributesRow::default() });
        self.put(
            key::TABLE,
            key::key(ID, b"f"),
            &KeyRow {
                metadata: Metadata { owner: owner.into(), attributes, ..Metadata::default() },
                ..KeyRow::default()
            },
        )
    }

    fn prefix(&mut self, acl: &str) -> &mut Self {
        (self.bucket.prefix_acl_count, self.bucket.layout) = (1, 1);
        self.put(acl::TABLE, acl::key(ID, b"a/it's/"), &PrefixRow { owner: "alice".into(), acl: entries(acl) })
    }

    fn setting(&mut self, kind: SettingKind, document: &impl Message) -> &mut Self {
        self.put(setting::TABLE, setting::key(ID, kind), document)
    }

    fn ownership(&mut self, ownership: om::ObjectOwnership) -> &mut Self {
        self.setting(SettingKind::OwnershipControls, &om::OwnershipControls { ownership: ownership.into() })
    }

    fn s3_acls(&mut self) -> &mut Self {
        self.within("s3v").ownership(om::ObjectOwnership::ObjectWriter)
    }

    fn policy(&mut self, document: String) -> &mut Self {
        self.batch.put(setting::TABLE, setting::key(ID, SettingKind::Policy).to_vec(), document.into_bytes());
        self
    }

    fn access_key(&mut self, user: &str) -> &mut Self {
        self.put(secret::TABLE, user, &SecretRow::default())
    }

    /// Stores a user, who is assigned to her tenant if her name has one, with an attached policy.
    fn user(&mut self, name: &str, policy: Option<String>) -> &mut Self {
        let policies = Vec::from_iter(policy.as_ref().map(|_| "p".to_owned()));
        if let Some(document) = policy {
            self.put(identity::POLICIES, "p", &PolicyRow { document, attached: 1, ..PolicyRow::default() });
        }
        let row = IdentityRow { policies, role: name.contains('$').into(), ..IdentityRow::default() };
        self.put(identity::TABLE, IdentityKind::User.key(name), &row)
    }

    fn author(&mut self, kind: SettingKind, user: &str) -> &mut Self {
        let author = Author { user: user.into(), is_admin: user == "root", ..Author::default() };
        if user.is_empty() { self } else { self.put(setting::AUTHORS, setting::key(ID, kind), &author) }
    }

    /// Stores lifecycle rules, without an author if `author` is empty.
    fn lifecycle(&mut self, author: &str, disabled: bool) -> &mut Self {
        let rules = vec![om::lifecycle::Rule { disabled, ..Default::default() }];
        self.setting(SettingKind::Lifecycle, &om::Lifecycle { rules });
        self.author(SettingKind::Lifecycle, author)
    }

    /// Has the bucket log to itself, with this default encryption.
    fn log(&mut self, author: &str, algorithm: &str) -> &mut Self {
        self.setting(
            SettingKind::Encryption,
            &om::DefaultEncryption { algorithm: algorithm.into(), ..Default::default() },
        );
        self.setting(SettingKind::Logging, &om::Logging { bucket: "data".into(), ..Default::default() });
        self.author(SettingKind::Logging, author)
    }

    fn conversion(&mut self, is_admins: bool) -> &mut Self {
        let state = StateRow { is_converting: true, is_admins, is_rescan_due: true, ..StateRow::default() };
        self.put(work::STATES, work::prefix(ID), &state)
    }

    fn snapshot(&mut self) -> &mut Self {
        self.with(|bucket| bucket.last_snapshot = 1)
    }

    fn versions(&mut self) -> &mut Self {
        self.with(|bucket| bucket.versioning = 1)
    }

    fn lock(&mut self) -> &mut Self {
        self.with(|bucket| bucket.lock = Some(BucketLockRow::default()))
    }

    fn report(&mut self, level: u64, limit: usize) -> Report {
        let (name, row) = (bucket::key(self.volume, "data"), self.bucket.clone());
        self.put(bucket::TABLE, &name, &row);
        self.batch.put(bucket::NAMES, bucket::name_key(ID).to_vec(), name);
        meta::put(&mut self.batch, GlobalCounter::StrictAccess, level);
        let store = MemStore::new(Arc::new(MemDisk::new()), TABLES);
        store.write(&self.batch).unwrap();
        build(&store, &self.settings, limit).unwrap()
    }
}

fn read_policy() -> Option<String> {
    Some(statement("Allow", "s3:GetObject", ""))
}

fn deny() -> String {
    statement("Deny", "s3:DeleteObject", "")
}

/// A change to the fixture, with the changes that a cluster of level 0 gets and one of level 1 does not, and those that
/// both get.
type Case = (fn(&mut Fixture) -> &mut Fixture, &'static str, &'static str);

const CASES: &[Case] = &[
    (|f| f, "", ""),
    (|f| f.within("s3v").key("", "").snapshot().versions().lock(), "", ""),
    (|f| f.set(|s| s.has_metrics_token = false), "METRICS_TOKEN", ""),
    (|f| f.set(|s| (s.has_metrics_token, s.is_secure) = (false, false)), "", ""),
    (|f| f.set(|s| s.providers = vec![("s3.oidc".into(), true)]), "EMAIL_ADDRESSES", ""),
    (|f| f.set(|s| s.providers = vec![("s3.oidc".into(), false)]).user("oidc:a@b", read_policy()), "", ""),
    (|f| f.user("oidc:a@b", read_policy()), "EMAIL_ADDRESSES", ""),
    (|f| f.user("oidc:1234", read_policy()), "", ""),
    (|f| f.user("acme$bob", None), "SAME_USER", ""),
    (|f| f.user("acme$root", None), "", ""),
    (|f| f.user("acme$root", None).policy(statement("Allow", "s3:GetObject", ACCOUNT)), "ACCOUNT_KEYS", ""),
    (|f| f.user("acme$root", Some(statement("Allow", "s3:GetObject", ACCOUNT))), "ACCOUNT_KEYS", "RESTRICTIONS"),
    (|f| f.policy(statement("Allow", "s3:GetObject", ACCOUNT)), "", ""),
    (|f| f.user("acme$root", read_policy()).acl("user:acme$root:r"), "TENANT_POLICIES", "RESTRICTIONS"),
    (|f| f.user("acme$root", read_policy()).acl("user:acme$root:r").within("acme"), "", "RESTRICTIONS"),
    (|f| f.user("acme$root", None).acl("user:acme$root:r"), "", ""),
    (|f| f.with(|b| b.quota_bytes = 1), "QUOTAS", ""),
    (|f| f.with(|b| (b.quota_bytes, b.owner) = (1, "root".into())), "", ""),
    (|f| f.with(|b| (b.quota_names, b.admin_quota_names) = (1, Some(0))), "", ""),
    (|f| f.with_volume("lake", |v| (v.quota_buckets, v.owner) = (1, "bob".into())), "QUOTAS", ""),
    (|f| f.with_volume("lake", |v| v.quota_buckets = 1), "", ""),
    (
        |f| {
            f.put(
                key::TABLE,
                key::key(ID, b"d/"),
                &KeyRow { identity: Identity { directory: 9, ..Identity::default() }, ..KeyRow::default() },
            );
            f.put(usage::TABLE, usage::key(ID, DirectoryId(9)), &UsageRow { quota_names: 1, ..UsageRow::default() })
        },
        "QUOTAS",
        "",
    ),
    (|f| f.key("", "user:bob:r"), "OVERWRITES", ""),
    (|f| f.key("", "user:bob:r").acl("user:bob:r[DEFAULT]"), "", ""),
    (|f| f.key("", "").acl("user:bob:r[DEFAULT]"), "OVERWRITES", ""),
    (|f| f.key("bob", ""), "OVERWRITES", ""),
    (
        |f| {
            let block = om::PublicAccessBlock { ignore_public_acls: true, ..Default::default() };
            f.key("", "world::r").setting(SettingKind::PublicAccessBlock, &block)
        },
        "",
        "",
    ),
    (|f| f.key("root", "user:root:r"), "", ""),
    (|f| f.key("bob", "user:carol:r").without_acls(), "", ""),
    (|f| f.key("bob", "").without_acls().access_key("bob"), "OVERWRITES", ""),
    (|f| f.file("bob", 0o600).without_acls(), "OVERWRITES", ""),
    (|f| f.file("", 0o600), "", ""),
    (|f| f.prefix("user:carol:r").acl("user:bob:r"), "PREFIX_ACLS", ""),
    (|f| f.prefix("user:bob:r").acl("user:bob:r"), "", ""),
    (|f| f.prefix("user:carol:r").acl("user:bob:r").with(|b| b.layout = 0), "", ""),
    (|f| f.prefix("user:carol:r").acl("user:bob:r").without_acls(), "", ""),
    (|f| f.within("s3v").acl("world::r"), "", ""),
    (|f| f.within("s3v").acl("world::r").ownership(om::ObjectOwnership::ObjectWriter), "PUBLIC_ACLS", ""),
    (|f| f.acl("world::r").ownership(om::ObjectOwnership::ObjectWriter), "", ""),
    (|f| f.within("s3v").acl("user:bob:r").key("", "world::r"), "OVERWRITES PUBLIC_ACLS", ""),
    (
        |f| {
            let block = om::PublicAccessBlock::default();
            f.within("s3v").acl("world::r").ownership(om::ObjectOwnership::ObjectWriter);
            f.setting(SettingKind::PublicAccessBlock, &block)
        },
        "",
        "",
    ),
    (|f| f.with_volume("acme", |v| v.acl = entries("world::r[DEFAULT]")), "PUBLIC_ACLS", ""),
    (|f| f.within("s3v").key("bob", ""), "WRITERS", ""),
    (|f| f.within("acme").acl("group:dev:w"), "WRITERS", ""),
    (|f| f.within("s3v").acl("user:bob:w").ownership(om::ObjectOwnership::ObjectWriter), "", ""),
    (|f| f.within("s3v").acl("user:bob:w").without_acls(), "", ""),
    (
        |f| {
            let version = VersionRow {
                row: Some(KeyRow {
                    metadata: Metadata { owner: "bob".into(), ..Metadata::default() },
                    ..KeyRow::default()
                }),
                removed: 1,
            };
            f.within("s3v").put(version::TABLE, key::key(ID, b"k"), &version)
        },
        "WRITERS",
        "",
    ),
    (|f| f.within("s3v").access_key("root"), "", "ADMIN_LISTING"),
    (|f| f.within("s3v").access_key("root").with(|b| b.owner = "root".into()), "", ""),
    (|f| f.within("s3v").access_key("root").user("root", read_policy()), "", ""),
    (|f| f.access_key("root"), "", ""),
    (|f| f.user("bob", read_policy()), "", "RESTRICTIONS"),
    (|f| f.lifecycle("bob", false), "", "RULE_AUTHORS"),
    (|f| f.lifecycle("bob", true), "", ""),
    (|f| f.lifecycle("alice", false), "", ""),
    (|f| f.lifecycle("alice", false).policy(deny()), "", "RULE_AUTHORS"),
    (|f| f.lifecycle("", false), "", ""),
    (|f| f.lifecycle("", false).policy(deny()), "", "PRESUMED_AUTHORS"),
    (|f| f.lifecycle("", false).user("alice", read_policy()), "", "RESTRICTIONS PRESUMED_AUTHORS"),
    (|f| f.lifecycle("", false).with_volume("lake", |v| v.acl.clear()), "", "PRESUMED_AUTHORS"),
    (|f| f.lifecycle("", false).set(|s| s.has_directory = true), "", "PRESUMED_AUTHORS"),
    (|f| f.lifecycle("", false).policy(deny()).with(|b| b.owner = "root".into()), "", ""),
    (|f| f.lifecycle("root", false), "", "ADMIN_RULES"),
    (|f| f.lifecycle("root", false).with(|b| b.owner = "root".into()), "", ""),
    (|f| f.conversion(true), "", "ADMIN_RULES"),
    (|f| f.conversion(false), "", ""),
    (|f| f.log("bob", "aws:kms"), "", "RULE_AUTHORS LOG_KEYS"),
    (|f| f.log("bob", "AES256"), "", "RULE_AUTHORS"),
    (|f| f.log("alice", "aws:kms"), "", ""),
    (|f| f.log("", "aws:kms").within("acme").user("acme$alice", None), "SAME_USER", "LOG_KEYS"),
    (|f| f.lock().acl("user:bob:w"), "", "LOCKS"),
    (|f| f.lock().acl("user:bob:r,user:root:w"), "", ""),
    (|f| f.acl("user:bob:rw,user:bob:rwd[DEFAULT]").key("", "user:bob:rwd"), "", "REWRITES"),
    (|f| f.acl("user:bob:rw,user:bob:r[DEFAULT]").key("", "user:bob:r"), "", ""),
    (|f| f.policy(statement("Allow", "s3:*", "")), "", "REWRITES"),
    (|f| f.policy(statement("Allow", "s3:*", "")).without_acls(), "", ""),
    (|f| f.snapshot().acl("user:bob:r"), "", "SNAPSHOT_DIFFS"),
    (|f| f.snapshot().acl("user:bob:rl"), "", ""),
    (|f| f.snapshot().acl("user:bob:r,world::l"), "", "PUBLIC_PAST"),
    (|f| f.acl("user:bob:r"), "", ""),
    (|f| f.snapshot().versions().policy(statement("Allow", "s3:GetObject", "")), "", "SNAPSHOT_POLICIES"),
    (|f| f.snapshot().versions().policy(statement("Deny", "s3:GetObjectVersion", "")), "", "SNAPSHOT_POLICIES"),
    (|f| f.snapshot().versions().user("oidc:1", read_policy()), "", "SNAPSHOT_POLICIES"),
    (|f| f.snapshot().versions().user("oidc:1", read_policy().map(|it| it.replace("data", "other"))), "", ""),
    (|f| f.snapshot().versions().policy(statement("Allow", "s3:Get*", "")), "", ""),
    (|f| f.snapshot().policy(statement("Allow", "s3:GetObject", "")), "", "SNAPSHOT_POLICIES"),
    (|f| f.snapshot().policy(statement("Allow", "s3:GetObject", TAG)), "", "SNAPSHOT_POLICIES"),
    (|f| f.versions().policy(statement("Allow", "s3:GetObject", TAG)), "", ""),
    (|f| f.directory(".Trash/", 0o700).policy(statement("Allow", "s3:GetObject", "")), "", "TRASH_POLICIES"),
    (|f| f.directory(".Trash/", 0o700).policy(statement("Allow", "s3:Get*", "")), "", ""),
    (|f| f.directory("hr/", 0o750), "", "CLOSED_DIRECTORIES"),
    (|f| f.directory("hr/", 0o755), "", ""),
    (|f| f.tagged_key().policy(statement("Allow", "s3:GetObject", "")), "", "WITHHELD_FIELDS"),
    (|f| f.tagged_key().policy(statement("Allow", "s3:Get*", "")), "", ""),
    (|f| f.tagged_key().policy(statement("Allow", "s3:PutObject", "")), "", "UPLOAD_ACLS"),
    (|f| f.s3_acls().policy(statement("Allow", "s3:PutObject", "")), "", "UPLOAD_ACLS"),
    (|f| f.s3_acls().tagged_key().policy(statement("Allow", "s3:PutObject*", "")), "", ""),
    (|f| f.within("s3v").policy(statement("Allow", "s3:PutObject", "")), "", ""),
];

#[test]
fn each_change_is_reported_exactly_if_its_condition_holds() {
    let mut covered = BTreeSet::new();
    let mut wrong = Vec::new();
    for (index, (change, first, both)) in CASES.iter().enumerate() {
        for (level, expected) in [(0, format!("{first} {both}")), (1, (*both).to_owned())] {
            let report = change(&mut Fixture::new()).report(level, 10);
            assert!(!report.is_accepted);
            let codes = BTreeSet::from_iter(report.changes.iter().map(|section| section.code));
            if codes != expected.split_whitespace().collect::<BTreeSet<_>>() {
                wrong.push(format!("case {index} at level {level}: {codes:?} instead of `{expected}`"));
            }
            covered.extend(codes);
        }
        let accepted = change(&mut Fixture::new()).report(2, 10);
        assert!(accepted.is_accepted && accepted.pairs.is_empty() && accepted.open_buckets.is_empty());
        let is_leak = |code| {
            (["SNAPSHOT_POLICIES", "PUBLIC_PAST"].contains(&code) || READS.contains(&code)) && both.contains(code)
        };
        assert!(accepted.changes.iter().all(|section| is_leak(section.code)), "case {index}: {accepted:?}");
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    covered.extend(RESTRICTIONS.iter().map(|(_, code)| *code).filter(|code| !code.is_empty()));
    assert_eq!(covered, BTreeSet::from_iter(Change::ALL.iter().map(|change| change.section().code)));
}

const PUBLIC: &str = r#", "Principal": "*""#;

fn notification() -> om::Notification {
    om::Notification {
        rules: vec![om::notification::Rule { target: "arn:aws:sqs:::hook".into(), ..Default::default() }],
    }
}

fn as_replica(bucket: &mut BucketRow) {
    bucket.site.get_or_insert_default().is_replica = true;
}

fn as_source(bucket: &mut BucketRow) {
    bucket.site.get_or_insert_default().has_rules = true;
}

fn paired(fixture: &mut Fixture) -> &mut Fixture {
    let row = crate::tables::site::SiteRow { pair: Some(Default::default()), ..Default::default() };
    fixture.put(crate::tables::site::TABLE, ID.get().to_be_bytes(), &row)
}

fn with_default<'a>(fixture: &'a mut Fixture, algorithm: &str) -> &'a mut Fixture {
    let default = om::DefaultEncryption { algorithm: algorithm.into(), ..Default::default() };
    fixture.setting(SettingKind::Encryption, &default)
}

fn with_object(fixture: &mut Fixture) -> &mut Fixture {
    fixture.put(
        key::TABLE,
        key::key(ID, b"k"),
        &KeyRow { identity: Identity { generation: 1, ..Identity::default() }, ..KeyRow::default() },
    )
}

fn on_all_buckets(action: &str) -> String {
    statement("Allow", action, "").replace("data/*", "*")
}

/// The changes for restrictions that no earlier release enforced.
const RESTRICTIONS: [(fn(&mut Fixture) -> &mut Fixture, &str); 24] = [
    (|f| f.user("bob", Some(on_all_buckets("s3:ListAllMyBuckets"))), "BUCKET_LISTINGS"),
    (|f| f.user("bob", Some(on_all_buckets("s3:List*"))), ""),
    (|f| f.user("bob", Some(statement("Allow", "s3:*", ""))), ""),
    (|f| f.set(|it| it.lowers_uncommitted_max = true), "UNCOMMITTED_MAX"),
    (paired, "REPLICA_WRITES"),
    (|f| f.with(as_source), "REPLICA_WRITES"),
    (|f| paired(f.with(as_source)), ""),
    (|f| f.user("bob", Some(statement("Deny", "kms:*", ""))), "SERVICE_DENIES"),
    (|f| f.policy(statement("Deny", "kms:Decrypt", PUBLIC)), "SERVICE_DENIES"),
    (|f| f.user("bob", Some(statement("Deny", "*", ""))), ""),
    (|f| f.set(|it| it.has_kms = true).policy(statement("Allow", "s3:GetObject", PUBLIC)), "PUBLIC_KMS"),
    (|f| f.set(|it| it.has_kms = true), ""),
    (|f| with_object(with_default(f, "aws:kms")), "KMS_DEFAULTS"),
    (|f| with_default(f, "aws:kms"), ""),
    (|f| with_object(with_default(f, "AES256")), ""),
    (|f| f.with(|b| b.has_foreign_ids = true), "REPLICA_WRITES"),
    (|f| f.with(as_replica), "REPLICA_WRITES"),
    (
        |f| {
            let mut row = crate::tables::site::SiteRow::default();
            row.mirror.writer = "mover".into();
            f.with(as_replica).put(crate::tables::site::TABLE, ID.get().to_be_bytes(), &row)
        },
        "",
    ),
    (|f| f.setting(SettingKind::Notification, &notification()), "NOTIFICATION_VOLUMES"),
    (|f| f.within("s3v").setting(SettingKind::Notification, &notification()), ""),
    (|f| f.set(|it| it.names_volumes.push("hook".into())).setting(SettingKind::Notification, &notification()), ""),
    (|f| f.with(|b| b.ranger = Some(Default::default())), "RANGER_RANGES"),
    (
        |f| {
            let name = [&DirectoryId::ROOT.get().to_be_bytes()[..], b".ozone-catalog/"].concat();
            f.with(|b| b.layout = 1).put(
                key::TABLE,
                key::key(ID, &name),
                &KeyRow { identity: Identity { directory: 9, ..Identity::default() }, ..KeyRow::default() },
            )
        },
        "TABLE_LOCATIONS",
    ),
    (|f| f.with(|b| b.layout = 1), ""),
];

#[test]
fn a_cluster_of_the_last_level_learns_which_restrictions_take_effect() {
    for (index, (change, expected)) in RESTRICTIONS.into_iter().enumerate() {
        let report = change(&mut Fixture::new()).report(2, 10);
        assert_eq!(String::from_iter(report.changes.iter().map(|section| section.code)), expected, "case {index}");
    }
}

#[test]
fn a_cluster_of_the_last_level_learns_who_loses_snapshots_and_the_trash() {
    const EVERYONE: &str = r#", "Principal": {"AWS": ["*"]}"#;
    let cases: [(fn(&mut Fixture) -> &mut Fixture, &str); 10] = [
        (|f| f.snapshot().policy(statement("Allow", "s3:GetObject", "")), "SNAPSHOT_POLICIES"),
        (|f| f.snapshot().user("bob", read_policy()), "SNAPSHOT_POLICIES"),
        (|f| f.snapshot().versions().user("bob", read_policy()), ""),
        (|f| f.snapshot().policy(statement("Allow", "s3:Get*", TAG)), ""),
        (|f| f.snapshot().policy(statement("Allow", "s3:Get*", EVERYONE)), "PUBLIC_PAST"),
        (|f| f.with(|b| b.layout = 1).policy(statement("Allow", "s3:GetObject", EVERYONE)), "PUBLIC_PAST"),
        (|f| f.policy(statement("Allow", "s3:GetObject", EVERYONE)), ""),
        (|f| f.snapshot().acl("anonymous::r"), "PUBLIC_PAST"),
        (|f| f.snapshot().within("s3v").acl("anonymous::r").ownership(om::ObjectOwnership::ObjectWriter), ""),
        (
            |f| {
                f.setting(SettingKind::PublicAccessBlock, &om::PublicAccessBlock::default());
                f.snapshot().within("s3v").ownership(om::ObjectOwnership::ObjectWriter)
            },
            "PUBLIC_PAST",
        ),
    ];
    for (index, (change, expected)) in cases.into_iter().enumerate() {
        let report = change(&mut Fixture::new()).report(2, 10);
        assert_eq!(String::from_iter(report.changes.iter().map(|section| section.code)), expected, "case {index}");
    }
}

#[test]
fn a_pair_needs_a_confirmation_only_if_both_names_are_in_use() {
    let principal = |f: &mut Fixture| {
        f.policy(statement("Allow", "s3:GetObject", r#", "Principal": {"AWS": "arn:aws:iam::x:user/bob"}"#));
    };
    let traces: [(fn(&mut Fixture), bool); 8] = [
        (|_| {}, false),
        (|f| _ = f.access_key("acme$bob").key("acme$bob", "group:bob:r"), false),
        (|f| _ = f.access_key("bob"), true),
        (|f| _ = f.user("bob", read_policy()), true),
        (|f| _ = f.key("bob", ""), true),
        (|f| _ = f.acl("user:bob:r"), true),
        (|f| _ = f.with_volume("lake", |v| v.owner = "bob".into()), true),
        (principal, true),
    ];
    for (index, (trace, is_in_use)) in traces.into_iter().enumerate() {
        let mut fixture = Fixture::new();
        trace(fixture.user("acme$bob", None));
        assert_eq!(fixture.report(0, 10).pairs, Vec::from_iter(is_in_use.then_some("acme$bob")), "case {index}");
        assert!(fixture.report(1, 10).pairs.is_empty());
    }
}

#[test]
fn public_entries_are_kept_only_at_the_first_level() {
    let mut fixture = Fixture::new();
    fixture.within("s3v").acl("anonymous::r");
    assert_eq!(fixture.report(0, 10).open_buckets, [om::BucketAddress { volume: "s3v".into(), bucket: "data".into() }]);
    assert!(fixture.report(1, 10).open_buckets.is_empty());
    assert!(fixture.ownership(om::ObjectOwnership::ObjectWriter).report(0, 10).open_buckets.is_empty());
}

#[test]
fn the_limit_counts_what_it_leaves_out_and_hides_no_pair() {
    let mut fixture = Fixture::new();
    for number in 0..5 {
        fixture.user(&format!("acme$u{number}"), None);
    }
    fixture.access_key("u2").access_key("u3").access_key("u4").lock().acl("user:a:w,user:b:w,user:c:w");
    let report = fixture.report(0, 2);
    assert_eq!(report.pairs, ["acme$u2", "acme$u3", "acme$u4"]);
    let [pairs, locks] = &report.changes[..] else { panic!("{report:?}") };
    assert_eq!((pairs.findings.len(), pairs.omitted), (2, 3));
    assert_eq!(pairs.findings[0].subject, "users acme$u2 and u2");
    assert_eq!(locks.findings[0].detail, "its writers are user a, user b and 1 more");
}

#[test]
fn no_command_publishes_new_keys() {
    let report = Fixture::new().key("", "world::r,user:bob:r").report(0, 10);
    assert_eq!(
        report.changes[0].findings[0].commands,
        ["ozone sh bucket addacl --acl 'user:bob:r[DEFAULT]' /lake/data"]
    );
}

#[test]
fn commands_quote_the_names() {
    let report = Fixture::new().user("acme$bob", None).prefix("user:carol:r").acl("user:a$b:rl").report(0, 10);
    let words = |index: usize| shlex::split(&report.changes[index].findings[0].commands[0]).unwrap();
    assert_eq!(report.changes[0].findings[0].commands, ["ozone tenant user revoke 'acme$bob'"]);
    assert_eq!(words(1), ["ozone", "sh", "prefix", "addacl", "--acl", "user:a$b:r[ACCESS]", "/lake/data/a/it's/"]);
}

#[test]
fn the_commands_for_writers_keep_a_bucket_public() {
    let report = Fixture::new().within("s3v").acl("world::rl,user:wes:rw").report(0, 10);
    let writers = report.changes.iter().find(|change| change.code == "WRITERS").unwrap();
    let [block, ownership] = &writers.findings[0].commands[..] else { panic!("{writers:?}") };
    assert!(block.contains("block_public_access") && ownership.contains("ObjectWriter"), "{writers:?}");

    let mut fixture = Fixture::new();
    let report = fixture.within("s3v").key("wes", "").policy(statement("Allow", "s3:GetObject", "")).report(0, 10);
    let writers = report.changes.iter().find(|change| change.code == "WRITERS").unwrap();
    assert!(writers.findings[0].commands.is_empty(), "{writers:?}");
}

#[test]
fn no_command_widens_a_writers_locks_or_takes_a_tenants_bucket_for_another() {
    let commands = |report: Report| {
        Vec::from_iter(report.changes.into_iter().flat_map(|it| it.findings).flat_map(|it| it.commands))
    };
    assert_eq!(commands(Fixture::new().lock().acl("user:bob:w").report(1, 10)), [""; 0]);
    for (volume, start) in [("s3v", "aws s3api"), ("acme", "# only with the key of a user of the tenant acme")] {
        let found = commands(Fixture::new().within(volume).lifecycle("", false).policy(deny()).report(1, 10));
        assert!(!found.is_empty() && found.iter().all(|command| command.starts_with(start)), "{found:?}");
    }
}
