//! Checks the directories that a host's roles write to, and the files that they read.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::path::Path;

use ozone_backup::{Key, Target};
use ozone_common::config::ByteSize;
use ozone_common::env::Env;
use ozone_common::peer::load_secret;
use ozone_scm::observe::topology::Table;
use rustix::fs::{Access, access};

use super::Check;
use crate::apply::Startup;
use crate::certificates::check_site_files;
use crate::paths::may_exist;
use crate::permissions::data_directories;
use crate::{Role, Settings, VolumeFolder, as_owner};

/// Checks that `path` is a writable directory, or could be created as one.
fn check_directory(path: &Path) -> io::Result<()> {
    let existing = path.ancestors().find(|ancestor| may_exist(ancestor)).unwrap_or(path);
    if !existing.metadata()?.is_dir() {
        return Err(io::Error::other(format!("`{}` is not a directory", existing.display())));
    }
    Ok(access(existing, Access::WRITE_OK | Access::EXEC_OK)?)
}

/// Checks that lines could be appended to `path`.
fn check_log_file(path: &Path) -> io::Result<()> {
    match path.metadata() {
        Ok(metadata) if metadata.is_dir() => Err(io::Error::other("it is a directory")),
        Ok(_) => Ok(access(path, Access::WRITE_OK)?),
        Err(_) => check_directory(path.parent().unwrap_or(path)),
    }
}

/// Returns whether `program` is an executable file, or the name of one in `PATH`.
fn is_executable(program: &Path) -> bool {
    let search = std::env::var_os("PATH").unwrap_or_default();
    // Joining an absolute path yields that path.
    let mut candidates = std::env::split_paths(&search).map(|directory| directory.join(program));
    candidates.any(|path| path.is_file() && access(&path, Access::EXEC_OK).is_ok())
}

