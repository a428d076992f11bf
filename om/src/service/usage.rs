//! The handlers for usage statistics, and for the split of the cluster's space.

use std::time::Duration;

use bytes::Bytes;
use ozone_common::Error;
use ozone_common::limits::LIST_LIMIT_MAX;
use ozone_common::name::{BucketName, VolumeName};
use ozone_proto::om::v1::{self as om, om_request, om_response::Op};

use super::read_check::CallerRights;
use super::{BucketService, Context, reply};
use crate::core::command::Address;
use crate::core::statistics::query::{self, Authorizer, Budget, Query, Scope, WithPermissions};
use crate::core::statistics::space;
use crate::core::{CoreError, NamespaceView};
use crate::log::Log;
use crate::prepare::convert;
use crate::tables::meta::{self, GlobalCounter};
use crate::tables::statistics::Ranking;

/// The last response to `GetSpace`, and the time until which it is reused.
#[derive(Default)]
pub(super) struct SpaceCache(tokio::sync::Mutex<Option<(Duration, Bytes)>>);

/// Authorizes each bucket of a query as if the caller had asked for a listing of it.
impl Authorizer for CallerRights {
    fn list(
        &self,
        view: &NamespaceView<'_>,
        address: &Address,
        prefix: &[u8],
        read: WithPermissions<'_>,
    ) -> Result<(), CoreError> {
        let bucket = address.to_wire();
        // A listing without a delimiter covers all keys below the prefix, as the figures do.
        let listing = om::ListKeys { bucket: Some(bucket), prefix: prefix.to_vec().into(), ..Default::default() };
        let mut check = self.check_for(view, &om_request::Op::ListKeys(listing))?;
        read(check.run(view)?.permissions.as_ref())
    }

    fn read_volume(&self, view: &NamespaceView<'_>, volume: &VolumeName) -> Result<(), CoreError> {
        let mut check =
            self.check_for(view, &om_request::Op::InfoVolume(om::InfoVolume { volume: volume.to_string() }))?;
        check.run(view).map(drop)
    }
}

fn parse(request: om::GetUsage) -> Result<Query, Error> {
    let om::GetUsage { volume, bucket, prefix, by_keys, children, small_file_directories } = request;
    let count = children.max(small_file_directories);
    if count > LIST_LIMIT_MAX {
        return Err(Error::invalid(format!("request for {count} directories exceeds the maximum of {LIST_LIMIT_MAX}")));
    }
    if convert::path(prefix.clone())?.is_some() {
        if bucket.is_empty() || !prefix.ends_with(b"/") {
            return Err(Error::invalid("a prefix needs a bucket, and must end in `/`"));
        }
        if small_file_directories != 0 {
            return Err(Error::invalid("small files are ranked for the cluster, a volume or a bucket, not a prefix"));
        }
    }
    let scope = match (volume.is_empty(), bucket.is_empty()) {
        (true, true) => Scope::Cluster,
        (true, false) => return Err(Error::invalid("a bucket needs its volume")),
        (false, true) => Scope::Volume(VolumeName::new(volume)?),
        (false, false) => {
            Scope::Directory(Address { volume: VolumeName::new(volume)?, bucket: BucketName::new(bucket)? }, prefix)
        }
    };
    let order = if by_keys { Ranking::Keys } else { Ranking::Bytes };
    Ok(Query { scope, order, children: children as usize, small_file_directories: small_file_directories as usize })
}

impl<L: Log> BucketService<L> {
    /// Returns the split of the cluster's space. A response is reused for a millisecond per bucket, so that polling
    /// costs the same in a cluster of any size.
    pub(super) async fn get_space(&self) -> Result<Bytes, Error> {
        // The lock is held during the read, so that concurrent requests share it.
        let mut cached = self.space.0.lock().await;
        if let Some((_, response)) = cached.as_ref().filter(|(until, _)| self.shared.env.clock.boot() < *until) {
            return Ok(response.clone());
        }
        let read = self.shared.read_blocking(|view| Ok((space::read(view)?, meta::get(view, GlobalCounter::Buckets)?)));
        let (space, buckets) = read.await?;
        let response = reply(Op::Space(space));
        *cached = Some((self.shared.env.clock.boot() + Duration::from_millis(buckets), response.clone()));
        Ok(response)
    }

    pub(super) async fn get_usage(&self, context: &Context<'_>, request: om::GetUsage) -> Result<Bytes, Error> {
        let query = parse(request)?;
        let rights = self.access.caller_rights(context).await?;
        self.shared
            .read_blocking(move |view| Ok(reply(Op::Usage(query::usage(view, &query, &rights, Budget::DEFAULT)?))))
            .await
    }
}
