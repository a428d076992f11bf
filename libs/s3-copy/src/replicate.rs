//! Sends the changes of one key to another site. Unlike an import, it examines only the end of the key's history, and
//! the source's versions always go on top, because the source is the primary.

use std::sync::Arc;

use ozone_proto::om::v1 as om;

use crate::copier::{Copier, Destination, Item, REPLANS_MAX};
use crate::error::{Error, Result};
use crate::foreign::{loses_label, unlisted_latest};
use crate::import::{Mode, Options};
use crate::listing::{Kind, Listing, VERSIONS_MAX, Version};
use crate::plan::{Conflict, Step, plan};
use crate::remote::Remote;
use crate::report::{Finding, Outcome, Report};
use crate::store::{Bucket, Store, value};

/// The numbers of newest versions that are listed, until they include one that both sites have.
const WINDOWS: [usize; 3] = [8, 1000, VERSIONS_MAX];
/// LIMIT: parts of one object in transfer.
const PARTS_MAX: usize = 8;

const UNLISTED: &str = "the destination does not list the versions that it has accepted";
const UNLABELLED: &str =
    "the destination has copies without the label `ozone-source`; delete them, and run `ozone site resync`";

/// The versions of a key that the destination can never get, each with the reason.
pub type Kept = Vec<(String, String)>;

/// The ends of both histories, from their last common version before the changes.
struct Tails {
    source: Vec<Version>,
    target: Vec<Version>,
    /// The index in `source` of the first version that is new or changed.
    changed: usize,
}

impl Tails {
    /// Drops the versions before the target's only visible one. They were sent in order, so the target has them.
    /// Returns false if the source lacks that version.
    fn start_at_unlisted(&mut self) -> bool {
        let is_latest =
            |it: &Version| self.target.iter().any(|copy| it.matches(copy) || it.is_marker && copy.is_marker);
        let Some(own) = self.source.iter().rposition(is_latest) else { return false };
        let copy_id = self.target.pop().and_then(|copy| copy.copy_id);
        self.target = vec![Version { copy_id, ..self.source[own].clone() }];
        self.source.drain(..own);
        self.changed = self.changed.saturating_sub(own);
        true
    }
}

struct Replication<'a> {
    copier: Copier,
    work: &'a om::SiteKey,
    skips_markers: bool,
    has_compared: bool,
    kept: Kept,
    /// The versions that another store has accepted, once for each time.
    uploaded: Vec<String>,
}

impl Remote {
    /// Sends the changes of a key in the leased bucket of `source`.
    ///
    /// cancel-safe: each version is committed whole or not at all, but a multipart upload may remain.
    ///
    /// # Errors
    /// Fails if a later attempt may send more.
    pub async fn replicate(&self, source: &Arc<Store>, lease: &om::SiteLease, work: &om::SiteKey) -> Result<Kept> {
        let (Some(address), Some(rules)) = (&lease.bucket, &lease.rules) else {
            return Err(Error::invalid("the lease has no bucket or no rules"));
        };
        let Some(rule) = rules.rule_for(&work.key) else { return Ok(Kept::new()) };
        let chosen = |text: &String| (!text.is_empty()).then(|| text.clone());
        let options = Options {
            mode: Mode::Copy,
            jobs: PARTS_MAX,
            kms_key: chosen(&rule.kms_key).or_else(|| self.kms_key.clone()),
            storage_class: chosen(&rule.storage_class),
            ..Options::default()
        };
        let name = lease.destination.as_ref().map_or(&rules.destination, |address| &address.bucket);
        let volume = lease.destination.as_ref().map(|address| value(&address.volume)).transpose()?;
        let copier = Copier {
            options,
            limits: self.limits.clone(),
            report: Arc::new(Report::new(log)),
            destination: if lease.is_foreign { Destination::Foreign } else { Destination::Site },
            source: Bucket::new(source, &address.bucket),
            source_kind: Kind::Versions,
            has_lock: false,
            get_has_metadata: true.into(),
            target: Bucket { is_site: !lease.is_foreign, volume, ..Bucket::new(&self.store, name) },
            target_kind: if lease.is_foreign { Kind::ForeignVersions } else { Kind::Versions },
        };
        // The rule may have changed since the version was erased.
        let follows = lease.destination.is_some() || rule.sends_deletes && lease.is_foreign;
        let kept = match follows && (work.hides_surplus || !work.erased_ms.is_empty()) {
            true => Box::pin(copier.erase_copies(work, rule.sends_deletes)).await?,
            false => Kept::new(),
        };
        let skips_markers = rule.skips_markers;
        let uploaded = Vec::new();
        Replication { copier, work, skips_markers, has_compared: false, kept, uploaded }.run().await
    }
}

