//! Encrypts data before it leaves the process (docs/internals/decisions/0008-encryption.md).
//!
//! Each [`KeyWriter`] writes one segment, with a salt and a key that the OM issued for it alone. A key moves into its
//! writer and is never copied, and a retry sends the same ciphertext again. No nonce is therefore used twice.

use bytes::Bytes;
use ozone_common::Error;
use ozone_common::checksum::{crc32c, crc32c_combine};
use ozone_encryption::{FrameEncryptor, FrameKey};
use ozone_proto::om::v1::{self as om, BucketInfo, Segment};

use super::{Hold, KeyWriter, Written};
use crate::client::Client;
use crate::context::CallContext;

/// Number of keys that the writer of an open file requests at a time. Each sync uses one.
const KEYS_PER_REQUEST: u32 = 16;

/// The relation between the bytes that a writer was given and those that it stored.
#[derive(Clone, Default)]
pub(super) enum Content {
    /// They are the same, and only the caller knows whether they are encrypted.
    #[default]
    Opaque,
    /// They are the same, and are not encrypted.
    Plaintext,
    /// The writer encrypted them. The segments have receipts but no keys, and none is empty. The last field is the
    /// CRC32C of their plaintext, if all of it passed through the writer.
    Encrypted(Box<om::Encryption>, Vec<Segment>, Option<u32>),
}

impl Content {
    /// Returns the encrypted segments, if any.
    pub fn segments(&self) -> &[Segment] {
        match self {
            Self::Encrypted(_, segments, _) => segments,
            Self::Opaque | Self::Plaintext => &[],
        }
    }

    /// Returns the encryption, if the writer encrypted the bytes.
    pub fn encryption(&self) -> Option<&om::Encryption> {
        if let Self::Encrypted(encryption, ..) = self { Some(encryption) } else { None }
    }

    /// Returns the CRC32C of the plaintext, if the writer encrypted it. The OM cannot derive it from the blocks.
    pub const fn plaintext_crc32c(&self) -> Option<u32> {
        if let Self::Encrypted(.., crc) = self { *crc } else { None }
    }

    /// Describes the content in the request that commits it.
    pub fn describe(&self, request: &mut om::CommitKey) {
        request.segments = self.segments().to_vec();
        request.is_plaintext = matches!(self, Self::Plaintext);
        if let Some(encryption) = self.encryption() {
            let meta = request.meta.get_or_insert_default();
            meta.encryption = Some(encryption.clone());
            if meta.checksum.is_none() {
                meta.checksum = self.plaintext_crc32c().map(om::Checksum::from_crc32c);
            }
        }
    }
}

/// The encryption state of a [`KeyWriter`].
pub(super) enum Cipher {
    /// Bytes are stored as they are.
    Off(Content),
    /// The key is requested before the first byte is stored.
    Pending(Box<om::IssueSegmentKeys>),
    Active(Box<ActiveSegment>),
}

/// A segment that is being encrypted.
pub(super) struct ActiveSegment {
    encryption: om::Encryption,
    /// Its length counts the plaintext so far.
    segment: Segment,
    plaintext_crc32c: u32,
    encryptor: FrameEncryptor,
}

impl Cipher {
    /// Returns the state for a new object in `bucket`.
    pub fn for_bucket(bucket: &BucketInfo) -> Self {
        match bucket.is_encrypted {
            true => Self::pending(bucket, None),
            false => Self::Off(Content::Plaintext),
        }
    }

    fn pending(bucket: &BucketInfo, encryption: Option<om::Encryption>) -> Self {
        let bucket = bucket.address.clone();
        Self::Pending(Box::new(om::IssueSegmentKeys { bucket, encryption, count: 1, ..Default::default() }))
    }

    /// Returns the state for a segment of a leased object. `encryption` is that of its earlier segments, if any.
    pub fn for_work(item: &om::WorkItem, encryption: Option<om::Encryption>) -> Self {
        let (bucket, work) = (item.bucket.clone(), item.id.clone());
        Self::Pending(Box::new(om::IssueSegmentKeys {
            bucket,
            lease: 0,
            encryption,
            count: 1,
            work,
            shared: Vec::new(),
        }))
    }

    /// Takes one of the OM's keys, unless the OM says that the data is not to be encrypted.
    fn take_key(keys: &mut om::SegmentKeys) -> Result<Self, Error> {
        let Some(encryption) = keys.encryption.clone() else { return Ok(Self::Off(Content::Plaintext)) };
        let mut segment = keys.segments.pop().ok_or_else(|| Error::internal("the OM issued no encryption key"))?;
        let encryptor = FrameEncryptor::new(FrameKey::from_bytes(&std::mem::take(&mut segment.key))?);
        Ok(Self::Active(Box::new(ActiveSegment { encryption, segment, plaintext_crc32c: 0, encryptor })))
    }

