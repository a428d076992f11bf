//! Handles admin requests, such as membership changes and leadership transfers.

use ozone_common::{Error, ErrorCode, RetryClass};

use super::Member;
use crate::call::{GroupMember, GroupMembers};
use crate::core::{Change, RequestError, Role};
use crate::executor::Executor;
use crate::group::inbox::ControlRequest;

impl<E: Executor> Member<E> {
    pub(super) fn handle_control(&mut self, request: ControlRequest) {
        match request {
            ControlRequest::ChangeMembers(change, reply_tx) => match self.parts.raft.change_members(change) {
                // The reply is sent once the entry is applied.
                Ok(id) => {
                    tracing::info!(group = self.parts.name, ?change, entry = %id, "proposed a Raft membership change");
                    self.admin_waiters.push((id, reply_tx));
                }
                Err(rejection) => {
                    let _ignored = reply_tx.send(self.rejected_change_result(&rejection, change));
                }
            },
            ControlRequest::TransferLeadership(to, reply_tx) => {
                let result = match self.parts.raft.transfer_leadership(to) {
                    // A client that missed the response retries at the new leader.
                    Err(RequestError::NotAnotherVoter(_)) if to == self.parts.raft.id() => Ok(()),
                    result => result.map_err(|rejection| self.rejection(&rejection)),
                };
                let _ignored = reply_tx.send(result);
            }
            ControlRequest::Finalize(reply_tx) => {
                let current = self.parts.position.layout;
                let latest = self.parts.layout;
                if current >= latest {
                    let _ignored = reply_tx.send(Ok(()));
                    return;
                }
                if let Some(error) = self.unsupported_layout_error(latest) {
                    let _ignored = reply_tx.send(Err(error));
                    return;
                }
                match self.parts.raft.change_layout(latest) {
                    Ok(id) => self.admin_waiters.push((id, reply_tx)),
                    Err(rejection) => {
                        let _ignored = reply_tx.send(Err(self.rejection(&rejection)));
                    }
                }
            }
            ControlRequest::Describe(reply_tx) => {
                let _ignored = reply_tx.send(self.describe());
            }
            ControlRequest::Status(reply_tx) => {
                let _ignored = reply_tx.send(self.status());
            }
            ControlRequest::ChangeTime(change, admin_ms, reply_tx) => self.change_time(change, admin_ms, reply_tx),
            ControlRequest::Report(member, report) => self.peer_reported(member, report),
            ControlRequest::PeerDisk(member, is_full) => self.monitor.peers.record_disk(member, is_full),
            ControlRequest::Witness(offset) => self.witness_reported(offset),
            ControlRequest::Snapshot => self.snapshot_requested = true,
            ControlRequest::StoreCorrupt(detail) => {
                tracing::error!(group = self.parts.name, error = detail, "found corruption in the store");
                self.corruption = Some(detail);
            }
        }
    }

    /// Returns an error if another member's build does not support `layout`, or is not known to support it.
    fn unsupported_layout_error(&self, layout: u32) -> Option<Error> {
        let others = self.parts.raft.members().iter().filter(|member| *member != self.parts.raft.id());
        let mut layouts = others.map(|member| (member, self.parts.transport.layout(member)));
        let (member, supported) =
            layouts.find(|(_, supported)| supported.is_none_or(|supported| supported < layout))?;
        let problem = supported.map_or("has not reported its version".to_owned(), |supported| {
            format!("supports only versions up to {supported}")
        });
        let text =
            format!("cannot finalize layout version {layout}: member {member} {problem}; upgrade and start it first");
        Some(Error::new(ErrorCode::Unavailable, text))
    }

    /// Converts a rejected membership change to a result. It is a success if the membership already reflects the
    /// change.
    fn rejected_change_result(&self, rejection: &RequestError, change: Change) -> Result<(), Error> {
        let members = self.parts.raft.members();
        let is_redundant = match change {
            Change::AddLearner(member) => members.contains(member),
            Change::Promote(member) => members.is_voter(member),
            Change::Demote(member) => members.learners().contains(&member),
            Change::Remove(member) => !members.contains(member),
        };
        match rejection {
            RequestError::InvalidChange if is_redundant => Ok(()),
            rejection => Err(self.rejection(rejection)),
        }
    }

    /// Converts a rejection by the Raft core to an error for the caller.
    fn rejection(&self, rejection: &RequestError) -> Error {
        let text = format!("{} group: {rejection}", self.parts.name);
        match rejection {
            RequestError::NotLeader { .. } | RequestError::Transferring { .. } => self.not_leader(),
            RequestError::InvalidChange | RequestError::NotAnotherVoter(_) => Error::invalid(text),
            RequestError::TooManyUncommittedBytes { .. }
            | RequestError::TooManyReads { .. }
            | RequestError::ChangePending { .. }
            | RequestError::NoopUncommitted { .. }
            | RequestError::LearnerBehind { .. } => {
                Error::new(ErrorCode::Unavailable, text).with_retry(RetryClass::Same)
            }
        }
    }

    /// Returns the membership as this member sees it.
    pub fn describe(&self) -> GroupMembers {
        let status = self.parts.raft.status();
        let is_leader = matches!(status.role, Role::Leader { .. });
        let member = |id| GroupMember {
            id,
            voter: status.members.is_voter(id),
            leader: status.leader == Some(id),
            address: self.parts.transport.address(id),
            version: self.parts.transport.version(id),
            matched: if id == status.id {
                Some(status.persisted.0)
            } else {
                self.parts.raft.matched(id).map(|index| index.0)
            },
        };
        GroupMembers {
            founder: self.parts.founder,
            term: status.term.0,
            is_leader,
            last_index: status.last.index.0,
            applied: self.parts.position.index().0,
            digest: self.parts.position.digest,
            layout: self.parts.position.layout,
            layout_supported: self.parts.layout,
            members: status.members.iter().map(member).collect(),
        }
    }
}
