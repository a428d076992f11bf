//! Validates policy documents and compiles them into statements that are fast to evaluate.

use crate::action::{Action, Actions};
use crate::condition::{Condition, Facts};
use crate::document::{self, Document, Effect, Many, Scalar};
use crate::glob::{Case, Pattern, Syntax, matches};
use crate::principal::Principals;

/// LIMIT: Maximum size of a policy document in bytes. S3 allows 20 KB.
pub const POLICY_LENGTH_MAX: usize = 20 << 10;

/// An error that describes why a policy document is invalid.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct Malformed(String);

impl Malformed {
    pub(crate) fn new(message: impl Into<String>) -> Self {
        Self(message.into())
    }
}

#[derive(Clone, PartialEq, Debug)]
enum Resources {
    Named(Vec<Pattern>),
    AllBut(Vec<Pattern>),
}

#[derive(Clone, PartialEq, Debug)]
struct Statement {
    effect: Effect,
    /// `None` in an identity policy, which applies to the identity that it is attached to.
    principals: Option<Principals>,
    /// Whether the statement uses `NotPrincipal`, and so applies to everyone except `principals`.
    but_principals: bool,
    actions: Actions,
    resources: Resources,
    conditions: Vec<Condition>,
}

/// The result of evaluating one policy for a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Says {
    /// No statement applies, which is an implicit deny.
    Nothing,
    Allow,
    Deny,
}

/// A validated bucket, identity or session policy.
#[derive(Clone, PartialEq, Debug)]
pub struct Policy {
    statements: Vec<Statement>,
    is_public: bool,
    needs_existing_tags: bool,
}

impl Policy {
    /// Parses a bucket policy.
    ///
    /// # Errors
    /// Fails if the document is too long, is invalid or names a resource outside `bucket`.
    pub fn of_bucket(text: &str, bucket: &str) -> Result<Self, Malformed> {
        Self::read(text, Some(bucket))
    }

    /// Parses an identity or session policy.
    ///
    /// # Errors
    /// Fails if the document is too long or invalid.
    pub fn of_identity(text: &str) -> Result<Self, Malformed> {
        Self::read(text, None)
    }

    fn read(text: &str, bucket: Option<&str>) -> Result<Self, Malformed> {
        if text.len() > POLICY_LENGTH_MAX {
            let message = format!("a policy of {} bytes exceeds the maximum of {POLICY_LENGTH_MAX}", text.len());
            return Err(Malformed::new(message));
        }
        let document: Document =
            serde_json::from_str(text).map_err(|error| Malformed::new(format!("invalid policy: {error}")))?;
        let variables = match document.version.as_deref() {
            None | Some("2008-10-17") => false,
            Some("2012-10-17") => true,
            Some(other) => return Err(Malformed::new(format!("unknown policy version `{other}`"))),
        };
        let statements = document.statement.0.into_iter().map(|one| Statement::read(one, bucket, variables));
        let statements = statements.collect::<Result<Vec<_>, _>>()?;
        if statements.is_empty() {
            return Err(Malformed::new("a policy must contain at least one statement"));
        }
        Ok(Self {
            is_public: statements.iter().any(Statement::is_public),
            needs_existing_tags: statements
                .iter()
                .any(|statement| statement.conditions.iter().any(Condition::is_about_existing_tags)),
            statements,
        })
    }

    /// Returns whether the policy grants any access to the public (S3 User Guide, "The meaning of public").
    pub const fn is_public(&self) -> bool {
        self.is_public
    }

    /// Returns whether a decision can depend on the object's existing tags.
    pub const fn needs_existing_tags(&self) -> bool {
        self.needs_existing_tags
    }

    /// Evaluates the policy for `user`, which is empty for an anonymous requester. A `Deny` overrides every `Allow`.
    pub(crate) fn says(&self, user: &str, action: Action, resource: &[u8], facts: &dyn Facts) -> Says {
        let mut says = Says::Nothing;
        for statement in &self.statements {
            if says == Says::Allow && statement.effect == Effect::Allow {
                continue;
            }
            if statement.applies(user, action, resource, facts) {
                match statement.effect {
                    Effect::Allow => says = Says::Allow,
                    Effect::Deny => return Says::Deny,
                }
            }
        }
        says
    }
}