    /// Requests the key if it is still pending.
    pub async fn start(&mut self, client: &Client, ctx: &CallContext) -> Result<(), Error> {
        if let Self::Pending(request) = self {
            let mut keys = client.issue_segment_keys(ctx, (**request).clone()).await?;
            *self = Self::take_key(&mut keys)?;
        }
        Ok(())
    }

    /// Returns the number of bytes that were given to the encryptor, if there is one.
    pub fn plaintext_length(&self) -> Option<u64> {
        if let Self::Active(active) = self { Some(active.segment.length) } else { None }
    }

    /// Returns the CRC32C of the plaintext so far, if it is being encrypted.
    pub fn plaintext_crc32c(&self) -> Option<u32> {
        if let Self::Active(active) = self { Some(active.plaintext_crc32c) } else { None }
    }

    /// Adds `bytes` to the CRC32C of the plaintext. Call it once, before [`Cipher::next_stored`] consumes them.
    pub fn add_to_checksum(&mut self, bytes: &[u8]) {
        if let Self::Active(active) = self {
            active.plaintext_crc32c = crc32c_combine(active.plaintext_crc32c, crc32c(bytes), bytes.len() as u64);
        }
    }

    /// Consumes input from `bytes`. Returns the next bytes to store, or `None` once more input is needed.
    pub fn next_stored(&mut self, bytes: &mut Bytes) -> Result<Option<Bytes>, Error> {
        match self {
            Self::Off(_) => Ok((!bytes.is_empty()).then(|| std::mem::take(bytes))),
            Self::Pending(_) => Err(no_key()),
            Self::Active(active) => {
                let before = bytes.len();
                let frame = active.encryptor.next_frame(bytes);
                active.segment.length += (before - bytes.len()) as u64;
                Ok(frame)
            }
        }
    }

    /// Ends the segment. Returns the last bytes to store, and the description of all stored bytes.
    pub fn finish(self) -> Result<(Option<Bytes>, Content), Error> {
        match self {
            Self::Off(content) => Ok((None, content)),
            Self::Pending(_) => Err(no_key()),
            Self::Active(active) => {
                let ActiveSegment { encryption, segment, plaintext_crc32c, encryptor } = *active;
                let segments = if segment.length == 0 { Vec::new() } else { vec![segment] };
                Ok((encryptor.finish(), Content::Encrypted(Box::new(encryption), segments, Some(plaintext_crc32c))))
            }
        }
    }
}

fn no_key() -> Error {
    Error::internal("the writer has not received its encryption key")
}

/// Creates the writers of an open file, each with its own key if the file is encrypted.
pub(super) struct FileKeys {
    /// If this is set for a file that is not encrypted, the first request for keys clears it.
    is_encrypted: bool,
    lease: u64,
    unused: om::SegmentKeys,
}

impl FileKeys {
    pub fn new(lease: u64, is_encrypted: bool) -> Self {
        Self { is_encrypted, lease, unused: om::SegmentKeys::default() }
    }

    /// Returns whether the file is encrypted, as far as is known.
    pub const fn is_encrypted(&self) -> bool {
        self.is_encrypted
    }

    /// Creates the writer for the data of one sync.
    pub async fn writer(
        &mut self,
        client: &Client,
        ctx: &CallContext,
        bucket: &BucketInfo,
        size_hint: Option<u64>,
    ) -> Result<KeyWriter, Error> {
        if self.is_encrypted && self.unused.segments.is_empty() {
            let bucket = bucket.address.clone();
            let lease = self.lease;
            let request = om::IssueSegmentKeys { bucket, lease, count: KEYS_PER_REQUEST, ..Default::default() };
            self.unused = Box::pin(client.issue_segment_keys(ctx, request)).await?;
            self.is_encrypted = self.unused.encryption.is_some();
        }
        client.writer_with_cipher(ctx, bucket, size_hint, Cipher::take_key(&mut self.unused)?)
    }
}

impl Client {
    /// Like [`Client::writer`], but never encrypts. It is for callers that encrypt by themselves or copy stored bytes.
    ///
    /// # Errors
    /// The same as [`Client::writer`].
    pub fn stored_writer(
        &self,
        ctx: &CallContext,
        bucket: &BucketInfo,
        size_hint: Option<u64>,
    ) -> Result<KeyWriter, Error> {
        self.writer_with_cipher(ctx, bucket, size_hint, Cipher::Off(Content::Opaque))
    }

    /// Returns the encryption for a new object that is written in parts, or `None` if `bucket` has no default
    /// encryption. Put it into the object's metadata, and pass it to [`Client::part_writer`].
    ///
    /// # Errors
    /// The same as [`Client::issue_segment_keys`].
    pub async fn new_encryption(
        &self,
        ctx: &CallContext,
        bucket: &BucketInfo,
    ) -> Result<Option<om::Encryption>, Error> {
        if !bucket.is_encrypted {
            return Ok(None);
        }
        let request = om::IssueSegmentKeys { bucket: bucket.address.clone(), ..om::IssueSegmentKeys::default() };
        Ok(self.issue_segment_keys(ctx, request).await?.encryption)
    }

