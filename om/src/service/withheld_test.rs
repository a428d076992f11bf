//! Tests that a response is whole, names what it leaves out, or fails, and that the trash is not published.

use ozone_common::ErrorCode;
use ozone_proto::om::v1::{self as om, om_request::Op, om_response::Op as Reply};

use super::policy_test::{Lake, bytes, document, get, is_allowed, lake, put, put_with, remove, rename, statement};
use super::service_test::gateway;

/// How bob's request arrives.
#[derive(Clone, Copy, Debug)]
enum Route {
    Native,
    /// An S3 gateway has found that the rules allow the request's own path.
    Gateway,
}

impl Lake {
    async fn as_bob(&self, route: Route, op: Op) -> Result<Reply, ozone_common::Error> {
        match route {
            Route::Native => self.run("bob", op).await,
            Route::Gateway => {
                let request = om::OmRequest { judged: true, op: Some(op), ..Default::default() };
                self.0.call_as(gateway(), self.0.sequence(), "bob", request).await
            }
        }
    }

    async fn shown(&self, route: Route, prefix: &str, delimiter: &str) -> Result<Vec<String>, ErrorCode> {
        let list =
            om::ListKeys { bucket: lake(), prefix: bytes(prefix), delimiter: bytes(delimiter), ..Default::default() };
        let Reply::Keys(page) = self.as_bob(route, Op::ListKeys(list)).await.map_err(|it| it.code)? else { panic!() };
        let names =
            page.common_prefixes.iter().chain(page.keys.iter().map(|info| &info.key).filter(|it| !it.ends_with(b"/")));
        Ok(names.map(|name| String::from_utf8_lossy(name).into_owned()).collect())
    }

    async fn chmod(&self, path: &str, mode: u32) {
        let set = om::SetAttributes { bucket: lake(), path: bytes(path), mode: Some(mode), ..Default::default() };
        self.run("alice", Op::SetAttributes(set)).await.unwrap();
    }
}

fn allow(actions: &[&str]) -> Vec<serde_json::Value> {
    actions.iter().map(|it| statement("Allow", it, if it.starts_with("List") { "lake" } else { "lake/*" })).collect()
}

#[tokio::test]
async fn a_listing_fails_at_a_closed_directory_unless_a_delimiter_hides_its_contents() {
    for route in [Route::Native, Route::Gateway] {
        let lake = Lake::new(true).await;
        lake.enforce_modes(Some(0o755)).await;
        lake.run("alice", put("open/empty/")).await.unwrap();
        for path in ["data/secret", "open/empty"] {
            lake.chmod(path, 0o700).await;
        }
        for prefix in ["", "da", "data/", "data/s"] {
            assert_eq!(lake.shown(route, prefix, "").await, Err(ErrorCode::PermissionDenied), "{prefix}");
        }
        assert_eq!(lake.shown(route, "data/", "/").await.unwrap(), ["data/secret/", "data/b"]);
        assert_eq!(lake.shown(route, "data/b", "").await.unwrap(), ["data/b"]);
        assert_eq!(lake.shown(route, "open/", "").await.unwrap(), ["open/a"]);
        // The start of a page reveals no name in the directory.
        for start in ["data/secret/a", "data/secret/z"] {
            let list = om::ListKeys { bucket: self::lake(), start_after: bytes(start), ..Default::default() };
            let error = lake.as_bob(route, Op::ListKeys(list)).await.unwrap_err();
            assert!(error.message.contains("`data/secret/`"), "{error}");
        }
    }
}

#[tokio::test]
async fn a_private_trash_fails_only_a_listing_that_asks_for_it() {
    let lake = Lake::new(true).await;
    lake.enforce_modes(Some(0o755)).await;
    lake.run("alice", remove("data", true)).await.unwrap();
    assert_eq!(lake.shown(Route::Native, "", "").await.unwrap(), ["open/a"]);
    assert_eq!(lake.shown(Route::Native, ".Trash/", "").await, Err(ErrorCode::PermissionDenied));
}

#[tokio::test]
async fn a_grant_on_current_objects_does_not_reach_another_users_trash() {
    for route in [Route::Native, Route::Gateway] {
        let lake = Lake::new(true).await;
        let trashed = [".Trash/alice/Current/data/b", "user/alice/.Trash/Current/a"];
        let deletes = [remove("data/b", true), put("user/alice/.Trash/Current/"), rename("open/a", trashed[1])];
        lake.expect("alice", deletes.map(|op| (op, true))).await;
        let current = ["GetObject", "PutObject", "DeleteObject", "ListBucket"];
        lake.bucket_policy(allow(&current)).await;
        lake.expect("bob", [(remove("data/secret/pay", true), true)]).await;
        assert_eq!(lake.shown(route, "", "").await.unwrap(), [".Trash/bob/Current/data/secret/pay"]);
        for path in trashed {
            assert!(!is_allowed(lake.as_bob(route, get(path)).await), "{route:?} {path}");
        }
        let moves = [".Trash", ".Trash/alice", "user", "user/alice"].map(|path| (rename(path, "mine"), false));
        lake.expect("bob", moves).await;

        lake.bucket_policy([allow(&current), allow(&["GetObjectVersion", "ListBucketVersions"])].concat()).await;
        assert_eq!(lake.shown(route, "", "").await.unwrap().len(), 3);
        for path in trashed {
            assert!(is_allowed(lake.as_bob(route, get(path)).await), "{route:?} {path}");
        }
    }
}

