//! Makes one key equal in two buckets.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use http::Method;
use ozone_common::limits::{KEY_LENGTH_MAX, OBJECT_LENGTH_MAX, USER_METADATA_MAX};
use ozone_common::time::Utc;
use ozone_s3::replica;
use quick_xml::escape::escape;

use crate::error::{Error, Result};
use crate::import::{Mode, Options};
use crate::listing::{Kind, Listing, VERSIONS_MAX, Version};
use crate::metadata::{Metadata, Tags};
use crate::pace::Limits;
use crate::plan::{Step, plan};
use crate::report::{Finding, Outcome, Report};
use crate::store::{Bucket, Request};

/// LIMIT: how often a key is listed and planned again because it has changed during its copy.
pub(crate) const REPLANS_MAX: usize = 5;

/// How the target takes the versions.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Destination {
    /// With replica writes.
    Import,
    /// With replica writes, as another site of O3.
    Site,
    /// With ordinary writes, which add another version if they are repeated.
    Foreign,
}

/// A pair of buckets.
pub(crate) struct Copier {
    pub options: Options,
    pub limits: Arc<Limits>,
    pub report: Arc<Report>,
    pub destination: Destination,
    pub source: Bucket,
    pub source_kind: Kind,
    /// Whether the source has object lock.
    pub has_lock: bool,
    /// Whether the source is known to send the user metadata with a GET. Apache Ozone sends it only with a HEAD.
    pub get_has_metadata: AtomicBool,
    pub target: Bucket,
    pub target_kind: Kind,
}

/// One version in a pair of buckets.
#[derive(Clone, Copy)]
pub(crate) struct Item<'a> {
    pub copier: &'a Copier,
    pub key: &'a [u8],
    pub version: &'a Version,
}

impl Copier {
    /// Records a finding about the bucket or one of its settings.
    pub fn record(&self, outcome: Outcome, detail: &str) {
        self.report.add(Finding { outcome, bucket: &self.source.name, key: b"", version: "", detail });
    }

    pub fn is_foreign(&self) -> bool {
        self.destination == Destination::Foreign
    }

    pub fn may_write(&self) -> bool {
        self.options.mode == Mode::Copy
    }

    /// Copies what the target lacks of a key, and records the outcome of each version.
    ///
    /// # Errors
    /// Fails only if a bucket cannot be listed any more or the target is unfit, so that other keys would fail too.
    pub async fn reconcile(&self, key: &[u8], mut source: Vec<Version>, mut target: Vec<Version>) -> Result<()> {
        let mut has_compared = false;
        let (mut replans_max, mut most_versions) = (REPLANS_MAX, target.len());
        for replans in 0.. {
            // A plan that has added a version does not count, or a long history could not cross a bad link.
            replans_max += usize::from(target.len() > most_versions);
            most_versions = most_versions.max(target.len());
            if self.source_kind != Kind::Objects && source.len() <= VERSIONS_MAX {
                match self.recognize(key, &mut source, &target).await {
                    // The key has changed, which the plan finds too.
                    Err(error) if error.status() == 404 => {}
                    Err(error) if !error.is_transient() => {
                        let bucket = &self.source.name;
                        let detail = &format!("failed to read the metadata: {error}");
                        self.report.add(Finding { outcome: Outcome::Failed, bucket, key, version: "", detail });
                        break;
                    }
                    outcome => outcome?,
                }
            }
            if replans == 0 && source.len() <= VERSIONS_MAX {
                self.delete_stale_copies(key, &source, &mut target).await?;
            }
            let Err((item, error)) = self.run_plan(key, &source, &target, &mut has_compared).await else { break };
            // A write whose response was lost also ends here, because its repetition finds another latest version.
            let has_changed = matches!(error.status(), 404 | 412) && replans < replans_max;
            if !has_changed {
                let later = source.iter().rev().position(|version| version.id == item.version.id).unwrap_or(0);
                let rest = if later == 0 { String::new() } else { format!("; {later} later versions wait for it") };
                item.record(Outcome::Failed, &format!("{error}{rest}"));
            }
            if matches!(error, Error::Unsupported) {
                return Err(error);
            }
            if has_changed || error.is_transient() {
                source = Listing::of_key(&self.source, self.source_kind, key).await?;
                target = Listing::of_key(&self.target, self.target_kind, key).await?;
            }
            if !has_changed {
                break;
            }
        }
        Ok(())
    }

