//! `ozone fs -expunge`: checkpoints or empties the caller's trash, which is `.Trash/USER` in each FILE_SYSTEM_OPTIMIZED
//! bucket (see `om/src/core/directories/trash.rs`).
//!
//! The command deletes and renames only such directories and their contents. The OM deletes expired checkpoints,
//! because only the OM knows the trash interval.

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

/// LIMIT: maximum number of names that are tried for one checkpoint.
const ATTEMPTS_MAX: u64 = 60;

/// Checkpoints the trash of `user`, or empties it if `immediate`, in each bucket within `scope`.
pub async fn expunge(tree: &Tree, user: &str, scope: &str, immediate: bool) -> Result<()> {
    // The OM stores this user's trash under a sanitized name, which may also be the name of another user.
    if trash_home(user) != user {
        return Err(Usage(format!("user `{user}` may share a trash with other users; use -rm -r instead")).into());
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

/// Returns the user's trash directories within `location`. Below `location`, skips bucket links and anything that the
/// user may not access.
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
                writeln!(io::stderr(), "skipped: {error}")?;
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
    // Other bucket layouts have no trash: `.Trash/…` is an ordinary key there.
    if tree.fs.bucket(&tree.context(), bucket).await?.layout != "FILE_SYSTEM_OPTIMIZED" {
        return Ok(None);
    }
    let home = Place::In(bucket.clone(), format!(".Trash/{user}").into());
    let status = tree.fs.look(&tree.context(), &home).await?;
    Ok(status.is_some_and(|status| status.is_directory).then_some(home))
}

/// Deletes a trash directory in one atomic step, so that a checkpoint that the OM creates concurrently is deleted too.
async fn empty(tree: &Tree, home: &Place) -> Result<()> {
    tree.fs.delete(&tree.context(), home, true).await?;
    Ok(())
}

/// Renames `Current` to the current time. If that name is taken, tries the following seconds, because the OM would
/// never delete a checkpoint whose name has a numeric suffix.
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
