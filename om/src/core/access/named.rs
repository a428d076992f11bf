//! Collects the users and groups that may have access to a path. The decision on each is made elsewhere.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::BucketId;
use ozone_common::name::POSIX_ACL;
use ozone_iam::{Grantee, TrashPath};
use ozone_kvstore::Read;
use prost::Message;

use super::mode::Inode;
use super::policy::BucketRulesCache;
use super::resolve::Resolved;
use crate::core::command::{Address, Caller};
use crate::core::identity::acl::longest_prefix;
use crate::core::queries::walk::Walk;
use crate::core::{CoreError, NamespaceView};
use crate::tables::acl::AclRow;
use crate::tables::bucket::{BucketRow, Layout};
use crate::tables::identity::{self, IdentityKind};
use crate::tables::key::{self, AttributesRow, KeyRow};
use crate::tables::secret::{self, SecretRow};
use crate::tables::{decode, volume};

/// Names of users and groups.
#[derive(Default)]
pub(crate) struct Names {
    pub users: BTreeSet<String>,
    pub groups: BTreeSet<String>,
}

/// LIMIT: entries below a folder that [`Samples::below`] reads.
const WALKED_MAX: usize = if cfg!(test) { 20 } else { 100_000 };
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
        for _ in 0..=WALKED_MAX {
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
            for owner in [None, Some(&row.owner)] {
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
    let AttributesRow { mode, group, mut extended, .. } = row.attributes.clone().unwrap_or_default();
    extended.retain(|attribute| attribute.name == POSIX_ACL);
    let attributes = Some(AttributesRow { mode, group, extended, ..AttributesRow::default() });
    let native = KeyRow { attributes, acl: row.acl.clone(), ..KeyRow::default() };
    let s3_acl = row.meta.as_ref().and_then(|meta| meta.s3_acl.as_ref());
    (row.is_directory(), native.encode_to_vec(), s3_acl.map(Message::encode_to_vec))
}

impl Names {
    /// Returns those that have a key or a row of their own, and whether a table has more than `limit` of them.
    pub fn stored(view: &dyn Read, limit: usize) -> Result<(Self, bool), CoreError> {
        let (mut names, mut has_more) = (Self::default(), false);
        for (kind, found) in [(IdentityKind::User, &mut names.users), (IdentityKind::Group, &mut names.groups)] {
            let mut rows = view.scan_prefix(identity::TABLE, &kind.key(""), Bound::Unbounded)?;
            for row in rows.by_ref().take(limit) {
                found.insert(identity::name(&row?.0)?);
            }
            has_more |= rows.next().is_some();
        }
        let mut rows = view.scan_prefix(secret::TABLE, b"", Bound::Unbounded)?;
        for row in rows.by_ref().take(limit) {
            let (access_key, value) = row?;
            let row: SecretRow = decode(secret::TABLE, value)?;
            names.users.insert(row.owner(&String::from_utf8_lossy(&access_key)).to_owned());
        }
        Ok((names, has_more || rows.next().is_some()))
    }

    /// Returns those that the rules on the way to `path` name. The bucket is no link.
    pub fn in_rules(
        view: &NamespaceView<'_>,
        (address, bucket): (&Address, &BucketRow),
        path: &[u8],
    ) -> Result<Self, CoreError> {
        let mut names = Self::default();
        let volume = volume::get(view, address.volume.as_str())?.unwrap_or_default();
        let prefix = longest_prefix(view, bucket, path)?.unwrap_or_default();
        for (owner, acl) in [(&volume.owner, &volume.acl), (&bucket.owner, &bucket.acl), (&prefix.owner, &prefix.acl)] {
            names.add_acl(owner, acl);
        }
        let access = BucketRulesCache::default().get(view, 0, address.bucket.as_str(), bucket)?;
        names.add_s3_acl(access.acl.as_ref());
        if let Some(policy) = &access.policy {
            names.users.extend(policy.named_users().cloned());
            for share in policy.shares() {
                if share.is_group { &mut names.groups } else { &mut names.users }.insert(share.name.clone());
            }
        }
        if bucket.layout() == Layout::FileSystemOptimized {
            let resolved = Resolved::new(view, bucket, path)?;
            resolved.ancestors.iter().map(|it| &it.row).chain(&resolved.entry).for_each(|row| names.add_row(row));
        } else if let Some(row) = key::get(view, BucketId(bucket.id), path)? {
            names.add_row(&row);
        }
        names.users.remove("");
        Ok(names)
    }

    fn add_acl(&mut self, owner: &str, acl: &[AclRow]) {
        self.users.insert(owner.to_owned());
        for entry in acl.iter().filter(|entry| !entry.is_public()) {
            if entry.is_group() { &mut self.groups } else { &mut self.users }.insert(entry.name.clone());
        }
    }

    fn add_s3_acl(&mut self, acl: Option<&ozone_iam::Acl>) {
        for grant in acl.iter().flat_map(|acl| &acl.grants) {
            if let Grantee::User(user) = &grant.grantee {
                self.users.insert(user.clone());
            }
        }
    }

    fn add_row(&mut self, row: &KeyRow) {
        self.add_acl(&row.owner, &row.acl);
        self.add_s3_acl(row.meta.as_ref().and_then(|meta| meta.s3_acl.as_ref()).map(ozone_iam::acl_from_om).as_ref());
        for (is_group, name) in Inode::new(&row.owner, row).named() {
            if is_group { &mut self.groups } else { &mut self.users }.insert(name.into_owned());
        }
    }
}
