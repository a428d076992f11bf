//! Computes all hashes of a body in one streaming pass.
//!
//! Small bodies are hashed on the caller's thread, because offloading would cost more than hashing. Beyond
//! [`INLINE_MAX`] bytes, batches of [`BATCH_SIZE`] bytes go to blocking threads, one batch at a time and in order.
//! Meanwhile the next batch fills, and the datanodes write the earlier data. A body therefore holds at most two batches
//! here, regardless of its length.
//!
//! MD5 is the slowest hash, and each of its steps depends on the previous one. It therefore runs separately from the
//! SHAs: once a body has to wait for its MD5, a [`Pool`] thread hashes the batches of several bodies together. CRCs
//! take a hundredth of the time of MD5 and are never offloaded on their own.

use bytes::Bytes;
use ozone_common::Error;
use ozone_md5::{Batch, Context, Pool};
use ozone_rpc::data::Payload;
use ozone_s3::upload::DataDigests;
use ring::digest;
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::RecvError;

use super::{Algorithm, Checksum, Hasher};

/// Number of bytes at the start of a body that are hashed on the caller's thread. Their MD5 takes 0.1 ms.
const INLINE_MAX: usize = 64 << 10;
/// Number of bytes offloaded to a hashing thread at a time.
const BATCH_SIZE: usize = 1 << 20;

/// Selects the hashes to compute.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct DigestOptions {
    pub md5: bool,
    pub sha256: bool,
    /// The algorithm of the checksum that the client declares.
    pub declared: Option<Algorithm>,
    /// The algorithm of the checksum to store with the object. If it equals `declared`, the checksum is computed once.
    pub stored: Option<Algorithm>,
}

/// The hashes of a complete body.
#[derive(Clone, Copy, Default, PartialEq, Debug)]
pub(crate) struct Digests {
    pub md5: Option<[u8; 16]>,
    pub sha256: Option<[u8; 32]>,
    /// The checksum selected by [`DigestOptions::declared`].
    pub declared: Option<Checksum>,
    /// The checksum selected by [`DigestOptions::stored`].
    pub stored: Option<Checksum>,
}

impl Digests {
    /// Returns the digests to store with the data. Fails unless both were selected.
    pub fn to_store(self) -> Result<DataDigests, Error> {
        let both = self.md5.zip(self.stored).map(|(md5, checksum)| DataDigests { md5, checksum });
        both.ok_or_else(|| Error::internal("the data ended without an MD5 or checksum"))
    }
}

/// The state of all hashes except MD5.
struct Hashers {
    sha256: Option<digest::Context>,
    declared: Option<Hasher>,
    stored: Option<Hasher>,
}

impl Hashers {
    fn new(options: DigestOptions) -> Self {
        Self {
            sha256: options.sha256.then(|| digest::Context::new(&digest::SHA256)),
            declared: options.declared.map(Hasher::new),
            stored: options.stored.filter(|stored| options.declared != Some(*stored)).map(Hasher::new),
        }
    }

    fn update(&mut self, bytes: &[u8]) {
        if let Some(sha256) = &mut self.sha256 {
            sha256.update(bytes);
        }
        for hasher in [&mut self.declared, &mut self.stored].into_iter().flatten() {
            hasher.update(bytes);
        }
    }

    /// Hashes `fragments` on a blocking thread, and returns a receiver for the updated state.
    fn spawn_update(mut self, fragments: Vec<Bytes>) -> oneshot::Receiver<Self> {
        let (sender, receiver) = oneshot::channel();
        tokio::task::spawn_blocking(move || {
            fragments.iter().for_each(|bytes| self.update(bytes));
            let _ = sender.send(self); // The body may have been dropped.
        });
        receiver
    }
}

/// Hash state that is either available locally or in use by another thread, in which case the future `W` returns it.
enum HashState<T, W> {
    Local(T),
    Offloaded(W),
    /// The hashing thread died, or the final result was already taken.
    Lost,
}

impl<T, W: Future<Output = Result<T, RecvError>> + Unpin> HashState<T, W> {
    /// Returns the state if it is available locally.
    fn local_mut(&mut self) -> Option<&mut T> {
        match self {
            Self::Local(hashes) => Some(hashes),
            Self::Offloaded(_) | Self::Lost => None,
        }
    }

    fn offload(&mut self, spawn: impl FnOnce(T) -> W) {
        *self = match std::mem::replace(self, Self::Lost) {
            Self::Local(hashes) => Self::Offloaded(spawn(hashes)),
            other => other,
        };
    }

    /// Waits until the state is available locally. This method is cancel-safe.
    async fn join(&mut self) -> Result<(), Error> {
        if let Self::Offloaded(pending) = self {
            *self = pending.await.map_or(Self::Lost, Self::Local);
        }
        self.local_mut().map(|_| ()).ok_or_else(interrupted)
    }

