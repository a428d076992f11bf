//! Chooses the buckets of a switch, and says what promoting them loses.

use anyhow::{Result, bail, ensure};
use clap::Args;
use ozone_client::proto::om::v1::{self as om, change_site::Change};
use ozone_common::telemetry::print_stderr;
use ozone_console::status::{SiteStatus, count, duration};

use super::status::fetch;
use crate::confirm::prompt_yes;
use crate::connect::Connection;
use crate::render;

#[derive(Args, Debug)]
#[group(required = true, multiple = false)]
pub struct Selection {
    /// BUCKET in the volume s3v, or /VOLUME/BUCKET
    #[arg(value_parser = super::parse_bucket)]
    pub buckets: Vec<om::BucketAddress>,
    /// All replicated buckets; fail if one must be left out
    #[arg(long)]
    pub all: bool,
}

/// What `--all` does with a bucket.
#[derive(PartialEq, Eq, Debug)]
pub enum Choice {
    Take,
    /// The bucket is on the other side of the switch.
    Skip,
    /// The command is incomplete, for this reason.
    LeaveOut(&'static str),
}

/// The buckets that a command acts on.
pub struct Chosen {
    pub sites: Vec<om::BucketSite>,
    pub is_complete: bool,
}

/// Decides whether `promote --all` takes a bucket that belongs to `owner`.
pub fn for_promotion(site: &om::BucketSite, owner: &str) -> Choice {
    let role = site.role.unwrap_or_default();
    match &site.partner {
        _ if role.is_replica => Choice::Take,
        _ if role.is_fenced() => Choice::LeaveOut("it is fenced, and lacks the other site's changes; demote it first"),
        Some(source) if role.receives() && source.owner == owner => Choice::Take,
        // A user's rule has chosen this bucket, and the way back would give her its contents.
        Some(_) if role.receives() => Choice::LeaveOut("its source has another owner; demote it first to accept that"),
        _ => Choice::Skip,
    }
}

/// Decides whether `demote --all` takes a bucket.
pub fn for_demotion(site: &om::BucketSite) -> Choice {
    let role = site.role.unwrap_or_default();
    match (role.receives() && !role.is_replica, site.can_switch) {
        (true, _) => Choice::Skip,
        (false, true) => Choice::Take,
        (false, false) => {
            Choice::LeaveOut("its destination is not known to be able to take over, so it stays the primary")
        }
    }
}

impl Selection {
    /// Returns the named buckets, or those that `choose` takes. Reports those that it leaves out.
    pub async fn choose(
        &self,
        connection: &Connection,
        choose: impl AsyncFn(&om::BucketSite) -> Result<Choice>,
    ) -> Result<Chosen> {
        let mut chosen = Chosen { sites: Vec::new(), is_complete: true };
        for site in fetch(connection, &self.buckets).await? {
            if self.all && super::is_cluster(&site) && site.failed_keys != 0 {
                let names = count(site.failed_keys, "name");
                print_stderr(format_args!("left out {names} that did not follow; see `ozone site status / --keys`"));
                chosen.is_complete = false;
            }
            match if self.all { choose(&site).await? } else { Choice::Take } {
                Choice::Take => chosen.sites.push(site),
                Choice::Skip => {}
                Choice::LeaveOut(reason) => {
                    print_stderr(format_args!("left out {}: {reason}", SiteStatus::from(&site).bucket));
                    chosen.is_complete = false;
                }
            }
        }
        ensure!(!chosen.sites.is_empty(), "--all selects no bucket; `ozone site status` shows their roles");
        Ok(chosen)
    }
}

impl Chosen {
    /// Changes each bucket, even if another fails. Returns the changed ones, and whether none was left out.
    pub async fn change(
        self,
        connection: &Connection,
        change: impl Fn(&om::BucketSite) -> Change,
    ) -> Result<(Vec<om::BucketAddress>, bool)> {
        let mut changed = Vec::new();
        for site in &self.sites {
            let request = om::ChangeSite { bucket: site.bucket.clone(), change: Some(change(site)) };
            match connection.client.change_site(&connection.context(), request).await {
                Ok(_) => changed.extend(site.bucket.clone()),
                Err(error) if self.sites.len() == 1 => return Err(error.into()),
                Err(error) => print_stderr(format_args!("left out {}: {error}", SiteStatus::from(site).bucket)),
            }
        }
        ensure!(!changed.is_empty(), "no bucket was changed");
        let is_complete = self.is_complete && changed.len() == self.sites.len();
        Ok((changed, is_complete))
    }

