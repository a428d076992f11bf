//! Tests buckets that are bound to Ranger, with policies from a file. `ozone-ranger` tests the policies themselves.

use std::sync::atomic::Ordering;
use std::time::Duration;

use ozone_common::ErrorCode;
use ozone_proto::om::v1::{self as om, SettingKind, om_request::Op, om_response::Op as Reply};
use prost::Message;
use serde_json::{Value, json};
use tempfile::NamedTempFile;

use super::policy_test::{Lake, at, bytes, get, lake, put, remove, rename, setting, statement};
use super::service_test::{gateway, setup};
use crate::RangerSource;
use crate::background::ranger::Service;
use crate::core::access::TreeScan;
use crate::core::command::Command;
use crate::core::{Limits, NamespaceView};
use crate::log::Log;
use crate::prepare::convert;
use crate::tables::{LAYOUT, LAYOUT_FLOOR, ranger};

const RWX: &str = "read write execute";
const OZONE_ALL: &str = "read write create list delete";

/// A [`Lake`] with the service `site`.
struct Bound {
    lake: Lake,
    kind: &'static str,
    file: NamedTempFile,
    service: Service,
}

fn item(user: &str, accesses: &str) -> Value {
    let accesses = Vec::from_iter(accesses.split(' ').map(|name| json!({"type": name, "isAllowed": true})));
    json!([{"users": [user], "accesses": accesses}])
}

/// Returns a policy on a path and all below it, on the volume `s3v` if `name` is `volume`, or else on keys of the lake.
fn policy(list: &str, user: &str, accesses: &str, name: &str) -> Value {
    let resources = match name {
        "volume" => json!({"volume": {"values": ["s3v"]}}),
        "bucket" => json!({"volume": {"values": ["s3v"]}, "bucket": {"values": ["lake"]}}),
        _ if name.starts_with('/') => json!({"path": {"values": [name], "isRecursive": true}}),
        _ => json!({"volume": {"values": ["s3v"]}, "bucket": {"values": ["lake"]}, "key": {"values": [name]}}),
    };
    json!({"resources": resources, list: item(user, accesses)})
}

fn allow(user: &str, accesses: &str, name: &str) -> Value {
    policy("policyItems", user, accesses, name)
}

fn deny(user: &str, accesses: &str, name: &str) -> Value {
    policy("denyPolicyItems", user, accesses, name)
}

fn bind(path: &str, ignores_modes: bool) -> Op {
    let binding = Some(om::RangerBinding { service: "site".into(), path: path.into(), ignores_modes });
    Op::BindRanger(om::BindRanger { volume: "s3v".into(), bucket: "lake".into(), binding })
}

fn chmod(path: &str, mode: u32) -> Op {
    Op::SetAttributes(om::SetAttributes { bucket: lake(), path: bytes(path), mode: Some(mode), ..Default::default() })
}

fn status(path: &str) -> Op {
    Op::GetStatus(om::GetStatus { bucket: lake(), path: bytes(path) })
}

fn list(path: &str) -> Op {
    Op::ListStatus(om::ListStatus { bucket: lake(), path: bytes(path), ..Default::default() })
}

fn snapshot() -> Op {
    Op::CreateSnapshot(om::CreateSnapshot { bucket: lake(), name: "s".into() })
}

impl Bound {
    /// Creates the lake's files, with a root of mode 755, and binds it.
    async fn new(kind: &'static str, policies: &[Value]) -> Self {
        let file = NamedTempFile::new().unwrap();
        let lake = Lake(setup(1000, |config| {
            (config.acl_enabled, config.os_groups) = (Some(true), false);
            config.trash_interval = ozone_common::config::TimeSpan::hours(1);
            config.ranger.insert("site".into(), RangerSource { file: Some(file.path().into()), ..Default::default() });
        }));
        lake.create(self::lake(), None).await;
        lake.enforce_modes(Some(0o755)).await;
        lake.expect("alice", ["open/a", "data/b", "data/secret/pay"].map(|key| (put(key), true))).await;
        let mut this = Self { service: Service::new("site", &lake.0.om.shared), lake, kind, file };
        this.set(policies).await;
        this.lake.run("root", bind("", false)).await.unwrap();
        this
    }

    async fn set(&mut self, policies: &[Value]) {
        let mut policies = policies.to_vec();
        for (id, policy) in (1..).zip(&mut policies) {
            (policy["id"], policy["name"]) = (json!(id), json!(format!("p{id}")));
            (policy["service"], policy["serviceType"]) = (json!("site"), json!(self.kind));
        }
        self.offer(&json!({"policies": policies}).to_string()).await;
        assert_eq!(self.status().await.error, "");
    }

    async fn offer(&mut self, document: &str) {
        std::io::Write::write_all(&mut std::fs::File::create(self.file.path()).unwrap(), document.as_bytes()).unwrap();
        self.lake.0.clock.advance(Duration::from_secs(30).as_millis() as u64);
        self.service.tick(&self.lake.0.om.shared).await;
    }

    async fn status(&self) -> om::RangerService {
        let Ok(Reply::RangerStatus(mut status)) =
            self.lake.run("root", Op::GetRangerStatus(om::GetRangerStatus::default())).await
        else {
            panic!()
        };
        status.services.remove(0)
    }

