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
use ring::digest;
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::RecvError;

use super::{Algorithm, Checksum, Hasher};

/// Number of bytes at the start of a body that are hashed on the caller's thread. Their MD5 takes 0.1 ms.
const INLINE_MAX: usize = 64 << 10;
/// Number of bytes offloaded to a hashing thread at a time.
const BATCH: usize = 1 << 20;

/// Selects the hashes to compute.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct Wanted {
    pub md5: bool,
    pub sha256: bool,
    /// The algorithm of the checksum that the client declares.
    pub named: Option<Algorithm>,
    /// The algorithm of the checksum to store with the object. If it equals `declared`, the checksum is computed once.
    pub kept: Option<Algorithm>,
}

/// The hashes of a complete body.
#[derive(Clone, Copy, Default, PartialEq, Debug)]
pub(crate) struct Digests {
    pub md5: Option<[u8; 16]>,
    pub sha256: Option<[u8; 32]>,
    /// The checksum selected by [`DigestOptions::declared`].
    pub named: Option<Checksum>,
    /// The checksum selected by [`DigestOptions::stored`].
    pub kept: Option<Checksum>,
}

/// The state of all hashes except MD5.
struct Others {
    sha256: Option<digest::Context>,
    named: Option<Hasher>,
    kept: Option<Hasher>,
}

impl Others {
    fn new(wanted: Wanted) -> Self {
        Self {
            sha256: wanted.sha256.then(|| digest::Context::new(&digest::SHA256)),
            named: wanted.named.map(Hasher::new),
            kept: wanted.kept.filter(|kept| wanted.named != Some(*kept)).map(Hasher::new),
        }
    }

    fn update(&mut self, bytes: &[u8]) {
        if let Some(sha256) = &mut self.sha256 {
            sha256.update(bytes);
        }
        for hasher in [&mut self.named, &mut self.kept].into_iter().flatten() {
            hasher.update(bytes);
        }
    }

    /// Hashes `fragments` on a blocking thread, and returns a receiver for the updated state.
    fn update_apart(mut self, pieces: Vec<Bytes>) -> oneshot::Receiver<Self> {
        let (answer, answered) = oneshot::channel();
        tokio::task::spawn_blocking(move || {
            pieces.iter().for_each(|bytes| self.update(bytes));
            let _ = answer.send(self); // The body may have been dropped.
        });
        answered
    }
}

/// Hash state that is either available locally or in use by another thread, in which case the future `W` returns it.
enum Part<T, W> {
    Here(T),
    Away(W),
    /// The hashing thread died, or the final result was already taken.
    Lost,
}

impl<T, W: Future<Output = Result<T, RecvError>> + Unpin> Part<T, W> {
    /// Returns the state if it is available locally.
    fn here(&mut self) -> Option<&mut T> {
        match self {
            Self::Here(hashes) => Some(hashes),
            Self::Away(_) | Self::Lost => None,
        }
    }

    fn hand_over(&mut self, to: impl FnOnce(T) -> W) {
        *self = match std::mem::replace(self, Self::Lost) {
            Self::Here(hashes) => Self::Away(to(hashes)),
            other => other,
        };
    }

    /// Waits until the state is available locally. This method is cancel-safe.
    async fn join(&mut self) -> Result<(), Error> {
        if let Self::Away(answered) = self {
            *self = answered.await.map_or(Self::Lost, Self::Here);
        }
        self.here().map(|_| ()).ok_or_else(interrupted)
    }

    fn end(&mut self) -> Result<T, Error> {
        match std::mem::replace(self, Self::Lost) {
            Self::Here(hashes) => Ok(hashes),
            Self::Away(_) | Self::Lost => Err(interrupted()),
        }
    }
}

fn interrupted() -> Error {
    Error::internal("failed to hash the body: the hashing task was interrupted")
}

