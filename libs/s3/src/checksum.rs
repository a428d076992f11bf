//! The five S3 checksum algorithms (User Guide, "Checking object integrity"): their names, values and incremental
//! computation.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use crc_fast::CrcAlgorithm;
use http::HeaderName;
use ozone_proto::om::v1 as om;
use ring::digest;
use sha1::Digest as _;

/// A checksum algorithm. The discriminants match the numbers in OM messages.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[repr(u32)]
#[expect(missing_docs, reason = "the variants are the names of the algorithms")]
pub enum Algorithm {
    Crc32 = 1,
    Crc32c = 2,
    Crc64Nvme = 3,
    Sha1 = 4,
    Sha256 = 5,
}

static CRC32: HeaderName = HeaderName::from_static("x-amz-checksum-crc32");
static CRC32C: HeaderName = HeaderName::from_static("x-amz-checksum-crc32c");
static CRC64NVME: HeaderName = HeaderName::from_static("x-amz-checksum-crc64nvme");
static SHA1: HeaderName = HeaderName::from_static("x-amz-checksum-sha1");
static SHA256: HeaderName = HeaderName::from_static("x-amz-checksum-sha256");

impl Algorithm {
    /// The algorithm that S3 uses if the client requests none.
    pub const DEFAULT: Self = Self::Crc64Nvme;
    /// All supported algorithms.
    pub const ALL: [Self; 5] = [Self::Crc32, Self::Crc32c, Self::Crc64Nvme, Self::Sha1, Self::Sha256];

    /// Returns the algorithm for a number in an OM message, or `None` for 0 and for numbers unknown to this version.
    pub fn from_number(number: u32) -> Option<Self> {
        Self::ALL.into_iter().find(|algorithm| *algorithm as u32 == number)
    }

    /// Parses a name as used in `x-amz-sdk-checksum-algorithm`, ignoring case.
    pub fn from_name(name: &[u8]) -> Option<Self> {
        Self::ALL.into_iter().find(|algorithm| name.eq_ignore_ascii_case(algorithm.name().as_bytes()))
    }

    /// Returns the algorithm whose header or trailer has this name, ignoring case.
    pub fn from_header(name: &[u8]) -> Option<Self> {
        Self::ALL.into_iter().find(|algorithm| name.eq_ignore_ascii_case(algorithm.header().as_str().as_bytes()))
    }

    /// Returns the algorithm's name in S3, such as `CRC32C`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Crc32 => "CRC32",
            Self::Crc32c => "CRC32C",
            Self::Crc64Nvme => "CRC64NVME",
            Self::Sha1 => "SHA1",
            Self::Sha256 => "SHA256",
        }
    }

    /// Returns the name of the XML element that holds the checksum, such as `ChecksumCRC32C`.
    pub const fn element(self) -> &'static str {
        match self {
            Self::Crc32 => "ChecksumCRC32",
            Self::Crc32c => "ChecksumCRC32C",
            Self::Crc64Nvme => "ChecksumCRC64NVME",
            Self::Sha1 => "ChecksumSHA1",
            Self::Sha256 => "ChecksumSHA256",
        }
    }

    /// Returns the name of the header or trailer that holds the checksum.
    pub fn header(self) -> &'static HeaderName {
        match self {
            Self::Crc32 => &CRC32,
            Self::Crc32c => &CRC32C,
            Self::Crc64Nvme => &CRC64NVME,
            Self::Sha1 => &SHA1,
            Self::Sha256 => &SHA256,
        }
    }

    /// Returns the length of a checksum in bytes.
    pub const fn length(self) -> usize {
        match self {
            Self::Crc32 | Self::Crc32c => 4,
            Self::Crc64Nvme => 8,
            Self::Sha1 => 20,
            Self::Sha256 => 32,
        }
    }

    /// Returns whether this is a CRC, for which an object's checksum can be computed from the checksums of its parts.
    pub const fn is_crc(self) -> bool {
        matches!(self, Self::Crc32 | Self::Crc32c | Self::Crc64Nvme)
    }
}

