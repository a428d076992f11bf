//! Sends delete transactions to the members of their containers until all members have acknowledged them.
//!
//! Only the leader sends. A new leader starts at the front of the deletion log, because acknowledgments are kept only
//! in the leader's memory.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ozone_common::Result;
use ozone_common::id::{ContainerId, DatanodeId};
use ozone_kvstore::Read;
use ozone_proto::scm::v1::{ContainerBlocks, DeleteBlocks, LocalRange, node_command};
use tokio_util::sync::CancellationToken;

use crate::core::Command;
use crate::core::deletion_log::is_done;
use crate::execute::delete_tracker::{Fingerprint, SendWindow};
use crate::leadership::LeaderTerm;
use crate::scm::{Scm, storage_error};
use crate::tables::container::{self, ContainerState};
use crate::tables::deleted_block::{self, Deletion};

/// Interval between periodic reviews of unacknowledged transactions.
const REVIEW_INTERVAL: Duration = Duration::from_secs(10);
/// Delay after a wakeup, so that acknowledgments that arrive together are handled in one batch.
const BATCH_DELAY: Duration = Duration::from_millis(50);
/// LIMIT: maximum number of log rows to read per iteration for datanodes that share a cursor.
const SCAN_MAX: usize = 4096;
/// LIMIT: maximum number of transactions in one command, and in one review.
const BATCH_MAX: usize = 1000;
/// Number of transactions at the front of the log that every review checks, even if they have no acknowledgments.
const OLDEST_REVIEWED: usize = 100;

/// Runs until shutdown.
pub(crate) async fn run(scm: Arc<Scm>, shutdown: CancellationToken) {
    let mut leadership = scm.leadership.subscribe();
    let task = scm.config.tasks.add("block deletion", &scm.env.clock);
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
            tokio::time::sleep(BATCH_DELAY).await;
        }
        task.step(tick(&scm, review)).await;
    }
}

/// Runs one iteration: processes acknowledgments first, because they free capacity, and then sends transactions.
pub(crate) async fn tick(scm: &Scm, review: bool) -> Result<()> {
    let Some(LeaderTerm { term, .. }) = scm.leadership.current() else {
        scm.metrics.deletes_in_flight.set(0.0);
        return Ok(());
    };
    scm.deletes.lock().set_term(term);
    let mut to_check = scm.deletes.lock().take_newly_acked();
    if review {
        // The last awaited member may have been dropped, in which case no further acknowledgment triggers a check.
        to_check.extend(scm.deletes.lock().partly_acked(BATCH_MAX));
        // All members may have been replaced before any acknowledged, after the new members had skipped the
        // transaction. A stuck transaction eventually becomes the oldest, so check the front of the log too.
        let view = scm.log.view();
        let oldest = deleted_block::scan(&view, 0).map_err(storage_error)?.take(OLDEST_REVIEWED);
        for deletion in oldest {
            to_check.insert(deletion.map_err(storage_error)?.transaction);
        }
    }
    let mut done = Vec::new();
    for transaction in to_check {
        check_acks(scm, transaction, &mut done)?;
    }
    let mut by_cursor: BTreeMap<u64, BTreeMap<DatanodeId, usize>> = BTreeMap::new();
    for (node, stream) in scm.queues.nodes() {
        let (cursor, capacity) = resend_unacked(scm, term, node, stream)?;
        if capacity > 0 {
            by_cursor.entry(cursor).or_default().insert(node, capacity);
        }
    }
    for (cursor, nodes) in by_cursor {
        send_next(scm, term, cursor, nodes, &mut done)?;
    }
    finish(scm, done).await?;
    scm.metrics.deletes_in_flight.set(scm.deletes.lock().in_flight() as f64);
    Ok(())
}

type Completed = Vec<(u64, Vec<DatanodeId>)>;

fn check_acks(scm: &Scm, transaction: u64, done: &mut Completed) -> Result<()> {
    let view = &scm.log.view();
    let Some(deletion) = deleted_block::get(view, transaction).map_err(storage_error)? else {
        scm.deletes.lock().forget(transaction);
        return Ok(());
    };
    let acked = valid_acks(scm, view, &deletion)?;
    if is_done(view, &deletion, &acked).map_err(storage_error)? {
        done.push((transaction, acked));
        return Ok(());
    }
    for (id, _) in &deletion.containers {
        let members = container::get(view, *id).map_err(storage_error)?.map(|container| container.members);
        for member in members.unwrap_or_default() {
            if !acked.contains(&member) {
                scm.deletes.lock().schedule_resend(member, transaction);
            }
        }
    }
    Ok(())
}

/// The blocks that a transaction deletes, grouped by member datanode.
type BlocksByNode = BTreeMap<DatanodeId, Vec<ContainerBlocks>>;

fn blocks_by_node(view: &dyn Read, deletion: &Deletion, include: impl Fn(&DatanodeId) -> bool) -> Result<BlocksByNode> {
    let mut by_node = BlocksByNode::new();
    let ids: Vec<ContainerId> = deletion.containers.iter().map(|(id, _)| *id).collect();
    for (found, (id, ranges)) in container::get_many(view, &ids).zip(&deletion.containers) {
        // Skip containers that are being deleted, because their blocks are deleted with them.
        let (_, Some(container)) = found.map_err(storage_error)? else { continue };
        if container.state >= ContainerState::Deleting {
            continue;
        }
        let ranges = || ranges.iter().map(|range| LocalRange { first: range.first, count: range.count }).collect();
        for node in container.members.iter().filter(|node| include(node)) {
            let blocks = ContainerBlocks { container: id.get(), ranges: ranges() };
            by_node.entry(*node).or_default().push(blocks);
        }
    }
    Ok(by_node)
}

