//! The directories, addresses and settings of each process of a host with `cluster.disks`.

use std::io::ErrorKind;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ozone_common::env::Env;
use ozone_datanode::offline::MANAGER_DIRECTORY;
use ozone_rpc::address::{host_of, port_of, with_port};
use tokio::net::TcpStream;

use super::DISKS_MAX;
use super::assign::Assignment;
use super::layout::{Disk, DiskLayout, FILE, Source};
use crate::network::{OM_PORT, SCM_PORT};
use crate::{ClientConfig, Error, Origins, Role, Settings};

/// The default of `cluster.disk_ports`.
pub(crate) const DEFAULT_DISK_PORTS: u16 = 21_000;
/// The distance from a service port to its status port. The range has twice as many ports.
const STATUS_OFFSET: u16 = 100;
/// LIMIT: how long a host without a layout waits for a disk, which may have to spin up first.
const PLANNING_WAIT_MAX: Duration = Duration::from_secs(10);
/// How long a member may take to accept a connection.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns `address` with the port of `role`, which is not the first of its kind, in the range that starts at `base`.
fn address_of(role: Role, address: &str, base: u16) -> String {
    let offset = match role {
        Role::Scm(number) => 80 + number,
        Role::Om(number) => 90 + number,
        role => role.number(),
    };
    with_port(host_of(address), base.saturating_add(offset as u16))
}

/// Adds the second and third member to a list that has only the first.
fn add_members(addresses: &mut Vec<String>, role: fn(u32) -> Role, base: u16) {
    if let [first] = &addresses[..] {
        let others = [2, 3].map(|number| address_of(role(number), first, base));
        addresses.extend(others);
    }
}

/// Adds this host's other OMs and SCMs to the lists that no source names.
pub(crate) fn add_local_members(client: &mut ClientConfig, data: &Path, base: u16, origins: &Origins) {
    // A user who cannot read the file has `find_other_members`, like one on another machine.
    if !DiskLayout::read(data, &Env::system()).is_ok_and(|layout| layout.is_some_and(|it| it.pairs.len() > 1)) {
        return;
    }
    if !origins.is_set("client.om_addresses") {
        add_members(&mut client.om_addresses, Role::Om, base);
    }
    if !origins.is_set("client.scm_addresses") {
        add_members(&mut client.scm_addresses, Role::Scm, base);
    }
}

/// If `addresses` has one OM or SCM on its usual port, and that refuses connections, adds the others that run on its
/// host. This lets the name of a sole manager work after its first metadata disk has failed.
pub async fn find_other_members(addresses: &mut Vec<String>) {
    let connect = async |address: &str| tokio::time::timeout(PROBE_TIMEOUT, TcpStream::connect(address)).await;
    let [first] = &addresses[..] else { return };
    let role = match port_of(first) {
        Some(OM_PORT) => Role::Om,
        Some(SCM_PORT) => Role::Scm,
        _ => return,
    };
    if !matches!(connect(first).await, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused) {
        return;
    }
    let others = [2, 3].map(|number| address_of(role(number), first, DEFAULT_DISK_PORTS));
    for other in others {
        if matches!(connect(&other).await, Ok(Ok(_))) {
            addresses.push(other);
        }
    }
}

