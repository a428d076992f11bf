//! A bucket as an [`ObjectStore`]: for DataFusion, Arrow, Delta Lake and whatever else in Rust is written for that trait, without a gateway in between.
//!
//! ```no_run
//! # use std::sync::Arc;
//! # use ozone_client::{Client, Config, Identity};
//! # fn example() -> Result<(), ozone_common::Error> {
//! let config = Config::new(vec!["127.0.0.1:9862".into()], Identity::User("alice".into()));
//! let client = Client::connect(config, ozone_common::env::Env::system())?;
//! let store: Arc<dyn object_store::ObjectStore> = Arc::new(ozone_object_store::Bucket::new(client, "s3v", "warehouse"));
//! # drop(store);
//! # Ok(())
//! # }
//! ```
//! An ETag is a key's generation: it changes with each write. A multipart upload is written part by part and committed as one key, so parts may have any length.

mod error;
mod meta;
mod upload;

use std::fmt;
use std::ops::Range;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{
    CopyMode, CopyOptions, GetOptions, GetResult, GetResultPayload, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, PutMode, PutMultipartOptions, PutOptions, PutPayload, PutResult, RenameOptions, RenameTargetMode,
    Result,
};
use ozone_client::proto::om::v1::{self as om, BucketAddress};
use ozone_client::{CallContext, Client};
use ozone_common::ErrorCode;

use self::error::{at, in_store};
use self::upload::Upload;

/// Keys asked for, or deleted, at a time.
const PAGE: usize = 1000;
/// Bound of one step; a transfer may take longer.
const STEP: Duration = Duration::from_secs(60);

/// See the module.
#[derive(Clone)]
pub struct Bucket {
    client: Client,
    address: BucketAddress,
}

impl Bucket {
    /// The bucket of these names. Needs a tokio runtime, as the client does.
    pub fn new(client: Client, volume: impl Into<String>, bucket: impl Into<String>) -> Self {
        Self { client, address: BucketAddress { volume: volume.into(), bucket: bucket.into() } }
    }

    fn context(&self) -> CallContext {
        CallContext::new("object-store", None, STEP)
    }

    async fn info(&self) -> Result<om::BucketInfo> {
        let request = om::InfoBucket { address: Some(self.address.clone()) };
        self.client.info_bucket(&self.context(), request).await.map_err(in_store)
    }

    /// Writes bytes and makes them a key.
    async fn store(
        &self,
        location: &Path,
        length: u64,
        mut pieces: impl Stream<Item = Result<Bytes>> + Send + Unpin,
        meta: om::ObjectMeta,
        conditions: om::Conditions,
    ) -> Result<PutResult> {
        let writer = self.client.writer(&self.context(), &self.info().await?, Some(length));
        let mut writer = writer.map_err(in_store)?;
        while let Some(piece) = pieces.try_next().await? {
            writer.write(piece).await.map_err(|error| at(error, location))?;
        }
        writer.renew(&self.context());
        let written = writer.finish().await.map_err(|error| at(error, location))?;
        let commit = om::CommitKey { meta: Some(meta), conditions: Some(conditions), ..om::CommitKey::default() };
        let (commit, _hold) = written.into_commit(commit);
        self.commit(location, commit).await
    }

    async fn commit(&self, location: &Path, commit: om::CommitKey) -> Result<PutResult> {
        let commit =
            om::CommitKey { bucket: Some(self.address.clone()), key: location.as_ref().to_owned().into(), ..commit };
        let made = self.client.commit_key(&self.context(), commit).await.map_err(|error| at(error, location))?;
        Ok(PutResult { e_tag: Some(meta::e_tag(made.generation)), version: None, extensions: Default::default() })
    }

