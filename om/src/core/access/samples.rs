//! Picks the entries below a folder whose permissions stand for those of all others.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use ozone_common::name::POSIX_ACL;
use ozone_iam::TrashPath;
use prost::Message;

use super::Caller;
use super::named::Names;
use crate::core::queries::walk::Walk;
use crate::core::{CoreError, NamespaceView};
use crate::tables::bucket::{BucketRow, Layout};
use crate::tables::key::{AttributesRow, KeyRow, Metadata};

/// LIMIT: samples that stand for the entries with the same permissions.
const KINDS_MAX: usize = 256;

/// Paths below a folder that stand for all its entries with the same permissions. Those of directories end in `/`.
#[derive(Default)]
pub(crate) struct Samples {
    /// One path for each combination of mode, group and ACLs, below each combination of those.
    kinds: Vec<Bytes>,
    /// The same for the entries of each owner.
    owned: BTreeMap<String, Vec<Bytes>>,
    /// The users and groups that these entries name.
    pub names: Names,
    /// Whether a limit has left entries out.
    pub is_partial: bool,
}

impl Samples {
    /// Finds the samples below `folder`, outside the trash. The bucket is no link.
    pub fn below(view: &NamespaceView<'_>, bucket: &BucketRow, folder: &[u8]) -> Result<Self, CoreError> {
        let mut samples = Self::default();
        let is_tree = bucket.layout() == Layout::FileSystemOptimized;
        let (mut numbers, mut seen) = (BTreeMap::new(), BTreeSet::new());
        // The directories on the way to the current entry, each with the permissions that occur down to it.
        let mut above: Vec<(Bytes, BTreeSet<usize>)> = Vec::new();
        let mut walk = Walk::from(view, bucket, Bound::Excluded(folder), None)?;
        for _ in 0..=view.limits.sampled_entries {
            let Some((path, row)) = walk.next()?.filter(|(path, _)| path.starts_with(folder)) else {
                return Ok(samples);
            };
            if is_tree && row.is_subdirectory() && TrashPath::parse(&path).is_some() {
                walk.skip_directory();
                continue;
            }
            while above.pop_if(|(directory, _)| !path.starts_with(directory)).is_some() {}
            let next = numbers.len();
            let number = *numbers.entry(permissions_of(&row)).or_insert(next);
            let mut way = above.last().map(|(_, way)| way.clone()).unwrap_or_default();
            for owner in [None, Some(&row.metadata.owner)] {
                if !seen.insert((owner.cloned(), number, way.clone())) {
                    continue;
                }
                let paths = owner.map_or(&mut samples.kinds, |owner| samples.owned.entry(owner.clone()).or_default());
                samples.is_partial |= paths.len() == KINDS_MAX;
                paths.extend((paths.len() < KINDS_MAX).then(|| path.clone()));
                samples.names.add_row(&row);
            }
            if row.is_subdirectory() {
                way.insert(number);
                above.push((path, way));
            }
        }
        Ok(Self { is_partial: true, ..samples })
    }

    /// Returns the samples that can differ for `caller`.
    pub fn paths<'a>(&'a self, caller: &Caller) -> impl Iterator<Item = &'a Bytes> {
        let owned = self.owned.iter().filter(move |(owner, _)| caller.is(owner));
        self.kinds.iter().chain(owned.flat_map(|(_, paths)| paths))
    }
}

/// Returns a value that is the same for entries with the same permissions, apart from their owners.
fn permissions_of(row: &KeyRow) -> (bool, Vec<u8>, Option<Vec<u8>>) {
    let AttributesRow { mode, group, mut extended, .. } = row.metadata.attributes.clone().unwrap_or_default();
    extended.retain(|attribute| attribute.name == POSIX_ACL);
    let attributes = Some(AttributesRow { mode, group, extended, ..AttributesRow::default() });
    let native = KeyRow {
        metadata: Metadata { attributes, acl: row.metadata.acl.clone(), ..Metadata::default() },
        ..KeyRow::default()
    };
    let s3_acl = row.metadata.meta.as_ref().and_then(|meta| meta.s3_acl.as_ref());
    (row.is_directory(), native.encode_to_vec(), s3_acl.map(Message::encode_to_vec))
}
