//! Writes small backups to a directory, damages them, and reads them.

use std::path::Path;

use ozone_common::ErrorCode;
use ozone_common::env::{Disk, Env, RealDisk};
use ozone_common::id::ClusterId;

use crate::create::publish;
use crate::manifest::File;
use crate::parts::Writer;
use crate::{Backup, BackupId, Config, Key, Manifest, Section, State, Target};

pub(crate) const CLUSTER: ClusterId = ClusterId::from_bytes([1; 16]);
const FORMAT_PAGE: &str = include_str!("../../docs/internals/formats/backup.md");

/// Returns the text after `prefix` in the line of the format page that starts with it.
fn documented(prefix: &str) -> &'static str {
    FORMAT_PAGE.lines().find_map(|line| line.strip_prefix(prefix)).unwrap()
}

fn key() -> Key {
    Key::parse(&format!("o3backup-{}", documented("o3backup-"))).unwrap()
}

pub(crate) fn manifest(created_ms: u64) -> Manifest {
    Manifest {
        id: BackupId { created_ms, random: 1 },
        cluster: CLUSTER.to_string(),
        release: "0.1.1".into(),
        key_id: key().id(),
        salt: created_ms.to_string(),
        expires_ms: 0,
        pinned_until_ms: 0,
        warnings: Vec::new(),
        om_layout: 2,
        scm_layout: 1,
        part_bytes: 16,
        om: Vec::new(),
        scm: Vec::new(),
        keys: Vec::new(),
    }
}

fn contents(size: u64) -> Vec<u8> {
    (0..size).map(|index| (index * 7 + size) as u8).collect()
}

/// Writes a backup whose stores have files of these sizes.
async fn write(target: &Target, mut manifest: Manifest, sizes: &[u64]) -> Backup {
    manifest.om = sizes.iter().enumerate().map(|(n, size)| File { name: format!("{n}.sst"), size: *size }).collect();
    manifest.scm = manifest.om.clone();
    manifest.keys = vec![File { name: "secret".into(), size: 32 }];
    let directory = target.child(manifest.id);
    for section in Section::ALL {
        let mut writer = Writer::new(&directory, &key(), &manifest, section);
        for file in manifest.files(section) {
            writer.write(&contents(file.size)).await.unwrap();
        }
        writer.finish().await.unwrap();
    }
    publish(directory, manifest, &key()).await.unwrap()
}

fn open(path: &Path) -> Target {
    Target::open(path.to_str().unwrap(), &Config::default()).unwrap()
}

async fn verify(target: &Target) -> ozone_common::Result<()> {
    target.select(&key()).await?.verify().await
}

#[tokio::test]
async fn files_of_any_size_round_trip() {
    for sizes in [&[0][..], &[1], &[15, 1], &[16], &[17, 0, 31], &[3, 48, 0]] {
        let (root, output) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        write(&open(root.path()), manifest(1), sizes).await;
        let backup = open(root.path()).select(&key()).await.unwrap();
        backup.extract(Section::Scm, output.path(), &Env::system().disk).await.unwrap();
        for (n, size) in sizes.iter().enumerate() {
            assert_eq!(RealDisk.read(&output.path().join(format!("{n}.sst"))).unwrap(), contents(*size), "{sizes:?}");
        }
        assert_eq!(backup.keys().await.unwrap().secret.unwrap().expose()[..], contents(32)[..]);
    }
}

#[tokio::test]
async fn any_damage_to_any_file_is_detected() {
    let root = tempfile::tempdir().unwrap();
    let target = open(root.path());
    let [older, newer] = [write(&target, manifest(1), &[40]).await, write(&target, manifest(2), &[40]).await]
        .map(|backup| root.path().join(backup.manifest.id.to_string()));
    let backup = open(&newer);
    for name in RealDisk.list(&newer).unwrap() {
        let path = newer.join(&name);
        let original = RealDisk.read(&path).unwrap();
        let mut variants = vec![Vec::new(), original[..original.len() - 1].to_vec(), [&original[..], &[0]].concat()];
        variants.push(RealDisk.read(&older.join(&name)).unwrap());
        variants
            .extend(["om.000000", "om.000001", "scm.000000"].map(|other| RealDisk.read(&newer.join(other)).unwrap()));
        for damaged in variants.iter().filter(|variant| **variant != original) {
            RealDisk.write_atomic(&path, damaged).unwrap();
            // The target must not fall back to the older backup.
            assert!(verify(&backup).await.is_err() && verify(&target).await.is_err(), "{name}: {damaged:?}");
        }
        RealDisk.remove_file(&path).unwrap();
        assert!(verify(&backup).await.is_err(), "{name}");
        RealDisk.write_atomic(&path, &original).unwrap();
    }
    verify(&backup).await.unwrap();

    let encoded = manifest(1).encode(&key()).unwrap().into_bytes();
    for index in 0..encoded.len() {
        let mut changed = encoded.clone();
        changed[index] ^= 1;
        assert!(Manifest::decode(&changed, Some(&key())).is_err(), "byte {index}");
        assert!(Manifest::decode(&encoded[..index], None).is_err(), "length {index}");
    }
}

