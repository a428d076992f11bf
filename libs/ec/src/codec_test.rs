//! Parity against that of others, every loss that a code must stand, and every misuse.

use ozone_common::Error;

use crate::{Code, Codec};

/// Data shards whose bytes all differ from their neighbours'.
fn data(code: Code, length: usize) -> Vec<Vec<u8>> {
    (0..code.data()).map(|shard| (0..length).map(|at| (89 * shard + 37 * at + 1) as u8).collect()).collect()
}

fn encode(code: Code, data: &[Vec<u8>]) -> Vec<Vec<u8>> {
    let mut parity = vec![vec![0xee; data[0].len()]; code.parity()];
    Codec::new(code).encode(data, &mut parity).unwrap();
    parity
}

/// Made of the same data by `RSRawEncoder` and `XORRawEncoder` of Apache Ozone 1.4.1 (`hdds-erasurecode`). ISA-L 2.30 gives the same for `rs`
/// (`gf_gen_cauchy1_matrix`, `ec_init_tables`, `ec_encode_data`).
#[test]
fn parity_is_that_of_ozone_and_isa_l() {
    for (code, expected) in [
        (Code::Xor2_1, &["5b59efb97ba9e759abe9bf69abd967a9fbb96fd9db69a7f9"][..]),
        (
            Code::Rs3_2,
            &["6a809613437633e176e7993f0f597ffd9218b5b020054b19", "18e90d2ec4e41683cdef9d59a3256d56ff57ea7362524b64"],
        ),
        (
            Code::Rs6_3,
            &[
                "a0d776055a8f7fca83d0ae3f6445903a380c6f8904a27f72",
                "a80b94b4c3969a322b5c7d7a35315f723b42bbcd9e45e891",
                "70444e0a08fb55ab9394ec42038092fc8f00d6339f412c65",
            ],
        ),
        (
            Code::Rs10_4,
            &[
                "49ebcf53fc58103fbf6d432c5db544430188c858e16c7f2e",
                "8fcac66a2ea75af160df834f4ba275c014df69003888d2db",
                "0d3afcb99f66671ebfd1927f67627cffa704bf449fffea6a",
                "1364d74856d0df6a38773b5f237da73c4107a8fc5effea34",
            ],
        ),
    ] {
        let parity: Vec<String> = encode(code, &data(code, 24)).iter().map(hex::encode).collect();
        assert_eq!(parity, expected, "{code}");
    }
}

#[test]
fn any_shards_that_may_be_lost_come_back() {
    for code in Code::ALL {
        let mut shards = data(code, 100);
        shards.extend(encode(code, &shards));
        let losses = (0..1_u32 << code.shards()).filter(|lost| lost.count_ones() as usize <= code.parity());
        for lost in losses {
            let (mut present, mut wanted) = (Vec::new(), Vec::new());
            for (index, shard) in shards.iter().enumerate() {
                if lost >> index & 1 == 1 {
                    wanted.push((index, vec![0xee; shard.len()]));
                } else {
                    present.push((index, shard.as_slice()));
                }
            }
            // Where fewer are lost than may be, others are left out each time; and their order is free.
            let count = present.len();
            present.rotate_left(lost as usize % count);
            Codec::new(code).reconstruct(&present[..code.data()], &mut wanted).unwrap();
            for (index, shard) in wanted {
                assert!(shard == shards[index], "{code}: shard {index} of the lost {lost:b}");
            }
        }
    }
}

#[test]
fn misuse_is_an_error_that_says_what_was_wrong() {
    let codec = Codec::new(Code::Rs3_2);
    let shard = |length: &usize| vec![7; *length];
    for (data, parity, expected) in [
        (&[4, 4][..], &[4, 4][..], "rs-3-2 needs 3 data shards, not 2"),
        (&[4, 4, 4, 4], &[4, 4], "rs-3-2 needs 3 data shards, not 4"),
        (&[4, 4, 4], &[4], "rs-3-2 needs 2 parity shards, not 1"),
        (&[4, 5, 4], &[4, 4], "shard 1 has 5 bytes, but shard 0 has 4"),
        (&[4, 4, 4], &[4, 0], "shard 4 has 0 bytes, but shard 0 has 4"),
    ] {
        let data: Vec<Vec<u8>> = data.iter().map(shard).collect();
        let mut parity: Vec<Vec<u8>> = parity.iter().map(shard).collect();
        assert_eq!(codec.encode(&data, &mut parity), Err(Error::invalid(expected)));
        assert!(parity.concat().iter().all(|byte| *byte == 7), "nothing was written");
    }
    let shard = |(index, length): &(usize, usize)| (*index, vec![7; *length]);
    for (present, wanted, expected) in [
        (&[(0, 4), (1, 4)][..], &[(2, 4)][..], "rs-3-2 needs 3 present shards, not 2"),
        (&[(0, 4), (1, 4), (3, 4), (4, 4)], &[(2, 4)], "rs-3-2 needs 3 present shards, not 4"),
        (&[(0, 4), (1, 4), (5, 4)], &[(2, 4)], "rs-3-2 has no shard 5: they are counted from 0"),
        (&[(0, 4), (1, 4), (3, 4)], &[(99, 4)], "rs-3-2 has no shard 99: they are counted from 0"),
        (&[(0, 4), (1, 4), (0, 4)], &[(2, 4)], "shard 0 is named twice"),
        (&[(0, 4), (1, 4), (3, 4)], &[(1, 4)], "shard 1 is named twice"),
        (&[(0, 4), (1, 4), (3, 4)], &[(2, 4), (2, 4)], "shard 2 is named twice"),
        (&[(4, 3), (1, 4), (3, 3)], &[(2, 3)], "shard 1 has 4 bytes, but shard 4 has 3"),
        (&[(4, 3), (1, 3), (3, 3)], &[(2, 2)], "shard 2 has 2 bytes, but shard 4 has 3"),
    ] {
        let present: Vec<(usize, Vec<u8>)> = present.iter().map(shard).collect();
        let mut wanted: Vec<(usize, Vec<u8>)> = wanted.iter().map(shard).collect();
        assert_eq!(codec.reconstruct(&present, &mut wanted), Err(Error::invalid(expected)));
        assert!(wanted.iter().all(|(_, shard)| shard.iter().all(|byte| *byte == 7)), "nothing was written");
    }
}
