//! The reads and uploads that now fail or leave out a part, where they used to omit or reveal something silently.

use ozone_iam::TrashPath;

use super::bucket::Bucket;
use super::change::Change;
use super::policies::{self, PolicyText};
use super::{Cluster, Findings, commands, scan};
use crate::core::CoreError;
use crate::core::directories::path::path_of;
use crate::core::directories::tree::find_file_or_directory;
use crate::tables::bucket::Layout;
use crate::tables::key::{self, KeyRow};

/// The mode bits with which the group and others list a directory.
const LISTABLE: u32 = 0o055;

pub(super) fn examine(cluster: &Cluster<'_>, bucket: &Bucket, found: &mut Findings) -> Result<(), CoreError> {
    let exists = |path| Ok::<_, CoreError>(find_file_or_directory(&cluster.view, &bucket.row, path, None)?.is_some());
    if bucket.row.layout() == Layout::FileSystemOptimized && (exists(b".Trash")? || exists(b"user")?) {
        let restricts = |policy: &PolicyText| policy.may_restrict_past(bucket, true);
        policies::report_matching(cluster, bucket, (Change::TrashPolicies, "readers of its trash"), restricts, found);
    }

    let lacks = |action| bucket.policy.as_ref().is_some_and(|policy| policy.may_allow_only_upload(action));
    let report_uploads = |found: &mut Findings, detail: &str| {
        found.add(Change::UploadAcls, bucket, detail, commands::show_bucket_policy(bucket));
    };
    if bucket.has_s3_acls && lacks("s3:putobjectacl") {
        report_uploads(found, "its policy allows uploads without `s3:PutObjectAcl`");
    }
    let mut seeks_tags = lacks("s3:putobjecttagging");

    let withholds = |policy: &PolicyText| policy.may_withhold_fields(bucket);
    let mut seeks_fields = policies::any(cluster, bucket, withholds);
    let mut seeks_directory = bucket.row.posix_permissions;
    if bucket.row.ranger.as_ref().is_some_and(|binding| !binding.path.is_empty()) {
        found.add(Change::ClosedDirectories, bucket, "Ranger may close directories in it", Vec::new());
        seeks_directory = false;
    }
    let prefix = key::key(bucket.id(), b"");
    let mut rows = scan::<KeyRow>(&cluster.view, key::TABLE, &prefix)?;
    while (seeks_tags || seeks_fields || seeks_directory)
        && let Some((row_key, row)) = rows.next().transpose()?
    {
        if seeks_tags && row.metadata.meta.as_ref().is_some_and(|meta| !meta.tags.is_empty()) {
            report_uploads(found, "it has tags, and its policy allows uploads without `s3:PutObjectTagging`");
            seeks_tags = false;
        }
        if seeks_fields && row.metadata.meta.as_ref().is_some_and(|meta| !meta.tags.is_empty() || meta.lock.is_some()) {
            let change = (Change::WithheldFields, "readers of its tags and locks");
            policies::report_matching(cluster, bucket, change, withholds, found);
            seeks_fields = false;
        }
        let mode = row.metadata.attributes.as_ref().and_then(|attributes| attributes.mode.checked_sub(1));
        if seeks_directory
            && row.is_subdirectory()
            && mode.is_some_and(|mode| mode & LISTABLE != LISTABLE)
            && let Some(path) = path_of(&cluster.view, &bucket.row, &row_key[prefix.len()..])?
            && TrashPath::parse(&path).is_none()
        {
            let detail = format!("not everybody may list {}", String::from_utf8_lossy(&path).escape_debug());
            found.add(Change::ClosedDirectories, bucket, detail, Vec::new());
            seeks_directory = false;
        }
    }
    Ok(())
}
