//! Derives the memory budgets of a host's roles from the host's memory.
//!
//! Each role is first given a fixed overhead. Half of the remainder is left for the page cache, for connections and for
//! memory that the allocator keeps. The other half is divided among the budgets of the host's roles, by weight. The
//! processes of one role divide its share equally.

mod machine;

use std::path::Path;

use ozone_common::config::ByteSize;

use crate::{Error, Origins, Role, Settings};

/// The memory that a role needs besides its budgets: code, stacks, and a datanode's lowest `index_memory`.
const ROLE_OVERHEAD: ByteSize = ByteSize::mib(64);
/// LIMIT: the lowest `cluster.memory`.
const MEMORY_MIN: ByteSize = ByteSize::mib(128);

/// A setting whose default is a share of the host's memory.
struct Budget {
    name: &'static str,
    role: Role,
    /// 0 for a cache of file contents, which instead takes a sixteenth of the half for the page cache.
    weight: u64,
    /// LIMIT: the lowest and the highest derived value, in MiB.
    range_mib: (u64, u64),
    field: fn(&mut Settings) -> &mut ByteSize,
}

impl Budget {
    /// Returns how many of `roles` have this budget.
    fn processes(&self, roles: &[Role]) -> u64 {
        roles.iter().filter(|role| role.with_number(1) == self.role).count() as u64
    }
}

const BUDGETS: [Budget; 8] = [
    Budget {
        name: "om.store_memory",
        role: Role::Om(1),
        weight: 8,
        range_mib: (16, 32 << 10),
        field: |all| &mut all.om.store_memory,
    },
    Budget { name: "scm.cache", role: Role::Scm(1), weight: 1, range_mib: (8, 512), field: |all| &mut all.scm.cache },
    Budget {
        name: "datanode.open_blocks_memory",
        role: Role::Datanode(1),
        weight: 3,
        range_mib: (16, 512),
        field: |all| &mut all.datanode.open_blocks_memory,
    },
    Budget {
        name: "s3.memory_max",
        role: Role::S3g,
        weight: 6,
        range_mib: (16, 4 << 10),
        field: |all| &mut all.s3.memory_max,
    },
    Budget {
        name: "fs.memory_max",
        role: Role::Httpfs,
        weight: 3,
        range_mib: (16, 2 << 10),
        field: |all| &mut all.fs.memory_max,
    },
    Budget {
        name: "fs.standby_memory_max",
        role: Role::Httpfs,
        weight: 2,
        range_mib: (16, 2 << 10),
        field: |all| &mut all.fs.standby_memory_max,
    },
    Budget {
        name: "fs.cache_max",
        role: Role::Httpfs,
        weight: 2,
        range_mib: (16, 4 << 10),
        field: |all| &mut all.fs.cache_max,
    },
    Budget {
        name: "datanode.index_memory",
        role: Role::Datanode(1),
        weight: 0,
        range_mib: (32, 8 << 10),
        field: |all| &mut all.datanode.index_memory,
    },
];

/// Returns whether the default of a setting such as `om.store_memory` is a share of the host's memory.
pub fn is_memory_budget(name: &str) -> bool {
    BUDGETS.iter().any(|budget| budget.name == name)
}

impl Settings {
    /// Returns `cluster.memory`, or else the memory of the machine or of this process's cgroup, if that is known.
    pub fn host_memory(&self) -> Option<ByteSize> {
        self.cluster.memory.or_else(|| machine::memory(Path::new("/")).map(ByteSize))
    }

    /// Derives the budgets that no source names. If the host's memory is unknown, they keep their fixed defaults.
    pub(crate) fn share_memory(&mut self, origins: &Origins) -> Result<(), Error> {
        if self.cluster.memory.is_some_and(|memory| memory < MEMORY_MIN) {
            return Err(Error::Settings(format!("cluster.memory: must be at least {MEMORY_MIN}")));
        }
        let (Some(total), roles) = (self.host_memory(), self.roles()) else { return Ok(()) };
        let shared_mib = (total.get().saturating_sub(ROLE_OVERHEAD.get() * roles.len() as u64) / 2) >> 20;
        let weights: u64 = BUDGETS.iter().filter(|budget| budget.processes(&roles) > 0).map(|own| own.weight).sum();
        for budget in BUDGETS.iter().filter(|budget| !origins.is_set(budget.name)) {
            // A role that is started although it is not one of the host's gets the share that it would have had.
            let own: u64 = BUDGETS.iter().filter(|other| other.role == budget.role).map(|other| other.weight).sum();
            let weights = if budget.processes(&roles) > 0 { weights } else { weights + own };
            let (min, max) = budget.range_mib;
            let share_mib = if budget.weight == 0 { shared_mib / 16 } else { shared_mib * budget.weight / weights };
            *(budget.field)(self) = ByteSize::mib((share_mib / budget.processes(&roles).max(1)).clamp(min, max));
        }
        Ok(())
    }

