//! Sends the definitions of a primary cluster to its replica in passes, and takes them there.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, stream};
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1::{self as om, apply_mirror::Step, definition::Value};
use ozone_proto::site::PAIR_USER;
use ozone_s3_copy::Remote;
use prost::Message;

use super::site_probe::with_timeout;
use super::{Context, SiteService};
use crate::core::cluster_pair::definition::{self, Kind, Listing};
use crate::core::cluster_pair::{self, ClusterCommand, Received, Sender, follow, roles};
use crate::core::command::Command;
use crate::core::site::{pair::has_history, remotes};
use crate::core::work::queue::cause_row;
use crate::log::Log;
use crate::migrate;
use crate::prepare::site::check_definition;
use crate::tables::cluster_pair::ClusterRow;
use crate::tables::marks::TIMELINE;
use crate::tables::{LAYOUT, secret};

/// The time after which a pass runs even without changes, so that both clusters notice the replica's own.
const REFRESH_MS: u64 = 30_000;
/// LIMIT: hashes in a page, and definitions and their bytes in a request.
const HASHES_MAX: usize = 2000;
const DEFINITIONS_MAX: usize = 64;
const BYTES_MAX: usize = 2 << 20;
/// LIMIT: the names that do not follow and that a report lists.
const UNSHARED_MAX: usize = 100;
/// LIMIT: commands of a pass in flight.
const COMMANDS_MAX: usize = 64;

fn add_unshared(report: &mut om::ClusterReport, names: Vec<om::Unshared>) {
    report.unshared_count = report.unshared_count.saturating_add(names.len() as u64);
    report.unshared.extend(names);
    report.unshared.truncate(UNSHARED_MAX);
}

/// One pass over all names.
struct Pass<'a, L> {
    service: &'a SiteService<L>,
    remote: Arc<Remote>,
    epoch: u64,
    /// The layout version of the replica's OM.
    layout: u32,
    /// The names that do not follow, each with the reason.
    unshared: BTreeMap<String, String>,
}

