//! Moves one file to another bucket.
//!
//! ORDER: the source is deleted last, and only if it has not changed since it was copied. A copy is never deleted or
//! replaced, even after a failure, because another mover may have deleted its source meanwhile.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use ozone_client::KeyReader;
use ozone_client::copy::{HEADERS_NOT_INHERITED, Inherit, inherited_meta};
use ozone_client::fs::status::FileStatus;
use ozone_client::proto::common::v1::Durability;
use ozone_client::proto::om::v1 as om;
use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode};

use super::way::enforces_modes;
use super::{CHANGED, Move};

impl Move<'_> {
    /// Moves a file, or finishes the move of a file that an earlier command has copied.
    pub async fn move_file(&self) -> Result<()> {
        let Self { shell, from, to, info, .. } = self;
        self.check_movable()?;
        let mut mode = self.mode()?;
        let mut is_foreign = false;
        shell.fs.check_removable(&shell.context(), &from.resolved(), true).await?;
        let copy = match to.info(shell).await {
            Ok(existing) => {
                let exists =
                    Error::new(ErrorCode::KeyAlreadyExists, format!("`{to}` exists, and is not a safe copy of it"));
                is_foreign = existing.owner != shell.connection.user().await?;
                ensure!(!is_foreign || existing.owner == info.owner, exists);
                ensure!(self.is_safe(&existing).await? && self.is_copied_to(&existing).await?, exists);
                // A new copy would have no mode of its own, so this one's must not exceed the source's default.
                let own = existing.attributes.as_ref().and_then(|attributes| attributes.mode);
                let own = own.filter(|_| enforces_modes(&self.route.target));
                mode = mode.or_else(|| own.map(|own| own & FileStatus::from(info.clone()).mode));
                existing
            }
            // A user who may only write cannot tell whether the name is free, but the commit checks that too.
            Err(Error { code: ErrorCode::KeyNotFound | ErrorCode::PermissionDenied, .. }) => {
                let generation = self.copy(mode).await?.generation;
                let copy = to.info(shell).await.with_context(|| format!("cannot check its copy `{to}`"))?;
                ensure!(copy.generation == generation, "`{to}` was replaced during the move");
                copy
            }
            Err(error) => return Err(error.into()),
        };
        let finish = async {
            let revision = self.unchanged_revision().await?;
            let keeps_native_acl = self.keep_attributes(copy, mode).await?;
            ensure!(keeps_native_acl || !is_foreign, "you may not set the native ACL of the destination");
            anyhow::Ok(from.delete(shell, revision).await?)
        };
        finish.await.with_context(|| format!("its copy `{to}` remains"))
    }

    fn check_movable(&self) -> Result<()> {
        ensure!(self.info.lease == 0, "it is open for writing");
        let meta = self.info.meta.as_ref();
        let lock = meta.and_then(|meta| meta.lock).unwrap_or_default();
        let is_retained = u64::try_from(jiff::Timestamp::now().as_millisecond()).is_ok_and(|now| now < lock.until_ms);
        ensure!(!is_retained && !lock.held(), "it has a retention or a legal hold");
        ensure!(
            self.route.target.is_encrypted || meta.is_none_or(|meta| meta.encryption.is_none()),
            "it is encrypted, and the destination has no default encryption; to decrypt it, use -cp and -rm"
        );
        Ok(())
    }

    /// Commits the copy, unless the destination exists.
    async fn copy(&self, mode: Option<u32>) -> Result<om::KeyCommitted, Error> {
        let Self { shell, route, from, to, info, .. } = self;
        let source = shell.fs.copy_source(&shell.context(), &from.resolved()).await?;
        if source.info().generation != info.generation {
            return Err(Error::new(ErrorCode::KeyChanged, CHANGED));
        }
        let mut meta = inherited_meta(source.info(), Inherit::ALL)?;
        // Unlike a copy, a moved object keeps its website redirect.
        meta.headers = source.info().meta.as_ref().map(|own| own.headers.clone()).unwrap_or_default();
        let [storage_class, _redirect] = HEADERS_NOT_INHERITED;
        if meta.headers.remove(storage_class).is_some() {
            self.warnings.add(to, "the bucket's replication replaces the storage class");
        }
        let request = om::CommitKey {
            bucket: Some(to.bucket.clone()),
            key: to.path.clone(),
            meta: Some(meta),
            conditions: Some(om::Conditions { if_absent: true, ..om::Conditions::default() }),
            attributes: self.initial_attributes(mode),
            bucket_id: route.target.id,
            ..om::CommitKey::default()
        };
        let mut bucket = route.target.clone();
        bucket.set_durability(self.durability());
        shell.connection.client.copy_key(&shell.context(), &source, &bucket, request, drop).await
    }

    /// Returns the durability of the copy. Data that is on disks must not be only in memory when its source is deleted.
    fn durability(&self) -> Durability {
        match self.route.source.durability() {
            Durability::Memory => self.route.target.durability(),
            _ => Durability::Disk,
        }
    }

    /// Returns whether `existing`, which is at the destination, is stored as safely as a new copy would be, and has no
    /// S3 grants that a new copy would lack.
    async fn is_safe(&self, existing: &om::KeyInfo) -> Result<bool> {
        let Self { shell, route, to, info, .. } = self;
        if existing.is_directory {
            return Ok(false);
        }
        let (bucket, key) = (Some(to.bucket.clone()), to.path.clone());
        let lookup = om::LookupKey { bucket, key, want_data: true, ..om::LookupKey::default() };
        let found = shell.connection.client.lookup_key(&shell.context(), lookup).await?;
        let Some(copy) = found.info.as_ref().filter(|copy| copy.generation == existing.generation) else {
            return Ok(false);
        };
        let is_encrypted = copy.meta.as_ref().is_some_and(|meta| meta.encryption.is_some());
        // Until an upgrade is finalized, the OM does not report the durability of blocks.
        let durability = match found.shareable() {
            Durability::Unspecified => route.target.durability(),
            known => known,
        };
        let is_durable = durability != Durability::Memory || self.durability() == Durability::Memory;
        let is_replicated = copy.replication.parse::<Replication>()? == route.target.replication.parse()?;
        let grants =
            |info: &om::KeyInfo| info.meta.as_ref().and_then(|meta| meta.acl.clone()).unwrap_or_default().grants;
        let kept = grants(info);
        let is_kept = |grant: &om::S3Grant| {
            grant.grantee() == om::S3Grantee::User && (grant.user == copy.owner || kept.contains(grant))
        };
        Ok((is_encrypted || !route.target.is_encrypted)
            && (found.blocks.is_empty() || is_durable && is_replicated)
            && grants(copy).iter().all(is_kept)
            && !copy.withheld.iter().any(|part| part == "ACL"))
    }

    /// Returns whether `existing`, which is at the destination, is a later file with the same metadata and data.
    ///
    /// Of two equal files, only the earlier one can thus be deleted, whichever moves run at the same time.
    async fn is_copied_to(&self, existing: &om::KeyInfo) -> Result<bool> {
        let Self { shell, from, to, info, .. } = self;
        if existing.lease != 0
            || existing.generation <= info.generation
            || existing.length != info.length
            || !has_same_metadata(existing, info)?
        {
            return Ok(false);
        }
        // Writers assert their digests, so only the data proves that the files are equal.
        let (source, mut source_data) = shell.fs.open(&shell.context(), &from.resolved(), 0, None).await?;
        let (copy, mut copy_data) = shell.fs.open(&shell.context(), &to.resolved(), 0, None).await?;
        if (source.generation, copy.generation) != (info.generation, existing.generation) {
            return Ok(false);
        }
        let (mut left, mut right, mut compared) = (Bytes::new(), Bytes::new(), 0);
        while compared < info.length {
            refill(&mut left, &mut source_data).await?;
            refill(&mut right, &mut copy_data).await?;
            let length = left.len().min(right.len());
            if length == 0 || left.split_to(length) != right.split_to(length) {
                return Ok(false);
            }
            compared += length as u64;
        }
        Ok(true)
    }
}

/// Returns whether two entries have the same headers, user metadata and tags.
pub fn has_same_metadata(first: &om::KeyInfo, second: &om::KeyInfo) -> Result<bool, Error> {
    let metadata = |info| inherited_meta(info, Inherit::ALL).map(|meta| (meta.headers, meta.user, meta.tags));
    Ok(metadata(first)? == metadata(second)?)
}

/// Reads the next chunk into `buffer` if that is empty.
async fn refill(buffer: &mut Bytes, reader: &mut Option<KeyReader>) -> Result<(), Error> {
    if let Some(reader) = reader.as_mut().filter(|_| buffer.is_empty()) {
        *buffer = reader.next().await?.unwrap_or_default();
    }
    Ok(())
}
