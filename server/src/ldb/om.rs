//! Decodes the OM's rows (docs/internals/formats/om-rows.md).

use ozone_client::proto::consensus::v1::LogMark;
use ozone_client::proto::om::v1::snapshot_schedule::Tier;
use ozone_client::proto::om::v1::{
    Author, BucketAddress, ClusterReport, CrcFormat, KeptSnapshot, MirrorRound, RangerBinding, Remote, RestoreChange,
    RestoreCounts, RestorePath, RestoreSource, S3Acl, S3Grant, SitePartner, SiteProgress, SiteRole, SnapshotSchedule,
    Unshared,
};
use ozone_common::id::{LOCAL_BITS, LOCAL_MAX};
use ozone_kvstore::Table;
use ozone_om::tables::{
    acl, bucket, cluster_pair, copied, delegation, deleted, deletion, event, expiry, fsck, grant, hold, identity,
    inode, key, ldap_entry, lifecycle, meta, open, part, past, period, pinned, ranger, revocation, schedule, secret,
    setting, shared, site, snapshot, snapshot_restore, upload, usage, version, volume, work,
};
use prost::Message;
use serde_json::{Map, Value, json};

use super::json::{Decoded, ToJson, number, rows, text};

rows! {
    volume::VolumeRow {
        owner created_ms modified_ms bucket_count quota_buckets acl tenant admin_quota_bytes admin_quota_buckets creator
        snapshot_schedule
    }
    volume::VolumeUsageRow { used quota }
    acl::AclRow { kind name rights default }
    acl::PrefixRow { owner acl }
    bucket::LinkRow { volume bucket }
    bucket::BucketLockRow { mode days years }
    bucket::BucketRow {
        id owner created_ms modified_after_ms replication durability inline layout quota_bytes quota_names last_snapshot
        versioning acl prefix_acl_count tags link directories_changed settings_revision lock has_notifications
        former_replications root_attributes root_modified_ms is_indexed posix_permissions has_statistics
        lifecycle_revision admin_quota_bytes admin_quota_names is_surveyed has_work has_foreign_ids site trash_links
        is_searched_for_fragments snapshot_schedule last_manual_snapshot shares_blocks unversioned ranger
        has_default_encryption lacks_key_author;
        text index_cursor statistics_cursor
    }
    key::Identity {
        generation since directory implicit inode versioned null_version assigned_id current_from_ms current_until_ms
        lease last_lease renamed_by skip_to expiry_day
    }
    key::Content {
        length slices upload spilled_slices snapshot_slice_bound inline_replicas inline_crc32c replication
        target_replication has_fallback etag_md5 etag_parts checksum appended last_concat restored_from rewritten
        replaced_by_user has_unverified_data
    }
    key::Metadata {
        modified_ms backdated_from_ms content_type meta owner acl attributes deletion entries_changed_ms child_count
        properties
    }
    key::Origin {
        foreign_id is_replica mirrored copied_ms copied_key_crc32c hidden_ms has_default_retention has_imported_original
        access_changed_ms access_changed_epoch
    }
    past::PropertiesRow { quota_bytes quota_names admin_quota_bytes admin_quota_names is_snapshottable }
    deletion::DeletionRow { mark parent_mark; text path region }
    period::PeriodRow { row ended_by }
    period::HistoryRow { complete_from_ms records is_trimmed is_upgraded }
    period::ErasRow { eras }
    period::Era { from_ms offset_ms is_lost }
    snapshot_restore::Confirmation { bucket sequence snapshot versions_as_of_ms root_crc32c requested_ms source_bucket }
    key::AttributesRow { mode group accessed_ms extended block_size crc_format storage_policy erasure_coding replicas }
    CrcFormat { is_crc32 chunk_size }
    key::ExtendedRow { name; text value }
    key::LockRow { mode until_ms legal_hold }
    key::MetaRow { headers user tags encryption s3_acl owned_by_bucket_owner lock replication_chosen }
    key::EncryptionRow { kind key context salt overhead bucket_key master_key_id segments is_added, secret wrapped }
    key::SegmentRow { length salt }
    key::Pair { name value }
    key::ChecksumRow { algorithm value composite parts }
    S3Acl { grants }
    S3Grant { grantee user permission }
    version::VersionRow { row removed }
    version::AssignedId { after random }
    past::PastRow { row removed shares_data replaced_slices }
    past::DirectoryRow { removed; text name }
    upload::UploadRow { initiated_ms owner meta content_type checksum replication expiry_day }
    part::PartRow { length modified_ms md5 slices checksum salt overhead has_fallback }
    part::RunRow { first_part count offset stored_offset length stored_length generation }
    snapshot::SnapshotRow {
        sequence created_ms root_attributes is_indexed bytes replicated_bytes origin is_protected is_renamed_undo
        restored above_restored has_properties
    }
    snapshot::ScopeRow { held_bytes }
    snapshot::ChangeRow { past_since is_hidden first_snapshot moved_inode; text name }
    snapshot::MoveRow { ; text from to }
    snapshot::DeletedSnapshotRow { bucket sequence is_indexed; text cursor released }
    RangerBinding { service path ignores_modes }
    ranger::ServiceRow { digest is_hdfs updated_ms checked_ms }
    SnapshotSchedule { tiers is_protected }
    Tier { interval_ms keep }
    schedule::ScheduleRow { tiers expired }
    schedule::TierRow { interval_ms slots }
    schedule::Slot { period snapshot }
    snapshot_restore::RestoreRow {
        paths source snapshot directory directory_length author always_checks_acls new_owner started_ms is_indexed
        origin history_ms confirmed has_properties requires_all source_bucket
    }
    snapshot_restore::ProgressRow { state pass position steps planned done skipped ended_ms error snapshot user }
    snapshot_restore::Position { index stage; text name }
    snapshot_restore::Tally { counts bucket directories quotas }
    snapshot_restore::Growth { names bytes }
    RestorePath { keep_new overwrite is_prefix; text path to }
    RestoreSource { snapshot snapshot_created_ms versions_as_of_ms history_gap undone may_lack_quotas bucket }
    RestoreCounts { created replaced updated renamed deleted bytes }
    RestoreChange { action length cause; text path from }
    copied::CopiedRow { copies block_bytes }
    shared::SharedRow { extra_owners bytes owners }
    shared::OwnerRow { generation content bytes directory snapshot }
    open::OpenRow { holder opened_ms call epoch user opener stream; text name }
    open::StreamRow { gateway writer block offset epoch process }
    open::HolderRow { renewed_ms files }
    grant::GrantRow { holder expires_ms max_block_length replication ranges user charged_bytes }
    grant::GrantRange { container first_local count epoch epoch_increase }
    deleted::DeletedRow { not_before_ms ranges bytes_before }
    deleted::DeletedPartsRow { not_before_ms bucket upload replication; text cursor }
    deleted::DeletedDirectoryRow { not_before_ms bucket directory removed; text cursor }
    Author { user is_admin address groups session_policy is_deleted is_presumed }
    expiry::ScanRow { requested not_before_day tables_done; text cursor }
    expiry::BackfillRow { done; text cursor }
    SiteRole { is_replica has_rules epoch peer_epoch is_paired }
    BucketAddress { volume bucket }
    LogMark { recovery term since_ms sequence }
    SitePartner { cluster bucket bucket_id created_ms owner }
    SiteProgress { complete_ms is_final kept_keys interval_ms sends_deletes differing_settings copies_compared }
    Remote { name endpoint region access_key ca_pem allowed bandwidth kms_key proxy is_virtual_hosted }
    ClusterReport { mark sequence complete_ms is_final unshared unshared_count was_forced }
    Unshared { name reason }
    MirrorRound { snapshot created_ms base epoch is_empty is_full damage }
    KeptSnapshot { name base }
    site::RemoteRow { remote revision, secret encrypted }
    site::SiteRow {
        revision ready failed kept scan_cursor scan_compares peer_created_ms mirror pair scan_erases scanned_ms
        changed_ms is_repair_due repair_failure
    }
    site::PairRow { partner mark is_source progress since_ms copies_changed accepts_any }
    site::MirrorRow {
        base base_ms outgoing incoming is_due is_full_due behind_since_ms failure failed_files writer accepts_any kept
        is_unwritten source_damage
    }
    cluster_pair::ClusterRow {
        remote role partner report partner_mark changed since_ms accepts_any excluded interval_ms sends_deletes
    }
    cluster_pair::SharedRow { hash bucket_id }
    site::IncomingRow { round attempt first_attempt previous is_complete is_promoting }
    work::WorkRow {
        sequence generation length queued_ms is_conversion cause attempts retry_ms old_version_changed kept_versions
        erased_ms hides_surplus is_encryption
    }
    work::CauseRow { code message }
    work::Amount { keys bytes }
    work::StateRow {
        ready failed skipped done queue_cursor review_cursor count_cursor unconverted below fallback queued_conversions
        is_converting is_cancelled started started_ms copies_retained is_rescan_due is_admins unencrypted
        queued_encryptions
    }
    event::EventRow {
        event_type version time_ms length etag_md5 etag_parts user generation source_address request_id gateway
        contents_omitted; text key
    }
    event::QueueRow { length volume bucket }
    event::DeliveryRow { event rule_id region bucket_owner }
    secret::SecretRow { created_ms user is_root expires_ms last_used_ms misdated_ms, secret secret_key encrypted }
    secret::OriginRow { access_key created_ms suspension real_user certificate password_changed_ms; text token }
    revocation::RevocationRow { revoked_ms sequence slot }
    revocation::LedgerRow { keys_and_users tokens gap_ms needs_review }
    delegation::TokenRow { expires_ms is_login origin, secret password encrypted digest }
    identity::IdentityRow {
        policies memberships access_keys role suspended_until_ms is_restricted is_confirmed is_emptied
        last_suspended_ms
    }
    identity::PolicyRow { document created_ms modified_ms attached }
    usage::UsageRow {
        keys bytes replicated_bytes uploads part_bytes directories retained_keys retained_bytes versions version_bytes
        events replicated_part_bytes quota_bytes quota_names snapshots entries_changed_ms parent small_files deep_keys
        empty_keys under_1_kib under_4_kib under_16_kib under_64_kib under_256_kib under_1_mib under_4_mib under_16_mib
        under_64_mib under_256_mib under_1_gib under_4_gib from_4_gib children snapshot_bytes
        admin_quota_bytes admin_quota_names hidden_versions hidden_bytes shared_bytes last_arrival
    }
    hold::HoldRow { from_sequence created_ms expires_ms }
    pinned::Window { from through }
    pinned::WindowsRow { windows }
    pinned::PinnedRow { bytes ranges }
    pinned::ShareRow { bytes; text cursor }
    fsck::ProgressRow {
        id recovery started_ms next_container recheck keys blocks containers containers_partly_listed; text last_bucket
    }
}

