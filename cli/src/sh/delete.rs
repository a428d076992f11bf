//! Recursive deletion of volumes and buckets, which asks for confirmation and then deletes the contents page by page.

use anyhow::{Result, bail};
use clap::Args;
use ozone_client::proto::om::v1::{self as om, BucketAddress};
use ozone_common::limits::LIST_LIMIT_MAX;
use ozone_common::{Error, ErrorCode};

use super::list::Page;
use super::{bucket, schedule};
use crate::confirm;
use crate::connect::Connection;
use crate::exit::Usage;

/// The options of a delete that can be recursive.
#[derive(Args, Clone, Copy, Debug)]
pub struct RecursiveArgs {
    /// Permanently delete all contents first, including old versions, incomplete uploads and the undo snapshots of
    /// restores. For an admin, that includes the snapshots of schedules
    #[arg(short, long)]
    recursive: bool,
    /// Do not ask for confirmation
    #[arg(short, long, requires = "recursive")]
    yes: bool,
}

impl RecursiveArgs {
    /// Returns whether the contents are to be deleted too.
    pub fn is_recursive(self) -> bool {
        self.recursive
    }

    /// Asks the user to confirm a recursive delete of `target`, unless `--yes` was given.
    ///
    /// # Errors
    /// `Usage` if stdin is not a terminal, or another error if the user does not type `yes`.
    pub fn confirm(self, target: &str) -> Result<()> {
        if !self.recursive || self.yes {
            return Ok(());
        }
        let ask = if crate::apache::is_selected() { confirm::read_yes } else { confirm::prompt_yes };
        match ask(&format!("Delete {target}?"))? {
            Some(true) => Ok(()),
            Some(false) => bail!("nothing was deleted"),
            None => Err(Usage(format!("--recursive deletes {target}; pass --yes to confirm")).into()),
        }
    }
}

/// Deletes all buckets of a volume. Fails before deleting anything if the snapshots or the schedule of a bucket
/// would remain, or the volume is a tenant's.
///
/// # Errors
/// Returns the OM's errors. Deletions that preceded the error are not undone.
pub async fn empty_volume(connection: &Connection, name: &str) -> Result<()> {
    if connection.client.info_volume(&connection.context(), om::InfoVolume { volume: name.to_owned() }).await?.tenant {
        let text = format!("volume `{name}` belongs to a tenant: delete the tenant first");
        return Err(Error::new(ErrorCode::TenantNotEmpty, text).context("nothing was deleted").into());
    }
    let is_admin = is_admin(connection).await?;
    let request = om::ListBuckets { volume: name.to_owned(), ..Default::default() };
    let mut start = Vec::new();
    loop {
        let Page { entries, next } = bucket::fetch_page(connection, &request, start, LIST_LIMIT_MAX).await?;
        for address in entries.iter().filter(|it| it.source.is_none()).filter_map(|it| it.address.as_ref()) {
            ensure_deletable(connection, address, is_admin).await?;
        }
        match next {
            Some(next) => start = next,
            None => break,
        }
    }
    loop {
        // Always fetch the first page, because the previous page's buckets are deleted by now.
        let Page { entries, next } = bucket::fetch_page(connection, &request, Vec::new(), LIST_LIMIT_MAX).await?;
        for address in entries.into_iter().filter_map(|bucket| bucket.address) {
            empty_bucket(connection, &address).await?;
            connection.client.delete_bucket(&connection.context(), om::DeleteBucket { address: Some(address) }).await?;
        }
        if next.is_none() {
            return Ok(());
        }
    }
}

async fn is_admin(connection: &Connection) -> Result<bool> {
    Ok(connection.client.get_caller(&connection.context(), om::GetCaller {}).await?.admin)
}

fn refusal(code: ErrorCode, text: String) -> anyhow::Error {
    Error::new(code, text).context("nothing was deleted").into()
}

/// Fails if a bucket would still have snapshots after it is emptied. It could not be deleted then, so emptying it would
/// be pointless.
async fn ensure_deletable(connection: &Connection, address: &BucketAddress, is_admin: bool) -> Result<()> {
    if !is_admin {
        ensure_no_schedule(connection, address).await?;
    }
    let snapshots = connection.client.disposable_snapshots(&connection.context(), address).await;
    Ok(snapshots.map(drop).map_err(|error| error.context("nothing was deleted"))?)
}

