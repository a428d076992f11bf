//! Readers and writers that decrypt and encrypt objects if necessary, so that operations always see plaintext.

use std::collections::VecDeque;
use std::ops::Range;
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use ozone_client::proto::om::v1 as om;
use ozone_client::{CallContext, Written};
use ozone_common::{Error, ErrorCode};

use super::frame::{FRAME_LEN, FrameEncryptor, FrameKey, TAG_LEN, stored_length};
use super::keys::EncryptionKey;
use super::wrap::DataKey;
use crate::op::{ObjectReader, ObjectWriter};
use crate::response::ByteStream;

/// A range of an object that is encrypted with one frame key: either the whole object or one of its parts.
#[derive(Clone, PartialEq, Eq, Debug)]
struct EncryptedPart {
    /// The plaintext length in bytes.
    length: u64,
    salt: Bytes,
}

/// Returns the separately encrypted parts of an object.
fn encrypted_parts(info: &om::KeyInfo, encryption: &om::Encryption) -> Vec<EncryptedPart> {
    match info.parts.is_empty() {
        true => vec![EncryptedPart { length: info.length, salt: encryption.salt.clone() }],
        false => info.parts.iter().map(|part| EncryptedPart { length: part.length, salt: part.salt.clone() }).collect(),
    }
}

/// The frames that a range read needs, and the bytes of them that it returns.
#[derive(PartialEq, Eq, Debug)]
struct ReadPlan {
    /// The remaining parts, starting with the part that contains the next byte.
    parts: VecDeque<EncryptedPart>,
    /// The number of the next frame within the first part.
    frame_number: u64,
    /// The number of bytes to skip at the start of that frame.
    skip: usize,
    /// The number of plaintext bytes that remain to be returned.
    remaining: u64,
    /// The range of ciphertext that contains the frames.
    stored_range: Range<u64>,
}

impl ReadPlan {
    /// Plans the read of a plaintext range, which must lie within the object.
    fn new(parts: Vec<EncryptedPart>, range: Range<u64>) -> Self {
        const STORED_FRAME_LEN: u64 = (FRAME_LEN + TAG_LEN) as u64;
        let frame_size = FRAME_LEN as u64;
        let mut parts = VecDeque::from(parts);
        // The offset of the current part in the plaintext and in the ciphertext.
        let (mut plain_offset, mut stored_offset) = (0, 0);
        while let Some(skipped) = parts.pop_front_if(|part| plain_offset + part.length <= range.start) {
            plain_offset += skipped.length;
            stored_offset += stored_length(skipped.length);
        }
        let offset_in_part = range.start - plain_offset;
        let frame_number = offset_in_part / frame_size;
        let start = stored_offset + frame_number * STORED_FRAME_LEN;
        let mut end = start;
        for part in &parts {
            if plain_offset >= range.end {
                break;
            }
            let end_in_part = (range.end - plain_offset).min(part.length);
            end = stored_offset + stored_length(part.length).min(end_in_part.div_ceil(frame_size) * STORED_FRAME_LEN);
            plain_offset += part.length;
            stored_offset += stored_length(part.length);
        }
        let skip = (offset_in_part % frame_size) as usize;
        Self { parts, frame_number, skip, remaining: range.end - range.start, stored_range: start..end }
    }
}

/// Reads frames from `reader` and decrypts them.
pub(crate) struct FrameDecryptor<R> {
    reader: R,
    data_key: DataKey,
    context: String,
    /// The frame key of the current part, derived on first use.
    key: Option<FrameKey>,
    plan: ReadPlan,
    buffer: BytesMut,
    /// The current read-ahead limit. See [`ByteStream::set_window`].
    window: u64,
}

impl<R> FrameDecryptor<R> {
    /// Decrypts the next frame and returns its requested bytes, or `None` if the frame is not fully buffered yet.
    fn decrypt_next(&mut self) -> Result<Option<Bytes>, Error> {
        let plan = &mut self.plan;
        let Some(part) = plan.parts.front() else {
            return Err(Error::internal("failed to read an encrypted object: the range extends past its last part"));
        };
        let rest = part.length.saturating_sub(plan.frame_number * FRAME_LEN as u64);
        if rest == 0 {
            // An empty part has no frames.
            plan.parts.pop_front();
            (self.key, plan.frame_number) = (None, 0);
            return self.decrypt_next();
        }
        let (length, last) = (rest.min(FRAME_LEN as u64) as usize, rest <= FRAME_LEN as u64);
        if self.buffer.len() < length + TAG_LEN {
            return Ok(None);
        }
        let key = self.key.get_or_insert_with(|| FrameKey::new(&self.data_key, &part.salt, &self.context));
        let bytes = key.decrypt(plan.frame_number, last, self.buffer.split_to(length + TAG_LEN))?;
        plan.frame_number += 1;
        let bytes = bytes.slice(std::mem::take(&mut plan.skip)..);
        let bytes = bytes.slice(..bytes.len().min(usize::try_from(plan.remaining).unwrap_or(usize::MAX)));
        plan.remaining -= bytes.len() as u64;
        Ok(Some(bytes))
    }

