//! The handlers with which admins and users control site replication.

use std::time::Duration;

use bytes::Bytes;
use ozone_common::telemetry::Protocol;
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::Read;
use ozone_proto::om::v1::change_site::{Change, Demote, Promote};
use ozone_proto::om::v1::{self as om, om_response::Op};
use ozone_s3_copy::Remote;
use prost::Message;

use super::site_probe::Probe;
use super::{Context, SiteService, check_identity_name, reply};
use crate::core::CoreError;
use crate::core::cluster_pair::ClusterCommand;
use crate::core::command::{Address, Command, SiteCommand};
use crate::core::site::roles::Destination;
use crate::core::site::{Site, pair, remotes, status};
use crate::log::Log;
use crate::prepare::convert;
use crate::prepare::site::{check_cluster_pair, check_remote, check_site_rules};
use crate::tables::site::RemoteRow;

impl<L: Log> SiteService<L> {
    pub(super) fn with_secret(&self, row: RemoteRow) -> Result<om::Remote, Error> {
        Ok(om::Remote { secret_key: self.access.secrets.reveal_text(String::new(), &row.encrypted)?, ..row.remote })
    }

    pub(super) async fn put_remote(&self, context: &Context<'_>, request: om::PutRemote) -> Result<Bytes, Error> {
        let mut remote = request.remote.unwrap_or_default();
        let name = remote.name.escape_debug().to_string();
        let invalid = |reason: String| Error::invalid(format!("invalid remote `{name}`: {reason}"));
        check_remote(&remote).map_err(|error| invalid(error.message))?;
        let parsed = Remote::new(&remote, Duration::ZERO, self.shared.env.clone())
            .map_err(|error| invalid(error.to_string()))?;
        parsed.endpoint().clone_into(&mut remote.endpoint);
        let old =
            self.shared.read_blocking(|view| remotes::all(view)).await?.into_iter().find(|old| old.remote.name == name);
        let is_new = old.is_none();
        // A secret that can no longer be decrypted is replaced.
        let is_changed = !old.is_some_and(|old| self.with_secret(old).is_ok_and(|old| old == remote));
        if is_changed && !request.dry_run {
            let encrypted = self.access.secrets.encrypt(std::mem::take(&mut remote.secret_key).as_bytes())?;
            let row = Box::new(RemoteRow { remote, encrypted, revision: 0 });
            self.shared.propose_change(context, Command::Site(SiteCommand::PutRemote(row))).await?;
        }
        Ok(reply(Op::RemoteChange(om::RemoteChange { is_new, is_changed })))
    }

    pub(super) async fn list_remotes(&self) -> Result<Bytes, Error> {
        let remotes =
            self.shared.read_blocking(|view| remotes::all(view)).await?.into_iter().map(|row| row.remote).collect();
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
        let command = |destination: Option<Destination>| {
            Command::Site(SiteCommand::SetRules(address.clone(), rules.clone(), destination.map(Box::new)))
        };
        let Some(new) = &rules else { return self.remove_site_rules(context, address).await };
        check_site_rules(new)?;
        self.shared.log.require_leader().await?;
        self.shared.log.read_barrier().await?;
        // ORDER: only a caller who may set these rules makes the OM use the remote's key.
        self.shared
            .check_commit(context, command(Some(Destination { peer: Default::default(), partner: None })))
            .await?;
        self.access.check_new_job(context, &address, om::SettingKind::SiteRules, &new.encode_to_vec().into()).await?;
        let bucket = address.clone();
        let name = new.remote().to_owned();
        let read = self.shared.read_blocking(move |view| Ok((Site::find(view, &bucket)?, remotes::get(view, &name)?)));
        let (site, remote) = read.await?;
        let Probe { peer, found, obstacle, .. } = self.probe(&site, new, remote, true).await;
        let refuse = |reason: &str| Err(Error::invalid(format!("`{}` {reason}", new.destination)));
        let is_replica = peer.and_then(|peer| peer.role).is_some_and(|role| role.is_replica);
        let taken = found.as_ref().and_then(|found| pair::taken(&site.as_partner(self.shared.cluster), found));
        // As in S3, an ordinary bucket can have several sources. Only the first is its partner.
        let partner = found.and_then(|found| found.own).filter(|_| taken.is_none());
        if let Some(reason) = obstacle {
            Err(Error::invalid(reason))
        } else if peer.is_some() && context.identity.protocol != Protocol::S3 && !is_replica {
            // S3 has no roles. An admin's own rule must keep clients from writing to the copy.
            refuse("is not a replica; run `ozone site demote` there")
        } else if let Some(reason) = taken.filter(|_| is_replica) {
            refuse(&format!("has a source: {reason}"))
        } else if new.sends_deletes() && peer.is_some() && partner.is_none() {
            refuse("cannot be paired, which replicating deletes to O3 needs")
        } else {
            self.shared.propose_change(context, command(peer.map(|peer| Destination { peer, partner }))).await
        }
    }