/// The checksum of an empty body for each of S3's checksum headers, including the algorithms that O3 does not compute.
const EMPTY_BODY_CHECKSUMS: [(&str, &str); 10] = [
    ("x-amz-checksum-crc32", "AAAAAA=="),
    ("x-amz-checksum-crc32c", "AAAAAA=="),
    ("x-amz-checksum-crc64nvme", "AAAAAAAAAAA="),
    ("x-amz-checksum-md5", "1B2M2Y8AsgTpgAmY7PhCfg=="),
    ("x-amz-checksum-sha1", "2jmj7l5rSw0yVb/vlWAYkK/YBwk="),
    ("x-amz-checksum-sha256", "47DEQpj8HBSa+/TImW+5JCeuQeRkm5NMpJWZG3hSuFU="),
    (
        "x-amz-checksum-sha512",
        "z4PhNX7vuL3xVChQ1m2AB9Yg5AULVxXcg/SpIdNs6c5H0NE8XYXysP+DGNKHfuwvY7kxvUdBeoGlODJ6+SfaPg==",
    ),
    ("x-amz-checksum-xxhash3", "LQaABTjTlMI="),
    ("x-amz-checksum-xxhash64", "70bbN1HY6Zk="),
    ("x-amz-checksum-xxhash128", "maoG0wFHmNhgAcMkRo1Jfw=="),
];

/// Returns whether `name` is a lowercase checksum header and `value` is that checksum of an empty body.
pub fn is_checksum_of_empty_body(name: &[u8], value: &[u8]) -> bool {
    EMPTY_BODY_CHECKSUMS.iter().any(|(header, checksum)| header.as_bytes() == name && checksum.as_bytes() == value)
}

/// Formats a checksum for headers and documents. A composite checksum has the number of parts as a suffix.
pub fn checksum_text(checksum: &om::Checksum) -> String {
    let mut text = STANDARD.encode(&checksum.value);
    if checksum.composite && checksum.parts != 0 {
        text.push('-');
        text.push_str(&checksum.parts.to_string());
    }
    text
}

/// Formats an object's checksum for people, as its algorithm and the value that S3 reports: `CRC32C yZRlqg==`.
pub fn describe_checksum(checksum: &om::Checksum) -> Option<String> {
    Some(format!("{} {}", Algorithm::from_number(checksum.algorithm)?.name(), checksum_text(checksum)))
}

/// A checksum computed directly over data. It is never a composite checksum of multipart upload parts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Checksum {
    algorithm: Algorithm,
    bytes: [u8; 32],
}

impl Checksum {
    /// Creates a checksum. Returns `None` if `value` has the wrong length for the algorithm.
    pub fn new(algorithm: Algorithm, value: &[u8]) -> Option<Self> {
        let mut bytes = [0; 32];
        bytes.get_mut(..algorithm.length()).filter(|prefix| prefix.len() == value.len())?.copy_from_slice(value);
        Some(Self { algorithm, bytes })
    }

    /// Parses the base64 form used in headers and XML. Returns `None` if it is malformed or has the wrong length.
    pub fn from_base64(algorithm: Algorithm, text: &[u8]) -> Option<Self> {
        let mut bytes = [0; 36];
        let length = STANDARD.decode_slice(text, &mut bytes).ok()?;
        Self::new(algorithm, bytes.get(..length)?)
    }

    /// Returns the algorithm.
    pub const fn algorithm(&self) -> Algorithm {
        self.algorithm
    }

    /// Returns the value, most significant byte first.
    pub fn value(&self) -> &[u8] {
        &self.bytes[..self.algorithm.length()]
    }

    /// Returns the base64 form used in headers and XML.
    pub fn to_base64(self) -> String {
        STANDARD.encode(self.value())
    }

    /// Converts the checksum to the OM's format.
    pub fn to_om(self) -> om::Checksum {
        let value = bytes::Bytes::copy_from_slice(self.value());
        om::Checksum { algorithm: self.algorithm as u32, value, composite: false, parts: 0 }
    }
}

impl fmt::Debug for Checksum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.algorithm.name(), self.to_base64())
    }
}

