//! GF(2⁸): bytes as polynomials over GF(2), modulo x⁸ + x⁴ + x³ + x² + 1.
//!
//! To add is to XOR. Each byte but 0 is a power of 2, so to multiply is to add logarithms.

/// x⁸ + x⁴ + x³ + x² + 1, as ISA-L and Ozone have it.
const POLYNOMIAL: u16 = 0x11d;
/// 2 to this power is 1 again.
const ORDER: usize = 255;

/// 2^i by i; twice over, so that the sum of two logarithms is an index.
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

/// i by 2^i. Nobody asks for that of 0, which has none.
const LOGARITHMS: [u8; 256] = {
    let mut logarithms = [0; 256];
    let mut i = 0;
    while i < ORDER {
        logarithms[POWERS[i] as usize] = i as u8;
        i += 1;
    }
    logarithms
};

/// a · b.
pub(crate) const fn multiply(a: u8, b: u8) -> u8 {
    if a == 0 || b == 0 {
        return 0;
    }
    POWERS[LOGARITHMS[a as usize] as usize + LOGARITHMS[b as usize] as usize]
}

/// 1 / a.
pub(crate) const fn invert(a: u8) -> u8 {
    assert!(a != 0, "0 has no inverse");
    POWERS[ORDER - LOGARITHMS[a as usize] as usize]
}

/// The same by the definition: sums of shifted polynomials. What tests compare with.
#[cfg(test)]
pub(crate) fn multiply_plainly(a: u8, b: u8) -> u8 {
    let product = (0..8).filter(|bit| b >> bit & 1 == 1).fold(0, |sum, bit| sum ^ u16::from(a) << bit);
    let reduced = (8..16).rev().fold(product, |rest, bit| rest ^ ((rest >> bit & 1) * (POLYNOMIAL << (bit - 8))));
    reduced as u8
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_products_and_inverses() {
        for a in 0..=255 {
            for b in 0..=255 {
                assert_eq!(multiply(a, b), multiply_plainly(a, b), "{a} · {b}");
            }
            assert!(a == 0 || multiply_plainly(a, invert(a)) == 1, "1 / {a}");
        }
    }
}
