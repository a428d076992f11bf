//! The handlers with which admins and users control site replication.

use std::time::Duration;

use bytes::Bytes;
use ozone_common::Error;
use ozone_common::telemetry::Protocol;
use ozone_kvstore::Read;
use ozone_proto::om::v1::change_site::{Change, Demote, Promote};
use ozone_proto::om::v1::{self as om, om_response::Op};
use ozone_s3_copy::Remote;
use prost::Message;

use super::{Context, Om, check_identity_name, reply};
use crate::core::CoreError;
use crate::core::command::{Address, Command, SiteCommand};
use crate::core::site::{Site, remotes, status};
use crate::log::Log;
use crate::prepare::convert;
use crate::prepare::site::{check_remote, check_site_rules};
use crate::tables::site::RemoteRow;

/// LIMIT: the time that the check of a destination takes. It ends before the request of the user who set the rule.
const PROBE_TIMEOUT: Duration = Duration::from_secs(15);

/// The result of checking a bucket's destination.
#[derive(Clone, Default)]
pub(crate) struct Probe {
    /// The destination's own description, if it is in O3.
    pub peer: Option<om::SitePeer>,
    /// Why it cannot take the bucket's changes.
    pub obstacle: Option<String>,
    pub has_wrong_secret: bool,
}

/// Returns why a bucket in O3 cannot be the destination of `site`.
fn role_obstacle(site: &Site, peer: om::SitePeer) -> Option<&'static str> {
    let role = peer.role.unwrap_or_default();
    if (peer.bucket_id, peer.created_ms) == (site.bucket.id, site.bucket.created_ms) {
        Some("it is this bucket itself, which would be a loop")
    } else if role.is_replica || role.receives() && !site.is_mirror() {
        None
    } else if role.sends() {
        Some("it is a primary with a rule of its own, which could form a loop; run `ozone site demote` there")
    } else {
        Some("it is not a replica; run `ozone site demote` there")
    }
}

impl<L: Log> Om<L> {
    pub(super) fn with_secret(&self, row: RemoteRow) -> Result<om::Remote, Error> {
        Ok(om::Remote { secret_key: self.secrets.reveal_text(String::new(), &row.encrypted)?, ..row.remote })
    }

    pub(crate) async fn probe(&self, site: &Site, rules: &om::SiteRules, remote: RemoteRow) -> Probe {
        let mut has_wrong_secret = false;
        let check = async {
            let remote = self.with_secret(remote).map_err(|error| error.message)?;
            let remote = Remote::new(&remote, Duration::ZERO, self.env.clone()).map_err(|error| error.to_string())?;
            let probe = remote.probe(rules, site.address.bucket.as_str(), site.bucket.lock.is_some());
            let found = tokio::time::timeout(PROBE_TIMEOUT, probe).await;
            has_wrong_secret = matches!(&found, Ok(Err(error)) if error.code() == "SignatureDoesNotMatch");
            found.map_err(|_| format!("no response within {PROBE_TIMEOUT:?}"))?.map_err(|error| error.to_string())
        };
        let (peer, reason) = match Box::pin(check).await {
            Ok(peer) => (peer, peer.and_then(|peer| role_obstacle(site, peer)).map(str::to_owned)),
            Err(reason) => (None, Some(reason)),
        };
        let name =
            |reason| format!("cannot replicate to `{}` at remote `{}`: {reason}", rules.destination, rules.remote());
        Probe { peer, obstacle: reason.map(name), has_wrong_secret }
    }

    pub(super) async fn put_remote(&self, context: &Context<'_>, request: om::PutRemote) -> Result<Bytes, Error> {
        let mut remote = request.remote.unwrap_or_default();
        let name = remote.name.escape_debug().to_string();
        let invalid = |reason: String| Error::invalid(format!("invalid remote `{name}`: {reason}"));
        check_remote(&remote).map_err(|error| invalid(error.message))?;
        let parsed =
            Remote::new(&remote, Duration::ZERO, self.env.clone()).map_err(|error| invalid(error.to_string()))?;
        parsed.endpoint().clone_into(&mut remote.endpoint);
        let old = self.read_blocking(|view| remotes::all(view)).await?.into_iter().find(|old| old.remote.name == name);
        let is_new = old.is_none();
        // A secret that can no longer be decrypted is replaced.
        let is_changed = !old.is_some_and(|old| self.with_secret(old).is_ok_and(|old| old == remote));
        if is_changed && !request.dry_run {
            let encrypted = self.secrets.encrypt(std::mem::take(&mut remote.secret_key).as_bytes())?;
            let row = Box::new(RemoteRow { remote, encrypted, revision: 0 });
            self.propose_change(context, Command::Site(SiteCommand::PutRemote(row))).await?;
        }
        Ok(reply(Op::RemoteChange(om::RemoteChange { is_new, is_changed })))
    }

