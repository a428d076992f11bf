//! Readers and writers that decrypt and encrypt objects if necessary, so that operations always see plaintext.

use std::collections::VecDeque;
use std::ops::Range;
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use ozone_client::proto::om::v1 as om;
use ozone_client::{CallContext, Written};
use ozone_common::{Error, ErrorCode};

use super::frame::{FRAME, FrameKey, Sealer, TAG, stored_length};
use super::keys::Lock;
use super::wrap::DataKey;
use crate::op::{ObjectReader, ObjectWriter};
use crate::response::Pieces;

/// A range of an object that is encrypted with one frame key: either the whole object or one of its parts.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Stretch {
    /// The plaintext length in bytes.
    length: u64,
    salt: Bytes,
}

/// Returns the separately encrypted parts of an object.
fn stretches(info: &om::KeyInfo, encryption: &om::Encryption) -> Vec<Stretch> {
    match info.parts.is_empty() {
        true => vec![Stretch { length: info.length, salt: encryption.salt.clone() }],
        false => info.parts.iter().map(|part| Stretch { length: part.length, salt: part.salt.clone() }).collect(),
    }
}

/// The frames that a range read needs, and the bytes of them that it returns.
#[derive(PartialEq, Eq, Debug)]
struct Plan {
    /// The remaining parts, starting with the part that contains the next byte.
    stretches: VecDeque<Stretch>,
    /// The number of the next frame within the first part.
    number: u64,
    /// The number of bytes to skip at the start of that frame.
    skip: usize,
    /// The number of plaintext bytes that remain to be returned.
    left: u64,
    /// The range of ciphertext that contains the frames.
    stored: Range<u64>,
}

impl Plan {
    /// Plans the read of a plaintext range, which must lie within the object.
    fn new(stretches: Vec<Stretch>, range: Range<u64>) -> Self {
        const STORED_FRAME: u64 = (FRAME + TAG) as u64;
        let frame_size = FRAME as u64;
        let mut stretches = VecDeque::from(stretches);
        // The offset of the current part in the plaintext and in the ciphertext.
        let (mut own, mut at) = (0, 0);
        while let Some(before) = stretches.pop_front_if(|stretch| own + stretch.length <= range.start) {
            own += before.length;
            at += stored_length(before.length);
        }
        let within = range.start - own;
        let number = within / frame_size;
        let start = at + number * STORED_FRAME;
        let mut end = start;
        for stretch in &stretches {
            if own >= range.end {
                break;
            }
            let last = (range.end - own).min(stretch.length);
            end = at + stored_length(stretch.length).min(last.div_ceil(frame_size) * STORED_FRAME);
            own += stretch.length;
            at += stored_length(stretch.length);
        }
        let skip = (within % frame_size) as usize;
        Self { stretches, number, skip, left: range.end - range.start, stored: start..end }
    }
}

/// Reads frames from `reader` and decrypts them.
pub(crate) struct Opened<R> {
    reader: R,
    data_key: DataKey,
    context: String,
    /// The frame key of the current part, derived on first use.
    key: Option<FrameKey>,
    plan: Plan,
    buffer: BytesMut,
    /// The current read-ahead limit. See [`ByteStream::set_window`].
    window: u64,
}

impl<R> Opened<R> {
    /// Decrypts the next frame and returns its requested bytes, or `None` if the frame is not fully buffered yet.
    fn open(&mut self) -> Result<Option<Bytes>, Error> {
        let plan = &mut self.plan;
        let Some(stretch) = plan.stretches.front() else {
            return Err(Error::internal("failed to read an encrypted object: the range extends past its last part"));
        };
        let rest = stretch.length.saturating_sub(plan.number * FRAME as u64);
        if rest == 0 {
            // An empty part has no frames.
            plan.stretches.pop_front();
            (self.key, plan.number) = (None, 0);
            return self.open();
        }
        let (length, last) = (rest.min(FRAME as u64) as usize, rest <= FRAME as u64);
        if self.buffer.len() < length + TAG {
            return Ok(None);
        }
        let key = self.key.get_or_insert_with(|| FrameKey::new(&self.data_key, &stretch.salt, &self.context));
        let bytes = key.open(plan.number, last, self.buffer.split_to(length + TAG))?;
        plan.number += 1;
        let bytes = bytes.slice(std::mem::take(&mut plan.skip)..);
        let bytes = bytes.slice(..bytes.len().min(usize::try_from(plan.left).unwrap_or(usize::MAX)));
        plan.left -= bytes.len() as u64;
        Ok(Some(bytes))
    }

