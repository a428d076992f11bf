//! The operations on volumes and buckets, and on their settings, ACLs and snapshots.

use bytes::Bytes;
use ozone_common::acl::Right;
use ozone_iam::Action as A;
use ozone_proto::om::v1 as om;

use super::Resource::{Cluster, Volume};
use super::resource::{acl_object, bucket, bucket_or_volume, key, restored, usage};
use super::{ITEMS_MAX, NO_LIST};
use crate::core::access::EXECUTE;
use crate::core::buckets::link;
use crate::core::command::Operation::{Access, Share, Stat};
use crate::core::restore::request::PATHS_MAX;
use crate::prepare::access;
use crate::prepare::needs::{self, Needs, Scope, Target, snapshot_listing};

declare! { |r|
    CreateVolume = "CREATE_VOLUME", Change, Unrestricted, Volume(r.volume.clone()), NO_LIST => {
        s3: None,
        native: access::volume(&r.volume, Right::Create),
    }
    InfoVolume = "INFO_VOLUME", Read, User, Volume(r.volume.clone()), NO_LIST => {
        s3: None,
        native: access::volume(&r.volume, Right::Read),
    }
    ListVolumes = "LIST_VOLUMES", Read, User, Cluster, NO_LIST => rule_only
    // The command admits only the owner.
    UpdateVolume = "UPDATE_VOLUME", Change, Unrestricted, Volume(r.volume.clone()), NO_LIST => {
        s3: None,
        native: access::volume(&r.volume, Right::Read),
    }
    DeleteVolume = "DELETE_VOLUME", Change, Unrestricted, Volume(r.volume.clone()), NO_LIST => {
        s3: None,
        native: access::volume(&r.volume, Right::Delete),
    }

    // A gateway creates the root of its filesystem for an admin, whichever user connects first. The handler refuses a
    // `root_mode` from all other callers.
    CreateBucket = "CREATE_BUCKET", Change, Data, bucket(&r.address), (r.settings.len(), ITEMS_MAX, "settings") => {
        s3: r.root_mode.is_none().then(|| needs::create_bucket(r)),
        native: if r.root_mode.is_some() { Ok(Vec::new()) } else { access::bucket(&r.address, Right::Create) },
    }
    // Writers need the bucket's replication and default encryption.
    InfoBucket = "INFO_BUCKET", Read, Data, bucket(&r.address), NO_LIST => {
        s3: needs::bucket(&r.address)?.grant(A::ListBucket, Target::Status(Bytes::new())),
        native: access::reader_or_writer(&r.address),
    }
    ListBuckets = "LIST_BUCKETS", Read, Data, Volume(r.volume.clone()), NO_LIST => {
        s3: Needs { is_filtered: true, ..Needs::new(Scope::Volume(r.volume.clone(), String::new())) }
            .veto(A::ListAllMyBuckets, Target::Bucket),
        native: access::volume(&r.volume, Right::List),
    }
    UpdateBucket = "UPDATE_BUCKET", Change, Data, bucket(&r.address), NO_LIST => {
        s3: needs::update_bucket(r)?,
        native: if r.tags.is_some() { access::owned_content(&r.address) } else { access::owned_name(&r.address) },
    }
    SetBucketReplication = "SET_BUCKET_REPLICATION", Change, User, bucket(&r.address), NO_LIST => {
        s3: needs::bucket(&r.address)?.administer(),
        native: access::owned_name(&r.address),
    }
    DeleteBucket = "DELETE_BUCKET", Change, Data, bucket(&r.address), NO_LIST => {
        s3: needs::bucket(&r.address)?.grant(A::DeleteBucket, Target::Bucket),
        native: access::bucket(&r.address, Right::Delete),
    }
    PutSetting = "PUT_BUCKET_SETTING", Change, Data, bucket(&r.address), NO_LIST => {
        s3: needs::put_setting(r)?,
        native: match link::passes_on(r.kind()) {
            true => access::owned_content(&r.address),
            false => access::owned_name(&r.address),
        },
    }
    GetSetting = "GET_BUCKET_SETTING", Read, Data, bucket(&r.address), NO_LIST => {
        s3: needs::bucket(&r.address)?.grant(needs::setting_actions(r.kind())[0], Target::Bucket),
        native: match r.kind() {
            om::SettingKind::Encryption => access::root(&r.address, Right::Read, Access(EXECUTE)),
            _ => access::bucket(&r.address, Right::Read),
        },
    }
    ChangeShare = "CHANGE_GRANT", Change, User, key(&r.bucket, &r.share.as_ref().map(|it| Bytes::from(it.path.clone())).unwrap_or_default()), NO_LIST => {
        s3: needs::bucket(&r.bucket)?.grant(A::PutBucketPolicy, Target::Bucket),
        native: access::owned_content(&r.bucket),
    }
    // The handler admits only the owner, unless a policy allows it.
    ListHolders = "LIST_ACCESS", SelfCheckedRead, User, bucket(&r.bucket), NO_LIST => {
        s3: needs::bucket(&r.bucket)?.grant(A::GetBucketPolicy, Target::Bucket),
        native: access::owned_content(&r.bucket),
    }
    BindRanger = "BIND_RANGER", Change, Admin,
        bucket_or_volume(&Some(om::BucketAddress { volume: r.volume.clone(), bucket: r.bucket.clone() })), NO_LIST => rule_only
    LookupBucket = "LOOKUP_BUCKET", Read, Gateway, bucket(&r.address), NO_LIST => rule_only
    // The handler checks each bucket that the figures cover as a `ListKeys`, and each volume as an `InfoVolume`.
    GetUsage = "GET_USAGE", SelfCheckedRead, User, usage(r), NO_LIST => rule_only

    GetAcl = "GET_ACL", Read, User, acl_object(&r.object), NO_LIST => {
        s3: needs::native_acl(&r.object, [A::GetBucketAcl, A::GetObjectAcl])?,
        native: access::acl_object(&r.object, Right::ReadAcl, Stat),
    }
    ChangeVolumeAcl(om::ChangeAcl) = "CHANGE_ACL", Change, Unrestricted, acl_object(&r.object),
        (r.entries.len(), ITEMS_MAX, "ACL entries") => {
        s3: None,
        native: access::acl_object(&r.object, Right::WriteAcl, Share),
    }
    ChangeAcl = "CHANGE_ACL", Change, User, acl_object(&r.object), (r.entries.len(), ITEMS_MAX, "ACL entries") => {
        s3: needs::native_acl(&r.object, [A::PutBucketAcl, A::PutObjectAcl])?,
        native: access::acl_object(&r.object, Right::WriteAcl, Share),
    }
    CheckAccess = "CHECK_ACCESS", Read, User, if r.object.is_none() { Cluster } else { acl_object(&r.object) },
        NO_LIST => {
        s3: needs::check_access(r)?,
        native: access::access_to_check(r),
    }

    // Snapshots keep old data as versions do.
    CreateSnapshot = "CREATE_SNAPSHOT", Change, User, bucket(&r.bucket), NO_LIST => {
        s3: needs::bucket(&r.bucket)?.veto(A::PutBucketVersioning, Target::Bucket),
        native: access::owned_content(&r.bucket),
    }
    DeleteSnapshot = "DELETE_SNAPSHOT", Change, User, bucket(&r.bucket), NO_LIST => {
        s3: needs::bucket(&r.bucket)?
            .veto(A::PutBucketVersioning, Target::Bucket)
            .veto(A::DeleteObjectVersion, needs::key(&needs::snapshot_directory(&r.name))),
        native: access::owned_content(&r.bucket),
    }
    RenameSnapshot = "RENAME_SNAPSHOT", Change, User, bucket(&r.bucket), NO_LIST => {
        s3: needs::bucket(&r.bucket)?.veto(A::PutBucketVersioning, Target::Bucket),
        native: access::owned_content(&r.bucket),
    }
    InfoSnapshot = "SNAPSHOT_INFO", Read, User, bucket(&r.bucket), NO_LIST => {
        s3: needs::bucket(&r.bucket)?.grant(A::ListBucket, snapshot_listing(&r.name)),
        native: access::snapshot_directory(&r.bucket, Right::Read, &r.name),
    }
    ListSnapshots = "LIST_SNAPSHOT", Read, User, bucket(&r.bucket), NO_LIST => {
        s3: needs::bucket(&r.bucket)?.grant(A::ListBucket, snapshot_listing(&r.prefix)),
        native: access::snapshot_directory(&r.bucket, Right::List, &r.prefix),
    }
    DiffSnapshots = "SNAPSHOT_DIFF", SelfCheckedRead, User, bucket(&r.bucket), NO_LIST => {
        s3: needs::diff(r)?,
        native: access::diff(r),
    }
    ListSnapshottable = "LIST_SNAPSHOTTABLE_DIRECTORIES", SelfCheckedRead, User, bucket(&r.bucket), NO_LIST => {
        s3: needs::bucket(&r.bucket)?.grant(A::ListBucket, snapshot_listing("")),
        native: access::root(&r.bucket, Right::List, Stat),
    }
    // The command admits only the owner. A schedule deletes its snapshots.
    SetVolumeSchedule(om::SetSnapshotSchedule) = "SET_SNAPSHOT_SCHEDULE", Change, Unrestricted,
        bucket_or_volume(&r.bucket), NO_LIST => {
        s3: None,
        native: access::volume_or(&r.bucket, access::owned_content),
    }
    SetSnapshotSchedule = "SET_SNAPSHOT_SCHEDULE", Change, User, bucket(&r.bucket), NO_LIST => {
        s3: needs::bucket(&r.bucket)?
            .veto(A::PutBucketVersioning, Target::Bucket)
            .veto(A::DeleteObjectVersion, needs::key(&Bytes::new())),
        native: access::owned_content(&r.bucket),
    }
    GetSnapshotSchedule = "GET_SNAPSHOT_SCHEDULE", Read, User, bucket_or_volume(&r.bucket), NO_LIST => {
        s3: needs::unless_volume(&r.bucket)?.map(|needs| needs.grant(A::ListBucket, snapshot_listing(""))),
        native: access::volume_or(&r.bucket, |bucket| access::root(bucket, Right::Read, Stat)),
    }

    // A restore checks each of its changes as the requests that have the same effect.
    StartRestore = "START_RESTORE", Change, User, restored(r), (r.paths.len(), PATHS_MAX, "paths") => {
        s3: (r.undo == 0).then(|| needs::restore(r)).transpose()?,
        native: access::restore(r),
    }
    PlanRestore = "PLAN_RESTORE", SelfCheckedRead, User, r.restore.as_ref().map_or(Cluster, restored),
        (r.restore.as_ref().map_or(0, |it| it.paths.len()), PATHS_MAX, "paths") => {
        s3: r.restore.as_ref().filter(|it| it.undo == 0).map(needs::restore).transpose()?,
        native: r.restore.as_ref().map_or(Ok(Vec::new()), access::restore),
    }
    // The handlers admit the restore's user and the bucket's owner.
    GetRestore = "GET_RESTORE", Read, User, bucket(&r.bucket), NO_LIST => {
        s3: None,
        native: access::reach(&r.bucket),
    }
    ListRestores = "LIST_RESTORES", Read, User, bucket(&r.bucket), NO_LIST => {
        s3: None,
        native: access::reach(&r.bucket),
    }
    CancelRestore = "CANCEL_RESTORE", Change, User, bucket(&r.bucket), NO_LIST => {
        s3: None,
        native: access::reach(&r.bucket),
    }
}