impl Settings {
    /// Loads the layout, or plans it if the host has not been set up with `cluster.disks` yet. Only the planning
    /// accesses the disks.
    pub(crate) fn derive_disks(&mut self, env: &Env) -> Result<(), Error> {
        let is_listed = !self.cluster.disks.is_empty();
        let invalid = |text: &str| Err(Error::Settings(text.to_owned()));
        let Some(data) = &self.cluster.data else {
            return if is_listed { invalid("cluster.disks: needs `cluster.data`") } else { Ok(()) };
        };
        match DiskLayout::read(data, env) {
            Ok(Some(layout)) => self.disk_layout = layout,
            Ok(None) if is_listed => {
                self.disk_layout = Assignment::new(self, &self.with_disk_timeout(PLANNING_WAIT_MAX, env))?.layout;
            }
            Ok(None) => return Ok(()),
            Err(error) if error.kind() == ErrorKind::PermissionDenied && !is_listed => return Ok(()),
            Err(error) => return invalid(&format!("failed to read `{}`: {error}", data.join(FILE).display())),
        }
        if !self.datanode.volumes.is_empty() {
            return invalid("datanode.volumes: this host runs one datanode per disk; list them in `cluster.disks`");
        }
        if self.cluster.disks.len() > DISKS_MAX as usize {
            return invalid(&format!("cluster.disks: must contain at most {DISKS_MAX} directories"));
        }
        if !(1..=u16::MAX - 2 * STATUS_OFFSET).contains(&self.cluster.disk_ports) {
            return invalid("cluster.disk_ports: must be between 1 and 65335");
        }
        self.place_first_pair();
        // The addresses stay after a retirement, because a role forgets the learned members if its settings change.
        if self.disk_layout.pairs.len() > 1 {
            let Self { cluster, om, scm, datanode, s3, fs, console, client, derived, .. } = self;
            for (name, list) in [
                ("om.members", &mut om.members),
                ("s3.om_addresses", &mut s3.om_addresses),
                ("fs.om_addresses", &mut fs.om_addresses),
                ("console.om_addresses", &mut console.om_addresses),
                ("client.om_addresses", &mut client.om_addresses),
                ("scm.members", &mut scm.members),
                ("om.scm_addresses", &mut om.scm_addresses),
                ("datanode.scm_addresses", &mut datanode.scm_addresses),
                ("s3.scm_addresses", &mut s3.scm_addresses),
                ("fs.scm_addresses", &mut fs.scm_addresses),
                ("console.scm_addresses", &mut console.scm_addresses),
                ("client.scm_addresses", &mut client.scm_addresses),
            ] {
                if derived.contains_key(name) {
                    add_members(list, if name.contains("scm") { Role::Scm } else { Role::Om }, cluster.disk_ports);
                }
            }
        }
        Ok(())
    }

    /// Puts the directories of the first pair into the sections of the OM and the SCM, if it is on a disk.
    pub(super) fn place_first_pair(&mut self) {
        if let (Some(om), Some(scm)) = (self.directory_of(Role::Om(1)), self.directory_of(Role::Scm(1))) {
            self.om.data = om;
            self.scm.data = scm;
        }
    }

    /// Returns whether this host runs one datanode per disk.
    pub fn has_disks(&self) -> bool {
        self.disk_layout.is_in_use()
    }

    /// Returns whether the layout comes from `cluster.data`.
    pub fn has_stored_disks(&self) -> bool {
        self.disk_layout.source == Source::Stored
    }

    /// Returns whether the layout comes from the disks of a host that has lost `cluster.data`.
    pub fn has_recovered_disks(&self) -> bool {
        self.disk_layout.source == Source::Recovered
    }

    /// Returns the instances of a role, given the first of its kind.
    pub(crate) fn instances(&self, first: Role) -> Vec<Role> {
        let pairs = || std::iter::once(1).chain(self.extra_pairs());
        match first {
            Role::Scm(_) => pairs().map(Role::Scm).collect(),
            Role::Om(_) => pairs().map(Role::Om).collect(),
            Role::Datanode(_) if self.has_disks() => {
                self.disk_layout.disks.iter().map(|disk| Role::Datanode(disk.number)).collect()
            }
            _ => vec![first],
        }
    }

    /// Returns the address of the OM that forms a pair with the SCM at `scm`, if the ports are as on this host.
    pub(crate) fn om_beside(&self, scm: &str) -> Option<String> {
        let base = self.cluster.disk_ports;
        match [2, 3].into_iter().find(|number| address_of(Role::Scm(*number), scm, base) == scm) {
            Some(number) => Some(address_of(Role::Om(number), scm, base)),
            None => Some(with_port(host_of(scm), port_of(&self.om.rpc_bind)?)),
        }
    }

    /// Returns the numbers of the pairs besides the first, unless they were retired.
    pub fn extra_pairs(&self) -> Vec<u32> {
        self.disk_layout.active_pairs().map(|pair| pair.number).filter(|number| *number > 1).collect()
    }

