//! Collects the changes that make a cluster match its declarations.

use std::fmt;

use ozone_client::CallContext;
use ozone_client::proto::om::v1::{self as om, SettingKind};
use ozone_common::{Error, ErrorCode, Result};
use ozone_iam::Policy;
use prost::Message;
use serde::Serialize;

use super::Target;

/// The request that makes one change.
#[derive(Clone)]
pub(super) enum Request {
    PutPolicy(om::PutPolicy),
    ChangeIdentity(om::ChangeIdentity),
    PutAccessKey(om::PutAccessKey),
    SetKeyExpiry(om::SetKeyExpiry),
    ChangeUser(om::ChangeUser),
    ChangeTenantUser(om::ChangeTenantUser),
    ChangeAcl(om::ChangeAcl),
    CreateVolume(om::CreateVolume),
    UpdateVolume(om::UpdateVolume),
    CreateBucket(om::CreateBucket),
    UpdateBucket(om::UpdateBucket),
    SetReplication(om::SetBucketReplication),
    SetSchedule(om::SetSnapshotSchedule),
    BindRanger(om::BindRanger),
    PutRemote(om::PutRemote),
    PutSetting(om::PutSetting),
}

/// One change to the cluster. Its text and its JSON form contain no secret.
#[derive(Serialize)]
pub struct Change {
    /// `create` or `update`.
    action: &'static str,
    kind: &'static str,
    name: String,
    detail: String,
    #[serde(skip)]
    pub(super) request: Request,
}

impl Change {
    /// Returns the replications that the change declares for a bucket, and for the transitions of its lifecycle rules.
    pub fn replications(&self) -> Vec<String> {
        let own = match &self.request {
            Request::CreateBucket(om::CreateBucket { replication, .. })
            | Request::SetReplication(om::SetBucketReplication { replication, .. }) => Some(replication.clone()),
            _ => None,
        };
        let rules = self.document::<om::Lifecycle>(SettingKind::Lifecycle).unwrap_or_default().rules;
        let transitions = rules.into_iter().flat_map(|rule| [rule.transitions, rule.noncurrent_transitions].concat());
        let all = own.into_iter().chain(transitions.map(|transition| transition.replication));
        all.filter(|replication| !replication.is_empty()).collect()
    }

    /// Returns the warning for a host without `s3.kms`, if the change makes a bucket depend on a KMS.
    pub fn kms_warning(&self) -> Option<String> {
        self.document::<om::DefaultEncryption>(SettingKind::Encryption).filter(|it| it.algorithm == "aws:kms")?;
        Some(format!(
            "bucket {} encrypts with SSE-KMS, but this host's settings have no `s3.kms`; uploads fail unless the S3 \
             gateways and the OMs have it",
            self.name
        ))
    }

    /// Describes the parts that have no effect in the policy that the change stores.
    pub fn policy_warnings(&self) -> Vec<String> {
        let warnings = match (&self.request, self.setting(SettingKind::Policy)) {
            (Request::PutPolicy(om::PutPolicy { document: Some(document), .. }), _) => policy_warnings(document),
            (_, Some((address, document))) => {
                let policy = Policy::parse_bucket_policy(&String::from_utf8_lossy(document), &address.bucket);
                policy.map(|policy| policy.warnings()).unwrap_or_default()
            }
            _ => Vec::new(),
        };
        warnings.iter().map(|warning| format!("{} {}: {warning}", self.kind, self.name)).collect()
    }

    /// Returns the bucket setting of one kind that the change stores, with its bucket.
    fn setting(&self, kind: SettingKind) -> Option<(&om::BucketAddress, &[u8])> {
        let (address, document) = match &self.request {
            Request::CreateBucket(om::CreateBucket { address, settings, .. }) => {
                (address, &settings.iter().find(|it| it.kind == kind as i32)?.document)
            }
            Request::PutSetting(request) if request.kind == kind as i32 => (&request.address, &request.document),
            _ => return None,
        };
        address.as_ref().zip(document.as_deref())
    }

