//! The handler for compact directory listings, which can include the locations of the files' blocks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ozone_common::Error;
use ozone_common::id::{BlockId, ContainerId};
use ozone_common::name::KeyName;
use ozone_proto::om::v1::{self as om, om_request, om_response::Op};

use super::read_check::CallerRights;
use super::read_placement::run_blocking;
use super::{Context, FileService, reply, way};
use crate::blocks::location_cache::Location;
use crate::core::directories::entries::{self, Entries};
use crate::core::directories::stat::Selection;
use crate::core::{CoreError, NamespaceView};
use crate::log::Log;
use crate::prepare::convert;

/// LIMIT: time for which a listing waits for the SCM. After that, it uses only the cached locations.
const LOCATE_TIMEOUT: Duration = Duration::from_secs(5);

type Locations = BTreeMap<ContainerId, Arc<Location>>;

/// Returns whether the caller may look up the file `key`.
fn may_look_up(
    view: &NamespaceView<'_>,
    rights: &CallerRights,
    bucket: Option<&om::BucketAddress>,
    key: &KeyName,
) -> Result<bool, CoreError> {
    let lookup = om::LookupKey { bucket: bucket.cloned(), key: key.to_shared(), want_data: true, ..Default::default() };
    let check = rights.check_for(view, &om_request::Op::LookupKey(lookup));
    match check.and_then(|mut check| check.run(view).map(drop)) {
        Err(CoreError::Rejected(_)) => Ok(false),
        checked => checked.map(|()| true),
    }
}

/// Adds the datanodes of the blocks whose containers are in `locations`.
fn add_locations(Entries { mut list, blocks }: Entries, locations: &Locations) -> om::EntryList {
    let mut indexes: BTreeMap<Bytes, u32> = BTreeMap::new();
    for (block, id) in list.entries.iter_mut().flat_map(|entry| &mut entry.blocks).zip(blocks) {
        let Some(location) = locations.get(&id.container()) else { continue };
        let (_, located) = location.locate(id);
        block.scheme = located.scheme;
        block.decoders = located.decoders;
        for replica in located.replicas {
            block.replica_indexes.push(*indexes.entry(replica.datanode.clone()).or_insert_with(|| {
                list.datanodes.push(replica);
                list.datanodes.len() as u32 - 1
            }));
        }
    }
    list
}

impl<L: Log> FileService<L> {
    pub(super) async fn list_entries(&self, context: &Context<'_>, request: om::ListEntries) -> Result<Bytes, Error> {
        let om::ListEntries { bucket, path, start_after, limit, with_blocks, whole } = request;
        let listed = (convert::address(bucket.clone())?, way::prefix_of(&path));
        let (address, path) = (listed.0.clone(), convert::path(path)?);
        let rights = if with_blocks { Some(Arc::new(self.access.caller_rights(context).await?)) } else { None };
        let list = move |view: &NamespaceView<'_>, only: Option<&[Bytes]>| {
            let selection = Selection { only, ..Selection::page(&start_after, limit) };
            let Some(rights) = &rights else { return entries::list(view, &address, path.as_ref(), selection, None) };
            let may_read = |key: &KeyName| may_look_up(view, rights, bucket.as_ref(), key);
            entries::list(view, &address, path.as_ref(), selection, Some(&may_read))
        };
        // Encoding a page takes too long for the task that serves all calls of the session.
        if !with_blocks {
            let encoded =
                move |view: &NamespaceView<'_>, only: Option<&[Bytes]>| Ok(reply(Op::Entries(list(view, only)?.list)));
            return self.access.list_or_way(context, (listed, whole), encoded).await;
        }
        let page = self.access.list_or_way(context, (listed, whole), list).await?;
        let locations = Box::pin(self.locate_containers(&page.blocks)).await;
        run_blocking(move || reply(Op::Entries(add_locations(page, &locations)))).await
    }

    /// Returns the locations of the blocks' containers, as far as they are available. They are only a hint, so a
    /// listing must not fail for their sake.
    async fn locate_containers(&self, blocks: &[BlockId]) -> Locations {
        let mut containers: Vec<ContainerId> = blocks.iter().map(|id| id.container()).collect();
        containers.sort_unstable();
        containers.dedup();
        match tokio::time::timeout(LOCATE_TIMEOUT, self.blocks.locations.get(&containers, false)).await {
            Ok(Ok(locations)) => return containers.into_iter().zip(locations).collect(),
            Ok(Err(error)) => tracing::debug!(%error, "failed to locate all containers of a listing"),
            Err(_) => tracing::debug!("timed out locating the containers of a listing"),
        }
        containers.into_iter().filter_map(|id| Some((id, self.blocks.locations.peek(id, false)?))).collect()
    }
}