    pub(super) fn disk_of(&self, role: Role) -> Option<&Disk> {
        match role {
            Role::Om(number) | Role::Scm(number) => self.disk_layout.disk_of_pair(number),
            Role::Datanode(number) => self.disk_layout.disk(number),
            Role::S3g | Role::Httpfs | Role::Console => None,
        }
    }

    /// Returns the entry of `cluster.disks` that `role` needs, with the datanode of that disk.
    pub fn disk_for(&self, role: Role) -> Option<(&Path, Role)> {
        self.disk_of(role).map(|disk| (disk.path(), Role::Datanode(disk.number)))
    }

    /// Returns the directory of the pair that `role` belongs to, if that is on one of `cluster.disks`.
    pub(crate) fn pair_directory(&self, role: Role) -> Option<PathBuf> {
        let disk = self.disk_of(role).filter(|_| role.is_manager())?;
        Some(disk.path().join(MANAGER_DIRECTORY))
    }

    /// Returns the data directory of an OM, an SCM or a datanode, unless it is the one in the role's section.
    fn directory_of(&self, role: Role) -> Option<PathBuf> {
        let numbered = || (self.has_disks() && role.number() > 1).then(|| self.data_directory().join(role.name()));
        self.pair_directory(role).map(|pair| pair.join(role.command())).or_else(numbered)
    }

    /// Returns the data directory of the datanode of a disk.
    pub(super) fn datanode_directory(&self, number: u32) -> PathBuf {
        self.directory_of(Role::Datanode(number)).unwrap_or_else(|| self.datanode.data.clone())
    }

    /// Returns the certificate directory of `role` on this host, whose `cluster.certificates` is `base`.
    pub(crate) fn certificates_in(&self, base: &Path, role: Role) -> PathBuf {
        match self.pair_directory(role) {
            Some(pair) => pair.join("certificates").join(role.command()),
            None if self.has_disks() => base.join(role.name()),
            None => base.join(role.command()),
        }
    }

    /// Returns the certificate directory with the root's key that does not depend on `cluster.disks`: that of the SCM,
    /// or one with a copy of its seed.
    pub(crate) fn authority_directory(&self) -> Option<PathBuf> {
        let name = if self.pair_directory(Role::Scm(1)).is_some() { "authority" } else { "scm" };
        self.cluster.certificates.as_ref().map(|base| base.join(name))
    }

    /// Given the host's settings, returns those of one of [`Self::roles`]: its section has that instance's directories
    /// and addresses. For an OM or an SCM, so has the section of the other in its pair.
    pub fn for_role(&self, role: Role) -> Self {
        let mut own = self.clone();
        let base = self.cluster.disk_ports;
        let number = role.number();
        let place = |role: Role, data: &mut PathBuf, service: &mut String, status: &mut String| {
            *data = self.directory_of(role).unwrap_or_else(|| data.clone());
            if number > 1 {
                *service = address_of(role, service, base);
                *status = address_of(role, status, base + STATUS_OFFSET);
            }
        };
        let Self { om, scm, datanode, .. } = &mut own;
        for (first, data) in [(Role::Om(1), &self.om.data), (Role::Scm(1), &self.scm.data)] {
            let apart = self.instances(first).into_iter().filter(|manager| self.pair_directory(*manager).is_none());
            datanode.manager_directories.extend(apart.map(|it| self.directory_of(it).unwrap_or_else(|| data.clone())));
        }
        match role {
            Role::Om(_) | Role::Scm(_) if self.has_disks() => {
                place(Role::Om(number), &mut om.data, &mut om.rpc_bind, &mut om.http_bind);
                place(Role::Scm(number), &mut scm.data, &mut scm.rpc_bind, &mut scm.http_bind);
            }
            Role::Datanode(_) if self.has_disks() => {
                place(role, &mut datanode.data, &mut datanode.data_bind, &mut datanode.http_bind);
                datanode.volumes = self.disk_of(role).map(|disk| disk.paths.clone()).unwrap_or_default();
                datanode.datanodes_per_host = NonZeroUsize::new(self.disk_layout.disks.len());
            }
            _ => {}
        }
        own
    }
}