impl<L: Log> Pass<'_, L> {
    async fn call(&self, step: om::ClusterStep) -> Result<om::ClusterReply, Error> {
        let step = Some(Step::Cluster(om::ClusterStep {
            cluster: self.service.shared.cluster.to_string(),
            epoch: self.epoch,
            ..step
        }));
        let request = om::ApplyMirror { bucket: Some(Default::default()), step, ..Default::default() };
        let reply = with_timeout(self.remote.mirror(&request)).await?.cluster;
        Ok(*reply.ok_or_else(|| Error::new(ErrorCode::NotSupported, "the other cluster needs O3 0.3.0 or later"))?)
    }

    /// Returns the names in which the replica differs from `hashes`.
    async fn compare(&self, hashes: Vec<om::DefinitionHash>) -> Result<BTreeSet<String>, Error> {
        let mut rest = hashes.into_iter().peekable();
        let mut after = String::new();
        let mut differing = BTreeSet::new();
        loop {
            let hashes: Vec<_> = rest.by_ref().take(HASHES_MAX).collect();
            let is_last = rest.peek().is_none();
            let last = hashes.last().map(|last| last.name.clone());
            let after = std::mem::replace(&mut after, last.unwrap_or_default());
            let page = Some(om::DefinitionPage { after, hashes, is_last });
            differing.extend(self.call(om::ClusterStep { page, ..Default::default() }).await?.differing);
            if is_last {
                return Ok(differing);
            }
        }
    }

    /// Reads a definition with its secret. Fails if it cannot be sent, or has changed since it had `hash`.
    async fn read(&self, name: String, hash: u64) -> Result<om::Definition, Error> {
        let read = self.service.shared.read_blocking(move |view| {
            let key = name.strip_prefix(&Kind::Key.name("")).map(|key| secret::get(view, key)).transpose()?;
            Ok((definition::with_needs(view, name)?, key.flatten()))
        });
        let (mut found, key) = read.await?;
        if definition::hash(found.value.as_ref()) != hash {
            return Err(Error::new(ErrorCode::KeyChanged, "it has changed during the pass"));
        } else if found.encoded_len() > BYTES_MAX {
            return Err(Error::invalid(format!("its settings exceed the maximum of {BYTES_MAX} bytes")));
        }
        migrate::admit_definition(self.layout, &found)?;
        if let Some(row) = key {
            if !self.remote.endpoint().starts_with("https:") {
                return Err(Error::invalid("a secret is sent only to an https endpoint"));
            }
            found.secret = self.service.access.secrets.reveal_text(row.secret_key, &row.encrypted)?;
        }
        Ok(found)
    }

    async fn flush(&mut self, definitions: &mut Vec<om::Definition>) -> Result<(), Error> {
        if !definitions.is_empty() {
            let reply =
                self.call(om::ClusterStep { definitions: std::mem::take(definitions), ..Default::default() }).await?;
            self.unshared.extend(reply.refused.into_iter().map(|refused| (refused.name, refused.reason)));
        }
        Ok(())
    }

    /// Sends the definitions of `differing`. Returns those that have changed meanwhile, which the next pass sends.
    async fn send(
        &mut self,
        differing: BTreeSet<String>,
        hashes: &BTreeMap<String, u64>,
    ) -> Result<Vec<String>, Error> {
        let mut batch = Vec::<om::Definition>::new();
        let mut changed = Vec::new();
        for name in follow::in_order(differing, hashes) {
            let found = match hashes.get(&name) {
                Some(hash) => self.read(name.clone(), *hash).await,
                None => Ok(om::Definition { name: name.clone(), ..Default::default() }),
            };
            match found {
                Ok(found) => batch.push(found),
                Err(error) if error.code == ErrorCode::KeyChanged => changed.push(name),
                Err(error) => drop(self.unshared.insert(name, error.message)),
            }
            if batch.len() == DEFINITIONS_MAX || batch.iter().map(Message::encoded_len).sum::<usize>() > BYTES_MAX / 2 {
                self.flush(&mut batch).await?;
            }
        }
        self.flush(&mut batch).await.map(|()| changed)
    }

    /// Revokes the replica's keys that would otherwise work only because a change has not followed.
    async fn withdraw_keys(&mut self) -> Result<(), Error> {
        let unshared: Vec<_> = self.unshared.keys().cloned().collect();
        let keys = self.service.shared.read_blocking(move |view| follow::outdated_keys(view, &unshared)).await?;
        self.send(keys, &BTreeMap::new()).await.map(drop)
    }

    /// Records the names on which both clusters now agree, which are all but the refused and the `unsent` ones.
    async fn confirm(&mut self, hashes: BTreeMap<String, u64>, unsent: BTreeSet<String>) -> Result<(), Error> {
        let read = self.service.shared.read_blocking(move |view| {
            let mut news = hashes;
            for (name, row) in follow::agreed(view, "", None)? {
                match news.get(&name) {
                    Some(hash) if *hash == row.hash && definition::bucket_id(view, &name)? == row.bucket_id => {
                        news.remove(&name)
                    }
                    Some(_) => None,
                    None => news.insert(name, 0),
                };
            }
            Ok(news)
        });
        let mut news = read.await?;
        news.retain(|name, _| !self.unshared.contains_key(name) && !unsent.contains(name));
        let service = self.service;
        let confirm = |(name, hash): (String, u64)| async move {
            let outcome = service
                .propose_cluster(ClusterCommand::Confirm(om::DefinitionHash { name: name.clone(), hash, bucket: None }))
                .await;
            outcome.err().map(|error| (name, error.message))
        };
        let failures: Vec<_> = stream::iter(news).map(confirm).buffer_unordered(COMMANDS_MAX).boxed().collect().await;
        self.unshared.extend(failures.into_iter().flatten());
        Ok(())
    }
}

impl<L: Log> SiteService<L> {
    async fn propose_cluster(&self, command: ClusterCommand) -> Result<(), Error> {
        self.shared.admit_change().await?;
        self.shared.log.propose_internal(Command::Cluster(command)).await.map(drop)
    }

    /// Returns the users that each site has for itself. A key of the other site's admin would make her one here.
    fn own_users(&self) -> Vec<String> {
        self.shared.config.with_admins(|admins| admins.iter().cloned().chain([PAIR_USER.to_owned()]).collect())
    }

