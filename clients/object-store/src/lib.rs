//! An [`ObjectStore`] implementation for O3 buckets.
//!
//! [`Bucket`] gives DataFusion, Arrow, Delta Lake and other users of that trait direct access to a cluster, without a
//! gateway.
//!
//! - An ETag is the key's generation, which changes with every write.
//! - In a versioned bucket, writes and reads report a version ID, which [`GetOptions::version`] accepts.
//! - A copy shares the blocks of its source if it can.
//! - The parts of a multipart upload can have any length, because they are committed together as one key.
//!
//! Operations run as the client's user. In a cluster with certificates, create the client with
//! [`Client::connect_with`] and [`Authentication::from_environment`](ozone_client::Authentication::from_environment).
//!
//! # Examples
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use std::sync::Arc;
//!
//! use object_store::path::Path;
//! use object_store::{ObjectStore, ObjectStoreExt};
//! use ozone_client::{Client, Config, Identity};
//! use ozone_common::env::Env;
//! use ozone_object_store::Bucket;
//!
//! let config = Config::new(vec!["127.0.0.1:9862".into()], Identity::User("alice".into()));
//! let client = Client::connect(config, Env::system())?;
//! let store: Arc<dyn ObjectStore> = Arc::new(Bucket::new(client.clone(), "s3v", "warehouse"));
//!
//! let path = Path::from("notes/hello.txt");
//! store.put(&path, "hello".into()).await?;
//! assert_eq!(store.get(&path).await?.bytes().await?, "hello");
//!
//! client.shutdown().await;
//! # Ok(()) }
//! ```

mod error;
mod meta;
mod upload;

use std::fmt;
use std::ops::Range;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{
    CopyMode, CopyOptions, GetOptions, GetRange, GetResult, GetResultPayload, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, PutMode, PutMultipartOptions, PutOptions, PutPayload, PutResult, RenameOptions, RenameTargetMode,
    Result,
};
use ozone_client::copy::{Inherit, inherited_meta};
use ozone_client::proto::om::v1::{self as om, BucketAddress};
use ozone_client::upload::check_key;
use ozone_client::{CallContext, Client};
use ozone_common::ErrorCode;

use self::error::{generic_error, key_error};
use self::upload::Upload;

// Compiles the examples of the guide as doctests. They live in this crate because they use both client crates.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/guides/rust-client.md")]
struct RustClientGuide;
#[cfg(doctest)]
#[doc = include_str!("../../../docs/guides/authentication.md")]
struct AuthenticationGuide;

/// Number of keys per list or delete request.
const PAGE_SIZE: usize = 1000;
/// Timeout of a single operation. A whole transfer may take longer.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);

/// An [`ObjectStore`] that stores its objects as keys in one O3 bucket.
///
/// An object's path is the name of its key. Cloning is cheap, and clones share the client's connections.
///
/// # Examples
/// List, read, rename and delete objects:
///
/// ```no_run
/// # async fn example(store: ozone_object_store::Bucket) -> Result<(), object_store::Error> {
/// use futures::TryStreamExt;
/// use object_store::path::Path;
/// use object_store::{ObjectStore, ObjectStoreExt};
///
/// let mut objects = store.list(Some(&Path::from("events")));
/// while let Some(object) = objects.try_next().await? {
///     println!("{}: {} bytes", object.location, object.size);
/// }
///
/// let (from, to) = (Path::from("events/1.parquet"), Path::from("archive/1.parquet"));
/// assert_eq!(store.get_range(&from, 0..4).await?, "PAR1");
/// store.rename(&from, &to).await?;
/// store.delete(&to).await?;
/// # Ok(()) }
/// ```
///
/// Overwrite an object only if no other writer has changed it:
///
/// ```no_run
/// # async fn example(store: ozone_object_store::Bucket) -> Result<(), object_store::Error> {
/// use object_store::path::Path;
/// use object_store::{ObjectStore, PutMode, UpdateVersion};
///
/// let path = Path::from("counter");
/// let created = store.put_opts(&path, "1".into(), PutMode::Create.into()).await?;
/// let expected = UpdateVersion { e_tag: created.e_tag, version: None };
/// store.put_opts(&path, "2".into(), PutMode::Update(expected).into()).await?;
/// # Ok(()) }
/// ```
///
/// Upload an object in concurrent parts:
///
/// ```no_run
/// # async fn example(store: ozone_object_store::Bucket) -> Result<(), object_store::Error> {
/// use object_store::ObjectStoreExt;
/// use object_store::path::Path;
///
/// let mut upload = store.put_multipart(&Path::from("greeting")).await?;
/// let parts = vec![upload.put_part("hello, ".into()), upload.put_part("world".into())];
/// futures::future::try_join_all(parts).await?;
/// upload.complete().await?;
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Bucket {
    client: Client,
    address: BucketAddress,
}

