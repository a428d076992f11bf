//! Tests of the layout on real directories, each of which counts as its own device.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ozone_common::checksum::crc32c;
use ozone_common::config::Sources;
use ozone_common::env::{Device, DirectoryLock, Disk, DiskFile, Env, Hardware, RealDisk, Rng, SeededRng, Space};
use tempfile::TempDir;

use super::layout::FILE;
use super::{DiskChange, DiskLayout};
use crate::{Error, Founding, HostCertificates, Role, Settings};

/// A file system in which each subdirectory of the root is a mount, unless it is named `bare`. Those named `ssd*` are
/// SSDs, `a+b` spans the disks of `a` and `b`, and one that has a file `hangs` does not respond. It does not sync.
struct Devices(PathBuf);

impl Devices {
    fn mount<'a>(&self, path: &'a Path) -> Option<&'a str> {
        let name = path.strip_prefix(&self.0).ok()?.iter().next().map_or(Some("bare"), |name| name.to_str());
        name.filter(|_| path.exists())
    }
}

#[expect(clippy::disallowed_methods, reason = "syncing would make the tests slow")]
impl Disk for Devices {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        std::fs::create_dir_all(path)
    }
    fn write_atomic(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        std::fs::write(path, bytes)
    }
    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        RealDisk.list(path)
    }
    fn open(&self, path: &Path, create: bool) -> io::Result<Arc<dyn DiskFile>> {
        RealDisk.open(path, create)
    }
    fn open_direct(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        RealDisk.open_direct(path)
    }
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        while path.ancestors().take(3).any(|directory| directory.join("hangs").exists()) {
            std::thread::sleep(Duration::from_millis(10));
        }
        RealDisk.read(path)
    }
    fn exists(&self, path: &Path) -> bool {
        RealDisk.exists(path)
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        RealDisk.rename(from, to)
    }
    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        RealDisk.link(from, to)
    }
    fn remove_file(&self, path: &Path) -> io::Result<()> {
        RealDisk.remove_file(path)
    }
    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        RealDisk.remove_dir_all(path)
    }
    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }
    fn space(&self, path: &Path) -> io::Result<Space> {
        let capacity = if self.mount(path) == Some("ssd-small") { 1 << 30 } else { 1 << 40 };
        let is_full = self.mount(path).is_some_and(|mount| self.0.join(mount).join("full").exists());
        Ok(Space { capacity, available: if is_full { 0 } else { capacity } })
    }
    fn is_rotational(&self, path: &Path) -> Option<bool> {
        Some(!self.mount(path)?.starts_with("ssd"))
    }
    fn device(&self, path: &Path) -> Option<Device> {
        let id = u64::from(crc32c(self.mount(path)?.as_bytes()));
        Some(Device { physical: id, file_system: id })
    }
    fn hardware(&self, path: &Path) -> Vec<Hardware> {
        let names = self.mount(path).into_iter().flat_map(|mount| mount.split('+'));
        names.map(|name| Hardware { name: name.to_owned(), serial: String::new() }).collect()
    }
    fn lock(&self, directory: &Path) -> io::Result<DirectoryLock> {
        RealDisk.lock(directory)
    }
}

struct Host {
    root: TempDir,
    env: Env,
    flags: &'static str,
}

