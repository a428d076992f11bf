//! Tests that a tenant's users have one identity in the tenant and stay inside it, and that listings hide other users.

use ozone_common::ErrorCode;
use ozone_common::config::TimeSpan;
use ozone_common::name::POSIX_ACL;
use ozone_kvstore::Batch;
use ozone_proto::om::v1::{self as om, OmRequest, TenantUserChange, om_request::Op, om_response::Op as Reply};
use serde_json::json;

use super::service_test::{ServiceFixture, client, gateway, setup};
use crate::core::identity::delegation;
use crate::log::Log;
use crate::tables::{bucket, encode, meta};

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

fn link(path: &str, source: &str) -> Op {
    Op::CreateBucket(om::CreateBucket { source: at(source), ..create(path) })
}

fn set_mode(path: &str, key: &'static str, mode: u32, acl: Option<&'static str>) -> Op {
    let extended = acl.map(|acl| (POSIX_ACL.to_owned(), acl.into())).into_iter().collect();
    let (bucket, path, mode) = (at(path), key.into(), Some(mode));
    Op::SetAttributes(om::SetAttributes { bucket, path, mode, extended, ..Default::default() })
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

fn assign(tenant: &str, user: &str) -> Op {
    let (tenant, user, change) = (tenant.into(), user.into(), TenantUserChange::AssignUser as i32);
    Op::ChangeTenantUser(om::ChangeTenantUser { tenant, user, change, ..Default::default() })
}

fn suspend(user: &str) -> Op {
    Op::ChangeUser(om::ChangeUser { user: user.into(), change: om::UserChange::SuspendUser as i32 })
}

fn join(group: &str, user: &str) -> Op {
    let change = om::IdentityChange::AddUser as i32;
    Op::ChangeIdentity(om::ChangeIdentity { name: group.into(), group: true, change, what: user.into() })
}

fn policy(effect: &str, action: &str) -> String {
    json!({"Statement": {"Effect": effect, "Action": action, "Resource": "*"}}).to_string()
}

/// Attaches a policy with one statement to a user.
fn attach(user: &str, effect: &str, action: &str) -> Vec<Op> {
    let (name, change) =
        (format!("{effect}{action}").replace([':', '*'], "-"), om::IdentityChange::AttachPolicy as i32);
    let attach = om::ChangeIdentity { name: user.into(), group: false, change, what: name.clone() };
    vec![Op::PutPolicy(om::PutPolicy { name, document: Some(policy(effect, action)) }), Op::ChangeIdentity(attach)]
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
        let this = Self(setup(1000, |config| {
            (config.acl_enabled, config.os_groups, config.trash_interval) = (Some(true), false, TimeSpan::secs(60));
        }));
        for tenant in ["acme", "rival"] {
            let create = om::CreateVolume { volume: tenant.into(), tenant: true, ..Default::default() };
            let same = om::ChangeUser { user: format!("{tenant}$tom"), change: om::UserChange::ResumeUser as i32 };
            this.run(
                "root",
                [Op::CreateVolume(create), Op::ChangeUser(same), change_tom(tenant, TenantUserChange::AssignUser)],
            )
            .await;
        }
        this
    }

    async fn call(&self, user: &str, op: Op) -> Result<Reply, ErrorCode> {
        let request = OmRequest { op: Some(op), ..Default::default() };
        self.0.call_as(client(1, user), self.0.sequence(), user, request).await.map_err(|error| error.code)
    }

    /// Sends a call that an S3 gateway has allowed.
    async fn over_s3(&self, user: &str, op: Op) -> Result<Reply, ErrorCode> {
        let request = OmRequest { op: Some(op), judged: true, ..Default::default() };
        self.0.call_as(gateway(), self.0.sequence(), user, request).await.map_err(|error| error.code)
    }

    async fn owner(&self, user: &str, status: Op) -> String {
        let Reply::KeyFound(found) = self.call(user, status).await.unwrap() else { panic!() };
        found.info.unwrap().owner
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
async fn a_user_with_policies_lists_the_usable_buckets_unless_denied() {
    let test = Tenants::new().await;
    let buckets = ["s3v/private", "s3v/shared"].map(|path| Op::CreateBucket(create(path)));
    test.run(
        "root",
        [&buckets[..], &[share("s3v/shared", "bob")], &attach("bob", "Allow", "s3:CreateBucket")].concat(),
    )
    .await;
    assert_eq!(test.list("bob", "s3v", 1).await, ["shared"]);
    test.run("root", attach("bob", "Allow", "s3:GetObject")).await;
    assert_eq!(test.list("bob", "s3v", 1).await, ["private", "shared"]);
    test.run("root", attach("bob", "Deny", "s3:ListAllMyBuckets")).await;
    test.refuse("bob", [Op::ListBuckets(om::ListBuckets { volume: "s3v".into(), ..Default::default() })]).await;
}

#[tokio::test]
async fn world_entries_do_not_admit_a_tenants_user_outside_the_tenant() {
    let test = Tenants::new().await;
    // The first bucket would create the S3 volume.
    test.refuse(TOM, [Op::CreateBucket(create("s3v/first"))]).await;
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
    test.run("root", attach(TOM, "Allow", "s3:List*")).await;
    test.refuse(TOM, [put("s3v/open", "named"), info("s3v/one")]).await;
    test.run(TOM, [info("s3v/open")]).await;
    test.0.check_invariants();
}

#[tokio::test]
async fn the_permissions_of_others_do_not_admit_a_tenants_user_outside_the_tenant() {
    let test = Tenants::new().await;
    let set = |key, mode, acl| set_mode("s3v/files", key, mode, acl);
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
    // Neither does a restore into a bucket of the tenant.
    let own = om::CreateBucket { layout: "FILE_SYSTEM_OPTIMIZED".into(), owner: TOM.into(), ..create("acme/own") };
    let snapshot = om::CreateSnapshot { bucket: at("s3v/files"), name: "s".into() };
    test.run("root", [Op::CreateBucket(own), Op::CreateSnapshot(snapshot)]).await;
    let restore = |path: &'static str| {
        let paths = vec![om::RestorePath { path: path.into(), ..Default::default() }];
        let request = om::StartRestore { bucket: at("acme/own"), snapshot: "s".into(), paths, ..Default::default() };
        Op::StartRestore(request.with_other_bucket(at("s3v/files").unwrap()))
    };
    test.refuse(TOM, [restore("tmp/a")]).await;
    test.run("root", [share("s3v/files", TOM)]).await;
    test.run(TOM, everything("tmp/tom").into_iter().chain([restore("tmp/a")])).await;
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
    let (view, now_ms) = (test.0.om.shared.log.view(), test.0.om.shared.now_ms());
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

#[tokio::test]
async fn a_tenants_user_owns_the_same_entries_under_both_names() {
    let test = Tenants::new().await;
    for (creator, other, path) in
        [(TOM, "tom", "acme/one"), ("tom", TOM, "acme/two"), ("tom", "rival$tom", "rival/one")]
    {
        let files = om::CreateBucket { layout: "FILE_SYSTEM_OPTIMIZED".into(), ..create(path) };
        let private = |key| set_mode(path, key, 0o700, None);
        test.run(creator, [Op::CreateBucket(files), private(""), put(path, "d/a"), private("d"), private("d/a")]).await;
        assert_eq!(test.owner(other, status(path, "d/a")).await, "tom");
        let rename = om::RenameKey { bucket: at(path), from: "d/a".into(), to: "d/b".into(), ..Default::default() };
        let trash = |key: &'static str| {
            Op::DeletePath(om::DeletePath { bucket: at(path), path: key.into(), to_trash: true, ..Default::default() })
        };
        test.run(other, [put(path, "d/a"), Op::RenameKey(rename), trash("d/b"), put(path, "d/c")]).await;
        test.run(creator, [trash("d/c"), status(path, ".Trash/tom/Current/d")]).await;
    }
    assert_eq!(test.list("tom", "", 9).await, ["acme", "rival"]);
    assert_eq!(test.list("tom", "acme", 9).await, ["one", "two"]);
    test.refuse("rival$tom", [status("acme/one", "d")]).await;

    // Owners, ACL entries, groups and principals match under either name.
    test.run("root", [join("devs", TOM), assign("acme", "eve")]).await;
    let owned = |path, owner: &str| Op::CreateBucket(om::CreateBucket { owner: owner.into(), ..create(path) });
    let mut paths = vec!["acme/legacy".to_owned()];
    test.run("root", [owned("acme/legacy", TOM)]).await;
    for (index, grantee) in ["user:tom:a", "user:acme$tom:a", "group:devs:a", "tom", TOM].into_iter().enumerate() {
        let path = format!("acme/shared-{index}");
        let grant = if grantee.contains(':') { add_acl(&path, grantee) } else { share(&path, grantee) };
        test.run("root", [Op::CreateBucket(create(&path)), grant]).await;
        paths.push(path);
    }
    for path in &paths {
        test.run("tom", [put(path, "a")]).await;
        test.run(TOM, [put(path, "b")]).await;
        for stranger in ["eve", "acme$eve", "rival$tom", "acme$rival$tom", "oidc:tom"] {
            test.refuse(stranger, [put(path, "c")]).await;
        }
    }
    // A POSIX ACL shares a directory, in which the writer owns her files.
    let acl = Some("user:eve:rwx,group::---");
    test.run(TOM, [set_mode("acme/one", "", 0o770, acl)]).await;
    test.run("acme$eve", [put("acme/one", "hers")]).await;
    assert_eq!(test.owner("eve", status("acme/one", "hers")).await, "eve");

    // S3's `ListBuckets` shows what is shared under either name too.
    let list = om::ListBuckets { volume: "acme".into(), owner: TOM.into(), ..Default::default() };
    let Ok(Reply::Buckets(page)) = test.over_s3(TOM, Op::ListBuckets(list)).await else { panic!() };
    let names = Vec::from_iter(page.buckets.into_iter().map(|bucket| bucket.address.unwrap().bucket));
    assert_eq!(names.join(" "), "legacy one shared-0 shared-1 shared-2 shared-3 shared-4 two");
    test.0.check_invariants();
}

#[tokio::test]
async fn an_assigned_name_gains_nothing_outside_the_tenants_buckets() {
    let test = Tenants::new().await;
    let give = |volume: &str| {
        Op::UpdateVolume(om::UpdateVolume { volume: volume.into(), owner: Some("tom".into()), ..Default::default() })
    };
    test.run("root", [give("acme"), add_acl("acme", "user:tom:a"), assign("acme", "root")]).await;
    test.run("root", [Op::CreateBucket(create("acme/roots"))]).await;
    let outside = [Op::CreateBucket(create("s3v/toms")), link("acme/out", "s3v/toms"), put("acme/out", "k")];
    test.run("tom", outside).await;
    test.run("tom", [Op::CreateBucket(create("rival/toms")), put("acme/roots", "k")]).await;

    let secret = |user: &str| Op::GetSecret(om::GetSecret { user: user.into(), ..Default::default() });
    let cancel = Op::CancelUserTokens(om::CancelUserTokens { user: "tom".into() });
    test.refuse(TOM, [give("acme"), add_acl("acme", "user:eve:a"), put("acme/roots", "k"), secret("tom"), cancel])
        .await;
    test.refuse(TOM, [put("s3v/toms", "k"), put("rival/toms", "k"), put("acme/out", "k"), status("acme/out", "k")])
        .await;
    test.refuse(TOM, [info("acme/out"), change_tom("rival", TenantUserChange::GetTenantSecret)]).await;
    let volume = Op::CreateVolume(om::CreateVolume { volume: "new".into(), ..Default::default() });
    test.refuse("acme$root", [volume, give("acme"), secret("root"), put("s3v/toms", "k"), assign("acme", "eve")]).await;

    // Nor does the assignment take anything from the name outside the tenant, or from an admin.
    test.run("root", [attach(TOM, "Deny", "s3:*"), attach("acme$root", "Deny", "s3:*")].concat()).await;
    test.run("root", [suspend(TOM), suspend("acme$root"), put("acme/roots", "k")]).await;
    test.run("tom", [put("s3v/toms", "k"), put("rival/toms", "k"), put("acme/out", "k")]).await;
    let origin = om::CallOrigin { session_policy: policy("Allow", "s3:*"), ..Default::default() };
    test.run("root", [add_acl("acme", "user:root:r")]).await;
    let request = OmRequest { op: Some(put("acme/roots", "k")), origin: Some(origin), ..Default::default() };
    test.0.call_as(gateway(), test.0.sequence(), "root", request).await.unwrap();
}

#[tokio::test]
async fn restrictions_of_a_tenants_user_bind_both_names() {
    let revoke = change_tom("acme", TenantUserChange::RevokeUser);
    // The changes, and whether `tom` and `acme$tom` may then write.
    for (changes, expected) in [
        (vec![], [true, true]),
        (attach(TOM, "Allow", "s3:PutObject"), [true, true]),
        (attach(TOM, "Allow", "s3:GetObject"), [false, false]),
        ([attach(TOM, "Allow", "s3:*"), attach(TOM, "Deny", "s3:PutObject")].concat(), [false, false]),
        ([attach(TOM, "Allow", "s3:GetObject"), attach("tom", "Allow", "s3:*")].concat(), [false, false]),
        (attach("tom", "Allow", "s3:GetObject"), [true, true]),
        (attach("tom", "Deny", "s3:PutObject"), [false, true]),
        (vec![suspend(TOM)], [false, false]),
        (vec![revoke], [false, false]),
    ] {
        let test = Tenants::new().await;
        test.run(TOM, [Op::CreateBucket(create("acme/data")), link("acme/inner", "acme/data")]).await;
        test.run("tom", [link("s3v/into", "acme/data"), put("s3v/into", "k")]).await;
        test.run("root", changes.clone()).await;
        for (user, is_allowed) in ["tom", TOM].into_iter().zip(expected) {
            let expected = (!is_allowed).then_some(ErrorCode::PermissionDenied);
            for path in ["acme/data", "acme/inner", "s3v/into"] {
                assert_eq!(test.call(user, put(path, "k")).await.err(), expected, "{user} {path}: {changes:?}");
            }
        }
        // A gateway that allows a request by `tom`'s own key has not seen the rules of `acme$tom`.
        assert_eq!(test.over_s3("tom", put("s3v/into", "k")).await.is_ok(), expected[0], "{changes:?}");
    }
}

#[tokio::test]
async fn a_suspension_ends_the_role_under_both_names() {
    let test = Tenants::new().await;
    test.run("root", [change_tom("acme", TenantUserChange::AssignAdmin), Op::CreateBucket(create("acme/roots"))]).await;
    test.run("tom", [assign("acme", "eve"), put("acme/roots", "k")]).await;
    test.run("root", [suspend(TOM)]).await;
    let secret = change_tom("acme", TenantUserChange::GetTenantSecret);
    test.refuse("tom", [assign("acme", "mallory"), secret, put("acme/roots", "k"), info("acme")]).await;
    assert_eq!(test.list("tom", "", 9).await, ["rival"]);
}

#[tokio::test]
async fn an_upgraded_cluster_keeps_two_users_until_an_admin_accepts_the_change() {
    let test = Tenants::new().await;
    let mut batch = Batch::default();
    meta::put(&mut batch, meta::GlobalCounter::StrictAccess, 0);
    test.0.om.shared.log.store.write(&batch).unwrap();
    test.run(TOM, [Op::CreateBucket(create("acme/data")), put("acme/data", "k")]).await;
    assert_eq!(test.owner(TOM, status("acme/data", "k")).await, TOM);
    test.refuse("tom", [info("acme"), put("acme/data", "k")]).await;
    test.run("root", [Op::EnableStrictAccess(om::EnableStrictAccess {})]).await;
    test.run("tom", [put("acme/data", "k"), add_acl("acme/data", "user:eve:r")]).await;
    test.run(TOM, [put("acme/data", "k")]).await;
}

#[tokio::test]
async fn a_request_is_refused_if_its_bucket_entered_or_left_the_tenant() {
    let test = Tenants::new().await;
    test.run("tom", [Op::CreateBucket(create("acme/data")), Op::CreateBucket(create("s3v/data"))]).await;
    test.run("root", [add_acl("acme", "user:tom:r")]).await;
    for (user, before, after) in [(TOM, "acme/data", "s3v"), ("tom", "s3v/data", "acme")] {
        test.run("root", [link("acme/link", before)]).await;
        test.run(user, [put("acme/link", "k")]).await;
        // The link changes behind the service's cache, as it does for a request in flight.
        let mut row = bucket::get(&test.0.om.shared.log.view(), "acme", "link").unwrap().unwrap();
        row.link.as_mut().unwrap().volume = after.into();
        let mut batch = Batch::default();
        batch.put(bucket::TABLE, bucket::key("acme", "link"), encode(&row));
        test.0.om.shared.log.store.write(&batch).unwrap();
        test.refuse(user, [put("acme/link", "k")]).await;
        test.run("root", [Op::DeleteBucket(om::DeleteBucket { address: at("acme/link") })]).await;
    }
}
