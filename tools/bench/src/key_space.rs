//! The numbered keys that a run reads or writes. Their contents are derived from their names.

use bytes::Bytes;
use clap::Args;
use md5::{Digest, Md5};
use ozone_common::config::ByteSize;

use crate::content::KeyContents;

/// Options that define the names, size and contents of the keys.
#[derive(Args, Clone, Debug)]
pub struct KeySpace {
    /// Start key names with this prefix
    #[arg(short, long, default_value = "freon")]
    pub prefix: String,
    /// Set the size of each key
    #[arg(short, long, default_value = "10KiB")]
    pub size: ByteSize,
    /// Derive each key's content from this seed and the key's name
    #[arg(long, default_value_t = 1, value_name = "NUMBER")]
    pub seed: u64,
}

impl KeySpace {
    /// Returns the name of key number `n`. Names sort in numeric order.
    pub fn name(&self, n: u64) -> Bytes {
        Naming::Padded.name(&self.prefix, n).into()
    }

    /// Returns the generator for the contents of these keys.
    pub fn contents(&self) -> KeyContents {
        KeyContents::new(self.seed)
    }
}

/// The way in which a prefix and a number form a name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Naming {
    /// `PREFIX/0000000001`, which sorts in numeric order.
    Padded,
    /// `PREFIX/1`, as in Apache Ozone.
    Plain,
    /// `PREFIX/c4ca423`, with the first digits of the number's MD5.
    Hashed,
    /// `PREFIX1`, which can name a bucket.
    Bucket,
}

impl Naming {
    /// Returns the name for number `n`.
    pub fn name(self, prefix: &str, n: u64) -> String {
        match self {
            Self::Padded => format!("{prefix}/{n:010}"),
            Self::Plain => format!("{prefix}/{n}"),
            Self::Hashed => format!("{prefix}/{:.7}", hex::encode(Md5::digest(n.to_string()))),
            Self::Bucket => format!("{prefix}{n}"),
        }
    }
}
