//! Computes the parity of a stripe incrementally, without buffering its data.
//!
//! A key's bytes fill the cells of a stripe in order, and a writer sends them as they arrive. Only the parity has to
//! wait for the end of the stripe, so [`Stripe`] keeps only the parity and adds each chunk of data to it. This makes
//! one pass over the parity per data cell, and uses two to four times the CPU of [`Codec::encode`]. A caller that
//! already has the whole stripe in memory should use that function instead.
//!
//! The API accepts a sequence of bytes, not shards by index, to rule out two mistakes. A shard that is added twice
//! would cancel out, and a shard that is added to nonzero memory would corrupt the parity. Neither would be noticed
//! until a disk is lost.

use ozone_common::buffers::{Buffer, PAYLOADS};
use ozone_common::{Error, Result};

use crate::{Codec, Scheme};

/// The running parity of a stripe that is being written.
pub struct Stripe {
    codec: Codec,
    cell_size: usize,
    /// Number of data bytes written so far.
    written: usize,
    /// The parity cells, computed as if zeros followed the written data. They are valid only up to the written length
    /// of the first data cell. No other data cell is longer, because each starts only when the previous one is full.
    parity: Vec<Buffer>,
}

impl Stripe {
    /// Creates an empty stripe.
    pub fn new(scheme: Scheme) -> Self {
        Self::with_cells(Codec::new(scheme.code()), scheme.cell_size())
    }

    fn with_cells(codec: Codec, cell_size: usize) -> Self {
        Self { codec, cell_size, written: 0, parity: Vec::new() }
    }

    /// Allocates the parity cells on first use, so that a writer that waits between two stripes holds none.
    fn allocate(&mut self) {
        self.parity.resize_with(self.codec.code().parity(), || PAYLOADS.take(self.cell_size));
    }

    /// Adds the next bytes of the stripe. They may cover part of a cell or several cells.
    ///
    /// # Errors
    /// `InvalidArgument` if the bytes exceed the remaining space in the stripe. No bytes are added in that case.
    pub fn write(&mut self, mut bytes: &[u8]) -> Result<()> {
        let remaining = self.cell_size * self.codec.code().data() - self.written;
        if bytes.len() > remaining {
            return Err(Error::invalid(format!(
                "cannot write {} bytes to a stripe with {remaining} bytes left",
                bytes.len()
            )));
        }
        self.allocate();
        while !bytes.is_empty() {
            let cell = self.written / self.cell_size;
            let offset = self.written % self.cell_size;
            let (chunk, rest) = bytes.split_at(bytes.len().min(self.cell_size - offset));
            let mut parity: Vec<&mut [u8]> =
                self.parity.iter_mut().map(|parity| &mut parity[offset..][..chunk.len()]).collect();
            self.codec.accumulate(cell, chunk, &mut parity);
            self.written += chunk.len();
            bytes = rest;
        }
        Ok(())
    }

    /// Returns the parity cells. As in Ozone, they are as long as the first data cell, and shorter data cells count as
    /// padded with zeros. Callers must pass the same padding to [`Codec::reconstruct`].
    pub fn finish(mut self) -> Vec<Buffer> {
        self.allocate();
        if self.written >= self.cell_size {
            return self.parity;
        }
        // This copies the parity, but only the last stripe of a key is this short, and the copy frees the larger
        // buffers.
        let shrink = |parity: Buffer| {
            let mut short = PAYLOADS.take(self.written);
            short.copy_from_slice(&parity[..self.written]);
            short
        };
        self.parity.into_iter().map(shrink).collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::Code;

    proptest! {
        #[test]
        fn matches_the_parity_of_zero_padded_cells(
            code in proptest::sample::select(&Code::ALL[..]),
            cell_size in 1..200_usize,
            part in 0..=1000_usize,
            pieces in vec(0..500_usize, 0..20),
        ) {
            let codec = Codec::new(code);
            let bytes: Vec<u8> = (0..cell_size * code.data() * part / 1000).map(|at| (at * 37 / 4) as u8).collect();
            let mut stripe = Stripe::with_cells(codec.clone(), cell_size);
            let mut rest = &bytes[..];
            for piece in pieces.into_iter().chain([usize::MAX]) {
                let (piece, after) = rest.split_at(piece.min(rest.len()));
                stripe.write(piece).unwrap();
                rest = after;
            }
            let remaining = cell_size * code.data() - bytes.len();
            prop_assert!(stripe.write(&vec![7; remaining + 1]).is_err());

            let length = bytes.len().min(cell_size);
            let mut cells = vec![vec![0; length]; code.data()];
            for (cell, bytes) in cells.iter_mut().zip(bytes.chunks(cell_size)) {
                cell[..bytes.len()].copy_from_slice(bytes);
            }
            let mut expected = vec![vec![0; length]; code.parity()];
            codec.encode(&cells, &mut expected).unwrap();
            let parity: Vec<Vec<u8>> = stripe.finish().iter().map(|parity| parity.to_vec()).collect();
            prop_assert_eq!(parity, expected);
        }
    }

    /// Small cells get fresh, zeroed memory, so this test uses full-size cells, which reuse pooled buffers.
    #[test]
    fn reused_buffers_do_not_affect_the_parity() {
        let scheme: Scheme = "rs-3-2-512k".parse().unwrap();
        let cell: Vec<u8> = (0..scheme.cell_size()).map(|offset| (offset % 251) as u8).collect();
        let mut expected = vec![vec![0; cell.len()]; 2];
        Codec::new(scheme.code()).encode(&[&cell[..]; 3], &mut expected).unwrap();
        for _ in 0..2 {
            let mut stripe = Stripe::new(scheme);
            stripe.write(&cell.repeat(3)).unwrap();
            let error = stripe.write(&[7]).unwrap_err();
            assert_eq!(error.to_string(), "INVALID_ARGUMENT: cannot write 1 bytes to a stripe with 0 bytes left");
            assert!(stripe.finish().iter().zip(&expected).all(|(parity, expected)| **parity == expected[..]));
        }
    }
}
