//! The payload of a frame, which follows its prefix and header.

use bytes::{Bytes, BytesMut};

/// Buffers smaller than this are merged with their neighbors, because an extra slice costs the kernel as much as
/// copying a few KiB.
const ZERO_COPY_MIN: usize = 32 << 10;

/// A sequence of buffers that are sent one after another. Large buffers are never copied.
#[derive(Clone, Default, Debug)]
pub struct Payload {
    buffers: Vec<Bytes>,
    /// The merged small buffers that follow `buffers`.
    small: BytesMut,
    length: usize,
}

impl Payload {
    /// Appends bytes to the payload.
    pub fn push(&mut self, bytes: Bytes) {
        self.length += bytes.len();
        if bytes.len() < ZERO_COPY_MIN {
            return self.small.extend_from_slice(&bytes);
        }
        self.flush_small();
        self.buffers.push(bytes);
    }

    fn flush_small(&mut self) {
        if !self.small.is_empty() {
            self.buffers.push(self.small.split().freeze());
        }
    }

    /// Returns the total length in bytes.
    pub fn len(&self) -> usize {
        self.length
    }

    /// Returns whether the payload is empty.
    pub fn is_empty(&self) -> bool {
        self.length == 0
    }

    /// Returns the payload's slices in order.
    pub fn slices(&self) -> impl Iterator<Item = &[u8]> {
        self.buffers.iter().map(|buffer| &buffer[..]).chain((!self.small.is_empty()).then_some(&self.small[..]))
    }

    /// Returns the buffers in order. None of them is empty.
    pub fn into_buffers(mut self) -> Vec<Bytes> {
        self.flush_small();
        self.buffers
    }

    /// Returns the payload as one buffer, which requires a copy if it consists of several.
    pub fn into_bytes(self) -> Bytes {
        let length = self.length;
        let mut buffers = self.into_buffers();
        if buffers.len() == 1 {
            return buffers.pop().unwrap_or_default();
        }
        let mut combined = BytesMut::with_capacity(length);
        buffers.iter().for_each(|buffer| combined.extend_from_slice(buffer));
        combined.freeze()
    }
}

impl From<Bytes> for Payload {
    /// Wraps a single buffer without copying it.
    fn from(bytes: Bytes) -> Self {
        let length = bytes.len();
        Self { buffers: if length == 0 { Vec::new() } else { vec![bytes] }, small: BytesMut::new(), length }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn preserves_order_and_merges_small_buffers(sizes in vec(prop_oneof![0..3000_usize, 30_000..70_000_usize], 0..40)) {
            let mut payload = Payload::default();
            let mut expected = Vec::new();
            for (number, size) in sizes.iter().enumerate() {
                let buffer = vec![number as u8; *size];
                expected.extend_from_slice(&buffer);
                payload.push(buffer.into());
            }
            prop_assert_eq!(payload.len(), expected.len());
            prop_assert_eq!(payload.slices().collect::<Vec<_>>().concat(), &expected[..]);
            let buffers = payload.clone().into_buffers();
            prop_assert!(buffers.len() <= 2 * (expected.len() / ZERO_COPY_MIN) + 1);
            prop_assert!(buffers.iter().all(|buffer| !buffer.is_empty()));
            prop_assert_eq!(buffers.concat(), &expected[..]);
            prop_assert_eq!(payload.into_bytes(), expected);
        }
    }
}