#[tokio::test]
async fn the_om_applies_denies_of_original_paths_to_calls_that_a_gateway_has_allowed() {
    let trashed = ".Trash/bob/Current/any/name7";
    let delete = || Op::DeleteKeys(om::DeleteKeys { bucket: lake(), keys: vec![bytes(trashed)], ..Default::default() });
    let lake = Lake::new(false).await;
    lake.expect("root", [put(".Trash/bob/Current/any/"), rename("data/b", trashed)].map(|op| (op, true))).await;
    let deny = [allow(&["*"]), vec![statement("Deny", "*", "lake/data/*")]].concat();
    lake.bucket_policy(deny.clone()).await;
    assert!(!is_allowed(lake.as_bob(Route::Gateway, get(trashed)).await));
    let Reply::Deleted(reply) = lake.as_bob(Route::Gateway, delete()).await.unwrap() else { panic!() };
    assert!(reply.errors[0].message.contains("the bucket policy denies it"), "{reply:?}");

    // The path in the trash does not count as an original.
    lake.bucket_policy([allow(&["*"]), vec![statement("Deny", "*", "lake/any/*")]].concat()).await;
    assert!(is_allowed(lake.as_bob(Route::Gateway, get(trashed)).await));
    let origin = Some(om::CallOrigin { session: true, session_policy: document(&deny), ..Default::default() });
    let in_session = om::OmRequest { judged: true, origin, op: Some(get(trashed)), ..Default::default() };
    assert!(!is_allowed(lake.0.call_as(gateway(), lake.0.sequence(), "bob", in_session).await));
}

#[tokio::test]
async fn fields_that_policies_do_not_allow_are_withheld_and_named() {
    let lake = Lake::of_objects(Some(om::BucketLock::default())).await;
    let lock = Some(om::Lock { mode: 1, until_ms: 1 << 42, held: Some(true) });
    let meta = om::ObjectMeta { tags: [("k".into(), "v".into())].into(), lock, ..Default::default() };
    lake.run("alice", put_with("pay", meta)).await.unwrap();
    let denying = |action| [allow(&["Get*"]), vec![statement("Deny", action, "lake/*")]].concat();
    for (policy, withheld) in [
        (allow(&["Get*"]), &[][..]),
        (denying("GetObjectTagging"), &["tags"]),
        (denying("GetObjectRetention"), &["retention"]),
        (denying("GetObjectLegalHold"), &["legal hold"]),
        (allow(&["GetObject"]), &["tags", "retention", "legal hold"]),
    ] {
        lake.bucket_policy(policy).await;
        for op in [get("pay"), Op::GetStatus(om::GetStatus { bucket: self::lake(), path: bytes("pay") })] {
            let Reply::KeyFound(om::KeyFound { info: Some(info), .. }) = lake.run("bob", op).await.unwrap() else {
                panic!()
            };
            assert_eq!(info.withheld, withheld);
            let om::ObjectMeta { tags, lock, .. } = info.meta.unwrap();
            let lock = lock.unwrap_or_default();
            let shown = [!tags.is_empty(), lock.mode != 0 || lock.until_ms != 0, lock.held.is_some()];
            assert_eq!(shown, ["tags", "retention", "legal hold"].map(|part| !withheld.contains(&part)));
        }
    }
}

#[tokio::test]
async fn listings_show_digests_only_to_those_whom_a_mode_lets_read() {
    let this = Lake::new(true).await;
    this.enforce_modes(Some(0o755)).await;
    let checksum = Some(om::Checksum::from_crc32c(7));
    let meta = om::ObjectMeta { etag_md5: vec![1; 16].into(), checksum, ..Default::default() };
    this.run("alice", put_with("pin", meta)).await.unwrap();
    for (mode, user, is_shown) in [(0o644, "bob", true), (0o600, "bob", false), (0o600, "alice", true)] {
        let chmod = om::SetAttributes { bucket: lake(), path: bytes("pin"), mode: Some(mode), ..Default::default() };
        this.run("alice", Op::SetAttributes(chmod)).await.unwrap();
        for op in [
            Op::ListKeys(om::ListKeys { bucket: lake(), brief: true, ..Default::default() }),
            Op::ListKeys(om::ListKeys { bucket: lake(), ..Default::default() }),
            Op::ListStatus(om::ListStatus { bucket: lake(), ..Default::default() }),
            Op::StatKeys(om::StatKeys { bucket: lake(), keys: vec![bytes("pin")] }),
        ] {
            let keys = match this.run(user, op.clone()).await.unwrap() {
                Reply::Keys(page) => page.keys,
                Reply::KeyStats(stats) => stats.keys.into_iter().filter_map(|stat| stat.info).collect(),
                other => panic!("{other:?}"),
            };
            let meta = keys.into_iter().find(|info| info.key == "pin").unwrap().meta.unwrap();
            let has_crc = meta.checksum.is_some_and(|sum| !sum.value.is_empty());
            assert_eq!((!meta.etag_md5.is_empty(), has_crc), (is_shown, is_shown), "{mode:o}, {user}: {op:?}");
        }
    }
}
