//! By what to multiply shards so that their sum is another shard.
//!
//! Parity shard `p` holds data shard `d` times 1 / (p ⊕ d), where shards are counted from 0 and data comes first: a Cauchy matrix, as
//! ISA-L's `gf_gen_cauchy1_matrix` and `RSUtil.genCauchyMatrix` of Hadoop and Ozone make it. All its square parts can be inverted, and
//! that is why any `k` shards give back the others. For `xor` all factors are 1.

use std::array::from_fn;

use crate::Code;
use crate::field::{invert, multiply};

/// LIMIT: parity shards of a code.
pub(crate) const PARITY_MAX: usize = 4;
/// LIMIT: shards of a code.
const SHARDS_MAX: usize = 14;

const _: () = {
    let mut i = 0;
    while i < Code::ALL.len() {
        assert!(Code::ALL[i].parity() <= PARITY_MAX);
        assert!(Code::ALL[i].shards() <= SHARDS_MAX);
        i += 1;
    }
};

/// By what one shard is multiplied for each of up to [`PARITY_MAX`] sums; those past the last are 0.
pub(crate) type Factors = [u8; PARITY_MAX];

/// The factors of each of the `present` shards for the sums that are the `wanted` ones.
///
/// `present` are as many as the code has data shards, `wanted` at most [`PARITY_MAX`], and each shard is named once.
pub(crate) fn factors(code: Code, present: &[usize], wanted: &[usize]) -> Vec<Factors> {
    // A row has a shard's factors for all shards that there are. At first rows are the data shards'. Each turn makes one the row of a
    // present shard, which is 1 for itself and 0 for the others present. (Gauss and Jordan's elimination.)
    let mut rows: Vec<[u8; SHARDS_MAX]> =
        (0..code.data()).map(|data| from_fn(|shard| factor(code, data, shard))).collect();
    for (turn, shard) in present.iter().copied().enumerate() {
        let pivot = (turn..rows.len()).find(|row| rows[*row][shard] != 0);
        rows.swap(turn, pivot.expect("no shard is a sum of fewer than `k` others"));
        let by = invert(rows[turn][shard]);
        let row = rows[turn].map(|factor| multiply(factor, by));
        for other in rows.iter_mut().filter(|other| other[shard] != 0) {
            let by = other[shard];
            *other = from_fn(|at| other[at] ^ multiply(row[at], by));
        }
        rows[turn] = row;
    }
    rows.iter().map(|row| from_fn(|sum| wanted.get(sum).map_or(0, |shard| row[*shard]))).collect()
}

/// By what the code multiplies a data shard for any shard.
fn factor(code: Code, data: usize, shard: usize) -> u8 {
    if shard < code.data() {
        return u8::from(shard == data);
    }
    match code {
        Code::Xor2_1 => 1,
        Code::Rs3_2 | Code::Rs6_3 | Code::Rs10_4 => invert((shard ^ data) as u8),
    }
}