    async fn keys(&self, user: &str) -> Vec<String> {
        let list = Op::ListKeys(om::ListKeys { bucket: lake(), ..Default::default() });
        let Reply::Keys(page) = self.lake.run(user, list).await.unwrap() else { panic!() };
        let names = page.keys.iter().map(|info| String::from_utf8_lossy(&info.key).into_owned());
        names.filter(|name| !name.ends_with('/')).collect()
    }

    async fn trash(&self, user: &str, path: &str) -> String {
        let Reply::PathDeleted(deleted) = self.lake.run(user, remove(path, true)).await.unwrap() else { panic!() };
        String::from_utf8_lossy(&deleted.trash).into_owned()
    }
}

#[tokio::test]
async fn policies_are_not_current_while_no_check_finishes() {
    let bound = Bound::new("hdfs", &[allow("bob", RWX, "/data")]).await;
    bound.lake.0.clock.advance(149_000);
    assert_eq!(bound.status().await.error, "");
    bound.lake.0.clock.advance(2_000);
    assert_eq!(bound.status().await.error, "the check for a new version is overdue");
}

#[tokio::test]
async fn hdfs_policies_precede_modes_and_modes_decide_the_rest() {
    let policies = [allow("bob", RWX, "/data/secret"), deny("bob", "read", "/open/a"), deny("alice", "write", "/open")];
    let Bound { lake, .. } = &Bound::new("hdfs", &policies).await;
    lake.expect("alice", [(chmod("data", 0o700), true), (chmod("data/b", 0o644), true), (put("open/new"), false)])
        .await;
    let cases = [
        (get("data/secret/pay"), true),
        (put("data/secret/new"), true),
        (status("data"), true),
        // Its own mode would allow it, but not that of its directory.
        (get("data/b"), false),
        (status("data/b"), false),
        (list("data"), false),
        (get("open/a"), false),
        (list("open"), true),
        (chmod("data/secret/pay", 0o777), false),
    ];
    lake.expect("bob", cases).await;
    lake.expect("carol", [(get("open/a"), true), (get("data/secret/pay"), false)]).await;
    lake.run("root", bind("/", true)).await.unwrap();
    lake.expect("carol", [(get("open/a"), false)]).await;
    lake.expect("alice", [(get("open/a"), false)]).await;
    lake.expect("bob", [(get("data/secret/pay"), true)]).await;
    lake.run("root", bind("/data/", true)).await.unwrap();
    lake.expect("bob", [(get("data/secret/pay"), false), (put("secret/x"), false)]).await;
}

#[tokio::test]
async fn the_sticky_bit_binds_a_user_whom_a_policy_allows() {
    let Bound { lake, .. } = &Bound::new("hdfs", &[allow("bob", RWX, "/")]).await;
    lake.expect("alice", [(chmod("open", 0o1700), true)]).await;
    lake.expect("bob", [(remove("open/a", false), false), (remove("open", false), false)]).await;
    lake.expect("bob", [(put("open/own"), true), (remove("open/own", false), true), (remove("data", false), true)])
        .await;
}

#[tokio::test]
async fn a_listing_fails_at_what_neither_a_policy_nor_all_modes_show() {
    let keys = |prefix| Op::ListKeys(om::ListKeys { bucket: lake(), prefix: bytes(prefix), ..Default::default() });
    let listings = || {
        [("", false), ("data/s", false), ("data/b", true), ("o", true)].map(|(it, is_allowed)| (keys(it), is_allowed))
    };
    let mut bound = Bound::new("hdfs", &[deny("bob", "read", "/data/secret")]).await;
    bound.lake.expect("bob", listings()).await;
    bound.lake.expect("alice", [(chmod("data", 0o700), true)]).await;
    let mut only_data = allow("bob", RWX, "/data");
    only_data["resources"]["path"]["isRecursive"] = json!(false);
    bound.set(&[only_data]).await;
    bound.lake.expect("bob", listings()).await;
    let summary = om::GetContentSummary { bucket: lake(), path: bytes("data") };
    bound.lake.expect("bob", [(Op::GetContentSummary(summary), false)]).await;
}

