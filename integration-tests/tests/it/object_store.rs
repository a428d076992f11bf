//! Tests the `ObjectStore` implementation, which Arrow, DataFusion and Delta Lake use, with the `object_store` crate's
//! own integration tests.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use object_store::integration::{
    copy_if_not_exists, copy_rename_nonexistent_object, get_nonexistent_object, get_opts,
    list_uses_directories_correctly, list_with_delimiter, list_with_offset_exclusivity, put_get_attributes,
    put_get_delete_list, put_opts, rename_and_copy, stream_get,
};
use object_store::path::Path;
use object_store::{CopyOptions, GetOptions, ObjectStore, ObjectStoreExt, PutOptions, TagSet};
use ozone_client::proto::om::v1::{BucketAddress, LookupKey, UpdateBucket, Versioning};
use ozone_client::{CallContext, Client};
use ozone_integration_tests::{Cluster, run};
use ozone_object_store::Bucket;

/// Checks with the native client, because `ObjectStore` can write tags but cannot read them.
async fn copies_keep_tags_and_blocks(store: &dyn ObjectStore, client: &Client, bucket: &str) {
    let mut tags = TagSet::default();
    tags.push("colour", "deep blue");
    let options = PutOptions { tags, ..PutOptions::default() };
    store.put_opts(&"tagged".into(), vec![7; 100_000].into(), options).await.unwrap();
    store.copy_opts(&"tagged".into(), &"copy".into(), CopyOptions::default()).await.unwrap();
    let lookup = async |key: &'static str| {
        let bucket = Some(BucketAddress { volume: "s3v".into(), bucket: bucket.into() });
        let request = LookupKey { bucket, key: key.into(), want_data: true, ..LookupKey::default() };
        client.lookup_key(&CallContext::new("tags", None, Duration::from_secs(10)), request).await.unwrap()
    };
    let found = lookup("copy").await;
    assert_eq!(found.blocks[0].block, lookup("tagged").await.blocks[0].block);
    assert_eq!(found.info.unwrap().meta.unwrap().tags.get("colour").map(String::as_str), Some("deep blue"));
}

async fn enable_versioning(client: &Client, bucket: &str) {
    let request = UpdateBucket {
        address: Some(BucketAddress { volume: "s3v".into(), bucket: bucket.into() }),
        versioning: Some(Versioning::Enabled.into()),
        ..UpdateBucket::default()
    };
    client.update_bucket(&CallContext::new("versions", None, Duration::from_secs(10)), request).await.unwrap();
}

async fn reads_return_the_requested_version(store: &dyn ObjectStore) {
    let path = Path::from("versions");
    let mut written = Vec::new();
    for length in [10, 3 << 20, 20] {
        let bytes = vec![written.len() as u8; length];
        let version = store.put(&path, bytes.clone().into()).await.unwrap().version.expect("the bucket is versioned");
        written.push((version, bytes));
    }
    store.delete(&path).await.unwrap();
    for (version, bytes) in written {
        let options = GetOptions::new().with_version(Some(version.clone()));
        let head = store.get_opts(&path, GetOptions { head: true, ..options.clone() }).await.unwrap().meta;
        assert_eq!((head.version, head.size), (Some(version), bytes.len() as u64));
        assert!(store.get_opts(&path, options).await.unwrap().bytes().await.unwrap() == bytes);
    }
    let missing = store.get_opts(&path, GetOptions::new().with_version(Some("ffffffffffffffff"))).await;
    assert!(matches!(missing, Err(object_store::Error::NotFound { .. })));
}

async fn rename_to_itself_changes_nothing(store: &dyn ObjectStore) {
    let path = Path::from("itself");
    assert!(matches!(store.rename(&path, &path).await, Err(object_store::Error::NotFound { .. })));
    let put = store.put(&path, "bytes".into()).await.unwrap();
    store.rename(&path, &path).await.unwrap();
    assert_eq!(store.head(&path).await.unwrap().e_tag, put.e_tag);
}