    fn take(&mut self) -> Result<T, Error> {
        match std::mem::replace(self, Self::Lost) {
            Self::Local(hashes) => Ok(hashes),
            Self::Offloaded(_) | Self::Lost => Err(interrupted()),
        }
    }
}

fn interrupted() -> Error {
    Error::internal("failed to hash the body: the hashing task was interrupted")
}

/// Computes the hashes of a body incrementally.
pub(crate) struct Digester {
    options: DigestOptions,
    pool: Pool,
    /// `None` if MD5 was not requested.
    md5: Option<HashState<Context, Batch>>,
    hashers: HashState<Hashers, oneshot::Receiver<Hashers>>,
    /// Bytes that wait to be hashed. Small fragments are coalesced, because a body may arrive one byte at a time.
    batch: Payload,
    length: u64,
    /// Whether bytes are hashed immediately instead of being buffered.
    is_inline: bool,
}

impl Digester {
    /// Creates a digester that computes the hashes selected by `options`.
    pub fn new(options: DigestOptions, pool: Pool) -> Self {
        Self {
            options,
            pool,
            md5: options.md5.then(|| HashState::Local(Context::default())),
            hashers: HashState::Local(Hashers::new(options)),
            batch: Payload::default(),
            length: 0,
            is_inline: false,
        }
    }

    /// Waits until [`Digester::push`] may be called. This waits only if the current batch is full and the previous
    /// batch is still being hashed.
    ///
    /// This method is cancel-safe.
    ///
    /// # Errors
    /// `Internal` if a hashing thread died.
    pub async fn ready(&mut self) -> Result<(), Error> {
        if self.batch.len() >= BATCH_SIZE {
            self.join().await?;
            self.submit_batch();
        }
        Ok(())
    }

    /// Switches between hashing bytes immediately, which suits slow bodies, and hashing them in batches.
    ///
    /// This method is cancel-safe.
    ///
    /// # Errors
    /// The same as [`Digester::ready`].
    pub async fn set_inline(&mut self, is_inline: bool) -> Result<(), Error> {
        if is_inline && !self.is_inline {
            self.join().await?;
            if !self.batch.is_empty() {
                self.submit_batch();
                self.join().await?;
            }
        }
        self.is_inline = is_inline;
        Ok(())
    }

    /// Adds the next bytes of the body.
    pub fn push(&mut self, bytes: &Bytes) {
        self.length += bytes.len() as u64;
        if self.options == DigestOptions::default() {
            return;
        }
        if self.length <= INLINE_MAX as u64 || self.is_inline {
            return self.update(bytes);
        }
        self.batch.push(bytes.clone());
        if self.batch.len() >= BATCH_SIZE {
            self.submit_batch();
        }
    }

    /// Hashes `bytes` on the current thread.
    fn update(&mut self, bytes: &[u8]) {
        if let Some(md5) = self.md5.as_mut().and_then(HashState::local_mut) {
            md5.update(bytes);
        }
        if let Some(hashers) = self.hashers.local_mut() {
            hashers.update(bytes);
        }
    }

    /// Starts hashing the current batch, unless the previous batch is still in progress.
    fn submit_batch(&mut self) {
        if matches!(self.md5, Some(HashState::Offloaded(_))) || matches!(self.hashers, HashState::Offloaded(_)) {
            return;
        }
        let batch = std::mem::take(&mut self.batch).into_buffers();
        let DigestOptions { sha256, declared, stored, .. } = self.options;
        // Offloading costs about as much as computing the CRCs of a batch (0.02 ms), so only SHAs justify it.
        if sha256 || [declared, stored].into_iter().flatten().any(|algorithm| !algorithm.is_crc()) {
            self.hashers.offload(|hashers| hashers.spawn_update(batch.clone()));
        } else if let Some(hashers) = self.hashers.local_mut() {
            batch.iter().for_each(|bytes| hashers.update(bytes));
        }
        if let Some(md5) = &mut self.md5 {
            md5.offload(|context| self.pool.update(context, batch));
        }
    }

    async fn join(&mut self) -> Result<(), Error> {
        if let Some(md5) = &mut self.md5 {
            md5.join().await?;
        }
        self.hashers.join().await
    }

