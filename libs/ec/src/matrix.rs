//! Computes the coefficients that express one shard as a linear combination of others.
//!
//! Shards are numbered from 0, with the data shards first. In parity shard `p`, data shard `d` has the coefficient 1 /
//! (p ⊕ d). This is the Cauchy matrix that ISA-L's `gf_gen_cauchy1_matrix` and `RSUtil.genCauchyMatrix` in Hadoop and
//! Ozone generate. Every square submatrix of it is invertible, so any `k` shards can reconstruct the rest. For `xor`,
//! all coefficients are 1.

use std::array::from_fn;

use crate::Code;
use crate::field::{invert, multiply};

/// LIMIT: Maximum number of parity shards in a code.
pub(crate) const PARITY_MAX: usize = 4;
/// LIMIT: Maximum total number of shards in a code.
const SHARDS_MAX: usize = 14;

const _: () = {
    let mut i = 0;
    while i < Code::ALL.len() {
        assert!(Code::ALL[i].parity() <= PARITY_MAX);
        assert!(Code::ALL[i].shards() <= SHARDS_MAX);
        i += 1;
    }
};

/// The coefficients of one input shard for up to [`PARITY_MAX`] outputs. Unused entries are 0.
pub(crate) type Coefficients = [u8; PARITY_MAX];

/// Returns, for each `present` shard, its coefficients in the linear combinations that produce the `targets` shards.
///
/// `present` must contain as many shards as the code has data shards, and `targets` at most [`PARITY_MAX`]. No shard
/// may occur twice.
pub(crate) fn coefficients(code: Code, present: &[usize], targets: &[usize]) -> Vec<Coefficients> {
    // Gauss-Jordan elimination. Each row holds one shard's coefficients for all shards, and the rows start as those of
    // the data shards. Each step turns one row into the row of a present shard, which has the coefficient 1 for that
    // shard and 0 for the other present shards.
    let mut rows: Vec<[u8; SHARDS_MAX]> =
        (0..code.data()).map(|data| from_fn(|shard| coefficient(code, data, shard))).collect();
    for (step, shard) in present.iter().copied().enumerate() {
        let pivot = (step..rows.len()).find(|row| rows[*row][shard] != 0);
        rows.swap(step, pivot.expect("any `k` shards are linearly independent"));
        let inverse = invert(rows[step][shard]);
        let row = rows[step].map(|value| multiply(value, inverse));
        for other in rows.iter_mut().filter(|other| other[shard] != 0) {
            let scale = other[shard];
            *other = from_fn(|column| other[column] ^ multiply(row[column], scale));
        }
        rows[step] = row;
    }
    rows.iter().map(|row| from_fn(|output| targets.get(output).map_or(0, |shard| row[*shard]))).collect()
}

/// Returns the coefficient of data shard `data` in `shard`, which is an entry of the generator matrix.
fn coefficient(code: Code, data: usize, shard: usize) -> u8 {
    if shard < code.data() {
        return u8::from(shard == data);
    }
    match code {
        Code::Xor2_1 => 1,
        Code::Rs3_2 | Code::Rs6_3 | Code::Rs10_4 => invert((shard ^ data) as u8),
    }
}
