//! Tests that S3's access rules hold for calls that no S3 gateway has evaluated.

use bytes::Bytes;
use ozone_common::config::TimeSpan;
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1::{self as om, OmRequest, SettingKind, om_request::Op, om_response::Op as Reply};
use ozone_rpc::pki::CertificateRole;
use ozone_rpc::session::{Peer, UserMethod};
use prost::Message;
use serde_json::{Value, json};

use super::authorization_test::{certified, verified};
use super::service_test::{ServiceFixture, client, setup};
use crate::prepare::os_groups::OsGroups;

/// An OM with alice's filesystem bucket `/s3v/lake`, which contains `open/a`, `data/b` and `data/secret/pay`.
pub(super) struct Lake(pub ServiceFixture);

pub(super) fn at(volume: &str, bucket: &str) -> Option<om::BucketAddress> {
    Some(om::BucketAddress { volume: volume.into(), bucket: bucket.into() })
}

pub(super) fn lake() -> Option<om::BucketAddress> {
    at("s3v", "lake")
}

pub(super) fn bytes(text: &str) -> Bytes {
    text.to_owned().into()
}

fn get_in(bucket: Option<om::BucketAddress>, key: &str) -> Op {
    Op::LookupKey(om::LookupKey { bucket, key: bytes(key), want_data: true, ..Default::default() })
}

pub(super) fn get(key: &str) -> Op {
    get_in(lake(), key)
}

pub(super) fn put_with(key: &str, meta: om::ObjectMeta) -> Op {
    Op::CommitKey(om::CommitKey { bucket: lake(), key: bytes(key), meta: Some(meta), ..Default::default() })
}

pub(super) fn put(key: &str) -> Op {
    put_with(key, om::ObjectMeta::default())
}

pub(super) fn remove(path: &str, to_trash: bool) -> Op {
    Op::DeletePath(om::DeletePath {
        bucket: lake(),
        path: bytes(path),
        recursive: true,
        to_trash,
        ..Default::default()
    })
}

pub(super) fn rename(from: &str, to: &str) -> Op {
    Op::RenameKey(om::RenameKey { bucket: lake(), from: bytes(from), to: bytes(to), ..Default::default() })
}

fn status(path: &str) -> Op {
    Op::GetStatus(om::GetStatus { bucket: lake(), path: bytes(path) })
}

pub(super) fn list(path: &str) -> Op {
    Op::ListStatus(om::ListStatus { bucket: lake(), path: bytes(path), ..Default::default() })
}

pub(super) fn setting(kind: SettingKind, document: Vec<u8>) -> Op {
    Op::PutSetting(om::PutSetting { address: lake(), kind: kind as i32, document: Some(document.into()) })
}

pub(super) fn statement(effect: &str, action: &str, resource: &str) -> Value {
    json!({"Effect": effect, "Action": format!("s3:{action}"), "Resource": format!("arn:aws:s3:::{resource}")})
}

pub(super) fn document(statements: &[Value]) -> String {
    json!({"Version": "2012-10-17", "Statement": statements}).to_string()
}

pub(super) fn acl_object(path: &str) -> om::AclObject {
    om::AclObject { volume: "s3v".into(), bucket: "lake".into(), key: bytes(path), prefix: path.ends_with('/') }
}

pub(super) fn is_allowed(outcome: Result<Reply, Error>) -> bool {
    match outcome {
        Ok(_) => true,
        Err(error) if error.code == ErrorCode::PermissionDenied => false,
        Err(error) => panic!("unexpected error: {error}"),
    }
}

impl Lake {
    pub fn without_bucket(acl_enabled: bool) -> Self {
        Self(setup(1000, |config| {
            config.acl_enabled = Some(acl_enabled);
            config.os_groups = false;
            config.trash_interval = TimeSpan::hours(1);
            config.groups.insert("configured".into(), vec!["bob".into()]);
        }))
    }

    pub async fn new(acl_enabled: bool) -> Self {
        let this = Self::without_bucket(acl_enabled);
        this.create(lake(), None).await;
        // Without modes, only the rules under test decide.
        let update = om::UpdateBucket { address: lake(), posix_permissions: Some(false), ..Default::default() };
        this.run("alice", Op::UpdateBucket(update)).await.unwrap();
        for key in ["open/a", "data/b", "data/secret/pay"] {
            this.run("alice", put(key)).await.unwrap();
        }
        this
    }

    pub async fn create(&self, address: Option<om::BucketAddress>, source: Option<om::BucketAddress>) {
        let layout = if source.is_none() { "FILE_SYSTEM_OPTIMIZED" } else { "" }.to_owned();
        let owner = "alice".to_owned();
        let create = om::CreateBucket { address, source, owner, layout, create_volume: true, ..Default::default() };
        self.run("root", Op::CreateBucket(create)).await.unwrap();
    }

    pub async fn send(&self, peer: Peer, user: &str, origin: Option<om::CallOrigin>, op: Op) -> Result<Reply, Error> {
        self.0.call_as(peer, self.0.sequence(), user, OmRequest { origin, op: Some(op), ..Default::default() }).await
    }

    pub async fn run(&self, user: &str, op: Op) -> Result<Reply, Error> {
        self.send(client(1, user), user, None, op).await
    }