async fn rename_keeps_concurrently_overwritten_source(store: &dyn ObjectStore) {
    let (from, to) = (Path::from("source"), Path::from("absent/target"));
    store.put(&from, "old".into()).await.unwrap();
    let mut rename = pin!(store.rename(&from, &to));
    let mut outcome = None;
    // Poll the rename one step at a time, to stop it between its copy and its delete.
    while outcome.is_none() && store.head(&to).await.is_err() {
        let mut polled = false;
        let step = poll_fn(|context| match std::mem::replace(&mut polled, true) {
            false => rename.as_mut().poll(context).map(Some),
            true => Poll::Ready(None),
        });
        outcome = step.await;
    }
    store.put(&from, "new".into()).await.unwrap();
    match outcome {
        Some(outcome) => outcome.unwrap(),
        None => rename.await.unwrap(),
    }
    assert_eq!(store.get(&from).await.unwrap().bytes().await.unwrap(), "new");
    assert_eq!(store.get(&to).await.unwrap().bytes().await.unwrap(), "old");

    store.rename(&from, &Path::from("absent-too/target")).await.unwrap();
    assert!(matches!(store.head(&from).await, Err(object_store::Error::NotFound { .. })));
}

async fn failed_complete_keeps_parts(store: &dyn ObjectStore) {
    let (parent, path) = (Path::from("above"), Path::from("above/parts"));
    let mut upload = store.put_multipart(&path).await.unwrap();
    upload.put_part("one ".into()).await.unwrap();
    let late = upload.put_part("two".into());
    upload.complete().await.expect_err("a part is missing");
    late.await.unwrap();
    store.put(&parent, "file".into()).await.unwrap();
    upload.complete().await.expect_err("the parent path is a file");
    store.delete(&parent).await.unwrap();
    upload.complete().await.unwrap();
    assert_eq!(store.get(&path).await.unwrap().bytes().await.unwrap(), "one two");
}

#[test]
fn refuses_the_part_that_exceeds_the_quota() {
    let cluster = Cluster::shared();
    run(&mut cluster.ozone(&["sh", "bucket", "create", "/s3v/part-quota", "--space-quota=4MB"]));
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let client = crate::native::connect(&cluster);
        let store = Bucket::new(client.clone(), "s3v", "part-quota");
        let mut upload = store.put_multipart(&Path::from("large")).await.unwrap();
        upload.put_part(vec![0; 1 << 20].into()).await.unwrap();
        let error = upload.put_part(vec![0; 1 << 20].into()).await.unwrap_err();
        assert!(error.to_string().contains("quota"), "{error}");
        client.shutdown().await;
    });
}

#[test]
fn bucket_passes_object_store_tests() {
    let cluster = Cluster::shared();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    for layout in ["OBJECT_STORE", "FILE_SYSTEM_OPTIMIZED"] {
        let name = layout.to_lowercase().replace('_', "-");
        run(&mut cluster.ozone(&["sh", "bucket", "create", &format!("/s3v/{name}"), "-l", layout]));
        runtime.block_on(async {
            let client = crate::native::connect(&cluster);
            let store: Arc<dyn ObjectStore> = Arc::new(Bucket::new(client.clone(), "s3v", name.as_str()));
            put_get_delete_list(&store).await;
            put_get_attributes(&store).await;
            get_opts(&store).await;
            put_opts(&store, true).await;
            list_uses_directories_correctly(&store).await;
            list_with_delimiter(&store).await;
            list_with_offset_exclusivity(&store).await;
            rename_and_copy(&store).await;
            copy_if_not_exists(&store).await;
            copy_rename_nonexistent_object(&store).await;
            assert!(matches!(get_nonexistent_object(&store, None).await, Err(object_store::Error::NotFound { .. })));
            stream_get(&store).await;
            copies_keep_tags_and_blocks(&*store, &client, &name).await;
            if layout == "OBJECT_STORE" {
                enable_versioning(&client, &name).await;
                reads_return_the_requested_version(&*store).await;
            } else {
                failed_complete_keeps_parts(&*store).await;
            }
            rename_to_itself_changes_nothing(&*store).await;
            rename_keeps_concurrently_overwritten_source(&*store).await;
            client.shutdown().await;
        });
    }
}
