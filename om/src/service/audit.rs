//! Writes the audit records of a call: one for each item of a batch, or else one for the call. Also writes those of the
//! deletes and renames that the OM makes by itself.

use std::sync::Arc;

use bytes::Bytes;
use ozone_common::telemetry::{AuditBatch, Audited, Outcome, Paths, Protocol, Source};
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1::{self as om, om_request, om_response::Op};

use super::{AccessService, decode_reply};
use crate::core::buckets::link;
use crate::core::command::{Command, Rename};
use crate::log::Log;
use crate::prepare::convert;
use crate::prepare::identity::Identity;
use crate::prepare::operations::{self, Action, Items, Resource};

/// Audits a change or a denial, and a user's read if `om.audit_reads` is set.
///
/// It also audits a change whose call is dropped, at its deadline or with its session, because the log may still commit
/// the command.
pub(super) struct AuditGuard<'a, L: Log> {
    access: &'a AccessService<L>,
    identity: &'a Identity,
    action: Action,
    /// For `Authorize`: the action that it checks. A refusal is audited as that action's, which will not be sent.
    wrapped: Option<Action>,
    resource: &'a Resource,
    items: Items,
    /// The path of the object that the client copies, or empty.
    copy_source: String,
    /// The key that a rename asks for.
    renamed_to: Option<Bytes>,
    /// Whether a gateway creates the bucket of `fs.root`, which it does during the first call of any user.
    creates_root: bool,
    is_finished: bool,
}

/// Returns the path of the object whose blocks a commit shares.
fn shared_path(op: &om_request::Op) -> Option<String> {
    let shared = match op {
        om_request::Op::CommitKey(commit) => commit.shared.as_ref(),
        om_request::Op::CommitPart(commit) => commit.shared.as_ref(),
        om_request::Op::SyncFile(sync) => sync.shared.as_ref(),
        _ => None,
    }?;
    let bucket = shared.bucket.as_ref()?;
    Some(format!("/{}/{}/{}", bucket.volume, bucket.bucket, String::from_utf8_lossy(&shared.key)))
}