/// Computes the hashes of a body incrementally.
pub(crate) struct Digester {
    wanted: Wanted,
    pool: Pool,
    /// `None` if MD5 was not requested.
    md5: Option<Part<Context, Batch>>,
    others: Part<Others, oneshot::Receiver<Others>>,
    /// Bytes that wait to be hashed. Small fragments are coalesced, because a body may arrive one byte at a time.
    batch: Payload,
    length: u64,
    /// Whether bytes are hashed immediately instead of being buffered.
    is_inline: bool,
}

impl Digester {
    /// Creates a digester that computes the hashes selected by `options`.
    pub fn new(wanted: Wanted, pool: Pool) -> Self {
        Self {
            wanted,
            pool,
            md5: wanted.md5.then(|| Part::Here(Context::default())),
            others: Part::Here(Others::new(wanted)),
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
        if self.batch.len() >= BATCH {
            self.join().await?;
            self.hand_over();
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
                self.hand_over();
                self.join().await?;
            }
        }
        self.is_inline = is_inline;
        Ok(())
    }

    /// Adds the next bytes of the body.
    pub fn push(&mut self, bytes: &Bytes) {
        self.length += bytes.len() as u64;
        if self.wanted == Wanted::default() {
            return;
        }
        if self.length <= INLINE_MAX as u64 || self.is_inline {
            return self.update(bytes);
        }
        self.batch.push(bytes.clone());
        if self.batch.len() >= BATCH {
            self.hand_over();
        }
    }

    /// Hashes `bytes` on the current thread.
    fn update(&mut self, bytes: &[u8]) {
        if let Some(md5) = self.md5.as_mut().and_then(Part::here) {
            md5.update(bytes);
        }
        if let Some(others) = self.others.here() {
            others.update(bytes);
        }
    }

    /// Starts hashing the current batch, unless the previous batch is still in progress.
    fn hand_over(&mut self) {
        if matches!(self.md5, Some(Part::Away(_))) || matches!(self.others, Part::Away(_)) {
            return;
        }
        let batch = std::mem::take(&mut self.batch).into_pieces();
        let Wanted { sha256, named, kept, .. } = self.wanted;
        // Offloading costs about as much as computing the CRCs of a batch (0.02 ms), so only SHAs justify it.
        if sha256 || [named, kept].into_iter().flatten().any(|algorithm| !algorithm.is_crc()) {
            self.others.hand_over(|others| others.update_apart(batch.clone()));
        } else if let Some(others) = self.others.here() {
            batch.iter().for_each(|bytes| others.update(bytes));
        }
        if let Some(md5) = &mut self.md5 {
            md5.hand_over(|context| self.pool.update(context, batch));
        }
    }

    async fn join(&mut self) -> Result<(), Error> {
        if let Some(md5) = &mut self.md5 {
            md5.join().await?;
        }
        self.others.join().await
    }

