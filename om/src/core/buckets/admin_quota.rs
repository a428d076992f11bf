//! A quota that an admin has set binds the owner, who can change it only within that limit.
//!
//! A row stores each quota together with the admin's limit. That limit is absent if it equals the quota. It
//! outlasts a change of owner or a rename.
//!
//! The owner cannot delete a volume or bucket that has such a limit, because she could then create it without one. As
//! in HDFS, a directory can be deleted with its quota: that needs write access to its parent, which gives the same
//! space anyway.

use std::fmt::Display;

use ozone_common::{Error, ErrorCode};

use crate::core::command::{Address, Caller};
use crate::core::identity::tenant;
use crate::core::{CoreError, NamespaceView};
use crate::tables::bucket::BucketRow;

/// A caller's authority over the quotas of one volume, or of one bucket and its directories.
pub(crate) struct QuotaRights {
    pub is_admin: bool,
}

impl QuotaRights {
    /// Returns the caller's authority in a volume. A tenant's admin has none, because its quotas limit the tenant.
    pub const fn on_volume(caller: &Caller) -> Self {
        Self { is_admin: caller.admin }
    }

    /// Returns the caller's authority in a bucket of `volume`.
    pub fn on_bucket(
        view: &NamespaceView<'_>,
        caller: &Caller,
        volume: &str,
        bucket: &BucketRow,
    ) -> Result<Self, CoreError> {
        let is_admin = bucket.posix_permissions && caller.superuser || tenant::is_admin(view, caller, volume)?;
        Ok(Self { is_admin })
    }

    /// Returns the caller's authority over the directories of the bucket at `address`, which is no link.
    ///
    /// # Errors
    /// `PermissionDenied` unless the caller owns or administers the bucket.
    pub fn on_directories(
        view: &NamespaceView<'_>,
        caller: &Caller,
        address: &Address,
        bucket: &BucketRow,
    ) -> Result<Self, CoreError> {
        let rights = Self::on_bucket(view, caller, address.volume.as_str(), bucket)?;
        if !rights.is_admin {
            caller.require_owner(&bucket.owner, format_args!("bucket `{address}`"))?;
        }
        Ok(rights)
    }

    const fn is_bound(&self) -> bool {
        !self.is_admin
    }

    /// Returns the quota after a request to change it from `current`, and updates the admin's `limit` to match.
    ///
    /// # Errors
    /// `PermissionDenied` if the request exceeds a limit that binds the caller. The message counts it in `unit`.
    pub fn change(
        &self,
        current: u64,
        limit: &mut Option<u64>,
        requested: Option<u64>,
        unit: &str,
    ) -> Result<u64, Error> {
        let Some(requested) = requested else { return Ok(current) };
        let maximum = if self.is_bound() { limit.unwrap_or(current) } else { requested };
        if maximum != 0 && !(1..=maximum).contains(&requested) {
            let text = format!("an admin has set a quota of {maximum} {unit}; only an admin may raise or remove it");
            return Err(Error::new(ErrorCode::PermissionDenied, text));
        }
        *limit = (maximum != requested).then_some(maximum);
        Ok(requested)
    }

    /// Checks that the caller may delete `resource`, which has these quotas and admin's limits.
    pub fn check_delete(&self, resource: impl Display, quotas: [(u64, Option<u64>); 2]) -> Result<(), Error> {
        if self.is_bound() && quotas.iter().any(|(quota, limit)| limit.unwrap_or(*quota) != 0) {
            let text = format!("an admin has set a quota on {resource}; only an admin may delete it");
            return Err(Error::new(ErrorCode::PermissionDenied, text));
        }
        Ok(())
    }
}