fn one_of<T>(yes: Option<T>, no: Option<T>, name: &str) -> Result<(T, bool), Malformed> {
    match (yes, no) {
        (Some(yes), None) => Ok((yes, false)),
        (None, Some(no)) => Ok((no, true)),
        (None, None) => Err(Malformed::new(format!("a statement is missing {name}"))),
        (Some(_), Some(_)) => Err(Malformed::new(format!("a statement cannot have both {name} and Not{name}"))),
    }
}

/// Parses a resource ARN into a pattern for the part after `arn:aws:s3:::`, which is a bucket or a bucket and a key.
fn resource(text: &str, bucket: Option<&str>, variables: bool) -> Result<Pattern, Malformed> {
    let malformed = || Malformed::new(format!("the resource `{text}` is not an S3 ARN"));
    let name = match text.splitn(6, ':').collect::<Vec<_>>()[..] {
        ["*"] => "*",
        ["arn", _, "s3" | "*", "" | "*", "" | "*", name] if !name.is_empty() => name,
        _ => return Err(malformed()),
    };
    if let Some(bucket) = bucket {
        let of_bucket = name.split_once('/').map_or(name, |(bucket, _)| bucket);
        if !of_bucket.contains("${") && !matches(of_bucket.as_bytes(), bucket.as_bytes(), Case::Matters) {
            return Err(Malformed::new(format!("the resource `{text}` is not in the bucket `{bucket}`")));
        }
    }
    Pattern::parse(name, Syntax { wildcards: true, variables })
}

fn principals(named: document::Principal) -> Result<Principals, Malformed> {
    let mut all = Principals::default();
    match named {
        document::Principal::Everybody => all.everybody = true,
        document::Principal::Named(kinds) => {
            for (kind, Many(names)) in kinds.0 {
                names.iter().try_for_each(|name| all.add(&kind, name))?;
            }
        }
    }
    Ok(all)
}

impl Statement {
    /// Validates a statement. `bucket` is set if the statement belongs to that bucket's policy.
    fn read(source: document::Statement, bucket: Option<&str>, variables: bool) -> Result<Self, Malformed> {
        let (principals, but_principals) = match (bucket, source.principal, source.not_principal) {
            (None, None, None) => (None, false),
            (None, ..) => return Err(Malformed::new("an identity policy must not contain a Principal")),
            (Some(_), yes, no) => {
                let (named, but) = one_of(yes, no, "Principal")?;
                (Some(principals(named)?), but)
            }
        };
        if but_principals && source.effect == Effect::Allow {
            return Err(Malformed::new(
                "Allow cannot be used with NotPrincipal: it would grant access to everyone else",
            ));
        }
        let (names, but_actions) = one_of(source.action, source.not_action, "Action")?;
        let mut actions = Actions::default();
        for name in &names.0 {
            if !actions.add(name) {
                return Err(Malformed::new(format!("unknown action `{name}`")));
            }
        }
        let (named, but_resources) = one_of(source.resource, source.not_resource, "Resource")?;
        let patterns = named.0.iter().map(|text| resource(text, bucket, variables)).collect::<Result<Vec<_>, _>>()?;
        if names.0.is_empty() || patterns.is_empty() {
            return Err(Malformed::new("a statement has an empty list of actions or resources"));
        }
        let mut conditions = Vec::new();
        for (operator, keys) in source.condition.0 {
            for (key, values) in keys.0 {
                let values: Vec<String> = values.0.into_iter().map(|Scalar(value)| value).collect();
                conditions.push(Condition::parse(&operator, &key, &values, variables)?);
            }
        }
        Ok(Self {
            effect: source.effect,
            principals,
            but_principals,
            actions: if but_actions { actions.others() } else { actions },
            resources: if but_resources { Resources::AllBut(patterns) } else { Resources::Named(patterns) },
            conditions,
        })
    }

