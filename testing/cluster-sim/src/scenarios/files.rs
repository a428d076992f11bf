//! Scenarios in which clients of the filesystem collide.

use anyhow::{Context as _, Result, ensure};
use futures::future::try_join_all;
use ozone_client::fs::FileSystem;
use ozone_client::fs::acl::{AclChange, AclEntry, Kind};
use ozone_client::fs::path::{ResolvedPath, Root};
use ozone_client::proto::om::v1 as om;

use super::probe::call;
use crate::faults::Context;

/// Several calls add entries to the ACL of one directory at once, and then remove them at once. No change is lost.
pub async fn acl_races(context: &Context) -> Result<()> {
    let (client, ctx) = (context.cluster.admin(), &call());
    let address = Some(om::BucketAddress { volume: "acls".into(), bucket: "acls".into() });
    let layout = "FILE_SYSTEM_OPTIMIZED".to_owned();
    let request = om::CreateBucket { address, layout, create_volume: true, ..Default::default() };
    let address = client.create_bucket(ctx, request).await?.address.context("the bucket has no address")?;
    let fs = FileSystem::new(client.clone(), Root::Volumes);
    let directory = ResolvedPath::In(address.clone(), "directory".into());
    fs.make_directory(ctx, &directory, 0o755, true).await?;

    let entries = ["a", "b", "c", "d"].map(|name| AclEntry {
        is_default: false,
        kind: Kind::User,
        name: name.to_owned(),
        rights: 0,
    });
    for is_added in [true, false] {
        let change = if is_added { AclChange::Modify } else { AclChange::Remove };
        try_join_all(entries.iter().map(|entry| fs.change_acl(ctx, &directory, change(vec![entry.clone()])))).await?;
        let acl = fs.status(ctx, &directory).await?.acl();
        ensure!(entries.iter().all(|entry| acl.contains(entry) == is_added), "I1: the ACL lacks a change: {acl:?}");
    }
    for path in [ResolvedPath::In(address.clone(), "".into()), ResolvedPath::Volume(address.volume)] {
        ensure!(fs.delete(ctx, &path, true).await?, "{path:?} does not exist");
    }
    Ok(())
}