    /// Checks the other cluster, and runs a pass if one is due.
    pub(crate) async fn share_definitions(&self) -> Result<(), Error> {
        let read = self.shared.read_blocking(|view| {
            let pair = cluster_pair::require(view)?;
            Ok((remotes::get(view, &pair.remote)?, pair))
        });
        let (remote, pair) = read.await?;
        let mut pass = Pass {
            service: self,
            remote: self.remote_client(remote)?,
            epoch: pair.role.epoch,
            layout: 0,
            unshared: BTreeMap::new(),
        };
        let found = pass.call(om::ClusterStep::default()).await?;
        pass.layout = found.layout;
        let peer_epoch = found.role.unwrap_or_default().epoch;
        let now_ms = self.shared.now_ms();
        if peer_epoch > pair.role.epoch {
            return self.propose_cluster(ClusterCommand::NoteEpoch(peer_epoch)).await;
        }
        let is_fresh = now_ms.abs_diff(pair.report.complete_ms) < REFRESH_MS && pair.report.unshared_count == 0;
        if is_fresh && found.sequence == pair.changed && !roles::is_behind(&pair) && !found.accepts_any {
            return Ok(());
        }
        let own_users = self.own_users();
        let partner = found.cluster.clone();
        let read = self.shared.read_blocking(move |view| {
            let pair = cluster_pair::require(view)?;
            if !found.accepts_any && !has_history(view, found.mark)? {
                let text = "this cluster was restored, and the other may have newer users and revocations; promote \
                            that, or run `ozone site demote / --force` there to continue from this one";
                return Err(Error::new(ErrorCode::PreconditionFailed, text).into());
            }
            let report = om::ClusterReport {
                mark: TIMELINE.head(view)?.into(),
                sequence: pair.changed,
                complete_ms: now_ms,
                is_final: pair.role.is_replica,
                was_forced: found.accepts_any,
                ..Default::default()
            };
            Ok((definition::list(view, &pair, &found.cluster, &own_users)?, report))
        });
        let (listing, mut report) = read.await?;
        let mut differing = pass.compare(listing.to_wire()).await?;
        let Listing { hashes, left_out, mut held, .. } = listing;
        if pair.partner.is_empty() {
            // ORDER: a bucket that had a rule before the pair needs the partner to send its ACLs.
            self.propose_cluster(ClusterCommand::NotePartner(partner)).await?;
        }
        differing.retain(|name| !held.contains(name));
        let changed = pass.send(differing, &hashes).await?;
        if !changed.is_empty() {
            // The replica lacks even the definitions that those names had when the pass began.
            report.complete_ms = pair.report.complete_ms;
            report.is_final = false;
        }
        held.extend(changed);
        pass.withdraw_keys().await?;
        pass.confirm(hashes, held).await?;
        for (name, reason) in left_out {
            pass.unshared.entry(name).or_insert(reason);
        }
        let unshared = std::mem::take(&mut pass.unshared).into_iter();
        add_unshared(&mut report, unshared.map(|(name, reason)| om::Unshared { name, reason }).collect());
        let mut reply = pass.call(om::ClusterStep { report: Some(report.clone()), ..Default::default() }).await?;
        add_unshared(&mut report, std::mem::take(&mut reply.refused));
        self.propose_cluster(ClusterCommand::Finish(pass.epoch, Box::new((report, reply)))).await
    }

    /// Applies one of the primary's definitions.
    async fn follow_definition(&self, sender: &Sender, mut definition: om::Definition) -> Result<(), Error> {
        check_definition(&definition)?;
        let is_admin = |user: &str| self.own_users().iter().any(|own| own == user);
        let is_admins = definition::owner_of(definition.value.as_ref()).is_some_and(is_admin);
        let user = definition::user_of(&definition.name, definition.value.as_ref());
        if user.is_some_and(is_admin) && definition.value.is_some() {
            return Err(Error::invalid("its user is an admin of the replica, and each site has its own admins"));
        }
        let secret = std::mem::take(&mut definition.secret);
        let encrypted_secret = match definition.value {
            Some(Value::Key(_)) => self.access.secrets.encrypt(super::secret::check_secret(secret)?.as_bytes())?,
            _ => Bytes::new(),
        };
        // It takes one command each to set an earlier bucket aside, to create the new one and to define it.
        let commands = if matches!(definition.value, Some(Value::Bucket(_))) { 3 } else { 1 };
        let placement = (self.shared.config.bucket_replication("")?, self.shared.member_count());
        let received = Box::new(Received { definition, encrypted_secret, placement, is_admins });
        for _ in 0..commands {
            self.propose_cluster(ClusterCommand::Follow(sender.clone(), received.clone())).await?;
        }
        Ok(())
    }