#[tokio::test]
async fn a_deny_holds_under_every_name_of_a_file() {
    for (kind, policies) in [
        ("hdfs", [allow("bob", RWX, "/"), deny("bob", RWX, "/data/secret")]),
        ("ozone", [allow("bob", OZONE_ALL, "*"), deny("bob", OZONE_ALL, "data/secret/*")]),
    ] {
        let others = [allow("bob", "read", if kind == "hdfs" { "/open" } else { "volume" })];
        let bound = Bound::new(kind, &[&policies[..], &others].concat()).await;
        let lake = &bound.lake;
        lake.bucket_policy(vec![statement("Allow", "*", "lake/*")]).await;
        lake.create(at("s3v", "link"), self::lake()).await;
        lake.run("root", snapshot()).await.unwrap();
        let Ok(Reply::KeyFound(found)) = lake.run("root", status("data/secret/pay")).await else { panic!() };
        let linked = om::LookupKey { bucket: at("s3v", "link"), key: bytes("data/secret/pay"), ..Default::default() };
        let denied = [
            get("data/secret/pay"),
            get(".snapshot/s/data/secret/pay"),
            Op::LookupKey(linked),
            Op::LookupInode(om::LookupInode { inode: found.info.unwrap().inode }),
            list("data/secret"),
            list(".snapshot/s/data/secret"),
            put("data/secret/pay"),
            rename("data/secret/pay", "open/pay"),
            rename("data", "moved"),
            remove("data", false),
            remove("data", true),
        ];
        lake.expect("bob", denied.map(|op| (op, false))).await;
        lake.expect("bob", [get("data/b"), get(".snapshot/s/data/b"), rename("open", "moved")].map(|op| (op, true)))
            .await;
        // An S3 gateway has found the bucket policy's allow.
        let judged = om::OmRequest { judged: true, op: Some(get("data/secret/pay")), ..Default::default() };
        for user in ["bob", ""] {
            let refused = lake.0.call_as(gateway(), lake.0.sequence(), user, judged.clone()).await;
            assert_eq!(refused.unwrap_err().code, ErrorCode::PermissionDenied, "{kind} {user}");
        }
        // The second one gets a suffix.
        for _ in 0..2 {
            let trashed = bound.trash("root", "data/secret").await;
            lake.expect("bob", [(get(&format!("{trashed}pay")), false)]).await;
            lake.run("root", put("data/secret/pay")).await.unwrap();
        }
        let own = bound.trash("bob", "data/b").await;
        lake.expect("bob", [(get(&own), true), (rename(&own, "data/b"), true)]).await;
    }
}

#[tokio::test]
async fn an_allow_of_all_other_keys_does_not_cover_their_snapshots_or_trash() {
    let mut others = allow("bob", "read", "data/secret/*");
    others["resources"]["key"]["isExcludes"] = json!(true);
    let bound = Bound::new("ozone", &[allow("bob", "read", "volume"), others]).await;
    bound.lake.run("root", snapshot()).await.unwrap();
    bound.lake.expect("bob", [(get(".snapshot/s/data/b"), true), (get(".snapshot/s/data/secret/pay"), false)]).await;
    for _ in 0..2 {
        let trashed = bound.trash("root", "data/secret").await;
        bound.lake.expect("bob", [(get(&format!("{trashed}pay")), false)]).await;
        bound.lake.run("root", put("data/secret/pay")).await.unwrap();
    }
}

#[tokio::test]
async fn no_move_brings_a_protected_file_under_an_allow() {
    let Bound { lake, .. } = &Bound::new("hdfs", &[allow("bob", RWX, "/open")]).await;
    lake.expect("alice", [chmod("data", 0o777), chmod("data/secret/pay", 0o600)].map(|op| (op, true))).await;
    lake.expect("alice", [(chmod("data/secret", 0o777), true), (chmod("data/b", 0o644), true)]).await;
    let moves = [("data/secret/pay", false), ("data/secret", false), ("data/b", true)];
    lake.expect("bob", moves.map(|(path, is_allowed)| (rename(path, "open/mine"), is_allowed))).await;
    lake.expect("bob", [(rename("data/secret", "data/other"), true)]).await;
    // Nor can a place in the trash pretend that the file came from there.
    lake.expect("root", [(put(".Trash/bob/Current/open/"), true), (chmod(".Trash/bob/Current/open", 0o777), true)])
        .await;
    lake.expect("bob", [(rename("data/other/pay", ".Trash/bob/Current/open/pay"), false)]).await;
}

#[tokio::test]
async fn a_file_in_a_drop_box_becomes_readable_neither_in_the_trash_nor_after_a_change_of_modes() {
    let Bound { lake, .. } = &Bound::new("hdfs", &[allow("bob", "write execute", "/data")]).await;
    let modes = [("data/b", 0o644), ("data/secret/pay", 0o644), ("data", 0o700), ("open", 0o777), ("", 0o777)];
    lake.expect("alice", modes.map(|(path, mode)| (chmod(path, mode), true))).await;
    let mkdir = |path| Op::CreateDirectory(om::CreateDirectory { bucket: self::lake(), path, ..Default::default() });
    let own = [mkdir(bytes("user/bob/.Trash/Current/data")), mkdir(bytes("open/shut")), chmod("open/shut", 0o300)];
    lake.expect("bob", own.map(|op| (op, true))).await;
    lake.run("root", snapshot()).await.unwrap();
    let restore = |path: &str| om::RestorePath { path: bytes(path), to: bytes("open/copy"), ..Default::default() };
    let (bucket, paths) = (self::lake(), vec![restore("data/secret")]);
    let refused = [
        get("data/b"),
        remove("data/b", true),
        remove("data/secret", true),
        rename("data/b", "user/bob/.Trash/Current/data/b"),
        rename("data/secret", "user/bob/.Trash/Current/data/secret"),
        rename("data/b", "open/shut/b"),
        Op::StartRestore(om::StartRestore { bucket, snapshot: "s".into(), paths, ..Default::default() }),
    ];
    lake.expect("bob", refused.map(|op| (op, false))).await;
    lake.expect("bob", [(rename("data/b", "data/c"), true), (remove("data/c", false), true)]).await;
}

