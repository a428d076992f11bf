//! Tests that a tenant's users stay inside the tenant, and that listings hide the names of other users.

use ozone_common::ErrorCode;
use ozone_common::name::POSIX_ACL;
use ozone_proto::om::v1::{self as om, OmRequest, TenantUserChange, om_request::Op, om_response::Op as Reply};
use serde_json::json;

use super::service_test::{ServiceFixture, client, setup};
use crate::core::identity::delegation;
use crate::log::Log;

const TOM: &str = "acme$tom";

/// An OM that enforces ACLs and has the tenants `acme` and `rival`, each with a user `tom`.
struct Tenants(ServiceFixture);

/// Parses `VOLUME/BUCKET`.
fn at(path: &str) -> Option<om::BucketAddress> {
    path.split_once('/').map(|(volume, bucket)| om::BucketAddress { volume: volume.into(), bucket: bucket.into() })
}

fn create(path: &str) -> om::CreateBucket {
    om::CreateBucket { address: at(path), create_volume: true, ..Default::default() }
}

fn info(path: &str) -> Op {
    match at(path) {
        None => Op::InfoVolume(om::InfoVolume { volume: path.into() }),
        address => Op::InfoBucket(om::InfoBucket { address }),
    }
}

fn put(path: &str, key: &'static str) -> Op {
    Op::CommitKey(om::CommitKey { bucket: at(path), key: key.into(), ..Default::default() })
}

fn status(path: &str, key: &'static str) -> Op {
    Op::GetStatus(om::GetStatus { bucket: at(path), path: key.into() })
}

fn add_acl(path: &str, entry: &str) -> Op {
    let (volume, bucket) = path.split_once('/').unwrap_or((path, ""));
    let object = Some(om::AclObject { volume: volume.into(), bucket: bucket.into(), ..Default::default() });
    Op::ChangeAcl(om::ChangeAcl { object, mode: om::AclMode::Add as i32, entries: vec![entry.into()] })
}

/// Lifts the public access block that a bucket in `s3v` or in a tenant has by default.
fn unblock(path: &str) -> Op {
    let (kind, document) = (om::SettingKind::PublicAccessBlock as i32, Some(bytes::Bytes::new()));
    Op::PutSetting(om::PutSetting { address: at(path), kind, document })
}

fn change_tom(tenant: &str, change: TenantUserChange) -> Op {
    let (tenant, user) = (tenant.into(), "tom".into());
    Op::ChangeTenantUser(om::ChangeTenantUser { tenant, user, change: change as i32, ..Default::default() })
}

fn share(path: &str, principal: &str) -> Op {
    let resource = format!("arn:aws:s3:::{}", at(path).unwrap().bucket);
    let statement = json!({
        "Effect": "Allow", "Principal": {"AWS": principal}, "Action": "s3:*",
        "Resource": [format!("{resource}/*"), resource],
    });
    let document = Some(json!({"Statement": statement}).to_string().into());
    Op::PutSetting(om::PutSetting { address: at(path), kind: om::SettingKind::Policy as i32, document })
}

impl Tenants {
    async fn new() -> Self {
        let this = Self(setup(1000, |config| (config.acl_enabled, config.os_groups) = (Some(true), false)));
        for tenant in ["acme", "rival"] {
            let create = om::CreateVolume { volume: tenant.into(), tenant: true, ..Default::default() };
            this.run("root", [Op::CreateVolume(create), change_tom(tenant, TenantUserChange::AssignUser)]).await;
        }
        this
    }

    async fn call(&self, user: &str, op: Op) -> Result<Reply, ErrorCode> {
        let request = OmRequest { op: Some(op), ..Default::default() };
        self.0.call_as(client(1, user), self.0.sequence(), user, request).await.map_err(|error| error.code)
    }

    async fn run(&self, user: &str, ops: impl IntoIterator<Item = Op>) {
        for op in ops {
            assert_eq!(self.call(user, op.clone()).await.err(), None, "{user}: {op:?}");
        }
    }

    async fn refuse(&self, user: &str, ops: impl IntoIterator<Item = Op>) {
        for op in ops {
            assert_eq!(self.call(user, op.clone()).await.err(), Some(ErrorCode::PermissionDenied), "{user}: {op:?}");
        }
    }