    /// Runs the operations in order as `user`, and checks whether each is allowed.
    pub async fn expect(&self, user: &str, cases: impl IntoIterator<Item = (Op, bool)>) {
        for (op, expected) in cases {
            let outcome = self.run(user, op.clone()).await;
            assert_eq!(is_allowed(outcome.clone()), expected, "{user}: {op:?}: {outcome:?}");
        }
    }

    /// Sets a bucket policy whose statements apply to bob.
    pub async fn bucket_policy(&self, mut statements: Vec<Value>) {
        statements.iter_mut().for_each(|statement| statement["Principal"] = json!({"AWS": "bob"}));
        self.run("alice", setting(SettingKind::Policy, document(&statements).into_bytes())).await.unwrap();
    }

    pub async fn change_identity(&self, name: &str, group: bool, change: om::IdentityChange, what: &str) {
        let change = om::ChangeIdentity { name: name.into(), group, change: change as i32, what: what.into() };
        self.run("root", Op::ChangeIdentity(change)).await.unwrap();
    }

    pub async fn attach(&self, name: &str, group: bool, statements: &[Value]) {
        let policy = om::PutPolicy { name: name.into(), document: Some(document(statements)) };
        self.run("root", Op::PutPolicy(policy)).await.unwrap();
        self.change_identity(name, group, om::IdentityChange::AttachPolicy, name).await;
    }

    pub async fn add_acl(&self, object: om::AclObject, entry: &str) {
        let change = om::ChangeAcl { object: Some(object), mode: om::AclMode::Add as i32, entries: vec![entry.into()] };
        self.run("root", Op::ChangeAcl(change)).await.unwrap();
    }

    pub async fn world_acl(&self, volume: &str, bucket: &str, entry: &str) {
        self.add_acl(om::AclObject { volume: volume.into(), bucket: bucket.into(), ..Default::default() }, entry).await;
    }

    /// Adds `entry` to the ACL of each path. A path that ends in `/` is a prefix, and an empty one is the bucket.
    pub async fn grant(&self, entry: &str, paths: &[&str]) {
        for path in paths {
            self.add_acl(acl_object(path), entry).await;
        }
    }

    pub async fn enforce_modes(&self, root_mode: Option<u32>) {
        let update = om::UpdateBucket { address: lake(), posix_permissions: Some(true), ..Default::default() };
        self.run("alice", Op::UpdateBucket(update)).await.unwrap();
        if root_mode.is_some() {
            let chmod = om::SetAttributes { bucket: lake(), mode: root_mode, ..Default::default() };
            self.run("alice", Op::SetAttributes(chmod)).await.unwrap();
        }
    }
}

#[tokio::test]
async fn a_deny_holds_on_every_path_to_an_object() {
    for acl_enabled in [false, true] {
        let lake = Lake::new(acl_enabled).await;
        let allow = [statement("Allow", "*", "lake"), statement("Allow", "*", "lake/*")];
        lake.bucket_policy([&allow[..], &[statement("Deny", "*", "lake/data/secret/pay")]].concat()).await;
        lake.create(at("s3v", "link"), self::lake()).await;
        let snapshot = om::CreateSnapshot { bucket: self::lake(), name: "s".into() };
        lake.run("alice", Op::CreateSnapshot(snapshot)).await.unwrap();
        let Ok(Reply::KeyFound(found)) = lake.run("alice", status("data/secret/pay")).await else { panic!() };
        let inode = Op::LookupInode(om::LookupInode { inode: found.info.unwrap().inode });
        let (path, mode) = (bytes("data/secret/pay"), om::OpenMode::Append as i32);
        let append = om::OpenFile { bucket: self::lake(), path, mode, holder: "h".into(), ..Default::default() };
        let denied = [
            get("data/secret/pay"),
            get_in(at("s3v", "link"), "data/secret/pay"),
            get(".snapshot/s/data/secret/pay"),
            inode,
            Op::OpenFile(append),
            status("data/secret/pay/"),
            put("data/secret/pay"),
            remove("data/secret/pay/", false),
            remove("data", false),
            remove("data/secret", true),
            rename("data/secret/pay", "open/pay"),
            rename("data", "open/data"),
        ];
        lake.expect("bob", denied.map(|op| (op, false))).await;
        let allowed = [get("data/b"), get(".snapshot/s/data/b"), rename("open", "moved"), remove("moved", false)];
        lake.expect("bob", allowed.map(|op| (op, true))).await;

        // The second delete collides with the first in the trash, and gets a numeric suffix.
        for _ in 0..2 {
            let Ok(Reply::PathDeleted(deleted)) = lake.run("alice", remove("data", true)).await else { panic!() };
            let trashed = format!("{}secret/pay", String::from_utf8_lossy(&deleted.trash));
            lake.expect("alice", [(get(&trashed), true), (put("data/secret/pay"), true)]).await;
            lake.expect("bob", [(get(&trashed), false), (rename(".Trash", "out"), false)]).await;
        }
        // A move must not create the denied path either.
        lake.expect("alice", [(rename("data", "old"), true)]).await;
        lake.expect("bob", [(rename("old", "data"), false), (rename("old", "new"), true)]).await;
        lake.0.check_invariants();
    }
}