/// Shows the fields of all groups side by side, as they are stored.
impl ToJson for key::KeyRow {
    fn to_json(&self) -> Value {
        let Self { identity, content, metadata, origin } = self;
        let mut fields = Map::new();
        for group in [identity.to_json(), content.to_json(), metadata.to_json(), origin.to_json()] {
            if let Value::Object(group) = group {
                fields.extend(group);
            }
        }
        fields.into()
    }
}

impl ToJson for key::Slice {
    fn to_json(&self) -> Value {
        json!({
            "container": self.block >> LOCAL_BITS,
            "local": self.block & u64::from(LOCAL_MAX),
            "epoch": self.epoch,
            "sealedLength": self.sealed_length,
            "crc32c": self.crc32c,
            "offset": self.offset,
            "hiddenLength": self.hidden_length,
            "committed": self.committed,
        "lineage": self.lineage,
        })
    }
}

impl ToJson for deleted::BlockSpan {
    fn to_json(&self) -> Value {
        let container = self.first >> LOCAL_BITS;
        let local = self.first & u64::from(LOCAL_MAX);
        json!({ "container": container, "firstLocal": local, "count": self.count() })
    }
}

fn message<M: Message + Default + ToJson>(value: &[u8]) -> Decoded {
    M::decode(value).map(|row| Some(row.to_json())).map_err(|error| error.to_string())
}

