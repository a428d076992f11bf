//! Sends delete transactions to the members of their containers until all members have acknowledged them.
//!
//! Only the leader sends. A new leader starts at the front of the deletion log, because acknowledgments are kept only
//! in the leader's memory.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ozone_common::id::{ContainerId, DatanodeId};
use ozone_common::telemetry::RateLimit;
use ozone_common::{ErrorCode, Result};
use ozone_kvstore::Read;
use ozone_proto::scm::v1::{ContainerBlocks, DeleteBlocks, LocalRange, node_command};
use tokio_util::sync::CancellationToken;

use crate::core::Command;
use crate::core::deletion_log::is_done;
use crate::execute::delete_tracker::{Share, Turn};
use crate::leading::Leading;
use crate::scm::{Scm, storage};
use crate::tables::container::{self, ContainerState};
use crate::tables::deleted_block::{self, Deletion};

/// Interval between periodic reviews of unacknowledged transactions.
const REVIEW_INTERVAL: Duration = Duration::from_secs(10);
/// Delay after a wakeup, so that acknowledgments that arrive together are handled in one batch.
const GATHER: Duration = Duration::from_millis(50);
/// LIMIT: maximum number of log rows to read per iteration for datanodes that share a cursor.
const SCAN_MAX: usize = 4096;
/// LIMIT: maximum number of transactions in one command, and in one review.
const BATCH_MAX: usize = 1000;
/// Number of transactions at the front of the log that every review checks, even if they have no acknowledgments.
const OLDEST: usize = 100;

/// Runs until shutdown.
pub(crate) async fn run(scm: Arc<Scm>, shutdown: CancellationToken) {
    let mut leadership = scm.leadership.changes();
    let mut next_review = tokio::time::Instant::now() + REVIEW_INTERVAL;
    loop {
        let review = tokio::select! {
            () = shutdown.cancelled() => return,
            // This cannot fail, because the sender lives as long as `scm`.
            _ = leadership.changed() => true,
            () = scm.wakeups.deletes_changed.notified() => false,
            () = tokio::time::sleep_until(next_review) => true,
        };
        if review {
            next_review = tokio::time::Instant::now() + REVIEW_INTERVAL;
        } else {
            tokio::time::sleep(GATHER).await;
        }
        // After `NotLeader`, the new leader continues the work.
        if let Err(error) = turn(&scm, review).await
            && error.code != ErrorCode::NotLeader
        {
            static LIMIT: RateLimit = RateLimit::every_ms(10_000);
            if let Some(held_back) = LIMIT.pass() {
                tracing::warn!(%error, held_back, "failed to process delete transactions; retrying");
            }
        }
    }
}

/// Runs one iteration: processes acknowledgments first, because they free capacity, and then sends transactions.
pub(crate) async fn turn(scm: &Scm, review: bool) -> Result<()> {
    let Some(Leading { term, .. }) = scm.leadership.now() else {
        scm.metrics.deletes_in_flight.set(0.0);
        return Ok(());
    };
    scm.deletes.lock().lead(term);
    let mut looked_at = scm.deletes.lock().take_fresh();
    if review {
        // The last awaited member may have been dropped, in which case no further acknowledgment triggers a check.
        looked_at.extend(scm.deletes.lock().partly_answered(BATCH_MAX));
        // All members may have been replaced before any acknowledged, after the new members had skipped the
        // transaction. A stuck transaction eventually becomes the oldest, so check the front of the log too.
        let store = scm.log.store();
        let oldest = deleted_block::scan(&*store, 0).map_err(storage)?.take(OLDEST);
        for deletion in oldest {
            looked_at.insert(deletion.map_err(storage)?.transaction);
        }
    }
    let mut done = Vec::new();
    for transaction in looked_at {
        check_answers(scm, transaction, &mut done)?;
    }
    let mut next: BTreeMap<u64, BTreeMap<DatanodeId, usize>> = BTreeMap::new();
    for (node, stream) in scm.queues.nodes() {
        let (cursor, room) = send_again(scm, term, node, stream)?;
        if room > 0 {
            next.entry(cursor).or_default().insert(node, room);
        }
    }
    for (cursor, nodes) in next {
        send_next(scm, term, cursor, nodes, &mut done)?;
    }
    finish(scm, done).await?;
    scm.metrics.deletes_in_flight.set(scm.deletes.lock().in_flight() as f64);
    Ok(())
}

type Done = Vec<(u64, Vec<DatanodeId>)>;

fn check_answers(scm: &Scm, transaction: u64, done: &mut Done) -> Result<()> {
    let store = &*scm.log.store();
    let Some(deletion) = deleted_block::get(store, transaction).map_err(storage)? else {
        scm.deletes.lock().finished(transaction);
        return Ok(());
    };
    let answers = answers(scm, store, &deletion)?;
    if is_done(store, &deletion, &answers).map_err(storage)? {
        done.push((transaction, answers));
        return Ok(());
    }
    for (id, _) in &deletion.containers {
        let members = container::get(store, *id).map_err(storage)?.map(|container| container.members);
        for member in members.unwrap_or_default() {
            if !answers.contains(&member) {
                scm.deletes.lock().ask_again(member, transaction);
            }
        }
    }
    Ok(())
}

/// The blocks that a transaction deletes, grouped by member datanode.
type Parts = BTreeMap<DatanodeId, Vec<ContainerBlocks>>;