#[tokio::test]
async fn a_trash_that_does_not_exist_yet_is_as_open_as_it_will_be() {
    let policies = [allow("bob", "write execute", "/data"), allow("bob", RWX, "/.Trash/bob")];
    let Bound { lake, .. } = &Bound::new("hdfs", &policies).await;
    let modes = [("data/b", 0o644), (".Trash", 0o1777), ("", 0o700)];
    lake.run("root", put(".Trash/")).await.unwrap();
    lake.expect("root", modes.map(|(path, mode)| (chmod(path, mode), true))).await;
    let path = bytes(".Trash/bob/Current");
    let mkdir = Op::CreateDirectory(om::CreateDirectory { bucket: self::lake(), path, ..Default::default() });
    lake.expect("bob", [(get("data/b"), false), (remove("data/b", true), false), (mkdir, true)]).await;
}

#[tokio::test]
async fn the_policies_of_a_trash_reveal_no_file_of_its_own_user() {
    let policies = [allow("bob", "write execute", "/data"), allow("bob", RWX, "/.Trash/bob")];
    let Bound { lake, .. } = &Bound::new("hdfs", &policies).await;
    lake.run("root", bind("/", true)).await.unwrap();
    lake.expect("bob", [(put("data/own"), true), (get("data/own"), false), (remove("data/own", true), false)]).await;
}

#[tokio::test]
async fn what_only_modes_allow_stays_usable_in_a_trash_that_only_a_policy_opens() {
    let Bound { lake, .. } = &Bound::new("hdfs", &[allow("bob", RWX, "/user/bob")]).await;
    lake.expect("root", [put("user/bob/"), put("open/d/f")].map(|op| (op, true))).await;
    let modes = [("user/bob", 0o700), ("open", 0o777), ("open/d", 0o777), ("open/d/f", 0o644)];
    lake.expect("root", modes.map(|(path, mode)| (chmod(path, mode), true))).await;
    let trashed = "user/bob/.Trash/Current/open/d";
    let steps = [
        put("user/bob/.Trash/Current/open/"),
        rename("open/d", trashed),
        list(trashed),
        get(&format!("{trashed}/f")),
        rename(trashed, "open/d"),
        rename("open/d", trashed),
        remove("user/bob/.Trash", false),
    ];
    lake.expect("bob", steps.map(|op| (op, true))).await;
}

#[tokio::test]
async fn a_directory_in_which_a_deny_may_apply_returns_from_the_trash_if_a_rename_could_move_it() {
    let Bound { lake, .. } = &Bound::new("hdfs", &[allow("bob", RWX, "/"), deny("bob", RWX, "/data/*/payroll")]).await;
    let big = "data/sales/day=20270104";
    for number in 0..Limits::SMALL.tree_paths {
        lake.run("bob", put(&format!("{big}/part-{number:05}"))).await.unwrap();
    }
    lake.run("bob", put(".Trash/bob/Current/data/sales/")).await.unwrap();
    for suffix in ["", "1800000000000"] {
        let trashed = format!(".Trash/bob/Current/{big}{suffix}");
        lake.expect("bob", [(rename(big, &trashed), true), (rename(&trashed, big), true)]).await;
    }
}

#[tokio::test]
async fn a_deny_of_writes_follows_a_file_into_the_trash() {
    let allows = [allow("bob", OZONE_ALL, "*"), allow("bob", "read", "volume")];
    let bound = Bound::new("ozone", &[&allows[..], &[deny("bob", "write create", "data/secret/*")]].concat()).await;
    for (path, is_writable) in [("data/b", true), ("data/secret/pay", false)] {
        let trashed = bound.trash("bob", path).await;
        bound.lake.expect("bob", [(put(&trashed), is_writable), (get(&trashed), true)]).await;
    }
}

#[tokio::test]
async fn a_directory_leaves_the_trash_only_with_the_denies_of_writes_in_it() {
    let bound = Bound::new("hdfs", &[allow("bob", RWX, "/"), deny("bob", "write", "/data/secret/pay")]).await;
    let trashed = bound.trash("bob", "data/secret").await;
    bound.lake.expect("bob", [(rename(&trashed, "data/other"), false), (rename(&trashed, "data/secret"), true)]).await;
}

#[tokio::test]
async fn a_suffix_in_the_trash_takes_no_file_from_under_a_deny() {
    let bound = Bound::new("hdfs", &[allow("bob", RWX, "/"), deny("bob", "read", "/data/*/pay")]).await;
    let (lake, trashed) = (&bound.lake, ".Trash/bob/Current/data/secret");
    bound.trash("bob", "data/secret/pay").await;
    lake.run("root", put("data/secret/pay")).await.unwrap();
    let other = format!("{trashed}/other");
    lake.expect("bob", [(rename("data/secret/pay", &other), true), (get(&other), false)]).await;
    lake.run("root", put("data/secret/pay")).await.unwrap();
    let suffixed = bound.trash("bob", "data/secret/pay").await;
    let cases = [
        (get(&suffixed), false),
        (remove(&format!("{trashed}/pay"), false), true),
        (remove("data/secret", false), true),
        (rename(trashed, "data/secret"), false),
    ];
    lake.expect("bob", cases).await;
}