#[test]
fn manifest_names_the_cause_of_a_refusal() {
    let code = |text: &str, key: &Key| Manifest::decode(text.as_bytes(), Some(key)).unwrap_err().code;
    let text = manifest(1).encode(&key()).unwrap();
    assert_eq!(code(&text, &Key::generate(&Env::system())), ErrorCode::Unauthenticated);
    assert_eq!(code(&text.replacen(" 1\n", " 2\n", 1), &key()), ErrorCode::NotSupported);
    let escaping = Manifest { om: vec![File { name: "../OM".into(), size: 1 }], ..manifest(1) };
    for invalid in
        [escaping, Manifest { part_bytes: 0, ..manifest(1) }, Manifest { part_bytes: 1 << 30, ..manifest(1) }]
    {
        assert_eq!(code(&invalid.encode(&key()).unwrap(), &key()), ErrorCode::Corrupt);
    }
}

#[tokio::test]
async fn selects_the_newest_finished_backup_of_a_single_cluster() {
    let root = tempfile::tempdir().unwrap();
    let target = open(root.path());
    assert_eq!(verify(&target).await.unwrap_err().code, ErrorCode::EntityNotFound);
    for created_ms in [999, 1000] {
        write(&target, manifest(created_ms), &[1]).await;
    }
    target.child(manifest(1001).id).put("om.000000", "interrupted".into()).await.unwrap();
    RealDisk.create_dir_all(&root.path().join("photos")).unwrap();
    assert_eq!(target.select(&key()).await.unwrap().manifest.id.created_ms, 1000);
    let entries = target.list(None).await.unwrap();
    assert!(entries.len() == 3 && matches!(entries[2].state, State::Incomplete), "{entries:?}");

    write(&target, Manifest { cluster: ClusterId::from_bytes([2; 16]).to_string(), ..manifest(5) }, &[1]).await;
    assert!(verify(&target).await.unwrap_err().message.contains("several clusters"));
    for created_ms in [5, 999, 1000, 1001, 1001] {
        target.delete(manifest(created_ms).id).await.unwrap();
    }
    assert_eq!(RealDisk.list(root.path()).unwrap(), ["photos"]);
}

/// Lists a target that has the complete backups 1 and 3, but whose directory shows each of `listings` in turn. Returns
/// the time of each entry, and whether it is complete.
async fn list_changing(listings: impl IntoIterator<Item = Vec<u64>>) -> ozone_common::Result<Vec<(u64, bool)>> {
    let root = tempfile::tempdir().unwrap();
    let target = open(root.path());
    for created_ms in [1, 3] {
        write(&target, manifest(created_ms), &[1]).await;
    }
    let mut listings = listings.into_iter().map(|times| times.into_iter().map(|time| manifest(time).id).collect());
    let entries = target.list_from(|| std::future::ready(Ok(listings.next().unwrap())), None).await?;
    Ok(entries.iter().map(|entry| (entry.id.created_ms, entry.manifest().is_some())).collect())
}

#[tokio::test]
async fn listing_omits_a_backup_that_expires_meanwhile_and_finds_its_successor() {
    assert_eq!(list_changing([vec![2], vec![3]]).await.unwrap(), [(3, true)]);
    assert_eq!(list_changing([vec![2, 3], vec![3]]).await.unwrap(), [(3, true)]);
    assert_eq!(list_changing([vec![1, 2], vec![1, 3]]).await.unwrap(), [(1, true), (3, true)]);
}

#[tokio::test]
async fn listing_fails_if_the_backups_change_during_ten_passes() {
    let changing = |changes: u64| list_changing((0..=10_u64).map(move |pass| vec![1, 100 + pass.min(changes)]));
    assert_eq!(changing(9).await.unwrap(), [(1, true), (109, false)]);
    assert!(changing(10).await.unwrap_err().message.contains("changed during each of 10 listings"));
}

#[tokio::test]
async fn backup_from_the_future_is_not_taken_for_the_newest() {
    let root = tempfile::tempdir().unwrap();
    let target = open(root.path());
    let future = write(&target, manifest(Env::system().clock.now_ms() + 40 * 24 * 3_600_000), &[1]).await.manifest.id;
    verify(&target).await.unwrap();
    write(&target, manifest(1), &[1]).await;
    assert!(verify(&target).await.unwrap_err().message.contains(&format!("{future} is dated in the future")));
    verify(&target.child(future)).await.unwrap();
}

#[tokio::test]
async fn documented_example_is_current() {
    let root = tempfile::tempdir().unwrap();
    let backup = write(&open(root.path()), manifest(1), &[3]).await;
    let read = |name: &str| RealDisk.read(&root.path().join(backup.manifest.id.to_string()).join(name)).unwrap();
    assert_eq!(hex::encode(read("om.000000")), documented("om.000000: "));
    let manifest = String::from_utf8(read("manifest")).unwrap();
    assert!(FORMAT_PAGE.replace(",\n ", ",").contains(&manifest), "{manifest}");
}
