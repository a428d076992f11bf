//! The changes of the access rules, with the text that the report has for each.

use serde::Serialize;

use super::Section;

/// The direction of a change.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum Effect {
    /// Users may gain access.
    Gain,
    /// Users may lose or gain access.
    LoseOrGain,
    /// Users may lose access.
    Lose,
}

macro_rules! changes {
    ($($name:ident $code:literal $effect:ident $summary:literal $advice:literal;)*) => {
        /// A change of the access rules. The report lists them in this order.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub(super) enum Change {
            $($name,)*
        }

        impl Change {
            #[cfg(test)]
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// Returns the change's section of the report, without findings.
            pub const fn section(self) -> Section {
                let (code, effect, summary, advice) = match self {
                    $(Self::$name => ($code, Effect::$effect, $summary, $advice),)*
                };
                Section { code, effect, summary, advice, findings: Vec::new(), omitted: 0 }
            }
        }
    };
}

changes! {
    SameUser "SAME_USER" Gain
        "`TENANT$USER` and `USER` become one user in the tenant's buckets."
        "Check that they are one person. If not, revoke the tenant's user, and assign another name.";
    AdminListing "ADMIN_LISTING" Gain
        "An admin's S3 key lists all buckets, not only her own."
        "Check the jobs that copy or delete every listed bucket.";
    AccountKeys "ACCOUNT_KEYS" LoseOrGain
        "`aws:PrincipalAccount` and `aws:ResourceAccount` name the tenant instead of its user."
        "Update the policies, so that they test the tenant's name too.";
    Overwrites "OVERWRITES" LoseOrGain
        "An overwrite resets a key's owner and native ACL."
        "To keep an entry, make it a `[DEFAULT]` entry of the bucket, which all new keys inherit.";
    PublicAcls "PUBLIC_ACLS" Lose
        "In S3 buckets, native ACL entries for `world` and `anonymous` stop working."
        "To keep them, turn off the block's two ACL flags. That also lets public S3 ACLs work.";
    Writers "WRITERS" Lose
        "In S3 buckets, writers lose their permissions on the objects that they wrote."
        "To keep them, set the ownership to `ObjectWriter`. That also enables S3 ACLs.";
    PrefixAcls "PREFIX_ACLS" Lose
        "A prefix ACL also applies to the delete or rename of a parent directory."
        "Add the users who need that to the ACL. They then pass it for all keys with the prefix.";
    TenantPolicies "TENANT_POLICIES" Lose
        "Outside her tenant, a user with policies needs an `Allow` in addition to the native ACL."
        "Allow the bucket in one of her policies.";
    Quotas "QUOTAS" Lose
        "Existing quotas count as an admin's: the owner cannot raise them, or delete their volume or bucket."
        "Remove the quotas that owners should control. They can set them again after the upgrade.";
    MetricsToken "METRICS_TOKEN" Lose
        "The metrics of buckets need a token."
        "Set `om.metrics_token_file` on each manager, and give the token to Prometheus.";
    EmailAddresses "EMAIL_ADDRESSES" Lose
        "An e-mail address as an OpenID Connect user name must be verified."
        "Have the provider send `email_verified`, or set its `trust_email` if users cannot choose their address.";
    Restrictions "RESTRICTIONS" Lose
        "A user who loses her last policy stays restricted."
        "If a script detaches a policy to restore an account's permissions, add the command after the detach.";
    RuleAuthors "RULE_AUTHORS" Lose
        "Lifecycle rules, notifications and access logs stop if their author lacks the permissions."
        "Give the author the permissions, or set the rules again with the key of the owner or of an admin.";
    PresumedAuthors "PRESUMED_AUTHORS" Lose
        "Rules without a recorded author run as the bucket's owner, from an unknown address."
        "Give the owner the permissions, or set the rules again with the key of a user who has them.";
    LogKeys "LOG_KEYS" Lose
        "A KMS sees an access log's author instead of the bucket's owner."
        "At the KMS, let the author use the target bucket's key.";
    AdminRules "ADMIN_RULES" Lose
        "Only an admin changes an admin's rules or conversion."
        "If the owner manages the rules, set them again with her key. Let a conversion finish.";
    Locks "LOCKS" Lose
        "A native ACL is not enough to remove a legal hold or to undercut a default retention."
        "Allow `s3:PutObjectLegalHold` and `s3:PutObjectRetention` in a policy. That also covers other users' keys.";
    Rewrites "REWRITES" Lose
        "Only owners and admins rewrite a key."
        "Run `ozone sh key rewrite` as the owner of the key or its bucket, or as an admin.";
    SnapshotDiffs "SNAPSHOT_DIFFS" Lose
        "A snapshot diff needs `l` on the bucket."
        "Add it for the users who run diffs. They can then also list the bucket.";
    SnapshotPolicies "SNAPSHOT_POLICIES" Lose
        "Snapshots obey the policies on versions and tags."
        "Allow `s3:GetObjectVersion` and `s3:ListBucketVersions` to readers of snapshots, and review tests of tags.";
    TrashPolicies "TRASH_POLICIES" Lose
        "Another user's trash obeys the policies on versions."
        "Allow `s3:GetObjectVersion` and `s3:ListBucketVersions` to those who read or empty the trash of others.";
    WithheldFields "WITHHELD_FIELDS" Lose
        "`ozone` and the console show and copy tags and locks only as far as policies allow."
        "Allow `s3:GetObjectTagging`, `s3:GetObjectRetention` and `s3:GetObjectLegalHold` to those who need them.";
    UploadAcls "UPLOAD_ACLS" Lose
        "A bucket policy's `s3:PutObject` no longer covers an upload's tags, or an ACL that names other users."
        "Allow `s3:PutObjectAcl` and `s3:PutObjectTagging` to the writers who need them.";
    ClosedDirectories "CLOSED_DIRECTORIES" Lose
        "A listing without a delimiter fails at a directory that its user may not list. It used to omit the contents."
        "Give programs that list the whole bucket, such as `aws s3 sync`, access to all of it or a narrower prefix.";
    PublicPast "PUBLIC_PAST" Lose
        "Anonymous requests and websites no longer reach snapshots or the trash."
        "Copy the files that must stay public out of them.";
    PublicKms "PUBLIC_KMS" Lose
        "Anonymous requests and websites no longer read or write objects with SSE-KMS."
        "Copy such objects with `--sse AES256` if they must stay public, and change the default encryption.";
    KmsDefaults "KMS_DEFAULTS" Lose
        "Older objects get the KMS key of their bucket's default once that is set again, and readers then need it."
        "Let all readers use the key. After finalizing, set the default again as a user who may use it.";
    ServiceDenies "SERVICE_DENIES" Lose
        "A `Deny` applies to SSE-KMS keys and to STS, also through `*` and `NotAction`."
        "Narrow the statements that are not meant to cover these actions.";
    ReplicaWrites "REPLICA_WRITES" Lose
        "Ownership and wildcards no longer allow the writes of an import or of another site."
        "Name the source's user as the writer. For an import, allow `s3:ReplicateObject` and `s3:ReplicateDelete`.";
    BucketListings "BUCKET_LISTINGS" Lose
        "`s3:ListAllMyBuckets` no longer shows the buckets that a user may not use."
        "Allow `s3:ListBucket` on the buckets that an inventory or a monitor must see. That also shows their keys.";
    UncommittedMax "UNCOMMITTED_MAX" Lose
        "`om.uncommitted_max` counts replicas and parity, so it admits fewer writers and smaller files."
        "Remove the setting, because the limit now follows the free space.";
    NotificationVolumes "NOTIFICATION_VOLUMES" Lose
        "A notification target without `volumes` takes only the events of `s3v`."
        "On each manager, list all of its volumes in the target's `volumes`. Events are dropped otherwise.";
    RangerRanges "RANGER_RANGES" Lose
        "A Ranger deny applies if its `ip-range` is one that Ranger cannot match, such as `10.0.0.0/8`."
        "Run `ozone ranger check FILE` of the new release on the service's policies. It lists such values.";
    TableLocations "TABLE_LOCATIONS" Lose
        "Dropping, renaming or changing an Iceberg table needs the permission on its location too."
        "Let the users who manage a table write and delete its files.";
}