#[tokio::test]
async fn an_allow_grants_without_a_native_acl_and_only_what_it_names() {
    for as_identity_policy in [false, true] {
        let lake = Lake::new(true).await;
        let info = || Op::InfoBucket(om::InfoBucket { address: self::lake() });
        lake.expect("bob", [(info(), false), (get("open/a"), false)]).await;
        let mut listing = statement("Allow", "ListBucket", "lake");
        listing["Condition"] = json!({"StringLike": {"s3:prefix": "home/${aws:username}/*"}});
        let statements = vec![listing, statement("Allow", "*Object", "lake/home/${aws:username}/*")];
        match as_identity_policy {
            true => lake.attach("bob", false, &statements).await,
            false => lake.bucket_policy(statements).await,
        }
        let cases = [
            (info(), true),
            (put("home/bob/x/1"), true),
            (status("home"), true),
            (list("home/bob"), true),
            (rename("home/bob/x", "home/bob/y"), true),
            (get("home/bob/y/1"), true),
            (list("home"), false),
            (status("data"), false),
            (get("open/a"), false),
            (put("home/carol/1"), false),
            (rename("home/bob/y", "open/y"), false),
            (remove("home", false), false),
            (setting(SettingKind::Cors, Vec::new()), false),
            (remove("home/bob/y", false), true),
        ];
        lake.expect("bob", cases).await;
    }
}

#[tokio::test]
async fn a_deny_of_short_names_does_not_hide_the_bucket_from_its_writer() {
    let lake = Lake::new(true).await;
    lake.bucket_policy(vec![statement("Allow", "PutObject", "lake/a/*"), statement("Deny", "*", "lake/a/?")]).await;
    let info = Op::InfoBucket(om::InfoBucket { address: self::lake() });
    lake.expect("bob", [(info, true), (put("a/x"), false), (put("a/c/y"), true)]).await;
}

#[tokio::test]
async fn a_write_stream_follows_the_writers_groups_and_policies() {
    for source in ["group", "bucket policy", "identity policy"] {
        let lake = Lake::new(true).await;
        let allow = vec![statement("Allow", "PutObject", "lake/*")];
        match source {
            "bucket policy" => lake.bucket_policy(allow).await,
            "identity policy" => lake.attach("bob", false, &allow).await,
            _ => {
                lake.world_acl("s3v", "", "group:configured:r").await;
                lake.world_acl("s3v", "lake", "group:configured:a").await;
            }
        }
        let send = |op| lake.send(certified(CertificateRole::FsGateway, "fs"), "bob", None, op);
        let open = om::OpenFile { bucket: self::lake(), path: bytes("log"), holder: "h".into(), ..Default::default() };
        let Reply::FileOpened(opened) = send(Op::OpenFile(open)).await.unwrap() else { panic!() };
        let (lease, stream) = (opened.info.unwrap().lease, Some(om::WriteStream::default()));
        let set = Op::SetWriteStream(om::SetWriteStream { bucket: self::lake(), lease, epoch: 0, stream, grant: 0 });
        assert!(is_allowed(send(set.clone()).await), "{source}");
        lake.bucket_policy(vec![statement("Deny", "PutObject", "lake/log")]).await;
        assert!(!is_allowed(send(set).await), "{source}");
    }
}

#[tokio::test]
async fn a_batch_delete_decides_each_key() {
    let lake = Lake::new(true).await;
    let statements = [("Allow", "lake/data/*"), ("Deny", "lake/data/secret/*")];
    lake.bucket_policy(statements.map(|(effect, resource)| statement(effect, "DeleteObject", resource)).into()).await;
    let keys = ["data/secret/pay", "data/b", "open/a"].map(bytes).into();
    let delete = om::DeleteKeys { bucket: self::lake(), keys, ..Default::default() };
    let Ok(Reply::Deleted(reply)) = lake.run("bob", Op::DeleteKeys(delete)).await else { panic!() };
    assert_eq!(reply.errors.iter().map(|error| error.code != 0).collect::<Vec<_>>(), [true, false, true]);
    lake.expect("alice", [(get("data/secret/pay"), true), (get("open/a"), true)]).await;
}

#[tokio::test]
async fn a_large_directory_needs_uniform_policies() {
    let lake = Lake::new(false).await;
    for number in 0..100 {
        lake.run("alice", put(&format!("many/{number}"))).await.unwrap();
    }
    lake.bucket_policy(vec![statement("Deny", "*", "lake/*.key")]).await;
    lake.expect("bob", [(rename("many", "more"), true), (put("more/100"), true)]).await;
    let error = lake.run("bob", remove("more", false)).await.unwrap_err();
    assert!(error.message.contains("more than 100 entries"), "{error}");
    lake.bucket_policy(vec![statement("Deny", "*", "lake/data/*")]).await;
    lake.expect("bob", [(remove("more", false), true)]).await;
}

#[tokio::test]
async fn a_move_brings_no_unreadable_entry_under_an_allow() {
    for (has_modes, action) in [(false, "GetObject"), (false, "PutObjectAcl"), (true, "GetObject")] {
        let lake = Lake::new(true).await;
        if has_modes {
            lake.enforce_modes(None).await;
        }
        lake.grant("user:bob:rwd", &["", "data", "data/secret"]).await;
        lake.grant("user:bob:d", &["data/b"]).await;
        let mut allow = ["lake/open/*", "lake/.Trash/*"].map(|resource| statement("Allow", action, resource));
        // A later request may meet the condition.
        allow[0]["Condition"] = json!({"IpAddress": {"aws:SourceIp": "192.0.2.0/24"}});
        lake.bucket_policy(allow.into()).await;
        let refused = [rename("data", "open/data"), remove("data", true), remove("data/b", true)];
        lake.expect("bob", refused.map(|op| (op, false))).await;
        lake.expect("bob", [rename("data", "moved"), rename("moved", "data")].map(|op| (op, true))).await;
        lake.grant("user:bob:r", &["data/b"]).await;
        lake.expect("bob", [(remove("data/b", true), true), (rename("data", "open/data"), false)]).await;
        lake.grant("user:bob:r", &["data/secret/pay"]).await;
        lake.expect("bob", [(rename("data", "open/data"), true)]).await;

        // A policy that allows a delete gives no read access either.
        let allow = [statement("Allow", "DeleteObject", "lake/*"), statement("Allow", action, "lake/.Trash/*")];
        lake.bucket_policy(allow.into()).await;
        lake.expect("bob", [(remove("open/a", true), false), (remove("open/a", false), true)]).await;
    }
}

