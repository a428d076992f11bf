//! `-expunge`: the caller's trash, which is `.Trash/USER` of each FILE_SYSTEM_OPTIMIZED bucket (see `om/src/core/directories/trash.rs`).
//!
//! Nothing is deleted or renamed but such a directory and what is in it. Checkpoints that have had their time are left to the OM, which alone knows the interval.

use std::io::{self, Write};

use anyhow::Result;
use ozone_client::fs::path::Place;
use ozone_client::proto::om::v1::BucketAddress;
use ozone_common::env::{Clock, SystemClock};
use ozone_common::name::trash_home;
use ozone_common::time::Utc;
use ozone_common::{Error, ErrorCode};

use super::Tree;
use super::list::each;
use crate::exit::Usage;

/// LIMIT: names tried for one checkpoint.
const ATTEMPTS_MAX: u64 = 60;

/// Makes a checkpoint of the trash of `user`, or empties it, in each bucket that is `scope` or below it.
pub async fn expunge(tree: &Tree, user: &str, scope: &str, immediate: bool) -> Result<()> {
    // The OM puts what these delete under another name, which may be somebody else's.
    if trash_home(user) != user {
        return Err(Usage(format!("user `{user}` may share a trash with others: -rm -r deletes in it")).into());
    }
    let place = tree.find(scope)?;
    if matches!(&place, Place::In(_, path) if !path.is_empty()) {
        return Err(Usage(format!("`{scope}` is neither a volume nor a bucket")).into());
    }
    for home in homes(tree, &place, user).await? {
        if immediate { empty(tree, &home).await? } else { make_checkpoint(tree, &home).await? }
    }
    Ok(())
}

/// The user's directories in the trash. Below `place`, links are not followed and what is closed to the user is passed over.
async fn homes(tree: &Tree, place: &Place, user: &str) -> Result<Vec<Place>> {
    if let Place::In(bucket, _) = place {
        return Ok(home_in(tree, bucket, user).await?.into_iter().collect());
    }
    let mut children = Vec::new();
    each(tree, place, async |entry| {
        children.push(place.join(&entry.name)?);
        Ok(())
    })
    .await?;
    let mut found = Vec::new();
    for child in &children {
        match Box::pin(homes_unless_link(tree, child, user)).await {
            Ok(more) => found.extend(more),
            Err(error) if error.downcast_ref::<Error>().is_some_and(|it| it.code == ErrorCode::PermissionDenied) => {
                writeln!(io::stderr(), "passed over: {error}")?;
            }
            Err(error) => return Err(error),
        }
    }
    Ok(found)
}

async fn homes_unless_link(tree: &Tree, place: &Place, user: &str) -> Result<Vec<Place>> {
    if let Place::In(bucket, _) = place
        && !tree.is_bucket(bucket).await?
    {
        return Ok(Vec::new());
    }
    homes(tree, place, user).await
}

async fn home_in(tree: &Tree, bucket: &BucketAddress, user: &str) -> Result<Option<Place>> {
    // In other buckets `.Trash/…` is a key like any other.
    if tree.fs.bucket(&tree.context(), bucket).await?.layout != "FILE_SYSTEM_OPTIMIZED" {
        return Ok(None);
    }
    let home = Place::In(bucket.clone(), format!(".Trash/{user}").into());
    let status = tree.fs.look(&tree.context(), &home).await?;
    Ok(status.is_some_and(|status| status.is_directory).then_some(home))
}

/// In one step, so that no checkpoint escapes that the OM makes meanwhile.
async fn empty(tree: &Tree, home: &Place) -> Result<()> {
    tree.fs.delete(&tree.context(), home, true).await?;
    Ok(())
}

/// Names `Current` by the time. Where that name is taken it gets the next second's: the OM would never delete one with a number behind it.
async fn make_checkpoint(tree: &Tree, home: &Place) -> Result<()> {
    let (current, now_ms) = (home.join(b"Current")?, SystemClock.now_ms());
    let mut attempts = 0;
    loop {
        let Utc { year, month, day, hour, minute, second, .. } = Utc::from_ms(now_ms + attempts * 1000);
        let name = format!("{:02}{month:02}{day:02}{hour:02}{minute:02}{second:02}", year % 100);
        let to = home.join(name.as_bytes())?;
        attempts += 1;
        match tree.fs.rename(&tree.context(), &current, &to, false, 0).await {
            Err(error) if error.code == ErrorCode::KeyAlreadyExists && attempts < ATTEMPTS_MAX => {}
            Err(error) if error.code == ErrorCode::KeyNotFound => return Ok(()),
            renamed => return Ok(renamed?),
        }
    }
}