/// Computes one checksum incrementally.
#[expect(missing_docs, reason = "the variants are the names of the algorithms")]
pub enum Hasher {
    Crc(Algorithm, crc_fast::Digest),
    Sha1(sha1::Sha1),
    Sha256(digest::Context),
}

impl Hasher {
    /// Creates a hasher for `algorithm`.
    pub fn new(algorithm: Algorithm) -> Self {
        match algorithm {
            Algorithm::Crc32 => Self::Crc(algorithm, crc_fast::Digest::new(CrcAlgorithm::Crc32IsoHdlc)),
            Algorithm::Crc32c => Self::Crc(algorithm, crc_fast::Digest::new(CrcAlgorithm::Crc32Iscsi)),
            Algorithm::Crc64Nvme => Self::Crc(algorithm, crc_fast::Digest::new(CrcAlgorithm::Crc64Nvme)),
            Algorithm::Sha1 => Self::Sha1(sha1::Sha1::new()),
            Algorithm::Sha256 => Self::Sha256(digest::Context::new(&digest::SHA256)),
        }
    }

    /// Adds bytes to the checksum.
    pub fn update(&mut self, bytes: &[u8]) {
        match self {
            Self::Crc(_, digest) => digest.update(bytes),
            Self::Sha1(hash) => hash.update(bytes),
            Self::Sha256(hash) => hash.update(bytes),
        }
    }

    /// Returns the checksum of all added bytes.
    pub fn finish(self) -> Checksum {
        let mut bytes = [0; 32];
        let algorithm = match self {
            Self::Crc(algorithm, digest) => {
                let value = digest.finalize().to_be_bytes();
                let length = algorithm.length();
                bytes[..length].copy_from_slice(&value[value.len() - length..]);
                algorithm
            }
            Self::Sha1(hash) => {
                bytes[..20].copy_from_slice(&hash.finalize());
                Algorithm::Sha1
            }
            Self::Sha256(hash) => {
                bytes.copy_from_slice(hash.finish().as_ref());
                Algorithm::Sha256
            }
        };
        Checksum { algorithm, bytes }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_test_vectors() {
        // The check values from the CRC catalog, and the FIPS 180 digests of "abc".
        for (algorithm, bytes, expected) in [
            (Algorithm::Crc32, "123456789", "cbf43926"),
            (Algorithm::Crc32c, "123456789", "e3069283"),
            (Algorithm::Crc64Nvme, "123456789", "ae8b14860a799888"),
            (Algorithm::Sha1, "abc", "a9993e364706816aba3e25717850c26c9cd0d89d"),
            (Algorithm::Sha256, "abc", "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"),
        ] {
            for split in 0..bytes.len() {
                let mut hasher = Hasher::new(algorithm);
                hasher.update(&bytes.as_bytes()[..split]);
                hasher.update(&bytes.as_bytes()[split..]);
                assert_eq!(hex::encode(hasher.finish().value()), expected, "{algorithm:?}");
            }
        }
    }

    #[test]
    fn names_numbers_and_base64_round_trip() {
        for algorithm in Algorithm::ALL {
            assert_eq!(Algorithm::from_number(algorithm as u32), Some(algorithm));
            assert_eq!(Algorithm::from_name(algorithm.name().to_lowercase().as_bytes()), Some(algorithm));
            assert_eq!(Algorithm::from_header(algorithm.header().as_str().to_uppercase().as_bytes()), Some(algorithm));
            assert_eq!(algorithm.element(), format!("Checksum{}", algorithm.name()));
            let sum = Hasher::new(algorithm).finish();
            assert_eq!(Checksum::from_base64(algorithm, sum.to_base64().as_bytes()), Some(sum));
            for wrong in ["", "a", "AAAA", "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA", "====", "Zz-_AA=="] {
                assert_eq!(Checksum::from_base64(algorithm, wrong.as_bytes()), None, "{wrong}");
            }
        }
        assert_eq!(Algorithm::from_number(0), None);
        assert_eq!(Algorithm::from_number(6), None);
    }
}
