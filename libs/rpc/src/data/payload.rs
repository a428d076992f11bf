//! What a frame carries besides its head.

use bytes::{Bytes, BytesMut};

/// Pieces of less than this are copied together with their neighbours, so that there are few: a slice more costs the kernel as much as a
/// copy of some KiB.
const UNCOPIED_MIN: usize = 32 << 10;

/// Bytes in pieces, which go out one after another. Large ones are never copied.
#[derive(Clone, Default, Debug)]
pub struct Payload {
    pieces: Vec<Bytes>,
    /// Small pieces behind the others.
    small: BytesMut,
    length: usize,
}

impl Payload {
    /// Adds bytes at the end.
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

    /// Bytes of all pieces.
    pub fn len(&self) -> usize {
        self.length
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.length == 0
    }

    /// The bytes in order.
    pub fn slices(&self) -> impl Iterator<Item = &[u8]> {
        self.pieces.iter().map(|piece| &piece[..]).chain((!self.small.is_empty()).then_some(&self.small[..]))
    }

    /// The pieces in order, none of them empty.
    pub fn into_pieces(mut self) -> Vec<Bytes> {
        self.close_small();
        self.pieces
    }

    /// All bytes in one piece; copied where there are several.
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
    /// One piece, uncopied.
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
