//! Handles admin requests, such as membership changes and leadership transfers.

use ozone_common::{Error, ErrorCode, RetryClass};

use super::Member;
use crate::call::{GroupMember, GroupMembers};
use crate::core::{Change, Refused, Role};
use crate::executor::Executor;
use crate::group::inbox::Admin;

impl<E: Executor> Member<E> {
    pub(super) fn administer(&mut self, request: Admin) {
        match request {
            Admin::Change(change, answer) => match self.parts.raft.change_members(change) {
                // The reply is sent once the entry is applied.
                Ok(id) => {
                    tracing::info!(group = self.parts.name, ?change, entry = %id, "proposed a Raft membership change");
                    self.changes.push((id, answer));
                }
                Err(refused) => {
                    let _gone = answer.send(self.refusal(&refused, change));
                }
            },
            Admin::Transfer(to, answer) => {
                let asked = self.parts.raft.transfer_leadership(to);
                let _gone = answer.send(asked.map_err(|refused| self.refused(&refused)));
            }
            Admin::Finalize(answer) => {
                let (now, latest) = (self.parts.position.layout, self.parts.layout);
                if now >= latest {
                    let _gone = answer.send(Ok(()));
                    return;
                }
                if let Some(error) = self.who_does_not_know(latest) {
                    let _gone = answer.send(Err(error));
                    return;
                }
                match self.parts.raft.change_layout(latest) {
                    Ok(id) => self.changes.push((id, answer)),
                    Err(refused) => {
                        let _gone = answer.send(Err(self.refused(&refused)));
                    }
                }
            }
            Admin::Describe(answer) => {
                let _gone = answer.send(self.describe());
            }
            Admin::Status(answer) => {
                let _gone = answer.send(self.status());
            }
            Admin::Time(change, admin_ms, answer) => self.change_time(change, admin_ms, answer),
            Admin::Report(member, report) => self.peer_reported(member, report),
            Admin::Witness(offset) => self.witness_reported(offset),
            Admin::Snapshot => self.snapshot_wanted = true,
            Admin::Damaged(found) => {
                tracing::error!(group = self.parts.name, error = found, "found corruption in the store");
                self.damage = Some(found);
            }
        }
    }

    /// Returns an error if another member's build does not support `layout`, or is not known to support it.
    fn who_does_not_know(&self, layout: u32) -> Option<Error> {
        let others = self.parts.raft.members().iter().filter(|member| *member != self.parts.raft.id());
        let mut known = others.map(|member| (member, self.parts.transport.layout(member)));
        let (member, known) = known.find(|(_, known)| known.is_none_or(|known| known < layout))?;
        let known = known
            .map_or("has not reported its version".to_owned(), |known| format!("supports only versions up to {known}"));
        let text =
            format!("cannot finalize layout version {layout}: member {member} {known}; upgrade and start it first");
        Some(Error::new(ErrorCode::Unavailable, text))
    }

    /// Converts a rejected membership change to a result. It is a success if the membership already reflects the
    /// change.
    fn refusal(&self, refused: &Refused, change: Change) -> Result<(), Error> {
        let members = self.parts.raft.members();
        let done = match change {
            Change::AddLearner(member) => members.contains(member),
            Change::Promote(member) => members.is_voter(member),
            Change::Demote(member) => members.learners().contains(&member),
            Change::Remove(member) => !members.contains(member),
        };
        match refused {
            Refused::Senseless if done => Ok(()),
            refused => Err(self.refused(refused)),
        }
    }

    /// Converts a rejection by the Raft core to an error for the caller.
    fn refused(&self, refused: &Refused) -> Error {
        let text = format!("{} group: {refused}", self.parts.name);
        match refused {
            Refused::NotLeader { .. } | Refused::Transferring { .. } => self.not_leader(),
            Refused::Senseless | Refused::NotAnotherVoter(_) => Error::invalid(text),
            Refused::Uncommitted { .. }
            | Refused::Reads { .. }
            | Refused::ChangePending { .. }
            | Refused::TermUnconfirmed { .. }
            | Refused::Behind { .. } => Error::new(ErrorCode::Unavailable, text).with_retry(RetryClass::Same),
        }
    }

    /// Returns the membership as this member sees it.
    pub fn describe(&self) -> GroupMembers {
        let status = self.parts.raft.status();
        let leads = matches!(status.role, Role::Leader { .. });
        let member = |id| GroupMember {
            id,
            voter: status.members.is_voter(id),
            leader: status.leader == Some(id),
            address: self.parts.transport.address(id),
            matched: if id == status.id {
                Some(status.persisted.0)
            } else {
                self.parts.raft.matched(id).map(|at| at.0)
            },
        };
        GroupMembers {
            founder: self.parts.founder,
            term: status.term.0,
            leads,
            last: status.last.index.0,
            applied: self.parts.position.index().0,
            digest: self.parts.position.digest,
            layout: self.parts.position.layout,
            layout_known: self.parts.layout,
            members: status.members.iter().map(member).collect(),
        }
    }
}
