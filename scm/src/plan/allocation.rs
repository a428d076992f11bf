//! Sizes an allocation: how many containers should be open, and over how many of them its block ids are spread.
//!
//! A datanode puts a new replica on the disk with the fewest open replicas. All disks therefore take writes once there
//! are as many open replicas as disks.

/// LIMIT: maximum number of containers that one allocation is spread over. Successive allocations use different
/// containers.
const STRIPE_MAX: usize = 64;
/// One allocation reserves at most this fraction (1/n) of each container, so a wrong size estimate wastes little.
const CONTAINER_SHARE: u64 = 4;

/// The part of the cluster that an allocation may use.
#[derive(Clone, Copy, Debug)]
pub struct Capacity {
    /// Number of working disks on the usable datanodes.
    pub disks: usize,
    /// Number of replicas or shards of one container.
    pub replicas: usize,
    /// Minimum number of open containers (the setting `open_containers`).
    pub open_min: usize,
    /// Size of a container in bytes.
    pub container_size: u64,
}

impl Capacity {
    /// Returns the number of open containers that gives every disk an open replica.
    pub fn open_target(&self) -> usize {
        self.open_min.max(self.disks.div_ceil(self.replicas))
    }

    /// Returns the number of containers that can be written at once without sharing a disk. A wider stripe would only
    /// split each disk's group commit over more files.
    pub fn stripe(&self) -> usize {
        (self.disks / self.replicas).clamp(1, STRIPE_MAX)
    }

    /// Returns the fewest containers that give each of `datanodes` datanodes the same number of replicas, and of the
    /// `data` shards that reads use. With fewer, a datanode that has one more than the others would limit the cluster's
    /// rate with its link.
    pub(crate) fn even_count(&self, datanodes: usize, data: usize) -> usize {
        let is_even = |count: usize, each: usize| (count * each.min(datanodes)).is_multiple_of(datanodes);
        let mut counts = (1..STRIPE_MAX).filter(|count| is_even(*count, self.replicas));
        counts.clone().find(|count| is_even(*count, data)).or_else(|| counts.next()).unwrap_or(STRIPE_MAX)
    }

    /// Returns how many of the `requested` blocks are allocated if each reserves `block_bytes` on a replica.
    pub fn block_count(&self, requested: u32, block_bytes: u64) -> u32 {
        let per_container = (self.container_size / CONTAINER_SHARE / block_bytes.max(1)).max(1);
        requested.min(u32::try_from(per_container.saturating_mul(self.stripe() as u64)).unwrap_or(u32::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_containers_and_stripes_follow_the_number_of_disks() {
        for (disks, replicas, open_target, stripe) in
            [(2, 3, 2, 1), (5, 3, 2, 1), (5, 1, 5, 5), (40, 3, 14, 13), (1200, 3, 400, 64), (1200, 9, 134, 64)]
        {
            let capacity = Capacity { disks, replicas, open_min: 2, container_size: 1000 };
            assert_eq!((capacity.open_target(), capacity.stripe()), (open_target, stripe), "{capacity:?}");
        }
    }

    #[test]
    fn each_datanode_gets_as_many_replicas_and_data_shards() {
        for (datanodes, replicas, data, count) in
            [(3, 3, 0, 1), (5, 3, 0, 5), (9, 9, 6, 3), (12, 9, 6, 4), (5, 5, 3, 5), (70, 5, 3, 14)]
        {
            let capacity = Capacity { disks: datanodes, replicas, open_min: 2, container_size: 1000 };
            assert_eq!(capacity.even_count(datanodes, data), count, "{capacity:?}");
        }
    }

    #[test]
    fn an_allocation_reserves_at_most_a_quarter_of_each_container() {
        let capacity = Capacity { disks: 6, replicas: 3, open_min: 2, container_size: 1000 };
        for (requested, block_bytes, count) in [(10, 10, 10), (100, 10, 50), (100, 5000, 2), (1, 5000, 1), (7, 0, 7)] {
            assert_eq!(capacity.block_count(requested, block_bytes), count, "{requested} of {block_bytes} bytes");
        }
    }
}
