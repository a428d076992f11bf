//! Lists the ancestors of what is shared with a user who may not list them. She sees only the way to her shares.

use bytes::Bytes;
use ozone_common::{Error, ErrorCode};
use ozone_iam::Action;
use ozone_proto::om::v1::{self as om, om_request::Op};

use super::{AccessService, Context};
use crate::core::access::policy::{Evaluator, Needs, Scope, Target};
use crate::core::access::share::Shares;
use crate::core::buckets::link;
use crate::core::command::Address;
use crate::core::queries::list;
use crate::core::{CoreError, NamespaceView};
use crate::log::Log;
use crate::tables::bucket::Layout;

impl<L: Log> AccessService<L> {
    /// Checks a listing of the directory in `from`, and runs `list` without paths. If the check refuses it, tries
    /// [the way](Self::or_way), unless `is_whole` is set.
    pub(super) async fn list_or_way<T: Send + 'static>(
        &self,
        context: &Context<'_>,
        (from, is_whole): ((Address, Bytes), bool),
        list: impl Fn(&NamespaceView<'_>, Option<&[Bytes]>) -> Result<T, CoreError> + Clone + Send + 'static,
    ) -> Result<T, Error> {
        let (whole, prefix, is_anonymous) = (list.clone(), from.1.clone(), context.identity.is_anonymous());
        let read = self.read_blocking_checked(context, move |view, allowed| {
            allowed.list(view, is_anonymous, &prefix, |view| whole(view, None))
        });
        let listed = read.await;
        if is_whole || listed.is_ok() {
            return listed;
        }
        Box::pin(self.or_way(listed, context, from, move |view, way| list(view, Some(&way)))).await
    }

    /// If `listed` is a refusal of a delimited listing of `prefix`, and the caller has shares below that, returns the
    /// result of `list` for the keys and folders that lead to them. Otherwise returns `listed`.
    pub(super) async fn or_way<T: Send + 'static>(
        &self,
        listed: Result<T, Error>,
        context: &Context<'_>,
        (address, prefix): (Address, Bytes),
        list: impl FnOnce(&NamespaceView<'_>, Vec<Bytes>) -> Result<T, CoreError> + Send + 'static,
    ) -> Result<T, Error> {
        let refusal = match listed {
            Err(error) if error.code == ErrorCode::PermissionDenied && context.subject.is_some() => error,
            listed => return listed,
        };
        let mut rights = self.caller_rights(context).await?;
        // A gateway has tested the conditions on the request's form.
        rights.subject.is_delegated |= context.identity.has_passed_policies();
        let read = self.shared.read_blocking(move |view| {
            let (source, bucket) = link::follow(view, &address)?;
            let mut check =
                rights.check_for(view, &Op::InfoBucket(om::InfoBucket { address: Some(address.to_wire()) }))?;
            let shares = Shares::of(view, source.as_ref().unwrap_or(&address), &bucket)?;
            let has_directories = bucket.layout() == Layout::FileSystemOptimized;
            let way = ozone_iam::way(shares.held_by(&check.caller), &prefix, has_directories);
            let way = Vec::from_iter(way.into_iter().map(Bytes::copy_from_slice));
            if way.is_empty() {
                return Ok(None);
            }
            check.run(view)?;
            let (subject, needs) = (rights.subject_in(view, &check.required)?, Needs::new(Scope::Bucket(address)));
            let Some(evaluator) = Evaluator::new(view, 0, &subject, &needs, &rights.buckets)? else { return Ok(None) };
            let listing = (Action::ListBucket, Target::Listing(prefix, Bytes::from_static(b"/")));
            if evaluator.evaluate(&listing)?.is_forbidden() { Ok(None) } else { list(view, way).map(Some) }
        });
        match read.await {
            Ok(found) => found.ok_or(refusal),
            Err(error) if matches!(error.code, ErrorCode::BucketNotFound | ErrorCode::VolumeNotFound) => Err(refusal),
            Err(error) if error.code == ErrorCode::PermissionDenied => Err(refusal),
            Err(error) => Err(error),
        }
    }
}

/// Returns the prefix of the keys in a directory.
pub(super) fn prefix_of(directory: &Bytes) -> Bytes {
    if matches!(directory[..], [] | [.., b'/']) { directory.clone() } else { [directory, &b"/"[..]].concat().into() }
}

/// Returns the page of `request` that has only `way`. A folder is on it even while it has no keys.
pub(super) fn keys(
    view: &NamespaceView<'_>,
    address: &Address,
    request: &om::ListKeys,
    way: Vec<Bytes>,
) -> Result<om::KeyList, CoreError> {
    let mut page = om::KeyList::default();
    for path in way.into_iter().filter(|path| *path > request.start_after) {
        let file = if path.ends_with(b"/") {
            None
        } else {
            let one = om::ListKeys { prefix: path.clone(), start_after: Bytes::new(), limit: 1, ..request.clone() };
            let Some(file) = list::keys(view, address, &one)?.keys.pop().filter(|it| it.key == path) else { continue };
            Some(file)
        };
        if page.keys.len() + page.common_prefixes.len() == list::page_limit(request.limit) {
            return Ok(om::KeyList { truncated: true, ..page });
        }
        match file {
            Some(file) => page.keys.push(file),
            None => page.common_prefixes.push(path.clone()),
        }
        page.last = path;
    }
    Ok(page)
}
