//! The identity policies that can be attached without being written first, under the names that MinIO uses.
//!
//! The first attachment stores the document as an ordinary policy. A stored policy of the same name therefore always
//! takes precedence, and a change to a document here does not affect the clusters that already use it.

/// As in MinIO, `readonly` and `writeonly` do not list. `readwrite` leaves out the actions that change who has access,
/// that send data elsewhere, or that weaken a lock or the encryption.
const POLICIES: [(&str, &[&str]); 3] = [
    ("readonly", &["GetBucketLocation", "GetObject", "GetObjectVersion"]),
    ("writeonly", &["GetBucketLocation", "PutObject", "AbortMultipartUpload"]),
    (
        "readwrite",
        &[
            "Get*",
            "List*",
            "PutObject",
            "DeleteObject*",
            "RestoreObject",
            "AbortMultipartUpload",
            "PutObjectTagging",
            "PutObjectVersionTagging",
            "PutObjectRetention",
            "CreateBucket",
            "DeleteBucket",
            "TagResource",
            "PutBucketTagging",
            "PutBucketVersioning",
            "PutBucketCORS",
            "PutLifecycleConfiguration",
        ],
    ),
];

/// Returns the document of the built-in policy `readonly`, `writeonly` or `readwrite`.
pub fn built_in_policy(name: &str) -> Option<String> {
    let (_, actions) = POLICIES.iter().find(|(known, _)| *known == name)?;
    let actions: Vec<String> = actions.iter().map(|action| format!("\n    \"s3:{action}\"")).collect();
    let allow = r#""Effect": "Allow", "Resource": "arn:aws:s3:::*""#;
    let actions = actions.join(",");
    Some(format!("{{\"Version\": \"2012-10-17\", \"Statement\": [{{{allow}, \"Action\": [{actions}\n]}}]}}\n"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{AccessRequest, Action, EmptyContext, Policy, Requester, Rules, authorize};

    /// Returns the names of the actions that a built-in policy allows.
    fn allowed(name: &str) -> Vec<&'static str> {
        let policy = Policy::parse_identity_policy(&built_in_policy(name).unwrap()).and_then(Policy::validate_new);
        let policies = [policy.unwrap()];
        let rules = Rules { identity: Some(&policies), ..Rules::default() };
        let is_allowed = |action: &&Action| {
            let requester = Requester::new("bob");
            let request = AccessRequest { requester, action: **action, resource: b"b/k", context: &EmptyContext };
            authorize(&request, &rules).is_allowed()
        };
        Action::ALL.iter().filter(is_allowed).map(|action| action.name()).collect()
    }

    #[test]
    fn each_policy_allows_what_its_name_says_and_administers_nothing() {
        assert_eq!(allowed("readonly"), ["GetBucketLocation", "GetObject", "GetObjectVersion"]);
        assert_eq!(allowed("writeonly"), ["GetBucketLocation", "PutObject", "AbortMultipartUpload"]);
        let all = allowed("readwrite");
        assert!([allowed("readonly"), allowed("writeonly")].concat().iter().all(|action| all.contains(action)));
        let administrative =
            ["Policy", "Acl", "PublicAccess", "Owner", "Replicat", "Logging", "Notification", "Bypass", "Lock", "Hold"];
        for action in all.iter().filter(|action| !action.starts_with("Get")) {
            assert!(!administrative.iter().any(|word| action.contains(word)), "{action}");
        }
        assert_eq!(built_in_policy("consoleAdmin"), None);
    }
}