#[tokio::test]
async fn a_deny_covers_any_suffix_only_on_entries_without_a_recorded_original() {
    let policies = [allow("bob", RWX, "/"), deny("bob", "read", "/data/secret")];
    let bound = Bound::new("hdfs", &policies).await;
    let lake = &bound.lake;
    lake.run("bob", put("data/secret1/own")).await.unwrap();
    let recorded = bound.trash("bob", "data/secret1/own").await;
    lake.expect("bob", [(get(&recorded), true), (rename(&recorded, "data/own"), true)]).await;

    lake.0.om.shared.log.layout.store(LAYOUT_FLOOR, Ordering::SeqCst);
    let old = ".Trash/bob/Current/data/secret4711";
    lake.expect("root", [(rename("data/secret", old), true)]).await;
    lake.0.om.shared.log.layout.store(LAYOUT, Ordering::SeqCst);
    lake.expect("bob", [(get(&format!("{old}/pay")), false), (rename(".Trash/bob/Current/data", "mine"), false)]).await;
    lake.expect("root", [snapshot(), remove(".Trash", false)].map(|op| (op, true))).await;
    lake.expect("bob", [(get(".snapshot/s/data/b"), true), (get(&format!(".snapshot/s/{old}/pay")), false)]).await;
}

#[tokio::test]
async fn the_names_of_entries_in_the_trash_limit_the_work_of_a_move() {
    let Bound { lake, .. } = &Bound::new("hdfs", &[allow("bob", RWX, "/"), deny("bob", RWX, "/data/*/payroll")]).await;
    let trashed = format!(".Trash/bob/Current/data{}", "/a1800000000000".repeat(20));
    for number in 0..Limits::SMALL.tree_paths / 2 {
        lake.run("bob", put(&format!("{trashed}/{number}"))).await.unwrap();
    }
    let refused = lake.run("bob", rename(&trashed, "data/big")).await.unwrap_err();
    assert!(refused.message.contains("too many entries to check"), "{refused}");
}

#[tokio::test]
async fn a_large_directory_moves_under_an_allow_unless_that_reveals_an_entry() {
    let Bound { lake, .. } = &Bound::new("hdfs", &[allow("bob", RWX, "/open")]).await;
    lake.expect("alice", [(chmod("data", 0o777), true), (chmod("data/b", 0o600), true)]).await;
    for number in 0..=Limits::SMALL.tree_paths {
        lake.run("bob", put(&format!("data/out/{number}"))).await.unwrap();
    }
    let scan = || {
        let (rows, address) = (lake.0.om.shared.log.view(), convert::address(self::lake()).unwrap());
        TreeScan::of_large_directory(
            &NamespaceView::uncached(&rows),
            &address,
            &convert::key(bytes("data/out")).unwrap(),
        )
    };
    let before = scan().unwrap().unwrap();
    lake.expect("bob", [(rename("data/b", "data/out/z"), true), (rename("data/out", "open/table"), false)]).await;
    assert_ne!(scan().unwrap().unwrap(), before, "an earlier check must not cover an entry that has arrived since");
    lake.expect("bob", [(rename("data/out/z", "data/b"), true), (rename("data/out", "open/table"), true)]).await;
}

#[tokio::test]
async fn a_directory_that_becomes_a_home_reveals_nothing_in_its_trash() {
    let mut policies = vec![allow("bob", "write execute", "/data"), allow("bob", RWX, "/user/bob/.Trash")];
    // Otherwise the move would reveal these two directories, and be refused for that reason.
    for directory in ["/data/secret/.Trash", "/data/secret/.Trash/Current"] {
        policies.push(allow("bob", RWX, directory));
        policies.last_mut().unwrap()["resources"]["path"]["isRecursive"] = json!(false);
    }
    let Bound { lake, .. } = &Bound::new("hdfs", &policies).await;
    let hidden = "data/secret/.Trash/Current/b";
    lake.expect("root", [put("user/"), chmod("user", 0o777)].map(|op| (op, true))).await;
    let modes = [("data/b", 0o644), ("data/secret", 0o700), ("data", 0o700)];
    lake.expect("alice", modes.map(|(path, mode)| (chmod(path, mode), true))).await;
    lake.expect("bob", [put("data/secret/.Trash/Current/"), rename("data/b", hidden)].map(|op| (op, true))).await;
    lake.expect("bob", [get(hidden), rename("data/secret", "user/bob")].map(|op| (op, false))).await;
}

