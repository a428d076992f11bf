//! Collects the changes that make a cluster match its declarations.

use std::fmt;

use ozone_client::CallContext;
use ozone_client::proto::om::v1 as om;
use ozone_common::{Error, Result};
use serde::Serialize;

use super::Target;

/// The request that makes one change.
#[derive(Clone)]
pub(super) enum Request {
    PutPolicy(om::PutPolicy),
    ChangeIdentity(om::ChangeIdentity),
    PutAccessKey(om::PutAccessKey),
    CreateVolume(om::CreateVolume),
    UpdateVolume(om::UpdateVolume),
    CreateBucket(om::CreateBucket),
    UpdateBucket(om::UpdateBucket),
    SetReplication(om::SetBucketReplication),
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
    /// Returns the replication that the change declares for a bucket, if it declares one.
    pub fn replication(&self) -> Option<&str> {
        match &self.request {
            Request::CreateBucket(om::CreateBucket { replication, .. })
            | Request::SetReplication(om::SetBucketReplication { replication, .. }) => {
                Some(replication.as_str()).filter(|replication| !replication.is_empty())
            }
            _ => None,
        }
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.detail.is_empty() { "" } else { ": " };
        write!(f, "{} {} {}{separator}{}", self.action, self.kind, self.name, self.detail)
    }
}

/// The kind and the name of something that is declared, such as `("bucket", "/s3v/logs")`.
pub(super) type Subject<'a> = (&'static str, &'a str);

/// Compares declarations with the cluster. The sibling modules add its methods for each kind of declaration.
pub(super) struct Planner<'a> {
    pub target: Target<'a>,
    changes: Vec<Change>,
    refusals: Vec<String>,
}

impl<'a> Planner<'a> {
    pub fn new(target: Target<'a>) -> Self {
        Self { target, changes: Vec::new(), refusals: Vec::new() }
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

    /// Records that a declaration cannot be applied, which keeps all others from being applied too.
    pub fn refuse(&mut self, (kind, name): Subject<'_>, reason: impl fmt::Display) {
        self.refusals.push(format!("{kind} {name}: {reason}"));
    }

    pub fn finish(self) -> Result<Vec<Change>> {
        match self.refusals.is_empty() {
            true => Ok(self.changes),
            false => Err(Error::invalid(format!("cannot apply the file: {}", self.refusals.join("; ")))),
        }
    }
}