    /// Returns a shared bucket for each KMS key that this cluster lacks. It would take no writes after a failover.
    async fn find_missing_kms_keys(&self) -> Result<Vec<om::Unshared>, Error> {
        let mut missing = Vec::new();
        for (key, site) in self.shared.read_blocking(|view| cluster_pair::bucket::kms_keys(view)).await? {
            if let Err(error) = self.encryption.check_kms_key(&site.bucket.owner, &key).await {
                let reason = format!("the replica cannot apply its default encryption: {}", error.message);
                missing.push(om::Unshared { name: Kind::Bucket.name(&site.address.to_wire().path()), reason });
            }
        }
        Ok(missing)
    }

    /// Runs a step that the primary has sent.
    pub(super) async fn take_cluster_step(
        &self,
        context: &Context<'_>,
        step: Option<Step>,
    ) -> Result<Option<Box<om::ClusterReply>>, Error> {
        // Pairing reserves the name, so no other user has it while the steps below succeed.
        if context.identity.user != PAIR_USER {
            return Err(Error::new(ErrorCode::PermissionDenied, "only the key of `ozone site pair` may send this"));
        }
        let Some(Step::Cluster(om::ClusterStep { cluster, epoch, page, definitions, report })) = step else {
            return self.shared.read_blocking(|view| cluster_pair::require(view).map(|_| None)).await;
        };
        let own = self.shared.cluster.to_string();
        let sender = Sender { cluster, epoch };
        let from = sender.clone();
        let layout = self.shared.log.layout()?.unwrap_or(LAYOUT);
        let has_changes = page.is_some() || !definitions.is_empty();
        let read = self.shared.read_blocking(move |view| {
            let reply = roles::describe(view, own, &from)?;
            if has_changes {
                roles::admit(view, &from)?;
            }
            let differing = page.map(|page| follow::compare(view, &page)).transpose()?.unwrap_or_default();
            Ok(om::ClusterReply { differing, layout, ..reply })
        });
        let mut reply = read.await?;
        for definition in definitions {
            let name = definition.name.clone();
            if let Err(error) = self.follow_definition(&sender, definition).await {
                reply.refused.push(om::Unshared { name, reason: cause_row(&error).message });
            }
        }
        if let Some(mut report) = report {
            let own_users = self.own_users();
            let read =
                self.shared.read_blocking(move |view| follow::unsent(view, &cluster_pair::require(view)?, &own_users));
            report.unsent = read.await?;
            report.unsent_count = report.unsent.len() as u64;
            report.unsent.truncate(UNSHARED_MAX);
            reply.refused = self.find_missing_kms_keys().await?;
            add_unshared(&mut report, reply.refused.clone());
            self.propose_cluster(ClusterCommand::Receive(sender, Box::new(report))).await?;
            reply.own_mark = self.shared.read_blocking(|view| Ok(TIMELINE.head(view)?)).await?.into();
        }
        Ok(Some(Box::new(reply)))
    }

    /// Returns the status of the pair of clusters, if there is one. It lists its keys only for the first page.
    pub(super) async fn cluster_status(&self, lists_keys: bool) -> Result<Option<om::BucketSite>, Error> {
        let status =
            self.shared.read_blocking(|view| Ok(ClusterRow::get(view)?)).await?.map(|row| self.describe_cluster(row));
        Ok(status.map(|status| if lists_keys { status } else { om::BucketSite { keys: Vec::new(), ..status } }))
    }

    /// Describes the pair, with what only the leader knows.
    pub(crate) fn describe_cluster(&self, row: ClusterRow) -> om::BucketSite {
        let role = row.role;
        let mut status = roles::status(row, self.shared.now_ms());
        match &self.sites().last_pass {
            _ if !role.sends() => {}
            // After a restart, either cluster may have been restored. Only a check can tell.
            None => status.is_behind = true,
            // A demoted cluster that has sent everything needs the other no more.
            Some(Err(error)) if status.is_behind || !role.is_replica => status.error.clone_from(error),
            Some(_) => {}
        }
        status
    }
}