#[tokio::test]
async fn a_user_lists_restores_and_empties_her_trash_whatever_its_size() {
    let hdfs = [allow("bob", RWX, "/user/bob"), allow("bob", RWX, "/data/sales"), deny("bob", RWX, "/data/secret")];
    let ozone = ["user/*", "data/sales/*"].map(|keys| allow("bob", OZONE_ALL, keys));
    let ozone = [&ozone[..], &[allow("bob", "read", "volume"), deny("bob", OZONE_ALL, "data/secret/*")]].concat();
    for (kind, policies) in [("hdfs", &hdfs[..]), ("ozone", &ozone)] {
        let Bound { lake, .. } = &Bound::new(kind, policies).await;
        let files = (0..=Limits::SMALL.tree_paths).map(|number| format!("data/sales/big/{number}"));
        for path in files.chain(["user/bob/".to_owned()]) {
            lake.run("root", put(&path)).await.unwrap();
        }
        lake.expect("root", ["data", "user"].map(|path| (chmod(path, 0o700), true))).await;
        let (old, trashed) = ("data/sales/big", "user/bob/.Trash/Current/data/sales/big");
        let steps = [
            put("user/bob/.Trash/Current/data/sales/"),
            rename(old, trashed),
            list("user/bob/.Trash/Current/data"),
            get(&format!("{trashed}/0")),
            rename(trashed, old),
            rename(old, trashed),
            rename("user/bob/.Trash/Current", "user/bob/.Trash/270101"),
            remove("user/bob/.Trash/270101", false),
        ];
        lake.expect("bob", steps.map(|op| (op, true))).await;
    }
}

#[tokio::test]
async fn ozone_policies_decide_alone() {
    let keys = [allow("bob", OZONE_ALL, "data/*"), allow("bob", "read list", "bucket"), allow("carol", "create", "*")];
    let mut bound = Bound::new("ozone", &keys).await;
    bound.lake.expect("bob", [(get("data/b"), false)]).await;
    bound.set(&[&keys[..], &["alice", "bob", "carol"].map(|user| allow(user, "read", "volume"))].concat()).await;
    let lake = &bound.lake;
    lake.expect("root", [(chmod("data", 0), true)]).await;
    let allowed = [get("data/b"), put("data/c"), list("data"), status("data/"), rename("data/secret", "data/s")];
    lake.expect("bob", allowed.map(|op| (op, true))).await;
    lake.expect("bob", [get("open/a"), put("top"), rename("data/s", "open/s")].map(|op| (op, false))).await;
    assert_eq!(bound.keys("bob").await, ["data/b", "data/c", "data/s/pay", "open/a"]);
    lake.expect("carol", [(put("data/d"), false)]).await;
    lake.expect("alice", [(get("open/a"), false)]).await;
    lake.bucket_policy(vec![statement("Deny", "GetObject", "lake/data/b")]).await;
    lake.expect("bob", [(get("data/b"), false), (get("data/c"), true)]).await;
}

#[tokio::test]
async fn the_owner_cannot_get_around_the_policies() {
    let mut bound = Bound::new("hdfs", &[allow("alice", RWX, "/open"), deny("alice", RWX, "/data/secret")]).await;
    let expire = |prefix: &str| {
        let rule = om::lifecycle::Rule { prefix: prefix.into(), expire_days: 1, ..Default::default() };
        setting(SettingKind::Lifecycle, om::Lifecycle { rules: vec![rule] }.encode_to_vec())
    };
    let unbind = om::BindRanger { volume: "s3v".into(), bucket: "lake".into(), binding: None };
    let delete = om::DeleteBucket { address: lake() };
    let denied = [expire(""), expire("data/"), Op::BindRanger(unbind), Op::DeleteBucket(delete)];
    bound.lake.expect("alice", denied.map(|op| (op, false))).await;
    bound.lake.expect("alice", [(expire("open/"), true), (snapshot(), true)]).await;
    let without_modes = om::UpdateBucket { address: lake(), posix_permissions: Some(false), ..Default::default() };
    let refused = bound.lake.run("alice", Op::UpdateBucket(without_modes)).await;
    assert_eq!(refused.unwrap_err().code, ErrorCode::PreconditionFailed);

    let paths = vec![om::RestorePath { path: bytes("data/"), to: bytes("open/copy/"), ..Default::default() }];
    let within = om::StartRestore { bucket: lake(), snapshot: "s".into(), paths, ..Default::default() };
    let across = om::StartRestore { bucket: super::policy_test::at("s3v", "pond"), ..within.clone() };
    bound.lake.create(across.bucket.clone(), None).await;
    for restore in [within, across.with_other_bucket(lake().unwrap())].map(Some) {
        let plan = bound.lake.run("alice", Op::PlanRestore(om::PlanRestore { restore, ..Default::default() })).await;
        let plan = format!("{:?}", plan.unwrap());
        assert!(plan.contains("open/copy/b") && plan.contains("Ranger") && !plan.contains("pay"), "{plan}");
    }

    let id = crate::core::find_bucket(
        &bound.lake.0.om.shared.log.view(),
        &crate::prepare::convert::address(lake()).unwrap(),
    );
    let id = ozone_common::id::BucketId(id.unwrap().id);
    assert_eq!(bound.lake.0.om.access.job_refusal(id, SettingKind::Lifecycle).await, Ok(None));
    bound.set(&[allow("alice", "read", "/open")]).await;
    assert!(bound.lake.0.om.access.job_refusal(id, SettingKind::Lifecycle).await.unwrap().is_some());
}

