//! The write stream of an open file: where the data is that a filesystem gateway has acknowledged but not yet synced.
//!
//! The stream's block still belongs to the gateway's grant, and is freed with it unless a sync commits it.

use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::{BucketId, ClientId, GrantId};
use ozone_common::name::KeyName;
use ozone_kvstore::Read;
use ozone_proto::om::v1::{self as om, om_response::Op};

use super::file::{check_epoch, check_writer, find_open_file, require_lease_user};
use crate::core::blocks::claim;
use crate::core::command::Address;
use crate::core::directories::tree::find_file_or_directory;
use crate::core::transaction::{Tx, empty_response};
use crate::core::{CoreError, NamespaceView, find_bucket};
use crate::tables::open::{self, OpenRow, StreamRow};
use crate::tables::{decode, encode, key};

/// Replaces the stream of the file that `lease` belongs to. Readers of the stream get a token for its block, so a new
/// block must be one that `holder` could commit from `grant`.
pub(crate) fn set(
    tx: &mut Tx<'_>,
    address: &Address,
    lease: u64,
    stream: StreamRow,
    holder: ClientId,
    grant: GrantId,
) -> Result<Op, CoreError> {
    let bucket = tx.bucket(address)?;
    let (open, path, _) = find_open_file(tx.view, &bucket, lease)?;
    check_writer(tx, &open, address, &path)?;
    require_lease_user(tx, &open, lease)?;
    check_epoch(&open, stream.epoch)?;
    // A gateway that resumes the file takes over the recorded block, which is in the grant of the previous gateway.
    if stream.block != 0 && open.stream.as_ref().is_none_or(|recorded| recorded.block != stream.block) {
        claim::check_unclaimed(tx, holder, grant, stream.block)?;
    }
    let process = Bytes::copy_from_slice(holder.as_bytes());
    let open = OpenRow { stream: Some(StreamRow { process, ..stream }), ..open };
    tx.batch.put(open::TABLE, open::key(BucketId(bucket.id), lease), encode(&open));
    Ok(empty_response())
}

/// Returns the stream and the length of the file that `lease` belongs to, or nothing if it has no stream.
pub(crate) fn get(view: &dyn Read, address: &Address, lease: u64) -> Result<om::WriteStreamFound, CoreError> {
    let id = BucketId(find_bucket(view, address)?.id);
    let Some(OpenRow { name, epoch: current_epoch, stream: Some(stream), .. }) = open::get(view, id, lease)? else {
        return Ok(om::WriteStreamFound::default());
    };
    let StreamRow { gateway, writer, block, offset, epoch, .. } = stream;
    let gateway = if epoch < current_epoch { String::new() } else { gateway };
    let length = key::get(view, id, &name)?.map_or(0, |file| file.object_length());
    Ok(om::WriteStreamFound { stream: Some(om::WriteStream { gateway, writer, block, offset }), length, block: None })
}

/// An open file: its bucket and its lease.
pub(crate) type FileId = (BucketId, u64);

/// Returns the file at `path` if it has a stream.
pub(crate) fn at_path(
    view: &NamespaceView<'_>,
    address: &Address,
    path: &KeyName,
) -> Result<Option<FileId>, CoreError> {
    let bucket = find_bucket(view, address)?;
    let entry = find_file_or_directory(view, &bucket, path.as_bytes(), None)?;
    let Some(entry) = entry.filter(|entry| entry.row.is_open()) else { return Ok(None) };
    let file = (BucketId(bucket.id), entry.row.identity.lease);
    Ok(renewed_ms(view, file)?.map(|_| file))
}

/// Returns when the writer of a file last renewed its lease, if the file has a stream.
pub(crate) fn renewed_ms(view: &dyn Read, (bucket, lease): FileId) -> Result<Option<u64>, CoreError> {
    let Some(open) = open::get(view, bucket, lease)?.filter(|open| open.stream.is_some()) else { return Ok(None) };
    Ok(Some(open::holder(view, &open.holder)?.map_or(0, |holder| holder.renewed_ms)))
}

/// Returns the files whose stream names the process of its gateway, with that process.
pub(crate) fn processes(view: &dyn Read) -> Result<Vec<(FileId, ClientId)>, CoreError> {
    let mut found = Vec::new();
    for entry in view.scan_prefix(open::TABLE, &[], Bound::Unbounded)? {
        let (row_key, value) = entry?;
        if let Some(stream) = decode::<OpenRow>(open::TABLE, value)?.stream.filter(|it| !it.process.is_empty()) {
            found.push((open::split(&row_key)?, ClientId::from_slice(&stream.process)?));
        }
    }
    Ok(found)
}