impl Bucket {
    /// Creates a store for the bucket `/volume/bucket`.
    ///
    /// This does not contact the cluster, so a missing bucket is reported by the first operation. Operations need a
    /// Tokio runtime.
    ///
    /// # Examples
    /// ```no_run
    /// # fn example(client: ozone_client::Client) {
    /// let store = ozone_object_store::Bucket::new(client, "s3v", "warehouse");
    /// assert_eq!(store.to_string(), "ozone:/s3v/warehouse");
    /// # }
    /// ```
    pub fn new(client: Client, volume: impl Into<String>, bucket: impl Into<String>) -> Self {
        Self { client, address: BucketAddress { volume: volume.into(), bucket: bucket.into() } }
    }

    fn context(&self) -> CallContext {
        CallContext::new("object-store", None, CALL_TIMEOUT)
    }

    async fn bucket_info(&self) -> Result<om::BucketInfo> {
        let request = om::InfoBucket { address: Some(self.address.clone()) };
        self.client.info_bucket(&self.context(), request).await.map_err(generic_error)
    }

    /// Writes `payload` and commits it as the key `location`.
    async fn write_key(
        &self,
        location: &Path,
        payload: PutPayload,
        meta: om::ObjectMeta,
        conditions: om::Conditions,
    ) -> Result<PutResult> {
        let length = payload.content_length() as u64;
        let writer = self.client.writer(&self.context(), &self.bucket_info().await?, Some(length));
        let mut writer = writer.map_err(generic_error)?;
        let commit = om::CommitKey { meta: Some(meta), conditions: Some(conditions), ..om::CommitKey::default() };
        self.check(location, commit.clone(), length).await?;
        for chunk in payload {
            writer.write(chunk).await.map_err(|error| key_error(error, location))?;
        }
        writer.renew(&self.context());
        let written = writer.finish().await.map_err(|error| key_error(error, location))?;
        let (commit, _hold) = written.into_commit(commit);
        self.commit(location, commit).await
    }

    fn addressed(&self, location: &Path, commit: om::CommitKey) -> om::CommitKey {
        om::CommitKey { bucket: Some(self.address.clone()), key: location.as_ref().to_owned().into(), ..commit }
    }

    /// Checks access and quota before the data of `commit` grows to `length` bytes.
    async fn check(&self, location: &Path, commit: om::CommitKey, length: u64) -> Result<()> {
        let commit = self.addressed(location, commit);
        check_key(&self.client, &self.context(), &commit, length).await.map_err(|error| key_error(error, location))
    }

    async fn commit(&self, location: &Path, commit: om::CommitKey) -> Result<PutResult> {
        let commit = self.addressed(location, commit);
        let committed =
            self.client.commit_key(&self.context(), commit).await.map_err(|error| key_error(error, location))?;
        let e_tag = Some(meta::e_tag(committed.generation));
        let version = meta::version(&committed.version);
        Ok(PutResult { e_tag, version, extensions: Default::default() })
    }

    /// Copies a key and returns the generation of the source that was copied.
    async fn copy_key(&self, from: &Path, to: &Path, mode: CopyMode) -> Result<u64> {
        let lookup = om::LookupKey {
            bucket: Some(self.address.clone()),
            key: from.as_ref().to_owned().into(),
            ..om::LookupKey::default()
        };
        let source = self.client.copy_source(&self.context(), lookup).await.map_err(|error| key_error(error, from))?;
        let meta = inherited_meta(source.info(), Inherit::ALL).map_err(|error| key_error(error, from))?;
        let conditions = match mode {
            CopyMode::Overwrite => om::Conditions::default(),
            CopyMode::Create => om::Conditions { if_absent: true, ..Default::default() },
        };
        let commit = om::CommitKey { meta: Some(meta), conditions: Some(conditions), ..om::CommitKey::default() };
        let (bucket, commit) = (self.bucket_info().await?, self.addressed(to, commit));
        let copied = self.client.copy_key(&self.context(), &source, &bucket, commit, drop).await;
        copied.map_err(|error| key_error(error, to))?;
        Ok(source.info().generation)
    }

    /// Deletes a key if it still has the given generation. Succeeds without effect if the key was changed or deleted.
    async fn delete_generation(&self, location: &Path, generation: u64) -> Result<()> {
        let request = om::DeleteKey {
            bucket: Some(self.address.clone()),
            key: location.as_ref().to_owned().into(),
            conditions: Some(om::Conditions { if_generation: generation, ..Default::default() }),
            ..om::DeleteKey::default()
        };
        match self.client.delete_key(&self.context(), request).await {
            Err(error) if matches!(error.code, ErrorCode::KeyChanged | ErrorCode::KeyNotFound) => Ok(()),
            deleted => deleted.map(drop).map_err(|error| key_error(error, location)),
        }
    }

