//! Keeps two copies of one host from running at the same time. Both would accept writes, and neither would have all.

use std::fs::File;
use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use ozone_client::proto::consensus::v1::Empty;
use ozone_client::proto::consensus::v1::group_command::Command;
use ozone_common::env::Env;
use ozone_consensus::core::MemberId;
use ozone_consensus::identity;
use ozone_rpc::address::{port_of, with_port};
use rustix::process::{Flock, FlockType, fcntl_getlk};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::groups::Groups;
use crate::{Error, Role, Settings};

/// How long the roles of a server that was killed may take to end, in steps of [`POLL_INTERVAL`].
const POLLS_MAX: u32 = 30;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long the host's earlier machine may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) fn is_locked(file: &Path) -> bool {
    File::open(file).is_ok_and(|file| matches!(fcntl_getlk(&file, &Flock::from(FlockType::WriteLock)), Ok(Some(_))))
}

impl Settings {
    /// Checks that no other server, such as one in another container, uses most of this host's disks. A single disk may
    /// be held by a process that hangs, and its roles wait for that by themselves.
    ///
    /// # Errors
    /// Returns [`Error::Host`] otherwise.
    pub async fn require_unused_disks(&self, env: &Env) -> Result<(), Error> {
        let paths = self.disk_paths();
        let lock_files = Vec::from_iter(paths.iter().map(|path| ozone_datanode::offline::lock_file(path)));
        // The read fails for a disk that hangs, which the other calls would wait for.
        let present = Vec::from_iter(lock_files.iter().filter(|file| env.disk.read(file).is_ok()));
        for _ in 0..POLLS_MAX {
            if 2 * present.iter().filter(|file| is_locked(file)).count() <= present.len() {
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
        Err(Error::Host("another server is running on the disks of `cluster.disks`; stop it first".to_owned()))
    }

    /// Checks that none of this host's SCMs also runs under a name that the host had before, as it does if the disks
    /// were copied instead of moved. The host must have its credentials.
    ///
    /// # Errors
    /// Returns [`Error::Host`] otherwise.
    pub async fn require_only_copy(&self, env: &Env) -> Result<(), Error> {
        let groups = Groups { settings: self, env };
        let scms = Vec::from_iter(self.roles().into_iter().filter(|role| matches!(role, Role::Scm(_))));
        let ports = Vec::from_iter(scms.iter().filter_map(|scm| port_of(&groups.address(*scm))));
        let names = self.disk_layout.names().filter(|name| *name != self.cluster.host);
        let addresses = names.flat_map(|name| ports.iter().map(move |port| (name, with_port(name, *port))));
        let ask = async |(name, address): (&str, String)| {
            timeout(CONNECT_TIMEOUT, TcpStream::connect(&address)).await.ok()?.ok()?;
            // Another cluster on the earlier machine refuses the credentials.
            let group = groups.send(Role::Scm(1), vec![address], Command::Describe(Empty {})).await.ok()?;
            Some((name.to_owned(), group.responder))
        };
        for (name, responder) in join_all(addresses.map(ask)).await.into_iter().flatten() {
            let cluster = self.cluster_id(env)?;
            let identity_of = |scm: &Role| identity::load(env, &self.for_role(*scm).scm.data, "SCM", cluster).ok()?;
            if scms.iter().filter_map(identity_of).any(|own| MemberId::from_identity(own.member).0 == responder) {
                return Err(Error::Host(format!(
                    "a copy of this host is running as `{name}`; only one may run, so stop that one for good, or keep \
                     this one off"
                )));
            }
        }
        Ok(())
    }
}
