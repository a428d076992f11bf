//! Explains a decision. The decision and the matches come from the functions that authorize real requests.

use serde_json::Value;

use crate::authorize::{AccessRequest, Bucket, Decision, PublicAccessBlock, Rules, authorize};

/// The policy that contains a statement.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PolicySource {
    /// The policy with this index in [`Rules::identity`].
    Identity(usize),
    /// The bucket policy.
    Bucket,
}

/// A statement whose principal, action, resource and conditions all match a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MatchedStatement {
    /// The policy that contains the statement.
    pub source: PolicySource,
    /// The statement's position in the policy, from 0.
    pub index: usize,
    /// Whether the statement's effect is `Deny`.
    pub is_deny: bool,
}

/// A decision with its causes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Explanation {
    /// The result of [`authorize`].
    pub decision: Decision,
    /// Whether the request is denied, but would be allowed without the bucket's public access block.
    pub is_blocked: bool,
    /// The matching statements of the identity policies and of the bucket policy.
    pub statements: Vec<MatchedStatement>,
}

/// Decides a request like [`authorize`], and returns the causes.
pub fn explain(request: &AccessRequest<'_>, rules: &Rules<'_>) -> Explanation {
    let decision = authorize(request, rules);
    let unblocked = rules.bucket.map(|bucket| Bucket { public_access_block: PublicAccessBlock::default(), ..bucket });
    let is_blocked = !decision.is_allowed() && authorize(request, &Rules { bucket: unblocked, ..*rules }).is_allowed();
    let identity = rules.identity.unwrap_or_default().iter().enumerate();
    let identity = identity.map(|(index, policy)| (PolicySource::Identity(index), policy));
    let bucket = rules.bucket.and_then(|bucket| bucket.policy).map(|policy| (PolicySource::Bucket, policy));
    let mut statements = Vec::new();
    for (source, policy) in identity.chain(bucket) {
        let matches = policy.matching_statements(request).into_iter();
        statements.extend(matches.map(|(index, is_deny)| MatchedStatement { source, index, is_deny }));
    }
    Explanation { decision, is_blocked, statements }
}

/// Returns the JSON of the statement at `index` in a policy document, or `None` if there is no such statement.
pub fn statement_text(document: &str, index: usize) -> Option<String> {
    let document: Value = serde_json::from_str(document.trim_start_matches('\u{feff}')).ok()?;
    match document.get("Statement")? {
        Value::Array(statements) => statements.get(index),
        single => (index == 0).then_some(single),
    }
    .map(Value::to_string)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Action, BucketAccess, EmptyContext, Policy, Reason, Requester};

    #[test]
    fn the_denies_of_a_policy_keep_their_positions() {
        let deny = r#"{"Action":"s3:PutObject","Effect":"Deny","Resource":"*"}"#;
        let allow = deny.replace("Deny", "Allow");
        for (statements, position) in [(deny.to_owned(), 0), (format!("[{allow}, {deny}, {allow}]"), 1)] {
            let document = crate::denies_of(&format!(r#"{{"Version": "2012-10-17", "Statement": {statements}}}"#));
            assert!(Policy::parse_identity_policy(&document).is_ok(), "{document}");
            assert!(document.contains("2012-10-17") && !document.contains("Allow"), "{document}");
            assert!(statement_text(&document, position).unwrap().contains("s3:PutObject"), "{document}");
        }
        assert!(Policy::parse_identity_policy(&crate::denies_of("{}")).is_err());
    }

    const PUBLIC: &str = r#"{"Statement": [
        {"Effect": "Deny", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::b/secret"},
        {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::b/*"}]}"#;
    const OWN: &str = r#"{"Statement": {"Effect": "Allow", "Action": "s3:Get*", "Resource": "arn:aws:s3:::b/own"}}"#;

    #[test]
    fn reports_matching_statements_and_the_public_access_block() {
        let mut access = BucketAccess::default();
        access.set_policy("b", PUBLIC.as_bytes());
        let identity = [Policy::parse_identity_policy(OWN).unwrap()];
        let rules = Rules { bucket: Some(access.rules("alice")), identity: Some(&identity), ..Rules::default() };
        let (bucket, own) = (PolicySource::Bucket, PolicySource::Identity(0));
        for (resource, decision, is_blocked, matches) in [
            ("b/own", Decision::Allowed(Reason::IdentityPolicy), false, vec![(own, 0, false), (bucket, 1, false)]),
            ("b/other", Decision::Denied(Reason::IdentityPolicy), true, vec![(bucket, 1, false)]),
            ("b/secret", Decision::Denied(Reason::BucketPolicy), false, vec![(bucket, 0, true), (bucket, 1, false)]),
        ] {
            let request = AccessRequest {
                requester: Requester::new("bob"),
                action: Action::GetObject,
                resource: resource.as_bytes(),
                context: &EmptyContext,
            };
            let statements =
                matches.into_iter().map(|(source, index, is_deny)| MatchedStatement { source, index, is_deny });
            let expected = Explanation { decision, is_blocked, statements: statements.collect() };
            assert_eq!(explain(&request, &rules), expected, "{resource}");
        }
    }

    #[test]
    fn finds_a_statement_in_a_list_or_alone() {
        assert!(statement_text(PUBLIC, 0).unwrap().contains("Deny"));
        assert!(statement_text(OWN, 0).unwrap().contains("b/own"));
        assert_eq!([statement_text(PUBLIC, 2), statement_text(OWN, 1), statement_text("x", 0)], [None, None, None]);
    }
}
