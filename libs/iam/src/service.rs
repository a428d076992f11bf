//! The actions of KMS and STS that O3 has. They need no `Allow`, as with a key that AWS manages, but a `Deny` applies.

use std::borrow::Cow;
use std::fmt;

use crate::condition::{Assumption, RequestContext};
use crate::condition_key::ConditionKey;
use crate::glob::{self, Case, Pattern, Syntax};

/// The value of `kms:ViaService` in every use of a key. O3's keys belong to no region.
const VIA_S3: &str = "s3.amazonaws.com";

/// An action of another service than S3.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ServiceAction {
    /// `kms:Decrypt`: reads data under an SSE-KMS key.
    Decrypt,
    /// `kms:GenerateDataKey`: writes data under an SSE-KMS key.
    GenerateDataKey,
    /// `sts:AssumeRole`: creates a session with an access key.
    AssumeRole,
    /// `sts:AssumeRoleWithWebIdentity`: logs in with a token of OpenID Connect.
    AssumeRoleWithWebIdentity,
    /// `sts:AssumeRoleWithLDAPIdentity`: logs in to STS with a password.
    AssumeRoleWithLdapIdentity,
}

impl ServiceAction {
    /// All of these actions.
    pub const ALL: [Self; 5] = [
        Self::Decrypt,
        Self::GenerateDataKey,
        Self::AssumeRole,
        Self::AssumeRoleWithWebIdentity,
        Self::AssumeRoleWithLdapIdentity,
    ];

    const fn name(self) -> &'static str {
        match self {
            Self::Decrypt => "kms:Decrypt",
            Self::GenerateDataKey => "kms:GenerateDataKey",
            Self::AssumeRole => "sts:AssumeRole",
            Self::AssumeRoleWithWebIdentity => "sts:AssumeRoleWithWebIdentity",
            Self::AssumeRoleWithLdapIdentity => "sts:AssumeRoleWithLDAPIdentity",
        }
    }

    pub(crate) const fn uses_key(self) -> bool {
        matches!(self, Self::Decrypt | Self::GenerateDataKey)
    }

    pub(crate) fn matches(self, pattern: &str) -> bool {
        glob::matches(pattern.as_bytes(), self.name().as_bytes(), Case::Insensitive)
    }
}

impl fmt::Display for ServiceAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The use of a key in a bucket, or of a role.
#[derive(Clone, Copy)]
pub(crate) struct ServiceRequest<'a> {
    pub action: ServiceAction,
    /// The name of the key or role.
    pub name: &'a str,
    pub bucket: &'a str,
    pub context: &'a dyn RequestContext,
}

impl RequestContext for ServiceRequest<'_> {
    fn values(&self, key: &ConditionKey) -> Vec<Cow<'_, str>> {
        match key {
            ConditionKey::AlwaysAbsent(name) if names_service(name) && self.action.uses_key() => vec![VIA_S3.into()],
            ConditionKey::ViaService if self.action.uses_key() => vec!["true".into()],
            _ => self.context.values(key),
        }
    }

    fn assumption(&self, key: &ConditionKey) -> Option<Assumption> {
        match key {
            ConditionKey::AlwaysAbsent(name) if is_unsupported_key(name) => Some(Assumption::Worst),
            _ => self.context.assumption(key),
        }
    }
}

/// Returns whether the value of `key` is the service that calls KMS.
fn names_service(key: &str) -> bool {
    let keys = ["aws:CalledVia", "aws:CalledViaFirst", "aws:CalledViaLast"];
    is_via_service(key) || keys.iter().any(|known| known.eq_ignore_ascii_case(key))
}

pub(crate) fn is_via_service(key: &str) -> bool {
    key.eq_ignore_ascii_case("kms:ViaService")
}

/// Returns whether `key` is a condition key of KMS or STS whose value O3 does not know.
pub(crate) fn is_unsupported_key(key: &str) -> bool {
    let service = key.split(':').next().unwrap_or_default();
    ["kms", "sts"].iter().any(|known| known.eq_ignore_ascii_case(service)) && !is_via_service(key)
}

/// Removes the region from the values of a condition on `kms:ViaService`.
pub(crate) fn ignore_regions(key: &str, values: &mut [String]) {
    let is_s3 = |value: &str| value.starts_with("s3.") || value.starts_with("*.");
    for value in values.iter_mut().filter(|value| is_via_service(key) && is_s3(value)) {
        VIA_S3.clone_into(value);
    }
}

