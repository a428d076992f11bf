//! Writes the audit records of a call: one for each item of a batch, or else one for the call.

use bytes::Bytes;
use ozone_common::telemetry::{AuditBatch, Audited, Outcome, Source};
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1::{self as om, om_request, om_response::Op};

use super::decode_reply;
use crate::prepare::identity::Identity;
use crate::prepare::operations::{self, Action, Items, Resource};

/// Audits a change or a denial, and a user's read if `om.audit_reads` is set.
///
/// It also audits a change whose call is dropped, at its deadline or with its session, because the log may still commit
/// the command.
pub(super) struct AuditGuard<'a> {
    identity: &'a Identity,
    action: Action,
    /// For `Authorize`: the action that it checks. A refusal is audited as that action's, which will not be sent.
    wrapped: Option<Action>,
    resource: &'a Resource,
    items: Items,
    is_finished: bool,
}

impl<'a> AuditGuard<'a> {
    pub fn new(identity: &'a Identity, action: Action, resource: &'a Resource, op: &om_request::Op) -> Self {
        let wrapped = match op {
            om_request::Op::Authorize(request) => operations::wrapped(request),
            _ => None,
        };
        let items = Items::of(wrapped.as_ref().unwrap_or(op));
        let wrapped = wrapped.map(|op| operations::classify(&op).0);
        Self { identity, action, wrapped, resource, items, is_finished: false }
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
        let Identity { user, real_user, access_key, origin, protocol, rule_note, .. } = self.identity;
        let source = Source { real_user, access_key, client: origin.address, protocol: *protocol };
        let request_id = &origin.request_id;
        let mut batch = AuditBatch::new(Audited { role: "om", who: user, op: action.name(), request_id, source });
        let rules = rule_note.take();
        let reply = match result {
            Ok(bytes) if action == Action::DeleteKeys || matches!(self.resource, Resource::Key(..)) => {
                decode_reply(bytes.clone()).inspect_err(|error| tracing::error!(%error, "failed to audit a reply")).ok()
            }
            _ => None,
        };
        let mut add = |index, resource: &dyn std::fmt::Display| {
            let (version, failure) = reply.as_ref().map_or(("", None), |reply| result_of_item(reply, index));
            let version = if version.is_empty() { self.items.version(index) } else { version };
            let error = failure.as_ref().or(result.as_ref().err());
            batch.add(resource, version, error.map_or(Outcome::AllowedBy(rules.of(index)), Outcome::Failure));
        };
        match self.items.resources() {
            resources if resources.len() == 0 => add(0, self.resource),
            resources => resources.enumerate().for_each(|(index, resource)| add(index, &resource)),
        }
    }
}

impl Drop for AuditGuard<'_> {
    fn drop(&mut self) {
        if !self.is_finished && self.action.changes() {
            let text = "the call timed out or its session ended; the change may have been applied";
            self.write(self.action, &Err(Error::new(ErrorCode::DeadlineExceeded, text)));
        }
    }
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