    /// Lists the buckets of a volume, or the volumes if `volume` is empty, as clients do.
    async fn list(&self, user: &str, volume: &str, limit: u32) -> Vec<String> {
        let mut names: Vec<String> = Vec::new();
        loop {
            let start_after = names.last().cloned().unwrap_or_default();
            let op = match volume {
                "" => Op::ListVolumes(om::ListVolumes { start_after, limit, ..Default::default() }),
                _ => {
                    Op::ListBuckets(om::ListBuckets { volume: volume.into(), start_after, limit, ..Default::default() })
                }
            };
            let (page, truncated): (Vec<_>, _) = match self.call(user, op).await.unwrap() {
                Reply::Volumes(page) => (page.volumes.into_iter().map(|it| it.name).collect(), page.truncated),
                Reply::Buckets(page) => {
                    (page.buckets.into_iter().map(|it| it.address.unwrap().bucket).collect(), page.truncated)
                }
                other => panic!("{other:?}"),
            };
            assert!(!truncated || page.len() == limit as usize, "a short page must be the last: {page:?}");
            names.extend(page);
            if !truncated {
                return names;
            }
        }
    }
}

#[tokio::test]
async fn world_entries_do_not_admit_a_tenants_user_outside_the_tenant() {
    let test = Tenants::new().await;
    // The first bucket would create the S3 volume.
    test.refuse(TOM, [Op::CreateBucket(create("s3v/first"))]).await;
    let link = |path, source| Op::CreateBucket(om::CreateBucket { source: at(source), ..create(path) });
    let open = |path| [Op::CreateBucket(create(path)), unblock(path), add_acl(path, "world::a")];
    test.run("root", [open("s3v/open"), open("acme/open")].concat()).await;
    test.run("root", [link("acme/out", "s3v/open"), link("s3v/into", "acme/open")]).await;
    let outside = |new: &str| {
        let list = Op::ListBuckets(om::ListBuckets { volume: "s3v".into(), ..Default::default() });
        [info("s3v"), list, Op::CreateBucket(create(new)), info("s3v/open")]
    };
    test.refuse(TOM, outside("s3v/toms")).await;
    test.refuse(TOM, [put("s3v/open", "k"), put("acme/out", "k"), put("s3v/into", "k"), link("s3v/back", "acme/open")])
        .await;
    test.run(TOM, [info("acme"), put("acme/open", "k"), Op::CreateBucket(create("acme/toms"))]).await;
    test.refuse("rival$tom", [info("acme"), info("acme/open")]).await;
    // These names belong to no tenant.
    for (user, new) in [("acme$", "s3v/one"), ("other$tom", "s3v/two")] {
        test.run(user, outside(new)).await;
    }

    test.run("root", [add_acl("s3v/open", "user:acme$tom:rw")]).await;
    test.run(TOM, [put("s3v/open", "named"), put("acme/out", "linked")]).await;
    test.run("root", [Op::CreateBucket(create("s3v/shared")), share("s3v/shared", "arn:aws:iam::acme:user/tom")]).await;
    test.run(TOM, [put("s3v/shared", "k"), share("s3v/shared", TOM)]).await;
    test.refuse("rival$tom", [put("s3v/shared", "k"), put("s3v/open", "other")]).await;

    // The user's own policies limit what a native ACL gives.
    let document = json!({"Statement": {"Effect": "Allow", "Action": "s3:List*", "Resource": "*"}}).to_string();
    let change = om::IdentityChange::AttachPolicy as i32;
    let attach = om::ChangeIdentity { name: TOM.into(), group: false, change, what: "list".into() };
    let policy = om::PutPolicy { name: "list".into(), document: Some(document) };
    test.run("root", [Op::PutPolicy(policy), Op::ChangeIdentity(attach)]).await;
    test.refuse(TOM, [put("s3v/open", "named"), info("s3v/one")]).await;
    test.run(TOM, [info("s3v/open")]).await;
    test.0.check_invariants();
}

