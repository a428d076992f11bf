//! Tests that every protocol can read and write encrypted objects, and that their plaintext never reaches a disk.

use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::time::Duration;

use object_store::ObjectStoreExt;
use ozone_client::fs::FileSystem;
use ozone_client::fs::path::Root;
use ozone_client::proto::om::v1 as om;
use ozone_client::{CallContext, Client};
use ozone_integration_tests::{Cluster, Options, files_containing, python, root, run};
use ozone_object_store::Bucket;

use crate::encryption_model::read_to_end;
use crate::repair::ok;

/// The bucket and the length of the files that each client writes: an inline value, and several frames.
const FILES: [(&str, usize); 2] = [("sse-s3", 600), ("sse-kms", 200_000)];

#[test]
fn disks_hold_no_plaintext_of_encrypted_objects() {
    let temp_dir = tempfile::tempdir().expect("failed to create a temporary directory");
    let keys = temp_dir.path().join("keys");
    std::fs::write(&keys, "payroll 1 MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY=\n")
        .expect("failed to write the file");
    std::fs::set_permissions(&keys, std::fs::Permissions::from_mode(0o600)).expect("failed to set permissions");
    let set = vec![format!("s3.kms=file:{}", keys.display()), "telemetry.log_filter=info,ozone=debug".into()];
    let cluster = Cluster::start(Options { set, ..Options::default() });
    cluster.give_to_servers(temp_dir.path());
    cluster.assert_no_secrets_in_logs(&run(&mut python(&cluster, "s3_encryption.py")));

    let files_with = |text: &str| files_containing(&cluster.data(), text.as_bytes());
    for storage in ["inline", "small", "large", "parts"] {
        assert_ne!(
            files_with(&format!("open in {storage}, open in")),
            "",
            "the search must find unencrypted data: {storage}"
        );
        for kind in ["s3", "kms", "customer"] {
            assert_eq!(files_with(&format!("hidden-{kind} in {storage}")), "", "{kind}, {storage}");
        }
    }
    for kind in ["s3", "kms"] {
        let line = format!("hidden-{kind} in parts, ");
        let read = ok(&cluster, &format!("sh key cat /s3v/encryption/hidden-{kind}/parts"));
        assert!(read.len() == 11_000_000 && read.as_bytes().chunks(line.len()).all(|c| line.as_bytes().starts_with(c)));
    }
    every_protocol_reads_what_every_protocol_wrote(&cluster);
}

/// Returns the first `length` bytes of the text that all files of the tests contain. The other clients have copies of
/// this function.
pub fn content(length: usize) -> Vec<u8> {
    let lines: String = (0..length / 20 + 1).map(|line| format!("confidential {line:06}\n")).collect();
    lines.as_bytes()[..length].to_vec()
}

/// Returns the names of the cluster's files that contain some of [`content`], one per line.
pub fn files_with_plaintext(cluster: &Cluster) -> String {
    files_containing(&cluster.data(), b"confidential 0")
}

/// Each client writes the files `WRITER-LENGTH` into both buckets, and then reads all files.
fn every_protocol_reads_what_every_protocol_wrote(cluster: &Cluster) {
    run(python(cluster, "encryption_protocols.py").arg("write"));
    ok(cluster, "admin key rotate object-encryption --wait");
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let client = runtime.block_on(async { crate::native::connect(cluster) });
    for (bucket, length) in FILES {
        runtime.block_on(write_natively(&client, bucket, length));
    }
    let mut hadoop = Command::new(root().join("scripts/hadoop-client.sh"));
    run(hadoop.args(["Encrypted", cluster.variable("OZONE_HDFS_URI"), cluster.variable("OZONE_OFS_URI")]));
    run(python(cluster, "encryption_protocols.py").arg("read"));
    for (bucket, length) in FILES {
        runtime.block_on(read_natively(&client, bucket, length));
    }
    let master_key = |key: &'static str| {
        let bucket = Some(om::BucketAddress { volume: "s3v".into(), bucket: "sse-s3".into() });
        let request = om::LookupKey { bucket, key: key.into(), ..Default::default() };
        let found = runtime.block_on(async { client.lookup_key(&ctx(), request).await }).unwrap();
        found.info.unwrap().meta.unwrap().encryption.unwrap().master_key_id
    };
    // The S3 gateway and the OM each wrapped one of these keys before the rotation, and one after it.
    let [before, after] = [["s3-600", "sh-600"], ["copy", "hdfs-600"]].map(|keys| keys.map(master_key));
    assert!(before[0] == before[1] && after[0] == after[1] && before != after, "{before:?} {after:?}");
    assert_eq!(files_with_plaintext(cluster), "");
    ok(cluster, "sh key cp /s3v/sse-kms/hdfs-200000 /s3v/encryption/copy");
    assert_ne!(files_with_plaintext(cluster), "", "a copy into a bucket without default encryption is not encrypted");
}

