//! Renames that went through this gateway lately, so that a stream that is open goes on reading its file, as with HDFS.
//!
//! A block's token names its file by path. What is found here is only a hint: the key-space manager compares the content at the new path, and judges the user's rights there.

use std::collections::VecDeque;

use bytes::Bytes;
use ozone_client::fs::path::Place;
use ozone_client::proto::om::v1::BucketAddress;
use parking_lot::Mutex;

/// LIMIT: renames remembered; the oldest goes first.
const RENAMES_MAX: usize = 16_384;

struct Rename {
    at_ms: u64,
    bucket: BucketAddress,
    from: Bytes,
    to: Bytes,
}

/// See the module.
#[derive(Default)]
pub(crate) struct Renames(Mutex<VecDeque<Rename>>);

impl Renames {
    /// A file or directory got another path.
    pub fn add(&self, from: &Place, to: &Place, at_ms: u64) {
        let (Place::In(bucket, from), Place::In(_, to)) = (from, to) else { return };
        let mut renames = self.0.lock();
        if renames.len() >= RENAMES_MAX {
            renames.pop_front();
        }
        renames.push_back(Rename { at_ms, bucket: bucket.clone(), from: from.clone(), to: to.clone() });
    }

    /// Where the file is now that was at `path` at `since_ms`.
    pub fn follow(&self, bucket: &BucketAddress, mut path: Bytes, since_ms: u64) -> Bytes {
        let renames = self.0.lock();
        for rename in renames.iter().filter(|rename| rename.at_ms >= since_ms && rename.bucket == *bucket) {
            let end = rename.from.len();
            if path.starts_with(&rename.from) && path.get(end).is_none_or(|byte| *byte == b'/') {
                path = Bytes::from([&rename.to[..], &path[end..]].concat());
            }
        }
        path
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_followed_through_later_renames_of_it_and_its_directories() {
        let bucket = |name: &str| BucketAddress { volume: "v".into(), bucket: name.into() };
        let place = |path: &'static str| Place::In(bucket("b"), Bytes::from(path));
        let renames = Renames::default();
        renames.add(&place("d/f"), &place("d/g"), 1);
        renames.add(&place("d"), &place("x/e"), 2);
        for (name, path, since_ms, now) in [
            ("b", "d/f", 1, "x/e/g"),
            ("b", "d/f", 2, "x/e/f"),
            ("b", "d/f", 3, "d/f"),
            ("b", "dd/f", 1, "dd/f"),
            ("other", "d/f", 1, "d/f"),
        ] {
            assert_eq!(renames.follow(&bucket(name), Bytes::from(path), since_ms), Bytes::from(now));
        }
    }
}