    fn take(&mut self, fragment: Option<Bytes>) -> Result<(), Error> {
        let fragment = fragment
            .ok_or_else(|| Error::new(ErrorCode::Corrupt, "the encrypted object is truncated within a frame"))?;
        // Copy the fragment, because frames do not align with fragments and are decrypted in place.
        self.buffer.extend_from_slice(&fragment);
        Ok(())
    }
}

/// Reads a range of an object, and decrypts it if the object is encrypted.
pub(crate) enum Reading<R> {
    /// The object is not encrypted.
    Plain(R),
    /// The object is decrypted as it is read.
    Opened(Box<Opened<R>>),
}

impl<R> Reading<R> {
    /// Creates a reader for the plaintext `range` of an encrypted object. `reader` is called with the corresponding
    /// range of ciphertext.
    ///
    /// # Errors
    /// The error that `reader` returns.
    pub fn opened(
        info: &om::KeyInfo,
        lock: &Lock,
        range: Range<u64>,
        reader: impl FnOnce(Range<u64>) -> Result<R, Error>,
    ) -> Result<Self, Error> {
        let plan = Plan::new(stretches(info, &lock.encryption), range);
        let reader = reader(plan.stored.clone())?;
        let (data_key, context) = (lock.data_key.clone(), lock.encryption.context.clone());
        Ok(Self::Opened(Box::new(Opened {
            reader,
            data_key,
            context,
            key: None,
            plan,
            buffer: BytesMut::new(),
            window: 0,
        })))
    }
}

impl<R: ObjectReader> ObjectReader for Reading<R> {
    async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        match self {
            Self::Plain(reader) => reader.next().await,
            Self::Opened(opened) => {
                while opened.plan.left != 0 {
                    if let Some(bytes) = opened.open()? {
                        return Ok(Some(bytes));
                    }
                    let piece = opened.reader.next().await?;
                    opened.take(piece)?;
                }
                Ok(None)
            }
        }
    }
}

impl<R: ObjectReader> Pieces for Reading<R> {
    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Error>> {
        match self {
            Self::Plain(reader) => reader.poll_next(cx),
            Self::Opened(opened) => {
                while opened.plan.left != 0 {
                    if let Some(bytes) = opened.open()? {
                        return Poll::Ready(Ok(Some(bytes)));
                    }
                    let piece = ready!(opened.reader.poll_next(cx))?;
                    opened.take(piece)?;
                }
                Poll::Ready(Ok(None))
            }
        }
    }

    fn remaining(&self) -> u64 {
        match self {
            Self::Plain(reader) => reader.remaining(),
            Self::Opened(opened) => opened.plan.left,
        }
    }

    fn set_window(&mut self, bytes: u64) {
        match self {
            Self::Plain(reader) => reader.set_window(bytes),
            Self::Opened(opened) => {
                if std::mem::replace(&mut opened.window, bytes) > bytes {
                    // Copying the payload here frees the capacity that larger fragments left behind.
                    opened.buffer = BytesMut::from(&opened.buffer[..]);
                }
                opened.reader.set_window(bytes);
            }
        }
    }
}

/// Writes an object's data, and encrypts it if an encryptor is given.
pub(crate) struct Writing<W> {
    writer: W,
    sealer: Option<Sealer>,
}

impl<W: ObjectWriter> Writing<W> {
    /// Wraps `writer`. Without an encryptor, data passes through unchanged.
    pub fn new(writer: W, sealer: Option<Sealer>) -> Self {
        Self { writer, sealer }
    }

    /// Writes plaintext. See [`ObjectWriter::write`].
    ///
    /// # Errors
    /// An error from the underlying writer.
    pub async fn write(&mut self, mut bytes: Bytes) -> Result<(), Error> {
        let Some(sealer) = &mut self.sealer else { return self.writer.write(bytes).await };
        while let Some(frame) = sealer.take(&mut bytes) {
            self.writer.write(frame).await?;
        }
        Ok(())
    }

    /// Forwards to [`ObjectWriter::set_narrow`].
    ///
    /// # Errors
    /// An error from the underlying writer.
    pub async fn set_narrow(&mut self, is_narrow: bool) -> Result<(), Error> {
        self.writer.set_narrow(is_narrow).await
    }

    /// Writes the last frame and calls [`ObjectWriter::finish`]. The returned lengths are those of the ciphertext.
    ///
    /// # Errors
    /// An error from the underlying writer.
    pub async fn finish(mut self, ctx: &CallContext) -> Result<Written, Error> {
        if let Some(frame) = self.sealer.take().and_then(Sealer::finish) {
            self.writer.write(frame).await?;
        }
        self.writer.finish(ctx).await
    }
}

#[cfg(test)]
mod tests {
    use super::super::frame::SALT;
    use super::super::frame::tests::sealed;
    use super::*;
    use proptest::prelude::*;