    /// Copies a key, and says which generation of it that was.
    async fn copy_key(&self, from: &Path, to: &Path, mode: CopyMode) -> Result<u64> {
        let Opened { meta, more, bytes, generation, .. } = self.open(from, &GetOptions::default()).await?;
        let conditions = match mode {
            CopyMode::Overwrite => om::Conditions::default(),
            CopyMode::Create => om::Conditions { if_absent: true, ..Default::default() },
        };
        let om::ObjectMeta { headers, user, tags, .. } = more;
        let more = om::ObjectMeta { headers, user, tags, ..om::ObjectMeta::default() };
        self.store(to, meta.size, bytes, more, conditions).await?;
        Ok(generation)
    }

    /// Deletes a key, unless it was changed or deleted since it was of this generation.
    async fn delete_generation(&self, location: &Path, generation: u64) -> Result<()> {
        let request = om::DeleteKey {
            bucket: Some(self.address.clone()),
            key: location.as_ref().to_owned().into(),
            conditions: Some(om::Conditions { if_generation: generation, ..Default::default() }),
            ..om::DeleteKey::default()
        };
        match self.client.delete_key(&self.context(), request).await {
            Err(error) if matches!(error.code, ErrorCode::KeyChanged | ErrorCode::KeyNotFound) => Ok(()),
            deleted => deleted.map(drop).map_err(|error| at(error, location)),
        }
    }

    /// Pages of keys that begin with `prefix`, behind `after`.
    fn pages(&self, prefix: String, after: String) -> BoxStream<'static, Result<om::KeyList>> {
        let this = self.clone();
        stream::try_unfold(Some(Bytes::from(after)), move |after| {
            let (this, prefix) = (this.clone(), prefix.clone());
            async move {
                let Some(start_after) = after else { return Ok(None) };
                let page = this.page(prefix, "", start_after).await?;
                let next = page.truncated.then(|| page.last.clone());
                Ok(Some((page, next)))
            }
        })
        .boxed()
    }

    async fn page(&self, prefix: String, delimiter: &'static str, start_after: Bytes) -> Result<om::KeyList> {
        let request = om::ListKeys {
            bucket: Some(self.address.clone()),
            prefix: prefix.into(),
            delimiter: delimiter.into(),
            start_after,
            limit: PAGE as u32,
            brief: false,
        };
        self.client.list_keys(&self.context(), request).await.map_err(in_store)
    }

    /// Looks a key up, and begins to read it.
    async fn open(&self, location: &Path, options: &GetOptions) -> Result<Opened> {
        let wrong = |error| at(error, location);
        // A key that is replaced before its first byte came is looked up anew.
        for attempt in 0.. {
            let request = om::LookupKey {
                bucket: Some(self.address.clone()),
                key: location.as_ref().to_owned().into(),
                want_data: !options.head,
                ..om::LookupKey::default()
            };
            let found = self.client.lookup_key(&self.context(), request).await.map_err(wrong)?;
            let info = found.info.clone().unwrap_or_default();
            let meta = meta::of_key(&info)?;
            options.check_preconditions(&meta)?;
            let range = match &options.range {
                Some(range) => range.as_range(meta.size).map_err(|error| in_store_text(error.to_string()))?,
                None => 0..meta.size,
            };
            let mut first = None;
            let mut rest = None;
            if !options.head && !range.is_empty() {
                let reader = self.client.reader(&self.context(), &self.address, &found, range.clone());
                let mut reader = reader.map_err(wrong)?;
                match reader.next().await {
                    Err(error) if error.code == ErrorCode::KeyChanged && attempt < 5 => continue,
                    Err(error) => return Err(wrong(error)),
                    Ok(bytes) => first = bytes,
                }
                rest = Some(reader);
            }
            let rest = stream::try_unfold(rest, |reader| async move {
                let Some(mut reader) = reader else { return Ok(None) };
                Ok(reader.next().await.map_err(in_store)?.map(|bytes| (bytes, Some(reader))))
            });
            let bytes = stream::iter(first.map(Ok)).chain(rest).boxed();
            return Ok(Opened { meta, generation: info.generation, more: info.meta.unwrap_or_default(), range, bytes });
        }
        unreachable!("the loop ends with an answer")
    }
}

