//! Validates policy documents and compiles them into statements that are fast to evaluate.

use std::collections::BTreeMap;

use serde_json::value::RawValue;

use crate::action::{Action, ActionSet, Named, is_minio_action, is_service_name};
use crate::authorize::{AccessRequest, Requester};
use crate::condition::{Condition, EmptyContext, RequestContext};
use crate::condition_key::ConditionKey;
use crate::document::{self, Document, Effect, Entries, Intersection, OneOrMany, Scalar};
use crate::glob::{Case, Pattern, Syntax, matches};
use crate::principal::{Principals, is_role_arn, plain_user};
use crate::review::{Finding, Review};
use crate::service::{self, Restriction, Selection, ServiceAction, ServiceRequest};
use crate::share::Share;

/// LIMIT: Maximum size of a policy document in bytes. S3 allows 20 KB.
pub const POLICY_LENGTH_MAX: usize = 20 << 10;
/// Starts an [`intersection`]. No policy that a user can submit starts like this.
const INTERSECTION: &str = r#"{"AllOf":["#;

/// Returns the document of a session policy that allows only what both identity policies allow.
pub fn intersection(one: &str, other: &str) -> String {
    format!("{INTERSECTION}{},{}]}}", without_mark(one), without_mark(other))
}

/// Returns the document of an identity policy that denies what `document` denies, and allows nothing. Each statement
/// keeps its position. The result for an invalid document is invalid, and so denies everything.
pub fn denies_of(document: &str) -> String {
    const IDLE: &str = r#"{"Effect":"Deny","NotAction":"*","Resource":"*"}"#;
    let rewrite = || {
        let policy = Policy::parse_identity_policy(document).ok()?;
        let mut fields: BTreeMap<String, Box<RawValue>> = serde_json::from_str(without_mark(document)).ok()?;
        let old = fields.remove("Statement")?;
        let texts = serde_json::from_str::<Vec<&RawValue>>(old.get()).unwrap_or_else(|_| vec![&*old]);
        let pairs = texts.into_iter().zip(&policy.statements);
        let new = Vec::from_iter(pairs.map(|(text, it)| if it.effect == Effect::Deny { text.get() } else { IDLE }));
        fields.insert("Statement".to_owned(), RawValue::from_string(format!("[{}]", new.join(","))).ok()?);
        serde_json::to_string(&fields).ok()
    };
    rewrite().unwrap_or_default()
}

pub(crate) fn without_mark(text: &str) -> &str {
    text.trim_start_matches('\u{feff}')
}

/// An error that describes why a policy document is invalid.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct PolicyError(String);

impl PolicyError {
    pub(crate) fn new(message: impl Into<String>) -> Self {
        Self(message.into())
    }
}

#[derive(Clone, PartialEq, Debug)]
enum Resources {
    Include(Vec<Pattern>),
    Exclude(Vec<Pattern>),
}

#[derive(Clone, PartialEq, Debug)]
struct Statement {
    effect: Effect,
    /// `None` in an identity policy, which applies to the identity that it is attached to.
    principals: Option<Principals>,
    /// Whether the statement uses `NotPrincipal`, and so applies to everyone except `principals`.
    not_principal: bool,
    actions: ActionSet,
    resources: Resources,
    conditions: Vec<Condition>,
    /// The name of an element that is meant to restrict access, but matches no request to this server.
    unenforceable: Option<String>,
    /// What a `Deny` says about the actions of other services.
    restrictions: Vec<Restriction>,
    /// The parts that have no effect.
    findings: Vec<Finding>,
    /// Whether release 0.3.0 fails to parse the statement.
    is_new_form: bool,
    /// If set, the other fields match nothing.
    share: Option<Share>,
}

/// The result of evaluating one policy for a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PolicyOutcome {
    /// No statement applies, which is an implicit deny.
    NoMatch,
    Allow,
    Deny,
}

/// A selection of a policy's statements.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Statements {
    /// All statements.
    All,
    /// The statements whose effect is `Deny`.
    Deny,
    /// The statements that can withhold access from some resources: a `Deny`, or one with `NotResource`.
    Exceptions,
}

/// A validated bucket, identity or session policy.
#[derive(Clone, PartialEq, Debug)]
pub struct Policy {
    statements: Vec<Statement>,
    /// In an [`intersection`], the index of the second policy's first statement.
    second: Option<usize>,
    is_public: bool,
    needs_existing_tags: bool,
}

impl Policy {
    /// Parses a bucket policy.
    ///
    /// # Errors
    /// Fails if the document is too long, is invalid or names a resource outside `bucket`.
    pub fn parse_bucket_policy(text: &str, bucket: &str) -> Result<Self, PolicyError> {
        Self::parse(text, Some(bucket))
    }