    fn applies(&self, user: &str, action: Action, resource: &[u8], facts: &dyn Facts) -> bool {
        let is_named = |patterns: &[Pattern]| patterns.iter().any(|one| one.matches(resource, Case::Matters, facts));
        self.actions.has(action)
            && self.principals.as_ref().is_none_or(|named| named.has(user) != self.but_principals)
            && match &self.resources {
                Resources::Named(patterns) => is_named(patterns),
                Resources::AllBut(patterns) => !is_named(patterns),
            }
            && self.conditions.iter().all(|condition| condition.holds(facts))
    }

    fn is_public(&self) -> bool {
        self.effect == Effect::Allow
            && self.principals.as_ref().is_some_and(|named| named.everybody)
            && !self.conditions.iter().any(Condition::is_narrow)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::condition::NoFacts;

    /// Parses a policy with one statement for the bucket `b`.
    fn of(statement: &str) -> Result<Policy, Malformed> {
        Policy::of_bucket(&format!(r#"{{"Version": "2012-10-17", "Statement": {{{statement}}}}}"#), "b")
    }

    const GET: &str =
        r#""Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::b/*""#;

    #[test]
    fn documents_that_are_policies() {
        for statement in [
            GET,
            r#""Sid": "x", "Effect": "Deny", "Principal": {"AWS": "*"}, "Action": ["s3:*"], "Resource": ["arn:aws:s3:::b", "arn:aws:s3:::b/*"]"#,
            r#""Effect": "Deny", "NotPrincipal": {"AWS": ["alice", "bob"]}, "NotAction": "s3:GetObject", "NotResource": "arn:aws:s3:::b/open/*""#,
            r#""Effect": "Allow", "Principal": {"AWS": "alice", "Service": "s3.amazonaws.com"}, "Action": "*", "Resource": "arn:aws:s3:::*""#,
            r#""Effect": "Allow", "Principal": "*", "Action": "s3:ListBucket", "Resource": "arn:aws:s3:::b",
               "Condition": {"StringLike": {"s3:prefix": ["a/*", "b/*"]}, "Bool": {"aws:SecureTransport": true}, "NumericLessThan": {"s3:max-keys": 10}}"#,
        ] {
            of(statement).unwrap_or_else(|error| panic!("{statement}: {error}"));
        }
        assert!(
            Policy::of_identity(&format!(r#"{{"Statement": [{{{}}}]}}"#, GET.replace(r#""Principal": "*", "#, "")))
                .is_ok()
        );
    }

    #[test]
    fn documents_that_are_none() {
        let longer = |more: &str| format!("{GET}, {more}");
        for (statement, why) in [
            ("", "missing field"),
            (r#""Effect": "Allow""#, "missing Principal"),
            (r#""Effect": "allow", "Principal": "*", "Action": "*", "Resource": "*""#, "unknown variant"),
            (r#""Effect": "Allow", "Principal": "bob", "Action": "*", "Resource": "*""#, "a principal must be"),
            (r#""Effect": "Allow", "Principal": "*", "Resource": "*""#, "missing Action"),
            (r#""Effect": "Allow", "Principal": "*", "Action": "s3:GetObject""#, "missing Resource"),
            (r#""Effect": "Allow", "Principal": "*", "Action": [], "Resource": "*""#, "empty list"),
            (r#""Effect": "Allow", "Principal": "*", "Action": "s3:GetObjekt", "Resource": "*""#, "unknown action"),
            (r#""Effect": "Allow", "NotPrincipal": {"AWS": "bob"}, "Action": "*", "Resource": "*""#, "everyone else"),
            (
                r#""Effect": "Allow", "Principal": "*", "Action": "*", "Resource": "arn:aws:s3:::c/*""#,
                "not in the bucket",
            ),
            (r#""Effect": "Allow", "Principal": "*", "Action": "*", "Resource": "arn:aws:sqs:::b""#, "not an S3 ARN"),
            (r#""Effect": "Allow", "Principal": "*", "Action": "*", "Resource": "b/*""#, "not an S3 ARN"),
            (&longer(r#""Effect": "Deny""#), "duplicate field"),
            (&longer(r#""NotAction": "s3:PutObject""#), "both Action"),
            (&longer(r#""Conditions": {}"#), "unknown field"),
            (&longer(r#""Condition": {"Bool": {}, "Bool": {}}"#), "duplicate key"),
            (
                &longer(r#""Condition": {"Bool": {"aws:SecureTransport": "true", "aws:SecureTransport": "false"}}"#),
                "duplicate key",
            ),
            (&longer(r#""Condition": {"StringEquals": {"s3:prefix": {"a": "b"}}}"#), "invalid type"),
        ] {
            let message = of(statement).expect_err(statement).to_string();
            assert!(message.contains(why), "{statement}: {message}");
        }
        for text in [
            "",
            "[]",
            r#"{"Statement": []}"#,
            r#"{"Version": "2026-01-01", "Statement": []}"#,
            &"[".repeat(10_000),
            &format!(r#"{{"Id": "{}", "Statement": []}}"#, "x".repeat(POLICY_LENGTH_MAX)),
        ] {
            assert!(Policy::of_bucket(text, "b").is_err());
        }
        let with_principal = format!(r#"{{"Statement": {{{GET}}}}}"#);
        assert!(Policy::of_identity(&with_principal).is_err());
    }

    #[test]
    fn a_no_outweighs_a_yes_wherever_it_stands() {
        let deny = GET.replace("Allow", "Deny").replace("b/*", "b/secret/*");
        for statements in [format!("{{{GET}}}, {{{deny}}}"), format!("{{{deny}}}, {{{GET}}}")] {
            let policy = Policy::of_bucket(&format!(r#"{{"Statement": [{statements}]}}"#), "b").unwrap();
            let says = |key: &[u8]| policy.says("", Action::GetObject, key, &NoFacts);
            assert_eq!((says(b"b/x"), says(b"b/secret/x"), says(b"b")), (Says::Allow, Says::Deny, Says::Nothing));
        }
    }

    #[test]
    fn what_is_public() {
        let with = |condition: &str| of(&format!(r#"{GET}, "Condition": {condition}"#)).unwrap().is_public();
        assert!(of(GET).unwrap().is_public());
        assert!(!of(&GET.replace("Allow", "Deny")).unwrap().is_public());
        assert!(!of(&GET.replace(r#""*", "A"#, r#"{"AWS": "bob"}, "A"#)).unwrap().is_public());
        for (condition, public) in [
            (r#"{"IpAddress": {"aws:SourceIp": "10.0.0.0/8"}}"#, false),
            (r#"{"IpAddress": {"aws:SourceIp": ["10.0.0.0/8", "0.0.0.0/1"]}}"#, true),
            (r#"{"NotIpAddress": {"aws:SourceIp": "10.0.0.0/8"}}"#, true),
            (r#"{"StringEquals": {"aws:username": "bob"}}"#, false),
            (r#"{"StringEqualsIfExists": {"aws:username": "bob"}}"#, true),
            (r#"{"StringLike": {"aws:username": "b*"}}"#, true),
            (r#"{"StringEquals": {"aws:SourceVpc": "vpc-1"}}"#, false),
            (r#"{"StringLike": {"aws:Referer": "https://example.com/*"}}"#, true),
        ] {
            assert_eq!(with(condition), public, "{condition}");
        }
    }

    #[test]
    fn arbitrary_documents_are_read_or_refused() {
        let corpus = concat!(env!("CARGO_MANIFEST_DIR"), "/corpus/policy");
        let words =
            [&b"\"Statement\""[..], b"\"Condition\"", b"\"Action\"", b"${aws:username}", b"s3:*", b"arn:aws:s3:::b/*"];
        ozone_fuzz::fuzz(corpus, &words, |bytes| {
            let text = String::from_utf8_lossy(bytes);
            let read = Policy::of_bucket(&text, "b");
            if let Ok(policy) = &read {
                // Evaluating an accepted policy must not panic either.
                policy.says("bob", Action::GetObject, b"b/k", &NoFacts);
            }
            read.is_ok()
        });
    }
}