    /// Like [`Client::writer`], for one part of an object that has `encryption`. A part is never stored inline. Commit
    /// the result with [`Written::join`] or [`Written::into_part`].
    ///
    /// # Errors
    /// The same as [`Client::writer`].
    ///
    /// # Examples
    /// ```no_run
    /// # use ozone_client::{CallContext, Client, Written, proto::om::v1 as om};
    /// # use ozone_common::Error;
    /// # async fn example(client: &Client, ctx: &CallContext, bucket: om::BucketInfo) -> Result<(), Error> {
    /// let encryption = client.new_encryption(ctx, &bucket).await?;
    /// let mut parts = Vec::new();
    /// for text in ["first", "second"] {
    ///     let mut writer = client.part_writer(ctx, &bucket, encryption.as_ref(), None)?;
    ///     writer.write(text.into()).await?;
    ///     parts.push(writer.finish().await?);
    /// }
    /// let request = om::CommitKey { bucket: bucket.address, key: "both".into(), ..Default::default() };
    /// let (request, _hold) = Written::join(&parts)?.into_commit(request);
    /// client.commit_key(ctx, request).await?;
    /// # Ok(()) }
    /// ```
    pub fn part_writer(
        &self,
        ctx: &CallContext,
        bucket: &BucketInfo,
        encryption: Option<&om::Encryption>,
        size_hint: Option<u64>,
    ) -> Result<KeyWriter, Error> {
        let cipher = match encryption {
            Some(encryption) => Cipher::pending(bucket, Some(encryption.clone())),
            None => Cipher::Off(Content::Plaintext),
        };
        let mut writer = self.writer_with_cipher(ctx, bucket, size_hint, cipher)?;
        writer.use_blocks();
        Ok(writer)
    }
}

impl Written {
    /// Returns the number of stored bytes, which includes the overhead of encryption.
    pub(super) fn stored_length(&self) -> u64 {
        let overhead = |segment: &Segment| ozone_encryption::stored_length(segment.length) - segment.length;
        self.length + self.hold.content.segments().iter().map(overhead).sum::<u64>()
    }

    /// Concatenates the results of [`Client::part_writer`], so that they can be committed as one key.
    ///
    /// # Errors
    /// `InvalidArgument` if a part is inline, or if the parts do not have the same encryption.
    pub fn join<'a>(parts: impl IntoIterator<Item = &'a Self>) -> Result<Self, Error> {
        let mut joined = Self::default();
        for (index, part) in parts.into_iter().enumerate() {
            if part.inline.is_some() {
                return Err(Error::invalid("cannot join a part that is stored inline"));
            }
            let Hold { grants, content, shared } = part.hold.clone();
            if let Some(mut shared) = shared {
                shared.position += joined.blocks.len() as u32;
                if joined.hold.shared.replace(shared).is_some() {
                    return Err(Error::invalid("cannot join several parts that share blocks"));
                }
            }
            let has_shared = joined.hold.shared.is_some();
            match (&mut joined.hold.content, content) {
                (all, content) if index == 0 => *all = content,
                (Content::Encrypted(first, all, sum), Content::Encrypted(own, segments, crc)) if *first == own => {
                    all.extend(segments);
                    *sum = sum.zip(crc).map(|(sum, crc)| crc32c_combine(sum, crc, part.length));
                }
                (Content::Plaintext, Content::Plaintext) | (Content::Opaque, Content::Opaque) => {}
                // A gateway writes the ends of an unencrypted range with `Client::stored_writer`.
                (Content::Plaintext, Content::Opaque) | (Content::Opaque, Content::Plaintext) if has_shared => {}
                _ => return Err(Error::invalid("cannot join parts that do not have the same encryption")),
            }
            joined.hold.grants.extend(grants);
            joined.crc32c = crc32c_combine(joined.crc32c, part.crc32c, part.stored_length());
            joined.length += part.length;
            joined.blocks.extend(&part.blocks);
            joined.grants.extend(&part.grants);
        }
        joined.grants.sort_unstable();
        joined.grants.dedup();
        Ok(joined)
    }

    /// Like [`Written::into_commit`], for the result of one [`Client::part_writer`] and [`Client::commit_part`].
    pub fn into_part(self, request: om::CommitPart) -> (om::CommitPart, Hold) {
        let length = self.stored_length();
        let Self { length: plaintext_length, blocks, grants, mut hold, .. } = self;
        let request = om::CommitPart { shared: hold.shared.take(), ..request };
        let Segment { salt, receipt, .. } = hold.content.segments().first().cloned().unwrap_or_default();
        (om::CommitPart { length, blocks, grants, salt, receipt, overhead: length - plaintext_length, ..request }, hold)
    }
}
