//! Arithmetic in GF(2⁸), which treats bytes as polynomials over GF(2), modulo x⁸ + x⁴ + x³ + x² + 1.
//!
//! Addition is XOR. Every nonzero element is a power of 2, so multiplication adds logarithms.

/// The field polynomial x⁸ + x⁴ + x³ + x² + 1, which ISA-L and Ozone also use.
const POLYNOMIAL: u16 = 0x11d;
/// The order of the multiplicative group: 2 raised to this power is 1.
const ORDER: usize = 255;

/// Maps `i` to 2^i. The table repeats once, so that the sum of two logarithms is a valid index.
const POWERS: [u8; 2 * ORDER] = {
    let mut powers = [1; 2 * ORDER];
    let mut i = 1;
    while i < powers.len() {
        let double = (powers[i - 1] as u16) << 1;
        powers[i] = (if double > 0xff { double ^ POLYNOMIAL } else { double }) as u8;
        i += 1;
    }
    powers
};

/// Maps 2^i to `i`. The entry for 0 is unused, because 0 has no logarithm.
const LOGARITHMS: [u8; 256] = {
    let mut logarithms = [0; 256];
    let mut i = 0;
    while i < ORDER {
        logarithms[POWERS[i] as usize] = i as u8;
        i += 1;
    }
    logarithms
};

/// Returns the product a · b.
pub(crate) const fn multiply(a: u8, b: u8) -> u8 {
    if a == 0 || b == 0 {
        return 0;
    }
    POWERS[LOGARITHMS[a as usize] as usize + LOGARITHMS[b as usize] as usize]
}

/// Returns the multiplicative inverse of `a`, which must not be 0.
pub(crate) const fn invert(a: u8) -> u8 {
    assert!(a != 0, "0 has no inverse");
    POWERS[ORDER - LOGARITHMS[a as usize] as usize]
}

/// Multiplies by summing shifted polynomials. Tests use this as the reference implementation.
#[cfg(test)]
pub(crate) fn multiply_reference(a: u8, b: u8) -> u8 {
    let product = (0..8).filter(|bit| b >> bit & 1 == 1).fold(0, |sum, bit| sum ^ u16::from(a) << bit);
    let reduced = (8..16).rev().fold(product, |rest, bit| rest ^ ((rest >> bit & 1) * (POLYNOMIAL << (bit - 8))));
    reduced as u8
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn products_and_inverses_match_the_reference() {
        for a in 0..=255 {
            for b in 0..=255 {
                assert_eq!(multiply(a, b), multiply_reference(a, b), "{a} · {b}");
            }
            assert!(a == 0 || multiply_reference(a, invert(a)) == 1, "1 / {a}");
        }
    }
}