#[tokio::test]
async fn a_rename_scans_its_directory_only_if_the_new_path_matters() {
    let lake = Lake::new(true).await;
    for entry in ["user:bob:rw", "user:bob:rd[DEFAULT]"] {
        lake.grant(entry, &[""]).await;
    }
    for number in 0..100 {
        lake.run("alice", put(&format!("many/{number}"))).await.unwrap();
    }
    let allow = [statement("Allow", "GetObject", "lake/open/*"), statement("Allow", "PutObjectAcl", "lake/*")];
    lake.bucket_policy(allow.into()).await;
    lake.expect("bob", [rename("many", "open/many"), put("many/x")].map(|op| (op, true))).await;
    lake.expect("alice", [(rename("open/many", "many/more"), true)]).await;
    let error = lake.run("bob", rename("many", "open/many")).await.unwrap_err();
    assert!(error.message.contains("more than 100;"), "{error}");
    lake.grant("user:carol:r", &["data/"]).await;
    lake.expect("bob", [(rename("many", "large"), true), (put("small/x"), true)]).await;

    // A snapshot may show entries that the directory no longer has.
    let allow = om::UpdateDirectory {
        bucket: self::lake(),
        path: bytes("small"),
        snapshottable: Some(true),
        ..Default::default()
    };
    let snapshot = om::CreateSnapshot { bucket: self::lake(), name: "small/s".into() };
    lake.expect("alice", [Op::UpdateDirectory(allow), Op::CreateSnapshot(snapshot)].map(|op| (op, true))).await;
    lake.expect("bob", [(rename("small", "open/small"), false)]).await;
    lake.enforce_modes(Some(0o777)).await;
    lake.expect("bob", [(rename("large", "open/large"), true)]).await;
}

#[tokio::test]
async fn a_prefix_acl_protects_its_keys_from_the_users_of_a_parent() {
    for root_mode in [None, Some(0o777)] {
        let lake = Lake::new(true).await;
        lake.grant("user:bob:rwd", &["", "data", "data/b", "data/secret", "data/secret/pay"]).await;
        lake.grant("user:carol:r", &["data/secret/"]).await;
        if root_mode.is_some() {
            lake.enforce_modes(root_mode).await;
        }
        let refused = [rename("data", "moved"), remove("data", false), remove("data", true)];
        lake.expect("bob", refused.map(|op| (op, false))).await;
        lake.expect("alice", [(rename("data", "old"), true)]).await;
        lake.expect("bob", [(rename("old", "data"), false), (rename("old", "new"), true)]).await;
        lake.expect("alice", [(rename("new", "data"), true)]).await;

        // A file of the same name gives the directory a numeric suffix in the trash.
        lake.bucket_policy(vec![statement("Allow", "DeleteObject", "lake/*")]).await;
        lake.run("bob", put(".Trash/bob/Current/data")).await.unwrap();
        let Reply::PathDeleted(deleted) = lake.run("bob", remove("data", true)).await.unwrap() else { panic!() };
        let trashed = String::from_utf8_lossy(&deleted.trash);
        lake.expect("bob", [(get(&format!("{trashed}b")), true), (get(&format!("{trashed}secret/pay")), false)]).await;
        lake.grant("user:bob:rd", &[".Trash"]).await;
        lake.expect("bob", [(rename(&trashed, "out"), false), (rename(".Trash", "out"), false)]).await;
    }
}

#[tokio::test]
async fn a_prefix_acl_protects_its_directory_before_it_exists() {
    let lake = Lake::new(true).await;
    lake.grant("user:bob:rwd", &["", "data"]).await;
    lake.grant("user:carol:w", &["inbox/"]).await;
    let (bucket, path) = (self::lake(), bytes("inbox"));
    let make = Op::CreateDirectory(om::CreateDirectory { bucket, path, ..Default::default() });
    lake.expect("bob", [make, rename("data", "inbox"), rename("data", "inbox/")].map(|op| (op, false))).await;
    lake.grant("user:bob:w", &["inbox/"]).await;
    lake.expect("bob", [(rename("data", "inbox"), true)]).await;
}

#[tokio::test]
async fn an_append_to_an_inline_file_needs_no_permission_on_its_directory() {
    let lake = Lake::new(true).await;
    lake.enforce_modes(Some(0o755)).await;
    for (path, mode) in [("shared", 0o666), ("own", 0o644)] {
        lake.run("alice", put(path)).await.unwrap();
        let (bucket, path, mode) = (self::lake(), bytes(path), Some(mode));
        let chmod = om::SetAttributes { bucket, path, mode, ..Default::default() };
        lake.run("alice", Op::SetAttributes(chmod)).await.unwrap();
    }
    let extend = |key: &str| {
        let (bucket, key) = (self::lake(), bytes(key));
        Op::CommitKey(om::CommitKey { bucket, key, extends_inline: true, ..Default::default() })
    };
    assert_eq!(lake.run("bob", extend("new")).await.unwrap_err().code, ErrorCode::KeyNotFound);
    let refused = [extend("own"), put("shared")];
    lake.expect("bob", refused.map(|op| (op, false))).await;
    lake.expect("bob", [(extend("shared"), true)]).await;
}

