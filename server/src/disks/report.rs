//! Chooses the default replication of a cluster of one host, and describes what a host survives.

use ozone_common::env::{Backing, Env, link_overlapping};
use ozone_common::replication::Replication;

use super::devices::{nearest_existing, overlap, parts_of};
use crate::{Role, Settings};

/// Returns the replication for a host with this many disks. An erasure code leaves a disk spare, so that new data is
/// still encoded, and old data is rebuilt, after a disk has failed.
pub(super) const fn replication_for(disks: usize) -> &'static str {
    match disks {
        0 | 1 => "RATIS/ONE",
        2 => "RATIS/TWO",
        3..=5 => "RATIS/THREE",
        6..=9 => "EC/rs-3-2-1024k",
        _ => "EC/rs-6-3-1024k",
    }
}

fn count(disks: usize) -> String {
    if disks == 1 { "1 disk".to_owned() } else { format!("{disks} disks") }
}

impl Settings {
    /// Returns the replication that suits this host alone.
    pub fn replication_for_disks(&self) -> &'static str {
        replication_for(self.disk_layout.disks.len())
    }

    /// Returns the default replication of a cluster that this host creates as its only manager.
    pub fn initial_replication(&self) -> Option<&str> {
        let has_datanode = self.roles().iter().any(|role| matches!(role, Role::Datanode(_)));
        let chosen = match self.named.contains("om.replication") {
            true => &self.om.replication,
            false => self.replication_for_disks(),
        };
        (self.cluster.managers.len() == 1 && has_datanode).then_some(chosen)
    }

    /// Returns a sentence about the data of a new cluster that this host creates as its only manager.
    pub fn describe_replication(&self) -> Option<String> {
        let replication = Replication::parse_requested(self.initial_replication()?).ok()?;
        let disks = self.disk_layout.disks.len().max(1);
        let survived = match replication.replicas().min(disks).saturating_sub(replication.readable_from()) {
            _ if disks < replication.min_replicas() => "which needs more disks or hosts".to_owned(),
            0 => "so the loss of a disk loses data".to_owned(),
            _ if disks == 2 => {
                "which survives the loss of 1 disk, but takes no writes until that is replaced".to_owned()
            }
            spare => format!("which survives the loss of {}", count(spare)),
        };
        Some(format!(
            "New buckets use {replication}, {survived}; `ozone admin config set om.replication` changes that."
        ))
    }

    /// Returns sentences about this host's datanodes and metadata.
    pub fn describe_disks(&self, env: &Env) -> Vec<String> {
        if !self.has_disks() {
            return Vec::new();
        }
        let mut lines =
            vec![format!("This host runs one datanode per disk, on {}.", count(self.disk_layout.disks.len()))];
        let directory = |role| self.disk_for(role).map_or(self.data_directory(), |(path, _)| path).display();
        let scms = self.roles().into_iter().filter(|role| matches!(role, Role::Scm(_)));
        let places: Vec<String> = scms.map(|scm| format!("`{}`", directory(scm))).collect();
        if !places.is_empty() {
            let survival =
                if self.metadata_survives_a_disk(env) { ", and survive the loss of any one disk" } else { "" };
            lines.push(format!("Its metadata and keys are in {}{survival}.", places.join(", ")));
        }
        lines
    }

    /// Returns whether this host has three pairs, of which no two share a device.
    fn metadata_survives_a_disk(&self, env: &Env) -> bool {
        let layout = &self.disk_layout;
        let parts = Vec::from_iter(layout.active_pairs().map(|pair| layout.parts_of_pair(pair.number, self, env)));
        link_overlapping(&parts) == [0, 1, 2]
    }

    /// Returns the warnings about disks that do not fail independently, or of which that is unknown.
    fn device_warnings(&self, env: &Env) -> Vec<String> {
        let disks = &self.disk_layout.disks;
        let mut warnings = Vec::new();
        let groups = link_overlapping(&Vec::from_iter(disks.iter().map(|disk| disk.parts(env))));
        for (disk, first) in disks.iter().zip(groups.into_iter().map(|index| disks[index].path())) {
            for path in disk.paths.iter().map(|folder| &folder.path).filter(|path| *path != first) {
                let path = path.display();
                let first = first.display();
                warnings.push(format!("`{path}` and `{first}` are on one device, and count as one disk"));
            }
        }
        for (backing, consequence) in [
            (Backing::Memory, "in memory, so a reboot loses all data there"),
            (Backing::Unknown, "on storage whose devices are unknown, which may fail together"),
        ] {
            let present = disks.iter().flat_map(|disk| disk.present_paths(env));
            let paths = present.filter(|path| env.disk.backing(nearest_existing(path, env)) == backing);
            let paths = Vec::from_iter(paths.map(|path| format!("`{}`", path.display())));
            let verb = if paths.len() == 1 { "is" } else { "are" };
            warnings.extend((!paths.is_empty()).then(|| format!("{} {verb} {consequence}", paths.join(", "))));
        }
        warnings
    }

    /// Returns what the loss of one disk endangers, and the entries of `cluster.disks` that may be mistakes.
    pub fn disk_warnings(&self, env: &Env) -> Vec<String> {
        self.clone().with_located_disks(env).located_disk_warnings(env)
    }

    fn located_disk_warnings(&self, env: &Env) -> Vec<String> {
        let layout = &self.disk_layout;
        let mut warnings = self.device_warnings(env);
        let system = parts_of(self.data_directory(), env);
        for disk in &layout.disks {
            let first = disk.path().display();
            if !disk.is_new {
                warnings.extend(self.live_volume(disk, env).err().map(|why| format!("the disk `{first}` {why}")));
            } else if layout.disks.len() > 1 && overlap(&disk.parts(env), &system) {
                warnings.push(format!("`{first}` is on the device of `cluster.data`; is its own disk mounted?"));
            }
            if !self.cluster.disks.is_empty() && !self.cluster.disks.iter().any(|folder| disk.has(&folder.path)) {
                warnings.push(format!(
                    "`cluster.disks` does not list `{first}`, which stays in use until `ozone admin datanode disk remove`"
                ));
            }
        }
        warnings.extend(layout.removed.iter().map(|path| {
            format!("`{}` was removed and is not used; delete it from `cluster.disks`, and reload", path.display())
        }));
        let has_grown = layout.pairs.iter().any(|pair| pair.is_retired);
        if !self.has_disks() || self.cluster.managers.len() != 1 || !self.is_manager() || has_grown {
            return warnings;
        }
        if !self.metadata_survives_a_disk(env) {
            warnings.push(
                "this host's metadata does not survive the loss of its disk, because that takes three devices; add \
                 disks or hosts, and schedule backups"
                    .to_owned(),
            );
        }
        let secret = (!self.uses_certificates()).then(|| self.cluster.secret_file.display().to_string());
        for file in self.s3.kms.strip_prefix("file:").map(str::to_owned).into_iter().chain(secret) {
            warnings.push(format!("stored data depends on the keys in `{file}`, which has no replica; keep a copy"));
        }
        warnings
    }
}
