//! Handlers that start, follow and repair a consistency check, and list the keys that it affects.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ozone_common::id::BlockId;
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::Read;
use ozone_proto::convert::required;
use ozone_proto::om::v1::{self as om, BlockState, FsckPhase, list_affected_keys, om_response::Op};

use super::{FsckService, reply};
use crate::core::command::Command;
use crate::core::fsck::keys;
use crate::core::fsck::repair::{FsckCommand, require_no_restore_hold};
use crate::error::store;
use crate::fsck::{Run, original_container};
use crate::log::Log;
use crate::tables::fsck::{self, ProgressRow};
use crate::tables::marks::TIMELINE;
use crate::tables::{hold, restore};

/// LIMIT: containers that a check can be restricted to.
const SCOPE_MAX: usize = 100;
/// How long a request for the status waits for the check to end.
const STATUS_WAIT: Duration = Duration::from_millis(250);

impl<L: Log> FsckService<L> {
    pub(crate) async fn start_fsck(&self, request: om::StartFsck) -> Result<om::FsckStatus, Error> {
        if request.containers.len() > SCOPE_MAX {
            let count = request.containers.len();
            return Err(Error::invalid(format!("cannot check {count} containers; the maximum is {SCOPE_MAX}")));
        }
        let term = self.leader_term().await?;
        if request.precedes_deletion {
            self.shared.admit_change().await?;
            self.admit_freeing_orphans().await?;
        }
        let is_wanted = |id: u64| request.resume && (request.id == 0 || request.id == id);
        if let Some(run) = self.runs.latest(term).filter(|run| is_wanted(run.id()) && run.phase() != FsckPhase::Failed)
        {
            return Ok(run.status());
        }
        let mut scope = BTreeSet::new();
        for id in &request.containers {
            scope.insert(original_container(&*self.shared.scm, *id).await?);
        }
        let (saved, recovery) = saved_progress(&self.shared.log.view()).map_err(|error| store(&error))?;
        let saved = saved.filter(|saved| is_wanted(saved.id) && scope.is_empty());
        let resumed = saved.is_some();
        let new = || ProgressRow {
            id: self.shared.env.rng.next_u64().max(1),
            recovery,
            started_ms: self.shared.now_ms(),
            ..ProgressRow::default()
        };
        let run = Run::new(term, scope, saved.unwrap_or_else(new), resumed);
        Ok(self.runs.start(run, !request.precedes_deletion)?.status())
    }

    pub(crate) async fn get_fsck(&self, request: om::GetFsck) -> Result<om::FsckStatus, Error> {
        let run = self.fsck_run(request.id).await?;
        // After the timeout, the status shows the progress.
        let _ended = tokio::time::timeout(STATUS_WAIT, run.ended()).await;
        // A check that ended because this member was deposed continues in the new leader.
        Ok(self.fsck_run(request.id).await?.status())
    }

    pub(crate) async fn cancel_fsck(&self) -> Result<Bytes, Error> {
        if let Some(run) = self.runs.latest(self.leader_term().await?) {
            run.fail("an admin canceled it");
        }
        Ok(reply(Op::Empty(om::Empty {})))
    }

    pub(crate) async fn repair_fsck(&self, request: om::RepairFsck) -> Result<om::FsckStatus, Error> {
        let run = self.fsck_run(request.id).await?;
        self.shared.admit_change().await?;
        if request.orphans {
            self.admit_freeing_orphans().await?;
        }
        self.runs.start_repair(&run, request.orphans, request.counters)?;
        Ok(run.status())
    }

    pub(crate) async fn list_affected_keys(&self, request: om::ListAffectedKeys) -> Result<om::AffectedKeyList, Error> {
        let cursor = request.cursor;
        match required(request.blocks, "blocks")? {
            list_affected_keys::Blocks::Fsck(id) => {
                let findings = self.fsck_run(id).await?.findings();
                self.shared
                    .read_blocking(move |view| keys::page(view, None, &cursor, &|block| findings.state(block)))
                    .await
            }
            list_affected_keys::Blocks::Container(id) => {
                let id = original_container(&*self.shared.scm, id).await?;
                let state = move |block: BlockId| (block.container().get() == id).then_some(BlockState::Unspecified);
                self.shared.read_blocking(move |view| keys::page(view, None, &cursor, &state)).await
            }
        }
    }

    /// Refuses while blocks without a key may belong to newer metadata that could still turn up.
    async fn admit_freeing_orphans(&self) -> Result<(), Error> {
        require_no_restore_hold(&self.shared.log.view())?;
        self.shared.admit_deletes().await
    }

    async fn fsck_run(&self, id: u64) -> Result<Arc<Run>, Error> {
        self.runs.latest(self.leader_term().await?).filter(|run| run.id() == id).ok_or_else(|| {
            let text = "the OM no longer has this check, because its leader has changed or another check has started";
            Error::new(ErrorCode::EntityNotFound, text)
        })
    }

    /// Returns the term of this member, or the error that redirects the caller if it is not the leader.
    async fn leader_term(&self) -> Result<u64, Error> {
        if !self.shared.log.state().leader {
            self.shared.log.propose_internal(Command::Fsck(FsckCommand::FindLeader)).await?;
        }
        self.shared.log.read_barrier().await?;
        Ok(self.shared.log.state().term)
    }
}

/// Returns the progress from which a check can continue, and the number of accepted rollbacks. Progress from before a
/// rollback or a restore says nothing about the blocks that exist now.
fn saved_progress(view: &dyn Read) -> ozone_kvstore::Result<(Option<ProgressRow>, u64)> {
    let recovery = TIMELINE.head(view)?.recovery;
    let restored = hold::get(view, restore::HOLD)?;
    let is_current = |saved: &ProgressRow| {
        saved.recovery == recovery && restored.as_ref().is_none_or(|hold| hold.created_ms < saved.started_ms)
    };
    Ok((fsck::progress(view)?.filter(is_current), recovery))
}