/// Resends the transactions that a datanode has not acknowledged. Returns the datanode's cursor and the number of
/// further transactions that it can be sent.
fn resend_unacked(scm: &Scm, term: u64, node: DatanodeId, stream: u64) -> Result<(u64, usize)> {
    let view = &scm.log.view();
    let SendWindow { resend: again, cursor, capacity: mut room } =
        scm.deletes.lock().send_window(node, stream, scm.env.clock.boot());
    for transaction in again {
        let deletion = deleted_block::get(view, transaction).map_err(storage_error)?;
        let by_node = deletion.map(|deletion| blocks_by_node(view, &deletion, |member| *member == node)).transpose()?;
        let Some(blocks) = by_node.and_then(|mut by_node| by_node.remove(&node)) else {
            scm.deletes.lock().record_skipped(node, transaction);
            continue;
        };
        if !send(scm, term, node, transaction, blocks) {
            return Ok((cursor, 0));
        }
        room -= 1;
    }
    Ok((cursor, room))
}

/// Sends the transactions after `cursor` to `nodes`, which maps each datanode at that cursor to its capacity. Each
/// transaction is read once, regardless of the number of datanodes.
fn send_next(
    scm: &Scm,
    term: u64,
    cursor: u64,
    mut nodes: BTreeMap<DatanodeId, usize>,
    done: &mut Completed,
) -> Result<()> {
    let view = &scm.log.view();
    for (scanned, deletion) in deleted_block::scan(view, cursor).map_err(storage_error)?.enumerate() {
        if scanned == SCAN_MAX {
            // Continue in the next iteration, so that other datanodes are served first.
            scm.wakeups.deletes_changed.notify_one();
            break;
        }
        let deletion = deletion.map_err(storage_error)?;
        let transaction = deletion.transaction;
        let acked = valid_acks(scm, view, &deletion)?;
        let mut by_node = blocks_by_node(view, &deletion, |node| nodes.contains_key(node) && !acked.contains(node))?;
        if by_node.is_empty() && is_done(view, &deletion, &acked).map_err(storage_error)? {
            done.push((transaction, acked));
        }
        nodes.retain(|node, capacity| {
            let Some(blocks) = by_node.remove(node) else {
                scm.deletes.lock().record_skipped(*node, transaction);
                return true;
            };
            // If the datanode's queue is full, its cursor stays here for the next iteration.
            let is_sent = send(scm, term, *node, transaction, blocks);
            *capacity -= usize::from(is_sent);
            is_sent && *capacity > 0
        });
        if nodes.is_empty() {
            break;
        }
    }
    Ok(())
}

/// Returns the datanodes whose acknowledgment covers everything that they must currently delete. A datanode that has
/// since received another of the containers must delete there too, because that replica may predate the delete.
fn valid_acks(scm: &Scm, view: &dyn Read, deletion: &Deletion) -> Result<Vec<DatanodeId>> {
    let acked = scm.deletes.lock().acked_by(deletion.transaction);
    if acked.is_empty() {
        return Ok(acked);
    }
    for (node, blocks) in blocks_by_node(view, deletion, |node| acked.contains(node))? {
        scm.deletes.lock().discard_outdated_ack(node, deletion.transaction, fingerprint(&blocks));
    }
    Ok(scm.deletes.lock().acked_by(deletion.transaction))
}

/// Hashes the IDs of the containers that a datanode is sent.
fn fingerprint(containers: &[ContainerBlocks]) -> Fingerprint {
    // The IDs are distinct and always in the same order, so different sets collide only by chance.
    containers
        .iter()
        .fold(1, |hash: Fingerprint, blocks| hash.wrapping_mul(0x9e37_79b9_7f4a_7c15).wrapping_add(blocks.container))
}

/// Sends a transaction to a datanode. Returns false if the datanode's queue is full.
fn send(scm: &Scm, term: u64, node: DatanodeId, transaction: u64, containers: Vec<ContainerBlocks>) -> bool {
    let fingerprint = fingerprint(&containers);
    let command = node_command::Command::DeleteBlocks(DeleteBlocks { transaction, containers });
    let is_sent = scm.queues.send(node, term, command);
    if is_sent {
        scm.deletes.lock().record_sent(node, transaction, fingerprint, scm.env.clock.boot());
    }
    is_sent
}

async fn finish(scm: &Scm, mut done: Completed) -> Result<()> {
    done.sort_unstable();
    done.dedup_by_key(|(transaction, _)| *transaction);
    for batch in done.chunks(BATCH_MAX) {
        scm.log.propose(None, Command::FinishDeletes { done: batch.to_vec() }).await?;
        let mut tracker = scm.deletes.lock();
        for (transaction, _) in batch {
            tracker.forget(*transaction);
        }
        scm.metrics.deletes_finished.increment(batch.len() as u64);
    }
    Ok(())
}
