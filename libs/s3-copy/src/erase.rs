//! Follows the versions that the source has deleted for good.

use std::collections::HashSet;

use http::Method;
use ozone_proto::om::v1 as om;
use ozone_s3::replica;

use crate::copier::{Copier, Item};
use crate::error::{Error, Result};
use crate::import::Mode;
use crate::listing::{Kind, Listing, NULL, VERSIONS_MAX, Version};
use crate::replicate::Kept;
use crate::report::Outcome;

/// Returns the versions of `target` whose IDs `source` lacks.
fn surplus<'v>(source: &[Version], target: &'v [Version]) -> Vec<&'v Version> {
    let ids: HashSet<_> = source.iter().map(|version| &version.id).collect();
    target.iter().filter(|copy| !ids.contains(&copy.id)).collect()
}

impl Item<'_> {
    /// Reports to O3 that the source has erased the version. Returns false if the target's is no copy, and stays.
    async fn erase(self, deletes: bool) -> Result<bool> {
        let request = self.replica_write(Method::DELETE, "")?.header(replica::ERASED, "true")?;
        match request.optional_query("versionId", if deletes { &self.version.id } else { "" }).fetch().await {
            Err(error) if error.status() == 412 => Ok(false),
            outcome => outcome.map(|_| true),
        }
    }

    /// Returns whether the target's version is an import's unchanged copy, and the source has no such version.
    async fn is_stale_copy(self) -> Result<bool> {
        // A listing without versions says nothing about any other.
        if self.copier.source_kind == Kind::Objects && self.version.id != NULL {
            return Ok(false);
        } else if self.version.is_marker {
            return match self.original(Method::HEAD).find_latest().await {
                Err(error) if error.status() == 400 => Ok(false),
                found => Ok(found?.is_none()),
            };
        }
        let head = match self.duplicate(Method::HEAD).fetch().await {
            // It needs a customer's key, or has just been deleted.
            Err(error) if matches!(error.status(), 400 | 404) => return Ok(false),
            head => head?,
        };
        if !head.headers().contains_key(replica::IS_COPY) {
            return Ok(false);
        }
        // ORDER: a listing alone deletes nothing. It may be old, and MinIO omits `a/b` beside `a`.
        match self.original(Method::HEAD).fetch().await {
            Err(error) if error.status() == 404 => Ok(true),
            // The source refuses an ID that another store has issued, so the copy is not its own.
            Err(error) if error.status() == 400 => Ok(false),
            found => found.map(|_| false),
        }
    }
}

impl Copier {
    /// For an import, deletes or reports the copies that the source no longer has, and removes them from `target`.
    pub async fn delete_stale_copies(&self, key: &[u8], source: &[Version], target: &mut Vec<Version>) -> Result<()> {
        let mut candidates = surplus(source, target);
        if !self.options.deletes {
            // Only a current object makes the target's contents differ.
            let is_current = |copy: &&Version| !copy.is_marker && target.last() == Some(copy);
            candidates.retain(|copy| self.options.mode == Mode::Verify && is_current(copy));
        }
        let mut deleted = HashSet::new();
        let mut has_stayed = false;
        for version in candidates {
            // Deleting the marker would bring back a version that has stayed.
            if version.is_marker && has_stayed {
                continue;
            }
            let item = Item { copier: self, key, version };
            let delete =
                async { Ok::<_, Error>(item.is_stale_copy().await? && (!self.may_write() || item.erase(true).await?)) };
            match delete.await {
                Ok(false) => has_stayed = true,
                Ok(true) => {
                    item.record(Outcome::Deleted, "the source no longer has it");
                    deleted.insert(version.id.clone());
                }
                Err(error @ Error::Unsupported) => return Err(error),
                Err(error) => {
                    item.record(Outcome::Failed, &format!("failed to delete the copy: {error}"));
                    // Deleting a later version would bring this one back.
                    break;
                }
            }
        }
        target.retain(|copy| !deleted.contains(&copy.id));
        Ok(())
    }

    /// For site replication, hides the copies of the versions that `work` has erased, or with `deletes` deletes them.
    /// Returns the versions whose deletion the destination has refused.
    pub async fn erase_copies(&self, work: &om::SiteKey, deletes: bool) -> Result<Kept> {
        let key = &work.key[..];
        let times = HashSet::<_>::from_iter(work.erased_ms.iter().copied());
        // ORDER: the source is listed last, so that it has each version that was copied and has not been erased.
        let target = Listing::of_key(&self.target, self.target_kind, key).await?;
        let source = Listing::of_key(&self.source, self.source_kind, key).await?;
        if source.len() > VERSIONS_MAX {
            return Err(Error::invalid(format_args!("the key has over {VERSIONS_MAX} versions to compare")));
        }
        let mut kept = Kept::new();
        // A lock or a missing permission must not hold back the key's new versions.
        let mut is_refused = |version: &Version, outcome: Result<()>| match outcome {
            Err(error) if matches!(error.status(), 400 | 403) && !error.is_transient() => {
                kept.push((version.id.clone(), format!("the copy of a deleted version stays: {error}")));
                Ok(true)
            }
            outcome => outcome.map(|()| false),
        };
        // ORDER: the oldest comes first, so that no erased version becomes current.
        if self.is_foreign() {
            for copy in self.erased_copies(key, (&source, &target), &times).await? {
                let delete = self.target.object(Method::DELETE, key).query("versionId", &copy.id);
                is_refused(copy, delete.fetch().await.map(drop))?;
            }
            return Ok(kept);
        }
        // An import replaces the `null` version, which keeps its ID.
        let source: Vec<_> =
            source.into_iter().filter(|it| it.id != NULL || target.iter().any(|copy| it.matches(copy))).collect();
        for version in surplus(&source, &target) {
            let item = Item { copier: self, key, version };
            let is_erased = times.contains(&version.modified_ms);
            let hides = match is_erased && deletes {
                true => is_refused(version, item.erase(true).await.map(drop))?,
                false => is_erased || work.hides_surplus,
            };
            if hides {
                is_refused(version, item.erase(false).await.map(drop))?;
            }
        }
        Ok(kept)
    }
}