    pub(super) async fn list_remotes(&self) -> Result<Bytes, Error> {
        let remotes = self.read_blocking(|view| remotes::all(view)).await?.into_iter().map(|row| row.remote).collect();
        Ok(reply(Op::Remotes(om::RemoteList { remotes })))
    }

    /// Sets a bucket's rules if their destination is fit, or removes them.
    pub(super) async fn set_site_rules(
        &self,
        context: &Context<'_>,
        address: Address,
        document: Option<Bytes>,
    ) -> Result<Bytes, Error> {
        let malformed = |error| Error::invalid(format!("malformed replication rules: {error}"));
        let rules = document.map(om::SiteRules::decode).transpose().map_err(malformed)?;
        let command = |peer| Command::Site(SiteCommand::SetRules(address.clone(), rules.clone(), peer));
        let Some(new) = &rules else { return self.propose_change(context, command(None)).await };
        check_site_rules(new)?;
        self.log.require_leader().await?;
        self.log.read_barrier().await?;
        // ORDER: only a caller who may set these rules makes the OM use the remote's key.
        self.check_commit(context, command(None)).await?;
        self.check_new_job(context, &address, om::SettingKind::SiteRules, &new.encode_to_vec().into()).await?;
        let (bucket, name) = (address.clone(), new.remote().to_owned());
        let read = self.read_blocking(move |view| Ok((Site::find(view, &bucket)?, remotes::get(view, &name)?)));
        let (site, remote) = read.await?;
        match self.probe(&site, new, remote).await {
            Probe { obstacle: Some(reason), .. } => Err(Error::invalid(reason)),
            // S3 has no roles. An admin's own rule must not leave the destination out of a failover.
            Probe { peer: Some(peer), .. }
                if context.identity.protocol != Protocol::S3 && !peer.role.unwrap_or_default().is_replica =>
            {
                Err(Error::invalid(format!("`{}` is not a replica; run `ozone site demote` there", new.destination)))
            }
            Probe { peer, .. } => self.propose_change(context, command(peer)).await,
        }
    }

    pub(super) async fn change_site(&self, context: &Context<'_>, request: om::ChangeSite) -> Result<Bytes, Error> {
        let change = request.change.ok_or_else(|| Error::invalid("the change is missing or unknown to this OM"))?;
        match &change {
            Change::Promote(Promote { rules: Some(rules), .. }) => check_site_rules(rules)?,
            Change::Demote(Demote { writer, .. }) if !writer.is_empty() => {
                drop(check_identity_name(writer.clone(), "user")?)
            }
            _ => {}
        }
        let change = SiteCommand::Change(convert::address(request.bucket)?, change);
        self.propose_change(context, Command::Site(change)).await
    }

    pub(super) async fn get_site_status(&self, request: om::GetSiteStatus) -> Result<Bytes, Error> {
        self.log.require_leader().await?;
        let address = request.bucket.map(|bucket| convert::address(Some(bucket))).transpose()?;
        let describe = self.site_describer();
        let read = self.read_blocking(move |view| {
            let Some(address) = address else { return Site::all(view)?.iter().map(|it| describe(view, it)).collect() };
            let site = Site::find(view, &address)?;
            let keys = request.keys_after.map(|after| status::unsent_keys(view, &site, &after)).transpose()?;
            Ok(vec![om::BucketSite { keys: keys.unwrap_or_default(), ..describe(view, &site)? }])
        });
        Ok(reply(Op::SiteStatus(om::SiteStatus { buckets: read.await? })))
    }

    /// Returns a function that describes a bucket, with the obstacles that only the leader knows.
    pub(crate) fn site_describer(&self) -> impl Fn(&dyn Read, &Site) -> Result<om::BucketSite, CoreError> + use<L> {
        let (now_ms, sites, now) = (self.now_ms(), self.sites().clone(), self.env.clock.boot());
        move |view, site| {
            let found = status::describe(view, site, now_ms)?;
            Ok(om::BucketSite { error: sites.obstacle(site, found.is_behind, now).unwrap_or(found.error), ..found })
        }
    }
}
