//! The one table of what each command does besides its own work. It has no default, so a new command must join it.

use ozone_common::name::VolumeName;

use super::{
    AclTarget, Address, BucketChange, Command, CreateBucket, RangerCommand, RestoreCommand, ScheduleOf, SiteCommand,
    TokenChange,
};

/// The properties of a command.
pub(crate) struct Properties {
    pub space: Space,
    pub writes: Writes,
    /// The part of the definitions, which a paired cluster follows, that the command can change.
    pub defines: Option<Defined>,
    /// Whether the command can give out a credential, or decide who may use one.
    pub manages_credentials: bool,
}

/// A command's relation to the space that the OM reserves on a full disk.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Space {
    /// It may not use the reserve.
    Takes,
    /// Background work needs it to move blocks, perhaps off the OM's full disk.
    MovesBlocks,
    /// It may use the reserve, because it shrinks the namespace or because such commands depend on it.
    Frees,
}

/// On whose behalf a command changes a bucket's keys, which decides whether a replica takes it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Writes {
    /// It changes no key's content, or does the OM's own work.
    Maintenance,
    /// It changes keys for a client.
    Keys,
    /// It replaces a key's data with a copy. A user's copy may have other bytes.
    Copy,
    /// It is a step of site replication.
    Mirror,
}

/// A part of the cluster's definitions.
pub(crate) enum Defined {
    /// The users, their credentials and policies, or the set of volumes.
    Cluster,
    Volume(VolumeName),
    /// A bucket, or a link itself.
    Bucket(Address),
    /// A bucket, or the source of a link.
    BucketOrSource(Address),
}

