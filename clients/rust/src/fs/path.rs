//! Where the paths of a filesystem lead.

use bytes::Bytes;
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1::BucketAddress;

/// Below this path everything is there as `/VOLUME/BUCKET/PATH`, whatever `/` leads to.
pub const ALL_VOLUMES: &str = "/.reserved/volumes";
/// Below this one HDFS has all of `/` again, undecrypted, for distcp. Nothing is decrypted here, so it is the same.
const RAW: &str = "/.reserved/raw";
/// The directory of both, which is in no bucket.
const RESERVED: &[u8] = b".reserved";

/// What a path names.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Place {
    /// Above all volumes.
    Top,
    /// A volume.
    Volume(String),
    /// What is in a bucket: a path without slashes at its ends; empty for the bucket's own directory.
    In(BucketAddress, Bytes),
}

impl Place {
    /// The place of `name` in this directory.
    ///
    /// # Errors
    /// `InvalidPath` where a volume or bucket cannot be called that.
    pub fn join(&self, name: &[u8]) -> Result<Self, Error> {
        let text = || String::from_utf8(name.to_vec()).map_err(|_| invalid(&String::from_utf8_lossy(name), "no UTF-8"));
        Ok(match self {
            Self::Top => Self::Volume(text()?),
            Self::Volume(volume) => Self::In(BucketAddress { volume: volume.clone(), bucket: text()? }, Bytes::new()),
            Self::In(bucket, path) if path.is_empty() => Self::In(bucket.clone(), Bytes::copy_from_slice(name)),
            Self::In(bucket, path) => Self::In(bucket.clone(), [path, &b"/"[..], name].concat().into()),
        })
    }

    /// The last part of its path; empty for what has no name here.
    pub fn name(&self) -> &[u8] {
        match self {
            Self::Top => b"",
            Self::Volume(volume) => volume.as_bytes(),
            Self::In(bucket, path) if path.is_empty() => bucket.bucket.as_bytes(),
            Self::In(_, path) => path.rsplit(|byte| *byte == b'/').next().unwrap_or_default(),
        }
    }

    /// Refuses it as the place of something new where Hadoop's clients could not use that. What S3 put at such a place can still be read, renamed and deleted.
    ///
    /// # Errors
    /// `InvalidPath`.
    pub(super) fn check_new(&self) -> Result<(), Error> {
        let Self::In(_, path) = self else { return Ok(()) };
        let why = if path.contains(&b':') {
            "Hadoop's clients cannot list a directory that has a name with `:`"
        } else if path.split(|byte| *byte == b'/').next() == Some(RESERVED) {
            "`.reserved` cannot be made at the top of a bucket"
        } else {
            return Ok(());
        };
        Err(invalid(&String::from_utf8_lossy(path), why))
    }
}

/// What `/` leads to.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Root {
    /// All volumes.
    #[default]
    Volumes,
    /// One bucket, so that paths are as short as HDFS has them.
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
            _ => Err(Error::invalid(format!("`{text}` is neither `/` nor `/VOLUME/BUCKET`"))),
        }
    }
}

impl Root {
    /// Finds what an absolute path names. Slashes in a row count as one.
    ///
    /// # Errors
    /// `InvalidPath`: it is relative, or has a part `.` or `..`.
    pub fn find(&self, path: &str) -> Result<Place, Error> {
        if !path.starts_with('/') {
            return Err(invalid(path, "an absolute path is needed"));
        }
        if path.split('/').any(|part| part == "." || part == "..") {
            return Err(invalid(path, "`.` and `..` are no names"));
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

    /// Whether it is `/.reserved`, which only S3 can make. The paths of entries below it lead elsewhere, into other buckets even, so nobody who walks `/` may be told of them.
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
