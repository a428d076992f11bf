//! Parity of a stripe whose data is not held.
//!
//! A key's bytes fill the cells of a stripe one after the other, and a writer sends them off as they come. Only parity must wait for the last
//! of them. So this keeps parity alone, and adds each piece of data to it. That goes over all parity once for each cell and takes two to four
//! times the CPU of [`Codec::encode`]: who has the whole stripe in memory anyway encodes that.
//!
//! It takes bytes in their order, not shards by index. A shard added twice would take itself out again, and one added to memory that is not
//! zero would spoil the parity, and nobody would see either before a disk is lost. With bytes there is no such call to make.

use ozone_common::buffers::{Buffer, PAYLOADS};
use ozone_common::{Error, Result};

use crate::{Codec, Scheme};

/// The parity of what was written of a stripe so far.
pub struct Stripe {
    codec: Codec,
    cell_size: usize,
    /// Bytes so far.
    written: usize,
    /// The parity cells, as if zeros followed what was written. Only as far as the first data cell is written do they mean anything; the
    /// others never reach further, for each begins when the one before is full.
    parity: Vec<Buffer>,
}

impl Stripe {
    /// One that begins.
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

    /// Takes the next bytes of the stripe, as many as there are: part of a cell, or several.
    ///
    /// # Errors
    /// `InvalidArgument` where they are more than the stripe has room for. Then none was taken.
    pub fn write(&mut self, mut bytes: &[u8]) -> Result<()> {
        let room = self.cell_size * self.codec.code().data() - self.written;
        if bytes.len() > room {
            return Err(Error::invalid(format!("a stripe with room for {room} bytes was given {}", bytes.len())));
        }
        self.allocate();
        while !bytes.is_empty() {
            let (cell, at) = (self.written / self.cell_size, self.written % self.cell_size);
            let (piece, rest) = bytes.split_at(bytes.len().min(self.cell_size - at));
            let mut parity: Vec<&mut [u8]> =
                self.parity.iter_mut().map(|parity| &mut parity[at..][..piece.len()]).collect();
            self.codec.add(cell, piece, &mut parity);
            self.written += piece.len();
            bytes = rest;
        }
        Ok(())
    }

    /// The parity cells. As in Ozone, they are as long as the first data cell, and shorter data cells count as if zeros followed: so they must
    /// be given to [`Codec::reconstruct`] too.
    pub fn finish(mut self) -> Vec<Buffer> {
        self.allocate();
        if self.written >= self.cell_size {
            return self.parity;
        }
        // A copy of payload, but only a key's last stripe is so short, and the larger buffers are free again.
        let cut = |parity: Buffer| {
            let mut short = PAYLOADS.take(self.written);
            short.copy_from_slice(&parity[..self.written]);
            short
        };
        self.parity.into_iter().map(cut).collect()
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
        fn parity_is_that_of_the_cells_with_zeros_after_them(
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
            let room = cell_size * code.data() - bytes.len();
            prop_assert!(stripe.write(&vec![7; room + 1]).is_err());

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

    /// Small cells get new memory, which is zero; those of real size get what others used before.
    #[test]
    fn memory_that_was_used_before_changes_nothing() {
        let scheme: Scheme = "rs-3-2-512k".parse().unwrap();
        let cell: Vec<u8> = (0..scheme.cell_size()).map(|at| (at % 251) as u8).collect();
        let mut expected = vec![vec![0; cell.len()]; 2];
        Codec::new(scheme.code()).encode(&[&cell[..]; 3], &mut expected).unwrap();
        for _ in 0..2 {
            let mut stripe = Stripe::new(scheme);
            stripe.write(&cell.repeat(3)).unwrap();
            let error = stripe.write(&[7]).unwrap_err();
            assert_eq!(error.to_string(), "INVALID_ARGUMENT: a stripe with room for 0 bytes was given 1");
            assert!(stripe.finish().iter().zip(&expected).all(|(parity, expected)| **parity == expected[..]));
        }
    }
}