    fn document<M: Message + Default>(&self, kind: SettingKind) -> Option<M> {
        Some(M::decode(self.setting(kind)?.1).expect("the planner has encoded the document from this type"))
    }
}

/// Describes the parts of an identity policy that have no effect. An invalid policy has none, because it is refused.
pub fn policy_warnings(document: &str) -> Vec<String> {
    Policy::parse_identity_policy(document).map(|policy| policy.warnings()).unwrap_or_default()
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.detail.is_empty() { "" } else { ": " };
        write!(f, "{} {} {}{separator}{}", self.action, self.kind, self.name, self.detail)
    }
}

/// The kind and the name of something that is declared, such as `("bucket", "/s3v/logs")`.
pub(super) type Subject<'a> = (&'static str, &'a str);

/// Converts the error for a volume or bucket that does not exist to `None`.
pub(super) fn existing<T>(outcome: Result<T>) -> Result<Option<T>> {
    match outcome {
        Err(error) if matches!(error.code, ErrorCode::VolumeNotFound | ErrorCode::BucketNotFound) => Ok(None),
        outcome => outcome.map(Some),
    }
}

/// The descriptions of the properties that one request changes.
#[derive(Default)]
pub(super) struct Differences(pub Vec<String>);

impl Differences {
    /// Returns the declared value, and describes the change, if it differs from the current value.
    pub fn changed<T: PartialEq + fmt::Display>(&mut self, name: &str, current: T, declared: Option<T>) -> Option<T> {
        let declared = declared.filter(|declared| *declared != current)?;
        self.0.push(format!("{name} {current} -> {declared}"));
        Some(declared)
    }
}

/// Compares declarations with the cluster. The sibling modules add its methods for each kind of declaration.
pub(super) struct Planner<'a> {
    pub target: Target<'a>,
    changes: Vec<Change>,
    /// The changes that follow all others.
    last: Vec<Change>,
    refusals: Vec<String>,
}

impl<'a> Planner<'a> {
    pub fn new(target: Target<'a>) -> Self {
        Self { target, changes: Vec::new(), last: Vec::new(), refusals: Vec::new() }
    }

    pub fn context(&self) -> CallContext {
        (self.target.context)()
    }

    pub fn create(&mut self, (kind, name): Subject<'_>, detail: String, request: Request) {
        self.changes.push(Change { action: "create", kind, name: name.to_owned(), detail, request });
    }

    pub fn update(&mut self, (kind, name): Subject<'_>, detail: String, request: Request) {
        self.changes.push(Change { action: "update", kind, name: name.to_owned(), detail, request });
    }

    /// Moves the changes that detach a policy or remove a group's user after the other changes planned so far.
    pub fn defer_removals(&mut self) {
        let removals = [om::IdentityChange::DetachPolicy as i32, om::IdentityChange::RemoveUser as i32];
        self.changes.sort_by_key(|change| match &change.request {
            Request::ChangeIdentity(request) => removals.contains(&request.change),
            _ => false,
        });
    }

    /// Moves the latest change to the end of the plan.
    pub fn make_last(&mut self) {
        self.last.extend(self.changes.pop());
    }

    /// Records that a declaration cannot be applied, which keeps all others from being applied too.
    pub fn refuse(&mut self, (kind, name): Subject<'_>, reason: impl fmt::Display) {
        self.refusals.push(format!("{kind} {name}: {reason}"));
    }

    pub fn check_quota(&mut self, subject: Subject<'_>, name: &str, quota: u64, needed: u64) {
        if quota != 0 && quota < needed {
            self.refuse(subject, format!("a {name} of {quota} is too small, because {needed} are needed"));
        }
    }

    pub fn finish(self) -> Result<Vec<Change>> {
        match self.refusals.is_empty() {
            true => Ok(self.changes.into_iter().chain(self.last).collect()),
            false => Err(Error::invalid(format!("cannot apply the file: {}", self.refusals.join("; ")))),
        }
    }
}
