//! Prepares an allocation: validates the request, selects the usable datanodes and places new containers.

use std::collections::BTreeMap;

use ozone_common::id::DatanodeId;
use ozone_common::limits::SMALL_BLOCK_MAX;
use ozone_common::media::Media;
use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode, Result, RetryClass};
use ozone_proto::scm::v1::{self as wire, DiskVolumeReport};

use crate::core::{self, Command};
use crate::plan::allocation::Capacity;
use crate::plan::members::Placer;
use crate::plan::placement::{Candidate, InsufficientDatanodes};
use crate::plan::spread::Limits;
use crate::scm::{Scm, storage_error};
use crate::tables::container::{self, Phase};

/// Number of containers that one allocation may open beyond the target, to replace the containers that it fills.
const SPARE_PLACEMENTS: usize = 2;

/// Builds the command for a validated request.
pub(super) fn command(
    scm: &Scm,
    replication: Replication,
    request: &wire::AllocateBlocks,
    exclude: &[DatanodeId],
) -> Result<Command> {
    let usable = match scm.usable_datanodes(replication, exclude)? {
        Ok(usable) => usable,
        Err(insufficient) => return Err(insufficient_datanodes_error(scm, insufficient)?),
    };
    if !request.avoid.is_empty() && usable.len() < replication.replicas() {
        let text = format!("only {} datanodes are left for {replication} without the slow ones", usable.len());
        return Err(Error::new(ErrorCode::InsufficientDatanodes, text).with_retry(RetryClass::Never));
    }
    if !request.avoid.is_empty() {
        let survives =
            |nodes: &[Candidate]| Limits::new(replication, nodes.iter().map(|it| it.failure_domain)).survives;
        if scm.usable_datanodes(replication, &[])?.is_ok_and(|all| survives(&usable) < survives(&all)) {
            let text = format!("{replication} would survive fewer failures without the slow datanodes");
            return Err(Error::new(ErrorCode::InsufficientDatanodes, text).with_retry(RetryClass::Never));
        }
    }
    let disks: BTreeMap<DatanodeId, usize> = {
        let observed = scm.observed.lock();
        let disks_of = |id| observed.nodes.get(id).map_or(1, |node| disk_count(&node.volumes, replication.media));
        usable.iter().map(|node| (node.id, disks_of(node.id))).collect()
    };
    let capacity = Capacity {
        disks: disks.values().sum(),
        replicas: replication.replicas(),
        open_min: scm.config.open_containers,
        container_size: scm.config.container_size.get(),
    };
    let block_bytes = match request.reserve_bytes.div_ceil(request.count.into()) {
        0 => request.max_block_length,
        estimate => estimate.min(request.max_block_length),
    };
    // Each shard holds only its part of a block.
    let block_bytes = block_bytes.div_ceil(replication.readable_from() as u64);
    let mut count = capacity.block_count(request.count, block_bytes);
    let is_large = request.max_block_length > SMALL_BLOCK_MAX as u64;
    let large_blocks = replication.small_of().is_some() && is_large;
    // Large blocks are limited by links, and small ones by syncs. One writer's exclusions do not justify many
    // containers.
    let data = replication.scheme().map_or(0, |scheme| scheme.code().data());
    let even = if is_large && exclude.is_empty() { capacity.even_count(usable.len(), data) } else { 1 };
    let width = capacity.stripe().max(even);
    if even > capacity.stripe() && count as usize > even {
        count -= count % even as u32;
    }

    let mut open = container::in_phase(&scm.log.view(), Phase::Filling, Some(replication)).map_err(storage_error)?;
    let members_min = replication.replicas().min(usable.len());
    open.retain(|container| {
        container.large_blocks == large_blocks
            && container.members.len() >= members_min
            && container.members.iter().all(|member| disks.contains_key(member))
    });
    let placer = Placer::new(replication, &usable, scm.config.min_free_space.get());
    let (skipped, open): (Vec<_>, Vec<_>) = open.into_iter().partition(|it| placer.wastes_space(&it.members));
    // A large cluster reaches its target over several allocations, so a lightly used replication opens few containers.
    let missing = capacity.open_target().max(even).saturating_sub(open.len()).min(width.max(capacity.open_min));
    let members = open.iter().map(|container| &container.members[..]);
    let placements = placements(scm, replication, placer, members, missing + SPARE_PLACEMENTS);
    Ok(Command::AllocateBlocks(core::AllocateBlocks {
        replication,
        count,
        reserve_bytes: u64::from(count) * block_bytes,
        placements,
        container_size: capacity.container_size,
        open_target: open.len() + missing,
        stripe: width.min(count as usize),
        large_blocks,
        usable: disks.into_keys().collect(),
        skipped: skipped.iter().map(|container| container.id).collect(),
    }))
}