/// Returns the name of a key that a request or a policy writes as `NAME`, `key/NAME`, `alias/NAME` or an ARN.
fn key_name(text: &str) -> &str {
    let path = text.strip_prefix("arn:").and_then(|arn| arn.splitn(5, ':').nth(4)).unwrap_or(text);
    path.strip_prefix("key/").or_else(|| path.strip_prefix("alias/")).unwrap_or(path)
}

#[derive(Clone, PartialEq, Debug)]
enum Resource {
    Any,
    Key(Pattern),
    Role(Pattern),
    /// All keys, when they are used in these buckets.
    Bucket(Pattern),
}

impl Resource {
    fn parse(arn: &str, variables: bool) -> Option<Self> {
        let pattern = |text| Pattern::parse(text, Syntax { wildcards: true, variables }).ok();
        match arn.splitn(6, ':').collect::<Vec<_>>()[..] {
            ["*"] | ["arn", "*"] | ["arn", _, "*"] | ["arn", _, "*", .., "*"] => Some(Self::Any),
            ["arn", _, "kms", .., path] => pattern(key_name(path)).map(Self::Key),
            ["arn", _, "iam", .., path] if path == "*" || path.starts_with("role/") => {
                pattern(path.rsplit('/').next()?).map(Self::Role)
            }
            ["arn", _, "s3", .., path] => {
                pattern(Some(path.strip_suffix("/*").unwrap_or(path)).filter(|it| !it.contains('/'))?).map(Self::Bucket)
            }
            _ => None,
        }
    }
}

/// What a `Deny` says about one action.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Restriction {
    pub action: ServiceAction,
    /// Whether the statement names the action's service, and does not only include it by `*` or `NotAction`.
    pub is_named: bool,
    resources: Vec<Resource>,
    not_resource: bool,
}

/// The elements of a statement that select actions and resources, each with whether it is negated.
#[derive(Clone, Copy)]
pub(crate) struct Selection<'a> {
    pub actions: (&'a [String], bool),
    pub resources: (&'a [String], bool),
    pub is_bucket_policy: bool,
    pub allow_variables: bool,
}

impl Restriction {
    /// Returns the restriction that a `Deny` puts on `action`, if it includes the action.
    pub fn of(action: ServiceAction, selection: Selection<'_>) -> Option<Self> {
        let Selection { actions: (names, not_action), resources: (arns, not_resource), .. } = selection;
        let is_included = names.iter().any(|name| action.matches(name)) != not_action;
        let is_named = !not_action && names.iter().any(|name| name != "*" && action.matches(name));
        let is_implied = match action {
            // A bucket policy's exceptions are parts of its bucket.
            _ if action.uses_key() => !(selection.is_bucket_policy && not_resource),
            ServiceAction::AssumeRole => !selection.is_bucket_policy,
            // AWS applies no identity policy to a login, so one that denies all but S3 must not lock its user out.
            _ => false,
        };
        if !(is_named || is_included && is_implied) {
            return None;
        }
        let parsed = Vec::from_iter(arns.iter().filter_map(|arn| Resource::parse(arn, selection.allow_variables)));
        let has_keys = parsed.iter().any(|resource| matches!(resource, Resource::Key(_)));
        let fits = |resource: &Resource| match resource {
            Resource::Any => action.uses_key() || !selection.is_bucket_policy,
            Resource::Key(_) => action.uses_key(),
            Resource::Role(_) => !action.uses_key() && !selection.is_bucket_policy,
            // Otherwise the buckets are meant for the statement's S3 actions.
            Resource::Bucket(_) => action.uses_key() && is_named && !has_keys,
        };
        Some(Self { action, is_named, resources: parsed.into_iter().filter(fits).collect(), not_resource })
    }

    /// Returns whether any request can match.
    pub const fn can_match(&self) -> bool {
        self.not_resource || !self.resources.is_empty()
    }

    pub fn covers(&self, request: &ServiceRequest<'_>) -> bool {
        // A KMS may ignore the case of a name, so another spelling must not escape the restriction.
        let case = if self.not_resource { Case::Sensitive } else { Case::Insensitive };
        let matches = |resource: &Resource| match resource {
            Resource::Any => true,
            Resource::Key(pattern) => pattern.matches(key_name(request.name).as_bytes(), case, request),
            Resource::Role(pattern) => pattern.matches(request.name.as_bytes(), case, request),
            Resource::Bucket(pattern) => pattern.matches(request.bucket.as_bytes(), Case::Sensitive, request),
        };
        self.action == request.action && self.resources.iter().any(matches) != self.not_resource
    }
}