fn as_text(value: &[u8]) -> Decoded {
    Ok(Some(text(value).into()))
}

fn as_number(value: &[u8]) -> Decoded {
    Ok(number(value))
}

/// Decodes a value, and adds the numbers at the start of the key to `row`.
pub(super) fn decode(table: Table, row_key: &[u8], value: &[u8], row: &mut Map<String, Value>) -> Decoded {
    let (numbers, decode): (&str, fn(&[u8]) -> Decoded) = match table {
        volume::TABLE => ("", message::<volume::VolumeRow>),
        volume::USAGE => ("", message::<volume::VolumeUsageRow>),
        bucket::TABLE => ("", message::<bucket::BucketRow>),
        bucket::NAMES | setting::TABLE => ("bucket", as_text),
        setting::AUTHORS => ("bucket", message::<Author>),
        acl::TABLE => ("bucket", message::<acl::PrefixRow>),
        lifecycle::TABLE if row_key.starts_with(&expiry::UPLOAD_AGES) => {
            let (initiated_ms, upload) = expiry::split_upload_age(row_key).map_err(|error| error.to_string())?;
            return Ok(Some(json!({ "initiatedMs": initiated_ms, "rowKey": text(upload) })));
        }
        lifecycle::TABLE if row_key.get(8) == Some(&expiry::ENTRY) => {
            let (day, item) = expiry::split_entry(row_key).map_err(|error| error.to_string())?;
            return Ok(Some(json!({ "day": day, "table": item.kind.table().0, "rowKey": text(&item.row_key) })));
        }
        lifecycle::TABLE if row_key.get(8) == Some(&expiry::SCAN) => ("bucket", message::<expiry::ScanRow>),
        lifecycle::TABLE => ("bucket", as_text),
        work::TABLE => ("bucket", message::<work::WorkRow>),
        site::TABLE => ("bucket", message::<site::SiteRow>),
        cluster_pair::TABLE if row_key == cluster_pair::PAIR => ("", message::<cluster_pair::ClusterRow>),
        cluster_pair::TABLE => ("", message::<cluster_pair::SharedRow>),
        site::REMOTES => ("", message::<site::RemoteRow>),
        work::QUEUE => ("bucket", as_text),
        work::STATES => ("bucket", message::<work::StateRow>),
        event::TABLE => ("bucket sequence", message::<event::EventRow>),
        event::QUEUES => ("", message::<event::QueueRow>),
        event::DELIVERIES => ("", message::<event::DeliveryRow>),
        key::TABLE => ("bucket", message::<key::KeyRow>),
        inode::TABLE => ("inode", as_text),
        upload::TABLE => ("bucket", message::<upload::UploadRow>),
        part::TABLE => ("bucket", message::<part::PartRow>),
        part::RUNS => ("bucket", message::<part::RunRow>),
        past::TABLE => ("bucket", message::<past::PastRow>),
        past::DIRECTORIES => ("bucket directory", message::<past::DirectoryRow>),
        period::TABLE => ("bucket", message::<period::PeriodRow>),
        period::ENDS if row_key.len() == 8 => ("bucket", message::<period::HistoryRow>),
        period::ENDS => ("bucket untilMs", as_text),
        version::FOREIGN => ("bucket", as_number),
        version::TABLE => ("bucket", message::<version::VersionRow>),
        snapshot::TABLE => ("bucket", message::<snapshot::SnapshotRow>),
        snapshot::DIRECTORY_SNAPSHOTS => ("bucket directory", message::<snapshot::SnapshotRow>),
        snapshot::SNAPSHOTTABLE => ("bucket directory", as_text),
        snapshot::NAMES => ("bucket snapshot", as_text),
        snapshot::CHANGES => ("bucket sequence", message::<snapshot::ChangeRow>),
        snapshot::MOVES => ("bucket inode sequence", message::<snapshot::MoveRow>),
        snapshot::SCOPES => ("bucket directory snapshot", message::<snapshot::ScopeRow>),
        snapshot::RESTORED => ("bucket", as_text),
        snapshot::HELD => ("bucket snapshot", as_text),
        snapshot::RETAINED => ("bucket snapshot sequence", as_text),
        snapshot::DELETED => ("sequence", message::<snapshot::DeletedSnapshotRow>),
        schedule::TABLE => ("bucket", message::<schedule::ScheduleRow>),
        snapshot_restore::TABLE => ("bucket restore", message::<snapshot_restore::RestoreRow>),
        snapshot_restore::PROGRESS => ("bucket restore", message::<snapshot_restore::ProgressRow>),
        snapshot_restore::SKIPPED => ("bucket restore number", message::<RestoreChange>),
        shared::TABLE => ("bucket block lineage", message::<shared::SharedRow>),
        copied::TABLE => ("block", message::<copied::CopiedRow>),
        open::TABLE => ("bucket lease", message::<open::OpenRow>),
        open::HOLDERS => ("", message::<open::HolderRow>),
        grant::TABLE => ("grant", message::<grant::GrantRow>),
        grant::USED => ("grant", as_number),
        deleted::TABLE => ("sequence", message::<deleted::DeletedRow>),
        deleted::PARTS => ("sequence", message::<deleted::DeletedPartsRow>),
        deleted::DIRECTORIES => ("sequence", message::<deleted::DeletedDirectoryRow>),
        pinned::TABLE => ("owner freed born", message::<pinned::PinnedRow>),
        ranger::TABLE => ("", message::<ranger::ServiceRow>),
        ranger::BINDINGS => ("", message::<RangerBinding>),
        ranger::CHUNKS => ("", |value| Ok(Some(json!({ "length": value.len() })))),
        secret::TABLE | secret::REVOKED => ("", message::<secret::SecretRow>),
        delegation::TABLE => ("", message::<delegation::TokenRow>),
        delegation::EXPIRIES => ("expiresMs", as_text),
        identity::TABLE => ("", message::<identity::IdentityRow>),
        identity::POLICIES => ("", message::<identity::PolicyRow>),
        ldap_entry::TABLE => ("", as_text),
        // The row of a ranking is only a key. The row of a key prefix has no directory.
        usage::TABLE if row_key.get(16).is_some_and(|kind| *kind != b'p') => ("bucket", as_text),
        usage::TABLE if row_key.len() > 16 => ("bucket", message::<usage::UsageRow>),
        usage::TABLE => ("bucket directory", message::<usage::UsageRow>),
        meta::TABLE if row_key == period::ERAS => ("", message::<period::ErasRow>),
        meta::TABLE if row_key == pinned::WINDOWS => ("", message::<pinned::WindowsRow>),
        meta::TABLE if row_key.starts_with(pinned::SHARES) => ("", message::<pinned::ShareRow>),
        meta::TABLE if row_key == revocation::LEDGER => ("", message::<revocation::LedgerRow>),
        meta::TABLE if row_key.starts_with(revocation::SLOTS) => ("", as_text),
        meta::TABLE if row_key.starts_with(revocation::PREFIX) => ("", message::<revocation::RevocationRow>),
        meta::TABLE if row_key.starts_with(revocation::SUSPENSIONS) => ("", message::<revocation::RevocationRow>),
        meta::TABLE if row_key == fsck::PROGRESS => ("", message::<fsck::ProgressRow>),
        meta::TABLE if row_key == expiry::UPLOAD_AGES_BACKFILL => ("", message::<expiry::BackfillRow>),
        meta::TABLE if row_key.starts_with(b"delete_hold/") => ("", message::<hold::HoldRow>),
        meta::TABLE
            if [&b"timeline"[..], &b"scm_mark"[..], &b"restore"[..]].iter().any(|it| row_key.starts_with(it)) =>
        {
            ("", as_text)
        }
        meta::TABLE => ("", as_number),
        // Inline values are users' data, and stored replies can contain secrets.
        _ => return Ok(None),
    };
    for (name, bytes) in numbers.split_whitespace().zip(row_key.chunks(8)) {
        row.extend(number(bytes).map(|number| (name.to_owned(), number)));
    }
    decode(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_table_except_the_inline_values_is_decoded() {
        for (table, _) in ozone_om::tables::TABLES {
            let value: &[u8] = if [meta::TABLE, grant::USED, version::FOREIGN].contains(table) { &[0; 8] } else { &[] };
            let decoded = decode(*table, &[0; 16], value, &mut Map::new()).unwrap();
            assert_eq!(decoded.is_some(), *table != ozone_om::tables::value::TABLE, "{table:?}");
        }
    }

    #[test]
    fn usage_statistics_are_not_shown_as_the_root_directory() {
        let value = usage::UsageRow { small_files: 3, ..Default::default() }.encode_to_vec();
        let mut row = Map::new();
        let prefix = decode(usage::TABLE, &[&[0; 16][..], &b"pa/"[..]].concat(), &value, &mut row).unwrap().unwrap();
        assert_eq!(prefix["smallFiles"], json!(3));
        let rank = decode(usage::TABLE, &[&[0; 16][..], &b"k"[..]].concat(), &[], &mut row).unwrap().unwrap();
        assert_eq!(rank, json!(""));
        assert!(row.contains_key("bucket") && !row.contains_key("directory"));
    }

    #[test]
    fn expiry_rows_are_not_shown_as_passes() {
        let bucket = ozone_common::id::BucketId(7);
        let show = |row_key: &[u8], value: &[u8]| decode(lifecycle::TABLE, row_key, value, &mut Map::new()).unwrap();
        let item = expiry::Item { kind: expiry::Kind::Key, row_key: key::key(bucket, b"k") };
        let entry = json!({ "day": 9, "table": "key", "rowKey": text(&item.row_key) });
        assert_eq!(show(&item.entry_key(9), &[]), Some(entry));
        assert_eq!(show(&expiry::upload_age_key(5, b"u"), &[]), Some(json!({ "initiatedMs": 5, "rowKey": "u" })));
        let scan = expiry::ScanRow { requested: 3, ..Default::default() }.encode_to_vec();
        let row_key = expiry::scan_key(bucket, ozone_common::id::DirectoryId::ROOT);
        assert_eq!(show(&row_key, &scan).unwrap()["requested"], json!(3));
    }

    #[test]
    fn secrets_are_redacted() {
        let hidden = || bytes::Bytes::from("s3cr3t");
        let encryption = Some(key::EncryptionRow { wrapped: hidden(), ..Default::default() });
        let mut key = key::KeyRow::default();
        key.metadata.meta = Some(key::MetaRow { encryption, ..Default::default() });
        let secret = secret::SecretRow { secret_key: "s3cr3t".into(), encrypted: hidden(), ..Default::default() };
        let token =
            delegation::TokenRow { password: hidden(), encrypted: hidden(), digest: hidden(), ..Default::default() };
        for (table, value, count) in [
            (key::TABLE, key.encode_to_vec(), 1),
            (secret::TABLE, secret.encode_to_vec(), 2),
            (delegation::TABLE, token.encode_to_vec(), 3),
        ] {
            let json = decode(table, b"k", &value, &mut Map::new()).unwrap().unwrap().to_string();
            assert_eq!(json.matches("REDACTED").count(), count, "{json}");
            assert!(!json.contains("s3cr3t") && !json.contains(&hex::encode("s3cr3t")), "{json}");
        }
    }
}