/// Counts the disks of a datanode that a new replica can be put on; at least one.
fn disk_count(volumes: &[DiskVolumeReport], media: Option<Media>) -> usize {
    let working = volumes.iter().filter(|volume| !volume.failed && volume.available > 0);
    let matching = working.clone().filter(|volume| media.is_some() && media == volume.media().into()).count();
    if matching > 0 { matching } else { working.count().max(1) }
}

/// Chooses the members of `count` new containers. `open` yields the members of each open container; it comes from the
/// tables, because a container that was not written to yet has no reported replica.
fn placements<'a>(
    scm: &Scm,
    replication: Replication,
    mut placer: Placer,
    open: impl Iterator<Item = &'a [DatanodeId]>,
    count: usize,
) -> Vec<Vec<DatanodeId>> {
    let data_count = replication.scheme().map_or(0, |scheme| scheme.code().data());
    let mut data_shards = BTreeMap::<DatanodeId, usize>::new();
    let add_data_shards = |data_shards: &mut BTreeMap<_, usize>, members: &[DatanodeId]| {
        members.iter().take(data_count).for_each(|id| *data_shards.entry(*id).or_default() += 1);
    };
    for members in open {
        placer.add_open(members);
        add_data_shards(&mut data_shards, members);
    }
    let mut place_container = || {
        let mut members = placer.place(&mut |n| scm.env.rng.below(n));
        // Reads use only the data shards, which come first.
        members.sort_by_key(|id| data_shards.get(id).copied().unwrap_or(0));
        add_data_shards(&mut data_shards, &members);
        members
    };
    (0..count).map(|_| place_container()).collect()
}

/// Builds the error for too few datanodes. Its retry fields tell the writer how to continue:
///
/// | Situation | Retry class | Delay hint | The writer |
/// | --- | --- | --- | --- |
/// | the SCM has just started and awaits datanodes | `Same` | set | waits until its deadline |
/// | datanodes are excluded, or STALE but connected | `Same` | none | probes them, and waits briefly |
/// | datanodes are down or would crowd the shards of erasure-coded blocks | `Same` | none | writes full replicas |
/// | datanodes or disks are down, or the cluster has too few | `Never` | none | fails at once |
fn insufficient_datanodes_error(scm: &Scm, insufficient: InsufficientDatanodes) -> Result<Error> {
    let mut error = Error::from(insufficient);
    if error.code != ErrorCode::InsufficientDatanodes {
        return Ok(error);
    }
    let registered = scm.registered_datanodes()?;
    let (is_any_awaited, connected) = {
        let observed = scm.observed.lock();
        let nodes = || registered.iter().map(|node| observed.nodes.get(node.id));
        (nodes().any(|node| node.is_none()), nodes().flatten().filter(|node| node.stream != 0).count())
    };
    let uptime = scm.env.clock.boot().saturating_sub(scm.started);
    if uptime < scm.config.degraded_after.duration() || is_any_awaited && uptime < scm.config.stale_after.duration() {
        return Ok(error);
    }
    error.retry_after_ms = None;
    let InsufficientDatanodes { replication, needed, healthy, diskless, .. } = insufficient;
    if registered.len() < needed {
        error.message += "; add datanodes, or use a replication that needs fewer";
        return Ok(error.with_retry(RetryClass::Never));
    }
    error.message += match diskless {
        0 => "; `ozone admin datanode list` shows their state",
        _ => "; `ozone admin status` names the failed disks",
    };
    // After a pause of the SCM itself, connected datanodes look STALE until their next heartbeat is processed.
    let is_final = healthy.max(connected) - diskless < needed && replication.scheme().is_none();
    Ok(if is_final { error.with_retry(RetryClass::Never) } else { error })
}