#[tokio::test]
async fn a_bad_document_and_a_restart_keep_the_last_policies() {
    let mut bound = Bound::new("hdfs", &[deny("bob", "read", "/open")]).await;
    let other = json!({"policies": [{"service": "other", "serviceType": "hdfs"}]}).to_string();
    for document in ["", "{}", "<html>", r#"{"policies": ["#, &other] {
        bound.offer(document).await;
        assert!(bound.status().await.error.contains("refused the new version"), "{document}");
        bound.lake.expect("bob", [(get("open/a"), false), (get("data/b"), true)]).await;
    }
    assert_eq!(bound.status().await.age_ms, 150_000);

    let lake = Lake(bound.lake.0.restart());
    let mut bound = Bound { service: Service::new("site", &lake.0.om.shared), lake, ..bound };
    assert_eq!(bound.lake.run("bob", get("data/b")).await.unwrap_err().code, ErrorCode::Unavailable);
    bound.offer("").await;
    bound.lake.expect("bob", [(get("open/a"), false), (get("data/b"), true)]).await;
    bound.set(&[deny("bob", "read", "/data")]).await;
    bound.lake.expect("bob", [(get("open/a"), true), (get("data/b"), false)]).await;
    let view = bound.lake.0.om.shared.log.view();
    let chunks = ozone_kvstore::Read::scan_prefix(&view, ranger::CHUNKS, b"site", std::ops::Bound::Unbounded);
    assert_eq!(chunks.unwrap().count(), 1, "the earlier version is deleted");
}

#[tokio::test]
async fn a_service_without_settings_keeps_its_policies_while_a_bucket_is_bound() {
    let bound = Bound::new("hdfs", &[deny("bob", "read", "/open")]).await;
    let lake = Lake(bound.lake.0.rebuild(|shared| shared.config.ranger.clear()));
    let mut bound = Bound { lake, ..bound };
    bound.offer("").await;
    assert!(bound.status().await.error.contains("`/s3v/lake` is bound to it"));
    bound.lake.expect("bob", [(get("open/a"), false)]).await;
    let unbind = om::BindRanger { volume: "s3v".into(), bucket: "lake".into(), binding: None };
    bound.lake.run("root", Op::BindRanger(unbind)).await.unwrap();
    bound.offer("").await;
    bound.lake.expect("bob", [(get("open/a"), true)]).await;
    assert_eq!(ranger::all(&bound.lake.0.om.shared.log.view()).unwrap(), []);
    assert_eq!(bound.lake.run("root", bind("", false)).await.unwrap_err().code, ErrorCode::PreconditionFailed);
}

#[tokio::test]
async fn the_policies_decide_who_sees_a_bound_bucket_and_gets_blocks() {
    let readers = [allow("bob", "read", "volume"), allow("carol", "read", "volume"), allow("carol", "read", "open/*")];
    let ozone = [&readers[..], &[allow("bob", "write create", "data/*"), allow("dave", "read", "volume")]].concat();
    let hdfs = [allow("bob", RWX, "/data"), allow("carol", "read", "/open")];
    for (kind, policies) in [("ozone", &ozone[..]), ("hdfs", &hdfs)] {
        let Bound { lake, .. } = &Bound::new(kind, policies).await;
        lake.run("root", bind("", kind == "hdfs")).await.unwrap();
        for (user, listed, writes) in [("bob", "lake", true), ("carol", "lake", false), ("dave", "", false)] {
            assert_eq!(lake.listed(user, "s3", "").await.unwrap(), listed, "{kind}: {user}");
            assert_eq!(lake.gets_blocks(user).await, writes, "{kind}: {user}");
        }
    }
}

fn bind_name(bucket: &str, path: Option<&str>) -> Op {
    let binding =
        path.map(|path| om::RangerBinding { service: "site".into(), path: path.into(), ignores_modes: false });
    Op::BindRanger(om::BindRanger { volume: "s3v".into(), bucket: bucket.into(), binding })
}

fn delete_bucket(name: &str) -> Op {
    Op::DeleteBucket(om::DeleteBucket { address: at("s3v", name) })
}

impl Bound {
    /// Returns the bound names, and `BUCKET:PATH` for each bound bucket.
    async fn bindings(&self) -> [String; 2] {
        let list = Op::ListBuckets(om::ListBuckets { volume: "s3v".into(), ..Default::default() });
        let Ok(Reply::Buckets(page)) = self.lake.run("root", list).await else { panic!() };
        let describe = |info: om::BucketInfo| Some(format!("{}:{}", info.address?.bucket, info.ranger?.path));
        let names = Vec::from_iter(self.status().await.buckets.into_iter().map(|bound| bound.name));
        [names.join(" "), Vec::from_iter(page.buckets.into_iter().filter_map(describe)).join(" ")]
    }

    async fn assert_refused(&self, op: Op, reason: &str) {
        let error = self.lake.run("root", op).await.unwrap_err();
        assert!(error.code == ErrorCode::PreconditionFailed && error.message.contains(reason), "{error}");
    }
}

