//! Gives an entry in another bucket the attributes that a rename would keep, without admitting further users.
//!
//! ORDER: a copy is created for its owner alone. It gets its mode and POSIX ACL only after its group.

use anyhow::{Result, ensure};
use ozone_client::fs::status::FileStatus;
use ozone_client::proto::om::v1::{self as om, SetAttributes};
use ozone_common::name::POSIX_ACL;
use ozone_common::{Error, ErrorCode};
use prost::Message;

use super::tree::UNFINISHED;
use super::way::enforces_modes;
use super::{Location, Move};

impl Move<'_> {
    /// Returns the mode that the entry is to have, or `None` if the destination's rules for objects are to apply.
    ///
    /// # Errors
    /// Fails if a mode or an ACL keeps readers from the entry, and the destination does not enforce modes.
    pub fn mode(&self) -> Result<Option<u32>> {
        let status = FileStatus::from(self.info.clone());
        let stored = self.info.attributes.as_ref().and_then(|attributes| attributes.mode);
        let enforced = stored.filter(|_| enforces_modes(&self.route.source));
        let warn = |text| self.warnings.add(&self.to, text);
        if !enforces_modes(&self.route.target) {
            let readable = if status.is_directory { 0o055 } else { 0o044 };
            ensure!(
                self.lost_bits == 0 && enforced.is_none_or(|mode| mode & readable == readable && !status.has_acl()),
                "the destination does not enforce its mode and ACL, or those of its directories; \
                 to give them up, use -cp and -rm"
            );
            if enforced.is_some() {
                warn("the bucket does not enforce modes, so its policies and native ACLs decide on access");
            }
            return Ok(stored);
        }
        if self.lost_bits == 0 {
            return Ok(enforced);
        }
        if status.mode & self.lost_bits != 0 {
            warn("the mode is narrowed, because its old bucket or directory kept users out; use -chmod to share");
        }
        Ok(Some(status.mode & !self.lost_bits))
    }

    /// Returns the attributes with which to create an entry that is to have `mode`.
    pub fn initial_attributes(&self, mode: Option<u32>) -> Option<om::Attributes> {
        let private = if self.info.is_directory { 0o700 } else { 0o600 };
        let mode = mode.map(|mode| if enforces_modes(&self.route.target) { private } else { mode });
        let block_size = self.info.attributes.as_ref().map_or(0, |attributes| attributes.block_size);
        (mode.is_some() || block_size != 0).then(|| om::Attributes { mode, block_size, ..om::Attributes::default() })
    }

    /// Changes the attributes of the destination.
    pub async fn set(&self, change: SetAttributes) -> Result<(), Error> {
        let fs = self.shell.fs.with_unenforced_modes();
        fs.set_attributes(&self.shell.context(), &self.to.resolved(), change).await
    }

    /// Changes the attributes in which `copy`, the status of the destination, differs from the source. Returns
    /// whether the native ACL is kept.
    ///
    /// # Errors
    /// Fails if an extended attribute cannot be kept, or the mode cannot be narrowed. Any other change that the OM
    /// refuses causes a warning.
    pub async fn keep_attributes(&self, copy: om::KeyInfo, mode: Option<u32>) -> Result<bool> {
        self.keep_s3_acl(&copy).await?;
        let keeps_native_acl = self.keep_native_acl().await?;
        if kms_key(&self.info).is_some_and(|key| kms_key(&copy) != Some(key)) {
            self.warnings.add(&self.to, "the bucket's default encryption replaces the KMS key");
        }
        let (source, copy) = (FileStatus::from(self.info.clone()), FileStatus::from(copy));
        let none = SetAttributes::default;

        let missing = source.attributes().filter(|it| it.0 != UNFINISHED && !copy.extended.contains(it));
        let change = SetAttributes { extended: missing.cloned().collect(), ..none() };
        if !change.extended.is_empty() {
            self.set(change).await?;
        }
        if (source.modified_ms, source.accessed_ms) != (copy.modified_ms, copy.accessed_ms) {
            let (modified_ms, accessed_ms) = (Some(source.modified_ms), Some(source.accessed_ms));
            self.if_allowed("times", self.set(SetAttributes { modified_ms, accessed_ms, ..none() }).await)?;
        }
        let has_no_group = mode.is_none() && source.group.is_empty();
        let keeps_group = has_no_group || source.group() == copy.group() || {
            let changed = self.set(SetAttributes { group: Some(source.group().to_owned()), ..none() }).await;
            self.if_allowed("group", changed)?.is_some()
        };
        if let Some(mode) = mode {
            let acl = posix_acl(&source).filter(|_| enforces_modes(&self.route.source));
            let (mode, acl) = if keeps_group { (mode, acl) } else { for_other_group(mode, acl.as_deref()) };
            if (mode, &acl) != (copy.mode, &posix_acl(&copy)) {
                let removed = Vec::from_iter((acl.is_none() && copy.has_acl()).then(|| POSIX_ACL.to_owned()));
                let extended = acl.into_iter().map(|acl| (POSIX_ACL.to_owned(), acl.into())).collect();
                let changed = self.set(SetAttributes { mode: Some(mode), extended, removed, ..none() }).await;
                let is_set = self.if_allowed("mode and POSIX ACL", changed)?.is_some();
                // An ACL's mask is safe only if it is empty, because the ACLs may name different users.
                let allowed = if copy.has_acl() || source.has_acl() { mode & !0o070 } else { mode };
                ensure!(
                    is_set || !enforces_modes(&self.route.target) || copy.mode & 0o077 & !allowed == 0,
                    "the destination admits further users, and you may not change its mode"
                );
            }
        }
        if source.owner != copy.owner {
            self.if_allowed("owner", self.set(SetAttributes { owner: Some(source.owner), ..none() }).await)?;
        }
        Ok(keeps_native_acl)
    }

    /// Turns the OM's refusal of a request that keeps `attribute` into a warning.
    fn if_allowed<T>(&self, attribute: &str, outcome: Result<T, Error>) -> Result<Option<T>, Error> {
        use ErrorCode::{InvalidBucketState, NotSupported, PermissionDenied};
        match outcome {
            Err(Error { code: PermissionDenied | NotSupported | InvalidBucketState, .. }) => {
                self.warnings.add(&self.to, format!("you may not keep the {attribute}"));
                Ok(None)
            }
            outcome => outcome.map(Some),
        }
    }

    /// Replaces the entries that the destination has inherited with those of the source. Public entries are dropped,
    /// because the source's bucket may have blocked them. Returns whether the user may do so.
    async fn keep_native_acl(&self) -> Result<bool, Error> {
        let (client, ctx) = (&self.shell.connection.client, self.shell.context());
        let object = |Location { bucket, path }: &Location| {
            let om::BucketAddress { volume, bucket } = bucket.clone();
            Some(om::AclObject { volume, bucket, key: path.clone(), prefix: false })
        };
        let keep = async {
            // The first entry is the owner's.
            let read = async |location| client.get_acl(&ctx, om::GetAcl { object: object(location) }).await;
            let (source, copy) = futures::try_join!(read(&self.from), read(&self.to))?;
            let is_named = |entry: &String| entry.starts_with("user:") || entry.starts_with("group:");
            let (entries, public): (Vec<_>, Vec<_>) = source.entries.into_iter().skip(1).partition(is_named);
            if !public.is_empty() {
                self.warnings.add(&self.to, "the public entries of the native ACL are not kept");
            }
            if !entries.iter().eq(copy.entries.iter().skip(1)) {
                let change = om::ChangeAcl { object: object(&self.to), mode: om::AclMode::Set.into(), entries };
                client.change_acl(&ctx, change).await?;
            }
            Ok(())
        };
        self.if_allowed("native ACL, so the destination's default entries apply", keep.await).map(|kept| kept.is_some())
    }

    /// Keeps the grants to users, if they are in force in both buckets.
    async fn keep_s3_acl(&self, copy: &om::KeyInfo) -> Result<(), Error> {
        let Self { shell, to, info, .. } = self;
        let mut grants = info.meta.as_ref().and_then(|meta| meta.acl.clone()).unwrap_or_default().grants;
        if grants.iter().all(|grant| grant.user == info.owner) && !info.withheld.iter().any(|part| part == "ACL") {
            return Ok(());
        }
        let count = grants.len();
        let is_in_force = self.has_s3_acls(&self.from).await? && self.has_s3_acls(to).await?;
        grants.retain(|grant| is_in_force && !info.is_directory && grant.grantee() == om::S3Grantee::User);
        if grants.len() < count || count == 0 {
            self.warnings.add(to, "an S3 ACL keeps only its grants to users, and only if both buckets enable ACLs");
        }
        if !grants.is_empty() {
            let request = om::SetS3Acl {
                bucket: Some(to.bucket.clone()),
                key: to.path.clone(),
                acl: Some(om::S3Acl { grants }),
                if_generation: copy.generation,
                ..om::SetS3Acl::default()
            };
            self.if_allowed("S3 ACL", shell.connection.client.set_s3_acl(&shell.context(), request).await)?;
        }
        Ok(())
    }

    /// Returns whether the user can see that the bucket of `location` enables S3 ACLs.
    async fn has_s3_acls(&self, location: &Location) -> Result<bool, Error> {
        let (address, kind) = (Some(location.bucket.clone()), om::SettingKind::OwnershipControls.into());
        let request = om::GetSetting { address, kind };
        let found = self.shell.connection.client.get_setting(&self.shell.context(), request).await;
        let document = self.if_allowed("S3 ACL", found)?.and_then(|setting| setting.document);
        let controls = document.and_then(|document| om::OwnershipControls::decode(document).ok());
        Ok(controls.is_some_and(|controls| controls.ownership() != om::ObjectOwnership::BucketOwnerEnforced))
    }
}

