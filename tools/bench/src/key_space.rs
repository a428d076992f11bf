//! The numbered keys that a run reads or writes. Their contents are derived from their names.

use bytes::Bytes;
use clap::Args;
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
        format!("{}/{n:010}", self.prefix).into()
    }

    /// Returns the generator for the contents of these keys.
    pub fn contents(&self) -> KeyContents {
        KeyContents::new(self.seed)
    }
}
