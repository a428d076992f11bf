//! Keeps the incomplete stripe of a slow erasure-coded write on datanodes instead of in memory.
//!
//! Computing parity needs megabytes of memory from the first cell of a stripe to its last. A narrow writer therefore
//! stores its data as small replicated blocks until it has a full stripe, reads them back, and writes the stripe at
//! once. The staged blocks are never committed, so they are freed with their grants.

use bytes::Bytes;
use ozone_common::Error;
use ozone_common::replication::Replication;
use ozone_proto::common::v1::{Durability, LocatedBlock};

use super::small;
use crate::client::Client;
use crate::context::CallContext;
use crate::lease::GrantHold;

/// The staged blocks of one writer, in order.
#[derive(Default)]
pub(super) struct Staging {
    blocks: Vec<LocatedBlock>,
    holds: Vec<GrantHold>,
    length: u64,
}

impl Staging {
    /// Returns the number of staged bytes.
    pub fn length(&self) -> u64 {
        self.length
    }

    /// Stages `bytes` as a new block after the existing ones.
    pub async fn add(
        &mut self,
        client: &Client,
        ctx: &CallContext,
        (replication, durability): (Replication, Durability),
        bytes: Bytes,
    ) -> Result<(), Error> {
        let (block, hold, token) = small::put_with_token(client, ctx, replication.small(), durability, bytes).await?;
        self.length += block.length;
        self.blocks.push(LocatedBlock { block: Some(block), token: Some(token), ..LocatedBlock::default() });
        self.holds.push(hold);
        Ok(())
    }

    /// Returns the current locations of the staged blocks, which can be read for as long as `self` exists.
    pub async fn locate(&self, client: &Client, ctx: &CallContext) -> Result<Vec<LocatedBlock>, Error> {
        client
            .locate_blocks(ctx, &self.blocks)
            .await
            .map_err(|error| error.context("failed to locate the staged blocks of a slow upload"))
    }
}