/// Fails if a schedule forbids a non-admin to delete a bucket, or could take a snapshot while she empties it.
async fn ensure_no_schedule(connection: &Connection, address: &BucketAddress) -> Result<()> {
    let info = schedule::fetch(connection, address).await?;
    let Some(effective) = info.effective else { return Ok(()) };
    let path = address.path();
    if !info.own.is_some_and(|own| own.is_protected) {
        let request = om::ListVersions { bucket: Some(address.clone()), limit: 1, ..Default::default() };
        let page = connection.client.list_versions(&connection.context(), request).await?;
        if page.versions.is_empty() && !page.truncated {
            // An empty bucket gets no snapshot.
            return Ok(());
        }
    }
    if effective.is_protected {
        let text = format!("bucket `{path}` has an admin's snapshot schedule, so only an admin can delete it");
        return Err(refusal(ErrorCode::PermissionDenied, text));
    }
    let remedy = match info.volume_default {
        None => format!("run `ozone sh snapshot schedule remove {path}` and delete its snapshots first"),
        Some(_) => "delete its keys and then its snapshots first, or ask an admin to delete it".to_owned(),
    };
    Err(refusal(ErrorCode::BucketNotEmpty, format!("bucket `{path}` has a snapshot schedule: {remedy}")))
}

/// Deletes all keys of a bucket, with all their versions, and aborts its multipart uploads. Also deletes the
/// snapshots that go with the bucket. Fails before deleting anything if other snapshots would remain.
///
/// # Errors
/// Returns the OM's errors. Deletions that preceded the error are not undone.
pub async fn empty_bucket(connection: &Connection, address: &BucketAddress) -> Result<()> {
    let info =
        connection.client.info_bucket(&connection.context(), om::InfoBucket { address: Some(address.clone()) }).await?;
    if info.source.is_some() {
        // Deleting a link must not empty its target.
        return Ok(());
    }
    ensure_deletable(connection, address, is_admin(connection).await?).await?;
    // ORDER: the snapshots go last. An empty bucket gets no new one, and a delete that fails at a key leaves the
    // schedule and its snapshots intact.
    delete_keys(connection, address).await?;
    abort_uploads(connection, address).await?;
    Ok(connection.client.delete_disposable_snapshots(&connection.context(), address).await?)
}

async fn delete_keys(connection: &Connection, address: &BucketAddress) -> Result<()> {
    let mut request = om::ListVersions { bucket: Some(address.clone()), limit: LIST_LIMIT_MAX, ..Default::default() };
    loop {
        let page = connection.client.list_versions(&connection.context(), request.clone()).await?;
        let infos = page.versions.into_iter().filter_map(|version| version.info);
        let (keys, versions): (Vec<_>, Vec<_>) = infos.map(|info| (info.key, info.version)).unzip();
        if !keys.is_empty() {
            let delete =
                om::DeleteKeys { bucket: Some(address.clone()), keys: keys.clone(), versions, ..Default::default() };
            let reply = connection.client.delete_keys(&connection.context(), delete).await?;
            if let Some((key, error)) = keys.iter().zip(&reply.errors).find(|(_, error)| error.code != 0) {
                let error = Error::new(ErrorCode::from_number(error.code), error.message.clone());
                return Err(error.context(format_args!("key {}", String::from_utf8_lossy(key))).into());
            }
        }
        if !page.truncated {
            return Ok(());
        }
        request.key_marker = page.last_key;
        request.version_marker = page.last_version;
    }
}

async fn abort_uploads(connection: &Connection, address: &BucketAddress) -> Result<()> {
    loop {
        let bucket = Some(address.clone());
        let request = om::ListUploads { bucket: bucket.clone(), limit: LIST_LIMIT_MAX, ..Default::default() };
        let page = connection.client.list_uploads(&connection.context(), request).await?;
        for om::UploadInfo { key, upload, .. } in page.uploads {
            let request = om::AbortUpload { bucket: bucket.clone(), key, upload };
            match connection.client.abort_upload(&connection.context(), request).await {
                Err(error) if error.code != ErrorCode::UploadNotFound => return Err(error.into()),
                _ => {} // Aborted by this command or by another client.
            }
        }
        if !page.truncated {
            return Ok(());
        }
    }
}
