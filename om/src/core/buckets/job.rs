//! Records for whom a bucket's background work runs.
//!
//! A *job* is a setting that has O3 read or write on its own, and its *author* is the user who last stored it. A user's
//! job has her current permissions, which the service checks. An admin's job is the cluster's, and only admins change it.

use std::ops::Bound;

use ozone_common::id::BucketId;
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::Read;
use ozone_proto::om::v1::{self as om, Author, SettingKind};
use prost::Message;

use crate::core::command::{Address, Caller};
use crate::core::site::Site;
use crate::core::transaction::Tx;
use crate::core::{CoreError, NamespaceView};
use crate::migrate;
use crate::tables::{self, encode, setting};

/// The settings that start background work.
pub(crate) const KINDS: [SettingKind; 4] =
    [SettingKind::SiteRules, SettingKind::Lifecycle, SettingKind::Notification, SettingKind::Logging];

/// The rules of a job.
#[derive(Clone, Debug)]
pub(crate) enum Rules {
    Replication(om::SiteRules),
    Lifecycle(om::Lifecycle),
    Notification(om::Notification),
    Logging(om::Logging),
}

impl Rules {
    /// Returns the rules in a setting, or `None` if it starts no work. No work runs from a malformed document either.
    pub fn parse(kind: SettingKind, document: &[u8]) -> Option<Self> {
        match kind {
            SettingKind::SiteRules => Message::decode(document).ok().map(Self::Replication),
            SettingKind::Logging => Message::decode(document).ok().map(Self::Logging),
            SettingKind::Lifecycle => {
                let mut lifecycle = om::Lifecycle::decode(document).ok()?;
                lifecycle.rules.retain(|rule| !rule.disabled);
                (!lifecycle.rules.is_empty()).then_some(Self::Lifecycle(lifecycle))
            }
            SettingKind::Notification => {
                om::Notification::decode(document).ok().filter(|it| !it.rules.is_empty()).map(Self::Notification)
            }
            _ => None,
        }
    }

    /// Returns the name of the job in messages.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Replication(_) => "replication rules",
            Self::Lifecycle(_) => "lifecycle rules",
            Self::Notification(_) => "notifications",
            Self::Logging(_) => "access logging",
        }
    }
}

/// The rules of a job, with their bucket and their author.
#[derive(Clone, Debug)]
pub(crate) struct Job {
    pub address: Address,
    pub rules: Rules,
    pub author: Author,
}

impl Job {
    /// Returns the job in a bucket's setting, if there is one.
    pub fn get(view: &NamespaceView<'_>, id: BucketId, kind: SettingKind) -> Result<Option<Self>, CoreError> {
        if !KINDS.contains(&kind) {
            return Ok(None);
        }
        let document = setting::get(view, id, kind)?;
        let Some(rules) = document.and_then(|document| Rules::parse(kind, &document)) else { return Ok(None) };
        let site = Site::get(view, id)?;
        let stored: Option<Author> = tables::get(view, setting::AUTHORS, &setting::key(id, kind))?;
        let author = stored.map_or_else(|| migrate::presumed_author(view, &site, &rules), Ok)?;
        Ok(Some(Self { address: site.address, rules, author }))
    }
}

impl Caller {
    /// Returns the caller as the author of a job.
    pub(crate) fn as_author(&self) -> Author {
        Author {
            user: self.user.clone(),
            is_admin: self.admin,
            address: self.origin.address.map(|address| address.to_string()).unwrap_or_default(),
            groups: self.asserted_groups.clone(),
            session_policy: self.session_policy.clone(),
            is_deleted: false,
            is_presumed: false,
        }
    }
}

/// Checks that the caller may replace or end the job in a bucket's setting.
pub(crate) fn check_change(
    view: &NamespaceView<'_>,
    caller: &Caller,
    id: BucketId,
    kind: SettingKind,
) -> Result<(), CoreError> {
    if !caller.admin
        && let Some(job) = Job::get(view, id, kind)?.filter(|job| job.author.is_admin)
    {
        let text = format!(
            "an admin has set the {} of bucket `{}`; only an admin may change or end that",
            job.rules.name(),
            job.address
        );
        return Err(Error::new(ErrorCode::PermissionDenied, text).into());
    }
    Ok(())
}

/// Returns whether the author of a setting's document can matter. A default encryption is no job, but its author's
/// permissions decide whether older objects get its KMS key.
pub(crate) fn has_author(kind: SettingKind, document: &[u8]) -> bool {
    kind != SettingKind::Encryption || crate::core::encryption::uses_kms(document)
}

/// Records who stores or deletes a setting.
pub(crate) fn record(tx: &mut Tx<'_>, author: &Author, id: BucketId, kind: SettingKind, has_document: bool) {
    let is_encryption = kind == SettingKind::Encryption && migrate::encrypts_objects(tx.stamp.layout);
    if !is_encryption && !KINDS.contains(&kind) {
        return;
    }
    let key = setting::key(id, kind).to_vec();
    match has_document {
        true => tx.batch.put(setting::AUTHORS, key, encode(author)),
        false => tx.batch.delete(setting::AUTHORS, key),
    }
}

/// Returns the settings of all buckets that may be jobs.
pub(crate) fn all(view: &dyn Read) -> Result<Vec<(BucketId, SettingKind)>, CoreError> {
    let rows = view.scan_prefix(setting::TABLE, &[], Bound::Unbounded)?;
    let mut settings = rows.map(|row| setting::split(&row?.0)).collect::<Result<Vec<_>, _>>()?;
    settings.retain(|(_, kind)| KINDS.contains(kind));
    Ok(settings)
}

/// Stops the jobs of a deleted user, who had these names. Otherwise she would look like a Kerberos user without rows.
pub(crate) fn orphan(tx: &mut Tx<'_>, names: &[String]) -> Result<(), CoreError> {
    for (id, kind) in all(tx.view)? {
        if let Some(job) = Job::get(tx.view, id, kind)?.filter(|job| names.contains(&job.author.user)) {
            record(tx, &Author { is_deleted: true, is_presumed: false, ..job.author }, id, kind, true);
        }
    }
    let view = tx.view;
    for entry in view.scan_prefix(setting::AUTHORS, &[], Bound::Unbounded)? {
        let (row_key, value) = entry?;
        let (id, kind) = setting::split(&row_key)?;
        let author: Author = tables::decode(setting::AUTHORS, value)?;
        if kind == SettingKind::Encryption && names.contains(&author.user) {
            record(tx, &Author { is_deleted: true, ..author }, id, kind, true);
        }
    }
    Ok(())
}
