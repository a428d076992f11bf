//! Readers and writers that decrypt and encrypt objects if necessary, so that operations always see plaintext.

use std::ops::Range;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use ozone_client::proto::om::v1 as om;
use ozone_client::upload::Sink;
use ozone_client::{CallContext, Written, as_stored};
use ozone_common::Error;
use ozone_encryption::{FrameDecryptor, FrameEncryptor, segment};

use super::keys::EncryptionKey;
use crate::op::{ObjectReader, ObjectWriter};
use crate::response::ByteStream;

/// Reads a range of an object, and decrypts it if the object is encrypted.
pub(crate) enum PlaintextReader<R> {
    /// The object is not encrypted.
    Plain(R),
    /// The object is decrypted as it is read.
    Decrypting {
        reader: R,
        decryptor: Box<FrameDecryptor>,
        /// The current read-ahead limit. See [`ByteStream::set_window`].
        window: u64,
    },
}

impl<R> PlaintextReader<R> {
    /// Creates a reader for `range` of an object, which `key` decrypts if it is encrypted. `reader` is called with the
    /// lookup and the range of the stored bytes.
    ///
    /// # Errors
    /// The errors of `reader` and of [`FrameDecryptor::new`].
    pub fn new(
        found: &om::KeyFound,
        key: Option<&EncryptionKey>,
        range: Range<u64>,
        reader: impl FnOnce(&om::KeyFound, Range<u64>) -> Result<R, Error>,
    ) -> Result<Self, Error> {
        let Some(key) = key else { return reader(found, range).map(Self::Plain) };
        let mut segments = segment::list(found);
        segment::derive_keys(&mut segments, &range, &key.data_key, &key.encryption.context)?;
        let (decryptor, stored_range) = FrameDecryptor::new(&segments, &range)?;
        let reader = reader(&as_stored(found.clone()), stored_range)?;
        Ok(Self::Decrypting { reader, decryptor: Box::new(decryptor), window: 0 })
    }
}

impl<R: ObjectReader> ObjectReader for PlaintextReader<R> {
    async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        match self {
            Self::Plain(reader) => reader.next().await,
            Self::Decrypting { reader, decryptor, .. } => {
                while decryptor.remaining() != 0 {
                    if let Some(bytes) = decryptor.decrypt_next()? {
                        return Ok(Some(bytes));
                    }
                    let fragment = reader.next().await?;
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
            Self::Decrypting { reader, decryptor, .. } => {
                while decryptor.remaining() != 0 {
                    if let Some(bytes) = decryptor.decrypt_next()? {
                        return Poll::Ready(Ok(Some(bytes)));
                    }
                    decryptor.push(ready!(reader.poll_next(cx))?)?;
                }
                Poll::Ready(Ok(None))
            }
        }
    }

    fn remaining(&self) -> u64 {
        match self {
            Self::Plain(reader) => reader.remaining(),
            Self::Decrypting { decryptor, .. } => decryptor.remaining(),
        }
    }

    fn set_window(&mut self, bytes: u64) {
        match self {
            Self::Plain(reader) => reader.set_window(bytes),
            Self::Decrypting { reader, decryptor, window } => {
                if std::mem::replace(window, bytes) > bytes {
                    decryptor.shrink();
                }
                reader.set_window(bytes);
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

impl<W: ObjectWriter> Sink for EncryptingWriter<W> {
    async fn write(&mut self, mut bytes: Bytes) -> Result<(), Error> {
        let Some(encryptor) = &mut self.encryptor else { return self.writer.write(bytes).await };
        while let Some(frame) = encryptor.next_frame(&mut bytes) {
            self.writer.write(frame).await?;
        }
        Ok(())
    }

    async fn set_narrow(&mut self, is_narrow: bool) -> Result<(), Error> {
        self.writer.set_narrow(is_narrow).await
    }
}