#[tokio::test]
async fn an_append_keeps_tags_and_grants_and_needs_no_permission_to_set_them() {
    let lake = Lake::new(true).await;
    let (grantee, permission) = (om::S3Grantee::AllUsers as i32, om::S3Permission::Read as i32);
    let acl = Some(om::S3Acl { grants: vec![om::S3Grant { grantee, permission, ..Default::default() }] });
    let tags = [("team".to_owned(), "ops".to_owned())].into();
    let (public, plain) = (om::ObjectMeta { acl, tags, ..Default::default() }, om::ObjectMeta::default());
    let block = |block_public_acls| {
        let block = om::PublicAccessBlock { block_public_acls, ..Default::default() };
        setting(SettingKind::PublicAccessBlock, block.encode_to_vec())
    };
    lake.expect("alice", [block(false), put_with("public", public.clone()), block(true)].map(|op| (op, true))).await;
    let rules = [("Allow", "PutObject"), ("Deny", "PutObjectTagging"), ("Deny", "PutObjectAcl")];
    lake.bucket_policy(rules.map(|(effect, action)| statement(effect, action, "lake/*")).into()).await;
    for append in [true, false] {
        let extend = |key: &str, meta: &om::ObjectMeta| {
            let (bucket, key, meta) = (self::lake(), bytes(key), Some(meta.clone()));
            Op::CommitKey(om::CommitKey { bucket, key, meta, append, extends_inline: !append, ..Default::default() })
        };
        for (key, sent, kept) in
            [("public", &public, &public), ("public", &plain, &public), ("open/a", &public, &plain)]
        {
            lake.run("bob", extend(key, sent)).await.unwrap();
            let Reply::KeyFound(found) = lake.run("alice", get(key)).await.unwrap() else { panic!("not a key") };
            let meta = found.info.unwrap().meta.unwrap_or_default();
            assert_eq!((&meta.acl, &meta.tags), (&kept.acl, &kept.tags), "{key}");
        }
        assert_eq!(lake.run("bob", extend("new", &public)).await.unwrap_err().code, ErrorCode::KeyNotFound);
    }
}

#[tokio::test]
async fn a_deny_of_some_names_does_not_hide_a_directory_from_its_writer() {
    let lake = Lake::new(true).await;
    let deny = statement("Deny", "PutObject", "lake/*x");
    lake.bucket_policy(vec![statement("Allow", "PutObject", "lake/data/secret/*"), deny]).await;
    lake.expect("bob", [(status("data"), true), (put("data/secret/box"), false)]).await;
}

#[tokio::test]
async fn a_rename_replaces_a_directory_only_with_permission_on_it() {
    let lake = Lake::new(true).await;
    lake.grant("user:bob:rwd", &["", "data"]).await;
    lake.run("alice", put("inbox/")).await.unwrap();
    let (bucket, from, to) = (self::lake(), bytes("data"), bytes("inbox"));
    let replace = Op::RenameKey(om::RenameKey { bucket, from, to, replace: true, ..Default::default() });
    lake.expect("bob", [(replace.clone(), false)]).await;
    lake.grant("user:bob:w", &["inbox"]).await;
    lake.expect("bob", [(replace, true)]).await;
}

#[tokio::test]
async fn the_creator_of_a_name_cannot_read_what_replaces_her_data() {
    for (write, root_mode) in [("put", None), ("open", None), ("parts", None), ("parts", Some(0o777)), ("append", None)]
    {
        let lake = Lake::new(true).await;
        let ownership = om::OwnershipControls { ownership: om::ObjectOwnership::ObjectWriter as i32 };
        lake.run("alice", setting(SettingKind::OwnershipControls, ownership.encode_to_vec())).await.unwrap();
        if root_mode.is_some() {
            lake.enforce_modes(root_mode).await;
        }
        for entry in ["user:bob:rw", "user:carol:rw", "user:dave:r[DEFAULT]"] {
            lake.grant(entry, &[""]).await;
        }
        lake.run("bob", put("k")).await.unwrap();
        lake.grant("user:carol:w", &["k"]).await;
        let (bucket, key) = (self::lake, || bytes("k"));
        let (user, op) = match write {
            "open" => {
                let (mode, holder) = (om::OpenMode::Overwrite as i32, "h".into());
                (
                    "carol",
                    Op::OpenFile(om::OpenFile { bucket: bucket(), path: key(), mode, holder, ..Default::default() }),
                )
            }
            "parts" => {
                let initiate = Op::InitiateUpload(om::InitiateUpload { bucket: bucket(), key: key(), meta: None });
                let Ok(Reply::UploadInitiated(it)) = lake.run("carol", initiate).await else { panic!() };
                let (upload, md5) = (it.upload, Bytes::from(vec![0; 16]));
                let parts = vec![om::CompletedPart { part: 1, md5: md5.clone(), ..Default::default() }];
                let part = om::CommitPart {
                    bucket: bucket(),
                    key: key(),
                    upload: upload.clone(),
                    part: 1,
                    md5,
                    ..Default::default()
                };
                lake.run("carol", Op::CommitPart(part)).await.unwrap();
                (
                    "bob",
                    Op::CompleteUpload(om::CompleteUpload {
                        bucket: bucket(),
                        key: key(),
                        upload,
                        parts,
                        ..Default::default()
                    }),
                )
            }
            _ => {
                let extends_inline = write == "append";
                (
                    "carol",
                    Op::CommitKey(om::CommitKey { bucket: bucket(), key: key(), extends_inline, ..Default::default() }),
                )
            }
        };
        lake.run(user, op).await.unwrap();
        let read = Op::GetAcl(om::GetAcl { object: Some(acl_object("k")) });
        let Ok(Reply::Acl(acl)) = lake.run("root", read).await else { panic!() };
        let expected: &[&str] = match write {
            "append" => &["user:bob:a[ACCESS]", "user:dave:r[ACCESS]", "user:carol:w[ACCESS]"],
            _ => &["user:carol:a[ACCESS]", "user:dave:r[ACCESS]"],
        };
        assert_eq!(acl.entries, expected, "{write} {root_mode:?}");
    }
}

