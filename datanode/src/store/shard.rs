//! Creates the shards of packed containers, and sizes the space that a disk volume keeps for repacking.
//!
//! The deleted blocks of a packed container are freed only after its live blocks were written again. Each volume
//! therefore keeps *headroom* for one more copy of its largest packed shard. Only a shard that replaces another on the
//! same volume may use it, because only then does the volume get the space back.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use ozone_common::Error;
use ozone_common::id::ContainerId;

use super::{NewReplica, Store};
use crate::replica::registry::Shared;
use crate::replica_state::{Phase, Replica};
use crate::volume::DiskVolume;

/// LIMIT: the headroom is at most the volume's capacity divided by this.
const HEADROOM_DIVISOR: u64 = 32;

fn is_packed_shard(replica: &Replica) -> bool {
    let state = replica.state.lock();
    state.is_packed && state.phase == Phase::Closed
}

/// Sets a volume's headroom from its packed shards. It takes effect when the free space is next queried.
pub(crate) fn update_headroom(shared: &Shared, volume: &DiskVolume) {
    let shards = shared.replicas_on(volume).into_iter().filter(|replica| is_packed_shard(replica));
    let largest = shards.map(|replica| replica.totals.lock().counts.used).max().unwrap_or(0);
    // A repacking is admitted by the size of its parity shards, which are longer than the others.
    volume.headroom.store((largest + largest / 2).min(volume.capacity() / HEADROOM_DIVISOR), Ordering::Relaxed);
}

impl Store {
    /// Creates the replica for a shard of about `bytes`, into which the blocks of `source` are packed.
    ///
    /// # Errors
    /// `DiskFull` if the shard fits on no volume. Also `ContainerNotOpen` and `VolumeFailed`.
    pub(crate) fn create_shard(
        &self,
        container: ContainerId,
        epoch: u32,
        new_replica: NewReplica<'_>,
        bytes: u64,
        source: Option<ContainerId>,
    ) -> Result<(), Error> {
        let replaced = source.and_then(|source| self.shared.get(source)).filter(|replica| is_packed_shard(replica));
        let replaced_on = replaced.map(|replica| replica.volume);
        let candidates = || {
            let (spacious, mut others): (Vec<Arc<DiskVolume>>, Vec<_>) =
                self.shared.healthy_volumes_for(container).into_iter().partition(|volume| volume.available() > bytes);
            others.retain(|volume| Some(volume.number) == replaced_on && volume.repack_space() >= bytes);
            if spacious.is_empty() { others } else { spacious }
        };
        let replica = self.shared.replica_for_write_on(container, epoch, new_replica, candidates)?;
        replica.replaces_shard.store(Some(replica.volume) == replaced_on, Ordering::Relaxed);
        Ok(())
    }
}