    /// Returns the hashes of the whole body. This method is cancel-safe, but must not be called again after it
    /// completes.
    ///
    /// # Errors
    /// The same as [`Digester::ready`].
    pub async fn finish(&mut self) -> Result<Digests, Error> {
        self.join().await?;
        if self.batch.len() > INLINE_MAX {
            self.submit_batch();
            self.join().await?;
        }
        for bytes in std::mem::take(&mut self.batch).into_buffers() {
            self.update(&bytes);
        }
        let md5 = self.md5.as_mut().map(HashState::take).transpose()?;
        let Hashers { sha256, declared, stored } = self.hashers.take()?;
        let declared = declared.map(Hasher::finish);
        let is_same_algorithm = self.options.stored.is_some() && self.options.stored == self.options.declared;
        Ok(Digests {
            md5: md5.map(Context::finish),
            sha256: sha256.and_then(|sha256| sha256.finish().as_ref().try_into().ok()),
            declared,
            stored: if is_same_algorithm { declared } else { stored.map(Hasher::finish) },
        })
    }

    /// Returns the number of bytes added so far.
    pub fn length(&self) -> u64 {
        self.length
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ozone_md5::md5;

    use super::*;

    #[tokio::test]
    async fn digests_do_not_depend_on_fragment_size() {
        let whole: Bytes = (0..3_500_000_u32).map(|i| ((i * 7) >> 3) as u8).collect();
        let options =
            DigestOptions { md5: true, sha256: true, declared: Some(Algorithm::Sha1), stored: Some(Algorithm::Crc32c) };
        for length in [0, 1, INLINE_MAX, INLINE_MAX + 1, BATCH_SIZE, BATCH_SIZE + 1, 3_500_000] {
            for fragment_size in [1000, INLINE_MAX, 1_200_000] {
                let mut digester = Digester::new(options, Pool::default());
                let body = whole.slice(..length);
                for offset in (0..length).step_by(fragment_size) {
                    digester.ready().await.unwrap();
                    digester.push(&body.slice(offset..length.min(offset + fragment_size)));
                    assert!(digester.batch.len() < 2 * BATCH_SIZE + fragment_size, "memory is bounded");
                }
                assert_eq!(digester.length(), length as u64);
                let digests = digester.finish().await.unwrap();
                assert_eq!(digests.md5, Some(md5(&body)), "{length} bytes in fragments of {fragment_size}");
                let sha256 = digest::digest(&digest::SHA256, &body);
                assert_eq!(digests.sha256.unwrap(), sha256.as_ref());
                let crc32c = ozone_common::checksum::crc32c(&body).to_be_bytes();
                assert_eq!(digests.stored.unwrap().value(), crc32c);
                let mut sha1 = Hasher::new(Algorithm::Sha1);
                sha1.update(&body);
                assert_eq!(digests.declared.unwrap(), sha1.finish());
            }
        }
    }

    #[tokio::test]
    async fn coalesces_single_byte_fragments() {
        let options = DigestOptions { md5: true, ..DigestOptions::default() };
        let mut digester = Digester::new(options, Pool::default());
        let byte = Bytes::from_static(b"x");
        for _ in 0..BATCH_SIZE {
            digester.push(&byte);
        }
        assert!(digester.batch.clone().into_buffers().len() <= 1);
        assert_eq!(digester.finish().await.unwrap().md5, Some(md5(&b"x".repeat(BATCH_SIZE))));
    }

    #[tokio::test]
    async fn shared_pool_tolerates_canceled_waits() {
        let pool = Pool::default();
        let bodies = (0..10_u8).map(|number| {
            let pool = pool.clone();
            tokio::spawn(async move {
                let fragment = Bytes::from(vec![number; BATCH_SIZE / 3]);
                let options = DigestOptions { md5: true, sha256: number % 2 == 0, ..DigestOptions::default() };
                let mut digester = Digester::new(options, pool);
                for _ in 0..10 {
                    while tokio::time::timeout(Duration::from_micros(100), digester.ready()).await.is_err() {}
                    digester.push(&fragment);
                }
                if number == 9 {
                    return; // Simulates a client that disconnects.
                }
                let digests = loop {
                    if let Ok(digests) = tokio::time::timeout(Duration::from_micros(100), digester.finish()).await {
                        break digests.unwrap();
                    }
                };
                assert_eq!(digests.md5, Some(md5(&fragment.repeat(10))));
            })
        });
        for body in bodies.collect::<Vec<_>>() {
            body.await.unwrap();
        }
    }

    #[tokio::test]
    async fn computes_only_requested_digests() {
        let mut digester = Digester::new(DigestOptions::default(), Pool::default());
        digester.push(&Bytes::from_static(&[0; 100]));
        assert_eq!(digester.finish().await.unwrap(), Digests::default());
        let same = DigestOptions {
            declared: Some(Algorithm::Crc32),
            stored: Some(Algorithm::Crc32),
            ..DigestOptions::default()
        };
        let mut digester = Digester::new(same, Pool::default());
        digester.push(&Bytes::from_static(b"123456789"));
        let digests = digester.finish().await.unwrap();
        assert_eq!(digests.declared, digests.stored);
        assert_eq!(digests.stored.unwrap().value(), [0xcb, 0xf4, 0x39, 0x26]);
    }
}
