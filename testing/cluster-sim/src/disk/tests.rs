//! Tests of what a simulated disk keeps and loses. They run outside a simulation, so without latency.

use std::collections::BTreeSet;
use std::io::{ErrorKind, IoSlice};

use super::*;

fn path(text: &str) -> &Path {
    Path::new(text)
}

/// Returns a disk with the durable file `/d/f`.
fn disk_with_file(seed: u64, bytes: &[u8]) -> (SimDisk, Arc<dyn DiskFile>) {
    let disk = SimDisk::new(seed);
    disk.create_dir_all(path("/d")).unwrap();
    disk.write_atomic(path("/d/f"), bytes).unwrap();
    let file = disk.open(path("/d/f"), false).unwrap();
    (disk, file)
}

fn write(file: &Arc<dyn DiskFile>, bytes: &[u8], offset: u64) -> io::Result<()> {
    file.write_all_at(&mut [IoSlice::new(bytes)], offset)
}

#[test]
fn power_loss_keeps_synced_data_and_loses_or_tears_the_rest() {
    let mut outcomes = BTreeSet::new();
    for seed in 0..100 {
        let (disk, file) = disk_with_file(seed, &[1; 5000]);
        write(&file, &[2; 9000], 5000).unwrap();
        disk.power_loss();
        let bytes = disk.read(path("/d/f")).unwrap();
        assert_eq!(bytes[..5000], [1; 5000]);
        outcomes.insert(match (bytes.len(), bytes.contains(&0)) {
            (5000, _) => "lost",
            (14_000, false) => "kept",
            (_, false) => "short",
            (_, true) => "torn",
        });
    }
    assert_eq!(outcomes, BTreeSet::from(["kept", "lost", "short", "torn"]));
}

#[test]
fn a_rename_is_atomic_and_durable_only_after_a_sync() {
    let mut outcomes = BTreeSet::new();
    for seed in 0..100 {
        let (disk, _) = disk_with_file(seed, b"data");
        disk.rename(path("/d/f"), path("/d/g")).unwrap();
        disk.sync_dir(path("/d")).unwrap();
        disk.rename(path("/d/g"), path("/d/h")).unwrap();
        disk.rename(path("/d/h"), path("/d/i")).unwrap();
        disk.power_loss();
        outcomes.insert(disk.list(path("/d")).unwrap().concat());
    }
    assert_eq!(outcomes, BTreeSet::from(["g", "h", "i"].map(String::from)));
}

#[test]
fn a_later_sync_does_not_save_the_data_of_a_failed_sync() {
    let (disk, file) = disk_with_file(1, b"old");
    write(&file, b"new", 0).unwrap();
    disk.device(path("/d")).inject(Fault::FailSyncs(1));
    assert!(file.sync_data().is_err());
    file.sync_data().unwrap();
    assert_eq!(disk.read(path("/d/f")).unwrap(), b"new");
    assert!(disk.device(path("/d")).has_abandoned_data(path("/d/f")));
    disk.power_loss();
    assert_eq!(disk.read(path("/d/f")).unwrap(), b"old");
}

#[test]
fn a_lying_sync_can_lose_data() {
    let survivors = (0..50).map(|seed| {
        let (disk, _) = disk_with_file(seed, b"old");
        disk.device(path("/d")).inject(Fault::LyingSync);
        disk.write_atomic(path("/d/f"), b"new").unwrap();
        disk.power_loss();
        disk.read(path("/d/f")).unwrap()
    });
    assert!(survivors.collect::<BTreeSet<_>>().is_superset(&BTreeSet::from([b"old".to_vec(), b"new".to_vec()])));
}

#[test]
fn space_returns_when_the_last_link_and_handle_are_gone() {
    let (disk, file) = disk_with_file(1, &[1; 3 * 4096]);
    let device = disk.device(path("/d"));
    file.punch_hole(100, 2 * 4096).unwrap();
    disk.link(path("/d/f"), path("/d/g")).unwrap();
    assert_eq!(device.used(), 2 * 4096);
    disk.remove_dir_all(path("/d")).unwrap();
    assert_eq!(device.used(), 2 * 4096);
    drop(file);
    assert_eq!(device.used(), 0);
}

#[test]
fn a_full_device_writes_what_fits() {
    let (disk, file) = disk_with_file(1, &[1; 100]);
    disk.device(path("/d")).inject(Fault::Full { available: 4096 });
    assert_eq!(write(&file, &[2; 20_000], 100).unwrap_err().kind(), ErrorKind::StorageFull);
    assert_eq!(file.len().unwrap(), 2 * 4096);
    disk.device(Path::new("/d")).heal();
    write(&file, &[2; 20_000], 100).unwrap();
}

#[test]
fn an_image_restores_older_files_but_not_damage() {
    let (disk, file) = disk_with_file(1, b"old");
    let device = disk.device(path("/d"));
    let image = device.save();
    assert!(device.flip_bit(path("/d/f"), &DamageLog::default()));
    assert_ne!(disk.read(path("/d/f")).unwrap(), b"old");
    assert!(device.lose_sector(path("/d/f"), &DamageLog::default()));
    assert!(disk.read(path("/d/f")).is_err());
    device.restore(&image);
    assert_eq!(disk.read(path("/d/f")).unwrap(), b"old");
    assert!(file.len().is_err());
}

#[test]
fn bit_rot_is_active_until_the_file_and_its_copies_are_gone() {
    let ((disk, _), log) = (disk_with_file(1, b"data"), DamageLog::default());
    let (device, is_active) = (disk.device(path("/d")), || log.has_damage_since(log.position()));
    let remove = || disk.remove_file(path("/d/f")).and_then(|()| disk.sync_dir(path("/d"))).unwrap();
    assert!(!device.flip_bit(path("/d/missing"), &log));
    assert!(!is_active());
    assert!(device.flip_bit(path("/d/f"), &log));
    disk.power_loss();
    assert!(is_active());

    let image = device.save();
    remove();
    device.restore(&image);
    drop(image);
    assert!(is_active());
    remove();
    assert!(!is_active());
}

#[test]
fn devices_are_separate_file_systems() {
    let (disk, _) = disk_with_file(1, b"data");
    disk.mount(path("/mnt/a"), DeviceModel { capacity: 20 << 40, is_rotational: true });
    assert_eq!(disk.space(path("/mnt/a")).unwrap().available, 20 << 40);
    assert_eq!(disk.rename(path("/d/f"), path("/mnt/a/f")).unwrap_err().kind(), ErrorKind::CrossesDevices);
    let lock = disk.lock(path("/mnt/a")).unwrap();
    assert_eq!(disk.lock(path("/mnt/a")).err().unwrap().kind(), ErrorKind::WouldBlock);
    drop(lock);
    disk.lock(path("/mnt/a")).unwrap();
    disk.device(path("/")).wipe();
    assert_eq!(disk.list(path("/")).unwrap(), ["mnt"]);
    assert_eq!(disk.list(path("/mnt/a")).unwrap(), ["LOCK"]);
}
