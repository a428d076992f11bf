//! Repairs the findings of a check.

use ozone_common::Error;
use ozone_common::id::{BlockId, ContainerId};
use ozone_proto::convert::container_id;
use ozone_proto::om::v1::FsckTotals;

use super::Job;
use super::findings::{Findings, next_miscounted};
use crate::core::command::Command;
use crate::core::fsck::local_set::LocalSet;
use crate::core::fsck::owners;
use crate::core::fsck::references::Selection;
use crate::core::fsck::repair::{Differences, FsckCommand};
use crate::core::fsck::tallies::Tally;
use crate::log::Log;
use crate::tables::deleted::{self, BlockSpan};
use crate::tables::fsck;

/// LIMIT: orphans that one command frees.
const ORPHANS_PER_COMMAND: usize = 50_000;
/// LIMIT: recounts of the same owners in one repair. A correction can be outdated if a count was too low meanwhile.
const RECOUNTS_MAX: u32 = 10;

impl<L: Log> Job<'_, L> {
    /// Repairs the requested kinds of findings. After a failure, a new check finds what is left.
    pub(super) async fn repair(&self, orphans: bool, counters: bool) -> Result<(), Error> {
        let findings = self.run.findings();
        if orphans {
            self.free_orphans(&findings).await?;
        }
        if counters {
            self.correct_counters(&findings).await?;
        }
        Ok(())
    }

    async fn free_orphans(&self, findings: &Findings) -> Result<(), Error> {
        let with_orphans = findings.containers.iter().filter(|(_, found)| !found.orphans.is_empty());
        let mut selection = Selection::only(with_orphans.map(|(id, _)| *id));
        while !selection.is_empty() {
            // An orphan cannot gain a reference. Freeing one that did would lose data, so do not rely on that.
            let references = self.references(selection.clone(), self.limits.memory).await?;
            for (id, found) in findings.containers.range(..references.end) {
                if selection.listed.contains(id) {
                    let mut orphans = found.orphans.clone();
                    if let Some(referenced) = references.containers.get(id) {
                        referenced.remove_from(&mut orphans);
                    }
                    self.free(*id, &orphans).await?;
                }
            }
            selection.skip_to(references.end);
        }
        Ok(())
    }

    async fn free(&self, container: u64, orphans: &LocalSet) -> Result<(), Error> {
        let container = container_id(container)?;
        for (count, spans) in batches(container, orphans) {
            self.service.shared.admit_deletes().await?;
            self.propose(FsckCommand::FreeOrphans(spans)).await?;
            tracing::info!(%container, blocks = count, "fsck queued orphaned blocks for deletion");
            self.count(|totals| totals.freed_blocks += count);
        }
        Ok(())
    }

    async fn correct_counters(&self, findings: &Findings) -> Result<(), Error> {
        let corrections = findings.usage.corrections();
        for (repairs, corrections) in (findings.repairs..)
            .zip(corrections.chunks(self.service.shared.config.internal_limits.fsck_command_corrections))
        {
            self.propose(FsckCommand::Correct { repairs, differences: Differences::Usage(corrections.to_vec()) })
                .await?;
        }
        let mut blocks = next_miscounted(&findings.containers, &[], self.limits.memory);
        while !blocks.is_empty() {
            self.correct_owners(&blocks).await?;
            blocks = next_miscounted(&findings.containers, &blocks, self.limits.memory);
        }
        self.correct_copied_bytes().await?;
        let mut tallies = findings.tallies.clone();
        // A volume's usage follows that of its buckets, so it is wrong now if it was right before.
        if !corrections.is_empty() && !tallies.contains(&Tally::VolumeBytes) {
            tallies.push(Tally::VolumeBytes);
        }
        for tally in tallies {
            let mut wrong = self.scan(move |view| tally.check(view)).await?.len();
            while wrong != 0 {
                self.propose(FsckCommand::Recount(tally)).await?;
                let left = self.scan(move |view| tally.check(view)).await?.len();
                if left >= wrong {
                    return Err(Error::internal(format!(
                        "{left} counters of kind {tally:?} are wrong after a recount"
                    )));
                }
                wrong = left;
            }
        }
        if !findings.usage.is_truncated() && !findings.has_dropped_miscounts {
            self.count(|totals| totals.repaired_counters = totals.drifted_counters);
        }
        Ok(())
    }

    /// Corrects the counts of the blocks' owners until a recount confirms them.
    async fn correct_owners(&self, blocks: &[BlockId]) -> Result<(), Error> {
        let per_command = self.service.shared.config.internal_limits.fsck_command_corrections;
        let mut blocks = blocks.to_vec();
        for _ in 0..RECOUNTS_MAX {
            let (first, wrong) =
                self.scan(move |view| Ok((fsck::repairs(view)?, owners::recount(view, &blocks)?))).await?;
            if wrong.is_empty() {
                return Ok(());
            }
            for (repairs, wrong) in (first..).zip(wrong.chunks(per_command)) {
                self.propose(FsckCommand::Correct { repairs, differences: Differences::Owners(wrong.to_vec()) })
                    .await?;
            }
            tracing::info!(blocks = wrong.len(), "fsck corrected the counts of blocks' owners");
            blocks = wrong.into_iter().map(|miscount| miscount.block).collect();
        }
        Err(Error::internal(format!(
            "the owners of blocks are miscounted after {RECOUNTS_MAX} corrections; check again"
        )))
    }

    async fn correct_copied_bytes(&self) -> Result<(), Error> {
        for _ in 0..RECOUNTS_MAX {
            let (repairs, count) =
                self.scan(|view| Ok((fsck::repairs(view)?, owners::recount_copied_bytes(view)?))).await?;
            if !count.is_wrong() {
                return Ok(());
            }
            self.propose(FsckCommand::Correct { repairs, differences: Differences::CopiedBytes(count) }).await?;
        }
        Err(Error::internal(format!(
            "the bytes that copies save are wrong after {RECOUNTS_MAX} corrections; check again"
        )))
    }

    async fn propose(&self, command: FsckCommand) -> Result<(), Error> {
        self.service.shared.admit_change().await?;
        self.service.shared.log.propose_internal(Command::Fsck(command)).await.map(drop)
    }

    fn count(&self, change: impl FnOnce(&mut FsckTotals)) {
        self.run.update(|status| change(status.totals.get_or_insert_default()));
    }
}

/// Splits the orphans of a container into the spans of each command, with their number of blocks.
fn batches(container: ContainerId, orphans: &LocalSet) -> Vec<(u64, Vec<BlockSpan>)> {
    let mut batches = Vec::new();
    let mut blocks = orphans.iter().filter_map(|local| container.block(local)).map(BlockSpan::one).peekable();
    while blocks.peek().is_some() {
        let mut spans: Vec<BlockSpan> = blocks.by_ref().take(ORPHANS_PER_COMMAND).collect();
        let count = spans.len() as u64;
        deleted::merge(&mut spans);
        spans.shrink_to_fit();
        batches.push((count, spans));
    }
    batches
}