    /// Parses an identity policy, or a session policy that a user submits.
    ///
    /// # Errors
    /// Fails if the document is too long or invalid.
    pub fn parse_identity_policy(text: &str) -> Result<Self, PolicyError> {
        Self::parse(text, None)
    }

    /// Parses the policy of an existing session, which may be an [`intersection`].
    ///
    /// # Errors
    /// Fails if the document is invalid.
    pub fn parse_session_policy(text: &str) -> Result<Self, PolicyError> {
        if !text.starts_with(INTERSECTION) {
            return Self::parse_identity_policy(text);
        }
        let Intersection { all_of: [one, other] } = from_json(text)?;
        let (one, other) = (Self::compile(one, None)?, Self::compile(other, None)?);
        Ok(Self {
            second: Some(one.statements.len()),
            needs_existing_tags: one.needs_existing_tags || other.needs_existing_tags,
            statements: [one.statements, other.statements].concat(),
            is_public: false,
        })
    }

    fn parse(text: &str, bucket: Option<&str>) -> Result<Self, PolicyError> {
        if text.len() > POLICY_LENGTH_MAX {
            let message = format!("a policy of {} bytes exceeds the maximum of {POLICY_LENGTH_MAX}", text.len());
            return Err(PolicyError::new(message));
        }
        Self::compile(from_json(text)?, bucket)
    }

    fn compile(document: Document, bucket: Option<&str>) -> Result<Self, PolicyError> {
        let allow_variables = match document.version.as_deref() {
            None | Some("2008-10-17") => false,
            Some("2012-10-17") => true,
            Some(other) => return Err(PolicyError::new(format!("unknown policy version `{other}`"))),
        };
        let statements =
            document.statement.0.into_iter().map(|statement| Statement::parse(statement, bucket, allow_variables));
        let statements = statements.collect::<Result<Vec<_>, _>>()?;
        if statements.is_empty() {
            return Err(PolicyError::new("a policy must contain at least one statement"));
        }
        Ok(Self {
            is_public: statements.iter().any(Statement::is_public),
            needs_existing_tags: statements
                .iter()
                .any(|statement| statement.conditions.iter().any(Condition::uses_existing_tags)),
            statements,
            second: None,
        })
    }

    /// Applies the additional checks for a policy that is being submitted. Stored policies are exempt, so that they
    /// keep their meaning.
    ///
    /// # Errors
    /// Fails if the policy has a restriction that matches nothing or that this server cannot enforce, or if a time such
    /// as `20300304` could be either a date or a number of seconds.
    pub fn validate_new(self) -> Result<Self, PolicyError> {
        if let Some(name) = self.statements.iter().find_map(Statement::unenforceable) {
            let message = format!("the restriction on `{name}` cannot be enforced, because no request matches it");
            return Err(PolicyError::new(message));
        }
        self.statements.iter().flat_map(|statement| &statement.conditions).try_for_each(Condition::reject_ambiguous)?;
        let refusal = self.findings().find(|(_, finding)| finding.is_refusal).map(|(text, _)| PolicyError::new(text));
        refusal.map_or(Ok(self), Err)
    }

    /// Describes each part of the policy that has no effect, or less than its author may expect.
    pub fn warnings(&self) -> Vec<String> {
        let unlisted = self.statements.iter().flat_map(Statement::opened_buckets).filter(|bucket| !self.lists(bucket));
        let unlisted = unlisted.map(|bucket| {
            let arn = format!("arn:aws:s3:::{}", String::from_utf8_lossy(bucket));
            format!("`{arn}/*` does not cover the bucket itself, as it does in MinIO; to allow listing, add `{arn}`")
        });
        self.findings().map(|(text, _)| text).chain(unlisted).collect()
    }

    fn findings(&self) -> impl Iterator<Item = (String, &Finding)> {
        self.statements.iter().zip(1_usize..).flat_map(|(statement, number)| {
            statement.findings.iter().map(move |finding| (format!("statement {number}: {}", finding.text), finding))
        })
    }

    /// Returns whether an `Allow` may let somebody list `bucket`.
    fn lists(&self, bucket: &[u8]) -> bool {
        let mut allows = self.statements.iter().filter(|statement| statement.effect == Effect::Allow);
        allows.any(|it| it.actions.contains(Action::ListBucket) && it.covers(bucket, &EmptyContext))
    }

    /// Returns whether the policy has a form that release 0.3.0 cannot parse, and takes for a `Deny` of everything.
    pub fn is_new_form(&self) -> bool {
        self.second.is_some() || self.is_refused_by_aws() || self.shares().next().is_some()
    }