    /// Stops at a version that a later attempt may copy, because no version can be inserted below another.
    async fn run_plan<'a>(
        &'a self,
        key: &'a [u8],
        source: &'a [Version],
        target: &'a [Version],
        has_compared: &mut bool,
    ) -> Result<(), (Item<'a>, Error)> {
        let item = |version| Item { copier: self, key, version };
        if let Some(version) = source.get(VERSIONS_MAX).or(target.get(VERSIONS_MAX)) {
            return Err((item(version), Error::invalid(format_args!("the key has over {VERSIONS_MAX} versions"))));
        }
        let mut latest = target.last().map_or("", |version| &version.id);
        for step in plan(source, target) {
            // Copies follow all comparisons, so the next plan need not repeat those.
            *has_compared |= matches!(step, Step::Copy(_));
            match step {
                Step::Compare(_) | Step::Keep(_) if *has_compared => {}
                Step::Compare(version) => match item(version).compare().await {
                    Err(error) if error.is_transient() => return Err((item(version), error)),
                    Err(error) => item(version).record(Outcome::Failed, &error.to_string()),
                    Ok(()) => {}
                },
                Step::Keep(version) => item(version).record(Outcome::Kept, "only the target has it"),
                Step::Conflict(version, cause) => item(version).record(Outcome::Failed, cause.reason()),
                Step::Reveal(marker, hidden) => {
                    item(marker).remove_marker().await.map_err(|error| (item(marker), error))?;
                    latest = &hidden.id;
                }
                Step::Copy(version) => match item(version).copy(latest).await {
                    Ok(()) => latest = &version.id,
                    Err(error @ Error::Unreadable(_)) => item(version).record(Outcome::Failed, &error.to_string()),
                    Err(error) => return Err((item(version), error)),
                },
            }
        }
        Ok(())
    }
}

impl<'a> Item<'a> {
    pub fn record(self, outcome: Outcome, detail: &str) {
        let Self { copier, key, version } = self;
        copier.report.add(Finding { outcome, bucket: &copier.source.name, key, version: &version.id, detail });
    }