    /// Prints what a promotion loses. If it loses something, asks at a terminal, unless `is_confirmed`.
    pub fn confirm_promotion(&self, is_confirmed: bool) -> Result<()> {
        let mut loses = false;
        for site in &self.sites {
            let status = SiteStatus::from(site);
            let losses = losses(site);
            loses |= !losses.is_empty();
            for warning in losses.into_iter().chain(status.settings_note()) {
                print_stderr(format_args!("warning: {}: {}", status.bucket, render::name(warning.as_bytes())));
            }
        }
        if loses && !is_confirmed && prompt_yes("Promote anyway?")? == Some(false) {
            bail!("canceled; nothing was changed");
        }
        Ok(())
    }
}

/// Returns what a bucket lacks of its source.
fn losses(site: &om::BucketSite) -> Vec<String> {
    let role = site.role.unwrap_or_default();
    let status = SiteStatus::from(site);
    let Some(progress) = site.progress.as_ref().filter(|_| site.is_destination) else {
        let is_unknown = role.is_superseded() || role.is_replica && !role.has_rules;
        return Vec::from_iter(is_unknown.then(|| "no source has reported that this copy is complete".to_owned()));
    };
    let recent = match status.complete_at {
        _ if site.has_lost_data => Some("this site has lost data; `ozone admin fsck` lists the keys".to_owned()),
        _ if progress.is_final => None,
        None => Some("the copy is incomplete, so objects of any age may be missing".to_owned()),
        Some(time) => Some(format!("changes after {time} ({} ago) may be missing", duration(status.lag_seconds))),
    };
    let kept =
        (progress.kept_keys != 0).then(|| format!("the source could not send {}", count(progress.kept_keys, "key")));
    let unshared = (super::is_cluster(site) && site.failed_keys != 0)
        .then(|| format!("{} did not follow; see `ozone site status / --keys`", count(site.failed_keys, "name")));
    recent.into_iter().chain(kept).chain(unshared).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_promotion_takes_an_ordinary_destination_only_from_the_same_owner() {
        let site = om::BucketSite {
            role: Some(om::SiteRole { is_paired: true, ..Default::default() }),
            partner: Some(om::SitePartner { owner: "alice".into(), ..Default::default() }),
            can_switch: true,
            ..Default::default()
        };
        assert_eq!(for_promotion(&site, "alice"), Choice::Take);
        assert!(matches!(for_promotion(&site, "bob"), Choice::LeaveOut(_)));
        assert_eq!(for_demotion(&site), Choice::Skip);
    }

    #[test]
    fn only_a_final_copy_loses_nothing() {
        let replica = |progress| om::BucketSite {
            role: Some(om::SiteRole { is_replica: true, ..Default::default() }),
            is_destination: true,
            progress,
            ..Default::default()
        };
        for (complete_ms, is_final, kept_keys, expected) in [
            (5, true, 0, ""),
            (5, true, 2, "could not send 2 keys"),
            (5, false, 0, "changes after 1970"),
            (0, false, 0, "incomplete"),
        ] {
            let found =
                losses(&replica(Some(om::SiteProgress { complete_ms, is_final, kept_keys, ..Default::default() })));
            assert!(found.concat().contains(expected) && found.is_empty() == expected.is_empty(), "{found:?}");
        }
        assert_eq!(losses(&replica(None)).len(), 1);
    }
}
