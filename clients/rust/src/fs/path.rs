//! Resolves filesystem paths to volumes, buckets and keys.

use bytes::Bytes;
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1::BucketAddress;

/// The directory under which every bucket is reachable as `/VOLUME/BUCKET/PATH`, regardless of the [`Root`].
pub const ALL_VOLUMES: &str = "/.reserved/volumes";
/// Under this directory HDFS mirrors `/` without decryption, for distcp. The filesystem never decrypts, so the path is
/// an alias of `/`.
const RAW: &str = "/.reserved/raw";
/// The parent of [`ALL_VOLUMES`] and [`RAW`]. It is not stored in any bucket.
const RESERVED: &[u8] = b".reserved";

/// A path that has been resolved to a position in the namespace. The position need not exist.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Place {
    /// The directory that contains all volumes.
    Top,
    /// A volume.
    Volume(String),
    /// A bucket and a path within it. The path has no leading or trailing slash, and is empty for the bucket's root.
    In(BucketAddress, Bytes),
}

impl Place {
    /// Returns the path of the child `name` of this directory.
    ///
    /// # Errors
    /// `InvalidPath` if the child is a volume or bucket and `name` is not valid UTF-8.
    pub fn join(&self, name: &[u8]) -> Result<Self, Error> {
        let text =
            || String::from_utf8(name.to_vec()).map_err(|_| invalid(&String::from_utf8_lossy(name), "not valid UTF-8"));
        Ok(match self {
            Self::Top => Self::Volume(text()?),
            Self::Volume(volume) => Self::In(BucketAddress { volume: volume.clone(), bucket: text()? }, Bytes::new()),
            Self::In(bucket, path) if path.is_empty() => Self::In(bucket.clone(), Bytes::copy_from_slice(name)),
            Self::In(bucket, path) => Self::In(bucket.clone(), [path, &b"/"[..], name].concat().into()),
        })
    }

    /// Returns the last component of the path, which is empty for [`Self::Top`].
    pub fn name(&self) -> &[u8] {
        match self {
            Self::Top => b"",
            Self::Volume(volume) => volume.as_bytes(),
            Self::In(bucket, path) if path.is_empty() => bucket.bucket.as_bytes(),
            Self::In(_, path) => path.rsplit(|byte| *byte == b'/').next().unwrap_or_default(),
        }
    }

    /// Checks that Hadoop's clients could use a new file or directory at this path. A key that was written to a
    /// rejected path over S3 can still be read, renamed and deleted.
    ///
    /// # Errors
    /// `InvalidPath` if the path contains `:` or starts with `.reserved`.
    pub(super) fn check_new(&self) -> Result<(), Error> {
        let Self::In(_, path) = self else { return Ok(()) };
        let why = if path.contains(&b':') {
            "Hadoop's clients cannot list a directory that contains a name with `:`"
        } else if path.split(|byte| *byte == b'/').next() == Some(RESERVED) {
            "`.reserved` cannot be created at the top of a bucket"
        } else {
            return Ok(());
        };
        Err(invalid(&String::from_utf8_lossy(path), why))
    }
}

/// Selects the part of the namespace that `/` refers to.
///
/// # Examples
/// ```
/// use ozone_client::fs::path::Root;
///
/// let bucket: Root = "/analytics/events".parse()?;
/// assert_eq!(bucket.find("/2025")?, Root::Volumes.find("/analytics/events/2025")?);
/// # Ok::<(), ozone_common::Error>(())
/// ```
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Root {
    /// `/` contains all volumes, so paths have the form `/VOLUME/BUCKET/PATH`.
    #[default]
    Volumes,
    /// `/` is the root of one bucket, so paths are as short as in HDFS.
    Bucket(BucketAddress),
}

impl std::str::FromStr for Root {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        match text.strip_prefix('/').map(|rest| rest.split('/').collect::<Vec<_>>()).as_deref() {
            Some([""]) => Ok(Self::Volumes),
            Some([volume, bucket]) if !volume.is_empty() && !bucket.is_empty() => {
                Ok(Self::Bucket(BucketAddress { volume: (*volume).to_owned(), bucket: (*bucket).to_owned() }))
            }
            _ => Err(Error::invalid(format!("invalid root `{text}`: expected `/` or `/VOLUME/BUCKET`"))),
        }
    }
}

