//! Reports the buckets that are replicated to or from another site.

use ozone_client::proto::om::v1 as om;
use ozone_common::name::S3_VOLUME;
use ozone_common::time::Utc;
use serde::Serialize;
use utoipa::ToSchema;

use super::problem::{Problem, ProblemCode as Code};
use super::text::{duration, names};

/// The lag, beyond the interval of a mirror, that is a problem. The alert has the same limit.
const LAG_MAX_SECONDS: u64 = 15 * 60;

/// A bucket's site replication.
#[derive(Clone, Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct SiteStatus {
    /// The bucket, as `/VOLUME/BUCKET`.
    pub bucket: String,
    /// `primary`, `replica`, `fenced`, or `destination` for a copy that also takes ordinary writes.
    #[schema(value_type = String)]
    pub role: &'static str,
    /// `failing`, `scanning`, `behind` or `current` if the bucket sends, and otherwise `receiving` or `idle`.
    #[schema(value_type = String)]
    pub state: &'static str,
    /// The remote and its bucket, if the bucket has a rule.
    #[schema(required = true)]
    pub destination: Option<String>,
    /// The bucket of which this one is a copy, as `/VOLUME/BUCKET`.
    #[schema(required = true)]
    pub source: Option<String>,
    /// The time up to which the destination has all changes, unless it is incomplete.
    #[schema(required = true)]
    pub complete_at: Option<String>,
    /// The names of the bucket settings in which the two sites differ.
    pub differing_settings: Vec<String>,
    /// The time between the rounds of a mirror, or 0.
    pub interval_seconds: u64,
    /// The age of the oldest change that has yet to be sent. In a copy, the age of `completeAt`.
    pub lag_seconds: u64,
    /// The number of keys that wait to be sent.
    pub pending_keys: u64,
    /// The number of keys or files whose last attempt failed.
    pub failed_keys: u64,
    /// The number of keys with changes that only this site has, and that it cannot send.
    pub kept_keys: u64,
    /// The snapshots that keep such changes of a mirror.
    pub kept_snapshots: Vec<KeptSnapshot>,
    /// The time of the tree that the last round of a mirror has copied.
    #[schema(required = true)]
    pub mirrored_at: Option<String>,
    /// Why nothing can be sent, or else one of the failures.
    #[schema(required = true)]
    pub error: Option<String>,
}

/// The snapshot of a tree that a mirror has replaced.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct KeptSnapshot {
    /// Its name.
    pub name: String,
    /// The snapshot with which a diff shows the changes.
    #[schema(required = true)]
    pub base: Option<String>,
}

impl From<&om::BucketSite> for SiteStatus {
    fn from(site: &om::BucketSite) -> Self {
        let role = site.role.unwrap_or_default();
        let present = |text: &String| (!text.is_empty()).then(|| text.clone());
        let states = [
            (!site.error.is_empty(), "failing"),
            (site.is_scanning, "scanning"),
            (site.is_behind, "behind"),
            (site.is_receiving, "receiving"),
            (role.sends(), "current"),
        ];
        let kept = |it: &om::KeptSnapshot| KeptSnapshot { name: it.name.clone(), base: present(&it.base) };
        let om::SiteProgress { complete_ms, differing_settings, .. } = site.progress.clone().unwrap_or_default();
        let partner = site.partner.as_ref().filter(|partner| partner.bucket.is_some());
        // A rule need not name the volume.
        let path =
            partner.filter(|it| !site.is_destination && it.bucket.as_ref().is_some_and(|it| it.volume != S3_VOLUME));
        let named = present(&site.destination).map(|name| format!("/{name}"));
        let path = path.map(om::SitePartner::path).or(named).unwrap_or_default();
        Self {
            bucket: site.bucket.as_ref().map(om::BucketAddress::path).unwrap_or_default(),
            role: role.name(),
            state: states.into_iter().find_map(|(applies, name)| applies.then_some(name)).unwrap_or("idle"),
            destination: role.has_rules.then(|| format!("{}{path}", site.remote)),
            source: partner.filter(|_| site.is_destination).map(om::SitePartner::path),
            complete_at: (complete_ms != 0).then(|| Utc::from_ms(complete_ms).to_string()),
            differing_settings,
            interval_seconds: site.interval_ms / 1000,
            lag_seconds: site.lag_ms / 1000,
            pending_keys: site.pending_keys,
            failed_keys: site.failed_keys,
            kept_keys: site.kept_keys,
            kept_snapshots: site.kept_snapshots.iter().map(kept).collect(),
            mirrored_at: (site.mirrored_ms != 0).then(|| Utc::from_ms(site.mirrored_ms).to_string()),
            error: present(&site.error),
        }
    }
}

impl SiteStatus {
    /// Returns the sentence that names the differing settings, if there are any.
    pub fn settings_note(&self) -> Option<String> {
        let names = Some(self.differing_settings.join(", ")).filter(|names| !names.is_empty())?;
        Some(format!("the sites differ in these settings: {names}"))
    }
}

/// Reports the problems, and returns the buckets.
pub(super) fn assess(status: &om::SiteStatus, problems: &mut Vec<Problem>) -> Vec<SiteStatus> {
    let sites: Vec<_> = status.buckets.iter().map(SiteStatus::from).collect();
    // Returns the names of the matching buckets, and the one with the highest lag.
    let having = |matches: fn(&&SiteStatus) -> bool| {
        let buckets: Vec<_> = sites.iter().filter(matches).map(|site| site.bucket.clone()).collect();
        Some((names(&buckets), sites.iter().filter(matches).max_by_key(|site| site.lag_seconds)?))
    };
    if let Some((buckets, SiteStatus { error: Some(error), .. })) = having(|site| site.error.is_some()) {
        problems.push(Code::SiteFailing.with(format!("Replicating {buckets} fails, and is retried: {error}.")));
    }
    // Any user can pair an ordinary bucket, so only its source reports a problem.
    let lags =
        |site: &&SiteStatus| site.role != "destination" && site.lag_seconds > site.interval_seconds + LAG_MAX_SECONDS;
    if let Some((buckets, worst)) = having(lags) {
        let side = if worst.source.is_some() { "This" } else { "The other" };
        let lag = duration(worst.lag_seconds);
        problems.push(Code::SiteLagging.with(match worst.source.is_some() && worst.complete_at.is_none() {
            true => format!("This site has had no complete copy of {buckets} for {lag}."),
            false => format!("{side} site lacks up to {lag} of the changes in {buckets}."),
        }));
    }
    if let Some((buckets, _)) = having(|site| site.role == "fenced") {
        let text =
            format!("Writes to {buckets} are refused, because the other site was promoted. Run `ozone site demote`.");
        problems.push(Code::SiteFenced.with(text));
    }
    if let Some((buckets, _)) = having(|site| site.kept_keys != 0 || !site.kept_snapshots.is_empty()) {
        problems.push(Code::SiteChangesKept.with(format!("Only this site has some of the changes in {buckets}.")));
    }
    sites
}