impl Host {
    fn new(flags: &'static str) -> Self {
        let root = tempfile::tempdir().unwrap();
        let env = Env { disk: Arc::new(Devices(root.path().to_owned())), ..Env::system() };
        let host = Self { root, env, flags };
        for mount in ["system/o3", "a", "b", "c", "d", "ssd", "ssd-small", "a+b", "bare"] {
            host.env.disk.create_dir_all(&host.path(mount)).unwrap();
        }
        host
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    /// Loads the settings with a list of disks such as `a/o3 b/o3`.
    fn try_load(&self, disks: &str) -> Result<Settings, Error> {
        let flags = format!("cluster.managers=192.0.2.1 cluster.host=192.0.2.1 cluster.memory=8GiB {}", self.flags);
        let flags = flags.split_whitespace().map(|flag| flag.split_once('=').unwrap());
        let mut flags: Vec<_> = flags.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let disks: Vec<PathBuf> = disks.split_whitespace().map(|disk| self.path(disk)).collect();
        flags.push(("cluster.disks".to_owned(), serde_json::to_string(&disks).unwrap()));
        flags.push(("cluster.data".to_owned(), self.path("system/o3").display().to_string()));
        Settings::load_with(&Sources { flags, ..Sources::default() }, &self.env)
    }

    fn load(&self, disks: &str) -> Settings {
        self.try_load(disks).unwrap()
    }

    fn found(&self, disks: &str) -> Settings {
        Founding { settings: &self.load(disks), admin: None, env: &self.env }.create().unwrap();
        self.start(disks)
    }

    /// Does what `ozone server` does to the layout and its copies.
    fn start(&self, disks: &str) -> Settings {
        let (settings, errors) = self.load(disks).set_up_disks(&self.env).unwrap();
        assert_eq!(errors, Vec::<String>::new());
        settings.roles().into_iter().for_each(|role| settings.update_disk(role, &self.env).unwrap());
        self.load(disks)
    }

    /// Describes the instances of a role as `NUMBER@DEVICE`.
    fn places(&self, settings: &Settings, kind: &str) -> String {
        let place = |role: Role| {
            let path = settings.disk_for(role).map_or(settings.data_directory(), |(path, _)| path);
            format!(
                "{}@{}",
                role.number(),
                path.strip_prefix(self.root.path()).unwrap().iter().next().unwrap().display()
            )
        };
        settings.roles().into_iter().filter(|role| role.command() == kind).map(place).collect::<Vec<_>>().join(" ")
    }

    fn unmount(&self, name: &str) {
        RealDisk.rename(&self.path(name), &self.path(&format!("{name}-unmounted"))).unwrap();
        self.env.disk.create_dir_all(&self.path(name)).unwrap();
    }
}

#[test]
fn a_sole_manager_puts_three_pairs_on_three_devices_if_it_has_them() {
    for (flags, disks, datanodes, pairs, replication) in [
        ("", "", "1@system", "1@system", Some("RATIS/ONE")),
        ("", "a/o3", "1@a", "1@a", Some("RATIS/ONE")),
        ("", "a/o3 a/two", "1@a", "1@a", Some("RATIS/ONE")),
        ("", "a/o3 system/v", "1@a 2@system", "1@a", Some("RATIS/TWO")),
        ("", "a/o3 b/o3", "1@a 2@b", "1@a 2@b 3@system", Some("RATIS/TWO")),
        ("", "a/o3 b/o3 c/o3 ssd/o3", "1@a 2@b 3@c 4@ssd", "1@ssd 2@a 3@b", Some("RATIS/THREE")),
        ("", "ssd-small/o3 a/o3 b/o3 c/o3", "1@ssd-small 2@a 3@b 4@c", "1@a 2@b 3@c", Some("RATIS/THREE")),
        ("", "a/o3 b/o3 a+b/two c/o3", "1@a 2@c", "1@a 2@c 3@system", Some("RATIS/TWO")),
        ("", "a+b/two b/o3", "1@a+b", "1@a+b", Some("RATIS/ONE")),
        ("om.replication=RATIS/ONE", "a/o3 b/o3 c/o3", "1@a 2@b 3@c", "1@a 2@b 3@c", Some("RATIS/ONE")),
        ("cluster.managers=192.0.2.1,192.0.2.2", "a/o3 b/o3 c/o3", "1@a 2@b 3@c", "1@system", None),
        ("cluster.host=192.0.2.2", "a/o3 b/o3 c/o3", "1@a 2@b 3@c", "", Some("RATIS/THREE")),
    ] {
        let host = Host::new(flags);
        let settings = host.load(disks);
        assert_eq!([host.places(&settings, "datanode"), host.places(&settings, "om")], [datanodes, pairs], "{disks}");
        assert_eq!(settings.initial_replication(), replication, "{flags} {disks}");
        let warnings = settings.disk_warnings(&host.env).join("\n");
        assert_eq!(warnings.contains("does not survive"), ["1@a", "1@a+b"].contains(&pairs), "{disks}: {warnings}");
        assert_eq!(warnings.contains("count as one disk"), disks.contains("two"), "{disks}: {warnings}");
    }
}

#[test]
fn every_process_has_its_own_ports_directories_and_share_of_the_memory() {
    let host = Host::new("");
    let settings = host.load("a/o3 b/o3 c/o3");
    assert_eq!(settings.s3.om_addresses, ["192.0.2.1:9862", "192.0.2.1:21092", "192.0.2.1:21093"]);
    assert_eq!(settings.datanode.scm_addresses, ["192.0.2.1:9860", "192.0.2.1:21082", "192.0.2.1:21083"]);
    let (pair, datanode) = (settings.for_role(Role::Om(2)), settings.for_role(Role::Datanode(3)).datanode);
    assert_eq!([pair.om.advertised_address(), pair.scm.http_bind], ["192.0.2.1:21092", "0.0.0.0:21182"]);
    assert_eq!([datanode.data_bind, datanode.http_bind], ["0.0.0.0:21003", "0.0.0.0:21103"]);
    assert_eq!(
        [pair.scm.data, settings.certificate_directory(Role::Scm(2)).unwrap(), datanode.data],
        ["b/o3/manager/scm", "b/o3/manager/certificates/scm", "system/o3/datanode3"].map(|name| host.path(name))
    );
    assert!(settings.om.store_memory.get() * 3 <= host.load("").om.store_memory.get());
}

#[test]
fn the_stored_layout_outlasts_the_list_the_mounts_and_the_system_disk() {
    let (host, all) = (Host::new(""), "a/o3 b/o3 c/o3");
    let founded = host.found(all);
    host.unmount("b");
    for disks in ["c/o3 b/o3 a/o3", "c/o3", ""] {
        assert_eq!(host.start(disks).disk_layout, founded.disk_layout, "{disks}");
    }
    assert!(founded.admit(Role::Datanode(2), &host.env).is_ok() && founded.admit(Role::Om(1), &host.env).is_ok());
    assert!(founded.admit(Role::Om(2), &host.env).unwrap_err().to_string().contains("is not mounted"));

    host.unmount("system");
    let reinstalled = host.load("c/o3");
    let founding = Founding { settings: &reinstalled, admin: None, env: &host.env };
    assert!(reinstalled.has_recovered_disks());
    assert_eq!(Some(futures::executor::block_on(founding.resume()).unwrap().0), founded.disk_layout.cluster());
    let reinstalled = host.start("c/o3 d/o3");
    assert_eq!(reinstalled.disk_layout.disks[..3], founded.disk_layout.disks);
    assert_eq!(host.places(&reinstalled, "datanode"), "1@a 2@b 3@c 4@d");
    assert_eq!(HostCertificates::new(&reinstalled, &host.env).unwrap().missing(), []);
    assert_eq!(RealDisk.list(&host.path("b")).unwrap(), Vec::<String>::new());

    host.env.disk.write_atomic(&host.path("system/o3").join(FILE), b"version = 1").unwrap();
    assert!(host.try_load(all).unwrap_err().to_string().contains("is corrupt"));
}

#[test]
fn an_existing_host_keeps_its_datanode_and_its_pair() {
    let host = Host::new("");
    let (settings, data) = (host.found(""), host.path("system/o3/datanode"));
    let owner = ozone_datanode::offline::Owner {
        cluster: settings.cluster_id(&host.env).unwrap(),
        datanode: ozone_common::id::DatanodeId::from_bytes([7; 16]),
    };
    ozone_datanode::offline::create(&data, &[host.path("c/o3"), host.path("d/o3")], &owner, true, &host.env).unwrap();
    assert!(host.try_load("a/o3").unwrap_err().to_string().contains("cannot be split"));
    RealDisk.remove_dir_all(&data).unwrap();
    ozone_datanode::offline::create(&data, &[data.join("volume")], &owner, true, &host.env).unwrap();
    let settings = host.start("a/o3");
    assert_eq!([host.places(&settings, "datanode"), host.places(&settings, "om")], ["1@system 2@a", "1@system"]);
    assert_eq!(host.places(&host.start("a/o3 b/o3"), "om"), "1@system 2@a 3@b");
}

#[test]
fn a_pair_moves_off_a_removed_disk_and_a_retired_one_is_deleted() {
    let (host, all) = (Host::new(""), "a/o3 b/o3 c/o3 d/o3");
    let settings = host.found(all);
    host.env.disk.write_atomic(&host.path("a/o3/DRAINED"), b"").unwrap();
    let identity = RealDisk.read(&host.path("a/o3/manager/om/OM")).unwrap();
    let settings = DiskChange::Move(1).apply(&settings, &host.env).unwrap();
    let settings = DiskChange::Remove(1, host.path("a/o3")).apply(&settings, &host.env).unwrap();
    assert_eq!(RealDisk.read(&host.path("d/o3/manager/om/OM")).unwrap(), identity);
    assert!(!host.path("a/o3/manager/om").exists());
    assert!(host.path("d/o3/manager/certificates/scm/trust").exists());
    settings.retire_pair(2, &host.env).unwrap();
    let change = settings.next_disk_change(&host.env).unwrap().unwrap();
    assert_eq!(change.roles(&settings), [Role::Om(2), Role::Scm(2)]);
    assert_eq!(change.apply(&settings, &host.env).unwrap().next_disk_change(&host.env).unwrap(), None);
    let settings = host.start(all);
    assert_eq!([host.places(&settings, "datanode"), host.places(&settings, "om")], ["2@b 3@c 4@d", "1@d 3@c"]);
    assert!(!host.path("b/o3/manager").exists());
    assert_eq!(DiskLayout::read(&host.path("c/o3"), &host.env).unwrap(), Some(settings.disk_layout));
}

#[test]
fn a_pair_that_was_retired_without_its_disk_is_deleted_when_the_disk_returns() {
    let (host, all) = (Host::new(""), "a/o3 b/o3 c/o3");
    let settings = host.found(all);
    RealDisk.rename(&host.path("b/o3"), &host.path("absent")).unwrap();
    DiskChange::Retire(2).apply(&settings, &host.env).unwrap();
    RealDisk.rename(&host.path("absent"), &host.path("b/o3")).unwrap();
    assert!(host.path("b/o3/manager/certificates/scm/trust").exists());
    let settings = host.start(all);
    assert_eq!(["a", "b", "c"].map(|disk| host.path(disk).join("o3/manager").exists()), [true, false, true]);

    // The disk that gets the number next may have the pair of another host.
    let settings = DiskChange::Remove(2, host.path("b/o3")).apply(&settings, &host.env).unwrap();
    assert!(settings.disk_layout.pairs.iter().all(|pair| pair.disk != Some(2)));
}

#[test]
fn a_retired_pair_that_cannot_be_deleted_leaves_no_stale_layout() {
    let host = Host::new("");
    let settings = host.found("a/o3 b/o3 c/o3");
    RealDisk.rename(&host.path("b/o3"), &host.path("absent")).unwrap();
    let settings = DiskChange::Retire(2).apply(&settings, &host.env).unwrap();
    RealDisk.rename(&host.path("absent"), &host.path("b/o3")).unwrap();
    RealDisk.remove_dir_all(&host.path("b/o3/manager")).unwrap();
    RealDisk.write_atomic(&host.path("b/o3/manager"), b"not a directory").unwrap();
    assert!(settings.update_disk(Role::Datanode(2), &host.env).unwrap_err().to_string().contains("manager"));
    assert_eq!(DiskLayout::read(&host.path("b/o3"), &host.env).unwrap(), Some(settings.disk_layout));
}

#[test]
fn a_move_that_fails_leaves_no_copy_behind() {
    let host = Host::new("");
    let (settings, unreadable) = (host.found("a/o3 b/o3 c/o3 d/o3"), host.path("a/o3/manager/scm/unreadable"));
    host.env.disk.write_atomic(&host.path("a/o3/DRAINED"), b"").unwrap();
    std::os::unix::fs::symlink("missing", &unreadable).unwrap();
    for _ in 0..2 {
        assert!(DiskChange::Move(1).apply(&settings, &host.env).is_err());
        assert_eq!(RealDisk.list(&host.path("d/o3/manager")).unwrap(), ["certificates"]);
    }
    RealDisk.remove_file(&unreadable).unwrap();
    DiskChange::Move(1).apply(&settings, &host.env).unwrap();
    assert!(host.path("d/o3/manager/scm/SCM").exists());
}

#[tokio::test]
async fn a_host_with_another_name_and_other_paths_gets_its_disks_and_its_certificate_ids_back() {
    let mut host = Host::new("");
    let founded = host.found("a/o3 b/o3 c/o3 d/o3");
    let ids = |settings: &Settings, env| HostCertificates::new(settings, env).unwrap().ids(Role::Datanode(2));
    let before = ids(&founded, &host.env);
    host.unmount("system");
    for (from, to) in [("a/o3", "ssd/new"), ("b/o3", "a/new"), ("c/o3", "b/new")] {
        RealDisk.rename(&host.path(from), &host.path(to)).unwrap();
    }
    host.unmount("d");
    let listed = "a/new b/new ssd/new";
    host.flags = "cluster.managers=127.0.0.2,127.0.0.3 cluster.host=127.0.0.2";
    let error = Founding { settings: &host.load(listed), admin: None, env: &host.env }.check().await.unwrap_err();
    assert!(error.to_string().contains("the data of the host `192.0.2.1`"), "{error}");

    host.flags = "cluster.managers=127.0.0.2 cluster.host=127.0.0.2";
    HostCertificates::new(&host.load(listed), &host.env).unwrap().reissue().await.unwrap();
    let moved = host.start(listed);
    assert_eq!(host.places(&moved, "datanode"), "1@ssd 2@a 3@b 4@d");
    assert_eq!(host.places(&moved, "om"), "1@ssd 2@a 3@b");
    assert_eq!(ids(&moved, &host.env), before);
}

#[test]
fn any_permutation_of_the_mounts_is_followed_and_an_absent_disk_gets_a_vacant_path() {
    const MOUNTS: [&str; 5] = ["a", "b", "c", "d", "ssd"];
    let (host, rng, all) = (Host::new(""), SeededRng::new(74), "a/o3 b/o3 c/o3 d/o3 ssd/o3");
    let founded = host.found(all);
    let pick = |count: usize| rng.next_u64() as usize % count;
    let volume = |settings: &Settings, pair| settings.admit(Role::Om(pair), &host.env).ok().flatten();
    let pairs = [1, 2, 3].map(|pair| volume(&founded, pair));
    // The directory of each disk, by its index in the layout.
    let mut places = Vec::from_iter(MOUNTS.map(|mount| host.path(mount).join("o3")));
    for _ in 0..40 {
        let shelf = |index: usize| host.path(&format!("shelf{index}"));
        places.iter().enumerate().for_each(|(index, place)| RealDisk.rename(place, &shelf(index)).unwrap());
        let mut free = MOUNTS.to_vec();
        for (index, place) in places.iter_mut().enumerate() {
            let mount = free.swap_remove(pick(free.len()));
            *place = if pick(5) == 0 { shelf(index) } else { host.path(mount).join("o3") };
            RealDisk.rename(&shelf(index), place).unwrap();
        }
        let settings = host.start(all);
        let paths = Vec::from_iter(settings.disk_layout.disks.iter().map(|disk| disk.path()));
        assert_eq!(std::collections::BTreeSet::from_iter(&paths).len(), MOUNTS.len());
        for ((disk, place), old) in settings.disk_layout.disks.iter().zip(&places).zip(&founded.disk_layout.disks) {
            assert_eq!((disk.datanode, disk.paths.len()), (old.datanode, 1));
            assert!(if place.ends_with("o3") { disk.path() == place } else { !disk.path().exists() }, "{places:?}");
        }
        for (pair, expected) in (1..).zip(pairs) {
            let is_mounted = settings.disk_for(Role::Om(pair)).unwrap().0.exists();
            assert_eq!(volume(&settings, pair), expected.filter(|_| is_mounted));
        }
    }
}

#[test]
fn a_wrong_disk_is_named_and_never_called_failed() {
    let (host, other, all) = (Host::new(""), Host::new(""), "a/o3 b/o3 c/o3");
    host.found(all);
    other.found("a/o3");
    RealDisk.copy_directory(&host.path("a/o3"), &host.path("d/o3")).unwrap();
    host.unmount("b");
    RealDisk.rename(&other.path("a/o3"), &host.path("b/o3")).unwrap();
    let (settings, errors) = host.load("a/o3 b/o3 c/o3 d/o3 bare/o3").set_up_disks(&host.env).unwrap();
    settings.record_unused_disks(&errors, &host.env).unwrap();
    let unused = settings.unused_disks(&host.env);
    let expected = ["d/o3` holds the same disk as", "bare/o3` is on the system disk", "b/o3` holds a disk of cluster"];
    assert!(unused.len() == 3 && unused.iter().zip(expected).all(|(line, part)| line.contains(part)), "{unused:?}");
    let said =
        settings.admit(Role::Om(2), &host.env).unwrap_err().to_string() + &settings.disk_warnings(&host.env).concat();
    assert!(!said.contains("failed") && !said.contains("replace"), "{said}");
    assert_eq!(host.places(&settings, "datanode"), "1@a 2@b 3@c");
    assert!(!host.path("bare/o3").exists());
}

#[test]
fn a_disk_that_hangs_is_neither_waited_for_nor_taken_for_an_empty_one() {
    let (host, all) = (Host::new(""), "a/o3 b/o3 c/o3");
    let founded = host.found(all);
    RealDisk.copy_directory(&host.path("c/o3"), &host.path("d/o3")).unwrap();
    let markers = ["a/hangs", "d/hangs"].map(|name| host.path(name));
    markers.iter().for_each(|marker| RealDisk.write_atomic(marker, b"").unwrap());
    let settings = host.load("a/o3 b/o3 c/o3 d/o3");
    let env = settings.with_disk_timeout(super::DISK_WAIT_MAX, &host.env);
    let (settings, errors) = settings.set_up_disks(&env).unwrap();
    assert_eq!(settings.disk_layout, founded.disk_layout);
    assert!(errors.len() == 1 && errors[0].ends_with("d/o3` does not respond"), "{errors:?}");
    assert!(settings.admit(Role::Om(1), &env).unwrap_err().to_string().contains("does not respond"));
    HostCertificates::new(&settings, &env).unwrap().refresh_admin().unwrap();
    settings.propose_default("om.replication", "RATIS/THREE", settings.cluster_id(&env).unwrap(), &env).unwrap();
    markers.iter().for_each(|marker| RealDisk.remove_file(marker).unwrap());
}

#[test]
fn a_pair_is_rebuilt_on_a_free_disk_and_starts_there_without_files() {
    let (host, all) = (Host::new(""), "a/o3 b/o3 c/o3 d/o3");
    let settings = host.found(all);
    RealDisk.rename(&host.path("a/o3"), &host.path("absent")).unwrap();
    assert_eq!(settings.disk_layout.free_disks(1, &settings, &host.env), [4]);
    DiskChange::Rebuild { pair: 1, disk: 4 }.apply(&settings, &host.env).unwrap();
    RealDisk.rename(&host.path("absent"), &host.path("a/o3")).unwrap();
    let settings = host.start(all);
    assert_eq!(host.places(&settings, "om"), "1@d 2@b 3@c");
    assert!(settings.disk_layout.disks[0].has_stale_pair && host.path("a/o3/manager/om/OM").exists());

    let settings = DiskChange::Rebuild { pair: 2, disk: 1 }.apply(&settings, &host.env).unwrap();
    assert!(!settings.disk_layout.disks[0].has_stale_pair && !host.path("a/o3/manager/om").exists());
}

#[test]
fn a_pair_leaves_a_full_disk_with_its_files_for_one_that_has_space() {
    let (host, all) = (Host::new(""), "a/o3 b/o3 c/o3 d/o3");
    let settings = host.found(all);
    let plan = |working| settings.plan_evacuation(1, &[Role::Datanode(working)], &host.env);
    assert_eq!(plan(4), None);
    host.env.disk.write_atomic(&host.path("a/full"), b"").unwrap();
    assert_eq!(plan(2), None);
    let change = plan(4).unwrap();
    host.env.disk.write_atomic(&host.path("d/full"), b"").unwrap();
    assert_eq!(plan(4), None);

    let identity = |disk: &str| host.env.disk.read(&host.path(disk).join("o3/manager/om/OM")).unwrap();
    let before = identity("a");
    change.apply(&settings, &host.env).unwrap();
    // The earlier layout must not find a second member with this ID.
    assert!(!host.path("a/o3/manager/om").exists() && !host.path("a/o3/manager/scm").exists());
    let settings = host.start(all);
    assert_eq!(host.places(&settings, "om"), "1@d 2@b 3@c");
    assert!(settings.disk_layout.disks[0].has_stale_pair && identity("d") == before);
}

#[test]
fn a_system_disk_from_a_backup_takes_the_later_layout_from_the_disks() {
    let (host, all) = (Host::new(""), "a/o3 b/o3 c/o3 d/o3");
    let old = host.found(all);
    DiskChange::Rebuild { pair: 1, disk: 4 }.apply(&old, &host.env).unwrap();
    host.start(all);
    old.disk_layout.write(&host.path("system/o3"), &host.env).unwrap();
    old.roles().into_iter().for_each(|role| old.update_disk(role, &host.env).unwrap());
    assert_eq!(host.places(&host.start(all), "om"), "1@d 2@b 3@c");
}

#[test]
fn two_metadata_disks_bring_their_cluster_along() {
    let (mut host, old) = (Host::new(""), Host::new(""));
    old.found("a/o3 b/o3 c/o3 d/o3");
    ["a/o3", "c/o3"].iter().for_each(|disk| RealDisk.rename(&old.path(disk), &host.path(disk)).unwrap());
    host.flags = "cluster.managers=127.0.0.2 cluster.host=127.0.0.2";
    assert!(host.load("a/o3 b/o3 c/o3 d/o3").has_recovered_disks());
}

#[tokio::test]
async fn one_leftover_disk_among_new_ones_does_not_bring_its_cluster_along() {
    let (mut host, old) = (Host::new(""), Host::new(""));
    old.found("a/o3 b/o3 c/o3");
    RealDisk.rename(&old.path("a/o3"), &host.path("a/o3")).unwrap();
    host.flags = "cluster.managers=127.0.0.2 cluster.host=127.0.0.2";
    let settings = host.load("a/o3 b/o3 c/o3");
    assert!(!settings.has_recovered_disks());
    let error = Founding { settings: &settings, admin: None, env: &host.env }.check().await.unwrap_err();
    assert!(error.to_string().contains("leave that disk out"), "{error}");
}

#[test]
fn a_member_from_before_a_recovery_of_its_host_is_emptied_but_the_recovered_one_is_not() {
    let host = Host::new("");
    let settings = host.found("a/o3 b/o3 c/o3");
    RealDisk.copy_directory(&host.path("a/o3/manager/om"), &host.path("b/o3/manager/om")).unwrap();
    let prepare = || [1, 2, 3].map(|pair| settings.follow_recovery(Role::Om(pair), &host.env).unwrap());
    let has_state = || ["a", "b"].map(|disk| host.path(disk).join("o3/manager/om/OM").exists());
    prepare();
    assert_eq!(has_state(), [true, true]);
    ozone_consensus::generation::advance(&host.env, &host.path("b/o3/manager/om")).unwrap();
    settings.follow_recovery(Role::Om(2), &host.env).unwrap();
    RealDisk.rename(&host.path("b/o3"), &host.path("absent")).unwrap();
    assert!(settings.follow_recovery(Role::Om(1), &host.env).unwrap_err().to_string().contains("which is absent"));
    assert!(has_state()[0]);
    RealDisk.rename(&host.path("absent"), &host.path("b/o3")).unwrap();
    prepare();
    assert_eq!(has_state(), [false, true]);
    assert!(RealDisk.list(&host.path("a/o3/manager/om")).unwrap().iter().any(|it| it.starts_with("before-recovery-")));
}

#[test]
fn a_directory_that_cannot_be_a_disk_is_named() {
    let (host, other) = (Host::new(""), Host::new(""));
    host.env.disk.write_atomic(&host.path("c/holiday.jpg"), b"").unwrap();
    for (disks, expected) in [
        ("a/o3 missing/o3", "is the disk mounted?"),
        ("a/o3 c", "contains `holiday.jpg`"),
        ("a a/inner", "are nested"),
        ("a/../b", "without `..`"),
        ("bare/o3 a/o3", "is on the system disk"),
    ] {
        let error = host.load(disks).check_disks(&host.env).unwrap_err().to_string();
        assert!(error.starts_with("cluster.disks: ") && error.contains(expected), "{disks}: {error}");
    }
    host.found("a/o3");
    other.found("a/o3");
    RealDisk.rename(&other.path("a/o3"), &host.path("b/o3")).unwrap();
    let (settings, errors) = host.load("a/o3 b/o3 d/o3").set_up_disks(&host.env).unwrap();
    assert!(errors.concat().contains("belongs to cluster"), "{errors:?}");
    assert_eq!(host.places(&settings, "datanode"), "1@a 2@d");
    let error = Host::new("datanode.volumes=/v").try_load("a/o3").unwrap_err().to_string();
    assert!(error.contains("list them in `cluster.disks`"), "{error}");
}
