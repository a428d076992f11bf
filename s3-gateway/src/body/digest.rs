//! All hashes of a body, in one pass while it streams on.
//!
//! Small bodies are hashed where they are: handing them over would cost more. From [`INLINE_MAX`] on batches of [`BATCH`] bytes go
//! to threads that may block, one at a time and in order, while the next one gathers and the datanodes take what came before. So a
//! body holds at most two batches here, whatever its length.
//!
//! MD5 takes the longest, and each of its steps waits for the one before. So it runs apart from the SHAs, together with other bodies' on one
//! thread ([`Pool`]), once one of them can go on no more without it. CRCs take a hundredth of its time and are never handed over.

use bytes::Bytes;
use ozone_common::Error;
use ozone_md5::{Batch, Context, Pool};
use ozone_rpc::data::Payload;
use ring::digest;
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::RecvError;

use super::{Algorithm, Checksum, Hasher};

/// Bytes of a body that are hashed on the caller's thread: 0.1 ms of MD5.
const INLINE_MAX: usize = 64 << 10;
/// Bytes handed over at once.
const BATCH: usize = 1 << 20;

/// What is to be computed.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct Wanted {
    pub md5: bool,
    pub sha256: bool,
    /// The checksum that the client names.
    pub named: Option<Algorithm>,
    /// The checksum that is kept with the object; where it is the named one, it is computed once.
    pub kept: Option<Algorithm>,
}

/// What was computed over all bytes.
#[derive(Clone, Copy, Default, PartialEq, Debug)]
pub(crate) struct Digests {
    pub md5: Option<[u8; 16]>,
    pub sha256: Option<[u8; 32]>,
    /// As [`Wanted::named`].
    pub named: Option<Checksum>,
    /// As [`Wanted::kept`].
    pub kept: Option<Checksum>,
}

/// All hashes but MD5.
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

    /// Takes the next pieces on a thread that may block.
    fn update_apart(mut self, pieces: Vec<Bytes>) -> oneshot::Receiver<Self> {
        let (answer, answered) = oneshot::channel();
        tokio::task::spawn_blocking(move || {
            pieces.iter().for_each(|bytes| self.update(bytes));
            let _ = answer.send(self); // The body may be gone.
        });
        answered
    }
}

/// Hashes that are at hand, or `W` waits for them: a thread takes them on.
enum Part<T, W> {
    Here(T),
    Away(W),
    /// The thread died, or the end was asked for already.
    Lost,
}

impl<T, W: Future<Output = Result<T, RecvError>> + Unpin> Part<T, W> {
    /// Where they are at hand.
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

    /// Waits until they are at hand. cancel-safe.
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
    Error::internal("a body's hash was interrupted")
}

/// Computes the hashes of a body piece by piece.
pub(crate) struct Digester {
    wanted: Wanted,
    pool: Pool,
    /// `None` where nobody wants it.
    md5: Option<Part<Context, Batch>>,
    others: Part<Others, oneshot::Receiver<Others>>,
    /// Small pieces are copied together: a body may come byte by byte.
    batch: Payload,
    length: u64,
    /// Bytes are hashed as they come, so that none are held.
    is_inline: bool,
}

impl Digester {
    /// Of no bytes yet.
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

    /// Waits until [`Digester::push`] may be called: where a batch is full and the one before is not done.
    ///
    /// cancel-safe.
    ///
    /// # Errors
    /// `Internal` where a hashing thread died.
    pub async fn ready(&mut self) -> Result<(), Error> {
        if self.batch.len() >= BATCH {
            self.join().await?;
            self.hand_over();
        }
        Ok(())
    }

    /// Switches between hashing bytes as they come, which suits slow bodies, and hashing them in batches.
    ///
    /// cancel-safe.
    ///
    /// # Errors
    /// As [`Digester::ready`].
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

    /// Takes the next bytes.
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

    /// Hashes on this thread.
    fn update(&mut self, bytes: &[u8]) {
        if let Some(md5) = self.md5.as_mut().and_then(Part::here) {
            md5.update(bytes);
        }
        if let Some(others) = self.others.here() {
            others.update(bytes);
        }
    }

    /// Begins with the batch, where the one before is done.
    fn hand_over(&mut self) {
        if matches!(self.md5, Some(Part::Away(_))) || matches!(self.others, Part::Away(_)) {
            return;
        }
        let batch = std::mem::take(&mut self.batch).into_pieces();
        let Wanted { sha256, named, kept, .. } = self.wanted;
        // Another thread costs about as much as the CRCs of a batch: 0.02 ms.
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

    /// The hashes of all bytes. To be called once; cancel-safe until then.
    ///
    /// # Errors
    /// As [`Digester::ready`].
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

    /// Bytes so far.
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
                assert_eq!(digests.md5, Some(md5(&body)), "{length} bytes by {piece}");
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
                    return; // A client that went away.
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
