//! Compares [`authorize`] with a simple reference implementation, for every combination of action, requester, identity
//! policy, bucket policy, ACL, public access block and ownership, and for random policies.

use std::borrow::Cow;

use proptest::prelude::*;

use crate::acl::{Acl, CannedAcl};
use crate::action::Action;
use crate::authorize::{
    AccessRequest, Bucket, Decision, Object, Ownership, PublicAccessBlock, Reason, Requester, Rules, authorize,
};
use crate::condition::RequestContext;
use crate::condition_key::ConditionKey;
use crate::policy::Policy;

/// Alice owns the bucket `b`. Bob owns the object `b/k` if the ownership setting allows it. Root is an admin.
const USERS: [&str; 5] = ["alice", "bob", "carol", "root", ""];

struct PrefixContext {
    prefix: Option<&'static str>,
}

impl RequestContext for PrefixContext {
    fn values(&self, key: &ConditionKey) -> Vec<Cow<'_, str>> {
        match key {
            ConditionKey::Prefix => self.prefix.iter().map(|prefix| (*prefix).into()).collect(),
            _ => Vec::new(),
        }
    }
}

/// A bucket policy statement and its expected meaning: the users it matches, the actions it matches and whether it
/// allows them.
type BucketPolicyCase = (&'static str, fn(&str) -> bool, fn(&str) -> bool, bool);

const BUCKET_POLICIES: [BucketPolicyCase; 7] = [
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
type IdentityPolicyCase = (&'static str, fn(&str) -> bool, bool);

const IDENTITY_POLICIES: [IdentityPolicyCase; 4] = [
    (r#""Effect": "Allow", "Action": "s3:*", "Resource": "*""#, |_| true, true),
    (
        r#""Effect": "Allow", "Action": "s3:Get*", "Resource": "arn:aws:s3:::b/*""#,
        |action| action.starts_with("Get"),
        true,
    ),
    (r#""Effect": "Deny", "NotAction": "s3:PutObject", "Resource": "*""#, |action| action != "PutObject", false),
    (r#""Effect": "Allow", "Action": "s3:*", "Resource": "arn:aws:s3:::other/*""#, |_| false, true),
];

const CANNED_ACLS: [&str; 4] = ["private", "public-read", "public-read-write", "authenticated-read"];

/// Returns whether a request is allowed, by checking each rule in turn as the AWS documentation describes it.
fn reference_decision(
    user: &str,
    action: &str,
    identity_case: Option<&IdentityPolicyCase>,
    policy: Option<&BucketPolicyCase>,
    bucket_acl: &str,
    object_acl: &str,
    block: PublicAccessBlock,
    ownership: Ownership,
) -> bool {
    let enforced = ownership == Ownership::BucketOwnerEnforced;
    // A user with identity policies owns nothing, because resources belong to the account.
    let admin = user == "root";
    let bucket_owner = user == "alice" && identity_case.is_none() || admin;
    let is_bob_or_admin = user == "bob" && identity_case.is_none() || admin;
    let object_owner = if enforced { bucket_owner } else { is_bob_or_admin };
    let is_object_action =
        ["GetObject", "PutObjectAcl", "PutObjectVersionAcl", "PutObjectTagging", "PutObjectVersionTagging"]
            .iter()
            .any(|prefix| action.starts_with(prefix))
            || action.starts_with("DeleteObject") && action.ends_with("Tagging");
    let exceptions = ["GetObjectVersionForReplication", "GetObjectRetention", "GetObjectLegalHold"];
    let is_object_action = is_object_action && !exceptions.contains(&action);
    let is_initiator = is_bob_or_admin && ["AbortMultipartUpload", "ListMultipartUploadParts"].contains(&action);

    let identity_allows =
        identity_case.filter(|(_, matches_action, _)| matches_action(action)).map(|identity_allows| identity_allows.2);
    if identity_allows == Some(false) {
        return false;
    }
    let matching_policy =
        policy.filter(|(_, matches_user, matches_action, _)| matches_user(user) && matches_action(action));
    let manages_policy = ["GetBucketPolicy", "PutBucketPolicy", "DeleteBucketPolicy"].contains(&action);
    if matching_policy.is_some_and(|case| !case.3) && !(bucket_owner && manages_policy) {
        return false;
    }
    // None of the policies names these actions in full.
    if ["ReplicateObject", "ReplicateDelete"].contains(&action) {
        return admin;
    }
    if identity_allows == Some(true) {
        return true;
    }
    if is_object_action && object_owner || !is_object_action && bucket_owner || is_initiator {
        return true;
    }
    let is_public_policy = policy.is_some_and(|case| case.3 && case.0.contains(r#""Principal": "*""#));
    let owned_by_writer = is_object_action && !enforced;
    if matching_policy.is_some() && !owned_by_writer && !(block.restrict_public && is_public_policy && !bucket_owner) {
        return true;
    }
    if enforced || block.ignore_acls {
        return false;
    }
    let readable = |acl: &str| match acl {
        "public-read" | "public-read-write" => true,
        "authenticated-read" => !user.is_empty(),
        _ => false,
    };
    match action {
        "ListBucket" | "ListBucketVersions" | "ListBucketMultipartUploads" => readable(bucket_acl),
        "PutObject" | "DeleteObject" => bucket_acl == "public-read-write",
        "GetObject" | "GetObjectVersion" => readable(object_acl),
        _ => false,
    }
}

#[test]
fn agrees_with_the_reference_for_all_combinations() {
    let parse = |(statement, ..): &BucketPolicyCase| {
        Policy::parse_bucket_policy(&format!(r#"{{"Statement": {{{statement}}}}}"#), "b").unwrap()
    };
    let policies: Vec<(Option<&BucketPolicyCase>, Option<Policy>)> = std::iter::once((None, None))
        .chain(BUCKET_POLICIES.iter().map(|case| (Some(case), Some(parse(case)))))
        .collect();
    let identities: Vec<(Option<&IdentityPolicyCase>, Option<[Policy; 1]>)> = std::iter::once((None, None))
        .chain(IDENTITY_POLICIES.iter().map(|given| {
            let policy = Policy::parse_identity_policy(&format!(r#"{{"Statement": {{{}}}}}"#, given.0)).unwrap();
            (Some(given), Some([policy]))
        }))
        .collect();
    let canned_acl = |name: &str, owner: &str| CannedAcl::parse(name).unwrap().to_acl(owner, "alice");
    let blocks = [(false, false), (true, false), (false, true)].map(|(ignore_acls, restrict)| PublicAccessBlock {
        ignore_acls,
        restrict_public: restrict,
        ..PublicAccessBlock::default()
    });
    let mut allowed = 0;
    for (bucket_case, policy) in &policies {
        for (bucket_acl_name, object_acl_name) in
            CANNED_ACLS.iter().flat_map(|one| CANNED_ACLS.iter().map(move |other| (*one, *other)))
        {
            let (bucket_acl, object_acl): (Acl, Acl) =
                (canned_acl(bucket_acl_name, "alice"), canned_acl(object_acl_name, "bob"));
            for (block, ownership) in
                blocks.iter().flat_map(|block| Ownership::ALL.map(|ownership| (*block, ownership)))
            {
                let acl = Some(&bucket_acl);
                let bucket = Bucket {
                    owner: "alice",
                    policy: policy.as_ref(),
                    acl,
                    public_access_block: block,
                    ownership,
                    is_cross_account: false,
                };
                // To limit the run time, identity policies are tested only with the same ACL on the bucket and the
                // object.
                let identity_cases = identities
                    .iter()
                    .filter(|(identity_cases, _)| identity_cases.is_none() || bucket_acl_name == object_acl_name);
                for (identity_case, identity) in identity_cases {
                    let rules = Rules {
                        bucket: Some(bucket),
                        object: Some(Object { owner: "bob", acl: Some(&object_acl) }),
                        identity: identity.as_ref().map(<[Policy; 1]>::as_slice),
                        session: None,
                    };
                    for (user, action) in
                        USERS.iter().flat_map(|user| Action::ALL.iter().map(move |action| (*user, *action)))
                    {
                        let requester = Requester { is_admin: user == "root", ..Requester::new(user) };
                        let request = AccessRequest {
                            requester,
                            action,
                            resource: b"b/k",
                            context: &PrefixContext { prefix: None },
                        };
                        let actual = authorize(&request, &rules).is_allowed();
                        let expected = reference_decision(
                            user,
                            action.name(),
                            *identity_case,
                            *bucket_case,
                            bucket_acl_name,
                            object_acl_name,
                            block,
                            ownership,
                        );
                        let (policy, identity_case) =
                            (bucket_case.map(|case| case.0), identity_case.map(|identity_case| identity_case.0));
                        assert_eq!(
                            actual, expected,
                            "`{user}` {action} {identity_case:?} {policy:?} {bucket_acl_name} {object_acl_name} {block:?} {ownership:?}"
                        );
                        allowed += u32::from(actual);
                    }
                }
            }
        }
    }
    assert!(allowed > 10_000);
}

#[test]
fn identity_policy_grants_within_the_account_and_session_policy_only_restricts() {
    let identity = [Policy::parse_identity_policy(
        r#"{"Statement": {"Effect": "Allow", "Action": "s3:Get*", "Resource": "arn:aws:s3:::b/*"}}"#,
    )
    .unwrap()];
    let session =
        Policy::parse_identity_policy(r#"{"Statement": {"Effect": "Allow", "Action": "s3:*Object", "Resource": "*"}}"#)
            .unwrap();
    let bucket = Bucket {
        owner: "alice",
        policy: None,
        acl: None,
        public_access_block: PublicAccessBlock::default(),
        ownership: Ownership::BucketOwnerEnforced,
        is_cross_account: false,
    };
    let (none, with_identity, with_session): (Option<&[Policy]>, _, _) = (None, Some(&identity[..]), Some(&session));
    let (by_identity, by_session) = (Reason::IdentityPolicy, Reason::SessionPolicy);
    for (user, action, identity, session, expected) in [
        ("alice", Action::PutObject, none, None, Decision::Allowed(Reason::Owner)),
        ("alice", Action::PutObject, with_identity, None, Decision::Denied(by_identity)),
        ("alice", Action::GetObjectTagging, with_identity, None, Decision::Allowed(by_identity)),
        ("alice", Action::GetObjectTagging, with_identity, with_session, Decision::Denied(by_session)),
        ("alice", Action::GetObject, with_identity, with_session, Decision::Allowed(by_identity)),
        ("alice", Action::PutObject, none, with_session, Decision::Allowed(Reason::Owner)),
        ("bob", Action::GetObject, with_identity, with_session, Decision::Allowed(by_identity)),
        ("bob", Action::GetObject, none, with_session, Decision::Denied(Reason::ImplicitDeny)),
        // The reason must not be `ImplicitDeny`, which would make the gateway fall back to native ACLs.
        ("bob", Action::GetObjectTagging, none, with_session, Decision::Denied(by_session)),
    ] {
        let requester = Requester::new(user);
        let request = AccessRequest { requester, action, resource: b"b/k", context: &PrefixContext { prefix: None } };
        let rules = Rules { bucket: Some(bucket), object: None, identity, session };
        assert_eq!(authorize(&request, &rules), expected, "{user} {action}");
        let cross_account = Rules { bucket: Some(Bucket { is_cross_account: true, ..bucket }), ..rules };
        let allowed = expected == Decision::Allowed(Reason::Owner);
        assert_eq!(authorize(&request, &cross_account).is_allowed(), allowed, "{user} {action} in another account");
    }
    for (user, allowed) in [("alice", true), ("", false)] {
        let requester = Requester::new(user);
        let request = AccessRequest {
            requester,
            action: Action::CreateBucket,
            resource: b"b",
            context: &PrefixContext { prefix: None },
        };
        assert_eq!(authorize(&request, &Rules::default()).is_allowed(), allowed, "only users may create buckets");
    }
}

/// A generated statement: whether it allows, its users, whether they are negated, its action patterns, whether they are
/// negated, its key patterns and an optional condition on the prefix.
type StatementSpec =
    (bool, Vec<&'static str>, bool, Vec<&'static str>, bool, Vec<&'static str>, Option<(bool, &'static str)>);

fn to_json(spec: &StatementSpec) -> String {
    let (allow, users, not_principal, actions, not_action, keys, prefix) = spec;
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
        if *not_principal { "Not" } else { "" },
        list(users, ""),
        if *not_action { "Not" } else { "" },
        list(actions, "s3:"),
        list(keys, "arn:aws:s3:::b/"),
    )
}

/// Returns whether a statement applies, by following the definition of each element literally.
fn applies(spec: &StatementSpec, user: &str, action: &str, key: &str, request_prefix: Option<&str>) -> bool {
    let (_, users, not_principal, actions, not_action, keys, prefix) = spec;
    let is_match = |pattern: &str, text: &str| match pattern.strip_suffix('*') {
        Some(stem) => text.starts_with(stem),
        None => text == pattern,
    };
    let for_user = users.iter().any(|name| *name == "*" || *name == user) != *not_principal;
    let for_action = actions.iter().any(|pattern| is_match(pattern, action)) != *not_action;
    let for_key = keys.iter().any(|pattern| is_match(pattern, key));
    let condition_matches = prefix.is_none_or(|(equal, expected)| (request_prefix == Some(expected)) == equal);
    for_user && for_action && for_key && condition_matches
}

fn statement_spec() -> impl Strategy<Value = StatementSpec> {
    fn subset(choices: &'static [&'static str]) -> impl Strategy<Value = Vec<&'static str>> {
        proptest::sample::subsequence(choices, 1..=choices.len())
    }
    let prefix = proptest::option::of((any::<bool>(), proptest::sample::select(vec!["x", "y"])));
    let actions = subset(&["GetObject", "PutObject", "Get*", "ListBucket"]);
    let all = (
        any::<bool>(),
        subset(&["bob", "carol", "*"]),
        any::<bool>(),
        actions,
        any::<bool>(),
        subset(&["k", "a/*", "*"]),
        prefix,
    );
    // `Allow` with `NotPrincipal` is invalid, so do not generate it.
    all.prop_map(|(allow, users, not_principal, actions, not_action, keys, prefix)| {
        (allow, users, not_principal && !allow, actions, not_action, keys, prefix)
    })
}

proptest! {
    #[test]
    fn agrees_with_the_reference_for_random_policies(
        statements in proptest::collection::vec(statement_spec(), 1..6),
        user in proptest::sample::select(vec!["bob", "carol", ""]),
        action in proptest::sample::select(vec![Action::GetObject, Action::PutObject, Action::GetObjectAcl, Action::ListBucket]),
        key in proptest::sample::select(vec!["k", "a/b", "c"]),
        prefix in proptest::option::of(proptest::sample::select(vec!["x", "y"])),
    ) {
        let text: Vec<String> = statements.iter().map(to_json).collect();
        let text = format!(r#"{{"Version": "2012-10-17", "Statement": [{}]}}"#, text.join(","));
        let policy = Policy::parse_bucket_policy(&text, "b").unwrap();
        let any_applies = |allow: bool| {
            statements.iter().any(|spec| spec.0 == allow && applies(spec, user, action.name(), key, prefix))
        };
        let bucket = Bucket {
            owner: "alice",
            policy: Some(&policy),
            acl: None,
            public_access_block: PublicAccessBlock::default(),
            ownership: Ownership::BucketOwnerEnforced,
            is_cross_account: false,
        };
        let resource = format!("b/{key}");
        let requester = Requester::new(user);
        let request = AccessRequest { requester, action, resource: resource.as_bytes(), context: &PrefixContext { prefix } };
        let rules = Rules { bucket: Some(bucket), ..Rules::default() };
        prop_assert_eq!(authorize(&request, &rules).is_allowed(), any_applies(true) && !any_applies(false), "{}", text);
    }
}
