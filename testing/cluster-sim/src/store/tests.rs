//! Tests of the simulated store. They run outside a simulation, so without background flushes.

use ozone_kvstore::Read;
use ozone_kvstore::conformance::{self, TABLES};

use super::*;
use crate::disk::Fault;

const TABLE: Table = TABLES[0].0;

fn open(disk: &SimDisk, path: &str) -> Result<SimStore> {
    SimStore::open(disk.clone(), Path::new(path), &TABLES, Random::new(1))
}

fn put(store: &SimStore, number: u8) -> Result<()> {
    let mut batch = Batch::new();
    batch.put(TABLE, vec![number], vec![number; 100]);
    store.write(&batch)
}

#[test]
fn passes_the_conformance_suite() {
    conformance::suite(|| Box::new(open(&SimDisk::new(1), "/store").unwrap()));
}

#[test]
fn a_power_loss_at_any_step_keeps_a_prefix_with_all_flushed_writes() {
    for step in 0..150 {
        let disk = SimDisk::new(step);
        let (store, device) = (open(&disk, "/store").unwrap(), disk.device(Path::new("/")));
        let stopped = device.clone();
        device.on_change(step, move || stopped.inject(Fault::ReadOnly));
        let flushed = (0..30).take_while(|number| put(&store, *number).and_then(|()| store.flush()).is_ok()).count();
        drop(store);
        disk.power_loss();
        disk.device(Path::new("/")).heal();
        let rows = conformance::contents(&open(&disk, "/store").unwrap());
        assert!((flushed..=flushed + 1).contains(&rows.len()), "step {step}: {} of {flushed} rows", rows.len());
        assert!(rows.keys().zip(0..).all(|((_, key), number)| *key == [number]), "step {step}");
    }
}

#[test]
fn a_checkpoint_is_a_store_whose_damage_is_detected() {
    let disk = SimDisk::new(1);
    let store = open(&disk, "/store").unwrap();
    put(&store, 1).unwrap();
    store.checkpoint(Path::new("/copy")).unwrap();
    put(&store, 2).unwrap();
    assert!(verify(&disk, Path::new("/copy"), &|| false).unwrap());
    assert_eq!(conformance::contents(&open(&disk, "/copy").unwrap()).len(), 1);

    assert!(disk.device(Path::new("/")).flip_bit(Path::new("/copy/000002.sst"), &crate::disk::DamageLog::default()));
    assert!(matches!(verify(&disk, Path::new("/copy"), &|| false), Err(Error::Corrupt { .. })));
    assert!(matches!(open(&disk, "/copy"), Err(Error::Corrupt { .. })));
    assert!((0..1000).any(|_| store.get(TABLE, &[1]).is_err()), "the original shares the damaged file");
}

#[test]
fn writes_resume_when_a_full_disk_has_space_again() {
    let disk = SimDisk::new(1);
    let store = open(&disk, "/store").unwrap();
    put(&store, 1).unwrap();
    disk.device(Path::new("/")).inject(Fault::Full { available: 0 });
    assert!(store.flush().is_err() && put(&store, 2).is_err());
    disk.device(Path::new("/")).heal();
    put(&store, 3).unwrap();
    drop(store);
    assert_eq!(conformance::contents(&open(&disk, "/store").unwrap()).len(), 2);
}