    fn push(&mut self, fragment: Option<Bytes>) -> Result<(), Error> {
        let fragment = fragment
            .ok_or_else(|| Error::new(ErrorCode::Corrupt, "the encrypted object is truncated within a frame"))?;
        // Copy the fragment, because frames do not align with fragments and are decrypted in place.
        self.buffer.extend_from_slice(&fragment);
        Ok(())
    }
}

/// Reads a range of an object, and decrypts it if the object is encrypted.
pub(crate) enum PlaintextReader<R> {
    /// The object is not encrypted.
    Plain(R),
    /// The object is decrypted as it is read.
    Decrypting(Box<FrameDecryptor<R>>),
}

impl<R> PlaintextReader<R> {
    /// Creates a reader for the plaintext `range` of an encrypted object. `reader` is called with the corresponding
    /// range of ciphertext.
    ///
    /// # Errors
    /// The error that `reader` returns.
    pub fn decrypting(
        info: &om::KeyInfo,
        encryption_key: &EncryptionKey,
        range: Range<u64>,
        reader: impl FnOnce(Range<u64>) -> Result<R, Error>,
    ) -> Result<Self, Error> {
        let plan = ReadPlan::new(encrypted_parts(info, &encryption_key.encryption), range);
        let reader = reader(plan.stored_range.clone())?;
        let (data_key, context) = (encryption_key.data_key.clone(), encryption_key.encryption.context.clone());
        Ok(Self::Decrypting(Box::new(FrameDecryptor {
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

impl<R: ObjectReader> ObjectReader for PlaintextReader<R> {
    async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        match self {
            Self::Plain(reader) => reader.next().await,
            Self::Decrypting(decryptor) => {
                while decryptor.plan.remaining != 0 {
                    if let Some(bytes) = decryptor.decrypt_next()? {
                        return Ok(Some(bytes));
                    }
                    let fragment = decryptor.reader.next().await?;
                    decryptor.push(fragment)?;
                }
                Ok(None)
            }
        }
    }
}

impl<R: ObjectReader> ByteStream for PlaintextReader<R> {
    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Error>> {
        match self {
            Self::Plain(reader) => reader.poll_next(cx),
            Self::Decrypting(decryptor) => {
                while decryptor.plan.remaining != 0 {
                    if let Some(bytes) = decryptor.decrypt_next()? {
                        return Poll::Ready(Ok(Some(bytes)));
                    }
                    let fragment = ready!(decryptor.reader.poll_next(cx))?;
                    decryptor.push(fragment)?;
                }
                Poll::Ready(Ok(None))
            }
        }
    }

    fn remaining(&self) -> u64 {
        match self {
            Self::Plain(reader) => reader.remaining(),
            Self::Decrypting(decryptor) => decryptor.plan.remaining,
        }
    }

    fn set_window(&mut self, bytes: u64) {
        match self {
            Self::Plain(reader) => reader.set_window(bytes),
            Self::Decrypting(decryptor) => {
                if std::mem::replace(&mut decryptor.window, bytes) > bytes {
                    // Copying the payload here frees the capacity that larger fragments left behind.
                    decryptor.buffer = BytesMut::from(&decryptor.buffer[..]);
                }
                decryptor.reader.set_window(bytes);
            }
        }
    }
}

/// Writes an object's data, and encrypts it if an encryptor is given.
pub(crate) struct EncryptingWriter<W> {
    writer: W,
    encryptor: Option<FrameEncryptor>,
}

impl<W: ObjectWriter> EncryptingWriter<W> {
    /// Wraps `writer`. Without an encryptor, data passes through unchanged.
    pub fn new(writer: W, encryptor: Option<FrameEncryptor>) -> Self {
        Self { writer, encryptor }
    }

    /// Writes plaintext. See [`ObjectWriter::write`].
    ///
    /// # Errors
    /// An error from the underlying writer.
    pub async fn write(&mut self, mut bytes: Bytes) -> Result<(), Error> {
        let Some(encryptor) = &mut self.encryptor else { return self.writer.write(bytes).await };
        while let Some(frame) = encryptor.next_frame(&mut bytes) {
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
        if let Some(frame) = self.encryptor.take().and_then(FrameEncryptor::finish) {
            self.writer.write(frame).await?;
        }
        self.writer.finish(ctx).await
    }
}

#[cfg(test)]
mod tests {
    use super::super::frame::SALT_LEN;
    use super::super::frame::tests::encrypt_frames;
    use super::*;
    use proptest::prelude::*;

    /// A reader that returns its bytes in fragments of the given size.
    struct FakeReader(Bytes, usize);

    impl ObjectReader for FakeReader {
        async fn next(&mut self) -> Result<Option<Bytes>, Error> {
            let fragment = self.0.split_to(self.0.len().min(self.1));
            Ok(Some(fragment).filter(|bytes| !bytes.is_empty()))
        }
    }

    impl ByteStream for FakeReader {
        fn poll_next(&mut self, _: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Error>> {
            let fragment = self.0.split_to(self.0.len().min(self.1));
            Poll::Ready(Ok(Some(fragment).filter(|bytes| !bytes.is_empty())))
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
        for (index, length) in parts.iter().enumerate() {
            let part: Vec<u8> = (0..*length).map(|byte| (byte / 7 + index) as u8).collect();
            let salt = Bytes::from(vec![index as u8; SALT_LEN]);
            stored.extend(encrypt_frames(FrameKey::new(&data_key(), &salt, ""), &part, 50_000).concat());
            infos.push(om::PartInfo { length: *length as u64, salt, ..Default::default() });
            bytes.extend(part);
        }
        let info = om::KeyInfo { length: bytes.len() as u64, parts: infos, ..Default::default() };
        (bytes, info, stored.into())
    }

    fn read(info: &om::KeyInfo, stored: &Bytes, range: Range<u64>, fragment_size: usize) -> Result<Vec<u8>, Error> {
        let fake =
            |range: Range<u64>| Ok(FakeReader(stored.slice(range.start as usize..range.end as usize), fragment_size));
        let encryption_key = EncryptionKey { data_key: data_key(), encryption: om::Encryption::default() };
        let mut reader = PlaintextReader::decrypting(info, &encryption_key, range, fake)?;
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
        fn reads_any_range_of_any_parts(
            parts in proptest::collection::vec(prop_oneof![Just(0), Just(FRAME_LEN), 1..3 * FRAME_LEN], 1..4),
            from in any::<prop::sample::Index>(),
            to in any::<prop::sample::Index>(),
            fragment_size in 1000..200_000usize,
        ) {
            let (bytes, info, stored) = object(&parts);
            prop_assume!(!bytes.is_empty());
            let (a, b) = (from.index(bytes.len()), to.index(bytes.len()));
            let range = a.min(b)..a.max(b) + 1;
            let found = read(&info, &stored, range.start as u64..range.end as u64, fragment_size).unwrap();
            prop_assert!(found == bytes[range]);
        }
    }

    #[test]
    fn reads_only_the_frames_in_the_range() {
        let (_, info, stored) = object(&[3 * FRAME_LEN, 2 * FRAME_LEN + 1]);
        let frame = (FRAME_LEN + TAG_LEN) as u64;
        let plan = |range| ReadPlan::new(encrypted_parts(&info, &om::Encryption::default()), range).stored_range;
        assert_eq!(plan(0..1), 0..frame);
        assert_eq!(plan(FRAME_LEN as u64..FRAME_LEN as u64 + 1), frame..2 * frame);
        assert_eq!(
            plan(3 * FRAME_LEN as u64 - 1..3 * FRAME_LEN as u64 + 1),
            2 * frame..4 * frame,
            "range across a part boundary"
        );
        assert_eq!(plan(0..5 * FRAME_LEN as u64 + 1), 0..stored.len() as u64);
    }

    #[test]
    fn detects_truncation_and_corruption() {
        let (bytes, info, stored) = object(&[2 * FRAME_LEN]);
        let whole = 0..bytes.len() as u64;
        assert!(read(&info, &stored, whole.clone(), 9999).unwrap() == bytes);
        let mut truncated = info.clone();
        truncated.parts[0].length = FRAME_LEN as u64;
        assert_eq!(
            read(&truncated, &stored, 0..FRAME_LEN as u64, 9999).unwrap_err().code,
            ErrorCode::Corrupt,
            "the last frame is missing"
        );
        let mut corrupted = stored.to_vec();
        corrupted[FRAME_LEN + TAG_LEN] ^= 1;
        assert_eq!(read(&info, &corrupted.into(), whole, 9999).unwrap_err().code, ErrorCode::Corrupt);
    }
}