    /// A reader that returns its bytes in fragments of the given size.
    struct Fake(Bytes, usize);

    impl ObjectReader for Fake {
        async fn next(&mut self) -> Result<Option<Bytes>, Error> {
            let piece = self.0.split_to(self.0.len().min(self.1));
            Ok(Some(piece).filter(|bytes| !bytes.is_empty()))
        }
    }

    impl Pieces for Fake {
        fn poll_next(&mut self, _: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Error>> {
            let piece = self.0.split_to(self.0.len().min(self.1));
            Poll::Ready(Ok(Some(piece).filter(|bytes| !bytes.is_empty())))
        }
        fn remaining(&self) -> u64 {
            self.0.len() as u64
        }
    }

    fn data_key() -> DataKey {
        DataKey::new(vec![7; 32])
    }

    /// Builds an object whose parts have the given lengths. Returns its plaintext, its OM metadata and its ciphertext.
    fn object(parts: &[usize]) -> (Vec<u8>, om::KeyInfo, Bytes) {
        let (mut bytes, mut infos, mut stored) = (Vec::new(), Vec::new(), Vec::new());
        for (at, length) in parts.iter().enumerate() {
            let part: Vec<u8> = (0..*length).map(|byte| (byte / 7 + at) as u8).collect();
            let salt = Bytes::from(vec![at as u8; SALT]);
            stored.extend(sealed(FrameKey::new(&data_key(), &salt, ""), &part, 50_000).concat());
            infos.push(om::PartInfo { length: *length as u64, salt, ..Default::default() });
            bytes.extend(part);
        }
        let info = om::KeyInfo { length: bytes.len() as u64, parts: infos, ..Default::default() };
        (bytes, info, stored.into())
    }

    fn read(info: &om::KeyInfo, stored: &Bytes, range: Range<u64>, piece: usize) -> Result<Vec<u8>, Error> {
        let fake = |range: Range<u64>| Ok(Fake(stored.slice(range.start as usize..range.end as usize), piece));
        let lock = Lock { data_key: data_key(), encryption: om::Encryption::default() };
        let mut reader = Reading::opened(info, &lock, range, fake)?;
        let mut out = Vec::new();
        tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(async {
            while let Some(bytes) = reader.next().await? {
                assert!(!bytes.is_empty());
                out.extend_from_slice(&bytes);
            }
            Ok(out)
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        /// For any part lengths, a range read returns the same bytes as that range of the plaintext.
        #[test]
        fn any_range_of_any_parts(
            parts in proptest::collection::vec(prop_oneof![Just(0), Just(FRAME), 1..3 * FRAME], 1..4),
            from in any::<prop::sample::Index>(),
            to in any::<prop::sample::Index>(),
            piece in 1000..200_000usize,
        ) {
            let (bytes, info, stored) = object(&parts);
            prop_assume!(!bytes.is_empty());
            let (a, b) = (from.index(bytes.len()), to.index(bytes.len()));
            let range = a.min(b)..a.max(b) + 1;
            let found = read(&info, &stored, range.start as u64..range.end as u64, piece).unwrap();
            prop_assert!(found == bytes[range]);
        }
    }

    #[test]
    fn only_the_frames_of_a_range_are_read() {
        let (_, info, stored) = object(&[3 * FRAME, 2 * FRAME + 1]);
        let frame = (FRAME + TAG) as u64;
        let plan = |range| Plan::new(stretches(&info, &om::Encryption::default()), range).stored;
        assert_eq!(plan(0..1), 0..frame);
        assert_eq!(plan(FRAME as u64..FRAME as u64 + 1), frame..2 * frame);
        assert_eq!(
            plan(3 * FRAME as u64 - 1..3 * FRAME as u64 + 1),
            2 * frame..4 * frame,
            "range across a part boundary"
        );
        assert_eq!(plan(0..5 * FRAME as u64 + 1), 0..stored.len() as u64);
    }

    #[test]
    fn what_is_cut_or_harmed_does_not_read() {
        let (bytes, info, stored) = object(&[2 * FRAME]);
        let whole = 0..bytes.len() as u64;
        assert!(read(&info, &stored, whole.clone(), 9999).unwrap() == bytes);
        let mut cut = info.clone();
        cut.parts[0].length = FRAME as u64;
        assert_eq!(
            read(&cut, &stored, 0..FRAME as u64, 9999).unwrap_err().code,
            ErrorCode::Corrupt,
            "the last frame is missing"
        );
        let mut harmed = stored.to_vec();
        harmed[FRAME + TAG] ^= 1;
        assert_eq!(read(&info, &harmed.into(), whole, 9999).unwrap_err().code, ErrorCode::Corrupt);
    }
}
