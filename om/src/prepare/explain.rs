//! Explains why an S3 request would be allowed or denied. It decides nothing itself, but observes the checks that real
//! requests pass, in their order:
//!
//! ```text
//!   S3's rules ─ refuse ───────────────────────────────────────────────────▶ denied
//!              ├ allow ──────────▶ the volume's ACL and modes ─────────────▶ allowed or denied
//!              └ do not apply ───▶ native ACLs and modes, if in force ─────▶ allowed or denied
//! ```

use std::cell::RefCell;
use std::sync::Arc;

use bytes::Bytes;
use ozone_common::id::BucketId;
use ozone_common::{Error, ErrorCode};
use ozone_encryption::SSE_KMS;
use ozone_iam::{
    AccessRequest, Action, Decision, Explanation, MatchedStatement, PolicySource, Reason, Rules, ServiceAction,
    Verdict, statement_text,
};
use ozone_proto::om::v1::{self as om, AccessRule, SettingKind, om_request::Op};

use crate::core::access::policy::{BucketRulesCache, Evaluator, Needs, Scope, Standard, Target};
use crate::core::access::{self, Allowed, Caller, Extent, Policies, Question, RequiredAccess, Rule, Subject};
use crate::core::identity::acl::find_row;
use crate::core::identity::policy;
use crate::core::{CoreError, NamespaceView, Settings, encryption, find_bucket, list};
use crate::prepare::{convert, operations};
use crate::tables::bucket::BucketRow;
use crate::tables::identity::{self, IdentityKind};
use crate::tables::setting;

/// An S3 request to explain.
pub(crate) struct Probe<'a> {
    pub view: &'a NamespaceView<'a>,
    pub settings: Settings,
    pub buckets: &'a Arc<BucketRulesCache>,
    /// The requester as policies see it.
    pub subject: Subject,
    /// The requester as native ACLs and modes see it.
    pub caller: Caller,
    pub action: Action,
    /// The volume and the name of the bucket.
    pub volume: &'a str,
    pub bucket: &'a str,
    /// The key, or the prefix of a listing.
    pub key: Bytes,
    /// Whether the reader may learn everything. Otherwise the reader is the requester.
    pub is_for_admin: bool,
    /// Whether a missing key counts as one without permissions of its own.
    pub assumes_key: bool,
}

/// The result of S3's rules for one action.
struct Evaluation {
    verdict: Verdict,
    explanation: Explanation,
    /// Whether the action looks up a key that does not exist.
    misses_key: bool,
    /// Whether the object's owner, ACL or tags affect the result.
    depends_on_object: bool,
    /// Whether only a share allows the action.
    by_share: bool,
}

/// The rule that decided a request.
struct Outcome {
    allowed: bool,
    rule: AccessRule,
    detail: String,
}

impl Outcome {
    fn new(allowed: bool, rule: AccessRule) -> Self {
        Self { allowed, rule, detail: String::new() }
    }
}

/// Returns the rule behind the OM's refusal under S3's rules, which concerns the files of an Iceberg table.
fn refusing_policy(denial: &str) -> AccessRule {
    let is = |reason| Verdict::Denied(reason).refusal().is_some_and(|text| denial.contains(text));
    if is(Reason::BucketPolicy) {
        AccessRule::BucketPolicy
    } else if is(Reason::IdentityPolicy) {
        AccessRule::IdentityPolicy
    } else {
        AccessRule::NoAllow
    }
}

/// Parses the name of an action, with or without `s3:`.
pub(crate) fn parse_action(name: &str) -> Result<Action, Error> {
    let bare = name.strip_prefix("s3:").unwrap_or(name);
    let found = Action::ALL.iter().find(|action| action.name().eq_ignore_ascii_case(bare));
    found.copied().ok_or_else(|| Error::invalid(format!("unknown S3 action `{name:.64}`")))
}