fn kms_key(info: &om::KeyInfo) -> Option<&str> {
    Some(info.meta.as_ref()?.encryption.as_ref()?.key.as_str()).filter(|key| !key.is_empty())
}

fn posix_acl(status: &FileStatus) -> Option<String> {
    let (_, text) = status.extended.iter().find(|(name, _)| name == POSIX_ACL)?;
    Some(String::from_utf8_lossy(text).into_owned())
}

/// Narrows a mode and a stored ACL for an entry that has another group, so that the members of neither group gain.
fn for_other_group(mode: u32, acl: Option<&str>) -> (u32, Option<String>) {
    let entries = || acl.into_iter().flat_map(|acl| acl.split(','));
    let narrowed = entries().map(|entry| match entry.split_once("group::") {
        Some((scope @ ("" | "default:"), _)) => format!("{scope}group::---"),
        _ => entry.to_owned(),
    });
    let acl = acl.map(|_| narrowed.collect::<Vec<_>>().join(","));
    let common = mode >> 3 & mode & 0o7;
    match entries().find_map(|entry| entry.strip_prefix("group::")) {
        // The middle bits are the ACL's mask, which the named entries need.
        Some(letters) => {
            let bits = letters.bytes().fold(0, |bits, letter| bits << 1 | u32::from(letter != b'-'));
            (mode & !0o007 | common & bits, acl)
        }
        None => (mode & !0o077 | common << 3 | common, acl),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_group_gains_from_a_change_of_group() {
        for (mode, acl, expected_mode, expected_acl) in [
            (0o644, None, 0o644, None),
            (0o1770, None, 0o1700, None),
            (0o604, None, 0o600, None),
            (0o665, Some("user:bob:rw-,group::r--"), 0o664, Some("user:bob:rw-,group::---")),
            (0o644, Some("group::---,group:dev:r--"), 0o640, Some("group::---,group:dev:r--")),
            (0o750, Some("default:user::rwx,default:group::r-x"), 0o700, Some("default:user::rwx,default:group::---")),
        ] {
            assert_eq!(
                for_other_group(mode, acl),
                (expected_mode, expected_acl.map(str::to_owned)),
                "{mode:o} {acl:?}"
            );
        }
    }
}
