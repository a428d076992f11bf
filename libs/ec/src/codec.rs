//! Whole shards: parity of data, and any shards from any others.

use std::ops::{Deref, DerefMut};

use ozone_common::{Error, Result};

use crate::matrix::{Factors, factors};
use crate::{Code, Kernel};

/// A code, ready to compute. It costs about a microsecond to make.
///
/// All shards of a call are equally long: any length, beginning anywhere in memory. A call takes as long as it takes to read the shards
/// (25 µs for each MiB, at best), so callers on a thread that others wait for pass ranges of long ones.
#[derive(Clone, Debug)]
pub struct Codec {
    code: Code,
    kernel: Kernel,
    /// By data shard, those of the parity shards.
    parity: Vec<Factors>,
}

impl Codec {
    /// That of `code`, with the fastest kernel that this processor has.
    pub fn new(code: Code) -> Self {
        Self::with_kernel(code, Kernel::best())
    }
    /// The same with another kernel, for tests and measurements: all compute the same.
    pub fn with_kernel(code: Code, kernel: Kernel) -> Self {
        let shards: Vec<usize> = (0..code.shards()).collect();
        let (data, parity) = shards.split_at(code.data());
        Self { code, kernel, parity: factors(code, data, parity) }
    }
    /// What it computes.
    pub const fn code(&self) -> Code {
        self.code
    }

    /// Computes all parity shards from all data shards, each in the order of their indexes. What `parity` held is of no meaning.
    ///
    /// # Errors
    /// `InvalidArgument` where there are more or fewer shards than the code has, or one is not as long as the others. Then nothing was written.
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

    /// Computes `wanted` shards from `present` ones: pairs of an index (data from 0, then parity) and the shard, in any order.
    ///
    /// # Errors
    /// `InvalidArgument` where `present` are not exactly as many as the code has data shards, an index is not the code's or comes twice (a
    /// wanted shard that is present, too), or a shard is not as long as the others. Then nothing was written.
    pub fn reconstruct<P, W>(&self, present: &[(usize, P)], wanted: &mut [(usize, W)]) -> Result<()>
    where
        P: Deref<Target = [u8]>,
        W: DerefMut<Target = [u8]>,
    {
        self.check_count("present", present.len(), self.code.data())?;
        let (from, inputs): (Vec<usize>, Vec<&[u8]>) = present.iter().map(|(index, shard)| (*index, &**shard)).unzip();
        let (to, mut outputs): (Vec<usize>, Vec<&mut [u8]>) =
            wanted.iter_mut().map(|(index, shard)| (*index, &mut **shard)).unzip();
        self.check_shards(from.iter().chain(&to).copied(), &inputs, &outputs)?;
        self.kernel.combine(&factors(self.code, &from, &to), &inputs, &mut outputs, false);
        Ok(())
    }

    /// Computes parity for part of one data shard: on top of what `parity` holds, unless it is the first.
    pub(crate) fn add(&self, index: usize, data: &[u8], parity: &mut [&mut [u8]]) {
        self.kernel.combine(&self.parity[index..=index], &[data], parity, index > 0);
    }

    fn check_count(&self, which: &str, count: usize, expected: usize) -> Result<()> {
        if count != expected {
            return Err(Error::invalid(format!("{} needs {expected} {which} shards, not {count}", self.code)));
        }
        Ok(())
    }

    /// Checks the indexes of inputs and then outputs, and the lengths of both. After it `wanted` shards are at most as many as the code has
    /// of parity, for all others are present.
    fn check_shards(
        &self,
        indexes: impl Iterator<Item = usize>,
        inputs: &[&[u8]],
        outputs: &[&mut [u8]],
    ) -> Result<()> {
        let lengths = inputs.iter().map(|shard| shard.len()).chain(outputs.iter().map(|shard| shard.len()));
        let (mut seen, mut first) = (0_u32, None);
        for (index, length) in indexes.zip(lengths) {
            if index >= self.code.shards() {
                return Err(Error::invalid(format!("{} has no shard {index}: they are counted from 0", self.code)));
            }
            if seen >> index & 1 == 1 {
                return Err(Error::invalid(format!("shard {index} is named twice")));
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
