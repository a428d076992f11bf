//! The payload of a frame, which follows its prefix and header.

use bytes::{Bytes, BytesMut};

/// Buffers smaller than this are merged with their neighbors, because an extra slice costs the kernel as much as
/// copying a few KiB.
const UNCOPIED_MIN: usize = 32 << 10;

/// A sequence of buffers that are sent one after another. Large buffers are never copied.
#[derive(Clone, Default, Debug)]
pub struct Payload {
    pieces: Vec<Bytes>,
    /// The merged small buffers that follow `buffers`.
    small: BytesMut,
    length: usize,
}

impl Payload {
    /// Appends bytes to the payload.
    pub fn push(&mut self, bytes: Bytes) {
        self.length += bytes.len();
        if bytes.len() < UNCOPIED_MIN {
            return self.small.extend_from_slice(&bytes);
        }
        self.close_small();
        self.pieces.push(bytes);
    }

    fn close_small(&mut self) {
        if !self.small.is_empty() {
            self.pieces.push(self.small.split().freeze());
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
        self.pieces.iter().map(|piece| &piece[..]).chain((!self.small.is_empty()).then_some(&self.small[..]))
    }

    /// Returns the buffers in order. None of them is empty.
    pub fn into_pieces(mut self) -> Vec<Bytes> {
        self.close_small();
        self.pieces
    }

    /// Returns the payload as one buffer, which requires a copy if it consists of several.
    pub fn into_bytes(self) -> Bytes {
        let length = self.length;
        let mut pieces = self.into_pieces();
        if pieces.len() == 1 {
            return pieces.pop().unwrap_or_default();
        }
        let mut whole = BytesMut::with_capacity(length);
        pieces.iter().for_each(|piece| whole.extend_from_slice(piece));
        whole.freeze()
    }
}

impl From<Bytes> for Payload {
    /// Wraps a single buffer without copying it.
    fn from(bytes: Bytes) -> Self {
        let length = bytes.len();
        Self { pieces: if length == 0 { Vec::new() } else { vec![bytes] }, small: BytesMut::new(), length }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn bytes_stay_in_order_and_pieces_are_few(sizes in vec(prop_oneof![0..3000_usize, 30_000..70_000_usize], 0..40)) {
            let mut payload = Payload::default();
            let mut whole = Vec::new();
            for (number, size) in sizes.iter().enumerate() {
                let piece = vec![number as u8; *size];
                whole.extend_from_slice(&piece);
                payload.push(piece.into());
            }
            prop_assert_eq!(payload.len(), whole.len());
            prop_assert_eq!(payload.slices().collect::<Vec<_>>().concat(), &whole[..]);
            let pieces = payload.clone().into_pieces();
            prop_assert!(pieces.len() <= 2 * (whole.len() / UNCOPIED_MIN) + 1);
            prop_assert!(pieces.iter().all(|piece| !piece.is_empty()));
            prop_assert_eq!(pieces.concat(), &whole[..]);
            prop_assert_eq!(payload.into_bytes(), whole);
        }
    }
}