#[tokio::test]
async fn tags_that_a_policy_tests_change_only_with_an_allow() {
    let lake = Lake::new(true).await;
    lake.grant("user:bob:rw", &["", "open/a"]).await;
    let untag = || Op::SetTags(om::SetTags { bucket: self::lake(), key: bytes("open/a"), ..Default::default() });
    lake.expect("bob", [(untag(), true)]).await;
    let mut deny = statement("Deny", "GetObject", "lake/*");
    deny["Condition"] = json!({"StringEquals": {"s3:ExistingObjectTag/class": "secret"}});
    lake.bucket_policy(vec![deny.clone()]).await;
    let tagged = om::ObjectMeta { tags: [("class".into(), "new".into())].into(), ..Default::default() };
    lake.expect("bob", [(untag(), false), (put_with("new", tagged), true)]).await;
    lake.bucket_policy(vec![deny, statement("Allow", "*Tagging", "lake/*")]).await;
    lake.expect("bob", [(untag(), true)]).await;
}

#[tokio::test]
async fn versions_and_the_governance_bypass_are_separate_actions() {
    let lake = Lake::new(false).await;
    let denied = ["*Version", "BypassGovernanceRetention"];
    lake.bucket_policy(denied.map(|action| statement("Deny", action, "lake/*")).into()).await;
    let delete = |version: &str, bypass_governance| {
        let (bucket, key, version) = (self::lake(), bytes("open/a"), version.into());
        Op::DeleteKey(om::DeleteKey { bucket, key, version, bypass_governance, ..Default::default() })
    };
    let read =
        om::LookupKey { bucket: self::lake(), key: bytes("open/a"), version: "null".into(), ..Default::default() };
    let denied = [Op::LookupKey(read), delete("null", false), delete("", true)];
    lake.expect("bob", denied.map(|op| (op, false))).await;
    lake.expect("bob", [(get("open/a"), true), (delete("", false), true)]).await;
}

#[tokio::test]
async fn conditions_see_the_gateways_client_and_the_objects_tags() {
    let lake = Lake::new(false).await;
    let deny = |condition: Value| {
        let mut deny = statement("Deny", "GetObject", "lake/*");
        deny["Condition"] = condition;
        deny
    };
    lake.bucket_policy(vec![
        deny(json!({"Bool": {"aws:SecureTransport": "false"}})),
        deny(json!({"NotIpAddress": {"aws:SourceIp": "192.0.2.0/24"}})),
        deny(json!({"StringEquals": {"s3:ExistingObjectTag/class": "secret"}})),
    ])
    .await;
    let meta = om::ObjectMeta { tags: [("class".into(), "secret".into())].into(), ..Default::default() };
    lake.run("alice", put_with("open/tagged", meta)).await.unwrap();
    for (address, encrypted, key, expected) in [
        ("192.0.2.7", true, "open/a", true),
        ("192.0.2.7", false, "open/a", false),
        ("198.51.100.7", true, "open/a", false),
        ("192.0.2.7", true, "open/tagged", false),
    ] {
        let origin = om::CallOrigin { address: address.into(), encrypted, ..Default::default() };
        let gateway = certified(CertificateRole::FsGateway, "fs");
        assert_eq!(is_allowed(lake.send(gateway, "bob", Some(origin.clone()), get(key)).await), expected, "{origin:?}");
        assert!(!is_allowed(lake.send(client(1, "bob"), "bob", Some(origin), get(key)).await));
    }
}

#[tokio::test]
async fn conditions_see_the_preconditions_and_the_retention_of_a_write() {
    let lake = Lake::new(false).await;
    let deny = |condition: Value| {
        let mut deny = statement("Deny", "PutObject", "lake/*");
        (deny["Principal"], deny["Condition"]) = (json!("*"), condition);
        deny
    };
    let policy = document(&[
        deny(json!({"Null": {"s3:if-none-match": "true"}, "Bool": {"s3:ObjectCreationOperation": "true"}})),
        deny(json!({"NumericGreaterThan": {"s3:object-lock-remaining-retention-days": 10}})),
    ]);
    lake.run("alice", setting(SettingKind::Policy, policy.into_bytes())).await.unwrap();
    let create = |lock| {
        let conditions = Some(om::Conditions { if_absent: true, ..Default::default() });
        let meta = Some(om::ObjectMeta { lock, ..Default::default() });
        Op::CommitKey(om::CommitKey {
            bucket: at("s3v", "lake"),
            key: bytes("new"),
            meta,
            conditions,
            ..Default::default()
        })
    };
    let forever = om::Lock { mode: 2, until_ms: 200_000_000_000_000, held: None };
    lake.expect("alice", [(put("new"), false), (create(Some(forever)), false), (create(None), true)]).await;
    lake.expect("alice", [(rename("new", "moved"), true)]).await;
}

