//! Encodes and reconstructs whole shards.

use std::ops::{Deref, DerefMut};

use ozone_common::{Error, Result};

use crate::matrix::{Coefficients, coefficients};
use crate::{Code, Kernel};

/// An encoder and decoder for one erasure code. Creating one takes about a microsecond.
///
/// All shards passed to one call must have the same length, but may have any length and alignment. A call is bound by
/// memory bandwidth (at best 25 µs per MiB), so callers on a latency-sensitive thread should pass long shards in
/// ranges.
#[derive(Clone, Debug)]
pub struct Codec {
    code: Code,
    kernel: Kernel,
    /// The parity coefficients of each data shard.
    parity: Vec<Coefficients>,
}

impl Codec {
    /// Creates a codec for `code` with the fastest kernel that this processor supports.
    pub fn new(code: Code) -> Self {
        Self::with_kernel(code, Kernel::best())
    }
    /// Creates a codec with a specific kernel, for tests and benchmarks. All kernels produce the same output.
    pub fn with_kernel(code: Code, kernel: Kernel) -> Self {
        let shards: Vec<usize> = (0..code.shards()).collect();
        let (data, parity) = shards.split_at(code.data());
        Self { code, kernel, parity: coefficients(code, data, parity) }
    }
    /// Returns the erasure code that this codec implements.
    pub const fn code(&self) -> Code {
        self.code
    }

    /// Computes all parity shards from all data shards, and overwrites `parity` with them. Both slices are ordered by
    /// shard index.
    ///
    /// # Errors
    /// `InvalidArgument` if the number of shards does not match the code or the shards differ in length. Nothing is
    /// written in that case.
    pub fn encode<D, P>(&self, data: &[D], parity: &mut [P]) -> Result<()>
    where
        D: Deref<Target = [u8]>,
        P: DerefMut<Target = [u8]>,
    {
        self.check_count("data", data.len(), self.code.data())?;
        self.check_count("parity", parity.len(), self.code.parity())?;
        let inputs: Vec<&[u8]> = data.iter().map(D::deref).collect();
        let mut outputs: Vec<&mut [u8]> = parity.iter_mut().map(P::deref_mut).collect();
        self.check_shards(0.., &inputs, &outputs)?;
        self.kernel.combine(&self.parity, &inputs, &mut outputs, false);
        Ok(())
    }

    /// Reconstructs the `targets` shards from the `present` shards. Each element pairs a shard index with the shard's
    /// bytes, in any order. Data shards are numbered from 0, followed by the parity shards.
    ///
    /// # Errors
    /// `InvalidArgument` if the number of present shards differs from the code's number of data shards, an index is out
    /// of range or occurs twice across both slices, or the shards differ in length. Nothing is written in that case.
    pub fn reconstruct<P, W>(&self, present: &[(usize, P)], targets: &mut [(usize, W)]) -> Result<()>
    where
        P: Deref<Target = [u8]>,
        W: DerefMut<Target = [u8]>,
    {
        self.check_count("present", present.len(), self.code.data())?;
        let (input_indexes, inputs): (Vec<usize>, Vec<&[u8]>) =
            present.iter().map(|(index, shard)| (*index, &**shard)).unzip();
        let (output_indexes, mut outputs): (Vec<usize>, Vec<&mut [u8]>) =
            targets.iter_mut().map(|(index, shard)| (*index, &mut **shard)).unzip();
        self.check_shards(input_indexes.iter().chain(&output_indexes).copied(), &inputs, &outputs)?;
        self.kernel.combine(&coefficients(self.code, &input_indexes, &output_indexes), &inputs, &mut outputs, false);
        Ok(())
    }

    /// Adds a range of data shard `index` to the same range of the parity. Shard 0 overwrites the parity instead.
    pub(crate) fn accumulate(&self, index: usize, data: &[u8], parity: &mut [&mut [u8]]) {
        self.kernel.combine(&self.parity[index..=index], &[data], parity, index > 0);
    }

    fn check_count(&self, kind: &str, count: usize, expected: usize) -> Result<()> {
        if count != expected {
            return Err(Error::invalid(format!("{} needs {expected} {kind} shards, not {count}", self.code)));
        }
        Ok(())
    }

    /// Validates the indexes (inputs first, then outputs) and the lengths of all shards. Success implies that there are
    /// no more outputs than parity shards, because all other indexes belong to inputs.
    fn check_shards(
        &self,
        indexes: impl Iterator<Item = usize>,
        inputs: &[&[u8]],
        outputs: &[&mut [u8]],
    ) -> Result<()> {
        let lengths = inputs.iter().map(|shard| shard.len()).chain(outputs.iter().map(|shard| shard.len()));
        let mut seen = 0_u32;
        let mut first = None;
        for (index, length) in indexes.zip(lengths) {
            if index >= self.code.shards() {
                return Err(Error::invalid(format!("{} has no shard {index}: shard indexes start at 0", self.code)));
            }
            if seen >> index & 1 == 1 {
                return Err(Error::invalid(format!("shard {index} is specified twice")));
            }
            seen |= 1 << index;
            let (first, expected) = *first.get_or_insert((index, length));
            if length != expected {
                return Err(Error::invalid(format!(
                    "shard {index} has {length} bytes, but shard {first} has {expected}"
                )));
            }
        }
        Ok(())
    }
}