    /// Lowers the derived budgets to the fixed defaults, for a development cluster that shares its machine with other
    /// work. Does nothing if `cluster.memory` is set.
    pub fn cap_memory_budgets(&mut self, origins: &Origins) {
        if self.cluster.memory.is_some() {
            return;
        }
        let mut defaults = Self::default();
        for budget in BUDGETS.iter().filter(|budget| !origins.is_set(budget.name)) {
            let value = (budget.field)(self);
            *value = (*value).min(*(budget.field)(&mut defaults));
        }
    }

    /// Returns a warning if the budgets and the overhead of `roles` exceed the host's memory.
    pub(crate) fn memory_warning(&self, roles: &[Role]) -> Option<String> {
        let total = self.host_memory()?.get();
        let mut settings = self.clone();
        let in_overhead = |budget: &Budget| if budget.weight == 0 { budget.range_mib.0 << 20 } else { 0 };
        let sizes = BUDGETS.iter().map(|budget| {
            let size = (budget.field)(&mut settings).get().saturating_sub(in_overhead(budget));
            size.saturating_mul(budget.processes(roles))
        });
        let needed = sizes.fold(ROLE_OVERHEAD.get() * roles.len() as u64, u64::saturating_add);
        (needed > total).then(|| {
            format!(
                "the roles may use {} MiB under load, but the host has {} MiB; lower their memory budgets, or run \
                 fewer roles with `cluster.roles`",
                needed >> 20,
                total >> 20
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use ozone_common::config::Sources;

    use super::*;

    fn sources(flags: &[(&str, &str)]) -> Sources {
        Sources {
            flags: flags.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect(),
            ..Sources::default()
        }
    }

    fn budgets_mib(settings: &mut Settings) -> [u64; 8] {
        BUDGETS.map(|budget| (budget.field)(settings).get() >> 20)
    }

    #[test]
    fn budgets_follow_the_memory_and_the_roles_unless_they_are_set() {
        for (memory, other, expected) in [
            ("1GiB", None, [102, 12, 38, 76, 38, 25, 25, 32]),
            ("8GiB", None, [1249, 156, 468, 936, 468, 312, 312, 244]),
            ("128MiB", None, [16, 8, 16, 16, 16, 16, 16, 32]),
            ("1TiB", None, [32768, 512, 512, 4096, 2048, 2048, 4096, 8192]),
            ("1GiB", Some(("s3.memory_max", "20MiB")), [102, 12, 38, 20, 38, 25, 25, 32]),
            ("1GiB", Some(("cluster.roles", "['s3g']")), [274, 68, 160, 480, 110, 73, 73, 32]),
        ] {
            let flags: Vec<_> = other.into_iter().chain([("cluster.memory", memory)]).collect();
            let mut settings = Settings::load(&sources(&flags)).unwrap();
            assert_eq!(budgets_mib(&mut settings), expected, "{flags:?}");
            assert_eq!(settings.memory_warning(&settings.roles()).is_some(), memory == "128MiB", "{flags:?}");
        }
        let error = Settings::load(&sources(&[("cluster.memory", "127MiB")])).unwrap_err();
        assert_eq!(error.to_string(), "cluster.memory: must be at least 128MiB");
    }

    #[test]
    fn a_development_cluster_stays_within_the_fixed_defaults() {
        let sources = sources(&[("scm.cache", "1GiB")]);
        let mut settings = Settings::load(&sources).unwrap();
        BUDGETS.iter().for_each(|budget| *(budget.field)(&mut settings) = ByteSize::gib(1));
        settings.fs.cache_max = ByteSize::mib(20);
        settings.cap_memory_budgets(&Origins::load(&sources).unwrap());
        assert_eq!(budgets_mib(&mut settings), [128, 1024, 128, 512, 512, 512, 20, 32]);
    }
}
