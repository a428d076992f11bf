//! Random mutations of an input.

use rand::RngExt;
use rand::rngs::StdRng;

/// Boundary values that often break length and sign arithmetic. They are written as 1, 2, 4 or 8 bytes in either byte
/// order.
const BOUNDARY_VALUES: [u64; 10] = [0, 1, 0x7f, 0x80, 0xff, 0x7fff, 0xffff, 0x7fff_ffff, 0xffff_ffff, u64::MAX];

/// Applies one random mutation to `input`. `other` is a second input to splice from.
pub fn mutate(input: &mut Vec<u8>, other: &[u8], dictionary: &[&[u8]], rng: &mut StdRng) {
    let position = rng.random_range(0..=input.len());
    match rng.random_range(0..9) {
        0 if position < input.len() => input[position] ^= 1 << rng.random_range(0..8),
        1 if position < input.len() => input[position] = rng.random(),
        2 => input.insert(position, rng.random()),
        3 => {
            let end = (position + rng.random_range(1..=8)).min(input.len());
            input.drain(position..end);
        }
        4 => input.truncate(position),
        5 => {
            let end = (position + rng.random_range(1..=32)).min(input.len());
            let duplicate = input[position..end].to_vec();
            input.splice(position..position, duplicate);
        }
        6 => {
            let number = BOUNDARY_VALUES[rng.random_range(0..BOUNDARY_VALUES.len())];
            let width = 1 << rng.random_range(0..4);
            let bytes = match rng.random() {
                true => number.to_be_bytes()[8 - width..].to_vec(),
                false => number.to_le_bytes()[..width].to_vec(),
            };
            let end = (position + width).min(input.len());
            input.splice(position..end, bytes);
        }
        7 if !dictionary.is_empty() => {
            let word = dictionary[rng.random_range(0..dictionary.len())];
            let end = if rng.random() { (position + word.len()).min(input.len()) } else { position };
            input.splice(position..end, word.iter().copied());
        }
        _ if !other.is_empty() => {
            let from = rng.random_range(0..other.len());
            let to = rng.random_range(from..=other.len());
            input.splice(position.., other[from..to].iter().copied());
        }
        _ => input.push(rng.random()),
    }
}