#[tokio::test]
async fn the_permissions_of_others_do_not_admit_a_tenants_user_outside_the_tenant() {
    let test = Tenants::new().await;
    let set = |path: &'static str, mode, acl: Option<&'static str>| {
        let extended = acl.map(|acl| (POSIX_ACL.to_owned(), acl.into())).into_iter().collect();
        let (bucket, path, mode) = (at("s3v/files"), path.into(), Some(mode));
        Op::SetAttributes(om::SetAttributes { bucket, path, mode, extended, ..Default::default() })
    };
    let files = om::CreateBucket { layout: "FILE_SYSTEM_OPTIMIZED".into(), ..create("s3v/files") };
    test.run("root", [Op::CreateBucket(files), put("s3v/files", "tmp/a"), put("s3v/files", "home/a")]).await;
    test.run("root", [set("", 0o755, None), set("tmp", 0o1777, None)]).await;
    test.run("root", [set("home", 0o770, Some("user:acme$tom:rwx,group::---"))]).await;
    let everything =
        |key| [info("s3v/files"), status("s3v/files", ""), status("s3v/files", "tmp/a"), put("s3v/files", key)];
    test.run("alice", everything("tmp/alice")).await;
    test.refuse(TOM, everything("tmp/tom")).await;

    test.run("root", [set("", 0o755, Some("user:acme$tom:--x,group::r-x"))]).await;
    test.run(TOM, [put("s3v/files", "home/tom")]).await;
    test.refuse(TOM, [put("s3v/files", "tmp/tom"), status("s3v/files", "tmp/a")]).await;
    test.run("root", [share("s3v/files", TOM)]).await;
    test.run(TOM, everything("tmp/tom")).await;
}

#[tokio::test]
async fn revoking_a_user_ends_her_tokens_and_her_open_connections() {
    let test = Tenants::new().await;
    let issue = || Op::IssueToken(om::IssueToken::default());
    test.run("root", [Op::CreateBucket(create("s3v/shared")), share("s3v/shared", TOM)]).await;
    let mut tokens = Vec::new();
    for user in [TOM, TOM, "rival$tom", "tom"] {
        let Ok(Reply::DelegationToken(token)) = test.call(user, issue()).await else { panic!("{user}") };
        tokens.push(token.identifier);
    }
    test.run(TOM, [put("s3v/shared", "k")]).await;
    test.run("root", [change_tom("acme", TenantUserChange::RevokeUser)]).await;
    test.refuse(TOM, [put("s3v/shared", "k")]).await;
    assert!(test.call(TOM, issue()).await.is_err());
    let (view, now_ms) = (test.0.om.log.view(), test.0.om.now_ms());
    let valid: Vec<_> = tokens.iter().map(|token| delegation::find(&view, token, now_ms).is_ok()).collect();
    assert_eq!(valid, [false, false, true, true]);
    test.0.check_invariants();
}

#[tokio::test]
async fn listings_show_what_info_shows_on_pages_of_any_size() {
    let test = Tenants::new().await;
    let buckets = ["b-acl", "b-alice", "b-hidden", "b-policy", "b-private", "b-world", "b-zzz"];
    for bucket in buckets {
        let user = if bucket == "b-alice" { "alice" } else { "carol" };
        test.run(user, [Op::CreateBucket(create(&format!("s3v/{bucket}")))]).await;
    }
    test.run("carol", [add_acl("s3v/b-acl", "user:alice:r"), share("s3v/b-policy", "alice")]).await;
    test.run("root", [unblock("s3v/b-world"), add_acl("s3v/b-world", "world::r"), add_acl("s3v", "user:acme$tom:l")])
        .await;
    for (user, volume, expected) in [
        ("root", "", &["acme", "rival", "s3v"][..]),
        ("alice", "", &["s3v"]),
        (TOM, "", &["acme"]),
        ("root", "s3v", &buckets),
        ("alice", "s3v", &["b-acl", "b-alice", "b-policy", "b-world"]),
        (TOM, "s3v", &[]),
    ] {
        for limit in 1..=4 {
            assert_eq!(test.list(user, volume, limit).await, expected, "{user} /{volume}, {limit} a page");
        }
        let described = expected.iter().map(|name| info(format!("{volume}/{name}").trim_start_matches('/')));
        test.run(user, described).await;
    }
}