#[tokio::test]
async fn a_deny_applies_to_the_groups_of_every_source() {
    let lake = Lake(Lake::new(false).await.0.rebuild(|shared| {
        shared.config.os_groups = true;
        shared.os_groups = OsGroups::new(shared.env.clock.clone(), |user| match user {
            "dave" => Ok(vec!["system".into()]),
            "erin" => Err(std::io::Error::other("the directory is down")),
            _ => Ok(Vec::new()),
        });
    }));
    lake.change_identity("stored", true, om::IdentityChange::AddUser, "carol").await;
    let key = |name| verified(name, UserMethod::AccessKey, &[], "");
    for (group, peer) in [
        ("configured", key("bob")),
        ("stored", key("carol")),
        ("system", key("dave")),
        ("oidc:asserted", verified("oidc:fay", UserMethod::Session, &["oidc:asserted"], "")),
    ] {
        let send = |op| lake.send(peer.clone(), &peer.user, None, op);
        let Ok(Reply::Caller(caller)) = send(Op::GetCaller(om::GetCaller {})).await else { panic!() };
        assert_eq!(caller.groups, [group]);
        assert!(is_allowed(send(get("open/a")).await), "{group}");
        lake.attach(group, true, &[statement("Deny", "GetObject", "*")]).await;
        assert!(!is_allowed(send(get("open/a")).await), "{group}");
    }
    assert_eq!(lake.run("erin", get("open/a")).await.unwrap_err().code, ErrorCode::Unavailable);
}

#[tokio::test]
async fn a_session_policy_restricts_even_an_admin() {
    let lake = Lake::new(true).await;
    let policy = document(&[statement("Allow", "GetObject", "lake/open/*")]);
    let snapshot = Op::CreateSnapshot(om::CreateSnapshot { bucket: self::lake(), name: "s".into() });
    let volume = Op::DeleteVolume(om::DeleteVolume { volume: "s3v".into() });
    let cases = [(get("open/a"), true), (get("data/b"), false), (put("open/b"), false)];
    for (op, expected) in cases.into_iter().chain([(snapshot, false), (volume, false)]) {
        for user in ["root", "alice"] {
            let session = verified(user, UserMethod::Session, &[], &policy);
            assert_eq!(is_allowed(lake.send(session, user, None, op.clone()).await), expected, "{user}: {op:?}");
        }
    }
}

#[tokio::test]
async fn identity_policies_grant_and_confine_only_in_the_users_s3_volume() {
    let lake = Lake::new(true).await;
    lake.create(at("team", "lake"), None).await;
    let write = om::CommitKey { bucket: at("team", "lake"), key: bytes("a"), ..Default::default() };
    lake.world_acl("team", "", "world::r").await;
    lake.attach("bob", false, &[statement("Allow", "PutObject", "lake/*")]).await;
    lake.expect("bob", [(put("a"), true), (Op::CommitKey(write.clone()), false)]).await;
    lake.expect("alice", [(setting(SettingKind::PublicAccessBlock, Vec::new()), true)]).await;
    for volume in ["s3v", "team"] {
        lake.world_acl(volume, "lake", "world::rwl").await;
    }
    let list_in = |volume| Op::ListKeys(om::ListKeys { bucket: at(volume, "lake"), ..Default::default() });
    lake.expect("bob", [(Op::CommitKey(write), true), (list_in("team"), true), (list_in("s3v"), false)]).await;
    lake.expect("carol", [(list_in("s3v"), true)]).await;
    lake.expect("oidc:fay", [(list_in("team"), false), (list_in("s3v"), false)]).await;
}

#[tokio::test]
async fn s3_acls_grant_unless_the_public_access_block_forbids_it() {
    let lake = Lake::new(true).await;
    let with_acl = |key: &str, grantee: om::S3Grantee, user: &str| {
        let permission = om::S3Permission::Read as i32;
        let grants = vec![om::S3Grant { grantee: grantee as i32, user: user.into(), permission }];
        put_with(key, om::ObjectMeta { acl: Some(om::S3Acl { grants }), ..Default::default() })
    };
    let ownership = om::OwnershipControls { ownership: om::ObjectOwnership::ObjectWriter as i32 };
    let block = |block: om::PublicAccessBlock| setting(SettingKind::PublicAccessBlock, block.encode_to_vec());
    let public = || with_acl("public", om::S3Grantee::AllUsers, "");
    let mut everyone = statement("Allow", "GetObject", "lake/*");
    everyone["Principal"] = "*".into();
    let public_policy = setting(SettingKind::Policy, document(&[everyone]).into_bytes());
    let shared = with_acl("shared", om::S3Grantee::User, "bob");
    lake.expect("alice", [(shared, true), (public(), false), (public_policy, false)]).await;
    lake.expect("bob", [(get("shared"), false)]).await;
    let enable_acls = setting(SettingKind::OwnershipControls, ownership.encode_to_vec());
    lake.expect("alice", [(enable_acls, true), (block(Default::default()), true), (public(), true)]).await;
    lake.expect("bob", [(get("shared"), true), (get("public"), true), (get("open/a"), false)]).await;
    let ignore = om::PublicAccessBlock { ignore_public_acls: true, ..Default::default() };
    lake.expect("alice", [(block(ignore), true)]).await;
    lake.expect("bob", [(get("shared"), true), (get("public"), false)]).await;
}