impl Root {
    /// Resolves an absolute path. Consecutive slashes count as one.
    ///
    /// # Errors
    /// `InvalidPath` if the path is relative or has a `.` or `..` component.
    pub fn find(&self, path: &str) -> Result<Place, Error> {
        if !path.starts_with('/') {
            return Err(invalid(path, "the path must be absolute"));
        }
        if path.split('/').any(|part| part == "." || part == "..") {
            return Err(invalid(path, "the path must not have a `.` or `..` component"));
        }
        let below = |directory| path.strip_prefix(directory).filter(|rest| rest.is_empty() || rest.starts_with('/'));
        let of_all = below(ALL_VOLUMES);
        let mut parts = of_all.or(below(RAW)).unwrap_or(path).split('/').filter(|part| !part.is_empty());
        let bucket = match self {
            Self::Bucket(bucket) if of_all.is_none() => bucket.clone(),
            _ => {
                let Some(volume) = parts.next() else { return Ok(Place::Top) };
                let Some(bucket) = parts.next() else { return Ok(Place::Volume(volume.to_owned())) };
                BucketAddress { volume: volume.to_owned(), bucket: bucket.to_owned() }
            }
        };
        let rest: Vec<&str> = parts.collect();
        Ok(Place::In(bucket, rest.join("/").into()))
    }

    /// Returns whether `location` is a real `/.reserved` directory, which only S3 can create. The paths of its entries
    /// resolve elsewhere, even to other buckets, so a client that walks `/` must not see them.
    pub(super) fn is_shadowed(&self, place: &Place) -> bool {
        matches!((self, place), (Self::Bucket(root), Place::In(bucket, path)) if path == RESERVED && root == bucket)
    }
}

fn invalid(path: &str, why: &str) -> Error {
    Error::new(ErrorCode::InvalidPath, format!("Invalid path name {path}: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(volume: &str, bucket: &str, path: &str) -> Place {
        Place::In(BucketAddress { volume: volume.into(), bucket: bucket.into() }, path.to_owned().into())
    }

    #[test]
    fn paths_lead_below_the_root_and_past_it() {
        let (all, one): (Root, Root) = ("/".parse().unwrap(), "/s3v/hdfs".parse().unwrap());
        for (path, of_all, of_one) in [
            ("/", Place::Top, place("s3v", "hdfs", "")),
            ("/v", Place::Volume("v".into()), place("s3v", "hdfs", "v")),
            ("/v/b", place("v", "b", ""), place("s3v", "hdfs", "v/b")),
            ("//v/b//a/b/", place("v", "b", "a/b"), place("s3v", "hdfs", "v/b/a/b")),
            ("/.reserved/volumes", Place::Top, Place::Top),
            ("/.reserved/volumes/v/b/a", place("v", "b", "a"), place("v", "b", "a")),
            ("/.reserved/raw", Place::Top, place("s3v", "hdfs", "")),
            ("/.reserved/raw/v/b", place("v", "b", ""), place("s3v", "hdfs", "v/b")),
            ("/.reserved/volumesx", place(".reserved", "volumesx", ""), place("s3v", "hdfs", ".reserved/volumesx")),
        ] {
            assert_eq!((all.find(path).unwrap(), one.find(path).unwrap()), (of_all, of_one), "{path}");
        }
        for wrong in ["", "a", "/a/../b", "/./a", "/a/.."] {
            assert_eq!(one.find(wrong).unwrap_err().code, ErrorCode::InvalidPath, "{wrong}");
        }
        for wrong in ["", "a/b", "/a", "/a/b/c", "/a/", "//a"] {
            assert!(wrong.parse::<Root>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn only_what_hadoop_can_use_is_made() {
        for wrong in ["a:b", "a:b/c", "d/10:00", ".reserved", ".reserved/volumes/x"] {
            assert_eq!(place("v", "b", wrong).check_new().unwrap_err().code, ErrorCode::InvalidPath, "{wrong}");
        }
        for right in ["", "a", "a/.reserved", ".reservedx", "day=10%3A00"] {
            place("v", "b", right).check_new().unwrap();
        }
    }

    #[test]
    fn a_child_is_found_where_its_path_leads() {
        let all = Root::Volumes;
        for (directory, name) in [("/", "v"), ("/v", "b"), ("/v/b", "x"), ("/v/b/x", "y")] {
            let child = all.find(directory).unwrap().join(name.as_bytes()).unwrap();
            assert_eq!(child, all.find(&format!("{directory}/{name}")).unwrap());
            assert_eq!(child.name(), name.as_bytes());
        }
    }
}
