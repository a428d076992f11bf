//! Splits the used space by what it is used for, and names the pins that fill the cluster.

use ozone_client::proto::om::v1::Space;
use ozone_client::proto::scm::v1::Overview;

use super::model::SpaceStatus;
use super::problem::{Problem, ProblemCode as Code};
use super::storage::has_capacity;
use super::text::percent;

/// Pins are named as a cause of a lack of space from this share of the used space, in percent.
const PINNED_PERCENT_MIN: u64 = 10;
/// The problems that more free space solves.
const LACK_OF_SPACE: [Code; 4] =
    [Code::ClusterFull, Code::ClusterNearlyFull, Code::ClusterFillingUp, Code::DiskNearlyFull];

/// Returns the split. `problems` must already contain those of the capacity.
pub(super) fn split(space: &Space, overview: &Overview, problems: &mut Vec<Problem>) -> Option<SpaceStatus> {
    let used = overview.capacity.last()?.used;
    let disks = overview.nodes.iter().filter(|node| has_capacity(node)).flat_map(|node| &node.volumes);
    let dead = total(disks.filter(|disk| !disk.failed).map(|disk| disk.dead_bytes));
    let Space { live, versions, snapshots, uploads, saved, mut deleting, .. } = *space;
    let mut shares: Vec<u64> = space.pins.iter().map(|pin| pin.bytes.unwrap_or(0)).collect();
    let known = [live, versions, snapshots, uploads, deleting, dead];
    let mut other = used.saturating_sub(total(known.into_iter().chain(shares.iter().copied())));
    // A pin from before the upgrade stops the whole delete queue, and the size of the queue's older rows is unknown.
    if let Some(index) = space.pins.iter().rposition(|pin| pin.bytes.is_none()) {
        shares[index] = std::mem::take(&mut deleting).saturating_add(std::mem::take(&mut other));
    }
    let pins = total(shares.iter().copied());
    let lacks_space = LACK_OF_SPACE.iter().any(|code| problems.iter().any(|found| found.code == code.name()));
    if lacks_space && percent(pins, used) >= PINNED_PERCENT_MIN {
        problems.extend(advice(space, &shares, used).map(|text| Code::PinsHoldSpace.with(text)));
    }
    let reclaimable = dead.saturating_add(deleting);
    Some(SpaceStatus { live, versions, snapshots, pins, uploads, reclaimable, other, saved })
}

fn total(bytes: impl Iterator<Item = u64>) -> u64 {
    bytes.fold(0, u64::saturating_add)
}

/// Names the pins whose removal frees the largest share. A share is freed only once all older pins are gone too.
fn advice(space: &Space, shares: &[u64], used: u64) -> Option<String> {
    let largest = shares.iter().max()?;
    let count = shares.iter().position(|share| share == largest)? + 1;
    let [held, freed] = [shares, &shares[..count]].map(|shares| percent(total(shares.iter().copied()), used));
    let (first, last) = (&space.pins.first()?.backup, &space.pins.get(count - 1)?.backup);
    let command = format!("`ozone admin backup unpin {first}`");
    let action = match count {
        1 => format!("run {command}. That backup"),
        _ => format!("remove the {count} oldest pins, up to that of {last}, starting with {command}. Those backups"),
    };
    // The share of a pin from before the upgrade includes all space that has no other explanation.
    let bound = if space.pins.iter().any(|pin| pin.bytes.is_none()) { "up to " } else { "" };
    Some(format!(
        "Backup pins hold {bound}{held} % of the used space. To free {bound}{freed} %, {action} can then no longer \
         restore deleted keys."
    ))
}