#[tokio::test]
async fn a_version_is_protected_by_its_own_acl_and_by_each_deny() {
    let (lake, vault) = (Lake::new(true).await, || at("s3v", "vault"));
    let create = om::CreateBucket { address: vault(), lock: Some(Default::default()), ..Default::default() };
    lake.run("alice", Op::CreateBucket(create)).await.unwrap();
    let commit = Op::CommitKey(om::CommitKey { bucket: vault(), key: bytes("k"), ..Default::default() });
    let Ok(Reply::KeyCommitted(committed)) = lake.run("alice", commit).await else { panic!() };
    let set_lock = |retention, held| {
        let (lock, version) = (Some(om::Lock { held, ..Default::default() }), committed.version.clone());
        Op::SetLock(om::SetLock { bucket: vault(), key: bytes("k"), version, lock, retention, ..Default::default() })
    };
    let version = committed.version.clone();
    let set_tags = Op::SetTags(om::SetTags { bucket: vault(), key: bytes("k"), version, ..Default::default() });
    // Behind a delete marker the key has no current row, and so no current ACL.
    let delete = Op::DeleteKey(om::DeleteKey { bucket: vault(), key: bytes("k"), ..Default::default() });
    lake.expect("alice", [(set_lock(false, Some(true)), true), (delete, true)]).await;
    lake.world_acl("s3v", "vault", "user:bob:rw").await;
    lake.expect("bob", [(set_lock(false, Some(false)), false), (set_tags, false)]).await;

    let rules = [("Allow", "*"), ("Deny", "PutObjectLegalHold"), ("Deny", "DeleteObjectVersion")];
    lake.attach("alice", false, &rules.map(|(effect, action)| statement(effect, action, "vault/*"))).await;
    let replication = "RATIS/THREE".to_owned();
    let rewrite = om::RewriteKey { bucket: vault(), key: bytes("k"), replication, ..Default::default() };
    let cases = [(set_lock(true, None), true), (set_lock(true, Some(false)), false), (Op::RewriteKey(rewrite), false)];
    lake.expect("alice", cases).await;
}

#[tokio::test]
async fn an_ordinary_user_cannot_choose_a_buckets_owner_or_link_to_anothers_bucket() {
    let lake = Lake::new(true).await;
    lake.create(at("team", "files"), None).await;
    let create = |address, owner: &str, source| {
        Op::CreateBucket(om::CreateBucket { address, owner: owner.into(), source, ..Default::default() })
    };
    let give =
        |address| Op::UpdateBucket(om::UpdateBucket { address, owner: Some("carol".into()), ..Default::default() });
    for (user, op, expected) in [
        ("bob", create(at("s3v", "one"), "alice", None), false),
        ("bob", create(at("s3v", "one"), "bob", None), true),
        ("bob", give(at("s3v", "one")), false),
        ("root", give(at("s3v", "one")), true),
        ("alice", create(at("team", "two"), "bob", None), true),
        ("alice", give(at("team", "files")), true),
        ("bob", create(at("s3v", "link"), "", at("team", "files")), false),
        ("root", create(at("s3v", "link"), "", at("team", "files")), true),
        ("bob", create(at("s3v", "alias"), "", self::lake()), false),
        ("alice", create(at("s3v", "alias"), "", self::lake()), true),
        ("alice", create(at("s3v", "chain"), "", at("s3v", "alias")), false),
        ("alice", create(at("s3v", "dangling"), "", at("s3v", "absent")), false),
    ] {
        let peer = verified(user, UserMethod::AccessKey, &[], "");
        assert_eq!(is_allowed(lake.send(peer, user, None, op.clone()).await), expected, "{user}: {op:?}");
    }
}

#[tokio::test]
async fn refuses_to_match_an_overlong_prefix() {
    let lake = Lake::new(true).await;
    for (length, expected) in [(16_000, None), (16_001, Some(ErrorCode::InvalidArgument))] {
        let list = om::ListKeys { bucket: self::lake(), prefix: bytes(&"x".repeat(length)), ..Default::default() };
        assert_eq!(lake.run("alice", Op::ListKeys(list)).await.err().map(|error| error.code), expected);
    }
}

#[tokio::test]
async fn a_gateway_learns_the_bucket_at_the_end_of_a_chain_of_links() {
    let lake = Lake::new(true).await;
    lake.create(at("s3v", "link"), self::lake()).await;
    lake.create(at("s3v", "chain"), at("s3v", "link")).await;
    let lookup = Op::LookupBucket(om::LookupBucket { address: at("s3v", "chain"), known_settings: 0 });
    let found = lake.send(certified(CertificateRole::S3Gateway, "s3"), "", None, lookup).await;
    let Ok(Reply::BucketFound(found)) = found else { panic!("{found:?}") };
    assert_eq!(found.info.unwrap().source, self::lake());
}
