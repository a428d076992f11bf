//! Buckets as a filesystem: what every door to them (WebHDFS, the protocol of HDFS, the command line) does by the same rules.
//!
//! [`path`] says where a path leads, [`status`] how files and directories are described, [`acl`] what POSIX lists of rights are. Errors are those of the
//! operations; each door has its own words for them. Rules that only Hadoop's older calls have, such as a rename that answers `false`, are at
//! [`FileSystem::move_to`].

pub mod acl;
mod buckets;
pub mod checksum;
pub mod path;
pub mod status;
mod write;

use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt, TryStreamExt};
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1 as om;

use self::buckets::Buckets;
use self::path::{Place, Root};
use self::status::FileStatus;
pub use self::write::Creation;
use crate::client::Client;
use crate::context::CallContext;
use crate::read::KeyReader;

/// LIMIT: entries that are asked for at a time.
const PAGE: u32 = 1000;

/// See the module. Clones share what they know.
#[derive(Clone)]
pub struct FileSystem {
    client: Client,
    root: Root,
    buckets: Buckets,
}

/// A page of a directory.
#[derive(Clone, Debug, Default)]
pub struct Listing {
    /// In the order of their names, where a directory's ends with `/`.
    pub entries: Vec<FileStatus>,
    /// Whether there is more behind the last.
    pub more: bool,
}

/// What a directory adds up to, with what it may hold.
#[derive(Clone, Copy, Debug, Default)]
pub struct Summary {
    /// Bytes, files, directories, bytes after replication.
    pub used: om::ContentSummary,
    /// Most files and directories; `None` = no bound of its own.
    pub quota_names: Option<u64>,
    /// Most bytes after replication.
    pub quota_bytes: Option<u64>,
}

impl FileSystem {
    /// The filesystem whose `/` is `root`.
    pub fn new(client: Client, root: Root) -> Self {
        Self { client, root, buckets: Buckets::default() }
    }

    /// The same buckets with another `/`.
    pub fn with_root(&self, root: Root) -> Self {
        Self { root, ..self.clone() }
    }

    /// The client that it goes through.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Finds what an absolute path names.
    ///
    /// # Errors
    /// `InvalidPath`.
    pub fn find(&self, path: &str) -> Result<Place, Error> {
        self.root.find(path)
    }

    /// A bucket as writers need it, which may be as it was a few seconds ago.
    ///
    /// # Errors
    /// `BucketNotFound`, `VolumeNotFound`.
    pub async fn bucket(&self, ctx: &CallContext, address: &om::BucketAddress) -> Result<om::BucketInfo, Error> {
        self.buckets.get(&self.client, ctx, address).await
    }

    /// Describes a file or directory.
    ///
    /// # Errors
    /// `KeyNotFound`, `BucketNotFound`, `VolumeNotFound`.
    pub async fn status(&self, ctx: &CallContext, place: &Place) -> Result<FileStatus, Error> {
        match place {
            Place::Top => Ok(FileStatus::directory(Bytes::new(), String::new(), 0)),
            Place::Volume(volume) => {
                let info = self.client.info_volume(ctx, om::InfoVolume { volume: volume.clone() }).await?;
                Ok(FileStatus::directory(info.name.into(), info.owner, info.modified_ms))
            }
            Place::In(bucket, path) => {
                let request = om::GetStatus { bucket: Some(bucket.clone()), path: path.clone() };
                let info = self.client.get_status(ctx, request).await?.info;
                Ok(info.ok_or_else(|| Error::internal("a path is not described"))?.into())
            }
        }
    }

