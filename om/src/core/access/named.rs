//! Collects the users and groups that may have access to a path. The decision on each is made elsewhere.

use std::collections::BTreeSet;
use std::ops::Bound;

use ozone_common::id::BucketId;
use ozone_iam::Grantee;
use ozone_kvstore::Read;

use super::mode::Inode;
use super::policy::BucketRulesCache;
use super::resolve::Resolved;
use crate::core::command::Address;
use crate::core::identity::acl::longest_prefix;
use crate::core::{CoreError, NamespaceView};
use crate::tables::acl::AclRow;
use crate::tables::bucket::{BucketRow, Layout};
use crate::tables::identity::{self, IdentityKind};
use crate::tables::key::{self, KeyRow};
use crate::tables::secret::{self, SecretRow};
use crate::tables::{decode, volume};

/// Names of users and groups.
#[derive(Default)]
pub(crate) struct Names {
    pub users: BTreeSet<String>,
    pub groups: BTreeSet<String>,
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

    pub(super) fn add_row(&mut self, row: &KeyRow) {
        self.add_acl(&row.metadata.owner, &row.metadata.acl);
        self.add_s3_acl(
            row.metadata.meta.as_ref().and_then(|meta| meta.s3_acl.as_ref()).map(ozone_iam::acl_from_om).as_ref(),
        );
        for (is_group, name) in Inode::new(&row.metadata.owner, row).named() {
            if is_group { &mut self.groups } else { &mut self.users }.insert(name.into_owned());
        }
    }
}