impl<'a, L: Log> AuditGuard<'a, L> {
    /// `copy_source` is the claim of the call's origin.
    pub fn new(
        access: &'a AccessService<L>,
        (identity, copy_source): (&'a Identity, Option<String>),
        (action, resource): (Action, &'a Resource),
        op: &om_request::Op,
    ) -> Self {
        let wrapped = match op {
            om_request::Op::Authorize(request) => operations::wrapped(request),
            _ => None,
        };
        let items = Items::of(wrapped.as_ref().unwrap_or(op));
        let renamed_to = if let om_request::Op::RenameKey(request) = op { Some(request.to.clone()) } else { None };
        let copy_source = copy_source.filter(|path| identity.protocol == Protocol::S3 && !path.is_empty());
        let copy_source = copy_source.or_else(|| shared_path(op)).unwrap_or_default();
        let wrapped = wrapped.map(|op| operations::classify(&op).0);
        let creates_root =
            matches!(op, om_request::Op::CreateBucket(it) if it.root_mode.is_some()) && identity.is_fs_gateway();
        let is_finished = false;
        Self { access, identity, action, wrapped, resource, items, copy_source, renamed_to, creates_root, is_finished }
    }

    /// Audits the call with its result.
    pub fn finish(mut self, result: &Result<Bytes, Error>, audits_reads: bool) {
        self.is_finished = true;
        let action = self.wrapped.filter(|_| result.is_err()).unwrap_or(self.action);
        if action.changes() || Outcome::from(result).is_denial() || audits_reads && action.rule().is_for_user() {
            self.write(action, result);
        }
    }

    fn write(&self, action: Action, result: &Result<Bytes, Error>) {
        if self.creates_root && !Outcome::from(result).is_denial() {
            let outcome = result.as_ref().map_or_else(Outcome::Failure, |_| Outcome::AllowedBy("fs-root"));
            return own_records("", action.name(), "").add(self.resource, "", outcome);
        }
        let Identity { user, real_user, access_key, key, origin, protocol, rule_note, .. } = self.identity;
        let origin_key = &key.access_key;
        let source = Source { real_user, access_key, origin_key, client: origin.address, protocol: *protocol };
        let request_id = &origin.request_id;
        let rules = rule_note.take();
        let names_key = matches!(action, Action::GetSecret | Action::CreateExpiringKey);
        let reply = match result {
            Ok(bytes) if names_key || action == Action::DeleteKeys || matches!(self.resource, Resource::Key(..)) => {
                decode_reply(bytes.clone()).inspect_err(|error| tracing::error!(%error, "failed to audit a reply")).ok()
            }
            _ => None,
        };
        let of_reply = reply.as_ref().and_then(operations::of_secret);
        let moved_to = match &reply {
            Some(Op::PathDeleted(deleted)) => Some(&deleted.trash).filter(|trash| !trash.is_empty()),
            _ => self.renamed_to.as_ref(),
        };
        let (to, behind_link) = match self.resource {
            Resource::Key(volume, bucket, _) => (
                moved_to.map(|key| Resource::Key(volume.clone(), bucket.clone(), key.clone()).to_string()),
                self.access.bucket_behind_link(volume, bucket),
            ),
            Resource::Bucket(volume, bucket) => (None, self.access.bucket_behind_link(volume, bucket)),
            _ => (None, None),
        };
        let (to, bucket) = (to.as_deref().unwrap_or_default(), behind_link.as_deref().unwrap_or_default());
        let paths = Paths { from: &self.copy_source, to, bucket };
        let mut batch =
            AuditBatch::new(Audited { role: "om", who: user, op: action.name(), request_id, source, paths });
        let mut add = |index, resource: &dyn std::fmt::Display| {
            let (version, failure) = reply.as_ref().map_or(("", None), |reply| result_of_item(reply, index));
            let version = if version.is_empty() { self.items.version(index) } else { version };
            let error = failure.as_ref().or(result.as_ref().err());
            let outcome = error.map_or(Outcome::AllowedBy(rules.of(index)), Outcome::Failure);
            batch.add_change(resource, version, of_reply.as_deref().unwrap_or(self.items.change(index)), outcome);
        };
        match self.items.resources() {
            resources if resources.len() == 0 => add(0, self.resource),
            resources => resources.enumerate().for_each(|(index, resource)| add(index, &resource)),
        }
    }
}

impl<L: Log> Drop for AuditGuard<'_, L> {
    fn drop(&mut self) {
        if !self.is_finished && self.action.changes() {
            let text = "the call timed out or its session ended; the change may have been applied";
            self.write(self.action, &Err(Error::new(ErrorCode::DeadlineExceeded, text)));
        }
    }
}

impl<L: Log> AccessService<L> {
    /// Returns the path of the bucket to which a link leads, or `None` for another name.
    fn bucket_behind_link(&self, volume: &str, bucket: &str) -> Option<Arc<str>> {
        let load = || {
            let address = convert::address(Some(om::BucketAddress { volume: volume.into(), bucket: bucket.into() }))?;
            Ok::<_, Error>(link::follow(&self.shared.log.view(), &address)?.0.map(|source| source.to_string().into()))
        };
        // The call itself has failed if the bucket cannot be read.
        self.authorizer.links.get_or_load(&[volume, bucket].join("/"), self.shared.env.clock.boot(), load).ok()?
    }
}

/// Audits the keys and versions that a command of lifecycle expiry has deleted. `author` has set the rules.
pub(crate) fn audit_expiry(author: &str, reply: Bytes) -> Result<(), Error> {
    let Op::KeysExpired(om::KeysExpired { bucket: Some(at), keys, reply: Some(reply) }) = decode_reply(reply)? else {
        return Ok(());
    };
    let (mut batch, reply) = (own_records(author, "DELETE_EXPIRED_KEY", ""), Op::Deleted(reply));
    for (index, key) in keys.iter().enumerate() {
        // A version that is locked is tried again every day, which is no news.
        if let (version, None) = result_of_item(&reply, index) {
            let resource = format_args!("/{}/{}/{}", at.volume, at.bucket, String::from_utf8_lossy(key));
            batch.add(&resource, version, Outcome::AllowedBy("lifecycle-rule"));
        }
    }
    Ok(())
}

/// Returns a function that audits `command` once it has succeeded, if it renames or empties a trash.
pub(crate) fn trash_auditor(command: &Command) -> Option<impl FnOnce() + use<>> {
    let (action, address, path, to) = match command {
        Command::Rename(Rename { address, from, to, .. }) => (Action::RenameKey, address, from, Some(to)),
        Command::DeletePath { address, path, .. } => (Action::DeletePath, address, path, None),
        _ => return None,
    };
    let [resource, to] = [Some(path), to]
        .map(|key| key.map(|key| format!("{address}/{}", String::from_utf8_lossy(key.as_bytes()))).unwrap_or_default());
    Some(move || own_records("", action.name(), &to).add(&resource, "", Outcome::AllowedBy("trash-interval")))
}

fn own_records<'a>(who: &'a str, op: &'static str, to: &'a str) -> AuditBatch<'a> {
    let paths = Paths { to, ..Paths::default() };
    AuditBatch::new(Audited { role: "om", who, op, request_id: "", source: Source::default(), paths })
}

/// Returns the version that a reply names for the item at `index`, and the error if that item alone has failed.
fn result_of_item(reply: &Op, index: usize) -> (&str, Option<Error>) {
    match reply {
        Op::KeyCommitted(om::KeyCommitted { version, .. })
        | Op::KeyDeleted(om::KeyDeleted { version, .. })
        | Op::KeyFound(om::KeyFound { info: Some(om::KeyInfo { version, .. }), .. }) => (version, None),
        Op::Deleted(om::DeleteKeysReply { errors, deleted }) => {
            let error = errors.get(index).filter(|error| error.code != 0).cloned().map(Error::from);
            (deleted.get(index).map_or("", |deleted| &deleted.version), error)
        }
        _ => ("", None),
    }
}