impl Probe<'_> {
    /// Explains the request.
    ///
    /// # Errors
    /// Fails if a name is invalid, the bucket does not exist, or the action cannot be explained.
    pub fn explain(&self) -> Result<om::AccessExplanation, CoreError> {
        let (op, target) = self.operation()?;
        let required = operations::required_access(&op)?;
        let bucket = match self.scope()? {
            Scope::Bucket(address) => Some(find_bucket(self.view, &address)?),
            Scope::Volume(..) => None,
        };
        let evaluation = match self.refusal_of_signer(&target)? {
            Some(refusal) => refusal,
            None => self.evaluate(self.action, target)?,
        };
        let mut outcome = self.conclude(&evaluation, bucket.as_ref(), &op, &required)?;
        // The gateway looks up an object whose owner, ACL or tags affect the result, before it changes it.
        if outcome.allowed && evaluation.depends_on_object && !matches!(op, Op::LookupKey(_)) {
            let lookup = om::LookupKey { bucket: self.address(), key: self.key.clone(), ..Default::default() };
            let lookup = Op::LookupKey(lookup);
            let read = self.decide(true, &lookup, &operations::required_access(&lookup)?)?;
            outcome = if read.allowed { outcome } else { read };
        }
        let listing = || self.evaluate(Action::ListBucket, Target::Listing(self.key.clone(), Bytes::new()));
        // Only a user who may list the bucket learns that a key does not exist.
        if evaluation.misses_key
            && !self.assumes_key
            && outcome.allowed
            && evaluation.verdict == Verdict::Allowed
            && !self.conclude(&listing()?, bucket.as_ref(), &op, &required)?.allowed
        {
            outcome = Outcome::new(false, AccessRule::MissingKey);
        }
        if let Some(bucket) = bucket.as_ref().filter(|_| outcome.allowed) {
            outcome = self.key_refusal(bucket)?.unwrap_or(outcome);
        }
        let volume = self.volume.to_owned();
        let mut response =
            om::AccessExplanation { volume, groups: self.subject.principal.groups.clone(), ..Default::default() };
        if !self.is_for_admin
            && !outcome.allowed
            && evaluation.depends_on_object
            && listing()?.verdict != Verdict::Allowed
        {
            // Any cause would tell whether the object exists.
            return Ok(om::AccessExplanation { rule: AccessRule::Undisclosed.into(), ..response });
        }
        response.missing_key = evaluation.misses_key && (self.is_for_admin || outcome.allowed);
        response.statements = self.statements(&evaluation.explanation, bucket.as_ref(), &outcome)?;
        let Outcome { allowed, rule, detail } = outcome;
        let by_share = evaluation.by_share && allowed && rule == AccessRule::BucketPolicy;
        Ok(om::AccessExplanation { allowed, rule: rule.into(), detail, by_share, ..response })
    }

    /// Returns keys below the probe's that the policies name for the requester.
    pub fn example_keys(&self) -> Result<Vec<Vec<u8>>, CoreError> {
        let needs = Needs::new(self.scope()?);
        let evaluator = Evaluator::new(self.view, 0, &self.subject, &needs, self.buckets)?;
        Ok(evaluator.map(|evaluator| evaluator.example_keys(&self.key)).unwrap_or_default())
    }

    /// Behind a link into the requester's tenant, the gateway knows only the policies of the user who signed. Returns
    /// their result if they lack an `Allow`.
    fn refusal_of_signer(&self, target: &Target) -> Result<Option<Evaluation>, CoreError> {
        if !self.subject.has_other_policies() {
            return Ok(None);
        }
        let signer = Subject { tenancy: None, ..self.subject.clone() };
        let evaluation = self.evaluate_as(&signer, self.action, target.clone())?;
        Ok((evaluation.verdict == Verdict::Unmatched).then(|| Evaluation {
            explanation: Explanation { statements: Vec::new(), ..evaluation.explanation },
            ..evaluation
        }))
    }

    /// Returns the refusal of the SSE-KMS key that a read or write needs, if a policy denies it.
    fn key_refusal(&self, bucket: &BucketRow) -> Result<Option<Outcome>, CoreError> {
        let default = || encryption::default_kms_key(self.view, bucket);
        let (action, key) = match self.action {
            Action::PutObject => (ServiceAction::GenerateDataKey, default()?),
            Action::GetObject => match find_row(self.view, bucket, &convert::key(self.key.clone())?, None)? {
                Some(row) => {
                    (ServiceAction::Decrypt, row.encryption().filter(|it| it.kind == SSE_KMS).map(|it| it.key.clone()))
                }
                None => (ServiceAction::Decrypt, default()?.filter(|_| self.assumes_key)),
            },
            _ => return Ok(None),
        };
        let (Some(key), needs) = (key, Needs::new(self.scope()?)) else { return Ok(None) };
        let evaluator = Evaluator::new(self.view, 0, &self.subject, &needs, self.buckets)?;
        Ok(evaluator.and_then(|evaluator| evaluator.key_refusal(action, &key)).map(|reason| {
            let rule = if self.caller.user.is_empty() {
                AccessRule::DefaultDeny
            } else if Verdict::Denied(Reason::BucketPolicy).refusal() == Some(reason) {
                AccessRule::BucketPolicy
            } else {
                AccessRule::IdentityPolicy
            };
            Outcome { allowed: false, rule, detail: format!("{action} with the key `{key}` is refused: {reason}") }
        }))
    }

    /// Returns whether the requester may read the bucket's policy, or the request concerns no existing bucket.
    pub fn may_read_bucket_policy(&self) -> Result<bool, CoreError> {
        let Scope::Bucket(address) = self.scope()? else { return Ok(true) };
        let bucket = find_bucket(self.view, &address)?;
        let op = self.get_setting(SettingKind::Policy);
        let evaluation = self.evaluate(Action::GetBucketPolicy, Target::Bucket)?;
        Ok(self.conclude(&evaluation, Some(&bucket), &op, &operations::required_access(&op)?)?.allowed)
    }

    fn address(&self) -> Option<om::BucketAddress> {
        Some(om::BucketAddress { volume: self.volume.to_owned(), bucket: self.bucket.to_owned() })
    }

    fn scope(&self) -> Result<Scope, Error> {
        let volume = self.volume.to_owned();
        Ok(match self.action {
            Action::ListAllMyBuckets => Scope::Volume(volume, String::new()),
            Action::CreateBucket => Scope::Volume(volume, self.bucket.to_owned()),
            _ => Scope::Bucket(convert::address(self.address())?),
        })
    }

    fn get_setting(&self, kind: SettingKind) -> Op {
        Op::GetSetting(om::GetSetting { address: self.address(), kind: kind.into() })
    }

    fn put_setting(&self, kind: SettingKind) -> Op {
        Op::PutSetting(om::PutSetting { address: self.address(), kind: kind.into(), ..Default::default() })
    }

    /// Returns the call that the S3 gateway makes for the action, and the action's target.
    fn operation(&self) -> Result<(Op, Target), Error> {
        use Action as A;
        let bucket = self.address();
        let key = self.key.clone();
        let listing = Target::Listing(key.clone(), Bytes::new());
        let object = || convert::key(self.key.clone()).map(|key| Target::Key(key.to_shared(), String::new()));
        Ok(match self.action {
            A::ListAllMyBuckets => {
                let volume = self.volume.to_owned();
                (Op::ListBuckets(om::ListBuckets { volume, ..Default::default() }), Target::Bucket)
            }
            A::CreateBucket => {
                (Op::CreateBucket(om::CreateBucket { address: bucket, ..Default::default() }), Target::Bucket)
            }
            A::DeleteBucket => (Op::DeleteBucket(om::DeleteBucket { address: bucket }), Target::Bucket),
            A::ListBucket => (Op::ListKeys(om::ListKeys { bucket, prefix: key, ..Default::default() }), listing),
            A::ListBucketVersions => {
                (Op::ListVersions(om::ListVersions { bucket, prefix: key, ..Default::default() }), listing)
            }
            A::ListBucketMultipartUploads => {
                (Op::ListUploads(om::ListUploads { bucket, prefix: key, ..Default::default() }), listing)
            }
            A::GetBucketPolicy => (self.get_setting(SettingKind::Policy), Target::Bucket),
            A::GetBucketAcl => (self.get_setting(SettingKind::Acl), Target::Bucket),
            A::GetLifecycleConfiguration => (self.get_setting(SettingKind::Lifecycle), Target::Bucket),
            A::PutBucketPolicy | A::DeleteBucketPolicy => (self.put_setting(SettingKind::Policy), Target::Bucket),
            A::PutLifecycleConfiguration => (self.put_setting(SettingKind::Lifecycle), Target::Bucket),
            A::PutBucketVersioning => {
                (Op::UpdateBucket(om::UpdateBucket { address: bucket, ..Default::default() }), Target::Bucket)
            }
            A::GetObject | A::GetObjectVersion | A::GetObjectTagging | A::GetObjectAcl => {
                (Op::LookupKey(om::LookupKey { bucket, key, ..Default::default() }), object()?)
            }
            A::PutObject => (Op::CommitKey(om::CommitKey { bucket, key, ..Default::default() }), object()?),
            A::DeleteObject => (Op::DeleteKey(om::DeleteKey { bucket, key, ..Default::default() }), object()?),
            A::PutObjectTagging | A::DeleteObjectTagging => {
                (Op::SetTags(om::SetTags { bucket, key, ..Default::default() }), object()?)
            }
            other => return Err(Error::invalid(format!("the action {other} cannot be tested"))),
        })
    }

    /// Evaluates S3's rules. A key in a snapshot or in the trash is evaluated under several names, of which the most
    /// restrictive one is reported.
    fn evaluate(&self, action: Action, target: Target) -> Result<Evaluation, CoreError> {
        self.evaluate_as(&self.subject, action, target)
    }

    fn evaluate_as(&self, subject: &Subject, action: Action, target: Target) -> Result<Evaluation, CoreError> {
        let need = (action, target);
        let needs = Needs { grants: vec![need.clone()], ..Needs::new(self.scope()?) };
        needs.check_lengths()?;
        let steps = RefCell::new(Vec::new());
        let observe = |request: &AccessRequest<'_>, rules: &Rules<'_>, verdict: Verdict| {
            steps.borrow_mut().push((verdict, ozone_iam::explain(request, rules)));
        };
        let evaluator = Evaluator::new(self.view, 0, subject, &needs, self.buckets)?;
        let evaluator = evaluator.ok_or_else(|| Error::new(ErrorCode::BucketNotFound, "the bucket does not exist"))?;
        let evaluator = evaluator.observed_by(&observe);
        let verdict = evaluator.evaluate(&need)?;
        let deciding = steps.take().into_iter().find(|(step, _)| *step == verdict);
        // No rule is evaluated for an anonymous request for deleted data.
        let unevaluated = || Explanation {
            decision: Decision::Denied(Reason::ImplicitDeny),
            is_blocked: false,
            statements: Vec::new(),
        };
        let mut explanation = deciding.map_or_else(unevaluated, |(_, explanation)| explanation);
        let by_share = verdict == Verdict::Allowed && !explanation.decision.is_allowed();
        if by_share {
            (explanation.decision, explanation.is_blocked) = (Decision::Allowed(Reason::BucketPolicy), false);
            let statement = |index| MatchedStatement { source: PolicySource::Bucket, index, is_deny: false };
            explanation.statements.extend(evaluator.share_index(action, &self.key).map(statement));
        }
        let depends_on_object = evaluator.depends_on_object(action);
        let looks_up =
            depends_on_object || matches!(action, Action::GetObject | Action::GetObjectTagging | Action::GetObjectAcl);
        let misses_key = looks_up && !evaluator.contains(&self.key)?;
        Ok(Evaluation { verdict, explanation, misses_key, depends_on_object, by_share })
    }

    /// Returns the outcome of `op`, given the result of S3's rules.
    fn conclude(
        &self,
        Evaluation { verdict, explanation, .. }: &Evaluation,
        bucket: Option<&BucketRow>,
        op: &Op,
        required: &[RequiredAccess],
    ) -> Result<Outcome, CoreError> {
        let denied = |rule| Outcome::new(false, if explanation.is_blocked { AccessRule::PublicBlock } else { rule });
        let has_native_rules =
            self.settings.acl_enabled || bucket.is_some_and(|it| it.is_shared() || it.ranger.is_some());
        match (*verdict, explanation.decision) {
            (Verdict::Allowed, Decision::Allowed(reason)) => {
                let outcome = self.decide(true, op, required)?;
                let is_by_policy = outcome.allowed && outcome.rule != AccessRule::Ranger;
                Ok(if is_by_policy { Outcome { rule: self.allowing_rule(reason, bucket), ..outcome } } else { outcome })
            }
            (Verdict::NotPublic, _) => Ok(Outcome::new(false, AccessRule::NotPublic)),
            (Verdict::Denied(Reason::BucketPolicy), _) => Ok(Outcome::new(false, AccessRule::BucketPolicy)),
            (Verdict::Denied(_), _) => Ok(Outcome::new(false, AccessRule::IdentityPolicy)),
            // The listing shows only what the user may use, so it needs no `Allow`.
            (Verdict::Unmatched, _) if matches!(op, Op::ListBuckets(_)) => self.decide(false, op, required),
            // Only an owner changes a bucket's settings without a policy.
            (Verdict::Undecided, _)
                if has_native_rules
                    && !self.caller.user.is_empty()
                    && !matches!(op, Op::PutSetting(_) | Op::UpdateBucket(_)) =>
            {
                let outcome = self.decide(false, op, required)?;
                Ok(if !outcome.allowed && explanation.is_blocked { denied(outcome.rule) } else { outcome })
            }
            (Verdict::Undecided, _) => Ok(denied(AccessRule::DefaultDeny)),
            _ => Ok(denied(AccessRule::NoAllow)),
        }
    }

    fn allowing_rule(&self, reason: Reason, bucket: Option<&BucketRow>) -> AccessRule {
        match reason {
            Reason::IdentityPolicy => AccessRule::IdentityPolicy,
            Reason::BucketPolicy => AccessRule::BucketPolicy,
            Reason::Acl => AccessRule::S3Acl,
            _ if self.subject.is_admin => AccessRule::Admin,
            _ if self.subject.acting().is_tenant_admin => AccessRule::TenantAdmin,
            _ if bucket.is_none() => AccessRule::Account,
            _ => AccessRule::Owner,
        }
    }

    /// Returns the OM's decision on the gateway's call.
    fn decide(&self, gateway_authorized: bool, op: &Op, required: &[RequiredAccess]) -> Result<Outcome, CoreError> {
        let needs = Needs::new(self.scope()?);
        let policies = Policies::new(needs, self.subject.clone(), self.buckets, Standard::OriginalsOnly)?;
        let mut caller = Caller { gateway_authorized, policies, ..self.caller.clone() };
        let extent = if required.iter().any(access::catalog::is_removal) { Extent::Whole } else { Extent::Limited };
        let decision = access::decide(self.view, &self.settings, &mut caller, Question::new(required, extent))?;
        let limit = decision.verdict.as_ref().map_or(Ok(None), |allowed| self.limit_of_listing(op, allowed))?;
        let denial = match decision.verdict {
            Err(error) if error.code != ErrorCode::PermissionDenied => return Err(error.into()),
            verdict => verdict.err().map(|error| error.message),
        };
        let rule = match decision.rule {
            Rule::S3 if let Some(text) = &denial => refusing_policy(text),
            Rule::Admin => AccessRule::Admin,
            Rule::VolumeAcl if denial.is_some() => AccessRule::VolumeAcl,
            Rule::S3 | Rule::VolumeAcl | Rule::NativeAcl => AccessRule::NativeAcl,
            Rule::Ranger => AccessRule::Ranger,
            Rule::Superuser => AccessRule::Superuser,
            Rule::Mode => AccessRule::Mode,
        };
        let allowed = denial.is_none();
        Ok(match self.deciding_policy(denial.as_deref())? {
            Some(detail) => {
                let detail = Vec::from_iter([detail].into_iter().chain(limit)).join("; ");
                Outcome { allowed, rule: AccessRule::Ranger, detail }
            }
            None => Outcome { allowed, rule, detail: denial.or(limit).unwrap_or_default() },
        })
    }

    /// If `op` is a listing that is allowed only with a delimiter, says where the first page without one fails. A probe
    /// that assumes its key is about rules alone, and reads no page.
    fn limit_of_listing(&self, op: &Op, allowed: &Allowed<'_>) -> Result<Option<String>, CoreError> {
        if !matches!(op, Op::ListKeys(_) | Op::ListVersions(_)) || self.assumes_key || allowed.permissions.is_none() {
            return Ok(None);
        }
        let address = convert::address(self.address())?;
        let request = om::ListKeys { prefix: self.key.clone(), ..Default::default() };
        let first_page = |view: &NamespaceView<'_>| list::keys(view, &address, &request);
        match allowed.list(self.view, self.caller.user.is_empty(), &self.key, first_page) {
            Err(CoreError::Rejected(error)) if error.code == ErrorCode::PermissionDenied => {
                Ok(Some(format!("a listing without the delimiter `/` fails: {}", error.message)))
            }
            // The real request reports any other refusal itself.
            Ok(_) | Err(CoreError::Rejected(_)) => Ok(None),
            Err(stop) => Err(stop),
        }
    }

    /// Describes the policy of Ranger that has decided the last check, or the lack of one if that has refused it. Returns
    /// `None` if something else has decided.
    fn deciding_policy(&self, denial: Option<&str>) -> Result<Option<String>, CoreError> {
        let Scope::Bucket(address) = self.scope()? else { return Ok(None) };
        let Some(om::RangerBinding { service, .. }) = find_bucket(self.view, &address)?.ranger else { return Ok(None) };
        let (caller, mut found) = (&self.caller, None);
        caller.ranger.replay((&caller.user, &caller.groups), |check, _, request, decision| {
            if let Some(policy) = decision.policy.filter(|_| found.is_none() && check.is_allowed == denial.is_none()) {
                let verb = if decision.outcome == ozone_ranger::Outcome::Allowed { "allows" } else { "denies" };
                let kind = if policy.is_tag { "tag policy" } else { "policy" };
                let (id, name, access) = (policy.id, &policy.name, request.access.name());
                found = Some(format!("{kind} {id} (`{name}`) of the Ranger service `{service}` {verb} {access}"));
            }
        });
        Ok(found.or_else(|| denial.filter(|text| text.contains("Ranger service")).map(str::to_owned)))
    }

    /// Describes the matching statements that the reader may see.
    fn statements(
        &self,
        explanation: &Explanation,
        bucket: Option<&BucketRow>,
        outcome: &Outcome,
    ) -> Result<Vec<om::MatchedStatement>, CoreError> {
        let view = self.view;
        let principal = self.subject.acting();
        let row = identity::get(view, IdentityKind::User, &principal.user)?;
        let groups = [&principal.groups[..], &principal.unconfirmed_groups].concat();
        let names = Vec::from_iter(policy::names(view, &row, &groups)?);
        let bucket_policy = match bucket {
            Some(bucket) => setting::get(view, BucketId(bucket.id), SettingKind::Policy)?,
            None => None,
        };
        let mut statements = Vec::new();
        for matched in &explanation.statements {
            let mut statement =
                om::MatchedStatement { index: matched.index as u32, deny: matched.is_deny, ..Default::default() };
            let (rule, document) = match matched.source {
                PolicySource::Bucket => {
                    let document = String::from_utf8_lossy(bucket_policy.as_deref().unwrap_or_default());
                    (AccessRule::BucketPolicy, document.into_owned())
                }
                PolicySource::Identity(index) => {
                    let name = names.get(index).ok_or_else(|| Error::internal("a matched policy has no name"))?;
                    for group in &groups {
                        if identity::get(view, IdentityKind::Group, group)?.policies.contains(name) {
                            statement.groups.push(group.clone());
                        }
                    }
                    statement.policy = name.clone();
                    statement.direct = row.policies.contains(name);
                    let document = identity::policy(view, name)?.map(|policy| policy.document);
                    (AccessRule::IdentityPolicy, document.unwrap_or_default())
                }
            };
            statement.text = statement_text(&document, matched.index).unwrap_or_default();
            statement.decides = rule == outcome.rule && matched.is_deny != outcome.allowed;
            statements.push(statement);
        }
        Ok(statements)
    }
}