fn log(Finding { outcome, bucket, key, version, detail }: Finding<'_>) {
    if outcome == Outcome::Warning {
        tracing::debug!(bucket, key = %key.escape_ascii(), version, detail, "a version was replicated with a change");
    }
}

impl Replication<'_> {
    async fn run(mut self) -> Result<Kept> {
        let mut replans = 0;
        let mut newest = None;
        loop {
            let mut tails = self.tails().await?;
            let kept = self.kept.len();
            // Later versions are left to the next lease, so that the work on a busy key ends.
            let newest = newest.get_or_insert_with(|| tails.source.last().map(|version| version.id.clone()));
            if let Some(last) = tails.source.iter().position(|version| Some(&version.id) == newest.as_ref()) {
                tails.source.truncate(last + 1);
            }
            let error = match self.run_plan(&tails).await {
                Ok(true) => return Ok(self.kept),
                Ok(false) => Error::invalid(UNLISTED),
                // A write whose response was lost also ends here, because its repetition finds another latest version.
                Err(error) if matches!(error.status(), 404 | 412) => error,
                Err(error) => return Err(error),
            };
            replans += usize::from(self.kept.len() == kept);
            if replans > REPLANS_MAX {
                return Err(error);
            }
        }
    }

    async fn tails(&self) -> Result<Tails> {
        let copier = &self.copier;
        let key = &self.work.key[..];
        for count in WINDOWS {
            let ((mut source, mut is_whole), (mut target, is_target_whole)) = tokio::try_join!(
                Listing::newest(&copier.source, copier.source_kind, key, count),
                Listing::newest(&copier.target, copier.target_kind, key, count),
            )?;
            // MinIO keeps no history of a folder marker, and an empty object has none that matters.
            if copier.is_foreign() && key.ends_with(b"/") && source.iter().all(|version| version.size == 0) {
                source.retain(|version| !(version.is_marker && self.skips_markers));
                source.drain(..source.len().saturating_sub(1));
                is_whole = true;
            }
            let oldest = match &*self.work.oldest_version {
                "" => Some(source.len()),
                // The version may have been deleted since.
                id => source.iter().position(|version| version.id == id).or(is_whole.then_some(0)),
            };
            let Some(oldest) = oldest else { continue };
            let is_sent =
                |it: &Version| !(it.is_marker && self.skips_markers) && self.kept.iter().all(|kept| kept.0 != it.id);
            let changed = source[..oldest].iter().filter(|version| is_sent(version)).count();
            source.retain(is_sent);
            if target.is_empty()
                && copier.is_foreign()
                && let Some(latest) = unlisted_latest(&copier.target, key).await?
            {
                target.push(latest);
                copier.identify(key, &source, &mut target, source.len()).await?;
                let mut tails = Tails { source, target, changed };
                if tails.start_at_unlisted() || is_whole {
                    return Ok(tails);
                }
                continue;
            }
            if copier.is_foreign()
                && !copier.identify(key, &source, &mut target, changed).await?
                && !(is_whole && is_target_whole)
            {
                continue;
            }
            let mut older = source.iter().enumerate().take(changed + 1).rev();
            let common = older.find_map(|(index, it)| Some((index, target.iter().rposition(|copy| it.matches(copy))?)));
            if let Some((own, other)) = common.or((is_whole && is_target_whole).then_some((0, 0))) {
                return Ok(Tails {
                    source: source.split_off(own),
                    target: target.split_off(other),
                    changed: changed - own,
                });
            }
        }
        Err(Error::invalid(format_args!("the key has over {VERSIONS_MAX} versions to compare")))
    }

    /// Returns false if the key must be listed again. Another store takes any write, so only a listing shows its effect.
    async fn run_plan(&mut self, Tails { source, target, changed }: &Tails) -> Result<bool> {
        let item = |version| Item { copier: &self.copier, key: &self.work.key, version };
        let is_changed = |version: &Version| source.iter().take(*changed).all(|older| older.id != version.id);
        let is_foreign = self.copier.is_foreign();
        let mut is_final = true;
        let mut latest = target.last();
        let mut failure = None;
        let compares = !self.has_compared;
        let known = self.kept.len();
        for step in plan(source, target) {
            match step {
                Step::Compare(copy) if compares && is_changed(copy) => match item(copy).compare().await {
                    // A refused change of a lock must not hold back newer data.
                    Err(error) if !error.is_transient() => failure = Some(error),
                    compared => compared?,
                },
                Step::Reveal(marker, hidden)
                    if compares && !self.skips_markers && source.last().is_some_and(is_changed) =>
                {
                    match item(marker).remove_marker().await {
                        Err(error) if error.code() == "InvalidBucketState" && !is_foreign => {
                            self.kept.extend(source.last().map(|current| (current.id.clone(), error.to_string())));
                            break;
                        }
                        removed => removed?,
                    }
                    latest = Some(hidden);
                }
                // A marker is known only by its position, which each unreadable version before it has shifted.
                Step::Copy(version) | Step::Conflict(version, Conflict::Older)
                    if is_foreign && version.is_marker && self.kept.len() != known =>
                {
                    is_final = false;
                    break;
                }
                Step::Copy(version) | Step::Conflict(version, Conflict::Older) if loses_label(version, target) => {
                    self.kept.push((version.id.clone(), UNLABELLED.to_owned()));
                }
                Step::Copy(version) | Step::Conflict(version, Conflict::Older) => {
                    // A late duplicate can make a second upload necessary. Any further one would only add a version.
                    let uploads = self.uploaded.iter().filter(|id| **id == version.id).count();
                    if uploads > usize::from(!target.is_empty()) {
                        self.kept.push((version.id.clone(), UNLISTED.to_owned()));
                        continue;
                    }
                    // MinIO accepts a marker that hides nothing, but does not store it.
                    let hides_nothing = version.is_marker && latest.is_none_or(|latest| latest.is_marker);
                    match item(version).copy(latest.map_or("", |latest| &latest.id)).await {
                        Ok(()) => {
                            self.uploaded.extend((is_foreign && !version.is_marker).then(|| version.id.clone()));
                            latest = Some(version);
                            is_final = is_final && (!is_foreign || hides_nothing);
                        }
                        Err(error @ Error::Unreadable(_)) => self.kept.push((version.id.clone(), error.to_string())),
                        Err(error) => return Err(error),
                    }
                }
                Step::Conflict(version, cause @ (Conflict::Buried | Conflict::SameId))
                    if is_changed(version) && !version.is_marker =>
                {
                    self.kept.push((version.id.clone(), cause.reason().to_owned()));
                }
                Step::Conflict(version, Conflict::Hidden) if is_changed(version) => {
                    let reason = "it is current only here, because the destination also has a later version";
                    self.kept.push((version.id.clone(), reason.to_owned()));
                }
                Step::Compare(_) | Step::Reveal(..) | Step::Keep(_) | Step::Conflict(..) => {}
            }
        }
        self.has_compared = failure.is_none();
        failure.map_or(Ok(is_final), Err)
    }
}