/// A key that is being read.
struct Opened {
    meta: ObjectMeta,
    generation: u64,
    /// Headers, the user's metadata, tags.
    more: om::ObjectMeta,
    range: Range<u64>,
    bytes: BoxStream<'static, Result<Bytes>>,
}

/// What keys below a path begin with.
fn below(prefix: Option<&Path>) -> String {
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
        let meta = meta::to_object(&options.attributes, &options.tags)?;
        let (conditions, is_update) = match options.mode {
            PutMode::Overwrite => (om::Conditions::default(), false),
            PutMode::Create => (om::Conditions { if_absent: true, ..Default::default() }, false),
            PutMode::Update(version) => {
                (om::Conditions { if_generation: meta::generation(&version, location)?, ..Default::default() }, true)
            }
        };
        let length = payload.content_length() as u64;
        let pieces = stream::iter(payload).map(Ok);
        self.store(location, length, pieces, meta, conditions).await.map_err(|error| match error {
            // What was to be updated is gone: it is not the version that was named either.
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
        let meta = meta::to_object(&options.attributes, &options.tags)?;
        Ok(Box::new(Upload::new(self.clone(), self.info().await?, location.clone(), meta)))
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        let Opened { meta, more, range, bytes, .. } = self.open(location, &options).await?;
        let (payload, attributes) = (GetResultPayload::Stream(bytes), meta::attributes(&more));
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
                        return Err(at(error.clone(), &location));
                    }
                    match errors.next().filter(|error| error.code != 0) {
                        Some(error) => Err(at(
                            ozone_common::Error::new(ErrorCode::from_number(error.code), error.message),
                            &location,
                        )),
                        None => Ok(location),
                    }
                };
                stream::iter(locations.into_iter().map(outcome).collect::<Vec<_>>())
            }
        };
        locations.chunks(PAGE).then(delete).flatten().boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.list_with_offset(prefix, &Path::default())
    }

    fn list_with_offset(&self, prefix: Option<&Path>, offset: &Path) -> BoxStream<'static, Result<ObjectMeta>> {
        let pages = self.pages(below(prefix), offset.to_string());
        let keys = |page: om::KeyList| {
            // Markers of directories are no objects.
            let keys = page.keys.into_iter().filter(|info| !info.key.ends_with(b"/"));
            stream::iter(keys.map(|info| meta::of_key(&info)).collect::<Vec<_>>())
        };
        pages.map_ok(keys).try_flatten().boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        let prefix = below(prefix);
        let mut result =
            ListResult { common_prefixes: Vec::new(), objects: Vec::new(), extensions: Default::default() };
        let mut after = Bytes::new();
        loop {
            let page = self.page(prefix.clone(), "/", after).await?;
            for name in &page.common_prefixes {
                result.common_prefixes.push(Path::parse(String::from_utf8_lossy(name).trim_end_matches('/'))?);
            }
            for info in page.keys.iter().filter(|info| !info.key.ends_with(b"/")) {
                result.objects.push(meta::of_key(info)?);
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

    /// In one step, unless the bucket keeps versions or the target's directory is missing: then it copies, and deletes what it copied.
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
            // A key that is renamed to itself stays as it is; it only has to be there.
            Err(error) if error.code == ErrorCode::NotSupported && from == to => {
                self.open(from, &GetOptions { head: true, ..GetOptions::default() }).await.map(drop)
            }
            Err(error) if matches!(error.code, ErrorCode::DirectoryNotFound | ErrorCode::NotSupported) => {
                let mode = if replace { CopyMode::Overwrite } else { CopyMode::Create };
                let copied = self.copy_key(from, to, mode).await?;
                self.delete_generation(from, copied).await
            }
            Err(error) => Err(at(error, from)),
        }
    }
}

fn in_store_text(text: String) -> object_store::Error {
    in_store(ozone_common::Error::invalid(text))
}