#[tokio::test]
async fn only_unbind_ends_the_binding_of_a_name() {
    let bound = Bound::new("hdfs", &[deny("alice", RWX, "/open")]).await;
    let run = async |op| drop(bound.lake.run("root", op).await.unwrap());
    for op in [remove("open", false), remove("data", false), delete_bucket("lake")] {
        run(op).await;
    }
    assert_eq!(bound.bindings().await, ["/s3v/lake", ""]);
    let create = |source| Op::CreateBucket(om::CreateBucket { address: lake(), source, ..Default::default() });
    bound.assert_refused(create(None), "needs a bucket with directories").await;
    bound.assert_refused(create(at("s3v", "other")), "it is a link").await;
    bound.lake.create(lake(), None).await;
    run(put("open/a")).await;
    bound.lake.expect("alice", [(get("open/a"), false), (put("data/b"), true)]).await;

    // A volume's binding covers the buckets without their own, present and future.
    bound.lake.create(at("s3v", "old"), None).await;
    bound.lake.create(at("s3v", "link"), lake()).await;
    run(bind_name("", Some("/all"))).await;
    bound.lake.create(at("s3v", "new"), None).await;
    assert_eq!(bound.bindings().await, ["/s3v /s3v/lake", "lake:/ new:/all/new old:/all/old"]);
    let after = Op::GetRangerStatus(om::GetRangerStatus { after: "/s3v".into() });
    let Ok(Reply::RangerStatus(rest)) = bound.lake.run("root", after).await else { panic!() };
    assert_eq!((rest.services[0].bucket_count, &*rest.services[0].buckets[0].name), (1, "/s3v/lake"));
    bound.assert_refused(bind_name("old", None), "unbind `/s3v`").await;
    for op in [bind_name("lake", None), bind_name("old", Some("/own")), bind_name("", Some(""))] {
        run(op).await;
    }
    assert_eq!(bound.bindings().await, ["/s3v /s3v/old", "lake:/lake new:/new old:/own"]);
    for op in [bind_name("", None), delete_bucket("old"), bind_name("old", None)] {
        run(op).await;
    }
    assert_eq!(bound.bindings().await, ["", ""]);
    assert_eq!(bound.lake.run("root", bind_name("old", None)).await.unwrap_err().code, ErrorCode::BucketNotFound);
    bound.lake.0.check_invariants();
}

#[tokio::test]
async fn a_binding_of_the_previous_layout_goes_to_its_name() {
    let bound = Bound::new("hdfs", &[allow("bob", RWX, "/")]).await;
    let (shared, run) = (&bound.lake.0.om.shared, async |op| drop(bound.lake.run("root", op).await.unwrap()));
    let stored = || {
        ozone_kvstore::Read::scan_prefix(&shared.log.view(), ranger::BINDINGS, b"", std::ops::Bound::Unbounded)
            .unwrap()
            .count()
    };
    run(bind_name("lake", None)).await;
    shared.log.layout.store(LAYOUT_FLOOR, Ordering::SeqCst);
    for name in ["lake", "gone", "kept"] {
        if name != "lake" {
            bound.lake.create(at("s3v", name), None).await;
        }
        run(bind_name(name, Some(""))).await;
    }
    for op in [delete_bucket("gone"), bind_name("", Some("")), bind_name("future", Some(""))] {
        bound.assert_refused(op, "before the upgrade is finalized").await;
    }
    assert_eq!((bound.bindings().await[0].as_str(), stored()), ("/s3v/gone /s3v/kept /s3v/lake", 0));

    // Requests need not wait for the migration.
    shared.log.layout.store(LAYOUT, Ordering::SeqCst);
    run(delete_bucket("gone")).await;
    let step = crate::migrate::pending(&shared.log.view(), true).unwrap()[0];
    shared.log.propose_internal(Command::Migrate(step)).await.unwrap();
    assert_eq!(stored(), 2);
    run(bind_name("", Some("/all"))).await;
    assert_eq!(bound.bindings().await, ["/s3v /s3v/gone /s3v/kept /s3v/lake", "kept:/ lake:/"]);
    assert_eq!((crate::migrate::pending(&shared.log.view(), true).unwrap(), stored()), (vec![], 4));
}

#[tokio::test]
async fn a_service_that_changes_its_type_admits_only_admins() {
    let mut bound = Bound::new("hdfs", &[allow("bob", RWX, "/")]).await;
    bound.kind = "ozone";
    bound.set(&[allow("bob", "read", "volume"), allow("bob", "read", "*")]).await;
    bound.lake.expect("bob", [(get("open/a"), false)]).await;
    bound.lake.expect("root", [(get("open/a"), true)]).await;
}

#[tokio::test]
async fn the_tester_names_the_deciding_policy() {
    let Bound { lake, .. } =
        &Bound::new("hdfs", &[allow("bob", RWX, "/data"), deny("bob", "read", "/data/secret")]).await;
    for (key, rule, detail) in [
        ("data/b", om::AccessRule::Ranger, "policy 1 (`p1`) of the Ranger service `site` allows read"),
        ("data/secret/pay", om::AccessRule::Ranger, "policy 2 (`p2`) of the Ranger service `site` denies read"),
        ("open/a", om::AccessRule::Mode, ""),
    ] {
        let (user, action, bucket) = ("bob".into(), "GetObject".into(), "lake".into());
        let request = om::ExplainAccess { user, action, bucket, key: bytes(key), ..Default::default() };
        let Ok(Reply::AccessExplanation(found)) = lake.run("root", Op::ExplainAccess(request)).await else { panic!() };
        assert_eq!((found.rule(), found.detail.as_str(), found.allowed), (rule, detail, key != "data/secret/pay"));
    }
}