fn parts(store: &dyn Read, deletion: &Deletion, wanted: impl Fn(&DatanodeId) -> bool) -> Result<Parts> {
    let mut parts = Parts::new();
    let ids: Vec<ContainerId> = deletion.containers.iter().map(|(id, _)| *id).collect();
    for (found, (id, ranges)) in container::each(store, &ids).zip(&deletion.containers) {
        // Skip containers that are being deleted, because their blocks are deleted with them.
        let (_, Some(container)) = found.map_err(storage)? else { continue };
        if container.state >= ContainerState::Deleting {
            continue;
        }
        let ranges = || ranges.iter().map(|range| LocalRange { first: range.first, count: range.count }).collect();
        for node in container.members.iter().filter(|node| wanted(node)) {
            let blocks = ContainerBlocks { container: id.get(), ranges: ranges() };
            parts.entry(*node).or_default().push(blocks);
        }
    }
    Ok(parts)
}

/// Resends the transactions that a datanode has not acknowledged. Returns the datanode's cursor and the number of
/// further transactions that it can be sent.
fn send_again(scm: &Scm, term: u64, node: DatanodeId, stream: u64) -> Result<(u64, usize)> {
    let store = &*scm.log.store();
    let Turn { again, cursor, mut room } = scm.deletes.lock().begin(node, stream, scm.env.clock.boot());
    for transaction in again {
        let deletion = deleted_block::get(store, transaction).map_err(storage)?;
        let part = deletion.map(|deletion| parts(store, &deletion, |member| *member == node)).transpose()?;
        let Some(part) = part.and_then(|mut parts| parts.remove(&node)) else {
            scm.deletes.lock().skipped(node, transaction);
            continue;
        };
        if !send(scm, term, node, transaction, part) {
            return Ok((cursor, 0));
        }
        room -= 1;
    }
    Ok((cursor, room))
}

/// Sends the transactions after `cursor` to `nodes`, which maps each datanode at that cursor to its capacity. Each
/// transaction is read once, regardless of the number of datanodes.
fn send_next(scm: &Scm, term: u64, cursor: u64, mut nodes: BTreeMap<DatanodeId, usize>, done: &mut Done) -> Result<()> {
    let store = &*scm.log.store();
    for (read, deletion) in deleted_block::scan(store, cursor).map_err(storage)?.enumerate() {
        if read == SCAN_MAX {
            // Continue in the next iteration, so that other datanodes are served first.
            scm.wakeups.deletes_changed.notify_one();
            break;
        }
        let deletion = deletion.map_err(storage)?;
        let transaction = deletion.transaction;
        let answers = answers(scm, store, &deletion)?;
        let mut parts = parts(store, &deletion, |node| nodes.contains_key(node) && !answers.contains(node))?;
        if parts.is_empty() && is_done(store, &deletion, &answers).map_err(storage)? {
            done.push((transaction, answers));
        }
        nodes.retain(|node, room| {
            let Some(part) = parts.remove(node) else {
                scm.deletes.lock().skipped(*node, transaction);
                return true;
            };
            // If the datanode's queue is full, its cursor stays here for the next iteration.
            let is_sent = send(scm, term, *node, transaction, part);
            *room -= usize::from(is_sent);
            is_sent && *room > 0
        });
        if nodes.is_empty() {
            break;
        }
    }
    Ok(())
}

/// Returns the datanodes whose acknowledgment covers everything that they must currently delete. A datanode that has
/// since received another of the containers must delete there too, because that replica may predate the delete.
fn answers(scm: &Scm, store: &dyn Read, deletion: &Deletion) -> Result<Vec<DatanodeId>> {
    let answered = scm.deletes.lock().answers(deletion.transaction);
    if answered.is_empty() {
        return Ok(answered);
    }
    for (node, part) in parts(store, deletion, |node| answered.contains(node))? {
        scm.deletes.lock().expect(node, deletion.transaction, share(&part));
    }
    Ok(scm.deletes.lock().answers(deletion.transaction))
}

/// Hashes the IDs of the containers that a datanode is sent.
fn share(part: &[ContainerBlocks]) -> Share {
    // The IDs are distinct and always in the same order, so different sets collide only by chance.
    part.iter().fold(1, |share: Share, blocks| share.wrapping_mul(0x9e37_79b9_7f4a_7c15).wrapping_add(blocks.container))
}

/// Sends a transaction to a datanode. Returns false if the datanode's queue is full.
fn send(scm: &Scm, term: u64, node: DatanodeId, transaction: u64, containers: Vec<ContainerBlocks>) -> bool {
    let share = share(&containers);
    let command = node_command::Command::DeleteBlocks(DeleteBlocks { transaction, containers });
    let is_sent = scm.queues.send(node, term, command);
    if is_sent {
        scm.deletes.lock().sent(node, transaction, share, scm.env.clock.boot());
    }
    is_sent
}

async fn finish(scm: &Scm, mut done: Done) -> Result<()> {
    done.sort_unstable();
    done.dedup_by_key(|(transaction, _)| *transaction);
    for batch in done.chunks(BATCH_MAX) {
        scm.log.propose(None, Command::FinishDeletes { done: batch.to_vec() }).await?;
        let mut tracker = scm.deletes.lock();
        for (transaction, _) in batch {
            tracker.finished(*transaction);
        }
        scm.metrics.deletes_finished.increment(batch.len() as u64);
    }
    Ok(())
}