    /// Returns whether an `Allow` has an unknown name, or a statement has a form of MinIO's.
    pub fn is_refused_by_aws(&self) -> bool {
        self.statements.iter().any(|statement| statement.is_new_form)
    }

    /// Returns the statements that `ozone sh bucket grant` has added.
    pub fn shares(&self) -> impl Iterator<Item = &Share> {
        self.statements.iter().filter_map(|statement| statement.share.as_ref())
    }

    /// Returns the position of a share among the statements.
    pub fn index_of(&self, share: &Share) -> Option<usize> {
        self.statements.iter().position(|statement| statement.share.as_ref() == Some(share))
    }

    /// Returns the users that the other statements name as principals.
    pub fn named_users(&self) -> impl Iterator<Item = &String> {
        self.statements.iter().flat_map(|statement| &statement.principals).flat_map(|principals| &principals.users)
    }

    /// Returns whether the policy can deny `action` to anybody.
    pub fn may_deny(&self, action: ServiceAction) -> bool {
        let mut restrictions = self.statements.iter().flat_map(|statement| &statement.restrictions);
        restrictions.any(|restriction| restriction.action == action && restriction.can_match())
    }

    pub(crate) fn denies_service(&self, requester: Requester<'_>, request: &ServiceRequest<'_>) -> bool {
        self.statements.iter().any(|statement| {
            statement.restrictions.iter().any(|restriction| restriction.covers(request))
                && statement.names(requester)
                && statement.conditions.iter().all(|condition| condition.holds(false, request))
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

    /// Returns whether an object can gain readers or writers by losing its tags.
    pub fn restricts_by_tags(&self) -> bool {
        self.statements.iter().any(|Statement { effect, conditions, .. }| {
            let is_allow = *effect == Effect::Allow;
            conditions.iter().any(|it| it.uses_existing_tags() && it.holds(is_allow, &crate::EmptyContext) == is_allow)
        })
    }

    /// Returns whether a decision can depend on the encryption, ACL, storage class, lock or tags of a new object.
    pub fn needs_new_object(&self) -> bool {
        self.statements.iter().flat_map(|statement| &statement.conditions).any(Condition::describes_new_object)
    }

    /// Returns whether the selected statements treat all resources below `request.resource` alike, so that one of these
    /// resources can stand for a whole directory.
    pub fn is_uniform_below(&self, request: &AccessRequest<'_>, selection: Statements) -> bool {
        let AccessRequest { requester, action, resource, context } = *request;
        let is_selected = |statement: &&Statement| match selection {
            Statements::All => true,
            Statements::Deny => statement.effect == Effect::Deny,
            Statements::Exceptions => {
                statement.effect == Effect::Deny || matches!(statement.resources, Resources::Exclude(_))
            }
        };
        let is_relevant = |statement: &&Statement| statement.actions.contains(action) && statement.names(requester);
        self.statements.iter().filter(is_selected).filter(is_relevant).all(|statement| {
            let selects_objects = |condition: &Condition| {
                condition.uses_existing_tags() || selection == Statements::Exceptions && condition.uses_version()
            };
            !statement.conditions.iter().any(selects_objects)
                && statement.patterns().iter().all(|pattern| pattern.is_uniform_below(resource, context))
        })
    }

    /// Returns whether an `Allow`, whatever its conditions, may match a resource that starts with `to` although it does
    /// not cover `request.resource`. If that ends in `/`, it stands for everything below it too.
    pub fn may_allow_more_at(&self, request: &AccessRequest<'_>, to: &[u8]) -> bool {
        let AccessRequest { requester, action, resource, context } = *request;
        let covers = |pattern: &Pattern| {
            let matches = |text: &[u8]| pattern.matches(text, Case::Sensitive, context);
            let covers_below = || pattern.is_uniform_below(resource, context) && matches(&[resource, b"x"].concat());
            matches(resource) && (!resource.ends_with(b"/") || covers_below())
        };
        let is_relevant = |statement: &&Statement| {
            statement.effect == Effect::Allow && statement.actions.contains(action) && statement.names(requester)
        };
        self.statements.iter().filter(is_relevant).any(|statement| match &statement.resources {
            Resources::Include(patterns) => {
                patterns.iter().any(|pattern| pattern.may_start_with(to, context)) && !patterns.iter().any(covers)
            }
            Resources::Exclude(patterns) => patterns.iter().any(|pattern| pattern.may_start_with(resource, context)),
        })
    }

    /// Returns a policy that allows `request.action` on an unnamed key if this one may allow it on any key that starts
    /// with `request.resource`, under any conditions.
    pub(crate) fn upper_bound(&self, request: &AccessRequest<'_>) -> Self {
        let may_match = |pattern: &Pattern| pattern.may_start_with(request.resource, request.context);
        let widen = |statement: &Statement| match (statement.effect, &statement.resources) {
            _ if !statement.actions.contains(request.action) => None,
            (Effect::Deny, Resources::Include(_)) => statement.conditions.is_empty().then(|| statement.clone()),
            (Effect::Deny, Resources::Exclude(_)) => None,
            (Effect::Allow, Resources::Include(patterns)) if !patterns.iter().any(may_match) => None,
            (Effect::Allow, _) => Some(Statement {
                resources: Resources::Exclude(Vec::new()),
                conditions: Vec::new(),
                ..statement.clone()
            }),
        };
        Self { statements: self.statements.iter().filter_map(widen).collect(), ..*self }
    }

    /// Returns one key for each object resource in the statements that apply to `requester`. Evaluating these keys,
    /// which have `filler` for each wildcard, finds the parts of a bucket to which the user has access.
    pub fn example_keys(&self, requester: Requester<'_>, filler: u8, context: &dyn RequestContext) -> Vec<Vec<u8>> {
        let key = |pattern: &Pattern| {
            let mut resource = pattern.example(filler, context)?;
            let slash = resource.iter().position(|byte| *byte == b'/')?;
            Some(resource.split_off(slash + 1))
        };
        let statements = self.statements.iter().filter(|statement| statement.names(requester));
        statements.flat_map(Statement::patterns).filter_map(key).collect()
    }

    /// Returns the index of each statement that applies to `request`, and whether its effect is `Deny`.
    pub(crate) fn matching_statements(&self, request: &AccessRequest<'_>) -> Vec<(usize, bool)> {
        let AccessRequest { requester, action, resource, context } = *request;
        let statements = self.statements.iter().enumerate();
        let matching = statements.filter(|(_, statement)| statement.applies(requester, action, resource, context));
        matching.map(|(index, statement)| (index, statement.effect == Effect::Deny)).collect()
    }

    /// Evaluates the policy for `requester`. A `Deny` overrides every `Allow`.
    pub(crate) fn evaluate(
        &self,
        requester: Requester<'_>,
        action: Action,
        resource: &[u8],
        context: &dyn RequestContext,
    ) -> PolicyOutcome {
        let mut is_allowed = [false, self.second.is_none()];
        for (index, statement) in self.statements.iter().enumerate() {
            let is_allowed = &mut is_allowed[usize::from(self.second.is_some_and(|start| index >= start))];
            if *is_allowed && statement.effect == Effect::Allow {
                continue;
            }
            if statement.applies(requester, action, resource, context) {
                match statement.effect {
                    Effect::Allow => *is_allowed = true,
                    Effect::Deny => return PolicyOutcome::Deny,
                }
            }
        }
        if is_allowed == [true; 2] { PolicyOutcome::Allow } else { PolicyOutcome::NoMatch }
    }
}

pub(crate) fn from_json<T: serde::de::DeserializeOwned>(text: &str) -> Result<T, PolicyError> {
    serde_json::from_str(without_mark(text)).map_err(|error| PolicyError::new(format!("invalid policy: {error}")))
}

fn exactly_one_of<T>(plain: Option<T>, negated: Option<T>, name: &str) -> Result<(T, bool), PolicyError> {
    match (plain, negated) {
        (Some(value), None) => Ok((value, false)),
        (None, Some(value)) => Ok((value, true)),
        (None, None) => Err(PolicyError::new(format!("a statement is missing {name}"))),
        (Some(_), Some(_)) => Err(PolicyError::new(format!("a statement cannot have both {name} and Not{name}"))),
    }
}

/// Returns the part of a resource ARN after `arn:aws:s3:::`, which is a bucket or a bucket and a key.
fn resource_name<'a>(text: &'a str, bucket: Option<&str>) -> Result<&'a str, PolicyError> {
    let malformed = || PolicyError::new(format!("the resource `{text}` is not an S3 ARN"));
    let name = match text.splitn(6, ':').collect::<Vec<_>>()[..] {
        ["*"] | ["arn", _, "s3" | "*", "*"] | ["arn", _, "s3" | "*", "" | "*", "*"] => "*",
        ["arn", _, "s3" | "*", "" | "*", "" | "*", name] if !name.is_empty() => name,
        _ => return Err(malformed()),
    };
    if let Some(bucket) = bucket {
        let bucket_pattern = name.split_once('/').map_or(name, |(bucket, _)| bucket);
        if !bucket_pattern.contains("${") && !matches(bucket_pattern.as_bytes(), bucket.as_bytes(), Case::Sensitive) {
            return Err(PolicyError::new(format!("the resource `{text}` is not in the bucket `{bucket}`")));
        }
    }
    Ok(name)
}

/// Returns whether `text` is the ARN of an S3 resource that O3 does not have, such as an access point.
fn is_s3_control_arn(text: &str) -> bool {
    let kinds = ["accesspoint/", "access-grants/", "async-request/", "job/", "storage-lens/", "storage-lens-group/"];
    matches!(text.splitn(6, ':').collect::<Vec<_>>()[..], ["arn", _, "s3", region, account, name]
        if !matches!((region, account), ("" | "*", "" | "*")) && kinds.iter().any(|kind| name.starts_with(kind)))
}

/// Returns whether `text` is the ARN of a resource of another service than S3.
fn is_other_service_arn(text: &str) -> bool {
    let service = text.strip_prefix("arn:").and_then(|rest| rest.split(':').nth(1));
    service.is_some_and(|service| is_service_name(service) && !service.eq_ignore_ascii_case("s3"))
}

impl Statement {
    /// Validates a statement. `bucket` is set if the statement belongs to that bucket's policy.
    fn parse(source: document::Statement, bucket: Option<&str>, allow_variables: bool) -> Result<Self, PolicyError> {
        let mut statement = Self {
            effect: source.effect,
            principals: None,
            not_principal: false,
            actions: ActionSet::default(),
            resources: Resources::Include(Vec::new()),
            conditions: Vec::new(),
            unenforceable: None,
            restrictions: Vec::new(),
            findings: Vec::new(),
            is_new_form: false,
            share: None,
        };
        if let Some(bucket) = bucket.filter(|_| Share::is_form_of(&source)) {
            return Ok(Self {
                share: Some(Share::parse(source, bucket)?),
                principals: Some(Principals::default()),
                ..statement
            });
        }
        match (bucket, source.principal, source.not_principal) {
            (None, None, None) => {}
            (None, ..) => return Err(PolicyError::new("an identity policy must not contain a Principal")),
            (Some(_), plain, negated) => statement.set_principals(exactly_one_of(plain, negated, "Principal")?)?,
        }
        let (OneOrMany(names), not_action) = exactly_one_of(source.action, source.not_action, "Action")?;
        let services = statement.set_actions(&names, not_action)?;
        let is_foreign = !not_action && services.len() == names.len();
        let (OneOrMany(arns), not_resource) = match (source.resource, source.not_resource) {
            // MinIO's statements for its admin API, KMS and STS have no resource.
            (None, None) if is_foreign => {
                statement.is_new_form = true;
                (OneOrMany(vec!["*".to_owned()]), false)
            }
            (plain, negated) => exactly_one_of(plain, negated, "Resource")?,
        };
        if names.is_empty() || arns.is_empty() {
            return Err(PolicyError::new("a statement has an empty list of actions or resources"));
        }
        let selection = Selection {
            actions: (&names, not_action),
            resources: (&arns, not_resource),
            is_bucket_policy: bucket.is_some(),
            allow_variables,
        };
        let is_deny = statement.effect == Effect::Deny;
        if is_deny {
            statement.restrictions.extend(ServiceAction::ALL.iter().filter_map(|it| Restriction::of(*it, selection)));
        }
        let spans_services =
            !services.is_empty() || bucket.is_none() && (not_action || names.iter().any(|name| name == "*"));
        let is_elsewhere = |arn: &str| {
            is_foreign || spans_services && is_other_service_arn(arn) || bucket.is_none() && is_s3_control_arn(arn)
        };
        let resources = arns.iter().filter(|arn| !is_elsewhere(arn));
        let resources = resources.map(|arn| resource_name(arn, bucket).map(|name| (arn.as_str(), name)));
        let resources = &resources.collect::<Result<Vec<_>, _>>()?;
        let syntax = Syntax { wildcards: true, variables: allow_variables };
        let patterns = resources.iter().map(|(_, name)| Pattern::parse(name, syntax)).collect::<Result<_, _>>()?;
        statement.resources = if not_resource { Resources::Exclude(patterns) } else { Resources::Include(patterns) };
        let (actions, restrictions) = (statement.actions, &statement.restrictions);
        statement.findings = Review { is_deny, selection, actions, resources, restrictions }.findings();
        if is_foreign && statement.restrictions.is_empty() {
            // The statement applies to no request, and keeps its place for `explain`.
            return Ok(Self { principals: None, unenforceable: None, ..statement });
        }
        if !is_deny {
            let is_named = |action: Action| names.iter().any(|name| name.eq_ignore_ascii_case(&action.to_string()));
            statement.actions = ActionSet::of(|it| actions.contains(it) && (!it.is_replica_write() || is_named(it)));
        }
        match statement.set_conditions(source.condition, &services, allow_variables) {
            // Earlier releases stored such a statement unread. It applies as if the other conditions held.
            Err(error) if is_foreign => statement.findings.push(Finding { text: error.to_string(), is_refusal: true }),
            parsed => parsed?,
        }
        Ok(statement)
    }

