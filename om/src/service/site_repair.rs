//! Notices that this site has lost data, and runs the steps with which a pair repairs it from the other site.

use std::sync::Arc;
use std::time::Duration;

use ozone_common::id::BlockId;
use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1::{self as om, BlockState, FsckPhase, om_request, om_response::Op};
use ozone_proto::scm::v1::{self as scm, scm_request, scm_response};

use super::{Context, SiteService, decode_reply};
use crate::core::access::policy::Scope;
use crate::core::command::{Address, RewriteKey, SiteCommand};
use crate::core::queries::read::KeyDetails;
use crate::core::site::{Site, repair};
use crate::fsck::Run;
use crate::log::Log;
use crate::prepare::convert;
use crate::tables::fsck;

/// The time between two requests for the SCM's report, and the timeout of one.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// What the SCM has last reported about the containers that cannot be read.
#[derive(Clone, Copy, Default)]
pub(crate) struct LostContainers {
    count: u64,
    /// When the count last rose. An earlier check has missed something.
    rose_ms: u64,
    next_report: Duration,
}

/// A block counts as lost also if only corrupt replicas have it.
fn is_lost(run: &Run) -> impl Fn(BlockId) -> bool + use<> {
    let findings = run.findings();
    move |block| matches!(findings.state(block), Some(BlockState::Lost | BlockState::Suspect))
}

impl<L: Log> SiteService<L> {
    /// Asks the SCM for the lost containers if that is due.
    pub(crate) async fn watch_lost_containers(&self) {
        let now = self.shared.env.clock.boot();
        if now >= self.sites().lost.next_report {
            self.sites().lost.next_report = now + REPORT_INTERVAL;
            self.count_lost_containers().await;
        }
    }

    /// Without an answer, the last one stays.
    async fn count_lost_containers(&self) {
        let request = self.shared.scm.call(scm_request::Op::ReplicationStatus(scm::ReplicationStatus {}));
        let Ok(Ok(scm_response::Op::Replication(report))) = tokio::time::timeout(REPORT_TIMEOUT, request).await else {
            return tracing::debug!("the SCM has not reported the health of its containers");
        };
        let count = report.missing + report.unhealthy;
        let now_ms = self.shared.now_ms();
        let mut sites = self.sites();
        if count > std::mem::replace(&mut sites.lost.count, count) {
            sites.lost.rose_ms = now_ms;
        }
    }

    fn latest_check(&self) -> Option<Arc<Run>> {
        self.fsck.runs.latest(self.shared.log.state().term)
    }

    fn stored_loss(&self) -> Result<u64, Error> {
        fsck::lost_blocks(&self.shared.log.view()).map_err(|error| crate::error::store(&error))
    }

    /// Returns the number of blocks that fsck has found lost. Only a finished check of everything lowers it.
    fn lost_blocks(&self) -> Result<u64, Error> {
        let status = self.latest_check().map(|run| run.status()).unwrap_or_default();
        let is_whole = status.phase() == FsckPhase::Done && status.scope.is_empty();
        let found = status.totals.map_or(0, |totals| totals.lost_blocks);
        Ok(if is_whole { found } else { found.max(self.stored_loss()?) })
    }

    /// Stores that number, which would otherwise end with this leader or with the next check.
    pub(crate) async fn store_loss(&self) -> Result<(), Error> {
        let blocks = self.lost_blocks()?;
        if blocks != self.stored_loss()? {
            self.propose_site(SiteCommand::NoteLoss(blocks)).await?;
        }
        Ok(())
    }

    /// Returns a number that grows with the data that cannot be read, according to the SCM and fsck.
    pub(crate) fn damage(&self) -> Result<u64, Error> {
        let blocks = self.lost_blocks()?;
        Ok(self.sites().lost.count + blocks)
    }