    /// Returns a stream of pages of the keys that start with `prefix` and sort after `after`.
    fn list_pages(&self, prefix: String, after: String) -> BoxStream<'static, Result<om::KeyList>> {
        let this = self.clone();
        stream::try_unfold(Some(Bytes::from(after)), move |after| {
            let this = this.clone();
            let prefix = prefix.clone();
            async move {
                let Some(start_after) = after else { return Ok(None) };
                let page = this.list_page(prefix, "", start_after).await?;
                let next = page.truncated.then(|| page.last.clone());
                Ok(Some((page, next)))
            }
        })
        .boxed()
    }

    async fn list_page(&self, prefix: String, delimiter: &'static str, start_after: Bytes) -> Result<om::KeyList> {
        let request = om::ListKeys {
            bucket: Some(self.address.clone()),
            prefix: prefix.into(),
            delimiter: delimiter.into(),
            start_after,
            limit: PAGE_SIZE as u32,
            brief: false,
            only_way: false,
        };
        self.client.list_keys(&self.context(), request).await.map_err(generic_error)
    }

    /// Looks up a key and starts to read it.
    async fn open(&self, location: &Path, options: &GetOptions) -> Result<OpenedObject> {
        let map_error = |error| key_error(error, location);
        let mut range = om::LookupKey::default();
        match &options.range {
            Some(GetRange::Bounded(bytes)) => {
                (range.data_offset, range.data_length) = (bytes.start, bytes.end.saturating_sub(bytes.start));
            }
            Some(GetRange::Offset(offset)) => range.data_offset = *offset,
            Some(GetRange::Suffix(length)) => range.last_bytes = *length,
            None => {}
        }
        // If the key is overwritten before its first byte arrives, look it up again.
        for attempt in 0.. {
            let request = om::LookupKey {
                bucket: Some(self.address.clone()),
                key: location.as_ref().to_owned().into(),
                want_data: !options.head,
                version: options.version.clone().unwrap_or_default(),
                only_range: true,
                ..range.clone()
            };
            let found = self.client.lookup_key(&self.context(), request).await.map_err(map_error)?;
            let info = found.info.clone().unwrap_or_default();
            let meta = meta::from_key_info(&info)?;
            options.check_preconditions(&meta)?;
            let range = match &options.range {
                Some(range) => range.as_range(meta.size).map_err(|error| invalid_argument(error.to_string()))?,
                None => 0..meta.size,
            };
            let mut first = None;
            let mut rest = None;
            if !options.head && !range.is_empty() {
                let reader = self.client.reader(&self.context(), &self.address, &found, range.clone());
                let mut reader = reader.map_err(map_error)?;
                match reader.next().await {
                    Err(error) if error.code == ErrorCode::KeyChanged && attempt < 5 => continue,
                    Err(error) => return Err(map_error(error)),
                    Ok(bytes) => first = bytes,
                }
                rest = Some(reader);
            }
            let rest = stream::try_unfold(rest, |reader| async move {
                let Some(mut reader) = reader else { return Ok(None) };
                Ok(reader.next().await.map_err(generic_error)?.map(|bytes| (bytes, Some(reader))))
            });
            let bytes = stream::iter(first.map(Ok)).chain(rest).boxed();
            return Ok(OpenedObject { meta, om_meta: info.meta.unwrap_or_default(), range, bytes });
        }
        unreachable!("the retry loop only ends by returning")
    }
}

/// A key that is open for reading.
struct OpenedObject {
    meta: ObjectMeta,
    /// The key's HTTP headers, user metadata and tags.
    om_meta: om::ObjectMeta,
    range: Range<u64>,
    bytes: BoxStream<'static, Result<Bytes>>,
}

/// Returns the common prefix of the keys under a path.
fn key_prefix(prefix: Option<&Path>) -> String {
    prefix.filter(|prefix| !prefix.is_root()).map_or_else(String::new, |prefix| format!("{prefix}/"))
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ozone:/{}/{}", self.address.volume, self.address.bucket)
    }
}

impl fmt::Debug for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Bucket({self})")
    }
}

#[async_trait]
impl ObjectStore for Bucket {
    async fn put_opts(&self, location: &Path, payload: PutPayload, options: PutOptions) -> Result<PutResult> {
        let meta = meta::to_om_meta(&options.attributes, &options.tags)?;
        let (conditions, is_update) = match options.mode {
            PutMode::Overwrite => (om::Conditions::default(), false),
            PutMode::Create => (om::Conditions { if_absent: true, ..Default::default() }, false),
            PutMode::Update(version) => {
                (om::Conditions { if_generation: meta::generation(&version, location)?, ..Default::default() }, true)
            }
        };
        self.write_key(location, payload, meta, conditions).await.map_err(|error| match error {
            // The object was deleted, so it no longer has the version that the caller expects.
            object_store::Error::NotFound { path, source } if is_update => {
                object_store::Error::Precondition { path, source }
            }
            error => error,
        })
    }