    /// Starts a request for the version in the source.
    pub fn original(self, method: Method) -> Request<'a> {
        let id = self.source_copy_id().unwrap_or(&self.version.id);
        let id = if self.copier.source_kind == Kind::Objects { "" } else { id };
        self.copier.source.object(method, self.key).optional_query("versionId", id)
    }

    /// Starts a request for the version in the target.
    pub fn duplicate(self, method: Method) -> Request<'a> {
        self.copier.target.object(method, self.key).query("versionId", self.target_id())
    }

    /// Returns the version's ID in the source of an import, if it was replicated there from the target.
    pub fn source_copy_id(self) -> Option<&'a String> {
        self.version.copy_id.as_ref().filter(|_| self.copier.destination == Destination::Import)
    }

    fn target_id(self) -> &'a str {
        self.version.copy_id.as_ref().filter(|_| self.is_foreign()).unwrap_or(&self.version.id)
    }

    pub fn is_foreign(self) -> bool {
        self.copier.is_foreign()
    }

    /// Starts the request that creates the version in the target, directly above the version `after`.
    pub fn replica_write(self, method: Method, after: &str) -> Result<Request<'a>> {
        let Self { copier, key, version } = self;
        if self.is_foreign() {
            return Ok(copier.target.object(method, key));
        }
        (copier.target.object(method, key))
            .header(replica::VERSION_ID, &version.id)?
            .header(replica::MODIFIED, &version.modified_ms.to_string())?
            .header(replica::ETAG, version.storable_etag().map_or("", |_| &version.etag))?
            .header(replica::AFTER, after)
    }

    /// Fails if the user may not read tags or locks, because a GET then omits them without an error. Returns false if
    /// the version no longer exists.
    pub async fn check_permissions(self) -> Result<bool> {
        Ok(self.check_readable(&["tagging"]).await? && self.check_lock_permissions().await?)
    }

    async fn check_lock_permissions(self) -> Result<bool> {
        Ok(!self.copier.has_lock || self.check_readable(&["retention", "legal-hold"]).await?)
    }

    async fn check_readable(self, resources: &[&'static str]) -> Result<bool> {
        for &resource in resources {
            match self.original(Method::GET).query(resource, "").fetch().await {
                Err(error) if error.status() == 403 && self.copier.source.store.is_anonymous() => {
                    self.copier
                        .record(Outcome::Warning, &format!("without keys, the {resource} of objects is not copied"));
                }
                Err(error) if error.status() == 403 || error.is_transient() => {
                    return Err(Error::invalid(format_args!("cannot read the {resource} of objects: {error}")));
                }
                Err(error) if matches!(error.code(), "NoSuchKey" | "NoSuchVersion") => return Ok(false),
                // Any other refusal means that this version lacks the subresource.
                _ => {}
            }
        }
        Ok(true)
    }

    pub async fn copy(self, after: &str) -> Result<()> {
        match self.copier.options.mode {
            Mode::Copy if self.version.is_marker && self.is_foreign() => {
                drop(self.replica_write(Method::DELETE, after)?.open().await?)
            }
            Mode::Copy if self.version.is_marker => drop(self.replica_write(Method::DELETE, after)?.fetch().await?),
            Mode::Copy => self.copy_data(after).await?,
            Mode::DryRun => {
                self.predict().await?;
                self.copier.report.add_bytes(self.version.size);
            }
            Mode::Verify => {}
        }
        self.record(Outcome::Copied, if self.version.is_marker { "delete marker" } else { "" });
        Ok(())
    }

    /// Fails if copying the version would, as far as its listing and its headers show.
    async fn predict(self) -> Result<()> {
        let Self { copier, key, version } = self;
        if key.len() > KEY_LENGTH_MAX {
            return Err(Error::invalid(format_args!("the key exceeds the maximum of {KEY_LENGTH_MAX} bytes")));
        } else if version.size > OBJECT_LENGTH_MAX {
            return Err(Error::invalid(format_args!("the object exceeds the maximum of {OBJECT_LENGTH_MAX} bytes")));
        } else if version.is_marker || copier.options.is_quick && !version.is_archived {
            return Ok(());
        }
        let metadata = match self.original(Method::HEAD).fetch().await {
            Err(error) if error.status() == 400 => return Err(Error::Unreadable(error.into())),
            head => Metadata(head?.into_parts().0.headers),
        };
        // Other stores accept the names of Amazon's archives, but serve the data at once.
        let may_be_archived = version.is_archived || metadata.0.contains_key("x-amz-archive-status");
        if may_be_archived && version.size != 0 {
            let first = self.original(Method::GET).header("range", "bytes=0-0")?;
            match copier.source.store.retry(|| first.clone().open()).await {
                Err(error) if error.code() == "InvalidObjectState" => {
                    let advice = "restore it first, because it cannot be inserted below later versions";
                    return Err(Error::Unreadable(Error::invalid(format_args!("{error}; {advice}")).into()));
                }
                outcome => drop(outcome?),
            }
        }
        if metadata.user_size().0 > USER_METADATA_MAX
            && metadata.0.values().all(|value| !value.as_bytes().starts_with(b"=?"))
        {
            return Err(Error::invalid(format_args!(
                "the user metadata exceeds the maximum of {USER_METADATA_MAX} bytes"
            )));
        }
        if let Some(loss) = metadata.loss() {
            self.record(Outcome::Warning, &loss);
        }
        Ok(())
    }

    pub async fn remove_marker(self) -> Result<()> {
        if self.copier.may_write() {
            let id = self.target_id();
            self.replica_write(Method::DELETE, id)?.query("versionId", id).fetch().await?;
        }
        self.record(Outcome::Updated, "the source no longer has this delete marker");
        Ok(())
    }

    /// Compares a version that both sides list, and updates its tags and lock.
    pub async fn compare(self) -> Result<()> {
        let options = &self.copier.options;
        let changes = if self.version.is_marker || options.is_quick { Vec::new() } else { self.changes().await? };
        if options.mode == Mode::Verify && self.version.size != 0 {
            self.copier.source.store.retry(|| self.compare_data()).await?;
        }
        if options.mode == Mode::Verify && !self.version.is_marker {
            self.check_lock_permissions().await?;
        }
        if self.copier.may_write() {
            for (resource, document) in &changes {
                let put = self.duplicate(Method::PUT).query(resource, "");
                let follows_bypass = *resource == "retention" && self.copier.destination != Destination::Import;
                match put.clone().submit(document).await {
                    // The primary has shortened the retention. The permissions of the remote's key decide on the copy's.
                    Err(error) if follows_bypass && matches!(error.status(), 400 | 403) => {
                        put.header("x-amz-bypass-governance-retention", "true")?.submit(document).await?
                    }
                    done => done?,
                };
            }
        }
        let names: Vec<_> = changes.iter().map(|(resource, _)| *resource).collect();
        self.record(if names.is_empty() { Outcome::Equal } else { Outcome::Updated }, &names.join(", "));
        Ok(())
    }

    /// Returns the subresources in which the copy differs, each with its new document.
    async fn changes(self) -> Result<Vec<(&'static str, String)>> {
        let original = Metadata(self.original(Method::HEAD).fetch().await?.into_parts().0.headers);
        let copy = Metadata(self.duplicate(Method::HEAD).fetch().await?.into_parts().0.headers);
        // Each site encrypts its older objects by its own default, which must not hold back a copy's tags and lock.
        let is_import = self.copier.destination == Destination::Import;
        if is_import && original.encryption().is_some() && copy.encryption().is_none() {
            return Err(Error::invalid("the copy differs in x-amz-server-side-encryption"));
        }
        if let Some(name) = original.immutable_difference(&copy, self.version.copy_id.is_some() || self.is_foreign())? {
            return Err(Error::invalid(format_args!("the copy differs in {name}")));
        }
        let tags = Tags::read(self.original(Method::GET)).await?;
        let mut changes = Vec::new();
        let may_have_tags = copy.has_tags() || self.is_foreign();
        if tags != if may_have_tags { Tags::read(self.duplicate(Method::GET)).await? } else { Tags::default() } {
            changes.push(("tagging", tags.to_document()));
        }
        if original.is_held() != copy.is_held() {
            let status = if original.is_held() { "ON" } else { "OFF" };
            changes.push(("legal-hold", format!("<LegalHold><Status>{status}</Status></LegalHold>")));
        }
        if original.has_local_retention() {
            return Ok(changes);
        }
        // The target refuses to shorten a retention, so this comes last. It also refuses one that has ended.
        let is_in_force = |(_, until_ms): &(&str, u64)| *until_ms > self.copier.target.store.now_ms();
        let retention = original.retention()?.filter(is_in_force);
        // Another store rounds the time, and may have applied its own default retention.
        let stored = copy.retention()?.filter(is_in_force);
        let is_close = |(mode, ms): (&str, u64)| stored.is_some_and(|it| it.0 == mode && it.1.abs_diff(ms) < 1000);
        if retention != stored && !(self.is_foreign() && retention.is_none_or(is_close)) {
            let fields = retention.map(|(mode, until_ms)| {
                format!("<Mode>{}</Mode><RetainUntilDate>{}</RetainUntilDate>", escape(mode), Utc::from_ms(until_ms))
            });
            changes.push(("retention", format!("<Retention>{}</Retention>", fields.unwrap_or_default())));
        }
        Ok(changes)
    }
}