    /// The same, `None` where nothing is there.
    ///
    /// # Errors
    /// Others than that.
    pub async fn look(&self, ctx: &CallContext, place: &Place) -> Result<Option<FileStatus>, Error> {
        match self.status(ctx, place).await {
            Ok(status) => Ok(Some(status)),
            Err(error) if is_absent(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// A page of what is directly in a directory, behind `after`, a name. Of a file: itself, without a name. A page may be shorter than `limit` though more follows.
    ///
    /// # Errors
    /// As [`FileSystem::status`].
    pub async fn list(&self, ctx: &CallContext, place: &Place, after: &[u8], limit: u32) -> Result<Listing, Error> {
        let start_after = || String::from_utf8_lossy(after).into_owned();
        match place {
            Place::Top => {
                let request = om::ListVolumes { prefix: String::new(), start_after: start_after(), limit };
                let page = self.client.list_volumes(ctx, request).await?;
                let entry =
                    |info: om::VolumeInfo| FileStatus::directory(info.name.into(), info.owner, info.modified_ms);
                Ok(Listing { entries: page.volumes.into_iter().map(entry).collect(), more: page.truncated })
            }
            Place::Volume(volume) => {
                let request = om::ListBuckets {
                    volume: volume.clone(),
                    start_after: start_after(),
                    limit,
                    ..om::ListBuckets::default()
                };
                let page = self.client.list_buckets(ctx, request).await?;
                let entry = |info: om::BucketInfo| {
                    let name = info.address.unwrap_or_default().bucket;
                    FileStatus::directory(name.into(), info.owner, info.modified_ms)
                };
                Ok(Listing { entries: page.buckets.into_iter().map(entry).collect(), more: page.truncated })
            }
            Place::In(..) if self.root.is_shadowed(place) && self.status(ctx, place).await?.is_directory => {
                Ok(Listing::default())
            }
            Place::In(bucket, path) => {
                // Behind a directory's name comes what begins with that and a sign below `/`: it was listed before.
                let mut start_after = after.to_vec();
                if !after.is_empty() && self.is_known_directory(ctx, &place.join(after)?).await? {
                    start_after.push(b'/');
                }
                let (of, path) = (Some(bucket.clone()), path.clone());
                let request = om::ListStatus { bucket: of, path, start_after: start_after.into(), limit };
                match self.client.list_status(ctx, request).await {
                    Ok(page) => {
                        let mut entries: Vec<FileStatus> = page.keys.into_iter().map(FileStatus::from).collect();
                        // A directory that the caller may not look at comes once more.
                        let again = entries.iter().position(|entry| entry.is_directory && entry.name == after);
                        entries.drain(..again.map_or(0, |at| at + 1));
                        if page.truncated {
                            entries.truncate(resumable_count(&entries));
                        }
                        Ok(Listing { entries, more: page.truncated })
                    }
                    Err(error) if error.code == ErrorCode::NotADirectory => {
                        let file = FileStatus { name: Bytes::new(), ..self.status(ctx, place).await? };
                        Ok(Listing { entries: if after.is_empty() { vec![file] } else { Vec::new() }, more: false })
                    }
                    Err(error) => Err(error),
                }
            }
        }
    }

    /// All that [`FileSystem::list`] gives, with one page held at a time. `context` is called for each page, so each may have its own deadline. An error is the
    /// last item.
    pub fn entries<'a>(
        &'a self,
        context: impl Fn() -> CallContext + Send + 'a,
        place: &'a Place,
    ) -> BoxStream<'a, Result<FileStatus, Error>> {
        let pages = stream::try_unfold(Some(Bytes::new()), move |after: Option<Bytes>| {
            let wanted = after.map(|after| (context(), after));
            async move {
                let Some((ctx, after)) = wanted else { return Ok(None) };
                let page = self.list(&ctx, place, &after, PAGE).await?;
                let next = match page.entries.last() {
                    _ if !page.more => None,
                    Some(last) => Some(last.name.clone()),
                    None => return Err(Error::internal("a listing cannot go on behind an empty page")),
                };
                Ok(Some((stream::iter(page.entries).map(Ok::<FileStatus, Error>), next)))
            }
        });
        pages.try_flatten().boxed()
    }

    /// Whether it is a directory, as far as the caller may know: the right to list a name is not that to look at it.
    async fn is_known_directory(&self, ctx: &CallContext, place: &Place) -> Result<bool, Error> {
        match self.look(ctx, place).await {
            Err(error) if error.code == ErrorCode::PermissionDenied => Ok(false),
            found => Ok(found?.is_some_and(|it| it.is_directory)),
        }
    }

    /// Makes a directory with permission bits `mode`; those above it too, unless `only_last`. One that is there stays as it is. A volume or bucket is a
    /// directory as well.
    ///
    /// # Errors
    /// `NotADirectory`: a file is there, or above it; `DirectoryNotFound`: none is above it; `InvalidPath`: a name with `:`, or `.reserved` at a bucket's top.
    pub async fn make_directory(
        &self,
        ctx: &CallContext,
        place: &Place,
        mode: u32,
        only_last: bool,
    ) -> Result<(), Error> {
        place.check_new()?;
        let or_there = async |made: Result<(), Error>| match made.as_ref().map_err(|error| error.code) {
            Err(ErrorCode::VolumeAlreadyExists | ErrorCode::BucketAlreadyExists) => Ok(()),
            // The right to make one is judged first, and not needed.
            Err(ErrorCode::PermissionDenied) if self.is_known_directory(ctx, place).await? => Ok(()),
            _ => made,
        };
        match place {
            Place::Top => Ok(()),
            Place::Volume(volume) => {
                let request = om::CreateVolume { volume: volume.clone(), ..om::CreateVolume::default() };
                or_there(self.client.create_volume(ctx, request).await.map(drop)).await
            }
            Place::In(bucket, path) if path.is_empty() => {
                let request = om::CreateBucket {
                    address: Some(bucket.clone()),
                    layout: "FILE_SYSTEM_OPTIMIZED".into(),
                    create_volume: !only_last,
                    ..om::CreateBucket::default()
                };
                or_there(self.client.create_bucket(ctx, request).await.map(drop)).await
            }
            Place::In(bucket, path) => {
                let attributes = status::attributes(mode, true, 0);
                let request =
                    om::CreateDirectory { bucket: Some(bucket.clone()), path: path.clone(), attributes, only_last };
                match self.client.create_directory(ctx, request.clone()).await {
                    Err(Error { code: ErrorCode::BucketNotFound | ErrorCode::VolumeNotFound, .. }) if !only_last => {
                        Box::pin(self.make_directory(ctx, &Place::In(bucket.clone(), Bytes::new()), mode, false))
                            .await?;
                        self.client.create_directory(ctx, request).await.map(drop)
                    }
                    made => made.map(drop),
                }
            }
        }
    }

    /// Gives a file or directory another path in its bucket, in one step. `replace` lets a file take the place of a file, and a directory that of an empty one.
    /// `call`, unless it is 0, names the request of somebody who may repeat it through another client: it succeeds again while the entry is where it put it.
    ///
    /// # Errors
    /// `KeyNotFound`, `DirectoryNotFound`: no source, or no directory for the target; `KeyAlreadyExists`; `InvalidArgument`: into itself, or another bucket;
    /// `InvalidPath`: a target that [`FileSystem::make_directory`] refuses.
    pub async fn rename(
        &self,
        ctx: &CallContext,
        from: &Place,
        to: &Place,
        replace: bool,
        call: u64,
    ) -> Result<(), Error> {
        to.check_new()?;
        let (Place::In(bucket, from), Place::In(other, to)) = (from, to) else {
            return Err(Error::invalid("volumes and buckets cannot be renamed"));
        };
        if bucket != other {
            let text = "files and directories can be renamed within a bucket only: copy them, and delete the old ones";
            return Err(Error::invalid(text));
        }
        if from.is_empty() || to.is_empty() {
            return Err(Error::invalid("the root of a bucket cannot be renamed, nor anything take its place"));
        }
        let (bucket, from, to) = (Some(bucket.clone()), from.clone(), to.clone());
        let request = om::RenameKey { bucket, from, to, replace, call, ..om::RenameKey::default() };
        self.client.rename_key(ctx, request).await.map(drop)
    }

    /// Rename as Hadoop's older call has it: into a directory that is there. Says where it is then; `None` where it cannot be.
    ///
    /// # Errors
    /// Only those that are nobody's request's fault.
    pub async fn move_to(
        &self,
        ctx: &CallContext,
        from: &Place,
        to: &Place,
        call: u64,
    ) -> Result<Option<Place>, Error> {
        if from == to {
            return Ok(self.look(ctx, from).await?.filter(|it| !it.is_directory).map(|_| to.clone()));
        }
        // Mostly nothing is there, and one question does.
        if let Some(to) = self.try_rename(ctx, from, to.clone(), call).await? {
            return Ok(Some(to));
        }
        match self.look(ctx, to).await {
            Ok(Some(target)) if target.is_directory => self.try_rename(ctx, from, to.join(from.name())?, call).await,
            Err(error) if error.code != ErrorCode::NotADirectory => Err(error),
            _ => Ok(None),
        }
    }

    async fn try_rename(&self, ctx: &CallContext, from: &Place, to: Place, call: u64) -> Result<Option<Place>, Error> {
        match self.rename(ctx, from, &to, false, call).await {
            Err(error) if is_absent(&error) => Ok(None),
            Ok(()) => Ok(Some(to)),
            Err(error) => match error.code {
                ErrorCode::KeyAlreadyExists
                | ErrorCode::NotADirectory
                | ErrorCode::NotAFile
                | ErrorCode::InvalidArgument => Ok(None),
                _ => Err(error),
            },
        }
    }

    /// Deletes a file or directory; `false` where nothing is there, and for a root, which stays. It does not go to the trash: Hadoop's clients move there what they
    /// want to keep.
    ///
    /// # Errors
    /// `DirectoryNotEmpty` unless `recursive`; `BucketNotEmpty`, `VolumeNotEmpty`, `ContainsSnapshot`.
    pub async fn delete(&self, ctx: &CallContext, place: &Place, recursive: bool) -> Result<bool, Error> {
        let deleted = match place {
            Place::In(bucket, path) if !path.is_empty() => {
                let (bucket, path) = (Some(bucket.clone()), path.clone());
                let request = om::DeletePath { bucket, path, recursive, to_trash: false, if_closed_at: 0 };
                self.client.delete_path(ctx, request).await.map(drop)
            }
            Place::Volume(volume) => {
                self.client.delete_volume(ctx, om::DeleteVolume { volume: volume.clone() }).await.map(drop)
            }
            Place::In(bucket, _) if self.root != Root::Bucket(bucket.clone()) => {
                self.delete_bucket(ctx, bucket, recursive).await
            }
            root => {
                if !recursive && !self.list(ctx, root, b"", 1).await?.entries.is_empty() {
                    return Err(Error::new(ErrorCode::DirectoryNotEmpty, "the root is not empty"));
                }
                return Ok(false);
            }
        };
        match deleted {
            Ok(()) => Ok(true),
            Err(error) if is_absent(&error) => Ok(false),
            Err(error) => Err(error),
        }
    }

    async fn delete_bucket(&self, ctx: &CallContext, bucket: &om::BucketAddress, recursive: bool) -> Result<(), Error> {
        let request = om::DeleteBucket { address: Some(bucket.clone()) };
        // Asked first, so that a refusal for rights or snapshots costs no file. A link goes at once, and what it leads to stays.
        match self.client.delete_bucket(ctx, request.clone()).await {
            Err(error) if recursive && error.code == ErrorCode::BucketNotEmpty => {
                self.empty(ctx, bucket).await?;
                self.client.delete_bucket(ctx, request).await.map(drop)
            }
            deleted => deleted.map(drop),
        }
    }

    /// Deletes all that is in a bucket; nothing where uploads or snapshots would keep the bucket from being deleted afterwards.
    async fn empty(&self, ctx: &CallContext, bucket: &om::BucketAddress) -> Result<(), Error> {
        let request = om::ListUploads { bucket: Some(bucket.clone()), limit: 1, ..om::ListUploads::default() };
        if !self.client.list_uploads(ctx, request).await?.uploads.is_empty() {
            let text = "the bucket has unfinished multipart uploads: abort them first";
            return Err(Error::new(ErrorCode::BucketNotEmpty, text));
        }
        let place = &Place::In(bucket.clone(), Bytes::new());
        if self.summary(ctx, place).await?.used.snapshots != 0 {
            return Err(Error::new(ErrorCode::ContainsSnapshot, "directories in it have snapshots: delete them first"));
        }
        loop {
            let page = self.list(ctx, place, b"", PAGE).await?;
            for entry in &page.entries {
                Box::pin(self.delete(ctx, &place.join(&entry.name)?, true)).await?;
            }
            if !page.more {
                return Ok(());
            }
        }
    }

    /// What a file, or a directory with all below it, adds up to.
    ///
    /// # Errors
    /// As [`FileSystem::status`].
    pub async fn summary(&self, ctx: &CallContext, place: &Place) -> Result<Summary, Error> {
        match place {
            Place::In(bucket, path) => {
                let request = om::GetContentSummary { bucket: Some(bucket.clone()), path: path.clone() };
                let used = self.client.content_summary(ctx, request).await?;
                let bound = |quota: u64| (quota != 0).then_some(quota);
                Ok(Summary { used, quota_names: bound(used.quota_names), quota_bytes: bound(used.quota_bytes) })
            }
            above => {
                let mut sum =
                    Summary { used: om::ContentSummary { directories: 1, ..Default::default() }, ..Summary::default() };
                let mut entries = self.entries(|| ctx.clone(), above);
                while let Some(entry) = entries.try_next().await? {
                    let child = above.join(&entry.name)?;
                    let below = match Box::pin(self.summary(ctx, &child)).await {
                        // A link that leads nowhere, or a bucket that was deleted meanwhile.
                        Err(error) if is_absent(&error) => continue,
                        summary => summary?.used,
                    };
                    sum.used.length += below.length;
                    sum.used.files += below.files;
                    sum.used.directories += below.directories;
                    sum.used.space_consumed += below.space_consumed;
                }
                Ok(sum)
            }
        }
    }

    /// Changes what only filesystems know of a file or directory: `set` says what, its bucket and path apart.
    ///
    /// # Errors
    /// `KeyNotFound`, `PermissionDenied`, `AttributeNotFound`; `NotSupported` for what is not in a bucket.
    pub async fn set_attributes(&self, ctx: &CallContext, place: &Place, set: om::SetAttributes) -> Result<(), Error> {
        let (bucket, path) = self.entry(place, "attributes")?;
        if path.is_empty() {
            // A bucket's own directory has no row: its owner is changed by `ozone sh bucket setowner`, and the rest is as it is.
            let known = set.extended.is_empty() && set.removed.is_empty() && set.owner.is_none();
            let refusal =
                Error::new(ErrorCode::NotSupported, "the root of a bucket has no owner or attributes of its own here");
            return if known { Ok(()) } else { Err(refusal) };
        }
        self.client.set_attributes(ctx, om::SetAttributes { bucket: Some(bucket), path, ..set }).await.map(drop)
    }

    /// The bucket and path of a place.
    fn entry(&self, place: &Place, what: &str) -> Result<(om::BucketAddress, Bytes), Error> {
        match place {
            Place::In(bucket, path) => Ok((bucket.clone(), path.clone())),
            _ => Err(Error::new(ErrorCode::NotSupported, format!("volumes have no {what}"))),
        }
    }

    /// Begins to read a file from `offset` on: `length` bytes, or to its end. There is no reader where it has no bytes there.
    ///
    /// # Errors
    /// As [`FileSystem::locate`].
    pub async fn open(
        &self,
        ctx: &CallContext,
        place: &Place,
        offset: u64,
        length: Option<u64>,
    ) -> Result<(FileStatus, Option<KeyReader>), Error> {
        let found = self.locate(ctx, place, offset, length.unwrap_or(0)).await?;
        let (bucket, _) = self.entry(place, "bytes")?;
        let status = FileStatus::from(found.info.clone().unwrap_or_default());
        let end = length.map_or(status.length, |length| offset.saturating_add(length).min(status.length));
        let reader = (offset < end).then(|| self.client.reader(ctx, &bucket, &found, offset..end)).transpose()?;
        Ok((status, reader))
    }

    /// Finds a file to read from it, with where its bytes from `offset` on are; `length` 0 = to the end.
    ///
    /// # Errors
    /// `KeyNotFound`; `NotAFile` for a directory.
    pub async fn locate(
        &self,
        ctx: &CallContext,
        place: &Place,
        offset: u64,
        length: u64,
    ) -> Result<om::KeyFound, Error> {
        let not_a_file = || Error::new(ErrorCode::NotAFile, "it is a directory");
        let Place::In(bucket, path) = place else { return Err(not_a_file()) };
        if path.is_empty() {
            return Err(not_a_file());
        }
        let request = om::LookupKey {
            bucket: Some(bucket.clone()),
            key: path.clone(),
            want_data: true,
            data_offset: offset,
            data_length: length,
            ..om::LookupKey::default()
        };
        match self.client.lookup_key(ctx, request).await {
            Err(error)
                if error.code == ErrorCode::KeyNotFound
                    && self.look(ctx, place).await?.is_some_and(|it| it.is_directory) =>
            {
                Err(not_a_file())
            }
            found => found,
        }
    }
}

/// Whether nothing is at a path, whatever is missing of it.
fn is_absent(error: &Error) -> bool {
    use ErrorCode::{BucketNotFound, DirectoryNotFound, KeyNotFound, SnapshotNotFound, VolumeNotFound};
    matches!(error.code, KeyNotFound | DirectoryNotFound | BucketNotFound | VolumeNotFound | SnapshotNotFound)
}

/// How many entries of a page to hand out, so that the next page repeats none even if the last one is deleted meanwhile.
///
/// A caller goes on by a bare name. The directory `d` sorts as `d/`, behind `d.old`; once it is gone, its name is taken for a file's, which sorts before `d.old`.
/// So such a directory is left to the next page. A page that has no better end stays whole.
fn resumable_count(entries: &[FileStatus]) -> usize {
    let last_pair = entries.windows(2).rposition(|pair| !pair[0].name.starts_with(&pair[1].name));
    last_pair.map_or(entries.len(), |at| at + 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_does_not_end_with_a_directory_whose_bare_name_sorts_earlier() {
        let entry = |name: &'static str| {
            FileStatus::from(om::KeyInfo { key: name.into(), is_directory: name.ends_with('/'), ..Default::default() })
        };
        for (page, count) in [
            ("", 0),
            ("d/", 1),
            ("a b d/", 3),
            ("a d d.old", 3),
            ("a d.old d/", 2),
            ("a d-1-1/ d-1/ d/", 2),
            ("a d.old d/ e", 4),
        ] {
            let entries: Vec<FileStatus> = page.split_whitespace().map(entry).collect();
            assert_eq!(resumable_count(&entries), count, "{page}");
        }
    }
}