    /// Lists a bucket's lost objects. Starts fsck if no check has covered the loss.
    pub(super) async fn list_lost(&self, site: Site, request: om::ListLost) -> Result<om::LostPage, Error> {
        if request.cursor.is_empty() {
            // The admin may have seen the loss a moment ago.
            self.count_lost_containers().await;
        }
        if self.damage()? == 0 {
            return Ok(om::LostPage::default());
        }
        let rose_ms = self.sites().lost.rose_ms;
        let covers = |status: om::FsckStatus| {
            status.phase() != FsckPhase::Failed && status.scope.is_empty() && status.started_ms >= rose_ms
        };
        match self.latest_check().filter(|run| covers(run.status())) {
            None => drop(self.fsck.start_fsck(om::StartFsck::default()).await?),
            Some(run) if run.phase() == FsckPhase::Done => {
                let is_lost = is_lost(&run);
                return self
                    .shared
                    .read_blocking(move |view| repair::page(view, &site, &request.cursor, &is_lost))
                    .await;
            }
            Some(_) => {}
        }
        Ok(om::LostPage { is_checking: true, ..Default::default() })
    }

    async fn located(
        &self,
        context: &Context<'_>,
        address: &Address,
        details: KeyDetails,
    ) -> Result<Box<om::KeyFound>, Error> {
        // As for its reads, a bucket policy for clients does not restrict the other site.
        let scope = Scope::Volume(address.volume.to_string(), address.bucket.to_string());
        match decode_reply(self.keys.locate_key(context, details, Some(scope), false).await?)? {
            Op::KeyFound(found) => Ok(Box::new(found)),
            _ => Err(Error::internal("a lookup has returned no key")),
        }
    }

    /// Looks up the copy of an object that the other site has lost.
    pub(super) async fn find_copy(
        &self,
        context: &Context<'_>,
        site: Site,
        lost: om::SiteObject,
    ) -> Result<Box<om::KeyFound>, Error> {
        if context.identity.is_site_worker {
            let bucket = Some(site.address.to_wire());
            let key = repair::copy_key(&site, &lost.copy);
            let lookup =
                om::LookupKey { bucket: bucket.clone(), key, version: lost.version.clone(), ..Default::default() };
            self.access.check_replicated_read(&bucket, &om_request::Op::LookupKey(lookup)).await?;
        }
        let address = site.address.clone();
        let details = self.shared.read_blocking(move |view| repair::find_copy(view, &site, &lost)).await?;
        self.located(context, &address, details).await
    }

    /// Gives a lost object the blocks of `restored`. Without those, describes the object if it is still lost.
    pub(super) async fn restore_object(
        &self,
        context: &Context<'_>,
        site: Site,
        lost: om::SiteObject,
        restored: Option<om::RewriteKey>,
    ) -> Result<Option<Box<om::KeyFound>>, Error> {
        let address = site.address.clone();
        let key = lost.key.clone();
        let version = convert::version(&lost.version)?;
        let details = self.shared.read_blocking(move |view| repair::find(view, &site, lost.key, &lost.version)).await?;
        let run = self.latest_check().filter(|run| run.phase() == FsckPhase::Done);
        let run = run.ok_or_else(|| Error::new(ErrorCode::PreconditionFailed, "fsck no longer has its findings"))?;
        // A CRC32C can be forged, so only this keeps the other site from changing intact data.
        let is_lost = is_lost(&run);
        if !details.blocks.iter().any(|(block, ..)| is_lost(*block)) {
            return Ok(None);
        } else if (details.info.length, details.info.modified_ms) != (lost.length, lost.modified_ms) {
            return Err(Error::new(ErrorCode::KeyChanged, "it has changed since it was listed"));
        }
        let Some(restored) = restored else {
            return self.located(context, &address, KeyDetails { blocks: Vec::new(), ..details }).await.map(Some);
        };
        self.blocks.pool.record(&restored.blocks);
        let rewrite = RewriteKey {
            holder: context.identity.client,
            address,
            key: convert::key(key)?,
            generation: restored.generation,
            replication: details.info.replication.parse::<Replication>()?,
            blocks: restored.blocks,
            grants: convert::grants(restored.grants),
        };
        self.propose_site(SiteCommand::Restore(Box::new(rewrite), version)).await?;
        Ok(None)
    }
}