    /// Removes a bucket's rules, and releases its destination if that can be reached.
    async fn remove_site_rules(&self, context: &Context<'_>, address: Address) -> Result<Bytes, Error> {
        let bucket = address.clone();
        let read = self.shared.read_blocking(move |view| {
            let site = Site::find(view, &bucket)?;
            let is_paired = site.role.sends() && site.is_paired_source();
            Ok(is_paired.then(|| site.remote(view)).transpose()?.map(|(remote, _)| (site, remote)))
        });
        // ORDER: the command's error comes first, because it has checked the caller.
        let paired = read.await;
        let response =
            self.shared.propose_change(context, Command::Site(SiteCommand::SetRules(address, None, None))).await?;
        if let Err(error) = async { self.release_destination(paired?).await }.await {
            tracing::warn!(%error, "failed to release a destination; run `ozone site stop` there");
        }
        Ok(response)
    }

    pub(super) async fn change_site(&self, context: &Context<'_>, request: om::ChangeSite) -> Result<Bytes, Error> {
        let change = request.change.ok_or_else(|| Error::invalid("the change is missing or unknown to this OM"))?;
        match &change {
            Change::Promote(Promote { force: false, .. }) if self.damage()? != 0 => {
                let text = "this site has lost data, which `ozone admin fsck` lists; --force accepts that";
                return Err(Error::new(ErrorCode::InvalidBucketState, text));
            }
            Change::Promote(Promote { rules: Some(rules), .. }) => check_site_rules(rules)?,
            Change::Demote(Demote { writer, .. }) if !writer.is_empty() => {
                drop(check_identity_name(writer.clone(), "user")?)
            }
            Change::Pair(pair) => check_cluster_pair(pair)?,
            _ => {}
        }
        if request.bucket.as_ref().is_some_and(om::BucketAddress::is_cluster) {
            return self.shared.propose_change(context, Command::Cluster(ClusterCommand::Change(change))).await;
        }
        let change = SiteCommand::Change(convert::address(request.bucket)?, change);
        self.shared.propose_change(context, Command::Site(change)).await
    }

    pub(super) async fn get_site_status(&self, request: om::GetSiteStatus) -> Result<Bytes, Error> {
        self.shared.log.require_leader().await?;
        if request.bucket.as_ref().is_some_and(om::BucketAddress::is_cluster) {
            let status = self.cluster_status(request.keys_after.is_some_and(|after| after.is_empty())).await?;
            let status = status.ok_or_else(|| Error::invalid("the cluster is not paired; see `ozone site pair`"))?;
            return Ok(reply(Op::SiteStatus(om::SiteStatus { buckets: vec![status] })));
        }
        // ORDER: the pair is read first, because it is current only once its new buckets have their rules.
        let cluster = if request.bucket.is_none() { self.cluster_status(false).await? } else { None };
        let address = request.bucket.map(|bucket| convert::address(Some(bucket))).transpose()?;
        let describe = self.site_describer();
        let read = self.shared.read_blocking(move |view| {
            let Some(address) = address else { return Site::all(view)?.iter().map(|it| describe(view, it)).collect() };
            let site = Site::find(view, &address)?;
            let keys = request.keys_after.map(|after| status::unsent_keys(view, &site, &after)).transpose()?;
            Ok(vec![om::BucketSite { keys: keys.unwrap_or_default(), ..describe(view, &site)? }])
        });
        Ok(reply(Op::SiteStatus(om::SiteStatus { buckets: cluster.into_iter().chain(read.await?).collect() })))
    }

    /// Returns a function that describes a bucket, with the obstacles that only the leader knows.
    pub(crate) fn site_describer(&self) -> impl Fn(&dyn Read, &Site) -> Result<om::BucketSite, CoreError> + use<L> {
        let damage = self.damage();
        let now_ms = self.shared.now_ms();
        let sites = self.sites().clone();
        let now = self.shared.env.clock.boot();
        move |view, site| {
            let found = om::BucketSite { has_lost_data: damage.clone()? != 0, ..status::describe(view, site, now_ms)? };
            Ok(sites.complete(site, found, now))
        }
    }
}