    async fn put_multipart_opts(
        &self,
        location: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        let meta = meta::to_om_meta(&options.attributes, &options.tags)?;
        let info = self.bucket_info().await?;
        let encryption = self.client.new_encryption(&self.context(), &info).await;
        let meta = om::ObjectMeta { encryption: encryption.map_err(|error| key_error(error, location))?, ..meta };
        Ok(Box::new(Upload::new(self.clone(), info, location.clone(), meta)))
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        let OpenedObject { meta, om_meta, range, bytes } = self.open(location, &options).await?;
        let payload = GetResultPayload::Stream(bytes);
        let attributes = meta::attributes(&om_meta);
        Ok(GetResult { payload, meta, range, attributes, extensions: Default::default() })
    }

    fn delete_stream(&self, locations: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        let this = self.clone();
        let delete = move |locations: Vec<Result<Path>>| {
            let this = this.clone();
            async move {
                let keys = locations.iter().flatten().map(|path| path.as_ref().to_owned().into()).collect();
                let request = om::DeleteKeys { bucket: Some(this.address.clone()), keys, ..om::DeleteKeys::default() };
                let deleted = this.client.delete_keys(&this.context(), request).await;
                let mut errors = deleted.as_ref().map_or(Vec::new(), |reply| reply.errors.clone()).into_iter();
                let outcome = |location: Result<Path>| {
                    let location = location?;
                    if let Err(error) = &deleted {
                        return Err(key_error(error.clone(), &location));
                    }
                    match errors.next().filter(|error| error.code != 0) {
                        Some(error) => Err(key_error(
                            ozone_common::Error::new(ErrorCode::from_number(error.code), error.message),
                            &location,
                        )),
                        None => Ok(location),
                    }
                };
                stream::iter(locations.into_iter().map(outcome).collect::<Vec<_>>())
            }
        };
        locations.chunks(PAGE_SIZE).then(delete).flatten().boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.list_with_offset(prefix, &Path::default())
    }

    fn list_with_offset(&self, prefix: Option<&Path>, offset: &Path) -> BoxStream<'static, Result<ObjectMeta>> {
        let pages = self.list_pages(key_prefix(prefix), offset.to_string());
        let keys = |page: om::KeyList| {
            // Directory markers are not objects.
            let keys = page.keys.into_iter().filter(|info| !info.key.ends_with(b"/"));
            stream::iter(keys.map(|info| meta::from_key_info(&info)).collect::<Vec<_>>())
        };
        pages.map_ok(keys).try_flatten().boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        let prefix = key_prefix(prefix);
        let mut result =
            ListResult { common_prefixes: Vec::new(), objects: Vec::new(), extensions: Default::default() };
        let mut after = Bytes::new();
        loop {
            let page = self.list_page(prefix.clone(), "/", after).await?;
            for name in &page.common_prefixes {
                result.common_prefixes.push(Path::parse(String::from_utf8_lossy(name).trim_end_matches('/'))?);
            }
            for info in page.keys.iter().filter(|info| !info.key.ends_with(b"/")) {
                result.objects.push(meta::from_key_info(info)?);
            }
            if !page.truncated {
                return Ok(result);
            }
            after = page.last;
        }
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.copy_key(from, to, options.mode).await.map(drop)
    }

    /// Renames an object atomically. If the bucket is versioned or the target's directory does not exist, this copies
    /// the object instead and then deletes the generation that it copied.
    async fn rename_opts(&self, from: &Path, to: &Path, options: RenameOptions) -> Result<()> {
        let replace = options.target_mode == RenameTargetMode::Overwrite;
        let request = om::RenameKey {
            bucket: Some(self.address.clone()),
            from: from.as_ref().to_owned().into(),
            to: to.as_ref().to_owned().into(),
            replace,
            key_only: true,
            ..om::RenameKey::default()
        };
        match self.client.rename_key(&self.context(), request).await {
            Ok(_) => Ok(()),
            // Renaming a key to itself changes nothing, but the key must exist.
            Err(error) if error.code == ErrorCode::NotSupported && from == to => {
                self.open(from, &GetOptions { head: true, ..GetOptions::default() }).await.map(drop)
            }
            Err(error) if matches!(error.code, ErrorCode::DirectoryNotFound | ErrorCode::NotSupported) => {
                let mode = if replace { CopyMode::Overwrite } else { CopyMode::Create };
                let copied = self.copy_key(from, to, mode).await?;
                self.delete_generation(from, copied).await
            }
            Err(error) => Err(key_error(error, from)),
        }
    }
}

fn invalid_argument(text: String) -> object_store::Error {
    generic_error(ozone_common::Error::invalid(text))
}
