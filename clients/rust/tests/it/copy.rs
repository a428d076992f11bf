//! Tests a copy whose source is replaced before the commit.

use ozone_client::copy::Source;
use ozone_common::ErrorCode;
use ozone_proto::common::v1::Durability;
use ozone_proto::om::v1::{LookupKey, OpenFile};

use crate::cluster::{Cluster, bucket, ctx, pattern, tuning};

#[tokio::test]
async fn file_gets_the_bytes_that_were_looked_up_if_the_om_refuses_to_share_them() {
    let cluster = Cluster::start(3, tuning()).await;
    let data = pattern(30_000);
    let (first, second) = data.split_at(10_000);
    let written = [cluster.write(first, 1000).await.unwrap(), cluster.write(second, 1000).await.unwrap()];
    // The source has each block twice, and its tokens have expired.
    let blocks = [0, 1, 0, 1].map(|index| written[index].blocks[0]);
    cluster.om.state.lock().blocks = blocks.to_vec();
    let mut found = cluster.om.lookup();
    found.set_shareable(Durability::Disk);
    found.info.as_mut().unwrap().replication = bucket(0).replication;
    for located in &mut found.blocks {
        located.token.as_mut().unwrap().expires_ms = 0;
    }
    let source = Source::new(&cluster.client, &LookupKey::default(), found).unwrap();

    let mut writer = cluster.client.file_writer(&ctx(60_000), bucket(0), OpenFile::default()).await.unwrap();
    assert_eq!(writer.copy_from(&source, 0..60_001).await.unwrap_err().code, ErrorCode::InvalidArgument);
    writer.write("before".into()).await.unwrap();
    writer.copy_from(&source, 5..59_995).await.unwrap();
    writer.copy_from(&source, 0..10_000).await.unwrap();
    cluster.om.state.lock().generation += 1;
    writer.close().await.unwrap();

    let expected = [&b"before"[..], &data[5..], &data[..29_995], first].concat();
    let length = expected.len() as u64;
    let [refused, accepted] = std::mem::take(&mut cluster.om.state.lock().syncs).try_into().unwrap();
    let shared = refused.shared.unwrap();
    assert_eq!((shared.position, shared.offset, shared.blocks), (1, 10_000, vec![blocks[1].id, blocks[2].id]));
    assert_eq!((refused.length, accepted.length, accepted.close), (length, length, true));
    cluster.om.state.lock().blocks = accepted.blocks;
    assert!(cluster.read(0..length).await.unwrap() == expected);
}
