//! Counts the blocks of a packed container that are not deleted. Only the SCM has the deletes, and only the datanodes
//! know which block IDs were ever written. Counting writes nothing, so it works on full disks.

use ozone_common::{Error, Result};
use ozone_ec::{Group, Scheme};
use ozone_proto::convert::container_id;
use ozone_proto::scm::v1::{CountLiveBlocks, LiveBlocks};

use super::Replicator;
use super::groups::{Groups, Listing, is_excluded};
use crate::store::LocalRange;

/// Executes a count command.
pub(super) async fn count(replicator: &Replicator, command: &CountLiveBlocks) -> Result<LiveBlocks> {
    let container = container_id(command.container)?;
    let scheme = command.scheme.parse::<Scheme>()?;
    let sources = command.sources.iter().map(|address| replicator.source(container, address));
    let sources = sources.collect::<Result<Vec<_>>>()?;
    let mut groups = match &sources[..] {
        [source] if command.parity => Groups::from_parity(source),
        columns if !command.parity && columns.len() == scheme.code().data() => {
            Groups::FromBlocks { scheme, listings: columns.iter().map(Listing::new).collect(), excluded: &[] }
        }
        _ => {
            let text = format!("cannot count the blocks of container {container}: the sources do not match the scheme");
            return Err(Error::invalid(text));
        }
    };
    let deleted: Vec<_> =
        command.deleted.iter().map(|range| LocalRange { first: range.first, count: range.count }).collect();
    let mut counted = LiveBlocks { id: command.id, ..LiveBlocks::default() };
    let mut repacked = Group::new(scheme);
    while let Some(group) = groups.next().await? {
        counted.stored += group.blocks().len() as u64;
        for block in group.blocks().iter().filter(|block| !is_excluded(&deleted, block.local)) {
            counted.live += 1;
            // A block that was in a group fits into an empty one.
            while !repacked.add(*block) && !repacked.blocks().is_empty() {
                counted.parity_bytes += u64::from(std::mem::replace(&mut repacked, Group::new(scheme)).stored_length());
            }
        }
    }
    if counted.live > 0 {
        counted.parity_bytes += u64::from(repacked.stored_length());
    }
    Ok(counted)
}
