//! Renews read leases, and keeps the key purge from freeing leased blocks. See [`crate::blocks::read_leases`].

use bytes::Bytes;
use ozone_common::Error;
use ozone_common::id::{BlockId, ContainerId, LOCAL_BITS};
use ozone_proto::common::v1::{Block, LocatedBlock};
use ozone_proto::convert::{block_id, required};
use ozone_proto::om::v1::{self as om, om_response::Op};

use super::{BlockService, Context, reply};
use crate::background::Step;
use crate::background::key_purge::Plan;
use crate::core::command::Command;
use crate::log::Log;

/// LIMIT: maximum number of blocks in one renewal request. Clients send at most half as many.
const RENEWED_MAX: usize = 2048;
/// LIMIT: maximum number of blocks whose deletion one command postpones.
const DEFERRED_MAX: usize = 50_000;

impl<L: Log> BlockService<L> {
    pub(super) async fn renew_read(&self, context: &Context<'_>, request: om::RenewRead) -> Result<Bytes, Error> {
        if request.blocks.len() > RENEWED_MAX {
            let count = request.blocks.len();
            return Err(Error::invalid(format!(
                "cannot renew read leases of {count} blocks; the limit is {RENEWED_MAX}"
            )));
        }
        // Only the leader purges, so only its leases count. The barrier confirms that it still leads.
        self.shared.log.require_leader().await?;
        self.shared.log.read_barrier().await?;
        let now_ms = self.shared.now_ms();
        let checked = request.blocks.into_iter().map(|leased| self.check_lease_token(leased, now_ms));
        // Without `locate`, one request serves many readers, and one expired lease must not fail the others.
        let blocks: Vec<_> =
            if request.locate { checked.collect::<Result<_, _>>()? } else { checked.flatten().collect() };
        self.read_leases.renew(
            blocks.iter().map(|(id, ..)| id.get()),
            context.direct_user(),
            self.shared.env.clock.boot(),
        )?;
        let mut renewed = om::ReadRenewed { life_ms: self.read_leases.ttl().as_millis() as u64, blocks: Vec::new() };
        if request.locate {
            let containers: Vec<ContainerId> = blocks.iter().map(|(id, ..)| id.container()).collect();
            let locations = self.locations.get(&containers, true).await?;
            for ((id, block, offset), location) in blocks.into_iter().zip(locations) {
                let (id, located) = location.locate(id);
                let token = Some(self.tokens.leased_read(id, block.epoch, now_ms));
                renewed.blocks.push(LocatedBlock {
                    token,
                    block: Some(Block { id: id.get(), ..block }),
                    offset,
                    ..located
                });
            }
        }
        Ok(reply(Op::ReadRenewed(renewed)))
    }

    fn check_lease_token(&self, leased: LocatedBlock, now_ms: u64) -> Result<(BlockId, Block, u64), Error> {
        let block = required(leased.block, "block")?;
        let token = required(leased.token, "token")?;
        let id = block_id(block.id)?;
        let checked = self.tokens.check_renewable(
            &token,
            (id, block.epoch),
            now_ms,
            self.shared.config.read_lease_max.as_millis(),
        );
        checked.map_err(|error| error.context("cannot renew a read lease (its limit is om.read_lease_max)"))?;
        Ok((id, block, leased.offset))
    }

    /// Keeps the purge from freeing leased blocks. Returns the purge's next step, or `None` if `plan` may be executed.
    pub(crate) async fn defer_leased_blocks(&self, plan: &Plan) -> Result<Option<Step>, Error> {
        let now = self.shared.env.clock.boot();
        let unknown_for = self.read_leases.remaining_grace_period(self.shared.log.state().term, now);
        if plan.through == 0 {
            return Ok(None);
        }
        if !unknown_for.is_zero() {
            return Ok(Some(Step::After(unknown_for.as_millis() as u64 + 1)));
        }
        let ranges = plan.containers.iter().flat_map(|blocks| {
            let base = blocks.container << LOCAL_BITS;
            blocks.ranges.iter().map(move |range| (base + u64::from(range.first), u64::from(range.count)))
        });
        let blocks = self.read_leases.leased_among(ranges, DEFERRED_MAX, now);
        if blocks.is_empty() {
            return Ok(None);
        }
        // ORDER: the rows change before the SCM sees them, so a batch that is sent again never contains more blocks.
        self.shared
            .log
            .propose_internal(Command::DeferDeletes { from: plan.from, through: plan.through, blocks })
            .await?;
        Ok(Some(Step::Again))
    }
}
