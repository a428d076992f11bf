//! Compares [`authorize`] with a simple reference implementation, for every combination of action, requester, identity
//! policy, bucket policy, ACL, public access block and ownership, and for random policies.

use std::borrow::Cow;

use proptest::prelude::*;

use crate::acl::{Acl, Canned};
use crate::action::Action;
use crate::condition::{Facts, Key};
use crate::judge::{Block, Bucket, Decision, Object, Ownership, Question, Reason, Rules, Who, judge};
use crate::policy::Policy;

/// Alice owns the bucket `b`. Bob owns the object `b/k` if the ownership setting allows it. Root is an admin.
const USERS: [&str; 5] = ["alice", "bob", "carol", "root", ""];

struct Request {
    prefix: Option<&'static str>,
}

impl Facts for Request {
    fn values(&self, key: &Key) -> Vec<Cow<'_, str>> {
        match key {
            Key::Prefix => self.prefix.iter().map(|prefix| (*prefix).into()).collect(),
            _ => Vec::new(),
        }
    }
}

/// A bucket policy statement and its expected meaning: the users it matches, the actions it matches and whether it
/// allows them.
type Said = (&'static str, fn(&str) -> bool, fn(&str) -> bool, bool);

const POLICIES: [Said; 7] = [
    (
        r#""Effect": "Allow", "Principal": "*", "Action": "s3:*", "Resource": ["arn:aws:s3:::b", "arn:aws:s3:::b/*"]"#,
        |_| true,
        |_| true,
        true,
    ),
    (
        r#""Effect": "Deny", "Principal": "*", "Action": "*", "Resource": ["arn:aws:s3:::b", "arn:aws:s3:::b/*"]"#,
        |_| true,
        |_| true,
        false,
    ),
    (
        r#""Effect": "Allow", "Principal": {"AWS": "carol"}, "Action": "s3:Get*", "Resource": "arn:aws:s3:::b*""#,
        |user| user == "carol",
        |action| action.starts_with("Get"),
        true,
    ),
    (
        r#""Effect": "Allow", "Principal": {"AWS": "arn:aws:iam::carol:root"}, "NotAction": "s3:*Object*", "Resource": "*""#,
        |user| user == "carol",
        |action| !action.contains("Object"),
        true,
    ),
    (
        r#""Effect": "Deny", "NotPrincipal": {"AWS": ["alice", "root"]}, "Action": "s3:PutObject", "Resource": "arn:aws:s3:::b/*""#,
        |user| user != "alice" && user != "root",
        |action| action == "PutObject",
        false,
    ),
    (
        r#""Effect": "Allow", "Principal": "*", "Action": "s3:*", "Resource": "arn:aws:s3:::b/other""#,
        |_| false,
        |_| false,
        true,
    ),
    (
        r#""Effect": "Allow", "Principal": "*", "Action": "s3:*", "Condition": {"StringEquals": {"s3:prefix": "x"}}, "Resource": "*""#,
        |_| false,
        |_| false,
        true,
    ),
];

/// An identity policy statement and its expected meaning: the actions it matches and whether it allows them.
type Given = (&'static str, fn(&str) -> bool, bool);

const GIVEN: [Given; 4] = [
    (r#""Effect": "Allow", "Action": "s3:*", "Resource": "*""#, |_| true, true),
    (
        r#""Effect": "Allow", "Action": "s3:Get*", "Resource": "arn:aws:s3:::b/*""#,
        |action| action.starts_with("Get"),
        true,
    ),
    (r#""Effect": "Deny", "NotAction": "s3:PutObject", "Resource": "*""#, |action| action != "PutObject", false),
    (r#""Effect": "Allow", "Action": "s3:*", "Resource": "arn:aws:s3:::other/*""#, |_| false, true),
];

const LISTS: [&str; 4] = ["private", "public-read", "public-read-write", "authenticated-read"];

/// Returns whether a request is allowed, by checking each rule in turn as the AWS documentation describes it.
fn slowly(
    user: &str,
    action: &str,
    given: Option<&Given>,
    policy: Option<&Said>,
    bucket_list: &str,
    object_list: &str,
    block: Block,
    ownership: Ownership,
) -> bool {
    let enforced = ownership == Ownership::BucketOwnerEnforced;
    // A user with identity policies owns nothing, because resources belong to the account.
    let admin = user == "root";
    let bucket_owner = user == "alice" && given.is_none() || admin;
    let of_bob = user == "bob" && given.is_none() || admin;
    let object_owner = if enforced { bucket_owner } else { of_bob };
    let about_object =
        ["GetObject", "PutObjectAcl", "PutObjectVersionAcl", "PutObjectTagging", "PutObjectVersionTagging"]
            .iter()
            .any(|begin| action.starts_with(begin))
            || action.starts_with("DeleteObject") && action.ends_with("Tagging");
    let others = ["GetObjectVersionForReplication", "GetObjectRetention", "GetObjectLegalHold"];
    let about_object = about_object && !others.contains(&action);
    let began_upload = of_bob && ["AbortMultipartUpload", "ListMultipartUploadParts"].contains(&action);

    let given = given.filter(|(_, what, _)| what(action)).map(|given| given.2);
    if given == Some(false) {
        return false;
    }
    let spoken = policy.filter(|(_, whom, what, _)| whom(user) && what(action));
    let policy_of_policy = ["GetBucketPolicy", "PutBucketPolicy", "DeleteBucketPolicy"].contains(&action);
    if spoken.is_some_and(|said| !said.3) && !(bucket_owner && policy_of_policy) {
        return false;
    }
    if given == Some(true) {
        return true;
    }
    if about_object && object_owner || !about_object && bucket_owner || began_upload {
        return true;
    }
    let is_public_policy = policy.is_some_and(|said| said.3 && said.0.contains(r#""Principal": "*""#));
    let others_object = about_object && !enforced;
    if spoken.is_some() && !others_object && !(block.restrict && is_public_policy && !bucket_owner) {
        return true;
    }
    if enforced || block.ignore_acls {
        return false;
    }
    let readable = |list: &str| match list {
        "public-read" | "public-read-write" => true,
        "authenticated-read" => !user.is_empty(),
        _ => false,
    };
    match action {
        "ListBucket" | "ListBucketVersions" | "ListBucketMultipartUploads" => readable(bucket_list),
        "PutObject" | "DeleteObject" => bucket_list == "public-read-write",
        "GetObject" | "GetObjectVersion" => readable(object_list),
        _ => false,
    }
}

#[test]
fn every_action_for_everybody_under_every_rule() {
    let parse =
        |(statement, ..): &Said| Policy::of_bucket(&format!(r#"{{"Statement": {{{statement}}}}}"#), "b").unwrap();
    let policies: Vec<(Option<&Said>, Option<Policy>)> =
        std::iter::once((None, None)).chain(POLICIES.iter().map(|said| (Some(said), Some(parse(said))))).collect();
    let given: Vec<(Option<&Given>, Option<[Policy; 1]>)> = std::iter::once((None, None))
        .chain(GIVEN.iter().map(|given| {
            let policy = Policy::of_identity(&format!(r#"{{"Statement": {{{}}}}}"#, given.0)).unwrap();
            (Some(given), Some([policy]))
        }))
        .collect();
    let list = |name: &str, owner: &str| Canned::parse(name).unwrap().of(owner, "alice");
    let blocks = [(false, false), (true, false), (false, true)].map(|(ignore_acls, restrict)| Block {
        ignore_acls,
        restrict,
        ..Block::default()
    });
    let mut allowed = 0;
    for (said, policy) in &policies {
        for (bucket_list, object_list) in LISTS.iter().flat_map(|one| LISTS.iter().map(move |other| (*one, *other))) {
            let (of_bucket, of_object): (Acl, Acl) = (list(bucket_list, "alice"), list(object_list, "bob"));
            for (block, ownership) in
                blocks.iter().flat_map(|block| Ownership::ALL.map(|ownership| (*block, ownership)))
            {
                let acl = Some(&of_bucket);
                let bucket =
                    Bucket { owner: "alice", policy: policy.as_ref(), acl, block, ownership, is_foreign: false };
                // To limit the run time, identity policies are tested only with the same ACL on the bucket and the
                // object.
                let given = given.iter().filter(|(given, _)| given.is_none() || bucket_list == object_list);
                for (given, identity) in given {
                    let rules = Rules {
                        bucket: Some(bucket),
                        object: Some(Object { owner: "bob", acl: Some(&of_object) }),
                        identity: identity.as_ref().map(<[Policy; 1]>::as_slice),
                        session: None,
                    };
                    for (user, action) in
                        USERS.iter().flat_map(|user| Action::ALL.iter().map(move |action| (*user, *action)))
                    {
                        let who = Who { user, is_admin: user == "root" };
                        let question = Question { who, action, resource: b"b/k", facts: &Request { prefix: None } };
                        let got = judge(&question, &rules).is_allowed();
                        let expected =
                            slowly(user, action.name(), *given, *said, bucket_list, object_list, block, ownership);
                        let (policy, given) = (said.map(|said| said.0), given.map(|given| given.0));
                        assert_eq!(
                            got, expected,
                            "`{user}` {action} {given:?} {policy:?} {bucket_list} {object_list} {block:?} {ownership:?}"
                        );
                        allowed += u32::from(got);
                    }
                }
            }
        }
    }
    assert!(allowed > 10_000);
}

#[test]
fn what_a_user_was_given_opens_their_account_and_a_session_only_takes() {
    let identity = [Policy::of_identity(
        r#"{"Statement": {"Effect": "Allow", "Action": "s3:Get*", "Resource": "arn:aws:s3:::b/*"}}"#,
    )
    .unwrap()];
    let session =
        Policy::of_identity(r#"{"Statement": {"Effect": "Allow", "Action": "s3:*Object", "Resource": "*"}}"#).unwrap();
    let bucket = Bucket {
        owner: "alice",
        policy: None,
        acl: None,
        block: Block::default(),
        ownership: Ownership::BucketOwnerEnforced,
        is_foreign: false,
    };
    let (none, given, one): (Option<&[Policy]>, _, _) = (None, Some(&identity[..]), Some(&session));
    let (by_identity, by_session) = (Reason::IdentityPolicy, Reason::SessionPolicy);
    for (user, action, identity, session, expected) in [
        ("alice", Action::PutObject, none, None, Decision::Allowed(Reason::Owner)),
        ("alice", Action::PutObject, given, None, Decision::Denied(by_identity)),
        ("alice", Action::GetObjectTagging, given, None, Decision::Allowed(by_identity)),
        ("alice", Action::GetObjectTagging, given, one, Decision::Denied(by_session)),
        ("alice", Action::GetObject, given, one, Decision::Allowed(by_identity)),
        ("alice", Action::PutObject, none, one, Decision::Allowed(Reason::Owner)),
        ("bob", Action::GetObject, given, one, Decision::Allowed(by_identity)),
        ("bob", Action::GetObject, none, one, Decision::Denied(Reason::NothingGiven)),
        // The reason must not be `ImplicitDeny`, which would make the gateway fall back to native ACLs.
        ("bob", Action::GetObjectTagging, none, one, Decision::Denied(by_session)),
    ] {
        let who = Who { user, is_admin: false };
        let question = Question { who, action, resource: b"b/k", facts: &Request { prefix: None } };
        let rules = Rules { bucket: Some(bucket), object: None, identity, session };
        assert_eq!(judge(&question, &rules), expected, "{user} {action}");
        let foreign = Rules { bucket: Some(Bucket { is_foreign: true, ..bucket }), ..rules };
        let allowed = expected == Decision::Allowed(Reason::Owner);
        assert_eq!(judge(&question, &foreign).is_allowed(), allowed, "{user} {action} in another account");
    }
    for (user, allowed) in [("alice", true), ("", false)] {
        let who = Who { user, is_admin: false };
        let question = Question { who, action: Action::CreateBucket, resource: b"b", facts: &Request { prefix: None } };
        assert_eq!(judge(&question, &Rules::default()).is_allowed(), allowed, "only users may create buckets");
    }
}

/// A generated statement: whether it allows, its users, whether they are negated, its action patterns, whether they are
/// negated, its key patterns and an optional condition on the prefix.
type Made = (bool, Vec<&'static str>, bool, Vec<&'static str>, bool, Vec<&'static str>, Option<(bool, &'static str)>);

fn json(made: &Made) -> String {
    let (allow, users, but_users, actions, but_actions, keys, prefix) = made;
    let list = |names: &[&str], before: &str| {
        let names: Vec<String> = names.iter().map(|name| format!("\"{before}{name}\"")).collect();
        format!("[{}]", names.join(","))
    };
    let condition = prefix.map_or(String::new(), |(equal, prefix)| {
        let operator = if equal { "StringEquals" } else { "StringNotEquals" };
        format!(r#", "Condition": {{"{operator}": {{"s3:prefix": "{prefix}"}}}}"#)
    });
    format!(
        r#"{{"Effect": "{}", "{}Principal": {{"AWS": {}}}, "{}Action": {}, "Resource": {}{condition}}}"#,
        if *allow { "Allow" } else { "Deny" },
        if *but_users { "Not" } else { "" },
        list(users, ""),
        if *but_actions { "Not" } else { "" },
        list(actions, "s3:"),
        list(keys, "arn:aws:s3:::b/"),
    )
}

/// Returns whether a statement applies, by following the definition of each element literally.
fn applies(made: &Made, user: &str, action: &str, key: &str, said: Option<&str>) -> bool {
    let (_, users, but_users, actions, but_actions, keys, prefix) = made;
    let begins = |pattern: &str, text: &str| match pattern.strip_suffix('*') {
        Some(begin) => text.starts_with(begin),
        None => text == pattern,
    };
    let for_user = users.iter().any(|name| *name == "*" || *name == user) != *but_users;
    let for_action = actions.iter().any(|pattern| begins(pattern, action)) != *but_actions;
    let for_key = keys.iter().any(|pattern| begins(pattern, key));
    let holds = prefix.is_none_or(|(equal, wanted)| (said == Some(wanted)) == equal);
    for_user && for_action && for_key && holds
}

fn made() -> impl Strategy<Value = Made> {
    fn some(of: &'static [&'static str]) -> impl Strategy<Value = Vec<&'static str>> {
        proptest::sample::subsequence(of, 1..=of.len())
    }
    let prefix = proptest::option::of((any::<bool>(), proptest::sample::select(vec!["x", "y"])));
    let actions = some(&["GetObject", "PutObject", "Get*", "ListBucket"]);
    let all = (
        any::<bool>(),
        some(&["bob", "carol", "*"]),
        any::<bool>(),
        actions,
        any::<bool>(),
        some(&["k", "a/*", "*"]),
        prefix,
    );
    // `Allow` with `NotPrincipal` is invalid, so do not generate it.
    all.prop_map(|(allow, users, but, actions, but_actions, keys, prefix)| {
        (allow, users, but && !allow, actions, but_actions, keys, prefix)
    })
}

proptest! {
    #[test]
    fn policies_made_by_chance(
        statements in proptest::collection::vec(made(), 1..6),
        user in proptest::sample::select(vec!["bob", "carol", ""]),
        action in proptest::sample::select(vec![Action::GetObject, Action::PutObject, Action::GetObjectAcl, Action::ListBucket]),
        key in proptest::sample::select(vec!["k", "a/b", "c"]),
        prefix in proptest::option::of(proptest::sample::select(vec!["x", "y"])),
    ) {
        let text: Vec<String> = statements.iter().map(json).collect();
        let text = format!(r#"{{"Version": "2012-10-17", "Statement": [{}]}}"#, text.join(","));
        let policy = Policy::of_bucket(&text, "b").unwrap();
        let spoken = |allow: bool| {
            statements.iter().any(|made| made.0 == allow && applies(made, user, action.name(), key, prefix))
        };
        let bucket = Bucket {
            owner: "alice",
            policy: Some(&policy),
            acl: None,
            block: Block::default(),
            ownership: Ownership::BucketOwnerEnforced,
            is_foreign: false,
        };
        let resource = format!("b/{key}");
        let who = Who { user, is_admin: false };
        let question = Question { who, action, resource: resource.as_bytes(), facts: &Request { prefix } };
        let rules = Rules { bucket: Some(bucket), ..Rules::default() };
        prop_assert_eq!(judge(&question, &rules).is_allowed(), spoken(true) && !spoken(false), "{}", text);
    }
}
