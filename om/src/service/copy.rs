//! Prepares the part of a commit that shares the blocks of another object.

use ozone_common::Error;
use ozone_proto::om::v1::{self as om, om_request::Op};

use super::{AccessService, Context};
use crate::core::command::SharedBlocks;
use crate::log::Log;
use crate::prepare::authorize::authorize;
use crate::prepare::identity::Identity;
use crate::prepare::{convert, operations};

impl<L: Log> AccessService<L> {
    /// Validates the shared blocks of a commit, and adds what the command needs to decide a lookup of their object.
    pub(super) async fn shared_blocks(
        &self,
        context: &Context<'_>,
        shared: Option<Box<om::SharedBlocks>>,
    ) -> Result<Option<Box<SharedBlocks>>, Error> {
        let Some(shared) = shared else { return Ok(None) };
        // Boxed, because every commit would otherwise have the larger future.
        Box::pin(self.with_reader(context, *shared)).await.map(|shared| Some(Box::new(shared)))
    }

    async fn with_reader(&self, commit: &Context<'_>, shared: om::SharedBlocks) -> Result<SharedBlocks, Error> {
        let om::SharedBlocks { bucket, key, version, offset, length, blocks, position, judged } = shared;
        if blocks.is_empty() || length == 0 {
            return Err(Error::invalid("the commit names a source, but none of its blocks or bytes"));
        }
        let (address, name, id) =
            (convert::address(bucket.clone())?, convert::key(key.clone())?, convert::version(&version)?);
        let lookup = Op::LookupKey(om::LookupKey { bucket, key, version, want_data: true, ..Default::default() });
        let identity = Identity {
            gateway_authorized: judged && commit.identity.peer.serves_s3(),
            rule_note: Default::default(),
            ..commit.identity.clone()
        };
        let (action, resource) = operations::classify(&lookup);
        authorize(&identity, action, &resource)?;
        let context = self.context(commit.call, &identity, action, &lookup).await?;
        Ok(SharedBlocks {
            reader: context.caller(),
            required: context.required_access,
            address,
            key: name,
            version: id,
            range: offset..offset.saturating_add(length),
            blocks,
            position: position as usize,
        })
    }
}