    /// Returns the hashes of the whole body. This method is cancel-safe, but must not be called again after it
    /// completes.
    ///
    /// # Errors
    /// The same as [`Digester::ready`].
    pub async fn finish(&mut self) -> Result<Digests, Error> {
        self.join().await?;
        if self.batch.len() > INLINE_MAX {
            self.hand_over();
            self.join().await?;
        }
        for bytes in std::mem::take(&mut self.batch).into_pieces() {
            self.update(&bytes);
        }
        let md5 = self.md5.as_mut().map(Part::end).transpose()?;
        let Others { sha256, named, kept } = self.others.end()?;
        let named = named.map(Hasher::finish);
        let same = self.wanted.kept.is_some() && self.wanted.kept == self.wanted.named;
        Ok(Digests {
            md5: md5.map(Context::finish),
            sha256: sha256.and_then(|sha256| sha256.finish().as_ref().try_into().ok()),
            named,
            kept: if same { named } else { kept.map(Hasher::finish) },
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
    async fn pieces_of_any_size_hash_as_the_whole() {
        let whole: Bytes = (0..3_500_000_u32).map(|i| ((i * 7) >> 3) as u8).collect();
        let wanted = Wanted { md5: true, sha256: true, named: Some(Algorithm::Sha1), kept: Some(Algorithm::Crc32c) };
        for length in [0, 1, INLINE_MAX, INLINE_MAX + 1, BATCH, BATCH + 1, 3_500_000] {
            for piece in [1000, INLINE_MAX, 1_200_000] {
                let mut digester = Digester::new(wanted, Pool::default());
                let body = whole.slice(..length);
                for at in (0..length).step_by(piece) {
                    digester.ready().await.unwrap();
                    digester.push(&body.slice(at..length.min(at + piece)));
                    assert!(digester.batch.len() < 2 * BATCH + piece, "memory is bounded");
                }
                assert_eq!(digester.length(), length as u64);
                let digests = digester.finish().await.unwrap();
                assert_eq!(digests.md5, Some(md5(&body)), "{length} bytes in fragments of {piece}");
                let sha256 = digest::digest(&digest::SHA256, &body);
                assert_eq!(digests.sha256.unwrap(), sha256.as_ref());
                let kept = ozone_common::checksum::crc32c(&body).to_be_bytes();
                assert_eq!(digests.kept.unwrap().value(), kept);
                let mut sha1 = Hasher::new(Algorithm::Sha1);
                sha1.update(&body);
                assert_eq!(digests.named.unwrap(), sha1.finish());
            }
        }
    }

    #[tokio::test]
    async fn a_body_that_comes_byte_by_byte_is_not_kept_so() {
        let wanted = Wanted { md5: true, ..Wanted::default() };
        let mut digester = Digester::new(wanted, Pool::default());
        let byte = Bytes::from_static(b"x");
        for _ in 0..BATCH {
            digester.push(&byte);
        }
        assert!(digester.batch.clone().into_pieces().len() <= 1);
        assert_eq!(digester.finish().await.unwrap().md5, Some(md5(&b"x".repeat(BATCH))));
    }

    #[tokio::test]
    async fn bodies_share_a_pool_and_waits_may_be_dropped() {
        let pool = Pool::default();
        let bodies = (0..10_u8).map(|number| {
            let pool = pool.clone();
            tokio::spawn(async move {
                let piece = Bytes::from(vec![number; BATCH / 3]);
                let wanted = Wanted { md5: true, sha256: number % 2 == 0, ..Wanted::default() };
                let mut digester = Digester::new(wanted, pool);
                for _ in 0..10 {
                    while tokio::time::timeout(Duration::from_micros(100), digester.ready()).await.is_err() {}
                    digester.push(&piece);
                }
                if number == 9 {
                    return; // Simulates a client that disconnects.
                }
                let digests = loop {
                    if let Ok(digests) = tokio::time::timeout(Duration::from_micros(100), digester.finish()).await {
                        break digests.unwrap();
                    }
                };
                assert_eq!(digests.md5, Some(md5(&piece.repeat(10))));
            })
        });
        for body in bodies.collect::<Vec<_>>() {
            body.await.unwrap();
        }
    }

    #[tokio::test]
    async fn what_nobody_wants_is_not_computed() {
        let mut digester = Digester::new(Wanted::default(), Pool::default());
        digester.push(&Bytes::from_static(&[0; 100]));
        assert_eq!(digester.finish().await.unwrap(), Digests::default());
        let same = Wanted { named: Some(Algorithm::Crc32), kept: Some(Algorithm::Crc32), ..Wanted::default() };
        let mut digester = Digester::new(same, Pool::default());
        digester.push(&Bytes::from_static(b"123456789"));
        let digests = digester.finish().await.unwrap();
        assert_eq!(digests.named, digests.kept);
        assert_eq!(digests.kept.unwrap().value(), [0xcb, 0xf4, 0x39, 0x26]);
    }
}