fn ctx() -> CallContext {
    CallContext::new("encryption", None, Duration::from_secs(60))
}

async fn write_natively(client: &Client, bucket: &str, length: usize) {
    let (data, store) = (content(length), Bucket::new(client.clone(), "s3v", bucket));
    store.put(&format!("store-{length}").into(), data.clone().into()).await.unwrap();
    let mut upload = store.put_multipart(&format!("storeparts-{length}").into()).await.unwrap();
    for part in [&data[..100], &[], &data[100..]] {
        upload.put_part(part.to_vec().into()).await.unwrap();
    }
    upload.complete().await.unwrap();

    // The Rust client writes a multipart object, and appends to it.
    let (address, key) =
        (Some(om::BucketAddress { volume: "s3v".into(), bucket: bucket.into() }), format!("rust-{length}"));
    let info = client.info_bucket(&ctx(), om::InfoBucket { address: address.clone() }).await.unwrap();
    let encryption = client.new_encryption(&ctx(), &info).await.unwrap();
    let mut writer = client.part_writer(&ctx(), &info, encryption.as_ref(), None).unwrap();
    writer.write(data[..length / 2].to_vec().into()).await.unwrap();
    let meta = Some(om::ObjectMeta { encryption, ..Default::default() });
    let request = om::InitiateUpload { bucket: address.clone(), key: key.clone().into(), meta };
    let upload = client.initiate_upload(&ctx(), request).await.unwrap().upload;
    let complete = om::CompleteUpload { bucket: address, key: key.clone().into(), upload, ..Default::default() };
    let om::CompleteUpload { bucket: address, key: name, upload, .. } = complete.clone();
    let part =
        om::CommitPart { bucket: address, key: name, upload, part: 1, md5: vec![1; 16].into(), ..Default::default() };
    let parts = vec![om::CompletedPart { part: 1, md5: part.md5.clone(), checksum: None }];
    let (part, _hold) = writer.finish().await.unwrap().into_part(part);
    client.commit_part(&ctx(), part).await.unwrap();
    client.complete_upload(&ctx(), om::CompleteUpload { parts, ..complete }).await.unwrap();
    let fs = FileSystem::new(client.clone(), Root::Volumes);
    let mut writer = fs.append(&ctx(), &fs.find(&format!("/s3v/{bucket}/{key}")).unwrap()).await.unwrap();
    writer.write(data[length / 2..].to_vec().into()).await.unwrap();
    writer.close().await.unwrap();
}

async fn read_natively(client: &Client, bucket: &str, length: usize) {
    let (data, store) = (content(length), Bucket::new(client.clone(), "s3v", bucket));
    let fs = FileSystem::new(client.clone(), Root::Volumes);
    for writer in ["s3", "webhdfs", "sh", "fs", "store", "storeparts", "rust", "hdfs", "ofs"] {
        let name = format!("{writer}-{length}");
        let (_, reader) = fs.open(&ctx(), &fs.find(&format!("/s3v/{bucket}/{name}")).unwrap(), 0, None).await.unwrap();
        assert!(read_to_end(reader.unwrap()).await == data, "{bucket}/{name}");
        let middle = store.get_range(&name.as_str().into(), length as u64 / 3..length as u64 - 1).await.unwrap();
        assert!(middle == data[length / 3..length - 1], "{bucket}/{name}");
    }
}