    /// Returns whether a match of an element, which may be negated as `NotAction` is, takes access away.
    fn restricts(&self, is_negated: bool) -> bool {
        (self.effect == Effect::Deny) != is_negated
    }

    fn set_principals(&mut self, (element, is_negated): (document::Principal, bool)) -> Result<(), PolicyError> {
        if is_negated && self.effect == Effect::Allow {
            return Err(PolicyError::new(
                "Allow cannot be used with NotPrincipal: it would grant access to everyone else",
            ));
        }
        let mut principals = Principals::default();
        let restricts = self.restricts(is_negated);
        match element {
            document::Principal::Wildcard => principals.everyone = true,
            document::Principal::Named(kinds) => {
                for (kind, OneOrMany(names)) in kinds.0 {
                    for name in names {
                        principals.add(&kind, &name)?;
                        if kind == "AWS" {
                            principals.users.extend(plain_user(&name, restricts).map(str::to_owned));
                        }
                        if restricts && (kind == "Federated" || is_role_arn(&name)) {
                            self.unenforceable = Some(name);
                        }
                    }
                }
            }
        }
        self.principals = Some(principals);
        self.not_principal = is_negated;
        Ok(())
    }

    /// Sets the actions, and returns the service of each name that does not belong to S3.
    fn set_actions<'a>(&mut self, names: &'a [String], is_negated: bool) -> Result<Vec<&'a str>, PolicyError> {
        let mut services = Vec::new();
        for name in names {
            match self.actions.add(name) {
                None if self.restricts(is_negated) => return Err(PolicyError::new(format!("unknown action `{name}`"))),
                None => self.is_new_form = true,
                Some(Named::Unused) => self.is_new_form |= is_minio_action(name),
                Some(Named::Operation) if self.restricts(is_negated) => {
                    let message =
                        format!("`{name}` is an operation and restricts nothing; name the action that it needs");
                    return Err(PolicyError::new(message));
                }
                Some(Named::OtherService(service)) => services.push(service),
                Some(Named::Actions | Named::Operation) => {}
            }
        }
        if is_negated {
            self.actions = self.actions.complement();
        }
        Ok(services)
    }

    /// Sets the conditions. They may use the keys of `services`, which are absent in S3's requests.
    fn set_conditions(
        &mut self,
        element: Entries<Entries<OneOrMany<Scalar>>>,
        services: &[&str],
        allow_variables: bool,
    ) -> Result<(), PolicyError> {
        for (operator, keys) in element.0 {
            for (name, values) in keys.0 {
                let mut values: Vec<String> = values.0.into_iter().map(|Scalar(value)| value).collect();
                let prefix = name.split(':').next().unwrap_or_default();
                let key = match ConditionKey::parse(&name) {
                    Err(_) if services.iter().any(|service| service.eq_ignore_ascii_case(prefix)) => {
                        if self.restricts_services() && service::is_unsupported_key(&name) {
                            self.unenforceable = Some(name.clone());
                        }
                        service::ignore_regions(&name, &mut values);
                        ConditionKey::AlwaysAbsent(name)
                    }
                    Err(error) if self.effect == Effect::Allow => {
                        self.findings.push(Finding::warning(format!("it allows nothing, because of the {error}")));
                        (self.actions, self.is_new_form) = (ActionSet::default(), true);
                        continue;
                    }
                    key => key?,
                };
                if key == ConditionKey::PrincipalArn {
                    let restricts = self.restricts(operator.contains("Not"));
                    if let Some(role) = values.iter().find(|arn| restricts && is_role_arn(arn)) {
                        self.unenforceable = Some(role.clone());
                    }
                    let users = values.iter().filter_map(|arn| plain_user(arn, restricts));
                    let arns: Vec<String> = users.map(|user| format!("arn:aws:iam::{user}:root")).collect();
                    values.extend(arns);
                }
                let condition = Condition::parse(&operator, key, &values, allow_variables)?;
                if let Some(name) = condition.missing_key().filter(|name| !self.knows_key(name)) {
                    self.findings.push(Finding::warning(format!("it never applies, because no request has `{name}`")));
                }
                self.conditions.push(condition);
            }
        }
        Ok(())
    }

    fn restricts_services(&self) -> bool {
        self.restrictions.iter().any(Restriction::can_match)
    }

    /// Returns whether the requests of another service that the statement restricts have the condition key `name`.
    fn knows_key(&self, name: &str) -> bool {
        service::is_via_service(name) && self.restricts_services()
    }

    /// Returns the buckets on all of whose objects the statement allows `s3:*`.
    fn opened_buckets(&self) -> impl Iterator<Item = &[u8]> {
        let is_open = self.effect == Effect::Allow
            && matches!(self.resources, Resources::Include(_))
            && [Action::ListBucket, Action::GetObject, Action::PutObject].iter().all(|it| self.actions.contains(*it))
            // A warning about `s3:ListBucket` itself already has the cure.
            && self.findings.is_empty();
        self.patterns().iter().filter(move |_| is_open).filter_map(|pattern| match pattern {
            Pattern::Prefix(prefix) => prefix.strip_suffix(b"/").filter(|bucket| !bucket.contains(&b'/')),
            _ => None,
        })
    }

    /// Returns whether the statement's principal includes `requester`.
    fn names(&self, requester: Requester<'_>) -> bool {
        self.principals.as_ref().is_none_or(|principals| principals.contains(requester) != self.not_principal)
    }

    fn patterns(&self) -> &[Pattern] {
        let (Resources::Include(patterns) | Resources::Exclude(patterns)) = &self.resources;
        patterns
    }

    fn covers(&self, resource: &[u8], context: &dyn RequestContext) -> bool {
        self.patterns().iter().any(|pattern| pattern.matches(resource, Case::Sensitive, context))
            != matches!(self.resources, Resources::Exclude(_))
    }

    fn applies(&self, requester: Requester<'_>, action: Action, resource: &[u8], context: &dyn RequestContext) -> bool {
        self.actions.contains(action)
            && self.names(requester)
            && self.covers(resource, context)
            && self.conditions.iter().all(|condition| condition.holds(self.effect == Effect::Allow, context))
    }

    /// Returns the name of an element that O3 cannot evaluate as AWS does, if the statement grants more as a result.
    fn unenforceable(&self) -> Option<&str> {
        let is_allow = self.effect == Effect::Allow;
        let restricts = self.restricts(matches!(self.resources, Resources::Exclude(_)));
        self.unenforceable
            .as_deref()
            .or_else(|| self.patterns().iter().filter(|_| restricts).find_map(Pattern::unavailable_key))
            .or_else(|| self.conditions.iter().find_map(|condition| condition.unavailable_key(is_allow)))
    }

    fn is_public(&self) -> bool {
        self.effect == Effect::Allow
            && self.principals.as_ref().is_some_and(|principals| principals.everyone)
            && !self.conditions.iter().any(Condition::is_narrow)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::condition::EmptyContext;

    /// Parses a policy with one statement for the bucket `b`.
    fn parse_statement(statement: &str) -> Result<Policy, PolicyError> {
        Policy::parse_bucket_policy(&format!(r#"{{"Version": "2012-10-17", "Statement": {{{statement}}}}}"#), "b")
    }

    const GET: &str =
        r#""Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::b/*""#;

    #[test]
    fn accepts_valid_documents() {
        for statement in [
            GET,
            r#""Sid": "x", "Effect": "Deny", "Principal": {"AWS": "*"}, "Action": ["s3:*"], "Resource": ["arn:aws:s3:::b", "arn:aws:s3:::b/*"]"#,
            r#""Effect": "Deny", "NotPrincipal": {"AWS": ["alice", "bob"]}, "NotAction": "s3:GetObject", "NotResource": "arn:aws:s3:::b/open/*""#,
            r#""Effect": "Allow", "Principal": {"AWS": "alice", "Service": "s3.amazonaws.com"}, "Action": "*", "Resource": "arn:aws:s3:::*""#,
            r#""Effect": "Allow", "Principal": "*", "Action": "s3:ListBucket", "Resource": "arn:aws:s3:::b",
               "Condition": {"StringLike": {"s3:prefix": ["a/*", "b/*"]}, "Bool": {"aws:SecureTransport": true}, "NumericLessThan": {"s3:max-keys": 10}}"#,
        ] {
            parse_statement(statement).unwrap_or_else(|error| panic!("{statement}: {error}"));
        }
        assert!(
            Policy::parse_identity_policy(&format!(
                r#"{{"Statement": [{{{}}}]}}"#,
                GET.replace(r#""Principal": "*", "#, "")
            ))
            .is_ok()
        );
    }

    #[test]
    fn rejects_invalid_documents() {
        let extended = |more: &str| format!("{GET}, {more}");
        for (statement, expected) in [
            ("", "missing field"),
            (r#""Effect": "Allow""#, "missing Principal"),
            (r#""Effect": "allow", "Principal": "*", "Action": "*", "Resource": "*""#, "unknown variant"),
            (r#""Effect": "Allow", "Principal": "bob", "Action": "*", "Resource": "*""#, "a principal must be"),
            (r#""Effect": "Allow", "Principal": "*", "Resource": "*""#, "missing Action"),
            (r#""Effect": "Allow", "Principal": "*", "Action": "s3:GetObject""#, "missing Resource"),
            (r#""Effect": "Allow", "Principal": "*", "Action": [], "Resource": "*""#, "empty list"),
            (r#""Effect": "Deny", "Principal": "*", "Action": "s3:GetObjekt", "Resource": "*""#, "unknown action"),
            (r#""Effect": "Allow", "NotPrincipal": {"AWS": "bob"}, "Action": "*", "Resource": "*""#, "everyone else"),
            (
                r#""Effect": "Allow", "Principal": "*", "Action": "*", "Resource": "arn:aws:s3:::c/*""#,
                "not in the bucket",
            ),
            (r#""Effect": "Allow", "Principal": "*", "Action": "*", "Resource": "arn:aws:sqs:::b""#, "not an S3 ARN"),
            (r#""Effect": "Allow", "Principal": "*", "Action": "*", "Resource": "b/*""#, "not an S3 ARN"),
            (&extended(r#""Effect": "Deny""#), "duplicate field"),
            (&extended(r#""NotAction": "s3:PutObject""#), "both Action"),
            (&extended(r#""Conditions": {}"#), "unknown field"),
            (&extended(r#""Condition": {"Bool": {}, "Bool": {}}"#), "duplicate key"),
            (
                &extended(r#""Condition": {"Bool": {"aws:SecureTransport": "true", "aws:SecureTransport": "false"}}"#),
                "duplicate key",
            ),
            (&extended(r#""Condition": {"StringEquals": {"s3:prefix": {"a": "b"}}}"#), "invalid type"),
        ] {
            let message = parse_statement(statement).expect_err(statement).to_string();
            assert!(message.contains(expected), "{statement}: {message}");
        }
        for text in [
            "",
            "[]",
            r#"{"Statement": []}"#,
            r#"{"Version": "2026-01-01", "Statement": []}"#,
            &"[".repeat(10_000),
            &format!(r#"{{"Id": "{}", "Statement": []}}"#, "x".repeat(POLICY_LENGTH_MAX)),
        ] {
            assert!(Policy::parse_bucket_policy(text, "b").is_err());
        }
        let with_principal = format!(r#"{{"Statement": {{{GET}}}}}"#);
        assert!(Policy::parse_identity_policy(&with_principal).is_err());
    }

    #[test]
    fn deny_overrides_allow_in_any_order() {
        let deny = GET.replace("Allow", "Deny").replace("b/*", "b/secret/*");
        for statements in [format!("{{{GET}}}, {{{deny}}}"), format!("{{{deny}}}, {{{GET}}}")] {
            let policy = Policy::parse_bucket_policy(&format!(r#"{{"Statement": [{statements}]}}"#), "b").unwrap();
            let outcome = |key: &[u8]| policy.evaluate(Requester::new(""), Action::GetObject, key, &EmptyContext);
            assert_eq!(
                (outcome(b"b/x"), outcome(b"b/secret/x"), outcome(b"b")),
                (PolicyOutcome::Allow, PolicyOutcome::Deny, PolicyOutcome::NoMatch)
            );
        }
    }

    #[test]
    fn detects_public_policies() {
        let is_public_with =
            |condition: &str| parse_statement(&format!(r#"{GET}, "Condition": {condition}"#)).unwrap().is_public();
        assert!(parse_statement(GET).unwrap().is_public());
        assert!(!parse_statement(&GET.replace("Allow", "Deny")).unwrap().is_public());
        assert!(!parse_statement(&GET.replace(r#""*", "A"#, r#"{"AWS": "bob"}, "A"#)).unwrap().is_public());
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
            assert_eq!(is_public_with(condition), public, "{condition}");
        }
    }

    #[test]
    fn arbitrary_documents_never_panic() {
        let corpus = concat!(env!("CARGO_MANIFEST_DIR"), "/corpus/policy");
        let words =
            [&b"\"Statement\""[..], b"\"Condition\"", b"\"Action\"", b"${aws:username}", b"s3:*", b"arn:aws:s3:::b/*"];
        ozone_fuzz::fuzz(corpus, &words, |bytes| {
            let text = String::from_utf8_lossy(bytes);
            let parsed = Policy::parse_bucket_policy(&text, "b");
            if let Ok(policy) = &parsed {
                // Evaluating an accepted policy must not panic either.
                policy.evaluate(Requester::new("bob"), Action::GetObject, b"b/k", &EmptyContext);
            }
            parsed.is_ok()
        });
    }
}