impl Check<'_> {
    pub(super) fn distinct_directories(&mut self) {
        let all: Vec<_> = self
            .roles
            .iter()
            .flat_map(|role| data_directories(*role, self.settings).into_iter().map(move |(path, _)| (*role, path)))
            .collect();
        for (index, (role, path)) in all.iter().enumerate() {
            if let Some((other, _)) = all[..index].iter().find(|(other, used)| other != role && used == path) {
                let first = other.name();
                let second = role.name();
                let path = path.display();
                let text = format!("the {first} and the {second} cannot share the directory `{path}` on one host");
                self.findings.add(self.are_roles_known, text);
            }
        }
    }

    pub(super) fn directories(&mut self, env: &Env) {
        let Settings { cluster, telemetry, .. } = self.settings;
        // A host with `cluster.disks` starts without any one of them.
        let is_on_disk = |role: Role| role.is_manager() && self.settings.disk_for(role).is_some();
        let roles: Vec<Role> = self.roles.iter().copied().filter(|role| !is_on_disk(*role)).collect();
        for role in roles.iter().copied() {
            let Settings { om, scm, datanode, .. } = &self.settings.for_role(role);
            let (name, path) = match role {
                Role::Om(_) => ("om.data", &om.data),
                Role::Scm(_) => ("scm.data", &scm.data),
                Role::Datanode(_) => {
                    // A datanode starts as long as one of its volumes is usable.
                    let is_usable = |volume: &VolumeFolder| check_directory(&volume.path).is_ok();
                    let (name, is_fatal) = match self.settings.has_disks() {
                        true => ("cluster.disks", false),
                        false => ("datanode.volumes", !datanode.volumes.iter().any(is_usable)),
                    };
                    let hangs = |path: &Path| env.disk.space(path).is_err_and(|it| it.kind() == ErrorKind::TimedOut);
                    for volume in datanode.volumes.iter().filter(|volume| !hangs(&volume.path)) {
                        self.writable(name, &volume.path, check_directory(&volume.path), is_fatal);
                    }
                    ("datanode.data", &datanode.data)
                }
                Role::S3g | Role::Httpfs | Role::Console => continue,
            };
            self.writable(name, path, check_directory(path), true);
        }
        if let Some(path) = &cluster.certificates {
            // Each role writes only to its own subdirectory.
            for own in roles.iter().map(|role| self.settings.certificates_in(path, *role)).collect::<Vec<_>>() {
                self.writable("cluster.certificates", path, check_directory(&own), true);
            }
        }
        for (name, path) in
            [("telemetry.log_file", &telemetry.log_file), ("telemetry.audit_file", &telemetry.audit_file)]
        {
            if let Some(path) = path {
                self.writable(name, path, check_log_file(path), true);
            }
        }
    }

    /// Checks the settings that keep space free against the size of the disks.
    pub(super) fn reserves(&mut self, env: &Env) {
        // `directories` reports a path that cannot be examined.
        let capacity = |path: &Path| {
            let mut spaces = path.ancestors().map(|ancestor| env.disk.space(ancestor));
            let existing = spaces.find(|space| !space.as_ref().is_err_and(|it| it.kind() == ErrorKind::NotFound))?;
            existing.ok().map(|space| space.capacity)
        };
        let rounded = |bytes: u64| ByteSize(bytes >> 20 << 20);
        let mut largest_volume = None;
        let mut too_small = Vec::new();
        // The settings that fit at least one of the disks to which they apply.
        let mut fitting = BTreeSet::new();
        for role in self.roles.clone() {
            let Settings { om, scm, datanode, .. } = self.settings.for_role(role);
            let (name, reserve, paths) = match role {
                Role::Om(_) => ("om.disk_reserve", om.disk_reserve, vec![om.data]),
                Role::Scm(_) => ("scm.disk_reserve", scm.disk_reserve, vec![scm.data]),
                Role::Datanode(_) => {
                    let volumes = datanode.volumes.iter().map(|volume| volume.path.clone());
                    let default = datanode.volumes.is_empty().then_some(datanode.data);
                    ("datanode.reserved", datanode.reserved, volumes.chain(default).collect())
                }
                Role::S3g | Role::Httpfs | Role::Console => continue,
            };
            let disks: Vec<_> = paths.iter().filter_map(|path| Some((path, capacity(path)?))).collect();
            // A disk accepts writes only while the reserve is allocated and as much again is free.
            let small: Vec<_> = disks.iter().filter(|(_, capacity)| reserve.get() > capacity / 2).collect();
            fitting.extend((small.len() < paths.len()).then_some(name));
            for (path, capacity) in small {
                let max = rounded(capacity / 2);
                let path = path.display();
                let text = format!("{name}: must be at most {max}, which is half of the file system of `{path}`");
                too_small.push((name, text));
            }
            if !role.is_manager() {
                largest_volume = largest_volume.max(disks.iter().map(|(_, capacity)| *capacity).max());
            }
        }
        for (name, text) in too_small {
            // One small disk leaves the others usable.
            self.findings.add(!fitting.contains(name), text);
        }
        let needed = self.settings.scm.min_free_space;
        // The datanodes of other hosts may have larger disks.
        if let Some(largest) = largest_volume.filter(|largest| needed.get() > *largest) {
            let largest = rounded(largest);
            let text =
                format!("scm.min_free_space ({needed}) exceeds the size of this host's largest disk ({largest})");
            self.findings.add(false, text);
        }
    }

    /// Reports a path that cannot be written. Missing permissions are a warning, because the roles may run as another
    /// user than the check.
    fn writable(&mut self, name: &str, path: &Path, outcome: io::Result<()>, is_fatal: bool) {
        if let Err(error) = outcome {
            let is_error = is_fatal && error.kind() != ErrorKind::PermissionDenied;
            self.findings.add(is_error, format!("{name}: cannot write to `{}`: {error}", path.display()));
        }
    }

    pub(super) async fn files(&mut self, env: &Env) {
        let settings = self.settings;
        self.findings.require(check_site_files(settings));
        self.secret();
        for role in self.roles.clone() {
            match role {
                Role::Om(_) => {
                    self.findings.require(ozone_om::check_files(&settings.om, env).await);
                    if let Err(error) = Startup::load(settings) {
                        self.findings.add(true, error.to_string());
                    }
                }
                Role::Scm(_) => {
                    self.topology();
                    self.backups();
                }
                Role::Datanode(_) => {}
                Role::S3g => self.findings.require(ozone_s3_gateway::check_files(&settings.s3, env)),
                Role::Httpfs => self.findings.require(ozone_fs_gateway::check_files(&settings.fs, env)),
                Role::Console => self.findings.require(ozone_console::check_files(&settings.console, env)),
            }
        }
    }

    /// An SCM starts although its backups cannot work.
    fn backups(&mut self) {
        let config = &self.settings.backup;
        if !config.is_scheduled() {
            return;
        }
        let warning = match Key::load(&config.key_file).and_then(|_| Target::open(&config.target, config)) {
            Ok(target) => target.warning().map(str::to_owned),
            Err(error) => Some(format!("scheduled backups will fail: {}", error.message)),
        };
        if let Some(warning) = warning {
            self.findings.add(false, warning);
        }
    }

    fn secret(&mut self) {
        let path = &self.settings.cluster.secret_file;
        // A secret that does not exist yet is created by `ozone init`.
        if self.settings.uses_certificates() || access(path, Access::READ_OK).is_err() {
            return;
        }
        // `load_secret` refuses a file of another user, so check it as its owner. The roles' user is unknown here,
        // because a host that runs only gateways has no data directory.
        let problem = match as_owner(path, || load_secret(path).err().map(|error| error.to_string())) {
            Ok(problem) => problem,
            Err(error) => Some(error.to_string()),
        };
        if let Some(problem) = problem {
            self.findings.add(true, format!("cluster.secret_file: {problem}"));
        }
    }

    /// An SCM starts without its topology, but then places all replicas as if there were one rack.
    fn topology(&mut self) {
        let scm = &self.settings.scm;
        if let Some(script) = scm.topology_script.as_ref().filter(|script| !is_executable(script)) {
            self.findings.add(true, format!("scm.topology_script: `{}` is not an executable file", script.display()));
        }
        let Some(path) = &scm.topology_table else { return };
        let (errors, warnings) = match std::fs::read(path).map(|bytes| Table::decode(&bytes)) {
            Ok(table) => (table.errors, table.warnings),
            Err(error) => (vec![error.to_string()], Vec::new()),
        };
        for (is_error, messages) in [(true, errors), (false, warnings)] {
            for message in messages {
                self.findings.add(is_error, format!("scm.topology_table `{}`: {message}", path.display()));
            }
        }
    }
}