impl Command {
    /// Returns the command's properties.
    pub(crate) fn properties(&self) -> Properties {
        use Defined::{Bucket, BucketOrSource, Cluster, Volume};
        use Space::{Frees, MovesBlocks, Takes};
        let writes = |writes, space| Properties { space, writes, defines: None, manages_credentials: false };
        let maintains = |space| writes(Writes::Maintenance, space);
        let defines = |defined, space| Properties { defines: Some(defined), ..maintains(space) };
        let frees_if = |condition| if condition { Frees } else { Takes };
        match self {
            Self::CommitKey(_)
            | Self::InitiateUpload(_)
            | Self::CommitPart(_)
            | Self::CompleteUpload(_)
            | Self::SetMeta(_)
            | Self::ChangeAcl { object: AclTarget::Key(..), .. }
            | Self::CreateDirectory { .. }
            | Self::Rename(_)
            | Self::SetAttributes(_)
            | Self::OpenFile(_)
            | Self::SyncFile(_)
            | Self::ResumeFile { .. }
            | Self::SetStorage(_)
            | Self::ConcatFiles(_)
            | Self::Restore(RestoreCommand::Start(_) | RestoreCommand::Refuse(_) | RestoreCommand::Step(_)) => {
                writes(Writes::Keys, Takes)
            }
            Self::DeleteKey(_) | Self::DeleteKeys { .. } | Self::DeletePath { .. } => writes(Writes::Keys, Frees),
            Self::RewriteKey(_) => writes(Writes::Copy, Takes),
            Self::Site(
                SiteCommand::SetRules(_, None, _)
                | SiteCommand::Settle(..)
                | SiteCommand::Change(..)
                | SiteCommand::UpdatePair(..)
                | SiteCommand::ConfirmPair(..),
            ) => writes(Writes::Mirror, Frees),
            Self::Site(_) => writes(Writes::Mirror, Takes),

            Self::CreateVolume { .. } | Self::ChangeIdentity { .. } => defines(Cluster, Takes),
            Self::RevokeSecret { .. } => defines(Cluster, Frees),
            Self::PutPolicy { document, .. } => defines(Cluster, frees_if(document.is_none())),
            Self::UpdateVolume { volume, .. } | Self::ChangeAcl { object: AclTarget::Volume(volume), .. } => {
                defines(Volume(volume.clone()), Takes)
            }
            Self::DeleteVolume { volume } | Self::SetSchedule(ScheduleOf::Volume(volume), _) => {
                defines(Volume(volume.clone()), Frees)
            }
            Self::UpdateBucket { address, change: BucketChange { tags: Some(_), .. }, .. }
            | Self::ChangeAcl { object: AclTarget::Prefix(address, _), .. } => {
                defines(BucketOrSource(address.clone()), Takes)
            }
            Self::PutSetting { address, document, .. } => {
                defines(BucketOrSource(address.clone()), frees_if(document.is_none()))
            }
            Self::ChangeShare { address, change } => {
                defines(BucketOrSource(address.clone()), frees_if(matches!(change, super::ShareChange::Revoke(_))))
            }
            Self::SetSchedule(ScheduleOf::Bucket(address), _) => defines(BucketOrSource(address.clone()), Frees),
            Self::CreateBucket(CreateBucket { address, .. })
            | Self::UpdateBucket { address, .. }
            | Self::ChangeAcl { object: AclTarget::Bucket(address), .. } => defines(Bucket(address.clone()), Takes),
            Self::DeleteBucket { address } => defines(Bucket(address.clone()), Frees),
            Self::Ranger(RangerCommand::Bind(..)) => defines(Cluster, Frees),

            Self::GetSecret { .. }
            | Self::SetSecret { .. }
            | Self::CreateAccessKey { .. }
            | Self::PutAccessKey { .. }
            | Self::SetKeyExpiry { .. }
            | Self::ChangeTenantUser { .. } => Properties { manages_credentials: true, ..defines(Cluster, Takes) },
            Self::ChangeUser { .. } => Properties { manages_credentials: true, ..defines(Cluster, Frees) },
            Self::Token(TokenChange::Issue { .. }) => Properties { manages_credentials: true, ..maintains(Takes) },

            Self::Work(_) | Self::RenewGrant { .. } | Self::RecordEpoch { .. } => maintains(MovesBlocks),
            Self::ReleaseGrant { .. }
            | Self::ExpireGrants { .. }
            | Self::AbortUpload { .. }
            | Self::Token(TokenChange::Cancel(_) | TokenChange::CancelAll(_))
            | Self::Purged { .. }
            | Self::ChangePins(_)
            | Self::Checkpoint { .. }
            | Self::AcceptRollback { .. }
            | Self::ReleaseRestore
            | Self::ConfirmRevocations
            | Self::DeferDeletes { .. }
            | Self::ExpireEntries { .. }
            | Self::RemoveEvents { .. }
            | Self::RepairTimes(_)
            | Self::RecoverLease { .. }
            | Self::ExpireLeases { .. }
            | Self::DeleteSnapshot { .. }
            // Only a tick lets snapshots expire.
            | Self::AdvanceSchedule(_)
            // A new version can take permissions away, and replaces the old one.
            | Self::Ranger(RangerCommand::PutChunk { .. } | RangerCommand::Activate { .. } | RangerCommand::Remove(_))
            | Self::Restore(RestoreCommand::Cancel(..) | RestoreCommand::Fail(..) | RestoreCommand::Expire(..))
            // A user can delete nothing before her entry is recorded.
            | Self::RecordEntries { .. }
            | Self::RecordGroups { .. }
            | Self::RecordPasswordTime { .. }
            | Self::ReclaimSnapshot { .. }
            | Self::ReclaimDirectory { .. }
            | Self::ReclaimParts { .. } => maintains(Frees),
            Self::SetBucketReplication { .. }
            | Self::AcquireGrant(_)
            | Self::Cluster(_)
            | Self::RecordKeyUses { .. }
            | Self::ReencryptSecrets { .. }
            | Self::Token(TokenChange::Renew(_))
            | Self::UpdateDirectory(_)
            | Self::IndexExpiries { .. }
            | Self::CreateSnapshot { .. }
            | Self::RenameSnapshot { .. }
            | Self::SetWriteStream { .. }
            | Self::RenewLease { .. }
            | Self::DispatchEvents { .. }
            | Self::Fsck(_)
            | Self::Migrate(_)
            | Self::AddShard => maintains(Takes),
        }
    }
}
